//! Search commands, which Tsubame and Redis 8 have.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use std::collections::HashMap;

use bytes::Bytes;

use super::{commands, options};
use crate::search::{Rows, SearchResults};
use crate::{Command, Value};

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
    /// let found = client.ft_search("i", "@genre:{$g}").params(&[("g", "drama")]).dialect(2).await?;
    /// assert_eq!((found.total, &found.documents[0].key[..]), (1, &b"film"[..]));
    /// # Ok(()) });
    /// ```
    FT_SEARCH ft_search(index: arg, query: arg) -> SearchResults, SearchKind;
    /// `FT.AGGREGATE`: Groups, transforms and sorts the documents that match a query.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "genre", "TAG"]).await?;
    /// client.hset("film", [("genre", "drama")]).await?;
    /// let groups = client.ft_aggregate("i", "*", ["GROUPBY", "1", "@genre"]).await?;
    /// assert_eq!(groups.rows[0]["genre"].as_str(), Some("drama"));
    /// # Ok(()) });
    /// ```
    FT_AGGREGATE ft_aggregate<M>(index: arg, query: arg, steps: args<M>) -> Rows;
    /// `FT.HYBRID`: Returns the documents that rank best for a text query and a vector together.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let schema = "SCHEMA title TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
    /// client.ft_create("i", schema.split(' ')).await?;
    /// client.hset("film", [("title", "Heat")]).await?;
    /// let request = client.ft_hybrid("i", ["SEARCH", "heat", "VSIM", "@v", "$v"]);
    /// let found = request.params(&[("v", tsubame_client::search::vector_bytes(&[1.0]))]).await?;
    /// assert_eq!(found.rows[0]["__key"].as_str(), Some("film"));
    /// # Ok(()) });
    /// ```
    FT_HYBRID ft_hybrid<M>(index: arg, clauses: args<M>) -> Rows, HybridKind;
    /// `FT.PROFILE`: Runs a query, and reports the time and the matches of each of its parts.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "genre", "TAG"]).await?;
    /// client.ft_profile("i", ["SEARCH", "QUERY", "@genre:{drama}"]).await?;
    /// # Ok(()) });
    /// ```
    FT_PROFILE ft_profile<M>(index: arg, request: args<M>) -> Value;
    /// `FT.SPELLCHECK`: Suggests corrections for the words of a query that are not in the index.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "title", "TEXT"]).await?;
    /// client.ft_spellcheck("i", "haet").await?;
    /// # Ok(()) });
    /// ```
    FT_SPELLCHECK ft_spellcheck(index: arg, query: arg) -> Value;
    /// `FT.DICTADD`: Adds words to a dictionary for `ft_spellcheck`. Returns the number of new ones.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.ft_dictadd("names", ["Tsubame"]).await?, 1);
    /// # Ok(()) });
    /// ```
    FT_DICTADD ft_dictadd<M>(dictionary: arg, words: args<M>) -> i64;
    /// `FT.DICTDEL`: Removes words from a dictionary. Returns their number.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.ft_dictdel("names", ["Tsubame"]).await?, 0);
    /// # Ok(()) });
    /// ```
    FT_DICTDEL ft_dictdel<M>(dictionary: arg, words: args<M>) -> i64;
    /// `FT.DICTDUMP`: Returns the words of a dictionary.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_dictadd("names", ["Tsubame"]).await?;
    /// assert_eq!(client.ft_dictdump("names").await?, ["Tsubame"]);
    /// # Ok(()) });
    /// ```
    FT_DICTDUMP ft_dictdump(dictionary: arg) -> Vec<Bytes>;
    /// `FT.SYNUPDATE`: Adds words to a group of synonyms.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "title", "TEXT"]).await?;
    /// client.ft_synupdate("i", "cars", ["car", "automobile"]).await?;
    /// # Ok(()) });
    /// ```
    FT_SYNUPDATE ft_synupdate<M>(index: arg, group: arg, words: args<M>) -> ();
    /// `FT.SYNDUMP`: Returns the groups of each synonym.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "title", "TEXT"]).await?;
    /// client.ft_synupdate("i", "cars", ["car", "automobile"]).await?;
    /// assert_eq!(client.ft_syndump("i").await?["car"], ["cars"]);
    /// # Ok(()) });
    /// ```
    FT_SYNDUMP ft_syndump(index: arg) -> HashMap<String, Vec<String>>;
    /// `FT.SUGADD`: Adds a string to a suggestion dictionary. Returns the size of the dictionary.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.ft_sugadd("titles", "Heat", 1).await?, 1);
    /// # Ok(()) });
    /// ```
    FT_SUGADD ft_sugadd(key: key, text: arg, weight: arg) -> i64;
    /// `FT.SUGGET`: Returns the best five completions of a prefix, or `None` if the key does not exist.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_sugadd("titles", "Heat", 1).await?;
    /// assert_eq!(client.ft_sugget("titles", "he").await?, Some(vec!["Heat".into()]));
    /// # Ok(()) });
    /// ```
    FT_SUGGET ft_sugget(key: key, prefix: arg) -> Option<Vec<Bytes>>, SuggetKind;
    /// `FT.SUGDEL`: Removes a string from a suggestion dictionary. Returns `true` if it existed.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.ft_sugdel("titles", "Heat").await?);
    /// # Ok(()) });
    /// ```
    FT_SUGDEL ft_sugdel(key: key, text: arg) -> bool;
    /// `FT.SUGLEN`: Returns the size of a suggestion dictionary.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.ft_suglen("titles").await?, 0);
    /// # Ok(()) });
    /// ```
    FT_SUGLEN ft_suglen(key: key) -> i64;
    /// `FT.CURSOR`: Continues an aggregation with `READ`. For `DEL`, which closes a cursor, use `as_::<()>`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ft_create("i", ["SCHEMA", "genre", "TAG"]).await?;
    /// assert!(client.ft_cursor("READ", "i", 1).await.is_err());
    /// # Ok(()) });
    /// ```
    FT_CURSOR ft_cursor(operation: arg, index: arg, cursor: arg) -> Rows;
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

