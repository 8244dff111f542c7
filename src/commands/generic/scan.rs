//! SCAN, KEYS and RANDOMKEY: iterate over or sample the keys of a database.

use std::ops::Range;

use rand::Rng;
use rand::seq::IteratorRandom;
use tsubame_acl::KeyFilter;
use tsubame_base::Identity;
use tsubame_base::glob;
use tsubame_base::protocol::{Args, Reply, RespVersion, escape_arg};
use tsubame_base::shard::{SLOTS, ShardSet};
use tsubame_cluster::SlotSet;
use tsubame_storage::keyspace::{Entry, ExpiryPolicy, Key, Keyspace, pattern_slot};
use tsubame_types::table::{PAGE_CURSOR_BITS, Table};

use crate::commands::cost::offload_if_expensive;
use crate::commands::value_types;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, ManualCx, Run,
    int_arg, scan_args,
};

static KEYS: CommandSpec = CommandSpec {
    name: "keys",
    summary: "Returns every key that matches a glob-style pattern.",
    since: "1.0.0",
    complexity: "O(N) with N being the number of keys in the database, under the assumption that the key names in the database and the given pattern have limited length.",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY,
    acl: Acl::KEYSPACE.union(Acl::DANGEROUS),
    args: &[Arg::pattern("pattern")],
    tips: &["request_policy:all_shards", "nondeterministic_output_order"],
    run: Run::Exclusive(keys),
    ..CommandSpec::DEFAULT
};

static RANDOMKEY: CommandSpec = CommandSpec {
    name: "randomkey",
    summary: "Returns a random key from the selected database.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::Exactly(1),
    flags: Flags::READONLY,
    acl: Acl::KEYSPACE,
    tips: &["request_policy:all_shards", "response_policy:special", "nondeterministic_output"],
    run: Run::Manual(randomkey),
    ..CommandSpec::DEFAULT
};

static SCAN: CommandSpec = CommandSpec {
    name: "scan",
    summary: "Iterates over the keys of the selected database with a cursor.",
    since: "2.8.0",
    complexity: "O(1) for every call. O(N) for a complete iteration, including enough command calls for the cursor to return back to 0. N is the number of elements inside the collection.",
    group: Group::Generic,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::KEYSPACE,
    args: &[
        Arg::integer("cursor"),
        Arg::pattern("pattern").token("MATCH").optional(),
        Arg::integer("count").token("COUNT").optional(),
        Arg::string("type").token("TYPE").optional().since("6.0.0"),
    ],
    tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
    history: &[("6.0.0", "New option `TYPE`.")],
    run: Run::Manual(scan),
    ..CommandSpec::DEFAULT
};

/// The cap on COUNT. A call of this size takes a few milliseconds and delays other clients.
const COUNT_MAX: usize = 20_000;

/// SCAN releases its latches after this many tables, or after the table in which it has reached this
/// many keys.
const SECTION_LEN_MAX: usize = 32;

/// The initial capacity of a page, which suffices for the default COUNT.
const PAGE_BYTES: usize = 1024;

/// The low bits of a SCAN cursor are a position in a table. The bits above are the table's number.
const POSITION_BITS: u32 = PAGE_CURSOR_BITS;

// A cursor must survive conversion to a double, and Lua's formatting with 14 digits.
const _: () = assert!((SLOTS as u64) << POSITION_BITS <= 10u64.pow(14));

/// The number of expired keys after which RANDOMKEY stops sampling, when it may not delete them.
const EXPIRED_TRIES_MAX: u32 = 100;

/// For a user who may not read all keys, RANDOMKEY samples this many keys to find one that it may
/// show. It then examines up to [`COUNT_MAX`] keys in order.
const HIDDEN_TRIES_MAX: u32 = 1000;

/// The options of SCAN. Those of HSCAN, SSCAN and ZSCAN are in `commands::scan_args`.
#[derive(Debug, Clone, Copy)]
pub(in crate::commands) struct ScanOptions<'a> {
    pub(in crate::commands) pattern: Option<&'a [u8]>,
    count: usize,
    /// The TYPE filter, which is a valid type name.
    kind: Option<&'static str>,
    only_blessed: bool,
}

