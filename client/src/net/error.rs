//! Errors from connecting to a node or querying it.

use std::io;
use std::sync::Arc;

use crate::error::ServerError;
use crate::protocol::error_text;

/// The reason why a node could not be used, and whether the failure is likely to be permanent.
#[derive(Debug, Clone)]
pub(crate) struct NodeError {
    pub(crate) cause: Arc<str>,
    /// Whether the address is unknown, nothing listens on it, or the server rejected the
    /// credentials. Retrying rarely helps in these cases.
    pub(crate) is_refused: bool,
}

impl NodeError {
    /// Creates an error that a retry is unlikely to fix.
    pub(crate) fn refused(cause: impl std::fmt::Display) -> Self {
        Self { cause: error_text(cause), is_refused: true }
    }

    /// Converts an error reply. For `NOAUTH`, the message explains how to supply credentials.
    pub(crate) fn from_reply(error: &ServerError) -> Self {
        let message = error.without_arguments();
        match error.code() {
            "NOAUTH" => Self::refused(format_args!(
                "{message} (supply credentials in the URL, as in redis://user:password@host, or with \
                 credentials())"
            )),
            "WRONGPASS" | "NOPERM" => Self::refused(message),
            _ => message.into(),
        }
    }
}

impl From<io::Error> for NodeError {
    fn from(error: io::Error) -> Self {
        let is_refused =
            matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound);
        Self { cause: error_text(error), is_refused }
    }
}

impl From<Arc<str>> for NodeError {
    fn from(cause: Arc<str>) -> Self {
        Self { cause, is_refused: false }
    }
}

impl From<&str> for NodeError {
    fn from(cause: &str) -> Self {
        Arc::<str>::from(cause).into()
    }
}

impl From<String> for NodeError {
    fn from(cause: String) -> Self {
        Arc::<str>::from(cause).into()
    }
}

impl From<NodeError> for Arc<str> {
    fn from(error: NodeError) -> Self {
        error.cause
    }
}
