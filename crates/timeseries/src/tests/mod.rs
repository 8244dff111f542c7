//! Compares a series with a `BTreeMap`, and with itself after a reload or a rollback.

mod tiering;

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use tsubame_storage::keyspace::Labels;
use tsubame_storage::keyspace::value::{
    CorruptValue, Digest, Extension, ItemReader, ModuleItem, Value,
};
use tsubame_types::node_tiering::ColdNode;
use tsubame_types::node_tiering::test_store::loader;
use tsubame_types::snapshot::{IncrementalSnapshot, SnapshotPart, SnapshotSink};

use crate::chunk::Chunk;
use crate::*;

#[derive(Debug, Clone)]
enum Item {
    Unsigned(u64),
    Double(f64),
    Bytes(Vec<u8>),
}

#[derive(Debug, Default)]
struct Items(VecDeque<Item>);

impl Items {
    fn of(series: &Series) -> Self {
        let mut items = Self::default();
        series.save(&mut |item| items.push(item));
        items
    }

    fn push(&mut self, item: ModuleItem<'_>) {
        self.0.push_back(match item {
            ModuleItem::Unsigned(number) => Item::Unsigned(number),
            ModuleItem::Double(number) => Item::Double(number),
            ModuleItem::Bytes(bytes) => Item::Bytes(bytes.to_vec()),
            other => panic!("a series does not write {other:?}"),
        });
    }

    fn load(mut self) -> Result<Series, CorruptValue> {
        Series::load(&mut self, rdb::VERSION)
    }
}

impl ItemReader for Items {
    fn unsigned(&mut self) -> Result<u64, CorruptValue> {
        let Some(Item::Unsigned(number)) = self.0.pop_front() else { return Err(CorruptValue("")) };
        Ok(number)
    }

    fn float(&mut self) -> Result<f32, CorruptValue> {
        Err(CorruptValue(""))
    }

    fn double(&mut self) -> Result<f64, CorruptValue> {
        let Some(Item::Double(number)) = self.0.pop_front() else { return Err(CorruptValue("")) };
        Ok(number)
    }

    fn bytes(&mut self) -> Result<Cow<'_, [u8]>, CorruptValue> {
        let Some(Item::Bytes(bytes)) = self.0.pop_front() else { return Err(CorruptValue("")) };
        Ok(bytes.into())
    }

    fn capacity_for(&self, items: u64) -> usize {
        self.0.len().min(items as usize)
    }
}

#[derive(Default)]
struct Sink(Mutex<Items>);

impl SnapshotSink for Sink {
    fn write_part(&self, part: SnapshotPart<'_>) {
        match part {
            SnapshotPart::Module(item) => self.0.lock().expect("no panic").push(item),
            SnapshotPart::ColdNode(node) => {
                let read = ColdNode::read_records([node].into_iter());
                let read =
                    read.map(|records| node.visit(&records[0], &mut |it| self.write_part(it)));
                read.expect("the store is in memory");
            }
            _ => panic!("a series does not write {part:?}"),
        }
    }

    fn on_rename(&self, _: &[u8]) {}

    fn take_ownership(&self, _: Box<dyn IncrementalSnapshot + Send>, _: usize) {}
}

#[derive(Debug, Clone)]
enum Op {
    /// Appends `count` samples, `step` apart. See [`value_of`] for the values.
    Append {
        count: u64,
        step: u64,
        value: i8,
    },
    /// Writes `age` before the last sample.
    Late {
        age: u64,
        value: i8,
        policy: DuplicatePolicy,
    },
    Delete {
        age: u64,
        len: u64,
    },
    Retention(u64),
}

fn samples_op() -> impl Strategy<Value = Op> {
    let policy = select(&DuplicatePolicy::ALL[..]);
    prop_oneof![
        3 => (1..50u64, 1..9u64, any::<i8>()).prop_map(|(count, step, value)| Op::Append { count, step, value }),
        1 => (50..200u64, any::<i8>()).prop_map(|(step, value)| Op::Append { count: 1, step, value }),
        5 => (0..400u64, any::<i8>(), policy).prop_map(|(age, value, policy)| Op::Late { age, value, policy }),
        2 => (0..500u64, 0..300u64).prop_map(|(age, len)| Op::Delete { age, len }),
    ]
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![10 => samples_op(), 1 => prop_oneof![Just(0), 1..600u64].prop_map(Op::Retention)]
}

