//! Error types. Each error reports whether the command may have been executed.

use std::fmt;
use std::sync::Arc;

use crate::addr::NodeAddr;
use crate::slot::Slot;

/// Whether the server executed a command that returned an error. See [`Error::executed`].
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::Executed;
/// client.set("k", "text").await?;
/// let error = client.incr("k").await.unwrap_err();
/// assert_eq!(error.executed(), Executed::No);
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Executed {
    /// The command was not executed. It was never sent, or the server rejected it.
    No,
    /// The command may have been executed, for example because it was sent and no reply arrived.
    Maybe,
    /// The command was executed, but its reply could not be converted, or replicas did not confirm
    /// it.
    Yes,
}

/// An error reply from the server.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::Error;
/// client.set("k", "text").await?;
/// match client.lpush("k", ["x"]).await {
///     Err(Error::Server(error)) => assert_eq!(error.code(), "WRONGTYPE"),
///     other => panic!("{other:?}"),
/// }
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerError {
    text: Arc<str>,
    /// The reply may come from a script that had already written.
    may_follow_writes: bool,
}

impl ServerError {
    pub(crate) fn new(text: &[u8]) -> Self {
        Self { text: String::from_utf8_lossy(text).into(), may_follow_writes: false }
    }

    /// Returns the error code, which is the first word of the reply, such as `ERR`, `WRONGTYPE` or
    /// `NOSCRIPT`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::Error;
    /// let failed = client.eval("return redis.error_reply('ERR no luck')", ["k"], [""]).await;
    /// let Err(Error::Server(error)) = failed else { panic!() };
    /// assert_eq!(error.code(), "ERR");
    /// # Ok(()) });
    /// ```
    pub fn code(&self) -> &str {
        self.text.split(' ').next().unwrap_or_default()
    }

    /// Returns the text after the error code.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::Error;
    /// let failed = client.eval("return redis.error_reply('ERR no luck')", ["k"], [""]).await;
    /// let Err(Error::Server(error)) = failed else { panic!() };
    /// assert_eq!(error.message(), "no luck");
    /// # Ok(()) });
    /// ```
    pub fn message(&self) -> &str {
        self.text.split_once(' ').map_or("", |(_, rest)| rest)
    }

    /// Parses the slot and target node of a `MOVED` or `ASK` error from the node `origin`.
    pub(crate) fn redirection(&self, origin: &NodeAddr) -> Option<(Slot, NodeAddr)> {
        let mut fields = self.message().split(' ');
        let slot = Slot::new(fields.next()?.parse().ok()?)?;
        Some((slot, NodeAddr::from_redirect(fields.next()?, origin)?))
    }

    /// Notes that this is the reply to a script that may write. Unless it is one of the server's
    /// refusals, the script may have raised or returned it after its writes.
    pub(crate) fn mark_as_reply_to_script(&mut self) {
        // The server appends the position to an error that a script has raised.
        let is_raised = self.text.contains("@user_script") || self.text.contains("@user_function");
        let is_refusal = match self.code() {
            // A script gets these only before its first write.
            "READONLY" | "OOM" | "MISCONF" | "NOREPLICAS" => true,
            _ if is_raised => false,
            // Applications use these words for errors of their own.
            "TRYAGAIN" => self.text.contains("rehashing of slot"),
            "LOADING" => self.text.contains("loading the dataset"),
            "BUSY" => self.text.contains("is busy running"),
            "MOVED" | "ASK" | "CROSSSLOT" | "CLUSTERDOWN" | "MASTERDOWN" | "NOSCRIPT"
            | "NOAUTH" | "NOPERM" => true,
            _ => false,
        };
        self.may_follow_writes = !is_refusal;
    }

    pub(crate) fn may_follow_writes(&self) -> bool {
        self.may_follow_writes
    }

    pub(crate) fn is_temporary(&self) -> bool {
        !self.may_follow_writes
            && matches!(
                self.code(),
                "TRYAGAIN" | "LOADING" | "CLUSTERDOWN" | "MASTERDOWN" | "BUSY" | "READONLY"
            )
    }

    /// Returns `true` if the node knows no owner of the slot, for example because it has been
    /// removed from the cluster.
    pub(crate) fn is_slot_not_served(&self) -> bool {
        self.text() == "CLUSTERDOWN Hash slot not served"
    }

    /// Returns the text without the command arguments that some errors quote. Use this for logs and
    /// connection errors, because the arguments of `HELLO` and `AUTH` include the password.
    pub(crate) fn without_arguments(&self) -> &str {
        let end = self.text.find(", with args").unwrap_or(self.text.len());
        &self.text[..end]
    }

