//! A graph of shared vectors, in any format.
//!
//! The graph reads 8-bit codes, which it stores itself, and the exact vectors only where a code is
//! too coarse. Links always follow the Euclidean distance, for `Cosine` that of the unit vectors.
//! The inner product is no metric, so only a query uses it.
//!
//! ```text
//! row   = code, padded to 32 bytes | f32 scale | f32 squared norm | f32 squared error | u64 serial
//! saved = element ...
//! element = u64 digest of the vector | u32 level | layer 0 | layer 1 ...
//! layer = u32 number of links | u32 position of an element ...
//! ```

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;

use pulp::bytemuck::{cast_slice, cast_slice_mut};
use xxhash_rust::xxh3::xxh3_64;

use crate::kernels::{self, BLOCK_WORDS, Block};
use crate::pages::Pages;
use crate::{Format, Graph, Id, LEVEL_MAX, Metric, Point, SavedLinks, Space, Vector, Walk};

const PAGE_BYTES: usize = 8192;
const TRAILER_WORDS: usize = 5;

/// Codes give a squared distance only if that is this many times their squared errors.
const PRECISION: f32 = 1000.0;

/// Sums of a few distances stay finite.
const DISTANCE_MAX: f32 = f32::MAX / 8.0;

/// The ID of the vector of a query.
const TARGET: Id = Id::MAX;

/// A clone shares the memory of its original until one of them changes.
#[derive(Clone)]
pub struct VectorIndex {
    format: Format,
    m: usize,
    graph: Graph,
    codes: Pages<u32>,
    vectors: Pages<Option<Arc<Vector>>>,
}

/// A search of a [`VectorIndex`].
#[derive(Clone, Copy)]
pub struct Probe<'a> {
    pub target: &'a Vector,
    /// The number of candidates that the search keeps.
    pub ef: usize,
    /// The number of the best candidates that are returned.
    pub count: usize,
    /// The limit on the elements whose links are followed.
    pub expansions_max: usize,
    /// Receives the serial number of a vector, and returns `true` if it may be a result.
    pub accept: &'a dyn Fn(u64) -> bool,
}

impl VectorIndex {
    /// `m` is the number of links of an element in an upper layer.
    pub fn new(format: Format, m: usize) -> Self {
        let (m, width) = (m.max(4), code_words(format) + TRAILER_WORDS);
        let (codes, vectors) = (Pages::new(width, PAGE_BYTES), Pages::new(1, PAGE_BYTES / 4));
        Self { format, m, graph: Graph::new(m), codes, vectors }
    }

    pub fn len(&self) -> u32 {
        self.graph.len()
    }

    pub fn is_empty(&self) -> bool {
        self.graph.is_empty()
    }

    /// Returns about the number of distances that a search computes for each candidate.
    pub fn fanout(&self) -> usize {
        self.graph.capacity(0) / 2
    }

    /// Returns the size without the exact vectors.
    pub fn heap_bytes(&self) -> usize {
        self.graph.heap_bytes() + self.codes.heap_bytes() + self.vectors.heap_bytes()
    }

    /// Returns the serial number of the vector at a position.
    pub fn serial(&self, id: Id) -> u64 {
        let [.., low, high] = *self.codes.row(id) else { unreachable!("a row has a trailer") };
        u64::from(high) << 32 | u64::from(low)
    }

    /// Adds a vector. A larger `ef` gives better links.
    pub fn insert(&mut self, vector: Arc<Vector>, ef: usize) {
        let level = self.graph.level_for(&vector.serial().to_le_bytes());
        self.push(vector);
        let Self { format, graph, codes, vectors, .. } = self;
        graph.insert(&Codes { format: *format, codes, vectors, target: None }, level, ef);
    }

    /// Removes a vector, and moves the last one to its position.
    pub fn swap_remove(&mut self, id: Id) {
        let Self { format, graph, codes, vectors, .. } = self;
        graph.swap_remove(&Codes { format: *format, codes, vectors, target: None }, id);
        codes.swap_remove(id);
        vectors.swap_remove(id);
    }

