//! The inner loops of the distance functions. Each gives the same bits on every CPU.

use pulp::cast;

/// 32 bytes of a vector: 8 floats, 32 signed bytes or 256 bits.
pub type Block = [u32; BLOCK_WORDS];

pub const BLOCK_WORDS: usize = 8;

/// Returns the dot product of floats.
#[inline]
pub fn dot_f32(a: &[Block], b: &[Block]) -> f32 {
    #[cfg(target_arch = "x86_64")]
    if let Some(simd) = pulp::x86::V3::try_new() {
        return avx2::dot_f32(simd, a, b);
    }
    portable::dot_f32(a, b)
}

/// Returns the dot product of bytes from -127 to 127.
#[inline]
pub fn dot_i8(a: &[Block], b: &[Block]) -> i32 {
    #[cfg(target_arch = "x86_64")]
    if let Some(simd) = pulp::x86::V3::try_new() {
        return avx2::dot_i8(simd, a, b);
    }
    portable::dot_i8(a, b)
}

/// Returns the number of bits that differ.
#[inline]
pub fn hamming(a: &[Block], b: &[Block]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if let Some(simd) = pulp::x86::V3::try_new() {
        return simd.vectorize(
            #[inline(always)]
            || portable::hamming(a, b),
        );
    }
    portable::hamming(a, b)
}

/// Starts loading the first cache lines of `words`.
#[inline]
pub fn prefetch(words: &[u32]) {
    #[cfg(target_arch = "x86_64")]
    if let Some(simd) = pulp::x86::V3::try_new() {
        for line in words.chunks(16).take(8) {
            simd.sse._mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(line.as_ptr().cast());
        }
    }
    #[cfg(not(target_arch = "x86_64"))]
    std::hint::black_box(words.first().copied());
}

/// Adds four accumulators of eight lanes in a fixed order.
#[inline(always)]
fn sum_lanes([a, b, c, d]: [[f32; 8]; 4]) -> f32 {
    let s: [f32; 8] = std::array::from_fn(|lane| (a[lane] + b[lane]) + (c[lane] + d[lane]));
    ((s[0] + s[4]) + (s[2] + s[6])) + ((s[1] + s[5]) + (s[3] + s[7]))
}

/// Loops that the compiler vectorizes for the baseline instruction set, such as NEON.
mod portable {
    use super::{Block, cast, sum_lanes};

    pub(super) fn dot_f32(a: &[Block], b: &[Block]) -> f32 {
        let mut sums = [[0f32; 8]; 4];
        for (a, b) in a.chunks(4).zip(b.chunks(4)) {
            for ((sum, a), b) in sums.iter_mut().zip(a).zip(b) {
                for lane in 0..8 {
                    sum[lane] += f32::from_bits(a[lane]) * f32::from_bits(b[lane]);
                }
            }
        }
        sum_lanes(sums)
    }

    pub(super) fn dot_i8(a: &[Block], b: &[Block]) -> i32 {
        let [a, b] = [a, b].map(pulp::bytemuck::cast_slice::<Block, i8>);
        a.iter().zip(b).map(|(a, b)| i32::from(*a) * i32::from(*b)).sum()
    }

    #[inline(always)]
    pub(super) fn hamming(a: &[Block], b: &[Block]) -> u32 {
        let mut count = 0;
        for (a, b) in a.iter().zip(b) {
            let (a, b): ([u64; 4], [u64; 4]) = (cast(*a), cast(*b));
            for lane in 0..4 {
                count += (a[lane] ^ b[lane]).count_ones();
            }
        }
        count
    }
}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use pulp::x86::V3;

    use super::{Block, cast, sum_lanes};

    #[inline]
    pub(super) fn dot_f32(simd: V3, a: &[Block], b: &[Block]) -> f32 {
        simd.vectorize(
            #[inline(always)]
            || {
                let mut sums = [simd.splat_f32x8(0.0); 4];
                let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<4>(), b.as_chunks::<4>());
                for (a, b) in a.iter().zip(b) {
                    for at in 0..4 {
                        let product = simd.mul_f32x8(cast(a[at]), cast(b[at]));
                        sums[at] = simd.add_f32x8(sums[at], product);
                    }
                }
                for ((sum, a), b) in sums.iter_mut().zip(a_rest).zip(b_rest) {
                    *sum = simd.add_f32x8(*sum, simd.mul_f32x8(cast(*a), cast(*b)));
                }
                sum_lanes(cast(sums))
            },
        )
    }

    #[inline]
    pub(super) fn dot_i8(simd: V3, a: &[Block], b: &[Block]) -> i32 {
        simd.vectorize(
            #[inline(always)]
            || {
                let (avx2, ones) = (simd.avx2, simd.avx._mm256_set1_epi16(1));
                let mut sums = simd.avx._mm256_setzero_si256();
                for (a, b) in a.iter().zip(b) {
                    // The instruction multiplies unsigned by signed bytes, so the sign of `a` moves
                    // to `b`. The sum of two products fits in 16 bits.
                    let signed = avx2._mm256_sign_epi8(cast(*b), cast(*a));
                    let pairs = avx2._mm256_maddubs_epi16(avx2._mm256_abs_epi8(cast(*a)), signed);
                    sums = avx2._mm256_add_epi32(sums, avx2._mm256_madd_epi16(pairs, ones));
                }
                cast::<_, [i32; 8]>(sums).iter().sum()
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn kernels_agree_with_the_portable_loops(
            bytes in vec(any::<[[i8; 32]; 2]>(), 0..12),
            floats in vec(prop::array::uniform16(-1f32..1.0), 0..12),
        ) {
            let side = |at: usize| Vec::from_iter(bytes.iter().map(|it| cast(it[at].map(|x| x.max(-127)))));
            let (a, b) = (side(0), side(1));
            prop_assert_eq!(dot_i8(&a, &b), portable::dot_i8(&a, &b));
            prop_assert_eq!(hamming(&a, &b), portable::hamming(&a, &b));
            let side = |at: usize| Vec::from_iter(floats.iter().map(|it| cast::<_, [Block; 2]>(*it)[at]));
            let (a, b) = (side(0), side(1));
            prop_assert_eq!(dot_f32(&a, &b).to_bits(), portable::dot_f32(&a, &b).to_bits());
        }
    }
}
