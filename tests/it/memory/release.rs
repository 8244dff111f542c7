//! Memory used by a very large command is released soon afterwards, even if the server is then
//! idle.

use crate::memory::many_databases::pipeline;
use crate::support::commands::{assert_replies, call, info, wait_for_blocked};
use crate::support::{Client, Server, wait_until};

/// Allowance for small allocations that remain.
const SLACK_BYTES: u64 = 1 << 20;

pub(crate) fn used_memory(client: &mut Client) -> u64 {
    info(client, "memory", "used_memory").parse().expect("a number")
}

/// Runs `work`, which must use far more memory than the slack, and waits until that memory is
/// released.
fn assert_memory_is_released(server: &Server, description: &str, work: impl FnOnce(&mut Client)) {
    let watcher = &mut server.client();
    let before = used_memory(watcher);
    let client = &mut server.client();
    work(client);
    wait_until(description, || used_memory(watcher) < before + SLACK_BYTES);
}

/// Returns a command with 50,000 distinct keys, each followed by `value` if one is given.
fn huge_command(name: &str, value: Option<&str>) -> Vec<String> {
    let keys = (0..50_000).map(|n| format!("key:{n}"));
    let args = keys.flat_map(|key| [Some(key), value.map(str::to_owned)]).flatten();
    [name.to_owned()].into_iter().chain(args).collect()
}

#[test]
fn worker_buffers_shrink_after_a_huge_command() {
    let server = Server::start(&["--threads", "1", "--notify-keyspace-events", "KEA"]);
    assert_memory_is_released(
        &server,
        "memory is released after a DEL of missing keys",
        |client| {
            assert_eq!(client.call(&huge_command("DEL", None)).to_string(), ":0");
        },
    );
    assert_memory_is_released(&server, "memory is released after MSET and UNLINK", |client| {
        assert_eq!(client.call(&huge_command("MSET", Some("x"))).to_string(), "+OK");
        assert_eq!(client.call(&huge_command("UNLINK", None)).to_string(), ":50000");
    });
    assert_memory_is_released(&server, "memory is released after a transaction", |client| {
        client.send_raw(b"MULTI\r\n").expect("the server accepts the request");
        client.send_raw(&b"SETRANGE big 4000000 x\r\nGET big\r\nDEL big\r\n".repeat(3)).unwrap();
        client.send_raw(b"EXEC\r\n").expect("the server accepts the request");
        (0..11).for_each(|_| drop(client.read().expect("the server replies")));
    });
}

#[test]
fn script_memory_is_released_without_another_script() {
    let server = Server::start(&["--threads", "1"]);
    assert_replies(&mut server.client(), &[("EVAL return(1) 0", ":1")]);
    assert_memory_is_released(&server, "a big table is collected", |client| {
        let script = "local t = {} for i = 1, 100000 do t[i] = i .. 'x' end return #t";
        assert_eq!(client.call(&["EVAL", script, "0"]).to_string(), ":100000");
    });
    assert_memory_is_released(&server, "the reply buffer shrinks", |client| {
        assert_replies(client, &[("SETRANGE big 8000000 x", ":8000001")]);
        let script = "return #redis.call('get', KEYS[1])";
        assert_eq!(client.call(&["EVAL", script, "1", "big"]).to_string(), ":8000001");
        assert_replies(client, &[("DEL big", ":1")]);
    });
}

#[test]
fn flushed_server_accepts_writes_under_maxmemory() {
    let server = Server::start(&["--threads", "1"]);
    let client = &mut server.client();
    assert_eq!(client.call(&huge_command("MSET", Some("x"))).to_string(), "+OK");
    assert_replies(client, &[("FLUSHALL", "+OK")]);
    // The limit is slightly above the memory use of an empty server of this build.
    let limit = Server::start(&["--threads", "1"]);
    let limit = used_memory(&mut limit.client()) + 2 * SLACK_BYTES;
    assert_eq!(call(client, &format!("CONFIG SET maxmemory {limit}")), "+OK");
    wait_until("a write is accepted", || call(client, "SET a 1") == "+OK");
}

