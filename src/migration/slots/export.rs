//! Giving slots away.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::{Instant, interval, timeout};

use super::filter::{Broken, Filter};
use super::{SlotMove, Stage, signal};
use crate::config::ClientClass;
use crate::migration::on_core;
use crate::net::Stream;
use crate::oplog::{Reader, write_command};
use crate::persistence::snapshot::slots::{Copied, QUEUE_BYTES, SlotBatch, SnapshotPoints};
use crate::protocol::{Args, Limits, Progress, parse_request};
use crate::replication::connect;
use crate::server::{PauseFor, PauseKind, Server};
use crate::session::{ClientFlags, ClientInfo, ConnId};
use crate::shard::Release;
use crate::sys::{Temporary, unix_ms};

/// How much of the log is looked at at a time.
const PART_BYTES: usize = 256 * 1024;

/// While less of the log than this is left, writes may be held back for the rest.
const REST_BYTES: u64 = 64 * 1024;

/// Room for what the other end says.
const READ_BYTES: usize = 4096;

/// How often each end hears of the other.
const ACK_INTERVAL: Duration = Duration::from_secs(1);

/// How often it is looked whether it is worth going on, and whether a test still holds the copy up.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// How long others may take to hear who serves the slots, at least.
const GRANT: Duration = Duration::from_secs(2);

/// How often a node is asked again that has not heard yet who serves the slots.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// What a node answers that may just have joined, or not know yet of the last move.
const NOT_HEARD: [&str; 3] =
    ["has no node served", "does not know the source node", "does not agree about"];

/// Why slots stay.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("Unable to connect to target node: {0}")]
    Connecting(io::Error),
    #[error("Failed to AUTH to target node: {0}")]
    Login(String),
    #[error("Received error during handshake to target: {0}")]
    Refused(String),
    #[error(
        "Connection lost to target. Check CLUSTER GETSLOTMIGRATIONS on the target node for more information."
    )]
    Lost(#[from] io::Error),
    #[error(transparent)]
    Broken(#[from] Broken),
    #[error("Timed out after too long with no interaction")]
    Silence,
    #[error("Timed out before streaming completed")]
    Slow,
    #[error("The buffered changes exceed client-output-buffer-limit for replicas")]
    Overflow,
    #[error("Slots are no longer owned by myself")]
    Gone,
    #[error("Unpaused before migration completed (migration may have succeeded with lost writes)")]
    Unheard,
    #[error("The server ends")]
    Ending,
}

/// Gives slots away, and says in `job` what comes of it.
pub(super) async fn run(server: Arc<Server>, job: Arc<SlotMove>) {
    let mut export = Export {
        server: server.clone(),
        job: job.clone(),
        holds: false,
        info: None,
        map_version: 0,
        behind_since: None,
        buffered_bytes: 0,
        is_granted: false,
        has_sent_idmp: Arc::default(),
    };
    let mut result = tokio::select! {
        result = export.run() => Some(result),
        () = job.cancelled.notified() => None,
    };
    export.count_buffered(0);
    // The connection is closed now, so the target cannot start to take the slots any more.
    if export.is_granted && !matches!(result, Some(Ok(()))) && export.has_target_taken().await {
        result = Some(Ok(()));
    }
    if export.holds {
        server.pause.release(PauseFor::Slots);
        server.tell(Release::ALL);
    }
    match result {
        // The cancellation may have raced with a change of the stage.
        None if job.progress().stage != Stage::Cancelled => {
            job.end(Stage::Cancelled, String::new())
        }
        None => {}
        Some(Ok(())) => job.end(Stage::Done, String::new()),
        Some(Err(failure)) => {
            let mut message = failure.to_string();
            // A target that rejects a command closes the connection without a reason.
            if matches!(failure, Failure::Lost(_)) && export.has_sent_idmp.load(Ordering::Relaxed) {
                message += " The slots contain a stream with IDMP state, which Valkey rejects.";
            }
            tracing::warn!("Slot migration {} failed: {message}", job.name);
            job.end(Stage::Failed, message);
        }
    }
    // Turns the log off if the export was its only reader.
    on_core(&server, 0, |core| {
        core.with_gate(|core| core.server.clone().settle_log(&mut core.effects.log))
    })
    .await;
}

struct Export {
    server: Arc<Server>,
    job: Arc<SlotMove>,
    /// Writes are held back.
    holds: bool,
    /// The other end among the clients.
    info: Option<Arc<ClientInfo>>,
    /// Whose the slots are was looked at in this version.
    map_version: u64,
    /// Since when the other end has been further behind than it may be for long.
    behind_since: Option<Instant>,
    /// This export's share of [`super::SlotMoves::buffered_bytes`].
    buffered_bytes: u64,
    /// The target may have been told to take the slots.
    is_granted: bool,
    /// The snapshot contains a stream that a Valkey target may reject.
    has_sent_idmp: Arc<AtomicBool>,
}

/// Changes to slots whose copy has started. They are sent once that copy is complete.
struct Changes {
    filter: Filter,
    bytes: Vec<u8>,
}

/// Writes the copy of the slots to the target.
struct CopySender<'a> {
    server: Arc<Server>,
    socket: &'a mut Stream,
    acked_at: Instant,
    has_sent_idmp: Arc<AtomicBool>,
}

