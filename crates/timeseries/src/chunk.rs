//! Sealed chunks: immutable runs of compressed samples, with a summary.
//!
//! Only this module accesses the bytes of a chunk. They can move to tiered storage as a [`Record`],
//! while the summary stays in memory.
//!
//! ```text
//! record = u64 count, first time, f64 first value, u64 last time, format, data     little-endian
//! format = u32 size of the timestamps, u32 decimal places + 1 or 0                   for `pco`
//!        | all ones                                                   for the Gorilla encoding
//!        | all ones but the lowest bit                                for plain samples
//! ```

use std::sync::Arc;

use pco::standalone::{simple_compress, simple_decompress};
use pco::{ChunkConfig, DeltaSpec};
use tsubame_storage::keyspace::value::Defrag;
use tsubame_storage::keyspace::value::allocation_bytes;
use tsubame_types::node_tiering::{NodeCodec, NodePosition, NodeRecord, NodeScan, StoredNode};
use tsubame_types::snapshot::SnapshotPart;

use crate::aggregate::Summary;
use crate::{Sample, decimal, gorilla, rdb};

const PLAIN_FORMAT: u64 = u64::MAX - 1;

const RECORD_HEADER_BYTES: usize = 5 * size_of::<u64>();

/// At least one sample. A clone shares the bytes.
#[derive(Debug, Clone)]
pub(crate) struct Chunk {
    /// Covers all samples, so its sum is NaN if one of them is.
    pub(crate) summary: Summary,
    /// The summary without the NaN samples. It exists exactly if that sum is NaN.
    numbers: Option<Box<Summary>>,
    body: Body,
}

#[derive(Debug, Clone)]
enum Body {
    Resident(Format, Arc<[u8]>),
    Stored(Box<StoredChunk>),
}

pub(crate) type StoredChunk = StoredNode<Record, ()>;

/// The samples of a chunk in tiered storage. It can be decoded without the summary.
#[derive(Debug, Clone)]
pub(crate) struct Record(Box<[u8]>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    /// The timestamps and then the values, each compressed with `pco`. Evenly spaced timestamps
    /// follow from the first and the last one, and take no bytes.
    Pco {
        timestamp_bytes: u32,
        /// Set if the values are scaled to integers.
        decimal_places: Option<u8>,
    },
    Gorilla,
    /// The timestamp and the value of each sample.
    Plain,
}

