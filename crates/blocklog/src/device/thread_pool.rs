//! Asynchronous reads by blocking threads, for systems without io_uring.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{ReadQueue, ReadRequest};

/// The number of concurrent reads on one device.
const THREADS: usize = 16;

/// The threads that all queues of a device share. They start with the first queue.
#[derive(Default)]
pub(super) struct ThreadPool(Mutex<Option<Arc<rayon_core::ThreadPool>>>);

impl ThreadPool {
    pub(super) fn read_queue(&self, file: Arc<File>) -> io::Result<Box<dyn ReadQueue>> {
        let threads = match &mut *self.0.lock() {
            Some(threads) => threads.clone(),
            none => {
                let builder = rayon_core::ThreadPoolBuilder::new().num_threads(THREADS);
                let threads = builder.thread_name(|_| "tier-read".to_owned()).build();
                none.insert(Arc::new(threads.map_err(io::Error::other)?)).clone()
            }
        };
        let (notify, notified) = UnixStream::pair()?;
        let shared = Arc::new(Shared { file, completed: Mutex::default(), notify, notified });
        Ok(Box::new(Queue { threads, shared }))
    }
}

struct Queue {
    threads: Arc<rayon_core::ThreadPool>,
    shared: Arc<Shared>,
}

struct Shared {
    file: Arc<File>,
    /// `notified` has one unread byte while this is not empty. Both change under this lock.
    completed: Mutex<Vec<(ReadRequest, io::Result<()>)>>,
    notify: UnixStream,
    notified: UnixStream,
}

impl ReadQueue for Queue {
    fn method(&self) -> &'static str {
        "threads"
    }

    fn push(&mut self, mut request: ReadRequest) {
        let shared = self.shared.clone();
        self.threads.spawn_fifo(move || {
            let result = shared.file.read_exact_at(&mut request.buffer, request.offset);
            let mut completed = shared.completed.lock();
            if completed.is_empty() {
                (&shared.notify).write_all(&[1]).expect("the socket is open and empty");
            }
            completed.push((request, result));
        });
    }

    fn poll(&mut self, completed: &mut Vec<(ReadRequest, io::Result<()>)>) {
        let mut ready = self.shared.completed.lock();
        if !ready.is_empty() {
            (&self.shared.notified).read_exact(&mut [0]).expect("the socket has one byte");
            completed.append(&mut ready);
        }
    }
}

impl AsFd for Queue {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.shared.notified.as_fd()
    }
}
