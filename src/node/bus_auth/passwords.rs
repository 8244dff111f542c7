//! Chooses the passwords that protect the cluster bus, and keeps their keys.

use std::sync::Arc;

use tsubame_acl::{DEFAULT_USER, User, Users};
use tsubame_cluster::bus::{PASSWORDS_MAX, PasswordKey, RETIRED_PASSWORDS_MAX};

use crate::server::command::may_call;

/// Returns the hashes of the passwords that admit a node. A user who may run `CLUSTER MEET` can add
/// a node anyway, so those of other users count only if there is nothing else.
pub(super) fn choose(users: &Users) -> Vec<String> {
    let (default, is_open) = (users.default_account().user().clone(), users.allows_anonymous());
    let may_meet = |user: &User| may_call(user, "cluster|meet");
    if is_open && may_meet(&default) {
        return Vec::new();
    }
    let others = users.all().into_iter().filter(|user| user.name != DEFAULT_USER.as_bytes());
    let has_login = |user: &Arc<User>| user.is_enabled() && user.passwords().len() > 0;
    let (mut chosen, rest): (Vec<_>, Vec<_>) =
        [default].into_iter().chain(others).filter(has_login).partition(|user| may_meet(user));
    if chosen.is_empty() && !is_open {
        chosen = rest;
    }
    let mut hashes = Vec::new();
    for hash in chosen.iter().flat_map(|user| user.passwords()) {
        if hashes.len() < PASSWORDS_MAX && !hashes.contains(&hash) {
            hashes.push(hash);
        }
    }
    hashes
}

/// The keys of the chosen passwords, and of those that other nodes may still use.
#[derive(Default)]
pub(super) struct KeyRing {
    /// The hash of each password, with its key once that has been derived.
    current: Vec<(String, Option<PasswordKey>)>,
    /// Oldest first. At the limit, the oldest are kept, because the slowest node has those.
    retired: Vec<(String, PasswordKey)>,
}

impl KeyRing {
    /// Replaces the passwords. Returns `true` if they have changed.
    pub(super) fn set_passwords(&mut self, hashes: Vec<String>) -> bool {
        if self.current.iter().map(|(hash, _)| hash).eq(&hashes) {
            return false;
        }
        self.retired.extend(self.current.drain(..).filter_map(|(hash, key)| Some((hash, key?))));
        for hash in hashes {
            let known = self.retired.iter().position(|(other, _)| *other == hash);
            self.current.push((hash, known.map(|at| self.retired.remove(at).1)));
        }
        self.retired.truncate(RETIRED_PASSWORDS_MAX);
        true
    }

    pub(super) fn has_passwords(&self) -> bool {
        !self.current.is_empty()
    }

    /// Returns the hash of a password that has no key yet.
    pub(super) fn missing(&self) -> Option<String> {
        self.current.iter().find(|(_, key)| key.is_none()).map(|(hash, _)| hash.clone())
    }

    /// Ignores the key of a password that has been removed meanwhile.
    pub(super) fn insert(&mut self, hash: &str, key: PasswordKey) {
        if let Some((_, slot)) = self.current.iter_mut().find(|(other, _)| other == hash) {
            *slot = Some(key);
        }
    }

    pub(super) fn current(&self) -> impl Iterator<Item = &PasswordKey> {
        self.current.iter().filter_map(|(_, key)| key.as_ref())
    }

    pub(super) fn retired(&self) -> impl Iterator<Item = &PasswordKey> {
        self.retired.iter().map(|(_, key)| key)
    }

    pub(super) fn drop_retired(&mut self) {
        self.retired.clear();
    }
}
