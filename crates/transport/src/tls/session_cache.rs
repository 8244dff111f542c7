//! The cache for TLS session resumption (`tls-session-cache-size` and `tls-session-cache-timeout`).

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustls::server::StoresServerSessions;
use tsubame_base::sys::Buffer;

/// A session cache with expiry that grows on demand. That of rustls allocates its whole capacity at
/// once, which is 2 MB by default.
pub(super) struct SessionCache {
    sessions: Mutex<Sessions>,
    len_max: usize,
    lifetime: Duration,
}

#[derive(Default)]
struct Sessions {
    by_key: HashMap<Vec<u8>, (Instant, Vec<u8>)>,
    /// The creation times and keys, oldest first, including those of sessions that were taken.
    order: VecDeque<(Instant, Vec<u8>)>,
}

impl SessionCache {
    /// A `len_max` of 0 means no limit.
    pub(super) fn new(len_max: usize, lifetime_seconds: u64) -> Self {
        let len_max = if len_max == 0 { usize::MAX } else { len_max };
        let lifetime = Duration::from_secs(lifetime_seconds);
        Self { sessions: Mutex::default(), len_max, lifetime }
    }

    fn lock(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn unexpired(&self, (created, session): (Instant, Vec<u8>)) -> Option<Vec<u8>> {
        (created.elapsed() < self.lifetime).then_some(session)
    }
}

impl fmt::Debug for SessionCache {
    /// Omits all key material.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionCache").field("len_max", &self.len_max).finish_non_exhaustive()
    }
}

impl StoresServerSessions for SessionCache {
    fn put(&self, key: Vec<u8>, session: Vec<u8>) -> bool {
        let Sessions { by_key, order } = &mut *self.lock();
        let now = Instant::now();
        order.push_back((now, key.clone()));
        by_key.insert(key, (now, session));
        while let Some((created, key)) = order.front()
            && (order.len() > self.len_max || now - *created >= self.lifetime)
        {
            by_key.remove(key);
            order.pop_front();
        }
        by_key.shrink_if_sparse();
        order.shrink_if_sparse();
        true
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.unexpired(self.lock().by_key.get(key)?.clone())
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.unexpired(self.lock().by_key.remove(key)?)
    }

    fn can_cache(&self) -> bool {
        true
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

    #[test]
    fn oldest_session_makes_room() {
        for (len_max, expected) in [(2, [false, true, true]), (0, [true; 3])] {
            let cache = SessionCache::new(len_max, 60);
            (1..=3).for_each(|key| assert!(cache.put(vec![key], vec![7])));
            assert_eq!([1, 2, 3].map(|key| cache.get(&[key]).is_some()), expected);
        }
    }
}
