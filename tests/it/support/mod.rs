//! Shared helpers for the integration tests: a server process on a free port, and a client that
//! preserves the RESP type of each reply.
//!
//! The server under test is the binary of this build. Set `TSUBAME_TEST_SERVER` to use another
//! binary, for example to validate the expectations against Valkey. Set `TSUBAME_TEST_TIERED` to
//! start that server with [`DEMOTE_ALL`], or `TSUBAME_TEST_COMPACT` for [`COMPACT_ALL`].

pub(crate) mod commands;
pub(crate) mod feed;
pub(crate) mod lock_holder;

use std::cell::Cell;
use std::fmt;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tsubame_transport::PROTOCOL_ERROR_PREFIX;

/// Timeout that ends a test that hangs. It is long so that no test fails on a loaded machine.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of server log lines to print when a test fails.
const LOG_TAIL_LINES: usize = 100;

thread_local! {
    /// How long this test waits for a reply, a condition or the start of a server.
    pub(crate) static TIMEOUT: Cell<Duration> = const { Cell::new(TEST_TIMEOUT) };
    static ALLOWS_PROTOCOL_ERRORS: Cell<bool> = const { Cell::new(false) };
}

/// Declares that this test sends invalid data on a link between servers. Any other test fails if
/// one of its servers logs a protocol error.
pub(crate) fn allow_protocol_errors() {
    ALLOWS_PROTOCOL_ERRORS.set(true);
}

/// Fails the test if a server's `log` has a protocol error that the test has not allowed.
pub(crate) fn assert_no_protocol_error(log: &str) {
    if !std::thread::panicking() && !ALLOWS_PROTOCOL_ERRORS.get() {
        let error = log.lines().find(|line| line.contains(PROTOCOL_ERROR_PREFIX));
        assert_eq!(error, None, "a server logged a protocol error");
    }
}

/// The options that move every value to tiered storage after every command.
pub(crate) const DEMOTE_ALL: &[&str] = &[
    "--tiered-storage-path",
    "tier",
    "--tiered-storage-size",
    "64mb",
    "--tiered-storage-demote-all",
    "yes",
];

/// For tests that fill memory with repetitive strings, and rely on their size.
pub(crate) const UNCOMPRESSED: &[&str] = &["--string-compression", "no"];

/// The options that make every value compact after every write.
pub(crate) const COMPACT_ALL: &[&str] = &["--compact-all", "yes"];

/// A server process with its own temporary directory. Dropping it kills the process.
pub(crate) struct Server {
    child: Child,
    dir: PathBuf,
    binary: PathBuf,
    env: Vec<(&'static str, String)>,
    pub(crate) port: u16,
}

impl Server {
    /// Starts the server under test.
    pub(crate) fn start(options: &[&str]) -> Self {
        Self::start_binary(&Self::binary(), options)
    }

    /// Starts a server with the identity of Valkey that accepts `DEBUG`.
    pub(crate) fn start_as_valkey(options: &[&str]) -> Self {
        commands::start(&[AS_VALKEY, options].concat())
    }

    pub(crate) fn start_binary(binary: &Path, options: &[&str]) -> Self {
        // Another process may take the port between the probe and the server's bind.
        for _ in 0..5 {
            if let Some(server) = Self::try_start(binary, None, options, &[]) {
                return server;
            }
        }
        panic!("{} did not reply to PING", binary.display());
    }

    /// Starts the server under test with a configuration file, written to `test.conf` in its
    /// directory.
    pub(crate) fn start_with_file(lines: &str) -> Self {
        let server = (0..5).find_map(|_| Self::try_start(&Self::binary(), Some(lines), &[], &[]));
        server.expect("the server replies to PING")
    }

