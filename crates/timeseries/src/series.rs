//! A series: samples under a retention period and a duplicate policy, and its compaction rules.
//!
//! # Invariants
//! - Samples before [`Series::visible_from`] have expired, and no query returns them.
//! - Samples before [`Series::stored_from`] may have been freed, and nothing reads them. Before
//!   that bound can decrease, they are removed.

use std::ops::RangeInclusive;
use std::sync::Arc;

use tsubame_storage::keyspace::Labels;

use crate::Sample;
use crate::chunk::ChunkInfo;
use crate::query::View;
use crate::rule::{Compaction, DestinationWrite, Rule, Source};
use crate::samples::Samples;
use crate::value::Snapshot;

#[derive(Debug, Default)]
pub struct Series {
    pub(crate) meta: Meta,
    pub(crate) samples: Samples,
    /// The metadata at the start of the undo log.
    pub(crate) undo: Option<Box<Meta>>,
    pub(crate) snapshot: Option<Box<Snapshot>>,
}

/// Everything except the samples.
#[derive(Debug, Default, Clone)]
pub(crate) struct Meta {
    /// The name of the key, which is part of the RDB format.
    pub(crate) key: Arc<[u8]>,
    pub(crate) settings: Settings,
    pub(crate) links: Links,
}

#[derive(Debug, Clone)]
pub struct Settings {
    /// The maximum age of a sample relative to the last one. 0 keeps all samples.
    pub retention_ms: u64,
    /// `CHUNK_SIZE`. A chunk holds one sample for every four of these bytes.
    pub chunk_bytes: u32,
    /// `ENCODING UNCOMPRESSED`. It affects the RDB format, and the chunks that late samples change.
    pub is_uncompressed: bool,
    /// `None`, which only a loaded value has, acts like [`DuplicatePolicy::Block`].
    pub duplicate_policy: Option<DuplicatePolicy>,
    /// `IGNORE`: a sample within both distances of the last one is dropped.
    pub ignore_ms: u64,
    pub ignore_value: f64,
    pub labels: Labels,
}

/// The ends of compaction rules. A rule is in effect only while each of its keys names the other.
#[derive(Debug, Default, Clone)]
pub struct Links {
    pub source: Option<Arc<[u8]>>,
    pub rules: Vec<Rule>,
}

/// What happens to a sample whose timestamp exists. The discriminants are those of the RDB format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DuplicatePolicy {
    Block = 1,
    Last,
    First,
    Min,
    Max,
    Sum,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Added {
    Stored,
    /// `IGNORE` dropped the sample, because it is close to the one with this timestamp.
    Ignored(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AddError {
    #[error("Timestamp is older than retention")]
    Expired,
    #[error("Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK mode")]
    Duplicate,
    #[error("Error at upsert, the policies MIN, MAX and SUM cannot combine NaN with a number")]
    NanWithNumber,
}

impl Links {
    /// The source of a series from a format that does not record it. The first rule that writes to
    /// the series becomes its source.
    pub const UNKNOWN_SOURCE: &[u8] = b"\0unknown source";

    /// Returns the source, unless there is none or it is unknown.
    pub fn known_source(&self) -> Option<&Arc<[u8]>> {
        self.source.as_ref().filter(|source| ***source != *Self::UNKNOWN_SOURCE)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            retention_ms: 0,
            chunk_bytes: 4096,
            is_uncompressed: false,
            duplicate_policy: None,
            ignore_ms: 0,
            ignore_value: 0.0,
            labels: Labels::default(),
        }
    }
}

impl Settings {
    /// Returns the duplicate policy that is in effect.
    pub fn policy(&self) -> DuplicatePolicy {
        self.duplicate_policy.unwrap_or(DuplicatePolicy::Block)
    }

    /// Returns the number of samples in a full chunk.
    pub(crate) fn chunk_capacity(&self) -> usize {
        (self.chunk_bytes as usize / 4).clamp(32, 4096)
    }
}

impl DuplicatePolicy {
    pub const ALL: [Self; 6] =
        [Self::Block, Self::Last, Self::First, Self::Min, Self::Max, Self::Sum];

    /// Returns the lowercase name.
    pub fn name(self) -> &'static str {
        ["block", "last", "first", "min", "max", "sum"][self as usize - 1]
    }

    pub fn from_name(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name().as_bytes().eq_ignore_ascii_case(name))
    }

    fn resolve(self, old: f64, new: f64) -> Result<f64, AddError> {
        Ok(match self {
            Self::Block => return Err(AddError::Duplicate),
            Self::Min | Self::Max | Self::Sum if old.is_nan() != new.is_nan() => {
                return Err(AddError::NanWithNumber);
            }
            Self::Last => new,
            Self::Min if new < old => new,
            Self::Max if new > old => new,
            Self::First | Self::Min | Self::Max => old,
            Self::Sum => old + new,
        })
    }
}

