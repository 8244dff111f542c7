//! Selects the pieces that many samples have.
//!
//! A piece starts as a gram that recurs, its *anchor*, with some of its occurrences in different
//! samples. It then grows in both directions by the byte that most of them have there, while enough
//! of them agree. No single sample therefore decides a byte of it.

use std::cmp::Reverse;
use std::ops::Range;

use super::{
    GRAM_BYTES, GramFilter, LENGTH_BYTES, START, SampleSlice, VALUES_MIN, gram_at, grams, hash,
    place,
};

/// About the most occurrences of an anchor that are compared.
const OCCURRENCES: usize = 3 * VALUES_MIN;

/// The most occurrences of all anchors. In shorter samples, every recurring gram is an anchor.
const ALL_OCCURRENCES_MAX: usize = 256 << 10;

/// The grams of this many bytes of samples share a counter.
const BYTES_PER_COUNTER: usize = 4;

/// The best pieces are chosen from this many times as many bytes as fit.
const CANDIDATES_FACTOR: usize = 4;

/// Returns the shared text for `samples`, of at most `bytes_max` unless that has no room for a
/// piece. The result depends on nothing else.
pub fn select(samples: SampleSlice<'_>, bytes_max: usize) -> Vec<u8> {
    let (bytes, counts) = (samples.bytes, GramCounts::new(samples));
    let (anchors, ranges) = (find_anchors(samples, &counts), Vec::from_iter(samples.ranges()));
    let count_of = |group: &[Anchor]| counts.get(gram_at(bytes, group[0].1 as usize));
    let groups = anchors.chunk_by(|a, b| a.0 == b.0).filter(|group| group.len() >= VALUES_MIN);
    let mut groups = Vec::from_iter(groups);
    groups.sort_by_cached_key(|group| Reverse(count_of(group)));

    let mut covered = GramFilter::with_bits(4 * bytes.len());
    let (mut candidates, mut candidate_bytes) = (Vec::new(), 0);
    for group in groups {
        if candidate_bytes >= CANDIDATES_FACTOR * bytes_max {
            break;
        } else if !covered.contains(gram_at(bytes, group[0].1 as usize))
            && let Some(piece) = grow(bytes, occurrences(bytes, &ranges, group))
        {
            let (piece, mut uses) = (&bytes[piece], 0);
            for gram in grams(piece) {
                uses += if covered.contains(gram) { 0 } else { counts.get(gram) };
                covered.insert(gram);
            }
            candidates.push((uses / (piece.len() + LENGTH_BYTES), piece));
            candidate_bytes += piece.len();
        }
    }
    join_best(candidates, bytes_max)
}

/// Returns about the memory that [`select`] needs for samples of this total length.
pub fn working_bytes(text_bytes: usize) -> usize {
    text_bytes + text_bytes.min(ALL_OCCURRENCES_MAX) * size_of::<Anchor>()
}

/// The hash of a gram, and its position in the samples.
type Anchor = (u32, u32);

/// An upper bound for the occurrences of each gram.
struct GramCounts(Vec<u16>);

/// A position in the samples, and the bounds of its sample.
struct Occurrence {
    at: usize,
    sample: Range<usize>,
}

impl GramCounts {
    fn new(samples: SampleSlice<'_>) -> Self {
        let mut counts = vec![0u16; 1 + samples.bytes.len() / BYTES_PER_COUNTER];
        for text in samples.texts() {
            for gram in grams(text) {
                let at = place(hash(gram), counts.len());
                counts[at] = counts[at].saturating_add(1);
            }
        }
        Self(counts)
    }

    #[inline]
    fn get(&self, gram: u64) -> usize {
        self.0[place(hash(gram), self.0.len())].into()
    }
}

