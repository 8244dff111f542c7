//! Keeps the last shared users in effect across restarts after this node has stopped sharing them,
//! until its own configuration replaces them.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use tsubame_acl::{User, Users};
use tsubame_consensus::{Section, last_users};
use xxhash_rust::xxh3::xxh3_64;

use super::users::SharedUsers;
use crate::server::Server;

/// What a client can do without a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AnonymousAccess {
    None,
    Restricted,
    Unrestricted,
}

impl AnonymousAccess {
    fn of(users: &Users) -> Self {
        match (users.allows_anonymous(), users.default_account().is_unrestricted()) {
            (false, _) => Self::None,
            (true, false) => Self::Restricted,
            (true, true) => Self::Unrestricted,
        }
    }
}

/// Replaces the configured users with the last shared ones, if those apply. No worker may be running
/// yet. Fails if their file is damaged.
///
/// The users that give an anonymous client less access apply. If that is equal, the configuration
/// applies only if its users have changed since the sharing.
pub fn restore(server: &Server) -> io::Result<()> {
    if is_sharing(server) || server.config.cluster_ignore_shared_users.get() {
        return Ok(());
    }
    let found = last_users::read(&server.config.cluster_config_file.path()).map_err(|error| {
        io::Error::other(format!(
            "Cannot read the last shared users: {error}. To use the configured users, delete that \
             file."
        ))
    })?;
    let Some((last, path)) = found else { return Ok(()) };
    let shared = Users::new(SharedUsers::decode(server, &last.users).users, b"");
    let own_digest = digest(&server.users.all());
    let access = AnonymousAccess::of(&shared).cmp(&AnonymousAccess::of(&server.users));
    let applies = access.is_lt() || access.is_eq() && last.own_users == Some(own_digest);
    if applies && digest(&shared.all()) != own_digest {
        server.users.replace_all(shared.all().iter().map(|it| User::clone(it)).collect(), b"");
        tracing::warn!(
            "Using the users that this node last shared, instead of the configured ones. To keep \
             them, run ACL SAVE or CONFIG REWRITE. To drop them, delete {} and restart.",
            path.display()
        );
    }
    Ok(())
}

/// Records which users the configuration has, so that a later start can detect a change.
pub(super) fn record_own(server: &Server, users: &[Arc<User>]) {
    if let Some(Err(error)) = server.consensus().map(|it| it.record_own_users(digest(users))) {
        tracing::warn!("Could not save the copy of the shared users: {error}");
    }
}

/// Deletes the last shared users after a command has replaced them, unless they are still shared.
pub(super) fn discard(server: &Server) {
    if !is_sharing(server)
        && let Err(error) = last_users::remove(&server.config.cluster_config_file.path())
    {
        tracing::warn!("Could not delete the copy of the last shared users: {error}");
    }
}

fn is_sharing(server: &Server) -> bool {
    server.consensus().is_some_and(|it| it.shared_config().get(Section::Users).is_some())
}

fn digest(users: &[Arc<User>]) -> u64 {
    let lines = BTreeSet::from_iter(users.iter().map(|user| user.serialize()));
    xxh3_64(&Vec::from_iter(lines).join(&b'\n'))
}
