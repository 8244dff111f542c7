//! A merging t-digest (Dunning and Ertl, 2019), which estimates quantiles.
//!
//! The RDB format has no place for a buffer of unmerged observations. Every write therefore ends
//! with a merge, so that the serialized state is the whole state and reads change nothing.
//!
//! # Invariants
//! - The centroids are sorted by mean. Their means are finite and their weights positive.
//! - `weight` is the sum of the weights, and at most [`WEIGHT_MAX`].
//! - There are at most `capacity` centroids, which is all that Redis can load.

use std::f64::consts::TAU;
use std::sync::Arc;

use tsubame_storage::keyspace::NotifyClass;
use tsubame_storage::keyspace::value::{
    CorruptValue, Defrag, ItemReader, TypeDescriptor, allocation_bytes,
};

use crate::value::require;
use crate::{Part, Sketch, Stored};

pub static TYPE: TypeDescriptor = TypeDescriptor::extension(
    "TDIS-TYPE",
    TDigest::VERSION,
    NotifyClass::NONE,
    Stored::<TDigest>::load,
);

/// The maximum number of observations. Up to here, a double represents every integer.
const WEIGHT_MAX: u64 = (1 << 53) - 1;

/// The number of observations would exceed 2⁵³ - 1. The digest is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Overflow;

#[derive(Debug, Clone, Copy)]
struct Centroid {
    mean: f64,
    weight: f64,
}

#[derive(Debug, Clone)]
pub struct TDigest {
    compression: u32,
    centroids: Arc<Vec<Centroid>>,
    weight: u64,
    /// `f64::MAX` and `f64::MIN` in an empty digest.
    min: f64,
    max: f64,
    merges: u64,
}

impl TDigest {
    /// `compression` must be positive.
    pub fn new(compression: u32) -> Self {
        let centroids = Arc::default();
        Self { compression, centroids, weight: 0, min: f64::MAX, max: f64::MIN, merges: 0 }
    }

    pub fn compression(&self) -> u32 {
        self.compression
    }

    /// Returns the number of centroids for which Redis reserves memory.
    pub fn capacity(&self) -> usize {
        self.compression as usize * 6 + 10
    }

    pub fn centroid_count(&self) -> usize {
        self.centroids.len()
    }

    pub fn observations(&self) -> u64 {
        self.weight
    }

    pub fn merges(&self) -> u64 {
        self.merges
    }

    /// Returns NaN if the digest is empty, as do all estimates.
    pub fn min(&self) -> f64 {
        if self.weight == 0 { f64::NAN } else { self.min }
    }

    pub fn max(&self) -> f64 {
        if self.weight == 0 { f64::NAN } else { self.max }
    }

    /// Adds observations, which must be finite.
    pub fn add(&mut self, values: &[f64]) -> Result<(), Overflow> {
        self.check_room(values.len() as u64)?;
        self.absorb(values.iter().map(|&mean| Centroid { mean, weight: 1.0 }));
        Ok(())
    }

    /// Adds the observations of other digests.
    pub fn add_digests(&mut self, sources: &[Self]) -> Result<(), Overflow> {
        self.check_room(sources.iter().fold(0, |sum, it| it.weight.saturating_add(sum)))?;
        self.absorb(sources.iter().flat_map(|source| source.centroids.iter().copied()));
        for source in sources {
            self.extend_range(source.min, source.max);
        }
        Ok(())
    }

    /// Returns the temporary memory that adding `centroids` centroids takes.
    pub fn buffer_bytes(&self, centroids: usize) -> u64 {
        let len = self.centroids.len().saturating_add(centroids).min(self.capacity());
        (len * size_of::<Centroid>()) as u64
    }

    fn check_room(&self, weight: u64) -> Result<(), Overflow> {
        if weight <= WEIGHT_MAX - self.weight { Ok(()) } else { Err(Overflow) }
    }

    /// Unlike `f64::min`, the comparisons choose between 0 and -0 in the same way on every CPU.
    fn extend_range(&mut self, min: f64, max: f64) {
        self.min = if min < self.min { min } else { self.min };
        self.max = if max > self.max { max } else { self.max };
    }

    fn absorb(&mut self, new: impl Iterator<Item = Centroid>) {
        let mut centroids = std::mem::take(Arc::make_mut(&mut self.centroids));
        for centroid in new {
            if centroids.len() >= self.capacity() - 1 {
                self.merge(&mut centroids);
            }
            self.extend_range(centroid.mean, centroid.mean);
            self.weight += centroid.weight as u64;
            centroids.push(centroid);
        }
        self.merge(&mut centroids);
        centroids.shrink_to(centroids.len() * 2);
        *Arc::make_mut(&mut self.centroids) = centroids;
    }

