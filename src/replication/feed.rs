//! The primary's side of a replication link: handles PSYNC, sends a snapshot if needed, and streams
//! the log.

use std::io;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tsubame_base::sys::monotonic_ms;
use tsubame_cluster::role::Role;
use tsubame_config::RdbFormat;
use tsubame_storage::keyspace::may_have_member_ttls;
use tsubame_storage::oplog::Reader;
use tsubame_storage::rdb::{Format, Unsupported};
use tsubame_transport::stream::Stream;

use super::acks::AckParser;
use super::direct_acks::DirectAcks;
use super::direct_feed::{DirectFeed, FeedClosed, FeedRegistration};
use super::snapshots::{SnapshotKind, SnapshotScheduler, StartedSnapshot};
use super::transfer::{TransferError, TransferReader};
use super::type_check::TypeCheck;
use crate::dispatch::under_barrier;
use crate::persistence::save::rdb_encoder;
use crate::persistence::{Persistence, aof_lag_bytes};
use crate::replication::request_role;
use crate::replication::role::start_backlog;
use crate::server::Server;
use crate::server::replication::{
    DisconnectedReader, NewReplica, ReplId, Replica, ReplicaHandshake, ReplicaState, SyncRequest,
};

/// The number of log bytes that are read per iteration.
const SEND_CHUNK_BYTES: usize = 256 * 1024;

/// The interval between the newlines sent to a replica that is waiting for a snapshot.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// How often a cluster node checks whether the bus has confirmed the role of a new replica.
const ROLE_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Spawns the task for a replica's connection. The replica is registered until that task ends.
pub(super) fn spawn(
    server: &Arc<Server>,
    snapshots: &Arc<SnapshotScheduler>,
    new: NewReplica,
) -> (Arc<Replica>, JoinHandle<()>) {
    let NewReplica { socket, info, handshake, request } = new;
    let ip = handshake.ip.clone().unwrap_or_else(|| {
        let host = info.addr.rsplit_once(':').map_or("", |(host, _)| host);
        host.trim_matches(['[', ']']).to_owned()
    });
    // Clients such as `redis-cli --rdb` announce no port and are not replicas.
    if handshake.port != 0 && handshake.format() == Format::Redis10 {
        server.replication.has_seen_redis_7_replica.store(true, Ordering::Relaxed);
    }
    let sends_acks = request != SyncRequest::Sync;
    let replica = Arc::new(Replica::new(info, ip, &handshake, sends_acks));
    server.replication.replicas.lock().push(replica.clone());
    server.replication.replica_count.fetch_add(1, Ordering::Relaxed);
    let registration = ReplicaRegistration { server: server.clone(), replica: replica.clone() };
    let feed = ReplicaFeed {
        server: server.clone(),
        snapshots: snapshots.clone(),
        replica: replica.clone(),
        handshake,
        socket: socket.try_clone_plaintext().map(Arc::new),
        full_sync: Mutex::new(FullSyncState::NotStarted),
    };
    let task = tokio::spawn(async move {
        let name = format!("{}:{}", feed.replica.ip, feed.replica.port);
        let result = match Stream::from_socket(socket) {
            Ok(socket) => feed.run(socket, request, registration).await,
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            tracing::warn!("Connection with replica {name} lost: {error}");
        }
    });
    let _ = replica.task.set(task.abort_handle());
    (replica, task)
}

/// Unregisters a replica when its task ends or is aborted.
struct ReplicaRegistration {
    server: Arc<Server>,
    replica: Arc<Replica>,
}

