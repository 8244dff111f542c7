//! Whole slots that change their node at one moment, as Valkey 9 has it; either end may be one.
//!
//! Who gives them connects to who takes them, and sends first the keys as commands, then from the log what has changed
//! them since. When the other has caught up, writes are held back until all know who serves the slots now: so nobody ever
//! sees a slot in part, and no change is lost. Who takes them applies it like a log, and clients are sent elsewhere until
//! the end. Replicas of who takes them are told of the beginning and the end, so that one that takes over knows what its
//! keys are worth.

mod export;
mod filter;
mod import;
mod redis;
mod replicas;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

pub use self::redis::RedisImport;
use crate::acl::Account;
use crate::cluster::slot_map::SlotMap;
use crate::cluster::{NodeId, SlotSet};
use crate::dispatch::Work;
use crate::net::Socket;
use crate::oplog::Record;
use crate::server::Server;
use crate::session::{ClientInfo, Message};
use crate::sys::unix_ms;

const NO_THREAD: &str = "There is no thread for it";

/// The error for an import that overlaps a running one.
pub const DUPLICATE_IMPORT: &str =
    "Slot is already being imported on the target by a different migration";

/// First and last slots.
pub type Ranges = Vec<(u16, u16)>;

/// How far a move is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    // Where the slots go.
    AwaitsAck,
    TakesSnapshot,
    AwaitsPause,
    AsksForSlots,
    CleansUp,
    /// They come to our primary.
    OnPrimary,
    // Where they come from.
    Connects,
    Greets,
    SendsSnapshot,
    SendsLog,
    /// The other end wants writes to be held back, and there is too much left to send.
    CatchesUp,
    Holds,
    Granted,
    // Over.
    Done,
    Cancelled,
    Failed,
}

impl Stage {
    /// As CLUSTER GETSLOTMIGRATIONS calls it.
    pub fn name(self) -> &'static str {
        match self {
            Self::AwaitsAck => "waiting-for-ack",
            Self::TakesSnapshot => "receiving-snapshot",
            Self::AwaitsPause => "waiting-for-paused",
            Self::AsksForSlots => "failover-requested",
            Self::CleansUp => "cleaning-up",
            Self::OnPrimary => "occurring-on-primary",
            Self::Connects => "connecting",
            Self::Greets => "reading-establish-response",
            Self::SendsSnapshot => "snapshotting",
            Self::SendsLog => "replicating",
            Self::CatchesUp => "waiting-to-pause",
            Self::Holds => "failover-paused",
            Self::Granted => "failover-granted",
            Self::Done => "success",
            Self::Cancelled => "cancelled",
            Self::Failed => "failed",
        }
    }

    /// As the log tells of the end.
    fn logged(self) -> &'static str {
        match self {
            Self::Done => "SUCCESS",
            Self::Cancelled => "CANCELED",
            _ => "FAILED",
        }
    }

    /// The inverse of [`Self::logged`].
    pub fn from_logged(state: &[u8]) -> Self {
        let is_named = |stage: &Self| stage.logged().as_bytes().eq_ignore_ascii_case(state);
        [Self::Done, Self::Cancelled].into_iter().find(is_named).unwrap_or(Self::Failed)
    }

    fn is_over(self) -> bool {
        matches!(self, Self::Done | Self::Cancelled | Self::Failed)
    }
}

/// What changes while slots move.
#[derive(Debug, Clone)]
pub struct Progress {
    pub stage: Stage,
    /// Unix seconds.
    pub changed_s: u64,
    pub acked_s: u64,
    pub message: String,
    /// Up to which offset the log was looked at, and bytes of it that the other end has yet to take.
    read_to: u64,
    unsent_bytes: u64,
}

impl Progress {
    /// How much the other end lacks of a log that ends at an offset.
    pub fn left_bytes(&self, log_end: u64) -> u64 {
        match self.stage {
            Stage::SendsLog | Stage::CatchesUp | Stage::Holds => {
                log_end.saturating_sub(self.read_to) + self.unsent_bytes
            }
            _ => 0,
        }
    }
}

