//! Commands that read on in several streams, and may wait for more: XREAD, XREADGROUP.

use std::ops::Bound;

use super::ids::parse_id;
use super::travel::{Progress, Told, Travel};
use super::{all_if_zero, consult, reclaim, write_entry, write_id};
use crate::commands::timeout::deadline_ms_arg;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Find, Flags, Group, KeyFlags,
    KeyPosition, KeyPositions, KeySpec, Run, TimeoutReply, int_arg,
};
use crate::keyspace::{BlockedKind, NotifyClass};
use crate::protocol::{Args, OwnedArgs, Reply, parse_i64, shown};
use crate::types::stream::{self, Delivery, Entries, Stream, StreamId};

const STREAMS: Arg =
    Arg::block("streams", &[Arg::key("key").multiple(), Arg::string("id").multiple()])
        .token("STREAMS");
/// How many entries there may be of all streams together.
const MAX_COUNT: Arg = Arg::integer("max-count").token("MAXCOUNT").optional().since("8.10.0");
/// At so many bytes of the reply no more entries follow.
const MAX_SIZE: Arg = Arg::integer("max-size").token("MAXSIZE").optional().since("8.10.0");
/// The first half of what stands behind STREAMS.
const HALF: Find = Find::Range { last: -1, step: 1, limit: 2 };

static XREAD: CommandSpec = CommandSpec {
    name: "xread",
    summary: "Answers the entries of several streams behind an id each; may wait for one.",
    since: "5.0.0",
    complexity: "",
    group: Group::Stream,
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY.or(Flags::BLOCKING),
    acl: Acl::STREAM,
    keys: &[KeySpec::behind("STREAMS", 1, HALF).read_only()],
    find_keys: Some(find_keys),
    args: &[
        Arg::integer("count").token("COUNT").optional(),
        MAX_COUNT,
        MAX_SIZE,
        Arg::integer("milliseconds").token("BLOCK").optional(),
        STREAMS,
    ],
    run: Run::OnShard(xread),
    ..CommandSpec::DEFAULT
};

static XREADGROUP: CommandSpec = CommandSpec {
    name: "xreadgroup",
    summary: "Answers entries that no consumer of a group has read yet, or what one has not acknowledged; may wait for one.",
    since: "5.0.0",
    complexity: "For each stream mentioned: O(M) with M being the number of elements returned. If M is constant (e.g. always asking for the first 10 elements with COUNT), you can consider it O(1). On the other side when XREADGROUP blocks, XADD will pay the O(N) time in order to serve the N clients blocked on the stream getting new data.",
    group: Group::Stream,
    arity: Arity::AtLeast(7),
    flags: Flags::WRITE.or(Flags::BLOCKING),
    acl: Acl::STREAM,
    keys: &[KeySpec::behind("STREAMS", 4, HALF).read_only()],
    find_keys: Some(find_keys),
    args: &[
        Arg::block("group-block", &[Arg::string("group"), Arg::string("consumer")]).token("GROUP"),
        Arg::integer("count").token("COUNT").optional(),
        MAX_COUNT,
        MAX_SIZE,
        Arg::integer("milliseconds").token("BLOCK").optional(),
        Arg::integer("min-idle-time").token("CLAIM").optional().since("8.4.0"),
        Arg::word("noack", "NOACK").optional(),
        STREAMS,
    ],
    run: Run::OnShard(xreadgroup),
    ..CommandSpec::DEFAULT
};

/// How many words an option has behind it; `None` for STREAMS and what is no option.
fn words_behind(word: &[u8]) -> Option<usize> {
    [
        ("noack", 0),
        ("count", 1),
        ("maxcount", 1),
        ("maxsize", 1),
        ("block", 1),
        ("claim", 1),
        ("group", 2),
    ]
    .into_iter()
    .find_map(|(name, words)| word.eq_ignore_ascii_case(name.as_bytes()).then_some(words))
}

