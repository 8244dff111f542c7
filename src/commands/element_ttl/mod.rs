//! The TTL commands of hash fields and set members, which are both called *elements* here. Each
//! type declares its own commands, and implements [`Collection`] for the handlers.

mod expire;
pub(crate) mod syntax;
mod ttl;

use std::marker::PhantomData;

use tsubame_base::Identity;
use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, Key, KeyEvent, NotifyClass, ObjType, Subkeys, Typed};

pub(crate) use self::expire::{expire, expireat, pexpire, pexpireat};
pub(crate) use self::ttl::{expiretime, persist, pexpiretime, pttl, ttl};
use super::{CommandError, Cx};
use crate::persistence::format::check_element_ttl;

/// A value whose elements can have expiry times.
pub(crate) trait Collection: Typed + Default {
    const CLASS: NotifyClass;
    /// The argument that precedes the number of elements.
    const KEYWORD: &str;
    /// Whether Valkey has these commands too.
    const IS_IN_VALKEY: bool;
    const DELETE_COMMAND: &str;
    /// The command that takes a Unix time in milliseconds.
    const EXPIRE_COMMAND: &str;
    const DELETE_EVENT: KeyEvent;
    const EXPIRE_EVENT: KeyEvent;
    const EXPIRED_EVENT: KeyEvent;
    const PERSIST_EVENT: KeyEvent;

    /// Returns the server whose behavior applies.
    fn identity(cx: &Cx<'_>) -> Identity {
        if Self::IS_IN_VALKEY { cx.identity() } else { Identity::Redis }
    }

    /// Returns the error that has this text for a hash.
    fn error(text: &'static str) -> CommandError;

    /// Checks that a command may give elements an expiry time.
    fn check_support(cx: &Cx<'_>) -> Result<(), CommandError> {
        check_element_ttl(cx, if Self::IS_HASH { ObjType::Hash } else { ObjType::Set })
    }

    /// Runs before a command looks up the key to change the named elements.
    fn prepare_write(_cx: &mut Cx<'_>, _key: &Key<'_>, _names: &Args<'_>) {}

    /// Records that a command has given an element this expiry time.
    fn record_expiry(cx: &mut Cx<'_>, key: &Key<'_>, at: u64);

    fn is_empty(&self) -> bool;

    /// Returns `true` if an element has an expiry time.
    fn is_volatile(&self) -> bool;

    /// Returns the expiry time of an element, or `None` if the element is missing or has expired.
    fn expiry(&self, name: &[u8], now_ms: u64) -> Option<Option<u64>>;

    /// Like [`Collection::expiry`], and then replaces the time if the element exists.
    fn set_expiry(&mut self, name: &[u8], at: Option<u64>, now_ms: u64) -> Option<Option<u64>>;

    /// Removes an element that has not expired.
    fn remove(&mut self, name: &[u8], now_ms: u64);
}

/// A summary of a command's changes to one value.
#[derive(Debug, Default)]
pub(crate) struct ElementChanges<C> {
    /// Whether the command overwrote expired elements, which requires an event.
    pub(crate) has_expired: bool,
    pub(crate) count: usize,
    pub(crate) is_empty: bool,
    /// Whether the value had elements with an expiry before the command.
    pub(crate) was_volatile: bool,
    pub(crate) is_volatile: bool,
    pub(crate) collection: PhantomData<C>,
}

// A derived implementation would require `C: Copy`.
impl<C> Copy for ElementChanges<C> {}

impl<C> Clone for ElementChanges<C> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<C: Collection> ElementChanges<C> {
    /// Records the state of the value before the changes.
    pub(crate) fn start(value: &C) -> Self {
        Self { was_volatile: value.is_volatile(), ..Self::default() }
    }

    /// Records the state of the value after the changes.
    pub(crate) fn finish(&mut self, value: &C) {
        self.is_empty = value.is_empty();
        self.is_volatile = value.is_volatile();
    }
}

/// Returns the other names if any element in `names` has expired but is still stored. A command
/// that has skipped such an element must be propagated without it, because a replay ignores expiry.
pub(crate) fn without_expired<'a, C: Collection>(
    value: &C,
    names: &Args<'a>,
    now_ms: u64,
) -> Option<Vec<&'a [u8]>> {
    let is_expired =
        |name: &[u8]| value.expiry(name, 0).is_some() && value.expiry(name, now_ms).is_none();
    (value.is_volatile() && names.iter().any(is_expired))
        .then(|| names.iter().filter(|name| !is_expired(name)).collect())
}

/// Runs the write hook and emits the events for a change. Deletes the key if the value is empty.
pub(crate) fn notify_changes<C: Collection>(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    (event, subkeys): (KeyEvent, Subkeys),
    changes: ElementChanges<C>,
) {
    if changes.has_expired {
        cx.ks.notify(key, C::EXPIRED_EVENT);
    }
    if changes.was_volatile && !changes.is_volatile {
        cx.ks.clear_field_expiry(key);
    }
    cx.ks.record(key, Change::elements(event, changes.count, changes.is_empty).only(&subkeys));
    cx.ks.attach_subkeys(key, event, subkeys);
}

/// Counts elements that a command has deleted by giving them an expiry time in the past, and
/// returns the name of the event. Valkey treats that as an expiry, and Redis as a deletion.
pub(crate) fn record_past_expiry<C: Collection>(cx: &mut Cx<'_>, count: usize) -> KeyEvent {
    if !C::identity(cx).is_redis() {
        cx.ks.stats.expired_fields.add(count as u64);
    }
    C::identity(cx).select(C::DELETE_EVENT, C::EXPIRED_EVENT)
}
