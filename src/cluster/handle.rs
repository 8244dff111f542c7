//! The cluster as the rest of the process holds it.
//!
//! The state machine is behind a mutex that is held for the length of a call and never across
//! input or output, by the bus as by commands, so neither makes the other wait for long. What a
//! command causes is queued here; the bus wakes and does it. Routing takes no lock at all.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use parking_lot::{Mutex, MutexGuard};
use quanta::Clock as Ticks;
use tokio::sync::Notify;

use super::SlotSet;
use super::nodes_conf::NodesFile;
use super::settings::Millis;
use super::slot_map::SlotMap;
use super::state::{CROWD_BYTES, Cluster, Output};
use crate::shard::SlotMarks;

/// See the module.
pub struct ClusterHandle {
    shared: Mutex<Shared>,
    map: ArcSwap<SlotMap>,
    /// Taken before `shared` where both are.
    file: Mutex<Saved>,
    /// Slots that were lost, whose keys are still here.
    leftovers: Arc<SlotMarks>,
    wake: Notify,
    stopping: AtomicBool,
    /// `cluster-config-save-behavior sync`: the process exits if `nodes.conf` cannot be written.
    exits_on_save_error: AtomicBool,
    /// Some node takes published messages too slowly.
    is_crowded: AtomicBool,
    /// The tick of [`Ticks`] from which on this node takes no writes.
    writable_until: AtomicU64,
    ticks: Ticks,
    clock: fn() -> Clocks,
}

/// How a thread gives orders: see [`ClusterHandle::with_several`].
#[derive(Debug, Clone, Copy)]
enum Orders {
    Single,
    /// Whether `nodes.conf` is to be written because of those so far, and synced or not.
    Several(Option<bool>),
}

thread_local! {
    static ORDERS: Cell<Orders> = const { Cell::new(Orders::Single) };
}

/// What time it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Clocks {
    /// By a clock that nobody sets.
    pub steady: Millis,
    pub wall: Millis,
}

struct Shared {
    cluster: Cluster,
    /// Not yet done by the bus.
    outputs: VecDeque<Output>,
    /// Counts the states that were to be saved.
    save_serial: u64,
    /// This node's slots after the last change of the state.
    owned_slots: SlotSet,
    /// The serial of the last state in which this node gained slots, until that state is synced.
    unsynced_claim: Option<u64>,
}

/// The file, and which states are in it.
struct Saved {
    file: NodesFile,
    written: u64,
    synced: u64,
}

impl Saved {
    fn holds(&self, serial: u64, fsync: bool) -> bool {
        serial <= if fsync { self.synced } else { self.written }
    }
}

impl ClusterHandle {
    pub fn new(cluster: Cluster, file: NodesFile, clock: fn() -> Clocks) -> ClusterHandle {
        ClusterHandle {
            map: ArcSwap::from_pointee(SlotMap::of(&cluster)),
            shared: Mutex::new(Shared {
                owned_slots: cluster.myself().slots.clone(),
                unsynced_claim: None,
                cluster,
                outputs: VecDeque::new(),
                save_serial: 0,
            }),
            file: Mutex::new(Saved { file, written: 0, synced: 0 }),
            leftovers: Arc::default(),
            wake: Notify::new(),
            stopping: AtomicBool::new(false),
            exits_on_save_error: AtomicBool::new(false),
            is_crowded: AtomicBool::new(false),
            writable_until: AtomicU64::new(0),
            ticks: Ticks::new(),
            clock,
        }
    }

    /// Who serves what, as of now.
    pub fn map(&self) -> Guard<Arc<SlotMap>> {
        self.map.load()
    }

    /// Whether this node may take writes at a tick of the processor's clock ([`Ticks::raw`]): not if it has not heard from
    /// a majority for a node timeout, be it that the bus itself stands still.
    #[inline]
    pub fn is_writable(&self, tick: u64) -> bool {
        tick < self.writable_until.load(Ordering::Relaxed)
    }

