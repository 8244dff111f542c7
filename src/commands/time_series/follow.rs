//! TS.READ, from Redis 8.10: reads the samples from a timestamp on, and can wait for new ones.

use tsubame_base::protocol::{Args, OwnedArgs};
use tsubame_storage::keyspace::BlockedKind;
use tsubame_timeseries::{Query, Series, TIMESTAMP_MAX};

use super::budget::ResultBudget;
use super::links::as_series;
use super::options::unsigned;
use super::reply::write_samples;
use super::{READ_COMMAND, error, wrong_arity};
use crate::commands::cost::offload_if_expensive;
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Run, TimeoutReply,
};

static TS_READ: CommandSpec = CommandSpec {
    name: "ts.read",
    summary: "Returns the samples of a time series from a timestamp on, optionally blocking.",
    since: "8.10.0",
    complexity: "O(log(C)+N) where C is the number of chunks and N the number of returned samples.",
    arity: Arity::AtLeast(3),
    flags: READ_COMMAND.flags.union(Flags::BLOCKING),
    args: &[
        Arg::key("key"),
        Arg::string("timestamp"),
        Arg::block("block", &[Arg::integer("milliseconds"), Arg::integer("min-count")])
            .token("BLOCK")
            .optional(),
        Arg::integer("max-count").token("MAX_COUNT").optional(),
    ],
    run: Run::OnShard(read),
    ..READ_COMMAND
};

/// The arguments, resolved at the time at which the command arrived.
struct Request {
    from: u64,
    /// 0 without `BLOCK`.
    min_count: u64,
    max_count: u64,
    /// In Unix milliseconds, or [`NO_LIMIT`].
    deadline_ms: u64,
    /// The deletion of the series ends the wait.
    had_series: bool,
}

const NO_LIMIT: u64 = u64::MAX;

impl Request {
    fn parse(args: &Args<'_>, series: Option<&Series>, now_ms: u64) -> Result<Self, CommandError> {
        let positive = |at, name| {
            let number = unsigned(args, at).filter(|number| *number > 0);
            number.ok_or_else(|| error(format_args!("{name} must be a positive integer")))
        };
        let (mut min_count, mut max_count, mut timeout_ms, mut at) = (0, NO_LIMIT, 0, 3);
        while at < args.len() {
            if args.is(at, "block") && min_count == 0 && at + 2 < args.len() {
                timeout_ms = unsigned(args, at + 1)
                    .ok_or_else(|| error("BLOCK milliseconds must be a non-negative integer"))?;
                (min_count, at) = (positive(at + 2, "BLOCK min_count")?, at + 3);
            } else if args.is(at, "max_count") && max_count == NO_LIMIT && at + 1 < args.len() {
                (max_count, at) = (positive(at + 1, "MAX_COUNT")?, at + 2);
            } else {
                return Err(wrong_arity(&TS_READ));
            }
        }
        if min_count > max_count {
            return Err(error("BLOCK min_count must be <= MAX_COUNT"));
        }
        let last = series.and_then(Series::last).map(|sample| sample.timestamp);
        let from = match args.at(2) {
            b"-" => 0,
            b"+" => last.unwrap_or(0),
            b"$" => last.map_or(0, |timestamp| timestamp + 1),
            _ => unsigned(args, 2).ok_or_else(|| error("invalid timestamp"))?,
        };
        let deadline_ms = if timeout_ms == 0 { NO_LIMIT } else { now_ms + timeout_ms };
        Ok(Self { from, min_count, max_count, deadline_ms, had_series: series.is_some() })
    }

    /// Returns the command that runs for a blocked client: the name, the key and the fields.
    fn to_blocked_args(&self, args: &Args<'_>) -> OwnedArgs {
        let Self { from, min_count, max_count, deadline_ms, had_series } = *self;
        let mut blocked = OwnedArgs::copy(&args.first(2));
        for field in [from, min_count, max_count, deadline_ms, had_series.into()] {
            blocked.push(itoa::Buffer::new().format(field).as_bytes());
        }
        blocked
    }

    fn from_blocked_args(args: &Args<'_>) -> Option<Self> {
        let field = |at| str::from_utf8(args.get(at)?).ok()?.parse::<u64>().ok();
        Some(Self {
            from: field(2)?,
            min_count: field(3)?,
            max_count: field(4)?,
            deadline_ms: field(5)?,
            had_series: field(6)? == 1,
        })
    }
}

fn read(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, now_ms) = (cx.ks.key(args.at(1)), cx.ks.now_ms);
    let request = if cx.is_for_blocked_client() {
        Request::from_blocked_args(args).ok_or(CommandError::Syntax)?
    } else {
        Request::parse(args, cx.ks.read::<Series>(&key)?, now_ms)?
    };
    let query = Query {
        range: request.from..=TIMESTAMP_MAX,
        timestamps: None,
        values: None,
        aggregation: None,
        count: request.max_count as usize,
        is_reverse: false,
    };
    let view = as_series(cx.ks.peek_shared(&key)).map(|series| series.view(None));
    // A call that keeps waiting must not be offloaded, because that would wake its client again.
    let is_ready = request.min_count == 0
        || now_ms >= request.deadline_ms
        || view.as_ref().map_or(request.had_series, |view| {
            view.has_at_least(&query, request.min_count as usize)
        });
    if !is_ready {
        return block(cx, args, &request);
    }
    let mut samples = Vec::new();
    if let Some(view) = view {
        offload_if_expensive(view.cost(&query), cx.can_offload)?;
        samples = ResultBudget::new().run(&view, &query, &mut cx.node_loader())?;
    }
    let len_max = cx.reply_len_max();
    write_samples(&mut cx.reply, &samples, 1, len_max);
    Ok(())
}

fn block(cx: &mut Cx<'_>, args: &Args<'_>, request: &Request) -> CommandResult {
    if !cx.can_block {
        return Err(error(
            "blocking TS.READ (with BLOCK) is not allowed inside MULTI, EVAL, or a deny-blocking \
             context",
        ));
    }
    // A timeout returns the available samples. If there can be any, the command runs again.
    let end_ms = Some(request.deadline_ms).filter(|at| *at != NO_LIMIT);
    let (deadline_ms, retry_ms) =
        if request.min_count > 1 { (None, end_ms) } else { (end_ms, None) };
    cx.block([args.at(1)], BlockedKind::AnyChange, deadline_ms, TimeoutReply::EmptyArray);
    if let Some(blocked) = &mut cx.blocked {
        (blocked.args, blocked.retry_ms) = (Some(request.to_blocked_args(args)), retry_ms);
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&TS_READ];
