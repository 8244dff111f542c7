//! Commands that set, read or remove the expiry time of a key: EXPIRE, TTL, PERSIST and their
//! variants.

use tsubame_base::protocol::{Args, escape_arg};
use tsubame_storage::keyspace::{Change, KeyEvent, KeyRef};

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    ReadsValues, Run, int_arg,
};

static EXPIRE: CommandSpec = CommandSpec {
    name: "expire",
    summary: "Sets a key's time to live in seconds.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::integer("seconds"),
        Arg::one_of(
            "condition",
            &[
                Arg::pure_token("nx", "NX"),
                Arg::pure_token("xx", "XX"),
                Arg::pure_token("gt", "GT"),
                Arg::pure_token("lt", "LT"),
            ],
        )
        .optional()
        .since("7.0.0"),
    ],
    history: &[("7.0.0", "New options `NX`, `XX`, `GT`, `LT`.")],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(expire),
    ..CommandSpec::DEFAULT
};

static EXPIREAT: CommandSpec = CommandSpec {
    name: "expireat",
    summary: "Sets a key's expiry as a Unix time in seconds.",
    since: "1.2.0",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::unix_time("unix-time-seconds"),
        Arg::one_of(
            "condition",
            &[
                Arg::pure_token("nx", "NX"),
                Arg::pure_token("xx", "XX"),
                Arg::pure_token("gt", "GT"),
                Arg::pure_token("lt", "LT"),
            ],
        )
        .optional()
        .since("7.0.0"),
    ],
    history: &[("7.0.0", "New options `NX`, `XX`, `GT`, `LT`.")],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(expireat),
    ..CommandSpec::DEFAULT
};

static PEXPIRE: CommandSpec = CommandSpec {
    name: "pexpire",
    summary: "Sets a key's time to live in milliseconds.",
    since: "2.6.0",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::integer("milliseconds"),
        Arg::one_of(
            "condition",
            &[
                Arg::pure_token("nx", "NX"),
                Arg::pure_token("xx", "XX"),
                Arg::pure_token("gt", "GT"),
                Arg::pure_token("lt", "LT"),
            ],
        )
        .optional()
        .since("7.0.0"),
    ],
    history: &[("7.0.0", "New options `NX`, `XX`, `GT`, `LT`.")],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(pexpire),
    ..CommandSpec::DEFAULT
};

static PEXPIREAT: CommandSpec = CommandSpec {
    name: "pexpireat",
    summary: "Sets a key's expiry as a Unix time in milliseconds.",
    since: "2.6.0",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::unix_time("unix-time-milliseconds"),
        Arg::one_of(
            "condition",
            &[
                Arg::pure_token("nx", "NX"),
                Arg::pure_token("xx", "XX"),
                Arg::pure_token("gt", "GT"),
                Arg::pure_token("lt", "LT"),
            ],
        )
        .optional()
        .since("7.0.0"),
    ],
    history: &[("7.0.0", "New options `NX`, `XX`, `GT`, `LT`.")],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(pexpireat),
    ..CommandSpec::DEFAULT
};

static TTL: CommandSpec = CommandSpec {
    name: "ttl",
    summary: "Returns a key's remaining time to live in seconds.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key")],
    tips: &["nondeterministic_output"],
    history: &[("2.8.0", "Returns -2 if the key does not exist.")],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(ttl),
    ..CommandSpec::DEFAULT
};

static PTTL: CommandSpec = CommandSpec {
    name: "pttl",
    summary: "Returns a key's remaining time to live in milliseconds.",
    since: "2.6.0",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key")],
    tips: &["nondeterministic_output"],
    history: &[("2.8.0", "Returns -2 if the key does not exist.")],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(pttl),
    ..CommandSpec::DEFAULT
};

static EXPIRETIME: CommandSpec = CommandSpec {
    name: "expiretime",
    summary: "Returns a key's expiry as a Unix time in seconds.",
    since: "7.0.0",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key")],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(expiretime),
    ..CommandSpec::DEFAULT
};

static PEXPIRETIME: CommandSpec = CommandSpec {
    name: "pexpiretime",
    summary: "Returns a key's expiry as a Unix time in milliseconds.",
    since: "7.0.0",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key")],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(pexpiretime),
    ..CommandSpec::DEFAULT
};

static PERSIST: CommandSpec = CommandSpec {
    name: "persist",
    summary: "Removes a key's expiry.",
    since: "2.2.0",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[Arg::key("key")],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(persist),
    ..CommandSpec::DEFAULT
};

/// The unit of a time argument, and whether it is a Unix time or relative to now.
#[derive(Clone, Copy)]
struct TimeFormat {
    millis: bool,
    absolute: bool,
}

fn expire(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    expire_generic(cx, args, TimeFormat { millis: false, absolute: false })
}

fn expireat(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    expire_generic(cx, args, TimeFormat { millis: false, absolute: true })
}

