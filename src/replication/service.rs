//! The thread of the links: starts and ends them, and does what is due now and then.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::{self, AbortHandle};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::apply::with_all_held;
use super::failover::Successor;
use super::snapshots::Snapshots;
use super::{Order, Replica, ReplicaState, feed, follow};
use crate::commands::{CommandError, Ending, LogGoal};
use crate::config::ClientClass;
use crate::dispatch::Core;
use crate::oplog::write_command;
use crate::persistence::Obstacle;
use crate::server::{PauseFor, Server};
use crate::sys::{steady_ms, unix_ms};

const TICK: Duration = Duration::from_millis(100);

/// What slow replicas make pile up in memory beyond the backlog, before it goes to the disk.
const SLACK_BYTES: u64 = 32 << 20;

/// How soon that is tried again if it has failed.
const SPILL_RETRY_MS: u64 = 10_000;

/// While the AOF cannot be written, published messages are logged until it is this far behind.
const UNWRITTEN_BYTES_MAX: u64 = 32 << 20;

/// When the server ends, replicas are sent what there is for so long at the most.
const PARTING: Duration = Duration::from_millis(500);

/// Starts the thread, which ends when it is told to.
pub fn start(server: Arc<Server>) -> io::Result<JoinHandle<()>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let server_ref = Arc::downgrade(&server);
    server.config.on_change(&["min-replicas-max-lag", "min-replicas-to-write"], move |config| {
        if let Some(server) = server_ref.upgrade() {
            server.replication.count_good_replicas(config);
        }
        Ok(())
    });
    let (sender, orders) = unbounded_channel();
    let _ = server.replication.orders.set(sender);
    std::thread::Builder::new().name("replication".into()).spawn(move || {
        let links = Links {
            snapshots: Arc::new(Snapshots::new(server.clone())),
            server,
            link: None,
            feeds: Vec::new(),
            spilling: None,
            spills_after_ms: 0,
            pinged_ms: 0,
            alone_ms: steady_ms(),
        };
        runtime.block_on(links.run(orders));
    })
}

/// A replica that is fed.
struct Fed {
    replica: Arc<Replica>,
    task: task::JoinHandle<()>,
    /// Since when it has been further behind than it may be for long (Unix milliseconds).
    behind_since_ms: Option<u64>,
}

struct Links {
    server: Arc<Server>,
    snapshots: Arc<Snapshots>,
    /// The link to our primary.
    link: Option<AbortHandle>,
    feeds: Vec<Fed>,
    /// Puts a part of the log on the disk.
    spilling: Option<task::JoinHandle<io::Result<()>>>,
    /// Until then the disk is left alone, since it has taken nothing (Unix milliseconds).
    spills_after_ms: u64,
    pinged_ms: u64,
    /// Since when there is no replica.
    alone_ms: u64,
}

/// Ends somebody's wait when replicas have applied the log as far as he wants, or when the time is up.
async fn await_replicas(server: Arc<Server>, goal: LogGoal, patience: Duration, ending: Ending) {
    let reached = async {
        let mut heard = pin!(server.replication.heard.notified());
        loop {
            heard.as_mut().enable();
            if server.replication.replicas_at(goal.offset, false) as u64 >= goal.replicas {
                return;
            }
            heard.as_mut().await;
            heard.set(server.replication.heard.notified());
        }
    };
    let result = timeout(patience, reached).await.map_err(|_| CommandError::NoReplicas);
    ending.tell(&server, result);
}

impl Links {
    async fn run(mut self, mut orders: UnboundedReceiver<Order>) {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.follow();
        loop {
            tokio::select! {
                _ = ticks.tick() => self.tick().await,
                order = orders.recv() => match order {
                    Some(Order::Feed(new)) => {
                        let (replica, task) = feed::begin(&self.server, &self.snapshots, *new);
                        self.feeds.push(Fed { replica, task, behind_since_ms: None });
                        // The task has not begun: what follows its snapshot has the messages, too.
                        self.choose_messages();
                    }
                    Some(Order::Follow) => self.follow(),
                    Some(Order::HandOver(node)) => {
                        self.say(&["CLUSTER", "FAILOVER", "FORCE", "REPLICAID", &node.to_string()]);
                    }
                    Some(Order::AskHowFar) => self.ask_how_far(),
                    Some(Order::AwaitReplicas(goal, patience, ending)) => {
                        self.ask_how_far();
                        tokio::spawn(await_replicas(self.server.clone(), goal, patience, ending));
                    }
                    Some(Order::Stop) | None => break,
                },
            }
        }
        self.part().await;
    }

    /// Sends replicas what they lack, as far as they take it.
    async fn part(self) {
        let Self { server, feeds, .. } = self;
        server.oplog.call_all_readers();
        let is_fed = |fed: &Fed| fed.replica.state() == ReplicaState::Online;
        let all = async {
            for fed in feeds.into_iter().filter(is_fed) {
                // However it ends.
                let _ = fed.task.await;
            }
        };
        let _ = timeout(PARTING, all).await;
    }

