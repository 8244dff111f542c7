//! The replica's side of a replication link: handshake, PSYNC, full sync and reconnection.

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tsubame_cluster::NodeId;
use tsubame_config::{RdbFormat, UnsupportedCommand, VALKEY_VERSION};
use tsubame_storage::extension::UnknownExtension;
use tsubame_transport::log_protocol_error;
use tsubame_transport::peer::{PeerConnection, PeerError, Reply, Transfer};
use tsubame_transport::stream::Stream;

use super::apply::StreamReceiver;
use super::data_guard::{self, DataGuard, DataLoss, Origin};
use super::direct_link::DirectLink;
use super::peer::connect;
use super::{backoff, login, primary_settings, primary_users};
use crate::dispatch::{Executor, under_barrier};
use crate::persistence::Persistence;
use crate::persistence::full_sync::FullSync;
use crate::persistence::load::{LoadError, LogPosition, RdbInfo};
use crate::replication::abort_failover;
use crate::replication::failover::complete_failover;
use crate::replication::role::{record_repl_id_in_aof, should_replace_restarted_primary};
use crate::server::Server;
use crate::server::member_auth::{self, Scope};
use crate::server::replication::{Halt, LinkState, NATIVE_CAPA, ReplId, TSUBAME_CAPA};

/// The delay before reconnecting after a failure.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// A link that was up after this long resets the backoff, however it ends.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// The number of snapshot chunks that may be queued for the loader before the replica stops
/// reading.
const QUEUED_CHUNKS_MAX: usize = 64;

/// The interval between the newlines sent to the primary while a snapshot is loading.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// While attempts to connect keep failing for one reason, only one in this interval is logged.
const REPEATED_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// How often a link that may not connect yet checks again.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The reason that the link to the primary ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("no data nor PING received within repl-timeout")]
    Idle,
    #[error("the primary replied to {command} with: {answer}")]
    Rejected { command: &'static str, answer: Reply },
    // Test suites match on this text.
    #[error("Unable to AUTH to PRIMARY: -{0}")]
    Auth(String),
    #[error("the server at this address has not proved that it is the primary")]
    Stranger,
    #[error("invalid replication stream from the primary: {0}")]
    InvalidStream(String),
    #[error(transparent)]
    Extension(UnknownExtension),
    #[error("the primary sent a command that this server cannot apply")]
    Halted,
    #[error("a command of the primary needs a value that tiered storage cannot read")]
    ColdRead,
    #[error("the snapshot cannot be read: {0}")]
    Snapshot(String),
    #[error(
        "the primary has lost data that this replica has; refusing the full sync in order to \
        take over"
    )]
    PrimaryLostData,
    #[error(
        "the primary has settings that change the effect of its commands; to replicate it, add \
         these to the configuration of this server: {0}"
    )]
    Settings(String),
    #[error(transparent)]
    DataLoss(#[from] DataLoss),
    #[error("the primary has changed")]
    Replaced,
}

/// Records that `bytes` bytes arrived from the primary.
pub(super) fn record_received(server: &Server, generation: u64, bytes: usize) {
    server.replication.record_primary_io(generation);
    let received = &server.replication.stats.received_bytes;
    received.fetch_add(bytes as u64, Ordering::Relaxed);
}

/// Returns `repl-timeout`: how long the primary may be silent.
pub(super) fn repl_timeout(server: &Server) -> Duration {
    server.config.repl_timeout.get()
}