    /// Returns exact distances and serial numbers, nearest first, or `None` if the search has
    /// reached its limit.
    pub fn search(&self, probe: Probe<'_>) -> Option<Vec<(f64, u64)>> {
        if self.is_empty() {
            return Some(Vec::new());
        }
        let (row, format) = (encode(self.format, probe.target), self.format);
        let Probe { ef, expansions_max, .. } = probe;
        let mut found = Vec::new();
        for is_exact in [false, true] {
            let target = Some((probe.target, is_exact));
            let vectors = &Codes { format, codes: &self.codes, vectors: &self.vectors, target };
            let (graph, target) = (&self.graph, Code { space: vectors, id: TARGET, row: &row });
            let walk = Walk { graph, vectors, target, ef, expansions_max, skips_equal: false };
            let accept = |id| (probe.accept)(self.serial(id));
            let (candidates, true) = walk.search(walk.descend_to(0), 0, accept) else {
                return None;
            };
            let best = &candidates[..probe.count.min(candidates.len())];
            best.iter()
                .for_each(|it| kernels::prefetch(cast_slice(vectors.exact(it.id()).bytes())));
            let mut noise = 0.0f32;
            found.clear();
            for candidate in best {
                let distance = format.distance(probe.target, vectors.exact(candidate.id()));
                noise = noise.max((to_graph_units(format, distance) - candidate.distance()).abs());
                found.push((distance, self.serial(candidate.id())));
            }
            // The codes cannot order vectors whose distances from the target hardly differ.
            let ends = candidates.first().zip(candidates.last());
            if ends.is_none_or(|(first, last)| 4.0 * noise <= last.distance() - first.distance()) {
                break;
            }
        }
        found.sort_unstable_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        Some(found)
    }

    /// Appends the saved form of the element at a position. It does not contain the vector.
    pub fn save(&self, id: Id, out: &mut Vec<u8>) {
        let vector = self.vectors.row(id)[0].as_ref().expect("an element has a vector");
        out.extend(xxh3_64(vector.bytes()).to_le_bytes());
        out.extend((self.graph.level(id) as u32).to_le_bytes());
        for layer in 0..=self.graph.level(id) {
            let links = self.graph.links(id, layer);
            out.extend((links.len() as u32).to_le_bytes());
            out.extend(links.iter().flat_map(|id| id.to_le_bytes()));
        }
    }

    /// Returns an index with the same settings, and with those of `vectors` that are in a saved
    /// graph. Also returns the other vectors.
    ///
    /// Returns `None` if the input is damaged, or if a quarter of its elements are missing.
    pub fn restore(
        &self,
        mut saved: &[u8],
        vectors: &[Arc<Vector>],
    ) -> Option<(Self, Vec<Arc<Vector>>)> {
        let (mut last_by_digest, mut previous) = (HashMap::new(), Vec::new());
        for (vector, index) in vectors.iter().zip(0u32..) {
            previous.push(last_by_digest.insert(xxh3_64(vector.bytes()), Some(index)).flatten());
        }
        // The vector and the layers of each saved element.
        let mut elements = Vec::new();
        while !saved.is_empty() {
            let digest = u64::from_le_bytes(*saved.split_off(..8)?.first_chunk()?);
            let level = read_u32(&mut saved).filter(|level| *level as usize <= LEVEL_MAX)?;
            let layers = (0..=level).map(|_| {
                let bytes = (read_u32(&mut saved)? as usize).checked_mul(4)?;
                Some(saved.split_off(..bytes)?.as_chunks::<4>().0)
            });
            let layers: Vec<_> = layers.collect::<Option<_>>()?;
            let last = last_by_digest.get_mut(&digest).filter(|last| last.is_some());
            let index = last.and_then(|last| std::mem::replace(last, previous[(*last)? as usize]));
            elements.push(index.map(|index| (index as usize, layers)));
        }
        let (mut index, mut links) = (Self::new(self.format, self.m), SavedLinks::default());
        let mut others: Vec<_> = vectors.iter().map(Some).collect();
        for (element, saved_id) in elements.iter().zip(0..) {
            let Some((vector, layers)) = element else { continue };
            index.push(others[*vector].take()?.clone());
            index.graph.push(layers.len() - 1);
            links.start_element(saved_id);
            for layer in layers {
                let kept = layer.iter().map(|bytes| u32::from_le_bytes(*bytes));
                let kept = kept.filter(|id| elements.get(*id as usize).is_none_or(Option::is_some));
                let Ok(()) = links.add_layer(kept.map(|id| Ok::<_, Infallible>(id.into())));
            }
        }
        if index.is_empty() || 4 * (index.len() as usize) < 3 * elements.len() {
            return None;
        }
        links.apply(&mut index.graph).ok()?;
        Some((index, others.into_iter().flatten().cloned().collect()))
    }

