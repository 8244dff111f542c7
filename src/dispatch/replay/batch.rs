//! Looks up the commands of consecutive units.

use std::ops::Range;

use parking_lot::Mutex;
use tsubame_base::protocol::Args;
use tsubame_storage::aof::reader::Block;
use tsubame_storage::keyspace::{Key, KeyHint};
use tsubame_storage::oplog::{Record, RecordKind, Unit};

use super::{ApplyFailure, FailureCause, ReplaySource, Tolerance};
use crate::dispatch::admission;
use crate::server::Server;
use crate::server::command::{Command, CommandError, Group, Run};

/// The name of an unknown command is truncated to this length for INFO and the server log.
const NAME_BYTES_MAX: usize = 64;

/// Records that are ready to be applied, up to the first unit that this server rejects.
#[derive(Debug)]
pub struct ReplayBatch {
    pub(super) source: ReplaySource,
    pub(super) block: Block,
    pub(super) entries: Vec<Entry>,
    /// The start of the batch and the end of every unit. Other sources than a primary need no
    /// isolation, so their batch is one unit.
    pub(super) boundaries: Vec<Boundary>,
    pub(super) special_units: Vec<SpecialUnit>,
    /// The end of the last command or feed message. The bytes after it change no data.
    pub(super) last_write_end: usize,
    feed_records: Vec<Record>,
    /// The reason that the unit after the last boundary cannot be applied.
    rejection: Option<Box<ApplyFailure>>,
    skipped: Mutex<Vec<SkippedCommand>>,
}

/// What a file says about one of its commands.
#[derive(Debug, Clone, Copy, Default)]
pub struct Provenance {
    /// Tsubame has written it.
    pub is_own: bool,
    pub tolerance: Tolerance,
}

/// A command whose failure has not ended the replay.
#[derive(Debug)]
pub struct SkippedCommand {
    pub bytes: Range<usize>,
    /// The command is known, and may have changed data before it failed.
    pub has_run: bool,
}

/// A record that the applier has to act on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    pub(super) action: Action,
    pub(super) db: u16,
    /// The shard and key of a single-key command. Other commands determine their locks when they
    /// run.
    pub(super) key: Option<(usize, KeyHint)>,
    /// If the command is expensive or needs a read, it is left to a [task](super::task).
    pub(super) allows_task: bool,
    pub(super) provenance: Provenance,
    record: Record,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Action {
    Run(&'static Command),
    DropSlot(u16),
    /// The operator has accepted the loss of an unknown command.
    Skip,
}

/// A position between two units.
#[derive(Debug, Clone, Copy)]
pub(super) struct Boundary {
    /// The index of the next entry.
    pub(super) index: usize,
    pub(super) byte: usize,
    /// The database that is selected there.
    pub(super) db: u16,
    /// A task may apply the unit that ends here, because it runs only commands on keys.
    pub(super) allows_task: bool,
}

/// A unit of a primary that needs preparation.
#[derive(Debug, Clone, Copy)]
pub(super) struct SpecialUnit {
    pub(super) start: Boundary,
    pub(super) end: Boundary,
    pub(super) need: Need,
}

/// If a unit has several needs, the last variant applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    /// A transaction has undeclared keys. A task has to lock them too.
    CollectKeys,
    /// It changes a search definition. Indexes receive the earlier writes only at a commit.
    CommitFirst,
    /// A CLUSTER command reads its own position from the end of the log.
    LogFirst,
}

impl ReplayBatch {
    /// Looks up the commands of `block`, at whose start `db` is selected. `visit` sees each record
    /// first, with the database that is selected before it.
    pub fn new(
        server: &Server,
        source: ReplaySource,
        mut block: Block,
        mut db: u16,
        mut visit: impl FnMut(&Block, Record, u16) -> Provenance,
    ) -> Self {
        let records = std::mem::take(&mut block.records);
        let is_isolated = source == ReplaySource::Primary;
        let mut start = Boundary { index: 0, byte: 0, db, allows_task: false };
        let mut batch = Self {
            source,
            block,
            entries: Vec::with_capacity(records.len()),
            boundaries: Vec::with_capacity(if is_isolated { records.len() + 1 } else { 2 }),
            special_units: Vec::new(),
            last_write_end: 0,
            feed_records: Vec::new(),
            rejection: None,
            skipped: Mutex::default(),
        };
        batch.boundaries.push(start);
        for unit in Unit::split(&records) {
            let added = unit.records.iter().try_for_each(|record| {
                let provenance = visit(&batch.block, *record, db);
                batch.add(server, *record, &mut db, provenance)
            });
            if let Err(rejection) = added {
                batch.entries.truncate(start.index);
                batch.rejection = Some(rejection);
                break;
            }
            let end = Boundary { index: batch.len(), byte: unit.end(), db, allows_task: false };
            if is_isolated {
                batch.end_isolated_unit(start, end);
            }
            start = end;
        }
        if !is_isolated {
            batch.boundaries.push(start);
        }
        batch
    }

