//! The client handle.

use std::sync::Arc;
use std::time::Duration;

use crate::addr::NodeAddr;
use crate::builder::ClientBuilder;
use crate::error::Result;
use crate::node::CircuitState;
use crate::request::{Atomic, Batch, Command, RawKind, Request};
use crate::stats::Stats;
use crate::topology::Snapshot;
use crate::topology::hints::Hint;
use crate::value::Value;
use crate::view::Core;

/// An asynchronous client for a cluster, a standalone server or a group that Sentinel manages.
///
/// Clones are cheap and share the connections, topology and cache. All methods take `&self`. The
/// client runs background tasks on the Tokio runtime on which it connected, until it is
/// [closed](Client::close) or its last clone is dropped.
///
/// ```
/// # tsubame_client_testing::with_url(async |url| {
/// let client = tsubame_client::Client::connect(&url).await?; // "redis://127.0.0.1:7000"
/// client.set("greeting", "hello").ex(60).await?;
/// let greeting = client.get("greeting").await?;
/// assert_eq!(greeting.as_deref(), Some(&b"hello"[..]));
/// # Ok(()) });
/// ```
#[derive(Debug, Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

/// The status of a node, as seen by the client. See [`Client::nodes`].
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// client.ping().await?;
/// for node in client.nodes() {
///     println!("{}: {} connections, {} requests", node.addr, node.connections, node.requests);
/// }
/// # Ok(()) });
/// ```
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The address of the node.
    pub addr: NodeAddr,
    /// Whether the node is a replica, or `None` if it is not in the topology.
    pub replica: Option<bool>,
    /// The number of open shared connections.
    pub connections: usize,
    /// The state of the node's circuit breaker.
    pub circuit: CircuitState,
    /// The number of commands that are queued or awaiting a reply on shared connections.
    pub requests: usize,
    /// The total size of those commands in bytes.
    pub bytes: usize,
    /// The availability zone that the node reported in its last handshake, if any.
    pub availability_zone: Option<Arc<str>>,
}

/// How long [`Client::close`] waits for the background tasks after it has told them to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Inner {
    core: Arc<Core>,
}

impl Inner {
    fn stop_tasks(&self) {
        self.core.hints.close();
        self.core.events.close();
        self.core.lifecycle.stop();
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stop_tasks();
    }
}

impl Client {
    /// Connects with the default settings. See [`ClientBuilder::url`] for the URL format and
    /// [`ClientBuilder::connect`] for the errors.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// let client = tsubame_client::Client::connect(&url).await?;
    /// assert_eq!(client.ping().await?, "PONG");
    /// # Ok(()) });
    /// ```
    pub async fn connect(url: &str) -> Result<Self> {
        Self::builder().url(url)?.connect().await
    }

    /// Like [`Client::connect`], but returns at once and connects in the background. See
    /// [`ClientBuilder::connect_lazy`].
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// let client = tsubame_client::Client::connect_lazy(&url)?;
    /// assert_eq!(client.ping().await?, "PONG");
    /// # Ok(()) });
    /// ```
    pub fn connect_lazy(url: &str) -> Result<Self> {
        Self::builder().url(url)?.connect_lazy()
    }

    /// Returns a builder with the default settings.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// use tsubame_client::Client;
    /// let client = Client::builder().url(&url)?.client_name("shop").connect().await?;
    /// # Ok(()) });
    /// ```
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    pub(crate) fn new(core: Arc<Core>) -> Self {
        Self { inner: Arc::new(Inner { core }) }
    }

    /// Closes the client and all of its clones gracefully.
    ///
    /// New requests fail with [`Error::Closed`](crate::Error::Closed) as soon as this future is
    /// first polled. Requests in flight continue, including their retries, until they finish or
    /// time out. A blocking command without a [timeout](crate::Blocking::timeout) is given the
    /// client's [`timeout`](ClientBuilder::timeout) from now. The client then ends its
    /// subscriptions, event streams and background tasks, and closes its connections.
    ///
    /// The next page of a scan and the next command of a [`Watch`](crate::Watch) are new requests.
    /// A `Watch` keeps its connection until it is dropped.
    ///
    /// `close` can be called more than once. If its future is dropped early, the client keeps
    /// refusing requests, and another call completes the shutdown.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("k", "v").await?;
    /// client.close().await;
    /// assert_eq!(client.get("k").await.unwrap_err().kind(), "closed");
    /// # Ok(()) });
    /// ```
    pub async fn close(&self) {
        let core = self.core();
        core.lifecycle.drain(core.config.timeout).await;
        self.inner.stop_tasks();
        core.registry.all().iter().for_each(|node| node.close());
        let _ = tokio::time::timeout(STOP_TIMEOUT, core.lifecycle.join()).await;
    }

