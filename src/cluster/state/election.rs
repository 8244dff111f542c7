//! How a replica takes over from its primary: by the votes of the other primaries.
//!
//! An election is planned once the primary is held for failed, or an operator wants this node to lead
//! ([`super::manual`]). It is held in an epoch of its own, in which each primary has one vote. Votes are
//! asked for again until they have come or the time is up: who was asked too early, before it had heard
//! of the failure, has not voted yet. The winner has the engine lead first, and claims the slots when it does.

use std::collections::BTreeSet;

use rand::Rng;

use super::{Cluster, Output};
use crate::cluster::NodeId;
use crate::cluster::message::{Body, Header, MessageFlags, NodeFlags};
use crate::cluster::node::NodeKey;
use crate::cluster::settings::Millis;

/// Until the other replicas have said how far they are, the one that is ahead waits for this long, and for
/// as long again at most, by chance.
const DELAY: Millis = 500;
/// Each replica that is ahead of this one is given so much time to win.
const DELAY_PER_RANK: Millis = 1000;
/// Votes are waited for at least this long.
const TIMEOUT_MIN: Millis = 2000;
/// Who has not voted is asked again after this.
const ASK_AGAIN: Millis = 200;

/// The part that the engine has in replication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Engine {
    /// What it has written or applied of the replication stream.
    pub offset: u64,
    /// The offset at which the current replication history began, if it continues an earlier one.
    /// After a restart this is the offset of the loaded data, without deletions logged since.
    pub branch_offset: Option<u64>,
    /// Up to where there are changes in that.
    pub last_change: u64,
    /// It follows nobody.
    pub leads: bool,
    /// How long it has not heard its primary; `None` if it never had all of that one's data.
    pub data_age: Option<Millis>,
    /// The primary's changes arrive.
    pub is_fed: bool,
    /// The data that the node starts with are still read, and their offset is not known.
    pub is_loading: bool,
    /// False if the data set is known to be incomplete. Such a replica is never elected.
    pub is_promotable: bool,
    /// The AOF is enabled, so the data loaded at startup includes the latest writes.
    pub has_aof: bool,
}

/// The part in replication that a node has in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    Lead,
    Follow { ip: String, port: u16 },
}

/// Who goes before this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Place {
    /// How many replicas of the same primary are ahead of this one.
    rank: usize,
    /// How many other primaries have failed whose replicas ask for votes first: two that ask at the same time may both
    /// get too few.
    primary_rank: usize,
}

impl Place {
    const FIRST: Self = Self { rank: 0, primary_rank: 0 };

    fn delay(self) -> Millis {
        self.rank as Millis * DELAY_PER_RANK + self.primary_rank as Millis * DELAY
    }
}

#[derive(Debug)]
pub(super) struct Election {
    /// When votes may be asked for, and then when they were.
    begins: Millis,
    place: Place,
    /// Set once votes were asked for.
    epoch: Option<u64>,
    asked: Millis,
    /// How long votes are waited for if others may have them.
    patience: Millis,
    votes: BTreeSet<NodeKey>,
}

/// Why this node does not take over yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Waiting {
    Incomplete,
    DataAge,
    Delay,
    Votes,
    Expired,
}

impl Waiting {
    fn text(self) -> &'static str {
        match self {
            Self::Incomplete => {
                "The data set is incomplete: see replica_promotion_blocker in INFO."
            }
            Self::DataAge => {
                "Disconnected from primary for longer than allowed. Please check the \
                 'cluster-replica-validity-factor' configuration option."
            }
            Self::Delay => "Waiting the delay before I can start a new failover.",
            Self::Votes => "Waiting for votes, but majority still not reached.",
            Self::Expired => "Failover attempt expired.",
        }
    }
}

impl Cluster {
    /// Takes what the engine says of itself.
    pub fn set_engine(&mut self, engine: Engine) {
        if engine.is_fed {
            // This node has what its primary has, and nothing more.
            self.primary_lost_data = false;
        }
        self.has_shard_data |= self.is_ok() && self.myself().is_voting();
        self.engine = engine;
        self.note_loaded_offset();
    }