    fn push(&mut self, vector: Arc<Vector>) {
        self.codes.push().copy_from_slice(&encode(self.format, &vector));
        self.vectors.push()[0] = Some(vector);
    }
}

impl std::fmt::Debug for VectorIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "VectorIndex({} vectors, {:?})", self.len(), self.format)
    }
}

fn read_u32(bytes: &mut &[u8]) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.split_off(..4)?.first_chunk()?))
}

fn code_words(format: Format) -> usize {
    format.dimensions.next_multiple_of(size_of::<Block>()) / size_of::<u32>()
}

fn encode(format: Format, vector: &Vector) -> Vec<u32> {
    let (elements, mut row) = (format.elements(vector), vec![0; code_words(format)]);
    let divisor = if format.metric == Metric::Cosine { vector.norm() } else { 1.0 };
    let step = elements.iter().fold(f64::MIN_POSITIVE, |max, it| max.max(it.abs())) / 127.0;
    let (mut squares, mut error) = (0.0, 0.0);
    for (to, element) in cast_slice_mut::<u32, i8>(&mut row).iter_mut().zip(&elements) {
        let exact = element / step;
        *to = ((exact + 0.5f64.copysign(exact)) as i8).max(-i8::MAX);
        squares += f64::from(*to).powi(2);
        error += (exact - f64::from(*to)).powi(2);
    }
    // The second term stands for the rounding of the arithmetic. A zero vector has no direction, so
    // its numbers become NaN, and only its exact distances are used.
    let (scale, error) = (step / divisor, error + squares * 1e-7);
    let numbers = [scale, squares * scale * scale, error * scale * scale];
    row.extend(numbers.map(|it| (it as f32).to_bits()));
    row.extend([vector.serial() as u32, (vector.serial() >> 32) as u32]);
    row
}

/// Converts an exact distance to the unit of [`Code::distance`].
fn to_graph_units(format: Format, distance: f64) -> f32 {
    let distance = if format.metric == Metric::Cosine { 2.0 * distance } else { distance } as f32;
    if distance.is_nan() { DISTANCE_MAX } else { distance.clamp(-DISTANCE_MAX, DISTANCE_MAX) }
}

struct Codes<'a> {
    format: Format,
    codes: &'a Pages<u32>,
    vectors: &'a Pages<Option<Arc<Vector>>>,
    /// The vector of a query, and whether all its distances are exact.
    target: Option<(&'a Vector, bool)>,
}

#[derive(Clone, Copy)]
struct Code<'a> {
    space: &'a Codes<'a>,
    id: Id,
    row: &'a [u32],
}

impl<'a> Codes<'a> {
    fn exact(&self, id: Id) -> &'a Vector {
        match self.target {
            Some((target, _)) if id == TARGET => target,
            _ => self.vectors.row(id)[0].as_ref().expect("an element has a vector"),
        }
    }
}

impl<'a> Space for &'a Codes<'a> {
    type Point = Code<'a>;

    #[inline]
    fn point(self, id: Id) -> Code<'a> {
        Code { space: self, id, row: self.codes.row(id) }
    }
}

impl<'a> Code<'a> {
    /// Returns the code, its scale, its squared norm and its squared error.
    #[inline]
    fn parts(self) -> (&'a [Block], f32, f32, f32) {
        let (code, [scale, squares, error, ..]) =
            self.row.split_last_chunk::<TRAILER_WORDS>().expect("a row has a trailer");
        let [scale, squares, error] = [*scale, *squares, *error].map(f32::from_bits);
        (code.as_chunks::<BLOCK_WORDS>().0, scale, squares, error)
    }

