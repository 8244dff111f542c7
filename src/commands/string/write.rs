//! Commands that write strings: SET and its older forms, MSET, APPEND, SETRANGE.

use std::ops::Range;

use super::condition::Condition;
use super::expiry::{self, Expiry};
use crate::commands::{
    Acl, Arg, Arity, Begin, CommandError, CommandResult, CommandSpec, Cx, Find, Flags, Group,
    KeyFlags, KeySpec, Run, int_arg,
};
use crate::keyspace::{Key, NotifyClass, StrRef};
use crate::protocol::{Args, parse_i64};

static APPEND: CommandSpec = CommandSpec {
    name: "append",
    summary: "Adds to the end of the string that a key holds; the key is made if it is not there.",
    since: "2.0.0",
    complexity: "O(1). The amortized time complexity is O(1) assuming the appended value is small and the already present value is of any size, since the dynamic string library used by the server will double the free space available on every reallocation.",
    group: Group::String,
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
    acl: Acl::STRING,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.or(KeyFlags::INSERT))],
    args: &[Arg::key("key"), Arg::string("value")],
    run: Run::OnShard(append),
    ..CommandSpec::DEFAULT
};

static GETSET: CommandSpec = CommandSpec {
    name: "getset",
    summary: "Sets a key to a string and answers the one it held.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::String,
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
    acl: Acl::STRING,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))],
    args: &[Arg::key("key"), Arg::string("value")],
    run: Run::OnShard(getset),
    ..CommandSpec::DEFAULT
};

static MSET: CommandSpec = CommandSpec {
    name: "mset",
    summary: "Sets several keys to strings.",
    since: "1.0.1",
    complexity: "O(N) where N is the number of keys to set.",
    group: Group::String,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.or(Flags::DENYOOM),
    acl: Acl::STRING,
    keys: &[KeySpec::range(1, -1, 2).with(KeyFlags::OW.or(KeyFlags::UPDATE))],
    args: &[Arg::block("data", &[Arg::key("key"), Arg::string("value")]).multiple()],
    tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
    run: Run::OnShard(mset),
    ..CommandSpec::DEFAULT
};

static MSETNX: CommandSpec = CommandSpec {
    name: "msetnx",
    summary: "Sets several keys to strings if none of them is there.",
    since: "1.0.1",
    complexity: "O(N) where N is the number of keys to set.",
    group: Group::String,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.or(Flags::DENYOOM),
    acl: Acl::STRING,
    keys: &[KeySpec::range(1, -1, 2).with(KeyFlags::OW.or(KeyFlags::INSERT))],
    args: &[Arg::block("data", &[Arg::key("key"), Arg::string("value")]).multiple()],
    run: Run::OnShard(msetnx),
    ..CommandSpec::DEFAULT
};

static MSETEX: CommandSpec = CommandSpec {
    name: "msetex",
    summary: "Sets several keys to strings with a common expiry and condition.",
    since: "9.1.0",
    complexity: "O(N) where N is the number of keys to set.",
    group: Group::String,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.or(Flags::DENYOOM),
    acl: Acl::STRING,
    keys: &[KeySpec {
        begin: Begin::Index(1),
        find: Find::KeyNum { count_at: 0, first: 1, step: 2 },
        flags: KeyFlags::NONE,
        notes: None,
    }
    .with(KeyFlags::OW.or(KeyFlags::UPDATE))],
    args: &[
        Arg::integer("numkeys"),
        Arg::block("data", &[Arg::key("key"), Arg::string("value")]).multiple(),
        Arg::one_of("condition", &[Arg::word("nx", "NX"), Arg::word("xx", "XX")]).optional(),
        Arg::one_of(
            "expiration",
            &[
                Arg::integer("seconds").token("EX"),
                Arg::integer("milliseconds").token("PX"),
                Arg::unix_time("unix-time-seconds").token("EXAT"),
                Arg::unix_time("unix-time-milliseconds").token("PXAT"),
                Arg::word("keepttl", "KEEPTTL"),
            ],
        )
        .optional(),
    ],
    tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
    run: Run::OnShard(msetex),
    ..CommandSpec::DEFAULT
};

