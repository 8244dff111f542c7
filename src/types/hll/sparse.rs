//! Registers as runs of equal ones, for HyperLogLogs with few elements.
//!
//! ```text
//! | 00llllll          | l + 1 registers are 0           |
//! | 01llllll llllllll | l + 1 registers are 0           |
//! | 1vvvvvll          | l + 1 registers are v + 1       |
//! ```
//!
//! Which runs there are depends on the order of changes, not only on the registers. A change does to them
//! exactly what it does with the peers, so that strings are equal, and become dense at the same moment.

use smallvec::SmallVec;

use super::super::size_class;
use super::{Corrupt, HEADER_BYTES, REGISTERS, mark_stale};

const LONG_ZEROS: u8 = 0x40;
const VALUES: u8 = 0x80;
/// The greatest value that a run can have; beyond it registers are dense.
const RANK_MAX: u8 = 32;
const VALUES_LEN_MAX: usize = 4;
const SHORT_ZEROS_LEN_MAX: usize = 64;
/// After a change so many runs are looked at that may have become one.
const MERGE_RUNS: usize = 5;

/// Registers in a row that are equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    pub rank: u8,
    pub len: usize,
    /// Of its code.
    bytes: usize,
}

impl Run {
    /// The run whose code `runs` begins with; `None` if that is cut off.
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

/// Runs that are passed together.
#[derive(Debug, Clone, Copy)]
struct Stretch {
    registers: usize,
    bytes: usize,
    /// Where the code of the last begins.
    last_at: usize,
}

impl Stretch {
    /// The runs whose codes lie within the first eight bytes, summed up in one word: which kind of code comes next
    /// is nothing that a processor could guess. `None` if there are fewer bytes, or may be two long codes in a row.
    #[inline]
    fn read(runs: &[u8]) -> Option<Self> {
        const ONES: u64 = 0x0101_0101_0101_0101;
        const EVEN: u64 = 0x00FF_00FF_00FF_00FF;
        let sum = |bytes: u64| {
            let pairs = (bytes & EVEN) + (bytes >> 8 & EVEN);
            (pairs.wrapping_mul(0x0001_0001_0001_0001) >> 48) as usize
        };
        let codes = u64::from_le_bytes(*runs.first_chunk()?);
        // Each of these has a 1 in the bytes that it is true of. A second byte may look like anything.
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
            last_at: bytes - 1 - (second >> (8 * (bytes - 1)) & 1) as usize,
        })
    }
}

/// Adds the code of a run; none if it is empty.
pub(super) fn push_run(out: &mut impl Extend<u8>, rank: u8, len: usize) {
    let Some(less) = len.checked_sub(1) else { return };
    if rank > 0 {
        out.extend([VALUES | (rank - 1) << 2 | less as u8]);
    } else if len <= SHORT_ZEROS_LEN_MAX {
        out.extend([less as u8]);
    } else {
        out.extend([LONG_ZEROS | (less >> 8) as u8, less as u8]);
    }
}

/// Calls `visit` with the first register of each run and the run. They must be all registers.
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

/// Raises a register to `rank` if it is lower; whether it was, or `None` if that would take too many bytes or
/// cannot be said: then it has to become dense.
pub(super) fn raise(
    value: &mut Vec<u8>,
    index: usize,
    rank: u8,
    bytes_max: usize,
) -> Result<Option<bool>, Corrupt> {
    if rank > RANK_MAX {
        return Ok(None);
    }
    let (mut before, mut at, mut first) = (HEADER_BYTES, HEADER_BYTES, 0);
    while let Some(passed) = Stretch::read(&value[at..])
        && first + passed.registers <= index
    {
        (before, at, first) = (at + passed.last_at, at + passed.bytes, first + passed.registers);
    }
    let run = loop {
        let run = Run::read(&value[at..]).ok_or(Corrupt)?;
        if index < first + run.len {
            break run;
        }
        (before, at, first) = (at, at + run.bytes, first + run.len);
    };
    if run.rank >= rank {
        return Ok(Some(false));
    }
    let mut codes = SmallVec::<[u8; 8]>::new();
    push_run(&mut codes, run.rank, index - first);
    push_run(&mut codes, rank, 1);
    push_run(&mut codes, run.rank, first + run.len - index - 1);
    let more = codes.len().saturating_sub(run.bytes);
    if more > 0 && value.len() + more > bytes_max {
        return Ok(None);
    }
    // It grows by a byte or two: twice the room would mostly stay empty.
    value.reserve_exact(size_class(value.len() + more) - value.len());
    drop(value.splice(at..at + run.bytes, codes));
    merge_runs(value, before);
    mark_stale(value);
    Ok(Some(true))
}

/// Makes one of neighbours with the same value where that fits a code, among the few runs from `at` on.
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
    let mut words = Vec::new();
    while let Some(run) = Run::read(runs) {
        words.push(match run {
            Run { rank: 0, len, bytes: 1 } => format!("z:{len}"),
            Run { rank: 0, len, .. } => format!("Z:{len}"),
            Run { rank, len, .. } => format!("v:{rank},{len}"),
        });
        runs = &runs[run.bytes..];
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_stretch_is_its_runs_one_by_one(codes in any::<[u8; 8]>()) {
            let (mut registers, mut bytes, mut last_at) = (0, 0, 0);
            while let Some(run) = Run::read(&codes[bytes..]) {
                (registers, last_at, bytes) = (registers + run.len, bytes, bytes + run.bytes);
            }
            let is_unclear = codes.windows(3).any(|three| three.iter().all(|code| code >> 6 == 1));
            let found = Stretch::read(&codes).map(|all| (all.registers, all.bytes, all.last_at));
            prop_assert_eq!(found, (!is_unclear).then_some((registers, bytes, last_at)));
        }
    }
}