/// Bytes for the other end.
struct Part {
    bytes: Vec<u8>,
    /// They are no news.
    is_ack: bool,
}

/// Commands on their way to the other end, which may take them slowly.
struct Outbox {
    server: Arc<Server>,
    parts: Sender<Part>,
    unsent: Arc<AtomicU64>,
}

impl Outbox {
    fn new(server: &Arc<Server>) -> (Self, Receiver<Part>) {
        let (parts, written) = channel(1);
        (Self { server: server.clone(), parts, unsent: Arc::default() }, written)
    }

    /// How many bytes have yet to be taken.
    fn len(&self) -> u64 {
        self.unsent.load(Ordering::Relaxed)
    }

    /// Takes bytes as soon as there is room for them.
    async fn take(&self, bytes: &mut Vec<u8>) -> Result<(), Failure> {
        let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        let permit = self.parts.reserve().await.map_err(gone)?;
        let bytes = std::mem::take(bytes);
        self.unsent.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.server.migration.slots.note_sent(bytes.len());
        permit.send(Part { bytes, is_ack: false });
        Ok(())
    }

    /// Lets the other end hear of us. Who has much to take does so anyway.
    fn ack(&self) {
        _ = self.parts.try_send(Part { bytes: signal("ACK"), is_ack: true });
    }
}

/// Writes what comes out of an [`Outbox`], until that fails.
async fn write_parts(
    mut to: impl AsyncWrite + Unpin,
    mut parts: Receiver<Part>,
    unsent: &AtomicU64,
) -> io::Error {
    while let Some(Part { bytes, is_ack }) = parts.recv().await {
        if let Err(error) = to.write_all(&bytes).await {
            return error;
        }
        if !is_ack {
            unsent.fetch_sub(bytes.len() as u64, Ordering::Relaxed);
        }
    }
    // Who sends has ended, and says why.
    std::future::pending().await
}

/// What the other end asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wish {
    Pause,
    Slots,
}

impl Export {
    async fn run(&mut self) -> Result<(), Failure> {
        let mut socket = self.connect_once_known().await?;
        let shown = Shown::new(&self.server, &socket);
        self.info = Some(shown.info.clone());
        let news = Arc::new(Notify::new());
        let mut reader = self.begin_log(&news).await?;
        self.job.enter(Stage::SendsSnapshot);
        let (points, queued) = (Arc::new(SnapshotPoints::default()), Arc::default());
        let filter = Filter::new(points.clone(), reader.position());
        let changes = Mutex::new(Changes { filter, bytes: Vec::new() });
        let (server, slots) = (self.server.clone(), self.job.slots().collect());
        let (acked_at, has_sent_idmp) = (Instant::now(), self.has_sent_idmp.clone());
        let sender = CopySender { server, socket: &mut socket, acked_at, has_sent_idmp };
        tokio::select! {
            result = sender.run(slots, &points, &queued, &changes) => result?,
            result = self.collect_changes(&mut reader, &changes, &queued) => match result? {},
        }
        let changes = changes.into_inner();
        self.job.progress.lock().read_to = changes.filter.offset();
        self.job.enter(Stage::SendsLog);
        let (from, to) = tokio::io::split(socket);
        let (outbox, parts) = Outbox::new(&self.server);
        let unsent = outbox.unsent.clone();
        tokio::select! {
            error = write_parts(to, parts, &unsent) => Err(error.into()),
            result = self.send_log(from, outbox, &mut reader, changes, &news) => result,
        }
    }

