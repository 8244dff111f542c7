//! Search commands, which Tsubame and Redis 8 have. Add options with `arg`.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use bytes::Bytes;

use super::commands;
use crate::Value;

commands! {
    /// `FT.CREATE`: Creates an index of hashes or JSON documents.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "genre", "TAG"]).await?;
    /// # Ok(()) });
    /// ```
    FT_CREATE ft_create<M>(index: arg, definition: args<M>) -> ();
    /// `FT.ALTER`: Adds fields to an index.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "genre", "TAG"]).await?;
    /// client.ft_alter("i", ["SCHEMA", "ADD", "year", "NUMERIC"]).await?;
    /// # Ok(()) });
    /// ```
    FT_ALTER ft_alter<M>(index: arg, change: args<M>) -> ();
    /// `FT.DROPINDEX`: Deletes an index, and keeps its documents.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "genre", "TAG"]).await?;
    /// client.ft_dropindex("i").await?;
    /// # Ok(()) });
    /// ```
    FT_DROPINDEX ft_dropindex(index: arg) -> ();
    /// `FT._LIST`: Returns the names of all indexes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "genre", "TAG"]).await?;
    /// assert_eq!(client.ft_list().await?, ["i"]);
    /// # Ok(()) });
    /// ```
    FT__LIST ft_list() -> Vec<String>;
    /// `FT.INFO`: Returns the definition, the size and the progress of an index, as a map.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "genre", "TAG"]).await?;
    /// client.ft_info("i").await?;
    /// # Ok(()) });
    /// ```
    FT_INFO ft_info(index: arg) -> Value;
    /// `FT.SEARCH`: Returns the number of documents that match a query, and the best ten.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "genre", "TAG"]).await?;
    /// client.hset("film", [("genre", "drama")]).await?;
    /// client.ft_search("i", "@genre:{drama}").await?;
    /// # Ok(()) });
    /// ```
    FT_SEARCH ft_search(index: arg, query: arg) -> Value;
    /// `FT.AGGREGATE`: Groups, transforms and sorts the documents that match a query.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "genre", "TAG"]).await?;
    /// client.ft_aggregate("i", "*", ["GROUPBY", "1", "@genre"]).await?;
    /// # Ok(()) });
    /// ```
    FT_AGGREGATE ft_aggregate<M>(index: arg, query: arg, steps: args<M>) -> Value;
    /// `FT.CURSOR`: Continues an aggregation with `READ`, or closes its cursor with `DEL`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "genre", "TAG"]).await?;
    /// assert!(client.ft_cursor("READ", "i", 1).await.is_err());
    /// # Ok(()) });
    /// ```
    FT_CURSOR ft_cursor(operation: arg, index: arg, cursor: arg) -> Value;
    /// `FT.EXPLAIN`: Describes how a query is parsed.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "genre", "TAG"]).await?;
    /// assert!(client.ft_explain("i", "@genre:{drama}").await?.contains("TAG"));
    /// # Ok(()) });
    /// ```
    FT_EXPLAIN ft_explain(index: arg, query: arg) -> String;
    /// `FT.TAGVALS`: Returns the distinct values of a tag field.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "genre", "TAG"]).await?;
    /// client.hset("film", [("genre", "drama")]).await?;
    /// assert_eq!(client.ft_tagvals("i", "genre").await?, ["drama"]);
    /// # Ok(()) });
    /// ```
    FT_TAGVALS ft_tagvals(index: arg, field: arg) -> Vec<Bytes>;
    /// `FT.ALIASADD`: Gives an index a second name.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "genre", "TAG"]).await?;
    /// client.ft_aliasadd("films", "i").await?;
    /// # Ok(()) });
    /// ```
    FT_ALIASADD ft_aliasadd(alias: arg, index: arg) -> ();
    /// `FT.ALIASUPDATE`: Like `ft_aliasadd`, but takes the alias from any other index.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "genre", "TAG"]).await?;
    /// client.ft_aliasupdate("films", "i").await?;
    /// # Ok(()) });
    /// ```
    FT_ALIASUPDATE ft_aliasupdate(alias: arg, index: arg) -> ();
    /// `FT.ALIASDEL`: Deletes an alias.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "genre", "TAG"]).await?;
    /// client.ft_aliasadd("films", "i").await?;
    /// client.ft_aliasdel("films").await?;
    /// # Ok(()) });
    /// ```
    FT_ALIASDEL ft_aliasdel(alias: arg) -> ();
}
