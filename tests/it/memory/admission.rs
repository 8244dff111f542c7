//! The LFU policies: reused keys outlive new ones, unless the new ones are those that are missed.

use std::ops::Range;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::eviction::{call, info, pipeline, set_maxmemory, start};
use crate::support::{Client, Reply, Server};

/// About the number of keys that fit.
const CAPACITY: usize = 2000;

struct Cache {
    _server: Server,
    client: Client,
}

impl Cache {
    fn start(threads: &str, policy: &str) -> Self {
        let server = start(threads, policy, &["--lfu-decay-time", "0"]);
        let mut cache = Self { client: server.client(), _server: server };
        cache.write(1_000_000..1_000_000 + CAPACITY);
        set_maxmemory(&mut cache.client, 0);
        cache
    }

    /// As in many applications, two commands create a key.
    fn write(&mut self, keys: impl IntoIterator<Item = usize>) {
        let value = "v".repeat(900);
        let lines = keys
            .into_iter()
            .flat_map(|key| [format!("SET {key} {value}"), format!("EXPIRE {key} 9000")]);
        let commands = lines.map(|line| Vec::from_iter(line.split(' ').map(String::from)));
        assert!(
            !pipeline(&mut self.client, commands).iter().any(|it| matches!(it, Reply::Error(_)))
        );
    }

    /// Returns the keys that are missing.
    fn read(&mut self, keys: impl IntoIterator<Item = usize>) -> Vec<usize> {
        let keys = Vec::from_iter(keys);
        let reads = keys.iter().map(|key| vec!["STRLEN".into(), key.to_string()]);
        let replies = pipeline(&mut self.client, reads);
        Vec::from_iter(
            keys.into_iter().zip(replies).filter(|it| it.1 == Reply::Int(0)).map(|it| it.0),
        )
    }

    fn weight(&mut self) -> u64 {
        info(&mut self.client, "lfu_reuse_weight")
    }
}

#[test]
#[cfg_attr(not(feature = "jemalloc"), ignore = "needs jemalloc")]
fn reused_keys_survive_a_scan() {
    const REUSED: Range<usize> = 0..400;
    for (threads, policy) in [("1", "allkeys-lfu"), ("2", "volatile-lfu")] {
        let mut cache = Cache::start(threads, policy);
        cache.write(10_000..10_000 + 2 * CAPACITY);
        for _ in 0..3 {
            let missing = cache.read(REUSED);
            cache.write(missing);
        }
        let missing = cache.read(REUSED).len();
        cache.write(20_000..20_000 + 2 * CAPACITY);
        let lost = cache.read(REUSED).len() - missing;
        assert!(missing + lost < REUSED.len() / 4, "{policy}: {missing} + {lost}");
    }
}

/// A fixed preference for reused keys fills the cache with tokens that will never be read again.
#[test]
#[cfg_attr(not(feature = "jemalloc"), ignore = "needs jemalloc")]
fn weight_follows_the_workload() {
    const BATCH: usize = 100;
    let mut cache = Cache::start("2", "allkeys-lfu");
    call(&mut cache.client, "CONFIG SET lfu-log-factor 0");
    while !cache.read([1; 3]).is_empty() {
        cache.write([1]);
    }
    call(&mut cache.client, "CONFIG SET lfu-log-factor 10");
    let misses = Vec::from_iter((CAPACITY..6 * CAPACITY).step_by(BATCH).map(|first| {
        cache.write(first..first + BATCH);
        cache.read((first..first + BATCH).map(|key| key - CAPACITY / 4)).len()
    }));
    let late_misses: usize = misses.iter().rev().take(CAPACITY / BATCH).sum();
    let low = cache.weight();
    assert!(late_misses < CAPACITY / 20 && low <= 3, "weight {low}: {misses:?}");
    assert!(cache.read([1]).is_empty(), "a frequent key stays at any weight");

    // Half of these requests are for keys that are used only once.
    let (mut rng, mut unique) = (StdRng::seed_from_u64(1), 200_000..);
    for _ in 0..6 * CAPACITY / BATCH {
        let popular = (0..BATCH / 2).map(|_| 100_000 + rng.random_range(0..CAPACITY));
        let missing = cache.read(popular.chain(unique.by_ref().take(BATCH / 2)));
        cache.write(missing);
    }
    assert!(cache.weight() > 16, "{}", cache.weight());
}

#[test]
#[cfg_attr(not(feature = "jemalloc"), ignore = "needs jemalloc")]
fn frequent_keys_keep_their_counter_and_their_place_after_a_reload() {
    let mut cache = Cache::start("2", "allkeys-lfu");
    call(&mut cache.client, "CONFIG SET lfu-log-factor 0");
    while !cache.read([1; 50]).is_empty() {
        cache.write([1]);
    }
    assert_eq!(call(&mut cache.client, "DEBUG RELOAD"), "+OK");
    cache.write(10_000..10_000 + 2 * CAPACITY);
    assert_eq!(call(&mut cache.client, "OBJECT FREQ 1"), ":56");
}

/// Regression test: the first eviction allocated a ghost for each key, including those that must
/// stay.
#[test]
#[cfg_attr(not(feature = "jemalloc"), ignore = "needs jemalloc")]
fn small_cache_beside_many_persistent_keys_keeps_its_size() {
    let server = start("1", "volatile-lfu", &[]);
    let mut cache = Cache { client: server.client(), _server: server };
    call(&mut cache.client, "DEBUG POPULATE 400000");
    cache.write(0..500);
    set_maxmemory(&mut cache.client, 0);
    cache.write(500..1000);
    let kept = 1000 - cache.read(0..1000).len();
    assert!((300..600).contains(&kept), "{kept}");
}
