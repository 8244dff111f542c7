//! XNACK of Redis 8.8: a consumer gives back what it was given, for others to have at once.

use super::ids::parse_ids;
use super::travel::{Progress, Told, Travel};
use super::{consult, no_key_or_group};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};
use crate::protocol::{Args, parse_i64, shown};
use crate::types::stream::{Delivery, NOBODY, Stream};

static XNACK: CommandSpec = CommandSpec {
    name: "xnack",
    summary: "Gives back entries that a consumer group was given, without acknowledging them.",
    since: "8.8.0",
    complexity: "O(1) for each message ID processed.",
    group: Group::Stream,
    arity: Arity::AtLeast(7),
    flags: Flags::WRITE.or(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.or(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::string("group"),
        Arg::one_of(
            "mode",
            &[
                Arg::word("silent", "SILENT"),
                Arg::word("fail", "FAIL"),
                Arg::word("fatal", "FATAL"),
            ],
        ),
        super::delete::IDS,
        Arg::integer("count").token("RETRYCOUNT").optional(),
        Arg::word("force", "FORCE").optional(),
    ],
    run: Run::OnShard(xnack),
    ..CommandSpec::DEFAULT
};

/// What becomes of the number of deliveries.
#[derive(Debug, Clone, Copy)]
enum Count {
    /// This one was none.
    Less,
    Same,
    /// Whoever looks at it will not try again.
    Most,
    Exactly(u64),
}

impl Count {
    fn after(self, deliveries: u64) -> u64 {
        match self {
            Self::Less => deliveries.saturating_sub(1),
            Self::Same => deliveries,
            Self::Most => i64::MAX as u64,
            Self::Exactly(count) => count,
        }
    }
}

fn xnack(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let none = || no_key_or_group(args.at(1), args.at(2));
    // Who has no such group is told that first, whatever else is wrong.
    let stream = consult(&mut cx.ks, &key)?.ok_or_else(none)?;
    stream.groups.get_mut(args.at(2)).ok_or_else(none)?;
    let mut count = match args.at(3).to_ascii_lowercase().as_slice() {
        b"silent" => Count::Less,
        b"fail" => Count::Same,
        b"fatal" => Count::Most,
        _ => return Err(CommandError::err("mode must be SILENT, FAIL, or FATAL")),
    };
    if !args.is(4, "ids") {
        return Err(unrecognized(args.at(4)));
    }
    let len = parse_i64(args.at(5)).and_then(|len| usize::try_from(len).ok());
    let len =
        len.filter(|len| *len > 0).ok_or(CommandError::err("numids must be a positive integer"))?;
    if len > args.len() - 6 {
        return Err(CommandError::err("number of IDs doesn't match numids"));
    }
    let (mut index, mut force) = (6 + len, false);
    while index < args.len() {
        if args.is(index, "force") {
            force = true;
        } else if args.is(index, "retrycount") && index + 1 < args.len() {
            index += 1;
            let retries = parse_i64(args.at(index)).ok_or(CommandError::NotInteger)?;
            count = u64::try_from(retries)
                .map(Count::Exactly)
                .map_err(|_| CommandError::err("Invalid RETRYCOUNT value, must be >= 0"))?;
        } else {
            return Err(unrecognized(args.at(index)));
        }
        index += 1;
    }
    let ids = parse_ids(&args.from(6).first(len))?;

    let mut told = Told::new(&cx.ks);
    let Stream { entries, groups, .. } = consult(&mut cx.ks, &key)?.ok_or_else(none)?;
    let group = groups.get_mut(args.at(2)).ok_or_else(none)?;
    let mut given_back = 0;
    for id in ids {
        let delivery = match group.pending().get(&id) {
            // It keeps its place in line.
            Some(was) if was.consumer == NOBODY => {
                Delivery { count: count.after(was.count), ..*was }
            }
            Some(was) => group.given_back(count.after(was.count)),
            None if force && entries.get(id).is_some() => group.given_back(count.after(0)),
            None => continue,
        };
        told.deliver(group, id, delivery);
        given_back += 1;
    }
    let progress = (Progress::of(group), Progress::of(group));
    let travel = Travel { ks: &mut cx.ks, key: &key, group: args.at(2), consumer: b"" };
    travel.tell(&told, false, progress);
    cx.ks.annotated(&key, given_back);
    if given_back > 0 {
        cx.ks.wake(&key);
    }
    cx.reply.len_int(given_back);
    Ok(())
}

fn unrecognized(option: &[u8]) -> CommandError {
    CommandError::text(format!("Unrecognized XNACK option '{}'", shown(option)))
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XNACK];
