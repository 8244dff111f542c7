//! The RDB format of Redis time series: `TSDB-TYPE`, encoding version 8. It was derived from the
//! output of Redis Stack 7.4. Unmarked items are integers, `D` is a double and `S` a string.
//!
//! ```text
//! series  S key, retention, chunk size, encoding, last time, D last value, samples, policy,
//!         has source, [S source], ignore time, D ignore value,
//!         n × (S label, S value), n × rule, n × chunk
//! rule    S destination, duration, alignment, aggregator, start of the open bucket, state
//! chunk   uncompressed: first time, samples, size, S (u64 time, f64 value)…
//!         compressed: size, samples, bits, first value, first time, last time, last delta,
//!                     last value, leading zeros, trailing zeros, S data
//! ```
//!
//! The earlier versions are loaded too. Their differences were derived from files of each release.
//!
//! | Version | Release | Change |
//! | --- | --- | --- |
//! | 0 | 1.0 | S key, retention, samples per chunk, labels, rules, n × (time, D value) |
//! | 1 | 1.2 | The encoding |
//! | 2 | 1.4 | Chunks, their size in bytes, the last sample and the source |
//! | 3 | 1.6.3 | The policy. The states of `count`, `sum`, `first` and `last` end with a flag. |
//! | 4 | 1.6.8 | The state of `avg` ends with a flag. |
//! | 6 | 1.8.0 | The alignment. The states of `min`, `max` and `range` lose a final S flag. |
//! | 7 | 1.8.4 | The states of `count`, `sum` and `last` lose their flag. |
//! | 8 | 1.12 | The ignore time and value |

use std::collections::HashSet;
use std::ops::{Range, RangeInclusive};

use tsubame_storage::keyspace::Labels;
use tsubame_storage::keyspace::value::ModuleItem::{self, Bytes, Double, Unsigned};
use tsubame_storage::keyspace::value::{CorruptValue, ItemReader};

use crate::aggregate::{Aggregator, Buckets, Summary};
use crate::rule::{OpenBucket, Rule};
use crate::series::{DuplicatePolicy, Links, Meta, Series, Settings};
use crate::twa::Area;
use crate::{Sample, TIMESTAMP_MAX, gorilla};

pub(crate) const VERSION: u16 = 8;

const UNCOMPRESSED: u64 = 1;
const COMPRESSED: u64 = 2;
const SAMPLE_BYTES: u64 = 16;
const NO_OPEN_BUCKET: u64 = u64::MAX;

/// Redis appends to the last chunk, and needs room for at least one sample in an empty one.
const CHUNK_BYTES_MIN: usize = 48;

const INVALID_SETTING: CorruptValue = CorruptValue("invalid setting of a time series");
const INVALID_RULE: CorruptValue = CorruptValue("invalid compaction rule");
const INVALID_CHUNK: CorruptValue = CorruptValue("invalid chunk of a time series");

