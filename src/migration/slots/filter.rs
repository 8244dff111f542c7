//! Finds in the log what has changed some slots.

use std::sync::Arc;

use crate::commands::CommandTable;
use crate::keyspace::Key;
use crate::oplog::write_command;
use crate::persistence::snapshot::slots::SnapshotPoints;
use crate::protocol::{Args, Limits, Progress, parse_i64, parse_request};

/// What makes a move vain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Broken {
    #[error("Data was flushed")]
    Flushed,
    #[error("The log cannot be read")]
    Unreadable,
}

/// Takes the log as it comes, and gives what is about the slots.
pub(super) struct Filter {
    /// From which offset on changes of a slot count: those before it are in what was copied.
    cuts: Arc<SnapshotPoints>,
    /// The offset behind what was looked at.
    offset: u64,
    /// What has come of the next command.
    rest: Vec<u8>,
    /// The database that the log has chosen, and the one that the other has.
    db: i64,
    told_db: Option<i64>,
}

impl Filter {
    pub(super) fn new(cuts: Arc<SnapshotPoints>, offset: u64) -> Self {
        Self { cuts, offset, rest: Vec::new(), db: 0, told_db: None }
    }

    /// Makes the next output start with SELECT, because other commands are sent before it.
    pub(super) fn forget_selected_db(&mut self) {
        self.told_db = None;
    }

    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Looks at the next part of the log, and adds what is about the slots to `out`.
    pub(super) fn pass(&mut self, part: &[u8], out: &mut Vec<u8>) -> Result<(), Broken> {
        self.rest.extend_from_slice(part);
        let mut bytes = std::mem::take(&mut self.rest);
        let limits = Limits { bulk_bytes_max: i64::MAX, authenticated: true };
        let (mut at, mut spans) = (0, Vec::new());
        loop {
            let start = at;
            spans.clear();
            match parse_request(&mut bytes, &mut at, &mut spans, limits, &mut None) {
                Ok(Progress::Request) => {
                    let args = Args::new(&bytes, &spans);
                    let begins_at = self.offset + start as u64;
                    if self.wants(&args, begins_at)? {
                        if self.told_db != Some(self.db) {
                            let db = self.db.to_string();
                            write_command(out, [&b"SELECT"[..], db.as_bytes()].into_iter());
                            self.told_db = Some(self.db);
                        }
                        out.extend_from_slice(&bytes[start..at]);
                    }
                }
                Ok(Progress::Incomplete) => break,
                Err(_) => return Err(Broken::Unreadable),
            }
        }
        self.offset += at as u64;
        bytes.drain(..at);
        self.rest = bytes;
        Ok(())
    }

    /// Whether the other is to have a command, which begins at an offset.
    fn wants(&mut self, args: &Args<'_>, begins_at: u64) -> Result<bool, Broken> {
        if args.is_empty() {
            return Ok(false);
        }
        if args.is(0, "select") {
            self.db = args.get(1).and_then(parse_i64).unwrap_or(0);
            return Ok(false);
        }
        if args.is(0, "flushall") || args.is(0, "flushdb") {
            return Err(Broken::Flushed);
        }
        if args.len() > 2 && args.is(0, "cluster") && args.is(1, "flushslot") {
            let slot = parse_i64(args.at(2)).and_then(|slot| u16::try_from(slot).ok());
            let is_copied = slot.is_some_and(|slot| self.cuts.precedes(slot, begins_at));
            return if is_copied { Err(Broken::Flushed) } else { Ok(false) };
        }
        // Transactions need not stay whole: the slots are seen when all is there.
        Ok(slot_of(args).is_some_and(|slot| self.cuts.precedes(slot, begins_at)))
    }
}

/// The slot of a command's first key.
fn slot_of(args: &Args<'_>) -> Option<u16> {
    let table = CommandTable::get();
    let command = table.find(args.at(0))?;
    let command = match args.get(1) {
        Some(name) if command.has_subcommands() => table.find_sub(command, name)?,
        _ => command,
    };
    let keys = command.keys(args)?;
    Some(Key::new(args.at(keys.first()?.index)).slot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_about_the_slots_and_not_yet_copied_passes() {
        let slot = |name: &str| Key::new(name.as_bytes()).slot;
        let append = |out: &mut Vec<u8>, line: &str| {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            write_command(out, words.into_iter());
        };
        let mut log = Vec::new();
        let mut write = |line: &str| {
            let at = log.len() as u64;
            append(&mut log, line);
            at
        };
        write("SELECT 0");
        write("SET a 1");
        let cut = write("INCR a");
        write("MULTI");
        write("SET b 1");
        write("XGROUP CREATE a g 0");
        write("EXEC");
        write("SELECT 2");
        write("INCR a");
        write("PUBLISH c m");
        let cuts = Arc::new(SnapshotPoints::default());
        cuts.set(slot("a"), cut);
        // However the log is cut into parts.
        for len in [1, 7, 1000] {
            let (mut filter, mut out) = (Filter::new(cuts.clone(), 0), Vec::new());
            for part in log.chunks(len) {
                filter.pass(part, &mut out).expect("it is a log");
            }
            let mut wanted = Vec::new();
            for line in ["SELECT 0", "INCR a", "XGROUP CREATE a g 0", "SELECT 2", "INCR a"] {
                append(&mut wanted, line);
            }
            assert_eq!(out.escape_ascii().to_string(), wanted.escape_ascii().to_string());
            assert_eq!(filter.offset(), log.len() as u64);
        }
        let mut filter = Filter::new(cuts, 0);
        let flushed = filter.pass(b"*1\r\n$8\r\nFLUSHALL\r\n", &mut Vec::new());
        assert_eq!(flushed, Err(Broken::Flushed));
    }
}
