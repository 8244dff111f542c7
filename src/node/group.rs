//! The server's part of a replication group. See `docs/internals/replication-groups.md`.

use std::sync::Arc;
use std::time::Duration;

use tsubame_config::Config;
use tsubame_consensus::{Consensus, Entries, GroupOptions, Section, SharedConfig};

use super::join;
use super::shared_config::users;
use crate::server::Server;
use crate::server::command::{CommandError, CommandResult};

/// The default Sentinel port is the client port plus this, which makes 26379 of 6379.
const SENTINEL_PORT_OFFSET: i64 = 20_000;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the port on which Sentinel clients are served, or `None` if it would be out of range.
pub fn sentinel_port(config: &Config) -> Option<u16> {
    let client_port = if uses_tls(config) { config.tls_port.get() } else { config.port.get() };
    match config.sentinel_port.get() {
        0 => (client_port + SENTINEL_PORT_OFFSET).try_into().ok(),
        port => port.try_into().ok(),
    }
}

/// Returns `true` if the Sentinel port uses TLS and names TLS ports. As in Redis Sentinel, that
/// follows `tls-replication`.
pub fn uses_tls(config: &Config) -> bool {
    config.tls_replication.get()
}

pub(super) fn options(config: &Config) -> Option<GroupOptions> {
    config.is_group().then(|| GroupOptions {
        name: config.group_name.string(),
        size: join::group_members(config).len(),
        sentinel_port: match config.sentinel_announce_port.get() {
            0 => sentinel_port(config).unwrap_or(0),
            port => port as u16,
        },
    })
}

/// Makes the first primary share its users, so that every member accepts the same clients.
pub(super) async fn share_users(server: Arc<Server>, consensus: Arc<Consensus>) {
    while !consensus.shared_config().has_been_used() {
        if consensus.active_term().is_none() {
            tokio::time::sleep(POLL_INTERVAL).await;
        } else if let Err(error) = try_to_share_users(&server, &consensus).await {
            tracing::warn!("Could not share the users with the group, will retry: {error}");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Precedes the sharing of anything else, which would end the attempts of [`share_users`].
pub async fn share_users_first(server: &Arc<Server>, consensus: &Arc<Consensus>) -> CommandResult {
    if !server.is_group() || consensus.shared_config().has_been_used() {
        Ok(())
    } else if consensus.active_term().is_none() {
        Err(CommandError::err("The group has not shared its users yet. Try again on its primary."))
    } else {
        try_to_share_users(server, consensus).await
    }
}

async fn try_to_share_users(server: &Arc<Server>, consensus: &Arc<Consensus>) -> CommandResult {
    consensus.prepare_to_share(Section::Users).await?;
    let server = server.clone();
    let edit = move |_: &SharedConfig, entries: &mut Option<Entries>| {
        if entries.is_none() {
            *entries = Some(users::encode_all(&server)?);
        }
        Ok(())
    };
    consensus.edit_shared(Section::Users, edit).await
}
