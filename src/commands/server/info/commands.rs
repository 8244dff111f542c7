//! The commandstats, errorstats and latencystats sections of INFO.

use tsubame_config::Percentiles;

use super::{InfoWriter, field_name};
use crate::server::{CommandTotals, ReplyWait};

pub(super) fn commandstats(out: &mut InfoWriter<'_>) {
    out.section("Commandstats");
    let server = out.server;
    for command in server.commands.all() {
        let CommandTotals { calls, micros, rejected, failed } = server.command_totals(command.id);
        if calls + rejected + failed == 0 {
            continue;
        }
        let per_call = if calls == 0 { 0.0 } else { micros as f64 / calls as f64 };
        out.field(
            format!("cmdstat_{}", command.full_name),
            format!(
                "calls={calls},usec={micros},usec_per_call={per_call:.2},\
                 rejected_calls={rejected},failed_calls={failed}"
            ),
        );
    }
}

pub(super) fn errorstats(out: &mut InfoWriter<'_>) {
    out.section("Errorstats");
    for (code, count) in out.server.diagnostics.errors.list() {
        // Scripts can return arbitrary error codes.
        out.field(format!("errorstat_{}", field_name(&code)), format!("count={count}"));
    }
}

pub(super) fn latencystats(out: &mut InfoWriter<'_>) {
    out.section("Latencystats");
    let server = out.server;
    let percentiles = server.config.latency_tracking_info_percentiles.get();
    for command in server.commands.all() {
        let distribution = server.command_durations(command.id);
        if distribution.total() == 0 || percentiles.is_empty() {
            continue;
        }
        let parts: Vec<String> = percentiles
            .iter()
            .map(|percent| {
                let micros = distribution.percentile(*percent) as f64 / 1000.0;
                format!("p{}={micros:.3}", Percentiles::format(*percent))
            })
            .collect();
        out.field(format!("latency_percentiles_usec_{}", command.full_name), parts.join(","));
    }
    for kind in ReplyWait::ALL {
        let micros = server.workers.reply_waits.durations(kind);
        let parts = percentiles.iter().map(|percent| {
            format!(",p{}={}", Percentiles::format(*percent), micros.percentile(*percent))
        });
        if micros.total() > 0 {
            let line = format!("count={}{}", micros.total(), String::from_iter(parts));
            out.field(format!("reply_wait_usec_{}", kind.name()), line);
        }
    }
}
