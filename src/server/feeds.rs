//! The effects of change feeds on commits and on commands. See `docs/internals/change-feeds.md`.

use std::sync::atomic::Ordering;

use tsubame_base::shard::WakeSet;
use tsubame_storage::oplog::PendingWrites;

use super::Server;
use super::command::{CommandError, CommandResult};
use crate::session::Message;

impl Server {
    /// Appends the pending commands to the log, and applies the pending messages to the outboxes.
    /// Returns the end of the commands, if there are any. `worker` starts any delivery.
    #[inline]
    pub fn append_to_log(&self, log: &mut PendingWrites, worker: usize) -> Option<u64> {
        if !log.feed.is_empty() {
            return self.commit_feed_messages(log, worker);
        }
        (!log.is_empty()).then(|| self.engine.oplog.append(log))
    }

    /// Returns `true` if a write to a key has to wait for an outbox. `None` stands for any key of any
    /// database.
    pub fn waits_for_outbox(&self, key: Option<(u16, &[u8])>) -> bool {
        let feeds = self.config.change_feed.all();
        // A stream must accept the records of other nodes, which may be waiting for this one.
        !feeds.iter().any(|feed| key.is_some_and(|(db, key)| feed.has_stream(db, key)))
            && feeds.iter().filter(|feed| key.is_none_or(|(db, key)| feed.covers(db, key))).any(
                |feed| {
                    self.engine
                        .store
                        .outboxes
                        .with(feed.db, feed.stream.as_bytes(), |it| it.delays_writers())
                },
            )
    }

    /// Returns `true` if a key is the stream of a feed, here or on the primary.
    #[inline]
    pub fn is_feed_stream(&self, db: u16, key: &[u8]) -> bool {
        self.config.change_feed.has_stream(db, key)
            || self.engine.store.outboxes.is_missing(db, key)
    }

    /// Notes that this server has taken over data from a file or from a primary. A feed that their
    /// log does not declare has missed changes.
    pub fn interrupt_undeclared_feeds(&self) {
        self.status.has_inherited_data.store(true, Ordering::Relaxed);
        for feed in self.config.change_feed.all().iter() {
            self.engine.store.outboxes.with(feed.db, feed.stream.as_bytes(), |outbox| {
                outbox.is_interrupted |= !outbox.is_declared;
            });
        }
    }

    /// Notes that the settings have changed. A feed that this primary has lost misses changes, even
    /// if it is defined again before the log says so.
    pub fn interrupt_removed_feeds(&self) {
        if !self.replication.is_replica() {
            let feeds = &self.config.change_feed;
            self.engine.store.outboxes.interrupt(|it| !feeds.has_stream(it.db, &it.key));
        }
    }

    /// Fails if a feed is defined in a cluster. Moving keys one by one would report them as deleted,
    /// and would not keep their entries in order.
    pub fn check_no_cluster_feed(&self, operation: &str) -> CommandResult {
        match self.is_cluster() && self.config.change_feed.is_set() {
            true => Err(CommandError::text(format!(
                "{operation} is not allowed while a change feed is defined. Move slots with CLUSTER \
                 MIGRATESLOTS"
            ))),
            false => Ok(()),
        }
    }

    #[inline(never)]
    fn commit_feed_messages(&self, log: &mut PendingWrites, worker: usize) -> Option<u64> {
        let (outboxes, mut messages) = (&self.engine.store.outboxes, std::mem::take(&mut log.feed));
        let mut end = None;
        // The outboxes of a replica are those of its primary, whatever it writes locally.
        if log.is_enabled || !self.replication.is_replica() {
            let had_backpressure = outboxes.has_backpressure();
            let append = || {
                end = (!log.is_empty()).then(|| self.engine.oplog.append(log));
                end.unwrap_or(0)
            };
            if outboxes.commit(messages.iter(), append) {
                self.post(worker, Message::DeliverChanges);
            }
            if had_backpressure && !outboxes.has_backpressure() {
                self.wake(WakeSet::ALL);
            }
        }
        messages.clear();
        log.feed = messages;
        end
    }
}
