//! Commands that change the catalog: FT.CREATE, FT.ALTER, FT.DROPINDEX and those for aliases.
//!
//! Redis propagates them under names such as `FT._CREATEIFNX`, which ignore the error of a repeated
//! call.

use std::sync::Arc;

use tsubame_base::protocol::Args;
use tsubame_search::{Name, Words};
use tsubame_storage::keyspace::{Key, SEARCH_DB};

use super::attempt::building_error;
use super::{INDEX, READ, check_access, check_not_sharded, error};
use crate::commands::{Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Run};
use crate::dispatch::{replace_indexes, wake_indexer};
use crate::server::RejectReason;
use crate::server::search::{Catalog, CatalogError, Index};

const WRITE: CommandSpec = CommandSpec {
    complexity: "O(1)",
    flags: Flags::WRITE.union(Flags::MODULE),
    is_irreversible: true,
    ..READ
};

const FIELDS: Arg = Arg::block(
    "field",
    &[
        Arg::string("identifier"),
        Arg::string("name").token("AS").optional(),
        Arg::string("type"),
        Arg::string("option").optional().multiple(),
    ],
)
.multiple();

const ALIAS: Arg = Arg::string("alias");

const CREATE: CommandSpec = CommandSpec {
    name: "ft.create",
    summary: "Creates a search index of the hashes or JSON documents with some prefixes.",
    complexity: "O(1). The existing keys are indexed in the background.",
    arity: Arity::AtLeast(5),
    flags: WRITE.flags.union(Flags::DENYOOM),
    args: &[
        INDEX,
        Arg::string("option").optional().multiple(),
        Arg::pure_token("schema", "SCHEMA"),
        FIELDS,
    ],
    run: Run::Exclusive(|cx, args| change(cx, args, create, |_| false)),
    ..WRITE
};

const ALTER: CommandSpec = CommandSpec {
    name: "ft.alter",
    summary: "Adds fields to a search index.",
    args: &[
        INDEX,
        Arg::pure_token("skipinitialscan", "SKIPINITIALSCAN").optional(),
        Arg::pure_token("schema", "SCHEMA"),
        Arg::pure_token("add", "ADD"),
        FIELDS,
    ],
    run: Run::Exclusive(|cx, args| change(cx, args, alter, |_| false)),
    ..CREATE
};

const DROPINDEX: CommandSpec = CommandSpec {
    name: "ft.dropindex",
    summary: "Deletes a search index, and optionally its documents.",
    complexity: "O(1), or O(N) with DD, where N is the number of documents.",
    arity: Arity::AtLeast(2),
    acl: WRITE.acl.union(Acl::DANGEROUS),
    args: &[INDEX, Arg::pure_token("dd", "DD").optional()],
    run: Run::Exclusive(|cx, args| change(cx, args, drop_index, |_| false)),
    ..WRITE
};

const ALIASADD: CommandSpec = CommandSpec {
    name: "ft.aliasadd",
    summary: "Adds another name for a search index.",
    arity: Arity::Exactly(3),
    args: &[ALIAS, INDEX],
    run: Run::Exclusive(|cx, args| change(cx, args, add_alias, |_| false)),
    ..CREATE
};

const ALIASDEL: CommandSpec = CommandSpec {
    name: "ft.aliasdel",
    summary: "Deletes an alias of a search index.",
    arity: Arity::Exactly(2),
    args: &[ALIAS],
    run: Run::Exclusive(|cx, args| change(cx, args, delete_alias, |_| false)),
    ..WRITE
};

static ALIASUPDATE: CommandSpec = CommandSpec {
    name: "ft.aliasupdate",
    summary: "Adds an alias, or moves it to another search index.",
    run: Run::Exclusive(|cx, args| change(cx, args, update_alias, |_| false)),
    ..ALIASADD
};

static CREATEIFNX: CommandSpec = CommandSpec {
    name: "ft._createifnx",
    summary: "Like FT.CREATE, but succeeds if the index exists.",
    is_system: true,
    run: Run::Exclusive(|cx, args| change(cx, args, create, |it| it == "Index already exists")),
    ..CREATE
};

static ALTERIFNX: CommandSpec = CommandSpec {
    name: "ft._alterifnx",
    summary: "Like FT.ALTER, but succeeds if the field exists.",
    is_system: true,
    run: Run::Exclusive(|cx, args| change(cx, args, alter, |it| it.starts_with("Duplicate field"))),
    ..ALTER
};

static DROPINDEXIFX: CommandSpec = CommandSpec {
    name: "ft._dropindexifx",
    summary: "Like FT.DROPINDEX, but succeeds if the index does not exist.",
    is_system: true,
    run: Run::Exclusive(|cx, args| change(cx, args, drop_index, |it| it == NO_INDEX_TO_DROP)),
    ..DROPINDEX
};

static ALIASADDIFNX: CommandSpec = CommandSpec {
    name: "ft._aliasaddifnx",
    summary: "Like FT.ALIASADD, but succeeds if the alias exists.",
    is_system: true,
    run: Run::Exclusive(|cx, args| change(cx, args, add_alias, |it| it == "Alias already exists")),
    ..ALIASADD
};

static ALIASDELIFX: CommandSpec = CommandSpec {
    name: "ft._aliasdelifx",
    summary: "Like FT.ALIASDEL, but succeeds if the alias does not exist.",
    is_system: true,
    run: Run::Exclusive(|cx, args| {
        change(cx, args, delete_alias, |it| it == "Alias does not exist")
    }),
    ..ALIASDEL
};

