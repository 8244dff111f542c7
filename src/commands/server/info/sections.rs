//! The INFO sections that describe the server, its clients, persistence, replication and the
//! keyspace.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;

use tsubame_base::sys::{cpu_seconds, monotonic_ms, thread_cpu_seconds, unix_us};
use tsubame_config::{Choice, TSUBAME_VERSION, VALKEY_VERSION};

use super::{InfoWriter, list_item};
use crate::backup::Backup;
use crate::dispatch::ticks_per_second;
use crate::node::shutdown::Shutdown;
use crate::persistence::Persistence;
use crate::persistence::save::unsaved_changes;
use crate::replication::DataGuard;
use crate::server::replication::{LinkState, Primary, ReplId};
use crate::server::{PauseKind, RejectReason};

static OS: LazyLock<String> = LazyLock::new(|| {
    let uname = rustix::system::uname();
    let text = |part: &std::ffi::CStr| part.to_string_lossy().into_owned();
    [text(uname.sysname()), text(uname.release()), text(uname.machine())].join(" ")
});

static EXECUTABLE: LazyLock<PathBuf> =
    LazyLock::new(|| std::env::current_exe().unwrap_or_default());

pub(super) fn server(out: &mut InfoWriter<'_>) {
    let server = out.server;
    let config = &server.config;
    let uptime = out.now_ms.saturating_sub(server.status.started_ms) / 1000;
    out.section("Server");
    out.field("redis_version", config.reported_redis_version());
    let identity = config.identity();
    // Clients take any of these fields as a sign of Valkey.
    if !identity.is_redis() {
        out.field("server_name", "valkey");
        out.field("valkey_version", VALKEY_VERSION);
        out.field("valkey_release_stage", "ga");
    }
    out.field("tsubame_version", TSUBAME_VERSION);
    out.field("redis_git_sha1", "00000000");
    out.field("redis_git_dirty", 0);
    out.field("redis_build_id", "0");
    let mode = if server.is_cluster() { "cluster" } else { "standalone" };
    out.field(identity.select("redis_mode", "server_mode"), mode);
    out.field("os", &*OS);
    out.field("arch_bits", usize::BITS);
    out.field("monotonic_clock", "quanta");
    out.field("multiplexing_api", tsubame_base::sys::os::MULTIPLEXING_API);
    // Tools expect these fields, although the server is not written in C.
    if identity.is_redis() {
        out.field("atomicvar_api", "rust-std");
    }
    out.field("gcc_version", "0.0.0");
    out.field("process_id", std::process::id());
    out.field("process_supervised", crate::process::active_supervisor(config).word());
    out.field("run_id", &server.status.run_id);
    out.field("tcp_port", config.client_port());
    out.field("server_time_usec", unix_us());
    out.field("uptime_in_seconds", uptime);
    out.field("uptime_in_days", uptime / 86_400);
    out.field("hz", ticks_per_second(out.server));
    for name in ["configured_hz", "clients_hz"] {
        out.field(name, config.hz.get());
    }
    // The low 24 bits of the time in seconds, as stored in entries.
    out.field("lru_clock", (out.now_ms / 1000) & 0x7f_ffff);
    out.field("executable", EXECUTABLE.display());
    out.field("config_file", config.file().unwrap_or_default().display());
    out.field("io_threads_active", 0);
    if let Some(deadline_ms) = Shutdown::of(server).deadline_ms() {
        out.field("shutdown_in_milliseconds", deadline_ms.saturating_sub(out.now_ms));
    }
    out.field("availability_zone", config.availability_zone.string());
    let mut listener = 0;
    let mut add = |out: &mut InfoWriter<'_>, line: String| {
        out.field(format!("listener{listener}"), line);
        listener += 1;
    };
    let bind: String =
        config.bind.get().iter().map(|addr| format!(",bind={}", list_item(addr))).collect();
    if config.port.get() != 0 {
        add(out, format!("name=tcp{bind},port={}", config.port.get()));
    }
    if !config.unixsocket.is_empty() {
        add(out, format!("name=unix,bind={}", list_item(&config.unixsocket.string())));
    }
    if config.tls_port.get() != 0 {
        add(out, format!("name=tls{bind},port={}", config.tls_port.get()));
    }
}

