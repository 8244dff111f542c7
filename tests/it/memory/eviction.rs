//! Eviction: temporary memory evicts nothing, sampling ignores shards, and locks cause no OOM.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::support::lock_holder::{Form, Holder};
use crate::support::{Client, Reply, Server, UNCOMPRESSED, encode, wait_until};

pub(super) const MB: u64 = 1 << 20;
const OOM: &str = "-OOM command not allowed when used memory > 'maxmemory'.";

pub(crate) fn call(client: &mut Client, line: &str) -> String {
    client.call(&line.split(' ').collect::<Vec<_>>()).to_string()
}

pub(crate) fn info(client: &mut Client, name: &str) -> u64 {
    let Reply::Bulk(page) = client.call(&["INFO", "memory", "stats", "persistence"]) else {
        panic!("expected a bulk string")
    };
    let page = String::from_utf8_lossy(&page);
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("INFO has no {name}"))
}

pub(crate) fn pipeline<A: AsRef<[u8]>>(
    client: &mut Client,
    commands: impl IntoIterator<Item = Vec<A>>,
) -> Vec<Reply> {
    let (commands, mut replies): (Vec<_>, Vec<_>) = (commands.into_iter().collect(), Vec::new());
    for batch in commands.chunks(100) {
        let mut request = Vec::new();
        batch.iter().for_each(|args| encode(&mut request, args));
        client.send_raw(&request).expect("the request should be sent");
        replies.extend(batch.iter().map(|_| client.read().expect("the server replies")));
    }
    replies
}

pub(super) fn start(threads: &str, policy: &str, extra: &[&str]) -> Server {
    let options = ["--threads", threads, "--maxmemory-policy", policy];
    Server::start(&[&options, &["--enable-debug-command", "yes"][..], UNCOMPRESSED, extra].concat())
}

pub(super) fn key_names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{prefix}{n}")).collect()
}

/// Sets each key to a value of `bytes` bytes. `options` are passed to `SET`.
#[track_caller]
fn set_all(client: &mut Client, keys: &[String], bytes: usize, options: &[&str]) {
    let value = "v".repeat(bytes);
    let commands = keys.iter().map(|key| [&["SET", key, &value], options].concat());
    pipeline(client, commands).iter().for_each(|reply| assert_eq!(reply.to_string(), "+OK"));
}

/// A worker skips the check between the windows of a pipeline until it has allocated some memory.
#[test]
fn one_pipeline_cannot_go_far_beyond_maxmemory() {
    const FREE_BYTES: u64 = 256 << 10;
    let server = start("2", "noeviction", &["--latency-tracking", "no"]);
    let (client, keys) = (&mut server.client(), key_names("key", 100));
    // The requests fit into one read, and each allocates 16 KiB.
    let write = |key: &String| ["SETRANGE", key, "16000", "x"].map(String::from).to_vec();
    pipeline(client, keys.iter().map(write));
    call(client, "FLUSHALL SYNC");
    set_maxmemory(client, FREE_BYTES);
    let replies = pipeline(client, keys.iter().map(write));
    let accepted = replies.iter().filter(|reply| reply.to_string() != OOM).count() as u64;
    assert!((1..=3 * FREE_BYTES / 16_000).contains(&accepted), "{accepted} writes were accepted");
}

/// Many workers check an upper bound of the usage, and count keys in separate stripes.
#[test]
fn many_workers_fill_a_cache_up_to_its_limit() {
    let server =
        start("12", "allkeys-lru", &["--latency-tracking", "no", "--connection-migration", "no"]);
    let mut clients = [(); 24].map(|()| server.client());
    let max = set_maxmemory(&mut clients[0], 8 * MB);
    for (number, client) in clients.iter_mut().enumerate() {
        set_all(client, &key_names(&format!("key:{number}:"), 800), 1000, &[]);
    }
    let client = &mut clients[0];
    wait_until("the limit holds", || counted_memory(client) <= max + 100_000);
    let used = counted_memory(client);
    assert!(used > max - max / 16, "{used} of {max}");
    wait_until("all keys are counted", || {
        let evicted = info(client, "evicted_keys");
        evicted > 0 && call(client, "DBSIZE") == format!(":{}", 24 * 800 - evicted)
    });
}

