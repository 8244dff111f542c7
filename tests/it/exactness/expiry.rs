//! Keys with the same expiry time expire together, and not early.

use rand::Rng;
use rand::rngs::StdRng;

use super::harness::{Actor, Call, Command, Verdict, command, excerpt, run_rounds, with_keys};
use crate::support::Reply;

const KEYS: usize = 12;
const WRITERS: usize = 2;
const READERS: usize = 3;
/// How often each writer sets its keys in a round.
const WRITES: usize = 40;
/// Maximum number of times that a writer polls for its keys to expire.
const POLLS_MAX: usize = 2000;

/// Converts a TIME reply to milliseconds.
fn time_ms(reply: &Reply) -> u64 {
    let part = |part: &Reply| match part {
        Reply::Bulk(text) => String::from_utf8_lossy(text).parse().unwrap_or(0),
        _ => 0,
    };
    match reply {
        Reply::Array(parts) => part(&parts[0]) * 1000 + part(&parts[1]) / 1000,
        _ => 0,
    }
}

fn writer_keys(writer: usize) -> Vec<String> {
    (0..KEYS).map(|number| format!("key:{writer}:{number}")).collect()
}

/// Returns commands that atomically set all keys, with the expiry time as their value.
fn set_all(rng: &mut StdRng, keys: &[String], expires_at_ms: u64) -> Vec<Command> {
    let all = |command: &dyn Fn(&String) -> Command| keys.iter().map(command).collect::<Vec<_>>();
    let inner = match rng.random_range(0..3) {
        0 => all(&|key| command!["SET", key, expires_at_ms, "PXAT", expires_at_ms]),
        1 => {
            let set = all(&|key| command!["SET", key, expires_at_ms]);
            [set, all(&|key| command!["PEXPIREAT", key, expires_at_ms])].concat()
        }
        _ => {
            let pairs = keys.iter().flat_map(|key| [key.clone(), expires_at_ms.to_string()]);
            let head = command!["MSETEX", KEYS].into_iter().chain(pairs);
            return vec![head.chain(command!["PXAT", expires_at_ms]).collect()];
        }
    };
    [vec![command!["MULTI"]], inner, vec![command!["EXEC"]]].concat()
}

/// Reads the keys between two TIME commands. Returns `true` if any key is missing.
fn read_keys(actor: &mut Actor<'_>, keys: &[String]) -> bool {
    let calls = actor.pipeline(vec![command!["TIME"], with_keys("MGET", keys), command!["TIME"]]);
    matches!(&calls[1].reply, Reply::Array(values) if values.contains(&Reply::NullBulk))
}

fn check_history(history: &[Call]) -> Verdict {
    let mut verdict = Verdict::new("reads");
    // The expiry time of the keys that the current client has set itself.
    let mut own_expiry = None;
    for (index, call) in history.iter().enumerate() {
        if index > 0 && history[index - 1].client != call.client {
            own_expiry = None;
        }
        if let Some(word) = call.args.iter().position(|word| word.starts_with("PX")) {
            own_expiry = Some(call.args[word + 1].parse().expect("a time is a number"));
        }
        let Reply::Array(values) = &call.reply else { continue };
        if call.args[0] != "MGET" {
            continue;
        }
        let (before, after) =
            (time_ms(&history[index - 1].reply), time_ms(&history[index + 1].reply));
        let violation = if values.iter().any(|value| *value != values[0]) {
            Some("only some of the keys have expired")
        } else if let Reply::Bulk(value) = &values[0] {
            let expires_at_ms: u64 = String::from_utf8_lossy(value).parse().expect("a time");
            (before > expires_at_ms).then_some("the keys exist after their expiry time")
        } else {
            let early = own_expiry.is_some_and(|expires_at_ms| after < expires_at_ms);
            early.then_some("the keys expired early")
        };
        verdict.record(violation.map(|violation| {
            move || format!("{violation}\n{}", excerpt(&history[index - 1..=index + 1]))
        }));
    }
    verdict
}

#[test]
fn keys_with_the_same_expiry_expire_together_and_on_time() {
    run_rounds(&[], |round| {
        check_history(&round.run_clients(WRITERS + READERS, |actor, rng| {
            if actor.number >= WRITERS {
                for _ in actor.steps(WRITES * 10) {
                    let writer = rng.random_range(0..WRITERS);
                    read_keys(actor, &writer_keys(writer));
                }
                return;
            }
            let keys = writer_keys(actor.number);
            for _ in actor.steps(WRITES) {
                let expires_at_ms = time_ms(actor.call(command!["TIME"])) + rng.random_range(1..4);
                actor.pipeline(set_all(rng, &keys, expires_at_ms));
                assert!((0..POLLS_MAX).any(|_| read_keys(actor, &keys)), "the keys never expire");
            }
        }))
    });
}
