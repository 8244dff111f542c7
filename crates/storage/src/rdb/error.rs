//! RDB decoding errors.

use std::io;

/// The input is not valid RDB, or contains data that cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum RdbError {
    #[error("invalid RDB signature")]
    Magic,
    // External tools match on the text before the version.
    #[error("Can't handle RDB format version {0}")]
    Version(String),
    #[error("unknown type {0}")]
    UnknownType(u8),
    #[error("{0}")]
    Malformed(&'static str),
    #[error("unexpected end of file")]
    Truncated,
    #[error("wrong checksum: stored {stored:016x}, computed {computed:016x}")]
    Checksum { stored: u64, computed: u64 },
    #[error("a value of module type '{0}' cannot be loaded")]
    Module(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}
