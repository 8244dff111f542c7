//! Tells a snapshot that was touched from one that was overwritten with a copy of itself.
//!
//! Both have the same inode and content, and new times. The *seal* is disk space that is reserved
//! beyond the end of the file. It takes no part in the content, and `cp` frees it when it truncates
//! the file.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use tsubame_base::sys::os::reserve_space;

const SEAL_BYTES: u64 = 16 << 10;

/// The unit of `st_blocks`.
const SECTOR_BYTES: u64 = 512;

/// Seals the file, and keeps its modification time. A failure is harmless: the journal then relies
/// on the times of the file.
pub(super) fn apply(snapshot: &Path) {
    let _ = try_apply(snapshot);
}

/// Returns the allocated sectors of a file that has a seal. Blocks of the file system's own can look
/// like one, so only an unchanged number proves it.
pub(super) fn sectors(file: &Metadata) -> Option<u64> {
    (file.blocks() * SECTOR_BYTES >= start(file) + SEAL_BYTES).then_some(file.blocks())
}

fn try_apply(snapshot: &Path) -> io::Result<()> {
    let file = File::options().write(true).open(snapshot)?;
    let before = file.metadata()?;
    // Only the owner may set the time, so this fails before anything has changed.
    file.set_modified(before.modified()?)?;
    let reserved = reserve_space(&file, start(&before), SEAL_BYTES);
    file.set_modified(before.modified()?)?;
    // The journal records the time, which must therefore survive a power failure.
    file.sync_all().and(reserved)
}

fn start(file: &Metadata) -> u64 {
    file.len().next_multiple_of(file.blksize().max(1))
}
