//! Commands that read strings: GET, GETDEL, GETEX, GETRANGE, MGET and STRLEN.

use std::ops::Range;

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, KeyEvent, KeyRef, ObjType, StrRef};

use super::expiry::{self, Expiry};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    ReadsValues, Run, int_arg,
};

static GET: CommandSpec = CommandSpec {
    name: "get",
    summary: "Returns a key's string value.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::String,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::STRING,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key")],
    run: Run::OnShard(get),
    ..CommandSpec::DEFAULT
};

static GETDEL: CommandSpec = CommandSpec {
    name: "getdel",
    summary: "Deletes a key and returns its string value.",
    since: "6.2.0",
    complexity: "O(1)",
    group: Group::String,
    arity: Arity::Exactly(2),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::STRING,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE))],
    args: &[Arg::key("key")],
    run: Run::OnShard(getdel),
    ..CommandSpec::DEFAULT
};

static GETEX: CommandSpec = CommandSpec {
    name: "getex",
    summary: "Returns a key's string value and optionally sets or removes its expiry.",
    since: "6.2.0",
    complexity: "O(1)",
    group: Group::String,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::STRING,
    keys: &[KeySpec::at(1)
        .with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::UPDATE))
        .with_notes("Counts as an update because it can change the expiry.")],
    args: &[
        Arg::key("key"),
        Arg::one_of(
            "expiration",
            &[
                Arg::integer("seconds").token("EX"),
                Arg::integer("milliseconds").token("PX"),
                Arg::unix_time("unix-time-seconds").token("EXAT"),
                Arg::unix_time("unix-time-milliseconds").token("PXAT"),
                Arg::pure_token("persist", "PERSIST"),
            ],
        )
        .optional(),
    ],
    run: Run::OnShard(getex),
    ..CommandSpec::DEFAULT
};

static GETRANGE: CommandSpec = CommandSpec {
    name: "getrange",
    summary: "Returns a byte range of a key's string value.",
    since: "2.4.0",
    complexity: "O(N) where N is the length of the returned string. The complexity is ultimately determined by the returned length, but because creating a substring from an existing string is very cheap, it can be considered O(1) for small strings.",
    group: Group::String,
    arity: Arity::Exactly(4),
    flags: Flags::READONLY,
    acl: Acl::STRING,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), Arg::integer("start"), Arg::integer("end")],
    run: Run::OnShard(getrange),
    ..CommandSpec::DEFAULT
};

static SUBSTR: CommandSpec = CommandSpec {
    name: "substr",
    summary: "Returns a byte range of a key's string value. Alias of GETRANGE.",
    since: "1.0.0",
    complexity: "O(N) where N is the length of the returned string. The complexity is ultimately determined by the returned length, but because creating a substring from an existing string is very cheap, it can be considered O(1) for small strings.",
    group: Group::String,
    arity: Arity::Exactly(4),
    flags: Flags::READONLY,
    acl: Acl::STRING,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), Arg::integer("start"), Arg::integer("end")],
    run: Run::OnShard(getrange),
    ..CommandSpec::DEFAULT
};

static MGET: CommandSpec = CommandSpec {
    name: "mget",
    summary: "Returns the string values of the given keys.",
    since: "1.0.0",
    complexity: "O(N) where N is the number of keys to retrieve.",
    group: Group::String,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::STRING,
    keys: &[KeySpec::range(1, -1, 1).read_only()],
    args: &[Arg::key("key").multiple()],
    tips: &["request_policy:multi_shard"],
    run: Run::OnShard(mget),
    ..CommandSpec::DEFAULT
};

static STRLEN: CommandSpec = CommandSpec {
    name: "strlen",
    summary: "Returns the length of a key's string value.",
    since: "2.2.0",
    complexity: "O(1)",
    group: Group::String,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::STRING,
    keys: &[KeySpec::at(1).with(KeyFlags::RO)],
    args: &[Arg::key("key")],
    reads_values: ReadsValues::Size,
    run: Run::OnShard(strlen),
    ..CommandSpec::DEFAULT
};

