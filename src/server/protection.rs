//! The protections that the client port shares with the Sentinel port and the admin port.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};

use tsubame_acl::{DenialContext, DenialEvent, DenialKind};
use tsubame_base::protocol::Args;
use tsubame_base::sys::unix_ms;

use super::Server;

const PROTECTED_MODE_ERROR: &[u8] =
    b"-DENIED Tsubame is running in protected mode because protected mode is \
enabled and no password is set for the default user. In this mode connections are only accepted \
from the loopback interface. To connect from elsewhere, set a password with 'requirepass', or \
switch protected mode off with 'protected-mode no' if no untrusted host can reach the port.\r\n";

impl Server {
    /// Returns the error for a new connection that `protected-mode` rejects. `peer` is `None` for a
    /// Unix socket.
    pub fn protected_mode_reply(
        &self,
        peer: impl FnOnce() -> Option<SocketAddr>,
    ) -> Option<&'static [u8]> {
        (self.is_protected() && !peer()?.ip().to_canonical().is_loopback())
            .then_some(PROTECTED_MODE_ERROR)
    }

    /// Logs the remedy if the server listens for remote clients, but would reject all of them.
    pub fn warn_if_protected(&self) {
        let is_local = |host: &str| {
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        };
        let is_exposed = self.config.client_port() != 0
            && !self.config.bind.get().iter().all(|host| is_local(host.trim_start_matches('-')));
        if is_exposed && self.is_protected() {
            tracing::warn!(
                "No password is set, so protected mode refuses clients from other hosts and \
                 containers. Set one with --requirepass. If only trusted clients can reach the \
                 port, set the environment variable ALLOW_EMPTY_PASSWORD=yes or --protected-mode no"
            );
        }
    }

    fn is_protected(&self) -> bool {
        self.config.protected_mode.get() && self.users.is_default_nopass()
    }

    /// Adds a failed login to `ACL LOG`. `client` has the format of `CLIENT LIST`.
    pub fn log_failed_login(&self, kind: DenialKind, object: &[u8], user: &[u8], client: String) {
        let (context, object, user) = (DenialContext::Toplevel, object.to_vec(), user.to_vec());
        let event = DenialEvent { kind, context, object, user, client, at_ms: unix_ms() };
        self.users.log.add(event, self.config.acllog_max_len.get() as usize);
    }
}

/// Returns `true`, and logs a warning, if a request looks like a line of an HTTP request. The caller
/// must close the connection, because a browser would go on to send its body as commands.
pub fn detect_http(args: &Args<'_>, connection: impl Display) -> bool {
    let is_http = args.is(0, "post") || args.is(0, "host:");
    if is_http {
        tracing::warn!(
            "Closing the connection {connection}: it has sent an HTTP request, which may be a \
             cross-protocol attack from a web page"
        );
    }
    is_http
}