/// Creates keys of 1,000 bytes with an expiry time that have been idle for an hour.
pub(super) fn add_idle(client: &mut Client, keys: &[String]) {
    client.call(&["SET", &keys[0], &"v".repeat(1000)]);
    let Reply::Bulk(value) = client.call(&["DUMP", &keys[0]]) else { panic!("expected a payload") };
    let commands = keys.iter().map(|key| {
        vec![b"RESTORE", key.as_bytes(), b"9000000", &value, b"REPLACE", b"IDLETIME", b"3600"]
    });
    pipeline::<&[u8]>(client, commands).iter().for_each(|it| assert_eq!(it.to_string(), "+OK"));
}

fn count_existing(client: &mut Client, keys: &[String]) -> usize {
    let replies = pipeline(client, keys.iter().map(|key| vec!["EXISTS", key]));
    replies.iter().filter(|reply| **reply == Reply::Int(1)).count()
}

/// Sets `maxmemory` to the memory that currently counts towards it plus `free` bytes, and returns
/// the limit.
pub(super) fn set_maxmemory(client: &mut Client, free: u64) -> u64 {
    wait_until("garbage is freed", || info(client, "lazyfree_pending_objects") == 0);
    let max = counted_memory(client) + free;
    assert_eq!(call(client, &format!("CONFIG SET maxmemory {max}")), "+OK");
    max
}

pub(crate) fn counted_memory(client: &mut Client) -> u64 {
    let Reply::Bulk(page) = client.call(&["INFO", "memory"]) else {
        panic!("expected a bulk string")
    };
    let page = String::from_utf8_lossy(&page);
    let field = |name: &str| -> u64 {
        let value = page.lines().find_map(|line| line.strip_prefix(name));
        value.and_then(|text| text.parse().ok()).expect("INFO has it")
    };
    field("used_memory:") - field("mem_not_counted_for_evict:")
}

/// Regression test: the state that these commands keep in each of 1,024 shards counted as data.
#[test]
fn listing_and_saving_all_keys_evicts_nothing() {
    let server = start("2", "allkeys-lru", &["--latency-tracking", "no"]);
    let client = &mut server.client();
    set_all(client, &key_names("a-key-with-a-long-name:", 60_000), 10, &[]);
    set_maxmemory(client, 100_000);
    // The allocator rounds up the buffers of replies, by an amount that depends on their growth.
    let listings =
        ["KEYS *", "KEYS *1*", "KEYS *[1-3]", "SCAN 0 COUNT 45000", "SCAN 0 COUNT 99999"];
    for command in listings.into_iter().chain(["KEYS none*", "BGSAVE"]) {
        assert!(!call(client, command).starts_with('-'));
        wait_until("the save ends", || {
            assert_eq!(call(client, "SET key:0 value"), "+OK");
            info(client, "rdb_bgsave_in_progress") == 0
        });
        assert_eq!(info(client, "evicted_keys"), 0, "{command}");
    }
}

#[test]
fn rewriting_the_aof_as_commands_evicts_nothing() {
    let server = start("2", "allkeys-lru", &["--aof-use-rdb-preamble", "no", "--hz", "100"]);
    let client = &mut server.client();
    set_all(client, &key_names("key:", 60_000), 100, &[]);
    set_maxmemory(client, MB / 2);
    assert!(!call(client, "BGREWRITEAOF").starts_with('-'));
    wait_until("the rewrite ends", || {
        assert_eq!(call(client, "SET key:0 value"), "+OK");
        info(client, "aof_rewrite_in_progress") == 0
    });
    assert_eq!(info(client, "evicted_keys"), 0);
}

/// Regression test: each long string that the conversion had freed was subtracted from the usage.
#[test]
fn rewriting_the_aof_as_commands_keeps_the_data_counted() {
    let server = start("2", "allkeys-lru", &["--aof-use-rdb-preamble", "no"]);
    let client = &mut server.client();
    for key in key_names("key:", 30) {
        call(client, &format!("SETRANGE {key} {} x", 2 * MB - 1));
    }
    assert!(!call(client, "BGREWRITEAOF").starts_with('-'));
    wait_until("the rewrite ends", || {
        let counted = counted_memory(client);
        assert!(counted > 50 * MB, "only {counted} bytes count towards maxmemory");
        info(client, "aof_rewrite_in_progress") == 0
    });
}

/// Creates a set of 21,000 members and about 7 MB. Commands that process all of it are offloaded.
fn add_large_set(client: &mut Client, key: &str) {
    let members = key_names(&"m".repeat(300), 21_000);
    for chunk in members.chunks(250) {
        let members = chunk.iter().map(String::as_str);
        client.call(&["SADD", key].into_iter().chain(members).collect::<Vec<_>>());
    }
}

