//! Renders all metric families.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use tsubame_config::{Percentiles, TSUBAME_VERSION};
use tsubame_storage::stats::{CommandLogKind, Distribution};

use super::exposition::{Exposition, Format, MetricType};
use super::names::{COUNTERS, GAUGES};
use super::{tiered, zones};
use crate::commands::server::{KeyspaceCounts, render_sections};
use crate::server::{CommandTotals, ReplyWait, Server};

/// The `INFO` sections to export. Command statistics are read directly from the counters, which
/// have more detail.
const SECTIONS: &[&str] = &[
    "server",
    "tls",
    "clients",
    "memory",
    "persistence",
    "backup",
    "tiered",
    "databases",
    "feeds",
    "stats",
    "replication",
    "cpu",
    "errorstats",
    "cluster",
    "cluster_info",
    "scriptingengines",
    "keyspace",
];

/// The fields of `INFO`, by name.
pub(super) type Fields<'a> = BTreeMap<&'a str, &'a str>;

pub(super) fn render(server: &Server, counts: Option<&KeyspaceCounts>, format: Format) -> String {
    let text = render_sections(server, counts.unwrap_or(&KeyspaceCounts::default()), SECTIONS);
    let mut fields: Fields<'_> = text.lines().filter_map(|line| line.split_once(':')).collect();
    if counts.is_none() {
        fields.retain(|name, _| !name.starts_with("total_blocking_keys"));
    }
    let mut page = Exposition::new(format);
    page.single("redis_up", MetricType::Gauge, "Whether the server is up.", 1);
    write_identity(&mut page, server, &fields);
    for (names, kind) in [(GAUGES, MetricType::Gauge), (COUNTERS, MetricType::Counter)] {
        for (field, metric) in names {
            write_field(&mut page, &fields, field, metric, kind);
        }
    }
    write_cluster(&mut page, &fields);
    zones::write(&mut page, server, &fields);
    write_states(&mut page, &fields);
    write_primary_link(&mut page, &fields);
    write_replicas(&mut page, &fields);
    if counts.is_some() {
        write_databases(&mut page, server, &fields);
    }
    write_database_limits(&mut page, &fields);
    write_feeds(&mut page, &fields);
    write_errors(&mut page, &fields);
    write_certificates(&mut page, &fields);
    write_engine(&mut page, &fields);
    write_compaction(&mut page, &fields);
    write_backup(&mut page, &fields);
    tiered::write(&mut page, &fields);
    write_commands(&mut page, server);
    write_reply_waits(&mut page, server);
    write_latency_events(&mut page, server);
    write_command_logs(&mut page, server);
    write_settings(&mut page, server);
    write_workers(&mut page, server);
    page.finish()
}

/// Returns a field as a number, mapping status words to 1 and 0.
fn numeric_value(value: &str) -> Option<&str> {
    match value {
        "ok" | "up" => Some("1"),
        "err" | "fail" | "down" => Some("0"),
        _ => value.parse::<f64>().is_ok().then_some(value),
    }
}

/// Returns one value of a compound field such as `keys=5,expires=1`.
fn subfield<'a>(value: &'a str, name: &str) -> &'a str {
    let mut parts = value.split(',');
    parts.find_map(|part| part.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
}

pub(super) fn write_field(
    page: &mut Exposition,
    fields: &Fields<'_>,
    field: &str,
    metric: &str,
    kind: MetricType,
) {
    if let Some(value) = fields.get(field).and_then(|value| numeric_value(value)) {
        page.single(metric, kind, format_args!("The INFO field {field}."), value);
    }
}

fn write_compaction(page: &mut Exposition, fields: &Fields<'_>) {
    for (field, metric) in [
        ("compressed_strings", "tsubame_compressed_strings"),
        ("compressed_hashes", "tsubame_compressed_hashes"),
        ("compressed_nodes", "tsubame_compressed_nodes"),
        ("compression_saved_bytes", "tsubame_compression_saved_bytes"),
        ("mem_compression_dictionaries", "tsubame_compression_dictionaries_bytes"),
        ("hash_templates", "redis_hash_templates"),
        ("hash_template_keys", "redis_hash_template_keys"),
        ("hash_template_saved_bytes", "tsubame_hash_template_saved_bytes"),
    ] {
        write_field(page, fields, field, metric, MetricType::Gauge);
    }
}

