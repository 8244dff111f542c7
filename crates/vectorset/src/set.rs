//! The set: names, attributes, vectors and the graph, kept consistent.

use std::fmt;
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use rpds::RedBlackTreeMapSync;
use tsubame_hnsw::pages::{ARC_HEADER_BYTES, Pages, Relocator, arc_bytes, relocate};
use tsubame_hnsw::{Graph, Point, Space};

use crate::search::Match;
use crate::vectors::{Format, Vectors};
use crate::{Id, Projection, Quantization, Vector};

pub const DIMENSIONS_MAX: usize = 65_536;

/// The valid values of [`Settings::m`].
pub const M_RANGE: RangeInclusive<usize> = 4..=4096;

const PAGE_BYTES: usize = 4096;

/// The size of the two allocations that the name index makes per element.
const INDEX_ENTRY_BYTES: usize = 72;

/// The properties that are fixed when a set is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// The dimensions of a stored vector, from 1 to [`DIMENSIONS_MAX`].
    pub dimensions: usize,
    pub quantization: Quantization,
    /// The number of links per element in the upper layers. Layer 0 has twice as many.
    pub m: usize,
}

/// A vector set. A clone shares the memory of its original until one of them changes.
#[derive(Clone)]
pub struct VectorSet {
    settings: Settings,
    projection: Option<Projection>,
    pub(crate) vectors: Vectors,
    pub(crate) graph: Graph,
    records: Pages<Record>,
    index: RedBlackTreeMapSync<Arc<[u8]>, Id>,
    name_bytes: usize,
    attribute_count: usize,
    pub(crate) attribute_bytes: usize,
}

#[derive(Clone, Default)]
struct Record {
    name: Arc<[u8]>,
    attribute: Option<Arc<[u8]>>,
}

/// An element of a set.
#[derive(Clone, Copy)]
pub struct Element<'a> {
    set: &'a VectorSet,
    id: Id,
}

impl VectorSet {
    pub fn new(settings: Settings, projection: Option<Projection>) -> Self {
        let Settings { dimensions, quantization, m } = settings;
        assert!((1..=DIMENSIONS_MAX).contains(&dimensions) && M_RANGE.contains(&m));
        Self {
            settings,
            projection,
            vectors: Vectors::new(Format { quantization, dimensions }),
            graph: Graph::new(m),
            records: Pages::new(1, PAGE_BYTES),
            index: RedBlackTreeMapSync::new_sync(),
            name_bytes: 0,
            attribute_count: 0,
            attribute_bytes: 0,
        }
    }

    pub fn settings(&self) -> Settings {
        self.settings
    }

    pub fn projection(&self) -> Option<&Projection> {
        self.projection.as_ref()
    }

    pub fn len(&self) -> usize {
        self.records.len() as usize
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns `true` if all IDs are in use, so that no element may be added.
    pub fn is_full(&self) -> bool {
        self.records.len() == Id::MAX
    }

    /// Returns the number of elements that have an attribute.
    pub fn attribute_count(&self) -> usize {
        self.attribute_count
    }

    /// Returns the highest layer of the graph.
    pub fn max_level(&self) -> usize {
        if self.is_empty() { 0 } else { self.graph.level(self.graph.entry) }
    }

    pub fn get(&self, name: &[u8]) -> Option<Element<'_>> {
        self.index.get(name).map(|id| Element { set: self, id: *id })
    }

