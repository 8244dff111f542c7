//! Collects the names of changed keys from the keyspace notifications of the source.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tsubame_acl::Catalog;
use tsubame_client::{Event, Message, Subscription};

use super::{Key, unless_refused};
use crate::common::{Error, Node, Result, wait_for};

pub(super) const SETTING: &str = "notify-keyspace-events";
/// Key events of all classes.
const FLAGS: &str = "EA";
const EVENT_PATTERN: &str = "__keyevent@*__:*";
/// Also matches keyspace events, for a source that may send only those.
const ANY_PATTERN: &str = "__key*@*__:*";
/// The classes of the types that every server has.
const BASIC_CLASSES: &str = "g$lshzt";
/// The limit for the names of changed keys. Beyond it, they are replaced by a new verification.
const CHANGES_BYTES_MAX: usize = 256 << 20;
/// The memory of a name in the set, apart from its bytes.
const KEY_OVERHEAD_BYTES: usize = 64;

/// The changed keys, by database.
pub(super) type Changes = BTreeMap<u32, HashSet<Key>>;

/// What [`SETTING`] says about the notifications of the source, from the worst case to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Notifications {
    Disabled,
    Partial,
    /// The source denies `CONFIG GET`.
    Unknown,
    /// All basic types send them, but modules and newer types may not.
    Basic,
    All,
}

/// A feed that has not been started reports nothing.
pub(super) struct Feed {
    nodes: Vec<Node>,
    catalog: &'static Catalog,
    /// The notifications at the last start.
    notifications: Notifications,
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
    /// The ACL categories of the commands after which an event has been named, for each node.
    categories: BTreeMap<usize, u64>,
    /// Notifications may have been lost.
    has_gap: bool,
    /// The nodes whose marker has arrived.
    flushed: HashSet<usize>,
}

impl Notifications {
    /// Returns the worst case of all nodes.
    pub(super) async fn read(nodes: &[Node]) -> Result<Self> {
        let mut worst = Self::All;
        for node in nodes {
            worst = worst.min(read_flags(node).await?.as_deref().map_or(Self::Unknown, Self::of));
        }
        Ok(worst)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Disabled => "disabled",
            Self::Partial => "partial",
            Self::Unknown => "unknown",
            Self::Basic | Self::All => "enabled",
        }
    }

    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Disabled | Self::Partial => {
                "Keyspace notifications do not cover all writes. The tool cannot follow changes \
                 unless it may set notify-keyspace-events."
            }
            Self::Unknown => {
                "The source does not show whether keyspace notifications are enabled. The tool \
                 cannot follow changes without them, and says so when it sees such a write."
            }
            Self::Basic | Self::All => "Keyspace notifications are enabled, so --follow works.",
        }
    }

    fn of(flags: &str) -> Self {
        match BASIC_CLASSES.chars().filter(|class| flags.contains(*class)).count() {
            _ if !flags.contains(['K', 'E']) => Self::Disabled,
            _ if flags.contains('A') => Self::All,
            0 => Self::Disabled,
            count if count < BASIC_CLASSES.len() => Self::Partial,
            _ => Self::Basic,
        }
    }
}

impl Feed {
    pub(super) fn new(nodes: &[Node], catalog: &'static Catalog) -> Self {
        Self {
            nodes: nodes.to_vec(),
            catalog,
            notifications: Notifications::Disabled,
            channel: format!("tsubame-import-{:016x}", rand::random::<u64>()),
            state: Arc::default(),
            listeners: JoinSet::new(),
            previous: BTreeMap::new(),
        }
    }