/// Runs `work` while two other clients overwrite a small key, which must never be refused.
fn with_concurrent_writers(server: &Server, work: impl FnOnce()) {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        for mut client in [server.client(), server.client()] {
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    assert_eq!(call(&mut client, "SET small 1"), "+OK");
                    thread::sleep(std::time::Duration::from_millis(5));
                }
            });
        }
        let _stop = Stop(is_done);
        work();
    });
}

#[test]
fn a_cache_of_large_values_stays_full_and_within_its_limit() {
    for (threads, lazily) in [("1", "yes"), ("2", "no")] {
        let server = start(threads, "allkeys-lru", &["--lazyfree-lazy-eviction", lazily]);
        let client = &mut server.client();
        let value = "v".repeat(2 * MB as usize);
        // The allocator rounds each value up to 2.5 MB.
        set_maxmemory(client, 51 * MB);
        for n in 0..80 {
            // Every other write replaces a value.
            assert_eq!(client.call(&["SET", &format!("{}", n / 2), &value]).to_string(), "+OK");
            let Reply::Int(keys) = client.call(&["DBSIZE"]) else { panic!("expected an integer") };
            assert!(n < 44 || (18..=22).contains(&keys), "{keys} keys after {n} writes");
        }
    }
}

#[test]
#[ignore = "slow"]
fn temporary_memory_neither_evicts_keys_nor_rejects_writes() {
    let script = |text| vec![vec!["EVAL", text, "1", "large"]];
    let steps = [
        vec![vec!["SORT_RO", "large", "ALPHA", "LIMIT", "0", "1"]],
        vec![vec!["SUNION", "large", "large"]],
        vec![vec!["MULTI"], vec!["COPY", "large", "copy"], vec!["DEL", "copy"], vec!["EXEC"]],
        script("return #redis.call('SMEMBERS', KEYS[1])"),
        script("local t = {} for i = 1, 2e4 do t[i] = i .. string.rep('x', 500) end return #t"),
        // Undeclared keys, so that the script keeps what a rollback needs.
        script(
            "for i = 1, 300 do redis.call('SETRANGE', 't' .. i, 30000, 'x') end
             for i = 1, 300 do redis.call('DEL', 't' .. i) end",
        ),
    ];
    for (threads, policy) in [("1", "noeviction"), ("2", "volatile-lru")] {
        let server = start(threads, policy, &[]);
        let client = &mut server.client();
        add_large_set(client, "large");
        add_idle(client, &key_names("cache:", 500));
        set_maxmemory(client, 3 * MB);
        with_concurrent_writers(&server, || {
            for step in &steps {
                let replies = pipeline(client, step.clone());
                assert!(!replies.iter().any(|it| matches!(it, Reply::Error(_))), "{replies:?}");
                assert_eq!(call(client, "SET small 2"), "+OK", "after {step:?}");
                assert_eq!(info(client, "evicted_keys"), 0, "{threads} threads, {step:?}");
            }
        });
    }
}

#[test]
fn memory_that_is_being_freed_is_available_to_the_next_command() {
    for policy in ["volatile-lru", "noeviction"] {
        let server = start("2", policy, &[]);
        let client = &mut server.client();
        add_idle(client, &key_names("cache:", 500));
        call(client, "SELECT 1");
        for removal in [vec!["UNLINK", "large"], vec!["FLUSHDB", "ASYNC"], vec!["SET", "large", ""]]
        {
            call(client, "CONFIG SET maxmemory 0");
            call(client, "DEL new large");
            add_large_set(client, "large");
            set_maxmemory(client, MB / 2);
            let writes = [vec!["SETRANGE", "new", "4000000", "x"], vec!["SET", "small", "1"]];
            let replies = pipeline(client, [removal.clone()].into_iter().chain(writes));
            assert_eq!(replies[2].to_string(), "+OK", "{policy}, {removal:?}");
            assert_eq!(info(client, "evicted_keys"), 0, "{removal:?}");
        }
    }
}

