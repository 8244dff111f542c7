//! Failover elections, in which a replica requests votes from the primaries.
//!
//! An election is scheduled when the primary is flagged FAIL or an operator requests a failover
//! ([`super::manual`]). It uses a new epoch, in which each primary has one vote. Vote requests are
//! repeated until the election is won or times out, because a primary that had not yet learned of
//! the failure can still vote later.
//!
//! The winner first promotes the server and claims the slots afterwards.

use std::collections::BTreeSet;

use rand::Rng;

use super::slots::UNANNOUNCED_EPOCHS_MAX;
use super::{Authority, Cluster, FailoverBlocker, Output};
use crate::NodeId;
use crate::message::{Body, Header, MessageFlags, NodeFlags};
use crate::node::NodeKey;
use crate::role::{Role, Upstream};
use crate::settings::Millis;

/// The base delay of an election, during which the replicas exchange their offsets. A random delay
/// of up to the same length is added.
const DELAY: Millis = 500;
/// Additional delay for each replica that is ahead of this one.
const DELAY_PER_RANK: Millis = 1000;
/// Lower bound of the election timeout.
const TIMEOUT_MIN: Millis = 2000;
/// Interval between vote requests to primaries that have not voted.
const VOTE_REQUEST_INTERVAL: Millis = 200;

/// The replication state of the server, as reported to the state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplState {
    /// The replication offset that the server has written, or has acknowledged as received.
    pub offset: u64,
    /// The offset at which the current replication history began, if it continues an earlier one.
    /// After a restart this is the offset of the loaded data, without deletions logged since.
    pub branch_offset: Option<u64>,
    /// The offset of the last change to the data.
    pub last_change: u64,
    /// The server is not replicating from another node.
    pub is_primary: bool,
    /// The term of the server's [`Role`].
    pub term: Option<u64>,
    /// Time since the last contact with the primary, or `None` if no sync with it has completed.
    pub data_age: Option<Millis>,
    /// The replication stream from the primary is being received.
    pub is_streaming: bool,
    /// The server is loading its data at startup, so the offset is unknown.
    pub is_loading: bool,
    /// False if the data set is known to be incomplete. Such a replica is never elected.
    pub is_promotable: bool,
    /// The data loaded at startup includes the latest writes, from the AOF or a complete journal.
    pub has_aof: bool,
    /// The search indexes of the loaded data are being built. A coordinated failover waits for that.
    pub is_indexing: bool,
    /// An atomic slot migration to this node is running.
    pub is_importing: bool,
    pub is_stopping: bool,
    /// The offset at which the files that are loaded at startup end, once it is known.
    pub stored_offset: Option<u64>,
}

/// The number of candidates that go before this one, which determines the election delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ElectionRank {
    /// Number of replicas of the same primary that are ahead of this one.
    replica_rank: usize,
    /// Number of other failed primaries whose replicas request votes first. Simultaneous elections
    /// could split the votes.
    primary_rank: usize,
}

impl ElectionRank {
    const FIRST: Self = Self { replica_rank: 0, primary_rank: 0 };

    fn delay(self) -> Millis {
        self.replica_rank as Millis * DELAY_PER_RANK + self.primary_rank as Millis * DELAY
    }
}

#[derive(Debug)]
pub(super) struct Election {
    /// When the election may start, or when it started once `epoch` is set.
    starts_at: Millis,
    rank: ElectionRank,
    /// Set once votes have been requested.
    epoch: Option<u64>,
    requested_at: Millis,
    /// How long to wait for votes before retrying in a new epoch, if they may be split.
    split_vote_timeout: Millis,
    votes: BTreeSet<NodeKey>,
}

/// The reason why this replica cannot fail over yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CantFailoverReason {
    Blocked(FailoverBlocker),
    UnheardStandby,
    Delay,
    Votes,
    Expired,
}

impl CantFailoverReason {
    fn text(self) -> &'static str {
        match self {
            Self::Blocked(blocker) => blocker.text(),
            Self::UnheardStandby => {
                "An unreachable standby replica may have taken over this shard. Restore the link, \
                 or remove that node."
            }
            Self::Delay => "Waiting the delay before I can start a new failover.",
            Self::Votes => "Waiting for votes, but majority still not reached.",
            Self::Expired => "Failover attempt expired.",
        }
    }
}