    /// Where the node is that takes the slots.
    fn address(&self) -> Result<(String, u16), Failure> {
        let cluster = self.server.cluster.as_ref().ok_or(Failure::Gone)?;
        let found = cluster.with(|cluster, _| {
            let node = cluster.node(cluster.find(&self.job.target)?);
            let port = node.address.data_port(cluster.settings().tls_replication);
            Some((node.address.ip.clone(), port))
        });
        let unknown = io::Error::other("target node not found");
        found.ok_or(Failure::Connecting(unknown))
    }

    /// A node that joined a moment ago has yet to hear whose the slots are: the operator need not wait for that.
    async fn connect_once_known(&self) -> Result<Stream, Failure> {
        let patience = self.server.config.cluster_node_timeout.get() as u64;
        let until = Instant::now() + Duration::from_millis(patience).max(GRANT);
        loop {
            match self.connect().await {
                Err(Failure::Refused(answer))
                    if Instant::now() < until && NOT_HEARD.iter().any(|it| answer.contains(it)) =>
                {
                    tokio::time::sleep(ASK_AGAIN).await;
                }
                result => return result,
            }
        }
    }

    async fn connect(&self) -> Result<Stream, Failure> {
        let config = &self.server.config;
        let patience = Duration::from_secs(config.repl_timeout.get() as u64);
        let (host, port) = self.address()?;
        let connecting = timeout(patience, connect(&self.server, &host, port));
        let connected = connecting.await.map_err(|late| Failure::Connecting(late.into()))?;
        let mut socket = connected.map_err(Failure::Connecting)?;
        self.job.enter(Stage::Greets);
        let (user, password) = (config.primaryuser.string(), config.primaryauth.string());
        if !password.is_empty() {
            let words: Vec<&str> =
                ["AUTH", &user, &password].into_iter().filter(|word| !word.is_empty()).collect();
            let answer = ask(&mut socket, &words, patience).await?;
            if !answer.starts_with('+') {
                return Err(Failure::Login(answer));
            }
        }
        let SlotMove { name, source, ranges, .. } = &*self.job;
        let mut words = vec!["CLUSTER", "SYNCSLOTS", "ESTABLISH", "SOURCE", source.as_str()];
        words.extend(["NAME", name.as_str(), "SLOTSRANGE"]);
        let numbers: Vec<String> =
            ranges.iter().flat_map(|(first, last)| [first.to_string(), last.to_string()]).collect();
        words.extend(numbers.iter().map(String::as_str));
        let answer = ask(&mut socket, &words, patience).await?;
        if !answer.starts_with('+') {
            return Err(Failure::Refused(answer));
        }
        socket.write_all(&signal("ACK")).await?;
        Ok(socket)
    }

    /// Has changes logged, and reads them from now on.
    async fn begin_log(&self, news: &Arc<Notify>) -> Result<Reader, Failure> {
        let news = news.clone();
        let reader = on_core(&self.server, 0, move |core| {
            let news = news.clone();
            core.with_gate(|core| {
                let server = core.server.clone();
                // Unlike a replica, the target needs no backlog.
                server.switch_log(&mut core.effects.log, true);
                server.oplog.read_from(server.oplog.end(), move || news.notify_one())
            })
        });
        let reader = reader.await.ok_or(Failure::Ending)?;
        reader.map_err(|_| Failure::Broken(Broken::Unreadable))
    }