pub(super) fn clients(out: &mut InfoWriter<'_>) {
    let server = out.server;
    let clients = server.clients.summary();
    out.section("Clients");
    out.field("connected_clients", clients.connected);
    // Valkey and Redis count one inbound and one outbound link per other node.
    let links = server.sharding().map_or(0, |cluster| {
        cluster.with(|cluster, _| 2 * cluster.nodes().count().saturating_sub(1))
    });
    out.field("cluster_connections", links);
    out.field("maxclients", server.config.maxclients.get());
    out.field("client_recent_max_input_buffer", clients.input_bytes_max);
    out.field("client_recent_max_output_buffer", clients.output_bytes_max);
    out.field("blocked_clients", clients.blocked);
    out.field("tracking_clients", clients.tracking);
    out.field("pubsub_clients", clients.subscribed);
    out.field("watching_clients", clients.watching);
    out.field("clients_in_timeout_table", clients.with_deadline);
    out.field("total_watched_keys", clients.watched_keys);
    out.field("total_blocking_keys", out.blocking_keys.total);
    out.field("total_blocking_keys_on_nokey", out.blocking_keys.on_nokey);
    let by_client = server.pause.client_pause_until(out.now_ms);
    // A pause started by the server itself may have no deadline.
    let by_server = server.pause.until(out.now_ms).filter(|until| *until != u64::MAX);
    let actions = match server.pause.kind(out.now_ms) {
        Some(PauseKind::All) => "all",
        Some(PauseKind::Write) => "write",
        None => "none",
    };
    let reason = match server.pause.purpose() {
        _ if by_client.is_some() => "client_pause",
        Some(purpose) => purpose.name(),
        None => "none",
    };
    out.field("paused_reason", reason);
    out.field("paused_actions", actions);
    let remaining = by_client.or(by_server).map_or(0, |until| until.saturating_sub(out.now_ms));
    out.field("paused_timeout_milliseconds", remaining);
}

