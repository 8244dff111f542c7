//! A pipeline gets exactly one reply for each command, in order.

use std::collections::HashMap;

use rand::Rng;
use rand::rngs::StdRng;

use super::harness::{Call, Command, Verdict, command, excerpt, run_rounds, with_keys};
use crate::support::Reply;

const CLIENTS: usize = 6;
const PIPELINES: usize = 40;
const DEPTH_MAX: usize = 60;
/// Keys per client. No other client accesses them.
const KEYS: usize = 5;
/// Large enough that some values fill a socket buffer.
const LARGE_VALUE_BYTES: usize = 30_000;

/// Returns a random command. `token` is unique, which makes replies distinguishable.
fn random_command(client: usize, rng: &mut StdRng, token: &str) -> Command {
    let mut keys = (0..KEYS).map(|number| format!("key:{client}:{number}"));
    let key = keys.nth(rng.random_range(0..KEYS)).expect("the index is in range");
    match rng.random_range(0..9) {
        0 => command!["SET", key, token],
        1 => command!["SET", key, token.repeat(LARGE_VALUE_BYTES / token.len())],
        2 | 3 => command!["GET", key],
        4 => with_keys("MGET", &keys.chain([key]).collect::<Vec<_>>()),
        5 => command!["EVAL", "return ARGV[1]", 1, key, token],
        6 => command!["EVAL", "return redis.call('get', ARGV[1])", 0, key],
        7 => command!["BLPOP", format!("never:{key}"), 0.001],
        _ => command!["ECHO", token],
    }
}

fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.as_bytes().to_vec())
}

/// Applies a command to the model `values` and returns the expected reply.
fn expected_reply<'c>(args: &'c [String], values: &mut HashMap<&'c str, &'c str>) -> Reply {
    let value_of =
        |key: &String| values.get(key.as_str()).map_or(Reply::NullBulk, |value| bulk(value));
    match args[0].as_str() {
        "SET" => {
            values.insert(&args[1], &args[2]);
            Reply::Simple(b"OK".to_vec())
        }
        "GET" => value_of(&args[1]),
        "MGET" => Reply::Array(args[1..].iter().map(value_of).collect()),
        "EVAL" if args[2] == "0" => value_of(&args[3]),
        "BLPOP" => Reply::NullArray,
        _ => bulk(&args[args.len() - 1]),
    }
}

fn check_history(history: &[Call]) -> Verdict {
    let mut verdict = Verdict::new("replies");
    let mut values = HashMap::new();
    // The expected reply of EXEC.
    let mut queued: Option<Vec<Reply>> = None;
    for (index, call) in history.iter().enumerate() {
        let expected = match (call.args[0].as_str(), &mut queued) {
            ("MULTI", _) => {
                queued = Some(Vec::new());
                Reply::Simple(b"OK".to_vec())
            }
            ("EXEC", queued) => Reply::Array(queued.take().unwrap_or_default()),
            (_, Some(queued)) => {
                queued.push(expected_reply(&call.args, &mut values));
                Reply::Simple(b"QUEUED".to_vec())
            }
            (_, None) => expected_reply(&call.args, &mut values),
        };
        verdict.record((call.reply != expected).then_some(|| {
            let context = &history[index.saturating_sub(2)..history.len().min(index + 10)];
            format!("expected {expected} for {}\n{}", call.args.join(" "), excerpt(context))
        }));
    }
    verdict
}

#[test]
fn every_pipelined_command_gets_its_own_reply() {
    run_rounds(&[], |round| {
        check_history(&round.run_clients(CLIENTS, |actor, rng| {
            for number in actor.steps(PIPELINES) {
                let depth = rng.random_range(1..DEPTH_MAX);
                let mut commands: Vec<Command> = (0..depth)
                    .map(|index| {
                        random_command(
                            actor.number,
                            rng,
                            &format!("{}:{number}:{index}", actor.number),
                        )
                    })
                    .collect();
                if rng.random() {
                    let multi_index = rng.random_range(0..depth);
                    commands.insert(multi_index, command!["MULTI"]);
                    commands.push(command!["EXEC"]);
                }
                let chunks = rng.random_range(1..4);
                actor.pipeline_in_chunks(chunks, commands);
            }
        }))
    });
}
