//! Extracts the changes to the migrating slots from the operation log.

use std::sync::Arc;

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_storage::keyspace::Key;
use tsubame_storage::oplog::{LogDecoder, LogFormat, RecordKind, write_command};

use crate::persistence::snapshot::slots::SnapshotPoints;
use crate::server::command::{Command, CommandTable};

/// A condition in the log that aborts the migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum FilterError {
    #[error("Data was flushed")]
    Flushed,
    #[error("Failed to read the operation log")]
    Unreadable,
}

/// An incremental filter that outputs the logged commands for the migrating slots.
pub(super) struct SlotFilter {
    /// The snapshot point of each slot. Earlier changes are part of the snapshot.
    points: Arc<SnapshotPoints>,
    /// The log offset after the last processed command.
    offset: u64,
    decoder: LogDecoder,
    /// The database that is selected in the log, and the one that is selected in the output.
    db: i32,
    output_db: Option<i32>,
}

impl SlotFilter {
    pub(super) fn new(points: Arc<SnapshotPoints>, offset: u64) -> Self {
        Self { points, offset, decoder: LogDecoder::new(LogFormat::Stream), db: 0, output_db: None }
    }

    /// Makes the next output start with SELECT, because other commands are sent before it.
    pub(super) fn forget_selected_db(&mut self) {
        self.output_db = None;
    }

    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Processes the next part of the log, and appends the matching commands to `out`.
    pub(super) fn process(&mut self, part: &[u8], out: &mut Vec<u8>) -> Result<(), FilterError> {
        self.decoder.input().extend_from_slice(part);
        while let Some(record) = self.decoder.decode().map_err(|_| FilterError::Unreadable)? {
            match record.kind {
                RecordKind::Select(db) => self.db = db,
                RecordKind::Command if self.should_forward(&self.decoder.args(record))? => {
                    if self.output_db.replace(self.db) != Some(self.db) {
                        let db = self.db.to_string();
                        write_command(out, [&b"SELECT"[..], db.as_bytes()].into_iter());
                    }
                    out.extend_from_slice(&self.decoder.bytes()[record.bytes()]);
                }
                // MULTI and EXEC can be dropped, because the slots stay hidden until the import is
                // complete.
                _ => {}
            }
            self.offset += record.bytes().len() as u64;
            self.decoder.discard();
        }
        Ok(())
    }

    /// Returns `true` if the command at `self.offset` must be sent to the target.
    fn should_forward(&self, args: &Args<'_>) -> Result<bool, FilterError> {
        // The log has the name that the client used, which `rename-command` may have changed.
        let command = CommandTable::get().resolve_logged(args);
        let name = command.map_or("", |command| &command.full_name);
        if matches!(name, "flushall" | "flushdb") {
            return Err(FilterError::Flushed);
        }
        if args.len() > 2 && name == "cluster|flushslot" {
            let slot = parse_i64(args.at(2)).and_then(|slot| u16::try_from(slot).ok());
            let is_copied = slot.is_some_and(|slot| self.points.precedes(slot, self.offset));
            return if is_copied { Err(FilterError::Flushed) } else { Ok(false) };
        }
        let slot = command.and_then(|command| slot_of(command, args));
        Ok(slot.is_some_and(|slot| self.points.precedes(slot, self.offset)))
    }
}

/// Returns the slot of a command's first key.
fn slot_of(command: &Command, args: &Args<'_>) -> Option<u16> {
    let keys = command.keys(args)?;
    Some(Key::new(args.at(keys.first()?.index)).slot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwards_only_slot_changes_after_the_snapshot_point() {
        crate::commands::install(&[]);
        let slot = |name: &str| Key::new(name.as_bytes()).slot;
        let append = |out: &mut Vec<u8>, line: &str| {
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            write_command(out, args.into_iter());
        };
        let mut log = Vec::new();
        let mut write = |line: &str| {
            let at = log.len() as u64;
            append(&mut log, line);
            at
        };
        write("SELECT 0");
        write("SET a 1");
        let point = write("INCR a");
        write("MULTI");
        write("SET b 1");
        write("XGROUP CREATE a g 0");
        write("EXEC");
        write("SELECT 2");
        write("INCR a");
        write("PUBLISH c m");
        let points = Arc::new(SnapshotPoints::default());
        points.set(slot("a"), point);
        // The result does not depend on how the log is split.
        for len in [1, 7, 1000] {
            let (mut filter, mut out) = (SlotFilter::new(points.clone(), 0), Vec::new());
            for part in log.chunks(len) {
                filter.process(part, &mut out).expect("the log is valid");
            }
            let mut expected = Vec::new();
            for line in ["SELECT 0", "INCR a", "XGROUP CREATE a g 0", "SELECT 2", "INCR a"] {
                append(&mut expected, line);
            }
            assert_eq!(out.escape_ascii().to_string(), expected.escape_ascii().to_string());
            assert_eq!(filter.offset(), log.len() as u64);
        }
        let mut filter = SlotFilter::new(points, 0);
        let flushed = filter.process(b"*1\r\n$8\r\nFLUSHALL\r\n", &mut Vec::new());
        assert_eq!(flushed, Err(FilterError::Flushed));
    }
}
