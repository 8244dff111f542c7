//! The dense encoding: 6 bits per register, least significant first. Converts from and to one byte
//! per register.
#![cfg_attr(
    target_arch = "x86_64",
    expect(unsafe_code, reason = "calls AVX2 code after runtime detection")
)]

use super::REGISTERS;

/// Size of all registers in the dense encoding.
pub(super) const DENSE_BYTES: usize = REGISTERS * 6 / 8;

/// Sets each register to the maximum of itself and the corresponding register in `dense`.
pub(super) fn merge(registers: &mut [u8; REGISTERS], dense: &[u8; DENSE_BYTES]) {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("avx2") {
        // SAFETY: AVX2 support was detected above.
        return unsafe { avx2::merge(registers, dense) };
    }
    merge_scalar(registers, dense);
}

/// Packs all registers into `dense`.
pub(super) fn write(registers: &[u8; REGISTERS], dense: &mut [u8; DENSE_BYTES]) {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("avx2") {
        // SAFETY: AVX2 support was detected above.
        return unsafe { avx2::write(registers, dense) };
    }
    write_scalar(registers, dense);
}

/// Raises one register to `rank` if it is lower. Returns `true` if it changed.
pub(super) fn raise_register(dense: &mut [u8], index: usize, rank: u8) -> bool {
    let (at, shift) = (index * 6 / 8, index * 6 % 8);
    // The last register ends on a byte boundary and has no next byte.
    let next = dense.get(at + 1).copied().unwrap_or(0);
    let both = u16::from_le_bytes([dense[at], next]);
    if (both >> shift & 63) as u8 >= rank {
        return false;
    }
    let [low, high] = (both & !(63 << shift) | u16::from(rank) << shift).to_le_bytes();
    dense[at] = low;
    if let Some(next) = dense.get_mut(at + 1) {
        *next = high;
    }
    true
}

fn merge_scalar(registers: &mut [u8; REGISTERS], dense: &[u8; DENSE_BYTES]) {
    for (registers, group) in registers.as_chunks_mut::<8>().0.iter_mut().zip(dense.as_chunks().0) {
        for (register, other) in registers.iter_mut().zip(unpack(group)) {
            *register = other.max(*register);
        }
    }
}

fn write_scalar(registers: &[u8; REGISTERS], dense: &mut [u8; DENSE_BYTES]) {
    for (group, registers) in dense.as_chunks_mut().0.iter_mut().zip(registers.as_chunks().0) {
        *group = pack(registers);
    }
}

/// Unpacks eight registers from 48 bits. Each of the three steps splits the groups in half and
/// shifts the upper half away from the lower.
fn unpack(group: &[u8; 6]) -> [u8; 8] {
    let [a, b, c, d, e, f] = *group;
    let bits = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
    let bits = bits & 0x0000_0000_00ff_ffff | (bits & 0x0000_ffff_ff00_0000) << 8;
    let bits = bits & 0x0000_0fff_0000_0fff | (bits & 0x00ff_f000_00ff_f000) << 4;
    let bits = bits & 0x003f_003f_003f_003f | (bits & 0x0fc0_0fc0_0fc0_0fc0) << 2;
    bits.to_le_bytes()
}

/// The inverse of [`unpack`].
fn pack(registers: &[u8; 8]) -> [u8; 6] {
    let bits = u64::from_le_bytes(*registers);
    let bits = bits & 0x003f_003f_003f_003f | (bits & 0x3f00_3f00_3f00_3f00) >> 2;
    let bits = bits & 0x0000_0fff_0000_0fff | (bits & 0x0fff_0000_0fff_0000) >> 4;
    let bits = bits & 0x0000_0000_00ff_ffff | (bits & 0x00ff_ffff_0000_0000) >> 8;
    let [a, b, c, d, e, f, ..] = bits.to_le_bytes();
    [a, b, c, d, e, f]
}

