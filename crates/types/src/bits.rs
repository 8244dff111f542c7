//! Counts, searches and combines the bits of strings. Bit 0 is the most significant bit of the
//! first byte.
//!
//! The loops process whole blocks without early exits, so that the compiler can vectorize them.
#![cfg_attr(
    target_arch = "x86_64",
    expect(unsafe_code, reason = "calls AVX2 code after runtime detection")
)]

use std::ops::Range;

/// Returns the number of set bits in a range, which must lie within `bytes`.
pub fn count(bytes: &[u8], bits: Range<u64>) -> u64 {
    if bits.is_empty() {
        return 0;
    }
    let covered = &bytes[covering_bytes(&bits)];
    let trailing = covered[covered.len() - 1] & !end_mask(bits.end);
    popcount(covered)
        - u64::from((covered[0] & !start_mask(bits.start)).count_ones() + trailing.count_ones())
}

/// Returns the position of the first bit in a range that equals `target_bit`. The range must lie
/// within `bytes`.
pub fn find(bytes: &[u8], bits: Range<u64>, target_bit: bool) -> Option<u64> {
    if bits.is_empty() {
        return None;
    }
    let covered = &bytes[covering_bytes(&bits)];
    let skipped = if target_bit { 0 } else { 0xff };
    // Ignore the bits before the range.
    let first = (covered[0] ^ skipped) & start_mask(bits.start);
    let (at, found) = if first == 0 {
        let at = 1 + find_first_not(&covered[1..], skipped)?;
        (at, covered[at] ^ skipped)
    } else {
        (0, first)
    };
    let bit = (bits.start / 8 + at as u64) * 8 + u64::from(found.leading_zeros());
    (bit < bits.end).then_some(bit)
}

/// Returns the bytes that overlap a bit range.
fn covering_bytes(bits: &Range<u64>) -> Range<usize> {
    (bits.start / 8) as usize..bits.end.div_ceil(8) as usize
}

/// Returns the mask for the first byte of a range that starts at bit `start`.
fn start_mask(start: u64) -> u8 {
    0xff >> (start % 8)
}

/// Returns the mask for the last byte of a range that ends before bit `end`.
fn end_mask(end: u64) -> u8 {
    let trailing = end.wrapping_neg() % 8;
    0xff << trailing
}

fn popcount(bytes: &[u8]) -> u64 {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("avx512vpopcntdq") {
        #[target_feature(enable = "avx512vpopcntdq")]
        fn popcount_avx512(bytes: &[u8]) -> u64 {
            popcount_generic(bytes)
        }
        // SAFETY: support for this extension was detected above.
        return unsafe { popcount_avx512(bytes) };
    } else if std::arch::is_x86_feature_detected!("avx2") {
        #[target_feature(enable = "avx2")]
        fn popcount_avx2(bytes: &[u8]) -> u64 {
            popcount_generic(bytes)
        }
        // SAFETY: AVX2 support was detected above.
        return unsafe { popcount_avx2(bytes) };
    }
    popcount_generic(bytes)
}

#[inline(always)]
fn popcount_generic(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let words = words.iter().map(|word| u64::from(u64::from_ne_bytes(*word).count_ones()));
    let rest = rest.iter().map(|byte| u64::from(byte.count_ones()));
    words.sum::<u64>() + rest.sum::<u64>()
}

/// Returns the index of the first byte that differs from `skipped`.
fn find_first_not(bytes: &[u8], skipped: u8) -> Option<usize> {
    let (blocks, _) = bytes.as_chunks::<128>();
    let is_skipped = |block: &&[u8; 128]| {
        block.iter().fold(0, |differences, byte| differences | (byte ^ skipped)) == 0
    };
    let start = blocks.iter().take_while(is_skipped).count() * 128;
    bytes[start..].iter().position(|byte| *byte != skipped).map(|at| start + at)
}

/// The operations of `BITOP`. The last four were added in Redis 8.2.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BitOp {
    And,
    Or,
    Xor,
    Not,
    /// Bits that are set in the first source and in none of the others.
    Diff,
    /// Bits that are set in at least one of the other sources, but not in the first.
    Diff1,
    /// Bits that are set in the first source and in at least one of the others.
    AndOr,
    /// Bits that are set in exactly one source.
    One,
}

/// Applies `operation` to the sources. The result is as long as the longest source, and shorter
/// ones are padded with zeros.
pub fn combine(operation: BitOp, sources: &[&[u8]]) -> Vec<u8> {
    /// Small enough for a block to stay in the cache while each source is applied to it.
    const BLOCK_BYTES: usize = 8192;
    let len = sources.iter().map(|source| source.len()).max().unwrap_or(0);
    let mut result = vec![0; len];
    let mut seen_twice = [0; BLOCK_BYTES];
    // The result of AND is zero after its shortest source.
    let combined_len = match operation {
        BitOp::And => sources.iter().map(|source| source.len()).min().unwrap_or(0),
        _ => len,
    };
    for (index, block) in result[..combined_len].chunks_mut(BLOCK_BYTES).enumerate() {
        let (start, end) = (index * BLOCK_BYTES, index * BLOCK_BYTES + block.len());
        let parts =
            sources.iter().map(|source| &source[source.len().min(start)..source.len().min(end)]);
        combine_block(operation, parts, block, &mut seen_twice);
    }
    result
}

