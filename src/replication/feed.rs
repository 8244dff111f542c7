//! A replica of ours: the log, from where the replica is; before it a snapshot, if it has too little.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rand::Rng;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::apply::with_all_held;
use super::line::{Ended, Line, Shown};
use super::snapshots::Snapshots;
use super::{FeedRequest, NewReplica, ReplId, Replica, ReplicaHello, ReplicaState};
use crate::net::Stream;
use crate::oplog::Reader;
use crate::protocol::{Args, Limits, Progress, parse_request, parse_u64};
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
        moved_ms: AtomicU64::new(now_ms),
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
        acked.notify_one();
        self.server.replication.heard.notify_waiters();
        self.server.post_to(self.server.reach.look_again(), || Message::Reached);
    }

    /// Sends bytes, and notes whenever the replica takes some.
    async fn send(&self, to: &mut (impl AsyncWrite + Unpin), mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let len = to.write(bytes).await?;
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
            let at = (&place.id, place.reader.position());
            super::filtered::send(&self.server, &self.hello, filter, &request, at, &mut to).await?;
            if self.hello.rdb_only {
                // It hangs up when it has seen enough.
                return std::future::pending().await;
            }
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
                place
            }
            None => self.send_snapshot(&mut to, &request, &notify, acked).await?,
        };
        if self.hello.rdb_only {
            // It hangs up when it has seen enough.
            return std::future::pending().await;
        }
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
        server.accounting.count(|| server.oplog.trim(kept));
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

    /// Sends everything that there is at one moment. Answers the log from then on.
    async fn send_snapshot(
        &self,
        to: &mut (impl AsyncWrite + Unpin),
        request: &FeedRequest,
        notify: &Arc<Notify>,
        acked: &Notify,
    ) -> io::Result<Place> {
        let (server, replica) = (&self.server, &self.replica);
        server.replication.counts.full_syncs.fetch_add(1, Ordering::Relaxed);
        tracing::info!("Full resync requested by replica {}:{}", replica.ip, replica.port);
        // Otherwise it is told how long the snapshot is, and so gets it when it is complete.
        let is_streamed = self.hello.takes_eof && server.config.repl_diskless_sync.get();
        let mut expected = self.snapshots.take(self.hello.format(), is_streamed);
        let cut = loop {
            if let Some(cut) = expected.borrow().as_ref().map(Arc::clone) {
                break cut;
            }
            match tokio::time::timeout(SIGN_OF_LIFE, expected.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(io::Error::other("the snapshot could not be made")),
                // An empty line tells it that we are there.
                Err(_) => self.send(to, b"\n").await?,
            }
        };
        drop(expected);
        let reader = server.oplog.read_from(cut.offset, caller(notify));
        let reader = reader.map_err(|_| io::Error::other("the log has been cut off"))?;
        if matches!(request, FeedRequest::From { .. }) {
            let answer = format!("+FULLRESYNC {} {}\r\n", cut.id, cut.offset);
            self.send(to, answer.as_bytes()).await?;
        }
        replica.set_state(ReplicaState::TakesSnapshot);
        let mark = random_mark();
        if is_streamed {
            self.send(to, format!("$EOF:{mark}\r\n").as_bytes()).await?;
        } else {
            let len = loop {
                match tokio::time::timeout(SIGN_OF_LIFE, cut.len()).await {
                    Ok(len) => break len?,
                    Err(_) => self.send(to, b"\n").await?,
                }
            };
            replica.set_state(ReplicaState::TakesFile);
            self.send(to, format!("${len}\r\n").as_bytes()).await?;
        }
        let mut at = 0;
        while let Some(part) = cut.part(at).await? {
            self.send(to, &part).await?;
            at += part.len() as u64;
        }
        if is_streamed {
            self.send(to, mark.as_bytes()).await?;
            // It looks for the mark at the end of what has come, so nothing may follow until it has found it.
            if !self.hello.rdb_only {
                acked.notified().await;
            }
        }
        tracing::info!("Synchronization with replica {}:{} succeeded", replica.ip, replica.port);
        Ok(Place { id: cut.id, reader })
    }

    async fn send_log(
        &self,
        mut to: impl AsyncWrite + Unpin,
        Place { id, reader }: Place,
        notify: &Arc<Notify>,
    ) -> io::Result<()> {
        let replica = &self.replica;
        replica.acked.fetch_max(reader.position(), Ordering::AcqRel);
        replica.sent.store(reader.position(), Ordering::Relaxed);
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
