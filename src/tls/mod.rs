//! TLS: what connections are encrypted with, and one end of such a connection ([`Session`]).
//!
//! What the directives say is made into settings for rustls once ([`Context`]), and again when one of them is set or, by
//! `tls-auto-reload-interval`, when the files have changed; connections keep what they began with. Knows no sockets.

mod certificate;
mod ciphers;
mod files;
mod peers;
mod session;
mod tickets;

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
use self::peers::{Called, Callers, Judge};
use self::tickets::Tickets;
use crate::config::{Config, TlsAuthClients, TlsAuthClientsUser};

pub use certificate::Identity;
pub use session::{RECEIVED_BYTES_MAX, RECORD_BYTES_MAX, SESSION_BYTES, Session, Wire};

/// What ring can do, for who has brought something else.
const SUPPORTED: &str = "supported are RSA of 2048 to 4096 bits, Ed25519, and ECDSA on P-256 or P-384 \
                         with SHA-256 or SHA-384; not P-521, nor ECDSA with SHA-512";

/// Why connections cannot be encrypted as the directives say.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("No {0} configured!")]
    Missing(&'static str),
    #[error(
        "Either tls-ca-cert-file or tls-ca-cert-dir must be specified when tls-cluster, \
         tls-replication or tls-auth-clients are enabled!"
    )]
    NoAuthority,
    #[error("no certificate of tls-ca-cert-file and tls-ca-cert-dir is valid now")]
    NoValidAuthority,
    #[error("{path}: {reason}")]
    File { path: String, reason: String },
    #[error(
        "Invalid tls-protocols specified. Use a combination of 'TLSv1', 'TLSv1.1', 'TLSv1.2' and \
         'TLSv1.3'."
    )]
    Protocols,
    #[error(
        "nothing that this server can speak is left by tls-protocols, tls-ciphers and \
         tls-ciphersuites: it has TLS 1.2 and 1.3, with AES-GCM and ChaCha20-Poly1305"
    )]
    NothingLeft,
    #[error(
        "none of tls-ciphers goes with the {0:?} key of tls-key-file, and TLS 1.3 is off: RSA keys \
         need ECDHE-RSA ciphers, others ECDHE-ECDSA"
    )]
    NoCipherForKey(rustls::SignatureAlgorithm),
    #[error(transparent)]
    Library(#[from] rustls::Error),
}

/// What new connections are encrypted with.
#[derive(Debug)]
pub struct Context {
    clients: Arc<ServerConfig>,
    /// Probes have no certificate, so the admin port lets in who shows none, and looks at that for each request. It shares no
    /// tickets with the others, where a session without a certificate must not go on.
    admin: Arc<ServerConfig>,
    /// Who calls on the cluster bus has to show a certificate, whatever clients have to. `None`: nobody could.
    nodes: Option<Arc<ServerConfig>>,
    /// For connections that we open.
    calls: Arc<ClientConfig>,
    pub server: Option<Identity>,
    /// What we show where we call, if that is something else.
    pub client: Option<Identity>,
    /// The authority that expires first.
    pub authority: Option<Identity>,
    files: Fingerprint,
}

/// Whether any connection is to be encrypted.
pub fn is_wanted(config: &Config) -> bool {
    let is_administered = config.admin_port.get() != 0 && config.admin_tls.get();
    config.tls_port.get() != 0
        || config.tls_replication.get()
        || config.tls_cluster.get()
        || is_administered
}

