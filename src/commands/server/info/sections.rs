//! The sections of INFO that describe the process and its surroundings.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;

use super::Page;
use crate::config::{Choice, MaxmemoryPolicy, Supervised, TSUBAME_VERSION, VALKEY_VERSION};
use crate::persistence::Obstacle;
use crate::replication::{LinkState, Primary, ReplId};
use crate::server::PauseKind;
use crate::session::ClientFlags;
use crate::sys::{cpu_seconds, steady_ms, thread_cpu_seconds, unix_us};

static OS: LazyLock<String> = LazyLock::new(|| {
    let uname = rustix::system::uname();
    let text = |part: &std::ffi::CStr| part.to_string_lossy().into_owned();
    [text(uname.sysname()), text(uname.release()), text(uname.machine())].join(" ")
});

static EXECUTABLE: LazyLock<PathBuf> =
    LazyLock::new(|| std::env::current_exe().unwrap_or_default());

pub(super) fn server(page: &mut Page<'_>) {
    let server = page.server;
    let config = &server.config;
    let uptime = page.now_ms.saturating_sub(server.started_ms) / 1000;
    page.title("Server");
    page.line("redis_version", config.redis_version.string());
    page.line("server_name", "valkey");
    page.line("valkey_version", VALKEY_VERSION);
    page.line("valkey_release_stage", "ga");
    page.line("tsubame_version", TSUBAME_VERSION);
    page.line("redis_git_sha1", "00000000");
    page.line("redis_git_dirty", 0);
    page.line("redis_build_id", "0");
    let poses_as_redis = config.extended_redis_compatibility.get();
    let mode = if server.is_cluster { "cluster" } else { "standalone" };
    page.line(if poses_as_redis { "redis_mode" } else { "server_mode" }, mode);
    page.line("os", &*OS);
    page.line("arch_bits", usize::BITS);
    page.line("monotonic_clock", "quanta");
    page.line("multiplexing_api", "epoll");
    // Tools expect the field; no C compiler made this.
    page.line("gcc_version", "0.0.0");
    page.line("process_id", std::process::id());
    let supervised = match config.supervised.get() {
        Supervised::Auto => Supervised::No,
        named => named,
    };
    page.line("process_supervised", supervised.word());
    page.line("run_id", &server.run_id);
    page.line("tcp_port", config.client_port());
    page.line("server_time_usec", unix_us());
    page.line("uptime_in_seconds", uptime);
    page.line("uptime_in_days", uptime / 86_400);
    for name in ["hz", "configured_hz", "clients_hz"] {
        page.line(name, config.hz.get());
    }
    // 24 bits of seconds, as entries keep them.
    page.line("lru_clock", (page.now_ms / 1000) & 0xff_ffff);
    page.line("executable", EXECUTABLE.display());
    page.line("config_file", config.file().unwrap_or_default().display());
    page.line("io_threads_active", 0);
    if let Some(deadline_ms) = server.shutdown.deadline_ms() {
        page.line("shutdown_in_milliseconds", deadline_ms.saturating_sub(page.now_ms));
    }
    page.line("availability_zone", config.availability_zone.string());
    let mut listener = 0;
    let mut add = |page: &mut Page<'_>, line: String| {
        page.line(format!("listener{listener}"), line);
        listener += 1;
    };
    let bind: String = config.bind.get().iter().map(|addr| format!(",bind={addr}")).collect();
    if config.port.get() != 0 {
        add(page, format!("name=tcp{bind},port={}", config.port.get()));
    }
    if !config.unixsocket.is_empty() {
        add(page, format!("name=unix,bind={}", config.unixsocket.string()));
    }
    if config.tls_port.get() != 0 {
        add(page, format!("name=tls{bind},port={}", config.tls_port.get()));
    }
}

