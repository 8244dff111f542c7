//! TLS configuration and sessions ([`Session`]), based on rustls.
//!
//! The `tls-*` directives are compiled into a [`TlsContext`]. It is rebuilt when a directive
//! changes or, with `tls-auto-reload-interval`, when the files change. Existing connections keep
//! their original context. This module does not depend on sockets.

mod certificate;
mod ciphers;
mod files;
mod refusal;
mod session;
mod session_cache;
mod verifier;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::ServerName;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};

use self::files::Fingerprint;
use self::session_cache::SessionCache;
use self::verifier::{CertVerifier, ClientVerifier, ServerVerifier};
use tsubame_config::{Config, TlsAuthClients, TlsAuthClientsUser};

pub use certificate::CertInfo;
pub use refusal::log_refusal;
pub use session::{
    RECEIVED_BYTES_MAX, RECORD_BYTES_MAX, SESSION_BYTES, Session, Transport, check_thread_buffers,
};

/// The algorithms that ring supports, for error messages about other keys and certificates.
const SUPPORTED_ALGORITHMS: &str = "supported algorithms are RSA of 2048 to 4096 bits, Ed25519, and ECDSA on \
    P-256 or P-384 with SHA-256 or SHA-384 (not P-521 or ECDSA with SHA-512)";

/// An invalid TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("No {0} configured!")]
    Missing(&'static str),
    #[error(
        "Either tls-ca-cert-file or tls-ca-cert-dir must be specified when tls-cluster, \
         tls-replication or tls-auth-clients are enabled!"
    )]
    NoCa,
    #[error("no CA certificate in tls-ca-cert-file or tls-ca-cert-dir is currently valid")]
    NoValidCa,
    #[error("{path}: {reason}")]
    File { path: String, reason: String },
    #[error(
        "Invalid tls-protocols specified. Use a combination of 'TLSv1', 'TLSv1.1', 'TLSv1.2' and \
         'TLSv1.3'."
    )]
    Protocols,
    #[error(
        "tls-protocols, tls-ciphers and tls-ciphersuites leave no usable cipher suite: this \
         server supports TLS 1.2 and 1.3 with AES-GCM and ChaCha20-Poly1305"
    )]
    NoUsableCipher,
    #[error(
        "no cipher in tls-ciphers matches the {0:?} key in tls-key-file, and TLS 1.3 is disabled: \
         RSA keys need ECDHE-RSA ciphers, other keys need ECDHE-ECDSA"
    )]
    NoCipherForKey(rustls::SignatureAlgorithm),
    #[error(transparent)]
    Library(#[from] rustls::Error),
}

/// The rustls configurations for new connections.
#[derive(Debug)]
pub struct TlsContext {
    clients: Arc<ServerConfig>,
    /// Health probes have no certificate, so the admin port accepts clients without one and checks
    /// for it per request. It has its own session cache, so that such a session cannot be resumed
    /// on another port.
    admin: Arc<ServerConfig>,
    /// Peers on the cluster bus must present a certificate, regardless of `tls-auth-clients`.
    /// `None` if no CA is configured.
    cluster_bus: Option<Arc<ServerConfig>>,
    /// The configuration for outgoing connections.
    outgoing: Arc<ClientConfig>,
    pub server: Option<CertInfo>,
    /// The certificate for outgoing connections, if it is separate from the server's.
    pub client: Option<CertInfo>,
    /// The CA certificate that expires first.
    pub ca_cert: Option<CertInfo>,
    files: Fingerprint,
}

/// Returns `true` if any port or link is configured to use TLS.
pub fn is_enabled(config: &Config) -> bool {
    let has_admin_tls = config.admin_port.get() != 0 && config.admin_tls.get();
    config.tls_port.get() != 0
        || config.tls_replication.get()
        || config.tls_cluster.get()
        || has_admin_tls
}

