//! A replica of ours: the log, from where the replica is; before it a snapshot, if it has too little.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rand::Rng;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::apply::with_all_held;
use super::line::{Ended, Line, Shown};
use super::snapshots::{SnapshotKind, Snapshots, StartedSnapshot};
use super::transfer::{TransferError, TransferReader};
use super::{FeedRequest, NewReplica, ReplId, Replica, ReplicaHello, ReplicaState};
use crate::net::Stream;
use crate::oplog::Reader;
use crate::protocol::{Args, Limits, Progress, parse_request, parse_u64};
use crate::rdb::Format;
use crate::server::Server;
use crate::session::Message;
use crate::sys::{steady_ms, unix_ms};

/// What is sent at a time.
const PART_BYTES: usize = 256 * 1024;

/// Who waits for a snapshot hears something this often.
const SIGN_OF_LIFE: Duration = Duration::from_secs(1);

/// Starts to feed a connection, and shows it among the replicas for as long as that lasts.
pub(super) fn begin(
    server: &Arc<Server>,
    snapshots: &Arc<Snapshots>,
    new: NewReplica,
) -> (Arc<Replica>, JoinHandle<()>) {
    let NewReplica { socket, info, hello, request } = new;
    let ip = hello.ip.clone().unwrap_or_else(|| {
        let host = info.addr.rsplit_once(':').map_or("", |(host, _)| host);
        host.trim_matches(['[', ']']).to_owned()
    });
    // Tools announce no port.
    if hello.port != 0 && hello.format() == Format::Redis10 {
        server.replication.has_fed_redis_7.store(true, Ordering::Relaxed);
    }
    let now_ms = steady_ms();
    let replica = Arc::new(Replica {
        info,
        ip,
        port: hello.port,
        node: hello.node,
        state: AtomicU8::new(ReplicaState::WaitsForSnapshot as u8),
        acked: AtomicU64::new(0),
        acked_file: AtomicU64::new(0),
        acked_ms: AtomicU64::new(now_ms),
        write_started_ms: AtomicU64::new(0),
        is_loading: AtomicBool::new(false),
        retains_log: AtomicBool::new(false),
        sent: AtomicU64::new(0),
        acknowledges: request != FeedRequest::Everything,
        is_hopeless: AtomicBool::new(false),
        task: OnceLock::new(),
    });
    server.replication.replicas.lock().push(replica.clone());
    let presence = Presence { server: server.clone(), replica: replica.clone() };
    let feed = Feed {
        server: server.clone(),
        snapshots: snapshots.clone(),
        replica: replica.clone(),
        hello,
        socket: socket.plain().map(Arc::new),
        full_sync: Mutex::new(FullSync::NotStarted),
    };
    let task = tokio::spawn(async move {
        let name = format!("{}:{}", feed.replica.ip, feed.replica.port);
        let ended = match Stream::from_socket(socket) {
            Ok(socket) => feed.run(socket, request, presence).await,
            Err(error) => Err(error),
        };
        if let Err(error) = ended {
            tracing::warn!("Connection with replica {name} lost: {error}");
        }
    });
    let _ = replica.task.set(task.abort_handle());
    (replica, task)
}

/// Shows a replica to others until its link ends, however that happens.
struct Presence {
    server: Arc<Server>,
    replica: Arc<Replica>,
}

impl Drop for Presence {
    fn drop(&mut self) {
        let Self { server, replica } = self;
        let replication = &server.replication;
        // Who keeps everything on the disk anyway also keeps what the replica lacks if it soon comes back.
        if server.persistence.aof.is_on()
            && replica.state() == ReplicaState::Online
            && !replica.is_hopeless.load(Ordering::Relaxed)
            && let Ok(lacking) = server.oplog.read_from(replica.acked(), || {})
        {
            replication.lost.lock().push((lacking, steady_ms()));
        }
        // Whoever finds it gone from INFO finds the memory free, too, that was kept for it.
        server.trim_log();
        replication.replicas.lock().retain(|other| !Arc::ptr_eq(other, replica));
        replication.count_good_replicas(&server.config);
        server.clients.remove(&replica.info);
    }
}