impl Series {
    pub fn new(settings: Settings) -> Self {
        Self { meta: Meta { settings, ..Meta::default() }, ..Self::default() }
    }

    pub fn settings(&self) -> &Settings {
        &self.meta.settings
    }

    pub fn set_settings(&mut self, settings: Settings) {
        if settings.retention_ms == 0 || settings.retention_ms > self.settings().retention_ms {
            self.remove_before(self.visible_from());
        }
        self.meta.settings = settings;
        self.samples.drop_chunks_before(self.stored_from());
    }

    pub fn links(&self) -> &Links {
        &self.meta.links
    }

    pub fn change_links(&mut self, change: impl FnOnce(&mut Links)) {
        self.remove_before(self.stored_from());
        change(&mut self.meta.links);
    }

    /// Gives a renamed series links that it had under its old name. Unlike `change_links`, this
    /// keeps the expired samples that its rules need.
    pub fn restore_links(&mut self, links: Links) {
        self.meta.links = links;
    }

    pub fn last(&self) -> Option<Sample> {
        self.samples.last()
    }

    /// Returns the first sample that has not expired.
    pub fn first(&self) -> Option<Sample> {
        self.samples.first_from(self.visible_from())
    }

    /// Counts the samples within `range` that have not expired.
    pub fn count(&self, range: RangeInclusive<u64>) -> u64 {
        self.samples.count(self.visible_from().max(*range.start())..=*range.end())
    }

    /// Describes the chunks. The last one is the open chunk, which may be empty.
    pub fn chunks(&self) -> impl ExactSizeIterator<Item = ChunkInfo> {
        (0..self.samples.chunk_count()).map(|index| self.samples.info(index))
    }

