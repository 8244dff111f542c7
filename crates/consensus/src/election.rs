//! Decides when a node proposes itself as the primary of its shard.
//!
//! Any node with all committed writes can be elected safely. The ranking by offset only avoids full
//! synchronizations, which a replica needs if its log is longer than that of the new primary.

use std::collections::{BTreeMap, BTreeSet};

use tsubame_cluster::{NodeId, TermStart};

use crate::health::{Fault, Health};
use crate::message::Status;
use crate::metadata::{Member, Shard, Update};

/// How long a candidate waits for the offsets of the other members.
const SURVEY_MS: u64 = 300;

/// How long it waits for each candidate with a better rank.
const RANK_DELAY_MS: u64 = 1000;

/// The last answer of each node, and the time at which its request was sent.
pub(crate) type Answers = BTreeMap<NodeId, (Status, u64)>;

/// The state of a node that does not act as the primary in the current term.
#[derive(Debug, Default)]
pub(crate) struct Election {
    term: u64,
    /// When this node began to observe the term.
    observed_ms: u64,
    /// This node itself considers the primary failed.
    is_suspecting: bool,
    /// When this node or another member began to want an election.
    started_ms: Option<u64>,
    /// When this node last had a replication link, or had no use for one.
    linked_ms: u64,
}

/// Checks the log of a node that has restarted against those of the other nodes. Its own files
/// cannot prove that they were not truncated or replaced by an older copy.
#[derive(Debug, Default)]
pub(crate) struct Confirmation {
    /// An offset that includes everything that had committed at the restart.
    goal: Option<u64>,
    started_ms: Option<u64>,
}

/// The inputs of an election.
pub(crate) struct Context<'a> {
    pub(crate) record: &'a Shard,
    pub(crate) copies_min: usize,
    pub(crate) own: &'a Status,
    pub(crate) answers: &'a Answers,
    pub(crate) health: &'a Health,
    /// Every node of a shard without persistence has restarted, so no data can be left.
    pub(crate) is_empty_cache: bool,
    /// Gossip has flagged the primary as failed.
    pub(crate) is_primary_flagged: bool,
    /// The host of the primary refuses connections, so its process has probably ended.
    pub(crate) is_primary_refusing: bool,
    /// The primary has asked this node to take over, and is about to exit.
    pub(crate) is_primary_leaving: bool,
    /// This node receives a snapshot or the replication stream.
    pub(crate) is_linked: bool,
    /// `CLUSTER FAILOVER` has asked this node to take over.
    pub(crate) is_manual: bool,
    pub(crate) now_ms: u64,
    pub(crate) timeout_ms: u64,
}

impl Election {
    /// Returns the term whose primary this node considers failed.
    pub(crate) fn suspected_term(&self) -> Option<u64> {
        self.is_suspecting.then_some(self.term)
    }

    /// Returns the time since which this node needs new answers from the other members.
    pub(crate) fn started_ms(&self) -> Option<u64> {
        self.started_ms
    }

