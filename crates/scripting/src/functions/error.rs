//! Errors in loading function libraries.

/// An error in loading a library. The message is sent to the client after `ERR `.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LibraryError {
    #[error("Missing library metadata")]
    NoMetadata,
    #[error("Invalid library metadata")]
    InvalidMetadata,
    #[error("Invalid metadata value given: {0}")]
    UnknownMetadata(String),
    #[error("Invalid metadata value, name argument was given multiple times")]
    DuplicateName,
    #[error("Library name was not given")]
    NoName,
    #[error(
        "Library names can only contain letters, numbers, or underscores(_) and must be at least one \
         character long"
    )]
    InvalidLibraryName,
    #[error("Engine '{0}' not found")]
    UnknownEngine(String),
    #[error("Library '{0}' already exists")]
    LibraryExists(Box<str>),
    /// Like `LibraryExists`, for FUNCTION RESTORE, which does not quote the name.
    #[error("Library {0} already exists")]
    RestoredLibraryExists(Box<str>),
    #[error("Error compiling function: {0}")]
    Compile(String),
    #[error("Error registering functions: {0}")]
    Register(String),
    #[error("No functions registered")]
    NoFunctions,
    #[error(
        "Function names can only contain letters, numbers, or underscores(_) and must be at least one \
         character long"
    )]
    InvalidFunctionName,
    #[error("Function already exists in the library")]
    DuplicateFunction,
    #[error("Function {0} already exists")]
    FunctionExists(Box<str>),
}
