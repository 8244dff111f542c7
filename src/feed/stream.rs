//! Appends records to the stream of a feed, trims it, and keeps its statistics.

use smallvec::SmallVec;
use tsubame_config::StreamLimits;
use tsubame_storage::feed::{FeedStats, Measurement, Outbox, Record};
use tsubame_storage::keyspace::{FromConfig, Key, Keyspace, NotifyClass, Obj, ObjType};
use tsubame_types::node_tiering::{NodeLoader, TieredNodes};
use tsubame_types::stream::{
    Field, RefPolicy, Stream, StreamId, StreamMetadata, StreamNodeLimits, TrimOptions, TrimStrategy,
};

use crate::server::Server;
use crate::server::command::{CommandError, CommandResult};

/// The stream is measured each time that it has grown by 1/N of `maxbytes`, or that 1/N of its entries
/// have changed.
const MEASUREMENT_DIVISOR: u64 = 64;

/// A measurement samples this many nodes, and at least 1/N of all. With fewer, it would spread them over
/// the time and miss a burst.
const MEASURED_NODES: usize = 1024;
const SAMPLE_DIVISOR: usize = 32;

/// Streams leave 1/N of `maxmemory` free when they borrow memory, for the writes until the next
/// measurement.
const FREE_MEMORY_DIVISOR: u64 = 16;

/// With tiered storage, they stay this percentage of the device below the level at which keys are
/// evicted.
const FREE_DEVICE_PERCENT: u64 = 2;

