//! Client settings and their defaults.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::client::Client;
use crate::credentials::{Credentials, CredentialsConfig, CredentialsProvider, CurrentCredentials};
#[cfg(doc)]
use crate::error::Error;
use crate::error::Result;
use crate::net::{Resolver, SharedResolver};
use crate::observe::Observers;
use crate::replicas::ReadFrom;
use crate::seeds::{SeedSource, Seeds};
use crate::sentinel::SentinelSettings;
use crate::startup;

/// Longer durations are reduced to this one, which can be added to any time.
pub(crate) const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);

/// The kind of deployment that the seeds belong to.
///
/// ```
/// # tsubame_client_testing::with_url(async |url| {
/// use tsubame_client::{Client, Kind, Mode};
/// let client = Client::builder().url(&url)?.mode(Mode::Standalone).connect().await?;
/// assert_eq!(client.topology().kind(), Kind::Standalone);
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    /// Detects the mode from the server's `HELLO` reply.
    #[default]
    Auto,
    /// A cluster, even if `HELLO` does not report one, as with some proxies.
    Cluster,
    /// A single server. The client still follows a `MOVED` reply to another server.
    Standalone,
}

#[derive(Debug, Clone)]
pub(crate) struct Config {
    pub(crate) seeds: Seeds,
    pub(crate) sentinel: SentinelSettings,
    pub(crate) mode: Mode,
    pub(crate) credentials: CredentialsConfig,
    /// The current value of `credentials`. Set when the client starts.
    pub(crate) current_credentials: CurrentCredentials,
    #[cfg(feature = "tls")]
    pub(crate) tls: Option<crate::net::Tls>,
    pub(crate) client_name: Option<String>,
    pub(crate) database: u32,
    pub(crate) timeout: Duration,
    pub(crate) boot_timeout: Option<Duration>,
    pub(crate) connect_timeout: Duration,
    pub(crate) unavailable_wait: Duration,
    pub(crate) unresponsive_after: Duration,
    pub(crate) connections_per_node: usize,
    pub(crate) requests_per_connection_max: usize,
    pub(crate) bytes_per_connection_max: usize,
    pub(crate) redirects_max: u32,
    pub(crate) topology_timeout: Duration,
    /// `None` selects the default, which depends on the deployment.
    pub(crate) topology_check_every: Option<Option<Duration>>,
    /// `None` selects the default, which depends on the use.
    pub(crate) exclusive_connections_max: Option<usize>,
    pub(crate) subscription_bytes_max: usize,
    pub(crate) read_from: ReadFrom,
    pub(crate) replica_lag_max: Option<u64>,
    pub(crate) cache_bytes_max: Option<usize>,
    /// The tracing and metrics hooks.
    #[cfg_attr(
        not(any(feature = "metrics", feature = "tracing")),
        expect(dead_code, reason = "unused without these features")
    )]
    pub(crate) observers: Observers,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            seeds: Seeds::default(),
            sentinel: SentinelSettings::default(),
            mode: Mode::Auto,
            credentials: CredentialsConfig::None,
            current_credentials: watch::channel(None).1,
            #[cfg(feature = "tls")]
            tls: None,
            client_name: None,
            database: 0,
            timeout: Duration::from_secs(5),
            boot_timeout: None,
            connect_timeout: Duration::from_secs(1),
            unavailable_wait: Duration::from_secs(1),
            unresponsive_after: Duration::from_secs(3),
            connections_per_node: 1,
            requests_per_connection_max: 10_000,
            bytes_per_connection_max: 64 << 20,
            redirects_max: 5,
            topology_timeout: Duration::from_secs(1),
            topology_check_every: None,
            exclusive_connections_max: None,
            subscription_bytes_max: 32 << 20,
            read_from: ReadFrom::Primary,
            replica_lag_max: None,
            cache_bytes_max: None,
            observers: Observers::default(),
        }
    }
}

/// Configures and connects a [`Client`]. Created by [`Client::builder`].
///
/// ```
/// # tsubame_client_testing::with_cluster(async |client| {
/// # let node = client.topology().nodes()[0].addr.to_string();
/// use std::time::Duration;
/// let client = tsubame_client::Client::builder()
///     .seed(&node)? // for example, "10.0.0.1:7000"
///     .client_name("checkout")
///     .timeout(Duration::from_millis(500))
///     .connect()
///     .await?;
/// assert_eq!(client.client_getname().await?.as_deref(), Some("checkout"));
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, Default)]
#[must_use = "a builder does nothing until it connects"]
pub struct ClientBuilder {
    pub(crate) config: Config,
}