/// Slots on their way, or that were.
#[derive(Debug)]
pub struct SlotMove {
    pub name: NodeId,
    /// They come here.
    pub is_import: bool,
    /// Our primary takes them, not this server.
    pub is_followed: bool,
    pub ranges: Ranges,
    pub source: NodeId,
    pub target: NodeId,
    pub began_s: u64,
    progress: Mutex<Progress>,
    cancelled: Notify,
    /// FLUSHALL or FLUSHDB has taken keys that had come.
    is_flushed: AtomicBool,
}

impl SlotMove {
    pub fn new(
        name: NodeId,
        is_import: bool,
        ranges: Ranges,
        (source, target): (NodeId, NodeId),
    ) -> Self {
        let now_s = unix_ms() / 1000;
        let stage = if is_import { Stage::AwaitsAck } else { Stage::Connects };
        let progress = Progress {
            stage,
            changed_s: now_s,
            acked_s: now_s,
            message: String::new(),
            read_to: 0,
            unsent_bytes: 0,
        };
        let (progress, cancelled) = (Mutex::new(progress), Notify::new());
        let is_followed = false;
        Self {
            name,
            is_import,
            is_followed,
            ranges,
            source,
            target,
            began_s: now_s,
            progress,
            cancelled,
            is_flushed: AtomicBool::new(false),
        }
    }

    /// Slots that come to our primary.
    pub fn followed(name: NodeId, ranges: Ranges, ends: (NodeId, NodeId)) -> Self {
        let this = Self::new(name, true, ranges, ends);
        this.progress.lock().stage = Stage::OnPrimary;
        Self { is_followed: true, ..this }
    }

    pub fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    pub fn slots(&self) -> impl Iterator<Item = u16> + '_ {
        self.ranges.iter().flat_map(|(first, last)| *first..=*last)
    }

    fn enter(&self, stage: Stage) {
        let mut progress = self.progress.lock();
        tracing::info!("Slot migration {}: {}", self.name, stage.name());
        (progress.stage, progress.changed_s) = (stage, unix_ms() / 1000);
    }

    fn end(&self, stage: Stage, message: String) {
        self.progress.lock().message = message;
        self.enter(stage);
    }

    fn note_ack(&self) {
        self.progress.lock().acked_s = unix_ms() / 1000;
    }
}

/// All moves of this node, the last first.
#[derive(Debug, Default)]
pub struct SlotMoves {
    moves: Mutex<VecDeque<Arc<SlotMove>>>,
    pub sent_bytes: AtomicU64,
    pub received_bytes: AtomicU64,
    /// Bytes that all exports buffer for their targets.
    pub buffered_bytes: AtomicU64,
}

impl SlotMoves {
    /// All that are on their way, and as many of the others as are still known with `len_max`.
    pub fn list(&self, len_max: usize) -> Vec<Arc<SlotMove>> {
        let mut moves = self.moves.lock();
        forget(&mut moves, len_max);
        moves.iter().cloned().collect()
    }

    /// Whether any slots are on their way here, or away.
    pub fn are_any_moving(&self, is_import: bool) -> bool {
        let moves = self.moves.lock();
        moves.iter().any(|it| it.is_import == is_import && !it.progress.lock().stage.is_over())
    }

    /// Whether a slot is on its way here, or away. What is left of an attempt that has failed does not count: whoever
    /// begins anew drops it.
    pub fn is_moving(&self, slot: u16, is_import: bool) -> bool {
        let moves = self.moves.lock();
        let is_open = |stage: Stage| !stage.is_over() && stage != Stage::CleansUp;
        let mut open = moves.iter().filter(|other| is_open(other.progress.lock().stage));
        open.any(|other| other.is_import == is_import && other.slots().any(|at| at == slot))
    }

    /// Whether a slot is on its way away. One that has gone, and may be back, is not, though who gave it has yet to notice.
    pub fn is_leaving(&self, slot: u16, has_gone: impl Fn(u16) -> bool) -> bool {
        let moves = self.moves.lock();
        let leaves = |one: &Arc<SlotMove>| {
            let stage = one.progress.lock().stage;
            !(one.is_import || stage.is_over() || stage == Stage::Granted && has_gone(slot))
        };
        moves.iter().any(|one| leaves(one) && one.slots().any(|at| at == slot))
    }

