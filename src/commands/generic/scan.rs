//! SCAN, KEYS and RANDOMKEY: going through the keys of a database.

use crate::cluster::SlotSet;
use crate::commands::scan_args;
use crate::commands::weight::weigh;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Flow, Group, Run, int_arg,
};
use crate::glob;
use crate::keyspace::{Entry, Expired, Key, Keyspace, key_slot};
use crate::protocol::{Args, shown};
use crate::shard::{SLOTS, ShardSet};
use crate::types::table::{PAGE_CURSOR_BITS, Table};
use rand::Rng;
use std::ops::Range;

static KEYS: CommandSpec = CommandSpec {
    name: "keys",
    summary: "Lists the keys that match a pattern.",
    since: "1.0.0",
    complexity: "O(N) with N being the number of keys in the database, under the assumption that the key names in the database and the given pattern have limited length.",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY,
    acl: Acl::KEYSPACE.or(Acl::DANGEROUS),
    args: &[Arg::pattern("pattern")],
    tips: &["request_policy:all_shards", "nondeterministic_output_order"],
    run: Run::Gated(keys),
    ..CommandSpec::DEFAULT
};

static RANDOMKEY: CommandSpec = CommandSpec {
    name: "randomkey",
    summary: "Answers a random key.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::Exactly(1),
    flags: Flags::READONLY,
    acl: Acl::KEYSPACE,
    tips: &["request_policy:all_shards", "response_policy:special", "nondeterministic_output"],
    run: Run::Flow(randomkey),
    ..CommandSpec::DEFAULT
};

static SCAN: CommandSpec = CommandSpec {
    name: "scan",
    summary: "Lists the keys of the database, a part with each call.",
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
    run: Run::Flow(scan),
    ..CommandSpec::DEFAULT
};

/// A larger COUNT is one of so many, which take some milliseconds: others wait for each call.
const COUNT_MAX: usize = 20_000;

/// The low bits of a SCAN cursor are a position in a table. The bits above are the table's number.
const POSITION_BITS: u32 = PAGE_CURSOR_BITS;

// A cursor must survive conversion to a double, and Lua's formatting with 14 digits.
const _: () = assert!((SLOTS as u64) << POSITION_BITS <= 10u64.pow(14));

/// Expired keys that RANDOMKEY meets, where they are kept, before it looks no further.
const KEPT_MET_MAX: u32 = 100;

/// The options of SCAN. Those of HSCAN, SSCAN and ZSCAN are in `commands::scan_args`.
#[derive(Debug, Clone, Copy)]
pub(in crate::commands) struct ScanOptions<'a> {
    pub(in crate::commands) pattern: Option<&'a [u8]>,
    count: usize,
    /// The name of a type that exists.
    kind: Option<&'static str>,
}

impl<'a> ScanOptions<'a> {
    /// Reads the options from `index` on.
    fn parse(args: &Args<'a>, index: usize) -> Result<Self, CommandError> {
        Self::parse_with(args, index, |_| Err(CommandError::Syntax))
    }

    /// As [`ScanOptions::parse`]; an option that SCAN does not have goes to `other`, which answers how
    /// many arguments it takes.
    pub(in crate::commands) fn parse_with(
        args: &Args<'a>,
        mut index: usize,
        mut other: impl FnMut(usize) -> Result<usize, CommandError>,
    ) -> Result<Self, CommandError> {
        let mut found = Self { pattern: None, count: 10, kind: None };
        while index < args.len() {
            let has_more = index + 1 < args.len();
            if args.is(index, "count") && has_more {
                let count = int_arg(args, index + 1)?;
                let count = usize::try_from(count).ok().filter(|n| *n > 0);
                found.count = count.ok_or(CommandError::Syntax)?.min(COUNT_MAX);
                index += 2;
            } else if args.is(index, "match") && has_more {
                // "*" matches everything: not looking is faster.
                found.pattern = Some(args.at(index + 1)).filter(|pattern| *pattern != b"*");
                index += 2;
            } else if args.is(index, "type") && has_more {
                found.kind = Some(type_named(args.at(index + 1))?);
                index += 2;
            } else {
                index += other(index)?;
            }
        }
        Ok(found)
    }

    fn wants(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob::matches(pattern, name))
    }
}

const TYPES: [&str; 6] = ["string", "list", "set", "zset", "hash", "stream"];

fn type_named(name: &[u8]) -> Result<&'static str, CommandError> {
    let lower = name.to_ascii_lowercase();
    let known = TYPES.iter().find(|known| known.as_bytes() == lower).copied();
    known.ok_or_else(|| CommandError::text(format!("unknown type name '{}'", shown(name))))
}