impl TlsContext {
    /// Builds a context from the configured files. Logs a warning for each unsupported option.
    pub fn new(config: &Config) -> Result<Self, TlsError> {
        let files = Fingerprint::from_config(config);
        for (name, file) in
            [("tls-cert-file", &config.tls_cert_file), ("tls-key-file", &config.tls_key_file)]
        {
            if file.is_empty() {
                return Err(TlsError::Missing(name));
            }
        }
        let (provider, versions) = build_provider(config)?;
        let server_pair = files::read_certified_key(
            &config.tls_cert_file.path(),
            &config.tls_key_file.path(),
            &config.tls_key_file_pass.get(),
            &provider,
        )?;
        let kind = server_pair.key.algorithm();
        if !provider.cipher_suites.iter().any(|suite| suite.usable_for_signature_algorithm(kind)) {
            return Err(TlsError::NoCipherForKey(kind));
        }
        let has_client_pair =
            !config.tls_client_cert_file.is_empty() && !config.tls_client_key_file.is_empty();
        let read_client_pair = || {
            files::read_certified_key(
                &config.tls_client_cert_file.path(),
                &config.tls_client_key_file.path(),
                &config.tls_client_key_file_pass.get(),
                &provider,
            )
        };
        let client_pair = has_client_pair.then(read_client_pair).transpose()?;
        let auth = config.tls_auth_clients.get();
        let has_ca = !config.tls_ca_cert_file.is_empty() || !config.tls_ca_cert_dir.is_empty();
        let needs_ca =
            auth != TlsAuthClients::No || config.tls_cluster.get() || config.tls_replication.get();
        if needs_ca && !has_ca {
            return Err(TlsError::NoCa);
        }
        let ca_certs = files::read_ca_certs(config)?;
        let mut roots = RootCertStore::empty();
        let (_, ignored) = roots.add_parsable_certificates(ca_certs.iter().cloned());
        if ignored > 0 {
            tracing::warn!("Ignoring {ignored} CA certificates that cannot be parsed");
        }
        let roots = Arc::new(roots);
        let verifier = Arc::new(CertVerifier::new(roots.clone(), &ca_certs, &provider));
        verifier.warn_unsupported_certs(
            client_pair.iter().chain([&server_pair]).flat_map(|pair| &pair.cert),
        );
        let identity = |pair: &Arc<CertifiedKey>| pair.cert.first().and_then(CertInfo::from_der);
        let build_server_config = |auth: TlsAuthClients| -> Result<Arc<ServerConfig>, TlsError> {
            let builder = ServerConfig::builder_with_provider(provider.clone())
                .with_protocol_versions(&versions)?;
            let builder = if auth == TlsAuthClients::No {
                builder.with_no_client_auth()
            } else {
                let standard =
                    WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
                let standard = match auth {
                    TlsAuthClients::Optional => standard.allow_unauthenticated(),
                    _ => standard,
                };
                let standard =
                    standard.build().map_err(|error| rustls::Error::General(error.to_string()))?;
                builder.with_client_cert_verifier(Arc::new(ClientVerifier {
                    verifier: verifier.clone(),
                    standard,
                    provider: provider.clone(),
                }))
            };
            let mut settings =
                builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(server_pair.clone())));
            settings.ignore_client_order = config.tls_prefer_server_ciphers.get();
            if config.tls_session_caching.get() {
                let lifetime = config.tls_session_cache_timeout.get();
                let len_max = config.tls_session_cache_size.get();
                settings.session_storage = Arc::new(SessionCache::new(len_max, lifetime));
            } else {
                settings.session_storage = Arc::new(NoServerSessionStorage {});
                settings.send_tls13_tickets = 0;
            }
            Ok(Arc::new(settings))
        };
        let clients = build_server_config(auth)?;
        let admin = build_server_config(if auth == TlsAuthClients::Yes {
            TlsAuthClients::Optional
        } else {
            auth
        })?;
        let cluster_bus =
            if has_ca { Some(build_server_config(TlsAuthClients::Yes)?) } else { None };
        let outgoing_pair = client_pair.as_ref().unwrap_or(&server_pair);
        let outgoing = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&versions)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerVerifier(verifier.clone())))
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(outgoing_pair.clone())));
        let (server, client) = (identity(&server_pair), client_pair.as_ref().and_then(identity));
        let ca_cert = CertInfo::first_to_expire(&ca_certs);
        Ok(Self {
            clients,
            admin,
            cluster_bus,
            outgoing: Arc::new(outgoing),
            server,
            client,
            ca_cert,
            files,
        })
    }

    /// Creates the server session for a client connection.
    pub fn accept_client(&self) -> Result<Session, rustls::Error> {
        Session::server(self.clients.clone())
    }

    /// Creates the server session for an admin port connection, whose peer need not present a
    /// certificate.
    pub fn accept_admin(&self) -> Result<Session, rustls::Error> {
        Session::server(self.admin.clone())
    }

    /// Creates the server session for an incoming cluster bus connection.
    pub fn accept_node(&self) -> Result<Session, rustls::Error> {
        let cluster_bus = self.cluster_bus.clone();
        Session::server(cluster_bus.ok_or(rustls::Error::NoCertificatesPresented)?)
    }

    /// Creates the client session for a connection to `host`.
    pub fn connect(&self, host: &str) -> Result<Session, rustls::Error> {
        // The name is used only for SNI. It is not checked against the certificate.
        let unspecified = || ServerName::IpAddress(std::net::Ipv4Addr::UNSPECIFIED.into());
        let name = ServerName::try_from(host.to_owned()).unwrap_or_else(|_| unspecified());
        Session::client(self.outgoing.clone(), name)
    }
}