impl Cluster {
    /// Records the current replication state of the server.
    pub fn set_repl_state(&mut self, repl: ReplState) {
        if repl.is_streaming {
            // This node is in sync with its primary, so it has no additional data.
            self.primary.has_lost_data = false;
        }
        self.data.has_shard_data |= self.is_ok() && self.myself().is_voting();
        self.repl = repl;
        self.record_loaded_offset();
    }

    /// Returns the role that the server should have, or `None` to keep the current one because the
    /// primary's address is unknown. `term` is the one that it would have as a primary.
    pub fn role(&self, term: Option<u64>) -> Option<Role> {
        if self.is_standby(term) && self.myself().replica_of.is_none() {
            return Some(Role::Standby);
        }
        let primary = self.myself().replica_of.filter(|_| self.failover.promotion_epoch.is_none());
        let Some(primary) = primary else {
            let is_primary = self.myself().is_primary() || self.failover.promotion_epoch.is_some();
            return is_primary.then_some(Role::Primary(term));
        };
        let &super::Node { id: primary, ref address, .. } = self.node(primary);
        let port = address.data_port(self.settings.tls_replication);
        let is_known = !address.ip.is_empty() && port != 0;
        let replica = is_known
            .then(|| Role::Replica(Upstream { id: Some(primary), host: address.ip.clone(), port }));
        replica.or(self.is_standby(term).then_some(Role::Standby))
    }

    /// Records that the server has discarded its data for a full sync.
    pub fn on_data_discarded(&mut self) {
        (self.data.former_primary_contact, self.data.handover_offset) = (None, None);
        (self.data.has_shard_data, self.primary.has_lost_data) = (false, false);
    }

    /// Returns `true` if this replica has won an election, and the server has yet to be promoted.
    pub fn is_elected(&self) -> bool {
        self.failover.promotion_epoch.is_some()
    }

    /// Returns the offset up to which the writes of this former primary are known to have outlived
    /// its demotion.
    pub fn surviving_offset(&self) -> u64 {
        self.data.surviving_offset
    }

    /// Abandons a won election because the server cannot be promoted.
    pub fn cancel_promotion(&mut self) {
        if self.failover.promotion_epoch.take().is_some() {
            tracing::warn!("Failover aborted: the data set of this replica is incomplete.");
        }
    }

    /// Records that the server has become a primary. If this completes a failover, claims the
    /// slots.
    pub fn on_promoted(&mut self, now: Millis) {
        self.now = now;
        self.repl.is_primary = true;
        if let Some(epoch) = self.failover.promotion_epoch.take() {
            self.replace_primary(epoch);
        }
    }