fn get(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    match cx.ks.read_string(&cx.ks.key(args.at(1)))? {
        Some(value) => Cx::bulk_str_ref(&mut cx.reply, value),
        None => cx.reply.null(),
    }
    Ok(())
}

fn getdel(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    match cx.ks.read_string(&key)? {
        Some(value) => Cx::bulk_str_ref(&mut cx.reply, value),
        None => cx.reply.null(),
    }
    if cx.ks.delete(&key) {
        cx.ks.propagate_as(|cmd| cmd.arg("DEL").arg(key.bytes));
    }
    Ok(())
}

fn getex(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let mut expiry = Expiry::Unspecified;
    let mut index = 2;
    while index < args.len() {
        let persist = Some(("persist", Expiry::Persist));
        if !expiry::parse_option(args, &mut index, &mut expiry, persist)? {
            return Err(CommandError::Syntax);
        }
    }
    // Valkey checks the time before the key, and Redis after it.
    let expiry = match expiry.resolve(cx, args) {
        Err(error) if !cx.identity().is_redis() => return Err(error),
        expiry => expiry,
    };
    let key = cx.ks.key(args.at(1));
    match cx.ks.read_string(&key)? {
        Some(value) => Cx::bulk_str_ref(&mut cx.reply, value),
        None => {
            cx.reply.null();
            return Ok(());
        }
    }
    match expiry? {
        Expiry::At(at) if cx.ks.is_already_expired(at) => cx.ks.delete_for_past_expiry(&key),
        Expiry::At(at) => {
            cx.ks.set_expiry(&key, Some(at));
            cx.ks.record(&key, Change::new(KeyEvent::Expire, 1));
            cx.ks.propagate_as(|cmd| cmd.arg("PEXPIREAT").arg(key.bytes).number(at));
        }
        Expiry::Persist if cx.ks.peek(&key).and_then(KeyRef::expires_at_ms).is_some() => {
            cx.ks.set_expiry(&key, None);
            cx.ks.record(&key, Change::new(KeyEvent::Persist, 1));
            cx.ks.propagate_as(|cmd| cmd.arg("PERSIST").arg(key.bytes));
        }
        Expiry::Persist | Expiry::Unspecified | Expiry::Keep | Expiry::Unparsed { .. } => {}
    }
    Ok(())
}

fn getrange(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (start, end) = (int_arg(args, 2)?, int_arg(args, 3)?);
    let key = cx.ks.key(args.at(1));
    let Some(value) = cx.ks.read_string(&key)? else {
        cx.reply.bulk(b"");
        return Ok(());
    };
    let range = byte_range(value.len(), start, end);
    match value {
        // While a reply shares the buffer, a write has to copy all of it. A short range is
        // therefore copied instead.
        StrRef::Long(bytes) if range.len() >= bytes.len() / 4 => {
            cx.reply.shared_bulk(&bytes.slice(range));
        }
        other => other.with(|bytes| cx.reply.bulk(&bytes[range])),
    }
    Ok(())
}

/// Converts inclusive offsets to a byte range. Negative offsets count from the end.
fn byte_range(len: usize, start: i64, end: i64) -> Range<usize> {
    let len = len as i64;
    if start < 0 && end < 0 && start > end {
        return 0..0;
    }
    let from_end = |at: i64| if at < 0 { (at + len).max(0) } else { at };
    let (start, end) = (from_end(start), from_end(end).min(len - 1));
    if start > end || len == 0 {
        return 0..0;
    }
    start as usize..end as usize + 1
}

fn mget(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    cx.reply.array(args.len() - 1);
    for name in args.from(1).iter() {
        let key = cx.ks.key(name);
        match cx.ks.read_string(&key) {
            Ok(Some(value)) => Cx::bulk_str_ref(&mut cx.reply, value),
            Ok(None) | Err(_) => cx.reply.null(),
        }
    }
    Ok(())
}

fn strlen(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let len = cx.ks.read_len(&key, ObjType::String, |found| found.string_len())?;
    cx.reply.len_int(len);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&GET, &GETDEL, &GETEX, &GETRANGE, &MGET, &STRLEN, &SUBSTR];