    /// Starts the server under test with additional environment variables.
    pub(crate) fn start_with_env(options: &[&str], env: &[(&'static str, String)]) -> Self {
        let server = (0..5).find_map(|_| Self::try_start(&Self::binary(), None, options, env));
        server.expect("the server replies to PING")
    }

    /// Returns the output of a server that must refuse to start with these options.
    pub(crate) fn startup_error(options: &[&str]) -> String {
        let port = free_port().to_string();
        let mut command = Command::new("timeout");
        command.arg(TEST_TIMEOUT.as_secs().to_string()).arg(Self::binary());
        let output = command.args(["--port", &port]).args(options).output();
        let output = output.expect("the server under test runs");
        // `timeout` exits with status 124 after it has stopped the server.
        assert!(!matches!(output.status.code(), Some(0 | 124)), "the server started unexpectedly");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    pub(crate) fn binary() -> PathBuf {
        std::env::var_os("TSUBAME_TEST_SERVER")
            .map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_tsubame")), PathBuf::from)
    }

    fn try_start(
        binary: &Path,
        file: Option<&str>,
        options: &[&str],
        env: &[(&'static str, String)],
    ) -> Option<Self> {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let dir = std::env::temp_dir().join(format!("tsubame-it-{}-{number}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("the temporary directory is writable");
        if let Some(lines) = file {
            std::fs::write(dir.join("test.conf"), lines).expect("the directory exists");
        }
        let port = free_port();
        let child = spawn(binary, &dir, port, options, env);
        let mut server = Server { child, dir, port, binary: binary.to_owned(), env: env.to_vec() };
        server.wait_until_ready().then_some(server)
    }

    /// Stops the server with SIGTERM and restarts it with the same files and port.
    pub(crate) fn restart(&mut self, options: &[&str]) {
        let pid = self.pid().to_string();
        assert!(Command::new("kill").arg(pid).status().is_ok_and(|status| status.success()));
        wait_until("the server exits", || self.has_exited());
        self.start_again(options);
    }

    /// Kills the server with SIGKILL, to simulate a crash.
    pub(crate) fn kill(&mut self) {
        self.child.kill().expect("the server is a child process");
        self.child.wait().expect("the server is a child process");
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.pid() as i32).expect("a valid PID");
        kill_process(pid, signal).expect("the process has not been reaped");
        // The other threads keep running until the one that receives SIGSTOP handles it.
        if signal == Signal::STOP {
            let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            let status = waitid(WaitId::Pid(pid), options).expect("the server is a child process");
            assert!(status.is_some_and(|it| it.stopped()), "the server exited instead of stopping");
        }
    }

    /// Restarts a server that has exited, with the same files and port.
    pub(crate) fn start_again(&mut self, options: &[&str]) {
        self.spawn_again(options);
        assert!(self.wait_until_ready(), "the server did not restart");
    }

    /// Like [`Server::start_again`], with another server binary.
    pub(crate) fn start_again_as(&mut self, binary: PathBuf, options: &[&str]) {
        self.binary = binary;
        self.start_again(options);
    }

    /// Like [`Server::start_again`], but does not wait until the server is ready.
    pub(crate) fn spawn_again(&mut self, options: &[&str]) {
        self.child = spawn(&self.binary, &self.dir, self.port, options, &self.env);
    }

    fn wait_until_ready(&mut self) -> bool {
        let deadline = Instant::now() + TIMEOUT.get();
        while Instant::now() < deadline && !self.has_exited() {
            if let Ok(mut client) = Client::connect(self.port) {
                // With `requirepass` the reply is an error, which is fine. Only `LOADING` means
                // that the server is not ready.
                let is_loaded = |reply: Reply| !reply.to_string().starts_with("-LOADING");
                let is_ready =
                    client.send(&[b"PING"]).is_ok() && client.read().is_ok_and(is_loaded);
                client.close();
                if is_ready {
                    return true;
                }
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        eprintln!("server log:\n{}", self.log());
        false
    }

    /// Suspends the process with SIGSTOP while `action` runs. The server then receives everything
    /// that was sent meanwhile at once.
    pub(crate) fn while_stopped(&self, action: impl FnOnce()) {
        self.signal(Signal::STOP);
        action();
        self.signal(Signal::CONT);
    }

    pub(crate) fn client(&self) -> Client {
        Client::connect(self.port).expect("a running server accepts connections")
    }

    pub(crate) fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the highest resident memory that the process has had, in bytes.
    pub(crate) fn peak_rss(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()));
        let status = status.expect("the server is running");
        let mut words = status.split_whitespace().skip_while(|word| *word != "VmHWM:");
        words.nth(1).and_then(|kb| kb.parse::<u64>().ok()).expect("a peak") * 1024
    }

    /// Returns the commands appended to the operation log since the previous call, as a replica
    /// would receive them. The first call starts the logging.
    pub(crate) fn take_oplog(&self) -> Vec<Request> {
        match self.client().call(&["DEBUG", "OPLOG"]) {
            Reply::Bulk(stream) => decode(&stream),
            other => panic!("unexpected reply to DEBUG OPLOG: {other}"),
        }
    }

    /// Returns the server's working directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn log(&self) -> String {
        let log = std::fs::read(self.dir.join("server.log")).unwrap_or_default();
        String::from_utf8_lossy(&log[log.len().saturating_sub(4000)..]).into_owned()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let log = std::fs::read(self.dir.join("server.log")).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        if std::thread::panicking() {
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
            eprintln!("Last log lines of the server on port {}:\n{tail}", self.port);
        }
        // Both calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = std::fs::remove_dir_all(&self.dir);
        assert_no_protocol_error(&log);
    }
}

/// Spawns a server that keeps its files and log in `dir`. Uses the `test.conf` in that directory,
/// if there is one.
fn spawn(binary: &Path, dir: &Path, port: u16, options: &[&str], env: &[(&str, String)]) -> Child {
    let log = File::options().create(true).append(true).open(dir.join("server.log"));
    let log = log.expect("the directory exists");
    let file = Some(dir.join("test.conf")).filter(|path| path.is_file());
    let is_tiered = std::env::var_os("TSUBAME_TEST_TIERED").is_some()
        && binary == Server::binary()
        && !options.contains(&DEMOTE_ALL[0]);
    let is_compact =
        std::env::var_os("TSUBAME_TEST_COMPACT").is_some() && binary == Server::binary();
    // A test that chooses a number of workers wants its few connections on different ones.
    let is_spread = options.contains(&"--threads");
    Command::new(binary)
        .args(file)
        .args(if is_spread { &["--connection-migration", "no"][..] } else { &[] })
        .args(if is_compact { COMPACT_ALL } else { &[] })
        .args(if is_tiered { DEMOTE_ALL } else { &[] })
        .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""])
        .args(["--daemonize", "no", "--dir"])
        .arg(dir)
        .args(options)
        .envs(env.iter().cloned())
        .current_dir(dir)
        .stdin(Stdio::null())
        .stdout(log.try_clone().expect("a file handle can be cloned"))
        .stderr(log)
        .spawn()
        .unwrap_or_else(|error| panic!("failed to start {}: {error}", binary.display()))
}

/// Compiles `preload.c`, and returns the environment variable that loads it.
pub(crate) fn preload_faults() -> (&'static str, String) {
    static LIBRARY: LazyLock<String> = LazyLock::new(|| {
        let library = format!("{}/preload.so", env!("CARGO_TARGET_TMPDIR"));
        let temporary = format!("{library}.{}", std::process::id());
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/support/preload.c");
        let args = ["-shared", "-fPIC", "-o", &temporary, source, "-ldl"];
        assert!(Command::new("cc").args(args).status().expect("a C compiler").success());
        std::fs::rename(temporary, &library).expect("the directory is writable");
        library
    });
    ("LD_PRELOAD", LIBRARY.clone())
}

/// Returns the Valkey server that tests compare with: `TSUBAME_REFERENCE`, or else `valkey-server`.
pub(crate) fn valkey() -> PathBuf {
    std::env::var_os("TSUBAME_REFERENCE").map_or_else(|| program("valkey-server"), PathBuf::from)
}

/// Returns Redis 8.8, the server whose identity is the default.
pub(crate) fn redis() -> PathBuf {
    program("redis-server-8.8")
}

/// The options that select the identity of Valkey.
pub(crate) const AS_VALKEY: &[&str] = &["--extended-redis-compatibility", "no"];

/// Finds a program in `PATH`, and panics if it is missing. A test that needs a program must be
/// marked `#[ignore]`, so that it cannot pass without running.
pub(crate) fn program(name: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|dir| dir.join(name)).find(|file| file.is_file());
    found.unwrap_or_else(|| panic!("{name} is not in PATH; `scripts/test extended` installs it"))
}

/// Returns a free port whose cluster bus port is also free. Both are below the ephemeral range,
/// where an outgoing connection could take them before the server binds.
pub(crate) fn free_port() -> u16 {
    free_ports(1)
}

/// Returns the first of `count` consecutive free ports. Ports are allocated sequentially, so no
/// test gets a port that another is about to bind or will reuse after a restart.
pub(crate) fn free_ports(count: u16) -> u16 {
    const FIRST: u32 = 10_240;
    const PORTS: u32 = 10_000;
    static NEXT: LazyLock<AtomicU32> = LazyLock::new(|| rand::random_range(0..PORTS).into());
    let is_free = |port: u16| {
        let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
        is_free(port) && is_free(port + 10_000)
    };
    loop {
        let offset = NEXT.fetch_add(count.into(), Ordering::Relaxed) % PORTS;
        let first = (FIRST + offset) as u16;
        if offset + u32::from(count) <= PORTS && (first..first + count).all(is_free) {
            return first;
        }
    }
}

/// A reply with its RESP type. Doubles and big numbers are kept as text.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Reply {
    Simple(Vec<u8>),
    Error(Vec<u8>),
    Int(i64),
    Bulk(Vec<u8>),
    NullBulk,
    NullArray,
    Null,
    Array(Vec<Reply>),
    Map(Vec<(Reply, Reply)>),
    Set(Vec<Reply>),
    Push(Vec<Reply>),
    Double(Vec<u8>),
    Bool(bool),
    BigNumber(Vec<u8>),
    BulkError(Vec<u8>),
    Verbatim(Vec<u8>),
}

/// Escapes unprintable bytes, but leaves single quotes as they are.
fn escape_text(text: &[u8]) -> String {
    text.escape_ascii().to_string().replace("\\'", "'")
}

impl fmt::Display for Reply {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |out: &mut fmt::Formatter<'_>, open: &str, items: &[Reply], close: &str| {
            out.write_str(open)?;
            for (index, item) in items.iter().enumerate() {
                write!(out, "{}{item}", if index > 0 { ", " } else { "" })?;
            }
            out.write_str(close)
        };
        match self {
            Reply::Simple(text) => write!(out, "+{}", escape_text(text)),
            Reply::Error(text) => write!(out, "-{}", escape_text(text)),
            Reply::Int(number) => write!(out, ":{number}"),
            Reply::Bulk(text) => write!(out, "\"{}\"", text.escape_ascii()),
            Reply::NullBulk => out.write_str("$-1"),
            Reply::NullArray => out.write_str("*-1"),
            Reply::Null => out.write_str("_"),
            Reply::Array(items) => list(out, "[", items, "]"),
            Reply::Set(items) => list(out, "~[", items, "]"),
            Reply::Push(items) => list(out, ">[", items, "]"),
            Reply::Map(pairs) => {
                out.write_str("%{")?;
                for (index, (key, value)) in pairs.iter().enumerate() {
                    write!(out, "{}{key}: {value}", if index > 0 { ", " } else { "" })?;
                }
                out.write_str("}")
            }
            Reply::Double(text) => write!(out, ",{}", text.escape_ascii()),
            Reply::Bool(value) => write!(out, "#{value}"),
            Reply::BigNumber(text) => write!(out, "({}", text.escape_ascii()),
            Reply::BulkError(text) => write!(out, "!{}", text.escape_ascii()),
            Reply::Verbatim(text) => write!(out, "={}", text.escape_ascii()),
        }
    }
}