static PSETEX: CommandSpec = CommandSpec {
    name: "psetex",
    summary: "Sets a key to a string that expires after some milliseconds.",
    since: "2.6.0",
    complexity: "O(1)",
    group: Group::String,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.or(Flags::DENYOOM),
    acl: Acl::STRING,
    keys: &[KeySpec::at(1).with(KeyFlags::OW.or(KeyFlags::UPDATE))],
    args: &[Arg::key("key"), Arg::integer("milliseconds"), Arg::string("value")],
    run: Run::OnShard(psetex),
    ..CommandSpec::DEFAULT
};

static SET: CommandSpec = CommandSpec {
    name: "set",
    summary: "Sets a key to a string, whatever it held.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::String,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.or(Flags::DENYOOM),
    acl: Acl::STRING,
    keys: &[KeySpec::at(1)
        .with(KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE).or(KeyFlags::VARIABLE_FLAGS))
        .note("With `GET` the old value is read; otherwise it is overwritten unread.")],
    key_flags: Some(set_key_flags),
    args: &[
        Arg::key("key"),
        Arg::string("value"),
        Arg::one_of(
            "condition",
            &[
                Arg::word("nx", "NX").since("2.6.12"),
                Arg::word("xx", "XX").since("2.6.12"),
                Arg::string("comparison-value").token("IFEQ").since("8.1.0"),
                Arg::string("ifne-value").token("IFNE").since("8.4.0"),
                Arg::integer("ifdeq-digest").token("IFDEQ").since("8.4.0"),
                Arg::integer("ifdne-digest").token("IFDNE").since("8.4.0"),
            ],
        )
        .optional(),
        Arg::word("get", "GET").optional().since("6.2.0"),
        Arg::one_of(
            "expiration",
            &[
                Arg::integer("seconds").token("EX").since("2.6.12"),
                Arg::integer("milliseconds").token("PX").since("2.6.12"),
                Arg::unix_time("unix-time-seconds").token("EXAT").since("6.2.0"),
                Arg::unix_time("unix-time-milliseconds").token("PXAT").since("6.2.0"),
                Arg::word("keepttl", "KEEPTTL").since("6.0.0"),
            ],
        )
        .optional(),
    ],
    history: &[
        ("2.6.12", "New options `EX`, `PX`, `NX`, `XX`."),
        ("6.0.0", "New option `KEEPTTL`."),
        ("6.2.0", "New options `GET`, `EXAT`, `PXAT`."),
        ("7.0.0", "`NX` and `GET` go together."),
        ("8.1.0", "New option `IFEQ`."),
        ("8.4.0", "New options `IFNE`, `IFDEQ`, `IFDNE` of Redis."),
    ],
    run: Run::OnShard(set),
    ..CommandSpec::DEFAULT
};

static SETEX: CommandSpec = CommandSpec {
    name: "setex",
    summary: "Sets a key to a string that expires after some seconds.",
    since: "2.0.0",
    complexity: "O(1)",
    group: Group::String,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.or(Flags::DENYOOM),
    acl: Acl::STRING,
    keys: &[KeySpec::at(1).with(KeyFlags::OW.or(KeyFlags::UPDATE))],
    args: &[Arg::key("key"), Arg::integer("seconds"), Arg::string("value")],
    run: Run::OnShard(setex),
    ..CommandSpec::DEFAULT
};

static SETNX: CommandSpec = CommandSpec {
    name: "setnx",
    summary: "Sets a key to a string if it is not there.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::String,
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
    acl: Acl::STRING,
    keys: &[KeySpec::at(1).with(KeyFlags::OW.or(KeyFlags::INSERT))],
    args: &[Arg::key("key"), Arg::string("value")],
    run: Run::OnShard(setnx),
    ..CommandSpec::DEFAULT
};

