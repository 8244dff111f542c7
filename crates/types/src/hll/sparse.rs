//! The sparse encoding: run-length encoded registers, for HyperLogLogs with few elements.
//!
//! ```text
//! | 00llllll          | l + 1 registers are 0           |
//! | 01llllll llllllll | l + 1 registers are 0           |
//! | 1vvvvvll          | l + 1 registers are v + 1       |
//! ```
//!
//! The runs depend on the order of updates, not only on the register values. An update changes them
//! exactly as in Redis and Valkey, so the strings are identical and convert to the dense encoding
//! at the same point.

use smallvec::SmallVec;
use tsubame_base::sys::size_class;

use super::{Corrupt, HEADER_BYTES, REGISTERS, mark_stale};

const LONG_ZEROS: u8 = 0x40;
const VALUES: u8 = 0x80;
/// The highest value that a run can encode. A higher value requires the dense encoding.
const RANK_MAX: u8 = 32;
const VALUES_LEN_MAX: usize = 4;
const SHORT_ZEROS_LEN_MAX: usize = 64;
/// Number of runs to check for merging after an update.
const MERGE_RUNS: usize = 5;

/// Consecutive registers with the same value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    pub rank: u8,
    pub len: usize,
    /// Length of the opcode.
    bytes: usize,
}

impl Run {
    /// Decodes the first opcode of `runs`. Returns `None` if it is missing or truncated.
    fn read(runs: &[u8]) -> Option<Self> {
        let first = *runs.first()?;
        Some(if first & VALUES != 0 {
            Self { rank: (first >> 2 & 31) + 1, len: usize::from(first & 3) + 1, bytes: 1 }
        } else if first & LONG_ZEROS != 0 {
            let len = usize::from(first & 63) << 8 | usize::from(*runs.get(1)?);
            Self { rank: 0, len: len + 1, bytes: 2 }
        } else {
            Self { rank: 0, len: usize::from(first) + 1, bytes: 1 }
        })
    }
}

/// Several runs that are skipped together.
#[derive(Debug, Clone, Copy)]
struct RunBlock {
    registers: usize,
    bytes: usize,
    /// Offset of the last opcode.
    last_offset: usize,
}

impl RunBlock {
    /// Sums the runs whose opcodes lie within the first eight bytes. Uses word arithmetic, because
    /// branches on the opcode type are unpredictable. Returns `None` if fewer than eight bytes
    /// remain, or if there may be two consecutive two-byte opcodes.
    #[inline]
    fn read(runs: &[u8]) -> Option<Self> {
        const ONES: u64 = 0x0101_0101_0101_0101;
        const EVEN: u64 = 0x00FF_00FF_00FF_00FF;
        let sum = |bytes: u64| {
            let pairs = (bytes & EVEN) + (bytes >> 8 & EVEN);
            (pairs.wrapping_mul(0x0001_0001_0001_0001) >> 48) as usize
        };
        let codes = u64::from_le_bytes(*runs.first_chunk()?);
        // Each mask has a 1 in the bytes that it applies to. The second byte of an opcode can look
        // like any opcode.
        let like_value = codes >> 7 & ONES;
        let like_long = codes >> 6 & ONES & !like_value;
        if like_long & like_long << 8 & like_long << 16 != 0 {
            return None;
        }
        let long = like_long & !(like_long << 8);
        let second = long << 8;
        let (whole_long, short) = (second >> 8, ONES & !long & !second);
        let low_bits = (second * 0xFF) | (short * 3) | ((short & !like_value) * 63);
        let low = (codes & low_bits) + (short | whole_long);
        let bytes = 8 - (long >> 56) as usize;
        Some(Self {
            registers: sum(low) + 256 * sum(codes & (whole_long * 63)),
            bytes,
            last_offset: bytes - 1 - (second >> (8 * (bytes - 1)) & 1) as usize,
        })
    }
}

/// Appends the opcode of a run, unless the run is empty.
pub(super) fn push_run(out: &mut impl Extend<u8>, rank: u8, len: usize) {
    let Some(len_minus_one) = len.checked_sub(1) else { return };
    if rank > 0 {
        out.extend([VALUES | (rank - 1) << 2 | len_minus_one as u8]);
    } else if len <= SHORT_ZEROS_LEN_MAX {
        out.extend([len_minus_one as u8]);
    } else {
        out.extend([LONG_ZEROS | (len_minus_one >> 8) as u8, len_minus_one as u8]);
    }
}

