//! Memory, time, permissions and deployments.

use super::{CREATE, count, fill, index_info, is_scanning, keys, query, run, start};
use crate::support::commands::{assert_replies, call, info};
use crate::support::lock_holder::{park_with_id, parked_count, read};
use crate::support::{Client, DEMOTE_ALL, Server, UNCOMPRESSED, encode, wait_until};

/// Examines every word of the documents of [`fill`], 50,000 times.
fn slow_query() -> String {
    "*ord* ".repeat(50_000)
}

#[test]
fn long_query_blocks_no_writer_and_ends_with_its_client_or_timeout() {
    let server = start(&[]);
    let client = &mut server.client();
    run(client, &[CREATE]);
    fill(client, 5000);
    // More than the pool has threads.
    for _ in 0..7 {
        let (_slow, id) = park_with_id(&server, &["FT.SEARCH", "i", &slow_query(), "TIMEOUT", "0"]);
        run(client, &["HSET d:1 g x", &format!("CLIENT KILL ID {id}")]);
    }
    for _ in 0..7 {
        drop(park_with_id(&server, &["FT.SEARCH", "i", &slow_query(), "TIMEOUT", "0"]));
    }
    wait_until("the queries of closed connections end", || {
        info(client, "clients", "connected_clients") == "1"
    });
    // A long request needs a thread of the pool.
    let reply = query(client, &format!("{}@g:{{x}}", " ".repeat(40_000)), &["NOCONTENT"]);
    assert_eq!(reply.to_string(), query(client, "@g:{x}", &["NOCONTENT"]).to_string());
    let reply = query(client, &slow_query(), &["TIMEOUT", "1"]);
    assert_eq!(reply.to_string(), "-Timeout limit was reached");
    assert_eq!(index_info(client, "queries_timed_out"), ":1");
}

#[test]
fn query_times_out_while_it_waits_for_a_thread() {
    let server = start(&[]);
    let (client, text) = (&mut server.client(), &slow_query());
    run(client, &[CREATE]);
    fill(client, 5000);
    let _slow = [(); 7].map(|()| park_with_id(&server, &["FT.SEARCH", "i", text, "TIMEOUT", "0"]));
    for head in ["FT.SEARCH i", "FT.AGGREGATE i", "FT.PROFILE i SEARCH QUERY"] {
        let line = format!("{head} {} TIMEOUT 1", "x".repeat(40_000));
        assert_eq!(call(client, &line), "-Timeout limit was reached", "{head}");
    }
}

#[test]
fn query_that_loads_every_document_evicts_nothing() {
    let server = start(&[&["--maxmemory-policy", "allkeys-lru"], UNCOMPRESSED].concat());
    let (client, text) = (&mut server.client(), "x".repeat(3000));
    run(client, &[CREATE]);
    (0..9000).for_each(|number| run(client, &[&format!("HSET d:{number} count 1 other {text}")]));
    let limit = info(client, "memory", "used_memory").parse::<u64>().expect("a number") * 13 / 10;
    run(client, &[&format!("CONFIG SET maxmemory {limit}")]);
    let mut reader = server.client();
    let queries = std::thread::spawn(move || {
        [(); 3].map(|()| {
            call(&mut reader, "FT.AGGREGATE i * LOAD * GROUPBY 0 REDUCE COUNT 0 TIMEOUT 0")
        })
    });
    for number in (0..9000).cycle().take_while(|_| !queries.is_finished()) {
        run(client, &[&format!("HINCRBY d:{number} count 1")]);
    }
    assert_eq!(info(client, "stats", "evicted_keys"), "0");
    for reply in queries.join().expect("the queries end") {
        assert!(reply.contains("9000"), "{reply}");
    }
}

#[test]
fn result_beyond_the_memory_limit_is_an_error() {
    let server = start(&["--proto-max-bulk-len", "1mb"]);
    let (client, text) = (&mut server.client(), "x".repeat(300_000));
    run(client, &[CREATE]);
    (0..4).for_each(|number| run(client, &[&format!("HSET d:{number} n 1 other {text}")]));
    for line in ["FT.SEARCH i *", "FT.AGGREGATE i * LOAD *"] {
        assert!(
            call(client, line).starts_with("-The query needs more than 1048576 bytes"),
            "{line}"
        );
    }
    assert!(call(client, "FT.SEARCH i * RETURN 1 n").starts_with("[:4, "));
}

