//! Quantized vectors and the distance between them.
//!
//! ```text
//! row = code, padded with zeros to a multiple of 32 bytes | f32 range | f32 norm
//! ```
//!
//! The code holds the vector divided by its norm. The arithmetic follows the results of Redis 8.8,
//! so that both servers store the same bytes.

use pulp::bytemuck::{cast_slice, cast_slice_mut};
use tsubame_hnsw::kernels::{self, BLOCK_WORDS, Block};
use tsubame_hnsw::pages::Pages;
use tsubame_hnsw::{Id, Point, Space};

const _: () = assert!(cfg!(target_endian = "little"), "codes are serialized as they are in memory");

const PAGE_BYTES: usize = 8192;
const TRAILER_WORDS: usize = 2;
const INT8_MAX: f32 = 127.0;

/// How the components of a vector are stored. The numbers are those of the RDB format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quantization {
    Float32 = 0,
    /// One byte per component, as a fraction of the largest magnitude.
    Int8 = 1,
    /// One bit per component, which is set if the component is positive.
    Binary = 2,
}

/// The layout of the rows of one set.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Format {
    pub(crate) quantization: Quantization,
    pub(crate) dimensions: usize,
}

/// A stored vector.
#[derive(Clone, Copy)]
pub struct Vector<'a> {
    format: Format,
    pub(crate) row: &'a [u32],
}

/// The vectors of a set, by ID.
#[derive(Clone)]
pub(crate) struct Vectors {
    pub(crate) format: Format,
    pub(crate) rows: Pages<u32>,
}

impl Format {
    /// Returns the length of a code without its padding.
    pub(crate) fn code_bytes(self) -> usize {
        match self.quantization {
            Quantization::Float32 => 4 * self.dimensions,
            Quantization::Int8 => self.dimensions,
            Quantization::Binary => 8 * self.dimensions.div_ceil(64),
        }
    }

    fn row_words(self) -> usize {
        self.code_bytes().next_multiple_of(size_of::<Block>()) / 4 + TRAILER_WORDS
    }

    pub(crate) fn view(self, row: &[u32]) -> Vector<'_> {
        Vector { format: self, row }
    }

    /// Returns the row of a vector.
    pub(crate) fn encode(self, components: &[f32]) -> Vec<u32> {
        assert_eq!(components.len(), self.dimensions, "the caller checks the dimensions");
        let (mut row, norm, mut range) = (vec![0; self.row_words()], norm(components), 0.0);
        let unit = components.iter().map(|x| x / norm);
        match self.quantization {
            Quantization::Float32 => row.iter_mut().zip(unit).for_each(|(to, x)| *to = x.to_bits()),
            Quantization::Int8 => {
                range = unit.clone().fold(0f32, |range, x| range.max(x.abs()));
                let scale = INT8_MAX / range;
                for (to, x) in cast_slice_mut::<u32, i8>(&mut row).iter_mut().zip(unit) {
                    *to = ((x * scale).round() as i8).max(-i8::MAX);
                }
            }
            Quantization::Binary => {
                unit.enumerate()
                    .for_each(|(at, x)| row[at / 32] |= u32::from(x > 0.0) << (at % 32));
            }
        }
        with_trailer(row, range, norm)
    }

    /// Returns the row of a serialized vector, or `None` if no vector has this code.
    pub(crate) fn import(self, code: &[u8], range: f32, norm: f32) -> Option<Vec<u32>> {
        let is_valid = code.len() == self.code_bytes()
            && match self.quantization {
                Quantization::Float32 => true,
                Quantization::Int8 => !code.contains(&(i8::MIN as u8)),
                Quantization::Binary => {
                    (self.dimensions..8 * code.len()).all(|at| (code[at / 8] >> (at % 8)) & 1 == 0)
                }
            };
        is_valid.then(|| {
            let mut row = vec![0; self.row_words()];
            cast_slice_mut(&mut row)[..code.len()].copy_from_slice(code);
            with_trailer(row, range, norm)
        })
    }
}

