//! XPENDING: inspects the pending entries list (PEL) of a consumer group.

use tsubame_base::protocol::{Args, Reply};
use tsubame_types::stream;
use tsubame_types::stream::{PendingEntry, Stream, StreamId, UNOWNED};

use super::ids::{parse_end, parse_start};
use super::{no_key_or_group_error, write_id};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeySpec, Run,
    int_arg,
};

static XPENDING: CommandSpec = CommandSpec {
    name: "xpending",
    summary: "Returns a summary or a list of a consumer group's pending entries.",
    since: "5.0.0",
    complexity: "O(N) with N being the number of elements returned, so asking for a small fixed number of entries per call is O(1). O(M), where M is the total number of entries scanned when used with the IDLE filter. When the command returns just the summary and the list of consumers is small, it runs in O(1) time; otherwise, an additional O(N) time for iterating every consumer.",
    group: Group::Stream,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::string("group"),
        Arg::block(
            "filters",
            &[
                Arg::integer("min-idle-time").token("IDLE").optional().since("6.2.0"),
                Arg::string("start"),
                Arg::string("end"),
                Arg::integer("count"),
                Arg::string("consumer").optional(),
            ],
        )
        .optional(),
    ],
    tips: &["nondeterministic_output"],
    history: &[("6.2.0", "New option `IDLE`. A `(` prefix excludes a bound.")],
    run: Run::OnShard(xpending),
    ..CommandSpec::DEFAULT
};

/// `[IDLE min-idle-time] start end count [consumer]`
struct Filter<'a> {
    min_idle_ms: i64,
    from: StreamId,
    to: StreamId,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> Filter<'a> {
    fn parse(args: &Args<'a>) -> Result<Option<Self>, CommandError> {
        if args.len() == 3 {
            return Ok(None);
        }
        if !(6..=9).contains(&args.len()) {
            return Err(CommandError::Syntax);
        }
        let (mut start, mut min_idle_ms) = (3, 0);
        if args.is(3, "idle") {
            min_idle_ms = int_arg(args, 4)?;
            start = 5;
            if args.len() < 8 {
                return Err(CommandError::Syntax);
            }
        }
        let count = usize::try_from(int_arg(args, start + 2)?).unwrap_or(0);
        let (from, to) = (parse_start(args.at(start))?, parse_end(args.at(start + 1))?);
        Ok(Some(Self { min_idle_ms, from, to, count, consumer: args.get(start + 3) }))
    }
}

fn xpending(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let filter = Filter::parse(args)?;
    let (key, now_ms) = (cx.ks.key(args.at(1)), cx.ks.now_ms);
    let group = cx.ks.read::<Stream>(&key)?.and_then(|stream| stream.groups.get(args.at(2)));
    let group = group.ok_or_else(|| no_key_or_group_error(args.at(1), args.at(2)))?;
    match filter {
        None => write_summary(&mut cx.reply, group),
        Some(filter) => write_deliveries(&mut cx.reply, group, &filter, now_ms),
    }
    Ok(())
}

fn write_summary(reply: &mut Reply<'_>, group: &stream::Group) {
    let pending = group.pending();
    reply.array(4);
    reply.len_int(pending.len());
    let (Some((first, _)), Some((last, _))) = (pending.first_key_value(), pending.last_key_value())
    else {
        reply.null();
        reply.null();
        reply.null_array();
        return;
    };
    write_id(reply, *first);
    write_id(reply, *last);
    let (mark, mut consumer_count) = (reply.defer_len(), 0);
    for consumer in group.consumers().filter(|consumer| !consumer.pending().is_empty()) {
        reply.array(2);
        reply.bulk(&consumer.name);
        reply.bulk_int(consumer.pending().len() as i64);
        consumer_count += 1;
    }
    reply.end_array(mark, consumer_count);
}

fn write_deliveries(
    reply: &mut Reply<'_>,
    group: &stream::Group,
    filter: &Filter<'_>,
    now_ms: u64,
) {
    if filter.from > filter.to {
        return reply.array(0);
    }
    let ids = filter.from..=filter.to;
    match filter.consumer {
        None => write_matching(reply, group, filter, now_ms, group.pending().range(ids)),
        Some(name) => {
            let consumer = group.find_consumer(name).map(|consumer| group.consumer(consumer));
            let ids =
                consumer.into_iter().flat_map(|consumer| consumer.pending().range(ids.clone()));
            let deliveries = ids.filter_map(|id| group.pending().get_key_value(id));
            write_matching(reply, group, filter, now_ms, deliveries);
        }
    }
}

fn write_matching<'g>(
    reply: &mut Reply<'_>,
    group: &stream::Group,
    filter: &Filter<'_>,
    now_ms: u64,
    deliveries: impl Iterator<Item = (&'g StreamId, &'g PendingEntry)>,
) {
    let is_idle = |(_, delivery): &(&StreamId, &PendingEntry)| {
        filter.min_idle_ms == 0 || delivery.idle_ms(now_ms) >= filter.min_idle_ms
    };
    let (mark, mut count) = (reply.defer_len(), 0);
    for (id, delivery) in deliveries.filter(is_idle).take(filter.count) {
        reply.array(4);
        write_id(reply, *id);
        reply.bulk(&group.consumer(delivery.consumer).name);
        // An entry released by XNACK has no consumer and reports an idle time of -1.
        let has_consumer = delivery.consumer != UNOWNED;
        reply.int(if has_consumer { delivery.idle_ms(now_ms).max(0) } else { -1 });
        reply.int(delivery.delivery_count as i64);
        count += 1;
    }
    reply.end_array(mark, count);
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XPENDING];