#[test]
fn query_in_a_transaction_cannot_stop_the_server_for_long() {
    let server = start(&["--busy-reply-threshold", "1"]);
    let client = &mut server.client();
    run(client, &[CREATE]);
    fill(client, 5000);
    run(client, &["MULTI"]);
    assert_eq!(query(client, &slow_query(), &["TIMEOUT", "0"]).to_string(), "+QUEUED");
    assert_eq!(call(client, "EXEC"), "[-Timeout limit was reached]");
}

#[test]
fn query_that_waits_for_a_script_times_out() {
    let server = start(&["--threads", "2", "--busy-reply-threshold", "600000"]);
    let client = &mut server.client();
    run(client, &[CREATE, "HSET d:1 n 1"]);
    assert_eq!(keys(client, "*"), "d:1");
    let mut writer = server.client();
    let script = "redis.call('HSET', KEYS[1], 'n', 2) while true do end";
    writer.send(&["EVAL", script, "1", "d:1"]).expect("sent");
    wait_until("the query times out", || {
        call(client, "FT.SEARCH i * TIMEOUT 20") == "-Timeout limit was reached"
    });
}

#[test]
fn small_request_cannot_build_large_values() {
    let server = start(&["--proto-max-bulk-len", "1mb"]);
    let (client, text) = (&mut server.client(), "x".repeat(100_000));
    run(client, &[CREATE]);
    fill(client, 100);
    run(client, &[&format!("HSET d:1 other {text}")]);
    let unused = format!("format(''{})", ",upper(@other)".repeat(2000));
    for steps in [format!("LOAD 1 other APPLY {unused} AS x"), format!("APPLY 1 AS {text}")] {
        let reply = call(client, &format!("FT.AGGREGATE i * {steps}"));
        assert!(reply.starts_with("-The query needs more than"), "{reply:.100}");
    }
    let reply = query(client, &"x ".repeat(100_000), &[]).to_string();
    assert_eq!(reply, "-The query is too long, or has too many terms");
    let names: String = (0..5000).map(|name| format!(" {name}")).collect();
    let reply = call(client, &format!("FT.SEARCH i * RETURN 5000{names}"));
    assert_eq!(reply, "-RETURN is limited to 4096 properties");

    run(client, &[&format!("FT.CREATE e FILTER {unused}==1 SCHEMA {text} TEXT t TEXT")]);
    let reply = client.call(&["FT.EXPLAIN", "e", &"x ".repeat(100), "INFIELDS", "1", &text]);
    assert!(reply.to_string().starts_with("-The plan is longer than"));
    wait_until("the filter fails", || {
        call(client, "FT.INFO e").contains("values of FILTER exceed")
    });
}

#[test]
fn cursors_are_limited_and_cause_no_eviction() {
    let server = start(&["--maxmemory-policy", "allkeys-lru"]);
    let client = &mut server.client();
    run(client, &[CREATE]);
    fill(client, 100);
    assert_eq!(count(client, "*"), 100);
    let used: u64 = info(client, "memory", "used_memory").parse().expect("a number");
    run(client, &[&format!("CONFIG SET maxmemory {}", used + (2 << 20))]);
    let text = "x".repeat(30_000);
    let open = format!("FT.AGGREGATE i * APPLY upper('{text}') AS x WITHCURSOR COUNT 1");
    assert!(call(client, &open).starts_with("[[:100, "));
    run(client, &["SET other 1"]);
    assert_eq!(info(client, "stats", "evicted_keys"), "0");
    assert!(call(client, &open).starts_with("-The open cursors need more than 4194304 bytes"));
}

