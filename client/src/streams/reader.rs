//! The state machine that fetches batches for a consumer.
//!
//! ```text
//! start or error -> Pending -> Claim <-> New
//! ```
//!
//! A failed `XREADGROUP` or `XAUTOCLAIM` may have assigned entries to the consumer, so the reader
//! reads its pending entries again after an error.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::{ConsumerEvent, Delivery, Entry, Origin, StreamId};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::node::Backoff;

/// `BLOCK 0` would wait indefinitely.
const BLOCK_MIN: Duration = Duration::from_millis(1);
/// Limits the time in which an unresponsive server cannot be told from an idle stream.
const BLOCK_MAX: Duration = Duration::from_secs(5);
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// The options of [`ConsumerBuilder`](super::ConsumerBuilder).
#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub(super) batch_size: u32,
    pub(super) claim_idle: Duration,
    pub(super) claim_interval: Duration,
    pub(super) retry_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            batch_size: 10,
            claim_idle: Duration::from_secs(60),
            claim_interval: Duration::from_secs(5),
            retry_timeout: Duration::from_secs(60),
        }
    }
}

/// Identifies a consumer in a group.
#[derive(Clone)]
pub(super) struct Membership {
    pub(super) client: Client,
    pub(super) key: Bytes,
    pub(super) group: Bytes,
    pub(super) name: Bytes,
}

impl Membership {
    /// Creates the stream and the group unless they exist.
    pub(super) async fn create_group(&self, start: StreamId) -> Result<()> {
        let create = self.client.xgroup_create(&self.key, &self.group, start).mkstream();
        match create.idempotent().await {
            Err(error) if error.code() == Some("BUSYGROUP") => Ok(()),
            result => result,
        }
    }

    pub(super) async fn ack(&self, ids: &[StreamId]) -> Result<()> {
        if ids.is_empty() {
            return Ok(());
        }
        self.client.xack(&self.key, &self.group, ids).idempotent().as_().await
    }
}

impl fmt::Debug for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Membership")
            .field("key", &self.key)
            .field("group", &self.group)
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// The next request of a reader.
#[derive(Debug, Clone, Copy)]
enum State {
    /// Create the group, which no longer exists.
    CreateGroup,
    /// Read the consumer's own pending entries.
    Pending { after: StreamId },
    /// Continue the scan for idle entries.
    Claim { cursor: StreamId },
    /// Wait for new entries.
    New,
}

pub(super) struct Reader {
    membership: Arc<Membership>,
    settings: Settings,
    /// The ID after which the group starts if it has to be created again.
    start: StreamId,
    state: State,
    /// When the last scan for idle entries finished.
    scanned_at: Option<Instant>,
    backoff: Backoff,
}

impl Reader {
    pub(super) fn new(membership: Arc<Membership>, settings: Settings, start: StreamId) -> Self {
        let state = State::Pending { after: StreamId::ZERO };
        let backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        Self { membership, settings, start, state, scanned_at: None, backoff }
    }

    /// Sends requests until one produces events.
    pub(super) async fn next_batch(&mut self) -> Result<Vec<ConsumerEvent>> {
        let mut failing_since = None;
        loop {
            let is_blocking = matches!(self.state, State::New);
            match self.step().await {
                Ok(events) => {
                    // The other requests can succeed while every blocking read fails, so they do
                    // not show that the reader has recovered.
                    if is_blocking {
                        failing_since = None;
                        self.backoff.reset();
                    }
                    if !events.is_empty() {
                        return Ok(events);
                    }
                }
                Err(error) => {
                    let is_transient = self.recover_from(&error);
                    let failing_for = failing_since.get_or_insert_with(Instant::now).elapsed();
                    if !is_transient || failing_for >= self.settings.retry_timeout {
                        return Err(error);
                    }
                    sleep(self.backoff.next_delay()).await;
                }
            }
        }
    }