fn write_backup(page: &mut Exposition, fields: &Fields<'_>) {
    use MetricType::{Counter, Gauge};
    if fields.get("backup_enabled") != Some(&"1") {
        return;
    }
    for (field, metric, kind) in [
        ("backup_failing", "tsubame_backup_failing", Gauge),
        ("backup_lag_seconds", "tsubame_backup_lag_seconds", Gauge),
        ("backup_lag_bytes", "tsubame_backup_lag_bytes", Gauge),
        ("backup_last_snapshot_time", "tsubame_backup_last_snapshot_timestamp_seconds", Gauge),
        ("backup_uploaded_bytes", "tsubame_backup_uploaded_bytes_total", Counter),
        ("backup_errors", "tsubame_backup_errors_total", Counter),
    ] {
        write_field(page, fields, field, metric, kind);
    }
}

fn write_identity(page: &mut Exposition, server: &Server, fields: &Fields<'_>) {
    let mode = if server.is_cluster() { "cluster" } else { "standalone" };
    let labels = [
        "role",
        "redis_version",
        "redis_build_id",
        "redis_mode",
        "os",
        "maxmemory_policy",
        "tcp_port",
        "run_id",
        "process_id",
        "master_replid",
        "valkey_version",
        "valkey_release_stage",
    ];
    let labels = labels.map(|name| {
        // `INFO` has this field only if the server identifies itself as Redis.
        let value = if name == "redis_mode" { Some(&mode) } else { fields.get(name) };
        (name, value.copied().unwrap_or_default())
    });
    // The last two exist only with the identity of Valkey.
    let len = labels.len() - server.config.identity().select(2, 0);
    page.family("redis_instance_info", MetricType::Gauge, "Information about the server instance.")
        .sample(&labels[..len], 1);
    let started = server.status.started_ms / 1000;
    page.single(
        "redis_start_time_seconds",
        MetricType::Gauge,
        "Server start time as a Unix timestamp.",
        started,
    );
    page.family("tsubame_build_info", MetricType::Gauge, "The version of Tsubame.")
        .sample(&[("version", TSUBAME_VERSION)], 1);
}

fn write_states(page: &mut Exposition, fields: &Fields<'_>) {
    write_field(page, fields, "write_copies", "tsubame_write_copies", MetricType::Gauge);
    let metric = "tsubame_stale_promotions_total";
    write_field(page, fields, "stale_promotions", metric, MetricType::Counter);
    for (field, metric, label) in [
        ("cluster_consistency", "tsubame_cluster_consistency", "mode"),
        ("cluster_shard_state", "tsubame_cluster_shard_state", "state"),
        ("replica_promotion_blocker", "tsubame_replica_promotion_blocker", "reason"),
        ("wait_for_replicas", "tsubame_wait_for_replicas", "mode"),
    ] {
        if let Some(&value) = fields.get(field) {
            page.family(metric, MetricType::Gauge, format_args!("The INFO field {field}."))
                .sample(&[(label, value)], 1);
        }
    }
}

/// Writes all numeric fields of `CLUSTER INFO`.
fn write_cluster(page: &mut Exposition, fields: &Fields<'_>) {
    for field in fields.keys().filter(|field| field.starts_with("cluster_")) {
        let metric = match *field {
            "cluster_stats_messages_sent" => "redis_cluster_messages_sent_total",
            "cluster_stats_messages_received" => "redis_cluster_messages_received_total",
            field => &format!("redis_{field}"),
        };
        write_field(page, fields, field, metric, MetricType::Gauge);
    }
}

/// Writes the state of a replica's link to its primary.
fn write_primary_link(page: &mut Exposition, fields: &Fields<'_>) {
    let get = |field| fields.get(field).copied().unwrap_or_default();
    let (host, port) = (get("master_host"), get("master_port"));
    if host.is_empty() {
        return;
    }
    let labels = [("master_host", host), ("master_port", port)];
    for (field, metric) in [
        ("master_link_status", "redis_master_link_up"),
        ("master_last_io_seconds_ago", "redis_master_last_io_seconds_ago"),
        ("master_sync_in_progress", "redis_master_sync_in_progress"),
        ("slave_repl_offset", "redis_slave_repl_offset"),
    ] {
        if let Some(value) = numeric_value(get(field)) {
            let mut family =
                page.family(metric, MetricType::Gauge, format_args!("The INFO field {field}."));
            family.sample(&labels, value);
        }
    }
    let labels = [labels[0], labels[1], ("read_only", get("slave_read_only"))];
    page.family("redis_slave_info", MetricType::Gauge, "The primary that this replica replicates.")
        .sample(&labels, 1);
}

