//! Tests the distributed lock.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tsubame_client::{Client, Lock, LockGuard, ReadFrom};

use crate::on_both_servers;
use crate::support::{Cluster, MAX_WAIT, Server, wait_until};

/// A lease that neither expires nor is renewed during a test.
pub(crate) const HOUR: Duration = Duration::from_secs(3600);
/// A lease that a busy machine can fail to renew. Tests that need a renewal retry with longer ones.
pub(crate) const SHORT: Duration = Duration::from_millis(300);

on_both_servers! {
    holders_exclude_each_other_under_any_key,
    tokens_increase_without_the_key_or_the_clock,
    lock_is_renewed_until_it_has_another_owner,
    holder_gives_up_before_the_lease_expires,
    lost_reply_and_cancellation_leave_no_orphan,
}

async fn holders_exclude_each_other_under_any_key(binary: &Path) {
    let cluster = Cluster::start_with_replicas(binary, 1).expect("no replica started");
    let client = cluster.builder().read_from(ReadFrom::Replica).connect().await.unwrap();
    let mut tasks = JoinSet::new();
    for key in ["plain", "{tag}ged", "a{}b", "a}b{", ""] {
        let last_token = Arc::new(Mutex::new(0));
        for _ in 0..4 {
            let (lock, last_token) = (client.lock(key).lease(HOUR), last_token.clone());
            tasks.spawn(async move {
                let guard = acquire(&lock).await;
                let mut last_token = last_token.try_lock().expect("the lock has two holders");
                assert!(guard.token() > *last_token);
                *last_token = guard.token();
                assert!(lock.try_acquire().await.unwrap().is_none());
            });
        }
    }
    tasks.join_all().await;
    assert!(client.pttl("plain").read_from(ReadFrom::Primary).await.unwrap() > 0);
    for lease in [Duration::ZERO, Duration::MAX] {
        assert_eq!(client.lock("k").lease(lease).acquire().await.unwrap_err().kind(), "config");
    }
}

async fn tokens_increase_without_the_key_or_the_clock(binary: &Path) {
    let server = Server::start(binary, &[]);
    let client = connect(&server.addr()).await;
    let lock = client.lock("k").lease(HOUR);
    let evicted = acquire(&lock).await;
    client.del("k").await.unwrap();
    let guard = acquire(&lock).await;
    assert!(guard.token() > evicted.token());
    assert!(!evicted.release().await.unwrap());
    assert!(lock.try_acquire().await.unwrap().is_none(), "a former owner released the lock");

    // The previous primary's clock was an hour ahead.
    let ahead = guard.token() + 3_600_000_000;
    assert!(guard.release().await.unwrap());
    client.hset("k", ("token", ahead)).await.unwrap();
    assert_eq!(acquire(&lock).await.token(), ahead + 1);
    assert_eq!(acquire(&lock).await.token(), ahead + 2);
}

async fn lock_is_renewed_until_it_has_another_owner(binary: &Path) {
    let server = Server::start(binary, &[]);
    let client = connect(&server.addr()).await;
    let (rival, mut lease) = (client.lock("k").lease(HOUR), SHORT / 2);
    wait_until("a guard outlives its first lease", async || {
        lease *= 2;
        let Ok(guard) = client.lock("k").lease(lease).acquire().await else { return false };
        sleep(lease * 3 / 2).await;
        let second = rival.try_acquire().await.unwrap();
        if !guard.is_held() {
            return false;
        }
        assert!(second.is_none());
        client.hset("k", ("owner", "another")).await.unwrap();
        timeout(MAX_WAIT, guard.lost()).await.unwrap();
        assert!(!guard.is_held());
        true
    })
    .await;
    // The other owner never renews or releases the lock, as after a crash.
    drop(acquire(&rival).await);
}

async fn holder_gives_up_before_the_lease_expires(binary: &Path) {
    let server = Server::start(binary, &[]);
    let lock = connect(&server.addr()).await.lock("k").lease(HOUR);
    // The holder has its own runtime with a simulated clock.
    let holder = async move {
        let sent_at = Instant::now();
        server.call(&["CLIENT", "PAUSE", "600000", "WRITE"]);
        let (guard, ()) = tokio::join!(biased; lock.acquire(), async {
            tokio::time::pause();
            tokio::time::advance(HOUR / 4).await;
            tokio::time::resume();
            server.call(&["CLIENT", "UNPAUSE"]);
        });
        let guard = guard.unwrap();
        server.call(&["CLIENT", "PAUSE", "600000", "WRITE"]);
        tokio::time::pause();
        timeout(HOUR, guard.lost()).await.unwrap();
        assert!((HOUR / 2..HOUR).contains(&sent_at.elapsed()), "{:?}", sent_at.elapsed());
        assert!(!guard.is_held());
    };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let run = move || runtime.enable_all().build().unwrap().block_on(holder);
    tokio::task::spawn_blocking(run).await.unwrap();
}

async fn lost_reply_and_cancellation_leave_no_orphan(binary: &Path) {
    let server = Server::start(binary, &[]);
    let (addr, lost_reply) = proxy_that_loses_a_token(server.addr()).await;
    let lock = connect(&addr).await.lock("k").lease(HOUR);
    let guard = lock.try_acquire().await.unwrap().expect("the caller locked itself out");
    assert_eq!(*lost_reply.lock().await, format!(":{}\r\n", guard.token()).as_bytes());
    assert!(guard.release().await.unwrap());

    server.call(&["CLIENT", "PAUSE", "600000", "WRITE"]);
    let mut cancelled = Box::pin(lock.acquire());
    tokio::select! {
        _ = &mut cancelled => panic!("a paused server answered"),
        () = wait_until("the request arrives", async || server.reports("blocked_clients:1")) => {}
    }
    server.call(&["CLIENT", "UNPAUSE"]);
    let is_taken = async || server.call(&["HEXISTS", "k", "expires"]).starts_with(":1");
    wait_until("the server grants the lock", is_taken).await;
    drop(cancelled);
    drop(acquire(&lock).await);
}

/// Returns a client that never abandons a request.
pub(crate) async fn connect(addr: &str) -> Client {
    let builder = Client::builder().timeout(HOUR).unresponsive_after(HOUR).boot_timeout(MAX_WAIT);
    builder.unavailable_wait(MAX_WAIT).seed(addr).unwrap().connect().await.unwrap()
}

async fn acquire(lock: &Lock) -> LockGuard {
    timeout(MAX_WAIT, lock.acquire()).await.expect("the lock stayed taken").unwrap()
}

/// Starts a proxy that closes the connection instead of forwarding the first fencing token. Returns
/// its address and that reply.
async fn proxy_that_loses_a_token(target: String) -> (String, Arc<Mutex<Vec<u8>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let lost = Arc::new(Mutex::new(Vec::new()));
    let result = (listener.local_addr().unwrap().to_string(), lost.clone());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let Ok(server) = TcpStream::connect(&target).await else { return };
            let (mut requests, mut to_client) = client.into_split();
            let (mut replies, mut to_server) = server.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut requests, &mut to_server).await });
            let lost = lost.clone();
            tokio::spawn(async move {
                let mut buffer = [0; 4096];
                while let Ok(len @ 1..) = replies.read(&mut buffer).await {
                    let (reply, mut lost) = (&buffer[..len], lost.lock().await);
                    if lost.is_empty() && reply[0] == b':' && len == ":1700000000000000\r\n".len() {
                        return lost.extend_from_slice(reply);
                    }
                    let _ = to_client.write_all(reply).await;
                }
            });
        }
    });
    result
}
