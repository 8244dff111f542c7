//! Parses the arguments of the commands with `FIELDS numfields field ...`.
//!
//! Redis and Valkey added these commands independently. Valkey requires the fields to come last.
//! Redis accepts any order, and has other errors and limits. The commands for sets have `MEMBERS`
//! instead, and always the syntax of Redis.

use tsubame_base::Identity;
use tsubame_base::protocol::{Args, escape_arg, parse_i64};
use tsubame_types::set::EXPIRY_MS_MAX;

use super::Collection;
use crate::commands::{CommandError, CommandResult, Cx};

/// Calls `parse` for the syntax of the server's identity. A replayed command may have either.
pub(crate) fn parse_as<C: Collection, T>(
    cx: &Cx<'_>,
    parse: impl Fn(&Cx<'_>, Identity) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    match C::IS_IN_VALKEY && cx.is_replay() {
        true => parse(cx, Identity::Valkey).or_else(|_| parse(cx, Identity::Redis)),
        false => parse(cx, C::identity(cx)),
    }
}

/// Like [`parse_as`], for the commands in which Redis looks up the key before it parses.
pub(crate) fn parse_after_key<C: Collection, T>(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    parse: impl Fn(&Cx<'_>, Identity) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let parsed = parse_as::<C, _>(cx, parse);
    if parsed.is_err() && C::identity(cx).is_redis() {
        let key = cx.ks.key(args.at(1));
        match cx.spec.is_write() {
            true => _ = cx.ks.write::<C>(&key)?,
            false => _ = cx.ks.read::<C>(&key)?,
        }
    }
    parsed
}

/// Returns Valkey's usual error for a `numfields` that does not match the arguments.
pub(crate) fn numfields_error() -> CommandError {
    CommandError::err("numfields should be greater than 0 and match the provided number of fields")
}

/// Parses a command of the form `NAME key FIELDS numfields field ...` and returns the fields.
/// `mismatch` is Valkey's error for a wrong count.
pub(crate) fn parse_without_options<'a, C: Collection>(
    cx: &mut Cx<'_>,
    args: &Args<'a>,
    mismatch: fn() -> CommandError,
) -> Result<Args<'a>, CommandError> {
    parse_after_key::<C, _>(cx, args, |_, identity| {
        if !args.is(2, C::KEYWORD) {
            let text = "Mandatory argument FIELDS is missing or not at the right position";
            return Err(identity.select(C::error(text), CommandError::Syntax));
        }
        parse_counted(args, 2, 1, mismatch).map_err(|error| match parse_i64(args.at(3)) {
            _ if !identity.is_redis() => error,
            Some(1..) => C::error("The `numfields` parameter must match the number of arguments"),
            _ => C::error("Number of fields must be a positive integer"),
        })
    })
}

// Valkey's syntax ---------------------------------------------------------------------------------

/// Returns the index of the first `FIELDS` at or after `start` that is not the last argument.
pub(crate) fn find_keyword(args: &Args<'_>, start: usize) -> Result<usize, CommandError> {
    (start..args.len() - 1).find(|&index| args.is(index, "fields")).ok_or_else(numfields_error)
}

/// Returns the `numfields * width` arguments that follow `FIELDS numfields` at `index`, which must
/// be the last ones.
pub(crate) fn parse_counted<'a>(
    args: &Args<'a>,
    index: usize,
    width: usize,
    mismatch: fn() -> CommandError,
) -> Result<Args<'a>, CommandError> {
    let count = parse_i64(args.at(index + 1)).ok_or(CommandError::NotInteger)?;
    let rest = args.from(index + 2);
    let expected = usize::try_from(count).ok().and_then(|count| count.checked_mul(width));
    if count < 1 || expected != Some(rest.len()) {
        return Err(mismatch());
    }
    Ok(rest)
}

// The syntax of Redis -----------------------------------------------------------------------------

/// The form of the `FIELDS` block of a command, and its errors in Redis.
pub(crate) struct FieldsBlock {
    /// The number of arguments per field.
    pub(crate) width: usize,
    /// The error if `FIELDS` is followed by fewer than two arguments, if it is not the usual one.
    pub(crate) too_short: Option<&'static str>,
    pub(crate) invalid_count: &'static str,
}

impl FieldsBlock {
    /// Parses the arguments from `index` on, and returns those of the fields. `parse_option` gets
    /// the index of every other option, and returns its number of arguments or `None` if unknown.
    pub(crate) fn parse_with_options<'a, C: Collection>(
        &self,
        cx: &Cx<'_>,
        args: &Args<'a>,
        mut index: usize,
        mut parse_option: impl FnMut(usize) -> Result<Option<usize>, CommandError>,
    ) -> Result<Args<'a>, CommandError> {
        let mut fields = None;
        while index < args.len() {
            if !args.is(index, C::KEYWORD) {
                let unknown = || format!("unknown argument: {}", escape_arg(args.at(index)));
                index += parse_option(index)?.ok_or_else(|| CommandError::text(unknown()))?;
                continue;
            }
            if fields.is_some() {
                return Err(C::error("FIELDS keyword specified multiple times"));
            }
            if let Some(text) = self.too_short.filter(|_| index + 2 >= args.len()) {
                return Err(C::error(text));
            }
            let count = args
                .get(index + 1)
                .ok_or_else(|| CommandError::WrongArity(cx.spec.name.to_owned()))?;
            let count = parse_i64(count).filter(|count| (1..=i32::MAX.into()).contains(count));
            let len = count.ok_or_else(|| C::error(self.invalid_count))? as usize * self.width;
            if len > args.len() - index - 2 {
                return Err(CommandError::err("wrong number of arguments"));
            }
            fields = Some(args.from(index + 2).first(len));
            index += 2 + len;
        }
        fields.ok_or_else(|| C::error("missing FIELDS argument"))
    }
}

