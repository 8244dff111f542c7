//! The values of expired keys are read from tiered storage.

use super::{entries, run, values};
use crate::support::commands::{call, info, start};
use crate::support::{Client, DEMOTE_ALL, Server, wait_until};

/// Returns a server with `count` expired keys, whose values are cold. Active expiry is off.
fn start_with_expired_keys(count: usize) -> (Server, Client) {
    let feed = ["--change-feed", "feed match=k* events=expired", "--threads", "2"];
    let server = start(&[DEMOTE_ALL, &feed].concat());
    let mut client = server.client();
    run(&mut client, "DEBUG SET-ACTIVE-EXPIRE 0");
    (0..count).for_each(|n| run(&mut client, &format!("SET k{n} value-{n}; PEXPIRE k{n} 1")));
    run(&mut client, "DEBUG SLEEP 0.003");
    assert_eq!(info(&mut client, "tiered", "tiered_cold_keys"), count.to_string());
    (server, client)
}

#[test]
fn active_expiry_reads_values_without_blocking_a_worker() {
    let (_server, mut client) = start_with_expired_keys(2500);
    let client = &mut client;
    run(client, "DEBUG TIERED-STORAGE-FAULTS read-stall 100; DEBUG SET-ACTIVE-EXPIRE 1");
    wait_until("a read has started", || info(client, "tiered", "tiered_reads") != "0");
    run(client, "SCAN 0; RANDOMKEY; SET other 1 PX 1");
    wait_until("another key expires", || info(client, "stats", "expired_keys") == "1");
    assert_eq!(info(client, "tiered", "tiered_blocking_reads"), "0");
    run(client, "DEBUG TIERED-STORAGE-FAULTS");
    wait_until("all have expired", || info(client, "stats", "expired_keys") == "2501");
    let entries = entries(client);
    assert_eq!(entries.len(), 2500);
    assert!(entries.iter().all(|it| it.text("value") == it.text("key").replace('k', "value-")));
}

#[test]
fn command_that_finds_an_expired_key_reads_its_value() {
    let (_server, mut client) = start_with_expired_keys(5);
    run(&mut client, "GET k0; EXISTS k1; SET k2 new NX; DEL k3; MULTI; SET k4 new; EXEC");
    assert_eq!(values(&mut client), [0, 1, 2, 3, 4].map(|n| format!("value-{n}")));
}

#[test]
fn key_expires_without_its_value_if_the_read_fails() {
    let (_server, mut client) = start_with_expired_keys(2);
    let client = &mut client;
    run(client, "DEBUG TIERED-STORAGE-FAULTS read-error 100");
    assert_eq!(call(client, "EXISTS k0"), ":0");
    run(client, "DEBUG SET-ACTIVE-EXPIRE 1");
    wait_until("both have expired", || info(client, "stats", "expired_keys") == "2");
    run(client, "DEBUG TIERED-STORAGE-FAULTS");
    assert_eq!(Vec::from_iter(entries(client).iter().map(|it| it.text("omitted"))), ["cold"; 2]);
}
