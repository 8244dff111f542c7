//! The points and polygons of `GEOSHAPE` fields, and the relations between them.
//!
//! On the sphere, an edge is an arc of a great circle. The gnomonic projection turns such arcs into
//! straight lines, so two shapes are projected together and then compared in the plane.

use geo::coordinate_position::{CoordPos, CoordinatePosition};
use geo::kernels::{Kernel, Orientation, RobustKernel};
use geo::line_intersection::LineIntersection::{Collinear, SinglePoint};
use geo::line_intersection::line_intersection;
use geo::{BoundingRect, Contains, Coord, CoordsIter, Intersects, Line, LineString, LinesIter};
use geo::{MapCoords, Orient, Polygon, Rect, Validation, orient};
use tsubame_base::CompactSort;

use crate::value::parse_number;

/// The check of a polygon takes quadratic time.
pub(crate) const VERTICES_MAX: usize = 4096;

/// Products of larger coordinates would overflow.
const COORDINATE_MAX: f64 = 1e100;

/// Products of smaller coordinates would underflow, so they count as zero.
const COORDINATE_MIN: f64 = 1e-100;

/// The cosine of the largest angle between a vertex and the center of a projection.
const PROJECTED_COSINE_MIN: f64 = 0.01;

/// Projected coordinates are rounded to multiples of the inverse, which is 0.4 mm at the center.
const PROJECTED_STEPS: f64 = (1u64 << 34) as f64;

/// That rounding moves a vertex less than this many steps away from an edge that it lies on.
const SNAP_STEPS: f64 = 1.5;

/// A point on the unit sphere.
type Direction = [f64; 3];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relation {
    Within,
    Contains,
    Intersects,
    Disjoint,
}

pub(crate) const RELATIONS: [(&str, Relation); 4] = [
    ("WITHIN", Relation::Within),
    ("CONTAINS", Relation::Contains),
    ("INTERSECTS", Relation::Intersects),
    ("DISJOINT", Relation::Disjoint),
];

#[derive(Debug)]
pub(crate) struct Shape {
    figure: Figure,
    bounds: Bounds,
}

#[derive(Debug, Clone)]
enum Figure {
    Point(geo::Point),
    Polygon(Polygon),
}

#[derive(Debug, Clone, Copy)]
enum Bounds {
    Flat(Rect),
    /// The center and the angular radius of a circle.
    Spherical(Direction, f64),
}

