//! Limits on the work and the memory of one command.

use crate::{BYTES_MAX, Error};

/// The number of bytes of text that are scanned in one step.
const SCANNED_BYTES_PER_STEP: usize = 64;

/// The number of bytes that are copied or freed in one step.
const COPIED_BYTES_PER_STEP: usize = 256;

/// What a command may spend on a document of any size: about a second.
const STEPS_BASE: usize = 20_000_000;
const STEPS_PER_BYTE: usize = 16;
const MATCHES_BASE: usize = 1 << 20;
const MATCHES_MAX: usize = 1 << 25;

/// The work that an operation may still do. One step takes about 50 ns.
///
/// The cost of a path can be exponential in its length, so every loop over a document charges its
/// steps here and fails with [`Error::TooExpensive`] when none are left.
#[derive(Debug)]
pub struct Budget {
    steps: usize,
    matches_max: usize,
    /// The bytes by which all documents may still grow.
    growth_bytes: usize,
    is_proportional: bool,
    /// The operation has met a case for which Redis Stack 7.4 has another result. This depends only
    /// on the values and the arguments, not on the layout in memory.
    pub differs_from_redis: bool,
    /// An invalid regular expression matches nothing instead of failing, as it does in Redis.
    pub ignores_invalid_patterns: bool,
}

impl Budget {
    pub fn unlimited() -> Self {
        Self::with_steps(usize::MAX)
    }

    /// Returns the budget of a logged command, which must not fail where it once succeeded.
    pub fn for_replay() -> Self {
        Self { ignores_invalid_patterns: true, ..Self::unlimited() }
    }

    /// Returns a budget of exactly `steps` steps.
    pub fn with_steps(steps: usize) -> Self {
        Self {
            steps,
            matches_max: steps,
            growth_bytes: usize::MAX,
            is_proportional: false,
            differs_from_redis: false,
            ignores_invalid_patterns: false,
        }
    }

    /// Returns a budget that grows with the JSON that is passed to [`Budget::extend_for`].
    pub fn proportional() -> Self {
        Self {
            steps: STEPS_BASE,
            matches_max: MATCHES_BASE,
            growth_bytes: BYTES_MAX,
            is_proportional: true,
            differs_from_redis: false,
            ignores_invalid_patterns: false,
        }
    }

    /// Lets a proportional budget afford several passes over `bytes` more bytes of JSON, and two
    /// lists of all their values.
    pub fn extend_for(&mut self, bytes: usize) {
        if self.is_proportional {
            self.steps = self.steps.saturating_add(bytes.saturating_mul(STEPS_PER_BYTE));
            self.matches_max = self.matches_max.max(MATCHES_BASE + bytes).min(MATCHES_MAX);
            self.growth_bytes = self.growth_bytes.saturating_add(bytes);
        }
    }

    #[inline]
    pub fn charge(&mut self, steps: usize) -> Result<(), Error> {
        self.steps = self.steps.checked_sub(steps).ok_or(Error::TooExpensive)?;
        Ok(())
    }

    /// Charges for scanning `bytes` bytes of text.
    #[inline]
    pub fn charge_scan(&mut self, bytes: usize) -> Result<(), Error> {
        self.charge(1 + bytes / SCANNED_BYTES_PER_STEP)
    }

    /// Charges for copying or freeing `bytes` bytes of text.
    #[inline]
    pub fn charge_copy(&mut self, bytes: usize) -> Result<(), Error> {
        self.charge(1 + bytes / COPIED_BYTES_PER_STEP)
    }

    /// Charges for making a document `bytes` bytes longer.
    pub(crate) fn charge_growth(&mut self, bytes: usize) -> Result<(), Error> {
        self.growth_bytes = self.growth_bytes.checked_sub(bytes).ok_or(Error::TooLong)?;
        self.charge(bytes / COPIED_BYTES_PER_STEP)
    }

    /// Checks the length of a list of matches, which bounds the memory of a query.
    #[inline]
    pub(crate) fn check_matches(&self, matches: usize) -> Result<(), Error> {
        if matches > self.matches_max { Err(Error::TooExpensive) } else { Ok(()) }
    }
}
