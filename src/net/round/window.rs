//! The fast path of a round.
//!
//! A *window* is a sequence of single-key commands from clients in no special state. Their shards
//! are latched together, their buckets and then their entries are prefetched together, and then
//! they run in order. The cache misses of different commands therefore overlap, even across
//! connections.

use std::sync::atomic::Ordering;

use tsubame_base::protocol::Args;

use super::{OUT_BYTES_SOFT_MAX, Round, VALUE_PREFETCH_DEPTH};
use crate::dispatch::{Executor, FastCommand, Restrictions, check_fast_path, run_fast};
use crate::net::conn::Conn;
use crate::net::conns::ConnTable;
use crate::server::command::Group;
use crate::session::ClientFlags;

/// Maximum number of commands in a window. Longer windows bring no further gain.
pub(super) const WINDOW_MAX: usize = u32::BITS as usize;

/// The same limit with several workers. A window holds all its latches at once, and the probability
/// of a conflict between two workers grows with the square of its length.
const MULTI_WORKER_WINDOW_MAX: usize = 8;

impl Round {
    /// Builds a window from the requests starting at `first`: latches their shards and prefetches
    /// their tables and buckets. Returns its length, which is 0 if the first command cannot take
    /// the fast path or its shard is busy. It `follows_window` if the previous request of this round
    /// took the fast path.
    pub(super) fn open_window(
        &mut self,
        executor: &mut Executor,
        conns: &ConnTable,
        first: usize,
        follows_window: bool,
    ) -> usize {
        self.window.clear();
        if !executor.is_in_batch() {
            return 0;
        }
        if !(follows_window && executor.has_checked_memory()) {
            executor.evict_if_needed();
        }
        self.has_tracking_client = false;
        let may_track = executor.store().tracking.is_enabled();
        if may_track {
            executor.limit_tracked_keys();
        }
        let Some(pass) = Restrictions::fast_pass(executor) else { return 0 };
        let is_single_worker = executor.store().shards.is_single();
        let is_alone = executor.server.workers.active_count() == 1;
        let mut max = if is_alone { WINDOW_MAX } else { MULTI_WORKER_WINDOW_MAX };
        if executor.server.config.database_limits.is_set() {
            max = self.limit_window(executor, conns, first, max);
        }
        let Executor { server, held, stats, effects, .. } = executor;
        for &request in self.requests[first..].iter().take(max) {
            let pipeline = &self.pipelines[request.pipeline as usize];
            let client = &conns[pipeline.token].client;
            let command =
                request.command.filter(|_| pipeline.stopped.is_none() && !request.is_large);
            let command = command.and_then(|it| {
                check_fast_path(pass, server, client, it, &self.args(request), request.slot?)
            });
            let Some(command) = command else { break };
            if !server.engine.store.shards.try_lock(held, command.shard) {
                let may_spin = self.window.is_empty();
                if !may_spin || !server.engine.store.shards.spin_lock(held, command.shard) {
                    stats.lock_contended.add(1);
                    break;
                }
            }
            let data = server.engine.store.shards.data(held, command.shard);
            if command.command.is_write() && data.waiters.has_waiters(command.key.hash) {
                // Only the general path serves blocked clients.
                break;
            }
            if data.locked.contains(command.key.hash) || client.info.killed.load(Ordering::Acquire)
            {
                break;
            }
            if may_track {
                let is_tracked = client.flags.intersects(ClientFlags::TRACKING);
                // The invalidations of earlier writes, including redirected ones, must precede the
                // reply; under the latch, they are all pending. Invalidations caused by a client's
                // own write must directly follow its reply. Only the general path delivers them.
                if client.info.has_pending_pushes() || is_tracked && command.command.is_write() {
                    break;
                }
                self.has_tracking_client |= is_tracked;
            }
            data.db(command.db).prefetch_table(command.key.slot);
            self.window.push(command);
        }
        let commands = self.window.iter().map(|it| (it.command.flags, it.key.slot));
        let served = pass.count_served(server, commands);
        self.window.truncate(served);
        for command in &self.window {
            let data = server.engine.store.shards.data(held, command.shard);
            data.db(command.db).prefetch_bucket(command.key.slot, command.key.hash);
        }
        if self.window.is_empty() {
            executor.release();
        } else if !is_single_worker {
            // Another CPU may have used the next latches last. They arrive while this window runs.
            // Evictions also displace the rest of a shard.
            let (store, is_overflowing) = (&server.engine.store, effects.overflow.is_some());
            let next = &self.requests[first + self.window.len()..];
            for slot in next[..max.min(next.len())].iter().filter_map(|request| request.slot) {
                if is_overflowing {
                    store.prefetch_shard(store.shards.of_slot(slot));
                } else {
                    store.shards.prefetch_latch(store.shards.of_slot(slot));
                }
            }
        }
        self.window.len()
    }

    /// Returns how many of the `max` requests from `first` on the limits of their databases allow in
    /// a window.
    #[cold]
    #[inline(never)]
    fn limit_window(
        &self,
        executor: &mut Executor,
        conns: &ConnTable,
        first: usize,
        max: usize,
    ) -> usize {
        let commands = self.requests[first..].iter().take(max).map_while(|request| {
            let pipeline = &self.pipelines[request.pipeline as usize];
            let command =
                request.slot.and(request.command).filter(|_| pipeline.stopped.is_none())?;
            Some((conns[pipeline.token].client.db, command))
        });
        executor.find_limited(commands).unwrap_or(max)
    }