// Expiry ------------------------------------------------------------------------------------------

/// The expiry option of HGETEX, HSETEX or SADDEX.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expiry<'a> {
    Unspecified,
    /// `PERSIST` for HGETEX, and `KEEPTTL` for the others.
    Keyword,
    /// A time that has not been parsed yet.
    Time(TimeFormat, &'a [u8]),
}

impl<'a> Expiry<'a> {
    /// Parses the option at `index`, and returns its number of arguments. Returns `None` if it is
    /// neither a time nor `keyword`.
    pub(crate) fn parse_option(
        &mut self,
        cx: &Cx<'_>,
        identity: Identity,
        (args, index): (&Args<'a>, usize),
        keyword: &str,
    ) -> Result<Option<usize>, CommandError> {
        let format = TimeFormat::from_option(args.at(index));
        if format.is_none() && !args.is(index, keyword) {
            return Ok(None);
        }
        if identity.is_redis() && *self != Self::Unspecified {
            let keyword = keyword.to_ascii_uppercase();
            let text =
                format!("Only one of EX, PX, EXAT, PXAT or {keyword} arguments can be specified");
            return Err(CommandError::text(text));
        }
        let missing =
            || identity.select(CommandError::err("missing expire time"), CommandError::Syntax);
        let next = match format {
            Some(format) => Self::Time(format, args.get(index + 1).ok_or_else(missing)?),
            None => Self::Keyword,
        };
        // In Valkey, an option may be repeated. The last value wins.
        let is_compatible = match (*self, next) {
            (Self::Time(first, _), Self::Time(second, _)) => first == second,
            (before, next) => before == Self::Unspecified || before == next,
        };
        if !is_compatible {
            return Err(CommandError::Syntax);
        }
        if let (Identity::Redis, Self::Time(format, time)) = (identity, next) {
            format.check_for_redis(cx, time)?;
        }
        *self = next;
        Ok(Some(1 + usize::from(format.is_some())))
    }
}

/// Parses the options of HGETEX, HSETEX or SADDEX with `parse_option`, and returns the arguments
/// of the fields. `parse_option` gets the arguments that may contain options, and the index of one.
pub(crate) fn parse_with_options<'a, C: Collection>(
    cx: &Cx<'_>,
    identity: Identity,
    args: &Args<'a>,
    width: usize,
    mut parse_option: impl FnMut(&Args<'a>, usize) -> Result<Option<usize>, CommandError>,
) -> Result<Args<'a>, CommandError> {
    if identity.is_redis() {
        let block =
            FieldsBlock { width, too_short: None, invalid_count: "invalid number of fields" };
        return block.parse_with_options::<C>(cx, args, 2, |index| parse_option(args, index));
    }
    let (at, mut index) = (find_keyword(args, 2)?, 2);
    while index < at {
        index += parse_option(&args.first(at), index)?.ok_or(CommandError::Syntax)?;
    }
    parse_counted(args, at, width, numfields_error)
}

/// The unit of a time argument, and whether it is a Unix time or relative to now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimeFormat {
    pub(crate) millis: bool,
    pub(crate) absolute: bool,
}

impl TimeFormat {
    /// Returns the format of the option EX, PX, EXAT or PXAT.
    fn from_option(option: &[u8]) -> Option<Self> {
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
    pub(crate) fn parse_expiry_ms(self, cx: &Cx<'_>, text: &[u8]) -> Result<u64, CommandError> {
        let value = parse_i64(text).ok_or(CommandError::NotInteger)?;
        let millis = if self.millis { Some(value) } else { value.checked_mul(1000) };
        let base = if self.absolute { 0 } else { cx.ks.now_ms as i64 };
        millis
            .filter(|millis| *millis >= 0)
            .and_then(|millis| millis.checked_add(base))
            // Map 0 to 1 ms, which is equally in the past but cannot be mistaken for "no expiry".
            .map(|at| at.max(1) as u64)
            .ok_or_else(|| invalid_time_error(cx))
    }

    /// Checks a time argument against the limits of Redis.
    pub(crate) fn check_for_redis(self, cx: &Cx<'_>, text: &[u8]) -> CommandResult {
        if parse_i64(text).is_some_and(i64::is_negative) {
            return Err(CommandError::err("invalid expire time, must be >= 0"));
        }
        match self.parse_expiry_ms(cx, text)? {
            ..=EXPIRY_MS_MAX => Ok(()),
            _ => Err(invalid_time_error(cx)),
        }
    }
}

fn invalid_time_error(cx: &Cx<'_>) -> CommandError {
    CommandError::text(format!("invalid expire time in '{}' command", cx.spec.name))
}