    fn merge(&mut self, centroids: &mut Vec<Centroid>) {
        if centroids.len() < 2 {
            return;
        }
        self.merges = self.merges.saturating_add(1);
        centroids.sort_by(|a, b| a.mean.total_cmp(&b.mean));
        let total = self.weight as f64;
        let mut scale = f64::from(self.compression) / (TAU * total * libm::log(total));
        Self::combine_neighbors(centroids, total, scale);
        // A very low compression and a very high weight can leave too many centroids.
        while centroids.len() >= self.capacity() - 1 {
            scale /= 2.0;
            Self::combine_neighbors(centroids, total, scale);
        }
    }

    /// Combines centroids as far as the size limit at their quantile allows. The limit is
    /// q(1 - q) / `scale`, so the extremes remain single observations.
    fn combine_neighbors(centroids: &mut Vec<Centroid>, total: f64, scale: f64) {
        let mut weight_before = 0.0;
        centroids.dedup_by(|next, current| {
            let weight = current.weight + next.weight;
            let has_room_at = |q: f64| weight * scale <= q * (1.0 - q);
            if !has_room_at(weight_before / total) || !has_room_at((weight_before + weight) / total)
            {
                weight_before += current.weight;
                return false;
            }
            let mean = current.mean + (next.mean - current.mean) * next.weight / weight;
            current.mean = match mean.is_finite() && mean <= next.mean {
                true => mean,
                false => interpolate(current.mean, next.mean, next.weight, current.weight),
            };
            current.weight = weight;
            true
        });
    }

    /// Estimates the value below which a fraction `q` of the observations lie.
    pub fn quantile(&self, q: f64) -> f64 {
        self.value_at(q * self.weight as f64)
    }

    /// Estimates the value that has `rank` observations below it.
    pub fn value_at(&self, rank: f64) -> f64 {
        let (Some(first), Some(last)) = (self.centroids.first(), self.centroids.last()) else {
            return f64::NAN;
        };
        let total = self.weight as f64;
        if rank < 1.0 {
            return self.min;
        }
        if rank > total - 1.0 {
            return self.max;
        }
        // Half of the weight of a centroid lies on each side of its mean.
        let mut center = first.weight / 2.0;
        if rank < center {
            return interpolate(self.min, first.mean, rank - 1.0, center - rank);
        }
        for (left, right) in self.neighbors() {
            let next_center = center + (left.weight + right.weight) / 2.0;
            if rank < next_center {
                let from_left = rank - center - left.exact_half();
                let to_right = next_center - rank - right.exact_half();
                return match (from_left < 0.0, to_right <= 0.0) {
                    (true, _) => left.mean,
                    (_, true) => right.mean,
                    _ => interpolate(left.mean, right.mean, from_left, to_right),
                };
            }
            center = next_center;
        }
        interpolate(last.mean, self.max, rank - center, total - 1.0 - rank)
    }

    /// Estimates the number of observations below `value`, plus half of those equal to it.
    pub fn weight_below(&self, value: f64) -> f64 {
        let (Some(first), Some(last)) = (self.centroids.first(), self.centroids.last()) else {
            return f64::NAN;
        };
        let total = self.weight as f64;
        if value < self.min {
            return 0.0;
        }
        if value > self.max {
            return total;
        }
        // The weight between an extreme and `value`, which lies before the outermost centroid.
        let tail = |extreme: f64, centroid: &Centroid| match value == extreme {
            true => 0.5,
            false => 1.0 + fraction(extreme, centroid.mean, value) * (centroid.weight / 2.0 - 1.0),
        };
        if value < first.mean {
            return tail(self.min, first);
        }
        if value > last.mean {
            return total - tail(self.max, last);
        }
        let (below, rest) =
            self.centroids.split_at(self.centroids.partition_point(|it| it.mean < value));
        let weight: f64 = below.iter().map(|it| it.weight).sum();
        let equal: f64 = rest.iter().take_while(|it| it.mean == value).map(|it| it.weight).sum();
        match (below.last(), rest.first()) {
            (Some(left), Some(right)) if equal == 0.0 => {
                let spread = |centroid: &Centroid| centroid.weight / 2.0 - centroid.exact_half();
                let between = spread(left) + spread(right);
                weight - spread(left) + between * fraction(left.mean, right.mean, value)
            }
            _ => weight + equal / 2.0,
        }
    }

    /// Estimates the mean of the observations between two quantiles.
    pub fn trimmed_mean(&self, low: f64, high: f64) -> f64 {
        let total = self.weight as f64;
        let (from, to) = ((low * total).floor(), (high * total).ceil());
        let sum = |divisor: f64| {
            let (mut start, mut sum) = (0.0, 0.0);
            for Centroid { mean, weight } in self.centroids.iter() {
                let overlap = (to.min(start + weight) - from.max(start)).max(0.0);
                (start, sum) = (start + weight, sum + mean * (overlap / divisor));
            }
            sum
        };
        // Dividing first is less exact, but cannot overflow.
        Some(sum(1.0) / (to - from))
            .filter(|mean| mean.is_finite())
            .unwrap_or_else(|| if to > from { sum(to - from) } else { self.value_at(from) })
    }