fn write_replicas(page: &mut Exposition, fields: &Fields<'_>) {
    for (metric, name, help) in [
        (
            "redis_connected_slave_offset_bytes",
            "offset",
            "Replication offset acknowledged by a replica.",
        ),
        (
            "redis_connected_slave_lag_seconds",
            "lag",
            "Seconds since the last acknowledgement from a replica.",
        ),
    ] {
        let mut family = page.family(metric, MetricType::Gauge, help);
        for number in 0.. {
            let Some(replica) = fields.get(format!("slave{number}").as_str()) else { break };
            let label = |name| subfield(replica, name);
            let labels = [
                ("slave_ip", label("ip")),
                ("slave_port", label("port")),
                ("slave_state", label("state")),
            ];
            family.sample(&labels, label(name));
        }
    }
}

fn write_databases(page: &mut Exposition, server: &Server, fields: &Fields<'_>) {
    let databases: Vec<String> =
        (0..server.engine.store.databases()).map(|db| format!("db{db}")).collect();
    for (metric, name, help) in [
        ("redis_db_keys", "keys", "Number of keys in a database."),
        ("redis_db_keys_expiring", "expires", "Number of keys with an expiry time in a database."),
    ] {
        let mut family = page.family(metric, MetricType::Gauge, help);
        for db in &databases {
            // `INFO` omits empty databases.
            let value = fields.get(db.as_str()).map_or("0", |value| subfield(value, name));
            family.sample(&[("db", db)], value);
        }
    }
    let volatile = server.config.identity().select("subexpiry", "keys_with_volatile_items");
    let name = "redis_db_keys_with_expiring_items";
    let mut family = page.family(
        name,
        MetricType::Gauge,
        "Number of hashes with expiring fields in a database.",
    );
    for db in &databases {
        if let Some(value) = fields.get(db.as_str()) {
            family.sample(&[("db", db)], subfield(value, volatile));
        }
    }
    let help = "Average remaining TTL of the keys with an expiry time.";
    let mut family = page.family("redis_db_avg_ttl_seconds", MetricType::Gauge, help);
    for db in &databases {
        let ttl = fields
            .get(db.as_str())
            .and_then(|value| subfield(value, "avg_ttl").parse::<f64>().ok());
        if let Some(ttl_ms) = ttl {
            family.sample(&[("db", db)], ttl_ms / 1000.0);
        }
    }
}

fn write_database_limits(page: &mut Exposition, fields: &Fields<'_>) {
    use MetricType::{Counter, Gauge};
    let lines =
        || fields.iter().filter_map(|(name, line)| Some((name.strip_prefix("database_")?, line)));
    if lines().next().is_none() {
        return;
    }
    for (name, metric, kind) in [
        ("used_memory", "tsubame_db_memory_used_bytes", Gauge),
        ("maxmemory", "tsubame_db_memory_max_bytes", Gauge),
        ("rate", "tsubame_db_rate_limit", Gauge),
        ("evicted_keys", "tsubame_db_evicted_keys_total", Counter),
        ("rejected_commands", "tsubame_db_rejected_commands_total", Counter),
        ("delayed_commands", "tsubame_db_delayed_commands_total", Counter),
    ] {
        let mut family =
            page.family(metric, kind, format_args!("The field {name} of INFO databases."));
        for (db, line) in lines() {
            family.sample(&[("db", &format!("db{db}"))], subfield(line, name));
        }
    }
    let mut family = page.family("tsubame_db_info", Gauge, "The eviction policy of a database.");
    for (db, line) in lines() {
        let policy = subfield(line, "maxmemory_policy");
        family.sample(&[("db", format!("db{db}").as_str()), ("maxmemory_policy", policy)], 1);
    }
}

