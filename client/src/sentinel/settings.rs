//! The Sentinel settings and their builder methods.

use std::time::Duration;

use tokio::sync::watch;

use crate::addr::NodeAddr;
use crate::builder::{ClientBuilder, Config, Mode};
use crate::credentials::Credentials;
use crate::error::{Error, Result};

/// The default interval between periodic discoveries. It uses half of the rate limit.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(10);
const DEFAULT_PORT: u16 = 26379;

#[derive(Debug, Clone, Default)]
pub(crate) struct SentinelSettings {
    pub(crate) addrs: Vec<NodeAddr>,
    /// The name of the group. The client uses Sentinel if and only if it is set.
    pub(crate) group: Option<String>,
    pub(crate) credentials: Option<Credentials>,
    /// Overrides the TLS settings of the data nodes.
    #[cfg(feature = "tls")]
    tls: Option<Option<crate::net::Tls>>,
}

impl ClientBuilder {
    /// Adds the address of a sentinel, as `host` or `host:port`. The port defaults to 26379.
    /// Returns [`Error::Config`] if the address is invalid.
    ///
    /// Set the [group name](Self::sentinel_group) too. The client learns the other sentinels from
    /// those that you list. See the [Sentinel guide](crate::guide::sentinel).
    ///
    /// ```
    /// let builder = tsubame_client::Client::builder()
    ///     .sentinel("10.0.0.1")?
    ///     .sentinel("10.0.0.2:26380")?
    ///     .sentinel_group("mymaster");
    /// # Ok::<(), tsubame_client::Error>(())
    /// ```
    pub fn sentinel(mut self, addr: &str) -> Result<Self> {
        self.config.sentinel.add(addr)?;
        Ok(self)
    }

    /// Sets the name under which the [sentinels](Self::sentinel) monitor the primary.
    ///
    /// ```
    /// let builder = tsubame_client::Client::builder().sentinel("10.0.0.1")?;
    /// let builder = builder.sentinel_group("mymaster");
    /// # Ok::<(), tsubame_client::Error>(())
    /// ```
    pub fn sentinel_group(mut self, name: &str) -> Self {
        self.config.sentinel.group = Some(name.to_owned());
        self
    }

    /// Sets the credentials for the sentinels. Default: no authentication. The
    /// [credentials](Self::credentials) of the data nodes are never sent to a sentinel.
    ///
    /// ```
    /// use tsubame_client::{Client, Credentials};
    /// let builder = Client::builder().url("redis+sentinel://10.0.0.1/mymaster")?;
    /// let builder = builder.sentinel_credentials(Credentials::password("secret"));
    /// # Ok::<(), tsubame_client::Error>(())
    /// ```
    pub fn sentinel_credentials(mut self, credentials: Credentials) -> Self {
        self.config.sentinel.credentials = Some(credentials);
        self
    }

    /// Sets the TLS settings for the sentinels, or disables TLS for them with `None`. Default: the
    /// [settings](Self::tls) of the data nodes.
    ///
    /// ```
    /// // Only the data nodes use TLS.
    /// let builder = tsubame_client::Client::builder().url("rediss+sentinel://10.0.0.1/mymaster")?;
    /// let builder = builder.sentinel_tls(None);
    /// # Ok::<(), tsubame_client::Error>(())
    /// ```
    #[cfg(feature = "tls")]
    pub fn sentinel_tls(mut self, tls: Option<crate::net::Tls>) -> Self {
        self.config.sentinel.tls = Some(tls);
        self
    }
}

impl SentinelSettings {
    pub(crate) fn add(&mut self, addr: &str) -> Result<()> {
        self.addrs.push(NodeAddr::parse(addr, DEFAULT_PORT)?);
        Ok(())
    }
}

impl Config {
    pub(crate) fn uses_sentinel(&self) -> bool {
        self.sentinel.group.is_some()
    }

    /// Fails if the Sentinel settings are incomplete or conflict with other settings.
    pub(crate) fn check_sentinel(&self) -> Result<()> {
        let settings = &self.sentinel;
        let problem = match settings.group {
            None if settings.addrs.is_empty() && settings.credentials.is_none() => return Ok(()),
            None => "no Sentinel group: use a redis+sentinel:// URL or sentinel_group()",
            Some(_) if settings.addrs.is_empty() => "no sentinel address: set one with sentinel()",
            Some(_) if !self.seeds.is_empty() => "seeds cannot be combined with Sentinel",
            Some(_) if self.mode == Mode::Cluster => {
                "cluster mode cannot be combined with Sentinel"
            }
            Some(_) => return Ok(()),
        };
        Err(Error::Config(problem.to_owned()))
    }

    /// Returns the settings for connections to the sentinels.
    pub(super) fn for_sentinels(&self) -> Config {
        Config {
            current_credentials: watch::channel(self.sentinel.credentials.clone()).1,
            // A sentinel does not support `SELECT`.
            database: 0,
            #[cfg(feature = "tls")]
            tls: self.sentinel.tls.clone().unwrap_or_else(|| self.tls.clone()),
            ..self.clone()
        }
    }
}
