//! Decides whether this replica may be promoted.
//!
//! [`Server::promotion_blocker`] is the single source for cluster elections, `CLUSTER FAILOVER`,
//! `FAILOVER`, the priority that Sentinel reads, and `/ready`. `REPLICAOF NO ONE` is the operator's
//! override. See `docs/internals/full-sync.md`.

use std::sync::atomic::Ordering;

use tsubame_config::{PropagationErrorBehavior, UnsupportedCommand};

use super::{ReplHistory, Replication};
use crate::server::command::{Command, CommandError, Flags};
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
        if let Some(primary) = &mut role.primary {
            primary.was_in_sync = false;
        }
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
        if role.primary.is_some() && self.status.is_rejecting(RejectReason::AofWriteFailed) {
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

    /// Returns true if replication must stop because a command of the primary failed with `error`.
    pub fn halts_on_error(&self, command: &Command, error: &CommandError) -> bool {
        // Scripts may fail on the primary too, and other commands carry no data.
        if !command.is_write() {
            return false;
        }
        if self.strong().is_some() {
            // The replica must not acknowledge a write that it lacks.
            return true;
        }
        let is_read_only = self.config.replica_read_only.get();
        let is_lost = match command.flags.intersects(Flags::MODULE) {
            // The errors of modules have no regular codes. The primary has applied the write, so
            // only a local write to the key can justify a failure.
            true => is_read_only || !is_module_key_conflict(error),
            false => is_unsupported(error, is_read_only),
        };
        if is_lost {
            return !self.skips_unsupported_commands();
        }
        // As in Valkey, a writable replica is allowed to differ from its primary.
        is_read_only
            && self.config.propagation_error_behavior.get() != PropagationErrorBehavior::Ignore
    }
}

/// Returns `true` if the `error` of a module command means that a key or path is missing, already
/// exists or has another type, or that the result depends on the local value.
fn is_module_key_conflict(error: &CommandError) -> bool {
    const PHRASES: &[&str] = &[
        "wrongtype",
        "exist",
        "not found",
        "not a tsdb key",
        "must be created at the root",
        "another result",
    ];
    let error = error.to_string().to_ascii_lowercase();
    PHRASES.iter().any(|phrase| error.contains(phrase))
}

/// Returns `true` if `error` means that this server rejects an option or payload, as opposed to a
/// conflict with the stored data.
fn is_unsupported(error: &CommandError, is_read_only: bool) -> bool {
    use CommandError::{IndexOutOfRange, NoSuchKey, NotInteger, Syntax, WrongArity};
    match error {
        Syntax | WrongArity(_) => true,
        NotInteger | NoSuchKey | IndexOutOfRange => false,
        // Errors with a code of their own, such as WRONGTYPE and NOGROUP, are about the data. On a
        // writable replica a local write may be the cause of any other error.
        _ => is_read_only && error.has_code("ERR"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_unsupported_commands_from_data_conflicts() {
        for (error, on_read_only, on_writable) in [
            (CommandError::Syntax, true, true),
            (CommandError::WrongArity("mset".to_owned()), true, true),
            (CommandError::InvalidPayload("Bad data format".to_owned()), true, false),
            (CommandError::err("DB index is out of range"), true, false),
            (CommandError::NotInteger, false, false),
            (CommandError::NoSuchKey, false, false),
            (CommandError::WrongType, false, false),
        ] {
            let found = [true, false].map(|is_read_only| is_unsupported(&error, is_read_only));
            assert_eq!(found, [on_read_only, on_writable], "{error}");
        }
    }
}
