//! The memory limit of a slot import. The server enforces it, and the cluster tool plans with it.

/// The error for a `NOEVICT` import that does not fit.
pub const NO_ROOM_FOR_IMPORT: &str = "The slots do not fit into the target's maxmemory";

/// Returns the memory that the target of a `NOEVICT` migration may use. The remaining 5% are for
/// the requests that follow the migration.
pub fn import_memory_max(maxmemory: u64) -> u64 {
    maxmemory - maxmemory / 20
}
