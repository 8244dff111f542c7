//! What happens when values cannot move: the device is full, failing or slow, or keys fill the
//! memory.

use super::{
    KEYS, MAXMEMORY, VALUE_BYTES, assert_bounded, assert_values, call, fill, for_each_key, info,
    key, pipeline, run_all, set_faults, start_limited, try_fill, wait_for_info,
};
use crate::cluster::nodes::node_text;
use crate::support::{Client, Reply, Server, wait_until};

const ALLKEYS_LRU: &[&str] = &["--maxmemory-policy", "allkeys-lru"];

/// Writes keys from `first` on until the server replies OOM, and returns the refused one.
pub(super) fn fill_until_oom(server: &Server, first: usize) -> usize {
    let client = &mut server.client();
    let is_refused = |number: &usize| {
        let error = try_fill(client, "key", [*number], 0).err();
        error.inspect(|error| assert!(error.starts_with("-OOM"), "{error}")).is_some()
    };
    (first..KEYS).find(is_refused).expect("a write is refused")
}

pub(super) fn wait_until_writable(server: &Server) {
    wait_for_info(server, "tiered_status", "ok");
    wait_until("a write succeeds", || try_fill(&mut server.client(), "new", 0..1, 0).is_ok());
}

#[test]
fn a_full_device_refuses_writes_until_keys_are_deleted() {
    let server = start_limited("8mb", &[]);
    let client = &mut server.client();
    let keys = fill_until_oom(&server, 0);
    let (used, size) = (info(&server, "tiered_used_bytes"), info(&server, "tiered_size_bytes"));
    assert!(used > size * 3 / 4, "OOM with {used} of {size} bytes in use");
    assert_values(client, "key", 0..keys, 0);
    // No block becomes empty, so the space needs defragmentation.
    let deleted = (0..keys).filter(|number| number % 3 != 0);
    let replies = for_each_key(client, deleted, |number| vec!["DEL".into(), key("key", number)]);
    assert!(replies.iter().all(|reply| *reply == Reply::Int(1)));
    wait_until_writable(&server);
    fill(&server, "new", 0..keys / 2, 0);
    assert_values(client, "key", (0..keys).step_by(3), 0);
    assert_bounded(&server);
}

#[test]
#[ignore = "slow"]
fn a_full_device_causes_eviction() {
    let server = start_limited("8mb", ALLKEYS_LRU);
    fill(&server, "key", 0..KEYS * 3 / 4, 0);
    // Eviction can continue after the last write, and thus between the two commands.
    let kept_keys = || KEYS as u64 * 3 / 4 - info(&server, "evicted_keys");
    wait_until("every key is kept or evicted", || {
        call(&mut server.client(), "DBSIZE") == format!(":{}", kept_keys())
    });
    let kept = kept_keys();
    let kept_bytes = kept * VALUE_BYTES as u64;
    assert!((6 << 20..(8 << 20) + MAXMEMORY).contains(&kept_bytes), "{kept} keys are left");
    assert!(info(&server, "used_memory_peak") < 2 * MAXMEMORY);
}

/// Regression test: the oldest samples had no records, so the device filled up.
#[test]
#[ignore = "slow"]
fn older_resident_keys_do_not_hide_those_on_the_device() {
    let server = start_limited("64mb", &[ALLKEYS_LRU, &["--maxmemory", "32mb"]].concat());
    let (client, value) = (&mut server.client(), "x".repeat(60_000));
    // The clock of LRU counts seconds.
    run_all(client, &["DEBUG POPULATE 100000 small 4", "DEBUG SLEEP 1"]);
    for number in 0..2200 {
        assert_eq!(client.call(&["SET", &key("key", number), &value]).to_string(), "+OK");
    }
    let evicted = info(&server, "evicted_keys");
    assert!((1..5000).contains(&evicted), "{evicted} keys were evicted");
}

