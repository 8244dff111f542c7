//! `bit`: bitwise operations on the low 32 bits of numbers, compatible with LuaBitOp 1.0.2.

use crate::lua::{Frame, LuaResult, Raised};
use crate::sandbox::{add_function, add_library};

/// Adds the library to the globals on top of the stack.
pub(crate) fn register(frame: &mut Frame<'_>) {
    frame.push_table(0, 12);
    add_function(frame, "tobit", |frame| {
        let bits = bits_arg(frame, 1)?;
        push_result(frame, bits)
    });
    add_function(frame, "bnot", |frame| {
        let bits = bits_arg(frame, 1)?;
        push_result(frame, !bits)
    });
    add_function(frame, "bswap", |frame| {
        let bits = bits_arg(frame, 1)?;
        push_result(frame, bits.swap_bytes())
    });
    add_function(frame, "band", |frame| fold(frame, |a, b| a & b));
    add_function(frame, "bor", |frame| fold(frame, |a, b| a | b));
    add_function(frame, "bxor", |frame| fold(frame, |a, b| a ^ b));
    add_function(frame, "lshift", |frame| shift(frame, |bits, count| bits << count));
    add_function(frame, "rshift", |frame| shift(frame, |bits, count| bits >> count));
    add_function(frame, "arshift", |frame| {
        shift(frame, |bits, count| (bits as i32 >> count) as u32)
    });
    add_function(frame, "rol", |frame| shift(frame, u32::rotate_left));
    add_function(frame, "ror", |frame| shift(frame, u32::rotate_right));
    add_function(frame, "tohex", tohex);
    add_library(frame, &["bit"]);
}

/// Returns the low 32 bits of argument `n`, rounded to the nearest integer.
fn bits_arg(frame: &Frame<'_>, n: usize) -> Result<u32, Raised> {
    // Adding 2^52 + 2^51 leaves the integer in the low bits of the double, whatever its sign.
    const BIAS: f64 = 6_755_399_441_055_744.0;
    frame.check_number(n).map(|number| (number + BIAS).to_bits() as u32)
}

fn push_result(frame: &mut Frame<'_>, bits: u32) -> LuaResult {
    frame.push_number((bits as i32).into());
    Ok(1)
}

fn fold(frame: &mut Frame<'_>, operation: impl Fn(u32, u32) -> u32) -> LuaResult {
    let mut bits = bits_arg(frame, 1)?;
    for n in 2..=frame.arg_count() {
        bits = operation(bits, bits_arg(frame, n)?);
    }
    push_result(frame, bits)
}

fn shift(frame: &mut Frame<'_>, operation: impl Fn(u32, u32) -> u32) -> LuaResult {
    let bits = bits_arg(frame, 1)?;
    let count = bits_arg(frame, 2)? & 31;
    push_result(frame, operation(bits, count))
}

/// `bit.tohex`. Argument 2 is the number of digits, and selects uppercase if it is negative.
fn tohex(frame: &mut Frame<'_>) -> LuaResult {
    let bits = bits_arg(frame, 1)?;
    let digit_count = if frame.arg_count() < 2 { 8 } else { bits_arg(frame, 2)? as i32 };
    let text = if digit_count < 0 { format!("{bits:08X}") } else { format!("{bits:08x}") };
    let width = digit_count.unsigned_abs().min(8) as usize;
    frame.push_bytes(&text.as_bytes()[8 - width..]);
    Ok(1)
}
