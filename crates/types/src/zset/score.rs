//! Order-preserving integer keys for scores, and range bounds.

/// Maps a score to an integer with the same sort order. -0 and 0 map to the same key. The score
/// must not be NaN.
#[inline]
pub fn order_key(score: f64) -> u64 {
    debug_assert!(!score.is_nan());
    // Adding zero turns -0 into 0 and leaves other values unchanged.
    let bits = (score + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// One end of a score range.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ScoreBound {
    pub score: f64,
    pub exclusive: bool,
}

impl ScoreBound {
    pub const fn inclusive(score: f64) -> Self {
        Self { score, exclusive: false }
    }

    pub const fn exclusive(score: f64) -> Self {
        Self { score, exclusive: true }
    }

    /// Returns the first order key in a range that has this lower bound.
    pub(super) fn first_key(self) -> u64 {
        order_key(self.score) + u64::from(self.exclusive)
    }

    /// Returns the first order key after a range that has this upper bound.
    pub(super) fn end_key(self) -> u64 {
        order_key(self.score) + u64::from(!self.exclusive)
    }
}

/// One end of a lexicographic range of members with equal scores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LexBound<'a> {
    /// `-`: before all members.
    Min,
    /// `+`: after all members.
    Max,
    Inclusive(&'a [u8]),
    Exclusive(&'a [u8]),
}

impl LexBound<'_> {
    /// Returns `true` if `member` is below a range that has this lower bound.
    pub(super) fn is_above_member(self, member: &[u8]) -> bool {
        match self {
            Self::Min => false,
            Self::Max => true,
            Self::Inclusive(bound) => member < bound,
            Self::Exclusive(bound) => member <= bound,
        }
    }

    /// Returns `true` if `member` is not above a range that has this upper bound.
    pub(super) fn is_upper_bound_of(self, member: &[u8]) -> bool {
        match self {
            Self::Min => false,
            Self::Max => true,
            Self::Inclusive(bound) => member <= bound,
            Self::Exclusive(bound) => member < bound,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_keys_sort_like_scores() {
        let scores = [
            f64::NEG_INFINITY,
            f64::MIN,
            -1.5,
            -1.0,
            -f64::MIN_POSITIVE,
            -5e-324,
            0.0,
            5e-324,
            f64::MIN_POSITIVE,
            1.0,
            1.5,
            f64::MAX,
            f64::INFINITY,
        ];
        assert!(scores.is_sorted_by(|&a, &b| order_key(a) < order_key(b)));
        assert_eq!(order_key(-0.0), order_key(0.0));
        let above = ScoreBound::exclusive(-5e-324).first_key();
        assert!(order_key(-5e-324) < above && above <= order_key(0.0));
        assert_eq!(ScoreBound::inclusive(0.0).end_key(), order_key(5e-324));
    }
}
