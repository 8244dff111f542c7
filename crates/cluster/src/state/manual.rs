//! Manual failover (CLUSTER FAILOVER), which loses no acknowledged writes.
//!
//! The replica asks its primary to pause writes. The primary does so and reports its replication
//! offset. The replica catches up to that offset and then starts an election. After a timeout, the
//! failover is aborted and writes resume. `FORCE` skips the coordination with the primary, and
//! `TAKEOVER` also skips the election.

use super::{AdminError, Cluster, Output};
use crate::message::{Body, Header, HeartbeatKind, MessageFlags, NodeFlags};
use crate::node::{LinkId, NodeKey};
use crate::settings::Millis;

/// Writes are paused for this multiple of the failover timeout. The replica may win at the last
/// moment, and writes accepted before this node learns of that would be lost. Valkey resumes them
/// immediately.
const PAUSE_FACTOR: Millis = 2;

/// Interval between MFSTART requests. A replica that has just started may not be connected to its
/// primary yet.
const MFSTART_RETRY_INTERVAL: Millis = 500;

/// The variant of CLUSTER FAILOVER.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailoverMode {
    Coordinated,
    Force,
    /// Like `Force`, but requested by a primary that is shutting down.
    PrimaryShutdown,
    Takeover,
}

/// A manual failover in progress, on the replica or on the primary.
#[derive(Debug)]
pub(super) struct ManualFailover {
    /// When the failover times out.
    deadline: Millis,
    state: ManualFailoverState,
    is_for_shutdown: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ManualFailoverState {
    /// Replica: building its search indexes. The primary has not been asked to pause yet.
    WaitingForIndexes,
    /// Replica: waiting for the primary's offset, which was last requested at `requested_at`.
    WaitingForOffset { requested_at: Millis },
    /// Replica: catching up to this offset.
    CatchingUp(u64),
    /// Replica: ready to start the election.
    Ready,
    /// Primary: handing over to the replica `to`. `paused_offset` is set once writes are paused.
    HandingOver { to: NodeKey, paused_offset: Option<u64> },
}

impl Cluster {
    /// CLUSTER FAILOVER: starts a manual failover on a replica.
    pub fn start_manual_failover(
        &mut self,
        now: Millis,
        mode: FailoverMode,
    ) -> Result<(), AdminError> {
        self.now = now;
        if self.myself().is_primary() {
            return Err(AdminError::FailoverOnPrimary);
        }
        if mode == FailoverMode::Takeover {
            self.check_gossip_decides().map_err(|_| AdminError::TakeoverNeedsConsensus)?;
        }
        let primary = self.myself().replica_of.ok_or(AdminError::PrimaryUnknown)?;
        let node = self.node(primary);
        let is_up = !node.has_flag(NodeFlags::FAIL) && node.link.is_some();
        if mode == FailoverMode::Coordinated && !is_up {
            return Err(AdminError::PrimaryDown);
        }
        self.end_manual_failover();
        self.failover.election = None;
        let state = match mode {
            FailoverMode::Coordinated if self.repl.is_indexing => {
                tracing::info!("The manual failover waits until the search indexes are built.");
                ManualFailoverState::WaitingForIndexes
            }
            FailoverMode::Coordinated => {
                ManualFailoverState::WaitingForOffset { requested_at: now }
            }
            _ => ManualFailoverState::Ready,
        };
        let deadline = now + self.settings.manual_failover_timeout;
        self.failover.manual = Some(ManualFailover {
            deadline,
            state,
            is_for_shutdown: mode == FailoverMode::PrimaryShutdown,
        });
        match mode {
            FailoverMode::Coordinated => {
                tracing::info!("Manual failover user request accepted.");
                self.send_mf_start(self.primary_link());
            }
            FailoverMode::Force => tracing::info!("Forced failover user request accepted."),
            FailoverMode::PrimaryShutdown => {
                tracing::info!("Forced failover primary request accepted.")
            }
            FailoverMode::Takeover => {
                tracing::info!("Taking over the primary (user request).");
                self.current_epoch = self.takeover_epoch(primary);
                self.promote(self.current_epoch);
            }
        }
        Ok(())
    }

