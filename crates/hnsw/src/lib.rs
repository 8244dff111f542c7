//! Approximate nearest neighbor search.
//!
//! [`Graph`] is the HNSW graph over any [`Space`]. Vector sets use it with their own vectors, and
//! search indexes through [`VectorIndex`]. The crate knows nothing of keys or documents.

mod graph;
mod index;
pub mod kernels;
pub mod pages;
mod vector;

pub use graph::{Candidate, Graph, InvalidLinks, LEVEL_MAX, Nearest, SavedLinks, Walk};
pub use index::{Probe, VectorIndex};
pub use vector::{ElementType, Format, Metric, Vector};

/// The position of an element in a graph, and in the tables that accompany it.
pub type Id = u32;

/// The vectors of the elements of a graph.
pub trait Space: Copy {
    type Point: Point;

    fn point(self, id: Id) -> Self::Point;

    #[inline]
    fn distance(self, a: Id, b: Id) -> f32 {
        self.point(a).distance(self.point(b))
    }
}

/// A reference to a vector.
pub trait Point: Copy {
    /// Returns a finite number. Between two elements, it must be symmetric and not negative.
    fn distance(self, other: Self) -> f32;

    /// Returns `true` if the two are at the same distance from every vector.
    fn is_equivalent(self, other: Self) -> bool;

    /// Starts loading the memory that [`Point::distance`] reads.
    fn prefetch(self);
}
