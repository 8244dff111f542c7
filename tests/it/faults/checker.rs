//! Compares the stored data with the write history. Runs while the cluster is stable and the
//! writers are paused.

use std::collections::HashMap;
use std::fmt::Write as _;

use super::writers::{History, WriteState};

/// Compares a list with its writer's history, and updates the state of each write. Returns a
/// description of all violations.
pub(super) fn check_list(name: &str, found: &[usize], writes: &mut [WriteState]) -> String {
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
    for (number, write) in writes.iter_mut().enumerate() {
        let position = positions.get(&number);
        let violation = match (*write, position) {
            (WriteState::Refused, Some(_)) => Some("was refused, but is stored"),
            (WriteState::Kept { .. }, None) => Some("was stored before, but is missing"),
            (WriteState::Acknowledged { .. }, None) => Some("was acknowledged, but is missing"),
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
        *write = match (*write, position) {
            (WriteState::Acknowledged { .. }, Some(_)) => WriteState::Kept { is_ordered: true },
            // The request may have been delayed, so its position in the list is arbitrary.
            (WriteState::Unknown, Some(_)) => WriteState::Kept { is_ordered: false },
            (state, _) => state,
        };
        if *write == (WriteState::Kept { is_ordered: true }) {
            last = last.max(position.copied());
        }
    }
    violations
}

/// The number of writes in each state.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) kept: usize,
    refused: usize,
    unknown: usize,
}

impl Counts {
    pub(super) fn add(&mut self, history: &History) {
        for write in history.values().flatten() {
            *match write {
                WriteState::Kept { .. } | WriteState::Acknowledged { .. } => &mut self.kept,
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
        let check = |states: &[WriteState], found: &[usize], expected: &str| {
            let report = check_list("list", found, &mut states.to_vec());
            assert!(
                report.contains(expected) && report.is_empty() == expected.is_empty(),
                "{report}"
            );
        };
        let plain = WriteState::Acknowledged { by: 1 };
        check(&[plain, WriteState::Unknown, plain], &[0, 2], "");
        check(&[plain, WriteState::Unknown, plain], &[0, 2, 1], "");
        check(&[plain, plain], &[0], "acknowledged, but is missing");
        check(&[plain, plain], &[1, 0], "comes before");
        check(&[plain], &[0, 0], "twice");
        check(&[plain], &[0, 1], "unknown write 1");
        check(&[WriteState::Refused], &[0], "refused");
        check(&[WriteState::Kept { is_ordered: true }], &[], "stored before");
    }
}