/// The names that one call has found, as bulk strings.
pub(in crate::commands) struct ScanPage {
    filter: KeyFilter,
    count: usize,
    encoded: Vec<u8>,
}

impl ScanPage {
    /// Returns an empty page for the client of the call `args`.
    pub(in crate::commands) fn new(cx: &ManualCx<'_>, args: &Args<'_>) -> Self {
        let filter = cx.server.key_filter(cx.user.as_deref(), args);
        Self { filter, count: 0, encoded: Vec::new() }
    }

    pub(in crate::commands) fn write_reply(&self, cursor: &str, reply: &mut Reply<'_>) {
        reply.array(2);
        reply.bulk_str(cursor);
        reply.array(self.count);
        reply.raw(&self.encoded);
    }

    fn push(&mut self, db: u16, name: &[u8]) {
        if !self.filter.shows(db, name) {
            return;
        }
        if self.count == 0 {
            self.encoded.reserve(PAGE_BYTES);
        }
        self.count += 1;
        Reply::new(&mut self.encoded, RespVersion::Resp2).bulk(name);
    }
}

impl<'a> ScanOptions<'a> {
    /// Parses the options starting at `index`.
    fn parse(identity: Identity, args: &Args<'a>, index: usize) -> Result<Self, CommandError> {
        Self::parse_with(identity, args, index, |_| Err(CommandError::Syntax))
    }

    /// Like [`ScanOptions::parse`], but passes the index of an unknown option to `parse_other`,
    /// which returns the number of arguments that it consumed.
    pub(in crate::commands) fn parse_with(
        identity: Identity,
        args: &Args<'a>,
        mut index: usize,
        mut parse_other: impl FnMut(usize) -> Result<usize, CommandError>,
    ) -> Result<Self, CommandError> {
        let mut options = Self { pattern: None, count: 10, kind: None, only_blessed: false };
        while index < args.len() {
            let has_more = index + 1 < args.len();
            if args.is(index, "count") && has_more {
                let count = int_arg(args, index + 1)?;
                let count = usize::try_from(count).ok().filter(|n| *n > 0);
                options.count = count.ok_or(CommandError::Syntax)?.min(COUNT_MAX);
                index += 2;
            } else if args.is(index, "match") && has_more {
                // `*` matches everything, so skip matching.
                options.pattern = Some(args.at(index + 1)).filter(|pattern| *pattern != b"*");
                index += 2;
            } else if args.is(index, "type") && has_more {
                options.kind = Some(parse_type_name(identity, args.at(index + 1))?);
                index += 2;
            } else {
                index += parse_other(index)?;
            }
        }
        Ok(options)
    }

    fn matches(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob::matches(pattern, name))
    }
}

/// An unknown name is an error in Valkey. In Redis, it matches no key.
fn parse_type_name(identity: Identity, name: &[u8]) -> Result<&'static str, CommandError> {
    let mut names = value_types::all().map(|kind| kind.descriptor.name);
    let known = names.find(|known| known.as_bytes().eq_ignore_ascii_case(name));
    known
        .or(identity.is_redis().then_some(""))
        .ok_or_else(|| CommandError::text(format!("unknown type name '{}'", escape_arg(name))))
}

fn scan(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let cursor = scan_args::parse_cursor(args.at(1))?;
    let options = ScanOptions::parse(cx.server.config.identity(), args, 2)?;
    scan_from(cx, args, cursor, &options)
}

/// Implements `BLESS SCAN cursor flag [COUNT count]`, whose flag has been checked.
pub(super) fn scan_blessed(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let cursor = scan_args::parse_cursor(args.at(2))?;
    let count = match args.len() {
        4 => COUNT_MAX,
        6 if args.is(4, "count") => ScanOptions::parse(cx.server.config.identity(), args, 4)?.count,
        _ => return Err(CommandError::Syntax),
    };
    scan_from(
        cx,
        args,
        cursor,
        &ScanOptions { pattern: None, count, kind: None, only_blessed: true },
    )
}