    /// Returns the full error text, including the code.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::Error;
    /// let failed = client.eval("return redis.error_reply('ERR no luck')", ["k"], [""]).await;
    /// let Err(Error::Server(error)) = failed else { panic!() };
    /// assert_eq!(error.text(), "ERR no luck");
    /// # Ok(()) });
    /// ```
    pub fn text(&self) -> &str {
        &self.text
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The error type of this crate.
///
/// Use [`Error::is_retryable`] and [`Error::executed`] to decide whether to repeat a command.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::{Error, Executed};
/// match client.incr("visits").await {
///     Ok(visits) => println!("{visits}"),
///     Err(Error::Overloaded { node }) => println!("{node} is busy"),
///     Err(error) if error.executed() == Executed::No && error.is_retryable() => println!("safe to retry"),
///     Err(error) => return Err(error),
/// }
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The server replied with an error.
    #[error("{0}")]
    Server(ServerError),
    /// The timeout expired before a reply arrived.
    #[error("timed out waiting for a reply{}", if *.sent { " (the command was sent)" } else { "" })]
    Timeout {
        /// Whether the command had been handed to a connection, and may therefore have been
        /// executed.
        sent: bool,
    },
    /// The connection was lost after the command was sent and before its reply arrived. The command
    /// was not known to be safe to repeat, or could not be retried within the timeout and the retry
    /// budget.
    #[error(
        "connection to {node} lost after the command was sent ({cause}); it may have been executed"
    )]
    MaybeExecuted {
        /// The node that the command was sent to.
        node: NodeAddr,
        /// Why the connection was lost.
        cause: Arc<str>,
    },
    /// The node is unreachable. The command was not sent.
    #[error("{node} is unavailable: {cause}")]
    Unavailable {
        /// The node that the command was routed to.
        node: NodeAddr,
        /// Why the last connection attempt failed.
        cause: Arc<str>,
    },
    /// The primary executed the write, but [`WAIT`](crate::Command::wait) or `WAITAOF` did not
    /// confirm it. It is not rolled back, and may or may not survive a failover.
    #[error("the write was executed but not confirmed: {cause}")]
    Unconfirmed {
        /// Why the confirmation is missing.
        cause: Arc<str>,
    },
    /// The node's request queue or pool of dedicated connections stayed full for 80% of the
    /// timeout, or too many bytes are waiting for it. The command was not sent.
    #[error(
        "too many pending requests for {node}: reduce concurrency or raise the builder's limits"
    )]
    Overloaded {
        /// The node whose limit was reached.
        node: NodeAddr,
    },
    /// The client cannot determine a node for the command, or the command cannot use a shared
    /// connection. The command was not executed.
    #[error("no route: {0}")]
    NoRoute(&'static str),
    /// The keys are in different slots, and the command cannot be split.
    #[error(
        "the keys are in different slots: use a common hash tag, as in {{user:1}}:name and \
         {{user:1}}:mail, or allow MSET to be split with non_atomic()"
    )]
    CrossSlot,
    /// No node in the known topology serves the slot.
    #[error("no node serves slot {0}")]
    SlotNotCovered(Slot),
    /// The command was redirected too many times, because the nodes disagree about the owner of the
    /// slot.
    #[error("too many redirections ({hops}), the last to {target}")]
    TooManyRedirects {
        /// The number of redirections received.
        hops: u32,
        /// The target of the last redirection.
        target: NodeAddr,
    },
    /// The client could not get a topology from any seed. The message lists the cause for each one.
    #[error("failed to connect to any server: {0}")]
    Topology(Arc<str>),
    /// At least one part of a command that involves several nodes or slots failed. Other parts may
    /// have been executed.
    #[error("{failed} of {total} parts failed, first error: {first}")]
    Partial {
        /// The number of parts that failed.
        failed: usize,
        /// The total number of parts (nodes or slots).
        total: usize,
        /// The first error.
        first: Box<Error>,
    },
    /// A scan may have missed keys, because slots kept moving or no node confirmed the topology.
    /// Continue the scan to check again.
    #[error("the scan may have missed keys: {cause}")]
    ScanIncomplete {
        /// Why the scan could not be confirmed as complete.
        cause: &'static str,
    },
    /// The reply could not be converted to the requested type. The command was executed.
    #[error(
        "expected {expected}, got {got}{}",
        if got == "null" { ": read a value that may be missing as an Option" } else { "" }
    )]
    Convert {
        /// A description of the requested type.
        expected: &'static str,
        /// A description of the actual reply.
        got: String,
    },
    /// A value could not be serialized by the `serde` feature. No command was sent.
    #[error("failed to encode the value: {0}")]
    Encode(String),
    /// A reply could not be deserialized by the `serde` feature. The command was executed. The
    /// message can quote part of the stored value.
    #[error("failed to decode the reply: {0}")]
    Decode(String),
    /// The server sent an unexpected reply to `WATCH` or `EXEC`.
    #[error("protocol error: {0}")]
    Protocol(&'static str),
    /// A setting, address or argument is invalid.
    #[error("{0}")]
    Config(String),
    /// A watched key was modified or its slot moved, so the transaction was not executed.
    #[error("transaction aborted: a watched key was modified")]
    Aborted,
    /// The client was closed.
    #[error("the client is closed")]
    Closed,
}

