//! Connections to single nodes.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tsubame_client::{Client, ClientBuilder, Credentials, FromReply, Mode, Tls};
use tsubame_config::{Config, SetContext};
use tsubame_transport::peer::{self, PeerConnection, PeerError};

use super::{Error, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// Part of the error for a node that hangs.
pub(crate) const NOT_ANSWERING: &str = "It accepts connections, but does not answer";

/// Part of the error for a node that refuses the login.
pub(super) const LOGIN_REFUSED: &str = "Check the user and the password; see --help";

/// Returns the password from `REDISCLI_AUTH`, the variable that redis-cli also reads.
pub(crate) fn password_from_env() -> Option<String> {
    std::env::var("REDISCLI_AUTH").ok()
}

/// Builds the TLS settings of a tool from the names and values of `tls-*` directives.
pub(crate) fn tls_settings(directives: &[(String, String)]) -> Result<Tls, String> {
    let config = Config::default();
    for (name, value) in directives {
        let set = config.set(&[(name.as_bytes(), value.as_bytes())], SetContext::default());
        set.map_err(|error| error.to_string())?;
    }
    tsubame_transport::tls::client_config(&config).map(Tls::rustls).map_err(|it| it.to_string())
}

/// The values of the options `--cacert`, `--cert` and `--key`.
pub(crate) struct TlsFiles<'a> {
    pub(crate) cacert: &'a Option<String>,
    pub(crate) cert: &'a Option<String>,
    pub(crate) key: &'a Option<String>,
}

impl TlsFiles<'_> {
    /// Returns the TLS settings if `is_enabled`. The names of the options start with `prefix`.
    pub(crate) fn load(&self, is_enabled: bool, prefix: &str) -> Result<Option<Tls>> {
        let needs = |option, other| Error::Other(format!("{prefix}{option} needs {prefix}{other}"));
        match (self.cacert, self.cert, self.key) {
            (_, Some(_), None) => return Err(needs("cert", "key")),
            (_, None, Some(_)) => return Err(needs("key", "cert")),
            (None, Some(_), _) => return Err(needs("cert", "cacert")),
            (Some(_), ..) if !is_enabled => return Err(needs("cacert", "tls")),
            (None, ..) => {
                let tls = is_enabled.then(Tls::system).transpose();
                return tls.map_err(|error| Error::Other(error.to_string()));
            }
            (Some(_), ..) => {}
        }
        let files = [
            ("tls-ca-cert-file", self.cacert),
            ("tls-cert-file", self.cert),
            ("tls-key-file", self.key),
        ];
        let directives: Vec<_> = (files.into_iter())
            .filter_map(|(name, path)| Some((name.to_owned(), path.clone()?)))
            .collect();
        tls_settings(&directives).map(Some).map_err(Error::Other)
    }
}

/// A TCP or TLS connection.
pub(crate) type RawStream = Box<dyn Socket>;

pub(crate) trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Socket for T {}

/// How a tool connects and authenticates to nodes.
#[derive(Clone)]
pub(crate) struct Connector {
    pub(crate) user: String,
    pub(crate) password: Option<String>,
    pub(crate) tls: Option<Tls>,
}

