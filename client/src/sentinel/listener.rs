//! Subscribes to the events of every known sentinel.
//!
//! `+switch-master` has no epoch, and a sentinel that was paused publishes it for failovers that
//! are long over. The listener therefore does not take the address from the event. It asks the same
//! sentinel for its configuration.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::Group;
use crate::addr::NodeAddr;
use crate::net::{ConnectOptions, NodeError, dial};
use crate::node::Backoff;
use crate::observe::log;
use crate::protocol::next_value;
use crate::request::Body;
use crate::table::known;
use crate::topology::hints::Hint;
use crate::value::Value;
use crate::view::Core;

const SWITCH: &str = "+switch-master";
const CHANNELS: [&str; 3] = [SWITCH, "+sdown", "-sdown"];
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The minimum time between two queries that the events of one sentinel cause.
const QUERY_INTERVAL: Duration = Duration::from_millis(100);

/// Keeps one listener running for each known sentinel.
pub(crate) async fn run(group: Arc<Group>, core: Arc<Core>) {
    let mut sentinels = group.sentinels.subscribe();
    // Dropping a sender stops its listener.
    let mut listeners: HashMap<NodeAddr, oneshot::Sender<()>> = HashMap::new();
    loop {
        let known = sentinels.borrow_and_update().clone();
        listeners.retain(|addr, _| known.contains(addr));
        for addr in known {
            listeners.entry(addr.clone()).or_insert_with(|| {
                let (keep_running, removed) = oneshot::channel();
                let listener = Listener { addr, group: group.clone(), core: core.clone() };
                core.lifecycle.spawn(async move {
                    tokio::select! {
                        _ = removed => {}
                        () = listener.run() => {}
                    }
                });
                keep_running
            });
        }
        if sentinels.changed().await.is_err() {
            return;
        }
    }
}

struct Listener {
    addr: NodeAddr,
    group: Arc<Group>,
    core: Arc<Core>,
}

impl Listener {
    async fn run(&self) {
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            let started_at = Instant::now();
            let Err(error) = self.listen().await;
            log::sentinel_events_failed(&self.addr, &error.cause);
            if started_at.elapsed() >= BACKOFF_MAX {
                backoff.reset();
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Connects, subscribes and handles events until the connection fails.
    async fn listen(&self) -> Result<Infallible, NodeError> {
        let config = &self.group.sentinel_config;
        let subscribe = async {
            let mut connection = dial(&self.addr, config, ConnectOptions::default()).await?;
            let mut body = Body::new(&known::SUBSCRIBE);
            CHANNELS.iter().for_each(|channel| body.push(channel.as_bytes()));
            connection.send(&[body]).await?;
            match next_value(&mut connection.stream, &mut connection.reader).await? {
                Value::Error(error) => Err(NodeError::from_reply(&error)),
                _ => Ok(connection),
            }
        };
        let subscribed = timeout(config.connect_timeout, subscribe).await;
        let mut connection = subscribed.map_err(|_| "connection timed out")??;
        // A failover may have happened while there was no subscription.
        self.group.follow(&self.addr, &self.core).await?;
        let mut is_ping_pending = false;
        loop {
            let next = next_value(&mut connection.stream, &mut connection.reader);
            match timeout(config.unresponsive_after, next).await {
                Ok(value) => {
                    is_ping_pending = false;
                    self.handle(&value?).await?;
                }
                Err(_) if is_ping_pending => return Err("the sentinel is not responding".into()),
                Err(_) => {
                    is_ping_pending = true;
                    let ping = [Body::new(&known::PING)];
                    let sent = timeout(config.unresponsive_after, connection.send(&ping)).await;
                    sent.map_err(|_| "timed out writing to the sentinel")??;
                }
            }
        }
    }

    /// Handles an event. Ignores all other values, and the events of other groups.
    ///
    /// ```text
    /// +switch-master   GROUP OLD-IP OLD-PORT NEW-IP NEW-PORT
    /// +sdown, -sdown   slave NAME IP PORT @ GROUP IP PORT
    /// ```
    async fn handle(&self, value: &Value) -> Result<(), NodeError> {
        let Some([kind, channel, payload, ..]) = value.as_slice() else { return Ok(()) };
        let (Some("message"), Some(payload)) = (kind.as_str(), payload.as_str()) else {
            return Ok(());
        };
        let word = |index| payload.split(' ').nth(index);
        let name = Some(self.group.name.as_str());
        if channel.as_str() == Some(SWITCH) && word(0) == name {
            let result = self.group.follow(&self.addr, &self.core).await;
            // Discovery finds the replicas of the new primary. It also covers a failed query.
            self.core.hints.raise(Hint::Sentinel);
            result?;
            sleep(QUERY_INTERVAL).await;
        } else if word(0) == Some("slave") && word(5) == name {
            self.core.hints.raise(Hint::Sentinel);
        }
        Ok(())
    }
}