pub(super) fn clients(page: &mut Page<'_>) {
    let server = page.server;
    let clients = server.clients.list();
    let count = |flag| clients.iter().filter(|info| info.flags().has(flag)).count();
    let watched: u32 = clients.iter().map(|info| info.watched.load(Relaxed)).sum();
    let most = |of: fn(&crate::session::ClientInfo) -> u64| {
        clients.iter().map(|info| of(info)).max().unwrap_or(0)
    };
    page.title("Clients");
    page.line("connected_clients", clients.len() - count(ClientFlags::REPLICA));
    // A link to and one from each of the others, as the peers count.
    let links = server.cluster.as_ref().map_or(0, |cluster| {
        cluster.with(|cluster, _| 2 * cluster.nodes().count().saturating_sub(1))
    });
    page.line("cluster_connections", links);
    page.line("maxclients", server.config.maxclients.get());
    let input = most(|info| info.query_bytes.load(Relaxed) + info.query_free.load(Relaxed));
    page.line("client_recent_max_input_buffer", input);
    page.line("client_recent_max_output_buffer", most(|info| info.output_bytes.load(Relaxed)));
    let waiting = ClientFlags(ClientFlags::BLOCKED.0 | ClientFlags::POSTPONED.0);
    page.line("blocked_clients", count(waiting));
    page.line("tracking_clients", count(ClientFlags::TRACKING));
    page.line("pubsub_clients", count(ClientFlags::PUBSUB));
    let watching = clients.iter().filter(|info| info.watched.load(Relaxed) > 0).count();
    page.line("watching_clients", watching);
    page.line("clients_in_timeout_table", count(ClientFlags::HAS_DEADLINE));
    page.line("total_watched_keys", watched);
    page.line("total_blocking_keys", page.awaited_keys.all);
    page.line("total_blocking_keys_on_nokey", page.awaited_keys.of_groups);
    let by_client = server.pause.of_client(page.now_ms);
    // What the server itself does may have no end in time.
    let by_server = server.pause.until(page.now_ms).filter(|until| *until != u64::MAX);
    let actions = match server.pause.kind(page.now_ms) {
        Some(PauseKind::All) => "all",
        Some(PauseKind::Write) => "write",
        None => "none",
    };
    let reason = match server.pause.purpose() {
        _ if by_client.is_some() => "client_pause",
        Some(purpose) => purpose.name(),
        None => "none",
    };
    page.line("paused_reason", reason);
    page.line("paused_actions", actions);
    let left = by_client.or(by_server).map_or(0, |until| until.saturating_sub(page.now_ms));
    page.line("paused_timeout_milliseconds", left);
}

