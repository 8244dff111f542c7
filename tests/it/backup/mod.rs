//! Tests of the continuous backup and of `tsubame backup`. The guide `backup.md` covers their basic
//! use.

mod branches;
mod cluster;
mod credentials;
mod faults;
mod restorable;
pub(crate) mod seaweedfs;
mod standalone;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::Value;
use tsubame_base::sys::unix_ms;

use crate::support::{Reply, Server, wait_until};

/// A backup URL, with the environment variables that give access to it.
pub(crate) struct Storage {
    pub(crate) url: String,
    pub(crate) env: Vec<(&'static str, String)>,
    /// A temporary directory, which is removed with this value.
    pub(crate) dir: PathBuf,
}

impl Storage {
    pub(crate) fn directory() -> Self {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let name = format!("tsubame-backup-{}-{number}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&dir).expect("the temporary directory is writable");
        Self { url: format!("file://{}/store", dir.display()), env: Vec::new(), dir }
    }

    /// Starts a server that uploads to this storage.
    fn start_server(&self, options: &[&str]) -> Server {
        Server::start_with_env(&self.server_options(options), &self.env)
    }

    fn server_options<'a>(&'a self, options: &[&'a str]) -> Vec<&'a str> {
        [&["--backup-url", &self.url, "--enable-debug-command", "yes"], options].concat()
    }

    /// Runs `tsubame backup` and returns its report. `URL` in `line` stands for this storage.
    pub(crate) fn run(&self, line: &str) -> Value {
        let mut command = Command::new(Server::binary());
        command.args(["backup", "--json"]).args(line.replace("URL", &self.url).split(' '));
        let output = command.envs(self.env.clone()).output().expect("the tool runs");
        let report: Value = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)));
        assert_eq!(output.status.success(), report["error"].is_null(), "{report:#}");
        report
    }

    #[track_caller]
    pub(crate) fn succeed(&self, line: &str) -> Value {
        let report = self.run(line);
        assert!(report["error"].is_null(), "{line}: {report:#}");
        report
    }

    #[track_caller]
    pub(crate) fn fail(&self, line: &str, cause: &str) {
        let report = self.run(line);
        let error = report["error"].as_str().unwrap_or_default();
        assert!(error.contains(cause), "{line}: {report:#}");
    }

    /// Restores into a new standalone server, and returns its data.
    #[track_caller]
    pub(crate) fn restore(&self, options: &str) -> Data {
        let target = start_target();
        self.succeed(format!("restore URL --force --to {} {options}", address(&target)).trim_end());
        remove_gaps(&target);
        data(&[&target])
    }

    /// Returns the files of a directory storage, in the order of their names.
    fn files(&self) -> Vec<PathBuf> {
        let list = |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten();
        let ids = list(self.dir.join("store")).flat_map(|kind| list(kind.path()));
        let mut files: Vec<_> = ids.flat_map(|id| list(id.path())).map(|it| it.path()).collect();
        files.sort();
        files
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// For each database and key, the digest of its value and its expiry time.
pub(crate) type Data = BTreeMap<(u32, String), String>;

/// Removes the marker with which a restore ends each stream of the swarm's feeds.
fn remove_gaps(server: &Server) {
    let script = "for _, key in ipairs(redis.call('KEYS', 'feed:*')) do \
        local last = redis.call('XREVRANGE', key, '+', '-', 'COUNT', 1)[1] \
        assert(last[2][6] == 'gap' and last[2][8] == 'restore', key) \
        redis.call('XDEL', key, last[1]) \
        local info = redis.call('XINFO', 'STREAM', key) \
        for n = 1, #info, 2 do \
        if info[n] == 'entries-added' and info[n + 1] == 1 then redis.call('DEL', key) end end end";
    assert_eq!(server.client().call(&["EVAL", script, "0"]), Reply::NullBulk);
}

fn start_target() -> Server {
    Server::start(&["--enable-debug-command", "yes"])
}

fn address(server: &Server) -> String {
    format!("127.0.0.1:{}", server.port)
}

/// Returns the data of primaries that receive no writes.
pub(crate) fn data(primaries: &[&Server]) -> Data {
    let mut data = Data::new();
    for (server, database) in primaries.iter().flat_map(|server| [(server, 0), (server, 1)]) {
        let mut client = server.client();
        if client.call(&["SELECT", &database.to_string()]).to_string() != "+OK" {
            continue;
        }
        let Reply::Array(keys) = client.call(&["KEYS", "*"]) else { panic!("KEYS failed") };
        for key in keys {
            let Reply::Bulk(key) = key else { panic!("a key is a string") };
            let digest = client.call(&[b"DEBUG", &b"DIGEST-VALUE"[..], &key]);
            let expiry = client.call(&[&b"PEXPIRETIME"[..], &key]);
            let name = (database, key.escape_ascii().to_string());
            assert!(data.insert(name, format!("{digest} {expiry}")).is_none(), "a duplicate key");
        }
    }
    data
}

fn info(server: &Server, field: &str) -> String {
    let Reply::Bulk(text) = server.client().call(&["INFO", "everything"]) else { return "".into() };
    let value = |line: &str| Some(line.strip_prefix(field)?.strip_prefix(':')?.to_owned());
    String::from_utf8_lossy(&text).lines().find_map(value).unwrap_or_default()
}

/// Waits until the backups of `primaries` reach the present.
fn wait_for_upload(primaries: &[&Server]) {
    let goal_ms = unix_ms();
    for server in primaries {
        wait_until("the backup has caught up", || {
            // The lag starts at 0 before the first snapshot, so that must be checked first.
            let has_snapshot = info(server, "backup_status") == "streaming";
            let asked_ms = unix_ms();
            let lag: f64 = info(server, "backup_lag_seconds").parse().unwrap_or(f64::MAX);
            has_snapshot && asked_ms.saturating_sub((lag * 1000.0).ceil() as u64) > goal_ms
        });
    }
}

/// Returns a time at which the backup has the current data, and no later write. It can be restored
/// after the next upload.
pub(crate) fn mark_time(primaries: &[&Server]) -> u64 {
    wait_for_upload(primaries);
    let time_ms = unix_ms();
    wait_until("the clock has advanced", || unix_ms() > time_ms);
    time_ms
}

/// Returns a restorable time at which the backup has the current data, and no later write.
pub(crate) fn checkpoint(primaries: &[&Server]) -> u64 {
    let time_ms = mark_time(primaries);
    wait_for_upload(primaries);
    time_ms
}
