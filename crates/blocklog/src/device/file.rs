//! A regular file or a block device, with direct I/O where the system supports it.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, FileTypeExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use super::thread_pool::ThreadPool;
use super::{Device, PAGE_BYTES, ReadQueue, os};
use crate::OpenError;

/// The smallest sector size.
const SECTOR_BYTES: usize = 512;

/// How a [`FileDevice`] performs asynchronous reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadMethod {
    /// io_uring, or threads if the system lacks or forbids it.
    Automatic,
    Threads,
}

/// An open file or block device, which is locked against other users.
pub struct FileDevice {
    file: Arc<File>,
    is_block_device: bool,
    is_direct: bool,
    read_alignment: usize,
    method: ReadMethod,
    pool: ThreadPool,
}

impl FileDevice {
    /// Opens `path`, and creates a file that only its owner can read if it does not exist. The
    /// contents are not changed.
    pub fn open(path: &Path, method: ReadMethod) -> Result<Self, OpenError> {
        let is_block_device = match std::fs::metadata(path).map(|metadata| metadata.file_type()) {
            Ok(kind) if kind.is_file() || kind.is_block_device() => kind.is_block_device(),
            Ok(_) => return Err(OpenError::UnsupportedType),
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            Err(error) => return Err(error.into()),
        };
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(!is_block_device).mode(0o600);
        if is_block_device {
            // On Linux, this fails if the device or one of its partitions is mounted.
            options.custom_flags(rustix::fs::OFlags::EXCL.bits() as i32);
        }
        let file = options.open(path).map_err(|error| match error.kind() {
            ErrorKind::ResourceBusy => OpenError::InUse,
            _ => error.into(),
        })?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => OpenError::InUse,
            TryLockError::Error(error) => error.into(),
        })?;
        let is_direct = os::enable_direct_io(&file);
        let read_alignment = if is_direct { os::sector_bytes(&file) } else { Some(SECTOR_BYTES) };
        let read_alignment = read_alignment.unwrap_or(PAGE_BYTES).clamp(SECTOR_BYTES, PAGE_BYTES);
        let (file, pool) = (Arc::new(file), ThreadPool::default());
        Ok(Self { file, is_block_device, is_direct, read_alignment, method, pool })
    }

    /// Returns `true` if I/O bypasses the page cache.
    pub fn is_direct(&self) -> bool {
        self.is_direct
    }
}

impl Device for FileDevice {
    fn size(&self) -> io::Result<u64> {
        // The metadata of a block device has no size.
        (&*self.file).seek(SeekFrom::End(0))
    }

    fn size_max(&self) -> io::Result<u64> {
        if self.is_block_device { self.size() } else { Ok(u64::MAX) }
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        if self.is_block_device {
            return Ok(());
        }
        let before = self.size()?;
        // A failed allocation may have taken all free space of the file system.
        os::allocate(&self.file, bytes).inspect_err(|_| _ = self.file.set_len(before))?;
        self.file.set_len(bytes)
    }

    fn read_alignment(&self) -> usize {
        self.read_alignment
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    fn read_queue(&self) -> io::Result<Box<dyn ReadQueue>> {
        if self.method == ReadMethod::Automatic {
            match os::read_queue(self.file.clone()) {
                Ok(queue) => return Ok(queue),
                Err(error) => tracing::info!("Reading with threads: io_uring failed: {error}"),
            }
        }
        self.pool.read_queue(self.file.clone())
    }
}
