//! Tests that clients cannot take the file descriptors that the server needs.

use std::process::Command;

use crate::support::commands::{call, info};
use crate::support::{Client, Server, free_port, wait_until};

#[test]
fn saves_succeed_at_maxclients_with_a_low_soft_limit() {
    let server = start_with_ulimit("-Sn 64", &["--threads", "64", "--maxclients", "50"]);
    let mut clients = fill_and_save(&server);
    assert_eq!(clients.len(), 50);
    let mut first = clients.swap_remove(0);
    assert_eq!(call(&mut first, "CONFIG SET maxclients 80"), "+OK");
    assert_eq!(fill_and_save(&server).len(), 30);
}

#[test]
fn saves_succeed_at_maxclients_with_a_low_hard_limit() {
    let admin_port = free_port().to_string();
    let tier = ["--tiered-storage-path", "tier", "--tiered-storage-size", "64mb"];
    for services in [&[][..], &["--cluster-enabled", "yes", "--admin-port", &admin_port], &tier] {
        let options = ["--threads", "16", "--maxclients", "220", "--appendonly", "yes"];
        let server = start_with_ulimit("-n 256", &[&options, services].concat());
        let mut clients = fill_and_save(&server);
        // A privileged server raises its hard limit instead.
        if clients.len() < 220 {
            let reply = call(&mut clients[0], "CONFIG SET maxclients 220");
            assert!(reply.ends_with(&format!("try with {}", clients.len())), "{reply}");
        }
    }
}

/// Connects until the server is full, and then saves. Returns the new clients.
fn fill_and_save(server: &Server) -> Vec<Client> {
    let mut first = server.client();
    let mut count = |field| info(&mut first, "clients", field).parse::<usize>().expect("a number");
    let room = count("maxclients") - count("connected_clients");
    let mut clients = vec![first];
    for _ in 0..room {
        let mut client = server.client();
        assert_eq!(call(&mut client, "PING"), "+PONG");
        clients.push(client);
    }
    let rejection = server.client().read().expect("the server replies").to_string();
    assert_eq!(rejection, "-ERR max number of clients reached");
    let client = &mut clients[0];
    assert_eq!(call(client, "SAVE"), "+OK");
    assert!(call(client, "BGREWRITEAOF").starts_with('+'));
    wait_until("the rewrite ends", || {
        ["aof_rewrite_scheduled", "aof_rewrite_in_progress"]
            .iter()
            .all(|field| info(client, "persistence", field) == "0")
    });
    assert_eq!(info(client, "persistence", "aof_last_bgrewrite_status"), "ok");
    clients
}

fn start_with_ulimit(limit: &str, options: &[&str]) -> Server {
    let path = std::env::temp_dir().join(format!("tsubame-it-ulimit-{}", free_port()));
    let script =
        format!("#!/bin/sh\nulimit {limit} && exec '{}' \"$@\"", Server::binary().display());
    // A file that this process had open for writing could not be executed while another test forks.
    let write = ["-c", r#"printf '%s\n' "$1" >"$2" && chmod +x "$2""#, "sh", &script];
    assert!(Command::new("sh").args(write).arg(&path).status().is_ok_and(|it| it.success()));
    let server = Server::start_binary(&path, options);
    std::fs::remove_file(path).expect("the script exists");
    server
}