type Model = BTreeMap<u64, f64>;

/// The lowest seeds give only NaN, and the next ones give NaN for some `n`.
fn value_of(seed: i8, n: u64) -> f64 {
    match seed {
        ..-80 => f64::NAN,
        -80..-50 if n % 5 < 2 => f64::NAN,
        _ => f64::from(seed) + (n % 7) as f64 / 4.0,
    }
}

impl Op {
    fn writes(&self, last: u64) -> Vec<(Sample, DuplicatePolicy)> {
        let sample = |timestamp, value: f64| Sample { timestamp, value };
        match *self {
            Self::Append { count, step, value } => (1..=count)
                .map(|n| sample(last + n * step, value_of(value, n)))
                .map(|sample| (sample, DuplicatePolicy::Block))
                .collect(),
            Self::Late { age, value, policy } => {
                vec![(sample(last.saturating_sub(age), value_of(value, 0)), policy)]
            }
            _ => Vec::new(),
        }
    }

    fn apply(&self, series: &mut Series) -> Vec<Compaction> {
        let (last, mut out) = (series.last().unwrap_or_default().timestamp, Vec::new());
        for (sample, policy) in self.writes(last) {
            _ = series.store(sample, policy, &mut out);
        }
        match *self {
            Self::Delete { age, len } => {
                let from = last.saturating_sub(age);
                series.delete(from..=from + len, &mut out);
            }
            Self::Retention(retention_ms) => {
                series.set_settings(Settings { retention_ms, ..series.settings().clone() });
            }
            _ => {}
        }
        out
    }

    fn apply_to_model(&self, model: &mut Model, retention_ms: &mut u64) {
        let last = |model: &Model| model.last_key_value().map_or(0, |(timestamp, _)| *timestamp);
        for (Sample { timestamp, value }, policy) in self.writes(last(model)) {
            let merge = |old: &mut f64| match policy {
                DuplicatePolicy::Block | DuplicatePolicy::First => {}
                DuplicatePolicy::Last => *old = value,
                _ if old.is_nan() != value.is_nan() => {}
                DuplicatePolicy::Min => *old = old.min(value),
                DuplicatePolicy::Max => *old = old.max(value),
                DuplicatePolicy::Sum => *old += value,
            };
            model.entry(timestamp).and_modify(merge).or_insert(value);
        }
        match *self {
            Self::Delete { age, len } => {
                let from = last(model).saturating_sub(age);
                model.retain(|timestamp, _| !(from..=from + len).contains(timestamp));
            }
            Self::Retention(ms) => *retention_ms = ms,
            _ => {}
        }
        if *retention_ms > 0 {
            *model = model.split_off(&last(model).saturating_sub(*retention_ms));
        }
    }
}

/// Returns a series with the smallest chunks, and a rule for each aggregator.
fn new_series(aggregators: &[Aggregator], buckets: Buckets) -> Series {
    let mut series = Series::new(Settings { chunk_bytes: 48, ..Settings::default() });
    let rules = aggregators.iter().map(|it| Rule::new(it.name().as_bytes(), *it, buckets));
    series.change_links(|links| links.rules.extend(rules));
    series
}

fn buckets() -> impl Strategy<Value = Buckets> {
    (prop_oneof![1..40u64, 100..400u64], 0..500u64)
        .prop_map(|(duration, alignment)| Buckets { duration, alignment })
}

fn query(range: std::ops::RangeInclusive<u64>, aggregation: Option<Aggregation>) -> Query {
    let (timestamps, values) = (None, None);
    Query { range, timestamps, values, aggregation, count: usize::MAX, is_reverse: false }
}

fn aggregation(
    aggregator: Aggregator,
    buckets: Buckets,
    reports_empty: bool,
) -> Option<Aggregation> {
    let (aggregators, timestamp) = (aggregator.into(), BucketTimestamp::Start);
    Some(Aggregation { aggregators, buckets, timestamp, reports_empty })
}

