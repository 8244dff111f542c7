//! List commands. Call the blocking ones through [`Client::blocking`](crate::Client::blocking).
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use bytes::Bytes;

use super::{blocking_commands, commands, options};
use crate::Command;

commands! {
    /// `LPUSH`: Prepends elements to a list and returns its new length.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.lpush("l", ["a", "b"]).await?, 2);
    /// # Ok(()) });
    /// ```
    LPUSH lpush<M>(key: key, elements: args<M>) -> u64;
    /// `RPUSH`: Appends elements to a list and returns its new length.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.rpush("l", ["a", "b"]).await?, 2);
    /// # Ok(()) });
    /// ```
    RPUSH rpush<M>(key: key, elements: args<M>) -> u64;
    /// `LPUSHX`: Prepends elements if the list exists, and returns its new length.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.lpushx("l", "a").await?, 0);
    /// # Ok(()) });
    /// ```
    LPUSHX lpushx<M>(key: key, elements: args<M>) -> u64;
    /// `RPUSHX`: Appends elements if the list exists, and returns its new length.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.rpushx("l", "a").await?, 0);
    /// # Ok(()) });
    /// ```
    RPUSHX rpushx<M>(key: key, elements: args<M>) -> u64;
    /// `LPOP`: Removes and returns the first element.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.rpush("l", ["a", "b"]).await?;
    /// assert_eq!(client.lpop("l").await?.as_deref(), Some(&b"a"[..]));
    /// # Ok(()) });
    /// ```
    LPOP lpop(key: key) -> Option<Bytes>;
    /// `RPOP`: Removes and returns the last element.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.rpop("l").await?.is_none());
    /// # Ok(()) });
    /// ```
    RPOP rpop(key: key) -> Option<Bytes>;
    /// `LPOP`: Removes and returns up to `count` elements from the head.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.rpush("l", ["a", "b"]).await?;
    /// assert_eq!(client.lpop_count("l", 5).await?.len(), 2);
    /// # Ok(()) });
    /// ```
    LPOP lpop_count(key: key, count: arg) -> Vec<Bytes>;
    /// `RPOP`: Removes and returns up to `count` elements from the tail.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.rpop_count("l", 5).await?.is_empty());
    /// # Ok(()) });
    /// ```
    RPOP rpop_count(key: key, count: arg) -> Vec<Bytes>;
    /// `LMPOP`: Pops elements from one end (`LEFT` or `RIGHT`) of the first non-empty list. Returns its key and the elements.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.rpush("l", ["a", "b"]).await?;
    /// let popped = client.lmpop(["l"], "LEFT").count(2).await?;
    /// assert_eq!(popped.map(|(_, elements)| elements.len()), Some(2));
    /// # Ok(()) });
    /// ```
    LMPOP lmpop<M>(keys: keys_n<M>, end: arg) -> Option<(Bytes, Vec<Bytes>)>, CountKind;
    /// `LLEN`: Returns the length of a list.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.llen("l").await?, 0);
    /// # Ok(()) });
    /// ```
    LLEN llen(key: key) -> u64;
    /// `LRANGE`: Returns a range of elements. Both indexes are inclusive, and negative indexes count from the end.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.rpush("l", [1, 2, 3]).await?;
    /// assert_eq!(client.lrange("l", 0, -1).as_::<Vec<i64>>().await?, [1, 2, 3]);
    /// # Ok(()) });
    /// ```
    LRANGE lrange(key: key, start: arg, stop: arg) -> Vec<Bytes>;
    /// `LINDEX`: Returns the element at an index.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.lindex("l", 0).await?.is_none());
    /// # Ok(()) });
    /// ```
    LINDEX lindex(key: key, index: arg) -> Option<Bytes>;
    /// `LSET`: Replaces the element at an index.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.rpush("l", "a").await?;
    /// client.lset("l", 0, "b").await?;
    /// # Ok(()) });
    /// ```
    LSET lset(key: key, index: arg, element: arg) -> ();
    /// `LREM`: Removes up to `count` occurrences of an element from the head, from the tail if `count` is negative, or all if it is 0. Returns the number removed.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.lrem("l", 0, "a").await?, 0);
    /// # Ok(()) });
    /// ```
    LREM lrem(key: key, count: arg, element: arg) -> u64;
    /// `LTRIM`: Trims a list to an inclusive range of indexes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ltrim("l", 0, 99).await?;
    /// # Ok(()) });
    /// ```
    LTRIM ltrim(key: key, start: arg, stop: arg) -> ();
    /// `LINSERT`: Inserts an element `BEFORE` or `AFTER` a pivot. Returns the new length, or -1 if the pivot was not found.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.rpush("l", "a").await?;
    /// assert_eq!(client.linsert("l", "AFTER", "a", "b").await?, 2);
    /// # Ok(()) });
    /// ```
    LINSERT linsert(key: key, place: arg, pivot: arg, element: arg) -> i64;
    /// `LPOS`: Returns the index of a matching element.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.rpush("l", ["a", "b"]).await?;
    /// assert_eq!(client.lpos("l", "b").await?, Some(1));
    /// # Ok(()) });
    /// ```
    LPOS lpos(key: key, element: arg) -> Option<u64>, LposKind;
    /// `LMOVE`: Moves an element from one end (`LEFT` or `RIGHT`) of a list to one end of another list in the same slot, and returns it.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.lmove("{l}1", "{l}2", "LEFT", "RIGHT").await?.is_none());
    /// # Ok(()) });
    /// ```
    LMOVE lmove(from: key, to: key, from_end: arg, to_end: arg) -> Option<Bytes>;
    /// `RPOPLPUSH`: Moves the last element of a list to the head of another list, and returns it.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.rpoplpush("{l}1", "{l}2").await?.is_none());
    /// # Ok(()) });
    /// ```
    RPOPLPUSH rpoplpush(from: key, to: key) -> Option<Bytes>;
}

