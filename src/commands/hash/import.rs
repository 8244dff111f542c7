//! HIMPORT, from Redis 8.10: creates hashes from field names that a connection has declared once.

use std::sync::Arc;

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, KeyEvent, ObjType};
use tsubame_types::hash::{Hash, Ttl};

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};
use crate::server::Fieldset;

static HIMPORT: CommandSpec = CommandSpec {
    name: "himport",
    summary: "Groups the subcommands that create hashes with the same fields.",
    since: "8.10.0",
    complexity: "Depends on subcommand.",
    group: Group::Hash,
    arity: Arity::AtLeast(2),
    acl: Acl::HASH,
    subcommands: &[&DISCARD, &DISCARDALL, &HELP, &PREPARE, &SET],
    run: Run::Container,
    ..CommandSpec::DEFAULT
};

static DISCARD: CommandSpec = CommandSpec {
    name: "discard",
    summary: "Removes a fieldset of the connection.",
    complexity: "O(N) where N is the number of fields.",
    arity: Arity::Exactly(3),
    args: &[Arg::string("fieldset-name")],
    run: Run::Local(discard),
    ..DISCARDALL
};

static DISCARDALL: CommandSpec = CommandSpec {
    name: "discardall",
    summary: "Removes all fieldsets of the connection.",
    since: "8.10.0",
    complexity: "O(N) where N is the number of fields in all fieldsets.",
    group: Group::Hash,
    arity: Arity::Exactly(2),
    acl: Acl::HASH,
    run: Run::Local(discard_all),
    ..CommandSpec::DEFAULT
};

static HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Lists the subcommands and their usage.",
    complexity: "O(1)",
    flags: Flags::LOADING.union(Flags::STALE),
    run: Run::Local(help),
    ..DISCARDALL
};

static PREPARE: CommandSpec = CommandSpec {
    name: "prepare",
    summary: "Names a list of fields for this connection.",
    complexity: "O(N*log(N)) where N is the number of fields.",
    arity: Arity::AtLeast(4),
    flags: Flags::DENYOOM,
    args: &[Arg::string("fieldset-name"), Arg::string("field").multiple()],
    run: Run::Local(prepare),
    ..DISCARDALL
};

static SET: CommandSpec = CommandSpec {
    name: "set",
    summary: "Creates or replaces a hash with the fields of a fieldset.",
    complexity: "O(N) where N is the number of fields.",
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    keys: &[KeySpec::at(2).with(KeyFlags::OW.union(KeyFlags::UPDATE))],
    args: &[Arg::key("key"), Arg::string("fieldset-name"), Arg::string("value").multiple()],
    run: Run::OnShard(set),
    ..DISCARDALL
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&HIMPORT];

fn discard(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let existed =
        cx.client.fieldsets.as_mut().is_some_and(|it| Arc::make_mut(it).remove(args.at(2)));
    cx.reply.len_int(existed.into());
    Ok(())
}

fn discard_all(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.reply.len_int(cx.client.fieldsets.take().map_or(0, |fieldsets| fieldsets.count()));
    Ok(())
}

fn help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.reply.help(&[
        "HIMPORT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "PREPARE <fieldset> <field> [<field> ...]",
        "    Name a list of fields for this connection.",
        "SET <key> <fieldset> <value> [<value> ...]",
        "    Create or replace a hash with one value for each field of the fieldset.",
        "DISCARD <fieldset>",
        "    Remove a fieldset.",
        "DISCARDALL",
        "    Remove all fieldsets of this connection.",
        "HELP",
        "    Print this help.",
    ]);
    Ok(())
}

fn prepare(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let fieldsets = Arc::make_mut(cx.client.fieldsets.get_or_insert_default());
    fieldsets.insert(args.at(2), args.from(3)).map_err(CommandError::err)?;
    cx.reply.ok();
    Ok(())
}

fn set(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, values, limits) = (cx.ks.key(args.at(2)), args.from(4), super::limits(cx));
    let old_kind = cx.ks.touch(&key).map(|found| found.kind());
    if old_kind.is_some_and(|kind| kind != ObjType::Hash) {
        return Err(CommandError::WrongType);
    }
    let fieldset = cx.client.fieldsets.as_ref().and_then(|it| it.get(args.at(3)));
    let fieldset: Fieldset = fieldset.ok_or(CommandError::err("no such fieldset"))?;
    if fieldset.len() != values.len() {
        return Err(CommandError::err("value count does not match fieldset field count"));
    }
    let pairs = || fieldset.iter().map(|(name, index)| [&**name, values.at(*index)]);
    let mut hash = Hash::new();
    let longest = pairs().flatten().map(<[u8]>::len).max().unwrap_or(0);
    hash.convert_for_size_hint(fieldset.len(), longest, &limits);
    pairs().for_each(|[name, value]| _ = hash.set(name, value, Ttl::Clear, &limits, 0));
    cx.ks.without_touch(|ks| ks.set_collection(&key, hash));
    // A replica does not have the fieldset.
    if old_kind.is_some() {
        cx.ks.propagate_as_delete(&key);
    }
    cx.ks.propagate_as(|cmd| cmd.arg("HSET").arg(key.bytes).args(pairs().flatten()));
    if old_kind.is_some() {
        cx.ks.propagate_metadata(&key);
    }
    let subkeys = super::subkeys_of(cx, &key, pairs().map(|[name, _]| name));
    // The other fields are gone, so a change feed needs the whole value.
    cx.ks.record(&key, Change::new(KeyEvent::Hset, fieldset.len()));
    cx.ks.attach_subkeys(&key, KeyEvent::Hset, subkeys);
    cx.reply.ok();
    Ok(())
}
