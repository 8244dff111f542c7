//! AROP, which combines the elements in a range of an array.

use std::cmp::Ordering;
use std::ops::{ControlFlow, RangeInclusive};

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_types::long_double::LongDouble;

use super::value::Array;
use super::{Bounds, END, KEY, READ, START, read_steps, write_optional};
use crate::commands::cost::offload_if_expensive;
use crate::commands::{Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Run};

/// Extended precision is computed in software.
const STEPS_PER_NUMBER: usize = 8;

const INTEGERS_PER_STEP: usize = 6;

static AROP: CommandSpec = CommandSpec {
    name: "arop",
    summary: "Combines or counts the elements in a range of an array.",
    arity: Arity::AtLeast(5),
    args: &[
        KEY,
        START,
        END,
        Arg::one_of(
            "operation",
            &[
                Arg::pure_token("sum", "SUM"),
                Arg::pure_token("min", "MIN"),
                Arg::pure_token("max", "MAX"),
                Arg::pure_token("and", "AND"),
                Arg::pure_token("or", "OR"),
                Arg::pure_token("xor", "XOR"),
                Arg::string("value").token("MATCH"),
                Arg::pure_token("used", "USED"),
            ],
        ),
    ],
    run: Run::OnShard(arop),
    ..READ
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&AROP];

#[derive(Clone, Copy)]
enum Operation<'a> {
    Sum,
    /// The minimum or the maximum: the number that has this order relative to all others.
    Extreme(Ordering),
    Bitwise(fn(i64, i64) -> i64),
    Match(&'a [u8]),
    Used,
}

fn arop(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (Bounds { range, .. }, operation) = (Bounds::parse(args, 2)?, parse_operation(args)?);
    let array = cx.ks.read::<Array>(&cx.ks.key(args.at(1)))?;
    let size = array.map(|array| array.elements.size_of(&range)).unwrap_or_default();
    let steps = match operation {
        Operation::Used => 0,
        Operation::Match(_) => read_steps(size),
        _ => read_steps(size) / INTEGERS_PER_STEP,
    };
    let can_offload = cx.can_offload;
    offload_if_expensive(steps, can_offload)?;
    let for_each = |from: Option<u64>, visit: &mut dyn FnMut(&[u8])| {
        let (Some(array), Some(from)) = (array, from) else { return };
        array.elements.scan(&(from..=*range.end()), false, |_, value| {
            visit(value);
            ControlFlow::Continue(())
        });
    };
    // Numbers other than integers take much longer.
    let check_cost = |rest: Option<u64>| {
        offload_if_expensive(rest.map_or(0, |_| read_steps(size) * STEPS_PER_NUMBER), can_offload)
    };
    match operation {
        Operation::Used => cx.reply.len_int(size.count),
        Operation::Match(expected) => {
            let mut count = 0;
            for_each(Some(*range.start()), &mut |value| count += usize::from(value == expected));
            cx.reply.len_int(count);
        }
        Operation::Bitwise(combine) => {
            let (mut result, rest) = fold_integers(array, &range, |a, b| Some(combine(a, b)));
            check_cost(rest)?;
            for_each(rest, &mut |value| {
                let number = parse_number(value).and_then(LongDouble::truncate);
                result = result.into_iter().chain(number).reduce(combine);
            });
            match result {
                Some(result) => cx.reply.int(result),
                None => cx.reply.null(),
            }
        }
        Operation::Sum | Operation::Extreme(_) => {
            let (integer, rest) = match operation {
                Operation::Extreme(Ordering::Less) => {
                    fold_integers(array, &range, |a, b| Some(a.min(b)))
                }
                Operation::Extreme(_) => fold_integers(array, &range, |a, b| Some(a.max(b))),
                _ => fold_integers(array, &range, i64::checked_add),
            };
            check_cost(rest)?;
            // The inner `None` is NaN, the sum of infinities with opposite signs.
            let mut result = integer.map(|it| Some(LongDouble::from_int(it)));
            for_each(rest, &mut |value| {
                let Some(number) = parse_number(value) else { return };
                result = Some(result.map_or(Some(number), |result| match (result?, operation) {
                    (best, Operation::Extreme(order)) if number.compare(best) != order => {
                        Some(best)
                    }
                    (_, Operation::Extreme(_)) => Some(number),
                    (sum, _) => sum.checked_add(number),
                }));
            });
            let text = result.map(|it| it.map_or("nan".to_owned(), LongDouble::to_general_text));
            write_optional(&mut cx.reply, text.as_ref().map(String::as_bytes));
        }
    }
    Ok(())
}

/// Combines the leading integers in `range`, which need no extended precision. Returns the result,
/// and the index of the first element that is left, if any.
fn fold_integers(
    array: Option<&Array>,
    range: &RangeInclusive<u64>,
    combine: impl Fn(i64, i64) -> Option<i64>,
) -> (Option<i64>, Option<u64>) {
    let (Some(array), mut result) = (array, None) else { return (None, None) };
    let rest = array.elements.scan_values(range, |value| {
        // This is faster than `parse_i64`, and cannot overflow.
        let add_digit =
            |sum: i64, it: &u8| it.is_ascii_digit().then(|| sum * 10 + i64::from(it - b'0'));
        let number = match value {
            [b'0'..=b'9', ..] if value.len() <= 18 => value.iter().try_fold(0, add_digit),
            _ => parse_i64(value),
        };
        let combined = number.and_then(|it| result.map_or(Some(it), |result| combine(result, it)));
        result = combined.or(result);
        combined.is_some()
    });
    (result, rest)
}

fn parse_operation<'a>(args: &Args<'a>) -> Result<Operation<'a>, CommandError> {
    let operation = match &args.at(4).to_ascii_lowercase()[..] {
        b"sum" => Operation::Sum,
        b"min" => Operation::Extreme(Ordering::Less),
        b"max" => Operation::Extreme(Ordering::Greater),
        b"and" => Operation::Bitwise(|a, b| a & b),
        b"or" => Operation::Bitwise(|a, b| a | b),
        b"xor" => Operation::Bitwise(|a, b| a ^ b),
        b"used" => Operation::Used,
        b"match" if args.len() == 6 => return Ok(Operation::Match(args.at(5))),
        b"match" => return Err(CommandError::err("MATCH requires a value argument")),
        _ => return Err(CommandError::err("unknown operation")),
    };
    if args.len() == 5 { Ok(operation) } else { Err(CommandError::WrongArity(AROP.name.into())) }
}

/// Returns `None` for an element that is not a number. The operations skip it.
fn parse_number(text: &[u8]) -> Option<LongDouble> {
    parse_i64(text).map(LongDouble::from_int).or_else(|| LongDouble::parse(text))
}