/// The indexes of the keys. The key specs alone would take a group that is called `streams` for the word.
fn find_keys(args: &Args<'_>) -> Option<KeyPositions> {
    let mut index = 1;
    while let Some(words) = words_behind(args.get(index)?) {
        index += 1 + words;
    }
    let keys = args.is(index, "streams").then(|| args.len() - index - 1)?;
    let flags = KeyFlags::RO.or(KeyFlags::ACCESS);
    let positions = (index + 1..=index + keys / 2).map(|index| KeyPosition { index, flags });
    (keys % 2 == 0).then(|| positions.collect())
}

/// A group and its consumer.
#[derive(Debug, Clone, Copy)]
struct Reader<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    /// What it is given is not pending.
    no_ack: bool,
    /// CLAIM: it also gets what others were given and have not acknowledged for so many milliseconds.
    claims: Option<u64>,
}

/// What fits into a reply.
#[derive(Debug, Clone, Copy)]
struct Room {
    entries: usize,
    bytes: usize,
    /// Where the reply began.
    from: usize,
    is_empty: bool,
}

impl Room {
    /// Whether another entry fits. The first one does in any case.
    fn is_left(&self, reply: &Reply<'_>) -> bool {
        self.is_empty || self.entries > 0 && reply.len() - self.from < self.bytes
    }

    /// Makes room for an entry; `false` if there is none.
    fn take(&mut self, reply: &Reply<'_>) -> bool {
        let is_left = self.is_left(reply);
        if is_left {
            self.is_empty = false;
            self.entries -= 1;
        }
        is_left
    }
}

struct Request<'a> {
    /// Of each stream.
    count: usize,
    /// Of all together.
    entries_max: usize,
    bytes_max: usize,
    /// With BLOCK: until when, if not for ever.
    wait: Option<Option<u64>>,
    reader: Option<Reader<'a>>,
    keys: Args<'a>,
    ids: Args<'a>,
    /// The index of the first id.
    ids_at: usize,
}

/// Where one stream is read on.
#[derive(Debug, Clone, Copy)]
enum Position {
    Behind(StreamId),
    /// `>`: where the group is.
    Unread,
}

