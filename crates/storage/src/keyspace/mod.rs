//! Databases, entries, expiry and eviction.
//!
//! [`Store`] owns the shards. [`Keyspace`] is a command's view of the shards that its worker has
//! latched, in the client's database. This module does not know about sockets, RESP or command
//! names.

mod bulk;
mod changes;
mod compact;
mod expiry;
mod layout;
mod memory;
mod store;
mod strings;
#[cfg(test)]
mod tests;
mod tiering;
mod transaction;
mod view;

pub use crate::key::{Key, KeyHint, KeyId, key_slot, pattern_slot};
pub use bulk::listing::{KeyCollector, KeyNames};
pub use bulk::loading::DuplicateKey;
pub use bulk::snapshot::{Block, ColdBytes, EntrySink, RemovedTables};
pub use changes::blocked::{BlockedKind, KeySet, Waiter, Waiters};
pub use changes::documents::{
    ChangedDocuments, DatabaseReset, DocumentReader, DocumentReaders, SEARCH_DB,
};
pub use changes::events::{Event, Invalidation, Subkeys};
pub use changes::hook::Change;
pub use changes::tracking::{TrackingState, TrackingTable};
pub use changes::watch::{WatchFlag, Watchers};
pub use compact::{AuditScan, Compaction, Depth, Overflow, Sweep, SweepPosition, SweepStep};
pub use expiry::expire::{ExpiryPolicy, VolatileCounts};
pub use expiry::fields::{may_have_field_ttls, may_have_member_ttls};
pub use expiry::replica_keys::ReplicaKeys;
pub use layout::databases::Databases;
pub use layout::db::{Db, TableId, prefetch_keys};
pub use layout::shard_data::ShardData;
pub use layout::totals::{CountChanges, KeyTotals, ShardHints};
pub use memory::admission::{Admission, Feedback};
pub use memory::defrag::ShardDefrag;
pub use memory::evict::{
    CandidateState, DbFilter, EVICTION_BATCH_MAX, EvictableCounts, EvictionCandidate,
    EvictionOrder, EvictionPool, EvictionScope,
};
pub use memory::slot_memory::SlotMeasurement;
pub use store::Store;
pub use tiering::cold_expiries::ColdExpiries;
pub use tiering::cold_values::{LoadedValues, Promotion};
pub use tiering::demotion::{ClockHand, DemotionScan};
pub use tiering::immovable::{ImmovableValue, ImmovableValues};
pub use tiering::node_demotion::demote_nodes;
pub use tiering::write_batch::{NodeRun, WriteBatch};
pub use transaction::detached::DetachedEntries;
pub use transaction::locks::{LockSet, LockedKeys};
pub use tsubame_config::{KeyEvent, NotifyClass};
pub use view::{Effects, FlushedTables, Keyspace, LookupMark, ReadyKey};

// Other crates use values only through the keyspace.
pub use crate::object::*;