fn scan(flow: &mut Flow<'_>, args: &Args<'_>) -> CommandResult {
    let cursor = scan_args::cursor(args.at(1))?;
    let options = ScanOptions::parse(args, 2)?;
    let store = &flow.server.store;
    // A pattern with a hash tag lies in one slot, and so do all keys that match it.
    let only_slot = options.pattern.and_then(pattern_slot).filter(|_| store.is_per_slot());
    let tables = if store.is_per_slot() { SLOTS } else { store.shards.count() };
    let mut table = (cursor >> POSITION_BITS) as usize;
    let mut position = cursor & ((1 << POSITION_BITS) - 1);
    if let Some(slot) = only_slot.filter(|slot| usize::from(*slot) > table) {
        (table, position) = (usize::from(slot), 0);
    }
    // All that match lie in one table, which may be behind us.
    let end = match only_slot.map(usize::from) {
        Some(slot) if slot < table => table,
        Some(slot) => slot + 1,
        None => tables,
    };
    let mut found = Vec::new();
    (table, position) = collect(flow, table..end, position, &options, &mut found)?;
    let is_done = table >= end;
    let cursor = if is_done { 0 } else { (table as u64) << POSITION_BITS | position };
    let reply = &mut flow.reply;
    reply.array(2);
    reply.bulk_str(&cursor.to_string());
    reply.array(found.len());
    for name in found {
        reply.bulk(&name);
    }
    Ok(())
}

/// Visits about as many keys as wanted in some tables, from a position in the first on; answers table
/// and position where to go on, behind the last table if nothing is left.
pub(in crate::commands) fn collect(
    flow: &mut Flow<'_>,
    tables: Range<usize>,
    mut position: u64,
    options: &ScanOptions<'_>,
    found: &mut Vec<Vec<u8>>,
) -> Result<(usize, u64), CommandError> {
    let Range { start: mut table, end } = tables;
    let (mut seen, mut filled) = (0, FilledSlots::default());
    while table < end && seen < options.count {
        if flow.server.store.is_per_slot() && position == 0 && !filled.has(flow, table as u16)? {
            table += 1;
            continue;
        }
        let next = scan_table(flow, table, position, options.count - seen, |entry, horizon_ms| {
            seen += 1;
            let fits = options.kind.is_none_or(|kind| entry.kind().name() == kind);
            if !fits || !options.wants(entry.key_bytes()) {
                return Visit::Pass;
            }
            if entry.deadline().is_some_and(|at| at <= horizon_ms) {
                return Visit::Expire;
            }
            found.push(entry.key_bytes().to_vec());
            Visit::Pass
        })?;
        position = next;
        if next == 0 {
            table += 1;
        }
    }
    Ok((table, position))
}

/// Slots with keys, as they were when one of their shard was first asked for: most of a small cluster's are empty.
#[derive(Default)]
struct FilledSlots {
    looked_at: ShardSet,
    slots: SlotSet,
}

impl FilledSlots {
    fn has(&mut self, flow: &mut Flow<'_>, slot: u16) -> Result<bool, CommandError> {
        let shards = &flow.server.store.shards;
        let (shard, count) = (shards.of_slot(slot), shards.count());
        if !self.looked_at.contains(shard) {
            let slots = &mut self.slots;
            flow.with_shard(shard, |ks| {
                let db = ks.shard(shard).db(ks.db);
                let all = if db.is_empty() { 0..0 } else { shard..SLOTS };
                let has_keys = |slot: &u16| db.slot_table(*slot).is_some_and(|t| !t.is_empty());
                let of_shard = all.step_by(count).map(|slot| slot as u16);
                of_shard.filter(has_keys).for_each(|slot| _ = slots.insert(slot));
            })?;
            self.looked_at.insert(shard);
        }
        Ok(self.slots.contains(slot))
    }
}

/// What becomes of a visited entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Visit {
    Pass,
    /// Its time has come: it is removed after the visit.
    Expire,
}

/// Visits some entries of one table; answers where to go on in it, 0 at its end.
fn scan_table(
    flow: &mut Flow<'_>,
    table: usize,
    position: u64,
    budget: usize,
    mut visit: impl FnMut(&Entry, u64) -> Visit,
) -> Result<u64, CommandError> {
    let store = &flow.server.store;
    let (shard, slot) = if store.is_per_slot() {
        (store.shards.of_slot(table as u16), Some(table as u16))
    } else {
        (table, None)
    };
    flow.with_shard(shard, |ks| {
        let horizon_ms = ks.horizon_ms();
        let db = ks.shard(shard).db(ks.db);
        let table = match slot {
            Some(slot) if ks.store.hides(slot) => None,
            Some(slot) => db.slot_table(slot),
            None => db.table(0),
        };
        let Some(table) = table else { return 0 };
        let (mut position, mut seen) = (position, 0);
        let mut expired = Vec::new();
        loop {
            position = table.scan_page(position, |entry| {
                seen += 1;
                if visit(entry, horizon_ms) == Visit::Expire {
                    expired.push(entry.key_bytes().to_vec());
                }
            });
            if position == 0 || seen >= budget {
                break;
            }
        }
        if ks.expired == Expired::Goes {
            expired.iter().for_each(|name| expire(ks, name));
        }
        position
    })
}