/// Writes 100 documents whose index is several times larger than they are.
fn write_rare_words(client: &mut Client, version: usize) {
    for first in (0..100).step_by(10) {
        let mut request = Vec::new();
        for number in first..first + 10 {
            let words = (0..1000).map(|word| format!("{word}w{number}v{version} "));
            encode(&mut request, &["HSET", &format!("d:{number}"), "t", &String::from_iter(words)]);
        }
        client.send_raw(&request).expect("the server accepts requests");
        (0..10).for_each(|_| assert!(read(client).starts_with(':')));
    }
    assert_eq!(count(client, "*"), 100);
}

/// For [`settled_bytes`]. On a slow machine the documents become idle, and their samples for a
/// dictionary would look like the working memory of the indexer.
fn start_uncompressed(options: &[&str]) -> Server {
    start(&[UNCOMPRESSED, options].concat())
}

/// Returns `used_memory` and the size of the index, once the indexer has freed its working memory.
fn settled_bytes(client: &mut Client) -> (u64, u64) {
    let mut number =
        |section, field| info(client, section, field).parse::<u64>().expect("a number");
    let (mut used, mut index_bytes) = (0, 0);
    wait_until("the indexer is idle", || {
        let (before, excluded) = (used, number("memory", "mem_not_counted_for_evict"));
        (used, index_bytes) =
            (number("memory", "used_memory"), number("search", "search_used_memory_indexes"));
        excluded < 64 << 10 && used.abs_diff(before) < 64 << 10
    });
    (used, index_bytes)
}

#[test]
fn reported_size_of_an_index_is_what_dropping_it_frees() {
    let server = start_uncompressed(&[]);
    let client = &mut server.client();
    run(client, &[CREATE]);
    write_rare_words(client, 0);
    let (used, index_bytes) = settled_bytes(client);
    run(client, &["FT.DROPINDEX i"]);
    let freed = used - settled_bytes(client).0;
    assert!(freed.abs_diff(index_bytes) < index_bytes / 25, "{freed} instead of {index_bytes}");
}

/// The keys are few, so that all could be evicted before the indexer has seen the first deletion.
#[test]
fn eviction_counts_the_share_of_each_key_in_the_index() {
    let server = start_uncompressed(&[
        "--maxmemory-policy",
        "allkeys-random",
        "--maxmemory-eviction-tenacity",
        "100",
    ]);
    let client = &mut server.client();
    run(client, &[CREATE]);
    write_rare_words(client, 0);
    let (used, index_bytes) = settled_bytes(client);
    // The keys alone take less than this half.
    let max = used - index_bytes / 2;
    run(client, &[&format!("CONFIG SET maxmemory {max}"), "PING"]);
    wait_until("keys are evicted", || info(client, "stats", "evicted_keys") != "0");
    wait_until("the eviction ends", || {
        info(client, "stats", "current_eviction_exceeded_time") == "0"
    });
    let remaining = count(client, "*");
    assert!(remaining > 45, "{remaining} instead of about 63");
}

#[test]
fn dropped_index_that_a_query_keeps_causes_no_eviction() {
    let server = start_uncompressed(&["--maxmemory-policy", "allkeys-random"]);
    let (client, mut reader) = (&mut server.client(), server.client());
    run(client, &[CREATE]);
    write_rare_words(client, 0);
    let (used, index_bytes) = settled_bytes(client);
    let max = used - index_bytes / 4;
    reader.send(&["FT.SEARCH", "i", &"*1v* ".repeat(5000)]).expect("sent");
    wait_until("the query runs", || parked_count(client) > 0);
    run(client, &["FT.DROPINDEX i", &format!("CONFIG SET maxmemory {max}"), "SET other 1"]);
    assert_eq!(info(client, "stats", "evicted_keys"), "0");
}

#[test]
#[ignore = "slow"]
fn building_and_the_old_views_of_cursors_cause_no_eviction() {
    let server = start_uncompressed(&["--maxmemory-policy", "allkeys-lru"]);
    let client = &mut server.client();
    run(client, &[CREATE]);
    write_rare_words(client, 0);
    let max = settled_bytes(client).0 + (5 << 20);
    run(client, &[&format!("CONFIG SET maxmemory {max}")]);
    let reads = Vec::from_iter((1..=6).map(|version| {
        let first = call(client, "FT.AGGREGATE i * WITHCURSOR COUNT 1");
        write_rare_words(client, version);
        format!(
            "FT.CURSOR READ i {}",
            first.trim_end_matches(']').rsplit(':').next().expect("an ID")
        )
    }));
    assert_eq!(info(client, "stats", "evicted_keys"), "0");
    wait_until("the oldest cursor is closed", || call(client, &reads[0]) == "-Cursor not found");
    assert!(call(client, &reads[5]).starts_with("[["));
}