    pub fn block(&self) -> &Block {
        &self.block
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the database that is selected at the end.
    pub fn end_db(&self) -> u16 {
        self.end().db
    }

    /// Returns why the batch ends before its block does.
    pub fn rejection(&self) -> Option<Box<ApplyFailure>> {
        self.rejection.clone()
    }

    pub fn commands(&self) -> impl DoubleEndedIterator<Item = &'static Command> {
        self.entries.iter().filter_map(Entry::command)
    }

    #[inline]
    pub fn is_single_key(&self, index: usize) -> bool {
        self.entries[index].key.is_some()
    }

    /// Returns the number of entries that start before the position `byte`.
    pub fn count_before(&self, byte: usize) -> usize {
        self.entries.partition_point(|entry| entry.record.bytes().start < byte)
    }

    /// Divides single-key commands into `count` parts by shard, which preserves their order for
    /// each key.
    pub fn partition(&self, range: Range<usize>, count: usize) -> Vec<Vec<usize>> {
        let capacity = range.len() / count * 3 / 2;
        let mut parts: Vec<_> = (0..count).map(|_| Vec::with_capacity(capacity)).collect();
        for index in range {
            let shard = self.entries[index].key.map_or(0, |(shard, _)| shard);
            parts[shard % count].push(index);
        }
        parts
    }

    /// Returns the messages for the outboxes of change feeds within a range of the bytes.
    pub fn feed_messages(&self, bytes: Range<usize>) -> impl ExactSizeIterator<Item = &[u8]> {
        let index = |byte| self.feed_records.partition_point(|it| it.bytes().start < byte);
        let records = &self.feed_records[index(bytes.start)..index(bytes.end)];
        records.iter().map(|record| self.block.args(*record).at(1))
    }

    /// Removes the skipped commands that start before the position `end`, and returns them in
    /// order.
    pub fn take_skipped(&self, end: usize) -> Vec<SkippedCommand> {
        let mut skipped = self.skipped.lock();
        skipped.sort_unstable_by_key(|it| it.bytes.start);
        let count = skipped.partition_point(|it| it.bytes.start < end);
        skipped.drain(..count).collect()
    }

    pub(super) fn record_skipped(&self, entry: &Entry) {
        let has_run = entry.command().is_some();
        self.skipped.lock().push(SkippedCommand { bytes: entry.record.bytes(), has_run });
    }