/// The copy-on-write fields are always 0, because the server does not fork.
pub(super) fn persistence(out: &mut InfoWriter<'_>) {
    let server = out.server;
    let saves = Persistence::of(server).saves.stats();
    let loading = Persistence::of(server).loading.progress();
    let loaded = Persistence::of(server).loading.last();
    let status = |is_ok| if is_ok { "ok" } else { "err" };
    let seconds = |time: Option<u64>| time.map_or(-1, |time| time as i64);
    out.section("Persistence");
    let is_async = server.replication.is_async_loading.load(Relaxed);
    out.field("loading", u8::from(loading.is_some() && !is_async));
    out.field("async_loading", u8::from(is_async));
    for name in ["current_cow_peak", "current_cow_size"] {
        out.field(name, 0);
    }
    out.field("current_cow_size_age", 0);
    let (keys, keys_total) = saves.keys;
    let percent = 100.0 * keys as f64 / keys_total.max(1) as f64;
    out.field("current_fork_perc", format_args!("{percent:.2}"));
    out.field("current_save_keys_processed", keys);
    out.field("current_save_keys_total", keys_total);
    out.field("rdb_changes_since_last_save", unsaved_changes(server));
    let is_saving = saves.running_s.is_some() || server.replication.snapshots.load(Relaxed) > 0;
    out.field("rdb_bgsave_in_progress", u8::from(is_saving));
    out.field("rdb_last_save_time", saves.last_save_s);
    out.field("rdb_last_bgsave_status", status(!saves.has_failed));
    out.field("rdb_last_bgsave_time_sec", seconds(saves.last_duration_s));
    out.field("rdb_current_bgsave_time_sec", seconds(saves.running_s));
    out.field("rdb_saves", saves.count);
    out.field("rdb_last_cow_size", 0);
    out.field("rdb_last_load_keys_expired", loaded.expired);
    out.field("rdb_last_load_keys_loaded", loaded.keys);
    let aof = &Persistence::of(server).aof;
    let (rewrites, is_aof_enabled) = (aof.rewrites.stats(), server.config.appendonly.get());
    out.field("aof_enabled", u8::from(is_aof_enabled));
    out.field("aof_rewrite_in_progress", u8::from(rewrites.running_s.is_some()));
    out.field("aof_rewrite_scheduled", u8::from(rewrites.is_scheduled));
    out.field("aof_last_rewrite_time_sec", seconds(rewrites.last_duration_s));
    out.field("aof_current_rewrite_time_sec", seconds(rewrites.running_s));
    out.field("aof_last_bgrewrite_status", status(rewrites.failures == 0));
    out.field("aof_rewrites", rewrites.count);
    out.field("aof_rewrites_consecutive_failures", rewrites.failures);
    out.field(
        "aof_last_write_status",
        status(!server.status.is_rejecting(RejectReason::AofWriteFailed)),
    );
    out.field("aof_last_cow_size", 0);
    out.field("module_fork_in_progress", 0);
    out.field("module_fork_last_cow_size", 0);
    out.field("slot_migration_fork_in_progress", 0);
    // Tsubame extension: the space that is left in the file system of `dir`.
    if let Ok(fs) = rustix::fs::statvfs(".") {
        out.field("dir_available_bytes", fs.f_bavail.saturating_mul(fs.f_frsize));
    }
    if is_aof_enabled {
        let sizes = aof.sizes();
        out.field("aof_current_size", sizes.current);
        out.field("aof_base_size", sizes.base);
        out.field("aof_pending_rewrite", u8::from(rewrites.is_scheduled));
        out.field("aof_buffer_length", sizes.queued);
        out.field("aof_pending_bio_fsync", u8::from(sizes.unsynced > 0));
        out.field("aof_delayed_fsync", sizes.delayed_syncs);
        // Tsubame extension: the bytes of the current AOF file that would survive a power failure.
        out.field("aof_synced_size", sizes.synced);
        // Tsubame extension: about the memory that replaying the AOF would need.
        out.field("aof_memory_peak", crate::persistence::sample_load_memory(server));
    }
    if let Some(loading) = loading {
        let (bytes, total) = (loading.bytes, loading.bytes_total);
        let elapsed_ms = out.now_ms.saturating_sub(loading.started_ms);
        let remaining_ms = (elapsed_ms * total.saturating_sub(bytes)).checked_div(bytes);
        out.field("loading_start_time", loading.started_ms / 1000);
        out.field("loading_total_bytes", total);
        out.field("loading_rdb_used_mem", 0);
        out.field("loading_loaded_bytes", bytes);
        let percent = 100.0 * bytes as f64 / total.max(1) as f64;
        out.field("loading_loaded_perc", format_args!("{percent:.2}"));
        out.field("loading_eta_seconds", remaining_ms.unwrap_or(0) / 1000);
    }
}

/// Tsubame extension: one line of statistics per worker.
pub(super) fn threads(out: &mut InfoWriter<'_>) {
    out.section("Threads");
    out.field("threads", out.server.worker_count());
    out.field("active_threads", out.server.workers.active_count());
    for (id, worker) in out.server.workers.stats.iter().enumerate() {
        let busy = out.server.clock.delta_as_nanos(0, worker.busy_ticks.get()) / 1000;
        let line = format!(
            "connections={},commands={},rounds={},busy_usec={busy},lock_windows={},\
             lock_contended={},parked={},barrier_acquisitions={},transaction_retries={},\
             migrated_connections={},batched_transfers={}",
            out.server.workers.conn_counts[id].load(Relaxed),
            worker.commands_processed.get(),
            worker.loops.get(),
            worker.lock_windows.get(),
            worker.lock_contended.get(),
            worker.parked.get(),
            worker.barrier_acquisitions.get(),
            worker.transaction_retries.get(),
            worker.migrated_connections.get(),
            worker.batched_transfers.get(),
        );
        out.field(format!("thread_{id}"), line);
    }
}

