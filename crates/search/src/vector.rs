//! The options of vector fields, the encoding of vectors and the distances between them.
//!
//! A vector is stored in its own element type, padded to a whole number of 64-bit words.

use half::{bf16, f16};
use pulp::bytemuck::{cast_slice, cast_slice_mut};
use pulp::{Arch, Simd, WithSimd};

use crate::error::invalid;
use crate::words::{self, bad_argument};
use crate::{Error, Words};

const DIMENSIONS_MAX: usize = 32_768;

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct VectorOptions {
    pub algorithm: Algorithm,
    pub element_type: ElementType,
    pub dimensions: usize,
    pub metric: Metric,
}

/// How a definition asks for vectors to be searched. All fields are scanned exactly.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Algorithm {
    Flat,
    Hnsw { m: usize, ef_construction: usize, ef_runtime: usize, epsilon: f64 },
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

const ELEMENT_TYPES: [(&str, ElementType); 6] = [
    ("FLOAT32", ElementType::Float32),
    ("FLOAT64", ElementType::Float64),
    ("FLOAT16", ElementType::Float16),
    ("BFLOAT16", ElementType::BFloat16),
    ("INT8", ElementType::Int8),
    ("UINT8", ElementType::UInt8),
];

const METRICS: [(&str, Metric); 3] =
    [("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

impl Algorithm {
    pub fn name(self) -> &'static str {
        if self == Self::Flat { "FLAT" } else { "HNSW" }
    }
}

impl Metric {
    pub fn name(self) -> &'static str {
        words::name_of(&METRICS, self)
    }
}

impl ElementType {
    pub fn name(self) -> &'static str {
        words::name_of(&ELEMENT_TYPES, self)
    }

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
    pub(crate) fn encode(self, number: f64, out: &mut Vec<u8>) -> bool {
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
}

impl VectorOptions {
    /// Parses `FLAT|HNSW count name value ...`.
    pub(crate) fn parse(words: &mut Words<'_>) -> Result<Self, Error> {
        let hnsw = Algorithm::Hnsw { m: 16, ef_construction: 200, ef_runtime: 10, epsilon: 0.01 };
        let choices = [("FLAT", Algorithm::Flat), ("HNSW", hnsw)];
        let mut algorithm = words.choice("vector similarity algorithm", &choices)?;
        let mut options = words.counted("vector similarity number of parameters")?;
        let (mut element_type, mut dimensions, mut metric) = (None, None, None);
        let name = algorithm.name();
        let label = |option| format!("vector similarity {name} index {option}");
        while let Some(option) = options.peek() {
            match &mut algorithm {
                _ if options.eat("TYPE") => {
                    element_type = Some(options.choice(&label("type"), &ELEMENT_TYPES)?);
                }
                _ if options.eat("DIM") => dimensions = Some(options.integer(&label("dim"))?),
                _ if options.eat("DISTANCE_METRIC") => {
                    metric = Some(options.choice(&label("metric"), &METRICS)?);
                }
                _ if options.eat("INITIAL_CAP") || options.eat("BLOCK_SIZE") => {
                    options.integer(&label("capacity"))?;
                }
                Algorithm::Hnsw { m, .. } if options.eat("M") => {
                    *m = options.integer(&label("m"))?
                }
                Algorithm::Hnsw { ef_construction, .. } if options.eat("EF_CONSTRUCTION") => {
                    *ef_construction = options.integer(&label("efConstruction"))?;
                }
                Algorithm::Hnsw { ef_runtime, .. } if options.eat("EF_RUNTIME") => {
                    *ef_runtime = options.integer(&label("efRuntime"))?;
                }
                Algorithm::Hnsw { epsilon, .. } if options.eat("EPSILON") => {
                    *epsilon = options.number(&label("epsilon"))?;
                }
                _ => {
                    let option = crate::error::shown(option);
                    return Err(bad_argument(&format!("algorithm {name}"), &option));
                }
            }
        }
        let missing = |option| {
            invalid!(
                "Missing mandatory parameter: cannot create {name} index without specifying \
                 {option} argument"
            )
        };
        let element_type = element_type.ok_or_else(|| missing("TYPE"))?;
        let dimensions = dimensions.ok_or_else(|| missing("DIM"))?;
        let metric = metric.ok_or_else(|| missing("DISTANCE_METRIC"))?;
        if !(1..=DIMENSIONS_MAX).contains(&dimensions) {
            return Err(bad_argument(&label("dim"), "Value is outside acceptable bounds"));
        }
        Ok(Self { algorithm, element_type, dimensions, metric })
    }

