//! The replies of `XPENDING` and `XAUTOCLAIM`.

use std::time::Duration;

use bytes::Bytes;

use super::{Entry, StreamId};
use crate::error::Result;
use crate::value::{FromReply, Value};

/// The reply of [`xpending`](crate::Client::xpending). An entry is pending if it was delivered to a
/// consumer of the group and has not been acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PendingSummary {
    /// The number of pending entries.
    pub count: u64,
    /// The smallest pending ID, or `None` if no entry is pending.
    pub min_id: Option<StreamId>,
    /// The greatest pending ID, or `None` if no entry is pending.
    pub max_id: Option<StreamId>,
    /// The name of each consumer that has pending entries, and their number.
    pub consumers: Vec<(Bytes, u64)>,
}

/// An element of the reply of [`xpending_range`](crate::Client::xpending_range).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PendingEntry {
    /// The ID of the entry.
    pub id: StreamId,
    /// The name of the consumer that owns the entry.
    pub consumer: Bytes,
    /// The time since the last delivery, with millisecond precision.
    pub idle: Duration,
    /// The number of times that the entry was delivered.
    pub delivery_count: u64,
}

/// The reply of [`xautoclaim`](crate::Client::xautoclaim). With `justid`, `T` is [`StreamId`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AutoClaim<T = Entry> {
    /// The `start` argument that continues the scan, or `None` if the scan is complete.
    pub next: Option<StreamId>,
    /// The claimed entries. The list can be empty although the scan is not complete.
    pub claimed: Vec<T>,
    /// The IDs of pending entries that no longer exist in the stream. The server has removed them
    /// from the pending entries list. Always empty before Redis 7.0.
    pub deleted: Vec<StreamId>,
}

impl FromReply for PendingSummary {
    fn from_reply(reply: Value) -> Result<Self> {
        let mut reply = Elements::new(reply)?;
        Ok(Self {
            count: reply.take()?,
            min_id: reply.take()?,
            max_id: reply.take()?,
            consumers: reply.take()?,
        })
    }
}

impl FromReply for PendingEntry {
    fn from_reply(reply: Value) -> Result<Self> {
        let mut reply = Elements::new(reply)?;
        Ok(Self {
            id: reply.take()?,
            consumer: reply.take()?,
            idle: idle_time(reply.take()?),
            delivery_count: reply.take()?,
        })
    }
}

impl<T: FromReply> FromReply for AutoClaim<T> {
    fn from_reply(reply: Value) -> Result<Self> {
        let mut reply = Elements::new(reply)?;
        let cursor: StreamId = reply.take()?;
        let next = (cursor != StreamId::ZERO).then_some(cursor);
        Ok(Self { next, claimed: reply.take()?, deleted: reply.take::<Vec<StreamId>>()? })
    }
}

/// Converts an idle time in milliseconds, which is negative if the server's clock was set back.
pub(super) fn idle_time(milliseconds: i64) -> Duration {
    Duration::from_millis(milliseconds.try_into().unwrap_or(0))
}

/// Reads an array by position. Missing elements are null and additional elements are ignored,
/// because the length depends on the server version.
struct Elements(std::vec::IntoIter<Value>);

impl Elements {
    fn new(reply: Value) -> Result<Self> {
        Ok(Self(Vec::<Value>::from_reply(reply)?.into_iter()))
    }

    fn take<T: FromReply>(&mut self) -> Result<T> {
        T::from_reply(self.0.next().unwrap_or(Value::Null))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn autoclaim_reply_of_redis_6_has_null_entries_and_no_deleted_ids() {
        let reply = Value::Array(vec![Value::Bulk("7-1".into()), Value::Array(vec![Value::Null])]);
        let expected =
            AutoClaim { next: Some(StreamId::new(7, 1)), claimed: vec![], deleted: vec![] };
        assert_eq!(AutoClaim::<Entry>::from_reply(reply).unwrap(), expected);
    }
}
