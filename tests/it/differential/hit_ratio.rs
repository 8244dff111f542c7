//! Compares the hit ratio of a full cache with Valkey's, at the same number of keys.
//!
//! Both servers get the same requests in lockstep, so they see the same LRU clock however slow the
//! machine is. A miss is followed by a write. The two servers need different amounts of memory for
//! a key, so the test adjusts each `maxmemory` until the server holds [`CAPACITY`] keys.
//!
//! By default each policy runs once, and each value type and distribution at least once.
//! `TSUBAME_EVICTION_MATRIX=1` runs all combinations.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::first_seed;
use crate::memory::eviction::{call, info, pipeline};
use crate::support::{Client, Reply, Server, UNCOMPRESSED, valkey};

/// The number of keys in a full cache, and the number of distinct keys that are requested.
const CAPACITY: usize = 1000;
const DISTINCT_KEYS: usize = 4000;

const ROUNDS: usize = 400;
/// Rounds that are not counted, while the cache and its limit settle.
const WARM_UP_ROUNDS: usize = 40;
const ROUND_REQUESTS: usize = 100;
/// The LRU clock counts seconds, so a key has to stay in the cache for several of them.
const ROUND_TIME: Duration = Duration::from_millis(30);

const VALUE_BYTES: usize = 1000;
/// Allowed shortfall of the hit ratio, in percentage points.
const TOLERANCE: f64 = 1.0;
const RUNS_MAX: usize = 5;
/// Number of combinations that run at the same time.
const PARALLEL: usize = 7;

const POLICIES: [&str; 7] = [
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
];