static SETRANGE: CommandSpec = CommandSpec {
    name: "setrange",
    summary: "Writes over a part of the string that a key holds, from an offset on.",
    since: "2.2.0",
    complexity: "O(1), not counting the time taken to copy the new string in place. Usually, this string is very small so the amortized complexity is O(1). Otherwise, complexity is O(M) with M being the length of the value argument.",
    group: Group::String,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.or(Flags::DENYOOM),
    acl: Acl::STRING,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.or(KeyFlags::UPDATE))],
    args: &[Arg::key("key"), Arg::integer("offset"), Arg::string("value")],
    run: Run::OnShard(setrange),
    ..CommandSpec::DEFAULT
};

/// What SET does to its key: with GET it reads the old value.
fn set_key_flags(args: &Args<'_>) -> KeyFlags {
    if (3..args.len()).any(|index| args.is(index, "get")) {
        KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE)
    } else {
        KeyFlags::OW.or(KeyFlags::UPDATE)
    }
}

fn set(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    if args.len() == 3 {
        store(cx, &key, args.at(2), Expiry::Unsaid);
        cx.reply.ok();
        return Ok(());
    }
    let (mut condition, mut expiry, mut wants_old) = (Condition::Always, Expiry::Unsaid, false);
    let mut index = 3;
    while index < args.len() {
        let keep = Some(("keepttl", Expiry::Keep));
        if expiry::option(args, &mut index, &mut expiry, keep)? {
            continue;
        }
        let free = |allowed: Condition<'_>| condition == Condition::Always || condition == allowed;
        if args.is(index, "nx") && free(Condition::Absent) {
            condition = Condition::Absent;
        } else if args.is(index, "xx") && free(Condition::Present) {
            condition = Condition::Present;
        } else if let (Condition::Always, Some(comparison)) =
            (condition, Condition::comparison(args.at(index), args.get(index + 1))?)
        {
            condition = comparison;
            index += 1;
        } else if args.is(index, "get") {
            wants_old = true;
        } else {
            return Err(CommandError::Syntax);
        }
        index += 1;
    }
    let (said, expiry) = (expiry, expiry.read(cx, args)?);
    if !set_if(cx, &key, args.at(2), condition, expiry, wants_old)? {
        return Ok(());
    }
    match (said, expiry) {
        _ if !condition.is_common() => travels_plainly(cx, &key, args.at(2), expiry),
        // PXAT, which is the same for all.
        (Expiry::Unread { millis: true, absolute: true, .. }, _) => {}
        (_, Expiry::At(at)) => travels_until(cx, &key, args.at(2), at),
        _ if wants_old => {
            // Nobody is there to be told the old value.
            let is_get = |at: &usize| *at > 2 && args.is(*at, "get") && !args.is(at - 1, "ifeq");
            let kept = (0..args.len()).filter(|at| !is_get(at)).map(|at| args.at(at));
            cx.ks.travels_as(|words| words.words(kept));
        }
        _ => {}
    }
    Ok(())
}

/// Without a condition that others may not know: it has held.
fn travels_plainly(cx: &mut Cx<'_>, key: &Key<'_>, value: &[u8], expiry: Expiry) {
    match expiry {
        Expiry::At(at) => travels_until(cx, key, value, at),
        _ => cx.ks.travels_as(|words| {
            let words = words.word("SET").word(key.bytes).word(value);
            if expiry == Expiry::Keep { words.word("KEEPTTL") } else { words }
        }),
    }
}

/// Whoever follows is told when the value goes, not how long it stays.
fn travels_until(cx: &mut Cx<'_>, key: &Key<'_>, value: &[u8], at: u64) {
    cx.ks.travels_as(|words| words.word("SET").word(key.bytes).word(value).word("PXAT").number(at));
}