    /// Reads the log while the slots are copied, so that only changes to these slots are retained.
    /// Runs until the export must fail.
    async fn collect_changes(
        &mut self,
        reader: &mut Reader,
        changes: &Mutex<Changes>,
        queued: &AtomicU64,
    ) -> Result<Infallible, Failure> {
        loop {
            let parts = reader.read(PART_BYTES);
            {
                let Changes { filter, bytes } = &mut *changes.lock();
                parts.iter().try_for_each(|part| filter.pass(part, bytes))?;
                let unread = self.server.oplog.end().saturating_sub(filter.offset());
                // The queue is excluded from `maxmemory` by itself.
                self.count_buffered(bytes.len() as u64);
                self.check(unread, bytes.len() as u64 + queued.load(Ordering::Relaxed))?;
            }
            match parts.iter().map(|part| part.len()).sum::<usize>() {
                PART_BYTES.. => tokio::task::yield_now().await,
                _ if reader.is_cut_off() => return Err(Broken::Unreadable.into()),
                _ => tokio::time::sleep(LOOK_EVERY).await,
            }
        }
    }

    /// Publishes the size of this export's buffers, which must not cause eviction.
    fn count_buffered(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.buffered_bytes, bytes);
        let total = &self.server.migration.slots.buffered_bytes;
        total.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }

    /// How long the other end may be silent.
    fn patience(&self) -> Duration {
        Duration::from_secs(self.server.config.repl_timeout.get() as u64)
    }

    /// Fails if the export cannot succeed or exceeds its limits. `unread` bytes of the log are yet
    /// to be filtered, and `buffered` bytes wait for the target.
    fn check(&mut self, unread: u64, buffered: u64) -> Result<(), Failure> {
        let server = &self.server;
        if server.replication.is_replica() {
            return Err(Failure::Gone);
        }
        if self.info.as_ref().is_some_and(|info| info.killed.load(Ordering::Relaxed)) {
            return Err(io::Error::from(io::ErrorKind::ConnectionAborted).into());
        }
        let map = server.cluster.as_ref().ok_or(Failure::Gone)?.map();
        let is_news = std::mem::replace(&mut self.map_version, map.version) != map.version;
        if is_news && self.job.slots().any(|slot| !map.is_of_my_shard(slot)) {
            return Err(Failure::Gone);
        }
        // As for replicas: the backlog is kept anyway, and what lies on the disk burdens nobody.
        let limit = server.config.client_output_buffer_limit.get(ClientClass::Replica);
        let least = buffer_bytes_min(server);
        let burden = unread.min(server.oplog.sizes().0) + buffered;
        let is_over = |limit: u64| limit > 0 && burden > limit.max(least);
        let is_behind = is_over(limit.soft);
        let since = self.behind_since.filter(|_| is_behind);
        self.behind_since = since.or_else(|| is_behind.then(Instant::now));
        let is_late = since.is_some_and(|since| since.elapsed().as_secs() >= limit.soft_seconds);
        if is_over(limit.hard) || is_late {
            server.stats[0].client_output_buffer_limit_disconnections.add(1);
            return Err(Failure::Overflow);
        }
        Ok(())
    }

    /// Sends what has changed, until the other end serves the slots.
    async fn send_log(
        &mut self,
        mut from: impl AsyncRead + Unpin,
        outbox: Outbox,
        reader: &mut Reader,
        Changes { mut filter, bytes: mut out }: Changes,
        news: &Notify,
    ) -> Result<(), Failure> {
        let config = self.server.config.clone();
        let (mut heard, mut heard_at) = (Vec::new(), Instant::now());
        let (mut ticks, mut checks) = (interval(ACK_INTERVAL), interval(LOOK_EVERY));
        // Where the log ends once nothing changes any more, and until when that has to be enough.
        let mut last: Option<(u64, Instant)> = None;
        let (mut wants_pause, mut is_told) = (false, false);
        loop {
            // No more is read before that has gone, which can take long.
            if out.is_empty() {
                for part in reader.read(PART_BYTES) {
                    filter.pass(&part, &mut out)?;
                }
            }
            if reader.is_cut_off() {
                return Err(io::Error::other("the unsent part of the log was discarded").into());
            }
            // It is another log once this node follows somebody.
            let end = self.server.oplog.end();
            let unread = end.checked_sub(filter.offset()).ok_or(Failure::Gone)?;
            let unsent = out.len() as u64 + outbox.len();
            {
                let mut progress = self.job.progress.lock();
                (progress.read_to, progress.unsent_bytes) = (filter.offset(), unsent);
            }
            let left = unread + unsent;
            self.count_buffered(unsent);
            self.check(unread, unsent)?;
            let is_kept = self.server.testing.keeps_slots.load(Ordering::Relaxed);
            if wants_pause && last.is_none() && !is_kept {
                let most = config.slot_migration_max_failover_repl_bytes.get();
                if most < 0 || left <= (most as u64).max(REST_BYTES) {
                    tracing::info!(
                        "Pausing writes (remaining_repl_size is {left}) to allow slot migration {} to finalize failover.",
                        self.job.name
                    );
                    last = Some(self.hold().await?);
                    continue;
                }
            }
            if let Some((end, _)) = last
                && filter.offset() >= end
                && !std::mem::replace(&mut is_told, true)
            {
                out.extend(signal("PAUSED"));
            }
            heard.reserve(READ_BYTES);
            let until = last.map_or(heard_at + self.patience(), |(_, until)| until);
            let rests = out.is_empty() && reader.rest();
            tokio::select! {
                sent = outbox.take(&mut out), if !out.is_empty() => sent?,
                () = news.notified(), if rests => {}
                () = std::future::ready(()), if out.is_empty() && !rests => {}
                received = from.read_buf(&mut heard) => {
                    if received? == 0 {
                        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
                    }
                    heard_at = Instant::now();
                    self.job.note_ack();
                    match wishes(&mut heard)? {
                        Some(Wish::Pause) => {
                            wants_pause = true;
                            self.job.enter(Stage::CatchesUp);
                        }
                        Some(Wish::Slots) if is_told => {
                            self.grant().await?;
                            self.is_granted = true;
                            outbox.take(&mut signal("FAILOVER-GRANTED")).await?;
                            return self.await_owner().await;
                        }
                        Some(Wish::Slots) | None => {}
                    }
                }
                _ = ticks.tick() => outbox.ack(),
                _ = checks.tick() => {}
                () = tokio::time::sleep_until(until) => {
                    return Err(if last.is_some() { Failure::Slow } else { Failure::Silence });
                }
            }
        }
    }

    /// Holds writes back. Answers where the log ends with that, and for how long they can be held.
    async fn hold(&mut self) -> Result<(u64, Instant), Failure> {
        self.holds = true;
        self.server.pause.hold(PauseFor::Slots, PauseKind::Write);
        // Whoever had begun has ended when the gate was closed once.
        let end = on_core(&self.server, 0, |core| core.with_gate(|core| core.server.oplog.end()));
        let end = end.await.ok_or(Failure::Ending)?;
        self.job.enter(Stage::Holds);
        let patience = self.server.config.cluster_manual_failover_timeout.get() as u64;
        Ok((end, Instant::now() + Duration::from_millis(patience)))
    }

    /// From here on no replica is given the lead by order until the slots are served elsewhere: it would serve them,
    /// too.
    async fn grant(&self) -> Result<(), Failure> {
        let job = self.job.clone();
        let granted = on_core(&self.server, 0, move |core| {
            core.with_gate(|core| {
                let server = &core.server;
                let gives_way = server.pause.is_for(PauseFor::Failover, core.now_ms);
                if gives_way || server.replication.is_replica() {
                    return Err(Failure::Gone);
                }
                if job.progress().stage.is_over() {
                    return Err(Failure::Gone);
                }
                job.enter(Stage::Granted);
                let cluster = server.cluster.as_ref().ok_or(Failure::Gone)?;
                cluster.note(|cluster, _| cluster.let_go(job.slots()));
                Ok(())
            })
        });
        granted.await.ok_or(Failure::Ending)?
    }

    /// Waits until this node has heard that the slots are served elsewhere.
    async fn await_owner(&self) -> Result<(), Failure> {
        let patience = self.server.config.cluster_manual_failover_timeout.get() as u64;
        let until = Instant::now() + Duration::from_millis(patience).max(GRANT);
        while !self.have_slots_gone() {
            if Instant::now() > until {
                return Err(Failure::Unheard);
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        Ok(())
    }

    fn have_slots_gone(&self) -> bool {
        let Some(cluster) = &self.server.cluster else { return false };
        // They may be back before this looks.
        !self.job.slots().any(|slot| cluster.map().is_of_my_shard(slot))
            || cluster.note(|cluster, _| cluster.have_gone(self.job.slots()))
    }

    /// Finds out whether an unconfirmed handover took place. Writes stay paused meanwhile: if the
    /// target owns the slots, writes accepted here would be lost.
    async fn has_target_taken(&self) -> bool {
        let Some(cluster) = &self.server.cluster else { return false };
        let closed_at = cluster.note(|_, now| now);
        while !self.have_slots_gone() {
            let (target, slots) = (&self.job.target, self.job.slots());
            if cluster.note(|cluster, now| cluster.revoke_grant(now, target, slots, closed_at)) {
                return false;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        true
    }
}

impl CopySender<'_> {
    /// Sends the slots batch by batch. Each batch is followed by the changes that it has missed.
    async fn run(
        mut self,
        mut slots: VecDeque<u16>,
        points: &Arc<SnapshotPoints>,
        queued: &Arc<AtomicU64>,
        changes: &Mutex<Changes>,
    ) -> Result<(), Failure> {
        while !slots.is_empty() {
            let server = self.server.clone();
            let limit = server.config.client_output_buffer_limit.get(ClientClass::Replica);
            let bytes_max = match limit.hard {
                0 => u64::MAX,
                hard => hard.max(buffer_bytes_min(&server)),
            };
            let batch = SlotBatch::start(server, slots, points.clone(), queued.clone(), bytes_max);
            slots = self.send_batch(batch).await?;
            let bytes = {
                let mut changes = changes.lock();
                changes.filter.forget_selected_db();
                std::mem::take(&mut changes.bytes)
            };
            let _temporary = Temporary::new(bytes.len());
            queued.fetch_add(bytes.len() as u64, Ordering::Relaxed);
            self.send(&bytes).await?;
            queued.fetch_sub(bytes.len() as u64, Ordering::Relaxed);
        }
        self.send(&signal("SNAPSHOT-EOF")).await
    }

    /// Returns the slots that are left for later batches.
    async fn send_batch(&mut self, mut batch: SlotBatch) -> Result<VecDeque<u16>, Failure> {
        let mut selected = None;
        loop {
            self.keep_alive().await?;
            // The batch may have to wait for another snapshot.
            let Ok(copied) = timeout(ACK_INTERVAL, batch.next()).await else { continue };
            let chunk = match copied.ok_or(Failure::Ending)? {
                Copied::Chunk(chunk) => chunk,
                Copied::IdmpStream => {
                    self.has_sent_idmp.store(true, Ordering::Relaxed);
                    continue;
                }
                Copied::End(slots) => return Ok(slots),
                Copied::Overflow => return Err(Failure::Overflow),
            };
            if selected.replace(chunk.db) != Some(chunk.db) {
                let (mut select, db) = (Vec::new(), chunk.db.to_string());
                write_command(&mut select, [&b"SELECT"[..], db.as_bytes()].into_iter());
                self.send(&select).await?;
            }
            for bytes in chunk.slices() {
                self.send(bytes).await?;
            }
            self.delay(chunk.keys).await?;
        }
    }

    async fn keep_alive(&mut self) -> Result<(), Failure> {
        if self.acked_at.elapsed() >= ACK_INTERVAL {
            self.acked_at = Instant::now();
            self.send(&signal("ACK")).await?;
        }
        Ok(())
    }

    /// `rdb-key-save-delay`: slows the copy down for tests.
    async fn delay(&mut self, keys: usize) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            // The setting may change meanwhile.
            let micros = u64::try_from(self.server.config.rdb_key_save_delay.get()).unwrap_or(0);
            let wanted = Duration::from_micros(micros.saturating_mul(keys as u64));
            let left = wanted.saturating_sub(began.elapsed());
            if left.is_zero() {
                return Ok(());
            }
            self.keep_alive().await?;
            tokio::time::sleep(left.min(LOOK_EVERY)).await;
        }
    }

    /// Fails if the target accepts nothing for `repl-timeout`.
    async fn send(&mut self, mut bytes: &[u8]) -> Result<(), Failure> {
        self.server.migration.slots.note_sent(bytes.len());
        let limit = Duration::from_secs(self.server.config.repl_timeout.get() as u64);
        while !bytes.is_empty() {
            let written = timeout(limit, self.socket.write(bytes)).await;
            match written.map_err(|_| Failure::Silence)?? {
                0 => return Err(io::Error::from(io::ErrorKind::WriteZero).into()),
                len => bytes = &bytes[len..],
            }
        }
        Ok(())
    }
}

