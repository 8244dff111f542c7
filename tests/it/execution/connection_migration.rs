//! Checks that connections migrate between workers, and that their clients cannot notice it.

use crate::support::commands::{assert_replies, call, wait_for_blocked};
use crate::support::lock_holder::{client_id, read, start_server};
use crate::support::{Client, Server, wait_until};

/// Returns a counter of `INFO threads` for each worker.
pub(super) fn per_worker(client: &mut Client, name: &str) -> Vec<u64> {
    let page = call(client, "INFO threads");
    let number = |rest: &str| rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok();
    let values = page.split(name).skip(1).map(|rest| number(rest).expect("a number"));
    values.collect()
}

fn migrations(client: &mut Client) -> u64 {
    per_worker(client, "migrated_connections=").iter().sum()
}

/// Starts a server on which every active connection migrates after each measurement interval.
fn start_with_forced_migration(options: &[&str]) -> Server {
    let server = start_server("2", &[&["--connection-migration", "yes"], options].concat());
    assert_replies(&mut server.client(), &[("DEBUG FAULT-INJECTION 100", "+OK")]);
    server
}

/// Repeats `step` until `client`, the only active connection, has migrated `count` more times.
fn while_migrating(client: &mut Client, count: u64, mut step: impl FnMut(&mut Client)) {
    let wanted = migrations(client) + count;
    wait_until("the connection migrates", || {
        (0..10).for_each(|_| step(client));
        migrations(client) >= wanted
    });
}

/// Opens connections until each worker has at least three.
fn connect_to_all_workers(server: &Server) -> Vec<Client> {
    let mut clients = vec![server.client()];
    while per_worker(&mut clients[0], ":connections=").iter().any(|count| *count < 3) {
        clients.push(server.client());
    }
    clients
}

#[test]
fn connections_of_a_hot_key_gather_on_one_worker() {
    let server = start_server("2", &[]);
    let mut clients = connect_to_all_workers(&server);
    assert_replies(&mut clients[0], &[("CONFIG SET connection-migration yes", "+OK")]);
    // Many short scripts, so that commands take more time than I/O and none becomes long.
    let script = "return redis.call('incr', KEYS[1])";
    let mut expected = 0;
    wait_until("one worker has all connections", || {
        for client in &mut clients {
            (0..100).for_each(|_| client.send(&["EVAL", script, "1", "hot"]).expect("sent"));
        }
        for client in &mut clients {
            (0..100).for_each(|_| assert!(read(client).starts_with(':')));
            expected += 100;
        }
        per_worker(&mut clients[0], ":connections=").contains(&0)
    });
    assert_eq!(call(&mut clients[0], "GET hot"), format!("\"{expected}\""));
}

#[test]
fn setting_disables_migration() {
    let server = start_with_forced_migration(&["--connection-migration", "no"]);
    let client = &mut server.client();
    // Each sleep ends a measurement interval.
    assert_replies(client, &[("DEBUG SLEEP 0.03", "+OK"); 3]);
    assert_eq!(migrations(client), 0);
    assert_replies(client, &[("CONFIG SET connection-migration yes", "+OK")]);
    while_migrating(client, 1, |_| {});
}

#[test]
fn session_state_survives_migration() {
    let server = start_with_forced_migration(&[]);
    let client = &mut server.client();
    let id = client_id(client);
    assert_replies(client, &[("SELECT 3", "+OK"), ("CLIENT SETNAME n", "+OK"), ("WATCH w", "+OK")]);
    while_migrating(client, 3, |client| assert_eq!(client_id(client), id));
    assert_replies(client, &[("CLIENT GETNAME", "\"n\""), ("MULTI", "+OK"), ("INCR k", "+QUEUED")]);
    let other = &mut server.client();
    assert_replies(other, &[("SELECT 3", "+OK"), ("SET w 1", "+OK")]);
    assert_replies(client, &[("EXEC", "*-1"), ("GET w", "\"1\"")]);
}

