//! The effects of strong consistency on commands and replies. The consensus service decides about
//! terms and commits; see `docs/internals/strong-consistency.md`.

use tsubame_base::shard::WakeSet;
use tsubame_consensus::{Admission, Consensus, ConsensusError};

use super::Server;
use super::command::{CommandError, CommandResult};
use crate::session::Message;

impl Server {
    /// Returns the consensus service if strong consistency is in effect.
    #[inline]
    pub fn strong(&self) -> Option<&Consensus> {
        self.consensus.get().map(|it| &**it).filter(|it| it.is_strong())
    }

    /// Returns what to do with a request that accesses data. A primary needs a lease for it.
    #[inline]
    pub fn data_admission(&self) -> Admission {
        match self.consensus.get().map_or(Admission::Run, |it| it.admission()) {
            Admission::Run => Admission::Run,
            _ if self.cluster.as_ref().is_some_and(|it| !it.map().is_primary()) => Admission::Run,
            admission => admission,
        }
    }

    /// Returns the error for a request that got [`Admission::Refuse`].
    pub fn no_lease_error(&self) -> CommandError {
        CommandError::ClusterDown("The shard has no primary that can serve consistently")
    }

    /// Fails if strong consistency is in effect, because `operation` cannot keep its guarantee.
    pub fn check_not_strong(&self, operation: &str) -> CommandResult {
        match self.strong() {
            Some(_) => Err(CommandError::text(format!(
                "{operation} could lose acknowledged writes, so it is not allowed with strong \
                 consistency"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the log offset that an output must wait for if it can reveal any write, or 0.
    #[inline]
    pub fn offset_of_all_writes(&self) -> u64 {
        self.engine.durable_offset.required_for_all(self.engine.oplog.end())
    }

    /// Lets the commit offset advance after the log has grown or has been synced.
    #[inline]
    pub fn try_commit(&self) {
        if self.engine.durable_offset.waits_for_commit() {
            self.consensus.get().inspect(|consensus| consensus.log_advanced());
        }
    }

    /// Stops holding replies for commits. The caller holds the global barrier.
    ///
    /// If a demoted primary has uncommitted writes, it disconnects its clients. An error would
    /// make them repeat a write that the new primary may have.
    pub fn end_term(&self, stays_primary: bool) {
        let durable = &self.engine.durable_offset;
        let Some(consensus) = self.consensus.get().filter(|_| durable.waits_for_commit()) else {
            return;
        };
        consensus.end_term();
        if !stays_primary && durable.committed() < self.offset_of_all_writes() {
            tracing::warn!(
                "Disconnecting all clients: this node was demoted with uncommitted writes"
            );
            // A reply may still be on its way to any connection. Workers check the `killed` flag
            // after they have read the release offset.
            self.clients.list().iter().for_each(|client| self.kill_client(client));
        }
        if let Some(cluster) = &self.cluster {
            let kept_offset = if stays_primary { u64::MAX } else { durable.committed() };
            self.messaging.held.end_term(cluster, kept_offset);
        }
        durable.set_waits_for_commit(false);
        self.post_to(WakeSet::ALL, || Message::LogAdvanced);
    }
}

impl From<ConsensusError> for CommandError {
    fn from(error: ConsensusError) -> Self {
        CommandError::text(error.to_string())
    }
}
