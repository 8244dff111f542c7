//! Blocking commands: each pushed element reaches exactly one blocked client, and no client stays
//! blocked while an element is available.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;

use super::harness::{
    Actor, Call, Command, Round, Verdict, bulk_strings, command, excerpt, run_rounds,
};
use crate::support::{Client, Reply, encode};

/// Timeout for clients that are certain to be served. The checks depend only on the order of
/// events, not on durations.
const BLOCK_TIMEOUT: Duration = Duration::from_millis(200);

/// How often a pair of clients passes a token back and forth in a round.
const ROUND_TRIPS: usize = 30;
const PAIRS: usize = 3;
/// Maximum number of times that a client blocks for one token.
const ATTEMPTS_MAX: usize = 100;

/// Number of lists, each with its own blocked clients.
const LISTS: usize = 2;
const WAITER_PAIRS: usize = 24;
/// How often each list is filled in a round.
const FILLS: usize = 30;

const KEYS: usize = 4;
const PRODUCERS: usize = 2;
const CONSUMERS: usize = 5;
/// How often each producer pushes in a round.
const PUSHES: usize = 300;

/// Pushes its second argument to the list that its first argument names.
const PUSH: &str = "return redis.call('rpush', ARGV[1], ARGV[2])";

/// Returns the tokens in a reply, without the key names.
fn tokens(reply: &Reply) -> Vec<String> {
    bulk_strings(reply).into_iter().filter(|text| text.starts_with("token:")).collect()
}

const POP_VARIANTS: usize = 5;

/// Returns one of the commands that block on `key`. All but one of them involve a second key.
fn blocking_pop(variant: usize, key: &str, other: &str, seconds: f64) -> Command {
    match variant {
        0 => command!["BLPOP", key, seconds],
        1 => command!["BRPOP", other, key, seconds],
        2 => command!["BLMOVE", key, format!("moved:{key}"), "LEFT", "RIGHT", seconds],
        3 => command!["BLMPOP", seconds, 2, key, other, "LEFT"],
        _ => command!["BZPOPMIN", format!("z{other}"), format!("z{key}"), seconds],
    }
}

fn push_command(variant: usize, key: &str, token: &str) -> Command {
    match variant {
        4 => command!["ZADD", format!("z{key}"), 1, token],
        _ => command!["RPUSH", key, token],
    }
}

/// Records a violation if `wait` timed out although `push` had completed well before the timeout.
fn check_wait(verdict: &mut Verdict, wait: &Call, push: &Call) {
    let was_available = push.ended < wait.started + BLOCK_TIMEOUT / 2;
    verdict.record((was_available && tokens(&wait.reply).is_empty()).then_some(|| {
        format!(
            "a blocking pop timed out although an element was available\n{}",
            excerpt([push, wait])
        )
    }));
}

/// Pairs of clients pass a token back and forth, so that each blocking pop races with its push.
#[test]
fn push_racing_with_a_blocking_pop_is_not_missed() {
    run_rounds(&[], |round| {
        let history = round.run_clients(2 * PAIRS, |actor, _| {
            let (pair, side) = (actor.number / 2, actor.number % 2);
            let [mine, theirs] = [side, 1 - side].map(|side| format!("court:{pair}:{side}"));
            for round_trip in 0..ROUND_TRIPS {
                let variant = round_trip % POP_VARIANTS;
                let send_token =
                    push_command(variant, &theirs, &format!("token:{pair}:{side}:{round_trip}"));
                if side == 0 {
                    actor.call(send_token.clone());
                }
                let wait = blocking_pop(
                    variant,
                    &mine,
                    &format!("empty:{mine}"),
                    BLOCK_TIMEOUT.as_secs_f64(),
                );
                let was_received =
                    (0..ATTEMPTS_MAX).any(|_| !tokens(actor.call(wait.clone())).is_empty());
                assert!(was_received, "the token for {mine} was lost");
                if side == 1 {
                    actor.call(send_token);
                }
            }
        });
        let is_push = |call: &&Call| ["RPUSH", "ZADD"].contains(&call.args[0].as_str());
        let pushes: HashMap<&str, &Call> = history
            .iter()
            .filter(is_push)
            .map(|call| (call.args.last().unwrap().as_str(), call))
            .collect();
        let mut verdict = Verdict::new("waits");
        for (index, call) in history.iter().enumerate().filter(|(_, call)| !is_push(call)) {
            // A client that times out retries until it receives the token.
            let token = history[index..].iter().find_map(|call| tokens(&call.reply).pop());
            check_wait(
                &mut verdict,
                call,
                pushes[token.expect("every token is received").as_str()],
            );
        }
        verdict
    });
}

