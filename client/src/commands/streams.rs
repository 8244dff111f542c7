//! Stream commands.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use std::collections::HashMap;

use bytes::Bytes;

use super::lists::CountKind;
use super::{blocking_commands, commands, options};
use crate::Command;
use crate::streams::{AutoClaim, ConsumerInfo, Entry, GroupInfo, PendingEntry, PendingSummary};
use crate::streams::{StreamId, StreamInfo, Trim};

commands! {
    /// `XADD`: Appends an entry and returns its ID. With `*` as the ID, the server generates one.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::streams::Trim;
    /// let id = client.xadd("x", "*", ("temp", 21)).trim(Trim::max_len(1000)).await?;
    /// # Ok(()) });
    /// ```
    XADD xadd<M>(key: key, id: after_options, fields: pairs<M>) -> StreamId, XaddKind;
    /// `XADD`: Appends an entry with options given as raw arguments, for options that `xadd` does not have.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xadd_with("x", ["MAXLEN", "1000"], "*", ("a", 1)).await?;
    /// # Ok(()) });
    /// ```
    XADD xadd_with<M, N>(key: key, options: args<M>, id: arg, fields: pairs<N>) -> Option<StreamId>;
    /// `XLEN`: Returns the number of entries.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.xlen("x").await?, 0);
    /// # Ok(()) });
    /// ```
    XLEN xlen(key: key) -> u64;
    /// `XDEL`: Deletes entries and returns how many existed.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.xdel("x", "1-1").await?, 0);
    /// # Ok(()) });
    /// ```
    XDEL xdel<M>(key: key, ids: args<M>) -> u64;
    /// `XRANGE`: Returns the entries between two IDs. `-` and `+` are the smallest and the largest ID.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xadd("x", "1-1", ("a", 1)).await?;
    /// assert_eq!(client.xrange("x", "-", "+").count(10).await?.len(), 1);
    /// # Ok(()) });
    /// ```
    XRANGE xrange(key: key, start: arg, end: arg) -> Vec<Entry>, CountKind;
    /// `XREVRANGE`: Returns the entries between two IDs, newest first.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.xrevrange("x", "+", "-").await?.is_empty());
    /// # Ok(()) });
    /// ```
    XREVRANGE xrevrange(key: key, end: arg, start: arg) -> Vec<Entry>, CountKind;
    /// `XTRIM`: Removes the oldest entries and returns their number.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::streams::Trim;
    /// assert_eq!(client.xtrim("x", Trim::max_len(1000).approximate()).await?, 0);
    /// # Ok(()) });
    /// ```
    XTRIM xtrim(key: key, trim: trim) -> u64;
    /// `XSETID`: Sets the last ID of a stream.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xadd("x", "1-1", ("a", 1)).await?;
    /// client.xsetid("x", "5-0").await?;
    /// # Ok(()) });
    /// ```
    XSETID xsetid(key: key, id: arg) -> ();
    /// `XACK`: Acknowledges entries that were delivered to a group, and returns how many were pending.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.xack("x", "g", "1-1").await?, 0);
    /// # Ok(()) });
    /// ```
    XACK xack<M>(key: key, group: arg, ids: args<M>) -> u64;
    /// `XCLAIM`: Transfers the given pending entries to a consumer if they have been idle for at least `idle_ms` milliseconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xgroup_create("x", "g", "$").mkstream().await?;
    /// client.xclaim("x", "g", "c", 0, "1-1").await?;
    /// # Ok(()) });
    /// ```
    XCLAIM xclaim<M>(key: key, group: arg, consumer: arg, idle_ms: milliseconds, ids: args<M>) -> Vec<Entry>, XclaimKind;
    /// `XAUTOCLAIM`: Scans for pending entries that have been idle for at least `idle_ms` milliseconds and transfers them to a consumer.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xgroup_create("x", "g", "$").mkstream().await?;
    /// client.xautoclaim("x", "g", "c", 60_000, "0").count(10).await?;
    /// # Ok(()) });
    /// ```
    XAUTOCLAIM xautoclaim(key: key, group: arg, consumer: arg, idle_ms: milliseconds, start: arg) -> AutoClaim, XautoclaimKind;
    /// `XPENDING`: Returns a summary of a group's pending entries.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xgroup_create("x", "g", "$").mkstream().await?;
    /// client.xpending("x", "g").await?;
    /// # Ok(()) });
    /// ```
    XPENDING xpending(key: key, group: arg) -> PendingSummary;
    /// `XPENDING`: Returns up to `count` of a group's pending entries between two IDs.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xgroup_create("x", "g", "$").mkstream().await?;
    /// assert!(client.xpending_range("x", "g", "-", "+", 10).await?.is_empty());
    /// # Ok(()) });
    /// ```
    XPENDING xpending_range(key: key, group: arg, start: after_options, end: arg, count: arg) -> Vec<PendingEntry>, XpendingKind;
    /// `XGROUP CREATE`: Creates a consumer group that reads the entries after an ID.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xgroup_create("x", "g", "$").mkstream().await?;
    /// # Ok(()) });
    /// ```
    XGROUP_CREATE xgroup_create(key: key, group: arg, id: arg) -> (), XgroupKind;
    /// `XGROUP CREATECONSUMER`: Creates a consumer.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xgroup_create("x", "g", "$").mkstream().await?;
    /// assert!(client.xgroup_createconsumer("x", "g", "c").await?);
    /// # Ok(()) });
    /// ```
    XGROUP_CREATECONSUMER xgroup_createconsumer(key: key, group: arg, consumer: arg) -> bool;
    /// `XGROUP DELCONSUMER`: Deletes a consumer and returns how many pending entries it had.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xgroup_create("x", "g", "$").mkstream().await?;
    /// assert_eq!(client.xgroup_delconsumer("x", "g", "c").await?, 0);
    /// # Ok(()) });
    /// ```
    XGROUP_DELCONSUMER xgroup_delconsumer(key: key, group: arg, consumer: arg) -> u64;
    /// `XGROUP DESTROY`: Deletes a consumer group.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xgroup_create("x", "g", "$").mkstream().await?;
    /// assert!(client.xgroup_destroy("x", "g").await?);
    /// # Ok(()) });
    /// ```
    XGROUP_DESTROY xgroup_destroy(key: key, group: arg) -> bool;
    /// `XGROUP SETID`: Sets a group's last delivered ID.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xgroup_create("x", "g", "$").mkstream().await?;
    /// client.xgroup_setid("x", "g", "0").await?;
    /// # Ok(()) });
    /// ```
    XGROUP_SETID xgroup_setid(key: key, group: arg, id: arg) -> ();
    /// `XINFO STREAM`: Returns information about a stream.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xadd("x", "*", ("a", 1)).await?;
    /// assert_eq!(client.xinfo_stream("x").await?.length, 1);
    /// # Ok(()) });
    /// ```
    XINFO_STREAM xinfo_stream(key: key) -> StreamInfo;
    /// `XINFO GROUPS`: Returns information about a stream's consumer groups.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xgroup_create("x", "g", "$").mkstream().await?;
    /// assert_eq!(client.xinfo_groups("x").await?.len(), 1);
    /// # Ok(()) });
    /// ```
    XINFO_GROUPS xinfo_groups(key: key) -> Vec<GroupInfo>;
    /// `XINFO CONSUMERS`: Returns information about a group's consumers.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xgroup_create("x", "g", "$").mkstream().await?;
    /// assert!(client.xinfo_consumers("x", "g").await?.is_empty());
    /// # Ok(()) });
    /// ```
    XINFO_CONSUMERS xinfo_consumers(key: key, group: arg) -> Vec<ConsumerInfo>;
    /// `XREAD`: Returns the entries after an ID in each stream, without blocking. Streams are given as pairs of key and ID.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xadd("x", "1-1", ("a", 1)).await?;
    /// assert_eq!(client.xread(("x", "0")).count(10).await?.len(), 1);
    /// # Ok(()) });
    /// ```
    XREAD xread<M>(streams: streams<M>) -> HashMap<Bytes, Vec<Entry>>, CountKind;
    /// `XREADGROUP`: Reads entries as a consumer of a group, without blocking. The ID `>` selects entries that were never delivered.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xgroup_create("x", "g", "0").mkstream().await?;
    /// client.xadd("x", "1-1", ("a", 1)).await?;
    /// assert_eq!(client.xreadgroup("g", "c", ("x", ">")).await?.len(), 1);
    /// # Ok(()) });
    /// ```
    XREADGROUP xreadgroup<M>(group: group, consumer: arg, streams: streams<M>) -> HashMap<Bytes, Vec<Entry>>, XreadgroupKind;
}