/// Replicates a primary, reconnecting as needed, until the primary changes.
pub(super) async fn run(server: Arc<Server>, generation: u64, host: String, port: u16) {
    let (needs_full_sync, has_sent_failover) = (false, false);
    let mut link = PrimaryLink {
        server: server.clone(),
        generation,
        needs_full_sync,
        has_sent_failover,
        logged_failure: None,
        origin: None,
        accepts_loss: false,
    };
    let mut failed_syncs = 0;
    loop {
        let started = Instant::now();
        let Err(error) = link.replicate(&host, port).await else { return };
        if matches!(error, LinkError::Replaced) || !server.replication.is_current(generation) {
            return;
        }
        let was_up = server.replication.is_link_up();
        let is_failed_sync = is_failed_sync(&server, &error);
        if was_up && (!is_failed_sync || started.elapsed() >= STABLE_AFTER) {
            failed_syncs = 0;
        }
        if was_up {
            link.logged_failure = None;
        }
        failed_syncs += u32::from(is_failed_sync);
        link.set_state(LinkState::Connect);
        let retries_failover = match &error {
            // The target may have been promoted even though its reply was lost.
            LinkError::Rejected { .. } => false,
            _ => link.has_sent_failover,
        };
        if server.replication.is_handing_over() && !retries_failover {
            tracing::warn!("FAILOVER aborted: could not promote the target replica: {error}");
            under_barrier(&server, |executor| {
                abort_failover(
                    &executor.server,
                    &mut executor.effects.log,
                    "Failover target rejected psync request",
                )
            })
            .await;
            return;
        }
        match error {
            LinkError::InvalidStream(_) => {
                // The corruption may also have affected earlier commands, so do a full sync.
                log_protocol_error(format_args!("primary {host}:{port}"), &error);
                link.needs_full_sync = true;
            }
            LinkError::Settings(_) => {
                // The AOF may have been replayed with the wrong settings.
                tracing::error!("Not replicating: {error}");
                link.needs_full_sync = true;
            }
            LinkError::DataLoss(loss) => link.wait_until_accepted(loss).await,
            LinkError::ColdRead => {
                tracing::warn!("Requesting a full synchronization: {error}");
                link.needs_full_sync = true;
            }
            LinkError::Extension(_) | LinkError::Halted => link.wait_while_halted(&error).await,
            _ if was_up => {
                // The primary is probably still reachable, so reconnect immediately.
                tracing::warn!("Connection with primary lost: {error}");
                continue;
            }
            _ if is_failed_sync => tracing::warn!("Error condition on socket for SYNC: {error}"),
            _ => link.log_failed_attempt(&error),
        }
        if is_failed_sync {
            let delay = backoff::delay_after(failed_syncs);
            tracing::info!("Retrying the failed sync in {} s", delay.as_secs());
            tokio::time::sleep(delay).await;
        } else {
            // The replies of the primary may be waiting for this replica.
            let is_awaited = server.strong().is_some() || super::apply::sends_receipts(&server);
            let divisor = if is_awaited { 4 } else { 1 };
            tokio::time::sleep(RECONNECT_DELAY / divisor).await;
        }
    }
}

/// Returns `true` if the link ended in a way that makes the primary produce a snapshot for the
/// retry. Other failures, such as a refused connection, are cheap to retry and must not delay
/// recovery.
fn is_failed_sync(server: &Server, error: &LinkError) -> bool {
    let link = server.replication.primary().map(|primary| primary.link.state);
    match error {
        LinkError::Rejected { command: "PSYNC", answer: reply } => reply.is_error("ERR"),
        LinkError::InvalidStream(_) => true,
        LinkError::Extension(_) | LinkError::Halted if server.strong().is_some() => true,
        _ => matches!(link, Some(LinkState::Sync { .. })),
    }
}

struct PrimaryLink {
    server: Arc<Server>,
    generation: u64,
    /// The local data cannot be trusted, so the next PSYNC requests a full sync.
    needs_full_sync: bool,
    /// PSYNC FAILOVER has been sent.
    has_sent_failover: bool,
    /// When a failed attempt was last logged, and its error.
    logged_failure: Option<(Instant, String)>,
    /// The origin of the primary at the last synchronization of this link.
    origin: Option<Origin>,
    /// An operator has allowed the next synchronization after a refusal.
    accepts_loss: bool,
}

/// The primary's reply to PSYNC.
enum PsyncReply {
    /// `+CONTINUE`, with the primary's replication ID if it sent one.
    Continue(Option<ReplId>),
    /// `+FULLRESYNC`, with the replication ID and offset of the snapshot.
    FullResync { id: ReplId, offset: u64 },
}

impl PrimaryLink {
    fn set_state(&self, state: LinkState) {
        self.server.replication.set_link_state(self.generation, state);
    }

    fn record_received(&self, bytes: usize) {
        record_received(&self.server, self.generation, bytes);
    }

