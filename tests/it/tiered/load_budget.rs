//! Commands that load many cold values stay within the memory limit.

use super::{
    KEYS, MAXMEMORY, VALUE_BYTES, assert_peak_below, call, fill, for_each_key, growth, info, key,
    set_faults, start_demoting_all, start_limited,
};
use crate::support::{Reply, Server, wait_until};

/// Returns a server with [`KEYS`] hashes, each with a long field and the field `short`.
fn start_with_hashes() -> Server {
    let (server, value) = (start_limited("128mb", &[]), "v".repeat(VALUE_BYTES));
    let hset = |number| {
        ["HSET", &key("key", number), "long", &value, "short", "1"].map(String::from).into()
    };
    let replies = for_each_key(&mut server.client(), 0..KEYS, hset);
    assert!(replies.iter().all(|reply| *reply == Reply::Int(2)));
    server
}

fn delete_short_fields(server: &Server) -> Vec<Reply> {
    let hdel = |number| vec!["HDEL".to_owned(), key("key", number), "short".to_owned()];
    for_each_key(&mut server.client(), 0..KEYS, hdel)
}

#[test]
#[ignore = "slow"]
fn deletions_from_cold_values_wait_for_demotion() {
    let server = start_with_hashes();
    assert!(delete_short_fields(&server).iter().all(|reply| *reply == Reply::Int(1)));
    assert_peak_below(&server, 2 * MAXMEMORY);
}

#[test]
fn deletions_from_cold_values_are_refused_while_the_device_fails() {
    let server = start_with_hashes();
    set_faults(&server, "write-error 100");
    let replies = delete_short_fields(&server);
    assert!(replies[KEYS / 2].to_string().starts_with("-OOM"), "{}", replies[KEYS / 2]);
    let client = &mut server.client();
    let cold = key("key", KEYS / 2);
    let mut eval = |script| client.call(&["EVAL", script, "1", &cold]).to_string();
    assert_eq!(eval("return redis.call('HGET', KEYS[1], 'short')"), "\"1\"");
    assert!(eval("return redis.call('HDEL', KEYS[1], 'short')").starts_with("-OOM"));
    assert_eq!(call(client, &format!("DEL {cold}")), ":1");
    let (target, cold) = (Server::start(&[]), key("key", KEYS / 2 + 1));
    assert_eq!(call(client, &format!("MIGRATE 127.0.0.1 {} {cold} 0 60000", target.port)), "+OK");
    assert_peak_below(&server, 2 * MAXMEMORY);
}

#[test]
#[ignore = "slow"]
fn script_that_changes_too_many_cold_values_is_rolled_back() {
    let server = start_with_hashes();
    let client = &mut server.client();
    let script = "for _, key in ipairs(ARGV) do redis.call('HDEL', key, 'short') end";
    let keys = (0..KEYS).map(|number| key("key", number));
    let eval: Vec<_> = ["EVAL", script, "0"].map(String::from).into_iter().chain(keys).collect();
    let reply = client.call(&eval).to_string();
    assert!(reply.contains("exceed 'maxmemory'"), "{reply}");
    assert_eq!(call(client, &format!("HLEN {}", key("key", 0))), ":2");
}

#[test]
fn concurrent_reads_share_one_budget() {
    let server = start_limited("128mb", &[]);
    fill(&server, "key", 0..KEYS, 0);
    // Each command loads 4 MB, and no read completes before all have arrived.
    set_faults(&server, "read-stall 100");
    let keys = (0..500).map(|number| key("key", number));
    let head = ["EVAL_RO", "return #KEYS", "500"].map(String::from);
    let request: Vec<_> = head.into_iter().chain(keys).collect();
    let mut clients: Vec<_> = (0..20).map(|_| server.client()).collect();
    clients.iter_mut().for_each(|client| client.send(&request).expect("sent"));
    wait_until("all commands have arrived", || {
        call(&mut server.client(), "CLIENT LIST").matches("cmd=eval_ro").count() == clients.len()
    });
    // The budget is 16 MiB, and one command may exceed it.
    assert!(info(&server, "tiered_reads") <= 5 * 500);
    set_faults(&server, "");
    clients.iter_mut().for_each(|client| assert_eq!(client.read().unwrap(), Reply::Int(500)));
}

#[test]
fn lengths_and_sizes_of_large_cold_values_need_no_read() {
    let server = start_demoting_all(&[]);
    let (client, long) = (&mut server.client(), "x".repeat(3000));
    let cases = [
        ("SET k $", "STRLEN k", ":3000"),
        ("RPUSH k $ b", "LLEN k", ":2"),
        ("SADD k $ b c", "SCARD k", ":3"),
        ("ZADD k 1 $ 2 b", "ZCARD k", ":2"),
        ("HSET k a $ b c", "HLEN k", ":2"),
        ("XADD k 1 a $", "XLEN k", ":1"),
    ];
    for (create, own, len) in cases {
        call(client, "DEL k");
        call(client, &create.replace('$', &long));
        let reads = growth(&server, ["tiered_reads"], || {
            call(client, "EXPIRE k 9999");
            for (_, line, _) in cases {
                let reply = call(client, line);
                assert!(reply.starts_with(if line == own { len } else { "-WRONGTYPE" }), "{reply}");
            }
            let usage = client.call(&["MEMORY", "USAGE", "k"]);
            assert!(matches!(usage, Reply::Int(3000..9000)), "{create}: {usage}");
        });
        assert_eq!(reads, [0], "{create}");
        assert_eq!(
            growth(&server, ["tiered_reads"], || _ = call(client, "DUMP k")),
            [1],
            "{create}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn cache_keeps_room_for_defragmentation() {
    let server = start_limited("24mb", &["--maxmemory-policy", "allkeys-random"]);
    fill(&server, "key", 0..KEYS * 3, 0);
    let [new, moved] = ["tiered_written_bytes", "tiered_defrag_bytes"].map(|it| info(&server, it));
    assert!(2 * moved < 3 * new, "{moved} bytes moved for {new}");
    let kept = KEYS as u64 * 3 - info(&server, "evicted_keys");
    assert!(kept * VALUE_BYTES as u64 > 16 << 20, "{kept} keys are left");
}
