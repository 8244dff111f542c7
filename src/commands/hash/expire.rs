//! Commands that set the expiry time of hash fields: HEXPIRE, HEXPIREAT, HPEXPIRE and HPEXPIREAT.

use tsubame_base::protocol::{Args, escape_arg};
use tsubame_types::hash::Hash;

use super::FieldChanges;
use super::fields::{self, TimeFormat};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};

static HEXPIRE: CommandSpec = CommandSpec {
    name: "hexpire",
    summary: "Sets the time to live of hash fields in seconds.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::HASH,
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
        .optional(),
        Arg::block("fields", &[Arg::integer("numfields"), Arg::string("field").multiple()])
            .token("FIELDS"),
    ],
    run: Run::OnShard(hexpire),
    ..CommandSpec::DEFAULT
};

static HEXPIREAT: CommandSpec = CommandSpec {
    name: "hexpireat",
    summary: "Sets the expiry of hash fields as a Unix time in seconds.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::integer("unix-time-seconds"),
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
        .since("9.0.0"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(hexpireat),
    ..CommandSpec::DEFAULT
};

static HPEXPIRE: CommandSpec = CommandSpec {
    name: "hpexpire",
    summary: "Sets the time to live of hash fields in milliseconds.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::HASH,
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
        .since("9.0.0"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(hpexpire),
    ..CommandSpec::DEFAULT
};

static HPEXPIREAT: CommandSpec = CommandSpec {
    name: "hpexpireat",
    summary: "Sets the expiry of hash fields as a Unix time in milliseconds.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::integer("unix-time-milliseconds"),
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
        .since("9.0.0"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(hpexpireat),
    ..CommandSpec::DEFAULT
};

fn hexpire(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    expire_fields(cx, args, TimeFormat { millis: false, absolute: false })
}

fn hexpireat(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    expire_fields(cx, args, TimeFormat { millis: false, absolute: true })
}

fn hpexpire(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    expire_fields(cx, args, TimeFormat { millis: true, absolute: false })
}

fn hpexpireat(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    expire_fields(cx, args, TimeFormat { millis: true, absolute: true })
}

/// The NX, XX, GT and LT options.
#[derive(Debug, Clone, Copy, Default)]
struct Condition {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

impl Condition {
    fn parse(args: &Args<'_>) -> Result<Self, CommandError> {
        let mut condition = Self::default();
        for arg in args.iter() {
            match arg.to_ascii_lowercase().as_slice() {
                b"nx" => condition.nx = true,
                b"xx" => condition.xx = true,
                b"gt" => condition.gt = true,
                b"lt" => condition.lt = true,
                _ => {
                    let arg = escape_arg(arg);
                    return Err(CommandError::text(format!("Unsupported option {arg}")));
                }
            }
        }
        if condition.nx && (condition.xx || condition.gt || condition.lt) {
            let text = "NX and XX, GT or LT options at the same time are not compatible";
            return Err(CommandError::err(text));
        }
        if condition.gt && condition.lt {
            let text = "GT and LT options at the same time are not compatible";
            return Err(CommandError::err(text));
        }
        Ok(condition)
    }

    /// Returns `true` if a field's expiry time may change from `old` to `new`. No expiry counts as
    /// infinitely late.
    fn allows(self, old: Option<u64>, new: u64) -> bool {
        !(self.nx && old.is_some()
            || self.xx && old.is_none()
            || self.gt && old.is_none_or(|old| new <= old)
            || self.lt && old.is_some_and(|old| new >= old))
    }
}

fn expire_fields(cx: &mut Cx<'_>, args: &Args<'_>, format: TimeFormat) -> CommandResult {
    const MISSING: i64 = -2;
    const CONDITION_FAILED: i64 = 0;
    const SET: i64 = 1;
    const DELETED: i64 = 2;

    let fields_at = fields::find_keyword(args, 3)?;
    let condition = Condition::parse(&args.first(fields_at).from(3))?;
    let names = fields::parse_counted(args, fields_at, 1, fields::numfields_error())?;
    let expires_at_ms = format.parse_expiry_ms(cx, args.at(2))?;
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    let is_logged = cx.ks.is_logged();
    let is_past = cx.ks.is_already_expired(expires_at_ms);
    let mut subkeys = cx.ks.subkeys();
    let mut hash = cx.ks.write::<Hash>(&key)?;
    cx.reply.array(names.len());
    let mut changes = hash.as_deref().map(FieldChanges::start).unwrap_or_default();
    let mut deleted = Vec::new();
    for name in names.iter() {
        let field = hash.as_deref_mut().and_then(|hash| {
            let (_, old) = hash.get_with_expiry(name, expiry_cutoff_ms)?;
            Some((hash, old))
        });
        let outcome = match field {
            None => MISSING,
            Some((_, old)) if !condition.allows(old, expires_at_ms) => CONDITION_FAILED,
            Some((hash, _)) if is_past => {
                hash.remove(name, expiry_cutoff_ms);
                deleted.extend(is_logged.then_some(name));
                DELETED
            }
            Some((hash, _)) => {
                hash.set_expiry(name, Some(expires_at_ms), expiry_cutoff_ms);
                SET
            }
        };
        if outcome > 0 {
            changes.count += 1;
            subkeys.push(name);
        }
        cx.reply.int(outcome);
    }
    hash.as_deref().inspect(|hash| changes.finish(hash));
    if changes.count > 0 {
        let event = if is_past { "hexpired" } else { "hexpire" };
        if is_past {
            cx.ks.stats.expired_fields.add(changes.count as u64);
        } else {
            cx.ks.record_field_expiry(&key, expires_at_ms);
        }
        super::notify_changes(cx, &key, (event, subkeys), changes);
        if is_past {
            cx.ks.propagate_as(|cmd| cmd.arg("HDEL").arg(key.bytes).args(deleted));
        } else {
            cx.ks.propagate_as(|cmd| {
                let cmd = cmd.arg("HPEXPIREAT").arg(key.bytes).number(expires_at_ms);
                cmd.args(args.from(3).iter())
            });
        }
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&HEXPIRE, &HEXPIREAT, &HPEXPIRE, &HPEXPIREAT];
