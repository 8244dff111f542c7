//! Tests of active expiry: keys that no client accesses are deleted, in any database and however
//! their expiry time was set.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::support::commands::{assert_replies, call, info};
use crate::support::{Client, Server, encode, wait_until};

fn start(threads: &str) -> Server {
    let mut options = vec!["--enable-debug-command", "yes"];
    // These tests also run against Valkey, which does not have this option.
    if std::env::var_os("TSUBAME_TEST_SERVER").is_none() {
        options.extend(["--threads", threads]);
    }
    Server::start(&options)
}

/// Waits until `DBSIZE` returns `count`. It includes expired keys that have not been deleted yet.
fn wait_for_keys(client: &mut Client, count: &str) {
    wait_until(&format!("the database has {count} keys"), || call(client, "DBSIZE") == count);
}

#[test]
fn keys_expire_whichever_command_set_their_ttl() {
    for threads in ["1", "2"] {
        let server = start(threads);
        let client = &mut server.client();
        let single_commands =
            ["SET a v PX 20", "MSETEX 1 b v PX 20", "PSETEX c 20 v", "HSETEX h PX 20 FIELDS 1 f v"];
        for line in single_commands {
            call(client, line);
            wait_for_keys(client, ":0");
        }
        // Expiry times that are shortened, or that move with a renamed or copied key or hash.
        let sequence = [
            "SET a v EX 100000",
            "PEXPIRE a 20",
            "SADD b m",
            "EXPIRE b 100000",
            "PEXPIRE b 20",
            "SET c v PX 150",
            "RENAME c d",
            "SET e v PX 150",
            "COPY e f",
            "HSET g f v",
            "HPEXPIRE g 150 FIELDS 1 f",
            "COPY g h",
            "RENAME g i",
            "SET j v EX 100000",
            "GETEX j PX 20",
            "LPUSH k v",
            "SET k v PX 20",
            "SET l v PX 20",
            "APPEND l v",
            "SET stays v",
            "SET later v EX 100000",
            "HSETEX last EX 100000 FIELDS 1 f v",
        ];
        for line in sequence {
            call(client, line);
        }
        wait_for_keys(client, ":3");
        // Expiry still works after the shards have been idle for a while.
        assert_replies(client, &[("SET again v PX 10", "+OK")]);
        wait_for_keys(client, ":3");
        let fields = info(client, "stats", "expired_fields");
        assert_eq!(fields.trim(), "3", "threads {threads}");
    }
}

#[test]
fn keys_expire_in_every_database_and_after_swapdb() {
    let server = start("2");
    let client = &mut server.client();
    for db in ["0", "3", "15"] {
        call(client, &format!("SELECT {db}"));
        for key in 0..50 {
            call(client, &format!("SET {key} v PX {}", 10 + key));
        }
        wait_for_keys(client, ":0");
    }
    // Use transactions, because the clock is frozen inside them.
    let run_transaction = |client: &mut Client, lines: &[&str], replies: &str| {
        assert_replies(client, &[("MULTI", "+OK")]);
        lines.iter().for_each(|line| assert_replies(client, &[(line, "+QUEUED")]));
        assert_replies(client, &[("EXEC", replies)]);
    };
    let swap = ["SET k v PX 30", "SWAPDB 9 14", "DBSIZE", "SWAPDB 5 6", "SELECT 14", "DBSIZE"];
    assert_replies(client, &[("SELECT 9", "+OK")]);
    run_transaction(client, &swap, "[+OK, +OK, :0, +OK, +OK, :1]");
    wait_for_keys(client, ":0");
    run_transaction(
        client,
        &["SET m v PX 30", "MOVE m 7", "SELECT 7", "DBSIZE"],
        "[+OK, :1, +OK, :1]",
    );
    assert_replies(client, &[("TTL nosuch", ":-2")]);
    wait_for_keys(client, ":0");
    assert_replies(client, &[("FLUSHALL", "+OK"), ("SET n v PX 20", "+OK")]);
    wait_for_keys(client, ":0");
}

