//! Commands that read the samples of one series: TS.GET, TS.RANGE, TS.REVRANGE.

use std::sync::atomic::Ordering;

use tsubame_base::protocol::{Args, Reply};
use tsubame_storage::keyspace::{Event, Key};
use tsubame_timeseries::{Query, Sample, View};
use tsubame_types::node_tiering::{NodeLoader, ReadMode};

use super::budget::ResultBudget;
use super::chunks::has_archive;
use super::options::after;
use super::query_args::{
    AGGREGATION, COUNT, FILTER_BY_TS, FILTER_BY_VALUE, FROM, LATEST, TO, parse_query,
};
use super::reply::{write_sample, write_samples};
use super::{READ_COMMAND, error, existing, links, wrong_arity};
use crate::commands::cost::offload_if_expensive;
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Outcome, PendingReply, Run,
    WaitReason,
};
use crate::dispatch::{Pool, spawn_on_pool};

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
    if let Some(pending) = &cx.client.pending_reply {
        let Outcome { result, reply, .. } =
            pending.outcome().ok_or(WaitReason::Completion)?.clone();
        reply.iter().for_each(|bytes| cx.reply.shared_raw(bytes));
        // The invalidation for a write during the query precedes this reply, so another follows it.
        if cx.client.tracking.as_ref().is_some_and(|it| it.was_invalidated.load(Ordering::Relaxed))
        {
            let (key, reader) = (args.at(1).into(), cx.client.id);
            cx.ks.effects.events.push(Event::StaleReply { key, reader });
        }
        return result;
    }
    let key = cx.ks.key(args.at(1));
    let has_source = existing(cx.ks.read_entry(&key))?.links().source.is_some();
    let query = parse_query(cx.spec, &args.from(2), is_reverse)?;
    let has_latest = has_source && after(&args.from(4), "latest").is_some();
    let latest = if has_latest { lock_latest(cx, &key)? } else { None };
    let view = existing(cx.ks.peek_shared(&key))?.view(latest);
    let is_simple = cx.can_block && !cx.ks.store.is_scratch() && !cx.is_replay();
    if is_simple && has_archive(cx.server) && view.may_read_cold_chunks(&query) {
        let view = view.detach(&query);
        return start_on_copy(cx, view, query);
    }
    // The source is accessible only to a command that is offloaded for a cold chunk.
    offload_if_expensive(view.cost(&query), cx.can_offload && !has_latest)?;
    let samples = ResultBudget::new().run(&view, &query, &mut cx.node_loader())?;
    let len_max = cx.reply_len_max();
    write_samples(&mut cx.reply, &samples, query.width(), len_max);
    Ok(())
}

/// Runs a query that may wait for the archive. It holds no lock, so writers of the key continue.
fn start_on_copy(cx: &mut Cx<'_>, view: View<'static>, query: Query) -> CommandResult {
    let (pending, completion) = PendingReply::new(cx.worker);
    cx.client.pending_reply = Some(pending);
    cx.client.tracking.iter().for_each(|it| it.was_invalidated.store(false, Ordering::Relaxed));
    let (version, len_max) = (cx.reply.version(), cx.reply_len_max() - cx.reply.len());
    spawn_on_pool(cx.server, Pool::Archive, move |server| {
        let (mut out, loader) = (Vec::new(), &mut NodeLoader::unlimited(ReadMode::OffWorker));
        let result = ResultBudget::new().run(&view, &query, loader).map(|samples| {
            write_samples(&mut Reply::new(&mut out, version), &samples, query.width(), len_max);
        });
        completion.complete_with(server, Outcome { result, reply: vec![out.into()], ticks: 0 });
    });
    Err(WaitReason::Completion.into())
}

/// Returns the open bucket of the rule that writes to a series.
fn lock_latest(cx: &mut Cx<'_>, key: &Key<'_>) -> Result<Option<Sample>, CommandError> {
    let source = links::source_name(&cx.ks, key);
    links::lock(cx, source.as_slice())?;
    Ok(links::latest(&cx.ks, key, &mut cx.node_loader())?)
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&TS_GET, &TS_RANGE, &TS_REVRANGE];