    /// Whether slots are about to be served elsewhere, which only their new owner can still prevent.
    pub fn has_granted(&self) -> bool {
        self.moves.lock().iter().any(|other| other.progress.lock().stage == Stage::Granted)
    }

    /// Keys are about to be removed, whatever slot they are of: what has come of others is not whole any more.
    pub fn note_flush(&self) {
        self.note_flush_of(|_| true);
    }

    /// The keys of some slots are about to be deleted. Imports of these slots must fail.
    pub fn note_flush_of(&self, is_flushed: impl Fn(u16) -> bool) {
        let moves = self.moves.lock();
        for one in moves.iter().filter(|one| one.is_import && one.slots().any(&is_flushed)) {
            one.is_flushed.store(true, Ordering::Relaxed);
        }
    }

    /// Slots that are on their way here, or to our primary.
    pub fn arriving(&self) -> Vec<Arc<SlotMove>> {
        let is_open = |one: &&Arc<SlotMove>| one.is_import && !one.progress.lock().stage.is_over();
        self.moves.lock().iter().filter(is_open).cloned().collect()
    }

    /// Our primary has ended a move. Answers it.
    pub fn end_followed(
        &self,
        name: &NodeId,
        stage: Stage,
        message: &[u8],
    ) -> Option<Arc<SlotMove>> {
        let moves = self.moves.lock();
        let ended = moves.iter().find(|one| one.is_followed && one.name == *name)?.clone();
        ended.end(stage, String::from_utf8_lossy(message).into_owned());
        Some(ended)
    }

    /// Ends the followed imports that no primary runs any more, after a promotion or a restart, and
    /// logs their end for the replicas. Returns the slots of those that failed. An import whose
    /// slots this shard owns has succeeded, and its keys must stay.
    pub fn abandon(&self, log: &mut Record, map: &SlotMap) -> Vec<SlotSet> {
        let is_followed = |one: &Arc<SlotMove>| one.progress().stage == Stage::OnPrimary;
        let end = |one: Arc<SlotMove>| {
            let missing: SlotSet = one.slots().filter(|slot| !map.is_of_my_shard(*slot)).collect();
            let (stage, message) = match missing.is_empty() {
                true => (Stage::Done, ""),
                false => (Stage::Failed, "A failover occurred during slot import"),
            };
            one.end(stage, message.to_owned());
            log_end(log, &one.name, stage, message);
            missing
        };
        self.arriving().into_iter().filter(is_followed).map(end).collect()
    }

    fn add(&self, new: Arc<SlotMove>, len_max: usize) {
        let mut moves = self.moves.lock();
        moves.push_front(new);
        forget(&mut moves, len_max);
    }

    /// Registers an import. Returns `false` if another import of one of its slots is running.
    fn try_add_import(&self, new: Arc<SlotMove>, len_max: usize) -> bool {
        let slots: SlotSet = new.slots().collect();
        let conflicts = |other: &Arc<SlotMove>| {
            let stage = other.progress.lock().stage;
            let is_running = other.is_import && !stage.is_over() && stage != Stage::CleansUp;
            is_running && other.slots().any(|slot| slots.contains(slot))
        };
        let mut moves = self.moves.lock();
        if moves.iter().any(conflicts) {
            return false;
        }
        moves.push_front(new);
        forget(&mut moves, len_max);
        true
    }

    /// Cancels all exports whose slots have not been granted to the target yet. Returns `false` if
    /// no export is running.
    pub fn cancel(&self) -> bool {
        let is_any_running = self.are_any_moving(false);
        let moves = self.moves.lock();
        let is_cancellable = |stage: Stage| !stage.is_over() && stage != Stage::Granted;
        let open =
            moves.iter().filter(|one| !one.is_import && is_cancellable(one.progress().stage));
        let cancel = |other: &Arc<SlotMove>| {
            other.cancelled.notify_one();
            other.end(Stage::Cancelled, String::new());
        };
        open.for_each(cancel);
        is_any_running
    }
}

/// The oldest that are over go, down to so many.
fn forget(moves: &mut VecDeque<Arc<SlotMove>>, len_max: usize) {
    while moves.len() > len_max
        && let Some(at) = moves.iter().rposition(|old| old.progress.lock().stage.is_over())
    {
        moves.remove(at);
    }
}