    /// Returns the status of all known nodes, sorted by address. Performs no I/O.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.ping().await?;
    /// assert_eq!(client.nodes()[0].connections, 1);
    /// # Ok(()) });
    /// ```
    pub fn nodes(&self) -> Vec<NodeStatus> {
        let core = self.core();
        let snapshot = self.topology();
        let find_node = |addr: &NodeAddr| snapshot.nodes().iter().find(|node| node.addr == *addr);
        let mut nodes: Vec<_> = core
            .registry
            .all()
            .into_iter()
            .map(|handle| {
                let outstanding = handle.muxes().map(|mux| mux.outstanding());
                let (requests, bytes) =
                    outstanding.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
                let is_circuit_open = handle.muxes().any(|mux| mux.circuit() == CircuitState::Open);
                NodeStatus {
                    addr: handle.addr().clone(),
                    replica: find_node(handle.addr()).map(|node| node.replica),
                    connections: handle.muxes().filter(|mux| mux.is_connected()).count(),
                    circuit: if is_circuit_open {
                        CircuitState::Open
                    } else {
                        CircuitState::Closed
                    },
                    requests,
                    bytes,
                    availability_zone: handle.info.availability_zone(),
                }
            })
            .collect();
        nodes.sort_by(|a, b| a.addr.cmp(&b.addr));
        nodes
    }

    /// Creates a raw command. Append its arguments with [`arg`](Command::arg).
    ///
    /// Commands in the built-in table are routed by their keys automatically. For other commands,
    /// append the keys with [`key`](Command::key) or select a node with [`on`](Command::on).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.cmd("SET").arg("k").arg(7).await?;
    /// let encoding: String = client.cmd("OBJECT ENCODING").arg("k").as_().await?;
    /// assert_eq!(encoding, "int");
    /// let unknown = client.cmd("CUSTOM.SET").key("doc").arg("value"); // routed by its key
    /// # drop(unknown);
    /// # Ok(()) });
    /// ```
    pub fn cmd(&self, name: &str) -> Command<Value, RawKind, &Client> {
        Command::new(Request::raw(name), self)
    }

    /// Creates an empty [`Batch`] (pipeline).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::commands;
    /// let mut batch = client.batch();
    /// let a = batch.push(commands::incr("a"));
    /// let b = batch.push(commands::incr("b"));
    /// let mut replies = batch.run().await;
    /// assert_eq!((replies.take(a)?, replies.take(b)?), (1, 1));
    /// # Ok(()) });
    /// ```
    pub fn batch(&self) -> Batch<'_> {
        Batch::new(self)
    }

    /// Creates an empty `MULTI`/`EXEC` transaction. See [`Atomic`].
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::commands;
    /// let mut both = client.atomic();
    /// both.push(commands::set("{x}a", 1));
    /// both.push(commands::set("{x}b", 2));
    /// both.run().await?;
    /// # Ok(()) });
    /// ```
    pub fn atomic(&self) -> Atomic<'_> {
        Atomic::new(self)
    }

    /// Requests a topology refresh and returns immediately. The refresh runs in the background,
    /// subject to the rate limit for topology requests.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.refresh(); // for example, after a planned change to the cluster
    /// # Ok(()) });
    /// ```
    pub fn refresh(&self) {
        self.core().hints.raise(Hint::User);
    }

    /// Returns the current topology snapshot. Performs no I/O. It has no nodes until a
    /// [lazy](ClientBuilder::connect_lazy) client has connected.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let topology = client.topology();
    /// println!("{:?} with {} shards", topology.kind(), topology.shards().len());
    /// # Ok(()) });
    /// ```
    pub fn topology(&self) -> Arc<Snapshot> {
        self.core().view.load().snapshot.clone()
    }

    /// Returns the client's counters, such as redirections, retries and topology requests.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.get("k").await?;
    /// let stats = client.stats();
    /// assert_eq!((stats.moved, stats.topology_requests), (0, 1));
    /// # Ok(()) });
    /// ```
    pub fn stats(&self) -> Stats {
        self.core().counters.read()
    }

    pub(crate) fn core_arc(&self) -> Arc<Core> {
        self.inner.core.clone()
    }

    pub(crate) fn core(&self) -> &Core {
        &self.inner.core
    }
}
