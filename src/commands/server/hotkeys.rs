//! HOTKEYS, from Redis 8.6: finds the keys that use the most CPU time and network traffic.

use tsubame_base::CompactSort;
use tsubame_base::protocol::{Args, Reply, parse_i64};
use tsubame_cluster::SLOTS;
use tsubame_storage::stats::{HotKeyOptions, KeyCost};

use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run,
};
use crate::server::{HotKeyReport, Server};

const COUNT_DEFAULT: usize = 10;
const COUNT_MAX: i64 = 64;

static HOTKEYS: CommandSpec = CommandSpec {
    name: "hotkeys",
    summary: "Groups the hot key tracking subcommands.",
    since: "8.6.0",
    complexity: "Varies by subcommand.",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    subcommands: &[&GET, &HELP, &RESET, &START, &STOP],
    ..CommandSpec::DEFAULT
};

static GET: CommandSpec = CommandSpec {
    name: "get",
    summary: "Returns the hottest keys and the totals of the current or last tracking session.",
    since: "8.6.0",
    complexity: "O(K) for K reported keys.",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT),
    tips: &["request_policy:special", "response_policy:special", "nondeterministic_output"],
    run: Run::Local(get),
    ..CommandSpec::DEFAULT
};

static HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Lists the subcommands and their usage.",
    since: "8.6.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    run: Run::Local(help),
    ..CommandSpec::DEFAULT
};

static RESET: CommandSpec = CommandSpec {
    name: "reset",
    summary: "Discards the results of the last tracking session.",
    since: "8.6.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT),
    tips: &["request_policy:special", "response_policy:special"],
    run: Run::Local(reset),
    ..CommandSpec::DEFAULT
};

static START: CommandSpec = CommandSpec {
    name: "start",
    summary: "Starts a session that tracks CPU time and network traffic per key.",
    since: "8.6.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT),
    args: &[
        Arg::block(
            "metrics",
            &[
                Arg::integer("count").token("METRICS"),
                Arg::pure_token("cpu", "CPU").optional(),
                Arg::pure_token("net", "NET").optional(),
            ],
        ),
        Arg::integer("k").token("COUNT").optional(),
        Arg::integer("seconds").token("DURATION").optional(),
        Arg::integer("ratio").token("SAMPLE").optional(),
        Arg::block(
            "slots",
            &[Arg::integer("count").token("SLOTS"), Arg::integer("slot").multiple()],
        )
        .optional(),
    ],
    tips: &["request_policy:special", "response_policy:special"],
    run: Run::Local(start),
    ..CommandSpec::DEFAULT
};

static STOP: CommandSpec = CommandSpec {
    name: "stop",
    summary: "Stops the tracking session and keeps its results.",
    since: "8.6.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT),
    tips: &["request_policy:special", "response_policy:special"],
    run: Run::Local(stop),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&HOTKEYS];

fn start(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let options = parse_start_options(cx.server, args)?;
    if !cx.server.start_hot_keys(options) {
        return Err(CommandError::err("hotkey tracking session already in progress"));
    }
    cx.reply.ok();
    Ok(())
}

