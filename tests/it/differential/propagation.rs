//! Compares the commands that both servers propagate to replicas and the AOF for the same random
//! input.
//!
//! The reference's commands are read from its incremental AOF, and the candidate's from DEBUG
//! OPLOG.

use std::fs;

use super::generate::Case;
use super::redis::adapt_payload;
use super::{Mismatch, ServerPair, run_case, run_cases};
use crate::support::{Request, decode};

/// Makes the reference write an AOF that holds only commands and is written before each reply.
const AOF_OPTIONS: &[&str] = &[
    "--appendonly",
    "yes",
    "--appendfsync",
    "no",
    "--aof-use-rdb-preamble",
    "no",
    "--auto-aof-rewrite-percentage",
    "0",
];
const STEPS: usize = 50_000;

/// Allowed difference between expiry times, which each server computes from its own clock.
const EXPIRY_TOLERANCE_MS: u64 = 3_000;
/// The smallest number that is treated as an expiry time.
const EXPIRY_MIN_MS: u64 = 1_000_000_000_000;

#[test]
#[ignore = "needs valkey-server"]
fn propagated_commands_agree_against_reference() {
    let mut offset = 0;
    run_cases(ServerPair::start(AOF_OPTIONS), STEPS, &mut |pair, case| {
        drop((candidate_commands(pair), reference_commands(pair, &mut offset)));
        // A payload that Redis would refuse is propagated in another format. The tests in
        // `persistence::interchange` check that with real replicas.
        let mut case = case.clone();
        case.commands.retain_mut(|command| {
            !command.args.iter().any(|arg| arg.eq_ignore_ascii_case(b"RESTORE"))
                || command.args.iter_mut().all(adapt_payload)
        });
        if case.commands.is_empty() {
            return None;
        }
        // Another test compares the replies.
        run_case(pair, &case);
        difference(&case, &candidate_commands(pair), &reference_commands(pair, &mut offset))
    });
}

/// Returns the commands that the candidate has logged since the previous call.
fn candidate_commands(pair: &ServerPair) -> Vec<Request> {
    pair.candidate.take_oplog()
}

/// Returns the commands in the reference's AOF after `offset` bytes, and advances `offset`.
fn reference_commands(pair: &ServerPair, offset: &mut usize) -> Vec<Request> {
    let entries = fs::read_dir(pair.reference.dir().join("appendonlydir"));
    let files = entries.expect("the reference has an AOF").flatten().map(|file| file.path());
    let mut increments = files.filter(|path| path.to_string_lossy().ends_with(".incr.aof"));
    let stream = fs::read(increments.next().expect("an incremental AOF exists"))
        .expect("the AOF is readable");
    // A restarted server starts a new file.
    let new = stream.get(*offset..).unwrap_or(&stream);
    *offset = stream.len();
    decode(new)
}

/// Cases with stream commands are skipped. Trimming and consumer group reads are propagated in a
/// different but equivalent form than in Valkey.
const STREAM_COMMAND_PREFIX: &[u8] = b"X";

fn difference(case: &Case, ours: &[Request], theirs: &[Request]) -> Option<Mismatch> {
    let is_stream_command =
        |request: &Request| request[0].to_ascii_uppercase().starts_with(STREAM_COMMAND_PREFIX);
    // Valkey omits a BITFIELD that only extends its string; see `findings/`. That can also decide
    // whether a transaction needs MULTI. The replicas of the `redis` module check the result.
    let failing_writes = |requests: &[Request]| {
        requests
            .iter()
            .filter(|it| it[0].eq_ignore_ascii_case(b"BITFIELD") && it.contains(&b"FAIL".to_vec()))
            .count()
    };
    if theirs.iter().chain(ours).any(is_stream_command)
        || failing_writes(ours) > failing_writes(theirs)
    {
        return None;
    }
    let position = (0..ours.len().max(theirs.len())).find(|&position| {
        match (ours.get(position), theirs.get(position)) {
            (Some(ours), Some(theirs)) => !agree(ours, theirs),
            _ => true,
        }
    })?;
    let context = |commands: &[Request]| {
        let first = position.saturating_sub(1).min(commands.len());
        let lines = commands[first..].iter().take(4).map(|command| {
            let args = command.iter().map(|arg| arg.escape_ascii().to_string());
            args.collect::<Vec<_>>().join(" ").chars().take(120).collect::<String>()
        });
        lines.collect::<Vec<_>>().join("; ")
    };
    let index = case.commands.len() - 1;
    Some(Mismatch { index, candidate: context(ours), reference: context(theirs) })
}

/// Compares two commands, ignoring the case of the name and small differences in expiry times.
fn agree(ours: &Request, theirs: &Request) -> bool {
    if theirs[0].eq_ignore_ascii_case(b"HGETDEL") {
        // As in Redis, this becomes HDEL. It names only the fields that existed.
        return ours[0] == b"HDEL"
            && ours[1] == theirs[1]
            && ours[2..].iter().all(|field| theirs[4..].contains(field));
    }
    let expiry_ms = |arg: &[u8]| {
        let number: u64 = std::str::from_utf8(arg).ok()?.parse().ok()?;
        (number >= EXPIRY_MIN_MS).then_some(number)
    };
    ours.len() == theirs.len()
        && ours[0].eq_ignore_ascii_case(&theirs[0])
        && ours[1..].iter().zip(&theirs[1..]).all(|(ours, theirs)| {
            let distance = |(a, b): (u64, u64)| a.abs_diff(b);
            ours == theirs
                || expiry_ms(ours)
                    .zip(expiry_ms(theirs))
                    .is_some_and(|both| distance(both) <= EXPIRY_TOLERANCE_MS)
        })
}
