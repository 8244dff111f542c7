//! Propagates the effects of consumer group reads and claims.
//!
//! Replicas and the AOF receive the individual deliveries, because replaying the command at another
//! time would select different entries.

use tsubame_storage::keyspace::{Key, Keyspace};
use tsubame_types::stream::{Group, PendingEntry, StreamId};

/// Propagates the changes that a command made for one consumer of one group.
pub(super) struct GroupPropagator<'a, 'k> {
    pub(super) ks: &'a mut Keyspace<'k>,
    pub(super) key: &'a Key<'a>,
    pub(super) group: &'a [u8],
    pub(super) consumer: &'a [u8],
}

/// Records a command's changes to the pending entries list (PEL) of a group.
#[derive(Debug, Default)]
pub(super) struct PelChanges {
    is_enabled: bool,
    delivered: Vec<(StreamId, PendingEntry)>,
    released: Vec<StreamId>,
}

impl PelChanges {
    /// Creates a recorder. It records nothing while the operation log is disabled.
    pub(super) fn new(ks: &Keyspace<'_>) -> Self {
        Self { is_enabled: ks.effects.log.is_enabled, ..Self::default() }
    }

    pub(super) fn deliver(&mut self, group: &mut Group, id: StreamId, delivery: PendingEntry) {
        group.set_pending(id, delivery);
        if self.is_enabled {
            self.delivered.push((id, delivery));
        }
    }

    /// Removes an entry from the PEL. Returns `false` if it was not pending.
    pub(super) fn release(&mut self, group: &mut Group, id: StreamId) -> bool {
        let was_pending = group.remove_pending(id).is_some();
        if was_pending && self.is_enabled {
            self.released.push(id);
        }
        was_pending
    }
}

/// The read position of a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct GroupProgress {
    last_id: StreamId,
    read: Option<i64>,
}

impl GroupProgress {
    pub(super) fn from_group(group: &Group) -> Self {
        Self { last_id: group.last_id, read: group.entries_read }
    }
}

impl GroupPropagator<'_, '_> {
    /// Propagates the recorded changes instead of the original command. `progress` is the group's
    /// position before and after the command.
    pub(super) fn propagate(
        self,
        changes: &PelChanges,
        is_new_consumer: bool,
        progress: (GroupProgress, GroupProgress),
    ) {
        let Self { ks, key, group, consumer } = self;
        ks.prevent_propagation();
        if !changes.is_enabled {
            return;
        }
        // XCLAIM creates the consumer implicitly, so this is needed only without deliveries.
        if is_new_consumer && changes.delivered.is_empty() {
            ks.propagate_as(|cmd| {
                let cmd = cmd.arg("XGROUP").arg("CREATECONSUMER");
                cmd.arg(key.bytes).arg(group).arg(consumer)
            });
        }
        if !changes.released.is_empty() {
            ks.propagate_as(|cmd| {
                let cmd = cmd.arg("XACK").arg(key.bytes).arg(group);
                changes.released.iter().fold(cmd, |cmd, id| cmd.arg(&*id.to_text()))
            });
        }
        let (before, after) = progress;
        for &(id, PendingEntry { delivered_at_ms: at_ms, delivery_count: count, .. }) in
            &changes.delivered
        {
            // A newly delivered entry was the group's last ID at that point.
            let last_id = if id > before.last_id { id.min(after.last_id) } else { after.last_id };
            // RETRYCOUNT is signed, and a delivery after XNACK FATAL exceeds its range.
            let count = count.min(i64::MAX as u64);
            ks.propagate_as(|cmd| {
                let cmd = cmd.arg("XCLAIM").arg(key.bytes).arg(group).arg(consumer);
                let cmd = cmd.arg("0").arg(&*id.to_text()).arg("TIME").number(at_ms);
                let cmd = cmd.arg("RETRYCOUNT").number(count).arg("FORCE").arg("JUSTID");
                cmd.arg("LASTID").arg(&*last_id.to_text())
            });
        }
        if before != after {
            ks.propagate_as(|cmd| {
                let cmd = cmd.arg("XGROUP").arg("SETID").arg(key.bytes).arg(group);
                let cmd = cmd.arg(&*after.last_id.to_text()).arg("ENTRIESREAD");
                cmd.number(after.read.unwrap_or(-1))
            });
        }
    }
}
