//! Valkey Sentinel monitors Tsubame servers and fails them over.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::cluster::nodes::wait_for_cluster;
use crate::support::{Client, Reply, Server, free_port, valkey};

/// A Sentinel process with its own temporary directory. Dropping it kills the process.
struct Sentinel {
    child: Child,
    dir: PathBuf,
    port: u16,
}

impl Sentinel {
    fn start(valkey: &Path, primary_port: u16) -> Self {
        let port = free_port();
        let name = format!("tsubame-sentinel-{}-{port}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&dir).expect("the temporary directory is writable");
        let file = dir.join("sentinel.conf");
        let lines = format!(
            "port {port}\nbind 127.0.0.1\nsentinel monitor watched 127.0.0.1 {primary_port} 2\n\
             sentinel down-after-milliseconds watched 10000\n\
             sentinel failover-timeout watched 30000\n"
        );
        std::fs::write(&file, lines).expect("the directory exists");
        let log = File::create(dir.join("log")).expect("the directory exists");
        let child = Command::new(valkey)
            .arg(&file)
            .arg("--sentinel")
            .current_dir(&dir)
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(Stdio::null())
            .spawn()
            .expect("the reference runs");
        Self { child, dir, port }
    }

    /// Returns a field of SENTINEL PRIMARY, or an empty string if the Sentinel does not reply yet.
    fn primary_field(&self, field: &str) -> String {
        let Ok(mut client) = Client::connect(self.port) else { return String::new() };
        let Reply::Array(page) = client.call(&["SENTINEL", "PRIMARY", "watched"]) else {
            return String::new();
        };
        let page: Vec<String> = page.iter().map(ToString::to_string).collect();
        let found = page.chunks(2).find(|pair| pair[0] == format!("\"{field}\""));
        found.map_or_else(String::new, |pair| pair[1].trim_matches('"').to_owned())
    }
}

impl Drop for Sentinel {
    fn drop(&mut self) {
        // Both calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// Sends a command, and retries if the connection closes. Sentinel disconnects all clients of a
/// server whose role changes.
fn call_with_retry(server: &Server, line: &str) -> String {
    let args: Vec<&str> = line.split(' ').collect();
    let reply = (0..100).find_map(|_| {
        let mut client = server.client();
        client.send(&args).and_then(|()| client.read()).ok()
    });
    reply.expect("the server replies").to_string()
}

fn is_primary(server: &Server) -> bool {
    call_with_retry(server, "INFO replication").contains("role:master")
}

fn is_replica_of(server: &Server, port: &str) -> bool {
    let page = call_with_retry(server, "INFO replication");
    page.contains(&format!("master_port:{port}\\r")) && page.contains("master_link_status:up")
}

#[test]
#[ignore = "needs valkey-server"]
fn sentinel_performs_manual_and_automatic_failover() {
    let valkey = valkey();
    // Sentinel saves each server's role with CONFIG REWRITE, so the servers need a file.
    let first = Server::start_with_file("");
    let line = format!("replicaof 127.0.0.1 {}", first.port);
    let mut servers = vec![first];
    servers.extend((0..2).map(|_| Server::start_with_file(&line)));
    let sentinels: Vec<_> = (0..3).map(|_| Sentinel::start(&valkey, servers[0].port)).collect();
    wait_for_cluster("the Sentinels discover all nodes", &[], || {
        let has_discovered = |sentinel: &Sentinel| {
            sentinel.primary_field("num-slaves") == "2"
                && sentinel.primary_field("num-other-sentinels") == "2"
        };
        sentinels.iter().all(has_discovered)
    });

    let mut old = servers[0].port.to_string();
    for kill_primary in [false, true] {
        let index =
            servers.iter().position(|server| server.port.to_string() == old).expect("a known port");
        assert_eq!(call_with_retry(&servers[index], &format!("SET key {kill_primary}")), "+OK");
        assert_eq!(call_with_retry(&servers[index], "WAIT 2 60000"), ":2");
        if kill_primary {
            servers.remove(index);
        } else {
            // SENTINEL FAILOVER is rejected until the Sentinels know the state of the replicas.
            wait_for_cluster("SENTINEL FAILOVER is accepted", &[], || {
                let mut client = Client::connect(sentinels[0].port).expect("the Sentinel runs");
                client.call(&["SENTINEL", "FAILOVER", "watched"]).to_string() == "+OK"
            });
        }
        wait_for_cluster("all servers replicate from the new primary", &[], || {
            let new = sentinels[0].primary_field("port");
            let is_new = |server: &Server| server.port.to_string() == new;
            new != old
                && servers.iter().all(|server| match is_new(server) {
                    true => is_primary(server),
                    false => is_replica_of(server, &new),
                })
        });
        old = sentinels[0].primary_field("port");
        for server in &servers {
            assert_eq!(call_with_retry(server, "GET key"), format!("\"{kill_primary}\""));
            let file = std::fs::read_to_string(server.dir().join("test.conf"));
            let is_written = file
                .expect("the configuration file exists")
                .contains(&format!("replicaof 127.0.0.1 {old}"));
            assert_eq!(is_written, server.port.to_string() != old);
        }
    }
}
