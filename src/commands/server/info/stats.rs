//! The stats and debug sections of INFO.

use std::sync::atomic::{AtomicU64, Ordering};

use tsubame_acl::DenialKind;
use tsubame_storage::stats::{Counter, RateMetric, WorkerStats};

use super::InfoWriter;
use crate::migration::Migration;
use crate::pubsub::ChannelKind;

pub(super) fn stats(out: &mut InfoWriter<'_>) {
    let server = out.server;
    let total = |select: fn(&WorkerStats) -> &Counter| server.total(|worker| select(worker).get());
    let rate = |measure| server.diagnostics.rates.per_second(measure);
    let kbps = |measure| format!("{:.2}", rate(measure) as f64 / 1024.0);
    let micros = |ticks| server.clock.delta_as_nanos(0, ticks) / 1000;
    out.section("Stats");
    out.field("total_connections_received", total(|s| &s.connections_received));
    out.field("total_commands_processed", total(|s| &s.commands_processed));
    out.field("instantaneous_ops_per_sec", rate(RateMetric::Commands));
    out.field("total_net_input_bytes", total(|s| &s.net_input_bytes));
    out.field("total_net_output_bytes", total(|s| &s.net_output_bytes));
    let count = |count: &AtomicU64| count.load(Ordering::Relaxed);
    let links = &server.replication.stats;
    out.field("total_net_repl_input_bytes", count(&links.received_bytes));
    out.field("total_net_repl_output_bytes", count(&links.sent_bytes));
    let slots = &server.slot_migrations;
    out.field("total_net_cluster_slot_import_bytes", count(&slots.received_bytes));
    out.field("total_net_cluster_slot_export_bytes", count(&slots.sent_bytes));
    out.field("instantaneous_input_kbps", kbps(RateMetric::InputBytes));
    out.field("instantaneous_output_kbps", kbps(RateMetric::OutputBytes));
    out.field("instantaneous_input_repl_kbps", kbps(RateMetric::ReplicationInputBytes));
    out.field("instantaneous_output_repl_kbps", kbps(RateMetric::ReplicationOutputBytes));
    out.field("rejected_connections", total(|s| &s.connections_rejected));
    out.field("sync_full", count(&links.full_syncs));
    out.field("sync_partial_ok", count(&links.partial_syncs));
    out.field("sync_partial_err", count(&links.partial_sync_errors));
    out.field("expired_keys", total(|s| &s.expired_keys));
    out.field("expired_fields", total(|s| &s.expired_fields));
    // The name of that field in Redis.
    out.field("expired_subkeys", total(|s| &s.expired_fields));
    let percent = |ppm: u64| format!("{:.2}", ppm as f64 / 10_000.0);
    out.field("expired_stale_perc", percent(total(|s| &s.stale_keys_ppm)));
    let stale_hashes = percent(total(|s| &s.stale_hashes_ppm));
    out.field("expired_keys_with_volatile_items_stale_perc", stale_hashes);
    out.field("expired_time_cap_reached_count", total(|s| &s.expire_time_cap_reached));
    let expire_ms = micros(total(|s| &s.expire_ticks)) / 1000;
    out.field("expire_cycle_cpu_milliseconds", expire_ms);
    out.field("evicted_keys", total(|s| &s.evicted_keys));
    out.field("blessed_keys", out.server.engine.store.totals.blessed_keys());
    out.field("evicted_clients", total(|s| &s.evicted_clients));
    out.field("evicted_scripts", server.scripting.cache.stats().evicted_count);
    out.field("total_eviction_exceeded_time", server.memory.over_limit_timer.total_ms(out.now_ms));
    out.field(
        "current_eviction_exceeded_time",
        server.memory.over_limit_timer.current_ms(out.now_ms),
    );
    out.field("keyspace_hits", total(|s| &s.keyspace_hits));
    out.field("keyspace_misses", total(|s| &s.keyspace_misses));
    out.field("pubsub_channels", server.messaging.pubsub.count(ChannelKind::Channel));
    out.field("pubsub_patterns", server.messaging.pubsub.count(ChannelKind::Pattern));
    out.field("pubsubshard_channels", server.messaging.pubsub.count(ChannelKind::Shard));
    write_zeros(out, &["latest_fork_usec", "total_forks"]);
    out.field("migrate_cached_sockets", Migration::of(server).cached_connection_count());
    out.field("slave_expires_tracked_keys", server.engine.store.replica_keys.len());
    out.field("active_defrag_hits", total(|s| &s.defrag_hits));
    out.field("active_defrag_misses", total(|s| &s.defrag_misses));
    out.field("active_defrag_key_hits", total(|s| &s.defrag_key_hits));
    out.field("active_defrag_key_misses", total(|s| &s.defrag_key_misses));
    out.field("total_active_defrag_time", server.memory.defrag.timer.total_ms(out.now_ms));
    out.field("current_active_defrag_time", server.memory.defrag.timer.current_ms(out.now_ms));
    out.field("tracking_total_keys", server.engine.store.tracking.keys());
    out.field("tracking_total_items", server.engine.store.tracking.readers());
    out.field("tracking_total_prefixes", server.messaging.trackers.prefix_count());
    out.field("unexpected_error_replies", total(|s| &s.unexpected_error_replies));
    out.field("total_error_replies", total(|s| &s.errors));
    out.field("dump_payload_sanitizations", 0);
    out.field("total_reads_processed", total(|s| &s.reads));
    out.field("total_writes_processed", total(|s| &s.writes));
    write_zeros(
        out,
        &[
            "io_threaded_reads_processed",
            "io_threaded_writes_processed",
            "io_threaded_freed_objects",
            "io_threaded_accept_processed",
            "io_threaded_poll_processed",
            "io_threaded_total_prefetch_batches",
            "io_threaded_total_prefetch_entries",
        ],
    );
    out.field(
        "client_query_buffer_limit_disconnections",
        total(|s| &s.client_query_buffer_limit_disconnections),
    );
    out.field(
        "client_output_buffer_limit_disconnections",
        total(|s| &s.client_output_buffer_limit_disconnections),
    );
    out.field("reply_buffer_shrinks", total(|s| &s.reply_buffer_shrinks));
    out.field("reply_buffer_expands", total(|s| &s.reply_buffer_expands));
    out.field("eventloop_cycles", total(|s| &s.loops));
    out.field("eventloop_duration_sum", micros(total(|s| &s.loop_ticks)));
    out.field("eventloop_duration_cmd_sum", micros(total(|s| &s.busy_ticks)));
    // Averaged over the active workers, to be comparable with the single event loop of Valkey.
    let active_count = server.workers.active_count() as u64;
    let rounds = rate(RateMetric::LoopIterations) / active_count;
    out.field("instantaneous_eventloop_cycles_per_sec", rounds);
    let busy_us = rate(RateMetric::BusyMicros) / active_count;
    let per_round = busy_us.checked_div(rounds).unwrap_or(0);
    out.field("instantaneous_eventloop_duration_usec", per_round);
    let denied = |select| server.users.log.count(select);
    out.field("acl_access_denied_auth", denied(DenialKind::Auth));
    out.field("acl_access_denied_cmd", denied(DenialKind::Command));
    out.field("acl_access_denied_key", denied(DenialKind::Key));
    out.field("acl_access_denied_channel", denied(DenialKind::Channel));
    out.field("acl_access_denied_tls_cert", denied(DenialKind::Certificate));
    out.field("acl_access_denied_db", denied(DenialKind::Database));
}

