//! String and bitmap commands.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use bytes::Bytes;

use super::{commands, options};
use crate::Command;

commands! {
    /// `GET`: Returns the value of a key, or `None` if the key does not exist.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("k", "v").await?;
    /// assert_eq!(client.get("k").await?.as_deref(), Some(&b"v"[..]));
    /// # Ok(()) });
    /// ```
    GET get(key: key) -> Option<Bytes>;
    /// `SET`: Sets the value of a key. Returns `None` if NX, XX or IFEQ prevented the write. With GET, returns the old value.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("k", "v").ex(60).await?;
    /// assert!(client.set("k", "w").nx().await?.is_none());
    /// # Ok(()) });
    /// ```
    SET set(key: key, value: arg) -> Option<Bytes>, SetKind;
    /// `GETSET`: Sets the value of a key and returns the old value.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.getset("k", "v").await?.is_none());
    /// # Ok(()) });
    /// ```
    GETSET getset(key: key, value: arg) -> Option<Bytes>;
    /// `GETDEL`: Returns the value of a key and deletes the key.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("k", 1).await?;
    /// assert_eq!(client.getdel("k").as_::<i64>().await?, 1);
    /// # Ok(()) });
    /// ```
    GETDEL getdel(key: key) -> Option<Bytes>;
    /// `GETEX`: Returns the value of a key and optionally changes its expiry.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.getex("k").ex(10).await?;
    /// # Ok(()) });
    /// ```
    GETEX getex(key: key) -> Option<Bytes>, GetExKind;
    /// `DELIFEQ`: Deletes a key if it has the given value, and returns `true` if it did (Valkey).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("lock", "mine").await?;
    /// assert!(!client.delifeq("lock", "yours").await?);
    /// # Ok(()) });
    /// ```
    DELIFEQ delifeq(key: key, value: arg) -> bool;
    /// `MGET`: Returns the values of the keys, in order. In a cluster, the request is split by slot.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("a", 1).await?;
    /// let values: Vec<Option<i64>> = client.mget(["a", "b"]).as_().await?;
    /// assert_eq!(values, [Some(1), None]);
    /// # Ok(()) });
    /// ```
    MGET mget<M>(keys: keys<M>) -> Vec<Option<Bytes>>;
    /// `MSET`: Sets the values of several keys. Keys in different slots cannot be set atomically and require `non_atomic`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.mset([("{x}1", 1), ("{x}2", 2)]).await?;
    /// # Ok(()) });
    /// ```
    MSET mset<M>(pairs: keyed<M>) -> (), MsetKind;
    /// `MSETNX`: Sets the values of several keys if none of them exists. All keys must be in the same slot.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.msetnx([("{x}1", 1), ("{x}2", 2)]).await?);
    /// # Ok(()) });
    /// ```
    MSETNX msetnx<M>(pairs: keyed<M>) -> bool;
    /// `MSETEX`: Sets the values and the expiry of several keys in the same slot (Valkey).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.msetex([("{x}1", 1), ("{x}2", 2)]).ex(60).await?);
    /// # Ok(()) });
    /// ```
    MSETEX msetex<M>(pairs: keyed_n<M>) -> bool, MsetExKind;
    /// `SETNX`: Sets the value of a key if the key does not exist. Returns `true` if it was set.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.setnx("k", "v").await?);
    /// # Ok(()) });
    /// ```
    SETNX setnx(key: key, value: arg) -> bool;
    /// `SETEX`: Sets the value of a key with a time to live in seconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.setex("k", 60, "v").await?;
    /// # Ok(()) });
    /// ```
    SETEX setex(key: key, seconds: ttl, value: arg) -> ();
    /// `PSETEX`: Sets the value of a key with a time to live in milliseconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.psetex("k", 60_000, "v").await?;
    /// # Ok(()) });
    /// ```
    PSETEX psetex(key: key, milliseconds: milliseconds, value: arg) -> ();
    /// `INCR`: Increments an integer by one and returns the new value.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.incr("n").await?, 1);
    /// # Ok(()) });
    /// ```
    INCR incr(key: key) -> i64;
    /// `DECR`: Decrements an integer by one and returns the new value.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.decr("n").await?, -1);
    /// # Ok(()) });
    /// ```
    DECR decr(key: key) -> i64;
    /// `INCRBY`: Increments an integer and returns the new value.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.incrby("n", 5).await?, 5);
    /// # Ok(()) });
    /// ```
    INCRBY incrby(key: key, by: arg) -> i64;
    /// `DECRBY`: Decrements an integer and returns the new value.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.decrby("n", 5).await?, -5);
    /// # Ok(()) });
    /// ```
    DECRBY decrby(key: key, by: arg) -> i64;
    /// `INCRBYFLOAT`: Increments a floating-point number and returns the new value.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.incrbyfloat("n", 0.5).await?, 0.5);
    /// # Ok(()) });
    /// ```
    INCRBYFLOAT incrbyfloat(key: key, by: arg) -> f64;
    /// `APPEND`: Appends to a string and returns its new length in bytes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.append("k", "abc").await?, 3);
    /// # Ok(()) });
    /// ```
    APPEND append(key: key, value: arg) -> u64;
    /// `STRLEN`: Returns the length of a string in bytes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.strlen("k").await?, 0);
    /// # Ok(()) });
    /// ```
    STRLEN strlen(key: key) -> u64;
    /// `GETRANGE`: Returns a substring. Both byte offsets are inclusive, and negative offsets count from the end.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("k", "hello").await?;
    /// assert_eq!(client.getrange("k", 1, -2).await?, "ell");
    /// # Ok(()) });
    /// ```
    GETRANGE getrange(key: key, start: arg, end: arg) -> Bytes;
    /// `SUBSTR`: Returns a substring. This is the old name of GETRANGE.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.substr("k", 0, -1).await?, "");
    /// # Ok(()) });
    /// ```
    SUBSTR substr(key: key, start: arg, end: arg) -> Bytes;
    /// `SETRANGE`: Overwrites a string from a byte offset and returns its new length in bytes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.setrange("k", 2, "x").await?, 3);
    /// # Ok(()) });
    /// ```
    SETRANGE setrange(key: key, offset: arg, value: arg) -> u64;
    /// `LCS`: Returns the longest common subsequence of two strings in the same slot.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.mset([("{x}1", "ohmytext"), ("{x}2", "mynewtext")]).await?;
    /// assert_eq!(client.lcs("{x}1", "{x}2").await?, "mytext");
    /// # Ok(()) });
    /// ```
    LCS lcs(first: key, second: key) -> Bytes;
    /// `SETBIT`: Sets or clears a bit and returns its old value.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.setbit("k", 7, 1).await?);
    /// # Ok(()) });
    /// ```
    SETBIT setbit(key: key, offset: arg, bit: arg) -> bool;
    /// `GETBIT`: Returns the bit at an offset.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.getbit("k", 7).await?);
    /// # Ok(()) });
    /// ```
    GETBIT getbit(key: key, offset: arg) -> bool;
    /// `BITCOUNT`: Returns the number of set bits.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("k", "a").await?;
    /// assert_eq!(client.bitcount("k").await?, 3);
    /// # Ok(()) });
    /// ```
    BITCOUNT bitcount(key: key) -> u64;
    /// `BITCOUNT`: Returns the number of set bits in a range of bytes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.bitcount_range("k", 0, -1).await?, 0);
    /// # Ok(()) });
    /// ```
    BITCOUNT bitcount_range(key: key, start: arg, end: arg) -> u64;
    /// `BITPOS`: Returns the position of the first bit with the given value, or -1 if there is none.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.bitpos("k", 1).await?, -1);
    /// # Ok(()) });
    /// ```
    BITPOS bitpos(key: key, bit: arg) -> i64;
    /// `BITPOS`: Returns the position of the first bit with the given value in a range of bytes, or -1 if there is none.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.bitpos_range("k", 1, 0, -1).await?, -1);
    /// # Ok(()) });
    /// ```
    BITPOS bitpos_range(key: key, bit: arg, start: arg, end: arg) -> i64;
    /// `BITOP`: Stores the result of a bitwise operation (`AND`, `OR`, `XOR`, `NOT`, `DIFF`, `ONE`, …) and returns its length in bytes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.mset([("{x}1", "a"), ("{x}2", "b")]).await?;
    /// assert_eq!(client.bitop("AND", "{x}3", ["{x}1", "{x}2"]).await?, 1);
    /// # Ok(()) });
    /// ```
    BITOP bitop<M>(operation: arg, to: key, keys: keys<M>) -> u64;
    /// `BITFIELD`: Reads, sets and increments integer fields of any width. Returns one result per operation.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let sums = client.bitfield("k", ["INCRBY", "u8", "0", "5"]).await?;
    /// assert_eq!(sums, [Some(5)]);
    /// # Ok(()) });
    /// ```
    BITFIELD bitfield<M>(key: key, operations: args<M>) -> Vec<Option<i64>>;
    /// `BITFIELD_RO`: Reads integer fields of any width.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.bitfield_ro("k", ["GET", "u8", "0"]).await?, [Some(0)]);
    /// # Ok(()) });
    /// ```
    BITFIELD_RO bitfield_ro<M>(key: key, operations: args<M>) -> Vec<Option<i64>>;
}

