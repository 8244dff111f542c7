#!/usr/bin/env bash
# rustls 0.23.49 with ring: clients offer secp384r1 first, whereas 0.23.46 offers X25519 first. A
# server picks the client's first group that it supports, and ring has no fast P-384 code. With
# unchanged code and configuration, a TLS 1.3 handshake takes several times the CPU time on both
# ends.
#
# A server with many short connections is affected when its clients upgrade, not when it upgrades
# itself. Workaround: set `kx_groups` in the `CryptoProvider`.
#
# Output on 2 CPUs: 0.23.46 negotiates X25519. 0.23.49 negotiates secp384r1, and its handshakes take
# eight times as long. 0.23.49 also deprecates the ring provider.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
mkdir src
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=localhost -outform DER -out cert.der -keyout key.pem 2>/dev/null
openssl pkcs8 -topk8 -nocrypt -in key.pem -outform DER -out key.der
cat >src/main.rs <<'RUST'
#![allow(deprecated)]

use std::sync::Arc;
use std::time::Instant;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, Error, ServerConfig, ServerConnection, SignatureScheme};

/// Accepts any certificate; verification is irrelevant to this measurement.
#[derive(Debug)]
struct Anybody;

impl ServerCertVerifier for Anybody {
    fn verify_server_cert(&self, _: &CertificateDer, _: &[CertificateDer], _: &ServerName, _: &[u8], _: UnixTime) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }
    fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer, _: &DigitallySignedStruct) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }
    fn verify_tls13_signature(&self, _: &[u8], _: &CertificateDer, _: &DigitallySignedStruct) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

fn main() {
    let provider = Arc::new(default_provider());
    let cert = CertificateDer::from(std::fs::read("cert.der").unwrap());
    let key = PrivateKeyDer::try_from(std::fs::read("key.der").unwrap()).unwrap();
    let server = ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions().unwrap();
    let server = Arc::new(server.with_no_client_auth().with_single_cert(vec![cert], key).unwrap());
    let client = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let mut client = client.dangerous().with_custom_certificate_verifier(Arc::new(Anybody)).with_no_client_auth();
    client.resumption = rustls::client::Resumption::disabled();
    let client = Arc::new(client);
    let (begin, mut group) = (Instant::now(), None);
    for _ in 0..300 {
        let mut caller = ClientConnection::new(client.clone(), "localhost".try_into().unwrap()).unwrap();
        let mut called = ServerConnection::new(server.clone()).unwrap();
        while caller.is_handshaking() || called.is_handshaking() {
            let mut bytes = Vec::new();
            while caller.wants_write() { caller.write_tls(&mut bytes).unwrap(); }
            let mut rest = &bytes[..];
            while !rest.is_empty() { called.read_tls(&mut rest).unwrap(); called.process_new_packets().unwrap(); }
            let mut bytes = Vec::new();
            while called.wants_write() { called.write_tls(&mut bytes).unwrap(); }
            let mut rest = &bytes[..];
            while !rest.is_empty() { caller.read_tls(&mut rest).unwrap(); caller.process_new_packets().unwrap(); }
        }
        group = caller.negotiated_key_exchange_group().map(|group| group.name());
    }
    println!("{:?} {}", group.unwrap(), begin.elapsed().as_micros() / 300);
}
RUST
told=()
for version in 0.23.46 0.23.49; do
  cat >Cargo.toml <<TOML
[package]
name = "handshakes"
version = "0.1.0"
edition = "2021"

[dependencies]
rustls = { version = "=$version", default-features = false, features = ["ring", "std", "tls12"] }
TOML
  rm -f Cargo.lock
  cargo build --release --quiet >&2
  read -r group micros < <(target/release/handshakes)
  echo "$version: $group, $micros us for both ends of a handshake"
  told+=("$group" "$micros")
done
if [[ ${told[0]} == X25519 && ${told[2]} == secp384r1 ]] && ((told[3] > 2 * told[1])); then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
