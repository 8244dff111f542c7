//! Geohash encoding of coordinates as sorted set scores, and the geometry of searches.
//!
//! Longitude and latitude are each bisected 26 times, and the resulting bits are interleaved. The
//! first 2 × n bits of a score therefore identify a *cell*, one of 4^n equal parts of the map,
//! whose points form a contiguous score range. A search scans the cell of its center and the eight
//! neighbors, at a cell size for which these cover the area.
//!
//! Every formula is evaluated in the same order as in Redis and Valkey, so distances match to the
//! last digit and results have the same order. This module does not depend on keys, clients or
//! RESP.

use std::{array, iter};

/// Number of bits per axis in a score.
const STEPS: u32 = 26;
const LONGITUDES: Axis = Axis { min: -180.0, max: 180.0 };
/// The latitude limits of a square Mercator map.
const LATITUDES: Axis = Axis { min: -85.05112878, max: 85.05112878 };
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// Half the side length of that map, in meters.
const MERCATOR_MAX_M: f64 = 20_037_726.37;
const RADIANS_PER_DEGREE: f64 = std::f64::consts::PI / 180.0;

/// The range of a coordinate, in degrees.
#[derive(Debug, Clone, Copy)]
struct Axis {
    min: f64,
    max: f64,
}

impl Axis {
    fn contains(self, value: f64) -> bool {
        (self.min..=self.max).contains(&value)
    }

    /// Returns which of the 2^`steps` equal intervals contains `value`. The maximum of the axis
    /// maps to index 2^`steps`.
    fn cell_index(self, value: f64, steps: u32) -> u32 {
        ((value - self.min) / (self.max - self.min) * f64::from(1u32 << steps)) as u32
    }

    /// Returns the lower bound of an interval.
    fn cell_start(self, index: u32, steps: u32) -> f64 {
        self.min + f64::from(index) / f64::from(1u32 << steps) * (self.max - self.min)
    }
}

/// A longitude and latitude, in degrees.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct GeoPoint {
    pub longitude: f64,
    pub latitude: f64,
}

impl GeoPoint {
    /// Returns `true` if the coordinates are within the supported range.
    pub fn is_valid(self) -> bool {
        LONGITUDES.contains(self.longitude) && LATITUDES.contains(self.latitude)
    }

    /// Encodes the point as a sorted set score.
    pub fn score(self) -> f64 {
        Cell::containing(self, STEPS).bits() as f64
    }

    /// Decodes a score to the center of its smallest cell.
    pub fn from_score(score: f64) -> Self {
        // Geo commands accept any sorted set. An out-of-range score is converted as Redis and
        // Valkey do on x86-64.
        let bits = if score < 0.0 {
            score as i64 as u64
        } else if score < 18_446_744_073_709_551_616.0 {
            score as u64
        } else {
            0
        };
        let [west, south, east, north] =
            Cell { longitude: gather_bits(bits >> 1), latitude: gather_bits(bits), steps: STEPS }
                .bounds();
        Self {
            longitude: ((west + east) / 2.0).clamp(LONGITUDES.min, LONGITUDES.max),
            latitude: ((south + north) / 2.0).clamp(LATITUDES.min, LATITUDES.max),
        }
    }

    /// Returns the great-circle distance in meters.
    pub fn distance(self, other: Self) -> f64 {
        /// Corresponds to a few nanometers.
        const EPSILON: f64 = 1e-15;
        let half = |a: f64, b: f64| ((b * RADIANS_PER_DEGREE - a * RADIANS_PER_DEGREE) / 2.0).sin();
        let v = half(self.longitude, other.longitude);
        if v.abs() <= EPSILON {
            return self.latitude_distance(other);
        }
        let u = half(self.latitude, other.latitude);
        let cosines = (self.latitude * RADIANS_PER_DEGREE).cos()
            * (other.latitude * RADIANS_PER_DEGREE).cos();
        2.0 * EARTH_RADIUS_M * (u * u + cosines * v * v).sqrt().asin()
    }

    /// Returns the north-south distance in meters.
    fn latitude_distance(self, other: Self) -> f64 {
        EARTH_RADIUS_M
            * (other.latitude * RADIANS_PER_DEGREE - self.latitude * RADIANS_PER_DEGREE).abs()
    }

