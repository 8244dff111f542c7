//! The handlers that read or remove the expiry time of elements.

use tsubame_base::Identity;
use tsubame_base::protocol::Args;

use super::{Collection, ElementChanges, syntax};
use crate::commands::{CommandError, CommandResult, Cx};

pub(crate) fn ttl<C: Collection>(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let identity = C::identity(cx);
    reply_expiries::<C>(cx, args, |at, now_ms| rounded_seconds(identity, at.saturating_sub(now_ms)))
}

pub(crate) fn pttl<C: Collection>(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_expiries::<C>(cx, args, u64::saturating_sub)
}

pub(crate) fn expiretime<C: Collection>(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let identity = C::identity(cx);
    reply_expiries::<C>(cx, args, |at, _| rounded_seconds(identity, at))
}

pub(crate) fn pexpiretime<C: Collection>(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_expiries::<C>(cx, args, |at, _| at)
}

/// Redis rounds up, and Valkey to the nearest second.
fn rounded_seconds(identity: Identity, millis: u64) -> u64 {
    (millis + identity.select(999, 500)) / 1000
}

const MISSING: i64 = -2;
const NO_EXPIRY: i64 = -1;

/// Replies with `convert(expires_at_ms, now_ms)` for each element that has an expiry, and a
/// negative code for the others.
fn reply_expiries<C: Collection>(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    convert: impl Fn(u64, u64) -> u64,
) -> CommandResult {
    let names = syntax::parse_without_options::<C>(cx, args, || CommandError::Syntax)?;
    let (key, now_ms, expiry_cutoff_ms) =
        (cx.ks.key(args.at(1)), cx.ks.now_ms, cx.ks.expiry_cutoff_ms());
    let value = cx.ks.read::<C>(&key)?;
    cx.reply.array(names.len());
    for name in names.iter() {
        let element = value.and_then(|value| value.expiry(name, expiry_cutoff_ms));
        cx.reply.int(match element {
            None => MISSING,
            Some(None) => NO_EXPIRY,
            Some(Some(at)) => convert(at, now_ms) as i64,
        });
    }
    Ok(())
}

pub(crate) fn persist<C: Collection>(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let names = syntax::parse_without_options::<C>(cx, args, syntax::numfields_error)?;
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    let mut subkeys = cx.ks.subkeys(&key, C::CLASS);
    C::prepare_write(cx, &key, &names);
    let mut value = cx.ks.write::<C>(&key)?;
    cx.reply.array(names.len());
    let mut changes = value.as_deref().map(ElementChanges::start).unwrap_or_default();
    for name in names.iter() {
        let old =
            value.as_deref_mut().and_then(|value| value.set_expiry(name, None, expiry_cutoff_ms));
        if matches!(old, Some(Some(_))) {
            changes.count += 1;
            subkeys.push(name);
        }
        cx.reply.int(match old {
            None => MISSING,
            Some(None) => NO_EXPIRY,
            Some(Some(_)) => 1,
        });
    }
    value.as_deref().inspect(|value| changes.finish(value));
    if changes.count > 0 {
        let live = value.and_then(|it| super::without_expired(it, &names, expiry_cutoff_ms));
        super::notify_changes(cx, &key, (C::PERSIST_EVENT, subkeys), changes);
        if let Some(live) = live {
            cx.ks.propagate_as(|cmd| {
                cmd.arg(args.at(0)).arg(key.bytes).arg(C::KEYWORD).number(live.len()).args(live)
            });
        }
    }
    Ok(())
}
