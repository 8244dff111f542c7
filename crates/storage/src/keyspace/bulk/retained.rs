//! Measures the memory that a value of an extension type retains for a snapshot.
//!
//! The snapshot of such a value is a clone that shares memory with it. A change replaces the shared
//! parts instead of freeing them. It therefore allocates more than the value grows, and the
//! difference belongs to the snapshot. The built-in types report their retained memory themselves.

use std::sync::Arc;

use tsubame_base::sys::temporary::counted_balance;
use tsubame_types::snapshot::SnapshotSink;

use crate::key::Key;
use crate::keyspace::changes::indexes::IndexedWrite;
use crate::keyspace::view::Keyspace;
use crate::object::entry::Entry;
use crate::object::obj::Obj;

/// Elements that are measured to estimate the size of a value.
const SIZE_SAMPLES: usize = 64;

/// The state of a value before a change.
pub(crate) struct Measurement {
    sink: Arc<dyn SnapshotSink>,
    heap_bytes: i64,
}

impl Measurement {
    /// Returns `None` unless a snapshot has a clone of the value.
    pub(crate) fn start(entry: &Entry) -> Option<Self> {
        let Some(Obj::Extension(value)) = entry.obj() else { return None };
        let sink = value.incremental()?.snapshot_sink()?.clone();
        Some(Self { sink, heap_bytes: value.heap_bytes(SIZE_SAMPLES) as i64 })
    }

    /// Reports a change to the snapshot. `allocated_bytes` is what it has allocated and not freed.
    pub(crate) fn finish(self, entry: &Entry, allocated_bytes: i64) {
        // A snapshot takes ownership of a value that has been replaced.
        if let Some(after) = Self::start(entry).filter(|it| Arc::ptr_eq(&it.sink, &self.sink)) {
            self.sink.record_retained(allocated_bytes - (after.heap_bytes - self.heap_bytes));
        }
    }
}

/// Runs `change` outside a command handler, and reports the memory that it makes the value retain.
pub(crate) fn measure_change<R>(entry: &mut Entry, change: impl FnOnce(&mut Entry) -> R) -> R {
    let measurement = Measurement::start(entry).map(|it| (it, counted_balance()));
    let result = change(entry);
    measurement.into_iter().for_each(|(it, start)| it.finish(entry, counted_balance() - start));
    result
}

/// The measurement of a value that the running command is changing.
pub(crate) struct MeasuredWrite {
    db: u16,
    key: Box<[u8]>,
    measurement: Measurement,
}

impl std::fmt::Debug for MeasuredWrite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MeasuredWrite")
    }
}

impl Keyspace<'_> {
    /// Must be called before a command changes a value of an extension type.
    #[inline(never)]
    pub(crate) fn start_extension_write(&mut self, key: &Key<'_>) {
        // This lookup starts the copy of a value that the snapshot has not reached.
        let db = self.db;
        let Some(entry) = self.db_for_key_mut(db, key).find_mut(key) else { return };
        let (indexed, measurement) =
            (IndexedWrite::start(db, key, &entry), Measurement::start(&entry));
        drop(entry);
        self.effects.indexed_writes.extend(indexed);
        let Some(measurement) = measurement else { return };
        let writes = &mut self.effects.measured_writes;
        if !writes.iter().any(|write| Arc::ptr_eq(&write.measurement.sink, &measurement.sink)) {
            writes.push(MeasuredWrite { db, key: key.bytes.into(), measurement });
        }
    }

    /// Must be called after each command handler, under the same latches.
    #[inline]
    pub fn finish_writes(&mut self) {
        if !self.effects.indexed_writes.is_empty() {
            let has_changed = self.index_writes();
            debug_assert!(!has_changed, "a command has not reported a change of an indexed value");
        }
        if !self.effects.measured_writes.is_empty() {
            self.report_measured_writes();
        }
    }

    /// Returns the bytes that the running command has allocated and not freed. It may build a new
    /// version of a value before it looks up the old one.
    pub(crate) fn command_growth(&self) -> i64 {
        self.start_balance.map_or(0, |start| counted_balance() - start)
    }

    #[cold]
    fn report_measured_writes(&mut self) {
        let writes = std::mem::take(&mut self.effects.measured_writes);
        let own_bytes = writes.capacity() * size_of::<MeasuredWrite>()
            + writes.iter().map(|write| write.key.len()).sum::<usize>();
        let share = (self.command_growth() - own_bytes as i64) / writes.len() as i64;
        for MeasuredWrite { db, key, measurement } in writes {
            let key = Key::new(&key);
            if self.is_latched(&key)
                && let Some(entry) = self.db_for_key(db, &key).find(&key)
            {
                measurement.finish(&entry, share);
            }
        }
    }
}
