//! Geospatial commands.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use bytes::Bytes;

use super::{commands, options};
use crate::Command;

commands! {
    /// `GEOADD`: Adds members, given as longitude, latitude and name. Returns how many were new.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.geoadd("g", (13.361389, 38.115556, "Palermo")).await?, 1);
    /// # Ok(()) });
    /// ```
    GEOADD geoadd<M>(key: key, places: triples<M>) -> u64;
    /// `GEOPOS`: Returns the longitude and latitude of members.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.geopos("g", "Palermo").await?, [None]);
    /// # Ok(()) });
    /// ```
    GEOPOS geopos<M>(key: key, members: args<M>) -> Vec<Option<(f64, f64)>>;
    /// `GEODIST`: Returns the distance between two members in a unit: `m`, `km`, `mi` or `ft`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.geodist("g", "a", "b", "km").await?, None);
    /// # Ok(()) });
    /// ```
    GEODIST geodist(key: key, from: arg, to: arg, unit: arg) -> Option<f64>;
    /// `GEOHASH`: Returns the geohashes of members.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.geohash("g", "a").await?, [None]);
    /// # Ok(()) });
    /// ```
    GEOHASH geohash<M>(key: key, members: args<M>) -> Vec<Option<String>>;
    /// `GEOSEARCH`: Returns the members in the area that `query` describes.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.geoadd("g", (13.361389, 38.115556, "Palermo")).await?;
    /// let near = ["FROMLONLAT", "13", "38", "BYRADIUS", "100", "km", "ASC"];
    /// assert_eq!(client.geosearch("g", near).await?, ["Palermo"]);
    /// # Ok(()) });
    /// ```
    GEOSEARCH geosearch<M>(key: key, query: args<M>) -> Vec<Bytes>, GeoSearchKind;
    /// `GEOSEARCHSTORE`: Stores the members in the area that `query` describes, and returns their number.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let near = ["FROMLONLAT", "13", "38", "BYRADIUS", "100", "km"];
    /// assert_eq!(client.geosearchstore("{g}2", "{g}1", near).await?, 0);
    /// # Ok(()) });
    /// ```
    GEOSEARCHSTORE geosearchstore<M>(to: key, key: key, query: args<M>) -> u64;
    /// `GEORADIUS`: Returns the members within a radius of a point. Prefer GEOSEARCH.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.georadius("g", 13, 38, 100, "km").await?.is_empty());
    /// # Ok(()) });
    /// ```
    GEORADIUS georadius(key: key, longitude: arg, latitude: arg, radius: arg, unit: arg) -> Vec<Bytes>, GeoSearchKind;
    /// `GEORADIUS_RO`: Works like GEORADIUS, but is read-only and can run on a replica.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.georadius_ro("g", 13, 38, 100, "km").await?.is_empty());
    /// # Ok(()) });
    /// ```
    GEORADIUS_RO georadius_ro(key: key, longitude: arg, latitude: arg, radius: arg, unit: arg) -> Vec<Bytes>, GeoSearchKind;
    /// `GEORADIUSBYMEMBER`: Returns the members within a radius of another member. Prefer GEOSEARCH.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.geoadd("g", (13.361389, 38.115556, "Palermo")).await?;
    /// assert_eq!(client.georadiusbymember("g", "Palermo", 1, "km").await?, ["Palermo"]);
    /// # Ok(()) });
    /// ```
    GEORADIUSBYMEMBER georadiusbymember(key: key, member: arg, radius: arg, unit: arg) -> Vec<Bytes>, GeoSearchKind;
    /// `GEORADIUSBYMEMBER_RO`: Works like GEORADIUSBYMEMBER, but is read-only and can run on a replica.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.geoadd("g", (13.361389, 38.115556, "Palermo")).await?;
    /// assert_eq!(client.georadiusbymember_ro("g", "Palermo", 1, "km").await?.len(), 1);
    /// # Ok(()) });
    /// ```
    GEORADIUSBYMEMBER_RO georadiusbymember_ro(key: key, member: arg, radius: arg, unit: arg) -> Vec<Bytes>, GeoSearchKind;
}

/// A longitude and a latitude.
type Position = (f64, f64);

options! {
    /// Options of GEOSEARCH and the GEORADIUS commands.
    GeoSearchKind;
    /// ASC: Returns the nearest member first.
    asc() => "ASC";
    /// DESC: Returns the farthest member first.
    desc() => "DESC";
    /// COUNT: Returns at most `count` members.
    count(count) => "COUNT";
}

impl<E> Command<Vec<Bytes>, GeoSearchKind, E> {
    /// WITHDIST: Also returns the distances from the center, in the unit of the query.
    pub fn withdist(mut self) -> Command<Vec<(Bytes, f64)>, GeoSearchKind, E> {
        self.request.arg("WITHDIST");
        self.as_()
    }

    /// WITHCOORD: Also returns the longitudes and latitudes.
    pub fn withcoord(mut self) -> Command<Vec<(Bytes, Position)>, GeoSearchKind, E> {
        self.request.arg("WITHCOORD");
        self.as_()
    }
}

impl<E> Command<Vec<(Bytes, f64)>, GeoSearchKind, E> {
    /// WITHCOORD: Also returns the longitudes and latitudes.
    pub fn withcoord(mut self) -> Command<Vec<(Bytes, f64, Position)>, GeoSearchKind, E> {
        self.request.arg("WITHCOORD");
        self.as_()
    }
}

impl<E> Command<Vec<(Bytes, Position)>, GeoSearchKind, E> {
    /// WITHDIST: Also returns the distances from the center, in the unit of the query.
    pub fn withdist(mut self) -> Command<Vec<(Bytes, f64, Position)>, GeoSearchKind, E> {
        self.request.arg("WITHDIST");
        self.as_()
    }
}
