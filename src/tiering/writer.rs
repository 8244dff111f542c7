//! The `tier` thread, which writes the batches of the workers and defragments the device.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use tsubame_blocklog::{AppendError, Appender, DefragError, Defragmenter, Location};
use tsubame_storage::keyspace::{NodeRun, WriteBatch};

use super::index::KeyspaceIndex;
use crate::dispatch::{Task, TaskProgress};
use crate::server::Server;
use crate::server::tiering::{DeviceStatus, Tiering, WriteJob, WriteOrigin};
use crate::session::Message;

/// Queued batches are combined into one write up to this size.
const WRITE_BYTES_MAX: usize = 1 << 20;

/// The fill level is measured whenever 1/N of the device has been written.
const MEASUREMENT_DIVISOR: u64 = 256;

/// The device counts as failing after this many consecutive errors. Each attempt uses a new block.
const WRITE_ATTEMPTS_MAX: usize = 8;

/// The device counts as full if this many steps of defragmentation free no block.
const DEFRAG_STEPS_MAX: usize = 64;

/// How often an idle thread checks for garbage, and tests a failing device.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);

/// The same for a full device. Eviction waits for this check.
const FULL_INTERVAL: Duration = Duration::from_millis(5);

/// The minimum time between two log messages of one kind. A cache becomes full again and again.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Starts the thread. It runs until the process exits, because a save during shutdown may still
/// need the tier.
pub fn start(server: Arc<Server>, jobs: Receiver<WriteJob>) -> io::Result<()> {
    let thread = std::thread::Builder::new().name("tier".to_owned());
    thread.spawn(move || Writer::new(&server).run(&jobs)).map(drop)
}

struct Writer<'a> {
    server: &'a Server,
    tiering: &'a Tiering,
    appender: Appender,
    defragmenter: Defragmenter,
    index: KeyspaceIndex<'a>,
    /// The value that `snapshot_unpinned_bytes` must reach before eviction continues.
    awaited_unpinned_bytes: Option<u64>,
    /// The bytes written since the fill level was measured.
    unmeasured_bytes: u64,
    /// When the last failure of a write, and of defragmentation, was logged.
    write_logged_at: Option<Instant>,
    defrag_logged_at: Option<Instant>,
    /// The log says that the device refuses writes.
    has_logged_refusal: bool,
}

impl<'a> Writer<'a> {
    fn new(server: &'a Server) -> Self {
        let tiering = server.tiering.as_ref().expect("tiered storage is enabled");
        let tier = tiering.tier;
        Self {
            server,
            tiering,
            appender: Appender::new(tier.log.clone()),
            defragmenter: Defragmenter::new(tier.log.clone()),
            index: KeyspaceIndex { server, tier, next_worker: 0 },
            awaited_unpinned_bytes: None,
            unmeasured_bytes: 0,
            write_logged_at: None,
            defrag_logged_at: None,
            has_logged_refusal: false,
        }
    }

    fn run(&mut self, jobs: &Receiver<WriteJob>) {
        let mut timeout = IDLE_INTERVAL;
        loop {
            if let Ok(first) = jobs.recv_timeout(timeout) {
                let (mut bytes, mut combined) = (first.batch.bytes(), vec![first]);
                while bytes < WRITE_BYTES_MAX
                    && let Ok(job) = jobs.try_recv()
                {
                    bytes += job.batch.bytes();
                    combined.push(job);
                }
                self.write(combined);
            } else if self.tiering.status() != DeviceStatus::Ok {
                self.probe();
            }
            timeout = match self.defragment() {
                Ok(true) => Duration::ZERO,
                Ok(false) if self.tiering.status() == DeviceStatus::Full => FULL_INTERVAL,
                Ok(false) | Err(_) => IDLE_INTERVAL,
            };
            if !timeout.is_zero() {
                self.resume_eviction();
            }
        }
    }

    /// Lets eviction continue after defragmentation has gained nothing. A snapshot pins the records
    /// of evicted keys, so it must first read the records that it has pinned so far.
    fn resume_eviction(&mut self) {
        let Tiering { tier, evicted_record_bytes, .. } = self.tiering;
        let awaited_bytes = self.awaited_unpinned_bytes.take();
        if evicted_record_bytes.load(Ordering::Relaxed) == 0 {
            return;
        }
        let awaited_bytes = awaited_bytes.unwrap_or_else(|| tier.stats.snapshot_pinned_bytes.get());
        if self.tiering.status() == DeviceStatus::Full
            && tier.stats.snapshot_unpinned_bytes.get() < awaited_bytes
        {
            self.awaited_unpinned_bytes = Some(awaited_bytes);
        } else {
            evicted_record_bytes.store(0, Ordering::Relaxed);
        }
    }

    /// Writes the batches, and returns each to its origin. After a failure, their values stay in
    /// memory.
    fn write(&mut self, jobs: Vec<WriteJob>) {
        let records: Vec<_> = jobs.iter().flat_map(|job| job.batch.records()).collect();
        let locations = self.append_by_block(&records);
        let stats = &self.tiering.tier.stats;
        stats.writes.add(locations.len() as u64);
        let written_bytes = locations.iter().map(|location| location.size() as u64).sum();
        stats.written_bytes.add(written_bytes);
        self.unmeasured_bytes += written_bytes;
        let size = self.server.config.tiered_storage_size.get();
        if self.unmeasured_bytes >= size / MEASUREMENT_DIVISOR {
            self.unmeasured_bytes = 0;
            self.tiering.measure_fill_level();
        }
        let mut locations = locations.into_iter();
        for WriteJob { origin, batch } in jobs {
            let locations = batch.finish_nodes(locations.by_ref().take(batch.len()).collect());
            match origin {
                WriteOrigin::Worker(worker) => {
                    self.server.post(worker, Message::from(finish_task(batch, locations)));
                }
                // The loader stops waiting at shutdown.
                WriteOrigin::Loader(sender) => _ = sender.send(batch),
            }
        }
    }