type Write<'a> = &'a mut dyn FnMut(ModuleItem<'_>);

impl Series {
    /// Writes the items that precede the number of chunks.
    pub(crate) fn save_meta(&self, sample_count: u64, write: Write<'_>) {
        let Meta { key, settings, links } = &self.meta;
        let last = self.last().unwrap_or_default();
        write(Bytes(key));
        write(Unsigned(settings.retention_ms));
        write(Unsigned(settings.chunk_bytes.into()));
        write(Unsigned(if settings.is_uncompressed { UNCOMPRESSED } else { COMPRESSED }));
        write(Unsigned(last.timestamp));
        write(Double(last.value));
        write(Unsigned(sample_count));
        write(Unsigned(settings.duplicate_policy.map_or(0, |policy| policy as u64)));
        write(Unsigned(links.source.is_some().into()));
        links.source.iter().for_each(|source| write(Bytes(source)));
        write(Unsigned(settings.ignore_ms));
        write(Double(settings.ignore_value));
        write(Unsigned(settings.labels.iter().count() as u64));
        for (name, value) in settings.labels.iter() {
            write(Bytes(name));
            write(Bytes(value));
        }
        write(Unsigned(links.rules.len() as u64));
        links.rules.iter().for_each(|rule| save_rule(rule, write));
    }

    /// Writes the items that precede the chunks. Returns the chunks to pass to `save_chunk`.
    pub(crate) fn save_header(&self, write: Write<'_>) -> Range<usize> {
        self.save_meta(self.samples.count(self.saved_range()), write);
        // An empty series has one empty chunk.
        let chunks = self.samples.chunks_in(&self.saved_range());
        let chunks = if chunks.is_empty() { 0..1 } else { chunks };
        write(Unsigned(chunks.len() as u64));
        chunks
    }

    pub(crate) fn save_chunk(&self, index: usize, write: Write<'_>) {
        let mut buffer = Vec::new();
        let samples = self.samples.decode(index, &self.saved_range(), &mut buffer);
        save_samples(samples, self.settings().is_uncompressed, write);
    }

    /// Returns the timestamps to save. A stored chunk is saved with its expired samples, because
    /// the header must count the samples before that chunk can be read.
    pub(crate) fn saved_range(&self) -> RangeInclusive<u64> {
        let from = self.stored_from();
        let first = self.samples.sealed(self.samples.chunks_in(&(from..=TIMESTAMP_MAX)).start);
        let stored = first.filter(|chunk| chunk.stored().is_some());
        stored.map_or(from, |chunk| chunk.first_timestamp())..=TIMESTAMP_MAX
    }

    pub(crate) fn load(input: &mut dyn ItemReader, version: u16) -> Result<Self, CorruptValue> {
        let mut series = Self { meta: load_meta(input, version)?, ..Self::default() };
        for _ in 0..input.unsigned()? {
            if version < 2 {
                let sample = Sample { timestamp: input.unsigned()?, value: input.double()? };
                series.load_sample(sample).ok_or(INVALID_CHUNK)?;
            } else {
                series.load_chunk(input)?;
            }
            input.offer_nodes(&mut series.samples)?;
        }
        // Redis leaves a bucket open when its samples are deleted.
        let last = series.last();
        for rule in &mut series.meta.links.rules {
            rule.open.take_if(|open| last.is_none_or(|last| !open.bucket.contains(last.timestamp)));
        }
        Ok(series)
    }

    /// Returns `None` if the sample is out of order.
    fn load_sample(&mut self, sample: Sample) -> Option<()> {
        let (capacity, samples) = (self.meta.settings.chunk_capacity(), &mut self.samples);
        let is_later = samples.last().is_none_or(|last| last.timestamp < sample.timestamp);
        (is_later && sample.timestamp <= TIMESTAMP_MAX).then(|| samples.push(sample, capacity))
    }

    fn load_chunk(&mut self, input: &mut dyn ItemReader) -> Result<(), CorruptValue> {
        let is_uncompressed = self.meta.settings.is_uncompressed;
        let mut push = |sample| self.load_sample(sample);
        let sample = |timestamp, bits| Sample { timestamp, value: f64::from_bits(bits) };
        if is_uncompressed {
            let [_, count, _] = integers(input)?;
            let bytes = input.bytes()?;
            let pairs = bytes.as_chunks::<16>().0.get(..count as usize).ok_or(INVALID_CHUNK)?;
            let mut pairs = pairs.iter().map(|pair| u128::from_le_bytes(*pair));
            pairs.try_for_each(|pair| push(sample(pair as u64, (pair >> 64) as u64)))
        } else {
            let [_, count, _, first_bits, first_timestamp, ..] = integers::<10>(input)?;
            gorilla::decode(sample(first_timestamp, first_bits), count, &input.bytes()?, push)
        }
        .ok_or(INVALID_CHUNK)
    }
}

/// Writes one chunk.
pub(crate) fn save_samples(samples: &[Sample], is_uncompressed: bool, write: Write<'_>) {
    let padded = |mut bytes: Vec<u8>| {
        bytes.resize(bytes.len().max(CHUNK_BYTES_MIN), 0);
        bytes
    };
    if is_uncompressed {
        let words = samples.iter().flat_map(|it| [it.timestamp, it.value.to_bits()]);
        let bytes = padded(words.flat_map(u64::to_le_bytes).collect());
        let first = samples.first().map_or(0, |sample| sample.timestamp);
        write_all([first, samples.len() as u64, bytes.len() as u64].map(Unsigned), write);
        return write(Bytes(&bytes));
    }
    let gorilla::Encoder { header, bytes } = gorilla::Encoder::of(samples);
    let gorilla::Header { count, bit_len, first, last, last_delta, leading, trailing } = header;
    let bytes = padded(bytes);
    write_all([bytes.len() as u64, count, bit_len].map(Unsigned), write);
    write_all([first.value.to_bits(), first.timestamp, last.timestamp].map(Unsigned), write);
    write_all([last_delta, last.value.to_bits()].map(Unsigned), write);
    write_all([Unsigned(leading.into()), Unsigned(trailing.into()), Bytes(&bytes)], write);
}

fn load_meta(input: &mut dyn ItemReader, version: u16) -> Result<Meta, CorruptValue> {
    let key = input.bytes()?.into();
    let [retention_ms, mut chunk_bytes] = integers(input)?;
    let encoding = if version >= 1 { input.unsigned()? } else { UNCOMPRESSED };
    let (mut policy, mut source) = (0, Some(Links::UNKNOWN_SOURCE.into()));
    if version >= 2 {
        // The last sample and the number of samples follow from the chunks.
        let _last = (input.unsigned()?, input.double()?, input.unsigned()?);
        policy = if version >= 3 { input.unsigned()? } else { 0 };
        source = if input.unsigned()? != 0 { Some(input.bytes()?.into()) } else { None };
    } else {
        chunk_bytes = chunk_bytes.saturating_mul(SAMPLE_BYTES);
    }
    let (ignore_ms, ignore_value) =
        if version >= 8 { (input.unsigned()?, input.double()?) } else { (0, 0.0) };
    let mut labels = Vec::new();
    for _ in 0..input.unsigned()? {
        labels.push((input.bytes()?.into_owned(), input.bytes()?.into_owned()));
    }
    let rules = (0..input.unsigned()?).map(|_| load_rule(input, version));
    let mut rules: Vec<Rule> = rules.collect::<Result<_, _>>()?;
    // A command locks and loads what its writes need before it applies any of them. That requires
    // that rules form no chains, and that a destination has one rule.
    let mut destinations = HashSet::new();
    rules.retain(|rule| destinations.insert(rule.destination.clone()));
    source.take_if(|_| !rules.is_empty());
    let duplicate_policy = DuplicatePolicy::ALL.into_iter().find(|it| *it as u64 == policy);
    if retention_ms.max(ignore_ms) > TIMESTAMP_MAX || duplicate_policy.is_none() && policy != 0 {
        return Err(INVALID_SETTING);
    }
    let settings = Settings {
        retention_ms,
        chunk_bytes: chunk_bytes.try_into().map_err(|_| INVALID_SETTING)?,
        is_uncompressed: encoding & UNCOMPRESSED != 0,
        duplicate_policy,
        ignore_ms,
        ignore_value,
        labels: Labels::new(labels.iter().map(|(name, value)| (&name[..], &value[..]))),
    };
    Ok(Meta { key, settings, links: Links { source, rules } })
}

fn save_rule(rule: &Rule, write: Write<'_>) {
    let Buckets { duration, alignment } = rule.buckets;
    let (start, end) = rule.open.map_or((0, 0), |open| (open.bucket.start, open.bucket.end));
    let is_open = rule.open.is_some();
    write(Bytes(&rule.destination));
    write_all([duration, alignment, rule.aggregator as u64].map(Unsigned), write);
    write(Unsigned(if is_open { start } else { NO_OPEN_BUCKET }));
    let (summary, squares, area) =
        rule.open.map(|open| (open.summary, open.squares, open.area)).unwrap_or_default();
    let Summary { count, sum, first, last, .. } = summary;
    let (min, max) = if is_open { (summary.min, summary.max) } else { (f64::MAX, f64::MIN) };
    match rule.aggregator {
        Aggregator::Min => write_all([f64::MIN, min].map(Double), write),
        Aggregator::Max => write_all([max, f64::MAX].map(Double), write),
        Aggregator::Range => write_all([max, min].map(Double), write),
        Aggregator::Sum => write(Double(sum)),
        Aggregator::Count => write(Double(count as f64)),
        Aggregator::CountNan | Aggregator::CountAll => {
            let nan_count = rule.open.map_or(0, |open| open.nan_count);
            write(Double(rule.aggregator.result(&summary, nan_count, 0.0)));
        }
        Aggregator::Last => write(Double(last.value)),
        Aggregator::Avg => write_all([Double(sum), Double(count as f64), Unsigned(0)], write),
        Aggregator::First => write_all([Double(first.value), Unsigned((!is_open).into())], write),
        Aggregator::StdP | Aggregator::StdS | Aggregator::VarP | Aggregator::VarS => {
            write_all([Double(sum), Double(squares), Unsigned(count)], write);
        }
        Aggregator::Twa => {
            let Area { area, start: area_start, last } = area;
            write_all([Double(area), Unsigned(last.timestamp), Double(last.value)], write);
            write_all([start, end, area_start, last.timestamp].map(Unsigned), write);
            // Whether no sample precedes the bucket, whether it has a sample, and a constant.
            let is_first = !is_open || area_start > start;
            write_all([is_first.into(), is_open.into(), 0].map(Unsigned), write);
        }
    }
}

fn load_rule(input: &mut dyn ItemReader, version: u16) -> Result<Rule, CorruptValue> {
    let destination = input.bytes()?.into();
    let duration = input.unsigned()?;
    let alignment = if version >= 6 { input.unsigned()? } else { 0 };
    let [code, start] = integers(input)?;
    let aggregator =
        Aggregator::ALL.into_iter().find(|it| *it as u64 == code).ok_or(INVALID_RULE)?;
    if duration == 0 || duration.max(alignment) > TIMESTAMP_MAX {
        return Err(INVALID_RULE);
    }
    let mut summary = Summary { count: 1, ..Summary::default() };
    let (mut nan_count, mut squares, mut area) = (0, 0.0, Area::default());
    match aggregator {
        Aggregator::Min | Aggregator::Max | Aggregator::Range => {
            (summary.max, summary.min) = (input.double()?, input.double()?);
        }
        Aggregator::Sum => summary.sum = input.double()?,
        Aggregator::Count | Aggregator::CountAll => summary.count = input.double()? as u64,
        Aggregator::CountNan => nan_count = input.double()? as u64,
        Aggregator::Last => summary.last.value = input.double()?,
        Aggregator::Avg => (summary.sum, summary.count) = (input.double()?, input.double()? as u64),
        Aggregator::First => summary.first.value = input.double()?,
        Aggregator::StdP | Aggregator::StdS | Aggregator::VarP | Aggregator::VarS => {
            (summary.sum, squares) = (input.double()?, input.double()?);
            summary.count = input.unsigned()?;
        }
        Aggregator::Twa => {
            area.area = input.double()?;
            area.last = Sample { timestamp: input.unsigned()?, value: input.double()? };
            [_, _, area.start, _, _, summary.count, _] = integers(input)?;
        }
    }
    match (aggregator, version) {
        (Aggregator::Min | Aggregator::Max | Aggregator::Range, ..6) => _ = input.bytes()?,
        (Aggregator::Count | Aggregator::Sum | Aggregator::Last, 3..7) | (Aggregator::Avg, 4..) => {
            input.unsigned()?;
        }
        (Aggregator::First, 3..) => summary.count = (input.unsigned()? == 0).into(),
        _ => {}
    }
    let buckets = Buckets { duration, alignment };
    let open = (start <= TIMESTAMP_MAX && summary.count > 0).then(|| OpenBucket {
        bucket: buckets.containing(start),
        summary,
        nan_count,
        squares,
        area,
    });
    Ok(Rule { destination, aggregator, buckets, open })
}

fn write_all<const N: usize>(items: [ModuleItem<'_>; N], write: Write<'_>) {
    items.into_iter().for_each(write);
}

fn integers<const N: usize>(input: &mut dyn ItemReader) -> Result<[u64; N], CorruptValue> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = input.unsigned()?;
    }
    Ok(numbers)
}
