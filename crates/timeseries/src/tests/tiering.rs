//! Compares a series whose chunks move to tiered storage with one that stays in memory. Decoding a
//! chunk that was not loaded fails a debug assertion.

use tsubame_types::node_tiering::test_store::demote;
use tsubame_types::node_tiering::{NodeError, NodeLoader, ReadMode, TieredNodes};

use super::*;

/// A source and the destination of its rule.
struct Pair {
    source: Series,
    destination: Series,
}

impl Pair {
    fn new(aggregator: Aggregator, buckets: Buckets, retention_ms: u64) -> Self {
        let settings = Settings { chunk_bytes: 48, retention_ms, ..Settings::default() };
        Self { source: new_series(&[aggregator], buckets), destination: Series::new(settings) }
    }

    fn demote(&mut self, choices: u64) {
        demote(&mut self.source.samples, choices, true);
        demote(&mut self.destination.samples, choices, true);
    }

    /// Runs `ops` as one command: it loads everything first. Only additions can be combined.
    fn run(&mut self, ops: &[Op]) -> Result<(), NodeError> {
        let (last, loader) = (self.source.last().unwrap_or_default().timestamp, &mut loader());
        let (mut accesses, mut latest, mut out) = (Vec::new(), None, Vec::new());
        let writes: Vec<_> = ops.iter().flat_map(|op| op.writes(last)).collect();
        for (sample @ Sample { timestamp, .. }, _) in &writes {
            let may_be_late = latest >= Some(*timestamp);
            accesses.extend(self.source.load_for_add(*timestamp, may_be_late, loader)?);
            latest = latest.max(Some(if sample.is_number() { *timestamp } else { TIMESTAMP_MAX }));
        }
        match ops[0] {
            Op::Delete { age, len } if writes.is_empty() => {
                let from = last.saturating_sub(age);
                accesses = self.source.load_for_delete(&(from..=from + len), loader)?;
            }
            Op::Retention(_) => self.source.load_for_retention(loader)?,
            _ => {}
        }
        accesses.iter().try_for_each(|access| self.destination.load_for_apply(access, loader))?;
        if writes.is_empty() {
            out = ops[0].apply(&mut self.source);
        }
        for (sample, policy) in writes {
            _ = self.source.store(sample, policy, &mut out);
        }
        out.into_iter().for_each(|it| _ = self.destination.apply(it.write));
        Ok(())
    }

    fn digests(&self) -> [Digest; 2] {
        [digest(&self.source), digest(&self.destination)]
    }
}

/// Returns a series after the operations, and a copy with the chunks that `choices` selects cold.
fn plain_and_tiered(ops: &[Op], buckets: Buckets, choices: u64) -> [Series; 2] {
    let [plain, mut tiered] = [(); 2].map(|()| {
        let mut series = new_series(&[Aggregator::Sum], buckets);
        ops.iter().for_each(|op| _ = op.apply(&mut series));
        series
    });
    demote(&mut tiered.samples, choices, true);
    [plain, tiered]
}