    /// Sends MFSTART on the link to the primary, if this replica waits for the answer to one.
    pub(super) fn send_mf_start(&mut self, link: Option<LinkId>) {
        let state = self.failover.manual.as_ref().map(|failover| failover.state);
        if let Some(link) = link.filter(|_| link == self.primary_link())
            && matches!(state, Some(ManualFailoverState::WaitingForOffset { .. }))
        {
            let message = self.build_message(Body::MfStart);
            self.send(link, &message);
        }
    }

    fn primary_link(&self) -> Option<LinkId> {
        self.node(self.myself().replica_of?).link
    }

    /// Repeats MFSTART. A link from before `started` is replaced first: after a partition, TCP can
    /// delay its next retransmission for seconds, although new connections succeed.
    fn repeat_mf_start(&mut self, started: Millis) {
        let is_old = |link: &LinkId| self.link(*link).is_some_and(|it| it.created <= started);
        match self.primary_link().filter(is_old).zip(self.myself().replica_of) {
            Some((link, primary)) => {
                self.close_link(link);
                self.connect(primary);
            }
            None => self.send_mf_start(self.primary_link()),
        }
    }

    /// Returns `true` if a manual failover allows an election although the primary has not failed.
    pub fn is_manual_failover_ready(&self) -> bool {
        self.failover
            .manual
            .as_ref()
            .is_some_and(|failover| failover.state == ManualFailoverState::Ready)
    }

    /// Returns `true` if this replica is taking over because its primary shuts down.
    pub fn is_primary_leaving(&self) -> bool {
        self.failover.manual.as_ref().is_some_and(|failover| failover.is_for_shutdown)
    }

    /// Returns `true` if this replica is in a manual failover.
    pub fn is_taking_over(&self) -> bool {
        self.failover.manual.is_some() && self.myself().is_replica()
    }

    /// Handles an MFSTART from one of this node's replicas.
    pub(super) fn handle_mf_start(&mut self, replica: NodeKey) {
        if self.node(replica).replica_of != Some(self.myself) {
            return;
        }
        let state = self.failover.manual.as_ref().map(|failover| failover.state);
        // A repeated request means that the replica missed the reply. Keep writes paused.
        if !matches!(state, Some(ManualFailoverState::HandingOver { to, .. }) if to == replica) {
            self.end_manual_failover();
        }
        tracing::info!("Manual failover requested by replica {}.", self.node(replica));
        let timeout_ms = self.settings.manual_failover_timeout * PAUSE_FACTOR;
        let state = ManualFailoverState::HandingOver { to: replica, paused_offset: None };
        self.failover.manual =
            Some(ManualFailover { deadline: self.now + timeout_ms, state, is_for_shutdown: false });
        self.outputs.push(Output::PauseWrites { timeout_ms });
    }

    /// Records that the server has paused writes at replication offset `offset`.
    pub fn on_writes_paused(&mut self, now: Millis, offset: u64) {
        self.now = now;
        self.repl.offset = offset;
        let Some(ManualFailover {
            state: ManualFailoverState::HandingOver { to, paused_offset },
            ..
        }) = &mut self.failover.manual
        else {
            return;
        };
        *paused_offset = Some(offset);
        let to = *to;
        self.send_paused_offset(to);
    }

    /// Returns `true` if outgoing messages should have the PAUSED flag.
    pub(super) fn has_paused(&self) -> bool {
        let state = self.failover.manual.as_ref().map(|failover| failover.state);
        matches!(state, Some(ManualFailoverState::HandingOver { paused_offset: Some(_), .. }))
    }