impl Context {
    /// Reads all files. What is asked for and cannot be had is told in the log.
    pub fn new(config: &Config) -> Result<Self, TlsError> {
        let files = Fingerprint::of(config);
        for (name, file) in
            [("tls-cert-file", &config.tls_cert_file), ("tls-key-file", &config.tls_key_file)]
        {
            if file.is_empty() {
                return Err(TlsError::Missing(name));
            }
        }
        let (provider, versions) = provider(config)?;
        let own = files::read_pair(
            &config.tls_cert_file.path(),
            &config.tls_key_file.path(),
            &config.tls_key_file_pass.get(),
            &provider,
        )?;
        let kind = own.key.algorithm();
        if !provider.cipher_suites.iter().any(|suite| suite.usable_for_signature_algorithm(kind)) {
            return Err(TlsError::NoCipherForKey(kind));
        }
        let has_other =
            !config.tls_client_cert_file.is_empty() && !config.tls_client_key_file.is_empty();
        let read_other = || {
            files::read_pair(
                &config.tls_client_cert_file.path(),
                &config.tls_client_key_file.path(),
                &config.tls_client_key_file_pass.get(),
                &provider,
            )
        };
        let calling = has_other.then(read_other).transpose()?;
        let auth = config.tls_auth_clients.get();
        let has_authority =
            !config.tls_ca_cert_file.is_empty() || !config.tls_ca_cert_dir.is_empty();
        let needs_authority =
            auth != TlsAuthClients::No || config.tls_cluster.get() || config.tls_replication.get();
        if needs_authority && !has_authority {
            return Err(TlsError::NoAuthority);
        }
        let authorities = files::authorities(config)?;
        let mut roots = RootCertStore::empty();
        let (_, ignored) = roots.add_parsable_certificates(authorities.iter().cloned());
        if ignored > 0 {
            tracing::warn!(
                "{ignored} certificates of authorities cannot be read, and are not trusted"
            );
        }
        let roots = Arc::new(roots);
        let judge = Arc::new(Judge::new(roots.clone(), &authorities, &provider));
        judge.warn_of_unsupported(calling.iter().chain([&own]).flat_map(|pair| &pair.cert));
        let identity = |pair: &Arc<CertifiedKey>| pair.cert.first().and_then(Identity::of);
        let serve = |auth: TlsAuthClients| -> Result<Arc<ServerConfig>, TlsError> {
            let builder = ServerConfig::builder_with_provider(provider.clone())
                .with_protocol_versions(&versions)?;
            let builder = if auth == TlsAuthClients::No {
                builder.with_no_client_auth()
            } else {
                let usual =
                    WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
                let usual = match auth {
                    TlsAuthClients::Optional => usual.allow_unauthenticated(),
                    _ => usual,
                };
                let usual =
                    usual.build().map_err(|error| rustls::Error::General(error.to_string()))?;
                builder.with_client_cert_verifier(Arc::new(Callers { judge: judge.clone(), usual }))
            };
            let mut settings =
                builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own.clone())));
            settings.ignore_client_order = config.tls_prefer_server_ciphers.get();
            if config.tls_session_caching.get() {
                let lifetime = config.tls_session_cache_timeout.get() as u64;
                let len_max = config.tls_session_cache_size.get_usize();
                settings.session_storage = Arc::new(Tickets::new(len_max, lifetime));
            } else {
                settings.session_storage = Arc::new(NoServerSessionStorage {});
                settings.send_tls13_tickets = 0;
            }
            Ok(Arc::new(settings))
        };
        let clients = serve(auth)?;
        let admin =
            serve(if auth == TlsAuthClients::Yes { TlsAuthClients::Optional } else { auth })?;
        let nodes = if has_authority { Some(serve(TlsAuthClients::Yes)?) } else { None };
        let shown = calling.as_ref().unwrap_or(&own);
        let calls = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&versions)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Called(judge.clone())))
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(shown.clone())));
        let (server, client) = (identity(&own), calling.as_ref().and_then(identity));
        let authority = Identity::first_to_expire(&authorities);
        Ok(Self { clients, admin, nodes, calls: Arc::new(calls), server, client, authority, files })
    }

    /// The server's end of a client's connection.
    pub fn for_client(&self) -> Result<Session, rustls::Error> {
        Session::server(self.clients.clone())
    }

    /// The server's end of a connection to the admin port, whose peer need not have shown a certificate.
    pub fn for_admin(&self) -> Result<Session, rustls::Error> {
        Session::server(self.admin.clone())
    }

    /// The called end of a connection on the cluster bus.
    pub fn for_node(&self) -> Result<Session, rustls::Error> {
        let nodes = self.nodes.clone();
        Session::server(nodes.ok_or(rustls::Error::NoCertificatesPresented)?)
    }

    /// The calling end of a connection to `host`.
    pub fn calling(&self, host: &str) -> Result<Session, rustls::Error> {
        // Certificates need not bear the name; it is for servers that have several.
        let nobody = || ServerName::IpAddress(std::net::Ipv4Addr::UNSPECIFIED.into());
        let name = ServerName::try_from(host.to_owned()).unwrap_or_else(|_| nobody());
        Session::client(self.calls.clone(), name)
    }
}

/// Client settings for the command-line tools, from the `tls-*` directives. As between nodes, the
/// server's certificate must come from a trusted authority but need not name the host.
pub fn client_config(config: &Config) -> Result<Arc<ClientConfig>, TlsError> {
    if config.tls_ca_cert_file.is_empty() && config.tls_ca_cert_dir.is_empty() {
        return Err(TlsError::Missing("tls-ca-cert-file"));
    }
    let (provider, versions) = provider(config)?;
    let authorities = files::authorities(config)?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities.iter().cloned());
    let judge = Arc::new(Judge::new(Arc::new(roots), &authorities, &provider));
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&versions)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Called(judge)));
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
            let pair = files::read_pair(&cert.path(), &key.path(), &password.get(), &provider)?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
        }
        None => builder.with_no_client_auth(),
    }))
}

/// What the server encrypts new connections with at the moment.
#[derive(Debug, Default)]
pub struct Tls {
    context: ArcSwapOption<Context>,
    /// Seconds since the files were looked at last.
    unseen_seconds: AtomicU64,
}

impl Tls {
    /// Follows the configuration, or leaves all as it is.
    pub fn configure(&self, config: &Config) -> Result<(), TlsError> {
        let context = if is_wanted(config) { Some(Arc::new(Context::new(config)?)) } else { None };
        self.context.store(context);
        Ok(())
    }

