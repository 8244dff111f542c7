//! `struct`: packs numbers and strings into binary data, compatible with Roberto Ierusalimschy's
//! struct library.
//!
//! A format is a sequence of options: `<` and `>` set the byte order, `!n` sets the alignment, `x`
//! is a zero byte, `b` `h` `i`*n* `l` `T` are integers (uppercase is unsigned), `f` and `d` are
//! floating point, `s` is a NUL-terminated string, and `c`*n* is *n* bytes.

use crate::lua::{Frame, LuaResult, LuaType, Raised, truncate};
use crate::sandbox::{add_function, add_library};

/// The largest `n` of `i`*n* and `I`*n*.
const INTEGER_BYTES_MAX: usize = 32;
/// The alignment for `!` without a number.
const NATIVE_ALIGNMENT: usize = 8;

/// Adds the library to the globals on top of the stack.
pub(crate) fn register(frame: &mut Frame<'_>) {
    frame.push_table(0, 4);
    add_function(frame, "pack", pack);
    add_function(frame, "unpack", unpack);
    add_function(frame, "size", size);
    add_library(frame, &["struct"]);
}

/// One element of a format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FormatItem {
    Padding,
    Integer {
        signed: bool,
    },
    Float,
    Double,
    /// A NUL-terminated string.
    CString,
    /// A fixed number of bytes. A size of 0 means the whole string when packing, and the length
    /// given by the previous value when unpacking.
    Chars,
}

/// A format parser: the current settings and the remaining options.
struct Format<'f> {
    rest: &'f [u8],
    big_endian: bool,
    alignment: usize,
    /// `struct.size` ignores unknown alphanumeric options.
    skips_unknown_letters: bool,
}

