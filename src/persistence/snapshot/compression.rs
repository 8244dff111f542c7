//! What a snapshot keeps of the compression of the data in memory.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use tsubame_storage::extension::RdbExtension;
use tsubame_storage::keyspace::{Audit, AuditScan};
use tsubame_storage::rdb::{Encoder, SharedData};

use super::copier::SharedState;
use crate::dispatch::run_audit;
use crate::memory_policy::reserve;
use crate::server::Server;

/// The bytes of values that the audit examines: even if writers have to wait, and at most. Text that
/// they lack saves little memory.
const AUDIT_BYTES: (usize, usize) = (8 << 20, 64 << 20);

#[derive(Default)]
pub(super) struct SavedCompression {
    /// The bytes in use, if compression has saved a substantial part of that.
    used_bytes: Option<u64>,
    /// Set at the end of the audit. The walkers wait for that.
    pub(super) shared_data: OnceLock<SharedData>,
    /// The compressed nodes of lists and streams are written as they are.
    pub(super) has_nodes: bool,
}

/// Completes the audit, after the snapshot point. The snapshot then has no text of a value that was
/// deleted before that point.
pub(super) fn finish_audit(server: &Server, shared: &Arc<SharedState>, audit: Audit) {
    // Nothing is written meanwhile, so what writers copy stays in memory.
    let state = shared.clone();
    let is_cut_short = move |scan: &AuditScan| {
        let queued_bytes = state.unsequenced_bytes.load(Ordering::Relaxed);
        let is_pressed = state.is_urgent() || queued_bytes > state.queued_bytes_max();
        state.is_aborted() || is_pressed && scan.examined_bytes >= AUDIT_BYTES.0
    };
    let scan = run_audit(server, AuditScan::new(audit, Some(AUDIT_BYTES.1)), is_cut_short);
    let data = scan.map(|(scan, _)| SharedData::from_audit(scan.audit));
    _ = shared.compression.shared_data.set(data.unwrap_or_default());
}

impl SavedCompression {
    /// Also returns the argument of [`finish_audit`], unless the values share nothing.
    pub(super) fn capture(server: &Server, is_native: bool) -> (Self, Option<Audit>) {
        let (config, compaction) = (&server.config, &server.engine.store.compaction);
        let used = server.memory.accounting.counted();
        let used_bytes = (compaction.saved_bytes() > reserve(used)).then_some(used);
        let is_kept = config.rdb_save_dictionaries.get() && config.string_compression.get();
        let has_dictionaries = is_kept && (is_native || used_bytes.is_some());
        let dictionaries = has_dictionaries.then_some(&*compaction.dictionaries);
        let audit = SharedData::audit(dictionaries, is_native, compaction.memory_limit());
        let (shared_data, audit) = match audit.is_complete() {
            true => (SharedData::default().into(), None),
            false => (OnceLock::new(), Some(audit)),
        };
        (Self { used_bytes, shared_data, has_nodes: is_kept && is_native }, audit)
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
        self.shared_data.get().expect("the audit has ended").write(encoder, write)
    }
}
