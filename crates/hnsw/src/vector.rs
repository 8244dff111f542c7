//! Vectors in the element type of their client, and the exact distances between them.

use std::sync::atomic::{AtomicU64, Ordering};

use half::{bf16, f16};
use pulp::bytemuck::{cast_slice, cast_slice_mut};
use pulp::{Arch, Simd, WithSimd};

/// The number of narrow elements that are converted at a time.
const CHUNK_ELEMENTS: usize = 256;

/// What the vectors of one field have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Format {
    pub element_type: ElementType,
    pub dimensions: usize,
    pub metric: Metric,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ElementType {
    Float32,
    Float64,
    Float16,
    BFloat16,
    Int8,
    UInt8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// One minus the dot product.
    InnerProduct,
    /// One minus the cosine. The distance from a zero vector is 1.
    Cosine,
}

/// A vector whose elements are finite.
#[derive(Debug)]
pub struct Vector {
    /// The little-endian elements, padded with zeros.
    words: Box<[u64]>,
    norm: f64,
    serial: u64,
}

impl Vector {
    /// Returns a number that is greater than those of all vectors that were created before.
    #[inline]
    pub fn serial(&self) -> u64 {
        self.serial
    }

    /// Returns the elements and their padding.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        cast_slice(&self.words)
    }

    /// Returns the size of the vector in an `Arc`.
    pub fn heap_bytes(&self) -> usize {
        crate::pages::ARC_HEADER_BYTES + size_of::<Self>() + self.bytes().len()
    }

    pub(crate) fn norm(&self) -> f64 {
        self.norm
    }
}

impl ElementType {
    fn bytes(self) -> usize {
        match self {
            Self::Int8 | Self::UInt8 => 1,
            Self::Float16 | Self::BFloat16 => 2,
            Self::Float32 => 4,
            Self::Float64 => 8,
        }
    }

    /// Appends an element in little-endian order. Returns `false` if it is not an integer in the
    /// range of an integer type.
    pub fn encode(self, number: f64, out: &mut Vec<u8>) -> bool {
        match self {
            Self::Float32 => out.extend((number as f32).to_le_bytes()),
            Self::Float64 => out.extend(number.to_le_bytes()),
            Self::Float16 => out.extend(f16::from_f64(number).to_le_bytes()),
            Self::BFloat16 => out.extend(bf16::from_f64(number).to_le_bytes()),
            Self::Int8 if f64::from(number as i8) == number => out.push(number as i8 as u8),
            Self::UInt8 if f64::from(number as u8) == number => out.push(number as u8),
            Self::Int8 | Self::UInt8 => return false,
        }
        true
    }

    /// Converts the elements of some words to `f32`, which `out` must have room for.
    #[inline]
    fn convert<'a>(self, words: &[u64], out: &'a mut [f32]) -> &'a [f32] {
        fn fill<T: Copy>(out: &mut [f32], elements: &[T], convert: impl Fn(T) -> f32) {
            out.iter_mut().zip(elements).for_each(|(to, it)| *to = convert(*it));
        }
        match self {
            Self::Float32 => fill(out, cast_slice(words), |it: f32| it),
            Self::Float64 => fill(out, cast_slice(words), |it: f64| it as f32),
            Self::Float16 => fill(out, cast_slice(words), |it| f16::from_bits(it).to_f32()),
            Self::BFloat16 => fill(out, cast_slice(words), |it| bf16::from_bits(it).to_f32()),
            Self::Int8 => fill(out, cast_slice::<_, i8>(words), f32::from),
            Self::UInt8 => fill(out, cast_slice::<_, u8>(words), f32::from),
        }
        &out[..size_of_val(words) / self.bytes()]
    }
}

impl Format {
    /// Returns the size of a vector as a client sends it.
    pub fn blob_bytes(self) -> usize {
        self.dimensions * self.element_type.bytes()
    }

    /// Returns the vector of a blob with [`Format::blob_bytes`], or `None` if an element is not
    /// finite.
    pub fn vector(self, blob: &[u8]) -> Option<Vector> {
        static NEXT_SERIAL: AtomicU64 = AtomicU64::new(0);
        assert_eq!(blob.len(), self.blob_bytes(), "the caller checks the size");
        let mut words: Box<[u64]> = vec![0; blob.len().div_ceil(size_of::<u64>())].into();
        cast_slice_mut(&mut words)[..blob.len()].copy_from_slice(blob);
        let serial = NEXT_SERIAL.fetch_add(1, Ordering::Relaxed);
        let vector = Vector { words, norm: 0.0, serial };
        let norm = self.elements(&vector).iter().map(|it| it * it).sum::<f64>().sqrt();
        norm.is_finite().then_some(Vector { norm, ..vector })
    }

