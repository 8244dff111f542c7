//! Tests the order of Pub/Sub messages and keyspace events, and that none arrive after
//! unsubscribing.
//!
//! Every expectation also holds for Valkey 9.1. To check that, point `TSUBAME_TEST_SERVER` at a
//! wrapper script that drops `--threads` and `--connection-migration`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::support::commands::{assert_replies, call, info};
use crate::support::{Client, Reply, Server, encode, wait_until};

const THREADS: [&str; 3] = ["1", "2", "4"];

fn start(threads: &str, options: &[&str]) -> Server {
    let options: Vec<&str> = ["--threads", threads].iter().chain(options).copied().collect();
    crate::support::commands::start(&options)
}

/// Sends `lines` as one pipeline, then reads as many replies as `expected` has and compares them.
fn assert_pipeline(client: &mut Client, lines: &[&str], expected: &[&str]) {
    let mut requests = Vec::new();
    for line in lines {
        encode(&mut requests, &line.split(' ').collect::<Vec<_>>());
    }
    client.send_raw(&requests).expect("the server accepts the requests");
    let replies: Vec<String> =
        expected.iter().map(|_| client.read().expect("the server replies").to_string()).collect();
    assert_eq!(replies, expected, "{lines:?}");
}

fn resp3_client(server: &Server) -> Client {
    let mut client = server.client();
    client.call(&["HELLO", "3"]);
    client
}

#[test]
fn own_message_arrives_right_after_the_reply() {
    for threads in THREADS {
        let server = start(threads, &["--notify-keyspace-events", "KEA"]);
        let client = &mut resp3_client(&server);
        let message = |text: &str| format!(">[\"message\", \"c\", \"{text}\"]");
        let (subscribed, unsubscribed) =
            (">[\"subscribe\", \"c\", :1]", ">[\"unsubscribe\", \"c\", :0]");
        assert_pipeline(
            client,
            &["SUBSCRIBE c", "PUBLISH c one", "GET k", "PUBLISH c two", "UNSUBSCRIBE c", "PING"],
            &[subscribed, ":1", &message("one"), "_", ":1", &message("two"), unsubscribed, "+PONG"],
        );
        assert_pipeline(
            client,
            &[
                "SUBSCRIBE c",
                "MULTI",
                "PUBLISH c x",
                "UNSUBSCRIBE c",
                "PUBLISH c y",
                "EXEC",
                "PING",
            ],
            &[
                subscribed,
                "+OK",
                "+QUEUED",
                "+QUEUED",
                "+QUEUED",
                &format!("[:1, {unsubscribed}, :0]"),
                &message("x"),
                "+PONG",
            ],
        );
        assert_pipeline(
            client,
            &["SUBSCRIBE c", "CLIENT REPLY OFF", "PUBLISH c off", "GET k", "UNSUBSCRIBE c"],
            &[subscribed, &message("off"), unsubscribed],
        );
        assert_pipeline(client, &["PING", "CLIENT REPLY ON"], &["+OK"]);
        assert_pipeline(
            client,
            &["SUBSCRIBE c", "CLIENT REPLY SKIP", "PUBLISH c skip", "GET k", "PUBLISH c end"],
            &[subscribed, &message("skip"), "_", ":1", &message("end")],
        );
        assert_pipeline(
            client,
            &["PUBLISH c last", "RESET", "PING"],
            &[":1", &message("last"), "+RESET", "+PONG"],
        );
        client.call(&["HELLO", "3"]);
        assert_pipeline(
            client,
            &["SUBSCRIBE __keyevent@0__:set", "SET k v", "GET k", "UNSUBSCRIBE", "DEL k"],
            &[
                ">[\"subscribe\", \"__keyevent@0__:set\", :1]",
                "+OK",
                ">[\"message\", \"__keyevent@0__:set\", \"k\"]",
                "\"v\"",
                ">[\"unsubscribe\", \"__keyevent@0__:set\", :0]",
                ":1",
            ],
        );
    }
}

