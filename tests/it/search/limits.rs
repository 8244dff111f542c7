//! Memory, time, permissions and deployments.

use super::{CREATE, count, fill, index_info, keys, query, run, start};
use crate::support::commands::{assert_replies, call, info};
use crate::support::lock_holder::{park, park_with_id, read};
use crate::support::{DEMOTE_ALL, wait_until};

/// Examines every word of the documents of [`fill`], 100,000 times.
fn slow_query() -> String {
    "*ord* ".repeat(100_000)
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
    // This needs a thread of the pool.
    assert_eq!(keys(client, "%word1x% @g:{x}"), "d:1");
    let reply = query(client, &slow_query(), &["TIMEOUT", "1"]);
    assert_eq!(reply.to_string(), "-Timeout limit was reached");
    assert_eq!(index_info(client, "queries_timed_out"), ":1");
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
    let mut writer = park(&server, &["HSET", "d:3", "g", "x"]);
    assert_replies(client, &[("EXISTS d:3", ":0"), ("DEBUG TIERED-STORAGE-FAULTS", "+OK")]);
    assert_eq!(read(&mut writer), ":1");
    assert_eq!(keys(client, "@g:{x}"), "d:1 d:3");
}

#[test]
fn index_counts_towards_maxmemory_and_loses_evicted_keys() {
    let server = start(&["--maxmemory-policy", "allkeys-random"]);
    let client = &mut server.client();
    let used =
        |client: &mut _| info(client, "memory", "used_memory").parse::<u64>().expect("a number");
    fill(client, 10_000);
    run(client, &[CREATE]);
    assert_eq!(count(client, "common"), 10_000);
    let index_bytes: u64 =
        info(client, "search", "search_used_memory_indexes").parse().expect("a number");
    assert!((500_000..2_000_000).contains(&index_bytes), "the index has {index_bytes} bytes");
    let max = used(client) - index_bytes / 2;
    run(client, &[&format!("CONFIG SET maxmemory {max}")]);
    wait_until("keys are evicted", || info(client, "stats", "evicted_keys") != "0");
    run(client, &["CONFIG SET maxmemory 0"]);
    wait_until("the index has the remaining keys", || {
        format!(":{}", count(client, "*")) == call(client, "DBSIZE")
    });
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
    assert_replies(&mut server.client(), &[("AUTH u any", "+OK"), ("FT.DROPINDEX i DD", denied)]);
    assert_replies(admin, &[("FT._LIST", "[+i]"), ("DBSIZE", ":1")]);
}

/// An answer would cover only the keys of one node.
#[test]
fn cluster_refuses_indexes() {
    let server = start(&["--cluster-enabled", "yes"]);
    let refusal = "-ERR search indexes are not supported in cluster mode";
    let client = &mut server.client();
    run(client, &["CLUSTER ADDSLOTSRANGE 0 16383"]);
    assert_replies(client, &[(CREATE, refusal), ("FT.SEARCH i *", refusal)]);
}
