//! Applies the commands of a slot import that may need reads from tiered storage. They run in a
//! [long task](super::long_task), like the commands of an `EXEC`.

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
pub type ImportTaskResult = Option<usize>;

impl Executor {
    /// Starts a task that applies some of the commands from index `first` on, with the permissions
    /// of `client`. The result is sent before the task unlocks its keys, but under their latches.
    pub fn start_import_task(
        &mut self,
        client: &Client,
        batch: &Arc<ReplayBatch>,
        first: usize,
    ) -> Result<oneshot::Receiver<ImportTaskResult>, WouldBlock> {
        let mut keys: Vec<KeyId> = Vec::new();
        for (entry, args) in window(batch, first) {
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
                let result = apply(executor, &mut proxy, &batch, first);
                // The import may wait for the end of the log as soon as it has the result.
                executor.relatch_owned_keys();
                executor.log_changes();
                _ = sender.send(result);
            });
            Ok(receiver)
        })?
    }
}

/// Returns the commands of one task.
fn window(batch: &ReplayBatch, first: usize) -> impl Iterator<Item = (ReplayCommand, Args<'_>)> {
    let commands = batch.iter_from(first).take(Executor::REPLAY_WINDOW_MAX);
    commands.take_while(|(entry, _)| entry.locks_only_keys())
}

fn apply(
    executor: &mut Executor,
    client: &mut Client,
    batch: &ReplayBatch,
    first: usize,
) -> ImportTaskResult {
    let tier = executor.server.engine.store.tier.expect("only tiered storage needs a task");
    // The first command with a cold value reads all these records concurrently.
    for (entry, args) in window(batch, first) {
        cold_values::request(
            &mut executor.keyspace(entry.db),
            tier,
            client,
            (entry.command, &args),
        );
    }
    let (mut applied, mut out) = (0, Vec::new());
    for (ReplayCommand { command, db, .. }, args) in window(batch, first) {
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
            executor.report_failure(command, error.trim_end(), ReplaySource::Node);
            return None;
        }
        applied += 1;
    }
    Some(applied)
}
