//! TLS tests for clients, replication and the cluster bus. Each test generates its own
//! certificates.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType,
    SigningKey,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::admin::http;
use crate::cluster::nodes::{node_text, wait_for_cluster};
use crate::memory::many_workers::{MANY_WORKERS, assert_workers_are_small};
use crate::replication::links::{assert_same_data, fill, info, wait_for as wait_for_replica};
use crate::support::{Client, Reply, Server, TEST_TIMEOUT, encode, free_port, program, wait_until};

/// A certificate authority, with a temporary directory for the certificates that it issues.
struct TestCa {
    dir: PathBuf,
    authority: CertifiedIssuer<'static, KeyPair>,
}

impl Drop for TestCa {
    fn drop(&mut self) {
        // Errors are ignored, because the directory is temporary.
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

impl TestCa {
    fn new() -> Self {
        static NEXT_ID: AtomicU32 = AtomicU32::new(0);
        let number = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let name = format!("tsubame-tls-{}-{number}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&dir).expect("the temporary directory is writable");
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let authority = CertifiedIssuer::self_signed(params, key).expect("a certificate");
        let ca = Self { dir, authority };
        ca.write("ca.crt", &ca.authority.pem());
        ca.issue("server", "server");
        ca.issue("client", "alice");
        ca
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.dir.join(name), text).expect("the directory exists");
    }

    fn path(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    /// Issues a certificate for `common_name` and writes `file.crt` and `file.key`.
    fn issue(&self, file: &str, common_name: &str) {
        self.issue_with(file, common_name, |issued| issued.pem());
    }

    fn issue_with(
        &self,
        file: &str,
        common_name: &str,
        pem: impl FnOnce(&rcgen::Certificate) -> String,
    ) {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, common_name);
        let uri = format!("urn:of:{common_name}").replace('\0', "");
        params.subject_alt_names = vec![SanType::URI(uri.try_into().expect("ASCII"))];
        let key = KeyPair::generate().expect("a key");
        let issued = params.signed_by(&key, &self.authority).expect("a certificate");
        self.write(&format!("{file}.key"), &key.serialize_pem());
        self.write(&format!("{file}.crt"), &pem(&issued));
    }

    /// Like `issue`, but creates an X.509 v1 certificate.
    fn issue_v1(&self, file: &str, common_name: &str, authority: &KeyPair) {
        self.issue_with(file, common_name, |issued| {
            let der = to_x509_v1(issued, authority);
            let lines = x509_cert::der::pem::encode_string("CERTIFICATE", Default::default(), &der);
            lines.expect("PEM can encode any bytes")
        });
    }

    /// Writes a self-signed `file.crt` and `file.key`, like `openssl req -x509`. `from` and `until`
    /// are years.
    fn self_sign(&self, file: &str, from: i32, until: i32) {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = rcgen::date_time_ymd(from, 1, 1);
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        let key = KeyPair::generate().expect("a key");
        self.write(&format!("{file}.key"), &key.serialize_pem());
        self.write(&format!("{file}.crt"), &params.self_signed(&key).expect("a certificate").pem());
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.join(name)).expect("the file exists")
    }

    /// Returns `true` if the server accepts a client that presents the certificate in `file`.
    fn accepts_client(&self, port: u16, file: &str) -> bool {
        self.connect(port, Some(file)).is_ok_and(|mut client| {
            client.send(&["PING"]).is_ok() && client.read().is_ok_and(|r| r.to_string() == "+PONG")
        })
    }

    /// Returns a free TLS port and the server options that enable TLS on it.
    fn options(&self) -> (u16, Vec<String>) {
        let port = free_port();
        let options = [
            ("--tls-port", port.to_string()),
            ("--tls-cert-file", self.path("server.crt")),
            ("--tls-key-file", self.path("server.key")),
            ("--tls-ca-cert-file", self.path("ca.crt")),
        ];
        let options = options.into_iter().flat_map(|(name, value)| [name.to_owned(), value]);
        (port, options.collect())
    }

    fn start(&self, extra: &[&str]) -> TlsServer {
        let (port, options) = self.options();
        let options: Vec<&str> =
            options.iter().map(String::as_str).chain(extra.iter().copied()).collect();
        TlsServer { server: Server::start(&options), port }
    }

    /// Returns the output of a server that must refuse to start with these options.
    fn startup_error(&self, extra: &[&str]) -> String {
        let (_, options) = self.options();
        let options = options.iter().map(String::as_str).chain(extra.iter().copied());
        Server::startup_error(&options.collect::<Vec<_>>())
    }

    /// Connects a client that presents the certificate in `file`, if any.
    fn connect(&self, port: u16, file: Option<&str>) -> io::Result<Client> {
        let config = self.client_config(file);
        Client::connect_with_layer(port, |socket| {
            let name = ServerName::IpAddress(std::net::Ipv4Addr::LOCALHOST.into());
            let conn = ClientConnection::new(config, name).map_err(io::Error::other)?;
            let mut stream = StreamOwned::new(conn, socket);
            stream.flush()?;
            Ok(Box::new(stream))
        })
    }

    fn client_config(&self, file: Option<&str>) -> Arc<ClientConfig> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut roots = RootCertStore::empty();
        roots.add(self.authority.der().clone()).expect("a valid CA certificate");
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(no_verify::NoVerifier(provider.clone())));
        let config = match file {
            None => builder.with_no_client_auth(),
            Some(file) => {
                let chain = CertificateDer::from_pem_file(self.path(&format!("{file}.crt")));
                let key = PrivateKeyDer::from_pem_file(self.path(&format!("{file}.key")));
                let chain = vec![chain.expect("the file exists")];
                let key = provider.key_provider.load_private_key(key.expect("the file exists"));
                let pair = CertifiedKey::new(chain, key.expect("a valid private key"));
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
            }
        };
        Arc::new(config)
    }
}

/// A server with a TLS port in addition to its plaintext port.
struct TlsServer {
    server: Server,
    port: u16,
}

