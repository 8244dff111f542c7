//! Decides whether this replica may be promoted.
//!
//! [`Server::promotion_blocker`] is the single source for cluster elections, `CLUSTER FAILOVER`,
//! `FAILOVER`, the priority that Sentinel reads, and `/ready`. `REPLICAOF NO ONE` is the operator's
//! override. See `docs/internals/full-sync.md`.

use std::sync::atomic::Ordering;

use tsubame_config::UnsupportedCommand;

use super::{ReplHistory, Replication};
use crate::server::command::CommandError;
use crate::server::{RejectReason, Server};

/// Why a replica must not be promoted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PromotionBlocker {
    #[error("a full synchronization has discarded the data set and is not complete")]
    IncompleteSync,
    #[error("replication has stopped at a command that this server cannot apply")]
    Halted,
    #[error("replication is suspended because the append-only file cannot be written")]
    AofError,
}

impl PromotionBlocker {
    /// Returns the value of `replica_promotion_blocker` in INFO.
    pub fn name(self) -> &'static str {
        match self {
            Self::IncompleteSync => "incomplete_sync",
            Self::Halted => "halted",
            Self::AofError => "aof_error",
        }
    }
}

/// The point at which a replica stopped applying the replication stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Halt {
    /// The name of the command that could not be applied, in printable ASCII.
    pub command: String,
    /// The replication offset before the command, or before its transaction.
    pub offset: u64,
    /// The data set contains effects of commands after `offset`.
    pub has_diverged: bool,
    /// False if the replica stopped even with `replica-on-unsupported-command skip`.
    pub is_skippable: bool,
}

impl Replication {
    /// Returns true from the moment a full synchronization discards the old data set until the new
    /// one is loaded and persisted. No snapshot may be taken in that state.
    pub fn is_sync_incomplete(&self) -> bool {
        self.role.lock().is_sync_incomplete
    }

    /// Records that the old data set is gone. The caller holds the global barrier.
    pub fn mark_data_discarded(&self) {
        let mut role = self.role.lock();
        role.is_sync_incomplete = true;
        // The old replication ID no longer describes the data, so PSYNC must not offer it.
        role.history = ReplHistory::default();
        role.link.was_in_sync = false;
    }

    /// Records that the primary's snapshot is loaded and persisted.
    pub fn mark_sync_complete(&self) {
        let mut role = self.role.lock();
        (role.is_sync_incomplete, role.halt) = (false, None);
    }

    /// Returns the point at which replication stopped, if it did.
    pub fn halt(&self) -> Option<Halt> {
        self.role.lock().halt.clone()
    }

    /// Records that the link of `generation` stopped applying the stream.
    pub(crate) fn record_halt(&self, generation: u64, halt: Halt) {
        let mut role = self.role.lock();
        if role.generation != generation {
            return;
        }
        if halt.has_diverged {
            // No offset describes the data any more: only a full synchronization can follow.
            role.history = ReplHistory::default();
            // Readers must be refused before the barrier is released; see `Server::is_stale`.
            self.is_link_up.store(false, Ordering::Relaxed);
        }
        role.halt = Some(halt);
    }

    /// Records that the stream is applied up to `offset`, which clears a halt before it.
    pub(crate) fn record_applied(&self, offset: u64) {
        self.role.lock().halt.take_if(|halt| halt.offset < offset);
    }
}

impl Server {
    /// Returns why this replica must not be promoted, if there is a reason.
    pub fn promotion_blocker(&self) -> Option<PromotionBlocker> {
        let role = self.replication.role.lock();
        if role.is_sync_incomplete {
            return Some(PromotionBlocker::IncompleteSync);
        }
        if role.current().is_replica() && self.status.is_rejecting(RejectReason::AofWriteFailed) {
            return Some(PromotionBlocker::AofError);
        }
        // With `skip` the operator accepts the loss, even if the primary is gone by now.
        let is_accepted = |halt: &Halt| halt.is_skippable && self.skips_unsupported_commands();
        role.halt
            .as_ref()
            .is_some_and(|halt| !is_accepted(halt))
            .then_some(PromotionBlocker::Halted)
    }

    /// Returns true if the data set contains a part of a transaction, or writes without an earlier
    /// one, because replication stopped. Such data is neither served nor saved.
    pub fn has_partial_transaction(&self) -> bool {
        let is_accepted = |halt: &Halt| halt.is_skippable && self.skips_unsupported_commands();
        let role = self.replication.role.lock();
        role.halt.as_ref().is_some_and(|halt| halt.has_diverged && !is_accepted(halt))
    }

    /// Returns true if a snapshot of the data set must not replace the files or a replica's data.
    pub fn needs_full_sync(&self) -> bool {
        self.replication.is_sync_incomplete() || self.has_partial_transaction()
    }

    /// Returns the error reply for a failover command if this replica must not be promoted.
    pub fn check_promotable(&self) -> Result<(), CommandError> {
        match self.promotion_blocker() {
            Some(reason @ PromotionBlocker::Halted) if self.strong().is_none() => {
                Err(CommandError::text(format!(
                    "This replica can't be promoted: {reason}. To accept the loss of that command, \
                     set replica-on-unsupported-command to skip."
                )))
            }
            Some(reason) => {
                Err(CommandError::text(format!("This replica can't be promoted: {reason}")))
            }
            None => Ok(()),
        }
    }

    pub(crate) fn skips_unsupported_commands(&self) -> bool {
        self.config.replica_on_unsupported_command.get() == UnsupportedCommand::Skip
            && self.strong().is_none()
    }
}