/// Regression test: each cron tick deleted all keys that it had time for, without serving clients.
#[test]
fn expiry_returns_to_the_event_loop_between_short_slices() {
    if std::env::var_os("TSUBAME_TEST_SERVER").is_some() {
        return;
    }
    const KEYS: u64 = 20_000;
    let server = start("1");
    let client = &mut server.client();
    let stat = |client: &mut Client, field: &str| -> u64 {
        info(client, "stats", field).trim().parse().expect("a number")
    };
    assert_replies(client, &[("DEBUG SET-ACTIVE-EXPIRE 0", "+OK")]);
    let script = format!("for i = 1, {KEYS} do redis.call('SET', i, 'v', 'PX', 1) end");
    client.call(&["EVAL", &script, "0"]);
    let rounds = |client: &mut Client| {
        // The iterations of the event loop in which this client was not served.
        stat(client, "eventloop_cycles") as i64 - stat(client, "total_reads_processed") as i64
    };
    let before = rounds(client);
    assert_replies(client, &[("DEBUG SET-ACTIVE-EXPIRE 1", "+OK")]);
    wait_for_keys(client, ":0");
    assert_eq!(stat(client, "expired_keys"), KEYS);
    let slices = rounds(client) - before;
    assert!(slices >= KEYS as i64 / 500, "{slices} slices");
}

#[test]
fn stale_key_percentage_rises_and_decays() {
    let server = start("1");
    let client = &mut server.client();
    let stale = |client: &mut Client, field: &str| -> f64 {
        info(client, "stats", field).trim().parse().expect("a number")
    };
    let (keys, hashes) = ("expired_stale_perc", "expired_keys_with_volatile_items_stale_perc");
    assert_eq!((stale(client, keys), stale(client, hashes)), (0.0, 0.0));
    assert_replies(client, &[("DEBUG SET-ACTIVE-EXPIRE 0", "+OK")]);
    for key in 0..100 {
        call(client, &format!("SET {key} v PX 1"));
        call(client, &format!("HSETEX h{key} PX 1 FIELDS 1 f v"));
    }
    let started = Instant::now();
    assert_replies(client, &[("DEBUG SLEEP 0.01", "+OK"), ("DEBUG SET-ACTIVE-EXPIRE 1", "+OK")]);
    wait_for_keys(client, ":0");
    wait_until("a tick has passed", || stale(client, keys).min(stale(client, hashes)) > 0.0);
    // All keys were stale. Each tick adds up to 5%, and a busy machine needs several ticks.
    let max = 5.0 * (2.0 + started.elapsed().as_secs_f64() * 10.0);
    let (peak, peak_hashes) = (stale(client, keys), stale(client, hashes));
    assert!(0.0 < peak && peak <= max, "{peak}");
    assert!(0.0 < peak_hashes && peak_hashes <= max, "{peak_hashes}");
    wait_until("the percentage decays", || stale(client, keys) < peak / 2.0);
}

/// Regression test: the clock was read once per round, however long the round took.
#[test]
fn ttls_and_timeouts_count_from_the_start_of_their_command() {
    let server = start("1");
    let client = &mut server.client();
    // Both commands are sent in one write, so that both have arrived when the first starts.
    let mut after_slow = |args: &[&str]| {
        let started = SystemTime::now();
        let mut sent = Vec::new();
        encode(&mut sent, &["DEBUG", "SLEEP", "0.3"]);
        encode(&mut sent, args);
        client.send_raw(&sent).unwrap();
        assert_eq!(client.read().unwrap().to_string(), "+OK");
        (started, client.read().unwrap().to_string())
    };
    let script =
        "redis.call('SET', KEYS[1], '', 'PX', 100) return redis.call('PEXPIRETIME', KEYS[1])";
    let (started, expires_at_ms) = after_slow(&["EVAL", script, "1", "k"]);
    let began_ms = started.duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let expires_at_ms: u64 = expires_at_ms[1..].parse().unwrap();
    assert!(
        expires_at_ms >= began_ms + 300 + 100,
        "expires at {expires_at_ms}, started at {began_ms}"
    );

    let (started, popped) = after_slow(&["BLPOP", "list", "0.2"]);
    assert_eq!(popped, "*-1");
    let waited = started.elapsed().unwrap();
    assert!(waited >= Duration::from_millis(495), "{waited:?}");
}

#[test]
fn time_advances_in_a_script_after_the_busy_threshold() {
    let server = Server::start(&["--busy-reply-threshold", "50"]);
    let script = "local from = redis.call('TIME')[1] \
                  repeat until redis.call('TIME')[1] ~= from return 'over'";
    assert_eq!(server.client().call(&["EVAL", script, "0"]).to_string(), "\"over\"");
}
