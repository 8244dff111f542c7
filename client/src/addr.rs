//! Node addresses, parsed from user input and from redirections.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;
use std::sync::Arc;

use crate::error::Error;

/// The address of a node: a host (name or IP address) and port, or the path of a Unix socket.
/// Cloning is cheap.
///
/// ```
/// use tsubame_client::NodeAddr;
/// let addr: NodeAddr = "db.example:7000".parse()?;
/// assert_eq!((addr.host(), addr.port()), ("db.example", 7000));
/// # Ok::<(), tsubame_client::Error>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeAddr {
    host: Arc<str>,
    port: u16,
}

impl NodeAddr {
    /// Creates a TCP address. Pass an IPv6 host without brackets.
    ///
    /// ```
    /// assert_eq!(tsubame_client::NodeAddr::new("::1", 7000).to_string(), "[::1]:7000");
    /// ```
    pub fn new(host: &str, port: u16) -> Self {
        Self { host: host.into(), port }
    }

    /// Creates a Unix socket address.
    ///
    /// ```
    /// assert_eq!(tsubame_client::NodeAddr::unix("/run/db.sock").to_string(), "unix:/run/db.sock");
    /// ```
    pub fn unix(path: &str) -> Self {
        Self { host: path.into(), port: 0 }
    }

    /// Returns the path of a Unix socket, or `None` for a TCP address.
    ///
    /// ```
    /// use tsubame_client::NodeAddr;
    /// assert_eq!(NodeAddr::unix("/run/db.sock").unix_path(), Some("/run/db.sock"));
    /// assert_eq!(NodeAddr::new("db", 7000).unix_path(), None);
    /// ```
    pub fn unix_path(&self) -> Option<&str> {
        (self.port == 0).then_some(&*self.host)
    }

    /// Returns the host name or IP address (IPv6 without brackets), or the path of a Unix socket.
    ///
    /// ```
    /// assert_eq!("[::1]:7000".parse::<tsubame_client::NodeAddr>()?.host(), "::1");
    /// # Ok::<(), tsubame_client::Error>(())
    /// ```
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the TCP port, or 0 for a Unix socket.
    ///
    /// ```
    /// assert_eq!("db.example".parse::<tsubame_client::NodeAddr>()?.port(), 6379);
    /// # Ok::<(), tsubame_client::Error>(())
    /// ```
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Parses the `host:port` of a redirection from the node `origin`.
    ///
    /// Servers write IPv6 addresses without brackets, and an empty host means the host of `origin`.
    /// A bus port or host name after `@` or `,` is ignored. Returns `None` if the text is invalid
    /// or the host is unknown (`?`).
    pub(crate) fn from_redirect(text: &str, origin: &NodeAddr) -> Option<Self> {
        let text = text.split(['@', ',']).next()?;
        let (host, port) = text.rsplit_once(':')?;
        let port = port.parse().ok().filter(|port| *port != 0)?;
        match host.trim_start_matches('[').trim_end_matches(']') {
            "" => Some(Self { host: origin.host.clone(), port }),
            "?" => None,
            host => Some(Self::new(host, port)),
        }
    }
}

impl FromStr for NodeAddr {
    type Err = Error;

    /// Parses `host`, `host:port`, `[v6]` or `[v6]:port`. The port defaults to 6379. An absolute
    /// path, with or without a `unix:` prefix, is a Unix socket. Invalid input returns
    /// [`Error::Config`].
    fn from_str(text: &str) -> Result<Self, Error> {
        Self::parse(text, 6379)
    }
}

impl NodeAddr {
    /// Parses an address like [`FromStr`], with another default port.
    pub(crate) fn parse(text: &str, default_port: u16) -> Result<Self, Error> {
        let invalid = || Error::Config(format!("invalid node address: {text:?}"));
        let path = text.strip_prefix("unix:").unwrap_or(text);
        if path.starts_with('/') {
            return Ok(Self::unix(path));
        }
        let (host, port) = if let Some(rest) = text.strip_prefix('[') {
            let (host, rest) = rest.split_once(']').ok_or_else(invalid)?;
            (
                host,
                if rest.is_empty() {
                    None
                } else {
                    Some(rest.strip_prefix(':').ok_or_else(invalid)?)
                },
            )
        } else {
            match text.split_once(':') {
                Some((_, rest)) if rest.contains(':') => (text, None), // bare IPv6
                Some((host, port)) => (host, Some(port)),
                None => (text, None),
            }
        };
        let is_valid_host = match host.contains(':') || text.starts_with('[') {
            true => is_ipv6(host),
            false => {
                !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || c.is_control())
            }
        };
        if !is_valid_host {
            return Err(invalid());
        }
        match port.map_or(Ok(default_port), str::parse) {
            Ok(port) if port != 0 => Ok(Self::new(host, port)),
            _ => Err(invalid()),
        }
    }
}

/// Returns `true` if `host` is an IPv6 address with an optional zone, as in `fe80::1%eth0`.
fn is_ipv6(host: &str) -> bool {
    let (addr, zone) = host.split_once('%').unwrap_or((host, "-"));
    let is_zone = |c: u8| c.is_ascii_alphanumeric() || b"-_.".contains(&c);
    addr.parse::<Ipv6Addr>().is_ok() && !zone.is_empty() && zone.bytes().all(is_zone)
}

impl fmt::Display for NodeAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.port == 0 {
            write!(f, "unix:{}", self.host)
        } else if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_user_supplied_addresses() {
        for (text, host, port) in [
            ("db", "db", 6379),
            ("db:7000", "db", 7000),
            ("[::1]:7000", "::1", 7000),
            ("[::1]", "::1", 6379),
            // Found by fuzzing: this address is displayed as `unix:7000`, which was parsed as a
            // socket path.
            ("unix:7000", "unix", 7000),
            ("fe80::1", "fe80::1", 6379),
            ("[fe80::1%eth0]:7000", "fe80::1%eth0", 7000),
        ] {
            assert_eq!(text.parse::<NodeAddr>().unwrap(), NodeAddr::new(host, port), "{text}");
        }
        for text in ["/run/db.sock", "unix:/run/db.sock"] {
            let addr: NodeAddr = text.parse().unwrap();
            assert_eq!(
                (addr.unix_path(), addr.to_string().as_str()),
                (Some("/run/db.sock"), "unix:/run/db.sock")
            );
        }
        for text in ["", ":7000", "db:x", "[::1", "[::1]7", "db:0", "unix:", "unix:s"] {
            assert!(text.parse::<NodeAddr>().is_err(), "{text}");
        }
        // Found by fuzzing: any text with two colons was accepted as an IPv6 address.
        for text in ["db:7000:7001", "db\r\n+[::1]:7000", "[db]:7000", "[]", "::1%", "a b", "b\n:1"]
        {
            assert!(text.parse::<NodeAddr>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn parses_redirection_addresses() {
        let origin = NodeAddr::new("10.0.0.1", 6379);
        let parse = |text| NodeAddr::from_redirect(text, &origin);
        assert_eq!(parse("10.0.0.2:7000"), Some(NodeAddr::new("10.0.0.2", 7000)));
        assert_eq!(parse(":7000"), Some(NodeAddr::new("10.0.0.1", 7000)));
        assert_eq!(parse("2001:db8::2:7000"), Some(NodeAddr::new("2001:db8::2", 7000)));
        assert_eq!(parse("10.0.0.2:7000@17000"), Some(NodeAddr::new("10.0.0.2", 7000)));
        assert_eq!((parse("?:7000"), parse("x"), parse("h:0")), (None, None, None));
    }
}
