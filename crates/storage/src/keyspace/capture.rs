//! Turns changes into the records of change feeds. See `docs/internals/change-feeds.md`.

use tsubame_config::ChangeFeed;
use tsubame_types::blob::Field;
use tsubame_types::hash::Hash;

use super::entry::Entry;
use super::key::Key;
use super::obj::{Obj, ObjType};
use super::str_ref::StrRef;
use super::view::Keyspace;
use crate::feed::{Message, RecordWriter, StreamName};

/// A larger value is omitted. Copying a growing value at each write would take quadratic time.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// Covers the fields of a record other than the key and the value.
const OTHER_FIELDS_BYTES: usize = 256;

/// What a record says about its key, besides the name.
#[derive(Clone, Copy)]
pub(super) enum Contents<'a> {
    /// The entry that the key has now, if any.
    Current,
    Removed(&'a Entry),
    /// These fields have been removed from the hash.
    Fields(&'a [Field]),
}

impl Keyspace<'_> {
    /// Reports a change to the feeds that cover it, with the current value of the key. The write
    /// hook does this, so call it only for a change that has no keyspace event.
    #[inline(always)]
    pub fn capture(&mut self, key: &Key<'_>, event: &'static str) {
        self.capture_with(key, event, Contents::Current);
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

    /// Appends a gap to the stream of a feed that this node does not define.
    pub fn capture_missing_feed(&mut self, stream: &StreamName) {
        if stream.db < self.store.databases() {
            self.push_record((stream.db, &stream.key), None, "gap", |_, record| {
                record.field("reason", b"undefined")
            });
        }
    }

    #[inline(always)]
    pub(super) fn capture_with(&mut self, key: &Key<'_>, event: &'static str, what: Contents<'_>) {
        if self.store.config.change_feed.may_cover(key.bytes) {
            self.capture_for_feeds(key, event, what);
        }
    }

    /// Reports the expiry of hash fields, in as many records as their values need.
    pub(super) fn capture_expired_fields(&mut self, key: &Key<'_>, mut fields: &[Field]) {
        while self.store.config.change_feed.is_set() && !fields.is_empty() {
            let mut bytes = 0;
            let fits = |field: &&Field| {
                bytes += field_bytes(field.name(), field.value());
                bytes <= VALUE_BYTES_MAX
            };
            let part;
            (part, fields) = fields.split_at(fields.iter().take_while(fits).count().max(1));
            self.capture_for_feeds(key, "hexpired", Contents::Fields(part));
        }
    }

    /// Returns `true` if a feed may report the changes that this view makes to a key.
    pub(super) fn is_covered_by_feed(&self, key: &Key<'_>) -> bool {
        let feeds = self.store.config.change_feed.all();
        feeds.iter().any(|feed| feed.covers(self.db, key.bytes) && self.is_capturing(feed))
    }

    /// A log already has the records of its changes. A shared feed can name a missing database.
    fn is_capturing(&self, feed: &ChangeFeed) -> bool {
        !self.is_replay && feed.db < self.store.databases()
    }

    #[inline(never)]
    fn capture_for_feeds(&mut self, key: &Key<'_>, event: &'static str, what: Contents<'_>) {
        debug_assert!(ChangeFeed::is_event(event), "a feed cannot select the event '{event}'");
        // The new owner of a slot has the same keys, and reports their expiry.
        if self.store.pending_deletion.contains(key.slot) {
            return;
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
                    event,
                    |ks, record| {
                        record.field("key", key.bytes);
                        ks.write_contents(record, key, what);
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

    fn write_contents(&self, record: &mut RecordWriter<'_>, key: &Key<'_>, what: Contents<'_>) {
        let current = self.db_for_key(self.db, key).find(key);
        let entry = match what {
            Contents::Removed(entry) => Some(entry),
            Contents::Current | Contents::Fields(_) => current.as_deref(),
        };
        let Some(entry) = entry else { return };
        record.field("type", entry.kind().descriptor().name.as_bytes());
        entry.expires_at_ms().into_iter().for_each(|at| record.number("expires", at));
        let result = match what {
            Contents::Fields([field])
                if field_bytes(field.name(), field.value()) > VALUE_BYTES_MAX =>
            {
                Err("size")
            }
            Contents::Fields(fields) => {
                fields.iter().for_each(|field| record.hash_field(field.name(), field.value()));
                Ok(())
            }
            Contents::Current | Contents::Removed(_) => write_value(record, entry),
        };
        result.unwrap_or_else(|reason| record.field("omitted", reason.as_bytes()));
    }
}

/// Fails with the reason for omitting the value.
fn write_value(record: &mut RecordWriter<'_>, entry: &Entry) -> Result<(), &'static str> {
    let kind = entry.kind();
    if !matches!(kind, ObjType::String | ObjType::Hash) && !kind.descriptor().has_text {
        return Err("type");
    } else if entry.is_stub() {
        return Err("cold");
    } else if kind == ObjType::String && entry.expanded_len() > Some(VALUE_BYTES_MAX) {
        return Err("size");
    }
    let entry = entry.expanded();
    match (StrRef::try_from(&*entry), entry.obj()) {
        (Ok(string), _) if string.len() > VALUE_BYTES_MAX => return Err("size"),
        (Ok(string), _) => string.with(|bytes| record.field("value", bytes)),
        (_, Some(Obj::Hash(hash))) => write_hash(record, hash)?,
        (_, Some(Obj::Extension(value))) => {
            record.field("value", &value.to_text(VALUE_BYTES_MAX).ok_or("size")?);
        }
        _ => return Err("type"),
    }
    Ok(())
}

/// Includes the fields that have expired, because their removal has not been reported yet.
fn write_hash(record: &mut RecordWriter<'_>, hash: &Hash) -> Result<(), &'static str> {
    let [name_digits, value_digits] = &mut [itoa::Buffer::new(); 2];
    let mut bytes = 0;
    let fits = hash.len() * field_bytes(b"", b"") <= VALUE_BYTES_MAX
        && hash.iter_all().all(|(name, value, _)| {
            bytes += field_bytes(name.bytes(name_digits), value.bytes(value_digits));
            bytes <= VALUE_BYTES_MAX
        });
    if !fits {
        return Err("size");
    }
    for (name, value, _) in hash.iter_all() {
        record.hash_field(name.bytes(name_digits), value.bytes(value_digits));
    }
    Ok(())
}

/// Returns about the size of a hash field in a stream entry.
fn field_bytes(name: &[u8], value: &[u8]) -> usize {
    name.len() + value.len() + 6
}
