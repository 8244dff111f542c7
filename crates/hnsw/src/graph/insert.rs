//! Adding an element to the graph.

use super::{Candidate, Graph, PREDECESSOR, SUCCESSOR, Walk};
use crate::{Id, Point, Space};

/// The number of candidates whose ring positions are considered for a new element.
const RING_CANDIDATES: usize = 8;

/// The number of links that are examined for redundancy when an element has no room.
const EVICTION_CANDIDATES: usize = 16;

impl Graph {
    /// Adds the last element of `vectors`. `ef` is the number of candidates for its links.
    pub fn insert(&mut self, vectors: impl Space, level: usize, ef: usize) {
        let id = self.len();
        if id == 0 {
            self.entry = self.push(level);
            return;
        }
        let (top, target) = (self.level(self.entry), vectors.point(id));
        let layers = self.find_candidates(vectors, id, level.min(top), ef);
        let mut nearest = layers[0].iter().take(RING_CANDIDATES).map(|it| it.id());
        let equal = nearest.find(|other| vectors.point(*other).is_equivalent(target));
        // A search that started at a copy would not reach the links of the original.
        if let Some(equal) = equal {
            self.push(0);
            self.raise_entry(level);
            let successor = self.row(equal, 0)[SUCCESSOR];
            self.enter_ring(id, equal, 0);
            // Insertions do not search through copies, and this may have been the only other path.
            if !vectors.point(successor).is_equivalent(target) {
                self.try_link(equal, successor, 0);
            }
            return;
        }
        self.push(level);
        for (layer, candidates) in layers.iter().enumerate() {
            self.enter_ring(id, self.ring_position(vectors, id, layer, candidates), layer);
            self.choose_links(vectors, id, layer, candidates);
        }
        if level > top {
            self.entry = id;
        }
    }

    /// Returns the nearest elements in each layer from 0 to `level`.
    fn find_candidates(
        &self,
        vectors: impl Space,
        id: Id,
        level: usize,
        ef: usize,
    ) -> Vec<Vec<Candidate>> {
        let (target, ef) = (vectors.point(id), ef.max(self.degree));
        let walk = Walk {
            graph: self,
            vectors,
            target,
            ef,
            expansions_max: usize::MAX,
            skips_equal: true,
        };
        let (mut start, mut layers) = (walk.descend_to(level), vec![Vec::new(); level + 1]);
        for layer in (0..=level).rev() {
            layers[layer] = walk.search(start, layer, |_| true).0;
            start = layers[layer][0];
        }
        layers
    }

    /// Returns the predecessor with which a new element lengthens the ring least. Equal vectors are
    /// separated only if there is no other choice.
    fn ring_position(&self, vectors: impl Space, id: Id, layer: usize, near: &[Candidate]) -> Id {
        let cost = |a: Id| {
            let b = self.row(a, layer)[SUCCESSOR];
            let added = vectors.distance(a, id) + vectors.distance(id, b) - vectors.distance(a, b);
            let separates_equal = vectors.point(a).is_equivalent(vectors.point(b));
            (separates_equal, Candidate::new(added, a))
        };
        let near = near.iter().take(RING_CANDIDATES).map(|it| it.id());
        let positions = near.flat_map(|id| [id, self.row(id, layer)[PREDECESSOR]]);
        positions.map(cost).min().expect("a search finds its start").1.id()
    }

    fn enter_ring(&mut self, id: Id, predecessor: Id, layer: usize) {
        let successor = self.row(predecessor, layer)[SUCCESSOR];
        self.join_ring(predecessor, id, layer);
        self.join_ring(id, successor, layer);
    }

    /// Links an element with the candidates that are nearer to it than to any candidate chosen
    /// before, which spreads the links in all directions. Then it adds the nearest of the others.
    fn choose_links(
        &mut self,
        vectors: impl Space,
        id: Id,
        layer: usize,
        candidates: &[Candidate],
    ) {
        let mut chosen = Vec::with_capacity(self.capacity(layer));
        for candidate in candidates {
            if !self.has_room(id, layer) {
                return;
            }
            let (other, vector) = (candidate.id(), vectors.point(candidate.id()));
            if chosen.iter().any(|it| vector.distance(*it) < candidate.distance()) {
                continue;
            }
            if self.are_linked(id, other, layer)
                || (self.make_room(vectors, *candidate, id, layer)
                    && self.try_link(id, other, layer))
            {
                chosen.push(vector);
            }
        }
        for candidate in candidates.iter().take(self.capacity(layer)) {
            if self.links(id, layer).len() < self.capacity(layer) / 2 {
                self.try_link(id, candidate.id(), layer);
            }
        }
    }

    /// Frees a link of `owner` for the element `new`. Returns `false` if all its links are better.
    ///
    /// The victim is the farthest neighbor that can be reached through a nearer one, or else the
    /// farthest neighbor. A neighbor with few links is spared, because it loses the link too.
    pub(super) fn make_room(
        &mut self,
        vectors: impl Space,
        owner: Candidate,
        new: Id,
        layer: usize,
    ) -> bool {
        let (id, spared) = (owner.id(), self.capacity(layer) / 4);
        if self.has_room(id, layer) {
            return true;
        }
        let measure = |other: &Id| Candidate::new(vectors.distance(id, *other), *other);
        let mut links: Vec<_> = self.ordinary_links(id, layer).iter().map(measure).collect();
        links.push(Candidate::new(owner.distance(), new));
        links.sort_unstable();
        let is_redundant = |at: &usize| {
            let (link, vector) = (links[*at], vectors.point(links[*at].id()));
            links[..*at].iter().any(|it| vector.distance(vectors.point(it.id())) < link.distance())
        };
        let mut victims = (0..links.len()).rev().filter(|at| {
            let other = links[*at].id();
            other == new || self.links(other, layer).len() > spared
        });
        let not_new = |at: &usize| links[*at].id() != new;
        let redundant =
            victims.clone().filter(not_new).take(EVICTION_CANDIDATES).find(is_redundant);
        let victim = redundant.or_else(|| victims.next()).filter(not_new);
        victim.inspect(|at| self.unlink(id, links[*at].id(), layer)).is_some()
    }
}
