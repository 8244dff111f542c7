//! Appends records to the stream of a feed, trims it, and keeps its statistics.

use smallvec::SmallVec;
use tsubame_config::StreamLimits;
use tsubame_storage::feed::{Measurement, Outbox, Record};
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
        let stats = &mut outbox.stats;
        stats.appended += records.len() as u64;
        let left =
            stats.unmeasured_bytes.min(limits.bytes / MEASUREMENT_DIVISOR).checked_sub(bytes);
        stats.unmeasured_bytes = left.unwrap_or(u64::MAX);
        left.is_none()
    });
    let len_max = match must_measure {
        true => fit(server, (db, key), (stream, measure(server, stream)), limits, false),
        false => limits.len,
    };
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
        trim(ks, key, len_max);
    }
    if server.config.change_feed.all().iter().any(|feed| feed.has_stream(db, key.bytes)) {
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
        let limits = server.config.feed_stream_limits(db, key.bytes);
        if let Some(limits) = limits.filter(|_| !server.engine.store.is_tiered())
            && let last = outboxes.with(db, key.bytes, |outbox| outbox.stats.measurement)
            && let size = if is_current(last, stream) { last } else { measure(server, stream) }
            && let len_max = fit(server, (db, key), (stream, size), limits, true)
            && stream.entries.metadata().len > len_max
            && may_write
        {
            trim(ks, key, len_max);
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

/// Returns the length at which a stream meets its limits, if its entries are of average size. Records
/// the memory that it borrows at that length.
///
/// Only the cron `returns_memory` that other keys need. Within a round of requests, the figure for the
/// free memory can still include what a stream has just borrowed.
fn fit(
    server: &Server,
    (db, key): (u16, &Key<'_>),
    (stream, size): (&Stream, Measurement),
    limits: StreamLimits,
    returns_memory: bool,
) -> u64 {
    let outboxes = &server.engine.store.outboxes;
    let (bytes, len) = (u128::from(size.bytes.max(1)), u128::from(size.len.max(1)));
    let fitting = |limit: u64| (len * u128::from(limit) / bytes).clamp(1, limits.len.into()) as u64;
    let kept =
        if returns_memory { 0 } else { outboxes.with(db, key.bytes, |it| it.borrowed_bytes()) };
    let bytes_max = size.bytes.saturating_add_signed(free_bytes(server));
    let bytes_max = bytes_max.max(limits.bytes + kept).min(limits.bytes_max);
    let (reserved_len, allowed_len) = (fitting(limits.bytes), fitting(bytes_max));
    let len_max = match allowed_len > reserved_len {
        true => needed_len(stream, reserved_len).min(allowed_len),
        false => reserved_len,
    };
    let kept_bytes = (bytes * u128::from(stream.entries.metadata().len.min(len_max)) / len) as u64;
    outboxes.with(db, key.bytes, |outbox| {
        outbox.stats.measurement = size;
        outbox.set_borrowed_bytes(kept_bytes.min(bytes_max).saturating_sub(limits.bytes));
    });
    len_max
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

fn measure(server: &Server, Stream { entries, .. }: &Stream) -> Measurement {
    let stored_bytes = if server.engine.store.is_tiered() { entries.stored_bytes() } else { 0 };
    let heap_bytes = entries.heap_bytes(MEASURED_NODES.max(entries.node_count() / SAMPLE_DIVISOR));
    let StreamMetadata { len, entries_added, .. } = entries.metadata();
    Measurement { bytes: (heap_bytes + stored_bytes) as u64, len, entries_added }
}

fn is_current(measurement: Measurement, stream: &Stream) -> bool {
    let StreamMetadata { len, entries_added, .. } = stream.entries.metadata();
    len.abs_diff(measurement.len).max(entries_added.abs_diff(measurement.entries_added))
        <= len / MEASUREMENT_DIVISOR
}

/// Returns how much more the streams can borrow. It is negative if they must return memory.
fn free_bytes(server: &Server) -> i64 {
    let borrowed: u64 =
        server.engine.store.outboxes.with_all(|all| all.iter().map(Outbox::borrowed_bytes).sum());
    let max = server.config.maxmemory.get();
    let usable = i64::try_from(max - max / FREE_MEMORY_DIVISOR).unwrap_or(i64::MAX);
    usable - (server.memory_above(0) + borrowed) as i64
}

/// Removes the oldest entries of a stream that is in memory, and counts those that a group has not read.
fn trim(ks: &mut Keyspace<'_>, key: &Key<'_>, len_max: u64) {
    // Removing whole nodes needs no read from tiered storage.
    let is_approximate = ks.store.is_tiered();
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
    let first_loss = ks.store.outboxes.with(ks.db, key.bytes, |outbox| {
        outbox.stats.trimmed += trimmed;
        outbox.stats.trimmed_unread += unread;
        (unread > 0 && outbox.stats.trimmed_unread == unread).then(|| outbox.stream.clone())
    });
    if let Some(name) = first_loss {
        tracing::warn!(
            "The change feed {name} has trimmed entries that a consumer group has not read. \
             Raise its maxlen and maxbytes, or add consumers"
        );
    }
}
