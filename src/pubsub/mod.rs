//! Pub/Sub: channels, patterns and shard channels, and their subscribers.
//!
//! The process has one registry behind a reader-writer lock. Publishing reads it and subscribing
//! writes it. A message is encoded once, and posted once per worker, however many of that worker's
//! connections receive it.
//!
//! # Ordering
//! A message is posted to all mailboxes atomically, so all subscribers see any two messages in the
//! same order. It is posted while the registry is locked. Once a client has unsubscribed, all its
//! remaining messages are therefore already in its worker's mailbox.

mod monitors;
mod push_batch;
mod read_mostly;
mod tracking;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use self::read_mostly::ReadMostly;
use crate::session::{ClientInfo, ConnId, PushMessage};
use tsubame_base::glob;
use tsubame_base::sys::Buffer;

pub use monitors::Monitors;
pub use push_batch::{PushBatch, defer_wakeups, wake_deferred};
pub use tracking::{Tracker, Trackers, TrackingMode};

/// The subscribers of each channel or pattern, sorted by worker and slot.
type SubscriberMap = HashMap<Box<[u8]>, Vec<Arc<ClientInfo>>>;

/// The registry of all subscriptions.
#[derive(Debug)]
pub struct PubSub {
    /// Indexed by [`ChannelKind`].
    maps: ReadMostly<[SubscriberMap; 3]>,
    /// Number of subscriptions of all kinds. While it is 0, publishers skip the lock.
    subscription_count: AtomicUsize,
    was_used: AtomicBool,
    has_script_published: AtomicBool,
}

/// The three kinds of subscription. Each has its own namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChannelKind {
    Channel,
    Pattern,
    Shard,
}

impl PubSub {
    pub fn new(workers: usize) -> Self {
        Self {
            maps: ReadMostly::new(workers),
            subscription_count: AtomicUsize::new(0),
            was_used: AtomicBool::new(false),
            has_script_published: AtomicBool::new(false),
        }
    }

    /// Subscribes a client to `name`. It must not be subscribed to it already.
    pub fn add(&self, kind: ChannelKind, name: &[u8], client: &Arc<ClientInfo>) {
        let conn = client.pin_as_recipient();
        self.maps.write(|maps| {
            let subscribers = maps[kind as usize].entry(name.into()).or_default();
            let at = subscribers.partition_point(|other| other.conn() < conn);
            subscribers.insert(at, client.clone());
            self.subscription_count.fetch_add(1, Ordering::Relaxed);
            self.was_used.store(true, Ordering::Relaxed);
        });
    }

    /// Returns `true` if any client has ever subscribed.
    #[inline]
    pub fn was_used(&self) -> bool {
        self.was_used.load(Ordering::Relaxed)
    }

