//! The key counts that `INFO`, `MEMORY STATS` and `DEBUG` report.

use std::collections::BTreeMap;

use tsubame_base::shard::ShardSet;
use tsubame_storage::keyspace::{Keyspace, Store};

use crate::commands::{CommandError, ManualCx};

/// The average TTL of a database is estimated from at least this many keys, or from all of those in
/// this many shards.
const TTL_SAMPLES: (usize, usize) = (1000, 16);

/// The key counts of one database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct KeyCount {
    pub keys: usize,
    pub expires: usize,
    /// The sum of the expiry times of all volatile keys, in Unix milliseconds.
    pub expiry_sum_ms: u128,
    /// The number of hashes with expiring fields.
    pub volatile_hashes: usize,
}

impl KeyCount {
    /// Returns the average remaining TTL of the volatile keys, in milliseconds.
    pub(super) fn average_ttl_ms(&self, now_ms: u64) -> u64 {
        let average = self.expiry_sum_ms.checked_div(self.expires as u128).unwrap_or(0);
        u64::try_from(average).unwrap_or(u64::MAX).saturating_sub(now_ms)
    }
}

/// The key counts of the databases that have keys, by database number.
pub(super) type KeyCounts = BTreeMap<u16, KeyCount>;

/// Counts the keys atomically, with all shards locked. Counting shard by shard could observe a
/// partial MSET or FLUSHALL.
pub(super) fn key_counts(cx: &mut ManualCx<'_>) -> Result<KeyCounts, CommandError> {
    cx.with_key_names(|ks| {
        let mut counts = KeyCounts::new();
        for shard in 0..ks.store.shards.count() {
            add_shard_counts(&mut counts, ks, shard);
        }
        counts
    })
}

/// Like [`key_counts`], from the totals. The average TTL is estimated. Only a transaction takes the
/// barrier.
pub(super) fn approximate_key_counts(cx: &mut ManualCx<'_>) -> Result<KeyCounts, CommandError> {
    let server = cx.server;
    let store = &server.engine.store;
    if !cx.is_nested() {
        return estimate(store, |counts, shard| {
            cx.with_shard(shard, |ks| add_shard_counts(counts, ks, shard))
        });
    }
    cx.with_key_names(|ks| {
        estimate(store, |counts, shard| {
            add_shard_counts(counts, ks, shard);
            Ok(())
        })
    })?
}

/// `add_shard` is [`add_shard_counts`] under the latch of that shard.
fn estimate(
    store: &Store,
    mut add_shard: impl FnMut(&mut KeyCounts, usize) -> Result<(), CommandError>,
) -> Result<KeyCounts, CommandError> {
    let (totals, has_hidden_slots) = (&store.totals, store.has_hidden_slots());
    let mut counts = KeyCounts::new();
    for db in (0..store.databases()).filter(|db| totals.get_with_own_changes(*db, false) > 0) {
        let [keys, expires] = [false, true].map(|it| totals.get_with_own_changes(db, it));
        let volatile_hashes = totals.volatile_hashes(db);
        counts.insert(db, KeyCount { keys, expires, volatile_hashes, expiry_sum_ms: 0 });
    }
    let (mut samples, mut shards) = (KeyCounts::new(), ShardSet::EMPTY);
    let mut unsampled =
        Vec::from_iter(counts.iter().filter(|it| has_hidden_slots || it.1.expires > 0));
    unsampled.iter().for_each(|(db, _)| shards.insert_all(&totals.occupied(**db).load()));
    let shards = shards.iter().filter(|it| has_hidden_slots || store.min_expiry(*it) < u64::MAX);
    for (visited, shard) in (1..).zip(shards) {
        add_shard(&mut samples, shard)?;
        let wanted = if visited < TTL_SAMPLES.1 { TTL_SAMPLES.0 } else { 1 };
        while let Some((db, count)) = unsampled.last().filter(|_| !has_hidden_slots)
            && samples.get(db).is_some_and(|it| it.expires >= count.expires.min(wanted))
        {
            unsampled.pop();
        }
        if unsampled.is_empty() {
            break;
        }
    }
    for (db, count) in &mut counts {
        let sample = samples.get(db).copied().unwrap_or_default();
        let average_ms = sample.expiry_sum_ms.checked_div(sample.expires as u128).unwrap_or(0);
        count.expiry_sum_ms = average_ms * count.expires as u128;
    }
    Ok(if has_hidden_slots { samples } else { counts })
}

/// Adds one shard's key counts to `counts`.
pub(super) fn add_shard_counts(counts: &mut KeyCounts, ks: &Keyspace<'_>, shard: usize) {
    for (number, db) in ks.shard(shard).dbs().iter().filter(|(_, db)| !db.is_empty()) {
        let count = counts.entry(number).or_default();
        count.keys += db.len() - ks.hidden_len(shard, number);
        count.expires += db.expires();
        count.expiry_sum_ms += db.expiry_sum_ms();
        count.volatile_hashes += db.volatile_hashes();
    }
}

/// The number of keys that clients are blocked on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct BlockingKeys {
    pub total: usize,
    /// The keys whose deletion also unblocks a client (XREADGROUP).
    pub on_nokey: usize,
}

/// Counts the keys that clients are blocked on. Shards are visited one at a time, so the sum is not
/// an atomic snapshot.
pub(super) fn count_blocking_keys(cx: &mut ManualCx<'_>) -> Result<BlockingKeys, CommandError> {
    let mut count = BlockingKeys::default();
    for shard in cx.server.engine.store.totals.blocking.load().iter() {
        cx.with_shard(shard, |ks| count.add(ks, shard))?;
    }
    Ok(count)
}

impl BlockingKeys {
    pub(super) fn add(&mut self, ks: &Keyspace<'_>, shard: usize) {
        let waiters = &ks.shard(shard).waiters;
        if waiters.is_empty() {
            ks.store.totals.blocking.remove(shard);
        } else {
            self.total += waiters.len();
            self.on_nokey += waiters.deletion_key_count();
        }
    }
}
