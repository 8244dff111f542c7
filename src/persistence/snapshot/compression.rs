//! What a snapshot keeps of the compression of the data in memory.

use std::io;

use tsubame_storage::extension::RdbExtension;
use tsubame_storage::rdb::{Encoder, SharedData};

use crate::memory_policy::reserve;
use crate::server::Server;

#[derive(Default)]
pub(super) struct SavedCompression {
    /// The bytes in use, if compression has saved a substantial part of that.
    used_bytes: Option<u64>,
    pub(super) shared_data: SharedData,
    /// The compressed nodes of lists and streams are written as they are.
    pub(super) has_nodes: bool,
}

impl SavedCompression {
    pub(super) fn capture(server: &Server, is_native: bool) -> Self {
        let (config, compaction) = (&server.config, &server.engine.store.compaction);
        let used = server.memory.accounting.counted();
        let used_bytes = (compaction.saved_bytes() > reserve(used)).then_some(used);
        // Like a dictionary, the prefix of a stream's node can contain deleted data.
        let is_kept = config.rdb_save_dictionaries.get() && config.string_compression.get();
        let has_dictionaries = is_kept && (is_native || used_bytes.is_some());
        let dictionaries = has_dictionaries.then_some(&*compaction.dictionaries);
        let shared_data = SharedData::capture(dictionaries, is_native);
        Self { used_bytes, shared_data, has_nodes: is_kept && is_native }
    }

    /// Passes the aux fields to `write`.
    pub(super) fn write(
        &self,
        encoder: Encoder,
        mut write: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        if let Some(used) = self.used_bytes {
            let mut field = Vec::new();
            encoder.aux(&mut field, RdbExtension::CompressedMemory.tag(), used.to_string());
            write(&field)?;
        }
        self.shared_data.write(encoder, write)
    }
}
