//! Who asks: an ACL user, by HTTP's basic authentication or by a certificate, or the default user where that one needs no password.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{StatusCode, header, uri::Authority};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use super::Admin;
use super::service::Peer;
use crate::acl::{Account, Context, DEFAULT_USER, Refusal, RefusedFor};
use crate::config::TlsAuthClients;
use crate::protocol::OwnedArgs;
use crate::server::Server;
use crate::session::Caller;
use crate::sys::unix_ms;

/// A user who has shown a password or a certificate, or needs none.
#[derive(Debug, Clone)]
pub(super) struct Login(pub(super) Caller);

/// Why somebody is not let in.
#[derive(Debug, Clone, Copy)]
pub(super) enum Refused {
    /// A browser asks its user for a password then.
    WrongPassword,
    /// `protected-mode`: without a password only this machine is let in.
    Protected,
    /// Some page may have a browser call this port by a name of its own (DNS rebinding).
    StrangeHost,
    /// `tls-auth-clients yes`.
    NoCertificate,
}

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        match self {
            Self::WrongPassword => {
                let ask =
                    [(header::WWW_AUTHENTICATE, "Basic realm=\"Tsubame\", charset=\"UTF-8\"")];
                (StatusCode::UNAUTHORIZED, ask, "log in as a user of the ACL\n").into_response()
            }
            Self::Protected => {
                let why = "protected mode: this user or the default one has no password, so only this machine is let in\n";
                (StatusCode::FORBIDDEN, why).into_response()
            }
            Self::NoCertificate => {
                let why =
                    "all but /health and /ready needs a client certificate (tls-auth-clients)\n";
                (StatusCode::FORBIDDEN, why).into_response()
            }
            Self::StrangeHost => {
                let why = "without a password, call this port by an IP address or as localhost\n";
                (StatusCode::FORBIDDEN, why).into_response()
            }
        }
    }
}

impl FromRequestParts<Arc<Admin>> for Login {
    type Rejection = Refused;

    async fn from_request_parts(parts: &mut Parts, admin: &Arc<Admin>) -> Result<Self, Refused> {
        let server = &admin.server;
        let peer = parts.extensions.get::<Arc<Peer>>();
        let peer = peer.expect("each connection notes its peer");
        let login = |account| Self(Caller { addr: peer.addr, laddr: peer.laddr, account });
        let needs_certificate = server.config.admin_tls.get()
            && server.config.tls_auth_clients.get() == TlsAuthClients::Yes;
        if needs_certificate && peer.certified.is_none() {
            return Err(Refused::NoCertificate);
        }
        let is_kept_out = server.config.protected_mode.get() && !peer.addr.ip().is_loopback();
        // Also who has a password, as on the other ports: AUTH or RESET would make him the default user.
        if is_kept_out && server.users.default_needs_no_password() {
            return Err(Refused::Protected);
        }
        let account = if let Some(value) = parts.headers.get(header::AUTHORIZATION) {
            let (name, password) = basic(value.as_bytes()).ok_or(Refused::WrongPassword)?;
            let Some(account) = server.users.log_in(&name, &password) else {
                note_refusal(server, peer, RefusedFor::Auth, &name);
                return Err(Refused::WrongPassword);
            };
            account
        } else if let Some(account) = certified(server, peer) {
            return Ok(login(account));
        } else if server.users.is_open() {
            server.users.default_account()
        } else {
            return Err(Refused::WrongPassword);
        };
        // Where any password does, showing one proves nothing.
        if account.user().needs_no_password() {
            if is_kept_out {
                return Err(Refused::Protected);
            }
            if !names_this_machine(parts) {
                return Err(Refused::StrangeHost);
            }
        }
        Ok(login(account))
    }
}

impl Login {
    /// Whether the user may call a command.
    pub(super) fn may(&self, server: &Server, words: &[&str]) -> bool {
        let args = OwnedArgs::of(words.iter().map(|word| word.as_bytes()));
        let args = args.view();
        let Some(command) = server.commands.find_called(&args) else { return false };
        self.0.account.user().check(&command.demand(&args, 0, server.store.databases())).is_ok()
    }
}

/// `tls-auth-clients-user`: whom the peer's certificate names, if there is such a user.
fn certified(server: &Server, peer: &Peer) -> Option<Arc<Account>> {
    let names = peer.certified.as_ref()?;
    let account = names.iter().find_map(|name| server.users.vouched(name));
    if account.is_none() {
        note_refusal(server, peer, RefusedFor::Certificate, names.first()?);
    }
    account
}

/// Name and password out of `Basic …`.
fn basic(value: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, rest) = value.split_at_checked(6)?;
    if !scheme.eq_ignore_ascii_case(b"basic ") {
        return None;
    }
    let mut name = BASE64_STANDARD.decode(rest.trim_ascii()).ok()?;
    let password = name.split_off(name.iter().position(|byte| *byte == b':')?)[1..].to_vec();
    if name.is_empty() {
        // As `AUTH password`.
        name = DEFAULT_USER.as_bytes().to_vec();
    }
    Some((name, password))
}

/// Whether the request calls this port by an address, or by the name that every machine has for itself.
fn names_this_machine(parts: &Parts) -> bool {
    let host = parts.headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let Some(host) = host.and_then(|host| host.parse::<Authority>().ok()) else { return false };
    let name = host.host().trim_start_matches('[').trim_end_matches(']');
    name.eq_ignore_ascii_case("localhost") || name.parse::<std::net::IpAddr>().is_ok()
}

/// Has ACL LOG tell of a login that failed.
fn note_refusal(server: &Server, peer: &Peer, refused: RefusedFor, user: &[u8]) {
    let refusal = Refusal {
        refused,
        context: Context::Toplevel,
        object: b"HTTP".to_vec(),
        user: user.to_vec(),
        client: format!("addr={} name=admin-port", peer.addr),
        at_ms: unix_ms(),
    };
    server.users.log.add(refusal, server.config.acllog_max_len.get() as usize);
}
