//! The messages that change an outbox. The log and snapshots carry them as format extensions.
//!
//! ```text
//! message = database (2 bytes) stream (string) action (1 byte) argument
//! ```

use std::fmt;
use std::sync::Arc;

use super::position::Position;
use super::record::{Record, put_string, take_string};

const ADD: u8 = b'A';
const REMOVE: u8 = b'R';
const DISCARD: u8 = b'D';
const DECLARE: u8 = b'F';
const RECEIPT: u8 = b'P';

/// The stream of a feed, which also identifies its outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamName {
    pub db: u16,
    pub key: Arc<[u8]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Message<'a> {
    pub db: u16,
    pub stream: &'a [u8],
    pub action: Action<'a>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action<'a> {
    Add(Record<'a>),
    /// Removes the records up to the first one with this ID, if there is one.
    Remove(&'a [u8]),
    /// Removes the records of these slots, which are in ascending order and little-endian.
    Discard(&'a [[u8; 2]]),
    /// Says whether the primary defines the feed.
    Declare(bool),
    /// A stream on another node has reached this position, and has all removed records by then.
    Receipt(Position),
}

impl StreamName {
    pub fn message<'a>(&'a self, action: Action<'a>) -> Message<'a> {
        Message { db: self.db, stream: &self.key, action }
    }
}

impl fmt::Display for StreamName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "'{}' of database {}", self.key.escape_ascii(), self.db)
    }
}

impl<'a> Message<'a> {
    /// Returns `None` if the bytes are not a message.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (db, mut rest) = bytes.split_first_chunk()?;
        let stream = take_string(&mut rest)?;
        let action = match rest.split_first()? {
            (&ADD, record) => Action::Add(Record::parse(record)?),
            (&REMOVE, id) => Action::Remove(id),
            (&DISCARD, slots) => Action::Discard(slots.as_chunks().0),
            (&DECLARE, flag) => Action::Declare(flag == b"1"),
            (&RECEIPT, position) => Action::Receipt(Position::parse(position)?.0),
            _ => return None,
        };
        Some(Self { db: u16::from_le_bytes(*db), stream, action })
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        let (action, argument) = match self.action {
            Action::Add(record) => (ADD, record.0),
            Action::Remove(id) => (REMOVE, id),
            Action::Discard(slots) => (DISCARD, slots.as_flattened()),
            Action::Declare(is_defined) => (DECLARE, &if is_defined { b"1" } else { b"0" }[..]),
            Action::Receipt(position) => {
                write_head(out, (self.db, self.stream), RECEIPT);
                return position.write(out);
            }
        };
        write_head(out, (self.db, self.stream), action);
        out.extend_from_slice(argument);
    }

    /// Writes an [`Action::Add`] up to its record.
    pub(crate) fn start_add(out: &mut Vec<u8>, db: u16, stream: &[u8]) {
        write_head(out, (db, stream), ADD);
    }
}

fn write_head(out: &mut Vec<u8>, (db, stream): (u16, &[u8]), action: u8) {
    out.extend(db.to_le_bytes());
    put_string(out, &[stream]);
    out.push(action);
}