impl ClientBuilder {
    /// Applies the seeds, credentials and database of a URL.
    ///
    /// The supported forms are:
    ///
    /// * `redis://[[user:]password@]host[:port][,host[:port]…][/database]`. The scheme may also be
    ///   `valkey`, or `rediss` or `valkeys` for TLS.
    /// * `redis+sentinel://[[user:]password@]host[:port][,host[:port]…]/group[/database]` for
    ///   [Sentinel](crate::guide::sentinel), with any of the four schemes before `+sentinel`. The
    ///   hosts are sentinels, and their port defaults to 26379. The credentials are for the data
    ///   nodes. The parameters `sentinel_username` and `sentinel_password` are for the sentinels.
    /// * `unix:///path` for a Unix socket, with optional parameters such as
    ///   `?db=3&user=ada&pass=secret`.
    /// * A comma-separated list of addresses without a scheme.
    ///
    /// Credentials must be percent-encoded. Returns [`Error::Config`] if the URL is invalid or has
    /// an unknown parameter.
    ///
    /// ```
    /// use tsubame_client::Client;
    /// let builder = Client::builder().url("redis://ada:secret@10.0.0.1:7000,10.0.0.2:7000/0")?;
    /// let socket = Client::builder().url("unix:///run/db.sock?db=3")?;
    /// assert!(Client::builder().url("http://10.0.0.1").is_err());
    /// # Ok::<(), tsubame_client::Error>(())
    /// ```
    pub fn url(mut self, url: &str) -> Result<Self> {
        crate::url::parse(url, &mut self.config)?;
        Ok(self)
    }

    /// Adds a seed address from which to discover the topology. Returns [`Error::Config`] if the
    /// address is invalid.
    ///
    /// Any node of the cluster can be a seed, and several seeds are more robust than one. The
    /// client keeps them and queries them again if all known nodes fail.
    ///
    /// ```
    /// let builder = tsubame_client::Client::builder().seed("10.0.0.1:7000")?.seed("10.0.0.2:7000")?;
    /// # Ok::<(), tsubame_client::Error>(())
    /// ```
    pub fn seed(mut self, addr: &str) -> Result<Self> {
        self.config.seeds.fixed.push(addr.parse()?);
        Ok(self)
    }

    /// Replaces the system's name resolver. `resolver` is used for each connection to a node, and
    /// is passed to the [seed source](Self::seed_source).
    ///
    /// ```
    /// use std::net::SocketAddr;
    /// use tsubame_client::{Client, Fetching, Resolver};
    /// struct Tunnel;
    /// impl Resolver for Tunnel {
    ///     fn resolve<'a>(&'a self, _: &'a str, port: u16) -> Fetching<'a, Vec<SocketAddr>> {
    ///         Box::pin(async move { Ok(vec![SocketAddr::from(([127, 0, 0, 1], port))]) })
    ///     }
    /// }
    /// let builder = Client::builder().seed("db.example:7000")?.resolver(Tunnel);
    /// # Ok::<(), tsubame_client::Error>(())
    /// ```
    pub fn resolver(mut self, resolver: impl Resolver) -> Self {
        self.config.seeds.resolver = SharedResolver(Arc::new(resolver));
        self
    }

    /// Sets a dynamic source of seeds, which is used in addition to the fixed seeds.
    ///
    /// ```
    /// use tsubame_client::{Client, DnsSeeds};
    /// let builder = Client::builder().seed_source(DnsSeeds::new("cluster.example", 6379));
    /// ```
    pub fn seed_source(mut self, source: impl SeedSource) -> Self {
        self.config.seeds.source = Some(Arc::new(source));
        self
    }

    /// Sets the kind of deployment. Default: [`Mode::Auto`].
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// use tsubame_client::{Client, Mode};
    /// let client = Client::builder().url(&url)?.mode(Mode::Auto).connect().await?;
    /// # Ok(()) });
    /// ```
    pub fn mode(mut self, mode: Mode) -> Self {
        self.config.mode = mode;
        self
    }

    /// Sets the username and password. Default: no authentication.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// use tsubame_client::{Client, Credentials};
    /// let admin = Client::connect(&url).await?;
    /// admin.cmd("ACL SETUSER").arg("ada").arg("on").arg(">secret").arg("~*").arg("+@all").await?;
    /// let ada = Credentials::new("ada", "secret");
    /// let client = Client::builder().url(&url)?.credentials(ada).connect().await?;
    /// assert_eq!(client.cmd("ACL WHOAMI").as_::<String>().await?, "ada");
    /// # Ok(()) });
    /// ```
    pub fn credentials(mut self, credentials: Credentials) -> Self {
        self.config.credentials = CredentialsConfig::Fixed(credentials);
        self
    }