    /// Selects the state after `error`, and returns `true` if the error is transient.
    fn recover_from(&mut self, error: &Error) -> bool {
        match error.code() {
            // Redis 7.0 and earlier reply `UNBLOCKED` if the stream is deleted during a read.
            Some("NOGROUP" | "UNBLOCKED") => {
                self.state = State::CreateGroup;
                true
            }
            // The request was not sent, and the node is reachable.
            _ if matches!(error, Error::Overloaded { .. }) => true,
            _ => {
                self.state = State::Pending { after: StreamId::ZERO };
                error.is_retryable()
            }
        }
    }

    async fn step(&mut self) -> Result<Vec<ConsumerEvent>> {
        match self.state {
            State::CreateGroup => {
                self.membership.create_group(self.start).await?;
                self.state = State::Pending { after: StreamId::ZERO };
                Ok(Vec::new())
            }
            State::Pending { after } => self.read_pending(after).await,
            State::Claim { cursor } => self.claim(cursor).await,
            State::New => self.read_new().await,
        }
    }

    async fn read_pending(&mut self, after: StreamId) -> Result<Vec<ConsumerEvent>> {
        let Membership { client, key, group, name } = &*self.membership;
        let read = client.xreadgroup(group, name, (key, after)).count(self.settings.batch_size);
        let entries = only_stream(read.idempotent().await?);
        // Unlike `XAUTOCLAIM`, this read leaves deleted entries in the pending entries list.
        let deleted: Vec<_> = entries.iter().filter(|it| it.is_deleted()).map(|it| it.id).collect();
        self.membership.ack(&deleted).await?;
        self.state = match entries.last() {
            Some(last) => State::Pending { after: last.id },
            None => self.claim_if_due(),
        };
        Ok(self.events(entries, Origin::Pending))
    }

    async fn claim(&mut self, cursor: StreamId) -> Result<Vec<ConsumerEvent>> {
        let Membership { client, key, group, name } = &*self.membership;
        let idle_ms = i64::try_from(self.settings.claim_idle.as_millis()).unwrap_or(i64::MAX);
        let claim = client.xautoclaim(key, group, name, idle_ms, cursor);
        let reply = claim.count(self.settings.batch_size).await?;
        self.state = match reply.next {
            Some(cursor) => State::Claim { cursor },
            // Always read between two scans, so that claims cannot starve new entries.
            None => {
                self.scanned_at = Some(Instant::now());
                State::New
            }
        };
        let mut events = self.events(reply.claimed, Origin::Claimed);
        events.extend(reply.deleted.into_iter().map(ConsumerEvent::Deleted));
        Ok(events)
    }

    async fn read_new(&mut self) -> Result<Vec<ConsumerEvent>> {
        let Membership { client, key, group, name } = &*self.membership;
        let block = self.time_until_claim().clamp(BLOCK_MIN, BLOCK_MAX);
        let read = client.blocking().xreadgroup_block(group, name, block.as_millis(), (key, ">"));
        let timeout = block.saturating_add(client.core().config.timeout);
        let entries = only_stream(read.count(self.settings.batch_size).timeout(timeout).await?);
        self.state = self.claim_if_due();
        Ok(self.events(entries, Origin::New))
    }

    fn time_until_claim(&self) -> Duration {
        let interval = self.settings.claim_interval;
        self.scanned_at.map_or(Duration::ZERO, |at| interval.saturating_sub(at.elapsed()))
    }

    fn claim_if_due(&self) -> State {
        match self.time_until_claim() < BLOCK_MIN {
            true => State::Claim { cursor: StreamId::ZERO },
            false => State::New,
        }
    }

    fn events(&self, entries: Vec<Entry>, origin: Origin) -> Vec<ConsumerEvent> {
        let event = |entry: Entry| match entry.is_deleted() {
            true => ConsumerEvent::Deleted(entry.id),
            false => {
                let membership = self.membership.clone();
                ConsumerEvent::Entry(Delivery { entry, origin, membership })
            }
        };
        entries.into_iter().map(event).collect()
    }
}

/// Returns the entries in the reply to a read of one stream.
fn only_stream(reply: HashMap<Bytes, Vec<Entry>>) -> Vec<Entry> {
    reply.into_values().next().unwrap_or_default()
}
