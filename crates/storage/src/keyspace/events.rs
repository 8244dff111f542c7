//! Events that are published on commit: keyspace notifications, messages from transactions and
//! scripts, `MONITOR` output and cache invalidations.

use std::sync::Arc;

/// The class of a keyspace event. Each class is one letter of `notify-keyspace-events`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotifyClass(pub u32);

impl NotifyClass {
    /// For a change without an event. No configuration enables it.
    pub const NONE: Self = Self(0);
    /// `K`: publish to `__keyspace@<db>__:<key>`.
    pub const KEYSPACE: Self = Self(1 << 0);
    /// `E`: publish to `__keyevent@<db>__:<event>`.
    pub const KEYEVENT: Self = Self(1 << 1);
    pub const GENERIC: Self = Self(1 << 2);
    pub const STRING: Self = Self(1 << 3);
    pub const LIST: Self = Self(1 << 4);
    pub const SET: Self = Self(1 << 5);
    pub const HASH: Self = Self(1 << 6);
    pub const ZSET: Self = Self(1 << 7);
    pub const EXPIRED: Self = Self(1 << 8);
    pub const EVICTED: Self = Self(1 << 9);
    pub const STREAM: Self = Self(1 << 10);
    pub const KEY_MISS: Self = Self(1 << 11);
    pub const MODULE: Self = Self(1 << 13);
    pub const NEW: Self = Self(1 << 14);
    pub const ARRAY: Self = Self(1 << 24);
    /// `o`: a command has replaced a whole value.
    pub const OVERWRITTEN: Self = Self(1 << 25);
    /// `c`: the new value has another type.
    pub const TYPE_CHANGED: Self = Self(1 << 26);
    /// `S`: publish subkeys to `__subkeyspace@<db>__:<key>`.
    pub const SUBKEYSPACE: Self = Self(1 << 27);
    /// `T`: publish subkeys to `__subkeyevent@<db>__:<event>`.
    pub const SUBKEYEVENT: Self = Self(1 << 28);
    /// `I`: publish to `__subkeyspaceitem@<db>__:<key>\n<subkey>` for each subkey.
    pub const SUBKEYSPACE_ITEM: Self = Self(1 << 29);
    /// `V`: publish subkeys to `__subkeyspaceevent@<db>__:<event>|<key>`.
    pub const SUBKEYSPACE_EVENT: Self = Self(1 << 30);
    pub(super) const ANY_SUBKEY_CHANNEL: Self = Self(0xF << 27);
}

/// The fields or members that an event concerns. It stays empty unless subkey notifications were
/// enabled when [`Keyspace::subkeys`](super::Keyspace::subkeys) created it.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Subkeys(pub(super) Option<Vec<Box<[u8]>>>);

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
    pub key: Box<[u8]>,
    /// IDs of the clients that have read the key.
    pub readers: Box<[u64]>,
    /// ID of the client that changed the key, or 0 for a change by the server, such as expiry.
    /// `None` if the key is unchanged and was evicted from the tracking table.
    pub writer_id: Option<u64>,
}