/// Nothing is forked, so no memory is copied on write.
pub(super) fn persistence(page: &mut Page<'_>) {
    let server = page.server;
    let saves = server.persistence.saves.facts();
    let loading = server.persistence.loading.progress();
    let loaded = server.persistence.loading.last();
    let status = |is_ok| if is_ok { "ok" } else { "err" };
    let seconds = |time: Option<u64>| time.map_or(-1, |time| time as i64);
    page.title("Persistence");
    let is_async = server.replication.loads_beside.load(Relaxed);
    page.line("loading", u8::from(loading.is_some() && !is_async));
    page.line("async_loading", u8::from(is_async));
    for name in ["current_cow_peak", "current_cow_size"] {
        page.line(name, 0);
    }
    page.line("current_cow_size_age", 0);
    let (keys, keys_total) = saves.keys;
    let percent = 100.0 * keys as f64 / keys_total.max(1) as f64;
    page.line("current_fork_perc", format!("{percent:.2}"));
    page.line("current_save_keys_processed", keys);
    page.line("current_save_keys_total", keys_total);
    page.line("rdb_changes_since_last_save", server.unsaved_changes());
    let is_saving = saves.running_s.is_some() || server.replication.snapshots.load(Relaxed) > 0;
    page.line("rdb_bgsave_in_progress", u8::from(is_saving));
    page.line("rdb_last_save_time", saves.saved_s);
    page.line("rdb_last_bgsave_status", status(!saves.has_failed));
    page.line("rdb_last_bgsave_time_sec", seconds(saves.took_s));
    page.line("rdb_current_bgsave_time_sec", seconds(saves.running_s));
    page.line("rdb_saves", saves.count);
    page.line("rdb_last_cow_size", 0);
    page.line("rdb_last_load_keys_expired", loaded.expired);
    page.line("rdb_last_load_keys_loaded", loaded.keys);
    let aof = &server.persistence.aof;
    let (rewrites, is_on) = (aof.rewrites.facts(), server.config.appendonly.get());
    page.line("aof_enabled", u8::from(is_on));
    page.line("aof_rewrite_in_progress", u8::from(rewrites.running_s.is_some()));
    page.line("aof_rewrite_scheduled", u8::from(rewrites.is_scheduled));
    page.line("aof_last_rewrite_time_sec", seconds(rewrites.took_s));
    page.line("aof_current_rewrite_time_sec", seconds(rewrites.running_s));
    page.line("aof_last_bgrewrite_status", status(rewrites.failures == 0));
    page.line("aof_rewrites", rewrites.count);
    page.line("aof_rewrites_consecutive_failures", rewrites.failures);
    page.line("aof_last_write_status", status(!server.persistence.refuses(Obstacle::Unwritten)));
    page.line("aof_last_cow_size", 0);
    page.line("module_fork_in_progress", 0);
    page.line("module_fork_last_cow_size", 0);
    page.line("slot_migration_fork_in_progress", 0);
    if is_on {
        let sizes = aof.sizes();
        page.line("aof_current_size", sizes.current);
        page.line("aof_base_size", sizes.base);
        page.line("aof_pending_rewrite", u8::from(rewrites.is_scheduled));
        page.line("aof_buffer_length", sizes.queued);
        page.line("aof_pending_bio_fsync", u8::from(sizes.unsynced > 0));
        page.line("aof_delayed_fsync", sizes.delayed_syncs);
        // Ours: what a power failure would leave of the file that is written to.
        page.line("aof_synced_size", sizes.synced);
    }
    if let Some(loading) = loading {
        let (bytes, total) = (loading.bytes, loading.bytes_total);
        let took_ms = page.now_ms.saturating_sub(loading.began_ms);
        let left_ms = (took_ms * total.saturating_sub(bytes)).checked_div(bytes);
        page.line("loading_start_time", loading.began_ms / 1000);
        page.line("loading_total_bytes", total);
        page.line("loading_rdb_used_mem", 0);
        page.line("loading_loaded_bytes", bytes);
        let percent = 100.0 * bytes as f64 / total.max(1) as f64;
        page.line("loading_loaded_perc", format!("{percent:.2}"));
        page.line("loading_eta_seconds", left_ms.unwrap_or(0) / 1000);
    }
}

/// Ours: what the event loops did, one line each.
pub(super) fn threads(page: &mut Page<'_>) {
    page.title("Threads");
    page.line("threads", page.server.cores());
    for (id, core) in page.server.stats.iter().enumerate() {
        let busy = page.server.clock.delta_as_nanos(0, core.busy_ticks.get()) / 1000;
        let line = format!(
            "connections={},commands={},rounds={},busy_usec={busy},lock_windows={},\
             lock_contended={},put_aside={},gate_closed={},unit_reruns={}",
            page.server.loads[id].load(Relaxed),
            core.commands_processed.get(),
            core.loops.get(),
            core.lock_windows.get(),
            core.lock_contended.get(),
            core.put_aside.get(),
            core.gate_closed.get(),
            core.unit_reruns.get(),
        );
        page.line(format!("thread_{id}"), line);
    }
}