    /// Authenticates as the default user with this password.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// use tsubame_client::Client;
    /// let admin = Client::connect(&url).await?;
    /// admin.cmd("CONFIG SET").arg("requirepass").arg("secret").await?;
    /// let client = Client::builder().url(&url)?.password("secret").connect().await?;
    /// client.ping().await?;
    /// # Ok(()) });
    /// ```
    pub fn password(self, password: &str) -> Self {
        self.credentials(Credentials::password(password))
    }

    /// Gets the credentials from `provider`, and reauthenticates whenever they change.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// use tsubame_client::{Client, Credentials, CredentialsProvider, Fetching, Issued};
    /// struct Vault;
    /// impl CredentialsProvider for Vault {
    ///     fn fetch(&self) -> Fetching<'_, Issued> {
    ///         let credentials = Credentials::password("rotating-secret");
    ///         Box::pin(async { Ok(Issued { credentials, valid_for: None }) })
    ///     }
    /// }
    /// # Client::connect(&url).await?.cmd("CONFIG SET").arg("requirepass").arg("rotating-secret").await?;
    /// let client = Client::builder().url(&url)?.credentials_provider(Vault).connect().await?;
    /// # Ok(()) });
    /// ```
    pub fn credentials_provider(mut self, provider: impl CredentialsProvider) -> Self {
        self.config.credentials = CredentialsConfig::Provider(Arc::new(provider));
        self
    }

    /// Enables TLS for all connections. Default: enabled only for `rediss` and `valkeys` URLs.
    ///
    /// ```
    /// use tsubame_client::{Client, Tls};
    /// let builder = Client::builder().seed("db.example:6380")?.tls(Tls::system()?);
    /// # Ok::<(), tsubame_client::Error>(())
    /// ```
    #[cfg(feature = "tls")]
    pub fn tls(mut self, tls: crate::net::Tls) -> Self {
        self.config.tls = Some(tls);
        self
    }

    /// Sets the connection name that `CLIENT LIST` shows. Default: none.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// let client = tsubame_client::Client::builder().url(&url)?.client_name("shop").connect().await?;
    /// assert_eq!(client.cmd("CLIENT GETNAME").as_::<String>().await?, "shop");
    /// # Ok(()) });
    /// ```
    pub fn client_name(mut self, name: &str) -> Self {
        self.config.client_name = Some(name.to_owned());
        self
    }

    /// Selects the database. Default: 0.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// let client = tsubame_client::Client::builder().url(&url)?.database(3).connect().await?;
    /// client.set("k", "v").await?;
    /// # Ok(()) });
    /// ```
    pub fn database(mut self, number: u32) -> Self {
        self.config.database = number;
        self
    }