    /// Runs a window up to its first deferred command, and commits. Returns the number of commands
    /// that ran.
    pub(super) fn run_window(
        &mut self,
        executor: &mut Executor,
        conns: &mut ConnTable,
        first: usize,
        count: usize,
    ) -> usize {
        if count > 1 {
            self.prefetch(executor, first);
        }
        executor.stats.lock_windows.add(1);
        let window_start = executor.ticks();
        executor.refresh_clock(window_start);
        let (mut start, mut client_start) = (window_start, window_start);
        let mut out = std::mem::take(&mut self.out);
        for index in 0..count {
            let request = self.requests[first + index];
            let command = self.window[index];
            let pipeline = &mut self.pipelines[request.pipeline as usize];
            pipeline.reply_start = pipeline.reply_start.min(out.len());
            let Conn { client, usage, .. } = &mut conns[pipeline.token];
            // Large replies are sent, and compared with their budget, before further ones are built.
            let has_room = index == 0 || out.len() <= OUT_BYTES_SOFT_MAX;
            let run = || run_fast(executor, client, command, &self.args(request), &mut out, start);
            let Some(end) = has_room.then(run).flatten() else {
                self.window.truncate(index);
                break;
            };
            start = end;
            if self.has_tracking_client && client.flags.intersects(ClientFlags::TRACKING) {
                executor.track_fast_read(client, command.command, &self.args(request));
            }
            let next = self.requests[first + index + 1..first + count].first();
            if next.is_none_or(|next| next.pipeline != request.pipeline) {
                // For `CLIENT LIST`. Only a client's last command in the window is stored.
                client.set_last_command(Some(command.command));
                usage.record(end.saturating_sub(client_start), Some(command.shard));
                client_start = end;
            }
        }
        self.out = out;
        if !executor.buffers.shared_reply_parts.is_empty() {
            self.shared.append(&mut executor.buffers.shared_reply_parts);
        }
        executor.stats.busy_ticks.add(start.wrapping_sub(window_start));
        let write_offset = executor.log.write_offset;
        executor.commit();
        if executor.log.write_offset != write_offset {
            self.record_write_offsets(executor.log.write_offset, conns, first);
        }
        if executor.server.engine.durable_offset.holds_replies() {
            self.record_hold_offsets(executor, first);
        } else if executor.effects.log.is_enabled {
            self.hold_writers(executor, write_offset, first);
        }
        self.window.len()
    }

    /// Sets the last write offset of the clients that wrote in the window that starts at request
    /// `first`.
    fn record_write_offsets(&self, write_offset: u64, conns: &mut ConnTable, first: usize) {
        for (request, command) in self.requests[first..].iter().zip(&self.window) {
            if command.command.is_write() {
                conns[self.pipelines[request.pipeline as usize].token].client.write_offset =
                    write_offset;
            }
        }
    }

    /// Holds the replies to the window's write commands until the AOF has their changes.
    fn hold_writers(&mut self, executor: &mut Executor, offset_before: u64, first: usize) {
        for (request, command) in self.requests[first..].iter().zip(&self.window) {
            if command.command.is_write() {
                let pipeline = &mut self.pipelines[request.pipeline as usize];
                let offset = executor.offset_to_acknowledge(offset_before);
                pipeline.hold_offset = pipeline.hold_offset.max(offset);
            }
        }
    }

    /// Records the log offset that each reply of the window must wait for.
    fn record_hold_offsets(&mut self, executor: &Executor, first: usize) {
        for (request, command) in self.requests[first..].iter().zip(&self.window) {
            let pipeline = &mut self.pipelines[request.pipeline as usize];
            pipeline.hold_offset = pipeline
                .hold_offset
                .max(executor.server.engine.durable_offset.required_for_key(command.key.hash));
        }
    }

    /// Prefetches the entries of the window's keys, and then the start of values that are stored
    /// outside their entries. The buckets have been prefetched already.
    fn prefetch(&self, executor: &Executor, first: usize) {
        let shards = &executor.server.engine.store.shards;
        // One bit for each command that has another level to prefetch.
        let mut deeper = 0u32;
        for (index, command) in self.window.iter().enumerate() {
            let data = shards.data(&executor.held, command.shard);
            data.db(command.db).prefetch_entry(command.key.slot, command.key.hash);
            deeper |= u32::from(command.command.spec.group != Group::String) << index;
        }
        for depth in 0..VALUE_PREFETCH_DEPTH {
            let mut left = std::mem::take(&mut deeper);
            while left != 0 {
                let index = left.trailing_zeros() as usize;
                left &= left - 1;
                let command = &self.window[index];
                let args = self.args(self.requests[first + index]);
                let element = element_of(command.command.spec.group, &args);
                let db = shards.data(&executor.held, command.shard).db(command.db);
                let FastCommand { key, .. } = command;
                let has_more = db.prefetch_value(key.slot, key.hash, depth, element);
                deeper |= u32::from(has_more) << index;
            }
        }
    }
}

/// Guesses the field or member that a single-key command accesses, ignoring its options. The result
/// is used only for prefetching.
#[inline]
fn element_of<'a>(group: Group, args: &Args<'a>) -> Option<&'a [u8]> {
    match group {
        Group::Hash => args.get(2),
        Group::Set | Group::SortedSet | Group::Geo if args.len() > 2 => {
            Some(args.at(args.len() - 1))
        }
        _ => None,
    }
}