options! {
    /// Options of SET.
    SetKind;
    /// EX: Sets the time to live in seconds or as a `Duration`.
    ex(seconds: ex) =>;
    /// PX: Sets the time to live in milliseconds or as a `Duration`.
    px(milliseconds: milliseconds) => "PX";
    /// EXAT: Sets the expiry time as a Unix timestamp in seconds.
    exat(seconds: unix_s) => "EXAT";
    /// PXAT: Sets the expiry time as a Unix timestamp in milliseconds.
    pxat(milliseconds: unix_ms) => "PXAT";
    /// KEEPTTL: Keeps the key's current expiry.
    keepttl() => "KEEPTTL";
    /// NX: Sets the key only if it does not exist.
    nx() => "NX";
    /// XX: Sets the key only if it exists.
    xx() => "XX";
    /// IFEQ (Valkey): Sets the key only if it has this value.
    ifeq(value) => "IFEQ";
    /// GET: Returns the old value.
    get() => "GET";
}

options! {
    /// Options of GETEX.
    GetExKind;
    /// EX: Sets the time to live in seconds or as a `Duration`.
    ex(seconds: ex) =>;
    /// PX: Sets the time to live in milliseconds or as a `Duration`.
    px(milliseconds: milliseconds) => "PX";
    /// EXAT: Sets the expiry time as a Unix timestamp in seconds.
    exat(seconds: unix_s) => "EXAT";
    /// PXAT: Sets the expiry time as a Unix timestamp in milliseconds.
    pxat(milliseconds: unix_ms) => "PXAT";
    /// PERSIST: Removes the expiry.
    persist() => "PERSIST";
}

options! {
    /// Options of MSETEX.
    MsetExKind;
    /// NX: Sets the keys only if none of them exists.
    nx() => "NX";
    /// XX: Sets the keys only if all of them exist.
    xx() => "XX";
    /// EX: Sets the time to live in seconds or as a `Duration`.
    ex(seconds: ex) =>;
    /// PX: Sets the time to live in milliseconds or as a `Duration`.
    px(milliseconds: milliseconds) => "PX";
    /// EXAT: Sets the expiry time as a Unix timestamp in seconds.
    exat(seconds: unix_s) => "EXAT";
    /// PXAT: Sets the expiry time as a Unix timestamp in milliseconds.
    pxat(milliseconds: unix_ms) => "PXAT";
    /// KEEPTTL: Keeps each key's current expiry.
    keepttl() => "KEEPTTL";
}

/// Options of MSET.
#[derive(Debug)]
pub enum MsetKind {}

impl<T, E> Command<T, MsetKind, E> {
    /// Allows keys in different slots. The keys of each slot are set atomically, but the slots are
    /// independent: if some fail, the others are still set.
    pub fn non_atomic(mut self) -> Self {
        self.request.non_atomic = true;
        self
    }
}
