//! The expiry options shared by SET, GETEX, MSETEX and related commands.

use tsubame_base::protocol::{Args, parse_i64};

use crate::commands::{CommandError, Cx};

/// The requested change to a key's expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expiry {
    /// No expiry option was given.
    Unspecified,
    Keep,
    Persist,
    /// EX, PX, EXAT or PXAT. The value at `index` is parsed only after the syntax of all options
    /// has been checked.
    Unparsed {
        index: usize,
        millis: bool,
        absolute: bool,
    },
    /// An expiry time in Unix milliseconds.
    At(u64),
}

impl Expiry {
    /// Parses the time argument that [`parse_option`] deferred.
    pub(super) fn resolve(self, cx: &Cx<'_>, args: &Args<'_>) -> Result<Self, CommandError> {
        match self {
            Self::Unparsed { index, millis, absolute } => {
                parse_expiry_ms(cx, args.at(index), millis, absolute).map(Self::At)
            }
            resolved => Ok(resolved),
        }
    }
}

/// Parses an expiry option at `index` and advances `index` past it. Returns `false` if the argument
/// is not one. `flag_option` is the command's option without a value, KEEPTTL or PERSIST.
pub(super) fn parse_option(
    args: &Args<'_>,
    index: &mut usize,
    expiry: &mut Expiry,
    flag_option: Option<(&str, Expiry)>,
) -> Result<bool, CommandError> {
    let arg = args.at(*index);
    if let Some((keyword, meaning)) = flag_option
        && arg.eq_ignore_ascii_case(keyword.as_bytes())
    {
        if *expiry != Expiry::Unspecified && *expiry != meaning {
            return Err(CommandError::Syntax);
        }
        *expiry = meaning;
        *index += 1;
        return Ok(true);
    }
    let (millis, absolute) = match arg {
        _ if arg.eq_ignore_ascii_case(b"ex") => (false, false),
        _ if arg.eq_ignore_ascii_case(b"px") => (true, false),
        _ if arg.eq_ignore_ascii_case(b"exat") => (false, true),
        _ if arg.eq_ignore_ascii_case(b"pxat") => (true, true),
        _ => return Ok(false),
    };
    // The same option may be repeated. The last value wins.
    let is_allowed = match *expiry {
        Expiry::Unspecified => true,
        Expiry::Unparsed { millis: m, absolute: a, .. } => (m, a) == (millis, absolute),
        _ => false,
    };
    if !is_allowed || *index + 1 >= args.len() {
        return Err(CommandError::Syntax);
    }
    *expiry = Expiry::Unparsed { index: *index + 1, millis, absolute };
    *index += 2;
    Ok(true)
}

/// Parses an expiry argument into Unix milliseconds.
pub(super) fn parse_expiry_ms(
    cx: &Cx<'_>,
    text: &[u8],
    millis: bool,
    absolute: bool,
) -> Result<u64, CommandError> {
    let invalid =
        || CommandError::text(format!("invalid expire time in '{}' command", cx.spec.name));
    let value = parse_i64(text).ok_or(CommandError::NotInteger)?;
    if value <= 0 {
        return Err(invalid());
    }
    let value = if millis { Some(value) } else { value.checked_mul(1000) };
    let base = if absolute { 0 } else { cx.ks.now_ms as i64 };
    let expires_at_ms = value.and_then(|value| value.checked_add(base)).ok_or_else(invalid)?;
    Ok(expires_at_ms as u64)
}
