//! Moves single nodes of long lists, streams and time series to the SSD tier. See
//! `docs/internals/tiered-nodes.md`.

use std::any::Any;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tsubame_base::sys::temporary::counted_balance;
use tsubame_types::node_tiering::{NodePosition, NodeRecord, NodeScan, TieredNodes};

use super::demotion::{DemotionScan, TOO_LARGE_TICKET};
use super::write_batch::{NodeRun, WriteBatch};
use crate::key::Key;
use crate::keyspace::bulk::retained::Measurement;
use crate::keyspace::layout::databases::Databases;
use crate::keyspace::layout::shard_data::ShardData;
use crate::object::entry::SIZE_SAMPLES;
use crate::object::entry::{Entry, Residency};
use crate::object::obj::Obj;
use crate::object::value::Placeholder;
use crate::tier::{AgeLimits, Tier};

/// A smaller node would free little more than its handle takes.
const NODE_BYTES_MIN: usize = 512;

/// The nodes that one step of the scan visits.
const STEP_NODES: usize = 128;

/// The indexes of a list may have moved by this much during a write.
const SHIFT_NODES_MAX: usize = 32;

/// The hand waits this long for a value that a command is using.
const WAIT_MAX: Duration = Duration::from_millis(50);

/// With `tiered-storage-demote-all`, a value with this many nodes moves by nodes.
const TEST_NODES_MIN: usize = 3;

/// A time series with fewer nodes moves as a whole, and one with more moves by nodes. As a whole
/// value, it is read and compressed again for each new sample.
const AGED_NODES: RangeInclusive<usize> = 6..=128;

/// Within [`AGED_NODES`], a series moves by nodes unless that leaves more than 1/N of its memory.
const UNMOVABLE_DIVISOR: usize = 4;

/// One step of a scan over the nodes of a value.
struct NodeStep<'a> {
    tier: &'a Tier,
    /// Receives the nodes that need a write. `None` if none must be written.
    batch: Option<&'a mut WriteBatch>,
    unloads: Unloads,
    /// Whether the nodes at the ends stay resident.
    keeps_ends: bool,
    /// `None` if the step ignores the ages of nodes.
    age_limits: Option<AgeLimits>,
    remaining_nodes: usize,
    first_written: Option<NodePosition>,
    eligible_bytes: u64,
    demoted_bytes: u64,
}

/// The written nodes that a step frees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unloads {
    /// The idle ones. The others are marked as idle.
    ByClock,
    Idle,
    All,
}

impl<'a> NodeStep<'a> {
    fn new(
        tier: &'a Tier,
        batch: Option<&'a mut WriteBatch>,
        unloads: Unloads,
        nodes: usize,
    ) -> Self {
        let (eligible_bytes, demoted_bytes) = (0, 0);
        Self {
            tier,
            batch,
            unloads,
            keeps_ends: !tier.demotes_all(),
            age_limits: None,
            remaining_nodes: nodes,
            first_written: None,
            eligible_bytes,
            demoted_bytes,
        }
    }
}

impl NodeScan for NodeStep<'_> {
    fn should_visit(&mut self) -> bool {
        let has_room = self.batch.as_ref().is_none_or(|batch| batch.bytes() < WriteBatch::BYTES);
        let has_budget = self.remaining_nodes > 0;
        self.remaining_nodes -= usize::from(has_budget);
        has_room && has_budget
    }

    fn visit_age(&mut self, newest_ms: u64, record: Option<&Arc<dyn NodeRecord>>) -> bool {
        let Some(limits) = self.age_limits else { return true };
        if let Some(record) = record.filter(|_| newest_ms < limits.archive_before_ms) {
            self.tier.archive.enqueue(record);
        }
        newest_ms < limits.device_before_ms
    }

    fn write(
        &mut self,
        position: NodePosition,
        is_at_end: bool,
        heap_bytes: usize,
        encode: &dyn Fn(&mut Vec<u8>),
    ) -> Option<Arc<dyn NodeRecord>> {
        let (batch, bytes_max) = (self.batch.as_mut()?, self.tier.value_bytes_max());
        if heap_bytes > bytes_max || heap_bytes < NODE_BYTES_MIN && !self.tier.demotes_all() {
            return None;
        }
        if is_at_end && self.keeps_ends {
            self.eligible_bytes += heap_bytes as u64;
            return None;
        }
        let handle = batch.add_node(encode, bytes_max)?;
        batch.saved_bytes += heap_bytes as u64;
        self.first_written.get_or_insert(position);
        self.eligible_bytes += heap_bytes as u64;
        self.demoted_bytes += heap_bytes as u64;
        Some(handle)
    }

    fn skip_unwritten(&mut self, heap_bytes: usize) {
        // The end of the write may not free the node, so the scan must not count as exhausted.
        self.eligible_bytes += heap_bytes as u64;
    }

    fn unload(&mut self, heap_bytes: usize, is_idle: &mut bool) -> bool {
        let should_unload = *is_idle || self.unloads == Unloads::All;
        *is_idle |= self.unloads == Unloads::ByClock;
        self.eligible_bytes += heap_bytes as u64;
        self.demoted_bytes += if should_unload { heap_bytes as u64 } else { 0 };
        should_unload
    }
}

