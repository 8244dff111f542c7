//! What a certificate says of itself, beyond what rustls looks at.

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_cert::Certificate;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// A certificate in use, for INFO.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// Hexadecimal digits.
    pub serial: String,
    /// Seconds since the Unix epoch.
    pub expires: u64,
}

impl Identity {
    /// `None`: the certificate cannot be read.
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let read = Certificate::from_der(certificate).ok()?;
        let serial = read.tbs_certificate.serial_number.as_bytes();
        let start = serial.iter().take_while(|byte| **byte == 0).count();
        let digits = serial[start..].iter().map(|byte| format!("{byte:02X}")).collect::<String>();
        Some(Self {
            serial: if digits.is_empty() { "0".to_owned() } else { digits },
            expires: read.tbs_certificate.validity.not_after.to_unix_duration().as_secs(),
        })
    }

    /// The one of several that ends first.
    pub(super) fn first_to_expire(all: &[CertificateDer<'_>]) -> Option<Self> {
        all.iter().filter_map(Self::of).min_by_key(|identity| identity.expires)
    }
}

/// Whether a moment is within the time that a certificate was made for.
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

/// The public key as the certificate has it.
pub(super) fn public_key(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let read = Certificate::from_der(certificate).ok()?;
    read.tbs_certificate.subject_public_key_info.to_der().ok()
}

/// The first common name of the certificate's subject, byte for byte.
pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let read = Certificate::from_der(certificate).ok()?;
    let mut names = read.tbs_certificate.subject.0.iter().flat_map(|part| part.0.iter());
    names.find(|name| name.oid == COMMON_NAME).map(|name| name.value.value().to_vec())
}

/// The URIs among the certificate's other names.
pub(super) fn uris(certificate: &CertificateDer<'_>) -> Vec<Vec<u8>> {
    let Ok(read) = Certificate::from_der(certificate) else { return Vec::new() };
    let Ok(Some((_, names))) = read.tbs_certificate.get::<SubjectAltName>() else {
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
    fn names_and_serial_are_read_as_they_were_written() {
        let mut params = CertificateParams::new(vec!["a.example".to_owned()]).expect("a name");
        params.distinguished_name.push(DnType::CommonName, "bob\0by");
        let uri = "spiffe://a/b".try_into().expect("ASCII");
        params.subject_alt_names.push(SanType::URI(uri));
        params.serial_number = Some(SerialNumber::from_slice(&[0, 0x0a, 0xbc]));
        params.not_after = rcgen::date_time_ymd(2040, 1, 1);
        let key = KeyPair::generate().expect("a key");
        let made = params.self_signed(&key).expect("a certificate");
        assert_eq!(common_name(made.der()).as_deref(), Some(&b"bob\0by"[..]));
        assert_eq!(uris(made.der()), [b"spiffe://a/b"]);
        let identity = Identity { serial: "0ABC".to_owned(), expires: 2_208_988_800 };
        assert_eq!(Identity::of(made.der()), Some(identity));
        assert_eq!(Identity::of(&CertificateDer::from(vec![48, 3, 1])), None);
    }
}
