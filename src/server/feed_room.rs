//! Measures how many expired keys the stream of a feed can take without a loss.

use tsubame_base::sys::monotonic_ms;
use tsubame_config::StreamLimits;
use tsubame_storage::feed::{Amount, Room};
use tsubame_storage::keyspace::{Key, Keyspace};

use super::Server;
use super::feed_stream::{FREE_DEVICE_PERCENT, find, oldest_needed, recent_size};
use crate::memory_policy::{demotion_target_bytes, reserve, usable_bytes};

/// Measures a stream that is not cold. Its shard must be latched.
pub(super) fn update(server: &Server, ks: &Keyspace<'_>, key: &Key<'_>, limits: StreamLimits) {
    let (db, outboxes) = (ks.db, &server.engine.store.outboxes);
    let Some((stream, oldest)) = find(ks, key).and_then(|it| Some((it, oldest_needed(it)?))) else {
        return outboxes.with(db, key.bytes, |outbox| outbox.expiry.disable());
    };
    let (size, len) = (recent_size(server, db, key, stream), stream.entries.count_from(oldest));
    let bytes = u128::from(size.bytes) * u128::from(len) / u128::from(size.len.max(1));
    let needed = Amount { len, bytes: u64::try_from(bytes).unwrap_or(u64::MAX) };
    let (free_bytes, may_delay) = free_space(server, db, ks.now_ms);
    // Expiry leaves the reserve of each limit for the entries of commands.
    let usable = |limit: u64| limit - reserve(limit);
    let bytes = size.bytes.saturating_add_signed(free_bytes).min(usable(limits.bytes_max));
    let allowed = Amount { len: usable(limits.len), bytes: bytes.max(usable(limits.bytes)) };
    let part = |limit: u64| reserve(limit) / server.worker_count() as u64;
    let step = Amount { len: part(limits.len), bytes: part(limits.bytes) };
    let room = Room { free: allowed.saturating_sub(needed), step };
    outboxes.with(db, key.bytes, |outbox| {
        outbox.expiry.update(room, oldest, monotonic_ms());
        // Records that cannot be delivered would use up the room for good.
        if !may_delay || outbox.error.is_some() {
            outbox.expiry.lift();
        }
    });
}

/// Returns the bytes that expiry may borrow in a database, which can be negative. Also returns
/// whether expired keys can stay without exceeding a limit, including that of the cgroup.
fn free_space(server: &Server, db: u16, now_ms: u64) -> (i64, bool) {
    let (config, used) = (&server.config, server.memory_above(0));
    let memory = (server.engine.store.compaction.memory_limit(), used, &server.memory.limit_state);
    let quota = (
        config.database_limits.get(db).quota,
        server.engine.store.totals.memory(db),
        &server.databases.get(db).limit_state,
    );
    let (mut free_bytes, mut may_delay, maxmemory) = (i64::MAX, true, config.maxmemory.get());
    // Entries reach the device some time after they are appended.
    let device_bytes = server.free_device_bytes(2 * FREE_DEVICE_PERCENT);
    if let Some(bytes) = device_bytes {
        let has_room = bytes > 0 || server.free_device_bytes(FREE_DEVICE_PERCENT) > Some(0);
        let is_short = maxmemory > 0 && used > demotion_target_bytes(maxmemory);
        let is_stuck = is_short && server.is_demotion_exhausted(used);
        (free_bytes, may_delay) = (bytes, has_room && !is_stuck);
    }
    // Without `maxmemory` nothing is demoted, so the limit of the cgroup applies.
    let limits =
        (device_bytes.is_none() || maxmemory == 0).then_some(memory).into_iter().chain([quota]);
    for (limit, used, state) in limits.filter(|(limit, ..)| *limit > 0) {
        let usable = i64::try_from(usable_bytes(limit)).unwrap_or(i64::MAX);
        free_bytes = free_bytes.min(usable.saturating_sub_unsigned(used));
        may_delay &= used <= limit && !state.is_overflowing(now_ms);
    }
    (free_bytes, may_delay)
}
