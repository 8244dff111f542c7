//! Tests of cluster nodes as real processes: discovery, convergence, redirection and malformed bus
//! input. One test includes a Valkey node.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::support::commands::info;
use crate::support::{
    Client, Reply, Server, TEST_TIMEOUT, allow_protocol_errors, valkey, wait_until,
};

/// The node timeout is long, so that an overloaded machine causes no false failure detection.
const OPTIONS: &[&str] = &["--cluster-enabled", "yes", "--cluster-node-timeout", "15000"];

pub(crate) fn start_cluster_node() -> Server {
    Server::start(OPTIONS)
}

/// Sends a space-separated command on a new connection and returns the formatted reply.
pub(crate) fn call_node(server: &Server, line: &str) -> String {
    let args: Vec<&str> = line.split(' ').collect();
    server.client().call(&args).to_string()
}

pub(crate) fn node_text(server: &Server, line: &str) -> String {
    let args: Vec<&str> = line.split(' ').collect();
    match server.client().call(&args) {
        Reply::Bulk(text) | Reply::Verbatim(text) => {
            String::from_utf8(text).expect("the reply should be UTF-8")
        }
        other => panic!("{line}: {other}"),
    }
}

#[track_caller]
pub(crate) fn wait_for_cluster(description: &str, nodes: &[&Server], is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !is_done() {
        if Instant::now() > deadline {
            for node in nodes {
                eprintln!("{}\n{}", node_text(node, "CLUSTER NODES"), node.log());
            }
            panic!("timed out after {TEST_TIMEOUT:?} waiting until {description}");
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Returns the ID and the slots of every node, as `server` sees them.
fn slot_view(server: &Server) -> Vec<String> {
    let text = node_text(server, "CLUSTER NODES");
    let mut view: Vec<String> = (text.lines())
        .map(|line| {
            let args: Vec<&str> = line.split(' ').collect();
            format!("{} {}", args[0], args[8..].join(" "))
        })
        .collect();
    view.sort();
    view
}

/// Forms a cluster from `nodes` and distributes the slots evenly, in order.
pub(crate) fn form_cluster(nodes: &[&Server]) {
    for node in &nodes[1..] {
        assert_eq!(call_node(nodes[0], &format!("CLUSTER MEET 127.0.0.1 {}", node.port)), "+OK");
    }
    wait_for_cluster("all nodes know each other", nodes, || {
        nodes.iter().all(|node| slot_view(node).len() == nodes.len())
    });
    for (index, node) in nodes.iter().enumerate() {
        let first = 16384 * index / nodes.len();
        let last = 16384 * (index + 1) / nodes.len() - 1;
        assert_eq!(call_node(node, &format!("CLUSTER ADDSLOTSRANGE {first} {last}")), "+OK");
    }
    wait_for_cluster("the cluster is up", nodes, || {
        let up = |node: &&Server| node_text(node, "CLUSTER INFO").contains("cluster_state:ok\r\n");
        nodes.iter().all(up)
            && nodes.windows(2).all(|pair| slot_view(pair[0]) == slot_view(pair[1]))
    });
}

/// Nodes ping each other at most every 100 ms, which must not count as a loss of contact.
#[test]
fn cluster_forms_with_a_node_timeout_of_one_millisecond() {
    let options = ["--cluster-enabled", "yes", "--cluster-node-timeout", "1"];
    let [first, second] = [(); 2].map(|()| Server::start(&options));
    form_cluster(&[&first, &second]);
    wait_until("a write is accepted", || call_node(&second, "SET foo bar") == "+OK");
}

/// ioredis cannot connect to an empty host.
#[test]
fn lone_node_reports_the_address_that_the_client_connected_to() {
    let node = start_cluster_node();
    form_cluster(&[&node]);
    let replies =
        || ["SLOTS", "SHARDS", "NODES"].map(|it| call_node(&node, &format!("CLUSTER {it}")));
    let check = |ip: &str| {
        let [slots, shards, nodes] = replies();
        assert!(slots.starts_with(&format!("[[:0, :16383, [\"{ip}\", ")), "{slots}");
        assert!(shards.contains(&format!(r#""ip", "{ip}", "endpoint", "{ip}""#)), "{shards}");
        assert!(nodes.contains(&format!(" {ip}:{}@", node.port)), "{nodes}");
    };
    check("127.0.0.1");
    assert_eq!(call_node(&node, "CONFIG SET cluster-announce-ip 10.1.2.3"), "+OK");
    check("10.1.2.3");
}

/// `foo` is in slot 12182, which belongs to the last node in a cluster of two or three.
#[test]
fn three_nodes_converge_and_redirect_clients() {
    let nodes = [start_cluster_node(), start_cluster_node(), start_cluster_node()];
    let [first, second, third] = &nodes;
    form_cluster(&[first, second, third]);
    let moved = format!("-MOVED 12182 127.0.0.1:{}", third.port);
    assert_eq!(call_node(first, "SET foo bar"), moved);
    assert_eq!(call_node(second, "GET foo"), moved);
    assert_eq!(call_node(third, "SET foo bar"), "+OK");
    assert_eq!(call_node(third, "GET foo"), "\"bar\"");
    assert_eq!(
        call_node(first, "MGET a b"),
        r"-CROSSSLOT Keys in request don't hash to the same slot"
    );

    // A redirected command aborts the transaction in which it was queued.
    let mut client = first.client();
    assert_eq!(client.call(&["MULTI"]).to_string(), "+OK");
    assert_eq!(client.call(&["SET", "foo", "1"]).to_string(), moved);
    assert!(client.call(&["EXEC"]).to_string().starts_with("-EXECABORT"));

    // INFO reports the memory of the links.
    let page = node_text(first, "INFO memory");
    let links = page.lines().find_map(|line| line.strip_prefix("mem_cluster_links:"));
    assert!(
        links.is_some_and(|bytes| bytes.parse().is_ok_and(|bytes: u64| bytes > 0)),
        "{links:?}"
    );

    // A message published on one node reaches subscribers on another.
    let mut subscriber = third.client();
    subscriber.call(&["SUBSCRIBE", "news"]);
    call_node(first, "PUBLISH news hello");
    assert_eq!(
        subscriber.read().expect("a message").to_string(),
        "[\"message\", \"news\", \"hello\"]"
    );
}

/// Returns a cluster of two nodes whose links outlast a test, and a subscriber on the second one.
fn start_publishing_pair() -> ([Server; 2], Client) {
    let options = ["--cluster-enabled", "yes", "--cluster-node-timeout", "3600000"];
    let nodes = [(); 2].map(|()| Server::start(&options));
    form_cluster(&[&nodes[0], &nodes[1]]);
    let mut subscriber = nodes[1].client();
    subscriber.call(&["CONFIG", "SET", "client-output-buffer-limit", "pubsub 0 0 0"]);
    subscriber.call(&["SUBSCRIBE", "news"]);
    (nodes, subscriber)
}

fn dropped_messages(server: &Server) -> usize {
    let info = node_text(server, "CLUSTER INFO");
    let count =
        info.lines().find_map(|line| line.strip_prefix("cluster_stats_messages_publish_dropped:"));
    count.and_then(|count| count.parse().ok()).expect("CLUSTER INFO has the counter")
}

/// A publisher that waited for the node timeout would time out.
#[test]
fn frozen_node_does_not_delay_publishers_and_disconnects_its_subscribers() {
    let ([first, second], mut subscriber) = start_publishing_pair();
    let (client, message) = (&mut first.client(), "x".repeat(1 << 20));
    let limit =
        info(client, "memory", "used_memory").parse::<u64>().expect("a number") + (16 << 20);
    client.call(&["CONFIG", "SET", "maxmemory", &limit.to_string()]);
    second.while_stopped(|| {
        for _ in 0..280 {
            assert_eq!(client.call(&["PUBLISH", "news", &message]), Reply::Int(0));
        }
        assert_eq!(call_node(&first, "SET bar queues-do-not-count"), "+OK");
    });
    let dropped = dropped_messages(&first);
    // The limit of the queue falls from 256 MB to 32 MB after a second.
    assert!((10..250).contains(&dropped), "{dropped}");
    let error = std::iter::repeat_with(|| subscriber.read()).find_map(Result::err);
    let kind = error.expect("the messages end").kind();
    assert!(matches!(kind, ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset), "{kind}");
    let mut subscriber = second.client();
    subscriber.call(&["SUBSCRIBE", "later"]);
    wait_until("messages arrive again", || {
        client.call(&["PUBLISH", "later", "again"]);
        subscriber.has_reply()
    });
    assert!(subscriber.read().expect("a message").to_string().ends_with("\"again\"]"));
}

/// The receiver runs for a small part of the time, so that the queue fills.
#[test]
fn node_that_is_slower_than_a_burst_loses_no_message() {
    let ([first, second], mut subscriber) = start_publishing_pair();
    let (count, message) = (150, "x".repeat(1 << 20));
    std::thread::scope(|scope| {
        let publisher = scope.spawn(|| {
            let client = &mut first.client();
            (0..count).for_each(|_| _ = client.call(&["PUBLISH", "news", &message]));
        });
        while !publisher.is_finished() {
            second.while_stopped(|| std::thread::sleep(Duration::from_millis(50)));
            std::thread::sleep(Duration::from_millis(10));
        }
    });
    assert_eq!(dropped_messages(&first), 0);
    (0..count).for_each(|_| _ = subscriber.read().expect("a message"));
}

const UNKNOWN_COMMAND_ERROR: &str = r"-ERR unknown command 'NOSUCH'";

#[test]
fn migrating_slot_is_routed_per_key() {
    let nodes = [start_cluster_node(), start_cluster_node()];
    let [other, owner] = &nodes;
    form_cluster(&[other, owner]);
    let (owner_id, other_id) = (node_text(owner, "CLUSTER MYID"), node_text(other, "CLUSTER MYID"));
    assert_eq!(call_node(owner, "SET foo bar"), "+OK");
    assert_eq!(call_node(other, &format!("CLUSTER SETSLOT 12182 IMPORTING {owner_id}")), "+OK");
    assert_eq!(call_node(owner, &format!("CLUSTER SETSLOT 12182 MIGRATING {other_id}")), "+OK");

    assert_eq!(call_node(owner, "GET foo"), "\"bar\"");
    assert_eq!(call_node(owner, "GET {foo}x"), format!("-ASK 12182 127.0.0.1:{}", other.port));
    assert_eq!(
        call_node(owner, "MGET foo {foo}x"),
        "-TRYAGAIN Multiple keys request during rehashing of slot"
    );
    assert_eq!(call_node(other, "GET {foo}x"), format!("-MOVED 12182 127.0.0.1:{}", owner.port));
    // A key in another database may or may not have been migrated.
    for line in ["MOVE foo 1", "COPY foo foo DB 1", "COPY foo {foo}x REPLACE DB 1"] {
        for node in [owner, other] {
            assert!(call_node(node, line).starts_with("-TRYAGAIN"), "{line}");
        }
    }
    assert_eq!(call_node(owner, "COPY foo foo DB"), "-ERR syntax error");
    let mut client = other.client();
    assert_eq!(client.call(&["ASKING"]).to_string(), "+OK");
    assert_eq!(client.call(&["SET", "{foo}x", "1"]).to_string(), "+OK");
    let again = client.call(&["GET", "{foo}x"]).to_string();
    assert!(again.starts_with("-MOVED"), "ASKING applies to one command only: {again}");
    let moved = format!("-MOVED 12182 127.0.0.1:{}", owner.port);
    let aborted = "-EXECABORT Transaction discarded because of previous errors.";
    for (line, replies) in [
        ("ASKING, ASKING, GET {foo}x, GET {foo}x", ["+OK", "+OK", "\"1\"", &moved].as_slice()),
        ("ASKING, PING, GET {foo}x", &["+OK", "+PONG", &moved]),
        ("ASKING, NOSUCH, GET {foo}x", &["+OK", UNKNOWN_COMMAND_ERROR, &moved]),
        (
            "ASKING, MULTI, GET {foo}x, PING, GET {foo}x, EXEC, GET {foo}x",
            &["+OK", "+OK", "+QUEUED", "+QUEUED", "+QUEUED", "[\"1\", +PONG, \"1\"]", &moved],
        ),
        ("ASKING, MULTI, DISCARD, GET {foo}x", &["+OK", "+OK", "+OK", &moved]),
        (
            "MULTI, ASKING, GET {foo}x, EXEC, GET {foo}x",
            &["+OK", "+QUEUED", &moved, aborted, &moved],
        ),
    ] {
        for (command, reply) in line.split(", ").zip(replies) {
            let args: Vec<_> = command.split(' ').collect();
            assert_eq!(client.call(&args).to_string(), *reply, "{command} of {line}");
        }
    }

    let assign_slot = format!("CLUSTER SETSLOT 12182 NODE {other_id}");
    assert!(call_node(owner, &assign_slot).starts_with(r"-ERR Can't assign hashslot 12182"));
    assert_eq!(call_node(owner, "CLUSTER GETKEYSINSLOT 12182 10"), "[\"foo\"]");
    let mut blocked = owner.client();
    blocked.send(&["BLPOP", "{foo}list", "0"]).expect("the request should be sent");
    // The list does not exist here, so the client gets an ASK redirection instead of blocking.
    assert!(blocked.read().expect("a reply").to_string().starts_with("-ASK 12182"));
    assert_eq!(call_node(owner, "DEL foo"), ":1");
    assert_eq!(call_node(other, &assign_slot), "+OK");
    assert_eq!(call_node(owner, &assign_slot), "+OK");
    assert_eq!(call_node(owner, "GET foo"), format!("-MOVED 12182 127.0.0.1:{}", other.port));
    assert_eq!(call_node(other, "GET {foo}x"), "\"1\"");
    wait_for_cluster("both see the slot move", &[owner, other], || {
        slot_view(owner) == slot_view(other)
    });
}

#[test]
fn blocked_client_is_redirected_when_its_slot_moves() {
    let nodes = [start_cluster_node(), start_cluster_node()];
    let [other, owner] = &nodes;
    form_cluster(&[other, owner]);
    let mut blocked = owner.client();
    blocked.send(&["BLPOP", "foo", "0"]).expect("the request should be sent");
    wait_for_cluster("the client is blocked", &nodes.each_ref(), || {
        node_text(owner, "INFO clients").contains("blocked_clients:1\r\n")
    });
    let other_id = node_text(other, "CLUSTER MYID");
    assert_eq!(call_node(owner, &format!("CLUSTER SETSLOT 12182 NODE {other_id}")), "+OK");
    assert_eq!(
        blocked.read().expect("a reply").to_string(),
        format!("-MOVED 12182 127.0.0.1:{}", other.port)
    );
}

#[test]
fn garbage_on_the_bus_closes_only_that_link() {
    allow_protocol_errors();
    let mut node = start_cluster_node();
    assert_eq!(call_node(&node, "CLUSTER ADDSLOTSRANGE 0 16383"), "+OK");
    let bus = ("127.0.0.1", node.port + 10_000);
    let mut oversized = b"RCmb".to_vec();
    oversized.extend_from_slice(&u32::MAX.to_be_bytes());
    oversized.extend_from_slice(&[0, 1, 0, 0, 0, 0, 0, 0]);
    let mut malformed = b"RCmb".to_vec();
    malformed.extend_from_slice(&2256u32.to_be_bytes());
    malformed.extend_from_slice(&[0, 1, 0, 0, 0, 2, 0, 0]);
    malformed.resize(2256, b'?');
    for garbage in [b"GET / HTTP/1.1\r\n\r\n".to_vec(), vec![0; 5000], oversized, malformed] {
        let mut link = TcpStream::connect(bus).expect("the server should accept the connection");
        link.set_read_timeout(Some(TEST_TIMEOUT)).expect("a timeout above zero");
        // The node may close the link before everything is sent.
        let _ = link.write_all(&garbage);
        let mut rest = Vec::new();
        let closed = link.read_to_end(&mut rest);
        let reset = |error: &std::io::Error| error.kind() == std::io::ErrorKind::ConnectionReset;
        assert!(closed.as_ref().map_or_else(reset, |_| true), "the link stays open: {closed:?}");
        assert!(rest.is_empty(), "garbage was answered");
    }
    wait_for_cluster("the node is up", &[&node], || {
        node_text(&node, "CLUSTER INFO").contains("cluster_state:ok")
    });
    assert_eq!(call_node(&node, "CLUSTER INFO").matches("cluster_known_nodes:1").count(), 1);
    assert!(!node.has_exited());
    assert!(node.log().contains("Cluster bus"), "the error should be logged: {}", node.log());
}

#[test]
fn cluster_state_is_saved_to_nodes_conf() {
    let nodes = [start_cluster_node(), start_cluster_node()];
    let [first, second] = &nodes;
    form_cluster(&[first, second]);
    assert_eq!(call_node(first, "CLUSTER SAVECONFIG"), "+OK");
    let saved = node_text(first, "CLUSTER MYID");
    let conf = first.dir().join("nodes.conf");
    let content = std::fs::read_to_string(&conf).expect("the file should exist");
    assert!(content.contains(&format!("{saved} 127.0.0.1:{}@", first.port)), "{content}");
    assert!(content.contains("myself,master - 0 0 "), "{content}");
    assert!(content.ends_with(" lastVoteEpoch 0\n"), "{content}");
}

#[test]
#[ignore = "needs valkey-server"]
fn valkey_and_tsubame_nodes_form_one_cluster() {
    let valkey = valkey();
    let ours = start_cluster_node();
    let theirs = Server::start_binary(Path::new(&valkey), OPTIONS);
    form_cluster(&[&ours, &theirs]);
    assert_eq!(call_node(&ours, "GET foo"), format!("-MOVED 12182 127.0.0.1:{}", theirs.port));
    assert_eq!(call_node(&theirs, "GET b"), format!("-MOVED 3300 127.0.0.1:{}", ours.port));
    for (from, to) in [(&ours, &theirs), (&theirs, &ours)] {
        let mut subscriber = to.client();
        subscriber.call(&["SUBSCRIBE", "news"]);
        call_node(from, "PUBLISH news hello");
        let message = subscriber.read().expect("a message").to_string();
        assert_eq!(message, "[\"message\", \"news\", \"hello\"]");
    }
    // CLUSTER FORGET on one node propagates to the other.
    let third = start_cluster_node();
    assert_eq!(call_node(&ours, &format!("CLUSTER MEET 127.0.0.1 {}", third.port)), "+OK");
    let nodes = [&ours, &theirs, &third];
    wait_for_cluster("all three nodes know each other", &nodes, || {
        nodes.iter().all(|node| slot_view(node).len() == 3)
    });
    let nodes = [&ours, &theirs];
    let id = node_text(&third, "CLUSTER MYID");
    drop(third);
    assert_eq!(call_node(&theirs, &format!("CLUSTER FORGET {id}")), "+OK");
    wait_for_cluster("both nodes forget the third", &nodes, || {
        nodes.iter().all(|node| slot_view(node).len() == 2)
    });
}