    /// Returns the election to propose, if one is due.
    pub(crate) fn poll(&mut self, cx: &Context<'_>) -> Option<Update> {
        let &Context { record, own, now_ms, timeout_ms, .. } = cx;
        if self.term != record.term {
            let (term, observed_ms, linked_ms) = (record.term, now_ms, now_ms);
            *self = Self { term, observed_ms, linked_ms, ..Self::default() };
        }
        // Replicas could not connect to this node either if its own client port fails.
        if cx.is_linked || !cx.is_needed_by_primary() || own.fault == Some(Fault::ClientPort) {
            self.linked_ms = now_ms;
        }
        self.is_suspecting = self.has_primary_failed(cx);
        let is_requested = own.fault.is_none()
            && cx
                .members_since(now_ms.saturating_sub(timeout_ms / 2))
                .any(|peer| peer.fault.is_none() && peer.suspected_term == Some(record.term));
        if !self.is_suspecting && !is_requested && !cx.is_manual {
            self.started_ms = None;
            return None;
        }
        let started_ms = *self.started_ms.get_or_insert(now_ms);
        let waited_ms = now_ms - started_ms;
        let may_run = own.allows_failover
            || cx.is_manual
            || waited_ms >= RANK_DELAY_MS && cx.needs_interim_primary(started_ms);
        let me = own.member().filter(|_| own.is_electable && may_run)?;
        if own.is_unconfirmed() || !record.has_all_writes(&me) {
            // A shard without slots has no data to lose, and an asynchronous one may lose some.
            let is_best_remnant = (cx.copies_min == 0 || cx.is_empty_cache)
                && cx.is_data_lost()
                && cx.has_best_history(started_ms);
            let is_due = (record.slots.is_empty() || is_best_remnant) && waited_ms >= RANK_DELAY_MS;
            return own.candidate().filter(|_| is_due).map(Update::AcceptLoss);
        }
        if !record.members.contains(&me) && !self.improves_on_primary(cx) {
            return None;
        }
        let peers = || cx.members_since(started_ms).filter(|peer| peer.is_electable);
        let prefixes = peers().filter(|peer| peer.offset <= own.offset);
        let mut members: BTreeSet<Member> =
            prefixes.filter_map(Status::member).chain([me]).collect();
        let is_well = |member: &Member| {
            let is_leaving = cx.is_primary_leaving && *member == record.primary.member;
            !is_leaving && !cx.health.is_sicker(&member.node)
        };
        if members.iter().filter(|it| is_well(it)).count() >= record.copies_needed(cx.copies_min) {
            members.retain(is_well);
        }
        let is_better = |peer: &&Status| {
            peer.allows_failover
                && !peer.is_unconfirmed()
                && peer.claimed_term() != Some(record.term)
                && (peer.fault.is_none(), cx.rank(peer)) > (own.fault.is_none(), cx.rank(own))
        };
        let rank = if cx.is_manual { 0 } else { peers().filter(is_better).count() as u64 };
        let has_copies = members.len() >= record.copies_needed(cx.copies_min);
        let has_answered = |member: &Member| {
            let answer = cx.answers.get(&member.node);
            member.node == me.node
                || *member == record.primary.member && has_copies && self.is_primary_silent(cx)
                || answer.is_some_and(|(it, sent_ms)| {
                    *sent_ms >= started_ms && it.incarnation().is_some()
                })
        };
        let survey_ms = match () {
            () if record.members.iter().all(has_answered) => 0,
            () if has_copies || cx.is_manual => SURVEY_MS,
            // The shard could not serve anyway, and the other members may be starting.
            () => SURVEY_MS.max(timeout_ms / 2),
        };
        let primary = own.candidate().filter(|_| waited_ms >= survey_ms + rank * RANK_DELAY_MS)?;
        Some(Update::Elect { primary, members })
    }

    fn has_primary_failed(&self, cx: &Context<'_>) -> bool {
        let has_resigned =
            cx.answer_of(&cx.record.primary.member.node).is_some_and(|(primary, _)| {
                primary.revision >= self.term && primary.claimed_term() != Some(self.term)
            });
        let is_cut_off = cx.now_ms.saturating_sub(self.linked_ms) > 2 * cx.timeout_ms;
        let is_flagged = cx.is_primary_flagged && cx.now_ms - self.observed_ms > cx.timeout_ms;
        let is_sick = cx.health.is_sicker(&cx.record.primary.member.node);
        has_resigned || is_sick || is_cut_off || is_flagged || self.is_primary_silent(cx)
    }

    /// A successor has to wait out its promise in any case, which takes half the node timeout.
    fn is_primary_silent(&self, cx: &Context<'_>) -> bool {
        let answered_ms = cx.answer_of(&cx.record.primary.member.node).map_or(0, |it| it.1);
        let limit_ms = if cx.is_primary_refusing { cx.timeout_ms / 2 } else { cx.timeout_ms };
        cx.now_ms.saturating_sub(answered_ms.max(self.observed_ms)) > limit_ms
    }

    /// Decides whether an eligible node takes over. Nodes that cannot reach each other would
    /// otherwise take turns, and none could serve even reads.
    fn improves_on_primary(&self, cx: &Context<'_>) -> bool {
        let since_ms = cx.now_ms.saturating_sub(cx.timeout_ms / 2);
        let allies = cx.peers_since(since_ms).filter(|it| it.suspected_term == Some(self.term));
        let has_copies = allies.count() + 1 >= cx.record.copies_needed(cx.copies_min);
        let is_gone = cx.is_primary_flagged || cx.record.members.iter().all(|it| cx.is_lost(it));
        let is_sick = cx.health.is_sicker(&cx.record.primary.member.node);
        cx.is_manual || self.is_suspecting && (has_copies || is_gone || is_sick)
    }
}

