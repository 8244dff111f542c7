//! Array commands (Redis 8.8). Ranges include both ends.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use std::collections::HashMap;

use bytes::Bytes;

use super::{commands, options};
use crate::Value;

commands! {
    /// `ARSET`: Stores elements at consecutive indexes and returns how many of the indexes were unused.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.arset("a", 10, ["x", "y"]).await?, 2);
    /// # Ok(()) });
    /// ```
    ARSET arset<M>(key: key, index: arg, values: args<M>) -> u64;
    /// `ARMSET`: Stores elements, each given as index and value, and returns how many of the indexes were unused.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.armset("a", [(1, "x"), (900, "y")]).await?, 2);
    /// # Ok(()) });
    /// ```
    ARMSET armset<M>(key: key, elements: pairs<M>) -> u64;
    /// `ARGET`: Returns the element at an index, or `None` if the index is unused.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.arget("a", 1).await?.is_none());
    /// # Ok(()) });
    /// ```
    ARGET arget(key: key, index: arg) -> Option<Bytes>;
    /// `ARMGET`: Returns the elements at several indexes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.armget("a", [1, 2]).await?, [None, None]);
    /// # Ok(()) });
    /// ```
    ARMGET armget<M>(key: key, indexes: args<M>) -> Vec<Option<Bytes>>;
    /// `ARGETRANGE`: Returns an entry for each index in a range of at most 1,000,000 indexes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.argetrange("a", 0, 2).await?.len(), 3);
    /// # Ok(()) });
    /// ```
    ARGETRANGE argetrange(key: key, start: arg, end: arg) -> Vec<Option<Bytes>>;
    /// `ARSCAN`: Returns the used indexes in a range, with their elements.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.arset("a", 10, ["x", "y"]).await?;
    /// assert_eq!(client.arscan("a", 0, 99).limit(1).await?, [(10, "x".into())]);
    /// # Ok(()) });
    /// ```
    ARSCAN arscan(key: key, start: arg, end: arg) -> Vec<(u64, Bytes)>, ArscanKind;
    /// `ARGREP`: Returns the indexes in a range whose elements match predicates such as `MATCH text`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.arset("a", 10, ["red", "green"]).await?;
    /// assert_eq!(client.argrep("a", "-", "+", ["GLOB", "g*"]).await?, [11]);
    /// # Ok(()) });
    /// ```
    ARGREP argrep<M>(key: key, start: arg, end: arg, predicates: args<M>) -> Vec<u64>;
    /// `AROP`: Combines the elements in a range, for example with `SUM`. Returns `None` if none is a number.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.arset("a", 0, [1, 2]).await?;
    /// assert_eq!(client.arop("a", 0, 9, "SUM").await?, Some(3.0));
    /// # Ok(()) });
    /// ```
    AROP arop<M>(key: key, start: arg, end: arg, operation: args<M>) -> Option<f64>;
    /// `ARDEL`: Deletes elements and returns how many existed.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.ardel("a", [1, 2]).await?, 0);
    /// # Ok(()) });
    /// ```
    ARDEL ardel<M>(key: key, indexes: args<M>) -> u64;
    /// `ARDELRANGE`: Deletes the elements in ranges and returns their number.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.arset("a", 0, [1, 2]).await?;
    /// assert_eq!(client.ardelrange("a", [(0, 9)]).await?, 2);
    /// # Ok(()) });
    /// ```
    ARDELRANGE ardelrange<M>(key: key, ranges: pairs<M>) -> u64;
    /// `ARLEN`: Returns the highest used index plus one.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.arlen("a").await?, 0);
    /// # Ok(()) });
    /// ```
    ARLEN arlen(key: key) -> u64;
    /// `ARCOUNT`: Returns the number of elements.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.arcount("a").await?, 0);
    /// # Ok(()) });
    /// ```
    ARCOUNT arcount(key: key) -> u64;
    /// `ARINFO`: Returns the size and the cursor of an array.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.arset("a", 5, "x").await?;
    /// assert_eq!(client.arinfo("a").await?["len"].as_int(), Some(6));
    /// # Ok(()) });
    /// ```
    ARINFO arinfo(key: key) -> HashMap<String, Value>;
    /// `ARINSERT`: Stores elements after the cursor and returns the index of the last one.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.arinsert("a", ["x", "y"]).await?, 1);
    /// # Ok(()) });
    /// ```
    ARINSERT arinsert<M>(key: key, values: args<M>) -> u64;
    /// `ARRING`: Works like ARINSERT, but continues at index 0 after `size` elements.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.arring("a", 2, ["x", "y", "z"]).await?, 0);
    /// # Ok(()) });
    /// ```
    ARRING arring<M>(key: key, size: arg, values: args<M>) -> u64;
    /// `ARNEXT`: Returns the index that the next ARINSERT writes, or `None` if no higher index exists.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.arnext("a").await?, Some(0));
    /// # Ok(()) });
    /// ```
    ARNEXT arnext(key: key) -> Option<u64>;
    /// `ARSEEK`: Sets the index that the next ARINSERT writes. Returns `false` if the key does not exist.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.arseek("a", 5).await?);
    /// # Ok(()) });
    /// ```
    ARSEEK arseek(key: key, index: arg) -> bool;
    /// `ARLASTITEMS`: Returns the elements that lead up to the cursor, oldest first.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.arring("a", 2, ["x", "y", "z"]).await?;
    /// assert_eq!(client.arlastitems("a", 1).await?, [Some("z".into())]);
    /// # Ok(()) });
    /// ```
    ARLASTITEMS arlastitems(key: key, count: arg) -> Vec<Option<Bytes>>;
}

options! {
    /// Options of ARSCAN.
    ArscanKind;
    /// LIMIT: Returns at most this many elements.
    limit(count) => "LIMIT";
}