fn parse_start_options(server: &Server, args: &Args<'_>) -> Result<HotKeyOptions, CommandError> {
    if !args.is(2, "metrics") {
        return Err(CommandError::err("METRICS parameter is required"));
    }
    let (by_time, by_bytes, mut index) = parse_metrics(args)?;
    let mut options = HotKeyOptions {
        by_time,
        by_bytes,
        count: COUNT_DEFAULT,
        ratio: 1,
        duration_ms: None,
        slots: None,
    };
    while index < args.len() {
        let number = args.get(index + 1).ok_or(CommandError::Syntax)?;
        let value = parse_i64(number);
        index += 2;
        if args.is(index - 2, "count") {
            let count = value.filter(|count| (1..=COUNT_MAX).contains(count));
            options.count =
                count.ok_or(CommandError::err("COUNT must be between 1 and 64"))? as usize;
        } else if args.is(index - 2, "duration") {
            let seconds = value.and_then(|seconds| u64::try_from(seconds).ok());
            let millis = seconds.and_then(|seconds| seconds.checked_mul(1000));
            let millis = millis
                .filter(|millis| *millis <= i64::MAX as u64 / 2)
                .ok_or(CommandError::err("DURATION must be a non-negative number of seconds"))?;
            options.duration_ms = Some(millis).filter(|millis| *millis > 0);
        } else if args.is(index - 2, "sample") {
            let ratio = value.and_then(|ratio| u32::try_from(ratio).ok());
            options.ratio = ratio
                .filter(|ratio| (1..=i32::MAX as u32).contains(ratio))
                .ok_or(CommandError::err("SAMPLE ratio must be positive"))?;
        } else if args.is(index - 2, "slots") {
            if options.slots.is_some() {
                return Err(CommandError::err("SLOTS parameter already specified"));
            }
            let slots = parse_slots(server, args, index, value)?;
            index += slots.len();
            options.slots = Some(slots);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok(options)
}

/// Parses METRICS. Returns whether CPU and NET are requested, and the index of the next option.
/// Unknown metrics are accepted for forward compatibility.
fn parse_metrics(args: &Args<'_>) -> Result<(bool, bool, usize), CommandError> {
    let count = args.get(3).and_then(parse_i64).and_then(|count| usize::try_from(count).ok());
    let count = count
        .filter(|count| *count > 0)
        .ok_or(CommandError::err("METRICS count must be a positive number"))?;
    if count > args.len() - 4 {
        return Err(CommandError::err(
            "METRICS count does not match number of metric types provided",
        ));
    }
    let (mut by_time, mut by_bytes) = (false, false);
    for index in 4..4 + count {
        if args.is(index, "cpu") && std::mem::replace(&mut by_time, true) {
            return Err(CommandError::err("METRICS CPU defined more than once"));
        }
        if args.is(index, "net") && std::mem::replace(&mut by_bytes, true) {
            return Err(CommandError::err("METRICS NET defined more than once"));
        }
    }
    if !by_time && !by_bytes {
        return Err(CommandError::err(
            "METRICS no valid metrics passed. Valid metrics are: CPU, NET",
        ));
    }
    Ok((by_time, by_bytes, 4 + count))
}

fn parse_slots(
    server: &Server,
    args: &Args<'_>,
    first: usize,
    count: Option<i64>,
) -> Result<Vec<u16>, CommandError> {
    let Some(cluster) = server.sharding() else {
        return Err(CommandError::err("SLOTS parameter cannot be used in non-cluster mode"));
    };
    let count = count
        .and_then(|count| usize::try_from(count).ok())
        .filter(|count| (1..=usize::from(SLOTS)).contains(count))
        .ok_or(CommandError::err("SLOTS count must be between 1 and 16384"))?;
    if count > args.len() - first {
        return Err(CommandError::err("not enough slot numbers provided"));
    }
    let map = cluster.map();
    let mut slots = Vec::with_capacity(count);
    for index in first..first + count {
        let slot = parse_i64(args.at(index)).and_then(|slot| u16::try_from(slot).ok());
        let slot = slot
            .filter(|slot| *slot < SLOTS)
            .ok_or(CommandError::err("Invalid or out of range slot"))?;
        if !map.is_owned_by_my_shard(slot) {
            return Err(CommandError::text(format!("slot {slot} not handled by this node")));
        }
        slots.push(slot);
    }
    slots.compact_sort();
    if slots.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(CommandError::err("duplicate slot number"));
    }
    Ok(slots)
}

fn stop(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    match cx.server.stop_hot_keys() {
        true => cx.reply.ok(),
        false => cx.reply.null(),
    }
    Ok(())
}

fn reset(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    if !cx.server.reset_hot_keys() {
        return Err(CommandError::err("hotkey tracking session in progress, stop tracking first"));
    }
    cx.reply.ok();
    Ok(())
}

fn get(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let Some(report) = cx.server.hot_key_report() else {
        cx.reply.null();
        return Ok(());
    };
    let micros = |ticks: u64| cx.server.clock.delta_as_nanos(0, ticks) / 1000;
    let HotKeyReport {
        options,
        is_running,
        started_ms,
        duration_ms,
        usage: totals,
        sample: key_sample,
    } = &report;
    // The totals of sampled commands are reported only if they cover a subset of the commands.
    let is_sampled = options.slots.is_some() && options.ratio > 1;
    let mut time_fields = Vec::new();
    let mut byte_fields = Vec::new();
    if options.slots.is_some() {
        if is_sampled {
            time_fields
                .push(("sampled-commands-selected-slots-us", micros(key_sample.sampled.ticks)));
            byte_fields
                .push(("net-bytes-sampled-commands-selected-slots", key_sample.sampled.bytes));
        }
        time_fields.push(("all-commands-selected-slots-us", micros(key_sample.estimated.ticks)));
        byte_fields.push(("net-bytes-all-commands-selected-slots", key_sample.estimated.bytes));
    }
    let mut fields = time_fields;
    fields.push(("all-commands-all-slots-us", totals.command_us));
    fields.append(&mut byte_fields);
    fields.push(("net-bytes-all-commands-all-slots", totals.net_bytes));
    fields.push(("collection-start-time-unix-ms", *started_ms));
    fields.push(("collection-duration-ms", *duration_ms));
    if options.by_time {
        fields.push(("total-cpu-time-user-ms", totals.cpu_user_ms));
        fields.push(("total-cpu-time-sys-ms", totals.cpu_system_ms));
    }
    if options.by_bytes {
        fields.push(("total-net-bytes", key_sample.estimated.bytes));
    }
    let list_count = usize::from(options.by_time) + usize::from(options.by_bytes);
    let slots = selected_slots(cx.server, options);

    let reply = &mut cx.reply;
    reply.array(1);
    reply.map(3 + fields.len() + list_count);
    reply.bulk_str("tracking-active");
    reply.int(i64::from(*is_running));
    reply.bulk_str("sample-ratio");
    reply.int(i64::from(options.ratio));
    reply.bulk_str("selected-slots");
    reply.array(slots.len());
    for (first, last) in slots {
        reply.array(if first == last { 1 } else { 2 });
        reply.int(i64::from(first));
        if first != last {
            reply.int(i64::from(last));
        }
    }
    for (name, value) in fields {
        reply.bulk_str(name);
        reply.int(value as i64);
    }
    let clock = &cx.server.clock;
    if options.by_time {
        let micros = |cost: &KeyCost| clock.delta_as_nanos(0, cost.ticks) / 1000;
        write_keys(reply, "by-cpu-time-us", &key_sample.top(options.count, micros));
    }
    if options.by_bytes {
        write_keys(reply, "by-net-bytes", &key_sample.top(options.count, |cost| cost.bytes));
    }
    Ok(())
}

fn write_keys(reply: &mut Reply<'_>, name: &str, keys: &[(&[u8], u64)]) {
    reply.bulk_str(name);
    reply.array(keys.len() * 2);
    for (key, cost) in keys {
        reply.bulk(key);
        reply.int(*cost as i64);
    }
}

/// Returns the tracked slots as inclusive ranges: those given with SLOTS, or all that this node
/// serves.
fn selected_slots(server: &Server, options: &HotKeyOptions) -> Vec<(u16, u16)> {
    let all = || match server.sharding() {
        Some(cluster) => {
            let map = cluster.map();
            (0..SLOTS).filter(|slot| map.is_owned_by_my_shard(*slot)).collect()
        }
        None => (0..SLOTS).collect(),
    };
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    for slot in options.slots.clone().unwrap_or_else(all) {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == slot => *last = slot,
            _ => ranges.push((slot, slot)),
        }
    }
    ranges
}

fn help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    super::write_help(
        &mut cx.reply,
        "HOTKEYS",
        &[
            "START METRICS <count> [CPU] [NET] [COUNT <k>] [DURATION <seconds>] [SAMPLE <ratio>]",
            "      [SLOTS <count> <slot> [<slot> ...]]",
            "    Start tracking CPU time and network traffic per key.",
            "STOP",
            "    Stop tracking and keep the results.",
            "GET",
            "    Return the hottest keys and the totals for all commands.",
            "RESET",
            "    Discard the results.",
        ],
    );
    Ok(())
}