/// The scan counts nodes that wait for their write, which only its own worker can complete.
#[test]
fn unlimited_tenacity_does_not_keep_a_worker_in_the_scan() {
    let options = ["--maxmemory", "8mb", "--maxmemory-eviction-tenacity", "100"];
    let server = start_limited("64mb", &[ALLKEYS_LRU, &options].concat());
    let (client, name, element) = (&mut server.client(), "x".repeat(200), "e".repeat(1000));
    let mut prefixes = (0..).map(|number| format!("{number}{name}"));
    let mut add_keys = |client: &mut Client| {
        call(client, &format!("DEBUG POPULATE 250 {} 4", prefixes.next().expect("no end")));
    };
    while info(&server, "used_memory") < 6_600_000 {
        add_keys(client);
    }
    for _ in 0..30 {
        add_keys(client);
        let reply = client.call(&[&["RPUSH", "log"][..], &[element.as_str(); 250]].concat());
        assert!(matches!(reply, Reply::Int(_)), "{reply}");
    }
}

#[test]
#[ignore = "slow"]
fn large_values_evict_only_a_small_part_of_a_full_device() {
    let server = start_limited("64mb", ALLKEYS_LRU);
    let (client, value) = (&mut server.client(), "x".repeat(60_000));
    let mut fewest = i64::MAX;
    for number in 0..1500 {
        assert_eq!(client.call(&["SET", &key("key", number), &value]).to_string(), "+OK");
        if let (1100.., Reply::Int(keys)) = (number, client.call(&["DBSIZE"])) {
            fewest = fewest.min(keys);
        }
    }
    assert!(info(&server, "evicted_keys") > 0);
    // Eviction keeps the device 72% full.
    assert!(fewest * 60_000 > 45 << 20, "only {fewest} keys were left");
}

#[test]
#[ignore = "slow"]
fn slow_snapshot_of_a_full_device_causes_no_further_eviction() {
    let server = start_limited("8mb", ALLKEYS_LRU);
    let client = &mut server.client();
    fill(&server, "key", 0..KEYS / 2, 0);
    run_all(client, &["CONFIG SET rdb-key-save-delay 1000", "BGSAVE"]);
    for first in (0..400).step_by(20) {
        fill(&server, "new", first..first + 20, 0);
        let Reply::Int(keys) = client.call(&["DBSIZE"]) else { panic!("DBSIZE failed") };
        assert!(keys * VALUE_BYTES as i64 > 6 << 20, "only {keys} keys are left");
    }
}

#[test]
fn eviction_from_a_full_device_continues_during_a_snapshot() {
    // With small values and random eviction, one round of eviction frees no block.
    let server = start_limited("32mb", &[]);
    let value = "v".repeat(4000);
    let set = |number| vec!["SET".to_owned(), key("key", number), value.clone()];
    let replies = super::for_each_key(&mut server.client(), 0..10_000, set);
    assert!(replies.iter().any(|reply| matches!(reply, Reply::Error(_))), "the device is full");
    let used_bytes = info(&server, "tiered_used_bytes");
    run_all(&mut server.client(), &["CONFIG SET rdb-key-save-delay 1500", "BGSAVE"]);
    wait_until("the snapshot has pinned records", || {
        info(&server, "tiered_used_bytes") > used_bytes + (1 << 20)
    });
    run_all(&mut server.client(), &["CONFIG SET maxmemory-policy allkeys-random"]);
    // These writes wait for eviction, which pauses after about 64 values.
    let writer = &mut server.client();
    for number in 0..120 {
        writer.send(&["SET", &key("new", number), &value]).expect("the command is sent");
    }
    wait_until("eviction has resumed", || info(&server, "evicted_keys") > 120);
    let saved_keys = info(&server, "current_save_keys_processed");
    assert!(saved_keys < 6000, "eviction waited for {saved_keys} keys");
    assert_eq!(info(&server, "rdb_bgsave_in_progress"), 1);
}

