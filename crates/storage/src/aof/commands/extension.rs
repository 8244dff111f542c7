//! Encodes the items of an extension value as commands of bounded size.

use tsubame_types::snapshot::ModuleItem;

use super::{BUFFER_BYTES, STREAMED_RESTORE_BYTES_MAX, write_batched, write_bulk, write_command};
use crate::object::value::Extension;
use crate::rdb::{ModulePayload, PIECES_MARKER};

/// A piece is one node of a list. Even the smallest device of tiered storage can take it.
const PIECE_BYTES: usize = 8 << 10;

#[derive(Debug)]
pub(super) enum ExtensionWriter {
    /// An array becomes `ARMSET` and `ARSEEK` commands.
    Array(ArrayItems),
    /// A module value becomes one `RESTORE`, unless its payload exceeds `bytes_max`.
    Whole { payload: ModulePayload, bytes_max: usize },
    /// A module value becomes a list of pieces, and a `RESTORE-PIECES`.
    Pieces(ModulePayload),
}

/// The numbers among the items of an array: its count, whether it has a cursor, the cursor if so,
/// and then the index and the tag of each element.
#[derive(Debug, Default)]
pub(super) struct ArrayItems {
    seen: u8,
    cursor: Option<u64>,
    last_two: [u64; 2],
}

impl Default for ExtensionWriter {
    /// Returns a writer for further pieces of a value that another writer has started.
    fn default() -> Self {
        Self::Pieces(ModulePayload::default())
    }
}

impl ExtensionWriter {
    pub(super) fn new(value: &dyn Extension, bytes_max: usize) -> Self {
        match value.descriptor().module_id() {
            Some(_) => Self::Whole { payload: ModulePayload::start(value), bytes_max },
            None => Self::Array(ArrayItems::default()),
        }
    }

    /// Returns a writer that receives the type ID and the items as chunks of serialized bytes.
    pub(super) fn for_serialized_module() -> Self {
        Self::Whole { payload: ModulePayload::without_id(), bytes_max: STREAMED_RESTORE_BYTES_MAX }
    }

    /// Returns the index and the value if the item completes an element of an array.
    pub(super) fn write<'a>(
        &mut self,
        out: &mut Vec<u8>,
        key: &[u8],
        item: ModuleItem<'a>,
    ) -> Option<(u64, &'a [u8])> {
        let (payload, bytes_max) = match self {
            Self::Array(array) => return array.read(item),
            Self::Whole { payload, bytes_max } => (payload, *bytes_max),
            Self::Pieces(payload) => (payload, BUFFER_BYTES),
        };
        payload.write(item);
        if payload.bytes.len() > bytes_max {
            self.flush(out, key);
        }
        None
    }

    /// Writes the items of a module value so far as pieces.
    pub(super) fn flush(&mut self, out: &mut Vec<u8>, key: &[u8]) {
        if let Self::Whole { .. } = self {
            write_command(out, &[b"RPUSH", key, PIECES_MARKER]);
        }
        if let Self::Whole { payload, .. } | Self::Pieces(payload) = self {
            write_pieces(out, key, &payload.bytes);
            *self = Self::default();
        }
    }

    /// Returns the memory that holds items which are in no command yet.
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::Array(_) => 0,
            Self::Whole { payload, .. } | Self::Pieces(payload) => payload.bytes.capacity(),
        }
    }

    /// Writes the commands that complete the value.
    pub(super) fn finish(self, out: &mut Vec<u8>, key: &[u8]) {
        match self {
            Self::Array(ArrayItems { cursor: None, .. }) => {}
            Self::Array(ArrayItems { cursor: Some(cursor), .. }) => {
                write_command(out, &[b"ARSEEK", key, (cursor + 1).to_string().as_bytes()]);
            }
            Self::Whole { mut payload, .. } => {
                payload.end();
                write_command(out, &[b"RESTORE", key, b"0", &payload.with_footer()]);
            }
            Self::Pieces(mut payload) => {
                payload.end();
                Self::Pieces(payload).flush(out, key);
                write_command(out, &[b"RESTORE-PIECES", key]);
            }
        }
    }
}

impl ArrayItems {
    fn read<'a>(&mut self, item: ModuleItem<'a>) -> Option<(u64, &'a [u8])> {
        match item {
            ModuleItem::Bytes(value) => return Some((self.last_two[0], value)),
            ModuleItem::Unsigned(number) => {
                if self.seen == 2 && self.last_two[1] == 1 {
                    self.cursor = Some(number);
                }
                self.seen = self.seen.saturating_add(1);
                self.last_two = [self.last_two[1], number];
            }
            _ => unreachable!("an array has only numbers and strings"),
        }
        None
    }
}

/// Appends the commands that add `bytes` of a payload to the list of its pieces.
pub(super) fn write_pieces(out: &mut Vec<u8>, key: &[u8], bytes: &[u8]) {
    write_batched(out, b"RPUSH", key, 1, bytes.chunks(PIECE_BYTES), write_bulk);
}
