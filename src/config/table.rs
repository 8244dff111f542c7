//! The table of directives: name, type, default, bounds and properties of each, alphabetically.
//!
//! Names, defaults, bounds and properties are those of Valkey 9.1.2 (a test asks a live one, where
//! there is one). The field is the name with `_` for `-`. An alias is a second name that CONFIG
//! GET, CONFIG SET and files accept. What nothing in the server follows yet is marked
//! `without_effect`, and whoever sets it is told so. The comment on a directive is what the manual and
//! the completions of shells say of it.

use super::cell::{Bool, Enum, Flags, Int, Size, Text};
use super::check;
use super::directive::{
    Bound, Cell, Declaration, Directive, addresses, choice, flags, int, memory, memory_or_none,
    memory_or_percent, octal, size, special, text, text_or, yes_no,
};
use super::enums::*;
use super::set::Runtime;
use super::special::{
    Bind, Dir, KeyspaceEventClasses, OomScoreAdjValues, OutputBufferLimits, Percentiles, RdmaBind,
    ReplicaOf, SavePoints, SlotStatsEnabled,
};

const KB: i64 = 1 << 10;
const MB: i64 = 1 << 20;
const INT_MIN: i64 = i32::MIN as i64;
const INT_MAX: i64 = i32::MAX as i64;
const UINT_MAX: i64 = u32::MAX as i64;

