//! Sealed chunks: immutable runs of compressed samples, with a summary.
//!
//! Only this module accesses the bytes of a chunk, and only [`Chunk::decode_into`] reads them.

use std::sync::Arc;

use pco::standalone::{simple_compress, simple_decompress};
use pco::{ChunkConfig, DeltaSpec};
use tsubame_storage::keyspace::value::Defrag;

use crate::aggregate::Summary;
use crate::{Sample, gorilla};

/// At least one sample. A clone shares the bytes.
#[derive(Debug, Clone)]
pub(crate) struct Chunk {
    pub(crate) summary: Summary,
    format: Format,
    bytes: Arc<[u8]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    /// The timestamps and then the values, each compressed with `pco`. Evenly spaced timestamps
    /// follow from the summary and take no bytes.
    Pco {
        timestamp_bytes: u32,
    },
    Gorilla,
}

/// The description of a chunk in `TS.INFO DEBUG`.
#[derive(Debug, Clone, Copy)]
pub struct ChunkInfo {
    pub first_timestamp: u64,
    pub last_timestamp: u64,
    pub count: u64,
    pub bytes: usize,
}

impl Chunk {
    pub(crate) fn unshare(&mut self) {
        self.bytes = Arc::from(&*self.bytes);
    }

    /// Compresses samples as well as possible.
    pub(crate) fn compact(samples: &[Sample]) -> Self {
        let step = |pair: &[Sample]| pair[1].timestamp - pair[0].timestamp;
        let mut bytes = Vec::new();
        if samples.windows(2).any(|pair| step(pair) != step(samples)) {
            let timestamps: Vec<u64> = samples.iter().map(|sample| sample.timestamp).collect();
            let config = ChunkConfig::default().with_delta_spec(DeltaSpec::TryConsecutive(1));
            bytes = simple_compress(&timestamps, &config).expect("the configuration is valid");
        }
        let format = Format::Pco { timestamp_bytes: bytes.len() as u32 };
        let values: Vec<f64> = samples.iter().map(|sample| sample.value).collect();
        let values = simple_compress(&values, &ChunkConfig::default());
        bytes.extend(values.expect("the configuration is valid"));
        Self { summary: Summary::of(samples), format, bytes: bytes.into() }
    }

    /// Compresses samples quickly, for a chunk that is likely to be rewritten again.
    pub(crate) fn provisional(samples: &[Sample]) -> Self {
        let bytes = gorilla::Encoder::of(samples).bytes.into();
        Self { summary: Summary::of(samples), format: Format::Gorilla, bytes }
    }

    pub(crate) fn is_provisional(&self) -> bool {
        self.format == Format::Gorilla
    }

    pub(crate) fn first_timestamp(&self) -> u64 {
        self.summary.first.timestamp
    }

    pub(crate) fn last_timestamp(&self) -> u64 {
        self.summary.last.timestamp
    }

    /// Appends the samples to `out`.
    pub(crate) fn decode_into(&self, out: &mut Vec<Sample>) {
        let Summary { first, last, count, .. } = self.summary;
        let Format::Pco { timestamp_bytes } = self.format else {
            return gorilla::decode_into(first, count, &self.bytes, out);
        };
        let (timestamps, values) = self.bytes.split_at(timestamp_bytes as usize);
        let values = simple_decompress::<f64>(values).expect("pco wrote these bytes").into_iter();
        let sample = |(value, timestamp)| Sample { timestamp, value };
        if timestamps.is_empty() {
            let step = (last.timestamp - first.timestamp) / (count - 1).max(1);
            let timestamps = (0..count).map(|index| first.timestamp + index * step);
            out.extend(values.zip(timestamps).map(sample));
        } else {
            let timestamps = simple_decompress::<u64>(timestamps).expect("pco wrote these bytes");
            out.extend(values.zip(timestamps).map(sample));
        }
    }

    pub(crate) fn info(&self) -> ChunkInfo {
        ChunkInfo {
            first_timestamp: self.first_timestamp(),
            last_timestamp: self.last_timestamp(),
            count: self.summary.count,
            bytes: self.bytes.len(),
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        2 * size_of::<usize>() + self.bytes.len()
    }

    pub(crate) fn defragment(&mut self, defrag: &mut Defrag) {
        if defrag.should_copy(&self.bytes) && Arc::strong_count(&self.bytes) == 1 {
            self.bytes = Arc::from(&*self.bytes);
        }
    }
}