    /// Returns the samples for a query. `latest` is the open bucket of this series' source rule.
    pub fn view(&self, latest: Option<Sample>) -> View<'_> {
        View::new(&self.samples, self.visible_from(), latest)
    }

    /// Returns the result so far of the open bucket of the rule for `destination`.
    pub fn latest_for(&self, destination: &[u8]) -> Option<Sample> {
        let rule = self.links().rules.iter().find(|rule| *rule.destination == *destination)?;
        rule.latest(Source { samples: &self.samples, from: self.stored_from() })
    }

    /// Adds a sample, and appends the writes of the rules to `out`. `policy` overrides the
    /// duplicate policy of the series. An error changes nothing.
    pub fn add(
        &mut self,
        sample: Sample,
        policy: Option<DuplicatePolicy>,
        out: &mut Vec<Compaction>,
    ) -> Result<Added, AddError> {
        self.add_with(sample, policy, Some(out))
    }

    /// Returns `true` if [`Series::add_late`] accepts the sample.
    pub fn is_late(&self, sample: Sample) -> bool {
        // The sum of two infinities can be NaN, which a rule treats differently.
        sample.value.is_finite()
            && !self.meta.links.rules.is_empty()
            && self.last().is_some_and(|last| sample.timestamp <= last.timestamp)
    }

    /// Like [`Series::add`] for a number that [is late](Series::is_late), but recomputes no bucket.
    /// The caller passes the timestamps of the stored samples to [`Series::recompute`], before any
    /// other access.
    pub fn add_late(&mut self, sample: Sample) -> Result<Added, AddError> {
        self.add_with(sample, None, None)
    }

    /// Recomputes each bucket that samples at these timestamps affect once.
    pub fn recompute(&mut self, timestamps: &[u64], out: &mut Vec<Compaction>) {
        let source = Source { samples: &self.samples, from: self.stored_from() };
        for rule in &mut self.meta.links.rules {
            rule.recompute(timestamps.iter().map(|it| (*it, *it)), source, out);
        }
    }

    /// Estimates how many samples a write at this timestamp decodes.
    #[inline]
    pub fn write_cost(&self, timestamp: u64) -> usize {
        if self.last().is_none_or(|last| last.timestamp < timestamp) {
            return 0;
        }
        let chunk_len = match self.samples.chunk_count() {
            1 => self.samples.count(0..=u64::MAX) as usize,
            _ => self.settings().chunk_capacity(),
        };
        let chunks = self.meta.links.rules.iter().map(|rule| {
            let bucket = rule.buckets.containing(timestamp);
            self.samples.chunks_in(&(bucket.start..=bucket.end - 1)).len()
        });
        (1 + chunks.sum::<usize>()) * chunk_len
    }

    fn add_with(
        &mut self,
        sample: Sample,
        policy: Option<DuplicatePolicy>,
        out: Option<&mut Vec<Compaction>>,
    ) -> Result<Added, AddError> {
        let Settings { ignore_ms, ignore_value, .. } = *self.settings();
        let policy = policy.unwrap_or(self.settings().policy());
        // A difference of NaN is not within the limit, so a NaN sample is never ignored.
        if let (Some(last), DuplicatePolicy::Last) = (self.last(), policy)
            && sample.timestamp.checked_sub(last.timestamp).is_some_and(|ms| ms <= ignore_ms)
            && (sample.value - last.value).abs() <= ignore_value
        {
            return Ok(Added::Ignored(last.timestamp));
        }
        match out {
            Some(out) => self.store(sample, policy, out).map(|()| Added::Stored),
            None => self.upsert(sample, policy).map(|_| Added::Stored),
        }
    }

    /// Like [`Series::add`], but does not apply `IGNORE`.
    pub fn store(
        &mut self,
        sample: Sample,
        policy: DuplicatePolicy,
        out: &mut Vec<Compaction>,
    ) -> Result<(), AddError> {
        let (timestamp, from) = (sample.timestamp, self.stored_from());
        let (capacity, last) = (self.settings().chunk_capacity(), self.last());
        if last.is_none_or(|last| last.timestamp < timestamp) {
            self.samples.push(sample, capacity);
            let source = Source { samples: &self.samples, from };
            self.meta
                .links
                .rules
                .iter_mut()
                .for_each(|rule| rule.on_append((last, sample), source, out));
            self.samples.drop_chunks_before(self.stored_from());
            return Ok(());
        }
        let erases_number = self.upsert(sample, policy)?;
        let source = Source { samples: &self.samples, from };
        for rule in &mut self.meta.links.rules {
            if erases_number {
                rule.on_erase(timestamp, source, out);
            }
            rule.recompute([(timestamp, timestamp)], source, out);
        }
        Ok(())
    }

    /// Stores a sample that is not later than the last one. Returns `true` if NaN has replaced a
    /// number.
    fn upsert(&mut self, sample: Sample, policy: DuplicatePolicy) -> Result<bool, AddError> {
        let Sample { timestamp, value } = sample;
        if timestamp < self.visible_from() {
            return Err(AddError::Expired);
        }
        let layout = (self.settings().chunk_capacity(), self.settings().is_uncompressed);
        let mut erases_number = false;
        self.samples.upsert(timestamp, layout, |old| {
            let Some(old) = old else { return Ok(value) };
            policy.resolve(old, value).inspect(|new| erases_number = new.is_nan() && !old.is_nan())
        })?;
        Ok(erases_number)
    }

    /// Returns `true` if deleting from this timestamp on would affect a bucket of `rule` that has
    /// partly expired.
    pub fn has_expired_bucket(&self, rule: &Rule, from: u64) -> bool {
        rule.buckets.containing(from).start < self.visible_from()
    }

    /// Deletes the samples within `range`, and appends the writes of the rules to `out`. Returns
    /// the number of deleted samples. If that is 0, nothing has changed.
    pub fn delete(&mut self, range: RangeInclusive<u64>, out: &mut Vec<Compaction>) -> u64 {
        let count = self.count(range.clone());
        let Some(last) = self.last().filter(|_| count > 0) else { return 0 };
        let visible_from = self.visible_from();
        let (from, to) = (visible_from.max(*range.start()), last.timestamp.min(*range.end()));
        if to == last.timestamp {
            self.remove_before(visible_from);
        }
        self.samples.remove(from..=to);
        let source = Source { samples: &self.samples, from: self.stored_from() };
        self.meta
            .links
            .rules
            .iter_mut()
            .for_each(|rule| rule.on_delete((from, to), visible_from, source, out));
        count
    }

    /// Applies a write of the source's rule. Returns `true` if the series has changed.
    pub fn apply(&mut self, write: DestinationWrite) -> bool {
        // Rules cannot be chained.
        let ignored = &mut Vec::new();
        match write {
            DestinationWrite::Put(sample) => {
                self.store(sample, DuplicatePolicy::Last, ignored).is_ok()
            }
            DestinationWrite::Delete(range) => self.delete(range, ignored) > 0,
        }
    }

    pub(crate) fn visible_from(&self) -> u64 {
        match (self.settings().retention_ms, self.last()) {
            (0, _) | (_, None) => 0,
            (retention_ms, Some(last)) => last.timestamp.saturating_sub(retention_ms),
        }
    }

    /// A late sample recomputes its bucket, so a bucket is kept until all of it has expired.
    pub(crate) fn stored_from(&self) -> u64 {
        match self.visible_from() {
            0 => 0,
            from => {
                let rules = self.links().rules.iter();
                rules.map(|rule| rule.buckets.containing(from).start).fold(from, u64::min)
            }
        }
    }

    fn remove_before(&mut self, timestamp: u64) {
        if let Some(end) = timestamp.checked_sub(1) {
            self.samples.remove(0..=end);
        }
    }
}
