//! Keeps the catalog the same on all primaries of a cluster. Replicas follow their primaries.
//!
//! A node compares its catalog with the others before and after it changes it, when it misses an
//! index or finds a different one during a query, and after the slot map has changed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tsubame_base::protocol::{Args, OwnedArgs};
use tsubame_base::sys::unix_ms;
use tsubame_cluster::{NodeId, SLOTS, SlotSet};
use tsubame_search::Name;
use tsubame_storage::keyspace::{Keyspace, SEARCH_DB};
use tsubame_storage::oplog::ChangeScope;

use super::attempt::building_error;
use super::define::{WRITE, delete_documents, expire, start_index};
use super::shards::disjoint_union;
use super::{INDEX, READ, check_access, error};
use crate::commands::{Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Run};
use crate::dispatch::{
    BackgroundWriter, Executor, Pool, Restrictions, apply_index_reset, flushed_slots,
    forget_indexes, replace_indexes, spawn_on_pool, under_barrier,
};
use crate::migration::query_other_primaries;
use crate::server::Server;
use crate::server::search::{Catalog, CatalogError, Entries, Index, MERGE_COMMAND};

/// Further rounds are needed only while other nodes change their catalogs.
pub(super) const ROUNDS_MAX: usize = 8;

/// How long a change waits for the end of a pause, such as that of a slot migration.
const PAUSE_WAIT: Duration = Duration::from_secs(5);

const UNKNOWN_SENDER: &str = "The sender is not a known node of this cluster";

const NOT_OWNER: &str = "This node no longer owns slots";

/// How long a node waits to learn where the slots of such a node have gone.
const MAP_WAIT: Duration = Duration::from_secs(1);

/// After a longer interval, the server has been stalled.
const CRON_INTERVAL_MAX_MS: u64 = 2000;

/// A change that fails leaves its announcement behind.
const ANNOUNCEMENTS_MAX: usize = 1024;

const SKIP_SCAN: &str = "SKIPINITIALSCAN";

const INTERNAL: Flags = Flags::NOSCRIPT.union(Flags::NO_MULTI);

const SENDER: Arg = Arg::string("node-id").token("FROM");

static CATALOG: CommandSpec = CommandSpec {
    name: "ft._catalog",
    summary: "Internal command that returns the search definitions of a node, unless they have a digest.",
    complexity: "O(N) where N is the size of the definitions.",
    arity: Arity::AtLeast(2),
    flags: READ.flags.union(INTERNAL),
    acl: READ.acl.union(Acl::ADMIN),
    args: &[Arg::string("digest"), SENDER.optional(), Arg::string("change").optional()],
    tips: &["nondeterministic_output"],
    is_system: true,
    run: Run::Local(catalog),
    ..READ
};

const MERGE: CommandSpec = CommandSpec {
    name: "ft._merge",
    summary: "Internal command that applies the search definitions of another node.",
    complexity: "O(N) where N is the size of the definitions.",
    arity: Arity::AtLeast(2),
    flags: WRITE.flags.union(Flags::NOSCRIPT),
    acl: WRITE.acl.union(Acl::ADMIN).union(Acl::DANGEROUS),
    args: &[
        Arg::string("entries"),
        Arg::one_of("origin", &[SENDER, Arg::pure_token("skipinitialscan", SKIP_SCAN)]).optional(),
    ],
    is_system: true,
    run: Run::Exclusive(merge),
    ..WRITE
};

static PURGE: CommandSpec = CommandSpec {
    name: "ft._purge",
    summary: "Internal command that deletes the documents of a search index on one node.",
    complexity: "O(N) where N is the number of documents.",
    flags: WRITE.flags.union(INTERNAL),
    arity: Arity::Exactly(4),
    args: &[
        INDEX,
        Arg::string("digest"),
        Arg::one_of(
            "mode",
            &[Arg::pure_token("check", "CHECK"), Arg::pure_token("delete", "DELETE")],
        ),
    ],
    run: Run::Exclusive(purge),
    ..MERGE
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&CATALOG, &MERGE, &PURGE];

