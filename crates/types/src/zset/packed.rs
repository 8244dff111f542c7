//! Small sorted sets: a sorted listpack of alternating members and scores.
//!
//! As in Redis and Valkey, an integral score is stored as an integer, and any other as the text
//! from [`format_double`]. This turns -0 into 0.

use std::ops::Range;

use super::super::double::{as_integer, format_double};
use super::super::listpack::{Builder, Listpack, Value};
use super::score::order_key;

/// Decodes the listpack entry that follows a member.
pub(super) fn decode_score(value: Value<'_>) -> f64 {
    match value {
        Value::Int(int) => int as f64,
        // Only external data can be invalid. Sort it first instead of failing.
        Value::Str(text) => std::str::from_utf8(text)
            .ok()
            .and_then(|text| text.parse().ok())
            .filter(|score: &f64| !score.is_nan())
            .unwrap_or(f64::NEG_INFINITY),
    }
}

/// Builds a listpack from sorted entries.
pub(super) fn pack<'a>(entries: impl Iterator<Item = (Value<'a>, f64)>) -> Listpack {
    let mut pack = Builder::new();
    for (member, score) in entries {
        pack.push_value(member);
        match as_integer(score) {
            Some(int) => pack.push_int(int),
            None => pack.push(format_double(score).as_bytes()),
        }
    }
    pack.finish()
}

/// Returns the position and the score of a member.
pub(super) fn find(pack: &Listpack, member: &[u8]) -> Option<(usize, f64)> {
    let pos = pack.find(member, 1)?;
    let score = pack.next(pos).map(|pos| decode_score(pack.at(pos)))?;
    Some((pos, score))
}

/// Returns the number of pairs before the one at `pos`.
pub(super) fn rank_at(pack: &Listpack, pos: usize) -> usize {
    pack.iter_until(pos).count() / 2
}

/// Returns the number of pairs that satisfy `is_before`, which must hold for a prefix of the pairs.
pub(super) fn rank_by(pack: &Listpack, mut is_before: impl FnMut(f64, Value<'_>) -> bool) -> usize {
    pack.pairs().take_while(|&(member, score)| is_before(decode_score(score), member)).count()
}

/// Inserts a new member at its sorted position.
pub(super) fn insert(pack: &mut Listpack, score: f64, member: &[u8]) {
    let key = order_key(score);
    let mut digits = itoa::Buffer::new();
    let mut entries = pack.iter();
    let at = loop {
        let at = entries.offset();
        let (Some(other), Some(other_score)) = (entries.next(), entries.next()) else { break at };
        let other_key = order_key(decode_score(other_score));
        if other_key > key || (other_key == key && other.bytes(&mut digits) > member) {
            break at;
        }
    };
    match as_integer(score) {
        Some(int) => pack.insert_pair(at, member, Value::Int(int)),
        None => pack.insert_pair(at, member, Value::Str(format_double(score).as_bytes())),
    }
}

pub(super) fn remove(pack: &mut Listpack, pos: usize) {
    pack.remove_at(pos, 2);
}

pub(super) fn remove_ranks(pack: &mut Listpack, ranks: Range<usize>) {
    pack.remove_range(2 * ranks.start as isize, 2 * ranks.len());
}
