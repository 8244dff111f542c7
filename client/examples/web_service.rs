//! An axum service with sessions, a cache, a queue worker and a lock, which share one client.
//!
//! It reads the environment variables `REDIS_URL`, `LISTEN` and `WORKER_NAME`. For mutual TLS, set
//! `TLS_CA`, `TLS_CERT` and `TLS_KEY` to PEM files. During a failover, a request can fail with
//! status 503, and is safe to repeat. Try it with `curl -d ada 127.0.0.1:3000/sessions`.

use std::collections::HashMap;
use std::env;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tower_service::Service;
use tsubame_client::{CacheAside, Client, Error};

const TTL: Duration = Duration::from_secs(3600);
/// The hash tag puts the queue and the lists of its workers in one cluster slot.
const QUEUE: &str = "{shop:jobs}:waiting";

#[derive(Clone)]
struct App {
    client: Client,
    cache: CacheAside,
    database: Arc<Database>,
}

/// A stand-in for your database, which all instances of the service would share.
#[derive(Default)]
struct Database {
    products: Mutex<HashMap<u64, String>>,
    report_token: AtomicU64,
}

impl Database {
    async fn product(&self, id: u64) -> Result<String> {
        self.products.lock().await.get(&id).cloned().ok_or(AppError::NotFound)
    }

    /// In SQL: `UPDATE report SET ..., token = $1 WHERE token <= $1`.
    async fn write_report(&self, token: u64) -> Result<()> {
        let highest = self.report_token.fetch_max(token, Ordering::Relaxed);
        if highest <= token { Ok(()) } else { Err(AppError::LockLost) }
    }
}

enum AppError {
    NotFound,
    Locked,
    LockLost,
    Client(Error),
}

type Result<T, E = AppError> = std::result::Result<T, E>;

impl From<Error> for AppError {
    fn from(error: Error) -> Self {
        Self::Client(error)
    }
}

impl IntoResponse for AppError {
    fn into_response(self) -> Response {
        match self {
            Self::NotFound => StatusCode::NOT_FOUND.into_response(),
            Self::Locked => StatusCode::LOCKED.into_response(),
            Self::LockLost => StatusCode::CONFLICT.into_response(),
            Self::Client(error) => {
                // A public service would log this text instead, because it can name a node.
                let text = format!("{}: {error}", error.kind());
                (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
            }
        }
    }
}

async fn log_in(State(app): State<App>, user: String) -> Result<String> {
    let id = format!("{:032x}", rand::random::<u128>());
    app.client.set(format!("shop:session:{id}"), user).ex(TTL).idempotent().await?;
    Ok(id)
}

/// Returns the user of a session, and extends the session.
async fn session(State(app): State<App>, Path(id): Path<String>) -> Result<String> {
    let user = app.client.getex(format!("shop:session:{id}")).ex(TTL).idempotent();
    user.as_::<Option<String>>().await?.ok_or(AppError::NotFound)
}

async fn log_out(State(app): State<App>, Path(id): Path<String>) -> Result<()> {
    app.client.del(format!("shop:session:{id}")).idempotent().await?;
    Ok(())
}

async fn product(State(app): State<App>, Path(id): Path<u64>) -> Result<String> {
    app.cache.get_or_load(format!("shop:product:{id}"), || app.database.product(id)).await
}

async fn put_product(State(app): State<App>, Path(id): Path<u64>, name: String) -> Result<()> {
    app.database.products.lock().await.insert(id, name);
    Ok(app.cache.invalidate(format!("shop:product:{id}")).await?)
}

/// Adds a job, which runs at least once. With asynchronous replication, a failover can lose it.
async fn add_job(State(app): State<App>, Path(id): Path<String>) -> Result<()> {
    app.client.rpush(QUEUE, id).await?;
    Ok(())
}

async fn job_result(State(app): State<App>, Path(id): Path<String>) -> Result<String> {
    let result: Option<String> = app.client.get(result_key(&id)).as_().await?;
    result.ok_or(AppError::NotFound)
}

async fn delete_job_result(State(app): State<App>, Path(id): Path<String>) -> Result<()> {
    app.client.del(result_key(&id)).idempotent().await?;
    Ok(())
}

/// A result is in the slot of the queue, so a failover cannot lose it but keep the job's removal.
fn result_key(id: &str) -> String {
    format!("{{shop:jobs}}:result:{id}")
}

/// Writes the report unless another request is writing it. Returns the fencing token.
async fn write_report(State(app): State<App>) -> Result<String> {
    let lock = app.client.lock("shop:lock:report").lease(Duration::from_secs(15));
    let guard = lock.try_acquire().await?.ok_or(AppError::Locked)?;
    let token = guard.token();
    tokio::select! {
        written = app.database.write_report(token) => written?,
        () = guard.lost() => return Err(AppError::LockLost),
    }
    guard.release().await?;
    Ok(token.to_string())
}

/// Runs jobs forever. Each worker needs its own name, and must keep it after a restart.
pub async fn run_worker(client: Client, name: String) {
    let taken = format!("{{shop:jobs}}:taken:{name}");
    loop {
        if let Err(error) = run_next_job(&client, &taken).await {
            eprintln!("worker {name} could not run a job: {error}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

async fn run_next_job(client: &Client, taken: &str) -> Result<(), Error> {
    // A crash, an error or a lost reply can leave a job in the worker's list.
    while client.lmove(taken, QUEUE, "RIGHT", "LEFT").await?.is_some() {}
    let next = client.blocking().blmove(QUEUE, taken, "LEFT", "RIGHT", 5);
    if let Some(id) = next.as_::<Option<String>>().await? {
        client.set(result_key(&id), format!("invoice {id}")).ex(TTL).await?;
        client.lrem(taken, 1, id).await?;
    }
    Ok(())
}

pub async fn serve(client: Client, listener: TcpListener) -> std::io::Result<()> {
    let cache = CacheAside::new(&client, TTL);
    let router: Router = Router::new()
        .route("/sessions", post(log_in))
        .route("/sessions/{id}", get(session).delete(log_out))
        .route("/products/{id}", get(product).put(put_product))
        .route("/jobs/{id}", get(job_result).put(add_job).delete(delete_job_result))
        .route("/report", post(write_report))
        .with_state(App { client, cache, database: Arc::default() });
    // With the default features of axum, replace this loop with `axum::serve(listener, router)`.
    loop {
        let (socket, _) = listener.accept().await?;
        let router = router.clone();
        let service = service_fn(move |request| router.clone().call(request));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let setting = |name, default: &str| env::var(name).unwrap_or_else(|_| default.to_owned());
    let builder = Client::builder().timeout(Duration::from_secs(10));
    #[cfg(feature = "tls")]
    let builder = match ["TLS_CA", "TLS_CERT", "TLS_KEY"].map(|n| env::var(n).map(std::fs::read)) {
        [Err(_), Err(_), Err(_)] => builder,
        [ca, cert, key] => builder.tls(tsubame_client::Tls::mutual(&ca??, &cert??, &key??)?),
    };
    let client = builder.url(&setting("REDIS_URL", "redis://127.0.0.1:6379"))?.connect_lazy()?;
    let listener = TcpListener::bind(setting("LISTEN", "127.0.0.1:3000")).await?;
    eprintln!("listening on {}", listener.local_addr()?);
    tokio::spawn(run_worker(client.clone(), setting("WORKER_NAME", "first")));
    Ok(serve(client, listener).await?)
}
