//! A disk that can be slow, hang, fill up, and lose what was not synced.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::sleep;

use super::{below, world};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum DiskState {
    #[default]
    Healthy,
    /// An fsync takes this many milliseconds, and up to 400 more.
    Slow(u64),
    Hung,
    Full,
}

#[derive(Default)]
pub(crate) struct Disk {
    pub(crate) state: DiskState,
    /// The append-only file: its replication ID, its writes, and how many of them are synced.
    pub(crate) aof_id: String,
    pub(crate) aof: Vec<u64>,
    pub(crate) aof_synced: usize,
    synced: BTreeMap<PathBuf, String>,
    unsynced: BTreeMap<PathBuf, String>,
}

pub(crate) struct RecordFile(PathBuf);

impl Disk {
    /// Keeps a random part of what was not synced.
    pub(crate) fn lose_power(&mut self) {
        self.aof_synced += below((self.aof.len() - self.aof_synced) as u64 + 1) as usize;
        self.aof.truncate(self.aof_synced);
        self.unsynced.retain(|_, _| below(2) == 0);
        self.synced.append(&mut self.unsynced);
    }

    pub(crate) fn write(&mut self, path: &Path, text: &str, fsync: bool) -> io::Result<()> {
        if self.state == DiskState::Full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.unsynced.remove(path);
        let files = if fsync { &mut self.synced } else { &mut self.unsynced };
        files.insert(path.to_owned(), text.to_owned());
        Ok(())
    }

    /// Draws the duration of an fsync.
    pub(crate) fn latency_ms(&self) -> u64 {
        if let DiskState::Slow(min_ms) = self.state { min_ms + below(400) } else { below(15) }
    }
}

impl RecordFile {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(path.to_owned()))
    }

    pub(crate) fn write(&self, text: &str) -> io::Result<()> {
        disk(|it| it.write(&self.0, text, false))
    }

    pub(crate) fn sync_data(&self) -> io::Result<()> {
        disk(|it| it.synced.extend(it.unsynced.remove_entry(&self.0)));
        Ok(())
    }
}

pub(crate) fn disk<R>(f: impl FnOnce(&mut Disk) -> R) -> R {
    world(|it| f(&mut it.machines[it.current].disk))
}

pub(crate) fn read_to_string(path: &Path) -> io::Result<String> {
    let text = disk(|it| it.unsynced.get(path).or(it.synced.get(path)).cloned());
    text.ok_or(io::ErrorKind::NotFound.into())
}

pub(crate) fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    disk(|it| it.write(path, text, true))
}

/// Like a thread, the operation continues if its caller is cancelled.
pub(crate) async fn in_background<T: Send + 'static>(
    operation: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let task = tokio::spawn(async {
        sleep(Duration::from_millis(disk(|it| it.latency_ms()))).await;
        while disk(|it| it.state == DiskState::Hung) {
            sleep(Duration::from_millis(100)).await;
        }
        operation()
    });
    task.await?
}
