//! Moves a connection from one worker to another. See `docs/internals/connection-migration.md`.

use std::sync::atomic::Ordering;

use mio::Token;

use super::EventLoop;
use crate::net::conn::{Conn, ConnState};
use crate::pubsub::{ChannelKind, LockedSubscribers};
use crate::server::command::WaitReason;
use crate::session::{ClientFlags, ConnId, Message, Pin};

impl EventLoop {
    /// Passes a connection to the worker `to`. Returns `false` if that may succeed later.
    pub(super) fn migrate(&mut self, id: ConnId, to: usize) -> bool {
        let Some(token) = self.find(id) else { return true };
        match self.conns[token].client.info.pin_state() {
            Pin::Free => self.pass_on(token, to, None),
            Pin::Recipient => self.migrate_recipient(id, to),
            Pin::Fixed => true,
        }
    }

    /// Takes over a connection from another worker.
    pub(super) fn adopt(&mut self, mut conn: Box<Conn>) {
        conn.client.conn = conn.client.info.conn();
        if self.conns.len() == 0 {
            // The time that this worker has slept says nothing about its new load.
            self.measure_worker(self.executor.ticks());
        }
        // Input that has arrived on the way is read in this iteration, which a publish fence relies on.
        conn.readable = true;
        let token = Token(self.conns.vacant_token());
        let registered = conn.socket.register(self.poll.registry(), token);
        let token = self.conns.insert(conn);
        match registered {
            Ok(()) => self.enqueue(token),
            Err(error) => {
                tracing::warn!("Failed to register a migrated client connection: {error}");
                self.close(token);
            }
        }
    }

    /// A recipient of push messages moves when all of them have been sent, so none is overtaken.
    #[cold]
    fn migrate_recipient(&mut self, id: ConnId, to: usize) -> bool {
        self.drain_mailbox();
        if let Some(token) = self.find(id) {
            self.send_pushes_of(token);
        }
        let Some(token) = self.find(id) else { return true };
        if !can_migrate(&self.conns[token]) {
            return false;
        }
        let (server, mut is_done) = (self.executor.server.clone(), false);
        server.messaging.pubsub.with_locked(|subscribers| {
            server.messaging.trackers.with_locked(|| {
                is_done = !self.conns[token].client.info.has_pending_pushes()
                    && self.pass_on(token, to, Some(subscribers));
            });
        });
        is_done
    }

    fn pass_on(&mut self, token: usize, to: usize, locked: Option<LockedSubscribers<'_>>) -> bool {
        if !can_migrate(&self.conns[token]) {
            return false;
        }
        let (info, server) = (self.conns[token].client.info.clone(), self.executor.server.clone());
        let allowed = if locked.is_some() { Pin::Recipient } else { Pin::Free };
        let Some(migration) = info.begin_migration(allowed) else { return false };
        // Deregistering removes its events from the poll.
        self.input().set_has_input(true);
        if let Err(error) = self.conns[token].socket.deregister(self.poll.registry()) {
            tracing::warn!("Failed to deregister a client connection for migration: {error}");
            return true;
        }
        let mut conn = self.conns.remove(token).expect("the connection is in the table");
        conn.usage.take();
        if let Some((mut subscribers, subscriptions)) =
            locked.zip(conn.client.subscriptions.as_ref())
        {
            let new_id = ConnId { worker: to as u16, ..info.conn() };
            for kind in [ChannelKind::Channel, ChannelKind::Pattern, ChannelKind::Shard] {
                for name in subscriptions.of_kind(kind).iter() {
                    subscribers.reorder(kind, name, info.conn(), new_id);
                }
            }
        }
        server.workers.conn_counts[self.executor.worker_id].fetch_sub(1, Ordering::Relaxed);
        server.workers.conn_counts[to].fetch_add(1, Ordering::Relaxed);
        self.executor.stats.migrated_connections.add(1);
        migration.complete(to, || server.hand_over(to, Message::Migrated(conn)));
        true
    }
}

/// Returns `true` if no command or reply of the connection is in progress, so that nothing but its
/// socket ties it to its worker.
pub(super) fn can_migrate(conn: &Conn) -> bool {
    let excluded = ClientFlags::RETRYING | ClientFlags::CLOSE_AFTER_REPLY | ClientFlags::CLOSE_ASAP;
    matches!(
        conn.state,
        ConnState::Idle | ConnState::Queued | ConnState::Waiting(WaitReason::Latch)
    ) && !conn.client.flags.intersects(excluded)
        && conn.client.pending_reply.is_none()
        && conn.client.blocked.is_none()
        && conn.pending_bytes() == 0
        && !conn.is_held()
        && !conn.has_fiber_turn
        && !conn.is_send_scheduled
}
