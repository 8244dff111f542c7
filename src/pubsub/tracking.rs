//! Client-side caching: the clients that have tracking enabled, and the invalidation messages for
//! them.
//!
//! The keys that each client has read are recorded in the shards (`keyspace/changes/tracking.rs`).
//! As with channels, messages are posted while the registry is locked. Once a client is removed,
//! all its remaining messages are in its worker's mailbox.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use smallvec::SmallVec;
use tsubame_base::protocol::Reply;
use tsubame_base::sys::Buffer;
use tsubame_storage::keyspace::{Invalidation, TrackingState};

use super::PushBatch;
use crate::session::{ClientInfo, PushMessage};

/// The channel on which RESP2 subscribers receive invalidations.
const INVALIDATION_CHANNEL: &str = "__redis__:invalidate";

/// The keys for which a client receives invalidations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrackingMode {
    /// All keys that it has read. This is the default mode.
    Reads,
    /// Keys that it has read directly after `CLIENT CACHING YES`.
    OptIn,
    /// Keys that it has read, except directly after `CLIENT CACHING NO`.
    OptOut,
    /// All keys that start with one of its prefixes.
    Broadcast,
}

/// The tracking settings of one client.
#[derive(Debug)]
pub struct Tracker {
    pub info: Arc<ClientInfo>,
    pub mode: TrackingMode,
    /// `NOLOOP`: the client gets no invalidations for its own writes.
    pub is_noloop: bool,
    /// `REDIRECT`: the client that receives the invalidations instead.
    pub redirect: Option<Arc<ClientInfo>>,
    /// Set by every invalidation. A command that replies from a copy of its key clears it when it
    /// takes that copy.
    pub was_invalidated: AtomicBool,
}

impl Tracker {
    /// Returns `true` if the keys of the current read are tracked. `has_caching_flag` is set if
    /// `CLIENT CACHING` preceded the command.
    pub fn tracks_reads(&self, has_caching_flag: bool) -> bool {
        match self.mode {
            TrackingMode::Reads => true,
            TrackingMode::OptIn => has_caching_flag,
            TrackingMode::OptOut => !has_caching_flag,
            TrackingMode::Broadcast => false,
        }
    }

    pub fn is_broadcast(&self) -> bool {
        self.mode == TrackingMode::Broadcast
    }

    /// Returns the ID of the redirect target, or 0 if there is none.
    pub fn redirect_id(&self) -> u64 {
        self.redirect.as_ref().map_or(0, |target| target.id)
    }
}

/// The registry of clients that have tracking enabled.
#[derive(Debug, Default)]
pub struct Trackers(RwLock<TrackerTable>);

#[derive(Debug, Default)]
struct TrackerTable {
    clients: HashMap<u64, Arc<Tracker>>,
    /// Number of clients in broadcast mode.
    broadcast_count: usize,
    /// The IDs of the clients registered for each prefix. Grouped by prefix length, so that a key
    /// needs one lookup per length.
    prefixes: BTreeMap<usize, HashMap<Box<[u8]>, Vec<u64>>>,
}

impl TrackerTable {
    fn remove(&mut self, id: u64) {
        if let Some(tracker) = self.clients.remove(&id) {
            self.broadcast_count -= usize::from(tracker.is_broadcast());
            self.clients.shrink_if_sparse();
        }
    }

    fn remove_prefix(&mut self, id: u64, prefix: &[u8]) {
        let Some(same_length) = self.prefixes.get_mut(&prefix.len()) else { return };
        if let Some(subscribers) = same_length.get_mut(prefix) {
            subscribers.retain(|other| *other != id);
            subscribers.shrink_if_sparse();
            if subscribers.is_empty() {
                same_length.remove(prefix);
                same_length.shrink_if_sparse();
            }
        }
        if same_length.is_empty() {
            self.prefixes.remove(&prefix.len());
        }
    }

    /// Publishes the client counts to `totals`, which every write checks.
    fn publish_counts(&self, totals: &TrackingState) {
        totals.set_client_counts(self.clients.len(), self.broadcast_count);
    }
}

