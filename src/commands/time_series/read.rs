//! Commands that read the samples of one series: TS.GET, TS.RANGE, TS.REVRANGE.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::Key;
use tsubame_timeseries::Sample;

use super::budget::ResultBudget;
use super::options::after;
use super::query_args::{
    AGGREGATION, COUNT, FILTER_BY_TS, FILTER_BY_VALUE, FROM, LATEST, TO, parse_query,
};
use super::reply::{write_sample, write_samples};
use super::{READ_COMMAND, error, existing, links, wrong_arity};
use crate::commands::cost::offload_if_expensive;
use crate::commands::{Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Run};

static TS_GET: CommandSpec = CommandSpec {
    name: "ts.get",
    summary: "Returns the last sample of a time series.",
    arity: Arity::AtLeast(2),
    args: &[Arg::key("key"), LATEST],
    run: Run::Extending(get),
    ..READ_COMMAND
};

const RANGE_COMMAND: CommandSpec = CommandSpec {
    complexity: "O(log(C)+N) where C is the number of chunks and N the number of samples in the range.",
    arity: Arity::AtLeast(4),
    args: &[Arg::key("key"), FROM, TO, LATEST, FILTER_BY_TS, FILTER_BY_VALUE, COUNT, AGGREGATION],
    ..READ_COMMAND
};

static TS_RANGE: CommandSpec = CommandSpec {
    name: "ts.range",
    summary: "Returns or aggregates the samples of a time series between two timestamps.",
    run: Run::Extending(|cx, args| range(cx, args, false)),
    ..RANGE_COMMAND
};

static TS_REVRANGE: CommandSpec = CommandSpec {
    name: "ts.revrange",
    summary: "Like TS.RANGE, with the newest sample first.",
    run: Run::Extending(|cx, args| range(cx, args, true)),
    ..RANGE_COMMAND
};

fn get(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.len() > 3 {
        return Err(wrong_arity(cx.spec));
    }
    let key = cx.ks.key(args.at(1));
    let last = existing(cx.ks.read_entry(&key))?.last();
    let latest = match args.len() {
        2 => None,
        _ if args.is(2, "latest") => lock_latest(cx, &key)?,
        _ => return Err(error("wrong 3rd argument")),
    };
    write_sample(&mut cx.reply, latest.or(last).as_ref());
    Ok(())
}

fn range(cx: &mut Cx<'_>, args: &Args<'_>, is_reverse: bool) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let has_source = existing(cx.ks.read_entry(&key))?.links().source.is_some();
    let query = parse_query(cx.spec, &args.from(2), is_reverse)?;
    let has_latest = has_source && after(&args.from(4), "latest").is_some();
    let latest = if has_latest { lock_latest(cx, &key)? } else { None };
    let view = existing(cx.ks.peek_shared(&key))?.view(latest);
    // The source is accessible only to a command that is offloaded for a cold chunk.
    offload_if_expensive(view.cost(&query), cx.can_offload && !has_latest)?;
    let samples = ResultBudget::new().run(&view, &query, &mut cx.node_loader())?;
    let len_max = cx.reply_len_max();
    write_samples(&mut cx.reply, &samples, query.width(), len_max);
    Ok(())
}

/// Returns the open bucket of the rule that writes to a series.
fn lock_latest(cx: &mut Cx<'_>, key: &Key<'_>) -> Result<Option<Sample>, CommandError> {
    let source = links::source_name(&cx.ks, key);
    links::lock(cx, source.as_slice())?;
    Ok(links::latest(&cx.ks, key, &mut cx.node_loader())?)
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&TS_GET, &TS_RANGE, &TS_REVRANGE];
