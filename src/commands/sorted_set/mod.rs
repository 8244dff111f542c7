//! Sorted set commands.

mod add;
mod combine;
mod move_members;
mod pop;
mod random;
mod range;
mod read;
mod remove;
mod scan;

pub(super) use self::add::{Request as AddRequest, add_entries};
pub(super) use self::combine::sorted;
use tsubame_base::Identity;
use tsubame_base::protocol::Reply;
use tsubame_storage::keyspace::FromConfig;
use tsubame_types::double::{format_double, parse_bound};
use tsubame_types::listpack::Value;
use tsubame_types::zset::{LexBound, Limits, ScoreBound};

use super::{CommandError, CommandSpec, Cx};

pub(super) static COMMANDS: &[&[&CommandSpec]] = &[
    add::COMMANDS,
    combine::COMMANDS,
    move_members::COMMANDS,
    pop::COMMANDS,
    random::COMMANDS,
    range::COMMANDS,
    read::COMMANDS,
    remove::COMMANDS,
    scan::COMMANDS,
];

pub(super) fn limits(cx: &Cx<'_>) -> Limits {
    Limits::from_config(&cx.server.config)
}

fn write_score(reply: &mut Reply<'_>, score: f64) {
    reply.double_text(format_double(score).as_bytes());
}

pub(super) fn write_member(reply: &mut Reply<'_>, member: Value<'_>) {
    match member {
        Value::Str(bytes) => reply.bulk(bytes),
        Value::Int(int) => reply.bulk_int(int),
    }
}

/// Writes the array header for `count` members. With scores, the array is flat in RESP2 and
/// contains pairs in RESP3.
fn write_members_header(reply: &mut Reply<'_>, count: usize, with_scores: bool) {
    reply.array(if with_scores && !reply.is_resp3() { count * 2 } else { count });
}

fn write_entry(reply: &mut Reply<'_>, (member, score): (Value<'_>, f64), with_scores: bool) {
    if with_scores && reply.is_resp3() {
        reply.array(2);
    }
    write_member(reply, member);
    if with_scores {
        write_score(reply, score);
    }
}

/// Parses an inclusive (`1.5`) or exclusive (`(1.5`) score bound.
fn parse_score_bound(syntax: Identity, text: &[u8]) -> Option<ScoreBound> {
    let (text, exclusive) = match text {
        [b'(', rest @ ..] => (rest, true),
        _ => (text, false),
    };
    parse_bound(syntax, text).map(|score| ScoreBound { score, exclusive })
}

fn parse_score_range(
    syntax: Identity,
    min: &[u8],
    max: &[u8],
) -> Result<(ScoreBound, ScoreBound), CommandError> {
    parse_score_bound(syntax, min)
        .zip(parse_score_bound(syntax, max))
        .ok_or(CommandError::err("min or max is not a float"))
}

/// Parses `-`, `+`, `[member` or `(member`.
fn parse_lex_bound(text: &[u8]) -> Option<LexBound<'_>> {
    match text {
        // Valkey and Redis ignore everything after a NUL here.
        [b'-'] | [b'-', 0, ..] => Some(LexBound::Min),
        [b'+'] | [b'+', 0, ..] => Some(LexBound::Max),
        [b'[', member @ ..] => Some(LexBound::Inclusive(member)),
        [b'(', member @ ..] => Some(LexBound::Exclusive(member)),
        _ => None,
    }
}

fn parse_lex_range<'a>(
    min: &'a [u8],
    max: &'a [u8],
) -> Result<(LexBound<'a>, LexBound<'a>), CommandError> {
    parse_lex_bound(min)
        .zip(parse_lex_bound(max))
        .ok_or(CommandError::err("min or max not valid string range item"))
}
