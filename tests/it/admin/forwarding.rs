//! Tests of batches that the admin port forwards to another node, and of expected replies. The
//! cases with TLS are in `security/tls.rs`.

use std::net::TcpListener;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use crate::admin::http::{
    AdminServer, HttpResponse, JSON, REMOTE_ADDRESS, connect, http_request_over,
    in_network_namespace,
};
use crate::cluster::nodes::{call_node, form_cluster, node_text};
use crate::support::commands::assert_replies;
use crate::support::{Server, wait_until};

/// Two primaries. `foo` belongs to `other`, and `bar` to `entry`.
struct Pair {
    entry: AdminServer,
    other: Server,
    other_id: String,
}

impl Pair {
    fn start(options: &[&str]) -> Self {
        let cluster = ["--cluster-enabled", "yes", "--cluster-node-timeout", "60000"];
        let options = [&cluster, options].concat();
        let (entry, other) = (AdminServer::start(&options), Server::start(&options));
        form_cluster(&[&entry.server, &other]);
        let other_id = node_text(&other, "CLUSTER MYID");
        Self { entry, other, other_id }
    }

    /// Sends `commands` for the node `id` from `address`. `user` is `name:password`.
    fn send(&self, address: &str, user: &str, id: &str, commands: &Value) -> HttpResponse {
        let authorization = format!("Basic {}", BASE64_STANDARD.encode(user));
        let headers = [("Host", address), ("Authorization", &authorization), JSON];
        let socket = connect(address, self.entry.port).expect("a connection");
        let path = format!("/api/nodes/{id}/commands");
        http_request_over(socket, "POST", &path, &headers, &commands.to_string()).expect("a reply")
    }

    fn forward(&self, user: &str, commands: &Value) -> HttpResponse {
        self.send("127.0.0.1", user, &self.other_id, commands)
    }
}

#[track_caller]
fn assert_fails(response: &HttpResponse, status: u16, cause: &str) {
    assert!(response.status == status && response.body.contains(cause), "{response:?}");
}