impl Drop for ReplicaRegistration {
    fn drop(&mut self) {
        let Self { server, replica } = self;
        let replication = &server.replication;
        // A server with an AOF also retains the log for the replica, in case it reconnects soon.
        if Persistence::of(server).aof.is_aof_on()
            && replica.state() == ReplicaState::Online
            && !replica.exceeded_buffer_limit.load(Ordering::Relaxed)
            && let Ok(reader) = server.engine.oplog.read_from(replica.acked(), || {})
        {
            let (since_ms, address) = (monotonic_ms(), (replica.ip.clone(), replica.port));
            replication.disconnected_readers.lock().push(DisconnectedReader {
                reader,
                since_ms,
                address,
            });
        }
        // Trim first, so that the replica's memory is free by the time it disappears from INFO.
        server.trim_log();
        replication.replicas.lock().retain(|other| !Arc::ptr_eq(other, replica));
        replication.replica_count.fetch_sub(1, Ordering::Relaxed);
        replication.refresh_good_replicas(&server.config);
        server.clients.remove(&replica.info);
        if let Some(cluster) = server.cluster() {
            cluster.report_replication_change();
        }
    }
}

struct ReplicaFeed {
    server: Arc<Server>,
    snapshots: Arc<SnapshotScheduler>,
    replica: Arc<Replica>,
    handshake: ReplicaHandshake,
    /// The socket for direct writes by workers. `None` with TLS.
    socket: Option<Arc<OwnedFd>>,
    full_sync: Mutex<FullSyncState>,
}

/// The state of a link's full sync. When the link ends, this determines whether the next attempt is
/// delayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FullSyncState {
    NotStarted,
    /// It has succeeded once the replica acknowledges an offset.
    Started,
    /// The primary could not produce the snapshot.
    Failed,
    Succeeded,
}

impl Drop for ReplicaFeed {
    fn drop(&mut self) {
        let Replica { ip, port, info, .. } = &*self.replica;
        let (failures, address) = (&self.snapshots.failures, (ip.clone(), *port));
        match *self.full_sync.get_mut() {
            FullSyncState::NotStarted => {}
            FullSyncState::Started if self.replica.acks.load(Ordering::Acquire) > 0 => {
                failures.reset(&address)
            }
            // Clients such as `redis-cli --rdb` announce no port, so one that disconnects cannot be
            // distinguished from the next.
            FullSyncState::Started if *port == 0 || info.killed.load(Ordering::Relaxed) => {}
            FullSyncState::Started | FullSyncState::Failed => {
                failures.record(address, monotonic_ms())
            }
            FullSyncState::Succeeded => failures.reset(&address),
        }
    }
}

/// A log reader, with the replication ID that the replica was sent.
struct LogCursor {
    id: ReplId,
    reader: Reader,
}

impl ReplicaFeed {
    async fn run(
        self,
        socket: Stream,
        request: SyncRequest,
        registration: ReplicaRegistration,
    ) -> io::Result<()> {
        let result = self.serve(socket, request).await;
        // `self` keeps a plain socket open, so that INFO never lists a replica whose link is closed.
        drop(registration);
        // A tool, such as a backup, announces no port and disconnects when it has finished.
        result.or_else(|error| match error.kind() {
            UnexpectedEof | ConnectionReset | BrokenPipe if self.replica.port == 0 => {
                tracing::info!("Connection with replica {} closed", self.replica.info.addr);
                Ok(())
            }
            _ => Err(error),
        })
    }

    /// Synchronizes the replica, and then streams the log until the link ends.
    async fn serve(&self, mut socket: Stream, request: SyncRequest) -> io::Result<()> {
        let (server, notify) = (&self.server, Arc::new(Notify::new()));
        let mut acks = AckParser::new(self.replica.clone());
        let cursor = {
            let (read_half, write_half) = tokio::io::split(&mut socket);
            tokio::select! {
                error = acks.read_all(server, read_half) => return Err(error),
                cursor = self.synchronize(write_half, request, &notify) => cursor?,
            }
        };
        if let Stream::Tcp(socket) = socket {
            let (socket, ended) = DirectAcks::add(server, socket, acks)?;
            return tokio::select! {
                error = ended => Err(error.unwrap_or_else(io::Error::other)),
                result = self.send_log(socket, cursor, &notify) => result,
            };
        }
        let (read_half, write_half) = tokio::io::split(socket);
        tokio::select! {
            error = acks.read_all(server, read_half) => Err(error),
            result = self.send_log(write_half, cursor, &notify) => result,
        }
    }

