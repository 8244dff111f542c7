//! Verifies peer certificates.
//!
//! An outgoing connection accepts any certificate from a trusted CA, without checking the host
//! name. Nodes know each other by IP address, which certificates rarely contain. Valkey does not
//! check names either.
//!
//! rustls rejects X.509 v1 certificates, but OpenSSL creates them when no extensions are requested,
//! as does the script in the Redis and Valkey guides. They are accepted if a trusted CA signed them
//! directly. They cannot act as intermediates and have no extensions to enforce.
//!
//! rustls also rejects a CA certificate as the end entity, such as one from `openssl req -x509`. It
//! is accepted if it is byte-identical to a trusted certificate. The handshake proves that the peer
//! has its key.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use x509_cert::der::asn1::Any;
use x509_cert::der::{Decode, Encode};
use x509_cert::spki::SubjectPublicKeyInfoOwned;
use x509_cert::{Certificate, Version};

use super::SUPPORTED_ALGORITHMS;
use super::certificate::check_validity;

/// The verification logic shared by client and server certificates.
#[derive(Debug)]
pub(super) struct CertVerifier {
    roots: Arc<RootCertStore>,
    /// The trusted CA certificates, as DER and parsed.
    ca_certs: Vec<(Vec<u8>, Certificate)>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Parses a certificate if it is X.509 v1.
fn parse_v1(certificate: &CertificateDer<'_>) -> Option<Certificate> {
    let parsed = Certificate::from_der(certificate).ok()?;
    (parsed.tbs_certificate.version == Version::V1).then_some(parsed)
}

/// Returns the DER encoding without its tag and length, which is how rustls identifies algorithms.
fn der_contents(value: &impl Encode) -> Vec<u8> {
    let any_value = value.to_der().and_then(|der| Any::from_der(&der));
    any_value.map(|any| any.value().to_vec()).unwrap_or_default()
}

fn is_signature_valid(
    key: &SubjectPublicKeyInfoOwned,
    algorithm: &dyn SignatureVerificationAlgorithm,
    message: &[u8],
    signature: &[u8],
) -> bool {
    algorithm.public_key_alg_id().as_ref() == der_contents(&key.algorithm)
        && algorithm
            .verify_signature(key.subject_public_key.raw_bytes(), message, signature)
            .is_ok()
}

impl CertVerifier {
    pub(super) fn new(
        roots: Arc<RootCertStore>,
        ca_certs: &[CertificateDer<'_>],
        provider: &CryptoProvider,
    ) -> Self {
        let ca_certs = ca_certs
            .iter()
            .filter_map(|der| Some((der.to_vec(), Certificate::from_der(der).ok()?)));
        let algorithms = provider.signature_verification_algorithms;
        Self { roots, ca_certs: ca_certs.collect(), algorithms }
    }

    /// Returns the CA certificates that are valid at `now`. rustls does not check their dates.
    fn roots_at(&self, now: UnixTime) -> Arc<RootCertStore> {
        let is_valid = |ca_cert: &Certificate| check_validity(ca_cert, now).is_ok();
        if self.ca_certs.iter().all(|(_, ca_cert)| is_valid(ca_cert)) {
            return self.roots.clone();
        }
        let valid = self.ca_certs.iter().filter(|(_, ca_cert)| is_valid(ca_cert));
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(valid.map(|(der, _)| CertificateDer::from(der.as_slice())));
        Arc::new(roots)
    }

    /// Verifies a peer's end-entity certificate. `standard` performs the normal rustls
    /// verification.
    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        now: UnixTime,
        standard: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        if let Some((_, trusted)) = self.ca_certs.iter().find(|(der, _)| der == end_entity.as_ref())
        {
            return Ok(check_validity(trusted, now)?);
        }
        let checked = parse_v1(end_entity)
            .map_or_else(standard, |end_entity| self.verify_v1(&end_entity, now));
        checked.map_err(|error| match Certificate::from_der(end_entity) {
            Ok(end_entity) if !self.supports_signature(&end_entity) => {
                let reason =
                    format!("the peer's certificate cannot be verified: {SUPPORTED_ALGORITHMS}");
                OtherError(Arc::new(std::io::Error::other(reason))).into()
            }
            _ => error,
        })
    }

    /// Logs a warning for each CA with an unsupported key, and for each of this server's
    /// certificates that another Tsubame node would reject. Clients with a different TLS library
    /// may still accept the latter.
    pub(super) fn warn_unsupported_certs<'a>(
        &self,
        presented: impl Iterator<Item = &'a CertificateDer<'a>>,
    ) {
        let ca_certs = || self.ca_certs.iter().map(|(_, ca_cert)| ca_cert);
        let presented: Vec<_> =
            presented.filter_map(|der| Certificate::from_der(der).ok()).collect();
        let presented =
            presented.iter().filter(|end_entity| !ca_certs().any(|trusted| trusted == *end_entity));
        let presented = presented.filter(|end_entity| !self.supports_signature(end_entity));
        for certificate in ca_certs().filter(|one| !self.supports_key(one)).chain(presented) {
            let name = &certificate.tbs_certificate.subject;
            tracing::warn!(
                "Tsubame cannot verify peers with the certificate of '{name}': {SUPPORTED_ALGORITHMS}"
            );
        }
    }

