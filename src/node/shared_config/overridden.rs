//! Reports the parts of this node's own configuration that the shared configuration overrides. A
//! file never changes a shared value, because a stale file could restore a revoked password.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tsubame_acl::{DEFAULT_USER, User, Users};
use tsubame_base::protocol::escape_arg;
use tsubame_config::{ClusterConsistency, remedy_for_overridden, shareable_name};
use tsubame_consensus::{Consensus, Entries, Mode, Section};

use super::{last_users, settings, users};
use crate::server::Server;

/// How long a node whose saved users need no password looks for newer ones before it gives up.
const READ_TIME: Duration = Duration::from_secs(10);

const OPEN_DESPITE_PASSWORD: &str = "requirepass is set, but the shared default user needs no \
    password, and a configuration file does not change shared users. Send `ACL SETUSER default \
    >PASSWORD` to a running node, and start this one again. If no majority is running, start the \
    nodes without requirepass first.";

/// What the files and the command line of this node say.
#[derive(Default)]
pub struct LocalConfig {
    users: Mutex<Vec<Arc<User>>>,
    settings: Mutex<Entries>,
    /// The differences that are in the log.
    logged: Mutex<BTreeSet<String>>,
}

impl LocalConfig {
    pub fn of(server: &Server) -> &Self {
        server.service()
    }

    /// Records the users that the files had at startup.
    pub(super) fn record_initial_users(&self, server: &Server) {
        self.set_users(server, server.users.all());
    }

    /// Records the users that a command has written to the files or loaded from them.
    pub fn record_users(&self, server: &Server, users: Vec<Arc<User>>) {
        self.set_users(server, users);
        last_users::discard(server);
    }

    fn set_users(&self, server: &Server, users: Vec<Arc<User>>) {
        let mut recorded = self.users.lock();
        last_users::record_own(server, &users);
        *recorded = users;
    }

    /// Records that the files have the current settings.
    pub fn record_settings(&self, server: &Server) {
        let names = server
            .config
            .declared_names()
            .into_iter()
            .filter_map(|it| shareable_name(it.as_bytes()));
        *self.settings.lock() = names.map(|name| settings::encode(&server.config, name)).collect();
    }

    /// Returns the directives that do not have their effect.
    pub fn differences(&self, server: &Server) -> BTreeSet<String> {
        let (mut found, config) = (overridden_consistency(server), &server.config);
        let Some(shared) = server.consensus().map(|it| it.shared_config()) else {
            return found;
        };
        for (name, value) in self.settings.lock().iter() {
            if shared
                .get(Section::Settings)
                .and_then(|it| it.get(name))
                .is_some_and(|it| it != value)
            {
                found.insert(escape_arg(name));
            }
        }
        if shared.get(Section::Users).is_some() && !config.cluster_ignore_shared_users.get() {
            let (own, password) = (self.users.lock().clone(), config.requirepass.get());
            let overridden = overridden_users(&own, &password, &server.users);
            if overridden.password {
                found.insert("requirepass".to_owned());
            }
            if overridden.rules {
                found.insert(if config.aclfile.is_empty() { "user" } else { "aclfile" }.to_owned());
            }
        }
        found
    }

    /// Logs each difference when it appears.
    pub(super) fn log_differences(&self, server: &Server) {
        // Compare under the lock, so that another task's older result cannot replace this one.
        let mut logged = self.logged.lock();
        let found = self.differences(server);
        for name in found.difference(&logged) {
            let remedy = remedy_for_overridden(name);
            tracing::warn!("The shared configuration overrides {name} of this node. {remedy}.");
        }
        *logged = found;
    }
}

