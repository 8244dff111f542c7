//! The HNSW graph. It knows elements only by their IDs and vectors.
//!
//! ```text
//! row = number of links | predecessor | successor | ordinary links | unused
//! ```
//!
//! # Invariants
//! - Links are mutual, and an element has at most one ordinary link or ring position per neighbor.
//! - No element is its own neighbor. No invariant depends on a distance, because the distance of a
//!   vector from itself need not be 0.
//! - The predecessors and successors of a layer form one ring. In a ring of one or two elements,
//!   the predecessor is also the successor.
//! - The entry point has the highest level.

mod insert;
mod remove;
mod saved;
mod walk;

use std::sync::Arc;

pub use saved::{InvalidLinks, SavedLinks};
pub use walk::{Candidate, Nearest, Walk};

use crate::Id;
use crate::pages::{ARC_HEADER_BYTES, Pages, Relocator, relocate};

/// The highest layer. Layers are numbered from 0.
pub const LEVEL_MAX: usize = 16;

/// The graph of a set with a larger M is built as for this one.
const DEGREE_MAX: usize = 128;

const PAGE_BYTES: usize = 4096;

/// Positions in a row.
const COUNT: usize = 0;
const PREDECESSOR: usize = 1;
const SUCCESSOR: usize = 2;

const RING_LINKS: usize = 2;

/// A clone shares the memory of its original until one of them changes.
#[derive(Clone)]
pub struct Graph {
    /// The rows of layer 0.
    base: Pages<u32>,
    /// For each element, its rows in the layers above.
    upper: Pages<Option<Arc<[u32]>>>,
    upper_bytes: usize,
    /// The limit on the links of an element in an upper layer. Layer 0 allows twice as many.
    degree: usize,
    /// The element at which searches start. It has no meaning in an empty graph.
    pub entry: Id,
}

impl Graph {
    /// `m` is at least 4.
    pub fn new(m: usize) -> Self {
        let degree = m.min(DEGREE_MAX);
        let (base, upper) = (Pages::new(1 + 2 * degree, PAGE_BYTES), Pages::new(1, PAGE_BYTES));
        Self { base, upper, upper_bytes: 0, degree, entry: 0 }
    }

