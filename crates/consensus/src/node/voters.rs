//! Chooses the voters, and replaces those that have failed.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::try_join_all;
use tsubame_cluster::NodeId;

use super::Consensus;
use super::group::OPERATION_TIMEOUT;
use super::state::State;
use crate::ConsensusError;
use crate::message::Request;
use crate::metadata::{Change, Member, Metadata, Mode, VOTERS_MAX, VOTERS_MIN};
use crate::raft::Voter;

impl Consensus {
    /// Handles the operator's choice of voters on the leader.
    pub(super) async fn set_voters(
        self: &Arc<Self>,
        nodes: BTreeSet<NodeId>,
    ) -> Result<(), ConsensusError> {
        let _changing = self.voter_change.lock().await;
        let leader = self.voter()?;
        let replaced =
            leader.voters().0.iter().map(|it| it.node).filter(|it| !nodes.contains(it)).collect();
        let voters =
            try_join_all(nodes.into_iter().map(|node| self.request_voter(&leader, node))).await?;
        self.adopt(leader.propose(Change::ChooseVoters { replaced }).await?.1).await?;
        let result = leader.set_voters(voters.into_iter().collect()).await;
        self.notify();
        result
    }

    async fn request_voter(
        self: &Arc<Self>,
        leader: &Voter,
        node: NodeId,
    ) -> Result<Member, ConsensusError> {
        // This node may already know a newer generation, whose logs this leader must not write to.
        let request = Request::PrepareVoter(Box::new(leader.metadata()?));
        self.call(node, request, OPERATION_TIMEOUT / 4).await
    }

    /// Makes the next change of the voters, or completes one that an earlier leader began.
    pub(super) async fn repair_voters(
        self: &Arc<Self>,
        leader: &Voter,
    ) -> Result<(), ConsensusError> {
        let _changing = self.voter_change.lock().await;
        let (mut voters, is_complete) = leader.voters();
        if is_complete {
            let plan = self.plan_voters(&self.state.lock(), &mut voters);
            let Some(added) = plan.filter(|_| leader.leads_majority()) else { return Ok(()) };
            voters.extend(
                try_join_all(added.into_iter().map(|it| self.request_voter(leader, it))).await?,
            );
        }
        leader.set_voters(voters).await
    }

    /// Returns five for a shard with five members, unless the operator has since chosen fewer.
    pub(super) fn voters_needed(&self, metadata: &Metadata) -> usize {
        let size =
            self.options.group.as_ref().filter(|_| metadata.is_initial).map_or(0, |it| it.size);
        let is_new =
            |node| metadata.voter_choice.as_ref().is_none_or(|it| !it.candidates.contains(&node));
        let has_grown = metadata.members_of_large_shards().into_iter().any(is_new);
        if size >= VOTERS_MAX || has_grown && metadata.mode == Mode::Strong {
            VOTERS_MAX
        } else {
            VOTERS_MIN
        }
    }

    /// Returns `true` if this node may have replaced a voter, and does not have that vote yet.
    pub(super) fn lacks_vote(&self, state: &State) -> bool {
        let Some(voters) = state.metadata.as_ref().map(|it| &it.voters) else { return true };
        let (me, log) = (state.view.me, self.raft.lock().incarnation());
        let nodes: Vec<NodeId> = voters.iter().map(|voter| voter.node).collect();
        if nodes.contains(&me) {
            // During a change, the metadata has both the old and the new voters.
            return voters.iter().any(|it| it.node == me && Some(it.incarnation) != log)
                || state.is_new && voters.len() > VOTERS_MIN && voters.len() != VOTERS_MAX;
        }
        state.is_new && self.replaces_voters(state) && !nodes.iter().all(|it| state.is_working(it))
    }

    /// Returns `true` if this voter ignores Raft messages from `sender`. A leader that can send but
    /// not serve would otherwise prevent the election of another one.
    pub(super) fn shuns(&self, sender: &NodeId) -> bool {
        let state = self.state.lock();
        let voters = state.metadata.iter().flat_map(|metadata| &metadata.voters);
        (state.health.is_silent(sender) || state.is_disabled(sender))
            && voters.clone().filter(|it| state.is_working(&it.node)).count() > voters.count() / 2
    }

    /// The choice of a cluster's operator may follow failure domains that the nodes do not know. That
    /// does not apply if the choice has only prepared the removal of a node.
    fn replaces_voters(&self, state: &State) -> bool {
        let choice = state.metadata.as_ref().and_then(|it| it.voter_choice.as_ref());
        self.options.group.is_some()
            || choice.is_none_or(|it| {
                it.replaced.iter().any(|node| !state.view.nodes.contains_key(node))
            })
    }

