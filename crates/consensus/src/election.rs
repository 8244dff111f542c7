//! Decides when a node proposes itself as the primary of its shard.
//!
//! Any member can be elected safely. The ranking by offset only avoids full synchronizations, which
//! a replica needs if its log is longer than that of the new primary.

use std::collections::{BTreeMap, BTreeSet};

use tsubame_cluster::NodeId;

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
}

/// The inputs of an election.
pub(crate) struct Context<'a> {
    pub(crate) record: &'a Shard,
    pub(crate) copies_min: usize,
    pub(crate) own: &'a Status,
    pub(crate) answers: &'a Answers,
    /// Gossip has flagged the primary as failed.
    pub(crate) is_primary_flagged: bool,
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
            *self = Self { term: record.term, observed_ms: now_ms, ..Self::default() };
        }
        self.is_suspecting = self.has_primary_failed(cx);
        let is_requested = cx
            .members_since(now_ms.saturating_sub(timeout_ms / 2))
            .any(|peer| peer.suspected_term == Some(record.term));
        if !self.is_suspecting && !is_requested && !cx.is_manual {
            self.started_ms = None;
            return None;
        }
        let started_ms = *self.started_ms.get_or_insert(now_ms);
        let me =
            own.member().filter(|_| own.is_electable && (own.allows_failover || cx.is_manual))?;
        let waited_ms = now_ms - started_ms;
        if !cx.may_elect(&me) {
            // A shard without slots has no data to lose.
            let is_due = record.slots.is_empty() && waited_ms >= RANK_DELAY_MS;
            return own.candidate().filter(|_| is_due).map(Update::AcceptLoss);
        }
        let peers = || cx.members_since(started_ms).filter(|peer| peer.is_electable);
        let prefixes = peers().filter(|peer| peer.offset <= own.offset);
        let staying = prefixes.filter_map(Status::member).filter(|it| record.members.contains(it));
        let members: BTreeSet<Member> = staying.chain([me]).collect();
        let is_better = |peer: &&Status| {
            peer.allows_failover
                && peer.member().is_some_and(|member| cx.may_elect(&member))
                && peer.claimed_term != Some(record.term)
                && cx.rank(peer) > cx.rank(own)
        };
        let rank = if cx.is_manual { 0 } else { peers().filter(is_better).count() as u64 };
        let has_answered = |member: &Member| {
            let answer = cx.answers.get(&member.node);
            member.node == me.node
                || answer
                    .is_some_and(|(it, sent_ms)| *sent_ms >= started_ms && it.incarnation.is_some())
        };
        let survey_ms = match () {
            () if record.members.iter().all(has_answered) => 0,
            () if members.len() >= record.copies_needed(cx.copies_min) || cx.is_manual => SURVEY_MS,
            // The shard could not serve anyway, and the other members may be starting.
            () => SURVEY_MS.max(timeout_ms / 2),
        };
        let primary = own.candidate().filter(|_| waited_ms >= survey_ms + rank * RANK_DELAY_MS)?;
        Some(Update::Elect { primary, members })
    }

    fn has_primary_failed(&self, cx: &Context<'_>) -> bool {
        let is_overdue = |time_ms: u64| cx.now_ms.saturating_sub(time_ms) > cx.timeout_ms;
        let answer = cx.answer_of(&cx.record.primary.member.node);
        let has_resigned = answer.is_some_and(|(primary, _)| {
            primary.revision >= self.term && primary.claimed_term != Some(self.term)
        });
        let is_silent = answer.is_none_or(|(_, sent_ms)| is_overdue(sent_ms));
        has_resigned || is_overdue(self.observed_ms) && (is_silent || cx.is_primary_flagged)
    }
}

impl Context<'_> {
    fn answer_of(&self, node: &NodeId) -> Option<(&Status, u64)> {
        match *node == self.own.node {
            true => Some((self.own, self.now_ms)),
            false => self.answers.get(node).map(|(status, sent_ms)| (status, *sent_ms)),
        }
    }

    /// Iterates over the other nodes with all committed writes that have answered since a time.
    fn members_since(&self, since_ms: u64) -> impl Iterator<Item = &Status> {
        let recent = self.answers.values().filter(move |(_, sent_ms)| *sent_ms >= since_ms);
        recent.map(|(status, _)| status).filter(|status| {
            status.shard == self.own.shard
                && status.member().is_some_and(|member| self.record.has_all_writes(&member))
        })
    }

    /// The primary has no lease from an eligible node, so that node must know that no member can
    /// still serve. An answer from before the member joined would not prove that.
    fn may_elect(&self, candidate: &Member) -> bool {
        let is_lost = |member: &Member| {
            self.answer_of(&member.node).is_some_and(|(status, _)| {
                status.revision >= self.record.version && status.has_replaced(member)
            })
        };
        self.record.members.contains(candidate)
            || self.record.eligible.contains(candidate) && self.record.members.iter().all(is_lost)
    }

    /// A restarted primary ranks lower, because it has to wait for a lease period.
    fn rank(&self, status: &Status) -> impl Ord {
        (status.offset, status.node != self.record.primary.member.node, status.node)
    }
}
