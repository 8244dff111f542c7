//! Lets the worker that applies the replication stream also read it.
//!
//! A few commands then wake one thread of the replica instead of two. The link remains one future
//! ([`super::apply`]), which two threads can poll. Worker 0 gets the events of its socket, and
//! polls it for short reads. The link's task does so for timers and while there is a backlog, so
//! that a busy worker only applies commands. TLS links stay on the replication thread.

use std::io::{self, Read, Write};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, ThreadId};

use mio::net::TcpStream;
use mio::{Interest, Token};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::primary_link::LinkError;
use crate::dispatch::Task;
use crate::server::Server;

/// The token of the link's socket in the poll of worker 0.
pub const LINK: Token = Token(usize::MAX - 2);

/// A read of this size indicates a backlog.
const READ_BYTES_MAX: usize = 64 * 1024;

/// The task yields to the other links of its thread after this many reads.
const TASK_READS_MAX: usize = 16;

/// The current link to the primary, if worker 0 has its socket.
#[derive(Default)]
pub struct DirectLink(Mutex<Option<Arc<Link>>>);

struct Link {
    server: Arc<Server>,
    runtime: Handle,
    state: Mutex<State>,
    reads: Arc<Reads>,
    worker: OnceLock<ThreadId>,
    /// Makes the task poll the future.
    task: Notify,
}

enum State {
    Running(Pin<Box<dyn Future<Output = Result<(), LinkError>> + Send>>),
    Ended(Result<(), LinkError>),
    Closed,
}

/// What the polling thread tells the socket, and the reverse. It changes only under [`Link::state`].
#[derive(Default)]
struct Reads {
    /// The number of reads that the socket may still attempt. Input that arrives after a short one
    /// causes a new event.
    left: AtomicUsize,
    has_backlog: AtomicBool,
}

/// A non-blocking socket. It registers no waker, because its events go to [`poll_link`].
pub(super) struct LinkSocket {
    socket: TcpStream,
    reads: Arc<Reads>,
    buffer: Box<[u8]>,
}

/// Continues the link on worker 0, after an event of its socket. The task reads the end of a stream
/// that `is_closed`, because no event follows a short read then.
pub fn poll_link(server: &Server, is_closed: bool) {
    match DirectLink::get(server) {
        Some(link) if is_closed => link.task.notify_one(),
        Some(link) => link.poll_on_worker(true),
        None => {}
    }
}

impl DirectLink {
    /// Makes the task read what has arrived, in case worker 0 is stalled. Called by the cron.
    pub(super) fn wake_task(server: &Server) {
        Self::get(server).inspect(|link| link.task.notify_one());
    }

    /// Runs a link with this socket until it ends. Dropping the result closes the socket.
    pub(super) async fn run<F>(
        server: &Arc<Server>,
        socket: tokio::net::TcpStream,
        start: impl FnOnce(LinkSocket) -> F,
    ) -> io::Result<Result<(), LinkError>>
    where
        F: Future<Output = Result<(), LinkError>> + Send + 'static,
    {
        let mut socket = TcpStream::from_std(socket.into_std()?);
        let interest = Interest::READABLE | Interest::WRITABLE;
        server.workers.inputs[0].selector.register(&mut socket, LINK, interest)?;
        let (reads, buffer) = (Arc::<Reads>::default(), vec![0; READ_BYTES_MAX].into());
        let future = start(LinkSocket { socket, reads: reads.clone(), buffer });
        let link = Arc::new(Link {
            server: server.clone(),
            runtime: Handle::current(),
            state: Mutex::new(State::Running(Box::pin(future))),
            reads,
            worker: OnceLock::new(),
            task: Notify::new(),
        });
        *server.service::<Self>().0.lock() = Some(link.clone());
        let _registration = Registration(link.clone());
        loop {
            if let Some(result) = link.poll_on_task() {
                return Ok(result);
            }
            link.task.notified().await;
            // The notification may have been ready at once.
            tokio::task::yield_now().await;
        }
    }

    fn get(server: &Server) -> Option<Arc<Link>> {
        server.service::<Self>().0.lock().clone()
    }
}

/// Ends a link when its task ends or is aborted.
struct Registration(Arc<Link>);

impl Drop for Registration {
    fn drop(&mut self) {
        let Self(link) = self;
        link.server.service::<DirectLink>().0.lock().take_if(|it| Arc::ptr_eq(it, link));
        *link.state.lock() = State::Closed;
    }
}

impl Link {
    fn poll_on_task(self: &Arc<Self>) -> Option<Result<(), LinkError>> {
        let mut state = self.state.lock();
        self.poll(&mut state, TASK_READS_MAX);
        match std::mem::replace(&mut *state, State::Closed) {
            State::Ended(result) => return Some(result),
            running => *state = running,
        }
        None
    }

    fn poll_on_worker(self: &Arc<Self>, has_event: bool) {
        self.worker.get_or_init(|| thread::current().id());
        let state = self.state.try_lock().filter(|_| !self.reads.has_backlog.load(Relaxed));
        let Some(mut state) = state else { return self.task.notify_one() };
        let _timers = self.runtime.enter();
        self.poll(&mut state, usize::from(has_event || self.reads.left.load(Relaxed) > 0));
    }

    fn poll(self: &Arc<Self>, state: &mut State, reads_max: usize) {
        let State::Running(future) = state else { return };
        self.reads.left.store(reads_max, Relaxed);
        let waker = Waker::from(self.clone());
        if let Poll::Ready(result) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            *state = State::Ended(result);
            self.task.notify_one();
        } else if self.reads.left.load(Relaxed) == 0 && self.reads.has_backlog.load(Relaxed) {
            self.task.notify_one();
        }
    }
}

impl Wake for Link {
    fn wake(self: Arc<Self>) {
        if self.worker.get() != Some(&thread::current().id()) {
            return self.task.notify_one();
        }
        // The worker has applied a batch, and is awake to acknowledge it.
        let link = self.clone();
        let poll = Task::new(move |_| {
            link.poll_on_worker(false);
            Ok(())
        });
        self.server.post(0, poll.into());
    }
}

impl AsyncRead for LinkSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { socket, reads, buffer } = self.get_mut();
        let Some(left) = reads.left.load(Relaxed).checked_sub(1) else { return Poll::Pending };
        let buffer = &mut buffer[..out.remaining().min(READ_BYTES_MAX)];
        let result = when_ready(|| socket.read(buffer));
        reads.left.store(if result.is_ready() { left } else { 0 }, Relaxed);
        let is_full = matches!(result, Poll::Ready(Ok(len)) if len == buffer.len());
        reads.has_backlog.store(is_full, Relaxed);
        result.map_ok(|len| out.put_slice(&buffer[..len]))
    }
}

impl AsyncWrite for LinkSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        when_ready(|| self.socket.write(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.socket.shutdown(std::net::Shutdown::Write))
    }
}

fn when_ready(mut operation: impl FnMut() -> io::Result<usize>) -> Poll<io::Result<usize>> {
    loop {
        match operation() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
            result => return Poll::Ready(result),
        }
    }
}
