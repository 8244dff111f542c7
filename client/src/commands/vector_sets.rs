//! Vector set commands, which Tsubame and Redis 8 have.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use bytes::Bytes;

use super::{commands, options};
use crate::{Command, Value};

commands! {
    /// `VADD`: Adds an element or replaces its vector. Returns `true` if the element is new.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.vadd("v", &[3.0, 4.0], "a").noquant().setattr(r#"{"year":1950}"#).await?);
    /// # Ok(()) });
    /// ```
    VADD vadd(key: key, vector: vector, element: arg) -> bool, VaddKind;
    /// `VADD`: Like `vadd`, for a set that projects its vectors to fewer dimensions.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.vadd_reduced("v", 2, &[1.0, 2.0, 3.0], "a").await?;
    /// assert_eq!(client.vdim("v").await?, 2);
    /// # Ok(()) });
    /// ```
    VADD vadd_reduced(key: key, dimensions: reduce, vector: vector, element: arg) -> bool, VaddKind;
    /// `VSIM`: Returns the elements that are most similar to a vector, best first.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.vadd("v", &[3.0, 4.0], "a").await?;
    /// assert_eq!(client.vsim("v", &[1.0, 1.0]).count(1).await?, ["a"]);
    /// assert!(client.vsim("v", &[1.0, 1.0]).withscores().await?[0].1 > 0.99);
    /// # Ok(()) });
    /// ```
    VSIM vsim(key: key, vector: vector) -> Vec<Bytes>, VsimKind;
    /// `VSIM`: Returns the elements that are most similar to an element, including itself.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.vadd("v", &[3.0, 4.0], "a").await?;
    /// assert!(client.vsim_element("v", "a").filter(".year > 1900").await?.is_empty());
    /// # Ok(()) });
    /// ```
    VSIM vsim_element(key: key, element: element) -> Vec<Bytes>, VsimKind;
    /// `VREM`: Removes an element. Returns `true` if it existed.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.vadd("v", &[3.0, 4.0], "a").await?;
    /// assert!(client.vrem("v", "a").await?);
    /// # Ok(()) });
    /// ```
    VREM vrem(key: key, element: arg) -> bool;
    /// `VCARD`: Returns the number of elements.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.vcard("v").await?, 0);
    /// # Ok(()) });
    /// ```
    VCARD vcard(key: key) -> u64;
    /// `VDIM`: Returns the number of dimensions of the stored vectors. Fails if the key does not exist.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.vadd("v", &[3.0, 4.0], "a").await?;
    /// assert_eq!(client.vdim("v").await?, 2);
    /// # Ok(()) });
    /// ```
    VDIM vdim(key: key) -> u64;
    /// `VEMB`: Returns the approximate vector of an element.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.vadd("v", &[3.0, 4.0], "a").await?;
    /// assert!(client.vemb("v", "a").await?.is_some_and(|vector| vector[1] > 3.99));
    /// # Ok(()) });
    /// ```
    VEMB vemb(key: key, element: arg) -> Option<Vec<f64>>;
    /// `VSETATTR`: Sets the attribute of an element, or removes it if `json` is empty. Returns `true` if the element exists.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.vsetattr("v", "a", "{}").await?);
    /// # Ok(()) });
    /// ```
    VSETATTR vsetattr(key: key, element: arg, json: arg) -> bool;
    /// `VGETATTR`: Returns the attribute of an element.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.vadd("v", &[3.0, 4.0], "a").setattr("{}").await?;
    /// assert_eq!(client.vgetattr("v", "a").await?.as_deref(), Some("{}"));
    /// # Ok(()) });
    /// ```
    VGETATTR vgetattr(key: key, element: arg) -> Option<String>;
    /// `VISMEMBER`: Returns `true` if the element exists.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.vismember("v", "a").await?);
    /// # Ok(()) });
    /// ```
    VISMEMBER vismember(key: key, element: arg) -> bool;
    /// `VRANDMEMBER`: Returns random elements. A negative count allows repetitions.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.vadd("v", &[3.0, 4.0], "a").await?;
    /// assert_eq!(client.vrandmember("v", -2).await?, ["a", "a"]);
    /// # Ok(()) });
    /// ```
    VRANDMEMBER vrandmember(key: key, count: arg) -> Vec<Bytes>;
    /// `VRANGE`: Returns the elements between two bounds such as `-`, `+`, `[a` or `(a`. A negative count returns all.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.vadd("v", &[3.0, 4.0], "a").await?;
    /// assert_eq!(client.vrange("v", "-", "+", 10).await?, ["a"]);
    /// # Ok(()) });
    /// ```
    VRANGE vrange(key: key, start: arg, end: arg, count: arg) -> Vec<Bytes>;
    /// `VINFO`: Returns the settings and the size of a set, as a map.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.vadd("v", &[3.0, 4.0], "a").await?;
    /// client.vinfo("v").await?;
    /// # Ok(()) });
    /// ```
    VINFO vinfo(key: key) -> Value;
    /// `VLINKS`: Returns the neighbors of an element in each layer of the graph, from the highest layer down.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.vadd("v", &[3.0, 4.0], "a").await?;
    /// client.vlinks("v", "a").await?;
    /// # Ok(()) });
    /// ```
    VLINKS vlinks(key: key, element: arg) -> Value;
}

options! {
    /// Options of VADD. The quantization and M must be the same in every call for a key.
    VaddKind;
    /// NOQUANT: Stores 32-bit floats instead of 8-bit integers.
    noquant() => "NOQUANT";
    /// BIN: Stores one bit per component.
    bin() => "BIN";
    /// M: Sets the number of links per element.
    m(links) => "M";
    /// EF: Sets the number of candidates for the links.
    ef(candidates) => "EF";
    /// SETATTR: Sets the JSON attribute.
    setattr(json) => "SETATTR";
}

options! {
    /// Options of VSIM.
    VsimKind;
    /// COUNT: Limits the number of results. The default is 10.
    count(count) => "COUNT";
    /// EF: Sets the number of candidates. More give a higher recall.
    ef(candidates) => "EF";
    /// EPSILON: Keeps the results whose score is at least 1 minus this distance.
    epsilon(distance) => "EPSILON";
    /// FILTER: Keeps the elements whose attribute satisfies an expression.
    filter(expression) => "FILTER";
    /// FILTER-EF: Limits the effort of a search with a filter.
    filter_ef(effort) => "FILTER-EF";
    /// TRUTH: Compares the query with every element.
    truth() => "TRUTH";
}

impl<E> Command<Vec<Bytes>, VsimKind, E> {
    /// WITHSCORES: Also returns the scores.
    pub fn withscores(mut self) -> Command<Vec<(Bytes, f64)>, VsimKind, E> {
        self.request.option(|request| request.arg("WITHSCORES"));
        self.as_()
    }

    /// WITHATTRIBS: Also returns the attributes.
    pub fn withattribs(mut self) -> Command<Vec<(Bytes, Option<String>)>, VsimKind, E> {
        self.request.option(|request| request.arg("WITHATTRIBS"));
        self.as_()
    }
}
