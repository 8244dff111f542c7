//! Commands that combine sets and answer the result: SINTER, SUNION, SDIFF.

use std::cmp::Reverse;
use std::collections::HashSet;

use crate::commands::weight::{MADE, weigh};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeySpec, Run,
};
use crate::keyspace::{Key, KeyRef, Keyspace, ObjType};
use crate::protocol::Args;
use crate::types::listpack::Value;
use crate::types::set::{Set, SetLimits};

static SINTER: CommandSpec = CommandSpec {
    name: "sinter",
    summary: "Answers what is in all of the sets.",
    since: "1.0.0",
    complexity: "O(N*M) worst case where N is the cardinality of the smallest set and M is the number of sets.",
    group: Group::Set,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::SET,
    keys: &[KeySpec::range(1, -1, 1).read_only()],
    args: &[Arg::key("key").multiple()],
    tips: &["nondeterministic_output_order"],
    run: Run::OnShard(sinter),
    ..CommandSpec::DEFAULT
};

static SUNION: CommandSpec = CommandSpec {
    name: "sunion",
    summary: "Answers what is in any of the sets.",
    since: "1.0.0",
    complexity: "O(N) where N is the total number of elements in all given sets.",
    group: Group::Set,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::SET,
    keys: &[KeySpec::range(1, -1, 1).read_only()],
    args: &[Arg::key("key").multiple()],
    tips: &["nondeterministic_output_order"],
    run: Run::OnShard(sunion),
    ..CommandSpec::DEFAULT
};

static SDIFF: CommandSpec = CommandSpec {
    name: "sdiff",
    summary: "Answers what is in the first set and in none of the others.",
    since: "1.0.0",
    complexity: "O(N) where N is the total number of elements in all given sets.",
    group: Group::Set,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::SET,
    keys: &[KeySpec::range(1, -1, 1).read_only()],
    args: &[Arg::key("key").multiple()],
    tips: &["nondeterministic_output_order"],
    run: Run::OnShard(sdiff),
    ..CommandSpec::DEFAULT
};

fn sinter(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let keys = Keys::of(cx, args.from(1).iter());
    let operands = keys.operands(&cx.ks)?;
    weigh(to_intersect(&operands), cx.can_go_apart)?;
    let (mark, mut len, mut digits) = (cx.reply.begin(), 0, itoa::Buffer::new());
    intersect(&operands, |member| {
        cx.reply.bulk(member.bytes(&mut digits));
        len += 1;
        true
    });
    cx.reply.end_set(mark, len);
    Ok(())
}

fn sunion(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let keys = Keys::of(cx, args.from(1).iter());
    let operands = keys.operands(&cx.ks)?;
    weigh(to_unite(&operands), cx.can_go_apart)?;
    let mut digits = itoa::Buffer::new();
    if operands.iter().flatten().all(|set| matches!(set, Set::Intset(_))) {
        // In their order, as few as they are.
        let all = united(&operands, &SetLimits::default());
        cx.reply.set(all.len());
        all.iter().for_each(|member| cx.reply.bulk(member.bytes(&mut digits)));
        return Ok(());
    }
    let (mark, mut len) = (cx.reply.begin(), 0);
    unite(&operands, |member| {
        cx.reply.bulk(member.bytes(&mut digits));
        len += 1;
        true
    });
    cx.reply.end_set(mark, len);
    Ok(())
}

fn sdiff(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let keys = Keys::of(cx, args.from(1).iter());
    let operands = keys.operands(&cx.ks)?;
    weigh(to_subtract(&operands), cx.can_go_apart)?;
    let (mark, mut len, mut digits) = (cx.reply.begin(), 0, itoa::Buffer::new());
    subtract(&operands, |member| {
        cx.reply.bulk(member.bytes(&mut digits));
        len += 1;
        true
    });
    cx.reply.end_set(mark, len);
    Ok(())
}

/// The keys of several sets. What has expired of them is gone when this is made.
pub(super) struct Keys<'k>(Vec<Key<'k>>);

/// Sets to be combined; a key that is not there counts as an empty set.
type Operands<'a> = Vec<Option<&'a Set>>;

