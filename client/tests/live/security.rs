//! Tests of Unix sockets, TLS, credentials and seed sources.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tsubame_client::{
    Client, ClientBuilder, Credentials, CredentialsProvider, Fetching, FileSeeds, Issued, Mode,
    NodeAddr, Tls,
};

use crate::on_both_servers;
use crate::support::tls::terminator;
use crate::support::{Cluster, MAX_WAIT, Server};

on_both_servers! {
    client_connects_through_a_unix_socket,
    tls_works_for_all_connections_and_verifies_certificates,
    credentials_rotate_on_open_connections,
    connection_that_was_in_use_during_a_rotation_is_not_reused,
    standalone_server_follows_its_seed_source,
    seeds_come_from_a_file,
}

async fn client_connects_through_a_unix_socket(binary: &Path) {
    let path = std::env::temp_dir().join(format!("tsubame-{}.sock", rand::random::<u32>()));
    let path = path.to_str().unwrap();
    let server = Server::start(binary, &["--unixsocket", path]);
    let client = Client::connect(&format!("unix://{path}")).await.unwrap();
    client.set("a", 1).await.unwrap();
    assert_eq!(client.incr("a").await.unwrap(), 2);
    assert!(server.call(&["GET", "a"]).contains('2'));
    assert_eq!(client.nodes()[0].addr, NodeAddr::unix(path));
}

/// Asserts that connecting fails with an error that contains `expected`. Retries with longer
/// timeouts, because a busy machine may time out before it reaches that error.
pub(crate) async fn assert_connect_fails(builder: &ClientBuilder, expected: &str) {
    let mut timeout = Duration::from_millis(300);
    loop {
        let error = builder.clone().boot_timeout(timeout).connect().await.unwrap_err();
        if error.to_string().contains(expected) {
            return;
        }
        assert!(timeout < MAX_WAIT, "{error}");
        timeout *= 4;
    }
}