    /// Removes from `voters` those that leave, and returns the nodes to add. Returns `None` if no
    /// change is both needed and possible.
    fn plan_voters(&self, state: &State, voters: &mut BTreeSet<Member>) -> Option<Vec<NodeId>> {
        let (metadata, count) = (state.metadata.as_ref()?, voters.len());
        voters.retain(|voter| !is_lost(state, voter));
        let mut nodes: Vec<NodeId> = voters.iter().map(|voter| voter.node).collect();
        if nodes.len() >= VOTERS_MIN && count > state.view.node_count {
            nodes.sort_by_key(|it| (*it != state.view.me, !state.is_working(it)));
            voters.retain(|voter| nodes[..VOTERS_MIN].contains(&voter.node));
            return Some(Vec::new());
        }
        let counts = [self.voters_needed(metadata), VOTERS_MIN].map(|it| it.max(count));
        let added = counts.into_iter().find_map(|count| choose(state, nodes.clone(), count))?;
        if added.is_empty()
            && let Some((kept, added)) = relieve_standby_site(state, &nodes)
        {
            voters.retain(|voter| kept.contains(&voter.node));
            return Some(added);
        }
        if !added.is_empty() || !self.replaces_voters(state) || metadata.mode != Mode::Strong {
            return Some(added).filter(|it| !it.is_empty());
        }
        let has_failed = |it: &&NodeId| {
            state.health.is_down(it) || state.is_disabled(it) && state.health.is_sicker(it)
        };
        let (old, new) = nodes.iter().filter(has_failed).find_map(|old| {
            let others = nodes.iter().copied().filter(|it| it != old).collect();
            Some((
                old,
                choose(state, others, count)
                    .filter(|it| may_replace(state, &nodes, old, &it[0]))?,
            ))
        })?;
        voters.retain(|voter| voter.node != *old);
        Some(new)
    }
}

/// Returns a node of the standby site among `voters`, if the other nodes suffice as voters.
pub(super) fn needless_standby(state: &State, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
    let standby = voters.iter().copied().find(|it| state.view.is_in_standby_site(it));
    standby.filter(|_| !needs_standby_site(state))
}

fn needs_standby_site(state: &State) -> bool {
    state.view.nodes.values().filter(|it| !it.is_in_standby_site).count() < VOTERS_MIN
}

/// Plans a step that takes votes from the standby site. Returns the voters to keep and to add.
fn relieve_standby_site(state: &State, voters: &[NodeId]) -> Option<(Vec<NodeId>, Vec<NodeId>)> {
    let is_standby = |node: &NodeId| state.view.is_in_standby_site(node);
    let mut kept = voters.to_vec();
    kept.remove(voters.iter().position(is_standby)?);
    match choose(state, kept.clone(), voters.len()).filter(|it| !it.iter().any(is_standby)) {
        Some(added) => Some((kept, added)),
        // Five voters become three.
        None => {
            kept.retain(|it| !is_standby(it) && state.is_working(it));
            Some((kept.get(..VOTERS_MIN)?.to_vec(), Vec::new()))
        }
    }
}

fn is_lost(state: &State, voter: &Member) -> bool {
    let answer = state.answers.get(&voter.node);
    !state.view.nodes.contains_key(&voter.node)
        || answer.is_some_and(|(status, _)| {
            // An earlier answer may be older than the log.
            let metadata = state.metadata.as_ref().filter(|it| it.voters.contains(voter));
            metadata.is_some_and(|it| status.revision >= it.revision)
                && status.voter != Some(voter.incarnation)
        })
}

/// Chooses the nodes that extend `voters` to `count`, from different zones, hosts and shards if
/// possible. Returns `None` if too few nodes are working.
fn choose(state: &State, mut voters: Vec<NodeId>, count: usize) -> Option<Vec<NodeId>> {
    let (kept, is_standby) = (voters.len(), |node: &NodeId| state.view.is_in_standby_site(node));
    let may_use_standby = count == VOTERS_MIN && needs_standby_site(state);
    while voters.len() < count {
        let spares = state.view.nodes.keys().filter(|it| {
            !voters.contains(it) && state.is_working(it) && (may_use_standby || !is_standby(it))
        });
        voters.push(*spares.min_by_key(|it| (is_standby(it), overlap(state, voters.iter(), it)))?);
    }
    Some(voters.split_off(kept))
}

/// Returns `false` if the voters would share more zones or hosts afterwards. Nothing would undo
/// that when the old voter returns. A new node may mean that it never will.
fn may_replace(state: &State, voters: &[NodeId], old: &NodeId, new: &NodeId) -> bool {
    let [old, new] =
        [old, new].map(|node| overlap(state, voters.iter().filter(|it| *it != old), node));
    state.answers.iter().any(|(node, it)| it.0.is_joining && state.is_working(node))
        || old.zip(new).is_none_or(|(old, new)| new[..2] <= old[..2])
}

/// Returns how many of the `voters` are in the zone, on the host and in the shard of a known node.
fn overlap<'a>(
    state: &State,
    voters: impl Iterator<Item = &'a NodeId>,
    node: &NodeId,
) -> Option<[usize; 3]> {
    let (node, mut counts) = (state.view.nodes.get(node)?, [0; 3]);
    for other in voters.filter_map(|id| state.view.nodes.get(id)) {
        let shared = [other.zone == node.zone, other.ip == node.ip, other.shard == node.shard];
        counts
            .iter_mut()
            .zip(shared)
            .for_each(|(count, is_shared)| *count += usize::from(is_shared));
    }
    Some(counts)
}
