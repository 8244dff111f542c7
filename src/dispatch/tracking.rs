//! Client-side caching: noting what clients read, and keeping what is noted within its bounds.

use super::core::Core;
use super::fast::FastCommand;
use crate::commands::{Command, Cx, Flags};
use crate::protocol::Args;
use crate::session::{Client, ClientFlags};
use crate::sys::lazy_free;

/// Tracked keys that are forgotten at once, so that the client whose turn it is need not wait.
const FORGOTTEN_MAX: usize = 100;

fn notes_reads(client: &Client) -> bool {
    let is_told = client.flags.has(ClientFlags::CACHING);
    client.tracking.as_ref().is_some_and(|tracker| tracker.notes_reads(is_told))
}

/// Whether a client may keep what it reads now, until it is told of a change.
pub(super) fn may_cache(client: &Client) -> bool {
    notes_reads(client) || client.tracking.as_ref().is_some_and(|tracker| tracker.is_broadcast())
}

/// Notes the keys that a client with tracking on has just read, while their shards are held.
#[cold]
pub(super) fn note_reads(cx: &mut Cx<'_>, command: &Command, args: &Args<'_>) {
    if !notes_reads(cx.client) || command.flags.has(Flags::PUBSUB) {
        return;
    }
    let (server, reader) = (cx.server, cx.client.id);
    for position in command.keys(args).unwrap_or_default() {
        let key = cx.ks.key(args.at(position.index));
        cx.ks.note_reader(&key, reader, |id| server.trackers.contains(id));
    }
}

impl Core {
    /// As [`note_reads`], for a command of a window. Those of clients with tracking on only read.
    #[cold]
    pub fn note_fast_read(
        &mut self,
        client: &mut Client,
        FastCommand { command, key, .. }: FastCommand,
        args: &Args<'_>,
    ) {
        let server = self.server.clone();
        let index = command.single_key(args.len());
        if notes_reads(client)
            && command.flags.has(Flags::READONLY)
            && let Some(key) = index.and_then(|index| key.fits(args.at(index)))
        {
            let is_there = |id| server.trackers.contains(id);
            self.keyspace(client.db).note_reader(&key, client.id, is_there);
        }
        if client.flags.has(ClientFlags::CACHING) {
            client.set_flag(ClientFlags::CACHING, false);
        }
    }

    /// Forgets tracked keys if there are more than `tracking-table-max-keys`; their readers are told. To be
    /// called while nothing is held.
    pub fn limit_tracked_keys(&mut self) {
        let max = self.server.config.tracking_table_max_keys.get() as usize;
        let is_over = max > 0 && self.server.store.tracking.keys() > max;
        if is_over && !self.is_nested() && self.is_entered() {
            self.forget_tracked_keys(max);
        }
    }

    #[cold]
    fn forget_tracked_keys(&mut self, max: usize) {
        let server = self.server.clone();
        let shards = &server.store.shards;
        let first = rand::random_range(0..shards.count());
        let (mut left, mut found) = (FORGOTTEN_MAX, true);
        while std::mem::take(&mut found) {
            for offset in 0..shards.count() {
                let shard = (first + offset) % shards.count();
                if shards.try_lock(&mut self.held, shard)
                    && self.keyspace(0).forget_excess(shard, max)
                {
                    (left, found) = (left - 1, true);
                }
                self.commit();
                if left == 0 {
                    return;
                }
            }
        }
    }

    /// Looks after the tracked keys of the home shards now and then.
    pub fn tend_tracked_keys(&mut self) {
        let server = self.server.clone();
        let tracking = &server.store.tracking;
        if !tracking.is_on() || !self.enter() {
            return;
        }
        if tracking.has_clients() {
            self.limit_tracked_keys();
        } else {
            // Nobody is left who could be told of them.
            let mut gone = Vec::new();
            for shard in (self.id..server.store.shards.count()).step_by(server.cores()) {
                if server.store.shards.try_lock(&mut self.held, shard) {
                    gone.extend(self.keyspace(0).take_untold(shard));
                }
                self.release();
            }
            if !gone.is_empty() {
                lazy_free::discard_many(gone);
            }
            if tracking.keys() == 0 {
                server.trackers.rest(tracking);
            }
        }
        self.leave();
    }
}