pub(super) static COMMANDS: &[&CommandSpec] = &[
    &ALIASADD,
    &ALIASADDIFNX,
    &ALIASDEL,
    &ALIASDELIFX,
    &ALIASUPDATE,
    &ALTER,
    &ALTERIFNX,
    &CREATE,
    &CREATEIFNX,
    &DROPINDEX,
    &DROPINDEXIFX,
];

const NO_INDEX_TO_DROP: &str = "Unknown Index name";

/// Applies `edit` to a copy of the catalog, and installs that. An error for whose text `is_ignored`
/// returns `true` counts as success.
fn change(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    edit: fn(&mut Cx<'_>, &Args<'_>, &mut Catalog) -> CommandResult,
    is_ignored: fn(&str) -> bool,
) -> CommandResult {
    // An earlier command of the transaction may have flushed the database.
    if cx.server.search.apply_reset(&mut cx.ks) {
        wake_indexer(cx.server);
    }
    let mut catalog = Catalog::clone(&cx.server.search.catalog());
    match edit(cx, args, &mut catalog) {
        Ok(()) => {
            replace_indexes(cx.server, catalog);
            cx.ks.non_key_changed();
        }
        Err(CommandError::Raw(text)) if is_ignored(&text) => {}
        Err(error) => return Err(error),
    }
    cx.reply.ok();
    Ok(())
}

fn create(cx: &mut Cx<'_>, args: &Args<'_>, catalog: &mut Catalog) -> CommandResult {
    if !cx.is_replay() {
        check_not_sharded(cx.server)?;
        if cx.ks.db != SEARCH_DB {
            return Err(error("Cannot create index on db != 0"));
        }
    }
    let index = catalog.create(args.at(1), &args.from(2).iter().collect::<Vec<_>>())?;
    check(cx, args, &index, false)?;
    if !is_loading(cx) {
        index.start();
        if index.definition().skips_scan || cx.ks.db_len(SEARCH_DB) == 0 {
            index.skip_scan();
        } else {
            cx.server.search.scan_if_small(&index, &cx.ks);
        }
    }
    Ok(())
}

fn alter(cx: &mut Cx<'_>, args: &Args<'_>, catalog: &mut Catalog) -> CommandResult {
    check(cx, args, catalog.get(args.at(1)).ok_or(CatalogError::NoIndex)?, false)?;
    let words: Vec<&[u8]> = args.from(2).iter().collect();
    let mut words = Words(&words);
    let skips_scan = words.eat("SKIPINITIALSCAN");
    if !words.eat("SCHEMA") {
        return Err(error("ALTER must be followed by SCHEMA"));
    } else if !words.eat("ADD") {
        return Err(error("Unknown action passed to ALTER SCHEMA"));
    }
    Ok(catalog.alter(args.at(1), words.0, skips_scan)?)
}

fn drop_index(cx: &mut Cx<'_>, args: &Args<'_>, catalog: &mut Catalog) -> CommandResult {
    let deletes_documents = match args.len() {
        2 => false,
        3 if args.is(2, "dd") => true,
        // Old versions of redis-py send an empty argument.
        3 if args.is(2, "_forcekeepdocs") || args.at(2).is_empty() => false,
        _ => return Err(CommandError::Syntax),
    };
    let index = catalog.get(args.at(1)).ok_or_else(|| error(NO_INDEX_TO_DROP))?.clone();
    check(cx, args, &index, deletes_documents)?;
    if deletes_documents {
        delete_documents(cx, &index)?;
    }
    catalog.remove(&index);
    Ok(())
}

/// Deletes the keys that are in the index. They are propagated by name, because the index of a
/// replica may not be complete.
fn delete_documents(cx: &mut Cx<'_>, index: &Index) -> CommandResult {
    if !cx.is_replay() {
        check_not_sharded(cx.server)?;
    }
    let view = cx.server.search.private_view(index, &cx.ks, 1, cx.is_replay())?;
    let names: Vec<Name> =
        view.ok_or_else(|| building_error(cx.server, index))?.keys().map(Name::from).collect();
    let mut ks = cx.ks.with_db(SEARCH_DB);
    for key in names.iter().map(|name| Key::new(name)) {
        if ks.exists(&key) && ks.delete(&key) {
            ks.propagate_as_delete(&key);
        }
    }
    ks.propagate_as(|command| command.arg("FT.DROPINDEX").arg(&index.name));
    Ok(())
}

fn add_alias(cx: &mut Cx<'_>, args: &Args<'_>, catalog: &mut Catalog) -> CommandResult {
    catalog.get(args.at(2)).map_or(Ok(()), |index| check(cx, args, index, false))?;
    Ok(catalog.add_alias(args.at(1), args.at(2))?)
}

fn delete_alias(cx: &mut Cx<'_>, args: &Args<'_>, catalog: &mut Catalog) -> CommandResult {
    catalog.get(args.at(1)).map_or(Ok(()), |index| check(cx, args, index, false))?;
    Ok(catalog.remove_alias(args.at(1))?)
}

fn update_alias(cx: &mut Cx<'_>, args: &Args<'_>, catalog: &mut Catalog) -> CommandResult {
    if catalog.get(args.at(1)).is_some_and(|index| *index.name != *args.at(1)) {
        delete_alias(cx, args, catalog)?;
    }
    add_alias(cx, args, catalog)
}

fn check(cx: &Cx<'_>, args: &Args<'_>, index: &Arc<Index>, writes: bool) -> CommandResult {
    match cx.is_replay() {
        true => Ok(()),
        false => {
            check_access(cx.server, (cx.client.user.as_ref(), args), &index.definition(), writes)
        }
    }
}

/// Indexes are built after a load, from all keys.
fn is_loading(cx: &Cx<'_>) -> bool {
    cx.server.status.is_rejecting(RejectReason::Loading)
}
