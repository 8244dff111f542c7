//! HGETEX: reads hash fields and changes their expiry.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{KeyEvent, NotifyClass};
use tsubame_types::hash::Hash;

use super::FieldChanges;
use super::read::bulk_or_null;
use crate::commands::element_ttl::syntax::{self, Expiry};
use crate::commands::element_ttl::{Collection, record_past_expiry};
use crate::commands::{
    Acl, Arg, Arity, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec, Run,
};

static HGETEX: CommandSpec = CommandSpec {
    name: "hgetex",
    summary: "Returns the values of hash fields and optionally sets or removes their expiry.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::UPDATE))],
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
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(hgetex),
    ..CommandSpec::DEFAULT
};

fn hgetex(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (expiry, names) = syntax::parse_after_key::<Hash, _>(cx, args, |cx, identity| {
        let mut expiry = Expiry::Unspecified;
        let names = syntax::parse_with_options::<Hash>(cx, identity, args, 1, |args, index| {
            expiry.parse_option(cx, identity, (args, index), "persist")
        })?;
        Ok((expiry, names))
    })?;
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    // WRONGTYPE takes precedence over an invalid time. Only Valkey counts the lookup as a read.
    match cx.identity().is_redis() {
        true => _ = cx.ks.write::<Hash>(&key)?,
        false => _ = cx.ks.read::<Hash>(&key)?,
    }
    let expires_at_ms = match expiry {
        Expiry::Time(format, time) => {
            Hash::check_support(cx)?;
            Some(format.parse_expiry_ms(cx, time)?)
        }
        _ => None,
    };
    let is_past = expires_at_ms.is_some_and(|at| cx.ks.is_already_expired(at));
    let is_logged = cx.ks.is_logged();
    let mut subkeys = cx.ks.subkeys(&key, NotifyClass::HASH);
    let mut hash = cx.ks.write_no_touch::<Hash>(&key)?;
    cx.reply.array(names.len());
    let mut changes = hash.as_deref().map(FieldChanges::start).unwrap_or_default();
    let mut changed = Vec::new();
    for name in names.iter() {
        let value = hash.as_deref().and_then(|hash| hash.get(name, expiry_cutoff_ms));
        bulk_or_null(&mut cx.reply, value);
        let Some(hash) = hash.as_deref_mut() else { continue };
        let is_changed = match expires_at_ms {
            Some(_) if is_past => hash.remove(name, expiry_cutoff_ms),
            Some(at) => hash.set_expiry(name, Some(at), expiry_cutoff_ms).is_some(),
            None if expiry == Expiry::Keyword => {
                matches!(hash.set_expiry(name, None, expiry_cutoff_ms), Some(Some(_)))
            }
            None => false,
        };
        if is_changed {
            changes.count += 1;
            subkeys.push(name);
            changed.extend(is_logged.then_some(name));
        }
    }
    hash.as_deref().inspect(|hash| changes.finish(hash));
    if changes.count > 0 {
        let event = match expires_at_ms {
            Some(_) if is_past => record_past_expiry::<Hash>(cx, changes.count),
            Some(at) => {
                cx.ks.record_field_expiry(&key, at);
                KeyEvent::Hexpire
            }
            None => KeyEvent::Hpersist,
        };
        super::notify_changes(cx, &key, (event, subkeys), changes);
        cx.ks.propagate_as(|cmd| {
            let cmd = match expires_at_ms {
                Some(_) if is_past => return cmd.arg("HDEL").arg(key.bytes).args(changed),
                Some(at) => cmd.arg("HPEXPIREAT").arg(key.bytes).number(at),
                None => cmd.arg("HPERSIST").arg(key.bytes),
            };
            cmd.arg("FIELDS").number(changed.len()).args(changed)
        });
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&HGETEX];
