//! Applies a log to a snapshot.
//!
//! Together they are a valid append-only file. A temporary server loads it, which replays the log
//! without expiring keys, and then saves the result. That server is standalone, so it keeps the
//! keys of every slot.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tsubame_backup::format::{TierLimits, TimelineManifest};
use tsubame_base::sys::PARENT_PID_ENV;
use tsubame_client::{Client, Mode};

use super::file_error;
use super::stage::WorkDir;
use crate::common::{Error, Info, Result};

const AOF_MANIFEST: &str = "file base.rdb seq 1 type b\nfile log.aof seq 1 type i\n";

const SETTINGS: &[(&str, &str)] = &[
    ("port", "0"),
    ("save", ""),
    ("appendonly", "yes"),
    ("appenddirname", "aof"),
    ("aof-load-truncated", "no"),
    // The tool reports the commands that fail.
    ("replica-on-unsupported-command", "skip"),
    // The result must keep expired keys, undelivered records of feeds and TEMPORARY search indexes.
    ("replay-only", "yes"),
    ("auto-aof-rewrite-percentage", "0"),
    ("proto-max-bulk-len", "1024gb"),
    ("loglevel", "warning"),
    ("logfile", "server.log"),
];

/// The log of a primary with tiered storage is replayed within its `maxmemory`, on a device that is
/// this many times as large as the files. They may be compressed, and the device needs free space.
/// It is also at least twice as large as the most that the primary has used.
const DEVICE_FACTOR: u64 = 4;
const DEVICE_BYTES_MIN: u64 = 256 << 20;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The time limit of `SAVE`, which is meant to be unreachable.
const SAVE_TIMEOUT: Duration = Duration::from_secs(7 * 86_400);

/// An error quotes this many lines of the temporary server's log.
const LOG_LINES_MAX: usize = 3;

/// A server process that is killed when this is dropped.
struct TemporaryServer(Child);

impl Drop for TemporaryServer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Replaces the RDB file `snapshot` with its state after `log`, and removes `log`. Returns a
/// description of the commands that failed, if there are any.
pub(super) async fn apply_log(
    timeline: &TimelineManifest,
    snapshot: &Path,
    log: &Path,
) -> Result<Option<String>> {
    let dir = WorkDir::create(snapshot.parent().expect("a file in the work directory"))?;
    let aof_dir = dir.join("aof");
    let file_bytes = [snapshot, log].iter().flat_map(fs::metadata).map(|it| it.len()).sum();
    fs::create_dir(&aof_dir)
        .and_then(|()| fs::rename(snapshot, aof_dir.join("base.rdb")))
        .and_then(|()| fs::rename(log, aof_dir.join("log.aof")))
        .and_then(|()| fs::write(aof_dir.join("appendonly.aof.manifest"), AOF_MANIFEST))
        .map_err(file_error(&aof_dir))?;
    // The path of a socket must be short, which that of `--work-dir` may not be.
    let socket_dir = WorkDir::create(&std::env::temp_dir())?;
    let socket = socket_dir.join("socket");
    let mut server = spawn(timeline, &dir, &socket, file_bytes)?;
    let result = load_and_save(&mut server, &socket).await;
    let describe = |cause: String| {
        let text = fs::read_to_string(dir.join("server.log")).unwrap_or_default();
        let lines: Vec<_> = text.lines().collect();
        let last = lines[lines.len().saturating_sub(LOG_LINES_MAX)..].join("; ");
        format!("the replay of the timeline {} failed: {cause} ({last})", timeline.id)
    };
    let failures = result.map_err(|cause| Error::Other(describe(cause)))?;
    fs::rename(dir.join("dump.rdb"), snapshot).map_err(file_error(snapshot))?;
    Ok((failures > 0).then(|| describe(format!("{failures} command(s) returned an error"))))
}

fn spawn(
    timeline: &TimelineManifest,
    dir: &WorkDir,
    socket: &Path,
    file_bytes: u64,
) -> Result<TemporaryServer> {
    let failed = |error| Error::Other(format!("cannot start a server to replay the log: {error}"));
    let mut command = Command::new(std::env::current_exe().map_err(failed)?);
    for (name, value) in SETTINGS {
        command.arg(format!("--{name}")).arg(value);
    }
    command.arg("--unixsocket").arg(socket).arg("--databases").arg(timeline.databases.to_string());
    if let Some(TierLimits { memory_bytes, device_bytes, used_bytes_max }) = timeline.tier {
        let wanted_bytes = (DEVICE_FACTOR * file_bytes).max(2 * used_bytes_max);
        let device_bytes = device_bytes.min(wanted_bytes.max(DEVICE_BYTES_MIN));
        command.args(["--maxmemory", &memory_bytes.to_string(), "--tiered-storage-path", "tier"]);
        command.args(["--tiered-storage-size", &device_bytes.to_string()]);
    }
    for (declared, name) in &timeline.renamed_commands {
        // These words come from the storage, and must not become directives of their own.
        if declared.starts_with("--") || name.starts_with("--") {
            return Err(Error::Other(format!("cannot rename the command {declared} to {name}")));
        }
        command.args(["--rename-command", declared, name]);
    }
    command.current_dir(dir.join("")).env(PARENT_PID_ENV, std::process::id().to_string());
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command.spawn().map(TemporaryServer).map_err(failed)
}

/// Returns the number of commands that failed.
async fn load_and_save(server: &mut TemporaryServer, socket: &Path) -> Result<u64, String> {
    let mut check_running = || match server.0.try_wait() {
        Ok(None) => Ok(()),
        Ok(Some(status)) => Err(format!("the temporary server ended with {status}")),
        Err(error) => Err(error.to_string()),
    };
    while std::os::unix::net::UnixStream::connect(socket).is_err() {
        check_running()?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let save = async {
        let builder = Client::builder().seed(&format!("unix:{}", socket.display()))?;
        let builder = builder.mode(Mode::Standalone).boot_timeout(SAVE_TIMEOUT);
        let client =
            builder.timeout(SAVE_TIMEOUT).unresponsive_after(SAVE_TIMEOUT).connect().await?;
        loop {
            let info = Info::parse(&client.cmd("INFO").as_::<String>().await?);
            if info.number("loading") == 0 {
                client.cmd("SAVE").as_::<()>().await?;
                return Ok::<_, tsubame_client::Error>(info.number("unexpected_error_replies"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    // The client would keep reconnecting to a server that has failed to load the log.
    let exited = async {
        loop {
            if let Err(cause) = check_running() {
                return cause;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        result = save => result.map_err(|error| error.to_string()),
        cause = exited => Err(cause),
    }
}
