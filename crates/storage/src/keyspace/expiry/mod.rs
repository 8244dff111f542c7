//! Expiry of keys, hash fields and set members.

mod delay;
pub(super) mod expire;
pub(super) mod fields;
mod indexed_key;
pub(super) mod recent_expiries;
pub(super) mod replica_keys;