    #[inline]
    pub(super) fn args(&self, entry: &Entry) -> Args<'_> {
        self.block.args(entry.record)
    }

    pub(super) fn end(&self) -> Boundary {
        *self.boundaries.last().expect("the start of the batch is a boundary")
    }

    /// Returns the boundaries from the start of the unit that contains the entry at `index`.
    pub(super) fn boundaries_from(&self, index: usize) -> &[Boundary] {
        &self.boundaries[self.boundaries.partition_point(|it| it.index <= index) - 1..]
    }

    #[inline]
    fn add(
        &mut self,
        server: &Server,
        record: Record,
        db: &mut u16,
        provenance: Provenance,
    ) -> Result<(), Box<ApplyFailure>> {
        let store = &server.engine.store;
        let mut entry = Entry {
            action: Action::Skip,
            db: *db,
            key: None,
            allows_task: false,
            provenance,
            record,
        };
        match record.kind {
            RecordKind::Command => {
                let args = self.block.args(record);
                match server.commands.resolve_logged(&args).filter(|it| it.accepts(&args)) {
                    Some(command) => {
                        entry.action = Action::Run(command);
                        entry.key = command.single_key(args.len()).map(|index| {
                            let key = Key::new(args.at(index));
                            (store.shards.of_slot(key.slot), KeyHint::new(&key))
                        });
                        entry.allows_task = match self.source {
                            // The value may not fit in memory, and only a task can demote its
                            // nodes.
                            ReplaySource::File => {
                                store.is_tiered() && command.full_name == "restore-pieces"
                            }
                            ReplaySource::Node => {
                                entry.key.is_some() || matches!(command.spec.run, Run::OnShard(_))
                            }
                            // That depends on the whole unit.
                            ReplaySource::Primary => false,
                        };
                        self.last_write_end = record.bytes().end;
                    }
                    None => skip_unsupported(server, self.source, &args)?,
                }
                self.entries.push(entry);
            }
            RecordKind::DropSlot(slot) if store.is_per_slot() => {
                self.entries.push(Entry { action: Action::DropSlot(slot), ..entry });
            }
            RecordKind::Select(number) => {
                *db = store.select_db(number.into()).ok_or_else(|| {
                    tracing::error!(
                        "Can't select the database {number} for {}: it does not exist on this \
                         server. Increase 'databases'.",
                        self.source
                    );
                    ApplyFailure::before("select".to_owned(), FailureCause::UnknownDatabase)
                })?;
            }
            RecordKind::Feed => {
                self.last_write_end = record.bytes().end;
                self.feed_records.push(record);
            }
            RecordKind::Multi
            | RecordKind::Exec
            | RecordKind::DropSlot(_)
            | RecordKind::Keepalive
            | RecordKind::ReplConf { .. }
            | RecordKind::SyncSlots
            | RecordKind::Annotation => {}
        }
        Ok(())
    }

    /// Records a unit that readers must see either completely or not at all.
    fn end_isolated_unit(&mut self, start: Boundary, mut end: Boundary) {
        let entries = &mut self.entries[start.index..];
        if let [entry @ Entry { key: Some(_), .. }] = entries
            && entry.command().is_some_and(|it| !it.spec.is_irreversible)
        {
            // Most units are one command with one key, which needs no preparation.
            end.allows_task = entry.locks_only_keys();
            entry.allows_task = end.allows_task;
            return self.boundaries.push(end);
        }
        let mut need = entries.iter().filter_map(|entry| Need::of(entry.command()?)).max();
        end.allows_task =
            need != Some(Need::LogFirst) && entries.iter().all(Entry::locks_only_keys);
        entries.iter_mut().for_each(|entry| entry.allows_task = end.allows_task);
        // Only a task that starts after the first command needs the keys of earlier ones.
        need.take_if(|it| *it == Need::CollectKeys && (!end.allows_task || entries.len() == 1));
        self.special_units.extend(need.map(|need| SpecialUnit { start, end, need }));
        self.boundaries.push(end);
    }
}

impl Entry {
    #[inline]
    pub(super) fn command(&self) -> Option<&'static Command> {
        match self.action {
            Action::Run(command) => Some(command),
            Action::DropSlot(_) | Action::Skip => None,
        }
    }

    /// Returns `true` for a command for which key locks are sufficient.
    pub(super) fn locks_only_keys(&self) -> bool {
        self.command().is_some_and(|it| it.spec.run.locks_keys() || it.spec.publishes())
    }
}

impl Need {
    #[inline]
    fn of(command: &Command) -> Option<Self> {
        let spec = command.spec;
        if command.full_name.starts_with("cluster|") {
            Some(Self::LogFirst)
        } else if spec.is_irreversible && spec.group == Group::Module {
            Some(Self::CommitFirst)
        } else {
            matches!(spec.run, Run::Extending(_)).then_some(Self::CollectKeys)
        }
    }
}

/// Logs a command that is unknown or has a wrong number of arguments. Fails unless it may be
/// skipped.
#[cold]
fn skip_unsupported(
    server: &Server,
    source: ReplaySource,
    args: &Args<'_>,
) -> Result<(), Box<ApplyFailure>> {
    let printable = |arg: &[u8]| arg[..arg.len().min(NAME_BYTES_MAX)].escape_ascii().to_string();
    let container = server.commands.find(args.at(0)).filter(|it| it.has_subcommands());
    let name_parts = args.iter().take(if container.is_some() { 2 } else { 1 });
    let name = name_parts.map(printable).collect::<Vec<_>>().join("|");
    let error = match server.commands.resolve_logged(args) {
        Some(command) => CommandError::WrongArity(command.full_name.clone()),
        None if container.is_some() => admission::lookup_error(server.config.identity(), args),
        // The reply to a client also quotes the arguments, which are user data.
        None => CommandError::text(format!("unknown command '{name}'")),
    };
    let name = name.to_lowercase();
    let skips = source.continues_after(server, None, &error, Tolerance::None);
    let action = if skips { "Skipping it: this server now lacks its data" } else { "Stopping" };
    tracing::error!("== CRITICAL == Can't apply '{name}' from {source}: {error}. {action}.");
    if skips { Ok(()) } else { Err(ApplyFailure::before(name, FailureCause::Unsupported(error))) }
}
