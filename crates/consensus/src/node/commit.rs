//! The interface for the data path: admission of commands, acknowledgements and commits.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tsubame_cluster::NodeId;

use super::incarnation::Mark;
use super::state::State;
use super::{Consensus, Fsync};
use crate::ConsensusError;
use crate::env::monotonic_ms;
use crate::metadata::{Member, Mode};

/// Commands wait for a lease for the node timeout plus this.
const WAIT_MARGIN_MS: u64 = 1000;

/// What a primary does with a command that accesses data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    Run,
    /// Retry after [`super::Host::wake_clients`].
    Wait,
    Refuse,
}

/// A replica's statement that its copy has the log of a term up to an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ack {
    pub offset: u64,
    pub term: u64,
    pub incarnation: u64,
}

/// The part of the state that workers read without a lock. Times are monotonic.
#[derive(Debug, Default)]
pub(super) struct Gate {
    runs_until_ms: AtomicU64,
    waits_until_ms: AtomicU64,
    is_strong: AtomicBool,
    lacks_copies: AtomicBool,
    has_copy: AtomicBool,
    pub(super) is_down: AtomicBool,
}

impl Consensus {
    /// Decides about a request that has already been received.
    #[inline]
    pub fn admission(&self) -> Admission {
        let runs_until_ms = self.gate.runs_until_ms.load(Ordering::Acquire);
        if runs_until_ms == u64::MAX {
            return Admission::Run;
        }
        match monotonic_ms() {
            now_ms if now_ms < runs_until_ms => Admission::Run,
            now_ms if now_ms < self.gate.waits_until_ms.load(Ordering::Acquire) => Admission::Wait,
            _ => Admission::Refuse,
        }
    }

    #[inline]
    pub fn is_strong(&self) -> bool {
        self.gate.is_strong.load(Ordering::Relaxed)
    }

    /// Returns `true` if this primary must refuse writes, because they could not commit.
    #[inline]
    pub fn lacks_copies(&self) -> bool {
        self.gate.lacks_copies.load(Ordering::Relaxed)
    }

    /// Returns `true` if this replica is in sync or receives the stream, and is not cut off.
    pub fn has_copy(&self) -> bool {
        self.gate.has_copy.load(Ordering::Relaxed)
    }

    /// Returns the term in which this node acts as a primary.
    pub fn active_term(&self) -> Option<u64> {
        self.state.lock().active_term().map(|term| term.record().term)
    }

    /// Returns the term that a primary must have before this replica takes data from it. Fails if
    /// this node has not read the metadata since it started.
    pub fn required_term(&self) -> Result<Option<u64>, ConsensusError> {
        self.refresh_view();
        let state = self.state.lock();
        match state.is_current {
            true => Ok(state.record().map(|record| record.term)),
            false => Err(ConsensusError::NoQuorum),
        }
    }

    /// Returns what this replica may acknowledge now.
    pub fn ack(&self) -> Option<Ack> {
        let mut state = self.state.lock();
        let (term, incarnation) = (state.record()?.term, state.incarnation?);
        Some(Ack { offset: self.own_offset(&mut state)?, term, incarnation })
    }

    /// Records an acknowledgement that has arrived on the replication link of `node`.
    pub fn record_ack(&self, node: NodeId, ack: Ack) {
        let mut state = self.state.lock();
        if let Some(term) = state.term.as_mut().filter(|term| term.record().term == ack.term) {
            term.record_ack(
                Member { node, incarnation: ack.incarnation },
                ack.offset,
                monotonic_ms(),
            );
            self.commit(&mut state);
        }
    }

    /// Must be called after the log of a primary has grown or has been synced.
    pub fn log_advanced(&self) {
        self.commit(&mut self.state.lock());
    }

    /// Records that the server no longer acts as the primary. Nothing commits after this call.
    pub fn end_term(&self) {
        let mut state = self.state.lock();
        state.term = None;
        self.publish(&mut state);
    }

