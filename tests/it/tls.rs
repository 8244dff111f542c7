//! Encrypted connections: of clients, of replicas, and between the nodes of a cluster. Each test makes its own
//! certificates.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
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

use crate::admin;
use crate::cluster::{text, wait_for};
use crate::replication::{check_same, fill, info, wait_for as wait_for_replica};
use crate::support::{Client, PATIENCE, Reply, Server, encode, free_port, wait_until};

/// An authority in a folder of its own, and the files of whom it vouches for.
struct Papers {
    folder: PathBuf,
    authority: CertifiedIssuer<'static, KeyPair>,
}

impl Drop for Papers {
    fn drop(&mut self) {
        // It is in the folder for temporary files.
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

impl Papers {
    fn new() -> Self {
        static MADE: AtomicU32 = AtomicU32::new(0);
        let number = MADE.fetch_add(1, Ordering::Relaxed);
        let name = format!("tsubame-tls-{}-{number}", std::process::id());
        let folder = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&folder).expect("the temporary folder is writable");
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let authority = CertifiedIssuer::self_signed(params, key).expect("a certificate");
        let papers = Self { folder, authority };
        papers.write("ca.crt", &papers.authority.pem());
        papers.issue("server", "server");
        papers.issue("client", "alice");
        papers
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.folder.join(name), text).expect("the folder was made");
    }

    fn path(&self, name: &str) -> String {
        self.folder.join(name).display().to_string()
    }

    /// Makes `file.crt` and `file.key` for somebody.
    fn issue(&self, file: &str, common_name: &str) {
        self.issue_as(file, common_name, |made| made.pem());
    }

    fn issue_as(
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
        let made = params.signed_by(&key, &self.authority).expect("a certificate");
        self.write(&format!("{file}.key"), &key.serialize_pem());
        self.write(&format!("{file}.crt"), &pem(&made));
    }

    /// As [`Papers::issue`], in the first version of X.509.
    fn issue_first_version(&self, file: &str, common_name: &str, authority: &KeyPair) {
        self.issue_as(file, common_name, |made| {
            let der = first_version(made, authority);
            let lines = x509_cert::der::pem::encode_string("CERTIFICATE", Default::default(), &der);
            lines.expect("PEM takes any bytes")
        });
    }

    /// Makes `file.crt` and `file.key` as `openssl req -x509` does, valid from one year to another.
    fn sign_itself(&self, file: &str, from: i32, until: i32) {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = rcgen::date_time_ymd(from, 1, 1);
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        let key = KeyPair::generate().expect("a key");
        self.write(&format!("{file}.key"), &key.serialize_pem());
        self.write(&format!("{file}.crt"), &params.self_signed(&key).expect("a certificate").pem());
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.folder.join(name)).expect("it was written")
    }

    /// Whether a client is served that shows the certificate in `file`.
    fn is_served(&self, port: u16, file: &str) -> bool {
        self.connect(port, Some(file)).is_ok_and(|mut client| {
            client.send(&["PING"]).is_ok() && client.read().is_ok_and(|r| r.to_string() == "+PONG")
        })
    }

    /// What a server needs to speak TLS, on a port that is answered, too.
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

    fn start(&self, more: &[&str]) -> TlsServer {
        let (port, options) = self.options();
        let options: Vec<&str> =
            options.iter().map(String::as_str).chain(more.iter().copied()).collect();
        TlsServer { server: Server::start(&options), port }
    }

    /// What a server says that does not start.
    fn refused(&self, more: &[&str]) -> String {
        let (_, options) = self.options();
        let options = options.iter().map(String::as_str).chain(more.iter().copied());
        Server::refused(&options.collect::<Vec<_>>())
    }

    /// A client that shows the certificate in `file`, if any.
    fn connect(&self, port: u16, file: Option<&str>) -> io::Result<Client> {
        let config = self.client_config(file);
        Client::connect_through(port, |socket| {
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
        roots.add(self.authority.der().clone()).expect("an authority");
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .expect("there are some")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(anybody::Anybody(provider.clone())));
        let config = match file {
            None => builder.with_no_client_auth(),
            Some(file) => {
                let chain = CertificateDer::from_pem_file(self.path(&format!("{file}.crt")));
                let key = PrivateKeyDer::from_pem_file(self.path(&format!("{file}.key")));
                let chain = vec![chain.expect("it was written")];
                let key = provider.key_provider.load_private_key(key.expect("likewise"));
                let pair = CertifiedKey::new(chain, key.expect("it is sound"));
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
            }
        };
        Arc::new(config)
    }
}

/// A server that speaks TLS as well.
struct TlsServer {
    server: Server,
    port: u16,
}