    /// Returns the standard geohash, as used by geohash.org, whose latitude range is pole to pole.
    /// The last character is padding, because the encoding has only 52 bits.
    pub fn geohash(self) -> [u8; 11] {
        const BASE32_ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let latitudes = Axis { min: -90.0, max: 90.0 };
        let (longitude, latitude) = (
            LONGITUDES.cell_index(self.longitude, STEPS),
            latitudes.cell_index(self.latitude, STEPS),
        );
        let bits = Cell { longitude, latitude, steps: STEPS }.bits();
        array::from_fn(|at| match at {
            10 => BASE32_ALPHABET[0],
            _ => BASE32_ALPHABET[(bits >> (47 - 5 * at) & 31) as usize],
        })
    }
}

/// One of the 4^`steps` cells of the map, identified by its index on each axis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Cell {
    longitude: u32,
    latitude: u32,
    steps: u32,
}

impl Cell {
    fn containing(point: GeoPoint, steps: u32) -> Self {
        Self {
            longitude: LONGITUDES.cell_index(point.longitude, steps),
            latitude: LATITUDES.cell_index(point.latitude, steps),
            steps,
        }
    }

    /// Returns the interleaved bits of both axes.
    fn bits(self) -> u64 {
        spread_bits(self.latitude) | spread_bits(self.longitude) << 1
    }

    /// Returns the half-open score range of the cell.
    fn score_range(self) -> (f64, f64) {
        let first = |bits: u64| (bits << (2 * (STEPS - self.steps))) as f64;
        (first(self.bits()), first(self.bits() + 1))
    }

    /// Returns the west, south, east and north bounds.
    fn bounds(self) -> [f64; 4] {
        [
            LONGITUDES.cell_start(self.longitude, self.steps),
            LATITUDES.cell_start(self.latitude, self.steps),
            LONGITUDES.cell_start(self.longitude.wrapping_add(1), self.steps),
            LATITUDES.cell_start(self.latitude.wrapping_add(1), self.steps),
        ]
    }

    /// Returns the cell at this offset to the east and north, wrapping around the map.
    fn neighbor(self, (east, north): (i32, i32)) -> Self {
        let moved = |index: u32, by: i32| match by {
            0 => index,
            _ => index.wrapping_add_signed(by) & ((1 << self.steps) - 1),
        };
        Self {
            longitude: moved(self.longitude, east),
            latitude: moved(self.latitude, north),
            ..self
        }
    }
}

/// Moves bit `i` to bit `2 * i`.
fn spread_bits(bits: u32) -> u64 {
    let bits = u64::from(bits);
    let bits = (bits | bits << 16) & 0x0000_ffff_0000_ffff;
    let bits = (bits | bits << 8) & 0x00ff_00ff_00ff_00ff;
    let bits = (bits | bits << 4) & 0x0f0f_0f0f_0f0f_0f0f;
    let bits = (bits | bits << 2) & 0x3333_3333_3333_3333;
    (bits | bits << 1) & 0x5555_5555_5555_5555
}

/// Collects the even bits. This is the inverse of `spread_bits`.
fn gather_bits(bits: u64) -> u32 {
    let bits = bits & 0x5555_5555_5555_5555;
    let bits = (bits | bits >> 1) & 0x3333_3333_3333_3333;
    let bits = (bits | bits >> 2) & 0x0f0f_0f0f_0f0f_0f0f;
    let bits = (bits | bits >> 4) & 0x00ff_00ff_00ff_00ff;
    let bits = (bits | bits >> 8) & 0x0000_ffff_0000_ffff;
    (bits | bits >> 16) as u32
}

/// A rectangle around a search area, in units of the smallest cells. It rejects most points outside
/// the area without any trigonometry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BoundingBox {
    west: u32,
    /// Number of cells to the east of `west`. The range may wrap around the map.
    width: u32,
    south: u32,
    north: u32,
}

impl BoundingBox {
    const LAST: u32 = (1 << STEPS) - 1;

