//! Hash commands, including field expiry.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use std::collections::HashMap;

use bytes::Bytes;

use super::{commands, options};
use crate::Command;

commands! {
    /// `HSET`: Sets fields and returns how many were added.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.hset("h", [("a", 1), ("b", 2)]).await?, 2);
    /// # Ok(()) });
    /// ```
    HSET hset<M>(key: key, fields: pairs<M>) -> u64;
    /// `HMSET`: Sets fields. This is the old form of HSET.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.hmset("h", ("a", 1)).await?;
    /// # Ok(()) });
    /// ```
    HMSET hmset<M>(key: key, fields: pairs<M>) -> ();
    /// `HSETNX`: Sets a field if it does not exist. Returns `true` if it was set.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.hsetnx("h", "a", 1).await?);
    /// # Ok(()) });
    /// ```
    HSETNX hsetnx(key: key, field: arg, value: arg) -> bool;
    /// `HGET`: Returns the value of a field.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.hset("h", ("a", 1)).await?;
    /// assert_eq!(client.hget("h", "a").as_::<i64>().await?, 1);
    /// # Ok(()) });
    /// ```
    HGET hget(key: key, field: arg) -> Option<Bytes>;
    /// `HMGET`: Returns the values of the fields, in order.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.hmget("h", ["a", "b"]).await?, [None, None]);
    /// # Ok(()) });
    /// ```
    HMGET hmget<M>(key: key, fields: args<M>) -> Vec<Option<Bytes>>;
    /// `HGETALL`: Returns all fields and values.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.hset("h", ("a", 1)).await?;
    /// assert_eq!(client.hgetall("h").await?.len(), 1);
    /// # Ok(()) });
    /// ```
    HGETALL hgetall(key: key) -> HashMap<Bytes, Bytes>;
    /// `HDEL`: Deletes fields and returns how many existed.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.hdel("h", "a").await?, 0);
    /// # Ok(()) });
    /// ```
    HDEL hdel<M>(key: key, fields: args<M>) -> u64;
    /// `HEXISTS`: Returns `true` if a field exists.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.hexists("h", "a").await?);
    /// # Ok(()) });
    /// ```
    HEXISTS hexists(key: key, field: arg) -> bool;
    /// `HLEN`: Returns the number of fields.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.hlen("h").await?, 0);
    /// # Ok(()) });
    /// ```
    HLEN hlen(key: key) -> u64;
    /// `HSTRLEN`: Returns the length of a field's value in bytes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.hstrlen("h", "a").await?, 0);
    /// # Ok(()) });
    /// ```
    HSTRLEN hstrlen(key: key, field: arg) -> u64;
    /// `HKEYS`: Returns all field names.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.hkeys("h").await?.is_empty());
    /// # Ok(()) });
    /// ```
    HKEYS hkeys(key: key) -> Vec<Bytes>;
    /// `HVALS`: Returns all values.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.hvals("h").await?.is_empty());
    /// # Ok(()) });
    /// ```
    HVALS hvals(key: key) -> Vec<Bytes>;
    /// `HINCRBY`: Increments an integer field and returns the new value.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.hincrby("h", "a", 2).await?, 2);
    /// # Ok(()) });
    /// ```
    HINCRBY hincrby(key: key, field: arg, by: arg) -> i64;
    /// `HINCRBYFLOAT`: Increments a floating-point field and returns the new value.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.hincrbyfloat("h", "a", 0.5).await?, 0.5);
    /// # Ok(()) });
    /// ```
    HINCRBYFLOAT hincrbyfloat(key: key, field: arg, by: arg) -> f64;
    /// `HRANDFIELD`: Returns a random field.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.hrandfield("h").await?.is_none());
    /// # Ok(()) });
    /// ```
    HRANDFIELD hrandfield(key: key) -> Option<Bytes>;
    /// `HRANDFIELD`: Returns random fields, which are distinct if `count` is positive.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.hrandfield_count("h", 2).await?.is_empty());
    /// # Ok(()) });
    /// ```
    HRANDFIELD hrandfield_count(key: key, count: arg) -> Vec<Bytes>, HrandfieldKind;
    /// `HSCAN`: Returns the next cursor and a batch of fields and values. The cursor is 0 when the scan is complete.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.hset("h", ("a", 1)).await?;
    /// let (next, page) = client.hscan("h", 0).matching("a*").await?;
    /// assert_eq!((next, page.len()), (0, 1));
    /// # Ok(()) });
    /// ```
    HSCAN hscan(key: key, cursor: arg) -> (u64, Vec<(Bytes, Bytes)>), ScanKind;
    /// `HEXPIRE`: Sets the time to live of fields in seconds. Returns for each field 1 if it was set, 2 if the field was deleted, or -2 if the field does not exist.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.hset("h", ("a", 1)).await?;
    /// assert_eq!(client.hexpire("h", 60, "a").await?, [1]);
    /// # Ok(()) });
    /// ```
    HEXPIRE hexpire<M>(key: key, seconds: ttl, fields: fields<M>) -> Vec<i64>;
    /// `HPEXPIRE`: Sets the time to live of fields in milliseconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.hpexpire("h", 60_000, "a").await?, [-2]);
    /// # Ok(()) });
    /// ```
    HPEXPIRE hpexpire<M>(key: key, milliseconds: milliseconds, fields: fields<M>) -> Vec<i64>;
    /// `HEXPIREAT`: Sets the expiry time of fields as a Unix timestamp in seconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.hexpireat("h", 4_000_000_000u64, "a").await?, [-2]);
    /// # Ok(()) });
    /// ```
    HEXPIREAT hexpireat<M>(key: key, seconds: unix_s, fields: fields<M>) -> Vec<i64>;
    /// `HPEXPIREAT`: Sets the expiry time of fields as a Unix timestamp in milliseconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.hpexpireat("h", 4_000_000_000_000u64, "a").await?, [-2]);
    /// # Ok(()) });
    /// ```
    HPEXPIREAT hpexpireat<M>(key: key, milliseconds: unix_ms, fields: fields<M>) -> Vec<i64>;
    /// `HPERSIST`: Removes the expiry of fields.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.hpersist("h", "a").await?, [-2]);
    /// # Ok(()) });
    /// ```
    HPERSIST hpersist<M>(key: key, fields: fields<M>) -> Vec<i64>;
    /// `HTTL`: Returns each field's time to live in seconds, -1 if it has no expiry, or -2 if it does not exist.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.httl("h", "a").await?, [-2]);
    /// # Ok(()) });
    /// ```
    HTTL httl<M>(key: key, fields: fields<M>) -> Vec<i64>;
    /// `HPTTL`: Returns each field's time to live in milliseconds, -1 if it has no expiry, or -2 if it does not exist.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.hpttl("h", "a").await?, [-2]);
    /// # Ok(()) });
    /// ```
    HPTTL hpttl<M>(key: key, fields: fields<M>) -> Vec<i64>;
    /// `HEXPIRETIME`: Returns each field's expiry time as a Unix timestamp in seconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.hexpiretime("h", "a").await?, [-2]);
    /// # Ok(()) });
    /// ```
    HEXPIRETIME hexpiretime<M>(key: key, fields: fields<M>) -> Vec<i64>;
    /// `HPEXPIRETIME`: Returns each field's expiry time as a Unix timestamp in milliseconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.hpexpiretime("h", "a").await?, [-2]);
    /// # Ok(()) });
    /// ```
    HPEXPIRETIME hpexpiretime<M>(key: key, fields: fields<M>) -> Vec<i64>;
    /// `HGETDEL`: Returns the values of fields and deletes the fields.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.hgetdel("h", "a").await?, [None]);
    /// # Ok(()) });
    /// ```
    HGETDEL hgetdel<M>(key: key, fields: fields<M>) -> Vec<Option<Bytes>>;
    /// `HGETEX`: Returns the values of fields and changes their expiry according to `options`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.hset("h", ("a", 1)).await?;
    /// assert!(client.hgetex("h", ["EX", "60"], "a").await?[0].is_some());
    /// # Ok(()) });
    /// ```
    HGETEX hgetex<M, N>(key: key, options: expiry<M>, fields: fields<N>) -> Vec<Option<Bytes>>, FieldExpiryKind;
    /// `HSETEX`: Sets fields, and their expiry according to `options`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.hsetex("h", ["EX", "60"], ("a", 1)).await?);
    /// # Ok(()) });
    /// ```
    HSETEX hsetex<M, N>(key: key, options: expiry<M>, fields: fields_pairs<N>) -> bool, FieldExpiryKind;
}

