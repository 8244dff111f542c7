//! What a primary sends, done here.
//!
//! Its log is cut into batches of whole steps (a transaction is never divided), and each is run behind the closed gate,
//! where other cores help with a long one. So whoever reads here sees the primary's data as they were at one moment
//! after the other: who sees a change sees each one before it, on whatever key.
//!
//! The link hands batches over to a core and goes on to receive, so neither waits for the other ([`Lane`]).

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::LinkState;
use super::follow::{LinkError, Wire, note_received, repl_timeout};
use super::plan::Plan;
use crate::acl::Account;
use crate::dispatch::{Busy, Core, Work};
use crate::persistence::Obstacle;
use crate::protocol::{
    Args, Limits, Progress, RespVersion, Resume, Span, parse_i64, parse_request,
};
use crate::server::{PauseFor, Server};
use crate::session::{Client, ClientFlags, ClientInfo, ConnId, Message};
use crate::sys::unix_ms;

/// Bytes of a batch, if no single step has more, for each two cores that run it.
const BATCH_BYTES: usize = 64 * 1024;

/// Bytes of a batch at the most.
const BATCH_BYTES_MAX: usize = 512 * 1024;

/// Bytes that may wait for the core; then the primary waits.
const WAITING_BYTES_MAX: u64 = 2 << 20;

/// A core that has run batches for so many microseconds looks after its clients before it goes on.
const ROUND_US: u64 = 500;

/// How often the primary is told how far we are.
const ACK_INTERVAL: Duration = Duration::from_secs(1);

/// While CLIENT PAUSE holds the log up, it is looked so often whether that is over.
const PAUSE_LOOK: Duration = Duration::from_millis(50);

/// Commands that are run together.
pub(super) struct Batch {
    pub(super) bytes: Vec<u8>,
    pub(super) spans: Vec<Span>,
    /// How many spans each command has.
    pub(super) lens: Vec<u32>,
}

/// Cuts a log into batches.
#[derive(Default)]
struct Cutter {
    /// Parsed commands that are not in a batch yet, and where they end.
    spans: Vec<Span>,
    lens: Vec<u32>,
    end: usize,
    /// Up to where a batch may go: commands, spans, bytes.
    whole: (usize, usize, usize),
    in_transaction: bool,
    resume: Option<Box<Resume>>,
    /// Somebody wants to know how far we are.
    wants_ack: bool,
    /// The batch ends here: it tells of slots, and what the bus says of them is older or newer than this place in the log.
    is_full: bool,
    /// How many databases there are.
    databases: u16,
    /// Bytes of a batch.
    batch_bytes: usize,
}