    fn supports_signature(&self, certificate: &Certificate) -> bool {
        let name = der_contents(&certificate.signature_algorithm);
        self.algorithms.all.iter().any(|known| known.signature_alg_id().as_ref() == name)
    }

    fn supports_key(&self, certificate: &Certificate) -> bool {
        let name = der_contents(&certificate.tbs_certificate.subject_public_key_info.algorithm);
        self.algorithms.all.iter().any(|known| known.public_key_alg_id().as_ref() == name)
    }

    /// Verifies an X.509 v1 certificate, which a trusted CA must have signed directly.
    fn verify_v1(&self, certificate: &Certificate, now: UnixTime) -> Result<(), Error> {
        let body = &certificate.tbs_certificate;
        check_validity(certificate, now)?;
        let message = body.to_der().map_err(|_| CertificateError::BadEncoding)?;
        let name = der_contents(&certificate.signature_algorithm);
        let issuers = self.ca_certs.iter().filter(|(_, it)| check_validity(it, now).is_ok());
        let issuers = issuers.map(|(_, ca_cert)| &ca_cert.tbs_certificate);
        let mut issuers = issuers.filter(|ca_cert| ca_cert.subject == body.issuer);
        let is_trusted = issuers.any(|issuer| {
            let mut algorithms = self.algorithms.all.iter();
            algorithms.any(|algorithm| {
                let signature = certificate.signature.raw_bytes();
                algorithm.signature_alg_id().as_ref() == name
                    && is_signature_valid(
                        &issuer.subject_public_key_info,
                        *algorithm,
                        &message,
                        signature,
                    )
            })
        });
        if is_trusted { Ok(()) } else { Err(CertificateError::UnknownIssuer.into()) }
    }

    fn verify_tls12(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(parsed) = parse_v1(certificate) else {
            return verify_tls12_signature(message, certificate, signed, &self.algorithms);
        };
        let key = &parsed.tbs_certificate.subject_public_key_info;
        let mut possible =
            self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let is_signed = possible.any(|(_, algorithms)| {
            algorithms
                .iter()
                .any(|algorithm| is_signature_valid(key, *algorithm, message, signed.signature()))
        });
        match is_signed {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(parsed) = parse_v1(certificate) else {
            return verify_tls13_signature(message, certificate, signed, &self.algorithms);
        };
        let key = parsed.tbs_certificate.subject_public_key_info.to_der();
        let key = SubjectPublicKeyInfoDer::from(key.map_err(|_| CertificateError::BadEncoding)?);
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }
}

/// Verifies the server certificate of an outgoing connection.
#[derive(Debug)]
pub(super) struct ServerVerifier(pub(super) Arc<CertVerifier>);

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.0.verify(end_entity, now, || {
            let end_entity = ParsedCertificate::try_from(end_entity)?;
            verify_server_cert_signed_by_trust_anchor(
                &end_entity,
                &self.0.roots_at(now),
                intermediates,
                now,
                self.0.algorithms.all,
            )
        })?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.algorithms.supported_schemes()
    }
}

/// Verifies the client certificate of an incoming connection. Ordinary and missing certificates are
/// left to rustls.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    pub(super) verifier: Arc<CertVerifier>,
    pub(super) standard: Arc<dyn ClientCertVerifier>,
    pub(super) provider: Arc<CryptoProvider>,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.standard.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.standard.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verifier.verify(end_entity, now, || {
            let roots = self.verifier.roots_at(now);
            let standard = if Arc::ptr_eq(&roots, &self.verifier.roots) {
                self.standard.clone()
            } else {
                WebPkiClientVerifier::builder_with_provider(roots, self.provider.clone())
                    .build()
                    .map_err(|_| CertificateError::UnknownIssuer)?
            };
            standard.verify_client_cert(end_entity, intermediates, now).map(drop)
        })?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn trusted_certificate_is_accepted_only_while_valid() {
        let mut params = rcgen::CertificateParams::default();
        params.not_before = rcgen::date_time_ymd(1970, 1, 2);
        params.not_after = rcgen::date_time_ymd(1970, 1, 4);
        let generated = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let provider = rustls::crypto::ring::default_provider();
        let verifier = CertVerifier::new(
            Arc::new(RootCertStore::empty()),
            std::slice::from_ref(generated.der()),
            &provider,
        );
        let check = |day: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(day * 86_400));
            verifier.verify(generated.der(), now, || Err(CertificateError::UnknownIssuer.into()))
        };
        assert_eq!(check(0), Err(CertificateError::NotValidYet.into()));
        assert_eq!(check(2), Ok(()));
        assert_eq!(check(4), Err(CertificateError::Expired.into()));
    }
}