/// Combines `parts` into `block`, which must be zeroed and at least as long as each part.
/// `seen_twice` is scratch space of at least the same length.
fn combine_block<'a>(
    operation: BitOp,
    mut parts: impl Iterator<Item = &'a [u8]>,
    block: &mut [u8],
    seen_twice: &mut [u8],
) {
    let first = parts.next().unwrap_or_default();
    match operation {
        BitOp::Diff1 | BitOp::AndOr => {
            parts.for_each(|part| apply(block, part, |a, b| a | b));
            match operation {
                BitOp::Diff1 => apply(block, first, |a, b| a & !b),
                _ => intersect(block, first),
            }
            return;
        }
        _ => block[..first.len()].copy_from_slice(first),
    }
    match operation {
        BitOp::And => parts.for_each(|part| intersect(block, part)),
        BitOp::Or => parts.for_each(|part| apply(block, part, |a, b| a | b)),
        BitOp::Xor => parts.for_each(|part| apply(block, part, |a, b| a ^ b)),
        BitOp::Not => block.iter_mut().for_each(|byte| *byte = !*byte),
        BitOp::Diff => parts.for_each(|part| apply(block, part, |a, b| a & !b)),
        BitOp::One => {
            let seen_twice = &mut seen_twice[..block.len()];
            seen_twice.fill(0);
            for part in parts {
                for ((seen_twice, seen_once), byte) in
                    seen_twice.iter_mut().zip(&mut *block).zip(part)
                {
                    *seen_twice |= *seen_once & byte;
                    *seen_once |= byte;
                }
            }
            apply(block, seen_twice, |a, b| a & !b);
        }
        BitOp::Diff1 | BitOp::AndOr => unreachable!("handled above"),
    }
}

#[inline]
fn apply(block: &mut [u8], part: &[u8], operation: impl Fn(u8, u8) -> u8) {
    for (into, byte) in block.iter_mut().zip(part) {
        *into = operation(*into, *byte);
    }
}

/// Applies a bitwise AND, treating `part` as padded with zeros.
fn intersect(block: &mut [u8], part: &[u8]) {
    apply(block, part, |a, b| a & b);
    block[part.len()..].fill(0);
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn bit(bytes: &[u8], at: u64) -> bool {
        bytes.get((at / 8) as usize).is_some_and(|byte| byte << (at % 8) & 0x80 != 0)
    }

    /// Generates byte strings that consist of runs of equal bytes.
    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        let run = (prop_oneof![Just(0), Just(0xff), any::<u8>()], 1usize..200);
        vec(run, 0..5).prop_map(|runs| {
            runs.into_iter().flat_map(|(byte, len)| std::iter::repeat_n(byte, len)).collect()
        })
    }

    proptest! {
        #[test]
        fn count_and_find_match_a_naive_scan(
            bytes in bytes(),
            ends in any::<(prop::sample::Index, prop::sample::Index)>(),
            target_bit: bool,
        ) {
            let len = bytes.len() * 8 + 1;
            let (a, b) = (ends.0.index(len) as u64, ends.1.index(len) as u64);
            let range = a.min(b)..a.max(b);
            let ones = range.clone().filter(|at| bit(&bytes, *at)).count() as u64;
            prop_assert_eq!(count(&bytes, range.clone()), ones);
            let first = range.clone().find(|at| bit(&bytes, *at) == target_bit);
            prop_assert_eq!(find(&bytes, range, target_bit), first);
        }

        #[test]
        fn combine_matches_bit_by_bit_evaluation(sources in vec(bytes(), 1..5), tail in 0usize..9000) {
            let mut sources = sources;
            // Make the input longer than one block in some cases.
            let len = sources[0].len() + tail;
            sources[0].resize(len, 0x5a);
            let slices: Vec<&[u8]> = sources.iter().map(Vec::as_slice).collect();
            let len = sources.iter().map(Vec::len).max().unwrap_or(0);
            for operation in [
                BitOp::And,
                BitOp::Or,
                BitOp::Xor,
                BitOp::Diff,
                BitOp::Diff1,
                BitOp::AndOr,
                BitOp::One,
            ] {
                let result = combine(operation, &slices);
                prop_assert_eq!(result.len(), len);
                // Check one bit of every third byte, at varying positions.
                for at in (0..len as u64).step_by(3).map(|byte| byte * 8 + byte % 8) {
                    let first = bit(&sources[0], at);
                    let others = sources[1..].iter().filter(|source| bit(source, at)).count();
                    let all = others + usize::from(first);
                    let expected = match operation {
                        BitOp::And => all == sources.len(),
                        BitOp::Or => all > 0,
                        BitOp::Xor => all % 2 == 1,
                        BitOp::Diff => first && others == 0,
                        BitOp::Diff1 => !first && others > 0,
                        BitOp::AndOr => first && others > 0,
                        BitOp::One => all == 1,
                        BitOp::Not => unreachable!("NOT is tested separately"),
                    };
                    prop_assert_eq!(bit(&result, at), expected, "{:?} at {}", operation, at);
                }
            }
            let inverse = combine(BitOp::Not, &slices[..1]);
            prop_assert!(inverse.iter().zip(&sources[0]).all(|(a, b)| *a == !*b));
        }
    }
}