#[test]
fn unread_replies_evict_no_cold_keys() {
    let server = start_limited("64mb", ALLKEYS_LRU);
    fill(&server, "key", 0..KEYS / 2, 0);
    let keys = (0..KEYS / 2).map(|number| key("key", number));
    let request: Vec<_> = ["MGET".to_owned()].into_iter().chain(keys).collect();
    let mut readers = [server.client(), server.client()];
    readers.iter_mut().for_each(|reader| reader.send(&request).expect("a running server"));
    wait_until("both replies are queued", || readers.iter().all(Client::has_reply));
    assert!(info(&server, "mem_temporary_replies") > MAXMEMORY);
    fill(&server, "new", 0..10, 0);
    assert_eq!(info(&server, "evicted_keys"), 0);
}

#[test]
fn large_values_under_one_hash_tag_are_demoted_in_small_steps() {
    let server = start_limited("256mb", &["--maxmemory", "32mb"]);
    let (client, value) = (&mut server.client(), "x".repeat(250_000));
    (0..300).for_each(|number| _ = client.call(&["SET", &key("{tag}", number), &value]));
    assert!(info(&server, "used_memory_peak") < 40 << 20);
}

#[test]
fn the_policy_applies_when_keys_fill_the_memory() {
    let server = start_limited("64mb", &[]);
    let client = &mut server.client();
    // These values are too small to be demoted.
    let set = |number| vec!["SET".to_owned(), format!("{number:0250}"), "v".to_owned()];
    let is_oom = |reply: &Reply| reply.to_string().starts_with("-OOM");
    let mut batches = (0..50).map(|batch| batch * 1000..(batch + 1) * 1000);
    assert!(batches.any(|batch| for_each_key(client, batch, set).iter().any(is_oom)));
    assert_eq!(info(&server, "tiered_writes"), 0);
    run_all(client, &["CONFIG SET maxmemory-policy allkeys-lru"]);
    assert!(!for_each_key(client, 50_000..52_000, set).iter().any(is_oom));
    assert!(info(&server, "evicted_keys") > 0);
    assert!(info(&server, "used_memory") < MAXMEMORY + MAXMEMORY / 8);
}

#[test]
fn values_stay_in_memory_while_writes_fail() {
    let server = start_limited("64mb", ALLKEYS_LRU);
    fill(&server, "key", 0..KEYS / 4, 0);
    set_faults(&server, "write-error 100");
    let keys = fill_until_oom(&server, KEYS / 4);
    wait_for_info(&server, "tiered_status", "failing");
    assert_values(&mut server.client(), "key", 0..keys, 0);
    set_faults(&server, "");
    wait_until_writable(&server);
    fill(&server, "key", keys..KEYS / 2, 0);
    assert_values(&mut server.client(), "key", 0..KEYS / 2, 0);
    assert_bounded(&server);
}

#[test]
fn occasional_write_errors_are_retried() {
    let server = start_limited("64mb", &[]);
    set_faults(&server, "write-error 10");
    let mut keys = 0;
    while info(&server, "tiered_write_errors") < 3 {
        fill(&server, "key", keys..keys + 200, 0);
        keys += 200;
    }
    assert_values(&mut server.client(), "key", 0..keys, 0);
}

#[test]
fn a_stalled_device_delays_writers_and_evicts_nothing() {
    let server = &start_limited("64mb", ALLKEYS_LRU);
    let client = &mut server.client();
    fill(server, "old", 0..KEYS / 4, 0);
    set_faults(server, "write-stall 100");
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| fill(server, "key", 0..KEYS / 2, 0));
        wait_until("memory is near the limit", || info(server, "used_memory") > MAXMEMORY / 8 * 7);
        // The writer would need less time than these reads.
        (0..2).for_each(|_| assert_values(client, "old", 0..KEYS / 4, 0));
        assert_eq!(call(client, "DEL old:0"), ":1");
        assert!(!writer.is_finished());
        assert_bounded(server);
        set_faults(server, "");
    });
    assert_values(client, "key", 0..KEYS / 2, 0);
    assert_bounded(server);
}