/// Builds the client settings for the command-line tools from the `tls-*` directives. As between
/// nodes, the server's certificate must come from a trusted CA but need not name the host.
pub fn client_config(config: &Config) -> Result<Arc<ClientConfig>, TlsError> {
    if config.tls_ca_cert_file.is_empty() && config.tls_ca_cert_dir.is_empty() {
        return Err(TlsError::Missing("tls-ca-cert-file"));
    }
    let (provider, versions) = build_provider(config)?;
    let ca_certs = files::read_ca_certs(config)?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(ca_certs.iter().cloned());
    let verifier = Arc::new(CertVerifier::new(Arc::new(roots), &ca_certs, &provider));
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&versions)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ServerVerifier(verifier)));
    let identities = [
        (
            &config.tls_client_cert_file,
            &config.tls_client_key_file,
            &config.tls_client_key_file_pass,
        ),
        (&config.tls_cert_file, &config.tls_key_file, &config.tls_key_file_pass),
    ];
    Ok(Arc::new(match identities.into_iter().find(|(cert, ..)| !cert.is_empty()) {
        Some((cert, key, password)) => {
            let pair =
                files::read_certified_key(&cert.path(), &key.path(), &password.get(), &provider)?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
        }
        None => builder.with_no_client_auth(),
    }))
}

/// Holds the current [`TlsContext`].
#[derive(Debug, Default)]
pub struct Tls {
    context: ArcSwapOption<TlsContext>,
    /// The seconds since the files were last checked for changes.
    seconds_since_check: AtomicU64,
}

impl Tls {
    /// Rebuilds the context from the configuration. On error, the old context stays in use.
    pub fn configure(&self, config: &Config) -> Result<(), TlsError> {
        let context =
            if is_enabled(config) { Some(Arc::new(TlsContext::new(config)?)) } else { None };
        self.context.store(context);
        Ok(())
    }

    /// Returns `true` if it is time to check the files for changes. Must be called once per second.
    pub fn is_reload_due(&self, config: &Config) -> bool {
        let interval = config.tls_auto_reload_interval.get();
        let elapsed = self.seconds_since_check.fetch_add(1, Ordering::Relaxed) + 1;
        let is_due = interval > 0 && elapsed >= interval;
        if is_due {
            self.seconds_since_check.store(0, Ordering::Relaxed);
        }
        is_due && self.context.load().is_some()
    }

    /// Reloads the certificates and keys if their files have changed.
    pub fn reload(&self, config: &Config) {
        let Some(context) = self.context() else { return };
        if Fingerprint::from_config(config) == context.files {
            return;
        }
        match self.configure(config) {
            Ok(()) => tracing::info!("TLS materials reloaded successfully"),
            Err(error) => tracing::warn!("Failed to reload the changed TLS files: {error}"),
        }
    }