    /// Returns the distance in the precision of the element type.
    pub fn distance(self, a: &Vector, b: &Vector) -> f64 {
        let distance = match self.metric {
            Metric::L2 => self.sum::<true>(a, b),
            Metric::InnerProduct => 1.0 - self.sum::<false>(a, b),
            Metric::Cosine if a.norm == 0.0 || b.norm == 0.0 => 1.0,
            Metric::Cosine => (1.0 - self.sum::<false>(a, b) / a.norm / b.norm).clamp(0.0, 2.0),
        };
        if self.element_type == ElementType::Float64 { distance } else { (distance as f32).into() }
    }

    /// Returns the elements, followed by some zeros.
    pub(crate) fn elements(self, vector: &Vector) -> Vec<f64> {
        if self.element_type == ElementType::Float64 {
            return cast_slice(&vector.words).to_vec();
        }
        let floats = &mut vec![0.0; vector.bytes().len() / self.element_type.bytes()];
        self.element_type.convert(&vector.words, floats).iter().map(|it| (*it).into()).collect()
    }

    #[inline]
    fn sum<const IS_L2: bool>(self, a: &Vector, b: &Vector) -> f64 {
        let kernel = |a: &[f32], b: &[f32]| f64::from(Arch::new().dispatch(Kernel::<IS_L2>(a, b)));
        match self.element_type {
            ElementType::Float32 => kernel(cast_slice(&a.words), cast_slice(&b.words)),
            ElementType::Float64 => {
                let pairs =
                    cast_slice::<_, f64>(&a.words).iter().zip(cast_slice::<_, f64>(&b.words));
                pairs.map(|(a, b)| if IS_L2 { (a - b).powi(2) } else { a * b }).sum()
            }
            narrow => {
                let len = CHUNK_ELEMENTS * narrow.bytes() / size_of::<u64>();
                let [left, right] = &mut [[0.0; CHUNK_ELEMENTS]; 2];
                let chunks = a.words.chunks(len).zip(b.words.chunks(len));
                chunks.map(|(a, b)| kernel(narrow.convert(a, left), narrow.convert(b, right))).sum()
            }
        }
    }
}

/// Sums the squared differences of two vectors if `IS_L2`, and otherwise the products.
struct Kernel<'a, const IS_L2: bool>(&'a [f32], &'a [f32]);

impl<const IS_L2: bool> WithSimd for Kernel<'_, IS_L2> {
    type Output = f32;

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) -> f32 {
        let ((a, a_rest), (b, b_rest)) = (S::as_simd_f32s(self.0), S::as_simd_f32s(self.1));
        // Independent sums hide the latency of an addition.
        let mut sums = [simd.splat_f32s(0.0); 4];
        let ((a_blocks, a), (b_blocks, b)) = (a.as_chunks::<4>(), b.as_chunks::<4>());
        for (a, b) in a_blocks.iter().zip(b_blocks) {
            for lane in 0..4 {
                sums[lane] = Self::add(simd, a[lane], b[lane], sums[lane]);
            }
        }
        for (a, b) in a.iter().zip(b) {
            sums[0] = Self::add(simd, *a, *b, sums[0]);
        }
        let total = simd.add_f32s(simd.add_f32s(sums[0], sums[1]), simd.add_f32s(sums[2], sums[3]));
        let rest =
            a_rest.iter().zip(b_rest).map(|(a, b)| if IS_L2 { (a - b).powi(2) } else { a * b });
        simd.reduce_sum_f32s(total) + rest.sum::<f32>()
    }
}

impl<const IS_L2: bool> Kernel<'_, IS_L2> {
    #[inline(always)]
    fn add<S: Simd>(simd: S, a: S::f32s, b: S::f32s, sum: S::f32s) -> S::f32s {
        let difference = simd.sub_f32s(a, b);
        let (a, b) = if IS_L2 { (difference, difference) } else { (a, b) };
        simd.mul_add_e_f32s(a, b, sum)
    }
}
