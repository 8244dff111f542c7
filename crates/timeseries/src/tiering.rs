//! Chunks in tiered storage. See `docs/internals/time-series-tiering.md`.
//!
//! A query reads cold chunks as it reaches them, and can fail. A write must not fail halfway, so
//! its caller first calls a `load_for_*` method, which loads every chunk that it may decode.

use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;

use tsubame_types::node_tiering::{
    END_NODES, NodeError, NodeLoader, NodePosition, NodeRecord, NodeScan, OnExport, TieredNodes,
};

use crate::Sample;
use crate::aggregate::{Aggregator, Bucket, Summary};
use crate::chunk::Chunk;
use crate::rule::Rule;
use crate::samples::{Samples, within};
use crate::series::Series;

/// A query leaves this many of the chunks that it reads in memory, for the next one.
const KEPT_CHUNKS_MAX: usize = 32;

/// The first byte of an exported chunk.
const SEALED: u8 = 0;
const OPEN: u8 = 1;

type LoadResult<T = ()> = Result<T, NodeError>;

/// A timestamp at which a rule may write to its destination.
#[derive(Debug, Clone)]
pub struct DestinationAccess {
    pub destination: Arc<[u8]>,
    timestamp: u64,
    may_delete: bool,
}

/// A chunk that [`Samples::read`] visits.
pub(crate) enum Part<'a> {
    /// A chunk whose samples have not been read.
    Summary(&'a Chunk),
    /// The samples within the range, in ascending order.
    Samples(&'a [Sample]),
}

impl Series {
    /// Loads what adding a sample needs. `may_be_late` must hold if a later sample is added first,
    /// or a NaN sample.
    pub fn load_for_add(
        &self,
        timestamp: u64,
        may_be_late: bool,
        loader: &mut NodeLoader,
    ) -> LoadResult<Vec<DestinationAccess>> {
        let is_late = may_be_late || self.last().is_some_and(|last| timestamp <= last.timestamp);
        let mut accesses = Vec::new();
        if timestamp < self.visible_from() {
            return Ok(accesses);
        }
        self.samples.load_at(timestamp, loader)?;
        for rule in &self.links().rules {
            let mut timestamps = vec![timestamp];
            let is_late = is_late || rule.may_recompute_after(self.last());
            if is_late && rule.aggregator == Aggregator::Twa {
                timestamps.extend(self.adjacent_timestamps(timestamp, timestamp));
            }
            let may_write = rule.may_write(timestamp);
            if is_late || may_write && rule.aggregator.is_dispersion() {
                self.load_buckets(rule, &timestamps, loader)?;
            }
            if may_write {
                self.load_for_result(rule, loader)?;
                timestamps.extend(rule.open.map(|open| open.bucket.start));
                accesses.extend(rule.accesses(timestamps, false));
            }
        }
        Ok(accesses)
    }

    /// Loads what [`Series::delete`] needs.
    pub fn load_for_delete(
        &self,
        range: &RangeInclusive<u64>,
        loader: &mut NodeLoader,
    ) -> LoadResult<Vec<DestinationAccess>> {
        let (from, last) = (self.visible_from().max(*range.start()), self.last());
        let (to, mut accesses) = (last.map_or(0, |it| it.timestamp).min(*range.end()), Vec::new());
        if from > to {
            return Ok(accesses);
        }
        let deletes_last = last.is_some_and(|last| last.timestamp == to);
        self.samples.load_across(from, loader)?;
        self.samples.load_across(to + 1, loader)?;
        if deletes_last {
            self.load_for_retention(loader)?;
        }
        for rule in &self.links().rules {
            let (mut timestamps, is_twa) = (vec![from, to], rule.aggregator == Aggregator::Twa);
            if is_twa || deletes_last {
                timestamps.extend(self.adjacent_timestamps(from, to));
            }
            // The bucket of the new last sample is computed again, and with it the one before.
            if let Some(&new_last) = timestamps.get(2).filter(|_| is_twa && deletes_last) {
                self.samples.load_at(new_last, loader)?;
                timestamps.extend(self.adjacent_timestamps(new_last, to));
            }
            self.load_buckets(rule, &timestamps, loader)?;
            accesses.extend(rule.accesses(timestamps, true));
        }
        Ok(accesses)
    }

    /// Loads what [`Series::apply`] needs in the destination of a rule.
    pub fn load_for_apply(
        &self,
        access: &DestinationAccess,
        loader: &mut NodeLoader,
    ) -> LoadResult {
        if !self.links().rules.is_empty() {
            // Only a restored value can be both a source and a destination.
            return self.samples.load_all(loader);
        }
        if access.may_delete {
            // A result that is written after the deletion goes into the next chunk that remains.
            self.samples.load_at(self.visible_from(), loader)?;
            self.samples.load_at(access.timestamp + 1, loader)?;
        }
        self.samples.load_at(access.timestamp, loader)
    }

    /// Loads the chunks that have partly expired. [`Series::first`], [`Series::count`] and changes
    /// of the settings or the links need them.
    pub fn load_for_retention(&self, loader: &mut NodeLoader) -> LoadResult {
        self.samples.load_across(self.visible_from(), loader)?;
        self.samples.load_across(self.stored_from(), loader)
    }

    /// Loads what [`Series::latest_for`] needs.
    pub fn load_for_latest(&self, destination: &[u8], loader: &mut NodeLoader) -> LoadResult {
        let mut rules = self.links().rules.iter().filter(|it| *it.destination == *destination);
        rules.try_for_each(|rule| self.load_for_result(rule, loader))
    }

    /// Loads what the result of the open bucket needs. Only a variance reads its samples again.
    fn load_for_result(&self, rule: &Rule, loader: &mut NodeLoader) -> LoadResult {
        let open = rule.open.filter(|_| rule.aggregator.is_dispersion());
        open.map_or(Ok(()), |open| self.samples.load_bucket(open.bucket, loader))
    }

    fn load_buckets(&self, rule: &Rule, timestamps: &[u64], loader: &mut NodeLoader) -> LoadResult {
        let mut buckets = timestamps.iter().map(|timestamp| rule.buckets.containing(*timestamp));
        buckets.try_for_each(|bucket| self.samples.load_bucket(bucket, loader))
    }

    /// Returns the timestamps of the sample before `from`, and then of the numbers before `from`
    /// and after `to`.
    fn adjacent_timestamps(&self, from: u64, to: u64) -> impl Iterator<Item = u64> {
        let before = self.samples.last_before(self.stored_from(), from);
        let number = self.samples.last_number_before(self.stored_from(), from);
        let after = self.samples.first_number_from(to + 1);
        [before, number, after].into_iter().flatten().map(|sample| sample.timestamp)
    }
}

impl Rule {
    fn accesses(
        &self,
        timestamps: Vec<u64>,
        may_delete: bool,
    ) -> impl Iterator<Item = DestinationAccess> {
        timestamps.into_iter().map(move |timestamp| DestinationAccess {
            destination: self.destination.clone(),
            timestamp: self.buckets.containing(timestamp).start,
            may_delete,
        })
    }
}

impl Samples {
    /// Visits the chunks that overlap `range`, until `visit` breaks. A sealed chunk for which
    /// `is_summarized` holds is not read.
    pub(crate) fn read(
        &self,
        range: &RangeInclusive<u64>,
        is_reverse: bool,
        loader: &mut NodeLoader,
        is_summarized: impl Fn(&Summary) -> bool,
        mut visit: impl FnMut(Part<'_>) -> ControlFlow<()>,
    ) -> LoadResult {
        let (chunks, mut buffer, mut kept) = (self.chunks_in(range), Vec::new(), 0);
        let last = chunks.len().saturating_sub(1);
        let indexes =
            (0..chunks.len()).map(|n| chunks.start + if is_reverse { last - n } else { n });
        let stored = |index| self.sealed(index).filter(|it| !is_summarized(&it.summary))?.stored();
        loader.scan(indexes, stored, |loader, index, record| {
            if let Some(chunk) = self.sealed(index).filter(|it| is_summarized(&it.summary)) {
                return Ok(visit(Part::Summary(chunk)));
            }
            let (Some(record), Some(stored)) = (record, stored(index)) else {
                return Ok(visit(Part::Samples(self.decode(index, range, &mut buffer))));
            };
            buffer.clear();
            record.decode_into(&mut buffer);
            if kept < KEPT_CHUNKS_MAX {
                kept += 1;
                _ = loader.keep(stored, record);
            }
            Ok(visit(Part::Samples(within(&mut buffer, range))))
        })
    }

    /// Like [`Samples::read`], but always passes the samples.
    pub(crate) fn read_samples(
        &self,
        range: &RangeInclusive<u64>,
        is_reverse: bool,
        loader: &mut NodeLoader,
        mut visit: impl FnMut(&[Sample]) -> ControlFlow<()>,
    ) -> LoadResult {
        let visit = |part: Part<'_>| match part {
            Part::Samples(samples) => visit(samples),
            Part::Summary(_) => unreachable!("no chunk is summarized"),
        };
        self.read(range, is_reverse, loader, |_| false, visit)
    }

    /// Loads the chunk that has samples both before `timestamp` and at or after it.
    pub(crate) fn load_across(&self, timestamp: u64, loader: &mut NodeLoader) -> LoadResult {
        let chunk = self.sealed_at(timestamp).filter(|chunk| chunk.first_timestamp() < timestamp);
        loader.load(chunk.and_then(Chunk::stored), [])
    }

    /// Loads the chunk that a sample at `timestamp` would be inserted into.
    fn load_at(&self, timestamp: u64, loader: &mut NodeLoader) -> LoadResult {
        loader.load(self.sealed_at(timestamp).and_then(Chunk::stored), [])
    }

    fn load_bucket(&self, bucket: Bucket, loader: &mut NodeLoader) -> LoadResult {
        let chunks = self.chunks_in(&(bucket.start..=bucket.end - 1));
        loader.load(chunks.filter_map(|index| self.sealed(index)?.stored()), [])
    }

    fn sealed_at(&self, timestamp: u64) -> Option<&Chunk> {
        self.sealed.back().filter(|chunk| timestamp <= chunk.last_timestamp())?;
        self.sealed(self.sealed.partition_point(|chunk| chunk.last_timestamp() < timestamp))
    }
}

/// The open chunk is the last node. It is never stored.
impl TieredNodes for Samples {
    fn node_count(&self) -> usize {
        self.chunk_count()
    }

    fn has_stored_nodes(&self) -> bool {
        self.sealed.iter().any(|chunk| chunk.stored().is_some())
    }

    fn has_ages(&self) -> bool {
        true
    }

    fn movable_bytes(&self, node_bytes_min: usize) -> usize {
        self.sealed.iter().map(Chunk::heap_bytes).filter(|bytes| *bytes >= node_bytes_min).sum()
    }

    fn stored_bytes(&self) -> usize {
        self.sealed.iter().filter_map(Chunk::stored).map(|stored| stored.bytes as usize).sum()
    }

    fn cold_bytes(&self, samples: usize) -> usize {
        self.estimate_sum(samples, |node| node.stored().map_or(0, |it| it.cold_bytes()))
    }

    fn load_all(&self, loader: &mut NodeLoader) -> LoadResult {
        loader.load(self.sealed.iter().filter_map(Chunk::stored), [])
    }

    fn scan(&mut self, from: NodePosition, scan: &mut dyn NodeScan) -> Option<NodePosition> {
        let node_count = self.node_count();
        for (index, chunk) in self.sealed.iter_mut().enumerate().skip(from as usize) {
            if !scan.should_visit() {
                return Some(index as NodePosition);
            }
            if !scan.visit_age(chunk.last_timestamp(), chunk.stored().map(|it| it.record())) {
                break;
            }
            chunk.offer(index, index + END_NODES >= node_count, scan);
        }
        None
    }

    fn discard(&mut self) {
        // The open chunk has the last sample, which the next one must follow.
        self.sealed.clear();
    }

    fn export(&self, visit: &mut OnExport<'_>) {
        for chunk in &self.sealed {
            let mut bytes = vec![SEALED];
            let record = chunk.export(&mut bytes);
            visit(record, &bytes);
        }
        let (open, mut bytes) = (self.to_vec(self.sealed.len()), vec![OPEN]);
        if !open.is_empty() {
            Chunk::provisional(&open).export(&mut bytes);
        }
        visit(None, &bytes);
    }

    fn import(&mut self, record: Option<Arc<dyn NodeRecord>>, bytes: &[u8]) -> bool {
        let Some((&kind, bytes)) = bytes.split_first() else { return false };
        let mut open = Vec::new();
        match (kind, Chunk::import(record, bytes)) {
            (SEALED, Some(chunk)) => self.sealed.push_back(chunk),
            (OPEN, Some(chunk)) => chunk.decode_into(&mut open),
            (OPEN, None) if bytes.is_empty() => {}
            _ => return false,
        }
        self.set_open(&open);
        true
    }
}
