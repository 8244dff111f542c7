//! Votes for replicas of other primaries that want to take over.

use super::Cluster;
use crate::cluster::message::{Body, Header, MessageFlags, NodeFlags};
use crate::cluster::node::NodeKey;
use crate::cluster::settings::Millis;

/// The votes that this node has given.
#[derive(Debug, Default)]
pub(super) struct Votes {
    /// The last epoch in which it has voted, and for whom; that is not known after a start.
    epoch: u64,
    to: Option<NodeKey>,
    /// In which epochs it has voted is not known: until then it does not, since elections from before its start are
    /// under way.
    unknown_until: Option<Millis>,
}

impl Votes {
    /// `None` if it is not known.
    pub(super) fn last_epoch(&self) -> Option<u64> {
        self.unknown_until.is_none().then_some(self.epoch)
    }
}

impl Cluster {
    /// The votes of a node that starts again, whose file says when it has voted last, or does not.
    pub(super) fn votes_before(&self, last_epoch: Option<u64>) -> Votes {
        let until = self.now + self.election_timeout();
        let unknown_until = last_epoch.is_none().then_some(until);
        Votes { epoch: last_epoch.unwrap_or(0), to: None, unknown_until }
    }

    /// Ends the time in which nobody knows how this node has voted: not in an epoch that begins now.
    pub(super) fn settle_votes(&mut self) {
        if self.votes.unknown_until.is_some_and(|until| self.now > until) {
            self.votes = Votes { epoch: self.current_epoch, ..Votes::default() };
            self.save(true);
        }
    }

    /// `replica` asks for our vote. One vote is given in an epoch, and only for a replica of a
    /// failed primary whose slots nobody holds with a newer epoch.
    pub(super) fn vote(&mut self, replica: NodeKey, request: &Header) {
        if !self.myself().is_voting() {
            return;
        }
        if self.votes.epoch == request.current_epoch && self.votes.to == Some(replica) {
            self.send_vote(replica); // It did not get it.
            return;
        }
        if let Err(reason) = self.may_vote(replica, request) {
            let node = self.node(replica);
            tracing::warn!("Failover auth denied to {node}: {reason}");
            return;
        }
        let newer = request.slots.iter().find_map(|slot| {
            let owner = self.owner(slot)?;
            let newer = self.node(owner).config_epoch > request.config_epoch;
            (newer && !self.is_unclaimed(slot)).then_some((slot, owner))
        });
        if let Some((slot, owner)) = newer {
            let node = self.node(replica);
            tracing::warn!("Failover auth denied to {node}: its claim of slot {slot} is outdated");
            self.send_update(replica, owner);
            return;
        }
        (self.votes.epoch, self.votes.to) = (self.current_epoch, Some(replica));
        self.save(true);
        self.send_vote(replica);
        let node = self.node(replica);
        tracing::info!("Failover auth granted to {node} for epoch {}", self.current_epoch);
    }

    fn send_vote(&mut self, replica: NodeKey) {
        if let Some(link) = self.node(replica).link {
            let message = self.message(Body::FailoverAuthAck);
            self.send(link, &message);
        }
    }

    fn may_vote(&self, replica: NodeKey, request: &Header) -> Result<(), &'static str> {
        let node = self.node(replica);
        let forced = request.message_flags.any(MessageFlags::FORCE_ACK);
        if !self.health.safe_to_join && !self.health.is_role_confirmed {
            return Err("it is not safe to vote in this moment");
        }
        if request.current_epoch < self.current_epoch {
            return Err("its epoch is older than ours");
        }
        if self.votes.unknown_until.is_some() {
            return Err("I don't know in which epochs I have voted");
        }
        if self.votes.epoch == self.current_epoch {
            return Err("already voted for this epoch");
        }
        if node.is_primary() {
            return Err("it is a primary node");
        }
        match node.replica_of {
            None => Err("I don't know its primary"),
            Some(primary) if self.is_me(primary) && self.is_recovering() => Ok(()),
            Some(primary) if !self.node(primary).is(NodeFlags::FAIL) && !forced => {
                Err("its primary is up")
            }
            Some(_) => Ok(()),
        }
    }
}
