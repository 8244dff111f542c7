//! HyperLogLog: estimates the number of distinct elements in at most 12 KB. The value is a string,
//! byte-compatible with Redis and Valkey.
//!
//! ```text
//!   0      4        5       8            16
//!   +------+--------+-------+------------+-----------------------+
//!   | HYLL | 0 or 1 | 0 0 0 | count, 8 B | registers or runs ... |
//!   +------+--------+-------+------------+-----------------------+
//! ```
//!
//! The hash of an element selects one of 16,384 registers and yields a rank from 1 to 51, each half
//! as likely as the previous one. A register stores the highest rank it has seen. The *dense*
//! encoding (0) uses 6 bits per register, least significant first. The *sparse* encoding (1) is
//! run-length encoded (`sparse.rs`), and is used until it exceeds `hll-sparse-max-bytes`. The count
//! field caches the last estimate. Its top bit is set if a register has changed since then.
//!
//! This module does not depend on keys, clients or RESP.

mod dense;
mod estimate;
mod registers;
mod sparse;

use rand::RngCore;

use self::dense::{DENSE_BYTES, raise_register};
use self::estimate::estimate;
pub use self::registers::Registers;

const INDEX_BITS: u32 = 14;
pub const REGISTERS: usize = 1 << INDEX_BITS;
/// The highest possible rank of an element.
const RANK_MAX: usize = 64 - INDEX_BITS as usize + 1;

const MAGIC: &[u8] = b"HYLL";
const ENCODING_OFFSET: usize = 4;
const COUNT_OFFSET: usize = 8;
const HEADER_BYTES: usize = 16;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// Flag in the last byte of the cached count that marks it as stale.
const STALE: u8 = 0x80;

/// Error for a value with a valid header but invalid register data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Corrupt;

/// Returns an empty HyperLogLog in the sparse encoding.
pub fn empty() -> Vec<u8> {
    let mut value = vec![0; HEADER_BYTES];
    value[..MAGIC.len()].copy_from_slice(MAGIC);
    value[ENCODING_OFFSET] = SPARSE;
    sparse::push_run(&mut value, 0, REGISTERS);
    value
}

/// Returns `true` if the string has a valid header and, if it is dense, the correct length.
pub fn is_valid(value: &[u8]) -> bool {
    value.len() >= HEADER_BYTES
        && value.starts_with(MAGIC)
        && match value[ENCODING_OFFSET] {
            DENSE => value.len() == HEADER_BYTES + DENSE_BYTES,
            encoding => encoding == SPARSE,
        }
}

pub fn is_dense(value: &[u8]) -> bool {
    value[ENCODING_OFFSET] == DENSE
}

/// Adds an element. Returns `true` if a register changed, which invalidates the cached count.
pub fn add(value: &mut Vec<u8>, element: &[u8], sparse_bytes_max: usize) -> Result<bool, Corrupt> {
    let (index, rank) = register_and_rank(element);
    update_register(value, index, rank, sparse_bytes_max)
}

/// Raises a register to `rank` if it is lower, converting to the dense encoding if necessary.
/// Returns `true` if the register changed.
fn update_register(
    value: &mut Vec<u8>,
    index: usize,
    rank: u8,
    sparse_bytes_max: usize,
) -> Result<bool, Corrupt> {
    if !is_dense(value) {
        if let Some(is_changed) = sparse::raise_register(value, index, rank, sparse_bytes_max)? {
            return Ok(is_changed);
        }
        make_dense(value)?;
    }
    Ok(raise_register(&mut value[HEADER_BYTES..], index, rank))
}

/// Converts to the dense encoding. Returns `false` if the value was already dense.
pub fn make_dense(value: &mut Vec<u8>) -> Result<bool, Corrupt> {
    if is_dense(value) {
        return Ok(false);
    }
    let mut registers = Registers::new();
    registers.merge(value)?;
    registers.write_dense(value);
    Ok(true)
}

/// Returns the cached count, or `None` if it is stale.
pub fn cached_count(value: &[u8]) -> Option<u64> {
    let count = value[COUNT_OFFSET..].first_chunk::<8>().expect("the header contains the count");
    (count[7] & STALE == 0).then(|| u64::from_le_bytes(*count))
}

