//! Writes the data that is outside the keys, for snapshots and checkpoints.

use std::io;
use std::sync::Arc;

use tsubame_scripting::functions::Registry;
use tsubame_storage::extension::{RdbExtension, unknown_tag};
use tsubame_storage::feed::SavedRecords;
use tsubame_storage::rdb::Encoder;

use crate::server::Server;

/// A point-in-time copy of the data that is outside the keys.
#[derive(Debug, Clone)]
pub(in crate::persistence) struct SavedDefinitions {
    libraries: Arc<Registry>,
    /// The commands that define the search indexes.
    search_statements: Vec<Vec<u8>>,
    /// The undelivered records of change feeds.
    feed_records: SavedRecords,
}

impl SavedDefinitions {
    /// No command may be running.
    pub(in crate::persistence) fn capture(server: &Server) -> Self {
        Self {
            libraries: server.scripting.functions.get(),
            search_statements: server.search.catalog().statements(),
            feed_records: server.engine.store.outboxes.save(|_| true),
        }
    }

    /// Passes the encoded items to `write`, in pieces.
    pub(in crate::persistence) fn write(
        &self,
        server: &Server,
        encoder: Encoder,
        mut write: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut write_field = |tag, value: &[u8]| {
            let mut bytes = Vec::new();
            encoder.aux(&mut bytes, tag, value);
            write(&bytes)
        };
        if let Some(tag) = unknown_tag(server.config.send_unknown_extension.get()) {
            write_field(tag, b"")?;
        }
        for statement in &self.search_statements {
            write_field(RdbExtension::Search.tag(), statement)?;
        }
        for message in self.feed_records.messages() {
            write_field(RdbExtension::Feed.tag(), &message)?;
        }
        // A graph is only a hint, so it need not be that of the snapshot point.
        let catalog = server.search.catalog().clone();
        catalog.save_graphs(|piece| write_field(RdbExtension::SearchGraph.tag(), piece))?;
        self.libraries.libraries().try_for_each(|library| {
            let mut bytes = Vec::new();
            encoder.function(&mut bytes, &library.code);
            write(&bytes)
        })
    }
}