options! {
    /// Options of HSCAN, SSCAN and ZSCAN.
    ScanKind;
    /// MATCH: Returns only the elements that match a glob pattern.
    matching(pattern) => "MATCH";
    /// COUNT: Examines about `count` elements per call.
    count(count) => "COUNT";
}

impl<E> Command<(u64, Vec<(Bytes, Bytes)>), ScanKind, E> {
    /// NOVALUES: Returns only the field names of a hash.
    pub fn novalues(mut self) -> Command<(u64, Vec<Bytes>), ScanKind, E> {
        self.request.arg("NOVALUES");
        self.as_()
    }
}

options! {
    /// Options of HRANDFIELD with a count.
    HrandfieldKind;
}

impl<E> Command<Vec<Bytes>, HrandfieldKind, E> {
    /// WITHVALUES: Also returns the values.
    pub fn withvalues(mut self) -> Command<Vec<(Bytes, Bytes)>, HrandfieldKind, E> {
        self.request.arg("WITHVALUES");
        self.as_()
    }
}

options! {
    /// Options of HGETEX and HSETEX.
    FieldExpiryKind;
    /// EX: Sets the time to live in seconds or as a `Duration`.
    ex(seconds: ex) =>;
    /// PX: Sets the time to live in milliseconds or as a `Duration`.
    px(milliseconds: milliseconds) => "PX";
}