#[test]
fn batches_run_on_the_named_node_within_the_reply_limit() {
    let pair = Pair::start(&[]);
    let commands = json!([["SET", "foo", { "base64": "/wA=" }], ["GET", "foo"], ["GET", "bar"]]);
    let moved = format!("MOVED 5061 127.0.0.1:{}", pair.entry.server.port);
    let replies = json!(["OK", { "base64": "/wA=" }, { "error": moved }]);
    pair.forward(":", &commands).assert_is(200, &replies.to_string());
    assert_eq!(call_node(&pair.other, "STRLEN foo"), ":2");

    let own_id = node_text(&pair.entry.server, "CLUSTER MYID");
    pair.send("127.0.0.1", ":", &own_id, &json!([["GET", "bar"]])).assert_is(200, "[null]");

    let commands = json!([["SETRANGE", "foo", 33 << 20, "x"], ["GET", "foo"]]);
    assert_fails(&pair.forward(":", &commands), 200, r#"[34603009,{"error":"TOOLONG"#);
}

#[test]
fn the_other_node_applies_its_own_acl_rules() {
    let pair = Pair::start(&[]);
    let (entry, other) = (&mut pair.entry.server.client(), &mut pair.other.client());
    assert_replies(entry, &[("ACL SETUSER ada on >a +@all ~*", "+OK")]);
    let write = json!([["SET", "foo", "1"], ["ACL", "WHOAMI"]]);

    // The default user of the other node could run the commands, but it is not a fallback.
    assert_fails(&pair.forward("ada:a", &write), 403, "rejected the user: WRONGPASS");
    assert_replies(other, &[("ACL SETUSER ada on >b +acl|whoami +get ~*", "+OK")]);
    assert_fails(&pair.forward("ada:a", &write), 403, "rejected the user: WRONGPASS");
    // The login must be valid on the entry node too.
    assert_eq!(pair.forward("ada:b", &write).status, 401);

    assert_replies(other, &[("ACL SETUSER ada >a", "+OK")]);
    let body = pair.forward("ada:a", &write).body;
    assert!(body.starts_with(r#"[{"error":"NOPERM"#) && body.ends_with(r#","ada"]"#), "{body}");

    // The credentials of the node itself are not used.
    assert_replies(entry, &[("CONFIG SET primaryauth secret", "+OK")]);
    assert_replies(other, &[("CONFIG SET requirepass secret", "+OK")]);
    assert_fails(&pair.forward(":", &write), 403, "WRONGPASS");
    assert_replies(other, &[("EXISTS foo", ":0")]);
}

#[test]
fn password_goes_only_to_a_node_that_has_proved_the_password_of_the_cluster() {
    let (pair, ping) = (Pair::start(&[]), json!([["PING"]]));
    assert_eq!(call_node(&pair.entry.server, "CONFIG SET requirepass secret"), "+OK");
    assert_fails(&pair.forward(":secret", &ping), 403, "has not proved the password");
    assert_eq!(call_node(&pair.other, "CONFIG SET requirepass secret"), "+OK");
    wait_until("the batch runs", || pair.forward(":secret", &ping).status == 200);
}

#[test]
fn only_members_of_the_cluster_are_contacted() {
    let pair = Pair::start(&[]);
    let ping = json!([["PING"]]);
    let outsider = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let silent_bus = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let [port, bus_port] =
        [&outsider, &silent_bus].map(|it| it.local_addr().expect("an address").port());
    for id in [format!("127.0.0.1:{port}"), "0".repeat(40)] {
        assert_fails(&pair.send("127.0.0.1", ":", &id, &ping), 404, "no node");
    }

    call_node(&pair.entry.server, &format!("CLUSTER MEET 127.0.0.1 {port} {bus_port}"));
    let nodes = node_text(&pair.entry.server, "CLUSTER NODES");
    let line = nodes.lines().find(|line| line.contains("handshake")).expect("a handshake");
    assert_fails(&pair.send("127.0.0.1", ":", &line[..40], &ping), 502, "handshake");
    outsider.set_nonblocking(true).expect("a valid socket");
    assert!(outsider.accept().is_err(), "the admin port connected to the address");

    // The checks against cross-site requests and DNS rebinding apply.
    let path = format!("/api/nodes/{}/commands", pair.other_id);
    let status = |headers| pair.entry.request("POST", &path, headers, r#"[["PING"]]"#).status;
    assert_eq!(status(&[("Host", "localhost"), JSON]), 200);
    assert_eq!(status(&[("Host", "localhost"), ("Content-Type", "text/plain")]), 415);
    assert_eq!(status(&[("Host", "evil.example"), JSON]), 403);
}

#[test]
fn an_unreachable_node_is_reported_and_runs_nothing() {
    let mut pair = Pair::start(&[]);
    let write = json!([["SET", "foo", "1"]]);
    pair.other.while_stopped(|| {
        assert_fails(&pair.forward(":", &write), 502, "unreachable: no reply within 3 seconds");
    });
    pair.forward(":", &json!([["EXISTS", "foo"]])).assert_is(200, "[0]");
    pair.other.kill();
    assert_fails(&pair.forward(":", &write), 502, "unreachable: Connection refused");
    call_node(&pair.entry.server, "CONFIG SET cluster-node-timeout 100");
    wait_until("the node is no longer contacted", || {
        pair.forward(":", &write).body.contains("does not respond on the cluster bus")
    });
}

#[test]
#[ignore = "needs unshare, ip and network namespaces"]
fn a_remote_caller_does_not_become_local_in_a_namespace() {
    if !in_network_namespace() {
        return;
    }
    let pair = Pair::start(&["--enable-debug-command", "local", "--admin-bind", "0.0.0.0"]);
    call_node(&pair.entry.server, "CONFIG SET protected-mode no");
    let debug = json!([["DEBUG", "SLEEP", 0]]);
    pair.forward(":", &debug).assert_is(200, r#"["OK"]"#);
    let response = pair.send(REMOTE_ADDRESS, ":", &pair.other_id, &debug);
    assert_fails(&response, 403, "would treat the caller as local");
}

#[test]
fn a_batch_ends_at_an_unexpected_reply() {
    let admin = AdminServer::start(&[]);
    let run = |commands: Value| {
        admin.request(
            "POST",
            "/api/commands",
            &[("Host", "localhost"), JSON],
            &commands.to_string(),
        )
    };
    let binary = json!({ "base64": "/wA=" });
    run(json!([["MSET", "text", "1\n\"", "binary", binary, "one", "1"], ["ZADD", "z", 1, "m"]]));
    let cases = [
        (json!(["GET", "text"]), json!("1\n\""), true),
        (json!(["GET", "text"]), json!("1"), false),
        (json!(["GET", "binary"]), binary.clone(), true),
        (json!(["GET", "binary"]), json!({ "base64": "/wE=" }), false),
        (json!(["GET", "one"]), json!("1.0"), false),
        (json!(["GET", "missing"]), Value::Null, true),
        (json!(["GET", "missing"]), json!("null"), false),
        (json!(["GET", "z"]), Value::Null, false),
        (json!(["EXISTS", "z"]), json!(1), true),
        (json!(["EXISTS", "z"]), json!(0), false),
        (json!(["ZSCORE", "z", "m"]), json!("1"), true),
    ];
    let client = &mut admin.server.client();
    for (command, expect, continues) in cases {
        // A long batch is sent in groups of several commands.
        let mut commands = vec![json!(["INCR", "count"]); 200];
        commands[0] = json!(["SET", "count", 0]);
        commands[1] = json!({ "command": command, "expect": expect });
        let replies: Vec<Value> = serde_json::from_str(&run(commands.into()).body).expect("JSON");
        let (len, count) = if continues { (200, "\"198\"") } else { (2, "\"0\"") };
        assert_eq!(replies.len(), len, "{command} {expect}");
        assert_replies(client, &[("GET count", count)]);
    }
    assert_eq!(run(json!([{ "command": ["PING"] }])).status, 422);
    assert_eq!(run(json!([{ "command": ["PING"], "expect": { "base64": "?" } }])).status, 400);
}
