//! Replays commands in a [long task](super::long_task), like the commands of an `EXEC`. That serves
//! expensive commands, and the commands of a slot import that may need reads from tiered storage.

use std::ops::Range;
use std::sync::Arc;

use tokio::sync::oneshot;
use tsubame_base::protocol::Args;
use tsubame_base::shard::{LockTarget, OwnerKind};
use tsubame_storage::keyspace::{Key, KeyId};

use super::call::Origin;
use super::executor::Executor;
use super::replay::{ReplayBatch, ReplayCommand, ReplaySource};
use super::wait::{RetryCause, WouldBlock};
use super::{cold_values, offload};
use crate::server::Client;

/// The number of commands that a task has applied, or `None` if one of them has failed. The number
/// can be 0 after a lock conflict.
pub type ReplayTaskResult = Option<usize>;

impl Executor {
    /// Starts a task that applies some of the imported commands from index `first` on, with the
    /// permissions of `client`. The result is sent before the task unlocks its keys, but under
    /// their latches.
    pub fn start_import_task(
        &mut self,
        client: &Client,
        batch: &Arc<ReplayBatch>,
        first: usize,
    ) -> Result<oneshot::Receiver<ReplayTaskResult>, WouldBlock> {
        let range = first..first + Self::REPLAY_WINDOW_MAX;
        // The import may wait for the end of the log as soon as it has the result.
        let finish = |executor: &mut Executor, _| executor.log_changes();
        self.start_replay_task(client, batch, range, ReplaySource::Node, finish)
    }

    /// The same for one command of the primary. If that succeeds, the task appends `bytes` of the
    /// batch to the log.
    pub fn start_primary_task(
        &mut self,
        client: &Client,
        batch: &Arc<ReplayBatch>,
        index: usize,
        bytes: Range<usize>,
    ) -> Result<oneshot::Receiver<ReplayTaskResult>, WouldBlock> {
        let logged = Arc::clone(batch);
        let finish = move |executor: &mut Executor, result| {
            if result == Some(1) {
                executor.append_replicated_log(&logged.bytes()[bytes]);
            }
        };
        self.start_replay_task(client, batch, index..index + 1, ReplaySource::Primary, finish)
    }

    fn start_replay_task(
        &mut self,
        client: &Client,
        batch: &Arc<ReplayBatch>,
        range: Range<usize>,
        source: ReplaySource,
        finish: impl FnOnce(&mut Executor, ReplayTaskResult) + Send + 'static,
    ) -> Result<oneshot::Receiver<ReplayTaskResult>, WouldBlock> {
        let mut keys: Vec<KeyId> = Vec::new();
        for (entry, args) in window(batch, range.clone()) {
            let positions = entry.command.keys(&args).unwrap_or_default();
            keys.extend(positions.iter().map(|key| Key::new(args.at(key.index)).id()));
        }
        self.keys.clear();
        self.with_shards(&self.shards_of(&keys), |executor| {
            if !executor.keyspace(0).lock_keys(&keys, OwnerKind::Writer, false) {
                let hashes = keys.iter().map(|key| key.hash).collect();
                let target = LockTarget::Keys { hashes, is_long: true };
                return Err(executor.stop_for(RetryCause::Lock(target)));
            }
            let mut proxy = Client::proxy(client.info.clone(), client.user.clone(), 0, client.resp);
            proxy.flags = client.flags;
            let ((sender, receiver), batch) = (oneshot::channel(), Arc::clone(batch));
            executor.spawn_long_task(move |executor| {
                let result = apply(executor, &mut proxy, &batch, range, source);
                executor.relatch_owned_keys();
                finish(executor, result);
                _ = sender.send(result);
            });
            Ok(receiver)
        })?
    }
}

/// Returns the commands of one task.
fn window(
    batch: &ReplayBatch,
    range: Range<usize>,
) -> impl Iterator<Item = (ReplayCommand, Args<'_>)> {
    let commands = batch.iter_from(range.start).take(range.len());
    commands.take_while(|(entry, _)| entry.locks_only_keys())
}

fn apply(
    executor: &mut Executor,
    client: &mut Client,
    batch: &ReplayBatch,
    range: Range<usize>,
    source: ReplaySource,
) -> ReplayTaskResult {
    // The first command with a cold value reads all these records concurrently.
    for (entry, args) in window(batch, range.clone()) {
        let Some(tier) = executor.server.engine.store.tier else { break };
        cold_values::request(
            &mut executor.keyspace(entry.db),
            tier,
            client,
            (entry.command, &args),
        );
    }
    let (mut applied, mut out) = (0, Vec::new());
    for (ReplayCommand { command, db, .. }, args) in window(batch, range) {
        client.db = db;
        out.clear();
        let result = executor.begin_command(command, &args).and_then(|()| {
            offload::call_or_offload(executor, client, command, &args, &mut out, Origin::Exec)
        });
        executor.effects.log.end_transaction();
        if result.is_err() {
            // A command locks all its keys before it writes, so the next task can repeat it.
            break;
        } else if out.starts_with(b"-") {
            let error = String::from_utf8_lossy(&out);
            let continues = executor.report_failure(command, error.trim_end(), source);
            if !continues || source == ReplaySource::Node {
                return None;
            }
        }
        applied += 1;
    }
    Some(applied)
}