fn aggregators() -> impl Strategy<Value = Aggregators> {
    let aggregator = prop_oneof![4 => select(&Aggregator::ALL[..]), 1 => Just(Aggregator::Twa)];
    vec(aggregator, 1..4).prop_map(|list| Aggregators::new(&list).expect("the list is short"))
}

fn with_aggregators(query: Query, aggregators: Aggregators) -> Query {
    Query { aggregation: query.aggregation.map(|it| Aggregation { aggregators, ..it }), ..query }
}

fn run(series: &Series, query: &Query) -> Vec<Sample> {
    series
        .view(None)
        .run(query, &mut { EMPTY_BUCKETS_MAX }, &mut loader())
        .expect("the query is small")
}

fn all(series: &Series) -> Vec<Sample> {
    run(series, &query(0..=TIMESTAMP_MAX, None))
}

fn digest(series: &Series) -> Digest {
    let mut digest = Digest::default();
    series.digest(&mut digest, 0);
    digest
}

#[track_caller]
fn assert_close(actual: &[Sample], expected: &[Sample]) {
    let is_close = |(a, b): (&Sample, &Sample)| {
        a.timestamp == b.timestamp
            && ((a.value - b.value).abs() < 1e-6 || a.value.is_nan() && b.value.is_nan())
    };
    let is_equal = actual.len() == expected.len() && actual.iter().zip(expected).all(is_close);
    assert!(is_equal, "{actual:?}\nis not\n{expected:?}");
}

/// Like [`assert_close`], but `actual` may have further timestamps.
#[track_caller]
fn assert_contains(actual: &[Sample], expected: &[Sample]) {
    let is_expected =
        |it: &Sample| expected.binary_search_by_key(&it.timestamp, |it| it.timestamp).is_ok();
    assert_close(&actual.iter().copied().filter(is_expected).collect::<Vec<_>>(), expected);
}

/// Aggregates by the definition.
fn aggregate_model(samples: &[Sample], aggregator: Aggregator, buckets: Buckets) -> Vec<Sample> {
    let start = |sample: &Sample| {
        let offset = sample.timestamp as i64 - buckets.alignment as i64;
        (sample.timestamp as i64 - offset.rem_euclid(buckets.duration as i64)).max(0) as u64
    };
    let result = |bucket: &[Sample]| {
        let values = || bucket.iter().map(|sample| sample.value).filter(|value| !value.is_nan());
        let (count, sum) = (values().count() as f64, values().sum::<f64>());
        let (min, max) = (values().fold(f64::MAX, f64::min), values().fold(f64::MIN, f64::max));
        let squares: f64 = values().map(|value| (value - sum / count).powi(2)).sum();
        let sample_variance = if count > 1.0 { squares / (count - 1.0) } else { 0.0 };
        let value = match aggregator {
            Aggregator::CountNan => bucket.len() as f64 - count,
            Aggregator::CountAll => bucket.len() as f64,
            _ if count == 0.0 => return None,
            Aggregator::Min => min,
            Aggregator::Max => max,
            Aggregator::Sum => sum,
            Aggregator::Avg => sum / count,
            Aggregator::Count => count,
            Aggregator::First => values().next()?,
            Aggregator::Last => values().next_back()?,
            Aggregator::Range => max - min,
            Aggregator::StdP => (squares / count).sqrt(),
            Aggregator::StdS => sample_variance.sqrt(),
            Aggregator::VarP => squares / count,
            Aggregator::VarS => sample_variance,
            Aggregator::Twa => unreachable!("the transcripts of Redis Stack cover it"),
        };
        Some(Sample { timestamp: start(&bucket[0]), value })
    };
    samples.chunk_by(|a, b| start(a) == start(b)).filter_map(result).collect()
}

