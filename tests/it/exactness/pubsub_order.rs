//! Every subscriber receives messages and keyspace events in execution order.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use rand::Rng;

use super::harness::{Call, Command, Round, Verdict, command, run_rounds};
use crate::support::{Client, Reply};

const CLIENTS: usize = 6;
/// Enough that every worker has a subscriber.
const SUBSCRIBERS: usize = 4;
/// Steps per client in a round.
const STEPS: usize = 200;
/// Commands per pipeline.
const DEPTH: usize = 4;
/// Number of messages shown before and after a violation.
const CONTEXT_MESSAGES: usize = 3;

const EVENTS: &[&str] = &["--notify-keyspace-events", "KA"];
const FORWARD: &str = "return redis.call(unpack(ARGV))";
const SET_PUBLISH_DEL: &str = "redis.call('set', ARGV[1], 1) redis.call('publish', ARGV[2], ARGV[3]) \
                    return redis.call('del', ARGV[1])";

/// A received message: the channel without its keyspace prefix, and the payload.
type Message = (String, String);

/// A client that is subscribed to channel patterns.
struct Subscriber(Client);

impl Subscriber {
    fn start(round: &Round<'_>, patterns: &[&str]) -> Self {
        let mut socket = round.server.client();
        socket.send(&[&["PSUBSCRIBE"], patterns].concat()).expect("the server accepts the request");
        patterns.iter().for_each(|_| drop(socket.read().expect("each pattern is confirmed")));
        Subscriber(socket)
    }

    /// Reads the next `count` messages, which have already been published.
    fn receive(mut self, count: usize) -> Vec<Message> {
        let text = |part: &Reply| match part {
            Reply::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
            other => panic!("expected a bulk string, got {other}"),
        };
        let message = |number| match self.0.read() {
            Ok(Reply::Array(parts)) => {
                let channel = text(&parts[2]);
                let name = channel.rsplit("__:").next().unwrap_or_default().to_owned();
                (name, text(&parts[3]))
            }
            other => panic!("{number} messages of {count} arrived, then {other:?}"),
        };
        (0..count).map(message).collect()
    }
}

/// Formats the messages around a violation.
fn format_context(received: &[&Message], index: usize) -> String {
    let shown = &received
        [index.saturating_sub(CONTEXT_MESSAGES)..(index + CONTEXT_MESSAGES).min(received.len())];
    shown.iter().map(|(channel, message)| format!("{channel}: {message}\n")).collect()
}

/// Groups messages by the result of `key_fn`, keeping their order.
fn group_by<'t, K: std::hash::Hash + Eq>(
    received: &'t [Message],
    key_fn: impl Fn(&'t Message) -> K,
) -> HashMap<K, Vec<&'t Message>> {
    let mut groups: HashMap<K, Vec<&Message>> = HashMap::new();
    received.iter().for_each(|message| groups.entry(key_fn(message)).or_default().push(message));
    groups
}

/// Checks that every message is the one expected at its position.
fn check_sequence(
    received: &[&Message],
    verdict: &mut Verdict,
    expected: impl Fn(usize) -> String,
) {
    for (index, message) in received.iter().enumerate() {
        let expected_message = expected(index);
        verdict.record((message.1 != expected_message).then_some(|| {
            format!("expected {expected_message} in\n{}", format_context(received, index))
        }));
    }
}

/// Successful SET NX and DEL commands on a key alternate, whichever clients send them.
#[test]
fn keyspace_events_arrive_in_write_order() {
    run_rounds(EVENTS, |round| {
        let subscribers: Vec<_> =
            (0..SUBSCRIBERS).map(|_| Subscriber::start(round, &["__keyspace@0__:*"])).collect();
        let history = round.run_clients(CLIENTS, |actor, rng| {
            for _ in actor.steps(STEPS) {
                let commands = (0..DEPTH).map(|_| {
                    let key = format!("key:{}", rng.random_range(0..3));
                    let change = match rng.random() {
                        true => command!["SET", key, 1, "NX"],
                        false => command!["DEL", key],
                    };
                    match rng.random() {
                        true => change,
                        false => [command!["EVAL", FORWARD, 0], change].concat(),
                    }
                });
                actor.pipeline(commands.collect());
            }
        });
        let changed = |call: &&Call| matches!(call.reply, Reply::Simple(_) | Reply::Int(1));
        let count = history.iter().filter(changed).count();
        let mut verdict = Verdict::new("events");
        for subscriber in subscribers {
            for events in group_by(&subscriber.receive(count), |received| &received.0).values() {
                let expected = |index| if index % 2 == 0 { "set" } else { "del" };
                check_sequence(events, &mut verdict, |index| expected(index).to_owned());
            }
        }
        verdict
    });
}

