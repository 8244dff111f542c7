//! The feature `TimeSeries`. An id is a sample whose timestamp and value are that id. Duplicates
//! are summed, so a write that is applied twice shows in the value. Some values are NaN instead.
//!
//! Concurrent clients deliver ids out of order, so many samples are late. A rule writes to `sums`,
//! which no write names.

use rand::Rng;
use rand::rngs::StdRng;

use super::checks::items;
use super::deployment::{Addresses, Command, Router, command, text};
use super::plan::{Feature, Plan};
use crate::support::Reply;

const BUCKET_MS: u64 = 50;

/// Returns the value as the server formats it. Some buckets have only NaN samples.
fn value_of(id: u64) -> String {
    let is_nan = id.is_multiple_of(7) || id / BUCKET_MS % 5 == 4;
    if is_nan { "NaN".to_owned() } else { id.to_string() }
}

/// Creates the series and their rules, unless they have survived the last phase.
pub(super) fn create(plan: &Plan, addresses: &Addresses) {
    let script = "if redis.call('EXISTS', KEYS[1]) == 0 then \
        redis.call('TS.CREATE', KEYS[1], 'CHUNK_SIZE', 48, 'LABELS', 'group', ARGV[1]) \
        redis.call('TS.CREATE', KEYS[2], 'CHUNK_SIZE', 48) \
        redis.call('TS.CREATERULE', KEYS[1], KEYS[2], 'AGGREGATION', 'sum', ARGV[2]) end";
    let mut router = Router::new(addresses);
    for group in (0..plan.groups).filter(|_| plan.has(Feature::TimeSeries)) {
        let [series, sums] = ["series", "sums"].map(|name| plan.key(group, name));
        router.call(group, command!["EVAL", script, 2, series, sums, group, BUCKET_MS]);
    }
}

/// Returns a command that stores `id`. As a script, it can become long and be rolled back.
pub(super) fn add(plan: &Plan, group: usize, id: u64, rng: &mut StdRng) -> Command {
    let [series, sums] = ["series", "sums"].map(|name| plan.key(group, name));
    let add = command![id, value_of(id), "ON_DUPLICATE", "sum", "LABELS", "group", group];
    if !plan.has(Feature::Scripts) || rng.random() {
        return [command!["TS.ADD", series], add].concat();
    }
    let script = "local reply = redis.pcall('TS.ADD', KEYS[1], unpack(ARGV)) \
        for _ = 1, 30000 do end return reply";
    // While a slot moves key by key, an undeclared key may be on the other node.
    let keys = match plan.has(Feature::KeyMigration) {
        true => command![2, series, sums],
        false => command![1, series],
    };
    [command!["EVAL", script], keys, add].concat()
}

/// Returns a command that waits briefly for new samples or buckets.
pub(super) fn follow(plan: &Plan, group: usize, rng: &mut StdRng) -> Command {
    let key = plan.key(group, if rng.random() { "series" } else { "sums" });
    command!["TS.READ", key, "+", "BLOCK", 20, rng.random_range(1..4)]
}

/// Checks the compaction and the label index, and returns the ids in the series.
pub(super) fn read(plan: &Plan, router: &mut Router, group: usize) -> Vec<Reply> {
    let [series, sums] = ["series", "sums"].map(|name| plan.key(group, name));
    let mut call = |command| router.call(group, command);
    // A crash may lose keys that no snapshot contains.
    if call(command!["EXISTS", series]) == Reply::Int(0) {
        return Vec::new();
    }
    if call(command!["EXISTS", sums]) == Reply::Int(1) {
        let expected =
            call(command!["TS.RANGE", series, "-", "+", "AGGREGATION", "sum", BUCKET_MS]);
        assert_eq!(
            call(command!["TS.RANGE", sums, "-", "+", "LATEST"]),
            expected,
            "{sums} is wrong"
        );
        let join = command!["TS.NRANGE", 2, series, sums, "-", "+", "LATEST"];
        for row in items(call([join, command!["AGGREGATION", "sum", "last", BUCKET_MS]].concat())) {
            let values = items(items(row).remove(1));
            assert_eq!(values[0], values[1], "TS.NRANGE of {series} and {sums}");
        }
    }
    let found = call(command!["TS.QUERYINDEX", format!("group={group}")]);
    // A restored copy of the series has its labels too.
    let restored = plan.key(group, "restored");
    let is_copy = call(command!["TYPE", restored]).to_string().contains("TSDB")
        && call(command!["TS.INFO", restored]).to_string().contains("\"group\"");
    let expected: Vec<_> =
        is_copy.then_some(restored).into_iter().chain([series.clone()]).collect();
    assert_eq!(items(found).iter().map(text).collect::<Vec<_>>(), expected, "the label index");
    let id = |sample| {
        let sample = items(sample);
        let Reply::Int(id) = sample[0] else { panic!("{series} has no timestamp: {sample:?}") };
        assert_eq!(text(&sample[1]), value_of(id as u64), "a sample of {series} is wrong");
        Reply::Bulk(id.to_string().into_bytes())
    };
    items(call(command!["TS.RANGE", series, "-", "+"])).into_iter().map(id).collect()
}
