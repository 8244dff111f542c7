//! Decides whether work that no client has requested may write.
//!
//! Every condition stops every writer, unless that writer names it as an exception.

use tsubame_consensus::Admission;

use super::Restrictions;
use crate::dispatch::Executor;
use crate::server::{RejectReason, Server};

/// Work that appends to the log without passing the admission checks of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackgroundWriter {
    Expiry,
    Eviction,
    SharedFunctions,
    /// Applies the search definitions of a cluster.
    SearchCatalog,
    /// Moves the records of change feeds to their streams.
    FeedDelivery,
    /// Counts the idle time of `TEMPORARY` indexes, which passes only while clients could use them.
    IndexTimer,
}

impl BackgroundWriter {
    /// Returns the conditions of the server that stop this writer at a Unix time in milliseconds.
    #[inline]
    pub fn obstacles(self, server: &Server, now_ms: u64) -> Restrictions {
        use Restrictions as R;
        let heeded = !self.exceptions();
        let when = |flag, holds: &dyn Fn() -> bool| {
            if heeded.contains(flag) && holds() { flag } else { R::empty() }
        };
        R::of_server(server, now_ms) & heeded
            | when(R::LOADING, &|| {
                server.status.is_rejecting(RejectReason::Loading) || server.config.replay_only.get()
            })
            | when(R::IMPORT_MODE, &|| server.config.import_mode.get())
            | when(R::NO_LEASE, &|| server.data_admission() != Admission::Run)
            | when(R::FEW_COPIES, &|| server.strong().is_some_and(|it| it.lacks_copies()))
            | when(R::RECOVERY, &|| {
                server.cluster().is_some_and(|cluster| {
                    !server.replication.is_enabled() || cluster.read(|it| it.is_recovering())
                })
            })
    }

    #[inline]
    fn exceptions(self) -> Restrictions {
        use Restrictions as R;
        let for_fast_paths = R::MINORITY | R::BUS_FULL;
        let harmless = R::SNAPSHOT | R::INDEXING | R::OUTBOX | R::GENERAL_PATH | for_fast_paths;
        // These refuse new data from clients. As in Redis, they do not stop the server's own writes.
        let for_clients = harmless | R::MEMORY | R::PERSISTENCE | R::BUSY_SCRIPT;
        // A recovery compares the offset of the loaded data, without later deletions.
        let for_deletions = for_clients | R::FEW_REPLICAS | R::RECOVERY;
        match self {
            Self::Expiry => for_deletions,
            // `replica-ignore-maxmemory` decides for a replica, and import mode acts as `noeviction`.
            Self::Eviction => for_deletions | R::REPLICA | R::PRIMARY_DOWN | R::IMPORT_MODE,
            Self::SharedFunctions | Self::FeedDelivery => {
                for_clients | R::FEW_REPLICAS | R::IMPORT_MODE
            }
            Self::SearchCatalog => for_clients | R::IMPORT_MODE,
            Self::IndexTimer => harmless | R::IMPORT_MODE,
        }
    }
}

impl Executor {
    /// Returns `true` if nothing stops `writer` at the time of this executor.
    #[inline]
    pub fn may_write(&self, writer: BackgroundWriter) -> bool {
        writer.obstacles(&self.server, self.now_ms).is_empty()
            && (writer.exceptions().contains(Restrictions::MEMORY)
                || !self.worker.eviction.pressure.limits_writes())
    }
}

#[cfg(test)]
mod tests {
    use super::BackgroundWriter::*;
    use super::*;

    #[test]
    fn each_condition_stops_these_writers() {
        let all = [Expiry, Eviction, SharedFunctions, SearchCatalog, FeedDelivery, IndexTimer];
        for (name, condition) in Restrictions::all().iter_names() {
            let expected: &[_] = match name {
                "PAUSE" | "LOADING" | "NO_LEASE" | "FEW_COPIES" => &all,
                "REPLICA" | "PRIMARY_DOWN" => {
                    &[Expiry, SharedFunctions, SearchCatalog, FeedDelivery, IndexTimer]
                }
                "RECOVERY" => &[SharedFunctions, SearchCatalog, FeedDelivery, IndexTimer],
                "FEW_REPLICAS" => &[SearchCatalog, IndexTimer],
                "MEMORY" | "PERSISTENCE" | "BUSY_SCRIPT" => &[IndexTimer],
                "IMPORT_MODE" => &[Expiry],
                "SNAPSHOT" | "INDEXING" | "OUTBOX" | "GENERAL_PATH" => &[],
                "MINORITY" | "BUS_FULL" => &[],
                _ => panic!("{name} has no row"),
            };
            let stopped = all.into_iter().filter(|it| !it.exceptions().contains(condition));
            assert_eq!(Vec::from_iter(stopped), expected, "{name}");
        }
    }
}
