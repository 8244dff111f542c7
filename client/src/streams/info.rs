//! The replies of `XINFO`. Unknown fields are ignored.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;

use super::pending::idle_time;
use super::{Entry, StreamId};
use crate::error::{Error, Result};
use crate::value::{FromReply, Value};

/// The reply of [`xinfo_stream`](crate::Client::xinfo_stream).
///
/// To read other fields, convert the reply with `as_::<HashMap<String, Value>>()`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamInfo {
    /// The number of entries.
    pub length: u64,
    /// The number of consumer groups.
    pub groups: u64,
    /// The ID of the last entry that was added, even if it has been deleted.
    pub last_generated_id: StreamId,
    /// The greatest ID that was deleted, or `0-0` if there is none. `None` before Redis 7.0.
    pub max_deleted_entry_id: Option<StreamId>,
    /// The number of entries that were ever added. `None` before Redis 7.0.
    pub entries_added: Option<u64>,
    /// The oldest entry, or `None` if the stream is empty.
    pub first_entry: Option<Entry>,
    /// The newest entry, or `None` if the stream is empty.
    pub last_entry: Option<Entry>,
}

/// An element of the reply of [`xinfo_groups`](crate::Client::xinfo_groups).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupInfo {
    /// The name of the group.
    pub name: Bytes,
    /// The number of consumers.
    pub consumers: u64,
    /// The number of entries that were delivered and have not been acknowledged.
    pub pending: u64,
    /// The ID of the last entry that was delivered to the group.
    pub last_delivered_id: StreamId,
    /// The number of entries that the group has read, or `None` if the server does not know it.
    pub entries_read: Option<u64>,
    /// The number of entries that have not been delivered, or `None` if the server does not know
    /// it, for example after entries were deleted.
    pub lag: Option<u64>,
}

/// An element of the reply of [`xinfo_consumers`](crate::Client::xinfo_consumers).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerInfo {
    /// The name of the consumer.
    pub name: Bytes,
    /// The number of pending entries that the consumer owns.
    pub pending: u64,
    /// The time since the consumer last tried to read or claim entries. Before Redis 7.2, only
    /// successful attempts count.
    pub idle: Duration,
    /// The time since the consumer last received an entry. `None` if it never did, and before
    /// Redis 7.2.
    pub inactive: Option<Duration>,
}

impl FromReply for StreamInfo {
    fn from_reply(reply: Value) -> Result<Self> {
        let mut reply = InfoFields::new(reply)?;
        Ok(Self {
            length: reply.required("length")?,
            groups: reply.required("groups")?,
            last_generated_id: reply.required("last-generated-id")?,
            max_deleted_entry_id: reply.optional("max-deleted-entry-id")?,
            entries_added: reply.optional("entries-added")?,
            first_entry: reply.optional("first-entry")?,
            last_entry: reply.optional("last-entry")?,
        })
    }
}

impl FromReply for GroupInfo {
    fn from_reply(reply: Value) -> Result<Self> {
        let mut reply = InfoFields::new(reply)?;
        Ok(Self {
            name: reply.required("name")?,
            consumers: reply.required("consumers")?,
            pending: reply.required("pending")?,
            last_delivered_id: reply.required("last-delivered-id")?,
            entries_read: reply.non_negative("entries-read")?,
            lag: reply.non_negative("lag")?,
        })
    }
}

impl FromReply for ConsumerInfo {
    fn from_reply(reply: Value) -> Result<Self> {
        let mut reply = InfoFields::new(reply)?;
        Ok(Self {
            name: reply.required("name")?,
            pending: reply.required("pending")?,
            idle: idle_time(reply.required("idle")?),
            inactive: reply.non_negative("inactive")?.map(Duration::from_millis),
        })
    }
}

/// Reads a map by field name.
struct InfoFields(HashMap<Bytes, Value>);

impl InfoFields {
    fn new(reply: Value) -> Result<Self> {
        HashMap::from_reply(reply).map(Self)
    }

    fn optional<T: FromReply>(&mut self, name: &str) -> Result<Option<T>> {
        Option::from_reply(self.0.remove(name.as_bytes()).unwrap_or(Value::Null))
    }

    fn required<T: FromReply>(&mut self, name: &str) -> Result<T> {
        self.optional(name)?.ok_or_else(|| Error::Convert {
            expected: "an XINFO reply",
            got: format!("a map without the field `{name}`"),
        })
    }

    /// Reads a number for which a negative value means that it is unknown.
    fn non_negative(&mut self, name: &str) -> Result<Option<u64>> {
        Ok(self.optional::<i64>(name)?.and_then(|number| number.try_into().ok()))
    }
}