impl Cutter {
    /// Takes whole steps from the start of `bytes`; `None`: there is none yet.
    fn cut(&mut self, bytes: &mut Vec<u8>) -> Result<Option<Batch>, LinkError> {
        while self.whole.2 < self.batch_bytes && (!self.is_full || self.in_transaction) {
            let (first, start) = (self.spans.len(), self.end);
            match self.parse(bytes) {
                Ok(true) => {}
                Ok(false) => break,
                // What comes before it is done first.
                Err(_) if self.whole.2 > 0 => {
                    self.spans.truncate(first);
                    (self.end, self.resume) = (start, None);
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        let (commands, spans, len) = std::mem::take(&mut self.whole);
        if len == 0 {
            return Ok(None);
        }
        self.is_full &= self.in_transaction;
        let rest = bytes.split_off(len);
        let batch = Batch {
            bytes: std::mem::replace(bytes, rest),
            spans: self.spans.drain(..spans).collect(),
            lens: self.lens.drain(..commands).collect(),
        };
        for span in &mut self.spans {
            *span = Span::new(span.start as usize - len, span.end as usize - len);
        }
        self.end -= len;
        Ok(Some(batch))
    }

    /// Parses the next command. `false`: it is not whole.
    fn parse(&mut self, bytes: &mut [u8]) -> Result<bool, LinkError> {
        let limits = Limits { bulk_bytes_max: i64::MAX, authenticated: true };
        let (first, start) = (self.spans.len(), self.end);
        if bytes.get(start).is_some_and(|byte| *byte != b'*') {
            let shown = &bytes[start..bytes.len().min(start + 32)];
            return Err(LinkError::Log(format!("it has '{}'", shown.escape_ascii())));
        }
        // What has been parsed of an incomplete command is kept beside, counted from its start.
        let mut at = 0;
        let rest = &mut bytes[start..];
        let progress = parse_request(rest, &mut at, &mut self.spans, limits, &mut self.resume)
            .map_err(|error| LinkError::Log(error.to_string()))?;
        if progress == Progress::Incomplete {
            return Ok(false);
        }
        for span in &mut self.spans[first..] {
            *span = Span::new(span.start as usize + start, span.end as usize + start);
        }
        let args = Args::new(bytes, &self.spans[first..]);
        if !args.is_empty() {
            if args.is(0, "select") {
                let db = args.get(1).and_then(parse_i64).unwrap_or(-1);
                if !(0..i64::from(self.databases)).contains(&db) {
                    return Err(LinkError::Databases(db));
                }
            }
            self.in_transaction =
                (self.in_transaction || args.is(0, "multi")) && !args.is(0, "exec");
            self.is_full |= args.is(0, "cluster");
            self.wants_ack |= args.is(0, "replconf") && args.len() > 1 && args.is(1, "getack");
        }
        self.end += at;
        self.lens.push((self.spans.len() - first) as u32);
        if !self.in_transaction {
            self.whole = (self.lens.len(), self.spans.len(), self.end);
        }
        Ok(true)
    }
}

/// Has a core do something with every shard held. `None`: the process ends.
pub(super) async fn with_all_held<R: Send + 'static>(
    server: &Server,
    act: impl FnOnce(&mut Core) -> R + Send + 'static,
) -> Option<R> {
    let (done, ended) = oneshot::channel();
    let mut order = Some((act, done));
    let work = Work::new(move |core| {
        core.with_gate(|core| {
            if let Some((act, done)) = order.take() {
                // Who asked may have gone meanwhile.
                let _ = done.send(act(core));
            }
        })
    });
    server.post(0, Message::Work(work));
    ended.await.ok()
}

/// The way of batches from the link to the core that runs them.
struct Lane {
    server: Arc<Server>,
    generation: u64,
    state: Mutex<LaneState>,
    /// Told when there is what `awaited` says.
    moved: Notify,
    /// Notified when the lane stops running batches.
    ended: Notify,
}

/// Why a lane runs no more batches.
#[derive(Debug, Clone, Copy)]
enum End {
    /// The server has another primary now, or none.
    Replaced,
    /// A command could not be applied.
    Halted,
}

struct LaneState {
    batches: VecDeque<Batch>,
    /// Bytes that were handed over, and those that are done.
    handed: u64,
    done: u64,
    /// The link wants to know when so many are done.
    awaited: Option<u64>,
    /// What stands for the primary among the clients, with the database that it has chosen. A core that runs batches
    /// has it.
    client: Option<Box<Client>>,
    end: Option<End>,
}

impl Lane {
    /// Hands a batch over, once there is room for it. Answers how many bytes that makes.
    async fn hand_over(self: &Arc<Self>, batch: Batch) -> Result<u64, LinkError> {
        let handed = self.state.lock().handed;
        self.until_done(handed.saturating_sub(WAITING_BYTES_MAX)).await?;
        let mut state = self.state.lock();
        state.handed += batch.bytes.len() as u64;
        state.batches.push_back(batch);
        let handed = state.handed;
        let client = state.client.take();
        drop(state);
        if let Some(client) = client {
            self.run_on(client);
        }
        Ok(handed)
    }

    /// Waits until so many bytes are done.
    async fn until_done(&self, bytes: u64) -> Result<(), LinkError> {
        loop {
            {
                let mut state = self.state.lock();
                match state.end {
                    Some(End::Replaced) => return Err(LinkError::Replaced),
                    Some(End::Halted) => return Err(LinkError::Halted),
                    None if state.done >= bytes => return Ok(()),
                    None => state.awaited = Some(bytes),
                }
            }
            self.moved.notified().await;
        }
    }

    /// Has a core run what waits.
    fn run_on(self: &Arc<Self>, client: Box<Client>) {
        let (this, mut client, mut next) = (self.clone(), Some(client), None);
        let work = Work::new(move |core| {
            let begin = core.ticks();
            while let Some(batch) = next.take().or_else(|| this.next(&mut client))
                && let Some(mine) = &mut client
            {
                let (bytes, mut batch) = (batch.bytes.len(), Some(batch));
                let ran = core.with_gate(|core| {
                    // DEBUG RELOAD and the final save would lose what is applied after their
                    // snapshot point.
                    let is_paused = core.server.pause.is_for(PauseFor::Work, core.now_ms);
                    batch.take_if(|_| !is_paused).map(|batch| this.run(core, mine, batch))
                });
                let Ok(Some(result)) = ran else {
                    next = batch;
                    return Err(Busy);
                };
                this.note_done(bytes, result.err());
                if result.is_err() {
                    // Without the client, no later batch can run.
                    return Ok(());
                }
                if core.micros(core.ticks().wrapping_sub(begin)) >= ROUND_US {
                    client.take().into_iter().for_each(|client| this.run_on(client));
                    return Ok(());
                }
            }
            Ok(())
        });
        self.server.post(0, Message::Work(work));
    }

    /// The next batch. If there is none, the client stays here until there is.
    fn next(&self, client: &mut Option<Box<Client>>) -> Option<Batch> {
        let mut state = self.state.lock();
        let batch = state.batches.pop_front();
        if batch.is_none() {
            state.client = client.take();
        }
        batch
    }

    /// Runs a batch, and adds what has run to our log in the same moment.
    fn run(&self, core: &mut Core, client: &mut Client, batch: Batch) -> Result<(), End> {
        let replication = &self.server.replication;
        if !replication.is_current(self.generation) {
            return Err(End::Replaced);
        }
        let halt = Plan::of(core, client, batch).run(core, client);
        replication.choose_db(client.db);
        replication.note_applied(self.server.oplog.end());
        let Some(halt) = halt else { return Ok(()) };
        let has_diverged = halt.has_diverged;
        replication.note_halt(self.generation, halt);
        if has_diverged {
            // The replication ID has changed, and a rewritten AOF must not carry the old one.
            self.server.name_log();
        }
        Err(End::Halted)
    }

    fn note_done(&self, bytes: usize, end: Option<End>) {
        let mut state = self.state.lock();
        state.done += bytes as u64;
        if end.is_some() {
            state.end = end;
            state.batches.clear();
            self.ended.notify_one();
        }
        let done = state.done;
        if state.awaited.take_if(|awaited| *awaited <= done || end.is_some()).is_some() {
            self.moved.notify_one();
        }
    }
}

/// The end of a link at which its log is received.
pub(super) struct Applier {
    server: Arc<Server>,
    generation: u64,
    info: Arc<ClientInfo>,
    lane: Arc<Lane>,
}

impl Applier {
    /// `db` is the database that the log has chosen where it goes on.
    pub(super) fn new(server: Arc<Server>, generation: u64, wire: &Wire, db: u16) -> Self {
        let conn = ConnId { core: 0, slot: u32::MAX, client: server.clients.next_id() };
        let show = |address: Option<io::Result<SocketAddr>>| match address {
            Some(Ok(address)) => address.to_string(),
            _ => "?:0".to_owned(),
        };
        let tcp = wire.socket.tcp();
        let (peer, own) =
            (show(tcp.map(TcpStream::peer_addr)), show(tcp.map(TcpStream::local_addr)));
        let fd = i64::from(wire.socket.as_raw_fd());
        let info = Arc::new(ClientInfo::new(conn, peer, own, fd, unix_ms()));
        info.flags.store(ClientFlags::LOG.0, Ordering::Relaxed);
        server.clients.add(info.clone());
        let mut client = Box::new(Client::proxy(info.clone(), None, db, RespVersion::Resp2));
        client.log_in(Arc::new(Account::of_log()));
        client.flags.set(ClientFlags::LOG, true);
        let state = LaneState {
            batches: VecDeque::new(),
            handed: 0,
            done: 0,
            awaited: None,
            client: Some(client),
            end: None,
        };
        let (state, moved, ended) = (Mutex::new(state), Notify::new(), Notify::new());
        let lane = Arc::new(Lane { server: server.clone(), generation, state, moved, ended });
        Self { server, generation, info, lane }
    }

    /// Does what the primary sends, until it sends no more.
    pub(super) async fn go_on(self, wire: &mut Wire) -> Result<(), LinkError> {
        let ended = self.receive(wire).await;
        // The next link goes on where our log ends.
        let handed = self.lane.state.lock().handed;
        self.lane.until_done(handed).await?;
        ended
    }

    async fn receive(&self, wire: &mut Wire) -> Result<(), LinkError> {
        self.server.replication.note_link(self.generation, LinkState::Connected);
        let begin = self.server.oplog.end();
        let databases = self.server.store.databases();
        let batch_bytes = (BATCH_BYTES * self.server.cores().div_ceil(2)).min(BATCH_BYTES_MAX);
        let mut cutter = Cutter { databases, batch_bytes, ..Cutter::default() };
        let (mut next_ack, mut heard) = (Instant::now(), Instant::now());
        // Bytes that were handed over, and how many of them were there when the primary first and last asked how far we
        // are, if it has not been told.
        let (mut handed, mut asked) = (0, None);
        loop {
            if self.info.killed.load(Ordering::Relaxed) {
                return Err(io::Error::from(io::ErrorKind::ConnectionAborted).into());
            }
            // What the primary sends would write here, too.
            let is_paused =
                self.server.pause.of_client(unix_ms()).is_some() || self.server.is_aof_behind();
            while !is_paused && let Some(batch) = cutter.cut(&mut wire.bytes)? {
                handed = self.lane.hand_over(batch).await?;
            }
            let received = begin + handed + wire.bytes.len() as u64;
            self.server.replication.received.store(received, Ordering::Relaxed);
            if std::mem::take(&mut cutter.wants_ack) {
                asked = Some((asked.map_or(handed, |(first, _)| first), handed));
            }
            if next_ack <= Instant::now() {
                next_ack = Instant::now() + ACK_INTERVAL;
                self.acknowledge(wire).await?;
            }
            let next_look =
                if is_paused { next_ack.min(Instant::now() + PAUSE_LOOK) } else { next_ack };
            // Backpressure: the rest stays with the primary, whose output buffer limit bounds it.
            let is_full = is_paused && wire.bytes.len() as u64 >= WAITING_BYTES_MAX;
            tokio::select! {
                received = wire.receive(), if !is_full => {
                    note_received(&self.server, self.generation, received?);
                    heard = Instant::now();
                }
                () = tokio::time::sleep_until(next_look) => {}
                () = self.lane.ended.notified() => self.lane.until_done(0).await?,
                done = self.lane.until_done(asked.map_or(0, |(first, _)| first)), if asked.is_some() => {
                    done?;
                    asked = asked.filter(|(first, last)| first < last).map(|(_, last)| (last, last));
                    next_ack = Instant::now();
                }
            }
            // It says something now and then even if nothing changes.
            if is_full {
                heard = Instant::now();
            } else if heard.elapsed() > repl_timeout(&self.server) {
                return Err(LinkError::Silence);
            }
        }
    }

    async fn acknowledge(&self, wire: &mut Wire) -> Result<(), LinkError> {
        if self.server.persistence.refuses(Obstacle::Unwritten) {
            // The stream is not applied, so `min-replicas-to-write` must not count this replica.
            return Ok(());
        }
        let offset = self.server.oplog.end().to_string();
        // Without a base, nothing in the AOF would be loaded after a crash.
        if !self.server.persistence.aof.has_base() {
            return wire.send(&["REPLCONF", "ACK", &offset]).await;
        }
        let synced = self.server.reach.synced().to_string();
        wire.send(&["REPLCONF", "ACK", &offset, "FACK", &synced]).await
    }
}

impl Drop for Applier {
    fn drop(&mut self) {
        self.server.clients.remove(&self.info);
        self.server.replication.received.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oplog::write_command;

    fn commands(lines: &[&str]) -> Vec<u8> {
        let mut out = Vec::new();
        for line in lines {
            let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
            write_command(&mut out, words.into_iter());
        }
        out
    }

    /// However the bytes come, batches hold whole steps, and nothing is lost or changed.
    #[test]
    fn steps_are_never_divided() {
        let lines =
            ["SET a 1", "MULTI", "SET b 1", "SET c 1", "EXEC", "PING", "MULTI", "DEL a", "EXEC"];
        let stream = commands(&lines);
        for piece in 1..stream.len() {
            let mut cutter =
                Cutter { databases: 16, batch_bytes: BATCH_BYTES, ..Cutter::default() };
            let mut bytes = Vec::new();
            let (mut seen, mut raw) = (Vec::new(), Vec::new());
            for part in stream.chunks(piece) {
                bytes.extend_from_slice(part);
                while let Some(batch) = cutter.cut(&mut bytes).expect("the log is well formed") {
                    let words = |args: Args<'_>| {
                        let words: Vec<_> = args.iter().map(String::from_utf8_lossy).collect();
                        words.join(" ")
                    };
                    let mut spans = batch.spans.as_slice();
                    let mut next = |len: &u32| {
                        let (command, rest) = spans.split_at(*len as usize);
                        spans = rest;
                        Args::new(&batch.bytes, command)
                    };
                    let batch_lines: Vec<_> =
                        batch.lens.iter().map(|len| words(next(len))).collect();
                    let count = |word: &str| batch_lines.iter().filter(|l| *l == word).count();
                    assert_eq!(count("MULTI"), count("EXEC"), "{batch_lines:?}");
                    seen.extend(batch_lines);
                    raw.extend_from_slice(&batch.bytes);
                }
            }
            assert_eq!(seen, lines);
            assert_eq!(raw, stream);
        }
    }

    /// So the log's end says when they were.
    #[test]
    fn what_tells_of_slots_ends_its_batch() {
        let lines = [
            "SET a 1",
            "CLUSTER SETSLOT 1 STABLE",
            "SET b 1",
            "MULTI",
            "CLUSTER SYNCSLOTS FINISH",
            "SET c 1",
            "EXEC",
            "SET d 1",
        ];
        let mut cutter = Cutter { databases: 16, batch_bytes: BATCH_BYTES, ..Cutter::default() };
        let mut bytes = commands(&lines);
        let cut = || cutter.cut(&mut bytes).expect("it is a log").map(|batch| batch.lens.len());
        assert_eq!(std::iter::from_fn(cut).collect::<Vec<_>>(), [2, 5, 1]);
    }

    /// What cannot be a log ends the link, as does a database that there is not; what came before is done.
    #[test]
    fn what_is_no_log_is_refused() {
        let is_refused = |text: &[u8]| {
            let mut cutter =
                Cutter { databases: 16, batch_bytes: BATCH_BYTES, ..Cutter::default() };
            let mut bytes = [&commands(&["SET a 1"]), text].concat();
            let before = cutter.cut(&mut bytes).expect("the log begins well");
            assert_eq!(before.expect("a whole command").lens, [3], "{text:?}");
            cutter.cut(&mut bytes).err()
        };
        for text in [&b"hello\r\n"[..], b"\0\0", b"*1\r\n+OK\r\n", b"\r\n"] {
            assert!(matches!(is_refused(text), Some(LinkError::Log(_))), "{text:?}");
        }
        let text = commands(&["SELECT 16", "SET a 2"]);
        assert!(matches!(is_refused(&text), Some(LinkError::Databases(16))));
    }
}
