//! The one owner of this server's role, and the state that changes with it.
//!
//! `crate::replication::request_role` calls the methods that change the role, under the global
//! barrier. See `docs/internals/roles.md`.

use std::sync::atomic::Ordering;

use tsubame_cluster::TermStart;
use tsubame_cluster::role::Role;

use super::primary::{Link, reported_address};
use super::{Halt, ReplHistory, Replication, ServiceRequest};
use crate::logging;
use crate::server::Server;

/// The role state, whose fields change together under one lock.
#[derive(Debug, Default)]
pub(super) struct RoleState {
    /// Written only by [`Server::set_role`].
    role: Role,
    pub(super) history: ReplHistory,
    /// Has its default value on a primary.
    pub(super) link: Link,
    /// Incremented whenever the primary changes. Data from a link of an older generation is
    /// discarded.
    pub(super) generation: u64,
    /// See [`Replication::is_sync_incomplete`].
    pub(super) is_sync_incomplete: bool,
    pub(super) halt: Option<Halt>,
    /// The stream up to this offset was acknowledged as received. It is applied before a promotion.
    pub(super) promised_offset: u64,
    /// This replica has won an election, so `promised_offset` no longer grows.
    pub(super) is_elected: bool,
}

impl RoleState {
    pub(super) fn current(&self) -> &Role {
        &self.role
    }

    /// Invalidates the link to the present primary.
    fn replace_link(&mut self, link: Link) {
        self.link = link;
        self.generation += 1;
        self.promised_offset = 0;
        self.is_elected = false;
    }
}

impl Replication {
    pub fn role(&self) -> Role {
        self.role.lock().role.clone()
    }

    /// Returns [`Role::is_replica`] without taking a lock.
    #[inline]
    pub fn is_replica(&self) -> bool {
        self.is_replica.load(Ordering::Relaxed)
    }

    /// Gives a server that was already a primary the replication ID of `term`, from `offset` on.
    /// Returns `false` if a promotion has done that.
    pub(crate) fn branch_for_term(&self, offset: u64, term: u64) -> bool {
        let mut role = self.role.lock();
        if TermStart::from_id(role.history.id.as_str()).is_some_and(|start| start.term == term) {
            return false;
        }
        role.history.branch(offset, Some(term));
        drop(role);
        self.disconnect_replicas();
        true
    }
}

impl Server {
    /// Takes the `role` of a replica or standby, and starts the link to its primary.
    pub(crate) fn follow(&self, role: Role, is_same_node: bool) {
        self.replication.set_keeps_backlog(true);
        self.set_role(role, |state| {
            state.replace_link(if is_same_node { state.link.moved() } else { Link::new() });
        });
        self.replication.send_request(ServiceRequest::PrimaryChanged);
    }

    /// Makes this replica a primary, whose new history starts at the end of the log.
    pub(crate) fn promote(&self, term: Option<u64>) {
        let offset = self.engine.oplog.end();
        self.set_role(Role::Primary(None), |state| {
            state.replace_link(Link::default());
            state.history.branch(offset, term);
            state.is_sync_incomplete = false;
            state.halt = None;
        });
        self.replication.disconnect_replicas();
        self.replication.send_request(ServiceRequest::PrimaryChanged);
    }

    /// Starts or stops holding the replies of this primary for the commits of a term.
    pub(crate) fn set_term(&self, term: Option<u64>) {
        self.set_role(Role::Primary(term), |_| {});
    }

    /// Stores the role, atomically with `change`, and updates every copy that is derived from it.
    fn set_role(&self, role: Role, change: impl FnOnce(&mut RoleState)) {
        let (replication, is_replica) = (&self.replication, role.is_replica());
        self.config.replicaof.store(reported_address(&role));
        if is_replica != replication.is_replica() {
            logging::set_is_replica(is_replica);
            // The setting has a separate value for each role.
            self.config.rerun_hooks("oom-score-adj");
        }
        self.engine.durable_offset.set_waits_for_commit(role.term().is_some());
        let mut state = replication.role.lock();
        state.role = role;
        change(&mut state);
        replication.is_replica.store(is_replica, Ordering::Relaxed);
        replication.is_link_up.store(false, Ordering::Relaxed);
    }
}
