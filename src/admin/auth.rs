//! Authenticates HTTP requests as ACL users: by basic authentication, by client certificate, or as
//! the default user if it needs no password.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{StatusCode, header, uri::Authority};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use tsubame_acl::{Account, Credential, DEFAULT_USER, DenialKind};
use tsubame_config::TlsAuthClients;

use super::AdminServer;
use super::service::Peer;
use crate::server::Server;
use crate::session::RelayedClient;

/// An authenticated user.
pub(super) struct Login {
    pub(super) client: RelayedClient,
    /// What authenticates the user on other nodes. A login by client certificate has nothing.
    pub(super) credentials: Option<Credentials>,
}

/// A user name and a password, as the caller sent them. Not `Debug`, to keep them out of logs.
pub(super) struct Credentials {
    pub(super) name: Vec<u8>,
    pub(super) password: Vec<u8>,
}

/// The reason why a request is rejected.
#[derive(Debug, Clone, Copy)]
pub(super) enum AuthError {
    /// Missing or wrong credentials. The response makes a browser prompt for a password.
    WrongPassword,
    /// `protected-mode` admits only local clients if no password is required.
    Protected,
    /// The `Host` header is not an IP address or `localhost`, which could be DNS rebinding.
    UntrustedHost,
    /// `tls-auth-clients yes` requires a client certificate.
    NoCertificate,
}

impl IntoResponse for AuthError {
    fn into_response(self) -> Response {
        match self {
            Self::WrongPassword => {
                let challenge =
                    [(header::WWW_AUTHENTICATE, "Basic realm=\"Tsubame\", charset=\"UTF-8\"")];
                (
                    StatusCode::UNAUTHORIZED,
                    challenge,
                    "authentication required: log in as an ACL user\n",
                )
                    .into_response()
            }
            Self::Protected => {
                let reason = "protected mode: this user or the default user has no password, so only \
                    local connections are accepted\n";
                (StatusCode::FORBIDDEN, reason).into_response()
            }
            Self::NoCertificate => {
                let reason = "all paths except /health, /ready and /primary require a client certificate \
                     (tls-auth-clients)\n";
                (StatusCode::FORBIDDEN, reason).into_response()
            }
            Self::UntrustedHost => {
                let reason = "without a password, this port must be accessed by IP address or as \
                    localhost\n";
                (StatusCode::FORBIDDEN, reason).into_response()
            }
        }
    }
}

impl FromRequestParts<Arc<AdminServer>> for Login {
    type Rejection = AuthError;

    async fn from_request_parts(
        parts: &mut Parts,
        admin: &Arc<AdminServer>,
    ) -> Result<Self, AuthError> {
        let server = &admin.server;
        let peer = parts.extensions.get::<Arc<Peer>>();
        let peer = peer.expect("every request has its peer attached");
        let login = |account, credentials: Option<Credentials>| {
            let password = credentials.as_ref().map(|it| Credential::password(&it.password));
            let credential = password.unwrap_or(Credential::Certificate);
            let client = RelayedClient { addr: peer.addr, laddr: peer.laddr, account, credential };
            Self { client, credentials }
        };
        let needs_certificate = server.config.admin_tls.get()
            && server.config.tls_auth_clients.get() == TlsAuthClients::Yes;
        if needs_certificate && peer.cert_names.is_none() {
            return Err(AuthError::NoCertificate);
        }
        let is_protected = server.config.protected_mode.get() && !peer.addr.ip().is_loopback();
        // As on the other ports, this also applies to users with a password, because `AUTH` or
        // `RESET` could switch to the default user.
        if is_protected && server.users.is_default_nopass() {
            return Err(AuthError::Protected);
        }
        let (account, name, password) =
            if let Some(value) = parts.headers.get(header::AUTHORIZATION) {
                let (name, password) =
                    parse_basic_auth(value.as_bytes()).ok_or(AuthError::WrongPassword)?;
                let Some(account) = server.users.authenticate(&name, &password) else {
                    log_auth_failure(server, peer, DenialKind::Auth, &name);
                    return Err(AuthError::WrongPassword);
                };
                (account, name, password)
            } else if let Some(account) = certificate_user(server, peer) {
                return Ok(login(account, None));
            } else if server.users.allows_anonymous() {
                (server.users.default_account(), DEFAULT_USER.into(), Vec::new())
            } else {
                return Err(AuthError::WrongPassword);
            };
        // If the user accepts any password, sending one proves nothing.
        if account.user().is_nopass() {
            if is_protected {
                return Err(AuthError::Protected);
            }
            if !host_is_ip_or_localhost(parts) {
                return Err(AuthError::UntrustedHost);
            }
        }
        Ok(login(account, Some(Credentials { name, password })))
    }
}

impl Login {
    /// Returns `true` if the user has permission to run a command.
    pub(super) fn can_run(&self, server: &Server, argv: &[&str]) -> bool {
        server.may_run(&self.client.account.user(), 0, argv)
    }
}

/// Returns the user named by the client certificate (`tls-auth-clients-user`), if it exists.
fn certificate_user(server: &Server, peer: &Peer) -> Option<Arc<Account>> {
    let names = peer.cert_names.as_ref()?;
    let account = names.iter().find_map(|name| server.users.authenticate_trusted(name));
    if account.is_none() {
        log_auth_failure(server, peer, DenialKind::Certificate, names.first()?);
    }
    account
}

/// Parses a `Basic` authorization header into the user name and password.
fn parse_basic_auth(value: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, rest) = value.split_at_checked(6)?;
    if !scheme.eq_ignore_ascii_case(b"basic ") {
        return None;
    }
    let mut name = BASE64_STANDARD.decode(rest.trim_ascii()).ok()?;
    let password = name.split_off(name.iter().position(|byte| *byte == b':')?)[1..].to_vec();
    if name.is_empty() {
        // Like `AUTH password`.
        name = DEFAULT_USER.as_bytes().to_vec();
    }
    Some((name, password))
}

/// Returns `true` if the `Host` header is an IP address or `localhost`.
fn host_is_ip_or_localhost(parts: &Parts) -> bool {
    let host = parts.headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let Some(host) = host.and_then(|host| host.parse::<Authority>().ok()) else { return false };
    let name = host.host().trim_start_matches('[').trim_end_matches(']');
    name.eq_ignore_ascii_case("localhost") || name.parse::<std::net::IpAddr>().is_ok()
}

/// Adds a failed login to `ACL LOG`.
fn log_auth_failure(server: &Server, peer: &Peer, denied_for: DenialKind, user: &[u8]) {
    server.log_failed_login(
        denied_for,
        b"HTTP",
        user,
        format!("addr={} name=admin-port", peer.addr),
    );
}
