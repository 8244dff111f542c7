//! Time series commands, which Tsubame and Redis Stack have.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use std::collections::HashMap;

use bytes::Bytes;

use super::{commands, options};
use crate::Value;
use crate::time_series::{LastSample, SeriesList};

commands! {
    /// `TS.CREATE`: Creates an empty series.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ts_create("t").retention(60_000).labels("kind", "temp").and_label("room", 1).await?;
    /// assert_eq!(client.ts_queryindex("room=1").await?, ["t"]);
    /// # Ok(()) });
    /// ```
    TS_CREATE ts_create(key: key) -> (), TsWriteKind;
    /// `TS.ALTER`: Changes the settings of a series, or replaces its labels.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ts_create("t").await?;
    /// client.ts_alter("t").duplicate_policy("sum").await?;
    /// # Ok(()) });
    /// ```
    TS_ALTER ts_alter(key: key) -> (), TsWriteKind;
    /// `TS.ADD`: Adds a sample, and creates the series if necessary. `*` is the current time. Returns the timestamp.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.ts_add("t", 1000, 20.5).await?, 1000);
    /// # Ok(()) });
    /// ```
    TS_ADD ts_add(key: key, timestamp: arg, value: arg) -> u64, TsWriteKind;
    /// `TS.MADD`: Adds samples, given as key, timestamp and value, to existing series in one slot. Returns the timestamp or the error of each.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ts_create("{t}1").await?;
    /// let added = client.ts_madd([("{t}1", 1, 0.5), ("{t}2", 1, 0.5)]).await?;
    /// assert!(matches!(added[..], [Ok(1), Err(_)]));
    /// # Ok(()) });
    /// ```
    TS_MADD ts_madd<M>(samples: keyed_triples<M>) -> Vec<Result<u64, crate::ServerError>>;
    /// `TS.INCRBY`: Adds a sample whose value is the last one plus `amount`. Returns the timestamp.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.ts_incrby("t", 2).timestamp(5).await?, 5);
    /// # Ok(()) });
    /// ```
    TS_INCRBY ts_incrby(key: key, amount: arg) -> u64, TsWriteKind;
    /// `TS.DECRBY`: Adds a sample whose value is the last one minus `amount`. Returns the timestamp.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.ts_decrby("t", 2).timestamp(5).await?, 5);
    /// # Ok(()) });
    /// ```
    TS_DECRBY ts_decrby(key: key, amount: arg) -> u64, TsWriteKind;
    /// `TS.DEL`: Deletes the samples in an inclusive range, and returns their number.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ts_add("t", 1, 1).await?;
    /// assert_eq!(client.ts_del("t", "-", "+").await?, 1);
    /// # Ok(()) });
    /// ```
    TS_DEL ts_del(key: key, from: arg, to: arg) -> u64;
    /// `TS.CREATERULE`: Creates a compaction rule between two existing series. The option `aggregation` is required.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ts_create("{t}raw").await?;
    /// client.ts_create("{t}max").await?;
    /// client.ts_createrule("{t}raw", "{t}max").aggregation("max", 60_000).await?;
    /// # Ok(()) });
    /// ```
    TS_CREATERULE ts_createrule(source: key, destination: key) -> (), TsRuleKind;
    /// `TS.DELETERULE`: Deletes a compaction rule.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.ts_deleterule("{t}raw", "{t}max").await.is_err());
    /// # Ok(()) });
    /// ```
    TS_DELETERULE ts_deleterule(source: key, destination: key) -> ();
    /// `TS.GET`: Returns the last sample.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ts_create("t").await?;
    /// assert_eq!(client.ts_get("t").await?.0, None);
    /// client.ts_add("t", 1, 0.5).await?;
    /// assert_eq!(client.ts_get("t").await?.0, Some((1, 0.5)));
    /// # Ok(()) });
    /// ```
    TS_GET ts_get(key: key) -> LastSample, TsQueryKind;
    /// `TS.RANGE`: Returns the samples in an inclusive range. `-` and `+` are the ends of the series.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ts_add("t", 15, 0.5).await?;
    /// assert_eq!(client.ts_range("t", "-", "+").aggregation("avg", 10).await?, [(10, 0.5)]);
    /// use tsubame_client::time_series::Buckets;
    /// client.ts_add("t", 16, f64::NAN).await?;
    /// assert!(client.ts_range("t", 16, 16).await?[0].1.is_nan());
    /// let both = client.ts_range("t", "-", "+").aggregation("max,countAll", 10);
    /// assert_eq!(both.as_::<Buckets>().await?.0, [(10, vec![0.5, 2.0])]);
    /// # Ok(()) });
    /// ```
    TS_RANGE ts_range(key: key, from: arg, to: arg) -> Vec<(u64, f64)>, TsQueryKind;
    /// `TS.REVRANGE`: Works like TS.RANGE, with the newest sample first.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ts_add("t", 15, 0.5).await?;
    /// assert_eq!(client.ts_revrange("t", "-", "+").count(1).await?, [(15, 0.5)]);
    /// # Ok(()) });
    /// ```
    TS_REVRANGE ts_revrange(key: key, from: arg, to: arg) -> Vec<(u64, f64)>, TsQueryKind;
    /// `TS.INFO`: Returns the settings, the rules and the size of a series.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ts_add("t", 1, 1).await?;
    /// assert_eq!(client.ts_info("t").await?["totalSamples"].as_int(), Some(1));
    /// # Ok(()) });
    /// ```
    TS_INFO ts_info(key: key) -> HashMap<String, Value>;
    /// `TS.QUERYINDEX`: Returns the keys of the series that match filters such as `room=1`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.ts_queryindex(["kind=temp", "room!=1"]).await?.is_empty());
    /// # Ok(()) });
    /// ```
    TS_QUERYINDEX ts_queryindex<M>(filters: args<M>) -> Vec<Bytes>;
    /// `TS.MGET`: Returns the last sample of each matching series.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ts_add("t", 1, 0.5).labels("room", 1).await?;
    /// let found = client.ts_mget("room=1").with_labels().await?.0;
    /// assert_eq!(found[0].samples, [(1, 0.5)]);
    /// assert_eq!(found[0].labels, [("room".into(), Some("1".into()))]);
    /// # Ok(()) });
    /// ```
    TS_MGET ts_mget<M>(filters: filter<M>) -> SeriesList, TsQueryKind;
    /// `TS.MRANGE`: Runs a range query on each matching series. To group them, end `filters` with `GROUPBY`, a label, `REDUCE` and a reducer.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ts_add("t", 15, 0.5).labels("room", 1).await?;
    /// let filters = ["room=1", "GROUPBY", "room", "REDUCE", "max"];
    /// let groups = client.ts_mrange("-", "+", filters).aggregation("avg", 10).await?.0;
    /// assert_eq!((&groups[0].key[..], &groups[0].samples[..]), (&b"room=1"[..], &[(10, 0.5)][..]));
    /// use tsubame_client::time_series::{Buckets, SeriesList};
    /// let both = client.ts_mrange("-", "+", "room=1").aggregation("max,count", 10);
    /// let found = both.as_::<SeriesList<Buckets>>().await?.0;
    /// assert_eq!(found[0].samples.0, [(10, vec![0.5, 1.0])]);
    /// # Ok(()) });
    /// ```
    TS_MRANGE ts_mrange<M>(from: arg, to: arg, filters: filter<M>) -> SeriesList, TsQueryKind;
    /// `TS.MREVRANGE`: Works like TS.MRANGE, with the newest sample first.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.ts_mrevrange("-", "+", "room=1").await?.0.is_empty());
    /// # Ok(()) });
    /// ```
    TS_MREVRANGE ts_mrevrange<M>(from: arg, to: arg, filters: filter<M>) -> SeriesList, TsQueryKind;
}

