//! XGROUP: consumer groups and their consumers.

use super::ids::{parse_bound, parse_id};
use super::no_group;
use crate::commands::weight::{MADE, weigh};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run, int_arg,
};
use crate::keyspace::{Key, NotifyClass};
use crate::protocol::Args;
use crate::types::stream::{self, Stream};

static XGROUP: CommandSpec = CommandSpec {
    name: "xgroup",
    summary: "Manages the consumer groups of a stream.",
    since: "5.0.0",
    complexity: "Depends on subcommand.",
    group: Group::Stream,
    arity: Arity::AtLeast(2),
    subcommands: &[
        &XGROUP_CREATE,
        &XGROUP_CREATECONSUMER,
        &XGROUP_DELCONSUMER,
        &XGROUP_DESTROY,
        &XGROUP_HELP,
        &XGROUP_SETID,
    ],
    run: Run::Container,
    ..CommandSpec::DEFAULT
};

const ID: Arg = Arg::one_of("id-selector", &[Arg::string("id"), Arg::word("new-id", "$")]);
const ENTRIES_READ: Arg =
    Arg::integer("entriesread").display("entries-read").token("ENTRIESREAD").optional();

static XGROUP_CREATE: CommandSpec = CommandSpec {
    name: "create",
    summary: "Makes a consumer group.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Stream,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.or(Flags::DENYOOM),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(2).with(KeyFlags::RW.or(KeyFlags::INSERT))],
    args: &[
        Arg::key("key"),
        Arg::string("group"),
        ID,
        Arg::word("mkstream", "MKSTREAM").optional(),
        ENTRIES_READ,
    ],
    history: &[("7.0.0", "Added the `entries_read` named argument.")],
    run: Run::OnShard(create),
    ..CommandSpec::DEFAULT
};

static XGROUP_CREATECONSUMER: CommandSpec = CommandSpec {
    name: "createconsumer",
    summary: "Adds a consumer to a group.",
    since: "6.2.0",
    complexity: "O(1)",
    group: Group::Stream,
    arity: Arity::Exactly(5),
    flags: Flags::WRITE.or(Flags::DENYOOM),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(2).with(KeyFlags::RW.or(KeyFlags::INSERT))],
    args: &[Arg::key("key"), Arg::string("group"), Arg::string("consumer")],
    run: Run::OnShard(create_consumer),
    ..CommandSpec::DEFAULT
};

static XGROUP_DELCONSUMER: CommandSpec = CommandSpec {
    name: "delconsumer",
    summary: "Takes a consumer out of its group, with all that it has not acknowledged.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Stream,
    arity: Arity::Exactly(5),
    flags: Flags::WRITE,
    acl: Acl::STREAM,
    keys: &[KeySpec::at(2).with(KeyFlags::RW.or(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::string("group"), Arg::string("consumer")],
    run: Run::OnShard(delete_consumer),
    ..CommandSpec::DEFAULT
};

static XGROUP_DESTROY: CommandSpec = CommandSpec {
    name: "destroy",
    summary: "Removes a consumer group.",
    since: "5.0.0",
    complexity: "O(N) where N is the number of entries in the group's pending entries list (PEL).",
    group: Group::Stream,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE,
    acl: Acl::STREAM,
    keys: &[KeySpec::at(2).with(KeyFlags::RW.or(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::string("group")],
    run: Run::OnShard(destroy),
    ..CommandSpec::DEFAULT
};

static XGROUP_HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Describes the subcommands.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Stream,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.or(Flags::STALE),
    acl: Acl::STREAM,
    run: Run::Local(help),
    ..CommandSpec::DEFAULT
};

static XGROUP_SETID: CommandSpec = CommandSpec {
    name: "setid",
    summary: "Sets how far a consumer group has read.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Stream,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE,
    acl: Acl::STREAM,
    keys: &[KeySpec::at(2).with(KeyFlags::RW.or(KeyFlags::UPDATE))],
    args: &[Arg::key("key"), Arg::string("group"), ID, ENTRIES_READ],
    history: &[("7.0.0", "Added the optional `entries_read` argument.")],
    run: Run::OnShard(set_id),
    ..CommandSpec::DEFAULT
};

/// `[MKSTREAM] [ENTRIESREAD entries-read]`
#[derive(Default)]
struct Options {
    makes_stream: bool,
    entries_read: Option<i64>,
}

impl Options {
    fn parse(args: &Args<'_>, creates: bool) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut index = 5;
        while index < args.len() {
            if creates && args.is(index, "mkstream") {
                options.makes_stream = true;
            } else if args.is(index, "entriesread") && index + 1 < args.len() {
                index += 1;
                options.entries_read = match int_arg(args, index)? {
                    -1 => None,
                    read @ 0.. => Some(read),
                    _ => {
                        return Err(CommandError::err(
                            "value for ENTRIESREAD must be positive or -1",
                        ));
                    }
                };
            } else {
                return Err(CommandError::misused(args));
            }
            index += 1;
        }
        Ok(options)
    }
}

/// The stream that a subcommand is about.
fn stream_of<'k>(cx: &'k mut Cx<'_>, key: &Key<'_>) -> Result<&'k mut Stream, CommandError> {
    cx.ks.write::<Stream>(key)?.ok_or(CommandError::err(
        "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the \
         MKSTREAM option to create an empty stream automatically.",
    ))
}

fn group_of<'k>(
    cx: &'k mut Cx<'_>,
    key: &Key<'_>,
    name: &[u8],
) -> Result<&'k mut stream::Group, CommandError> {
    let group = stream_of(cx, key)?.groups.get_mut(name);
    group.ok_or_else(|| no_group(key.bytes, name))
}

