//! Keeps the pending entries and idempotent IDs that refer to deleted entries of a stream.
//!
//! `XCLAIM` and `XIDMPRECORD` need an existing entry. A placeholder is therefore added in its
//! position, and deleted at the end.

use std::collections::BTreeSet;

use tsubame_types::stream::{StreamId, StreamMetadata, StreamPart};

use super::{write_command, write_stream_ids};

/// The IDs to which the groups and the producers of a stream refer.
#[derive(Debug, Default, Clone)]
pub struct References {
    ids: BTreeSet<StreamId>,
    last_id: Option<StreamId>,
}

impl References {
    /// Adds the references in a part. The parts must come in order.
    pub fn add(&mut self, part: &StreamPart<'_>) {
        // No entry can be added outside this range.
        let is_valid = |id: &StreamId| *id > StreamId::ZERO && Some(*id) <= self.last_id;
        match part {
            StreamPart::Metadata(metadata, _) => self.last_id = Some(metadata.last_id),
            StreamPart::Pending(id, ..) => self.ids.extend(Some(*id).filter(is_valid)),
            StreamPart::Producer(_, iids) => {
                self.ids.extend(iids.iter().map(|(_, id)| id).filter(is_valid));
            }
            _ => {}
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Placeholders {
    /// The references after the last entry that was written.
    remaining: BTreeSet<StreamId>,
    added: Vec<StreamId>,
    first_entry: Option<StreamId>,
    metadata: StreamMetadata,
}

impl Placeholders {
    pub(super) fn new(references: References) -> Self {
        Self { remaining: references.ids, ..Self::default() }
    }

    /// Adds the placeholders that precede the next entry, or all for `None`.
    pub(super) fn add_before(&mut self, out: &mut Vec<u8>, key: &[u8], next: Option<StreamId>) {
        self.first_entry = self.first_entry.or(next);
        while let Some(&id) = self.remaining.first().filter(|id| next.is_none_or(|it| **id <= it)) {
            self.remaining.pop_first();
            if Some(id) != next {
                write_command(out, &[b"XADD", key, &id.to_text(), b"x", b"y"]);
                self.added.push(id);
            }
        }
    }

    /// Returns the metadata of the stream with its placeholders. That of the stream itself is set
    /// when they have been deleted.
    pub(super) fn include_in(&mut self, metadata: StreamMetadata) -> StreamMetadata {
        self.metadata = metadata;
        let len = metadata.len + self.added.len() as u64;
        StreamMetadata { len, entries_added: metadata.entries_added.max(len), ..metadata }
    }

    /// Deletes the placeholders. Unlike `XDEL`, trimming keeps the highest deleted ID.
    pub(super) fn delete(self, out: &mut Vec<u8>, key: &[u8]) {
        match self.first_entry {
            _ if self.added.is_empty() => return,
            None => write_command(out, &[b"XTRIM", key, b"MAXLEN", b"0"]),
            Some(first) => {
                write_command(out, &[b"XTRIM", key, b"MINID", &first.to_text()]);
                for id in self.added.iter().filter(|id| **id > first) {
                    write_command(out, &[b"XDEL", key, &id.to_text()]);
                }
            }
        }
        write_stream_ids(out, key, self.metadata);
    }
}