/// The slot that all matches of a pattern lie in, if its hash tag has no wildcard, or all of it.
pub(in crate::commands) fn pattern_slot(pattern: &[u8]) -> Option<u16> {
    let wildcard = pattern.iter().position(|byte| matches!(byte, b'*' | b'?' | b'[' | b'\\'));
    let plain = &pattern[..wildcard.unwrap_or(pattern.len())];
    let tag = plain.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &plain[open + 1..];
        rest.iter().position(|byte| *byte == b'}').map(|len| &rest[..len])
    });
    match tag {
        Some(tag) if !tag.is_empty() => Some(key_slot(tag)),
        _ => wildcard.is_none().then(|| key_slot(pattern)),
    }
}

fn keys(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let pattern = args.at(1);
    weigh(cx.ks.db_len(cx.ks.db), cx.can_go_apart)?;
    let len_max = cx.reply_len_max();
    let mark = cx.reply.begin();
    let mut count = 0;
    for shard in 0..cx.server.store.shards.count() {
        for table in tables(&cx.ks, shard) {
            for entry in table.iter() {
                let is_live = entry.deadline().is_none_or(|at| at > cx.ks.horizon_ms());
                if is_live && (pattern == b"*" || glob::matches(pattern, entry.key_bytes())) {
                    cx.reply.bulk(entry.key_bytes());
                    count += 1;
                    if cx.reply.len() > len_max {
                        return Ok(());
                    }
                }
            }
        }
    }
    cx.reply.end_array(mark, count);
    Ok(())
}

fn randomkey(flow: &mut Flow<'_>, _args: &Args<'_>) -> CommandResult {
    let name = flow.with_names(pick)?;
    let reply = &mut flow.reply;
    match name {
        Some(name) => reply.bulk(&name),
        None => reply.null(),
    }
    Ok(())
}

/// A key that has not expired, each as likely as any other. Those that have are removed when met, but
/// where they are kept: when none but them was met, it is a key that never expires, or, as in
/// Valkey 9.1, one that has expired.
fn pick(ks: &mut Keyspace<'_>) -> Option<Vec<u8>> {
    let mut rng = rand::rng();
    let mut kept = 0;
    loop {
        let (name, is_live) = pick_any(ks, &mut rng)?;
        if is_live {
            return Some(name);
        }
        if ks.expired == Expired::Goes {
            expire(ks, &name);
            continue;
        }
        kept += 1;
        if kept == KEPT_MET_MAX {
            return pick_persistent(ks).or(Some(name));
        }
    }
}

/// Some key that never expires.
fn pick_persistent(ks: &Keyspace<'_>) -> Option<Vec<u8>> {
    if ks.db_expires(ks.db) >= ks.db_len(ks.db) {
        return None;
    }
    all_tables(ks)
        .flat_map(|table| table.iter())
        .find(|entry| entry.deadline().is_none())
        .map(|entry| entry.key_bytes().to_vec())
}

/// Any key, and whether it is still alive.
fn pick_any(ks: &Keyspace<'_>, rng: &mut impl Rng) -> Option<(Vec<u8>, bool)> {
    let total = match ks.store.hides_any() {
        true => all_tables(ks).map(Table::len).sum(),
        false => ks.db_len(ks.db),
    };
    if total == 0 {
        return None;
    }
    let mut rank = rng.random_range(0..total);
    for table in all_tables(ks) {
        if rank < table.len() {
            let entry = table.random(rng)?;
            let is_live = entry.deadline().is_none_or(|at| at > ks.horizon_ms());
            return Some((entry.key_bytes().to_vec(), is_live));
        }
        rank -= table.len();
    }
    None
}

/// Removes a key that has expired, whose shard is held.
fn expire(ks: &mut Keyspace<'_>, name: &[u8]) {
    ks.peek(&Key::new(name));
}

/// The tables of the database in a shard, but for those whose keys are shown to nobody.
fn tables<'a>(ks: &'a Keyspace<'_>, shard: usize) -> impl Iterator<Item = &'a Table<Entry>> {
    let tables = ks.shard(shard).db(ks.db).tables().iter().enumerate();
    let store = ks.store;
    tables.filter(move |(id, _)| !store.hides_table(shard, *id)).map(|(_, table)| table)
}

/// Those of all shards, which are held.
fn all_tables<'a>(ks: &'a Keyspace<'_>) -> impl Iterator<Item = &'a Table<Entry>> {
    (0..ks.store.shards.count()).flat_map(move |shard| tables(ks, shard))
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&KEYS, &RANDOMKEY, &SCAN];
