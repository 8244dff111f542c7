//! Commands that change the catalog: FT.CREATE, FT.ALTER, FT.DROPINDEX and those for aliases.
//!
//! Redis propagates them under names such as `FT._CREATEIFNX`, which ignore the error of a repeated
//! call.

use std::sync::Arc;

use tsubame_acl::Account;
use tsubame_base::protocol::{Args, OwnedArgs, Reply};
use tsubame_base::sys::unix_ms;
use tsubame_search::{Definition, Name, Words};
use tsubame_storage::keyspace::{Key, Keyspace, SEARCH_DB};

use super::attempt::{building_error, start_on_pool};
use super::query::{AS_NAME, COUNT, LANGUAGE};
use super::{INDEX, READ, check_access, error, sync, transaction_error};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Flags, ManualCx, Run,
};
use crate::dispatch::{Pool, apply_index_reset, replace_indexes};
use crate::server::search::{Catalog, CatalogError, Entries, Index};
use crate::server::{RejectReason, Server};

pub(super) const WRITE: CommandSpec = CommandSpec {
    complexity: "O(1)",
    flags: Flags::WRITE.union(Flags::MODULE),
    is_irreversible: true,
    waits_outside: Some(|server, _| server.is_cluster()),
    ..READ
};

const WITHSUFFIXTRIE: Arg = Arg::pure_token("withsuffixtrie", "WITHSUFFIXTRIE").optional();
const INDEXEMPTY: Arg = Arg::pure_token("indexempty", "INDEXEMPTY").optional();

const TEXT: Arg = Arg::block(
    "text",
    &[
        Arg::pure_token("text", "TEXT"),
        Arg::pure_token("nostem", "NOSTEM").optional(),
        Arg::double("weight").token("WEIGHT").optional(),
        Arg::one_of(
            "phonetic",
            &[
                Arg::pure_token("dm-en", "dm:en"),
                Arg::pure_token("dm-fr", "dm:fr"),
                Arg::pure_token("dm-pt", "dm:pt"),
                Arg::pure_token("dm-es", "dm:es"),
            ],
        )
        .token("PHONETIC")
        .optional(),
        WITHSUFFIXTRIE,
        INDEXEMPTY,
    ],
);

const TAG: Arg = Arg::block(
    "tag",
    &[
        Arg::pure_token("tag", "TAG"),
        Arg::string("separator").token("SEPARATOR").optional(),
        Arg::pure_token("casesensitive", "CASESENSITIVE").optional(),
        WITHSUFFIXTRIE,
        INDEXEMPTY,
    ],
);

const GEOSHAPE: Arg = Arg::block(
    "geoshape",
    &[
        Arg::pure_token("geoshape", "GEOSHAPE"),
        Arg::one_of(
            "coordinates",
            &[Arg::pure_token("spherical", "SPHERICAL"), Arg::pure_token("flat", "FLAT")],
        )
        .optional(),
    ],
);

const SCALAR: Arg = Arg::block(
    "scalar",
    &[
        Arg::one_of(
            "type",
            &[
                TEXT,
                TAG,
                Arg::pure_token("numeric", "NUMERIC"),
                Arg::pure_token("geo", "GEO"),
                GEOSHAPE,
            ],
        ),
        Arg::block(
            "sorting",
            &[Arg::pure_token("sortable", "SORTABLE"), Arg::pure_token("unf", "UNF").optional()],
        )
        .optional(),
        Arg::pure_token("noindex", "NOINDEX").optional(),
    ],
);

const HNSW_OPTIONS: Arg = Arg::block(
    "hnsw",
    &[
        Arg::integer("links").token("M").optional(),
        Arg::integer("ef-construction").token("EF_CONSTRUCTION").optional(),
        Arg::integer("ef-runtime").token("EF_RUNTIME").optional(),
    ],
);

