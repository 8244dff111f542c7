//! The running and finished slot migrations of this node. Snapshots and commands read this state.
//! The transfers are in `crate::migration`.

mod redis;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

pub use self::redis::RedisImport;
use crate::server::Server;
use tsubame_base::sys::unix_ms;
use tsubame_cluster::{ClusterHandle, NodeId, SlotSet};
use tsubame_storage::oplog::PendingWrites;

/// The error for an import that overlaps a running one.
pub const DUPLICATE_IMPORT: &str =
    "Slot is already being imported on the target by a different migration";

/// Inclusive slot ranges.
pub type SlotRanges = Vec<(u16, u16)>;

/// The state of a slot migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MigrationState {
    // States of the target.
    WaitingForAck,
    ReceivingSnapshot,
    WaitingForPaused,
    FailoverRequested,
    CleaningUp,
    /// This node's primary is running the import.
    OnPrimary,
    // States of the source.
    Connecting,
    Establishing,
    Snapshotting,
    Replicating,
    /// The target has requested a write pause, but too much data is still unsent.
    WaitingToPause,
    FailoverPaused,
    FailoverGranted,
    // Final states.
    Success,
    Cancelled,
    Failed,
}

impl MigrationState {
    /// Returns the name that CLUSTER GETSLOTMIGRATIONS reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::WaitingForAck => "waiting-for-ack",
            Self::ReceivingSnapshot => "receiving-snapshot",
            Self::WaitingForPaused => "waiting-for-paused",
            Self::FailoverRequested => "failover-requested",
            Self::CleaningUp => "cleaning-up",
            Self::OnPrimary => "occurring-on-primary",
            Self::Connecting => "connecting",
            Self::Establishing => "reading-establish-response",
            Self::Snapshotting => "snapshotting",
            Self::Replicating => "replicating",
            Self::WaitingToPause => "waiting-to-pause",
            Self::FailoverPaused => "failover-paused",
            Self::FailoverGranted => "failover-granted",
            Self::Success => "success",
            Self::Cancelled => "cancelled",
            Self::Failed => "failed",
        }
    }

    /// Returns the STATE argument of CLUSTER SYNCSLOTS FINISH.
    fn finish_name(self) -> &'static str {
        match self {
            Self::Success => "SUCCESS",
            Self::Cancelled => "CANCELED",
            _ => "FAILED",
        }
    }

    /// The inverse of [`Self::finish_name`].
    pub fn from_finish_name(name: &[u8]) -> Self {
        let is_named =
            |candidate: &Self| candidate.finish_name().as_bytes().eq_ignore_ascii_case(name);
        [Self::Success, Self::Cancelled].into_iter().find(is_named).unwrap_or(Self::Failed)
    }

    pub(crate) fn is_finished(self) -> bool {
        matches!(self, Self::Success | Self::Cancelled | Self::Failed)
    }
}

/// The mutable state of a slot migration.
#[derive(Debug, Clone)]
pub struct MigrationProgress {
    pub state: MigrationState,
    /// The times of the last state change and the last acknowledgement, in Unix seconds.
    pub last_update_s: u64,
    pub last_ack_s: u64,
    pub message: String,
    /// The log offset up to which changes have been filtered, and the filtered bytes that are still
    /// unsent.
    pub(crate) read_offset: u64,
    pub(crate) unsent_bytes: u64,
}

impl MigrationProgress {
    /// Returns the number of bytes that remain to be sent to the target, given the end offset of
    /// the log.
    pub fn remaining_bytes(&self, log_end: u64) -> u64 {
        match self.state {
            MigrationState::Replicating
            | MigrationState::WaitingToPause
            | MigrationState::FailoverPaused => {
                log_end.saturating_sub(self.read_offset) + self.unsent_bytes
            }
            _ => 0,
        }
    }
}