    /// Sets the timeout of a command, including all redirections and retries. Default: 5 seconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// use std::time::Duration;
    /// let builder = tsubame_client::Client::builder().url(&url)?;
    /// let client = builder.timeout(Duration::from_millis(500)).connect().await?;
    /// client.ping().await?;
    /// # Ok(()) });
    /// ```
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.config.timeout = timeout.min(FOREVER);
        self
    }

    /// Sets how long [`ClientBuilder::connect`] keeps trying after any kind of failure. Use this if
    /// the application may start before its servers.
    ///
    /// Default: 5 seconds, or 500 milliseconds if all seeds refuse the connection or the
    /// credentials.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// use std::time::Duration;
    /// let builder = tsubame_client::Client::builder().url(&url)?;
    /// let client = builder.boot_timeout(Duration::from_secs(10)).connect().await?;
    /// client.ping().await?;
    /// # Ok(()) });
    /// ```
    pub fn boot_timeout(mut self, timeout: Duration) -> Self {
        self.config.boot_timeout = Some(timeout.min(FOREVER));
        self
    }

    /// Sets the timeout of one connection attempt, including the handshake. Default: 1 second.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// use std::time::Duration;
    /// let builder = tsubame_client::Client::builder().url(&url)?;
    /// let client = builder.connect_timeout(Duration::from_millis(300)).connect().await?;
    /// client.ping().await?;
    /// # Ok(()) });
    /// ```
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.config.connect_timeout = timeout.min(FOREVER);
        self
    }

    /// Sets how long a command waits for an unreachable node to recover or fail over before it
    /// returns [`Error::Unavailable`]. Default: 1 second.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// use std::time::Duration;
    /// let builder = tsubame_client::Client::builder().url(&url)?;
    /// let client = builder.unavailable_wait(Duration::from_millis(200)).connect().await?;
    /// client.ping().await?;
    /// # Ok(()) });
    /// ```
    pub fn unavailable_wait(mut self, wait: Duration) -> Self {
        self.config.unavailable_wait = wait.min(FOREVER);
        self
    }

    /// Sets how long a node may leave a command unanswered before the client checks whether it has
    /// been replaced. Default: 3 seconds.
    ///
    /// This does not limit slow commands. A command that was sent is abandoned only at its timeout,
    /// or when another server has taken the place of its node.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// use std::time::Duration;
    /// let builder = tsubame_client::Client::builder().url(&url)?;
    /// let client = builder.unresponsive_after(Duration::from_secs(30)).connect().await?;
    /// client.ping().await?;
    /// # Ok(()) });
    /// ```
    pub fn unresponsive_after(mut self, timeout: Duration) -> Self {
        self.config.unresponsive_after = timeout.min(FOREVER);
        self
    }

    /// Sets the number of shared connections to each node. All commands for one slot use the same
    /// connection. Default: 1.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// let builder = tsubame_client::Client::builder().url(&url)?;
    /// let client = builder.connections_per_node(2).connect().await?;
    /// client.ping().await?;
    /// # Ok(()) });
    /// ```
    pub fn connections_per_node(mut self, count: usize) -> Self {
        self.config.connections_per_node = count;
        self
    }

    /// Sets the maximum number of outstanding commands per connection. Further commands wait in
    /// order, and return [`Error::Overloaded`] after 80% of their timeout. Default: 10,000.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// let builder = tsubame_client::Client::builder().url(&url)?;
    /// let client = builder.requests_per_connection_max(1_000).connect().await?;
    /// client.ping().await?;
    /// # Ok(()) });
    /// ```
    pub fn requests_per_connection_max(mut self, count: usize) -> Self {
        self.config.requests_per_connection_max = count;
        self
    }

    /// Sets the maximum total size in bytes of the outstanding commands per connection. While it is
    /// exceeded, further commands wait. A single command may be larger than the limit. Default:
    /// 64 MiB.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// let builder = tsubame_client::Client::builder().url(&url)?;
    /// let client = builder.bytes_per_connection_max(8 << 20).connect().await?;
    /// client.ping().await?;
    /// # Ok(()) });
    /// ```
    pub fn bytes_per_connection_max(mut self, bytes: usize) -> Self {
        self.config.bytes_per_connection_max = bytes;
        self
    }

    /// Sets the maximum number of redirections per command. After that, the command returns
    /// [`Error::TooManyRedirects`]. Default: 5.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// let builder = tsubame_client::Client::builder().url(&url)?;
    /// let client = builder.redirects_max(3).connect().await?;
    /// client.ping().await?;
    /// # Ok(()) });
    /// ```
    pub fn redirects_max(mut self, count: u32) -> Self {
        self.config.redirects_max = count;
        self
    }

    /// Sets the timeout of one topology request. Default: 1 second.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// use std::time::Duration;
    /// let builder = tsubame_client::Client::builder().url(&url)?;
    /// let client = builder.topology_timeout(Duration::from_millis(500)).connect().await?;
    /// client.ping().await?;
    /// # Ok(()) });
    /// ```
    pub fn topology_timeout(mut self, timeout: Duration) -> Self {
        self.config.topology_timeout = timeout.min(FOREVER);
        self
    }

    /// Sets the interval between periodic topology refreshes, which is randomized by ±25%. `None`
    /// disables them. Default: 60 seconds, or 10 seconds with Sentinel.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// use std::time::Duration;
    /// let builder = tsubame_client::Client::builder().url(&url)?;
    /// let client = builder.topology_check_every(Some(Duration::from_secs(300))).connect().await?;
    /// client.ping().await?;
    /// # Ok(()) });
    /// ```
    pub fn topology_check_every(mut self, interval: Option<Duration>) -> Self {
        self.config.topology_check_every = Some(interval);
        self
    }

    /// Sets the maximum number of dedicated connections per node for each of three uses: blocking
    /// commands, [`Client::watch`], and writes with [`WAIT`](crate::Command::wait). Further
    /// requests wait, and return [`Error::Overloaded`] after 80% of their timeout. Default: 1,024
    /// for blocking commands, and 64 for the others.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// let builder = tsubame_client::Client::builder().url(&url)?;
    /// let client = builder.exclusive_connections_max(8).connect().await?;
    /// client.ping().await?;
    /// # Ok(()) });
    /// ```
    pub fn exclusive_connections_max(mut self, count: usize) -> Self {
        self.config.exclusive_connections_max = Some(count);
        self
    }

    /// Sets how many bytes of unread messages a [`Subscription`](crate::Subscription) buffers
    /// before it stops reading from the server. A message counts about 100 bytes in addition to its
    /// content. Default: 32 MiB.
    ///
    /// ```
    /// let builder = tsubame_client::Client::builder().subscription_bytes_max(1 << 20);
    /// ```
    pub fn subscription_bytes_max(mut self, bytes: usize) -> Self {
        self.config.subscription_bytes_max = bytes;
        self
    }

    /// Selects the nodes that may serve read-only commands. Default: [`ReadFrom::Primary`].
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// use tsubame_client::{Client, ReadFrom};
    /// let builder = Client::builder().url(&url)?.read_from(ReadFrom::Replica);
    /// let client = builder.connect().await?;
    /// client.get("k").await?; // from a replica, if there is one
    /// # Ok(()) });
    /// ```
    pub fn read_from(mut self, from: ReadFrom) -> Self {
        self.config.read_from = from;
        self
    }

    /// Sets the maximum replication lag, in bytes, of a replica that serves reads. Default: no
    /// limit.
    ///
    /// A replica is also skipped if its lag is unknown, or if it has not sent an acknowledgement
    /// for more than five seconds. If no replica of a shard qualifies, the primary serves the read.
    ///
    /// The client measures the lag with `INFO replication` on its existing connections. It queries
    /// one primary about every five seconds, using the spare part of the topology rate limit. A
    /// measurement can therefore be about five seconds old for each shard in the cluster.
    ///
    /// Replicas acknowledge once per second, so `bytes` should exceed the amount of data written in
    /// one second.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// let builder = tsubame_client::Client::builder().url(&url)?;
    /// let client = builder.replica_lag_max(1 << 20).connect().await?;
    /// client.ping().await?;
    /// # Ok(()) });
    /// ```
    pub fn replica_lag_max(mut self, bytes: u64) -> Self {
        self.config.replica_lag_max = Some(bytes);
        self
    }

    /// Enables the client-side cache for reads through [`Client::cached`], with an approximate size
    /// limit in bytes. The servers must support `CLIENT TRACKING`. Default: disabled.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// use std::time::Duration;
    /// let builder = tsubame_client::Client::builder().url(&url)?.client_side_cache(16 << 20);
    /// let client = builder.connect().await?;
    /// let cached = client.cached(Duration::from_secs(60));
    /// cached.get("k").await?;
    /// cached.get("k").await?;
    /// assert_eq!(client.stats().cache_hits, 1);
    /// # Ok(()) });
    /// ```
    pub fn client_side_cache(mut self, bytes_max: usize) -> Self {
        self.config.cache_bytes_max = Some(bytes_max);
        self
    }

    /// Discovers the topology and returns the client. Connections to the nodes are opened on first
    /// use.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// use tsubame_client::Client;
    /// let client = Client::builder().url(&url)?.connect().await?;
    /// let unreachable = Client::builder().seed("127.0.0.1:1")?.boot_timeout(std::time::Duration::ZERO);
    /// assert_eq!(unreachable.connect().await.unwrap_err().kind(), "topology");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`Error::Config`] if there are no seeds, the Sentinel settings are incomplete or
    /// combined with seeds, or the credentials provider fails. Returns [`Error::Topology`], with
    /// the cause for each seed or sentinel, if none returns a valid topology within the
    /// [`boot_timeout`](Self::boot_timeout).
    pub async fn connect(self) -> Result<Client> {
        startup::connect(self.config).await
    }

    /// Returns the client at once, and connects in the background until that succeeds. Use this if
    /// the application must start while its servers are unavailable.
    ///
    /// Until then, a request waits within its timeout, and then returns the error that
    /// [`connect`](Self::connect) would return.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// let client = tsubame_client::Client::builder().url(&url)?.connect_lazy()?;
    /// client.set("k", "v").await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`Error::Config`] if the addresses are missing or inconsistent, or if it is called
    /// outside a Tokio runtime.
    pub fn connect_lazy(self) -> Result<Client> {
        startup::connect_lazy(self.config)
    }
}
