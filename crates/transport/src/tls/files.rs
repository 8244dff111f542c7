//! Loads certificates and private keys from PEM files.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use pkcs8::{EncryptedPrivateKeyInfo, SecretDocument, pkcs5};
use rustls::CertificateError;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use tsubame_config::Config;
use x509_cert::Certificate;
use x509_cert::der::Decode;

use super::certificate::{check_validity, public_key};
use super::{SUPPORTED_ALGORITHMS, TlsError};

/// Reads a certificate chain and its private key.
pub(super) fn read_certified_key(
    certificate: &Path,
    key: &Path,
    password: &[u8],
    provider: &CryptoProvider,
) -> Result<Arc<CertifiedKey>, TlsError> {
    let chain = read_certificates(certificate)?;
    let Some(leaf) = chain.first() else {
        return Err(file_error(certificate, "the file contains no certificate"));
    };
    if let Some((_, reason)) = validity_error(leaf) {
        return Err(file_error(certificate, reason));
    }
    let signing = provider.key_provider.load_private_key(read_key(key, password)?);
    let signing = signing
        .map_err(|_| file_error(key, format!("unsupported private key: {SUPPORTED_ALGORITHMS}")))?;
    // rustls checks this too, but not for X.509 v1 certificates.
    let expected = public_key(leaf)
        .ok_or_else(|| file_error(certificate, "the certificate cannot be parsed"))?;
    if signing.public_key().is_some_and(|public| public.as_ref() != expected) {
        return Err(file_error(key, "the private key does not match the certificate"));
    }
    Ok(Arc::new(CertifiedKey::new(chain, signing)))
}

/// Returns the error and a message if the certificate is expired or not yet valid.
fn validity_error(certificate: &CertificateDer<'_>) -> Option<(CertificateError, String)> {
    let parsed = Certificate::from_der(certificate).ok()?;
    let error = check_validity(&parsed, UnixTime::now()).err()?;
    let (name, validity) = (&parsed.tbs_certificate.subject, parsed.tbs_certificate.validity);
    let when = match error {
        CertificateError::Expired => format!("expired at {}", validity.not_after),
        _ => format!("is not valid before {}", validity.not_before),
    };
    Some((error, format!("the certificate of '{name}' {when}")))
}

fn file_error(path: &Path, reason: impl ToString) -> TlsError {
    TlsError::File { path: path.display().to_string(), reason: reason.to_string() }
}

/// Reads a PEM file without byte-order marks. A concatenation of files can have several.
fn read_pem(path: &Path) -> Result<String, TlsError> {
    let bytes = fs::read(path).map_err(|error| file_error(path, error))?;
    Ok(String::from_utf8_lossy(&bytes).replace('\u{feff}', ""))
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    CertificateDer::pem_slice_iter(read_pem(path)?.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|error| file_error(path, error))
}

fn read_key(path: &Path, password: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    let pem = read_pem(path)?;
    if pem.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(unsupported_encryption(path));
    }
    let Some(start) = pem.find("-----BEGIN ENCRYPTED PRIVATE KEY-----") else {
        return PrivateKeyDer::from_pem_slice(pem.as_bytes())
            .map_err(|error| file_error(path, error));
    };
    const END: &str = "-----END ENCRYPTED PRIVATE KEY-----";
    let end = pem[start..].find(END).map_or(pem.len(), |at| start + at + END.len());
    let (_, document) =
        SecretDocument::from_pem(&pem[start..end]).map_err(|error| file_error(path, error))?;
    let encrypted = EncryptedPrivateKeyInfo::try_from(document.as_bytes()).ok();
    let encrypted = encrypted.filter(|key| key.encryption_algorithm.pbes2().is_some());
    let key = encrypted.ok_or_else(|| unsupported_encryption(path))?.decrypt(password);
    let key = key.map_err(|error| match error {
        pkcs8::Error::EncryptedPrivateKey(pkcs5::Error::UnsupportedAlgorithm { .. }) => {
            unsupported_encryption(path)
        }
        _ => file_error(path, "failed to decrypt the private key: the passphrase is wrong"),
    })?;
    Ok(PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into())
}

