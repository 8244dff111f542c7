//! LRU and LFU information in the portable form used by RDB files and `RESTORE`.

/// The decoded access bits of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    /// Seconds since the last access.
    Idle(u64),
    /// The LFU counter.
    Frequency(u8),
    /// The key has the flag `NO-EVICT` of `BLESS`, so its accesses do not matter.
    Blessed,
}