struct Feed {
    server: Arc<Server>,
    snapshots: Arc<Snapshots>,
    replica: Arc<Replica>,
    hello: ReplicaHello,
    /// Where cores may write to.
    socket: Option<Arc<OwnedFd>>,
    full_sync: Mutex<FullSync>,
}

/// The state of a link's full sync. When the link ends, it decides about the backoff.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FullSync {
    NotStarted,
    /// The replica has not acknowledged the snapshot yet.
    Started,
    /// The primary could not produce the snapshot.
    Failed,
    Succeeded,
}

impl Drop for Feed {
    fn drop(&mut self) {
        let Replica { ip, port, info, .. } = &*self.replica;
        let (failures, address) = (&self.snapshots.failures, (ip.clone(), *port));
        match *self.full_sync.get_mut() {
            FullSync::NotStarted => {}
            // Tools announce no port, so one that gives up cannot be told from the next.
            FullSync::Started if *port == 0 || info.killed.load(Ordering::Relaxed) => {}
            FullSync::Started | FullSync::Failed => failures.record(address, steady_ms()),
            FullSync::Succeeded => failures.reset(&address),
        }
    }
}

/// A place in the log, with the name under which the replica knows it.
struct Place {
    id: ReplId,
    reader: Reader,
}

impl Feed {
    async fn run(self, socket: Stream, request: FeedRequest, presence: Presence) -> io::Result<()> {
        let (mut from, mut to) = tokio::io::split(socket);
        // Goes before the socket does: whoever sees the link closed finds no replica in INFO any more.
        let _presence = presence;
        let acked = Arc::new(Notify::new());
        tokio::select! {
            ended = self.listen(&mut from, &acked) => ended,
            ended = self.talk(&mut to, request, &acked) => ended,
        }
    }

    /// Hears how far the replica is, until it hangs up.
    async fn listen(&self, mut from: impl AsyncRead + Unpin, acked: &Notify) -> io::Result<()> {
        let limits = Limits { bulk_bytes_max: 64 * 1024, authenticated: false };
        let mut bytes = Vec::new();
        loop {
            if from.read_buf(&mut bytes).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            // Also an empty line, which it sends while it loads a snapshot.
            self.replica.acked_ms.store(steady_ms(), Ordering::Relaxed);
            let (mut at, mut spans) = (0, Vec::new());
            loop {
                spans.clear();
                match parse_request(&mut bytes, &mut at, &mut spans, limits, &mut None) {
                    Ok(Progress::Request) => self.hear(&Args::new(&bytes, &spans), acked),
                    Ok(Progress::Incomplete) => break,
                    Err(error) => return Err(io::Error::other(error)),
                }
            }
            bytes.drain(..at);
        }
    }

    /// REPLCONF ACK with the offset that it has applied, and FACK with the one in its file.
    fn hear(&self, args: &Args<'_>, acked: &Notify) {
        if args.len() < 3 || !args.is(0, "replconf") {
            return;
        }
        let number = |index| args.get(index).and_then(parse_u64);
        let Some(offset) = number(2).filter(|_| args.is(1, "ack")) else { return };
        let replica = &self.replica;
        replica.acked.fetch_max(offset, Ordering::AcqRel);
        if let Some(offset) = number(4).filter(|_| args.is(3, "fack")) {
            replica.acked_file.fetch_max(offset, Ordering::AcqRel);
        }
        replica.info.last_active_ms.store(unix_ms(), Ordering::Relaxed);
        self.note_synced();
        acked.notify_one();
        self.server.replication.heard.notify_waiters();
        self.server.post_to(self.server.reach.look_again(), || Message::Reached);
    }

    fn note_synced(&self) {
        let mut full_sync = self.full_sync.lock();
        if *full_sync == FullSync::Started {
            *full_sync = FullSync::Succeeded;
        }
    }

