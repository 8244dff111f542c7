//! JSON commands. The reply types are those for a path that starts with `$`.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use bytes::Bytes;

use super::{commands, options};
use crate::Value;

commands! {
    /// `JSON.SET`: Sets the values at a path. Returns `None` if NX, XX or a missing parent prevented the write.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", r#"{"a":1}"#).await?;
    /// assert!(client.json_set("doc", "$.a", 2).nx().await?.is_none());
    /// # Ok(()) });
    /// ```
    JSON_SET json_set(key: key, path: arg, json: arg) -> Option<Bytes>, JsonSetKind;
    /// `JSON.MSET`: Sets values atomically, each given as key, path and JSON. All keys must be in the same slot.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_mset([("{x}1", "$", "[]"), ("{x}2", "$", "{}")]).await?;
    /// # Ok(()) });
    /// ```
    JSON_MSET json_mset<M>(triples: keyed_triples<M>) -> ();
    /// `JSON.MERGE`: Applies an RFC 7396 merge patch to the values at a path. Returns `None` if the parent is missing.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", r#"{"a":1}"#).await?;
    /// client.json_merge("doc", "$", r#"{"a":null,"b":2}"#).await?;
    /// # Ok(()) });
    /// ```
    JSON_MERGE json_merge(key: key, path: arg, patch: arg) -> Option<Bytes>;
    /// `JSON.GET`: Returns a JSON array of the values at a path, or an object of such arrays for several paths.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", r#"{"a":1}"#).await?;
    /// assert_eq!(client.json_get("doc", "$.a").await?.as_deref(), Some("[1]"));
    /// # Ok(()) });
    /// ```
    JSON_GET json_get<M>(key: key, paths: args<M>) -> Option<String>;
    /// `JSON.MGET`: Returns a JSON array of the values at a path for each key. All keys must be in the same slot.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("{x}1", "$", 7).await?;
    /// assert_eq!(client.json_mget(["{x}1", "{x}2"], "$").await?, [Some("[7]".into()), None]);
    /// # Ok(()) });
    /// ```
    JSON_MGET json_mget<M>(keys: keys<M>, path: arg) -> Vec<Option<String>>;
    /// `JSON.DEL`: Deletes the values at a path and returns their number. Deleting the root deletes the key.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", "[1,2,3]").await?;
    /// assert_eq!(client.json_del("doc", "$[?@>1]").await?, 2);
    /// # Ok(()) });
    /// ```
    JSON_DEL json_del(key: key, path: arg) -> u64;
    /// `JSON.CLEAR`: Empties the arrays and objects at a path and sets the numbers to 0. Returns how many changed.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", "[1,[2],true]").await?;
    /// assert_eq!(client.json_clear("doc", "$.*").await?, 2);
    /// # Ok(()) });
    /// ```
    JSON_CLEAR json_clear(key: key, path: arg) -> u64;
    /// `JSON.TYPE`: Returns the types of the values at a path. RESP3 wraps the array in another one.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", "[1]").await?;
    /// client.json_type("doc", "$.*").await?;
    /// # Ok(()) });
    /// ```
    JSON_TYPE json_type(key: key, path: arg) -> Value;
    /// `JSON.NUMINCRBY`: Adds to the numbers at a path. Returns the results: an array in RESP3, and JSON text in RESP2.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", "[1]").await?;
    /// client.json_numincrby("doc", "$[0]", 2).await?;
    /// # Ok(()) });
    /// ```
    JSON_NUMINCRBY json_numincrby(key: key, path: arg, increment: arg) -> Value;
    /// `JSON.NUMMULTBY`: Multiplies the numbers at a path. Returns the results: an array in RESP3, and JSON text in RESP2.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", "[1]").await?;
    /// client.json_nummultby("doc", "$[0]", 2).await?;
    /// # Ok(()) });
    /// ```
    JSON_NUMMULTBY json_nummultby(key: key, path: arg, factor: arg) -> Value;
    /// `JSON.TOGGLE`: Negates the booleans at a path. Returns the new values, with `None` for other types.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", "[true,1]").await?;
    /// assert_eq!(client.json_toggle("doc", "$.*").await?, [Some(false), None]);
    /// # Ok(()) });
    /// ```
    JSON_TOGGLE json_toggle(key: key, path: arg) -> Vec<Option<bool>>;
    /// `JSON.STRAPPEND`: Appends a JSON string to the strings at a path. Returns their new lengths in bytes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", r#""a""#).await?;
    /// assert_eq!(client.json_strappend("doc", "$", r#""b""#).await?, [Some(2)]);
    /// # Ok(()) });
    /// ```
    JSON_STRAPPEND json_strappend(key: key, path: arg, json: arg) -> Vec<Option<u64>>;
    /// `JSON.STRLEN`: Returns the lengths in bytes of the strings at a path, with `None` for other types.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", r#"["ab",1]"#).await?;
    /// assert_eq!(client.json_strlen("doc", "$.*").await?, [Some(2), None]);
    /// # Ok(()) });
    /// ```
    JSON_STRLEN json_strlen(key: key, path: arg) -> Vec<Option<u64>>;
    /// `JSON.ARRAPPEND`: Appends JSON values to the arrays at a path. Returns their new lengths.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", "[]").await?;
    /// assert_eq!(client.json_arrappend("doc", "$", [1, 2]).await?, [Some(2)]);
    /// # Ok(()) });
    /// ```
    JSON_ARRAPPEND json_arrappend<M>(key: key, path: arg, values: args<M>) -> Vec<Option<u64>>;
    /// `JSON.ARRINSERT`: Inserts JSON values before an index of the arrays at a path. Returns their new lengths.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", "[2]").await?;
    /// assert_eq!(client.json_arrinsert("doc", "$", 0, 1).await?, [Some(2)]);
    /// # Ok(()) });
    /// ```
    JSON_ARRINSERT json_arrinsert<M>(key: key, path: arg, index: arg, values: args<M>) -> Vec<Option<u64>>;
    /// `JSON.ARRINDEX`: Returns the first index of a JSON value in each array at a path, or -1 if it does not occur.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", "[5,6]").await?;
    /// assert_eq!(client.json_arrindex("doc", "$", 6).await?, [Some(1)]);
    /// # Ok(()) });
    /// ```
    JSON_ARRINDEX json_arrindex(key: key, path: arg, json: arg) -> Vec<Option<i64>>;
    /// `JSON.ARRLEN`: Returns the lengths of the arrays at a path, with `None` for other types.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", "[5,6]").await?;
    /// assert_eq!(client.json_arrlen("doc", "$").await?, [Some(2)]);
    /// # Ok(()) });
    /// ```
    JSON_ARRLEN json_arrlen(key: key, path: arg) -> Vec<Option<u64>>;
    /// `JSON.ARRPOP`: Removes an element from each array at a path and returns it as JSON. Index -1 is the last one.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", "[5,6]").await?;
    /// assert_eq!(client.json_arrpop("doc", "$", -1).await?, [Some("6".into())]);
    /// # Ok(()) });
    /// ```
    JSON_ARRPOP json_arrpop(key: key, path: arg, index: arg) -> Vec<Option<String>>;
    /// `JSON.ARRTRIM`: Trims the arrays at a path to an inclusive range. Returns their new lengths.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", "[5,6,7]").await?;
    /// assert_eq!(client.json_arrtrim("doc", "$", 1, -1).await?, [Some(2)]);
    /// # Ok(()) });
    /// ```
    JSON_ARRTRIM json_arrtrim(key: key, path: arg, start: arg, stop: arg) -> Vec<Option<u64>>;
    /// `JSON.OBJKEYS`: Returns the member names of the objects at a path, with `None` for other types.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", r#"{"a":1}"#).await?;
    /// assert_eq!(client.json_objkeys("doc", "$").await?, [Some(vec!["a".into()])]);
    /// # Ok(()) });
    /// ```
    JSON_OBJKEYS json_objkeys(key: key, path: arg) -> Vec<Option<Vec<String>>>;
    /// `JSON.OBJLEN`: Returns the numbers of members of the objects at a path, with `None` for other types.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.json_set("doc", "$", r#"{"a":1}"#).await?;
    /// assert_eq!(client.json_objlen("doc", "$").await?, [Some(1)]);
    /// # Ok(()) });
    /// ```
    JSON_OBJLEN json_objlen(key: key, path: arg) -> Vec<Option<u64>>;
}

options! {
    /// Options of JSON.SET.
    JsonSetKind;
    /// NX: Sets the value only if the path selects nothing.
    nx() => "NX";
    /// XX: Sets the value only if the path selects something.
    xx() => "XX";
    /// FPHA: Rounds arrays of numbers to `FP16`, `BF16`, `FP32` or `FP64` (Redis 8.8).
    fpha(float_type) => "FPHA";
}
