//! The entries of a Tsubame change feed.

use std::time::{Duration, SystemTime};

use bytes::Bytes;

use super::Entry;
use crate::error::{Error, Result};
use crate::slot::Slot;
use crate::value::{FromReply, Value};

/// An entry of the stream that a server's `change-feed` directive names.
///
/// See the [streams guide](crate::guide::streams#reading-a-change-feed) for an example.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum FeedEntry {
    /// A key has changed.
    Change(Change),
    /// `FLUSHDB` or `FLUSHALL` has deleted all keys of the database.
    Flush {
        /// Identifies the flush, like [`Change::id`].
        id: Bytes,
        /// In a cluster, the first and last slot of each range that was flushed.
        slots: Option<Vec<(Slot, Slot)>>,
    },
    /// Changes are missing. A copy of the keys must be read again.
    Gap {
        /// Identifies the gap, like [`Change::id`].
        id: Bytes,
        /// `trimmed`, `overflow`, `lost`, `restore`, `swapdb`, `flush` or `undefined`.
        reason: String,
        /// The consumer groups that have lost entries. If it is empty, all have.
        groups: Vec<Bytes>,
    },
}

/// One change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// Identifies the change. A cluster can append a change twice, and both entries have this ID.
    pub id: Bytes,
    /// When the change happened, by the clock of its node.
    pub time: SystemTime,
    /// The name of the keyspace notification, such as `set` or `expired`, or else of the command.
    pub event: String,
    /// The name of the key.
    pub key: Bytes,
    /// The type of the value, as `TYPE` returns it. `None` for [`ChangeValue::None`].
    pub value_type: Option<String>,
    /// The expiry time of the key, if it has one.
    pub expires: Option<SystemTime>,
    /// The new value. For `del`, `expired`, `evicted`, `hexpired` and `sexpired`, it is what was
    /// removed.
    pub value: ChangeValue,
}

/// The value in a [`Change`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeValue {
    /// A string.
    String(Bytes),
    /// The names and values of the fields of a hash.
    Hash(Vec<(Bytes, Bytes)>),
    /// A change within a hash, whose other fields are as before.
    HashChanges {
        /// The names and new values of the changed fields.
        changed: Vec<(Bytes, Bytes)>,
        /// The names of the removed fields.
        removed: Vec<Bytes>,
    },
    /// The members of a set that have expired.
    Members(Vec<Bytes>),
    /// The text of a JSON document.
    Json(String),
    /// Why the entry lacks the value: `type`, `size` (over 64 KB), `cold` (in tiered storage) or
    /// `option` (the feed has `values=none`).
    Omitted(String),
    /// The key no longer exists, for example after `rename_from`.
    None,
}

impl Change {
    /// Returns `true` if the key does not exist after this change.
    pub fn removes_key(&self) -> bool {
        matches!(&*self.event, "del" | "expired" | "evicted") || self.value == ChangeValue::None
    }
}

impl TryFrom<&Entry> for FeedEntry {
    type Error = Error;

    /// Fails with [`Error::Convert`] if no change feed has written the entry, or if it
    /// [was deleted](Entry::is_deleted).
    fn try_from(entry: &Entry) -> Result<Self> {
        let (id, event) = (required(entry, "id")?, required::<String>(entry, "event")?);
        match (entry.get("key"), &*event) {
            (None, "flush") => {
                let slots = optional::<String>(entry, "slots")?;
                let slots = slots.map(|text| slot_ranges(&text).ok_or_else(|| lacks("slots")));
                Ok(Self::Flush { id, slots: slots.transpose()? })
            }
            (None, "gap") => {
                let names = entry.fields.iter().filter(|(name, _)| name.starts_with(b"g:"));
                let groups = names.map(|(name, _)| name.slice(2..)).collect();
                Ok(Self::Gap { id, reason: required(entry, "reason")?, groups })
            }
            _ => {
                let time = |millis| SystemTime::UNIX_EPOCH + Duration::from_millis(millis);
                let value_type = optional::<String>(entry, "type")?;
                Ok(Self::Change(Change {
                    id,
                    time: time(required(entry, "time")?),
                    event,
                    key: required(entry, "key")?,
                    expires: optional(entry, "expires")?.map(time),
                    value: value_of(entry, value_type.as_deref())?,
                    value_type,
                }))
            }
        }
    }
}

fn value_of(entry: &Entry, value_type: Option<&str>) -> Result<ChangeValue> {
    let elements = |prefix: &'static [u8]| {
        let found = entry.fields.iter().filter(move |(name, _)| name.starts_with(prefix));
        found.map(move |(name, value)| (name.slice(prefix.len()..), value.clone()))
    };
    let names = |prefix| elements(prefix).map(|(name, _)| name).collect();
    Ok(match (optional::<String>(entry, "omitted")?, value_type) {
        (Some(reason), _) if reason == "unchanged" => {
            ChangeValue::HashChanges { changed: elements(b"f:").collect(), removed: names(b"r:") }
        }
        (Some(reason), _) => ChangeValue::Omitted(reason),
        (_, None) => ChangeValue::None,
        (_, Some("hash")) => ChangeValue::Hash(elements(b"f:").collect()),
        (_, Some("set")) => ChangeValue::Members(names(b"m:")),
        (_, Some("ReJSON-RL")) => ChangeValue::Json(required(entry, "value")?),
        (_, Some(_)) => ChangeValue::String(required(entry, "value")?),
    })
}

/// Parses a list such as `0-5460 6000`.
fn slot_ranges(text: &str) -> Option<Vec<(Slot, Slot)>> {
    let slot = |text: &str| Slot::new(text.parse().ok()?);
    let ranges = text.split_whitespace().map(|it| it.split_once('-').unwrap_or((it, it)));
    ranges.map(|(first, last)| slot(first).zip(slot(last))).collect()
}

fn optional<T: FromReply>(entry: &Entry, name: &str) -> Result<Option<T>> {
    entry.get(name).map(|value| T::from_reply(Value::Bulk(value.clone()))).transpose()
}

fn required<T: FromReply>(entry: &Entry, name: &str) -> Result<T> {
    optional(entry, name)?.ok_or_else(|| lacks(name))
}

fn lacks(name: &str) -> Error {
    let got = format!("an entry without a valid field `{name}`");
    Error::Convert { expected: "an entry of a change feed", got }
}