fn scan_from(
    cx: &mut ManualCx<'_>,
    args: &Args<'_>,
    cursor: u64,
    options: &ScanOptions<'_>,
) -> CommandResult {
    let store = &cx.server.engine.store;
    // All keys that match a pattern with a literal hash tag are in one slot.
    let only_slot = options.pattern.and_then(pattern_slot).filter(|_| store.is_per_slot());
    let tables = if store.is_per_slot() { SLOTS } else { store.shards.count() };
    let mut table = (cursor >> POSITION_BITS) as usize;
    let mut position = cursor & ((1 << POSITION_BITS) - 1);
    if let Some(slot) = only_slot.filter(|slot| usize::from(*slot) > table) {
        (table, position) = (usize::from(slot), 0);
    }
    // All matches are in one table, which the cursor may already have passed.
    let end = match only_slot.map(usize::from) {
        Some(slot) if slot < table => table,
        Some(slot) => slot + 1,
        None => tables,
    };
    let mut found = ScanPage::new(cx, args);
    (table, position) = scan_tables(cx, table..end, position, options, &mut found)?;
    let is_done = table >= end;
    let cursor = if is_done { 0 } else { (table as u64) << POSITION_BITS | position };
    found.write_reply(itoa::Buffer::new().format(cursor), &mut cx.reply);
    Ok(())
}

/// Visits about `options.count` keys in `tables`, starting at `position` in the first one. Returns
/// the table and position to resume at. The table is `tables.end` if the scan is complete.
pub(in crate::commands) fn scan_tables(
    cx: &mut ManualCx<'_>,
    tables: Range<usize>,
    mut position: u64,
    options: &ScanOptions<'_>,
    found: &mut ScanPage,
) -> Result<(usize, u64), CommandError> {
    let Range { start: mut table, end } = tables;
    let (store, mut visited) = (&cx.server.engine.store, 0);
    let occupied = store.totals.occupied(cx.db);
    let mut non_empty = store.is_per_slot().then(NonEmptySlots::default);
    // Skips the tables of empty shards. Table `t` is in shard `t` modulo their number.
    let skip_empty = |table: usize| {
        let (count, shard) = (store.shards.count(), store.shards.of_slot(table as u16));
        let next = occupied.next(shard).or_else(|| Some(count + occupied.next(0)?));
        next.map_or(end, |next| end.min(table - shard + next))
    };
    while table < end && visited < options.count {
        if position == 0 {
            table = skip_empty(table);
            if table == end {
                break;
            } else if let Some(slots) = &mut non_empty
                && !slots.contains(cx, table as u16)?
            {
                table += 1;
                continue;
            }
        }
        let visited_max = options.count.min(visited + SECTION_LEN_MAX);
        cx.with_shard(store.shards.of_slot(table as u16), |ks| {
            for _ in 0..SECTION_LEN_MAX {
                position = scan_table(ks, (table, position), options, (&mut visited, found));
                if position == 0 {
                    table = skip_empty(table + 1);
                }
                // A transaction may have become long before the next latch was taken.
                if table == end
                    || visited >= visited_max
                    || store.is_per_slot()
                    || !ks.spin_lock(table)
                    || !ks.shard(table).locked.is_empty()
                {
                    break;
                }
            }
        })?;
    }
    Ok((table, position))
}

/// Caches which slots have keys, as of the first query for their shard. Most slots are empty in a
/// small dataset.
#[derive(Default)]
struct NonEmptySlots {
    checked_shards: ShardSet,
    slots: SlotSet,
}

impl NonEmptySlots {
    fn contains(&mut self, cx: &mut ManualCx<'_>, slot: u16) -> Result<bool, CommandError> {
        let shards = &cx.server.engine.store.shards;
        let (shard, count) = (shards.of_slot(slot), shards.count());
        if !self.checked_shards.contains(shard) {
            let slots = &mut self.slots;
            cx.with_shard(shard, |ks| {
                let db = ks.shard(shard).db(ks.db);
                let all = if db.is_empty() { 0..0 } else { shard..SLOTS };
                let has_keys = |slot: &u16| db.slot_table(*slot).is_some_and(|t| !t.is_empty());
                let shard_slots = all.step_by(count).map(|slot| slot as u16);
                shard_slots.filter(has_keys).for_each(|slot| _ = slots.insert(slot));
                ks.forget_if_empty(shard, ks.db);
            })?;
            self.checked_shards.insert(shard);
        }
        Ok(self.slots.contains(slot))
    }
}

