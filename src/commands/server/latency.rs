//! LATENCY: latency spike events and per-command latency histograms.

use tsubame_base::protocol::Args;
use tsubame_storage::stats::{Distribution, LatencySeries};

use super::reply::find_command;
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run,
};

static LATENCY: CommandSpec = CommandSpec {
    name: "latency",
    summary: "Groups the latency monitoring subcommands.",
    since: "2.8.13",
    complexity: "Depends on subcommand.",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    subcommands: &[
        &LATENCY_DOCTOR,
        &LATENCY_GRAPH,
        &LATENCY_HELP,
        &LATENCY_HISTOGRAM,
        &LATENCY_HISTORY,
        &LATENCY_LATEST,
        &LATENCY_RESET,
    ],
    ..CommandSpec::DEFAULT
};

static LATENCY_DOCTOR: CommandSpec = CommandSpec {
    name: "doctor",
    summary: "Returns a human-readable summary of the recorded latency events.",
    since: "2.8.13",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
    run: Run::Local(doctor),
    ..CommandSpec::DEFAULT
};

static LATENCY_GRAPH: CommandSpec = CommandSpec {
    name: "graph",
    summary: "Returns an ASCII chart of the samples of a latency event.",
    since: "2.8.13",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(3),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::string("event")],
    tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
    run: Run::Local(graph),
    ..CommandSpec::DEFAULT
};

static LATENCY_HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Lists the subcommands and their usage.",
    since: "2.8.13",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    run: Run::Local(help),
    ..CommandSpec::DEFAULT
};

static LATENCY_HISTOGRAM: CommandSpec = CommandSpec {
    name: "histogram",
    summary: "Returns cumulative latency histograms for commands.",
    since: "7.0.0",
    complexity: "O(N) where N is the number of commands with latency information being retrieved.",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::string("command").optional().multiple()],
    tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
    run: Run::Local(histogram),
    ..CommandSpec::DEFAULT
};

static LATENCY_HISTORY: CommandSpec = CommandSpec {
    name: "history",
    summary: "Returns the recorded samples of a latency event.",
    since: "2.8.13",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(3),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::string("event")],
    tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
    run: Run::Local(history),
    ..CommandSpec::DEFAULT
};

static LATENCY_LATEST: CommandSpec = CommandSpec {
    name: "latest",
    summary: "Returns the most recent sample of each latency event.",
    since: "2.8.13",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
    run: Run::Local(latest),
    ..CommandSpec::DEFAULT
};

static LATENCY_RESET: CommandSpec = CommandSpec {
    name: "reset",
    summary: "Clears the samples of some or all latency events.",
    since: "2.8.13",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::string("event").optional().multiple()],
    tips: &["request_policy:all_nodes", "response_policy:agg_sum"],
    run: Run::Local(reset),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&LATENCY];

fn latest(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let events = cx.server.diagnostics.events.list();
    let has_totals = !cx.identity().is_redis();
    cx.reply.array(events.len());
    for (name, series) in events {
        let last = series.samples.back().copied();
        cx.reply.array(if has_totals { 6 } else { 4 });
        cx.reply.bulk_str(name);
        cx.reply.int(last.map_or(0, |sample| sample.time as i64));
        cx.reply.int(last.map_or(0, |sample| sample.millis as i64));
        cx.reply.int(series.max as i64);
        if has_totals {
            cx.reply.int(series.sum as i64);
            cx.reply.int(series.count as i64);
        }
    }
    Ok(())
}

fn history(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let found = cx.server.diagnostics.events.get(args.at(2));
    let samples = found.map(|(_, series)| series.samples).unwrap_or_default();
    cx.reply.array(samples.len());
    for sample in samples {
        cx.reply.array(2);
        cx.reply.int(sample.time as i64);
        cx.reply.int(sample.millis as i64);
    }
    Ok(())
}

fn reset(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let events = &cx.server.diagnostics.events;
    let count = match args.len() {
        2 => events.reset(None),
        _ => args.from(2).iter().map(|name| events.reset(Some(name))).sum(),
    };
    cx.reply.len_int(count);
    Ok(())
}

