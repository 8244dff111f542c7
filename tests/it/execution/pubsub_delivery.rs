//! Tests that a message reaches the subscriptions that arrived before it, and that messages for
//! many subscribers are sent in batches.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::blocked_clients::read_reply;
use crate::support::commands::{assert_replies, call, info, start, wait_for_blocked};
use crate::support::{Client, Server, wait_until};

/// A subscription that arrives this long before a message is guaranteed to receive it.
const GAP: Duration = Duration::from_millis(1);

/// A subscription, the requests that publish to it, and the last word of the message.
type Case = (&'static str, &'static [&'static str], &'static str);

const CASES: [Case; 7] = [
    ("SUBSCRIBE room", &["PUBLISH room hello"], "hello"),
    ("PSUBSCRIBE ro*", &["PUBLISH room hello"], "hello"),
    ("SSUBSCRIBE room", &["SPUBLISH room hello"], "hello"),
    ("SUBSCRIBE room", &["MULTI", "PUBLISH room hello", "EXEC"], "hello"),
    ("SUBSCRIBE room", &["EVAL \"return redis.call('publish', 'room', 'hello')\" 0"], "hello"),
    ("SUBSCRIBE __keyspace@0__:key", &["SET key 1"], "set"),
    ("SUBSCRIBE __keyevent@0__:set", &["MULTI", "SET key 1", "EXEC"], "key"),
];

fn send(client: &mut Client, lines: &[&str]) {
    let requests: String = lines.iter().map(|line| format!("{line}\r\n")).collect();
    client.send_raw(requests.as_bytes()).expect("the server accepts the requests");
}

fn publish(publisher: &mut Client, lines: &[&str]) {
    send(publisher, lines);
    lines.iter().for_each(|line| assert!(!read_reply(publisher).starts_with('-'), "{line}"));
}

/// Ends the subscriptions of a client. Returns the number of its messages that end with `word`.
fn count_messages(subscriber: &mut Client, word: &str) -> usize {
    send(subscriber, &["RESET"]);
    let replies = std::iter::repeat_with(|| subscriber.read().expect("a reply").to_string());
    let replies = replies.take_while(|reply| reply != "+RESET");
    replies.filter(|reply| reply.ends_with(&format!("\"{word}\"]"))).count()
}

fn enable_events_for(server: &Server, (subscribe, ..): Case) {
    let classes = if subscribe.contains("__key") { "KEA" } else { "" };
    let reply = server.client().call(&["CONFIG", "SET", "notify-keyspace-events", classes]);
    assert_eq!(reply.to_string(), "+OK");
}

/// The worker of the subscriber is still busy when all others have the publishing requests.
fn check_delayed_worker(server: &Server, case @ (subscribe, lines, word): Case) {
    enable_events_for(server, case);
    let [subscriber, publishers @ ..] = &mut [(); 6].map(|()| server.client());
    publishers.iter_mut().for_each(|publisher| _ = call(publisher, "PING"));
    send(subscriber, &[&["COMMAND DOCS"; 6][..], &[subscribe]].concat());
    // A reply of this size is sent while the later requests still have to run.
    subscriber.read().expect("the server replies");
    thread::sleep(GAP);
    publishers.iter_mut().for_each(|publisher| send(publisher, lines));
    for publisher in publishers.iter_mut() {
        lines.iter().for_each(|_| _ = read_reply(publisher));
    }
    assert_eq!(count_messages(subscriber, word), publishers.len(), "{case:?}");
}

/// Regression test: Celery and Django Channels lost messages, because they do not wait for the reply
/// to `SUBSCRIBE`.
#[test]
fn message_does_not_overtake_a_subscription_on_a_delayed_worker() {
    for is_cluster in ["no", "yes"] {
        let server = start(&["--threads", "4", "--cluster-enabled", is_cluster]);
        let member = &mut server.client();
        if is_cluster == "yes" {
            call(member, "CLUSTER ADDSLOTSRANGE 0 16383");
            wait_until("the cluster is up", || call(member, "CLUSTER INFO").contains("state:ok"));
        }
        // The first case has the first subscription in the life of the server.
        check_delayed_worker(&server, CASES[0]);
        call(member, "SUBSCRIBE room");
        CASES.into_iter().for_each(|case| check_delayed_worker(&server, case));
    }
}

/// With more than four workers that have connections, the publishers share their fences.
#[test]
fn shared_fence_waits_for_a_delayed_worker() {
    let server = start(&["--threads", "12", "--connection-migration", "no"]);
    let mut others = [(); 36].map(|()| server.client());
    others.iter_mut().for_each(|client| _ = call(client, "PING"));
    call(&mut others[0], "SUBSCRIBE other");
    CASES.into_iter().for_each(|case| check_delayed_worker(&server, case));
    thread::scope(|scope| {
        for client in &mut others[1..] {
            scope
                .spawn(move || (0..20).for_each(|_| assert_eq!(call(client, "PUBLISH a b"), ":0")));
        }
    });
}

/// A write needs a fence for the class of its own type.
#[test]
fn event_of_a_single_class_does_not_overtake_a_subscription() {
    let server = start(&["--threads", "2", "--notify-keyspace-events", "El"]);
    call(&mut server.client(), "SUBSCRIBE other");
    let [subscriber, publisher] = &mut [(); 2].map(|()| server.client());
    let is_lost = |_: &usize| {
        // This passes a fence, which would be recent enough for a command of another class.
        publish(publisher, &["PUBLISH a b"]);
        send(subscriber, &["SUBSCRIBE __keyevent@0__:lpush"]);
        publish(publisher, &["LPUSH list a"]);
        count_messages(subscriber, "list") == 0
    };
    assert!((0..200).filter(is_lost).count() <= 2);
}

/// Regression test: a worker passed a migrated connection on, or released the fence, before it had read
/// from that connection.
#[test]
fn message_does_not_overtake_a_subscription_that_migrates() {
    let server = start(&["--threads", "4"]);
    call(&mut server.client(), "SUBSCRIBE other");
    let publisher = &mut server.client();
    assert_replies(publisher, &[("DEBUG FAULT-INJECTION 100", "+OK")]);
    for round in 0..15 {
        let subscriber = &mut server.client();
        // The worker is busy with these when the subscription arrives, and then migrates the connection.
        send(subscriber, &["ACL GENPASS"; 500]);
        thread::sleep(GAP * 2);
        send(subscriber, &["SUBSCRIBE room"]);
        thread::sleep(GAP);
        publish(publisher, &["PUBLISH room hello"]);
        assert_eq!(count_messages(subscriber, "hello"), 1, "round {round}");
    }
}

#[test]
fn message_that_directly_follows_a_subscription_is_received_under_load() {
    const JOINS: usize = 30;
    let server = start(&["--threads", "4"]);
    call(&mut server.client(), "SUBSCRIBE other");
    let is_done = AtomicBool::new(false);
    let join = |case @ (subscribe, lines, word): Case| {
        enable_events_for(&server, case);
        let (mut subscriber, mut publisher) = (server.client(), server.client());
        publish(&mut publisher, lines);
        let is_lost = |number: &usize| {
            if number.is_multiple_of(2) {
                // The server may not even have accepted this connection yet.
                subscriber = server.client();
            }
            send(&mut subscriber, &[subscribe]);
            publish(&mut publisher, lines);
            count_messages(&mut subscriber, word) == 0
        };
        (0..JOINS).filter(is_lost).count()
    };
    let lost = thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let client = &mut server.client();
                while !is_done.load(Ordering::Relaxed) {
                    publish(client, &["INCR counter"; 16]);
                }
            });
        }
        let lost = scope.spawn(|| CASES.map(join)).join();
        is_done.store(true, Ordering::Relaxed);
        lost.expect("no panic")
    });
    assert!(lost.iter().sum::<usize>() <= JOINS * CASES.len() / 100, "lost messages: {lost:?}");
}

