//! Unblocks clients when they are served, time out, are redirected or receive `CLIENT UNBLOCK`.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tsubame_base::protocol::Reply;
use tsubame_base::shard::{BlockHandle, CancelOutcome};
use tsubame_base::sys::monotonic_ms;
use tsubame_consensus::Admission;
use tsubame_storage::keyspace::ReadyKey;

use super::EventLoop;
use crate::dispatch::{
    Executor, TaskProgress, blocked_client_redirect, record_unserved_call, serve_deferred_keys,
    unregister_blocked, unregister_watches,
};
use crate::net::conn::{Conn, ConnState};
use crate::persistence::Persistence;
use crate::server::command::{CommandError, WaitReason, write_timeout};
use crate::server::{BlockedState, Client, UnblockReason};
use crate::session::{ClientFlags, ConnId};

/// Minimum interval between time-based retries of a blocked command.
const RETRY_INTERVAL_MS_MIN: u64 = 10;

/// The timers are rebuilt when there are this many more than twice the number of connections.
const STALE_TIMERS_MIN: usize = 256;

const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

impl EventLoop {
    /// Handles the result of a worker's attempt to serve a blocked client. If it succeeded,
    /// `served` holds the reply and its log offset.
    pub(super) fn handle_serve_result(
        &mut self,
        conn: ConnId,
        handle: &Arc<BlockHandle>,
        served: Option<(Vec<u8>, u64)>,
    ) {
        let Some(token) = self.find(conn) else { return };
        let client = &mut self.conns[token].client;
        let blocked = client.blocked.as_mut();
        let Some(blocked) = blocked.filter(|b| Arc::ptr_eq(&b.handle, handle)) else { return };
        match (served, blocked.cancel_reason.take()) {
            (Some((reply, write_offset)), _) => {
                let (server, is_write) = (&self.executor.server, blocked.command.is_write());
                let durable = &server.engine.durable_offset;
                client.write_offset = write_offset;
                if !durable.waits_for_fsync() {
                    Persistence::of(server).aof.write_through(server, write_offset);
                }
                // A read does not wait for replicas.
                if is_write || durable.holds_replies() || !durable.waits_for_replicas() {
                    self.hold_until(token, write_offset);
                }
                if is_write {
                    self.hold_for_invalidations(token);
                }
                self.unblock(token, &reply, true);
            }
            (None, Some(reason)) => self.reply_to_unserved(token, &reason),
            (None, None) => {}
        }
    }

    /// Carries out a `CLIENT UNBLOCK`, whose caller has already been told that the client is
    /// unblocked.
    pub(super) fn handle_client_unblock(&mut self, conn: ConnId, error: bool) {
        let Some(token) = self.find(conn) else { return };
        let info = self.conns[token].client.info.clone();
        let reason = if error { UnblockReason::Unblocked } else { UnblockReason::TimedOut };
        self.cancel_wait(token, reason);
        info.unblock_requested.store(false, Ordering::Release);
    }

    /// Cancels a client's wait. If a worker is trying to serve it right now, the wait is cancelled
    /// only if that attempt fails.
    pub(super) fn cancel_wait(&mut self, token: usize, reason: UnblockReason) {
        let Some(blocked) = &mut self.conns[token].client.blocked else { return };
        match blocked.handle.cancel() {
            CancelOutcome::Cancelled => self.reply_to_unserved(token, &reason),
            CancelOutcome::Deferred => blocked.cancel_reason = Some(reason),
            // The client was served, and the reply is on its way.
            CancelOutcome::AlreadyEnded => {}
        }
    }

