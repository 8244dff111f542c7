//! Authentication of the cluster bus with `cluster-bus-secret`.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};

use crate::cluster::nodes::{call_node, form_cluster, node_text, wait_for_cluster};
use crate::support::{Server, TEST_TIMEOUT, free_port, wait_until};

const OLD: &str = "the-old-secret-of-the-bus";
const NEW: &str = "the-new-secret-of-the-bus";
/// A MEET message that a Valkey node sent.
const MEET: &[u8] = include_bytes!("../../../crates/cluster/src/message/captured/meet.bin");

fn start_node(options: &[&str]) -> Server {
    Server::start(
        &[&["--cluster-enabled", "yes", "--cluster-ping-interval", "100"], options].concat(),
    )
}

fn start_node_with_secret(secret: &str) -> Server {
    start_node(&["--cluster-bus-secret", secret])
}

fn config_set(node: &Server, settings: &str) {
    assert_eq!(call_node(node, &format!("CONFIG SET {settings}")), "+OK");
}

fn counter(node: &Server, name: &str) -> u64 {
    let info = node_text(node, "CLUSTER INFO");
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.map_or(0, |value| value.parse().expect("a number"))
}

fn connect(node: &Server) -> TcpStream {
    let socket = TcpStream::connect(("127.0.0.1", node.port + 10_000))
        .expect("the server should accept the connection");
    socket.set_read_timeout(Some(TEST_TIMEOUT)).expect("an open socket");
    socket
}

/// Reads until the node closes the connection, and returns how many bytes it sent.
fn bytes_until_closed(mut socket: TcpStream) -> usize {
    let mut received = Vec::new();
    if let Err(error) = socket.read_to_end(&mut received) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }
    received.len()
}

/// Waits until heartbeats have travelled on the links between the nodes.
fn wait_for_heartbeats(nodes: &[&Server]) {
    let pongs = |node| counter(node, "cluster_stats_messages_pong_received");
    for node in nodes {
        let before = pongs(node);
        wait_for_cluster("heartbeats are answered", nodes, || pongs(node) >= before + 2);
    }
}

/// Returns the creation times of a node's links.
fn link_times(node: &Server) -> Vec<String> {
    let links = call_node(node, "CLUSTER LINKS");
    let times = links.split("\"create-time\", ").skip(1);
    times.map(|rest| rest.split(',').next().unwrap_or_default().to_owned()).collect()
}

#[test]
fn messages_of_unauthenticated_peers_are_not_processed() {
    let node = start_node_with_secret(OLD);
    let hello = [&b"TSBAUTH1"[..], &[7; 32]].concat();
    let attempts = [
        (MEET.to_vec(), 0),
        ([&hello, MEET].concat(), hello.len()),
        // Records with no tag, with a wrong tag, and with an enormous length.
        ([&hello, &[0, 0, 0, 0, 0][..], MEET].concat(), hello.len()),
        ([&hello, &[0, 0, 0, 0, 1][..], &[0; 32], MEET].concat(), hello.len()),
        ([&hello, &[255, 255, 255, 255, 1][..]].concat(), hello.len()),
    ];
    for (attempt, reply_max) in attempts {
        let mut socket = connect(&node);
        socket.write_all(&attempt).expect("the write should succeed");
        assert!(bytes_until_closed(socket) <= reply_max);
    }
    assert_eq!(counter(&node, "cluster_stats_messages_received"), 0);
    assert_eq!(counter(&node, "cluster_known_nodes"), 1);
}

#[test]
fn only_nodes_with_the_secret_join() {
    let (member, other, wrong, unset) = (
        start_node_with_secret(OLD),
        start_node_with_secret(OLD),
        start_node_with_secret(NEW),
        start_node(&[]),
    );
    for outsider in [&wrong, &unset] {
        call_node(outsider, &format!("CLUSTER MEET 127.0.0.1 {}", member.port));
    }
    for node in [&member, &wrong] {
        wait_until("the failure is logged", || node.log().contains("authentication with"));
    }
    form_cluster(&[&member, &other]);
    for outsider in [&wrong, &unset] {
        assert!(
            !node_text(&member, "CLUSTER NODES").contains(&node_text(outsider, "CLUSTER MYID"))
        );
    }

    // A message that spans several records.
    let (mut subscriber, message) = (other.client(), "x".repeat(200_000));
    subscriber.call(&["SUBSCRIBE", "channel"]);
    member.client().call(&["PUBLISH", "channel", &message]);
    assert!(subscriber.read().expect("a message").to_string().contains(&message));
}

/// An attacker at an address that a node connects to can pass the handshake on to another node.
#[test]
fn a_relayed_handshake_does_not_allow_injection_or_replay() {
    let (dialer, target) = (start_node_with_secret(OLD), start_node_with_secret(OLD));
    let port = free_port();
    let listener = TcpListener::bind(("127.0.0.1", port + 10_000)).expect("a free port");
    call_node(&dialer, &format!("CLUSTER MEET 127.0.0.1 {port}"));
    let (mut near, mut far) = (listener.accept().expect("the node connects").0, connect(&target));
    let pass = |from: &mut TcpStream, to: &mut TcpStream, len| {
        let mut bytes = vec![0; len];
        from.read_exact(&mut bytes)
            .and_then(|()| to.write_all(&bytes))
            .expect("both sockets should be open");
        bytes
    };
    let hello = pass(&mut near, &mut far, 40);
    pass(&mut far, &mut near, 40);
    let proof = pass(&mut near, &mut far, 37);
    pass(&mut far, &mut near, 37);
    let header = [&(MEET.len() as u32).to_be_bytes()[..], &[1]].concat();
    far.write_all(&[&header, MEET, &proof[5..]].concat()).expect("the request should be sent");
    assert_eq!(bytes_until_closed(far), 0);

    let mut replay = connect(&target);
    replay.write_all(&[hello, proof].concat()).expect("the request should be sent");
    assert!(bytes_until_closed(replay) <= 40);
    assert_eq!(counter(&target, "cluster_stats_messages_received"), 0);
}

