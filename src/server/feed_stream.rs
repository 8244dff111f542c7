//! Appends records to the stream of a feed, trims it, and keeps its statistics.
//!
//! A group *needs* the entries that it has not read or not acknowledged. If it loses one, it has an
//! unread `gap`; see `mark_loss`.

use smallvec::SmallVec;
use tsubame_config::StreamLimits;
use tsubame_storage::feed::{Amount, FeedStats, Measurement, Outbox, Record};
use tsubame_storage::keyspace::{Change, FromConfig, Key, KeyEvent, Keyspace, Obj, ObjType};
use tsubame_types::node_tiering::{NodeLoader, ReadMode, TieredNodes};
use tsubame_types::stream::{
    Entries, Field, Group, RefPolicy, Stream, StreamId, StreamMetadata, StreamNodeLimits,
    TrimOptions, TrimStrategy,
};

use super::command::{CommandError, CommandResult};
use super::{Server, feed_room};

/// The stream is measured each time that it has grown by 1/N of `maxbytes`, or that 1/N of its entries
/// have changed.
const MEASUREMENT_DIVISOR: u64 = 64;

/// A measurement samples this many nodes, and at least 1/N of all. With fewer, it would spread them over
/// the time and miss a burst.
const MEASURED_NODES: usize = 1024;
const SAMPLE_DIVISOR: usize = 32;

/// With tiered storage, streams stay this percentage of the device below the level at which keys are
/// evicted.
pub(super) const FREE_DEVICE_PERCENT: u64 = 2;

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
    let (db, outboxes) = (ks.db, &server.engine.store.outboxes);
    let bytes = records.clone().map(|record| record.size() as u64).sum();
    add_entries(server, ks, key, records, loader)?;
    let must_measure = outboxes.with(db, key.bytes, |Outbox { stats, .. }| {
        let left =
            stats.unmeasured_bytes.min(limits.bytes / MEASUREMENT_DIVISOR).checked_sub(bytes);
        stats.unmeasured_bytes = left.unwrap_or(u64::MAX);
        left.is_none()
    });
    let mut len_max = limits.len;
    if must_measure && let Some(stream) = find(ks, key) {
        let size = measure(server, stream);
        outboxes.with(db, key.bytes, |outbox| outbox.stats.measurement = size);
        len_max = allowed_len(server, stream, size, limits);
    }
    trim(server, ks, key, len_max);
    if server.config.change_feed.has_stream(db, key.bytes) {
        bless(ks, key);
    }
    Ok(())
}

/// Updates the statistics of a stream, whose shard must be latched. With `may_write`, it also protects
/// one that a consumer has created, trims it to its limits, and measures its room for expired keys.
pub fn inspect(server: &Server, ks: &mut Keyspace<'_>, key: &Key<'_>, may_write: bool) {
    let (db, outboxes) = (ks.db, &server.engine.store.outboxes);
    let limits = server.config.feed_stream_limits(db, key.bytes);
    let Some(limits) = limits.filter(|_| !ks.is_locked(key.id())) else { return };
    let set_lag = |(length, lag, lag_ms)| {
        outboxes.with(db, key.bytes, |Outbox { stats, .. }| {
            (stats.length, stats.lag, stats.lag_ms) = (length, lag, lag_ms);
        });
    };
    // A stream on the SSD has not changed, so it is read only if expiry is waiting for it.
    let is_cold = |ks: &Keyspace<'_>| {
        ks.peek_shared(key).is_some_and(|found| found.kind() == ObjType::Stream && found.is_stub())
    };
    if may_write && is_cold(ks) {
        let is_awaited = outboxes.with(db, key.bytes, |it| it.expiry.needs_measurement());
        if is_awaited && ks.load_value(key, None).is_err() {
            outboxes.with(db, key.bytes, |it| it.expiry.disable());
        }
    }
    if !is_cold(ks) {
        if may_write {
            enforce_limits(server, ks, key, limits);
            feed_room::update(server, ks, key, limits);
        }
        set_lag(find(ks, key).map_or((0, 0, 0), |stream| measure_lag(stream, ks.now_ms)));
    }
    if may_write && ks.peek_shared(key).is_some_and(|found| found.kind() == ObjType::Stream) {
        bless(ks, key);
    }
}