async fn tls_works_for_all_connections_and_verifies_certificates(binary: &Path) {
    let server = Server::start(binary, &[]);
    let plain = server.port;
    let connect_backend = move || TcpStream::connect(("127.0.0.1", plain));
    let (port, pem) = terminator("db.example", connect_backend).await;
    let seed = format!("127.0.0.1:{port}");
    let tls = Tls::trusting(pem.as_bytes()).unwrap();
    let builder = || Client::builder().seed(&seed).unwrap();
    // Transferring about 90 MB is slow in a debug build.
    let with_long_timeout = builder().boot_timeout(MAX_WAIT).timeout(MAX_WAIT);
    let client =
        with_long_timeout.tls(tls.clone().server_name("db.example")).connect().await.unwrap();
    let big = "x".repeat(3_000_000);
    let tasks: Vec<_> = (0..16)
        .map(|n| {
            let (client, big) = (client.clone(), big.clone());
            tokio::spawn(async move {
                client.set(format!("k{n}"), &big).await.unwrap();
                assert_eq!(client.get(format!("k{n}")).as_::<String>().await.unwrap(), big);
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(client.blocking().blpop(["q"], 0.05).await.unwrap(), None);
    let mut messages = client.subscribe(["c"]).await.unwrap();
    client.publish("c", "m").await.unwrap();
    assert!(messages.next().await.is_some());
    // A wrong server name and an untrusted CA are both rejected.
    assert_connect_fails(&builder().tls(tls), "certificate").await;
    let (_, other) = terminator("db.example", connect_backend).await;
    let other = Tls::trusting(other.as_bytes()).unwrap().server_name("db.example");
    assert_connect_fails(&builder().tls(other), "certificate").await;
}

async fn credentials_rotate_on_open_connections(binary: &Path) {
    let cluster = Cluster::start(binary, 3);
    for server in &cluster.servers {
        for user in ["first", "second"] {
            let reply =
                server.call(&["ACL", "SETUSER", user, "on", ">secret", "~*", "&*", "+@all"]);
            if !reply.starts_with("+OK") {
                return eprintln!("skipped: the server has no ACL SETUSER: {reply}");
            }
        }
        server.call(&["ACL", "SETUSER", "default", "off"]);
    }
    let user = Arc::new(std::sync::Mutex::new("first"));
    let client =
        cluster.builder().credentials_provider(NamedUser(user.clone())).connect().await.unwrap();
    let whoami = || client.cmd("ACL WHOAMI").on(tsubame_client::Route::AnyPrimary).as_::<String>();
    let stop = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let load = tokio::spawn({
        let (client, stop) = (client.clone(), stop.clone());
        async move {
            let mut n = 0;
            while !stop.load(Ordering::Relaxed) {
                client.set(format!("k{n}"), n).await.unwrap();
                n += 1;
            }
        }
    });
    assert_eq!(whoami().await.unwrap(), "first");
    client.ping().await.unwrap(); // opens all connections
    *user.lock().unwrap() = "second";
    let deadline = Instant::now() + MAX_WAIT;
    while client.stats().reauthentications < 3 {
        assert!(Instant::now() < deadline, "{:?}", client.stats());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    for _ in 0..10 {
        assert_eq!(whoami().await.unwrap(), "second");
    }
    stop.store(true, Ordering::Relaxed);
    load.await.unwrap();
    assert_eq!(client.stats().disconnects, 0, "rotation should not close connections");
    let wrong = cluster.builder().credentials(Credentials::new("first", "wrong"));
    assert_connect_fails(&wrong, "WRONGPASS").await;
}

/// Provides credentials for the user whose name is currently stored.
struct NamedUser(Arc<std::sync::Mutex<&'static str>>);

impl CredentialsProvider for NamedUser {
    fn fetch(&self) -> Fetching<'_, Issued> {
        let credentials = Credentials::new(&self.0.lock().unwrap(), "secret");
        Box::pin(async { Ok(Issued { credentials, valid_for: Some(Duration::from_millis(20)) }) })
    }
}

async fn connection_that_was_in_use_during_a_rotation_is_not_reused(binary: &Path) {
    let server = Server::start(binary, &[]);
    for (user, keys) in [("first", "~old"), ("second", "~new")] {
        server.call(&["ACL", "SETUSER", user, "on", ">secret", keys, "+@all"]);
    }
    let user = Arc::new(std::sync::Mutex::new("first"));
    let builder = Client::builder().seed(&server.addr()).unwrap().timeout(MAX_WAIT);
    let client = builder.credentials_provider(NamedUser(user.clone())).connect().await.unwrap();
    client.ping().await.unwrap();
    let watch = client.watch(["old"]).await.unwrap();
    *user.lock().unwrap() = "second";
    let deadline = Instant::now() + MAX_WAIT;
    while client.stats().reauthentications == 0 {
        assert!(Instant::now() < deadline, "{:?}", client.stats());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // This returns the connection to the pool.
    watch.exec().await.unwrap();
    assert_eq!(client.blocking().blpop(["new"], 0.01).await.unwrap(), None);
}

async fn standalone_server_follows_its_seed_source(binary: &Path) {
    let mut first = Server::start(binary, &[]);
    let second = Server::start(binary, &[]);
    let path = std::env::temp_dir().join(format!("tsubame-seeds-{}", rand::random::<u32>()));
    std::fs::write(&path, first.addr()).unwrap();
    let client = Client::builder()
        .seed_source(FileSeeds::new(&path))
        .mode(Mode::Standalone)
        .timeout(MAX_WAIT)
        .unavailable_wait(MAX_WAIT)
        .connect()
        .await
        .unwrap();
    client.set("a", 1).await.unwrap();
    std::fs::write(&path, second.addr()).unwrap();
    first.kill();
    // The command may be written before the disconnect is detected, so allow a retry.
    assert_eq!(client.set("b", 2).idempotent().await.unwrap().as_deref(), Some(&b"OK"[..]));
    assert!(second.call(&["GET", "b"]).contains('2'));
    std::fs::remove_file(&path).unwrap();
}

async fn seeds_come_from_a_file(binary: &Path) {
    let server = Server::start(binary, &[]);
    let path = std::env::temp_dir().join(format!("tsubame-seeds-{}", rand::random::<u32>()));
    std::fs::write(&path, format!("# the only one\n{}\n", server.addr())).unwrap();
    let client = Client::builder().seed_source(FileSeeds::new(&path)).connect().await.unwrap();
    client.set("a", 1).await.unwrap();
    std::fs::remove_file(&path).unwrap();
    let missing = Client::builder().seed_source(FileSeeds::new(&path));
    assert_connect_fails(&missing, "seed source").await;
}
