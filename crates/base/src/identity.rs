//! The server that Tsubame presents itself as.

/// Selects between Redis 8.8 and Valkey 9.1 wherever clients can tell them apart.
///
/// The commands and options of both servers are available in both cases. The identity never changes
/// the effect of a replayed command. See `docs/internals/identity.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Identity {
    #[default]
    Redis,
    Valkey,
}

impl Identity {
    #[inline]
    pub fn is_redis(self) -> bool {
        self == Self::Redis
    }

    /// Returns the value that belongs to this identity.
    #[inline]
    pub fn select<T>(self, redis: T, valkey: T) -> T {
        if self.is_redis() { redis } else { valkey }
    }

    /// Returns the product name as it appears in error messages.
    pub fn name(self) -> &'static str {
        self.select("Redis", "Valkey")
    }
}