macro_rules! directives {
    ($($(#[doc = $summary:literal])* $field:ident: $cell:ty = $declaration:expr),+ $(,)?) => {
        /// Every directive's value, and what CONFIG SET and CONFIG REWRITE need beside them.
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
            /// What holds where no file and no option says otherwise.
            fn default() -> Self {
                $(let $field: Declaration<$cell> = $declaration;)+
                let config = Self {
                    $($field: <$cell as Cell>::new(&$field.spec),)+
                    runtime: Runtime::default(),
                };
                config.on_change(&["rdma-bind", "rdma-port"], |_| {
                    Err("No RDMA building support.".to_owned())
                });
                config
            }
        }

        /// Every directive, alphabetically.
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
    /// Whether new users may use every pub/sub channel or none.
    acl_pubsub_default: Enum<AclPubsubDefault> =
        choice("acl-pubsub-default", AclPubsubDefault::ResetChannels),
    /// The file that users are read from and saved to.
    aclfile: Text = text_or("aclfile", "").immutable(),
    /// How many refusals `ACL LOG` remembers.
    acllog_max_len: Int = int("acllog-max-len", 128, 0, i64::MAX),
    /// The most CPU that defragmentation may take, in percent.
    active_defrag_cycle_max: Int = int("active-defrag-cycle-max", 25, 1, 99).without_effect(),
    /// The least CPU that defragmentation takes, in percent.
    active_defrag_cycle_min: Int = int("active-defrag-cycle-min", 1, 1, 99).without_effect(),
    /// How long one step of defragmentation takes, in microseconds.
    active_defrag_cycle_us: Int = int("active-defrag-cycle-us", 500, 0, 100000).without_effect(),
    /// Waste below which memory is not defragmented.
    active_defrag_ignore_bytes: Int = memory("active-defrag-ignore-bytes", 100 * MB, 1, i64::MAX).without_effect(),
    /// Collections with more elements are defragmented in steps.
    active_defrag_max_scan_fields: Int = int("active-defrag-max-scan-fields", 1000, 1, i64::MAX).without_effect(),
    /// Waste in percent at which defragmentation begins.
    active_defrag_threshold_lower: Int = int("active-defrag-threshold-lower", 10, 0, 1000).without_effect(),
    /// Waste in percent at which defragmentation takes the most CPU.
    active_defrag_threshold_upper: Int = int("active-defrag-threshold-upper", 100, 0, 1000).without_effect(),
    /// How eagerly expired keys are looked for; more takes more CPU.
    active_expire_effort: Int = int("active-expire-effort", 1, 1, 10),
    /// Whether memory is defragmented while the server runs.
    activedefrag: Bool = yes_no("activedefrag", false).without_effect(),
    /// Whether hash tables grow in idle time, too.
    activerehashing: Bool = yes_no("activerehashing", true).without_effect(),
    // Ours, like the two below.
    /// Addresses to listen on for `admin-port`.
    admin_bind: Bind = addresses("admin-bind", ["127.0.0.1", "-::1"]).immutable(),
    /// The port for HTTP: probes (`/health`, `/ready`), metrics and the dashboard; 0: none.
    admin_port: Int = int("admin-port", 0, 0, 65535).immutable(),
    /// Whether that port speaks HTTPS, with the server's certificate.
    admin_tls: Bool = yes_no("admin-tls", false).immutable(),
    /// Whether the log begins with a logo even if it is no terminal.
    always_show_logo: Bool = yes_no("always-show-logo", false).immutable(),
    /// Keeps append-only files that are no longer needed.
    aof_disable_auto_gc: Bool = yes_no("aof-disable-auto-gc", false).hidden(),
    // Of Redis 8.
    /// How many corrupt bytes at the end of the append-only file are dropped at startup.
    aof_load_corrupt_tail_max_size: Int =
        int("aof-load-corrupt-tail-max-size", 0, 0, i64::MAX).hidden().without_effect(),
    /// Whether an append-only file whose end is cut off is loaded up to there.
    aof_load_truncated: Bool = yes_no("aof-load-truncated", true),
    /// CPUs for rewriting the append-only file.
    aof_rewrite_cpulist: Text =
        text("aof-rewrite-cpulist").alias("aof_rewrite_cpulist").immutable().without_effect(),
    /// Whether a rewrite syncs its file bit by bit instead of once at the end.
    aof_rewrite_incremental_fsync: Bool = yes_no("aof-rewrite-incremental-fsync", true),
    /// Whether the append-only file has time stamps, so that it can be cut back to a moment.
    aof_timestamp_enabled: Bool = yes_no("aof-timestamp-enabled", false),
    /// Whether the base of the append-only file is in the format of snapshots, which is smaller and loads faster.
    aof_use_rdb_preamble: Bool = yes_no("aof-use-rdb-preamble", true),
    /// The folder of the append-only files, inside `dir`.
    appenddirname: Text =
        text_or("appenddirname", "appendonlydir").immutable().check(check::appenddirname),
    /// How the names of the append-only files begin.
    appendfilename: Text =
        text_or("appendfilename", "appendonly.aof").immutable().check(check::appendfilename),
    /// When the append-only file is synced to disk: for every reply, every second, or when the system likes.
    appendfsync: Enum<AppendFsync> = choice("appendfsync", AppendFsync::EverySec),
    /// Whether every change is logged to a file, from which the data are loaded at the start.
    appendonly: Bool = yes_no("appendonly", false).deny_loading(),
    // Of Redis 8.
    /// The number of elements in a slice of an array.
    array_slice_size: Int = int("array-slice-size", 4096, 256, 65536).hidden().without_effect(),
    // Of Redis 8.
    /// A sparse slice of an array with more elements becomes dense.
    array_sparse_kmax: Int = int("array-sparse-kmax", 10, 0, 256).hidden().without_effect(),
    // Of Redis 8.
    /// A dense slice of an array with fewer elements becomes sparse.
    array_sparse_kmin: Int = int("array-sparse-kmin", 5, 0, 256).hidden().without_effect(),
    /// Up to this size the append-only file is not rewritten by itself.
    auto_aof_rewrite_min_size: Int = memory("auto-aof-rewrite-min-size", 64 * MB, 0, i64::MAX),
    /// The append-only file is rewritten when it has grown by so many percent; 0: never by itself.
    auto_aof_rewrite_percentage: Int = int("auto-aof-rewrite-percentage", 100, 0, INT_MAX),
    /// Where this server runs, for clients that prefer near ones.
    availability_zone: Text = text_or("availability-zone", ""),
    /// CPUs for saving snapshots.
    bgsave_cpulist: Text = text("bgsave-cpulist").alias("bgsave_cpulist").immutable().without_effect(),
    /// Addresses to listen on; one that begins with `-` may be missing.
    bind: Bind = addresses("bind", ["*", "-::*"]),
    /// The address that connections to other servers come from.
    bind_source_addr: Text = text("bind-source-addr"),
    /// CPUs for the threads that work in the background.
    bio_cpulist: Text = text("bio-cpulist").alias("bio_cpulist").immutable(),
    /// Milliseconds after which others are told that a script is still running.
    busy_reply_threshold: Int =
        int("busy-reply-threshold", 5000, 0, i64::MAX).alias("lua-time-limit"),
    /// When a client is cut off that does not read its replies: at once over the first size, or over the second for so
    /// many seconds.
    client_output_buffer_limit: OutputBufferLimits = special("client-output-buffer-limit").multi(),
    /// How much a client may send before a request is complete.
    client_query_buffer_limit: Int = memory("client-query-buffer-limit", 1024 * MB, MB, i64::MAX),
    /// Whether shard channels work while the cluster is down.
    cluster_allow_pubsubshard_when_down: Bool = yes_no("cluster-allow-pubsubshard-when-down", true),
    /// Whether this node answers reads while the cluster is down.
    cluster_allow_reads_when_down: Bool = yes_no("cluster-allow-reads-when-down", false),
    /// Whether a replica moves to a primary that has none.
    cluster_allow_replica_migration: Bool = yes_no("cluster-allow-replica-migration", true),
    /// The port of the cluster bus that others are told.
    cluster_announce_bus_port: Int = int("cluster-announce-bus-port", 0, 0, 65535),
    /// The IPv4 address that clients are told.
    cluster_announce_client_ipv4: Text = text("cluster-announce-client-ipv4").check(check::ipv4),
    /// The IPv6 address that clients are told.
    cluster_announce_client_ipv6: Text = text("cluster-announce-client-ipv6").check(check::ipv6),
    /// The port that clients are told.
    cluster_announce_client_port: Int = int("cluster-announce-client-port", 0, 0, 65535),
    /// The TLS port that clients are told.
    cluster_announce_client_tls_port: Int = int("cluster-announce-client-tls-port", 0, 0, 65535),
    /// The host name of this node. Clients can be sent to it, and other nodes look there when the address does not
    /// answer.
    cluster_announce_hostname: Text = text("cluster-announce-hostname").check(check::hostname),
    /// A name of this node for logs.
    cluster_announce_human_nodename: Text =
        text("cluster-announce-human-nodename").check(check::nodename),
    /// The address that other nodes and clients are told.
    cluster_announce_ip: Text = text("cluster-announce-ip").check(check::announce_ip),
    /// The port that other nodes and clients are told.
    cluster_announce_port: Int = int("cluster-announce-port", 0, 0, 65535),
    /// The TLS port that other nodes and clients are told.
    cluster_announce_tls_port: Int = int("cluster-announce-tls-port", 0, 0, 65535),
    /// Seconds for which a forgotten node is not added again.
    cluster_blacklist_ttl: Int = int("cluster-blacklist-ttl", 60, i64::MIN, i64::MAX),
    // Ours, like the two below.
    /// Whether a node that has `cluster-bus-secret` refuses peers without it. Set it to `no` only
    /// while adding the secret to a running cluster.
    cluster_bus_auth_required: Bool = yes_no("cluster-bus-auth-required", true),
    /// A second secret that is valid on the cluster bus while `cluster-bus-secret` is rotated.
    cluster_bus_previous_secret: Text = text("cluster-bus-previous-secret").sensitive(),
    /// The secret that authenticates nodes on the cluster bus. Leave it unset in a cluster that has
    /// Valkey or Redis nodes.
    cluster_bus_secret: Text = text("cluster-bus-secret").sensitive(),
    // Of Redis 8.
    /// The percentage of commands that are checked for whether a cluster would take them.
    cluster_compatibility_sample_ratio: Int =
        int("cluster-compatibility-sample-ratio", 0, 0, 100).hidden().without_effect(),
    /// Where this node keeps what it knows of the cluster; written by the server.
    cluster_config_file: Text =
        text_or("cluster-config-file", "nodes.conf").immutable().check(check::cluster_config_file),
    /// Whether the server ends when that file cannot be saved.
    cluster_config_save_behavior: Enum<ConfigSaveBehavior> =
        choice("cluster-config-save-behavior", ConfigSaveBehavior::Sync),
    /// How many databases there are in a cluster.
    cluster_databases: Int = int("cluster-databases", 1, 1, INT_MAX).immutable(),
    /// Whether this server is a node of a cluster.
    cluster_enabled: Bool = yes_no("cluster-enabled", false).immutable(),
    /// A link to another node is closed when more waits to be sent; 0: no limit.
    cluster_link_sendbuf_limit: Size = size("cluster-link-sendbuf-limit", 0),
    /// Milliseconds that a failover by `CLUSTER FAILOVER` may take.
    cluster_manual_failover_timeout: Int = int("cluster-manual-failover-timeout", 5000, 1, INT_MAX),
    /// How many of the nodes a heartbeat speaks of, in percent.
    cluster_message_gossip_perc: Int = int("cluster-message-gossip-perc", 10, 1, 100).hidden(),
    /// Replicas that a primary keeps when another has none.
    cluster_migration_barrier: Int = int("cluster-migration-barrier", 1, 0, INT_MAX),
    /// Milliseconds after which a silent node is held for failing.
    cluster_node_timeout: Int = int("cluster-node-timeout", 15000, 0, i64::MAX),
    /// Milliseconds between heartbeats to a node; 0: half the node timeout.
    cluster_ping_interval: Int = int("cluster-ping-interval", 0, 0, i64::MAX).hidden(),
    /// The port of the cluster bus; 0: that of the clients and 10000.
    cluster_port: Int = int("cluster-port", 0, 0, 65535).immutable(),
    /// What clients are sent to: an address, a host name, or the one that they know.
    cluster_preferred_endpoint_type: Enum<EndpointType> =
        choice("cluster-preferred-endpoint-type", EndpointType::Ip),
    /// Whether this node never takes over by itself when its primary fails.
    cluster_replica_no_failover: Bool =
        yes_no("cluster-replica-no-failover", false).alias("cluster-slave-no-failover"),
    /// A replica that has not heard its primary for so many node timeouts does not take over; 0: it always does.
    cluster_replica_validity_factor: Int =
        int("cluster-replica-validity-factor", 10, 0, INT_MAX)
            .alias("cluster-slave-validity-factor"),
    /// Whether nothing is served while some slots have no node.
    cluster_require_full_coverage: Bool = yes_no("cluster-require-full-coverage", true),
    // Of Redis 8.
    /// The lag below which a slot migration pauses writes and hands the slots over.
    cluster_slot_migration_handoff_max_lag_bytes: Int =
        memory("cluster-slot-migration-handoff-max-lag-bytes", MB, 0, i64::MAX)
            .hidden()
            .without_effect(),
    /// How many finished slot migrations are remembered.
    cluster_slot_migration_log_max_len: Int =
        int("cluster-slot-migration-log-max-len", 1000, 0, i64::MAX),
    // Of Redis 8.
    /// How many finished slot migrations are kept.
    cluster_slot_migration_max_archived_tasks: Int =
        int("cluster-slot-migration-max-archived-tasks", 32, 1, INT_MAX).hidden().without_effect(),
    // Of Redis 8.
    /// Milliseconds that the target of a slot migration may take to catch up.
    cluster_slot_migration_sync_buffer_drain_timeout: Int =
        int("cluster-slot-migration-sync-buffer-drain-timeout", 60000, 0, i64::MAX)
            .hidden()
            .without_effect(),
    // Of Redis 8.
    /// Milliseconds for which a slot migration may pause writes.
    cluster_slot_migration_write_pause_timeout: Int =
        int("cluster-slot-migration-write-pause-timeout", 10000, 0, i64::MAX)
            .hidden()
            .without_effect(),
    /// Whether CPU time and traffic are counted for each slot.
    cluster_slot_stats_enabled: SlotStatsEnabled =
        special("cluster-slot-stats-enabled").multi().partly_without_effect(SlotStatsEnabled::ignored),
    /// Microseconds from which on a command goes to the slow log; -1: none does.
    commandlog_execution_slower_than: Int =
        int("commandlog-execution-slower-than", 10000, -1, i64::MAX)
            .alias("slowlog-log-slower-than"),
    /// How many large replies the command log remembers.
    commandlog_large_reply_max_len: Int = int("commandlog-large-reply-max-len", 128, 0, i64::MAX),
    /// How many large requests the command log remembers.
    commandlog_large_request_max_len: Int =
        int("commandlog-large-request-max-len", 128, 0, i64::MAX),
    /// Bytes from which on a reply counts as large; -1: none does.
    commandlog_reply_larger_than: Int = int("commandlog-reply-larger-than", MB, -1, i64::MAX),
    /// Bytes from which on a request counts as large; -1: none does.
    commandlog_request_larger_than: Int = int("commandlog-request-larger-than", MB, -1, i64::MAX),
    /// How many slow commands are remembered.
    commandlog_slow_execution_max_len: Int =
        int("commandlog-slow-execution-max-len", 128, 0, i64::MAX).alias("slowlog-max-len"),
    /// Whether a crash leaves a report in the log.
    crash_log_enabled: Bool = yes_no("crash-log-enabled", true),
    /// Whether memory is tested after a crash.
    crash_memcheck_enabled: Bool = yes_no("crash-memcheck-enabled", true).without_effect(),
    /// Whether the server goes to the background.
    daemonize: Bool = yes_no("daemonize", false).immutable(),
    /// How many databases there are.
    databases: Int = int("databases", 16, 1, INT_MAX).immutable(),
    /// The name of the snapshot file, inside `dir`.
    dbfilename: Text = text_or("dbfilename", "dump.rdb").protected().check(check::dbfilename),
    /// A note for crash reports.
    debug_context: Text = text_or("debug-context", "").hidden().without_effect(),
    /// The folder of snapshots, append-only files and the cluster's configuration.
    dir: Dir = special("dir").protected().deny_loading(),
    /// Whether huge pages are turned off for this process; see `huge-pages`.
    disable_thp: Bool = yes_no("disable-thp", true).immutable().without_effect(),
    /// Whether a full synchronisation has a connection of its own.
    dual_channel_replication_enabled: Bool = yes_no("dual-channel-replication-enabled", false).without_effect(),
    // Of Redis 8.
    /// Whether `hz` rises with the number of clients.
    dynamic_hz: Bool = yes_no("dynamic-hz", true).hidden().without_effect(),
    /// Whether costly checks are made.
    enable_debug_assert: Bool = yes_no("enable-debug-assert", false).immutable().hidden().without_effect(),
    /// Who may use `DEBUG`: nobody, everybody, or clients on this machine.
    enable_debug_command: Enum<ProtectedAction> =
        choice("enable-debug-command", ProtectedAction::No).immutable(),
    /// Who may use `MODULE`: nobody, everybody, or clients on this machine.
    enable_module_command: Enum<ProtectedAction> =
        choice("enable-module-command", ProtectedAction::No).immutable(),
    /// Who may change protected directives such as `dir`: nobody, everybody, or clients on this machine.
    enable_protected_configs: Enum<ProtectedAction> =
        choice("enable-protected-configs", ProtectedAction::No).immutable(),
    /// Whether the server calls itself Redis where clients ask for its name.
    extended_redis_compatibility: Bool = yes_no("extended-redis-compatibility", false),
    /// Hashes with more fields get a hash table.
    hash_max_listpack_entries: Int =
        int("hash-max-listpack-entries", 512, 0, i64::MAX).alias("hash-max-ziplist-entries"),
    /// Hashes with a longer field or value get a hash table.
    hash_max_listpack_value: Int =
        memory("hash-max-listpack-value", 64, 0, i64::MAX).alias("hash-max-ziplist-value"),
    /// The seed of the hash tables. A `SCAN` can go on at another server that has the same; without one it is random.
    hash_seed: Text = text("hash-seed").immutable().check(check::hash_seed),
    /// Whether keys and values are kept out of the log.
    hide_user_data_from_log: Bool = yes_no("hide-user-data-from-log", true),
    /// A HyperLogLog that is longer is stored densely.
    hll_sparse_max_bytes: Int = memory("hll-sparse-max-bytes", 3000, 0, i64::MAX),
    // Ours: Valkey's `disable-thp` is about its forks, and there are none here.
    /// Whether the data lie in pages of 2 MB, where the kernel has them for who asks.
    huge_pages: Bool = yes_no("huge-pages", true).immutable(),
    /// How often a second background work is done.
    hz: Int = int("hz", 10, 0, INT_MAX),
    /// Warnings about the system that do not prevent the start.
    ignore_warnings: Text = text_or("ignore-warnings", "").without_effect(),
    /// Whether keys stay when they expire, while another server sends its data here.
    import_mode: Bool = yes_no("import-mode", false),
    /// Valkey's threads for connections; see `threads`.
    io_threads: Int = int("io-threads", 1, 1, 256).without_effect(),
    /// Whether these threads are kept busy.
    io_threads_always_active: Bool = yes_no("io-threads-always-active", false).hidden().without_effect(),
    /// Whether the allocator returns memory in a thread of its own.
    jemalloc_bg_thread: Bool = yes_no("jemalloc-bg-thread", true).without_effect(),
    /// Microseconds to wait for each key that is loaded, for tests.
    key_load_delay: Int = int("key-load-delay", 0, INT_MIN, INT_MAX).hidden(),
    // Of Redis 8.
    /// Whether histograms of the memory of keys are collected.
    key_memory_histograms: Bool = yes_no("key-memory-histograms", false).hidden().without_effect(),
    /// Milliseconds from which on `LATENCY` remembers what took long; 0: off.
    latency_monitor_threshold: Int = int("latency-monitor-threshold", 0, 0, i64::MAX),
    /// Whether the latency of each command is counted.
    latency_tracking: Bool = yes_no("latency-tracking", true),
    /// Which percentiles of it `INFO latencystats` shows.
    latency_tracking_info_percentiles: Percentiles =
        special("latency-tracking-info-percentiles").multi(),
    // Of Redis 8.
    /// Whether SCAN and RANDOMKEY delete expired keys inside a transaction or script.
    lazyexpire_nested_arbitrary_keys: Bool =
        yes_no("lazyexpire-nested-arbitrary-keys", true).hidden().without_effect(),
    /// Whether evicted values are freed in the background.
    lazyfree_lazy_eviction: Bool = yes_no("lazyfree-lazy-eviction", true),
    /// Whether expired values are freed in the background.
    lazyfree_lazy_expire: Bool = yes_no("lazyfree-lazy-expire", true),
    /// Whether replaced values are freed in the background.
    lazyfree_lazy_server_del: Bool = yes_no("lazyfree-lazy-server-del", true).without_effect(),
    /// Whether `DEL` frees values in the background, as `UNLINK` does.
    lazyfree_lazy_user_del: Bool = yes_no("lazyfree-lazy-user-del", true).without_effect(),
    /// Whether `FLUSHALL` and `FLUSHDB` free in the background if they do not say.
    lazyfree_lazy_user_flush: Bool = yes_no("lazyfree-lazy-user-flush", true),
    /// Minutes after which a key's count of uses is lowered.
    lfu_decay_time: Int = int("lfu-decay-time", 1, 0, INT_MAX),
    /// How slowly that count grows.
    lfu_log_factor: Int = int("lfu-log-factor", 10, 0, INT_MAX),
    /// Nodes at each end of a list that are not compressed; 0: none is.
    list_compress_depth: Int = int("list-compress-depth", 0, 0, INT_MAX).without_effect(),
    /// The size of a list's nodes: elements, or -1 to -5 for 4 to 64 KB.
    list_max_listpack_size: Int =
        int("list-max-listpack-size", -2, INT_MIN, INT_MAX).alias("list-max-ziplist-size"),
    /// How often clients are looked after while data are loaded.
    loading_process_events_interval_bytes: Int =
        int("loading-process-events-interval-bytes", 2 * MB, 1024, INT_MAX).hidden().without_effect(),
    /// The locale by which `SORT ALPHA` compares.
    locale_collate: Text =
        text_or("locale-collate", "").check(check::locale).partly_without_effect(check::ignored_locale),
    /// How lines of the log look.
    log_format: Enum<LogFormat> = choice("log-format", LogFormat::Legacy),
    /// How times in the log look.
    log_timestamp_format: Enum<LogTimestampFormat> =
        choice("log-timestamp-format", LogTimestampFormat::Legacy),
    /// The file of the log; empty: standard output.
    logfile: Text = text_or("logfile", "").immutable(),
    /// The least important lines that are logged.
    loglevel: Enum<LogLevel> = choice("loglevel", LogLevel::Notice),
    // Of Redis 8.
    /// How many pipelined commands are parsed ahead.
    lookahead: Int = int("lookahead", 16, 1, INT_MAX).hidden().without_effect(),
    /// Whether scripts have functions of Lua that are not safe.
    lua_enable_insecure_api: Bool =
        yes_no("lua-enable-insecure-api", false)
            .alias("lua-enable-deprecated-api")
            .hidden()
            .protected(),
    /// How many connections are accepted at a time.
    max_new_connections_per_cycle: Int = int("max-new-connections-per-cycle", 10, 1, 1000),
    /// How many TLS connections are accepted at a time.
    max_new_tls_connections_per_cycle: Int = int("max-new-tls-connections-per-cycle", 1, 1, 1000),
    /// How many clients may be connected.
    maxclients: Int = int("maxclients", 10000, 1, UINT_MAX),
    /// How much memory the data may take before keys are evicted; 0: no limit.
    maxmemory: Size = size("maxmemory", 0),
    /// How much memory all clients may take together, also in percent of `maxmemory`; 0: no limit.
    maxmemory_clients: Int = memory_or_percent("maxmemory-clients", 0, -100, i64::MAX),
    /// How long eviction may take at a time; 100: until it is done.
    maxmemory_eviction_tenacity: Int = int("maxmemory-eviction-tenacity", 10, 0, 100),
    /// Which keys are evicted: among all or those that expire, the least recently used, the least often used, any, or
    /// the next to expire.
    maxmemory_policy: Enum<MaxmemoryPolicy> =
        choice("maxmemory-policy", MaxmemoryPolicy::NoEviction),
    /// How many keys are compared to find one to evict.
    maxmemory_samples: Int = int("maxmemory-samples", 5, 1, 64),
    /// From so many threads on replies are sent without a copy.
    min_io_threads_avoid_copy_reply: Int =
        int("min-io-threads-avoid-copy-reply", 7, 0, INT_MAX).hidden().without_effect(),
    /// Seconds for which a replica may be silent and still count for `min-replicas-to-write`.
    min_replicas_max_lag: Int =
        int("min-replicas-max-lag", 10, 0, INT_MAX).alias("min-slaves-max-lag"),
    /// Writes are refused with fewer replicas in sync.
    min_replicas_to_write: Int =
        int("min-replicas-to-write", 0, 0, INT_MAX).alias("min-slaves-to-write"),
    /// Strings from which on replies are sent without a copy.
    min_string_size_avoid_copy_reply: Int =
        int("min-string-size-avoid-copy-reply", 16 * KB, 0, INT_MAX).hidden().without_effect(),
    /// The same with several threads.
    min_string_size_avoid_copy_reply_threaded: Int =
        int("min-string-size-avoid-copy-reply-threaded", 64 * KB, 0, INT_MAX).hidden().without_effect(),
    /// Whether clients may use Multipath TCP.
    mptcp: Bool = yes_no("mptcp", false).immutable().without_effect(),
    /// Whether the append-only file is not synced while a snapshot or rewrite is written.
    no_appendfsync_on_rewrite: Bool = yes_no("no-appendfsync-on-rewrite", false),
    /// Which events of keys are published: `K` or `E` with the letters of their classes, `A` for most of them.
    notify_keyspace_events: KeyspaceEventClasses =
        special("notify-keyspace-events").partly_without_effect(KeyspaceEventClasses::ignored),
    /// Whether the kernel is told whom to end first when memory runs out.
    oom_score_adj: Enum<OomScoreAdj> = choice("oom-score-adj", OomScoreAdj::No),
    /// What it is told: for a primary, a replica, and a process that saves.
    oom_score_adj_values: OomScoreAdjValues = special("oom-score-adj-values").multi(),
    /// The file that the process's number is written to.
    pidfile: Text = text("pidfile").immutable(),
    /// The port for clients; 0: none.
    port: Int = int("port", 6379, 0, 65535),
    /// How many commands have their keys fetched into the cache together.
    prefetch_batch_max_size: Int = int("prefetch-batch-max-size", 16, 0, 128).without_effect(),
    /// The password to log in with at the primary.
    primaryauth: Text = text("primaryauth").alias("masterauth").sensitive(),
    /// The user to log in as at the primary.
    primaryuser: Text = text("primaryuser").alias("masteruser").sensitive(),
    /// How the process is called in lists of processes.
    proc_title_template: Text =
        text_or("proc-title-template", "{title} {listen-addr} {server-mode}")
            .check(check::proc_title_template),
    /// Whether a read-only replica ignores a write of its primary that conflicts with its data, or stops replicating.
    propagation_error_behavior: Enum<PropagationErrorBehavior> =
        choice("propagation-error-behavior", PropagationErrorBehavior::Ignore),
    /// Whether only clients on this machine are served while there is no password.
    protected_mode: Bool = yes_no("protected-mode", true),
    /// How long a string may be.
    proto_max_bulk_len: Int = memory("proto-max-bulk-len", 512 * MB, MB, i64::MAX),
    /// Whether a replica without persistence deletes the snapshot that it received.
    rdb_del_sync_files: Bool = yes_no("rdb-del-sync-files", false),
    // Ours.
    /// The format of snapshots, by the oldest server that reads it: Valkey 9, or Redis 7.4, 7.2 or 7.0.
    rdb_format: Enum<RdbFormat> = choice("rdb-format", RdbFormat::Valkey80),
    /// Microseconds to wait for each key that is saved, for tests.
    rdb_key_save_delay: Int = int("rdb-key-save-delay", 0, INT_MIN, INT_MAX).hidden(),
    /// Whether a snapshot is synced bit by bit instead of once at the end.
    rdb_save_incremental_fsync: Bool = yes_no("rdb-save-incremental-fsync", true),
    // Ours.
    /// Whether a snapshot is loaded without the module data outside its keys, such as search indexes.
    rdb_skip_module_aux: Bool = yes_no("rdb-skip-module-aux", false),
    /// Whether snapshots and values of versions that are not known yet are refused, or read as far as all in them is known.
    rdb_version_check: Enum<RdbVersionCheck> = choice("rdb-version-check", RdbVersionCheck::Strict),
    /// Whether snapshots have a checksum.
    rdbchecksum: Bool = yes_no("rdbchecksum", true).immutable(),
    /// Whether strings in snapshots are compressed.
    rdbcompression: Bool = yes_no("rdbcompression", true),
    /// Addresses to listen on for RDMA.
    rdma_bind: RdmaBind = special("rdma-bind").multi().without_effect(),
    /// The completion vector of RDMA.
    rdma_completion_vector: Int = int("rdma-completion-vector", -1, -1, 1024).immutable().without_effect(),
    /// The port for RDMA.
    rdma_port: Int = int("rdma-port", 0, 0, 65535).without_effect(),
    /// The receive buffer of an RDMA connection.
    rdma_rx_size: Int = int("rdma-rx-size", MB, 64 * KB, 16 * MB).immutable().without_effect(),
    // Ours.
    /// The version of Redis that the server reports as `redis_version`. Clients enable features by it.
    redis_version: Text =
        text_or("redis-version", "7.4.0").immutable().check(check::redis_version),
    /// How much of the latest changes is kept for replicas that were away for a while.
    repl_backlog_size: Int = memory("repl-backlog-size", 10 * MB, 1, i64::MAX),
    /// Seconds after which it is freed when there is no replica; 0: never.
    repl_backlog_ttl: Int = int("repl-backlog-ttl", 3600, 0, i64::MAX),
    /// Whether changes for replicas are held back to send fewer packets.
    repl_disable_tcp_nodelay: Bool = yes_no("repl-disable-tcp-nodelay", false).without_effect(),
    /// How a replica loads what it is sent: from a file, or right from the connection.
    repl_diskless_load: Enum<DisklessLoad> =
        choice("repl-diskless-load", DisklessLoad::Disabled).deny_loading(),
    /// Whether replicas are sent snapshots without a file.
    repl_diskless_sync: Bool = yes_no("repl-diskless-sync", true),
    /// Seconds to wait for more replicas before such a snapshot.
    repl_diskless_sync_delay: Int = int("repl-diskless-sync-delay", 5, 0, INT_MAX),
    /// That wait ends when so many are there; 0: never early.
    repl_diskless_sync_max_replicas: Int = int("repl-diskless-sync-max-replicas", 0, 0, INT_MAX),
    /// Whether replication uses Multipath TCP.
    repl_mptcp: Bool = yes_no("repl-mptcp", false).immutable().without_effect(),
    /// Seconds between signs of life to replicas.
    repl_ping_replica_period: Int =
        int("repl-ping-replica-period", 10, 1, INT_MAX).alias("repl-ping-slave-period"),
    // Of Redis 8.
    /// Whether a full sync sends the snapshot on a separate connection.
    repl_rdb_channel: Bool = yes_no("repl-rdb-channel", true).hidden().without_effect(),
    /// Seconds after which a silent replica or primary is given up.
    repl_timeout: Int = int("repl-timeout", 60, 1, INT_MAX),
    /// The address that this replica tells its primary.
    replica_announce_ip: Text = text("replica-announce-ip").alias("slave-announce-ip"),
    /// The port that this replica tells its primary.
    replica_announce_port: Int =
        int("replica-announce-port", 0, 0, 65535).alias("slave-announce-port"),
    /// Whether Sentinel tells others of this replica.
    replica_announced: Bool = yes_no("replica-announced", true),
    // Of Redis 8.
    /// Bytes of changes that a replica gathers while it loads a snapshot.
    replica_full_sync_buffer_limit: Int =
        memory("replica-full-sync-buffer-limit", 0, 0, i64::MAX).hidden().without_effect(),
    /// Whether a replica goes on when it cannot write to disk.
    replica_ignore_disk_write_errors: Bool = yes_no("replica-ignore-disk-write-errors", false).without_effect(),
    /// Whether a replica leaves eviction to its primary.
    replica_ignore_maxmemory: Bool =
        yes_no("replica-ignore-maxmemory", true).alias("slave-ignore-maxmemory"),
    /// Whether a replica frees its old data in the background.
    replica_lazy_flush: Bool = yes_no("replica-lazy-flush", true).alias("slave-lazy-flush").without_effect(),
    // Ours.
    /// What a replica does with a command that it does not support: stop before it, request a full synchronization, or skip it and lose its data.
    replica_on_unsupported_command: Enum<UnsupportedCommand> =
        choice("replica-on-unsupported-command", UnsupportedCommand::Stop),
    /// Sentinel promotes the replica with the lowest number; 0: never this one.
    replica_priority: Int = int("replica-priority", 100, 0, INT_MAX).alias("slave-priority"),
    /// Whether clients cannot write to a replica.
    replica_read_only: Bool = yes_no("replica-read-only", true).alias("slave-read-only"),
    /// Whether a replica answers while it has no connection to its primary.
    replica_serve_stale_data: Bool =
        yes_no("replica-serve-stale-data", true).alias("slave-serve-stale-data"),
    /// The primary to follow; `no one`: none.
    replicaof: ReplicaOf = special("replicaof").alias("slaveof").multi().immutable(),
    /// The password of the user `default`.
    requirepass: Text = text("requirepass").sensitive(),
    // Of Redis 8.
    /// Whether snapshots and RESTORE payloads are validated in depth.
    sanitize_dump_payload: Enum<SanitizePayload> =
        choice("sanitize-dump-payload", SanitizePayload::No).hidden().without_effect(),
    /// Snapshots are written after so many seconds if there were so many changes; an empty text: never by itself.
    save: SavePoints = special("save").multi(),
    /// CPUs for the threads that serve clients, such as `0-7:2`.
    server_cpulist: Text = text("server-cpulist").alias("server_cpulist").immutable(),
    /// Sets of more integers get a hash table.
    set_max_intset_entries: Int = int("set-max-intset-entries", 512, 0, i64::MAX),
    /// Sets with more members get a hash table.
    set_max_listpack_entries: Int = int("set-max-listpack-entries", 128, 0, i64::MAX),
    /// Sets with a longer member get a hash table.
    set_max_listpack_value: Int = int("set-max-listpack-value", 64, 0, i64::MAX),
    /// Whether the process's title tells what it does.
    set_proc_title: Bool = yes_no("set-proc-title", true).immutable(),
    /// What `SHUTDOWN` is told on SIGINT.
    shutdown_on_sigint: Flags<ShutdownFlags> = flags("shutdown-on-sigint", check::shutdown_flags),
    /// What `SHUTDOWN` is told on SIGTERM. `failover` has a replica take over first.
    shutdown_on_sigterm: Flags<ShutdownFlags> = flags("shutdown-on-sigterm", check::shutdown_flags),
    /// Seconds for which the end waits for replicas.
    shutdown_timeout: Int = int("shutdown-timeout", 10, 0, INT_MAX),
    /// A slot moves once no more than this is left to send.
    slot_migration_max_failover_repl_bytes: Int =
        memory_or_none("slot-migration-max-failover-repl-bytes", 0, -1, i64::MAX),
    // Of Redis 8.
    /// How many arguments an entry of the command log keeps.
    slowlog_entry_max_argc: Int = int("slowlog-entry-max-argc", 32, 2, INT_MAX).hidden(),
    // Of Redis 8.
    /// How many bytes of each argument an entry of the command log keeps.
    slowlog_entry_max_string_len: Int =
        int("slowlog-entry-max-string-len", 128, 1, i64::MAX).hidden(),
    /// A mark on all packets, for firewalls.
    socket_mark_id: Int = int("socket-mark-id", 0, 0, UINT_MAX).immutable().without_effect(),
    // Ours.
    /// Free disk space that spill files leave for the append-only file, beyond room for a snapshot.
    spill_disk_reserve: Int = memory("spill-disk-reserve", 128 * MB, 0, i64::MAX),
    /// Whether writes are refused after a snapshot could not be saved.
    stop_writes_on_bgsave_error: Bool = yes_no("stop-writes-on-bgsave-error", true),
    // Of Redis 8.
    /// Seconds for which a stream remembers idempotent ids, unless XCFGSET says otherwise.
    stream_idmp_duration: Int = int("stream-idmp-duration", 100, 1, 86400).hidden(),
    // Of Redis 8.
    /// How many idempotent ids a stream remembers per producer, unless XCFGSET says otherwise.
    stream_idmp_maxsize: Int = int("stream-idmp-maxsize", 100, 1, 10000).hidden(),
    /// The size of a stream's nodes; 0: no limit.
    stream_node_max_bytes: Int = memory("stream-node-max-bytes", 4 * KB, 0, i64::MAX),
    /// How many entries a stream's node has; 0: no limit.
    stream_node_max_entries: Int = int("stream-node-max-entries", 100, 0, i64::MAX),
    /// Which service manager is told that the server is ready.
    supervised: Enum<Supervised> = choice("supervised", Supervised::No).immutable(),
    /// Whether the log goes to syslog, too.
    syslog_enabled: Bool = yes_no("syslog-enabled", false).immutable(),
    /// The facility of these lines.
    syslog_facility: Enum<SyslogFacility> =
        choice("syslog-facility", SyslogFacility::Local0).immutable(),
    /// The name before these lines.
    syslog_ident: Text = text_or("syslog-ident", "valkey").immutable(),
    /// How many connections may wait to be accepted.
    tcp_backlog: Int = int("tcp-backlog", 511, 0, INT_MAX).immutable(),
    /// Seconds of silence after which it is tested whether a client is still there; 0: never.
    tcp_keepalive: Int = int("tcp-keepalive", 300, 0, INT_MAX),
    // Ours.
    /// Event loops, with a thread each; 0: as many as there are CPUs.
    threads: Int = int("threads", 0, 0, 1024).immutable(),
    /// Seconds after which an idle client is disconnected; 0: never.
    timeout: Int = int("timeout", 0, 0, INT_MAX),
    /// Whether clients must show a certificate.
    tls_auth_clients: Enum<TlsAuthClients> = choice("tls-auth-clients", TlsAuthClients::Yes),
    /// The field of a client's certificate that names its user.
    tls_auth_clients_user: Enum<TlsAuthClientsUser> =
        choice("tls-auth-clients-user", TlsAuthClientsUser::Off),
    /// Seconds after which certificates are read again if they have changed; 0: never.
    tls_auto_reload_interval: Int = int("tls-auto-reload-interval", 0, 0, INT_MAX),
    /// A folder with certificates of trusted authorities.
    tls_ca_cert_dir: Text = text("tls-ca-cert-dir").volatile(),
    /// A file with certificates of trusted authorities.
    tls_ca_cert_file: Text = text("tls-ca-cert-file").volatile(),
    /// The server's certificate.
    tls_cert_file: Text = text("tls-cert-file").volatile(),
    /// Ciphers for TLS 1.2.
    tls_ciphers: Text = text("tls-ciphers"),
    /// Ciphers for TLS 1.3.
    tls_ciphersuites: Text = text("tls-ciphersuites"),
    /// The certificate for connections to other servers; without it the server's.
    tls_client_cert_file: Text = text("tls-client-cert-file").volatile(),
    /// The key of that certificate.
    tls_client_key_file: Text = text("tls-client-key-file").volatile(),
    /// The password of that key.
    tls_client_key_file_pass: Text = text("tls-client-key-file-pass").sensitive(),
    /// Whether the cluster bus is encrypted.
    tls_cluster: Bool = yes_no("tls-cluster", false),
    /// Parameters for Diffie-Hellman.
    tls_dh_params_file: Text = text("tls-dh-params-file").volatile().without_effect(),
    /// The key of the server's certificate.
    tls_key_file: Text = text("tls-key-file").volatile(),
    /// The password of that key.
    tls_key_file_pass: Text = text("tls-key-file-pass").sensitive(),
    /// The port for clients with TLS; 0: none.
    tls_port: Int = int("tls-port", 0, 0, 65535),
    /// Whether the server's order of ciphers counts.
    tls_prefer_server_ciphers: Bool = yes_no("tls-prefer-server-ciphers", false),
    /// The versions of TLS that are allowed.
    tls_protocols: Text = text("tls-protocols"),
    /// Whether the connection to the primary is encrypted.
    tls_replication: Bool = yes_no("tls-replication", false),
    /// How many TLS sessions can be resumed; 0: no limit.
    tls_session_cache_size: Int = int("tls-session-cache-size", 20 * KB, 0, INT_MAX),
    /// Seconds for which a TLS session can be resumed.
    tls_session_cache_timeout: Int = int("tls-session-cache-timeout", 300, 0, INT_MAX),
    /// Whether TLS sessions can be resumed.
    tls_session_caching: Bool = yes_no("tls-session-caching", true),
    /// How many keys are remembered for client-side caches; 0: no limit.
    tracking_table_max_keys: Int = int("tracking-table-max-keys", 1000000, 0, i64::MAX),
    /// The path of a socket for clients on this machine.
    unixsocket: Text = text("unixsocket").immutable(),
    /// The group of that socket.
    unixsocketgroup: Text = text("unixsocketgroup").immutable(),
    /// The permissions of that socket.
    unixsocketperm: Int = octal("unixsocketperm", 0, 0, 0o777).immutable(),
    /// Whether a panic exits instead of aborting.
    use_exit_on_panic: Bool = yes_no("use-exit-on-panic", false).hidden().without_effect(),
    // Of Redis 8.
    /// Whether commands on vector sets do without threads of their own.
    vset_force_single_threaded_execution: Bool =
        yes_no("vset-force-single-threaded-execution", false).hidden().without_effect(),
    /// Milliseconds after which the log tells what a slow command does.
    watchdog_period: Int = int("watchdog-period", 0, 0, INT_MAX).hidden().without_effect(),
    /// Sorted sets with more members get a skip list.
    zset_max_listpack_entries: Int =
        int("zset-max-listpack-entries", 128, 0, i64::MAX).alias("zset-max-ziplist-entries"),
    /// Sorted sets with a longer member get a skip list.
    zset_max_listpack_value: Int =
        memory("zset-max-listpack-value", 64, 0, i64::MAX).alias("zset-max-ziplist-value"),
}