    /// Updates what the workers see after a change of the state.
    pub(super) fn publish(&self, state: &mut State) {
        self.commit(state);
        let (gate, now_ms) = (&self.gate, monotonic_ms());
        let is_strong = state.mode() == Mode::Strong || state.applied_mode() == Mode::Strong;
        let has_no_record =
            state.mode() == state.applied_mode() && state.is_current && state.record().is_none();
        let is_initial = self.is_initial(state);
        let runs_until_ms = match state.active_term() {
            _ if is_initial || !state.fences.is_empty() => 0,
            Some(term) => term.lease_until_ms(now_ms),
            // In a replication group, no check of slots keeps clients from an idle node.
            None if self.options.group.is_none() && (!is_strong || has_no_record) => u64::MAX,
            None => 0,
        };
        // While the service is idle, it does not update `admitted_ms`.
        let was_unlimited = gate.runs_until_ms.load(Ordering::Relaxed) == u64::MAX;
        if runs_until_ms > now_ms || was_unlimited || is_initial || !state.view.is_primary {
            state.admitted_ms = now_ms;
        }
        let term = state.active_term();
        let waits_until_ms = match is_initial || term.is_some_and(|term| term.needs_replica(now_ms))
        {
            true => 0,
            false => state.admitted_ms.saturating_add(state.view.timeout_ms + WAIT_MARGIN_MS),
        };
        let is_complete = state
            .record()
            .zip(state.member())
            .is_some_and(|(record, me)| record.has_all_writes(&me) && state.unconfirmed.is_none());
        let is_recent = |sent_ms: u64| now_ms.saturating_sub(sent_ms) <= state.view.timeout_ms;
        let recent = || state.answers.values().filter(|it| is_recent(it.1)).map(|it| &it.0);
        let voters = state.metadata.iter().flat_map(|metadata| &metadata.voters);
        let is_near = |node| node == state.view.me || recent().any(|it| it.node == node);
        let has_contact = recent().any(|it| it.active_term().is_some())
            || voters.clone().filter(|voter| is_near(voter.node)).count() > voters.count() / 2;
        let has_copy = has_contact && (is_complete || state.view.repl.is_streaming);
        gate.has_copy.store(has_copy, Ordering::Relaxed);
        gate.is_strong.store(is_strong, Ordering::Relaxed);
        gate.lacks_copies
            .store(term.is_some_and(|term| !term.has_enough_copies()), Ordering::Relaxed);
        gate.waits_until_ms.store(waits_until_ms, Ordering::Release);
        let had_expired =
            gate.runs_until_ms.swap(runs_until_ms, Ordering::AcqRel) <= monotonic_ms();
        let admission = self.admission();
        let has_changed = std::mem::replace(&mut state.admission, admission) != admission;
        if has_changed || had_expired && admission == Admission::Run {
            self.host.wake_clients();
        }
    }

    /// Returns `true` if this node must serve nothing before the strong mode is in effect.
    pub(super) fn is_initial(&self, state: &State) -> bool {
        self.options.starts_strong && state.metadata.as_ref().is_none_or(|it| it.is_initial)
    }

    fn commit(&self, state: &mut State) {
        if state.term.is_none() {
            return;
        }
        let own_offset = self.own_offset(state);
        let Some(term) = &mut state.term else { return };
        let before = term.committed();
        term.commit(own_offset);
        if term.committed() > before {
            self.host.committed(term.committed());
            if before == 0 || !state.fences.is_empty() {
                self.notify();
            }
        }
    }

    /// Returns the offset that this copy keeps for as long as it keeps its incarnation.
    fn own_offset(&self, state: &mut State) -> Option<u64> {
        let offset = match (self.host.fsync(), state.mark) {
            (Fsync::Off, Mark::Volatile) => self.host.log_end(),
            (Fsync::UpTo(offset), Mark::Synced) => offset,
            _ => return None,
        };
        state.acked = state.acked.max(offset);
        Some(offset)
    }
}