impl Shape {
    /// Parses a `POINT` or a `POLYGON` in well-known text. A ring is closed if necessary.
    pub(crate) fn parse(text: &[u8], is_spherical: bool) -> Result<Self, &'static str> {
        let (name, body) =
            text.split_at(memchr::memchr(b'(', text).ok_or("unknown geometry type")?);
        let figure = match &name.trim_ascii().to_ascii_uppercase()[..] {
            b"POINT" => enclosed(body).and_then(parse_vertex).map(|it| Figure::Point(it.into())),
            b"POLYGON" if memchr::memchr_iter(b',', body).count() >= VERTICES_MAX => {
                return Err("a polygon is limited to 4096 vertices");
            }
            b"POLYGON" => enclosed(body).and_then(parse_polygon).map(Figure::Polygon),
            _ => return Err("unknown geometry type"),
        };
        let figure = figure.ok_or("invalid well-known text")?;
        let bounds = match &figure {
            _ if is_spherical => figure.circle().ok_or("invalid longitude or latitude")?,
            Figure::Point(point) => Bounds::Flat(point.bounding_rect()),
            Figure::Polygon(it) => Bounds::Flat(it.bounding_rect().ok_or("invalid geometry")?),
        };
        let projected = match bounds {
            Bounds::Spherical(center, _) => figure.projected(center),
            Bounds::Flat(_) => None,
        };
        let is_valid = projected.as_ref().unwrap_or(&figure).is_valid();
        is_valid.then_some(Self { figure, bounds }).ok_or("invalid geometry")
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        size_of::<Self>() + self.vertex_count() * size_of::<Coord>()
    }

    pub(crate) fn vertex_count(&self) -> usize {
        match &self.figure {
            Figure::Point(_) => 1,
            Figure::Polygon(polygon) => polygon.coords_count(),
        }
    }

    /// Returns a box that touches that of every shape that [is near](Shape::is_near).
    pub(crate) fn envelope(&self) -> rstar::AABB<[f64; 3]> {
        let [lower, upper] = match self.bounds {
            // A constant third coordinate would make a third of the splits of a tree useless.
            Bounds::Flat(rect) => [rect.min(), rect.max()].map(|it| [it.x, it.y, it.x]),
            Bounds::Spherical(center, radius) if (center[0] + radius).is_finite() => {
                [-1.0, 1.0].map(|sign| center.map(|it| it + sign * (radius + 1e-6)))
            }
            Bounds::Spherical(..) => [[-1.0; 3], [1.0; 3]],
        };
        rstar::AABB::from_corners(lower, upper)
    }

    /// Returns `false` if the shapes are certainly disjoint.
    pub(crate) fn is_near(&self, other: &Self) -> bool {
        match (self.bounds, other.bounds) {
            (Bounds::Flat(a), Bounds::Flat(b)) => a.intersects(&b),
            (Bounds::Spherical(a, a_radius), Bounds::Spherical(b, b_radius)) => {
                angle(a, b) <= a_radius + b_radius + 1e-6
            }
            _ => false,
        }
    }

    /// Returns `true` if this shape has the relation to `other`.
    pub(crate) fn has_relation(&self, relation: Relation, other: &Self) -> bool {
        if !self.is_near(other) {
            return relation == Relation::Disjoint;
        }
        // Shapes that do not fit in one hemisphere are compared by longitude and latitude.
        let projected = match (self.bounds, other.bounds) {
            (Bounds::Spherical(a, a_radius), Bounds::Spherical(b, b_radius)) => {
                let center = if a_radius > b_radius { a } else { b };
                let pair = self.figure.projected(center).zip(other.figure.projected(center));
                pair.map(|(a, b)| (a.snapped_to(&b), b.snapped_to(&a)))
            }
            _ => None,
        };
        let (a, b) = projected.as_ref().map_or((&self.figure, &other.figure), |it| (&it.0, &it.1));
        match relation {
            Relation::Intersects => a.intersects(b),
            Relation::Disjoint => !a.intersects(b),
            Relation::Within => b.contains(a),
            Relation::Contains => a.contains(b),
        }
    }
}

impl Figure {
    fn is_valid(&self) -> bool {
        match self {
            Self::Point(_) => true,
            Self::Polygon(polygon) => {
                let filled = |ring: &LineString| {
                    Polygon::new(ring.clone(), Vec::new()).orient(orient::Direction::Default)
                };
                let shell = filled(polygon.exterior());
                let holes = Vec::from_iter(polygon.interiors().iter().map(filled));
                let is_apart = |a, b| runs_only(a, b, &[Side::Outside]);
                shell.is_valid()
                    && holes.iter().enumerate().all(|(index, hole)| {
                        hole.is_valid()
                            && runs_only(hole, &shell, &[Side::Inside])
                            && holes[..index]
                                .iter()
                                .all(|it| is_apart(it, hole) && is_apart(hole, it))
                    })
            }
        }
    }

