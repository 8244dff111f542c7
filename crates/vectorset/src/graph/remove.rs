//! Removing an element from the graph.

use super::{COUNT, Candidate, Graph, PREDECESSOR, SUCCESSOR};
use crate::Id;
use crate::vectors::Vectors;

impl Graph {
    /// Removes an element, and gives its ID to the last one. `vectors` must still contain both.
    pub(crate) fn swap_remove(&mut self, vectors: &Vectors, id: Id) {
        if id == self.entry {
            // The highest layer with another element contains only elements of that level.
            let mut layers = (0..=self.level(id)).rev();
            self.entry = layers.find_map(|it| self.links(id, it).first().copied()).unwrap_or(0);
        }
        for layer in 0..=self.level(id) {
            let neighbors = self.links(id, layer).to_vec();
            let row = self.row(id, layer);
            let (predecessor, successor) = (row[PREDECESSOR], row[SUCCESSOR]);
            neighbors.iter().for_each(|other| self.unlink(id, *other, layer));
            self.join_ring(predecessor, successor, layer);
            self.repair(vectors, &neighbors, layer);
        }
        let last = self.len() - 1;
        if id != last {
            self.renumber(last, id);
        }
        self.upper_bytes -= self.upper_bytes_of(id);
        self.base.swap_remove(id);
        self.upper.swap_remove(id);
    }

    /// Replaces the links that `neighbors` have lost with links among them, nearest pairs first.
    /// Each gets one, or more if it has few links.
    fn repair(&mut self, vectors: &Vectors, neighbors: &[Id], layer: usize) {
        let (len, few) = (neighbors.len(), self.capacity(layer) / 2);
        let mut pairs = Vec::with_capacity(len * len / 2);
        for (a, b) in (0..len).flat_map(|a| (0..a).map(move |b| (a, b))) {
            let (first, second) = (vectors.get(neighbors[a]), vectors.get(neighbors[b]));
            if !first.has_direction_of(second) {
                pairs.push(Candidate::new(first.distance(second), (a * len + b) as u32));
            }
        }
        pairs.sort_unstable();
        let mut is_repaired = vec![false; len];
        for pair in pairs {
            let (a, b) = (pair.id() as usize / len, pair.id() as usize % len);
            let has_few = |at: usize| self.links(neighbors[at], layer).len() < few;
            let is_wanted = !(is_repaired[a] || is_repaired[b]) || has_few(a) || has_few(b);
            if is_wanted && self.try_link(neighbors[a], neighbors[b], layer) {
                (is_repaired[a], is_repaired[b]) = (true, true);
            }
        }
    }

    /// Changes every reference to the element `old` to `new`.
    fn renumber(&mut self, old: Id, new: Id) {
        for layer in 0..=self.level(old) {
            for id in [self.links(old, layer), &[old]].concat() {
                let row = self.row_mut(id, layer);
                let count = row[COUNT] as usize;
                row[PREDECESSOR..=count].iter_mut().filter(|it| **it == old).for_each(|it| *it = new);
            }
        }
        if self.entry == old {
            self.entry = new;
        }
    }
}