impl<'k> Keys<'k> {
    pub(super) fn of(cx: &mut Cx<'_>, names: impl Iterator<Item = &'k [u8]>) -> Self {
        let keys: Vec<_> = names.map(|name| cx.ks.key(name)).collect();
        cx.ks.expire_all(&keys, &[ObjType::Set]);
        Self(keys)
    }

    /// All sets, or an error if any key holds something else.
    pub(super) fn operands<'a>(&self, ks: &'a Keyspace<'_>) -> Result<Operands<'a>, CommandError> {
        self.0.iter().map(|key| Ok(ks.glance(key).map(KeyRef::typed::<Set>).transpose()?)).collect()
    }
}

/// Steps that it takes to intersect sets: each member of the smallest is looked for in the others.
pub(super) fn to_intersect(operands: &[Option<&Set>]) -> usize {
    operands.iter().map(|set| set.map_or(0, Set::len)).min().unwrap_or(0) * operands.len()
}

/// Steps that it takes to subtract all others from the first set.
pub(super) fn to_subtract(operands: &[Option<&Set>]) -> usize {
    operands.first().copied().flatten().map_or(0, Set::len) * operands.len()
}

/// Steps that it takes to make a set of all members.
pub(super) fn to_unite(operands: &[Option<&Set>]) -> usize {
    operands.iter().flatten().map(|set| set.len()).sum::<usize>() * MADE
}

/// The members of the smallest set, each with whether all others have it.
pub(super) fn candidates<'a>(
    operands: &[Option<&'a Set>],
) -> impl Iterator<Item = (Value<'a>, bool)> {
    let mut sets = operands.iter().copied().collect::<Option<Vec<&Set>>>().unwrap_or_default();
    // Smaller ones are asked first: they rule out more.
    sets.sort_by_key(|set| set.len());
    let members = sets.first().copied().into_iter().flat_map(Set::iter);
    members.map(move |member| (member, sets[1..].iter().all(|set| set.contains_value(member))))
}

/// Calls `visit` with what all sets have in common, until it says false.
pub(super) fn intersect<'a>(
    operands: &[Option<&'a Set>],
    mut visit: impl FnMut(Value<'a>) -> bool,
) {
    candidates(operands).all(|(member, is_common)| !is_common || visit(member));
}

/// Calls `visit` with what is in the first set and in no other, until it says false.
pub(super) fn subtract<'a>(operands: &[Option<&'a Set>], mut visit: impl FnMut(Value<'a>) -> bool) {
    let Some((Some(first), others)) = operands.split_first() else { return };
    let mut others: Vec<&Set> = others.iter().flatten().copied().collect();
    // The larger a set, the likelier it has the member and ends the search.
    others.sort_by_key(|set| Reverse(set.len()));
    for member in first.iter() {
        if !others.iter().any(|set| set.contains_value(member)) && !visit(member) {
            return;
        }
    }
}

/// Calls `visit` with what is in any of the sets, each member once, until it says false.
pub(super) fn unite<'a>(operands: &[Option<&'a Set>], mut visit: impl FnMut(Value<'a>) -> bool) {
    let sets = || operands.iter().copied().flatten();
    let is_only = sets().count() == 1;
    let largest = if is_only { 0 } else { sets().map(Set::len).max().unwrap_or(0) };
    let mut seen = HashSet::with_capacity_and_hasher(largest, ahash::RandomState::new());
    for member in sets().flat_map(Set::iter) {
        if (is_only || seen.insert(member.canonical())) && !visit(member) {
            return;
        }
    }
}

/// The set of what is in any of the sets.
pub(super) fn united(operands: &[Option<&Set>], limits: &SetLimits) -> Set {
    let sets = || operands.iter().copied().flatten();
    let largest = sets().map(Set::len).max().unwrap_or(0);
    let mut all = Set::new();
    if largest > limits.intset_entries.max(limits.listpack_entries) {
        // It looks for members as fast as `unite` does.
        all.prepare(b"", largest, limits);
        all.reserve(largest);
        sets().flat_map(Set::iter).for_each(|member| {
            all.add_value(member, limits);
        });
    } else {
        unite(operands, |member| {
            all.add_distinct(member, limits);
            true
        });
    }
    all
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&SDIFF, &SINTER, &SUNION];
