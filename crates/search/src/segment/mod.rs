//! A segment: an immutable index of some documents, which are numbered from 0 in the order of
//! their writes. It does not know which of them have been deleted.

mod block;
mod build;
mod column;
mod combine;
mod originals;
mod terms;
mod trigrams;

use std::sync::OnceLock;

use hashbrown::HashTable;
pub(crate) use roaring::RoaringBitmap as Bitmap;
use tsubame_base::sys::size_class;

pub(crate) use self::block::{Occurrence, Posting};
pub(crate) use self::build::SegmentBuilder;
pub(crate) use self::column::Column;
pub(crate) use self::terms::Terms;
use crate::slots::SlotIndex;
use crate::strings::{Strings, allocated_bytes, hasher};

/// The number of a document in its segment.
pub(crate) type Doc = u32;

/// A segment with fewer documents has no structures that only save time.
const LARGE_DOCS_MIN: Doc = 128;

#[derive(Debug, Default)]
pub(crate) struct Segment {
    pub keys: Strings,
    by_key: HashTable<Doc>,
    /// The digest of the indexed values of each document.
    pub digests: Vec<u64>,
    pub norms: Vec<Norms>,
    /// The documents by their length, and then by number. Empty in a small segment.
    pub by_length: Vec<Doc>,
    /// The words of all text fields.
    pub text: Terms,
    /// One item per field that the schema had when the segment was built.
    columns: Vec<Column>,
    /// The documents by hash slot. Only a cluster needs this, and builds it on first use.
    pub by_slot: OnceLock<SlotIndex>,
    /// What the allocator has reserved for all of the above, except for `by_slot`.
    pub bytes: usize,
}

/// What the scorers need to know of a document. An occurrence counts with the weight of its field.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Norms {
    /// The number of words.
    pub length: f32,
    /// The number of occurrences of the most frequent word.
    pub frequency_max: f32,
    pub score: f32,
}

impl Segment {
    pub(crate) fn len(&self) -> Doc {
        self.keys.len()
    }

    /// Returns the document of a key. `hash` is that of [`hash_key`].
    #[inline]
    pub(crate) fn find(&self, hash: u64, key: &[u8]) -> Option<Doc> {
        self.by_key.find(hash, |doc| self.keys.get(*doc) == key).copied()
    }

    /// Returns `None` for a field that was added later. No document has a value for it.
    pub(crate) fn column(&self, field: usize) -> Option<&Column> {
        self.columns.get(field)
    }

    pub(crate) fn columns(&self) -> &[Column] {
        &self.columns
    }

    pub(crate) fn all(&self) -> Bitmap {
        let mut all = Bitmap::new();
        all.insert_range(0..self.len());
        all
    }

    /// Builds the lookup structures, after all documents have been added.
    fn seal(mut self) -> Self {
        let hash = |doc: &Doc| hash_key(self.keys.get(*doc));
        let mut by_key = HashTable::with_capacity(self.len() as usize);
        (0..self.len()).for_each(|doc| _ = by_key.insert_unique(hash(&doc), doc, hash));
        self.by_key = by_key;
        if self.len() >= LARGE_DOCS_MIN {
            let mut pairs =
                Vec::from_iter(self.norms.iter().map(|it| it.length.to_bits()).zip(0..));
            pairs.sort_unstable();
            self.by_length = pairs.iter().map(|pair| pair.1).collect();
        }
        self.keys.shrink_to_fit();
        self.text.seal();
        self.columns.iter_mut().for_each(|column| column.seal(self.keys.len()));
        self.bytes = size_class(size_of::<Self>())
            + self.keys.heap_bytes()
            + size_class(self.by_key.allocation_size())
            + shrink(&mut self.digests)
            + shrink(&mut self.norms)
            + shrink(&mut self.by_length)
            + shrink(&mut self.columns)
            + self.text.heap_bytes()
            + self.columns.iter().map(Column::heap_bytes).sum::<usize>();
        self
    }
}

#[inline]
pub(crate) fn hash_key(key: &[u8]) -> u64 {
    hasher().hash_one(key)
}

/// Frees the spare capacity of a list, and returns its size in bytes.
fn shrink<T>(list: &mut Vec<T>) -> usize {
    list.shrink_to_fit();
    allocated_bytes(list)
}

/// Returns at most `count` items. Unlike `collect`, this does not make a set count all its documents.
pub(crate) fn first_docs(mut docs: impl Iterator<Item = Doc>, count: usize) -> Vec<Doc> {
    std::iter::from_fn(|| docs.next()).take(count).collect()
}

pub(crate) fn to_list(docs: &Bitmap) -> Vec<Doc> {
    if let Some((min, max)) = docs.min().zip(docs.max())
        && u64::from(max - min) + 1 == docs.len()
    {
        return (min..max + 1).collect();
    }
    let mut list = Vec::with_capacity(docs.len() as usize);
    // This is faster than `collect`.
    docs.iter().for_each(|doc| list.push(doc));
    list
}

/// Converts documents in any order, with repetitions, to a set. `len` is that of their segment.
pub(crate) fn to_bitmap(mut docs: Vec<Doc>, len: Doc) -> Bitmap {
    if docs.len() > 64 && docs.len() > len as usize / 256 {
        let mut bits = vec![0u8; len.div_ceil(8) as usize];
        docs.iter().for_each(|doc| bits[*doc as usize / 8] |= 1 << (doc % 8));
        return Bitmap::from_lsb0_bytes(0, &bits);
    }
    docs.sort_unstable();
    docs.dedup();
    Bitmap::from_sorted_iter(docs).expect("the documents are sorted")
}
