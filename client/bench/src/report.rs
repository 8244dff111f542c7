//! The human-readable report.

use std::fmt::Write;

use tsubame_client::{Client, Kind};

use crate::load::{Plan, RunResult, RunState};
use crate::options::{Distribution, Options};
use crate::record::Latencies;

const QUANTILES: [f64; 4] = [0.5, 0.95, 0.99, 0.999];

/// Describes the target servers and the workload.
pub(crate) fn describe_workload(options: &Options, plan: &Plan, client: &Client) -> String {
    let topology = client.topology();
    let mut text = match topology.kind() {
        Kind::Standalone => format!("Standalone server at {}", topology.nodes()[0].addr),
        Kind::Cluster => {
            let (shards, nodes) = (topology.shards().len(), topology.nodes().len());
            let covered = match topology.slots_covered() {
                16_384 => "all slots covered".to_owned(),
                n => format!("only {n} of 16384 slots covered"),
            };
            format!("Cluster with {shards} shards and {nodes} nodes, {covered}")
        }
    };
    let model = match options.rate {
        Some(rate) => format!("open loop, {} commands per second", format_count(rate as u64)),
        None => format!("closed loop, {} tasks", options.tasks),
    };
    let batches =
        if options.batch > 1 { format!(", batches of {}", options.batch) } else { String::new() };
    let connections = match options.connections {
        1 => "1 connection".to_owned(),
        n => format!("{n} connections"),
    };
    let _ = writeln!(text, "\nLoad: {model}{batches}, {connections} per node");
    let weights: f64 = plan.mix.templates.iter().map(|template| template.weight).sum();
    for template in &plan.mix.templates {
        let _ = writeln!(text, "  {:>5.1} %  {}", 100.0 * template.weight / weights, template.text);
    }
    let distribution = match options.distribution {
        Distribution::Uniform => "uniform".to_owned(),
        Distribution::Zipf => format!("zipf {}", options.zipf_exponent),
        Distribution::Sequential => "sequential".to_owned(),
    };
    let size = match options.value_size {
        (min, max) if min == max => min.to_string(),
        (min, max) => format!("{min} to {max}"),
    };
    let keys = format_count(options.keys);
    let _ = write!(text, "{keys} keys, {distribution}; values of {size} bytes; seed {}", plan.seed);
    text
}

/// Formats the results of a run.
pub(crate) fn summary(options: &Options, shared: &RunState, outcome: &RunResult) -> String {
    let total = &outcome.total;
    let seconds = outcome.wall.as_secs_f64();
    let mut text = String::new();
    let templates = &shared.plan.mix.templates;
    let width = templates.iter().map(|it| it.text.chars().count()).max().unwrap_or(0).clamp(7, 36);
    let _ = writeln!(
        text,
        "\n{:<width$}  per second    mean     p50     p95     p99   p99.9      max ms    failed",
        "command"
    );
    let mut row = |name: &str, latencies: &Latencies, failed: u64| {
        let name: String = name.chars().take(width).collect();
        let rate = format_count((latencies.len() as f64 / seconds).round() as u64);
        let _ = write!(text, "{name:<width$}  {rate:>10}");
        let _ = write!(text, " {:>7}", format_ms(latencies.mean() as u64));
        for quantile in QUANTILES {
            let _ = write!(text, " {:>7}", format_ms(latencies.value_at_quantile(quantile)));
        }
        let _ = writeln!(text, " {:>11} {:>9}", format_ms(latencies.max()), format_count(failed));
    };
    for (at, template) in templates.iter().enumerate().filter(|_| templates.len() > 1) {
        row(&template.text, &total.commands[at], total.failed[at]);
    }
    row("all", &total.all_latencies(), total.failures());

    for (kind, (count, first)) in &total.errors {
        let _ = writeln!(text, "failed: {} {kind}, first error: {first}", format_count(*count));
    }
    if options.rate.is_some() {
        let delay = &total.send_delay;
        let _ = writeln!(
            text,
            "send delay: p50 {}, p99 {}, max {} ms (included in the latencies)",
            format_ms(delay.value_at_quantile(0.5)),
            format_ms(delay.value_at_quantile(0.99)),
            format_ms(delay.max())
        );
    }
    if outcome.unsent > 0 {
        let _ = writeln!(
            text,
            "{} scheduled commands were not sent: the rate is too high for the servers or for \
             this machine",
            format_count(outcome.unsent)
        );
    }

    let commands = total.count() + total.failures();
    let _ = writeln!(text, "\nclient activity                          count    per command");
    for (_, name, count) in outcome.activity.rows() {
        let per_command = count as f64 / commands.max(1) as f64;
        let _ = writeln!(text, "{name:<36} {:>9}       {per_command:.6}", format_count(count));
    }
    let _ = writeln!(
        text,
        "(before the measurement: {} topology requests)",
        format_count(outcome.startup_topology_requests)
    );

    if let Some(topology) = shared.shards() {
        let _ = writeln!(text, "\nshard                       per second   share");
        let all = total.shards.iter().sum::<u64>().max(1) as f64;
        for (shard, count) in topology.shards().iter().zip(&total.shards) {
            let addr = topology.nodes()[shard.primary].addr.to_string();
            let (rate, share) = (*count as f64 / seconds, 100.0 * *count as f64 / all);
            let _ = writeln!(text, "{addr:<26} {:>11}  {share:>4.1} %", format_count(rate as u64));
        }
    }
    if options.histogram {
        let _ = writeln!(text, "\npercentile         ms     commands");
        let all = total.all_latencies();
        for step in all.iter_quantiles(1).filter(|step| step.count_since_last_iteration() > 0) {
            let _ = writeln!(
                text,
                "{:>10.6} {:>10} {:>12}",
                step.quantile_iterated_to() * 100.0,
                format_ms(step.value_iterated_to()),
                format_count(all.count_between(0, step.value_iterated_to()))
            );
        }
    }
    let cpu = outcome.cpu.as_secs_f64();
    let _ = write!(
        text,
        "\n{} commands in {seconds:.2} s; client CPU time {cpu:.2} s, {} commands per CPU second",
        format_count(commands),
        format_count((commands as f64 / cpu.max(1e-9)) as u64)
    );
    text
}

/// Formats nanoseconds as milliseconds, with fewer decimals for large values.
pub(crate) fn format_ms(nanos: u64) -> String {
    let ms = nanos as f64 / 1e6;
    match ms {
        ..100.0 => format!("{ms:.3}"),
        ..10_000.0 => format!("{ms:.1}"),
        _ => format!("{ms:.0}"),
    }
}

/// Formats a number with thousands separators.
pub(crate) fn format_count(n: u64) -> String {
    let digits = n.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_and_durations_are_formatted() {
        assert_eq!(
            [0, 999, 1_000, 1_234_567].map(format_count),
            ["0", "999", "1,000", "1,234,567"]
        );
        let ms = [1_234, 99_999_000, 123_456_789, 12_345_678_901].map(format_ms);
        assert_eq!(ms, ["0.001", "99.999", "123.5", "12346"]);
    }
}
