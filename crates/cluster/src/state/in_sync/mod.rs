//! The in-sync list: the replicas of a primary that have every acknowledged write.
//!
//! The primary decides which replicas its replies wait for ([`primary`]). The other nodes store its
//! list, confirm it, and do not elect a stale replica over a listed one ([`voter`]). This module
//! exchanges the lists. See `docs/internals/replica-wait.md`.

mod primary;
mod voter;

pub use primary::ReplicaLink;

use super::{Cluster, Output};
use crate::message::{
    Extension, Header, HeartbeatKind, InSyncList, ListPurpose, MessageFlags, NodeFlags,
};
use crate::node::{LinkId, NodeKey, WaitMode};

#[derive(Debug, Default)]
pub(super) struct InSyncState {
    /// Set while this node is a primary that waits for its replicas.
    term: Option<primary::Term>,
    /// A known node is a Redis or Valkey server, or an earlier version.
    is_mixed: bool,
    /// What other nodes were last told: the message flags of this module, and `NOFAILOVER`.
    announced: Option<(MessageFlags, bool)>,
}

impl Cluster {
    /// Returns `true` if this node, as a primary, waits for its replicas before it replies.
    pub fn waits_for_replicas(&self) -> bool {
        self.settings.waits_for_replicas && !self.in_sync.is_mixed && self.uses_in_sync_lists()
    }

    /// Returns `true` if a node that cannot wait for replicas keeps the cluster asynchronous.
    pub fn is_mixed(&self) -> bool {
        self.in_sync.is_mixed
    }

    /// Returns `true` if this replica must acknowledge the stream as soon as it receives it.
    pub fn must_send_receipts(&self) -> bool {
        let is_awaited = |primary| self.node(primary).wait_mode.may_wait();
        self.uses_in_sync_lists()
            && !self.settings.replica_no_failover
            && self.myself().replica_of.is_some_and(is_awaited)
    }

    /// Each primary decides for itself whether the cluster is mixed, so that is no condition here.
    /// After a restart, it may not know of a node that is down.
    fn uses_in_sync_lists(&self) -> bool {
        !self.settings.is_group && !self.is_managed() && !self.is_observer
    }

    /// Returns the newest known list of `primary`, if that node waits for its replicas.
    pub(super) fn in_sync_list(&self, primary: NodeKey) -> Option<&InSyncList> {
        self.node(primary).in_sync.as_ref().filter(|_| self.uses_in_sync_lists())
    }

    /// Returns `Some(true)` if the list of its primary has the replica `key`, `Some(false)` if that
    /// replica is stale, and `None` if there is no list.
    pub(super) fn is_listed(&self, key: NodeKey) -> Option<bool> {
        let node = self.node(key);
        Some(self.in_sync_list(node.replica_of?)?.replicas.contains(&node.id))
    }

    pub(super) fn in_sync_flags(&self) -> MessageFlags {
        let mut flags = MessageFlags::IN_SYNC_LISTS;
        flags.set(MessageFlags::ASYNC, !self.waits_for_replicas());
        flags.set(MessageFlags::UNFIT, self.is_unfit());
        flags
    }

    /// Tells all nodes at once of a change that decides votes, replies or the successor at a shutdown.
    pub(super) fn announce_in_sync_flags(&mut self) {
        let state = (self.in_sync_flags(), self.myself().has_flag(NodeFlags::NOFAILOVER));
        let has_changed = self.in_sync.announced.replace(state).is_some_and(|old| old != state);
        self.deferred.broadcast_pong |= has_changed && !self.is_observer;
    }

    pub(super) fn record_in_sync_flags(&mut self, sender: NodeKey, header: &Header) {
        let (flags, now) = (header.message_flags, self.now);
        let mode = match () {
            () if !flags.contains(MessageFlags::IN_SYNC_LISTS) => WaitMode::Unsupported,
            () if flags.contains(MessageFlags::ASYNC) => WaitMode::Async,
            () => WaitMode::Waiting,
        };
        let node = self.node_mut(sender);
        node.is_unfit = flags.contains(MessageFlags::UNFIT);
        let is_recovering = flags.contains(MessageFlags::RECOVERING);
        node.recovering_since = is_recovering.then(|| node.recovering_since.unwrap_or(now));
        if mode != WaitMode::Waiting {
            node.in_sync = None;
        }
        if std::mem::replace(&mut node.wait_mode, mode) != mode {
            self.update_mixed();
        }
    }

    /// Called when a node has changed its mode or has been deleted.
    pub(super) fn update_mixed(&mut self) {
        self.in_sync.is_mixed =
            self.nodes.values().any(|node| node.wait_mode == WaitMode::Unsupported);
    }

    /// Returns the lists for a heartbeat to `receiver`: that of this shard, and that of its own.
    /// Lists thus reach every voter even after their primary has failed.
    pub(super) fn in_sync_extensions(&self, receiver: NodeKey) -> Vec<Extension> {
        if !matches!(self.node(receiver).wait_mode, WaitMode::Waiting | WaitMode::Async) {
            return Vec::new();
        }
        let (mine, theirs) = (self.primary_of(self.myself), self.primary_of(receiver));
        let extension = |primary| {
            let purpose = match () {
                () if self.is_myself(primary) && self.needs_confirmation_of(receiver) => {
                    ListPurpose::Request
                }
                () if primary == receiver && self.may_confirm(primary) => ListPurpose::Confirmation,
                () => ListPurpose::Report,
            };
            Some(Extension::InSync(self.in_sync_list(primary)?.clone(), purpose))
        };
        [mine].into_iter().chain((theirs != mine).then_some(theirs)).filter_map(extension).collect()
    }

    /// Applies the lists in a heartbeat, and answers a request for a confirmation on its link.
    pub(super) fn process_in_sync_lists(
        &mut self,
        sender: NodeKey,
        link: LinkId,
        header: &Header,
        extensions: &[Extension],
    ) {
        let mut is_requested = false;
        for extension in extensions {
            let Extension::InSync(list, purpose) = extension else { continue };
            let Some(primary) = self.find(&list.primary) else { continue };
            let node = self.node_mut(primary);
            if primary == sender && header.slots.difference(&node.slots).is_empty() {
                node.accepted_list_serial = list.serial.max(node.accepted_list_serial);
            }
            if self.is_myself(primary) && self.has_proposed_list() {
                self.handle_own_list(sender, list, *purpose);
            } else {
                self.store_list(sender, primary, list);
            }
            is_requested |= primary == sender && *purpose == ListPurpose::Request;
        }
        if is_requested && self.may_confirm(sender) {
            self.send_heartbeat(link, HeartbeatKind::Pong);
        }
    }

    /// Discards the list of a node that has changed its role. It was about an earlier term.
    pub(super) fn forget_in_sync_list(&mut self, key: NodeKey) {
        self.node_mut(key).in_sync = None;
        if self.is_myself(key) {
            self.in_sync.term = None;
            self.outputs.push(Output::AwaitedReplicasChanged);
        }
    }
}
