//! The replica's side of a replication link: handshake, PSYNC, full sync and reconnection.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, lookup_host};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tsubame_config::{UnsupportedCommand, VALKEY_VERSION};
use tsubame_storage::oplog::write_command;
use tsubame_transport::stream::Stream;

use super::apply::Applier;
use super::backoff;
use crate::dispatch::{Executor, under_barrier};
use crate::persistence::Persistence;
use crate::persistence::full_sync::FullSync;
use crate::persistence::load::{LoadError, LogPosition, RdbInfo};
use crate::replication::abort_failover;
use crate::replication::failover::complete_failover;
use crate::replication::role::{record_repl_id_in_aof, should_replace_restarted_primary};
use crate::server::Server;
use crate::server::member_auth::{self, CHALLENGE_REQUEST, MEMBER_USER};
use crate::server::replication::{Halt, LinkState, ReplId};

/// The delay before reconnecting after a failure.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// A link that was up after this long resets the backoff, however it ends.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// The length of the marker that ends a snapshot of unknown length.
const EOF_MARKER_BYTES: usize = 40;

/// The buffer space that is reserved for each read.
const READ_BYTES: usize = 64 * 1024;

/// The number of snapshot chunks that may be queued for the loader before the replica stops
/// reading.
const QUEUED_CHUNKS_MAX: usize = 64;

/// The interval between the newlines sent to the primary while a snapshot is loading.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// How often a link that may not connect yet checks again.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The reason that the link to the primary ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("timeout")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error("no data nor PING received within repl-timeout")]
    Idle,
    #[error("the primary replied to {command} with: {answer}")]
    Rejected { command: &'static str, answer: String },
    // Test suites match on this text.
    #[error("Unable to AUTH to PRIMARY: {0}")]
    Auth(String),
    #[error("unexpected data from the primary: {0}")]
    Protocol(String),
    #[error("invalid replication stream from the primary: {0}")]
    InvalidStream(String),
    #[error(
        "the primary selected database {0}, which does not exist on this server; increase \
         'databases'"
    )]
    UnknownDatabase(i64),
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
    Duration::from_secs(server.config.repl_timeout.get() as u64)
}

/// Replicates a primary, reconnecting as needed, until the primary changes.
pub(super) async fn run(server: Arc<Server>, generation: u64, host: String, port: u16) {
    let (needs_full_sync, has_sent_failover) = (false, false);
    let mut link =
        PrimaryLink { server: server.clone(), generation, needs_full_sync, has_sent_failover };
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
                tracing::warn!("Closing the connection with the primary: {error}");
                link.needs_full_sync = true;
            }
            LinkError::ColdRead => {
                tracing::warn!("Requesting a full synchronization: {error}");
                link.needs_full_sync = true;
            }
            LinkError::UnknownDatabase(_) | LinkError::Halted => {
                link.wait_while_halted(&error).await
            }
            _ if was_up => {
                // The primary is probably still reachable, so reconnect immediately.
                tracing::warn!("Connection with primary lost: {error}");
                continue;
            }
            _ => tracing::warn!("Error condition on socket for SYNC: {error}"),
        }
        if is_failed_sync {
            let delay = backoff::delay_after(failed_syncs);
            tracing::warn!("Retrying the failed sync in {} s", delay.as_secs());
            tokio::time::sleep(delay).await;
        } else {
            // With strong consistency, commits may be waiting for this replica.
            let divisor = if server.strong().is_some() { 4 } else { 1 };
            tokio::time::sleep(RECONNECT_DELAY / divisor).await;
        }
    }
}

