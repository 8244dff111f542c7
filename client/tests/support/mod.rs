//! Starts and stops real servers for the tests.
//!
//! [`tsubame`] is the server of this workspace: `TSUBAME_TEST_SERVER` if it is set, or else the
//! binary in the test's target directory, which is rebuilt unless it is newer than the sources.
//! [`valkey`] is located in the same way as for the doctests. If a server is unavailable, the test
//! is skipped with a message.

#![allow(dead_code, unreachable_pub, reason = "each test file uses only some of the helpers")]

pub mod tls;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime};

use tsubame_client::{Client, ClientBuilder, Slot};
use tsubame_client_testing::servers::{free_port, remove_server_dir};

/// A timeout that only a failing test reaches, even on a busy machine.
pub const MAX_WAIT: Duration = Duration::from_secs(60);

/// Returns the path of this workspace's server.
pub fn tsubame() -> Option<PathBuf> {
    static FOUND: OnceLock<Option<PathBuf>> = OnceLock::new();
    FOUND
        .get_or_init(|| {
            std::env::var_os("TSUBAME_TEST_SERVER").map_or_else(build, |path| Some(path.into()))
        })
        .clone()
}

/// Returns the latest modification time of any file under `dir`.
fn latest_mtime(dir: &Path) -> Option<SystemTime> {
    let entries = std::fs::read_dir(dir).ok()?.flatten();
    entries
        .filter_map(|entry| match entry.file_type().ok()? {
            kind if kind.is_dir() => latest_mtime(&entry.path()),
            _ => entry.metadata().ok()?.modified().ok(),
        })
        .max()
}

/// Builds the server with the test's profile, unless it is up to date. Cargo itself would always
/// rebuild it, because workspace tests enable different features of its dependencies.
fn build() -> Option<PathBuf> {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent()?;
    if !workspace.join("src/main.rs").is_file() {
        eprintln!(
            "skipped: the server sources were not found; set TSUBAME_TEST_SERVER to the server \
             binary"
        );
        return None;
    }
    // The test executable is target/PROFILE/deps/NAME.
    let test = std::env::current_exe().unwrap();
    let profile = test.parent().unwrap().parent().unwrap();
    let name = profile.file_name().unwrap().to_str().unwrap();
    let binary = profile.join("tsubame");
    let built = binary.metadata().and_then(|it| it.modified()).ok();
    if built.is_some() && built > latest_mtime(&workspace.join("src")) {
        return Some(binary);
    }
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let status = Command::new(cargo)
        .args(["build", "--quiet", "--bin", "tsubame", "--profile"])
        .arg(if name == "debug" { "dev" } else { name })
        .arg("--manifest-path")
        .arg(workspace.join("Cargo.toml"))
        .arg("--target-dir")
        .arg(profile.parent().unwrap())
        .status()
        .unwrap();
    assert!(status.success(), "failed to build the server");
    Some(binary)
}

/// Generates one Tsubame test and one Valkey test for each async function, which takes the path of
/// a server binary.
#[macro_export]
macro_rules! on_both_servers {
    ($($name:ident,)*) => {
        mod on_tsubame {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $name() {
                    if let Some(binary) = $crate::support::tsubame() {
                        super::$name(&binary).await;
                    }
                }
            )*
        }
        mod on_valkey {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                #[ignore = "needs valkey-server"]
                async fn $name() {
                    let binary = tsubame_client_testing::servers::valkey();
                    super::$name(&binary.expect("valkey-server is installed")).await;
                }
            )*
        }
    };
}

/// Waits until `condition` returns `true`. Panics with `what` after [`MAX_WAIT`].
pub async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + MAX_WAIT;
    while !condition().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// A server process, killed on drop.
pub struct Server {
    child: Child,
    pub port: u16,
    dir: PathBuf,
}

impl Server {
    pub fn start(binary: &Path, extra: &[&str]) -> Server {
        Self::start_on(binary, free_port, extra)
    }