/// Returns `issued` as an X.509 v1 certificate, without extensions. OpenSSL creates these unless
/// extensions are requested.
fn to_x509_v1(issued: &rcgen::Certificate, authority: &KeyPair) -> Vec<u8> {
    use x509_cert::der::asn1::BitString;
    use x509_cert::der::{Decode, Encode};
    let mut certificate =
        x509_cert::Certificate::from_der(issued.der()).expect("a valid certificate");
    certificate.tbs_certificate.version = x509_cert::Version::V1;
    certificate.tbs_certificate.extensions = None;
    let body = certificate.tbs_certificate.to_der().expect("failed to encode the certificate");
    let signature = authority.sign(&body).expect("failed to sign the certificate");
    certificate.signature = BitString::from_bytes(&signature).expect("a valid bit string");
    certificate.to_der().expect("failed to encode the certificate")
}

#[test]
fn record_buffers_of_many_workers_are_small() {
    let ca = TestCa::new();
    let tls = ca.start(&MANY_WORKERS);
    assert_workers_are_small(|| ca.connect(tls.port, Some("client")).expect("a handshake"));
}

/// The test clients do not verify the server certificate.
mod no_verify {
    use std::sync::Arc;

    use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
    use rustls::crypto::CryptoProvider;
    use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
    use rustls::{DigitallySignedStruct, Error, SignatureScheme};

    #[derive(Debug)]
    pub(super) struct NoVerifier(pub(super) Arc<CryptoProvider>);

    impl ServerCertVerifier for NoVerifier {
        fn verify_server_cert(
            &self,
            _: &CertificateDer<'_>,
            _: &[CertificateDer<'_>],
            _: &ServerName<'_>,
            _: &[u8],
            _: UnixTime,
        ) -> Result<ServerCertVerified, Error> {
            Ok(ServerCertVerified::assertion())
        }

        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Ok(HandshakeSignatureValid::assertion())
        }

        fn verify_tls13_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Ok(HandshakeSignatureValid::assertion())
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.0.signature_verification_algorithms.supported_schemes()
        }
    }
}

fn call(client: &mut Client, line: &str) -> String {
    client.call(&line.split(' ').collect::<Vec<_>>()).to_string()
}

#[test]
fn requests_and_replies_of_any_length_work() {
    let ca = TestCa::new();
    let TlsServer { server, port } = ca.start(&["--threads", "2"]);
    let mut client = ca.connect(port, Some("client")).expect("the handshake succeeds");
    assert_eq!(call(&mut client, "PING"), "+PONG");
    assert_eq!(call(&mut client, "ACL WHOAMI"), "\"default\"");
    // The memory of the TLS session counts towards the client's.
    let info = call(&mut client, "CLIENT INFO");
    let memory = info.split(" tot-mem=").nth(1).and_then(|rest| rest.split(' ').next());
    assert!(memory.and_then(|bytes| bytes.parse::<u32>().ok()).is_some_and(|n| n > 5000), "{info}");

    // Lengths around the TLS record size, the read and encryption chunk sizes, and the threshold
    // for zero-copy strings.
    for len in [0, 1, 16_383, 16_384, 16_385, 40_000, 65_536, 300_000, 2_000_000] {
        let value: Vec<u8> = (0..len).map(|n: usize| (n * 31 % 251) as u8).collect();
        assert_eq!(client.call(&[b"SET", &b"long"[..], &value]), Reply::Simple(b"OK".to_vec()));
        assert_eq!(client.call(&["GET", "long"]), Reply::Bulk(value.clone()), "{len}");
        assert_eq!(server.client().call(&["GET", "long"]), Reply::Bulk(value));
    }

    let mut pipeline = Vec::new();
    let count = 5_000;
    (0..count).for_each(|_| encode(&mut pipeline, &["INCR", "n"]));
    let mut reader = ca.connect(port, Some("client")).expect("another connection");
    reader.send_raw(&pipeline).expect("the server accepts the request");
    (1..=count).for_each(|n| assert_eq!(reader.read().expect("a reply"), Reply::Int(n)));
}

/// The replies exceed the socket buffers, and the client reads none until it has sent all requests.
#[test]
fn slow_reader_gets_all_replies_in_order() {
    let ca = TestCa::new();
    let TlsServer { server, port } = ca.start(&[]);
    let value = "x".repeat(70_000);
    server.client().call(&["SET", "a", &value]);
    let mut client = ca.connect(port, Some("client")).expect("the handshake succeeds");
    let count = 300;
    for n in 0..count {
        client.send(&["GET", "a"]).expect("the server accepts the request");
        client.send(&["ECHO", &n.to_string()]).expect("the server accepts the request");
    }
    let mut other = server.client();
    wait_until("replies are queued", || {
        let Reply::Bulk(list) = other.call(&["CLIENT", "LIST"]) else {
            panic!("expected a bulk string")
        };
        let list = String::from_utf8_lossy(&list).into_owned();
        let pending =
            list.lines().filter_map(|line| line.split(" omem=").nth(1)?.split(' ').next());
        pending.filter_map(|bytes| bytes.parse::<usize>().ok()).any(|bytes| bytes > 1_000_000)
    });
    for n in 0..count {
        assert_eq!(client.read().expect("a reply"), Reply::Bulk(value.clone().into_bytes()));
        assert_eq!(client.read().expect("a reply"), Reply::Bulk(n.to_string().into_bytes()));
    }
}

