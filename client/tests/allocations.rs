//! Part of invariant I22: a `GET` of a small value makes at most two allocations, one for the reply
//! slot and one for the value.

#![allow(clippy::unwrap_used, reason = "tests panic on failure")]

use std::io::{Read, Write};

use tsubame_client::{Client, Mode};
use tsubame_client_testing::allocations::{Counting, count};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Runs a server that replies to every `GET` with the same 64 bytes, without allocating per
/// request.
fn serve(listener: std::net::TcpListener) {
    for stream in listener.incoming() {
        std::thread::spawn(move || {
            let mut stream = stream.unwrap();
            let mut buffer = [0; 65536];
            let value = format!("$64\r\n{}\r\n", "v".repeat(64));
            while let Ok(n) = stream.read(&mut buffer) {
                let text = &buffer[..n];
                if n == 0 {
                    return;
                }
                for word in text.split(|byte| *byte == b'\n') {
                    let reply = match word {
                        b"HELLO\r" => "%1\r\n$4\r\nmode\r\n$10\r\nstandalone\r\n",
                        b"CLIENT\r" | b"INFO\r" => "+OK\r\n",
                        b"GET\r" => &value,
                        _ => continue,
                    };
                    stream.write_all(reply.as_bytes()).unwrap();
                }
            }
        });
    }
}

#[test]
fn a_get_costs_at_most_two_allocations() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || serve(listener));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let builder = Client::builder().seed(&addr).unwrap().mode(Mode::Standalone);
        // The number of heartbeats would depend on the speed of the machine.
        let client = builder.unresponsive_after(std::time::Duration::MAX).connect().await.unwrap();
        for _ in 0..1000 {
            client.get("a key of usual length").await.unwrap();
        }
        let before = count();
        for _ in 0..10_000 {
            assert_eq!(client.get("a key of usual length").await.unwrap().unwrap().len(), 64);
        }
        let per_get = (count() - before) as f64 / 10_000.0;
        // The margin covers the occasional replacement of the read buffer.
        assert!(per_get <= 2.01, "{per_get} allocations per GET");
    });
}
