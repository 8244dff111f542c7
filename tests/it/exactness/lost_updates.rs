//! Read-modify-write on shared counters: no client overwrites another client's increment.

use std::collections::HashMap;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::harness::{Call, Verdict, bulk_strings, command, excerpt, run_rounds};
use crate::support::Reply;

const COUNTERS: usize = 8;
/// Number of counters that one script increments.
const COUNTERS_PER_SCRIPT: usize = 3;
const CLIENTS: usize = 6;
/// Increments per client in a round.
const INCREMENTS: usize = 400;
/// Scripts per pipeline.
const DEPTH: usize = 4;

/// Writes the key in its first argument, then increments the keys in all other arguments, declared
/// or not. Returns the new values as `name=count`.
const INCREMENT_SCRIPT: &str = "redis.call('set', ARGV[1], 1) local counts = {} \
                     for at = 2, #ARGV do counts[at - 1] = (redis.call('get', ARGV[at]) or 0) + 1 end \
                     for at, count in ipairs(counts) do redis.call('set', ARGV[at + 1], count) \
                     counts[at] = ARGV[at + 1] .. '=' .. count end return counts";

fn random_counters(rng: &mut StdRng, count: usize) -> Vec<String> {
    let all: Vec<String> = (0..COUNTERS).map(|number| format!("counter:{number}")).collect();
    all.choose_multiple(rng, count).cloned().collect()
}

/// Checks that no two clients incremented the same counter to the same value.
fn check_history(history: &[Call]) -> Verdict {
    let mut verdict = Verdict::new("counts");
    let mut counted: HashMap<String, &Call> = HashMap::new();
    for call in history {
        for count in bulk_strings(&call.reply).into_iter().filter(|text| text.contains('=')) {
            let before = counted.insert(count.clone(), call);
            verdict.record(before.map(|before| {
                move || format!("{count} was reached twice\n{}", excerpt([before, call]))
            }));
        }
    }
    verdict
}

/// Increments counters with scripts that declare `declared_keys` of their arguments as keys.
fn check_scripts(declared_keys: usize) {
    run_rounds(&[], |round| {
        check_history(&round.run_clients(CLIENTS, |actor, rng| {
            for number in actor.steps(INCREMENTS / DEPTH) {
                // The server may remember that a script needs undeclared keys, so keep sending new
                // scripts.
                let script = format!("{INCREMENT_SCRIPT} -- {}", number / 8);
                let commands = (0..DEPTH).map(|_| {
                    let own = vec![format!("own:{}", actor.number)];
                    let names = [own, random_counters(rng, COUNTERS_PER_SCRIPT)].concat();
                    [&command!["EVAL", script, declared_keys][..], &names[..declared_keys], &names]
                        .concat()
                });
                actor.pipeline(commands.collect());
            }
        }))
    });
}

#[test]
fn scripts_with_declared_keys_lose_no_update() {
    check_scripts(1 + COUNTERS_PER_SCRIPT);
}

#[test]
fn scripts_with_some_undeclared_keys_lose_no_update() {
    check_scripts(1);
}

#[test]
fn scripts_without_declared_keys_lose_no_update() {
    check_scripts(0);
}

#[test]
fn transactions_with_watch_lose_no_update() {
    run_rounds(&[], |round| {
        check_history(&round.run_clients(CLIENTS, |actor, rng| {
            for _ in actor.steps(INCREMENTS) {
                let counter = random_counters(rng, 1).remove(0);
                let read =
                    actor.pipeline(vec![command!["WATCH", counter], command!["GET", counter]]);
                let count = match &read[1].reply {
                    Reply::Bulk(text) => String::from_utf8_lossy(text).parse().unwrap_or(0),
                    _ => 0,
                };
                actor.pipeline(vec![
                    command!["MULTI"],
                    command!["ECHO", format!("{counter}={}", count + 1)],
                    command!["SET", counter, count + 1],
                    command!["EXEC"],
                ]);
            }
        }))
    });
}
