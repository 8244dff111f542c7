//! Incremental snapshot of a large sorted set. It runs from the highest rank down, the order that
//! Redis and Valkey load fastest.

use std::collections::HashSet;
use std::sync::Arc;

use super::leaf::Bound;
use super::{LargeZset, Repr, UndoRecord, Zset, order_key};
use crate::snapshot::{IncrementalSnapshot, SnapshotPart, SnapshotSink, is_large_collection};
use crate::table::hash_bytes;
use crate::undo_log::ChangeObserver;

/// The progress of an incremental snapshot of a sorted set.
pub(super) struct ZsetSnapshot {
    sink: Arc<dyn SnapshotSink>,
    /// The order key and the bytes of the last member that the cursor passed.
    last: Option<(u64, Box<[u8]>)>,
    /// Hashes of the members that have changed since the snapshot point. The cursor skips them,
    /// because a new score can move a member into the part that has yet to be copied.
    touched: HashSet<u64>,
}

impl ZsetSnapshot {
    fn has_passed(&self, score: f64, member: &[u8]) -> bool {
        let last = self.last.as_ref();
        last.is_some_and(|(key, last)| (order_key(score), member) >= (*key, &**last))
    }
}

impl ChangeObserver<UndoRecord> for ZsetSnapshot {
    fn on_change(&mut self, record: &UndoRecord) {
        let (member, score) = match record {
            UndoRecord::Added(member) => (member.bytes(), None),
            UndoRecord::ScoreChanged(member, old) => (member.bytes(), Some(*old)),
            UndoRecord::Removed(member) => (member.bytes(), Some(member.score())),
        };
        if self.sink.measure_retained(|| self.touched.insert(hash_bytes(member)))
            && let Some(score) = score.filter(|score| !self.has_passed(*score, member))
        {
            self.sink.write_part(SnapshotPart::ScoredMember(member, score));
        }
    }
}

impl LargeZset {
    fn snapshot_step(&mut self, count: usize) -> bool {
        let Some(ZsetSnapshot { sink, last, touched }) = self.undo_log.snapshot_mut() else {
            return true;
        };
        let remaining = match last {
            None => self.tree.len(),
            Some((key, member)) => self.tree.rank(Bound::Entry(*key, member)),
        };
        let mut members = self.tree.cursor(remaining);
        for index in 1..=count.min(remaining) {
            let Some(member) = members.prev() else { return true };
            if touched.is_empty() || !touched.contains(&hash_bytes(member.bytes())) {
                sink.write_part(SnapshotPart::ScoredMember(member.bytes(), member.score()));
            }
            if index == count {
                *last = Some((member.key(), member.bytes().into()));
            }
        }
        remaining <= count
    }
}

impl IncrementalSnapshot for Zset {
    fn is_large(&self) -> bool {
        let Repr::Tree(large) = &self.repr else { return false };
        is_large_collection(self.len(), [large.member_bytes].into_iter())
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        if let Repr::Tree(large) = &mut self.repr {
            large.undo_log.start_snapshot(ZsetSnapshot {
                sink,
                last: None,
                touched: HashSet::new(),
            });
        }
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        let Repr::Tree(large) = &self.repr else { return None };
        large.undo_log.snapshot().map(|snapshot| &snapshot.sink)
    }

    fn snapshot_step(&mut self, count: usize) -> bool {
        let Repr::Tree(large) = &mut self.repr else { return true };
        large.snapshot_step(count)
    }

    fn end_snapshot(&mut self) {
        if let Repr::Tree(large) = &mut self.repr {
            large.undo_log.end_snapshot();
        }
    }
}