    /// Waits until the replica has acknowledged an offset.
    async fn wait_for_ack(&self) {
        loop {
            let notified = self.server.replication.ack_notify.notified();
            if self.replica.acks.load(Ordering::Acquire) > 0 {
                return;
            }
            notified.await;
        }
    }

    fn mark_synced(&self) {
        let mut full_sync = self.full_sync.lock();
        if *full_sync == FullSyncState::Started {
            *full_sync = FullSyncState::Succeeded;
        }
    }

    /// Marks the replica as loading its snapshot. It is disconnected if it stays silent for
    /// `repl-timeout`.
    fn mark_loading(&self) {
        self.replica.last_input_ms.store(monotonic_ms(), Ordering::Relaxed);
        self.replica.is_loading.store(true, Ordering::Relaxed);
    }

    /// Writes `bytes`, and records when each write starts so that a stalled replica is detected.
    async fn send(
        &self,
        write_half: &mut (impl AsyncWrite + Unpin),
        mut bytes: &[u8],
    ) -> io::Result<()> {
        while !bytes.is_empty() {
            self.replica.write_started_ms.store(monotonic_ms().max(1), Ordering::Relaxed);
            let len = write_half.write(bytes).await?;
            self.replica.write_started_ms.store(0, Ordering::Relaxed);
            if len == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            bytes = &bytes[len..];
            self.replica.record_bytes_sent(&self.server, len as u64);
        }
        Ok(())
    }

    /// Answers the request, with a snapshot if necessary. Returns the log that must follow.
    async fn synchronize(
        &self,
        mut write_half: impl AsyncWrite + Unpin,
        request: SyncRequest,
        notify: &Arc<Notify>,
    ) -> io::Result<LogCursor> {
        if let SyncRequest::Psync { id, is_failover: true, .. } = &request {
            self.accept_failover(id.clone()).await?;
        }
        if self.handshake.is_foreign() {
            // The lock orders this after a running disconnection, which clears the flag.
            let _replicas = self.server.replication.replicas.lock();
            self.server.replication.may_have_foreign_replica.store(true, Ordering::SeqCst);
        }
        self.persist_cluster_replica().await?;
        if let Some(filter) = self.handshake.filter {
            let cursor = self.open_log_cursor(notify).await?;
            let (id, offset) = (cursor.id, cursor.reader.position());
            let cursor = (!self.handshake.rdb_only).then_some(cursor);
            if cursor.is_some() {
                self.replica.retain_log_from(offset);
            }
            self.mark_loading();
            let at = (&id, offset);
            super::filtered::send(
                &self.server,
                &self.handshake,
                filter,
                &request,
                at,
                &mut write_half,
            )
            .await?;
            // A client that wants only the snapshot closes the connection itself.
            let Some(cursor) = cursor else { return std::future::pending().await };
            if self.handshake.supports_eof {
                self.wait_for_ack().await;
            }
            return Ok(cursor);
        }
        let cursor = match self.try_partial_resync(&request, notify) {
            Some(cursor) => {
                self.server.replication.stats.partial_syncs.fetch_add(1, Ordering::Relaxed);
                tracing::info!(
                    "Partial resynchronization request from {}:{} accepted. Sending {} bytes of backlog \
                     starting from offset {}.",
                    self.replica.ip,
                    self.replica.port,
                    cursor.reader.end().saturating_sub(cursor.reader.position()),
                    cursor.reader.position() + 1
                );
                let reply = match self.handshake.supports_psync2 {
                    true => format!("+CONTINUE {}\r\n", cursor.id),
                    false => "+CONTINUE\r\n".to_owned(),
                };
                self.send(&mut write_half, reply.as_bytes()).await?;
                (!self.handshake.rdb_only).then_some(cursor)
            }
            None => self.send_snapshot(&mut write_half, &request, notify).await?,
        };
        let Some(cursor) = cursor else {
            // A client that wants only the snapshot closes the connection itself.
            self.mark_loading();
            return std::future::pending().await;
        };
        Ok(cursor)
    }

