//! Numbers and their arithmetic.

use std::cmp::Ordering;

use crate::Error;

/// A JSON number. `1` and `1.0` are different numbers that compare as equal.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Number {
    /// An integer in the range of `i64` or `u64`.
    Integer(i128),
    /// A finite double.
    Double(f64),
}

/// An arithmetic operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Add,
    Multiply,
    Power,
}

impl Number {
    /// Parses a number in canonical text.
    pub(crate) fn from_canonical(text: &[u8]) -> Option<Self> {
        let text = str::from_utf8(text).ok()?;
        text.parse().map(Self::Integer).or_else(|_| text.parse().map(Self::Double)).ok()
    }

    /// Appends the shortest text that is parsed as the same number.
    pub fn write(self, out: &mut Vec<u8>) {
        match self {
            Self::Integer(number) => {
                out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
            }
            Self::Double(number) => {
                out.extend_from_slice(ryu::Buffer::new().format_finite(number).as_bytes());
            }
        }
    }

    pub fn to_f64(self) -> f64 {
        match self {
            Self::Integer(number) => number as f64,
            Self::Double(number) => number,
        }
    }

    /// Applies `operation`. The result is an integer if both operands are and it fits in 64 bits.
    pub fn apply(self, operation: Operation, operand: Self) -> Result<Self, Error> {
        if let (Self::Integer(left), Self::Integer(right)) = (self, operand) {
            let exact = match operation {
                Operation::Add => left.checked_add(right),
                Operation::Multiply => left.checked_mul(right),
                Operation::Power => right.try_into().ok().and_then(|right| left.checked_pow(right)),
            };
            let range = i128::from(i64::MIN)..=i128::from(u64::MAX);
            if let Some(exact) = exact.filter(|exact| range.contains(exact)) {
                return Ok(Self::Integer(exact));
            }
        }
        let (left, right) = (self.to_f64(), operand.to_f64());
        let result = match operation {
            Operation::Add => left + right,
            Operation::Multiply => left * right,
            // The system's `pow` may round differently on a replica.
            Operation::Power => libm::pow(left, right),
        };
        if result.is_finite() { Ok(Self::Double(result)) } else { Err(Error::NotFinite) }
    }

    /// Compares the exact values.
    pub(crate) fn compare(self, other: Self) -> Ordering {
        let whole = |number| match number {
            Self::Integer(number) => number,
            Self::Double(number) => number as i128,
        };
        let rounded = self.to_f64().partial_cmp(&other.to_f64()).expect("numbers are finite");
        // Large integers that differ can round to the same double.
        rounded.then_with(|| whole(self).cmp(&whole(other)))
    }
}