fn write_feeds(page: &mut Exposition, fields: &Fields<'_>) {
    use MetricType::{Counter, Gauge};
    let lines = Vec::from_iter((0..).map_while(|n| fields.get(format!("feed_{n}").as_str())));
    if lines.is_empty() {
        return;
    }
    for (name, metric, kind) in [
        ("status", "tsubame_feed_failing", Gauge),
        ("pending", "tsubame_feed_pending_records", Gauge),
        ("pending_bytes", "tsubame_feed_pending_bytes", Gauge),
        ("pending_age_ms", "tsubame_feed_pending_age_seconds", Gauge),
        ("dropped", "tsubame_feed_dropped_records_total", Counter),
        ("appended", "tsubame_feed_appended_entries_total", Counter),
        ("trimmed", "tsubame_feed_trimmed_entries_total", Counter),
        ("trimmed_unread", "tsubame_feed_trimmed_unread_entries_total", Counter),
        ("trimmed_pending", "tsubame_feed_trimmed_pending_entries_total", Counter),
        ("gaps", "tsubame_feed_gaps_total", Counter),
        ("length", "tsubame_feed_entries", Gauge),
        ("lag", "tsubame_feed_lag_entries", Gauge),
        ("lag_ms", "tsubame_feed_lag_seconds", Gauge),
    ] {
        let mut family = page.family(metric, kind, format_args!("The field {name} of INFO feeds."));
        for line in &lines {
            let value = match subfield(line, name) {
                status if name == "status" => {
                    f64::from(matches!(status, "failing" | "stalled" | "full"))
                }
                millis if name.ends_with("_ms") => millis.parse().unwrap_or(0.0) / 1000.0,
                count => count.parse().unwrap_or(0.0),
            };
            let db = format!("db{}", subfield(line, "db"));
            family.sample(&[("db", db.as_str()), ("stream", subfield(line, "stream"))], value);
        }
    }
}

fn write_errors(page: &mut Exposition, fields: &Fields<'_>) {
    let mut family =
        page.family("redis_errors_total", MetricType::Counter, "Error replies by error code.");
    for (field, value) in fields {
        if let Some(code) = field.strip_prefix("errorstat_") {
            family.sample(&[("err", code)], subfield(value, "count"));
        }
    }
}

fn write_certificates(page: &mut Exposition, fields: &Fields<'_>) {
    let mut family =
        page.family("redis_tls_certificate_info", MetricType::Gauge, "Certificates in use.");
    for certificate in ["server", "client", "ca"] {
        if let Some(serial) = fields.get(format!("tls_{certificate}_cert_serial").as_str()) {
            family.sample(&[("certificate", certificate), ("serial", serial)], 1);
        }
    }
}

fn write_engine(page: &mut Exposition, fields: &Fields<'_>) {
    let Some(engine) = fields.get("engine_0") else { return };
    let labels = [("engine", "name"), ("module", "module"), ("abi_version", "abi_version")]
        .map(|(label, name)| (label, subfield(engine, name)));
    for (metric, name, help) in [
        (
            "redis_scripting_engine_memory_used_bytes",
            "used_memory",
            "Memory used by a scripting engine.",
        ),
        (
            "redis_scripting_engine_memory_overhead_bytes",
            "memory_overhead",
            "Memory overhead of a scripting engine.",
        ),
    ] {
        page.family(metric, MetricType::Gauge, help).sample(&labels, subfield(engine, name));
    }
    let help = "Information about a scripting engine.";
    page.family("redis_scripting_engine_info", MetricType::Gauge, help).sample(&labels, 1);
}