    /// Replies to a client whose wait has ended without it being served.
    fn reply_to_unserved(&mut self, token: usize, reason: &UnblockReason) {
        let conn = &self.conns[token];
        let Some(blocked) = &conn.client.blocked else { return };
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, conn.client.resp);
        let error = match reason {
            UnblockReason::TimedOut | UnblockReason::OffsetReached => None,
            UnblockReason::Unblocked => Some(UNBLOCKED.to_owned()),
            UnblockReason::CannotServe(error) => Some(error.to_string()),
        };
        match &error {
            None => write_timeout(&mut reply, blocked.on_timeout, &self.executor.server),
            Some(text) => reply.error(text),
        }
        if matches!(reason, UnblockReason::CannotServe(error) if *error != CommandError::Demoted) {
            self.executor.server.close_if_misdirected(&mut self.conns[token].client, &out);
            // The error reveals no write, and this node may be unable to commit.
            return self.end_wait(token, &out, false);
        }
        record_unserved_call(
            &self.executor,
            &conn.client.info,
            blocked,
            out.len(),
            error.as_deref(),
        );
        self.unblock(token, &out, false);
    }

    /// Sends the reply to a blocked client and resumes its connection.
    fn unblock(&mut self, token: usize, reply: &[u8], served: bool) {
        // Even a timeout reveals that a key is empty.
        let has_keys =
            self.conns[token].client.blocked.as_ref().is_some_and(|it| !it.keys.is_empty());
        if has_keys && self.executor.server.strong().is_some() && !self.hold_for_all_writes(token) {
            return self.close(token);
        }
        self.end_wait(token, reply, served);
    }

    fn end_wait(&mut self, token: usize, reply: &[u8], served: bool) {
        let conn = &mut self.conns[token];
        let was_in_wait = conn.is_in_wait();
        let Some(blocked) = conn.client.blocked.take() else { return };
        let blocked_flags = ClientFlags::BLOCKED | ClientFlags::HAS_DEADLINE;
        conn.client.set_flag(blocked_flags, false);
        self.executor.record_unblock_in_slot_stats(&blocked, served.then_some(reply.len()));
        self.ended_waits.push(*blocked);
        conn.client.commands += 1;
        conn.client.info.commands.store(conn.client.commands, Ordering::Relaxed);
        let is_silent =
            conn.client.flags.intersects(ClientFlags::REPLY_OFF.union(ClientFlags::REPLY_SKIP));
        conn.client.set_flag(ClientFlags::REPLY_SKIP, false);
        if !is_silent {
            self.executor.stats.net_output_bytes.add(reply.len() as u64);
            conn.client.info.record_reply_bytes(reply.len());
            if was_in_wait {
                conn.queue(reply);
            } else if conn.send(reply).is_err() {
                return self.close(token);
            }
        }
        if was_in_wait && !conn.query_buffer.is_empty() && !conn.read_closed {
            self.schedule_send(token);
        } else if was_in_wait && !self.send_more(token) {
            return;
        }
        if self.conns[token].is_ready_to_close() {
            return self.close(token);
        }
        self.resume(token, WaitReason::Blocked);
    }

    /// Runs the deferred work that needs latches: unregisters finished waits and dropped watches,
    /// serves deferred ready keys and runs short tasks.
    pub(super) fn run_deferred_work(&mut self) {
        self.stale_watches.append(&mut self.executor.stale_watches);
        let executor = &mut self.executor;
        let has_cleanup = !self.ended_waits.is_empty() || !self.stale_watches.is_empty();
        if !has_cleanup && executor.effects.ready.is_empty() && self.tasks.is_empty()
            || !executor.enter_batch()
        {
            return;
        }
        self.ended_waits.retain_mut(|blocked| !unregister_blocked(executor, blocked));
        self.stale_watches.retain_mut(|(keys, flag)| !unregister_watches(executor, keys, flag));
        serve_deferred_keys(executor);
        self.tasks.retain_mut(|task| task.run(executor) != TaskProgress::Done);
        executor.leave_batch();
    }

    /// Unblocks the clients that wait for keys on a primary that has lost its lease. Another node
    /// may have replaced it.
    pub(super) fn release_blocked_without_lease(&mut self) {
        if self.executor.server.data_admission() == Admission::Refuse {
            self.fail_waits(|executor, _, blocked| {
                (!blocked.keys.is_empty()).then(|| executor.server.no_lease_error())
            });
        }
    }

    /// Unblocks, with a redirect, the clients that wait for keys which this node no longer serves.
    pub(super) fn redirect_blocked_clients(&mut self) {
        let version = self.executor.server.sharding().map(|cluster| cluster.map().version);
        if std::mem::replace(&mut self.slot_map_version, version) != version {
            self.fail_waits(blocked_client_redirect);
        }
    }

    /// Unblocks the clients for which `error_for` returns an error.
    fn fail_waits(
        &mut self,
        error_for: impl Fn(&Executor, &Client, &BlockedState) -> Option<CommandError>,
    ) {
        let errors = self.conns.iter().filter_map(|(token, Conn { client, .. })| {
            Some((token, error_for(&self.executor, client, client.blocked.as_ref()?)?))
        });
        for (token, error) in errors.collect::<Vec<_>>() {
            if error == CommandError::Demoted {
                self.conns[token].client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
            }
            self.cancel_wait(token, UnblockReason::CannotServe(error));
        }
    }

    /// Unblocks and disconnects the blocked clients after this server has become a replica. There
    /// are these exceptions:
    ///
    /// - In cluster mode, clients blocked on keys are left to [`Self::redirect_blocked_clients`].
    /// - In standalone mode, a `READONLY` client in a read command keeps waiting.
    /// - In standalone mode, a client with `CLIENT CAPA REDIRECT` that is blocked on keys is
    ///   redirected to the primary.
    pub(super) fn unblock_after_demotion(&mut self) {
        let primary = self.executor.server.replication.primary();
        self.fail_waits(|executor, Client { flags, .. }, blocked| {
            let is_for_keys = !blocked.keys.is_empty();
            let is_reader = flags.intersects(ClientFlags::READONLY) && !blocked.command.is_write();
            match primary.as_ref().filter(|_| flags.intersects(ClientFlags::CAPA_REDIRECT)) {
                _ if (if executor.server.is_cluster() { is_for_keys } else { is_reader }) => None,
                Some(it) if is_for_keys => {
                    Some(CommandError::Redirect(format!("{}:{}", it.host, it.port)))
                }
                _ => Some(CommandError::Demoted),
            }
        });
    }

    /// Sets the timer of a client that waits for the rate of its database.
    #[cold]
    pub(super) fn wait_for_turn(&mut self, token: usize) {
        let Conn { client, read_closed, .. } = &self.conns[token];
        if *read_closed && client.limits.paid_until == 0 {
            // It has given up without a turn. Such connections would pile up to `maxclients`.
            return self.close(token);
        }
        let wait_ms = client.limits.ready_ms.saturating_sub(monotonic_ms());
        self.timers.push(Reverse((self.executor.now_ms + wait_ms, token, client.id)));
    }

    /// Discards the timers of waits that have ended, which would otherwise stay until they are due.
    /// Clients that wait for their rate set a new one.
    #[cold]
    pub(super) fn rebuild_timers(&mut self) {
        let timers = self.conns.iter().filter_map(|(token, conn)| {
            let at = match conn.state {
                ConnState::Waiting(WaitReason::Rate) => 0,
                _ => conn.client.blocked.as_ref()?.next_timer_ms()?,
            };
            Some(Reverse((at, token, conn.client.id)))
        });
        self.timers = timers.collect();
    }

    /// Times out blocked clients, and retries the commands whose retry time has come.
    pub(super) fn run_timers(&mut self) {
        if self.timers.len() > 2 * self.conns.len() + STALE_TIMERS_MIN {
            self.rebuild_timers();
        }
        let (now, ready_len) = (self.executor.now_ms, self.executor.effects.ready.len());
        while let Some(Reverse((at, token, client))) = self.timers.peek().copied() {
            if at > now {
                break;
            }
            self.timers.pop();
            let conn = self.conns.get(token).filter(|conn| conn.client.id == client);
            let Some(blocked) = conn.and_then(|conn| conn.client.blocked.as_ref()) else {
                self.resume(token, WaitReason::Rate);
                continue;
            };
            if blocked.deadline_ms.is_some_and(|deadline| deadline <= now) {
                self.cancel_wait(token, UnblockReason::TimedOut);
            } else if let (Some(_), Some(next)) = (&blocked.retry_at_ms, blocked.next_timer_ms()) {
                if next <= now {
                    let ready = blocked.keys.iter().map(|key| ReadyKey {
                        db: blocked.db,
                        key: key.clone(),
                        is_from_timer: true,
                    });
                    self.executor.effects.ready.extend(ready);
                }
                // If the retry blocks again, it has set the next retry time before this timer
                // fires.
                self.timers.push(Reverse((next.max(now + RETRY_INTERVAL_MS_MIN), token, client)));
            }
        }
        if self.executor.effects.ready.len() > ready_len {
            // Each copy of a key would retry all its clients.
            let mut seen = HashSet::new();
            self.executor.effects.ready.retain(|ready| seen.insert(ready.clone()));
        }
    }
}