    /// Returns the element at a position below [`VectorSet::len`]. The order is arbitrary.
    pub fn at(&self, position: usize) -> Element<'_> {
        assert!(position < self.len());
        Element { set: self, id: position as Id }
    }

    /// Returns the names from `start` on, in lexicographic order.
    pub fn names_from<'a>(&'a self, start: Bound<&'a [u8]>) -> impl Iterator<Item = &'a [u8]> {
        self.index.range::<[u8], _>((start, Bound::Unbounded)).map(|(name, _)| &**name)
    }

    /// Adds an element, or replaces its vector and keeps its attribute. Returns `true` if it is
    /// new. `components` is already projected. A larger `ef` gives better links.
    pub fn insert(&mut self, name: &[u8], components: &[f32], ef: usize) -> bool {
        let row = self.vectors.format.encode(components);
        let old = self.index.get(name).copied();
        let record = match old {
            Some(id) if self.vectors.get(id).is_equivalent(self.vectors.format.view(&row)) => {
                self.vectors.rows.row_mut(id).copy_from_slice(&row);
                return false;
            }
            Some(id) => self.take(id),
            None => Record { name: name.into(), attribute: None },
        };
        self.push(record.name, record.attribute, &row);
        self.graph.insert(&self.vectors, self.graph.level_for(name), ef);
        old.is_none()
    }

    /// Returns `true` if the element existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.index.get(name).copied().map(|id| self.take(id)).is_some()
    }

    /// Sets the attribute of an element, or removes it if `text` is empty. Returns `true` if the
    /// element exists.
    pub fn set_attribute(&mut self, name: &[u8], text: &[u8]) -> bool {
        let Some(&id) = self.index.get(name) else { return false };
        let new = (!text.is_empty()).then(|| text.into());
        let old = std::mem::replace(&mut self.records.row_mut(id)[0].attribute, new);
        self.attribute_count += usize::from(!text.is_empty());
        self.attribute_count -= usize::from(old.is_some());
        self.attribute_bytes += text.len();
        self.attribute_bytes -= old.map_or(0, |old| old.len());
        true
    }

    pub fn heap_bytes(&self) -> usize {
        let tables = self.vectors.rows.heap_bytes() + self.records.heap_bytes();
        let names = self.name_bytes + self.len() * INDEX_ENTRY_BYTES;
        // The allocator rounds up by a twelfth on average.
        let attributes = (self.attribute_bytes + self.attribute_count * ARC_HEADER_BYTES) * 13 / 12;
        let matrix = self.projection().map_or(0, |it| it.as_bytes().len());
        tables + names + attributes + matrix + self.graph.heap_bytes()
    }

    /// Copies the memory that the set shares with its clones.
    pub fn unshare(&mut self) {
        self.vectors.rows.unshare();
        self.graph.unshare();
        self.projection.as_mut().map(|it| Arc::make_mut(&mut it.matrix));
        self.index = RedBlackTreeMapSync::new_sync();
        for id in 0..self.records.len() {
            let record = &mut self.records.row_mut(id)[0];
            Arc::make_mut(&mut record.name);
            record.attribute.as_mut().map(Arc::make_mut);
            self.index.insert_mut(record.name.clone(), id);
        }
    }

    /// Moves the allocations that `relocator` selects, until its budget runs out. `cursor` starts
    /// at 0 and keeps the position between calls. Returns `true` if the pass is complete.
    pub fn defragment(&mut self, relocator: &mut impl Relocator, cursor: &mut u32) -> bool {
        while *cursor < self.records.len() {
            let id = *cursor;
            self.vectors.rows.relocate(id, relocator);
            self.graph.relocate(id, relocator);
            let Some([record]) = self.records.relocate(id, relocator) else {
                // A clone shares the elements, so moving them would free nothing.
                return true;
            };
            if relocator.should_move(&record.name) {
                record.name = Arc::from(&*record.name);
                self.index.remove_mut(&*record.name);
                self.index.insert_mut(record.name.clone(), id);
            }
            record.attribute.iter_mut().for_each(|text| relocate(text, relocator));
            *cursor += 1;
            if !relocator.has_budget() {
                break;
            }
        }
        *cursor >= self.records.len()
    }

    /// Appends an element to everything but the graph.
    pub(crate) fn push(&mut self, name: Arc<[u8]>, attribute: Option<Arc<[u8]>>, row: &[u32]) {
        self.name_bytes += arc_bytes(name.len());
        self.attribute_count += usize::from(attribute.is_some());
        self.attribute_bytes += attribute.as_ref().map_or(0, |text| text.len());
        self.index.insert_mut(name.clone(), self.records.len());
        self.records.push()[0] = Record { name, attribute };
        self.vectors.rows.push().copy_from_slice(row);
    }

    fn take(&mut self, id: Id) -> Record {
        let record = self.records.row(id)[0].clone();
        self.name_bytes -= arc_bytes(record.name.len());
        self.attribute_count -= usize::from(record.attribute.is_some());
        self.attribute_bytes -= record.attribute.as_ref().map_or(0, |text| text.len());
        self.graph.swap_remove(&self.vectors, id);
        self.vectors.rows.swap_remove(id);
        self.records.swap_remove(id);
        self.index.remove_mut(&*record.name);
        if id < self.records.len() {
            self.index.insert_mut(self.records.row(id)[0].name.clone(), id);
        }
        record
    }
}

impl fmt::Debug for VectorSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VectorSet({} elements, {:?})", self.len(), self.settings)
    }
}

impl<'a> Element<'a> {
    pub fn name(self) -> &'a [u8] {
        &self.set.records.row(self.id)[0].name
    }

    pub fn attribute(self) -> Option<&'a [u8]> {
        self.set.records.row(self.id)[0].attribute.as_deref()
    }

    pub fn vector(self) -> Vector<'a> {
        self.set.vectors.get(self.id)
    }

    /// Returns the highest layer of the graph that contains the element.
    pub fn level(self) -> usize {
        self.set.graph.level(self.id)
    }

    /// Returns the neighbors in a layer up to [`Element::level`].
    pub fn links(self, layer: usize) -> impl ExactSizeIterator<Item = Match<'a>> {
        let Self { set, id } = self;
        set.graph.links(id, layer).iter().map(move |&other| Match {
            element: Element { set, id: other },
            distance: set.vectors.distance(id, other),
        })
    }
}
