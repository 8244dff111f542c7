//! Tests the side effects of key lookups: hit and miss counters, access time and `keymiss` events.
//! All expectations also hold for Valkey 9.1.

use crate::support::{Client, Reply, Server};

fn call(client: &mut Client, line: &str) -> String {
    client.call(&line.split(' ').collect::<Vec<_>>()).to_string()
}

/// Returns `keyspace_hits` and `keyspace_misses`.
fn hits_and_misses(client: &mut Client) -> (u64, u64) {
    let page = match client.call(&["INFO", "stats"]) {
        Reply::Bulk(page) | Reply::Verbatim(page) => String::from_utf8_lossy(&page).into_owned(),
        other => panic!("expected text from INFO, got {other}"),
    };
    let field = |name: &str| {
        let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.and_then(|text| text.trim().parse().ok()).expect("a number")
    };
    (field("keyspace_hits"), field("keyspace_misses"))
}

#[track_caller]
fn check(client: &mut Client, line: &str, hits: u64, misses: u64) {
    let before = hits_and_misses(client);
    call(client, line);
    let after = hits_and_misses(client);
    assert_eq!((after.0 - before.0, after.1 - before.1), (hits, misses), "{line}");
}

#[test]
fn only_reads_count_as_keyspace_hits_and_misses() {
    let server = Server::start_as_valkey(&[]);
    let client = &mut server.client();
    for line in ["SET s text", "SET t text", "HSET h f v"] {
        call(client, line);
    }
    for command in ["TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME", "TYPE", "EXISTS", "TOUCH"] {
        check(client, &format!("{command} s"), 1, 0);
        check(client, &format!("{command} none"), 0, 1);
    }
    for command in ["ENCODING", "REFCOUNT", "IDLETIME", "FREQ"] {
        check(client, &format!("OBJECT {command} s"), 1, 0);
        check(client, &format!("OBJECT {command} none"), 0, 1);
    }
    check(client, "LCS s t", 2, 0);
    check(client, "LCS s none", 1, 1);
    check(client, "HGETEX h FIELDS 1 f", 1, 0);
    check(client, "HGETEX none FIELDS 1 f", 0, 1);
    for change in ["RENAME s r", "RENAME none r", "RENAMENX r t", "MOVE r 1", "MOVE none 1"] {
        check(client, change, 0, 0);
    }
}

fn idle_seconds(client: &mut Client) -> i64 {
    let Reply::Int(seconds) = client.call(&["OBJECT", "IDLETIME", "key"]) else {
        panic!("expected an integer")
    };
    seconds
}

#[test]
fn metadata_reads_keep_the_idle_time_and_touch_always_resets_it() {
    let server = Server::start(&["--enable-debug-command", "yes"]);
    let client = &mut server.client();
    call(client, "SET key value");
    call(client, "DEBUG SLEEP 2.1");
    for line in ["EXISTS key", "TYPE key", "TTL key", "PTTL key", "OBJECT ENCODING key"] {
        call(client, line);
    }
    assert!(idle_seconds(client) >= 2);
    call(client, "CLIENT NO-TOUCH ON");
    call(client, "GET key");
    assert!(idle_seconds(client) >= 2);
    call(client, "TOUCH key");
    assert!(idle_seconds(client) < 2);
}

#[test]
fn keymiss_fires_for_reads_but_not_for_object_rename_or_move() {
    let server = Server::start_as_valkey(&["--notify-keyspace-events", "Em"]);
    let (client, subscriber) = (&mut server.client(), &mut server.client());
    call(subscriber, "PSUBSCRIBE *");
    let lines = [
        "OBJECT ENCODING a",
        "TTL b",
        "RENAME c x",
        "TYPE d",
        "MOVE e 1",
        "LCS f g",
        "EXISTS h",
        "HGETEX i FIELDS 1 f",
    ];
    for line in lines {
        call(client, line);
    }
    for missed in ["b", "d", "f", "g", "h", "i"] {
        let event = subscriber.read().expect("an event").to_string();
        assert!(event.contains("keymiss") && event.contains(&format!("\"{missed}\"")), "{event}");
    }
}