#[test]
fn result_of_an_offloaded_command_counts_towards_maxmemory() {
    let server = start("2", "noeviction", &[]);
    let client = &mut server.client();
    add_large_set(client, "large");
    set_maxmemory(client, 3 * MB);
    for step in [&["COPY large copy"][..], &["MULTI", "COPY large copy", "EXEC"]] {
        step.iter().for_each(|line| drop(call(client, line)));
        assert_eq!(call(client, "SET small 1"), OOM);
        call(client, "DEL copy");
        assert_eq!(call(client, "SET small 1"), "+OK");
    }
}

#[test]
fn expired_keys_go_before_a_key_is_evicted_or_a_write_is_refused() {
    for policy in ["allkeys-lru", "noeviction"] {
        let server = start("2", policy, &[]);
        let client = &mut server.client();
        call(client, "DEBUG PAUSE-CRON 1");
        add_idle(client, &key_names("old:", 500));
        set_all(client, &key_names("brief:", 4000), 1000, &["PX", "1"]);
        set_maxmemory(client, MB / 4);
        set_all(client, &key_names("new:", 3000), 1000, &[]);
        assert_eq!(info(client, "evicted_keys"), 0, "{policy}");
    }
}

#[test]
fn value_that_can_never_fit_is_refused_and_evicts_nothing() {
    let server = start("2", "allkeys-lru", &[]);
    let client = &mut server.client();
    call(client, "SETRANGE large 12000000 x");
    let Reply::Bulk(dump) = client.call(&["DUMP", "large"]) else { panic!("expected a payload") };
    call(client, "DEL large");
    add_idle(client, &key_names("cache:", 500));
    set_maxmemory(client, 4 * MB);
    let value = "v".repeat(12_000_000);
    for command in [
        vec!["SET", "k", &value],
        vec!["HSET", "k", "f", &value],
        vec!["EVAL", "redis.call('del', 'k') redis.call('set', 'k', ARGV[1])", "0", &value],
        vec!["SETRANGE", "k", "12000000", "x"],
        vec!["SETBIT", "k", "96000000", "1"],
        vec!["BITFIELD", "k", "SET", "u8", "96000000", "1"],
    ] {
        assert_eq!(client.call(&command).to_string(), OOM, "{}", command[0]);
    }
    assert_eq!(client.call(&[&b"RESTORE"[..], b"k", b"0", &dump]).to_string(), OOM);
    let replies = pipeline(client, [vec!["MULTI"], vec!["SET", "k", &value], vec!["EXEC"]]);
    assert_eq!(replies[1].to_string(), OOM);
    assert_eq!(client.call(&["SET", "k", &value[..2_000_000]]).to_string(), "+OK");
    assert_eq!(call(client, "SET small 1"), "+OK");
    assert_eq!(info(client, "evicted_keys"), 0);
}

#[test]
fn snapshot_copies_evict_nothing_and_the_limit_still_holds() {
    let server = start("2", "volatile-lru", &["--rdbcompression", "no"]);
    let client = &mut server.client();
    let (short, long) = (key_names("short:", 3000), key_names("long:", 20));
    set_all(client, &short, 4000, &[]);
    set_all(client, &long, 400_000, &[]);
    add_large_set(client, "large");
    add_idle(client, &key_names("cache:", 500));
    let max = set_maxmemory(client, 3 * MB);
    call(client, "CONFIG SET rdb-key-save-delay 100000");
    call(client, "BGSAVE");
    wait_until("the snapshot has begun", || info(client, "current_save_keys_total") > 0);
    set_all(client, &short, 4000, &[]);
    set_all(client, &long, 400_000, &[]);
    call(client, "DEL large");
    add_large_set(client, "large");
    assert_eq!((info(client, "rdb_bgsave_in_progress"), info(client, "evicted_keys")), (1, 0));
    call(client, "CONFIG SET rdb-key-save-delay 0");
    wait_until("the snapshot ends", || info(client, "rdb_bgsave_in_progress") == 0);
    assert_eq!(info(client, "evicted_keys"), 0);
    wait_until("nothing stays excluded", || counted_memory(client).abs_diff(max - 3 * MB) < MB);
}

/// Lets new keys replace half of the idle ones. The keys in `hot` were written just before.
#[track_caller]
fn check_hot_keys_stay(client: &mut Client, hot: &[String], new: &[String]) {
    set_maxmemory(client, 0);
    set_all(client, new, 1000, &["EX", "9000"]);
    assert!(info(client, "evicted_keys") as usize > new.len() * 3 / 4);
    let left = count_existing(client, hot);
    assert!(left >= hot.len() * 97 / 100, "{left} of {} hot keys are left", hot.len());
}

