//! Detects writes to the source from the counters of `INFO`, which need no notifications.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tsubame_acl::Catalog;

use super::feed::Feed;
use crate::ServerCommands;
use crate::common::{Deployment, Result};

/// Commands after which keyspace events are not enough, so that all keys must be verified again:
///
/// * those on whole databases;
/// * `BITFIELD`, which pads a string even if it then writes nothing;
/// * `TS.CREATERULE`, because a rule can write and be deleted before the tool has seen it;
/// * `CONFIG RESETSTAT`, which hides earlier calls.
///
/// The writes of types without events, such as Bloom filters, also belong here.
const VERIFY_AFTER: &[&str] =
    &["flushall", "flushdb", "swapdb", "bitfield", "ts.createrule", "config|resetstat"];
/// Commands that change consumer groups or producers without a keyspace notification.
const STREAM_COMMANDS: &[&str] = &[
    "xreadgroup",
    "xack",
    "xackdel",
    "xnack",
    "xclaim",
    "xautoclaim",
    "xdelex",
    "xcfgset",
    "xidmprecord",
];
/// The ACL categories that do not stand for a class of keyspace events.
const OTHER_CATEGORIES: &[&str] =
    &["read", "write", "fast", "slow", "blocking", "dangerous", "admin", "scripting"];

/// The counters of the source at one time.
pub(super) struct Activity {
    pub(super) time: Instant,
    calls: BTreeMap<String, u64>,
    /// The changes since the last snapshot, and two figures of that snapshot. `None` if unknown.
    changes: Option<[u64; 3]>,
    /// These change if a primary has been a replica meanwhile.
    replication_ids: BTreeSet<String>,
    /// The notifications that had arrived before the counters were read, and afterwards. The second
    /// figure includes those of all counted writes.
    events: (u64, u64),
}

/// What has happened on the source between two times.
pub(super) struct Changes {
    /// Some data has probably changed.
    pub(super) has_writes: bool,
    /// There were writes that should have sent notifications, but none has arrived.
    pub(super) lacks_events: bool,
    /// Notifications do not name all changed keys, even if they are enabled.
    pub(super) needs_verification: bool,
    pub(super) has_stream_writes: bool,
    /// The ACL categories of the write commands, as far as they stand for classes of events.
    pub(super) categories: u64,
}

impl Activity {
    pub(super) async fn read(source: &Deployment, feed: &Feed, timeout: Duration) -> Result<Self> {
        let (time, events_before, mut changes) = (Instant::now(), feed.event_count(), Some([0; 3]));
        for node in &source.primaries {
            let info = node.info("persistence").await?;
            let names = ["rdb_changes_since_last_save", "rdb_last_save_time", "rdb_saves"];
            changes = (changes.filter(|_| !info.text(names[0]).is_empty()))
                .map(|sums| [0, 1, 2].map(|at| sums[at] + info.number(names[at])));
        }
        let (calls, replication_ids) = (source.calls().await?, source.replication_ids().await?);
        feed.flush(timeout).await?;
        Ok(Self {
            time,
            calls,
            changes,
            replication_ids,
            events: (events_before, feed.event_count()),
        })
    }

    /// Returns `true` if the source has no counter that shows writes.
    pub(super) fn is_blind(&self) -> bool {
        self.calls.is_empty() && self.changes.is_none()
    }

    pub(super) fn since(&self, before: &Self, commands: ServerCommands) -> Changes {
        let catalog = (commands.acl_catalog)();
        let names = self.calls.keys().chain(before.calls.keys());
        let called: BTreeSet<&str> = names
            .filter(|name| self.calls.get(*name) != before.calls.get(*name))
            .map(String::as_str)
            .collect();
        let was_called = |names: &[&str]| names.iter().any(|name| called.contains(name));
        // `CONFIG RESETSTAT` always leaves its own count at 1, so only the others show a second one.
        let was_reset = before.calls.iter().any(|(name, count)| self.calls.get(name) < Some(count));
        let has_silent_writes = was_called(VERIFY_AFTER)
            || was_reset
            || was_called(&(commands.writes_without_events)())
            || self.replication_ids != before.replication_ids;
        let has_stream_writes = was_called(STREAM_COMMANDS);
        let write = mask(catalog, &["write"]);
        let known = called.iter().filter_map(|name| catalog.categories_of(name));
        let has_unknown_calls = known.clone().count() < called.len();
        let written = known.filter(|it| it & write != 0).fold(0, |all, it| all | it);
        let categories = written & !mask(catalog, OTHER_CATEGORIES);
        // A write command can change nothing, and a snapshot resets the number of changes.
        let may_have_written = written != 0 || has_unknown_calls || self.calls.is_empty();
        let may_have_changed = self.changes.is_none() || self.changes != before.changes;
        let has_counted_writes = may_have_written && may_have_changed && !self.is_blind();
        let has_more_changes = self.changes.zip(before.changes).is_some_and(|(a, b)| a[0] > b[0]);
        Changes {
            has_writes: has_counted_writes
                || has_silent_writes
                || has_stream_writes
                || self.events.1 != before.events.1,
            lacks_events: categories != 0
                && has_more_changes
                && !(has_silent_writes || has_stream_writes)
                && self.events.1 == before.events.0,
            needs_verification: has_silent_writes
                || has_unknown_calls && has_counted_writes
                || self.calls.is_empty(),
            has_stream_writes,
            // A command of any type can delete a key, which is a generic event.
            categories: if written == 0 { 0 } else { categories | mask(catalog, &["keyspace"]) },
        }
    }
}

/// Returns the write commands that have been called between two readings of the statistics, with
/// the least possible number of calls.
pub(super) fn writes_between<'a>(
    before: &'a BTreeMap<String, u64>,
    now: &'a BTreeMap<String, u64>,
    catalog: &'a Catalog,
) -> impl Iterator<Item = (&'a str, u64)> {
    let called = now.iter().filter(|(name, count)| before.get(*name) != Some(count));
    let write = mask(catalog, &["write"]);
    // The statistics may have been reset.
    let calls = |name, count: u64| count.saturating_sub(*before.get(name).unwrap_or(&0)).max(1);
    (called.map(move |(name, count)| (name.as_str(), calls(name, *count))))
        .filter(move |(name, _)| catalog.categories_of(name).is_some_and(|it| it & write != 0))
}

fn mask(catalog: &Catalog, categories: &[&str]) -> u64 {
    let bits = categories.iter().filter_map(|name| catalog.category(name.as_bytes()));
    bits.fold(0, |mask, bit| mask | bit)
}
