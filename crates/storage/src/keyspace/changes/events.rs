//! Events that are published on commit: keyspace notifications, messages from transactions and
//! scripts, `MONITOR` output and cache invalidations.

use std::sync::Arc;

/// The fields or members that an event concerns. It stays empty unless subkey notifications or a
/// change feed needed it when [`Keyspace::subkeys`](crate::keyspace::Keyspace::subkeys) created it.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Subkeys(pub(crate) Option<Vec<Box<[u8]>>>);

impl Subkeys {
    #[inline]
    pub fn push(&mut self, name: &[u8]) {
        if let Some(names) = &mut self.0 {
            names.push(name.into());
        }
    }

    pub fn names(&self) -> &[Box<[u8]>] {
        self.0.as_deref().unwrap_or_default()
    }
}

/// An event that is queued under the latches and published on commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A keyspace notification.
    Key { name: &'static str, db: u16, key: Box<[u8]>, subkeys: Subkeys },
    /// A message from `PUBLISH` or `SPUBLISH`.
    Message { is_sharded: bool, channel: Box<[u8]>, payload: Box<[u8]> },
    /// A formatted command for `MONITOR` clients.
    Monitor(Arc<[u8]>),
    /// Invalidates one key in client-side caches.
    Invalidate(Invalidation),
    /// The reply to the tracking client `reader` may be older than the key.
    StaleReply { key: Box<[u8]>, reader: u64 },
    /// Invalidates all keys in client-side caches.
    InvalidateAll,
}

/// A key invalidation for clients that have tracking enabled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invalidation {
    /// The database in which the key has changed. Without a `writer_id`, it has no meaning.
    pub db: u16,
    pub key: Box<[u8]>,
    /// IDs of the clients that have read the key.
    pub readers: Box<[u64]>,
    /// ID of the client that changed the key, or 0 for a change by the server, such as expiry.
    /// `None` if the key is unchanged and was removed from the tracking table.
    pub writer_id: Option<u64>,
}
