//! Tests the memory use of idle connections.

use std::io::{Read, Write};
use std::net::TcpStream;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::support::Server;

const CONNECTIONS: u64 = 10_000;
/// File descriptors reserved for things other than client sockets, in this process and in the
/// server.
const OTHER_FILES: u64 = 100;

/// Leaves out the pages of the program, which the server releases some time after its start.
fn rss_bytes(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))
        .expect("the server should be running");
    let line = status
        .lines()
        .find(|line| line.starts_with("RssAnon:"))
        .expect("the status should have RssAnon");
    let kib: u64 = line.split_whitespace().nth(1).and_then(|n| n.parse().ok()).expect("a number");
    kib * 1024
}

#[test]
#[ignore = "slow"]
fn idle_connection_uses_at_most_two_kib() {
    // The server inherits this file descriptor limit.
    let hard = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: hard, maximum: hard })
        .expect("the soft limit should be raised");
    let connections = hard.map_or(CONNECTIONS, |hard| CONNECTIONS.min(hard - OTHER_FILES));
    println!("{connections} connections");
    // Huge pages would randomly round the measurement up to a multiple of 2 MB.
    let options = ["--maxclients", "10100", "--threads", "1", "--huge-pages", "no"];
    let server = Server::start(&options);
    let mut first = server.client();
    first.call(&["PING"]);
    let before = rss_bytes(server.pid());
    let mut idle = Vec::new();
    for number in 0..connections {
        let mut stream = TcpStream::connect(("127.0.0.1", server.port))
            .unwrap_or_else(|error| panic!("connection {number}: {error}"));
        // Run one command, as a real client would, so that retained buffers are measured.
        stream.write_all(b"*2\r\n$4\r\nPING\r\n$3\r\nabc\r\n").expect("the request should be sent");
        let mut reply = [0; 9];
        stream.read_exact(&mut reply).expect("a reply");
        assert_eq!(&reply, b"$3\r\nabc\r\n");
        idle.push(stream);
    }
    let bytes_each = (rss_bytes(server.pid()) - before) / connections;
    println!("{bytes_each} bytes each");
    assert!(bytes_each <= 2048, "{bytes_each} bytes for each of {connections} idle connections");
    first.call(&["PING"]);
}