    /// The part that the engine is to have; `None`: as it is, since the primary's address is not known.
    pub fn role(&self) -> Option<Role> {
        let primary = self.myself().replica_of.filter(|_| self.promotion.is_none());
        let Some(primary) = primary else {
            let leads = self.myself().is_primary() || self.promotion.is_some();
            return leads.then_some(Role::Lead);
        };
        let address = &self.node(primary).address;
        let port = address.data_port(self.settings.tls_replication);
        let is_known = !address.ip.is_empty() && port != 0;
        is_known.then(|| Role::Follow { ip: address.ip.clone(), port })
    }

    /// The engine has dropped what it had, to take everything from its primary.
    pub fn forget_data(&mut self) {
        (self.former_heard, self.handed_over) = (None, None);
        (self.has_shard_data, self.primary_lost_data) = (false, false);
    }

    /// Gives up a won election because the engine cannot be promoted.
    pub fn cancel_promotion(&mut self) {
        if self.promotion.take().is_some() {
            tracing::warn!("Failover aborted: the data set of this replica is incomplete.");
        }
    }

    /// The engine follows nobody any more. If that was ordered to take over, this node claims its slots now.
    pub fn engine_leads(&mut self, now: Millis) {
        self.now = now;
        self.engine.leads = true;
        if let Some(epoch) = self.promotion.take() {
            self.replace_primary(epoch);
        }
    }

    /// Goes on with an election, if there is a reason for one.
    pub(super) fn run_election(&mut self) {
        let Some(primary) = self.primary_to_replace() else {
            self.election = None;
            self.waits_for = None;
            return;
        };
        if self.promotion.is_some() {
            return;
        }
        if !self.engine.is_promotable {
            self.election = None;
            self.wait_for(Waiting::Incomplete);
            return;
        }
        let (now, timeout) = (self.now, self.election_timeout());
        let is_ordered = self.may_replace_by_order();
        if !is_ordered && !self.primary_lost_data && self.is_data_too_old() {
            self.wait_for(Waiting::DataAge);
            return;
        }
        let is_over = |election: &Election| now > election.begins + 2 * timeout;
        if self.election.as_ref().is_none_or(is_over) {
            self.plan_election(primary, is_ordered);
        }
        let (place, is_best) = (self.place(), self.is_best(primary));
        let Some(election) = &mut self.election else { return };
        let Some(epoch) = election.epoch else {
            let before = std::mem::replace(&mut election.place, place);
            if place != before && !is_ordered {
                election.begins = election.begins - before.delay() + place.delay();
                if place.rank != before.rank {
                    tracing::info!("Replica rank updated to #{}.", place.rank);
                }
                if place.primary_rank != before.primary_rank {
                    tracing::info!("Failed primary rank updated to #{}.", place.primary_rank);
                }
            }
            if is_ordered || now >= election.begins {
                self.call_election();
            } else if is_best {
                tracing::info!(
                    "Myself become the best ranked replica, initiate the election immediately."
                );
                self.call_election();
            } else {
                self.wait_for(Waiting::Delay);
            }
            return;
        };
        let (is_late, asked) = (now > election.begins + timeout, election.asked);
        let patience = election.patience;
        let is_slow = now > election.begins + patience;
        if election.votes.len() >= self.quorum() {
            tracing::info!("Failover election won: I'm the new primary.");
            self.promote(epoch);
        } else if self.is_taken(epoch) {
            tracing::info!("Another node has won epoch {epoch}. I ask for votes in a newer one.");
            self.election = None;
        } else if is_slow && self.may_be_split() {
            tracing::info!(
                "Others may have votes of epoch {epoch}. I ask for them in a newer one."
            );
            self.plan_election(primary, is_ordered);
            if let Some(election) = &mut self.election {
                // The voters may just be slow. After a restart they may return at any moment.
                let most = if self.primary_lost_data { TIMEOUT_MIN } else { Millis::MAX };
                election.patience = (2 * patience).min(most);
            }
        } else if is_late {
            self.wait_for(Waiting::Expired);
        } else {
            if now.saturating_sub(asked) >= ASK_AGAIN {
                self.ask_for_votes();
            }
            self.wait_for(Waiting::Votes);
        }
    }

    /// Whether somebody else leads with this epoch or a newer one. Who voted for him has no vote left in it.
    fn is_taken(&self, epoch: u64) -> bool {
        self.nodes.values().any(|node| node.is_primary() && node.config_epoch >= epoch)
    }

    /// How many voting primaries are a majority.
    pub(super) fn quorum(&self) -> usize {
        self.nodes.values().filter(|node| node.is_voting()).count() / 2 + 1
    }