    /// Advances the election, if one is needed.
    pub(super) fn run_election(&mut self) {
        let Some(primary) = self.primary_to_replace() else {
            self.failover.election = None;
            self.failover.cant_failover_reason = None;
            return;
        };
        if self.failover.promotion_epoch.is_some() {
            return;
        }
        let (now, timeout) = (self.now, self.election_timeout());
        let is_manual = self.is_manual_failover_ready();
        let has_restarted = self.replaces_restarted_primary();
        let blocker = match is_manual {
            true => (!self.repl.is_promotable).then_some(FailoverBlocker::Incomplete),
            false => self.failover_blocker(self.myself),
        };
        let unheard = self.unheard_standbys().next().map(|_| CantFailoverReason::UnheardStandby);
        if let Some(reason) = blocker.map(CantFailoverReason::Blocked).or(unheard) {
            self.failover.election = None;
            self.log_cant_failover(reason);
            return;
        }
        let should_retry = |election: &Election| now > election.starts_at + 2 * timeout;
        if self.failover.election.as_ref().is_none_or(should_retry) {
            self.schedule_election(primary, is_manual);
        }
        let (election_rank, is_best_ranked) = (self.election_rank(), self.is_best_ranked(primary));
        let Some(election) = &mut self.failover.election else { return };
        let Some(epoch) = election.epoch else {
            let previous = std::mem::replace(&mut election.rank, election_rank);
            if election_rank != previous && !is_manual {
                election.starts_at = election.starts_at - previous.delay() + election_rank.delay();
                if election_rank.replica_rank != previous.replica_rank {
                    tracing::info!("Replica rank updated to #{}.", election_rank.replica_rank);
                }
                if election_rank.primary_rank != previous.primary_rank {
                    tracing::info!(
                        "Failed primary rank updated to #{}.",
                        election_rank.primary_rank
                    );
                }
            }
            if is_manual || now >= election.starts_at {
                self.start_election();
            } else if is_best_ranked {
                tracing::info!(
                    "Myself become the best ranked replica, initiate the election immediately."
                );
                self.start_election();
            } else {
                self.log_cant_failover(CantFailoverReason::Delay);
            }
            return;
        };
        let (is_expired, requested_at) =
            (now > election.starts_at + timeout, election.requested_at);
        let split_vote_timeout = election.split_vote_timeout;
        let is_slow = now > election.starts_at + split_vote_timeout;
        if election.votes.len() >= self.quorum() {
            tracing::info!("Failover election won: I'm the new primary.");
            if !is_manual && self.is_listed(self.myself) == Some(false) {
                self.stats.stale_promotions += 1;
                tracing::warn!(
                    "This replica was not in sync, and no better copy was available. Acknowledged \
                     writes after offset {} may be lost.",
                    self.data_offset()
                );
            }
            self.promote(epoch);
        } else if self.is_epoch_taken(epoch) {
            tracing::info!(
                "Another node has won epoch {epoch}. Retrying the election in a new epoch."
            );
            self.failover.election = None;
        } else if is_slow && self.votes_may_be_split() {
            tracing::info!(
                "The votes of epoch {epoch} may be split. Retrying the election in a new epoch."
            );
            self.schedule_election(primary, is_manual);
            if let Some(election) = &mut self.failover.election {
                // Back off, because the voters may just be slow. Cap the delay after a primary
                // restart, when they may return at any moment.
                let max_timeout = if has_restarted { TIMEOUT_MIN } else { Millis::MAX };
                election.split_vote_timeout = (2 * split_vote_timeout).min(max_timeout);
            }
        } else if is_expired {
            self.log_cant_failover(CantFailoverReason::Expired);
        } else {
            if now.saturating_sub(requested_at) >= VOTE_REQUEST_INTERVAL {
                self.request_votes();
            }
            self.log_cant_failover(CantFailoverReason::Votes);
        }
    }

    /// Returns `true` if a primary has this config epoch or a newer one, so that the election can
    /// no longer be won in it.
    fn is_epoch_taken(&self, epoch: u64) -> bool {
        self.nodes.values().any(|node| node.is_primary() && node.config_epoch >= epoch)
    }

    /// Returns the number of voting primaries that form a majority.
    pub(super) fn quorum(&self) -> usize {
        self.nodes.values().filter(|node| node.is_voting()).count() / 2 + 1
    }

    pub(super) fn election_timeout(&self) -> Millis {
        (self.settings.node_timeout * 2).max(TIMEOUT_MIN)
    }

    /// Returns the primary that this node should replace, if any.
    fn primary_to_replace(&self) -> Option<NodeKey> {
        let primary = self.myself().replica_of.filter(|_| self.authority == Authority::Gossip)?;
        let has_failed =
            self.node(primary).has_flag(NodeFlags::FAIL) || self.replaces_restarted_primary();
        let is_due = has_failed && self.now >= self.failover.held_until;
        (is_due || self.is_manual_failover_ready()).then_some(primary)
    }

    /// Returns `true` if the primary must be replaced although it answers.
    pub(super) fn replaces_restarted_primary(&self) -> bool {
        let has_siblings = |primary| self.siblings(primary).next().is_some();
        let delay = if self.myself().replica_of.is_some_and(has_siblings) { DELAY } else { 0 };
        self.primary.has_lost_data || self.is_primary_load_overdue(delay)
    }

    /// Returns `true` if this replica has been disconnected for too long to fail over. The node
    /// timeout that it takes to detect the failure does not count towards the age.
    pub(super) fn is_data_too_old(&self) -> bool {
        let (timeout, factor) = (self.settings.node_timeout, self.settings.replica_validity_factor);
        let Some(last_contact) = self.last_data_contact() else {
            return factor != 0 || self.settings.replica_needs_data;
        };
        let age = self.now.saturating_sub(last_contact);
        factor != 0
            && age.saturating_sub(timeout) > self.settings.ping_replica_period + timeout * factor
    }

