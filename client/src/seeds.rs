//! Seed nodes: the addresses from which the client discovers the topology.
//!
//! The client queries the seed source at startup and whenever no known node is reachable. For a
//! standalone server it queries the source on every topology refresh.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use crate::addr::NodeAddr;
use crate::credentials::Fetching;
use crate::net::{Resolver, SharedResolver};

/// A dynamic source of seed nodes. See
/// [`ClientBuilder::seed_source`](crate::ClientBuilder::seed_source).
///
/// ```
/// # tsubame_client_testing::with_cluster(async |client| {
/// use std::sync::Arc;
/// use tsubame_client::{Client, Fetching, NodeAddr, Resolver, SeedSource};
///
/// /// A service registry that lists the nodes.
/// struct Registry(Vec<NodeAddr>);
///
/// impl SeedSource for Registry {
///     fn seeds<'a>(&'a self, _: &'a Arc<dyn Resolver>) -> Fetching<'a, Vec<NodeAddr>> {
///         Box::pin(async { Ok(self.0.clone()) })
///     }
/// }
/// # let registry = Registry(vec![client.topology().nodes()[0].addr.clone()]);
/// let client = Client::builder().seed_source(registry).connect().await?;
/// client.ping().await?;
/// # Ok(()) });
/// ```
pub trait SeedSource: Send + Sync + 'static {
    /// Returns the current seed addresses.
    ///
    /// After an error or an empty list, the client uses its fixed seeds. If it has none, it keeps
    /// the previous addresses.
    ///
    /// An address may contain a host name, which is resolved on each connection attempt. A source
    /// that resolves names itself should use `resolver`, which is [the client's
    /// resolver](crate::ClientBuilder::resolver).
    fn seeds<'a>(&'a self, resolver: &'a Arc<dyn Resolver>) -> Fetching<'a, Vec<NodeAddr>>;
}

/// A seed source that returns all addresses of a DNS name, such as a Kubernetes headless service.
/// It uses the client's [resolver](crate::ClientBuilder::resolver).
///
/// ```
/// use tsubame_client::{Client, DnsSeeds};
/// let builder = Client::builder().seed_source(DnsSeeds::new("cluster.example", 6379));
/// ```
#[derive(Debug, Clone)]
pub struct DnsSeeds {
    name: String,
    port: u16,
}

impl DnsSeeds {
    /// Creates a source that looks up the A and AAAA records of `name` and uses `port` for each.
    ///
    /// ```
    /// let source = tsubame_client::DnsSeeds::new("cluster.example", 6379);
    /// ```
    pub fn new(name: &str, port: u16) -> Self {
        Self { name: name.to_owned(), port }
    }
}

impl SeedSource for DnsSeeds {
    fn seeds<'a>(&'a self, resolver: &'a Arc<dyn Resolver>) -> Fetching<'a, Vec<NodeAddr>> {
        Box::pin(async {
            let found = resolver.resolve(&self.name, self.port).await?.into_iter();
            Ok(found.map(|addr| NodeAddr::new(&addr.ip().to_string(), addr.port())).collect())
        })
    }
}

/// A seed source that reads one address per line from a file. Empty lines and lines that start with
/// `#` are ignored.
///
/// ```
/// # tsubame_client_testing::with_url(async |url| {
/// use tsubame_client::{Client, FileSeeds};
/// let path = std::env::temp_dir().join(format!("seeds-{}", std::process::id()));
/// std::fs::write(&path, url.replace("unix://", "unix:")).unwrap();
/// let client = Client::builder().seed_source(FileSeeds::new(&path)).connect().await?;
/// client.ping().await?;
/// # Ok(()) });
/// ```
#[derive(Debug, Clone)]
pub struct FileSeeds {
    path: PathBuf,
}

impl FileSeeds {
    /// Creates a source that reads `path` again on every query.
    ///
    /// ```
    /// let source = tsubame_client::FileSeeds::new("/etc/shop/seeds");
    /// ```
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }
}

