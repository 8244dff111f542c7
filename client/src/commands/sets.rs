//! Set commands. All keys of a multi-key command must be in the same slot.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use std::collections::HashSet;

use bytes::Bytes;

use super::hashes::ScanKind;
use super::{commands, options};

commands! {
    /// `SADD`: Adds members and returns how many were new.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.sadd("s", ["a", "b"]).await?, 2);
    /// # Ok(()) });
    /// ```
    SADD sadd<M>(key: key, members: args<M>) -> u64;
    /// `SREM`: Removes members and returns how many existed.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.srem("s", "a").await?, 0);
    /// # Ok(()) });
    /// ```
    SREM srem<M>(key: key, members: args<M>) -> u64;
    /// `SISMEMBER`: Returns `true` if the set contains the member.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.sismember("s", "a").await?);
    /// # Ok(()) });
    /// ```
    SISMEMBER sismember(key: key, member: arg) -> bool;
    /// `SMISMEMBER`: Returns for each member whether the set contains it.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.smismember("s", ["a", "b"]).await?, [false, false]);
    /// # Ok(()) });
    /// ```
    SMISMEMBER smismember<M>(key: key, members: args<M>) -> Vec<bool>;
    /// `SMEMBERS`: Returns all members.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.sadd("s", "a").await?;
    /// assert!(client.smembers("s").await?.contains(&b"a"[..]));
    /// # Ok(()) });
    /// ```
    SMEMBERS smembers(key: key) -> HashSet<Bytes>;
    /// `SCARD`: Returns the number of members.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.scard("s").await?, 0);
    /// # Ok(()) });
    /// ```
    SCARD scard(key: key) -> u64;
    /// `SPOP`: Removes and returns a random member.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.spop("s").await?.is_none());
    /// # Ok(()) });
    /// ```
    SPOP spop(key: key) -> Option<Bytes>;
    /// `SPOP`: Removes and returns up to `count` random members.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.spop_count("s", 2).await?.is_empty());
    /// # Ok(()) });
    /// ```
    SPOP spop_count(key: key, count: arg) -> Vec<Bytes>;
    /// `SRANDMEMBER`: Returns a random member.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.srandmember("s").await?.is_none());
    /// # Ok(()) });
    /// ```
    SRANDMEMBER srandmember(key: key) -> Option<Bytes>;
    /// `SRANDMEMBER`: Returns random members, which are distinct if `count` is positive.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.srandmember_count("s", 2).await?.is_empty());
    /// # Ok(()) });
    /// ```
    SRANDMEMBER srandmember_count(key: key, count: arg) -> Vec<Bytes>;
    /// `SMOVE`: Moves a member to another set.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.smove("{s}1", "{s}2", "a").await?);
    /// # Ok(()) });
    /// ```
    SMOVE smove(from: key, to: key, member: arg) -> bool;
    /// `SINTER`: Returns the intersection of the sets.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.sinter(["{s}1", "{s}2"]).await?.is_empty());
    /// # Ok(()) });
    /// ```
    SINTER sinter<M>(keys: keys<M>) -> HashSet<Bytes>;
    /// `SUNION`: Returns the union of the sets.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.sunion(["{s}1", "{s}2"]).await?.is_empty());
    /// # Ok(()) });
    /// ```
    SUNION sunion<M>(keys: keys<M>) -> HashSet<Bytes>;
    /// `SDIFF`: Returns the members of the first set that are in none of the others.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.sdiff(["{s}1", "{s}2"]).await?.is_empty());
    /// # Ok(()) });
    /// ```
    SDIFF sdiff<M>(keys: keys<M>) -> HashSet<Bytes>;
    /// `SINTERSTORE`: Stores the intersection of the sets and returns its size.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.sinterstore("{s}3", ["{s}1", "{s}2"]).await?, 0);
    /// # Ok(()) });
    /// ```
    SINTERSTORE sinterstore<M>(to: key, keys: keys<M>) -> u64;
    /// `SUNIONSTORE`: Stores the union of the sets and returns its size.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.sunionstore("{s}3", ["{s}1", "{s}2"]).await?, 0);
    /// # Ok(()) });
    /// ```
    SUNIONSTORE sunionstore<M>(to: key, keys: keys<M>) -> u64;
    /// `SDIFFSTORE`: Stores the members of the first set that are in none of the others, and returns their number.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.sdiffstore("{s}3", ["{s}1", "{s}2"]).await?, 0);
    /// # Ok(()) });
    /// ```
    SDIFFSTORE sdiffstore<M>(to: key, keys: keys<M>) -> u64;
    /// `SINTERCARD`: Returns the size of the intersection of the sets.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.sintercard(["{s}1", "{s}2"]).limit(10).await?, 0);
    /// # Ok(()) });
    /// ```
    SINTERCARD sintercard<M>(keys: keys_n<M>) -> u64, SintercardKind;
    /// `SSCAN`: Returns the next cursor and a batch of members. The cursor is 0 when the scan is complete.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let (next, page) = client.sscan("s", 0).count(100).await?;
    /// assert_eq!((next, page.len()), (0, 0));
    /// # Ok(()) });
    /// ```
    SSCAN sscan(key: key, cursor: arg) -> (u64, Vec<Bytes>), ScanKind;
}

options! {
    /// Options of SINTERCARD.
    SintercardKind;
    /// LIMIT: Stops counting at `count`.
    limit(count) => "LIMIT";
}