/// Two threads have 1,024 shards, each with its own registrations.
const TWO_THREADS: [&str; 2] = ["--threads", "2"];

#[test]
fn disconnected_blocked_clients_leave_no_memory() {
    let server = Server::start(&TWO_THREADS);
    for timeout in ["0", "100000"] {
        assert_memory_is_released(&server, "the waits are freed", |watcher| {
            let queues = (0..300).map(|n| format!("queue:{n}"));
            let command: Vec<String> =
                ["BRPOP".to_owned()].into_iter().chain(queues).chain([timeout.into()]).collect();
            let mut clients: Vec<Client> = (0..100).map(|_| server.client()).collect();
            clients.iter_mut().for_each(|client| client.send(&command).expect("connected"));
            wait_for_blocked(watcher, "100");
        });
    }
}

#[test]
fn disconnected_watchers_and_subscribers_leave_no_memory() {
    let server = Server::start(&TWO_THREADS);
    for (name, replies) in
        [("WATCH", 1), ("SUBSCRIBE", 50_000), ("PSUBSCRIBE", 50_000), ("SSUBSCRIBE", 50_000)]
    {
        assert_memory_is_released(&server, name, |_| {
            let mut client = server.client();
            client.send(&huge_command(name, None)).expect("the server accepts the request");
            (0..replies).for_each(|_| drop(client.read().expect("the server replies")));
        });
    }
}

#[test]
fn keys_tracked_for_a_disconnected_client_are_removed() {
    let server = Server::start(&TWO_THREADS);
    let (mut staying, mut leaving) = (server.client(), server.client());
    for (client, keys) in [(&mut staying, 100), (&mut leaving, 2000)] {
        call(client, "HELLO 3");
        assert_replies(client, &[("CLIENT TRACKING ON", "+OK")]);
        pipeline(client, (0..keys).map(|n| format!("GET key:{n}")));
    }
    let watcher = &mut server.client();
    assert_eq!(info(watcher, "stats", "tracking_total_items"), "2100");
    drop(leaving);
    wait_until("the records are removed", || {
        info(watcher, "stats", "tracking_total_items") == "100"
    });
    assert_eq!(info(watcher, "stats", "tracking_total_keys"), "100");
    assert_replies(watcher, &[("SET key:7 v", "+OK")]);
    let push = staying.read().expect("the server sends an invalidation").to_string();
    assert!(push.contains("key:7"), "{push}");
}

#[test]
#[ignore = "slow"]
fn served_waits_leave_no_timers() {
    const WAITS: u64 = 15_000;
    /// The size of a timer is 24 bytes.
    const LEAK_BYTES_MIN: u64 = WAITS * 24;
    let server = Server::start(&["--threads", "1"]);
    let (mut first, mut second) = (server.client(), server.client());
    // The clients serve each other. Each blocks directly after its push, so every pop blocks.
    let mut exchange = |rounds: u64| {
        for _ in 0..rounds / 100 {
            let requests = [
                "LPUSH a x\r\nBRPOP b 100000\r\n".repeat(100),
                "BRPOP a 100000\r\nLPUSH b x\r\n".repeat(100),
            ];
            first.send_raw(requests[0].as_bytes()).expect("the server accepts the requests");
            second.send_raw(requests[1].as_bytes()).expect("the server accepts the requests");
            for client in [&mut first, &mut second] {
                (0..200).for_each(|_| drop(client.read().expect("the server replies")));
            }
        }
    };
    exchange(500);
    let (watcher, mut waiting) = (&mut server.client(), server.client());
    waiting.send(&["BRPOP", "other", "1"]).expect("the server accepts the request");
    let before = used_memory(watcher);
    exchange(WAITS);
    waiting.read().expect("a wait still times out after the timers are rebuilt");
    wait_until("the timers are freed", || used_memory(watcher) < before + LEAK_BYTES_MIN * 3 / 4);
}
