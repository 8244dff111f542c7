//! Software 80-bit floating point, for `INCRBYFLOAT` and `HINCRBYFLOAT`.
//!
//! Valkey computes these commands in C's `long double`. On x86-64 that is the x87 extended format,
//! with a 64-bit significand and exponents up to ±16383. The result is printed with 17 decimal
//! places, so the format is visible to clients: 5000 + 0.1 is `5000.10000000000000009`. Neither
//! doubles nor exact decimals would produce the same text.
//!
//! `rustc_apfloat` provides correctly rounded conversion and addition. This module adds the syntax
//! of `strtold` and the formatting, and matches Redis and Valkey on x86-64 for every input. On
//! platforms with a different `long double`, their results differ from both.

use std::cmp::Ordering;

use num_bigint::BigUint;
use rustc_apfloat::ieee::{Double, X87DoubleExtended};
use rustc_apfloat::{Float, FloatConvert};

/// Input of this length or longer is rejected, to match the buffer size in Redis and Valkey.
const TEXT_BYTES_MAX: usize = 5 * 1024;
/// Parsed exponents are clamped to this magnitude, which is out of range in both bases. The library
/// saturates larger exponents in a way that depends on the number of digits.
const EXPONENT_LIMIT: i64 = 20_000;
/// Number of decimal places in formatted output.
const DECIMALS: u32 = 17;

/// An extended-precision number that is not NaN.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LongDouble(X87DoubleExtended);

impl LongDouble {
    /// Parses what C's `strtold` accepts (decimal, hexadecimal, `inf`), except for leading spaces
    /// and NaN. As in Redis and Valkey, values that overflow or underflow to zero are rejected.
    pub fn parse(text: &[u8]) -> Option<Self> {
        if text.len() >= TEXT_BYTES_MAX {
            return None;
        }
        let (is_negative, text) = split_sign(std::str::from_utf8(text).ok()?);
        let magnitude = if let Some(number) = parse_short_decimal(text.as_bytes()) {
            number
        } else if text.eq_ignore_ascii_case("inf") || text.eq_ignore_ascii_case("infinity") {
            X87DoubleExtended::INFINITY
        } else {
            parse_finite(text)?
        };
        Some(Self(if is_negative { -magnitude } else { magnitude }))
    }

    /// Converts an integer exactly.
    pub fn from_int(int: i64) -> Self {
        Self(X87DoubleExtended::from_i128(int.into()).value)
    }

    /// Converts a double, for replies that use this formatting. NaN becomes infinity.
    pub fn from_f64(value: f64) -> Self {
        let value = if value.is_nan() { f64::INFINITY.copysign(value) } else { value };
        Self(Double::from_bits(value.to_bits().into()).convert(&mut false).value)
    }

    /// Converts to the nearest double.
    pub fn to_f64(self) -> f64 {
        let double: Double = self.0.convert(&mut false).value;
        f64::from_bits(double.to_bits() as u64)
    }

    /// Returns the largest finite number.
    pub fn largest() -> Self {
        Self(X87DoubleExtended::largest())
    }

    pub fn negated(self) -> Self {
        Self(-self.0)
    }

    /// Compares two numbers. Positive and negative zero are equal.
    pub fn compare(self, other: Self) -> Ordering {
        self.0.partial_cmp(&other.0).expect("neither number is NaN")
    }

    pub fn is_infinite(self) -> bool {
        self.0.is_infinite()
    }

    /// Returns the sum, or `None` if it would be NaN (infinities of opposite signs).
    pub fn checked_add(self, other: Self) -> Option<Self> {
        let sum = (self.0 + other.0).value;
        (!sum.is_nan()).then_some(Self(sum))
    }

    /// Formats the number with at most 17 decimal places and no trailing zeros.
    pub fn to_text(self) -> String {
        let sign = if self.0.is_negative() { "-" } else { "" };
        if self.is_infinite() {
            return format!("{sign}inf");
        }
        let (fraction, exponent) = self.parts();
        let text = if exponent >= 0 {
            format!("{sign}{}", BigUint::from(fraction) << exponent)
        } else {
            let scale = 10u128.pow(DECIMALS);
            let scaled = round_shift(u128::from(fraction) * scale, exponent.unsigned_abs());
            let (whole, decimals) = (scaled / scale, scaled % scale);
            let text = format!("{sign}{whole}.{decimals:0width$}", width = DECIMALS as usize);
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        };
        if text == "-0" { "0".to_owned() } else { text }
    }

