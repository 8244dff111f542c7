//! The task that empties the outboxes, and its part of the cron.

use std::sync::atomic::Ordering;

use tsubame_config::StreamLimits;
use tsubame_storage::feed::{Action, BatchEnd, Outbox, StreamName};
use tsubame_storage::keyspace::{Key, key_slot};
use tsubame_types::node_tiering::{NodeLoader, ReadMode};

use super::sender;
use crate::dispatch::{BackgroundWriter, Executor, Task, TaskProgress};
use crate::server::command::{CommandResult, Stop};
use crate::server::{Server, feed_stream};
use crate::session::Message;

/// The task starts no further batch after this time. It must keep up with a whole round of writes.
const SLICE_US: u64 = 1000;

/// Where the records for a stream can go now.
pub(super) enum Route {
    Local,
    /// The client address of the primary that has the stream.
    Remote(String, u16),
    /// This server may not write, or the slot of the stream is changing its owner.
    Later,
    NoOwner,
}

/// Returns the task that delivers records until none is due. [`Outboxes`] decides when to start it, so
/// that only one runs at a time.
///
/// [`Outboxes`]: tsubame_storage::feed::Outboxes
pub fn delivery_task() -> Task {
    Task::sliced(|executor| {
        let start = executor.ticks();
        // A new feed would pass for an interrupted one if it had a stream before its declaration.
        if !declare(executor) {
            return TaskProgress::More;
        }
        loop {
            let streams = executor.store().outboxes.due_streams();
            if streams.is_empty() {
                return TaskProgress::Done;
            } else if executor.micros(executor.ticks().wrapping_sub(start)) >= SLICE_US {
                return TaskProgress::More;
            }
            // A stream that is locked must not hold up the others.
            let results = streams.iter().map(|stream| deliver(executor, stream));
            if let Err(stop) = results.fold(Ok(()), Result::and) {
                return TaskProgress::Stopped(stop);
            }
            // No admission check limits these writes.
            executor.evict_if_needed();
            streams.iter().for_each(|stream| _ = executor.enforce_quota(stream.db));
        }
    })
}

/// Retries postponed deliveries, and looks after the streams on this node. Runs on one worker.
pub fn cron(executor: &mut Executor) {
    let server = executor.server.clone();
    let feeds = server.config.change_feed.all().clone();
    let is_defined = |it: &StreamName| feeds.iter().any(|feed| feed.has_stream(it.db, &it.key));
    let outboxes = &server.engine.store.outboxes;
    let is_local = |it: &StreamName| {
        let slot = key_slot(&it.key);
        server.sharding().is_none_or(|cluster| cluster.map().is_owned_by_my_shard(slot))
    };
    if outboxes.tick(|| server.replication.is_replica(), is_defined, is_local) {
        server.post(executor.worker_id, Message::DeliverChanges);
    }
    if feeds.is_empty() && outboxes.with_all(<[_]>::is_empty) || !executor.enter_batch() {
        return;
    }
    for feed in feeds.iter().filter(|feed| feed.db < server.engine.store.databases()) {
        let key = Key::new(feed.stream.as_bytes());
        if executor.spin_latch(key.slot) {
            let route = route(executor, key.bytes);
            if let Route::Later = route {
                // The stream can change in any way, as in a load, before this server writes again.
                outboxes.with(feed.db, key.bytes, |outbox| outbox.expiry.reset());
            }
            let may_write = matches!(route, Route::Local);
            feed_stream::inspect(&server, &mut executor.keyspace(feed.db), &key, may_write);
            executor.effects.log.end_transaction();
        }
        executor.commit();
    }
    declare(executor);
    executor.leave_batch();
}

/// Logs which feeds this primary defines, where the log says otherwise. A gap precedes a declaration
/// if consumers may have missed changes, or will. Returns `false` if the shard of a stream was busy.
fn declare(executor: &mut Executor) -> bool {
    let server = executor.server.clone();
    let outboxes = &server.engine.store.outboxes;
    let feeds = server.config.change_feed.all().clone();
    let is_defined = |it: &StreamName| feeds.iter().any(|feed| feed.has_stream(it.db, &it.key));
    let is_outdated = |it: &Outbox| match is_defined(&it.stream) {
        true => !it.is_capturing(),
        false => it.is_declared,
    };
    let outdated = outboxes.with_all(|all| {
        Vec::from_iter(all.iter().filter(|it| is_outdated(it)).map(|it| it.stream.clone()))
    });
    if outdated.is_empty() || !executor.may_write(BackgroundWriter::FeedDelivery) {
        return true;
    }
    for stream in outdated {
        let is_defined = is_defined(&stream);
        if stream.db >= executor.store().databases() {
            // The log cannot select that database.
            outboxes.with(stream.db, &stream.key, |it| {
                (it.is_declared, it.is_interrupted) = (is_defined, false);
            });
            continue;
        } else if is_defined
            && outboxes.with(stream.db, &stream.key, |it| it.is_interrupted)
            && matches!(route(executor, &stream.key), Route::NoOwner)
        {
            // The gap waits for a stream, which a node that has left its cluster never gets.
            continue;
        } else if !executor.spin_latch(key_slot(&stream.key)) {
            return false;
        }
        // The cron and the task can both get here, and the latch orders them.
        if outboxes.with(stream.db, &stream.key, |it| is_outdated(it)) {
            let has_gap =
                if is_defined { resume(executor, &stream) } else { suspend(&server, &stream) };
            if has_gap {
                executor.keyspace(0).capture_gap(&stream, "undefined");
            }
            executor.effects.log.push_feed_message(stream.message(Action::Declare(is_defined)));
            executor.effects.log.end_transaction();
        }
        executor.commit();
    }
    true
}