    /// Starts or restarts the feed, and enables notifications if the source allows that. Fails if
    /// they are known to remain disabled.
    pub(super) async fn start(&mut self) -> Result<()> {
        self.listeners.shutdown().await;
        self.state.lock().has_gap = false;
        self.notifications = Notifications::All;
        for (index, node) in self.nodes.iter().enumerate() {
            let mut flags = read_flags(node).await?;
            if let Some(old) =
                flags.clone().filter(|it| Notifications::of(it) != Notifications::All)
            {
                let extended = format!("{old}{FLAGS}");
                self.previous.entry(index).or_insert(old);
                match unless_refused(node.run("CONFIG SET", &[SETTING, &extended]).await)? {
                    Some(()) => flags = Some(extended),
                    None => _ = self.previous.remove(&index),
                }
            }
            let notifications = flags.as_deref().map_or(Notifications::Unknown, Notifications::of);
            if notifications == Notifications::Disabled {
                return Err(Error::Other(format!(
                    "cannot follow changes: {} sends no keyspace notifications and denies CONFIG \
                     SET. Set its {SETTING} to {FLAGS}, or stop the writers and omit --follow",
                    node.address
                )));
            }
            self.notifications = self.notifications.min(notifications);
            let has_key_events = flags.is_some_and(|flags| flags.contains('E'));
            let pattern = if has_key_events { EVENT_PATTERN } else { ANY_PATTERN };
            let subscription = node.client.psubscribe([pattern, &self.channel]).await;
            let subscription = subscription.map_err(|error| {
                Error::Other(format!("cannot follow changes: {}", node.error("PSUBSCRIBE", error)))
            })?;
            self.listeners.spawn(listen(subscription, index, self.catalog, self.state.clone()));
        }
        Ok(())
    }

    /// Returns `true` if the writes of these ACL categories have been reported since the start.
    /// Unless the setting proves that, an event of each category must have arrived.
    pub(super) async fn is_complete(&self, categories: u64) -> Result<bool> {
        let now = Notifications::read(&self.nodes).await?;
        let state = self.state.lock();
        // The primaries of a cluster can have different settings.
        let is_proven = |index| categories & !state.categories.get(&index).unwrap_or(&0) == 0;
        Ok(!state.has_gap
            && now == self.notifications
            && (now == Notifications::All || (0..self.nodes.len()).all(is_proven)))
    }

    pub(super) async fn restore_settings(&mut self) -> Result<()> {
        let mut result = Ok(());
        for (index, flags) in std::mem::take(&mut self.previous) {
            result = result.and(self.nodes[index].run("CONFIG SET", &[SETTING, &flags]).await);
        }
        result
    }

    /// Waits for the notifications of all writes that the source has completed.
    pub(super) async fn flush(&self, timeout: Duration) -> Result<()> {
        if self.listeners.is_empty() {
            return Ok(());
        }
        self.state.lock().flushed.clear();
        for (index, node) in self.nodes.iter().enumerate() {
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

    pub(super) fn has_changes(&self) -> bool {
        self.state.lock().bytes > 0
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

/// Returns the value of [`SETTING`], or `None` if the node does not show it.
async fn read_flags(node: &Node) -> Result<Option<String>> {
    let values = node.call::<BTreeMap<String, String>>("CONFIG GET", &[SETTING]).await;
    Ok(unless_refused(values)?.and_then(|mut values| values.remove(SETTING)))
}

async fn listen(
    mut subscription: Subscription,
    node: usize,
    catalog: &Catalog,
    state: Arc<Mutex<State>>,
) {
    while let Some(Event::Message(message)) = subscription.next().await {
        state.lock().record(&message, node, catalog);
    }
    state.lock().has_gap = true;
}

impl State {
    fn record(&mut self, message: &Message, node: usize, catalog: &Catalog) {
        let Some((database, event, key)) = parse(&message.channel, &message.payload) else {
            // A cluster delivers each marker to all of its nodes.
            if message.payload == node.to_string() && !message.channel.starts_with(b"__key") {
                self.flushed.insert(node);
            }
            return;
        };
        match event {
            // A key miss changes nothing.
            "keymiss" => return,
            // Expiry is not a write by a client.
            "expired" | "hexpired" | "sexpired" => {}
            _ => self.event_count += 1,
        }
        *self.categories.entry(node).or_default() |= catalog.categories_of(event).unwrap_or(0);
        if self.bytes > CHANGES_BYTES_MAX {
            self.has_gap = true;
        } else if self.changes.entry(database).or_default().insert(Key::copy_from_slice(key)) {
            self.bytes += key.len() + KEY_OVERHEAD_BYTES;
        }
    }
}

/// Returns the database, the event and the key of a notification of either kind.
fn parse<'a>(channel: &'a [u8], payload: &'a [u8]) -> Option<(u32, &'a str, &'a [u8])> {
    let (prefix, name) = channel.split_at(channel.iter().position(|byte| *byte == b':')? + 1);
    let (kind, database) = str::from_utf8(prefix).ok()?.strip_suffix("__:")?.split_once('@')?;
    let (event, key) = match kind {
        "__keyevent" => (name, payload),
        "__keyspace" => (payload, name),
        _ => return None,
    };
    Some((database.parse().ok()?, str::from_utf8(event).ok()?, key))
}