    /// Formats the number with 17 significant digits, like `%.17Lg` in C.
    pub fn to_general_text(self) -> String {
        let sign = if self.0.is_negative() { "-" } else { "" };
        if self.is_infinite() || self.0.is_zero() {
            return format!("{sign}{}", if self.0.is_zero() { "0" } else { "inf" });
        }
        let (fraction, exponent) = self.parts();
        let factor = BigUint::from(if exponent < 0 { 5u8 } else { 2 }).pow(exponent.unsigned_abs());
        let exact = (factor * fraction).to_string();
        let (kept, rest) = exact.split_at(exact.len().min(DECIMALS as usize));
        let (mut digits, rest): (u64, _) =
            (kept.parse().expect("17 digits"), rest.trim_end_matches('0'));
        digits += u64::from(rest > "5" || rest == "5" && digits % 2 == 1);
        let digits = digits.to_string();
        // The power of ten of the first digit. Rounding can have added a digit.
        let power = (exact.len() + digits.len() - kept.len()) as i32 + exponent.min(0) - 1;
        let with_point = |digits: &str, at: usize| {
            let text = format!("{sign}{}.{}", &digits[..at], &digits[at..]);
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        };
        match power {
            -4..0 => with_point(&("0".repeat(power.unsigned_abs() as usize) + &digits), 1),
            0..17 => with_point(&digits, power as usize + 1),
            _ => format!("{}e{power:+03}", with_point(&digits, 1)),
        }
    }

    /// Rounds toward zero. Returns `None` if the number is outside the range of an `i64`.
    pub fn truncate(self) -> Option<i64> {
        let [min, max] = [i64::MIN, i64::MAX].map(Self::from_int);
        (min.0 <= self.0 && self.0 <= max.0).then(|| self.0.to_i128(64).value as i64)
    }

    /// Returns the magnitude of a finite number as `fraction` × 2^`exponent`.
    fn parts(self) -> (u64, i32) {
        // The stored exponent has 15 bits and a bias.
        let bits = self.0.to_bits();
        (bits as u64, ((bits >> 64) as i32 & 0x7FFF).max(1) - 16383 - 63)
    }
}

/// Returns `value` / 2^`shift`, rounded to nearest with ties to even. `value` is below 2^127, and
/// `shift` is not 0.
fn round_shift(value: u128, shift: u32) -> u128 {
    let Some(quotient) = value.checked_shr(shift) else { return 0 };
    let (rest, half) = (value & ((1 << shift) - 1), 1 << (shift - 1));
    quotient + u128::from(rest > half || rest == half && quotient & 1 == 1)
}

/// Parses up to 18 digits with an optional point, much faster than [`parse_finite`]. Returns `None`
/// for zero and for any other text.
fn parse_short_decimal(text: &[u8]) -> Option<X87DoubleExtended> {
    let (mut digits, mut divisor, mut has_point) = (0u64, 1u64, false);
    for byte in (text.len() <= 18).then_some(text)? {
        match byte {
            b'0'..=b'9' => {
                digits = digits * 10 + u64::from(byte - b'0');
                divisor *= if has_point { 10 } else { 1 };
            }
            b'.' if !has_point => has_point = true,
            _ => return None,
        }
    }
    if digits == 0 {
        return None;
    }
    // Scale both numbers so that the quotient has exactly 64 bits.
    let (digit_zeros, divisor_zeros) = (digits.leading_zeros(), divisor.leading_zeros());
    let (digits, divisor) = (digits << digit_zeros, u128::from(divisor << divisor_zeros));
    let shift = 63 + u32::from(u128::from(digits) < divisor);
    let dividend = u128::from(digits) << shift;
    let quotient = dividend / divisor;
    // A tie is impossible, because an exact quotient has at most 64 significant bits.
    let rounded = quotient + u128::from(2 * (dividend - quotient * divisor) > divisor);
    let exponent = 16383 + 63 + divisor_zeros - digit_zeros - shift;
    let bits = u128::from(exponent) << 64 | u128::from(u64::try_from(rounded).ok()?);
    Some(X87DoubleExtended::from_bits(bits))
}

