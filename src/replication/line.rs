//! The way of the log to a replica that is not behind: a core sends what it has changed itself, soon after its clients were
//! told, so that no thread has to be woken up for it. What the socket does not take is the task's ([`super::feed`]),
//! until the replica has caught up.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::{Mutex, MutexGuard};
use rustix::net::SendFlags;
use tokio::sync::Notify;

use super::{ReplId, Replica};
use crate::oplog::Reader;
use crate::server::Server;
use crate::types::SharedBytes;

/// More than this is not sent by a core, whose clients wait meanwhile.
const PUSH_BYTES_MAX: u64 = 128 * 1024;

/// How often a core looks whether another is done with the line before it leaves the rest to the task.
const TRIES_MAX: usize = 20;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Line {
    replica: Arc<Replica>,
    /// How the replica knows the log.
    id: ReplId,
    /// Where cores may write to, if they can.
    socket: Option<Arc<OwnedFd>>,
    notify: Arc<Notify>,
    place: Mutex<Place>,
}

#[derive(Debug)]
struct Place {
    reader: Reader,
    /// The task rests, and has left nothing unsent.
    is_with_cores: bool,
    /// What a core has read and the socket did not take.
    unsent: Vec<SharedBytes>,
}

/// The log cannot go on for the replica as it knows it.
#[derive(Debug)]
pub(super) struct Ended(pub(super) &'static str);

impl Line {
    pub(super) fn new(
        replica: Arc<Replica>,
        id: ReplId,
        reader: Reader,
        socket: Option<Arc<OwnedFd>>,
        notify: Arc<Notify>,
    ) -> Self {
        let place = Mutex::new(Place { reader, is_with_cores: false, unsent: Vec::new() });
        Self { replica, id, socket, notify, place }
    }

    /// Reads on for the task, which sends from now on. Nothing: it may rest, if [`Line::rest`] agrees.
    pub(super) fn take(&self, server: &Server, max: usize) -> Result<Vec<SharedBytes>, Ended> {
        let mut place = self.place.lock();
        place.is_with_cores = false;
        let mut parts = std::mem::take(&mut place.unsent);
        if parts.is_empty() {
            parts = place.reader.read(max);
        }
        self.check(&place.reader, server).map(|()| parts)
    }

    /// Leaves the line to the cores. `false`: there is more to send.
    pub(super) fn rest(&self) -> bool {
        let mut place = self.place.lock();
        place.is_with_cores = place.unsent.is_empty() && place.reader.rest();
        place.is_with_cores
    }

    fn check(&self, reader: &Reader, server: &Server) -> Result<(), Ended> {
        if self.replica.info.killed.load(Ordering::Acquire) {
            return Err(Ended("it was to be closed"));
        }
        if reader.is_cut_off() {
            return Err(Ended("the part of the log that it needs is no longer retained"));
        }
        if !server.replication.is_known_as(&self.id, reader.position()) {
            // It asks again at once, and then hears how the log goes on.
            return Err(Ended("the log goes on under another name"));
        }
        Ok(())
    }

    /// Has a core send what is new, unless the task does. Whoever is not served by this is woken up by the log.
    fn push(&self, server: &Server) {
        let Some(socket) = &self.socket else { return };
        let Some(mut place) = self.enter() else { return };
        let unread = place.reader.end() - place.reader.position();
        if !place.is_with_cores || unread == 0 || unread > PUSH_BYTES_MAX {
            return;
        }
        let mut parts = place.reader.read(usize::MAX);
        let mut sent = 0;
        if self.check(&place.reader, server).is_ok() {
            while let Some(part) = parts.first_mut() {
                let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
                // The task finds out what is wrong, if anything is.
                let len = rustix::net::send(socket, part, flags).unwrap_or(0);
                sent += len as u64;
                if len < part.len() {
                    *part = part.slice(len..part.len());
                    break;
                }
                parts.remove(0);
            }
            self.replica.note_sent(server, sent);
        }
        if !parts.is_empty() {
            (place.unsent, place.is_with_cores) = (parts, false);
            self.notify.notify_one();
        }
    }

    fn enter(&self) -> Option<MutexGuard<'_, Place>> {
        (0..TRIES_MAX).find_map(|_| {
            let place = self.place.try_lock();
            if place.is_none() {
                std::thread::yield_now();
            }
            place
        })
    }
}

impl Replica {
    /// Notes that it has taken so many bytes of the log.
    pub(super) fn note_sent(&self, server: &Server, len: u64) {
        self.sent.fetch_add(len, Ordering::Relaxed);
        self.note_taken(server, len);
    }

    /// Notes that it has taken so many bytes.
    pub(super) fn note_taken(&self, server: &Server, len: u64) {
        self.info.net_out.fetch_add(len, Ordering::Relaxed);
        server.replication.counts.sent_bytes.fetch_add(len, Ordering::Relaxed);
    }
}

/// Shows a line to the cores until it is dropped.
pub(super) struct Shown {
    server: Arc<Server>,
    pub(super) line: Arc<Line>,
}

impl Shown {
    pub(super) fn new(server: Arc<Server>, line: Line) -> Self {
        let line = Arc::new(line);
        server.replication.lines.write().push(line.clone());
        Self { server, line }
    }
}

impl Drop for Shown {
    fn drop(&mut self) {
        self.server.replication.lines.write().retain(|other| !Arc::ptr_eq(other, &self.line));
    }
}

impl Server {
    /// Has the readers of the log have what a core has changed: replicas that are not behind are sent it, others are
    /// woken up.
    pub fn pass_on(&self) {
        self.replication.lines.read().iter().for_each(|line| line.push(self));
        self.oplog.call_readers();
    }
}
