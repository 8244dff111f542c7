//! Turns changes into the records of change feeds. See `docs/internals/change-feeds.md`.

use tsubame_config::{ChangeFeed, FeedValues, KeyEvent};
use tsubame_types::blob::Field;
use tsubame_types::hash::Hash;

use super::hook::{Change, Removed};
use crate::feed::{Message, RecordWriter, STAGING_PREFIX, StreamName};
use crate::key::Key;
use crate::keyspace::view::Keyspace;
use crate::object::entry::Entry;
use crate::object::obj::{Obj, ObjType};
use crate::object::str_ref::StrRef;

/// A larger value is omitted. Copying a growing value at each write would take quadratic time.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// With `values=auto`, a change within a larger hash has only the changed fields.
const SMALL_HASH_BYTES_MAX: usize = 1 << 10;

/// The prefixes of a hash field, of one that a change has removed, and of a set member.
const FIELD: &str = "f:";
const REMOVED_FIELD: &str = "r:";
const MEMBER: &str = "m:";

/// Covers the fields of a record other than the key and the value.
const OTHER_FIELDS_BYTES: usize = 256;

/// What a record says about its key, besides the name.
#[derive(Clone, Copy)]
enum Contents<'a> {
    /// The entry that the key has now, if any.
    Current,
    /// Like `Current`. If that is a hash, only these fields have changed.
    Changed(&'a [Box<[u8]>]),
    Removed(&'a Entry),
    /// These elements have expired in a hash or a set, which has this expiry time.
    Expired(ObjType, &'a [Field], Option<u64>),
}

impl Keyspace<'_> {
    /// Reports a change to the feeds that cover it. This is a part of the write hook.
    #[inline(never)]
    pub(crate) fn capture(&mut self, key: &Key<'_>, change: Change<'_>) {
        use KeyEvent::{Bless, Del, Evicted, Expire, Expired, Hdel, Hexpired, Persist, Unbless};
        let contents = match (change.event, change.subkeys) {
            (Expire | Persist | Bless | Unbless, _) => Contents::Changed(&[]),
            (_, []) => Contents::Current,
            (_, names) => Contents::Changed(names),
        };
        match (change.event, change.removed) {
            (event, Removed::Key(entry)) => {
                let event = match event {
                    Expired | Evicted => event,
                    _ if entry.expires_at_ms().is_some_and(|at| at <= self.now_ms) => Expired,
                    _ => Del,
                };
                self.capture_for_feeds(key, event, Contents::Removed(entry));
            }
            // Expiry has captured its elements.
            (_, Removed::ExpiredElements { .. }) => {}
            // In a feed, `hexpired` has the removed values, but a command has already freed them.
            (Hexpired, _) => self.capture_for_feeds(key, Hdel, contents),
            (event, _) => self.capture_for_feeds(key, event, contents),
        }
        if change.empties_key() {
            self.capture_for_feeds(key, Del, Contents::Current);
        }
    }

    /// Appends a marker, such as `flush`, to the feeds that `is_affected` accepts.
    pub fn capture_marker(
        &mut self,
        is_affected: impl Fn(&ChangeFeed) -> bool,
        event: &str,
        field: Option<(&str, &str)>,
    ) {
        for feed in self.store.config.change_feed.all().iter().filter(|feed| is_affected(feed)) {
            if self.is_capturing(feed) && self.check_room(feed, 0) {
                self.push_record((feed.db, feed.stream.as_bytes()), None, event, |_, record| {
                    field
                        .into_iter()
                        .for_each(|(name, value)| record.field(name, value.as_bytes()));
                });
            }
        }
    }

    /// Appends a gap to the stream of a feed, which this node need not define.
    pub fn capture_gap(&mut self, stream: &StreamName, reason: &str) {
        if stream.db < self.store.databases() {
            self.push_record((stream.db, &stream.key), None, "gap", |_, record| {
                record.field("reason", reason.as_bytes())
            });
        }
    }

    /// Reports the expiry of an entry that has not been stored, because its time has passed.
    pub fn capture_expired_entry(&mut self, key: &Key<'_>, entry: &Entry) {
        if self.store.config.change_feed.may_cover(key.bytes) {
            self.capture_for_feeds(key, KeyEvent::Expired, Contents::Removed(entry));
        }
    }

    /// Reports the expiry of fields that have been removed from the hash at `key`.
    pub(crate) fn capture_expired_fields(&mut self, key: &Key<'_>, fields: &[Field]) {
        if self.store.config.change_feed.may_cover(key.bytes) {
            self.capture_elements(key, ObjType::Hash, fields, self.stored_expiry(key));
        }
    }

    /// Reports the expiry of members that have been removed from the set at `key`.
    pub(crate) fn capture_expired_members(&mut self, key: &Key<'_>, names: &[Box<[u8]>]) {
        if self.store.config.change_feed.may_cover(key.bytes) {
            let members = Vec::from_iter(names.iter().map(|name| Field::new(name, b"", None)));
            self.capture_elements(key, ObjType::Set, &members, self.stored_expiry(key));
        }
    }

    /// Reports the elements of a removed hash or set that had expired, and that no sweep had found
    /// yet.
    #[inline(always)]
    pub(crate) fn capture_unswept_fields(&mut self, key: &Key<'_>, removed: &Entry) {
        #[inline(never)]
        fn capture(ks: &mut Keyspace<'_>, key: &Key<'_>, removed: &Entry) {
            let cutoff_ms = ks.field_cutoff_ms(removed);
            if is_live(removed.min_field_expiry_ms(), cutoff_ms) {
                return;
            }
            let [name_digits, value_digits] = &mut [itoa::Buffer::new(); 2];
            let elements: Vec<_> = match removed.expanded().obj() {
                Some(Obj::Hash(hash)) => (hash.iter_all())
                    .filter(|(.., at)| !is_live(*at, cutoff_ms))
                    .map(|(name, value, at)| {
                        Field::new(name.bytes(name_digits), value.bytes(value_digits), at)
                    })
                    .collect(),
                Some(Obj::Set(set)) => (set.entries())
                    .filter(|(_, at)| !is_live(*at, cutoff_ms))
                    .map(|(name, at)| Field::new(name.bytes(name_digits), b"", at))
                    .collect(),
                _ => return,
            };
            ks.capture_elements(key, removed.kind(), &elements, removed.expires_at_ms());
        }
        if self.store.config.change_feed.may_cover(key.bytes) {
            capture(self, key, removed);
        }
    }

    /// Returns `true` if an entry is cold, and a feed would report its value when it expires.
    pub(crate) fn must_load_for_expiry(&self, db: u16, key: &Key<'_>, entry: &Entry) -> bool {
        let feeds = &self.store.config.change_feed;
        let reports = |feed: &ChangeFeed| {
            feed.covers(db, key.bytes)
                && feed.selects(KeyEvent::Expired)
                && feed.values != FeedValues::None
                && self.is_capturing(feed)
        };
        entry.is_stub()
            && feeds.may_cover(key.bytes)
            && has_value(entry.kind())
            && !is_too_large(entry)
            && feeds.all().iter().any(reports)
    }

    /// Returns `true` if a feed may report the changes that this view makes to a key.
    pub(crate) fn is_covered_by_feed(&self, key: &Key<'_>) -> bool {
        let feeds = self.store.config.change_feed.all();
        feeds.iter().any(|feed| feed.covers(self.db, key.bytes) && self.is_capturing(feed))
    }

    /// A log already has the records of its changes. A shared feed can name a missing database.
    fn is_capturing(&self, feed: &ChangeFeed) -> bool {
        !self.is_replay && feed.db < self.store.databases()
    }

    /// Returns the time up to which the fields of a removed hash have expired before the hash itself.
    fn field_cutoff_ms(&self, removed: &Entry) -> u64 {
        let end_ms = removed.expires_at_ms().map_or(u64::MAX, |at| at.saturating_sub(1));
        end_ms.min(self.expiry_cutoff_ms())
    }

    fn stored_expiry(&self, key: &Key<'_>) -> Option<u64> {
        self.db_for_key(self.db, key).find(key).and_then(|entry| entry.expires_at_ms())
    }

    /// Reports expired elements, in as many records as they need.
    fn capture_elements(
        &mut self,
        key: &Key<'_>,
        kind: ObjType,
        mut fields: &[Field],
        expiry: Option<u64>,
    ) {
        let event = if kind == ObjType::Set { KeyEvent::Sexpired } else { KeyEvent::Hexpired };
        while !fields.is_empty() {
            let mut bytes = 0;
            let fits = |field: &&Field| {
                bytes += field_bytes(field.name(), field.value());
                bytes <= VALUE_BYTES_MAX
            };
            let part;
            (part, fields) = fields.split_at(fields.iter().take_while(fits).count().max(1));
            self.capture_for_feeds(key, event, Contents::Expired(kind, part, expiry));
        }
    }

    #[inline(never)]
    fn capture_for_feeds(&mut self, key: &Key<'_>, event: KeyEvent, what: Contents<'_>) {
        // The new owner of a slot has the same keys, and reports their expiry.
        if self.store.pending_deletion.contains(key.slot) || key.bytes.starts_with(STAGING_PREFIX) {
            return;
        } else if let Contents::Removed(entry) = what {
            self.capture_unswept_fields(key, entry);
        }
        let (feeds, db) = (self.store.config.change_feed.all(), self.db);
        for feed in feeds.iter().filter(|feed| feed.covers(db, key.bytes) && feed.selects(event)) {
            if self.is_capturing(feed)
                && !feeds.iter().any(|feed| feed.has_stream(db, key.bytes))
                && self.check_room(feed, key.bytes.len() + VALUE_BYTES_MAX)
            {
                self.push_record(
                    (feed.db, feed.stream.as_bytes()),
                    Some(key.slot),
                    event.name(),
                    |ks, record| {
                        record.field("key", key.bytes);
                        ks.write_contents(record, (feed, key), what);
                    },
                );
            }
        }
    }

    /// Returns `false` if a record with these bytes must be dropped. A gap then stands for it, and for
    /// all later ones of the same commit.
    fn check_room(&mut self, feed: &ChangeFeed, bytes: usize) -> bool {
        let (outboxes, stream) = (&self.store.outboxes, feed.stream.as_bytes());
        let pending = &self.effects.log.feed;
        let has_gap = pending.has_gap(feed.db, stream);
        if !has_gap
            && outboxes.has_room(feed.db, stream, pending.len() + bytes + OTHER_FIELDS_BYTES)
        {
            return true;
        }
        outboxes.with(feed.db, stream, |outbox| outbox.stats.dropped += 1);
        if !has_gap {
            self.effects.log.feed.mark_gap();
            self.push_record((feed.db, feed.stream.as_bytes()), None, "gap", |_, record| {
                record.field("reason", b"overflow")
            });
        }
        false
    }

    fn push_record(
        &mut self,
        (db, stream): (u16, &[u8]),
        slot: Option<u16>,
        event: &str,
        write_rest: impl FnOnce(&Self, &mut RecordWriter<'_>),
    ) {
        let (id, mut message) = self.effects.log.feed.start_record();
        Message::start_add(&mut message, db, stream);
        write_rest(self, &mut RecordWriter::start(&mut message, slot, id, (self.now_ms, event)));
        self.effects.log.push_encoded_feed_message(db, message);
    }

    fn write_contents(
        &self,
        record: &mut RecordWriter<'_>,
        (feed, key): (&ChangeFeed, &Key<'_>),
        what: Contents<'_>,
    ) {
        let current;
        let (entry, cutoff_ms) = match what {
            Contents::Current | Contents::Changed(_) => {
                let Some(found) = self.db_for_key(self.db, key).find(key) else { return };
                current = found;
                (&*current, 0)
            }
            // Such a feed has had a record of their own for the fields that expired first.
            Contents::Removed(entry) if feed.selects(KeyEvent::Hexpired) => {
                (entry, self.field_cutoff_ms(entry))
            }
            Contents::Removed(entry) => (entry, 0),
            Contents::Expired(kind, elements, expiry) => {
                return write_described(record, feed, (kind, expiry), |record| {
                    write_expired(record, kind, elements)
                });
            }
        };
        write_described(record, feed, (entry.kind(), entry.expires_at_ms()), |record| match what {
            Contents::Changed(names) if is_partial(feed, entry) => {
                write_changed_fields(record, entry, names)
            }
            _ => write_value(record, entry, cutoff_ms),
        });
    }
}

/// Returns `true` if records have the values of this type.
fn has_value(kind: ObjType) -> bool {
    matches!(kind, ObjType::String | ObjType::Hash) || kind.descriptor().has_text
}

/// Returns `true` for a string that is too large, if that is known without accessing its value.
fn is_too_large(entry: &Entry) -> bool {
    let len = entry.cold_size().map(|size| size.len as usize).or_else(|| entry.expanded_len());
    entry.kind() == ObjType::String && len > Some(VALUE_BYTES_MAX)
}

fn is_live(expiry: Option<u64>, cutoff_ms: u64) -> bool {
    expiry.is_none_or(|at| at > cutoff_ms)
}

/// Returns `true` if a feed reports a change within this value without the rest of it.
fn is_partial(feed: &ChangeFeed, entry: &Entry) -> bool {
    let is_small = || {
        !entry.is_stub()
            && matches!(
                entry.expanded().obj(),
                Some(Obj::Hash(it)) if fits(it, 0, SMALL_HASH_BYTES_MAX)
            )
    };
    entry.kind() == ObjType::Hash
        && (feed.values == FeedValues::Changed || feed.values == FeedValues::Auto && !is_small())
}

/// Writes the type and the expiry time of a key, and then its value or the reason for omitting
/// that. The other `write_` functions fail with such a reason.
fn write_described(
    record: &mut RecordWriter<'_>,
    feed: &ChangeFeed,
    (kind, expiry): (ObjType, Option<u64>),
    write: impl FnOnce(&mut RecordWriter<'_>) -> Result<(), &'static str>,
) {
    record.field("type", kind.descriptor().name.as_bytes());
    expiry.into_iter().for_each(|at| record.number("expires", at));
    let result = if feed.values == FeedValues::None { Err("option") } else { write(record) };
    result.unwrap_or_else(|reason| record.field("omitted", reason.as_bytes()));
}

fn write_expired(
    record: &mut RecordWriter<'_>,
    kind: ObjType,
    elements: &[Field],
) -> Result<(), &'static str> {
    if matches!(elements, [it] if field_bytes(it.name(), it.value()) > VALUE_BYTES_MAX) {
        return Err("size");
    }
    let prefix = if kind == ObjType::Set { MEMBER } else { FIELD };
    elements.iter().for_each(|it| record.element(prefix, it.name(), it.value()));
    Ok(())
}

/// Writes the state of some fields of a hash. `omitted` keeps a consumer from taking them for all.
fn write_changed_fields(
    record: &mut RecordWriter<'_>,
    entry: &Entry,
    names: &[Box<[u8]>],
) -> Result<(), &'static str> {
    if names.is_empty() {
        return Err("unchanged");
    }
    let (entry, digits) = (entry.expanded(), &mut itoa::Buffer::new());
    let Some(Obj::Hash(hash)) = entry.obj() else { return Err("cold") };
    let mut bytes = 0;
    for name in names {
        bytes += field_bytes(name, hash.get(name, 0).map_or(&[], |value| value.bytes(digits)));
        if bytes > VALUE_BYTES_MAX {
            return Err("size");
        }
    }
    for name in names {
        match hash.get(name, 0) {
            Some(value) => record.element(FIELD, name, value.bytes(digits)),
            None => record.element(REMOVED_FIELD, name, b""),
        }
    }
    Err("unchanged")
}

/// Leaves out the hash fields that have expired by `cutoff_ms`. The other expired fields belong to the
/// value, because their removal has not been reported yet.
fn write_value(
    record: &mut RecordWriter<'_>,
    entry: &Entry,
    cutoff_ms: u64,
) -> Result<(), &'static str> {
    if !has_value(entry.kind()) {
        return Err("type");
    } else if is_too_large(entry) {
        return Err("size");
    } else if entry.is_stub() {
        return Err("cold");
    }
    let entry = entry.expanded();
    match (StrRef::try_from(&*entry), entry.obj()) {
        (Ok(string), _) if string.len() > VALUE_BYTES_MAX => return Err("size"),
        (Ok(string), _) => string.with(|bytes| record.field("value", bytes)),
        (_, Some(Obj::Hash(hash))) => write_hash(record, hash, cutoff_ms)?,
        (_, Some(Obj::Extension(value))) => {
            record.field("value", &value.to_text(VALUE_BYTES_MAX).ok_or("size")?);
        }
        _ => return Err("type"),
    }
    Ok(())
}

fn write_hash(
    record: &mut RecordWriter<'_>,
    hash: &Hash,
    cutoff_ms: u64,
) -> Result<(), &'static str> {
    if !fits(hash, cutoff_ms, VALUE_BYTES_MAX) {
        return Err("size");
    }
    let [name_digits, value_digits] = &mut [itoa::Buffer::new(); 2];
    for (name, value, _) in hash.iter_all().filter(|(.., at)| is_live(*at, cutoff_ms)) {
        record.element(FIELD, name.bytes(name_digits), value.bytes(value_digits));
    }
    Ok(())
}

/// Returns `true` if the fields that are live at `cutoff_ms` take at most `bytes_max` in an entry.
/// That limit also bounds the time of the check.
fn fits(hash: &Hash, cutoff_ms: u64, bytes_max: usize) -> bool {
    let [name_digits, value_digits] = &mut [itoa::Buffer::new(); 2];
    let mut bytes = 0;
    hash.len() * field_bytes(b"", b"") <= bytes_max
        && hash.iter_all().filter(|(.., at)| is_live(*at, cutoff_ms)).all(|(name, value, _)| {
            bytes += field_bytes(name.bytes(name_digits), value.bytes(value_digits));
            bytes <= bytes_max
        })
}

/// Returns about the size of a hash field in a stream entry.
fn field_bytes(name: &[u8], value: &[u8]) -> usize {
    name.len() + value.len() + 6
}
