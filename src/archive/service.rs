//! The tasks of the `archive` thread: uploads, deletions, and the periodic test of the storage.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join3;
use tokio::time::{sleep, timeout};
use tsubame_backup::{DELETIONS_MAX, Store, StoreError};
use tsubame_base::sys::error_text;
use tsubame_config::Config;
use tsubame_storage::tier::Tier;

use super::directory::{Directory, id_path, load_node_id};
use super::reader::Reader;
use crate::server::Server;
use crate::server::tiering::Tiering;

/// How often the thread looks for work.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The longest delay after a failure, and before a segment is uploaded that is not full.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The time limit of a write or a test, with its retries.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The segments of earlier processes are deleted only after this many tests in a row have found no
/// other writer.
const SOLE_OWNER_TESTS: u32 = 60;

/// The reason that the archive cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("ts-archive-url requires tiered-storage-path")]
    NoTier,
    #[error("Invalid ts-archive-url: {0}")]
    Store(#[from] StoreError),
    #[error("Cannot use {path}: {cause}")]
    IdFile { path: String, cause: String },
    #[error("Cannot start the archive thread: {0}")]
    Thread(#[from] io::Error),
}

/// Returns the store that `ts-archive-url` names, if any, without contacting it. Fails if the
/// settings are invalid.
pub fn open_store(config: &Config) -> Result<Option<Store>, StartError> {
    match (config.ts_archive_url.is_empty(), config.tiered_storage_path.is_empty()) {
        (true, _) => Ok(None),
        (false, true) => Err(StartError::NoTier),
        (false, false) => Ok(Some(Store::open(&config.ts_archive_url.string())?)),
    }
}

/// Starts the thread if `ts-archive-url` is set. It runs until the process exits, because a save
/// during shutdown reads the archive. The storage is not contacted here.
pub fn start(server: &Arc<Server>, has_checkpoint: bool) -> Result<(), StartError> {
    let (config, tier) = (&server.config, server.engine.store.tier);
    if tier.is_none() && config.ts_tier_after.get() > 0 {
        // This is not an error, because `CONFIG REWRITE` may have written the setting.
        tracing::warn!("ts-tier-after has no effect without tiered-storage-path");
    }
    let Some((store, tier)) = open_store(config)?.zip(tier) else { return Ok(()) };
    let path = id_path(config);
    let node_id = load_node_id(&path, has_checkpoint).map_err(|error| StartError::IdFile {
        path: path.display().to_string(),
        cause: error_text(&error),
    })?;
    let directory = Directory::new(store, node_id);
    tracing::info!("Archiving old time series chunks in {}", directory.url());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let is_unreachable = Arc::new(AtomicBool::new(false));
    let reader = Reader { directory, runtime: runtime.handle().clone(), is_unreachable };
    tier.archive.install(Box::new(reader.clone()), has_checkpoint);
    let Reader { directory, is_unreachable, .. } = reader;
    let upload_has_failed = AtomicBool::new(false);
    let service =
        Service { server: server.clone(), tier, directory, is_unreachable, upload_has_failed };
    std::thread::Builder::new().name("archive".into()).spawn(move || {
        runtime.block_on(join3(service.upload(), service.delete(), service.test()));
    })?;
    Ok(())
}

struct Service {
    server: Arc<Server>,
    tier: &'static Tier,
    directory: Directory,
    is_unreachable: Arc<AtomicBool>,
    /// The current upload is being repeated.
    upload_has_failed: AtomicBool,
}

impl Service {
    /// Uploads the queued chunks, one segment at a time.
    async fn upload(&self) {
        let (tier, archive) = (self.tier, &self.tier.archive);
        let mut idle_at = Instant::now();
        loop {
            if archive.stats.pending_bytes.get() == 0 {
                idle_at = Instant::now();
            }
            if !archive.has_full_segment() && idle_at.elapsed() < self.delay() {
                sleep(POLL_INTERVAL.min(self.delay() / 2)).await;
                continue;
            }
            let upload = tokio::task::spawn_blocking(|| tier.prepare_upload()).await;
            let upload = upload.expect("the runtime does not shut down");
            let name = self.directory.segment(upload.segment_id());
            while !upload.bytes.is_empty()
                && let Err(cause) = self.put(&name, upload.bytes.clone()).await
            {
                self.upload_has_failed.store(true, Ordering::Relaxed);
                self.set_status(Err(cause));
                sleep(self.delay()).await;
            }
            self.upload_has_failed.store(false, Ordering::Relaxed);
            upload.finish(|| self.server.tiering.iter().for_each(Tiering::record_upload));
            idle_at = Instant::now();
        }
    }

    /// Deletes the segments that no chunk needs.
    async fn delete(&self) {
        loop {
            for ids in self.tier.archive.take_unused().chunks(DELETIONS_MAX) {
                let names: Vec<_> = ids.iter().map(|id| self.directory.segment(*id)).collect();
                while self.limit(self.directory.store.delete(&names)).await.is_err() {
                    self.tier.archive.stats.write_errors.increment();
                    sleep(self.interval()).await;
                }
            }
            sleep(self.delay()).await;
        }
    }

    /// Tests the storage by reading and rewriting the `owner` object. Releases the segments of
    /// earlier processes once that has shown that no other server uses the directory.
    async fn test(&self) {
        let (token, name): (u64, _) = (rand::random(), self.directory.owner());
        let token = Bytes::from(format!("{token:016x}\n"));
        let (mut has_written, mut has_warned, mut sole_owner_tests) = (false, false, 0);
        let archive = &self.tier.archive;
        loop {
            let read = async {
                match self.directory.store.get(&name).await {
                    Err(error) if error.is_damage() => Ok(None),
                    result => result.map(Some),
                }
            };
            let owner = self.limit(read).await;
            self.is_unreachable.store(owner.is_err(), Ordering::Relaxed);
            let is_own = matches!(&owner, Ok(Some(owner)) if *owner == token);
            sole_owner_tests = if is_own { SOLE_OWNER_TESTS.min(sole_owner_tests + 1) } else { 0 };
            if !is_own {
                archive.end_sole_ownership();
            }
            if has_written && !is_own && matches!(owner, Ok(Some(_))) && !has_warned {
                has_warned = true;
                tracing::warn!(
                    "Another server also uses the time series archive {}. Delete {} on one of \
                     them and restart it",
                    self.directory.url(),
                    id_path(&self.server.config).display()
                );
            }
            let result = match owner {
                Ok(_) => self.put(&name, token.clone()).await,
                Err(cause) => Err(cause),
            };
            has_written |= result.is_ok();
            self.set_status(result);
            if sole_owner_tests == SOLE_OWNER_TESTS
                && !archive.is_sole_owner()
                && let Ok(listed) = self.directory.list_segments().await
            {
                archive.begin_sole_ownership(listed);
            }
            self.wait_for_next_test().await;
        }
    }

    /// Waits for the interval, or less after a failure.
    async fn wait_for_next_test(&self) {
        let started = Instant::now();
        loop {
            sleep(self.delay()).await;
            if started.elapsed() >= self.interval()
                || self.tier.archive.is_failing.load(Ordering::Relaxed)
                || self.is_unreachable.load(Ordering::Relaxed)
            {
                return;
            }
        }
    }

    async fn put(&self, name: &str, bytes: Bytes) -> Result<(), String> {
        let result = self.limit(self.directory.store.put(name, bytes)).await;
        self.tier.archive.stats.write_errors.add(u64::from(result.is_err()));
        result
    }

    /// Applies the time limit to a request. The error is a description for the log.
    async fn limit<T>(
        &self,
        request: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, String> {
        match timeout(TIMEOUT, request).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err(format!("no reply from {} within {TIMEOUT:?}", self.directory.url())),
        }
    }

    fn set_status(&self, result: Result<(), String>) {
        let is_failing = result.is_err() || self.upload_has_failed.load(Ordering::Relaxed);
        if self.tier.archive.is_failing.swap(is_failing, Ordering::Relaxed) != is_failing {
            match result {
                Ok(()) => tracing::info!("The time series archive works again"),
                Err(cause) => {
                    tracing::warn!(
                        "The time series archive is failing: {cause}. Chunks stay on the SSD"
                    );
                }
            }
        }
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.server.config.ts_tier_interval.get() as u64)
    }

    fn delay(&self) -> Duration {
        self.interval().min(DELAY_MAX)
    }
}