    #[inline(never)]
    fn exact_distance(self, other: Self) -> f32 {
        let mut format = self.space.format;
        if format.metric == Metric::InnerProduct && self.id != TARGET {
            format.metric = Metric::L2;
        }
        to_graph_units(
            format,
            format.distance(self.space.exact(self.id), self.space.exact(other.id)),
        )
    }
}

impl Point for Code<'_> {
    /// Returns the squared Euclidean distance, except from the target of an inner product.
    #[inline]
    fn distance(self, other: Self) -> f32 {
        let target = self.space.target.filter(|_| self.id == TARGET);
        if target.is_some_and(|(_, is_exact)| is_exact) {
            return self.exact_distance(other);
        }
        let (a, a_scale, a_squares, a_error) = self.parts();
        let (b, b_scale, b_squares, b_error) = other.parts();
        let product = kernels::dot_i8(a, b) as f32 * (a_scale * b_scale);
        let squared = a_squares + b_squares - 2.0 * product;
        match (squared > PRECISION * (a_error + b_error) && squared < DISTANCE_MAX, target) {
            (false, _) => self.exact_distance(other),
            (true, Some(_)) if self.space.format.metric == Metric::InnerProduct => 1.0 - product,
            (true, _) => squared,
        }
    }

    fn is_equivalent(self, other: Self) -> bool {
        // With `Cosine`, the distance between equal vectors can be above 0.
        self.parts().0 == other.parts().0
            && (self.space.exact(self.id).bytes() == self.space.exact(other.id).bytes()
                || self.exact_distance(other) <= 0.0)
    }

    #[inline]
    fn prefetch(self) {
        kernels::prefetch(self.row);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;
    use crate::ElementType::{self, *};

    const COUNT: usize = 1500;
    const ELEMENT_TYPES: [ElementType; 6] = [Float32, Float64, Float16, BFloat16, Int8, UInt8];
    const METRICS: [Metric; 3] = [Metric::L2, Metric::InnerProduct, Metric::Cosine];

    /// Returns vectors whose elements are at most `spread` above `offset`.
    fn vectors(format: Format, (offset, spread): (f64, f64), count: usize) -> Vec<Arc<Vector>> {
        let mut rng = StdRng::seed_from_u64(count as u64);
        let is_integer = matches!(format.element_type, Int8 | UInt8);
        let mut vector = |_| {
            let mut blob = Vec::new();
            for _ in 0..format.dimensions {
                let number = offset + spread * rng.random::<f64>();
                format
                    .element_type
                    .encode(if is_integer { number.round() } else { number }, &mut blob);
            }
            format.vector(&blob).expect("the elements are finite").into()
        };
        (0..count).map(&mut vector).collect()
    }

    fn build(format: Format, vectors: &[Arc<Vector>]) -> VectorIndex {
        let mut index = VectorIndex::new(format, 8);
        vectors.iter().for_each(|vector| index.insert(vector.clone(), 40));
        index
    }

    /// Returns the share of the ten nearest of `all` that the index finds.
    fn recall(index: &VectorIndex, all: &[Arc<Vector>], targets: &[Arc<Vector>]) -> f64 {
        let hits = targets.iter().map(|target| {
            let mut exact = Vec::from_iter(all.iter().map(|it| index.format.distance(target, it)));
            exact.sort_by(f64::total_cmp);
            let probe =
                Probe { target, ef: 80, count: 28, expansions_max: 1000, accept: &|_| true };
            let found = index.search(probe).expect("the search is short");
            found.iter().take(10).filter(|it| it.0 <= exact[9]).count()
        });
        hits.sum::<usize>() as f64 / (10 * targets.len()) as f64
    }

    fn format(element_type: ElementType, dimensions: usize, metric: Metric) -> Format {
        Format { element_type, dimensions, metric }
    }

    /// Returns a random, equal, nearly equal, parallel, zero, tiny or huge vector. `earlier` holds
    /// the elements of the results so far.
    fn awkward_vector(
        format: Format,
        earlier: &mut Vec<Vec<f64>>,
        rng: &mut StdRng,
    ) -> Arc<Vector> {
        let (tiny, huge) = match format.element_type {
            Float64 => (1e-170, 1e150),
            Float32 | BFloat16 => (1e-30, 1e36),
            Float16 => (1e-7, 500.0),
            Int8 | UInt8 => (0.02, 100.0),
        };
        let mut elements = match earlier.len() {
            len if len > 0 && rng.random() => earlier[rng.random_range(0..len.min(8))].clone(),
            _ => Vec::from_iter((0..format.dimensions).map(|_| rng.random_range(-50.0..50.0))),
        };
        earlier.push(elements.clone());
        elements[0] += [0.0, 0.0, 0.0, 1e-12, 1e-5, 1.0][rng.random_range(0..6)];
        let factor = [0.0, tiny, huge, 0.3].get(rng.random_range(0..12)).copied().unwrap_or(1.0);
        let mut blob = Vec::new();
        for number in elements.iter().map(|it| it * factor) {
            let number = match format.element_type {
                Int8 => (number as i8).into(),
                UInt8 => (number.abs() as u8).into(),
                _ => number,
            };
            format.element_type.encode(number, &mut blob);
        }
        format.vector(&blob).expect("the elements are finite").into()
    }

    fn all_formats(dimensions: usize) -> impl Iterator<Item = Format> {
        ELEMENT_TYPES.into_iter().flat_map(move |it| METRICS.map(|by| format(it, dimensions, by)))
    }

    fn contents(index: &VectorIndex) -> Vec<Arc<Vector>> {
        Vec::from_iter((0..index.len()).flat_map(|id| index.vectors.row(id)[0].clone()))
    }

    fn save(index: &VectorIndex) -> Vec<u8> {
        let mut saved = Vec::new();
        (0..index.len()).for_each(|id| index.save(id, &mut saved));
        saved
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4))]

        #[test]
        fn invariants_hold_through_insertions_replacements_and_removals(
            seed: u64,
            dimensions in prop::sample::select(&[1usize, 2, 7, 40][..]),
            m in 4..7usize,
        ) {
            for format in all_formats(dimensions) {
                let (rng, earlier) = (&mut StdRng::seed_from_u64(seed), &mut Vec::new());
                let mut index = VectorIndex::new(format, m);
                // The graph grows, has its vectors replaced, and shrinks until it is empty.
                for (removals, insertions) in [(0.2, 1.0), (1.0, 1.0), (1.0, 0.1)] {
                    for _ in 0..120 {
                        if !index.is_empty() && rng.random_bool(removals) {
                            index.swap_remove(rng.random_range(0..index.len()));
                            index.graph.assert_invariants();
                        }
                        if rng.random_bool(insertions) {
                            index.insert(awkward_vector(format, earlier, rng), 10);
                            index.graph.assert_invariants();
                        }
                    }
                    if let Some((restored, _)) = index.restore(&save(&index), &contents(&index)) {
                        prop_assert_eq!(restored.len(), index.len());
                        restored.graph.assert_invariants();
                    }
                    let (target, count) = (&*awkward_vector(format, earlier, rng), 1000);
                    let (ef, expansions_max) = (count, count);
                    let all = Probe { target, ef, count, expansions_max, accept: &|_| true };
                    let found = index.search(all).map(|it| it.len());
                    prop_assert_eq!(found, Some(index.len() as usize));
                }
            }
        }
    }

    #[test]
    fn every_element_type_and_metric_has_a_high_recall_also_after_removals() {
        for format in all_formats(12) {
            let range = (if format.element_type == UInt8 { 0.0 } else { -50.0 }, 100.0);
            let (mut index, rng) =
                (build(format, &vectors(format, range, COUNT)), &mut StdRng::seed_from_u64(1));
            for len in [COUNT, COUNT / 2, COUNT / 5] {
                while index.len() as usize > len {
                    index.swap_remove(rng.random_range(0..index.len()));
                }
                index.graph.assert_invariants();
                let recall = recall(&index, &contents(&index), &vectors(format, range, 20));
                assert!(recall > 0.95, "{format:?}, {len} vectors: {recall}");
            }
        }
    }

    /// Rounding puts some of these vectors at a distance from themselves.
    #[test]
    fn copies_do_not_hide_the_others_with_cosine() {
        // Each graph has other levels. One in four fell apart when copies replaced ring links.
        (0..16).for_each(|_| check_graph_with_copies());
    }

    fn check_graph_with_copies() {
        let (format, range) = (format(Float32, 12, Metric::Cosine), (-1.0, 2.0));
        let mut all = vectors(format, range, COUNT);
        let inexact = all.iter().filter(|it| format.distance(it, it) > 0.0).take(5);
        let inexact = Vec::from_iter(inexact.cloned());
        assert_eq!(inexact.len(), 5);
        let copy = |at: usize| format.vector(inexact[at % 5].bytes()).expect("it is finite").into();
        all.splice(0..0, (0..1000).map(copy));
        let index = build(format, &all);
        let copies_with_links = (5..1000).filter(|id| index.graph.links(*id, 0).len() > 2).count();
        assert!(copies_with_links < 100, "{copies_with_links}");
        let recall = recall(&index, &all, &vectors(format, range, 50));
        assert!(recall > 0.95, "{recall}");
    }

    #[test]
    fn vectors_that_their_codes_cannot_tell_apart_are_compared_exactly() {
        let dense = (1000.0, 1.0);
        for (dimensions, targets) in [(1, dense), (2, dense), (8, dense), (8, (0.0, 1.0))] {
            let format = format(Float64, dimensions, Metric::L2);
            let all = vectors(format, dense, COUNT);
            let recall = recall(&build(format, &all), &all, &vectors(format, targets, 20));
            assert!(recall > 0.95, "{format:?}, {targets:?}: {recall}");
        }
    }

    #[test]
    fn zero_and_huge_vectors_do_not_hide_the_others() {
        // Each graph has other levels.
        for metric in [Metric::L2; 8].into_iter().chain([Metric::Cosine]) {
            let format = format(Float32, 8, metric);
            let ranges = [((0.0, 0.0), 50), ((1e37, 1e37), 50), ((-1.0, 2.0), COUNT)];
            let all = ranges.map(|(range, count)| vectors(format, range, count)).concat();
            let recall = recall(&build(format, &all), &all, &vectors(format, (-1.0, 1.0), 20));
            assert!(recall > 0.95, "{metric:?}: {recall}");
        }
    }

    #[test]
    fn saved_graph_is_a_hint_for_the_vectors_that_still_exist() {
        let (format, range) = (format(Float32, 8, Metric::L2), (-1.0, 2.0));
        let (all, new) = (vectors(format, range, COUNT), vectors(format, range, 7));
        let index = build(format, &all);
        let saved = save(&index);
        let (restored, others) =
            index.restore(&saved, &[&all[200..], &new].concat()).expect("most vectors exist");
        assert_eq!((restored.len() as usize, others.len()), (COUNT - 200, new.len()));
        assert!(recall(&restored, &all[200..], &vectors(format, range, 20)) > 0.95);

        assert!(index.restore(&saved, &all[COUNT / 2..]).is_none());
        assert!(index.restore(&saved[..saved.len() - 1], &all).is_none());
        for at in (0..400).step_by(3) {
            let mut damaged = saved.clone();
            damaged[at] ^= 0x11;
            if let Some((restored, others)) = index.restore(&damaged, &all) {
                assert_eq!(restored.len() as usize + others.len(), COUNT);
                restored.graph.assert_invariants();
            }
        }
    }

    #[test]
    fn saved_self_link_duplicate_link_or_one_way_link_is_dropped() {
        let format = format(Float32, 8, Metric::Cosine);
        let all = vectors(format, (-1.0, 2.0), 200);
        let index = build(format, &all);
        let links = index.graph.links(0, 0);
        let stranger = (1..).find(|id| !links.contains(id)).expect("an element has few links");
        for target in [0, links[0], stranger] {
            for position in 1..links.len() {
                let mut saved = save(&index);
                saved[16 + 4 * position..][..4].copy_from_slice(&target.to_le_bytes());
                let (mut restored, _) = index.restore(&saved, &all).expect("the vectors exist");
                assert_eq!(restored.len(), 200);
                while !restored.is_empty() {
                    restored.graph.assert_invariants();
                    restored.swap_remove(0);
                }
            }
        }
    }
}
