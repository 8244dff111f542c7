//! What hashes and sets whose elements have TTLs have in common.

use std::collections::BTreeSet;

use crate::support::commands::{assert_replies, call, info, start};
use crate::support::{Client, Reply, wait_until};

/// The arguments are the number of elements and their TTL in milliseconds.
const FILL_HASH: &str = "for n = 1, ARGV[1] do \
    redis.call('HSETEX', KEYS[1], 'PX', ARGV[2], 'FIELDS', 1, n, 1) end return 0";
const FILL_SET: &str = "for n = 1, ARGV[1] do \
    redis.call('SADDEX', KEYS[1], 'PX', ARGV[2], 'MEMBERS', 1, n) end return 0";

fn fill(client: &mut Client, script: &str, key: &str, len: usize, ttl_ms: u64) {
    let reply = client.call(&["EVAL", script, "1", key, &len.to_string(), &ttl_ms.to_string()]);
    assert_eq!(reply.to_string(), ":0");
}

fn run(client: &mut Client, script: &str) {
    for line in script.split("; ") {
        let reply = call(client, line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
}

fn strings(reply: Reply) -> Vec<String> {
    let Reply::Array(items) = reply else { panic!("not an array: {reply}") };
    items.iter().map(|item| item.to_string().replace('"', "")).collect()
}

/// Regression test: active expiry stayed on one hash until it had no expired fields, and left the
/// other keys, databases and shards alone. One worker sends the events in the order of its steps.
#[test]
fn large_values_do_not_hold_up_the_expiry_of_others() {
    let server = start(&["--threads", "1", "--notify-keyspace-events", "KA"]);
    let (client, subscriber) = (&mut server.client(), &mut server.client());
    run(client, "DEBUG SET-ACTIVE-EXPIRE 0");
    let mut waiting = BTreeSet::new();
    for (db, script, key) in [
        (0, FILL_HASH, "{a}hash"),
        (0, FILL_SET, "{a}set"),
        (0, FILL_HASH, "{b}hash"),
        (1, FILL_SET, "{a}set"),
    ] {
        run(client, &format!("SELECT {db}"));
        fill(client, script, key, 6000, 1);
        waiting.insert(format!("__keyspace@{db}__:{key}"));
    }
    for n in 0..100 {
        run(client, &format!("SET key:{n} 1 PX 1; HSETEX small:{n} PX 1 FIELDS 1 a 1"));
        waiting.extend(["key", "small"].map(|it| format!("__keyspace@1__:{it}:{n}")));
    }
    run(subscriber, "PSUBSCRIBE __keyspace@*");
    run(client, "DEBUG SLEEP 0.002; DEBUG SET-ACTIVE-EXPIRE 1");
    while !waiting.is_empty() {
        let message = strings(subscriber.read().expect("a message"));
        let (channel, event) = (&message[2], &message[3]);
        assert!(event != "del" || !channel.contains('{'), "{channel} preceded {waiting:?}");
        waiting.remove(channel);
    }
    wait_until("all have expired", || info(client, "stats", "expired_subkeys") == "24100");
}

#[test]
fn small_values_with_ttls_are_compact() {
    let server = start(&[]);
    let client = &mut server.client();
    fill(client, FILL_HASH, "hash", 3, 999_999);
    fill(client, FILL_SET, "set", 3, 999_999);
    for step in ["PING", "DEBUG RELOAD"] {
        run(client, step);
        for key in ["hash", "set"] {
            let usage = call(client, &format!("MEMORY USAGE {key}"));
            assert!(usage[1..].parse::<u32>().expect("a size") <= 160, "{key}: {usage}");
        }
    }
}

#[test]
fn random_elements_are_live_on_a_primary_and_its_replica() {
    let (primary, replica) = (start(&["--repl-diskless-sync-delay", "0"]), start(&[]));
    let (ours, theirs) = (&mut primary.client(), &mut replica.client());
    run(theirs, &format!("REPLICAOF 127.0.0.1 {}", primary.port));
    wait_until("the replica is in sync", || {
        info(theirs, "replication", "master_link_status") == "up"
    });
    run(ours, "DEBUG SET-ACTIVE-EXPIRE 0; HSET hash a 1; HSETEX hash EX 999 FIELDS 1 b 1");
    run(ours, "SADD set a; SADDEX set EX 999 MEMBERS 1 b");
    fill(ours, FILL_HASH, "hash", 6000, 1);
    fill(ours, FILL_SET, "set", 6000, 1);
    // The second round sees changes to the elements without a TTL, which the first has listed.
    for (writes, live) in
        [("PING", ["a", "b"]), ("HSET hash c 1; HDEL hash a; SADD set c; SREM set a", ["b", "c"])]
    {
        run(ours, &format!("{writes}; DEBUG SLEEP 0.002; WAIT 1 0"));
        for client in [&mut *ours, &mut *theirs] {
            for (command, key) in [("HRANDFIELD", "hash"), ("SRANDMEMBER", "set")] {
                for (count, len) in [("5", 2), ("-100", 100)] {
                    let names = strings(client.call(&[command, key, count]));
                    assert_eq!(names.len(), len);
                    assert!(BTreeSet::from_iter(&names).into_iter().eq(live), "{names:?}");
                }
            }
            assert_replies(client, &[("SUNIONCARD 1 set", ":2"), ("HLEN hash", ":6002")]);
        }
    }
    assert_eq!(strings(ours.call(&["SPOP", "set", "5"])).len(), 2);
    run(ours, "DEBUG SET-ACTIVE-EXPIRE 1");
    wait_until("the expiry is propagated", || {
        call(theirs, "EXISTS set") == ":0" && call(theirs, "HLEN hash") == ":2"
    });
}