impl SeedSource for FileSeeds {
    fn seeds<'a>(&'a self, _: &'a Arc<dyn Resolver>) -> Fetching<'a, Vec<NodeAddr>> {
        Box::pin(async {
            let path = self.path.clone();
            let read = tokio::task::spawn_blocking(move || std::fs::read_to_string(path)).await;
            let text = read.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
            text.lines()
                .map(str::trim)
                .filter(|line| !line.is_empty() && !line.starts_with('#'))
                .map(|line| line.parse().map_err(|error: crate::Error| error.to_string()))
                .collect()
        })
    }
}

/// The configured seed addresses and the optional dynamic source.
#[derive(Clone, Default)]
pub(crate) struct Seeds {
    pub(crate) fixed: Vec<NodeAddr>,
    pub(crate) source: Option<Arc<dyn SeedSource>>,
    /// Resolves the host names of seeds and of all other nodes.
    pub(crate) resolver: SharedResolver,
}

impl fmt::Debug for Seeds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.fixed).finish()
    }
}

impl Seeds {
    pub(crate) fn is_empty(&self) -> bool {
        self.fixed.is_empty() && self.source.is_none()
    }

    /// Returns the fixed seeds plus those of the source, and the error message if the source
    /// failed.
    pub(crate) async fn list(&self) -> (Vec<NodeAddr>, Option<String>) {
        let mut list = self.fixed.clone();
        let Some(source) = &self.source else { return (list, None) };
        match source.seeds(&self.resolver.0).await {
            Ok(found) => {
                list.extend(found);
                list.sort();
                list.dedup();
                (list, None)
            }
            Err(reason) => (list, Some(reason)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn file_seeds_are_reread_and_invalid_lines_are_reported() {
        let path = std::env::temp_dir().join(format!("tsubame-seeds-{}", std::process::id()));
        let (source, resolver) = (FileSeeds::new(&path), SharedResolver::default().0);
        assert!(source.seeds(&resolver).await.is_err());
        std::fs::write(&path, "# ours\n10.0.0.1:7000\n\n[::1]:7001\n").unwrap();
        let expected = [NodeAddr::new("10.0.0.1", 7000), NodeAddr::new("::1", 7001)];
        assert_eq!(source.seeds(&resolver).await.unwrap(), expected);
        std::fs::write(&path, "10.0.0.1:x\n").unwrap();
        assert!(source.seeds(&resolver).await.unwrap_err().contains("10.0.0.1:x"));
        std::fs::remove_file(&path).unwrap();
    }

    #[tokio::test]
    async fn dns_seeds_resolve_the_name() {
        let source = DnsSeeds::new("localhost", 7000);
        let found = source.seeds(&SharedResolver::default().0).await.unwrap();
        assert!(found.contains(&NodeAddr::new("127.0.0.1", 7000)), "{found:?}");
    }

    /// Resolves every name to one address and records the requested names.
    struct RecordingResolver(SocketAddr, Mutex<Vec<String>>);

    impl Resolver for RecordingResolver {
        fn resolve<'a>(&'a self, host: &'a str, _: u16) -> Fetching<'a, Vec<SocketAddr>> {
            self.1.lock().push(host.to_owned());
            Box::pin(async { Ok(vec![self.0]) })
        }
    }

    #[tokio::test]
    async fn dns_seeds_and_sentinels_use_the_client_resolver() {
        let sentinel = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = sentinel.local_addr().unwrap();
        let names = Arc::new(RecordingResolver(addr, Mutex::default()));
        let resolver: Arc<dyn Resolver> = names.clone();
        let expected = [NodeAddr::new("127.0.0.1", addr.port())];
        assert_eq!(DnsSeeds::new("a.example", 1).seeds(&resolver).await.unwrap(), expected);
        let url = "redis+sentinel://b.example:2,c.example:3/mymaster";
        let mut config = crate::Client::builder().url(url).unwrap().config;
        config.seeds.resolver = SharedResolver(resolver);
        let group = crate::sentinel::Group::new(&Arc::new(config)).unwrap();
        // Both sentinels close the connection before the handshake completes.
        let close_connections = async {
            for _ in 0..2 {
                drop(sentinel.accept().await.unwrap());
            }
        };
        let (result, ()) = tokio::join!(group.discover_verified(), close_connections);
        assert!(result.unwrap_err().cause.contains("c.example:3"));
        assert_eq!(*names.1.lock(), ["a.example", "b.example", "c.example"]);
    }
}