blocking_commands! {
    /// `XREAD`: Returns the entries after an ID in each stream. Blocks for up to `milliseconds` (0 for no timeout).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.blocking().xread_block(10, ("x", "$")).await?.is_empty());
    /// # Ok(()) });
    /// ```
    XREAD xread_block<M>(milliseconds: block, streams: streams<M>) -> HashMap<Bytes, Vec<Entry>>, CountKind;
    /// `XREADGROUP`: Reads entries as a consumer of a group. Blocks for up to `milliseconds` (0 for no timeout).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.xgroup_create("x", "g", "$").mkstream().await?;
    /// assert!(client.blocking().xreadgroup_block("g", "c", 10, ("x", ">")).await?.is_empty());
    /// # Ok(()) });
    /// ```
    XREADGROUP xreadgroup_block<M>(group: group, consumer: arg, milliseconds: block, streams: streams<M>) -> HashMap<Bytes, Vec<Entry>>, XreadgroupKind;
}

/// Options of XADD.
#[derive(Debug)]
pub enum XaddKind {}

impl<T, E> Command<T, XaddKind, E> {
    /// MAXLEN or MINID: Trims the stream after appending the entry.
    pub fn trim(mut self, trim: Trim) -> Self {
        self.request.option(|request| trim.write(request));
        self
    }

