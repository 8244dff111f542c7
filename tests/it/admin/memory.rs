//! The admin port's buffers are bounded, count as client memory, and never cause eviction.

use std::io::{Read, Write};
use std::net::TcpStream;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use crate::admin::http::{AdminServer, JSON, connect};
use crate::support::commands::{assert_replies, info};
use crate::support::{Client, wait_until};

const MIB: u64 = 1 << 20;

fn info_number(client: &mut Client, section: &str, field: &str) -> u64 {
    info(client, section, field).parse().expect("a number")
}

/// A cache with 4 MiB to spare, a value `big` of 1 MiB, and a user without permissions.
fn nearly_full_cache() -> (AdminServer, Client) {
    let admin = AdminServer::start(&["--threads", "2", "--maxmemory-policy", "allkeys-lru"]);
    let mut client = admin.server.client();
    assert_replies(&mut client, &[("ACL SETUSER guest on >pw -@all", "+OK")]);
    client.call(&["SET", "big", &"x".repeat(MIB as usize)]);
    client.call(&["EVAL", "for i = 1, 1000 do redis.call('SET', i, i) end", "0"]);
    let max = info_number(&mut client, "memory", "used_memory") + 4 * MIB;
    client.call(&["CONFIG", "SET", "maxmemory", &max.to_string()]);
    (admin, client)
}

fn batch(command: &str, count: usize) -> String {
    format!("[{}]", vec![command; count].join(","))
}

/// Sends a request and reads only the status of the response.
fn post_without_reading(admin: &AdminServer, user: &str, body: &str) -> (u16, TcpStream) {
    let mut socket =
        connect("127.0.0.1", admin.port).expect("the server should accept the connection");
    let (login, len) = (BASE64_STANDARD.encode(user), body.len());
    let head = format!(
        "POST /api/commands HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic {login}\r\n\
         Content-Type: application/json\r\nContent-Length: {len}\r\n\r\n"
    );
    socket.write_all((head + body).as_bytes()).expect("the request should be sent");
    let mut start = [0; 12];
    socket.read_exact(&mut start).expect("a reply");
    (String::from_utf8_lossy(&start[9..]).parse().expect("a status"), socket)
}

fn run_commands(admin: &AdminServer, body: &str) -> Value {
    let response = admin.request("POST", "/api/commands", &[("Host", "localhost"), JSON], body);
    assert_eq!(response.status, 200, "{}", response.body);
    serde_json::from_str(&response.body).expect("JSON")
}

/// Waits until the buffers are freed and no longer exempt, then checks that no key was evicted.
fn check_no_eviction(client: &mut Client) {
    let max = info_number(client, "memory", "maxmemory");
    wait_until("the buffers are freed", || {
        info_number(client, "memory", "mem_clients_normal") < MIB
            && info_number(client, "memory", "used_memory") < max
    });
    assert_eq!(info_number(client, "stats", "evicted_keys"), 0);
}

#[test]
fn errors_for_a_user_without_permissions_evict_no_keys() {
    let (admin, mut client) = nearly_full_cache();
    let (status, socket) = post_without_reading(&admin, "guest:pw", &batch(r#"["a"]"#, 30_000));
    // An overloaded machine may reach the time limit first.
    assert!(matches!(status, 200 | 504), "{status}");
    drop(socket);
    check_no_eviction(&mut client);
}

#[test]
fn unread_responses_are_bounded_client_memory() {
    let (admin, mut client) = nearly_full_cache();
    assert_replies(&mut client, &[("CONFIG SET maxmemory-clients 16mb", "+OK")]);
    let body = batch(r#"["GET", "big"]"#, 7);
    // Sampled after each request: on a slow machine, early responses time out and are freed.
    let (mut unread, mut peak) = (Vec::new(), 0);
    for _ in 0..4 {
        unread.push(post_without_reading(&admin, ":", &body));
        peak = peak.max(info_number(&mut client, "memory", "mem_clients_normal"));
    }
    assert!((4 * MIB..18 * MIB).contains(&peak), "{peak}");
    assert_eq!(run_commands(&admin, r#"[["PING"]]"#), json!(["PONG"]));
    assert_eq!(admin.get("/metrics").status, 200);
    drop(unread);
    check_no_eviction(&mut client);
}

#[test]
fn worker_buffers_at_most_the_reply_limit_per_request() {
    let (admin, mut client) = nearly_full_cache();
    let keys = vec![r#""big""#; 40].join(",");
    let replies =
        run_commands(&admin, &format!(r#"[["PING"], ["MGET", {keys}], ["SET", "late", 1]]"#));
    assert_eq!(replies[0], "PONG");
    for reply in [&replies[1], &replies[2]] {
        assert!(reply["error"].as_str().is_some_and(|it| it.starts_with("TOOLONG")), "{reply}");
    }
    assert_replies(&mut client, &[("EXISTS late", ":0")]);
    assert_eq!(info_number(&mut client, "stats", "client_output_buffer_limit_disconnections"), 1);
    check_no_eviction(&mut client);
}

#[test]
fn unfinished_requests_are_client_memory() {
    let (admin, mut client) = nearly_full_cache();
    let head = "POST /api/commands HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2000000\r\n\r\n";
    let request = head.to_owned() + &" ".repeat(1_500_000);
    let send = |_| {
        let mut socket =
            connect("127.0.0.1", admin.port).expect("the server should accept the connection");
        socket.write_all(request.as_bytes()).expect("the request should be sent");
        socket
    };
    let unfinished: Vec<_> = (0..8).map(send).collect();
    wait_until("the bodies are counted", || {
        info_number(&mut client, "memory", "mem_clients_normal") > 8 * MIB
    });
    drop(unfinished);
    check_no_eviction(&mut client);
}

#[test]
fn large_batch_runs_in_order() {
    let admin = AdminServer::start(&[]);
    let expected: Vec<u64> = (1..=1000).collect();
    assert_eq!(
        run_commands(&admin, &batch(r#"["INCRBY", {"base64": "/w=="}, 1]"#, 1000)),
        json!(expected)
    );
    assert_eq!(run_commands(&admin, "[]"), json!([]));
}
