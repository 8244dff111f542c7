//! `list-compress-depth`: a compressed list behaves like an uncompressed one and stays compressed.

use crate::memory::many_databases::pipeline;
use crate::support::commands::{assert_replies, call, info};
use crate::support::{Client, Reply, Server, wait_until};

const JOBS: usize = 3000;

fn job(number: usize) -> String {
    format!("{}{}", "job:".repeat(30), number % 1000)
}

/// Creates the lists `plain`, without compression, and `packed`, with depth 1.
fn create_lists(client: &mut Client) {
    for (key, depth) in [("plain", 0), ("packed", 1)] {
        assert_replies(client, &[(&format!("CONFIG SET list-compress-depth {depth}"), "+OK")]);
        pipeline(client, (0..JOBS).map(|n| format!("RPUSH {key} {}", job(n))));
    }
}

fn is_compressed(client: &mut Client, key: &str) -> bool {
    let usage = call(client, &format!("MEMORY USAGE {key} SAMPLES 0"));
    let is_small = usage[1..].parse::<usize>().expect("a number") < JOBS * job(0).len() / 4;
    let flag = format!("ql_compressed:{}", u8::from(is_small));
    assert!(call(client, &format!("DEBUG OBJECT {key}")).contains(&flag), "{key}: {usage}");
    is_small
}

fn contents(client: &mut Client, key: &str) -> String {
    call(client, &format!("LRANGE {key} 0 -1"))
}

#[test]
fn commands_give_the_same_results_and_leave_the_list_compressed() {
    let server = Server::start(&["--enable-debug-command", "yes"]);
    let client = &mut server.client();
    create_lists(client);
    let (pivot, large) = (job(500), "x".repeat(20_000));
    for command in [
        "LINDEX KEY 1500".to_owned(),
        "LRANGE KEY 700 1900".to_owned(),
        format!("LPOS KEY {pivot} RANK -1 COUNT 0"),
        format!("LINSERT KEY AFTER {pivot} {large}"),
        format!("LSET KEY 2000 {pivot}"),
        format!("LREM KEY -2 {pivot}"),
        "SORT KEY ALPHA LIMIT 100 300".to_owned(),
        "SORT KEY BY nosort DESC LIMIT 100 300".to_owned(),
        "LMOVE KEY KEY LEFT RIGHT".to_owned(),
        "LPOP KEY 200".to_owned(),
        "RPOP KEY 200".to_owned(),
        "LTRIM KEY 100 -100".to_owned(),
    ] {
        let [plain, packed] = ["plain", "packed"]
            .map(|key| (call(client, &command.replace("KEY", key)), contents(client, key)));
        assert!(plain == packed && !plain.0.starts_with('-'), "{command}");
        assert!(is_compressed(client, "packed") && !is_compressed(client, "plain"), "{command}");
    }
    let sizes = ["plain", "packed"].map(|key| {
        call(client, &format!("DEBUG OBJECT {key}")).rsplit(' ').next().map(str::to_owned)
    });
    assert_eq!(sizes[0], sizes[1], "ql_uncompressed_size does not depend on compression");
}

/// As in Valkey, `COPY` keeps the depth of its source, and a loaded list gets the current setting.
#[test]
fn copied_and_loaded_lists_are_compressed() {
    for preamble in ["yes", "no"] {
        let debug = ["--enable-debug-command", "yes"];
        let aof = ["--appendonly", "yes", "--aof-use-rdb-preamble", preamble];
        let server = Server::start(&[&debug[..], &aof].concat());
        let client = &mut server.client();
        create_lists(client);
        let expected = contents(client, "plain");
        let Reply::Bulk(payload) = client.call(&["DUMP", "packed"]) else { panic!("no payload") };
        let restore: [&[u8]; 4] = [b"RESTORE", b"restored", b"0", &payload];
        assert_eq!(client.call(&restore).to_string(), "+OK");
        assert_replies(client, &[("COPY packed copy", ":1"), ("COPY plain plain-copy", ":1")]);
        assert_replies(client, &[("SORT packed BY nosort STORE sorted", ":3000")]);
        assert!(!is_compressed(client, "plain-copy"));
        for key in ["restored", "copy", "sorted"] {
            assert!(is_compressed(client, key) && contents(client, key) == expected, "{key}");
        }
        assert!(call(client, "BGREWRITEAOF").starts_with('+'));
        wait_until("the rewrite has finished", || {
            let states = ["aof_rewrite_in_progress", "aof_rewrite_scheduled"];
            states.iter().all(|field| info(client, "persistence", field) == "0")
        });
        for load in ["DEBUG LOADAOF", "DEBUG RELOAD"] {
            assert_replies(client, &[(load, "+OK")]);
            for key in ["plain", "packed"] {
                assert!(is_compressed(client, key) && contents(client, key) == expected, "{load}");
            }
        }
    }
}
