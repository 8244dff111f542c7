//! The table of directives, in alphabetical order: name, type, default, bounds and properties.
//!
//! Names, defaults, bounds and properties match Valkey 9.1.2; a test compares them with a live
//! server if one is available. The field name is the directive name with `_` for `-`. An alias is
//! accepted by `CONFIG GET`, `CONFIG SET` and configuration files. A directive that is not
//! implemented is marked `without_effect`, and setting it logs a warning. The doc comment of a
//! directive is its text in the man page, and its first sentence appears in shell completions.

use super::cell::{Bool, Enum, Flags, Int, Millis, Seconds, Size, Text};
use super::change_feeds::ChangeFeeds;
use super::check;
use super::database_limits::DatabaseLimits;
use super::directive::{
    Bound, Cell, Declaration, Directive, addresses, choice, flags, int, memory, memory_or_none,
    memory_or_percent, octal, size, special, text, text_or, yes_no,
};
use super::enums::*;
use super::load::GROUP_DIRECTIVES;
use super::set::Runtime;
use super::special::{
    Bind, Dir, Distance, ErrorRate, KeyspaceEventClasses, OomScoreAdjValues, OutputBufferLimits,
    Percentiles, RdmaBind, ReplicaOf, SavePoints, SlotStatsEnabled,
};

const KB: i64 = 1 << 10;
const MB: i64 = 1 << 20;
const INT_MIN: i64 = i32::MIN as i64;
const INT_MAX: i64 = i32::MAX as i64;
const UINT_MAX: i64 = u32::MAX as i64;