    /// Waits until `nodes.conf` lists the replica in this shard. After a crash, the primary then
    /// waits for every node that may have more data. See `docs/internals/primary-restart.md`.
    async fn persist_cluster_replica(&self) -> io::Result<()> {
        let (Some(cluster), Some(id)) = (self.server.cluster(), self.handshake.node) else {
            return Ok(());
        };
        let deadline_ms = monotonic_ms() + self.server.config.node_timeout_ms();
        while !cluster.with_deferred_save(|cluster, now| cluster.confirm_replica(now, &id)) {
            if monotonic_ms() > deadline_ms {
                let problem = format!("the cluster bus has not confirmed node {id} as a replica");
                return Err(io::Error::other(problem));
            }
            tokio::time::sleep(ROLE_CHECK_INTERVAL).await;
        }
        // The message that confirmed the replica may have started a recovery.
        if cluster.with_deferred_save(|cluster, _| cluster.is_recovering()) {
            return Err(io::Error::other("the offsets of the replicas are not known yet"));
        }
        let cluster = Arc::clone(cluster);
        // A primary whose disk is full needs its replicas most, so replication continues.
        if let Err(error) = tokio::task::spawn_blocking(move || cluster.save_pending(true)).await? {
            tracing::warn!("Could not record replica {id} in the cluster config file: {error}");
        }
        Ok(())
    }

    /// Returns a cursor at the current end of the log.
    async fn open_log_cursor(&self, notify: &Arc<Notify>) -> io::Result<LogCursor> {
        let notify = notify.clone();
        let cursor = under_barrier(&self.server, move |executor| {
            let server = executor.server.clone();
            let (id, offset, _) = start_backlog(&server, &mut executor.effects.log);
            server
                .engine
                .oplog
                .read_from(offset, waker_for(&notify))
                .ok()
                .map(|reader| LogCursor { id, reader })
        });
        let cursor = cursor.await.flatten();
        cursor.ok_or_else(|| io::Error::other("the log offset is no longer available"))
    }

    /// Handles PSYNC FAILOVER: promotes this server if `id` matches its history.
    async fn accept_failover(&self, id: Vec<u8>) -> io::Result<()> {
        let is_primary = under_barrier(&self.server, move |executor| {
            let server = executor.server.clone();
            let is_same_history =
                server.replication.history().covers(&id, server.engine.oplog.end());
            let may_promote = is_same_history && server.promotion_blocker().is_none();
            // The old primary may retry because it missed the reply, so an existing primary accepts
            // too.
            if may_promote && server.replication.is_replica() {
                request_role(&server, &mut executor.effects.log, Role::Primary(None));
            }
            !server.replication.is_replica()
        });
        match is_primary.await {
            Some(true) => Ok(()),
            _ => Err(io::Error::other("PSYNC FAILOVER replid must match my replid.")),
        }
    }

    /// Returns a cursor at the replica's offset, if the history matches and the backlog still
    /// covers it.
    fn try_partial_resync(&self, request: &SyncRequest, notify: &Arc<Notify>) -> Option<LogCursor> {
        let SyncRequest::Psync { id, offset, .. } = request else { return None };
        let server = &self.server;
        // Writes since the last trim may have moved the start of the backlog.
        let backlog_bytes = server.config.repl_backlog_size.get();
        server
            .memory
            .accounting
            .account_free(|| server.engine.oplog.trim(backlog_bytes.max(aof_lag_bytes(server))));
        // PSYNC gives the 1-based offset of the next byte that the replica needs.
        let position = u64::try_from(*offset).ok().and_then(|offset| offset.checked_sub(1));
        // The backlog may contain a member TTL.
        let position =
            position.filter(|_| !(self.handshake.is_foreign() && may_have_member_ttls()));
        let found = position.and_then(|position| {
            let read = || server.engine.oplog.read_from(position, waker_for(notify)).ok();
            server.replication.try_partial_resync(id, position, read)
        });
        if found.is_none() && id != b"?" {
            server.replication.stats.partial_sync_errors.fetch_add(1, Ordering::Relaxed);
            tracing::info!(
                "Partial resynchronization not accepted: replica {}:{} asked for {} from offset {offset}",
                self.replica.ip,
                self.replica.port,
                String::from_utf8_lossy(id)
            );
        }
        found.map(|(id, reader)| LogCursor { id, reader })
    }

