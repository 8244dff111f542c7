//! Detects that a hung server has been replaced, if it has no known run ID.
//!
//! Silence on a shared connection may come from a slow command. A separate connection therefore
//! carries only heartbeats. The server counts as replaced if one of them is overdue, and stays
//! unanswered after a new connection has reached a primary. A server that was merely paused answers
//! both.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::{DIAL_INTERVAL, HEARTBEATS, probe_command};
use crate::addr::NodeAddr;
use crate::builder::Config;
use crate::net::{ConnectOptions, Connection, dial};
use crate::node::{Grant, NodeHandle, Usage};
use crate::protocol::{HelloReply, next_reply};
use crate::view::Core;

/// Watches `node` for as long as it has a connection that needs it. `permit` allows one task.
pub(super) fn watch_if_needed(core: &Core, node: &Arc<NodeHandle>, permit: &Arc<Semaphore>) {
    if !node.info.is_movable() || !node.info.health.has_grant(needs_watch) {
        return;
    }
    let Ok(permit) = permit.clone().try_acquire_owned() else { return };
    let (config, node) = (core.config.clone(), node.clone());
    core.lifecycle.spawn(async move {
        let mut connection = None;
        while node.info.health.has_grant(needs_watch) {
            let sent_at = Instant::now();
            tokio::select! {
                biased;
                open = heartbeat(connection.take(), node.addr(), &config) => {
                    connection = open;
                    sleep(config.unresponsive_after / HEARTBEATS).await;
                }
                // This is weaker evidence than a run ID, so a slow command keeps its timeout.
                () = find_successor(&node, &config) => node.revoke(Duration::ZERO, |it| {
                    needs_watch(it) && it.created_at <= sent_at && !it.is_busy()
                }),
            }
        }
        drop(permit);
    });
}

/// Other connections have deadlines or send their own heartbeats.
fn needs_watch(grant: &Grant) -> bool {
    grant.usage == Usage::Dedicated && grant.server.is_anonymous() && !grant.is_revoked()
}

/// Waits for a sign of life, without a time limit. Returns the connection for the next heartbeat.
async fn heartbeat(
    open: Option<Connection>,
    addr: &NodeAddr,
    config: &Config,
) -> Option<Connection> {
    let Some(mut connection) = open else {
        return dial(addr, config, ConnectOptions::default()).await.ok();
    };
    connection.send(&[probe_command(None)]).await.ok()?;
    let hello = next_reply(&mut connection.stream, &mut connection.reader).await.ok()?;
    // The other connections leave a demoted server.
    (HelloReply::parse(&hello).is_replica == connection.hello.is_replica).then_some(connection)
}

/// Waits until a heartbeat is overdue, and then until the address leads to a primary or no
/// connection needs the answer any more.
async fn find_successor(node: &NodeHandle, config: &Config) {
    sleep(config.unresponsive_after).await;
    let options = ConnectOptions { requires_primary: true, ..Default::default() };
    while node.info.health.has_grant(needs_watch) {
        let result = timeout(config.connect_timeout, dial(node.addr(), config, options)).await;
        // This also gives a server that has just resumed the time to answer the heartbeat.
        sleep(2 * DIAL_INTERVAL).await;
        if matches!(result, Ok(Ok(_))) {
            return;
        }
    }
}
