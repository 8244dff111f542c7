//! The handlers that set the expiry time of elements.

use tsubame_base::Identity;
use tsubame_base::protocol::{Args, escape_arg};

use super::syntax::{self, FieldsBlock, TimeFormat};
use super::{Collection, ElementChanges};
use crate::commands::{CommandError, CommandResult, Cx};

pub(crate) fn expire<C: Collection>(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    expire_elements::<C>(cx, args, TimeFormat { millis: false, absolute: false })
}

pub(crate) fn expireat<C: Collection>(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    expire_elements::<C>(cx, args, TimeFormat { millis: false, absolute: true })
}

pub(crate) fn pexpire<C: Collection>(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    expire_elements::<C>(cx, args, TimeFormat { millis: true, absolute: false })
}

pub(crate) fn pexpireat<C: Collection>(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    expire_elements::<C>(cx, args, TimeFormat { millis: true, absolute: true })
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

    /// Returns the condition and the elements of a command in the syntax of Redis.
    fn parse_for_redis<'a, C: Collection>(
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
        let names = BLOCK.parse_with_options::<C>(cx, args, 3, |index| {
            Ok(condition.set(args.at(index)).then_some(1))
        })?;
        if condition.names().count() > 1 {
            return Err(CommandError::err("Multiple condition flags specified"));
        }
        Ok((condition, names))
    }

    /// Returns the condition and the elements of a command in Valkey's syntax.
    fn parse_for_valkey<'a>(args: &Args<'a>) -> Result<(Self, Args<'a>), CommandError> {
        let (fields_at, mut condition) = (syntax::find_keyword(args, 3)?, Self::default());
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
        Ok((condition, syntax::parse_counted(args, fields_at, 1, syntax::numfields_error)?))
    }

    /// Returns `true` if an element's expiry time may change from `old` to `new`. No expiry counts
    /// as infinitely late.
    fn allows(self, old: Option<u64>, new: u64) -> bool {
        !(self.nx && old.is_some()
            || self.xx && old.is_none()
            || self.gt && old.is_none_or(|old| new <= old)
            || self.lt && old.is_some_and(|old| new >= old))
    }
}

fn expire_elements<C: Collection>(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    format: TimeFormat,
) -> CommandResult {
    const MISSING: i64 = -2;
    const CONDITION_FAILED: i64 = 0;
    const SET: i64 = 1;
    const DELETED: i64 = 2;

    let (condition, names) =
        syntax::parse_after_key::<C, _>(cx, args, |cx, identity| match identity {
            Identity::Redis => Condition::parse_for_redis::<C>(cx, args, format),
            Identity::Valkey => Condition::parse_for_valkey(args),
        })?;
    let expires_at_ms = format.parse_expiry_ms(cx, args.at(2))?;
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    let is_logged = cx.ks.is_logged();
    let is_past = cx.ks.is_already_expired(expires_at_ms);
    C::check_support(cx)?;
    let mut subkeys = cx.ks.subkeys(&key, C::CLASS);
    C::prepare_write(cx, &key, &names);
    let mut value = cx.ks.write::<C>(&key)?;
    cx.reply.array(names.len());
    let mut changes = value.as_deref().map(ElementChanges::start).unwrap_or_default();
    let mut changed = Vec::new();
    for name in names.iter() {
        let element = value.as_deref_mut().and_then(|value| {
            let old = value.expiry(name, expiry_cutoff_ms)?;
            Some((value, old))
        });
        let outcome = match element {
            None => MISSING,
            Some((_, old)) if !condition.allows(old, expires_at_ms) => CONDITION_FAILED,
            Some((value, _)) if is_past => {
                value.remove(name, expiry_cutoff_ms);
                DELETED
            }
            Some((value, _)) => {
                value.set_expiry(name, Some(expires_at_ms), expiry_cutoff_ms);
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
    value.as_deref().inspect(|value| changes.finish(value));
    if changes.count > 0 {
        let live = value.and_then(|it| super::without_expired(it, &names, expiry_cutoff_ms));
        let event = if is_past {
            super::record_past_expiry::<C>(cx, changes.count)
        } else {
            C::record_expiry(cx, &key, expires_at_ms);
            C::EXPIRE_EVENT
        };
        super::notify_changes(cx, &key, (event, subkeys), changes);
        if is_past {
            cx.ks.propagate_as(|cmd| cmd.arg(C::DELETE_COMMAND).arg(key.bytes).args(changed));
        } else {
            // Valkey also names the elements that the command has not changed.
            let names_all = !C::identity(cx).is_redis() && live.is_none();
            cx.ks.propagate_as(|cmd| {
                let cmd = cmd.arg(C::EXPIRE_COMMAND).arg(key.bytes).number(expires_at_ms);
                // Redis refuses the combinations of conditions that Valkey accepts.
                if condition.names().count() > 1 {
                    return cmd.arg(C::KEYWORD).number(changed.len()).args(changed);
                }
                let cmd = cmd.args(condition.names().map(str::as_bytes)).arg(C::KEYWORD);
                match names_all {
                    true => cmd.number(names.len()).args(names.iter()),
                    false => cmd.number(changed.len()).args(changed),
                }
            });
        }
    }
    Ok(())
}