fn note(cx: &mut Cx<'_>, key: &Key<'_>, event: &'static str) {
    cx.ks.annotated(key, 1);
    cx.ks.notify(NotifyClass::STREAM, event, key);
}

fn create(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let options = Options::parse(args, true)?;
    let (key, name) = (cx.ks.key(args.at(2)), args.at(3));
    let is_missing = cx.ks.write::<Stream>(&key)?.is_none();
    if is_missing && !options.makes_stream {
        stream_of(cx, &key)?;
    }
    // An option said twice.
    if args.len() > 8 {
        return Err(CommandError::misused(args));
    }
    let id = if args.at(4) == b"$" { None } else { Some(parse_id(args.at(4))?) };
    let stream = cx.ks.rewrite_or_create::<Stream>(&key)?;
    let last_id = id.unwrap_or(stream.entries.summary().last_id);
    if !stream.groups.add(name, stream::Group::new(last_id, options.entries_read)) {
        return Err(CommandError::Line("BUSYGROUP Consumer Group name already exists".to_owned()));
    }
    if is_missing {
        cx.ks.touched(&key);
    }
    note(cx, &key, "xgroup-create");
    cx.reply.ok();
    Ok(())
}

fn set_id(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let options = Options::parse(args, false)?;
    let key = cx.ks.key(args.at(2));
    let (stream, name) = (stream_of(cx, &key)?, args.at(3));
    let last_id = stream.entries.summary().last_id;
    let group = stream.groups.get_mut(name).ok_or_else(|| no_group(key.bytes, name))?;
    if args.len() > 7 {
        return Err(CommandError::misused(args));
    }
    group.last_id = if args.at(4) == b"$" { last_id } else { parse_bound(args.at(4), 0)? };
    group.read = options.entries_read;
    note(cx, &key, "xgroup-setid");
    cx.reply.ok();
    Ok(())
}

fn destroy(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(2));
    let is_removed = stream_of(cx, &key)?.groups.remove(args.at(3));
    if is_removed {
        note(cx, &key, "xgroup-destroy");
        // Consumers that wait for an entry wait in vain.
        cx.ks.wake(&key);
    }
    cx.reply.int(i64::from(is_removed));
    Ok(())
}

fn create_consumer(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, now_ms) = (cx.ks.key(args.at(2)), cx.ks.now_ms);
    let is_new = group_of(cx, &key, args.at(3))?.join(args.at(4), now_ms).is_some();
    if is_new {
        note(cx, &key, "xgroup-createconsumer");
    }
    cx.reply.int(i64::from(is_new));
    Ok(())
}

fn delete_consumer(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, can_wait) = (cx.ks.key(args.at(2)), cx.can_go_apart);
    let group = group_of(cx, &key, args.at(3))?;
    let consumer = group.find(args.at(4));
    weigh(consumer.map_or(0, |id| group.consumer(id).pending().len() * MADE), can_wait)?;
    let pending = consumer.map(|consumer| group.leave(consumer));
    if pending.is_some() {
        note(cx, &key, "xgroup-delconsumer");
    }
    cx.reply.len_int(pending.unwrap_or(0));
    Ok(())
}

fn help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.reply.help(&[
        "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
        "    Make a group that reads on behind <id>, or behind the last entry.",
        "    With MKSTREAM the stream is made as well if there is none.",
        "CREATECONSUMER <key> <group> <consumer>",
        "    Add a consumer to a group.",
        "DELCONSUMER <key> <group> <consumer>",
        "    Take a consumer out, with all that it has not acknowledged.",
        "DESTROY <key> <group>",
        "    Remove a group.",
        "SETID <key> <group> <id|$> [ENTRIESREAD <count>]",
        "    Have a group read on behind another <id>.",
        "HELP",
        "    Print this help.",
    ]);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XGROUP];