    fn neighbors(&self) -> impl Iterator<Item = (&Centroid, &Centroid)> {
        self.centroids.iter().zip(self.centroids.iter().skip(1))
    }
}

impl Centroid {
    /// Returns the weight on each side that lies exactly at the mean. That is known only for a
    /// single observation.
    fn exact_half(&self) -> f64 {
        if self.weight == 1.0 { 0.5 } else { 0.0 }
    }
}

/// Returns the point between `low` and `high` whose distances from them are in the given ratio.
fn interpolate(low: f64, high: f64, from_low: f64, to_high: f64) -> f64 {
    let distance = from_low + to_high;
    let mut value = (low * to_high + high * from_low) / distance;
    if !value.is_finite() {
        value = low * (to_high / distance) + high * (from_low / distance);
    }
    match value {
        _ if value >= high => high,
        _ if value > low => value,
        _ => low,
    }
}

/// Returns the position of `value` on the way from `start` (0) to `end` (1).
fn fraction(start: f64, end: f64, value: f64) -> f64 {
    match (end - start).is_finite() {
        true => (value - start) / (end - start),
        false => (value / 2.0 - start / 2.0) / (end / 2.0 - start / 2.0),
    }
}

impl Sketch for TDigest {
    const VERSION: u16 = 0;

    fn descriptor() -> &'static TypeDescriptor {
        &TYPE
    }

    fn heap_bytes(&self) -> usize {
        2 * size_of::<usize>()
            + size_of::<Vec<Centroid>>()
            + allocation_bytes(self.centroids.capacity() * size_of::<Centroid>())
    }

    fn into_parts(self) -> impl Iterator<Item = Part> + Send + Sync {
        let len = self.centroids.len();
        let header = [
            Part::Double(self.compression.into()),
            Part::Double(self.min),
            Part::Double(self.max),
            Part::Unsigned(self.capacity() as u64),
            Part::Unsigned(len as u64),
            Part::Unsigned(0),
            Part::Unsigned(self.merges),
            Part::Double(self.weight as f64),
            Part::Double(0.0),
        ];
        let (means, weights) = (self.centroids.clone(), self.centroids);
        (header.into_iter())
            .chain((0..len).map(move |index| Part::Double(means[index].mean)))
            .chain((0..len).map(move |index| Part::Double(weights[index].weight)))
    }

    fn decode(input: &mut dyn ItemReader) -> Result<Self, CorruptValue> {
        const INVALID: &str = "a t-digest has invalid parameters or centroids";
        let is_count = |it: f64, max: u64| (1.0..=max as f64).contains(&it) && it.fract() == 0.0;
        let (compression, min, max) = (input.double()?, input.double()?, input.double()?);
        require(is_count(compression, u32::MAX.into()), INVALID)?;
        let mut digest = Self::new(compression as u32);
        let (_capacity, len, unmerged) = (input.unsigned()?, input.unsigned()?, input.unsigned()?);
        digest.merges = input.unsigned()?;
        let (_merged_weight, _unmerged_weight) = (input.double()?, input.double()?);
        require(len <= digest.capacity() as u64, INVALID)?;
        let mut centroids = Vec::with_capacity(input.capacity_for(len));
        let mut mean = min;
        for _ in 0..len {
            // Means overflow in Redis if observations are near the limits of a double.
            mean = match input.double()? {
                f64::INFINITY => max,
                f64::NEG_INFINITY => min,
                next if next.is_nan() => mean,
                next => next,
            };
            centroids.push(Centroid { mean, weight: 1.0 });
        }
        for centroid in &mut centroids {
            centroid.weight = input.double()?;
        }
        // Redis omits the centroid of a digest with one observation.
        if (len, unmerged) == (0, 1) {
            centroids.push(Centroid { mean: min, weight: 1.0 });
        }
        if !centroids.is_empty() {
            require(min.is_finite() && max.is_finite(), INVALID)?;
            digest.extend_range(min, max);
        }
        for &Centroid { mean, weight } in &centroids {
            require(is_count(weight, WEIGHT_MAX - digest.weight), INVALID)?;
            digest.weight += weight as u64;
            digest.extend_range(mean, mean);
        }
        // Rounding can leave means of Redis out of order. Equal ones must keep their order.
        centroids.sort_by(|a, b| (a.mean + 0.0).total_cmp(&(b.mean + 0.0)));
        Ok(Self { centroids: Arc::new(centroids), ..digest })
    }

    fn unshare(&mut self) {
        Arc::make_mut(&mut self.centroids);
    }

    fn defragment(&mut self, defrag: &mut Defrag) {
        defrag.arc(&mut self.centroids);
        if let Some(centroids) = Arc::get_mut(&mut self.centroids) {
            defrag.vec(centroids);
        }
    }
}