    pub(super) fn election_timeout(&self) -> Millis {
        (self.settings.node_timeout * 2).max(TIMEOUT_MIN)
    }

    /// The primary that this node is to replace, if it is to.
    fn primary_to_replace(&self) -> Option<NodeKey> {
        let primary = self.myself().replica_of?;
        let has_failed = (self.node(primary).is(NodeFlags::FAIL) || self.primary_lost_data)
            && !self.settings.replica_no_failover;
        (has_failed || self.may_replace_by_order()).then_some(primary)
    }

    /// Whether too much may have been written since this node heard its primary. That this one was silent for
    /// a node timeout is the reason for all this, and no fault of the data.
    pub(super) fn is_data_too_old(&self) -> bool {
        let (timeout, factor) = (self.settings.node_timeout, self.settings.replica_validity_factor);
        let Some(heard) = self.data_heard() else { return factor != 0 };
        let age = self.now.saturating_sub(heard);
        factor != 0
            && age.saturating_sub(timeout) > self.settings.ping_replica_period + timeout * factor
    }

    /// Up to when this node has heard what is written in its shard; `None`: it has never had all of it.
    pub(super) fn data_heard(&self) -> Option<Millis> {
        let heard = self.engine.data_age.map(|age| self.now.saturating_sub(age));
        heard.or(self.former_heard)
    }

    /// How far this node has come in the log of its shard: 0 until it has had the data. What it has from another shard says
    /// nothing, and would have it replace its primary with them.
    pub(super) fn data_offset(&self) -> u64 {
        match self.data_heard() {
            _ if self.myself().is_primary() => {
                self.recovered_offset().unwrap_or(self.engine.offset)
            }
            None => 0,
            // Other replicas must not wait for one that cannot be elected. A restarted primary must:
            // this replica may have the only copy of the data.
            Some(_) if !self.engine.is_promotable && !self.is_primary_recovering => 0,
            Some(_) if self.engine.is_fed => self.engine.offset,
            // Trailing PINGs are not data: a primary that restarts from a snapshot lacks them too.
            Some(_) => self.engine.last_change,
        }
    }

    /// The other replicas of a primary that may replace it.
    fn siblings(&self, primary: NodeKey) -> impl Iterator<Item = &super::Node> {
        let (me, failing) = (self.myself, NodeFlags::FAIL.or(NodeFlags::PFAIL));
        let others = self.node(primary).replicas.iter().filter(move |key| **key != me);
        others
            .map(|key| self.node(*key))
            .filter(move |node| !node.is(NodeFlags::NOFAILOVER.or(failing)))
    }

    fn rank(&self) -> usize {
        let Some(primary) = self.myself().replica_of else { return 0 };
        let mine = (self.data_offset(), std::cmp::Reverse(self.myself().id));
        let is_ahead = |node: &&super::Node| (node.repl_offset, std::cmp::Reverse(node.id)) > mine;
        self.siblings(primary).filter(is_ahead).count()
    }

    fn place(&self) -> Place {
        Place { rank: self.rank(), primary_rank: self.failed_primary_rank() }
    }

    /// Whether nobody goes before this node: those who are to follow have all said how far they are, and none is ahead.
    fn is_best(&self, primary: NodeKey) -> bool {
        self.place() == Place::FIRST
            && self.siblings(primary).all(|node| node.is(NodeFlags::MY_PRIMARY_FAIL))
    }

    /// Of the primaries that have failed and can be replaced, those come first whose shard has the smaller id.
    fn failed_primary_rank(&self) -> usize {
        let mine = self.myself().shard;
        self.awaited_shards().filter(|shard| *shard < mine).count()
    }

    /// Whether replicas of several primaries may have asked at the same time, before they knew of each other, so that neither
    /// gets a majority in this epoch though there is one.
    fn may_be_split(&self) -> bool {
        let unreachable = NodeFlags::FAIL.or(NodeFlags::PFAIL);
        // A primary that restarted keeps its FAIL flag for a while, but it votes.
        let is_heard = |node: &super::Node| {
            self.now.saturating_sub(node.data_received) < self.settings.node_timeout
        };
        let is_up =
            |node: &super::Node| !node.is(unreachable) || self.primary_lost_data && is_heard(node);
        let voters = self.nodes.values().filter(|node| node.is_voting() && is_up(node));
        let mine = self.myself().shard;
        // Manual failovers and restarts also affect several shards at once.
        let has_rivals = || {
            self.may_replace_by_order()
                || self.primary_lost_data
                || self.awaited_shards().any(|shard| shard != mine)
        };
        voters.count() >= self.quorum() && has_rivals()
    }

