//! The cursors of an index, and when they end.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tsubame_base::CompactSort;
use tsubame_base::protocol::OwnedArgs;
use tsubame_base::sys::{TemporaryMemory, kind};
use tsubame_search::{Aggregation, View};

use super::{Index, Snapshot};

/// An aggregation that a client continues with `FT.CURSOR READ`.
pub struct Cursor {
    /// `None` during a read. In a cluster, the pipeline has no view.
    pub pipeline: Option<(Aggregation, Option<Arc<Snapshot>>)>,
    pub count: usize,
    /// The `TIMEOUT` of the query, which applies to each read.
    pub timeout_ms: Option<u64>,
    /// The query has `FORMAT EXPAND`.
    pub is_expanded: bool,
    /// In a cluster, the query with which the shards read further documents.
    pub query: Option<Arc<ClusterQuery>>,
    idle_max: Duration,
    used_at: Instant,
    /// The size of the pipeline. It causes no eviction, because all cursors together have a limit.
    pub bytes: usize,
    memory: TemporaryMemory<kind::Search>,
}

/// A command as its coordinator sends it to the shards.
pub struct ClusterQuery {
    pub args: OwnedArgs,
    pub settings: QuerySettings,
}

/// The settings that change the meaning of a query. In a cluster, those of the coordinator apply.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct QuerySettings {
    pub dialect: u8,
    pub affix_bytes_min: usize,
}

impl Cursor {
    pub fn new(count: usize, idle_max: Duration) -> Self {
        let (used_at, memory) = (Instant::now(), TemporaryMemory::default());
        Self {
            pipeline: None,
            count,
            timeout_ms: None,
            is_expanded: false,
            query: None,
            idle_max,
            used_at,
            bytes: 0,
            memory,
        }
    }

    /// Stores the pipeline until the next read.
    pub fn keep(&mut self, mut pipeline: Aggregation, snapshot: Option<Arc<Snapshot>>) {
        // The old pages of a graph would count towards `maxmemory`.
        pipeline.shrink();
        let snapshot = snapshot.map(Arc::unwrap_or_clone);
        let snapshot = snapshot.map(|it| Snapshot { view: it.view.without_graphs(), ..it }.into());
        (self.bytes, self.used_at) = (pipeline.heap_bytes(), Instant::now());
        self.bytes += self.query.as_ref().map_or(0, |query| query.args.heap_bytes());
        self.memory.set(self.bytes);
        self.pipeline = Some((pipeline, snapshot));
    }
}

impl Index {
    /// Closes the cursors that have been idle for too long. Returns `true` if any remain.
    pub fn close_idle_cursors(&self) -> bool {
        let mut cursors = self.cursors.lock();
        cursors.retain(|_, it| it.pipeline.is_none() || it.used_at.elapsed() < it.idle_max);
        !cursors.is_empty()
    }

    /// Closes the cursors with the oldest views, while all cursors keep more than the size of `current`
    /// plus `extra_bytes`. The newest view always stays.
    pub(super) fn close_outdated_cursors(&self, current: &View, extra_bytes: usize) {
        let mut cursors = self.cursors.lock();
        let view_of = |(id, it): (&u64, &Cursor)| Some((*id, it.pipeline.as_ref()?.1.clone()?));
        let mut views = Vec::from_iter(cursors.iter().filter_map(view_of));
        views.compact_sort_by_key(|it| Reverse(it.1.sequence));
        let (newest, mut seen, mut bytes) =
            (views.first().map(|it| it.1.sequence), HashSet::new(), 0);
        for (id, old) in views {
            let segments = old.view.segments_missing_in(current).filter(|it| seen.insert(it.id()));
            bytes += segments.map(|it| it.heap_bytes()).sum::<usize>();
            if bytes > current.heap_bytes() + extra_bytes && Some(old.sequence) != newest {
                cursors.remove(&id);
            }
        }
    }
}