/// In a cluster, starts [`sync`] if the slot map has changed since the last one. Otherwise deletes the
/// `TEMPORARY` indexes that have expired. Called about once per second, `elapsed_ms` after the last call.
pub fn cron(executor: &Executor, elapsed_ms: u64) {
    let (server, catalog) = (&executor.server, executor.server.search.catalog());
    if server.replication.is_replica() {
        // The queries go to the primary.
        catalog.indexes().for_each(|index| index.touch());
    } else if let Some(cluster) = server.sharding() {
        let synced = server.search.synced_map_version.load(Ordering::Relaxed);
        if catalog.has_entries() && cluster.map().version != synced {
            start(server);
        }
    } else if executor.may_write(BackgroundWriter::IndexTimer) {
        catalog.indexes().for_each(|index| index.age(elapsed_ms.min(CRON_INTERVAL_MAX_MS)));
        let expired = Vec::from_iter(catalog.indexes().filter(|it| it.has_expired()).cloned());
        if !expired.is_empty() {
            in_background(server, move |server| {
                let results =
                    expired.iter().map(|it| expire(server, it).inspect_err(|_| it.touch()));
                results.fold(Ok(()), Result::and)
            });
        }
    }
}

/// Runs [`sync`] in the background.
pub(super) fn start(server: &Arc<Server>) {
    in_background(server, sync);
}

/// Runs a job on a pool, unless another one is running there.
fn in_background(
    server: &Arc<Server>,
    job: impl FnOnce(&Arc<Server>) -> CommandResult + Send + 'static,
) {
    if !server.search.has_job.swap(true, Ordering::Relaxed) {
        let server = server.clone();
        spawn_on_pool(&server.clone(), Pool::Coordinator, move |_| {
            if let Err(error) = job(&server) {
                tracing::debug!("Failed to update the list of search indexes: {error}");
            }
            server.search.has_job.store(false, Ordering::Relaxed);
        });
    }
}

/// Exchanges entries with the other primaries until all have the same. Blocks. Does nothing on a
/// replica.
pub(super) fn sync(server: &Arc<Server>) -> CommandResult {
    sync_while(server, &mut || !server.is_stopping())
}

/// Like [`sync`], but fails if `is_wanted` returns `false` while it waits for another node.
pub(super) fn sync_while(
    server: &Arc<Server>,
    is_wanted: &mut dyn FnMut() -> bool,
) -> CommandResult {
    let (search, Some(map)) = (&server.search, server.sharding().map(|it| it.map())) else {
        return Ok(());
    };
    if !map.is_primary() {
        return Ok(());
    }
    search.synced_map_version.store(0, Ordering::Relaxed);
    for _ in 0..ROUNDS_MAX {
        let mut answers = other_catalogs(server, None, is_wanted)?;
        if answers.is_empty() {
            search.unsynced_flush.lock().take();
            search.synced_map_version.store(map.version, Ordering::Relaxed);
            return Ok(());
        }
        answers.dedup();
        let mut all_known = true;
        for answer in &answers {
            let entries = Entries::decode(answer)?;
            if !search.catalog().newer(entries.clone()).is_empty() {
                on_primary(server, move |server, ks| match server.sharding().map(|it| it.map()) {
                    // The node has been reset meanwhile.
                    Some(map) if map.other_owners(&[], false).is_empty() => Ok(()),
                    _ => receive(server, ks, entries.clone()),
                })?;
            }
            all_known &= *answer == search.catalog().entries().encode();
        }
        if !all_known {
            let command = search.catalog().merge_command(map.my_id());
            ask(server, &Vec::from_iter(command.view().iter()), is_wanted)?;
        }
    }
    Err(error("TRYAGAIN The search indexes are being changed on other nodes"))
}

/// Returns `true` if some other primary has an index or an alias with this name. Blocks.
pub(super) fn is_known_elsewhere(
    server: &Arc<Server>,
    name: &[u8],
    is_wanted: &mut dyn FnMut() -> bool,
) -> Result<bool, CommandError> {
    let answers = other_catalogs(server, None, is_wanted)?;
    let mut catalogs = answers.iter().filter_map(|answer| Entries::decode(answer).ok());
    Ok(catalogs.any(|entries| entries.has_index(name)))
}

