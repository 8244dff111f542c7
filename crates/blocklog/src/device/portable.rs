//! Replacements for `linux.rs` on other systems: buffered I/O and no io_uring.

use std::fs::File;
use std::io;
use std::sync::Arc;

use super::ReadQueue;

pub(super) fn enable_direct_io(_file: &File) -> bool {
    false
}

pub(super) fn sector_bytes(_file: &File) -> Option<usize> {
    None
}

/// Reserves nothing, so a write fails later if the file system is full.
pub(super) fn allocate(_file: &File, _bytes: u64) -> io::Result<()> {
    Ok(())
}

pub(super) fn read_queue(_file: Arc<File>) -> io::Result<Box<dyn ReadQueue>> {
    Err(io::ErrorKind::Unsupported.into())
}
