//! The error type of the tools that connect to servers.

use std::io;

/// Why a subcommand failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// No TCP connection could be opened. The node may not have started yet.
    #[error("{address}: {error}")]
    Unreachable { address: String, error: io::Error },
    #[error("{address}: {command} failed: {error}")]
    Command { address: String, command: String, error: tsubame_client::Error },
    #[error(
        "{address}: cannot use database {database}: {error}. Raise `databases`, or \
         `cluster-databases` in a cluster"
    )]
    NoDatabase { address: String, database: u32, error: tsubame_client::Error },
    #[error("timed out waiting for {0}")]
    Timeout(String),
    #[error("interrupted")]
    Interrupted,
    #[error("{0}")]
    Other(String),
}

impl Error {
    /// Returns the error reply, if a node sent one.
    pub(crate) fn reply(&self) -> Option<&str> {
        match self {
            Self::Command { error: tsubame_client::Error::Server(reply), .. } => Some(reply.text()),
            _ => None,
        }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        io::Error::other(error.to_string())
    }
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Returns `true` for an error reply that a retry would not change.
pub(crate) fn is_refusal(reply: &str) -> bool {
    reply.starts_with("ERR") || reply.starts_with("NOPERM")
}

/// Returns `None` if the server has refused the command.
pub(crate) fn unless_refused<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.reply().is_some_and(is_refusal) => Ok(None),
        result => result.map(Some),
    }
}