#[test]
fn message_does_not_overtake_a_subscription_that_takes_several_reads() {
    for threads in ["1", "4"] {
        let server = start(&["--threads", threads]);
        let [mut subscriber, mut publisher] = [(); 2].map(|()| server.client());
        assert_replies(&mut subscriber, &[("PING", "+PONG")]);
        assert_replies(&mut publisher, &[("PING", "+PONG")]);
        let channels: Vec<String> = (0..50).map(|n| format!("{n:01000}")).collect();
        let request = ["SUBSCRIBE"].into_iter().chain(channels.iter().map(String::as_str));
        server.while_stopped(|| {
            subscriber.send(&request.collect::<Vec<_>>()).expect("the socket has room");
            publisher.send(&["PUBLISH", &channels[49], "hello"]).expect("the socket has room");
        });
        assert_eq!(read_reply(&mut publisher), ":1", "{threads} threads");
    }
}

/// Regression test: the fence passed while the connection was suspended, and it then waited forever.
#[test]
fn publish_behind_a_suspended_command_is_not_left_waiting() {
    let server = start(&["--threads", "2"]);
    let client = &mut server.client();
    assert_replies(client, &[("DEBUG FAULT-INJECTION 100", "+OK"), ("SADD set a", ":1")]);
    for _ in 0..20 {
        // A subscription in the same round always makes a publisher wait.
        publish(
            client,
            &["SUNIONSTORE copy set", "PUBLISH room hello", "SUBSCRIBE other", "RESET"],
        );
    }
}