/// Many clients block on a list. While enough elements for all are pushed, every second client
/// times out or is unblocked. The clients queued behind them must be served.
#[test]
fn clients_queued_behind_departing_waiters_are_served() {
    let id = |client: &mut Client| client.call(&["CLIENT", "ID"]).to_string().split_off(1);
    run_rounds(&[], |round| {
        let history = round.run_clients(LISTS, |actor, rng| {
            let mut waiters: Vec<[Client; 2]> =
                (0..WAITER_PAIRS).map(|_| [round.server.client(), round.server.client()]).collect();
            let mut unblock_requests = Vec::new();
            for [short_waiter, _] in &mut waiters {
                encode(&mut unblock_requests, &["CLIENT", "UNBLOCK", &id(short_waiter)]);
            }
            let mut unblocker = round.server.client();
            let list = format!("list:{}", actor.number);
            let elements = (0..2 * WAITER_PAIRS).map(|number| format!("token:{number}"));
            let push: Command = command!["RPUSH", list].into_iter().chain(elements).collect();
            let wait = |timeout: Duration| command!["BLPOP", list, timeout.as_secs_f64()];
            for _ in actor.steps(FILLS) {
                let by_unblock: bool = rng.random();
                let short_timeout =
                    if by_unblock { BLOCK_TIMEOUT } else { Duration::from_millis(2) };
                let sent = "the server accepts the request";
                let started = actor.now();
                for [short_waiter, long_waiter] in &mut waiters {
                    short_waiter.send(&wait(short_timeout)).expect(sent);
                    long_waiter.send(&wait(BLOCK_TIMEOUT)).expect(sent);
                }
                // Push the elements at about the time when the other clients leave.
                if by_unblock {
                    std::thread::sleep(Duration::from_micros(rng.random_range(0..500)));
                    unblocker.send_raw(&unblock_requests).expect(sent);
                } else {
                    std::thread::sleep(short_timeout.mul_f64(rng.random_range(0.8..1.5)));
                }
                actor.call(push.clone());
                for [short_waiter, long_waiter] in &mut waiters {
                    let reply = long_waiter.read().expect("every wait ends");
                    actor.record(started, wait(BLOCK_TIMEOUT), reply);
                    short_waiter.read().expect("every wait ends");
                }
                if by_unblock {
                    waiters
                        .iter()
                        .for_each(|_| drop(unblocker.read().expect("the server replies")));
                }
                actor.call(command!["DEL", list]);
            }
        });
        let mut verdict = Verdict::new("waits");
        for calls in history.split_inclusive(|call| call.args[0] == "DEL") {
            let waits = calls.iter().filter(|call| call.args[0] == "BLPOP");
            waits.for_each(|wait| check_wait(&mut verdict, wait, &calls[0]));
        }
        verdict
    });
}

/// Pushes new tokens with a randomly chosen command.
fn produce(actor: &mut Actor<'_>, rng: &mut StdRng, number: usize) {
    let token = |part: usize| format!("token:{}:{number}:{part}", actor.number);
    let (first, second) = (token(0), token(1));
    let mut key = || format!("list:{}", rng.random_range(0..KEYS));
    let (key, other) = (key(), key());
    let commands = match rng.random_range(0..5) {
        0 => vec![command!["RPUSH", key, first, second]],
        1 => vec![command!["LPUSH", key, first], command!["RPUSH", other, second]],
        2 => vec![
            command!["MULTI"],
            command!["RPUSH", key, first],
            command!["RPUSH", other, second],
            command!["EXEC"],
        ],
        3 => vec![command!["EVAL", PUSH, 0, key, first]],
        _ => vec![command!["ZADD", format!("z{key}"), 1, first, 2, second]],
    };
    actor.pipeline(commands);
}

/// State shared by the producers, the consumers and the client that unblocks them.
struct SharedState {
    /// The client IDs of the consumers.
    ids: [AtomicU64; CONSUMERS],
    producers_left: AtomicUsize,
    /// Number of connections that were closed during a pop whose reply would have been the only
    /// record of the element.
    lost: AtomicUsize,
}

