//! Runs `examples/web_service.rs` over HTTP through a failover.

use std::net::SocketAddr;
use std::path::Path;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::on_both_servers;
use crate::support::{Cluster, MAX_WAIT, wait_until};

#[allow(dead_code, unreachable_pub, reason = "the example's main is not called here")]
#[path = "../../examples/web_service.rs"]
mod example;

on_both_servers! {
    service_continues_after_a_failover,
}

async fn service_continues_after_a_failover(binary: &Path) {
    let mut cluster = Cluster::start_with_replicas(binary, 1).expect("no replica started");
    let (client, other) = (cluster.client().await, cluster.client().await);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let http = Http(listener.local_addr().unwrap());
    tokio::spawn(example::serve(client.clone(), listener));
    tokio::spawn(example::run_worker(client, "first".into()));

    let session = format!("/sessions/{}", http.ok("POST /sessions", "ada").await);
    assert_eq!(http.send("GET /products/1", "").await.0, 404);
    http.ok("PUT /products/1", "tea").await;
    assert_eq!(http.ok("GET /products/1", "").await, "tea");
    http.ok("PUT /jobs/before", "").await;
    http.wait_for_job("before").await;
    let first: u64 = http.ok("POST /report", "").await.parse().unwrap();
    let guard = other.lock("shop:lock:report").lease(10 * MAX_WAIT).acquire().await.unwrap();
    let second = guard.token();

    wait_until("the worker waits", async || cluster.servers[0].reports("blocked_clients:1")).await;
    // This is the state after the reply to the worker's BLMOVE was lost.
    other.rpush("{shop:jobs}:taken:first", "interrupted").await.unwrap();
    // The replica has all earlier writes once it has this one.
    other.set("marker", 1).await.unwrap();
    let has_marker = async || cluster.servers[1].call(&["KEYS", "marker"]).contains("marker");
    wait_until("the replica has all writes", has_marker).await;
    cluster.servers[0].kill();
    assert_eq!(http.send("PUT /jobs/during", "").await.0, 503);
    assert!(cluster.servers[1].call(&["CLUSTER", "FAILOVER", "TAKEOVER"]).starts_with("+OK"));
    let has_recovered = async || http.send("PUT /jobs/after", "").await.0 == 200;
    wait_until("the service accepts a job", has_recovered).await;

    for job in ["before", "interrupted", "after"] {
        http.wait_for_job(job).await;
    }
    assert_eq!(http.ok(&format!("GET {session}"), "").await, "ada");
    http.ok(&format!("DELETE {session}"), "").await;
    assert_eq!(http.send(&format!("GET {session}"), "").await.0, 404);
    http.ok("PUT /products/1", "coffee").await;
    assert_eq!(http.ok("GET /products/1", "").await, "coffee");

    assert_eq!(http.send("POST /report", "").await.0, 423);
    wait_until("the holder has reconnected", async || other.del("marker").await.is_ok()).await;
    assert!(guard.release().await.unwrap());
    let third: u64 = http.ok("POST /report", "").await.parse().unwrap();
    assert!(first < second && second < third);
}

struct Http(SocketAddr);

impl Http {
    /// Returns the status and the body of the response.
    async fn send(&self, request: &str, body: &str) -> (u16, String) {
        let mut socket = TcpStream::connect(self.0).await.unwrap();
        let request = format!("{request} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        timeout(MAX_WAIT, socket.read_to_string(&mut response)).await.unwrap().unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
    }

    async fn ok(&self, request: &str, body: &str) -> String {
        let (status, body) = self.send(request, body).await;
        assert_eq!(status, 200, "{request}: {body}");
        body
    }

    async fn wait_for_job(&self, id: &str) {
        let (request, done) = (format!("GET /jobs/{id}"), (200, format!("invoice {id}")));
        wait_until(&format!("job {id} is done"), async || self.send(&request, "").await == done)
            .await;
    }
}
