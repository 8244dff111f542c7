//! A client receives no messages from a channel after unsubscribing, even with concurrent
//! publishers.

use std::sync::atomic::{AtomicUsize, Ordering};

use rand::Rng;
use rand::rngs::StdRng;

use super::harness::{Actor, Call, Verdict, command, excerpt, run_rounds};
use crate::support::Reply;

const PUBLISHERS: usize = 2;
/// Every second subscriber uses RESP3.
const SUBSCRIBERS: usize = 4;
/// How often each subscriber subscribes and unsubscribes in a round.
const CYCLES: usize = 200;
/// Messages per pipeline.
const DEPTH: usize = 8;

/// The names of the commands that subscribe, publish and unsubscribe.
type PubSubCommands = [&'static str; 3];

fn subscribe_and_leave(
    actor: &mut Actor<'_>,
    rng: &mut StdRng,
    names: PubSubCommands,
    number: usize,
) {
    let [subscribe, publish, unsubscribe] = names;
    let channel = format!("news:{}", rng.random_range(0..2));
    let token = format!("{}:{number}", actor.number);
    let mut commands = vec![command![subscribe, channel]];
    if actor.number.is_multiple_of(2) {
        // In RESP2, a subscribed client cannot publish. RESET switches back to RESP2, so repeat
        // HELLO each time.
        commands.insert(0, command!["HELLO", 3]);
        commands.push(command![publish, channel, format!("own:{token}")]);
    }
    commands.push(match unsubscribe {
        "RESET" => command![unsubscribe],
        _ => command![unsubscribe, channel],
    });
    commands.push(command!["PING", token]);
    actor.pipeline_until(&Reply::Bulk(token.into_bytes()), &commands);
}

/// Checks that each client received messages only while subscribed, and that it received its own
/// message.
fn check_history(history: &[Call]) -> Verdict {
    let mut verdict = Verdict::new("subscriptions");
    for call in history.iter().filter(|call| call.args.len() > 3) {
        let Reply::Array(received) = &call.reply else { continue };
        let (mut is_subscribed, mut has_late_message, mut own) = (false, false, 0);
        let token = format!("own:{}", call.args.last().expect("there is a PING"));
        for reply in received {
            let (Reply::Array(parts) | Reply::Push(parts)) = reply else {
                is_subscribed &= !matches!(reply, Reply::Simple(text) if text == b"RESET");
                continue;
            };
            match &parts[0] {
                Reply::Bulk(kind) if kind.ends_with(b"unsubscribe") => is_subscribed = false,
                Reply::Bulk(kind) if kind.ends_with(b"subscribe") => is_subscribed = true,
                _ => has_late_message |= !is_subscribed,
            }
            let is_own = |text: &[u8]| text == token.as_bytes();
            own += usize::from(matches!(parts.last(), Some(Reply::Bulk(text)) if is_own(text)));
        }
        let missed = own != usize::from(call.client % 2 == 0);
        verdict.record((has_late_message || missed).then_some(|| {
            let problem = if has_late_message {
                "received a message while unsubscribed"
            } else {
                "missed its own message"
            };
            format!("a client {problem}\n{}", excerpt([call]))
        }));
    }
    verdict
}

fn check_unsubscribe(names: PubSubCommands) {
    run_rounds(&[], |round| {
        let subscribers_left = AtomicUsize::new(SUBSCRIBERS);
        check_history(&round.run_clients(SUBSCRIBERS + PUBLISHERS, |actor, rng| {
            if actor.number < SUBSCRIBERS {
                actor
                    .steps(CYCLES)
                    .for_each(|number| subscribe_and_leave(actor, rng, names, number));
                subscribers_left.fetch_sub(1, Ordering::Relaxed);
                return;
            }
            while subscribers_left.load(Ordering::Relaxed) > 0 {
                let channel = |number| format!("news:{}", number % 2);
                actor.pipeline(
                    (0..DEPTH).map(|number| command![names[1], channel(number), "x"]).collect(),
                );
            }
        }))
    });
}

#[test]
fn no_message_arrives_after_unsubscribe() {
    check_unsubscribe(["SUBSCRIBE", "PUBLISH", "UNSUBSCRIBE"]);
}

#[test]
fn no_message_arrives_after_punsubscribe() {
    check_unsubscribe(["PSUBSCRIBE", "PUBLISH", "PUNSUBSCRIBE"]);
}

#[test]
fn no_message_arrives_after_sunsubscribe() {
    check_unsubscribe(["SSUBSCRIBE", "SPUBLISH", "SUNSUBSCRIBE"]);
}

#[test]
fn no_message_arrives_after_reset() {
    check_unsubscribe(["SUBSCRIBE", "PUBLISH", "RESET"]);
}