    /// Whether who publishes has to wait. The bus says when that is over.
    #[inline]
    pub fn is_crowded(&self) -> bool {
        self.is_crowded.load(Ordering::Relaxed)
    }

    /// Some of what waited on a link has gone.
    pub(super) fn note_room(&self, left: usize) {
        if left < CROWD_BYTES / 2 && self.is_crowded() {
            self.wake.notify_one();
        }
    }

    /// Looks whether there is room again for what clients publish. `true`: they can go on.
    pub(super) fn end_crowd(&self) -> bool {
        let is_over = self.is_crowded() && !self.shared.lock().cluster.is_crowded();
        if is_over {
            self.is_crowded.store(false, Ordering::Relaxed);
        }
        is_over
    }

    /// Tells the other nodes of a message; `here` tells those who listen to this one. As one, so that all hear of
    /// messages in the same order.
    pub fn publish<R>(
        &self,
        sharded: bool,
        channel: &[u8],
        message: &[u8],
        here: impl FnOnce() -> R,
    ) -> R {
        self.with(|cluster, _| {
            cluster.publish(sharded, channel, message);
            if cluster.is_crowded() {
                self.is_crowded.store(true, Ordering::Relaxed);
            }
            here()
        })
    }

    fn note_contact(&self, until: Option<Millis>, now: Millis) {
        let until = until.map_or(u64::MAX, |until| {
            let nanos = until.saturating_sub(now) * 1_000_000;
            let nanos_per_tick = self.ticks.delta_as_nanos(0, 1 << 32) as f64 / (1u64 << 32) as f64;
            self.ticks.raw() + (nanos as f64 / nanos_per_tick) as u64
        });
        self.writable_until.store(until, Ordering::Relaxed);
    }

    /// Looks at the state, or gives it an order; `now` is passed on. What an order changes is
    /// published for routing and saved before this returns, and the bus is told to do the rest.
    pub fn with<R>(&self, call: impl FnOnce(&mut Cluster, Millis) -> R) -> R {
        let (result, save) = self.call(call);
        match ORDERS.get() {
            Orders::Single => self.end_order(save),
            Orders::Several(so_far) => ORDERS.set(Orders::Several(so_far.max(save))),
        }
        result
    }

    /// Does something that gives several orders from this thread. They are saved once, before this returns.
    /// The caller must hold every shard, because new slots are published before they are saved.
    pub fn with_several<R>(&self, act: impl FnOnce() -> R) -> R {
        ORDERS.set(Orders::Several(None));
        let result = act();
        if let Orders::Several(save) = ORDERS.replace(Orders::Single) {
            self.sync_claims(&mut self.shared.lock());
            self.end_order(save);
        }
        result
    }

    fn end_order(&self, save: Option<bool>) {
        // An error is met again, and dealt with, by the bus, whose turn it then still is.
        if let Some(fsync) = save
            && self.save_or_exit(fsync)
        {
            self.strike_out_saves();
        }
        if !self.shared.lock().outputs.is_empty() {
            self.wake.notify_one();
        }
    }

    /// Tells the state of something that has happened. Saving and all else is left to the bus, so this waits
    /// for no disk, unless this node gains slots (see [`Self::sync_claims`]).
    pub fn note<R>(&self, call: impl FnOnce(&mut Cluster, Millis) -> R) -> R {
        let (result, _) = self.call(call);
        if !self.shared.lock().outputs.is_empty() {
            self.wake.notify_one();
        }
        result
    }

    /// The bus is not woken to save what is saved. Until here it would have been, before it sent
    /// anything that the state promised.
    fn strike_out_saves(&self) {
        let saved = self.file.lock();
        let mut shared = self.shared.lock();
        let serial = shared.save_serial;
        shared.outputs.retain(|output| match output {
            Output::Save { fsync } => !saved.holds(serial, *fsync),
            _ => true,
        });
    }

    /// As [`Self::with`], for the bus itself: what is to be done comes back.
    pub(super) fn with_outputs(&self, call: impl FnOnce(&mut Cluster, Millis)) -> VecDeque<Output> {
        self.call(call);
        let mut shared = self.shared.lock();
        self.note_contact(shared.cluster.writable_until(), (self.clock)().steady);
        std::mem::take(&mut shared.outputs)
    }