fn write_commands(page: &mut Exposition, server: &Server) {
    struct Row<'a> {
        name: &'a str,
        totals: CommandTotals,
        durations: Distribution,
    }
    let mut rows = Vec::new();
    for command in server.commands.all() {
        let totals = server.command_totals(command.id);
        if totals.calls + totals.rejected + totals.failed > 0 {
            rows.push(Row {
                name: &command.full_name,
                totals,
                durations: server.command_durations(command.id),
            });
        }
    }
    type Value = fn(&CommandTotals) -> f64;
    let values: [(&str, &str, Value); 4] = [
        ("redis_commands_total", "Calls per command.", |totals| totals.calls as f64),
        ("redis_commands_duration_seconds_total", "Total execution time per command.", |totals| {
            totals.micros as f64 / 1e6
        }),
        ("redis_commands_rejected_calls_total", "Calls rejected before execution.", |totals| {
            totals.rejected as f64
        }),
        ("redis_commands_failed_calls_total", "Calls that returned an error.", |totals| {
            totals.failed as f64
        }),
    ];
    for (metric, help, value) in values {
        let mut family = page.family(metric, MetricType::Counter, help);
        for row in &rows {
            family.sample(&[("cmd", row.name)], value(&row.totals));
        }
    }

    rows.retain(|row| row.durations.total() > 0);
    let name = "redis_commands_latencies_usec";
    let bounds: Vec<Vec<(String, u64)>> = rows
        .iter()
        .map(|row| {
            let steps = row.durations.cumulative().into_iter();
            steps.map(|(micros, count)| (page.bucket_bound(micros), count)).collect()
        })
        .collect();
    let mut family = page.family(name, MetricType::Histogram, "Command latency in microseconds.");
    for (row, bounds) in rows.iter().zip(bounds) {
        let total = row.durations.total();
        for (bound, count) in bounds {
            family.suffixed_sample("_bucket", &[("cmd", row.name), ("le", &bound)], count);
        }
        family.suffixed_sample("_bucket", &[("cmd", row.name), ("le", "+Inf")], total);
        family.suffixed_sample("_sum", &[("cmd", row.name)], row.totals.micros);
        family.suffixed_sample("_count", &[("cmd", row.name)], total);
    }

    let percentiles = server.config.latency_tracking_info_percentiles.get();
    if percentiles.is_empty() {
        return;
    }
    let name = "redis_latency_percentiles_usec";
    let mut family =
        page.family(name, MetricType::Summary, "Command latency percentiles in microseconds.");
    for row in &rows {
        for percent in percentiles.iter() {
            let micros = row.durations.percentile(*percent) as f64 / 1000.0;
            let labels = [("cmd", row.name), ("quantile", &Percentiles::format(*percent))];
            family.sample(&labels, format_args!("{micros:.3}"));
        }
    }
    type Total = fn(&CommandTotals) -> u64;
    let totals: [(&str, &str, Total); 2] = [
        (
            "redis_latency_percentiles_usec_sum",
            "Total execution time per command in microseconds.",
            |totals| totals.micros,
        ),
        ("redis_latency_percentiles_usec_count", "Calls.", |totals| totals.calls),
    ];
    for (metric, help, total) in totals {
        let mut family = page.family(metric, MetricType::PartOfSummary, help);
        for row in &rows {
            family.sample(&[("cmd", row.name)], total(&row.totals));
        }
    }
}

/// Writes for how long replies were held.
fn write_reply_waits(page: &mut Exposition, server: &Server) {
    let help = "Percentiles of the time for which replies were held, in microseconds.";
    let mut family = page.family("tsubame_reply_wait_usec", MetricType::Gauge, help);
    for kind in ReplyWait::ALL {
        let micros = server.workers.reply_waits.durations(kind);
        for percent in server.config.latency_tracking_info_percentiles.get().iter() {
            let labels = [("kind", kind.name()), ("percentile", &Percentiles::format(*percent))];
            family.sample(&labels, micros.percentile(*percent));
        }
    }
}

/// Writes the latest sample of each latency monitor event.
fn write_latency_events(page: &mut Exposition, server: &Server) {
    let events = server.diagnostics.events.list();
    let events = || {
        let newest = events.iter().map(|(name, series)| (*name, series.samples.back()));
        newest.filter_map(|(name, sample)| Some((name, sample?)))
    };
    let name = "redis_latency_spike_last";
    let mut family =
        page.family(name, MetricType::Gauge, "Unix time of the latest latency spike of an event.");
    events().for_each(|(name, sample)| family.sample(&[("event_name", name)], sample.time));
    let name = "redis_latency_spike_duration_seconds";
    let mut family =
        page.family(name, MetricType::Gauge, "Duration of the latest latency spike of an event.");
    for (name, sample) in events() {
        family.sample(&[("event_name", name)], sample.millis as f64 / 1000.0);
    }
}

/// Writes the metrics of `SLOWLOG` and `COMMANDLOG`.
fn write_command_logs(page: &mut Exposition, server: &Server) {
    let logs = &server.diagnostics.commands;
    let newest = logs.newest(CommandLogKind::Slow, 1).pop();
    let (id, micros) = newest.map_or((0, 0), |entry| (entry.id, entry.value));
    for (metric, kind) in [
        ("redis_slowlog_length", CommandLogKind::Slow),
        ("redis_commandlog_slow_length", CommandLogKind::Slow),
        ("redis_commandlog_large_request_length", CommandLogKind::LargeRequest),
        ("redis_commandlog_large_reply_length", CommandLogKind::LargeReply),
    ] {
        page.single(metric, MetricType::Gauge, "Number of entries in the log.", logs.len(kind));
    }
    page.single("redis_slowlog_last_id", MetricType::Gauge, "ID of the latest slow log entry.", id);
    let name = "redis_last_slow_execution_duration_seconds";
    page.single(
        name,
        MetricType::Gauge,
        "Execution time of the latest slow log entry.",
        micros as f64 / 1e6,
    );
}