    /// Returns when this node was last up to date with its shard, or `None` if it never was.
    pub(super) fn last_data_contact(&self) -> Option<Millis> {
        let last_contact = self.repl.data_age.map(|age| self.now.saturating_sub(age));
        last_contact.or(self.data.former_primary_contact)
    }

    /// Returns the replication offset that this node advertises.
    ///
    /// A replica reports 0 until it has synchronized with its shard. An offset from another shard
    /// is meaningless and could get it elected with the wrong data.
    pub(super) fn data_offset(&self) -> u64 {
        match self.last_data_contact() {
            _ if self.myself().is_primary() => {
                self.recovered_offset().or(self.loading_offset()).unwrap_or(self.repl.offset)
            }
            None => 0,
            // Other replicas must not wait for one that cannot be elected. A restarted primary
            // must: this replica may have the only copy of the data.
            Some(_) if !self.repl.is_promotable && !self.primary.is_recovering => 0,
            Some(_) if self.repl.is_streaming => self.repl.offset,
            // Trailing PINGs are not data: a primary that restarts from a snapshot lacks them too.
            Some(_) => self.repl.last_change,
        }
    }

    /// Iterates over the other replicas of `primary` that are able to fail over.
    fn siblings(&self, primary: NodeKey) -> impl Iterator<Item = NodeKey> {
        let replicas = self.node(primary).replicas.iter().copied();
        replicas.filter(|key| !self.is_myself(*key) && self.failover_blocker(*key).is_none())
    }

    fn replica_rank(&self) -> usize {
        let Some(primary) = self.myself().replica_of else { return 0 };
        let merit = |key: NodeKey| {
            (self.is_listed(key), self.repl_offset_of(key), std::cmp::Reverse(self.node(key).id))
        };
        self.siblings(primary).filter(|key| merit(*key) > merit(self.myself)).count()
    }

    fn election_rank(&self) -> ElectionRank {
        ElectionRank { replica_rank: self.replica_rank(), primary_rank: self.failed_primary_rank() }
    }

    /// Returns `true` if this replica can start the election immediately: it ranks first, and all
    /// its siblings have seen the failure and so have reported their final offsets.
    fn is_best_ranked(&self, primary: NodeKey) -> bool {
        self.election_rank() == ElectionRank::FIRST
            && self.siblings(primary).all(|key| self.node(key).has_flag(NodeFlags::MY_PRIMARY_FAIL))
    }

    /// Returns the number of shards that await a failover and have a smaller shard ID than ours.
    fn failed_primary_rank(&self) -> usize {
        let mine = self.myself().shard;
        self.shards_awaiting_failover().filter(|shard| *shard < mine).count()
    }

    /// Returns `true` if a majority is reachable but replicas of several shards may have requested
    /// votes in the same epoch, so that none of them wins it.
    fn votes_may_be_split(&self) -> bool {
        let unreachable = NodeFlags::FAIL.union(NodeFlags::PFAIL);
        // A primary that restarted keeps its FAIL flag for a while, but it votes.
        let is_responsive = |node: &super::Node| {
            self.now.saturating_sub(node.data_received) < self.settings.node_timeout
        };
        let is_up = |node: &super::Node| {
            !node.has_flag(unreachable) || self.replaces_restarted_primary() && is_responsive(node)
        };
        let voters = self.nodes.values().filter(|node| node.is_voting() && is_up(node));
        let mine = self.myself().shard;
        // Manual failovers and restarts also affect several shards at once.
        let has_rivals = || {
            self.is_manual_failover_ready()
                || self.replaces_restarted_primary()
                || self.shards_awaiting_failover().any(|shard| shard != mine)
        };
        voters.count() >= self.quorum() && has_rivals()
    }

    /// Iterates over the shards whose primary has failed and can be replaced.
    fn shards_awaiting_failover(&self) -> impl Iterator<Item = NodeId> {
        let (timeout, factor) = (self.settings.node_timeout, self.settings.replica_validity_factor);
        let awaits_failover = move |node: &&super::Node| {
            let age = self.now.saturating_sub(node.fail_time);
            node.has_flag(NodeFlags::FAIL)
                && node.is_voting()
                && !node.replicas.is_empty()
                && (factor == 0 || age <= timeout * factor)
        };
        self.nodes.values().filter(awaits_failover).map(|node| node.shard)
    }

