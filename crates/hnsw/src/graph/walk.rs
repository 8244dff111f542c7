//! The best-first search of the graph.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::Graph;
use crate::kernels::prefetch;
use crate::{Id, Point, Space};

const SIGN: u32 = 1 << 31;

/// An element and its distance, ordered by distance and then by ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Candidate(u64);

impl Candidate {
    #[inline]
    pub fn new(distance: f32, id: Id) -> Self {
        // These bits have the same order as the values.
        let bits = distance.to_bits();
        Self((u64::from(if bits & SIGN == 0 { bits | SIGN } else { !bits }) << 32) | u64::from(id))
    }

    #[inline]
    pub fn distance(self) -> f32 {
        let bits = (self.0 >> 32) as u32;
        f32::from_bits(if bits & SIGN == 0 { !bits } else { bits ^ SIGN })
    }

    #[inline]
    pub fn id(self) -> Id {
        self.0 as Id
    }
}

/// The nearest candidates so far, up to a limit of at least one.
pub struct Nearest {
    heap: BinaryHeap<Candidate>,
    limit: usize,
    /// The farthest candidate, once the limit is reached.
    bound: Candidate,
}

impl Nearest {
    pub fn new(limit: usize) -> Self {
        Self { heap: BinaryHeap::with_capacity(limit.min(1024)), limit, bound: Candidate(u64::MAX) }
    }

    #[inline]
    pub fn has_room_for(&self, candidate: Candidate) -> bool {
        candidate <= self.bound
    }

    /// Adds a candidate for which there is room.
    #[inline]
    pub fn push(&mut self, candidate: Candidate) {
        if self.heap.len() < self.limit {
            self.heap.push(candidate);
        } else if let Some(mut farthest) = self.heap.peek_mut() {
            *farthest = candidate;
        }
        if self.heap.len() == self.limit {
            self.bound = self.heap.peek().copied().unwrap_or(self.bound);
        }
    }

    pub fn into_sorted(self) -> Vec<Candidate> {
        let mut candidates = self.heap.into_vec();
        candidates.sort_unstable();
        candidates
    }
}

/// A search for the elements near `target` in a graph that is not empty.
pub struct Walk<'a, S: Space> {
    pub graph: &'a Graph,
    pub vectors: S,
    pub target: S::Point,
    /// The number of results per layer.
    pub ef: usize,
    /// The limit on the elements whose links are followed.
    pub expansions_max: usize,
    /// Ignores links between equal vectors, so that copies of one vector do not fill the results.
    pub skips_equal: bool,
}

impl<S: Space> Walk<'_, S> {
    /// Moves greedily from the entry point through the layers above `layer`.
    pub fn descend_to(&self, layer: usize) -> Candidate {
        let mut best = self.measure(self.graph.entry);
        for layer in (layer + 1..=self.graph.level(self.graph.entry)).rev() {
            while let Some(next) = self.nearest_link(best.id(), layer).filter(|it| *it < best) {
                best = next;
            }
        }
        best
    }

    /// Returns the nearest elements of a layer that `accept` allows, nearest first. The flag is
    /// `false` if the search has stopped at `expansions_max`.
    pub fn search(
        &self,
        start: Candidate,
        layer: usize,
        mut accept: impl FnMut(Id) -> bool,
    ) -> (Vec<Candidate>, bool) {
        let mut visited = Visited(vec![0; self.graph.len().div_ceil(64) as usize]);
        let (mut nearest, mut queue) = (Nearest::new(self.ef), BinaryHeap::with_capacity(512));
        let mut fresh = Vec::with_capacity(self.graph.capacity(layer));
        visited.insert(start.id());
        queue.push(Reverse(start));
        if accept(start.id()) {
            nearest.push(start);
        }
        for _ in 0..self.expansions_max {
            let Some(Reverse(current)) = queue.pop().filter(|it| nearest.has_room_for(it.0)) else {
                return (nearest.into_sorted(), true);
            };
            // All vectors are requested before the first is read, so their cache misses overlap.
            for &id in self.graph.links(current.id(), layer) {
                if visited.insert(id) {
                    let vector = self.vectors.point(id);
                    vector.prefetch();
                    fresh.push((id, vector));
                }
            }
            if let Some(Reverse(next)) = queue.peek() {
                prefetch(self.graph.row(next.id(), layer));
            }
            for (id, vector) in fresh.drain(..) {
                let candidate = Candidate::new(self.target.distance(vector), id);
                if nearest.has_room_for(candidate) && !self.skips(current, candidate, &nearest) {
                    queue.push(Reverse(candidate));
                    if accept(id) {
                        nearest.push(candidate);
                    }
                }
            }
        }
        (nearest.into_sorted(), false)
    }

    /// Once the results are complete, another copy of the farthest one cannot improve them. Without
    /// that rule, a search would follow all copies for as long as their IDs decrease.
    fn skips(&self, from: Candidate, to: Candidate, nearest: &Nearest) -> bool {
        from.distance() == to.distance()
            && (self.skips_equal || to.distance() == nearest.bound.distance())
            && self.vectors.point(from.id()).is_equivalent(self.vectors.point(to.id()))
    }

    fn nearest_link(&self, id: Id, layer: usize) -> Option<Candidate> {
        let links = self.graph.links(id, layer);
        links.iter().for_each(|id| self.vectors.point(*id).prefetch());
        links.iter().map(|id| self.measure(*id)).min()
    }

    fn measure(&self, id: Id) -> Candidate {
        Candidate::new(self.target.distance(self.vectors.point(id)), id)
    }
}

/// One bit per element.
struct Visited(Vec<u64>);

impl Visited {
    /// Returns `true` if the element was not visited before.
    #[inline]
    fn insert(&mut self, id: Id) -> bool {
        let (word, bit) = (&mut self.0[id as usize / 64], 1 << (id % 64));
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }
}