options! {
    /// Options of the commands that create or change a series.
    TsWriteKind;
    /// RETENTION: Removes samples that are this much older than the newest one.
    retention(milliseconds: milliseconds) => "RETENTION";
    /// CHUNK_SIZE: Sets the size of a chunk in bytes.
    chunk_size(bytes) => "CHUNK_SIZE";
    /// DUPLICATE_POLICY: `block`, `first`, `last`, `min`, `max` or `sum`.
    duplicate_policy(policy) => "DUPLICATE_POLICY";
    /// IGNORE: Drops a sample that is this close to the last one, under the policy `last`.
    ignore(milliseconds: milliseconds, value) => "IGNORE";
    /// ON_DUPLICATE (TS.ADD): Overrides the duplicate policy for this sample.
    on_duplicate(policy) => "ON_DUPLICATE";
    /// TIMESTAMP (TS.INCRBY, TS.DECRBY): Sets the timestamp instead of the current time.
    timestamp(milliseconds) => "TIMESTAMP";
    /// LABELS: Sets the first label. It must be the last option, apart from `and_label`.
    labels(name, value) => "LABELS";
    /// Adds another label after `labels`.
    and_label(name, value) =>;
}

options! {
    /// Options of the commands that read samples.
    TsQueryKind;
    /// LATEST: Includes the open bucket of a compaction. A cache does not see it change.
    latest() => "LATEST";
    /// FILTER_BY_VALUE: Keeps the samples whose values are in this inclusive range.
    filter_by_value(min, max) => "FILTER_BY_VALUE";
    /// COUNT: Limits the number of samples or buckets of each series.
    count(count) => "COUNT";
    /// ALIGN: Starts a bucket at this timestamp, `start` or `end`.
    align(timestamp) => "ALIGN";
    /// AGGREGATION: Returns one value for each bucket, such as its `avg` or `max`. For a list such as `min,max`, read the result as `Buckets`.
    aggregation(aggregator, milliseconds: milliseconds) => "AGGREGATION";
    /// BUCKETTIMESTAMP: Reports the `start`, `mid` or `end` of a bucket.
    bucket_timestamp(point) => "BUCKETTIMESTAMP";
    /// EMPTY: Includes empty buckets. It must follow `aggregation` or `bucket_timestamp`.
    empty() => "EMPTY";
    /// WITHLABELS (label queries): Returns the labels of each series.
    with_labels() => "WITHLABELS";
}

options! {
    /// Options of TS.CREATERULE.
    TsRuleKind;
    /// AGGREGATION: Sets the aggregator and the duration of a bucket.
    aggregation(aggregator, milliseconds: milliseconds) => "AGGREGATION";
    /// Starts a bucket at this timestamp. It must follow `aggregation`.
    align(timestamp) =>;
}