/// Each write fills the queue, and so waits for a pass of the indexer. The scan needs about nine.
#[test]
fn writer_that_keeps_the_queue_full_does_not_starve_a_scan() {
    let server = start(&["--threads", "1", "--maxmemory", "16mb"]);
    let client = &mut server.client();
    fill(client, 3000);
    run(client, &[&format!("HSET d:0 t {}", "x".repeat(300_000))]);
    run(client, &[CREATE]);
    run(client, &["HSET d:0 n 1"; 40]);
    assert!(!is_scanning(client));
}

#[test]
fn drop_keeps_a_key_that_expiry_has_removed_from_the_index() {
    let server = start(&[]);
    let client = &mut server.client();
    run(client, &["DEBUG SET-ACTIVE-EXPIRE 0", "FT.CREATE i FILTER exists(@f) SCHEMA n NUMERIC"]);
    run(client, &["HSET k n 1 f 1", "HPEXPIRE k 50 FIELDS 1 f"]);
    wait_until("the field expires", || count(client, "*") == 0);
    assert_replies(client, &[("FT.DROPINDEX i DD", "+OK"), ("EXISTS k", ":1")]);
}

/// The index cannot read a cold document, so its queue grows until the writers of its keys wait.
#[test]
fn full_queue_delays_only_the_writers_of_its_index() {
    let server = start(DEMOTE_ALL);
    let (client, text) = (&mut server.client(), "x".repeat(5 << 20));
    run(client, &["FT.CREATE i PREFIX 1 d: SCHEMA g TAG", "HSET d:1 g x"]);
    let reads = info(client, "tiered", "tiered_reads");
    run(client, &["DEBUG TIERED-STORAGE-FAULTS read-stall 100", "EXPIRE d:1 1000"]);
    wait_until("the indexer reads", || info(client, "tiered", "tiered_reads") != reads);
    run(client, &[&format!("HSET d:2 g {text}"), "HSET other g x"]);
    let mut writer = server.client();
    writer.send(&["HSET", "d:3", "g", "x"]).expect("sent");
    wait_until("the writer waits", || parked_count(client) > 0);
    assert_replies(client, &[("EXISTS d:3", ":0"), ("DEBUG TIERED-STORAGE-FAULTS", "+OK")]);
    assert_eq!(read(&mut writer), ":1");
    assert_eq!(keys(client, "@g:{x}"), "d:1 d:3");
}

#[test]
fn index_counts_towards_maxmemory_and_loses_evicted_keys() {
    let server = start_uncompressed(&["--maxmemory-policy", "allkeys-random"]);
    let client = &mut server.client();
    fill(client, 10_000);
    run(client, &[CREATE]);
    assert_eq!(count(client, "common"), 10_000);
    let (used, index_bytes) = settled_bytes(client);
    assert!((500_000..2_000_000).contains(&index_bytes), "the index has {index_bytes} bytes");
    let max = used - index_bytes / 2;
    run(client, &[&format!("CONFIG SET maxmemory {max}")]);
    wait_until("keys are evicted", || info(client, "stats", "evicted_keys") != "0");
    run(client, &["CONFIG SET maxmemory 0"]);
    wait_until("the index has the remaining keys", || {
        format!(":{}", count(client, "*")) == call(client, "DBSIZE")
    });
}