/// Returns `true` if the link ended in a way that makes the primary produce a snapshot for the
/// retry. Other failures, such as a refused connection, are cheap to retry and must not delay
/// recovery.
fn is_failed_sync(server: &Server, error: &LinkError) -> bool {
    let link = server.replication.primary().map(|primary| primary.link);
    match error {
        LinkError::Rejected { command: "PSYNC", answer: reply } => reply.starts_with("-ERR"),
        LinkError::InvalidStream(_) => true,
        LinkError::UnknownDatabase(_) | LinkError::Halted if server.strong().is_some() => true,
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

    /// Stays disconnected until `replica-on-unsupported-command` allows a way to continue. A
    /// connected replica would count for `min-replicas-to-write` and make the primary buffer.
    async fn wait_while_halted(&mut self, error: &LinkError) {
        let Server { config, replication, engine, .. } = &*self.server;
        let oplog = &engine.oplog;
        if let LinkError::UnknownDatabase(_) = error {
            let (command, offset) = ("select".to_owned(), oplog.end());
            replication.record_halt(
                self.generation,
                Halt { command, offset, has_diverged: false, is_skippable: false },
            );
        }
        let remedy = match self.server.strong() {
            Some(_) => "Requesting a full synchronization",
            None => "See 'replica-on-unsupported-command' for ways to continue",
        };
        tracing::error!(
            "Replication from the primary stopped at offset {}: {error}. {remedy}.",
            oplog.end()
        );
        // With strong consistency, the shard may refuse writes until this replica is in sync again.
        let action = || match self.server.strong() {
            Some(_) => UnsupportedCommand::Resync,
            None => config.replica_on_unsupported_command.get(),
        };
        while action() == UnsupportedCommand::Stop {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.needs_full_sync = action() == UnsupportedCommand::Resync;
    }

    async fn replicate(&mut self, host: &str, port: u16) -> Result<(), LinkError> {
        // A load that the previous link started may still change the offset and the AOF.
        while Persistence::of(&self.server).is_replacing_data() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.set_state(LinkState::Connecting);
        tracing::info!("Connecting to PRIMARY {host}:{port}");
        let time_limit = repl_timeout(&self.server);
        let socket = timeout(time_limit, connect(&self.server, host, port)).await??;
        tracing::info!("PRIMARY <-> REPLICA sync started");
        self.set_state(LinkState::Handshake);
        let mut connection = PrimaryConnection { socket, bytes: Vec::new(), timeout: time_limit };
        self.handshake(&mut connection).await?;
        match self.send_psync(&mut connection).await? {
            PsyncReply::Continue(id) => {
                complete_failover(&self.server);
                if let Some(id) = id {
                    self.server.replication.switch_repl_id(id, self.server.engine.oplog.end());
                    record_repl_id_in_aof(&self.server);
                }
                tracing::info!("Successful partial resynchronization with primary.");
                self.apply(&mut connection, self.server.replication.selected_db()).await
            }
            PsyncReply::FullResync { offset, .. }
                if !self.needs_full_sync
                    && should_replace_restarted_primary(&self.server, offset) =>
            {
                Err(LinkError::PrimaryLostData)
            }
            PsyncReply::FullResync { id, offset } => {
                // After a forced failover, the new primary may lack some of this server's writes.
                complete_failover(&self.server);
                tracing::info!("Full resync from primary: {id}:{offset}");
                let db = self.full_sync(&mut connection, id, offset).await?;
                self.apply(&mut connection, db).await
            }
        }
    }

    /// Authenticates and announces this replica's capabilities. Waits for each reply, because Redis
    /// rejects PSYNC while output is pending.
    async fn handshake(&self, connection: &mut PrimaryConnection) -> Result<(), LinkError> {
        let config = &self.server.config;
        let id = self.server.cluster.as_ref().map(|cluster| cluster.map().my_id().to_string());
        let reply = match id.as_ref().filter(|_| self.server.strong().is_some()) {
            // This request is admitted above `maxclients`.
            Some(id) => connection.request(&["REPLCONF", "set-cluster-node-id", id]).await?,
            None => connection.request(&["PING"]).await?,
        };
        // An authentication error is expected, since AUTH has not been sent yet.
        let accepted_prefixes = ["+", "-NOAUTH", "-NOPERM", "-ERR operation not permitted"];
        if !accepted_prefixes.iter().any(|start| reply.starts_with(start)) {
            return Err(LinkError::Rejected { command: "PING", answer: reply });
        }
        tracing::info!("Primary replied to PING, replication can continue...");
        self.authenticate(connection).await?;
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
        self.send_replconf(connection, &["capa", "eof", "capa", "psync2"]).await?;
        self.send_replconf(connection, &["version", VALKEY_VERSION]).await?;
        if let Some(id) = id {
            self.send_replconf(connection, &["set-cluster-node-id", &id]).await?;
        }
        self.wait_for_term(connection).await
    }

    async fn authenticate(&self, connection: &mut PrimaryConnection) -> Result<(), LinkError> {
        let config = &self.server.config;
        let (user, mut password) = (config.primaryuser.string(), config.primaryauth.string());
        let mut user = user.as_str();
        if self.server.is_group() {
            let reply = connection.request(&["AUTH", MEMBER_USER, CHALLENGE_REQUEST]).await?;
            // A primary of an earlier version sends no challenge.
            if let Some(challenge) = reply.strip_prefix('+') {
                (user, password) = (MEMBER_USER, member_auth::prove(config, challenge));
            }
        }
        let reply = match (user, password.as_str()) {
            (_, "") => return Ok(()),
            ("", password) => connection.request(&["AUTH", password]).await?,
            (user, password) => connection.request(&["AUTH", user, password]).await?,
        };
        if reply.starts_with('+') { Ok(()) } else { Err(LinkError::Auth(reply)) }
    }

    /// With strong consistency, waits until the other node acts as the primary of the latest term.
    /// The data of any other node must not replace this copy.
    async fn wait_for_term(&self, connection: &mut PrimaryConnection) -> Result<(), LinkError> {
        // Commits may be waiting for this replica, so the first retries are quick.
        let mut delay = Duration::from_millis(1);
        while let Some(consensus) = self.server.strong() {
            match consensus.required_term() {
                Ok(None) => break,
                Ok(Some(term)) => {
                    let answer =
                        connection.request(&["REPLCONF", "term", &term.to_string()]).await?;
                    if answer.starts_with('+') {
                        break;
                    }
                    if !answer.starts_with("-TRYAGAIN") {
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
        connection: &mut PrimaryConnection,
        args: &[&str],
    ) -> Result<(), LinkError> {
        let mut command = vec!["REPLCONF"];
        command.extend(args);
        let reply = connection.request(&command).await?;
        if reply.starts_with('-') {
            tracing::info!(
                "(Non critical) Primary does not understand REPLCONF {}: {reply}",
                args[0]
            );
        }
        Ok(())
    }

    /// Applies the replication stream, starting in database `db`.
    async fn apply(&self, connection: &mut PrimaryConnection, db: u16) -> Result<(), LinkError> {
        Applier::new(self.server.clone(), self.generation, connection, db).run(connection).await
    }

    /// Replaces the data set with the primary's snapshot. Returns the database that is selected
    /// where the stream continues.
    async fn full_sync(
        &mut self,
        connection: &mut PrimaryConnection,
        id: ReplId,
        offset: u64,
    ) -> Result<u16, LinkError> {
        self.set_state(LinkState::Sync { received: 0, total: 0 });
        let header = connection.read_line().await?;
        let malformed = || LinkError::Protocol(format!("{header:?} instead of a snapshot"));
        let length = header.strip_prefix('$').ok_or_else(malformed)?;
        let end = match length.strip_prefix("EOF:") {
            Some(marker) if marker.len() == EOF_MARKER_BYTES => {
                SnapshotEnd::Marker(marker.as_bytes().to_vec())
            }
            _ => SnapshotEnd::Remaining(length.parse().map_err(|_| malformed())?),
        };
        let total = if let SnapshotEnd::Remaining(len) = end { len } else { 0 };
        let (chunks, source) = mpsc::channel(QUEUED_CHUNKS_MAX);
        let (server, generation) = (self.server.clone(), self.generation);
        // A blocking task cannot be aborted, so the load outlives a cancelled link.
        let mut loading = tokio::task::spawn_blocking(move || {
            let source = SnapshotReader { source, chunk: Vec::new(), read: 0 };
            load_snapshot(&server, source, total, generation, (id, offset))
        });
        let forwarded = self.forward_snapshot(connection, end, total, chunks).await;
        let loaded = loop {
            match timeout(KEEPALIVE_INTERVAL, &mut loading).await {
                Ok(loaded) => break loaded,
                // Keep the primary from timing out during a long load. A write error is detected
                // later.
                Err(_) if forwarded.is_ok() => _ = connection.socket.write_all(b"\n").await,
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
        connection: &mut PrimaryConnection,
        mut end: SnapshotEnd,
        total: u64,
        chunks: mpsc::Sender<Vec<u8>>,
    ) -> Result<(), LinkError> {
        let (mut received, mut is_complete) = (0, false);
        while !is_complete {
            let chunk;
            (chunk, is_complete) = end.split(&mut connection.bytes);
            if chunk.is_empty() && !is_complete {
                connection.receive().await?;
                continue;
            }
            received += chunk.len() as u64;
            self.set_state(LinkState::Sync { received, total });
            self.record_received(chunk.len());
            // If the loader has failed, its result reports the cause.
            if chunk.is_empty() || chunks.send(chunk).await.is_ok() {
                continue;
            }
            return Ok(());
        }
        Ok(())
    }

    async fn send_psync(
        &mut self,
        connection: &mut PrimaryConnection,
    ) -> Result<PsyncReply, LinkError> {
        let history = self.server.replication.history();
        let next = (self.server.engine.oplog.end() + 1).to_string();
        let mut request = vec!["PSYNC", "?", "-1"];
        if !self.needs_full_sync {
            tracing::info!("Trying a partial resynchronization (request {}:{next}).", history.id);
            request = vec!["PSYNC", history.id.as_str(), &next];
        }
        if self.server.replication.is_handing_over() {
            request.push("FAILOVER");
            self.has_sent_failover = true;
        }
        connection.send(&request).await?;
        let reply = connection.read_line().await?;
        let mut args = reply.split(' ');
        match (args.next(), args.next().map(|id| ReplId::parse(id.as_bytes())), args.next()) {
            (Some("+CONTINUE"), None, _) => Ok(PsyncReply::Continue(None)),
            (Some("+CONTINUE"), Some(Some(id)), _) => Ok(PsyncReply::Continue(Some(id))),
            (Some("+FULLRESYNC"), Some(Some(id)), Some(offset))
                if offset.parse::<u64>().is_ok() =>
            {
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
        if let Some(cluster) = &server.cluster {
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

/// How the end of a snapshot is detected.
enum SnapshotEnd {
    /// This many bytes remain.
    Remaining(u64),
    /// This marker follows the snapshot. The primary sends nothing after it until the replica
    /// acknowledges.
    Marker(Vec<u8>),
}

impl SnapshotEnd {
    /// Removes the bytes that certainly belong to the snapshot from `bytes`. Also returns whether
    /// the snapshot is complete.
    fn split(&mut self, bytes: &mut Vec<u8>) -> (Vec<u8>, bool) {
        match self {
            Self::Remaining(left) => {
                let len = usize::try_from(*left).unwrap_or(usize::MAX).min(bytes.len());
                let rest = bytes.split_off(len);
                *left -= len as u64;
                (std::mem::replace(bytes, rest), *left == 0)
            }
            Self::Marker(marker) if bytes.ends_with(marker) => {
                bytes.truncate(bytes.len() - marker.len());
                (std::mem::take(bytes), true)
            }
            Self::Marker(marker) => {
                let rest = bytes.split_off(bytes.len().saturating_sub(marker.len()));
                (std::mem::replace(bytes, rest), false)
            }
        }
    }
}

/// Adapts the channel of snapshot chunks to a blocking reader.
struct SnapshotReader {
    source: mpsc::Receiver<Vec<u8>>,
    chunk: Vec<u8>,
    read: usize,
}

impl io::Read for SnapshotReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.read == self.chunk.len() {
            match self.source.blocking_recv() {
                Some(chunk) => (self.chunk, self.read) = (chunk, 0),
                None => return Ok(0),
            }
        }
        let len = out.len().min(self.chunk.len() - self.read);
        out[..len].copy_from_slice(&self.chunk[self.read..self.read + len]);
        self.read += len;
        Ok(len)
    }
}

/// A connection to the primary, with its input buffer.
pub(super) struct PrimaryConnection {
    pub(super) socket: Stream,
    pub(super) bytes: Vec<u8>,
    pub(super) timeout: Duration,
}

impl PrimaryConnection {
    pub(super) async fn send(&mut self, args: &[&str]) -> Result<(), LinkError> {
        let mut bytes = Vec::new();
        write_command(&mut bytes, args.iter().map(|arg| arg.as_bytes()));
        Ok(timeout(self.timeout, self.socket.write_all(&bytes)).await??)
    }

    async fn request(&mut self, args: &[&str]) -> Result<String, LinkError> {
        self.send(args).await?;
        self.read_line().await
    }

    /// Appends more input to the buffer, and returns the number of bytes read.
    pub(super) async fn receive(&mut self) -> Result<usize, LinkError> {
        self.bytes.reserve(READ_BYTES);
        match timeout(self.timeout, self.socket.read_buf(&mut self.bytes)).await?? {
            0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            len => Ok(len),
        }
    }

    /// Reads the next non-empty line. Empty lines are keepalives.
    pub(super) async fn read_line(&mut self) -> Result<String, LinkError> {
        loop {
            while let Some(end) = memchr::memchr(b'\n', &self.bytes) {
                let line: Vec<u8> = self.bytes.drain(..=end).collect();
                let line = line.trim_ascii_end();
                if !line.is_empty() {
                    return Ok(String::from_utf8_lossy(line).into_owned());
                }
            }
            if self.bytes.len() > 64 * 1024 {
                return Err(LinkError::Protocol("line too long".into()));
            }
            self.receive().await?;
        }
    }
}

/// Connects to another node for replication or slot migration.
pub async fn connect(server: &Server, host: &str, port: u16) -> io::Result<Stream> {
    let tls = server.network.tls.context_if(server.config.tls_replication.get())?;
    let source = server.config.bind_source_addr.string().parse::<IpAddr>().ok();
    let mut last_error = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in lookup_host((host, port)).await? {
        let socket = match address {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        if let Some(source) = source.filter(|ip| ip.is_ipv4() == address.is_ipv4()) {
            socket.bind(SocketAddr::new(source, 0))?;
        }
        match socket.connect(address).await {
            Ok(socket) => {
                socket.set_nodelay(true)?;
                return Stream::connect(socket, host, tls).await;
            }
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}