/// Fails if the shared users would open a node that has `requirepass`.
pub(super) fn check_password(server: &Server, consensus: &Consensus) -> io::Result<()> {
    let shared = consensus.shared_config();
    let entries = shared.get(Section::Users).filter(|_| !server.config.requirepass.is_empty());
    match entries.map(|it| users::find_or_create(server, it, DEFAULT_USER.as_bytes())) {
        Some(Ok(user)) if user.is_enabled() && user.is_nopass() => {
            Err(io::Error::other(OPEN_DESPITE_PASSWORD))
        }
        _ => Ok(()),
    }
}

/// Like [`check_password`], but the password may have been set while this node was down. Blocks.
pub(super) fn check_saved_password(server: &Server, consensus: &Arc<Consensus>) -> io::Result<()> {
    let started = Instant::now();
    while check_password(server, consensus).is_err() && started.elapsed() < READ_TIME {
        let ((sender, is_read), service) = (std::sync::mpsc::channel(), consensus.clone());
        consensus.spawn(async move { _ = sender.send(service.read_shared_config().await.is_ok()) });
        if is_read.recv_timeout(READ_TIME) != Ok(false) {
            break;
        }
    }
    check_password(server, consensus)
}

/// These directives apply only to a new cluster or group.
fn overridden_consistency(server: &Server) -> BTreeSet<String> {
    let metadata = server.consensus().and_then(|it| it.metadata());
    let Some(metadata) = metadata.filter(|it| it.mode != Mode::Enabling) else {
        return BTreeSet::new();
    };
    let (config, is_strong) =
        (&server.config, metadata.mode == Mode::Strong && metadata.copies_min > 0);
    let differs = |name: &&str| match (*name, server.is_group()) {
        ("group-consistency", true) => {
            is_strong != (config.group_consistency.get() == ClusterConsistency::Strong)
        }
        ("cluster-consistency", false) => {
            is_strong != (config.cluster_consistency.get() == ClusterConsistency::Strong)
        }
        ("cluster-copies-min", _) => {
            is_strong && metadata.copies_min != config.cluster_copies_min.get()
        }
        _ => false,
    };
    config.declared_names().into_iter().filter(differs).map(str::to_owned).collect()
}

/// Which parts of a node's own users differ from the shared ones.
struct OverriddenUsers {
    password: bool,
    rules: bool,
}

/// `password` is the value of `requirepass`.
fn overridden_users(own: &[Arc<User>], password: &[u8], users: &Users) -> OverriddenUsers {
    // Read the users once, because another task can apply a new version meanwhile.
    let shared = users.all();
    let default = shared.iter().find(|it| is_default(it)).expect("the default user always exists");
    let is_only_password = match password.is_empty() {
        true => default.is_nopass() || !own.iter().any(|it| is_default(it) && it.is_nopass()),
        false => default.passwords().len() == 1 && default.accepts_password(password),
    };
    let rules = has_other_users(own, &shared, is_only_password);
    OverriddenUsers { password: !is_only_password, rules }
}

/// Files that declare no users need not list the shared ones.
fn has_other_users(own: &[Arc<User>], shared: &[Arc<User>], compares_default: bool) -> bool {
    let compared = [!own.iter().all(is_default), compares_default && own.iter().any(is_default)];
    let is_compared = |user: &&Arc<User>| compared[usize::from(is_default(user))];
    let rules = |users: &[Arc<User>]| {
        BTreeSet::from_iter(users.iter().filter(is_compared).map(|it| it.serialize()))
    };
    rules(own) != rules(shared)
}

fn is_default(user: &Arc<User>) -> bool {
    user.name == DEFAULT_USER.as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_change_of_the_password_is_not_reported_as_other_rules() {
        let users = Users::new(Vec::new(), b"old");
        let own = users.all();
        let mut changes = 0;
        std::thread::scope(|scope| {
            let comparisons = scope.spawn(|| {
                for _ in 0..20_000 {
                    assert!(!overridden_users(&own, b"old", &users).rules);
                }
            });
            while !comparisons.is_finished() {
                changes += 1;
                users.replace_all(Vec::new(), [b"old", b"new"][changes % 2]);
            }
        });
    }
}
