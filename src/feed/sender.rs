//! Sends the records of an outbox to the node that has the stream, one batch at a time. The next
//! batch does not wait for the replicas of that node, but the removal of the records does.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tsubame_base::protocol::OwnedArgs;
use tsubame_base::shard::ShardSet;
use tsubame_config::StreamLimits;
use tsubame_storage::feed::{Action, Batch, BatchEnd, Outbox, Position, StreamName};
use tsubame_storage::keyspace::key_slot;

use super::delivery::{Route, owner_address, postpone, remove, route};
use super::protocol::{AppendReply, AppendRequest};
use super::unconfirmed::Unconfirmed;
use crate::dispatch::{Executor, on_worker};
use crate::migration::{Migration, ask_in_database};
use crate::persistence::reply_release_offset;
use crate::server::Server;
use crate::server::command::{CommandError, Stop};

/// The internal command `XADD-RECORDS key maxlen maxbytes records`.
pub const APPEND_COMMAND: &str = "xadd-records";

/// How often a sender checks whether changes have become durable, or a pause has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Polls for a confirmation start at that interval, and slow down to this one.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(20);

/// How often it checks whether a node that has not replied has been replaced.
const OWNER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

enum Step {
    /// Without a batch, the request is a poll.
    Send(Option<Batch>, (String, u16)),
    Wait,
    End,
}

/// What a sender passes from one step to the next.
#[derive(Default)]
struct Progress {
    unconfirmed: Unconfirmed,
    /// The reply to the last batch or poll, until a worker has processed it.
    reply: Option<(Option<BatchEnd>, AppendReply)>,
}

/// Starts a sender, which runs until the outbox is empty or a delivery fails.
pub(super) fn start(server: &Arc<Server>, stream: &StreamName) {
    server.engine.store.outboxes.with(stream.db, &stream.key, |outbox| outbox.has_sender = true);
    if !Migration::of(server).spawn(run(server.clone(), stream.clone())) {
        postpone(server, stream, Some("the migration thread is not running".to_owned()));
    }
}

async fn run(server: Arc<Server>, stream: StreamName) {
    let (mut progress, mut last_batch_at) = (Progress::default(), Instant::now());
    loop {
        let name = stream.clone();
        let result = on_worker(&server, move |executor| {
            let step = next_step(executor, &name, &mut progress)?;
            Ok((step, std::mem::take(&mut progress)))
        });
        let Some((step, returned)) = result.await else { return };
        progress = returned;
        let (batch, address) = match step {
            Step::Send(batch, address) => (batch, address),
            Step::Wait => {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            Step::End => return,
        };
        match batch {
            Some(_) => last_batch_at = Instant::now(),
            None => {
                let interval =
                    (last_batch_at.elapsed() / 8).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX);
                tokio::time::sleep(interval).await;
            }
        }
        let request = AppendRequest {
            term: progress.unconfirmed.last().map(|(_, position)| position.term),
            records: batch.iter().flat_map(Batch::records).collect(),
        };
        tokio::select! {
            biased;
            result = send(&server, &stream, &request, address.clone()) => match result {
                Ok(reply) => progress.reply = Some((batch.as_ref().map(|it| it.end), reply)),
                Err(error) => return postpone(&server, &stream, Some(error.to_string())),
            },
            () = owner_change(&server, &stream, &address) => progress = Progress::default(),
        }
    }
}

/// Processes the last reply, and takes the next batch. This runs on a worker, where the role of the
/// server cannot change.
fn next_step(
    executor: &mut Executor,
    stream: &StreamName,
    progress: &mut Progress,
) -> Result<Step, Stop> {
    let server = executor.server.clone();
    let route = route(executor, &stream.key);
    if let Some((batch, reply)) = progress.reply.filter(|_| !server.replication.is_replica()) {
        if let Route::Later = route {
            return Ok(Step::Wait);
        }
        executor.with_shards(&ShardSet::EMPTY, |executor| {
            process_reply(executor, stream, &mut progress.unconfirmed, batch, &reply);
        })?;
        progress.reply = None;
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
    let sent = progress.unconfirmed.last().map(|(end, _)| end);
    Ok(server.engine.store.outboxes.with(stream.db, &stream.key, |outbox| {
        let batch = outbox.next_batch(sent, offset);
        let has_request = batch.is_some() || sent.is_some();
        outbox.has_sender = has_request || !outbox.is_empty();
        match has_request {
            true => Step::Send(batch, (host, port)),
            false if outbox.has_sender => Step::Wait,
            false => Step::End,
        }
    }))
}

/// Reports a gap if the stream has fallen behind the last receipt. Logs the removal of the
/// confirmed records, and the position that the stream has reached with them.
fn process_reply(
    executor: &mut Executor,
    stream: &StreamName,
    unconfirmed: &mut Unconfirmed,
    batch: Option<BatchEnd>,
    reply: &AppendReply,
) {
    let sent_before = unconfirmed.last();
    let mut confirmed = unconfirmed.record(batch, reply);
    let old = executor.store().outboxes.with(stream.db, &stream.key, |outbox| {
        let sent_len = |outbox: &Outbox, sent: Option<(BatchEnd, Position)>| {
            sent.map_or(0, |(end, _)| outbox.len_before(end))
        };
        let len = sent_len(outbox, unconfirmed.last());
        // Consumers have these records, so waiting for the replicas is no stall.
        if len > sent_len(outbox, sent_before) || len == outbox.len() {
            outbox.record_progress();
        }
        // Waiting for a slow replica must not end in dropped changes.
        if outbox.is_filling_up() {
            confirmed = std::mem::take(unconfirmed).last().or(confirmed);
        }
        outbox.receipt
    });
    let is_lost = old.is_some_and(|old| old.was_lost_before(reply.term_start));
    if is_lost {
        tracing::warn!(
            "The change feed {stream} has a gap: the node of its stream has lost entries in a \
             failover or a restart"
        );
        executor.keyspace(0).capture_gap(stream, "lost");
    }
    if let Some((end, _)) = confirmed {
        remove(executor, stream, end);
    }
    // Any receipt of the new term keeps the loss from being reported again.
    let new = confirmed.map(|(_, position)| position).or(is_lost.then_some(reply.term_start));
    if let Some(new) = new.filter(|new| old != Some(*new)) {
        executor.effects.log.push_feed_message(stream.message(Action::Receipt(new)));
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
    request: &AppendRequest<'_>,
    address: (String, u16),
) -> Result<AppendReply, CommandError> {
    let limits = server.config.feed_stream_limits(stream.db, &stream.key);
    let limits = limits.unwrap_or(StreamLimits::NONE);
    let [len, bytes] = [limits.len, limits.bytes].map(|limit| limit.to_string());
    let (name, records) = (APPEND_COMMAND.as_bytes(), request.to_bytes());
    let command =
        OwnedArgs::from_slices([name, &stream.key, len.as_bytes(), bytes.as_bytes(), &records]);
    let reply = ask_in_database(server, address, stream.db, &command).await?;
    AppendReply::parse(&reply).ok_or(CommandError::err("its node has sent an invalid reply"))
}
