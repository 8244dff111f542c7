//! Lets workers write the log directly to the socket of an up-to-date replica.
//!
//! A worker sends its changes soon after it has replied to its clients, which avoids waking the
//! replication thread. If the socket does not accept everything, the link's task ([`super::feed`])
//! takes over until the replica has caught up.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::{Mutex, MutexGuard, RwLock};
use rustix::net::SendFlags;
use tokio::sync::Notify;
use tsubame_base::shared_bytes::SharedBytes;
use tsubame_storage::oplog::Reader;

use crate::server::Server;
use crate::server::replication::{ReplId, Replica};

/// The maximum number of bytes that a worker sends itself, because its clients wait meanwhile.
const PUSH_BYTES_MAX: u64 = 128 * 1024;

/// How often a worker tries to lock the feed before it leaves the write to the task.
const LOCK_ATTEMPTS_MAX: usize = 20;

/// The feeds of the online replicas.
#[derive(Debug, Default)]
pub struct DirectFeeds(RwLock<Vec<Arc<DirectFeed>>>);

/// The log reader of one replica, shared between the workers and the link's task.
#[derive(Debug)]
pub(super) struct DirectFeed {
    replica: Arc<Replica>,
    /// The replication ID that the replica was sent.
    id: ReplId,
    /// The socket for direct writes. `None` with TLS.
    socket: Option<Arc<OwnedFd>>,
    notify: Arc<Notify>,
    state: Mutex<FeedState>,
}

#[derive(Debug)]
struct FeedState {
    reader: Reader,
    /// Workers may write, because the task is idle and has nothing unsent.
    is_direct: bool,
    /// Data that a worker read from the log but could not send.
    unsent: Vec<SharedBytes>,
}

/// The stream cannot continue for this replica. Holds the reason.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FeedClosed(pub(super) &'static str);

impl FeedClosed {
    /// This is no fault. The replica reconnects at once and learns the new ID.
    pub(super) const NEW_ID: Self = Self("the replication ID has changed");
}

impl DirectFeed {
    pub(super) fn new(
        replica: Arc<Replica>,
        id: ReplId,
        reader: Reader,
        socket: Option<Arc<OwnedFd>>,
        notify: Arc<Notify>,
    ) -> Self {
        let state = Mutex::new(FeedState { reader, is_direct: false, unsent: Vec::new() });
        Self { replica, id, socket, notify, state }
    }

    /// Takes over sending for the task, and returns the next data. If that is empty, the task
    /// should call [`DirectFeed::switch_to_direct`].
    pub(super) fn read_for_task(
        &self,
        server: &Server,
        max: usize,
    ) -> Result<Vec<SharedBytes>, FeedClosed> {
        let mut state = self.state.lock();
        state.is_direct = false;
        let mut parts = std::mem::take(&mut state.unsent);
        if parts.is_empty() {
            parts = state.reader.read(max);
        }
        self.check(&state.reader, server).map(|()| parts)
    }

    /// Hands sending over to the workers. Returns `false` if there is more data to send first.
    pub(super) fn switch_to_direct(&self) -> bool {
        let mut state = self.state.lock();
        state.is_direct = state.unsent.is_empty() && state.reader.try_sleep();
        state.is_direct
    }

    fn check(&self, reader: &Reader, server: &Server) -> Result<(), FeedClosed> {
        if self.replica.info.killed.load(Ordering::Acquire) {
            return Err(FeedClosed("the client was killed"));
        }
        if reader.is_cut_off() {
            return Err(FeedClosed("the part of the log that it needs is no longer retained"));
        }
        if !server.replication.history_matches(&self.id, reader.position()) {
            return Err(FeedClosed::NEW_ID);
        }
        Ok(())
    }

    /// Sends new log data from the calling worker, if possible. Otherwise the log wakes the task.
    fn push(&self, server: &Server) {
        let Some(socket) = &self.socket else { return };
        let Some(mut state) = self.try_lock_state() else { return };
        let unread = state.reader.end() - state.reader.position();
        if !state.is_direct || unread == 0 || unread > PUSH_BYTES_MAX {
            return;
        }
        let mut parts = state.reader.read(usize::MAX);
        let mut sent = 0;
        if self.check(&state.reader, server).is_ok() {
            while let Some(part) = parts.first_mut() {
                let flags = tsubame_base::sys::os::NO_SIGPIPE | SendFlags::DONTWAIT;
                // The task retries the write and handles any error.
                let len = rustix::net::send(socket, part, flags).unwrap_or(0);
                sent += len as u64;
                if len < part.len() {
                    *part = part.slice(len..part.len());
                    break;
                }
                parts.remove(0);
            }
            self.replica.record_log_sent(server, sent);
        }
        if !parts.is_empty() {
            (state.unsent, state.is_direct) = (parts, false);
            self.notify.notify_one();
        }
    }

    fn try_lock_state(&self) -> Option<MutexGuard<'_, FeedState>> {
        (0..LOCK_ATTEMPTS_MAX).find_map(|_| {
            let state = self.state.try_lock();
            if state.is_none() {
                std::thread::yield_now();
            }
            state
        })
    }
}

impl Replica {
    /// Records that `len` bytes of the log were sent.
    pub(super) fn record_log_sent(&self, server: &Server, len: u64) {
        self.sent.fetch_add(len, Ordering::Relaxed);
        self.record_bytes_sent(server, len);
    }

    /// Adds `len` bytes to the network statistics.
    pub(super) fn record_bytes_sent(&self, server: &Server, len: u64) {
        self.info.net_out.fetch_add(len, Ordering::Relaxed);
        server.replication.stats.sent_bytes.fetch_add(len, Ordering::Relaxed);
    }
}

/// Makes a feed available to the workers until it is dropped.
pub(super) struct FeedRegistration {
    server: Arc<Server>,
    pub(super) feed: Arc<DirectFeed>,
}

impl FeedRegistration {
    pub(super) fn new(server: Arc<Server>, feed: DirectFeed) -> Self {
        let feed = Arc::new(feed);
        server.service::<DirectFeeds>().0.write().push(feed.clone());
        Self { server, feed }
    }
}

impl Drop for FeedRegistration {
    fn drop(&mut self) {
        self.server
            .service::<DirectFeeds>()
            .0
            .write()
            .retain(|other| !Arc::ptr_eq(other, &self.feed));
    }
}

/// Publishes new writes to the log's readers. Sends them directly to up-to-date replicas, and
/// wakes the other readers.
pub fn publish_log(server: &Server) {
    server.service::<DirectFeeds>().0.read().iter().for_each(|feed| feed.push(server));
    server.engine.oplog.wake_readers();
    server.try_commit();
}
