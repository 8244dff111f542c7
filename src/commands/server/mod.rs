//! Server administration commands.

mod acl;
mod command;
mod commandlog;
mod config;
mod debug;
mod flush;
mod hotkeys;
mod info;
mod latency;
mod lolwut;
mod memory;
mod module;
mod monitor;
mod replication;
mod reply;
mod rewrite;
mod save;
mod shutdown;
mod time;

use std::collections::BTreeMap;

pub use info::KeyspaceCounts;
pub(crate) use info::render_sections;

use super::{CommandError, CommandSpec, ManualCx};
use tsubame_base::protocol::Reply;
use tsubame_storage::keyspace::Keyspace;

pub(super) static COMMANDS: &[&[&CommandSpec]] = &[
    acl::COMMANDS,
    command::COMMANDS,
    commandlog::COMMANDS,
    config::COMMANDS,
    debug::COMMANDS,
    flush::COMMANDS,
    hotkeys::COMMANDS,
    info::COMMANDS,
    latency::COMMANDS,
    lolwut::COMMANDS,
    memory::COMMANDS,
    module::COMMANDS,
    monitor::COMMANDS,
    replication::COMMANDS,
    rewrite::COMMANDS,
    save::COMMANDS,
    shutdown::COMMANDS,
    time::COMMANDS,
];

/// The key counts of one database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct KeyCount {
    keys: usize,
    expires: usize,
    /// The sum of the expiry times of all volatile keys, in Unix milliseconds.
    expiry_sum_ms: u128,
    /// The number of hashes with expiring fields.
    volatile_hashes: usize,
}

impl KeyCount {
    /// Returns the average remaining TTL of the volatile keys, in milliseconds.
    fn average_ttl_ms(&self, now_ms: u64) -> u64 {
        let average = self.expiry_sum_ms.checked_div(self.expires as u128).unwrap_or(0);
        u64::try_from(average).unwrap_or(u64::MAX).saturating_sub(now_ms)
    }
}

/// The key counts of the databases that have keys, by database number.
type KeyCounts = BTreeMap<u16, KeyCount>;

/// Counts the keys atomically, with all shards locked. Counting shard by shard could observe a
/// partial MSET or FLUSHALL.
fn key_counts(cx: &mut ManualCx<'_>) -> Result<KeyCounts, CommandError> {
    cx.with_key_names(|ks| {
        let mut counts = KeyCounts::new();
        for shard in 0..ks.store.shards.count() {
            add_shard_counts(&mut counts, ks, shard);
        }
        counts
    })
}

/// Adds one shard's key counts to `counts`.
fn add_shard_counts(counts: &mut KeyCounts, ks: &Keyspace<'_>, shard: usize) {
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
struct BlockingKeys {
    total: usize,
    /// The keys whose deletion also unblocks a client (XREADGROUP).
    on_nokey: usize,
}

/// Counts the keys that clients are blocked on. Shards are visited one at a time, so the sum is not
/// an atomic snapshot.
fn count_blocking_keys(cx: &mut ManualCx<'_>) -> Result<BlockingKeys, CommandError> {
    let mut count = BlockingKeys::default();
    for shard in 0..cx.server.engine.store.shards.count() {
        cx.with_shard(shard, |ks| count.add(ks, shard))?;
    }
    Ok(count)
}

impl BlockingKeys {
    fn add(&mut self, ks: &Keyspace<'_>, shard: usize) {
        let waiters = &ks.shard(shard).waiters;
        if !waiters.is_empty() {
            self.total += waiters.len();
            self.on_nokey += waiters.group_key_count();
        }
    }
}

/// Writes the HELP reply of a container command, adding the standard header and footer to `lines`.
pub(in crate::commands) fn write_help(reply: &mut Reply<'_>, command: &str, lines: &[&str]) {
    let first = format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let last = ["HELP", "    Print this help."];
    let all: Vec<&str> =
        [first.as_str()].into_iter().chain(lines.iter().copied()).chain(last).collect();
    reply.help(&all);
}