#[test]
fn script_messages_arrive_in_command_order() {
    const SCRIPT: &str = "redis.call('set', KEYS[1], 1) redis.call('publish', '__keyspace@0__:x', 'm') \
                          redis.call('del', KEYS[1])";
    for threads in THREADS {
        let server =
            start(threads, &["--notify-keyspace-events", "KA", "--busy-reply-threshold", "1"]);
        let (subscriber, client) = (&mut server.client(), &mut server.client());
        subscriber.call(&["PSUBSCRIBE", "__keyspace@0__:*"]);
        let mut next_message = || match subscriber.read().expect("a message comes") {
            Reply::Array(parts) => parts[3].to_string(),
            other => panic!("expected an array, got {other}"),
        };
        let busy = format!("{SCRIPT} for i = 1, 1e6 do end redis.call('set', KEYS[1], 2)");
        for (script, expected) in [
            (SCRIPT, ["set", "m", "del"].as_slice()),
            (&busy[..], ["set", "m", "del", "set"].as_slice()),
        ] {
            client.call(&["EVAL", script, "1", "k"]);
            let received: Vec<String> = expected.iter().map(|_| next_message()).collect();
            assert_eq!(received, expected.iter().map(|e| format!("\"{e}\"")).collect::<Vec<_>>());
        }
        assert_replies(client, &[("MULTI", "+OK"), ("SET k 1", "+QUEUED")]);
        assert_replies(client, &[("PUBLISH __keyspace@0__:x m", "+QUEUED"), ("DEL k", "+QUEUED")]);
        assert_eq!(call(client, "EXEC"), "[+OK, :1, :1]");
        assert_eq!(
            [next_message(), next_message(), next_message()],
            ["\"set\"", "\"m\"", "\"del\""]
        );
    }
}

#[test]
fn blocked_client_gets_transaction_messages_before_its_reply() {
    for threads in THREADS {
        let server = start(threads, &[]);
        let (waiter, client) = (&mut resp3_client(&server), &mut server.client());
        waiter.call(&["SUBSCRIBE", "c"]);
        waiter.send(&["BLPOP", "list", "0"]).expect("the server accepts the request");
        wait_until("the client blocks", || info(client, "clients", "blocked_clients") == "1");
        assert_pipeline(
            client,
            &["MULTI", "PUBLISH c m", "RPUSH list 1", "PUBLISH c n", "EXEC", "PUBLISH c o"],
            &["+OK", "+QUEUED", "+QUEUED", "+QUEUED", "[:1, :1, :1]", ":1"],
        );
        let message = |text: &str| format!(">[\"message\", \"c\", \"{text}\"]");
        assert_pipeline(
            waiter,
            &[],
            &[&message("m"), &message("n"), "[\"list\", \"1\"]", &message("o")],
        );
    }
}

/// Runs `f` while other clients publish `m` to the channel `c`, one request at a time.
fn while_publishing(server: &Server, f: impl FnOnce()) {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for command in ["PUBLISH", "PUBLISH", "SPUBLISH"] {
            let mut publisher = server.client();
            let is_done = &is_done;
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    publisher.call(&[command, "c", "m"]);
                }
            });
        }
        // Stops the publishers even if the test panics.
        struct StopGuard<'a>(&'a AtomicBool);
        impl Drop for StopGuard<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        let _guard = StopGuard(&is_done);
        f();
    });
}

#[test]
#[ignore = "slow"]
fn no_message_follows_the_unsubscribe_confirmation() {
    for threads in THREADS {
        let server = start(threads, &[]);
        let client = &mut server.client();
        assert_replies(client, &[("SET k v", "+OK")]);
        while_publishing(&server, || {
            for round in 0..400 {
                let (subscribe, unsubscribe, last) = match round % 4 {
                    0 => ("SUBSCRIBE", "UNSUBSCRIBE", "[\"unsubscribe\", \"c\", :0]"),
                    1 => ("PSUBSCRIBE", "PUNSUBSCRIBE", "[\"punsubscribe\", \"c\", :0]"),
                    2 => ("SSUBSCRIBE", "SUNSUBSCRIBE", "[\"sunsubscribe\", \"c\", :0]"),
                    _ => ("SUBSCRIBE", "RESET", "+RESET"),
                };
                client.call(&[subscribe, "c"]);
                client.read().expect("there is a message");
                client.send(&[unsubscribe]).expect("the server accepts the request");
                while client.read().expect("there is a confirmation").to_string() != last {}
                assert_eq!(call(client, "GET k"), "\"v\"", "after {unsubscribe}");
            }
        });
    }
}