/// The compressed samples of a chunk, with everything that their decoding needs.
#[derive(Clone, Copy)]
struct Encoded<'a> {
    count: u64,
    first: Sample,
    last_timestamp: u64,
    format: Format,
    bytes: &'a [u8],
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
    fn new(samples: &[Sample], body: Body) -> Self {
        let summary = Summary::of(samples);
        let numbers = summary.sum.is_nan().then(|| Summary::of_numbers(samples).into());
        Self { summary, numbers, body }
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
        let values: Vec<f64> = samples.iter().map(|sample| sample.value).collect();
        let (decimal_places, values) = decimal::compress(&values).map_or_else(
            || (None, simple_compress(&values, &ChunkConfig::default()).expect("a valid default")),
            |(places, bytes)| (Some(places), bytes),
        );
        let format = Format::Pco { timestamp_bytes: bytes.len() as u32, decimal_places };
        bytes.extend(values);
        Self::new(samples, Body::Resident(format, bytes.into()))
    }

    /// Compresses samples quickly, for a chunk that is likely to be rewritten again.
    pub(crate) fn provisional(samples: &[Sample]) -> Self {
        let bytes = gorilla::Encoder::of(samples).bytes.into();
        Self::new(samples, Body::Resident(Format::Gorilla, bytes))
    }

    /// Stores samples without compression, so that changing them is cheap.
    pub(crate) fn plain(samples: &[Sample]) -> Self {
        let words = |it: &Sample| [it.timestamp.to_le_bytes(), it.value.to_le_bytes()];
        let bytes: Vec<_> = samples.iter().map(words).collect();
        Self::new(
            samples,
            Body::Resident(Format::Plain, bytes.as_flattened().as_flattened().into()),
        )
    }

    /// Returns `true` if the chunk should be compressed again. A stored chunk stays as it is.
    pub(crate) fn is_provisional(&self) -> bool {
        matches!(self.body, Body::Resident(Format::Gorilla, _))
    }

    /// Returns the summary of the samples that are not NaN, unless there are none.
    pub(crate) fn numbers(&self) -> Option<&Summary> {
        Some(self.numbers.as_deref().unwrap_or(&self.summary)).filter(|it| it.count > 0)
    }

    pub(crate) fn first_timestamp(&self) -> u64 {
        self.summary.first.timestamp
    }

    pub(crate) fn last_timestamp(&self) -> u64 {
        self.summary.last.timestamp
    }

    /// Appends the samples to `out`. A stored chunk must be loaded.
    pub(crate) fn decode_into(&self, out: &mut Vec<Sample>) {
        self.encoded().decode_into(out);
    }

    pub(crate) fn info(&self) -> ChunkInfo {
        ChunkInfo {
            first_timestamp: self.first_timestamp(),
            last_timestamp: self.last_timestamp(),
            count: self.summary.count,
            bytes: match &self.body {
                Body::Resident(_, bytes) => bytes.len(),
                Body::Stored(stored) => stored.bytes as usize - RECORD_HEADER_BYTES,
            },
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.numbers.as_deref().map_or(0, size_of_val)
            + match &self.body {
                Body::Resident(_, bytes) => allocation_bytes(2 * size_of::<usize>() + bytes.len()),
                Body::Stored(stored) => stored.heap_bytes(),
            }
    }

    pub(crate) fn unshare(&mut self) {
        if let Body::Resident(_, bytes) = &mut self.body {
            *bytes = Arc::from(&**bytes);
        }
    }

    pub(crate) fn defragment(&mut self, defrag: &mut Defrag) {
        if let Body::Resident(_, bytes) = &self.body
            && defrag.should_copy(bytes)
            && Arc::strong_count(bytes) == 1
        {
            self.unshare();
        }
    }

    pub(crate) fn stored(&self) -> Option<&StoredChunk> {
        match &self.body {
            Body::Resident(..) => None,
            Body::Stored(stored) => Some(stored),
        }
    }

    /// Lets `scan` write the chunk, or free its loaded copy.
    pub(crate) fn offer(&mut self, position: usize, is_at_end: bool, scan: &mut dyn NodeScan) {
        if let Body::Stored(stored) = &mut self.body {
            let Some(record) = stored.offer(scan) else { return };
            self.body = Encoded::parse(&record.0).to_body();
        }
        let encode = |out: &mut Vec<u8>| self.encoded().write(out);
        let position = position as NodePosition;
        if let Some(handle) = scan.write(position, is_at_end, self.heap_bytes(), &encode) {
            let mut bytes = Vec::new();
            encode(&mut bytes);
            let len = bytes.len() as u32;
            self.body = Body::Stored(StoredNode::new(handle, Record(bytes.into()), len, ()));
        }
    }

    /// Appends the summaries, and then the size of a written record or the contents of any other.
    /// Returns the written record.
    pub(crate) fn export(&self, out: &mut Vec<u8>) -> Option<&dyn NodeRecord> {
        write_summary(out, &self.summary);
        self.numbers.iter().for_each(|numbers| write_summary(out, numbers));
        let written = self.stored().and_then(|it| Some((it.written_record()?, it.bytes)));
        match written {
            Some((_, bytes)) => out.extend(bytes.to_le_bytes()),
            None => self.encoded().write(out),
        }
        written.map(|(record, _)| record)
    }

    /// Decodes the results of [`Chunk::export`], which a checksum has protected.
    pub(crate) fn import(record: Option<Arc<dyn NodeRecord>>, bytes: &[u8]) -> Option<Self> {
        let (summary, bytes) = read_summary(bytes)?;
        let (numbers, bytes) = match summary.sum.is_nan() {
            true => read_summary(bytes).map(|(numbers, bytes)| (Some(numbers.into()), bytes))?,
            false => (None, bytes),
        };
        let body = match record {
            Some(record) => {
                let len = u32::from_le_bytes(bytes.try_into().ok()?);
                Body::Stored(StoredNode::cold(record, len, ()))
            }
            None if bytes.len() >= RECORD_HEADER_BYTES => Encoded::parse(bytes).to_body(),
            None => return None,
        };
        Some(Self { summary, numbers, body })
    }

    fn encoded(&self) -> Encoded<'_> {
        let (Summary { count, first, .. }, last_timestamp) = (self.summary, self.last_timestamp());
        match &self.body {
            Body::Resident(format, bytes) => {
                Encoded { count, first, last_timestamp, format: *format, bytes }
            }
            Body::Stored(stored) => Encoded::parse(&stored.get().0),
        }
    }
}

impl Record {
    /// Appends the samples to `out`.
    pub(crate) fn decode_into(&self, out: &mut Vec<Sample>) {
        Encoded::parse(&self.0).decode_into(out);
    }
}

impl NodeCodec for Record {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn decode(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }

    fn heap_bytes(&self) -> usize {
        self.0.len()
    }

