//! Similarity queries, and estimates of the cost of operations.

use tsubame_hnsw::{Candidate, Nearest, Point, Walk};

use crate::{Budget, Element, Filter, Id, TooExpensive, Vector, VectorSet};

/// A set with at most this many elements per candidate is scanned, which is no slower than a search
/// of the graph.
const SCAN_FACTOR: usize = 8;

/// The bytes of a vector that are processed in one step of about 50 ns.
const VECTOR_BYTES_PER_STEP: usize = 512;

/// The options of a search.
#[derive(Debug, Clone, Copy)]
pub struct Query<'a> {
    /// The limit on the number of results.
    pub count: usize,
    /// The number of candidates that the search keeps, if that is more than `count`.
    pub ef: usize,
    pub filter: Option<&'a Filter>,
    /// With a filter, the limit on the elements whose links are followed.
    pub filter_ef: usize,
    /// Compares the target with every element.
    pub is_exact: bool,
}

/// An element and its distance from a vector.
#[derive(Clone, Copy)]
pub struct Match<'a> {
    pub element: Element<'a>,
    /// 1 minus the cosine, from 0 to 2.
    pub distance: f32,
}

impl Match<'_> {
    /// Returns the similarity: 1 for the same direction, and 0 for the opposite one.
    pub fn score(self) -> f64 {
        1.0 - f64::from(self.distance) / 2.0
    }
}

impl Query<'_> {
    fn candidates(&self) -> usize {
        self.ef.max(self.count).max(1)
    }

    /// Returns the approximate number of elements whose links are followed.
    fn effort(&self) -> usize {
        self.filter.map_or(self.candidates(), |_| self.filter_ef)
    }
}

impl VectorSet {
    /// Returns the elements that are most similar to a projected vector, best first.
    /// `budget` limits the work of the filter.
    pub fn search(
        &self,
        components: &[f32],
        query: &Query<'_>,
        mut budget: Budget,
    ) -> Result<Vec<Match<'_>>, TooExpensive> {
        let row = self.vectors.format.encode(components);
        let (target, mut status) = (self.vectors.format.view(&row), Ok(()));
        let mut found = match query.filter {
            Some(filter) => self.find(target, query, |id| {
                let Some(text) = self.at(id as usize).attribute() else { return false };
                let result = status.and_then(|()| filter.matches(text, &mut budget));
                status = result.map(drop);
                result == Ok(true)
            }),
            None => self.find(target, query, |_| true),
        };
        status?;
        found.truncate(query.count);
        let to_match =
            |it: Candidate| Match { element: self.at(it.id() as usize), distance: it.distance() };
        Ok(found.into_iter().map(to_match).collect())
    }

    /// Returns the limit on the work of a filter, which is proportional to the size of the set.
    pub fn filter_budget(&self) -> Budget {
        Budget::proportional(self.len(), self.attribute_bytes)
    }

    /// Estimates the cost of [`VectorSet::search`], in steps of about 50 ns.
    pub fn search_steps(&self, query: &Query<'_>) -> usize {
        let visits = if self.is_scanned(query) { self.len() } else { self.visits(query.effort()) };
        let attribute_bytes = self.attribute_bytes / self.len().max(1);
        let filter_steps = query.filter.map_or(0, |filter| filter.steps(attribute_bytes));
        visits.saturating_mul(self.distance_steps() + filter_steps) + query.count.min(self.len())
    }

    /// Estimates the cost of [`VectorSet::insert`].
    pub fn insert_steps(&self, ef: usize) -> usize {
        self.visits(ef) * self.distance_steps() + 2 * self.remove_steps()
    }

    /// Estimates the cost of [`VectorSet::remove`].
    pub fn remove_steps(&self) -> usize {
        self.graph.capacity(0).min(self.len()).pow(2) * self.distance_steps()
    }

    pub(crate) fn distance_steps(&self) -> usize {
        1 + self.vectors.format.code_bytes() / VECTOR_BYTES_PER_STEP
    }

    /// Estimates the number of elements that a search reaches. Half of the links lead to new ones.
    fn visits(&self, expansions: usize) -> usize {
        expansions.saturating_mul(self.graph.capacity(0) / 2).min(self.len())
    }

    /// Returns `true` if a search compares the target with every element.
    pub fn is_scanned(&self, query: &Query<'_>) -> bool {
        let expansions = query.candidates().min(query.effort());
        query.is_exact || self.len() <= expansions.saturating_mul(SCAN_FACTOR)
    }

    fn find(
        &self,
        target: Vector<'_>,
        query: &Query<'_>,
        mut accept: impl FnMut(Id) -> bool,
    ) -> Vec<Candidate> {
        let (graph, vectors) = (&self.graph, &self.vectors);
        if !self.is_scanned(query) {
            let expansions_max = query.filter.map_or(usize::MAX, |_| query.effort());
            let ef = query.candidates();
            let walk = Walk { graph, vectors, target, ef, expansions_max, skips_equal: false };
            return walk.search(walk.descend_to(0), 0, accept).0;
        }
        let (mut nearest, mut found) = (Nearest::new(query.count.max(1)), 0);
        for id in 0..graph.len() {
            // Until there are enough results, every element is tested, and few may need a distance.
            let is_tested = found < query.count;
            if is_tested && !accept(id) {
                continue;
            }
            let candidate = Candidate::new(target.distance(vectors.get(id)), id);
            if nearest.has_room_for(candidate) && (is_tested || accept(id)) {
                nearest.push(candidate);
                found += 1;
            }
        }
        nearest.into_sorted()
    }
}
