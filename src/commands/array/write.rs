//! Commands that change the elements at given indexes: ARSET, ARMSET, ARDEL, ARDELRANGE.

use std::ops::RangeInclusive;

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, KeyEvent};

use super::value::Array;
use super::{Bounds, END, INDEX, INDEX_MAX, KEY, START, VALUES, WRITE, parse_index};
use crate::commands::cost::offload_if_expensive;
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, KeyFlags, KeySpec, Run,
};

/// About this many elements share an allocation, which takes one step to free.
const ELEMENTS_PER_LEAF: usize = 8;

static ARSET: CommandSpec = CommandSpec {
    name: "arset",
    event: Some(KeyEvent::Arset),
    summary: "Stores elements at consecutive indexes of an array. Creates the key if needed.",
    arity: Arity::AtLeast(4),
    args: &[KEY, INDEX, VALUES],
    run: Run::OnShard(arset),
    ..WRITE
};

static ARMSET: CommandSpec = CommandSpec {
    name: "armset",
    event: Some(KeyEvent::Armset),
    summary: "Stores elements at several indexes of an array. Creates the key if needed.",
    arity: Arity::AtLeast(4),
    args: &[KEY, Arg::block("data", &[INDEX, Arg::string("value")]).multiple()],
    run: Run::OnShard(armset),
    ..WRITE
};

static ARDEL: CommandSpec = CommandSpec {
    name: "ardel",
    event: Some(KeyEvent::Ardel),
    summary: "Deletes elements of an array. Deletes the key if no element remains.",
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.union(Flags::FAST),
    keys: DELETED_KEY,
    args: &[KEY, INDEX.multiple()],
    run: Run::OnShard(ardel),
    ..WRITE
};

static ARDELRANGE: CommandSpec = CommandSpec {
    name: "ardelrange",
    event: Some(KeyEvent::Ardelrange),
    summary: "Deletes ranges of elements of an array. Deletes the key if no element remains.",
    complexity: "O(R*log(N)+M) for R ranges, N elements and M deleted elements.",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE,
    keys: DELETED_KEY,
    args: &[KEY, Arg::block("range", &[START, END]).multiple()],
    run: Run::OnShard(ardelrange),
    ..WRITE
};

const DELETED_KEY: &[KeySpec] = &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::DELETE))];

pub(super) static COMMANDS: &[&CommandSpec] = &[&ARDEL, &ARDELRANGE, &ARMSET, &ARSET];

fn arset(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (first, values) = (parse_index(args.at(2))?, args.from(3));
    if values.len() as u64 - 1 > INDEX_MAX - first {
        return Err(CommandError::err("array index overflow"));
    }
    store(cx, args, (first..=INDEX_MAX).zip(values.iter()))
}

fn armset(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let parse = |at| Ok((parse_index(args.at(at))?, args.at(at + 1)));
    let elements: Result<Vec<_>, CommandError> = pair_positions(cx, args)?.map(parse).collect();
    store(cx, args, elements?.into_iter())
}

fn ardel(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let indexes = args.from(2);
    let ranges = indexes.iter().map(|text| parse_index(text).map(|index| index..=index));
    remove(cx, args, &ranges.collect::<Result<Vec<_>, _>>()?)
}

fn ardelrange(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let ranges = pair_positions(cx, args)?.map(|at| Bounds::parse(args, at).map(|it| it.range));
    remove(cx, args, &ranges.collect::<Result<Vec<_>, _>>()?)
}

/// Returns the position of each pair of arguments after the key.
fn pair_positions(
    cx: &Cx<'_>,
    args: &Args<'_>,
) -> Result<impl Iterator<Item = usize> + use<>, CommandError> {
    match args.len() % 2 {
        0 => Ok((2..args.len()).step_by(2)),
        _ => Err(CommandError::WrongArity(cx.spec.name.into())),
    }
}

/// Stores the elements, and replies with the number of indexes that were unused.
fn store<'a>(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    elements: impl Iterator<Item = (u64, &'a [u8])>,
) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let (array, mut stored, mut added) = (cx.ks.write_or_create::<Array>(&key)?, 0, 0);
    for (index, value) in elements {
        stored += 1;
        added += usize::from(array.elements.set(index, value));
    }
    cx.ks.record(&key, Change::new(cx.spec.key_event(), stored));
    cx.reply.len_int(added);
    Ok(())
}

fn remove(cx: &mut Cx<'_>, args: &Args<'_>, ranges: &[RangeInclusive<u64>]) -> CommandResult {
    let (key, mut count) = (cx.ks.key(args.at(1)), 0);
    if let Some(Array { elements, .. }) = cx.ks.write(&key)? {
        let long_ranges = ranges.iter().filter(|range| range.start() < range.end());
        let total: usize = long_ranges.map(|range| elements.size_of(range).count).sum();
        offload_if_expensive(total / ELEMENTS_PER_LEAF, cx.can_offload)?;
        count = ranges.iter().map(|range| elements.remove(range)).sum();
        if count > 0 {
            let is_empty = elements.is_empty();
            cx.ks.record(&key, Change::elements(cx.spec.key_event(), count, is_empty));
        }
    }
    cx.reply.len_int(count);
    Ok(())
}