/// The values of a bucket whose nodes the hand has yet to visit.
#[derive(Debug, Default)]
pub(crate) struct LongValueQueue {
    /// The current one is last.
    values: Vec<LongValue>,
    /// When the current value was first found in use.
    waiting_since: Option<Instant>,
}

#[derive(Debug)]
struct LongValue {
    db: u16,
    key: Box<[u8]>,
    next: NodePosition,
    /// The key has not been accessed for a whole revolution.
    is_idle: bool,
}

impl LongValueQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    pub(crate) fn push(&mut self, db: u16, key: Box<[u8]>, is_idle: bool) {
        self.values.push(LongValue { db, key, next: 0, is_idle });
    }

    /// Visits some nodes of the current value. `is_locked` tests the hash of a key.
    pub(crate) fn step(
        &mut self,
        dbs: Option<&mut Databases>,
        is_locked: impl Fn(u64) -> bool,
        scan: &mut DemotionScan<'_>,
    ) {
        let Some(value) = self.values.pop() else { return };
        let (key, waiting_since) = (Key::new(&value.key), self.waiting_since.take());
        let Some(mut entry) = dbs.and_then(|dbs| dbs.get_mut(value.db).find_to_move(&key)) else {
            return;
        };
        let is_long =
            if scan.is_by_age { moves_by_age(&entry) } else { moves_by_nodes(&entry, scan.tier) };
        let (measurement, balance) = (Measurement::start(&entry), counted_balance());
        let nodes = movable_nodes(&mut entry).filter(|_| is_long);
        let next = if let Some(nodes) = nodes {
            scan.visit_nodes(&value, nodes)
        } else if !scan.is_by_age && is_locked(key.hash) && (is_long || may_be_offloaded(&entry)) {
            // One value can hold most of the memory, and each read of a cold node offloads it.
            let since = waiting_since.unwrap_or_else(Instant::now);
            scan.is_waiting = since.elapsed() < WAIT_MAX;
            scan.has_skipped |= !scan.is_waiting;
            self.waiting_since = scan.is_waiting.then_some(since);
            scan.is_waiting.then_some(value.next)
        } else {
            None
        };
        if let Some(measurement) = measurement {
            measurement.finish(&entry, counted_balance() - balance);
        }
        self.values.extend(next.map(|next| LongValue { next, ..value }));
    }
}

impl DemotionScan<'_> {
    /// Visits the next nodes of a value. Returns where to continue, if anywhere.
    fn visit_nodes(
        &mut self,
        value: &LongValue,
        nodes: &mut dyn TieredNodes,
    ) -> Option<NodePosition> {
        let unloads = if self.is_forced { Unloads::All } else { Unloads::ByClock };
        let mut step = NodeStep::new(self.tier, self.batch.as_deref_mut(), unloads, STEP_NODES);
        step.keeps_ends &= !value.is_idle && !self.is_forced;
        step.age_limits = nodes.has_ages().then(|| {
            let limits = self.tier.age_limits();
            if self.is_by_age { limits } else { AgeLimits { device_before_ms: u64::MAX, ..limits } }
        });
        let next = nodes.scan(value.next, &mut step);
        self.eligible_bytes += step.eligible_bytes;
        self.demoted_bytes += step.demoted_bytes;
        if let (Some(batch), Some(first)) = (step.batch, step.first_written) {
            batch.node_runs.push(NodeRun { key: value.key.clone(), first });
        }
        next
    }
}