options! {
    /// Options of FT.SEARCH.
    SearchKind;
    /// NOCONTENT: Returns only the keys.
    nocontent() => "NOCONTENT";
    /// VERBATIM: Does not match other words with the same stem.
    verbatim() => "VERBATIM";
    /// WITHSCORES: Also returns the scores.
    withscores() => "WITHSCORES";
    /// HIGHLIGHT: Marks the matching words with `<b>` and `</b>`.
    highlight() => "HIGHLIGHT";
    /// LIMIT: Skips `offset` matches, and returns at most `count`.
    limit(offset, count) => "LIMIT";
    /// SORTBY: Orders by a field. `order` is `ASC` or `DESC`.
    sortby(field, order) => "SORTBY";
    /// SCORER: Selects the scoring function, such as `BM25STD`.
    scorer(name) => "SCORER";
    /// LANGUAGE: Selects the stemmer for the query.
    language(name) => "LANGUAGE";
    /// TIMEOUT: Limits the duration of the query.
    timeout_ms(milliseconds: milliseconds) => "TIMEOUT";
    /// DIALECT: Selects the syntax. Parameters and vectors need at least 2.
    dialect(version) => "DIALECT";
}

options! {
    /// Options of FT.HYBRID.
    HybridKind;
    /// LIMIT: Skips `offset` rows, and returns at most `count`.
    limit(offset, count) => "LIMIT";
}

impl<T, E> Command<T, SearchKind, E> {
    /// RETURN: Returns only these fields.
    pub fn fields(mut self, names: &[&str]) -> Self {
        self.request.arg("RETURN");
        self.request.arg(names.len());
        names.iter().for_each(|name| self.request.arg(name));
        self
    }

    /// PARAMS: Gives each `$name` in the query its value.
    pub fn params(self, values: &[(&str, impl crate::ToArg)]) -> Self {
        with_params(self, values)
    }
}

impl<T, E> Command<T, HybridKind, E> {
    /// PARAMS: Gives each `$name` in the clauses its value.
    pub fn params(self, values: &[(&str, impl crate::ToArg)]) -> Self {
        with_params(self, values)
    }
}

fn with_params<T, K, E>(
    mut command: Command<T, K, E>,
    values: &[(&str, impl crate::ToArg)],
) -> Command<T, K, E> {
    command.request.arg("PARAMS");
    command.request.arg(2 * values.len());
    for (name, value) in values {
        command.request.arg(name);
        command.request.arg(value);
    }
    command
}

options! {
    /// Options of FT.SUGGET.
    SuggetKind;
    /// FUZZY: Also matches prefixes that differ by one character.
    fuzzy() => "FUZZY";
    /// MAX: Returns at most `count` completions.
    max(count) => "MAX";
}

impl<E> Command<Option<Vec<Bytes>>, SuggetKind, E> {
    /// WITHSCORES: Also returns the scores.
    pub fn withscores(mut self) -> Command<Vec<(Bytes, f64)>, SuggetKind, E> {
        self.request.arg("WITHSCORES");
        self.as_()
    }
}