/// Visits the entries of a latched table until `visited` has reached the count, and deletes the
/// matches that have expired. Returns the position to resume at, or 0 at the end of the table.
fn scan_table(
    ks: &mut Keyspace<'_>,
    (number, mut position): (usize, u64),
    options: &ScanOptions<'_>,
    (visited, found): (&mut usize, &mut ScanPage),
) -> u64 {
    let (slot, expiry_cutoff_ms) = (number as u16, ks.expiry_cutoff_ms());
    let shard = ks.store.shards.of_slot(slot);
    ks.forget_if_empty(shard, ks.db);
    let db = ks.shard(shard).db(ks.db);
    let table = match ks.store.is_per_slot() {
        true => db.slot_table(slot).filter(|_| !ks.store.is_slot_hidden(slot)),
        false => db.table(0),
    };
    let Some(table) = table.filter(|_| !options.only_blessed || db.has_blessed(slot)) else {
        return 0;
    };
    let mut expired = Vec::new();
    loop {
        position = table.scan_page(position, |entry| {
            *visited += 1;
            if options.kind.is_none_or(|kind| entry.kind().name() == kind)
                && options.matches(entry.key_bytes())
                && (!options.only_blessed || entry.is_blessed())
            {
                match entry.expires_at_ms().is_none_or(|at| at > expiry_cutoff_ms) {
                    true => found.push(ks.db, entry.key_bytes()),
                    false => expired.push(entry.key_bytes().to_vec()),
                }
            }
        });
        if position == 0 || *visited >= options.count {
            break;
        }
    }
    if ks.expiry_policy == ExpiryPolicy::Delete {
        for key in expired.iter().map(|name| Key::new(name)) {
            if !ks.leaves_to_active_expiry(&key) {
                ks.delete_if_expired(&key);
            }
        }
    }
    position
}

fn keys(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let pattern = args.at(1);
    let only_slot = pattern_slot(pattern);
    let (shards, len) = match only_slot {
        None => (cx.ks.occupied_shards(cx.ks.db), cx.ks.store.totals.get(cx.ks.db, false)),
        Some(slot) => {
            let (mut shards, shard) = (ShardSet::EMPTY, cx.ks.store.shards.of_slot(slot));
            shards.insert(shard);
            (shards, visible_tables(&cx.ks, shard, only_slot).map(Table::len).sum())
        }
    };
    offload_if_expensive(len, cx.can_offload)?;
    let (len_max, cutoff_ms) = (cx.reply_len_max(), cx.ks.expiry_cutoff_ms());
    let matches_all = pattern == b"*";
    let filter = cx.server.key_filter(cx.client.user.as_deref(), args);
    let mark = cx.reply.defer_len();
    let mut count = 0;
    for shard in shards.iter() {
        if cx.ks.shard(shard).db(cx.ks.db).is_empty() {
            cx.ks.forget_if_empty(shard, cx.ks.db);
            continue;
        }
        for table in visible_tables(&cx.ks, shard, only_slot) {
            table.for_each(|entry| {
                if (matches_all || glob::matches(pattern, entry.key_bytes()))
                    && entry.expires_at_ms().is_none_or(|at| at > cutoff_ms)
                    && cx.reply.len() <= len_max
                    && filter.shows(cx.ks.db, entry.key_bytes())
                {
                    cx.reply.bulk(entry.key_bytes());
                    count += 1;
                }
            });
        }
        if cx.reply.len() > len_max {
            return Ok(());
        }
    }
    cx.reply.end_array(mark, count);
    Ok(())
}

fn randomkey(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let filter = cx.server.key_filter(cx.user.as_deref(), args);
    let name = cx.with_key_names(|ks| random_shown_key(ks, &filter))?;
    let reply = &mut cx.reply;
    match name {
        Some(name) => reply.bulk(&name),
        None => reply.null(),
    }
    Ok(())
}

