//! FT.GET, FT.MGET and FT.DEL. Redis has deprecated them, but its clients still have their methods.

use std::collections::hash_map::{Entry, HashMap};
use std::sync::Arc;

use tsubame_base::protocol::Args;
use tsubame_search::{Definition, KeyType, Source};
use tsubame_storage::keyspace::SEARCH_DB;
use tsubame_types::hash::Hash;

use super::define::UNKNOWN_INDEX;
use super::{INDEX, READ, error};
use crate::commands::cost::{OFFLOAD_THRESHOLD, offload_if_expensive};
use crate::commands::hash::bulk_or_null;
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, KeyFlags, KeySpec,
    ReadsValues, Run,
};

/// The cost of looking for one field of the schema in a hash.
const STEPS_PER_FIELD: usize = 10;

static GET: CommandSpec = CommandSpec {
    name: "ft.get",
    summary: "Returns the fields of a hash that a search index covers. Use HGETALL instead.",
    complexity: "O(N) where N is the size of the hash.",
    arity: Arity::Exactly(3),
    keys: &[KeySpec::at(2).read_only()],
    args: &[INDEX, Arg::key("key")],
    run: Run::OnShard(|cx, args| get(cx, args, false)),
    ..READ
};

static MGET: CommandSpec = CommandSpec {
    name: "ft.mget",
    summary: "Returns the fields of several hashes that a search index covers. Use HGETALL instead.",
    complexity: "O(N) where N is the size of the hashes.",
    keys: &[KeySpec::range(2, -1, 1).read_only()],
    args: &[INDEX, Arg::key("key").multiple()],
    run: Run::OnShard(|cx, args| get(cx, args, true)),
    ..READ
};

static DEL: CommandSpec = CommandSpec {
    name: "ft.del",
    summary: "Deletes a key. Use DEL instead.",
    complexity: "That of DEL.",
    flags: Flags::WRITE.union(Flags::MODULE),
    keys: &[KeySpec::at(2).with(KeyFlags::RM.union(KeyFlags::DELETE))],
    args: &[INDEX, Arg::key("key"), Arg::pure_token("dd", "DD").optional()],
    reads_values: ReadsValues::Never,
    run: Run::OnShard(delete),
    ..READ
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&DEL, &GET, &MGET];

fn open(cx: &Cx<'_>, args: &Args<'_>) -> Result<Arc<Definition>, CommandError> {
    let catalog = cx.server.search.catalog();
    let index = catalog.get(args.at(1)).ok_or_else(|| error(UNKNOWN_INDEX))?;
    index.touch();
    Ok(index.definition())
}

/// A hash is a document if it passes the filter and has valid values.
fn get(cx: &mut Cx<'_>, args: &Args<'_>, is_list: bool) -> CommandResult {
    let definition = open(cx, args)?;
    let has_hashes = definition.key_type == KeyType::Hash && cx.ks.db == SEARCH_DB;
    let (expiry_cutoff_ms, now_ms, mut steps) = (cx.ks.expiry_cutoff_ms(), cx.ks.now_ms, 0);
    let mut checked = HashMap::new();
    if is_list {
        cx.reply.array(args.len() - 2);
    }
    for name in args.from(2).iter() {
        let key = cx.ks.key(name);
        let found = cx.ks.read::<Hash>(&key).ok().flatten();
        let Some(hash) = found.filter(|_| has_hashes && definition.covers(name)) else {
            cx.reply.null();
            continue;
        };
        steps += hash.len();
        offload_if_expensive(steps, cx.can_offload)?;
        let is_document = match checked.entry(name) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(unknown) => {
                let source = cx.server.search.copy_hash(hash, &definition, now_ms);
                let bytes = source.as_ref().map_or(0, Source::heap_bytes);
                steps += match definition.may_check_long(bytes) {
                    true => OFFLOAD_THRESHOLD,
                    false => bytes + STEPS_PER_FIELD * definition.fields.len(),
                };
                offload_if_expensive(steps, cx.can_offload)?;
                *unknown.insert(source.is_some_and(|source| definition.accepts(name, &source)))
            }
        };
        if !is_document {
            cx.reply.null();
            continue;
        }
        cx.reply.array(2 * hash.iter(expiry_cutoff_ms).count());
        for (name, value) in hash.iter(expiry_cutoff_ms) {
            bulk_or_null(&mut cx.reply, Some(name));
            bulk_or_null(&mut cx.reply, Some(value));
        }
    }
    Ok(())
}

fn delete(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    open(cx, args)?;
    let key = cx.ks.key(args.at(2));
    let is_deleted = cx.ks.exists(&key) && cx.ks.delete(&key);
    if is_deleted {
        cx.ks.propagate_as_delete(&key);
    }
    cx.reply.int(is_deleted.into());
    Ok(())
}
