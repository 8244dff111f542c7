//! Everything that makes a run of the service unpredictable. The tests replace this module with
//! `simulation/env`, so no other module may use sockets, files, threads, clocks or random numbers.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use tokio::runtime::{Builder, Handle};
use tsubame_base::sys::replace_file_with_mode;

pub(crate) use std::fs::read_to_string;

pub(crate) use openraft::impls::TokioRuntime as RaftRuntime;
pub(crate) use rand::random;
pub(crate) use tokio::sync::watch;
pub(crate) use tsubame_base::sys::{monotonic_ms, set_clock_offset, system_ms, unix_ms};
pub(crate) use tsubame_cluster::bus::{RpcStream, probe_port};

/// A file that is overwritten in place.
pub(crate) struct RecordFile(File);

impl RecordFile {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        File::options().write(true).create(true).truncate(false).mode(0o600).open(path).map(Self)
    }

    pub(crate) fn write(&self, text: &str) -> io::Result<()> {
        self.0.write_all_at(text.as_bytes(), 0)
    }

    pub(crate) fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

/// Replaces a file atomically and durably.
pub(crate) fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    replace_file_with_mode(path, text.as_bytes(), 0o600)
}

/// Runs file I/O on another thread, so that heartbeats continue meanwhile.
pub(crate) async fn in_background<T: Send + 'static>(
    operation: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(operation).await?
}

/// Starts the `consensus` thread. `stack_bytes` applies to the threads for blocking work.
pub(crate) fn start_runtime(stack_bytes: usize) -> io::Result<Handle> {
    let runtime =
        Builder::new_current_thread().thread_stack_size(stack_bytes).enable_all().build()?;
    let (handle, thread) = (runtime.handle().clone(), std::thread::Builder::new());
    thread
        .name("consensus".into())
        .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    Ok(handle)
}
