//! Admission for the fast paths: windows, consecutive `PUBLISH` requests and pipelined transactions.
//!
//! These paths reject nothing. They leave every command that a [`FastPass`] does not admit to
//! [`admit`](super::admit).

use tsubame_consensus::Admission;

use super::Restrictions;
use crate::dispatch::executor::Executor;
use crate::server::command::Flags;
use crate::server::{Client, Server};
use crate::session::ClientFlags;

/// The conditions that affect only some commands, and the flags of those commands. Any other
/// condition closes the fast paths.
const PARTIAL: [(Restrictions, Flags); 4] = [
    (Restrictions::MEMORY, Flags::DENYOOM),
    (DELAYS_WRITES.union(Restrictions::REPLICA), Flags::DENYOOM.union(Flags::WRITE)),
    (Restrictions::MINORITY, Flags::WRITE),
    (Restrictions::BUS_FULL, Flags::PUBSUB),
];

const DELAYS_WRITES: Restrictions =
    Restrictions::SNAPSHOT.union(Restrictions::INDEXING).union(Restrictions::OUTBOX);

/// The proof that the state of the server lets some commands skip the general admission. It is
/// valid until the next commit.
#[derive(Debug, Clone, Copy)]
pub struct FastPass {
    excluded_commands: Flags,
    excluded_clients: ClientFlags,
}

impl Restrictions {
    /// Returns `None` if no command may take a fast path now.
    #[inline]
    pub fn fast_pass(executor: &Executor) -> Option<FastPass> {
        if executor.is_in_batch() { Self::of(executor).to_pass() } else { None }
    }

    #[inline]
    fn to_pass(self) -> Option<FastPass> {
        let mut excluded_clients = ClientFlags::SLOW_PATH;
        if self.contains(Self::REPLICA) {
            excluded_clients |= ClientFlags::CAPA_REDIRECT;
        }
        Some(FastPass { excluded_commands: self.excluded_flags()?, excluded_clients })
    }

    #[inline]
    fn excluded_flags(mut self) -> Option<Flags> {
        let mut excluded = Flags::empty();
        if self.is_empty() {
            return Some(excluded);
        }
        for (conditions, flags) in PARTIAL {
            if self.intersects(conditions) {
                excluded |= flags;
                self.remove(conditions);
            }
        }
        self.is_empty().then_some(excluded)
    }
}

impl FastPass {
    /// Returns `true` if a client may run commands with these flags. In a cluster or a replication
    /// group, [`FastPass::count_served`] must follow.
    #[inline]
    pub fn admits(self, client: &Client, flags: Flags) -> bool {
        !client.flags.intersects(self.excluded_clients) && !flags.intersects(self.excluded_commands)
    }

    /// Like [`FastPass::admits`], for a path that does not look at the client between its commands.
    #[inline]
    pub fn admits_all(self, client: &Client, flags: Flags) -> bool {
        self.admits(client, flags)
            // Tracking has state that each command changes.
            && !client.flags.intersects(ClientFlags::TRACKING)
            // Only the general path puts messages between the replies.
            && !client.info.has_pending_pushes()
            && !client.is_killed()
    }

    /// Like [`FastPass::admits_all`], for `PUBLISH` outside a transaction.
    #[inline]
    pub fn admits_publish(self, server: &Server, client: &Client, flags: Flags) -> bool {
        self.admits_all(client, flags)
            // The channels are not checked.
            && client.is_unrestricted()
            // Each message can fill a link of the bus.
            && server.cluster().is_none()
            // The replies would have to wait for the log.
            && !server.engine.durable_offset.holds_replies()
    }

    /// Returns how many of the leading `commands`, given as flags and slots, this node certainly
    /// serves. Their shards must be latched, so that no slot moves before they run.
    #[inline]
    pub fn count_served(
        self,
        server: &Server,
        commands: impl ExactSizeIterator<Item = (Flags, u16)>,
    ) -> usize {
        let Some(cluster) = server.cluster() else { return commands.len() };
        let map = cluster.map();
        let mut conditions = Restrictions::empty();
        conditions.set(Restrictions::NO_LEASE, server.data_admission() != Admission::Run);
        conditions.set(Restrictions::MINORITY, !cluster.is_writable(server.clock.raw()));
        conditions.set(Restrictions::BUS_FULL, cluster.has_backpressure());
        let Some(excluded) = conditions.excluded_flags() else { return 0 };
        let is_served = |&(flags, slot): &(Flags, u16)| {
            !flags.intersects(excluded) && (!server.is_cluster() || map.is_stable(slot))
        };
        commands.take_while(is_served).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_condition_excludes_its_commands_or_all() {
        use Restrictions as R;
        let writes = Flags::DENYOOM | Flags::WRITE;
        for (conditions, expected) in [
            (R::empty(), Some(Flags::empty())),
            (R::MEMORY, Some(Flags::DENYOOM)),
            (R::MEMORY | R::SNAPSHOT, Some(writes)),
            (R::REPLICA, Some(writes)),
            (R::MINORITY | R::BUS_FULL, Some(Flags::WRITE | Flags::PUBSUB)),
            (R::MEMORY | R::PAUSE, None),
            (R::REPLICA | R::PRIMARY_DOWN, None),
            (R::NO_LEASE, None),
        ] {
            let excluded = conditions.excluded_flags();
            assert_eq!(
                excluded.map(|it| it.bits()),
                expected.map(|it| it.bits()),
                "{conditions:?}"
            );
        }
    }
}
