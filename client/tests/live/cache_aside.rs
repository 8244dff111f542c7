//! Tests cache-aside. Caches that are not clones of each other stand for different processes.

use std::path::Path;
use std::time::Instant;

use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tsubame_client::{CacheAside, Client, Error, ReadFrom};

use crate::lock::{HOUR, SHORT, connect};
use crate::on_both_servers;
use crate::support::{Cluster, MAX_WAIT, Server, wait_until};

on_both_servers! {
    thousand_waiters_share_one_load,
    waiter_replaces_a_failed_or_cancelled_loader,
    slow_loader_keeps_the_key_until_it_crashes,
    invalidation_discards_a_load_in_progress,
}

async fn thousand_waiters_share_one_load(binary: &Path) {
    let cluster = Cluster::start_with_replicas(binary, 1).expect("no replica started");
    let builder = cluster.builder().unresponsive_after(MAX_WAIT).read_from(ReadFrom::Replica);
    let (client, primary) = (builder.connect().await.unwrap(), &cluster.servers[0]);
    let caches = [new_cache(&client), new_cache(&client)];
    let (finish, loader) = start_load(&caches[0]).await.unwrap();
    let started_at = Instant::now();
    let waiters: Vec<_> = (0..1000).map(|n| get(&caches[n % 2], "loaded again")).collect();
    wait_until("all waiters have missed", async || primary.calls(&["get:"]) > 1005).await;
    finish.send(Ok("once")).unwrap();
    for call in waiters.into_iter().chain([loader]) {
        assert_eq!(result(call).await.unwrap(), "once");
    }
    let scripts = u128::from(primary.calls(&["eval"]));
    assert!(scripts <= 15 + started_at.elapsed().as_millis() / 100, "{scripts} scripts ran");
    assert_eq!(cluster.servers[1].calls(&["get:"]), 0);
    let ttl_ms = client.pttl("k").read_from(ReadFrom::Primary).await.unwrap();
    assert!(ttl_ms > HOUR.as_millis() as i64, "the value has the TTL {ttl_ms}");
}

async fn waiter_replaces_a_failed_or_cancelled_loader(binary: &Path) {
    let server = Server::start(binary, &[]);
    let client = connect(&server.addr()).await;
    let cache = new_cache(&client);
    for other in [cache.clone(), new_cache(&client)] {
        for is_cancelled in [false, true] {
            let (finish, loader) = start_load(&cache).await.unwrap();
            let waiter = get_and_miss(&server, &other, "second").await;
            if is_cancelled {
                loader.abort();
            } else {
                finish.send(Err(AppError::Database)).unwrap();
                assert_eq!(result(loader).await, Err(AppError::Database));
            }
            assert_eq!(result(waiter).await.unwrap(), "second");
            cache.invalidate("k").await.unwrap();
        }
    }
    client.close().await;
    assert_eq!(result(get(&cache, "unused")).await, Err(AppError::Client("closed".into())));
}

async fn slow_loader_keeps_the_key_until_it_crashes(binary: &Path) {
    let server = Server::start(binary, &[]);
    let (survivor, mut lease) = (new_cache(&connect(&server.addr()).await), SHORT / 2);
    wait_until("a loader outlives its first lease", async || {
        lease *= 2;
        survivor.invalidate("k").await.unwrap();
        let client = connect(&server.addr()).await;
        let Some(_load) = start_load(&new_cache(&client).lease(lease)).await else { return false };
        sleep(lease * 3 / 2).await;
        let is_renewed = client.exists("k").await.unwrap() == 1;
        // A closed client can neither renew nor release its lease.
        client.close().await;
        assert_eq!(result(get(&survivor, "second")).await.unwrap(), "second");
        is_renewed
    })
    .await;
}

async fn invalidation_discards_a_load_in_progress(binary: &Path) {
    let server = Server::start(binary, &[]);
    let client = connect(&server.addr()).await;
    let cache = new_cache(&client);
    let (finish, loader) = start_load(&cache).await.unwrap();
    client.del("k").await.unwrap();
    let later = get_and_miss(&server, &cache, "new").await;
    finish.send(Ok("old")).unwrap();
    assert_eq!(result(loader).await.unwrap(), "old");
    assert_eq!(result(later).await.unwrap(), "new");
    assert_eq!(client.get("k").await.unwrap().unwrap(), "new");
}

#[derive(Debug, PartialEq)]
enum AppError {
    Database,
    Client(String),
}

impl From<Error> for AppError {
    fn from(error: Error) -> Self {
        Self::Client(error.kind().to_owned())
    }
}

type Call = JoinHandle<Result<String, AppError>>;
type Finish = oneshot::Sender<Result<&'static str, AppError>>;

fn new_cache(client: &Client) -> CacheAside {
    CacheAside::new(client, 2 * HOUR).lease(HOUR)
}

/// Starts a call whose loader returns `value`.
fn get(cache: &CacheAside, value: &'static str) -> Call {
    let cache = cache.clone();
    tokio::spawn(async move { cache.get_or_load("k", || async { Ok(value.to_owned()) }).await })
}

async fn get_and_miss(server: &Server, cache: &CacheAside, value: &'static str) -> Call {
    let before = server.calls(&["get:"]);
    let call = get(cache, value);
    wait_until("the call has missed", async || server.calls(&["get:"]) > before).await;
    call
}

/// Starts a call whose loader waits for its result. Returns `None` if the loader does not run.
async fn start_load(cache: &CacheAside) -> Option<(Finish, Call)> {
    let (cache, (started, has_started)) = (cache.clone(), oneshot::channel());
    let load = || async move {
        let (finish, loaded): (Finish, _) = oneshot::channel();
        started.send(finish).unwrap();
        loaded.await.unwrap_or(Err(AppError::Database)).map(str::to_owned)
    };
    let call = tokio::spawn(async move { cache.get_or_load("k", load).await });
    Some((timeout(MAX_WAIT, has_started).await.unwrap().ok()?, call))
}

async fn result(call: Call) -> Result<String, AppError> {
    timeout(MAX_WAIT, call).await.expect("the call kept waiting").unwrap()
}
