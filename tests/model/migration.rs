//! The transfer of one slot between two shards.
//!
//! Each shard is one sequence of committed writes, which `shard.rs` justifies. The value of the
//! slot is the number of its writes. A failover keeps the committed writes, may keep the others, and
//! forgets the state of the migration.

use stateright::{Model, Property};

use crate::{refute, verify};

const WRITES_MAX: u8 = 2;
const VERSION_MAX: u8 = 2;

const NO_STALE_OWNER: &str = "a shard that serves the slot has all committed writes";

struct Migration(Option<Defect>);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Defect {
    SourceServesReadsAfterProposing,
    SourceResumesAfterATimeout,
    TargetConfirmsBeforeCommit,
    TargetDeletesWithoutANewVersion,
    MoveIgnoresTheSourceVersion,
    MoveIgnoresTheTargetVersion,
    SourceUsesTheLatestVersion,
    TargetUsesTheLatestVersion,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Shard {
    /// The version of the shard's record in Raft.
    version: u8,
    applied: u8,
    committed: u8,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum SourceState {
    #[default]
    Serving,
    /// Writes wait.
    Paused,
    /// Reads and writes wait.
    Proposed,
    Moved,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct State {
    source: Shard,
    target: Shard,
    source_state: SourceState,
    /// A message from the target: the number of writes that it has, and its version.
    confirmation: Option<(u8, u8)>,
    /// The versions of the source and the target in a proposed move.
    proposal: Option<(u8, u8)>,
    has_moved: bool,
    /// The last primary of each shard that was replaced, and may not know it. The source is kept
    /// only if it was ready to propose.
    deposed_source: Option<Shard>,
    deposed_target: Option<Shard>,
    /// The number of writes that clients may have seen.
    acknowledged: u8,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Action {
    SourceWrites,
    SourceCommits,
    SourcePauses,
    SourceProposes,
    /// Raises the version of the source, learns the outcome, and resumes if the slot has not moved.
    SourceAborts,
    SourceFailsOver {
        keeps_uncommitted: bool,
    },
    TargetImports,
    TargetCommits,
    TargetConfirms,
    /// Raises the version of the target, and deletes the imported keys if the slot has not moved.
    TargetAborts,
    TargetFailsOver {
        keeps_uncommitted: bool,
    },
    TargetWrites,
    DeposedSourceProposes,
    DeposedTargetConfirms,
    RaftAccepts,
}

impl Shard {
    fn fail_over(&mut self, keeps_uncommitted: bool) {
        self.version += 1;
        if !keeps_uncommitted {
            self.applied = self.committed;
        }
    }
}

impl Migration {
    fn has(&self, defect: Defect) -> bool {
        self.0 == Some(defect)
    }

    fn source_serves_reads(&self, state: &State) -> bool {
        match state.source_state {
            SourceState::Serving | SourceState::Paused => true,
            SourceState::Proposed => self.has(Defect::SourceServesReadsAfterProposing),
            SourceState::Moved => false,
        }
    }
}

impl Model for Migration {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        use Action::*;
        actions.extend([SourceWrites, SourceCommits, SourcePauses, SourceProposes, SourceAborts]);
        actions.extend([
            TargetImports,
            TargetCommits,
            TargetConfirms,
            TargetAborts,
            TargetWrites,
            RaftAccepts,
        ]);
        actions.extend([DeposedSourceProposes, DeposedTargetConfirms]);
        for keeps_uncommitted in [false, true] {
            actions.extend([
                SourceFailsOver { keeps_uncommitted },
                TargetFailsOver { keeps_uncommitted },
            ]);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        use SourceState::*;
        let mut state = *last;
        let State {
            source,
            target,
            source_state,
            confirmation,
            proposal,
            has_moved,
            deposed_source,
            deposed_target,
            acknowledged,
        } = &mut state;
        let outcome = if *has_moved { Moved } else { Serving };
        match action {
            Action::SourceWrites if *source_state == Serving => source.applied += 1,
            Action::SourceCommits => {
                source.committed = source.applied;
                *acknowledged = (*acknowledged).max(source.committed);
            }
            Action::SourcePauses if *source_state == Serving => *source_state = Paused,
            Action::SourceProposes
                if *source_state == Paused && source.committed == source.applied =>
            {
                let (_, version) = confirmation.filter(|(writes, _)| *writes == source.applied)?;
                (*proposal, *source_state) = (Some((source.version, version)), Proposed);
            }
            Action::SourceAborts => {
                source.version += u8::from(!self.has(Defect::SourceResumesAfterATimeout));
                *source_state = outcome;
            }
            Action::SourceFailsOver { keeps_uncommitted } => {
                let is_ready = *source_state == Paused && source.committed == source.applied;
                *deposed_source = is_ready.then_some(*source);
                source.fail_over(keeps_uncommitted);
                *source_state = outcome;
            }
            Action::TargetImports if !*has_moved => {
                target.applied = target.applied.max(source.committed)
            }
            Action::TargetCommits => {
                target.committed = target.applied;
                if *has_moved {
                    *acknowledged = (*acknowledged).max(target.committed);
                }
            }
            Action::TargetConfirms if !*has_moved => {
                let is_early = self.has(Defect::TargetConfirmsBeforeCommit);
                let writes = if is_early { target.applied } else { target.committed };
                *confirmation = Some((writes, target.version));
            }
            Action::TargetAborts if !*has_moved => {
                let version =
                    target.version + u8::from(!self.has(Defect::TargetDeletesWithoutANewVersion));
                *target = Shard { version, ..Shard::default() };
            }
            Action::TargetFailsOver { keeps_uncommitted } => {
                *deposed_target = Some(*target);
                target.fail_over(keeps_uncommitted);
            }
            Action::DeposedSourceProposes => {
                let old = deposed_source.take()?;
                let (_, version) = confirmation.filter(|(writes, _)| *writes == old.applied)?;
                let own = if self.has(Defect::SourceUsesTheLatestVersion) { *source } else { old };
                *proposal = Some((own.version, version));
            }
            Action::DeposedTargetConfirms => {
                let old = deposed_target.take()?;
                let own = if self.has(Defect::TargetUsesTheLatestVersion) { *target } else { old };
                *confirmation = Some((old.committed, own.version));
            }
            Action::TargetWrites if *has_moved => target.applied += 1,
            Action::RaftAccepts => {
                let (source_version, target_version) = proposal.take()?;
                *has_moved |= (source_version == source.version
                    || self.has(Defect::MoveIgnoresTheSourceVersion))
                    && (target_version == target.version
                        || self.has(Defect::MoveIgnoresTheTargetVersion));
            }
            _ => return None,
        }
        Some(state)
    }

    fn within_boundary(&self, state: &State) -> bool {
        [state.source, state.target]
            .iter()
            .all(|it| it.applied <= WRITES_MAX && it.version <= VERSION_MAX)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(NO_STALE_OWNER, |model, state| {
                let is_current = |shard: Shard| shard.applied >= state.acknowledged;
                (!model.source_serves_reads(state) || is_current(state.source))
                    && (!state.has_moved || is_current(state.target))
            }),
            Property::<Self>::sometimes("both shards commit a write", |_, state| {
                state.source.committed > 0 && state.acknowledged > state.source.committed
            }),
        ]
    }
}

#[test]
fn moving_a_slot_loses_no_write() {
    verify(Migration(None));
}

#[test]
fn each_rule_is_needed() {
    use Defect::*;
    for defect in [
        SourceServesReadsAfterProposing,
        SourceResumesAfterATimeout,
        TargetConfirmsBeforeCommit,
        TargetDeletesWithoutANewVersion,
        MoveIgnoresTheSourceVersion,
        MoveIgnoresTheTargetVersion,
        SourceUsesTheLatestVersion,
        TargetUsesTheLatestVersion,
    ] {
        print!("{defect:?}: ");
        refute(Migration(Some(defect)), NO_STALE_OWNER);
    }
}