/// Calls `visit` with the first register index of each run and the run. Fails unless the runs cover
/// exactly all registers.
pub(super) fn for_each_run(
    mut runs: &[u8],
    mut visit: impl FnMut(usize, Run),
) -> Result<(), Corrupt> {
    let mut first = 0;
    while !runs.is_empty() {
        let run = Run::read(runs).filter(|run| first + run.len <= REGISTERS).ok_or(Corrupt)?;
        visit(first, run);
        first += run.len;
        runs = &runs[run.bytes..];
    }
    if first == REGISTERS { Ok(()) } else { Err(Corrupt) }
}

/// Raises a register to `rank` if it is lower, and returns whether it changed. Returns `None` if
/// the value must be converted to the dense encoding, because it would exceed `bytes_max` or the
/// rank is too high to encode.
pub(super) fn raise_register(
    value: &mut Vec<u8>,
    index: usize,
    rank: u8,
    bytes_max: usize,
) -> Result<Option<bool>, Corrupt> {
    if rank > RANK_MAX {
        return Ok(None);
    }
    let (mut previous, mut at, mut first) = (HEADER_BYTES, HEADER_BYTES, 0);
    while let Some(block) = RunBlock::read(&value[at..])
        && first + block.registers <= index
    {
        (previous, at, first) = (at + block.last_offset, at + block.bytes, first + block.registers);
    }
    let run = loop {
        let run = Run::read(&value[at..]).ok_or(Corrupt)?;
        if index < first + run.len {
            break run;
        }
        (previous, at, first) = (at, at + run.bytes, first + run.len);
    };
    if run.rank >= rank {
        return Ok(Some(false));
    }
    let mut codes = SmallVec::<[u8; 8]>::new();
    push_run(&mut codes, run.rank, index - first);
    push_run(&mut codes, rank, 1);
    push_run(&mut codes, run.rank, first + run.len - index - 1);
    let growth = codes.len().saturating_sub(run.bytes);
    if growth > 0 && value.len() + growth > bytes_max {
        return Ok(None);
    }
    // The value grows by only a byte or two, so doubling the capacity would waste memory.
    value.reserve_exact(size_class(value.len() + growth) - value.len());
    drop(value.splice(at..at + run.bytes, codes));
    merge_runs(value, previous);
    mark_stale(value);
    Ok(Some(true))
}

/// Merges adjacent runs with the same value if the result fits one opcode. Checks only a few runs,
/// starting at `at`.
fn merge_runs(value: &mut Vec<u8>, mut at: usize) {
    for _ in 0..MERGE_RUNS {
        let Some(run) = Run::read(&value[at..]) else { return };
        let next = Run::read(&value[at + run.bytes..]);
        match next {
            Some(next)
                if run.rank > 0
                    && next.rank == run.rank
                    && run.len + next.len <= VALUES_LEN_MAX =>
            {
                value.remove(at);
                value[at] = VALUES | (run.rank - 1) << 2 | (run.len + next.len - 1) as u8;
            }
            _ => at += run.bytes,
        }
    }
}

/// See [`super::describe`].
pub(super) fn describe(mut runs: &[u8]) -> String {
    let mut parts = Vec::new();
    while let Some(run) = Run::read(runs) {
        parts.push(match run {
            Run { rank: 0, len, bytes: 1 } => format!("z:{len}"),
            Run { rank: 0, len, .. } => format!("Z:{len}"),
            Run { rank, len, .. } => format!("v:{rank},{len}"),
        });
        runs = &runs[run.bytes..];
    }
    parts.join(" ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn run_block_matches_decoding_runs_individually(codes in any::<[u8; 8]>()) {
            let (mut registers, mut bytes, mut last_offset) = (0, 0, 0);
            while let Some(run) = Run::read(&codes[bytes..]) {
                (registers, last_offset, bytes) = (registers + run.len, bytes, bytes + run.bytes);
            }
            let is_ambiguous = codes.windows(3).any(|three| three.iter().all(|code| code >> 6 == 1));
            let found = RunBlock::read(&codes).map(|all| (all.registers, all.bytes, all.last_offset));
            prop_assert_eq!(found, (!is_ambiguous).then_some((registers, bytes, last_offset)));
        }
    }
}