/// Each retry of the writer used to read more of its input, until that filled the memory.
#[test]
fn a_stalled_device_leaves_a_long_pipeline_in_its_socket() {
    let server = &start_limited("64mb", &["--hz", "500"]);
    let parks = || -> u64 {
        let page = node_text(server, "INFO everything");
        let count = page.split_once(",parked=").and_then(|(_, rest)| rest.split(',').next());
        count.and_then(|count| count.parse().ok()).expect("INFO counts parked connections")
    };
    let lines: Vec<_> = (0..KEYS / 2).map(|n| format!("SET {n} {n:0VALUE_BYTES$}")).collect();
    set_faults(server, "write-stall 100");
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| pipeline(&mut server.client(), &lines));
        wait_until("the writer has been retried often", || parks() > 100);
        let client_bytes = info(server, "mem_clients_normal");
        set_faults(server, "");
        assert!(client_bytes < 512 << 10, "{client_bytes}");
        assert!(writer.join().expect("the writer succeeds").iter().all(|reply| reply == "+OK"));
    });
}

/// Starts a server with 20,000 cold keys, which free less than 1 MB if they are all evicted.
fn start_with_cold_keys() -> Server {
    let server = start_limited("64mb", ALLKEYS_LRU);
    let set = |number| vec!["SET".to_owned(), key("key", number), "v".repeat(1000)];
    for_each_key(&mut server.client(), 0..20_000, set);
    server
}

fn count_cold_keys(server: &Server) -> usize {
    let Reply::Array(keys) = server.client().call(&["KEYS", "key:*"]) else {
        panic!("KEYS failed")
    };
    keys.len()
}

#[test]
fn values_that_cannot_move_make_room_for_each_other() {
    let server = start_with_cold_keys();
    let (client, piece) = (&mut server.client(), "x".repeat(4000));
    for number in 0..20 {
        assert_eq!(
            client.call(&["SET", &key("page", number), &piece.repeat(100)]).to_string(),
            "+OK"
        );
    }
    assert!(info(&server, "tiered_immovable_bytes") > 2 << 20);
    for number in 20..40 {
        // LRU cannot order the accesses of one second. Older pages than this one must exist.
        if number % 2 == 0 {
            let idle_time = format!("OBJECT IDLETIME {}", key("page", number - 1));
            wait_until("the previous page ages", || call(client, &idle_time) != ":0");
        }
        let append = |_| vec!["APPEND".to_owned(), key("page", number), piece.clone()];
        assert_eq!(for_each_key(client, 0..100, append).pop(), Some(Reply::Int(400_000)));
    }
    let kept = count_cold_keys(&server);
    assert!(kept > 18_000, "only {kept} keys are left");
}

#[test]
#[ignore = "slow"]
fn values_that_cannot_move_make_room_for_each_other_while_they_are_read() {
    let server = start_with_cold_keys();
    let (client, value) = (&mut server.client(), "x".repeat(400_000));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            (0..30).for_each(|n| _ = server.client().call(&["SET", &key("page", n), &value]))
        });
        while !writer.is_finished() {
            for_each_key(client, 0..30, |number| vec!["STRLEN".to_owned(), key("page", number)]);
        }
    });
    let kept = count_cold_keys(&server);
    assert!(kept > 18_000, "only {kept} keys are left");
}

#[test]
#[ignore = "slow"]
fn new_keys_do_not_displace_a_recent_value_that_cannot_move() {
    let server = start_with_cold_keys();
    let client = &mut server.client();
    assert_eq!(client.call(&["SET", "page", &"x".repeat(3 << 20)]).to_string(), "+OK");
    let set = |number| vec!["SET".to_owned(), key("new", number), "v".repeat(200)];
    let mut first = 0;
    while info(&server, "evicted_keys") < 5000 {
        for_each_key(client, first..first + 500, set);
        assert_eq!(call(client, "STRLEN page"), format!(":{}", 3 << 20));
        first += 500;
    }
}