impl<'f> Format<'f> {
    fn new(text: &'f [u8]) -> Format<'f> {
        // The original library treats the format as a C string.
        let rest = crate::errors::until_nul(text);
        Format { rest, big_endian: false, alignment: 1, skips_unknown_letters: false }
    }

    fn parse_count(&mut self, frame: &Frame<'_>, default: usize) -> Result<usize, Raised> {
        if !self.rest.first().is_some_and(u8::is_ascii_digit) {
            return Ok(default);
        }
        let mut count: usize = 0;
        while let Some((digit, rest)) = self.rest.split_first().filter(|(d, _)| d.is_ascii_digit())
        {
            self.rest = rest;
            let digit = usize::from(digit - b'0');
            count = count
                .checked_mul(10)
                .and_then(|count| count.checked_add(digit))
                .filter(|&count| count <= i32::MAX as usize)
                .ok_or_else(|| frame.raise("integral size overflow"))?;
        }
        Ok(count)
    }

    /// Returns the next item, its size, and the padding that aligns it at `offset`.
    fn next(
        &mut self,
        frame: &Frame<'_>,
        offset: usize,
    ) -> Result<Option<(FormatItem, usize, usize)>, Raised> {
        while let Some((&option, rest)) = self.rest.split_first() {
            self.rest = rest;
            let (item, size) = match option {
                b'x' => (FormatItem::Padding, 1),
                b'b' | b'B' => (FormatItem::Integer { signed: option == b'b' }, 1),
                b'h' | b'H' => (FormatItem::Integer { signed: option == b'h' }, 2),
                b'l' | b'L' => (FormatItem::Integer { signed: option == b'l' }, 8),
                b'T' => (FormatItem::Integer { signed: false }, 8),
                b'i' | b'I' => {
                    let size = self.parse_count(frame, 4)?;
                    if size > INTEGER_BYTES_MAX {
                        return Err(frame.raise(format!(
                            "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                        )));
                    }
                    (FormatItem::Integer { signed: option == b'i' }, size)
                }
                b'f' => (FormatItem::Float, 4),
                b'd' => (FormatItem::Double, 8),
                b's' => (FormatItem::CString, 0),
                b'c' => (FormatItem::Chars, self.parse_count(frame, 1)?),
                _ => {
                    self.apply_option(frame, option)?;
                    continue;
                }
            };
            let padding = if size == 0 || item == FormatItem::Chars {
                0
            } else {
                let alignment = size.min(self.alignment);
                // As in the original, this mask is also used for sizes that are not a power of two.
                alignment.wrapping_sub(offset & (alignment - 1)) & (alignment - 1)
            };
            return Ok(Some((item, size, padding)));
        }
        Ok(None)
    }

    /// Applies an option that does not describe data.
    fn apply_option(&mut self, frame: &Frame<'_>, option: u8) -> Result<(), Raised> {
        match option {
            b' ' => {}
            _ if self.skips_unknown_letters && option.is_ascii_alphanumeric() => {}
            b'>' => self.big_endian = true,
            b'<' => self.big_endian = false,
            b'!' => {
                let alignment = self.parse_count(frame, NATIVE_ALIGNMENT)?;
                if !alignment.is_power_of_two() {
                    return Err(frame.raise(format!("alignment {alignment} is not a power of 2")));
                }
                self.alignment = alignment;
            }
            _ => {
                let option = char::from(option);
                return Err(frame.arg_error(1, &format!("invalid format option '{option}'")));
            }
        }
        Ok(())
    }
}

fn pack(frame: &mut Frame<'_>) -> LuaResult {
    let mut format = Format::new(frame.check_bytes(1)?);
    let mut out = Vec::new();
    let mut arg = 2;
    while let Some((item, size, padding)) = format.next(frame, out.len())? {
        out.resize(out.len() + padding, 0);
        match item {
            FormatItem::Padding => {
                out.push(0);
                continue;
            }
            FormatItem::Integer { .. } => {
                let number = number_argument(frame, arg)?;
                push_integer(&mut out, number, size, format.big_endian);
            }
            FormatItem::Float => {
                let bytes = (number_argument(frame, arg)? as f32).to_le_bytes();
                push_ordered(&mut out, bytes, format.big_endian);
            }
            FormatItem::Double => {
                let bytes = number_argument(frame, arg)?.to_le_bytes();
                push_ordered(&mut out, bytes, format.big_endian);
            }
            FormatItem::CString => {
                out.extend_from_slice(text_argument(frame, arg)?);
                out.push(0);
            }
            FormatItem::Chars => {
                let text = text_argument(frame, arg)?;
                let size = if size == 0 { text.len() } else { size };
                // The original reports the index of the next argument in this error.
                let text =
                    text.get(..size).ok_or_else(|| frame.arg_error(arg + 1, "string too short"))?;
                out.extend_from_slice(text);
            }
        }
        arg += 1;
    }
    frame.push_bytes(&out);
    Ok(1)
}

/// The original reports the first missing argument as nil instead of "no value".
fn check_present(frame: &Frame<'_>, n: usize, expected: &str) -> Result<(), Raised> {
    if n == frame.arg_count() + 1 {
        return Err(frame.arg_error(n, &format!("{expected} expected, got nil")));
    }
    Ok(())
}

fn number_argument(frame: &Frame<'_>, n: usize) -> Result<f64, Raised> {
    check_present(frame, n, "number")?;
    frame.check_number(n)
}

fn text_argument<'l>(frame: &Frame<'l>, n: usize) -> Result<&'l [u8], Raised> {
    check_present(frame, n, "string")?;
    frame.check_bytes(n)
}

fn push_ordered<const N: usize>(out: &mut Vec<u8>, mut little: [u8; N], big_endian: bool) {
    if big_endian {
        little.reverse();
    }
    out.extend_from_slice(&little);
}

fn push_integer(out: &mut Vec<u8>, number: f64, size: usize, big_endian: bool) {
    let value = if number < 0.0 { truncate(number) as u64 } else { truncate_unsigned(number) };
    let mut bytes = [0; INTEGER_BYTES_MAX];
    bytes[..8].copy_from_slice(&value.to_le_bytes());
    let bytes = &mut bytes[..size];
    if big_endian {
        bytes.reverse();
    }
    out.extend_from_slice(bytes);
}

/// Converts a non-negative double to `u64` like a C cast on x86-64.
fn truncate_unsigned(number: f64) -> u64 {
    const HALF: f64 = 9_223_372_036_854_775_808.0;
    if number < HALF {
        truncate(number) as u64
    } else {
        (truncate(number - HALF) as u64) ^ (1 << 63)
    }
}

fn unpack(frame: &mut Frame<'_>) -> LuaResult {
    let mut format = Format::new(frame.check_bytes(1)?);
    let data = frame.check_bytes(2)?;
    let start = if frame.is_nil_or_none(3) { 1 } else { frame.check_integer(3)? };
    if start == 0 {
        return Err(frame.arg_error(3, "offset must be 1 or greater"));
    }
    // A negative offset wraps around to a position beyond the end of the data.
    let mut position = start.wrapping_sub(1) as usize;
    let mut value_count: usize = 0;
    while let Some((item, size, padding)) = format.next(frame, position)? {
        position = position.saturating_add(padding);
        let too_short = |frame: &Frame<'_>| frame.arg_error(2, "data string too short");
        if size > data.len() || position > data.len() - size {
            return Err(too_short(frame));
        }
        // One slot for the value and one for the final position.
        if !frame.check_stack(2) {
            return Err(frame.raise("stack overflow (too many results)"));
        }
        let bytes = &data[position..position + size];
        position += size;
        match item {
            FormatItem::Padding => continue,
            FormatItem::Integer { signed } => {
                frame.push_number(read_integer(bytes, signed, format.big_endian));
            }
            FormatItem::Float => {
                let bytes: [u8; 4] = to_little_endian(bytes, format.big_endian);
                frame.push_number(f32::from_le_bytes(bytes).into());
            }
            FormatItem::Double => {
                frame.push_number(f64::from_le_bytes(to_little_endian(bytes, format.big_endian)))
            }
            FormatItem::CString => {
                let Some(len) = memchr::memchr(0, &data[position..]) else {
                    return Err(frame.raise("unfinished string in data"));
                };
                frame.push_bytes(&data[position..position + len]);
                position += len + 1;
            }
            FormatItem::Chars if size == 0 => {
                if value_count == 0 || frame.kind(-1) != LuaType::Number {
                    return Err(frame.raise("format 'c0' needs a previous size"));
                }
                let size = frame.number(-1).map_or(0, truncate) as u64 as usize;
                frame.pop(1);
                if size > data.len() || position > data.len() - size {
                    return Err(too_short(frame));
                }
                frame.push_bytes(&data[position..position + size]);
                position += size;
                continue; // The string replaces the length, so the count is unchanged.
            }
            FormatItem::Chars => frame.push_bytes(bytes),
        }
        value_count += 1;
    }
    frame.push_number(position.wrapping_add(1) as i64 as f64);
    Ok(value_count + 1)
}

fn to_little_endian<const N: usize>(bytes: &[u8], big_endian: bool) -> [u8; N] {
    let mut little = [0; N];
    little.copy_from_slice(bytes);
    if big_endian {
        little.reverse();
    }
    little
}

fn read_integer(bytes: &[u8], signed: bool, big_endian: bool) -> f64 {
    let mut value: u64 = 0;
    let mut add = |byte: u8| value = value << 8 | u64::from(byte);
    if big_endian {
        bytes.iter().for_each(|&byte| add(byte));
    } else {
        bytes.iter().rev().for_each(|&byte| add(byte));
    }
    if !signed {
        return value as f64;
    }
    let unused_bits = 64u32.saturating_sub(8 * bytes.len() as u32);
    if unused_bits == 64 {
        return 0.0;
    }
    (((value << unused_bits) as i64) >> unused_bits) as f64
}

fn size(frame: &mut Frame<'_>) -> LuaResult {
    let mut format = Format::new(frame.check_bytes(1)?);
    format.skips_unknown_letters = true;
    let mut total: usize = 0;
    while let Some((item, size, padding)) = format.next(frame, total)? {
        if item == FormatItem::CString {
            return Err(frame.arg_error(1, "option 's' has no fixed size"));
        }
        if item == FormatItem::Chars && size == 0 {
            return Err(frame.arg_error(1, "option 'c0' has no fixed size"));
        }
        total += padding + size;
    }
    frame.push_number(total as f64);
    Ok(1)
}