const VAMANA_OPTIONS: Arg = Arg::block(
    "svs-vamana",
    &[
        Arg::integer("degree").token("GRAPH_MAX_DEGREE").optional(),
        Arg::integer("construction-size").token("CONSTRUCTION_WINDOW_SIZE").optional(),
        Arg::integer("search-size").token("SEARCH_WINDOW_SIZE").optional(),
        Arg::one_of(
            "compression",
            &[
                Arg::pure_token("no-compression", "NO_COMPRESSION"),
                Arg::pure_token("lvq8", "LVQ8"),
                Arg::pure_token("lvq4", "LVQ4"),
                Arg::pure_token("lvq4x4", "LVQ4x4"),
                Arg::pure_token("lvq4x8", "LVQ4x8"),
                Arg::pure_token("leanvec4x8", "LeanVec4x8"),
                Arg::pure_token("leanvec8x8", "LeanVec8x8"),
            ],
        )
        .token("COMPRESSION")
        .optional(),
        Arg::integer("threshold").token("TRAINING_THRESHOLD").optional(),
        Arg::integer("dim").token("REDUCE").optional(),
    ],
);

const VECTOR: Arg = Arg::block(
    "vector",
    &[
        Arg::one_of(
            "algorithm",
            &[
                Arg::pure_token("flat", "FLAT"),
                Arg::pure_token("hnsw", "HNSW"),
                Arg::pure_token("svs-vamana", "SVS-VAMANA"),
            ],
        ),
        COUNT,
        Arg::one_of(
            "type",
            &[
                Arg::pure_token("float32", "FLOAT32"),
                Arg::pure_token("float64", "FLOAT64"),
                Arg::pure_token("float16", "FLOAT16"),
                Arg::pure_token("bfloat16", "BFLOAT16"),
                Arg::pure_token("int8", "INT8"),
                Arg::pure_token("uint8", "UINT8"),
            ],
        )
        .token("TYPE"),
        Arg::integer("dim").token("DIM"),
        Arg::one_of(
            "metric",
            &[
                Arg::pure_token("l2", "L2"),
                Arg::pure_token("ip", "IP"),
                Arg::pure_token("cosine", "COSINE"),
            ],
        )
        .token("DISTANCE_METRIC"),
        Arg::integer("capacity").token("INITIAL_CAP").optional(),
        Arg::integer("size").token("BLOCK_SIZE").optional(),
        Arg::one_of("graph", &[HNSW_OPTIONS, VAMANA_OPTIONS]).optional(),
        Arg::double("epsilon").token("EPSILON").optional(),
    ],
)
.token("VECTOR");

const FIELDS: Arg = Arg::block(
    "field",
    &[
        Arg::string("identifier"),
        AS_NAME,
        Arg::one_of("kind", &[SCALAR, VECTOR]),
        Arg::pure_token("indexmissing", "INDEXMISSING").optional(),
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
        Arg::one_of(
            "key-type",
            &[Arg::pure_token("hash", "HASH"), Arg::pure_token("json", "JSON")],
        )
        .token("ON")
        .optional(),
        Arg::block("prefix", &[COUNT, Arg::string("prefix").multiple()]).token("PREFIX").optional(),
        Arg::string("expression").token("FILTER").optional(),
        LANGUAGE,
        Arg::string("language-field").token("LANGUAGE_FIELD").optional(),
        Arg::double("score").token("SCORE").optional(),
        Arg::string("score-field").token("SCORE_FIELD").optional(),
        Arg::string("payload-field").token("PAYLOAD_FIELD").optional(),
        Arg::block("stopwords", &[COUNT, Arg::string("word").optional().multiple()])
            .token("STOPWORDS")
            .optional(),
        Arg::integer("seconds").token("TEMPORARY").optional(),
        Arg::pure_token("skipinitialscan", "SKIPINITIALSCAN").optional(),
        Arg::pure_token("nooffsets", "NOOFFSETS").optional(),
        Arg::pure_token("nohl", "NOHL").optional(),
        Arg::pure_token("nofields", "NOFIELDS").optional(),
        Arg::pure_token("nofreqs", "NOFREQS").optional(),
        Arg::pure_token("maxtextfields", "MAXTEXTFIELDS").optional(),
        Arg::pure_token("async", "ASYNC").optional(),
        Arg::pure_token("schema", "SCHEMA"),
        FIELDS,
    ],
    run: Run::Manual(|cx, args| change(cx, args, create, |_| false)),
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
    run: Run::Manual(|cx, args| change(cx, args, alter, |_| false)),
    ..CREATE
};

