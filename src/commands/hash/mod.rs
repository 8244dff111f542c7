//! Hash commands.
//!
//! All of them treat an expired field as missing, except that HLEN counts it until it has been
//! deleted.

mod expire;
mod fields;
mod getex;
mod import;
mod incr;
mod random;
mod read;
mod scan;
mod setex;
mod ttl;
mod write;

use tsubame_storage::keyspace::{FromConfig, Key, NotifyClass, Subkeys};
use tsubame_types::hash::{Hash, HashLimits};

pub(super) use self::read::bulk_or_null;
use super::{CommandSpec, Cx};

pub(super) static COMMANDS: &[&[&CommandSpec]] = &[
    expire::COMMANDS,
    getex::COMMANDS,
    import::COMMANDS,
    incr::COMMANDS,
    random::COMMANDS,
    read::COMMANDS,
    scan::COMMANDS,
    setex::COMMANDS,
    ttl::COMMANDS,
    write::COMMANDS,
];

/// Returns the configured size limits of the listpack encoding.
fn limits(cx: &Cx<'_>) -> HashLimits {
    HashLimits::from_config(&cx.server.config)
}

/// A summary of a command's changes to one hash.
#[derive(Debug, Clone, Copy, Default)]
struct FieldChanges {
    /// Whether the command overwrote expired fields, which requires an `hexpired` event.
    has_expired: bool,
    count: usize,
    is_empty: bool,
    /// Whether the hash had fields with an expiry before the command.
    was_volatile: bool,
    is_volatile: bool,
}

impl FieldChanges {
    /// Records the state of the hash before the changes.
    fn start(hash: &Hash) -> Self {
        Self { was_volatile: hash.volatile_len() > 0, ..Self::default() }
    }

    /// Records the state of the hash after the changes.
    fn finish(&mut self, hash: &Hash) {
        self.is_empty = hash.is_empty();
        self.is_volatile = hash.volatile_len() > 0;
    }
}

/// Returns the subkeys of an event that concerns all of these fields.
#[inline]
fn subkeys_of<'a>(cx: &Cx<'_>, names: impl IntoIterator<Item = &'a [u8]>) -> Subkeys {
    let mut subkeys = cx.ks.subkeys();
    if subkeys != Subkeys::default() {
        names.into_iter().for_each(|name| subkeys.push(name));
    }
    subkeys
}

/// Runs the write hook and emits the events for a change. Deletes the key if the hash is empty.
fn notify_changes(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    (event, subkeys): (&'static str, Subkeys),
    changes: FieldChanges,
) {
    if changes.has_expired {
        cx.ks.notify(NotifyClass::HASH, "hexpired", key);
    }
    if changes.was_volatile && !changes.is_volatile {
        cx.ks.clear_field_expiry(key);
    }
    cx.ks.elements_removed(key, NotifyClass::HASH, event, changes.count, changes.is_empty);
    cx.ks.attach_subkeys(key, event, subkeys);
}