impl Error {
    /// Returns whether the command may have been executed.
    ///
    /// An error reply counts as [`Executed::No`], because servers reject a command as a whole.
    /// The error of a script or function counts as [`Executed::Maybe`], because it can follow
    /// writes, unless the server is known to have refused the call.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::Executed;
    /// let error = client.set("k", "v").as_::<u64>().await.unwrap_err();
    /// assert_eq!(error.executed(), Executed::Yes, "only the conversion of the reply failed");
    /// # Ok(()) });
    /// ```
    pub fn executed(&self) -> Executed {
        match self {
            Error::Timeout { sent: true } | Error::MaybeExecuted { .. } | Error::Protocol(_) => {
                Executed::Maybe
            }
            Error::Partial { .. } => Executed::Maybe,
            Error::Server(error) if error.may_follow_writes => Executed::Maybe,
            Error::Convert { .. } | Error::Decode(_) | Error::Unconfirmed { .. } => Executed::Yes,
            _ => Executed::No,
        }
    }

    /// Returns `true` if the error is transient, so that the same command may succeed later. Check
    /// [`Error::executed`] before repeating a write.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let error = client.cmd("GET").await.unwrap_err(); // the key is missing
    /// assert!(!error.is_retryable());
    /// # Ok(()) });
    /// ```
    pub fn is_retryable(&self) -> bool {
        match self {
            Error::Server(error) => error.is_temporary(),
            Error::Timeout { .. }
            | Error::MaybeExecuted { .. }
            | Error::Unavailable { .. }
            | Error::Overloaded { .. }
            | Error::SlotNotCovered(_)
            | Error::TooManyRedirects { .. }
            | Error::Aborted
            | Error::ScanIncomplete { .. }
            | Error::Topology(_) => true,
            Error::Partial { first, .. } => first.is_retryable(),
            _ => false,
        }
    }

    /// Returns a low-cardinality name for the error, suitable for OpenTelemetry's `error.type`.
    ///
    /// For a server error, this is the error code, or `_OTHER` if the reply does not start with
    /// one. For other errors, it is the variant's name in snake case. It never contains command
    /// arguments.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("k", "text").await?;
    /// assert_eq!(client.lpush("k", ["x"]).await.unwrap_err().kind(), "WRONGTYPE");
    /// assert_eq!(client.cmd("NOSUCH").arg("x").await.unwrap_err().kind(), "no_route");
    /// # Ok(()) });
    /// ```
    pub fn kind(&self) -> &str {
        match self {
            Error::Server(_) => self.status_code().unwrap_or("_OTHER"),
            Error::Timeout { .. } => "timeout",
            Error::MaybeExecuted { .. } => "maybe_executed",
            Error::Unavailable { .. } => "unavailable",
            Error::Unconfirmed { .. } => "unconfirmed",
            Error::Overloaded { .. } => "overloaded",
            Error::NoRoute(_) => "no_route",
            Error::CrossSlot => "cross_slot",
            Error::SlotNotCovered(_) => "slot_not_covered",
            Error::TooManyRedirects { .. } => "too_many_redirects",
            Error::Topology(_) => "topology",
            Error::Partial { .. } => "partial",
            Error::ScanIncomplete { .. } => "scan_incomplete",
            Error::Convert { .. } => "convert",
            Error::Encode(_) => "encode",
            Error::Decode(_) => "decode",
            Error::Protocol(_) => "protocol",
            Error::Config(_) => "config",
            Error::Aborted => "aborted",
            Error::Closed => "closed",
        }
    }

    /// Returns the code of a server error if it is well-formed. An error raised by a script can
    /// start with arbitrary text.
    pub(crate) fn status_code(&self) -> Option<&str> {
        let is_code = |code: &&str| {
            let is_code_byte =
                |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_';
            !code.is_empty() && code.len() <= 24 && code.bytes().all(is_code_byte)
        };
        self.code().filter(is_code)
    }

    /// Returns the code of a server error, or `None` for any other error.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("k", "text").await?;
    /// assert_eq!(client.lpush("k", ["x"]).await.unwrap_err().code(), Some("WRONGTYPE"));
    /// # Ok(()) });
    /// ```
    pub fn code(&self) -> Option<&str> {
        match self {
            Error::Server(error) => Some(error.code()),
            _ => None,
        }
    }
}

/// A result whose error type defaults to [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;
