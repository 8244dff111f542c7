//! Hash commands.
//!
//! All of them treat an expired field as missing, except that HLEN counts it until it has been
//! deleted.

mod expire;
mod getex;
mod import;
mod incr;
mod random;
mod read;
mod scan;
mod setex;
mod ttl;
mod write;

use tsubame_storage::keyspace::{FromConfig, Key, KeyEvent, NotifyClass, Subkeys};
use tsubame_types::hash::{Hash, HashLimits};

pub(super) use self::read::bulk_or_null;
use super::element_ttl::{Collection, ElementChanges, notify_changes};
use super::{CommandError, CommandSpec, Cx};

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

type FieldChanges = ElementChanges<Hash>;

impl Collection for Hash {
    const CLASS: NotifyClass = NotifyClass::HASH;
    const KEYWORD: &str = "FIELDS";
    const IS_IN_VALKEY: bool = true;
    const DELETE_COMMAND: &str = "HDEL";
    const EXPIRE_COMMAND: &str = "HPEXPIREAT";
    const DELETE_EVENT: KeyEvent = KeyEvent::Hdel;
    const EXPIRE_EVENT: KeyEvent = KeyEvent::Hexpire;
    const EXPIRED_EVENT: KeyEvent = KeyEvent::Hexpired;
    const PERSIST_EVENT: KeyEvent = KeyEvent::Hpersist;

    fn error(text: &'static str) -> CommandError {
        CommandError::err(text)
    }

    fn record_expiry(cx: &mut Cx<'_>, key: &Key<'_>, at: u64) {
        cx.ks.record_field_expiry(key, at);
    }

    #[inline]
    fn is_empty(&self) -> bool {
        Self::is_empty(self)
    }

    #[inline]
    fn is_volatile(&self) -> bool {
        Self::is_volatile(self)
    }

    fn expiry(&self, name: &[u8], now_ms: u64) -> Option<Option<u64>> {
        self.get_with_expiry(name, now_ms).map(|(_, expiry)| expiry)
    }

    fn set_expiry(&mut self, name: &[u8], at: Option<u64>, now_ms: u64) -> Option<Option<u64>> {
        Self::set_expiry(self, name, at, now_ms)
    }

    fn remove(&mut self, name: &[u8], now_ms: u64) {
        Self::remove(self, name, now_ms);
    }
}

/// Returns the subkeys of an event that concerns all of these fields.
#[inline]
fn subkeys_of<'a>(
    cx: &Cx<'_>,
    key: &Key<'_>,
    names: impl IntoIterator<Item = &'a [u8]>,
) -> Subkeys {
    let mut subkeys = cx.ks.subkeys(key, NotifyClass::HASH);
    if subkeys != Subkeys::default() {
        names.into_iter().for_each(|name| subkeys.push(name));
    }
    subkeys
}