#[test]
#[ignore = "slow"]
fn idle_keys_are_evicted_first_whatever_their_hash_tag_slot_or_database() {
    let (hot, cold, new) =
        (key_names("hot:", 500), key_names("{a}old:", 4000), key_names("{a}new:", 1500));
    for (threads, policy, is_cluster, db) in [
        ("2", "allkeys-lru", "no", 0),
        ("1", "volatile-lru", "no", 3),
        ("1", "allkeys-lru", "yes", 0),
        ("2", "volatile-lrm", "yes", 0),
    ] {
        let server = start(threads, policy, &["--cluster-enabled", is_cluster]);
        let client = &mut server.client();
        if is_cluster == "yes" {
            call(client, "CLUSTER ADDSLOTSRANGE 0 16383");
            wait_until("the cluster is up", || call(client, "SET up 1") == "+OK");
        }
        call(client, &format!("SELECT {db}"));
        add_idle(client, &cold);
        call(client, "SELECT 0");
        set_all(client, &hot, 100, &["EX", "9000"]);
        check_hot_keys_stay(client, &hot, &new);
    }
}

#[test]
fn volatile_policy_finds_rare_volatile_keys_and_spares_persisted_ones() {
    let server = start("1", "volatile-ttl", &[]);
    let client = &mut server.client();
    call(client, "DEBUG POPULATE 30000 {a}");
    let (soon, late) = (key_names("{a}soon:", 150), key_names("{a}late:", 50));
    set_all(client, &soon, 20_000, &["EX", "1000"]);
    set_all(client, &late, 20_000, &["EX", "9000"]);
    let max = counted_memory(client) - MB;
    call(client, &format!("CONFIG SET maxmemory {max}"));
    wait_until("keys are evicted", || counted_memory(client) <= max + 50_000);
    assert!(count_existing(client, &late) >= 48);
    // Some of these are in the pool of candidates.
    call(client, "CONFIG SET maxmemory 0");
    soon.iter().for_each(|key| drop(client.call(&["PERSIST", key])));
    let persisted = count_existing(client, &soon);
    call(client, "CONFIG SET maxmemory 1");
    wait_until("no key is eligible", || call(client, "SET small 1") == OOM);
    assert_eq!((count_existing(client, &late), count_existing(client, &soon)), (0, persisted));
}

#[test]
fn writers_on_one_hash_tag_are_never_refused_and_spare_the_hot_keys() {
    let server = start("4", "allkeys-lru", &[]);
    let (client, hot) = (&mut server.client(), key_names("hot:", 500));
    add_idle(client, &key_names("{a}old:", 8000));
    set_all(client, &hot, 100, &[]);
    let max = set_maxmemory(client, 0);
    thread::scope(|scope| {
        for (n, mut client) in (0..8).map(|n| (n, server.client())) {
            scope.spawn(move || {
                set_all(&mut client, &key_names(&format!("{{a}}{n}:"), 400), 1000, &[])
            });
        }
    });
    assert!(count_existing(client, &hot) >= 485);
    wait_until("the limit holds", || counted_memory(client) <= max + 100_000);
}

/// The script holds the idle keys either as undeclared or as declared keys.
#[test]
fn writes_wait_for_a_script_that_holds_the_keys_to_evict() {
    let (cold, hot) = (key_names("{a}old:", 3000), key_names("{b}hot:", 200));
    let declared: Vec<&str> = cold.iter().map(String::as_str).collect();
    for (policy, keys, hot_options) in [
        ("allkeys-lru", &[][..], &[][..]),
        ("volatile-lru", &declared, &[]),
        ("volatile-lru", &declared, &["EX", "9000"]),
    ] {
        let server = start("2", policy, &["--busy-reply-threshold", "600000"]);
        let (client, mut writer) = (&mut server.client(), server.client());
        add_idle(client, &cold);
        set_all(client, &hot, 1000, hot_options);
        set_maxmemory(client, MB / 2);
        let read_cold = "for n = 0, 2999 do redis.call('EXISTS', '{a}old:' .. n) end";
        let before = if keys.is_empty() { read_cold } else { "" };
        let mut holder = Holder::start(&server, Form::Eval, keys, before, "");
        thread::scope(|scope| {
            let writes =
                scope.spawn(|| set_all(&mut writer, &key_names("{b}new:", 1500), 1000, &[]));
            wait_until("eviction is blocked", || {
                writes.is_finished() || info(client, "current_eviction_exceeded_time") > 500
            });
            let (evicted, has_waited) = (info(client, "evicted_keys"), !writes.is_finished());
            assert_eq!(holder.release(), "$-1");
            assert!(has_waited && evicted <= 5, "{policy}: {evicted} keys evicted");
        });
        assert!(count_existing(client, &hot) >= 190, "{policy}");
    }
}

