//! How heavy a command is: whether others would notice that they wait for it.

use super::cx::CommandResult;
use super::error::CommandError;
use crate::keyspace::{KeyRef, Obj};
use crate::sys::fault_injection;
use crate::types::list::List;

/// A command of so many steps takes about a millisecond. To read an element is one.
pub const HEAVY: usize = 20_000;

/// Steps that a search may try before it is weighed by all that it could go through: most end early, and so many
/// take no longer than to start a thread.
pub const TRIED: usize = 1_000;

/// Steps that it takes to make an element of a collection, or to take one out.
pub const MADE: usize = 4;

/// Elements of a list that are passed by in one step.
pub const PASSED: usize = 16;

/// Bytes of a string that are gone through in one step.
pub const BYTES: usize = 512;

/// Called by a command that may take long, before it changes anything, with about how many steps it will take. On
/// `Err` it returns at once: it is heavy, and runs again on a thread of its own, so that nobody waits for it but who
/// wants the same keys.
///
/// `can_wait` is [`super::Cx::can_go_apart`]. It is passed by itself, since the value that is weighed mostly borrows from
/// the context.
#[inline]
pub fn weigh(steps: usize, can_wait: bool) -> CommandResult {
    let is_heavy = can_wait && (steps >= HEAVY || fault_injection::fires());
    if is_heavy { Err(CommandError::Heavy) } else { Ok(()) }
}

/// Steps that it takes to draw some of `len` elements: a negative count is one of draws from all.
pub fn drawn(count: Option<i64>, len: usize) -> usize {
    match count {
        None => 1,
        Some(count @ 0..) => len.min(count as usize),
        Some(count) => count.unsigned_abs() as usize,
    }
}

/// Steps that it takes to copy a value.
pub fn to_copy(found: KeyRef<'_>) -> usize {
    found.obj().map_or(0, Obj::free_effort) * MADE
}

/// Steps that it takes to find the `nth` entry with a value in a list: from its tail if negative, all of them if 0.
pub fn to_find(list: &List, value: &[u8], nth: i64) -> usize {
    let all = list.len() / PASSED;
    let is_near = || !list.positions(value, nth, 1, TRIED * PASSED).is_empty();
    if all >= HEAVY && nth != 0 && is_near() { TRIED } else { all }
}

/// Counts what is `found`, up to `limit`. Unless that is reached soon, it is weighed by the `steps` that all would take.
pub fn count_up_to(
    mut found: impl Iterator<Item = bool>,
    limit: usize,
    steps: usize,
    can_wait: bool,
) -> Result<usize, CommandError> {
    let soon = found.by_ref().take(TRIED).filter(|is| *is).take(limit).count();
    if soon == limit {
        return Ok(soon);
    }
    weigh(steps, can_wait)?;
    Ok(soon + found.filter(|is| *is).take(limit - soon).count())
}