/// Returns occurrences of recurring grams, sorted. A gram is chosen with a probability that is
/// proportional to its count, so every frequent one is, and a rare text is found if it is long.
fn find_anchors(samples: SampleSlice<'_>, counts: &GramCounts) -> Vec<Anchor> {
    let len = samples.bytes.len();
    let mut anchors = Vec::with_capacity(len.min(ALL_OCCURRENCES_MAX));
    let certain_count =
        if len > ALL_OCCURRENCES_MAX { OCCURRENCES * len / ALL_OCCURRENCES_MAX } else { 1 };
    for range in samples.ranges() {
        for (at, gram) in (range.start..).zip(grams(&samples.bytes[range])) {
            let count = counts.get(gram);
            if count >= VALUES_MIN
                && place(hash(gram).rotate_left(16), certain_count) < count
                && place(hash(scramble(at)), count) < OCCURRENCES
                && anchors.len() < ALL_OCCURRENCES_MAX
            {
                anchors.push((hash(gram), at as u32));
            }
        }
    }
    anchors.sort_unstable();
    anchors
}

/// Samples of equal length would otherwise give positions whose hashes are correlated.
#[inline]
fn scramble(at: usize) -> u64 {
    let product = (at as u64).wrapping_mul(0xD6E8_FEB8_6659_FD93);
    product ^ product >> 32
}

/// Returns the occurrences of the first gram of `group`, at most one for each sample.
fn occurrences(bytes: &[u8], samples: &[Range<usize>], group: &[Anchor]) -> Vec<Occurrence> {
    let (gram, mut found) = (gram_at(bytes, group[0].1 as usize), Vec::<Occurrence>::new());
    for at in group.iter().map(|it| it.1 as usize).filter(|at| gram_at(bytes, *at) == gram) {
        if found.last().is_none_or(|last| last.sample.end <= at) && found.len() < 2 * OCCURRENCES {
            let sample = samples[samples.partition_point(|it| it.end <= at)].clone();
            found.push(Occurrence { at, sample });
        }
    }
    found
}

/// Returns the position of a piece that contains the anchor, or `None` if too few samples have that.
fn grow(bytes: &[u8], mut found: Vec<Occurrence>) -> Option<Range<usize>> {
    (found.len() >= VALUES_MIN).then_some(())?;
    let (mut before, mut after) = (0, GRAM_BYTES);
    // Text that all occurrences have comes first, so that one direction cannot use up their number.
    for needed in [found.len(), VALUES_MIN] {
        let next = |it: &Occurrence, after| bytes[it.at..it.sample.end].get(after).copied();
        while keep_most_common(&mut found, needed, |it| next(it, after)) {
            after += 1;
        }
        let previous = |it: &Occurrence, before| {
            bytes[it.sample.start..it.at].iter().nth_back(before).copied()
        };
        while keep_most_common(&mut found, needed, |it| previous(it, before)) {
            before += 1;
        }
    }
    Some(found[0].at - before..found[0].at + after)
}

/// Keeps the occurrences that have the most common byte. Does nothing and returns `false` if those
/// are fewer than `needed`.
fn keep_most_common(
    found: &mut Vec<Occurrence>,
    needed: usize,
    byte_of: impl Fn(&Occurrence) -> Option<u8>,
) -> bool {
    let (mut counts, mut best) = ([0u8; 256], 0);
    for byte in found.iter().filter_map(&byte_of).map(usize::from) {
        counts[byte] += 1;
        best = if counts[byte] > counts[best] { byte } else { best };
    }
    let count = usize::from(counts[best]);
    if (needed..found.len()).contains(&count) {
        found.retain(|it| byte_of(it) == Some(best as u8));
    }
    count >= needed
}

/// Returns the shared text of the pieces with the highest scores.
fn join_best(mut candidates: Vec<(usize, &[u8])>, bytes_max: usize) -> Vec<u8> {
    candidates.sort_by_key(|(score, _)| Reverse(*score));
    let mut len = START.len();
    candidates.retain(|(_, piece)| {
        let fits = len + piece.len() + LENGTH_BYTES <= bytes_max;
        len += if fits { piece.len() + LENGTH_BYTES } else { 0 };
        fits
    });
    let mut text = Vec::with_capacity(len);
    text.extend_from_slice(&START);
    for (_, piece) in candidates.into_iter().rev() {
        text.extend_from_slice(piece);
        text.extend_from_slice(&(piece.len() as u16).to_le_bytes());
    }
    text
}
