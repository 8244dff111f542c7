#!/usr/bin/env bash
# rustls 0.23.46: a self-signed certificate made with the defaults of `openssl req -x509` is
# rejected as a server or client certificate (CaUsedAsEndEntity), even if it is itself the trust
# anchor. OpenSSL accepts it for both purposes.
#
# This is intended behaviour of rustls-webpki: OpenSSL marks the certificate as a CA. However, a
# working setup breaks when a program moves from OpenSSL to rustls. Workaround: add
# `-addext basicConstraints=critical,CA:FALSE`, or write a custom verifier.
#
# Output: CaUsedAsEndEntity for both purposes, and Ok for both with CA:FALSE.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
mkdir src
cat >Cargo.toml <<'TOML'
[package]
name = "trust"
version = "0.1.0"
edition = "2021"

[dependencies]
rustls = { version = "=0.23.46", default-features = false, features = ["ring", "std"] }
rustls-webpki = { version = "=0.103.16", default-features = false }
TOML
cat >src/main.rs <<'RUST'
use std::sync::Arc;

use rustls::client::{danger::ServerCertVerifier, WebPkiServerVerifier};
use rustls::pki_types::{pem::PemObject, CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;

fn main() {
    let cert = CertificateDer::from_pem_file("cert.pem").unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(cert.clone()).unwrap();
    let (roots, now, name) = (Arc::new(roots), UnixTime::now(), "localhost".try_into().unwrap());
    let server = WebPkiServerVerifier::builder(roots.clone()).build().unwrap().verify_server_cert(&cert, &[], &name, &[], now);
    let client = WebPkiClientVerifier::builder(roots).build().unwrap().verify_client_cert(&cert, &[], now);
    println!("server {:?}, client {:?}", server.map(drop), client.map(drop));
}
RUST
cargo build --quiet --target-dir target >&2
certify() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -addext subjectAltName=DNS:localhost "$@" -out cert.pem -keyout key.pem 2>/dev/null
}
certify
for purpose in sslserver sslclient; do
  printf 'OpenSSL, %s: ' "$purpose"
  openssl verify -purpose "$purpose" -CAfile cert.pem cert.pem
done
usual=$(target/debug/trust)
certify -addext basicConstraints=critical,CA:FALSE
marked=$(target/debug/trust)
printf 'rustls: %s\nrustls, with CA:FALSE: %s\n' "$usual" "$marked"
if [[ $usual == *CaUsedAsEndEntity*CaUsedAsEndEntity* && $marked == "server Ok(()), client Ok(())" ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