/// A command that returns 0 for a missing key, and the one that creates the key.
const TYPES: [(&str, &[&str]); 6] = [
    ("STRLEN", &["SET"]),
    ("HLEN", &["HSET", "field"]),
    ("LLEN", &["RPUSH"]),
    ("SCARD", &["SADD"]),
    ("ZCARD", &["ZADD", "1"]),
    ("XLEN", &["XADD", "1-1", "field"]),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Distribution {
    /// Zipf-like, and all but the most popular keys share a hash tag.
    ColdTag,
    /// Zipf-like, and the most popular keys share a hash tag.
    HotTag,
    Zipf,
    /// Nine requests in ten go to a set of keys that moves slowly.
    MovingHotSet,
    Uniform,
}

const DISTRIBUTIONS: [Distribution; 5] = [
    Distribution::ColdTag,
    Distribution::HotTag,
    Distribution::Zipf,
    Distribution::MovingHotSet,
    Distribution::Uniform,
];

impl Distribution {
    fn key(self, rng: &mut StdRng, round: usize) -> String {
        let rank = match self {
            Self::MovingHotSet if rng.random_ratio(9, 10) => {
                (round * 2 + rng.random_range(0..CAPACITY / 2)) % DISTINCT_KEYS
            }
            Self::MovingHotSet | Self::Uniform => rng.random_range(0..DISTINCT_KEYS),
            _ => (DISTINCT_KEYS as f64).powf(rng.random()) as usize,
        };
        match (self, rank < CAPACITY / 4) {
            (Self::ColdTag, false) | (Self::HotTag, true) => format!("{{tag}}:{rank}"),
            _ => format!("key:{rank}"),
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Workload {
    policy: &'static str,
    read: &'static str,
    write: &'static [&'static str],
    distribution: Distribution,
}

struct Cache {
    _server: Server,
    client: Client,
    workload: Workload,
    maxmemory: i64,
    hits: usize,
    /// The sum of the key counts after each round.
    keys: usize,
}

impl Cache {
    fn fill(server: Server, workload: Workload) -> Self {
        let client = server.client();
        let mut this = Self { _server: server, client, workload, maxmemory: 0, hits: 0, keys: 0 };
        call(&mut this.client, &format!("CONFIG SET maxmemory-policy {}", workload.policy));
        // Decay happens when the minute changes, which may fall between the two servers' rounds.
        call(&mut this.client, "CONFIG SET lfu-decay-time 0 maxmemory-eviction-tenacity 100");
        let keys: Vec<String> =
            (0..CAPACITY).map(|n| format!("key:{}", DISTINCT_KEYS - n)).collect();
        this.write(&keys, 0);
        this.maxmemory = info(&mut this.client, "used_memory") as i64;
        this
    }

    /// Writes the keys in small batches, so that the request buffers stay small.
    fn write(&mut self, keys: &[String], round: usize) {
        let (value, at) = ("v".repeat(VALUE_BYTES), (4_000_000_000 + round).to_string());
        let (name, rest) = self.workload.write.split_first().expect("the command has a name");
        for keys in keys.chunks(12) {
            let mut commands = Vec::new();
            for key in keys {
                commands.push([&[*name, key], rest, &[&value]].concat());
                if self.workload.policy.starts_with("volatile") {
                    commands.push(vec!["EXPIREAT", key, &at]);
                }
            }
            for reply in pipeline(&mut self.client, commands) {
                assert!(!matches!(reply, Reply::Error(_)), "{:?}: {reply}", self.workload);
            }
        }
    }

    fn run_round(&mut self, keys: &[String], round: usize) {
        let reads = keys.iter().map(|key| vec![self.workload.read, key]);
        let replies = pipeline(&mut self.client, reads);
        let missed = || keys.iter().zip(&replies).filter(|(_, reply)| **reply == Reply::Int(0));
        let distinct: BTreeSet<&String> = missed().map(|(key, _)| key).collect();
        self.write(&distinct.into_iter().cloned().collect::<Vec<_>>(), round);
        let Reply::Int(key_count) = self.client.call(&["DBSIZE"]) else { panic!("not a number") };
        self.maxmemory += (CAPACITY as i64 - key_count) * VALUE_BYTES as i64 / 2;
        call(&mut self.client, &format!("CONFIG SET maxmemory {}", self.maxmemory));
        if round >= WARM_UP_ROUNDS {
            self.hits += keys.len() - missed().count();
            self.keys += key_count as usize;
        }
    }

    /// Returns the hit ratio in percent and the mean number of keys.
    fn result(&self) -> (f64, usize) {
        let rounds = ROUNDS - WARM_UP_ROUNDS;
        (100.0 * self.hits as f64 / (rounds * ROUND_REQUESTS) as f64, self.keys / rounds)
    }
}

/// Returns a description of the result if the candidate's hit ratio is too low. Both servers sample
/// at random, so the mean of several runs decides after a shortfall.
fn run(reference: &Path, workload: Workload, seed: u64) -> Option<String> {
    let mut runs = vec![measure(reference, workload, seed)];
    if runs[0].shortfall > TOLERANCE {
        runs.extend((1..RUNS_MAX).map(|_| measure(reference, workload, seed)));
    }
    let shortfall = runs.iter().map(|it| it.shortfall).sum::<f64>() / runs.len() as f64;
    let has_failed = shortfall > TOLERANCE || runs.iter().any(|it| !it.has_equal_keys);
    has_failed.then(|| Vec::from_iter(runs.into_iter().map(|it| it.line)).join("; "))
}

struct Comparison {
    /// In percentage points.
    shortfall: f64,
    has_equal_keys: bool,
    line: String,
}

fn measure(reference: &Path, workload: Workload, seed: u64) -> Comparison {
    let servers = [
        Server::start(&[UNCOMPRESSED, &["--threads", "2"]].concat()),
        Server::start_binary(reference, &[]),
    ];
    let mut caches = servers.map(|server| Cache::fill(server, workload));
    let mut rng = StdRng::seed_from_u64(seed);
    for round in 0..ROUNDS {
        let end = Instant::now() + ROUND_TIME;
        let draw = |_| workload.distribution.key(&mut rng, round);
        let keys: Vec<String> = (0..ROUND_REQUESTS).map(draw).collect();
        caches.iter_mut().for_each(|cache| cache.run_round(&keys, round));
        std::thread::sleep(end.saturating_duration_since(Instant::now()));
    }
    let [(ours, our_keys), (theirs, their_keys)] = caches.each_ref().map(Cache::result);
    let Workload { policy, read, distribution, .. } = workload;
    let line = format!(
        "{policy} {read} {distribution:?}: {ours:.2} % with {our_keys} keys, \
         reference {theirs:.2} % with {their_keys}"
    );
    println!("{line}");
    let has_equal_keys = our_keys.abs_diff(their_keys) <= CAPACITY / 100;
    Comparison { shortfall: theirs - ours, has_equal_keys, line }
}

#[test]
#[ignore = "needs valkey-server"]
fn hit_ratios_agree_against_reference() {
    let (reference, seed) = (&valkey(), first_seed());
    println!("seed {seed}");
    let workload = |policy: usize, kind: usize, distribution: usize| {
        let (read, write) = TYPES[kind % TYPES.len()];
        let distribution = DISTRIBUTIONS[distribution % DISTRIBUTIONS.len()];
        Workload { policy: POLICIES[policy % POLICIES.len()], read, write, distribution }
    };
    let workloads: Vec<Workload> = if std::env::var_os("TSUBAME_EVICTION_MATRIX").is_some() {
        // The three lengths have no common divisor, so this is every combination.
        let all = POLICIES.len() * TYPES.len() * DISTRIBUTIONS.len();
        (0..all).map(|n| workload(n, n, n)).collect()
    } else {
        (0..POLICIES.len()).map(|n| workload(n, n, n)).collect()
    };
    let mut failures = Vec::new();
    for group in workloads.chunks(PARALLEL) {
        std::thread::scope(|scope| {
            let start = |workload: &Workload| {
                let workload = *workload;
                scope.spawn(move || run(reference, workload, seed))
            };
            let runs: Vec<_> = group.iter().map(start).collect();
            failures.extend(
                runs.into_iter().filter_map(|run| run.join().expect("a workload thread panicked")),
            );
        });
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