#[test]
fn idle_connections_are_limited_and_do_not_keep_nodes_out() {
    let options = ["--cluster-bus-secret", OLD, "--cluster-node-timeout", "600000"];
    let (first, second) = (start_node(&options), start_node(&options));
    let mut idle: Vec<TcpStream> = (0..260).map(|_| connect(&first)).collect();
    assert_eq!(bytes_until_closed(idle.remove(0)), 0);
    form_cluster(&[&second, &first]);
}

#[test]
fn rotation_keeps_every_link_and_revokes_the_old_secret() {
    let (first, second) = (start_node_with_secret(OLD), start_node_with_secret(OLD));
    let nodes = [&first, &second];
    form_cluster(&nodes);
    wait_for_cluster("both links exist", &nodes, || link_times(&first).len() == 2);
    let links = link_times(&first);
    let add = format!("cluster-bus-secret {NEW} cluster-bus-previous-secret {OLD}");
    for step in [&add, "cluster-bus-previous-secret "] {
        for node in nodes {
            config_set(node, step);
            wait_for_heartbeats(&nodes);
        }
    }
    assert_eq!(link_times(&first), links);

    config_set(&second, &format!("cluster-bus-secret {OLD}"));
    wait_for_cluster("the links are closed", &nodes, || link_times(&first).is_empty());
}

#[test]
fn authentication_can_be_enabled_and_disabled_in_a_running_cluster() {
    let (first, second) = (start_node(&[]), start_node(&[]));
    let nodes = [&first, &second];
    form_cluster(&nodes);
    let mut intruder = connect(&first);
    intruder.write_all(&MEET[..8]).expect("the request should be sent");

    let optional = format!("cluster-bus-auth-required no cluster-bus-secret {OLD}");
    config_set(&first, &optional);
    // New links between a node with the secret and one without it fall back to no authentication.
    let late = start_node(&[]);
    call_node(&first, &format!("CLUSTER MEET 127.0.0.1 {}", late.port));
    wait_for_cluster("the late node joins", &nodes, || link_times(&late).len() == 4);
    let nodes = [&first, &second, &late];
    config_set(&second, &optional);
    config_set(&late, &optional);
    for node in nodes {
        config_set(node, "cluster-bus-auth-required yes");
        wait_for_heartbeats(&[node]);
    }
    assert_eq!(bytes_until_closed(intruder), 0);

    for step in ["cluster-bus-auth-required no", "cluster-bus-secret "] {
        for node in nodes {
            config_set(node, step);
            wait_for_heartbeats(&[node]);
        }
    }
}

#[test]
fn passwords_with_an_open_bus_cause_a_warning() {
    let warns = |options: &[&str]| start_node(options).log().contains("accepts unauthenticated");
    assert!(warns(&["--requirepass", "pw", "--cluster-bus-auth-required", "no"]));
    assert!(warns(&["--user", "app", "on", ">pw"]));
    assert!(warns(&["--cluster-bus-secret", OLD, "--cluster-bus-auth-required", "no"]));
    assert!(!warns(&["--requirepass", "pw", "--cluster-bus-secret", OLD]));
    assert!(!warns(&["--requirepass", "pw"]));
    assert!(!warns(&[]));
}

#[test]
fn secrets_stay_out_of_logs_and_monitor() {
    let node = start_node(&["--cluster-bus-secret", OLD, "--slowlog-log-slower-than", "0"]);
    let mut monitor = node.client();
    monitor.call(&["MONITOR"]);
    config_set(&node, &format!("cluster-bus-secret {NEW} CLUSTER-BUS-PREVIOUS-SECRET {OLD}"));
    call_node(&node, "ECHO end");
    let mut shown = call_node(&node, "SLOWLOG GET") + &node.log();
    assert!(shown.contains("(redacted)"), "{shown}");
    while !shown.ends_with("\"end\"") {
        shown += &monitor.read().expect("a line").to_string().replace('\\', "");
    }
    shown += &Server::startup_error(&["--cluster-bus-secret", OLD, "extra"]);
    assert!(!shown.contains(OLD) && !shown.contains(NEW), "{shown}");
}

#[test]
fn config_get_shows_a_password_only_by_name_and_never_a_secret_of_the_bus() {
    let node = start_node(&["--cluster-bus-secret", OLD, "--sentinel-password", OLD]);
    config_set(&node, &format!("cluster-bus-previous-secret {OLD} masterauth {NEW} masteruser me"));
    let all = call_node(&node, "CONFIG GET * master* cluster-bus-*");
    assert!(!all.contains(OLD) && !all.contains(NEW) && all.contains("\"me\""), "{all}");
    assert!(call_node(&node, "CONFIG GET * MasterAuth").contains(NEW));
    for name in ["cluster-bus-secret", "CLUSTER-BUS-PREVIOUS-SECRET", "sentinel-password"] {
        let reply = call_node(&node, &format!("CONFIG GET {name}"));
        assert!(reply.contains("(hidden:") && !reply.contains(OLD), "{reply}");
    }
}
