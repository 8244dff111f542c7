//! A wrapper that injects faults into a device and counts its I/O, for tests.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use rustix::io::Errno;

use super::{Device, PAGE_BYTES, ReadQueue, ReadRequest};
use crate::AlignedBuffer;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A read fails with `EIO`.
    ReadError,
    /// A read returns one wrong bit. The device still has the right data.
    ReadBitFlip,
    /// A write stores some of its first pages, and fails with `EIO`.
    WriteError,
    /// A write succeeds, but stores one wrong bit.
    WriteBitFlip,
    /// A write succeeds, but stores nothing.
    LostWrite,
    /// A write does not start for as long as the fault keeps occurring.
    WriteStall,
    /// Likewise for a read. A queue must be polled to notice the end of the fault.
    ReadStall,
}

/// A device whose operations fail at random. It starts without faults.
pub struct FaultyDevice {
    inner: Arc<dyn Device>,
    state: Arc<State>,
}

struct State {
    /// The enabled faults with their probabilities.
    faults: Mutex<(StdRng, Vec<(Fault, f64)>)>,
    reads: AtomicU64,
    written_bytes: AtomicU64,
}

impl FaultyDevice {
    pub fn new(inner: Arc<dyn Device>, seed: u64) -> Self {
        let faults = Mutex::new((StdRng::seed_from_u64(seed), Vec::new()));
        Self { inner, state: Arc::new(State { faults, reads: 0.into(), written_bytes: 0.into() }) }
    }

    /// Replaces the enabled faults. Each has a probability from 0 to 1 for every operation.
    pub fn set_faults(&self, faults: &[(Fault, f64)]) {
        self.state.faults.lock().1 = faults.to_vec();
    }

    /// Returns the number of completed reads.
    pub fn reads(&self) -> u64 {
        self.state.reads.load(Ordering::Relaxed)
    }

    pub fn written_bytes(&self) -> u64 {
        self.state.written_bytes.load(Ordering::Relaxed)
    }
}

impl State {
    /// Returns a random number below `limit` if the fault occurs.
    fn draw(&self, fault: Fault, limit: usize) -> Option<usize> {
        let (rng, faults) = &mut *self.faults.lock();
        let (_, probability) = faults.iter().find(|(enabled, _)| *enabled == fault)?;
        rng.random_bool(*probability).then(|| rng.random_range(0..limit.max(1)))
    }

    fn stall(&self, fault: Fault) {
        while self.draw(fault, 1).is_some() {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn finish_read(&self, buffer: &mut [u8]) -> io::Result<()> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        if let Some(bit) = self.draw(Fault::ReadBitFlip, buffer.len() * 8) {
            buffer[bit / 8] ^= 1 << (bit % 8);
        }
        self.draw(Fault::ReadError, 1).map_or(Ok(()), |_| Err(Errno::IO.into()))
    }
}

impl Device for FaultyDevice {
    fn size(&self) -> io::Result<u64> {
        self.inner.size()
    }

    fn size_max(&self) -> io::Result<u64> {
        self.inner.size_max()
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.inner.allocate(bytes)
    }

    fn read_alignment(&self) -> usize {
        self.inner.read_alignment()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.state.stall(Fault::ReadStall);
        self.inner.read_at(buffer, offset).and_then(|()| self.state.finish_read(buffer))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.state.stall(Fault::WriteStall);
        self.state.written_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        if let Some(pages) = self.state.draw(Fault::WriteError, bytes.len() / PAGE_BYTES) {
            self.inner.write_at(&bytes[..pages * PAGE_BYTES], offset)?;
            return Err(Errno::IO.into());
        }
        if let Some(bit) = self.state.draw(Fault::WriteBitFlip, bytes.len() * 8) {
            let mut copy = AlignedBuffer::new(bytes.len(), PAGE_BYTES);
            copy.copy_from_slice(bytes);
            copy[bit / 8] ^= 1 << (bit % 8);
            return self.inner.write_at(&copy, offset);
        }
        match self.state.draw(Fault::LostWrite, 1) {
            Some(_) => Ok(()),
            None => self.inner.write_at(bytes, offset),
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }

    fn read_queue(&self) -> io::Result<Box<dyn ReadQueue>> {
        let (inner, state) = (self.inner.read_queue()?, self.state.clone());
        Ok(Box::new(FaultyQueue { inner, state, added: Vec::new() }))
    }
}

struct FaultyQueue {
    inner: Box<dyn ReadQueue>,
    state: Arc<State>,
    added: Vec<ReadRequest>,
}

impl ReadQueue for FaultyQueue {
    fn method(&self) -> &'static str {
        self.inner.method()
    }

    fn push(&mut self, request: ReadRequest) {
        self.added.push(request);
    }

    fn poll(&mut self, completed: &mut Vec<(ReadRequest, io::Result<()>)>) {
        if !self.added.is_empty() && self.state.draw(Fault::ReadStall, 1).is_none() {
            self.added.drain(..).for_each(|request| self.inner.push(request));
        }
        let first = completed.len();
        self.inner.poll(completed);
        for (request, result) in completed[first..].iter_mut().filter(|it| it.1.is_ok()) {
            *result = self.state.finish_read(&mut request.buffer);
        }
    }
}

impl AsFd for FaultyQueue {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.inner.as_fd()
    }
}
