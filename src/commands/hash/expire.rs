//! Commands that set the expiry time of hash fields: HEXPIRE, HEXPIREAT, HPEXPIRE and HPEXPIREAT.

use tsubame_base::Identity;
use tsubame_base::protocol::{Args, escape_arg};
use tsubame_types::hash::Hash;

use super::FieldChanges;
use super::fields::{self, FieldsBlock, TimeFormat};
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
    /// Records an option. Returns `false` if it is unknown.
    fn set(&mut self, option: &[u8]) -> bool {
        match option.to_ascii_lowercase().as_slice() {
            b"nx" => self.nx = true,
            b"xx" => self.xx = true,
            b"gt" => self.gt = true,
            b"lt" => self.lt = true,
            _ => return false,
        }
        true
    }

    fn names(self) -> impl Iterator<Item = &'static str> {
        let options = [(self.nx, "NX"), (self.xx, "XX"), (self.gt, "GT"), (self.lt, "LT")];
        options.into_iter().filter_map(|(is_set, name)| is_set.then_some(name))
    }

    /// Returns the condition and the fields of a command in the syntax of Redis.
    fn parse_for_redis<'a>(
        cx: &Cx<'_>,
        args: &Args<'a>,
        format: TimeFormat,
    ) -> Result<(Self, Args<'a>), CommandError> {
        const BLOCK: FieldsBlock = FieldsBlock {
            width: 1,
            too_short: Some("FIELDS requires at least numfields and one field argument"),
            invalid_count: "Parameter `numFields` should be greater than 0",
        };
        format.check_for_redis(cx, args.at(2))?;
        let mut condition = Self::default();
        let names = BLOCK.parse_with_options(cx, args, 3, |index| {
            Ok(condition.set(args.at(index)).then_some(1))
        })?;
        if condition.names().count() > 1 {
            return Err(CommandError::err("Multiple condition flags specified"));
        }
        Ok((condition, names))
    }

    /// Returns the condition and the fields of a command in Valkey's syntax.
    fn parse_for_valkey<'a>(args: &Args<'a>) -> Result<(Self, Args<'a>), CommandError> {
        let (fields_at, mut condition) = (fields::find_keyword(args, 3)?, Self::default());
        if let Some(option) = args.first(fields_at).from(3).iter().find(|arg| !condition.set(arg)) {
            return Err(CommandError::text(format!("Unsupported option {}", escape_arg(option))));
        }
        if condition.nx && (condition.xx || condition.gt || condition.lt) {
            let text = "NX and XX, GT or LT options at the same time are not compatible";
            return Err(CommandError::err(text));
        }
        if condition.gt && condition.lt {
            let text = "GT and LT options at the same time are not compatible";
            return Err(CommandError::err(text));
        }
        Ok((condition, fields::parse_counted(args, fields_at, 1, fields::numfields_error)?))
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

    let (condition, names) = fields::parse_after_key(cx, args, |cx, identity| match identity {
        Identity::Redis => Condition::parse_for_redis(cx, args, format),
        Identity::Valkey => Condition::parse_for_valkey(args),
    })?;
    let expires_at_ms = format.parse_expiry_ms(cx, args.at(2))?;
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    let is_logged = cx.ks.is_logged();
    let is_past = cx.ks.is_already_expired(expires_at_ms);
    let mut subkeys = cx.ks.subkeys();
    let mut hash = cx.ks.write::<Hash>(&key)?;
    cx.reply.array(names.len());
    let mut changes = hash.as_deref().map(FieldChanges::start).unwrap_or_default();
    let mut changed = Vec::new();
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
            changed.extend(is_logged.then_some(name));
        }
        cx.reply.int(outcome);
    }
    hash.as_deref().inspect(|hash| changes.finish(hash));
    if changes.count > 0 {
        let event = if is_past {
            fields::record_past_expiry(cx, changes.count)
        } else {
            cx.ks.record_field_expiry(&key, expires_at_ms);
            "hexpire"
        };
        super::notify_changes(cx, &key, (event, subkeys), changes);
        if is_past {
            cx.ks.propagate_as(|cmd| cmd.arg("HDEL").arg(key.bytes).args(changed));
        } else {
            cx.ks.propagate_as(|cmd| {
                let cmd = cmd.arg("HPEXPIREAT").arg(key.bytes).number(expires_at_ms);
                // Redis refuses the combinations of conditions that Valkey accepts.
                if condition.names().count() > 1 {
                    return cmd.arg("FIELDS").number(changed.len()).args(changed);
                }
                cmd.args(condition.names().map(str::as_bytes))
                    .arg("FIELDS")
                    .number(names.len())
                    .args(names.iter())
            });
        }
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&HEXPIRE, &HEXPIREAT, &HPEXPIRE, &HPEXPIREAT];
