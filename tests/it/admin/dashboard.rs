//! Tests the HTTP endpoints of the dashboard. Its appearance and behaviour are tested in
//! `tests/browser/`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use serde_json::Value;

use crate::support::commands::assert_replies;
use crate::support::{Server, TEST_TIMEOUT, free_port, wait_until};

/// Starts a server and returns it with its admin port.
fn start(options: &[&str]) -> (Server, u16) {
    let port = free_port();
    let admin = ["--admin-port", &port.to_string()];
    (Server::start(&[&admin, options].concat()), port)
}

/// Returns the status, the headers and the body of the response.
fn get(port: u16, path: &str, headers: &str) -> (u16, String, String) {
    let mut stream =
        TcpStream::connect(("127.0.0.1", port)).expect("the server should accept the connection");
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).expect("the request should be sent");
    let mut response = Vec::new();
    stream.read_to_end(&mut response).expect("a reply");
    let response = String::from_utf8_lossy(&response).into_owned();
    let (head, body) = response.split_once("\r\n\r\n").expect("the response should have headers");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    (status.expect("a status"), head.to_lowercase(), body.to_owned())
}

fn history(port: u16, since: u64) -> Value {
    let (status, _, body) = get(port, &format!("/api/past/1/{since}"), "");
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).expect("JSON")
}

/// Returns a field of the latest sample.
fn latest(history_json: &Value, field: &str) -> Option<f64> {
    let fields = history_json["fields"].as_array().expect("fields should be an array");
    let at = fields.iter().position(|name| name == field).expect("the field should exist");
    history_json["samples"].as_array()?.last()?["values"][at].as_f64()
}

#[test]
fn page_assets_are_served_and_cacheable() {
    let (_server, port) = start(&[]);
    let (status, head, page) = get(port, "/", "");
    assert_eq!(status, 200);
    assert!(head.contains("content-security-policy: default-src 'none'; script-src 'self';"));
    let assets =
        page.split(['"', '\'']).filter(|word| word.ends_with(".js") || word.ends_with(".css"));
    assert!(assets.clone().count() >= 4, "{page}");
    for file in assets {
        let (status, head, _) = get(port, &format!("/{file}"), "");
        assert_eq!(status, 200, "{file}");
        let etag = head.lines().find_map(|line| line.strip_prefix("etag: ")).expect("a tag");
        let (status, _, body) =
            get(port, &format!("/{file}"), &format!("If-None-Match: {etag}\r\n"));
        assert_eq!((status, body.as_str()), (304, ""), "{file}");
    }
}

#[test]
fn history_has_one_sample_per_second() {
    let (server, port) = start(&[]);
    let mut client = server.client();
    let mut snapshot = history(port, 0);
    wait_until("a sample shows the calls", || {
        for _ in 0..200 {
            client.call(&["SET", "key", "value"]);
        }
        snapshot = history(port, 0);
        latest(&snapshot, "requests").is_some_and(|rate| rate > 100.0)
    });
    let names = snapshot["commands"].as_object().expect("ids and names");
    let set = names.iter().find(|(_, name)| *name == "set").expect("SET should be listed").0;
    let sample = snapshot["samples"].as_array().expect("an array").last().expect("one").clone();
    let command_stats = sample["commands"].as_array().expect("an array");
    let command_stats = command_stats
        .iter()
        .find(|command| command[0].as_u64() == set.parse().ok())
        .expect("the sample should include SET");
    // Calls per second and median latency.
    assert!(
        command_stats[1].as_f64() > Some(100.0) && command_stats[3].as_f64() > Some(0.0),
        "{command_stats}"
    );
    assert!(latest(&snapshot, "clients") >= Some(1.0) && latest(&snapshot, "memory") > Some(1e6));

    let later = history(port, sample["at"].as_u64().expect("a time"));
    let later = later["samples"].as_array().expect("an array");
    assert!(later.iter().all(|other| other["at"].as_u64() > sample["at"].as_u64()));
}

#[test]
fn history_is_served_while_workers_are_stalled() {
    let (server, port) = start(&["--enable-debug-command", "yes", "--threads", "2"]);
    let mut client = server.client();
    // Longer than the test takes.
    client.send(&["DEBUG", "SLEEP", "100"]).expect("the request should be sent");
    wait_until("a sample shows the stall", || {
        let started = Instant::now();
        let snapshot = history(port, 0);
        assert!(started.elapsed() < TEST_TIMEOUT);
        latest(&snapshot, "stall").is_some_and(|millis| millis > 1000.0)
    });
}

#[test]
fn history_requires_permission_for_info() {
    let (server, port) = start(&["--requirepass", "secret"]);
    let rules = [("AUTH secret", "+OK"), ("ACL SETUSER reader on >pass +get ~*", "+OK")];
    assert_replies(&mut server.client(), &rules);
    assert_eq!(get(port, "/", "").0, 401);
    assert_eq!(get(port, "/api/past/1/0", "").0, 401);
    // reader:pass, default:secret
    let reader = "Authorization: Basic cmVhZGVyOnBhc3M=\r\n";
    assert_eq!(get(port, "/", reader).0, 200);
    assert_eq!(get(port, "/api/past/1/0", reader).0, 403);
    assert_eq!(get(port, "/api/past/1/0", "Authorization: Basic ZGVmYXVsdDpzZWNyZXQ=\r\n").0, 200);
}

#[test]
fn replica_sync_and_disconnect_are_recorded_as_events() {
    let (primary, port) = start(&[]);
    let events = || history(port, 0)["events"].to_string();
    {
        let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
        let name = format!("Replica 127.0.0.1:{}", replica.port);
        wait_until("the sync event is recorded", || {
            events().contains(&format!("{name} is in sync"))
        });
    }
    wait_until("the disconnect event is recorded", || events().contains("disconnected"));
}
