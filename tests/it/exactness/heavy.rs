//! Expensive commands are atomic, although they run concurrently with other commands.

use std::collections::HashSet;

use rand::Rng;
use rand::rngs::StdRng;

use super::harness::{
    Actor, Call, Command, Round, Verdict, bulk_strings, command, excerpt_around, run_rounds,
};
use crate::support::Reply;

/// Total number of members in both sets. Large enough that commands on the whole sets are
/// offloaded.
const MEMBERS: usize = 24_000;
/// Number of key name pairs. Exactly one key of each pair exists, among many other keys.
const PAIRS: usize = 300;
const KEYS: usize = 24_000;
const CLIENTS: usize = 6;
/// Steps per client in a round.
const STEPS: usize = 60;

const WITH_EXTRA: &str = "redis.call('SADD', 'left', 'extra') \
    return redis.call('SUNIONSTORE', unpack(KEYS)) - redis.call('SREM', 'left', 'extra')";

fn fill(round: &Round<'_>, commands: impl Fn(std::ops::Range<usize>) -> Command + Sync, to: usize) {
    round.run_clients(1, |actor, _| {
        for from in (0..to).step_by(1000) {
            actor.call(commands(from..from + 1000));
        }
    });
}

/// Moves members between the two sets, and computes their union and intersection.
fn move_members(actor: &mut Actor<'_>, rng: &mut StdRng) {
    for _ in actor.steps(STEPS) {
        let command = match rng.random_range(0..12) {
            0 => command!["SUNION", "left", "right"],
            1 => command!["SUNIONSTORE", "both", "left", "right"],
            2 => command!["SINTERCARD", 2, "left", "right"],
            3 => command!["ZUNIONSTORE", "both", 2, "left", "right"],
            4 => command!["DEL", "both"],
            // This transaction and the script below add a member temporarily.
            5 => {
                actor.pipeline(vec![
                    command!["MULTI"],
                    command!["SADD", "left", "extra"],
                    command!["SUNIONSTORE", "both", "left", "right"],
                    command!["SREM", "left", "extra"],
                    command!["EXEC"],
                ]);
                continue;
            }
            6 => command!["EVAL", WITH_EXTRA, 3, "both", "left", "right"],
            _ => {
                let member = rng.random_range(0..MEMBERS).to_string();
                let (from, to) = if rng.random() { ("left", "right") } else { ("right", "left") };
                let moved = vec![
                    command!["SMOVE", from, to, member],
                    command!["EVAL", "return {redis.call('TYPE', 'both').ok}", 0],
                ];
                actor.pipeline(moved);
                continue;
            }
        };
        actor.pipeline(vec![command]);
    }
}

/// Each member is in exactly one of the sets at any time.
#[test]
fn moved_members_are_always_in_exactly_one_set() {
    run_rounds(&[], |round| {
        let fill_set = |range: std::ops::Range<usize>| {
            let set = if range.start < MEMBERS / 2 { "left" } else { "right" };
            let members = range.map(|member| member.to_string());
            ["SADD", set].map(str::to_owned).into_iter().chain(members).collect()
        };
        fill(round, fill_set, MEMBERS);
        let history = round.run_clients(CLIENTS, move_members);
        let mut verdict = Verdict::new("results");
        for call in &history {
            let (found, expected) = match (call.args[0].as_str(), &call.reply) {
                ("SUNION", reply) => (bulk_strings(reply).len(), MEMBERS),
                ("SUNIONSTORE" | "ZUNIONSTORE" | "EVAL", Reply::Int(count)) => {
                    (*count as usize, MEMBERS)
                }
                ("SINTERCARD", Reply::Int(count)) => (*count as usize, 0),
                _ => continue,
            };
            verdict.record((found != expected).then_some(|| {
                let others = ["SMOVE".to_owned()];
                format!(
                    "{found} instead of {expected}\n{}",
                    excerpt_around(&history, call, &others)
                )
            }));
        }
        verdict
    });
}

fn key_name(pair: usize, side: &str) -> String {
    format!("pair:{pair}:{side}")
}

/// Renames keys, with RENAME or with a transaction, and lists them with KEYS.
fn rename_keys(actor: &mut Actor<'_>, rng: &mut StdRng) {
    for step in actor.steps(STEPS) {
        if step % 8 == actor.number {
            actor.call(command!["KEYS", "pair:*"]);
            continue;
        }
        // Each pair is modified by one client only.
        let pair = rng.random_range(0..PAIRS / CLIENTS) * CLIENTS + actor.number;
        let [from, to] = ["a", "b"].map(|side| key_name(pair, side));
        let exists = *actor.call(command!["EXISTS", from]) == Reply::Int(1);
        let (from, to) = if exists { (from, to) } else { (to, from) };
        let commands = match rng.random_range(0..3) {
            0 => vec![command!["RENAME", from, to]],
            1 => vec![
                command!["MULTI"],
                command!["SET", to, "new"],
                command!["DEL", from],
                command!["EXEC"],
            ],
            _ => vec![
                command!["MULTI"],
                command!["DEL", from],
                command!["SET", to, "new"],
                command!["EXEC"],
            ],
        };
        actor.pipeline(commands);
    }
}

/// Returns a description of what is wrong with a KEYS reply, if anything.
fn find_violation(call: &Call) -> Option<String> {
    let found = bulk_strings(&call.reply);
    let names: HashSet<&String> = found.iter().collect();
    let torn = (0..PAIRS).find(|pair| {
        let count = ["a", "b"].iter().filter(|side| names.contains(&key_name(*pair, side))).count();
        count != 1
    });
    match torn {
        Some(pair) => Some(format!("pair {pair} does not have exactly one key")),
        None if found.len() != PAIRS => Some(format!("{} names instead of {PAIRS}", found.len())),
        None => None,
    }
}

/// KEYS returns a point-in-time view of the keyspace.
#[test]
fn keys_lists_a_renamed_key_exactly_once() {
    run_rounds(&[], |round| {
        let fill_keys = |range: std::ops::Range<usize>| {
            let names = range.map(|number| match number {
                0..PAIRS => key_name(number, "a"),
                _ => format!("other:{number}"),
            });
            let pairs = names.flat_map(|name| [name, "old".to_owned()]);
            std::iter::once("MSET".to_owned()).chain(pairs).collect()
        };
        fill(round, fill_keys, KEYS);
        let history = round.run_clients(CLIENTS, rename_keys);
        let mut verdict = Verdict::new("lists");
        for call in history.iter().filter(|call| call.args[0] == "KEYS") {
            let violation = find_violation(call);
            verdict.record(violation.map(|violation| {
                let (history, others) = (&history, ["RENAME", "EXEC"].map(str::to_owned));
                move || format!("{violation}\n{}", excerpt_around(history, call, &others))
            }));
        }
        verdict
    });
}
