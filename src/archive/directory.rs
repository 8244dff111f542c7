//! The objects of this node under `ts-archive-url`.

use std::collections::HashSet;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use futures_util::TryStreamExt;
use tsubame_backup::{Store, StoreError};
use tsubame_base::sys::create_temp_file;
use tsubame_config::Config;
use tsubame_storage::tier::SegmentId;

/// Follows the name of the RDB file, which distinguishes the nodes that share one `dir`.
const ID_FILE_SUFFIX: &str = ".archive-id";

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

/// Returns the number that names the directory. Creates it at the first start. An invalid file is
/// replaced, which at worst leaves the old objects behind.
pub(super) fn load_node_id(path: &Path) -> io::Result<u64> {
    let text = match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        result => result?,
    };
    if let Some(id) = str::from_utf8(&text).ok().and_then(|text| parse_id(text.trim())) {
        return Ok(id);
    }
    let (id, mut file) = (rand::random(), create_temp_file(path)?);
    writeln!(file, "{id:016x}")?;
    file.sync_all().map(|()| id)
}

fn parse_id(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok().filter(|id| text == format!("{id:016x}"))
}