    /// Follows whom the server is to follow now.
    fn follow(&mut self) {
        if let Some(link) = self.link.take() {
            link.abort();
        }
        let (generation, target) = self.server.replication.target();
        if let Some((host, port)) = target {
            let link = follow::run(self.server.clone(), generation, host, port);
            self.link = Some(tokio::spawn(link).abort_handle());
        }
    }

    /// Asks replicas how far they are, unless the log is to end where it is: for the file that is saved last, or for a node that
    /// takes over when it is exactly there. They say it once a second anyway.
    fn ask_how_far(&self) {
        let Server { pause, is_cluster, .. } = &*self.server;
        let gives_way = *is_cluster && pause.is_for(PauseFor::Failover, unix_ms());
        if !gives_way && pause.purpose() != Some(PauseFor::Work) {
            self.say(&["REPLCONF", "GETACK", "*"]);
        }
    }

    /// Says something to all replicas that changes no data. One that passes on what its primary sends says
    /// nothing itself.
    fn say(&self, words: &[&str]) {
        if !self.server.replication.is_replica() && !self.feeds.is_empty() {
            let mut bytes = Vec::new();
            write_command(&mut bytes, words.iter().map(|word| word.as_bytes()));
            self.server.oplog.append_raw(&bytes);
            self.server.oplog.call_readers();
        }
    }

    async fn tick(&mut self) {
        let now_ms = steady_ms();
        // A core that is long at a command has not passed on what it changed just before.
        self.server.oplog.call_readers();
        self.end_feeds(now_ms);
        self.heed_failover(now_ms);
        self.server.replication.count_good_replicas(&self.server.config);
        self.choose_messages();
        self.ping(now_ms);
        self.heed_backlog(now_ms);
        self.release_disk_if_full();
        self.keep_memory_small().await;
    }

    /// Who listens to a replica hears what is published here; in a cluster the bus tells it.
    fn choose_messages(&self) {
        let Server { oplog, persistence, is_cluster, .. } = &*self.server;
        // A failing AOF makes the server refuse writes, but messages would still fill its queue.
        let is_aof_full = persistence.refuses(Obstacle::Unwritten)
            && oplog.end().saturating_sub(persistence.aof.written()) > UNWRITTEN_BYTES_MAX;
        if is_aof_full && oplog.has_messages() {
            tracing::warn!("Not sending published messages to replicas until the AOF is writable");
        }
        oplog.carry_messages(!self.feeds.is_empty() && !is_cluster && !is_aof_full);
    }

    /// Ends links that are not worth going on with.
    fn end_feeds(&mut self, now_ms: u64) {
        let server = &self.server;
        let timeout_ms = server.config.repl_timeout.get() as u64 * 1000;
        let limit = server.config.client_output_buffer_limit.get(ClientClass::Replica);
        // Less than the backlog takes no memory of its own.
        let least = server.config.repl_backlog_size.get() as u64;
        let (end, (in_memory, _)) = (server.oplog.end(), server.oplog.sizes());
        let data_bytes = server.snapshot_size_estimate();
        self.feeds.retain_mut(|Fed { replica, task, behind_since_ms }| {
            if task.is_finished() {
                return false;
            }
            let is_online = replica.state() == ReplicaState::Online;
            let is_overdue = |since_ms: u64| now_ms.saturating_sub(since_ms) > timeout_ms;
            let is_silent = is_overdue(replica.acked_ms.load(Ordering::Relaxed));
            let write_started_ms = replica.write_started_ms.load(Ordering::Relaxed);
            let is_stalled = write_started_ms > 0 && is_overdue(write_started_ms);
            // Such a replica may apply backpressure for as long as the buffer limits allow.
            let sends_acks = is_online && replica.acknowledges;
            let retains_log = replica.retains_log.load(Ordering::Acquire);
            let behind = if retains_log { end.saturating_sub(replica.sent()) } else { 0 };
            // What lies on the disk burdens nobody.
            let burden = behind.min(in_memory);
            let is_over = |limit: u64| limit > 0 && burden > limit.max(least);
            match is_over(limit.soft) {
                true => _ = behind_since_ms.get_or_insert(now_ms),
                false => *behind_since_ms = None,
            }
            let is_late =
                behind_since_ms.is_some_and(|since| now_ms - since >= limit.soft_seconds * 1000);
            let is_hopeless = limit.hard > 0 && behind > data_bytes.max(limit.hard).max(least);
            let reason = if replica.info.killed.load(Ordering::Relaxed) {
                "it was to be closed"
            } else if is_over(limit.hard) || is_late || is_hopeless {
                server.stats[0].client_output_buffer_limit_disconnections.add(1);
                replica.is_hopeless.store(true, Ordering::Relaxed);
                "it is further behind than client-output-buffer-limit allows"
            } else if is_silent && (sends_acks || replica.is_loading.load(Ordering::Relaxed)) {
                "it has not answered for repl-timeout"
            } else if is_stalled && !sends_acks {
                "it has not read anything for repl-timeout"
            } else {
                return true;
            };
            replica.tell_end(reason);
            task.abort();
            false
        });
    }

