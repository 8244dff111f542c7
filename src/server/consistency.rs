//! The effects of strong consistency on commands and replies. The consensus service decides about
//! terms and commits; see `docs/internals/strong-consistency.md`.

use tsubame_base::shard::WakeSet;
use tsubame_consensus::{Admission, Consensus, ConsensusError};

use super::command::{CommandError, CommandResult};
use super::{Client, Server};
use crate::session::{ClientFlags, Message};

impl Server {
    /// Returns the slots of which this node has all keys, or `None` outside a cluster.
    pub fn served_slots(&self) -> Option<tsubame_cluster::SlotSet> {
        let (mut slots, store) =
            (self.sharding()?.map().stable_slots().clone(), &self.engine.store);
        if store.has_hidden_slots() {
            let hidden = (0..store.shards.count()).flat_map(|shard| store.hidden_slots(shard));
            hidden.for_each(|slot| _ = slots.remove(slot));
        }
        Some(slots)
    }

    /// Returns the consensus service if strong consistency is in effect.
    #[inline]
    pub fn strong(&self) -> Option<&Consensus> {
        self.consensus().map(|it| &**it).filter(|it| it.is_strong())
    }

    /// Returns what to do with a request that accesses data. A primary needs a lease for it.
    #[inline]
    pub fn data_admission(&self) -> Admission {
        match self.consensus().map_or(Admission::Run, |it| it.admission()) {
            Admission::Run => Admission::Run,
            _ if self.cluster().is_some_and(|it| !it.map().is_primary()) => {
                // Sentinel clients cannot tell that they read from a node without the data.
                let has_data = || self.consensus().is_some_and(|it| it.has_copy());
                if self.is_cluster() || has_data() { Admission::Run } else { Admission::Refuse }
            }
            admission => admission,
        }
    }

    /// Returns the error for a request that got [`Admission::Refuse`].
    pub fn no_lease_error(&self) -> CommandError {
        match self.is_cluster() {
            true => {
                CommandError::ClusterDown("The shard has no primary that can serve consistently")
            }
            false => CommandError::NotInSync,
        }
    }

    /// Disconnects a client of a replication group after a `reply` which means that it uses the
    /// wrong node. Some Sentinel clients look for the primary only when they connect.
    pub fn close_if_misdirected(&self, client: &mut Client, reply: &[u8]) {
        if self.is_group()
            && [&b"-READONLY "[..], b"-MASTERDOWN "].iter().any(|it| reply.starts_with(it))
        {
            client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
        }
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
            self.consensus().inspect(|consensus| consensus.log_advanced());
        }
    }

    /// Stops holding replies for commits. The caller holds the global barrier.
    ///
    /// If a demoted primary has uncommitted writes, it disconnects its clients. An error would
    /// make them repeat a write that the new primary may have. In a replication group it always
    /// does, so that they look for the new primary.
    pub(crate) fn end_term(&self, stays_primary: bool) {
        let durable = &self.engine.durable_offset;
        if let Some(consensus) = self.consensus() {
            consensus.end_term();
        }
        let has_uncommitted = durable.committed() < self.offset_of_all_writes();
        if !stays_primary && (has_uncommitted || self.is_group()) {
            self.disconnect_all_clients(if has_uncommitted {
                " with uncommitted writes"
            } else {
                ""
            });
        }
        if let Some(cluster) = self.cluster() {
            let kept_offset = if stays_primary { u64::MAX } else { durable.committed() };
            self.messaging.held.end_term(cluster, kept_offset);
        }
        self.set_term(None);
        self.post_to(WakeSet::ALL, || Message::LogAdvanced);
    }

    /// Keeps all held replies from being sent after a demotion. `detail` is for the log.
    pub fn disconnect_all_clients(&self, detail: &str) {
        tracing::warn!("Disconnecting all clients: this node was demoted{detail}");
        // A reply may still be on its way to any connection. Workers check the `killed` flag after
        // they have read the release offset.
        self.clients.list().iter().for_each(|client| self.kill_client(client));
    }
}

impl From<ConsensusError> for CommandError {
    fn from(error: ConsensusError) -> Self {
        CommandError::text(error.to_string())
    }
}
