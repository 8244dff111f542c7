//! Certificates and keys in files.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use pkcs8::{EncryptedPrivateKeyInfo, SecretDocument};
use rustls::CertificateError;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use x509_cert::Certificate;
use x509_cert::der::Decode;

use super::certificate::{check_validity, public_key};
use super::{SUPPORTED, TlsError};
use crate::config::Config;

/// Reads a certificate, with those that vouch for it, and its key.
pub(super) fn read_pair(
    certificate: &Path,
    key: &Path,
    password: &[u8],
    provider: &CryptoProvider,
) -> Result<Arc<CertifiedKey>, TlsError> {
    let chain = certificates(certificate)?;
    let Some(own) = chain.first() else {
        return Err(failure(certificate, "there is no certificate in it"));
    };
    if let Some((_, reason)) = untimely(own) {
        return Err(failure(certificate, reason));
    }
    let signing = provider.key_provider.load_private_key(read_key(key, password)?);
    let signing =
        signing.map_err(|_| failure(key, format!("this key cannot be used: {SUPPORTED}")))?;
    // rustls compares them, too, but not for the first version of certificates.
    let expected = public_key(own).ok_or_else(|| failure(certificate, "it cannot be read"))?;
    if signing.public_key().is_some_and(|public| public.as_ref() != expected) {
        return Err(failure(key, "it is not the key of the certificate"));
    }
    Ok(Arc::new(CertifiedKey::new(chain, signing)))
}

/// Why a certificate is not for now, also in words.
fn untimely(certificate: &CertificateDer<'_>) -> Option<(CertificateError, String)> {
    let read = Certificate::from_der(certificate).ok()?;
    let error = check_validity(&read, UnixTime::now()).err()?;
    let (name, validity) = (&read.tbs_certificate.subject, read.tbs_certificate.validity);
    let when = match error {
        CertificateError::Expired => format!("expired at {}", validity.not_after),
        _ => format!("is not valid before {}", validity.not_before),
    };
    Some((error, format!("the certificate of '{name}' {when}")))
}

fn failure(path: &Path, reason: impl ToString) -> TlsError {
    TlsError::File { path: path.display().to_string(), reason: reason.to_string() }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let pem = fs::read(path).map_err(|error| failure(path, error))?;
    CertificateDer::pem_slice_iter(&pem)
        .collect::<Result<_, _>>()
        .map_err(|error| failure(path, error))
}

fn read_key(path: &Path, password: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    let pem = fs::read_to_string(path).map_err(|error| failure(path, error))?;
    if pem.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(failure(
            path,
            "it is encrypted in the old way of OpenSSL; `openssl pkcs8 -topk8` makes a file that can be read",
        ));
    }
    let Some(start) = pem.find("-----BEGIN ENCRYPTED PRIVATE KEY-----") else {
        return PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|error| failure(path, error));
    };
    const END: &str = "-----END ENCRYPTED PRIVATE KEY-----";
    let end = pem[start..].find(END).map_or(pem.len(), |at| start + at + END.len());
    let unreadable =
        |error: pkcs8::Error| failure(path, format!("it cannot be decrypted: {error}"));
    let (_, document) =
        SecretDocument::from_pem(&pem[start..end]).map_err(|error| failure(path, error))?;
    let key = EncryptedPrivateKeyInfo::try_from(document.as_bytes())
        .map_err(|error| failure(path, error))?
        .decrypt(password)
        .map_err(unreadable)?;
    Ok(PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into())
}

/// Whom we trust: `tls-ca-cert-file` and what lies in `tls-ca-cert-dir`.
pub(super) fn authorities(config: &Config) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let mut found = Vec::new();
    if !config.tls_ca_cert_file.is_empty() {
        let path = config.tls_ca_cert_file.path();
        found = certificates(&path)?;
        if found.is_empty() {
            return Err(failure(&path, "there is no certificate in it"));
        }
    }
    if !config.tls_ca_cert_dir.is_empty() {
        let path = config.tls_ca_cert_dir.path();
        let unreadable = |error: io::Error| failure(&path, error);
        for entry in fs::read_dir(&path).map_err(unreadable)? {
            let file = entry.map_err(unreadable)?.path();
            // Whatever else lies there is no business of ours.
            if file.is_file() {
                found.extend(certificates(&file).unwrap_or_default());
            }
        }
    }
    without_expired(found)
}

/// rustls never looks at the dates of an authority. Valkey refuses all for one that is not valid; but bundles of systems often have
/// such a one, so here one that is valid is enough.
fn without_expired(
    mut authorities: Vec<CertificateDer<'static>>,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let mut is_usable = authorities.is_empty();
    authorities.retain(|authority| {
        let Some((error, reason)) = untimely(authority) else {
            is_usable = true;
            return true;
        };
        tracing::warn!("Among the authorities, {reason}");
        error != CertificateError::Expired
    });
    if is_usable { Ok(authorities) } else { Err(TlsError::NoValidAuthority) }
}

/// What tells that files have changed: where and when each was written, and how long it is.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Fingerprint(Vec<Option<[i64; 4]>>);

impl Fingerprint {
    pub(super) fn of(config: &Config) -> Self {
        let look = |path: &Path| {
            let file = fs::metadata(path).ok()?;
            Some([file.ino() as i64, file.len() as i64, file.mtime(), file.mtime_nsec()])
        };
        let files = [
            config.tls_cert_file.path(),
            config.tls_key_file.path(),
            config.tls_client_cert_file.path(),
            config.tls_client_key_file.path(),
            config.tls_ca_cert_file.path(),
            config.tls_ca_cert_dir.path(),
        ];
        let mut found: Vec<_> = files.iter().map(|file| look(file)).collect();
        if !config.tls_ca_cert_dir.is_empty()
            && let Ok(entries) = fs::read_dir(config.tls_ca_cert_dir.path())
        {
            let mut inside: Vec<_> = entries.flatten().map(|entry| look(&entry.path())).collect();
            inside.sort_unstable();
            found.append(&mut inside);
        }
        Self(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pkcs8::PrivateKeyInfo;
    use pkcs8::pkcs5::pbes2::Parameters;
    use rcgen::KeyPair as Generated;

    #[test]
    fn a_key_with_a_password_is_read() {
        let der = Generated::generate().expect("a key").serialize_der();
        let parameters = Parameters::pbkdf2_sha256_aes256cbc(2048, b"saltsalt", &[7; 16]);
        let key = PrivateKeyInfo::try_from(der.as_slice()).expect("PKCS#8");
        let document = key.encrypt_with_params(parameters.expect("they are sound"), "1234");
        let pem =
            document.expect("it is encrypted").to_pem("ENCRYPTED PRIVATE KEY", Default::default());
        let path = std::env::temp_dir().join(format!("tsubame-{}.key", std::process::id()));
        fs::write(&path, format!("A remark\n{}\n", *pem.expect("text"))).expect("it is writable");
        let read = |password: &str| read_key(&path, password.as_bytes());
        let found = read("1234").map(|key| key.secret_der().to_vec());
        let refused = read("").err().map(|error| error.to_string());
        fs::remove_file(&path).expect("it was written");
        assert_eq!(found.expect("the password is right"), der);
        assert!(refused.is_some_and(|text| text.contains("it cannot be decrypted")));
    }
}
