//! Argument parsing shared by SRANDMEMBER, HRANDFIELD and ZRANDMEMBER.

use tsubame_base::protocol::parse_i64;

use crate::commands::CommandError;

/// Parses the number of elements to sample. A negative count allows repetitions. Rejects
/// `i64::MIN`, so the absolute value cannot overflow.
pub fn count_arg(text: &[u8]) -> Result<i64, CommandError> {
    let count = parse_i64(text).ok_or(CommandError::NotInteger)?;
    if count == i64::MIN {
        return Err(CommandError::text(format!(
            "value is out of range, value must between {} and {}",
            -i64::MAX,
            i64::MAX
        )));
    }
    Ok(count)
}

/// Like [`count_arg`], for replies with two items per element.
pub fn pair_count_arg(text: &[u8]) -> Result<i64, CommandError> {
    let count = count_arg(text)?;
    if count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(CommandError::OutOfRange);
    }
    Ok(count)
}