/// A running or finished slot migration.
#[derive(Debug)]
pub struct SlotMigration {
    pub name: NodeId,
    /// This shard is the target.
    pub is_import: bool,
    /// The import runs on this node's primary, and this node only tracks it.
    pub is_on_primary: bool,
    /// The option `NOEVICT`: the migration fails instead of making the target evict keys.
    pub forbids_eviction: bool,
    /// The target has asked for this migration, and accepts it only while its request is pending.
    pub is_requested: bool,
    pub ranges: SlotRanges,
    pub source: NodeId,
    pub target: NodeId,
    pub started_s: u64,
    pub(crate) progress: Mutex<MigrationProgress>,
    pub(crate) cancelled: Notify,
    /// A flush has deleted keys that were already imported.
    pub(crate) is_flushed: AtomicBool,
    /// The target would have evicted keys if this import had allowed it.
    pub(crate) lacks_memory: AtomicBool,
    /// An operator has cancelled this import on the target.
    pub(crate) is_cancelled: AtomicBool,
    /// The primary that runs this import has asked the source for the slots.
    pub(crate) is_claimed: AtomicBool,
}

impl SlotMigration {
    pub fn new(
        name: NodeId,
        is_import: bool,
        ranges: SlotRanges,
        (source, target): (NodeId, NodeId),
    ) -> Self {
        let now_s = unix_ms() / 1000;
        let state =
            if is_import { MigrationState::WaitingForAck } else { MigrationState::Connecting };
        let progress = MigrationProgress {
            state,
            last_update_s: now_s,
            last_ack_s: now_s,
            message: String::new(),
            read_offset: 0,
            unsent_bytes: 0,
        };
        let (progress, cancelled) = (Mutex::new(progress), Notify::new());
        let is_on_primary = false;
        Self {
            name,
            is_import,
            is_on_primary,
            forbids_eviction: false,
            is_requested: false,
            ranges,
            source,
            target,
            started_s: now_s,
            progress,
            cancelled,
            is_flushed: AtomicBool::new(false),
            lacks_memory: AtomicBool::new(false),
            is_cancelled: AtomicBool::new(false),
            is_claimed: AtomicBool::new(false),
        }
    }

    /// Creates the record of an import that runs on this node's primary.
    pub fn on_primary(name: NodeId, ranges: SlotRanges, nodes: (NodeId, NodeId)) -> Self {
        let this = Self::new(name, true, ranges, nodes);
        this.progress.lock().state = MigrationState::OnPrimary;
        Self { is_on_primary: true, ..this }
    }

    pub fn progress(&self) -> MigrationProgress {
        self.progress.lock().clone()
    }

    pub fn slots(&self) -> impl Iterator<Item = u16> + '_ {
        self.ranges.iter().flat_map(|(first, last)| *first..=*last)
    }

    fn contains(&self, slot: u16) -> bool {
        self.ranges.iter().any(|(first, last)| (*first..=*last).contains(&slot))
    }

    pub(crate) fn set_state(&self, state: MigrationState) {
        let mut progress = self.progress.lock();
        tracing::info!("Slot migration {}: {}", self.name, state.name());
        (progress.state, progress.last_update_s) = (state, unix_ms() / 1000);
    }

    pub(crate) fn finish(&self, state: MigrationState, message: String) {
        self.progress.lock().message = message;
        self.set_state(state);
    }

    /// Ends a request for an import. Returns `false` if it has already ended.
    pub(crate) fn end_request(&self, state: MigrationState, message: &str) -> bool {
        let mut progress = self.progress.lock();
        if progress.state.is_finished() {
            return false;
        }
        tracing::info!("Request for slot migration {}: {}", self.name, state.name());
        (progress.state, progress.last_update_s) = (state, unix_ms() / 1000);
        message.clone_into(&mut progress.message);
        true
    }

    /// Cancels an export whose slots have not been granted to the target yet. Returns `false` for
    /// any other migration.
    pub fn cancel_export(&self) -> bool {
        let mut progress = self.progress.lock();
        if self.is_import
            || progress.state.is_finished()
            || progress.state == MigrationState::FailoverGranted
        {
            return false;
        }
        tracing::info!("Slot migration {}: cancelled", self.name);
        (progress.state, progress.last_update_s) = (MigrationState::Cancelled, unix_ms() / 1000);
        self.cancelled.notify_one();
        true
    }

    pub(crate) fn record_ack(&self) {
        self.progress.lock().last_ack_s = unix_ms() / 1000;
    }
}