/// Returns a random key that `filter` shows. The effort is bounded, because all other clients wait,
/// so the few such keys of a large database can be missed.
fn random_shown_key(ks: &mut Keyspace<'_>, filter: &KeyFilter) -> Option<Vec<u8>> {
    if filter.shows_all() {
        return random_live_key(ks);
    }
    let mut rng = rand::rng();
    for _ in 0..HIDDEN_TRIES_MAX {
        let (name, is_live) = random_key(ks, &mut rng)?;
        if is_live && filter.shows(ks.db, &name) {
            return Some(name);
        }
    }
    let cutoff_ms = ks.expiry_cutoff_ms();
    let entries = all_visible_tables(ks).flat_map(|table| table.iter()).take(COUNT_MAX);
    let shown = entries.filter(|entry| {
        filter.shows(ks.db, entry.key_bytes())
            && entry.expires_at_ms().is_none_or(|at| at > cutoff_ms)
    });
    shown.choose(&mut rng).map(|entry| entry.key_bytes().to_vec())
}

/// Returns a uniformly random key that has not expired, and removes the expired keys that it
/// samples.
///
/// If expired keys may not be removed and sampling finds only such keys, returns a key without
/// expiry or, failing that, an expired key as Valkey 9.1 does.
fn random_live_key(ks: &mut Keyspace<'_>) -> Option<Vec<u8>> {
    let mut rng = rand::rng();
    let mut expired_tries = 0;
    loop {
        let (name, is_live) = random_key(ks, &mut rng)?;
        if is_live {
            return Some(name);
        }
        let key = Key::new(&name);
        if ks.expiry_policy == ExpiryPolicy::Delete
            && !ks.is_locked(key.id())
            && !ks.leaves_to_active_expiry(&key)
        {
            ks.delete_if_expired(&key);
            continue;
        }
        expired_tries += 1;
        if expired_tries == EXPIRED_TRIES_MAX {
            return find_persistent_key(ks).or(Some(name));
        }
    }
}

/// Returns any key that has no expiry.
fn find_persistent_key(ks: &Keyspace<'_>) -> Option<Vec<u8>> {
    if ks.db_expires(ks.db) >= ks.db_len(ks.db) {
        return None;
    }
    all_visible_tables(ks)
        .flat_map(|table| table.iter())
        .find(|entry| entry.expires_at_ms().is_none())
        .map(|entry| entry.key_bytes().to_vec())
}

/// Returns a random key, and `true` if it has not expired.
fn random_key(ks: &mut Keyspace<'_>, rng: &mut impl Rng) -> Option<(Vec<u8>, bool)> {
    let cutoff_ms = ks.expiry_cutoff_ms();
    let table = match ks.store.has_hidden_slots() {
        true => random_visible_table(ks, rng),
        false => ks.random_table(rng),
    };
    let entry = table?.random(rng)?;
    Some((entry.key_bytes().to_vec(), entry.expires_at_ms().is_none_or(|at| at > cutoff_ms)))
}

/// Like [`Keyspace::random_table`], but omits hidden slots.
fn random_visible_table<'a>(ks: &'a Keyspace<'_>, rng: &mut impl Rng) -> Option<&'a Table<Entry>> {
    let total: usize = all_visible_tables(ks).map(Table::len).sum();
    let mut rank = rng.random_range(0..total.max(1));
    all_visible_tables(ks).find(|table| rank.checked_sub(table.len()).map(|it| rank = it).is_none())
}

/// Returns the tables of the selected database in a shard, except those of slots that are hidden
/// from clients (importing or pending deletion). `only_slot` must be in that shard.
fn visible_tables<'a>(
    ks: &'a Keyspace<'_>,
    shard: usize,
    only_slot: Option<u16>,
) -> impl Iterator<Item = &'a Table<Entry>> {
    let (db, store) = (ks.shard(shard).db(ks.db), ks.store);
    let (first, count) = only_slot.map_or((0, usize::MAX), |slot| (db.table_id(slot), 1));
    let tables = db.tables().iter().enumerate().skip(first).take(count);
    tables.filter(move |(id, _)| !store.is_table_hidden(shard, *id)).map(|(_, table)| table)
}

/// Returns the visible tables of all shards. The caller must have locked all shards.
fn all_visible_tables<'a>(ks: &'a Keyspace<'_>) -> impl Iterator<Item = &'a Table<Entry>> {
    let occupied = ks.store.totals.occupied(ks.db);
    std::iter::successors(occupied.next(0), |shard| occupied.next(shard + 1))
        .flat_map(move |shard| visible_tables(ks, shard, None))
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&KEYS, &RANDOMKEY, &SCAN];