/// Writes an invalidation for `keys`, or for all keys if it is `None`.
fn write_invalidation(reply: &mut Reply<'_>, head: &[&str], keys: Option<&[&[u8]]>) {
    reply.push(head.len() + 1);
    head.iter().for_each(|part| reply.bulk_str(part));
    let Some(keys) = keys else { return reply.null() };
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.bulk(key));
}

/// Returns the message that tells a client that its redirect target is gone.
fn broken_redirect_message(target: u64) -> PushMessage {
    PushMessage::resp3_only(|reply| {
        reply.push(2);
        reply.bulk_str("tracking-redir-broken");
        reply.int(target as i64);
    })
}

/// Adds an invalidation for these clients, or their redirect targets, to `batch`. It covers `keys`,
/// or all keys if that is `None`.
fn add_invalidation<'t>(
    batch: &mut PushBatch<'_>,
    keys: Option<&[&[u8]]>,
    trackers: impl Iterator<Item = &'t Arc<Tracker>>,
) {
    let (mut direct, mut redirected) = (Clients::new(), Clients::new());
    for tracker in trackers {
        tracker.was_invalidated.store(true, Ordering::Relaxed);
        match &tracker.redirect {
            None if tracker.info.resp.load(Ordering::Relaxed) == 3 => {
                direct.push(tracker.info.clone());
            }
            None => {}
            Some(target) if target.is_closing() => {
                tracker.info.is_redirect_broken.store(true, Ordering::Relaxed);
                batch.add(std::slice::from_ref(&tracker.info), &broken_redirect_message(target.id));
            }
            Some(target) => redirected.push(target.clone()),
        }
    }
    let push = || PushMessage::resp3_only(|it| write_invalidation(it, &["invalidate"], keys));
    if !direct.is_empty() {
        add_for_each(batch, direct, &push());
    }
    if !redirected.is_empty() {
        let head = ["message", INVALIDATION_CHANNEL];
        let push = push().with_resp2_message(|it| write_invalidation(it, &head, keys));
        add_for_each(batch, redirected, &push);
    }
}

type Clients = SmallVec<[Arc<ClientInfo>; 4]>;

/// Adds a message for each element of `to`. The redirect target of several clients appears, and
/// gets the message, once for each of them.
fn add_for_each(batch: &mut PushBatch<'_>, mut to: Clients, push: &PushMessage) {
    to.sort_by_key(|info| info.conn());
    while !to.is_empty() {
        let mut duplicates = Clients::new();
        to.dedup_by(|a, b| {
            let is_same = a.id == b.id;
            duplicates.extend(is_same.then(|| a.clone()));
            is_same
        });
        batch.add(&to, push);
        to = duplicates;
    }
}

impl Trackers {
    /// Enables tracking for a client, or changes its settings. In broadcast mode, `prefixes` holds
    /// only the new prefixes.
    pub fn set(
        &self,
        tracker: Tracker,
        prefixes: &[&[u8]],
        totals: &TrackingState,
    ) -> Arc<Tracker> {
        let id = tracker.info.pin().client;
        tracker.redirect.iter().for_each(|target| _ = target.pin());
        let tracker = Arc::new(tracker);
        let mut table = self.0.write();
        table.remove(id);
        for prefix in prefixes {
            let same_length = table.prefixes.entry(prefix.len()).or_default();
            same_length.entry(Box::from(*prefix)).or_default().push(id);
        }
        table.broadcast_count += usize::from(tracker.is_broadcast());
        table.clients.insert(id, tracker.clone());
        table.publish_counts(totals);
        tracker
    }

