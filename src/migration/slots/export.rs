//! Giving slots away.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::{Instant, interval, timeout};

use super::filter::{Broken, Filter};
use super::{SlotMove, Stage, signal};
use crate::config::ClientClass;
use crate::dispatch::{Busy, Core};
use crate::migration::on_core;
use crate::net::Stream;
use crate::oplog::{Reader, write_command};
use crate::persistence::aof::commands::write_entry;
use crate::protocol::{Args, Limits, Progress, parse_request};
use crate::replication::connect;
use crate::server::{PauseFor, PauseKind, Server};
use crate::session::{ClientFlags, ClientInfo, ConnId};
use crate::shard::{Release, ShardSet};
use crate::sys::unix_ms;
use crate::types::table::Table;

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
    };
    let result = tokio::select! {
        result = export.run() => Some(result),
        () = job.cancelled.notified() => None,
    };
    if export.holds {
        server.pause.release(PauseFor::Slots);
        server.tell(Release::ALL);
    }
    match result {
        // Who cancelled it has said so.
        None => {}
        Some(Ok(())) => job.end(Stage::Done, String::new()),
        Some(Err(failure)) => {
            tracing::warn!("Slot migration {} failed: {failure}", job.name);
            job.end(Stage::Failed, failure.to_string());
        }
    }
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
        let (cuts, told_db) = self.send_slots(&mut socket).await?;
        self.send(&mut socket, &signal("SNAPSHOT-EOF")).await?;
        let filter = Filter::new(cuts, reader.position(), told_db);
        self.job.progress.lock().read_to = filter.offset();
        self.job.enter(Stage::SendsLog);
        let (from, to) = tokio::io::split(socket);
        let (outbox, parts) = Outbox::new(&self.server);
        let unsent = outbox.unsent.clone();
        tokio::select! {
            error = write_parts(to, parts, &unsent) => Err(error.into()),
            result = self.send_log(from, outbox, &mut reader, filter, &news) => result,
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
                let (_, offset, _) = server.begin_feeding(&mut core.effects.log);
                server.oplog.read_from(offset, move || news.notify_one())
            })
        });
        let reader = reader.await.ok_or(Failure::Ending)?;
        reader.map_err(|_| Failure::Broken(Broken::Unreadable))
    }

    /// Sends the keys of all slots, one slot after the other. Answers from which offset on the log counts for each, and
    /// the database that was chosen last.
    async fn send_slots(
        &mut self,
        socket: &mut Stream,
    ) -> Result<(HashMap<u16, u64>, Option<i64>), Failure> {
        let (mut cuts, mut told_db) = (HashMap::new(), None);
        let (begins_at, mut acked_at) = (self.server.oplog.end(), Instant::now());
        let job = self.job.clone();
        for slot in job.slots() {
            let copied = on_core(&self.server, 0, move |core| copy_slot(core, slot, told_db));
            let copy = copied.await.ok_or(Failure::Ending)?;
            cuts.insert(slot, copy.offset);
            told_db = copy.db;
            self.send(socket, &copy.commands).await?;
            self.delay(socket, copy.keys, &mut acked_at).await?;
            self.check(self.server.oplog.end().saturating_sub(begins_at))?;
        }
        Ok((cuts, told_db))
    }

    /// `rdb-key-save-delay`: holds the copy up, so that tests can look at it. Slots without keys take time, too: the other
    /// end hears of us meanwhile.
    async fn delay(
        &self,
        socket: &mut Stream,
        keys: usize,
        acked_at: &mut Instant,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            // It may be shortened meanwhile.
            let micros = u64::try_from(self.server.config.rdb_key_save_delay.get()).unwrap_or(0);
            let wanted = Duration::from_micros(micros.saturating_mul(keys as u64));
            let left = wanted.saturating_sub(began.elapsed());
            if acked_at.elapsed() >= ACK_INTERVAL {
                *acked_at = Instant::now();
                self.send(socket, &signal("ACK")).await?;
            }
            if left.is_zero() {
                return Ok(());
            }
            tokio::time::sleep(left.min(LOOK_EVERY)).await;
        }
    }

    /// Sends a part of the copy, for as long as the other end takes any of it.
    async fn send(&self, socket: &mut Stream, mut bytes: &[u8]) -> Result<(), Failure> {
        self.server.migration.slots.note_sent(bytes.len());
        while !bytes.is_empty() {
            let written = timeout(self.patience(), socket.write(bytes)).await;
            match written.map_err(|_| Failure::Silence)?? {
                0 => return Err(io::Error::from(io::ErrorKind::WriteZero).into()),
                len => bytes = &bytes[len..],
            }
        }
        Ok(())
    }

    /// How long the other end may be silent.
    fn patience(&self) -> Duration {
        Duration::from_secs(self.server.config.repl_timeout.get() as u64)
    }

    /// Whether it is worth going on, if the other end lacks so much of the log.
    fn check(&mut self, left: u64) -> Result<(), Failure> {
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
        let least = server.config.repl_backlog_size.get() as u64;
        let burden = left.min(server.oplog.sizes().0);
        let is_over = |limit: u64| limit > 0 && burden > limit.max(least);
        let is_behind = is_over(limit.soft);
        let since = self.behind_since.filter(|_| is_behind);
        self.behind_since = since.or_else(|| is_behind.then(Instant::now));
        let is_late = since.is_some_and(|since| since.elapsed().as_secs() >= limit.soft_seconds);
        if is_over(limit.hard) || is_late {
            server.stats[0].client_output_buffer_limit_disconnections.add(1);
            return Err(io::Error::other("client-output-buffer-limit").into());
        }
        Ok(())
    }

    /// Sends what has changed, until the other end serves the slots.
    async fn send_log(
        &mut self,
        mut from: impl AsyncRead + Unpin,
        outbox: Outbox,
        reader: &mut Reader,
        mut filter: Filter,
        news: &Notify,
    ) -> Result<(), Failure> {
        let config = self.server.config.clone();
        let (mut heard, mut heard_at) = (Vec::new(), Instant::now());
        let (mut ticks, mut checks) = (interval(ACK_INTERVAL), interval(LOOK_EVERY));
        // Where the log ends once nothing changes any more, and until when that has to be enough.
        let mut last: Option<(u64, Instant)> = None;
        let (mut wants_pause, mut is_told) = (false, false);
        let mut out = Vec::new();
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
            self.check(left)?;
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
        let cluster = self.server.cluster.as_ref().ok_or(Failure::Gone)?;
        // They may be back before this looks.
        let have_gone = || cluster.note(|cluster, _| cluster.have_gone(self.job.slots()));
        while self.job.slots().any(|slot| cluster.map().is_of_my_shard(slot)) && !have_gone() {
            if Instant::now() > until {
                return Err(Failure::Unheard);
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        Ok(())
    }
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

/// A slot as commands that make it.
struct Copy {
    commands: Vec<u8>,
    keys: usize,
    /// Where the log was.
    offset: u64,
    db: Option<i64>,
}

/// Copies a slot, whose changes are in the log from then on; `db` is what the other end has chosen.
fn copy_slot(core: &mut Core, slot: u16, mut db: Option<i64>) -> Result<Copy, Busy> {
    let server = core.server.clone();
    let shard = server.store.shards.of_slot(slot);
    let mut set = ShardSet::EMPTY;
    set.insert(shard);
    let copied = core.with_shards(&set, |core| {
        if !server.store.leaving.is_slot_whole(slot, core.now_ms) {
            return Err(Busy);
        }
        let (mut commands, mut keys) = (Vec::new(), 0);
        let data = server.store.shards.data(&core.held, shard);
        for number in 0..server.store.databases() {
            let table = data.db(number).slot_table(slot).filter(|table| !table.is_empty());
            if table.is_some() && db != Some(i64::from(number)) {
                let digits = number.to_string();
                write_command(&mut commands, [&b"SELECT"[..], digits.as_bytes()].into_iter());
                db = Some(i64::from(number));
            }
            for entry in table.into_iter().flat_map(Table::iter) {
                write_entry(&mut commands, &entry);
                keys += 1;
            }
        }
        Ok(Copy { commands, keys, offset: server.oplog.end(), db })
    });
    copied.flatten()
}