impl Connector {
    /// Connects to the node at `address`, which is `HOST:PORT`.
    pub(crate) async fn connect(&self, address: &str) -> Result<Node> {
        let builder = self.builder(address)?.mode(Mode::Standalone);
        // This separates a node that is down from one that refuses the handshake.
        let socket = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
        let peer = (socket.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())))
            .and_then(|socket| socket.peer_addr())
            .map_err(|error| Error::Unreachable { address: address.to_owned(), error })?;
        let client = builder.connect().await.map_err(|error| self.explain(address, &error))?;
        Ok(Node { address: address.to_owned(), peer, client })
    }

    /// Returns a client for one database of the server or the whole cluster at `address`.
    pub(crate) async fn connect_to_keys(&self, address: &str, database: u32) -> Result<Client> {
        let builder = self.builder(address)?.database(database);
        builder.connect().await.map_err(|error| {
            let is_missing = ["out of range", "not allowed in cluster mode"]
                .iter()
                .any(|text| error.to_string().contains(text));
            match is_missing {
                true => Error::NoDatabase { address: address.to_owned(), database, error },
                false => {
                    Error::Other(format!("{address}: cannot use database {database}: {error}"))
                }
            }
        })
    }

    /// Opens and authenticates a connection for replies that may not fit in memory. Its operations
    /// fail if they make no progress for `timeout`.
    pub(crate) async fn connect_peer(
        &self,
        address: &str,
        timeout: Duration,
    ) -> Result<PeerConnection<RawStream>, PeerError> {
        let socket = tokio::time::timeout(CONNECT_TIMEOUT, self.connect_raw(address)).await??;
        let mut connection = PeerConnection::new(socket, timeout);
        if let Some(password) = &self.password {
            let (user, password) = (Some(self.user.clone().into()), password.clone().into());
            connection.authenticate(&peer::Credentials { user, password }).await?;
        }
        Ok(connection)
    }

    async fn connect_raw(&self, address: &str) -> io::Result<RawStream> {
        let socket = TcpStream::connect(address).await?;
        let Some(tls) = &self.tls else { return Ok(Box::new(socket)) };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let connector = TlsConnector::from(tls.rustls_config().clone());
        Ok(Box::new(connector.connect(name.map_err(io::Error::other)?, socket).await?))
    }

    fn builder(&self, address: &str) -> Result<ClientBuilder> {
        // The message omits the address, because a URL may contain a password.
        if address.contains(['/', '@']) {
            return Err(Error::Other("an address must be HOST:PORT, not a URL".to_owned()));
        }
        let builder = Client::builder().seed(address);
        let mut builder = (builder.map_err(|error| Error::Other(error.to_string()))?)
            .boot_timeout(CONNECT_TIMEOUT)
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(COMMAND_TIMEOUT)
            .unresponsive_after(COMMAND_TIMEOUT)
            // The tool limits the size of its batches itself.
            .bytes_per_connection_max(usize::MAX / 2)
            .requests_per_connection_max(usize::MAX / 4)
            .client_name("tsubame-cluster");
        if let Some(password) = &self.password {
            builder = builder.credentials(Credentials::new(&self.user, password));
        }
        Ok(self.tls.iter().cloned().fold(builder, ClientBuilder::tls))
    }

    fn explain(&self, address: &str, error: &tsubame_client::Error) -> Error {
        let text = error.to_string();
        let hint = match self.tls {
            // A server answers or closes a request in the wrong protocol, except a TLS handshake.
            None if text.contains("timed out") => NOT_ANSWERING,
            Some(_) if text.contains("timed out") => {
                &format!("{NOT_ANSWERING}, or this is not its TLS port")
            }
            _ if text.contains("NOAUTH") || text.contains("WRONGPASS") => LOGIN_REFUSED,
            Some(_) => "Check that this is a TLS port, and check the certificates",
            None => "If this is a TLS port, use --tls",
        };
        Error::Other(format!("{address}: {text}. {hint}"))
    }
}

/// A connection to one node. It reconnects by itself.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) address: String,
    /// The resolved address.
    pub(crate) peer: SocketAddr,
    pub(crate) client: Client,
}

impl Node {
    /// Sends `command`, which is a name with an optional subcommand, followed by `args`.
    pub(crate) async fn call<T: FromReply>(&self, command: &str, args: &[&str]) -> Result<T> {
        let request = args.iter().fold(self.client.cmd(command), |request, arg| request.arg(arg));
        request.as_().await.map_err(|error| self.error(command, error))
    }

    /// Like [`Node::call`], but ignores a successful reply.
    pub(crate) async fn run(&self, command: &str, args: &[&str]) -> Result<()> {
        self.call(command, args).await
    }

    pub(crate) fn error(&self, command: &str, error: tsubame_client::Error) -> Error {
        Error::Command { address: self.address.clone(), command: command.to_owned(), error }
    }

    pub(crate) async fn info(&self, section: &str) -> Result<Info> {
        Ok(Info::parse(&self.call::<String>("INFO", &[section]).await?))
    }

    /// Returns the figures of one database, which are all 0 without `database-limits`.
    pub(crate) async fn database_stats(&self, number: u32) -> Result<DatabaseStats> {
        Ok(self.info("databases").await?.database_stats().remove(&number).unwrap_or_default())
    }

    /// Returns the fields of `CLUSTER INFO`. A member of a group has them only in `INFO`.
    pub(crate) async fn cluster_info(&self) -> Result<Info> {
        match self.call::<String>("CLUSTER INFO", &[]).await {
            Err(error)
                if error.reply().is_some_and(|it| it.contains("cluster support disabled")) =>
            {
                let info = self.info("cluster_info").await?;
                if info.0.is_empty() { Err(error) } else { Ok(info) }
            }
            text => Ok(Info::parse(&text?)),
        }
    }

    pub(crate) async fn is_cluster_ok(&self) -> Result<bool> {
        Ok(self.cluster_info().await?.text("cluster_state") == "ok")
    }

    pub(crate) async fn config(&self, name: &str) -> Result<String> {
        let mut values: HashMap<String, String> = self.call("CONFIG GET", &[name]).await?;
        Ok(values.remove(name).unwrap_or_default())
    }
}

/// The fields of an `INFO` reply.
#[derive(Debug, Clone, Default)]
pub(crate) struct Info(HashMap<String, String>);

