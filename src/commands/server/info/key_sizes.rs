//! The keysizes section of Redis 8: histograms of the lengths of strings and collections.
//!
//! Redis updates these on every write. Tsubame counts them on request, in O(keys), so that writes
//! do not pay for them.

use std::collections::BTreeMap;

use tsubame_storage::keyspace::{Entry, KeyRef, Keyspace, Obj};

use super::InfoWriter;

const HISTOGRAM_NAMES: [&str; 5] =
    ["strings_sizes", "lists_items", "sets_items", "zsets_items", "hashes_items"];

/// The number of keys by the bit length of their size: sizes 0, 1, 2 to 3, 4 to 7 and so on.
type Histogram = [u64; usize::BITS as usize + 1];

/// The histograms of each database, in the order of [`HISTOGRAM_NAMES`].
#[derive(Debug, Clone, Default)]
pub(super) struct KeySizes(BTreeMap<u16, [Histogram; HISTOGRAM_NAMES.len()]>);

impl KeySizes {
    /// Counts the keys whose values are in memory. The caller must hold the barrier.
    pub(super) fn count(ks: &Keyspace<'_>) -> Self {
        let mut sizes = Self::default();
        for shard in 0..ks.store.shards.count() {
            for (number, db) in ks.shard(shard).dbs().iter().filter(|(_, db)| !db.is_empty()) {
                let histograms = sizes.0.entry(number).or_insert([[0; _]; _]);
                let tables = db.tables().iter().enumerate();
                let visible = tables.filter(|(id, _)| !ks.store.is_table_hidden(shard, *id));
                for entry in visible.flat_map(|(_, table)| table.iter()) {
                    if let Some((histogram, size)) = classify(&entry) {
                        histograms[histogram][(usize::BITS - size.leading_zeros()) as usize] += 1;
                    }
                }
            }
        }
        sizes
    }
}

pub(super) fn key_sizes(out: &mut InfoWriter<'_>) {
    out.section("Keysizes");
    for (db, histograms) in &out.key_sizes.0 {
        for (name, histogram) in HISTOGRAM_NAMES.iter().zip(histograms) {
            let bins = histogram.iter().enumerate().filter(|(_, count)| **count > 0);
            let bins: Vec<_> = bins.map(|(bits, count)| format!("{}={count}", bin(bits))).collect();
            if !bins.is_empty() {
                out.field(format!("db{db}_distrib_{name}"), bins.join(","));
            }
        }
    }
}

/// Returns the index of the histogram and the size of a value, or `None` if it is not counted.
fn classify(entry: &Entry) -> Option<(usize, usize)> {
    if entry.is_stub() {
        return None;
    }
    if let Ok(len) = KeyRef::from(entry).string_len() {
        return Some((0, len));
    }
    let entry = &*entry.expanded();
    let histogram = match entry.obj() {
        Some(Obj::List(_)) => 1,
        Some(Obj::Set(_)) => 2,
        Some(Obj::Zset(_)) => 3,
        Some(Obj::Hash(_)) => 4,
        _ => return None,
    };
    Some((histogram, entry.obj()?.element_count()))
}

/// Returns the smallest size with `bits` significant bits, such as `512` or `1K`.
fn bin(bits: usize) -> String {
    let Some(power) = bits.checked_sub(1) else { return "0".to_owned() };
    format!("{}{}", 1 << (power % 10), ["", "K", "M", "G", "T", "P", "E"][power / 10])
}