    /// Returns `true` while the attempts only repeat one that was logged a moment ago.
    fn is_repeating(&self) -> bool {
        self.logged_failure.as_ref().is_some_and(|(at, _)| at.elapsed() < REPEATED_LOG_INTERVAL)
    }

    fn log_step(&self, step: impl Display) {
        match self.is_repeating() {
            true => tracing::debug!("{step}"),
            false => tracing::info!("{step}"),
        }
    }

    fn log_failed_attempt(&mut self, error: &LinkError) {
        let text = error.to_string();
        let is_same = self.logged_failure.as_ref().is_some_and(|(_, logged)| *logged == text);
        if !is_same || !self.is_repeating() {
            tracing::warn!("Error condition on socket for SYNC: {text}");
            self.logged_failure = Some((Instant::now(), text));
        }
    }

    /// Stays disconnected until `replica-on-unsupported-command` allows a way to continue. A
    /// connected replica would count for `min-replicas-to-write` and make the primary buffer.
    async fn wait_while_halted(&mut self, error: &LinkError) {
        let Server { config, replication, engine, .. } = &*self.server;
        let oplog = &engine.oplog;
        if let LinkError::Extension(error) = error {
            let (command, offset) = (error.tag.clone(), oplog.end());
            replication.record_halt(
                self.generation,
                Halt { command, offset, has_diverged: false, is_skippable: false },
            );
        }
        let remedy = match self.server.strong() {
            Some(_) => "Requesting a full synchronization",
            None if matches!(error, LinkError::Extension(_)) => "Upgrade this server",
            None => "See 'replica-on-unsupported-command' for ways to continue",
        };
        tracing::error!(
            "Replication from the primary stopped at offset {}: {error}. {remedy}.",
            oplog.end()
        );
        // With strong consistency, the shard may refuse writes until this replica is in sync again.
        let action = || match self.server.strong() {
            Some(_) => UnsupportedCommand::Resync,
            None => match config.replica_on_unsupported_command.get() {
                // The same record would end each new connection.
                UnsupportedCommand::Skip if matches!(error, LinkError::Extension(_)) => {
                    UnsupportedCommand::Stop
                }
                action => action,
            },
        };
        while action() == UnsupportedCommand::Stop {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.needs_full_sync = action() == UnsupportedCommand::Resync;
    }

    /// Stays disconnected until a `REPLICAOF` command. A retry could not replace that, because an
    /// emptied primary looks intact after its next restart.
    async fn wait_until_accepted(&mut self, loss: DataLoss) {
        data_guard::record_refusal(&self.server, self.generation, loss);
        tracing::error!(
            "Refusing to replace the data of this replica: {loss}. To keep the data, run REPLICAOF \
             NO ONE. To discard it, run REPLICAOF with the address of the primary"
        );
        while DataGuard::refusal(&self.server).is_some() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.accepts_loss = true;
    }

    async fn replicate(&mut self, host: &str, port: u16) -> Result<(), LinkError> {
        // A load that the previous link started may still change the offset and the AOF.
        while Persistence::of(&self.server).is_replacing_data() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.set_state(LinkState::Connecting);
        self.server.replication.is_reading.store(true, Ordering::Relaxed);
        self.log_step(format_args!("Connecting to PRIMARY {host}:{port}"));
        let mut connection =
            connect(&self.server, (host, port), repl_timeout(&self.server)).await?;
        let server = self.server.clone();
        connection.follow_timeout(move || repl_timeout(&server));
        self.log_step("PRIMARY <-> REPLICA sync started");
        self.set_state(LinkState::Handshake);
        let is_tsubame = self.handshake(&mut connection, (host, port)).await?;
        primary_settings::check(&self.server, &mut connection, is_tsubame).await?;
        primary_users::copy_if_replacing(&self.server, (host, port)).await;
        let origin = match is_tsubame && self.server.cluster().is_none() {
            true => data_guard::ask_origin(&mut connection).await?,
            false => Origin::default(),
        };
        if self.origin.is_none() && !self.accepts_loss {
            data_guard::check_directive(&self.server, self.generation, &mut connection).await?;
        }
        let db = match self.send_psync(&mut connection).await? {
            PsyncReply::Continue(id) => {
                complete_failover(&self.server);
                if let Some(id) = id {
                    self.server.replication.switch_repl_id(id, self.server.engine.oplog.end());
                    record_repl_id_in_aof(&self.server);
                }
                tracing::info!("Successful partial resynchronization with primary.");
                self.server.replication.selected_db()
            }
            PsyncReply::FullResync { offset, .. }
                if !self.needs_full_sync
                    && should_replace_restarted_primary(&self.server, offset) =>
            {
                return Err(LinkError::PrimaryLostData);
            }
            PsyncReply::FullResync { id, offset } => {
                if let Some(last) = self.origin.as_ref().filter(|_| !self.accepts_loss) {
                    data_guard::check_origin(&self.server, last, &origin)?;
                }
                // After a forced failover, the new primary may lack some of this server's writes.
                complete_failover(&self.server);
                tracing::info!("Full resync from primary: {id}:{offset}");
                self.full_sync(&mut connection, id, offset).await?
            }
        };
        (self.origin, self.accepts_loss) = (Some(origin), false);
        data_guard::record_sync(&self.server);
        self.apply(connection, db, is_tsubame).await
    }

    /// Authenticates and announces this replica's capabilities. Waits for each reply, because Redis
    /// rejects PSYNC while output is pending. Returns `true` if the primary is Tsubame.
    async fn handshake(
        &self,
        connection: &mut PeerConnection,
        address: (&str, u16),
    ) -> Result<bool, LinkError> {
        let config = &self.server.config;
        let id = self.server.cluster().map(|cluster| cluster.map().my_id().to_string());
        let reply = match id.as_ref().filter(|_| self.server.strong().is_some()) {
            // This request is admitted above `maxclients`.
            Some(id) => connection.request(&["REPLCONF", "set-cluster-node-id", id]).await?,
            None => connection.request(&["PING"]).await?,
        };
        self.server.replication.is_reading.store(false, Ordering::Relaxed);
        // An authentication error is expected, since AUTH has not been sent yet.
        let accepted_errors = ["NOAUTH", "NOPERM", "ERR operation not permitted"];
        if !matches!(reply, Reply::Status(_))
            && !accepted_errors.iter().any(|it| reply.is_error(it))
        {
            return Err(LinkError::Rejected { command: "PING", answer: reply });
        }
        self.log_step("Primary replied to PING, replication can continue...");
        self.log_in(connection, address).await?;
        let port = match config.replica_announce_port.get() {
            0 if config.tls_replication.get() && config.tls_port.get() != 0 => {
                config.tls_port.get()
            }
            0 => config.port.get(),
            port => port,
        };
        // Older primaries reject some of these options, which is harmless.
        self.send_replconf(connection, &["listening-port", &port.to_string()]).await?;
        let ip = config.replica_announce_ip.string();
        if !ip.is_empty() {
            self.send_replconf(connection, &["ip-address", &ip]).await?;
        }
        let mut capabilities = vec!["capa", "eof", "capa", "psync2", "capa", TSUBAME_CAPA];
        if config.rdb_format.get() == RdbFormat::Native {
            capabilities.extend(["capa", NATIVE_CAPA]);
        }
        let reply = self.send_replconf(connection, &capabilities).await?;
        let is_tsubame = matches!(reply, Reply::Status(text) if text == TSUBAME_CAPA);
        self.send_replconf(connection, &["version", VALKEY_VERSION]).await?;
        if let Some(id) = id {
            self.send_replconf(connection, &["set-cluster-node-id", &id]).await?;
        }
        self.wait_for_term(connection).await.map(|()| is_tsubame)
    }

    async fn log_in(
        &self,
        connection: &mut PeerConnection,
        address: (&str, u16),
    ) -> Result<(), LinkError> {
        let to_link_error = |error| match error {
            PeerError::Rejected(text) => LinkError::Auth(text),
            error => error.into(),
        };
        if !member_auth::is_required_of_replicas(&self.server) {
            return login::log_in(&self.server, connection, address).await.map_err(to_link_error);
        }
        let primary = self.primary_at(address).ok_or(LinkError::Stranger)?;
        let login = login::log_in_as_member(&self.server, connection, Scope::Replication, primary);
        if login.await.map_err(to_link_error)? { Ok(()) } else { Err(LinkError::Stranger) }
    }

    /// Returns the ID of this node's primary, if it has the address that was dialed.
    fn primary_at(&self, dialed: (&str, u16)) -> Option<NodeId> {
        self.server.cluster()?.read(|cluster| {
            let primary = cluster.node(cluster.myself().replica_of?);
            let port = primary.address.data_port(cluster.settings().tls_replication);
            ((&*primary.address.ip, port) == dialed).then_some(primary.id)
        })
    }

    /// With strong consistency, waits until the other node acts as the primary of the latest term.
    /// The data of any other node must not replace this copy.
    async fn wait_for_term(&self, connection: &mut PeerConnection) -> Result<(), LinkError> {
        // Commits may be waiting for this replica, so the first retries are quick.
        let mut delay = Duration::from_millis(1);
        while let Some(consensus) = self.server.strong() {
            match consensus.required_term() {
                Ok(None) => break,
                Ok(Some(term)) => {
                    let answer =
                        connection.request(&["REPLCONF", "term", &term.to_string()]).await?;
                    if matches!(answer, Reply::Status(_)) {
                        break;
                    }
                    if !answer.is_error("TRYAGAIN") {
                        return Err(LinkError::Rejected { command: "REPLCONF", answer });
                    }
                }
                Err(_) => {}
            }
            tokio::time::sleep(delay).await;
            delay = POLL_INTERVAL.min(delay * 3 / 2);
        }
        Ok(())
    }

    async fn send_replconf(
        &self,
        connection: &mut PeerConnection,
        args: &[&str],
    ) -> Result<Reply, LinkError> {
        let mut command = vec!["REPLCONF"];
        command.extend(args);
        let reply = connection.request(&command).await?;
        if matches!(reply, Reply::Error(_)) {
            tracing::info!(
                "(Non critical) Primary does not understand REPLCONF {}: {reply}",
                args[0]
            );
        }
        Ok(reply)
    }

    /// Applies the replication stream, starting in database `db`.
    async fn apply(
        &self,
        connection: PeerConnection,
        db: u16,
        is_tsubame: bool,
    ) -> Result<(), LinkError> {
        if !is_tsubame && self.server.replication.is_current(self.generation) {
            super::role::interrupt_feeds(&self.server);
        }
        let receiver = StreamReceiver::new(self.server.clone(), self.generation, &connection, db);
        match connection.replace_socket(()) {
            (Stream::Tcp(socket), rest) => {
                let start = |socket| receiver.run(rest.replace_socket(socket).1, is_tsubame);
                DirectLink::run(&self.server, socket, start).await.map_err(PeerError::Io)?
            }
            (socket, rest) => receiver.run(rest.replace_socket(socket).1, is_tsubame).await,
        }
    }

    /// Replaces the data set with the primary's snapshot. Returns the database that is selected
    /// where the stream continues.
    async fn full_sync(
        &mut self,
        connection: &mut PeerConnection,
        id: ReplId,
        offset: u64,
    ) -> Result<u16, LinkError> {
        self.set_state(LinkState::Sync { received: 0, total: 0 });
        let transfer = connection.start_snapshot().await?;
        let total = transfer.remaining_bytes().unwrap_or(0);
        let (chunks, source) = mpsc::channel(QUEUED_CHUNKS_MAX);
        let (server, generation) = (self.server.clone(), self.generation);
        // A blocking task cannot be aborted, so the load outlives a cancelled link.
        let mut loading = tokio::task::spawn_blocking(move || {
            let source = SnapshotReader { source, chunk: Bytes::new() };
            load_snapshot(&server, source, total, generation, (id, offset))
        });
        let forwarded = self.forward_snapshot(connection, transfer, total, chunks).await;
        let loaded = loop {
            match timeout(KEEPALIVE_INTERVAL, &mut loading).await {
                Ok(loaded) => break loaded,
                // Keep the primary from timing out during a long load. A write error is detected
                // later.
                Err(_) if forwarded.is_ok() => _ = connection.write(b"\n").await,
                Err(_) => {}
            }
        };
        let loaded = loaded.map_err(|error| LinkError::Snapshot(error.to_string()))?;
        // Report a link error first, because it causes the loader's error.
        forwarded?;
        let log = loaded.map_err(|error| match error {
            LoadError::Cancelled => LinkError::Replaced,
            error => LinkError::Snapshot(error.to_string()),
        })?;
        self.needs_full_sync = false;
        tracing::info!("PRIMARY <-> REPLICA sync: Finished with success");
        Ok(log.db)
    }

    /// Forwards the snapshot to the loader as it arrives.
    async fn forward_snapshot(
        &self,
        connection: &mut PeerConnection,
        mut transfer: Transfer,
        total: u64,
        chunks: mpsc::Sender<Bytes>,
    ) -> Result<(), LinkError> {
        let mut received = 0;
        while let Some(chunk) = connection.next_chunk(&mut transfer).await? {
            received += chunk.len() as u64;
            self.set_state(LinkState::Sync { received, total });
            self.record_received(chunk.len());
            // If the loader has failed, its result reports the cause.
            if chunks.send(chunk).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    async fn send_psync(
        &mut self,
        connection: &mut PeerConnection,
    ) -> Result<PsyncReply, LinkError> {
        let history = self.server.replication.history();
        let next = (self.server.engine.oplog.end() + 1).to_string();
        let mut request = vec!["PSYNC", "?", "-1"];
        if !self.needs_full_sync {
            let id = &history.id;
            self.log_step(format!("Trying a partial resynchronization (request {id}:{next})."));
            request = vec!["PSYNC", history.id.as_str(), &next];
        }
        if self.server.replication.is_handing_over() {
            request.push("FAILOVER");
            self.has_sent_failover = true;
        }
        connection.send(&request).await?;
        connection.skip_keepalives().await?;
        let reply = connection.read_reply(0).await?;
        let Reply::Status(status) = &reply else {
            return Err(LinkError::Rejected { command: "PSYNC", answer: reply });
        };
        let mut args = status.split(' ');
        match (args.next(), args.next().map(|id| ReplId::parse(id.as_bytes())), args.next()) {
            (Some("CONTINUE"), None, _) => Ok(PsyncReply::Continue(None)),
            (Some("CONTINUE"), Some(Some(id)), _) => Ok(PsyncReply::Continue(Some(id))),
            (Some("FULLRESYNC"), Some(Some(id)), Some(offset)) if offset.parse::<u64>().is_ok() => {
                Ok(PsyncReply::FullResync { id, offset: offset.parse().unwrap_or_default() })
            }
            _ => Err(LinkError::Rejected { command: "PSYNC", answer: reply }),
        }
    }
}

/// Loads the snapshot from `source`. Atomically replaces the data set and restarts the log at the
/// primary's replication ID and offset. Returns the position that the snapshot records.
fn load_snapshot(
    server: &Arc<Server>,
    source: SnapshotReader,
    total: u64,
    generation: u64,
    (id, offset): (ReplId, u64),
) -> Result<LogPosition, LoadError> {
    let adopt = move |executor: &mut Executor, info: RdbInfo| {
        let server = &executor.server;
        server.replication.adopt_history(id, info.log.db, || server.engine.oplog.restart(offset));
        if let Some(cluster) = server.cluster() {
            cluster.with_deferred_save(|cluster, _| {
                cluster.apply_primary_open_slots(&info.open_slots)
            });
            server.restore_slot_imports(info.importing);
        }
    };
    let is_same_history = server.replication.history().id == id;
    let sync = FullSync { server, generation, bytes_total: total, is_same_history };
    Ok(sync.run(source, adopt)?.log)
}

/// Adapts the channel of snapshot chunks to a blocking reader.
struct SnapshotReader {
    source: mpsc::Receiver<Bytes>,
    chunk: Bytes,
}

impl io::Read for SnapshotReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            match self.source.blocking_recv() {
                Some(chunk) => self.chunk = chunk,
                None => return Ok(0),
            }
        }
        let len = out.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut out[..len]);
        Ok(len)
    }
}
