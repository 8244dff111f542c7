//! Turns changes into the records of change feeds. See `docs/internals/change-feeds.md`.

use tsubame_config::{ChangeFeed, KeyEvent};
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

/// Covers the fields of a record other than the key and the value.
const OTHER_FIELDS_BYTES: usize = 256;

/// What a record says about its key, besides the name.
#[derive(Clone, Copy)]
enum Contents<'a> {
    /// The entry that the key has now, if any.
    Current,
    Removed(&'a Entry),
    /// These fields have been removed from a hash, which has this expiry time.
    Fields(&'a [Field], Option<u64>),
}

impl Keyspace<'_> {
    /// Reports a change to the feeds that cover it. This is a part of the write hook.
    #[inline(never)]
    pub(crate) fn capture(&mut self, key: &Key<'_>, change: Change<'_>) {
        use KeyEvent::{Del, Evicted, Expired, Hdel, Hexpired};
        match (change.event, change.removed) {
            (event, Removed::Key(entry)) => {
                let event = match event {
                    Expired | Evicted => event,
                    _ if entry.expires_at_ms().is_some_and(|at| at <= self.now_ms) => Expired,
                    _ => Del,
                };
                self.capture_for_feeds(key, event, Contents::Removed(entry));
            }
            // In a feed, `hexpired` has the removed fields. Expiry has captured them, but a command
            // has already freed them.
            (Hexpired, Removed::ExpiredElements { .. }) => {}
            (Hexpired, _) => self.capture_for_feeds(key, Hdel, Contents::Current),
            (event, _) => self.capture_for_feeds(key, event, Contents::Current),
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
            let expiry = self.db_for_key(self.db, key).find(key).and_then(|it| it.expires_at_ms());
            self.capture_fields(key, fields, expiry);
        }
    }

    /// Reports the fields of a removed hash that had expired, and that no sweep had found yet.
    #[inline(always)]
    pub(crate) fn capture_unswept_fields(&mut self, key: &Key<'_>, removed: &Entry) {
        #[inline(never)]
        fn capture(ks: &mut Keyspace<'_>, key: &Key<'_>, removed: &Entry) {
            let cutoff_ms = ks.field_cutoff_ms(removed);
            if removed.min_field_expiry_ms().is_some_and(|at| at <= cutoff_ms)
                && let Some(Obj::Hash(hash)) = removed.expanded().obj()
            {
                let [name_digits, value_digits] = &mut [itoa::Buffer::new(); 2];
                let expired = hash.iter_all().filter(|(.., at)| !is_live(*at, cutoff_ms));
                let fields = Vec::from_iter(expired.map(|(name, value, at)| {
                    Field::new(name.bytes(name_digits), value.bytes(value_digits), at)
                }));
                ks.capture_fields(key, &fields, removed.expires_at_ms());
            }
        }
        if self.store.config.change_feed.may_cover(key.bytes) {
            capture(self, key, removed);
        }
    }

    /// Returns `true` if an entry is cold, and a feed would report its value when it expires.
    pub(crate) fn must_load_for_expiry(&self, db: u16, key: &Key<'_>, entry: &Entry) -> bool {
        let feeds = &self.store.config.change_feed;
        let reports = |feed: &ChangeFeed| {
            feed.covers(db, key.bytes) && feed.selects(KeyEvent::Expired) && self.is_capturing(feed)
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

    /// Uses as many records as the values need.
    fn capture_fields(&mut self, key: &Key<'_>, mut fields: &[Field], expiry: Option<u64>) {
        while !fields.is_empty() {
            let mut bytes = 0;
            let fits = |field: &&Field| {
                bytes += field_bytes(field.name(), field.value());
                bytes <= VALUE_BYTES_MAX
            };
            let part;
            (part, fields) = fields.split_at(fields.iter().take_while(fits).count().max(1));
            self.capture_for_feeds(key, KeyEvent::Hexpired, Contents::Fields(part, expiry));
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
        let result = match what {
            Contents::Current => {
                let entry = self.db_for_key(self.db, key).find(key);
                entry.map_or(Ok(()), |entry| write_entry(record, &entry, 0))
            }
            // Such a feed has had a record of their own for the fields that expired first.
            Contents::Removed(entry) if feed.selects(KeyEvent::Hexpired) => {
                write_entry(record, entry, self.field_cutoff_ms(entry))
            }
            Contents::Removed(entry) => write_entry(record, entry, 0),
            Contents::Fields(fields, expiry) => {
                write_metadata(record, ObjType::Hash, expiry);
                write_fields(record, fields)
            }
        };
        result.unwrap_or_else(|reason| record.field("omitted", reason.as_bytes()));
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

fn write_metadata(record: &mut RecordWriter<'_>, kind: ObjType, expiry: Option<u64>) {
    record.field("type", kind.descriptor().name.as_bytes());
    expiry.into_iter().for_each(|at| record.number("expires", at));
}

/// The `write_` functions fail with the reason for omitting the value.
fn write_fields(record: &mut RecordWriter<'_>, fields: &[Field]) -> Result<(), &'static str> {
    if matches!(fields, [it] if field_bytes(it.name(), it.value()) > VALUE_BYTES_MAX) {
        return Err("size");
    }
    fields.iter().for_each(|field| record.hash_field(field.name(), field.value()));
    Ok(())
}

/// Leaves out the hash fields that have expired by `cutoff_ms`. The other expired fields belong to the
/// value, because their removal has not been reported yet.
fn write_entry(
    record: &mut RecordWriter<'_>,
    entry: &Entry,
    cutoff_ms: u64,
) -> Result<(), &'static str> {
    write_metadata(record, entry.kind(), entry.expires_at_ms());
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
    let fields = || hash.iter_all().filter(|(.., at)| is_live(*at, cutoff_ms));
    let [name_digits, value_digits] = &mut [itoa::Buffer::new(); 2];
    let mut bytes = 0;
    let fits = hash.len() * field_bytes(b"", b"") <= VALUE_BYTES_MAX
        && fields().all(|(name, value, _)| {
            bytes += field_bytes(name.bytes(name_digits), value.bytes(value_digits));
            bytes <= VALUE_BYTES_MAX
        });
    if !fits {
        return Err("size");
    }
    for (name, value, _) in fields() {
        record.hash_field(name.bytes(name_digits), value.bytes(value_digits));
    }
    Ok(())
}

/// Returns about the size of a hash field in a stream entry.
fn field_bytes(name: &[u8], value: &[u8]) -> usize {
    name.len() + value.len() + 6
}
