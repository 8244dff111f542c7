//! The linear map with which `REDUCE` lowers the number of dimensions.

use std::sync::Arc;

/// A matrix with one row per output dimension.
#[derive(Clone)]
pub struct Projection {
    pub(crate) input_dimensions: usize,
    pub(crate) matrix: Arc<[f32]>,
}

impl Projection {
    /// The limit on the product of the input and output dimensions of a new matrix.
    pub const ENTRIES_MAX: usize = 1 << 24;

    /// Returns the matrix that Redis 8.8 uses, which is a corner of a Hadamard matrix. A replica
    /// computes the matrix itself, so it must be the same. Returns `None` if it is too large.
    pub fn new(input_dimensions: usize, output_dimensions: usize) -> Option<Self> {
        let entries = input_dimensions.checked_mul(output_dimensions)?;
        // Redis rounds once. In single precision, the last bit often differs.
        let scale = (1.0 / (input_dimensions as f64).sqrt()) as f32;
        let entry = |at: usize| {
            let (row, column) = (at / input_dimensions, at % input_dimensions);
            if (row & column).count_ones().is_multiple_of(2) { scale } else { -scale }
        };
        (entries <= Self::ENTRIES_MAX)
            .then(|| Self { input_dimensions, matrix: (0..entries).map(entry).collect() })
    }

    pub fn input_dimensions(&self) -> usize {
        self.input_dimensions
    }

    /// Returns the entries in row-major order, as little-endian floats.
    pub fn as_bytes(&self) -> &[u8] {
        pulp::bytemuck::cast_slice(&self.matrix)
    }

    /// Projects a vector of [`Projection::input_dimensions`] components.
    pub fn apply(&self, input: &[f32]) -> Vec<f32> {
        let dot = |row: &[f32]| row.iter().zip(input).fold(0.0, |sum, (a, b)| sum + a * b);
        self.matrix.chunks(self.input_dimensions).map(dot).collect()
    }
}
