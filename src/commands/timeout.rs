//! Parses the timeout argument of blocking commands.

use tsubame_base::protocol::parse_i64;
use tsubame_types::long_double::LongDouble;

use super::{CommandError, Cx};

/// Parses a timeout in seconds and returns the deadline in Unix milliseconds. Returns `None` for 0,
/// which blocks indefinitely.
pub(super) fn parse_timeout_secs(cx: &Cx<'_>, text: &[u8]) -> Result<Option<u64>, CommandError> {
    let seconds = LongDouble::parse(text)
        .ok_or(CommandError::err("timeout is not a float or out of range"))?
        .to_f64();
    const OUT_OF_RANGE: CommandError = CommandError::err("timeout is out of range");
    // Round up, so that 0.0001 does not become 0 and block indefinitely.
    let millis = (seconds * 1000.0).ceil();
    if millis >= i64::MAX as f64 {
        return Err(OUT_OF_RANGE);
    }
    if millis < 0.0 {
        return Err(CommandError::err("timeout is negative"));
    }
    match millis as i64 {
        0 => Ok(None),
        millis => match (cx.ks.now_ms as i64).checked_add(millis) {
            Some(deadline_ms) => Ok(Some(deadline_ms as u64)),
            None => Err(OUT_OF_RANGE),
        },
    }
}

/// Parses a timeout in milliseconds and returns the deadline in Unix milliseconds. Returns `None`
/// for 0, which blocks indefinitely.
pub(super) fn parse_timeout_ms(cx: &Cx<'_>, text: &[u8]) -> Result<Option<u64>, CommandError> {
    let millis =
        parse_i64(text).ok_or(CommandError::err("timeout is not an integer or out of range"))?;
    let millis = u64::try_from(millis).map_err(|_| CommandError::err("timeout is negative"))?;
    let deadline_ms = (cx.ks.now_ms as i64).checked_add_unsigned(millis);
    let deadline_ms = deadline_ms.ok_or(CommandError::err("timeout is out of range"))?;
    Ok((millis > 0).then_some(deadline_ms as u64))
}