/// Writes event loop timings. Maximums are taken over all workers.
pub(super) fn debug(out: &mut InfoWriter<'_>) {
    let server = out.server;
    let micros = |ticks| server.clock.delta_as_nanos(0, ticks) / 1000;
    let max_of = |select: fn(&WorkerStats) -> &Counter| {
        server.workers.stats.iter().map(|worker| select(worker).get()).max().unwrap_or(0)
    };
    out.section("Debug");
    out.field("eventloop_duration_aof_sum", 0);
    let cron = server.total(|worker| worker.cron_ticks.get());
    out.field("eventloop_duration_cron_sum", micros(cron));
    // Tsubame extension: the longest time for which a background task, such as a snapshot or a
    // load, has delayed clients.
    out.field("eventloop_duration_task_max", micros(max_of(|s| &s.task_ticks_max)));
    out.field("eventloop_duration_max", micros(max_of(|s| &s.loop_ticks_max)));
    out.field("eventloop_cmd_per_cycle_max", max_of(|s| &s.loop_commands_max));
    write_zeros(out, &["io_threaded_reads_pending", "io_threaded_writes_pending"]);
}

/// Writes 0 for compatibility fields whose feature this server does not have.
fn write_zeros(out: &mut InfoWriter<'_>, names: &[&str]) {
    for name in names {
        out.field(name, 0);
    }
}