    fn intersects(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Point(a), Self::Point(b)) => a == b,
            (Self::Point(a), Self::Polygon(b)) | (Self::Polygon(b), Self::Point(a)) => {
                b.intersects(a)
            }
            (Self::Polygon(a), Self::Polygon(b)) => a.intersects(b),
        }
    }

    /// A polygon does not contain the points of its boundary.
    fn contains(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Point(a), Self::Point(b)) => a == b,
            (Self::Point(_), Self::Polygon(_)) => false,
            (Self::Polygon(a), Self::Point(b)) => a.contains(b),
            (Self::Polygon(a), Self::Polygon(b)) => {
                let [a, b] = [a, b].map(|it| it.orient(orient::Direction::Default));
                runs_only(&b, &a, &[Side::Inside, Side::Along])
                    && runs_only(&a, &b, &[Side::Outside, Side::Along])
            }
        }
    }

    fn vertices(&self) -> Vec<Coord> {
        match self {
            Self::Point(point) => vec![point.0],
            Self::Polygon(polygon) => polygon.coords_iter().collect(),
        }
    }

    /// Returns a circle that contains the figure, or `None` if a vertex is not on the Earth.
    fn circle(&self) -> Option<Bounds> {
        let is_valid = |it: &Coord| it.x.abs() <= 180.0 && it.y.abs() <= 90.0;
        let vertices = Some(self.vertices()).filter(|all| all.iter().all(is_valid))?;
        let directions = Vec::from_iter(vertices.into_iter().map(direction));
        let center = unit([0, 1, 2].map(|axis| directions.iter().map(|it| it[axis]).sum()));
        let radius = directions.iter().map(|it| angle(center, *it)).fold(0.0, f64::max);
        let is_convex = radius.cos() > PROJECTED_COSINE_MIN;
        Some(Bounds::Spherical(center, if is_convex { radius } else { std::f64::consts::PI }))
    }

    /// Returns a projected figure whose edges also pass through the vertices of `other` that lay on
    /// them before the rounding.
    fn snapped_to(&self, other: &Self) -> Self {
        let Self::Polygon(polygon) = self else { return self.clone() };
        let order = |a: &Coord, b: &Coord| a.x.total_cmp(&b.x).then(a.y.total_cmp(&b.y));
        let [mut own, mut vertices] = [self, other].map(Self::vertices);
        own.compact_sort_by(order);
        vertices.retain(|vertex| own.binary_search_by(|it| order(it, vertex)).is_err());
        vertices.compact_sort_by(order);
        // The limit matters only if many edges are less than a millimeter apart.
        let mut room = 2 * vertices.len();
        let mut snap = |ring: &LineString| {
            let mut snapped = Vec::with_capacity(ring.0.len());
            for edge in ring.lines() {
                let (Coord { x, y }, first) = (edge.delta(), snapped.len());
                let along = |it: &Coord| (it.x - edge.start.x) * x + (it.y - edge.start.y) * y;
                let across = |it: &Coord| (it.x - edge.start.x) * y - (it.y - edge.start.y) * x;
                let (square, reach) = (along(&edge.end), SNAP_STEPS * along(&edge.end).sqrt());
                let is_on_edge =
                    |it: &&Coord| across(it).abs() < reach && 0.0 < along(it) && along(it) < square;
                snapped.push(edge.start);
                let (west, east) = (edge.start.x.min(edge.end.x), edge.start.x.max(edge.end.x));
                let rest = &vertices[vertices.partition_point(|it| it.x < west - SNAP_STEPS)..];
                let near = rest.iter().take_while(|it| it.x < east + SNAP_STEPS);
                snapped.extend(near.filter(is_on_edge).take(room));
                room -= snapped.len() - first - 1;
                snapped[first..].compact_sort_by(|a, b| along(a).total_cmp(&along(b)));
            }
            snapped.dedup();
            LineString(snapped)
        };
        Self::Polygon(Polygon::new(
            snap(polygon.exterior()),
            polygon.interiors().iter().map(snap).collect(),
        ))
    }

    /// Returns `None` if a vertex is too far from `center`.
    fn projected(&self, center: Direction) -> Option<Self> {
        let east = unit([-center[1], center[0], 0.0]);
        let north = [0, 1, 2].map(|axis| {
            let (next, last) = ((axis + 1) % 3, (axis + 2) % 3);
            center[next] * east[last] - center[last] * east[next]
        });
        let project = |vertex: Coord| {
            // The addition leaves one kind of zero, so that equal coordinates also sort as equal.
            let (direction, round) =
                (direction(vertex), |it: f64| (it * PROJECTED_STEPS).round() + 0.0);
            let cosine = Some(dot(direction, center)).filter(|it| *it > PROJECTED_COSINE_MIN);
            let [x, y] = [east, north].map(|axis| dot(direction, axis));
            cosine.map(|it| Coord { x: round(x / it), y: round(y / it) }).ok_or(())
        };
        match self {
            Self::Point(point) => point.try_map_coords(project).map(Self::Point).ok(),
            Self::Polygon(polygon) => polygon.try_map_coords(project).map(Self::Polygon).ok(),
        }
    }
}

/// Where a part of the boundary of one polygon lies in another one.
#[derive(PartialEq)]
enum Side {
    Inside,
    Outside,
    /// On its boundary, in the same direction.
    Along,
    Against,
}