fn arbitrary_samples() -> impl Strategy<Value = Vec<Sample>> {
    let timestamp = prop_oneof![0..200u64, 0..1u64 << 20, 0..=TIMESTAMP_MAX, Just(TIMESTAMP_MAX)];
    let value =
        prop_oneof![any::<u64>().prop_map(f64::from_bits), proptest::num::f64::ANY, Just(1.5)];
    proptest::collection::btree_map(timestamp, value, 1..100).prop_map(|samples| {
        samples.into_iter().map(|(timestamp, value)| Sample { timestamp, value }).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(), ..ProptestConfig::default() })]

    #[test]
    fn both_encodings_preserve_every_bit(samples in arbitrary_samples()) {
        let bits = |samples: &[Sample]| -> Vec<_> {
            samples.iter().map(|it| (it.timestamp, it.value.to_bits())).collect()
        };
        for chunk in [Chunk::compact(&samples), Chunk::provisional(&samples)] {
            let mut decoded = Vec::new();
            chunk.decode_into(&mut decoded);
            prop_assert_eq!(bits(&decoded), bits(&samples));
        }
    }

    #[test]
    fn agrees_with_a_map(ops in vec(op(), 0..40), buckets in buckets(), from in 0..900u64, len in 0..900u64) {
        let (mut series, mut model, mut retention_ms) = (new_series(&[Aggregator::Sum], buckets), Model::new(), 0);
        for op in &ops {
            op.apply(&mut series);
            op.apply_to_model(&mut model, &mut retention_ms);
            prop_assert_eq!(series.count(0..=TIMESTAMP_MAX), model.len() as u64);
        }
        let sample = |(timestamp, value): (&u64, &f64)| Sample { timestamp: *timestamp, value: *value };
        assert_close(&all(&series), &model.iter().map(sample).collect::<Vec<_>>());
        let inside: Vec<Sample> = model.range(from..=from + len).map(sample).collect();
        for aggregator in Aggregator::ALL.iter().filter(|it| **it != Aggregator::Twa) {
            let actual = run(&series, &query(from..=from + len, aggregation(*aggregator, buckets, false)));
            assert_close(&actual, &aggregate_model(&inside, *aggregator, buckets));
        }
    }

    /// Each aggregator of a list gives the values that it gives alone. Those that do not count NaN
    /// samples give the values of a series without them.
    #[test]
    fn aggregators_ignore_each_other_and_nan(
        ops in vec(op(), 0..30), buckets in buckets(), from in 0..900u64, len in 0..900u64,
        aggregators in aggregators(), reports_empty: bool,
    ) {
        let mut series = new_series(&[], buckets);
        ops.iter().for_each(|op| _ = op.apply(&mut series));
        let numbers = series_of(all(&series).into_iter().filter(Sample::is_number).map(|it| (it.timestamp, it.value)));
        let single = |aggregator| query(from..=from + len, aggregation(aggregator, buckets, reports_empty));
        let together = run(&series, &with_aggregators(single(Aggregator::Sum), aggregators));
        for (index, &aggregator) in aggregators.iter().enumerate() {
            let column: Vec<_> = together.iter().skip(index).step_by(aggregators.len()).copied().collect();
            let alone = run(&series, &single(aggregator));
            assert_contains(&column, &alone);
            if !aggregator.counts_nan() {
                let expected = run(&numbers, &single(aggregator));
                assert_contains(&alone, &expected);
                prop_assert!(reports_empty || alone.len() == expected.len());
            }
        }
        if reports_empty {
            let starts: Vec<_> = together.iter().step_by(aggregators.len()).map(|it| it.timestamp).collect();
            prop_assert!(starts.windows(2).all(|pair| buckets.containing(pair[0]).end == pair[1]));
        }
    }

    /// The shortcuts for `COUNT`, reverse order and detached views give the same buckets.
    #[test]
    fn a_limited_query_returns_an_end_of_the_whole_result(
        ops in vec(op(), 0..30), buckets in buckets(), from in 0..900u64, len in 0..900u64,
        count in 1..20usize, aggregators in aggregators(), flags: [bool; 3],
    ) {
        let mut series = new_series(&[], buckets);
        ops.iter().for_each(|op| _ = op.apply(&mut series));
        let whole = query(from..=from + len, aggregation(Aggregator::Sum, buckets, flags[0]).filter(|_| flags[1]));
        let whole = Query { values: flags[2].then_some(-50.0..=90.0), ..with_aggregators(whole, aggregators) };
        let results = run(&series, &whole);
        let mut expected: Vec<_> = results.chunks(whole.width()).collect();
        prop_assert!(expected.is_sorted_by(|a, b| a[0].timestamp < b[0].timestamp));
        for is_reverse in [false, true] {
            let limited = Query { count, is_reverse, ..whole.clone() };
            let actual = series.view(None).detach(&limited).run(&limited, &mut 100, &mut loader()).expect("few buckets");
            assert_close(&actual, &expected[..count.min(expected.len())].concat());
            expected.reverse();
        }
    }

    #[test]
    fn a_destination_equals_the_aggregation_of_its_source(
        ops in vec(samples_op(), 0..30), buckets in buckets(), aggregator in select(&Aggregator::ALL[..]),
    ) {
        let (mut source, mut destination) = (new_series(&[aggregator], buckets), Series::default());
        for op in &ops {
            let rule = source.links().rules[0].clone();
            let writes = op.writes(source.last().unwrap_or_default().timestamp);
            let compactions = op.apply(&mut source);
            // The caller locks the destination only if the rule announces a write.
            let is_announced = writes.is_empty() || writes.iter().any(|it| rule.may_write(it.0.timestamp));
            prop_assert!(is_announced || compactions.is_empty());
            compactions.into_iter().for_each(|it| _ = destination.apply(it.write));
        }
        // A bucket whose last number has been replaced by NaN has the result NaN.
        let mut actual: Vec<_> = all(&destination).into_iter().filter(Sample::is_number).collect();
        actual.extend(source.latest_for(aggregator.name().as_bytes()));
        assert_close(&actual, &run(&source, &query(0..=TIMESTAMP_MAX, aggregation(aggregator, buckets, false))));
    }

    /// A replica that loads a snapshot has other chunks, and must compute the same bits.
    #[test]
    fn a_reloaded_series_behaves_identically(
        before in vec(op(), 0..20), after in vec(op(), 0..15), buckets in buckets(), is_uncompressed: bool,
    ) {
        let mut series = new_series(&Aggregator::ALL, buckets);
        series.set_settings(Settings { is_uncompressed, ..series.settings().clone() });
        before.iter().for_each(|op| _ = op.apply(&mut series));
        let mut replica = Items::of(&series).load().expect("a saved series loads");
        for op in &after {
            // NaN is not equal to itself, but its text is.
            prop_assert_eq!(format!("{:?}", op.apply(&mut replica)), format!("{:?}", op.apply(&mut series)));
        }
        prop_assert_eq!(digest(&replica), digest(&series));
    }

    #[test]
    fn rollback_and_snapshots_see_the_earlier_state(before in vec(op(), 0..20), during in vec(op(), 0..15), buckets in buckets()) {
        let mut series = new_series(&[Aggregator::Avg], buckets);
        before.iter().for_each(|op| _ = op.apply(&mut series));
        let (expected, sink) = (digest(&series), Arc::new(Sink::default()));
        series.start_snapshot(sink.clone());
        series.start_undo_log();
        for op in &during {
            op.apply(&mut series);
            series.snapshot_step(1);
        }
        while !series.snapshot_step(1) {}
        let items = std::mem::take(&mut *sink.0.lock().expect("no panic"));
        prop_assert_eq!(digest(&items.load().expect("a snapshot loads")), expected);
        let changed = digest(&series);
        series.rollback();
        prop_assert_eq!(digest(&series), expected);
        during.iter().for_each(|op| _ = op.apply(&mut series));
        prop_assert_eq!(digest(&series), changed);
    }

    #[test]
    fn a_damaged_value_is_refused_or_usable(ops in vec(op(), 0..6), buckets in buckets(), damage in vec(any::<(usize, u64, u8)>(), 1..4)) {
        let mut series = new_series(&Aggregator::ALL, buckets);
        ops.iter().for_each(|op| _ = op.apply(&mut series));
        let mut items = Items::of(&series);
        for (at, bits, shift) in damage {
            let len = items.0.len();
            match &mut items.0[at % len] {
                Item::Unsigned(number) => *number = bits >> (shift % 64),
                Item::Double(number) => *number = f64::from_bits(bits),
                Item::Bytes(bytes) => bytes.iter_mut().skip(shift.into()).take(1).for_each(|it| *it = bits as u8),
            }
        }
        if let Ok(mut series) = items.load() {
            series.delete(3..=20, &mut Vec::new());
            for timestamp in [5, 1000, TIMESTAMP_MAX] {
                _ = series.add(Sample { timestamp, value: 1.0 }, None, &mut Vec::new());
            }
            prop_assert!(Items::of(&series).load().is_ok());
        }
    }
}