#[test]
fn all_subscribers_see_the_same_order() {
    const MESSAGES: usize = 1500;
    const PUBLISHERS: usize = 3;
    for threads in THREADS {
        let server = start(threads, &[]);
        let mut subscribers: Vec<Client> = (0..6).map(|_| server.client()).collect();
        for (index, subscriber) in subscribers.iter_mut().enumerate() {
            if index % 2 == 0 {
                subscriber.call(&["SUBSCRIBE", "c0", "c1"]);
                subscriber.read().expect("there are two confirmations");
            } else {
                subscriber.call(&["PSUBSCRIBE", "c*"]);
            }
        }
        let received = thread::scope(|scope| {
            for publisher in 0..PUBLISHERS {
                let mut client = server.client();
                scope.spawn(move || {
                    // Pipelined, so that the publishers keep running concurrently.
                    let mut requests = Vec::new();
                    for message in 0..MESSAGES {
                        let channel = format!("c{}", message % 2);
                        let text = format!("{publisher}:{message}");
                        encode(&mut requests, &["PUBLISH", &channel, &text]);
                    }
                    client.send_raw(&requests).expect("the server accepts the requests");
                    for _ in 0..MESSAGES {
                        assert_eq!(client.read().expect("the server replies"), Reply::Int(6));
                    }
                });
            }
            let receive_all = |mut subscriber: Client| -> Vec<String> {
                let last = |message: Reply| match message {
                    Reply::Array(mut parts) => {
                        parts.pop().expect("a message has parts").to_string()
                    }
                    other => panic!("expected an array, got {other}"),
                };
                (0..MESSAGES * PUBLISHERS)
                    .map(|_| last(subscriber.read().expect("a message comes")))
                    .collect()
            };
            let receivers: Vec<_> = subscribers
                .into_iter()
                .map(|subscriber| scope.spawn(move || receive_all(subscriber)))
                .collect();
            let received = receivers
                .into_iter()
                .map(|thread_handle| thread_handle.join().expect("a subscriber thread panicked"));
            received.collect::<Vec<_>>()
        });
        for other in &received[1..] {
            let differs = received[0].iter().zip(other).position(|(a, b)| a != b);
            assert_eq!(differs, None, "{threads} threads");
        }
    }
}

#[test]
#[ignore = "slow"]
fn keyspace_events_arrive_in_write_order() {
    const ROUNDS: usize = 3000;
    for threads in THREADS {
        let server = start(threads, &["--notify-keyspace-events", "KA"]);
        let subscriber = &mut server.client();
        subscriber.call(&["SUBSCRIBE", "__keyspace@0__:k"]);
        let changes: usize = thread::scope(|scope| {
            let writers: Vec<_> = (0..4)
                .map(|number| {
                    let mut client = server.client();
                    scope.spawn(move || {
                        let args: &[&str] =
                            if number % 2 == 0 { &["SETNX", "k", "v"] } else { &["DEL", "k"] };
                        (0..ROUNDS).filter(|_| client.call(args) == Reply::Int(1)).count()
                    })
                })
                .collect();
            writers
                .into_iter()
                .map(|thread_handle| thread_handle.join().expect("a writer thread panicked"))
                .sum()
        });
        let received: Vec<Reply> =
            (0..changes).map(|_| subscriber.read().expect("an event comes")).collect();
        let is_event =
            |event: &Reply, name: &str| event.to_string().ends_with(&format!("\"{name}\"]"));
        for (index, event) in received.iter().enumerate() {
            let name = if index % 2 == 0 { "set" } else { "del" };
            assert!(is_event(event, name), "{threads} threads: {index} of {changes} is {event}");
        }
    }
}

/// Valkey uses this order for a small number of channels, and small programs such as tests rely on
/// it.
#[test]
fn unsubscribe_all_confirms_in_subscription_order() {
    let server = start("2", &[]);
    let client = &mut resp3_client(&server);
    for command in ["subscribe", "psubscribe", "ssubscribe"] {
        let names = ["m", "c", "x", "a", "q", "b", "k"];
        let confirmation = |command: &str, name: &str, count: usize| {
            format!(">[\"{command}\", \"{name}\", :{count}]")
        };
        let subscribed: Vec<String> =
            (1..).zip(names).map(|(n, name)| confirmation(command, name, n)).collect();
        let unsubscribe_command = command.replace("sub", "unsub");
        let unsubscribed =
            (0..7).rev().zip(names).map(|(n, name)| confirmation(&unsubscribe_command, name, n));
        let expected: Vec<String> = subscribed.into_iter().chain(unsubscribed).collect();
        let expected: Vec<&str> = expected.iter().map(String::as_str).collect();
        assert_pipeline(
            client,
            &[&format!("{command} {}", names.join(" ")), &unsubscribe_command],
            &expected,
        );
    }
}