/// Pops until the producers have finished. Occasionally disconnects without reading the reply.
fn consume(actor: &mut Actor<'_>, rng: &mut StdRng, id: &AtomicU64, shared: &SharedState) {
    let number_of = |reply: &Reply| match reply {
        Reply::Int(number) => *number as u64,
        _ => 0,
    };
    id.store(number_of(actor.call(command!["CLIENT", "ID"])), Ordering::Relaxed);
    while shared.producers_left.load(Ordering::Relaxed) > 0 {
        let (variant, first) = (rng.random_range(0..POP_VARIANTS), rng.random_range(0..KEYS));
        let second = (first + rng.random_range(1..KEYS)) % KEYS;
        let seconds = f64::from(rng.random_range(1..5)) / 1000.0;
        let [key, other] = [first, second].map(|number| format!("list:{number}"));
        let command = blocking_pop(variant, &key, &other, seconds);
        if rng.random_range(0..16) > 0 {
            actor.call(command);
            continue;
        }
        shared.lost.fetch_add(usize::from(command[0] != "BLMOVE"), Ordering::Relaxed);
        actor.socket.send(&command).expect("the server accepts the request");
        actor.reconnect();
        id.store(number_of(actor.call(command!["CLIENT", "ID"])), Ordering::Relaxed);
    }
}

#[test]
fn pushed_element_is_delivered_exactly_once() {
    run_rounds(&[], |round| {
        let shared = SharedState {
            ids: Default::default(),
            producers_left: PRODUCERS.into(),
            lost: AtomicUsize::new(0),
        };
        let mut history =
            round.run_clients(PRODUCERS + CONSUMERS + 1, |actor, rng| match actor.number {
                number if number < PRODUCERS => {
                    actor.steps(PUSHES).for_each(|number| produce(actor, rng, number));
                    shared.producers_left.fetch_sub(1, Ordering::Relaxed);
                }
                number if number < PRODUCERS + CONSUMERS => {
                    consume(actor, rng, &shared.ids[number - PRODUCERS], &shared);
                }
                _ => {
                    while shared.producers_left.load(Ordering::Relaxed) > 0 {
                        let id = &shared.ids[rng.random_range(0..CONSUMERS)];
                        let mode = if rng.random() { "TIMEOUT" } else { "ERROR" };
                        actor.call(command!["CLIENT", "UNBLOCK", id.load(Ordering::Relaxed), mode]);
                    }
                }
            });
        history.extend(read_remaining(round));
        check_tokens(&history, shared.lost.into_inner())
    });
}

/// Atomically reads all elements that were not popped, including those that were moved.
fn read_remaining(round: &Round<'_>) -> Vec<Call> {
    round.run_clients(1, |actor, _| {
        let mut commands = vec![command!["MULTI"]];
        for number in 0..KEYS {
            commands.push(command!["LRANGE", format!("list:{number}"), 0, -1]);
            commands.push(command!["LRANGE", format!("moved:list:{number}"), 0, -1]);
            commands.push(command!["ZRANGE", format!("zlist:{number}"), 0, -1]);
        }
        commands.push(command!["EXEC"]);
        actor.pipeline(commands);
    })
}

/// Checks that each token is in exactly one reply or still stored. Up to `lost` tokens may be
/// missing, one for each closed connection.
fn check_tokens(history: &[Call], lost: usize) -> Verdict {
    let mut verdict = Verdict::new("tokens");
    let mut found: HashMap<String, Vec<&Call>> = HashMap::new();
    // A moved token is counted in its destination list.
    for call in history.iter().filter(|call| call.args[0] != "BLMOVE") {
        tokens(&call.reply)
            .into_iter()
            .for_each(|token| found.entry(token).or_default().push(call));
    }
    let mut missing = 0;
    for call in history {
        for token in call.args.iter().filter(|word| word.starts_with("token:")) {
            let deliveries = found.get(token).map_or(&[][..], Vec::as_slice);
            missing += usize::from(deliveries.is_empty());
            let is_wrong = deliveries.len() > 1 || missing > lost;
            verdict.record(is_wrong.then_some(|| {
                let moved = history.iter().filter(|call| tokens(&call.reply).contains(token));
                format!(
                    "{token} was delivered {} times; {missing} tokens are missing and {lost} \
                     connections were closed\n{}",
                    deliveries.len(),
                    excerpt(moved.chain([call]))
                )
            }));
        }
    }
    verdict
}
