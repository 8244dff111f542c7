//! The values of one field in a segment.

use std::ops::Range;
use std::sync::Arc;

use rstar::RTree;
use rstar::primitives::{GeomWithData, Rectangle};
use tsubame_base::sys::size_class;
use tsubame_hnsw::Vector;

use super::originals::Originals;
use super::{Bitmap, Doc, Terms};
use crate::shape::Shape;
use crate::strings::{Interner, allocated_bytes};

/// The bounding box of a shape, and its index.
type ShapeBox = GeomWithData<Rectangle<[f64; 3]>, u32>;

/// Only the members for the type of the field are used. A document can have several values.
#[derive(Debug, Default)]
pub(crate) struct Column {
    /// With `INDEXMISSING`, the documents that lack the field.
    pub missing: Bitmap,
    pub tags: Terms,
    pub originals: Option<Box<Originals>>,
    /// The document of each number, point, vector or shape. Sorted.
    pub docs: Vec<Doc>,
    /// Each number, the latitude of each point, or the serial number of each vector.
    pub numbers: Vec<f64>,
    pub longitudes: Vec<f64>,
    /// Shared with the graph, and with other versions of the document.
    pub vectors: Vec<Arc<Vector>>,
    pub shapes: Vec<Arc<Shape>>,
    boxes: Option<Box<RTree<ShapeBox>>>,
    /// The indexes of `numbers`, ordered by their values and then by index.
    order: Vec<u32>,
    /// For `SORTABLE` strings, the number of the sort key of each document.
    pub sort_numbers: Vec<u32>,
    /// Each is empty for a missing value, or a marker and the sort key.
    sort_keys: Interner,
}

impl Column {
    /// Returns the indexes of the values of a document.
    #[inline]
    pub(crate) fn values_of(&self, doc: Doc) -> Range<usize> {
        let start = self.first_value(doc);
        start..start + self.docs[start..].iter().take_while(|it| **it == doc).count()
    }

    /// Returns the index of the first value that belongs to this document or to a later one.
    #[inline]
    fn first_value(&self, doc: Doc) -> usize {
        // Usually each document has one value.
        let guess = doc as usize;
        let is_start =
            self.docs.get(guess) == Some(&doc) && (guess == 0 || self.docs[guess - 1] < doc);
        if is_start { guess } else { self.docs.partition_point(|it| *it < doc) }
    }

    #[inline]
    pub(crate) fn first_number(&self, doc: Doc) -> Option<f64> {
        let start = self.first_value(doc);
        (self.docs.get(start) == Some(&doc)).then(|| self.numbers[start])
    }

    /// Returns the indexes of the numbers from `min` to `max`, inclusive.
    pub(crate) fn between(&self, min: f64, max: f64) -> &[u32] {
        let number = |index: &u32| self.numbers[*index as usize];
        let rest = &self.order[self.order.partition_point(|it| number(it) < min)..];
        &rest[..rest.partition_point(|it| number(it) <= max)]
    }

    #[inline]
    pub(crate) fn sort_key(&self, doc: Doc) -> Option<&[u8]> {
        self.sort_keys.strings.get(*self.sort_numbers.get(doc as usize)?).get(1..)
    }

    /// Iterates over the documents with a number, by their first one and then by document.
    pub(crate) fn by_number(&self) -> impl DoubleEndedIterator<Item = Doc> {
        let indexes = self.order.iter().map(|index| *index as usize);
        indexes.filter(|it| *it == 0 || self.docs[it - 1] != self.docs[*it]).map(|it| self.docs[it])
    }

    /// Iterates over the indexes of the shapes whose bounding boxes touch that of `other`.
    pub(crate) fn shapes_near(&self, other: &Shape) -> impl Iterator<Item = usize> {
        let near =
            self.boxes.iter().flat_map(|it| it.locate_in_envelope_intersecting(other.envelope()));
        near.map(|it| it.data as usize)
    }

    /// Returns the bound of [`Column::sort_numbers`].
    pub(crate) fn sort_key_count(&self) -> usize {
        self.sort_keys.strings.len() as usize
    }

    /// Returns the document with the vector that has this serial number.
    #[inline]
    pub(crate) fn owner(&self, serial: u64) -> Option<Doc> {
        let (serial, number) = (serial as f64, |index: &u32| self.numbers[*index as usize]);
        if number(self.order.last()?) < serial {
            return None;
        }
        let place = self.order.binary_search_by(|it| number(it).total_cmp(&serial)).ok()?;
        Some(self.docs[self.order[place] as usize])
    }

    pub(super) fn push_sort_key(&mut self, key: Option<&[u8]>) {
        let marked = key.map(|key| [b"$", key].concat()).unwrap_or_default();
        self.sort_numbers.push(self.sort_keys.intern(&marked));
    }

    pub(super) fn seal(&mut self, doc_count: Doc) {
        // The sum turns -0 into 0.
        let mut pairs: Vec<(f64, u32)> = self.numbers.iter().map(|it| it + 0.0).zip(0..).collect();
        pairs.sort_unstable_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        self.order = pairs.iter().map(|pair| pair.1).collect();
        self.shapes.shrink_to_fit();
        let boxes = self
            .shapes
            .iter()
            .zip(0..)
            .map(|(it, index)| ShapeBox::new(it.envelope().into(), index));
        self.boxes = (!self.shapes.is_empty()).then(|| RTree::bulk_load(boxes.collect()).into());
        self.tags.seal_tags(doc_count);
        self.docs.shrink_to_fit();
        self.numbers.shrink_to_fit();
        self.longitudes.shrink_to_fit();
        self.vectors.shrink_to_fit();
        self.sort_numbers.shrink_to_fit();
        self.sort_keys.seal();
        self.originals.iter_mut().for_each(|it| it.seal());
    }

    pub(crate) fn vector_bytes(&self) -> usize {
        let each = self.vectors.first().map_or(0, |vector| {
            let elements = vector.bytes().len();
            size_class(elements) + size_class(vector.heap_bytes() - elements)
        });
        allocated_bytes(&self.vectors) + self.vectors.len() * each
    }

    pub(crate) fn sort_key_bytes(&self) -> usize {
        self.sort_keys.strings.heap_bytes() + allocated_bytes(&self.sort_numbers)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.missing.serialized_size()
            + self.tags.heap_bytes()
            + self.originals.as_ref().map_or(0, |it| it.heap_bytes())
            + self.sort_key_bytes()
            + allocated_bytes(&self.docs)
            + allocated_bytes(&self.order)
            + allocated_bytes(&self.numbers)
            + allocated_bytes(&self.longitudes)
            + self.vector_bytes()
            + self
                .shapes
                .iter()
                .map(|shape| 24 + 2 * size_of::<ShapeBox>() + shape.heap_bytes())
                .sum::<usize>()
    }
}
