//! `KEYS` on a large database. Each worker scans a share of the shards in time slices, and the
//! result is a point-in-time view.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tsubame_acl::KeyFilter;
use tsubame_base::glob;
use tsubame_base::protocol::{Reply, RespVersion};
use tsubame_base::shard::AtomicSlotSet;
use tsubame_base::shared_bytes::SharedBytes;
use tsubame_base::sys::{TemporaryMemory, allocation_bytes, kind};
use tsubame_storage::keyspace::{KeyCollector, KeyNames, key_slot, pattern_slot};

use super::call::Call;
use super::executor::Executor;
use super::shard_walk::{LATCH_HOLD_US, ShardWalk};
use super::task::{TASK_SLICE_US, Task, TaskProgress};
use crate::server::command::{Completion, Outcome, PendingReply, Stop};
use crate::session::Message;

/// Number of buckets scanned between two readings of the clock.
const BUCKETS_PER_STEP: usize = 8;

/// A scanner moves its names to the shared result when they reach this size.
const CHUNK_BYTES: usize = 512 * 1024;

/// The parameters of one `KEYS` command and its result so far, shared by all scanners.
struct KeysRequest {
    /// `None` matches every key.
    pattern: Option<Box<[u8]>>,
    db: u16,
    filter: KeyFilter,
    /// Slots whose keys are hidden from clients.
    hidden_slots: AtomicSlotSet,
    /// The client's hard output limit. A larger reply disconnects the client, so further names are
    /// discarded.
    bytes_max: usize,
    bytes: AtomicUsize,
    state: Mutex<KeysResult>,
}

struct KeysResult {
    parts: Vec<SharedBytes>,
    count: usize,
    /// Number of workers that have not finished.
    active_scanners: usize,
    /// A database was flushed before it was fully scanned. The command must be retried.
    is_aborted: bool,
    ticks: u64,
    completion: Option<Completion>,
}

impl KeyCollector for KeysRequest {
    fn collect(&self, name: &[u8], list: &mut KeyNames) {
        let is_hidden = self.hidden_slots.has_any() && self.hidden_slots.contains(key_slot(name));
        if !is_hidden
            && self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, name))
            && self.filter.shows(self.db, name)
        {
            list.count += 1;
            // A bulk string is the same in RESP2 and RESP3.
            Reply::new(&mut list.bytes, RespVersion::Resp2).bulk(name);
        }
    }
}

/// One worker's scan of its shards.
struct ShardScanner {
    request: Arc<KeysRequest>,
    collector: Arc<dyn KeyCollector>,
    resp: RespVersion,
    walk: ShardWalk,
    names: KeyNames,
    /// Accounts for the capacity of `names`.
    temporary: TemporaryMemory<kind::Commands>,
    ticks: u64,
}