    fn heed_failover(&self, now_ms: u64) {
        match self.server.successor(now_ms) {
            Successor::NotYet => {}
            Successor::Ready(place) => self.hand_over(place, true),
            Successor::Forced(place) => self.hand_over(place, false),
            Successor::TooLate => self.act(|core| {
                let why = "Replica never caught up before timeout";
                // Somebody else may have given it up.
                let _ = core.server.clone().abort_failover(&mut core.effects.log, why);
            }),
        }
    }

    fn hand_over(&self, place: (String, u16), is_synced: bool) {
        self.act(move |core| {
            core.server.clone().hand_over(&mut core.effects.log, place, is_synced);
        });
    }

    /// Has a core do something with every shard held, some time soon.
    fn act(&self, act: impl FnOnce(&mut Core) + Send + 'static) {
        let server = self.server.clone();
        tokio::spawn(async move { with_all_held(&server, act).await });
    }

    /// Has replicas hear something now and then.
    fn ping(&mut self, now_ms: u64) {
        let period_ms = self.server.config.repl_ping_replica_period.get() as u64 * 1000;
        let is_silent = self.server.replication.is_silent.load(Ordering::Relaxed)
            || self.server.pause.purpose().is_some();
        if !is_silent && now_ms.saturating_sub(self.pinged_ms) >= period_ms {
            self.pinged_ms = now_ms;
            self.say(&["PING"]);
        }
    }

    /// Forgets the backlog when no replica has come for long, and what lost ones lack.
    fn heed_backlog(&mut self, now_ms: u64) {
        let (server, replication) = (&self.server, &self.server.replication);
        let timeout_ms = server.config.repl_timeout.get() as u64 * 1000;
        let (end, (in_memory, _)) = (server.oplog.end(), server.oplog.sizes());
        // Beyond these sizes a full sync is cheaper, or a connected replica would be disconnected.
        let bytes_max = server.snapshot_size_estimate().max(SLACK_BYTES);
        let limit = server.config.client_output_buffer_limit.get(ClientClass::Replica).hard;
        replication.lost.lock().retain(|(lacking, since_ms)| {
            let is_recent = now_ms.saturating_sub(*since_ms) <= timeout_ms;
            let behind = end.saturating_sub(lacking.position());
            let is_over_limit = limit > 0 && behind.min(in_memory) > limit;
            is_recent && !lacking.is_cut_off() && behind <= bytes_max && !is_over_limit
        });
        if !self.feeds.is_empty() || replication.is_replica() {
            self.alone_ms = now_ms;
        }
        let ttl_ms = server.config.repl_backlog_ttl.get() as u64 * 1000;
        let is_alone = ttl_ms > 0 && now_ms.saturating_sub(self.alone_ms) > ttl_ms;
        if is_alone && replication.keeps_backlog() {
            self.alone_ms = now_ms;
            self.act(|core| core.server.clone().end_feeding(&mut core.effects.log));
        }
        server.trim_log();
    }

    /// Gives the space of spill files back before the AOF or a save runs out of it.
    fn release_disk_if_full(&self) {
        let server = &self.server;
        if server.oplog.sizes().1 > 0 && server.spill_area().must_release() {
            tracing::warn!("The disk is nearly full: discarding the spilled replication log");
            server.oplog.discard_spilled();
        }
        self.snapshots.release_disk_if_full();
    }

    /// Puts on the disk what slow replicas make pile up.
    async fn keep_memory_small(&mut self) {
        if let Some(spilling) = self.spilling.take_if(|spilling| spilling.is_finished()) {
            match spilling.await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    tracing::warn!("What replicas lack cannot be put on the disk: {error}");
                    self.spills_after_ms = steady_ms() + SPILL_RETRY_MS;
                }
                Err(error) => tracing::error!("{error}"),
            }
        }
        let memory_max = self.server.config.repl_backlog_size.get() as u64 + SLACK_BYTES;
        let may_spill = self.spilling.is_none() && steady_ms() >= self.spills_after_ms;
        if may_spill && self.server.oplog.sizes().0 > memory_max {
            let server = self.server.clone();
            self.spilling = Some(task::spawn_blocking(move || {
                // Spill files can be discarded, so the AOF must never have to read from one.
                let (end, aof) = (server.oplog.end(), &server.persistence.aof);
                let offset_max = if aof.is_on() { aof.written() } else { end };
                let area = server.spill_area();
                server.oplog.spill_and_account(memory_max, offset_max, &area, |free| {
                    server.accounting.count(free)
                })
            }));
        }
    }
}