/// A certificate of X.509's first version, as OpenSSL makes them where nobody asks for more: `made` without its extensions.
fn first_version(made: &rcgen::Certificate, authority: &KeyPair) -> Vec<u8> {
    use x509_cert::der::asn1::BitString;
    use x509_cert::der::{Decode, Encode};
    let mut certificate = x509_cert::Certificate::from_der(made.der()).expect("it was made well");
    certificate.tbs_certificate.version = x509_cert::Version::V1;
    certificate.tbs_certificate.extensions = None;
    let body = certificate.tbs_certificate.to_der().expect("it can be written");
    let signature = authority.sign(&body).expect("it can be signed");
    certificate.signature = BitString::from_bytes(&signature).expect("whole bytes");
    certificate.to_der().expect("it can be written")
}

/// The servers of these tests need not prove anything to the clients.
mod anybody {
    use std::sync::Arc;

    use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
    use rustls::crypto::CryptoProvider;
    use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
    use rustls::{DigitallySignedStruct, Error, SignatureScheme};

    #[derive(Debug)]
    pub(super) struct Anybody(pub(super) Arc<CryptoProvider>);

    impl ServerCertVerifier for Anybody {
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
fn requests_and_replies_of_any_length_pass() {
    let papers = Papers::new();
    let TlsServer { server, port } = papers.start(&["--threads", "2"]);
    let mut client = papers.connect(port, Some("client")).expect("a certificate is shown");
    assert_eq!(call(&mut client, "PING"), "+PONG");
    assert_eq!(call(&mut client, "ACL WHOAMI"), "\"default\"");
    // What its session takes is counted as the client's.
    let info = call(&mut client, "CLIENT INFO");
    let taken = info.split(" tot-mem=").nth(1).and_then(|rest| rest.split(' ').next());
    assert!(taken.and_then(|bytes| bytes.parse::<u32>().ok()).is_some_and(|n| n > 5000), "{info}");

    // Around the length of a record, of what is read and encrypted at a time, and of strings that are not copied.
    for len in [0, 1, 16_383, 16_384, 16_385, 40_000, 65_536, 300_000, 2_000_000] {
        let value: Vec<u8> = (0..len).map(|n: usize| (n * 31 % 251) as u8).collect();
        assert_eq!(client.call(&[b"SET", &b"long"[..], &value]), Reply::Simple(b"OK".to_vec()));
        assert_eq!(client.call(&["GET", "long"]), Reply::Bulk(value.clone()), "{len}");
        assert_eq!(server.client().call(&["GET", "long"]), Reply::Bulk(value));
    }

    let mut pipeline = Vec::new();
    let count = 5_000;
    (0..count).for_each(|_| encode(&mut pipeline, &["INCR", "n"]));
    let mut reader = papers.connect(port, Some("client")).expect("another connection");
    reader.send_raw(&pipeline).expect("the server reads");
    (1..=count).for_each(|n| assert_eq!(reader.read().expect("a reply"), Reply::Int(n)));
}

/// The replies are more than any socket buffers, and nobody reads them before all requests are there.
#[test]
fn a_slow_reader_gets_everything_in_order() {
    let papers = Papers::new();
    let TlsServer { server, port } = papers.start(&[]);
    let value = "x".repeat(70_000);
    server.client().call(&["SET", "a", &value]);
    let mut client = papers.connect(port, Some("client")).expect("a certificate is shown");
    let count = 300;
    for n in 0..count {
        client.send(&["GET", "a"]).expect("the server reads");
        client.send(&["ECHO", &n.to_string()]).expect("the server reads");
    }
    let mut other = server.client();
    wait_until("replies wait", || {
        let Reply::Bulk(list) = other.call(&["CLIENT", "LIST"]) else { panic!("a text") };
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
fn messages_and_orders_of_others_reach_encrypted_clients() {
    let papers = Papers::new();
    let TlsServer { server, port } = papers.start(&["--threads", "2"]);
    let connect = || papers.connect(port, Some("client")).expect("a certificate is shown");
    let (mut listener, mut waiter, mut monitor) = (connect(), connect(), connect());
    call(&mut listener, "SUBSCRIBE c");
    assert_eq!(call(&mut monitor, "MONITOR"), "+OK");
    let id = call(&mut waiter, "CLIENT ID").replace(':', "");
    waiter.send(&["BLPOP", "list", "0"]).expect("the server reads");
    let mut plain = server.client();
    wait_until("it waits", || info(&mut plain, "blocked_clients") == "1");
    assert_eq!(call(&mut plain, "PUBLISH c hello"), ":1");
    assert_eq!(listener.read().expect("a message").to_string(), r#"["message", "c", "hello"]"#);
    call(&mut plain, "RPUSH list v");
    assert_eq!(waiter.read().expect("a reply").to_string(), r#"["list", "v"]"#);
    let mut told = std::iter::from_fn(|| monitor.read().ok());
    assert!(told.any(|line| line.to_string().contains("RPUSH")));
    assert_eq!(call(&mut plain, &format!("CLIENT KILL ID {id}")), ":1");
    // It is told properly that this is the end.
    let end = waiter.read().expect_err("it was closed");
    assert_eq!(end.kind(), io::ErrorKind::UnexpectedEof);
    assert!(!end.to_string().contains("close_notify"), "{end}");
}

#[test]
fn whether_a_certificate_is_needed_is_a_setting() {
    let papers = Papers::new();
    let strangers = Papers::new();
    let TlsServer { server, port } = papers.start(&[]);
    let greets = |papers: &Papers, file| {
        papers.connect(port, file).is_ok_and(|mut client| {
            client.send(&["PING"]).is_ok() && client.read().is_ok_and(|r| r.to_string() == "+PONG")
        })
    };
    let mut admin = server.client();
    for (setting, without, foreign) in
        [("yes", false, false), ("optional", true, false), ("no", true, true)]
    {
        assert_eq!(call(&mut admin, &format!("CONFIG SET tls-auth-clients {setting}")), "+OK");
        assert!(greets(&papers, Some("client")), "{setting}");
        assert_eq!(greets(&papers, None), without, "{setting}");
        assert_eq!(greets(&strangers, Some("client")), foreign, "{setting}");
    }
}

/// The script that the peers' guides begin with makes such certificates for servers.
#[test]
fn certificates_of_the_first_version_are_taken() {
    let (papers, strangers) = (Papers::new(), Papers::new());
    papers.issue_first_version("server", "server", papers.authority.key());
    papers.issue_first_version("client", "alice", papers.authority.key());
    papers.issue_first_version("forged", "alice", strangers.authority.key());
    for protocols in ["TLSv1.3", "TLSv1.2"] {
        let options = [&["--tls-protocols", protocols], REPLICATION].concat();
        let (primary, replica) = (papers.start(&options), papers.start(&options));
        assert!(papers.is_served(primary.port, "client"), "{protocols}");
        assert!(!papers.is_served(primary.port, "forged"), "{protocols}");
        let mut client = replica.server.client();
        call(&mut client, &format!("REPLICAOF 127.0.0.1 {}", primary.port));
        wait_for_replica(&replica.server, &primary.server);
    }
}

#[test]
fn a_certificate_names_its_user() {
    let papers = Papers::new();
    papers.issue("nul", "alice\0by");
    papers.issue("eve", "eve");
    let TlsServer { server, port } = papers.start(&["--tls-auth-clients-user", "CN"]);
    let mut admin = server.client();
    call(&mut admin, "ACL SETUSER alice on allkeys +@all");
    call(&mut admin, "ACL SETUSER eve off allkeys +@all");
    call(&mut admin, "ACL SETUSER urn:of:alice on allkeys +@all");
    let name = |file| {
        let mut client = papers.connect(port, Some(file)).expect("a certificate is shown");
        call(&mut client, "ACL WHOAMI")
    };
    assert_eq!(name("client"), "\"alice\"");
    for (file, user) in [("nul", r"alice\\x00by"), ("eve", "eve")] {
        assert_eq!(name(file), "\"default\"");
        let log = call(&mut admin, "ACL LOG 1");
        let told = format!(
            r#""reason", "tls-cert", "context", "toplevel", "object", "", "username", "{user}""#
        );
        assert!(log.contains(&told.replace(r"\\", r"\")), "{log}");
    }
    assert_eq!(info(&mut admin, "acl_access_denied_tls_cert"), "2");
    call(&mut admin, "CONFIG SET tls-auth-clients-user URI");
    assert_eq!(name("client"), "\"urn:of:alice\"");

    // Who is nobody has to log in as ever.
    call(&mut admin, "CONFIG SET requirepass pw tls-auth-clients-user CN");
    assert_eq!(name("client"), "\"alice\"");
    assert!(name("eve").starts_with("-NOAUTH"));
}

#[test]
fn new_files_are_used_when_they_are_set_or_have_changed() {
    let papers = Papers::new();
    let TlsServer { server, port } = papers.start(&[]);
    let mut admin = server.client();
    let mut old = papers.connect(port, Some("client")).expect("a certificate is shown");
    let serial = |admin: &mut Client| info(admin, "tls_server_cert_serial");
    let first = serial(&mut admin);
    assert!(
        info(&mut admin, "tls_ca_cert_expires_in_seconds").parse::<i64>().expect("a number") > 0
    );
    assert_eq!(info(&mut admin, "tls_client_cert_serial"), "none");

    papers.issue("server", "server");
    let (certificate, key) = (papers.path("server.crt"), papers.path("server.key"));
    // The same names, and other files.
    let set = format!("CONFIG SET tls-cert-file {certificate} tls-key-file {key}");
    assert_eq!(call(&mut admin, &set), "+OK");
    let second = serial(&mut admin);
    assert_ne!(first, second);

    // What cannot be used changes nothing.
    let set = format!("CONFIG SET tls-cert-file {}", papers.path("client.crt"));
    assert!(
        call(&mut admin, &set).contains("Unable to update TLS configuration. Check server logs.")
    );
    assert_eq!(serial(&mut admin), second);
    assert!(call(&mut admin, "CONFIG GET tls-cert-file").contains("server.crt"));

    assert_eq!(call(&mut admin, "CONFIG SET tls-auto-reload-interval 1"), "+OK");
    papers.issue("server", "server");
    wait_until("the files are read again", || serial(&mut admin) != second);
    assert_eq!(call(&mut old, "PING"), "+PONG");
    let mut new = papers.connect(port, Some("client")).expect("a certificate is shown");
    assert_eq!(call(&mut new, "PING"), "+PONG");
}

#[test]
fn the_plain_port_can_be_closed_and_opened() {
    let papers = Papers::new();
    let TlsServer { server, port } = papers.start(&[]);
    let mut client = papers.connect(port, Some("client")).expect("a certificate is shown");
    assert_eq!(call(&mut client, "CONFIG SET port 0"), "+OK");
    assert!(Client::connect(server.port).is_err());
    assert_eq!(info(&mut client, "tcp_port"), port.to_string());
    assert!(info(&mut client, "listener0").starts_with("name=tls,bind=127.0.0.1,port="));
    let set = format!("CONFIG SET tls-port 0 port {port}");
    assert_eq!(call(&mut client, &set), "+OK");
    let mut plain = Client::connect(port).expect("the port has changed its language");
    assert_eq!(call(&mut plain, "PING"), "+PONG");
    assert_eq!(info(&mut plain, "tls_server_cert_serial"), "none");
}

#[test]
fn what_cannot_be_had_is_told_or_refuses_the_start() {
    let papers = Papers::new();
    let refused = |more: &[&str], reason: &str| {
        let told = papers.refused(more);
        assert!(told.contains(reason), "{more:?}: {told}");
    };
    refused(&["--tls-protocols", "TLSv1.1"], "nothing that this server can speak is left");
    refused(
        &["--tls-protocols", "TLSv1.2", "--tls-ciphers", "AES128-SHA"],
        "nothing that this server can speak is left",
    );
    refused(&["--tls-protocols", "SSLv3"], "Invalid tls-protocols specified.");
    refused(&["--tls-key-file", "/nonexistent"], "/nonexistent: No such file or directory");
    refused(
        &["--tls-key-file", &papers.path("client.key")],
        "client.key: it is not the key of the certificate",
    );
    refused(&["--tls-ca-cert-file", ""], "Either tls-ca-cert-file or tls-ca-cert-dir");

    let some = ["--tls-protocols", "TLSv1.1 TLSv1.2", "--tls-ciphers", "AES128-SHA:ECDHE+AESGCM"];
    let TlsServer { server, port } =
        papers.start(&[&some[..], &["--tls-dh-params-file", "x"]].concat());
    let log = server.log();
    for told in [
        "This server does not speak TLSv1.1",
        "This server does not have these of tls-ciphers: AES128-SHA",
        "'tls-dh-params-file' has no effect",
    ] {
        assert!(log.contains(told), "{told}: {log}");
    }
    let mut client = papers.connect(port, Some("client")).expect("TLS 1.2 is left");
    assert_eq!(call(&mut client, "PING"), "+PONG");
}

/// None of these is served, none ends the server, and none is kept for ever.
#[test]
fn what_is_no_handshake_ends_its_connection() {
    let papers = Papers::new();
    let TlsServer { server, port } = papers.start(&[]);
    let hello = {
        let name = ServerName::IpAddress(std::net::Ipv4Addr::LOCALHOST.into());
        let config = papers.client_config(Some("client"));
        let mut conn = ClientConnection::new(config, name).expect("a connection");
        let mut bytes = Vec::new();
        conn.write_tls(&mut bytes).expect("a vector takes all");
        bytes
    };
    let garbage: Vec<u8> =
        (0..100_000u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let mut altered = hello.clone();
    altered[20..].iter_mut().for_each(|byte| *byte ^= 0x55);
    // A handshake message that is announced to be long, in records of one byte each.
    let mut endless = vec![22, 3, 1, 0, 4, 1, 0, 0xff, 0xff];
    (0..70_000).for_each(|_| endless.extend([22, 3, 1, 0, 1, 0]));
    let endings: [&[u8]; 6] =
        [b"PING\r\n", b"*1\r\n$4\r\nPING\r\n", &garbage, &altered, &endless, &[0; 9]];
    for bytes in endings {
        let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("the port is open");
        socket.set_read_timeout(Some(PATIENCE)).expect("not zero");
        // It may be closed before all is sent.
        let _ = socket.write_all(bytes);
        let mut answer = Vec::new();
        match socket.read_to_end(&mut answer) {
            Ok(_) => {}
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::ConnectionReset, "{error}"),
        }
        assert!(!answer.windows(4).any(|part| part == b"PONG"));
    }
    // Who gives up half way is forgotten.
    let cut: Vec<TcpStream> = (1..hello.len())
        .step_by(17)
        .map(|len| {
            let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("the port is open");
            socket.write_all(&hello[..len]).expect("the server takes it");
            socket
        })
        .collect();
    let mut admin = server.client();
    let connected = cut.len() + 1;
    wait_until("all are there", || info(&mut admin, "connected_clients") == connected.to_string());
    drop(cut);
    wait_until("all are gone", || info(&mut admin, "connected_clients") == "1");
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
fn a_replica_follows_over_tls() {
    let papers = Papers::new();
    let (primary, replica) = (papers.start(REPLICATION), papers.start(REPLICATION));
    fill(&primary.server, 0);
    let long = "y".repeat(1_000_000);
    primary.server.client().call(&["SET", "long", &long]);
    let mut client = replica.server.client();
    assert_eq!(call(&mut client, &format!("REPLICAOF 127.0.0.1 {}", primary.port)), "+OK");
    wait_for_replica(&replica.server, &primary.server);
    check_same(&replica.server, &primary.server);
    // It listens where others can follow it.
    let told = info(&mut primary.server.client(), "slave0");
    assert!(told.contains(&format!("port={},", replica.port)), "{told}");

    fill(&primary.server, 200);
    primary.server.client().call(&["SET", "longer", &long.repeat(2)]);
    wait_for_replica(&replica.server, &primary.server);
    check_same(&replica.server, &primary.server);

    // A link that breaks goes on where it was.
    assert_eq!(call(&mut primary.server.client(), "CLIENT KILL TYPE replica"), ":1");
    fill(&primary.server, 400);
    wait_for_replica(&replica.server, &primary.server);
    check_same(&replica.server, &primary.server);
    assert_eq!(info(&mut primary.server.client(), "sync_partial_ok"), "1");

    // Without encryption there is nobody on that port.
    assert_eq!(call(&mut client, "CONFIG SET tls-replication no"), "+OK");
    assert_eq!(call(&mut client, &format!("REPLICAOF 127.0.0.1 {}", primary.server.port)), "+OK");
    wait_for_replica(&replica.server, &primary.server);
}

#[test]
fn the_nodes_of_a_cluster_speak_tls() {
    let papers = Papers::new();
    let options =
        ["--cluster-enabled", "yes", "--tls-cluster", "yes", "--cluster-node-timeout", "15000"];
    let options = [&options[..], REPLICATION].concat();
    let nodes: Vec<TlsServer> = (0..3).map(|_| papers.start(&options)).collect();
    let clients: Vec<Client> = nodes.iter().map(|node| node.server.client()).collect();
    let [mut a, mut b, mut c] = clients.try_into().unwrap_or_else(|_| panic!("there are three"));
    for node in &nodes[1..] {
        assert_eq!(call(&mut a, &format!("CLUSTER MEET 127.0.0.1 {}", node.port)), "+OK");
    }
    let servers: Vec<&Server> = nodes.iter().map(|node| &node.server).collect();
    let say = |line: &str| servers.iter().all(|node| text(node, "CLUSTER INFO").contains(line));
    wait_for("all know all", &servers, || say("cluster_known_nodes:3\r\n"));
    assert_eq!(call(&mut a, "CLUSTER ADDSLOTSRANGE 0 8191"), "+OK");
    assert_eq!(call(&mut b, "CLUSTER ADDSLOTSRANGE 8192 16383"), "+OK");
    wait_for("the cluster is up", &servers, || say("cluster_state:ok\r\n"));
    let id = call(&mut a, "CLUSTER MYID").replace('"', "");
    assert_eq!(call(&mut c, &format!("CLUSTER REPLICATE {id}")), "+OK");
    wait_until("it follows", || info(&mut c, "master_link_status") == "up");
    assert_eq!(info(&mut c, "master_port"), nodes[0].port.to_string());

    // Each is sent where it can go on: `foo` is in slot 12182, `bar` in 5061.
    let mut secret = papers.connect(nodes[0].port, Some("client")).expect("a certificate is shown");
    assert_eq!(call(&mut secret, "GET foo"), format!("-MOVED 12182 127.0.0.1:{}", nodes[1].port));
    assert_eq!(call(&mut a, "GET foo"), format!("-MOVED 12182 127.0.0.1:{}", nodes[1].server.port));
    for (client, port) in [(&mut secret, nodes[1].port), (&mut a, nodes[1].server.port)] {
        assert!(call(client, "CLUSTER SLOTS").contains(&format!("\"127.0.0.1\", :{port}")));
    }
    let shards = call(&mut a, "CLUSTER SHARDS");
    assert!(shards.contains(&format!("\"tls-port\", :{}", nodes[1].port)), "{shards}");

    // Keys move between the nodes the same way.
    assert_eq!(call(&mut a, "SET bar 1"), "+OK");
    let target = call(&mut b, "CLUSTER MYID").replace('"', "");
    assert_eq!(call(&mut a, &format!("CLUSTER SETSLOT 5061 MIGRATING {target}")), "+OK");
    assert_eq!(call(&mut b, &format!("CLUSTER SETSLOT 5061 IMPORTING {id}")), "+OK");
    let migrate = format!("MIGRATE 127.0.0.1 {} bar 0 60000", nodes[1].port);
    assert_eq!(call(&mut a, &migrate), "+OK");
    assert_eq!(call(&mut b, "CLUSTER COUNTKEYSINSLOT 5061"), ":1");
    call(&mut a, &format!("CLUSTER SETSLOT 5061 NODE {target}"));
    call(&mut b, &format!("CLUSTER SETSLOT 5061 NODE {target}"));
    let back = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 5061 5061 NODE {id}");
    assert_eq!(call(&mut b, &back), "+OK");
    wait_until("the slot is back", || call(&mut a, "GET bar") == "\"1\"");
}

/// The tools that people use speak to the server as they are.
#[test]
fn redis_cli_and_redis_benchmark_speak_to_it() {
    let papers = Papers::new();
    let TlsServer { server: _server, port } = papers.start(&["--tls-auth-clients", "no"]);
    let run = |tool: &str, more: &[&str]| {
        let (port, authority) = (port.to_string(), papers.path("ca.crt"));
        let found = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
            .any(|folder| Path::new(&folder).join(tool).is_file());
        let tls = ["-p", &port, "--tls", "--cacert", &authority, "--insecure"];
        found.then(|| {
            std::process::Command::new(tool).args(tls).args(more).output().expect("it runs")
        })
    };
    let Some(told) = run("redis-cli", &["SET", "a", "b"]) else {
        return println!("skipped: there is no redis-cli");
    };
    assert_eq!(String::from_utf8_lossy(&told.stdout), "OK\n", "{told:?}");
    let Some(told) = run("redis-benchmark", &["-q", "-n", "2000", "-P", "16", "-t", "set,get"])
    else {
        return println!("skipped: there is no redis-benchmark");
    };
    assert!(
        told.status.success() && String::from_utf8_lossy(&told.stdout).contains("GET: "),
        "{told:?}"
    );
}

#[test]
fn one_certificate_may_be_everybodys_and_its_own_authority() {
    let papers = Papers::new();
    papers.sign_itself("server", 2000, 3000);
    papers.write("ca.crt", &papers.read("server.crt"));
    papers.sign_itself("namesake", 2000, 3000);
    papers.write("thief.crt", &papers.read("server.crt"));
    papers.write("thief.key", &papers.read("namesake.key"));
    for protocols in ["TLSv1.3", "TLSv1.2"] {
        let cluster = ["--cluster-enabled", "yes", "--tls-cluster", "yes"];
        let options = [&["--tls-protocols", protocols], REPLICATION, &cluster].concat();
        let (primary, replica) = (papers.start(&options), papers.start(&options));
        let served =
            ["server", "namesake", "thief"].map(|file| papers.is_served(primary.port, file));
        assert_eq!(served, [true, false, false], "{protocols}");
        let client = &mut replica.server.client();
        call(client, &format!("CLUSTER MEET 127.0.0.1 {}", primary.port));
        let follow = format!("CLUSTER REPLICATE {}", text(&primary.server, "CLUSTER MYID"));
        wait_until("they have met", || call(client, &follow) == "+OK");
        wait_until("it follows", || info(client, "master_link_status") == "up");
    }
}

#[test]
fn a_certificate_out_of_its_time_replaces_none_and_refuses_the_start() {
    let papers = Papers::new();
    let TlsServer { server, .. } = papers.start(&["--tls-auto-reload-interval", "1"]);
    let admin = &mut server.client();
    let serial = info(admin, "tls_server_cert_serial");
    let (certificate, key) = (papers.path("bad.crt"), papers.path("bad.key"));
    for (year, reason) in [(2000, "expired at 2001-01-01"), (3000, "not valid before 3000-01-01")] {
        papers.sign_itself("bad", year, year + 1);
        for options in [
            &["--tls-cert-file", &certificate, "--tls-key-file", &key][..],
            &["--tls-client-cert-file", &certificate, "--tls-client-key-file", &key],
            &["--tls-ca-cert-file", &certificate],
        ] {
            let words = ["CONFIG", "SET"].iter().chain(options);
            let words: Vec<_> = words.map(|word| word.trim_start_matches("--")).collect();
            assert!(admin.call(&words).to_string().contains("Unable to update"), "{options:?}");
            let told = papers.refused(options);
            assert!(told.contains(reason), "{told}");
        }
    }
    papers.sign_itself("server", 2000, 2002);
    wait_until("the files are read again", || server.log().contains("expired at 2002-01-01"));
    assert_eq!(info(admin, "tls_server_cert_serial"), serial);
}

#[test]
fn an_expired_authority_among_others_is_told_and_vouches_for_nobody() {
    let (papers, old) = (Papers::new(), Papers::new());
    let mut params = CertificateParams::default();
    params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let expired = params.self_signed(old.authority.key()).expect("a certificate");
    papers.write("ca.crt", &(papers.read("ca.crt") + &expired.pem()));
    let TlsServer { server, port } = papers.start(&[]);
    assert!(papers.is_served(port, "client") && !old.is_served(port, "client"));
    assert!(server.log().contains("expired at 2001-01-01"));
}

#[test]
fn on_the_admin_port_all_but_probes_need_a_certificate_which_names_its_user() {
    let (papers, strangers, port) = (Papers::new(), Papers::new(), free_port());
    let options = ["--admin-port", &port.to_string(), "--admin-tls", "yes"];
    let TlsServer { server, .. } = papers.start(&options);
    let ask = |papers: &Papers, file, path: &str, login: &[(&str, &str)]| {
        let name = ServerName::IpAddress(std::net::Ipv4Addr::LOCALHOST.into());
        let conn = ClientConnection::new(papers.client_config(file), name).expect("a connection");
        let stream = StreamOwned::new(conn, admin::connect("127.0.0.1", port)?);
        let (method, body) =
            if path == "/api/commands" { ("POST", r#"[["ACL", "WHOAMI"]]"#) } else { ("GET", "") };
        let headers = [&[("Host", "localhost"), admin::JSON], login].concat();
        admin::ask_over(stream, method, path, &headers, body)
    };
    let status = |file, path| ask(&papers, file, path, &[]).expect("it answers").status;
    assert_eq!([status(None, "/health"), status(None, "/ready")], [200, 200]);
    for path in ["/", "/app.js", "/metrics", "/api/past/1/0", "/api/commands"] {
        assert_eq!([status(None, path), status(Some("client"), path)], [403, 200], "{path}");
    }
    assert!(ask(&strangers, Some("client"), "/metrics", &[]).is_err());

    let client = &mut server.client();
    call(client, "ACL SETUSER alice on +acl");
    call(client, "CONFIG SET requirepass secret tls-auth-clients-user CN");
    let who = |file, login| ask(&papers, file, "/api/commands", login).expect("it answers").body;
    // default:secret
    let password = [("Authorization", "Basic ZGVmYXVsdDpzZWNyZXQ=")];
    assert_eq!(who(Some("client"), &[]), r#"["alice"]"#);
    assert_eq!(who(Some("client"), &password), r#"["default"]"#);
    assert!(who(None, &password).contains("needs a client certificate"));
    assert_eq!(status(Some("client"), "/metrics"), 403);
    call(client, "ACL SETUSER alice off");
    assert_eq!(status(Some("client"), "/"), 401);
    assert_eq!(info(client, "acl_access_denied_tls_cert"), "1");
    call(client, "CONFIG SET tls-auth-clients optional");
    assert_eq!(who(None, &password), r#"["default"]"#);
}

#[test]
fn ciphers_have_to_go_with_the_key() {
    let papers = Papers::new();
    let TlsServer { server, port } = papers.start(&["--tls-ciphers", "aRSA"]);
    assert!(call(&mut server.client(), "CONFIG SET tls-protocols TLSv1.2").contains("Unable"));
    assert!(papers.is_served(port, "client"));
    let told = papers.refused(&["--tls-ciphers", "aRSA", "--tls-protocols", "TLSv1.2"]);
    assert!(told.contains("none of tls-ciphers goes with the ECDSA key"), "{told}");
}

#[test]
fn keys_and_signatures_that_are_not_supported_are_named() {
    let papers = Papers::new();
    for (name, kind) in [("p521", "P-521"), ("sha512", "P-256 -sha512")] {
        let words = format!(
            "req -x509 -nodes -subj /CN={name} -keyout {name}.key -out {name}.crt \
             -newkey ec -pkeyopt ec_paramgen_curve:{kind}"
        );
        let mut openssl = std::process::Command::new("openssl");
        let Ok(made) = openssl.args(words.split(' ')).current_dir(&papers.folder).output() else {
            return println!("skipped: there is no openssl");
        };
        assert!(made.status.success(), "{made:?}");
    }
    let [p521, p521_key, sha512, sha512_key] =
        ["p521.crt", "p521.key", "sha512.crt", "sha512.key"].map(|name| papers.path(name));
    let told = papers.refused(&["--tls-cert-file", &p521, "--tls-key-file", &p521_key]);
    assert!(told.contains("p521.key: this key cannot be") && told.contains("not P-521"), "{told}");
    let own = ["--tls-cert-file", &sha512, "--tls-key-file", &sha512_key];
    let primary = papers.start(&[&own[..], &["--tls-ca-cert-file", &p521]].concat());
    let log = primary.server.log();
    assert!(
        log.contains("'CN=p521': supported") && log.contains("'CN=sha512': supported"),
        "{log}"
    );
    let replica = papers.start(REPLICATION).server;
    assert!(!replica.log().contains("SHA-512"));
    call(&mut replica.client(), &format!("REPLICAOF 127.0.0.1 {}", primary.port));
    wait_until("it says why", || replica.log().contains("nor ECDSA with SHA-512"));
}

#[test]
fn form_cluster_names_the_way_out_where_nodes_speak_tls() {
    let papers = Papers::new();
    let node = papers.start(&["--cluster-enabled", "yes"]);
    for password in [None, Some(("REDISCLI_AUTH", "pw"))] {
        let mut tool = std::process::Command::new(Server::binary());
        tool.args(["form-cluster", "--replicas", "0", "--timeout", "20"]).envs(password);
        let output = tool.arg(format!("127.0.0.1:{}", node.port)).output().expect("it runs");
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(told.contains("use --tls"), "{told}");
    }
}

#[test]
fn form_cluster_connects_with_tls_and_verifies_the_nodes() {
    let papers = Papers::new();
    // The bus port follows the TLS port only with `tls-cluster`.
    for tls_cluster in ["yes", "no"] {
        let options = ["--cluster-enabled", "yes", "--tls-cluster", tls_cluster];
        let nodes = [papers.start(&options), papers.start(&options)];
        let run = |authority: &Papers| {
            let mut tool = std::process::Command::new(Server::binary());
            tool.args(["form-cluster", "--replicas", "0", "--timeout", "60", "--tls"]);
            tool.args(["--cacert", &authority.path("ca.crt")]);
            tool.args(["--cert", &papers.path("client.crt"), "--key", &papers.path("client.key")]);
            tool.args(nodes.iter().map(|node| format!("127.0.0.1:{}", node.port)));
            let output = tool.output().expect("it runs");
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
        };
        let told = run(&Papers::new());
        assert!(told.contains("invalid peer certificate"), "{told}");
        let told = run(&papers);
        assert!(told.contains("is formed"), "{told}");
    }
}

#[test]
fn local_cluster_runs_with_tls_and_a_bus_secret() {
    let (papers, port) = (Papers::new(), crate::support::free_ports(2));
    let mut tool = std::process::Command::new(Server::binary());
    tool.args(["local-cluster", "--nodes", "1", "--replicas", "1", "--port", &port.to_string()]);
    tool.args(["--threads", "1", "--repl-diskless-sync-delay", "0", "--admin-port", "0"]);
    tool.args(["--tls", "--tls-cert-file", "server.crt", "--tls-key-file", "server.key"]);
    tool.args(["--tls-ca-cert-file", "ca.crt", "--cluster-bus-secret", "a-secret-for-the-bus"]);
    tool.args(["--dir", "nodes"]).current_dir(&papers.folder).stdout(std::process::Stdio::piped());
    let mut cluster = tool.spawn().expect("it runs");
    let mut start = [0; 17];
    let read = cluster.stdout.as_mut().expect("a pipe").read_exact(&mut start);
    let replica = papers.connect(port + 1, Some("client"));
    let replication = replica.map(|mut replica| call(&mut replica, "INFO replication"));
    cluster.kill().and_then(|()| cluster.wait()).expect("it is ours");
    assert!(read.is_ok() && &start == b"The cluster is up");
    assert!(replication.expect("it speaks TLS").contains("master_link_status:up"));
}
