//! The interface to the application's metrics library.

use std::borrow::Cow;
use std::time::Duration;

use crate::addr::NodeAddr;
use crate::builder::ClientBuilder;

/// Receives the measurements of a client. Implement it to connect the client to a metrics library.
///
/// The methods are called inline on the request and connection paths, so they must be fast and must
/// not block. The documentation of each method names the corresponding OpenTelemetry instrument.
///
/// Counters and gauges are available from [`Client::stats`](crate::Client::stats) and
/// [`Client::nodes`](crate::Client::nodes), which you can read at collection time. For example,
/// [`NodeStatus::requests`](crate::NodeStatus::requests) corresponds to
/// `db.client.connection.pending_requests`.
///
/// ```
/// use std::sync::atomic::{AtomicU64, Ordering};
/// use std::sync::Arc;
/// use tsubame_client::{Client, Metrics, Operation};
///
/// struct Gets(Arc<AtomicU64>);
///
/// impl Metrics for Gets {
///     fn operation(&self, operation: &Operation<'_>) {
///         let attributes: Vec<_> = operation.attributes().collect();
///         assert!(attributes.contains(&("db.operation.name", "GET".into())));
///         self.0.fetch_add(1, Ordering::Relaxed);
///     }
/// }
///
/// # tsubame_client_testing::with_url(async |url| {
/// let gets = Arc::new(AtomicU64::new(0));
/// let client = Client::builder().url(&url)?.metrics(Gets(gets.clone())).connect().await?;
/// client.get("k").await?;
/// assert_eq!(gets.load(Ordering::Relaxed), 1);
/// # Ok(()) });
/// ```
pub trait Metrics: Send + Sync + 'static {
    /// Called when an operation finishes. Record it in `db.client.operation.duration`.
    fn operation(&self, operation: &Operation<'_>);

    /// Called when a connection has been opened. Record it in `db.client.connection.create_time`,
    /// and increment `db.client.connection.count`.
    fn connection_opened(&self, connection: &ConnectionEvent<'_>) {
        let _ = connection;
    }

    /// Called when a connection attempt fails or times out. Increment
    /// `db.client.connection.timeouts`.
    fn connection_failed(&self, connection: &ConnectionEvent<'_>) {
        let _ = connection;
    }

    /// Called when a connection is closed or lost. Decrement `db.client.connection.count`.
    fn connection_closed(&self, connection: &ConnectionEvent<'_>) {
        let _ = connection;
    }
}

/// A finished operation: a command, batch or transaction.
///
/// ```
/// fn seconds(operation: &tsubame_client::Operation<'_>) -> f64 {
///     operation.duration.as_secs_f64()
/// }
/// ```
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Operation<'a> {
    /// `db.operation.name`: the command name, or `_OTHER` if it is not a valid name. A batch is
    /// named `PIPELINE` and a transaction `MULTI`, followed by the command name if all their
    /// commands have the same one.
    pub name: &'a str,
    /// `db.namespace`: the database number.
    pub namespace: u32,
    /// `db.operation.batch.size`: the number of commands.
    pub batch_size: usize,
    /// `server.address` and `server.port`: the last node that the operation was sent to. `None` if
    /// it was not sent, or was sent to several nodes at once.
    pub node: Option<&'a NodeAddr>,
    /// The total duration, including all redirections and retries.
    pub duration: Duration,
    /// `error.type`: the [`Error::kind`](crate::Error::kind), or `cancelled` if the future was
    /// dropped. `None` on success.
    pub error_type: Option<&'a str>,
    /// `db.response.status_code`: the error code, if the server replied with an error.
    pub status_code: Option<&'a str>,
}

/// The details of a connection that was opened, failed to open or was closed.
///
/// ```
/// fn log(opened: &tsubame_client::ConnectionEvent<'_>) {
///     println!("{} after {:?}", opened.node, opened.took);
/// }
/// ```
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct ConnectionEvent<'a> {
    /// The address of the node: `server.address` and `server.port`.
    pub node: &'a NodeAddr,
    /// The duration of the connection attempt or, for a closed connection, its lifetime.
    pub took: Duration,
}

impl<'a> Operation<'a> {
    /// Returns the OpenTelemetry attributes as name-value pairs, omitting those that do not apply.
    ///
    /// ```
    /// fn labels(operation: &tsubame_client::Operation<'_>) -> Vec<String> {
    ///     operation.attributes().map(|(name, value)| format!("{name}={value}")).collect()
    /// }
    /// ```
    pub fn attributes(&self) -> impl Iterator<Item = (&'static str, Cow<'a, str>)> {
        let node = self.node;
        let number = |n: &dyn std::fmt::Display| Cow::Owned(n.to_string());
        [
            Some(("db.system.name", Cow::Borrowed("redis"))),
            Some(("db.operation.name", Cow::Borrowed(self.name))),
            Some(("db.namespace", number(&self.namespace))),
            (self.batch_size > 1).then(|| ("db.operation.batch.size", number(&self.batch_size))),
            node.map(|node| ("server.address", Cow::Borrowed(node.host()))),
            node.filter(|node| node.unix_path().is_none())
                .map(|node| ("server.port", number(&node.port()))),
            self.error_type.map(|kind| ("error.type", Cow::Borrowed(kind))),
            self.status_code.map(|code| ("db.response.status_code", Cow::Borrowed(code))),
        ]
        .into_iter()
        .flatten()
    }
}

impl ClientBuilder {
    /// Sets the receiver of the client's measurements. Default: none.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// use tsubame_client::{Client, Metrics, Operation};
    /// struct Printed;
    /// impl Metrics for Printed {
    ///     fn operation(&self, operation: &Operation<'_>) {
    ///         println!("{} took {:?}", operation.name, operation.duration);
    ///     }
    /// }
    /// let client = Client::builder().url(&url)?.metrics(Printed).connect().await?;
    /// client.ping().await?;
    /// # Ok(()) });
    /// ```
    pub fn metrics(mut self, metrics: impl Metrics) -> Self {
        self.config.observers.metrics = Some(std::sync::Arc::new(metrics));
        self
    }
}
