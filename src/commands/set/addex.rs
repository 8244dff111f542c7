//! SADDEX: conditionally adds set members and sets their expiry.

use tsubame_base::Identity;
use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Key, KeyEvent, NotifyClass};
use tsubame_types::hash::Ttl;
use tsubame_types::set::Set;

use super::ttl::{MEMBERS, WRITE};
use crate::commands::element_ttl::syntax::{self, Expiry};
use crate::commands::element_ttl::{Collection, ElementChanges, notify_changes};
use crate::commands::{Arg, CommandError, CommandResult, CommandSpec, Cx, Flags, Run};

static SADDEX: CommandSpec = CommandSpec {
    name: "saddex",
    summary: "Adds members to a set with an optional expiry and an optional condition.",
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
    args: &[
        Arg::key("key"),
        Arg::one_of("condition", &[Arg::pure_token("mnx", "MNX"), Arg::pure_token("mxx", "MXX")])
            .optional(),
        Arg::EXPIRATION,
        MEMBERS,
    ],
    run: Run::OnShard(saddex),
    ..WRITE
};

fn saddex(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (mut must_exist, mut expiry) = (None, Expiry::Unspecified);
    let names = syntax::parse_with_options::<Set>(cx, Identity::Redis, args, 1, |args, index| {
        if !args.is(index, "mnx") && !args.is(index, "mxx") {
            return expiry.parse_option(cx, Identity::Redis, (args, index), "keepttl");
        }
        match must_exist.replace(args.is(index, "mxx")) {
            None => Ok(Some(1)),
            Some(_) => Err(CommandError::err("Only one of MXX or MNX arguments can be specified")),
        }
    })?;
    let ttl = match expiry {
        Expiry::Unspecified => Ttl::Clear,
        Expiry::Keyword => Ttl::Keep,
        Expiry::Time(format, time) => {
            Set::check_support(cx)?;
            Ttl::At(format.parse_expiry_ms(cx, time)?)
        }
    };
    let key = cx.ks.key(args.at(1));
    cx.ks.expire_members(&key, names.iter());
    let set = cx.ks.write::<Set>(&key)?;
    let exists = |name| set.as_deref().is_some_and(|set| set.contains(name));
    let is_allowed = must_exist.is_none_or(|must| names.iter().all(|name| exists(name) == must));
    let has_changed = match ttl {
        _ if !is_allowed => false,
        Ttl::At(at) if cx.ks.is_already_expired(at) => remove(cx, &key, &names)?,
        _ => add(cx, &key, &names, ttl)?,
    };
    cx.reply.int(i64::from(has_changed));
    Ok(())
}

/// Applies an expiry time in the past. Returns `true` if the set has changed.
fn remove(cx: &mut Cx<'_>, key: &Key<'_>, names: &Args<'_>) -> Result<bool, CommandError> {
    let mut subkeys = cx.ks.subkeys(key, NotifyClass::SET);
    let Some(set) = cx.ks.write_no_touch::<Set>(key)? else { return Ok(false) };
    let mut changes = ElementChanges::start(&*set);
    changes.count = names.iter().filter(|it| set.remove(it)).inspect(|it| subkeys.push(it)).count();
    changes.finish(set);
    if changes.count > 0 {
        notify_changes(cx, key, (KeyEvent::Srem, subkeys), changes);
        cx.ks.propagate_as(|cmd| cmd.arg("SREM").arg(key.bytes).args(names.iter()));
    }
    Ok(changes.count > 0)
}

/// Returns `true` if a member was added, or a TTL was set or removed.
fn add(cx: &mut Cx<'_>, key: &Key<'_>, names: &Args<'_>, ttl: Ttl) -> Result<bool, CommandError> {
    let (limits, expiry) = (super::limits(cx), if let Ttl::At(at) = ttl { Some(at) } else { None });
    let [mut added, mut changed] = [(); 2].map(|()| cx.ks.subkeys(key, NotifyClass::SET));
    let set = cx.ks.write_or_create_no_touch::<Set>(key)?;
    set.convert_for_size_hint(names.at(0), names.len(), &limits);
    let (mut changes, mut has_added) = (ElementChanges::start(&*set), false);
    for name in names.iter() {
        match (set.expiry(name), ttl) {
            (Some(_), Ttl::Keep) | (Some(None), Ttl::Clear) => continue,
            (Some(_), _) => {}
            (None, _) => {
                has_added = true;
                added.push(name);
            }
        }
        set.put(name, expiry, &limits);
        changes.count += 1;
        changed.push(name);
    }
    changes.finish(set);
    if changes.count == 0 {
        return Ok(false);
    }
    if let Some(at) = expiry {
        Set::record_expiry(cx, key, at);
        if has_added {
            cx.ks.notify(key, KeyEvent::Sadd);
            cx.ks.attach_subkeys(key, KeyEvent::Sadd, added);
        }
    }
    notify_changes(
        cx,
        key,
        (expiry.map_or(KeyEvent::Sadd, |_| KeyEvent::Sexpire), changed),
        changes,
    );
    cx.ks.propagate_as(|cmd| {
        let cmd = match ttl {
            Ttl::At(at) => cmd.arg("SADDEX").arg(key.bytes).arg("PXAT").number(at),
            Ttl::Clear if changes.was_volatile => cmd.arg("SADDEX").arg(key.bytes),
            // Every replica knows this command.
            _ => return cmd.arg("SADD").arg(key.bytes).args(names.iter()),
        };
        cmd.arg("MEMBERS").number(names.len()).args(names.iter())
    });
    Ok(true)
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&SADDEX];