impl ShardData {
    /// Frees the nodes of a run that are written and still idle. The scan finds any that this
    /// misses, for example after a `RENAME`.
    pub fn unload_nodes(&mut self, tier: &Tier, key: &Key<'_>, run: &NodeRun) {
        let has_stored_nodes = |entry: &Entry| entry.obj().is_some_and(Obj::has_stored_nodes);
        self.update_entry(key, has_stored_nodes, |entry| {
            let mut step =
                NodeStep::new(tier, None, Unloads::Idle, STEP_NODES + 2 * SHIFT_NODES_MAX);
            let from = run.first.saturating_sub(SHIFT_NODES_MAX as NodePosition);
            movable_nodes(entry).and_then(|nodes| nodes.scan(from, &mut step));
        });
    }
}

/// Writes and frees the nodes from `from` on, whether they are idle or not. `write` must block
/// until it has called [`WriteBatch::finish_nodes`], and returns `false` to stop. Returns the
/// position from which to continue after more nodes have been appended.
pub fn demote_nodes(
    tier: &Tier,
    nodes: &mut dyn TieredNodes,
    mut from: NodePosition,
    mut write: impl FnMut(WriteBatch) -> bool,
) -> NodePosition {
    loop {
        let mut batch = WriteBatch::default();
        let mut step = NodeStep::new(tier, Some(&mut batch), Unloads::All, usize::MAX);
        let (next, first_written) = (nodes.scan(from, &mut step), step.first_written);
        let Some(first_written) = first_written else { return from };
        let visited = usize::MAX - step.remaining_nodes;
        let should_continue = write(batch);
        nodes.scan(from, &mut NodeStep::new(tier, None, Unloads::All, visited));
        match next {
            Some(next) if should_continue => from = next,
            _ => return first_written,
        }
    }
}

/// Frees the loaded copies of all written nodes. Unlike a write, this is safe during a transaction.
pub(crate) fn unload_all_nodes(tier: &Tier, entry: &mut Entry) {
    if let Some(nodes) = entry.obj_mut_unchanged().and_then(Obj::tiered_nodes_mut) {
        nodes.scan(0, &mut NodeStep::new(tier, None, Unloads::All, usize::MAX));
    }
}

/// Returns `true` if a resident value is demoted by nodes rather than as a whole.
pub(crate) fn moves_by_nodes(entry: &Entry, tier: &Tier) -> bool {
    let Some((obj, nodes)) = entry.obj().and_then(|obj| Some((obj, obj.tiered_nodes()?))) else {
        return false;
    };
    match entry.residency() {
        Residency::Clean(_) | Residency::Cold(_) => false,
        Residency::Writing(TOO_LARGE_TICKET) => true,
        Residency::Dirty | Residency::Writing(_) => {
            nodes.has_ages() && is_worth_moving_by_chunks(obj, nodes)
                || nodes.has_stored_nodes()
                || obj.heap_bytes(SIZE_SAMPLES) > tier.value_bytes_max()
                || tier.demotes_all() && nodes.node_count() >= TEST_NODES_MIN
        }
    }
}

/// The open chunk of a time series and its small chunks leave memory only with the whole value.
fn is_worth_moving_by_chunks(obj: &Obj, nodes: &dyn TieredNodes) -> bool {
    if !AGED_NODES.contains(&nodes.node_count()) {
        return nodes.node_count() > *AGED_NODES.end();
    }
    let heap_bytes = obj.heap_bytes(0);
    nodes.movable_bytes(NODE_BYTES_MIN) >= heap_bytes - heap_bytes / UNMOVABLE_DIVISOR
}

/// Returns `true` if the nodes of a resident value move when they are old. A value that has or is
/// about to get a record as a whole does not need any for its nodes.
pub(crate) fn moves_by_age(entry: &Entry) -> bool {
    entry.obj().and_then(Obj::tiered_nodes).is_some_and(|it| it.has_ages() && it.node_count() > 1)
        && matches!(entry.residency(), Residency::Dirty | Residency::Writing(TOO_LARGE_TICKET))
}

/// Returns `true` if the entry of a locked key may be the placeholder of a value with nodes that an
/// offloaded command has taken.
pub(crate) fn may_be_offloaded(entry: &Entry) -> bool {
    match entry.obj() {
        Some(obj @ (Obj::List(_) | Obj::Stream(_))) => obj.element_count() == 0,
        Some(Obj::Extension(value)) => (&**value as &dyn Any).is::<Placeholder>(),
        _ => false,
    }
}

/// Returns the nodes of a value, unless a rollback may need them.
pub(crate) fn movable_nodes(entry: &mut Entry) -> Option<&mut dyn TieredNodes> {
    entry.obj_mut_unchanged().filter(|obj| !obj.has_undo_log())?.tiered_nodes_mut()
}
