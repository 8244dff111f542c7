//! Reads and writes big-endian integers of arbitrary width at any bit offset of a string, for
//! `BITFIELD`.

/// The type of a field: signed with up to 64 bits or unsigned with up to 63, so that every value
/// fits in an `i64`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FieldType {
    pub is_signed: bool,
    pub bits: u32,
}

/// How to handle a value that does not fit its field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overflow {
    /// Keeps the low bits.
    Wrap,
    /// Clamps to the range of the field.
    Saturate,
    Fail,
}

/// Maximum number of bytes that an unaligned field can span.
const SPAN_BYTES: usize = 9;

impl FieldType {
    /// Returns the value of the field at bit `offset`. Bits past the end of the string read as
    /// zero.
    pub fn read(self, bytes: &[u8], offset: u64) -> i64 {
        let (window, _) = load_window(bytes, offset);
        self.decode_top_bits((window << (offset % 8) >> 64) as u64)
    }

    /// Writes the field at bit `offset`. The value must fit the field, and the field must lie
    /// within `bytes`.
    pub fn write(self, bytes: &mut [u8], offset: u64, value: i64) {
        let (old, len) = load_window(bytes, offset);
        let align_to_field = |bits: u64| u128::from(bits << (64 - self.bits)) << 64 >> (offset % 8);
        let new = old & !align_to_field(u64::MAX) | align_to_field(value as u64);
        let start = (offset / 8) as usize;
        bytes[start..start + len].copy_from_slice(&new.to_be_bytes()[..len]);
    }

    /// Converts `value` to the range of the field. Returns `None` if it overflows and the policy is
    /// `Fail`.
    pub fn apply_overflow(self, value: i128, overflow: Overflow) -> Option<i64> {
        let (min, max) = match self.is_signed {
            true => (-(1 << (self.bits - 1)), (1 << (self.bits - 1)) - 1),
            false => (0, (1i128 << self.bits) - 1),
        };
        if (min..=max).contains(&value) {
            return Some(value as i64);
        }
        match overflow {
            Overflow::Wrap => Some(self.decode_top_bits((value as u64) << (64 - self.bits))),
            Overflow::Saturate => Some(value.clamp(min, max) as i64),
            Overflow::Fail => None,
        }
    }

    /// Extracts the value of the field from the top bits of `word`.
    fn decode_top_bits(self, word: u64) -> i64 {
        let shift = 64 - self.bits;
        if self.is_signed { word as i64 >> shift } else { (word >> shift) as i64 }
    }
}

/// Loads up to nine bytes, starting with the one that contains bit `offset`, into the top of a
/// big-endian integer. Also returns the number of bytes loaded.
fn load_window(bytes: &[u8], offset: u64) -> (u128, usize) {
    let start = usize::try_from(offset / 8).unwrap_or(usize::MAX).min(bytes.len());
    let len = SPAN_BYTES.min(bytes.len() - start);
    let mut window = [0; 16];
    window[..len].copy_from_slice(&bytes[start..start + len]);
    (u128::from_be_bytes(window), len)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn field_type() -> impl Strategy<Value = FieldType> {
        prop_oneof![
            (1u32..=64).prop_map(|bits| FieldType { is_signed: true, bits }),
            (1u32..=63).prop_map(|bits| FieldType { is_signed: false, bits }),
        ]
    }

    /// Formats bytes as a string of zeros and ones.
    fn to_bit_string(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:08b}")).collect()
    }

    proptest! {
        #[test]
        fn write_changes_only_the_bits_of_the_field(
            field in field_type(),
            old in vec(any::<u8>(), 9..20),
            offset in 0u64..8 * 11,
            value: i64,
        ) {
            let end = offset as usize + field.bits as usize;
            let mut bytes = old.clone();
            bytes.resize(bytes.len().max(end.div_ceil(8)), 0);
            let before = to_bit_string(&bytes);
            let value = field.apply_overflow(value.into(), Overflow::Wrap).expect("wrapping never fails");
            field.write(&mut bytes, offset, value);
            let expected = &format!("{value:064b}")[64 - field.bits as usize..];
            let after = [&before[..offset as usize], expected, &before[end..]].concat();
            prop_assert_eq!(to_bit_string(&bytes), after);
            prop_assert_eq!(field.read(&bytes, offset), value);
        }
    }

    #[test]
    fn overflow_wraps_saturates_or_fails() {
        let (u2, i3) =
            (FieldType { is_signed: false, bits: 2 }, FieldType { is_signed: true, bits: 3 });
        let long = FieldType { is_signed: true, bits: 64 };
        for (field, value, wrapped, saturated) in [
            (u2, 3, 3, 3),
            (u2, 4, 0, 3),
            (u2, -1, 3, 0),
            (i3, -4, -4, -4),
            (i3, 4, -4, 3),
            (i3, -5, 3, -4),
            (long, 1 << 63, i64::MIN, i64::MAX),
            (long, -(1 << 63) - 1, i64::MAX, i64::MIN),
        ] {
            assert_eq!(field.apply_overflow(value, Overflow::Wrap), Some(wrapped));
            assert_eq!(field.apply_overflow(value, Overflow::Saturate), Some(saturated));
            let fits = i128::from(wrapped) == value;
            assert_eq!(field.apply_overflow(value, Overflow::Fail), fits.then_some(wrapped));
        }
    }

    #[test]
    fn bits_past_the_end_read_as_zero() {
        let byte = FieldType { is_signed: false, bits: 8 };
        assert_eq!(byte.read(b"\xff", 4), 0xf0);
        assert_eq!(byte.read(b"\xff", 8), 0);
        assert_eq!(byte.read(b"", u64::MAX), 0);
    }
}
