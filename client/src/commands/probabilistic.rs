//! Commands of filters and sketches, which Tsubame and Redis Stack have.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use std::collections::HashMap;

use bytes::Bytes;

use super::{commands, options};
use crate::{Command, Value};

commands! {
    /// `BF.RESERVE`: Creates an empty Bloom filter.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.bf_reserve("f", 0.01, 1000).expansion(4).await?;
    /// # Ok(()) });
    /// ```
    BF_RESERVE bf_reserve(key: key, error_rate: arg, capacity: arg) -> (), BfReserveKind;
    /// `BF.ADD`: Adds an item, and creates the filter if necessary. Returns `false` if the item may have been present.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.bf_add("f", "a").await?);
    /// # Ok(()) });
    /// ```
    BF_ADD bf_add(key: key, item: arg) -> bool;
    /// `BF.MADD`: Adds items, and returns for each whether it is new. If the filter becomes full, the earlier items stay.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.bf_madd("f", ["a", "a"]).await?, [true, false]);
    /// # Ok(()) });
    /// ```
    BF_MADD bf_madd<M>(key: key, items: args<M>) -> Vec<bool>;
    /// `BF.INSERT`: Like BF.MADD, with options for creating the filter.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.bf_insert("f", "a").capacity(500).error(0.001).await?, [true]);
    /// # Ok(()) });
    /// ```
    BF_INSERT bf_insert<M>(key: key, items: items<M>) -> Vec<bool>, BfInsertKind;
    /// `BF.EXISTS`: Returns `true` if the filter may contain the item.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.bf_exists("f", "a").await?);
    /// # Ok(()) });
    /// ```
    BF_EXISTS bf_exists(key: key, item: arg) -> bool;
    /// `BF.MEXISTS`: Returns for each item whether the filter may contain it.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.bf_add("f", "a").await?;
    /// assert_eq!(client.bf_mexists("f", ["a", "b"]).await?, [true, false]);
    /// # Ok(()) });
    /// ```
    BF_MEXISTS bf_mexists<M>(key: key, items: args<M>) -> Vec<bool>;
    /// `BF.CARD`: Returns the number of items that were added and reported as new.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.bf_card("f").await?, 0);
    /// # Ok(()) });
    /// ```
    BF_CARD bf_card(key: key) -> u64;
    /// `BF.INFO`: Returns the capacity, the size and other properties of a filter.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.bf_add("f", "a").await?;
    /// assert_eq!(client.bf_info("f").await?["Capacity"], Some(100));
    /// # Ok(()) });
    /// ```
    BF_INFO bf_info(key: key) -> HashMap<String, Option<u64>>;
    /// `BF.SCANDUMP`: Returns the next iterator and a chunk of the filter. The iterator is 0 at the start and at the end.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.bf_add("f", "a").await?;
    /// assert_eq!(client.bf_scandump("f", 0).await?.0, 1);
    /// # Ok(()) });
    /// ```
    BF_SCANDUMP bf_scandump(key: key, iterator: arg) -> (u64, Option<Bytes>);
    /// `BF.LOADCHUNK`: Restores a chunk, with the iterator that was returned with it.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.bf_add("f", "a").await?;
    /// let (iterator, header) = client.bf_scandump("f", 0).await?;
    /// client.bf_loadchunk("copy", iterator, header.unwrap()).await?;
    /// # Ok(()) });
    /// ```
    BF_LOADCHUNK bf_loadchunk(key: key, iterator: arg, chunk: arg) -> ();
    /// `CF.RESERVE`: Creates an empty cuckoo filter.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.cf_reserve("f", 1000).bucket_size(4).await?;
    /// # Ok(()) });
    /// ```
    CF_RESERVE cf_reserve(key: key, capacity: arg) -> (), CfReserveKind;
    /// `CF.ADD`: Adds an item, even if it is present, and creates the filter if necessary.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.cf_add("f", "a").await?);
    /// # Ok(()) });
    /// ```
    CF_ADD cf_add(key: key, item: arg) -> bool;
    /// `CF.ADDNX`: Adds an item unless the filter may contain it. Returns `true` if it was added.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.cf_addnx("f", "a").await?);
    /// # Ok(()) });
    /// ```
    CF_ADDNX cf_addnx(key: key, item: arg) -> bool;
    /// `CF.INSERT`: Adds items. The result for an item that does not fit is `false` in RESP3 and -1 in RESP2.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.cf_insert("f", ["a", "b"]).capacity(500).await?.len(), 2);
    /// # Ok(()) });
    /// ```
    CF_INSERT cf_insert<M>(key: key, items: items<M>) -> Vec<Value>, CfInsertKind;
    /// `CF.INSERTNX`: Adds new items. Returns for each 1 if it was added, 0 if it may be present, or -1 if it does not fit.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.cf_insertnx("f", ["a", "a"]).await?, [1, 0]);
    /// # Ok(()) });
    /// ```
    CF_INSERTNX cf_insertnx<M>(key: key, items: items<M>) -> Vec<i64>, CfInsertKind;
    /// `CF.EXISTS`: Returns `true` if the filter may contain the item.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.cf_exists("f", "a").await?);
    /// # Ok(()) });
    /// ```
    CF_EXISTS cf_exists(key: key, item: arg) -> bool;
    /// `CF.MEXISTS`: Returns for each item whether the filter may contain it.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.cf_mexists("f", ["a", "b"]).await?, [false, false]);
    /// # Ok(()) });
    /// ```
    CF_MEXISTS cf_mexists<M>(key: key, items: args<M>) -> Vec<bool>;
    /// `CF.COUNT`: Estimates how many times the filter contains an item.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.cf_count("f", "a").await?, 0);
    /// # Ok(()) });
    /// ```
    CF_COUNT cf_count(key: key, item: arg) -> u64;
    /// `CF.DEL`: Removes one occurrence of an item. Returns `false` if there is none.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.cf_add("f", "a").await?;
    /// assert!(client.cf_del("f", "a").await?);
    /// # Ok(()) });
    /// ```
    CF_DEL cf_del(key: key, item: arg) -> bool;
    /// `CF.COMPACT`: Moves items to the oldest sub-filters, and frees empty ones.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.cf_add("f", "a").await?;
    /// client.cf_compact("f").await?;
    /// # Ok(()) });
    /// ```
    CF_COMPACT cf_compact(key: key) -> ();
    /// `CF.INFO`: Returns the size and other properties of a filter.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.cf_add("f", "a").await?;
    /// assert_eq!(client.cf_info("f").await?["Bucket size"], 2);
    /// # Ok(()) });
    /// ```
    CF_INFO cf_info(key: key) -> HashMap<String, u64>;
    /// `CF.SCANDUMP`: Returns the next iterator and a chunk of the filter. The iterator is 0 at the start and at the end.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.cf_add("f", "a").await?;
    /// assert_eq!(client.cf_scandump("f", 0).await?.0, 1);
    /// # Ok(()) });
    /// ```
    CF_SCANDUMP cf_scandump(key: key, iterator: arg) -> (u64, Option<Bytes>);
    /// `CF.LOADCHUNK`: Restores a chunk, with the iterator that was returned with it.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.cf_add("f", "a").await?;
    /// let (iterator, header) = client.cf_scandump("f", 0).await?;
    /// client.cf_loadchunk("copy", iterator, header.unwrap()).await?;
    /// # Ok(()) });
    /// ```
    CF_LOADCHUNK cf_loadchunk(key: key, iterator: arg, chunk: arg) -> ();
    /// `CMS.INITBYDIM`: Creates a count-min sketch with the given dimensions.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.cms_initbydim("s", 2000, 5).await?;
    /// # Ok(()) });
    /// ```
    CMS_INITBYDIM cms_initbydim(key: key, width: arg, depth: arg) -> ();
    /// `CMS.INITBYPROB`: Creates a count-min sketch whose error exceeds a fraction of the total with the given probability.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.cms_initbyprob("s", 0.001, 0.01).await?;
    /// # Ok(()) });
    /// ```
    CMS_INITBYPROB cms_initbyprob(key: key, error: arg, probability: arg) -> ();
    /// `CMS.INCRBY`: Increments the counts of items, and returns their new estimates.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.cms_initbydim("s", 2000, 5).await?;
    /// assert_eq!(client.cms_incrby("s", [("a", 3)]).await?, [3]);
    /// # Ok(()) });
    /// ```
    CMS_INCRBY cms_incrby<M>(key: key, increments: pairs<M>) -> Vec<u64>;
    /// `CMS.QUERY`: Estimates the counts of items.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.cms_initbydim("s", 2000, 5).await?;
    /// assert_eq!(client.cms_query("s", "a").await?, [0]);
    /// # Ok(()) });
    /// ```
    CMS_QUERY cms_query<M>(key: key, items: args<M>) -> Vec<u64>;
    /// `CMS.MERGE`: Replaces an existing sketch by the sum of sketches. All keys must be in the same slot.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.cms_initbydim("{s}1", 2000, 5).await?;
    /// client.cms_initbydim("{s}2", 2000, 5).await?;
    /// client.cms_merge("{s}1", ["{s}1", "{s}2"]).await?;
    /// # Ok(()) });
    /// ```
    CMS_MERGE cms_merge<M>(destination: key, sources: keys_n<M>) -> ();
    /// `CMS.INFO`: Returns `width`, `depth` and the total `count`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.cms_initbydim("s", 2000, 5).await?;
    /// assert_eq!(client.cms_info("s").await?["depth"], 5);
    /// # Ok(()) });
    /// ```
    CMS_INFO cms_info(key: key) -> HashMap<String, u64>;
    /// `TOPK.RESERVE`: Creates a sketch that keeps the `k` most frequent items.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.topk_reserve("t", 10).table(2000, 7, 0.9).await?;
    /// # Ok(()) });
    /// ```
    TOPK_RESERVE topk_reserve(key: key, k: arg) -> (), TopkReserveKind;
    /// `TOPK.ADD`: Counts items. Returns for each the item that it expelled from the list.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.topk_reserve("t", 10).await?;
    /// assert_eq!(client.topk_add("t", "a").await?, [None]);
    /// # Ok(()) });
    /// ```
    TOPK_ADD topk_add<M>(key: key, items: args<M>) -> Vec<Option<Bytes>>;
    /// `TOPK.INCRBY`: Like TOPK.ADD, with an increment of up to 100,000 for each item.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.topk_reserve("t", 1).await?;
    /// assert_eq!(client.topk_incrby("t", [("a", 1), ("b", 5)]).await?, [None, Some("a".into())]);
    /// # Ok(()) });
    /// ```
    TOPK_INCRBY topk_incrby<M>(key: key, increments: pairs<M>) -> Vec<Option<Bytes>>;
    /// `TOPK.QUERY`: Returns for each item whether it is in the list.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.topk_reserve("t", 10).await?;
    /// assert_eq!(client.topk_query("t", "a").await?, [false]);
    /// # Ok(()) });
    /// ```
    TOPK_QUERY topk_query<M>(key: key, items: args<M>) -> Vec<bool>;
    /// `TOPK.COUNT`: Estimates the counts of items.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.topk_reserve("t", 10).await?;
    /// assert_eq!(client.topk_count("t", "a").await?, [0]);
    /// # Ok(()) });
    /// ```
    TOPK_COUNT topk_count<M>(key: key, items: args<M>) -> Vec<u64>;
    /// `TOPK.LIST`: Returns the list, the most frequent item first.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.topk_reserve("t", 10).await?;
    /// client.topk_add("t", ["a", "b", "b"]).await?;
    /// assert_eq!(client.topk_list("t").await?, ["b", "a"]);
    /// # Ok(()) });
    /// ```
    TOPK_LIST topk_list(key: key) -> Vec<Bytes>, TopkListKind;
    /// `TOPK.INFO`: Returns `k`, `width`, `depth` and `decay`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.topk_reserve("t", 10).await?;
    /// assert_eq!(client.topk_info("t").await?["decay"], 0.9);
    /// # Ok(()) });
    /// ```
    TOPK_INFO topk_info(key: key) -> HashMap<String, f64>;
    /// `TDIGEST.CREATE`: Creates an empty t-digest.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.tdigest_create("d").compression(200).await?;
    /// # Ok(()) });
    /// ```
    TDIGEST_CREATE tdigest_create(key: key) -> (), TdigestKind;
    /// `TDIGEST.ADD`: Adds observations.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.tdigest_create("d").await?;
    /// client.tdigest_add("d", [1, 2, 3]).await?;
    /// # Ok(()) });
    /// ```
    TDIGEST_ADD tdigest_add<M>(key: key, values: args<M>) -> ();
    /// `TDIGEST.RESET`: Removes all observations.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.tdigest_create("d").await?;
    /// client.tdigest_reset("d").await?;
    /// # Ok(()) });
    /// ```
    TDIGEST_RESET tdigest_reset(key: key) -> ();
    /// `TDIGEST.MERGE`: Adds the observations of digests to another, which is created if necessary. All keys must be in the same slot.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.tdigest_create("{d}1").await?;
    /// client.tdigest_merge("{d}2", "{d}1").replace().await?;
    /// # Ok(()) });
    /// ```
    TDIGEST_MERGE tdigest_merge<M>(destination: key, sources: keys_n<M>) -> (), TdigestKind;
    /// `TDIGEST.MIN`: Returns the smallest observation, or NaN.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.tdigest_create("d").await?;
    /// client.tdigest_add("d", [1, 2, 3]).await?;
    /// assert_eq!(client.tdigest_min("d").await?, 1.0);
    /// # Ok(()) });
    /// ```
    TDIGEST_MIN tdigest_min(key: key) -> f64;
    /// `TDIGEST.MAX`: Returns the largest observation, or NaN.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.tdigest_create("d").await?;
    /// client.tdigest_add("d", [1, 2, 3]).await?;
    /// assert_eq!(client.tdigest_max("d").await?, 3.0);
    /// # Ok(()) });
    /// ```
    TDIGEST_MAX tdigest_max(key: key) -> f64;
    /// `TDIGEST.QUANTILE`: Estimates the value at each quantile, from 0 to 1.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.tdigest_create("d").await?;
    /// client.tdigest_add("d", [1, 2, 3]).await?;
    /// assert_eq!(client.tdigest_quantile("d", 0.5).await?, [2.0]);
    /// # Ok(()) });
    /// ```
    TDIGEST_QUANTILE tdigest_quantile<M>(key: key, quantiles: args<M>) -> Vec<f64>;
    /// `TDIGEST.CDF`: Estimates the fraction of observations below each value.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.tdigest_create("d").await?;
    /// client.tdigest_add("d", [1, 2, 3]).await?;
    /// assert_eq!(client.tdigest_cdf("d", 2).await?, [0.5]);
    /// # Ok(()) });
    /// ```
    TDIGEST_CDF tdigest_cdf<M>(key: key, values: args<M>) -> Vec<f64>;
    /// `TDIGEST.RANK`: Estimates the number of observations below each value: -1 below the minimum, -2 if empty.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.tdigest_create("d").await?;
    /// client.tdigest_add("d", [1, 2, 3]).await?;
    /// assert_eq!(client.tdigest_rank("d", 3).await?, [2]);
    /// # Ok(()) });
    /// ```
    TDIGEST_RANK tdigest_rank<M>(key: key, values: args<M>) -> Vec<i64>;
    /// `TDIGEST.REVRANK`: Estimates the number of observations above each value: -1 above the maximum, -2 if empty.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.tdigest_create("d").await?;
    /// client.tdigest_add("d", [1, 2, 3]).await?;
    /// assert_eq!(client.tdigest_revrank("d", 3).await?, [0]);
    /// # Ok(()) });
    /// ```
    TDIGEST_REVRANK tdigest_revrank<M>(key: key, values: args<M>) -> Vec<i64>;
    /// `TDIGEST.BYRANK`: Estimates the value at each rank, where 0 is the smallest observation.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.tdigest_create("d").await?;
    /// client.tdigest_add("d", [1, 2, 3]).await?;
    /// assert_eq!(client.tdigest_byrank("d", 0).await?, [1.0]);
    /// # Ok(()) });
    /// ```
    TDIGEST_BYRANK tdigest_byrank<M>(key: key, ranks: args<M>) -> Vec<f64>;
    /// `TDIGEST.BYREVRANK`: Estimates the value at each rank, where 0 is the largest observation.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.tdigest_create("d").await?;
    /// client.tdigest_add("d", [1, 2, 3]).await?;
    /// assert_eq!(client.tdigest_byrevrank("d", 0).await?, [3.0]);
    /// # Ok(()) });
    /// ```
    TDIGEST_BYREVRANK tdigest_byrevrank<M>(key: key, ranks: args<M>) -> Vec<f64>;
    /// `TDIGEST.TRIMMED_MEAN`: Estimates the mean of the observations between two quantiles.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.tdigest_create("d").await?;
    /// client.tdigest_add("d", [1, 2, 3]).await?;
    /// assert_eq!(client.tdigest_trimmed_mean("d", 0, 1).await?, 2.0);
    /// # Ok(()) });
    /// ```
    TDIGEST_TRIMMED_MEAN tdigest_trimmed_mean(key: key, low: arg, high: arg) -> f64;
    /// `TDIGEST.INFO`: Returns the compression, the number of observations and other properties.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.tdigest_create("d").await?;
    /// client.tdigest_add("d", [1, 2, 3]).await?;
    /// assert_eq!(client.tdigest_info("d").await?["Observations"], 3);
    /// # Ok(()) });
    /// ```
    TDIGEST_INFO tdigest_info(key: key) -> HashMap<String, u64>;
}