/// Parses a number without a sign. The syntax of the library differs from that of `strtold`, so the
/// text is checked here and passed on as `0.DIGITS` with an exponent.
fn parse_finite(text: &str) -> Option<X87DoubleExtended> {
    let (text, prefix, radix, marker, exponent_per_digit) = match text.split_at_checked(2) {
        Some(("0x" | "0X", rest)) => (rest, "0x", 16, 'p', 4),
        _ => (text, "", 10, 'e', 1),
    };
    let (mantissa, exponent) = match text.split_once([marker, marker.to_ascii_uppercase()]) {
        Some((mantissa, exponent)) => (mantissa, parse_exponent(exponent)?),
        None => (text, 0),
    };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = [whole, fraction].concat();
    if digits.is_empty() || !digits.chars().all(|digit| digit.is_digit(radix)) {
        return None;
    }
    let digits = digits.trim_start_matches('0');
    if digits.is_empty() {
        return Some(X87DoubleExtended::ZERO);
    }
    let exponent = exponent + (digits.len() as i64 - fraction.len() as i64) * exponent_per_digit;
    let exponent = exponent.clamp(-EXPONENT_LIMIT, EXPONENT_LIMIT);
    let number: X87DoubleExtended = format!("{prefix}0.{digits}{marker}{exponent}").parse().ok()?;
    number.is_finite_non_zero().then_some(number)
}

/// Parses the exponent after the `e` or `p`. Its magnitude saturates at 10^9.
fn parse_exponent(text: &str) -> Option<i64> {
    let (is_negative, digits) = split_sign(text);
    if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let magnitude = digits.parse().unwrap_or(i64::MAX).min(1_000_000_000);
    Some(if is_negative { -magnitude } else { magnitude })
}