/// Writes the configured limits that other metrics are compared with.
fn write_settings(page: &mut Exposition, server: &Server) {
    let patterns: [&[u8]; 6] = [
        b"io-threads",
        b"maxclients",
        b"maxmemory",
        b"repl-backlog-size",
        b"commandlog-*",
        b"client-output-buffer-limit",
    ];
    let mut limits = String::new();
    for (name, value) in server.config.get(&patterns) {
        let (name, value) = (String::from_utf8_lossy(&name), String::from_utf8_lossy(&value));
        let metric = match name.as_ref() {
            "client-output-buffer-limit" => {
                limits = value.into_owned();
                continue;
            }
            name if name.starts_with("commandlog-") => format!("redis_{}", name.replace('-', "_")),
            name => format!("redis_config_{}", name.replace('-', "_")),
        };
        if let Some(value) = numeric_value(&value) {
            page.single(
                &metric,
                MetricType::Gauge,
                format_args!("Value of the directive {name}."),
                value,
            );
        }
    }
    let words: Vec<&str> = limits.split(' ').collect();
    let name = "redis_config_client_output_buffer_limit_bytes";
    let help = "Output buffer limit of a client class.";
    let mut family = page.family(name, MetricType::Gauge, help);
    for class in words.chunks_exact(4) {
        family.sample(&[("class", class[0]), ("limit", "hard")], class[1]);
        family.sample(&[("class", class[0]), ("limit", "soft")], class[2]);
    }
    let name = "redis_config_client_output_buffer_limit_overcome_seconds";
    let mut family = page.family(
        name,
        MetricType::Gauge,
        "Seconds for which a client may exceed the soft limit.",
    );
    for class in words.chunks_exact(4) {
        family.sample(&[("class", class[0]), ("limit", "soft")], class[3]);
    }
}

/// Writes per-worker metrics.
fn write_workers(page: &mut Exposition, server: &Server) {
    let names: Vec<String> = (0..server.worker_count()).map(|worker| worker.to_string()).collect();
    let seconds = |ticks| server.clock.delta_as_nanos(0, ticks) as f64 / 1e9;
    let name = "redis_active_time_io_thread_seconds_total";
    let mut family =
        page.family(name, MetricType::Counter, "Time that a worker spent executing commands.");
    for (name, worker) in names.iter().zip(&server.workers.stats).skip(1) {
        // Use the same precision as `INFO`, which reports worker 0.
        let active = seconds(worker.busy_ticks.get());
        family.sample(&[("thread", name)], format_args!("{active:.6}"));
    }
    let name = "tsubame_thread_connections";
    let mut family = page.family(name, MetricType::Gauge, "Number of connections of a worker.");
    for (name, load) in names.iter().zip(&server.workers.conn_counts) {
        family.sample(&[("thread", name)], load.load(Ordering::Relaxed));
    }
    type Value<'a> = &'a dyn Fn(&tsubame_storage::stats::WorkerStats) -> f64;
    let values: [(&str, &str, Value<'_>); 6] = [
        ("tsubame_thread_busy_seconds_total", "Time that a worker was not idle.", &|worker| {
            seconds(worker.loop_ticks.get())
        }),
        ("tsubame_thread_commands_total", "Commands executed by a worker.", &|worker| {
            worker.commands_processed.get() as f64
        }),
        ("tsubame_thread_rounds_total", "Event loop iterations of a worker.", &|worker| {
            worker.loops.get() as f64
        }),
        (
            "tsubame_thread_lock_contended_total",
            "Times that a worker found a shard latched by another worker.",
            &|worker| worker.lock_contended.get() as f64,
        ),
        (
            "tsubame_thread_parked_total",
            "Connections parked while waiting for shards.",
            &|worker| worker.parked.get() as f64,
        ),
        (
            "tsubame_thread_migrated_connections_total",
            "Connections passed to another thread.",
            &|worker| worker.migrated_connections.get() as f64,
        ),
    ];
    for (metric, help, value) in values {
        let mut family = page.family(metric, MetricType::Counter, help);
        for (name, worker) in names.iter().zip(&server.workers.stats) {
            family.sample(&[("thread", name)], value(worker));
        }
    }
}