    /// Creates a box that extends `to_east` radians to each side of `longitude`, between two
    /// latitudes. All sides get a margin of a few cells.
    fn new(longitude: f64, to_east: f64, [south, north]: [f64; 2]) -> Self {
        const MARGIN_CELLS: f64 = 4.0;
        let cells = f64::from(1u32 << STEPS);
        let to_cells =
            |axis: Axis, degrees: f64| (degrees - axis.min) / (axis.max - axis.min) * cells;
        let to_east = to_east / RADIANS_PER_DEGREE / 360.0 * cells + MARGIN_CELLS;
        let west = (to_cells(LONGITUDES, longitude) - to_east).floor();
        Self {
            west: west as i64 as u32 & Self::LAST,
            // A width that is too large or NaN covers the whole map.
            width: if to_east < cells / 2.0 { (2.0 * to_east).ceil() as u32 } else { Self::LAST },
            south: (to_cells(LATITUDES, south) - MARGIN_CELLS) as u32,
            north: (to_cells(LATITUDES, north) + MARGIN_CELLS) as u32,
        }
    }

    /// Returns `false` if the point of this score is certainly outside the area.
    #[inline]
    pub fn may_contain(&self, score: f64) -> bool {
        if !(0.0..(1u64 << (2 * STEPS)) as f64).contains(&score) {
            // This is not a valid geohash, but Redis and Valkey still decode it to a point.
            return true;
        }
        let latitude = gather_bits(score as u64);
        let longitude = gather_bits(score as u64 >> 1);
        (self.south..=self.north).contains(&latitude)
            && longitude.wrapping_sub(self.west) & Self::LAST <= self.width
    }
}

/// The shape of a search area around its center. Lengths are in meters.
#[derive(Debug, Clone, PartialEq)]
pub enum Shape {
    Circle {
        radius: f64,
    },
    Rectangle {
        width: f64,
        height: f64,
    },
    /// The vertices of the polygon.
    Polygon(Vec<GeoPoint>),
}

/// The area that a search covers.
#[derive(Debug, Clone, PartialEq)]
pub struct SearchArea {
    center: GeoPoint,
    shape: Shape,
}

impl SearchArea {
    pub fn new(center: GeoPoint, shape: Shape) -> Self {
        Self { center, shape }
    }

    /// Creates a polygonal area. Distances are measured from the centroid of the vertices.
    pub fn polygon(vertices: Vec<GeoPoint>) -> Self {
        let (mut x, mut y, mut z) = (0f64, 0f64, 0f64);
        for vertex in &vertices {
            let (longitude, latitude) =
                (vertex.longitude * RADIANS_PER_DEGREE, vertex.latitude * RADIANS_PER_DEGREE);
            x += latitude.cos() * longitude.cos();
            y += latitude.cos() * longitude.sin();
            z += latitude.sin();
        }
        let center = GeoPoint {
            longitude: y.atan2(x) / RADIANS_PER_DEGREE,
            latitude: z.atan2((x * x + y * y).sqrt()) / RADIANS_PER_DEGREE,
        };
        Self { center, shape: Shape::Polygon(vertices) }
    }

    /// Returns half-open score ranges that together contain all points of the area.
    pub fn score_ranges(&self) -> impl Iterator<Item = (f64, f64)> {
        let mut last = None;
        let cells = self.cells().into_iter().flatten();
        // On a map of only four cells, some neighbors are identical.
        cells.filter(move |cell| last.replace(*cell) != Some(*cell)).map(Cell::score_range)
    }

