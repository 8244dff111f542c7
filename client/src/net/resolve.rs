//! Host name resolution.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpStream;

use super::NodeError;
use crate::addr::NodeAddr;
use crate::credentials::Fetching;

/// A custom name resolver that replaces the system resolver. See
/// [`ClientBuilder::resolver`](crate::ClientBuilder::resolver).
///
/// ```
/// use std::net::SocketAddr;
/// use tsubame_client::{Fetching, Resolver};
///
/// struct Registry;
///
/// impl Resolver for Registry {
///     fn resolve<'a>(&'a self, host: &'a str, port: u16) -> Fetching<'a, Vec<SocketAddr>> {
///         Box::pin(async move {
///             let ip = match host {
///                 "db.example" => [10, 0, 0, 1],
///                 _ => return Err(format!("no such host: {host}")),
///             };
///             Ok(vec![SocketAddr::from((ip, port))])
///         })
///     }
/// }
/// let builder = tsubame_client::Client::builder().seed("db.example:7000")?.resolver(Registry);
/// # Ok::<(), tsubame_client::Error>(())
/// ```
pub trait Resolver: Send + Sync + 'static {
    /// Returns the current addresses of `host`, which may itself be an IP address. The client tries
    /// them in order.
    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> Fetching<'a, Vec<SocketAddr>>;
}

/// The resolver of the operating system.
struct SystemResolver;

impl Resolver for SystemResolver {
    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> Fetching<'a, Vec<SocketAddr>> {
        Box::pin(async move {
            let addrs = tokio::net::lookup_host((host, port)).await;
            Ok(addrs.map_err(|error| error.to_string())?.collect())
        })
    }
}

/// The configured resolver.
#[derive(Clone)]
pub(crate) struct SharedResolver(pub(crate) Arc<dyn Resolver>);

impl Default for SharedResolver {
    fn default() -> Self {
        Self(Arc::new(SystemResolver))
    }
}

impl fmt::Debug for SharedResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedResolver").finish_non_exhaustive()
    }
}

impl SharedResolver {
    /// Resolves `addr` and tries its addresses in order. The result is not cached, because the
    /// addresses of a name can change. Also returns the addresses.
    pub(super) async fn connect(
        &self,
        addr: &NodeAddr,
    ) -> Result<(TcpStream, Vec<SocketAddr>), NodeError> {
        let addrs = self.0.resolve(addr.host(), addr.port()).await.map_err(NodeError::refused)?;
        Ok((TcpStream::connect(&addrs[..]).await?, addrs))
    }
}
