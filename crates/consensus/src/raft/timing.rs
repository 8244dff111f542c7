//! Chooses the election timeout of a voter.
//!
//! A candidate and a voter must each save their vote before the timeout ends, so with a fixed
//! timeout, every election fails if the disks are slow. `openraft` reads the timeout only at
//! startup, so a change restarts the voter.

/// The longest election timeout.
const ELECTION_MS_MAX: u64 = 16_000;

/// A timeout that was raised is reviewed once there has been a leader for this time.
const REVIEW_MS: u64 = 3000;

/// What a voter has observed since it started.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Observation {
    pub(crate) election_ms: u64,
    /// For how long it has known a leader without interruption.
    pub(crate) settled_ms: u64,
    /// The shorter duration of the last two writes to its log.
    pub(crate) save_ms: u64,
    /// The number of elections since it last knew a leader.
    pub(crate) elections: u64,
}

/// Returns the timeout for healthy disks. Replacing a leader takes up to four times this. If the
/// leader was also a primary, that should end before its replicas start an election.
pub(crate) fn base_election_ms(node_timeout_ms: u64) -> u64 {
    (node_timeout_ms / 6).clamp(150, 1000)
}

impl Observation {
    /// Returns the timeout with which a voter that is not the leader should restart, if any.
    pub(crate) fn better_timeout(&self, base_ms: u64) -> Option<u64> {
        let wanted_ms = base_ms.max(3 * self.save_ms).min(ELECTION_MS_MAX);
        let timeout_ms = match () {
            // The slow disk may belong to another voter.
            () if self.elections > 2 => wanted_ms.max(2 * self.election_ms).min(ELECTION_MS_MAX),
            () if self.save_ms.max(base_ms * 2 / 3) > self.election_ms => wanted_ms,
            () if self.is_review_due(base_ms) && wanted_ms < self.election_ms * 2 / 3 => wanted_ms,
            () => self.election_ms,
        };
        (timeout_ms != self.election_ms).then_some(timeout_ms)
    }

    /// Returns `true` if the timeout may be longer than necessary.
    pub(crate) fn is_review_due(&self, base_ms: u64) -> bool {
        self.settled_ms > REVIEW_MS && base_ms < self.election_ms * 2 / 3
    }
}