    /// With the result comes whether `nodes.conf` is to be written, and synced or not.
    fn call<R>(&self, call: impl FnOnce(&mut Cluster, Millis) -> R) -> (R, Option<bool>) {
        let mut shared = self.shared.lock();
        let Clocks { steady: now, wall } = (self.clock)();
        let Shared { cluster, outputs, save_serial, owned_slots, unsynced_claim } = &mut *shared;
        cluster.set_wall_clock(now, wall);
        let result = call(cluster, now);
        let fresh = cluster.flush(now);
        let save = fresh.iter().find_map(|output| match output {
            Output::Save { fsync } => Some(*fsync),
            _ => None,
        });
        *save_serial += u64::from(save.is_some());
        for output in &fresh {
            if let Output::SlotsLost(slots) = output {
                slots.iter().for_each(|slot| self.leftovers.insert(slot));
            }
        }
        outputs.extend(fresh);
        if self.map.load().version != cluster.version() {
            let slots = &cluster.myself().slots;
            if !slots.without(owned_slots).is_empty() {
                *save_serial += 1;
                *unsynced_claim = Some(*save_serial);
            }
            owned_slots.clone_from(slots);
            if matches!(ORDERS.get(), Orders::Single) {
                self.sync_claims(&mut shared);
            }
            let cluster = &shared.cluster;
            self.map.store(Arc::new(SlotMap::of(cluster)));
            if cluster.myself().is_replica() {
                self.forget_returned();
            }
        }
        (result, save)
    }

    /// Syncs `nodes.conf` if this node has gained slots. This must precede their publication for
    /// routing: a node that restarts without a slot discards the writes that it acknowledged for it.
    fn sync_claims(&self, shared: &mut MutexGuard<'_, Shared>) {
        while let Some(serial) = shared.unsynced_claim {
            MutexGuard::unlocked(shared, || self.save_or_exit(true));
            shared.unsynced_claim.take_if(|latest| *latest == serial);
        }
    }

    /// Saves pending changes. Returns `false` if that fails and the configuration tolerates it.
    fn save_or_exit(&self, fsync: bool) -> bool {
        let Err(error) = self.save_pending(fsync) else { return true };
        if self.exits_on_save_error.load(Ordering::Relaxed) {
            tracing::error!("Fatal: can't update cluster config file: {error}");
            std::process::exit(1);
        }
        false
    }

    /// Applies `cluster-config-save-behavior`.
    pub fn set_exit_on_save_error(&self, exits: bool) {
        self.exits_on_save_error.store(exits, Ordering::Relaxed);
    }

    /// Writes `nodes.conf` as the state is now.
    pub fn save(&self, fsync: bool) -> io::Result<()> {
        self.save_unless(fsync, |_, _| false)
    }

    /// The same, unless it holds everything that was to be saved.
    pub(super) fn save_pending(&self, fsync: bool) -> io::Result<()> {
        self.save_unless(fsync, |saved, serial| saved.holds(serial, fsync))
    }

    fn save_unless(
        &self,
        fsync: bool,
        is_saved: impl FnOnce(&Saved, u64) -> bool,
    ) -> io::Result<()> {
        // In this order the text that is written last is the newest.
        let mut saved = self.file.lock();
        let (text, serial) = {
            let shared = self.shared.lock();
            if is_saved(&saved, shared.save_serial) {
                return Ok(());
            }
            (shared.cluster.nodes_conf().to_text(), shared.save_serial)
        };
        saved.file.save(&text, fsync)?;
        saved.written = serial;
        if fsync {
            saved.synced = serial;
        }
        Ok(())
    }

    /// Whether the keys of a slot are left from before this node lost it. Who asks holds the slot's shard, and
    /// drops them: true but once for each time that the slot was lost.
    pub fn take_leftover(&self, slot: u16) -> bool {
        self.leftovers.remove(slot)
    }