/// Returns `true` if the boundary of `a` does not cross that of `b`, and lies only on these sides.
/// Both polygons must have their interior on the left.
///
/// `geo::Relate` could tell this too, but asserts the consistency of rounded intersection points.
fn runs_only(a: &Polygon, b: &Polygon, sides: &[Side]) -> bool {
    // The side changes only where a ring touches `b`.
    let mut starts = [a.exterior()].into_iter().chain(a.interiors()).filter_map(|it| it.0.first());
    let is_allowed = |start| match b.coordinate_position(start) {
        CoordPos::Inside => sides.contains(&Side::Inside),
        CoordPos::Outside => sides.contains(&Side::Outside),
        CoordPos::OnBoundary => true,
    };
    let has_length = |line: &Line| line.start != line.end;
    let edges = Vec::from_iter(b.lines_iter().filter(has_length));
    starts.all(is_allowed)
        && a.lines_iter().filter(has_length).all(|line| {
            let (mut points, mut touching) = (Vec::new(), Vec::new());
            for edge in &edges {
                match line_intersection(line, *edge) {
                    None => continue,
                    Some(SinglePoint { is_proper: true, .. }) => return false,
                    Some(SinglePoint { intersection, .. }) => points.push(intersection),
                    Some(Collinear { intersection: it }) => points.extend([it.start, it.end]),
                }
                touching.push(*edge);
            }
            let mut points = points.into_iter().filter(|point| *point != line.end);
            points.all(|point| sides.contains(&side_after(point, line.end, &touching)))
        })
}

/// Returns the side of the way from a point on some `edges` towards `to`. The next edge in the
/// clockwise direction decides it.
fn side_after(point: Coord, to: Coord, edges: &[Line]) -> Side {
    let turn = |a, b| RobustKernel::orient2d(point, a, b);
    let mut next = None;
    for edge in edges.iter().filter(|edge| edge.intersects(&point)) {
        for (end, leaves) in [(edge.end, true), (edge.start, false)] {
            let sector = match turn(to, end) {
                _ if end == point => continue,
                Orientation::Collinear if (point.x_y() < to.x_y()) == (point.x_y() < end.x_y()) => {
                    return if leaves { Side::Along } else { Side::Against };
                }
                Orientation::Clockwise => 0,
                Orientation::Collinear => 1,
                Orientation::CounterClockwise => 2,
            };
            if next.is_none_or(|(other_sector, other, _)| {
                sector < other_sector
                    || sector == other_sector && turn(end, other) == Orientation::Clockwise
            }) {
                next = Some((sector, end, leaves));
            }
        }
    }
    if next.is_some_and(|it| it.2) { Side::Inside } else { Side::Outside }
}

/// Returns the text between a first and a last parenthesis.
fn enclosed(text: &[u8]) -> Option<&[u8]> {
    text.trim_ascii().strip_prefix(b"(")?.strip_suffix(b")")
}

fn parse_vertex(text: &[u8]) -> Option<Coord> {
    let mut numbers = text.split(u8::is_ascii_whitespace).filter(|it| !it.is_empty());
    let mut next = || {
        let number = parse_number(numbers.next()?).filter(|it| it.abs() <= COORDINATE_MAX)?;
        Some(if number.abs() < COORDINATE_MIN { 0.0 } else { number })
    };
    Some(Coord { x: next()?, y: next()? }).filter(|_| numbers.next().is_none())
}

/// Parses `(x y, ...), (x y, ...) ...`: the outer ring and the holes.
fn parse_polygon(text: &[u8]) -> Option<Polygon> {
    let rings =
        text.trim_ascii().split_inclusive(|byte| *byte == b')').enumerate().map(|(index, ring)| {
            let ring = if index == 0 { ring } else { ring.trim_ascii().strip_prefix(b",")? };
            enclosed(ring)?
                .split(|byte| *byte == b',')
                .map(parse_vertex)
                .collect::<Option<LineString>>()
        });
    let mut rings = rings.collect::<Option<Vec<_>>>()?.into_iter();
    Some(Polygon::new(rings.next()?, rings.collect()))
}