/// Whether the value is there now: the condition held, and it did not expire at once.
fn set_if(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    value: &[u8],
    condition: Condition<'_>,
    expiry: Expiry,
    wants_old: bool,
) -> Result<bool, CommandError> {
    if wants_old {
        match cx.ks.read_string(key)? {
            Some(old) => Cx::bulk_str_ref(&mut cx.reply, old),
            None => cx.reply.null(),
        }
    }
    let holds = condition.holds(cx, key);
    if !matches!(holds, Ok(true)) {
        // Storing the value would have been the access.
        cx.ks.touch(key);
        holds?;
        if !wants_old {
            cx.reply.null();
        }
        return Ok(false);
    }
    let is_there = store(cx, key, value, expiry);
    if !wants_old {
        cx.reply.ok();
    }
    Ok(is_there)
}

/// Sets a key, its expiry, and tells whoever wants to know. `false`: it expired at once.
fn store(cx: &mut Cx<'_>, key: &Key<'_>, value: &[u8], expiry: Expiry) -> bool {
    if matches!(expiry, Expiry::At(at) if cx.ks.is_past(at)) {
        // Stored and expired at once, of which Valkey does the second half only.
        cx.ks.expire_at_once(key);
        return false;
    }
    store_until(cx, key, value, expiry);
    true
}

/// As [`store`], even if the expiry has come: then the key goes when it is met.
fn store_until(cx: &mut Cx<'_>, key: &Key<'_>, value: &[u8], expiry: Expiry) {
    cx.ks.set_string(key, value, expiry == Expiry::Keep);
    if let Expiry::At(at) = expiry {
        cx.ks.set_deadline(key, Some(at));
    }
    cx.ks.changed(key, NotifyClass::STRING, "set", 1);
    if let Expiry::At(_) = expiry {
        cx.ks.notify(NotifyClass::GENERIC, "expire", key);
    }
}

fn setnx(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let is_new = cx.ks.touch(&key).is_none();
    if is_new {
        store(cx, &key, args.at(2), Expiry::Unsaid);
    }
    cx.reply.int(i64::from(is_new));
    Ok(())
}

fn setex(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    set_with_ttl(cx, args, false)
}

fn psetex(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    set_with_ttl(cx, args, true)
}

fn set_with_ttl(cx: &mut Cx<'_>, args: &Args<'_>, millis: bool) -> CommandResult {
    let at = expiry::deadline(cx, args.at(2), millis, false)?;
    let key = cx.ks.key(args.at(1));
    if store(cx, &key, args.at(3), Expiry::At(at)) {
        travels_until(cx, &key, args.at(3), at);
    }
    cx.reply.ok();
    Ok(())
}

fn getset(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    set_if(cx, &key, args.at(2), Condition::Always, Expiry::Unsaid, true)?;
    cx.ks.travels_as(|words| words.word("SET").word(key.bytes).word(args.at(2)));
    Ok(())
}

fn mset(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let pairs = pairs(cx, args)?;
    for (name, value) in pairs {
        let key = cx.ks.key(name);
        store(cx, &key, value, Expiry::Unsaid);
    }
    cx.reply.ok();
    Ok(())
}

fn msetnx(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let pairs = pairs(cx, args)?;
    let is_free = pairs.iter().all(|(name, _)| cx.ks.touch(&Key::new(name)).is_none());
    if is_free {
        for (name, value) in pairs {
            let key = cx.ks.key(name);
            cx.untouched(|cx| store(cx, &key, value, Expiry::Unsaid));
        }
    }
    cx.reply.int(i64::from(is_free));
    Ok(())
}

type Pair<'a> = (&'a [u8], &'a [u8]);

fn pairs<'a>(cx: &Cx<'_>, args: &Args<'a>) -> Result<Vec<Pair<'a>>, CommandError> {
    if args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity(cx.spec.name.to_owned()));
    }
    Ok((1..args.len()).step_by(2).map(|at| (args.at(at), args.at(at + 1))).collect())
}

