//! Schedules the snapshots of full syncs.
//!
//! Replicas that ask for the same kind of snapshot before it starts share it. Each snapshot is
//! written by a thread of its own into a [`Transfer`].

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};
use tsubame_cluster::nodes_conf::{OPEN_SLOTS_AUX_FIELD, encode_open_slots};
use tsubame_storage::keyspace::{ObjType, may_have_member_ttls};
use tsubame_storage::oplog::Reader;
use tsubame_storage::rdb::{Encoder, Format, Unsupported};

use super::backoff::SyncFailures;
use super::transfer::{Transfer, TransferReader};
use super::type_check::SHORT_BACKLENS;
use crate::dispatch::{Executor, under_barrier};
use crate::persistence::snapshot::{self, Header, SnapshotError, SnapshotOptions};
use crate::replication::role::start_backlog;
use crate::server::Server;
use crate::server::replication::{RdbFormats, ReplId, Replica};

/// How often a delayed snapshot checks whether `repl-diskless-sync-delay` has changed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The properties that replicas must have in common to share a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SnapshotKind {
    pub(super) formats: RdbFormats,
    /// The snapshot is native, so `formats` does not apply.
    pub(super) is_native: bool,
    /// The snapshot is sent while it is written, without its length.
    pub(super) is_diskless: bool,
}

/// The readers and the position that a replica's task receives at the snapshot point.
pub(super) struct StartedSnapshot {
    /// The replication ID and offset of the snapshot point.
    pub(super) id: ReplId,
    pub(super) offset: u64,
    pub(super) data: TransferReader,
    /// The log from the snapshot point on, unless the replica wants only the snapshot.
    pub(super) log: Option<Reader>,
}

/// The started snapshot, or the reason why it could not start.
pub(super) type SnapshotReceiver = oneshot::Receiver<Result<StartedSnapshot, String>>;

/// A replica that waits for a snapshot to start.
struct Waiter {
    replica: Arc<Replica>,
    /// Wakes the replica's task when the log grows. `None` if it does not want the log.
    log_notify: Option<Arc<Notify>>,
    reply: oneshot::Sender<Result<StartedSnapshot, String>>,
}

/// A snapshot that has not started. There is at most one of each kind.
struct PendingSnapshot {
    kind: SnapshotKind,
    waiters: Vec<Waiter>,
    /// Ends the wait for more replicas. It also identifies this snapshot.
    is_due: Arc<Notify>,
}

/// Groups the replicas that need a full sync and starts their snapshots.
pub(super) struct SnapshotScheduler {
    server: Arc<Server>,
    pending: Mutex<Vec<PendingSnapshot>>,
    transfers: Mutex<Vec<Weak<Transfer>>>,
    pub(super) failures: SyncFailures,
}

impl SnapshotScheduler {
    pub(super) fn new(server: Arc<Server>) -> Self {
        let (pending, transfers, failures) = Default::default();
        Self { server, pending, transfers, failures }
    }

    /// Adds a replica to the next snapshot of a kind. A diskless one first waits for more replicas.
    pub(super) fn request(
        self: &Arc<Self>,
        kind: SnapshotKind,
        replica: Arc<Replica>,
        log_notify: Option<Arc<Notify>>,
    ) -> SnapshotReceiver {
        let (reply, receiver) = oneshot::channel();
        let waiter = Waiter { replica, log_notify, reply };
        let replicas_max = self.server.config.repl_diskless_sync_max_replicas.get();
        let mut pending = self.pending.lock();
        if let Some(pending) = pending.iter_mut().find(|pending| pending.kind == kind) {
            pending.waiters.retain(|waiter| !waiter.reply.is_closed());
            pending.waiters.push(waiter);
            if replicas_max > 0 && pending.waiters.len() >= replicas_max {
                pending.is_due.notify_one();
            }
            return receiver;
        }
        let is_due = Arc::new(Notify::new());
        pending.push(PendingSnapshot { kind, waiters: vec![waiter], is_due: is_due.clone() });
        let this = self.clone();
        tokio::spawn(async move {
            if kind.is_diskless && replicas_max != 1 {
                this.wait_for_more_replicas(&is_due).await;
            }
            this.spawn_writer(kind, is_due);
        });
        receiver
    }

    /// Frees the spill files of transfers if the disk is nearly full.
    pub(super) fn release_disk_if_full(&self) {
        self.transfers.lock().retain(|transfer| {
            transfer.upgrade().inspect(|transfer| transfer.release_disk_if_full()).is_some()
        });
    }

    /// Waits for `repl-diskless-sync-delay`, which may change meanwhile, or until enough replicas
    /// have joined.
    async fn wait_for_more_replicas(&self, is_due: &Notify) {
        let (started, mut has_logged) = (Instant::now(), false);
        loop {
            let delay = self.server.config.repl_diskless_sync_delay.get();
            let left = delay.saturating_sub(started.elapsed());
            // With strong consistency, the shard lacks a copy until the synchronization is complete.
            if left.is_zero() || self.server.strong().is_some() {
                return;
            }
            if !std::mem::replace(&mut has_logged, true) {
                tracing::info!("Delay next BGSAVE for diskless SYNC");
            }
            if timeout(left.min(POLL_INTERVAL), is_due.notified()).await.is_ok() {
                return;
            }
        }
    }

