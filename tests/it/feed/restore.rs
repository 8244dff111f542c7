//! Restores and imports into servers that have feeds.

use super::{block_stream, entries, run};
use crate::backup::{Storage, checkpoint};
use crate::cluster::nodes::form_cluster;
use crate::support::commands::{self, call, wait_for_blocked};
use crate::support::feed::{Entry, wait_for_delivery};
use crate::support::{Client, Reply, Server, wait_until};
use crate::tools::cluster::{OPTIONS, address, terminate};
use crate::tools::import;

const FEED: &[&str] = &["--change-feed", "feed"];
const EXPIRIES: &[&str] = &["--change-feed", "feed events=expired,hexpired,sexpired"];
const GAP: &str = "gap reason=restore";

fn start(options: &[&str]) -> Server {
    commands::start(&[options, &["--repl-diskless-sync-delay", "0"]].concat())
}

/// Returns the event and the key of each entry, or the whole marker.
fn events(client: &mut Client) -> Vec<String> {
    let describe = |it: &Entry| match it.text("key") {
        key if key.is_empty() => it.describe(),
        key => format!("{} {key}", it.text("event")),
    };
    entries(client).iter().map(describe).collect()
}

/// Adds more entries than one `RESTORE` of the tools takes.
fn fill_stream(client: &mut Client) {
    let script = "for n = 1, 300 do redis.call('SET', 'k', string.rep('v', 16000) .. n) end";
    client.call(&["EVAL", script, "0"]);
    wait_for_delivery(client);
}

