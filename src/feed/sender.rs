//! Sends the records of an outbox to the node that has the stream, one batch at a time.

use std::sync::Arc;
use std::time::Duration;

use tsubame_base::protocol::OwnedArgs;
use tsubame_base::shard::ShardSet;
use tsubame_config::StreamLimits;
use tsubame_storage::feed::{Action, Batch, Outbox, Record, StreamName};
use tsubame_storage::keyspace::key_slot;

use super::delivery::{Route, owner_address, postpone, remove, route};
use super::reply::AppendReply;
use crate::dispatch::{Executor, on_worker};
use crate::migration::{Migration, ask_and_poll};
use crate::persistence::reply_release_offset;
use crate::server::Server;
use crate::server::command::{CommandError, Stop};

/// The internal command `XADD-RECORDS key maxlen maxbytes records`.
pub const APPEND_COMMAND: &str = "xadd-records";

/// In place of the records, this asks whether the replicas have caught up with the previous command
/// of the connection.
pub const POLL_ARGUMENT: &[u8] = b"poll";

/// How often a sender checks whether changes have become durable, or a pause has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// How often it checks whether a node that has not replied has been replaced.
const OWNER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

enum Step {
    Send(Batch, (String, u16)),
    /// Holds the batch that has been delivered, if it is not removed yet.
    Wait(Option<(Batch, AppendReply)>),
    End,
}

/// Starts a sender, which runs until the outbox is empty or a delivery fails.
pub(super) fn start(server: &Arc<Server>, stream: &StreamName) {
    server.engine.store.outboxes.with(stream.db, &stream.key, |outbox| outbox.has_sender = true);
    if !Migration::of(server).spawn(run(server.clone(), stream.clone())) {
        postpone(server, stream, Some("the migration thread is not running".to_owned()));
    }
}

async fn run(server: Arc<Server>, stream: StreamName) {
    let mut delivered = None;
    loop {
        let name = stream.clone();
        let step = on_worker(&server, move |executor| next_step(executor, &name, &mut delivered));
        delivered = match step.await {
            Some(Step::Send(batch, address)) => {
                let result = tokio::select! {
                    biased;
                    result = send(&server, &stream, &batch, address.clone()) => Some(result),
                    () = owner_change(&server, &stream, &address) => None,
                };
                match result.transpose() {
                    Ok(reply) => reply.map(|reply| (batch, reply)),
                    Err(error) => return postpone(&server, &stream, Some(error.to_string())),
                }
            }
            Some(Step::Wait(delivered)) => {
                tokio::time::sleep(POLL_INTERVAL).await;
                delivered
            }
            Some(Step::End) | None => return,
        };
    }
}

/// Removes the batch that has been `delivered`, and takes the next one. This runs on a worker, where
/// the role of the server cannot change.
fn next_step(
    executor: &mut Executor,
    stream: &StreamName,
    delivered: &mut Option<(Batch, AppendReply)>,
) -> Result<Step, Stop> {
    let server = executor.server.clone();
    let route = route(executor, &stream.key);
    if let Some((batch, reply)) = delivered.as_ref().filter(|_| !server.replication.is_replica()) {
        if let Route::Later = route {
            return Ok(Step::Wait(delivered.take()));
        }
        executor.with_shards(&ShardSet::EMPTY, |executor| {
            remove(executor, stream, batch);
            renew_receipt(executor, stream, batch, reply);
        })?;
    }
    let Route::Remote(host, port) = route else {
        let error =
            matches!(route, Route::NoOwner).then_some("no node serves the slot of the stream");
        postpone(&server, stream, error.map(str::to_owned));
        return Ok(Step::End);
    };
    // Without a log, offsets mean nothing.
    let offset =
        if server.engine.oplog.is_enabled() { reply_release_offset(&server) } else { u64::MAX };
    Ok(server.engine.store.outboxes.with(stream.db, &stream.key, |outbox| {
        let batch = outbox.next_batch(offset);
        outbox.has_sender = batch.is_some() || !outbox.is_empty();
        match batch {
            Some(batch) => Step::Send(batch, (host, port)),
            None if outbox.has_sender => Step::Wait(None),
            None => Step::End,
        }
    }))
}

/// Logs the position that the stream has reached. Reports a gap if it has fallen behind the last one.
fn renew_receipt(executor: &mut Executor, stream: &StreamName, batch: &Batch, reply: &AppendReply) {
    let (old, has_records) =
        executor.store().outboxes.with(stream.db, &stream.key, |it| (it.receipt, !it.is_empty()));
    // The probe may not have waited for the replicas. The next batch takes its place.
    if batch.is_probe() && has_records {
        return;
    }
    if old.is_some_and(|old| old.was_lost_before(reply.term_start)) {
        tracing::warn!(
            "The change feed {stream} has a gap: the node of its stream has lost entries in a \
             failover or a restart"
        );
        executor.keyspace(0).capture_gap(stream, "lost");
    }
    if old != Some(reply.end) {
        executor.effects.log.push_feed_message(stream.message(Action::Receipt(reply.end)));
    }
}

/// Returns once the stream is no longer at `address`.
async fn owner_change(server: &Server, stream: &StreamName, address: &(String, u16)) {
    loop {
        tokio::time::sleep(OWNER_CHECK_INTERVAL).await;
        if owner_address(server, key_slot(&stream.key)).as_ref() != Some(address) {
            return;
        }
    }
}

async fn send(
    server: &Server,
    stream: &StreamName,
    batch: &Batch,
    address: (String, u16),
) -> Result<AppendReply, CommandError> {
    let limits = server.config.feed_stream_limits(stream.db, &stream.key);
    let limits = limits.unwrap_or(StreamLimits::NONE);
    let [len, bytes] = [limits.len, limits.bytes].map(|limit| limit.to_string());
    let [command, poll] =
        [Record::write_list(batch.records()), POLL_ARGUMENT.to_vec()].map(|records| {
            let name = APPEND_COMMAND.as_bytes();
            OwnedArgs::from_slices([name, &stream.key, len.as_bytes(), bytes.as_bytes(), &records])
        });
    // Waiting for a slow replica of that node must not end in dropped changes. A probe delays none.
    let (name, is_probe) = (stream.clone(), batch.is_probe());
    let must_stop = move |it: &mut Outbox| it.is_filling_up() || is_probe && !it.is_empty();
    let is_done = move |server: &Server, reply: &[u8]| {
        AppendReply::parse(reply).is_none_or(|reply| reply.is_replicated)
            || server.engine.store.outboxes.with(name.db, &name.key, must_stop)
    };
    let reply = ask_and_poll(server, address, stream.db, &command, (&poll, Box::new(is_done)));
    AppendReply::parse(&reply.await?).ok_or(CommandError::err("its node has sent an invalid reply"))
}