#[test]
fn user_sees_only_its_indexes_and_needs_database_0_for_dictionaries() {
    let server = start(&[]);
    let admin = &mut server.client();
    run(admin, &[CREATE, "FT.CREATE other PREFIX 1 other: SCHEMA g TAG", "FT.DICTADD d word"]);
    for (rules, db, indexes) in [("~d:*", 0, "[+i]"), ("~* db=2", 2, "[]")] {
        run(admin, &[&format!("ACL SETUSER u reset on nopass +@all {rules}")]);
        let client = &mut server.client();
        run(client, &["AUTH u any", &format!("SELECT {db}")]);
        assert_eq!(call(client, "FT._LIST"), indexes);
        for line in ["FT.DICTDUMP d", "FT.DICTADD d new", "FT.DICTDEL d new"] {
            assert_eq!(call(client, line).starts_with("-NOPERM"), db != 0, "{line} with {rules}");
        }
    }
    assert_eq!(call(admin, "FT.DICTDUMP d"), r#"["word"]"#);
}

#[test]
fn user_needs_every_key_that_an_index_can_cover() {
    let server = start(&[]);
    let admin = &mut server.client();
    run(admin, &[CREATE, "HSET d:1 g x", "FT.ALIASADD alias i"]);
    let reads =
        ["FT.SEARCH alias *", "FT.AGGREGATE i *", "FT.INFO i", "FT.TAGVALS i g", "FT.EXPLAIN i *"];
    let denied = "-NOPERM No permissions to access all keys of the index";
    for (rules, may_read) in [
        ("~d:*", true),
        ("%R~d*", true),
        ("~?:*", true),
        ("%W~d:*", false),
        ("~d:", false),
        ("~d:1*", false),
        ("~*:", false),
        ("~d:\\*", false),
        ("~d[:*", false),
        ("~*[:-]*", false),
    ] {
        run(admin, &[&format!("ACL SETUSER u reset on nopass +@search {rules}")]);
        let client = &mut server.client();
        run(client, &["AUTH u any"]);
        for line in reads {
            assert_eq!(call(client, line) != denied, may_read, "{line} with {rules}");
        }
        assert_eq!(call(client, "FT.CREATE all SCHEMA g TAG"), denied);
        if !may_read {
            let changes = [
                "FT.DROPINDEX i",
                "FT.ALTER i SCHEMA ADD x TAG",
                "FT.ALIASDEL alias",
                "FT.ALIASADD b i",
            ];
            changes
                .iter()
                .for_each(|line| assert_eq!(call(client, line), denied, "{line} with {rules}"));
        }
    }
    run(admin, &["ACL SETUSER u reset on nopass +@search %R~d:*"]);
    let client = &mut server.client();
    let temporary = "FT.CREATE t TEMPORARY 1 PREFIX 1 d: SCHEMA g TAG";
    assert_replies(
        client,
        &[("AUTH u any", "+OK"), ("FT.DROPINDEX i DD", denied), (temporary, denied)],
    );
    run(admin, &["ACL SETUSER u -@all +@read"]);
    run(client, &["FT.SEARCH i *"]);
    assert!(call(client, "FT.INFO i").starts_with("-NOPERM"));
    assert_replies(admin, &[("FT._LIST", "[+i]"), ("DBSIZE", ":1")]);
}

#[test]
fn setting_has_its_effect_or_is_refused() {
    let server = start(&[]);
    let client = &mut server.client();
    run(client, &[CREATE, "HSET d:1 t abcd g abcd"]);
    for (bytes, expected) in [(1, [1, 1, 1]), (2, [0, 1, 1]), (3, [0, 0, 1])] {
        run(client, &[&format!("FT.CONFIG SET MINPREFIX {bytes}")]);
        assert_eq!(["a*", "@g:{ab*}", "*bcd"].map(|text| count(client, text)), expected);
    }
    run(client, &["FT.CONFIG SET MAXAGGREGATERESULTS 5", "FT.CONFIG SET ON_TIMEOUT FAIL"]);
    assert_eq!(call(client, "FT.AGGREGATE i * LIMIT 0 6"), "-LIMIT exceeds maximum of 5");
    for setting in ["MAXEXPANSIONS 1", "MAXPREFIXEXPANSIONS 1", "ON_TIMEOUT RETURN", "WORKERS 1"] {
        assert!(call(client, &format!("FT.CONFIG SET {setting}")).contains("cannot be changed"));
    }
}
