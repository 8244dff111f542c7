//! The effect of a change of the users on connected clients.

use std::sync::Arc;

use tsubame_acl::{ChannelRevocation, ReloadOutcome};

use super::Server;
use crate::session::ClientInfo;

impl Server {
    /// Returns the clients whose user was deleted, or may no longer access a subscribed channel.
    pub fn clients_to_disconnect(&self, outcome: &ReloadOutcome) -> Vec<Arc<ClientInfo>> {
        let ReloadOutcome { revocations, deleted_users } = outcome;
        let mut clients = if deleted_users.is_empty() { Vec::new() } else { self.clients.list() };
        clients.retain(|info| deleted_users.contains(&info.names.lock().user));
        for ChannelRevocation { user } in revocations {
            clients.extend(self.messaging.pubsub.unauthorized_subscribers(
                |info| info.names.lock().user == user.name,
                |name, is_pattern| user.allows_channel(name, is_pattern),
            ));
        }
        clients
    }
}