/// `pco` is slow without optimization. `PROPTEST_CASES` selects a longer run.
fn cases() -> u32 {
    std::env::var("PROPTEST_CASES").ok().and_then(|it| it.parse().ok()).unwrap_or(48)
}

fn series_of(samples: impl IntoIterator<Item = (u64, f64)>) -> Series {
    let mut series = Series::default();
    for (timestamp, value) in samples {
        series.add(Sample { timestamp, value }, None, &mut Vec::new()).expect("a new timestamp");
    }
    series
}

#[test]
fn empty_buckets_are_limited_unless_count_limits_them() {
    let series = series_of([(0, 1.0), (TIMESTAMP_MAX, 2.0)]);
    for (aggregator, is_reverse) in [(Aggregator::Sum, false), (Aggregator::Twa, true)] {
        let aggregation = aggregation(aggregator, Buckets { duration: 1, alignment: 0 }, true);
        let whole = Query { is_reverse, ..query(0..=TIMESTAMP_MAX, aggregation) };
        assert_eq!(
            series.view(None).run(&whole, &mut { EMPTY_BUCKETS_MAX }, &mut loader()),
            Err(QueryError::TooManyBuckets)
        );
        assert_eq!(run(&series, &Query { count: 3, ..whole }).len(), 3);
    }
}

