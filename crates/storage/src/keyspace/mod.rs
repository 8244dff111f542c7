//! Databases, entries, expiry and eviction.
//!
//! [`Store`] owns the shards. [`Keyspace`] is a command's view of the shards that its worker has
//! latched, in the client's database. This module does not know about sockets, RESP or command
//! names.

mod access;
mod admission;
mod blocked;
mod capture;
mod changes;
mod cold_expiries;
mod cold_values;
mod compact;
mod counts;
mod databases;
mod db;
mod db_memory;
mod defrag;
mod demotion;
mod detached;
mod documents;
mod entry;
mod events;
mod evict;
mod expire;
mod fields;
mod flush;
mod immovable;
mod indexes;
mod key;
mod labels;
mod limits;
mod listing;
mod loading;
mod locks;
mod node_demotion;
mod obj;
mod recent_expiries;
mod replica_keys;
mod retained;
mod shard_data;
mod slot_memory;
mod snapshot;
mod store;
mod str_ref;
mod strings;
mod totals;
mod tracking;
mod undo;
mod usage;
pub mod value;
mod view;
mod watch;
mod write_batch;

pub use admission::{Admission, Feedback};
pub use blocked::{BlockedKind, Waiter, Waiters};
pub use changes::Change;
pub use cold_expiries::ColdExpiries;
pub use cold_values::{LoadedValues, Promotion};
pub use compact::{
    Compaction, CompressionStats, Compressor, Depth, Sweep, SweepPosition, SweepStep,
    TemplateStats, Urgency,
};
pub use databases::Databases;
pub use db::{Db, TableId, prefetch_keys};
pub use defrag::ShardDefrag;
pub use demotion::{ClockHand, DemotionScan};
pub use detached::DetachedEntries;
pub use documents::{ChangedDocuments, DatabaseReset, DocumentReader, DocumentReaders, SEARCH_DB};
pub use entry::{
    EMBEDDED_BYTES_MAX, Entry, Expanded, Expansions, HashRef, KeyRef, Occasion, ValueRef,
    pending_list_bytes,
};
pub use events::{Event, Invalidation, Subkeys};
pub use evict::{
    CandidateState, DbFilter, EVICTION_BATCH_MAX, EvictableCounts, EvictionCandidate,
    EvictionOrder, EvictionPool, EvictionScope,
};
pub use expire::{ExpiryPolicy, VolatileCounts};
pub use fields::{may_have_field_ttls, may_have_member_ttls};
pub use immovable::{ImmovableValue, ImmovableValues};
pub use key::{Key, KeyHint, KeyId, key_slot};
pub use labels::Labels;
pub use limits::FromConfig;
pub use listing::{KeyCollector, KeyNames};
pub use loading::DuplicateKey;
pub use locks::{LockSet, LockedKeys};
pub use node_demotion::demote_nodes;
pub use obj::{Obj, ObjType, Typed, WrongType};
pub use replica_keys::ReplicaKeys;
pub use shard_data::ShardData;
pub use slot_memory::SlotMeasurement;
pub use snapshot::{Block, ColdBytes, EntrySink, RemovedTables};
pub use store::Store;
pub use str_ref::StrRef;
pub use totals::{CountChanges, KeyTotals, ShardHints};
pub use tracking::{TrackingState, TrackingTable};
pub use tsubame_config::{KeyEvent, NotifyClass};
pub use usage::Usage;
pub use view::{Effects, FlushedTables, Keyspace, LookupMark, ReadyKey};
pub use watch::{WatchFlag, Watchers};
pub use write_batch::{NodeRun, WriteBatch};