/// All slot migrations of this node, newest first.
#[derive(Debug, Default)]
pub struct SlotMigrations {
    migrations: Mutex<VecDeque<Arc<SlotMigration>>>,
    /// The imports that this node has asked a source for. `Success` means that the import began.
    requests: Mutex<VecDeque<Arc<SlotMigration>>>,
    /// The slots that this node has been given without a migration, since its backup timeline
    /// began.
    pub assigned_slots: Mutex<SlotSet>,
    pub sent_bytes: AtomicU64,
    pub received_bytes: AtomicU64,
}

impl SlotMigrations {
    /// Returns all running migrations, and the newest finished ones up to a total of `len_max`.
    pub fn list(&self, len_max: usize) -> Vec<Arc<SlotMigration>> {
        let mut migrations = self.migrations.lock();
        trim_finished(&mut migrations, len_max);
        migrations.iter().cloned().collect()
    }

    /// Returns the running and the recent requests for imports, newest first.
    pub fn requests(&self) -> Vec<Arc<SlotMigration>> {
        self.requests.lock().iter().cloned().collect()
    }

    pub fn add_request(&self, request: Arc<SlotMigration>, len_max: usize) {
        let mut requests = self.requests.lock();
        requests.push_front(request);
        trim_finished(&mut requests, len_max);
    }

    pub fn find_request(&self, name: &NodeId) -> Option<Arc<SlotMigration>> {
        self.requests.lock().iter().find(|request| request.name == *name).cloned()
    }

    pub fn find_import(&self, name: &NodeId) -> Option<Arc<SlotMigration>> {
        self.migrations.lock().iter().find(|it| it.is_import && it.name == *name).cloned()
    }

    /// Returns `true` if any import is running, or any export if `is_import` is false.
    pub fn is_any_running(&self, is_import: bool) -> bool {
        let migrations = self.migrations.lock();
        migrations
            .iter()
            .any(|it| it.is_import == is_import && !it.progress.lock().state.is_finished())
    }

    /// Returns `true` if `slot` is being imported, or exported if `is_import` is false. The cleanup
    /// of a failed import does not count, because a new import deletes the old keys anyway.
    pub fn is_migrating(&self, slot: u16, is_import: bool) -> bool {
        let migrations = self.migrations.lock();
        let is_active =
            |state: MigrationState| !state.is_finished() && state != MigrationState::CleaningUp;
        let mut active = migrations.iter().filter(|other| is_active(other.progress.lock().state));
        active.any(|other| other.is_import == is_import && other.contains(slot))
    }

    /// Returns `true` if `slot` is being exported. A granted slot that has moved does not count,
    /// even if its export has not noticed yet. Such a slot may already have moved back.
    pub fn is_exporting(&self, slot: u16, has_moved: impl Fn(u16) -> bool) -> bool {
        let migrations = self.migrations.lock();
        let is_active_export = |migration: &Arc<SlotMigration>| {
            let state = migration.progress.lock().state;
            !(migration.is_import
                || state.is_finished()
                || state == MigrationState::FailoverGranted && has_moved(slot))
        };
        migrations.iter().any(|migration| is_active_export(migration) && migration.contains(slot))
    }

    /// Returns `true` if an export has granted its slots, after which only the target can stop the
    /// handover.
    pub fn has_granted(&self) -> bool {
        self.migrations
            .lock()
            .iter()
            .any(|other| other.progress.lock().state == MigrationState::FailoverGranted)
    }

    /// Makes all running imports fail. Called before a flush deletes keys of any slot.
    pub fn record_flush(&self) {
        self.record_slot_flush(|_| true);
    }

