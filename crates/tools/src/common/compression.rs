//! Estimates the most memory that a target can save by compression, so that a tool refuses only data
//! that cannot fit.

use std::collections::BTreeMap;

use tsubame_client::Slot;
use tsubame_types::codec;

use super::Node;

/// Values that are compressed together in a block of this size shrink about as much as they do one
/// by one with a dictionary.
const BLOCK_BYTES: usize = 4 << 20;

/// A server may reach this fraction of that size.
const BEST_FRACTION: f64 = 0.75;

/// A server does not compress a longer string or hash.
const VALUE_BYTES_MAX: usize = 65 << 10;

#[derive(Default)]
pub(crate) struct CompressionEstimate {
    /// The memory of the values without compression, by slot.
    slots: BTreeMap<u16, u64>,
    block: Vec<u8>,
    /// The compressed size of the earlier blocks.
    compressed_bytes: usize,
}

impl CompressionEstimate {
    /// Adds a value or a part of one, for which the caller has counted `memory_bytes`. `contents` is
    /// any uncompressed serialization. Ignores a value that a server would not compress.
    pub(crate) fn add(&mut self, key: &[u8], type_name: &str, contents: &[u8], memory_bytes: u64) {
        match type_name {
            "string" | "hash" if contents.len() <= VALUE_BYTES_MAX => {}
            "list" | "stream" => {}
            _ => return,
        }
        *self.slots.entry(Slot::of(key).get()).or_default() += memory_bytes;
        self.block.extend_from_slice(contents);
        if self.block.len() >= BLOCK_BYTES {
            self.compressed_bytes += compressed_len(&self.block);
            self.block.clear();
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        other.slots.iter().for_each(|(slot, bytes)| *self.slots.entry(*slot).or_default() += bytes);
        self.compressed_bytes += other.compressed_bytes + compressed_len(&other.block);
    }

    /// Returns the most bytes that are saved in the slots for which `is_included` holds.
    pub(crate) fn saved_bytes_max(&self, is_included: impl Fn(u16) -> bool) -> u64 {
        let compressed = (self.compressed_bytes + compressed_len(&self.block)) as f64;
        let ratio = BEST_FRACTION * compressed / self.slots.values().sum::<u64>().max(1) as f64;
        let included = self.slots.iter().filter(|(slot, _)| is_included(**slot));
        (included.map(|(_, bytes)| bytes).sum::<u64>() as f64 * (1.0 - ratio)) as u64
    }
}

/// Returns `true` if the server has `string-compression` enabled, or does not tell.
pub(crate) async fn compresses(node: &Node) -> bool {
    let is_tsubame =
        node.info("server").await.is_ok_and(|it| !it.text("tsubame_version").is_empty());
    is_tsubame && !node.config("string-compression").await.is_ok_and(|it| it == "no")
}

fn compressed_len(block: &[u8]) -> usize {
    codec::compress(block, &[]).map_or(block.len(), |payload| payload.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repetitive_values_of_compressed_types_save_much() {
        let saved_percent = |type_name, value: fn(u128) -> u128| {
            let mut estimate = CompressionEstimate::default();
            (0..50_000).for_each(|n| estimate.add(b"k", type_name, &value(n).to_le_bytes(), 16));
            assert_eq!(estimate.saved_bytes_max(|slot| slot != Slot::of(b"k").get()), 0);
            estimate.saved_bytes_max(|_| true) / 8000
        };
        assert!(saved_percent("string", |n| n % 7) > 90);
        assert_eq!(saved_percent("zset", |n| n % 7), 0);
        assert!(saved_percent("list", |n| xxhash_rust::xxh3::xxh3_128(&n.to_le_bytes())) <= 25);
    }
}
