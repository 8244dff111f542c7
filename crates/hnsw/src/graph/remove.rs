//! Removing an element from the graph.

use super::{COUNT, Candidate, Graph, PREDECESSOR, SUCCESSOR};
use crate::{Id, Point, Space};

impl Graph {
    /// Removes an element, and gives its ID to the last one. `vectors` must still contain both.
    pub fn swap_remove(&mut self, vectors: impl Space, id: Id) {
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
            self.repair(vectors, id, &neighbors, layer);
        }
        let last = self.len() - 1;
        if id != last {
            self.renumber(last, id);
        }
        self.upper_bytes -= self.upper_bytes_of(id);
        self.base.swap_remove(id);
        self.upper.swap_remove(id);
    }

    /// Replaces the links that `neighbors` had to the element `removed` with links among them that
    /// lead in a similar direction. Long links come first, because they connect clusters.
    fn repair(&mut self, vectors: impl Space, removed: Id, neighbors: &[Id], layer: usize) {
        let measure = |id: &Id| Candidate::new(vectors.distance(removed, *id), *id);
        let mut neighbors: Vec<_> = neighbors.iter().map(measure).collect();
        neighbors.sort_unstable();
        let mut repaired = Vec::new();
        for id in neighbors.iter().rev().map(|it| it.id()) {
            if repaired.contains(&id) || !self.has_room(id, layer) {
                continue;
            }
            let vector = vectors.point(id);
            let unlinked = neighbors.iter().filter(|other| {
                other.id() != id
                    && !self.are_linked(id, other.id(), layer)
                    && !vector.is_equivalent(vectors.point(other.id()))
            });
            let cost = |other: &Candidate| {
                Candidate::new(vectors.distance(id, other.id()) + other.distance(), other.id())
            };
            let Some(other) = unlinked.map(cost).min().map(Candidate::id) else { continue };
            let owner = Candidate::new(vectors.distance(id, other), other);
            if self.make_room(vectors, owner, id, layer) && self.try_link(id, other, layer) {
                repaired.push(other);
            }
        }
    }

    /// Changes every reference to the element `old` to `new`.
    fn renumber(&mut self, old: Id, new: Id) {
        for layer in 0..=self.level(old) {
            for id in [self.links(old, layer), &[old]].concat() {
                let row = self.row_mut(id, layer);
                let count = row[COUNT] as usize;
                row[PREDECESSOR..=count]
                    .iter_mut()
                    .filter(|it| **it == old)
                    .for_each(|it| *it = new);
            }
        }
        if self.entry == old {
            self.entry = new;
        }
    }
}