/// Lower buffer limits have no effect: the copy's queue and the backlog take this much anyway.
fn buffer_bytes_min(server: &Server) -> u64 {
    (server.config.repl_backlog_size.get() as u64).max(2 * QUEUE_BYTES)
}

/// The other end, as CLIENT LIST shows it.
struct Shown {
    server: Arc<Server>,
    info: Arc<ClientInfo>,
}

impl Shown {
    fn new(server: &Arc<Server>, socket: &Stream) -> Self {
        let conn = ConnId { core: 0, slot: u32::MAX, client: server.clients.next_id() };
        let show = |address: Option<io::Result<SocketAddr>>| match address {
            Some(Ok(address)) => address.to_string(),
            _ => "?:0".to_owned(),
        };
        let tcp = socket.tcp();
        let (peer, own) =
            (show(tcp.map(TcpStream::peer_addr)), show(tcp.map(TcpStream::local_addr)));
        let fd = i64::from(socket.as_raw_fd());
        let info = Arc::new(ClientInfo::new(conn, peer, own, fd, unix_ms()));
        info.flags.store(ClientFlags::SLOT_EXPORT.0, Ordering::Relaxed);
        server.clients.add(info.clone());
        Self { server: server.clone(), info }
    }
}

impl Drop for Shown {
    fn drop(&mut self) {
        self.server.clients.remove(&self.info);
    }
}

