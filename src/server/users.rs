//! The effect of a login, and of a change of the users, on connected clients.

use std::sync::Arc;

use tsubame_acl::{Account, ChannelRevocation, Credential, ReloadOutcome};

use super::{Client, Server};
use crate::session::ClientInfo;

impl Server {
    /// Like [`Client::log_in`], and applies `acl-select-database`.
    pub fn log_in(&self, client: &mut Client, account: Arc<Account>, credential: Credential) {
        if self.config.acl_select_database.get() {
            let only_db = |account: &Arc<Account>| {
                self.engine.store.select_db(account.user().only_database()?.into())
            };
            // The database of the previous user, such as the default one, is not inherited.
            let fallback = client.user.as_ref().and_then(only_db).map_or(client.db, |_| 0);
            client.select(only_db(&account).unwrap_or(fallback));
        }
        client.log_in(account, credential);
    }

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