fn msetex(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let count = parse_i64(args.at(1))
        .and_then(|count| i32::try_from(count).ok())
        .and_then(|count| usize::try_from(count).ok())
        .filter(|count| *count > 0)
        .ok_or(CommandError::err("invalid numkeys value or out of range"))?;
    let Some(mut index) =
        count.checked_mul(2).and_then(|n| n.checked_add(2)).filter(|n| *n <= args.len())
    else {
        return Err(CommandError::Syntax);
    };
    let options = index;
    let (mut condition, mut expiry) = (Condition::Always, Expiry::Unsaid);
    while index < args.len() {
        let keep = Some(("keepttl", Expiry::Keep));
        if expiry::option(args, &mut index, &mut expiry, keep)? {
            continue;
        }
        let free = |allowed: Condition<'_>| condition == Condition::Always || condition == allowed;
        if args.is(index, "nx") && free(Condition::Absent) {
            condition = Condition::Absent;
        } else if args.is(index, "xx") && free(Condition::Present) {
            condition = Condition::Present;
        } else {
            return Err(CommandError::Syntax);
        }
        index += 1;
    }
    let (said, expiry) = (expiry, expiry.read(cx, args)?);
    let keys = || (0..count).map(|pair| (args.at(2 + pair * 2), args.at(3 + pair * 2)));
    let holds = match condition {
        Condition::Absent => keys().all(|(name, _)| cx.ks.touch(&Key::new(name)).is_none()),
        Condition::Present => keys().all(|(name, _)| cx.ks.touch(&Key::new(name)).is_some()),
        _ => true,
    };
    if holds {
        for (name, value) in keys() {
            let key = cx.ks.key(name);
            store_until(cx, &key, value, expiry);
        }
        if let (Expiry::Unread { index, .. }, Expiry::At(at)) = (said, expiry) {
            // The expiry in the place where it was said last, and what else was said.
            let others = |range: Range<usize>| {
                let words = range.map(|at| args.at(at));
                words.filter(|word| [&b"nx"[..], b"xx"].contains(&&*word.to_ascii_lowercase()))
            };
            let option = if args.is(index - 1, "pxat") { args.at(index - 1) } else { b"PXAT" };
            cx.ks.travels_as(|words| {
                let words = words.words(args.first(options).iter()).words(others(options..index));
                words.word(option).number(at).words(others(index + 1..args.len()))
            });
        }
    }
    cx.reply.int(i64::from(holds));
    Ok(())
}

fn append(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let tail = args.at(2);
    let old_len = cx.ks.touch_string(&key)?.map(StrRef::len);
    let len = match old_len {
        None => {
            cx.ks.set_string(&key, tail, false);
            tail.len()
        }
        Some(old_len) => {
            check_len(cx, old_len, tail.len())?;
            cx.ks.write_string_at(&key, old_len, tail);
            old_len + tail.len()
        }
    };
    cx.ks.changed(&key, NotifyClass::STRING, "append", 1);
    cx.reply.len_int(len);
    Ok(())
}

fn setrange(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let offset = int_arg(args, 2)?;
    let Ok(offset) = usize::try_from(offset) else {
        return Err(CommandError::err("offset is out of range"));
    };
    let (key, patch) = (cx.ks.key(args.at(1)), args.at(3));
    let old_len = cx.ks.touch_string(&key)?.map(StrRef::len);
    if patch.is_empty() {
        cx.reply.len_int(old_len.unwrap_or(0));
        return Ok(());
    }
    check_len(cx, offset, patch.len())?;
    if old_len.is_none() {
        cx.ks.set_string(&key, b"", false);
    }
    cx.ks.write_string_at(&key, offset, patch);
    cx.ks.changed(&key, NotifyClass::STRING, "setrange", 1);
    cx.reply.len_int((offset + patch.len()).max(old_len.unwrap_or(0)));
    Ok(())
}

fn check_len(cx: &Cx<'_>, old: usize, more: usize) -> CommandResult {
    let max = cx.server.config.proto_max_bulk_len.get();
    let len = old.checked_add(more).and_then(|len| i64::try_from(len).ok());
    if len.is_none_or(|len| len > max) {
        return Err(CommandError::err("string exceeds maximum allowed size (proto-max-bulk-len)"));
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&APPEND, &GETSET, &MSET, &MSETEX, &MSETNX, &PSETEX, &SET, &SETEX, &SETNX, &SETRANGE];