    /// Returns the offset at which writes were paused, if this node handed over to `successor`
    /// cleanly and `successor` has reported reaching that offset.
    ///
    /// Returns `None` otherwise. The cluster may have flagged this node as failed in the meantime
    /// and elected the successor with less data.
    pub(super) fn handover_offset_for(&self, successor: NodeKey) -> Option<u64> {
        let reported_offset = self.node(successor).repl_offset;
        match self.failover.manual.as_ref()?.state {
            ManualFailoverState::HandingOver { to, paused_offset }
                if to == successor && self.is_ok() =>
            {
                paused_offset.filter(|offset| reported_offset >= *offset)
            }
            _ => None,
        }
    }

    fn send_paused_offset(&mut self, replica: NodeKey) {
        if let Some(link) = self.node(replica).link {
            self.send_heartbeat(link, HeartbeatKind::Ping);
        }
        // Only the link on which the request has arrived is known to work.
        if let Some(link) = self.node(replica).inbound {
            self.send_heartbeat(link, HeartbeatKind::Pong);
        }
    }

    /// Records the offset that our primary reports in every message while its writes are paused.
    pub(super) fn record_paused_offset(&mut self, sender: NodeKey, header: &Header) {
        let is_paused = header.message_flags.intersects(MessageFlags::PAUSED);
        if !is_paused || self.myself().replica_of != Some(sender) {
            return;
        }
        let (Some(failover), offset) = (&mut self.failover.manual, header.repl_offset) else {
            return;
        };
        let is_newer = match failover.state {
            ManualFailoverState::WaitingForOffset { .. } => true,
            // The log can still grow while writes are paused, for example when a slot migration
            // starts. This node may already be past the first reported offset.
            ManualFailoverState::CatchingUp(reported_offset) => offset > reported_offset,
            ManualFailoverState::WaitingForIndexes
            | ManualFailoverState::Ready
            | ManualFailoverState::HandingOver { .. } => false,
        };
        if is_newer {
            tracing::info!(
                "Received replication offset for paused primary manual failover: {offset}"
            );
            failover.state = ManualFailoverState::CatchingUp(offset);
        }
    }

    /// Checks whether the failover has timed out or the replica has caught up, and repeats MFSTART
    /// if needed.
    pub(super) fn check_manual_failover(&mut self) {
        let (now, offset) = (self.now, self.repl.offset);
        let Some(failover) = &mut self.failover.manual else { return };
        if failover.state == ManualFailoverState::WaitingForIndexes {
            if !self.repl.is_indexing
                && self.start_manual_failover(now, FailoverMode::Coordinated).is_err()
            {
                self.end_manual_failover();
            }
        } else if now > failover.deadline {
            tracing::warn!("Manual failover timed out.");
            self.end_manual_failover();
        } else if failover.state == ManualFailoverState::CatchingUp(offset) {
            tracing::info!("All primary replication stream processed, manual failover can start.");
            failover.state = ManualFailoverState::Ready;
        } else if let ManualFailoverState::WaitingForOffset { requested_at } = &mut failover.state
            && now - *requested_at >= MFSTART_RETRY_INTERVAL
        {
            *requested_at = now;
            let started = failover.deadline.saturating_sub(self.settings.manual_failover_timeout);
            self.repeat_mf_start(started);
        }
    }

    /// Repeats the paused offset to the replica, because a ping may be lost.
    pub(super) fn resend_paused_offset(&mut self) {
        let state = self.failover.manual.as_ref().map(|failover| failover.state);
        if let Some(ManualFailoverState::HandingOver { to, paused_offset: Some(_) }) = state {
            self.send_paused_offset(to);
        }
    }

    pub(super) fn end_manual_failover(&mut self) {
        let ended = self.failover.manual.take();
        if ended.is_some_and(|failover| {
            matches!(failover.state, ManualFailoverState::HandingOver { .. })
        }) {
            self.outputs.push(Output::ResumeWrites);
        }
    }
}