/// Returns `true` if more than `count` entries have ever been added to a stream, or if it is cold.
pub fn has_had_more_entries(ks: &Keyspace<'_>, key: &Key<'_>, count: u64) -> bool {
    ks.peek_shared(key).is_some_and(|found| found.kind() == ObjType::Stream && found.is_stub())
        || find(ks, key).is_some_and(|stream| stream.entries.metadata().entries_added > count)
}

/// Returns `true` if a stream was larger than its share when it was last measured. Needs no latch.
pub fn exceeds_share(server: &Server, db: u16, key: &Key<'_>) -> bool {
    let size = server.engine.store.outboxes.with(db, key.bytes, |it| it.stats.measurement);
    server.config.feed_stream_limits(db, key.bytes).is_some_and(|limits| size.bytes > limits.bytes)
}

/// Trims about `bytes` from a stream, whose shard must be latched: the entries that all consumer groups
/// have acknowledged or, with `takes_unread`, any beyond its share. Returns `false` if it has none.
pub fn release(
    server: &Server,
    ks: &mut Keyspace<'_>,
    key: &Key<'_>,
    bytes: u64,
    takes_unread: bool,
) -> bool {
    let db = ks.db;
    let Some((stream, limits)) = find(ks, key).zip(server.config.feed_stream_limits(db, key.bytes))
    else {
        return false;
    };
    let (size, metadata) = (recent_size(server, db, key, stream), stream.entries.metadata());
    // Each step is short, and no stream is emptied for a shortage that another one can end.
    let step_bytes = bytes.min(limits.bytes / MEASUREMENT_DIVISOR).max(1);
    let wanted_len = metadata.len.saturating_sub(fitting_len(size, step_bytes));
    let len_max = match takes_unread {
        true => wanted_len.max(fitting_len(size, limits.bytes)),
        // Without a group, all entries count as unread.
        false if stream.groups.is_empty() => return false,
        false => needed_len(stream, wanted_len),
    };
    trim(server, ks, key, len_max)
}

/// Returns the stream at `key`, if it is one and is in memory.
pub fn find<'a>(ks: &'a Keyspace<'_>, key: &Key<'_>) -> Option<&'a Stream> {
    let found = ks.peek_shared(key).filter(|it| it.kind() == ObjType::Stream && !it.is_stub());
    match found?.obj()? {
        Obj::Stream(stream) => Some(stream),
        _ => None,
    }
}

/// Returns the lowest ID that some group needs, or `None` if there is no group.
pub fn oldest_needed(Stream { entries, groups, .. }: &Stream) -> Option<StreamId> {
    let oldest = |group: &Group| {
        let unread = group.last_id.next().unwrap_or(StreamId::MAX);
        let pending = group.pending().range(entries.metadata().first_id..).next();
        pending.map_or(unread, |(id, _)| unread.min(*id))
    };
    groups.iter().map(|(_, group)| oldest(group)).min()
}

/// Returns the ID for a `gap` that a read by a group must start with, although it is no longer in the
/// stream. A group that stays slower than the writers would otherwise never reach one.
pub fn take_missed_gap(
    server: &Server,
    (db, key): (u16, &[u8]),
    (name, group): (&[u8], &Group),
    entries: &Entries,
) -> Option<StreamId> {
    let is_overtaken = server.config.change_feed.has_stream(db, key)
        && server.engine.store.outboxes.with(db, key, |it| it.gaps.take_overtaken(name));
    group.last_id.next().filter(|id| is_overtaken && *id < entries.metadata().first_id)
}