    /// Performs a full sync. Returns the log from the snapshot point on, if the replica wants it.
    async fn send_snapshot(
        &self,
        write_half: &mut (impl AsyncWrite + Unpin),
        request: &SyncRequest,
        notify: &Arc<Notify>,
    ) -> io::Result<Option<LogCursor>> {
        let (server, replica) = (&self.server, &self.replica);
        server.replication.stats.full_syncs.fetch_add(1, Ordering::Relaxed);
        tracing::info!("Full resync requested by replica {}:{}", replica.ip, replica.port);
        let is_diskless = self.handshake.supports_eof && server.config.repl_diskless_sync.get();
        let StartedSnapshot { id, offset, mut data, log } =
            self.wait_for_snapshot(write_half, is_diskless, notify).await?;
        *self.full_sync.lock() = FullSyncState::Started;
        if matches!(request, SyncRequest::Psync { .. }) {
            self.send(write_half, format!("+FULLRESYNC {id} {offset}\r\n").as_bytes()).await?;
        }
        replica.set_state(ReplicaState::WaitSnapshotEnd);
        let eof_marker = random_eof_marker();
        if is_diskless {
            self.send(write_half, format!("$EOF:{eof_marker}\r\n").as_bytes()).await?;
        } else {
            let len = self.keep_alive(write_half, data.total_len()).await?;
            let len = len.map_err(|error| self.transfer_failed(error))?;
            replica.set_state(ReplicaState::SendBulk);
            self.send(write_half, format!("${len}\r\n").as_bytes()).await?;
        }
        self.send_snapshot_data(write_half, data, log.as_ref()).await?;
        if is_diskless {
            self.send(write_half, eof_marker.as_bytes()).await?;
        }
        if log.is_none() || !replica.sends_acks {
            self.mark_synced();
        }
        // The replica looks for the marker at the end of its input, so nothing may follow it yet.
        if is_diskless && log.is_some() {
            self.mark_loading();
            self.wait_for_ack().await;
        }
        tracing::info!("Synchronization with replica {}:{} succeeded", replica.ip, replica.port);
        Ok(log.map(|reader| LogCursor { id, reader }))
    }

    /// Waits for the backoff after earlier failures, and then for the start of a snapshot.
    async fn wait_for_snapshot(
        &self,
        write_half: &mut (impl AsyncWrite + Unpin),
        is_diskless: bool,
        notify: &Arc<Notify>,
    ) -> io::Result<StartedSnapshot> {
        let Replica { ip, port, .. } = &*self.replica;
        let delay = self.snapshots.failures.remaining_delay(&(ip.clone(), *port), monotonic_ms());
        if !delay.is_zero() {
            let seconds = delay.as_millis().div_ceil(1000);
            tracing::warn!(
                "Delaying the full sync of replica {ip}:{port} by {seconds} s after repeated failures"
            );
            self.keep_alive(write_half, tokio::time::sleep(delay)).await?;
        }
        let formats = self.handshake.formats(rdb_encoder(&self.server).format);
        let is_native =
            self.handshake.wants_native && self.server.config.rdb_format.get() == RdbFormat::Native;
        let kind = SnapshotKind { formats, is_native, is_diskless };
        let log_notify = (!self.handshake.rdb_only).then(|| notify.clone());
        let started = self.snapshots.request(kind, self.replica.clone(), log_notify);
        let reason = match self.keep_alive(write_half, started).await? {
            Ok(Ok(started)) => return Ok(started),
            Ok(Err(reason)) => reason,
            Err(_) => "the server is stopping".to_owned(),
        };
        *self.full_sync.lock() = FullSyncState::Failed;
        let may_be_redis_7_4 = self.handshake.format() == Format::Redis10
            && reason.contains(&Unsupported::FieldTtls.to_string());
        let remedy = if may_be_redis_7_4 { ". For Redis 7.4, set rdb-format redis12" } else { "" };
        let text = format!("cannot create a snapshot for this replica: {reason}{remedy}");
        self.send(write_half, format!("-ERR {text}\r\n").as_bytes()).await?;
        Err(io::Error::other(text))
    }