/// Caches an estimate in the header.
pub fn set_cached_count(value: &mut [u8], count: u64) {
    value[COUNT_OFFSET..HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
}

/// Invalidates the cached count.
pub fn mark_stale(value: &mut [u8]) {
    value[HEADER_BYTES - 1] |= STALE;
}

/// Estimates the number of distinct elements that were added.
pub fn count(value: &[u8]) -> Result<u64, Corrupt> {
    if is_dense(value) {
        let mut registers = Registers::new();
        registers.merge(value)?;
        return Ok(registers.count());
    }
    let mut histogram = [0; 64];
    sparse::for_each_run(&value[HEADER_BYTES..], |_, run| {
        histogram[usize::from(run.rank)] += run.len as u32;
    })?;
    Ok(estimate(&histogram))
}

/// Formats the sparse runs for `PFDEBUG DECODE`, for example `Z:1000 v:2,1 z:19`. `Z` and `z` are
/// zero runs with two-byte and one-byte opcodes, and `v` is a value with its run length.
pub fn describe(value: &[u8]) -> String {
    sparse::describe(&value[HEADER_BYTES..])
}

/// Returns the register index and the rank of an element. The rank is one plus the number of
/// trailing zeros in the remaining bits of the hash.
fn register_and_rank(element: &[u8]) -> (usize, u8) {
    let hash = hash(element);
    let zeros = (hash >> INDEX_BITS).trailing_zeros().min(u64::BITS - INDEX_BITS);
    (hash as usize % REGISTERS, zeros as u8 + 1)
}

/// MurmurHash64A (A. Appleby), with the seed that Redis and Valkey use for HyperLogLogs.
fn hash(bytes: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    const SHIFT: u32 = 47;
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        let word = u64::from_le_bytes(*word).wrapping_mul(FACTOR);
        let word = (word ^ (word >> SHIFT)).wrapping_mul(FACTOR);
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(last)).wrapping_mul(FACTOR);
    }
    hash = (hash ^ (hash >> SHIFT)).wrapping_mul(FACTOR);
    hash ^ (hash >> SHIFT)
}

/// Implements `PFSELFTEST`. Checks that registers round-trip without affecting their neighbors,
/// that both encodings give the same count, and that the error is within bounds. The returned error
/// describes the failed check.
pub fn self_test(rng: &mut impl RngCore, sparse_bytes_max: usize) -> Result<(), String> {
    const ROUNDS: usize = 100;
    const ELEMENTS: u64 = 1_000_000;
    let mut dense = empty();
    make_dense(&mut dense).map_err(|Corrupt| "empty HyperLogLog is corrupt")?;
    for _ in 0..ROUNDS {
        let mut expected = Registers::new();
        rng.fill_bytes(expected.as_array_mut());
        expected.as_array_mut().iter_mut().for_each(|register| *register &= 63);
        expected.write_dense(&mut dense);
        let mut actual = Registers::new();
        actual.merge(&dense).map_err(|Corrupt| "registers are corrupt")?;
        if let Some(index) =
            (0..REGISTERS).find(|&index| actual.as_array()[index] != expected.as_array()[index])
        {
            let (actual_value, expected_value) =
                (actual.as_array()[index], expected.as_array()[index]);
            return Err(format!(
                "Register {index} should be {expected_value} but is {actual_value}"
            ));
        }
    }
    Registers::new().write_dense(&mut dense);
    let (mut sparse, seed, mut checkpoint) = (empty(), rng.next_u64(), 1);
    for number in 1..=ELEMENTS {
        let element = (number ^ seed).to_le_bytes();
        add(&mut dense, &element, 0).map_err(|Corrupt| "dense HyperLogLog is corrupt")?;
        add(&mut sparse, &element, sparse_bytes_max)
            .map_err(|Corrupt| "sparse HyperLogLog is corrupt")?;
        if number < checkpoint {
            continue;
        }
        checkpoint *= 10;
        if is_dense(&sparse) && number < sparse_bytes_max as u64 / 2 {
            return Err("sparse encoding not used".to_owned());
        }
        let estimated = count(&dense).map_err(|Corrupt| "dense HyperLogLog is corrupt")?;
        if count(&sparse) != Ok(estimated) {
            return Err("dense/sparse disagree".to_owned());
        }
        // Six times the standard error.
        let allowed = (6.0 * 1.04 / (REGISTERS as f64).sqrt() * number as f64).ceil() as u64;
        let error = number.abs_diff(estimated);
        if error > allowed {
            return Err(format!("Too big error. card:{number} abserr:{error}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