/// Whom the server follows and who follows it.
pub(super) fn replication(page: &mut Page<'_>) {
    let server = page.server;
    let (replication, config) = (&server.replication, &server.config);
    let (history, end) = (replication.history(), server.oplog.end());
    page.title("Replication");
    page.line("role", if replication.is_replica() { "slave" } else { "master" });
    if let Some(primary) = replication.primary() {
        following(page, &primary, end);
    }
    let replicas = replication.replicas();
    page.line("connected_slaves", replicas.len());
    if config.min_replicas_to_write.get() > 0 && config.min_replicas_max_lag.get() > 0 {
        page.line("min_slaves_good_slaves", replication.good_replicas());
    }
    for (number, replica) in replicas.iter().enumerate() {
        let (state, lag_s) = (replica.state().name(), replica.lag_s());
        let (ip, port, offset) = (&replica.ip, replica.port, replica.acked());
        let line =
            format!("ip={ip},port={port},state={state},offset={offset},lag={lag_s},type=replica");
        page.line(format!("slave{number}"), line);
    }
    page.line("replicas_waiting_psync", 0);
    page.line("master_failover_state", replication.failover_state());
    page.line("master_replid", history.id);
    let (former, former_end) = match history.former {
        Some((id, end)) => (id, end as i64 + 1),
        None => (ReplId::NONE, -1),
    };
    page.line("master_replid2", former);
    page.line("master_repl_offset", end);
    page.line("second_repl_offset", former_end);
    let start = server.oplog.start();
    let is_kept = server.oplog.is_on() || end > start;
    page.line("repl_backlog_active", u8::from(is_kept));
    page.line("repl_backlog_size", config.repl_backlog_size.get());
    page.line("repl_backlog_first_byte_offset", if is_kept { start + 1 } else { 0 });
    page.line("repl_backlog_histlen", end - start);
}

/// How a replica is doing.
fn following(page: &mut Page<'_>, primary: &Primary, end: u64) {
    let config = &page.server.config;
    let is_up = primary.link == LinkState::Connected;
    let since = |then_ms: u64| (steady_ms().saturating_sub(then_ms) / 1000) as i64;
    let (heard, down) = (since(primary.heard_ms), since(primary.down_since_ms));
    page.line("master_host", &primary.host);
    page.line("master_port", primary.port);
    page.line("master_link_status", if is_up { "up" } else { "down" });
    page.line("master_last_io_seconds_ago", if is_up { heard } else { -1 });
    let sync = match primary.link {
        LinkState::Sync { received, total } => Some((received, total)),
        _ => None,
    };
    page.line("master_sync_in_progress", u8::from(sync.is_some()));
    let received = page.server.replication.received.load(Relaxed);
    page.line("slave_read_repl_offset", end.max(received));
    page.line("slave_repl_offset", end);
    if let Some((received, total)) = sync {
        let share = if total == 0 { 0.0 } else { received as f64 * 100.0 / total as f64 };
        page.line("master_sync_total_bytes", total);
        page.line("master_sync_read_bytes", received);
        page.line("master_sync_left_bytes", total.saturating_sub(received));
        page.line("master_sync_perc", format!("{share:.2}"));
        page.line("master_sync_last_io_seconds_ago", heard);
    }
    if !is_up {
        page.line("master_link_down_since_seconds", down);
    }
    let blocker = page.server.promotion_blocker();
    // Sentinel never promotes a replica with priority 0.
    let priority = if blocker.is_some() { 0 } else { config.replica_priority.get() };
    page.line("slave_priority", priority);
    page.line("slave_read_only", u8::from(config.replica_read_only.get()));
    page.line("replica_announced", u8::from(config.replica_announced.get()));
    page.line("replica_promotion_blocker", blocker.map_or("none", |blocker| blocker.name()));
    if let Some(halt) = page.server.replication.halt() {
        page.line("replica_halted_command", halt.command);
        page.line("replica_halted_offset", halt.offset);
    }
}