/// Counts the entries that the groups lose when a whole stream is removed. Returns `true` if there
/// are any.
pub fn count_removal(ks: &Keyspace<'_>, key: &Key<'_>, stream: &Stream) -> bool {
    let count_from = |id: Option<StreamId>| id.map_or(0, |id| stream.entries.count_from(id));
    let last_read = stream.groups.iter().map(|(_, group)| group.last_id).min();
    let unread = count_from(last_read.and_then(StreamId::next));
    let pending = stream.groups.iter().map(|(_, group)| group.pending().len() as u64).max();
    ks.store.outboxes.with(ks.db, key.bytes, |Outbox { stats, .. }| {
        stats.trimmed_unread += unread;
        stats.trimmed_pending += pending.unwrap_or(0);
    });
    unread > 0 || pending > Some(0)
}

/// Adds and logs the entries, whatever the limits. Returns the last ID of the stream.
fn add_entries<'r>(
    server: &Server,
    ks: &mut Keyspace<'_>,
    key: &Key<'_>,
    records: impl ExactSizeIterator<Item = Record<'r>> + Clone,
    loader: &mut NodeLoader,
) -> Result<StreamId, CommandError> {
    let (db, now_ms) = (ks.db, ks.now_ms);
    let stream = ks.write_or_create::<Stream>(key)?;
    let previous_id = stream.entries.metadata().last_id;
    let first_id = stream.entries.next_id(now_ms).filter(|id| id.ms < u64::MAX);
    let first_id = first_id.ok_or(CommandError::err("The stream has exhausted its IDs"))?;
    stream.entries.load_last_node(loader)?;
    let entries = || std::iter::successors(Some(first_id), |id| id.next()).zip(records.clone());
    let node_limits = StreamNodeLimits::from_config(&server.config);
    let (mut added, mut gaps) = (Amount { len: records.len() as u64, bytes: 0 }, 0);
    for (id, record) in entries() {
        stream.entries.push(
            id,
            &SmallVec::<[Field<'_>; 12]>::from_iter(record.fields()),
            node_limits,
        );
        added.bytes += record.size() as u64;
        gaps += u64::from(record.is_gap());
    }
    let (last_id, has_groups) = (stream.entries.metadata().last_id, !stream.groups.is_empty());
    server.engine.store.outboxes.with(db, key.bytes, |outbox| {
        outbox.term_start(previous_id);
        outbox.expiry.spend(added);
        if has_groups && outbox.expiry.oldest_needed.is_none() {
            // The first group is newer than the last measurement.
            outbox.expiry.reset();
        }
        outbox.stats.appended += added.len;
        outbox.stats.gaps += gaps;
    });
    if ks.is_logged() {
        for (id, record) in entries() {
            let fields = record.fields().flat_map(|(name, value)| [name, value]);
            ks.propagate_as(|args| {
                args.arg("XADD").arg(key.bytes).arg(&*id.to_text()).args(fields)
            });
        }
    }
    ks.record(key, Change::new(KeyEvent::FeedAppend, records.len()));
    Ok(last_id)
}

/// Applies the limits that can be exceeded without an append.
fn enforce_limits(server: &Server, ks: &mut Keyspace<'_>, key: &Key<'_>, limits: StreamLimits) {
    let Some(stream) = find(ks, key) else { return };
    let len_max = allowed_len(server, stream, recent_size(server, ks.db, key, stream), limits);
    // With tiered storage, a trim removes only whole nodes.
    let slack = if ks.store.is_tiered() { len_max / MEASUREMENT_DIVISOR } else { 0 };
    if stream.entries.metadata().len > len_max + slack {
        trim(server, ks, key, len_max);
    }
    if let Some(stream) = find(ks, key).filter(|stream| pending_count(stream) > limits.pending) {
        // Each group can keep an equal part of the pending IDs, which has room for the gap.
        let pending_max = (limits.pending as usize / stream.groups.len()).saturating_sub(1);
        let is_affected = |group: &Group, _| group.pending().len() > pending_max;
        if mark_loss(server, ks, key, is_affected, |_, _| StreamId::ZERO).is_ok() {
            release_pending(ks, key, pending_max);
        }
    }
}

/// Protects an existing stream from eviction.
fn bless(ks: &mut Keyspace<'_>, key: &Key<'_>) {
    if ks.peek_shared(key).is_some_and(|found| !found.is_blessed()) {
        ks.set_blessed(key, true);
        ks.record(key, Change::new(KeyEvent::StreamMetadata, 1));
        ks.propagate_blessed(key.bytes, true);
    }
}

/// Returns the length of a stream, its unread entries, and about the age of the oldest of those.
fn measure_lag(stream: &Stream, now_ms: u64) -> (u64, u64, u64) {
    let metadata = stream.entries.metadata();
    match read_position(stream) {
        Some((last_read, unread @ 1..)) => {
            let oldest = last_read.next().and_then(|id| stream.entries.first_id_from(id));
            (metadata.len, unread, oldest.map_or(0, |id| now_ms.saturating_sub(id.ms)))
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

/// Returns the length to which a stream is trimmed as it grows. Entries that a group still needs may
/// exceed its share: in memory until the memory policy needs that, and on a device while it has room.
fn allowed_len(server: &Server, stream: &Stream, size: Measurement, limits: StreamLimits) -> u64 {
    let fitting = |bytes| fitting_len(size, bytes).min(limits.len);
    // Measuring a device takes time.
    let is_large = size.bytes > limits.bytes / 2;
    let free_bytes = is_large.then(|| server.free_device_bytes(FREE_DEVICE_PERCENT)).flatten();
    let room = free_bytes.map_or(u64::MAX, |free| size.bytes.saturating_add_signed(free));
    let (share_len, len_max) = (fitting(limits.bytes), fitting(room.min(limits.bytes_max)));
    if len_max > share_len { needed_len(stream, share_len).min(len_max) } else { share_len }
}

/// Returns how many entries of average size take `bytes`, but at least one.
fn fitting_len(size: Measurement, bytes: u64) -> u64 {
    let len = u128::from(size.len.max(1)) * u128::from(bytes) / u128::from(size.bytes.max(1));
    u64::try_from(len).unwrap_or(u64::MAX).max(1)
}

/// Returns the last measurement of a stream, unless it has changed too much since.
pub(super) fn recent_size(server: &Server, db: u16, key: &Key<'_>, stream: &Stream) -> Measurement {
    let outboxes = &server.engine.store.outboxes;
    let last = outboxes.with(db, key.bytes, |outbox| outbox.stats.measurement);
    if is_current(last, stream) {
        return last;
    }
    let size = measure(server, stream);
    outboxes.with(db, key.bytes, |outbox| outbox.stats.measurement = size);
    size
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

/// Removes the oldest entries of a stream that is in memory, for any limit. Marks and counts those
/// that a group needs. Returns `true` if it has removed any.
fn trim(server: &Server, ks: &mut Keyspace<'_>, key: &Key<'_>, len_max: u64) -> bool {
    // Removing whole nodes needs no read from tiered storage. An offloaded `ks` has no tier.
    let is_approximate = server.engine.store.is_tiered();
    let end_of = |stream: &Stream| stream.entries.last_trimmed_id(len_max, is_approximate);
    let Some(end) = find(ks, key).and_then(end_of) else { return false };
    let is_affected = |group: &Group, end: StreamId| {
        group.last_id < end || group.pending().keys().next().is_some_and(|id| *id <= end)
    };
    let end_after = |stream: &Stream, added: u64| match added {
        0 => end,
        _ => {
            let len_max = len_max.saturating_sub(added);
            stream.entries.last_trimmed_id(len_max, is_approximate).unwrap_or(end)
        }
    };
    // A stream that accepts no gap accepts no other entries either, so it does not grow.
    if mark_loss(server, ks, key, is_affected, end_after).is_err() {
        return false;
    }
    let Ok(Some(stream)) = ks.write_no_touch::<Stream>(key) else { return false };
    // A gap has made the stream longer.
    let position = read_position(stream).filter(|(last_read, _)| Some(*last_read) < end_of(stream));
    let options = TrimOptions { strategy: TrimStrategy::MaxLen(len_max), is_approximate, limit: 0 };
    let trimmed = stream.trim(&options, RefPolicy::KeepRef);
    let len = stream.entries.metadata().len;
    let unread = position.map_or(0, |(_, unread)| unread.saturating_sub(len));
    ks.propagate_as(|args| args.arg("XTRIM").arg(key.bytes).arg("MAXLEN").number(len));
    ks.record(key, Change::new(KeyEvent::FeedTrim, trimmed as usize));
    count(ks, key, |stats| {
        stats.trimmed += trimmed;
        stats.trimmed_unread += unread;
    });
    // Valkey has no `XTRIM ... DELREF`.
    release_pending(ks, key, usize::MAX);
    trimmed > 0
}

/// Gives an unread `gap` to each group that is about to lose entries. An earlier one serves if the
/// group has not read it, and if it stays. `end` returns the last ID that is going to be removed if
/// a number of entries is appended first.
fn mark_loss(
    server: &Server,
    ks: &mut Keyspace<'_>,
    key: &Key<'_>,
    is_affected: impl Fn(&Group, StreamId) -> bool,
    end: impl Fn(&Stream, u64) -> StreamId,
) -> CommandResult {
    let (db, outboxes) = (ks.db, &server.engine.store.outboxes);
    let Some(stream @ Stream { entries, groups, .. }) = find(ks, key) else { return Ok(()) };
    let StreamMetadata { first_id, last_id, max_deleted_id, .. } = entries.metadata();
    // Clients can delete entries too.
    let exists = |id: StreamId| (first_id..=last_id).contains(&id) && id > max_deleted_id;
    let without_gap = |end: StreamId| {
        let affected = groups.iter().filter(|(_, group)| is_affected(group, end));
        let mut affected = Vec::from_iter(affected.map(|(name, group)| (name, group.last_id)));
        if !affected.is_empty() {
            outboxes.with(db, key.bytes, |outbox| {
                outbox.expiry.record_loss();
                affected.retain(|(name, last_read)| {
                    let gap_id = outbox.gaps.last_id(name);
                    !gap_id.is_some_and(|id| exists(id) && id > end.max(*last_read))
                });
            });
        }
        affected
    };
    if without_gap(end(stream, 0)).is_empty() {
        return Ok(());
    }
    let (names, positions): (Vec<_>, Vec<_>) = without_gap(end(stream, 1)).into_iter().unzip();
    let (buffer, loader) = (&mut Vec::new(), &mut NodeLoader::unlimited(ReadMode::OnWorker));
    let gap = Record::trimmed(buffer, ks.now_ms, &names);
    let names = Vec::from_iter(names.into_iter().map(<[u8]>::to_vec));
    outboxes.with(db, key.bytes, |outbox| outbox.gaps.retain(|name| groups.get(name).is_some()));
    let gap_id = add_entries(server, ks, key, std::iter::once(gap), loader)?;
    outboxes.with(db, key.bytes, |Outbox { gaps, .. }| {
        names.iter().zip(positions).for_each(|(name, read)| gaps.insert(name, read, gap_id));
    });
    Ok(())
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
    // This is no progress of the consumers.
    let oldest = oldest_needed(stream);
    ks.store.outboxes.with(ks.db, key.bytes, |outbox| outbox.expiry.oldest_needed = oldest);
    for (group, ids) in &released {
        for ids in ids.chunks(1024) {
            ks.propagate_as(|args| {
                let args = args.arg("XACK").arg(key.bytes).arg(group);
                ids.iter().fold(args, |args, id| args.arg(&*id.to_text()))
            });
        }
    }
    ks.record(key, Change::new(KeyEvent::StreamMetadata, pending));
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