/// Writes the state of the continuous backup.
pub(super) fn backup(out: &mut InfoWriter<'_>) {
    let status = Backup::of(out.server).status().clone();
    out.section("Backup");
    out.field("backup_enabled", u8::from(!out.server.config.backup_url.is_empty()));
    out.field("backup_status", status.name());
    out.field("backup_failing", u8::from(status.is_failing()));
    out.field("backup_lag_seconds", format_args!("{:.3}", status.lag_ms() as f64 / 1000.0));
    out.field("backup_lag_bytes", status.lag_bytes);
    out.field("backup_last_snapshot_time", status.last_snapshot_ms / 1000);
    out.field("backup_last_upload_time", status.last_upload_ms / 1000);
    out.field("backup_uploaded_bytes", status.uploaded_bytes);
    out.field("backup_errors", status.errors);
    out.field("backup_last_error", status.last_error);
}

/// Writes the replication role, the connected replicas and the backlog state.
pub(super) fn replication(out: &mut InfoWriter<'_>) {
    let server = out.server;
    let (replication, config) = (&server.replication, &server.config);
    let (history, end) = (replication.history(), server.engine.oplog.end());
    out.section("Replication");
    out.field("role", if replication.is_replica() { "slave" } else { "master" });
    if let Some(primary) = replication.primary() {
        write_replica_fields(out, &primary, end);
    }
    let replicas = replication.replicas();
    out.field("connected_slaves", replicas.len());
    if config.min_replicas_to_write.get() > 0 && config.min_replicas_max_lag.get() > 0 {
        out.field("min_slaves_good_slaves", replication.good_replicas());
    }
    for (number, replica) in replicas.iter().enumerate() {
        let (state, lag_s) = (replica.state().name(), replica.lag_s());
        let (ip, port, offset) = (list_item(&replica.ip), replica.port, replica.acked());
        let line =
            format!("ip={ip},port={port},state={state},offset={offset},lag={lag_s},type=replica");
        out.field(format!("slave{number}"), line);
    }
    write_replica_wait_fields(out);
    out.field("replicas_waiting_psync", 0);
    out.field("master_failover_state", replication.failover_state());
    out.field("master_replid", history.id);
    let (previous_id, previous_end) = match history.previous {
        Some((id, end)) => (id, end as i64 + 1),
        None => (ReplId::NONE, -1),
    };
    out.field("master_replid2", previous_id);
    out.field("master_repl_offset", end);
    out.field("second_repl_offset", previous_end);
    // Other threads may have extended and trimmed the log since `end` was read.
    let is_journal_only = crate::persistence::journal::is_only_log_reader(server);
    let start = if is_journal_only { end } else { server.engine.oplog.start().min(end) };
    let has_backlog = server.engine.oplog.is_enabled() && !is_journal_only || end > start;
    out.field("repl_backlog_active", u8::from(has_backlog));
    out.field("repl_backlog_size", config.repl_backlog_size.get());
    out.field("repl_backlog_first_byte_offset", if has_backlog { start + 1 } else { 0 });
    out.field("repl_backlog_histlen", end - start);
}

/// Writes whether a cluster node waits for its replicas, and whether it could succeed its primary.
fn write_replica_wait_fields(out: &mut InfoWriter<'_>) {
    let server = out.server;
    let Some(cluster) = server.cluster() else { return };
    cluster.read(|cluster| {
        let mode = match () {
            () if server.strong().is_some() => "strong",
            () if cluster.waits_for_replicas() => "yes",
            () if cluster.is_mixed() => "mixed",
            () => "no",
        };
        out.field("wait_for_replicas", mode);
        if let Some(replicas) = cluster.in_sync_replicas() {
            out.field("write_copies", 1 + replicas.len());
            let ids = Vec::from_iter(replicas.iter().map(|id| id.as_str()));
            out.field("in_sync_replicas", ids.join(","));
        }
        if cluster.myself().is_replica() {
            let blocker = cluster.failover_blocker(cluster.my_key());
            out.field("replica_failover_blocker", blocker.map_or("none", |it| it.name()));
        }
        if let Some(role) = cluster.site_role() {
            out.field("site_role", role.name());
        }
        out.field("stale_promotions", cluster.stats().stale_promotions);
    });
    out.field("last_slow_replica", &*server.replication.last_slow_replica.lock());
}