    fn spawn_writer(self: Arc<Self>, kind: SnapshotKind, key: Arc<Notify>) {
        let (this, thread_key) = (self.clone(), key.clone());
        let thread = std::thread::Builder::new().name("full-sync".into());
        let spawned = thread.spawn(move || {
            let running = &this.server.replication.snapshots;
            running.fetch_add(1, Ordering::Relaxed);
            if let Err(error) = this.write(kind, &thread_key) {
                this.fail(&thread_key, &error);
            }
            running.fetch_sub(1, Ordering::Relaxed);
        });
        if let Err(error) = spawned {
            self.fail(&key, &error.into());
        }
    }

    /// Logs the error and reports it to the replicas, if the snapshot had not started yet.
    fn fail(&self, key: &Arc<Notify>, error: &SnapshotError) {
        match error {
            SnapshotError::Cancelled => {
                tracing::info!("The snapshot for replicas is not needed any more");
            }
            error => tracing::warn!("The snapshot for replicas failed: {error}"),
        }
        for waiter in self.take_waiters(key) {
            // The replica may have disconnected.
            let _ = waiter.reply.send(Err(error.to_string()));
        }
    }

    /// Closes a pending snapshot to further replicas, and returns those that are still connected.
    fn take_waiters(&self, key: &Arc<Notify>) -> Vec<Waiter> {
        let mut pending = self.pending.lock();
        let taken = pending.extract_if(.., |pending| Arc::ptr_eq(&pending.is_due, key));
        taken.flat_map(|pending| pending.waiters).filter(|it| !it.reply.is_closed()).collect()
    }

    fn write(self: &Arc<Self>, kind: SnapshotKind, key: &Arc<Notify>) -> Result<(), SnapshotError> {
        let server = &self.server;
        let target = if kind.is_diskless { "replicas sockets" } else { "disk" };
        tracing::info!("Starting BGSAVE for SYNC with target: {target}");
        let permit = snapshot::acquire_permit(server);
        let (format, values) = match may_have_member_ttls() && has_ttls(server, ObjType::Set)? {
            true => (kind.formats.with_member_ttls.ok_or(Unsupported::MemberTtls)?, None),
            false => (choose_format(server, kind.formats)?, kind.formats.values),
        };
        let transfer = Transfer::new(server.clone(), kind.is_diskless);
        if format == Format::Redis14 {
            transfer.handle.note_optional_type(SHORT_BACKLENS);
        }
        self.transfers.lock().push(Arc::downgrade(&transfer));
        let (this, key, started) = (self.clone(), key.clone(), transfer.clone());
        let options = SnapshotOptions {
            encoder: Encoder {
                format: values.unwrap_or(format),
                compress: server.config.rdbcompression.get().is_on(),
            },
            header: if kind.is_native { Header::Native } else { Header::Of(format) },
            has_checksum: server.config.rdbchecksum.get(),
            at_snapshot_point: Box::new(move |executor| {
                on_snapshot_point(executor, &started, this.take_waiters(&key))
            }),
            handle: transfer.handle.clone(),
        };
        let result = snapshot::take_with_permit(server, permit, options, &mut transfer.writer());
        let is_cancelled = transfer.handle.is_cancelled();
        transfer.finish(result.is_ok());
        result
            .map(drop)
            .map_err(|error| if is_cancelled { SnapshotError::Cancelled } else { error })
    }
}

/// Chooses the format from the current data. If the first hash field TTL is set between this check
/// and the snapshot point, the snapshot may fail, and the replica's retry gets the newer format.
/// The same happens when a snapshot is the first to find a short backlen.
fn choose_format(server: &Server, formats: RdbFormats) -> Result<Format, SnapshotError> {
    if let Some(format) = formats.values.filter(|_| snapshot::had_short_backlen(server)) {
        return Ok(formats.default.with_short_backlens(format));
    }
    if formats.with_field_ttls == Some(formats.default) || !has_ttls(server, ObjType::Hash)? {
        return Ok(formats.default);
    }
    Ok(formats.with_field_ttls.ok_or(Unsupported::FieldTtls)?)
}

/// Returns `true` if a value of this type has an element with a TTL.
fn has_ttls(server: &Server, kind: ObjType) -> Result<bool, SnapshotError> {
    let checked = under_barrier(server, move |it| it.keyspace(0).find_element_ttl(kind).is_some());
    checked.wait(server).ok_or(SnapshotError::Cancelled)
}

/// Runs at the snapshot point under the global barrier. Hands each replica its readers and returns
/// the aux fields of the snapshot.
fn on_snapshot_point(
    executor: &mut Executor,
    transfer: &Arc<Transfer>,
    waiters: Vec<Waiter>,
) -> Vec<(&'static str, String)> {
    let server = executor.server.clone();
    let (id, offset, db) = start_backlog(&server, &mut executor.effects.log);
    for (data, waiter) in transfer.readers(waiters.len()).into_iter().zip(waiters) {
        let log = waiter.log_notify.map(|notify| {
            waiter.replica.retain_log_from(offset);
            server.engine.oplog.read_from(offset, move || notify.notify_one())
        });
        let started = match log.transpose() {
            Ok(log) => Ok(StartedSnapshot { id, offset, data, log }),
            Err(_) => Err("the log offset is no longer available".to_owned()),
        };
        // The replica may have disconnected.
        let _ = waiter.reply.send(started);
    }
    let mut aux_fields = vec![
        ("repl-stream-db", db.to_string()),
        ("repl-id", id.to_string()),
        ("repl-offset", offset.to_string()),
    ];
    let cluster = server.cluster();
    let open = cluster.map_or(Vec::new(), |it| it.with(|cluster, _| cluster.open_slots()));
    if !open.is_empty() {
        aux_fields.push((OPEN_SLOTS_AUX_FIELD, encode_open_slots(&open)));
    }
    aux_fields
}
