//! Why a command was refused.

use std::borrow::Cow;

use crate::config::Config;
use crate::keyspace::WrongType;
use crate::protocol::{Args, shown};
use crate::types::hll;

/// An error reply. Clients match on the first word, so every code is a variant; `Err` carries the
/// text behind `ERR`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    #[error("WRONGTYPE Key is not a valid HyperLogLog string value.")]
    NotHyperLogLog,
    #[error("INVALIDOBJ Corrupted HLL object detected")]
    CorruptHyperLogLog,
    #[error("ERR syntax error")]
    Syntax,
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    #[error("ERR value is not a valid float")]
    NotFloat,
    #[error("ERR value is out of range")]
    OutOfRange,
    #[error("ERR value is out of range, must be positive")]
    NotPositive,
    #[error("ERR index out of range")]
    IndexOutOfRange,
    #[error("ERR no such key")]
    NoSuchKey,
    #[error("ERR wrong number of arguments for '{0}' command")]
    WrongArity(String),
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
    #[error("LOADING {0} is loading the dataset in memory")]
    Loading(&'static str),
    #[error(
        "MISCONF {0} is configured to save RDB snapshots, but it's currently unable to persist to disk. \
         Commands that may modify the data set are disabled, because this instance is configured to \
         report errors during writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). \
         Please check the {0} logs for details about the RDB error."
    )]
    Unsaved(&'static str),
    #[error("MISCONF Errors writing to the AOF file: {0}")]
    Unwritten(String),
    #[error("NOREPLICAS Not enough good replicas to write.")]
    NoReplicas,
    #[error("READONLY You can't write against a read only replica.")]
    ReadOnly,
    #[error("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.")]
    PrimaryDown,
    #[error("MASTERDOWN Replication stopped inside a transaction. A full sync is required.")]
    PartialTransaction,
    #[error("NOMASTERLINK Can't SYNC while not connected with my master")]
    NoPrimaryLink,
    #[error("NOMASTERLINK Can't SYNC while failing over")]
    FailingOver,
    #[error(
        "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)"
    )]
    Demoted,
    #[error("NOAUTH Authentication required.")]
    NoAuth,
    #[error("WRONGPASS invalid username-password pair or user is disabled.")]
    WrongPass,
    #[error("NOPERM {0}")]
    NoPerm(String),
    #[error("NOSCRIPT No matching script.")]
    NoScript,
    #[error("NOPROTO unsupported protocol version")]
    NoProto,
    #[error("EXECABORT Transaction discarded because of previous errors.")]
    ExecAbort,
    #[error("EXECABORT Transaction discarded because of: {0}")]
    ExecRefused(String),
    #[error("BUSY {0}")]
    Busy(Cow<'static, str>),
    #[error("BUSYKEY Target key name already exists.")]
    BusyKey,
    #[error("NOTBUSY No scripts in execution right now.")]
    NotBusy,
    #[error("UNKILLABLE {0}")]
    Unkillable(Cow<'static, str>),
    #[error("REDIRECT {0}")]
    Redirect(String),
    #[error("MOVED {slot} {endpoint}")]
    Moved { slot: u16, endpoint: String },
    #[error("ASK {slot} {endpoint}")]
    Ask { slot: u16, endpoint: String },
    #[error("TRYAGAIN Multiple keys request during rehashing of slot")]
    TryAgain,
    #[error("CROSSSLOT Keys in request don't hash to the same slot")]
    CrossSlot,
    #[error("CLUSTERDOWN {0}")]
    ClusterDown(&'static str),
    #[error("ERR {0}")]
    Err(Cow<'static, str>),
    /// A whole error line, code included: what a script raised.
    #[error("{0}")]
    Line(String),
    /// No reply yet, and nothing done: see [`super::weight`].
    #[error("")]
    Heavy,
    /// No reply yet: see [`super::Awaited`].
    #[error("")]
    Awaited,
    /// The reply is already written (an error from a nested call); nothing is added.
    #[error("")]
    Replied,
}

impl CommandError {
    /// An `ERR` with a fixed text.
    pub const fn err(text: &'static str) -> Self {
        Self::Err(Cow::Borrowed(text))
    }

    /// A script, or a function, has been running for too long.
    pub fn busy(config: &Config, is_function: bool) -> Self {
        let (name, of) = (config.product_name(), if is_function { "FUNCTION" } else { "SCRIPT" });
        Self::Busy(
            format!(
                "{name} is busy running a script. You can only call {of} KILL or SHUTDOWN NOSAVE."
            )
            .into(),
        )
    }

    /// Arguments that a subcommand can do nothing with.
    pub fn misused(args: &Args<'_>) -> Self {
        let given = args.at(1);
        let given = shown(&given[..given.len().min(128)]);
        let command = shown(args.at(0)).to_uppercase();
        Self::text(format!(
            "unknown subcommand or wrong number of arguments for '{given}'. Try {command} HELP."
        ))
    }

    /// An `ERR` with a composed text.
    pub fn text(text: String) -> Self {
        Self::Err(Cow::Owned(text))
    }
}

impl From<WrongType> for CommandError {
    fn from(_: WrongType) -> Self {
        Self::WrongType
    }
}

impl From<hll::Corrupt> for CommandError {
    fn from(_: hll::Corrupt) -> Self {
        Self::CorruptHyperLogLog
    }
}
