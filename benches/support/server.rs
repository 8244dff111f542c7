//! Measures commands in a server process with one worker. The commands are sent in long pipelines
//! over a Unix socket, so that system calls are a small part of the time.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Throughput};

use crate::request::encode;

const PIPELINE_DEPTH: usize = 1_000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A server and one connection to it. Dropping it kills the process.
pub(crate) struct Server {
    stream: UnixStream,
    replies: Vec<u8>,
    _process: Process,
}

struct Process {
    child: Child,
    dir: PathBuf,
}

impl Server {
    pub(crate) fn start() -> Self {
        let dir = std::env::temp_dir().join(format!("tsubame-bench-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("failed to create the server's directory");
        let socket = dir.join("socket");
        let child = Command::new(env!("CARGO_BIN_EXE_tsubame"))
            .args(["--port", "0", "--threads", "1", "--save", "", "--unixsocket"])
            .arg(&socket)
            .current_dir(&dir)
            .stdout(Stdio::null())
            .spawn()
            .expect("failed to start the server");
        let process = Process { child, dir };
        let deadline = Instant::now() + TIMEOUT;
        let stream = loop {
            match UnixStream::connect(&socket) {
                Ok(stream) => break stream,
                Err(error) => assert!(Instant::now() < deadline, "failed to connect: {error}"),
            }
            std::thread::sleep(Duration::from_millis(10));
        };
        stream.set_read_timeout(Some(TIMEOUT)).expect("the timeout is not zero");
        Self { stream, replies: Vec::new(), _process: process }
    }

    /// Runs a command and returns its reply in RESP. Panics on an error reply.
    pub(crate) fn call(&mut self, args: &[&str]) -> String {
        self.checked_exchange(&[encode(args), encode(&["PING"])].concat())
    }

    /// Measures a sequence of commands, which counts as one element of the throughput.
    pub(crate) fn bench(
        &mut self,
        group: &mut BenchmarkGroup<'_, WallTime>,
        name: &str,
        commands: &[&[&str]],
    ) {
        let sequence: Vec<u8> = commands.iter().flat_map(|args| encode(args)).collect();
        let pipeline = [sequence.repeat(PIPELINE_DEPTH), encode(&["PING"])].concat();
        self.checked_exchange(&pipeline);
        group.throughput(Throughput::Elements(PIPELINE_DEPTH as u64));
        group.bench_function(name, |b| b.iter(|| self.exchange(&pipeline)));
    }

    fn checked_exchange(&mut self, pipeline: &[u8]) -> String {
        self.exchange(pipeline);
        let replies = String::from_utf8_lossy(&self.replies).into_owned();
        assert_eq!(replies.lines().find(|line| line.starts_with('-')), None, "a command failed");
        replies
    }

    /// Sends a pipeline whose only `PING` is its last command, and reads all replies.
    fn exchange(&mut self, pipeline: &[u8]) {
        self.stream.write_all(pipeline).expect("failed to send the pipeline");
        self.replies.clear();
        let mut chunk = [0; 16 * 1024];
        while !self.replies.ends_with(b"+PONG\r\n") {
            let len = self.stream.read(&mut chunk).expect("failed to read the replies");
            assert!(len > 0, "the server closed the connection");
            self.replies.extend_from_slice(&chunk[..len]);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}