    #[inline]
    pub fn len(&self) -> u32 {
        self.base.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the level of a new element. One element in M reaches each further layer.
    pub fn level_for(&self, name: &[u8]) -> usize {
        let quotient = u64::MAX / xxhash_rust::xxh3::xxh3_64(name).max(1);
        (quotient.ilog(self.degree as u64) as usize).min(LEVEL_MAX - 1)
    }

    /// Returns the highest layer that contains an element.
    #[inline]
    pub fn level(&self, id: Id) -> usize {
        self.upper.row(id)[0].as_ref().map_or(0, |rows| rows.len() / (1 + self.degree))
    }

    #[inline]
    pub fn capacity(&self, layer: usize) -> usize {
        if layer == 0 { 2 * self.degree } else { self.degree }
    }

    /// Returns the distinct neighbors of an element, starting with those in the ring.
    #[inline]
    pub fn links(&self, id: Id, layer: usize) -> &[Id] {
        let row = self.row(id, layer);
        match (row[PREDECESSOR], row[SUCCESSOR]) {
            (predecessor, _) if predecessor == id => &[],
            (predecessor, successor) if predecessor == successor => &row[SUCCESSOR..=SUCCESSOR],
            _ => &row[PREDECESSOR..=row[COUNT] as usize],
        }
    }

    /// Appends an element that is a ring of its own in each layer.
    pub fn push(&mut self, level: usize) -> Id {
        let (id, words) = (self.len(), level * (1 + self.degree));
        self.base.push();
        self.upper.push()[0] = (level > 0).then(|| std::iter::repeat_n(0, words).collect());
        self.upper_bytes += self.upper_bytes_of(id);
        (0..=level).for_each(|layer| self.set_links(id, layer, &[id, id]));
        id
    }

    /// Extends the entry point to `level`, if that is higher. The height of the graph thus depends
    /// only on the levels that were drawn, although copies of a vector stay in layer 0.
    fn raise_entry(&mut self, level: usize) {
        let (id, top) = (self.entry, self.level(self.entry));
        if level <= top {
            return;
        }
        self.upper_bytes -= self.upper_bytes_of(id);
        let rows = &mut self.upper.row_mut(id)[0];
        let mut words = rows.as_deref().unwrap_or_default().to_vec();
        words.resize(level * (1 + self.degree), 0);
        *rows = Some(words.into());
        self.upper_bytes += self.upper_bytes_of(id);
        (top + 1..=level).for_each(|layer| self.set_links(id, layer, &[id, id]));
    }

    /// Replaces the links of an element, starting with its predecessor and its successor.
    fn set_links(&mut self, id: Id, layer: usize, links: &[Id]) {
        let row = self.row_mut(id, layer);
        row[COUNT] = links.len() as u32;
        row[PREDECESSOR..=links.len()].copy_from_slice(links);
    }

    /// Adds an ordinary link if the elements differ, have room and are not linked yet.
    fn try_link(&mut self, a: Id, b: Id, layer: usize) -> bool {
        let can_link = a != b
            && self.has_room(a, layer)
            && self.has_room(b, layer)
            && !self.are_linked(a, b, layer);
        if can_link {
            for (from, to) in [(a, b), (b, a)] {
                let row = self.row_mut(from, layer);
                row[COUNT] += 1;
                row[row[COUNT] as usize] = to;
            }
        }
        can_link
    }

    pub fn heap_bytes(&self) -> usize {
        self.base.heap_bytes() + self.upper.heap_bytes() + self.upper_bytes
    }

    pub fn unshare(&mut self) {
        self.base.unshare();
        for id in 0..self.len() {
            self.upper.row_mut(id)[0].as_mut().map(Arc::make_mut);
        }
    }

    /// Offers the allocations of an element to `relocator`.
    pub fn relocate(&mut self, id: Id, relocator: &mut impl Relocator) {
        self.base.relocate(id, relocator);
        if let Some([Some(rows)]) = self.upper.relocate(id, relocator) {
            relocate(rows, relocator);
        }
    }

    /// Panics if an invariant is violated. For tests.
    pub fn assert_invariants(&self) {
        let top = (0..self.len()).map(|id| self.level(id)).max();
        let Some(top) = top else { return };
        assert_eq!(self.level(self.entry), top, "the level of the entry point");
        assert_eq!(self.upper_bytes, (0..self.len()).map(|id| self.upper_bytes_of(id)).sum());
        for layer in 0..=top {
            let members = Vec::from_iter((0..self.len()).filter(|id| self.level(*id) >= layer));
            for &id in &members {
                let (row, links) = (self.row(id, layer), self.links(id, layer));
                assert_eq!(row[COUNT] as usize, links.len().max(RING_LINKS), "{id} has {row:?}");
                assert_eq!(self.row(row[SUCCESSOR], layer)[PREDECESSOR], id, "{id} has {row:?}");
                for (at, &other) in links.iter().enumerate() {
                    let is_distinct = other != id && !links[..at].contains(&other);
                    assert!(is_distinct && self.are_linked(other, id, layer), "{id} has {row:?}");
                }
            }
            let next =
                |id: &Id| Some(self.row(*id, layer)[SUCCESSOR]).filter(|it| *it != self.entry);
            let ring = std::iter::successors(Some(self.entry), next);
            assert_eq!(ring.count(), members.len(), "the ring of layer {layer}");
        }
    }

    fn upper_bytes_of(&self, id: Id) -> usize {
        self.upper.row(id)[0].as_ref().map_or(0, |rows| ARC_HEADER_BYTES + size_of_val(&**rows))
    }

    fn ordinary_links(&self, id: Id, layer: usize) -> &[Id] {
        self.links(id, layer).get(RING_LINKS..).unwrap_or_default()
    }

    fn has_room(&self, id: Id, layer: usize) -> bool {
        (self.row(id, layer)[COUNT] as usize) < self.capacity(layer)
    }

    fn are_linked(&self, a: Id, b: Id, layer: usize) -> bool {
        self.links(a, layer).contains(&b)
    }

    /// Removes the ordinary link between two elements, if there is one.
    fn unlink(&mut self, a: Id, b: Id, layer: usize) {
        for (from, to) in [(a, b), (b, a)] {
            let row = self.row(from, layer);
            if let Some(at) = (SUCCESSOR + 1..=row[COUNT] as usize).find(|at| row[*at] == to) {
                let row = self.row_mut(from, layer);
                row[at] = row[row[COUNT] as usize];
                row[COUNT] -= 1;
            }
        }
    }

    /// Makes `b` the successor of `a`.
    fn join_ring(&mut self, a: Id, b: Id, layer: usize) {
        self.unlink(a, b, layer);
        self.row_mut(a, layer)[SUCCESSOR] = b;
        self.row_mut(b, layer)[PREDECESSOR] = a;
    }

    #[inline]
    fn row(&self, id: Id, layer: usize) -> &[u32] {
        if layer == 0 {
            return self.base.row(id);
        }
        let rows = self.upper.row(id)[0].as_ref().expect("the element is in the layer");
        &rows[(layer - 1) * (1 + self.degree)..][..=self.degree]
    }

    fn row_mut(&mut self, id: Id, layer: usize) -> &mut [u32] {
        if layer == 0 {
            return self.base.row_mut(id);
        }
        let rows = self.upper.row_mut(id)[0].as_mut().expect("the element is in the layer");
        &mut Arc::make_mut(rows)[(layer - 1) * (1 + self.degree)..][..=self.degree]
    }
}