/// Returns the encoded entries of the other primaries whose catalog differs. See [`announce`] for
/// `change`. Blocks.
fn other_catalogs(
    server: &Arc<Server>,
    change: Option<u64>,
    is_wanted: &mut dyn FnMut() -> bool,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let Some(map) = server.sharding().map(|it| it.map()) else { return Ok(Vec::new()) };
    let (digest, change) =
        (server.search.catalog().digest().to_string(), change.map(u64::to_le_bytes));
    let mut words =
        vec![CATALOG.name.as_bytes(), digest.as_bytes(), b"FROM", map.my_id().as_bytes()];
    words.extend(change.as_ref().map(|it| &it[..]));
    let (unknown_since, time_limit) =
        (&server.search.unknown_since, server.config.node_timeout_ms());
    // The primaries learn of a new node by gossip.
    let is_joining = || {
        let elapsed = unknown_since.lock().get_or_insert_with(Instant::now).elapsed();
        elapsed < Duration::from_millis(time_limit) && !map.owns_slots()
    };
    let started = Instant::now();
    let is_transient = |cause: &str| {
        cause.contains(UNKNOWN_SENDER) && is_joining()
            || cause.contains(NOT_OWNER) && started.elapsed() < MAP_WAIT
    };
    loop {
        match ask(server, &words, is_wanted) {
            Ok(answers) => {
                unknown_since.lock().take();
                return Ok(answers.into_iter().filter(|it| !it.is_empty()).collect());
            }
            Err(cause) if is_transient(&cause.to_string()) && is_wanted() => {
                std::thread::sleep(Duration::from_millis(50));
            }
            Err(cause) => return Err(cause),
        }
    }
}

/// Tells the other primaries, after a [`sync`], that a change follows. It will have this ID if it has
/// `SKIPINITIALSCAN`, and otherwise the complement. A node that misses this must scan, because it may
/// have missed writes that followed the change. See also [`Entries::resolve_conflicts`]. Blocks.
pub(super) fn announce(server: &Arc<Server>, id: u64) -> CommandResult {
    other_catalogs(server, Some(id), &mut || !server.is_stopping()).map(drop)
}

/// Deletes the documents of an index on all primaries. Blocks.
pub(super) fn purge_everywhere(server: &Arc<Server>, index: &Index) -> CommandResult {
    let purge = |mode: &'static str| {
        let digest = index.digest().to_string();
        let words = [PURGE.name.as_bytes(), &index.name, digest.as_bytes(), mode.as_bytes()];
        let answers = ask(server, &words, &mut || !server.is_stopping())?;
        let args = OwnedArgs::from_slices(words);
        let own = on_primary(server, move |server, ks| purge_own(server, ks, &args.view()))?;
        let others = answers.iter().map(|it| it[..].try_into().ok().map(SlotSet::from_bytes));
        let sets: Option<Vec<SlotSet>> = others.chain([Some(own)]).collect();
        match sets.and_then(|sets| disjoint_union(sets.iter())) {
            Some(all) if all.len() == SLOTS => Ok(()),
            _ => Err(error("TRYAGAIN Some slots are moving or not served")),
        }
    };
    purge("CHECK")?;
    purge("DELETE").and_then(|()| wait_for_commit(server)).map_err(|cause| {
        error(format_args!("ERR Only some documents were deleted. Repeat the command: {cause}"))
    })
}