impl Server {
    /// How many moves CLUSTER GETSLOTMIGRATIONS tells of, if no more are on their way.
    pub fn slot_moves_max(&self) -> usize {
        let len_max = self.config.cluster_slot_migration_log_max_len.get();
        usize::try_from(len_max).unwrap_or(0)
    }

    /// Whether the imports that a snapshot or a log reports are tracked.
    pub fn follows_imports(&self) -> bool {
        self.replication.is_replica() || self.persistence.is_starting()
    }

    /// Begins to give slots away.
    pub fn give_slots(&self, new: SlotMove) {
        let new = Arc::new(new);
        self.note_slot_move(new.clone());
        // Only a core can say who outlives this call.
        let work = Work::new(move |core| {
            let server: &Arc<Server> = &core.server;
            if !server.migration.spawn(export::run(server.clone(), new.clone())) {
                new.end(Stage::Failed, NO_THREAD.to_owned());
            }
            Ok(())
        });
        self.post(0, Message::Work(work));
    }

    /// Has nobody see the keys of slots that are on their way here, and all see those of others.
    pub fn hide_arriving_slots(&self) {
        // The lock is held across `set`, so that an older list cannot overwrite a newer one.
        let moves = self.migration.slots.moves.lock();
        let open = moves.iter().filter(|one| one.is_import && !one.progress.lock().stage.is_over());
        self.store.arriving.set(open.flat_map(|one| one.slots()));
    }

    /// Takes slots from who is connected here.
    pub fn take_slots(
        self: &Arc<Self>,
        new: Arc<SlotMove>,
        socket: Socket,
        info: Arc<ClientInfo>,
        user: Option<Arc<Account>>,
    ) {
        // Another import may have been registered since the ESTABLISH command was checked.
        if !self.migration.slots.try_add_import(new.clone(), self.slot_moves_max()) {
            self.clients.remove(&info);
            self.migration.spawn(import::reject_duplicate(socket));
            return;
        }
        self.hide_arriving_slots();
        if !self.migration.spawn(import::run(self.clone(), new.clone(), socket, info, user)) {
            new.end(Stage::Failed, NO_THREAD.to_owned());
            self.hide_arriving_slots();
        }
    }

    /// This server has taken all data from its primary, to which these slots are on their way, and no others.
    pub fn follow_slot_moves(&self, told: Vec<(NodeId, Ranges)>) {
        let Some(cluster) = &self.cluster else { return };
        let map = cluster.map();
        let moves = &self.migration.slots;
        // What they have come to is in the log that was not read.
        moves.moves.lock().retain(|one| {
            let is_open = one.progress.lock().stage == Stage::OnPrimary;
            !is_open && told.iter().all(|(name, _)| one.name != *name)
        });
        for (name, ranges) in told {
            let owner = ranges.first().and_then(|(first, _)| map.owner(*first));
            let ends = (owner.copied().unwrap_or(name), *map.my_id());
            self.note_slot_move(Arc::new(SlotMove::followed(name, ranges, ends)));
        }
        self.hide_arriving_slots();
    }

    /// A move that begins here, or one that our primary tells of.
    pub fn note_slot_move(&self, new: Arc<SlotMove>) {
        let is_import = new.is_import;
        self.migration.slots.add(new, self.slot_moves_max());
        if is_import {
            self.hide_arriving_slots();
        }
    }
}

/// Has the log tell replicas what came of slots that were on their way here.
fn log_end(log: &mut Record, name: &NodeId, stage: Stage, message: &str) {
    if log.is_on {
        log.compose(0, |words| {
            let words = words.word("CLUSTER").word("SYNCSLOTS").word("FINISH");
            let words = words.word("STATE").word(stage.logged());
            words.word("NAME").word(name.as_str()).word("MESSAGE").word(message)
        });
    }
}

/// `CLUSTER SYNCSLOTS word`, which both ends send.
fn signal(word: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let words = [b"CLUSTER", &b"SYNCSLOTS"[..], word.as_bytes()];
    crate::oplog::write_command(&mut out, words.into_iter());
    out
}

impl SlotMoves {
    fn note_sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}
