//! Taking slots.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, interval, timeout};

use super::replicas::{ReplicaWait, Unreplicated};
use super::{DUPLICATE_IMPORT, SlotMove, Stage, log_end, signal};
use crate::acl::Account;
use crate::cluster::SlotSet;
use crate::commands::Flags;
use crate::dispatch::{Busy, Core, Logged, Steps};
use crate::migration::on_core;
use crate::net::{Socket, Stream};
use crate::persistence::Obstacle;
use crate::protocol::{Args, Limits, Progress, RespVersion, parse_i64, parse_request};
use crate::server::{PauseFor, Server};
use crate::session::{Client, ClientFlags, ClientInfo};
use crate::sys::unix_ms;

/// Commands that are run in one go, and about how many bytes they may have: then the core looks after its clients.
const BATCH: usize = 256;
const BATCH_BYTES: usize = 32 * 1024;

/// Room for what is received at a time.
const READ_BYTES: usize = 256 * 1024;

const ACK_INTERVAL: Duration = Duration::from_secs(1);

/// How often it is looked whether it is worth going on.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// For how long the other end is listened to once more before its slots are taken.
const LAST_LOOK: Duration = Duration::from_millis(1);

/// How long this node tries to shrink the replicas' lag before it asks the source to pause writes.
/// This only shortens the pause: the slots never move before the replicas have everything.
const CATCH_UP: Duration = Duration::from_secs(5);

/// Whoever has so little left to do has caught up.
const REST_BYTES: u64 = 64 * 1024;

/// How often the replicas' acknowledgements are checked.
const LOOK: Duration = Duration::from_millis(1);