/// Writes the fields that only a replica reports.
fn write_replica_fields(out: &mut InfoWriter<'_>, primary: &Primary, end: u64) {
    let config = &out.server.config;
    let is_up = primary.link.state == LinkState::Connected;
    let seconds_since = |then_ms: u64| (monotonic_ms().saturating_sub(then_ms) / 1000) as i64;
    let (last_io_s, down_s) =
        (seconds_since(primary.link.last_io_ms), seconds_since(primary.link.down_since_ms));
    out.field("master_host", &primary.host);
    out.field("master_port", primary.port);
    out.field("master_link_status", if is_up { "up" } else { "down" });
    out.field("master_last_io_seconds_ago", if is_up { last_io_s } else { -1 });
    let sync = match primary.link.state {
        LinkState::Sync { received, total } => Some((received, total)),
        _ => None,
    };
    out.field("master_sync_in_progress", u8::from(sync.is_some()));
    let received = out.server.replication.received.load(Relaxed);
    out.field("slave_read_repl_offset", end.max(received));
    out.field("slave_repl_offset", end);
    if let Some((received, total)) = sync {
        let percent = if total == 0 { 0.0 } else { received as f64 * 100.0 / total as f64 };
        out.field("master_sync_total_bytes", total);
        out.field("master_sync_read_bytes", received);
        out.field("master_sync_left_bytes", total.saturating_sub(received));
        out.field("master_sync_perc", format_args!("{percent:.2}"));
        out.field("master_sync_last_io_seconds_ago", last_io_s);
    }
    if !is_up {
        out.field("master_link_down_since_seconds", down_s);
    }
    let blocker = out.server.promotion_blocker();
    // Sentinel never promotes a replica with priority 0.
    let priority = if blocker.is_some() { 0 } else { config.replica_priority.get() };
    out.field("slave_priority", priority);
    out.field("slave_read_only", u8::from(config.replica_read_only.get()));
    out.field("replica_announced", u8::from(config.replica_announced.get()));
    out.field("replica_promotion_blocker", blocker.map_or("none", |blocker| blocker.name()));
    if let Some(reason) = DataGuard::refusal(out.server) {
        out.field("replica_sync_refused", reason);
    }
    if let Some(halt) = out.server.replication.halt() {
        out.field("replica_halted_command", halt.command);
        out.field("replica_halted_offset", halt.offset);
    }
}

pub(super) fn cpu(out: &mut InfoWriter<'_>) {
    let (user, system) = cpu_seconds();
    let (main_user, main_system) = main_thread_cpu_seconds(out.now_ms);
    out.section("CPU");
    out.field("used_cpu_sys", format_args!("{system:.6}"));
    out.field("used_cpu_user", format_args!("{user:.6}"));
    out.field("used_cpu_sys_children", "0.000000");
    out.field("used_cpu_user_children", "0.000000");
    out.field("used_cpu_sys_main_thread", format_args!("{main_system:.6}"));
    out.field("used_cpu_user_main_thread", format_args!("{main_user:.6}"));
    let first = out.server.workers.stats.first().map_or(0, |worker| worker.busy_ticks.get());
    let active = out.server.clock.delta_as_nanos(0, first) as f64 / 1e9;
    out.field("used_active_time_main_thread", format_args!("{active:.6}"));
    // The other workers are reported as I/O threads, because each does the I/O of its own clients.
    for (id, worker) in out.server.workers.stats.iter().enumerate().skip(1) {
        let active = out.server.clock.delta_as_nanos(0, worker.busy_ticks.get()) as f64 / 1e9;
        out.field(format!("used_active_time_io_thread_{id}"), format!("{active:.6}"));
    }
}

/// Reading these times costs as much as the rest of `INFO`, and they advance in steps of 10 ms.
fn main_thread_cpu_seconds(now_ms: u64) -> (f64, f64) {
    static LAST: parking_lot::Mutex<(u64, (f64, f64))> = parking_lot::Mutex::new((0, (0.0, 0.0)));
    let mut last = LAST.lock();
    if last.0.abs_diff(now_ms) >= 10 {
        *last = (now_ms, thread_cpu_seconds(std::process::id()));
    }
    last.1
}