#[test]
fn reads_keep_the_fast_path_while_nothing_can_be_evicted() {
    let server = start("2", "volatile-lru", &[]);
    let client = &mut server.client();
    call(client, "MSET key 1 other 2");
    call(client, "CONFIG SET maxmemory 1");
    assert_eq!(call(client, "SET key 2"), OOM);
    let windows = |client: &mut Client| -> u64 {
        let page = call(client, "INFO threads");
        let counts = page.split(',').filter_map(|field| field.strip_prefix("lock_windows="));
        counts.map(|count| count.parse::<u64>().expect("a number")).sum()
    };
    let before = windows(client);
    (0..100).for_each(|_| assert_eq!(call(client, "GET key"), "\"1\""));
    assert!(windows(client) >= before + 90);
    // A key is eligible as soon as it has an expiry time.
    let replies = pipeline(client, [vec!["EXPIRE", "key", "1000"], vec!["SET", "new", "1"]]);
    assert_eq!((replies[1].to_string(), info(client, "evicted_keys")), (OOM.to_owned(), 1));
}

#[test]
fn commands_reset_the_idle_time_according_to_lru_and_lrm() {
    let server = start("1", "allkeys-lru", &[]);
    let client = &mut server.client();
    for (line, under_lru, under_lrm) in [
        ("EXPIRE k 100", true, true),
        ("EXPIRE k 100 NX", true, false),
        ("PERSIST k", true, true),
        ("SET k v NX", true, false),
        ("SET k v", true, true),
        ("APPEND k v", true, true),
        ("GET k", true, false),
        ("TOUCH k", true, false),
        ("SADD k m", true, false),
        ("TTL k", false, false),
    ] {
        for (policy, resets) in [("allkeys-lru", under_lru), ("allkeys-lrm", under_lrm)] {
            assert_eq!(call(client, &format!("CONFIG SET maxmemory-policy {policy}")), "+OK");
            add_idle(client, &["k".to_owned()]);
            call(client, line);
            let Reply::Int(idle) = client.call(&["OBJECT", "IDLETIME", "k"]) else { panic!() };
            assert_eq!(idle < 3600, resets, "{line} under {policy}");
        }
    }
}

/// Each of the 1,024 shards allocates a table for its first key of a database. If these tables
/// outlived their keys, they would use up the limit.
#[test]
fn eviction_and_flushes_free_the_tables_of_empty_shards() {
    const FREE_BYTES: u64 = 64 << 10;
    let keys = key_names("key", 4000);
    for db in ["0", "9"] {
        let server = start("2", "allkeys-random", &["--latency-tracking", "no"]);
        let client = &mut server.client();
        client.call(&["SELECT", db]);
        set_all(client, &keys[..100], 1, &[]);
        let max = set_maxmemory(client, FREE_BYTES);
        set_all(client, &keys, 1, &[]);
        assert!(count_existing(client, &keys) > 100, "database {db} has room for few keys");

        call(client, "CONFIG SET maxmemory 0");
        set_all(client, &keys, 1, &[]);
        pipeline(client, keys.iter().map(|key| vec!["DEL", key]));
        call(client, "FLUSHALL SYNC");
        assert!(counted_memory(client) < max, "database {db} retains memory after a flush");
    }
}

/// Regression test: the spare capacity that a reader of the log had freed still counted for a
/// while.
#[test]
#[cfg_attr(not(feature = "jemalloc"), ignore = "needs jemalloc")]
fn cache_keeps_its_size_while_another_thread_reads_the_log() {
    let server = start("2", "allkeys-lru", &["--appendonly", "yes", "--appendfsync", "always"]);
    let client = &mut server.client();
    set_all(client, &key_names("first", 1000), 2000, &[]);
    set_maxmemory(client, 0);
    for keys in key_names("key", 10_000).chunks(100) {
        set_all(client, keys, 2000, &[]);
        let size = client.call(&["DBSIZE"]);
        assert!(matches!(size, Reply::Int(700..)), "{size} keys");
    }
}
