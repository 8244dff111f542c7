//! The cache for TLS session resumption (`tls-session-cache-size` and `tls-session-cache-timeout`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::server::{ServerSessionMemoryCache, StoresServerSessions};

/// A session cache with expiry. Each session is stored with its creation time.
#[derive(Debug)]
pub(super) struct SessionCache {
    sessions: Arc<ServerSessionMemoryCache>,
    lifetime: Duration,
    epoch: Instant,
}

/// The size of the timestamp that precedes a stored session.
const TIMESTAMP_BYTES: usize = 8;

impl SessionCache {
    pub(super) fn new(len_max: usize, lifetime_seconds: u64) -> Self {
        let sessions = ServerSessionMemoryCache::new(len_max);
        Self { sessions, lifetime: Duration::from_secs(lifetime_seconds), epoch: Instant::now() }
    }

    /// Returns the stored session unless it has expired.
    fn unexpired(&self, stored: &[u8]) -> Option<Vec<u8>> {
        let (started, session) = stored.split_first_chunk::<TIMESTAMP_BYTES>()?;
        let started = Duration::from_millis(u64::from_le_bytes(*started));
        (self.epoch.elapsed() < started + self.lifetime).then(|| session.to_vec())
    }
}

impl StoresServerSessions for SessionCache {
    fn put(&self, key: Vec<u8>, session: Vec<u8>) -> bool {
        let now = self.epoch.elapsed().as_millis() as u64;
        self.sessions.put(key, [&now.to_le_bytes(), session.as_slice()].concat())
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.unexpired(&self.sessions.get(key)?)
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.unexpired(&self.sessions.take(key)?)
    }

    fn can_cache(&self) -> bool {
        self.sessions.can_cache()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_can_be_resumed_until_it_expires() {
        let check = |lifetime: u64, expected: Option<Vec<u8>>| {
            let cache = SessionCache::new(100, lifetime);
            assert!(cache.put(vec![1], vec![7, 7]));
            assert_eq!(cache.get(&[1]), expected);
            assert_eq!(cache.take(&[1]), expected);
            assert_eq!(cache.get(&[1]), None);
        };
        check(60, Some(vec![7, 7]));
        check(0, None);
    }
}
