//! `math.random` and `math.randomseed`, using the `lrand48` algorithm so that a seed produces the
//! same numbers on every platform.
//!
//! As in Valkey, the process has one sequence, which continues from script to script. Scripts on
//! all threads draw from it. A script that calls `math.randomseed` draws from a private generator
//! instead, so that concurrent scripts cannot disturb it; the shared sequence continues from that
//! generator when the script ends.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::lua::{Frame, LuaResult};

/// The state of the generator that all interpreters share.
static SHARED: AtomicU64 = AtomicU64::new(Rand48::UNSEEDED.0);

/// The source of random numbers of one interpreter.
#[derive(Debug, Default)]
pub(super) struct ScriptRandom {
    /// The private generator, if the running script has set a seed.
    seeded: Cell<Option<Rand48>>,
}

impl ScriptRandom {
    /// Must be called when a script has ended.
    #[inline]
    pub(super) fn end_script(&self) {
        if let Some(generator) = self.seeded.take() {
            SHARED.store(generator.0, Relaxed);
        }
    }

    /// Returns 31 random bits.
    fn next(&self) -> u32 {
        if let Some(mut generator) = self.seeded.get() {
            let bits = generator.next();
            self.seeded.set(Some(generator));
            return bits;
        }
        let mut bits = 0;
        // The update cannot fail: the closure always returns `Some`.
        _ = SHARED.fetch_update(Relaxed, Relaxed, |state| {
            let mut generator = Rand48(state);
            bits = generator.next();
            Some(generator.0)
        });
        bits
    }
}

/// The 48-bit linear congruential generator of POSIX.
#[derive(Debug, Clone, Copy)]
struct Rand48(u64);

const MASK: u64 = (1 << 48) - 1;

impl Rand48 {
    /// The state that POSIX prescribes for a generator that was never seeded.
    const UNSEEDED: Rand48 = Rand48(0x1234_ABCD_330E);

    fn seeded(seed: i32) -> Rand48 {
        Rand48((u64::from(seed as u32) << 16) | 0x330E)
    }

    /// Returns 31 random bits.
    fn next(&mut self) -> u32 {
        self.0 = self.0.wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB) & MASK;
        (self.0 >> 17) as u32
    }
}

const RANGE: u32 = i32::MAX as u32;

pub(super) fn random(frame: &mut Frame<'_>) -> LuaResult {
    let fraction = f64::from(frame.context().random.next() % RANGE) / f64::from(RANGE);
    match frame.arg_count() {
        0 => frame.push_number(fraction),
        1 => {
            let upper = frame.check_integer(1)? as i32;
            if upper < 1 {
                return Err(frame.arg_error(1, "interval is empty"));
            }
            frame.push_number((fraction * f64::from(upper)).floor() + 1.0);
        }
        2 => {
            let lower = frame.check_integer(1)? as i32;
            let upper = frame.check_integer(2)? as i32;
            if lower > upper {
                return Err(frame.arg_error(2, "interval is empty"));
            }
            let span = f64::from(upper.wrapping_sub(lower).wrapping_add(1));
            frame.push_number((fraction * span).floor() + f64::from(lower));
        }
        _ => return Err(frame.raise("wrong number of arguments")),
    }
    Ok(1)
}

pub(super) fn randomseed(frame: &mut Frame<'_>) -> LuaResult {
    let seed = frame.check_integer(1)? as i32;
    frame.context().random.seeded.set(Some(Rand48::seeded(seed)));
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn random_up_to_a_million(generator: &mut Rand48) -> u32 {
        let fraction = f64::from(generator.next() % RANGE) / f64::from(RANGE);
        (fraction * 1e6).floor() as u32 + 1
    }

    /// The expected values come from Valkey 9.1.
    #[test]
    fn sequence_matches_valkey() {
        let mut unseeded = Rand48::UNSEEDED;
        assert_eq!([396_465, 840_486], [0; 2].map(|_| random_up_to_a_million(&mut unseeded)));
        let mut zero = Rand48::seeded(0);
        assert_eq!([170_829, 749_902], [0; 2].map(|_| random_up_to_a_million(&mut zero)));
        let mut minus_one = Rand48::seeded(-1);
        assert_eq!([300_026, 45_312], [0; 2].map(|_| random_up_to_a_million(&mut minus_one)));
    }
}
