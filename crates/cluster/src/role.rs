//! The replication role of a server, and the steps that lead from one role to another.
//!
//! Gossip, the consensus service, `REPLICAOF` and `FAILOVER` only request a role. [`transition`]
//! decides what that takes and in which order, for the server and for the simulations alike. See
//! `docs/internals/roles.md`.

use crate::NodeId;

/// The replication role of a server, with or without a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// With strong consistency, a primary has a term, in which its replies wait for commits.
    Primary(Option<u64>),
    /// Requested for a primary whose term has been superseded. It continues as `Primary(None)`
    /// until the cluster state names its next role.
    Deposed,
    Replica(Upstream),
    /// A replica without a link, which leaves its data unchanged until it is elected.
    Standby,
}

/// The server that a replica replicates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Upstream {
    /// Its ID in a cluster or group. Its address can change while the data stays valid.
    pub id: Option<NodeId>,
    pub host: String,
    pub port: u16,
}

/// One step of a change of the role. No command runs between the first step and the last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Stop committing, and become a primary without a term. Unless the server `stays_primary`, the
    /// replies that still wait for a commit must never be sent.
    EndTerm { stays_primary: bool },
    /// Become the requested replica or standby, and apply nothing more from the old primary.
    ///
    /// `is_same_node` means that only the primary's address has changed. It may have restarted with
    /// less data, so this copy still counts as having been in sync.
    Follow { is_same_node: bool },
    /// Stop waiting for replicas, and release the clients that only a primary can serve.
    ReleaseClients,
    /// Become a primary without a term, in a new history. Its ID names the `term` that will start.
    Promote { term: Option<u64> },
    /// Complete a won election, and take over the unfinished work on the slots of the shard.
    ClaimSlots,
    /// Become the primary of this term, and hold replies until their writes commit.
    StartTerm(u64),
}

/// Returns the steps that take a server from `old` to `new`, in the order in which they must run.
pub fn transition(old: &Role, new: &Role) -> Vec<Effect> {
    let mut effects = Vec::new();
    let stays_primary = *new == Role::Primary(None);
    let ends_term = old.term().is_some() && old.term() != new.term();
    if ends_term {
        effects.push(Effect::EndTerm { stays_primary });
    }
    match *new {
        // A term ends before the cluster state changes, so the slots are not known yet.
        Role::Deposed => {}
        Role::Primary(None) if ends_term => {}
        Role::Primary(term) => {
            if old.is_replica() {
                effects.push(Effect::Promote { term });
            }
            // This follows the promotion, so that no client is redirected to a replica. A server
            // that is a primary already can have an election to complete too.
            effects.push(Effect::ClaimSlots);
            effects.extend(term.filter(|_| term != old.term()).map(Effect::StartTerm));
        }
        Role::Replica(_) | Role::Standby if old == new => {}
        Role::Replica(_) | Role::Standby => {
            let id = |role: &Role| role.upstream()?.id;
            effects.push(Effect::Follow { is_same_node: id(new).is_some() && id(new) == id(old) });
            // This follows the demotion, so that no further reply is held, and a released client is
            // redirected to the new primary.
            effects.push(Effect::ReleaseClients);
        }
    }
    effects
}

impl Role {
    pub fn is_replica(&self) -> bool {
        matches!(self, Self::Replica(_) | Self::Standby)
    }

    pub fn term(&self) -> Option<u64> {
        if let Self::Primary(term) = self { *term } else { None }
    }

    pub fn upstream(&self) -> Option<&Upstream> {
        if let Self::Replica(upstream) = self { Some(upstream) } else { None }
    }
}

/// Every server starts as a primary.
impl Default for Role {
    fn default() -> Self {
        Self::Primary(None)
    }
}

#[cfg(test)]
mod tests {
    use super::Effect::{ClaimSlots, EndTerm, Follow, Promote, ReleaseClients, StartTerm};
    use super::*;

    const KEEP: Effect = EndTerm { stays_primary: true };
    const DISCARD: Effect = EndTerm { stays_primary: false };
    const FOLLOW: Effect = Follow { is_same_node: false };

    fn replica(id: Option<u8>, port: u16) -> Role {
        let id = id.and_then(|digit| NodeId::parse(&[digit; NodeId::LEN]));
        Role::Replica(Upstream { id, host: "host".to_owned(), port })
    }

    #[test]
    fn each_pair_of_roles_has_its_steps_in_order() {
        let (primary, in_term) = (Role::Primary(None), |term| Role::Primary(Some(term)));
        let (of_a, standby) = (replica(Some(b'a'), 1), Role::Standby);
        let requests =
            [primary.clone(), in_term(1), in_term(2), Role::Deposed, of_a.clone(), standby.clone()];
        let check = |old: &Role, expected: [&[Effect]; 6]| {
            for (new, expected) in requests.iter().zip(expected) {
                assert_eq!(transition(old, new), expected, "{old:?} to {new:?}");
            }
        };
        let follow: &[Effect] = &[FOLLOW, ReleaseClients];
        let start = |term| [ClaimSlots, StartTerm(term)];
        for old in [&primary, &Role::Deposed] {
            check(old, [&[ClaimSlots], &start(1), &start(2), &[], follow, follow]);
        }

        let restart = [DISCARD, ClaimSlots, StartTerm(2)];
        let demote = [DISCARD, FOLLOW, ReleaseClients];
        check(&in_term(1), [&[KEEP], &[ClaimSlots], &restart, &[DISCARD], &demote, &demote]);

        let promote = [Promote { term: None }, ClaimSlots];
        let elect = |term| [Promote { term: Some(term) }, ClaimSlots, StartTerm(term)];
        check(&of_a, [&promote, &elect(1), &elect(2), &[], &[], follow]);
        check(&standby, [&promote, &elect(1), &elect(2), &[], follow, &[]]);
    }

    #[test]
    fn only_a_known_node_at_a_new_address_is_the_same_primary() {
        let check = |old: Role, new: Role, is_same_node: bool| {
            let expected = [Follow { is_same_node }, ReleaseClients];
            assert_eq!(transition(&old, &new), expected, "{old:?} to {new:?}");
        };
        check(replica(Some(b'a'), 1), replica(Some(b'a'), 2), true);
        check(replica(Some(b'a'), 1), replica(Some(b'b'), 1), false);
        check(replica(Some(b'a'), 1), replica(None, 1), false);
        check(replica(None, 1), replica(None, 2), false);
        check(replica(None, 1), Role::Standby, false);
    }
}
