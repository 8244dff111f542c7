//! Appends records to the stream of a feed, trims it, and keeps its statistics.

use smallvec::SmallVec;
use tsubame_config::StreamLimits;
use tsubame_storage::feed::Record;
use tsubame_storage::keyspace::{FromConfig, Key, Keyspace, NotifyClass, Obj, ObjType};
use tsubame_types::node_tiering::{NodeLoader, TieredNodes};
use tsubame_types::stream::{
    Field, RefPolicy, Stream, StreamId, StreamNodeLimits, TrimOptions, TrimStrategy,
};

use crate::server::Server;
use crate::server::command::{CommandError, CommandResult};

/// The stream is measured each time that it has grown by 1/N of `maxbytes`, from this many nodes.
const MEASUREMENT_DIVISOR: u64 = 64;
const MEASURED_NODES: usize = 1024;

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
    let is_tiered = server.engine.store.is_tiered();
    let len_max = if must_measure { len_within(stream, limits, is_tiered) } else { limits.len };
    // Removing whole nodes needs no read from tiered storage.
    let (trimmed, unread) = trim(stream, len_max, is_tiered);
    let len = stream.entries.metadata().len;
    if ks.is_logged() {
        for (id, record) in entries() {
            let fields = record.fields().flat_map(|(name, value)| [name, value]);
            ks.propagate_as(|args| {
                args.arg("XADD").arg(key.bytes).arg(&*id.to_text()).args(fields)
            });
        }
    }
    ks.changed_without_capture(key, NotifyClass::STREAM, "xadd", records.len());
    if trimmed > 0 {
        ks.propagate_as(|args| args.arg("XTRIM").arg(key.bytes).arg("MAXLEN").number(len));
        ks.notify(NotifyClass::STREAM, "xtrim", key);
        let first_loss = outboxes.with(db, key.bytes, |outbox| {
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
    bless(ks, key);
    Ok(())
}

/// Updates the statistics of a stream, whose shard must be latched. With `may_write`, it also protects
/// one that a consumer has created.
pub(super) fn inspect(ks: &mut Keyspace<'_>, key: &Key<'_>, may_write: bool) {
    if ks.is_locked(key.id()) {
        return;
    }
    let found = ks.peek_shared(key).filter(|found| found.kind() == ObjType::Stream);
    let exists = found.is_some();
    let (length, lag, lag_ms) = match found.map(|it| (!it.is_stub()).then(|| it.obj()).flatten()) {
        Some(Some(Obj::Stream(stream))) => measure_lag(stream, ks.now_ms),
        // A stream on the SSD has not changed.
        Some(_) => {
            return if may_write {
                bless(ks, key)
            };
        }
        None => (0, 0, 0),
    };
    ks.store.outboxes.with(ks.db, key.bytes, |outbox| {
        (outbox.stats.length, outbox.stats.lag, outbox.stats.lag_ms) = (length, lag, lag_ms);
    });
    if exists && may_write {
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

/// Returns the length at which a stream meets both limits, if its entries are of average size.
fn len_within(stream: &Stream, limits: StreamLimits, is_tiered: bool) -> u64 {
    let stored_bytes = if is_tiered { stream.entries.stored_bytes() } else { 0 };
    let bytes = stream.entries.heap_bytes(MEASURED_NODES) + stored_bytes;
    let len = stream.entries.metadata().len;
    let fitting = u128::from(len) * u128::from(limits.bytes) / (bytes as u128).max(1);
    fitting.clamp(1, limits.len.into()) as u64
}

/// Returns the number of entries that were removed, and how many of them some group had not read.
fn trim(stream: &mut Stream, len_max: u64, is_approximate: bool) -> (u64, u64) {
    if stream.entries.metadata().len <= len_max {
        return (0, 0);
    }
    let position = read_position(stream);
    let options = TrimOptions { strategy: TrimStrategy::MaxLen(len_max), is_approximate, limit: 0 };
    let trimmed = stream.trim(&options, RefPolicy::KeepRef);
    let metadata = stream.entries.metadata();
    let position = position.filter(|(last_read, _)| *last_read < metadata.first_id);
    (trimmed, position.map_or(0, |(_, unread)| unread.saturating_sub(metadata.len)))
}
