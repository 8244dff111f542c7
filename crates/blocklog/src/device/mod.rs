//! The storage below a block log. This module does not know about blocks or records.

mod faulty;
mod file;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod portable;
mod thread_pool;

use std::io;
use std::os::fd::AsFd;

pub use faulty::{Fault, FaultyDevice};
pub use file::{FileDevice, ReadMethod};
#[cfg(all(target_os = "linux", not(feature = "portable")))]
use linux as os;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
use portable as os;

use crate::AlignedBuffer;

/// The offset, the length and the address of every write are multiples of this.
pub const PAGE_BYTES: usize = 4096;

/// The most reads that a [`ReadQueue`] is given at a time.
pub const READS_MAX: usize = 128;

/// A file or a block device. Reads and writes transfer the whole buffer, or fail.
pub trait Device: Send + Sync {
    /// Returns the current size in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Returns the largest size that [`Device::allocate`] accepts.
    fn size_max(&self) -> io::Result<u64>;

    /// Reserves space for the first `bytes`. A file gets exactly that size.
    fn allocate(&self, bytes: u64) -> io::Result<()>;

    /// Returns the alignment of the offset, the length and the address of a read. It is a power of
    /// two of at most [`PAGE_BYTES`].
    fn read_alignment(&self) -> usize;

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes the completed writes durable.
    fn sync(&self) -> io::Result<()>;

    fn read_queue(&self) -> io::Result<Box<dyn ReadQueue>>;
}

/// A read that fills `buffer`.
#[derive(Debug)]
pub struct ReadRequest {
    /// Identifies the request to the caller.
    pub id: usize,
    pub offset: u64,
    pub buffer: AlignedBuffer,
}

/// Asynchronous reads for one thread. The descriptor becomes readable when a read completes after
/// [`ReadQueue::poll`], so it works with edge-triggered notification.
pub trait ReadQueue: AsFd + Send {
    fn method(&self) -> &'static str;

    /// Adds a read, which starts no later than the next [`ReadQueue::poll`].
    fn push(&mut self, request: ReadRequest);

    /// Starts the added reads, and moves the completed ones to `completed`. It does not wait.
    fn poll(&mut self, completed: &mut Vec<(ReadRequest, io::Result<()>)>);
}