fn choices() -> impl Strategy<Value = u64> {
    prop_oneof![Just(u64::MAX), any::<u64>()]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(), ..ProptestConfig::default() })]

    #[test]
    fn a_write_needs_only_the_chunks_that_it_has_loaded(
        commands in vec((vec(op(), 1..4), choices()), 0..40), buckets in buckets(),
        aggregator in select(&[Aggregator::Twa, Aggregator::Twa, Aggregator::VarP, Aggregator::Sum][..]),
        retention_ms in prop_oneof![Just(0), 100..900u64], is_dense: bool,
    ) {
        // Short buckets give the destination sealed chunks too.
        let buckets = Buckets { duration: if is_dense { 3 } else { buckets.duration }, ..buckets };
        let [mut plain, mut tiered] = [(); 2].map(|()| Pair::new(aggregator, buckets, retention_ms));
        let name = aggregator.name().as_bytes();
        for (ops, choices) in &commands {
            tiered.demote(*choices);
            prop_assert_eq!(tiered.run(ops), plain.run(ops));
            tiered.demote(*choices);
            prop_assert_eq!(tiered.source.load_for_latest(name, &mut loader()), Ok(()));
            let [actual, expected] = [&tiered, &plain].map(|it| it.source.latest_for(name));
            assert_close(actual.as_slice(), expected.as_slice());
            tiered.demote(*choices);
            prop_assert_eq!(tiered.source.load_for_retention(&mut loader()), Ok(()));
            let [actual, expected] =
                [&tiered, &plain].map(|it| (it.source.first(), it.source.count(0..=TIMESTAMP_MAX)));
            assert_close(actual.0.as_slice(), expected.0.as_slice());
            prop_assert_eq!(actual.1, expected.1);
        }
        prop_assert_eq!(tiered.digests(), plain.digests());
    }

    #[test]
    fn a_query_reads_cold_chunks(
        ops in vec(op(), 0..30), buckets in buckets(), choices in choices(),
        from in 0..900u64, len in 0..900u64, count in prop_oneof![1..20usize, Just(usize::MAX)],
        aggregators in aggregators(), flags: [bool; 3],
    ) {
        let [plain, tiered] = plain_and_tiered(&ops, buckets, choices);
        let whole = query(from..=from + len, aggregation(Aggregator::Sum, buckets, flags[0]).filter(|_| flags[1]));
        let query = Query { count, is_reverse: flags[2], ..with_aggregators(whole, aggregators) };
        let detached = tiered.view(None).detach(&query).run(&query, &mut { EMPTY_BUCKETS_MAX }, &mut loader());
        assert_close(&detached.expect("the query is small"), &run(&plain, &query));
        assert_close(&run(&tiered, &query), &run(&plain, &query));
    }

    #[test]
    fn snapshots_and_checkpoints_contain_cold_chunks(
        ops in vec(op(), 0..30), buckets in buckets(), choices in choices(),
    ) {
        let [plain, mut tiered] = plain_and_tiered(&ops, buckets, choices);
        let sink = Arc::new(Sink::default());
        tiered.start_snapshot(sink.clone());
        while !tiered.snapshot_step(100) {}
        let loaded = std::mem::take(&mut *sink.0.lock().expect("no panic")).load();
        prop_assert_eq!(digest(&loaded.expect("the snapshot is valid")), digest(&plain));

        let mut items = Items::default();
        tiered.without_nodes().save(&mut |item| items.push(item));
        let (mut restored, mut index) = (items.load().expect("the metadata is valid"), 0);
        tiered.samples.export(&mut |record, bytes| {
            let stored = record.and_then(|_| tiered.samples.sealed(index)?.stored());
            assert!(restored.samples.import(stored.map(|it| it.record().clone()), bytes));
            index += 1;
        });
        prop_assert_eq!(digest(&restored), digest(&plain));
        let summarized = Aggregators::new(&[Aggregator::Sum, Aggregator::Last, Aggregator::CountNan]);
        let query = query(0..=TIMESTAMP_MAX, aggregation(Aggregator::Sum, buckets, false));
        let query = with_aggregators(query, summarized.expect("the list is short"));
        assert_close(&run(&restored, &query), &run(&plain, &query));
    }
}

#[test]
fn appends_and_summaries_read_no_chunk() {
    let buckets = Buckets { duration: 1000, alignment: 0 };
    let ops = [1, i8::MIN, -60].map(|value| Op::Append { count: 500, step: 1, value });
    let [_, series] = plain_and_tiered(&ops, buckets, u64::MAX);
    let loader = &mut NodeLoader::unlimited(ReadMode::NonBlocking);
    assert!(series.load_for_add(2500, false, loader).is_ok());
    assert_eq!(series.load_for_add(5, false, loader).err(), Some(NodeError::WouldBlock));
    let whole = Buckets { duration: 10_000, alignment: 0 };
    let mut run = |aggregator| {
        series.view(None).run(
            &query(0..=5000, aggregation(aggregator, whole, false)),
            &mut 0,
            loader,
        )
    };
    assert_eq!(run(Aggregator::Count), Ok(vec![Sample { timestamp: 0, value: 800.0 }]));
    assert_eq!(run(Aggregator::CountNan), Ok(vec![Sample { timestamp: 0, value: 700.0 }]));
    assert_eq!(run(Aggregator::VarP), Err(QueryError::Chunk(NodeError::WouldBlock)));
}

/// The deletion empties the end of a chunk of the destination, so the result of the bucket that is
/// computed again goes into the following chunk.
#[test]
fn deletion_loads_the_chunk_that_follows_in_the_destination() {
    let append = [Op::Append { count: 400, step: 1, value: 1 }];
    for age in 200..340 {
        let mut pair = Pair::new(Aggregator::Sum, Buckets { duration: 3, alignment: 0 }, 0);
        assert_eq!(pair.run(&append), Ok(()));
        pair.demote(u64::MAX);
        assert_eq!(pair.run(&[Op::Delete { age, len: 0 }]), Ok(()));
    }
}
