//! Continues the log in another file, which starts at a snapshot point.
//!
//! The writer stays on the old file while the snapshot is written, so one set of files has every
//! acknowledged write at any moment.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering;

use parking_lot::{MappedMutexGuard, MutexGuard};

use super::writer::{AofWriter, Event};
use super::{Aof, hold};
use crate::dispatch::Executor;
use crate::server::Server;

/// The writer stays locked for a remainder of this size, or after this many rounds of copying.
const LOCKED_BYTES_MAX: u64 = 256 << 10;
const ROUNDS_MAX: u32 = 16;

const BUFFER_BYTES: u64 = 64 << 10;

impl Aof {
    /// Announces the snapshot point for [`Aof::move_to`]. The caller holds the global barrier.
    pub(in crate::persistence) fn mark(&self, executor: &mut Executor) {
        self.schedule_at_snapshot_point(executor, Event::Mark);
    }

    /// Returns the log offset of the snapshot point.
    pub(super) fn schedule_at_snapshot_point(
        &self,
        executor: &mut Executor,
        event: fn(Option<u16>) -> Event,
    ) -> u64 {
        let offset = executor.mark_snapshot_point();
        self.mark_offset.store(offset, Ordering::Relaxed);
        self.schedule(offset, event(executor.server.replication.primary_selected_db()));
        offset
    }

    /// Appends the writes since the last snapshot point to `target`, and switches the writer to it.
    /// `commit` runs just before the switch, while the writer is locked.
    pub(in crate::persistence) fn move_to(
        &self,
        server: &Server,
        target: File,
        commit: impl FnOnce(&File) -> io::Result<()>,
    ) -> io::Result<()> {
        let offset = self.mark_offset.load(Ordering::Relaxed);
        let (mut copied_end, mut rounds) = (0, 0);
        loop {
            let mut writer = self.lock_writer()?;
            writer.write_pending(server);
            let source = writer.file().clone();
            let written = writer.written_since(offset).unwrap_or_default();
            let missing = written.start.max(copied_end)..written.end;
            copied_end = written.end;
            if rounds == ROUNDS_MAX || rounds > 0 && missing.end - missing.start <= LOCKED_BYTES_MAX
            {
                copy(&source, missing, &target)?;
                let len = target.metadata()?.len();
                commit(&target)?;
                writer.switch_file(server, target, len, offset);
                writer.write_pending(server);
                // `source` may be the last handle of a large deleted file.
                drop(writer);
                hold::wake_clients(server);
                return Ok(());
            }
            drop(writer);
            hold::wake_clients(server);
            copy(&source, missing, &target)?;
            if rounds == 0 {
                target.sync_data()?;
            }
            rounds += 1;
        }
    }

    /// Makes the file a journal, if it was an AOF. The writer is locked.
    pub(in crate::persistence) fn continue_as_journal(&self, server: &Server) {
        if !self.is_journal.swap(true, Ordering::AcqRel) {
            self.has_base.store(false, Ordering::Release);
            self.record_closed();
            server.status.set_aof_failure(None);
        }
    }

    fn lock_writer(&self) -> io::Result<MappedMutexGuard<'_, AofWriter>> {
        MutexGuard::try_map(self.write_line.writer.lock(), Option::as_deref_mut)
            .map_err(|_| io::Error::other("the log file was closed"))
    }
}

fn copy(source: &File, range: Range<u64>, mut target: &File) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES.min(range.end - range.start) as usize];
    for position in range.clone().step_by(BUFFER_BYTES as usize) {
        let part = &mut buffer[..BUFFER_BYTES.min(range.end - position) as usize];
        source.read_exact_at(part, position)?;
        target.write_all(part)?;
    }
    Ok(())
}