impl<'a> Vector<'a> {
    /// Returns the quantized unit vector, as in `VEMB RAW`.
    pub fn code(self) -> &'a [u8] {
        &cast_slice(self.row)[..self.format.code_bytes()]
    }

    /// Returns the length of the original vector, or 1 for a zero vector.
    pub fn norm(self) -> f32 {
        f32::from_bits(self.row[self.row.len() - 1])
    }

    /// Returns the value that 127 stands for in [`Quantization::Int8`].
    #[inline]
    pub fn range(self) -> f32 {
        f32::from_bits(self.row[self.row.len() - TRAILER_WORDS])
    }

    /// Returns an approximation of the original vector. A binary vector consists of 1 and -1.
    pub fn components(self) -> Vec<f32> {
        let (code, range, norm) = (self.code(), self.range(), self.norm());
        let component = |at: usize| match self.format.quantization {
            Quantization::Float32 => f32::from_bits(self.row[at]) * norm,
            Quantization::Int8 => f32::from(code[at] as i8) * range / INT8_MAX * norm,
            Quantization::Binary => f32::from(2 * ((code[at / 8] >> (at % 8)) & 1)) - 1.0,
        };
        (0..self.format.dimensions).map(component).collect()
    }

    #[inline]
    fn blocks(self) -> &'a [Block] {
        self.row.as_chunks::<BLOCK_WORDS>().0
    }
}

impl Point for Vector<'_> {
    /// Returns 1 minus the cosine, from 0 to 2. It is 2 if a component is not finite.
    #[inline]
    fn distance(self, other: Self) -> f32 {
        let (a, b) = (self.blocks(), other.blocks());
        let distance = match self.format.quantization {
            Quantization::Float32 => 1.0 - kernels::dot_f32(a, b),
            Quantization::Int8 => {
                let scale = (self.range() / INT8_MAX) * (other.range() / INT8_MAX);
                1.0 - kernels::dot_i8(a, b) as f32 * scale
            }
            Quantization::Binary => {
                2.0 * kernels::hamming(a, b) as f32 / self.format.dimensions as f32
            }
        };
        if distance <= 0.0 { 0.0 } else { distance.min(2.0) }
    }

    fn is_equivalent(self, other: Self) -> bool {
        let len = self.row.len() - 1;
        self.row[..len] == other.row[..len]
    }

    #[inline]
    fn prefetch(self) {
        kernels::prefetch(self.row);
    }
}

impl Vectors {
    pub(crate) fn new(format: Format) -> Self {
        Self { format, rows: Pages::new(format.row_words(), PAGE_BYTES) }
    }

    #[inline]
    pub(crate) fn get(&self, id: Id) -> Vector<'_> {
        self.format.view(self.rows.row(id))
    }
}

impl<'a> Space for &'a Vectors {
    type Point = Vector<'a>;

    #[inline]
    fn point(self, id: Id) -> Vector<'a> {
        self.get(id)
    }
}

fn with_trailer(mut row: Vec<u32>, range: f32, norm: f32) -> Vec<u32> {
    let at = row.len() - TRAILER_WORDS;
    row[at..].copy_from_slice(&[range.to_bits(), norm.to_bits()]);
    row
}

/// Returns the Euclidean length, or 1 for a zero vector.
fn norm(components: &[f32]) -> f32 {
    // This order of additions reproduces the norms that Redis reports.
    let (groups, rest) = components.as_chunks::<4>();
    let groups = groups.iter().map(|[a, b, c, d]| a * a + b * b + c * c + d * d);
    let squares: f32 = groups.chain(rest.iter().map(|x| x * x)).sum();
    if squares.is_normal() {
        return squares.sqrt();
    }
    // The squares of very large or small components need a wider type.
    let squares: f64 = components.iter().map(|x| f64::from(*x) * f64::from(*x)).sum();
    if squares == 0.0 { 1.0 } else { (squares.sqrt() as f32).min(f32::MAX) }
}
