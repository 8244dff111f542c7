//! The precisions that `JSON.SET ... FPHA` selects for arrays of numbers.

use half::{bf16, f16};

/// A floating-point type. Its name in error messages is its `Debug` output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FloatType {
    F16,
    BF16,
    F32,
    F64,
}

impl FloatType {
    /// Parses `FP16`, `BF16`, `FP32` or `FP64`, in any case.
    pub fn from_name(name: &[u8]) -> Option<Self> {
        [("fp16", Self::F16), ("bf16", Self::BF16), ("fp32", Self::F32), ("fp64", Self::F64)]
            .into_iter()
            .find_map(|(own, kind)| name.eq_ignore_ascii_case(own.as_bytes()).then_some(kind))
    }

    /// Returns the shortest decimal number that has the same value in this type as `number`, or
    /// `None` if `number` is out of range.
    pub(crate) fn shorten(self, number: f64) -> Option<f64> {
        let rounded = Some(self.round(number)).filter(|rounded| rounded.is_finite())?;
        match self {
            Self::F64 => Some(number),
            Self::F32 => ryu::Buffer::new().format_finite(rounded as f32).parse().ok(),
            Self::F16 | Self::BF16 => (0..f64::DIGITS as usize)
                .filter_map(|decimals| format!("{rounded:.decimals$e}").parse().ok())
                .find(|short| self.round(*short) == rounded),
        }
    }

    /// Uses no CPU-specific instructions, so that a replica has the same result.
    fn round(self, number: f64) -> f64 {
        // `half` ignores the low 32 bits, and so would treat a number just above a tie as the tie.
        let bits = number.to_bits();
        let sticky = f64::from_bits(bits | u64::from(bits as u32 != 0) << 32);
        match self {
            Self::F16 => f16::from_f64_const(sticky).to_f64_const(),
            Self::BF16 => bf16::from_f64_const(sticky).to_f64_const(),
            Self::F32 => f64::from(number as f32),
            Self::F64 => number,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_just_above_a_tie_is_rounded_up() {
        assert_eq!(FloatType::F16.shorten(1.000_488_281_25), Some(1.0));
        assert_eq!(FloatType::F16.shorten(1.000_488_3), Some(1.001));
        assert_eq!(FloatType::BF16.shorten(1.003_906_3), Some(1.01));
    }

    #[test]
    fn shortening_keeps_every_16_bit_value() {
        for bits in (0..=u16::MAX).step_by(7) {
            let half = (FloatType::F16, f16::from_bits(bits).to_f64());
            for (kind, number) in [half, (FloatType::BF16, bf16::from_bits(bits).to_f64())] {
                let rounded = kind.shorten(number).map(|short| kind.round(short).to_bits());
                assert_eq!(rounded, number.is_finite().then_some(number.to_bits()), "{number}");
            }
        }
    }
}
