//! Eviction, defragmentation, and the memory of databases and slots.

pub(super) mod access;
pub(super) mod admission;
pub(super) mod db_memory;
pub(super) mod defrag;
pub(super) mod evict;
pub(super) mod slot_memory;