    /// Returns the context if `is_required`, and `None` otherwise. Fails if TLS is required but not
    /// configured.
    pub fn context_if(&self, is_required: bool) -> io::Result<Option<Arc<TlsContext>>> {
        match self.context() {
            None if is_required => Err(io::Error::other("TLS is not configured")),
            context => Ok(context.filter(|_| is_required)),
        }
    }

    /// Returns the current context, or `None` if TLS is disabled.
    pub fn context(&self) -> Option<Arc<TlsContext>> {
        self.context.load_full()
    }
}

/// Returns the candidate ACL user names in the client's certificate. The first one that exists is
/// used.
pub fn user_names(session: &Session, field: TlsAuthClientsUser) -> Vec<Vec<u8>> {
    let Some(certificate) = session.peer_certificates().first() else { return Vec::new() };
    match field {
        TlsAuthClientsUser::Off => Vec::new(),
        TlsAuthClientsUser::Cn => certificate::common_name(certificate).into_iter().collect(),
        TlsAuthClientsUser::Uri => certificate::uris(certificate),
    }
}

/// Returns the cipher suites and protocol versions that the directives select.
fn build_provider(
    config: &Config,
) -> Result<(Arc<CryptoProvider>, Vec<&'static SupportedProtocolVersion>), TlsError> {
    let (wants12, wants13) = parse_protocols(&config.tls_protocols.string())?;
    let chosen12 = ciphers::select_tls12(&config.tls_ciphers.string());
    let chosen13 = ciphers::select_tls13(&config.tls_ciphersuites.string());
    for (directive, missing) in
        [("tls-ciphers", chosen12.unsupported), ("tls-ciphersuites", chosen13.unsupported)]
    {
        if !missing.is_empty() {
            tracing::warn!("Ignoring unsupported entries in {directive}: {}", missing.join(", "));
        }
    }
    let mut cipher_suites = Vec::new();
    let mut versions = Vec::new();
    for (is_selected, version, suites) in
        [(wants13, &TLS13, chosen13.suites), (wants12, &TLS12, chosen12.suites)]
    {
        if is_selected && !suites.is_empty() {
            versions.push(version);
            cipher_suites.extend(suites);
        }
    }
    if versions.is_empty() {
        return Err(TlsError::NoUsableCipher);
    }
    Ok((Arc::new(CryptoProvider { cipher_suites, ..ring::default_provider() }), versions))
}

/// Parses `tls-protocols` into whether TLS 1.2 and TLS 1.3 are enabled. An empty list enables both.
fn parse_protocols(list: &str) -> Result<(bool, bool), TlsError> {
    let (mut has12, mut has13, mut obsolete) = (list.is_empty(), list.is_empty(), Vec::new());
    for word in list.split(' ') {
        match word.to_ascii_lowercase().as_str() {
            "tlsv1.2" => has12 = true,
            "tlsv1.3" => has13 = true,
            "tlsv1" | "tlsv1.1" => obsolete.push(word),
            "" if list.is_empty() => {}
            _ => return Err(TlsError::Protocols),
        }
    }
    if !obsolete.is_empty() {
        tracing::warn!(
            "Ignoring insecure and unsupported protocols in tls-protocols: {}",
            obsolete.join(" and ")
        );
    }
    Ok((has12, has13))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_protocol_lists() {
        let check = |list: &str, expected: Option<(bool, bool)>| {
            assert_eq!(parse_protocols(list).ok(), expected, "{list}");
        };
        check("", Some((true, true)));
        check("TLSv1.2", Some((true, false)));
        check("tlsv1 TLSv1.3", Some((false, true)));
        check("TLSv1.1", Some((false, false)));
        check("SSLv3", None);
    }

    #[test]
    fn configuration_without_usable_ciphers_is_rejected() {
        let config = Config::default();
        config.tls_protocols.store("TLSv1.2");
        config.tls_ciphers.store("AES128-SHA");
        assert!(matches!(build_provider(&config), Err(TlsError::NoUsableCipher)));
        config.tls_protocols.store("TLSv1.2 TLSv1.3");
        assert_eq!(build_provider(&config).expect("TLS 1.3 is left").1, [&TLS13]);
    }
}