    fn schedule_election(&mut self, primary: NodeKey, is_manual: bool) {
        let election_rank = if is_manual { ElectionRank::FIRST } else { self.election_rank() };
        let is_best_ranked = !is_manual && self.is_best_ranked(primary);
        if is_best_ranked {
            tracing::info!(
                "This is the best ranked replica and can initiate the election immediately."
            );
        }
        let delay = match is_manual || is_best_ranked {
            true => 0,
            false => DELAY + self.rng.random_range(0..DELAY) + election_rank.delay(),
        };
        let ElectionRank { replica_rank: rank, primary_rank } = election_rank;
        tracing::info!(
            "Start of election delayed for {delay} milliseconds (rank #{rank}, primary rank \
             #{primary_rank}, offset {}).",
            self.data_offset()
        );
        let starts_at = self.now + delay;
        let (split_vote_timeout, votes) = (DELAY, BTreeSet::new());
        self.failover.election = Some(Election {
            starts_at,
            rank: election_rank,
            epoch: None,
            requested_at: 0,
            split_vote_timeout,
            votes,
        });
        self.deferred.broadcast_pong = true;
    }

    fn start_election(&mut self) {
        // In a manual failover, the primary takes part or the operator accepts a loss.
        if !self.is_manual_failover_ready() && self.is_listed(self.myself).is_some() {
            self.current_epoch += UNANNOUNCED_EPOCHS_MAX;
        }
        self.current_epoch += 1;
        let (now, epoch) = (self.now, self.current_epoch);
        if let Some(election) = &mut self.failover.election {
            election.epoch = Some(epoch);
            election.starts_at = now;
        }
        tracing::info!("Starting a failover election for epoch {epoch}.");
        self.request_save(true);
        self.request_state_update();
        self.request_votes();
    }

    /// Requests a vote from each voting primary that has not granted one yet.
    fn request_votes(&mut self) {
        let now = self.now;
        let Some(election) = &mut self.failover.election else { return };
        election.requested_at = now;
        let votes = &election.votes;
        let links: Vec<_> = (self.nodes.iter())
            .filter(|(key, node)| node.is_voting() && !votes.contains(key))
            .filter_map(|(_, node)| node.link)
            .collect();
        let mut message = self.build_message(Body::FailoverAuthRequest);
        if let Some(header) = &mut message.header
            && (self.is_manual_failover_ready() || self.replaces_restarted_primary())
        {
            header.message_flags.insert(MessageFlags::FORCE_ACK);
            header.message_flags.set(MessageFlags::MANUAL, self.is_manual_failover_ready());
        }
        for link in links {
            self.send(link, &message);
        }
    }

    /// Handles a FAILOVER_AUTH_ACK.
    pub(super) fn handle_vote(&mut self, voter: NodeKey, header: &Header) {
        let is_voting = self.node(voter).is_voting();
        let Some(election) = &mut self.failover.election else { return };
        if is_voting && election.epoch.is_some_and(|epoch| header.current_epoch >= epoch) {
            election.votes.insert(voter);
        }
    }

    /// Starts to replace the primary, using the unique config epoch `epoch`. The server is promoted
    /// before the slots are claimed.
    pub(super) fn promote(&mut self, epoch: u64) {
        self.failover.election = None;
        self.failover.promotion_epoch = Some(epoch);
        if self.repl.is_primary {
            self.on_promoted(self.now);
        } else {
            self.outputs.push(Output::RoleChanged);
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
        self.claim_pending_handoffs();
        (self.primary.has_lost_data, self.data.handover_offset) = (false, None);
        self.end_manual_failover();
        // The server is promoted, so it has loaded its data even if the last report was older.
        self.repl.is_loading = false;
        self.update_term();
        self.request_save(true);
        self.request_state_update();
        self.deferred.broadcast_pong = true;
    }

    /// Logs why this replica cannot fail over, unless the reason is unchanged.
    fn log_cant_failover(&mut self, reason: CantFailoverReason) {
        if self.failover.cant_failover_reason.replace(reason) != Some(reason) {
            tracing::info!("Currently unable to failover: {}", reason.text());
        }
    }
}