#[test]
fn pipelined_requests_run_once_and_in_order() {
    let server = start_with_forced_migration(&[]);
    let (value, mut expected) = ("x".repeat(20_000), 0);
    while_migrating(&mut server.client(), 10, |client| {
        // The large values make requests span several reads.
        for _ in 0..5 {
            client.send(&["SET", "large", &value]).expect("sent");
            client.send(&["INCR", "count"]).expect("sent");
        }
        for _ in 0..5 {
            expected += 1;
            assert_eq!([read(client), read(client)], ["+OK".to_owned(), format!(":{expected}")]);
        }
    });
}

#[test]
fn migrated_client_can_be_served_unblocked_and_killed() {
    let server = start_with_forced_migration(&[]);
    let client = &mut server.client();
    let id = client_id(client);
    while_migrating(client, 1, |_| {});
    let other = &mut server.client();
    for (line, reply, result) in
        [("RPUSH l a", ":1", r#"["l", "a"]"#), (&format!("CLIENT UNBLOCK {id}"), ":1", "*-1")]
    {
        client.send(&["BLPOP", "l", "0"]).expect("sent");
        wait_for_blocked(other, "1");
        assert_eq!(call(other, line), reply);
        assert_eq!(read(client), result);
    }
    assert_eq!(call(other, &format!("CLIENT KILL ID {id}")), ":1");
    assert!(client.read().is_err());
}

#[test]
fn recipients_of_push_messages_get_all_of_them() {
    let server = start_with_forced_migration(&[]);
    let [subscriber, target, tracker, writer] = &mut [(); 4].map(|()| server.client());
    for client in [&mut *subscriber, target] {
        while_migrating(client, 1, |_| {});
        call(client, "HELLO 3");
    }
    call(subscriber, "SUBSCRIBE c");
    let tracking = format!("CLIENT TRACKING ON REDIRECT {}", client_id(target));
    assert_eq!(call(tracker, &tracking), "+OK");
    while_migrating(writer, 5, |writer| {
        call(tracker, "GET k");
        assert_replies(writer, &[("PUBLISH c m", ":1"), ("SET k 1", "+OK")]);
        for (client, expected) in [(&mut *subscriber, "message"), (&mut *target, "invalidate")] {
            assert!(read(client).contains(expected));
            assert_eq!(call(client, "PING"), "+PONG");
        }
    });
}

#[test]
fn subscribers_get_each_message_once_and_in_order_while_they_move() {
    let server = start_with_forced_migration(&[]);
    let mut subscribers: Vec<_> = (0..6).map(|_| server.client()).collect();
    for subscriber in &mut subscribers {
        call(subscriber, "SUBSCRIBE c");
        call(subscriber, "PSUBSCRIBE c*");
    }
    // A monitor stays on its worker, so every migration is that of a subscriber.
    let publisher = &mut server.client();
    assert_replies(publisher, &[("MONITOR", "+OK"), ("RESET", "+RESET")]);
    let mut numbers = 0..0;
    while_migrating(publisher, 100, |publisher| {
        numbers = numbers.end..numbers.end + 20;
        for number in numbers.clone() {
            publisher.send(&["PUBLISH", "c", &number.to_string()]).expect("sent");
        }
        for number in numbers.clone() {
            assert_eq!(read(publisher), ":12");
            for subscriber in &mut subscribers {
                assert_eq!(read(subscriber), format!(r#"["message", "c", "{number}"]"#));
                assert_eq!(read(subscriber), format!(r#"["pmessage", "c*", "c", "{number}"]"#));
            }
        }
    });
    subscribers.iter_mut().for_each(|subscriber| _ = call(subscriber, "UNSUBSCRIBE c"));
    assert_replies(publisher, &[("PUBLISH c m", ":6")]);
}

#[test]
fn invalidation_precedes_the_reply_to_the_writer_while_both_move() {
    let server = start_with_forced_migration(&[]);
    let [reader, writer] = &mut [(); 2].map(|()| server.client());
    call(reader, "HELLO 3");
    assert_replies(reader, &[("CLIENT TRACKING ON", "+OK")]);
    while_migrating(writer, 100, |writer| {
        call(reader, "GET k");
        assert_replies(writer, &[("SET k 1", "+OK")]);
        assert!(reader.has_reply());
        assert!(read(reader).contains("invalidate"));
    });
}