    /// The shards whose primary has failed and can be replaced.
    fn awaited_shards(&self) -> impl Iterator<Item = NodeId> {
        let (timeout, factor) = (self.settings.node_timeout, self.settings.replica_validity_factor);
        let is_awaited = move |node: &&super::Node| {
            let age = self.now.saturating_sub(node.fail_time);
            node.is(NodeFlags::FAIL)
                && node.is_voting()
                && !node.replicas.is_empty()
                && (factor == 0 || age <= timeout * factor)
        };
        self.nodes.values().filter(is_awaited).map(|node| node.shard)
    }

    fn plan_election(&mut self, primary: NodeKey, is_ordered: bool) {
        let place = if is_ordered { Place::FIRST } else { self.place() };
        let is_best = !is_ordered && self.is_best(primary);
        if is_best {
            tracing::info!(
                "This is the best ranked replica and can initiate the election immediately."
            );
        }
        let delay = match is_ordered || is_best {
            true => 0,
            false => DELAY + self.rng.random_range(0..DELAY) + place.delay(),
        };
        let Place { rank, primary_rank } = place;
        tracing::info!(
            "Start of election delayed for {delay} milliseconds (rank #{rank}, primary rank \
             #{primary_rank}, offset {}).",
            self.data_offset()
        );
        let begins = self.now + delay;
        let (patience, votes) = (DELAY, BTreeSet::new());
        self.election = Some(Election { begins, place, epoch: None, asked: 0, patience, votes });
        self.todo.broadcast_pong = true;
    }

    fn call_election(&mut self) {
        self.current_epoch += 1;
        let (now, epoch) = (self.now, self.current_epoch);
        if let Some(election) = &mut self.election {
            election.epoch = Some(epoch);
            election.begins = now;
        }
        tracing::info!("Starting a failover election for epoch {epoch}.");
        self.save(true);
        self.update_state_soon();
        self.ask_for_votes();
    }

    /// Asks those primaries for their vote who have not given it.
    fn ask_for_votes(&mut self) {
        let now = self.now;
        let Some(election) = &mut self.election else { return };
        election.asked = now;
        let votes = &election.votes;
        let links: Vec<_> = (self.nodes.iter())
            .filter(|(key, node)| node.is_voting() && !votes.contains(key))
            .filter_map(|(_, node)| node.link)
            .collect();
        let mut message = self.message(Body::FailoverAuthRequest);
        if let Some(header) = &mut message.header
            && (self.may_replace_by_order() || self.primary_lost_data)
        {
            header.message_flags = header.message_flags.or(MessageFlags::FORCE_ACK);
        }
        for link in links {
            self.send(link, &message);
        }
    }

    /// A node votes for this one.
    pub(super) fn received_vote(&mut self, voter: NodeKey, header: &Header) {
        let is_voting = self.node(voter).is_voting();
        let Some(election) = &mut self.election else { return };
        if is_voting && election.epoch.is_some_and(|epoch| header.current_epoch >= epoch) {
            election.votes.insert(voter);
        }
    }

    /// This node is to replace its primary, with a config epoch that nobody else has. Its engine comes first.
    pub(super) fn promote(&mut self, epoch: u64) {
        self.election = None;
        self.promotion = Some(epoch);
        if self.engine.leads {
            self.engine_leads(self.now);
        } else {
            self.outputs.push(Output::Role);
        }
    }

    fn replace_primary(&mut self, epoch: u64) {
        let me = self.myself;
        let Some(primary) = self.node(me).replica_of else { return };
        self.set_primary_role(me);
        let node = self.node_mut(me);
        node.config_epoch = node.config_epoch.max(epoch);
        tracing::info!("configEpoch set to {epoch} after successful failover");
        self.inherit_slots(primary);
        self.keep_promises();
        (self.primary_lost_data, self.handed_over) = (false, None);
        self.end_manual_failover();
        self.save(true);
        self.update_state_soon();
        self.todo.broadcast_pong = true;
    }

    /// Logs why this node does not take over yet, each reason once.
    fn wait_for(&mut self, reason: Waiting) {
        if self.waits_for.replace(reason) != Some(reason) {
            tracing::info!("Currently unable to failover: {}", reason.text());
        }
    }
}