pub(super) fn cpu(page: &mut Page<'_>) {
    let (user, system) = cpu_seconds();
    let (main_user, main_system) = thread_cpu_seconds(std::process::id());
    page.title("CPU");
    page.line("used_cpu_sys", format!("{system:.6}"));
    page.line("used_cpu_user", format!("{user:.6}"));
    page.line("used_cpu_sys_children", "0.000000");
    page.line("used_cpu_user_children", "0.000000");
    page.line("used_cpu_sys_main_thread", format!("{main_system:.6}"));
    page.line("used_cpu_user_main_thread", format!("{main_user:.6}"));
    let first = page.server.stats.first().map_or(0, |core| core.busy_ticks.get());
    let active = page.server.clock.delta_as_nanos(0, first) as f64 / 1e9;
    page.line("used_active_time_main_thread", format!("{active:.6}"));
    // Every further event loop reads and writes for its own clients.
    for (id, core) in page.server.stats.iter().enumerate().skip(1) {
        let active = page.server.clock.delta_as_nanos(0, core.busy_ticks.get()) as f64 / 1e9;
        page.line(format!("used_active_time_io_thread_{id}"), format!("{active:.6}"));
    }
}

pub(super) fn modules(page: &mut Page<'_>) {
    page.title("Modules");
}

pub(super) fn cluster(page: &mut Page<'_>) {
    page.title("Cluster");
    page.line("cluster_enabled", u8::from(page.server.is_cluster));
}

/// What CLUSTER INFO answers; nothing outside of a cluster.
pub(super) fn cluster_info(page: &mut Page<'_>) {
    page.title("Cluster Info");
    if let Some(cluster) = &page.server.cluster {
        page.text.push_str(&crate::commands::cluster::info_text(cluster));
    }
}

/// Of Redis 8.6: only there from HOTKEYS START to HOTKEYS RESET.
pub(super) fn hot_keys(page: &mut Page<'_>) {
    if let Some(is_running) = page.server.is_hunting_hot_keys() {
        page.title("Hotkeys");
        page.line("hotkeys-tracking-active", u8::from(is_running));
    }
}

/// Lua is the one engine, and always there.
pub(super) fn scripting_engines(page: &mut Page<'_>) {
    let scripting = &page.server.scripting;
    let bytes = scripting.vm_bytes() + scripting.function_vm_bytes();
    let overhead = size_of::<crate::scripting::Scripting>();
    page.title("Scripting Engines");
    page.line("engines_count", 1);
    page.line("engines_total_used_memory", bytes);
    page.line("engines_total_memory_overhead", overhead);
    let engine = format!(
        "name=LUA,module=built-in,abi_version=4,used_memory={bytes},memory_overhead={overhead}"
    );
    page.line("engine_0", engine);
}

/// The certificates in use.
pub(super) fn tls(page: &mut Page<'_>) {
    page.title("TLS");
    let context = page.server.tls.context();
    let context = context.as_deref();
    for (of, identity) in [
        ("server", context.and_then(|context| context.server.as_ref())),
        ("client", context.and_then(|context| context.client.as_ref())),
        ("ca", context.and_then(|context| context.authority.as_ref())),
    ] {
        let left = identity.map_or(0, |it| it.expires as i64 - (page.now_ms / 1000) as i64);
        let serial = identity.map_or("none", |identity| identity.serial.as_str());
        page.line(format!("tls_{of}_cert_serial"), serial);
        page.line(format!("tls_{of}_cert_expires_in_seconds"), left);
    }
}

pub(super) fn keyspace(page: &mut Page<'_>) {
    page.title("Keyspace");
    let counts = page.keys.iter().enumerate().filter(|(_, count)| count.keys > 0);
    for (db, count) in counts {
        let line = format!(
            "keys={},expires={},avg_ttl={},keys_with_volatile_items={}",
            count.keys,
            count.expires,
            count.average_ttl_ms(page.now_ms),
            count.volatile_hashes
        );
        page.line(format!("db{db}"), line);
    }
}

/// How the policy is called, for the memory section.
pub(super) fn policy_name(policy: MaxmemoryPolicy) -> &'static str {
    policy.word()
}
