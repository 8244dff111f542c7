//! What has an entry that is sent twice added once, as of Redis 8.6: XCFGSET, and XIDMPRECORD, as which the marks of XADD
//! travel.

use super::ids::parse_id;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run, int_arg,
};
use crate::protocol::Args;
use crate::session::ClientFlags;
use crate::types::stream::{MarkLimits, Stream};

/// IDMP and IDMPAUTO of XADD.
pub(super) const MARK: Arg = Arg::one_of(
    "idmp",
    &[
        Arg::string("pid").token("IDMPAUTO"),
        Arg::block("idmp", &[Arg::string("pid"), Arg::string("iid")]).token("IDMP"),
    ],
)
.optional()
.since("8.6.0");

static XCFGSET: CommandSpec = CommandSpec {
    name: "xcfgset",
    summary: "Sets how long a stream knows what its producers have added, and how much of it.",
    since: "8.6.0",
    complexity: "O(1)",
    group: Group::Stream,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.or(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.or(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::integer("idmp-duration").token("IDMP-DURATION").optional(),
        Arg::integer("idmp-maxsize").token("IDMP-MAXSIZE").optional(),
    ],
    run: Run::OnShard(xcfgset),
    ..CommandSpec::DEFAULT
};

static XIDMPRECORD: CommandSpec = CommandSpec {
    name: "xidmprecord",
    summary: "Notes that a producer has added an entry; for replicas and files.",
    since: "8.6.2",
    complexity: "O(1)",
    group: Group::Stream,
    arity: Arity::Exactly(5),
    flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.or(KeyFlags::UPDATE))],
    args: &[Arg::key("key"), Arg::string("pid"), Arg::string("iid"), Arg::string("stream-id")],
    run: Run::OnShard(xidmprecord),
    ..CommandSpec::DEFAULT
};

/// The value of an option that stands at `index`.
fn option(
    args: &Args<'_>,
    index: usize,
    (name, unit, max): (&str, &str, i64),
    before: Option<u64>,
) -> Result<Option<u64>, CommandError> {
    if before.is_some() {
        return Err(CommandError::text(format!("{name} specified multiple times")));
    }
    match int_arg(args, index + 1)? {
        value if (1..=max).contains(&value) => Ok(Some(value as u64)),
        _ => Err(CommandError::text(format!("{name} must be between 1 and {max} {unit}"))),
    }
}

/// The limits that a stream gets when it first tracks producers, if `stream-idmp-duration` or
/// `stream-idmp-maxsize` changes them. Replayed commands get theirs from the log.
pub(super) fn configured_limits(cx: &Cx<'_>) -> Option<MarkLimits> {
    let config = &cx.server.config;
    let limits = MarkLimits {
        duration_s: config.stream_idmp_duration.get() as u64,
        marks: config.stream_idmp_maxsize.get() as u64,
    };
    (limits != MarkLimits::default() && !cx.client.flags.has(ClientFlags::LOG)).then_some(limits)
}

/// Gives a stream that tracks no producers yet the configured limits, and returns them.
pub(super) fn adopt_limits(stream: &mut Stream, limits: Option<MarkLimits>) -> Option<MarkLimits> {
    let limits = limits.filter(|_| stream.producers().is_none())?;
    stream.producers_mut().set_limits(limits);
    Some(limits)
}

/// Propagates a stream's limits, so that replicas and the AOF do not depend on the configuration.
pub(super) fn propagate_limits(cx: &mut Cx<'_>, key: &[u8], limits: MarkLimits) {
    cx.ks.travels_as(|words| {
        let words = words.word("XCFGSET").word(key);
        words
            .word("IDMP-DURATION")
            .number(limits.duration_s)
            .word("IDMP-MAXSIZE")
            .number(limits.marks)
    });
}

fn xcfgset(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (mut duration_s, mut marks) = (None, None);
    let mut index = 2;
    while index < args.len() {
        let has_more = index + 1 < args.len();
        if has_more && args.is(index, "idmp-duration") {
            duration_s = option(args, index, ("IDMP-DURATION", "seconds", 86_400), duration_s)?;
        } else if has_more && args.is(index, "idmp-maxsize") {
            marks = option(args, index, ("IDMP-MAXSIZE", "entries", 10_000), marks)?;
        } else {
            return Err(CommandError::Syntax);
        }
        index += 2;
    }
    if duration_s.is_none() && marks.is_none() {
        return Err(CommandError::err("At least one parameter must be specified"));
    }
    let (key, configured) = (cx.ks.key(args.at(1)), configured_limits(cx));
    let stream = cx.ks.write::<Stream>(&key)?.ok_or(CommandError::NoSuchKey)?;
    let adopted = adopt_limits(stream, configured);
    let producers = stream.producers_mut();
    let mut limits = producers.limits;
    limits.duration_s = duration_s.unwrap_or(limits.duration_s);
    limits.marks = marks.unwrap_or(limits.marks);
    producers.set_limits(limits);
    if adopted.is_some() {
        propagate_limits(cx, key.bytes, limits);
    }
    cx.ks.annotated(&key, 1);
    cx.reply.ok();
    Ok(())
}

fn xidmprecord(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let id = parse_id(args.at(4))?;
    let (key, now_ms) = (cx.ks.key(args.at(1)), cx.ks.now_ms);
    // An entry may have been trimmed by the command that added it.
    let must_exist = !cx.client.flags.has(ClientFlags::LOG);
    let configured = configured_limits(cx);
    let stream = cx.ks.write::<Stream>(&key)?.ok_or(CommandError::NoSuchKey)?;
    if must_exist && stream.entries.get(id).is_none() {
        return Err(CommandError::err("No such message in stream"));
    }
    let adopted = adopt_limits(stream, configured);
    stream.producers_mut().mark(args.at(2), args.at(3), id, now_ms);
    if let Some(limits) = adopted {
        propagate_limits(cx, key.bytes, limits);
        cx.ks.travels_as(|words| words.words(args.iter()));
    }
    cx.ks.annotated(&key, 1);
    cx.reply.ok();
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XCFGSET, &XIDMPRECORD];
