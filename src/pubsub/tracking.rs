//! Client-side caching: the clients that have tracking enabled, and the invalidation messages for
//! them.
//!
//! The keys that each client has read are recorded in the shards (`keyspace/changes/tracking.rs`).
//! As with channels, messages are posted while the registry is locked. Once a client is removed,
//! all its remaining messages are in its worker's mailbox. A message names only keys that the user
//! of the tracking client may read.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use smallvec::SmallVec;
use tsubame_acl::{Account, KeyFilter};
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
    pub user: Option<Arc<Account>>,
    /// The ID of the command that has enabled tracking.
    pub command: usize,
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

    /// Returns the same settings for another user.
    pub fn with_user(&self, user: Option<Arc<Account>>) -> Self {
        let (info, redirect) = (self.info.clone(), self.redirect.clone());
        Self { info, user, redirect, was_invalidated: true.into(), ..*self }
    }

    fn key_filter(&self) -> KeyFilter {
        KeyFilter::new(self.user.as_deref(), self.command)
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

/// Adds an invalidation of `key` for clients that have read it. One that may not read it now has to
/// invalidate its whole cache instead.
fn add_for_readers<'t>(
    batch: &mut PushBatch<'_>,
    key: &[u8],
    readers: impl Iterator<Item = &'t Arc<Tracker>>,
) {
    let mut restricted = Vec::new();
    let shown = readers.filter(|tracker| {
        let is_shown = tracker.key_filter().shows_name(key);
        restricted.extend((!is_shown).then_some(*tracker));
        is_shown
    });
    add_invalidation(batch, Some(&[key]), shown);
    add_invalidation(batch, None, restricted.into_iter());
}

/// A key for the clients in broadcast mode.
struct ChangedKey<'a> {
    name: &'a [u8],
    db: u16,
    writer_id: u64,
}

/// Returns the names of sorted keys. A message does not tell the databases apart.
fn distinct_names<'a: 'k, 'k>(keys: impl Iterator<Item = &'k ChangedKey<'a>>) -> Vec<&'a [u8]> {
    let mut names = Vec::from_iter(keys.map(|key| key.name));
    names.dedup();
    names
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
        let id = tracker.info.pin_as_recipient().client;
        tracker.redirect.iter().for_each(|target| _ = target.pin_as_recipient());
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

    /// Calls `change` while no invalidation is being posted.
    pub fn with_locked(&self, change: impl FnOnce()) {
        let _table = self.0.write();
        change();
    }

    /// Returns the number of distinct registered prefixes.
    pub fn prefix_count(&self) -> usize {
        self.0.read().prefixes.values().map(HashMap::len).sum()
    }

    /// Sends an invalidation to the clients that have read a changed key. Like the other
    /// invalidations of a write, it returns the result of [`PushBatch::post`].
    pub fn invalidate_for_readers(&self, stale: &Invalidation, mut batch: PushBatch<'_>) -> u64 {
        if stale.readers.is_empty() {
            return 0;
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
        add_for_readers(&mut batch, &stale.key, readers);
        batch.post()
    }

    /// Sends an invalidation to one client, whatever its mode.
    pub fn invalidate_for_client(&self, id: u64, key: &[u8], mut batch: PushBatch<'_>) {
        let table = self.0.read();
        add_for_readers(&mut batch, key, table.clients.get(&id).into_iter());
        batch.post();
    }

    /// Sends invalidations to the clients in broadcast mode. `changed` maps each changed key and
    /// its database to the ID of the client that wrote it last.
    pub fn broadcast_invalidations(
        &self,
        changed: &BTreeMap<(Box<[u8]>, u16), u64>,
        mut batch: PushBatch<'_>,
    ) -> u64 {
        let table = self.0.read();
        let mut by_prefix = BTreeMap::<&[u8], (&[u64], Vec<ChangedKey<'_>>)>::new();
        for ((name, db), writer_id) in changed {
            for (len, same_length) in table.prefixes.range(..=name.len()) {
                if let Some((prefix, subscribers)) = same_length.get_key_value(&name[..*len]) {
                    let (_, keys) = by_prefix.entry(prefix).or_insert((subscribers, Vec::new()));
                    keys.push(ChangedKey { name, db: *db, writer_id: *writer_id });
                }
            }
        }
        for (subscribers, keys) in by_prefix.into_values() {
            // The clients that get all names share one message.
            let mut others = Vec::new();
            let gets_all = |tracker: &&Arc<Tracker>| {
                let filter = tracker.key_filter();
                if !tracker.is_noloop && filter.shows_all() {
                    return true;
                }
                let gets = |key: &&ChangedKey<'_>| {
                    let is_loop = tracker.is_noloop && key.writer_id == tracker.info.id;
                    !is_loop && filter.shows(key.db, key.name)
                };
                let count = keys.iter().filter(gets).count();
                if (1..keys.len()).contains(&count) {
                    others.push((Arc::clone(tracker), distinct_names(keys.iter().filter(gets))));
                }
                count == keys.len()
            };
            let trackers = subscribers.iter().filter_map(|id| table.clients.get(id));
            let names = distinct_names(keys.iter());
            add_invalidation(&mut batch, Some(&names), trackers.filter(gets_all));
            for (tracker, names) in &others {
                add_invalidation(&mut batch, Some(names), std::iter::once(tracker));
            }
        }
        batch.post()
    }

    /// Tells a client in broadcast mode to invalidate its whole cache if its user may not read all
    /// keys. It may have cached keys of which it no longer hears.
    pub fn invalidate_if_restricted(&self, id: u64, mut batch: PushBatch<'_>) {
        let table = self.0.read();
        let tracker = table.clients.get(&id);
        let tracker = tracker.filter(|it| it.is_broadcast() && !it.key_filter().shows_all());
        add_invalidation(&mut batch, None, tracker.into_iter());
        batch.post();
    }

    /// Tells all tracking clients to invalidate their whole cache.
    pub fn invalidate_all(&self, mut batch: PushBatch<'_>) -> u64 {
        let table = self.0.read();
        add_invalidation(&mut batch, None, table.clients.values());
        batch.post()
    }
}