impl Confirmation {
    /// Returns `true` once the log is as long as those of the other nodes with all committed
    /// writes, or none of them is left. `is_known` is `false` for a node that has been forgotten.
    pub(crate) fn poll(&mut self, cx: &Context<'_>, is_known: impl Fn(&NodeId) -> bool) -> bool {
        let witnesses = cx.members_since(cx.now_ms.saturating_sub(cx.timeout_ms));
        // A sick node may never be able to send its log, so it soon counts as if it were down.
        let is_patient = cx.now_ms < *self.started_ms.get_or_insert(cx.now_ms) + 2 * cx.timeout_ms;
        let is_blocking = |it: &Status| cx.health.is_sicker(&it.node) && it.offset > cx.own.offset;
        let witnesses = witnesses.filter(|it| is_patient || !is_blocking(it));
        // Under load, the other logs are always ahead. An earlier length is sufficient.
        self.goal = witnesses.map(|it| it.offset).max().into_iter().chain(self.goal).min();
        let mut others = cx.record.holders().filter(|it| it.node != cx.own.node);
        self.goal.is_some_and(|goal| cx.own.offset >= goal)
            || others.all(|it| !is_known(&it.node) || cx.is_lost(it))
    }
}

impl Context<'_> {
    /// Returns `true` if no copy with all committed writes is left.
    pub(crate) fn is_data_lost(&self) -> bool {
        self.record.holders().all(|member| self.is_lost(member))
    }

    fn answer_of(&self, node: &NodeId) -> Option<(&Status, u64)> {
        match *node == self.own.node {
            true => Some((self.own, self.now_ms)),
            false => self.answers.get(node).map(|(status, sent_ms)| (status, *sent_ms)),
        }
    }

    /// Iterates over the other nodes of the shard that have answered since a time.
    fn peers_since(&self, since_ms: u64) -> impl Iterator<Item = &Status> {
        let recent = self.answers.values().filter(move |(_, sent_ms)| *sent_ms >= since_ms);
        recent.map(|(status, _)| status).filter(|status| status.shard == self.own.shard)
    }

    /// Like [`Context::peers_since`], for the nodes with all committed writes.
    fn members_since(&self, since_ms: u64) -> impl Iterator<Item = &Status> {
        let has_all_writes = |member| self.record.has_all_writes(&member);
        self.peers_since(since_ms).filter(move |it| it.member().is_some_and(has_all_writes))
    }

    /// Returns `true` if the primary has served in its term, and now lacks this node as a copy.
    fn is_needed_by_primary(&self) -> bool {
        let (record, own) = (self.record, self.own);
        record.members.len() < record.copies_needed(self.copies_min)
            && own.is_electable
            && own.member().is_some_and(|me| !record.members.contains(&me))
            && self.answer_of(&record.primary.member.node).is_some_and(|it| it.0.has_committed())
    }

    /// Returns `true` if the node has reported another incarnation since it became a member.
    fn is_lost(&self, member: &Member) -> bool {
        self.answer_of(&member.node).is_some_and(|(status, _)| {
            status.revision >= self.record.version && status.has_replaced(member)
        })
    }

    /// Returns `true` if there are nodes that allow a failover, but all of them first need data
    /// that only a primary can send them.
    fn needs_interim_primary(&self, since_ms: u64) -> bool {
        let may_run = |it: &&Status| it.allows_failover && !self.health.is_sicker(&it.node);
        let mut candidates = self.peers_since(since_ms).filter(may_run).peekable();
        let lacks_data = |it: &Status| {
            it.member().is_some_and(|member| !self.record.has_all_writes(&member))
                || it.is_unconfirmed() && it.offset < self.own.offset
        };
        candidates.peek().is_some() && candidates.all(lacks_data)
    }

    /// Compares logs that need not be prefixes of each other. A log that was continued outside the
    /// cluster ranks last, and then one that ends before the last term with writes.
    fn has_best_history(&self, since_ms: u64) -> bool {
        let start = |status: &Status| TermStart::from_id(&status.replication_id);
        let all = || self.peers_since(since_ms).chain([self.own]);
        let written = all().filter_map(|it| start(it).filter(|start| it.offset > start.offset));
        let last_term = written.map(|start| start.term).max().unwrap_or(0);
        let history = |it| start(it).map(|start| start.term >= last_term);
        let rank = |it| (history(it), self.rank(it));
        all().all(|it| rank(it) <= rank(self.own))
    }

    /// A restarted primary ranks lower, because it has to wait for a lease period.
    fn rank(&self, status: &Status) -> (u64, bool, NodeId) {
        (status.offset, status.node != self.record.primary.member.node, status.node)
    }
}