/// Each client has a key and a channel of the same name. It repeatedly sets the key, publishes a
/// number and deletes the key.
fn check_interleaving(commands: impl Fn(&str, String) -> Vec<Command> + Sync) {
    run_rounds(EVENTS, |round| {
        let patterns = ["__keyspace@0__:*", "teller:*"];
        let subscribers: Vec<_> =
            (0..SUBSCRIBERS).map(|_| Subscriber::start(round, &patterns)).collect();
        let count = AtomicUsize::new(0);
        round.run_clients(CLIENTS, |actor, _| {
            let name = format!("teller:{}", actor.number);
            for number in actor.steps(STEPS) {
                actor.pipeline(commands(&name, number.to_string()));
                count.fetch_add(3, Ordering::Relaxed);
            }
        });
        let count = count.into_inner();
        let mut verdict = Verdict::new("messages and events");
        for subscriber in subscribers {
            let received = subscriber.receive(count);
            for received in group_by(&received, |received| &received.0).values() {
                check_sequence(received, &mut verdict, |index| match index % 3 {
                    0 => "set".to_owned(),
                    1 => (index / 3).to_string(),
                    _ => "del".to_owned(),
                });
            }
        }
        verdict
    });
}

#[test]
fn script_messages_are_ordered_with_keyspace_events() {
    check_interleaving(|name, number| {
        vec![command!["EVAL", SET_PUBLISH_DEL, 0, name, name, number]]
    });
}

#[test]
fn transaction_messages_are_ordered_with_keyspace_events() {
    check_interleaving(|name, number| {
        vec![
            command!["MULTI"],
            command!["SET", name, 1],
            command!["PUBLISH", name, number],
            command!["DEL", name],
            command!["EXEC"],
        ]
    });
}

#[test]
fn pipelined_messages_are_ordered_with_keyspace_events() {
    check_interleaving(|name, number| {
        vec![command!["SET", name, 1], command!["PUBLISH", name, number], command!["DEL", name]]
    });
}

/// Makes all clients publish to the same channels, and returns what each subscriber received.
fn publish_all(round: &Round<'_>) -> Vec<Vec<Message>> {
    let subscribers: Vec<_> =
        (0..SUBSCRIBERS).map(|_| Subscriber::start(round, &["news:*"])).collect();
    let published = round.run_clients(CLIENTS, |actor, rng| {
        for number in actor.steps(STEPS).map(|step| step * DEPTH) {
            let commands = (number..number + DEPTH).map(|number| {
                let channel = format!("news:{}", rng.random_range(0..2));
                command!["PUBLISH", channel, format!("{}:{number:06}", actor.number)]
            });
            actor.pipeline(commands.collect());
        }
    });
    subscribers.into_iter().map(|subscriber| subscriber.receive(published.len())).collect()
}

#[test]
fn all_subscribers_of_a_channel_see_the_same_order() {
    run_rounds(&[], |round| {
        let received = publish_all(round);
        let first = group_by(&received[0], |received| &received.0);
        let mut verdict = Verdict::new("messages");
        for other in &received[1..] {
            for (channel, messages) in group_by(other, |received| &received.0) {
                check_sequence(&messages, &mut verdict, |index| {
                    first[channel]
                        .get(index)
                        .map_or_else(String::new, |(_, message)| message.clone())
                });
            }
        }
        verdict
    });
}

#[test]
fn messages_of_one_publisher_arrive_in_order() {
    run_rounds(&[], |round| {
        let mut verdict = Verdict::new("messages");
        for received in publish_all(round) {
            for (publisher, messages) in group_by(&received, |received| &received.1[..1]) {
                check_sequence(&messages, &mut verdict, |index| format!("{publisher}:{index:06}"));
            }
        }
        verdict
    });
}
