//! The ACL LOG, which records denied commands and failed authentications.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::access::DenialReason;

/// Identical denials within this time are counted in one entry.
const GROUPING_WINDOW_MS: u64 = 60_000;

/// The number of recent entries that are searched for an identical denial.
const GROUPING_SCAN_LEN: usize = 10;

/// The length limit for the user name of a failed authentication, which is untrusted input.
const NAME_BYTES_MAX: usize = 256;

/// The context in which a command was denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DenialContext {
    Toplevel,
    /// When it was queued after MULTI, or during EXEC.
    Multi,
    Script,
}

impl DenialContext {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Toplevel => "toplevel",
            Self::Multi => "multi",
            Self::Script => "lua",
        }
    }
}

/// The kind of access that was denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DenialKind {
    /// Authentication with a password.
    Auth,
    Command,
    Key,
    Channel,
    Database,
    /// Authentication with the name in a client certificate.
    Certificate,
}

impl DenialKind {
    const COUNT: usize = 6;

    pub fn as_str(self) -> &'static str {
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

impl From<DenialReason> for DenialKind {
    fn from(reason: DenialReason) -> Self {
        match reason {
            DenialReason::Database => Self::Database,
            DenialReason::Command => Self::Command,
            DenialReason::Key => Self::Key,
            DenialReason::Channel => Self::Channel,
        }
    }
}

/// One denied command or failed authentication.
#[derive(Debug, Clone)]
pub struct DenialEvent {
    pub kind: DenialKind,
    pub context: DenialContext,
    /// The denied command, key, channel or database.
    pub object: Vec<u8>,
    pub user: Vec<u8>,
    /// The client's CLIENT LIST line.
    pub client: String,
    /// The time in Unix milliseconds.
    pub at_ms: u64,
}

/// A group of identical denials.
#[derive(Debug, Clone)]
pub struct AclLogEntry {
    pub id: u64,
    pub count: u64,
    /// The most recent denial.
    pub event: DenialEvent,
    pub created_ms: u64,
}

impl AclLogEntry {
    fn matches(&self, other: &DenialEvent) -> bool {
        let own = &self.event;
        own.kind == other.kind
            && own.context == other.context
            && own.at_ms.abs_diff(other.at_ms) <= GROUPING_WINDOW_MS
            && own.object == other.object
            && own.user == other.user
    }
}

/// The most recent denials, and the totals per kind since startup.
#[derive(Debug, Default)]
pub struct AclLog {
    entries: Mutex<VecDeque<AclLogEntry>>,
    next_id: AtomicU64,
    counts: [AtomicU64; DenialKind::COUNT],
}

impl AclLog {
    /// Records a denial and truncates the log to `len_max` entries.
    pub fn add(&self, mut event: DenialEvent, len_max: usize) {
        if matches!(event.kind, DenialKind::Auth | DenialKind::Certificate) {
            event.user.truncate(NAME_BYTES_MAX);
            event.user.shrink_to_fit();
        }
        self.counts[event.kind as usize].fetch_add(1, Ordering::Relaxed);
        let mut entries = self.entries.lock();
        if len_max > 0 {
            let existing =
                entries.iter().take(GROUPING_SCAN_LEN).position(|entry| entry.matches(&event));
            let entry = match existing.and_then(|at| entries.remove(at)) {
                Some(existing) => AclLogEntry { count: existing.count + 1, event, ..existing },
                None => {
                    let id = self.next_id.fetch_add(1, Ordering::Relaxed);
                    AclLogEntry { id, count: 1, created_ms: event.at_ms, event }
                }
            };
            entries.push_front(entry);
        }
        entries.truncate(len_max);
    }

    /// Returns up to `count` entries, newest first.
    pub fn newest(&self, count: usize) -> Vec<AclLogEntry> {
        self.entries.lock().iter().take(count).cloned().collect()
    }

    pub fn clear(&self) {
        self.entries.lock().clear();
    }

    /// Returns the total number of denials of a kind.
    pub fn count(&self, kind: DenialKind) -> u64 {
        self.counts[kind as usize].load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(object: &str, at_ms: u64) -> DenialEvent {
        DenialEvent {
            kind: DenialKind::Key,
            context: DenialContext::Toplevel,
            object: object.into(),
            user: b"bob".to_vec(),
            client: format!("at {at_ms}"),
            at_ms,
        }
    }

    #[track_caller]
    fn check(log: &AclLog, expected: &[(u64, &str, u64, u64)]) {
        let entries = log.newest(usize::MAX);
        let actual: Vec<_> = entries
            .iter()
            .map(|e| (e.id, std::str::from_utf8(&e.event.object).unwrap(), e.count, e.created_ms))
            .collect();
        assert_eq!(actual, expected);
    }

    #[test]
    fn repeats_within_a_minute_are_grouped_at_the_front() {
        let log = AclLog::default();
        for (object, at_ms) in [("a", 1), ("b", 2), ("a", 60_001), ("a", 120_001), ("b", 120_002)] {
            log.add(event(object, at_ms), 10);
        }
        check(&log, &[(2, "b", 1, 120_002), (0, "a", 3, 1), (1, "b", 1, 2)]);
        assert_eq!(log.newest(2)[1].event.client, "at 120001");
        assert_eq!(log.count(DenialKind::Key), 5);
        let other = DenialEvent { context: DenialContext::Multi, ..event("b", 120_003) };
        log.add(other, 10);
        assert_eq!(log.newest(1)[0].id, 3);
    }

    #[test]
    fn log_is_truncated_to_its_maximum_length() {
        let log = AclLog::default();
        (0..5).for_each(|at| log.add(event(&at.to_string(), at), 3));
        check(&log, &[(4, "4", 1, 4), (3, "3", 1, 3), (2, "2", 1, 2)]);
        log.add(event("x", 9), 0);
        check(&log, &[]);
        assert_eq!(log.count(DenialKind::Key), 6);
        log.add(event("y", 9), 3);
        log.clear();
        check(&log, &[]);
    }
}
