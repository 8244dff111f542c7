//! The features and settings of one seed, and the names of its keys.

use std::collections::BTreeSet;

use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::migration::resharding::crc16;

/// This seed always enables [`Feature::Strong`], which is too rare for the few seeds that CI runs.
const STRONG_SEED: u64 = 3;

/// This seed always enables [`Feature::Group`]. CI runs it too.
pub(super) const GROUP_SEED: u64 = 0;

/// Every tenth seed from this one enables [`Feature::StandbySite`]. CI runs it too,
/// so it has few workers.
pub(super) const SITE_SEED: u64 = 9;

/// Declares [`Feature`] together with the list of its variants.
macro_rules! features {
    ($($(#[$doc:meta])* $name:ident,)+) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Feature {
            $($(#[$doc])* $name,)+
        }

        impl Feature {
            const ALL: &[Self] = &[$(Self::$name),+];
        }
    };
}

features! {
    /// Commands that fault injection moves to other threads, such as SUNION.
    Offload,
    Scripts,
    Multi,
    /// Commands and transactions that need the whole keyspace, such as DBSIZE.
    KeyspaceWide,
    Blocking,
    Expiry,
    Eviction,
    Bgsave,
    AofRewrite,
    /// Replicas that lose their link, restart and resynchronize.
    Replicas,
    Pause,
    /// A cluster of two shards whose slots move with CLUSTER MIGRATESLOTS or CLUSTER MIGRATION.
    SlotMigration,
    Shutdown,
    Kill,
    /// Hashes, some of whose fields have a TTL.
    Hashes,
    SortedSets,
    /// A stream with a consumer group and an idempotent producer.
    Streams,
    /// An array that receives ids at its cursor.
    Arrays,
    /// A labeled time series with a compaction rule.
    TimeSeries,
    /// A cluster of two shards whose slots move key by key, with MIGRATE.
    KeyMigration,
    /// kill -9 of the source or the target during a key-by-key migration.
    MigrationCrash,
    /// A server that cannot write its files for a while.
    FullDisk,
    /// CLIENT KILL of clients that run a script or a transaction.
    ClientKill,
    /// LMOVEM and BLMOVEM.
    ListMoves,
    /// XSETID that lowers the last ID of a stream below a deleted entry.
    StreamIds,
    /// Continuous defragmentation that moves every small allocation.
    Defrag,
    /// Compression and shared field names for every value, after every write; HIMPORT.
    CompactAll,
    /// A continuous backup with frequent snapshots, from which one phase is restored.
    Backup,
    /// Tiered storage that demotes every value after every command.
    DemoteAll,
    /// Tiered storage that demotes values under `maxmemory`, to a device that needs
    /// defragmentation.
    Demotion,
    /// Reads and writes of tiered storage that fail, stall or return wrong bits.
    TierFaults,
    /// A JSON document that is large enough for an incremental snapshot.
    Json,
    /// Filters and sketches of all five probabilistic types.
    Sketches,
    /// A vector set that is large enough for an incremental snapshot, with removals.
    VectorSets,
    /// A search index of small hashes.
    Search,
    /// Messages and keyspace events for clients that do not wait for the reply to SUBSCRIBE.
    PubSub,
    /// Strong consistency, in a cluster with replicas.
    Strong,
    /// A replication group of three nodes, with planned failovers and a sick primary.
    Group,
    /// An eviction rule that protects the keys from `allkeys-lru`, a quota and sometimes a rate.
    DatabaseLimits,
    /// Change feeds, from one of which a copy of its keys is rebuilt.
    Feed,
    /// Native snapshots, for files and full syncs.
    Native,
    /// The replicas of a cluster form a standby site, and the operator switches between the sites.
    StandbySite,
}

use Feature::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Persistence {
    /// Snapshots with their journal. Only SHUTDOWN NOSAVE loses the writes after the last one.
    Rdb,
    /// The AOF with this `appendfsync`. The end of a process loses no acknowledged write.
    Aof(&'static str),
}

#[derive(Debug)]
pub(super) struct Plan {
    features: BTreeSet<Feature>,
    pub(super) persistence: Persistence,
    pub(super) fault_percent: u8,
    /// The number of key groups. A command uses keys of one group only.
    pub(super) groups: usize,
    /// Whether the keys of a group share a hash tag, and so a slot and a shard.
    has_tags: bool,
    settings: Vec<(&'static str, &'static str)>,
}

impl Plan {
    pub(super) fn random(seed: u64, rng: &mut StdRng) -> Self {
        let is_on = |feature: &Feature| {
            ![Strong, Group, DatabaseLimits, Feed, Native, StandbySite].contains(feature)
                && rng.random_bool(feature.probability())
        };
        let mut features: BTreeSet<Feature> = Feature::ALL.iter().copied().filter(is_on).collect();
        features.extend(required_features());
        features.extend((seed == STRONG_SEED).then_some(Strong));
        features.extend((seed == GROUP_SEED).then_some(Group));
        features.extend((seed % 10 == SITE_SEED).then_some(StandbySite));
        if features.contains(&Group) {
            features.retain(|feature| {
                !feature.needs_cluster() && ![Strong, StandbySite].contains(feature)
            });
            features.insert(Replicas);
        }
        if features.contains(&Strong) || features.contains(&StandbySite) {
            features.extend([Replicas, SlotMigration]);
            features.remove(&KeyMigration);
        }
        // A feed refuses key-by-key migration.
        if features.contains(&Feed) || seed % 3 != 1 && !features.contains(&KeyMigration) {
            features.insert(Feed);
            features.remove(&KeyMigration);
        }
        if !features.contains(&DemoteAll) && !features.contains(&Demotion) {
            features.remove(&TierFaults);
        }
        let is_cluster = features.iter().any(|feature| feature.needs_cluster());
        let kinds = [Persistence::Aof("always"), Persistence::Aof("everysec"), Persistence::Rdb];
        let choices: [(&str, &[&str]); 12] = [
            // In this order, the seeds of CI start no cluster with 64 workers on each node.
            ("threads", &["64", "1", "2", "4", "4", "16", "2"]),
            ("repl-backlog-size", &["16kb", "10mb"]),
            ("repl-diskless-sync", &["yes", "no"]),
            ("rdb-key-save-delay", &["0", "0", "200"]),
            ("aof-use-rdb-preamble", &["yes", "no"]),
            ("set-max-listpack-entries", &["4", "128"]),
            // Nodes of 16 IDs are large enough to be compressed.
            ("list-max-listpack-size", &["-2", "2", "16", "16"]),
            ("list-compress-depth", &["0", "1", "1", "2"]),
            ("stream-node-max-entries", &["100", "2", "16"]),
            ("maxmemory-policy", &["volatile-lru", "volatile-lfu", "volatile-ttl"]),
            // With fault injection, connections also migrate at random.
            ("connection-migration", &["yes", "yes", "yes", "no"]),
            ("extended-redis-compatibility", &["yes", "yes", "no"]),
        ];
        let settings = choices.map(|(name, values)| (name, *values.choose(rng).expect("some")));
        let mut plan = Self {
            features,
            persistence: *kinds.choose(rng).expect("some"),
            fault_percent: *[0, 5, 30, 70, 95].choose(rng).expect("some"),
            groups: *[1, 2, 5].choose(rng).expect("some"),
            has_tags: rng.random_bool(0.3) || is_cluster,
            settings: settings.into(),
        };
        // Strong consistency refuses key-by-key migration.
        if is_cluster && plan.has(Replicas) && !plan.has(KeyMigration) && rng.random() {
            plan.features.insert(Strong);
        }
        if !is_cluster && plan.has(Replicas) && seed.is_multiple_of(2) {
            plan.features.insert(Group);
        }
        if seed == SITE_SEED {
            plan.settings.push(("threads", "2"));
        }
        if plan.is_tiered() {
            plan.features.remove(&Native);
        } else if seed % 4 != 2 {
            plan.features.insert(Native);
        }
        if seed % 2 == 1 || plan.has(DatabaseLimits) {
            plan.features.insert(DatabaseLimits);
            // The policy would otherwise evict the fixed keys of database 1.
            let limits = match (seed % 4 == 3, plan.is_cluster()) {
                (true, true) => "0 evict volatile rate 5000",
                (true, false) => "0 evict volatile rate 5000, 1 evict volatile",
                (false, true) => "0 evict volatile",
                (false, false) => "0 evict volatile, 1 evict volatile",
            };
            plan.settings
                .extend([("maxmemory-policy", "allkeys-lru"), ("database-limits", limits)]);
        }
        plan
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.features.iter().any(|feature| feature.needs_cluster())
    }

    /// Whether the nodes decide about their roles themselves.
    pub(super) fn has_bus(&self) -> bool {
        self.is_cluster() || self.has(Group)
    }

    /// Whether the nodes share users, functions and a setting. That needs three voters.
    pub(super) fn shares_config(&self) -> bool {
        self.is_cluster() && self.has(Replicas) && self.has(Scripts)
    }

    pub(super) fn is_tiered(&self) -> bool {
        self.has(DemoteAll) || self.has(Demotion)
    }

    /// Whether servers have a `maxmemory` while the clients run.
    pub(super) fn limits_memory(&self) -> bool {
        self.has(Eviction) || self.has(Demotion)
    }

    /// Whether a server may receive SHUTDOWN NOSAVE. In a cluster without an AOF, the snapshots of
    /// different nodes need not add up to a consistent data set.
    pub(super) fn allows_nosave(&self) -> bool {
        !self.is_cluster() || self.persistence != Persistence::Rdb
    }

    /// The command-line options of every server.
    pub(super) fn options(&self) -> Vec<String> {
        let mut settings = vec![
            ("enable-debug-command", "yes"),
            ("repl-diskless-sync-delay", "0"),
            ("busy-reply-threshold", "300"),
            ("shutdown-timeout", "2"),
            // Paused clients resume at a tick.
            ("hz", "100"),
        ];
        settings.extend(&self.settings);
        match self.persistence {
            // The save point is never reached. It makes a shutdown save.
            Persistence::Rdb => settings.push(("save", "3600 1")),
            Persistence::Aof(fsync) => {
                settings.extend([("appendonly", "yes"), ("appendfsync", fsync)])
            }
        }
        if self.has(Defrag) {
            // These apply from startup, and so while the data is loaded.
            settings.extend([
                ("active-defrag-ignore-bytes", "1"),
                ("active-defrag-threshold-lower", "0"),
            ]);
        }
        if self.has(PubSub) {
            settings.push(("notify-keyspace-events", "KA"));
        }
        if self.has(Feed) {
            settings.push(("change-feed", super::feed::DEFINITIONS));
        }
        if self.has(Native) {
            settings.push(("rdb-format", "native"));
        }
        if self.has(CompactAll) {
            settings.push(("compact-all", "yes"));
        }
        if self.is_tiered() {
            settings.extend([("tiered-storage-path", "tier"), ("tiered-storage-size", "5mb")]);
        }
        if self.has(DemoteAll) {
            settings.push(("tiered-storage-demote-all", "yes"));
        }
        if self.has(DemoteAll) && self.has(TimeSeries) {
            // Every sealed chunk moves to the archive, because the timestamps are from 1970.
            let url = concat!("file://", env!("CARGO_TARGET_TMPDIR"), "/swarm-archive");
            settings.extend([("ts-archive-url", url), ("ts-tier-interval", "50")]);
        }
        if self.is_cluster() {
            // One of two primaries is no majority, so no failover by timeout can lose writes.
            settings.extend([("cluster-enabled", "yes"), ("cluster-node-timeout", "15000")]);
        }
        if self.shares_config() {
            settings.push(("cluster-bus-secret", "0123456789abcdef"));
        }
        if self.has(Strong) {
            settings.push(("cluster-consistency", "strong"));
        }
        settings.iter().flat_map(|(name, value)| [format!("--{name}"), value.to_string()]).collect()
    }

    pub(super) fn key(&self, group: usize, name: &str) -> String {
        if self.has_tags { format!("{{g{group}}}:{name}") } else { format!("g{group}:{name}") }
    }

    /// The keys `name:0` to `name:(count - 1)` of a group.
    pub(super) fn keys(&self, group: usize, name: &str, count: usize) -> Vec<String> {
        (0..count).map(|number| self.key(group, &format!("{name}:{number}"))).collect()
    }
}

/// The slot of a key group in a cluster.
pub(super) fn slot_of(group: usize) -> u16 {
    crc16(format!("g{group}").as_bytes()) % 16384
}

/// Returns the features that `TSUBAME_SWARM_FEATURES` adds to every seed.
fn required_features() -> Vec<Feature> {
    let find = |name| Feature::ALL.iter().copied().find(|feature| format!("{feature:?}") == name);
    let names = std::env::var("TSUBAME_SWARM_FEATURES").unwrap_or_default();
    let names = names.split(',').filter(|name| !name.is_empty());
    names.map(|name| find(name).unwrap_or_else(|| panic!("{name} is not a feature"))).collect()
}

impl Feature {
    fn probability(self) -> f64 {
        match self {
            // A cluster is slow to start.
            _ if self.needs_cluster() => 0.2,
            // Few writes succeed during an outage.
            FullDisk => 0.3,
            // Each check waits for two uploads.
            Backup => 0.4,
            Defrag => 0.85,
            // Each write waits for the device.
            DemoteAll => 0.2,
            Demotion => 0.3,
            _ => 0.6,
        }
    }

    fn needs_cluster(self) -> bool {
        matches!(self, SlotMigration | KeyMigration)
    }
}
