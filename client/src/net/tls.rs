//! TLS configuration with rustls: trusted certificates and the client certificate.

use std::fmt;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::verifier::CertVerifier;
use crate::error::{Error, Result};
use crate::protocol::error_text;

/// TLS settings for [`ClientBuilder::tls`](crate::ClientBuilder::tls).
///
/// They apply to all connections to all nodes, including those for topology requests.
///
/// ```
/// use tsubame_client::{Client, Tls};
/// let builder = Client::builder().seed("10.0.0.1:6380")?.tls(Tls::system()?.server_name("db.example"));
/// # Ok::<(), tsubame_client::Error>(())
/// ```
#[derive(Clone)]
pub struct Tls {
    config: Arc<ClientConfig>,
    name: Option<Arc<str>>,
}

impl fmt::Debug for Tls {
    /// Omits key material.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Tls {
    /// Trusts the root certificates of the operating system. This is the default for `rediss://`
    /// URLs.
    ///
    /// Returns [`Error::Config`] if the system has no usable root certificates.
    ///
    /// ```
    /// let tls = tsubame_client::Tls::system()?;
    /// # Ok::<(), tsubame_client::Error>(())
    /// ```
    pub fn system() -> Result<Self> {
        let mut roots = RootCertStore::empty();
        let native = rustls_native_certs::load_native_certs();
        let (added, _) = roots.add_parsable_certificates(native.certs.iter().cloned());
        if added == 0 {
            return Err(Error::Config(
                "no trusted root certificates found on this system".to_owned(),
            ));
        }
        Self::new(roots, native.certs, None)
    }

    /// Trusts only the certificate authorities in `authorities_pem`.
    ///
    /// A server may also present one of these certificates as its own, if the server's name is a
    /// `subjectAltName` of that certificate. Returns [`Error::Config`] if the PEM data is invalid
    /// or contains no certificate.
    ///
    /// ```
    /// # let ca = std::env::temp_dir().join(format!("ca-{}.crt", std::process::id()));
    /// # let made = rcgen::generate_simple_self_signed(["ca.example".to_owned()])?;
    /// # std::fs::write(&ca, made.cert.pem())?;
    /// use tsubame_client::{Client, Tls};
    /// let tls = Tls::trusting(&std::fs::read(&ca)?)?;
    /// let builder = Client::builder().seed("10.0.0.1:6379")?.tls(tls);
    /// assert!(Tls::trusting(b"not a certificate").is_err());
    /// # std::fs::remove_file(ca)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn trusting(authorities_pem: &[u8]) -> Result<Self> {
        let trusted = parse_certificates(authorities_pem)?;
        Self::new(root_store(&trusted)?, trusted, None)
    }

    /// Like [`Tls::trusting`], but also presents a client certificate (mutual TLS). Servers with
    /// `tls-auth-clients yes` require one.
    ///
    /// The certificate chain and the private key are PEM-encoded. Returns [`Error::Config`] if any
    /// input is invalid.
    pub fn mutual(authorities_pem: &[u8], chain_pem: &[u8], key_pem: &[u8]) -> Result<Self> {
        let chain = parse_certificates(chain_pem)?;
        let key =
            PrivateKeyDer::from_pem_slice(&without_byte_order_marks(key_pem)).map_err(tls_error)?;
        let trusted = parse_certificates(authorities_pem)?;
        Self::new(root_store(&trusted)?, trusted, Some((chain, key)))
    }

    /// Uses a custom rustls configuration.
    pub fn rustls(config: Arc<ClientConfig>) -> Self {
        Self { config, name: None }
    }

    /// Returns the rustls configuration, for connections that the application opens itself.
    pub fn rustls_config(&self) -> &Arc<ClientConfig> {
        &self.config
    }

    /// Verifies the certificates of all nodes against `name` instead of each node's host. Clusters
    /// usually announce IP addresses, which certificates rarely contain.
    ///
    /// ```
    /// let tls = tsubame_client::Tls::system()?.server_name("db.example");
    /// # Ok::<(), tsubame_client::Error>(())
    /// ```
    pub fn server_name(mut self, name: &str) -> Self {
        self.name = Some(name.into());
        self
    }

    fn new(
        roots: RootCertStore,
        trusted: Vec<CertificateDer<'static>>,
        identity: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
    ) -> Result<Self> {
        // Select the provider explicitly: a process may have several providers and no default.
        let provider = Arc::new(tokio_rustls::rustls::crypto::ring::default_provider());
        let verifier = CertVerifier::new(roots, trusted, provider.clone()).map_err(tls_error)?;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(tls_error)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let config = match identity {
            None => builder.with_no_client_auth(),
            Some((chain, key)) => builder.with_client_auth_cert(chain, key).map_err(tls_error)?,
        };
        Ok(Self::rustls(Arc::new(config)))
    }

    pub(crate) async fn connect(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> Result<TlsStream<TcpStream>, Arc<str>> {
        let name = self.name.as_deref().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name).map_err(error_text)?;
        TlsConnector::from(self.config.clone()).connect(name, stream).await.map_err(error_text)
    }
}

fn root_store(trusted: &[CertificateDer<'_>]) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in trusted {
        roots.add(certificate.clone()).map_err(tls_error)?;
    }
    Ok(roots)
}

fn parse_certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
    let pem = without_byte_order_marks(pem);
    let certs: Vec<_> =
        CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>().map_err(tls_error)?;
    if certs.is_empty() {
        return Err(Error::Config("the PEM data contains no certificate".to_owned()));
    }
    Ok(certs)
}

/// A concatenation of files can have several.
fn without_byte_order_marks(pem: &[u8]) -> Vec<u8> {
    String::from_utf8_lossy(pem).replace('\u{feff}', "").into_bytes()
}

fn tls_error(error: impl fmt::Display) -> Error {
    Error::Config(format!("TLS: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_pem_is_rejected() {
        for pem in
            ["", "nonsense", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"]
        {
            assert!(matches!(Tls::trusting(pem.as_bytes()), Err(Error::Config(_))), "{pem:?}");
        }
    }
}