/// Why slots do not come.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(
        "Connection lost to source. Check CLUSTER GETSLOTMIGRATIONS on the source node for more information."
    )]
    Lost(#[from] io::Error),
    #[error("Timed out after too long with no interaction")]
    Silence,
    #[error("Unexpected state machine transition")]
    Order,
    #[error("Slots are no longer owned by source node")]
    Gone,
    #[error("A failover occurred during slot import")]
    Demoted,
    #[error("Data was flushed")]
    Flushed,
    #[error("Ran out of memory (OOM) during slot import")]
    OutOfMemory,
    #[error(transparent)]
    Unreplicated(#[from] Unreplicated),
    #[error("Failed to persist the imported keys to the append-only file")]
    Unpersisted,
    #[error("Unable to apply a command from the source: {0}")]
    Command(String),
    #[error("The slots were given too long ago")]
    Late,
    #[error("The server ends")]
    Ending,
}

/// Takes slots from who is connected, and says in `job` what comes of it.
pub(super) async fn run(
    server: Arc<Server>,
    job: Arc<SlotMove>,
    socket: Socket,
    info: Arc<ClientInfo>,
    user: Option<Arc<Account>>,
) {
    let mut client = Box::new(Client::proxy(info.clone(), user, 0, RespVersion::Resp2));
    client.flags.set(ClientFlags::LOG, true);
    info.flags.fetch_or(ClientFlags::SLOT_IMPORT.0, Ordering::Relaxed);
    let import = Import {
        server: server.clone(),
        job: job.clone(),
        info: info.clone(),
        client: Some(client),
        db: 0,
        granted_at: None,
        map_version: 0,
        chase: None,
        replicas: ReplicaWait::new(&server),
    };
    let result = match Stream::from_socket(socket) {
        Ok(socket) => import.run(socket).await,
        Err(error) => Err(error.into()),
    };
    server.clients.remove(&info);
    let Err(failure) = result else { return };
    tracing::warn!("Slot migration {} failed: {failure}", job.name);
    // Before they may come again.
    mark_for_deletion(&server, &job);
    job.enter(Stage::CleansUp);
    clean_up(&server, &job, &failure.to_string()).await;
    job.end(Stage::Failed, failure.to_string());
    server.hide_arriving_slots();
}

/// Replies to an ESTABLISH command that lost the race for its slots, and closes the connection.
pub(super) async fn reject_duplicate(socket: Socket) {
    let Ok(mut socket) = Stream::from_socket(socket) else { return };
    let reply = format!("-ERR {DUPLICATE_IMPORT}\r\n");
    // The source also fails the migration if the connection closes without a reply.
    _ = timeout(ACK_INTERVAL, socket.write_all(reply.as_bytes())).await;
}

/// Marks the job's slots as leftovers, except those whose keys this shard serves. Any other import
/// of a marked slot fails.
fn mark_for_deletion(server: &Server, job: &SlotMove) {
    let Some(handle) = &server.cluster else { return };
    // Under the cluster lock, so that no slot changes its owner between the check and the mark.
    handle.note(|cluster, _| {
        let primary = Some(cluster.primary_of(cluster.my_key()));
        let is_foreign =
            |slot: &u16| cluster.owner(*slot) != primary && !cluster.importing().contains_key(slot);
        let foreign: SlotSet = job.slots().filter(is_foreign).collect();
        for other in server.migration.slots.arriving() {
            if !std::ptr::eq(&*other, job) && other.slots().any(|slot| foreign.contains(slot)) {
                other.is_flushed.store(true, Ordering::Relaxed);
            }
        }
        handle.add_leftovers(&foreign);
    });
}

/// Drops what has come, here and with the replicas. After a failover our new primary does.
async fn clean_up(server: &Arc<Server>, job: &SlotMove, message: &str) {
    drop_leftovers(server, job).await;
    let (name, message) = (job.name, message.to_owned());
    _ = on_core(server, 0, move |core| {
        core.with_gate(|core| log_end(&mut core.effects.log, &name, Stage::Failed, &message))
    })
    .await;
}

/// Has the workers drop the slots that are marked as leftovers, in time slices, and waits for it.
async fn drop_leftovers(server: &Server, job: &SlotMove) {
    server.drop_slots(&job.slots().collect());
    while job.slots().any(|slot| server.store.leftovers.has(slot))
        && !server.replication.is_replica()
        && !server.is_stopping()
    {
        tokio::time::sleep(LOOK).await;
    }
}

/// Has the log tell the replicas that slots come here.
fn log_begin(core: &mut Core, job: &SlotMove) {
    let log = &mut core.effects.log;
    if log.is_on {
        let ranges = job.ranges.iter().flat_map(|(first, last)| [*first, *last]);
        log.compose(0, |words| {
            let words = words.word("CLUSTER").word("SYNCSLOTS").word("ESTABLISH");
            let words = words.word("SOURCE").word(job.source.as_str());
            let words = words.word("NAME").word(job.name.as_str()).word("SLOTSRANGE");
            ranges.fold(words, |words, slot| words.number(slot))
        });
    }
}

/// Whether an import must not change anything now: a replica is catching up for a failover, or the
/// final snapshot of a shutdown is being written, which would lack the imported keys.
fn is_handing_over(server: &Server) -> bool {
    let now_ms = unix_ms();
    let pauses = [PauseFor::Failover, PauseFor::Shutdown, PauseFor::Work];
    server.is_stopping() || pauses.iter().any(|why| server.pause.is_for(*why, now_ms))
}

struct Import {
    server: Arc<Server>,
    job: Arc<SlotMove>,
    info: Arc<ClientInfo>,
    /// What stands for the other end among the clients.
    client: Option<Box<Client>>,
    /// The database that it has chosen.
    db: u16,
    /// When the other end has given the slots away. It takes them back if nothing comes of that.
    granted_at: Option<Instant>,
    /// Whose the slots are was looked at in this version.
    map_version: u64,
    /// All keys have come; what has changed since is coming.
    chase: Option<Chase>,
    replicas: ReplicaWait,
}

/// Replicas that catch up.
struct Chase {
    /// The offset that the replicas must acknowledge next.
    offset: u64,
    /// After this time, no later offset is chosen.
    until: Instant,
}

impl Import {
    async fn run(mut self, socket: Stream) -> Result<(), Failure> {
        let (mut from, mut to) = tokio::io::split(socket);
        self.begin().await?;
        to.write_all(b"+OK\r\n").await?;
        let silence = Duration::from_secs(self.server.config.repl_timeout.get() as u64);
        let (mut bytes, mut heard_at) = (Vec::new(), Instant::now());
        let (mut ticks, mut checks) = (interval(ACK_INTERVAL), interval(CHECK_EVERY));
        loop {
            self.check()?;
            bytes.reserve(READ_BYTES);
            if self.granted_at.is_some()
                && !self.server.testing.leaves_slots.load(Ordering::Relaxed)
            {
                // This process may have stood still for so long that the other end has taken the slots back.
                match timeout(LAST_LOOK, from.read_buf(&mut bytes)).await {
                    Ok(Ok(0)) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                    Ok(Err(error)) => return Err(error.into()),
                    _ => return self.take_over().await,
                }
            }
            let came;
            // Backpressure: nothing is read while the AOF is too far behind.
            let reads = !self.server.is_aof_behind();
            let catches_up = reads && self.chase.is_some();
            tokio::select! {
                received = from.read_buf(&mut bytes), if reads => match received? {
                    0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                    len => {
                        (heard_at, came) = (Instant::now(), len as u64);
                        let slots = &self.server.migration.slots;
                        slots.received_bytes.fetch_add(len as u64, Ordering::Relaxed);
                    }
                },
                _ = checks.tick() => continue,
                _ = ticks.tick() => {
                    if self.job.progress().stage != Stage::AwaitsAck {
                        to.write_all(&signal("ACK")).await?;
                    }
                    if heard_at.elapsed() > silence {
                        return Err(Failure::Silence);
                    }
                    continue;
                }
                () = tokio::time::sleep(LOOK), if catches_up => came = 0,
            }
            while let Some((word, len)) = self.apply(&mut bytes).await? {
                bytes.drain(..len);
                if let Some(answer) = self.hear(&word).await? {
                    to.write_all(&signal(answer)).await?;
                }
            }
            if self.chase.is_some() && self.has_caught_up(came)? {
                self.chase = None;
                self.job.enter(Stage::AwaitsPause);
                to.write_all(&signal("REQUEST-PAUSE")).await?;
            }
        }
    }

    /// Whether it is worth going on.
    fn check(&mut self) -> Result<(), Failure> {
        if self.server.replication.is_replica() {
            return Err(Failure::Demoted);
        }
        let user = self.client.as_ref().and_then(|client| client.user.as_ref());
        if self.info.killed.load(Ordering::Relaxed) || user.is_some_and(|user| user.is_gone()) {
            return Err(io::Error::from(io::ErrorKind::ConnectionAborted).into());
        }
        if self.job.is_flushed.load(Ordering::Relaxed) {
            return Err(Failure::Flushed);
        }
        if self.server.persistence.refuses(Obstacle::Unwritten) {
            return Err(Failure::Unpersisted);
        }
        let map = self.server.cluster.as_ref().ok_or(Failure::Gone)?.map();
        let is_news = std::mem::replace(&mut self.map_version, map.version) != map.version;
        let is_reassigned = |slot| map.owner(slot) != Some(&self.job.source) || map.is_open(slot);
        if is_news && self.job.slots().any(is_reassigned) {
            return Err(Failure::Gone);
        }
        Ok(())
    }

    /// Whether this node and its replicas are close enough to the source to pause writes there.
    /// `received` is the size of the last read from the source.
    fn has_caught_up(&mut self, received: u64) -> Result<bool, Failure> {
        let Some(chase) = &mut self.chase else { return Ok(true) };
        if !self.replicas.have_acked(&self.server, chase.offset)? {
            return Ok(false);
        }
        let end = self.server.oplog.end();
        let has_more = end.saturating_sub(chase.offset) > REST_BYTES;
        if Instant::now() >= chase.until || !has_more && received < REST_BYTES {
            return Ok(true);
        }
        if has_more {
            chase.offset = end;
            self.server.replication.ask_how_far();
        }
        Ok(false)
    }

    /// Deletes any old keys of the slots, which would mix with the imported ones.
    async fn begin(&mut self) -> Result<(), Failure> {
        self.check()?;
        let job = self.job.clone();
        mark_for_deletion(&self.server, &job);
        drop_leftovers(&self.server, &job).await;
        let begun = on_core(&self.server, 0, move |core| {
            core.with_gate(|core| {
                // The marks remain if this node was a replica for a moment.
                if job.slots().any(|slot| core.server.store.leftovers.has(slot)) {
                    return Err(Failure::Demoted);
                }
                log_begin(core, &job);
                Ok(())
            })
        });
        begun.await.ok_or(Failure::Ending)?
    }

    /// Runs what has come, up to the next signal. Answers that, and how long it is.
    async fn apply(&mut self, bytes: &mut Vec<u8>) -> Result<Option<(String, usize)>, Failure> {
        let limits = Limits { bulk_bytes_max: i64::MAX, authenticated: true };
        let (mut done, mut signal) = (0, None);
        loop {
            let (mut at, mut spans, mut ends) = (0, Vec::new(), Vec::new());
            let rest = &mut bytes[done..];
            while ends.len() < BATCH && at < BATCH_BYTES {
                let (start, first) = (at, spans.len());
                match parse_request(rest, &mut at, &mut spans, limits, &mut None) {
                    Ok(Progress::Request) => {}
                    Ok(Progress::Incomplete) => break,
                    Err(error) => return Err(io::Error::other(error).into()),
                }
                let args = Args::new(rest, &spans[first..]);
                if args.len() > 2 && args.is(0, "cluster") && args.is(1, "syncslots") {
                    let word = String::from_utf8_lossy(args.at(2)).to_ascii_lowercase();
                    signal = Some((word, at - start));
                    at = start;
                    spans.truncate(first);
                    break;
                }
                ends.push(spans.len());
            }
            if ends.is_empty() {
                bytes.drain(..done);
                return Ok(signal);
            }
            let steps = self.steps(Steps::new(rest[..at].to_vec(), spans), &ends)?;
            done += at;
            self.replay(steps).await?;
            if signal.is_some() {
                bytes.drain(..done);
                return Ok(signal);
            }
        }
    }

    /// Looks up the commands whose arguments end at these spans.
    fn steps(&mut self, mut steps: Steps, ends: &[usize]) -> Result<Steps, Failure> {
        let mut first = 0;
        for &end in ends {
            let spans = std::mem::replace(&mut first, end)..end;
            let args = steps.args(spans.clone());
            if args.is_empty() || ["multi", "exec", "ping"].iter().any(|word| args.is(0, word)) {
                continue;
            }
            if args.is(0, "select") {
                let store = &self.server.store;
                let chosen = args.get(1).and_then(parse_i64).and_then(|db| store.choose(db));
                let unknown = || Failure::Command("SELECT: DB index is out of range".to_owned());
                self.db = chosen.ok_or_else(unknown)?;
                continue;
            }
            let logged = Logged::of(&self.server, self.db, &args);
            steps.push(logged.map_err(|error| Failure::Command(error.to_string()))?, spans);
        }
        Ok(steps)
    }

    async fn replay(&mut self, steps: Steps) -> Result<(), Failure> {
        let mut client = self.client.take();
        let mut next = 0;
        // Roles change behind the gate, and so not while this runs.
        let done = on_core(&self.server, 0, move |core| {
            let server = core.server.clone();
            if server.replication.is_replica() {
                return Ok(Err(Failure::Demoted));
            }
            if is_handing_over(&server) {
                return Err(Busy);
            }
            if core.lacks_memory() && steps.any(|command| command.flags.has(Flags::DENYOOM)) {
                return Ok(Err(Failure::OutOfMemory));
            }
            if next == 0 && core.ceiling.is_stalled() {
                return Err(Busy);
            }
            if let Some(client) = &mut client
                && let Err(denial) = core.authorize_steps(client, &steps, next)
            {
                return Ok(Err(Failure::Command(denial.to_string())));
            }
            while next < steps.len()
                && let Some(client) = &mut client
            {
                let errors = core.stats.unexpected_error_replies.get();
                next += core.adopt(client, &steps, next)?;
                if core.stats.unexpected_error_replies.get() != errors {
                    let cause = "it returned an error, see the target's log".to_owned();
                    return Ok(Err(Failure::Command(cause)));
                }
            }
            Ok(Ok(client.take()))
        });
        self.client = done.await.ok_or(Failure::Ending)??;
        Ok(())
    }

    /// Does what a signal asks for; answers what is to be said.
    async fn hear(&mut self, word: &str) -> Result<Option<&'static str>, Failure> {
        let (job, stage) = (self.job.clone(), self.job.progress().stage);
        job.note_ack();
        match (word, stage) {
            ("ack", Stage::AwaitsAck) => job.enter(Stage::TakesSnapshot),
            ("ack" | "capa", _) => {}
            ("snapshot-eof", Stage::TakesSnapshot) if self.chase.is_none() => {
                let offset = self.server.oplog.end();
                self.server.replication.ask_how_far();
                self.chase = Some(Chase { offset, until: Instant::now() + CATCH_UP });
            }
            ("paused", Stage::AwaitsPause) => {
                self.await_durability().await?;
                job.enter(Stage::AsksForSlots);
                return Ok(Some("REQUEST-FAILOVER"));
            }
            ("failover-granted", Stage::AsksForSlots) => self.granted_at = Some(Instant::now()),
            _ => return Err(Failure::Order),
        }
        Ok(None)
    }

    /// Waits until the replicas and the AOF have everything that was imported. The source has
    /// paused writes and deletes its copy after the handover.
    async fn await_durability(&mut self) -> Result<(), Failure> {
        let server = self.server.clone();
        let end = server.oplog.end();
        let timeout_ms = server.config.cluster_manual_failover_timeout.get().max(0) as u64;
        let until = Instant::now() + Duration::from_millis(timeout_ms);
        server.replication.ask_how_far();
        loop {
            self.check()?;
            let failure = match self.replicas.have_acked(&server, end)? {
                true if server.log_reach() >= end => return Ok(()),
                true => Failure::Unpersisted,
                false => Unreplicated.into(),
            };
            if Instant::now() >= until {
                return Err(failure);
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Serves the slots from now on, and tells the others.
    async fn take_over(&self) -> Result<(), Failure> {
        let job = self.job.clone();
        let patience = self.server.config.cluster_manual_failover_timeout.get().max(0) as u64;
        let until = self.granted_at.map(|at| at + Duration::from_millis(patience / 2));
        let taken = on_core(&self.server, 0, move |core| {
            // This node may have been giving way to a replica meanwhile, in vain.
            if until.is_some_and(|until| Instant::now() > until) {
                return Ok(Err(Failure::Late));
            }
            if is_handing_over(&core.server) {
                return Err(Busy);
            }
            core.with_gate(|core| take_over(core, &job))
        });
        taken.await.ok_or(Failure::Ending)?
    }
}

/// Every shard is held, so no change of a slot comes before the word that it is served here.
fn take_over(core: &mut Core, job: &SlotMove) -> Result<(), Failure> {
    let server = core.server.clone();
    if job.is_flushed.load(Ordering::Relaxed) {
        return Err(Failure::Flushed);
    }
    let cluster = server.cluster.as_ref().ok_or(Failure::Gone)?;
    let is_taken = cluster.note(|cluster, now| {
        let source = cluster.find(&job.source);
        let is_his = job.slots().all(|slot| cluster.owner(slot) == source);
        let may_take = source.is_some()
            && is_his
            && !cluster.myself().is_replica()
            && cluster.is_in_touch(now);
        if may_take {
            cluster.take_over(job.slots());
        }
        may_take
    });
    if !is_taken {
        return Err(Failure::Gone);
    }
    log_end(&mut core.effects.log, &job.name, Stage::Done, "");
    job.enter(Stage::Done);
    server.hide_arriving_slots();
    Ok(())
}
