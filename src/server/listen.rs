//! Binds the listening sockets that the configuration specifies.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use mio::net::TcpListener;
use parking_lot::Mutex;
use socket2::{Domain, Protocol, SockAddr, Socket as RawSocket, Type};
use tsubame_base::sys::{error_text, os};
use tsubame_config::Config;
use tsubame_transport::socket::Listener;

/// The listening sockets of the process. Every worker accepts from all of them, so that a busy
/// worker does not delay new connections.
#[derive(Debug, Default)]
pub struct Listeners {
    /// The addresses, for `INFO` and `CONFIG`.
    pub addresses: Mutex<Vec<String>>,
    listeners: Mutex<Vec<Arc<Listener>>>,
}

impl Listeners {
    /// Adds listeners. The caller must notify the workers.
    pub fn add(&self, listeners: Vec<Listener>) {
        self.listeners.lock().extend(listeners.into_iter().map(Arc::new));
    }

    pub(crate) fn all(&self) -> Vec<Arc<Listener>> {
        self.listeners.lock().clone()
    }

    /// Closes all listeners, so that new connections are refused.
    pub fn close(&self) {
        self.close_tcp();
        self.listeners.lock().clear();
    }

    fn close_tcp(&self) {
        self.listeners.lock().retain(|listener| match listener.as_ref() {
            Listener::Tcp(socket) | Listener::Tls(socket) => {
                // If this fails, the next bind reports it.
                let _ = os::stop_listening(socket.as_fd());
                false
            }
            Listener::Unix(..) => true,
        });
    }

    /// Replaces the TCP listeners with those of `config`. The old ones are closed first, because
    /// the addresses may overlap. The Unix socket is kept.
    pub fn rebind(&self, config: &Config) -> Result<(), ListenError> {
        self.close_tcp();
        self.add(bind_addresses(config)?);
        Ok(())
    }
}

/// An error while binding the listening sockets.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error("Failed listening on port {port} ({kind}), aborting.")]
    Tcp { port: u16, kind: &'static str },
    #[error("Failed opening Unix socket: bind: {reason}")]
    Unix { reason: String },
    #[error("Failed opening Unix socket: getgrnam error for group '{group}': {reason}")]
    Group { group: String, reason: String },
    #[error("Configured to not listen anywhere, exiting.")]
    NoAddress,
}

/// Binds all configured client sockets. The Unix socket comes first in the result.
pub fn bind_all(config: &Config) -> Result<Vec<Listener>, ListenError> {
    let mut listeners = Vec::new();
    let mut addresses = bind_addresses(config)?;
    let path = config.unixsocket.string();
    if !path.is_empty() {
        let group = config.unixsocketgroup.string();
        let group = if group.is_empty() { None } else { Some(group_id(&group)?) };
        let mode = config.unixsocketperm.get();
        let listener = bind_unix(&path, group, mode)
            .map_err(|error| ListenError::Unix { reason: error_text(&error) })?;
        listeners.push(listener);
    }
    listeners.append(&mut addresses);
    // An empty `bind` list is valid if a port is set, because `CONFIG SET bind` can add addresses
    // later.
    let is_reachable = !listeners.is_empty() || config.client_port() != 0;
    if is_reachable { Ok(listeners) } else { Err(ListenError::NoAddress) }
}

/// Fails if no client could connect, or if this host lacks a required address. Binds only ephemeral
/// ports, and closes them at once.
pub fn check_addresses(config: &Config) -> Result<(), String> {
    if config.client_port() == 0 && config.unixsocket.is_empty() {
        return Err(ListenError::NoAddress.to_string());
    }
    let (clients, admin) = (config.bind.get(), config.admin_bind.get());
    let clients = clients.iter().filter(|_| config.client_port() != 0);
    let hosts = clients.chain(admin.iter().filter(|_| config.admin_port.get() != 0));
    for host in hosts.filter(|host| !host.starts_with('-')) {
        bind_tcp(host, 0, 1).map_err(|error| format!("Cannot listen on {host}: {error}"))?;
    }
    Ok(())
}

/// Binds `port` and `tls-port` on each address in `bind`.
fn bind_addresses(config: &Config) -> Result<Vec<Listener>, ListenError> {
    let (hosts, backlog) = (config.bind.get(), config.tcp_backlog.get());
    let tcp = bind_port(&hosts, config.port.get() as u16, "tcp", backlog)?;
    let tls = bind_port(&hosts, config.tls_port.get() as u16, "tls", backlog)?;
    Ok(tcp.into_iter().map(Listener::Tcp).chain(tls.into_iter().map(Listener::Tls)).collect())
}

/// Binds `admin-port` on each address in `admin-bind`.
pub fn bind_admin(config: &Config) -> Result<Vec<std::net::TcpListener>, ListenError> {
    let (hosts, backlog) = (config.admin_bind.get(), config.tcp_backlog.get());
    let listeners = bind_port(&hosts, config.admin_port.get(), "admin", backlog)?;
    Ok(listeners.into_iter().map(Into::into).collect())
}

fn bind_port(
    hosts: &[String],
    port: u16,
    kind: &'static str,
    backlog: i32,
) -> Result<Vec<TcpListener>, ListenError> {
    let mut listeners = Vec::new();
    if port == 0 {
        return Ok(listeners);
    }
    for host in hosts {
        // A leading '-' marks an address that is skipped if the host does not have it.
        let (host, optional) = match host.strip_prefix('-') {
            Some(rest) => (rest, true),
            None => (host.as_str(), false),
        };
        match bind_tcp(host, port, backlog) {
            Ok(socket) => listeners.push(socket),
            Err(error) if optional && is_address_unavailable(&error) => {}
            Err(error) => {
                tracing::warn!(
                    "Warning: Could not create server TCP listening socket {host}:{port}: bind: {}",
                    error_text(&error)
                );
                return Err(ListenError::Tcp { port, kind });
            }
        }
    }
    Ok(listeners)
}

fn is_address_unavailable(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::AddrNotAvailable | io::ErrorKind::Unsupported | io::ErrorKind::NotFound
    ) || error.raw_os_error() == Some(rustix::io::Errno::AFNOSUPPORT.raw_os_error())
}

fn bind_tcp(host: &str, port: u16, backlog: i32) -> io::Result<TcpListener> {
    let address = match host {
        "*" => SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), port),
        "::*" => SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), port),
        host => (host, port)
            .to_socket_addrs()?
            .next()
            .ok_or_else(|| io::Error::from(io::ErrorKind::AddrNotAvailable))?,
    };
    let domain = Domain::for_address(address);
    let socket = RawSocket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&SockAddr::from(address))?;
    socket.listen(backlog)?;
    socket.set_nonblocking(true)?;
    Ok(TcpListener::from_std(socket.into()))
}

fn group_id(group: &str) -> Result<u32, ListenError> {
    let group_error =
        |reason: &str| ListenError::Group { group: group.to_owned(), reason: reason.to_owned() };
    match nix::unistd::Group::from_name(group) {
        Ok(Some(group)) => Ok(group.gid.as_raw()),
        Ok(None) => Err(group_error("no such group")),
        Err(error) => Err(group_error(error.desc())),
    }
}

fn bind_unix(path: &str, group: Option<u32>, mode: u32) -> io::Result<Listener> {
    let _ = std::fs::remove_file(path);
    let listener = mio::net::UnixListener::bind(path)?;
    if group.is_some() {
        std::os::unix::fs::chown(path, None, group)?;
    }
    if mode != 0 {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
    }
    Ok(Listener::Unix(listener, path.into()))
}