options! {
    /// Options of BF.RESERVE.
    BfReserveKind;
    /// EXPANSION: Sets the growth factor of the filter.
    expansion(factor) => "EXPANSION";
    /// NONSCALING: Refuses new items when the filter is full.
    nonscaling() => "NONSCALING";
}

options! {
    /// Options of BF.INSERT.
    BfInsertKind;
    /// CAPACITY: Sets the capacity of a new filter.
    capacity(items) => "CAPACITY";
    /// ERROR: Sets the error rate of a new filter.
    error(rate) => "ERROR";
    /// EXPANSION: Sets the growth factor of the filter.
    expansion(factor) => "EXPANSION";
    /// NONSCALING: Refuses new items when the filter is full.
    nonscaling() => "NONSCALING";
    /// NOCREATE: Fails if the filter does not exist.
    nocreate() => "NOCREATE";
}

options! {
    /// Options of CF.RESERVE.
    CfReserveKind;
    /// BUCKETSIZE: Sets the number of items per bucket.
    bucket_size(items) => "BUCKETSIZE";
    /// MAXITERATIONS: Sets how many items an insertion moves before the filter grows.
    max_iterations(count) => "MAXITERATIONS";
    /// EXPANSION: Sets the growth factor of the filter.
    expansion(factor) => "EXPANSION";
}

options! {
    /// Options of CF.INSERT and CF.INSERTNX.
    CfInsertKind;
    /// CAPACITY: Sets the capacity of a new filter.
    capacity(items) => "CAPACITY";
    /// NOCREATE: Fails if the filter does not exist.
    nocreate() => "NOCREATE";
}

options! {
    /// Options of TOPK.RESERVE.
    TopkReserveKind;
    /// Sets the dimensions of the counter table and the decay.
    table(width, depth, decay) =>;
}

options! {
    /// Options of TDIGEST.CREATE and TDIGEST.MERGE.
    TdigestKind;
    /// COMPRESSION: Trades memory for accuracy.
    compression(level) => "COMPRESSION";
    /// OVERRIDE: Discards the observations of the destination of a merge.
    replace() => "OVERRIDE";
}

options! {
    /// Options of TOPK.LIST.
    TopkListKind;
}

impl<E> Command<Vec<Bytes>, TopkListKind, E> {
    /// WITHCOUNT: Also returns the estimated counts.
    pub fn withcount(mut self) -> Command<Vec<(Bytes, u64)>, TopkListKind, E> {
        self.request.arg("WITHCOUNT");
        self.as_()
    }
}