impl<'a> Request<'a> {
    fn parse(cx: &Cx<'_>, args: &Args<'a>, reads_as_group: bool) -> Result<Self, CommandError> {
        let only_in_group = |option: &str| {
            Err(CommandError::text(format!(
                "The {option} option is only supported by XREADGROUP. You called XREAD instead."
            )))
        };
        let (mut count, mut wait, mut group, mut no_ack) = (usize::MAX, None, None, false);
        let (mut entries_max, mut bytes_max) = (usize::MAX, usize::MAX);
        let mut claims = None;
        let mut index = 1;
        loop {
            let behind = args.len().saturating_sub(index + 1);
            if index >= args.len() {
                return Err(CommandError::Syntax);
            } else if args.is(index, "block") && behind > 0 {
                wait = Some(deadline_ms_arg(cx, args.at(index + 1))?);
                index += 2;
            } else if args.is(index, "count") && behind > 0 {
                count = all_if_zero(int_arg(args, index + 1)?);
                index += 2;
            } else if args.is(index, "maxcount") && behind > 0 {
                entries_max = positive(args, index)?;
                index += 2;
            } else if args.is(index, "maxsize") && behind > 0 {
                bytes_max = positive(args, index)?;
                index += 2;
            } else if args.is(index, "streams") && behind > 0 {
                break;
            } else if args.is(index, "group") && behind > 1 {
                if !reads_as_group {
                    return only_in_group("GROUP");
                }
                group = Some((args.at(index + 1), args.at(index + 2)));
                index += 3;
            } else if args.is(index, "claim") && behind > 0 {
                if !reads_as_group {
                    return only_in_group("CLAIM");
                }
                let idle_ms = parse_i64(args.at(index + 1))
                    .ok_or(CommandError::err("min-idle-time is not an integer or out of range"))?;
                let idle_ms = u64::try_from(idle_ms)
                    .map_err(|_| CommandError::err("min-idle-time must be a positive integer"))?;
                claims = Some(idle_ms);
                index += 2;
            } else if args.is(index, "noack") {
                if !reads_as_group {
                    return only_in_group("NOACK");
                }
                no_ack = true;
                index += 1;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        let streams = args.from(index + 1);
        if streams.len() % 2 == 1 {
            let (name, id) = if reads_as_group { ("xreadgroup", '>') } else { ("xread", '$') };
            return Err(CommandError::text(format!(
                "Unbalanced '{name}' list of streams: for each stream key an ID or '{id}' must be specified."
            )));
        }
        if reads_as_group && group.is_none() {
            return Err(CommandError::err("Missing GROUP option for XREADGROUP"));
        }
        if count != usize::MAX && entries_max < count {
            return Err(CommandError::err("MAXCOUNT must be greater than or equal to COUNT"));
        }
        let half = streams.len() / 2;
        Ok(Self {
            count,
            entries_max,
            bytes_max,
            wait,
            reader: group.map(|(group, consumer)| Reader { group, consumer, no_ack, claims }),
            keys: streams.first(half),
            ids: streams.from(half),
            ids_at: index + 1 + half,
        })
    }

    /// Where each stream is read on; the streams, and the group in each, have to be there.
    fn positions(&self, cx: &mut Cx<'_>) -> Result<Vec<Position>, CommandError> {
        let find = |(name, id): (&[u8], &[u8])| {
            let key = cx.ks.key(name);
            let stream = cx.ks.read::<Stream>(&key)?;
            match self.reader {
                Some(Reader { group, .. }) => {
                    if stream.is_none_or(|stream| stream.groups.get(group).is_none()) {
                        return Err(no_group_to_read(name, group));
                    }
                    group_position(id)
                }
                None => position(id, stream),
            }
        };
        self.keys.iter().zip(self.ids.iter()).map(find).collect()
    }
}

/// The value of MAXCOUNT or MAXSIZE.
fn positive(args: &Args<'_>, index: usize) -> Result<usize, CommandError> {
    let value = parse_i64(args.at(index + 1)).and_then(|value| usize::try_from(value).ok());
    value.filter(|value| *value > 0).ok_or_else(|| {
        let name = shown(args.at(index)).to_uppercase();
        CommandError::text(format!("{name} must be a positive integer"))
    })
}

fn no_group_to_read(key: &[u8], group: &[u8]) -> CommandError {
    let (key, group) = (shown(key), shown(group));
    CommandError::Line(format!(
        "NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP option"
    ))
}

fn group_position(id: &[u8]) -> Result<Position, CommandError> {
    match id {
        b">" => Ok(Position::Unread),
        b"$" | b"+" => Err(CommandError::text(format!(
            "The {} ID is meaningless in the context of XREADGROUP: you want to read the history of \
             this consumer by specifying a proper ID, or use the > ID to get new messages. The {0} ID \
             would just return an empty result set.",
            char::from(id[0])
        ))),
        _ => parse_id(id).map(Position::Behind),
    }
}

fn position(id: &[u8], stream: Option<&Stream>) -> Result<Position, CommandError> {
    let last_id = stream.map_or(StreamId::ZERO, |stream| stream.entries.summary().last_id);
    match id {
        b"$" => Ok(Position::Behind(last_id)),
        // The last entry, and what comes after it.
        b"+" => Ok(Position::Behind(last_id.previous().unwrap_or(StreamId::ZERO))),
        b">" => Err(CommandError::err(
            "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> \
             option.",
        )),
        _ => parse_id(id).map(Position::Behind),
    }
}

fn xread(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    read(cx, args, false)
}

fn xreadgroup(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    read(cx, args, true)
}

fn read(cx: &mut Cx<'_>, args: &Args<'_>, reads_as_group: bool) -> CommandResult {
    let request = Request::parse(cx, args, reads_as_group)?;
    let positions = request.positions(cx)?;
    let (mark, mut served) = (cx.reply.begin(), 0);
    let mut retry_ms = None;
    let from = cx.reply.len();
    let (entries, bytes) = (request.entries_max, request.bytes_max);
    let mut room = Room { entries, bytes, from, is_empty: true };
    for (name, from) in request.keys.iter().zip(&positions) {
        if !room.is_left(&cx.reply) {
            break;
        }
        let is_served = match (request.reader, *from) {
            (Some(reader), from) => {
                let fits = (request.count, &mut room);
                let (is_served, next_ms) = read_as_group(cx, name, from, reader, fits)?;
                retry_ms = retry_ms.into_iter().chain(next_ms).min();
                is_served
            }
            (None, Position::Behind(id)) => read_behind(cx, name, id, (request.count, &mut room))?,
            (None, Position::Unread) => false,
        };
        served += usize::from(is_served);
    }
    if served > 0 {
        if cx.reply.is_resp3() {
            cx.reply.end_map(mark, served);
        } else {
            cx.reply.end_array(mark, served);
        }
        return Ok(());
    }
    let Some(deadline_ms) = request.wait else {
        cx.reply.null_array();
        return Ok(());
    };
    let kind = if reads_as_group { BlockedKind::StreamGroup } else { BlockedKind::Stream };
    cx.block(request.keys.iter(), kind, deadline_ms, TimeoutReply::NullArray);
    if let Some(blocked) = &mut cx.blocked {
        blocked.args = settled(args, &request, &positions);
        blocked.retry_ms = retry_ms;
    }
    Ok(())
}

/// The request with the ids that `$` stands for now, since it is run again when there is more.
fn settled(args: &Args<'_>, request: &Request<'_>, positions: &[Position]) -> Option<OwnedArgs> {
    if !request.ids.iter().any(|id| id == b"$") {
        return None;
    }
    let mut owned = OwnedArgs::copy(&args.first(request.ids_at));
    for (id, from) in request.ids.iter().zip(positions) {
        match from {
            Position::Behind(last) if id == b"$" => owned.push(&last.text()),
            _ => owned.push(id),
        }
    }
    Some(owned)
}

/// Begins what is answered of one stream.
fn begin_stream(reply: &mut Reply<'_>, name: &[u8]) {
    if !reply.is_resp3() {
        reply.array(2);
    }
    reply.bulk(name);
}

/// The entries behind an id, if there are any.
fn read_behind(
    cx: &mut Cx<'_>,
    name: &[u8],
    id: StreamId,
    (count, room): (usize, &mut Room),
) -> Result<bool, CommandError> {
    let key = cx.ks.key(name);
    let Some(stream) = cx.ks.read::<Stream>(&key)? else { return Ok(false) };
    let Some(next) = id.next() else { return Ok(false) };
    let mut entries = stream.entries.range(next, StreamId::MAX).take(count).peekable();
    if entries.peek().is_none() {
        return Ok(false);
    }
    begin_stream(&mut cx.reply, name);
    let (mark, mut written) = (cx.reply.begin(), 0);
    for entry in entries {
        if !room.take(&cx.reply) {
            break;
        }
        write_entry(&mut cx.reply, &entry);
        written += 1;
    }
    cx.reply.end_array(mark, written);
    Ok(true)
}

/// Answers what there is, if anything, and otherwise when there will be something by the mere time.
fn read_as_group(
    cx: &mut Cx<'_>,
    name: &[u8],
    from: Position,
    reader: Reader<'_>,
    (count, room): (usize, &mut Room),
) -> Result<(bool, Option<u64>), CommandError> {
    let (key, now_ms) = (cx.ks.key(name), cx.ks.now_ms);
    let mut told = Told::new(&cx.ks);
    let Some(Stream { entries, groups, .. }) = consult(&mut cx.ks, &key)? else {
        return Ok((false, None));
    };
    let group = groups.get_mut(reader.group).ok_or_else(|| no_group_to_read(name, reader.group))?;
    let joined = match group.find(reader.consumer) {
        Some(_) => None,
        None => group.join(reader.consumer, now_ms),
    };
    let consumer = joined.or_else(|| group.find(reader.consumer));
    let consumer = consumer.expect("the consumer has joined if it was not there");
    let before = Progress::of(group);
    let claims = reader.claims.filter(|_| matches!(from, Position::Unread));
    let claims = claims.map(|min_idle_ms| (min_idle_ms, now_ms));
    let claimed = claims.map(|claims| reclaim::find(group, entries, claims, count));
    let has_more = match from {
        Position::Behind(_) => true,
        Position::Unread => {
            claimed.as_ref().is_some_and(|claimed| !claimed.is_empty())
                || entries.last_entry_id().is_some_and(|last| last > group.last_id)
        }
    };
    let next_ms = claims.filter(|_| !has_more).map(|claims| reclaim::next_ms(group, claims));
    let mut is_active = false;
    if has_more {
        begin_stream(&mut cx.reply, name);
        let delivery = Delivery { at_ms: now_ms, count: 1, consumer };
        match from {
            Position::Behind(id) => {
                write_history(
                    &mut cx.reply,
                    entries,
                    (&mut *group, &mut told),
                    id,
                    (count, room),
                    delivery,
                );
            }
            Position::Unread => {
                is_active = !reader.no_ack || claimed.as_ref().is_some_and(|all| !all.is_empty());
                let given = Given { delivery, no_ack: reader.no_ack, claimed };
                deliver(&mut cx.reply, entries, (&mut *group, &mut told), (count, room), given);
            }
        }
    }
    group.note_seen(consumer, now_ms, is_active);
    let progress = (before, Progress::of(group));
    let Reader { group, consumer, .. } = reader;
    Travel { ks: &mut cx.ks, key: &key, group, consumer }.tell(&told, joined.is_some(), progress);
    if joined.is_some() {
        cx.ks.notify(NotifyClass::STREAM, "xgroup-createconsumer", &key);
    }
    cx.ks.annotated(&key, usize::from(joined.is_some()) + usize::from(has_more));
    Ok((has_more, next_ms))
}

/// How a consumer gets entries.
struct Given {
    delivery: Delivery,
    no_ack: bool,
    /// With CLAIM: what comes before new entries.
    claimed: Option<Vec<(StreamId, Delivery)>>,
}

/// Answers what is claimed, and then what the group has not read yet.
fn deliver(
    reply: &mut Reply<'_>,
    entries: &Entries,
    (group, told): (&mut stream::Group, &mut Told),
    (count, room): (usize, &mut Room),
    Given { delivery, no_ack, claimed }: Given,
) {
    let (mark, tells_times) = (reply.begin(), claimed.is_some());
    let mut delivered = 0;
    for old in claimed.into_iter().flatten() {
        if !room.take(reply) {
            break;
        }
        delivered += 1;
        reclaim::take(reply, entries, (&mut *group, &mut *told), old, delivery);
    }
    let next = group.last_id.next().unwrap_or(StreamId::MAX);
    for entry in entries.range(next, StreamId::MAX).take(count - delivered) {
        if !room.take(reply) {
            break;
        }
        group.advance(entries, entry.id);
        if tells_times {
            reclaim::write(reply, &entry, 0, 0);
        } else {
            write_entry(reply, &entry);
        }
        if !no_ack {
            told.deliver(group, entry.id, delivery);
        }
        delivered += 1;
    }
    reply.end_array(mark, delivered);
}

/// Answers what a consumer was given behind `id` and has not acknowledged. It counts as delivered once more.
fn write_history(
    reply: &mut Reply<'_>,
    entries: &Entries,
    (group, told): (&mut stream::Group, &mut Told),
    id: StreamId,
    (count, room): (usize, &mut Room),
    delivery: Delivery,
) {
    let pending = group.consumer(delivery.consumer).pending();
    let pending = pending.range((Bound::Excluded(id), Bound::Unbounded));
    let ids: Vec<StreamId> = pending.take(count).copied().collect();
    let (mark, mut written) = (reply.begin(), 0);
    for id in ids {
        if !room.take(reply) {
            break;
        }
        written += 1;
        let Some(entry) = entries.get(id) else {
            reply.array(2);
            write_id(reply, id);
            reply.null_array();
            continue;
        };
        write_entry(reply, &entry);
        let before = group.pending()[&id].count;
        told.deliver(group, id, Delivery { count: before.wrapping_add(1), ..delivery });
    }
    reply.end_array(mark, written);
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XREAD, &XREADGROUP];
