//! The effect of a login, and of a change of the users, on connected clients.

use std::collections::HashMap;
use std::sync::Arc;

use tsubame_acl::{Account, Credential, ReloadOutcome, Revocation, User};
use tsubame_config::ClientClass;

use super::command::{may_call, may_subscribe};
use super::{Client, Server};
use crate::pubsub::ChannelKind;
use crate::session::{ClientFlags, ClientInfo};

/// A client with any of these flags receives data without sending further commands.
const RECEIVES: ClientFlags = ClientFlags::MONITOR
    .union(ClientFlags::REPLICA)
    .union(ClientFlags::PUBSUB)
    .union(ClientFlags::TRACKING)
    .union(ClientFlags::BLOCKED);

impl Server {
    /// Like [`Client::log_in`], and applies `acl-select-database`. From now on, the client receives
    /// only what the new user may.
    pub fn log_in(&self, client: &mut Client, account: Arc<Account>, credential: Credential) {
        if self.config.acl_select_database.get() {
            let only_db = |account: &Arc<Account>| {
                self.engine.store.select_db(account.user().only_database()?.into())
            };
            // The database of the previous user, such as the default one, is not inherited.
            let fallback = client.user.as_ref().and_then(only_db).map_or(client.db, |_| 0);
            client.select(only_db(&account).unwrap_or(fallback));
        }
        let is_same = client.user.as_ref().is_some_and(|old| Arc::ptr_eq(old, &account));
        client.log_in(account, credential);
        if is_same {
            return;
        }
        if let Some(tracker) = &client.tracking {
            let (trackers, tracker) =
                (&self.messaging.trackers, tracker.with_user(client.user.clone()));
            client.tracking = Some(trackers.set(tracker, &[], &self.engine.store.tracking));
            trackers.invalidate_if_restricted(client.id, self.push_batch(ClientClass::Normal));
        }
        if client.has_forbidden_stream() {
            client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
        }
    }

    /// Returns the clients whose user is deleted or disabled, or may no longer have one of their
    /// streams. A client can appear more than once. Invalidates the caches of the clients that may
    /// no longer hear of all their keys.
    pub fn clients_to_disconnect(&self, outcome: &ReloadOutcome) -> Vec<Arc<ClientInfo>> {
        let ReloadOutcome { revocations, deleted_users } = outcome;
        if revocations.is_empty() && deleted_users.is_empty() {
            return Vec::new();
        }
        let users = revocations.iter().map(|Revocation { user }| (&user.name, &**user));
        let users: HashMap<&Vec<u8>, &User> = users.collect();
        let mut revoked = self.messaging.pubsub.unauthorized_subscribers(|info, kind, name| {
            let user = users.get(&info.names.lock().user);
            user.is_none_or(|user| may_subscribe(user, kind, name))
        });
        for info in self.clients.list() {
            let names = info.names.lock().clone();
            if deleted_users.contains(&names.user) {
                revoked.push(info);
                continue;
            }
            // An internal client has no credential, and no user of the list.
            let Some(user) = names.credential.and(users.get(&names.user)) else { continue };
            let flags = info.flags();
            let awaits_login =
                flags.intersects(ClientFlags::UNAUTHENTICATED) && !flags.intersects(RECEIVES);
            // A client that is editing the shared users gets its reply first.
            let is_spared = awaits_login || names.closes_after_edit.is_some();
            if !user.is_enabled() && !is_spared || !may_stream(user, flags) {
                revoked.push(info);
            } else if flags.intersects(ClientFlags::BROADCAST) {
                let batch = self.push_batch(ClientClass::Normal);
                self.messaging.trackers.invalidate_if_restricted(info.id, batch);
            }
        }
        revoked
    }
}

impl Client {
    /// Returns `true` if the client is a monitor, a replica or a subscriber, and its user may not
    /// be that.
    ///
    /// A command that starts such a stream takes no lock, so a change of the user can miss it. It
    /// has to call this after it has set its flag.
    pub fn has_forbidden_stream(&self) -> bool {
        let Some(account) = self.user.as_ref().filter(|_| self.flags.intersects(RECEIVES)) else {
            return false;
        };
        // A change that has not taken this lock yet is going to see the flags.
        drop(self.info.names.lock());
        let user = account.user();
        let may_keep = |kind| {
            let mut names = self.subscriptions.iter().flat_map(|it| it.of_kind(kind).iter());
            names.all(|name| may_subscribe(&user, kind, name))
        };
        let kinds = [ChannelKind::Channel, ChannelKind::Pattern, ChannelKind::Shard];
        !may_stream(&user, self.flags) || !kinds.into_iter().all(may_keep)
    }
}

/// Returns `false` if a client with these flags is a monitor, a replica or a slot import, and
/// `user` may not run the command for that.
fn may_stream(user: &User, flags: ClientFlags) -> bool {
    let commands: &[&str] = if flags.intersects(ClientFlags::SLOT_IMPORT) {
        &["cluster|syncslots"]
    } else if flags.intersects(ClientFlags::REPLICA) {
        &["psync", "sync"]
    } else if flags.intersects(ClientFlags::MONITOR) {
        &["monitor"]
    } else {
        return true;
    };
    commands.iter().any(|command| may_call(user, command))
}