    /// Makes the imports of the matching slots fail. Called before their keys are deleted.
    pub fn record_slot_flush(&self, is_flushed: impl Fn(u16) -> bool) {
        let migrations = self.migrations.lock();
        for migration in migrations
            .iter()
            .filter(|migration| migration.is_import && migration.slots().any(&is_flushed))
        {
            migration.is_flushed.store(true, Ordering::Relaxed);
        }
    }

    /// Makes the imports that forbid eviction fail. Returns `true` if any of them is unfinished, so
    /// its memory is yet to be freed.
    pub fn record_memory_shortage(&self) -> bool {
        let mut imports = self.active_imports();
        imports.retain(|import| import.forbids_eviction);
        imports.iter().for_each(|import| import.lacks_memory.store(true, Ordering::Relaxed));
        !imports.is_empty()
    }

    /// Returns `true` if a `NOEVICT` import is running, and has not run out of memory.
    pub fn has_noevict_import(&self) -> bool {
        let imports = self.active_imports();
        imports.iter().any(|it| it.forbids_eviction && !it.lacks_memory.load(Ordering::Relaxed))
    }

    /// Returns the unfinished imports of this node or its primary.
    pub fn active_imports(&self) -> Vec<Arc<SlotMigration>> {
        let is_active = |migration: &&Arc<SlotMigration>| {
            migration.is_import && !migration.progress.lock().state.is_finished()
        };
        self.migrations.lock().iter().filter(is_active).cloned().collect()
    }

    /// Records that the primary has finished the import `name`, and returns that import.
    pub fn finish_primary_import(
        &self,
        name: &NodeId,
        state: MigrationState,
        message: &[u8],
    ) -> Option<Arc<SlotMigration>> {
        let migrations = self.migrations.lock();
        let ended = migrations
            .iter()
            .find(|migration| migration.is_on_primary && migration.name == *name)?
            .clone();
        ended.finish(state, String::from_utf8_lossy(message).into_owned());
        Some(ended)
    }

    /// Finishes the tracked imports that no primary runs any more, after a promotion or a restart,
    /// and propagates that to the replicas. Returns the slots of those that failed. An import whose
    /// slots this shard owns has succeeded, and its keys must stay. One with open slots is undecided.
    pub fn finish_orphaned_imports(
        &self,
        log: &mut PendingWrites,
        cluster: &ClusterHandle,
    ) -> Vec<SlotSet> {
        let map = cluster.map();
        let is_decided = |migration: &Arc<SlotMigration>| {
            let is_open = migration.slots().any(|slot| map.is_open(slot));
            if is_open {
                cluster.with_deferred_save(|it, _| it.watch_import(&migration.slots().collect()));
            }
            !is_open
        };
        let is_on_primary = |migration: &Arc<SlotMigration>| {
            migration.progress().state == MigrationState::OnPrimary
        };
        let end = |migration: Arc<SlotMigration>| {
            let missing: SlotSet =
                migration.slots().filter(|slot| !map.is_owned_by_my_shard(*slot)).collect();
            let (state, message) = match missing.is_empty() {
                true => (MigrationState::Success, ""),
                false => (MigrationState::Failed, "A failover occurred during slot import"),
            };
            migration.finish(state, message.to_owned());
            propagate_finish(log, &migration.name, state, message);
            missing
        };
        self.active_imports()
            .into_iter()
            .filter(is_on_primary)
            .filter(is_decided)
            .map(end)
            .collect()
    }

    fn add(&self, job: Arc<SlotMigration>, len_max: usize) {
        let mut migrations = self.migrations.lock();
        migrations.push_front(job);
        trim_finished(&mut migrations, len_max);
    }

    /// Registers an import. Returns `false` if another import of one of its slots is running.
    pub(crate) fn try_add_import(&self, new: Arc<SlotMigration>, len_max: usize) -> bool {
        let slots: SlotSet = new.slots().collect();
        let conflicts = |other: &Arc<SlotMigration>| {
            let stage = other.progress.lock().state;
            let is_running =
                other.is_import && !stage.is_finished() && stage != MigrationState::CleaningUp;
            is_running && other.slots().any(|slot| slots.contains(slot))
        };
        let mut moves = self.migrations.lock();
        if moves.iter().any(conflicts) {
            return false;
        }
        moves.push_front(new);
        trim_finished(&mut moves, len_max);
        true
    }

