//! Two extension types that exist only in this test. [`Gauge`] implements the required methods
//! only. [`Log`] also has an undo log, incremental snapshots and defragmentation.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use tsubame::commands::value_types::{Module, ValueType};
use tsubame::commands::{
    Acl, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec, Run,
    int_arg,
};
use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::value::{
    CorruptValue, Defrag, DefragCursor, Digest, Extension, ItemReader, ModuleItem, TypeDescriptor,
    Value,
};
use tsubame_storage::keyspace::{Change, KeyEvent, NotifyClass};
use tsubame_types::snapshot::{IncrementalSnapshot, SnapshotPart, SnapshotSink};

pub(crate) static TYPES: &[ValueType] = &[
    ValueType::new(&GAUGE, &[&[&GAUGE_ADD]], "testgauge", GAUGE_ACL).replacing(&MODULE),
    ValueType::new(&LOG, &[&[&LOG_SET]], "testlog", LOG_ACL).replacing(&MODULE),
];

static MODULE: Module = Module { name: "testtypes", version: 10203, libraries: &["testtypes"] };

/// The last two categories, which leaves the others to the shipped types.
const GAUGE_ACL: Acl = Acl::extension(10);
const LOG_ACL: Acl = Acl::extension(11);

const WRITE_COMMAND: CommandSpec = CommandSpec {
    group: Group::Module,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    ..CommandSpec::DEFAULT
};

static GAUGE: TypeDescriptor =
    TypeDescriptor::extension("TestGauge", 2, NotifyClass::MODULE, Gauge::load);

static GAUGE_ADD: CommandSpec = CommandSpec {
    name: "testgauge.add",
    acl: GAUGE_ACL,
    run: Run::OnShard(gauge_add),
    ..WRITE_COMMAND
};

/// `TESTGAUGE.ADD key label number`
fn gauge_add(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, number) = (cx.ks.key(args.at(1)), int_arg(args, 3)?);
    let gauge = cx.ks.write_or_create::<Gauge>(&key)?;
    gauge.label = args.at(2).to_vec();
    gauge.count = gauge.count.wrapping_add(1);
    gauge.sum += number as f64;
    gauge.last = number as f32;
    cx.ks.record(&key, Change::new(MODULE_EVENT, 1));
    cx.reply.ok();
    Ok(())
}

#[derive(Debug, Default, Clone)]
struct Gauge {
    label: Vec<u8>,
    count: u64,
    sum: f64,
    /// Added in encoding version 2.
    last: f32,
}

impl Gauge {
    fn load(input: &mut dyn ItemReader, version: u16) -> Result<Box<dyn Extension>, CorruptValue> {
        Ok(Box::new(Self {
            label: input.bytes()?.into_owned(),
            count: input.unsigned()?,
            sum: input.double()?,
            last: if version >= 2 { input.float()? } else { 0.0 },
        }))
    }
}

impl Value for Gauge {
    fn descriptor(&self) -> &'static TypeDescriptor {
        &GAUGE
    }

    fn element_count(&self) -> usize {
        1
    }

    fn heap_bytes(&self, _: usize) -> usize {
        size_of::<Self>() + self.label.capacity()
    }

    fn free_effort(&self) -> usize {
        1
    }

    fn digest(&self, digest: &mut Digest, _: u64) {
        digest.mix(format!("{self:?}").as_bytes());
    }
}

impl Extension for Gauge {
    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(self.clone())
    }

    fn save(&self, write: &mut dyn FnMut(ModuleItem<'_>)) {
        write(ModuleItem::Bytes(&self.label));
        write(ModuleItem::Unsigned(self.count));
        write(ModuleItem::Double(self.sum));
        write(ModuleItem::Float(self.last));
    }
}

static LOG: TypeDescriptor =
    TypeDescriptor::extension("Test-Log_", 0, NotifyClass::MODULE, Log::load);

static LOG_SET: CommandSpec =
    CommandSpec { name: "testlog.set", acl: LOG_ACL, run: Run::OnShard(log_set), ..WRITE_COMMAND };

/// `TESTLOG.SET key index line`: replaces a line, or appends one if the index is past the end.
fn log_set(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let index = usize::try_from(int_arg(args, 2)?).map_err(|_| CommandError::Syntax)?;
    cx.ks.write_or_create::<Log>(&key)?.set(index, args.at(3).into());
    cx.ks.record(&key, Change::new(MODULE_EVENT, 1));
    cx.reply.ok();
    Ok(())
}