/// Sends a command and reads the line that answers it.
async fn ask(socket: &mut Stream, words: &[&str], patience: Duration) -> Result<String, Failure> {
    let (mut request, mut answer) = (Vec::new(), Vec::new());
    write_command(&mut request, words.iter().map(|word| word.as_bytes()));
    socket.write_all(&request).await?;
    let reading = async {
        while !answer.ends_with(b"\n") {
            if socket.read_buf(&mut answer).await? == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
            }
        }
        Ok(())
    };
    timeout(patience, reading).await.map_err(|_| Failure::Silence)??;
    Ok(String::from_utf8_lossy(answer.trim_ascii_end()).into_owned())
}

/// Takes what the other end has said out of `bytes`; answers the last wish.
fn wishes(bytes: &mut Vec<u8>) -> Result<Option<Wish>, Failure> {
    let limits = Limits { bulk_bytes_max: 64 * 1024, authenticated: true };
    let (mut at, mut spans, mut wish) = (0, Vec::new(), None);
    loop {
        spans.clear();
        match parse_request(bytes, &mut at, &mut spans, limits, &mut None) {
            Ok(Progress::Request) => {
                let args = Args::new(bytes, &spans);
                if args.len() == 3 && args.is(1, "syncslots") {
                    wish = match () {
                        () if args.is(2, "request-pause") => Some(Wish::Pause),
                        () if args.is(2, "request-failover") => Some(Wish::Slots),
                        () => wish,
                    };
                }
            }
            Ok(Progress::Incomplete) => break,
            Err(error) => return Err(io::Error::other(error).into()),
        }
    }
    bytes.drain(..at);
    Ok(wish)
}
