//! Delays the expiry of keys while the stream of their change feed is full.

use tsubame_config::{ChangeFeed, KeyEvent};

use crate::feed::{Amount, ExpiryTurn};
use crate::key::Key;
use crate::keyspace::view::Keyspace;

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
