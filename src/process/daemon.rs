//! Process management: daemonizing, the PID file, supervisor notifications and the OOM score.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use parking_lot::Mutex;
use signal_hook::consts::{SIGHUP, SIGUSR2, SIGXFSZ};
use tsubame_base::sys::{PARENT_PID_ENV, allocator, ignore_signal, os};
use tsubame_config::{Config, OomScoreAdj, Supervised};

/// Ignores SIGHUP and SIGUSR2, which Redis survives too. Without SIGXFSZ, exceeding the file size
/// limit is a write error, like a full disk.
pub fn ignore_signals() {
    [SIGHUP, SIGUSR2, SIGXFSZ].into_iter().for_each(ignore_signal);
}

/// Requests `SIGTERM` when the parent process exits, if [`PARENT_PID_ENV`] is set.
pub fn exit_with_parent() -> io::Result<()> {
    let Some(parent) = std::env::var_os(PARENT_PID_ENV) else { return Ok(()) };
    os::terminate_with_parent()?;
    // The parent may have exited before the signal was registered.
    let current = rustix::process::getppid().map(|pid| pid.to_string());
    if current.is_none_or(|current| parent != *current) {
        return Err(io::Error::other("the parent process has exited"));
    }
    Ok(())
}

/// Continues in a child process with its own session, if `daemonize` is set. Returns `true` in the
/// original process, which must then exit. Must be called before the server starts a thread.
#[expect(unsafe_code, reason = "only a fork keeps a configuration that cannot be read twice")]
pub fn daemonize(config: &Config) -> io::Result<bool> {
    if !config.daemonize.get()
        || active_supervisor(config) != Supervised::No
        || std::env::var_os(PARENT_PID_ENV).is_some()
    {
        return Ok(false);
    }
    let null = File::options().read(true).write(true).open("/dev/null")?;
    let forked = allocator::without_background_threads(|| {
        // SAFETY: The threads of the allocator have ended, and `cli::start` has started no other.
        unsafe { nix::unistd::fork() }
    })?;
    if forked.is_parent() {
        return Ok(true);
    }
    rustix::process::setsid()?;
    rustix::stdio::dup2_stdin(&null)?;
    rustix::stdio::dup2_stdout(&null)?;
    rustix::stdio::dup2_stderr(&null)?;
    Ok(false)
}

/// Re-executes this program in the same process. The original name and arguments are passed in
/// because the process title has overwritten them. Returns only on failure.
pub fn reexec(name: &str, args: &[Vec<u8>], dir: &Path) -> io::Error {
    tsubame_base::sys::huge_pages::resume();
    let args = args.iter().map(|arg| OsStr::from_bytes(arg));
    match os::program_path() {
        Ok(program) => {
            Command::new(dir.join(program)).arg0(name).args(args).current_dir(dir).exec()
        }
        Err(error) => error,
    }
}

/// The PID file. It is removed on drop.
#[derive(Debug)]
pub struct PidFile(PathBuf);

impl PidFile {
    /// Writes the PID file if `pidfile` is set.
    pub fn create(config: &Config) -> Option<Self> {
        if config.pidfile.is_empty() {
            return None;
        }
        // `CONFIG SET dir` changes the working directory.
        let path = config.dir.get().join(config.pidfile.path());
        match std::fs::write(&path, format!("{}\n", std::process::id())) {
            Ok(()) => Some(Self(path)),
            Err(error) => {
                tracing::warn!("Failed to write PID file {}: {error}", path.display());
                None
            }
        }
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // The file may already have been removed.
        if std::fs::remove_file(&self.0).is_ok() {
            tracing::info!("Removing the pid file.");
        }
    }
}

fn supervisor(config: &Config) -> Supervised {
    match config.supervised.get() {
        Supervised::Auto if std::env::var_os("UPSTART_JOB").is_some() => Supervised::Upstart,
        Supervised::Auto if std::env::var_os("NOTIFY_SOCKET").is_some() => Supervised::Systemd,
        Supervised::Auto => Supervised::No,
        named => named,
    }
}

