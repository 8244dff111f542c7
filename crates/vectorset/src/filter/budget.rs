//! The limit on the work of a filter, which is the product of its length and that of the attributes.

/// One unit is the time to parse one byte of an attribute. One step is about 50 ns.
pub(super) const UNITS_PER_STEP: usize = 32;

/// What a filter may spend on a set of any size: about a second.
const STEPS_BASE: usize = 20_000_000;
const STEPS_PER_ELEMENT: usize = 256;
const PASSES_PER_ATTRIBUTE: usize = 64;

/// A filter has used up its [`Budget`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the FILTER expression is too expensive for this vector set")]
pub struct TooExpensive;

/// The work that a filter may still do.
#[derive(Debug, Clone, Copy)]
pub struct Budget {
    units: usize,
}

impl Budget {
    pub const UNLIMITED: Self = Self::with_steps(usize::MAX);

    /// Returns a budget of `steps` steps of about 50 ns.
    pub const fn with_steps(steps: usize) -> Self {
        Self { units: steps.saturating_mul(UNITS_PER_STEP) }
    }

    /// Returns a budget with which an ordinary filter can test every element of a set.
    pub(crate) fn proportional(elements: usize, attribute_bytes: usize) -> Self {
        let scan_steps = attribute_bytes / UNITS_PER_STEP * PASSES_PER_ATTRIBUTE;
        Self::with_steps(STEPS_BASE + elements * STEPS_PER_ELEMENT + scan_steps)
    }

    #[inline]
    pub(super) fn charge(&mut self, units: usize) -> Result<(), TooExpensive> {
        self.units = self.units.checked_sub(units).ok_or(TooExpensive)?;
        Ok(())
    }
}
