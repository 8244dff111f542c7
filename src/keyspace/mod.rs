//! Databases, entries, expiry: what a running command sees of the data.
//!
//! [`Store`] holds the shards; [`Keyspace`] is the view that a command gets of the shards its
//! thread holds, in the client's database. Knows nothing of sockets, RESP or command names.

mod access;
mod arrival;
mod blocked;
mod changes;
mod counts;
mod db;
mod entry;
mod events;
mod evict;
mod expire;
mod fields;
mod flush;
mod key;
mod leaving;
mod limits;
mod listing;
mod loan;
mod obj;
mod replica_keys;
mod shard_data;
mod store;
mod str_ref;
mod strings;
mod tracked;
mod undo;
mod usage;
mod view;
mod walk;
mod watch;

pub use arrival::Duplicate;
pub use blocked::{BlockedKind, Waiter, Waiters};
pub use db::{Db, TableId};
pub use entry::{EMBEDDED_BYTES_MAX, Entry, KeyRef, ValueRef};
pub use events::{Event, NotifyClass, StaleKey};
pub use evict::{Candidate, Census, Pool, Verdict};
pub use expire::{Expired, Volatile};
pub use key::{Key, KeyHint, key_slot};
pub use leaving::Leaving;
pub use listing::{Lister, Names};
pub use loan::Loan;
pub use obj::{Obj, ObjType, Typed, WrongType};
pub use replica_keys::ReplicaKeys;
pub use shard_data::ShardData;
pub use store::Store;
pub use str_ref::StrRef;
pub use tracked::{Tracked, Tracking};
pub use usage::Usage;
pub use view::{Effects, Flushed, Keyspace, ReadyKey};
pub use walk::{Block, Emptied, Sink};
pub use watch::{WatchFlag, Watchers};