/// The transport of a client, such as plain TCP or TLS.
pub(crate) trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// A blocking client connection. A closed connection is reported as `UnexpectedEof`.
pub(crate) struct Client {
    stream: Box<dyn Stream>,
    socket: TcpStream,
    input: Vec<u8>,
    consumed: usize,
}

impl Client {
    pub(crate) fn connect(port: u16) -> io::Result<Self> {
        Self::connect_with_layer(port, |socket| Ok(Box::new(socket)))
    }

    /// Like [`Client::connect`], but wraps the socket with `layer`.
    pub(crate) fn connect_with_layer(
        port: u16,
        layer: impl FnOnce(TcpStream) -> io::Result<Box<dyn Stream>>,
    ) -> io::Result<Self> {
        let socket = TcpStream::connect(("127.0.0.1", port))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT.get()))?;
        socket.set_write_timeout(Some(TIMEOUT.get()))?;
        let stream = layer(socket.try_clone()?)?;
        Ok(Client { stream, socket, input: Vec::new(), consumed: 0 })
    }

    /// Sends one command and waits for its reply.
    pub(crate) fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Reply {
        self.send(args).expect("the server accepts the request");
        self.read().expect("the server replies")
    }

    pub(crate) fn send<A: AsRef<[u8]>>(&mut self, args: &[A]) -> io::Result<()> {
        let mut request = Vec::new();
        encode(&mut request, args);
        self.send_raw(&request)
    }

    pub(crate) fn send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)?;
        self.stream.flush()
    }

    /// Closes the write half of the connection.
    pub(crate) fn shutdown_write(&mut self) -> io::Result<()> {
        self.socket.shutdown(std::net::Shutdown::Write)
    }

    /// Closes the connection and waits until the server has closed it too. After a plain drop, the
    /// server may still count and list the client.
    pub(crate) fn close(mut self) {
        if self.shutdown_write().is_ok() {
            while self.fill_buffer().is_ok() {}
        }
    }

    /// Returns `true` if unread input has arrived or the connection is closed. Does not block.
    pub(crate) fn has_reply(&self) -> bool {
        self.socket.set_nonblocking(true).expect("the socket is open");
        let peeked = self.socket.peek(&mut [0]);
        self.socket.set_nonblocking(false).expect("the socket is open");
        self.consumed < self.input.len()
            || !peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    pub(crate) fn read(&mut self) -> io::Result<Reply> {
        let line = self.read_line()?;
        let (kind, rest) = line.split_first().ok_or_else(|| malformed("an empty line"))?;
        Ok(match kind {
            b'+' => Reply::Simple(rest.to_vec()),
            b'-' => Reply::Error(rest.to_vec()),
            b':' => Reply::Int(parse_integer(rest)?),
            b',' => Reply::Double(rest.to_vec()),
            b'(' => Reply::BigNumber(rest.to_vec()),
            b'#' => Reply::Bool(rest == b"t"),
            b'_' => Reply::Null,
            b'$' | b'=' | b'!' => {
                let length = parse_integer(rest)?;
                if length < 0 {
                    return Ok(Reply::NullBulk);
                }
                let text = self.read_payload(length as usize)?;
                match kind {
                    b'$' => Reply::Bulk(text),
                    b'!' => Reply::BulkError(text),
                    _ => Reply::Verbatim(text),
                }
            }
            b'*' | b'~' | b'>' => {
                let length = parse_integer(rest)?;
                if length < 0 {
                    return Ok(Reply::NullArray);
                }
                let items = (0..length).map(|_| self.read()).collect::<io::Result<Vec<_>>>()?;
                match kind {
                    b'*' => Reply::Array(items),
                    b'~' => Reply::Set(items),
                    _ => Reply::Push(items),
                }
            }
            b'%' => {
                let pairs = (0..parse_integer(rest)?).map(|_| Ok((self.read()?, self.read()?)));
                Reply::Map(pairs.collect::<io::Result<Vec<_>>>()?)
            }
            _ => return Err(malformed(&line.escape_ascii().to_string())),
        })
    }

    fn read_line(&mut self) -> io::Result<Vec<u8>> {
        loop {
            let pending = &self.input[self.consumed..];
            if let Some(end) = pending.windows(2).position(|pair| pair == b"\r\n") {
                let line = pending[..end].to_vec();
                self.consumed += end + 2;
                return Ok(line);
            }
            self.fill_buffer()?;
        }
    }

    fn read_payload(&mut self, length: usize) -> io::Result<Vec<u8>> {
        while self.input.len() - self.consumed < length + 2 {
            self.fill_buffer()?;
        }
        let text = self.input[self.consumed..self.consumed + length].to_vec();
        self.consumed += length + 2;
        Ok(text)
    }

    fn fill_buffer(&mut self) -> io::Result<()> {
        self.input.drain(..self.consumed);
        self.consumed = 0;
        let mut chunk = [0; 16 * 1024];
        let length = match self.stream.read(&mut chunk) {
            // With a receive timeout, Linux does not restart the call after a stop or a signal.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            result => result?,
        };
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.input.extend_from_slice(&chunk[..length]);
        Ok(())
    }
}