/// Processes 32 registers (24 bytes) at a time. Every three bytes expand to a word of four
/// registers.
#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::*;

    use super::{DENSE_BYTES, REGISTERS};

    #[target_feature(enable = "avx2")]
    pub(super) fn merge(registers: &mut [u8; REGISTERS], dense: &[u8; DENSE_BYTES]) {
        // The upper lane holds bytes 8 to 23.
        let spread = _mm256_setr_epi8(
            0, 1, 2, -1, 3, 4, 5, -1, 6, 7, 8, -1, 9, 10, 11, -1, //
            4, 5, 6, -1, 7, 8, 9, -1, 10, 11, 12, -1, 13, 14, 15, -1,
        );
        let register = |at| _mm256_set1_epi32(63 << at);
        let blocks = dense.as_chunks::<24>().0;
        for (registers, block) in registers.as_chunks_mut::<32>().0.iter_mut().zip(blocks) {
            let (&[a, b, c], _) = block.as_chunks::<8>() else { unreachable!("24 bytes") };
            let [a, b, c] = [a, b, c].map(i64::from_le_bytes);
            let words = _mm256_shuffle_epi8(_mm256_set_epi64x(c, b, b, a), spread);
            let first = _mm256_and_si256(words, register(0));
            let second = _mm256_and_si256(_mm256_slli_epi32::<2>(words), register(8));
            let third = _mm256_and_si256(_mm256_slli_epi32::<4>(words), register(16));
            let fourth = _mm256_and_si256(_mm256_slli_epi32::<6>(words), register(24));
            let halves = (_mm256_or_si256(first, second), _mm256_or_si256(third, fourth));
            let others = bytes_of(_mm256_or_si256(halves.0, halves.1));
            for (register, other) in registers.iter_mut().zip(others) {
                *register = other.max(*register);
            }
        }
    }

    #[target_feature(enable = "avx2")]
    pub(super) fn write(registers: &[u8; REGISTERS], dense: &mut [u8; DENSE_BYTES]) {
        let gather = _mm256_setr_epi8(
            0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13, 14, -1, -1, -1, -1, //
            0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13, 14, -1, -1, -1, -1,
        );
        let blocks = dense.as_chunks_mut::<24>().0;
        for (block, registers) in blocks.iter_mut().zip(registers.as_chunks::<32>().0) {
            let (&[a, b, c, d], _) = registers.as_chunks::<8>() else { unreachable!("32 bytes") };
            let [a, b, c, d] = [a, b, c, d].map(i64::from_le_bytes);
            // Combine adjacent registers into 12 bits, then adjacent pairs into 24 bits.
            let pairs =
                _mm256_maddubs_epi16(_mm256_set_epi64x(d, c, b, a), _mm256_set1_epi16(64 << 8 | 1));
            let words = _mm256_madd_epi16(pairs, _mm256_set1_epi32(4096 << 16 | 1));
            let bytes = bytes_of(_mm256_shuffle_epi8(words, gather));
            block[..12].copy_from_slice(&bytes[..12]);
            block[12..].copy_from_slice(&bytes[16..28]);
        }
    }

    #[target_feature(enable = "avx2")]
    fn bytes_of(vector: __m256i) -> [u8; 32] {
        let mut bytes = [0; 32];
        let (parts, _) = bytes.as_chunks_mut::<8>();
        parts[0] = _mm256_extract_epi64::<0>(vector).to_le_bytes();
        parts[1] = _mm256_extract_epi64::<1>(vector).to_le_bytes();
        parts[2] = _mm256_extract_epi64::<2>(vector).to_le_bytes();
        parts[3] = _mm256_extract_epi64::<3>(vector).to_le_bytes();
        bytes
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn simd_and_scalar_results_match() {
        let mut rng = StdRng::seed_from_u64(14);
        let mut random = || std::array::from_fn(|_| rng.random_range(0..64));
        let (first, second): ([u8; REGISTERS], _) = (random(), random());
        let (mut dense, mut scalar) = ([0; DENSE_BYTES], [0; DENSE_BYTES]);
        write(&second, &mut dense);
        write_scalar(&second, &mut scalar);
        assert_eq!(dense, scalar);
        let (mut merged, mut scalar) = (first, first);
        merge(&mut merged, &dense);
        merge_scalar(&mut scalar, &dense);
        assert_eq!(merged, scalar);
        let maximums = first.iter().zip(&second).map(|(a, b)| a.max(b));
        assert!(merged.iter().eq(maximums));
    }
}