    /// Returns `true` if no client has a subscription.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.subscription_count.load(Ordering::Relaxed) == 0
    }

    /// Records that a script has published a message.
    pub fn record_script_publish(&self) {
        self.has_script_published.store(true, Ordering::Relaxed);
    }

    /// Returns `true` if a script has ever published a message.
    #[inline]
    pub fn has_script_published(&self) -> bool {
        self.has_script_published.load(Ordering::Relaxed)
    }

    /// Unsubscribes a client. When this returns, all earlier messages are in its worker's mailbox.
    pub fn remove(&self, kind: ChannelKind, name: &[u8], conn: ConnId) {
        self.maps.write(|maps| {
            let names = &mut maps[kind as usize];
            let Some(subscribers) = names.get_mut(name) else { return };
            let at = subscribers.binary_search_by_key(&conn, |other| other.conn());
            if let Ok(at) = at {
                subscribers.remove(at);
                subscribers.shrink_if_sparse();
                self.subscription_count.fetch_sub(1, Ordering::Relaxed);
            }
            if subscribers.is_empty() {
                names.remove(name);
                names.shrink_if_sparse();
            }
        });
    }

    /// Calls `change` while no message is being published.
    pub fn with_locked(&self, change: impl FnOnce(LockedSubscribers<'_>)) {
        self.maps.write(|maps| change(LockedSubscribers(maps)));
    }

    /// Publishes a message to all local subscribers. Returns the number of receivers.
    pub fn publish(
        &self,
        is_sharded: bool,
        channel: &[u8],
        payload: &[u8],
        mut batch: PushBatch<'_>,
    ) -> usize {
        if self.is_empty() {
            return 0;
        }
        let kind: &[u8] = if is_sharded { b"smessage" } else { b"message" };
        self.maps.read_local(|maps| {
            let receivers = visit_receivers(maps, is_sharded, channel, |pattern, to| {
                let message = match pattern {
                    None => PushMessage::of_strings(&[kind, channel, payload]),
                    Some(it) => PushMessage::of_strings(&[&b"pmessage"[..], it, channel, payload]),
                };
                batch.add(to, &message);
            });
            batch.post();
            receivers
        })
    }

    /// Returns the number of receivers that a message on `channel` would have.
    pub fn receivers(&self, is_sharded: bool, channel: &[u8]) -> usize {
        if self.is_empty() {
            return 0;
        }
        self.maps.read_local(|maps| visit_receivers(maps, is_sharded, channel, |_, _| {}))
    }

    /// Returns the names that have subscribers and match `pattern`, for `PUBSUB CHANNELS` and
    /// `SHARDCHANNELS`.
    pub fn names(&self, kind: ChannelKind, pattern: Option<&[u8]>) -> Vec<Box<[u8]>> {
        let names = &self.maps.read()[kind as usize];
        let matches = |name: &[u8]| pattern.is_none_or(|p| glob::matches(p, name));
        names.keys().filter(|name| matches(name)).cloned().collect()
    }

    /// Returns the number of subscribers of `name`, for `PUBSUB NUMSUB` and `SHARDNUMSUB`.
    pub fn subscriber_count(&self, kind: ChannelKind, name: &[u8]) -> usize {
        self.maps.read()[kind as usize].get(name).map_or(0, Vec::len)
    }

    /// Returns the number of names that have subscribers.
    pub fn count(&self, kind: ChannelKind) -> usize {
        self.maps.read()[kind as usize].len()
    }

    /// Returns the clients that have a subscription that `is_permitted` rejects. A client can
    /// appear more than once.
    pub fn unauthorized_subscribers(
        &self,
        is_permitted: impl Fn(&ClientInfo, ChannelKind, &[u8]) -> bool,
    ) -> Vec<Arc<ClientInfo>> {
        let mut found = Vec::new();
        for kind in [ChannelKind::Channel, ChannelKind::Pattern, ChannelKind::Shard] {
            for (name, subscribers) in self.maps.read()[kind as usize].iter() {
                found
                    .extend(subscribers.iter().filter(|it| !is_permitted(it, kind, name)).cloned());
            }
        }
        found
    }

    /// Returns the shard channels that match `is_removed`, each with its subscribers.
    pub fn shard_subscribers(&self, is_removed: impl Fn(&[u8]) -> bool) -> SubscriberMap {
        let names = &self.maps.read()[ChannelKind::Shard as usize];
        names.iter().filter(|(n, _)| is_removed(n)).map(|(n, to)| (n.clone(), to.clone())).collect()
    }
}

/// The registry, while its write lock is held.
pub struct LockedSubscribers<'a>(&'a mut [SubscriberMap; 3]);

impl LockedSubscribers<'_> {
    /// Keeps the subscribers of `name` in order when the address of one changes. It must change
    /// before the lock is released.
    pub fn reorder(&mut self, kind: ChannelKind, name: &[u8], from: ConnId, to: ConnId) {
        let subscribers = self.0[kind as usize].get_mut(name).expect("the client is subscribed");
        let client = subscribers.remove(subscribers.partition_point(|other| other.conn() < from));
        subscribers.insert(subscribers.partition_point(|other| other.conn() < to), client);
    }
}

/// Calls `visit` with the subscribers of `channel`, and then with each matching pattern and its
/// subscribers. Returns the number of all of them.
fn visit_receivers(
    [channels, patterns, shard_channels]: &[SubscriberMap; 3],
    is_sharded: bool,
    channel: &[u8],
    mut visit: impl FnMut(Option<&[u8]>, &[Arc<ClientInfo>]),
) -> usize {
    let names = if is_sharded { shard_channels } else { channels };
    let mut receivers = 0;
    if let Some(to) = names.get(channel) {
        receivers += to.len();
        visit(None, to);
    }
    if is_sharded {
        return receivers;
    }
    for (pattern, to) in patterns {
        if glob::matches(pattern, channel) {
            receivers += to.len();
            visit(Some(pattern), to);
        }
    }
    receivers
}
