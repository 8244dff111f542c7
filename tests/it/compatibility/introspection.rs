//! Tests for what the server reports about itself, in replies and in its log.

use std::process::Command;

use crate::support::commands::{assert_replies, call, info};
use crate::support::{Reply, Server, wait_until};

/// Regression test: keys were counted shard by shard, so a partial MSET or FLUSHALL was visible.
#[test]
fn dbsize_and_info_keyspace_are_atomic() {
    let server = Server::start(&["--threads", "2"]);
    let pairs = (0..500).flat_map(|n| [format!("key:{n}"), "x".to_owned()]);
    let mset: Vec<String> = ["MSET".to_owned()].into_iter().chain(pairs).collect();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let client = &mut server.client();
            for _ in 0..50 {
                assert_eq!(client.call(&mset).to_string(), "+OK");
                assert_replies(client, &[("FLUSHALL", "+OK")]);
            }
        });
        // With two connections and two workers, one connection is on a different worker than the
        // writer.
        let mut clients = [server.client(), server.client()];
        while !writer.is_finished() {
            for client in &mut clients {
                let size = call(client, "DBSIZE");
                assert!([":0", ":500"].contains(&size.as_str()), "{size}");
                let keyspace = info(client, "keyspace", "db0");
                assert!(keyspace.is_empty() || keyspace.starts_with("keys=500,"), "{keyspace}");
            }
        }
    });
}

#[test]
fn disabled_command_counts_as_rejected() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    for (line, name) in [("DEBUG OBJECT a", "DEBUG"), ("MODULE LOAD a", "MODULE")] {
        let reply = call(client, line);
        assert!(reply.starts_with(&format!("-ERR {name} command not allowed.")), "{reply}");
    }
    for name in ["cmdstat_debug", "cmdstat_module|load"] {
        let stats = info(client, "commandstats", name);
        assert!(stats.starts_with("calls=0,") && stats.contains("rejected_calls=1"), "{stats}");
    }
    // Like any rejected command, it aborts the transaction.
    assert_replies(client, &[("MULTI", "+OK")]);
    assert!(call(client, "DEBUG OBJECT a").starts_with("-ERR"));
    assert!(call(client, "EXEC").starts_with("-EXECABORT"));
}

#[test]
fn hello_and_module_list_agree() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    let Reply::Map(hello) = client.call(&["HELLO", "3"]) else { panic!("expected a map") };
    let modules = hello.into_iter().find(|(name, _)| name.to_string() == "\"modules\"");
    assert_eq!(client.call(&["MODULE", "LIST"]), modules.expect("HELLO has a modules field").1);
}

fn send_signal(server: &Server, signal: &str) {
    let status = Command::new("kill").args([signal, &server.pid().to_string()]).status();
    assert!(status.is_ok_and(|status| status.success()));
}

#[test]
fn crash_log_names_the_signal() {
    for signal in ["-SEGV", "-ABRT"] {
        let mut server = Server::start(&[]);
        send_signal(&server, signal);
        wait_until("the server exits", || server.has_exited());
        assert!(server.log().contains("crashed by signal: "), "{}", server.log());
    }
}

#[test]
fn sigalrm_logs_thread_states_and_continues() {
    let server = Server::start(&["--threads", "2"]);
    send_signal(&server, "-ALRM");
    // The thread may be waiting or running, so only its name is checked.
    wait_until("the thread states are logged", || server.log().contains(" # worker-1: "));
    assert_replies(&mut server.client(), &[("PING", "+PONG")]);
}

#[test]
fn client_list_shows_the_last_command() {
    let server = Server::start(&[]);
    let (mut client, mut other) = (server.client(), server.client());
    let id = client.call(&["CLIENT", "ID"]).to_string();
    let id = id.trim_start_matches(':').trim();
    for (command, name) in
        [(&["SET", "key", "value"][..], "set"), (&["PING"], "ping"), (&["GET", "key"], "get")]
    {
        client.call(command);
        let list = other.call(&["CLIENT", "LIST", "ID", id]).to_string();
        assert!(list.contains(&format!(" cmd={name} ")), "after {name}: {list}");
    }
}
