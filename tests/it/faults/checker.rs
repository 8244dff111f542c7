//! Compares the stored data with the write history. Runs while the cluster is stable and the
//! writers are paused.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use super::writers::{History, Write, WriteState};

/// How far a replica may lag when its primary dies, on a loaded machine.
const REPLICATION_LAG_MAX: Duration = Duration::from_secs(2);

/// The nodes that have failed since the cluster was last stable, each with the start time of the
/// fault. They may have lost acknowledged writes that no replica had received.
pub(super) type FailedNodes = HashMap<usize, Instant>;

/// The information needed to decide whether a lost write is acceptable.
pub(super) struct FaultContext<'e> {
    pub(super) failed: &'e FailedNodes,
    /// Whether slots may have changed owner. If so, a write may be lost by another node than the
    /// one that acknowledged it.
    pub(super) has_moved_slots: bool,
}

impl FaultContext<'_> {
    /// Returns `true` if a write that no replica confirmed is allowed to be lost.
    fn allows_loss(&self, by: usize, write: &Write) -> bool {
        let is_recent = |since: &Instant| write.ended + REPLICATION_LAG_MAX >= *since;
        match self.has_moved_slots {
            true => self.failed.values().any(is_recent),
            false => self.failed.get(&by).is_some_and(is_recent),
        }
    }
}

/// Compares a list with its writer's history, and updates the state of each write. Returns a
/// description of all violations.
pub(super) fn check_list(
    name: &str,
    found: &[usize],
    writes: &mut [Write],
    context: &FaultContext,
) -> String {
    let mut violations = String::new();
    let mut positions = HashMap::new();
    for (position, number) in found.iter().enumerate() {
        if positions.insert(*number, position).is_some() {
            _ = writeln!(violations, "{name}: {number} is stored twice");
        }
        if *number >= writes.len() {
            _ = writeln!(violations, "{name}: unknown write {number}");
        }
    }
    let mut last = None;
    // The node that acknowledged the latest surviving write so far.
    let mut last_owner = None;
    for (number, write) in writes.iter_mut().enumerate() {
        let position = positions.get(&number);
        let violation = match (write.state, position) {
            (WriteState::Refused, Some(_)) => Some("was refused, but is stored"),
            (WriteState::Lost, Some(_)) => Some("was lost, but has reappeared"),
            (WriteState::Kept { .. }, None) => Some("was stored before, but is missing"),
            (WriteState::Acknowledged { is_confirmed: true, .. }, None) => {
                Some("was confirmed by a replica, but is missing")
            }
            (WriteState::Acknowledged { by, .. }, None) if !context.allows_loss(by, write) => {
                Some("was acknowledged by a primary that did not fail, but is missing")
            }
            (WriteState::Acknowledged { by, .. }, None)
                if !context.has_moved_slots && last_owner.is_some_and(|other| other != by) =>
            {
                Some("was acknowledged by a former owner after another had served the list")
            }
            (
                WriteState::Acknowledged { .. } | WriteState::Kept { is_ordered: true },
                Some(position),
            ) if last > Some(*position) => {
                Some("comes before a write that was acknowledged earlier")
            }
            _ => None,
        };
        if let Some(violation) = violation {
            _ = writeln!(violations, "{name}: {number} {violation} ({write:?})");
        }
        if let (WriteState::Acknowledged { by, .. }, Some(_)) = (write.state, position) {
            last_owner = Some(by);
        }
        write.state = match (write.state, position) {
            (WriteState::Acknowledged { .. }, None) => WriteState::Lost,
            (WriteState::Acknowledged { .. }, Some(_)) => WriteState::Kept { is_ordered: true },
            // The request may have been delayed, so its position in the list is arbitrary.
            (WriteState::Unknown, Some(_)) => WriteState::Kept { is_ordered: false },
            (state, _) => state,
        };
        if write.state == (WriteState::Kept { is_ordered: true }) {
            last = last.max(position.copied());
        }
    }
    violations
}

/// The number of writes in each state.
#[derive(Debug, Default)]
pub(super) struct Counts {
    kept: usize,
    lost: usize,
    refused: usize,
    unknown: usize,
}

impl Counts {
    pub(super) fn add(&mut self, history: &History) {
        for write in history.values().flatten() {
            *match write.state {
                WriteState::Kept { .. } | WriteState::Acknowledged { .. } => &mut self.kept,
                WriteState::Lost => &mut self.lost,
                WriteState::Refused => &mut self.refused,
                WriteState::Unknown => &mut self.unknown,
            } += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A clean report only means something if the checker can detect violations.
    #[test]
    fn checker_detects_each_kind_of_violation() {
        let now = Instant::now();
        let acknowledged = |by, is_confirmed| WriteState::Acknowledged { by, is_confirmed };
        let check = |states: &[WriteState], found: &[usize], has_failed: bool, expected: &str| {
            let write = |state: &WriteState| Write { ended: now, state: *state };
            let mut writes: Vec<Write> = states.iter().map(write).collect();
            let failed: FailedNodes = has_failed.then_some((1, now)).into_iter().collect();
            let context = FaultContext { failed: &failed, has_moved_slots: false };
            let report = check_list("list", found, &mut writes, &context);
            assert!(
                report.contains(expected) && report.is_empty() == expected.is_empty(),
                "{report}"
            );
        };
        let plain = acknowledged(1, false);
        check(&[plain, WriteState::Unknown, plain], &[0, 2], false, "");
        check(&[plain, WriteState::Unknown, plain], &[0, 2, 1], false, "");
        check(&[plain, plain], &[0], true, "");
        check(&[plain, plain], &[0], false, "did not fail");
        check(&[plain, acknowledged(1, true)], &[0], true, "confirmed");
        check(&[acknowledged(2, false), plain], &[0], true, "former owner");
        check(&[plain, plain], &[1, 0], true, "comes before");
        check(&[plain], &[0, 0], true, "twice");
        check(&[plain], &[0, 1], true, "unknown write 1");
        check(&[WriteState::Refused], &[0], true, "refused");
        check(&[WriteState::Kept { is_ordered: true }], &[], true, "stored before");
        check(&[WriteState::Lost], &[0], true, "reappeared");
    }
}
