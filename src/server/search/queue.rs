//! The committed changes that an index has not applied yet.

use std::collections::HashSet;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tsubame_base::sys::{TemporaryMemory, kind};
use tsubame_search::{Failure, Name, View};
use tsubame_storage::keyspace::Store;
use tsubame_storage::tier::ColdReadError;

use super::reader::Reader;
use super::stored::{Copier, Stored};

pub(super) struct Change {
    pub key: Name,
    pub stored: Stored,
}

impl Change {
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.key.len() + self.stored.bytes()
    }

    pub(super) fn is_cold(&self) -> bool {
        matches!(self.stored, Stored::Cold(_))
    }
}

#[derive(Default)]
pub(super) struct Queue {
    changes: Vec<Change>,
    /// The sum of [`Change::bytes`].
    bytes: usize,
    /// Covers the copies, which are freed soon, and `deleted_bytes`.
    memory: TemporaryMemory<kind::Search>,
    /// The estimated size of the documents that the changes delete. Otherwise eviction would continue
    /// until the queue has been applied.
    deleted_bytes: usize,
    /// See [`Snapshot::complete_fields`](super::Snapshot::complete_fields).
    pub complete_fields: usize,
    /// The length of `changes` and the sequence of the index at the start of a group.
    group: Option<(usize, u64)>,
    /// Set while the queue is full.
    backlog: Option<Backlog>,
    /// The running queries.
    pub readers: Vec<Arc<Reader>>,
}

/// One unit of a count of full queues.
struct Backlog(Arc<AtomicUsize>);

impl Drop for Backlog {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Queue {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn has_cold_values(&self) -> bool {
        self.changes.iter().any(Change::is_cold)
    }

    /// Appends changes. `view` is the latest one.
    pub(super) fn append(&mut self, mut changes: Vec<Change>, view: &View) {
        let (mut excluded_bytes, mut deletions) = (size_of_val(&changes[..]), 0);
        for change @ Change { key, stored } in &changes {
            self.bytes += change.bytes();
            excluded_bytes += key.len() + if stored.is_shared() { 0 } else { stored.bytes() };
            deletions += usize::from(matches!(stored, Stored::Nothing));
        }
        if deletions > 0 {
            let live_bytes = view.live_bytes();
            let estimate = deletions * (live_bytes / view.len().max(1) as usize);
            let estimate = estimate.min(live_bytes.saturating_sub(self.deleted_bytes));
            self.deleted_bytes += estimate;
            excluded_bytes += estimate;
        }
        self.memory.add(excluded_bytes as i64);
        self.changes.append(&mut changes);
    }

    /// Counts this queue in `full_queues` until it is emptied.
    pub(super) fn mark_full(&mut self, full_queues: &Arc<AtomicUsize>) {
        self.backlog.get_or_insert_with(|| {
            full_queues.fetch_add(1, Ordering::SeqCst);
            Backlog(full_queues.clone())
        });
    }

    /// Holds back the changes that follow the one with this sequence. Returns `false` if changes are
    /// held back already.
    pub(super) fn begin_group(&mut self, sequence: u64) -> bool {
        let is_new = self.group.is_none();
        self.group.get_or_insert((self.changes.len(), sequence));
        is_new
    }

    pub(super) fn end_group(&mut self) {
        if let Some((len, _)) = self.group.take() {
            self.record_commit(&self.changes[len..]);
        }
    }

    pub(super) fn add_reader(&mut self, reader: Arc<Reader>) {
        self.group.iter().for_each(|(len, _)| reader.record_commit(&self.changes[*len..], true));
        self.readers.push(reader);
    }

    /// Tells the readers of changes that are writes, unlike those of a scan.
    pub(super) fn record_commit(&self, changes: &[Change]) {
        self.readers.iter().for_each(|it| it.record_commit(changes, self.group.is_some()));
    }

    /// Moves the changes that are not held back to `out`. `sequence` is that of the last change.
    /// Returns that of the last one moved, and a guard to keep until they are freed.
    pub(super) fn drain(
        &mut self,
        out: &mut Vec<Change>,
        sequence: u64,
    ) -> (u64, TemporaryMemory<kind::Search>) {
        if let Some((len, sequence)) = &mut self.group {
            out.extend(self.changes.drain(..take(len)));
            return (*sequence, TemporaryMemory::default());
        }
        out.extend(take(&mut self.changes));
        (self.bytes, self.deleted_bytes, self.backlog) = (0, 0, None);
        (sequence, take(&mut self.memory))
    }

    pub(super) fn clear(&mut self) {
        *self = Self { complete_fields: self.complete_fields, ..Self::default() };
    }
}

/// Reads the cold values of the changes. Drops the changes that a later one replaces.
pub(super) fn load(
    changes: &mut Vec<Change>,
    copier: Copier<'_>,
    store: &Store,
) -> Result<(), ColdReadError> {
    if !changes.iter().any(Change::is_cold) {
        return Ok(());
    }
    let mut seen = HashSet::new();
    changes.reverse();
    changes.retain(|change| seen.insert(change.key.clone()));
    changes.reverse();
    copier.load(store, changes.iter_mut().map(|change| &mut change.stored))
}

pub(super) fn apply(view: View, changes: &[Change], on_failure: &mut dyn FnMut(Failure)) -> View {
    view.apply(changes.iter().map(|change| (&*change.key, change.stored.source())), on_failure)
}