fn direction(Coord { x: longitude, y: latitude }: Coord) -> Direction {
    let (longitude, latitude) = (longitude.to_radians(), latitude.to_radians());
    [latitude.cos() * longitude.cos(), latitude.cos() * longitude.sin(), latitude.sin()]
}

fn dot(a: Direction, b: Direction) -> f64 {
    a[0] * b[0] + a[1] * b[1] + a[2] * b[2]
}

fn angle(a: Direction, b: Direction) -> f64 {
    dot(a, b).clamp(-1.0, 1.0).acos()
}

/// Scales a vector to length 1. A zero vector gets an arbitrary direction.
fn unit(vector: Direction) -> Direction {
    let length = dot(vector, vector).sqrt();
    if length > 0.0 { vector.map(|it| it / length) } else { [0.0, 1.0, 0.0] }
}

#[cfg(test)]
mod tests {
    use geo::Relate;
    use geo::validation::InvalidPolygon::InteriorNotSimplyConnected;
    use proptest::prelude::*;

    use super::*;

    /// Small coordinates make the rings touch often.
    fn polygon() -> impl Strategy<Value = Polygon> {
        let ring = proptest::collection::vec((0..4u8, 0..4u8), 3..5).prop_map(|vertices| {
            LineString::from_iter(vertices.into_iter().map(|(x, y)| (f64::from(x), f64::from(y))))
        });
        let square = LineString::from(vec![(0.0, 0.0), (3.0, 0.0), (3.0, 3.0), (0.0, 3.0)]);
        let simple =
            ring.prop_filter("is simple", |it| Polygon::new(it.clone(), vec![]).is_valid());
        let rings = proptest::collection::vec(simple, 1..3);
        (rings, any::<bool>()).prop_map(move |(mut rings, is_square)| {
            Polygon::new(if is_square { square.clone() } else { rings.remove(0) }, rings)
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3000))]

        #[test]
        fn polygons_are_related_as_in_geo(a in polygon(), b in polygon()) {
            let [first, second] = [&a, &b].map(|it| Figure::Polygon(it.clone()));
            // Holes may divide a polygon.
            let is_divided = matches!(a.check_validation(), Err(InteriorNotSimplyConnected(..)));
            prop_assert!(is_divided || first.is_valid() == a.is_valid());
            if a.is_valid() && b.is_valid() {
                prop_assert_eq!(first.contains(&second), a.relate(&b).is_contains());
            }
        }
    }

    proptest! {
        #[test]
        fn vertices_on_a_meridian_touch_its_edge(x in -170..170, y in -70..70) {
            let parse = |text: String| Shape::parse(text.as_bytes(), true).expect("a valid shape");
            let square = |x: i32, y: i32, side: i32| {
                let (east, north) = (x + side, y + side);
                parse(format!("POLYGON(({x} {y},{east} {y},{east} {north},{x} {north}))"))
            };
            for (shape, expected) in [
                (parse(format!("POINT({x} {})", y + 1)), [true, false]),
                (parse(format!("POINT({} {})", f64::from(x) - 1e-6, y + 1)), [false, false]),
                (square(x, y + 1, 1), [true, true]),
                (square(x + 4, y + 1, 5), [true, false]),
            ] {
                let relations = [Relation::Intersects, Relation::Within];
                prop_assert_eq!(relations.map(|it| shape.has_relation(it, &square(x, y, 4))), expected);
            }
        }
    }

    #[test]
    fn vertex_just_inside_an_edge_is_contained() {
        let [outer, inner] = ["POLYGON((0 0,4 0,0 9))", "POLYGON((0 0,1.2 6.3,0 9))"]
            .map(|text| Shape::parse(text.as_bytes(), false).expect("a valid polygon"));
        assert!(inner.has_relation(Relation::Within, &outer));
    }

    #[test]
    fn thin_polygon_is_within_itself() {
        let shape =
            Shape::parse(b"POLYGON((0.02 0.03,0.01 0.02,0 0.01))", true).expect("a polygon");
        assert!(shape.has_relation(Relation::Within, &shape));
    }

    #[test]
    fn tiny_coordinates_are_zero() {
        assert_eq!(parse_vertex(b"1e-101 1"), Some(Coord { x: 0.0, y: 1.0 }));
    }
}
