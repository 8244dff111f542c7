//! A quicklist node: a listpack of entries, or one large entry.

use super::compress::Compressed;
use super::{ENTRY_OVERHEAD, NodeLimit};
use crate::listpack::{Listpack, Needle, Value};
use crate::node_compression::ReadCount;
use crate::node_tiering::StoredNode;
use crate::thin::{Format, Thin};

/// A node of the list.
#[derive(Clone)]
pub(super) enum Node {
    /// The count is duplicated here, so that indexing can skip nodes without reading their
    /// listpacks.
    Packed {
        count: u32,
        entries: Listpack,
    },
    Plain(Plain),
    /// A packed or a plain node in compressed form.
    Compressed {
        count: u32,
        is_plain: bool,
        reads: ReadCount,
        data: Compressed,
    },
    /// Any other node, with a record on the SSD tier.
    Stored {
        count: u32,
        stored: Box<StoredNode<Node, ()>>,
    },
}

/// A borrowed uncompressed node, as written to RDB.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeRef<'a> {
    Packed(&'a Listpack),
    Plain(&'a [u8]),
}

impl<'a> NodeRef<'a> {
    /// Returns the entry at `offset`, which must be within the node.
    pub(crate) fn value(self, offset: usize) -> Value<'a> {
        match self {
            Self::Packed(entries) => {
                entries.get(offset as isize).expect("the offset is within the node")
            }
            Self::Plain(value) => Value::Str(value),
        }
    }

    pub(crate) fn values(self) -> impl Iterator<Item = Value<'a>> {
        self.values_from(0)
    }

    /// Returns the entries from `offset` on, which must be within the node.
    pub(crate) fn values_from(self, offset: usize) -> impl Iterator<Item = Value<'a>> {
        let (packed, plain) = match self {
            Self::Packed(it) => (it.seek(offset as isize).map(|at| it.iter_from(at)), None),
            Self::Plain(value) => (None, Some(Value::Str(value))),
        };
        packed.into_iter().flatten().chain(plain)
    }

    /// Returns the offset of the first entry that matches.
    pub(super) fn position(self, needle: &Needle<'_>) -> Option<usize> {
        match self {
            Self::Packed(entries) => entries.iter().position(|entry| needle.matches(entry)),
            Self::Plain(value) => needle.matches(Value::Str(value)).then_some(0),
        }
    }
}

#[derive(Clone)]
pub(super) struct Plain(pub(super) Thin<PlainHeader>);

/// The format of a plain node: an 8-byte length, followed by the bytes.
pub(super) struct PlainHeader;

impl Node {
    pub(super) fn packed(entries: Listpack) -> Self {
        let count = entries.len() as u32;
        Self::Packed { count, entries }
    }

    pub(super) fn from_value(value: &[u8], limit: NodeLimit) -> Self {
        if limit.is_large(value.len()) {
            Self::Plain(Plain::new(value))
        } else {
            let mut entries = Listpack::new();
            entries.push_back(value);
            Self::Packed { count: 1, entries }
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Packed { count, .. }
            | Self::Compressed { count, .. }
            | Self::Stored { count, .. } => *count as usize,
            Self::Plain(_) => 1,
        }
    }

    /// Returns the size of the listpack or of the plain entry.
    pub(super) fn uncompressed_bytes(&self) -> usize {
        match self {
            Self::Packed { entries, .. } => entries.bytes(),
            Self::Plain(plain) => plain.value().len(),
            Self::Compressed { data, .. } => data.uncompressed_len(),
            Self::Stored { stored, .. } => stored.bytes as usize,
        }
    }

    /// Borrows a node that is not compressed. See also [`Node::read`].
    pub(super) fn as_ref(&self) -> NodeRef<'_> {
        match self {
            Self::Packed { entries, .. } => NodeRef::Packed(entries),
            Self::Plain(plain) => NodeRef::Plain(plain.value()),
            Self::Compressed { .. } => unreachable!("the node must be decompressed first"),
            Self::Stored { stored, .. } => stored.get().as_ref(),
        }
    }

    pub(super) fn contains(&self, needle: &Needle<'_>) -> bool {
        self.read(|node| node.position(needle).is_some())
    }

    /// Returns the count and the listpack of this node if `value` fits into it.
    pub(super) fn listpack_with_space(
        &mut self,
        value: &[u8],
        limit: NodeLimit,
    ) -> Option<(&mut u32, &mut Listpack)> {
        if let Self::Stored { .. } = self {
            self.discard_record();
        }
        match self {
            Self::Packed { count, entries } if !limit.is_large(value.len()) => {
                let bytes = entries.bytes() + value.len() + ENTRY_OVERHEAD;
                (!limit.is_exceeded(bytes, *count as usize + 1)).then_some((count, entries))
            }
            _ => None,
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::Packed { entries, .. } => entries.heap_bytes(),
            Self::Plain(plain) => plain.0.heap_bytes(),
            Self::Compressed { data, .. } => data.0.0.heap_bytes(),
            Self::Stored { stored, .. } => stored.heap_bytes(),
        }
    }
}

impl Plain {
    pub(super) fn new(value: &[u8]) -> Self {
        let mut bytes = Vec::with_capacity(8 + value.len());
        bytes.extend_from_slice(&(value.len() as u64).to_le_bytes());
        bytes.extend_from_slice(value);
        Self(Thin::new(&bytes))
    }

    pub(super) fn value(&self) -> &[u8] {
        &self.0.as_slice()[PlainHeader::HEADER..]
    }
}

impl Format for PlainHeader {
    const HEADER: usize = 8;

    #[inline]
    fn total_len(header: &[u8]) -> usize {
        let len =
            u64::from_le_bytes(header[..8].try_into().expect("the header is eight bytes long"));
        8 + len as usize
    }
}