/// Adds an entry for each record, and logs them as `XADD`. Nothing has changed after an error.
///
/// # Errors
/// Fails if the key has another type, if its IDs are exhausted, or if `loader` does not provide its
/// last node.
pub fn append<'r>(
    server: &Server,
    ks: &mut Keyspace<'_>,
    key: &Key<'_>,
    records: impl ExactSizeIterator<Item = Record<'r>> + Clone,
    limits: StreamLimits,
    loader: &mut NodeLoader,
) -> CommandResult {
    let (db, now_ms, outboxes) = (ks.db, ks.now_ms, &server.engine.store.outboxes);
    let stream = ks.write_or_create::<Stream>(key)?;
    let previous_id = stream.entries.metadata().last_id;
    let first_id = stream.entries.next_id(now_ms).filter(|id| id.ms < u64::MAX);
    let first_id = first_id.ok_or(CommandError::err("The stream has exhausted its IDs"))?;
    stream.entries.load_last_node(loader)?;
    let entries = || std::iter::successors(Some(first_id), |id| id.next()).zip(records.clone());
    let (node_limits, mut bytes) = (StreamNodeLimits::from_config(&server.config), 0);
    for (id, record) in entries() {
        stream.entries.push(
            id,
            &SmallVec::<[Field<'_>; 12]>::from_iter(record.fields()),
            node_limits,
        );
        bytes += record.size() as u64;
    }
    let must_measure = outboxes.with(db, key.bytes, |outbox| {
        outbox.term_start(previous_id);
        let stats = &mut outbox.stats;
        stats.appended += records.len() as u64;
        let left =
            stats.unmeasured_bytes.min(limits.bytes / MEASUREMENT_DIVISOR).checked_sub(bytes);
        stats.unmeasured_bytes = left.unwrap_or(u64::MAX);
        left.is_none()
    });
    let mut len_max = limits.len;
    if must_measure {
        // Only the cron returns memory that other keys need. Within a round of requests, the figure for
        // the free memory can still include what the stream has just borrowed.
        let kept = outboxes.with(db, key.bytes, |outbox| outbox.borrowed_bytes());
        let fit = Fit::new(server, stream, measure(server, stream), limits, kept);
        outboxes.with(db, key.bytes, |outbox| fit.record(outbox));
        len_max = fit.len_max;
    }
    let is_too_long = stream.entries.metadata().len > len_max;
    if ks.is_logged() {
        for (id, record) in entries() {
            let fields = record.fields().flat_map(|(name, value)| [name, value]);
            ks.propagate_as(|args| {
                args.arg("XADD").arg(key.bytes).arg(&*id.to_text()).args(fields)
            });
        }
    }
    ks.changed_without_capture(key, NotifyClass::STREAM, "xadd", records.len());
    if is_too_long {
        trim(server, ks, key, len_max);
    }
    if server.config.change_feed.has_stream(db, key.bytes) {
        bless(ks, key);
    }
    Ok(())
}

/// Updates the statistics of a stream, whose shard must be latched. With `may_write`, it also protects
/// one that a consumer has created, and returns the memory that it should no longer have.
pub(super) fn inspect(server: &Server, ks: &mut Keyspace<'_>, key: &Key<'_>, may_write: bool) {
    if ks.is_locked(key.id()) {
        return;
    }
    let (db, outboxes) = (ks.db, &server.engine.store.outboxes);
    let set_lag = |(length, lag, lag_ms)| {
        outboxes.with(db, key.bytes, |Outbox { stats, .. }| {
            (stats.length, stats.lag, stats.lag_ms) = (length, lag, lag_ms);
        });
    };
    let Some(found) = ks.peek_shared(key).filter(|found| found.kind() == ObjType::Stream) else {
        outboxes.with(db, key.bytes, |outbox| outbox.set_borrowed_bytes(0));
        return set_lag((0, 0, 0));
    };
    // A stream on the SSD has not changed.
    if let Some(Obj::Stream(stream)) = (!found.is_stub()).then(|| found.obj()).flatten() {
        set_lag(measure_lag(stream, ks.now_ms));
        if let Some(limits) = server.config.feed_stream_limits(db, key.bytes) {
            let last = outboxes.with(db, key.bytes, |outbox| outbox.stats.measurement);
            let size = if is_current(last, stream) { last } else { measure(server, stream) };
            let fit = Fit::new(server, stream, size, limits, 0);
            outboxes.with(db, key.bytes, |outbox| fit.record(outbox));
            // With tiered storage, a trim removes only whole nodes.
            let slack = if ks.store.is_tiered() { fit.len_max / MEASUREMENT_DIVISOR } else { 0 };
            // Each group can keep an equal part of the pending IDs.
            let pending_max = (pending_count(stream) > limits.pending)
                .then(|| limits.pending as usize / stream.groups.len());
            if may_write && stream.entries.metadata().len > fit.len_max + slack {
                trim(server, ks, key, fit.len_max);
            }
            if may_write && let Some(pending_max) = pending_max {
                release_pending(ks, key, pending_max);
            }
        }
    }
    if may_write {
        bless(ks, key);
    }
}

/// Protects an existing stream from eviction.
fn bless(ks: &mut Keyspace<'_>, key: &Key<'_>) {
    if ks.peek_shared(key).is_some_and(|found| !found.is_blessed()) {
        ks.set_blessed(key, true);
        ks.metadata_changed(key, 1);
        ks.propagate_blessed(key.bytes, true);
    }
}

/// Returns the length of a stream, its unread entries, and about the age of the oldest of those.
fn measure_lag(stream: &Stream, now_ms: u64) -> (u64, u64, u64) {
    let metadata = stream.entries.metadata();
    match read_position(stream) {
        Some((last_read, unread @ 1..)) => {
            // The next entry is no older than the last one that was read.
            (metadata.len, unread, now_ms.saturating_sub(last_read.max(metadata.first_id).ms))
        }
        _ => (metadata.len, 0, 0),
    }
}

/// Returns the last ID that all groups have read, and an upper bound for the entries after it.
fn read_position(stream: &Stream) -> Option<(StreamId, u64)> {
    let (_, slowest) = stream.groups.iter().min_by_key(|(_, group)| group.last_id)?;
    let metadata = stream.entries.metadata();
    let lag = slowest.lag(&stream.entries).filter(|_| slowest.last_id >= metadata.first_id);
    let unread = lag.map_or(metadata.len, |lag| (lag.max(0) as u64).min(metadata.len));
    Some((slowest.last_id, if slowest.last_id >= metadata.last_id { 0 } else { unread }))
}

/// How a stream meets its limits, if its entries are of average size.
struct Fit {
    size: Measurement,
    len_max: u64,
    /// The memory that it borrows at that length.
    borrowed_bytes: u64,
}

impl Fit {
    /// The stream can borrow `kept` bytes even if they are not free.
    fn new(
        server: &Server,
        stream: &Stream,
        size: Measurement,
        limits: StreamLimits,
        kept: u64,
    ) -> Self {
        let (bytes, len) = (u128::from(size.bytes.max(1)), u128::from(size.len.max(1)));
        let fitting =
            |limit: u64| (len * u128::from(limit) / bytes).clamp(1, limits.len.into()) as u64;
        // Measuring a device takes time.
        let free_bytes = if size.bytes > limits.bytes / 2 { free_bytes(server) } else { 0 };
        let bytes_max = size.bytes.saturating_add_signed(free_bytes);
        let bytes_max = bytes_max.max(limits.bytes + kept).min(limits.bytes_max);
        let (reserved_len, allowed_len) = (fitting(limits.bytes), fitting(bytes_max));
        let len_max = match allowed_len > reserved_len {
            true => needed_len(stream, reserved_len).min(allowed_len),
            false => reserved_len,
        };
        let trimmed_size = bytes * u128::from(stream.entries.metadata().len.min(len_max)) / len;
        let borrowed_bytes = match server.engine.store.is_tiered() {
            true => 0,
            false => (trimmed_size as u64).min(bytes_max).saturating_sub(limits.bytes),
        };
        Self { size, len_max, borrowed_bytes }
    }

    fn record(&self, outbox: &mut Outbox) {
        outbox.stats.measurement = self.size;
        outbox.set_borrowed_bytes(self.borrowed_bytes);
    }
}

/// Returns the length that keeps all unread and pending entries, but at least `len_min`.
fn needed_len(Stream { entries, groups, .. }: &Stream, len_min: u64) -> u64 {
    let StreamMetadata { len, first_id, .. } = entries.metadata();
    let oldest = groups.iter().map(|(_, group)| {
        let pending = group.pending().range(first_id..).next();
        pending.map_or(group.last_id, |(id, _)| group.last_id.min(*id))
    });
    let mut counts = oldest.min().into_iter().flat_map(|id| entries.node_lens_before(id));
    let mut needed = if groups.is_empty() { 0 } else { len };
    while needed > len_min
        && let Some(count) = counts.next()
    {
        needed -= count as u64;
    }
    needed.max(len_min)
}

fn measure(server: &Server, stream: &Stream) -> Measurement {
    let entries = &stream.entries;
    let stored_bytes = if server.engine.store.is_tiered() { entries.stored_bytes() } else { 0 };
    let heap_bytes = stream.heap_bytes(MEASURED_NODES.max(entries.node_count() / SAMPLE_DIVISOR));
    let StreamMetadata { len, entries_added, .. } = entries.metadata();
    Measurement {
        bytes: (heap_bytes + stored_bytes) as u64,
        len,
        entries_added,
        pending: pending_count(stream),
    }
}

fn is_current(measurement: Measurement, stream: &Stream) -> bool {
    let StreamMetadata { len, entries_added, .. } = stream.entries.metadata();
    [
        (len, measurement.len),
        (entries_added, measurement.entries_added),
        (pending_count(stream), measurement.pending),
    ]
    .iter()
    .all(|(now, then)| now.abs_diff(*then) <= len / MEASUREMENT_DIVISOR)
}

fn pending_count(stream: &Stream) -> u64 {
    stream.groups.iter().map(|(_, group)| group.pending().len() as u64).sum()
}

/// Returns how much more the streams can borrow. It is negative if they must return memory.
fn free_bytes(server: &Server) -> i64 {
    if let Some(bytes) = server.free_device_bytes(FREE_DEVICE_PERCENT) {
        return bytes;
    }
    let borrowed: u64 =
        server.engine.store.outboxes.with_all(|all| all.iter().map(Outbox::borrowed_bytes).sum());
    let max = server.config.maxmemory.get();
    let usable = i64::try_from(max - max / FREE_MEMORY_DIVISOR).unwrap_or(i64::MAX);
    usable - (server.memory_above(0) + borrowed) as i64
}

/// Removes the oldest entries of a stream that is in memory, and counts those that a group still needs.
fn trim(server: &Server, ks: &mut Keyspace<'_>, key: &Key<'_>, len_max: u64) {
    // Removing whole nodes needs no read from tiered storage. An offloaded `ks` has no tier.
    let is_approximate = server.engine.store.is_tiered();
    let Ok(Some(stream)) = ks.write_no_touch::<Stream>(key) else { return };
    let position = read_position(stream);
    let options = TrimOptions { strategy: TrimStrategy::MaxLen(len_max), is_approximate, limit: 0 };
    let trimmed = stream.trim(&options, RefPolicy::KeepRef);
    if trimmed == 0 {
        return;
    }
    let (len, first_id) = (stream.entries.metadata().len, stream.entries.metadata().first_id);
    let position = position.filter(|(last_read, _)| *last_read < first_id);
    let unread = position.map_or(0, |(_, unread)| unread.saturating_sub(len));
    ks.propagate_as(|args| args.arg("XTRIM").arg(key.bytes).arg("MAXLEN").number(len));
    ks.changed_without_capture(key, NotifyClass::STREAM, "xtrim", trimmed as usize);
    count(ks, key, |stats| {
        stats.trimmed += trimmed;
        stats.trimmed_unread += unread;
    });
    // Valkey has no `XTRIM ... DELREF`.
    release_pending(ks, key, usize::MAX);
}

/// Removes the IDs of trimmed entries from the pending entries lists, which would otherwise have no
/// limit. Also removes the oldest IDs of a list that has more than `len_max`.
fn release_pending(ks: &mut Keyspace<'_>, key: &Key<'_>, len_max: usize) {
    let Ok(Some(stream)) = ks.write_no_touch::<Stream>(key) else { return };
    let first_id = stream.entries.metadata().first_id;
    let released = Vec::from_iter(stream.groups.iter().filter_map(|(name, group)| {
        let excess = group.pending().len().saturating_sub(len_max);
        let ids = group.pending().keys().enumerate();
        let ids = ids.take_while(|(at, id)| *at < excess || **id < first_id);
        let ids = Vec::from_iter(ids.map(|(_, id)| *id));
        (!ids.is_empty()).then(|| (name.to_vec(), ids))
    }));
    let Some(pending) = released.iter().map(|(_, ids)| ids.len()).max() else { return };
    for (name, ids) in &released {
        let group = stream.groups.get_mut(name).expect("it was just listed");
        ids.iter().for_each(|id| _ = group.remove_pending(*id));
    }
    for (group, ids) in &released {
        for ids in ids.chunks(1024) {
            ks.propagate_as(|args| {
                let args = args.arg("XACK").arg(key.bytes).arg(group);
                ids.iter().fold(args, |args, id| args.arg(&*id.to_text()))
            });
        }
    }
    ks.metadata_changed(key, pending);
    count(ks, key, |stats| stats.trimmed_pending += pending as u64);
}

/// Updates the statistics of a stream, and logs its first loss.
fn count(ks: &Keyspace<'_>, key: &Key<'_>, update: impl FnOnce(&mut FeedStats)) {
    let has_loss = |stats: &FeedStats| stats.trimmed_unread + stats.trimmed_pending > 0;
    let first_loss =
        ks.store.outboxes.with(ks.db, key.bytes, |Outbox { stats, stream, .. }| {
            let had_loss = has_loss(stats);
            update(stats);
            (!had_loss && has_loss(stats)).then(|| stream.clone())
        });
    if let Some(name) = first_loss {
        tracing::warn!(
            "The change feed {name} has trimmed entries that a consumer group has not read or not \
             acknowledged. Add consumers, or raise maxlen, maxbytes or the memory of this node"
        );
    }
}