    /// The RDB form of a chunk does not depend on its position, so that argument carries the
    /// encoding of the series instead: 1 for `UNCOMPRESSED`.
    fn visit_part(&self, is_uncompressed: NodePosition, visit: &mut dyn FnMut(SnapshotPart<'_>)) {
        let mut samples = Vec::new();
        self.decode_into(&mut samples);
        rdb::save_samples(&samples, is_uncompressed == 1, &mut |item| {
            visit(SnapshotPart::Module(item));
        });
    }
}

impl<'a> Encoded<'a> {
    fn parse(record: &'a [u8]) -> Self {
        let ([count, timestamp, value, last_timestamp, format], bytes) =
            read_words(record).expect("a record has a header");
        let first = Sample { timestamp, value: f64::from_bits(value) };
        let format = match format {
            u64::MAX => Format::Gorilla,
            PLAIN_FORMAT => Format::Plain,
            _ => Format::Pco {
                timestamp_bytes: format as u32,
                decimal_places: ((format >> 32) as u8).checked_sub(1),
            },
        };
        Self { count, first, last_timestamp, format, bytes }
    }

    /// Appends a record.
    fn write(self, out: &mut Vec<u8>) {
        let Self { count, first, last_timestamp, format, bytes } = self;
        let format = match format {
            Format::Pco { timestamp_bytes, decimal_places } => {
                let scale = decimal_places.map_or(0, |places| u64::from(places) + 1);
                scale << 32 | u64::from(timestamp_bytes)
            }
            Format::Gorilla => u64::MAX,
            Format::Plain => PLAIN_FORMAT,
        };
        write_words(out, [count, first.timestamp, first.value.to_bits(), last_timestamp, format]);
        out.extend_from_slice(bytes);
    }

    fn to_body(self) -> Body {
        Body::Resident(self.format, self.bytes.into())
    }

    fn decode_into(self, out: &mut Vec<Sample>) {
        let Self { count, first, last_timestamp, format, bytes } = self;
        let (timestamp_bytes, decimal_places) = match format {
            Format::Pco { timestamp_bytes, decimal_places } => (timestamp_bytes, decimal_places),
            Format::Gorilla => return gorilla::decode_into(first, count, bytes, out),
            Format::Plain => {
                let sample = |&[timestamp, value]: &[[u8; 8]; 2]| Sample {
                    timestamp: u64::from_le_bytes(timestamp),
                    value: f64::from_le_bytes(value),
                };
                return out.extend(bytes.as_chunks().0.as_chunks().0.iter().map(sample));
            }
        };
        let (timestamps, values) = bytes.split_at(timestamp_bytes as usize);
        let values = match decimal_places {
            Some(places) => decimal::decompress(places, values).into_iter(),
            None => simple_decompress::<f64>(values).expect("pco wrote these bytes").into_iter(),
        };
        let sample = |(value, timestamp)| Sample { timestamp, value };
        if timestamps.is_empty() {
            let step = (last_timestamp - first.timestamp) / (count - 1).max(1);
            let timestamps = (0..count).map(|index| first.timestamp + index * step);
            out.extend(values.zip(timestamps).map(sample));
        } else {
            let timestamps = simple_decompress::<u64>(timestamps).expect("pco wrote these bytes");
            out.extend(values.zip(timestamps).map(sample));
        }
    }
}

fn write_summary(out: &mut Vec<u8>, &Summary { count, sum, min, max, first, last }: &Summary) {
    write_words(out, [count, first.timestamp, last.timestamp]);
    write_words(out, [sum, min, max, first.value, last.value].map(f64::to_bits));
}

fn read_summary(bytes: &[u8]) -> Option<(Summary, &[u8])> {
    let ([count, first_timestamp, last_timestamp], bytes) = read_words(bytes)?;
    let (values, bytes) = read_words(bytes)?;
    let [sum, min, max, first, last] = values.map(f64::from_bits);
    let first = Sample { timestamp: first_timestamp, value: first };
    let last = Sample { timestamp: last_timestamp, value: last };
    Some((Summary { count, sum, min, max, first, last }, bytes))
}

fn write_words<const N: usize>(out: &mut Vec<u8>, words: [u64; N]) {
    out.extend(words.into_iter().flat_map(u64::to_le_bytes));
}

/// Returns the first `N` words, and the bytes that follow them.
fn read_words<const N: usize>(bytes: &[u8]) -> Option<([u64; N], &[u8])> {
    let (words, rest) = bytes.split_at_checked(N * size_of::<u64>())?;
    Some((std::array::from_fn(|index| u64::from_le_bytes(words.as_chunks().0[index])), rest))
}
