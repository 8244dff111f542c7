//! Exports the results as JSON and CSV.

use std::io::Write;
use std::path::Path;

use serde_json::{Map, Value, json};

use crate::BoxError;
use crate::load::{RunResult, RunState};
use crate::options::Options;
use crate::record::{ClientActivity, Latencies, Sample};

/// Writes the files requested with `--json` and `--csv`.
pub(crate) fn write(
    options: &Options,
    shared: &RunState,
    outcome: &RunResult,
) -> Result<(), BoxError> {
    if let Some(path) = &options.json {
        let text = serde_json::to_string_pretty(&to_json(options, shared, outcome))?;
        write_output(path, &(text + "\n"))?;
    }
    if let Some(path) = &options.csv {
        write_output(path, &to_csv(shared, &outcome.series))?;
    }
    Ok(())
}

fn write_output(path: &Path, text: &str) -> Result<(), BoxError> {
    if path.as_os_str() == "-" {
        return Ok(std::io::stdout().write_all(text.as_bytes())?);
    }
    std::fs::write(path, text).map_err(|error| format!("{}: {error}", path.display()).into())
}

fn to_json(options: &Options, shared: &RunState, outcome: &RunResult) -> Value {
    let total = &outcome.total;
    let seconds = outcome.wall.as_secs_f64();
    let commands = shared.plan.mix.templates.iter().enumerate().map(|(index, template)| {
        let mut entry = latencies_json(&total.commands[index], seconds);
        entry["command"] = json!(template.text);
        entry["weight"] = json!(template.weight);
        entry["failed"] = json!(total.failed[index]);
        entry
    });
    let mut all = latencies_json(&total.all_latencies(), seconds);
    all["failed"] = json!(total.failures());
    let errors: Map<String, Value> = total
        .errors
        .iter()
        .map(|(kind, (count, first))| (kind.clone(), json!({ "count": count, "first": first })))
        .collect();
    json!({
        "seed": shared.plan.seed,
        "seconds": seconds,
        "cpu_seconds": outcome.cpu.as_secs_f64(),
        "loop": if options.rate.is_some() { "open" } else { "closed" },
        "rate": options.rate,
        "tasks": options.rate.is_none().then_some(options.tasks),
        "batch": options.batch,
        "connections_per_node": options.connections,
        "keys": options.keys,
        "commands": commands.collect::<Vec<_>>(),
        "all": all,
        "errors": errors,
        "unsent": outcome.unsent,
        "sent_late_ms": options.rate.is_some().then(|| quantiles_json(&total.send_delay)),
        "besides": activity_json(&outcome.activity),
        "topology_requests_before": outcome.startup_topology_requests,
        "shards": shard_addrs(shared).into_iter().zip(&total.shards)
            .map(|(addr, count)| json!({ "primary": addr, "count": count })).collect::<Vec<_>>(),
        "series": outcome.series.iter().map(sample_json).collect::<Vec<_>>(),
    })
}

/// Returns the addresses of the primaries, or an empty list without `--by-shard`.
fn shard_addrs(shared: &RunState) -> Vec<String> {
    let Some(topology) = shared.shards() else { return Vec::new() };
    let addr = |primary: usize| topology.nodes()[primary].addr.to_string();
    topology.shards().iter().map(|shard| addr(shard.primary)).collect()
}

fn nanos_to_ms(nanos: u64) -> f64 {
    nanos as f64 / 1e6
}

const QUANTILES: [(&str, f64); 6] = [
    ("p50", 0.5),
    ("p90", 0.9),
    ("p95", 0.95),
    ("p99", 0.99),
    ("p99.9", 0.999),
    ("p99.99", 0.9999),
];

fn quantiles_json(histogram: &Latencies) -> Value {
    let mut map = Map::new();
    map.insert("mean".into(), json!(histogram.mean() / 1e6));
    for (name, quantile) in QUANTILES {
        map.insert(name.into(), json!(nanos_to_ms(histogram.value_at_quantile(quantile))));
    }
    map.insert("max".into(), json!(nanos_to_ms(histogram.max())));
    Value::Object(map)
}

fn latencies_json(histogram: &Latencies, seconds: f64) -> Value {
    json!({ "count": histogram.len(), "per_second": histogram.len() as f64 / seconds, "ms": quantiles_json(histogram) })
}

fn activity_json(activity: &ClientActivity) -> Value {
    let rows = activity.rows().into_iter();
    Value::Object(rows.map(|(name, _, count)| (name.to_owned(), json!(count))).collect())
}

fn sample_json(sample: &Sample) -> Value {
    json!({
        "at": sample.end.as_secs_f64(),
        "seconds": sample.duration.as_secs_f64(),
        "count": sample.count,
        "failed": sample.failures,
        "ms": quantiles_json(&sample.latencies),
        "shards": sample.shards,
        "besides": activity_json(&sample.activity),
    })
}

fn to_csv(shared: &RunState, series: &[Sample]) -> String {
    let mut names: Vec<String> =
        ["at_s", "per_second", "failed", "mean_ms"].map(str::to_owned).into();
    names.extend(QUANTILES.map(|(name, _)| format!("{name}_ms")));
    names.push("max_ms".to_owned());
    names.extend(ClientActivity::default().rows().into_iter().map(|(name, ..)| name.to_owned()));
    names.extend(shard_addrs(shared).into_iter().map(|addr| format!("per_second@{addr}")));
    let mut text = names.join(",") + "\n";
    for sample in series {
        let seconds = sample.duration.as_secs_f64();
        let rate = |count: u64| format!("{:.0}", count as f64 / seconds);
        let mut row = vec![format!("{:.3}", sample.end.as_secs_f64()), rate(sample.count)];
        row.push(sample.failures.to_string());
        row.push(format!("{:.3}", sample.latencies.mean() / 1e6));
        let quantile_ms =
            |quantile| format!("{:.3}", nanos_to_ms(sample.latencies.value_at_quantile(quantile)));
        row.extend(QUANTILES.map(|(_, quantile)| quantile_ms(quantile)));
        row.push(format!("{:.3}", nanos_to_ms(sample.latencies.max())));
        row.extend(sample.activity.rows().into_iter().map(|(.., count)| count.to_string()));
        row.extend(sample.shards.iter().map(|count| rate(*count)));
        text += &(row.join(",") + "\n");
    }
    text
}
