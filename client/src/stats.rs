//! Client counters: topology requests, redirections, retries, connections and caching.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Cumulative counters of a client and its clones. See [`Client::stats`].
        ///
        /// [`Client::stats`]: crate::Client::stats
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
        #[non_exhaustive]
        pub struct Stats { $($(#[$doc])* pub $name: u64,)* }

        #[derive(Debug, Default)]
        pub(crate) struct Counters { $(pub(crate) $name: Counter,)* }

        impl Counters {
            pub(crate) fn read(&self) -> Stats {
                Stats { $($name: self.$name.0.load(Ordering::Relaxed),)* }
            }
        }
    };
}

counters! {
    /// Topology requests sent, including those at startup. With Sentinel, each discovery counts
    /// once, although it queries all sentinels.
    topology_requests,
    /// The maximum number of topology requests that were in flight at the same time.
    topology_in_flight_max,
    /// Topology requests after startup that returned a topology.
    topology_answers,
    /// The sequence number, starting at 1, of the latest topology request that was fully processed.
    /// Its topology was unchanged, adopted or rejected, and any confirmation by other nodes has
    /// finished.
    topology_settled,
    /// Topologies adopted, including the initial one.
    topology_published,
    /// Topologies rejected after startup because they were invalid, belonged to another cluster or
    /// were not confirmed by another node.
    topology_rejected,
    /// `MOVED` redirections received.
    moved,
    /// `ASK` redirections received.
    ask,
    /// Backoff delays before another attempt. The client backs off after `TRYAGAIN`, `LOADING`,
    /// `CLUSTERDOWN`, `MASTERDOWN` and errors caused by a role change (such as `READONLY`), before
    /// a retry after a connection failure, and before each redirection of a command except the
    /// first.
    backoffs,
    /// Retries after a shared connection failed. The commands of a batch that go to the same node
    /// count once.
    retries,
    /// Attempts to open a shared connection.
    dials,
    /// Shared connections that were lost or replaced.
    disconnects,
    /// Replies that were discarded because the caller had timed out or dropped the future.
    orphans,
    /// Commands that found no room in a connection's queue, or no dedicated connection, in time.
    overloaded,
    /// Requests that timed out after they were handed to a connection for writing. A transaction
    /// counts once, and a batch once per connection. Requests that time out earlier, such as while
    /// waiting for a connection, are not counted.
    timeouts,
    /// Requests rejected because the circuit breaker of their node was open.
    circuit_rejected,
    /// Requests that asked another node whether an unreachable or silent primary was replaced.
    probes,
    /// Failovers that such a probe detected, or that Sentinel reported.
    promotions,
    /// Attempts to open a dedicated connection for a blocking command, `WATCH` or `WAIT`.
    exclusive_dials,
    /// Connections that were reauthenticated after the credentials changed.
    reauthentications,
    /// Reads served from the client-side cache.
    cache_hits,
    /// Cacheable reads that were not in the client-side cache.
    cache_misses,
    /// Cache entries removed by invalidation messages from a server, or by writes of this client.
    cache_invalidations,
    /// Reads routed to a replica.
    replica_reads,
    /// Requests to primaries for the replication lag. They share the rate limit of topology
    /// requests.
    lag_requests,
    /// The number of times that a replica was skipped for a read because its lag was too large or
    /// unknown. A read counts once for each skipped replica.
    lagging_reads,
}

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn update_max(&self, n: u64) {
        self.0.fetch_max(n, Ordering::Relaxed);
    }
}