    /// Appends at most one block at a time, because defragmentation keeps only a few blocks free on
    /// a small device. Returns the locations of the records before the first failure.
    fn append_by_block(&mut self, records: &[(&[u8], &[u8])]) -> Vec<Location> {
        let block_bytes = self.tiering.tier.log.block_bytes();
        let mut locations = Vec::with_capacity(records.len());
        while let rest @ [_, ..] = &records[locations.len()..] {
            let mut bytes = 0;
            let fits = |(key, value): &&(&[u8], &[u8])| {
                bytes += key.len() + value.len();
                bytes <= block_bytes
            };
            let count = rest.iter().take_while(fits).count().max(1);
            let Some(written) = self.append(&rest[..count]) else { break };
            locations.extend(written);
        }
        locations
    }

    /// Tests whether the device accepts writes again.
    fn probe(&mut self) {
        if self.tiering.status() == DeviceStatus::Full && !self.tiering.tier.log.has_room() {
            return;
        }
        for location in self.append(&[(b"", b"")]).unwrap_or_default() {
            self.tiering.tier.log.release(location);
        }
    }

    /// Appends the records, with retries and defragmentation, and updates the device's status.
    fn append(&mut self, records: &[(&[u8], &[u8])]) -> Option<Vec<Location>> {
        let was_failing = self.tiering.status() == DeviceStatus::Failing;
        let mut attempts = if was_failing { 1 } else { WRITE_ATTEMPTS_MAX };
        let mut defrag_steps = DEFRAG_STEPS_MAX;
        let result = loop {
            match self.appender.append(records) {
                Err(AppendError::Full) if defrag_steps > 0 && self.defragment().unwrap_or(true) => {
                    defrag_steps -= 1;
                }
                Err(AppendError::Io(error)) => {
                    self.tiering.tier.stats.write_errors.increment();
                    attempts -= 1;
                    if attempts == 0 {
                        break Err(AppendError::Io(error));
                    }
                }
                result => break result,
            }
        };
        self.update_status(result.as_ref().err());
        result.ok()
    }

    fn update_status(&mut self, error: Option<&AppendError>) {
        let status = match error {
            None => DeviceStatus::Ok,
            Some(AppendError::Full) => DeviceStatus::Full,
            Some(AppendError::Io(_) | AppendError::TooLarge) => DeviceStatus::Failing,
        };
        if status == DeviceStatus::Full {
            self.awaited_unpinned_bytes = None;
            self.tiering.evicted_record_bytes.store(0, Ordering::Relaxed);
        }
        let has_changed = self.tiering.set_status(status) != status;
        match error {
            None if std::mem::take(&mut self.has_logged_refusal) => {
                tracing::info!("Tiered storage accepts writes again");
            }
            Some(error) if has_changed && is_log_due(&mut self.write_logged_at) => {
                self.has_logged_refusal = true;
                tracing::warn!("Failed to write to tiered storage: {error}. Values stay in memory");
            }
            _ => {}
        }
    }

    /// Runs one step of defragmentation if space is short. Returns `false` if there is nothing to
    /// gain. After an error, the next step tries another block.
    fn defragment(&mut self) -> Result<bool, DefragError> {
        match self.defragmenter.step(&mut self.index) {
            Err(DefragError::Append(AppendError::Full)) => Ok(false),
            result => result.inspect_err(|error| {
                self.tiering.tier.stats.defrag_errors.increment();
                if is_log_due(&mut self.defrag_logged_at) {
                    tracing::warn!("Failed to defragment tiered storage: {error}");
                }
            }),
        }
    }
}

/// Returns `true`, and updates `logged_at`, if the last message is old enough.
fn is_log_due(logged_at: &mut Option<Instant>) -> bool {
    let is_due = logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
    if is_due {
        *logged_at = Some(Instant::now());
    }
    is_due
}

/// Returns a task that gives the written records to their entries, and then frees the written
/// nodes. `locations` lacks the values whose write has failed.
fn finish_task(batch: WriteBatch, locations: Vec<Location>) -> Task {
    let mut next = 0;
    Task::sliced(move |executor| {
        let server = executor.server.clone();
        let tiering = server.tiering.as_ref().expect("tiered storage is enabled");
        let node_run = |index: usize| Some(&batch.node_runs()[index.checked_sub(locations.len())?]);
        let progress = executor.update_entries(
            (&mut next, locations.len() + batch.node_runs().len()),
            |index| node_run(index).map_or_else(|| batch.key(index), NodeRun::key),
            |shard, index, key| {
                if let Some(run) = node_run(index) {
                    shard.unload_nodes(tiering.tier, key, run);
                } else if !shard.finish_write(key, batch.ticket(index), locations[index]) {
                    tiering.tier.log.release(locations[index]);
                }
            },
        );
        if progress == TaskProgress::Done {
            // Other workers must see the freed memory before it stops counting as pending.
            executor.publish_memory();
            tiering.ended_ticket.fetch_max(batch.last_ticket(), Ordering::Relaxed);
            tiering.pending_bytes.sub(batch.saved_bytes);
        }
        progress
    })
}
