//! COMMAND and COMMAND INFO. Each command is described by an array of exactly ten elements. Do not
//! add more: clients destructure the entries by position.

use std::sync::OnceLock;

use tsubame_base::Identity;
use tsubame_base::protocol::{Args, Reply, RespVersion};

use super::super::reply::{find_command, write_flag_set};
use crate::commands::{BeginSearch, Command, CommandResult, CommandTable, Cx, FindKeys, KeySpec};

/// Handles COMMAND without a subcommand, which describes every command.
pub(super) fn all(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    write_all(&mut cx.reply, cx.server.config.identity());
    Ok(())
}

/// Handles COMMAND INFO. Describes the named commands, or all if none is named. An unknown name
/// yields null.
pub(super) fn info(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.len() == 2 {
        write_all(&mut cx.reply, cx.server.config.identity());
        return Ok(());
    }
    cx.reply.array(args.len() - 2);
    for name in args.from(2).iter() {
        match find_command(name) {
            Some(command) => write_entry(&mut cx.reply, cx.server.config.identity(), command),
            None => cx.reply.null(),
        }
    }
    Ok(())
}

/// Writes the entries of all commands. The reply is cached, because it never changes and some
/// clients request it before every command.
fn write_all(reply: &mut Reply<'_>, identity: Identity) {
    static REPLIES: [[OnceLock<Vec<u8>>; 2]; 2] = [const { [const { OnceLock::new() }; 2] }; 2];
    let version = reply.version();
    let cached = &REPLIES[identity as usize][usize::from(version == RespVersion::Resp3)];
    reply.raw(cached.get_or_init(|| {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, version);
        let table = CommandTable::get();
        reply.array(table.top_level().count());
        table.top_level().for_each(|command| write_entry(&mut reply, identity, command));
        out.shrink_to_fit();
        out
    }));
}

fn write_entry(reply: &mut Reply<'_>, identity: Identity, command: &Command) {
    let spec = command.spec;
    let (first, last, step) = spec.legacy_key_range();
    reply.array(10);
    reply.bulk_str(&command.full_name);
    reply.int(spec.arity.to_signed());
    let mut flags = command.flags;
    if identity.is_redis() && spec.runs_in_multi {
        flags.remove(crate::commands::Flags::NO_MULTI);
    }
    write_flag_set(reply, flags.names(identity));
    reply.int(first);
    reply.int(last);
    reply.int(step);
    let categories = crate::commands::catalog().category_names(spec.acl_categories().bits());
    write_flag_set(reply, categories.map(|name| format!("@{name}")));
    reply.set(spec.tips.len());
    for tip in spec.tips {
        reply.bulk_str(tip);
    }
    reply.set(spec.keys.len());
    for keys in spec.keys {
        write_key_spec(reply, keys);
    }
    let table = CommandTable::get();
    match spec.subcommands.len() {
        0 if identity.is_redis() => reply.set(0),
        len => reply.array(len),
    }
    for sub in table.subcommands(command) {
        write_entry(reply, identity, sub);
    }
}

fn write_key_spec(reply: &mut Reply<'_>, keys: &KeySpec) {
    reply.map(if keys.notes.is_some() { 4 } else { 3 });
    if let Some(notes) = keys.notes {
        reply.bulk_str("notes");
        reply.bulk_str(notes);
    }
    reply.bulk_str("flags");
    write_flag_set(reply, keys.flags.names());
    reply.bulk_str("begin_search");
    match keys.begin {
        BeginSearch::Index(index) => {
            write_spec_header(reply, "index", 1);
            write_int_field(reply, "index", index as i64);
        }
        BeginSearch::Keyword { word, start } => {
            write_spec_header(reply, "keyword", 2);
            reply.bulk_str("keyword");
            reply.bulk_str(word);
            write_int_field(reply, "startfrom", i64::from(start));
        }
        BeginSearch::Unknown => write_spec_header(reply, "unknown", 0),
    }
    reply.bulk_str("find_keys");
    match keys.find {
        FindKeys::Range { last, step, limit } => {
            write_spec_header(reply, "range", 3);
            write_int_field(reply, "lastkey", i64::from(last));
            write_int_field(reply, "keystep", step as i64);
            write_int_field(reply, "limit", limit as i64);
        }
        FindKeys::KeyNum { count_at, first, step } => {
            write_spec_header(reply, "keynum", 3);
            write_int_field(reply, "keynumidx", count_at as i64);
            write_int_field(reply, "firstkey", first as i64);
            write_int_field(reply, "keystep", step as i64);
        }
        FindKeys::Unknown => write_spec_header(reply, "unknown", 0),
    }
}

/// Writes `{type: name, spec: {…}}` up to the header of the inner map.
fn write_spec_header(reply: &mut Reply<'_>, name: &str, fields: usize) {
    reply.map(2);
    reply.bulk_str("type");
    reply.bulk_str(name);
    reply.bulk_str("spec");
    reply.map(fields);
}

fn write_int_field(reply: &mut Reply<'_>, name: &str, value: i64) {
    reply.bulk_str(name);
    reply.int(value);
}
