//! Parses the arguments shared by the newer hash commands: `FIELDS numfields field ...` and expiry
//! times.

use tsubame_base::protocol::{Args, parse_i64};

use crate::commands::{CommandError, Cx};

/// Returns the usual error for a `numfields` that does not match the arguments.
pub(super) fn numfields_error() -> CommandError {
    CommandError::err("numfields should be greater than 0 and match the provided number of fields")
}

/// Parses `FIELDS numfields field ...` at `index` and returns the fields. Fails with `mismatch` if
/// the count is wrong.
pub(super) fn parse_at<'a>(
    args: &Args<'a>,
    index: usize,
    mismatch: CommandError,
) -> Result<Args<'a>, CommandError> {
    if !args.is(index, "fields") {
        return Err(CommandError::Syntax);
    }
    parse_counted(args, index, 1, mismatch)
}

/// Returns the index of the first `FIELDS` at or after `start` that is not the last argument.
pub(super) fn find_keyword(args: &Args<'_>, start: usize) -> Result<usize, CommandError> {
    (start..args.len() - 1).find(|&index| args.is(index, "fields")).ok_or_else(numfields_error)
}

/// Returns the `numfields * width` arguments that follow `FIELDS numfields` at `index`.
pub(super) fn parse_counted<'a>(
    args: &Args<'a>,
    index: usize,
    width: usize,
    mismatch: CommandError,
) -> Result<Args<'a>, CommandError> {
    let count = parse_i64(args.at(index + 1)).ok_or(CommandError::NotInteger)?;
    let rest = args.from(index + 2);
    let expected = usize::try_from(count).ok().and_then(|count| count.checked_mul(width));
    if count < 1 || expected != Some(rest.len()) {
        return Err(mismatch);
    }
    Ok(rest)
}

/// The unit of a time argument, and whether it is a Unix time or relative to now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TimeFormat {
    pub(super) millis: bool,
    pub(super) absolute: bool,
}

impl TimeFormat {
    /// Returns the format of the option EX, PX, EXAT or PXAT.
    pub(super) fn from_option(option: &[u8]) -> Option<Self> {
        let (millis, absolute) = match option.to_ascii_lowercase().as_slice() {
            b"ex" => (false, false),
            b"px" => (true, false),
            b"exat" => (false, true),
            b"pxat" => (true, true),
            _ => return None,
        };
        Some(Self { millis, absolute })
    }

    /// Parses a time argument into Unix milliseconds. It may be in the past, but must not be
    /// negative.
    pub(super) fn parse_expiry_ms(self, cx: &Cx<'_>, text: &[u8]) -> Result<u64, CommandError> {
        let value = parse_i64(text).ok_or(CommandError::NotInteger)?;
        let millis = if self.millis { Some(value) } else { value.checked_mul(1000) };
        let base = if self.absolute { 0 } else { cx.ks.now_ms as i64 };
        millis
            .filter(|millis| *millis >= 0)
            .and_then(|millis| millis.checked_add(base))
            // Map 0 to 1 ms, which is equally in the past but cannot be mistaken for "no expiry".
            .map(|at| at.max(1) as u64)
            .ok_or_else(|| {
                let name = cx.spec.name;
                CommandError::text(format!("invalid expire time in '{name}' command"))
            })
    }
}
