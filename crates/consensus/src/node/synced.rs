//! The file `nodes.conf.synced`, which records how much of the log a node has synced to its AOF. A
//! restarted node with less than that has lost writes that it may have acknowledged.
//!
//! A second fsync would double the latency of writes, so the file is synced only once a second. It
//! is exact after a crash of the process, and a lower bound after a power loss.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tsubame_cluster::TermStart;
use xxhash_rust::xxh3::xxh3_64;

use crate::env::{self, RecordFile};
use crate::file;

pub(super) struct SyncedFile {
    path: PathBuf,
    /// Opened by the first write.
    file: Option<Arc<RecordFile>>,
    is_dirty: bool,
}

impl SyncedFile {
    pub(super) fn new(nodes_path: &Path) -> Self {
        Self { path: file::with_suffix(nodes_path, ".synced"), file: None, is_dirty: false }
    }

    /// Returns `true` if a log with this replication ID and offset continues the recorded one. A
    /// later ID must be that of a term. Any other comes from a run outside the cluster.
    pub(super) fn is_continued_by(&self, incarnation: u64, (id, offset): &(String, u64)) -> bool {
        let text = env::read_to_string(&self.path).unwrap_or_default();
        let [_, synced_id, synced, _] = text.split(' ').collect::<Vec<_>>()[..] else {
            return false;
        };
        synced.parse().is_ok_and(|synced| {
            text == line(incarnation, synced_id, synced)
                && synced <= *offset
                && (synced_id == id || TermStart::from_id(id).is_some())
        })
    }

    /// Overwrites the file without an fsync.
    pub(super) fn write(&mut self, incarnation: u64, id: &str, offset: u64) -> io::Result<()> {
        let file =
            self.file.take().map_or_else(|| RecordFile::open(&self.path).map(Arc::new), Ok)?;
        self.is_dirty = true;
        self.file.insert(file).write(&line(incarnation, id, offset))
    }

    /// Returns the file if it has been written since the last call. The caller syncs it.
    pub(super) fn take_dirty(&mut self) -> Option<Arc<RecordFile>> {
        self.file.clone().filter(|_| std::mem::take(&mut self.is_dirty))
    }
}

/// All lines have the same length.
fn line(incarnation: u64, id: &str, offset: u64) -> String {
    let fields = format!("{incarnation:020} {id} {offset:020}");
    format!("{fields} {:016x}\n", xxh3_64(fields.as_bytes()))
}
