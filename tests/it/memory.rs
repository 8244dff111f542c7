//! Memory used by a very large command is released soon afterwards, even if the server is then
//! idle.

use crate::compat_regressions::{assert_replies, call, info};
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
