//! Formats Lua numbers as command arguments and in C's `%g` format.

use std::io::Write;

use tsubame_types::double::{as_integer, format_double};

/// Appends a number as a command argument: as an integer if it is one, otherwise as
/// [`format_double`] does, which round-trips.
pub(super) fn format_argument(out: &mut Vec<u8>, number: f64) {
    match as_integer(number) {
        Some(integer) => out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes()),
        // Matches what C prints for 0/0 on x86-64.
        None if number.is_nan() && number.is_sign_negative() => out.extend_from_slice(b"-nan"),
        None => out.extend_from_slice(format_double(number).as_bytes()),
    }
}

/// Appends a number in C's `%.<precision>g` format.
pub(super) fn format_general(out: &mut Vec<u8>, number: f64, precision: usize) {
    if number.is_nan() || number.is_infinite() {
        if number.is_sign_negative() {
            out.push(b'-');
        }
        return out.extend_from_slice(if number.is_nan() { b"nan" } else { b"inf" });
    }
    let precision = precision.max(1);
    // Fast path: most numbers are integers that fit the precision.
    if let Some(integer) = as_integer(number)
        && integer.unsigned_abs() < 10u64.saturating_pow(precision as u32)
        && !(integer == 0 && number.is_sign_negative())
    {
        return out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
    }
    // The shortest text that round-trips is much cheaper, and equal if it needs no rounding.
    if precision <= f64::DIGITS as usize && (1e-4..1e15).contains(&number.abs()) {
        let start = out.len();
        write!(out, "{number}").expect("writing to a Vec");
        if out.len() - start <= precision {
            return;
        }
        out.truncate(start);
    }
    format_rounded(out, number, precision);
}

fn format_rounded(out: &mut Vec<u8>, number: f64, precision: usize) {
    let text = format!("{number:.*e}", precision - 1);
    let (mantissa, exponent) = text.split_once('e').expect("scientific notation has an exponent");
    let exponent: i32 = exponent.parse().expect("exponent is a decimal integer");
    if exponent < -4 || exponent >= precision as i32 {
        out.extend_from_slice(without_trailing_zeros(mantissa).as_bytes());
        let sign = if exponent < 0 { '-' } else { '+' };
        write!(out, "e{sign}{:02}", exponent.unsigned_abs()).expect("writing to a Vec");
    } else {
        let decimals = (precision as i32 - 1 - exponent) as usize;
        let text = format!("{number:.decimals$}");
        out.extend_from_slice(without_trailing_zeros(&text).as_bytes());
    }
}

fn without_trailing_zeros(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(push: impl Fn(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        push(&mut out);
        String::from_utf8(out).unwrap()
    }

    /// The expected values come from `redis.call('echo', number)` on Valkey 9.1.
    #[test]
    fn argument_uses_the_shortest_representation() {
        for (number, expected) in [
            (3.0, "3"),
            (-0.0, "0"),
            (1e17, "100000000000000000"),
            (9_223_372_036_854_775_808.0, "9223372036854776000"),
            (1e19, "1e+19"),
            (1.5e25, "1.5e+25"),
            (1.234_567_890_123e20, "1.234567890123e+20"),
            (0.1, "0.1"),
            (0.000_001, "0.000001"),
            (1e-7, "1e-7"),
            (1.23456e-5, "1.23456e-5"),
            (1.234_567_890_123_456_7e-3, "0.0012345678901234567"),
            (5e-324, "5e-324"),
            (123_456.789, "123456.789"),
            (1.0 / 3.0, "0.3333333333333333"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
        ] {
            assert_eq!(text(|out| format_argument(out, number)), expected);
        }
    }

    proptest::proptest! {
        #[test]
        fn shortcuts_agree_with_rounding(digits: i32, shift in 0..31, exponent in -12..9, precision in 1..18usize) {
            let number: f64 = format!("{}e{exponent}", digits >> shift).parse().unwrap();
            let rounded = text(|out| format_rounded(out, number, precision));
            assert_eq!(text(|out| format_general(out, number, precision)), rounded);
        }
    }

    #[test]
    fn general_format_matches_c() {
        for (number, precision, expected) in [
            (0.0, 14, "0"),
            (100_000.0, 14, "100000"),
            (1e15, 14, "1e+15"),
            (0.1, 14, "0.1"),
            (1.0 / 3.0, 14, "0.33333333333333"),
            (1e-5, 14, "1e-05"),
            (1234.5678, 3, "1.23e+03"),
            (9.99, 2, "10"),
            (-2.5, 14, "-2.5"),
            (1e300, 14, "1e+300"),
        ] {
            assert_eq!(text(|out| format_general(out, number, precision)), expected);
        }
    }
}
