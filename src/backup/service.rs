//! The `backup` thread, which starts a timeline whenever this server is a primary.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;

use super::marks::Generation;
use super::status::{State, Status, Upload};
use super::timeline;
use crate::server::Server;

/// How often the thread checks the state of the server. It is also the interval between marks, and
/// therefore the precision of a restore.
pub(super) const TICK: Duration = Duration::from_millis(100);

/// The limits of the delay between failed attempts.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// The shared state of the continuous backup.
#[derive(Debug, Default)]
pub struct Backup {
    status: Mutex<Status>,
    thread: Mutex<Option<JoinHandle<()>>>,
    /// The workers have exited, so the log is complete.
    is_stopping: AtomicBool,
}

impl Backup {
    pub fn of(server: &Server) -> &Self {
        server.service()
    }

    pub fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock()
    }
}

/// Starts the `backup` thread if `backup-url` is set, now or later.
pub fn start(server: &Arc<Server>) -> io::Result<()> {
    let weak_server = Arc::downgrade(server);
    server.config.on_change(&["backup-url"], move |_| match weak_server.upgrade() {
        Some(server) => spawn_if_needed(&server).map_err(|error| error.to_string()),
        None => Ok(()),
    });
    spawn_if_needed(server)
}

/// Uploads the rest of the log, within `shutdown-timeout`. Call this after the workers have exited.
pub fn stop(server: &Server) {
    let backup = Backup::of(server);
    backup.is_stopping.store(true, Ordering::Release);
    if backup.thread.lock().take().is_some_and(|thread| thread.join().is_err()) {
        tracing::error!("The backup thread panicked");
    }
}

/// Returns `true` while the server should upload to `url`.
pub(super) fn is_wanted(server: &Server, url: &str) -> bool {
    !Backup::of(server).is_stopping.load(Ordering::Acquire)
        && server.config.backup_url.string() == url
}

/// The delay after a failure that may have cost a snapshot. It doubles with each quick failure.
pub(super) struct Backoff {
    delay: Duration,
    retried_at: Instant,
}

impl Backoff {
    pub(super) fn new() -> Self {
        Self { delay: Duration::ZERO, retried_at: Instant::now() }
    }

    pub(super) fn next_delay(&mut self) -> Duration {
        let has_recovered = self.retried_at.elapsed() > 10 * RETRY_MAX;
        let delay = if has_recovered { RETRY_MIN } else { 2 * self.delay };
        self.delay = delay.clamp(RETRY_MIN, RETRY_MAX);
        self.retried_at = Instant::now() + self.delay;
        self.delay
    }
}

fn spawn_if_needed(server: &Arc<Server>) -> io::Result<()> {
    let mut thread = Backup::of(server).thread.lock();
    if thread.is_some() || server.config.backup_url.is_empty() {
        return Ok(());
    }
    Backup::of(server).status().set_state(State::Waiting);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let server = server.clone();
    *thread = Some(std::thread::Builder::new().name("backup".into()).spawn(move || {
        runtime.block_on(run(&server));
        // A write to a network file system may never return.
        runtime.shutdown_background();
    })?);
    Ok(())
}

async fn run(server: &Arc<Server>) {
    let (backup, mut backoff) = (Backup::of(server), Backoff::new());
    while !backup.is_stopping.load(Ordering::Acquire) {
        let url = server.config.backup_url.string();
        let generation = match check_can_start(server, &url) {
            Ok(generation) => generation,
            Err(state) => {
                backup.status().set_state(state);
                sleep(TICK).await;
                continue;
            }
        };
        backup.status().set_state(State::Snapshotting);
        let result = timeline::run(server, &url, generation).await;
        backup.status().lag_bytes = 0;
        if let Err(error) = result {
            tracing::warn!("The backup has a gap: {error}");
            backup.status().record_failure(Upload::Log, &error);
            let retry_at = Instant::now() + backoff.next_delay();
            while Instant::now() < retry_at && is_wanted(server, &url) {
                sleep(TICK).await;
            }
        }
    }
}

/// Returns the generation for a new timeline, or the state to report instead.
fn check_can_start(server: &Server, url: &str) -> Result<Generation, State> {
    if url.is_empty() {
        return Err(State::Disabled);
    }
    if server.replication.is_replica() {
        return Err(State::Standby);
    }
    // A restarted node considers itself a primary until it has heard from the cluster.
    let is_confirmed = server.cluster().is_none_or(|cluster| cluster.map().is_ok());
    let is_ready = is_confirmed && !server.is_stopping();
    Generation::current(server).filter(|_| is_ready).ok_or(State::Waiting)
}
