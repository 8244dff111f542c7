//! Receives and sends on many sockets with one system call.
#![expect(unsafe_code, reason = "lends buffers to the kernel")]

use std::io;
use std::os::fd::AsRawFd;

use io_uring::{IoUring, Probe, opcode, squeue, types};
use nix::libc;
use rustix::io::Errno;

use crate::sys::os::{Transfer, TransferBuffer};

/// The number of transfers that one system call makes.
const ENTRIES: u32 = 128;

/// An io_uring whose operations never wait, so that none outlives a call.
pub struct SocketRing(IoUring);

impl SocketRing {
    /// Fails if the kernel is too old, or if a seccomp filter or a sysctl forbids io_uring.
    pub fn new() -> io::Result<Self> {
        let (ring, mut probe) = (IoUring::new(ENTRIES)?, Probe::new());
        ring.submitter().register_probe(&mut probe)?;
        if !probe.is_supported(opcode::Recv::CODE) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        // A filter may allow the setup but not the submission.
        ring.submit()?;
        Ok(Self(ring))
    }

    /// Makes the transfers in order, and sets their results.
    pub fn run(&mut self, transfers: &mut [Transfer<'_>]) {
        for transfers in transfers.chunks_mut(ENTRIES as usize) {
            let mut queue = self.0.submission();
            for (index, transfer) in transfers.iter_mut().enumerate() {
                let entry = entry_of(transfer).user_data(index as u64);
                // SAFETY: the socket and the buffer stay borrowed until `complete` returns.
                unsafe { queue.push(&entry) }.expect("the queue was empty");
            }
            drop(queue);
            self.complete(transfers);
        }
    }

    fn complete(&mut self, transfers: &mut [Transfer<'_>]) {
        let mut remaining = transfers.len();
        while remaining > 0 {
            if let Err(error) = self.0.submit_and_wait(remaining) {
                let errno = Errno::from_io_error(&error);
                if !matches!(errno, Some(Errno::AGAIN | Errno::INTR | Errno::BUSY | Errno::NOMEM)) {
                    // Unwinding would free buffers that the kernel may still use.
                    tracing::error!("io_uring_enter failed: {error}");
                    std::process::abort();
                }
                std::thread::yield_now();
            }
            for entry in self.0.completion() {
                transfers[entry.user_data() as usize].result = usize::try_from(entry.result())
                    .map_err(|_| Errno::from_raw_os_error(-entry.result()));
                remaining -= 1;
            }
        }
    }
}

/// Without `MSG_DONTWAIT`, io_uring would wait even for a nonblocking socket.
fn entry_of(transfer: &mut Transfer<'_>) -> squeue::Entry {
    let socket = types::Fd(transfer.socket.as_raw_fd());
    let len = |bytes: &[u8]| bytes.len().min(i32::MAX as usize) as u32;
    match &mut transfer.buffer {
        TransferBuffer::Receive(space) => {
            let len = len(space);
            opcode::Recv::new(socket, space.as_mut_ptr(), len).flags(libc::MSG_DONTWAIT).build()
        }
        TransferBuffer::Send(bytes) => opcode::Send::new(socket, bytes.as_ptr(), len(bytes))
            .flags(libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
            .build(),
    }
}
