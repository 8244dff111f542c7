//! Collects the names of changed keys from the keyspace notifications of the source.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tsubame_client::{Event, Message, Subscription};

use super::keys::Key;
use crate::common::{Error, Node, Result, wait_for};

pub(super) const SETTING: &str = "notify-keyspace-events";
/// Key events of all classes.
const FLAGS: &str = "EA";
const EVENT_PATTERN: &str = "__keyevent@*__:*";
/// The limit for the names of changed keys. Beyond it, they are replaced by a new verification.
const CHANGES_BYTES_MAX: usize = 256 << 20;
/// The memory of a name in the set, apart from its bytes.
const KEY_OVERHEAD_BYTES: usize = 64;

/// The changed keys, by database.
pub(super) type Changes = BTreeMap<u32, HashSet<Key>>;

pub(super) struct Feed {
    nodes: Vec<Node>,
    /// The channel on which [`Feed::flush`] sends its markers.
    channel: String,
    state: Arc<Mutex<State>>,
    listeners: JoinSet<()>,
    /// The previous value of the setting, for each node on which it was changed.
    previous: BTreeMap<usize, String>,
}

#[derive(Default)]
struct State {
    changes: Changes,
    bytes: usize,
    event_count: u64,
    /// Notifications may have been lost.
    has_gap: bool,
    /// The nodes whose marker has arrived.
    flushed: HashSet<usize>,
}

impl Feed {
    pub(super) fn new(nodes: &[Node]) -> Self {
        Self {
            nodes: nodes.to_vec(),
            channel: format!("tsubame-import-{:016x}", rand::random::<u64>()),
            state: Arc::default(),
            listeners: JoinSet::new(),
            previous: BTreeMap::new(),
        }
    }

    /// Starts or restarts the feed. All changes after this call are reported, unless there is a
    /// gap.
    pub(super) async fn start(&mut self) -> Result<()> {
        self.listeners.shutdown().await;
        self.state.lock().has_gap = false;
        for (index, node) in self.nodes.iter().enumerate() {
            let flags = node.config(SETTING).await?;
            if !FLAGS.chars().all(|flag| flags.contains(flag)) {
                let extended = format!("{flags}{FLAGS}");
                self.previous.entry(index).or_insert(flags);
                node.run("CONFIG SET", &[SETTING, &extended]).await?;
            }
            let subscription = node.client.psubscribe([EVENT_PATTERN, &self.channel]).await;
            let subscription = subscription.map_err(|error| node.error("PSUBSCRIBE", error))?;
            self.listeners.spawn(listen(subscription, index, self.state.clone()));
        }
        Ok(())
    }

    pub(super) async fn restore_settings(&mut self) -> Result<()> {
        let mut result = Ok(());
        for (index, flags) in std::mem::take(&mut self.previous) {
            result = result.and(self.nodes[index].run("CONFIG SET", &[SETTING, &flags]).await);
        }
        result
    }

    /// Waits for the notifications of all writes that the source has completed. Fails if
    /// notifications have been disabled meanwhile.
    pub(super) async fn flush(&self, timeout: Duration) -> Result<()> {
        self.state.lock().flushed.clear();
        for (index, node) in self.nodes.iter().enumerate() {
            let flags = node.config(SETTING).await?;
            if !FLAGS.chars().all(|flag| flags.contains(flag)) && !self.has_gap() {
                return Err(Error::Other(format!("{SETTING} was changed on {}", node.address)));
            }
            node.run("PUBLISH", &[&self.channel, &index.to_string()]).await?;
        }
        wait_for("the notifications of the source", timeout, async || {
            let state = self.state.lock();
            Ok(state.has_gap || state.flushed.len() == self.nodes.len())
        })
        .await
    }

    pub(super) fn take_changes(&self) -> Changes {
        let mut state = self.state.lock();
        state.bytes = 0;
        std::mem::take(&mut state.changes)
    }

    /// Returns `true` if the changes should be taken soon, before they reach their limit.
    pub(super) fn is_filling(&self) -> bool {
        self.state.lock().bytes > CHANGES_BYTES_MAX / 4
    }

    pub(super) fn has_gap(&self) -> bool {
        self.state.lock().has_gap
    }

    pub(super) fn event_count(&self) -> u64 {
        self.state.lock().event_count
    }
}

async fn listen(mut subscription: Subscription, node: usize, state: Arc<Mutex<State>>) {
    while let Some(Event::Message(message)) = subscription.next().await {
        state.lock().record(&message, node);
    }
    state.lock().has_gap = true;
}

impl State {
    fn record(&mut self, message: &Message, node: usize) {
        let channel = std::str::from_utf8(&message.channel).unwrap_or_default();
        let Some((database, event)) =
            channel.strip_prefix("__keyevent@").and_then(|rest| rest.split_once("__:"))
        else {
            // A cluster delivers each marker to all of its nodes.
            if message.payload == node.to_string() {
                self.flushed.insert(node);
            }
            return;
        };
        // A key miss changes nothing.
        let (Ok(database), false) = (database.parse(), event == "keymiss") else { return };
        // Expiry is not a write by a client.
        let is_expiry = matches!(event, "expired" | "hexpired");
        self.event_count += u64::from(!is_expiry);
        if self.bytes > CHANGES_BYTES_MAX {
            self.has_gap = true;
        } else if self
            .changes
            .entry(database)
            .or_default()
            .insert(Key::copy_from_slice(&message.payload))
        {
            self.bytes += message.payload.len() + KEY_OVERHEAD_BYTES;
        }
    }
}
