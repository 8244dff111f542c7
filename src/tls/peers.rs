//! Whom we trust.
//!
//! Where we call, that is whoever an authority of ours vouches for, whatever name the certificate bears: nodes know each other by
//! address, which certificates seldom have. Valkey does not look at names either.
//!
//! rustls refuses certificates of X.509's first version. But OpenSSL makes such ones where nobody asks for more, also by the
//! script that the guides of the peers begin with. They are taken where one of our authorities has signed them itself: they can
//! vouch for nobody else, and have nothing in them that would have to be heeded.
//!
//! rustls also refuses a peer whose own certificate is an authority's, as those of `openssl req -x509` are. One that is byte for
//! byte among the trusted ones needs nobody to vouch for it; that the peer has its key, the handshake shows.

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
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use x509_cert::der::asn1::Any;
use x509_cert::der::{Decode, Encode};
use x509_cert::spki::SubjectPublicKeyInfoOwned;
use x509_cert::{Certificate, Version};

use super::SUPPORTED;
use super::certificate::check_validity;

/// What all peers are looked at with.
#[derive(Debug)]
pub(super) struct Judge {
    roots: Arc<RootCertStore>,
    /// As they were written, and as they are read.
    authorities: Vec<(Vec<u8>, Certificate)>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// A certificate, if it is of the first version.
fn first_version(certificate: &CertificateDer<'_>) -> Option<Certificate> {
    let read = Certificate::from_der(certificate).ok()?;
    (read.tbs_certificate.version == Version::V1).then_some(read)
}

/// A value without its tag and length, as algorithms are named.
fn contents(value: &impl Encode) -> Vec<u8> {
    let whole = value.to_der().and_then(|der| Any::from_der(&der));
    whole.map(|any| any.value().to_vec()).unwrap_or_default()
}

fn has_signed(
    key: &SubjectPublicKeyInfoOwned,
    algorithm: &dyn SignatureVerificationAlgorithm,
    message: &[u8],
    signature: &[u8],
) -> bool {
    algorithm.public_key_alg_id().as_ref() == contents(&key.algorithm)
        && algorithm
            .verify_signature(key.subject_public_key.raw_bytes(), message, signature)
            .is_ok()
}

impl Judge {
    pub(super) fn new(
        roots: Arc<RootCertStore>,
        authorities: &[CertificateDer<'_>],
        provider: &CryptoProvider,
    ) -> Self {
        let authorities = authorities
            .iter()
            .filter_map(|der| Some((der.to_vec(), Certificate::from_der(der).ok()?)));
        let algorithms = provider.signature_verification_algorithms;
        Self { roots, authorities: authorities.collect(), algorithms }
    }

    /// Looks at a peer's own certificate; `usual` does so as rustls does.
    fn check(
        &self,
        own: &CertificateDer<'_>,
        now: UnixTime,
        usual: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        if let Some((_, trusted)) = self.authorities.iter().find(|(der, _)| der == own.as_ref()) {
            return Ok(check_validity(trusted, now)?);
        }
        let checked =
            first_version(own).map_or_else(usual, |own| self.check_first_version(&own, now));
        checked.map_err(|error| match Certificate::from_der(own) {
            Ok(own) if !self.knows_signature(&own) => {
                let why = format!("the peer's certificate cannot be checked: {SUPPORTED}");
                OtherError(Arc::new(std::io::Error::other(why))).into()
            }
            _ => error,
        })
    }

    /// Tells the log of authorities that can vouch for nobody here, and of what we show that our like would refuse. Clients
    /// with another library may take it.
    pub(super) fn warn_of_unsupported<'a>(
        &self,
        shown: impl Iterator<Item = &'a CertificateDer<'a>>,
    ) {
        let authorities = || self.authorities.iter().map(|(_, authority)| authority);
        let shown: Vec<_> = shown.filter_map(|der| Certificate::from_der(der).ok()).collect();
        let shown = shown.iter().filter(|own| !authorities().any(|trusted| trusted == *own));
        let shown = shown.filter(|own| !self.knows_signature(own));
        for certificate in authorities().filter(|one| !self.knows_key(one)).chain(shown) {
            let name = &certificate.tbs_certificate.subject;
            tracing::warn!(
                "Tsubame cannot check peers by the certificate of '{name}': {SUPPORTED}"
            );
        }
    }