const DROPINDEX: CommandSpec = CommandSpec {
    name: "ft.dropindex",
    summary: "Deletes a search index, and optionally its documents.",
    complexity: "O(1), or O(N) with DD, where N is the number of documents.",
    arity: Arity::AtLeast(2),
    acl: WRITE.acl.union(Acl::DANGEROUS),
    args: &[INDEX, Arg::pure_token("dd", "DD").optional()],
    run: Run::Manual(|cx, args| change(cx, args, drop_index, |_| false)),
    ..WRITE
};

const ALIASADD: CommandSpec = CommandSpec {
    name: "ft.aliasadd",
    summary: "Adds another name for a search index.",
    arity: Arity::Exactly(3),
    args: &[ALIAS, INDEX],
    run: Run::Manual(|cx, args| change(cx, args, add_alias, |_| false)),
    ..CREATE
};

const ALIASDEL: CommandSpec = CommandSpec {
    name: "ft.aliasdel",
    summary: "Deletes an alias of a search index.",
    arity: Arity::Exactly(2),
    args: &[ALIAS],
    run: Run::Manual(|cx, args| change(cx, args, delete_alias, |_| false)),
    ..WRITE
};

static ALIASUPDATE: CommandSpec = CommandSpec {
    name: "ft.aliasupdate",
    summary: "Adds an alias, or moves it to another search index.",
    run: Run::Manual(|cx, args| change(cx, args, update_alias, |_| false)),
    ..ALIASADD
};

static CREATEIFNX: CommandSpec = CommandSpec {
    name: "ft._createifnx",
    summary: "Like FT.CREATE, but succeeds if the index exists.",
    is_system: true,
    run: Run::Manual(|cx, args| change(cx, args, create, |it| it == "Index already exists")),
    ..CREATE
};

static ALTERIFNX: CommandSpec = CommandSpec {
    name: "ft._alterifnx",
    summary: "Like FT.ALTER, but succeeds if the field exists.",
    is_system: true,
    run: Run::Manual(|cx, args| change(cx, args, alter, |it| it.starts_with("Duplicate field"))),
    ..ALTER
};

static DROPINDEXIFX: CommandSpec = CommandSpec {
    name: "ft._dropindexifx",
    summary: "Like FT.DROPINDEX, but succeeds if the index does not exist.",
    is_system: true,
    run: Run::Manual(|cx, args| change(cx, args, drop_index, |it| it == UNKNOWN_INDEX)),
    ..DROPINDEX
};

static ALIASADDIFNX: CommandSpec = CommandSpec {
    name: "ft._aliasaddifnx",
    summary: "Like FT.ALIASADD, but succeeds if the alias exists.",
    is_system: true,
    run: Run::Manual(|cx, args| change(cx, args, add_alias, |it| it == "Alias already exists")),
    ..ALIASADD
};