/// Returns `true` if a feed that this primary defines is not new, and has missed changes. The shard
/// of its stream must be latched.
fn resume(executor: &mut Executor, stream: &StreamName) -> bool {
    let (server, key) = (executor.server.clone(), Key::new(&stream.key));
    let (is_interrupted, is_declared, appended) =
        server.engine.store.outboxes.with(stream.db, key.bytes, |it| {
            // The task can declare a feed before the cron has seen it.
            it.was_defined = true;
            (it.is_interrupted, it.is_declared, it.stats.appended)
        });
    let is_local = matches!(route(executor, key.bytes), Route::Local);
    let ks = &executor.keyspace(stream.db);
    let has_gap = if is_interrupted {
        is_declared || !is_local || ks.peek_shared(&key).is_some()
    } else {
        // The feed has been defined since the load or the promotion.
        is_local
            && server.status.has_inherited_data.load(Ordering::Relaxed)
            && feed_stream::has_had_more_entries(ks, &key, appended)
    };
    if has_gap {
        tracing::warn!("The change feed {stream} has a gap: a primary has not defined it");
    }
    has_gap
}

/// Notes that this primary does not define a declared feed. Returns `true` if it was promoted
/// without it.
fn suspend(server: &Server, stream: &StreamName) -> bool {
    server.engine.store.outboxes.with(stream.db, &stream.key, |outbox| {
        outbox.is_interrupted = true;
        if outbox.is_missing || !outbox.was_defined {
            tracing::warn!(
                "This primary does not define the change feed {stream}, and reports no changes"
            );
        }
        outbox.is_missing
    })
}

/// The result holds for the rest of the current batch.
pub(super) fn route(executor: &Executor, stream: &[u8]) -> Route {
    let (server, slot) = (&executor.server, key_slot(stream));
    if !executor.may_write(BackgroundWriter::FeedDelivery) {
        return Route::Later;
    }
    let Some(map) = server.sharding().map(|cluster| cluster.map()) else { return Route::Local };
    if map.is_owned_by_my_shard(slot) {
        return if executor.store().is_slot_hidden(slot) { Route::Later } else { Route::Local };
    }
    owner_address(server, slot).map_or(Route::NoOwner, |(host, port)| Route::Remote(host, port))
}

/// Returns the client address of the primary that has a slot.
pub(super) fn owner_address(server: &Server, slot: u16) -> Option<(String, u16)> {
    let map = server.sharding()?.map();
    map.address_of(map.owner(slot)?, server.config.tls_replication.get())
}

/// Logs that the records before `end` have been delivered. The removal takes effect at the commit.
pub(super) fn remove(executor: &mut Executor, stream: &StreamName, end: BatchEnd) {
    let (last_id, error) = executor
        .store()
        .outboxes
        .with(stream.db, &stream.key, |outbox| (outbox.last_id_before(end), outbox.error.take()));
    if error.is_some() {
        tracing::info!("The change feed {stream} is being delivered again");
    }
    if let Some(last_id) = last_id {
        executor.effects.log.push_feed_message(stream.message(Action::Remove(&last_id)));
    }
}

/// Leaves the records for the next cron tick, because of an `error` if there is one. A probe that
/// fails is no error.
pub(super) fn postpone(server: &Server, stream: &StreamName, error: Option<String>) {
    let is_first_error = server.engine.store.outboxes.with(stream.db, &stream.key, |outbox| {
        (outbox.is_postponed, outbox.has_sender) = (true, false);
        let error = error.clone().filter(|_| !outbox.is_empty());
        error.is_some_and(|error| outbox.error.replace(error).is_none())
    });
    if let Some(error) = error.filter(|_| is_first_error) {
        tracing::warn!("Failed to deliver the change feed {stream}, and retrying: {error}");
    }
}

/// Appends one batch to a local stream, or starts the sender for a remote one.
fn deliver(executor: &mut Executor, stream: &StreamName) -> Result<(), Stop> {
    let (server, key) = (executor.server.clone(), Key::new(&stream.key));
    match route(executor, key.bytes) {
        // The record comes from a file or a primary with more databases.
        _ if stream.db >= executor.store().databases() => {
            postpone(&server, stream, Some("the database does not exist".to_owned()));
        }
        Route::Local => executor.with_key(&key, |executor| {
            // Latching may have taken the barrier, and with it ended the batch for a moment.
            if let Route::Local = route(executor, key.bytes)
                && let Err(error) = append_batch(executor, stream, &key)
            {
                postpone(&server, stream, Some(error.to_string()));
            }
        })?,
        Route::Remote(..) | Route::NoOwner => sender::start(&server, stream),
        Route::Later => postpone(&server, stream, None),
    }
    Ok(())
}

fn append_batch(executor: &mut Executor, stream: &StreamName, key: &Key<'_>) -> CommandResult {
    let server = executor.server.clone();
    // The entries follow their changes in the same log, so those need not be durable yet.
    let batch =
        server.engine.store.outboxes.with(stream.db, key.bytes, |it| it.next_batch(None, u64::MAX));
    let Some(batch) = batch.filter(|batch| !batch.is_probe()) else { return Ok(()) };
    let ks = &mut executor.keyspace(stream.db);
    // Only a stream that has been idle can need a read.
    if ks.is_cold(key.id()) {
        ks.load_values(false, |visit| visit(key.bytes))?;
    }
    let limits =
        server.config.feed_stream_limits(stream.db, key.bytes).unwrap_or(StreamLimits::NONE);
    let loader = &mut NodeLoader::unlimited(ReadMode::OnWorker);
    feed_stream::append(&server, ks, key, batch.records(), limits, loader)?;
    remove(executor, stream, batch.end);
    Ok(())
}
