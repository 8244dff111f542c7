//! XADD-RECORDS, with which another node of a cluster delivers a change feed.

use tsubame_base::protocol::Args;
use tsubame_config::StreamLimits;
use tsubame_storage::feed::Position;
use tsubame_storage::keyspace::Obj;
use tsubame_types::stream::StreamId;

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run, int_arg,
};
use crate::feed::{APPEND_COMMAND, AppendReply, AppendRequest};
use crate::server::feed_stream::append;

/// For a feed that this node defines, it is not refused above `maxmemory`: the records exist already,
/// and the stream is trimmed.
static XADD_RECORDS: CommandSpec = CommandSpec {
    name: APPEND_COMMAND,
    summary: "Internal command that appends the records of a change feed to its stream.",
    since: "9.1.0",
    complexity: "O(N) where N is the size of the records",
    group: Group::Server,
    arity: Arity::Exactly(5),
    flags: Flags::WRITE.union(Flags::ADMIN).union(Flags::NOSCRIPT).union(Flags::NO_MULTI),
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::integer("maxlen"),
        Arg::integer("maxbytes"),
        Arg::string("records"),
    ],
    acl: Acl::DANGEROUS,
    is_system: true,
    run: Run::OnShard(xadd_records),
    ..CommandSpec::DEFAULT
};

fn xadd_records(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let limit = |at| {
        u64::try_from(int_arg(args, at)?).ok().filter(|it| *it > 0).ok_or(CommandError::OutOfRange)
    };
    let limits = StreamLimits::fixed(limit(2)?, limit(3)?);
    let max = cx.server.config.maxmemory.get();
    let limits = match cx.server.config.feed_stream_limits(cx.ks.db, args.at(1)) {
        Some(own) => own,
        None if max > 0 && cx.server.memory_above(max) > 0 => {
            return Err(CommandError::OutOfMemory);
        }
        None => limits,
    };
    let key = cx.ks.key(args.at(1));
    let request = AppendRequest::parse(args.at(4)).ok_or(CommandError::err("invalid records"))?;
    let log_end = cx.server.replication.last_write_offset(cx.server.engine.oplog.end());
    let last_id = |cx: &mut Cx<'_>| match cx.ks.peek(&key).as_ref().and_then(|found| found.obj()) {
        Some(Obj::Stream(stream)) => stream.entries.metadata().last_id,
        _ => StreamId::ZERO,
    };
    let previous_id = last_id(cx);
    let term_start =
        cx.ks.store.outboxes.with(cx.ks.db, key.bytes, |it| it.report_term_start(previous_id));
    let appends =
        !request.records.is_empty() && request.term.is_none_or(|term| term == term_start.term);
    if appends {
        let loader = &mut cx.node_loader();
        append(cx.server, &mut cx.ks, &key, request.records.iter().copied(), limits, loader)?;
    }
    // With strong consistency, the reply itself waits for the commit.
    let acked = cx.server.replication.lowest_live_ack(cx.server.config.node_timeout_ms());
    let acked = acked.filter(|_| cx.server.strong().is_none());
    cx.ks.effects.needs_acks |= acked.is_some_and(|acked| appends || acked < log_end);
    let end = Position { last_id: last_id(cx), ..term_start };
    let replicated_offset = acked.unwrap_or(u64::MAX);
    cx.reply.bulk(&AppendReply { term_start, end, log_end, replicated_offset }.to_bytes());
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XADD_RECORDS];