pub(super) fn modules(out: &mut InfoWriter<'_>) {
    out.section("Modules");
    for module in crate::commands::value_types::modules() {
        let (name, version) = (module.name, module.version);
        let rest = "api=1,filters=0,usedby=[],using=[],options=[]";
        out.field("module", format_args!("name={name},ver={version},{rest}"));
    }
    // Redis appends the fields of its modules here, and `tsubame import` reads them.
    if out.server.engine.store.has_search_indexes() {
        search_fields(out);
    }
}

pub(super) fn search(out: &mut InfoWriter<'_>) {
    out.section("Search");
    search_fields(out);
}

fn search_fields(out: &mut InfoWriter<'_>) {
    let search = &out.server.search;
    out.field("search_number_of_indexes", search.catalog().indexes().len());
    let scanning = search.catalog().indexes().filter(|it| it.scan_progress().is_some()).count();
    out.field("search_number_of_active_indexes_indexing", scanning);
    out.field("search_used_memory_indexes", search.heap_bytes());
}

pub(super) fn cluster(out: &mut InfoWriter<'_>) {
    out.section("Cluster");
    out.field("cluster_enabled", u8::from(out.server.is_cluster()));
    if out.server.is_group() {
        out.field("group_name", out.server.config.group_name.string());
    }
}

/// Writes the same fields as CLUSTER INFO. The section is empty on a standalone server.
pub(super) fn cluster_info(out: &mut InfoWriter<'_>) {
    out.section("Cluster Info");
    if out.server.is_group() && !out.is_named {
        // A client that reads all sections must not find the state and the slots of a cluster.
        out.text.push_str(&crate::commands::cluster::consensus_info_text(out.server));
    } else if let Some(cluster) = out.server.cluster() {
        out.text.push_str(&crate::commands::cluster::info_text(out.server, cluster));
    }
}

/// From Redis 8.6. The section has a field only between HOTKEYS START and HOTKEYS RESET.
pub(super) fn hot_keys(out: &mut InfoWriter<'_>) {
    out.section("Hotkeys");
    if let Some(is_running) = out.server.is_hot_keys_running() {
        out.field("hotkeys-tracking-active", u8::from(is_running));
    }
}

/// Lua is the only engine and is always available.
pub(super) fn scripting_engines(out: &mut InfoWriter<'_>) {
    let scripting = &out.server.scripting;
    let bytes = scripting.vm_bytes() + scripting.function_vm_bytes();
    let overhead = size_of::<tsubame_scripting::Scripting>();
    out.section("Scripting Engines");
    out.field("engines_count", 1);
    out.field("engines_total_used_memory", bytes);
    out.field("engines_total_memory_overhead", overhead);
    let engine = format!(
        "name=LUA,module=built-in,abi_version=4,used_memory={bytes},memory_overhead={overhead}"
    );
    out.field("engine_0", engine);
}

/// Writes the serial number and remaining validity of each certificate in use.
pub(super) fn tls(out: &mut InfoWriter<'_>) {
    out.section("TLS");
    let context = out.server.network.tls.context();
    let context = context.as_deref();
    for (role, identity) in [
        ("server", context.and_then(|context| context.server.as_ref())),
        ("client", context.and_then(|context| context.client.as_ref())),
        ("ca", context.and_then(|context| context.ca_cert.as_ref())),
    ] {
        let remaining =
            identity.map_or(0, |it| it.expires_at_s as i64 - (out.now_ms / 1000) as i64);
        let serial = identity.map_or("none", |identity| identity.serial.as_str());
        out.field(format!("tls_{role}_cert_serial"), serial);
        out.field(format!("tls_{role}_cert_expires_in_seconds"), remaining);
    }
}

pub(super) fn keyspace(out: &mut InfoWriter<'_>) {
    out.section("Keyspace");
    let volatile = out.server.config.identity().select("subexpiry", "keys_with_volatile_items");
    let counts = out.keys.iter().filter(|(_, count)| count.keys > 0);
    for (db, count) in counts {
        let line = format!(
            "keys={},expires={},avg_ttl={},{volatile}={}",
            count.keys,
            count.expires,
            count.average_ttl_ms(out.now_ms),
            count.volatile_hashes
        );
        out.field(format!("db{db}"), line);
    }
}
