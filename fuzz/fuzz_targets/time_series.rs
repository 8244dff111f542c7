//! Fuzzes the decoders of time series: the RDB value, label filters, and the rows that cluster
//! nodes exchange. None may panic. An accepted series must be usable and must round-trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tsubame_storage::keyspace::value::register_extension_types;
use tsubame_storage::keyspace::{Entry, Labels, Typed};
use tsubame_storage::rdb::{Checksum, Decoded, Encoder, Format, dump, restore};
use tsubame_timeseries::{
    Aggregation, Aggregator, BucketTimestamp, Buckets, Filter, Query, Row, Sample, Series,
    TIMESTAMP_MAX, TYPE,
};
use tsubame_types::Limits;
use tsubame_types::hash::HashLimits;
use tsubame_types::list::NodeLimit;
use tsubame_types::node_tiering::{NodeLoader, ReadMode};
use tsubame_types::set::SetLimits;
use tsubame_types::zset;

fuzz_target!(init: register_extension_types(Box::new([&TYPE])), |bytes: &[u8]| {
    if let Ok(filter) = Filter::parse(bytes.split(|byte| *byte == b' ')) {
        filter.matches(&Labels::new([(&b"a"[..], &b"1"[..])].into_iter()));
    }
    if let Some(rows) = Row::decode_all(bytes) {
        let mut encoded = Vec::new();
        rows.iter().for_each(|row| row.encode(&mut encoded));
        assert_eq!(encoded, bytes);
    }
    // Append a valid footer, so that the content is decoded.
    let mut payload = [bytes, &[10, 0]].concat();
    payload.extend_from_slice(&Checksum::compute(&payload).to_le_bytes());
    let Some(mut entry) = load(&payload) else { return };
    let Some(series) = entry.obj_mut().and_then(Series::of_mut) else { return };
    use_series(series);
    let encoder = Encoder { format: Format::Redis10, compress: false };
    let payload = dump(&encoder, entry.value()).expect("this format supports modules");
    assert!(load(&payload).is_some(), "failed to restore the dump of {entry:?}");
});

fn load(payload: &[u8]) -> Option<Entry> {
    let limits = Limits {
        list: NodeLimit::new(4),
        set: SetLimits { intset_entries: 4, listpack_entries: 4, listpack_value: 8 },
        zset: zset::Limits { entries: 4, value_bytes: 8 },
        hash: HashLimits { listpack_entries: 4, listpack_value: 8 },
        bitmap_bytes: 1 << 18,
    };
    match restore(payload, b"key", None, &limits, 0, true) {
        Ok(Decoded::Entry(entry)) => Some(entry),
        _ => None,
    }
}

fn use_series(series: &mut Series) {
    let last = series.last().unwrap_or_default().timestamp;
    for aggregator in [Aggregator::Sum, Aggregator::Twa] {
        let buckets = Buckets { duration: last / 7 + 1, alignment: last };
        let timestamp = BucketTimestamp::End;
        let aggregators = aggregator.into();
        let aggregation =
            Some(Aggregation { aggregators, buckets, timestamp, reports_empty: true });
        let (range, is_reverse) = (last / 3..=last, aggregator == Aggregator::Twa);
        let query =
            Query { range, timestamps: None, values: None, aggregation, count: 5, is_reverse };
        series
            .view(None)
            .run(&query, &mut 5, &mut NodeLoader::unlimited(ReadMode::OffWorker))
            .expect("COUNT limits the empty buckets");
    }
    for timestamp in [last / 2, last, TIMESTAMP_MAX.min(last + 100)] {
        _ = series.add(Sample { timestamp, value: 1.0 }, None, &mut Vec::new());
    }
    series.delete(last / 3..=last, &mut Vec::new());
}
