//! The errors of this crate.

use crate::{BYTES_MAX, DEPTH_MAX};

/// Why an operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The text is not JSON. The message includes the line and the column.
    #[error("{0}")]
    Syntax(String),
    #[error("invalid JSONPath at offset {offset}: {reason}")]
    Path { offset: usize, reason: &'static str },
    #[error("the document would be nested deeper than {DEPTH_MAX} levels")]
    TooDeep,
    #[error("the JSON text would be longer than {BYTES_MAX} bytes")]
    TooLong,
    /// The [`Budget`](crate::Budget) is exhausted.
    #[error("the path is too expensive to evaluate on this document")]
    TooExpensive,
    #[error("the regular expression is too large")]
    PatternTooLarge,
    #[error("the regular expression is invalid or not supported")]
    InvalidPattern,
    #[error("result is not a number")]
    NotFinite,
}
