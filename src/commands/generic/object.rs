//! OBJECT: inspects the encoding and access statistics of a value.

use tsubame_base::Identity;
use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{KeyRef, ValueRef};

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    ReadsValues, Run,
};

static OBJECT: CommandSpec = CommandSpec {
    name: "object",
    summary: "Groups the subcommands that inspect values.",
    since: "2.2.3",
    complexity: "Depends on subcommand.",
    group: Group::Generic,
    arity: Arity::AtLeast(2),
    subcommands: &[
        &OBJECT_ENCODING,
        &OBJECT_FREQ,
        &OBJECT_HELP,
        &OBJECT_IDLETIME,
        &OBJECT_REFCOUNT,
    ],
    run: Run::Container,
    ..CommandSpec::DEFAULT
};

static OBJECT_ENCODING: CommandSpec = CommandSpec {
    name: "encoding",
    summary: "Returns the encoding of a key's value.",
    since: "2.2.3",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::Exactly(3),
    flags: Flags::READONLY,
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::at(2).with(KeyFlags::RO)],
    args: &[Arg::key("key")],
    tips: &["nondeterministic_output"],
    run: Run::OnShard(object_encoding),
    ..CommandSpec::DEFAULT
};

static OBJECT_FREQ: CommandSpec = CommandSpec {
    name: "freq",
    summary: "Returns a key's logarithmic LFU counter.",
    since: "4.0.0",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::Exactly(3),
    flags: Flags::READONLY,
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::at(2).with(KeyFlags::RO)],
    args: &[Arg::key("key")],
    tips: &["nondeterministic_output"],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(object_freq),
    ..CommandSpec::DEFAULT
};

static OBJECT_HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Lists the subcommands and their usage.",
    since: "6.2.0",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    acl: Acl::KEYSPACE,
    run: Run::Local(object_help),
    ..CommandSpec::DEFAULT
};

static OBJECT_IDLETIME: CommandSpec = CommandSpec {
    name: "idletime",
    summary: "Returns the seconds since a key was last accessed.",
    since: "2.2.3",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::Exactly(3),
    flags: Flags::READONLY,
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::at(2).with(KeyFlags::RO)],
    args: &[Arg::key("key")],
    tips: &["nondeterministic_output"],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(object_idletime),
    ..CommandSpec::DEFAULT
};

static OBJECT_REFCOUNT: CommandSpec = CommandSpec {
    name: "refcount",
    summary: "Returns the reference count of a key's value, which is always 1.",
    since: "2.2.3",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::Exactly(3),
    flags: Flags::READONLY,
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::at(2).with(KeyFlags::RO)],
    args: &[Arg::key("key")],
    tips: &["nondeterministic_output"],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(object_refcount),
    ..CommandSpec::DEFAULT
};

/// Returns the encoding name of a value, for OBJECT ENCODING and DEBUG OBJECT.
pub(crate) fn encoding_of(found: KeyRef<'_>, identity: Identity) -> &'static str {
    match found.value() {
        ValueRef::Int(_) => "int",
        ValueRef::Bytes(bytes) => {
            // Report `embstr` where the peer would embed the key and value in one object. That has
            // up to 64 bytes in Redis, and 128 in Valkey.
            let key_len = found.key_bytes().len();
            let header = if key_len < 32 { 15 } else { 17 };
            let expiry_bytes = if found.expires_at_ms().is_some() { 8 } else { 0 };
            let room = identity.select(41, 128 - header - expiry_bytes);
            let is_embedded = key_len + bytes.len() <= room;
            if is_embedded && !found.is_raw_encoded() { "embstr" } else { "raw" }
        }
        ValueRef::Obj(obj) => obj.encoding(),
    }
}

fn object_encoding(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(2));
    match cx.ks.inspect(&key, false) {
        Some(found) => cx.reply.bulk_str(encoding_of(found, cx.server.config.identity())),
        None => cx.reply.null(),
    }
    Ok(())
}

fn object_refcount(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(2));
    match cx.ks.inspect(&key, false) {
        // Values are never shared between keys.
        Some(_) => cx.reply.int(1),
        None => cx.reply.null(),
    }
    Ok(())
}

fn object_idletime(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(2));
    let Some(access) = cx.ks.inspect(&key, false).map(KeyRef::access) else {
        cx.reply.null();
        return Ok(());
    };
    if cx.server.config.maxmemory_policy.get().is_lfu() {
        return Err(CommandError::err(
            "An LFU maxmemory policy is selected, idle time not tracked. Please note that when \
             switching between policies at runtime LRU and LFU data will take some time to adjust.",
        ));
    }
    cx.reply.int(i64::from(cx.ks.idle_s(access)));
    Ok(())
}

fn object_freq(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(2));
    let Some(access) = cx.ks.inspect(&key, false).map(KeyRef::access) else {
        cx.reply.null();
        return Ok(());
    };
    if !cx.server.config.maxmemory_policy.get().is_lfu() {
        return Err(CommandError::err(
            "An LFU maxmemory policy is not selected, access frequency not tracked. Please note \
             that when switching between policies at runtime LRU and LFU data will take some time \
             to adjust.",
        ));
    }
    cx.reply.int(i64::from(cx.ks.frequency(access)));
    Ok(())
}

fn object_help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.reply.help(&[
        "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "ENCODING <key>",
        "    Return the encoding of the value of <key>.",
        "FREQ <key>",
        "    Return the logarithmic LFU counter of <key>.",
        "IDLETIME <key>",
        "    Return the seconds since <key> was last accessed.",
        "REFCOUNT <key>",
        "    Return the reference count of the value of <key>.",
        "HELP",
        "    Print this help.",
    ]);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&OBJECT];