    /// From now on the replica has to send something within every `repl-timeout`.
    fn note_loading(&self) {
        self.replica.acked_ms.store(steady_ms(), Ordering::Relaxed);
        self.replica.is_loading.store(true, Ordering::Relaxed);
    }

    /// Sends bytes, and notes whenever the replica takes some.
    async fn send(&self, to: &mut (impl AsyncWrite + Unpin), mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            self.replica.write_started_ms.store(steady_ms().max(1), Ordering::Relaxed);
            let len = to.write(bytes).await?;
            self.replica.write_started_ms.store(0, Ordering::Relaxed);
            if len == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            bytes = &bytes[len..];
            self.replica.note_taken(&self.server, len as u64);
        }
        Ok(())
    }

    async fn talk(
        &self,
        mut to: impl AsyncWrite + Unpin,
        request: FeedRequest,
        acked: &Notify,
    ) -> io::Result<()> {
        if let FeedRequest::From { id, is_to_lead: true, .. } = &request {
            self.lead(id.clone()).await?;
        }
        let notify = Arc::new(Notify::new());
        if let Some(filter) = self.hello.filter {
            let place = self.begin_log(&notify).await?;
            let (id, offset) = (place.id, place.reader.position());
            let place = (!self.hello.rdb_only).then_some(place);
            if place.is_some() {
                self.replica.retain_log_from(offset);
            }
            self.note_loading();
            let at = (&id, offset);
            super::filtered::send(&self.server, &self.hello, filter, &request, at, &mut to).await?;
            // A client that wants only the snapshot closes the connection itself.
            let Some(place) = place else { return std::future::pending().await };
            if self.hello.takes_eof {
                acked.notified().await;
            }
            return self.send_log(to, place, &notify).await;
        }
        let place = match self.goes_on(&request, &notify) {
            Some(place) => {
                self.server.replication.counts.partial_syncs.fetch_add(1, Ordering::Relaxed);
                tracing::info!(
                    "Partial resynchronization request from {}:{} accepted. Sending {} bytes of backlog \
                     starting from offset {}.",
                    self.replica.ip,
                    self.replica.port,
                    place.reader.end().saturating_sub(place.reader.position()),
                    place.reader.position() + 1
                );
                let answer = match self.hello.takes_psync2 {
                    true => format!("+CONTINUE {}\r\n", place.id),
                    false => "+CONTINUE\r\n".to_owned(),
                };
                self.send(&mut to, answer.as_bytes()).await?;
                (!self.hello.rdb_only).then_some(place)
            }
            None => self.send_snapshot(&mut to, &request, &notify, acked).await?,
        };
        let Some(place) = place else {
            // A client that wants only the snapshot closes the connection itself.
            self.note_loading();
            return std::future::pending().await;
        };
        self.send_log(to, place, &notify).await
    }

    /// The log from this moment on.
    async fn begin_log(&self, notify: &Arc<Notify>) -> io::Result<Place> {
        let notify = notify.clone();
        let begun = with_all_held(&self.server, move |core| {
            let server = core.server.clone();
            let (id, offset, _) = server.begin_feeding(&mut core.effects.log);
            server.oplog.read_from(offset, caller(&notify)).ok().map(|reader| Place { id, reader })
        });
        let begun = begun.await.flatten();
        begun.ok_or_else(|| io::Error::other("the log has been cut off"))
    }

    /// Our primary hands its role over, if it is ours: it names the history that we are in.
    async fn lead(&self, id: Vec<u8>) -> io::Result<()> {
        let led = with_all_held(&self.server, move |core| {
            let server = core.server.clone();
            let is_ours = server.replication.history().covers(&id, server.oplog.end());
            let may_lead = is_ours && server.promotion_blocker().is_none();
            // It may ask once more, since it has not heard that we do.
            !server.replication.is_replica() || may_lead && server.lead(&mut core.effects.log)
        });
        match led.await {
            Some(true) => Ok(()),
            _ => Err(io::Error::other("PSYNC FAILOVER replid must match my replid.")),
        }
    }

    /// The log from where the replica is, if it is in the same history and not too far behind.
    fn goes_on(&self, request: &FeedRequest, notify: &Arc<Notify>) -> Option<Place> {
        let FeedRequest::From { id, offset, .. } = request else { return None };
        let server = &self.server;
        // What has been written since the last time may have moved the backlog on.
        let kept = server.config.repl_backlog_size.get() as u64;
        server.accounting.count(|| server.oplog.trim(kept.max(server.aof_lag_bytes())));
        // It names the byte that it wants next, counted from 1.
        let position = u64::try_from(*offset).ok().and_then(|offset| offset.checked_sub(1));
        let found = position.and_then(|position| {
            let read = || server.oplog.read_from(position, caller(notify)).ok();
            server.replication.read_on(id, position, read)
        });
        if found.is_none() && id != b"?" {
            server.replication.counts.partial_refusals.fetch_add(1, Ordering::Relaxed);
            tracing::info!(
                "Partial resynchronization not accepted: replica {}:{} asked for {} from offset {offset}",
                self.replica.ip,
                self.replica.port,
                String::from_utf8_lossy(id)
            );
        }
        found.map(|(id, reader)| Place { id, reader })
    }

    /// Performs a full sync. Returns the log from the snapshot point on, if the replica wants it.
    async fn send_snapshot(
        &self,
        to: &mut (impl AsyncWrite + Unpin),
        request: &FeedRequest,
        notify: &Arc<Notify>,
        acked: &Notify,
    ) -> io::Result<Option<Place>> {
        let (server, replica) = (&self.server, &self.replica);
        server.replication.counts.full_syncs.fetch_add(1, Ordering::Relaxed);
        tracing::info!("Full resync requested by replica {}:{}", replica.ip, replica.port);
        let is_diskless = self.hello.takes_eof && server.config.repl_diskless_sync.get();
        let StartedSnapshot { id, offset, mut data, log } =
            self.await_snapshot(to, is_diskless, notify).await?;
        *self.full_sync.lock() = FullSync::Started;
        if matches!(request, FeedRequest::From { .. }) {
            self.send(to, format!("+FULLRESYNC {id} {offset}\r\n").as_bytes()).await?;
        }
        replica.set_state(ReplicaState::TakesSnapshot);
        let mark = random_mark();
        if is_diskless {
            self.send(to, format!("$EOF:{mark}\r\n").as_bytes()).await?;
        } else {
            let len = self.keep_alive(to, data.total_len()).await?;
            let len = len.map_err(|error| self.transfer_failed(error))?;
            replica.set_state(ReplicaState::TakesFile);
            self.send(to, format!("${len}\r\n").as_bytes()).await?;
        }
        self.send_snapshot_data(to, data, log.as_ref()).await?;
        if is_diskless {
            self.send(to, mark.as_bytes()).await?;
        }
        if log.is_none() || !replica.acknowledges {
            self.note_synced();
        }
        // The replica looks for the mark at the end of its input, so nothing may follow it yet.
        if is_diskless && log.is_some() {
            self.note_loading();
            acked.notified().await;
        }
        tracing::info!("Synchronization with replica {}:{} succeeded", replica.ip, replica.port);
        Ok(log.map(|reader| Place { id, reader }))
    }

    /// Waits out the backoff of earlier failures, and then for the start of a snapshot.
    async fn await_snapshot(
        &self,
        to: &mut (impl AsyncWrite + Unpin),
        is_diskless: bool,
        notify: &Arc<Notify>,
    ) -> io::Result<StartedSnapshot> {
        let Replica { ip, port, .. } = &*self.replica;
        let delay = self.snapshots.failures.remaining_delay(&(ip.clone(), *port), steady_ms());
        if !delay.is_zero() {
            let seconds = delay.as_millis().div_ceil(1000);
            tracing::warn!(
                "Delaying the full sync of replica {ip}:{port} by {seconds} s after repeated failures"
            );
            self.keep_alive(to, tokio::time::sleep(delay)).await?;
        }
        let formats = self.hello.formats(self.server.rdb_encoder().format);
        let kind = SnapshotKind { formats, is_diskless };
        let log_notify = (!self.hello.rdb_only).then(|| notify.clone());
        let started = self.snapshots.request(kind, self.replica.clone(), log_notify);
        let reason = match self.keep_alive(to, started).await? {
            Ok(Ok(started)) => return Ok(started),
            Ok(Err(reason)) => reason,
            Err(_) => "the server is stopping".to_owned(),
        };
        *self.full_sync.lock() = FullSync::Failed;
        let text = format!("cannot create a snapshot for this replica: {reason}");
        self.send(to, format!("-ERR {text}\r\n").as_bytes()).await?;
        Err(io::Error::other(text))
    }

    async fn send_snapshot_data(
        &self,
        to: &mut (impl AsyncWrite + Unpin),
        mut data: TransferReader,
        log: Option<&Reader>,
    ) -> io::Result<()> {
        loop {
            if log.is_some_and(Reader::is_cut_off) {
                return Err(io::Error::other("the log after its snapshot is no longer retained"));
            }
            let parts = data.read().await.map_err(|error| self.transfer_failed(error))?;
            if parts.is_empty() {
                return Ok(());
            }
            for part in parts {
                self.send(to, &part).await?;
            }
        }
    }

    fn transfer_failed(&self, error: TransferError) -> io::Error {
        *self.full_sync.lock() = FullSync::Failed;
        io::Error::other(error)
    }

    /// Waits for `event`, and sends empty lines meanwhile so that the replica does not time out.
    async fn keep_alive<T>(
        &self,
        to: &mut (impl AsyncWrite + Unpin),
        event: impl Future<Output = T>,
    ) -> io::Result<T> {
        let mut event = std::pin::pin!(event);
        loop {
            match tokio::time::timeout(SIGN_OF_LIFE, &mut event).await {
                Ok(output) => return Ok(output),
                Err(_) => self.send(to, b"\n").await?,
            }
        }
    }

    async fn send_log(
        &self,
        mut to: impl AsyncWrite + Unpin,
        Place { id, reader }: Place,
        notify: &Arc<Notify>,
    ) -> io::Result<()> {
        let replica = &self.replica;
        replica.acked.fetch_max(reader.position(), Ordering::AcqRel);
        replica.retain_log_from(reader.position());
        replica.is_loading.store(false, Ordering::Relaxed);
        replica.acked_ms.store(steady_ms(), Ordering::Relaxed);
        replica.set_state(ReplicaState::Online);
        let line = Line::new(replica.clone(), id, reader, self.socket.clone(), notify.clone());
        let shown = Shown::new(self.server.clone(), line);
        loop {
            let parts = shown.line.take(&self.server, PART_BYTES);
            let parts = parts.map_err(|Ended(reason)| io::Error::other(reason))?;
            if parts.is_empty() {
                if self.server.is_stopping() {
                    return Ok(());
                }
                if shown.line.rest() {
                    notify.notified().await;
                }
                continue;
            }
            for part in parts {
                self.send(&mut to, &part).await?;
                replica.sent.fetch_add(part.len() as u64, Ordering::Relaxed);
            }
        }
    }
}

fn caller(notify: &Arc<Notify>) -> impl Fn() + Send + Sync + 'static {
    let notify = notify.clone();
    move || notify.notify_one()
}

/// What ends a snapshot of unknown length: 40 digits that it holds by no chance.
pub(super) fn random_mark() -> String {
    let mut rng = rand::rng();
    (0..40).map(|_| char::from_digit(rng.random_range(0..16), 16).unwrap_or('0')).collect()
}
