//! Disk space of files.

use std::fs::File;
use std::io;

use rustix::fs::{FallocateFlags, fallocate};

/// Allocates `len` bytes from `offset` on, without changing the size or the content of the file.
pub fn reserve_space(file: &File, offset: u64, len: u64) -> io::Result<()> {
    Ok(fallocate(file, FallocateFlags::KEEP_SIZE, offset, len)?)
}