    /// Another second has passed. Whether it is time to look at the files.
    pub fn is_reload_due(&self, config: &Config) -> bool {
        let interval = config.tls_auto_reload_interval.get() as u64;
        let unseen = self.unseen_seconds.fetch_add(1, Ordering::Relaxed) + 1;
        let is_due = interval > 0 && unseen >= interval;
        if is_due {
            self.unseen_seconds.store(0, Ordering::Relaxed);
        }
        is_due && self.context.load().is_some()
    }

    /// Reads the files again if they have changed.
    pub fn reload(&self, config: &Config) {
        let Some(context) = self.context() else { return };
        if Fingerprint::of(config) == context.files {
            return;
        }
        match self.configure(config) {
            Ok(()) => tracing::info!("TLS materials reloaded successfully"),
            Err(error) => tracing::warn!("The TLS files have changed, but are not used: {error}"),
        }
    }

    /// What a connection is encrypted with that we open or are called on, if it `is_wanted`; never nothing then.
    pub fn wanted(&self, is_wanted: bool) -> io::Result<Option<Arc<Context>>> {
        match self.context() {
            None if is_wanted => Err(io::Error::other("TLS is not configured")),
            context => Ok(context.filter(|_| is_wanted)),
        }
    }

    /// `None`: nothing is to be encrypted.
    pub fn context(&self) -> Option<Arc<Context>> {
        self.context.load_full()
    }
}

/// By what a client's certificate names its user: the names that it may mean, the first that there is counting.
pub fn user_names(session: &Session, field: TlsAuthClientsUser) -> Vec<Vec<u8>> {
    let Some(certificate) = session.peer_certificates().first() else { return Vec::new() };
    match field {
        TlsAuthClientsUser::Off => Vec::new(),
        TlsAuthClientsUser::Cn => certificate::common_name(certificate).into_iter().collect(),
        TlsAuthClientsUser::Uri => certificate::uris(certificate),
    }
}

/// The ciphers and protocols that the directives choose.
fn provider(
    config: &Config,
) -> Result<(Arc<CryptoProvider>, Vec<&'static SupportedProtocolVersion>), TlsError> {
    let (wants12, wants13) = protocols(&config.tls_protocols.string())?;
    let chosen12 = ciphers::tls12(&config.tls_ciphers.string());
    let chosen13 = ciphers::tls13(&config.tls_ciphersuites.string());
    for (directive, missing) in
        [("tls-ciphers", chosen12.missing), ("tls-ciphersuites", chosen13.missing)]
    {
        if !missing.is_empty() {
            tracing::warn!(
                "This server does not have these of {directive}: {}",
                missing.join(", ")
            );
        }
    }
    let mut cipher_suites = Vec::new();
    let mut versions = Vec::new();
    for (is_wanted, version, suites) in
        [(wants13, &TLS13, chosen13.suites), (wants12, &TLS12, chosen12.suites)]
    {
        if is_wanted && !suites.is_empty() {
            versions.push(version);
            cipher_suites.extend(suites);
        }
    }
    if versions.is_empty() {
        return Err(TlsError::NothingLeft);
    }
    Ok((Arc::new(CryptoProvider { cipher_suites, ..ring::default_provider() }), versions))
}

/// Whether a list of protocols has TLS 1.2 and 1.3; the empty one has both.
fn protocols(list: &str) -> Result<(bool, bool), TlsError> {
    let (mut has12, mut has13, mut old) = (list.is_empty(), list.is_empty(), Vec::new());
    for word in list.split(' ') {
        match word.to_ascii_lowercase().as_str() {
            "tlsv1.2" => has12 = true,
            "tlsv1.3" => has13 = true,
            "tlsv1" | "tlsv1.1" => old.push(word),
            "" if list.is_empty() => {}
            _ => return Err(TlsError::Protocols),
        }
    }
    if !old.is_empty() {
        tracing::warn!(
            "This server does not speak {}, which are not safe any more",
            old.join(" and ")
        );
    }
    Ok((has12, has13))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocols_are_those_of_the_list() {
        let check = |list: &str, expected: Option<(bool, bool)>| {
            assert_eq!(protocols(list).ok(), expected, "{list}");
        };
        check("", Some((true, true)));
        check("TLSv1.2", Some((true, false)));
        check("tlsv1 TLSv1.3", Some((false, true)));
        check("TLSv1.1", Some((false, false)));
        check("SSLv3", None);
    }

    #[test]
    fn a_choice_that_leaves_nothing_is_refused() {
        let config = Config::default();
        config.tls_protocols.store("TLSv1.2");
        config.tls_ciphers.store("AES128-SHA");
        assert!(matches!(provider(&config), Err(TlsError::NothingLeft)));
        config.tls_protocols.store("TLSv1.2 TLSv1.3");
        assert_eq!(provider(&config).expect("TLS 1.3 is left").1, [&TLS13]);
    }
}
