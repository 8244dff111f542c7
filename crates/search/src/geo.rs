//! Points on the Earth, and the distances between them.

use crate::value::parse_number;

/// The radius that the `GEO` commands of Redis use.
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;

/// The limit of the Web Mercator projection, in degrees.
const LATITUDE_MAX: f64 = 85.051_128_78;

/// The units of a radius, in meters.
pub(crate) const UNITS: [(&str, f64); 4] =
    [("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];

/// A position in degrees.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

impl Point {
    pub(crate) fn new(longitude: f64, latitude: f64) -> Option<Self> {
        let is_valid = longitude.abs() <= 180.0 && latitude.abs() <= LATITUDE_MAX;
        is_valid.then_some(Self { longitude, latitude })
    }

    /// Parses `longitude,latitude`. A space may replace the comma.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let text = text.trim_ascii();
        let (first, second) =
            text.split_at(memchr::memchr(b',', text).or_else(|| memchr::memchr(b' ', text))?);
        Self::new(parse_number(first.trim_ascii())?, parse_number(second[1..].trim_ascii())?)
    }

    /// Returns the great-circle distance, by the haversine formula.
    pub(crate) fn distance_m(self, other: Self) -> f64 {
        let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
        let cosines = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let sum = haversine(other.latitude - self.latitude)
            + cosines * haversine(other.longitude - self.longitude);
        2.0 * EARTH_RADIUS_M * sum.sqrt().min(1.0).asin()
    }

    /// Returns latitudes that enclose all points within a radius.
    pub(crate) fn latitudes_within(self, radius_m: f64) -> (f64, f64) {
        let degrees = (radius_m / EARTH_RADIUS_M).to_degrees() + 1e-9;
        (self.latitude - degrees, self.latitude + degrees)
    }
}
