//! Pub/sub commands.

mod publish;
mod subscribe;

pub(crate) use subscribe::{drop_shard_subscription, flush_pending_events, unsubscribe_all};

use tsubame_cluster::slot_map::DownError;
use tsubame_storage::keyspace::key_slot;

use super::{CommandError, CommandResult, CommandSpec, Cx};

pub(super) static COMMANDS: &[&[&CommandSpec]] = &[publish::COMMANDS, subscribe::COMMANDS];

/// Fails on a node that has been removed from its cluster or group, because it no longer exchanges
/// messages with the other nodes. A cluster client is redirected to one of them.
fn check_not_removed(cx: &Cx<'_>, channel: &[u8]) -> CommandResult {
    let map = cx.server.cluster().map(|cluster| cluster.map());
    let Some(map) = map.filter(|map| map.is_removed() && !cx.is_replay()) else { return Ok(()) };
    let slot = key_slot(channel);
    Err(match map.former_owner(slot) {
        _ if cx.server.is_group() => CommandError::NotInSync,
        Some(owner) => CommandError::Moved {
            slot,
            endpoint: map.host_and_port(owner, cx.client.address_kind()),
        },
        None => CommandError::ClusterDown(DownError::Unbound.text()),
    })
}