/// With strong consistency, waits until the writes of this node have committed. Other nodes must not
/// learn of a later change before that. Blocks.
fn wait_for_commit(server: &Server) -> CommandResult {
    let (offset, started) = (server.offset_of_all_writes(), Instant::now());
    let time_limit = Duration::from_millis(server.config.node_timeout_ms());
    while server.engine.durable_offset.committed() < offset {
        if started.elapsed() > time_limit || server.is_stopping() {
            return Err(error("TRYAGAIN The replicas of this node have not confirmed the change"));
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

/// Runs `f` under the barrier, when this node accepts writes. Blocks.
pub(super) fn on_primary<R: Send + 'static>(
    server: &Arc<Server>,
    f: impl Fn(&Arc<Server>, &mut Keyspace<'_>) -> Result<R, CommandError> + Send + Sync + 'static,
) -> Result<R, CommandError> {
    let (f, started) = (Arc::new(f), Instant::now());
    let (writer, lasting) =
        (BackgroundWriter::SearchCatalog, Restrictions::REPLICA | Restrictions::FEW_REPLICAS);
    while started.elapsed() < PAUSE_WAIT && !writer.obstacles(server, unix_ms()).intersects(lasting)
    {
        let f = f.clone();
        let ticket = under_barrier(server, move |executor| {
            let server = executor.server.clone();
            executor.read_clock();
            executor.may_write(writer).then(|| f(&server, &mut executor.keyspace(SEARCH_DB)))
        });
        match ticket.wait(server) {
            Some(Some(result)) => return result,
            Some(None) => std::thread::sleep(Duration::from_millis(10)),
            None => break,
        }
    }
    Err(error("TRYAGAIN This node does not accept writes now"))
}

/// Counts a change of the catalog. A read of any key may reveal it, and so waits until it is durable.
pub(super) fn record_change(ks: &mut Keyspace<'_>) {
    ks.non_key_changed();
    ks.effects.log.record_key(ChangeScope::Everything);
}

/// Logs changed entries for the replicas and the AOF.
pub(super) fn propagate(ks: &mut Keyspace<'_>, changes: &Entries, skips_scan: bool) {
    if !changes.is_empty() {
        record_change(ks);
        ks.propagate_as(|command| {
            let command = command.arg(MERGE_COMMAND).arg(changes.encode());
            if skips_scan { command.arg(SKIP_SCAN) } else { command }
        });
    }
}

fn ask(
    server: &Arc<Server>,
    words: &[&[u8]],
    is_wanted: &mut dyn FnMut() -> bool,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let time_limit = Duration::from_millis(server.config.node_timeout_ms());
    let command = OwnedArgs::from_slices(words.iter().copied());
    let ticket = query_other_primaries(server, &[], &command.view(), time_limit);
    ticket
        .wait_while(is_wanted)
        .unwrap_or_else(|| Err(error("TRYAGAIN The other nodes cannot be asked")))
}

/// `FT._CATALOG digest [FROM node-id [change]]`. See [`announce`] for the ID of a change.
fn catalog(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    check_all_keys(cx, args, false)?;
    match args.len() {
        2 => {}
        4 | 5 if args.is(2, "from") => check_sender(cx.server, args.at(3))?,
        _ => return Err(CommandError::Syntax),
    }
    // The exchange of the sender would leave out the node that has taken the slots.
    if args.len() > 2 && cx.server.sharding().is_some_and(|it| !it.map().owns_slots()) {
        return Err(error(format_args!("TRYAGAIN {NOT_OWNER}")));
    }
    if args.len() == 5 {
        let id = args.at(4).try_into().map_err(|_| CommandError::Syntax)?;
        let mut announced = cx.server.search.announced.lock();
        if announced.len() == ANNOUNCEMENTS_MAX {
            announced.remove(0);
        }
        announced.push(u64::from_le_bytes(id));
        // The sender has synchronized this node, and a slow clock may date its change before the flush.
        cx.server.search.unsynced_flush.lock().take();
    }
    let catalog = Arc::clone(&cx.server.search.catalog());
    let is_same = args.at(1) == catalog.digest().to_string().as_bytes();
    cx.reply.bulk(&if is_same { Vec::new() } else { catalog.entries().encode() });
    Ok(())
}

/// `FT._MERGE entries [FROM node-id | SKIPINITIALSCAN | RESET]`. Only the log has the last two.
fn merge(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    check_all_keys(cx, args, true)?;
    if cx.is_replay() && args.len() == 3 && args.is(2, "reset") {
        forget_indexes(cx.server, &mut cx.ks);
        cx.reply.bulk(b"");
        return Ok(());
    }
    let entries = Entries::decode(args.at(1))?;
    match args.len() {
        2 if !cx.is_replay() => receive(cx.server, &mut cx.ks, entries)?,
        4 if args.is(2, "from") => {
            check_sender(cx.server, args.at(3))?;
            receive(cx.server, &mut cx.ks, entries)?;
        }
        2 => apply_entries(cx.server, &mut cx.ks, entries, false)?,
        3 if args.is(2, "skipinitialscan") => apply_entries(cx.server, &mut cx.ks, entries, true)?,
        _ => return Err(CommandError::Syntax),
    }
    cx.reply.bulk(b"");
    Ok(())
}

/// `FT._PURGE index digest CHECK | DELETE`
fn purge(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    check_all_keys(cx, args, true)?;
    let slots = purge_own(cx.server, &mut cx.ks, args)?;
    cx.reply.bulk(slots.as_bytes());
    Ok(())
}

/// Applies the entries of another primary.
fn receive(server: &Arc<Server>, ks: &mut Keyspace<'_>, mut entries: Entries) -> CommandResult {
    // Read first, because a concurrent `sync` can clear it once the entries are installed.
    let flush = server.search.unsynced_flush.lock().clone();
    let ids = server.search.announced.lock().clone();
    let is_announced = |id: u64| ids.contains(&id) || ids.contains(&!id);
    let own = server.search.catalog().entries();
    if server.sharding().is_some_and(|it| it.map().owns_slots())
        && entries.resolve_conflicts(&own, &is_announced)
    {
        server.search.synced_map_version.store(0, Ordering::Relaxed);
    }
    let announced = entries.extract(&ids);
    if !announced.is_empty() {
        apply_entries(server, ks, announced, true)?;
    }
    apply_entries(server, ks, entries, false)?;
    let Some(((flushed, time_ms), owned)) = flush.zip(flushed_slots(server)) else { return Ok(()) };
    // Flushed slots that this node no longer owns may have belonged to another cluster.
    let slots = flushed.iter().filter(|slot| owned.contains(*slot)).collect();
    let records = server.search.catalog().earlier_flush_entries(&slots, time_ms);
    if records.is_empty() { Ok(()) } else { apply_entries(server, ks, records, false) }
}

fn apply_entries(
    server: &Arc<Server>,
    ks: &mut Keyspace<'_>,
    entries: Entries,
    skips_scan: bool,
) -> CommandResult {
    apply_index_reset(server, ks);
    if skips_scan {
        server.search.apply_queues(ks.store);
    }
    let before = Arc::clone(&server.search.catalog());
    let mut catalog = Catalog::clone(&before);
    let changes = catalog.merge(entries, skips_scan)?;
    for index in catalog.indexes() {
        if before.get(&index.name).is_none_or(|old| !Arc::ptr_eq(old, index)) {
            start_index(server, ks, index, skips_scan && index.statements().len() == 1);
        }
    }
    replace_indexes(server, catalog);
    propagate(ks, &changes, skips_scan);
    Ok(())
}

/// Returns the served slots. With `DELETE`, it deletes their documents.
fn purge_own(
    server: &Arc<Server>,
    ks: &mut Keyspace<'_>,
    args: &Args<'_>,
) -> Result<SlotSet, CommandError> {
    let slots = server
        .served_slots()
        .ok_or(CommandError::err("This instance has cluster support disabled"))?;
    // The coordinator has checked the permissions of its user for this definition.
    let is_meant = |index: &Arc<Index>| index.digest().to_string().as_bytes() == args.at(2);
    let index = server.search.catalog().get(args.at(1)).cloned().filter(is_meant);
    let index = index.ok_or(CatalogError::NoIndex)?;
    if !args.is(3, "delete") {
        let is_built = index.complete_fields() > 0;
        return is_built.then_some(slots).ok_or_else(|| building_error(server, &index));
    }
    // A transaction in the log must stay within one slot.
    ks.effects.log.skip_multi = true;
    let result = delete_documents(server, ks, (&index, false), &|slot| slots.contains(slot));
    ks.effects.log.skip_multi = false;
    result.map(|()| slots)
}

/// Another cluster may call this node after `CLUSTER RESET`, or because it has reused an address.
fn check_sender(server: &Server, id: &[u8]) -> CommandResult {
    let sender = NodeId::parse(id).zip(server.sharding());
    match sender.and_then(|(id, cluster)| cluster.map().address_of(&id, false)) {
        Some(_) => Ok(()),
        None => Err(error(format_args!("TRYAGAIN {UNKNOWN_SENDER}"))),
    }
}

/// These commands concern every index.
fn check_all_keys(cx: &Cx<'_>, args: &Args<'_>, writes: bool) -> CommandResult {
    match cx.is_replay() {
        true => Ok(()),
        false => {
            check_access(cx.server, (cx.client.user.as_ref(), args), &[Name::default()], writes)
        }
    }
}