fn pexpire(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    expire_generic(cx, args, TimeFormat { millis: true, absolute: false })
}

fn pexpireat(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    expire_generic(cx, args, TimeFormat { millis: true, absolute: true })
}

/// The NX, XX, GT and LT options.
#[derive(Default)]
struct Conditions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

impl Conditions {
    fn parse(args: &Args<'_>) -> Result<Self, CommandError> {
        let mut conditions = Self::default();
        for arg in args.from(3).iter() {
            match arg.to_ascii_lowercase().as_slice() {
                b"nx" => conditions.nx = true,
                b"xx" => conditions.xx = true,
                b"gt" => conditions.gt = true,
                b"lt" => conditions.lt = true,
                _ => {
                    let arg = escape_arg(arg);
                    return Err(CommandError::text(format!("Unsupported option {arg}")));
                }
            }
        }
        if conditions.nx && (conditions.xx || conditions.gt || conditions.lt) {
            return Err(CommandError::err(
                "NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if conditions.gt && conditions.lt {
            return Err(CommandError::err("GT and LT options at the same time are not compatible"));
        }
        Ok(conditions)
    }

    /// Returns `true` if the expiry time may change from `old` to `new`. No expiry counts as
    /// infinitely late.
    fn allow(&self, old: Option<u64>, new: i64) -> bool {
        let old = old.map(|at| at as i64);
        !(self.nx && old.is_some()
            || self.xx && old.is_none()
            || self.gt && old.is_none_or(|old| new <= old)
            || self.lt && old.is_some_and(|old| new >= old))
    }
}

fn expire_generic(cx: &mut Cx<'_>, args: &Args<'_>, format: TimeFormat) -> CommandResult {
    let conditions = Conditions::parse(args)?;
    let value = int_arg(args, 2)?;
    let expires_at_ms = to_expiry_ms(value, format, cx.ks.now_ms).ok_or_else(|| {
        CommandError::text(format!("invalid expire time in '{}' command", cx.spec.name))
    })?;
    let key = cx.ks.key(args.at(1));
    if !cx
        .ks
        .touch(&key)
        .is_some_and(|found| conditions.allow(found.expires_at_ms(), expires_at_ms))
    {
        cx.reply.int(0);
        return Ok(());
    }
    // Clamp times at or before the epoch to 1 ms, which is equally in the past.
    let expires_at_ms = expires_at_ms.max(1) as u64;
    if cx.ks.is_already_expired(expires_at_ms) {
        cx.ks.delete_for_past_expiry(&key);
    } else {
        cx.ks.set_expiry(&key, Some(expires_at_ms));
        cx.ks.record(&key, Change::new(KeyEvent::Expire, 1));
        let conditions = args.from(3);
        cx.ks.propagate_as(|cmd| {
            cmd.arg("PEXPIREAT").arg(key.bytes).number(expires_at_ms).args(conditions.iter())
        });
    }
    cx.reply.int(1);
    Ok(())
}

/// Converts a time argument to Unix milliseconds. Returns `None` on overflow.
fn to_expiry_ms(value: i64, format: TimeFormat, now_ms: u64) -> Option<i64> {
    let millis = if format.millis { value } else { value.checked_mul(1000)? };
    if format.absolute { Some(millis) } else { millis.checked_add(now_ms as i64) }
}

fn ttl(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_expiry(cx, args, |at, now| (at.saturating_sub(now) + 500) / 1000)
}

fn pttl(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_expiry(cx, args, |at, now| at.saturating_sub(now))
}

fn expiretime(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_expiry(cx, args, |at, _| at.saturating_add(500) / 1000)
}

fn pexpiretime(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_expiry(cx, args, |at, _| at)
}

/// Replies with -2 if the key does not exist, -1 if it has no expiry, and otherwise
/// `convert(expires_at_ms, now_ms)`.
fn reply_expiry(cx: &mut Cx<'_>, args: &Args<'_>, convert: fn(u64, u64) -> u64) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let now_ms = cx.ks.now_ms;
    // Reading the expiry time does not count as an access to the key.
    let result = match cx.ks.inspect(&key, true) {
        None => -2,
        Some(found) => found.expires_at_ms().map_or(-1, |at| convert(at, now_ms) as i64),
    };
    cx.reply.int(result);
    Ok(())
}

fn persist(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let had_expiry = cx.ks.touch(&key).and_then(KeyRef::expires_at_ms).is_some();
    if had_expiry {
        cx.ks.set_expiry(&key, None);
        cx.ks.record(&key, Change::new(KeyEvent::Persist, 1));
    }
    cx.reply.int(i64::from(had_expiry));
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&EXPIRE, &EXPIREAT, &EXPIRETIME, &PERSIST, &PEXPIRE, &PEXPIREAT, &PEXPIRETIME, &PTTL, &TTL];