    /// Returns the size of a vector as a client sends it.
    pub(crate) fn blob_bytes(&self) -> usize {
        self.dimensions * self.element_type.bytes()
    }

    /// Returns the number of words of a stored vector.
    pub(crate) fn stride(&self) -> usize {
        self.blob_bytes().div_ceil(size_of::<u64>())
    }

    /// Appends the stored form of a blob of the right size.
    pub(crate) fn store(&self, blob: &[u8], out: &mut Vec<u64>) {
        let start = out.len();
        out.resize(start + self.stride(), 0);
        cast_slice_mut(&mut out[start..])[..blob.len()].copy_from_slice(blob);
    }

    /// Returns the Euclidean norm of a stored vector. It is not finite if an element is not.
    pub(crate) fn norm(&self, vector: &[u64], scratch: &mut Vec<f32>) -> f64 {
        if self.element_type == ElementType::Float64 {
            return cast_slice::<_, f64>(vector).iter().map(|it| it * it).sum::<f64>().sqrt();
        }
        let squares = self.floats(vector, scratch).iter().map(|it| f64::from(*it).powi(2));
        squares.sum::<f64>().sqrt()
    }

    /// Returns the elements of a stored vector of any type other than `FLOAT64`.
    #[inline]
    fn floats<'a>(&self, vector: &'a [u64], scratch: &'a mut Vec<f32>) -> &'a [f32] {
        scratch.clear();
        let halves = cast_slice::<_, u16>(vector).iter().copied();
        match self.element_type {
            ElementType::Float32 | ElementType::Float64 => return cast_slice(vector),
            ElementType::Float16 => scratch.extend(halves.map(|it| f16::from_bits(it).to_f32())),
            ElementType::BFloat16 => scratch.extend(halves.map(|it| bf16::from_bits(it).to_f32())),
            ElementType::Int8 => {
                scratch.extend(cast_slice(vector).iter().map(|it: &i8| *it as f32))
            }
            ElementType::UInt8 => {
                scratch.extend(cast_slice(vector).iter().map(|it: &u8| *it as f32))
            }
        }
        scratch
    }
}

/// The vector of a query.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    pub options: VectorOptions,
    stored: Vec<u64>,
    floats: Vec<f32>,
    norm: f64,
}

impl Target {
    pub(crate) fn new(options: VectorOptions, blob: &[u8]) -> Result<Self, Error> {
        if blob.len() != options.blob_bytes() {
            return Err(invalid!(
                "Error parsing vector similarity query: query vector blob size ({}) does not match \
                 index's expected size ({}).",
                blob.len(),
                options.blob_bytes()
            ));
        }
        let (mut stored, scratch) = (Vec::new(), &mut Vec::new());
        options.store(blob, &mut stored);
        let norm = options.norm(&stored, scratch);
        if !norm.is_finite() {
            return Err(invalid!(
                "Error parsing vector similarity query: an element is not finite"
            ));
        }
        Ok(Self { options, floats: options.floats(&stored, scratch).to_vec(), stored, norm })
    }

    /// Returns the distance from a stored vector with this norm, in the precision of its type.
    #[inline]
    pub(crate) fn distance(&self, vector: &[u64], norm: f64, scratch: &mut Vec<f32>) -> f64 {
        let VectorOptions { metric, element_type, .. } = self.options;
        let is_double = element_type == ElementType::Float64;
        let sum = if is_double {
            let pairs = cast_slice::<_, f64>(&self.stored).iter().zip(cast_slice::<_, f64>(vector));
            pairs.map(|(a, b)| if metric == Metric::L2 { (a - b).powi(2) } else { a * b }).sum()
        } else {
            let (a, b) = (&self.floats[..], self.options.floats(vector, scratch));
            f64::from(match metric {
                Metric::L2 => Arch::new().dispatch(Kernel::<true>(a, b)),
                _ => Arch::new().dispatch(Kernel::<false>(a, b)),
            })
        };
        let distance = match metric {
            Metric::L2 => sum,
            Metric::InnerProduct => 1.0 - sum,
            Metric::Cosine if norm == 0.0 || self.norm == 0.0 => 1.0,
            Metric::Cosine => (1.0 - sum / norm / self.norm).clamp(0.0, 2.0),
        };
        if is_double { distance } else { f64::from(distance as f32) }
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
