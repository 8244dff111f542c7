//! The options of vector fields.

use tsubame_hnsw::{ElementType, Format, Metric, Vector};

use crate::error::{invalid, shown};
use crate::words::{self, bad_argument};
use crate::{Error, Words};

const DIMENSIONS_MAX: usize = 32_768;

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct VectorOptions {
    pub algorithm: Algorithm,
    pub format: Format,
    /// Has no effect for [`Algorithm::Flat`].
    pub graph: GraphOptions,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Algorithm {
    Flat,
    Hnsw,
    /// Uses the same graph as `Hnsw`. Its own options are only reported.
    Vamana {
        compression: &'static str,
        training_threshold: usize,
        reduced_dimensions: usize,
    },
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct GraphOptions {
    /// The number of links of a vector in an upper layer. Layer 0 has twice as many.
    pub m: usize,
    /// The number of candidates for the links of a new vector.
    pub ef_construction: usize,
    /// The number of candidates of a query.
    pub ef_runtime: usize,
    /// A range query looks beyond its radius by this fraction.
    pub epsilon: f64,
}

impl GraphOptions {
    /// Redis has 10 candidates per query, which often miss a third of the neighbors.
    pub const DEFAULT: Self = Self { m: 16, ef_construction: 200, ef_runtime: 100, epsilon: 0.01 };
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

const COMPRESSIONS: [&str; 7] =
    ["NO_COMPRESSION", "LVQ8", "LVQ4", "LVQ4x4", "LVQ4x8", "LeanVec4x8", "LeanVec8x8"];

impl Algorithm {
    pub fn name(self) -> &'static str {
        match self {
            Self::Flat => "FLAT",
            Self::Hnsw => "HNSW",
            Self::Vamana { .. } => "SVS-VAMANA",
        }
    }
}

impl VectorOptions {
    pub fn element_type_name(&self) -> &'static str {
        words::name_of(&ELEMENT_TYPES, self.format.element_type)
    }

    pub fn metric_name(&self) -> &'static str {
        words::name_of(&METRICS, self.format.metric)
    }

    /// Parses `FLAT|HNSW|SVS-VAMANA count name value ...`.
    pub(crate) fn parse(words: &mut Words<'_>) -> Result<Self, Error> {
        let compression = COMPRESSIONS[0];
        let vamana =
            Algorithm::Vamana { compression, training_threshold: 10_240, reduced_dimensions: 0 };
        let choices = [Algorithm::Flat, Algorithm::Hnsw, vamana].map(|it| (it.name(), it));
        let mut algorithm = words.choice("vector similarity algorithm", &choices)?;
        let mut options = words.counted("vector similarity number of parameters")?;
        let (mut element_type, mut dimensions, mut metric) = (None, None, None);
        let (name, mut graph) = (algorithm.name(), GraphOptions::DEFAULT);
        let label = |option: &str| format!("vector similarity {name} index {option}");
        while let Some(option) = options.peek() {
            if options.eat("TYPE") {
                element_type = Some(options.choice(&label("type"), &ELEMENT_TYPES)?);
            } else if options.eat("DIM") {
                dimensions = Some(options.integer(&label("dim"))?);
            } else if options.eat("DISTANCE_METRIC") {
                metric = Some(options.choice(&label("metric"), &METRICS)?);
            } else if options.eat("INITIAL_CAP") || options.eat("BLOCK_SIZE") {
                options.integer(&label("capacity"))?;
            } else if !graph.parse_option(&mut algorithm, &mut options, &label)? {
                return Err(bad_argument(&format!("algorithm {name}"), &shown(option)));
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
        Ok(Self { algorithm, format: Format { element_type, dimensions, metric }, graph })
    }

    /// Returns the vector of a query.
    pub(crate) fn target(&self, blob: &[u8]) -> Result<Vector, Error> {
        let (len, expected) = (blob.len(), self.format.blob_bytes());
        if len != expected {
            return Err(invalid!(
                "Error parsing vector similarity query: query vector blob size ({len}) does not \
                 match index's expected size ({expected})."
            ));
        }
        let invalid =
            || invalid!("Error parsing vector similarity query: an element is not finite");
        self.format.vector(blob).ok_or_else(invalid)
    }
}

impl GraphOptions {
    pub(crate) fn check(&self) -> Result<(), Error> {
        let name = match self {
            Self { m: 0, .. } => "m",
            Self { ef_construction: 0, .. } => "efConstruction",
            Self { ef_runtime: 0, .. } => "efRuntime",
            Self { epsilon, .. } if !(0.0..f64::INFINITY).contains(epsilon) => "epsilon",
            _ => return Ok(()),
        };
        Err(invalid!(
            "Bad arguments for vector similarity HNSW index {name}: Value is outside acceptable bounds"
        ))
    }

    /// Returns `false` if the next word is not an option of the algorithm.
    fn parse_option(
        &mut self,
        algorithm: &mut Algorithm,
        words: &mut Words<'_>,
        label: &dyn Fn(&str) -> String,
    ) -> Result<bool, Error> {
        let [ef_construction, ef_runtime] = match algorithm {
            Algorithm::Flat => return Ok(false),
            Algorithm::Hnsw => ["EF_CONSTRUCTION", "EF_RUNTIME"],
            Algorithm::Vamana { .. } => ["CONSTRUCTION_WINDOW_SIZE", "SEARCH_WINDOW_SIZE"],
        };
        match algorithm {
            _ if words.eat(ef_construction) => {
                self.ef_construction = words.integer(&label("efConstruction"))?;
            }
            _ if words.eat(ef_runtime) => self.ef_runtime = words.integer(&label("efRuntime"))?,
            _ if words.eat("EPSILON") => self.epsilon = words.number(&label("epsilon"))?,
            Algorithm::Hnsw if words.eat("M") => self.m = words.integer(&label("m"))?,
            Algorithm::Vamana { .. } if words.eat("GRAPH_MAX_DEGREE") => {
                self.m = words.integer(&label("degree"))? / 2;
            }
            Algorithm::Vamana { compression, .. } if words.eat("COMPRESSION") => {
                *compression =
                    words.choice(&label("compression"), &COMPRESSIONS.map(|it| (it, it)))?;
            }
            Algorithm::Vamana { training_threshold, .. } if words.eat("TRAINING_THRESHOLD") => {
                *training_threshold = words.integer(&label("training threshold"))?;
            }
            Algorithm::Vamana { reduced_dimensions, .. } if words.eat("REDUCE") => {
                *reduced_dimensions = words.integer(&label("reduce"))?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}
