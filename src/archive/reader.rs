//! Blocking reads of the archive for other threads. The requests run on the `archive` thread.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tsubame_storage::tier::{SegmentError, SegmentId, SegmentRead, SegmentStore};
use tsubame_types::node_tiering::ReadMode;

use super::directory::Directory;

/// The concurrent requests of one caller.
const REQUESTS_MAX: usize = 32;

/// The time limit of one request with its retries. A worker serves no other client meanwhile.
const TIMEOUT: Duration = Duration::from_secs(10);
const WORKER_TIMEOUT: Duration = Duration::from_secs(2);

const LIST_TIMEOUT: Duration = Duration::from_secs(60);

const UNREACHABLE: SegmentError =
    SegmentError { cause: "the archive is unreachable", is_damage: false };
const MISSING: SegmentError =
    SegmentError { cause: "a segment is missing from the archive", is_damage: true };
const TRUNCATED: SegmentError =
    SegmentError { cause: "a segment in the archive is truncated", is_damage: true };

#[derive(Clone)]
pub(super) struct Reader {
    pub(super) directory: Directory,
    pub(super) runtime: Handle,
    /// The last request has failed. Workers do not wait for the archive until one succeeds.
    pub(super) is_unreachable: Arc<AtomicBool>,
}

impl Reader {
    /// Runs `task` on the `archive` thread and waits for its result.
    fn run<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> Option<T> {
        let (sender, receiver) = std::sync::mpsc::channel();
        self.runtime.spawn(async move { _ = sender.send(task.await) });
        receiver.recv().ok()
    }

    async fn read_range(self, id: SegmentId, range: Range<u64>, limit: Duration) -> SegmentRead {
        let (store, name) = (&self.directory.store, self.directory.segment(id));
        let read = async {
            match store.get_range(&name, range.clone()).await {
                Ok(bytes) => Ok(Ok(bytes)),
                Err(error) if error.is_damage() => Ok(Err(MISSING)),
                // The storage has no distinct error for a range that starts after the object.
                Err(error) => match store.size(&name).await {
                    Ok(size) if size < range.end => Ok(Err(TRUNCATED)),
                    _ => Err(error),
                },
            }
        };
        let cause = match timeout(limit, read).await {
            Ok(Ok(result)) => return result,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no reply from {} within {limit:?}", self.directory.url()),
        };
        if !self.is_unreachable.swap(true, Ordering::Relaxed) {
            tracing::warn!("Failed to read from the time series archive: {cause}");
        }
        Err(UNREACHABLE)
    }
}

impl SegmentStore for Reader {
    fn read(&self, ranges: Vec<(SegmentId, Range<u64>)>, mode: ReadMode) -> Vec<SegmentRead> {
        let (reader, count, is_on_worker) =
            (self.clone(), ranges.len(), mode == ReadMode::OnWorker);
        let mut results = Vec::new();
        if !(is_on_worker && self.is_unreachable.load(Ordering::Relaxed)) {
            let limit = if is_on_worker { WORKER_TIMEOUT } else { TIMEOUT };
            let read = move |(id, range)| reader.clone().read_range(id, range, limit);
            let mut reads = stream::iter(ranges).map(read).buffered(REQUESTS_MAX);
            let read_all = async move {
                // After an outage, each further request would also wait for its time limit.
                while let Some(result) = reads.next().await
                    && result.as_ref().err().is_none_or(|error| error.is_damage)
                {
                    results.push(result);
                }
                results
            };
            results = self.run(read_all).unwrap_or_default();
        }
        results.resize(count, Err(UNREACHABLE));
        results
    }

    fn list(&self) -> Option<HashSet<SegmentId>> {
        let directory = self.directory.clone();
        self.run(async move { timeout(LIST_TIMEOUT, directory.list_segments()).await })?.ok()?.ok()
    }
}
