//! XNACK, from Redis 8.8: releases pending entries so that other consumers can claim them
//! immediately.

use tsubame_base::protocol::{Args, escape_arg, parse_i64};
use tsubame_storage::keyspace::{Change, KeyEvent};
use tsubame_types::stream::{PendingEntry, Stream, UNOWNED};

use super::ids::parse_ids;
use super::no_key_or_group_error;
use super::propagate::{GroupProgress, GroupPropagator, PelChanges};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};

static XNACK: CommandSpec = CommandSpec {
    name: "xnack",
    summary: "Releases pending entries to their consumer group without acknowledging them.",
    since: "8.8.0",
    complexity: "O(1) per ID.",
    group: Group::Stream,
    arity: Arity::AtLeast(7),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::string("group"),
        Arg::one_of(
            "mode",
            &[
                Arg::pure_token("silent", "SILENT"),
                Arg::pure_token("fail", "FAIL"),
                Arg::pure_token("fatal", "FATAL"),
            ],
        ),
        super::delete::IDS,
        Arg::integer("count").token("RETRYCOUNT").optional(),
        Arg::pure_token("force", "FORCE").optional(),
    ],
    run: Run::OnShard(xnack),
    ..CommandSpec::DEFAULT
};

/// How XNACK changes the delivery count.
#[derive(Debug, Clone, Copy)]
enum CountUpdate {
    /// SILENT: the last delivery does not count.
    Decrement,
    Keep,
    /// FATAL: the maximum count tells consumers not to retry.
    Max,
    Set(u64),
}

impl CountUpdate {
    fn apply(self, deliveries: u64) -> u64 {
        match self {
            Self::Decrement => deliveries.saturating_sub(1),
            Self::Keep => deliveries,
            Self::Max => i64::MAX as u64,
            Self::Set(count) => count,
        }
    }
}

fn xnack(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let loader = &mut cx.node_loader();
    let key = cx.ks.key(args.at(1));
    let no_group_error = || no_key_or_group_error(args.at(1), args.at(2));
    // NOGROUP takes precedence over argument errors.
    let stream = cx.ks.write::<Stream>(&key)?.ok_or_else(no_group_error)?;
    stream.groups.get_mut(args.at(2)).ok_or_else(no_group_error)?;
    let mut count = match args.at(3).to_ascii_lowercase().as_slice() {
        b"silent" => CountUpdate::Decrement,
        b"fail" => CountUpdate::Keep,
        b"fatal" => CountUpdate::Max,
        _ => return Err(CommandError::err("mode must be SILENT, FAIL, or FATAL")),
    };
    let (mut index, mut force, mut ids) = (4, false, None);
    while index < args.len() {
        if args.is(index, "force") {
            force = true;
        } else if args.is(index, "ids") && index + 1 < args.len() {
            let len = parse_i64(args.at(index + 1)).and_then(|len| usize::try_from(len).ok());
            let len = len
                .filter(|len| *len > 0)
                .ok_or(CommandError::err("numids must be a positive integer"))?;
            if len > args.len() - index - 2 {
                return Err(CommandError::err("number of IDs doesn't match numids"));
            }
            ids = Some(args.from(index + 2).first(len));
            index += 1 + len;
        } else if args.is(index, "retrycount") && index + 1 < args.len() {
            index += 1;
            let retries = parse_i64(args.at(index)).ok_or(CommandError::NotInteger)?;
            count = u64::try_from(retries)
                .map(CountUpdate::Set)
                .map_err(|_| CommandError::err("Invalid RETRYCOUNT value, must be >= 0"))?;
        } else {
            return Err(unrecognized_option_error(args.at(index)));
        }
        index += 1;
    }
    let ids = parse_ids(&ids.ok_or(CommandError::err("syntax error, expected IDS keyword"))?)?;

    let mut changes = PelChanges::new(&cx.ks);
    let Stream { entries, groups, .. } = cx.ks.write_no_touch(&key)?.ok_or_else(no_group_error)?;
    let group = groups.get_mut(args.at(2)).ok_or_else(no_group_error)?;
    entries.load_ids(ids.iter().copied().filter(|_| force), loader)?;
    let mut nacked = 0;
    for id in ids {
        let delivery = match group.pending().get(&id) {
            // An entry that is already released keeps its queue position.
            Some(previous) if previous.consumer == UNOWNED => {
                PendingEntry { delivery_count: count.apply(previous.delivery_count), ..*previous }
            }
            Some(previous) => group.nacked_entry(count.apply(previous.delivery_count)),
            None if force && entries.get(id).is_some() => group.nacked_entry(count.apply(0)),
            None => continue,
        };
        changes.deliver(group, id, delivery);
        nacked += 1;
    }
    let progress = (GroupProgress::from_group(group), GroupProgress::from_group(group));
    let propagator =
        GroupPropagator { ks: &mut cx.ks, key: &key, group: args.at(2), consumer: b"" };
    propagator.propagate(&changes, false, progress);
    if nacked > 0 {
        cx.ks.record(&key, Change::new(KeyEvent::Xnack, nacked));
    }
    cx.reply.len_int(nacked);
    Ok(())
}

fn unrecognized_option_error(option: &[u8]) -> CommandError {
    CommandError::text(format!("Unrecognized XNACK option '{}'", escape_arg(option)))
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XNACK];
