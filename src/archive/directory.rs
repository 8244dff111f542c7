//! The objects of this node under `ts-archive-url`.

use std::collections::HashSet;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use futures_util::TryStreamExt;
use tsubame_backup::{Store, StoreError};
use tsubame_base::sys::create_temp_file;
use tsubame_config::Config;
use tsubame_storage::tier::SegmentId;

/// Follows the name of the RDB file, which distinguishes the nodes that share one `dir`.
const ID_FILE_SUFFIX: &str = ".archive-id";

/// The file with this extension identifies the original of that one.
const ORIGIN_EXTENSION: &str = "archive-origin";

#[derive(Debug, Clone)]
pub(super) struct Directory {
    pub(super) store: Store,
    name: String,
}

impl Directory {
    pub(super) fn new(store: Store, node_id: u64) -> Self {
        Self { store, name: format!("archive-{node_id:016x}") }
    }

    pub(super) fn url(&self) -> String {
        format!("{}/{}", self.store.url(), self.name)
    }

    pub(super) fn owner(&self) -> String {
        format!("{}/owner", self.name)
    }

    pub(super) fn segment(&self, id: SegmentId) -> String {
        format!("{}/{id:016x}", self.name)
    }

    pub(super) async fn list_segments(&self) -> Result<HashSet<SegmentId>, StoreError> {
        let names: Vec<String> = self.store.list(&self.name).try_collect().await?;
        Ok(names.iter().filter_map(|name| parse_id(name.rsplit('/').next()?)).collect())
    }
}

pub(super) fn id_path(config: &Config) -> PathBuf {
    let mut path = crate::persistence::rdb_path(config).into_os_string();
    path.push(ID_FILE_SUFFIX);
    path.into()
}

/// Returns the number that names the directory. Creates it at the first start, and in a copy of
/// `dir`. An invalid file is replaced too, which at worst leaves the old objects behind.
pub(super) fn load_node_id(path: &Path, has_checkpoint: bool) -> io::Result<u64> {
    let origin_path = path.with_extension(ORIGIN_EXTENSION);
    let origin = read_line(&origin_path)?;
    let id = match parse_id(&read_line(path)?) {
        // A checkpoint refers to the segments, and is valid only in the `dir` that it was written to.
        Some(id) if has_checkpoint || origin.is_empty() || origin == origin_of(path)? => id,
        old => {
            if let Some(old) = old {
                tracing::warn!(
                    "{} is a copy, so this node uses a new directory in the time series archive. \
                     If no server uses archive-{old:016x} any more, delete it",
                    path.display()
                );
            }
            let id = rand::random();
            write_line(path, &format!("{id:016x}"))?;
            id
        }
    };
    match origin_of(path)? {
        current if current == origin => Ok(id),
        current => write_line(&origin_path, &current).map(|()| id),
    }
}

/// Returns what a copy of a file cannot keep: its inode and the time of its creation, if known.
fn origin_of(path: &Path) -> io::Result<String> {
    let metadata = std::fs::metadata(path)?;
    let created = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    Ok(format!("{} {}", metadata.ino(), created.unwrap_or_default().as_nanos()))
}

/// Returns an empty string if the file does not exist.
fn read_line(path: &Path) -> io::Result<String> {
    match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        result => Ok(String::from_utf8_lossy(&result?).trim().to_owned()),
    }
}

fn write_line(path: &Path, line: &str) -> io::Result<()> {
    let mut file = create_temp_file(path)?;
    writeln!(file, "{line}")?;
    file.sync_all()
}

fn parse_id(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok().filter(|id| text == format!("{id:016x}"))
}
