//! `tsubame local-cluster`: what it does to servers that are none of its nodes, and how it ends.

use std::io::{BufRead, BufReader, Read};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Output, Stdio};

use crate::suite_faults::{info, play};
use crate::support::{Client, Server, free_port, free_ports, wait_until};

fn command(port: u16, options: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tsubame"));
    command.args(["local-cluster", "--threads", "1", "--port", &port.to_string()]).args(options);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn refusal(port: u16, options: &[&str]) -> String {
    let Output { status, stderr, .. } = command(port, options).output().expect("it runs");
    assert!(!status.success(), "it started");
    String::from_utf8_lossy(&stderr).into_owned()
}

/// A cluster of one primary that is up.
fn start(port: u16, options: &[&str]) -> Child {
    let mut cluster = command(port, &["--nodes", "1"]).args(options).spawn().expect("it runs");
    let mut line = String::new();
    BufReader::new(cluster.stdout.as_mut().expect("it is a pipe"))
        .read_line(&mut line)
        .expect("it speaks");
    if !line.contains("The cluster is up") {
        let mut errors = String::new();
        cluster
            .stderr
            .take()
            .expect("it is a pipe")
            .read_to_string(&mut errors)
            .expect("it speaks");
        panic!("{line}{errors}");
    }
    cluster
}

#[test]
fn a_port_that_others_have_is_named_and_they_are_left_alone() {
    let server = Server::start(&["--cluster-enabled", "yes", "--cluster-port", "0"]);
    let told = refusal(server.port, &["--nodes", "1"]);
    assert!(told.contains(&format!("port {} cannot be had", server.port)), "{told}");
    assert_eq!(info(&mut server.client(), "cluster_info", "cluster_slots_assigned"), "0");

    let port = free_port();
    let _bus = TcpListener::bind(("127.0.0.1", port + 10_000)).expect("it was free");
    let told = refusal(port, &["--nodes", "1"]);
    assert!(told.contains(&format!("bus, {} cannot be had", port + 10_000)), "{told}");
}

#[test]
fn a_node_that_does_not_start_says_why() {
    let told = refusal(free_port(), &["--nodes", "1", "--maxmemmory", "1gb"]);
    assert!(told.contains("maxmemmory \"1gb\""), "{told}");
    assert!(told.contains("Bad directive"), "{told}");
}

#[test]
fn the_nodes_end_with_the_process_that_has_started_them() {
    let port = free_port();
    let mut cluster = start(port, &[]);
    play(&mut Client::connect(port).expect("the node listens"), &[("SET a 1", "+OK")]);
    // SIGKILL: it cannot say good-bye.
    cluster.kill().expect("it runs");
    cluster.wait().expect("it was killed");
    wait_until("the node ends", || TcpStream::connect(("127.0.0.1", port)).is_err());
}

#[test]
fn the_address_of_the_dashboard_is_told() {
    let mut cluster = command(free_port(), &["--nodes", "1"]).spawn().expect("it runs");
    let told = BufReader::new(cluster.stdout.take().expect("it is a pipe")).lines();
    let address = told.map_while(Result::ok).find_map(|line| {
        let (address, _) = line.trim().strip_prefix("http://")?.split_once('/')?;
        Some(address.to_owned())
    });
    let address = address.expect("it is told");
    assert!(TcpStream::connect(&address).is_ok(), "{address}");
    cluster.kill().expect("it runs");
    cluster.wait().expect("it was killed");
}

#[test]
fn all_nodes_have_the_password_and_each_an_admin_port_of_its_own() {
    let (admin, port) = (free_ports(2), free_ports(2));
    let options = ["--replicas", "1", "--requirepass", "pw", "--admin-port", &admin.to_string()];
    let mut cluster = start(port, &options);
    let replica = &mut Client::connect(port + 1).expect("the node listens");
    let ports = format!(r#"["admin-port", "{}"]"#, admin + 1);
    play(replica, &[("AUTH pw", "+OK"), ("CONFIG GET admin-port", &ports)]);
    assert_eq!(info(replica, "replication", "master_link_status"), "up");
    cluster.kill().expect("it runs");
    cluster.wait().expect("it was killed");
}
