//! The errors of the engine.

/// Why a definition or a query has failed. Nothing has been changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The input is malformed, or exceeds a limit. Clients match on the texts of Redis.
    #[error("{0}")]
    Invalid(String),
    /// The [`Host`](crate::Host) has stopped the query, and knows the reason.
    #[error("The query was interrupted")]
    Interrupted,
}

/// Returns an [`Error::Invalid`] with a formatted message.
macro_rules! invalid {
    ($($argument:tt)*) => { $crate::Error::Invalid(format!($($argument)*)) };
}
pub(crate) use invalid;

/// The most bytes of the input that a message repeats.
const SHOWN_BYTES_MAX: usize = 128;

/// Returns input as it appears in a message: shortened, and without control characters.
pub(crate) fn shown(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(SHOWN_BYTES_MAX)]);
    text.replace(char::is_control, " ")
}