type Line = Arc<[u8]>;

#[derive(Default)]
struct Log {
    lines: Vec<Line>,
    /// For each change, the index and the line that it replaced, or `None` for an append.
    undo: Option<Vec<Option<(usize, Line)>>>,
    /// The sink of a snapshot, and the lines that it has not received.
    snapshot: Option<(Arc<dyn SnapshotSink>, VecDeque<Line>)>,
}

impl Log {
    fn set(&mut self, index: usize, line: Line) {
        let record = match self.lines.get_mut(index) {
            Some(old) => Some((index, std::mem::replace(old, line))),
            None => {
                self.lines.push(line);
                None
            }
        };
        if let Some(undo) = &mut self.undo {
            undo.push(record);
        }
    }

    fn load(input: &mut dyn ItemReader, _: u16) -> Result<Box<dyn Extension>, CorruptValue> {
        let count = input.unsigned()?;
        let mut lines = Vec::with_capacity(input.capacity_for(count));
        for _ in 0..count {
            lines.push(input.bytes()?.into());
        }
        Ok(Box::new(Self { lines, ..Self::default() }))
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Log({} lines)", self.lines.len())
    }
}

impl Value for Log {
    fn descriptor(&self) -> &'static TypeDescriptor {
        &LOG
    }

    fn element_count(&self) -> usize {
        self.lines.len()
    }

    fn heap_bytes(&self, _: usize) -> usize {
        self.lines.iter().map(|line| size_of::<Line>() + line.len()).sum()
    }

    fn free_effort(&self) -> usize {
        self.lines.len()
    }

    fn digest(&self, digest: &mut Digest, _: u64) {
        self.lines.iter().for_each(|line| digest.mix(line));
    }

    fn start_undo_log(&mut self) -> bool {
        self.undo.get_or_insert_default();
        true
    }

    fn has_undo_log(&self) -> bool {
        self.undo.is_some()
    }

    fn commit(&mut self) {
        self.undo = None;
    }

    fn rollback(&mut self) {
        for record in self.undo.take().into_iter().flatten().rev() {
            match record {
                Some((index, line)) => self.lines[index] = line,
                None => drop(self.lines.pop()),
            }
        }
    }

    fn defragment(&mut self, defrag: &mut Defrag, cursor: &mut DefragCursor) -> bool {
        cursor.resume(|next: &mut usize| {
            while let Some(line) = self.lines.get_mut(*next) {
                if !defrag.has_budget() {
                    return false;
                }
                if defrag.should_copy(line) {
                    *line = Line::from(&**line);
                }
                *next += 1;
            }
            defrag.vec(&mut self.lines);
            true
        })
    }

    fn incremental(&self) -> Option<&dyn IncrementalSnapshot> {
        Some(self)
    }

    fn incremental_mut(&mut self) -> Option<&mut dyn IncrementalSnapshot> {
        Some(self)
    }
}

impl Extension for Log {
    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(Self { lines: self.lines.clone(), ..Self::default() })
    }

    fn save(&self, write: &mut dyn FnMut(ModuleItem<'_>)) {
        write(ModuleItem::Unsigned(self.lines.len() as u64));
        self.lines.iter().for_each(|line| write(ModuleItem::Bytes(line)));
    }
}

/// The snapshot shares the lines with the value, so a write never has to copy one.
impl IncrementalSnapshot for Log {
    fn is_large(&self) -> bool {
        self.lines.len() > 1000
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        sink.write_part(SnapshotPart::Module(ModuleItem::Unsigned(self.lines.len() as u64)));
        self.snapshot = Some((sink, self.lines.clone().into()));
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        self.snapshot.as_ref().map(|(sink, _)| sink)
    }

    fn snapshot_step(&mut self, count: usize) -> bool {
        let Some((sink, lines)) = &mut self.snapshot else { return true };
        let write = |item: ModuleItem<'_>| sink.write_part(SnapshotPart::Module(item));
        for line in lines.drain(..count.min(lines.len())) {
            if line.len() <= 100 {
                write(ModuleItem::Bytes(&line));
            } else {
                write(ModuleItem::BytesHeader(line.len() as u64));
                line.chunks(100).for_each(|chunk| write(ModuleItem::BytesChunk(chunk)));
            }
        }
        lines.is_empty()
    }

    fn end_snapshot(&mut self) {
        self.snapshot = None;
    }
}

/// A real type adds its own events to the table.
const MODULE_EVENT: KeyEvent = KeyEvent::TsAlter;