/// Returns whether the text starts with a minus sign, and the text after its sign.
fn split_sign(text: &str) -> (bool, &str) {
    (text.starts_with('-'), text.strip_prefix(['+', '-']).unwrap_or(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(a: &str, b: &str) -> Option<String> {
        let (a, b) = (LongDouble::parse(a.as_bytes())?, LongDouble::parse(b.as_bytes())?);
        a.checked_add(b).map(LongDouble::to_text)
    }

    /// The expected strings are replies of Valkey 9.1 on x86-64 to `SET k first` followed by
    /// `INCRBYFLOAT k second`.
    #[test]
    fn sums_match_valkey() {
        for (first, second, text) in [
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("3.0", "1.000000000000000001", "4"),
            ("0", "-0", "0"),
            ("0x10", "0x.8p1", "17"),
            ("5000", "0.1", "5000.10000000000000009"),
            ("3.14", "-0.001", "3.139"),
            ("1e15", "0.3", "1000000000000000.29998779296875"),
            ("0.1", "0.2", "0.3"),
            ("1e-18", "0", "0"),
            ("5e-18", "0", "0"),
            ("1e-17", "5e-18", "0.00000000000000002"),
            ("18446744073709551615", "1", "18446744073709551616"),
            ("9007199254740993", "0.5", "9007199254740993.5"),
            ("+31081.128797", "-1.89800665963260062341078e-01", "31080.93899633403674088"),
            ("-1e-30", "+0x6116be49ee714186ebf.371a953ccap-181", "0"),
            (".5", "0x3ed91298b20411.40119b4fe5p-84", "0.5000000009145579"),
            (".5", "+0", "0.5"),
            ("-897335586671054395e-1763", "-72.7", "-72.7"),
            ("+104170003.466859970e13", "-.5", "1041700034668599699968"),
            (
                "0xcdc.3b5c7fb02dp160",
                "0.0001",
                "4811602283340579103247236060981944704256126721458176",
            ),
            ("1.061733217858128e-01", "+24847", "24847.10617332178581229"),
            ("840214.2909022", "622532719.66513030e-23", "840214.290902200000005"),
            ("-0x179.54ce255d6ep-87", "0xc9.3f2144d96fp75", "7602881641707318577987584"),
            ("+5968", "+3.77", "5971.77000000000000002"),
            ("+772228164.349536766e-8", "323.5", "331.22228164349536766"),
            ("-369966048380724023e-3861", "9626.66", "9626.66000000000000014"),
            ("+7.8041580100392e-01", "9476867982811.697", "9476867982812.47741508483886719"),
            ("+0.0001", "+256720352100681016e-3325", "0.0001"),
            ("521805", "2.1", "521807.09999999999999432"),
            ("+694936818.923473808e7", "0x518e5b3d0.a84014ba52p-184", "6949368189234738.080078125"),
            ("-179738268823297228e-273", "819889169.526488220e-34", "0"),
            (
                "0x57ed649a0a23750cf0.6cc0b31d58p96",
                "3.14",
                "128505916753735644815821602809752165226349821165568",
            ),
            (
                "0x161.2ac8098bb1p25",
                "+80116435973330.218750000000000",
                "80128286295269.310089111328125",
            ),
            (
                "+818487545.862740121e27",
                "87493476.701775529e-12",
                "818487545862740121023306058419929088",
            ),
            (
                "+1e-30",
                "+0x1d0.754bd781bep170",
                "695097756642207423537186693344966219997149693109862400",
            ),
            ("568323461002275949e-4179", "44.2", "44.2"),
            ("69549.88", "898711338781177982e-215", "69549.88000000000000256"),
            ("2.49653424025e-01", "-5582276493", "-5582276492.75034657586365938"),
            ("456599708514", "1624.758158", "456599710138.75815799832344055"),
            ("+18993.233", "+0.0001", "18993.23310000000000031"),
            (
                "+3.622575141798e-01",
                "+476764794.567919168e33",
                "476764794567919167996116961024295892418560",
            ),
            ("-5.", "1682073759", "1682073754"),
            ("+22659.491", "2.469e-01", "22659.73789999999999978"),
            ("0", "+562407642525718.1875", "562407642525718.1875"),
            ("38477268", "-4369.824096601637393", "38472898.17590339836169733"),
            ("-82.6", "+0xc19fd.3182094b8ap-2", "198188.69834761165193981"),
            ("+2641684246", "4e-01", "2641684246.39999999990686774"),
            (
                "7.3352351728642450900963e-01",
                "+112682860.77302958071",
                "112682861.50655309799913084",
            ),
            ("+590.622", "-901115484.518940316e-6", "-310.49348451894031603"),
            (
                "5640775493523296.0000000000000",
                "208510706.74380502104759",
                "5640775702034002.74365234375",
            ),
            ("-0xfca29ed4.5f433701edp-13", "-0.0001", "-517396.96352433097749213"),
            ("735174910058387234e-4508", "+80.131", "80.131"),
            ("+26817838339297.9296875000000000", "+.5", "26817838339298.4296875"),
        ] {
            assert_eq!(sum(first, second).as_deref(), Some(text), "{first} + {second}");
        }
    }

    proptest::proptest! {
        #[test]
        fn short_decimals_match_the_library(
            text in "[1-9][0-9]{0,8}\\.[0-9]{0,8}|0?\\.[0-9]{0,15}[1-9]",
        ) {
            let expected = parse_finite(&text).expect("the text is a number").to_bits();
            assert_eq!(parse_short_decimal(text.as_bytes()).map(Float::to_bits), Some(expected));
        }
    }

    #[test]
    fn invalid_numbers_are_rejected() {
        for text in [
            "",
            "+",
            "-",
            ".",
            "e5",
            "1e",
            "1e+",
            "1 ",
            " 1",
            "1_0",
            "nan",
            "0x",
            "0x.",
            "0x1p",
            "1p5",
            "infx",
            "--1",
            "1.2.3",
            "1e5.5",
            "1\0",
            "1e5000",
            "-1e5000",
            "1e-5000",
            "1e99999999999999999999",
            "1e-99999999999999999999",
            "0x1p20000",
            "0x1p-20000",
        ] {
            assert_eq!(LongDouble::parse(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(LongDouble::parse(&[b'1'; TEXT_BYTES_MAX]), None);
    }

    #[test]
    fn many_digits_can_offset_a_huge_exponent() {
        let zeros = "0".repeat(5000);
        for text in [format!("0X0.{zeros}1P20004"), format!("1{zeros}E-5000")] {
            assert_eq!(sum(&text, "0").as_deref(), Some("1"));
        }
        assert_eq!(sum(&format!("0x0.{zeros}1p99999"), "0"), None);
    }

    #[test]
    fn opposite_infinities_have_no_sum() {
        assert_eq!(sum("inf", "1").as_deref(), Some("inf"));
        assert_eq!(sum("1", "-Infinity").as_deref(), Some("-inf"));
        assert_eq!(sum("+inf", "-inf"), None);
    }

    #[test]
    fn integers_and_doubles_convert_exactly() {
        for int in [0, 1, -1, i64::MAX, i64::MIN, 123_456_789_012_345_678] {
            assert_eq!(LongDouble::from_int(int).to_text(), int.to_string());
        }
        for (value, text) in [
            (0.5, "0.5"),
            (-0.1, "-0.10000000000000001"),
            (1e22, "10000000000000000000000"),
            (0.0, "0"),
        ] {
            assert_eq!(LongDouble::from_f64(value).to_text(), text);
        }
        assert_eq!(LongDouble::from_f64(5e-324).to_text(), "0");
    }
}