fn unsupported_encryption(path: &Path) -> TlsError {
    let quoted = path.display().to_string().replace('\'', r"'\''");
    let reason = format!(
        "the encryption of the private key is not supported; convert the key with `openssl pkcs8 \
         -topk8 -v2 aes-256-cbc -in '{quoted}' -out '{quoted}.pk8'` (for DES, RC2 or RC4, OpenSSL \
         3 also needs -provider legacy -provider default)"
    );
    file_error(path, reason)
}

/// Reads the trusted CA certificates from `tls-ca-cert-file` and `tls-ca-cert-dir`.
pub(super) fn read_ca_certs(config: &Config) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let mut found = Vec::new();
    if !config.tls_ca_cert_file.is_empty() {
        let path = config.tls_ca_cert_file.path();
        found = read_certificates(&path)?;
        if found.is_empty() {
            return Err(file_error(&path, "the file contains no certificate"));
        }
    }
    if !config.tls_ca_cert_dir.is_empty() {
        let path = config.tls_ca_cert_dir.path();
        let unreadable = |error: io::Error| file_error(&path, error);
        for entry in fs::read_dir(&path).map_err(unreadable)? {
            let file = entry.map_err(unreadable)?.path();
            // Ignore files that are not certificates.
            if file.is_file() {
                found.extend(read_certificates(&file).unwrap_or_default());
            }
        }
    }
    without_expired(found)
}

/// Removes expired CA certificates, which can never become valid again. Fails only if none is
/// valid. Valkey fails if any is invalid, but system bundles often contain an expired one.
fn without_expired(
    mut ca_certs: Vec<CertificateDer<'static>>,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let mut is_usable = ca_certs.is_empty();
    ca_certs.retain(|ca_cert| {
        let Some((error, reason)) = validity_error(ca_cert) else {
            is_usable = true;
            return true;
        };
        tracing::warn!("Invalid CA certificate: {reason}");
        error != CertificateError::Expired
    });
    if is_usable { Ok(ca_certs) } else { Err(TlsError::NoValidCa) }
}

/// The inode, size and modification time of each TLS file, for detecting changes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Fingerprint(Vec<Option<[i64; 4]>>);

impl Fingerprint {
    pub(super) fn from_config(config: &Config) -> Self {
        let stat = |path: &Path| {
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
        let mut found: Vec<_> = files.iter().map(|file| stat(file)).collect();
        if !config.tls_ca_cert_dir.is_empty()
            && let Ok(entries) = fs::read_dir(config.tls_ca_cert_dir.path())
        {
            let mut inside: Vec<_> = entries.flatten().map(|entry| stat(&entry.path())).collect();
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
    fn reads_an_encrypted_key() {
        let der = Generated::generate().expect("a key").serialize_der();
        let parameters = Parameters::pbkdf2_sha256_aes256cbc(2048, b"saltsalt", &[7; 16]);
        let key = PrivateKeyInfo::try_from(der.as_slice()).expect("PKCS#8");
        let document = key.encrypt_with_params(parameters.expect("valid parameters"), "1234");
        let pem =
            document.expect("encrypt the key").to_pem("ENCRYPTED PRIVATE KEY", Default::default());
        let path = std::env::temp_dir().join(format!("tsubame-{}.key", std::process::id()));
        fs::write(&path, format!("A remark\n{}\n", *pem.expect("text"))).expect("write the file");
        let read = |password: &str| read_key(&path, password.as_bytes());
        let found = read("1234").map(|key| key.secret_der().to_vec());
        let error_text = read("").err().map(|error| error.to_string());
        fs::remove_file(&path).expect("remove the file");
        assert_eq!(found.expect("correct password"), der);
        assert!(error_text.is_some_and(|text| text.contains("failed to decrypt the private key")));
    }
}