    /// Returns the cell of the center, and each neighbor that the area may overlap.
    fn cells(&self) -> [Option<Cell>; 9] {
        /// Offsets to the east and north. Their order determines the order of unsorted results.
        const DIRECTIONS: [(i32, i32); 9] =
            [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
        let [west, south, east, north] = self.bounds();
        // The centroid of a polygon around a pole can be outside the map.
        let center = GeoPoint {
            latitude: self.center.latitude.clamp(LATITUDES.min, LATITUDES.max),
            ..self.center
        };
        let mut cell = Cell::containing(center, self.estimate_steps());
        let edge = |direction, side: usize| cell.neighbor(direction).bounds()[side];
        let is_too_small = edge((0, 1), 3) < north
            || edge((0, -1), 1) > south
            || edge((1, 0), 2) < east
            || edge((-1, 0), 0) > west;
        if is_too_small && cell.steps > 1 {
            cell = Cell::containing(center, cell.steps - 1);
        }
        let center_bounds = cell.bounds();
        let overlaps_area = |(to_east, to_north): (i32, i32)| {
            cell.steps < 2
                || !(to_north < 0 && center_bounds[1] < south
                    || to_north > 0 && center_bounds[3] > north
                    || to_east < 0 && center_bounds[0] < west
                    || to_east > 0 && center_bounds[2] > east)
        };
        DIRECTIONS.map(|direction| overlaps_area(direction).then(|| cell.neighbor(direction)))
    }

    /// Returns the precision at which nine cells cover the area. It can be one step too fine if the
    /// center is near the edge of a cell.
    fn estimate_steps(&self) -> u32 {
        let radius = match &self.shape {
            Shape::Circle { radius } => *radius,
            Shape::Rectangle { width, height } => {
                ((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0)).sqrt()
            }
            Shape::Polygon(_) => {
                let [west, south, east, north] = self.bounds();
                let corners = [(west, north), (east, north), (west, south), (east, south)];
                corners
                    .map(|(longitude, latitude)| {
                        self.center.distance(GeoPoint { longitude, latitude })
                    })
                    .into_iter()
                    .fold(0.0, f64::max)
            }
        };
        if radius == 0.0 {
            return STEPS;
        }
        let doublings = iter::successors(Some(radius), |radius| Some(radius * 2.0))
            .take_while(|radius| *radius < MERCATOR_MAX_M)
            .count() as i32;
        // A degree of longitude gets shorter towards the poles.
        let near_pole = match self.center.latitude.abs() {
            latitude if latitude > 80.0 => 2,
            latitude if latitude > 66.0 => 1,
            _ => 0,
        };
        (doublings - 1 - near_pole).clamp(1, STEPS as i32) as u32
    }

    /// Returns the west, south, east and north bounds of the area.
    fn bounds(&self) -> [f64; 4] {
        let (half_width, half_height) = match &self.shape {
            Shape::Circle { radius } => (*radius, *radius),
            Shape::Rectangle { width, height } => (width / 2.0, height / 2.0),
            Shape::Polygon(vertices) => {
                let fold_vertices =
                    |pick: fn(&GeoPoint) -> f64, select: fn(f64, f64) -> f64, start: f64| {
                        vertices.iter().map(pick).fold(start, select)
                    };
                return [
                    fold_vertices(|vertex| vertex.longitude, f64::min, LONGITUDES.max),
                    fold_vertices(|vertex| vertex.latitude, f64::min, LATITUDES.max),
                    fold_vertices(|vertex| vertex.longitude, f64::max, LONGITUDES.min),
                    fold_vertices(|vertex| vertex.latitude, f64::max, LATITUDES.min),
                ];
            }
        };
        let GeoPoint { longitude, latitude } = self.center;
        let to_north = half_height / EARTH_RADIUS_M / RADIANS_PER_DEGREE;
        // A degree of longitude is shortest at the edge that is closer to a pole.
        let far = if latitude < 0.0 { latitude - to_north } else { latitude + to_north };
        let to_east =
            half_width / EARTH_RADIUS_M / (far * RADIANS_PER_DEGREE).cos() / RADIANS_PER_DEGREE;
        [longitude - to_east, latitude - to_north, longitude + to_east, latitude + to_north]
    }

    /// Returns a box that contains the area.
    pub fn bounding_box(&self) -> BoundingBox {
        use std::f64::consts::{FRAC_PI_2, PI};
        let GeoPoint { longitude, latitude } = self.center;
        let (to_east, to_north) = match &self.shape {
            Shape::Circle { radius } => {
                let angle = radius / EARTH_RADIUS_M;
                // A circle reaches its easternmost longitude closer to the pole than its center.
                let has_pole = (latitude * RADIANS_PER_DEGREE).abs() + angle >= FRAC_PI_2;
                let sine = angle.sin() / (latitude * RADIANS_PER_DEGREE).cos();
                (if has_pole { PI } else { sine.min(1.0).asin() }, angle)
            }
            Shape::Rectangle { width, height } => {
                let (half_width, angle) =
                    (width / 2.0 / EARTH_RADIUS_M, height / 2.0 / EARTH_RADIUS_M);
                // In degrees, the rectangle is widest where it is closest to a pole.
                let highest = (latitude * RADIANS_PER_DEGREE).abs() + angle;
                let sine = (half_width / 2.0).sin() / highest.cos();
                let is_partial = half_width < PI && highest < FRAC_PI_2 && sine < 1.0;
                (if is_partial { 2.0 * sine.asin() } else { PI }, angle)
            }
            Shape::Polygon(_) => {
                let [west, south, east, north] = self.bounds();
                let half = (east - west) / 2.0;
                return BoundingBox::new(west + half, half * RADIANS_PER_DEGREE, [south, north]);
            }
        };
        let to_north = to_north / RADIANS_PER_DEGREE;
        BoundingBox::new(longitude, to_east, [latitude - to_north, latitude + to_north])
    }

    /// Returns the distance from the center in meters, or `None` if the point is outside the area.
    pub fn distance_within(&self, point: GeoPoint) -> Option<f64> {
        let is_inside = match &self.shape {
            Shape::Circle { radius } => {
                let distance = self.center.distance(point);
                return if distance > *radius { None } else { Some(distance) };
            }
            Shape::Rectangle { width, height } => {
                let is_outside = point.latitude_distance(self.center) > height / 2.0 || {
                    // Measure the east-west distance at the latitude of the point.
                    let same_latitude = GeoPoint { longitude: self.center.longitude, ..point };
                    point.distance(same_latitude) > width / 2.0
                };
                !is_outside
            }
            Shape::Polygon(vertices) => polygon_contains(vertices, point),
        };
        is_inside.then(|| self.center.distance(point))
    }
}

/// Returns `true` if a ray from the point to the east crosses an odd number of edges (W. R.
/// Franklin's PNPOLY).
fn polygon_contains(vertices: &[GeoPoint], point: GeoPoint) -> bool {
    let ends = vertices.iter().zip(vertices.iter().cycle().skip(vertices.len() - 1));
    let crossed = ends.filter(|(a, b)| {
        (a.latitude > point.latitude) != (b.latitude > point.latitude)
            && point.longitude
                < (b.longitude - a.longitude) * (point.latitude - a.latitude)
                    / (b.latitude - a.latitude)
                    + a.longitude
    });
    crossed.count() % 2 == 1
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PALERMO: GeoPoint = GeoPoint { longitude: 13.361389, latitude: 38.115556 };
    const CATANIA: GeoPoint = GeoPoint { longitude: 15.087269, latitude: 37.502669 };

    #[test]
    fn scores_distances_and_geohashes_match_valkey() {
        assert_eq!(PALERMO.score(), 3479099956230698.0);
        assert_eq!(CATANIA.score(), 3479447370796909.0);
        let [palermo, catania] =
            [PALERMO, CATANIA].map(|point| GeoPoint::from_score(point.score()));
        assert_eq!(palermo.longitude, 13.361_389_338_970_184);
        assert_eq!(format!("{:.4}", palermo.distance(catania)), "166274.1516");
        assert_eq!(&palermo.geohash(), b"sqc8b49rny0");
        assert_eq!(&catania.geohash(), b"sqdtr74hyu0");
    }

    #[test]
    fn neighbor_cells_wrap_around() {
        let corner = Cell { longitude: 7, latitude: 0, steps: 3 };
        assert_eq!(corner.neighbor((1, -1)), Cell { longitude: 0, latitude: 7, steps: 3 });
        assert_eq!(corner.neighbor((0, 1)), Cell { longitude: 7, latitude: 1, steps: 3 });
        assert_eq!(
            (corner.bits(), corner.score_range().0),
            (0b10_10_10, (0b10_10_10u64 << 46) as f64)
        );
    }

    #[test]
    fn score_ranges_do_not_overlap() {
        for radius in [0.0, 1.0, 1e3, 1e6, 5e6, 1e7, 1e9, f64::INFINITY] {
            for latitude in [-85.0, -60.0, 0.0, 70.0, 85.0] {
                let center = GeoPoint { longitude: 179.0, latitude };
                let area = SearchArea::new(center, Shape::Circle { radius });
                let mut ranges: Vec<_> = area.score_ranges().collect();
                ranges.sort_by(|a, b| a.0.total_cmp(&b.0));
                assert!(ranges.is_sorted_by(|a, b| a.1 <= b.0), "{radius} at {latitude}");
            }
        }
    }

    fn point_strategy(latitude_max: f64) -> impl Strategy<Value = GeoPoint> {
        let latitudes = -latitude_max..latitude_max;
        (-180.0..180.0, latitudes)
            .prop_map(|(longitude, latitude)| GeoPoint { longitude, latitude })
    }

    proptest! {
        /// This also holds around a pole and across the antimeridian.
        #[test]
        fn bounding_box_contains_the_area(
            center in point_strategy(85.0),
            size in 0.0..7.5,
            points in prop::collection::vec((point_strategy(85.0), -1.5..1.5, -1.5..1.5), 200),
        ) {
            let meters = 10f64.powf(size);
            let degrees = meters / 111_000.0;
            let vertices = [(-1.0, -1.0), (-1.0, 1.0), (1.0, 0.0)].map(|(east, north)| GeoPoint {
                longitude: (center.longitude + east * degrees).clamp(-180.0, 180.0),
                latitude: (center.latitude + north * degrees).clamp(-85.0, 85.0),
            });
            for area in [
                SearchArea::new(center, Shape::Circle { radius: meters }),
                SearchArea::new(center, Shape::Rectangle { width: meters, height: meters / 3.0 }),
                SearchArea::new(center, Shape::Rectangle { width: meters / 3.0, height: meters }),
                SearchArea::polygon(vertices.to_vec()),
            ] {
                let bounding_box = area.bounding_box();
                for (far, east, north) in &points {
                    let shortened = (center.latitude * RADIANS_PER_DEGREE).cos();
                    let longitude = center.longitude + east * degrees / shortened;
                    let near = GeoPoint {
                        longitude: (longitude + 540.0).rem_euclid(360.0) - 180.0,
                        latitude: (center.latitude + north * degrees).clamp(-85.0, 85.0),
                    };
                    for point in [*far, near] {
                        let score = point.score();
                        if area.distance_within(GeoPoint::from_score(score)).is_some() {
                            prop_assert!(bounding_box.may_contain(score), "{:?} in {:?}", point, area);
                        }
                    }
                }
            }
        }

        #[test]
        fn spread_and_gather_round_trip(bits: u32) {
            prop_assert_eq!(gather_bits(spread_bits(bits)), bits);
            prop_assert_eq!(gather_bits(spread_bits(bits) << 1), 0);
        }

        #[test]
        fn score_round_trips_within_one_meter(point in point_strategy(85.0)) {
            prop_assert!(point.is_valid());
            let decoded = GeoPoint::from_score(point.score());
            prop_assert!(decoded.distance(point) < 1.0);
            prop_assert_eq!(decoded.score(), point.score());
        }

        #[test]
        fn cells_cover_the_area(
            center in point_strategy(60.0),
            size in 0.0..6.0,
            near in prop::collection::vec((-1.0..1.0, -1.0..1.0), 50),
        ) {
            let meters = 10f64.powf(size);
            let degrees = 3.0 * meters / 111_000.0;
            let vertices = [(-1.0, -1.0), (-1.0, 1.0), (1.0, 0.0)].map(|(east, north)| GeoPoint {
                longitude: (center.longitude + east * degrees).clamp(-180.0, 180.0),
                latitude: center.latitude + north * degrees / 2.0,
            });
            for area in [
                SearchArea::new(center, Shape::Circle { radius: meters }),
                SearchArea::new(center, Shape::Rectangle { width: meters, height: meters / 3.0 }),
                SearchArea::polygon(vertices.to_vec()),
            ] {
                for (east, north) in &near {
                    let longitude = center.longitude + east * degrees;
                    // Wrap around at the antimeridian.
                    let longitude = (longitude + 540.0).rem_euclid(360.0) - 180.0;
                    let point = GeoPoint { longitude, latitude: center.latitude + north * degrees };
                    if point.is_valid() && area.distance_within(point).is_some() {
                        let score = point.score();
                        let is_covered = area.score_ranges().any(|(from, to)| (from..to).contains(&score));
                        prop_assert!(is_covered, "{:?} in {:?}", point, area);
                    }
                }
            }
        }
    }
}
