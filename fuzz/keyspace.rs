//! The parts of the server's `keyspace` module that represent values.

#[path = "../src/keyspace/entry.rs"]
mod entry;
#[path = "../src/keyspace/obj.rs"]
mod obj;
#[path = "../src/keyspace/str_ref.rs"]
mod str_ref;
#[path = "../src/keyspace/usage.rs"]
mod usage;

pub use entry::{EMBEDDED_BYTES_MAX, Entry, KeyRef, ValueRef};
pub use obj::{Obj, ObjType, Typed, WrongType};
pub use str_ref::StrRef;
pub use usage::Usage;
