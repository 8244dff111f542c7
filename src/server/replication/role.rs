//! The role of this server, and the state that changes with it.

use std::sync::atomic::Ordering;

use tsubame_base::sys::monotonic_ms;
use tsubame_cluster::{NodeId, TermStart};

use super::{Halt, LinkState, Primary, ReplHistory, Replication, ServiceRequest};

/// The role state, whose fields change together under one lock.
#[derive(Debug, Default)]
pub(super) struct RoleState {
    pub(super) history: ReplHistory,
    pub(super) primary: Option<Primary>,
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
    /// Invalidates the link to the present primary.
    fn next_generation(&mut self) {
        self.generation += 1;
        self.promised_offset = 0;
        self.is_elected = false;
    }
}

impl Replication {
    /// Returns `true` if this server is a replica.
    #[inline]
    pub fn is_replica(&self) -> bool {
        self.is_replica.load(Ordering::Relaxed)
    }

    /// Starts to replicate a new primary. The caller holds the global barrier, so nothing more is
    /// applied from the old one.
    pub fn set_primary(&self, host: String, port: u16, id: Option<NodeId>) {
        let mut role = self.role.lock();
        role.next_generation();
        let link = LinkState::Connect;
        // A node that has moved may have restarted with less data. This copy must keep its standing.
        let moved = role.primary.take().filter(|old| id.is_some() && old.id == id);
        let lost = moved.as_ref().filter(|old| old.link != LinkState::Connected);
        role.primary = Some(Primary {
            id,
            host,
            port,
            link,
            last_io_ms: 0,
            down_since_ms: lost.map_or_else(monotonic_ms, |old| old.down_since_ms),
            was_in_sync: moved.is_some_and(|old| old.was_in_sync),
        });
        self.is_replica.store(true, Ordering::Relaxed);
        self.set_keeps_backlog(true);
        self.is_link_up.store(false, Ordering::Relaxed);
        drop(role);
        self.send_request(ServiceRequest::PrimaryChanged);
    }

    /// Makes this server a primary at log offset `offset`. Returns `false` if it already was one.
    /// `term` is that of strong consistency. The caller holds the global barrier.
    pub fn promote(&self, offset: u64, term: Option<u64>) -> bool {
        let mut role = self.role.lock();
        if role.primary.take().is_none() {
            return false;
        }
        role.next_generation();
        role.history.branch(offset, term);
        (role.is_sync_incomplete, role.halt) = (false, None);
        self.is_replica.store(false, Ordering::Relaxed);
        self.is_link_up.store(false, Ordering::Relaxed);
        drop(role);
        self.disconnect_replicas();
        self.send_request(ServiceRequest::PrimaryChanged);
        true
    }

    /// Gives a server that was already a primary the replication ID of `term`, from `offset` on.
    /// Returns `false` if a promotion has done that. The caller holds the global barrier.
    pub fn start_term(&self, offset: u64, term: u64) -> bool {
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