/// The arguments of a command, including its name.
pub(crate) type Request = Vec<Vec<u8>>;

/// Parses a stream of RESP requests.
pub(crate) fn decode(mut stream: &[u8]) -> Vec<Request> {
    let read_number = |rest: &mut &[u8]| {
        let end = rest.iter().position(|byte| *byte == b'\r').expect("a line");
        let read_number: usize = String::from_utf8_lossy(&rest[1..end]).parse().expect("a number");
        *rest = &rest[end + 2..];
        read_number
    };
    let read_arg = |rest: &mut &[u8]| {
        let length = read_number(rest);
        let read_arg = rest[..length].to_vec();
        *rest = &rest[length + 2..];
        read_arg
    };
    let mut requests = Vec::new();
    while !stream.is_empty() {
        let arg_count = read_number(&mut stream);
        requests.push((0..arg_count).map(|_| read_arg(&mut stream)).collect());
    }
    requests
}

/// Appends one command to `request` in RESP format.
pub(crate) fn encode<A: AsRef<[u8]>>(request: &mut Vec<u8>, args: &[A]) {
    request.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
    for arg in args {
        let arg = arg.as_ref();
        request.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        request.extend_from_slice(arg);
        request.extend_from_slice(b"\r\n");
    }
}

fn parse_integer(text: &[u8]) -> io::Result<i64> {
    std::str::from_utf8(text)
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| malformed(&text.escape_ascii().to_string()))
}

fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("malformed reply: {what}"))
}

/// Returns `true` if the test runs in its own network and mount namespaces. Otherwise reruns the
/// test in new ones, after the shell command `setup`, and returns `false`.
pub(crate) fn in_namespace(setup: &str) -> bool {
    let thread = std::thread::current();
    let test = thread.name().expect("the harness names the thread after its test");
    const INSIDE: &str = "TSUBAME_TEST_OWN_NAMESPACE";
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let script = format!("ip link set lo up && {setup} && \"$@\"");
    let mut command = Command::new("unshare");
    command.args(["-rnm", "sh", "-c", &script, "sh"]).env(INSIDE, "1");
    let program = std::env::current_exe().expect("the test executable should have a path");
    let output = command.arg(program).args(["--ignored", "--exact", test]).output();
    let output = output.expect("unshare should run");
    let stdout = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(stdout.contains("ok. 1 passed"), "{stdout}");
    false
}

/// Polls until `condition` returns `true`. Panics with `description` after [`TIMEOUT`].
pub(crate) fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT.get();
    while !condition() {
        assert!(Instant::now() < deadline, "timed out: {description}");
        std::thread::sleep(Duration::from_millis(10));
    }
}