/// Starts listing the keys that match a pattern. All shards must be held. The client
/// receives a pending reply.
pub(super) fn start(Call { executor, client, args, .. }: &mut Call<'_>) {
    let (server, now_ms) = (executor.server.clone(), executor.now_ms);
    let worker_count = server.worker_count();
    let hard_limit = server.output_bytes_max(&client.info, client.output_class());
    let (pending_reply, completion) = PendingReply::new(executor.worker_id);
    let state = KeysResult {
        parts: Vec::new(),
        count: 0,
        active_scanners: worker_count,
        is_aborted: false,
        ticks: 0,
        completion: Some(completion),
    };
    let hidden_slots = AtomicSlotSet::default();
    hidden_slots.replace(
        (0..server.engine.store.shards.count())
            .flat_map(|shard| server.engine.store.hidden_slots(shard)),
    );
    let request = Arc::new(KeysRequest {
        pattern: Some(args.at(1)).filter(|pattern| *pattern != b"*").map(Box::from),
        db: client.db,
        filter: server.key_filter(client.user.as_deref(), args),
        hidden_slots,
        bytes_max: if hard_limit == 0 { usize::MAX } else { hard_limit as usize },
        bytes: AtomicUsize::new(0),
        state: Mutex::new(state),
    });
    let collector: Arc<dyn KeyCollector> = request.clone();
    let cutoff_ms = server.expired_key_policy(client, now_ms).expiry_cutoff_ms(now_ms);
    let mut shards = vec![Vec::new(); worker_count];
    let only_shard = pattern_slot(args.at(1)).map(|slot| server.engine.store.shards.of_slot(slot));
    for shard in only_shard.map_or(0..server.engine.store.shards.count(), |it| it..it + 1) {
        let data = server.engine.store.shards.data_mut(&mut executor.held, shard);
        if !data.db(client.db).is_empty() {
            data.db_mut(client.db).start_listing(&collector, cutoff_ms);
            shards[shard % worker_count].push(shard);
        }
    }
    for (worker_id, shards) in shards.into_iter().enumerate() {
        let mut scanner = ShardScanner {
            request: request.clone(),
            collector: collector.clone(),
            resp: client.resp,
            walk: ShardWalk::new(shards),
            names: KeyNames::default(),
            temporary: TemporaryMemory::default(),
            ticks: 0,
        };
        server.post(
            worker_id,
            Message::from(Task::background(move |executor| scanner.run_slice(executor))),
        );
    }
    client.pending_reply = Some(pending_reply);
}

impl ShardScanner {
    fn run_slice(&mut self, executor: &mut Executor) -> TaskProgress {
        let start = executor.ticks();
        let progress = loop {
            if self.walk.is_finished() {
                break TaskProgress::Done;
            }
            if !self.scan_next_shard(executor) {
                break TaskProgress::Stopped(Stop::Retry);
            }
            if executor.micros(executor.ticks().wrapping_sub(start))
                >= TASK_SLICE_US - LATCH_HOLD_US
            {
                break TaskProgress::More;
            }
        };
        self.ticks += executor.ticks().wrapping_sub(start);
        if progress == TaskProgress::Done {
            self.finish(executor);
        }
        self.temporary.set(allocation_bytes(self.names.bytes.capacity()));
        progress
    }

    /// Scans part of the next shard that can be latched. Returns `false` if all remaining shards
    /// are busy.
    fn scan_next_shard(&mut self, executor: &mut Executor) -> bool {
        let has_scanned = self.walk.step(executor, |shard| {
            let is_done = shard.advance_listing(&self.collector, BUCKETS_PER_STEP, &mut self.names);
            is_done.unwrap_or_else(|| {
                self.request.state.lock().is_aborted = true;
                true
            })
        });
        if self.names.bytes.len() >= CHUNK_BYTES {
            self.flush_names();
        }
        has_scanned
    }

    fn flush_names(&mut self) {
        let KeyNames { count, bytes } = std::mem::take(&mut self.names);
        let previous_bytes = self.request.bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        let mut state = self.request.state.lock();
        state.count += count;
        if previous_bytes <= self.request.bytes_max && !bytes.is_empty() {
            state.parts.push(SharedBytes::temporary(bytes));
        }
    }

    /// Merges this scanner's result. The last scanner to finish completes the reply.
    fn finish(&mut self, executor: &Executor) {
        self.flush_names();
        let mut state = self.request.state.lock();
        state.ticks += self.ticks;
        state.active_scanners -= 1;
        if state.active_scanners > 0 {
            return;
        }
        let Some(completion) = state.completion.take() else { return };
        let mut reply = Vec::new();
        Reply::new(&mut reply, self.resp).array(state.count);
        let mut reply = vec![SharedBytes::from(reply)];
        reply.append(&mut state.parts);
        let result = if state.is_aborted { Err(Stop::Retry.into()) } else { Ok(()) };
        completion.complete_with(&executor.server, Outcome { result, reply, ticks: state.ticks });
    }
}
