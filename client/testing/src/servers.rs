//! Locates server binaries, and starts and stops server processes.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// Returns the path of the Tsubame binary: `TSUBAME_TEST_SERVER` if it is set, and otherwise the
/// binary in the target directory, which is built if necessary.
pub fn tsubame() -> Option<PathBuf> {
    if let Some(path) = std::env::var_os("TSUBAME_TEST_SERVER") {
        return Some(path.into());
    }
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent()?.parent()?;
    if !workspace.join("src/main.rs").is_file() {
        return None;
    }
    let target = std::env::var_os("CARGO_TARGET_DIR")
        .map_or_else(|| workspace.join("target"), PathBuf::from);
    let find = || {
        let binary_path = |profile| target.join(profile).join("tsubame");
        ["debug", "release"].map(binary_path).into_iter().find(|path| path.is_file())
    };
    find().or_else(|| {
        let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let mut build = Command::new(cargo);
        build.args(["build", "--quiet", "--bin", "tsubame"]).current_dir(workspace);
        assert!(build.status().is_ok_and(|status| status.success()), "failed to build the server");
        find()
    })
}

/// Returns the path of `valkey-server`. Checks `TSUBAME_TEST_VALKEY`, then the cache that
/// `scripts/test` installs into, then `PATH`.
pub fn valkey() -> Option<PathBuf> {
    if let Some(path) = std::env::var_os("TSUBAME_TEST_VALKEY") {
        return Some(path.into());
    }
    let cache = || {
        let env_path = |name: &str| std::env::var_os(name).map(PathBuf::from);
        let user = || env_path("XDG_CACHE_HOME").or_else(|| Some(env_path("HOME")?.join(".cache")));
        env_path("TSUBAME_TEST_CACHE").or_else(|| Some(user()?.join("tsubame-tests")))
    };
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = cache().map(|cache| cache.join("peers")).into_iter();
    dirs.chain(std::env::split_paths(&path))
        .map(|dir| dir.join("valkey-server"))
        .find(|path| path.is_file())
}

/// A server process with its own temporary directory. Dropping it kills the process and removes the
/// directory.
#[derive(Debug)]
pub struct Server {
    child: Child,
    dir: PathBuf,
    /// The port of the server on 127.0.0.1.
    pub port: u16,
}

impl Server {
    /// Starts an empty server with a configuration file and an ACL file. Panics after 20 failed
    /// attempts.
    pub fn start(binary: &Path, cluster: bool) -> Self {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        for _ in 0..20 {
            let number = STARTED.fetch_add(1, Ordering::Relaxed);
            let name = format!("tsubame-doc-{}-{number}", std::process::id());
            let dir = std::env::temp_dir().join(name);
            let port = free_port();
            let cluster = if cluster { "yes" } else { "no" };
            let config = format!(
                "port {port}\nbind 127.0.0.1\nunixsocket {socket}\ndir {dir}\naclfile {dir}/users.acl\n\
                 save \"\"\ndaemonize no\ncluster-enabled {cluster}\ncluster-node-timeout 2000\n\
                 repl-diskless-sync-delay 0\nlogfile server.log\n",
                socket = dir.join("socket").display(),
                dir = dir.display(),
            );
            std::fs::create_dir_all(&dir).expect("failed to create the server directory");
            std::fs::write(dir.join("users.acl"), "").expect("failed to write the ACL file");
            let config_file = dir.join("server.conf");
            std::fs::write(&config_file, config).expect("failed to write the configuration file");
            let child = Command::new(binary)
                .arg(&config_file)
                .current_dir(&dir)
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .expect("failed to spawn the server");
            let mut server = Self { child, dir, port };
            if server.wait_until_ready() {
                return server;
            }
        }
        panic!("failed to start {}", binary.display());
    }

    /// Waits until the server accepts connections. Returns `false` after 30 seconds or if the
    /// process exits, usually because another process took its port.
    fn wait_until_ready(&mut self) -> bool {
        let deadline = Instant::now() + Duration::from_secs(30);
        let socket = self.dir.join("socket");
        while Instant::now() < deadline {
            if std::os::unix::net::UnixStream::connect(&socket).is_ok() {
                return true;
            }
            if !matches!(self.child.try_wait(), Ok(None)) {
                return false;
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        false
    }

    /// Returns the URL of the server's Unix socket.
    pub fn url(&self) -> String {
        format!("unix://{}", self.dir.join("socket").display())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        remove_server_dir(&self.dir);
    }
}

/// Removes the directory of a server that has ended. Panics if its `server.log` reports a protocol
/// error between servers. Prints the end of the log if the test is failing.
pub fn remove_server_dir(dir: &Path) {
    let log = std::fs::read_to_string(dir.join("server.log")).unwrap_or_default();
    let _ = std::fs::remove_dir_all(dir);
    if std::thread::panicking() {
        let lines = Vec::from_iter(log.lines());
        let last = lines[lines.len().saturating_sub(40)..].join("\n");
        eprintln!("Last log lines of the server in {}:\n{last}", dir.display());
    }
    let error = log.lines().find(|line| line.contains("Protocol error on the link"));
    assert!(error.is_none() || std::thread::panicking(), "{error:?}");
}

/// Returns a free port whose cluster bus port (10,000 higher) is also free. Both are below the
/// ephemeral port range, so the kernel does not assign them to other sockets in the meantime.
/// Ports are allocated sequentially, so no thread gets one that another is about to bind.
pub fn free_port() -> u16 {
    const PORTS: u32 = 10_000;
    static NEXT: LazyLock<AtomicU32> = LazyLock::new(|| rand::random_range(0..PORTS).into());
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    loop {
        let port = 11_000 + (NEXT.fetch_add(1, Ordering::Relaxed) % PORTS) as u16;
        if is_free(port) && is_free(port + 10_000) {
            return port;
        }
    }
}