    /// Disables tracking for a client. `prefixes` must hold all its prefixes.
    pub fn remove<'p>(
        &self,
        id: u64,
        prefixes: impl IntoIterator<Item = &'p [u8]>,
        totals: &TrackingState,
    ) {
        let mut table = self.0.write();
        table.remove(id);
        prefixes.into_iter().for_each(|prefix| table.remove_prefix(id, prefix));
        table.publish_counts(totals);
    }

    /// Publishes the client counts again. Called after the last tracked key is dropped, so that
    /// tracking can be switched off.
    pub fn publish_counts(&self, totals: &TrackingState) {
        self.0.write().publish_counts(totals);
    }

    pub fn get(&self, id: u64) -> Option<Arc<Tracker>> {
        self.0.read().clients.get(&id).cloned()
    }

    pub fn contains(&self, id: u64) -> bool {
        self.0.read().clients.contains_key(&id)
    }

    /// Returns the number of distinct registered prefixes.
    pub fn prefix_count(&self) -> usize {
        self.0.read().prefixes.values().map(HashMap::len).sum()
    }

    /// Sends an invalidation to the clients that have read a changed key.
    pub fn invalidate_for_readers(&self, stale: &Invalidation, mut batch: PushBatch<'_>) {
        if stale.readers.is_empty() {
            return;
        }
        let table = self.0.read();
        let should_notify = |tracker: &&Arc<Tracker>| {
            // A client that has switched to broadcast mode is notified through its prefixes
            // instead.
            let is_own = stale.writer_id == Some(tracker.info.id);
            let is_excluded = tracker.is_broadcast() || tracker.is_noloop && is_own;
            !is_excluded
        };
        let readers =
            stale.readers.iter().filter_map(|id| table.clients.get(id)).filter(should_notify);
        add_invalidation(&mut batch, Some(&[&stale.key]), readers);
        batch.post();
    }

    /// Sends an invalidation to one client, whatever its mode.
    pub fn invalidate_for_client(&self, id: u64, key: &[u8], mut batch: PushBatch<'_>) {
        let table = self.0.read();
        add_invalidation(&mut batch, Some(&[key]), table.clients.get(&id).into_iter());
        batch.post();
    }

    /// Sends invalidations to the clients in broadcast mode. `changed` maps each changed key to the
    /// ID of the client that wrote it last.
    pub fn broadcast_invalidations(
        &self,
        changed: &BTreeMap<Box<[u8]>, u64>,
        mut batch: PushBatch<'_>,
    ) {
        let table = self.0.read();
        let mut by_prefix = BTreeMap::<&[u8], (&[u64], Vec<(&[u8], u64)>)>::new();
        for (key, writer_id) in changed {
            for (len, same_length) in table.prefixes.range(..=key.len()) {
                if let Some((prefix, subscribers)) = same_length.get_key_value(&key[..*len]) {
                    let (_, keys) = by_prefix.entry(prefix).or_insert((subscribers, Vec::new()));
                    keys.push((key, *writer_id));
                }
            }
        }
        for (subscribers, keys) in by_prefix.into_values() {
            let trackers = subscribers.iter().filter_map(|id| table.clients.get(id));
            let is_loop = |tracker: &Tracker| {
                tracker.is_noloop && keys.iter().any(|(_, writer_id)| *writer_id == tracker.info.id)
            };
            let names: Vec<&[u8]> = keys.iter().map(|(key, _)| *key).collect();
            let others = trackers.clone().filter(|tracker| !is_loop(tracker));
            add_invalidation(&mut batch, Some(&names), others);
            for tracker in trackers.filter(|tracker| is_loop(tracker)) {
                let changed_by_others =
                    keys.iter().filter(|(_, writer_id)| *writer_id != tracker.info.id);
                let names: Vec<&[u8]> = changed_by_others.map(|(key, _)| *key).collect();
                if !names.is_empty() {
                    add_invalidation(&mut batch, Some(&names), std::iter::once(tracker));
                }
            }
        }
        batch.post();
    }

    /// Tells all tracking clients to invalidate their whole cache.
    pub fn invalidate_all(&self, mut batch: PushBatch<'_>) {
        let table = self.0.read();
        add_invalidation(&mut batch, None, table.clients.values());
        batch.post();
    }
}
