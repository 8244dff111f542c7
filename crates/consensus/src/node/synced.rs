//! The file `nodes.conf.synced`, which records how much of the log a node has synced to its AOF. A
//! restarted node with less than that has lost writes that it may have acknowledged.
//!
//! A second fsync would double the latency of writes, so the file is only overwritten. It is exact
//! after a crash of the process, and a lower bound after a power loss.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

use crate::file;

pub(super) struct SyncedFile {
    path: PathBuf,
    /// Opened by the first write.
    file: Option<File>,
}

impl SyncedFile {
    pub(super) fn new(nodes_path: &Path) -> Self {
        Self { path: file::with_suffix(nodes_path, ".synced"), file: None }
    }

    /// Returns the incarnation and the offset, or `None` if the file is missing or damaged.
    pub(super) fn read(&self) -> Option<(u64, u64)> {
        let text = fs::read_to_string(&self.path).ok()?;
        let mut numbers = text.split(' ').map(|number| number.parse().ok());
        let (incarnation, offset) = (numbers.next()??, numbers.next()??);
        (text == line(incarnation, offset)).then_some((incarnation, offset))
    }

    /// Overwrites the file without an fsync, and returns it.
    pub(super) fn write(&mut self, incarnation: u64, offset: u64) -> io::Result<&File> {
        let open = || {
            File::options().write(true).create(true).truncate(false).mode(0o600).open(&self.path)
        };
        let file = self.file.take().map_or_else(open, Ok)?;
        let file = self.file.insert(file);
        file.write_all_at(line(incarnation, offset).as_bytes(), 0).map(|()| &*file)
    }
}

/// All lines have the same length.
fn line(incarnation: u64, offset: u64) -> String {
    let fields = format!("{incarnation:020} {offset:020}");
    format!("{fields} {:016x}\n", xxh3_64(fields.as_bytes()))
}