    fn start_on(binary: &Path, port: impl Fn() -> u16, extra: &[&str]) -> Server {
        Self::spawn(binary, port, "Ready to accept connections", |command, dir, port| {
            command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""]);
            command.args(["--daemonize", "no", "--appendonly", "no", "--dir"]).arg(dir).args(extra);
        })
    }

    /// Starts a primary and its replica, and waits until they are in sync.
    pub async fn start_pair(binary: &Path, extra: &[&str]) -> [Server; 2] {
        let flags = [&["--repl-diskless-sync-delay", "0"], extra].concat();
        let [primary, replica] = [(); 2].map(|()| Self::start(binary, &flags));
        replica.call(&["REPLICAOF", "127.0.0.1", &primary.port.to_string()]);
        wait_until("the replica is in sync", async || replica.reports("master_link_status:up"))
            .await;
        [primary, replica]
    }

    /// Starts the members of Tsubame's replication group `shop`. Also returns their Sentinel ports.
    pub fn start_group(binary: &Path, size: usize) -> (Vec<Server>, Vec<u16>) {
        let ports: Vec<_> = (0..size).map(|_| free_port()).collect();
        let members: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let start = |port| {
            let (sentinel, members) = (free_port(), members.join(","));
            let flags = format!(
                "--group-name shop --group-members {members} --sentinel-port {sentinel} \
                 --cluster-node-timeout 2000 --cluster-bus-secret a-secret-that-only-the-tests-use"
            );
            (Self::start_on(binary, || port, &flags.split(' ').collect::<Vec<_>>()), sentinel)
        };
        ports.into_iter().map(start).unzip()
    }

    /// Starts Valkey as a sentinel. `config` must have a `sentinel monitor` line.
    pub fn start_sentinel(valkey: &Path, config: &str) -> Server {
        Self::spawn(valkey, free_port, "+monitor", |command, dir, port| {
            let file = dir.join("sentinel.conf");
            std::fs::write(&file, format!("port {port}\nbind 127.0.0.1\n{config}")).unwrap();
            command.arg(file).arg("--sentinel").current_dir(dir);
        })
    }

    /// Starts `binary` with the arguments that `configure` sets for a directory and a port, and
    /// waits until its log contains `ready`.
    fn spawn(
        binary: &Path,
        port: impl Fn() -> u16,
        ready: &str,
        configure: impl Fn(&mut Command, &Path, u16),
    ) -> Server {
        for _ in 0..20 {
            let port = port();
            let dir =
                std::env::temp_dir().join(format!("tsubame-client-{}-{port}", std::process::id()));
            std::fs::create_dir_all(&dir).unwrap();
            let log = dir.join("server.log");
            let mut command = Command::new(binary);
            configure(&mut command, &dir, port);
            let mut child = command
                .stdout(std::fs::File::create(&log).unwrap())
                .stderr(Stdio::null())
                .spawn()
                .unwrap();
            let deadline = Instant::now() + MAX_WAIT;
            while Instant::now() < deadline {
                // A server accepts connections before binding its bus port, which can fail.
                if std::fs::read_to_string(&log).unwrap().contains(ready) {
                    return Server { child, port, dir };
                }
                if child.try_wait().unwrap().is_some() {
                    break; // another process took the port
                }
                std::thread::sleep(Duration::from_millis(20));
            }
            let _ = child.kill();
            let _ = child.wait();
        }
        panic!("failed to start {}", binary.display());
    }

    pub fn addr(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns a builder whose time limits suffice on a busy machine.
    pub fn builder(&self) -> ClientBuilder {
        let builder = Client::builder().seed(&self.addr()).unwrap();
        builder.timeout(MAX_WAIT).connect_timeout(MAX_WAIT).unresponsive_after(MAX_WAIT)
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends one command on a new connection and returns the raw reply.
    pub fn call(&self, args: &[&str]) -> String {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        // Time out, so that a hung server is killed when the test ends.
        stream.set_read_timeout(Some(MAX_WAIT)).unwrap();
        let mut request = format!("*{}\r\n", args.len());
        for arg in args {
            request.push_str(&format!("${}\r\n{arg}\r\n", arg.len()));
        }
        stream.write_all(request.as_bytes()).unwrap();
        let mut reply = Vec::new();
        let mut buffer = [0; 65536];
        while reply_end(&reply).is_none() {
            match stream.read(&mut buffer) {
                Ok(0) | Err(_) => break,
                Ok(n) => reply.extend_from_slice(&buffer[..n]),
            }
        }
        String::from_utf8_lossy(&reply).into_owned()
    }

    /// Returns `true` if the output of `INFO` has this line.
    pub fn reports(&self, line: &str) -> bool {
        self.call(&["INFO"]).lines().any(|reported| reported == line)
    }

    /// Stops the process with SIGSTOP. Its port still accepts connections.
    pub fn freeze(&self) {
        let script = format!("kill -STOP {}", self.pid());
        assert!(Command::new("sh").args(["-c", &script]).status().unwrap().success());
    }

    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Returns the total calls in `INFO commandstats` of commands whose name starts with one of
    /// `prefixes`.
    pub fn calls(&self, prefixes: &[&str]) -> u64 {
        let stats = self.call(&["INFO", "commandstats"]);
        stats
            .lines()
            .filter_map(|line| line.strip_prefix("cmdstat_"))
            .filter(|line| prefixes.iter().any(|prefix| line.starts_with(prefix)))
            .filter_map(|line| line.split("calls=").nth(1)?.split(',').next()?.parse::<u64>().ok())
            .sum()
    }
}

/// Returns the length of the RESP2 reply at the start of `bytes`, or `None` if it is incomplete.
fn reply_end(bytes: &[u8]) -> Option<usize> {
    let line = bytes.windows(2).position(|pair| pair == b"\r\n")? + 2;
    let count: i64 = std::str::from_utf8(&bytes[1..line - 2]).ok()?.parse().unwrap_or(-1);
    match bytes[0] {
        b'$' if count >= 0 => {
            let end = line + count as usize + 2;
            (bytes.len() >= end).then_some(end)
        }
        b'*' => (0..count).try_fold(line, |at, _| Some(at + reply_end(&bytes[at..])?)),
        _ => Some(line),
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        remove_server_dir(&self.dir);
    }
}

/// A cluster of real servers.
pub struct Cluster {
    pub servers: Vec<Server>,
}

impl Cluster {
    pub fn start(binary: &Path, n: usize) -> Cluster {
        let flags = ["--cluster-enabled", "yes", "--cluster-node-timeout", "2000"];
        let servers: Vec<Server> = (0..n).map(|_| Server::start(binary, &flags)).collect();
        for (index, server) in servers.iter().enumerate() {
            let first = (16384 * index / n).to_string();
            let last = (16384 * (index + 1) / n - 1).to_string();
            assert!(server.call(&["CLUSTER", "ADDSLOTSRANGE", &first, &last]).starts_with("+OK"));
            server.call(&["CLUSTER", "SET-CONFIG-EPOCH", &(index + 1).to_string()]);
            for other in &servers {
                server.call(&["CLUSTER", "MEET", "127.0.0.1", &other.port.to_string()]);
            }
        }
        let deadline = Instant::now() + MAX_WAIT;
        let complete = |server: &Server| {
            server.call(&["CLUSTER", "INFO"]).contains("cluster_state:ok")
                && server.call(&["CLUSTER", "NODES"]).matches("connected").count() == n
                && server.call(&["CLUSTER", "SLOTS"]).matches("127.0.0.1").count() == n
        };
        while !servers.iter().all(complete) {
            assert!(Instant::now() < deadline, "the cluster did not form");
            std::thread::sleep(Duration::from_millis(100));
        }
        Cluster { servers }
    }

    /// Starts `n` primaries with one replica each. Returns `None` if replication cannot be set up.
    pub fn start_with_replicas(binary: &Path, n: usize) -> Option<Cluster> {
        let mut cluster = Cluster::start(binary, n);
        for primary in &cluster.servers {
            primary.call(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
            // `CLUSTER SLOTS` omits a replica until it has received data, such as a ping.
            primary.call(&["CONFIG", "SET", "repl-ping-replica-period", "1"]);
        }
        let flags = ["--cluster-enabled", "yes", "--cluster-node-timeout", "2000"];
        let first = cluster.servers[0].port.to_string();
        let replicas: Vec<Server> = (0..n).map(|_| Server::start(binary, &flags)).collect();
        for replica in &replicas {
            replica.call(&["CLUSTER", "MEET", "127.0.0.1", &first]);
        }
        let deadline = Instant::now() + MAX_WAIT;
        for (replica, primary) in replicas.iter().zip(&cluster.servers) {
            let id = primary.call(&["CLUSTER", "MYID"]).lines().nth(1)?.to_owned();
            loop {
                let reply = replica.call(&["CLUSTER", "REPLICATE", &id]);
                if reply.starts_with("+OK") {
                    break;
                }
                if !reply.to_lowercase().contains("unknown node") || Instant::now() > deadline {
                    eprintln!("CLUSTER REPLICATE: {reply}");
                    return None;
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        }
        let complete = |server: &Server| {
            server.call(&["CLUSTER", "SLOTS"]).matches("127.0.0.1").count() == 2 * n
        };
        let synced =
            |server: &Server| server.call(&["INFO", "replication"]).contains("link_status:up");
        // A client may get the topology from any node, including a replica.
        let ready = |replica: &Server| complete(replica) && synced(replica);
        while !cluster.servers.iter().all(complete) || !replicas.iter().all(ready) {
            if Instant::now() > deadline {
                return None;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        cluster.servers.extend(replicas);
        Some(cluster)
    }

    pub fn builder(&self) -> ClientBuilder {
        // The default timeout may be too short on a busy machine.
        let base = Client::builder().timeout(MAX_WAIT);
        self.servers.iter().fold(base, |builder, server| builder.seed(&server.addr()).unwrap())
    }

    pub async fn client(&self) -> Client {
        self.builder().connect().await.unwrap()
    }

    /// Returns a client with a client-side cache, or `None` if the server lacks `CLIENT TRACKING`.
    pub async fn caching_client(&self) -> Option<Client> {
        let reply = self.servers[0].call(&["CLIENT", "TRACKING", "OFF"]);
        if !reply.starts_with("+OK") {
            eprintln!("skipped: the server has no CLIENT TRACKING: {reply}");
            return None;
        }
        Some(self.builder().client_side_cache(1 << 20).connect().await.unwrap())
    }

    /// Migrates `slot` and its `keys` between two servers with `CLUSTER SETSLOT` and `MIGRATE`.
    /// Returns an error if a command fails.
    pub fn move_slot(&self, slot: Slot, from: u16, to: u16, keys: &[&str]) -> Result<(), String> {
        let id =
            |port| self.server(port).call(&["CLUSTER", "MYID"]).lines().nth(1).map(str::to_owned);
        let (from_id, to_id) = (id(from).ok_or("no id")?, id(to).ok_or("no id")?);
        let slot = slot.to_string();
        let run = |port, args: &[&str]| match self.server(port).call(args) {
            reply if reply.starts_with('+') => Ok(()),
            reply => Err(format!("{args:?}: {reply}")),
        };
        run(to, &["CLUSTER", "SETSLOT", &slot, "IMPORTING", &from_id])?;
        run(from, &["CLUSTER", "SETSLOT", &slot, "MIGRATING", &to_id])?;
        for key in keys {
            run(from, &["MIGRATE", "127.0.0.1", &to.to_string(), key, "0", "60000"])?;
        }
        run(to, &["CLUSTER", "SETSLOT", &slot, "NODE", &to_id])?;
        run(from, &["CLUSTER", "SETSLOT", &slot, "NODE", &to_id])
    }

    /// Tells all servers again that the server on port `owner` owns `slot`.
    pub fn settle(&self, slot: Slot, owner: u16) {
        let id = self.server(owner).call(&["CLUSTER", "MYID"]);
        let (slot, id) = (slot.to_string(), id.lines().nth(1).unwrap());
        for server in &self.servers {
            server.call(&["CLUSTER", "SETSLOT", &slot, "NODE", id]);
        }
    }

    pub fn server(&self, port: u16) -> &Server {
        self.servers.iter().find(|server| server.port == port).unwrap()
    }
}