#[test]
fn restore_reports_what_has_expired_since_the_backup() {
    let (storage, source, target) = (Storage::directory(), start(EXPIRIES), start(EXPIRIES));
    let client = &mut source.client();
    run(client, "DEBUG SET-ACTIVE-EXPIRE 0; XGROUP CREATE feed g 0 MKSTREAM; SET kept 1");
    run(client, "HSET h a field b kept; HPEXPIRE h 1 FIELDS 1 a; SET k last PX 1");
    run(client, "SADD s kept; SADDEX s PX 1 MEMBERS 1 member");
    // The target decodes this hash on another thread.
    let fields = String::from_iter((0..4000).map(|n| format!(" {n} v")));
    run(client, &format!("HSET wide{fields}; PEXPIRE wide 1; DEBUG SLEEP 0.003"));
    storage.succeed(&format!("create URL --from {}", address(&source)));
    let (line, client) = (format!("restore URL --to {}", address(&target)), &mut target.client());
    storage.succeed(&format!("{line} --dry-run"));
    wait_for_delivery(client);
    assert_eq!(call(client, "DBSIZE"), ":0");
    assert_eq!(storage.succeed(&line)["restore"]["expired_keys"], 2);
    wait_until("the elements expire", || call(client, "XLEN feed") == ":5");
    let mut found = events(client);
    found.sort();
    assert_eq!(found, ["expired k", "expired wide", GAP, "hexpired h", "sexpired s"]);
    let read = call(client, "XREADGROUP GROUP g c STREAMS feed >");
    assert!(read.contains(r#""value", "last""#) && read.contains(r#""f:a", "field""#));
    assert_eq!(call(client, "DBSIZE"), ":4");
}

/// Redis and Valkey would refuse the option.
#[test]
fn option_that_reports_an_expiry_is_not_logged() {
    let server = start(&["--appendonly", "yes", "--appendfsync", "always"]);
    let client = &mut server.client();
    run(client, "SET k v");
    let Reply::Bulk(payload) = client.call(&["DUMP", "k"]) else { panic!("no payload") };
    client.call(&[&b"RESTORE"[..], b"copy", b"0", &payload, b"REPORT-EXPIRY"]);
    let log = std::fs::read(server.dir().join("appendonlydir/appendonly.aof.1.incr.aof"));
    let log = log.expect("the AOF exists").escape_ascii().to_string();
    assert!(log.contains("copy") && !log.contains("REPORT-EXPIRY"), "{log}");
}

#[test]
fn restore_delivers_the_undelivered_records() {
    let (storage, source) = (Storage::directory(), start(FEED));
    let client = &mut source.client();
    block_stream(client);
    run(client, "SET k v; MULTI; DEL feed; CLIENT PAUSE 60000 WRITE; EXEC");
    storage.succeed(&format!("create URL --from {}", address(&source)));
    let plain = start(&[]);
    storage.fail(&format!("restore URL --to {}", address(&plain)), "lacks the change feed");
    let target = start(FEED);
    storage.succeed(&format!("restore URL --to {}", address(&target)));
    let mut found = events(&mut target.client());
    found[1..].sort();
    assert_eq!(found, ["set k", GAP, "restore k"]);
}

#[test]
fn restore_replaces_a_large_stream_under_its_consumers() {
    let (storage, source, target) = (Storage::directory(), start(FEED), start(FEED));
    let client = &mut source.client();
    fill_stream(client);
    run(client, "XGROUP CREATE feed old 0; XREADGROUP GROUP old c COUNT 1 STREAMS feed >");
    storage.succeed(&format!("create URL --from {}", address(&source)));
    let pending = call(client, "XPENDING feed old");
    let (client, consumer) = (&mut target.client(), &mut target.client());
    run(client, "XGROUP CREATE feed old $ MKSTREAM; XGROUP CREATE feed new $");
    consumer.send_raw(b"XREADGROUP GROUP new c COUNT 1 BLOCK 0 STREAMS feed >\r\n").expect("sent");
    wait_for_blocked(client, "1");
    storage.succeed(&format!("restore URL --to {}", address(&target)));
    assert!(consumer.read().expect("a reply").to_string().contains(r#""restore""#));
    let mut found = events(client);
    found[300..].sort();
    assert_eq!(found, [&["set k"; 300][..], &[GAP, "restore k"]].concat());
    assert_eq!(call(client, "XPENDING feed old"), pending);
    assert_eq!(call(client, "DBSIZE"), ":2");
}

/// The keys and the undelivered record are on another node than the stream.
#[test]
#[ignore = "slow"]
fn flush_of_a_cluster_is_undone_with_its_feed() {
    let storage = Storage::directory();
    let options = [OPTIONS, EXPIRIES, &["--backup-url", &storage.url]].concat();
    let nodes = [(); 3].map(|()| Server::start(&options));
    let all = nodes.each_ref();
    form_cluster(&all);
    let (writer, reader) = (&mut nodes[0].client(), &mut nodes[1].client());
    checkpoint(&all);
    run(reader, "XGROUP CREATE feed g 0 MKSTREAM; CLIENT PAUSE 60000 WRITE");
    run(writer, "DEBUG SET-ACTIVE-EXPIRE 0; SET {b}kept 1; SET {b}unsent 1 PX 1");
    run(writer, "SET {b}unswept 1 PX 1; DEBUG SLEEP 0.003; EXISTS {b}unsent");
    let time_ms = checkpoint(&all);
    run(reader, "CLIENT UNPAUSE");
    nodes.iter().for_each(|node| run(&mut node.client(), "FLUSHALL"));
    nodes.iter().for_each(|node| wait_for_delivery(&mut node.client()));
    storage.succeed(&format!("restore URL --to {} --at {time_ms}", address(&nodes[0])));
    wait_for_delivery(writer);
    let mut found = events(reader);
    found.sort();
    assert_eq!(found, ["expired {b}unsent", "expired {b}unswept", GAP]);
    assert!(call(reader, "XREADGROUP GROUP g c STREAMS feed >").contains("unswept"));
    assert_eq!(call(writer, "KEYS *"), r#"["{b}kept"]"#);
}

#[test]
#[ignore = "slow"]
fn import_continues_the_stream_of_the_source() {
    // Without DUMP, the stream is copied with commands.
    for rule in ["+dump", "-dump"] {
        let [source, target] = &[(); 2].map(|()| start(FEED));
        let (client, reader) = (&mut source.client(), &mut target.client());
        run(client, &format!("ACL SETUSER default {rule}; XGROUP CREATE feed g 0 MKSTREAM"));
        run(client, "SET a 1");
        run(reader, "FLUSHALL");
        wait_for_delivery(reader);
        let tool = import::follow(target, source, "--quick-finish");
        run(client, "SET b 1");
        wait_for_delivery(client);
        run(client, "XREADGROUP GROUP g c COUNT 1 STREAMS feed >");
        wait_until("the key arrives", || call(reader, "EXISTS b") == ":1");
        wait_for_delivery(reader);
        let report = terminate(tool);
        assert!(report["error"].is_null() && report["quick_finish"] == true, "{report:#}");
        assert_eq!(events(reader), ["set a", "set b", GAP]);
        assert_eq!(call(reader, "XPENDING feed g"), call(client, "XPENDING feed g"));
        assert_eq!(call(reader, "DBSIZE"), ":3");
    }
}

#[test]
fn import_into_a_cluster_with_a_new_feed_reports_the_keys() {
    let (source, nodes) = (start(&[]), [(); 3].map(|()| Server::start(&[OPTIONS, FEED].concat())));
    form_cluster(&nodes.each_ref());
    run(&mut source.client(), "SET {b}k v");
    import::succeed(&nodes[0], &source, "");
    assert_eq!(events(&mut nodes[1].client()), ["restore {b}k", GAP]);
}