    /// NOMKSTREAM: Returns `None` instead of creating the stream if it does not exist.
    pub fn nomkstream(mut self) -> Command<Option<StreamId>, XaddKind, E> {
        self.request.option(|request| request.arg("NOMKSTREAM"));
        self.as_()
    }
}

options! {
    /// Options of XREADGROUP.
    XreadgroupKind;
    /// COUNT: Returns at most this many entries from each stream.
    count(count) => "COUNT";
    /// NOACK: Does not add the entries to the pending entries list.
    noack() => "NOACK";
}

options! {
    /// Options of XCLAIM.
    XclaimKind;
    /// IDLE: Sets the idle time of the entries, instead of resetting it to zero.
    idle(milliseconds: milliseconds) => "IDLE";
    /// TIME: Sets the time of the last delivery, as a Unix time.
    time(unix_milliseconds: unix_ms) => "TIME";
    /// RETRYCOUNT: Sets the delivery count.
    retrycount(count) => "RETRYCOUNT";
    /// FORCE: Also claims entries that exist in the stream but are not pending.
    force() => "FORCE";
    /// LASTID: Advances the group's last delivered ID to this ID.
    lastid(id) => "LASTID";
}

impl<T, E> Command<T, XclaimKind, E> {
    /// JUSTID: Returns only the IDs, and does not increment the delivery counts.
    pub fn justid(mut self) -> Command<Vec<StreamId>, XclaimKind, E> {
        self.request.arg("JUSTID");
        self.as_()
    }
}

options! {
    /// Options of XAUTOCLAIM.
    XautoclaimKind;
    /// COUNT: Claims at most this many entries. The default is 100.
    count(count) => "COUNT";
}

impl<T, E> Command<T, XautoclaimKind, E> {
    /// JUSTID: Returns only the IDs, and does not increment the delivery counts.
    pub fn justid(mut self) -> Command<AutoClaim<StreamId>, XautoclaimKind, E> {
        self.request.arg("JUSTID");
        self.as_()
    }
}

options! {
    /// Options of the extended form of XPENDING.
    XpendingKind;
    /// IDLE: Returns only the entries that have been idle for at least this time.
    idle(milliseconds: milliseconds) => "IDLE";
}

impl<T, E> Command<T, XpendingKind, E> {
    /// Returns only the entries of this consumer.
    pub fn consumer(mut self, name: impl crate::Arg) -> Self {
        self.request.arg(name);
        self
    }
}

options! {
    /// Options of XGROUP CREATE.
    XgroupKind;
    /// MKSTREAM: Creates the stream if it does not exist.
    mkstream() => "MKSTREAM";
    /// ENTRIESREAD: Sets the number of entries that the group has read.
    entriesread(count) => "ENTRIESREAD";
}
