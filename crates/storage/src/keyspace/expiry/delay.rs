//! Delays the expiry of keys while the stream of their change feed is full.

use tsubame_config::{ChangeFeed, KeyEvent};

use crate::feed::{Amount, ExpiryTurn, Outbox};
use crate::key::Key;
use crate::keyspace::store::Store;
use crate::keyspace::view::Keyspace;
use crate::object::entry::Entry;

/// Returns a test for the expired keys that one step of active expiry leaves in their table. It
/// asks each feed at most once.
pub(super) fn delayed_entries(store: &Store, db: u16) -> impl FnMut(&Entry) -> bool {
    let feeds = &store.config.change_feed;
    let mut answers = feeds.is_set().then(|| (feeds.all(), Vec::new()));
    move |entry| {
        let Some((all, answers)) = &mut answers else { return false };
        answers.resize(all.len(), None);
        let is_full = |feed: &ChangeFeed| {
            let turn = |it: &mut Outbox| it.expiry_turn(Amount::default(), 0);
            store.outboxes.with(db, feed.stream.as_bytes(), turn) == ExpiryTurn::Delayed
        };
        all.iter().zip(answers).any(|(feed, answer)| {
            feed.selects(KeyEvent::Expired)
                && feed.covers(db, entry.key_bytes())
                && *answer.get_or_insert_with(|| is_full(feed))
        })
    }
}

impl Keyspace<'_> {
    /// Returns `true` if a command that only comes across an expired key must not delete it.
    pub fn leaves_to_active_expiry(&self, key: &Key<'_>) -> bool {
        self.expiry_needs_read(key) || self.key_expiry_turn(self.db, key) != ExpiryTurn::Now
    }

    #[inline]
    pub(crate) fn key_expiry_turn(&self, db: u16, key: &Key<'_>) -> ExpiryTurn {
        self.expiry_turn(db, key, &[KeyEvent::Expired], 0)
    }

    /// Asks the feeds that would report one of `events`. A delayed key is tried again in
    /// `retry_after_ms`.
    #[inline]
    pub(crate) fn expiry_turn(
        &self,
        db: u16,
        key: &Key<'_>,
        events: &[KeyEvent],
        retry_after_ms: u64,
    ) -> ExpiryTurn {
        let (feeds, messages) = (&self.store.config.change_feed, &self.effects.log.feed);
        if !feeds.may_cover(key.bytes) {
            return ExpiryTurn::Now;
        }
        let uncommitted = Amount { len: messages.count() as u64, bytes: messages.len() as u64 };
        let reports = |feed: &&ChangeFeed| {
            events.iter().any(|event| feed.selects(*event)) && feed.covers(db, key.bytes)
        };
        let turn = |feed: &ChangeFeed| {
            let stream = feed.stream.as_bytes();
            self.store.outboxes.with(db, stream, |it| it.expiry_turn(uncommitted, retry_after_ms))
        };
        feeds.all().iter().filter(reports).map(turn).max().unwrap_or(ExpiryTurn::Now)
    }
}