#[test]
fn pushes_wakeups_and_client_kill_reach_tls_clients() {
    let ca = TestCa::new();
    let TlsServer { server, port } = ca.start(&["--threads", "2"]);
    let connect = || ca.connect(port, Some("client")).expect("the handshake succeeds");
    let (mut subscriber, mut waiter, mut monitor) = (connect(), connect(), connect());
    call(&mut subscriber, "SUBSCRIBE c");
    assert_eq!(call(&mut monitor, "MONITOR"), "+OK");
    let id = call(&mut waiter, "CLIENT ID").replace(':', "");
    waiter.send(&["BLPOP", "list", "0"]).expect("the server accepts the request");
    let mut plain = server.client();
    wait_until("the client blocks", || info(&mut plain, "blocked_clients") == "1");
    assert_eq!(call(&mut plain, "PUBLISH c hello"), ":1");
    assert_eq!(subscriber.read().expect("a message").to_string(), r#"["message", "c", "hello"]"#);
    call(&mut plain, "RPUSH list v");
    assert_eq!(waiter.read().expect("a reply").to_string(), r#"["list", "v"]"#);
    let mut output = std::iter::from_fn(|| monitor.read().ok());
    assert!(output.any(|line| line.to_string().contains("RPUSH")));
    assert_eq!(call(&mut plain, &format!("CLIENT KILL ID {id}")), ":1");
    // The server sends `close_notify` before it closes the connection.
    let error = waiter.read().expect_err("the connection is closed");
    assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    assert!(!error.to_string().contains("close_notify"), "{error}");
}

#[test]
fn tls_auth_clients_controls_client_certificates() {
    let ca = TestCa::new();
    let other_ca = TestCa::new();
    let TlsServer { server, port } = ca.start(&[]);
    let can_ping = |ca: &TestCa, file| {
        ca.connect(port, file).is_ok_and(|mut client| {
            client.send(&["PING"]).is_ok() && client.read().is_ok_and(|r| r.to_string() == "+PONG")
        })
    };
    let mut admin = server.client();
    for (setting, without, foreign) in
        [("yes", false, false), ("optional", true, false), ("no", true, true)]
    {
        assert_eq!(call(&mut admin, &format!("CONFIG SET tls-auth-clients {setting}")), "+OK");
        assert!(can_ping(&ca, Some("client")), "{setting}");
        assert_eq!(can_ping(&ca, None), without, "{setting}");
        assert_eq!(can_ping(&other_ca, Some("client")), foreign, "{setting}");
    }
}

/// The script that the Redis and Valkey TLS guides start with creates such server certificates.
#[test]
fn x509_v1_certificates_are_accepted() {
    let (ca, other_ca) = (TestCa::new(), TestCa::new());
    ca.issue_v1("server", "server", ca.authority.key());
    ca.issue_v1("client", "alice", ca.authority.key());
    ca.issue_v1("forged", "alice", other_ca.authority.key());
    for protocols in ["TLSv1.3", "TLSv1.2"] {
        let options = [&["--tls-protocols", protocols], REPLICATION].concat();
        let (primary, replica) = (ca.start(&options), ca.start(&options));
        assert!(ca.accepts_client(primary.port, "client"), "{protocols}");
        assert!(!ca.accepts_client(primary.port, "forged"), "{protocols}");
        let mut client = replica.server.client();
        call(&mut client, &format!("REPLICAOF 127.0.0.1 {}", primary.port));
        wait_for_replica(&replica.server, &primary.server);
    }
}

#[test]
fn client_certificate_selects_the_acl_user() {
    let ca = TestCa::new();
    ca.issue("nul", "alice\0by");
    ca.issue("eve", "eve");
    let TlsServer { server, port } = ca.start(&["--tls-auth-clients-user", "CN"]);
    let mut admin = server.client();
    call(&mut admin, "ACL SETUSER alice on allkeys +@all");
    call(&mut admin, "ACL SETUSER eve off allkeys +@all");
    call(&mut admin, "ACL SETUSER urn:of:alice on allkeys +@all");
    let name = |file| {
        let mut client = ca.connect(port, Some(file)).expect("the handshake succeeds");
        call(&mut client, "ACL WHOAMI")
    };
    assert_eq!(name("client"), "\"alice\"");
    for (file, user) in [("nul", r"alice\\x00by"), ("eve", "eve")] {
        assert_eq!(name(file), "\"default\"");
        let log = call(&mut admin, "ACL LOG 1");
        let output = format!(
            r#""reason", "tls-cert", "context", "toplevel", "object", "", "username", "{user}""#
        );
        assert!(log.contains(&output.replace(r"\\", r"\")), "{log}");
    }
    assert_eq!(info(&mut admin, "acl_access_denied_tls_cert"), "2");
    call(&mut admin, "CONFIG SET tls-auth-clients-user URI");
    assert_eq!(name("client"), "\"urn:of:alice\"");

    // A client whose certificate matches no enabled user must authenticate as usual.
    call(&mut admin, "CONFIG SET requirepass pw tls-auth-clients-user CN");
    assert_eq!(name("client"), "\"alice\"");
    assert!(name("eve").starts_with("-NOAUTH"));
}

#[test]
fn certificates_reload_on_config_set_and_on_file_change() {
    let ca = TestCa::new();
    let TlsServer { server, port } = ca.start(&[]);
    let mut admin = server.client();
    let mut old = ca.connect(port, Some("client")).expect("the handshake succeeds");
    let serial = |admin: &mut Client| info(admin, "tls_server_cert_serial");
    let first = serial(&mut admin);
    assert!(
        info(&mut admin, "tls_ca_cert_expires_in_seconds").parse::<i64>().expect("a number") > 0
    );
    assert_eq!(info(&mut admin, "tls_client_cert_serial"), "none");

    ca.issue("server", "server");
    let (certificate, key) = (ca.path("server.crt"), ca.path("server.key"));
    // The file names are the same, but the contents are new.
    let set = format!("CONFIG SET tls-cert-file {certificate} tls-key-file {key}");
    assert_eq!(call(&mut admin, &set), "+OK");
    let second = serial(&mut admin);
    assert_ne!(first, second);

    // An invalid configuration changes nothing.
    let set = format!("CONFIG SET tls-cert-file {}", ca.path("client.crt"));
    assert!(
        call(&mut admin, &set).contains("Unable to update TLS configuration. Check server logs.")
    );
    assert_eq!(serial(&mut admin), second);
    assert!(call(&mut admin, "CONFIG GET tls-cert-file").contains("server.crt"));

    assert_eq!(call(&mut admin, "CONFIG SET tls-auto-reload-interval 1"), "+OK");
    ca.issue("server", "server");
    wait_until("the certificates are reloaded", || serial(&mut admin) != second);
    assert_eq!(call(&mut old, "PING"), "+PONG");
    let mut new = ca.connect(port, Some("client")).expect("the handshake succeeds");
    assert_eq!(call(&mut new, "PING"), "+PONG");
}

#[test]
fn plaintext_port_can_be_closed_and_reopened() {
    let ca = TestCa::new();
    let TlsServer { server, port } = ca.start(&[]);
    let mut client = ca.connect(port, Some("client")).expect("the handshake succeeds");
    assert_eq!(call(&mut client, "CONFIG SET port 0"), "+OK");
    assert!(Client::connect(server.port).is_err());
    assert_eq!(info(&mut client, "tcp_port"), port.to_string());
    assert!(info(&mut client, "listener0").starts_with("name=tls,bind=127.0.0.1,port="));
    let set = format!("CONFIG SET tls-port 0 port {port}");
    assert_eq!(call(&mut client, &set), "+OK");
    let mut plain = Client::connect(port).expect("the port now accepts plaintext");
    assert_eq!(call(&mut plain, "PING"), "+PONG");
    assert_eq!(info(&mut plain, "tls_server_cert_serial"), "none");
}

#[test]
fn unsupported_settings_warn_or_prevent_startup() {
    let ca = TestCa::new();
    let assert_startup_error = |extra: &[&str], reason: &str| {
        let output = ca.startup_error(extra);
        assert!(output.contains(reason), "{extra:?}: {output}");
    };
    assert_startup_error(&["--tls-protocols", "TLSv1.1"], "leave no usable cipher suite");
    assert_startup_error(
        &["--tls-protocols", "TLSv1.2", "--tls-ciphers", "AES128-SHA"],
        "leave no usable cipher suite",
    );
    assert_startup_error(&["--tls-protocols", "SSLv3"], "Invalid tls-protocols specified.");
    assert_startup_error(
        &["--tls-key-file", "/nonexistent"],
        "/nonexistent: No such file or directory",
    );
    assert_startup_error(
        &["--tls-key-file", &ca.path("client.key")],
        "client.key: the private key does not match the certificate",
    );
    assert_startup_error(&["--tls-ca-cert-file", ""], "Either tls-ca-cert-file or tls-ca-cert-dir");

    let partly_supported =
        ["--tls-protocols", "TLSv1.1 TLSv1.2", "--tls-ciphers", "AES128-SHA:ECDHE+AESGCM"];
    let TlsServer { server, port } =
        ca.start(&[&partly_supported[..], &["--tls-dh-params-file", "x"]].concat());
    let log = server.log();
    for output in [
        "unsupported protocols in tls-protocols: TLSv1.1",
        "Ignoring unsupported entries in tls-ciphers: AES128-SHA",
        "'tls-dh-params-file' has no effect",
    ] {
        assert!(log.contains(output), "{output}: {log}");
    }
    let mut client = ca.connect(port, Some("client")).expect("TLS 1.2 is still enabled");
    assert_eq!(call(&mut client, "PING"), "+PONG");
}

/// None of these connections is served, crashes the server or is leaked.
#[test]
fn invalid_handshake_closes_the_connection() {
    let ca = TestCa::new();
    let TlsServer { server, port } = ca.start(&[]);
    let hello = {
        let name = ServerName::IpAddress(std::net::Ipv4Addr::LOCALHOST.into());
        let config = ca.client_config(Some("client"));
        let mut conn = ClientConnection::new(config, name).expect("a connection");
        let mut bytes = Vec::new();
        conn.write_tls(&mut bytes).expect("writing to a vector cannot fail");
        bytes
    };
    let garbage: Vec<u8> =
        (0..100_000u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let mut altered = hello.clone();
    altered[20..].iter_mut().for_each(|byte| *byte ^= 0x55);
    // A handshake message with a large declared length, sent in records of one byte each.
    let mut endless = vec![22, 3, 1, 0, 4, 1, 0, 0xff, 0xff];
    (0..70_000).for_each(|_| endless.extend([22, 3, 1, 0, 1, 0]));
    let inputs: [&[u8]; 6] =
        [b"PING\r\n", b"*1\r\n$4\r\nPING\r\n", &garbage, &altered, &endless, &[0; 9]];
    for bytes in inputs {
        let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("the port is open");
        socket.set_read_timeout(Some(TEST_TIMEOUT)).expect("the timeout is not zero");
        // The server may close the connection before everything is sent.
        let _ = socket.write_all(bytes);
        let mut response = Vec::new();
        match socket.read_to_end(&mut response) {
            Ok(_) => {}
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::ConnectionReset, "{error}"),
        }
        assert!(!response.windows(4).any(|part| part == b"PONG"));
    }
    // Clients that disconnect in the middle of the handshake are cleaned up.
    let partial: Vec<TcpStream> = (1..hello.len())
        .step_by(17)
        .map(|len| {
            let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("the port is open");
            socket.write_all(&hello[..len]).expect("the server accepts the bytes");
            socket
        })
        .collect();
    let mut admin = server.client();
    let connected = partial.len() + 1;
    wait_until("all clients are connected", || {
        info(&mut admin, "connected_clients") == connected.to_string()
    });
    drop(partial);
    wait_until("all clients are disconnected", || info(&mut admin, "connected_clients") == "1");
}

const REPLICATION: &[&str] = &[
    "--tls-replication",
    "yes",
    "--enable-debug-command",
    "yes",
    "--repl-diskless-sync-delay",
    "0",
];

#[test]
#[ignore = "slow"]
fn replication_works_over_tls() {
    let ca = TestCa::new();
    let (primary, replica) = (ca.start(REPLICATION), ca.start(REPLICATION));
    fill(&primary.server, 0);
    let long = "y".repeat(1_000_000);
    primary.server.client().call(&["SET", "long", &long]);
    let mut client = replica.server.client();
    assert_eq!(call(&mut client, &format!("REPLICAOF 127.0.0.1 {}", primary.port)), "+OK");
    wait_for_replica(&replica.server, &primary.server);
    assert_same_data(&replica.server, &primary.server);
    // The replica announces its TLS port.
    let output = info(&mut primary.server.client(), "slave0");
    assert!(output.contains(&format!("port={},", replica.port)), "{output}");

    fill(&primary.server, 200);
    primary.server.client().call(&["SET", "longer", &long.repeat(2)]);
    wait_for_replica(&replica.server, &primary.server);
    assert_same_data(&replica.server, &primary.server);

    // A broken link resumes with a partial resync.
    assert_eq!(call(&mut primary.server.client(), "CLIENT KILL TYPE replica"), ":1");
    fill(&primary.server, 400);
    wait_for_replica(&replica.server, &primary.server);
    assert_same_data(&replica.server, &primary.server);
    assert_eq!(info(&mut primary.server.client(), "sync_partial_ok"), "1");

    // Without TLS, the replica must use the plaintext port.
    assert_eq!(call(&mut client, "CONFIG SET tls-replication no"), "+OK");
    assert_eq!(call(&mut client, &format!("REPLICAOF 127.0.0.1 {}", primary.server.port)), "+OK");
    wait_for_replica(&replica.server, &primary.server);
}

#[test]
fn cluster_works_over_tls() {
    let ca = TestCa::new();
    let options =
        ["--cluster-enabled", "yes", "--tls-cluster", "yes", "--cluster-node-timeout", "15000"];
    let options = [&options[..], REPLICATION].concat();
    let nodes: Vec<TlsServer> = (0..3).map(|_| ca.start(&options)).collect();
    let clients: Vec<Client> = nodes.iter().map(|node| node.server.client()).collect();
    let [mut a, mut b, mut c] =
        clients.try_into().unwrap_or_else(|_| panic!("expected three clients"));
    for node in &nodes[1..] {
        assert_eq!(call(&mut a, &format!("CLUSTER MEET 127.0.0.1 {}", node.port)), "+OK");
    }
    let servers: Vec<&Server> = nodes.iter().map(|node| &node.server).collect();
    let all_report =
        |line: &str| servers.iter().all(|node| node_text(node, "CLUSTER INFO").contains(line));
    wait_for_cluster("all nodes know each other", &servers, || {
        all_report("cluster_known_nodes:3\r\n")
    });
    assert_eq!(call(&mut a, "CLUSTER ADDSLOTSRANGE 0 8191"), "+OK");
    assert_eq!(call(&mut b, "CLUSTER ADDSLOTSRANGE 8192 16383"), "+OK");
    wait_for_cluster("the cluster is up", &servers, || all_report("cluster_state:ok\r\n"));
    let id = call(&mut a, "CLUSTER MYID").replace('"', "");
    assert_eq!(call(&mut c, &format!("CLUSTER REPLICATE {id}")), "+OK");
    wait_until("the replica is in sync", || info(&mut c, "master_link_status") == "up");
    assert_eq!(info(&mut c, "master_port"), nodes[0].port.to_string());

    // Each client is redirected to a port of the kind that it uses. `foo` is in slot 12182, `bar`
    // in 5061.
    let mut tls_client = ca.connect(nodes[0].port, Some("client")).expect("the handshake succeeds");
    assert_eq!(
        call(&mut tls_client, "GET foo"),
        format!("-MOVED 12182 127.0.0.1:{}", nodes[1].port)
    );
    assert_eq!(call(&mut a, "GET foo"), format!("-MOVED 12182 127.0.0.1:{}", nodes[1].server.port));
    for (client, port) in [(&mut tls_client, nodes[1].port), (&mut a, nodes[1].server.port)] {
        assert!(call(client, "CLUSTER SLOTS").contains(&format!("\"127.0.0.1\", :{port}")));
    }
    let shards = call(&mut a, "CLUSTER SHARDS");
    assert!(shards.contains(&format!("\"tls-port\", :{}", nodes[1].port)), "{shards}");

    // Key and slot migration also use TLS.
    assert_eq!(call(&mut a, "SET bar 1"), "+OK");
    let target = call(&mut b, "CLUSTER MYID").replace('"', "");
    assert_eq!(call(&mut a, &format!("CLUSTER SETSLOT 5061 MIGRATING {target}")), "+OK");
    assert_eq!(call(&mut b, &format!("CLUSTER SETSLOT 5061 IMPORTING {id}")), "+OK");
    let migrate = format!("MIGRATE 127.0.0.1 {} bar 0 60000", nodes[1].port);
    assert_eq!(call(&mut a, &migrate), "+OK");
    assert_eq!(call(&mut b, "CLUSTER COUNTKEYSINSLOT 5061"), ":1");
    call(&mut a, &format!("CLUSTER SETSLOT 5061 NODE {target}"));
    call(&mut b, &format!("CLUSTER SETSLOT 5061 NODE {target}"));
    let migrate_back = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 5061 5061 NODE {id}");
    assert_eq!(call(&mut b, &migrate_back), "+OK");
    wait_until("the slot is back", || call(&mut a, "GET bar") == "\"1\"");
}

/// The standard tools work without modification.
#[test]
#[ignore = "needs redis-cli and redis-benchmark"]
fn redis_cli_and_redis_benchmark_work_over_tls() {
    let ca = TestCa::new();
    let TlsServer { server: _server, port } = ca.start(&["--tls-auth-clients", "no"]);
    let run = |tool: &str, extra: &[&str]| {
        let (port, authority) = (port.to_string(), ca.path("ca.crt"));
        let tls = ["-p", &port, "--tls", "--cacert", &authority, "--insecure"];
        let output = std::process::Command::new(program(tool)).args(tls).args(extra).output();
        output.expect("failed to run the tool")
    };
    let output = run("redis-cli", &["SET", "a", "b"]);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "OK\n", "{output:?}");
    let output = run("redis-benchmark", &["-q", "-n", "2000", "-P", "16", "-t", "set,get"]);
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains("GET: "),
        "{output:?}"
    );
}

#[test]
fn one_self_signed_certificate_can_be_shared_by_all_nodes() {
    let ca = TestCa::new();
    ca.self_sign("server", 2000, 3000);
    ca.write("ca.crt", &ca.read("server.crt"));
    ca.self_sign("namesake", 2000, 3000);
    ca.write("thief.crt", &ca.read("server.crt"));
    ca.write("thief.key", &ca.read("namesake.key"));
    for protocols in ["TLSv1.3", "TLSv1.2"] {
        let cluster = ["--cluster-enabled", "yes", "--tls-cluster", "yes"];
        let options = [&["--tls-protocols", protocols], REPLICATION, &cluster].concat();
        let (primary, replica) = (ca.start(&options), ca.start(&options));
        let served =
            ["server", "namesake", "thief"].map(|file| ca.accepts_client(primary.port, file));
        assert_eq!(served, [true, false, false], "{protocols}");
        let client = &mut replica.server.client();
        call(client, &format!("CLUSTER MEET 127.0.0.1 {}", primary.port));
        let replicate = format!("CLUSTER REPLICATE {}", node_text(&primary.server, "CLUSTER MYID"));
        wait_until("the nodes have met", || call(client, &replicate) == "+OK");
        wait_until("the replica is in sync", || info(client, "master_link_status") == "up");
    }
}

#[test]
fn certificate_outside_its_validity_period_is_rejected() {
    let ca = TestCa::new();
    let TlsServer { server, .. } = ca.start(&["--tls-auto-reload-interval", "1"]);
    let admin = &mut server.client();
    let serial = info(admin, "tls_server_cert_serial");
    let (certificate, key) = (ca.path("bad.crt"), ca.path("bad.key"));
    for (year, reason) in [(2000, "expired at 2001-01-01"), (3000, "not valid before 3000-01-01")] {
        ca.self_sign("bad", year, year + 1);
        for options in [
            &["--tls-cert-file", &certificate, "--tls-key-file", &key][..],
            &["--tls-client-cert-file", &certificate, "--tls-client-key-file", &key],
            &["--tls-ca-cert-file", &certificate],
        ] {
            let args = ["CONFIG", "SET"].iter().chain(options);
            let args: Vec<_> = args.map(|arg| arg.trim_start_matches("--")).collect();
            assert!(admin.call(&args).to_string().contains("Unable to update"), "{options:?}");
            let output = ca.startup_error(options);
            assert!(output.contains(reason), "{output}");
        }
    }
    ca.self_sign("server", 2000, 2002);
    wait_until("the certificates are reloaded", || server.log().contains("expired at 2002-01-01"));
    assert_eq!(info(admin, "tls_server_cert_serial"), serial);
}

#[test]
fn expired_ca_in_a_bundle_is_logged_and_not_trusted() {
    let (ca, old) = (TestCa::new(), TestCa::new());
    let mut params = CertificateParams::default();
    params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let expired = params.self_signed(old.authority.key()).expect("a certificate");
    ca.write("ca.crt", &(ca.read("ca.crt") + &expired.pem()));
    let TlsServer { server, port } = ca.start(&[]);
    assert!(ca.accepts_client(port, "client") && !old.accepts_client(port, "client"));
    assert!(server.log().contains("expired at 2001-01-01"));
}

#[test]
fn ca_that_is_not_yet_valid_is_not_trusted() {
    let (ca, next) = (TestCa::new(), TestCa::new());
    let bundle = ca.read("ca.crt");
    for (year, is_trusted) in [(2001, true), (3001, false)] {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = rcgen::date_time_ymd(year, 1, 1);
        let next_cert = params.self_signed(next.authority.key()).expect("a certificate");
        ca.write("ca.crt", &(bundle.clone() + &next_cert.pem()));
        let TlsServer { server: _server, port } = ca.start(&[]);
        ca.write("next.crt", &next.read("client.crt"));
        ca.write("next.key", &next.read("client.key"));
        assert!(ca.accepts_client(port, "client"));
        assert_eq!(ca.accepts_client(port, "next"), is_trusted, "valid from {year}");
    }
}

#[test]
fn admin_port_requires_a_client_certificate_except_for_probes() {
    let (ca, other_ca, port) = (TestCa::new(), TestCa::new(), free_port());
    let options = ["--admin-port", &port.to_string(), "--admin-tls", "yes"];
    let TlsServer { server, .. } = ca.start(&options);
    let request = |ca: &TestCa, file, path: &str, auth_headers: &[(&str, &str)]| {
        let name = ServerName::IpAddress(std::net::Ipv4Addr::LOCALHOST.into());
        let conn = ClientConnection::new(ca.client_config(file), name).expect("a connection");
        let stream = StreamOwned::new(conn, http::connect("127.0.0.1", port)?);
        let (method, body) =
            if path == "/api/commands" { ("POST", r#"[["ACL", "WHOAMI"]]"#) } else { ("GET", "") };
        let headers = [&[("Host", "localhost"), http::JSON], auth_headers].concat();
        http::http_request_over(stream, method, path, &headers, body)
    };
    let status = |file, path| request(&ca, file, path, &[]).expect("an HTTP response").status;
    assert_eq!([status(None, "/health"), status(None, "/ready")], [200, 200]);
    for path in ["/", "/app.js", "/metrics", "/api/past/1/0", "/api/commands"] {
        assert_eq!([status(None, path), status(Some("client"), path)], [403, 200], "{path}");
    }
    assert!(request(&other_ca, Some("client"), "/metrics", &[]).is_err());

    let client = &mut server.client();
    call(client, "ACL SETUSER alice on +acl");
    call(client, "CONFIG SET requirepass secret tls-auth-clients-user CN");
    let whoami = |file, auth_headers| {
        request(&ca, file, "/api/commands", auth_headers).expect("an HTTP response").body
    };
    // default:secret
    let password = [("Authorization", "Basic ZGVmYXVsdDpzZWNyZXQ=")];
    assert_eq!(whoami(Some("client"), &[]), r#"["alice"]"#);
    assert_eq!(whoami(Some("client"), &password), r#"["default"]"#);
    assert!(whoami(None, &password).contains("require a client certificate"));
    assert_eq!(status(Some("client"), "/metrics"), 403);
    call(client, "ACL SETUSER alice off");
    assert_eq!(status(Some("client"), "/"), 401);
    assert_eq!(info(client, "acl_access_denied_tls_cert"), "1");
    call(client, "CONFIG SET tls-auth-clients optional");
    assert_eq!(whoami(None, &password), r#"["default"]"#);
}

/// Starts two nodes with TLS ports on `address`. The first has an admin port on every address.
/// Returns the nodes, the admin port and the path that forwards to the second node.
fn start_forwarding_pair(
    ca: &TestCa,
    address: &str,
    first: &[&str],
    second: &[&str],
) -> ([TlsServer; 2], u16, String) {
    let port = free_port();
    let common = ["--cluster-enabled", "yes", "--protected-mode", "no"];
    let common = [&common[..], &["--bind", "0.0.0.0", "--cluster-announce-ip", address]].concat();
    let admin = ["--admin-port", &port.to_string(), "--admin-bind", "0.0.0.0"];
    let nodes =
        [ca.start(&[&common, first, &admin].concat()), ca.start(&[&common, second].concat())];
    let is_tls = first.contains(&"--tls-cluster");
    let target = if is_tls { nodes[1].port } else { nodes[1].server.port };
    call(&mut nodes[0].server.client(), &format!("CLUSTER MEET {address} {target}"));
    let id = node_text(&nodes[1].server, "CLUSTER MYID");
    wait_until("the nodes have met", || node_text(&nodes[0].server, "CLUSTER NODES").contains(&id));
    (nodes, port, format!("/api/nodes/{id}/commands"))
}

#[test]
fn forwarding_uses_tls_but_not_the_identity_of_the_node_certificate() {
    let ca = TestCa::new();
    let options = ["--tls-cluster", "yes", "--tls-auth-clients-user", "CN"];
    let ([_first, second], port, path) =
        start_forwarding_pair(&ca, "127.0.0.1", &options, &options);
    let client = &mut second.server.client();
    // The certificate of the nodes names this user.
    call(client, "ACL SETUSER server on +@all");
    let forward = || {
        let socket = http::connect("127.0.0.1", port).expect("a connection");
        let headers = [("Host", "localhost"), http::JSON];
        http::http_request_over(socket, "POST", &path, &headers, r#"[["CLIENT", "INFO"]]"#)
            .expect("an HTTP response")
    };
    let body = forward().body;
    let laddr = format!(" laddr=127.0.0.1:{} ", second.port);
    assert!(body.contains(&laddr) && body.contains(" user=default "), "{body}");
    call(client, "CONFIG SET requirepass secret");
    let response = forward();
    assert!(response.status == 403 && response.body.contains("WRONGPASS"), "{response:?}");
}

#[test]
#[ignore = "needs unshare, ip and network namespaces"]
fn forwarding_does_not_weaken_tls_in_a_namespace() {
    if !http::in_network_namespace() {
        return;
    }
    let (ca, address) = (TestCa::new(), http::REMOTE_ADDRESS);
    let whoami = r#"[["ACL", "WHOAMI"]]"#;
    let headers = [("Host", address), http::JSON];

    // A remote caller without a certificate cannot use that of the node.
    let options = ["--tls-cluster", "yes"];
    let ([first, _second], port, path) = start_forwarding_pair(&ca, address, &options, &options);
    let forward = || {
        let socket = http::connect(address, port).expect("a connection");
        http::http_request_over(socket, "POST", &path, &headers, whoami).expect("a response").body
    };
    assert!(forward().contains("needs a client certificate"));
    call(&mut first.server.client(), "CONFIG SET tls-auth-clients optional");
    assert_eq!(forward(), r#"["default"]"#);

    // The second node has no TLS port.
    let options = ["--admin-tls", "yes", "--tls-auth-clients-user", "CN"];
    let ([first, _second], port, path) =
        start_forwarding_pair(&ca, address, &options, &["--tls-port", "0"]);
    let forward = |login: &[(&str, &str)]| {
        let name = ServerName::IpAddress(std::net::Ipv4Addr::LOCALHOST.into());
        let conn = ClientConnection::new(ca.client_config(Some("client")), name);
        let socket = http::connect(address, port).expect("a connection");
        let stream = StreamOwned::new(conn.expect("a session"), socket);
        let headers = [&headers, login].concat();
        http::http_request_over(stream, "POST", &path, &headers, whoami).expect("a response").body
    };
    assert_eq!(forward(&[]), r#"["default"]"#);
    // default:secret
    let body = forward(&[("Authorization", "Basic ZGVmYXVsdDpzZWNyZXQ=")]);
    assert!(body.contains("the password arrived over TLS"), "{body}");
    call(&mut first.server.client(), "ACL SETUSER alice on +acl");
    assert!(forward(&[]).contains("valid only on this node"));
}

#[test]
fn ciphers_must_match_the_key_type() {
    let ca = TestCa::new();
    let TlsServer { server, port } = ca.start(&["--tls-ciphers", "aRSA"]);
    assert!(call(&mut server.client(), "CONFIG SET tls-protocols TLSv1.2").contains("Unable"));
    assert!(ca.accepts_client(port, "client"));
    let output = ca.startup_error(&["--tls-ciphers", "aRSA", "--tls-protocols", "TLSv1.2"]);
    assert!(output.contains("no cipher in tls-ciphers matches the ECDSA key"), "{output}");
}

#[test]
fn refused_certificates_are_logged_on_every_port_and_link_with_a_rate_limit() {
    let (ca, other_ca, admin_port) = (TestCa::new(), TestCa::new(), free_port());
    let admin = ["--admin-port", &admin_port.to_string(), "--admin-tls", "yes"];
    let cluster = ["--cluster-enabled", "yes", "--tls-cluster", "yes"];
    let TlsServer { server, port } = ca.start(&[&admin[..], &cluster].concat());
    let refusal = |port: u16| format!("to 127.0.0.1:{port} failed: invalid peer certificate");
    let started = std::time::Instant::now();
    for port in [port, admin_port, port + 10_000] {
        (0..20).for_each(|_| assert!(!other_ca.accepts_client(port, "client")));
        wait_until("the refusal is logged", || server.log().contains(&refusal(port)));
        let count = server.log().matches(&refusal(port)).count() as u64;
        assert!(count <= 1 + started.elapsed().as_secs() / 10, "{}", server.log());
    }
    let stranger = other_ca.start(&cluster);
    call(&mut server.client(), &format!("CLUSTER MEET 127.0.0.1 {}", stranger.port));
    wait_until("the link logs it", || server.log().contains(&refusal(stranger.port + 10_000)));
}

#[test]
fn byte_order_marks_are_ignored() {
    let (ca, other_ca) = (TestCa::new(), TestCa::new());
    for name in ["server.crt", "server.key", "ca.crt"] {
        ca.write(name, &format!("\u{feff}{}", ca.read(name)));
    }
    ca.write("ca.crt", &format!("{}\u{feff}{}", ca.read("ca.crt"), other_ca.read("ca.crt")));
    let server = ca.start(&[]);
    assert!([&ca, &other_ca].iter().all(|ca| ca.accepts_client(server.port, "client")));
    let [trusted, chain, key] = ["ca.crt", "server.crt", "server.key"].map(|name| ca.read(name));
    let client = tsubame_client::Tls::mutual(trusted.as_bytes(), chain.as_bytes(), key.as_bytes());
    assert!(client.is_ok());
}

#[test]
#[ignore = "needs openssl"]
fn encrypted_key_is_read_or_the_error_has_the_command_that_converts_it() {
    let ca = TestCa::new();
    let openssl = |args: &str| {
        let mut openssl = std::process::Command::new(program("openssl"));
        let output = openssl.args(args.split(' ')).current_dir(&ca.dir).output();
        assert!(output.as_ref().is_ok_and(|it| it.status.success()), "{args}: {output:?}");
    };
    for (command, is_supported) in [
        ("pkcs8 -topk8 -v2 des3", true),
        ("pkcs8 -topk8 -v2 aes-128-cbc -v2prf hmacWithSHA1", true),
        ("pkcs8 -topk8 -scrypt", true),
        ("pkcs8 -topk8 -v2 camellia-128-cbc", false),
        ("pkcs8 -topk8 -v1 PBE-SHA1-3DES", false),
        ("ec -aes256", false),
    ] {
        openssl(&format!("{command} -in server.key -passout pass:secret -out encrypted.key"));
        let mut key = ca.path("encrypted.key");
        if !is_supported {
            let error =
                ca.startup_error(&["--tls-key-file", &key, "--tls-key-file-pass", "secret"]);
            let args = error.split('`').find_map(|it| it.strip_prefix("openssl "));
            let args = args.unwrap_or_else(|| panic!("{command}: {error}")).replace('\'', "");
            openssl(&format!("{args} -passin pass:secret -passout pass:secret"));
            key += ".pk8";
        }
        let server = ca.start(&["--tls-key-file", &key, "--tls-key-file-pass", "secret"]);
        assert!(ca.accepts_client(server.port, "client"), "{command}");
    }
}

#[test]
#[ignore = "needs openssl"]
fn unsupported_keys_and_signatures_are_reported() {
    let ca = TestCa::new();
    for (name, kind) in [("p521", "P-521"), ("sha512", "P-256 -sha512")] {
        let args = format!(
            "req -x509 -nodes -subj /CN={name} -keyout {name}.key -out {name}.crt \
             -newkey ec -pkeyopt ec_paramgen_curve:{kind}"
        );
        let mut openssl = std::process::Command::new(program("openssl"));
        let issued = openssl.args(args.split(' ')).current_dir(&ca.dir).output();
        let issued = issued.expect("openssl runs");
        assert!(issued.status.success(), "{issued:?}");
    }
    let [p521, p521_key, sha512, sha512_key] =
        ["p521.crt", "p521.key", "sha512.crt", "sha512.key"].map(|name| ca.path(name));
    let output = ca.startup_error(&["--tls-cert-file", &p521, "--tls-key-file", &p521_key]);
    assert!(
        output.contains("p521.key: unsupported private key") && output.contains("not P-521"),
        "{output}"
    );
    let own = ["--tls-cert-file", &sha512, "--tls-key-file", &sha512_key];
    let primary = ca.start(&[&own[..], &["--tls-ca-cert-file", &p521]].concat());
    let log = primary.server.log();
    assert!(
        log.contains("'CN=p521': supported") && log.contains("'CN=sha512': supported"),
        "{log}"
    );
    let replica = ca.start(REPLICATION).server;
    assert!(!replica.log().contains("SHA-512"));
    call(&mut replica.client(), &format!("REPLICAOF 127.0.0.1 {}", primary.port));
    wait_until("the replica logs the cause", || replica.log().contains("or ECDSA with SHA-512"));
}

#[test]
#[ignore = "slow"]
fn cluster_tool_suggests_the_tls_flag_for_tls_nodes() {
    let ca = TestCa::new();
    let node = ca.start(&["--cluster-enabled", "yes"]);
    for password in [None, Some(("REDISCLI_AUTH", "pw"))] {
        let mut tool = std::process::Command::new(Server::binary());
        tool.args(["cluster", "create", "--replicas", "0", "--timeout", "20"]).envs(password);
        let output =
            tool.arg(format!("127.0.0.1:{}", node.port)).output().expect("failed to run the tool");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.contains("use --tls"), "{stderr}");
    }
}

#[test]
#[ignore = "slow"]
fn cluster_tool_connects_with_tls_and_verifies_the_nodes() {
    let ca = TestCa::new();
    // The bus port follows the TLS port only with `tls-cluster`.
    for tls_cluster in ["yes", "no"] {
        let options = ["--cluster-enabled", "yes", "--tls-cluster", tls_cluster];
        let nodes = [ca.start(&options), ca.start(&options)];
        let run = |authority: &TestCa| {
            let mut tool = std::process::Command::new(Server::binary());
            tool.args(["cluster", "create", "--replicas", "0", "--timeout", "60", "--tls"]);
            tool.args(["--cacert", &authority.path("ca.crt")]);
            tool.args(["--cert", &ca.path("client.crt"), "--key", &ca.path("client.key")]);
            tool.args(nodes.iter().map(|node| format!("127.0.0.1:{}", node.port)));
            let output = tool.output().expect("failed to run the tool");
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
        };
        let output = run(&TestCa::new());
        assert!(output.contains("invalid peer certificate"), "{output}");
        let output = run(&ca);
        assert!(output.contains("has 2 shard(s)"), "{output}");
    }
}

#[test]
fn ping_connects_with_tls_and_verifies_the_server() {
    let ca = TestCa::new();
    let server = ca.start(&[]);
    let run = |authority: &TestCa| {
        let mut tool = std::process::Command::new(Server::binary());
        tool.args(["ping", &format!("127.0.0.1:{}", server.port), "--timeout", "60", "--tls"]);
        tool.args(["--cacert", &authority.path("ca.crt")]);
        tool.args(["--cert", &ca.path("client.crt"), "--key", &ca.path("client.key")]);
        tool.output().expect("failed to run the tool").status.code()
    };
    assert_eq!([run(&ca), run(&TestCa::new())], [Some(0), Some(1)]);
}

#[test]
fn local_cluster_runs_with_tls_and_a_bus_secret() {
    let (ca, port) = (TestCa::new(), crate::support::free_ports(2));
    let mut tool = std::process::Command::new(Server::binary());
    tool.args(["local-cluster", "--nodes", "1", "--replicas", "1", "--port", &port.to_string()]);
    tool.args(["--threads", "1", "--repl-diskless-sync-delay", "0", "--admin-port", "0"]);
    tool.args(["--tls", "--tls-cert-file", "server.crt", "--tls-key-file", "server.key"]);
    tool.args(["--tls-ca-cert-file", "ca.crt", "--cluster-bus-secret", "a-secret-for-the-bus"]);
    tool.args(["--dir", "nodes"]).current_dir(&ca.dir).stdout(std::process::Stdio::piped());
    let mut cluster = tool.spawn().expect("failed to run the tool");
    let mut start = [0; 17];
    let read = cluster.stdout.as_mut().expect("a pipe").read_exact(&mut start);
    let replica = ca.connect(port + 1, Some("client"));
    let replication = replica.map(|mut replica| call(&mut replica, "INFO replication"));
    cluster.kill().and_then(|()| cluster.wait()).expect("failed to kill the cluster");
    assert!(read.is_ok() && &start == b"The cluster is up");
    assert!(replication.expect("the replica accepts TLS").contains("master_link_status:up"));
}