#[test]
fn extreme_buckets_do_not_overflow() {
    let series = series_of([(0, 1.0), (5, 1.0), (TIMESTAMP_MAX - 1, 1.0), (TIMESTAMP_MAX, 2.0)]);
    for duration in [TIMESTAMP_MAX / 3, TIMESTAMP_MAX - 1, TIMESTAMP_MAX] {
        for alignment in [0, 1, TIMESTAMP_MAX - 1, TIMESTAMP_MAX] {
            let (buckets, timestamp) = (Buckets { duration, alignment }, BucketTimestamp::End);
            let aggregation = Aggregation {
                aggregators: Aggregator::Count.into(),
                buckets,
                timestamp,
                reports_empty: true,
            };
            let results = run(&series, &query(0..=TIMESTAMP_MAX, Some(aggregation)));
            assert_eq!(results.iter().map(|it| it.value).sum::<f64>(), 4.0);
            assert!(results.iter().all(|it| it.timestamp <= TIMESTAMP_MAX));
        }
    }
}

#[test]
fn a_decimal_gauge_takes_little_memory() {
    let mut state = (1u64, 2000i64);
    let series = series_of((0..50_000).map(|n| {
        state.0 = state.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        state.1 += (state.0 >> 33) as i64 % 35 - 17;
        (1_700_000_000_000 + n * 10_000, state.1 as f64 / 100.0)
    }));
    assert!(series.heap_bytes(0) < 50_000 * 13 / 10, "{} bytes", series.heap_bytes(0));
    assert!(series_of([(1, 1.0)]).heap_bytes(0) < 350);
}

#[test]
fn rows_and_labels_survive_encoding() {
    let long = vec![b'x'; 20_000];
    let pairs: [(&[u8], &[u8]); 3] = [(b"a", b"1"), (b"a", &long), (b"", b"")];
    let labels = Labels::new(pairs.into_iter());
    assert!(labels.iter().eq(pairs));
    let row = Row { key: (*b"key").into(), labels, samples: all(&series_of([(1, 0.5), (2, 3.0)])) };
    let mut bytes = Vec::new();
    row.encode(&mut bytes);
    assert_eq!(Row::decode_all(&bytes), Some(vec![row]));
    assert_eq!(Row::decode_all(&bytes[..bytes.len() - 1]), None);
}
