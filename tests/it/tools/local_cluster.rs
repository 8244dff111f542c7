//! Tests of `tsubame local-cluster`: port conflicts with other servers, options and termination.

use std::io::{BufRead, BufReader, Read};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Output, Stdio};

use crate::support::commands::{assert_replies, info};
use crate::support::{Client, Server, free_port, free_ports, wait_until};

fn command(port: u16, options: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tsubame"));
    command.args(["local-cluster", "--threads", "1", "--port", &port.to_string()]).args(options);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn startup_error(port: u16, options: &[&str]) -> String {
    let Output { status, stderr, .. } =
        command(port, options).output().expect("the process should be running");
    assert!(!status.success(), "startup should have failed");
    String::from_utf8_lossy(&stderr).into_owned()
}

/// Starts a cluster with one primary and waits until it is up.
fn start_node(port: u16, options: &[&str]) -> Child {
    let mut cluster = command(port, &["--nodes", "1"])
        .args(options)
        .spawn()
        .expect("the process should be running");
    let mut line = String::new();
    BufReader::new(cluster.stdout.as_mut().expect("the stream should be piped"))
        .read_line(&mut line)
        .expect("the output should be readable");
    if !line.contains("The cluster is up") {
        let mut errors = String::new();
        cluster
            .stderr
            .take()
            .expect("the stream should be piped")
            .read_to_string(&mut errors)
            .expect("the output should be readable");
        panic!("{line}{errors}");
    }
    cluster
}

#[test]
fn port_in_use_is_reported_and_its_owner_is_not_modified() {
    let server = Server::start(&["--cluster-enabled", "yes", "--cluster-port", "0"]);
    let output = startup_error(server.port, &["--nodes", "1"]);
    assert!(output.contains(&format!("port {} is not available", server.port)), "{output}");
    assert_eq!(info(&mut server.client(), "cluster_info", "cluster_slots_assigned"), "0");

    let port = free_port();
    let _bus = TcpListener::bind(("127.0.0.1", port + 10_000)).expect("the port should be free");
    let output = startup_error(port, &["--nodes", "1"]);
    assert!(output.contains(&format!("bus port {} is not available", port + 10_000)), "{output}");
}

#[test]
fn node_startup_error_is_reported() {
    let output = startup_error(free_port(), &["--nodes", "1", "--maxmemmory", "1gb"]);
    assert!(output.contains("maxmemmory \"1gb\""), "{output}");
    assert!(output.contains("Bad directive"), "{output}");
}

#[test]
fn nodes_exit_with_their_parent_process() {
    let port = free_port();
    let mut cluster = start_node(port, &[]);
    assert_replies(
        &mut Client::connect(port).expect("the server should accept the connection"),
        &[("SET a 1", "+OK")],
    );
    // SIGKILL gives the parent no chance to stop the nodes.
    cluster.kill().expect("the process should be running");
    cluster.wait().expect("the process should exit");
    wait_until("the node exits", || TcpStream::connect(("127.0.0.1", port)).is_err());
}

#[test]
fn dashboard_address_is_printed() {
    let mut cluster =
        command(free_port(), &["--nodes", "1"]).spawn().expect("the process should be running");
    let output = BufReader::new(cluster.stdout.take().expect("the stream should be piped")).lines();
    let address = output.map_while(Result::ok).find_map(|line| {
        let (address, _) = line.trim().strip_prefix("http://")?.split_once('/')?;
        Some(address.to_owned())
    });
    let address = address.expect("the address should be printed");
    assert!(TcpStream::connect(&address).is_ok(), "{address}");
    cluster.kill().expect("the process should be running");
    cluster.wait().expect("the process should exit");
}

#[test]
fn nodes_share_the_password_and_get_separate_admin_ports() {
    let (admin, port) = (free_ports(2), free_ports(2));
    let options = ["--replicas", "1", "--requirepass", "pw", "--admin-port", &admin.to_string()];
    let mut cluster = start_node(port, &options);
    let replica = &mut Client::connect(port + 1).expect("the server should accept the connection");
    let ports = format!(r#"["admin-port", "{}"]"#, admin + 1);
    assert_replies(replica, &[("AUTH pw", "+OK"), ("CONFIG GET admin-port", &ports)]);
    assert_eq!(info(replica, "replication", "master_link_status"), "up");
    cluster.kill().expect("the process should be running");
    cluster.wait().expect("the process should exit");
}

#[test]
#[cfg(target_os = "linux")]
fn secrets_are_not_in_the_process_list() {
    let options = "--nodes 1 --set-proc-title no --cluster-bus-secret hidden-secret-of-the-bus \
        --user app on >hidden";
    for (password, option) in [("hidden \"a\"", None), ("hidden-b", Some("--requirepass=hidden-b"))]
    {
        let port = free_port();
        let mut command = command(port, &Vec::from_iter(options.split(' ').chain(option)));
        let mut cluster = command.env("REDISCLI_AUTH", "hidden \"a\"").spawn().expect("it starts");
        cluster.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("the cluster is up");
        let client = &mut Client::connect(port).expect("the node listens");
        let reply = client.call(&["AUTH", password]).to_string();
        let lines = [cluster.id().to_string(), info(client, "server", "process_id")]
            .map(|pid| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).expect("it runs"));
        cluster.kill().and_then(|()| cluster.wait()).expect("the process should exit");
        assert_eq!(reply, "+OK");
        assert!(lines[0].contains("local-cluster"), "{lines:?}");
        assert!(!lines.concat().contains("hidden"), "{lines:?}");
    }
}

#[test]
#[ignore = "slow"]
fn status_line_counts_a_replicated_key_once() {
    let port = free_ports(2);
    let options = ["--nodes", "1", "--replicas", "1", "--repl-diskless-sync-delay", "0"];
    let mut cluster = command(port, &options).spawn().expect("the process should be running");
    let output = BufReader::new(cluster.stdout.take().expect("the stream should be piped")).lines();
    let mut statuses = output.map_while(Result::ok).filter(|line| line.contains("nodes up"));
    statuses.next().expect("the cluster should start");
    let primary = &mut Client::connect(port).expect("the server should accept the connection");
    assert_replies(primary, &[("SET a 1", "+OK")]);
    primary.call(&["WAIT", "1", "0"]);
    let status = statuses.find(|line| !line.contains("| 0 keys"));
    cluster.kill().expect("the process should be running");
    cluster.wait().expect("the process should exit");
    assert!(status.as_ref().is_some_and(|line| line.contains("| 1 keys")), "{status:?}");
}

/// Runs `--kill-one` until the killed node has rejoined. Checks that no write is lost, and returns
/// the output.
fn kill_one(port: u16, options: &[&str]) -> String {
    let mut cluster = command(port, options)
        .args(["--kill-one", "--admin-port", "0"])
        .spawn()
        .expect("the process should be running");
    let output = BufReader::new(cluster.stdout.take().expect("the stream should be piped")).lines();
    let text: String =
        output.map_while(Result::ok).take_while(|it| !it.contains("nodes up")).collect();
    cluster.kill().expect("the process should be running");
    let errors = cluster.wait_with_output().expect("the process should exit").stderr;
    assert!(text.contains("is back"), "{text}{}", errors.escape_ascii());
    assert!(text.contains("Lost 0 of ") && !text.contains("Lost 0 of 0 "), "{text}");
    text
}

/// The tool once followed `MOVED`, and took the first node for the primary of any key.
#[test]
fn kill_one_reports_the_failover_of_the_shard_that_it_writes_to() {
    let port = free_ports(6);
    let text = kill_one(port, &[]);
    // The key is in slot 10361, which belongs to the second shard.
    let (primary, replica) = (port + 1, port + 4);
    assert!(
        text.contains(&format!("Port {primary} is back, as a replica of {replica}.")),
        "{text}"
    );
}

#[test]
#[ignore = "slow"]
fn kill_one_finds_all_acknowledged_writes_with_strong_consistency() {
    let sentinel_port = free_ports(3).to_string();
    for options in [["--strong", "--nodes", "1"], ["--sentinel", "--sentinel-port", &sentinel_port]]
    {
        kill_one(free_ports(3), &options);
    }
}