blocking_commands! {
    /// `BLPOP`: Pops the first element of the first non-empty list and returns it with its key. Blocks for up to `seconds` (0 for no timeout).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.rpush("jobs", "a").await?;
    /// let (_, job) = client.blocking().blpop(["jobs"], 1).await?.unwrap_or_default();
    /// assert_eq!(job, "a");
    /// # Ok(()) });
    /// ```
    BLPOP blpop<M>(keys: keys<M>, seconds: decimal_seconds) -> Option<(Bytes, Bytes)>;
    /// `BRPOP`: Pops the last element of the first non-empty list and returns it with its key. Blocks for up to `seconds` (0 for no timeout).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.blocking().brpop(["jobs"], 0.01).await?.is_none());
    /// # Ok(()) });
    /// ```
    BRPOP brpop<M>(keys: keys<M>, seconds: decimal_seconds) -> Option<(Bytes, Bytes)>;
    /// `BLMOVE`: Moves an element between two lists in the same slot. Blocks for up to `seconds` (0 for no timeout).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.blocking().blmove("{l}1", "{l}2", "LEFT", "RIGHT", 0.01).await?.is_none());
    /// # Ok(()) });
    /// ```
    BLMOVE blmove(from: key, to: key, from_end: arg, to_end: arg, seconds: decimal_seconds) -> Option<Bytes>;
    /// `BRPOPLPUSH`: Moves the last element of a list to the head of another list. Blocks for up to `seconds` (0 for no timeout).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.blocking().brpoplpush("{l}1", "{l}2", 0.01).await?.is_none());
    /// # Ok(()) });
    /// ```
    BRPOPLPUSH brpoplpush(from: key, to: key, seconds: decimal_seconds) -> Option<Bytes>;
    /// `BLMPOP`: Pops an element from one end of the first non-empty list. Blocks for up to `seconds` (0 for no timeout).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.blocking().blmpop(0.01, ["l"], "LEFT").await?.is_none());
    /// # Ok(()) });
    /// ```
    BLMPOP blmpop<M>(seconds: decimal_seconds, keys: keys_n<M>, end: arg) -> Option<(Bytes, Vec<Bytes>)>, CountKind;
}

options! {
    /// Options of LPOS.
    LposKind;
    /// RANK: Selects the nth match. A negative rank searches from the tail.
    rank(rank) => "RANK";
    /// MAXLEN: Compares at most `count` elements.
    maxlen(count) => "MAXLEN";
}

options! {
    /// Options of commands that accept a COUNT.
    CountKind;
    /// COUNT: Returns at most `count` elements.
    count(count) => "COUNT";
}

impl<E> Command<Option<u64>, LposKind, E> {
    /// COUNT: Returns the indexes of at most `count` matches, or of all matches if it is 0.
    pub fn count(mut self, count: impl crate::Arg) -> Command<Vec<u64>, LposKind, E> {
        self.request.parts([&"COUNT", &count]);
        self.as_()
    }
}
