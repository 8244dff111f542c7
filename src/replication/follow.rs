//! Our primary: the link to it, from the first word to the end.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, lookup_host};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::apply::{Applier, with_all_held};
use super::{Halt, LinkState, ReplId, backoff};
use crate::config::{UnsupportedCommand, VALKEY_VERSION};
use crate::dispatch::Core;
use crate::net::Stream;
use crate::oplog::write_command;
use crate::persistence::full_sync::FullSync;
use crate::persistence::load::{LoadError, LogPlace, Told};
use crate::server::Server;

/// After a failure the next attempt begins this much later.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The mark behind a snapshot whose length nobody knew.
const MARK_BYTES: usize = 40;

/// What is received at a time.
const RECEIVED_BYTES: usize = 64 * 1024;

/// Parts of a snapshot that may wait to be loaded; then the primary waits.
const PARTS_MAX: usize = 64;

/// While a snapshot is loaded, the primary hears this often that we are there.
const SIGN_OF_LIFE: Duration = Duration::from_secs(1);

/// How often a link that may not connect yet checks again.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Why a link has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("timeout")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error("no data nor PING received within repl-timeout")]
    Silence,
    #[error("the primary answered {command} with: {answer}")]
    Refused { command: &'static str, answer: String },
    // Test suites look for these words.
    #[error("Unable to AUTH to PRIMARY: {0}")]
    NotLoggedIn(String),
    #[error("the primary sends what nobody has asked for: {0}")]
    Protocol(String),
    #[error("the primary sends what is not its log: {0}")]
    Log(String),
    #[error(
        "the primary has a database {0}, and this server has not: it follows no further until it has as many"
    )]
    Databases(i64),
    #[error("it sent a command that this server cannot apply")]
    Halted,
    #[error("the snapshot cannot be read: {0}")]
    Snapshot(String),
    #[error("it has lost its data, which are here: this node is to lead in its place")]
    Forgetful,
    #[error("another primary is followed now")]
    Replaced,
}

/// The primary has sent something.
pub(super) fn note_received(server: &Server, generation: u64, bytes: usize) {
    server.replication.note_heard(generation);
    let received = &server.replication.counts.received_bytes;
    received.fetch_add(bytes as u64, Ordering::Relaxed);
}

/// For how long a primary may say nothing.
pub(super) fn repl_timeout(server: &Server) -> Duration {
    Duration::from_secs(server.config.repl_timeout.get() as u64)
}