    async fn send_snapshot_data(
        &self,
        write_half: &mut (impl AsyncWrite + Unpin),
        mut data: TransferReader,
        log: Option<&Reader>,
    ) -> io::Result<()> {
        let mut types = TypeCheck::new(&self.server, &self.replica, &self.handshake);
        loop {
            if log.is_some_and(Reader::is_cut_off) {
                return Err(io::Error::other("the log after its snapshot is no longer retained"));
            }
            let parts = data.read().await.map_err(|error| self.transfer_failed(error))?;
            if parts.is_empty() {
                return Ok(());
            }
            if let Err(error) = types.check(data.snapshot()).await {
                *self.full_sync.lock() = FullSyncState::Failed;
                return Err(io::Error::other(error));
            }
            for part in parts {
                self.send(write_half, &part).await?;
            }
        }
    }

    fn transfer_failed(&self, error: TransferError) -> io::Error {
        *self.full_sync.lock() = FullSyncState::Failed;
        io::Error::other(error)
    }

    /// Waits for `event`, and sends empty lines meanwhile so that the replica does not time out.
    async fn keep_alive<T>(
        &self,
        write_half: &mut (impl AsyncWrite + Unpin),
        event: impl Future<Output = T>,
    ) -> io::Result<T> {
        let mut event = std::pin::pin!(event);
        loop {
            match tokio::time::timeout(KEEPALIVE_INTERVAL, &mut event).await {
                Ok(output) => return Ok(output),
                Err(_) => self.send(write_half, b"\n").await?,
            }
        }
    }

    async fn send_log(
        &self,
        mut write_half: impl AsyncWrite + Unpin,
        LogCursor { id, reader }: LogCursor,
        notify: &Arc<Notify>,
    ) -> io::Result<()> {
        let replica = &self.replica;
        replica.acked.fetch_max(reader.position(), Ordering::AcqRel);
        replica.retain_log_from(reader.position());
        replica.is_loading.store(false, Ordering::Relaxed);
        replica.last_input_ms.store(monotonic_ms(), Ordering::Relaxed);
        replica.set_state(ReplicaState::Online);
        if let Some(cluster) = self.server.cluster() {
            cluster.report_replication_change();
        }
        // This link has a reader of its own.
        let address = (replica.ip.clone(), replica.port);
        self.server.replication.disconnected_readers.lock().retain(|it| it.address != address);
        let direct_feed =
            DirectFeed::new(replica.clone(), id, reader, self.socket.clone(), notify.clone());
        let registration = FeedRegistration::new(self.server.clone(), direct_feed);
        loop {
            let parts = registration.feed.read_for_task(&self.server, SEND_CHUNK_BYTES);
            let parts = match parts {
                Ok(parts) => parts,
                Err(closed) if closed == FeedClosed::NEW_ID => {
                    let Replica { ip, port, .. } = &*self.replica;
                    tracing::info!("Disconnecting replica {ip}:{port}: {}", closed.0);
                    return Ok(());
                }
                Err(FeedClosed(reason)) => return Err(io::Error::other(reason)),
            };
            if parts.is_empty() {
                if self.server.is_stopping() {
                    return Ok(());
                }
                if registration.feed.switch_to_direct() {
                    notify.notified().await;
                }
                continue;
            }
            for part in parts {
                self.send(&mut write_half, &part).await?;
                replica.sent.fetch_add(part.len() as u64, Ordering::Relaxed);
            }
        }
    }
}

fn waker_for(notify: &Arc<Notify>) -> impl Fn() + Send + Sync + 'static {
    let notify = notify.clone();
    move || notify.notify_one()
}

/// Returns 40 random hex digits, which mark the end of a snapshot of unknown length.
pub(super) fn random_eof_marker() -> String {
    hex::encode(rand::random::<[u8; 20]>())
}