static ALIASDELIFX: CommandSpec = CommandSpec {
    name: "ft._aliasdelifx",
    summary: "Like FT.ALIASDEL, but succeeds if the alias does not exist.",
    is_system: true,
    run: Run::Manual(|cx, args| change(cx, args, delete_alias, |it| it == "Alias does not exist")),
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

pub(super) const UNKNOWN_INDEX: &str = "Unknown Index name";
const KEEP_DOCUMENTS: &str = "_forcekeepdocs";

/// Who asks for a change.
#[derive(Clone)]
enum Origin {
    /// A client, with its user unless that has been deleted.
    Client(Option<Arc<Account>>),
    /// The AOF or a primary.
    Replay,
    /// The timer of a `TEMPORARY` index.
    Timer,
}

/// The state of one change. The caller holds the global barrier.
pub(super) struct Edit<'a, 'k> {
    server: &'a Arc<Server>,
    ks: &'a mut Keyspace<'k>,
    origin: &'a Origin,
    /// A copy, which is installed if the change succeeds.
    pub catalog: Catalog,
    /// The reply, instead of `OK`.
    pub count: Option<usize>,
    /// The change adds an index or fields, without the existing keys.
    skips_scan: bool,
}

type EditFn = fn(&mut Edit<'_, '_>, &Args<'_>) -> CommandResult;

/// Applies `edit` to the catalog, in a cluster to that of every primary. An error for whose text
/// `is_ignored` returns `true` counts as success.
pub(super) fn change(
    cx: &mut ManualCx<'_>,
    args: &Args<'_>,
    edit: EditFn,
    is_ignored: fn(&str) -> bool,
) -> CommandResult {
    if let Some(result) = cx.poll_pending_reply() {
        return result;
    }
    let (server, db, version) = (cx.server.clone(), cx.db, cx.reply.version());
    let origin = if cx.is_replay { Origin::Replay } else { Origin::Client(cx.user.clone()) };
    // `rdb-skip-module-aux` leaves out the indexes of Redis, whose stream can still change them.
    let is_replay = cx.is_replay;
    let is_ignored = move |text: &str| is_ignored(text) || is_replay && is_missing_name(text);
    let encode = move |result: Result<Option<usize>, CommandError>| {
        let mut out = Vec::new();
        match result {
            Ok(Some(count)) => Reply::new(&mut out, version).int(count as i64),
            Err(error) if is_ignored(&error.to_string()) => Reply::new(&mut out, version).ok(),
            result => result.map(|_| Reply::new(&mut out, version).ok())?,
        }
        Ok(out)
    };
    if !server.is_cluster() || cx.is_replay {
        let result = cx.with_barrier(|ks| apply(&server, ks, (&origin, args, None), edit))?;
        return encode(result.map(|it| it.0)).map(|out| cx.reply.raw(&out));
    } else if cx.pending_reply.is_none() {
        return Err(transaction_error());
    }
    let args = OwnedArgs::copy(args);
    start_on_pool(cx, Pool::Coordinator, move |_| {
        encode(change_everywhere(&server, (origin, db, args), edit))
    })
}

fn is_missing_name(error: &str) -> bool {
    let missing = [CatalogError::NoIndex, CatalogError::NoAliasTarget, CatalogError::NoAlias];
    missing.iter().any(|it| it.to_string().eq_ignore_ascii_case(error))
}

/// Deletes a `TEMPORARY` index with its documents, unless it has just been used. Blocks.
pub(super) fn expire(server: &Arc<Server>, index: &Index) -> CommandResult {
    let args = OwnedArgs::from_slices([DROPINDEX.name.as_bytes(), &index.name]);
    sync::on_primary(server, move |server, ks| {
        apply(server, ks, (&Origin::Timer, &args.view(), None), drop_index).map(drop)
    })
}

fn change_everywhere(
    server: &Arc<Server>,
    (origin, db, args): (Origin, u16, OwnedArgs),
    edit: EditFn,
) -> Result<Option<usize>, CommandError> {
    // This also fails before any change if a primary cannot be reached.
    sync::sync(server)?;
    let view = args.view();
    let name = server.commands.resolve(&view).map(|command| command.spec.name);
    let is_drop = name.is_some_and(|it| [DROPINDEX.name, DROPINDEXIFX.name].contains(&it));
    let dropped = server.search.catalog().get(view.at(1)).filter(|_| is_drop).cloned();
    if let Some(index) = dropped
        && parse_deletion(&view)? == Some(true)
    {
        origin.check(server, &view, &index, true)?;
        sync::purge_everywhere(server, &index)?;
    }
    let request = Arc::new((origin, args));
    // A change is repeated if it has lost to a simultaneous one.
    for round in 0..sync::ROUNDS_MAX {
        let (request, id) = (request.clone(), rand::random());
        sync::announce(server, id)?;
        let result = sync::on_primary(server, move |server, ks| {
            apply(server, &mut ks.with_db(db), (&request.0, &request.1.view(), Some(id)), edit)
        });
        let (count, changes) = match result {
            // Only the removal of an alias may have lost.
            Err(CommandError::Raw(text)) if round > 0 && text == UNKNOWN_INDEX => {
                return Ok(None);
            }
            result => result?,
        };
        sync::sync(server).map_err(|cause| {
            error(format_args!(
                "ERR The change has not reached all nodes yet, and continues to spread: {cause}"
            ))
        })?;
        if server.search.catalog().includes(&changes) {
            return Ok(count);
        }
    }
    Err(error("TRYAGAIN A simultaneous change on another node has replaced this one"))
}

/// Returns [`Edit::count`], and in a cluster the changed entries. `announced` is the ID that was
/// passed to [`sync::announce`].
fn apply(
    server: &Arc<Server>,
    ks: &mut Keyspace<'_>,
    (origin, args, announced): (&Origin, &Args<'_>, Option<u64>),
    edit: EditFn,
) -> Result<(Option<usize>, Entries), CommandError> {
    // An earlier command of the transaction may have flushed the database.
    apply_index_reset(server, ks);
    let catalog = Catalog::clone(&server.search.catalog());
    let before = (server.is_cluster() && !origin.is_replay()).then(|| catalog.entries());
    let mut state = Edit { server, ks, origin, catalog, count: None, skips_scan: false };
    edit(&mut state, args)?;
    let Edit { mut catalog, count, skips_scan, .. } = state;
    let id = announced.map_or(0, |id| if skips_scan { id } else { !id });
    let changes = before.map(|before| catalog.record_changes(&before, unix_ms(), id));
    // Only the change of a dictionary has a count.
    match count {
        Some(_) => server.search.replace_dictionaries(ks.store, catalog),
        None => replace_indexes(server, catalog),
    }
    match &changes {
        Some(changes) => sync::propagate(ks, changes, skips_scan),
        None => sync::record_change(ks),
    }
    Ok((count, changes.unwrap_or_default()))
}

fn create(edit: &mut Edit<'_, '_>, args: &Args<'_>) -> CommandResult {
    if !edit.origin.is_replay() && edit.ks.db != SEARCH_DB {
        return Err(error("Cannot create index on db != 0"));
    }
    let index = edit.catalog.create(args.at(1), &args.from(2).iter().collect::<Vec<_>>())?;
    edit.check(args, &index, index.definition().idle_max.is_some())?;
    if !edit.origin.is_replay() {
        check_new_fields(args, &index.definition(), 0)?;
        if edit.server.is_cluster() && index.definition().idle_max.is_some() {
            return Err(CommandError::err(
                "TEMPORARY is not supported in cluster mode. Let the keys expire instead, with EXPIRE",
            ));
        }
    }
    edit.skips_scan = index.definition().skips_scan;
    start_index(edit.server, edit.ks, &index, edit.skips_scan);
    Ok(())
}

/// Checks the fields from position `first` on, which a client has defined.
fn check_new_fields(args: &Args<'_>, definition: &Definition, first: usize) -> CommandResult {
    definition.check_graph_options(first)?;
    // With these commands, a restore repeats a stored definition.
    if !args.is(0, CREATEIFNX.name) && !args.is(0, ALTERIFNX.name) {
        definition.check_patterns(first)?;
    }
    Ok(())
}

/// Makes a new index receive changes, and scans a small database at once.
pub(super) fn start_index(server: &Server, ks: &mut Keyspace<'_>, index: &Index, skips_scan: bool) {
    // Indexes are built after a load, from all keys.
    if server.status.is_rejecting(RejectReason::Loading) {
        return;
    }
    index.start();
    if skips_scan {
        index.exclude_existing_keys(ks);
    } else if ks.db_len(SEARCH_DB) == 0 {
        index.skip_scan();
    } else {
        server.search.scan_if_small(index, ks);
    }
}

fn alter(edit: &mut Edit<'_, '_>, args: &Args<'_>) -> CommandResult {
    let index = edit.catalog.get(args.at(1)).ok_or(CatalogError::NoIndex)?;
    edit.check(args, index, false)?;
    let words: Vec<&[u8]> = args.from(2).iter().collect();
    let mut words = Words(&words);
    edit.skips_scan = words.eat("SKIPINITIALSCAN");
    if !words.eat("SCHEMA") {
        return Err(error("ALTER must be followed by SCHEMA"));
    } else if !words.eat("ADD") {
        return Err(error("Unknown action passed to ALTER SCHEMA"));
    }
    if !edit.origin.is_replay() {
        let old = index.definition();
        check_new_fields(args, &Definition::clone(&old).with_fields(words)?, old.fields.len())?;
    }
    if edit.skips_scan {
        edit.server.search.apply_queues(edit.ks.store);
    }
    Ok(edit.catalog.alter(args.at(1), words.0, edit.skips_scan)?)
}

/// Parses the option of `FT.DROPINDEX`. Returns whether the documents are deleted, if it says so.
fn parse_deletion(args: &Args<'_>) -> Result<Option<bool>, CommandError> {
    match args.len() {
        2 => Ok(None),
        3 if args.is(2, "dd") => Ok(Some(true)),
        3 if args.is(2, KEEP_DOCUMENTS) => Ok(Some(false)),
        // Old versions of redis-py send an empty argument.
        3 if args.at(2).is_empty() => Ok(None),
        _ => Err(CommandError::Syntax),
    }
}

fn drop_index(edit: &mut Edit<'_, '_>, args: &Args<'_>) -> CommandResult {
    let index = edit.catalog.get(args.at(1)).ok_or_else(|| error(UNKNOWN_INDEX))?.clone();
    let (option, is_cluster) = (parse_deletion(args)?, edit.server.is_cluster());
    // A cluster can have a `TEMPORARY` index from the files of a standalone server. It is permanent.
    let deletes = option.unwrap_or(index.definition().idle_max.is_some() && !is_cluster);
    edit.check(args, &index, deletes)?;
    if matches!(edit.origin, Origin::Timer) && !index.has_expired() {
        return Err(error("TRYAGAIN The index is in use"));
    }
    // In a cluster, the shards have done this already.
    let is_replay = edit.origin.is_replay();
    if deletes && (!is_cluster || is_replay) {
        if option.is_none() && index.may_have_older_keys() {
            tracing::info!(
                "Keeping the documents of the TEMPORARY index {}: it may have keys that \
                 SKIPINITIALSCAN has excluded",
                index.name.escape_ascii()
            );
        } else {
            delete_documents(edit.server, edit.ks, (&index, is_replay), &|_| true)?;
        }
        edit.ks.propagate_as(|it| it.arg("FT.DROPINDEX").arg(&index.name).arg(KEEP_DOCUMENTS));
    }
    edit.catalog.remove(&index);
    Ok(())
}

/// Deletes the keys of some slots that are in the index. They are propagated by name, because the
/// index of a replica may not be complete.
pub(super) fn delete_documents(
    server: &Server,
    ks: &mut Keyspace<'_>,
    (index, is_replay): (&Index, bool),
    is_wanted: &dyn Fn(u16) -> bool,
) -> CommandResult {
    let view = server.search.private_view(index, ks, 1, is_replay)?;
    let names: Vec<Name> =
        view.ok_or_else(|| building_error(server, index))?.keys().map(Name::from).collect();
    let mut ks = ks.with_db(SEARCH_DB);
    for key in names.iter().map(|name| Key::new(name)).filter(|key| is_wanted(key.slot)) {
        if ks.exists(&key) && ks.delete(&key) {
            ks.propagate_as_delete(&key);
        }
    }
    Ok(())
}

fn add_alias(edit: &mut Edit<'_, '_>, args: &Args<'_>) -> CommandResult {
    edit.catalog.get(args.at(2)).map_or(Ok(()), |index| edit.check(args, index, false))?;
    Ok(edit.catalog.add_alias(args.at(1), args.at(2))?)
}

fn delete_alias(edit: &mut Edit<'_, '_>, args: &Args<'_>) -> CommandResult {
    edit.catalog.get(args.at(1)).map_or(Ok(()), |index| edit.check(args, index, false))?;
    Ok(edit.catalog.remove_alias(args.at(1))?)
}

fn update_alias(edit: &mut Edit<'_, '_>, args: &Args<'_>) -> CommandResult {
    match edit.catalog.get(args.at(1)) {
        Some(index) if *index.name != *args.at(1) => delete_alias(edit, args)?,
        // In a cluster, an alias can have lost its index.
        _ => _ = edit.catalog.remove_alias(args.at(1)),
    }
    add_alias(edit, args)
}

impl Edit<'_, '_> {
    /// Checks the permissions of the user for the keys of an index.
    pub(super) fn check(&self, args: &Args<'_>, index: &Index, writes: bool) -> CommandResult {
        self.origin.check(self.server, args, index, writes)
    }

    /// Checks that the user may use the database of the indexes.
    pub(super) fn check_database(&self, args: &Args<'_>) -> CommandResult {
        let Origin::Client(user) = self.origin else { return Ok(()) };
        check_access(self.server, (user.as_ref(), args), &[], true)
    }
}

impl Origin {
    fn is_replay(&self) -> bool {
        matches!(self, Self::Replay)
    }

    fn check(
        &self,
        server: &Server,
        args: &Args<'_>,
        index: &Index,
        writes: bool,
    ) -> CommandResult {
        let Self::Client(user) = self else { return Ok(()) };
        check_access(server, (user.as_ref(), args), &index.definition().prefixes, writes)
    }
}