macro_rules! directives {
    ($($(#[doc = $summary:literal])* $field:ident: $cell:ty = $declaration:expr),+ $(,)?) => {
        /// The values of all directives, and the state that `CONFIG SET` and `CONFIG REWRITE` need.
        pub struct Config {
            $($(#[doc = $summary])* pub $field: $cell,)+
            pub(super) runtime: Runtime,
        }

        impl std::fmt::Debug for Config {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct("Config").finish_non_exhaustive()
            }
        }

        impl Default for Config {
            /// Creates a configuration with the default values.
            fn default() -> Self {
                $(let $field: Declaration<$cell> = $declaration;)+
                let config = Self {
                    $($field: <$cell as Cell>::new(&$field.spec),)+
                    runtime: Runtime::default(),
                };
                config.on_change(&["rdma-bind", "rdma-port"], |_| {
                    Err("No RDMA building support.".to_owned())
                });
                // The next start would fail with such a value.
                config.on_change(GROUP_DIRECTIVES, |config| {
                    config.group_problem().map_or(Ok(()), |problem| Err(problem.to_owned()))
                });
                config
            }
        }

        /// All directives, in alphabetical order.
        pub(super) static DIRECTIVES: &[&dyn Directive] = &[
            $(&Bound::<$cell> {
                declaration: $declaration,
                summary: &[$($summary),*],
                cell: |config| &config.$field,
            },)+
        ];
    };
}

directives! {
    /// Default Pub/Sub permissions of new users: all channels or none.
    acl_pubsub_default: Enum<AclPubsubDefault> =
        choice("acl-pubsub-default", AclPubsubDefault::ResetChannels),
    /// Selects a database at login if it is the only one that the user may access.
    acl_select_database: Bool = yes_no("acl-select-database", false),
    /// File from which ACL users are loaded and to which they are saved.
    aclfile: Text = text_or("aclfile", "").immutable(),
    /// Maximum number of entries in `ACL LOG`.
    acllog_max_len: Int = int("acllog-max-len", 128, 0, i64::MAX),
    /// Maximum CPU percentage for active defragmentation.
    active_defrag_cycle_max: Int<u64> = int("active-defrag-cycle-max", 25, 1, 99),
    /// Minimum CPU percentage for active defragmentation.
    active_defrag_cycle_min: Int<u64> = int("active-defrag-cycle-min", 1, 1, 99),
    /// Maximum duration of a defragmentation time slice, in microseconds. Capped at 100.
    active_defrag_cycle_us: Int = int("active-defrag-cycle-us", 500, 0, 100000),
    /// Minimum amount of fragmented memory that starts defragmentation.
    active_defrag_ignore_bytes: Int<u64> =
        memory("active-defrag-ignore-bytes", 3 * MB, 1, i64::MAX),
    /// Maximum number of allocations that a defragmentation step examines. Capped at 64.
    active_defrag_max_scan_fields: Int = int("active-defrag-max-scan-fields", 1000, 1, i64::MAX),
    /// Fragmentation percentage at which defragmentation starts.
    active_defrag_threshold_lower: Int<u64> = int("active-defrag-threshold-lower", 5, 0, 1000),
    /// Fragmentation percentage at which defragmentation uses its maximum CPU.
    active_defrag_threshold_upper: Int<u64> = int("active-defrag-threshold-upper", 20, 0, 1000),
    /// Effort spent on deleting expired keys in the background. Higher values use more CPU.
    active_expire_effort: Int = int("active-expire-effort", 1, 1, 10),
    /// Enables active memory defragmentation.
    activedefrag: Bool = yes_no("activedefrag", true),
    /// Enables rehashing of hash tables during idle time.
    activerehashing: Bool = yes_no("activerehashing", true).without_effect(),
    // The next three directives are specific to Tsubame.
    /// Listen addresses for `admin-port`.
    admin_bind: Bind = addresses("admin-bind", ["127.0.0.1", "-::1"]).immutable(),
    /// HTTP port for health probes, metrics and the dashboard. 0 disables it.
    admin_port: Int<u16> = int("admin-port", 0, 0, 65535).immutable(),
    /// Serves the admin port over HTTPS, using the server certificate.
    admin_tls: Bool = yes_no("admin-tls", false).immutable(),
    /// Prints the startup logo even if the log is not a terminal.
    always_show_logo: Bool = yes_no("always-show-logo", false).immutable(),
    /// Keeps append-only files that are no longer needed.
    aof_disable_auto_gc: Bool = yes_no("aof-disable-auto-gc", false).hidden(),
    // From Redis 8.
    /// At startup, a corrupt tail of the append-only file that is shorter than this number of bytes
    /// is moved to a separate file. The writes in it are not loaded.
    aof_load_corrupt_tail_max_size: Int =
        int("aof-load-corrupt-tail-max-size", 0, 0, i64::MAX).hidden(),
    /// Loads a truncated append-only file up to its last complete command.
    aof_load_truncated: Bool = yes_no("aof-load-truncated", true),
    /// CPU affinity for append-only file rewrites.
    aof_rewrite_cpulist: Text =
        text("aof-rewrite-cpulist").alias("aof_rewrite_cpulist").immutable().without_effect(),
    /// Syncs the file incrementally during an append-only file rewrite, instead of once at the end.
    aof_rewrite_incremental_fsync: Bool = yes_no("aof-rewrite-incremental-fsync", true),
    /// Adds timestamps to the append-only file, for point-in-time recovery.
    aof_timestamp_enabled: Bool = yes_no("aof-timestamp-enabled", false),
    /// Writes the base of the append-only file in RDB format, which is smaller and loads faster.
    aof_use_rdb_preamble: Bool = yes_no("aof-use-rdb-preamble", true),
    /// Directory of the append-only files, relative to `dir`.
    appenddirname: Text =
        text_or("appenddirname", "appendonlydir").immutable().check(check::appenddirname),
    /// Name prefix of the append-only files.
    appendfilename: Text =
        text_or("appendfilename", "appendonly.aof").immutable().check(check::appendfilename),
    /// When the append-only file is synced to disk. `always` syncs before replying, `everysec` once
    /// per second, and `no` leaves it to the operating system.
    appendfsync: Enum<AppendFsync> = choice("appendfsync", AppendFsync::EverySec),
    /// Enables the append-only file, which logs every write and is replayed at startup.
    appendonly: Bool = yes_no("appendonly", false).deny_loading(),
    // From Redis 8.
    /// Number of elements in a slice of an array.
    array_slice_size: Int = int("array-slice-size", 4096, 256, 65536).hidden().without_effect(),
    // From Redis 8.
    /// A sparse array slice with more elements than this becomes dense.
    array_sparse_kmax: Int = int("array-sparse-kmax", 10, 0, 256).hidden().without_effect(),
    // From Redis 8.
    /// A dense array slice with fewer elements than this becomes sparse.
    array_sparse_kmin: Int = int("array-sparse-kmin", 5, 0, 256).hidden().without_effect(),
    /// Minimum size of the append-only file for an automatic rewrite.
    auto_aof_rewrite_min_size: Int<u64> = memory("auto-aof-rewrite-min-size", 64 * MB, 0, i64::MAX),
    /// Growth of the append-only file, in percent, that triggers a rewrite. 0 disables automatic
    /// rewrites.
    auto_aof_rewrite_percentage: Int<u64> = int("auto-aof-rewrite-percentage", 100, 0, INT_MAX),
    /// Availability zone reported to clients, so that they can prefer nearby servers. The name may
    /// be any text without control characters.
    availability_zone: Text = text_or("availability-zone", "").check(check::single_line),
    // Specific to Tsubame.
    /// Memory for the log that has not been uploaded to `backup-url`. Beyond it, the backup has a
    /// gap until the next snapshot.
    backup_buffer_limit: Int<u64> = memory("backup-buffer-limit", 256 * MB, MB, i64::MAX),
    // Specific to Tsubame.
    /// Seconds for which the continuous backup can be restored. 0 keeps it forever.
    backup_retention: Int<Seconds> = int("backup-retention", 7 * 86400, 0, INT_MAX),
    // From Redis 8.10.
    /// Seconds for which the files of `BACKUP` are kept. 0 keeps them forever.
    backup_sealed_ttl: Int = int("backup-sealed-ttl", 0, 0, i64::MAX).hidden().without_effect(),
    // Specific to Tsubame.
    /// Seconds between the snapshots of the continuous backup.
    backup_snapshot_interval: Int<Seconds> = int("backup-snapshot-interval", 6 * 3600, 1, INT_MAX),
    // Specific to Tsubame.
    /// Where a primary continuously uploads snapshots and its log: `s3://BUCKET/PREFIX` or
    /// `file:///DIRECTORY`.
    backup_url: Text = text("backup-url").protected().check(check::backup_url),
    // From Redis 8.10.
    /// Directory of the files of `BACKUP`, relative to `dir`.
    backupdirname: Text =
        text_or("backupdirname", "backupdir").immutable().hidden().without_effect(),
    // From Redis 8.
    /// Error rate of a Bloom filter that is created implicitly.
    bf_error_rate: ErrorRate = special("bf-error-rate"),
    // From Redis 8.
    /// Default growth factor of a Bloom filter. 0 creates filters that do not grow.
    bf_expansion_factor: Int<u32> = int("bf-expansion-factor", 2, 0, 32768),
    // From Redis 8.
    /// Capacity of a Bloom filter that is created implicitly.
    bf_initial_size: Int<u64> = int("bf-initial-size", 100, 1, 1 << 30),
    /// CPU affinity for background saves.
    bgsave_cpulist: Text = text("bgsave-cpulist").alias("bgsave_cpulist").immutable().without_effect(),
    /// Addresses to listen on. An address prefixed with `-` is skipped if it is unavailable.
    bind: Bind = addresses("bind", ["*", "-::*"]),
    /// Local address for outgoing connections to other servers.
    bind_source_addr: Text = text("bind-source-addr"),
    /// CPU affinity for background threads.
    bio_cpulist: Text = text("bio-cpulist").alias("bio_cpulist").immutable(),
    // From Redis 8.12.
    /// Stores new bitmaps in a compressed type instead of strings.
    bitmap_default_roaring: Bool =
        yes_no("bitmap-default-roaring", false).hidden().without_effect(),
    /// Milliseconds that a script may run before waiting clients receive a `BUSY` error.
    busy_reply_threshold: Int =
        int("busy-reply-threshold", 5000, 0, i64::MAX).alias("lua-time-limit"),
    // From Redis 8.
    /// Default number of items per bucket of a cuckoo filter.
    cf_bucket_size: Int<u8> = int("cf-bucket-size", 2, 1, 255),
    // From Redis 8.
    /// Default growth factor of a cuckoo filter. 0 creates filters that do not grow.
    cf_expansion_factor: Int<u16> = int("cf-expansion-factor", 1, 0, 32768),
    // From Redis 8.
    /// Capacity of a cuckoo filter that is created implicitly.
    cf_initial_size: Int = int("cf-initial-size", 1024, 2, 1 << 30),
    // From Redis 8.
    /// Number of sub-filters at which a cuckoo filter refuses new items.
    cf_max_expansions: Int<usize> = int("cf-max-expansions", 32, 1, 65536),
    // From Redis 8.
    /// Default number of evictions after which an insertion grows a cuckoo filter.
    cf_max_iterations: Int<u16> = int("cf-max-iterations", 20, 1, 65535),
    /// Appends the changes of keys, with their values, to a stream, for example
    /// `carts:gone db=0 match=cart:* events=expired,evicted`. The first word is the key of the
    /// stream, which `maxlen=` and `maxbytes=` trim. `values=` is `auto`, `whole`, `changed` or
    /// `none`. Repeat the directive for each feed, or separate them with semicolons.
    change_feed: ChangeFeeds = special("change-feed").multi().additive(),
    /// Output buffer limits per client class. A client is disconnected when it exceeds the first
    /// size, or stays above the second size for the given number of seconds.
    client_output_buffer_limit: OutputBufferLimits = special("client-output-buffer-limit").multi(),
    /// Maximum amount of unprocessed input per client.
    client_query_buffer_limit: Int = memory("client-query-buffer-limit", 1024 * MB, MB, i64::MAX),
    /// Allows sharded Pub/Sub while the cluster is down.
    cluster_allow_pubsubshard_when_down: Bool = yes_no("cluster-allow-pubsubshard-when-down", true),
    /// Allows this node to serve reads while the cluster is down.
    cluster_allow_reads_when_down: Bool = yes_no("cluster-allow-reads-when-down", false),
    /// Allows a replica to migrate automatically to a primary that has no replicas.
    cluster_allow_replica_migration: Bool = yes_no("cluster-allow-replica-migration", true),
    /// Cluster bus port announced to other nodes.
    cluster_announce_bus_port: Int = int("cluster-announce-bus-port", 0, 0, 65535),
    /// IPv4 address announced to clients.
    cluster_announce_client_ipv4: Text = text("cluster-announce-client-ipv4").check(check::ipv4),
    /// IPv6 address announced to clients.
    cluster_announce_client_ipv6: Text = text("cluster-announce-client-ipv6").check(check::ipv6),
    /// Port announced to clients.
    cluster_announce_client_port: Int = int("cluster-announce-client-port", 0, 0, 65535),
    /// TLS port announced to clients.
    cluster_announce_client_tls_port: Int = int("cluster-announce-client-tls-port", 0, 0, 65535),
    /// Host name announced for this node. Clients can be redirected to it, and other nodes resolve
    /// it when the known address is unreachable.
    cluster_announce_hostname: Text = text("cluster-announce-hostname").check(check::hostname),
    /// Human-readable name of this node, used in logs.
    cluster_announce_human_nodename: Text =
        text("cluster-announce-human-nodename").check(check::nodename),
    /// IP address announced to other nodes and to clients.
    cluster_announce_ip: Text = text("cluster-announce-ip").check(check::announce_ip),
    /// Port announced to other nodes and to clients.
    cluster_announce_port: Int = int("cluster-announce-port", 0, 0, 65535),
    /// TLS port announced to other nodes and to clients.
    cluster_announce_tls_port: Int = int("cluster-announce-tls-port", 0, 0, 65535),
    /// Seconds for which a node removed with `CLUSTER FORGET` cannot be added again.
    cluster_blacklist_ttl: Int = int("cluster-blacklist-ttl", 60, i64::MIN, i64::MAX),
    /// Sends keyspace notifications to the subscribers of all nodes of a cluster. Replicas then emit
    /// none of their own.
    cluster_broadcast_keyspace_events: Bool = yes_no("cluster-broadcast-keyspace-events", false),
    // The next three directives are specific to Tsubame.
    /// Rejects cluster bus peers that lack `cluster-bus-secret`, or else the password. Use `no` only
    /// while adding the secret to a running cluster, or while downgrading one.
    cluster_bus_auth_required: Bool = yes_no("cluster-bus-auth-required", true),
    /// A second secret that the cluster bus accepts while `cluster-bus-secret` is rotated.
    cluster_bus_previous_secret: Text = text("cluster-bus-previous-secret").sensitive(),
    /// Shared secret that authenticates nodes on the cluster bus, in place of the password. Leave
    /// it unset in a cluster that has Valkey or Redis nodes.
    cluster_bus_secret: Text = text("cluster-bus-secret").sensitive(),
    // From Redis 8.
    /// Percentage of commands that are checked for compatibility with cluster mode.
    cluster_compatibility_sample_ratio: Int =
        int("cluster-compatibility-sample-ratio", 0, 0, 100).hidden().without_effect(),
    /// File in which this node saves the cluster state. It is written by the server.
    cluster_config_file: Text =
        text_or("cluster-config-file", "nodes.conf").immutable().check(check::cluster_config_file),
    /// What happens if `cluster-config-file` cannot be saved. With `sync` the server exits, and
    /// with `best-effort` it continues.
    cluster_config_save_behavior: Enum<ConfigSaveBehavior> =
        choice("cluster-config-save-behavior", ConfigSaveBehavior::Sync),
    // Specific to Tsubame.
    /// The mode of a new cluster. With `strong`, reads and writes are linearizable. With `async`,
    /// `cluster-wait-for-replicas` applies. Use `CLUSTER CONSISTENCY` to change the mode of an
    /// existing cluster.
    cluster_consistency: Enum<ClusterConsistency> =
        choice("cluster-consistency", ClusterConsistency::Async).immutable(),
    // Specific to Tsubame.
    /// With strong consistency, the initial number of in-sync nodes, including the primary, that a
    /// shard needs to accept writes. Use `CLUSTER CONSISTENCY COPIES` to change it later.
    cluster_copies_min: Int<usize> = int("cluster-copies-min", 2, 1, 16).immutable(),
    /// Number of databases in cluster mode. At most 65,535 are available.
    cluster_databases: Int = int("cluster-databases", 1, 1, INT_MAX).immutable(),
    /// Enables cluster mode.
    cluster_enabled: Bool = yes_no("cluster-enabled", false).immutable(),
    // Specific to Tsubame.
    /// Makes this node use its own users although the cluster shares others. This allows the
    /// recovery from a lost password.
    cluster_ignore_shared_users: Bool = yes_no("cluster-ignore-shared-users", false).immutable(),
    // Specific to Tsubame.
    /// A node of the cluster to join at startup, as `HOST:PORT` or `HOST:PORT@BUSPORT`. Ignored if
    /// this node has slots or knows other nodes.
    cluster_join: Text = text("cluster-join").check(check::join_address).immutable(),
    /// Maximum send buffer of a cluster bus link, above which the link is closed. 0 means no limit.
    cluster_link_sendbuf_limit: Size = size("cluster-link-sendbuf-limit", 0),
    /// Timeout for `CLUSTER FAILOVER`, in milliseconds.
    cluster_manual_failover_timeout: Int<Millis> =
        int("cluster-manual-failover-timeout", 5000, 1, INT_MAX),
    /// Percentage of the nodes that are included in each gossip message.
    cluster_message_gossip_perc: Int<u32> = int("cluster-message-gossip-perc", 10, 1, 100).hidden(),
    /// Minimum number of replicas that a primary keeps when one migrates to another primary.
    cluster_migration_barrier: Int<usize> = int("cluster-migration-barrier", 1, 0, INT_MAX),
    /// Milliseconds after which an unreachable node is considered failing. Values below 300 act as
    /// 300.
    cluster_node_timeout: Int = int("cluster-node-timeout", 15000, 0, i64::MAX),
    /// Milliseconds between pings to a node. 0 means half of `cluster-node-timeout`.
    cluster_ping_interval: Int<Millis> = int("cluster-ping-interval", 0, 0, i64::MAX).hidden(),
    /// Port of the cluster bus. 0 means the client port plus 10000.
    cluster_port: Int = int("cluster-port", 0, 0, 65535).immutable(),
    /// How redirections identify a node. `unknown-endpoint` tells clients to reuse the host that
    /// they connected to.
    cluster_preferred_endpoint_type: Enum<EndpointType> =
        choice("cluster-preferred-endpoint-type", EndpointType::Ip),
    /// Prevents the promotion of this replica unless an operator names it. Writes do not wait for
    /// it. `if-empty` prevents it only until the replica has synchronized after its start.
    cluster_replica_no_failover: Enum<NoFailover> =
        choice("cluster-replica-no-failover", NoFailover::No).alias("cluster-slave-no-failover"),
    // From Valkey 9.2.
    /// Breaks a tie between replicas with the same offset in a failover. Lower numbers are
    /// preferred.
    cluster_replica_priority: Int =
        int("cluster-replica-priority", 0, 0, INT_MAX).hidden().without_effect(),
    /// Number of node timeouts without contact to its primary after which a replica no longer fails
    /// over. 0 disables the check.
    cluster_replica_validity_factor: Int<u64> =
        int("cluster-replica-validity-factor", 10, 0, INT_MAX)
            .alias("cluster-slave-validity-factor"),
    /// Stops serving requests while any slot is not covered by a node.
    cluster_require_full_coverage: Bool = yes_no("cluster-require-full-coverage", true),
    // From Redis 8.
    /// Replication lag below which a slot migration pauses writes and transfers the slots.
    cluster_slot_migration_handoff_max_lag_bytes: Int =
        memory("cluster-slot-migration-handoff-max-lag-bytes", MB, 0, i64::MAX)
            .hidden()
            .without_effect(),
    /// Number of finished slot migrations to keep in the history.
    cluster_slot_migration_log_max_len: Int =
        int("cluster-slot-migration-log-max-len", 1000, 0, i64::MAX),
    // From Redis 8.
    /// Number of finished slot migrations to keep.
    cluster_slot_migration_max_archived_tasks: Int =
        int("cluster-slot-migration-max-archived-tasks", 32, 1, INT_MAX).hidden().without_effect(),
    // From Redis 8.
    /// Milliseconds that the target of a slot migration may take to catch up.
    cluster_slot_migration_sync_buffer_drain_timeout: Int =
        int("cluster-slot-migration-sync-buffer-drain-timeout", 60000, 0, i64::MAX)
            .hidden()
            .without_effect(),
    // From Redis 8.
    /// Milliseconds for which a slot migration may pause writes.
    cluster_slot_migration_write_pause_timeout: Int =
        int("cluster-slot-migration-write-pause-timeout", 10000, 0, i64::MAX)
            .hidden()
            .without_effect(),
    /// Enables per-slot statistics of CPU time and network traffic.
    cluster_slot_stats_enabled: SlotStatsEnabled =
        special("cluster-slot-stats-enabled").multi().partly_without_effect(SlotStatsEnabled::ignored),
    // Specific to Tsubame.
    /// Makes a primary reply to a write only after its in-sync replicas have received it. With
    /// `no`, replication is asynchronous as in Redis, and a failover can lose acknowledged writes.
    cluster_wait_for_replicas: Bool = yes_no("cluster-wait-for-replicas", true),
    /// Execution time in microseconds at which a command is added to the slow log. -1 disables the
    /// log.
    commandlog_execution_slower_than: Int =
        int("commandlog-execution-slower-than", 10000, -1, i64::MAX)
            .in_redis("slowlog-log-slower-than"),
    /// Maximum number of entries in the log of large replies.
    commandlog_large_reply_max_len: Int<usize> =
        int("commandlog-large-reply-max-len", 128, 0, i64::MAX),
    /// Maximum number of entries in the log of large requests.
    commandlog_large_request_max_len: Int<usize> =
        int("commandlog-large-request-max-len", 128, 0, i64::MAX),
    /// Reply size in bytes at which a command is logged. -1 disables the log.
    commandlog_reply_larger_than: Int =
        int("commandlog-reply-larger-than", MB, -1, i64::MAX).accepting_units(),
    /// Request size in bytes at which a command is logged. -1 disables the log.
    commandlog_request_larger_than: Int =
        int("commandlog-request-larger-than", MB, -1, i64::MAX).accepting_units(),
    /// Maximum number of entries in the slow log.
    commandlog_slow_execution_max_len: Int<usize> =
        int("commandlog-slow-execution-max-len", 128, 0, i64::MAX).in_redis("slowlog-max-len"),
    // Specific to Tsubame.
    /// Moves connections between worker threads, to use only as many as the load needs and to avoid
    /// lock contention. With `no`, connections are spread over all of them.
    connection_migration: Bool = yes_no("connection-migration", true),
    /// For tests: makes every value compact after each write, however small the saving.
    compact_all: Bool = yes_no("compact-all", false).hidden().immutable(),
    /// Writes a crash report to the log.
    crash_log_enabled: Bool = yes_no("crash-log-enabled", true),
    /// Runs a memory test after a crash.
    crash_memcheck_enabled: Bool = yes_no("crash-memcheck-enabled", true).without_effect(),
    /// Runs the server in the background as a daemon.
    daemonize: Bool = yes_no("daemonize", false).immutable(),
    /// Limits of one database, for example `1 evict all maxmemory 512mb rate 20000`. `evict` is
    /// `none`, `volatile` or `all`, and overrides which keys `maxmemory-policy` may evict.
    /// `maxmemory` limits the memory of its keys, and `rate` its commands per second. Repeat the
    /// directive for each database, or separate them with commas.
    database_limits: DatabaseLimits = special("database-limits").multi().additive(),
    /// Number of databases. At most 65,535 are available.
    databases: Int = int("databases", 16, 1, INT_MAX).immutable(),
    /// Name of the RDB snapshot file in `dir`.
    dbfilename: Text = text_or("dbfilename", "dump.rdb").protected().check(check::dbfilename),
    /// Text to include in crash reports.
    debug_context: Text = text_or("debug-context", "").hidden().without_effect(),
    /// Working directory for snapshots, append-only files and the cluster configuration.
    dir: Dir = special("dir").protected().deny_loading(),
    /// Disables transparent huge pages for the process. Use `huge-pages` instead.
    disable_thp: Bool = yes_no("disable-thp", true).immutable().without_effect(),
    /// Uses a separate connection for the snapshot of a full sync.
    dual_channel_replication_enabled: Bool = yes_no("dual-channel-replication-enabled", false).without_effect(),
    // From Redis 8.
    /// Raises `hz` with the number of clients.
    dynamic_hz: Bool = yes_no("dynamic-hz", true).hidden().without_effect(),
    /// Enables expensive internal assertions.
    enable_debug_assert: Bool = yes_no("enable-debug-assert", false).immutable().hidden().without_effect(),
    /// Allows the `DEBUG` command. `local` allows it only for local connections.
    enable_debug_command: Enum<ProtectedAction> =
        choice("enable-debug-command", ProtectedAction::No).immutable(),
    /// Allows the `MODULE` command. `local` allows it only for local connections.
    enable_module_command: Enum<ProtectedAction> =
        choice("enable-module-command", ProtectedAction::No).immutable(),
    /// Allows `CONFIG SET` to change protected directives such as `dir`. `local` allows it only for
    /// local connections.
    enable_protected_configs: Enum<ProtectedAction> =
        choice("enable-protected-configs", ProtectedAction::No).immutable(),
    /// With `yes`, the server presents itself as Redis 8.8 and has its replies and error messages.
    /// With `no`, it presents itself as Valkey 9.1.
    extended_redis_compatibility: Bool = yes_no("extended-redis-compatibility", true),
    // From Valkey 9.2.
    /// Allows snapshots without a fork. Tsubame never forks.
    forkless_infrastructure_enabled: Bool =
        yes_no("forkless-infrastructure-enabled", false).immutable().hidden().without_effect(),
    // From Valkey 9.2.
    /// Whether a background save forks. Tsubame never forks.
    forkless_policy: Enum<ForklessPolicy> =
        choice("forkless-policy", ForklessPolicy::RequireFork).hidden().without_effect(),
    // The next three directives are specific to Tsubame.
    /// The mode of a new replication group. With `async`, the primary replies before its replicas
    /// have a write. Use `tsubame cluster consistency` to change the mode of an existing group.
    group_consistency: Enum<ClusterConsistency> =
        choice("group-consistency", ClusterConsistency::Strong).immutable(),
    /// The nodes of the replication group, including this one, as `HOST:PORT` or
    /// `HOST:PORT@BUSPORT` with commas between them. Used only until this node has joined.
    group_members: Text = text("group-members").check(check::group_members).immutable(),
    /// Makes this server a member of a replication group. Sentinel clients ask for this name.
    group_name: Text = text("group-name").check(check::group_name).immutable(),
    /// Maximum number of fields in a hash with the compact listpack encoding.
    hash_max_listpack_entries: Int<usize> =
        int("hash-max-listpack-entries", 512, 0, i64::MAX).alias("hash-max-ziplist-entries"),
    /// Maximum length of a field or value in a hash with the compact listpack encoding.
    hash_max_listpack_value: Int<usize> =
        memory("hash-max-listpack-value", 64, 0, i64::MAX).alias("hash-max-ziplist-value"),
    // From Redis 8.10.
    /// Maximum number of fields in a hash that a write converts to a template.
    hash_max_template_entries: Int =
        int("hash-max-template-entries", 0, 0, i64::MAX).hidden().without_effect(),
    // From Redis 8.10.
    /// Minimum number of fields in a hash that a write converts to a template.
    hash_min_template_entries: Int =
        int("hash-min-template-entries", 0, 0, i64::MAX).hidden().without_effect(),
    // From Redis 8.10.
    /// Maximum number of fields in a hash that a load converts to a template.
    hash_rdb_load_max_template_entries: Int =
        int("hash-rdb-load-max-template-entries", 0, 0, i64::MAX).hidden().without_effect(),
    // From Redis 8.10.
    /// Minimum number of fields in a hash that a load converts to a template.
    hash_rdb_load_min_template_entries: Int =
        int("hash-rdb-load-min-template-entries", 0, 0, i64::MAX).hidden().without_effect(),
    // From Redis 8.10.
    /// Minimum number of hashes for which a load keeps a template.
    hash_rdb_load_template_disassembly_threshold: Int =
        int("hash-rdb-load-template-disassembly-threshold", 0, 0, i64::MAX)
            .hidden()
            .without_effect(),
    /// Seed of the hash function, random by default. A `SCAN` cursor is valid on all servers that
    /// have the same seed.
    hash_seed: Text = text("hash-seed").immutable().check(check::hash_seed),
    /// Keeps keys and values out of the log.
    hide_user_data_from_log: Bool = yes_no("hide-user-data-from-log", true),
    /// Maximum size of a HyperLogLog with the sparse encoding.
    hll_sparse_max_bytes: Int = memory("hll-sparse-max-bytes", 3000, 0, i64::MAX),
    // From Valkey 9.2.
    /// Percentage of accesses that the detection of hot keys samples.
    hotkeys_sampling_percentage: Int =
        int("hotkeys-sampling-percentage", 1, 1, 100).hidden().without_effect(),
    // From Valkey 9.2.
    /// Number of hot keys to track continuously. 0 tracks none.
    hotkeys_top_k: Int = int("hotkeys-top-k", 0, 0, 1000).hidden().without_effect(),
    // From Valkey 9.2.
    /// Seconds that a report of hot keys covers.
    hotkeys_window_seconds: Int =
        int("hotkeys-window-seconds", 1, 1, 300).hidden().without_effect(),
    // Specific to Tsubame. Valkey's `disable-thp` concerns forks, which this server does not use.
    /// Uses transparent huge pages for the dataset if the kernel allows them.
    huge_pages: Bool = yes_no("huge-pages", true).immutable(),
    /// Frequency of periodic background tasks, in runs per second. It triples while a nearly full
    /// server receives a quarter of its memory limit per second.
    hz: Int = int("hz", 10, 0, INT_MAX),
    /// System warnings that should not prevent startup.
    ignore_warnings: Text = text_or("ignore-warnings", "").without_effect(),
    /// Keeps expired keys while data is imported from another server.
    import_mode: Bool = yes_no("import-mode", false),
    /// Number of I/O threads in Valkey. Use `threads` instead.
    io_threads: Int = int("io-threads", 1, 1, 256).without_effect(),
    /// Keeps the I/O threads active regardless of the load.
    io_threads_always_active: Bool = yes_no("io-threads-always-active", false).hidden().without_effect(),
    /// Enables the jemalloc background thread, which returns unused memory.
    jemalloc_bg_thread: Bool = yes_no("jemalloc-bg-thread", true).without_effect(),
    // From Redis 8.12.
    /// Lets JSON commands create the missing parents of a path. Tsubame refuses `yes`.
    json_auto_create_deep_paths: Text =
        text_or("json-auto-create-deep-paths", "no").immutable().check(check::deep_paths).hidden().without_effect(),
    // From Redis 8.12.
    /// Limits the nesting of loaded JSON documents to 128 levels.
    json_legacy_rdb_depth_limit: Bool =
        yes_no("json-legacy-rdb-depth-limit", false).hidden().without_effect(),
    /// Delay in microseconds after loading each key, for tests.
    key_load_delay: Int = int("key-load-delay", 0, INT_MIN, INT_MAX).hidden(),
    // From Redis 8.
    /// Enables histograms of memory usage per key.
    key_memory_histograms: Bool = yes_no("key-memory-histograms", false).hidden().without_effect(),
    /// Minimum duration in milliseconds of the events that `LATENCY` records. 0 disables the
    /// latency monitor.
    latency_monitor_threshold: Int = int("latency-monitor-threshold", 0, 0, i64::MAX),
    /// Enables per-command latency histograms.
    latency_tracking: Bool = yes_no("latency-tracking", true),
    /// Latency percentiles shown by `INFO latencystats`.
    latency_tracking_info_percentiles: Percentiles =
        special("latency-tracking-info-percentiles").multi(),
    // From Redis 8.
    /// Lets `SCAN` and `RANDOMKEY` delete expired keys inside a transaction or script.
    lazyexpire_nested_arbitrary_keys: Bool =
        yes_no("lazyexpire-nested-arbitrary-keys", true).hidden().without_effect(),
    /// Frees evicted values in the background.
    lazyfree_lazy_eviction: Bool = yes_no("lazyfree-lazy-eviction", true),
    /// Frees expired values in the background.
    lazyfree_lazy_expire: Bool = yes_no("lazyfree-lazy-expire", true),
    /// Frees overwritten values in the background.
    lazyfree_lazy_server_del: Bool = yes_no("lazyfree-lazy-server-del", true).without_effect(),
    /// Makes `DEL` free values in the background, like `UNLINK`.
    lazyfree_lazy_user_del: Bool = yes_no("lazyfree-lazy-user-del", true).without_effect(),
    /// Makes `FLUSHALL` and `FLUSHDB` asynchronous by default.
    lazyfree_lazy_user_flush: Bool = yes_no("lazyfree-lazy-user-flush", true),
    /// Minutes without an access after which the LFU counter of a key is decremented.
    lfu_decay_time: Int = int("lfu-decay-time", 1, 0, INT_MAX),
    /// Logarithmic factor of the LFU counter. Higher values make it grow more slowly.
    lfu_log_factor: Int = int("lfu-log-factor", 10, 0, INT_MAX),
    /// Number of uncompressed nodes at each end of a list. With 0, only long runs of integers are
    /// compressed. A list keeps the value that applied when it outgrew a single node.
    list_compress_depth: Int<usize> = int("list-compress-depth", 0, 0, INT_MAX),
    /// Maximum size of a list node. A positive value is a number of elements, and -1 to -5 select 4
    /// to 64 KB.
    list_max_listpack_size: Int =
        int("list-max-listpack-size", -2, INT_MIN, INT_MAX).alias("list-max-ziplist-size"),
    /// Bytes to load between checks for client requests.
    loading_process_events_interval_bytes: Int =
        int("loading-process-events-interval-bytes", 2 * MB, 1024, INT_MAX).hidden().without_effect(),
    /// Locale that `SORT ALPHA` uses for comparisons. Only the C locale is implemented.
    locale_collate: Text =
        text_or("locale-collate", "").check(check::locale).partly_without_effect(check::ignored_locale),
    /// Format of log lines.
    log_format: Enum<LogFormat> = choice("log-format", LogFormat::Legacy),
    /// Format of log timestamps.
    log_timestamp_format: Enum<LogTimestampFormat> =
        choice("log-timestamp-format", LogTimestampFormat::Legacy),
    /// Path of the log file. An empty value logs to standard output.
    logfile: Text = text_or("logfile", "").immutable(),
    /// Minimum level of logged messages.
    loglevel: Enum<LogLevel> = choice("loglevel", LogLevel::Notice),
    // From Redis 8.
    /// Number of pipelined commands to parse ahead.
    lookahead: Int = int("lookahead", 16, 1, INT_MAX).hidden().without_effect(),
    /// Exposes insecure Lua functions to scripts.
    lua_enable_insecure_api: Bool =
        yes_no("lua-enable-insecure-api", false)
            .in_redis("lua-enable-deprecated-api")
            .hidden()
            .protected(),
    /// Maximum number of connections accepted per event loop iteration.
    max_new_connections_per_cycle: Int = int("max-new-connections-per-cycle", 10, 1, 1000),
    /// Maximum number of TLS connections accepted per event loop iteration.
    max_new_tls_connections_per_cycle: Int = int("max-new-tls-connections-per-cycle", 1, 1, 1000),
    /// Maximum number of connected clients.
    maxclients: Int = int("maxclients", 10000, 1, UINT_MAX),
    // From Valkey 9.2.
    /// Part of `maxclients` that only clients from `priority-subnets` may use.
    maxclients_reserved: Int = int("maxclients-reserved", 0, 0, UINT_MAX).hidden().without_effect(),
    /// Memory limit at which `maxmemory-policy` applies. 0 means no limit.
    maxmemory: Size = size("maxmemory", 0),
    /// Memory limit for all clients together, as a size or a percentage of `maxmemory`. 0 means no
    /// limit.
    maxmemory_clients: Int = memory_or_percent("maxmemory-clients", 0, -100, i64::MAX),
    /// How long eviction may run at a time. 100 evicts until memory usage is below the limit.
    maxmemory_eviction_tenacity: Int = int("maxmemory-eviction-tenacity", 10, 0, 100),
    /// How keys are selected for eviction at `maxmemory`. `allkeys-*` policies consider all keys,
    /// and `volatile-*` policies only keys with an expiry time. They evict the least recently used
    /// (`lru`), least frequently used (`lfu`) or least recently modified (`lrm`) key, a `random`
    /// key, or the key that expires next (`ttl`). `noeviction` rejects writes that need memory
    /// instead.
    maxmemory_policy: Enum<MaxmemoryPolicy> =
        choice("maxmemory-policy", MaxmemoryPolicy::NoEviction),
    /// Number of keys sampled for each eviction.
    maxmemory_samples: Int = int("maxmemory-samples", 5, 1, 64),
    // From Valkey 9.2.
    /// Memory limit for the scripts that `EVAL` has cached. 0 means no limit.
    maxmemory_scripts: Int =
        memory_or_percent("maxmemory-scripts", 0, -100, i64::MAX).hidden().without_effect(),
    /// Minimum number of I/O threads for zero-copy replies.
    min_io_threads_avoid_copy_reply: Int =
        int("min-io-threads-avoid-copy-reply", 7, 0, INT_MAX).hidden().without_effect(),
    /// Maximum seconds since the last acknowledgement for a replica to count towards
    /// `min-replicas-to-write`.
    min_replicas_max_lag: Int =
        int("min-replicas-max-lag", 10, 0, INT_MAX).alias("min-slaves-max-lag"),
    /// Minimum number of healthy replicas required to accept writes.
    min_replicas_to_write: Int =
        int("min-replicas-to-write", 0, 0, INT_MAX).alias("min-slaves-to-write"),
    /// Minimum string size for zero-copy replies.
    min_string_size_avoid_copy_reply: Int =
        int("min-string-size-avoid-copy-reply", 16 * KB, 0, INT_MAX).hidden().without_effect(),
    /// Minimum string size for zero-copy replies with I/O threads.
    min_string_size_avoid_copy_reply_threaded: Int =
        int("min-string-size-avoid-copy-reply-threaded", 64 * KB, 0, INT_MAX).hidden().without_effect(),
    /// Enables Multipath TCP for client connections.
    mptcp: Bool = yes_no("mptcp", false).immutable().without_effect(),
    /// Suspends syncing of the append-only file during a background save or rewrite.
    no_appendfsync_on_rewrite: Bool = yes_no("no-appendfsync-on-rewrite", false),
    /// Keyspace notifications to publish. Combine `K` or `E` with the letters of the event classes,
    /// or with `A` for most classes.
    notify_keyspace_events: KeyspaceEventClasses =
        special("notify-keyspace-events"),
    /// Adjusts the score of the process for the kernel's OOM killer.
    oom_score_adj: Enum<OomScoreAdj> = choice("oom-score-adj", OomScoreAdj::No),
    /// OOM score adjustments for a primary, a replica and a background process.
    oom_score_adj_values: OomScoreAdjValues = special("oom-score-adj-values").multi(),
    /// File to which the process ID is written.
    pidfile: Text = text("pidfile").immutable(),
    /// TCP port for clients. 0 disables it.
    port: Int = int("port", 6379, 0, 65535),
    /// Number of commands whose keys are prefetched together.
    prefetch_batch_max_size: Int = int("prefetch-batch-max-size", 16, 0, 128).without_effect(),
    // From Redis 8.10.
    /// File to load at startup instead of the usual ones. Tsubame refuses any but the empty value.
    preload_file: Text =
        text("preload-file").immutable().check(check::preload_file).hidden().without_effect(),
    /// Password with which a replica authenticates to its primary.
    primaryauth: Text = text("primaryauth").in_redis("masterauth").sensitive(),
    /// User name with which a replica authenticates to its primary.
    primaryuser: Text = text("primaryuser").in_redis("masteruser").sensitive(),
    // From Valkey 9.2.
    /// Microseconds between checks for cluster and replication traffic while clients are served.
    priority_preemptive_poll_interval_us: Int =
        int("priority-preemptive-poll-interval-us", 2000, 0, INT_MAX).hidden().without_effect(),
    // From Valkey 9.2.
    /// Networks whose clients may use `maxclients-reserved`.
    priority_subnets: Text = text("priority-subnets").hidden().without_effect(),
    /// Template for the process title shown by `ps`.
    proc_title_template: Text =
        text_or("proc-title-template", "{title} {listen-addr} {server-mode}")
            .check(check::proc_title_template),
    /// Whether a read-only replica ignores a replicated write that conflicts with its data, or
    /// stops replicating.
    propagation_error_behavior: Enum<PropagationErrorBehavior> =
        choice("propagation-error-behavior", PropagationErrorBehavior::Ignore),
    /// Accepts only local connections while the default user has no password.
    protected_mode: Bool = yes_no("protected-mode", true),
    /// Maximum length of a string.
    proto_max_bulk_len: Int = memory("proto-max-bulk-len", 512 * MB, MB, i64::MAX),
    /// Deletes the RDB file received in a full sync on a replica without persistence.
    rdb_del_sync_files: Bool = yes_no("rdb-del-sync-files", false),
    // Specific to Tsubame.
    /// RDB format of files and `DUMP`. `auto` serves both Redis and Valkey if the data allows it,
    /// and otherwise follows `extended-redis-compatibility`. The other values are for Valkey 9,
    /// Redis 8.8, Redis 7.4, Redis 7.2 and Redis 7.0, respectively. With `native`, saves, restarts
    /// and full syncs are faster, but only Tsubame reads the files.
    rdb_format: Enum<RdbFormat> = choice("rdb-format", RdbFormat::Auto),
    /// Delay in microseconds after saving each key, for tests.
    rdb_key_save_delay: Int = int("rdb-key-save-delay", 0, INT_MIN, INT_MAX).hidden(),
    // Specific to Tsubame.
    /// Saves the compression dictionaries, so that the data takes the same memory after a load.
    rdb_save_dictionaries: Bool = yes_no("rdb-save-dictionaries", true),
    /// Syncs a snapshot incrementally instead of once at the end.
    rdb_save_incremental_fsync: Bool = yes_no("rdb-save-incremental-fsync", true),
    // Specific to Tsubame.
    /// Skips module data outside keys, such as search indexes, when loading a snapshot.
    rdb_skip_module_aux: Bool = yes_no("rdb-skip-module-aux", false),
    /// How snapshots and `RESTORE` payloads with an unknown RDB version are handled. `strict`
    /// rejects them, and `relaxed` accepts them if all their contents are supported. `auto` is
    /// `relaxed`, unless `extended-redis-compatibility` is `no`.
    rdb_version_check: Enum<RdbVersionCheck> = choice("rdb-version-check", RdbVersionCheck::Auto),
    /// Adds a checksum to snapshots.
    rdbchecksum: Bool = yes_no("rdbchecksum", true).immutable(),
    /// Compresses strings in snapshots. `lzf`, `lz4` and `zstd` act as `yes`.
    rdbcompression: Enum<RdbCompression> =
        choice("rdbcompression", RdbCompression::Yes).partly_without_effect(check::ignored_codec),
    /// Listen addresses for RDMA.
    rdma_bind: RdmaBind = special("rdma-bind").multi().without_effect(),
    /// Completion vector for RDMA.
    rdma_completion_vector: Int = int("rdma-completion-vector", -1, -1, 1024).immutable().without_effect(),
    /// Port for RDMA.
    rdma_port: Int = int("rdma-port", 0, 0, 65535).without_effect(),
    /// Receive buffer size of an RDMA connection.
    rdma_rx_size: Int = int("rdma-rx-size", MB, 64 * KB, 16 * MB).immutable().without_effect(),
    // Specific to Tsubame.
    /// Redis version that the server reports as `redis_version`. Clients use it to detect features.
    /// If empty, it is 8.8.0, or 7.2.4 with `extended-redis-compatibility no`.
    redis_version: Text =
        text_or("redis-version", "").immutable().check(check::redis_version),
    /// Size of the replication backlog, which lets a disconnected replica resume without a full
    /// sync.
    repl_backlog_size: Int<u64> = memory("repl-backlog-size", 10 * MB, 1, i64::MAX),
    /// Seconds without replicas after which the backlog is freed. 0 keeps it forever.
    repl_backlog_ttl: Int<Seconds> = int("repl-backlog-ttl", 3600, 0, i64::MAX),
    // Specific to Tsubame.
    /// Ends the full sync of a Redis or Valkey replica that lacks a type in the snapshot, before
    /// that replica deletes its data.
    repl_check_replica_types: Bool = yes_no("repl-check-replica-types", true),
    // From Valkey 9.2.
    /// Compresses the replication stream.
    repl_compression: Enum<ReplCompression> =
        choice("repl-compression", ReplCompression::No).hidden().without_effect(),
    /// Disables TCP_NODELAY on replica connections, to send fewer packets.
    repl_disable_tcp_nodelay: Bool = yes_no("repl-disable-tcp-nodelay", false).without_effect(),
    /// Whether a replica loads a full sync from a file or directly from the socket.
    repl_diskless_load: Enum<DisklessLoad> =
        choice("repl-diskless-load", DisklessLoad::Disabled).deny_loading(),
    /// Sends snapshots to replicas without writing them to disk.
    repl_diskless_sync: Bool = yes_no("repl-diskless-sync", true),
    /// Seconds to wait for more replicas before a diskless sync.
    repl_diskless_sync_delay: Int<Seconds> = int("repl-diskless-sync-delay", 5, 0, INT_MAX),
    /// Number of waiting replicas that starts a diskless sync before the delay ends. 0 always
    /// waits.
    repl_diskless_sync_max_replicas: Int<usize> =
        int("repl-diskless-sync-max-replicas", 0, 0, INT_MAX),
    /// Enables Multipath TCP for replication.
    repl_mptcp: Bool = yes_no("repl-mptcp", false).immutable().without_effect(),
    /// Seconds between pings to replicas.
    repl_ping_replica_period: Int<Seconds> =
        int("repl-ping-replica-period", 10, 1, INT_MAX).alias("repl-ping-slave-period"),
    // From Redis 8.
    /// Sends the snapshot of a full sync on a separate connection.
    repl_rdb_channel: Bool = yes_no("repl-rdb-channel", true).hidden().without_effect(),
    // From Valkey 9.2.
    /// Slows down writers while a replica falls behind.
    repl_throttling_enabled: Bool =
        yes_no("repl-throttling-enabled", false).hidden().without_effect(),
    /// Seconds without traffic after which a replication link is closed.
    repl_timeout: Int<Seconds> = int("repl-timeout", 60, 1, INT_MAX),
    // Specific to Tsubame.
    /// For `tsubame backup`: the server neither expires keys nor delivers change feeds, and makes
    /// no other write of its own.
    replay_only: Bool = yes_no("replay-only", false).hidden().immutable(),
    /// IP address that this replica announces to its primary.
    replica_announce_ip: Text =
        text("replica-announce-ip").alias("slave-announce-ip").check(check::single_line),
    /// Port that this replica announces to its primary.
    replica_announce_port: Int =
        int("replica-announce-port", 0, 0, 65535).alias("slave-announce-port"),
    /// Lets Sentinel report this replica to clients.
    replica_announced: Bool = yes_no("replica-announced", true),
    // From Redis 8.
    /// Maximum bytes of writes that a replica buffers while it loads a snapshot.
    replica_full_sync_buffer_limit: Int =
        memory("replica-full-sync-buffer-limit", 0, 0, i64::MAX).hidden().without_effect(),
    /// Lets a replica continue when it cannot write to disk.
    replica_ignore_disk_write_errors: Bool = yes_no("replica-ignore-disk-write-errors", false).without_effect(),
    /// Makes a replica ignore `maxmemory` and leave eviction to its primary.
    replica_ignore_maxmemory: Bool =
        yes_no("replica-ignore-maxmemory", true).alias("slave-ignore-maxmemory"),
    /// Frees the old data of a replica in the background during a full sync.
    replica_lazy_flush: Bool = yes_no("replica-lazy-flush", true).alias("slave-lazy-flush").without_effect(),
    // Specific to Tsubame.
    /// What a replica does with an unsupported command from its primary. `stop` halts replication
    /// before the command, `resync` requests a full sync, and `skip` ignores the command and loses
    /// its data. `skip` also allows loading an AOF with such a command.
    replica_on_unsupported_command: Enum<UnsupportedCommand> =
        choice("replica-on-unsupported-command", UnsupportedCommand::Stop),
    /// Priority for promotion by Sentinel, where lower numbers are preferred. 0 prevents promotion.
    replica_priority: Int = int("replica-priority", 100, 0, INT_MAX).alias("slave-priority"),
    /// Rejects writes from clients on a replica.
    replica_read_only: Bool = yes_no("replica-read-only", true).alias("slave-read-only"),
    /// Lets a replica serve reads while the link to its primary is down.
    replica_serve_stale_data: Bool =
        yes_no("replica-serve-stale-data", true).alias("slave-serve-stale-data"),
    /// Primary to replicate. `no one` disables replication.
    replicaof: ReplicaOf = special("replicaof").alias("slaveof").multi().immutable(),
    /// Password of the `default` user.
    requirepass: Text = text("requirepass").sensitive(),
    // From Redis 8.
    /// Validates snapshots and `RESTORE` payloads in depth.
    sanitize_dump_payload: Enum<SanitizePayload> =
        choice("sanitize-dump-payload", SanitizePayload::No).hidden().without_effect(),
    /// Saves a snapshot after the given number of seconds if at least the given number of changes
    /// occurred. An empty string disables automatic snapshots and the journal.
    save: SavePoints = special("save").multi().additive(),
    // The `search-*` directives are from Redis 8.
    /// Dialect of the search queries that name none.
    search_default_dialect: Int = int("search-default-dialect", 1, 1, 4),
    /// Largest count in a `LIMIT` of `FT.AGGREGATE`.
    search_max_aggregate_results: Int<u64> = int("search-max-aggregate-results", 2_147_483_648, 0, i64::MAX),
    /// Most words that a pattern matches. Tsubame always matches all.
    search_max_prefix_expansions: Int<u64> = int("search-max-prefix-expansions", 200, 1, i64::MAX).without_effect(),
    /// Largest offset and largest count in the `LIMIT` of `FT.SEARCH`.
    search_max_search_results: Int<usize> = int("search-max-search-results", 1_000_000, 0, i64::MAX),
    /// Bytes of the shortest prefix, suffix or infix that matches anything in a search query.
    search_min_prefix: Int<u64> = int("search-min-prefix", 2, 1, i64::MAX),
    /// Whether a search query that times out returns its partial result. It never does.
    search_on_timeout: Text = text_or("search-on-timeout", "fail").without_effect(),
    /// Milliseconds after which a search query without `TIMEOUT` fails. 0 means no limit.
    search_timeout: Int<u64> = int("search-timeout", 60_000, 0, i64::MAX),
    /// Threads for search queries. Their number follows `threads`.
    search_workers: Int = int("search-workers", 0, 0, 8192).without_effect(),
    // Specific to Tsubame.
    /// For tests: adds an unknown format extension to files and to messages for other nodes.
    send_unknown_extension: Enum<SendUnknownExtension> =
        choice("send-unknown-extension", SendUnknownExtension::No).hidden().immutable(),
    // The next three directives are specific to Tsubame.
    /// Sentinel port announced to clients by the other members of the replication group.
    sentinel_announce_port: Int = int("sentinel-announce-port", 0, 0, 65535).immutable(),
    /// Password of the Sentinel port. Without it, discovery needs none.
    sentinel_password: Text = text("sentinel-password").sensitive(),
    /// Port on which a member of a replication group answers Sentinel clients. 0 means the client
    /// port plus 20000.
    sentinel_port: Int = int("sentinel-port", 0, 0, 65535).immutable(),
    /// CPU affinity for the worker threads, such as `0-7:2`.
    server_cpulist: Text = text("server-cpulist").alias("server_cpulist").immutable(),
    /// Maximum number of members in a set with the compact intset encoding.
    set_max_intset_entries: Int<usize> = int("set-max-intset-entries", 512, 0, i64::MAX),
    /// Maximum number of members in a set with the compact listpack encoding.
    set_max_listpack_entries: Int<usize> = int("set-max-listpack-entries", 128, 0, i64::MAX),
    /// Maximum length of a member in a set with the compact listpack encoding.
    set_max_listpack_value: Int<usize> = int("set-max-listpack-value", 64, 0, i64::MAX),
    /// Sets the process title according to `proc-title-template`.
    set_proc_title: Bool = yes_no("set-proc-title", true).immutable(),
    /// `SHUTDOWN` options to use on SIGINT.
    shutdown_on_sigint: Flags<ShutdownFlags> = flags("shutdown-on-sigint", check::shutdown_flags),
    /// `SHUTDOWN` options to use on SIGTERM. `failover` promotes a replica first.
    shutdown_on_sigterm: Flags<ShutdownFlags> = flags("shutdown-on-sigterm", check::shutdown_flags),
    /// Maximum seconds that a shutdown waits for replicas to catch up.
    shutdown_timeout: Int<Seconds> = int("shutdown-timeout", 10, 0, INT_MAX),
    /// Maximum amount of unsent data at which a slot migration transfers ownership.
    slot_migration_max_failover_repl_bytes: Int =
        memory_or_none("slot-migration-max-failover-repl-bytes", 0, -1, i64::MAX),
    // From Redis 8.
    /// Maximum number of arguments in a command log entry.
    slowlog_entry_max_argc: Int<usize> = int("slowlog-entry-max-argc", 32, 2, INT_MAX).hidden(),
    // From Redis 8.
    /// Maximum bytes of each argument in a command log entry.
    slowlog_entry_max_string_len: Int<usize> =
        int("slowlog-entry-max-string-len", 128, 1, i64::MAX).hidden(),
    /// Mark set on sockets, for routing and firewall rules.
    socket_mark_id: Int = int("socket-mark-id", 0, 0, UINT_MAX).immutable().without_effect(),
    // Specific to Tsubame.
    /// Free disk space that spill files leave for the append-only file, in addition to the space
    /// for a snapshot.
    spill_disk_reserve: Int<u64> = memory("spill-disk-reserve", 128 * MB, 0, i64::MAX),
    /// Rejects writes after a background save has failed.
    stop_writes_on_bgsave_error: Bool = yes_no("stop-writes-on-bgsave-error", true),
    // From Redis 8.
    /// Default number of seconds for which a stream keeps idempotent IDs. `XCFGSET` overrides it.
    stream_idmp_duration: Int<u64> = int("stream-idmp-duration", 100, 1, 86400).hidden(),
    // From Redis 8.
    /// Default number of idempotent IDs that a stream keeps per producer. `XCFGSET` overrides it.
    stream_idmp_maxsize: Int<u64> = int("stream-idmp-maxsize", 100, 1, 10000).hidden(),
    /// Maximum size of a stream node. 0 means no limit.
    stream_node_max_bytes: Int = memory("stream-node-max-bytes", 4 * KB, 0, i64::MAX),
    /// Maximum number of entries in a stream node. 0 means no limit.
    stream_node_max_entries: Int = int("stream-node-max-entries", 100, 0, i64::MAX),
    // From Redis 8.12.
    /// Enables histograms of consumer groups in `INFO`.
    stream_stats: Bool = yes_no("stream-stats", false).hidden().without_effect(),
    // Specific to Tsubame.
    /// Compresses idle strings and hashes in memory, and the inner nodes of long lists and streams.
    string_compression: Bool = yes_no("string-compression", true),
    /// Service manager to notify when the server is ready.
    supervised: Enum<Supervised> = choice("supervised", Supervised::No).immutable(),
    /// Also sends the log to syslog.
    syslog_enabled: Bool = yes_no("syslog-enabled", false).immutable(),
    /// Facility of syslog messages.
    syslog_facility: Enum<SyslogFacility> =
        choice("syslog-facility", SyslogFacility::Local0).immutable(),
    /// Program name in syslog messages.
    syslog_ident: Text = text_or("syslog-ident", "valkey").immutable(),
    /// Maximum number of connections waiting to be accepted.
    tcp_backlog: Int<i32> = int("tcp-backlog", 511, 0, INT_MAX).immutable(),
    /// Idle seconds before TCP keepalive probes are sent to a client. 0 disables them.
    tcp_keepalive: Int = int("tcp-keepalive", 300, 0, INT_MAX),
    // Specific to Tsubame.
    /// Number of worker threads. 0 starts one per available CPU.
    threads: Int<usize> = int("threads", 0, 0, 1024).immutable(),
    // Specific to Tsubame.
    /// For tests: moves every value to tiered storage after every command.
    tiered_storage_demote_all: Bool = yes_no("tiered-storage-demote-all", false).hidden().immutable(),
    // Specific to Tsubame.
    /// File or block device that holds the values that do not fit into `maxmemory`. Empty disables
    /// tiered storage.
    tiered_storage_path: Text = text("tiered-storage-path").immutable(),
    // Specific to Tsubame.
    /// Space that tiered storage uses at `tiered-storage-path`.
    tiered_storage_size: Size = size("tiered-storage-size", 0).immutable(),
    /// Seconds after which an idle client is disconnected. 0 disables the timeout.
    timeout: Int = int("timeout", 0, 0, INT_MAX),
    // From Valkey 9.2.
    /// File with a second server certificate, for another key algorithm.
    tls_alt_cert_file: Text = text("tls-alt-cert-file").hidden().without_effect(),
    // From Valkey 9.2.
    /// Private key for `tls-alt-cert-file`.
    tls_alt_key_file: Text = text("tls-alt-key-file").hidden().without_effect(),
    // From Valkey 9.2.
    /// Passphrase of `tls-alt-key-file`.
    tls_alt_key_file_pass: Text =
        text("tls-alt-key-file-pass").sensitive().hidden().without_effect(),
    /// Whether TLS clients must present a certificate.
    tls_auth_clients: Enum<TlsAuthClients> = choice("tls-auth-clients", TlsAuthClients::Yes),
    /// Field of the client certificate that holds the ACL user name.
    tls_auth_clients_user: Enum<TlsAuthClientsUser> =
        choice("tls-auth-clients-user", TlsAuthClientsUser::Off),
    /// Seconds between checks for changed certificate files. 0 disables automatic reloading.
    tls_auto_reload_interval: Int<u64> = int("tls-auto-reload-interval", 0, 0, INT_MAX),
    /// Directory of trusted CA certificates.
    tls_ca_cert_dir: Text = text("tls-ca-cert-dir").volatile(),
    /// File of trusted CA certificates.
    tls_ca_cert_file: Text = text("tls-ca-cert-file").volatile(),
    /// File with the server certificate.
    tls_cert_file: Text = text("tls-cert-file").volatile(),
    /// Cipher suites for TLS 1.2.
    tls_ciphers: Text = text("tls-ciphers"),
    /// Cipher suites for TLS 1.3.
    tls_ciphersuites: Text = text("tls-ciphersuites"),
    /// Certificate for outgoing connections to other servers. The default is `tls-cert-file`.
    tls_client_cert_file: Text = text("tls-client-cert-file").volatile(),
    /// Private key for `tls-client-cert-file`.
    tls_client_key_file: Text = text("tls-client-key-file").volatile(),
    /// Passphrase of `tls-client-key-file`.
    tls_client_key_file_pass: Text = text("tls-client-key-file-pass").sensitive(),
    /// Enables TLS on the cluster bus.
    tls_cluster: Bool = yes_no("tls-cluster", false),
    /// File with Diffie-Hellman parameters.
    tls_dh_params_file: Text = text("tls-dh-params-file").volatile().without_effect(),
    // From Valkey 9.2 and Redis 8.12.
    /// Allowed key exchange groups. Tsubame refuses any but the empty value.
    tls_groups: Text = text("tls-groups").check(check::tls_groups).hidden().without_effect(),
    /// Private key for `tls-cert-file`.
    tls_key_file: Text = text("tls-key-file").volatile(),
    /// Passphrase of `tls-key-file`.
    tls_key_file_pass: Text = text("tls-key-file-pass").sensitive(),
    /// TLS port for clients. 0 disables it.
    tls_port: Int = int("tls-port", 0, 0, 65535),
    /// Prefers the cipher order of the server over that of the client.
    tls_prefer_server_ciphers: Bool = yes_no("tls-prefer-server-ciphers", false),
    /// Allowed TLS protocol versions.
    tls_protocols: Text = text("tls-protocols"),
    /// Enables TLS for the connection to the primary.
    tls_replication: Bool = yes_no("tls-replication", false),
    /// Maximum number of cached TLS sessions. 0 means no limit.
    tls_session_cache_size: Int<usize> = int("tls-session-cache-size", 20 * KB, 0, INT_MAX),
    /// Seconds for which a cached TLS session can be resumed.
    tls_session_cache_timeout: Int<u64> = int("tls-session-cache-timeout", 300, 0, INT_MAX),
    /// Enables TLS session resumption.
    tls_session_caching: Bool = yes_no("tls-session-caching", true),
    /// Maximum number of keys tracked for client-side caching. 0 means no limit.
    tracking_table_max_keys: Int = int("tracking-table-max-keys", 1000000, 0, i64::MAX),
    // Specific to Tsubame.
    /// Age in seconds at which samples of time series move to `ts-archive-url`. 0 moves none.
    ts_archive_after: Int = int("ts-archive-after", 2_592_000, 0, INT_MAX),
    // Specific to Tsubame.
    /// Object storage for old samples of time series: `s3://BUCKET/PREFIX` or `file:///DIRECTORY`.
    /// Requires `tiered-storage-path`.
    ts_archive_url: Text = text("ts-archive-url").immutable().check(check::backup_url),
    // From Redis 8.
    /// Default `CHUNK_SIZE` of a new time series.
    ts_chunk_size_bytes: Int<u32> = int("ts-chunk-size-bytes", 4096, 48, MB).multiple_of(8),
    // From Redis 8.
    /// Default compaction rules of a time series that a sample creates, such as `avg:1h:30d`.
    ts_compaction_policy: Text =
        text_or("ts-compaction-policy", "").check(check::compaction_policy),
    // From Redis 8.
    /// Default `DUPLICATE_POLICY` of a new time series.
    ts_duplicate_policy: Enum<TsDuplicatePolicy> =
        choice("ts-duplicate-policy", TsDuplicatePolicy::Block),
    // From Redis 8.
    /// Encoding of the time series that `ts-compaction-policy` creates.
    ts_encoding: Enum<TsEncoding> =
        choice("ts-encoding", TsEncoding::Compressed),
    // From Redis 8.
    /// Default time in milliseconds for the `IGNORE` option of a new time series.
    ts_ignore_max_time_diff: Int<u64> = int("ts-ignore-max-time-diff", 0, 0, i64::MAX),
    // From Redis 8.
    /// Default difference of values for the `IGNORE` option of a new time series.
    ts_ignore_max_val_diff: Distance = special("ts-ignore-max-val-diff"),
    // From Redis 8.
    /// Number of threads for label queries in a cluster.
    ts_num_threads: Int = int("ts-num-threads", 3, 1, 16).immutable().hidden().without_effect(),
    // From Redis 8.
    /// Default `RETENTION` of a new time series in milliseconds. 0 keeps all samples.
    ts_retention_policy: Int<u64> = int("ts-retention-policy", 0, 0, i64::MAX),
    // Specific to Tsubame.
    /// Age in seconds at which samples of time series move to `tiered-storage-path`. With 0, they
    /// move only when memory is short or when they are due for `ts-archive-url`.
    ts_tier_after: Int = int("ts-tier-after", 0, 0, INT_MAX),
    // Specific to Tsubame.
    /// For tests: milliseconds between two scans for old samples, and between two tests of the archive.
    ts_tier_interval: Int = int("ts-tier-interval", 10_000, 10, INT_MAX).hidden(),
    /// Path of the Unix socket for clients.
    unixsocket: Text = text("unixsocket").immutable(),
    /// Group that owns the Unix socket.
    unixsocketgroup: Text = text("unixsocketgroup").immutable(),
    /// File permissions of the Unix socket.
    unixsocketperm: Int<u32> = octal("unixsocketperm", 0, 0, 0o777).immutable(),
    /// Exits instead of aborting on a panic.
    use_exit_on_panic: Bool = yes_no("use-exit-on-panic", false).hidden().without_effect(),
    // From Redis 8.
    /// Runs vector set commands without additional threads.
    vset_force_single_threaded_execution: Bool =
        yes_no("vset-force-single-threaded-execution", false).hidden().without_effect(),
    /// Milliseconds after which the state of a slow command is logged.
    watchdog_period: Int = int("watchdog-period", 0, 0, INT_MAX).hidden().without_effect(),
    /// Maximum number of members in a sorted set with the compact listpack encoding.
    zset_max_listpack_entries: Int<usize> =
        int("zset-max-listpack-entries", 128, 0, i64::MAX).alias("zset-max-ziplist-entries"),
    /// Maximum length of a member in a sorted set with the compact listpack encoding.
    zset_max_listpack_value: Int<usize> =
        memory("zset-max-listpack-value", 64, 0, i64::MAX).alias("zset-max-ziplist-value"),
}
