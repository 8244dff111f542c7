//! Stream entries.

use bytes::Bytes;

use super::StreamId;
use crate::error::Result;
use crate::value::{FromReply, Value};

/// An entry of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The ID of the entry.
    pub id: StreamId,
    /// The field names and values, in the order given to `XADD`. A name can occur more than once.
    /// The list is empty only if the entry [was deleted](Self::is_deleted).
    pub fields: Vec<(Bytes, Bytes)>,
}

impl Entry {
    /// Returns the value of the first field with this name, or `None` if there is none.
    pub fn get(&self, name: impl AsRef<[u8]>) -> Option<&Bytes> {
        self.fields.iter().find(|(field, _)| field == name.as_ref()).map(|(_, value)| value)
    }

    /// Returns `true` if the entry was deleted or trimmed while it was pending, so that only its ID
    /// remains. `XREADGROUP` returns such entries when it reads a consumer's pending entries.
    pub fn is_deleted(&self) -> bool {
        self.fields.is_empty()
    }
}

impl FromReply for Entry {
    fn from_reply(reply: Value) -> Result<Self> {
        let (id, fields) = FromReply::from_reply(reply)?;
        Ok(Self { id, fields })
    }

    /// Skips null elements, which `XCLAIM` and `XAUTOCLAIM` return for deleted entries in Redis 6.
    fn vec_from_reply(reply: Value) -> Result<Vec<Self>> {
        Ok(Vec::<Option<Entry>>::from_reply(reply)?.into_iter().flatten().collect())
    }
}