    /// Keys of these slots are here and belong to nobody.
    pub fn add_leftovers(&self, slots: &SlotSet) {
        slots.iter().for_each(|slot| self.leftovers.insert(slot));
    }

    /// The same set, for whoever shows keys.
    pub fn leftovers(&self) -> Arc<SlotMarks> {
        self.leftovers.clone()
    }

    /// A replica does not drop them itself. Whatever slot its shard serves or is taking over was emptied before it came
    /// back.
    fn forget_returned(&self) {
        let map = self.map.load();
        let has_returned = |slot: &u16| map.is_of_my_shard(*slot) || map.is_open(*slot);
        self.leftovers.iter().filter(has_returned).for_each(|slot| {
            self.leftovers.remove(slot);
        });
    }

    /// This node begins to lead: which slots hold keys that its shard has lost, and that the former primary did not get
    /// round to drop.
    pub fn inherited_leftovers(&self) -> SlotSet {
        self.forget_returned();
        self.leftovers.iter().collect()
    }

    /// Asks the bus to end.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        self.wake.notify_one();
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    pub(super) async fn woken(&self) {
        self.wake.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::super::settings::ClusterSettings;
    use super::super::state::SetSlot;
    use super::*;

    fn handle_in(folder: &std::path::Path) -> ClusterHandle {
        std::fs::create_dir_all(folder).unwrap();
        let (file, conf) = NodesFile::open(&folder.join("nodes.conf")).unwrap();
        assert_eq!(conf, None);
        let settings = Arc::new(ClusterSettings::default());
        ClusterHandle::new(Cluster::new(settings, 7, 1), file, || Clocks { steady: 1, wall: 1 })
    }

    /// What is left for the bus of an order that changes `nodes.conf` and nothing that others see.
    fn left_of_an_order(handle: &ClusterHandle) -> Vec<Output> {
        handle.with(|cluster, _| cluster.take_slots([5])).unwrap();
        handle.with_outputs(|_, _| {});
        handle.with(|cluster, _| cluster.set_slot(5, SetSlot::Stable, 0)).unwrap();
        handle.shared.lock().outputs.drain(..).collect()
    }

    #[test]
    fn the_bus_is_not_woken_for_what_an_order_has_saved() {
        let folder = std::env::temp_dir().join(format!("handle-saved-{}", std::process::id()));
        let handle = handle_in(&folder);
        let left = left_of_an_order(&handle);
        assert!(left.is_empty(), "{left:?}");
        let text = std::fs::read_to_string(folder.join("nodes.conf")).unwrap();
        assert_eq!(text, handle.shared.lock().cluster.nodes_conf().to_text());
        std::fs::remove_dir_all(folder).unwrap();
    }

    /// As `redis-cli --cluster fix` gives them, four for each of thousands of slots.
    #[test]
    fn orders_that_are_given_together_are_saved_once() {
        let folder = std::env::temp_dir().join(format!("handle-several-{}", std::process::id()));
        let handle = handle_in(&folder);
        let saved = || std::fs::read_to_string(folder.join("nodes.conf")).unwrap_or_default();
        let before = saved();
        handle.with_several(|| {
            for slot in 5..8 {
                handle.with(|cluster, _| cluster.take_slots([slot])).unwrap();
            }
            assert_eq!(saved(), before);
        });
        assert_eq!(saved(), handle.shared.lock().cluster.nodes_conf().to_text());
        handle.with(|cluster, _| cluster.take_slots([8])).unwrap();
        assert_eq!(saved(), handle.shared.lock().cluster.nodes_conf().to_text());
        std::fs::remove_dir_all(folder).unwrap();
    }

    #[test]
    fn what_an_order_could_not_save_is_left_to_the_bus() {
        let folder = std::env::temp_dir().join(format!("handle-unsaved-{}", std::process::id()));
        let handle = handle_in(&folder);
        std::fs::remove_dir_all(&folder).unwrap();
        let left = left_of_an_order(&handle);
        assert!(matches!(left[..], [Output::Save { .. }]), "{left:?}");
        assert!(handle.save_pending(false).is_err());
    }
}