/// A line of `INFO databases`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DatabaseStats {
    /// It has `evict all`, so its evictions do not count as a loss of data.
    pub(crate) is_cache: bool,
    pub(crate) bytes: u64,
    /// In bytes, or 0 for no limit.
    pub(crate) quota: u64,
    pub(crate) evicted_keys: u64,
}

/// A line of `INFO feeds`.
pub(crate) struct FeedStats<'a> {
    pub(crate) stream: &'a str,
    pub(crate) status: &'a str,
    /// Why the status is `failing`.
    pub(crate) error: &'a str,
    /// The name and the value of each counter of what consumers have missed.
    pub(crate) losses: [(&'static str, u64); 4],
}

impl Info {
    pub(crate) fn parse(text: &str) -> Self {
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Self(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// Returns a field, or an empty string if it is missing.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns a field, or 0 if it is missing.
    pub(crate) fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    /// Returns a part of a field such as `keys=1,expires=0`, or 0 if it is missing.
    pub(crate) fn part(&self, name: &str, part: &str) -> u64 {
        self.text_part(name, part).parse().unwrap_or(0)
    }

    fn text_part(&self, name: &str, part: &str) -> &str {
        let mut parts = self.text(name).split(',').filter_map(|pair| pair.split_once('='));
        parts.find(|pair| pair.0 == part).map_or("", |pair| pair.1)
    }

    /// Returns the lines of `INFO databases` by their number. Only `database-limits` causes any.
    pub(crate) fn database_stats(&self) -> BTreeMap<u32, DatabaseStats> {
        let parse = |name: &String| {
            let number = name.strip_prefix("database_")?.parse().ok()?;
            let [bytes, quota, evicted_keys] =
                ["used_memory", "maxmemory", "evicted_keys"].map(|part| self.part(name, part));
            let is_cache = self.text_part(name, "evict") == "all";
            Some((number, DatabaseStats { is_cache, bytes, quota, evicted_keys }))
        };
        self.0.keys().filter_map(parse).collect()
    }

    /// Returns a part of a line of `INFO databases`, or an empty string if it is missing.
    pub(crate) fn database_part(&self, number: u32, part: &str) -> &str {
        self.text_part(&format!("database_{number}"), part)
    }

    /// Returns the `evict` options of `database-limits`, such as `0 evict none, 1 evict all`.
    pub(crate) fn eviction_rules(&self) -> String {
        let rule = |number| match self.database_part(number, "evict") {
            "default" => None,
            rule => Some(format!("{number} evict {rule}")),
        };
        Vec::from_iter(self.database_stats().into_keys().filter_map(rule)).join(", ")
    }

    /// Returns `true` if this primary has a replica at that address whose snapshot has not started.
    pub(crate) fn is_preparing_snapshot_for(&self, ip: &str, port: u16) -> bool {
        (0..self.number("connected_slaves")).any(|number| {
            let part = |part| self.text_part(&format!("slave{number}"), part);
            [part("ip"), part("state")] == [ip, "wait_bgsave"] && part("port").parse() == Ok(port)
        })
    }

    /// Returns the lines of `INFO feeds`.
    pub(crate) fn feeds(&self) -> impl Iterator<Item = FeedStats<'_>> {
        (0..).map_while(|number| {
            let name = format!("feed_{number}");
            let [stream, status] = ["stream", "status"].map(|part| self.text_part(&name, part));
            let losses = ["dropped", "trimmed_unread", "trimmed_pending", "gaps"]
                .map(|part| (part, self.part(&name, part)));
            let error = self.text(&format!("{name}_error"));
            (!stream.is_empty()).then_some(FeedStats { stream, status, error, losses })
        })
    }

    /// Returns the numbers of the databases that have keys.
    pub(crate) fn databases(&self) -> impl Iterator<Item = u32> {
        self.0.keys().filter_map(|name| u32::from_str(name.strip_prefix("db")?).ok())
    }

    /// Returns the lowercase name and the number of calls of each command in the statistics.
    pub(crate) fn calls(&self) -> impl Iterator<Item = (String, u64)> {
        self.0.keys().filter_map(|field| {
            Some((field.strip_prefix("cmdstat_")?.to_lowercase(), self.part(field, "calls")))
        })
    }

    /// Returns the number of keys without a TTL in a database.
    pub(crate) fn lasting_key_count(&self, database: u32) -> u64 {
        let name = format!("db{database}");
        self.part(&name, "keys").saturating_sub(self.part(&name, "expires"))
    }

    /// Returns the number of keys in all databases.
    pub(crate) fn key_count(&self) -> u64 {
        self.databases().map(|database| self.part(&format!("db{database}"), "keys")).sum()
    }
}