/// Draws the samples as a bar chart, with the age of each sample below its bar.
fn graph(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let Some((name, series)) = cx.server.diagnostics.events.get(args.at(2)) else {
        let name = String::from_utf8_lossy(args.at(2));
        return Err(CommandError::text(format!("No samples available for event '{name}'")));
    };
    let text = render_graph(name, &series, cx.ks.now_ms / 1000);
    cx.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

fn render_graph(name: &str, series: &LatencySeries, now: u64) -> String {
    const HEIGHT: u64 = 4;
    const MARKS: [char; 4] = [' ', '_', 'o', '#'];
    let values = series.samples.iter().map(|sample| sample.millis);
    let (low, high) = (values.clone().min().unwrap_or(0), values.max().unwrap_or(0));
    let mut text = format!(
        "{name} - high {high} ms, low {low} ms (all time high {} ms)\n{}\n",
        series.max,
        "-".repeat(80)
    );
    // A cell is empty, one third, two thirds or completely filled.
    for row in (0..HEIGHT).rev() {
        for sample in &series.samples {
            let thirds = (sample.millis - low) * HEIGHT * 3 / (high - low).max(1);
            let fill = thirds.saturating_sub(row * 3).min(3);
            let at_bottom = row == 0 && fill == 0;
            text.push(if at_bottom { '_' } else { MARKS[fill as usize] });
        }
        text.push('\n');
    }
    let ages: Vec<Vec<char>> = series
        .samples
        .iter()
        .map(|s| format_age(now.saturating_sub(s.time)).chars().collect())
        .collect();
    let longest = ages.iter().map(Vec::len).max().unwrap_or(0);
    for row in 0..longest {
        text.push('\n');
        text.extend(ages.iter().map(|age| age.get(row).copied().unwrap_or(' ')));
    }
    text.push('\n');
    text
}

fn format_age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

fn histogram(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let all = cx.server.commands.all();
    let mut command_ids: Vec<usize> = Vec::new();
    for name in args.from(2).iter() {
        let Some(command) = find_command(name) else { continue };
        command_ids.push(command.id);
        // A container command includes all of its subcommands.
        command_ids.extend(all.iter().filter(|c| c.parent == Some(command.id)).map(|c| c.id));
    }
    if args.len() == 2 {
        command_ids = (0..all.len()).collect();
    }
    let found: Vec<(usize, Distribution)> = command_ids
        .into_iter()
        .map(|id| (id, cx.server.command_durations(id)))
        .filter(|(_, distribution)| distribution.total() > 0)
        .collect();
    cx.reply.map(found.len());
    for (id, distribution) in found {
        cx.reply.bulk_str(&all[id].full_name);
        cx.reply.map(2);
        cx.reply.bulk_str("calls");
        cx.reply.int(distribution.total() as i64);
        cx.reply.bulk_str("histogram_usec");
        let buckets = distribution.cumulative();
        cx.reply.map(buckets.len());
        for (micros, count) in buckets {
            cx.reply.int(micros as i64);
            cx.reply.int(count as i64);
        }
    }
    Ok(())
}

fn doctor(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let threshold = cx.server.config.latency_monitor_threshold.get();
    let events = cx.server.diagnostics.events.list();
    let text = if threshold == 0 {
        "The latency monitor is disabled. To enable it, set a threshold with CONFIG SET \
         latency-monitor-threshold <milliseconds>.\n"
            .to_owned()
    } else if events.is_empty() {
        format!("No event took {threshold} milliseconds or longer.\n")
    } else {
        let mut text = String::from("Latency spikes were recorded for these events:\n\n");
        for (name, series) in &events {
            let mean = series.sum / series.count.max(1);
            text.push_str(&format!(
                "- {name}: {} times, {mean} ms on average, {} ms at worst.\n",
                series.count, series.max
            ));
        }
        if events.iter().any(|(name, _)| matches!(*name, "command" | "fast-command")) {
            text.push_str("\nSLOWLOG GET shows which commands are slow.\n");
        }
        text
    };
    cx.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

fn help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    super::write_help(
        &mut cx.reply,
        "LATENCY",
        &[
            "DOCTOR",
            "    Return a human-readable summary of the recorded latency events.",
            "GRAPH <event>",
            "    Return an ASCII chart of the samples of an event.",
            "HISTORY <event>",
            "    Return the recorded samples of an event.",
            "LATEST",
            "    Return the most recent sample of each event.",
            "RESET [<event> ...]",
            "    Clear the samples of the given events (default: all).",
            "HISTOGRAM [COMMAND ...]",
            "    Return cumulative latency histograms for the given commands (default: all).",
        ],
    );
    Ok(())
}