    fn knows_signature(&self, certificate: &Certificate) -> bool {
        let name = contents(&certificate.signature_algorithm);
        self.algorithms.all.iter().any(|known| known.signature_alg_id().as_ref() == name)
    }

    fn knows_key(&self, certificate: &Certificate) -> bool {
        let name = contents(&certificate.tbs_certificate.subject_public_key_info.algorithm);
        self.algorithms.all.iter().any(|known| known.public_key_alg_id().as_ref() == name)
    }

    /// Looks at a certificate of the first version.
    fn check_first_version(&self, certificate: &Certificate, now: UnixTime) -> Result<(), Error> {
        let body = &certificate.tbs_certificate;
        check_validity(certificate, now)?;
        let message = body.to_der().map_err(|_| CertificateError::BadEncoding)?;
        let name = contents(&certificate.signature_algorithm);
        let issuers = self.authorities.iter().map(|(_, authority)| &authority.tbs_certificate);
        let mut issuers = issuers.filter(|authority| authority.subject == body.issuer);
        let is_vouched_for = issuers.any(|issuer| {
            let mut algorithms = self.algorithms.all.iter();
            algorithms.any(|algorithm| {
                let signature = certificate.signature.raw_bytes();
                algorithm.signature_alg_id().as_ref() == name
                    && has_signed(&issuer.subject_public_key_info, *algorithm, &message, signature)
            })
        });
        if is_vouched_for { Ok(()) } else { Err(CertificateError::UnknownIssuer.into()) }
    }

    fn check_tls12(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(read) = first_version(certificate) else {
            return verify_tls12_signature(message, certificate, signed, &self.algorithms);
        };
        let key = &read.tbs_certificate.subject_public_key_info;
        let mut possible =
            self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let is_signed = possible.any(|(_, algorithms)| {
            algorithms
                .iter()
                .any(|algorithm| has_signed(key, *algorithm, message, signed.signature()))
        });
        match is_signed {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn check_tls13(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(read) = first_version(certificate) else {
            return verify_tls13_signature(message, certificate, signed, &self.algorithms);
        };
        let key = read.tbs_certificate.subject_public_key_info.to_der();
        let key = SubjectPublicKeyInfoDer::from(key.map_err(|_| CertificateError::BadEncoding)?);
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }
}

/// Whom we call.
#[derive(Debug)]
pub(super) struct Called(pub(super) Arc<Judge>);

impl ServerCertVerifier for Called {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Judge { roots, algorithms, .. } = &*self.0;
        self.0.check(own, now, || {
            let own = ParsedCertificate::try_from(own)?;
            verify_server_cert_signed_by_trust_anchor(&own, roots, others, now, algorithms.all)
        })?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.check_tls12(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.check_tls13(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.algorithms.supported_schemes()
    }
}

/// Who calls us. What is said of usual certificates, and of none, is rustls's own.
#[derive(Debug)]
pub(super) struct Callers {
    pub(super) judge: Arc<Judge>,
    pub(super) usual: Arc<dyn ClientCertVerifier>,
}

impl ClientCertVerifier for Callers {
    fn client_auth_mandatory(&self) -> bool {
        self.usual.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.usual.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.judge.check(own, now, || self.usual.verify_client_cert(own, others, now).map(drop))?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.judge.check_tls12(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.judge.check_tls13(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_trusted_certificate_is_taken_within_its_time_only() {
        let mut params = rcgen::CertificateParams::default();
        params.not_before = rcgen::date_time_ymd(1970, 1, 2);
        params.not_after = rcgen::date_time_ymd(1970, 1, 4);
        let made = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let provider = rustls::crypto::ring::default_provider();
        let judge = Judge::new(
            Arc::new(RootCertStore::empty()),
            std::slice::from_ref(made.der()),
            &provider,
        );
        let check = |day: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(day * 86_400));
            judge.check(made.der(), now, || Err(CertificateError::UnknownIssuer.into()))
        };
        assert_eq!(check(0), Err(CertificateError::NotValidYet.into()));
        assert_eq!(check(2), Ok(()));
        assert_eq!(check(4), Err(CertificateError::Expired.into()));
    }
}
