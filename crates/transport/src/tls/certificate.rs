//! Extracts the certificate fields that rustls does not expose.

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_cert::Certificate;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// The details of a configured certificate that INFO reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertInfo {
    /// The serial number in hexadecimal.
    pub serial: String,
    /// The expiry time in Unix seconds.
    pub expires_at_s: u64,
}

impl CertInfo {
    /// Returns `None` if the certificate cannot be parsed.
    pub(super) fn from_der(certificate: &CertificateDer<'_>) -> Option<Self> {
        let parsed = Certificate::from_der(certificate).ok()?;
        let serial = parsed.tbs_certificate.serial_number.as_bytes();
        let start = serial.iter().take_while(|byte| **byte == 0).count();
        let digits = hex::encode_upper(&serial[start..]);
        Some(Self {
            serial: if digits.is_empty() { "0".to_owned() } else { digits },
            expires_at_s: parsed.tbs_certificate.validity.not_after.to_unix_duration().as_secs(),
        })
    }

    /// Returns the certificate that expires first.
    pub(super) fn first_to_expire(all: &[CertificateDer<'_>]) -> Option<Self> {
        all.iter().filter_map(Self::from_der).min_by_key(|info| info.expires_at_s)
    }
}

/// Checks that `now` is within the certificate's validity period.
pub(super) fn check_validity(
    certificate: &Certificate,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let validity = &certificate.tbs_certificate.validity;
    if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
        return Err(CertificateError::NotValidYet);
    }
    if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
        return Err(CertificateError::Expired);
    }
    Ok(())
}

/// Returns the DER encoding of the certificate's SubjectPublicKeyInfo.
pub(super) fn public_key(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let parsed = Certificate::from_der(certificate).ok()?;
    parsed.tbs_certificate.subject_public_key_info.to_der().ok()
}

/// Returns the raw bytes of the first common name in the certificate's subject.
pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let parsed = Certificate::from_der(certificate).ok()?;
    let mut names = parsed.tbs_certificate.subject.0.iter().flat_map(|part| part.0.iter());
    names.find(|name| name.oid == COMMON_NAME).map(|name| name.value.value().to_vec())
}

/// Returns the URIs among the certificate's subject alternative names.
pub(super) fn uris(certificate: &CertificateDer<'_>) -> Vec<Vec<u8>> {
    let Ok(parsed) = Certificate::from_der(certificate) else { return Vec::new() };
    let Ok(Some((_, names))) = parsed.tbs_certificate.get::<SubjectAltName>() else {
        return Vec::new();
    };
    let uri = |name: GeneralName| match name {
        GeneralName::UniformResourceIdentifier(uri) => Some(uri.to_string().into_bytes()),
        _ => None,
    };
    names.0.into_iter().filter_map(uri).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, KeyPair, SanType, SerialNumber};

    #[test]
    fn extracts_names_and_serial_number() {
        let mut params = CertificateParams::new(vec!["a.example".to_owned()]).expect("a name");
        params.distinguished_name.push(DnType::CommonName, "bob\0by");
        let uri = "spiffe://a/b".try_into().expect("ASCII");
        params.subject_alt_names.push(SanType::URI(uri));
        params.serial_number = Some(SerialNumber::from_slice(&[0, 0x0a, 0xbc]));
        params.not_after = rcgen::date_time_ymd(2040, 1, 1);
        let key = KeyPair::generate().expect("a key");
        let generated = params.self_signed(&key).expect("a certificate");
        assert_eq!(common_name(generated.der()).as_deref(), Some(&b"bob\0by"[..]));
        assert_eq!(uris(generated.der()), [b"spiffe://a/b"]);
        let info = CertInfo { serial: "0ABC".to_owned(), expires_at_s: 2_208_988_800 };
        assert_eq!(CertInfo::from_der(generated.der()), Some(info));
        assert_eq!(CertInfo::from_der(&CertificateDer::from(vec![48, 3, 1])), None);
    }
}