/// Returns the service manager that started this process and expects a readiness notification.
pub fn active_supervisor(config: &Config) -> Supervised {
    match supervisor(config) {
        Supervised::Upstart if std::env::var_os("UPSTART_JOB").is_some() => Supervised::Upstart,
        Supervised::Systemd if std::env::var_os("NOTIFY_SOCKET").is_some() => Supervised::Systemd,
        _ => Supervised::No,
    }
}

/// Notifies the service manager selected by `supervised` that the server accepts connections.
pub fn notify_ready(config: &Config) {
    match supervisor(config) {
        Supervised::Upstart if std::env::var_os("UPSTART_JOB").is_none() => {
            tracing::warn!("upstart supervision requested, but UPSTART_JOB not found!");
        }
        Supervised::Upstart => {
            // Upstart treats SIGSTOP as the readiness signal and resumes the process.
            let pid = rustix::process::getpid();
            if let Err(error) = rustix::process::kill_process(pid, rustix::process::Signal::STOP) {
                tracing::warn!("Failed to signal readiness to upstart: {error}");
            }
        }
        Supervised::Systemd => {
            if let Err(error) = notify_systemd("READY=1\nSTATUS=Ready to accept connections\n") {
                tracing::warn!("Failed to signal readiness to systemd: {error}");
            }
        }
        Supervised::Auto | Supervised::No => {}
    }
}

/// Notifies systemd, if it supervises this process, that the server is shutting down.
pub fn notify_stopping(config: &Config) {
    if active_supervisor(config) == Supervised::Systemd {
        // The process exits even if the notification fails.
        let _ = notify_systemd("STOPPING=1\n");
    }
}

fn notify_systemd(state: &str) -> io::Result<()> {
    let path = std::env::var_os("NOTIFY_SOCKET")
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "NOTIFY_SOCKET not found"))?;
    let address = match path.as_bytes() {
        [b'@', name @ ..] => os::abstract_socket_address(name)?,
        path => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(path))?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}

/// Applies `oom-score-adj` and `oom-score-adj-values` now and whenever they change. `is_replica`
/// selects the value.
pub fn watch_oom_score_adj(config: &Config, is_replica: impl Fn() -> bool + Send + Sync + 'static) {
    // The score before the first adjustment, or `None` while it is not adjusted.
    let original: Mutex<Option<i32>> = Mutex::new(None);
    let apply = move |config: &Config| {
        let value = config.oom_score_adj_values.get()[usize::from(is_replica())];
        let mut original = original.lock();
        let mode = config.oom_score_adj.get();
        if original.is_none() && mode == OomScoreAdj::No {
            return Ok(());
        }
        let base = original.or_else(os::oom_score_adj).unwrap_or(0);
        let score = match mode {
            OomScoreAdj::No => base,
            OomScoreAdj::Relative => base + value,
            OomScoreAdj::Absolute => value,
        };
        os::set_oom_score_adj(score.clamp(-1000, 1000)).map_err(|error| {
            tracing::warn!(
                "Unable to write oom_score_adj: {}",
                tsubame_base::sys::error_text(&error)
            );
            "Failed to set current oom_score_adj. Check server logs.".to_owned()
        })?;
        *original = (mode != OomScoreAdj::No).then_some(base);
        Ok(())
    };
    if config.oom_score_adj.get() != OomScoreAdj::No {
        // The failure has been logged and is not fatal.
        let _ = apply(config);
    }
    config.on_change(&["oom-score-adj", "oom-score-adj-values"], apply);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pid_file_is_removed_on_drop() {
        let path = std::env::temp_dir().join(format!("tsubame-pid-{}", std::process::id()));
        let config = Config::default();
        assert!(PidFile::create(&config).is_none());
        config.pidfile.store(path.as_os_str().as_bytes());
        let file = PidFile::create(&config).expect("the directory is writable");
        let text = std::fs::read_to_string(&path).expect("it was written");
        assert_eq!(text, format!("{}\n", std::process::id()));
        drop(file);
        assert!(!path.exists());
    }
}
