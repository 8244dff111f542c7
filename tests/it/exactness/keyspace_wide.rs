//! Keyspace-wide commands and multi-key commands are atomic with respect to each other.

use rand::Rng;
use rand::rngs::StdRng;

use super::harness::{
    Actor, Call, Command, Verdict, command, excerpt_around, run_rounds, with_keys,
};
use crate::support::Reply;

const KEYS: usize = 16;
const CLIENTS: usize = 6;
/// Steps per client in a round.
const STEPS: usize = 300;

fn keys() -> Vec<String> {
    (0..KEYS).map(|number| format!("key:{number}")).collect()
}

/// Returns an MSET that sets all keys to `value`, which must be unique to this command.
fn set_all(keys: &[String], value: &str) -> Command {
    let pairs = keys.iter().flat_map(|key| [key.clone(), value.to_owned()]);
    std::iter::once("MSET".to_owned()).chain(pairs).collect()
}

/// Selects one of two databases, then repeatedly sets all keys, reads all keys or runs one of
/// `others`.
fn run_workload(actor: &mut Actor<'_>, rng: &mut StdRng, keys: &[String], others: &[&str]) {
    actor.call(command!["SELECT", actor.number % 2]);
    for step in actor.steps(STEPS) {
        let command = match rng.random_range(0..8) {
            0..3 => set_all(keys, &format!("{}:{step}", actor.number)),
            3..7 => with_keys("MGET", keys),
            _ => {
                let other = others[rng.random_range(0..others.len())];
                other.split(' ').map(str::to_owned).collect()
            }
        };
        actor.pipeline(vec![command]);
    }
}

/// Checks that every MGET found the same value in all keys, or no keys at all.
fn check_history(history: &[Call]) -> Verdict {
    let mut verdict = Verdict::new("reads");
    for call in history.iter().filter(|call| call.args[0] == "MGET") {
        let Reply::Array(values) = &call.reply else { panic!("expected an array: {call}") };
        let torn = values.iter().any(|value| *value != values[0]);
        verdict.record(torn.then_some(|| {
            let others = ["MSET", "FLUSHALL", "FLUSHDB", "SWAPDB", "DEL"].map(str::to_owned);
            format!("saw a partially executed command\n{}", excerpt_around(history, call, &others))
        }));
    }
    verdict
}

fn check_reads(others: &[&str]) {
    let keys = keys();
    run_rounds(&[], |round| {
        check_history(
            &round.run_clients(CLIENTS, |actor, rng| run_workload(actor, rng, &keys, others)),
        )
    });
}

#[test]
fn flush_is_atomic() {
    check_reads(&["FLUSHALL", "FLUSHALL ASYNC", "FLUSHDB", "FLUSHDB SYNC"]);
}

#[test]
fn swapdb_is_atomic() {
    check_reads(&["SWAPDB 0 1", "SWAPDB 1 0", "FLUSHDB"]);
}

/// All keys are created and deleted together, and one extra key is only renamed.
#[test]
fn dbsize_returns_a_size_that_the_database_had() {
    let keys = keys();
    run_rounds(&[], |round| {
        round.run_clients(1, |actor, _| {
            actor.call(command!["SET", "name:0", 1]);
        });
        let history = round.run_clients(CLIENTS, |actor, _| {
            for step in actor.steps(STEPS) {
                let value = format!("{}:{step}", actor.number);
                actor.pipeline(match actor.number {
                    0 => vec![command![
                        "RENAME",
                        format!("name:{step}"),
                        format!("name:{}", step + 1)
                    ]],
                    1 => vec![set_all(&keys, &value), with_keys("DEL", &keys)],
                    _ => vec![command!["DBSIZE"]],
                });
            }
        });
        let mut verdict = Verdict::new("sizes");
        for call in history.iter().filter(|call| call.args[0] == "DBSIZE") {
            let existed = [1, 1 + KEYS as i64].iter().any(|size| call.reply == Reply::Int(*size));
            verdict.record((!existed).then_some(|| {
                let others = ["MSET", "RENAME", "DEL"].map(str::to_owned);
                format!(
                    "the database never had this size\n{}",
                    excerpt_around(&history, call, &others)
                )
            }));
        }
        verdict
    });
}
