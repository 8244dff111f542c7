//! Verifies server certificates. In addition to the chains that rustls accepts, a server may
//! present a trusted certificate directly.
//!
//! `openssl req -x509` marks self-signed certificates as CA certificates, and rustls rejects those
//! as end-entity certificates.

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
pub(super) struct CertVerifier {
    webpki: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl CertVerifier {
    /// Creates a verifier. `roots` must have been built from `trusted`.
    pub(super) fn new(
        roots: RootCertStore,
        trusted: Vec<CertificateDer<'static>>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, VerifierBuilderError> {
        let webpki = WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build()?;
        Ok(Self { webpki, trusted })
    }
}

impl ServerCertVerifier for CertVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.trusted.contains(end_entity) && is_within_validity(end_entity, now) {
            verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)?;
            return Ok(ServerCertVerified::assertion());
        }
        self.webpki.verify_server_cert(end_entity, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

fn is_within_validity(certificate: &CertificateDer<'_>, now: UnixTime) -> bool {
    let Ok(parsed) = Certificate::from_der(certificate) else { return false };
    let validity = parsed.tbs_certificate.validity;
    let [from, until] =
        [validity.not_before, validity.not_after].map(|time| time.to_unix_duration().as_secs());
    (from..=until).contains(&now.as_secs())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn trusted_ca_is_accepted_as_server_cert_if_name_and_dates_match() {
        let mut params = rcgen::CertificateParams::new(["db.example".to_owned()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_before = rcgen::date_time_ymd(1970, 1, 2);
        params.not_after = rcgen::date_time_ymd(1970, 1, 4);
        let make = || params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let (trusted_cert, other_cert) = (make(), make());
        let mut roots = RootCertStore::empty();
        roots.add(trusted_cert.der().clone()).unwrap();
        let provider = tokio_rustls::rustls::crypto::ring::default_provider();
        let verifier =
            CertVerifier::new(roots, vec![trusted_cert.der().clone()], provider.into()).unwrap();
        let accepts = |presented: &rcgen::Certificate, name: &str, day: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(day * 86_400));
            verifier
                .verify_server_cert(presented.der(), &[], &name.try_into().unwrap(), &[], now)
                .is_ok()
        };
        assert!(accepts(&trusted_cert, "db.example", 2));
        assert!(!accepts(&trusted_cert, "other.example", 2));
        assert!(!accepts(&trusted_cert, "db.example", 0));
        assert!(!accepts(&trusted_cert, "db.example", 4));
        assert!(!accepts(&other_cert, "db.example", 2));
    }
}
