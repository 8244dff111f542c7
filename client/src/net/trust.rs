//! Which servers are trusted: those that rustls trusts, and those that show a trusted certificate itself.
//!
//! `openssl req -x509` marks what it makes as an authority's, and rustls takes no such certificate for a server's own.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{
    VerifierBuilderError, WebPkiServerVerifier, verify_server_name,
};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_cert::Certificate;
use x509_cert::der::Decode;

#[derive(Debug)]
pub(super) struct Trust {
    usual: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl Trust {
    /// `roots` were made from `trusted`.
    pub(super) fn new(
        roots: RootCertStore,
        trusted: Vec<CertificateDer<'static>>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, VerifierBuilderError> {
        let usual = WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build()?;
        Ok(Self { usual, trusted })
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.trusted.contains(own) && is_valid(own, now) {
            verify_server_name(&ParsedCertificate::try_from(own)?, name)?;
            return Ok(ServerCertVerified::assertion());
        }
        self.usual.verify_server_cert(own, others, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}

fn is_valid(certificate: &CertificateDer<'_>, now: UnixTime) -> bool {
    let Ok(read) = Certificate::from_der(certificate) else { return false };
    let validity = read.tbs_certificate.validity;
    let [from, until] =
        [validity.not_before, validity.not_after].map(|time| time.to_unix_duration().as_secs());
    (from..=until).contains(&now.as_secs())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_trusted_authority_may_serve_by_its_name_and_within_its_time() {
        let mut params = rcgen::CertificateParams::new(["db.example".to_owned()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_before = rcgen::date_time_ymd(1970, 1, 2);
        params.not_after = rcgen::date_time_ymd(1970, 1, 4);
        let make = || params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let (own, namesake) = (make(), make());
        let mut roots = RootCertStore::empty();
        roots.add(own.der().clone()).unwrap();
        let provider = tokio_rustls::rustls::crypto::ring::default_provider();
        let trust = Trust::new(roots, vec![own.der().clone()], provider.into()).unwrap();
        let takes = |shown: &rcgen::Certificate, name: &str, day: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(day * 86_400));
            trust.verify_server_cert(shown.der(), &[], &name.try_into().unwrap(), &[], now).is_ok()
        };
        assert!(takes(&own, "db.example", 2));
        assert!(!takes(&own, "other.example", 2));
        assert!(!takes(&own, "db.example", 0));
        assert!(!takes(&own, "db.example", 4));
        assert!(!takes(&namesake, "db.example", 2));
    }
}