#[test]
fn publisher_does_not_wait_for_a_blocked_or_paused_subscriber() {
    let server = start(&["--threads", "4"]);
    call(&mut server.client(), "SUBSCRIBE other");
    let [mut blocked, mut paused, mut publisher] = [(); 3].map(|()| server.client());
    send(&mut blocked, &["BLPOP queue 0", "SUBSCRIBE room"]);
    wait_for_blocked(&mut publisher, "1");
    // After this, every script passes a fence.
    assert_eq!(call(&mut publisher, "EVAL return(redis.call('PUBLISH','room','a')) 0"), ":0");
    assert_replies(
        &mut publisher,
        &[("PUBLISH room a", ":0"), ("CLIENT PAUSE 600000 WRITE", "+OK")],
    );
    send(&mut paused, &["SET key 1", "SUBSCRIBE room"]);
    wait_for_blocked(&mut publisher, "2");
    // A pause of writes delays PUBLISH too, but not a script that only reads.
    let script = publisher.call(&["EVAL_RO", "return 1", "0"]);
    assert_eq!(script.to_string(), ":1");
}

#[test]
fn publish_uses_up_client_caching() {
    let server = start(&[]);
    let [mut reader, mut writer] = [(); 2].map(|()| server.client());
    call(&mut reader, "HELLO 3");
    publish(
        &mut reader,
        &["CLIENT TRACKING ON OPTOUT", "CLIENT CACHING NO", "PUBLISH a b", "GET key"],
    );
    assert_replies(&mut writer, &[("SET key 1", "+OK")]);
    assert_eq!(call(&mut reader, "PING"), r#">["invalidate", ["key"]]"#);
}

/// Regression test: above 256 subscribers per worker, each message was sent by itself.
#[test]
fn burst_reaches_many_subscribers_in_order_and_in_few_writes() {
    const MESSAGES: usize = 100;
    let server = start(&["--threads", "2"]);
    let subscribe = |number: usize| {
        let mut client = server.client();
        call(&mut client, ["HELLO 2", "HELLO 3"][number % 2]);
        call(&mut client, "SUBSCRIBE news");
        if number.is_multiple_of(3) {
            call(&mut client, "SUBSCRIBE sport");
        }
        client
    };
    let mut subscribers: Vec<Client> = (0..600).map(subscribe).collect();
    let publisher = &mut server.client();
    assert_replies(publisher, &[("CONFIG RESETSTAT", "+OK")]);
    let channel = |number: usize| if number % 10 == 9 { "sport" } else { "news" };
    let lines: Vec<String> = (0..MESSAGES).map(|n| format!("PUBLISH {} {n}", channel(n))).collect();
    publish(publisher, &lines.iter().map(String::as_str).collect::<Vec<_>>());
    for (number, subscriber) in subscribers.iter_mut().enumerate() {
        for n in (0..MESSAGES).filter(|n| number.is_multiple_of(3) || channel(*n) == "news") {
            let expected = format!("[\"message\", \"{}\", \"{n}\"]", channel(n));
            assert_eq!(read_reply(subscriber), format!("{}{expected}", ["", ">"][number % 2]));
        }
    }
    let writes: usize =
        info(publisher, "stats", "total_writes_processed").parse().expect("a count");
    let per_subscriber = writes / subscribers.len();
    assert!((1..MESSAGES / 4).contains(&per_subscriber), "{writes} writes");
}
