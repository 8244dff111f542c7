//! Direct I/O, preallocation and io_uring.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use io_uring::{IoUring, Probe, opcode, types};
use rustix::fs::{AtFlags, FallocateFlags, OFlags, StatxFlags};
use rustix::io::Errno;
use slab::Slab;

use super::{READS_MAX, ReadQueue, ReadRequest};

/// Returns `false` if the file system does not support direct I/O.
pub(super) fn enable_direct_io(file: &File) -> bool {
    let flags = rustix::fs::fcntl_getfl(file);
    flags.and_then(|flags| rustix::fs::fcntl_setfl(file, flags | OFlags::DIRECT)).is_ok()
}

/// Returns the alignment that direct I/O needs, if the kernel reports it (Linux 6.1 and later).
pub(super) fn sector_bytes(file: &File) -> Option<usize> {
    let status = rustix::fs::statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok()?;
    let bytes = status.stx_dio_offset_align.max(status.stx_dio_mem_align) as usize;
    bytes.is_power_of_two().then_some(bytes)
}

/// Reserves space for the first `bytes` of a file, if the file system can.
pub(super) fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Fails if the kernel is too old, or if a seccomp filter or a sysctl forbids io_uring.
pub(super) fn read_queue(file: Arc<File>) -> io::Result<Box<dyn ReadQueue>> {
    let (ring, mut probe) = (IoUring::new(READS_MAX as u32)?, Probe::new());
    ring.submitter().register_probe(&mut probe)?;
    if !probe.is_supported(opcode::Read::CODE) {
        return Err(io::ErrorKind::Unsupported.into());
    }
    // A filter may allow the setup but not the submission.
    ring.submit()?;
    Ok(Box::new(Ring { ring, file, added: Vec::new(), running: Slab::new() }))
}

/// Starts any number of reads with one system call.
struct Ring {
    ring: IoUring,
    file: Arc<File>,
    added: Vec<ReadRequest>,
    /// The requests in the ring. The kernel may write to their buffers until they complete.
    running: Slab<ReadRequest>,
}

impl Ring {
    #[expect(unsafe_code, reason = "lends buffers to the kernel")]
    fn fill_submission_queue(&mut self) {
        let mut queue = self.ring.submission();
        for request in self.added.drain(..) {
            let entry = self.running.vacant_entry();
            let (key, request) = (entry.key(), entry.insert(request));
            let (address, len) = (request.buffer.as_mut_ptr(), request.buffer.len() as u32);
            let read = opcode::Read::new(types::Fd(self.file.as_raw_fd()), address, len);
            let read = read.offset(request.offset).build().user_data(key as u64);
            // SAFETY: the bytes of the buffer do not move. It stays in `running`, unused, until its
            // completion is reaped, and `drop` leaks it otherwise.
            unsafe { queue.push(&read) }.expect("the caller adds at most READS_MAX reads");
        }
    }

    fn reap(&mut self, completed: &mut Vec<(ReadRequest, io::Result<()>)>) {
        for entry in self.ring.completion() {
            let mut request = self.running.remove(entry.user_data() as usize);
            let result = match entry.result() {
                len if len as usize == request.buffer.len() => Ok(()),
                code if code < 0 && !is_transient(Errno::from_raw_os_error(-code)) => {
                    Err(io::Error::from_raw_os_error(-code))
                }
                // Short and interrupted reads are rare enough to be repeated in place.
                _ => self.file.read_exact_at(&mut request.buffer, request.offset),
            };
            completed.push((request, result));
        }
    }
}

fn is_transient(error: Errno) -> bool {
    matches!(error, Errno::AGAIN | Errno::INTR | Errno::BUSY | Errno::NOMEM)
}

impl ReadQueue for Ring {
    fn method(&self) -> &'static str {
        "io_uring"
    }

    fn push(&mut self, request: ReadRequest) {
        self.added.push(request);
    }

    fn poll(&mut self, completed: &mut Vec<(ReadRequest, io::Result<()>)>) {
        self.fill_submission_queue();
        // A submitted entry cannot be withdrawn, and nothing else would wake the caller for it.
        while !self.ring.submission().is_empty() {
            if let Err(error) = self.ring.submit() {
                let is_transient = Errno::from_io_error(&error).is_some_and(is_transient);
                assert!(is_transient, "io_uring_enter failed: {error}");
                std::thread::yield_now();
            }
        }
        self.reap(completed);
    }
}

impl AsFd for Ring {
    #[expect(unsafe_code, reason = "the ring offers only a raw descriptor")]
    fn as_fd(&self) -> BorrowedFd<'_> {
        // SAFETY: the ring keeps its descriptor open for as long as it exists.
        unsafe { BorrowedFd::borrow_raw(self.ring.as_raw_fd()) }
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        // Closing the ring does not wait for its reads.
        while !self.running.is_empty() {
            match self.ring.submit_and_wait(1) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => break,
                _ => self.reap(&mut Vec::new()),
            }
        }
        self.running.drain().for_each(std::mem::forget);
    }
}