    /// Cancels all exports whose slots have not been granted to the target yet. Returns `false` if
    /// no export is running.
    pub fn cancel_exports(&self) -> bool {
        let has_exports = self.is_any_running(false);
        self.migrations.lock().iter().for_each(|migration| _ = migration.cancel_export());
        has_exports
    }
}

/// Removes the oldest finished migrations until at most `len_max` remain.
fn trim_finished(migrations: &mut VecDeque<Arc<SlotMigration>>, len_max: usize) {
    while migrations.len() > len_max
        && let Some(at) = migrations.iter().rposition(|old| old.progress.lock().state.is_finished())
    {
        migrations.remove(at);
    }
}

impl Server {
    /// Returns the length limit for CLUSTER GETSLOTMIGRATIONS. Running migrations may exceed it.
    pub fn slot_migration_log_len_max(&self) -> usize {
        let len_max = self.config.cluster_slot_migration_log_max_len.get();
        usize::try_from(len_max).unwrap_or(0)
    }

    /// Returns `true` if the imports that a snapshot or a log reports are tracked.
    pub fn tracks_imports(&self) -> bool {
        self.replication.is_replica() || self.status.is_starting()
    }

    /// Hides the keys of exactly those slots that are being imported.
    pub fn hide_importing_slots(&self) {
        // The lock is held across `replace`, so that an older list cannot overwrite a newer one.
        let migrations = self.slot_migrations.migrations.lock();
        let open = migrations.iter().filter(|migration| {
            migration.is_import && !migration.progress.lock().state.is_finished()
        });
        self.engine.store.importing.replace(open.flat_map(|migration| migration.slots()));
    }

    /// Replaces the tracked imports with those that a loaded snapshot records.
    pub fn restore_slot_imports(&self, imports: Vec<(NodeId, SlotRanges)>) {
        let Some(cluster) = self.cluster() else { return };
        let map = cluster.map();
        let migrations = &self.slot_migrations;
        // The outcome of the previously tracked imports is in a part of the log that was skipped.
        migrations.migrations.lock().retain(|migration| {
            let is_active = migration.progress.lock().state == MigrationState::OnPrimary;
            !is_active && imports.iter().all(|(name, _)| migration.name != *name)
        });
        for (name, ranges) in imports {
            let owner = ranges.first().and_then(|(first, _)| map.owner(*first));
            let nodes = (owner.copied().unwrap_or(name), *map.my_id());
            self.register_slot_migration(Arc::new(SlotMigration::on_primary(name, ranges, nodes)));
        }
        self.hide_importing_slots();
    }

    /// Registers a migration that starts here or that the primary has announced.
    pub fn register_slot_migration(&self, job: Arc<SlotMigration>) {
        let is_import = job.is_import;
        self.slot_migrations.add(job, self.slot_migration_log_len_max());
        if is_import {
            self.hide_importing_slots();
        }
    }
}

/// Tells the replicas that this node is about to ask the source for the slots.
pub(crate) fn propagate_claim(log: &mut PendingWrites, name: &NodeId) {
    if log.is_enabled {
        let words = ["CLUSTER", "SYNCSLOTS", "REQUEST-FAILOVER", "NAME", name.as_str()];
        log.push(0, words.into_iter().map(str::as_bytes));
    }
}

/// Propagates the outcome of an import to the replicas.
pub(crate) fn propagate_finish(
    log: &mut PendingWrites,
    name: &NodeId,
    state: MigrationState,
    message: &str,
) {
    if log.is_enabled {
        log.push_with(0, |args| {
            let args = args.arg("CLUSTER").arg("SYNCSLOTS").arg("FINISH");
            let args = args.arg("STATE").arg(state.finish_name());
            args.arg("NAME").arg(name.as_str()).arg("MESSAGE").arg(message)
        });
    }
}

impl SlotMigrations {
    pub(crate) fn add_sent_bytes(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}