/// Follows a primary for as long as it is wanted.
pub(super) async fn run(server: Arc<Server>, generation: u64, host: String, port: u16) {
    let (wants_all, has_asked) = (false, false);
    let mut link = Follower { server: server.clone(), generation, wants_all, has_asked };
    let mut failed_syncs = 0;
    loop {
        let Err(error) = link.follow(&host, port).await else { return };
        if matches!(error, LinkError::Replaced) || !server.replication.is_current(generation) {
            return;
        }
        let was_up = server.replication.is_link_up();
        let is_failed_sync = is_failed_sync(&server, &error);
        if is_failed_sync {
            failed_syncs += 1;
        } else if was_up {
            failed_syncs = 0;
        }
        link.note(LinkState::Connect);
        let is_asked_again = match &error {
            // The last answer may have been lost after it has begun to lead.
            LinkError::Refused { .. } => false,
            _ => link.has_asked,
        };
        if server.replication.is_handing_over() && !is_asked_again {
            tracing::warn!("The replica that is to lead does not: {error}");
            with_all_held(&server, |core| {
                core.server
                    .clone()
                    .abort_failover(&mut core.effects.log, "Failover target rejected psync request")
            })
            .await;
            return;
        }
        match error {
            LinkError::Log(_) => {
                // Whatever has ruined it may have changed what came before.
                tracing::warn!("Connection with primary given up: {error}");
                link.wants_all = true;
            }
            LinkError::Databases(_) | LinkError::Halted => link.wait_while_halted(&error).await,
            _ if was_up => {
                // It is most likely there.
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
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
}

/// Whether the link ended in a way that makes the primary produce a snapshot for the retry. Other
/// failures, such as a refused connection, are cheap to retry and must not delay recovery.
fn is_failed_sync(server: &Server, error: &LinkError) -> bool {
    let link = server.replication.primary().map(|primary| primary.link);
    match error {
        LinkError::Refused { command: "PSYNC", answer } => answer.starts_with("-ERR"),
        LinkError::Log(_) => true,
        _ => matches!(link, Some(LinkState::Sync { .. })),
    }
}

struct Follower {
    server: Arc<Server>,
    generation: u64,
    /// What we have is not to be relied on.
    wants_all: bool,
    /// The primary was told that it leads now.
    has_asked: bool,
}

/// What the primary has answered to PSYNC.
enum Answer {
    /// Its log goes on where ours ends, under this name.
    GoesOn(Option<ReplId>),
    /// A snapshot comes, of this history at this offset.
    Snapshot { id: ReplId, offset: u64 },
}

impl Follower {
    fn note(&self, state: LinkState) {
        self.server.replication.note_link(self.generation, state);
    }

    fn heard(&self, bytes: usize) {
        note_received(&self.server, self.generation, bytes);
    }

    /// Stays disconnected until `replica-on-unsupported-command` allows a way to continue. A
    /// connected replica would count for `min-replicas-to-write` and make the primary buffer.
    async fn wait_while_halted(&mut self, error: &LinkError) {
        let Server { config, replication, oplog, .. } = &*self.server;
        if let LinkError::Databases(_) = error {
            let (command, offset) = ("select".to_owned(), oplog.end());
            replication.note_halt(
                self.generation,
                Halt { command, offset, has_diverged: false, is_skippable: false },
            );
        }
        tracing::error!(
            "Replication from the primary stopped at offset {}: {error}. See \
             'replica-on-unsupported-command' for ways to continue.",
            oplog.end()
        );
        while config.replica_on_unsupported_command.get() == UnsupportedCommand::Stop {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.wants_all = config.replica_on_unsupported_command.get() == UnsupportedCommand::Resync;
    }

    async fn follow(&mut self, host: &str, port: u16) -> Result<(), LinkError> {
        // A load that the previous link started may still change the offset and the AOF.
        while self.server.persistence.is_replacing_data() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.note(LinkState::Connecting);
        tracing::info!("Connecting to PRIMARY {host}:{port}");
        let patience = repl_timeout(&self.server);
        let socket = timeout(patience, connect(&self.server, host, port)).await??;
        tracing::info!("PRIMARY <-> REPLICA sync started");
        self.note(LinkState::Handshake);
        let mut wire = Wire { socket, bytes: Vec::new(), patience };
        self.introduce(&mut wire).await?;
        match self.ask_for_log(&mut wire).await? {
            Answer::GoesOn(id) => {
                self.server.end_failover();
                if let Some(id) = id {
                    self.server.replication.rename_history(id, self.server.oplog.end());
                    self.server.name_log();
                }
                tracing::info!("Successful partial resynchronization with primary.");
                self.apply(&mut wire, self.server.replication.chosen_db()).await
            }
            Answer::Snapshot { offset, .. }
                if !self.wants_all && self.server.replaces_forgetful_primary(offset) =>
            {
                Err(LinkError::Forgetful)
            }
            Answer::Snapshot { id, offset } => {
                // Who was forced to lead may lack what we have.
                self.server.end_failover();
                tracing::info!("Full resync from primary: {id}:{offset}");
                let db = self.take_snapshot(&mut wire, id, offset).await?;
                self.apply(&mut wire, db).await
            }
        }
    }

    /// Says who we are and what we understand. Each answer is waited for: Redis refuses PSYNC otherwise.
    async fn introduce(&self, wire: &mut Wire) -> Result<(), LinkError> {
        let config = &self.server.config;
        let answer = wire.ask(&["PING"]).await?;
        // Who is not told a password yet may still be answered.
        let is_there = ["+", "-NOAUTH", "-NOPERM", "-ERR operation not permitted"];
        if !is_there.iter().any(|start| answer.starts_with(start)) {
            return Err(LinkError::Refused { command: "PING", answer });
        }
        tracing::info!("Primary replied to PING, replication can continue...");
        let (user, password) = (config.primaryuser.string(), config.primaryauth.string());
        if !password.is_empty() {
            let answer = match user.is_empty() {
                true => wire.ask(&["AUTH", &password]).await?,
                false => wire.ask(&["AUTH", &user, &password]).await?,
            };
            if !answer.starts_with('+') {
                return Err(LinkError::NotLoggedIn(answer));
            }
        }
        let port = match config.replica_announce_port.get() {
            0 if config.tls_replication.get() && config.tls_port.get() != 0 => {
                config.tls_port.get()
            }
            0 => config.port.get(),
            port => port,
        };
        // Older primaries do not know all of these, which does no harm.
        self.tell(wire, &["listening-port", &port.to_string()]).await?;
        let ip = config.replica_announce_ip.string();
        if !ip.is_empty() {
            self.tell(wire, &["ip-address", &ip]).await?;
        }
        self.tell(wire, &["capa", "eof", "capa", "psync2"]).await?;
        self.tell(wire, &["version", VALKEY_VERSION]).await?;
        if let Some(cluster) = &self.server.cluster {
            let id = cluster.with(|cluster, _| cluster.myself().id.to_string());
            self.tell(wire, &["set-cluster-node-id", &id]).await?;
        }
        Ok(())
    }

    async fn tell(&self, wire: &mut Wire, words: &[&str]) -> Result<(), LinkError> {
        let mut command = vec!["REPLCONF"];
        command.extend(words);
        let answer = wire.ask(&command).await?;
        if answer.starts_with('-') {
            tracing::info!(
                "(Non critical) Primary does not understand REPLCONF {}: {answer}",
                words[0]
            );
        }
        Ok(())
    }

    /// Does what comes from now on, beginning in the database that the log has chosen.
    async fn apply(&self, wire: &mut Wire, db: u16) -> Result<(), LinkError> {
        Applier::new(self.server.clone(), self.generation, wire, db).go_on(wire).await
    }

    /// Replaces the data by those that the primary sends. Answers the database that its log has chosen where it
    /// goes on.
    async fn take_snapshot(
        &mut self,
        wire: &mut Wire,
        id: ReplId,
        offset: u64,
    ) -> Result<u16, LinkError> {
        self.note(LinkState::Sync { received: 0, total: 0 });
        let head = wire.line().await?;
        let malformed = || LinkError::Protocol(format!("{head:?} instead of a snapshot"));
        let length = head.strip_prefix('$').ok_or_else(malformed)?;
        let end = match length.strip_prefix("EOF:") {
            Some(mark) if mark.len() == MARK_BYTES => End::Mark(mark.as_bytes().to_vec()),
            _ => End::After(length.parse().map_err(|_| malformed())?),
        };
        let total = if let End::After(len) = end { len } else { 0 };
        let (parts, source) = mpsc::channel(PARTS_MAX);
        let (server, generation) = (self.server.clone(), self.generation);
        // It goes on to its end whatever becomes of the link.
        let mut loading = tokio::task::spawn_blocking(move || {
            let source = Incoming { source, part: Vec::new(), read: 0 };
            take_over(&server, source, total, generation, (id, offset))
        });
        let passed = self.pass_on(wire, end, total, parts).await;
        let loaded = loop {
            match timeout(SIGN_OF_LIFE, &mut loading).await {
                Ok(loaded) => break loaded,
                // Its patience does not depend on how much there is to load. If it is gone, that shows later.
                Err(_) if passed.is_ok() => _ = wire.socket.write_all(b"\n").await,
                Err(_) => {}
            }
        };
        let loaded = loaded.map_err(|error| LinkError::Snapshot(error.to_string()))?;
        // If the link has broken, that is the reason why half a snapshot cannot be read.
        passed?;
        let log = loaded.map_err(|error| match error {
            LoadError::Unwanted => LinkError::Replaced,
            error => LinkError::Snapshot(error.to_string()),
        })?;
        self.wants_all = false;
        tracing::info!("PRIMARY <-> REPLICA sync: Finished with success");
        Ok(log.db)
    }

    /// Gives a snapshot to who loads it, as it comes.
    async fn pass_on(
        &self,
        wire: &mut Wire,
        mut end: End,
        total: u64,
        parts: mpsc::Sender<Vec<u8>>,
    ) -> Result<(), LinkError> {
        let (mut received, mut is_over) = (0, false);
        while !is_over {
            let part;
            (part, is_over) = end.split(&mut wire.bytes);
            if part.is_empty() && !is_over {
                wire.receive().await?;
                continue;
            }
            received += part.len() as u64;
            self.note(LinkState::Sync { received, total });
            self.heard(part.len());
            // Who loads may have given up: the result says why.
            if part.is_empty() || parts.send(part).await.is_ok() {
                continue;
            }
            return Ok(());
        }
        Ok(())
    }

    async fn ask_for_log(&mut self, wire: &mut Wire) -> Result<Answer, LinkError> {
        let history = self.server.replication.history();
        let next = (self.server.oplog.end() + 1).to_string();
        let mut request = vec!["PSYNC", "?", "-1"];
        if !self.wants_all {
            tracing::info!("Trying a partial resynchronization (request {}:{next}).", history.id);
            request = vec!["PSYNC", history.id.as_str(), &next];
        }
        if self.server.replication.is_handing_over() {
            request.push("FAILOVER");
            self.has_asked = true;
        }
        wire.send(&request).await?;
        let answer = wire.line().await?;
        let mut words = answer.split(' ');
        match (words.next(), words.next().map(|id| ReplId::parse(id.as_bytes())), words.next()) {
            (Some("+CONTINUE"), None, _) => Ok(Answer::GoesOn(None)),
            (Some("+CONTINUE"), Some(Some(id)), _) => Ok(Answer::GoesOn(Some(id))),
            (Some("+FULLRESYNC"), Some(Some(id)), Some(offset))
                if offset.parse::<u64>().is_ok() =>
            {
                Ok(Answer::Snapshot { id, offset: offset.parse().unwrap_or_default() })
            }
            _ => Err(LinkError::Refused { command: "PSYNC", answer }),
        }
    }
}

/// Replaces the data by a snapshot that `source` brings, and our log by the primary's, which goes on where it ends, in
/// one step. Answers its place there.
fn take_over(
    server: &Arc<Server>,
    source: Incoming,
    total: u64,
    generation: u64,
    (id, offset): (ReplId, u64),
) -> Result<LogPlace, LoadError> {
    let adopt = move |core: &mut Core, told: Told| {
        let server = &core.server;
        server.replication.adopt_history(id, told.log.db, || server.oplog.restart(offset));
        if let Some(cluster) = &server.cluster {
            cluster.note(|cluster, _| cluster.heed_open_slots(&told.open_slots));
            server.follow_slot_moves(told.arriving);
        }
    };
    let is_same_history = server.replication.history().id == id;
    let sync = FullSync { server, generation, bytes_total: total, is_same_history };
    Ok(sync.run(source, adopt)?.log)
}

/// Where a snapshot ends.
enum End {
    /// So many bytes are yet to come.
    After(u64),
    /// Behind it comes this, and nothing after it before we have answered.
    Mark(Vec<u8>),
}

impl End {
    /// Takes what surely belongs to the snapshot out of `bytes`. `true`: that was the last of it.
    fn split(&mut self, bytes: &mut Vec<u8>) -> (Vec<u8>, bool) {
        match self {
            Self::After(left) => {
                let len = usize::try_from(*left).unwrap_or(usize::MAX).min(bytes.len());
                let rest = bytes.split_off(len);
                *left -= len as u64;
                (std::mem::replace(bytes, rest), *left == 0)
            }
            Self::Mark(mark) if bytes.ends_with(mark) => {
                bytes.truncate(bytes.len() - mark.len());
                (std::mem::take(bytes), true)
            }
            Self::Mark(mark) => {
                let rest = bytes.split_off(bytes.len().saturating_sub(mark.len()));
                (std::mem::replace(bytes, rest), false)
            }
        }
    }
}

/// A snapshot on its way to who loads it.
struct Incoming {
    source: mpsc::Receiver<Vec<u8>>,
    part: Vec<u8>,
    read: usize,
}

impl io::Read for Incoming {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.read == self.part.len() {
            match self.source.blocking_recv() {
                Some(part) => (self.part, self.read) = (part, 0),
                None => return Ok(0),
            }
        }
        let len = out.len().min(self.part.len() - self.read);
        out[..len].copy_from_slice(&self.part[self.read..self.read + len]);
        self.read += len;
        Ok(len)
    }
}

/// A connection to a primary, with what it has sent and nobody has read yet.
pub(super) struct Wire {
    pub(super) socket: Stream,
    pub(super) bytes: Vec<u8>,
    pub(super) patience: Duration,
}

impl Wire {
    pub(super) async fn send(&mut self, words: &[&str]) -> Result<(), LinkError> {
        let mut bytes = Vec::new();
        write_command(&mut bytes, words.iter().map(|word| word.as_bytes()));
        Ok(timeout(self.patience, self.socket.write_all(&bytes)).await??)
    }

    async fn ask(&mut self, words: &[&str]) -> Result<String, LinkError> {
        self.send(words).await?;
        self.line().await
    }

    /// Receives more; what came before stays.
    pub(super) async fn receive(&mut self) -> Result<usize, LinkError> {
        self.bytes.reserve(RECEIVED_BYTES);
        match timeout(self.patience, self.socket.read_buf(&mut self.bytes)).await?? {
            0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            len => Ok(len),
        }
    }

    /// The next line that says something: empty ones are signs of life.
    pub(super) async fn line(&mut self) -> Result<String, LinkError> {
        loop {
            while let Some(end) = memchr::memchr(b'\n', &self.bytes) {
                let line: Vec<u8> = self.bytes.drain(..=end).collect();
                let line = line.trim_ascii_end();
                if !line.is_empty() {
                    return Ok(String::from_utf8_lossy(line).into_owned());
                }
            }
            if self.bytes.len() > 64 * 1024 {
                return Err(LinkError::Protocol("a line without an end".into()));
            }
            self.receive().await?;
        }
    }
}

/// Connects to another node for its data, or to give it some.
pub async fn connect(server: &Server, host: &str, port: u16) -> io::Result<Stream> {
    let tls = server.tls.wanted(server.config.tls_replication.get())?;
    let source = server.config.bind_source_addr.string().parse::<IpAddr>().ok();
    let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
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
                return Stream::calling(socket, host, tls).await;
            }
            Err(error) => failure = error,
        }
    }
    Err(failure)
}
