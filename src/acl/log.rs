//! ACL LOG: who was refused what.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::demand::Reason;

/// What is the same again within this time is counted, and gets no entry of its own.
const SAME_WITHIN_MS: u64 = 60_000;

/// How many of the newest entries are looked at for that.
const LOOKED_AT: usize = 10;

/// What is kept of the name in a login that failed: anybody can make one up.
const NAME_BYTES_MAX: usize = 256;

/// Where a command was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Context {
    Toplevel,
    /// While MULTI queued it, or by EXEC.
    Multi,
    Script,
}

impl Context {
    pub fn word(self) -> &'static str {
        match self {
            Self::Toplevel => "toplevel",
            Self::Multi => "multi",
            Self::Script => "lua",
        }
    }
}

/// What was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusedFor {
    /// A login.
    Auth,
    Command,
    Key,
    Channel,
    Database,
    /// A login by the name in a certificate.
    Certificate,
}

impl RefusedFor {
    const COUNT: usize = 6;

    pub fn word(self) -> &'static str {
        match self {
            Self::Auth => "auth",
            Self::Command => "command",
            Self::Key => "key",
            Self::Channel => "channel",
            Self::Database => "database",
            Self::Certificate => "tls-cert",
        }
    }
}

impl From<Reason> for RefusedFor {
    fn from(reason: Reason) -> Self {
        match reason {
            Reason::Database => Self::Database,
            Reason::Command => Self::Command,
            Reason::Key => Self::Key,
            Reason::Channel => Self::Channel,
        }
    }
}

/// Something that was refused.
#[derive(Debug, Clone)]
pub struct Refusal {
    pub refused: RefusedFor,
    pub context: Context,
    /// The command, the key, the channel or the database.
    pub object: Vec<u8>,
    pub user: Vec<u8>,
    /// The client as CLIENT LIST describes it.
    pub client: String,
    /// Unix milliseconds.
    pub at_ms: u64,
}

/// One or several refusals of the same.
#[derive(Debug, Clone)]
pub struct Entry {
    pub id: u64,
    pub count: u64,
    /// The last of them.
    pub refusal: Refusal,
    pub created_ms: u64,
}

impl Entry {
    fn covers(&self, other: &Refusal) -> bool {
        let own = &self.refusal;
        own.refused == other.refused
            && own.context == other.context
            && own.at_ms.abs_diff(other.at_ms) <= SAME_WITHIN_MS
            && own.object == other.object
            && own.user == other.user
    }
}

/// The newest refusals, and how many there were of each kind since the start.
#[derive(Debug, Default)]
pub struct Log {
    entries: Mutex<VecDeque<Entry>>,
    next_id: AtomicU64,
    counts: [AtomicU64; RefusedFor::COUNT],
}

impl Log {
    /// Adds a refusal to a log that holds no more than `len_max` entries afterwards.
    pub fn add(&self, mut refusal: Refusal, len_max: usize) {
        if matches!(refusal.refused, RefusedFor::Auth | RefusedFor::Certificate) {
            refusal.user.truncate(NAME_BYTES_MAX);
            refusal.user.shrink_to_fit();
        }
        self.counts[refusal.refused as usize].fetch_add(1, Ordering::Relaxed);
        let mut entries = self.entries.lock();
        if len_max > 0 {
            let known = entries.iter().take(LOOKED_AT).position(|entry| entry.covers(&refusal));
            let entry = match known.and_then(|at| entries.remove(at)) {
                Some(known) => Entry { count: known.count + 1, refusal, ..known },
                None => {
                    let id = self.next_id.fetch_add(1, Ordering::Relaxed);
                    Entry { id, count: 1, created_ms: refusal.at_ms, refusal }
                }
            };
            entries.push_front(entry);
        }
        entries.truncate(len_max);
    }

    /// The newest entries, the newest first.
    pub fn newest(&self, count: usize) -> Vec<Entry> {
        self.entries.lock().iter().take(count).cloned().collect()
    }

    pub fn clear(&self) {
        self.entries.lock().clear();
    }

    /// How often something was refused.
    pub fn count(&self, refused: RefusedFor) -> u64 {
        self.counts[refused as usize].load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(object: &str, at_ms: u64) -> Refusal {
        Refusal {
            refused: RefusedFor::Key,
            context: Context::Toplevel,
            object: object.into(),
            user: b"bob".to_vec(),
            client: format!("at {at_ms}"),
            at_ms,
        }
    }

    #[track_caller]
    fn check(log: &Log, expected: &[(u64, &str, u64, u64)]) {
        let entries = log.newest(usize::MAX);
        let shown: Vec<_> = entries
            .iter()
            .map(|e| (e.id, std::str::from_utf8(&e.refusal.object).unwrap(), e.count, e.created_ms))
            .collect();
        assert_eq!(shown, expected);
    }

    #[test]
    fn the_same_within_a_minute_is_one_entry_at_the_front() {
        let log = Log::default();
        for (object, at_ms) in [("a", 1), ("b", 2), ("a", 60_001), ("a", 120_001), ("b", 120_002)] {
            log.add(refusal(object, at_ms), 10);
        }
        check(&log, &[(2, "b", 1, 120_002), (0, "a", 3, 1), (1, "b", 1, 2)]);
        assert_eq!(log.newest(2)[1].refusal.client, "at 120001");
        assert_eq!(log.count(RefusedFor::Key), 5);
        let other = Refusal { context: Context::Multi, ..refusal("b", 120_003) };
        log.add(other, 10);
        assert_eq!(log.newest(1)[0].id, 3);
    }

    #[test]
    fn a_log_is_as_long_as_it_may_be() {
        let log = Log::default();
        (0..5).for_each(|at| log.add(refusal(&at.to_string(), at), 3));
        check(&log, &[(4, "4", 1, 4), (3, "3", 1, 3), (2, "2", 1, 2)]);
        log.add(refusal("x", 9), 0);
        check(&log, &[]);
        assert_eq!(log.count(RefusedFor::Key), 6);
        log.add(refusal("y", 9), 3);
        log.clear();
        check(&log, &[]);
    }
}
