//! Commands that go through so much that they run beside the others: each is one step all the same.

use std::collections::HashSet;

use rand::Rng;
use rand::rngs::StdRng;

use super::load::{Actor, Call, Command, Round, Verdict, around, check, command, texts};
use crate::support::Reply;

/// Members of both sets together, so many that no command goes through them where others wait.
const MEMBERS: usize = 24_000;
/// Pairs of names of which one is there, beside enough other keys.
const PAIRS: usize = 300;
const KEYS: usize = 24_000;
const CLIENTS: usize = 6;
/// How often each client does something in a round.
const STEPS: usize = 60;

const WITH_EXTRA: &str = "redis.call('SADD', 'left', 'extra') \
    return redis.call('SUNIONSTORE', unpack(KEYS)) - redis.call('SREM', 'left', 'extra')";

fn fill(round: &Round<'_>, commands: impl Fn(std::ops::Range<usize>) -> Command + Sync, to: usize) {
    round.clients(1, |actor, _| {
        for from in (0..to).step_by(1000) {
            actor.call(commands(from..from + 1000));
        }
    });
}

/// Members go from one set to the other, and copies are made of both together.
fn move_members(actor: &mut Actor<'_>, random: &mut StdRng) {
    for _ in actor.steps(STEPS) {
        let command = match random.random_range(0..12) {
            0 => command!["SUNION", "left", "right"],
            1 => command!["SUNIONSTORE", "both", "left", "right"],
            2 => command!["SINTERCARD", 2, "left", "right"],
            3 => command!["ZUNIONSTORE", "both", 2, "left", "right"],
            4 => command!["DEL", "both"],
            // In the middle of these there is a member too many.
            5 => {
                actor.go(vec![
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
                let member = random.random_range(0..MEMBERS).to_string();
                let (from, to) =
                    if random.random() { ("left", "right") } else { ("right", "left") };
                let moved = vec![
                    command!["SMOVE", from, to, member],
                    command!["EVAL", "return {redis.call('TYPE', 'both').ok}", 0],
                ];
                actor.go(moved);
                continue;
            }
        };
        actor.go(vec![command]);
    }
}

/// Each member is in one of the sets at any time.
#[test]
fn members_on_their_way_are_in_one_of_the_sets() {
    check(&[], |round| {
        let fill_set = |range: std::ops::Range<usize>| {
            let set = if range.start < MEMBERS / 2 { "left" } else { "right" };
            let members = range.map(|member| member.to_string());
            ["SADD", set].map(str::to_owned).into_iter().chain(members).collect()
        };
        fill(round, fill_set, MEMBERS);
        let history = round.clients(CLIENTS, move_members);
        let mut verdict = Verdict::on("results");
        for call in &history {
            let (found, expected) = match (call.words[0].as_str(), &call.reply) {
                ("SUNION", reply) => (texts(reply).len(), MEMBERS),
                ("SUNIONSTORE" | "ZUNIONSTORE" | "EVAL", Reply::Int(count)) => {
                    (*count as usize, MEMBERS)
                }
                ("SINTERCARD", Reply::Int(count)) => (*count as usize, 0),
                _ => continue,
            };
            verdict.look((found != expected).then_some(|| {
                let others = ["SMOVE".to_owned()];
                format!("{found} instead of {expected}\n{}", around(&history, call, &others))
            }));
        }
        verdict
    });
}

fn name(pair: usize, side: &str) -> String {
    format!("pair:{pair}:{side}")
}

/// Names change, by one command or by several of a transaction, and are listed.
fn change_names(actor: &mut Actor<'_>, random: &mut StdRng) {
    for step in actor.steps(STEPS) {
        if step % 8 == actor.number {
            actor.call(command!["KEYS", "pair:*"]);
            continue;
        }
        // Each pair has one client that changes it.
        let pair = random.random_range(0..PAIRS / CLIENTS) * CLIENTS + actor.number;
        let [from, to] = ["a", "b"].map(|side| name(pair, side));
        let is_there = *actor.call(command!["EXISTS", from]) == Reply::Int(1);
        let (from, to) = if is_there { (from, to) } else { (to, from) };
        let commands = match random.random_range(0..3) {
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
        actor.go(commands);
    }
}

/// What is wrong with a list of names.
fn fault_of(call: &Call) -> Option<String> {
    let found = texts(&call.reply);
    let names: HashSet<&String> = found.iter().collect();
    let torn = (0..PAIRS).find(|pair| {
        let count = ["a", "b"].iter().filter(|side| names.contains(&name(*pair, side))).count();
        count != 1
    });
    match torn {
        Some(pair) => Some(format!("pair {pair} is torn")),
        None if found.len() != PAIRS => Some(format!("{} names instead of {PAIRS}", found.len())),
        None => None,
    }
}

/// A list of all names is one of names that were there at one moment.
#[test]
fn no_name_is_listed_twice_or_missing_while_it_changes() {
    check(&[], |round| {
        let fill_keys = |range: std::ops::Range<usize>| {
            let names = range.map(|number| match number {
                0..PAIRS => name(number, "a"),
                _ => format!("other:{number}"),
            });
            let pairs = names.flat_map(|name| [name, "old".to_owned()]);
            std::iter::once("MSET".to_owned()).chain(pairs).collect()
        };
        fill(round, fill_keys, KEYS);
        let history = round.clients(CLIENTS, change_names);
        let mut verdict = Verdict::on("lists");
        for call in history.iter().filter(|call| call.words[0] == "KEYS") {
            let fault = fault_of(call);
            verdict.look(fault.map(|fault| {
                let (history, others) = (&history, ["RENAME", "EXEC"].map(str::to_owned));
                move || format!("{fault}\n{}", around(history, call, &others))
            }));
        }
        verdict
    });
}
