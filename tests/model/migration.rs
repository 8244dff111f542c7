//! The transfer of one slot between two shards.
//!
//! Each shard is one sequence of committed writes, which `shard.rs` justifies. The value of the
//! slot is the number of its writes. A failover keeps the committed writes, may keep the others, and
//! forgets the state of the migration.

use stateright::{Model, Property};

use crate::{refute, verify};

const WRITES_MAX: u8 = 2;
const ATTEMPTS_MAX: u8 = 2;
const SOURCE_TERM_MAX: u8 = 2;
const TARGET_VERSION_MAX: u8 = 5;

const NO_STALE_OWNER: &str = "a shard that serves the slot has all committed writes";

struct Migration(Option<Defect>);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Defect {
    SourceServesReadsAfterProposing,
    SourceResumesAfterATimeout,
    TargetPreparesBeforeCommit,
    TargetDeletesWithoutCancelling,
    ElectionKeepsImports,
    RegistrationIgnoresTheVersion,
    MoveIgnoresTheSourceTerm,
    MoveIgnoresTheName,
    SourceUsesTheLatestTerm,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Shard {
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
enum TargetState {
    #[default]
    Importing,
    Preparing,
    Confirmed,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Records {
    source_term: u8,
    target_version: u8,
    /// One bit for each registered name.
    imports: u8,
    has_moved: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct State {
    source: Shard,
    target: Shard,
    source_state: SourceState,
    /// The name of the latest attempt to migrate the slot.
    name: u8,
    target_state: TargetState,
    /// The last attempt that the target has prepared.
    prepared_name: u8,
    raft: Records,
    /// A proposed import, with the version of the target's record. Proposals can be repeated.
    registration: Option<(u8, u8)>,
    /// The name in the target's request to move the slot.
    confirmation: Option<u8>,
    /// A proposed move, with the term of the source.
    proposal: Option<(u8, u8)>,
    /// The attempt and the term of a source that was replaced just before it could propose.
    deposed_source: Option<(u8, u8)>,
    /// The number of writes that clients may have seen.
    acknowledged: u8,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Action {
    SourceWrites,
    SourceCommits,
    SourcePauses,
    SourceProposes,
    SourceAborts,
    SourceFailsOver {
        keeps_uncommitted: bool,
    },
    TargetImports,
    TargetCommits,
    TargetPrepares,
    TargetConfirms,
    /// Cancels a confirmed import, and deletes the keys if the slot has not moved.
    TargetAborts,
    TargetFailsOver {
        keeps_uncommitted: bool,
    },
    TargetWrites,
    DeposedSourceProposes,
    RaftRegisters,
    RaftMoves {
        source_learns: bool,
    },
}

impl Shard {
    fn fail_over(&mut self, keeps_uncommitted: bool) {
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
            TargetPrepares,
            TargetConfirms,
            TargetAborts,
        ]);
        actions.extend([TargetWrites, DeposedSourceProposes, RaftRegisters]);
        for choice in [false, true] {
            actions.extend([
                SourceFailsOver { keeps_uncommitted: choice },
                TargetFailsOver { keeps_uncommitted: choice },
                RaftMoves { source_learns: choice },
            ]);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        use SourceState::*;
        use TargetState::*;
        let mut state = *last;
        let (source, target, raft) = (&mut state.source, &mut state.target, &mut state.raft);
        let (source_state, target_state) = (&mut state.source_state, &mut state.target_state);
        let outcome = |raft: &Records| if raft.has_moved { Moved } else { Serving };
        let is_ready = *source_state == Paused && source.committed == source.applied;
        match action {
            Action::SourceWrites if *source_state == Serving => source.applied += 1,
            Action::SourceCommits => {
                source.committed = source.applied;
                state.acknowledged = state.acknowledged.max(source.committed);
            }
            Action::SourcePauses if *source_state == Serving => {
                (*source_state, state.name) = (Paused, state.name + 1)
            }
            Action::SourceProposes if is_ready && state.confirmation == Some(state.name) => {
                (state.proposal, *source_state) = (Some((state.name, raft.source_term)), Proposed);
            }
            Action::SourceAborts
                if *source_state == Paused || self.has(Defect::SourceResumesAfterATimeout) =>
            {
                *source_state = outcome(raft)
            }
            Action::SourceFailsOver { keeps_uncommitted } => {
                state.deposed_source = is_ready.then_some((state.name, raft.source_term));
                source.fail_over(keeps_uncommitted);
                raft.source_term += 1;
                *source_state = outcome(raft);
            }
            Action::DeposedSourceProposes => {
                let (name, term) =
                    state.deposed_source.filter(|it| state.confirmation == Some(it.0))?;
                let is_latest = self.has(Defect::SourceUsesTheLatestTerm);
                state.proposal = Some((name, if is_latest { raft.source_term } else { term }));
            }
            Action::TargetImports if !raft.has_moved && *target_state == Importing => {
                target.applied = target.applied.max(source.committed);
            }
            Action::TargetCommits => {
                target.committed = target.applied;
                if raft.has_moved {
                    state.acknowledged = state.acknowledged.max(target.committed);
                }
            }
            Action::TargetPrepares
                if *source_state == Paused
                    && *target_state == Importing
                    && state.prepared_name < state.name =>
            {
                let is_early = self.has(Defect::TargetPreparesBeforeCommit);
                if source.applied != if is_early { target.applied } else { target.committed } {
                    return None;
                }
                (*target_state, state.prepared_name) = (Preparing, state.name);
                state.registration = Some((state.name, raft.target_version));
            }
            Action::TargetConfirms
                if *target_state == Preparing && raft.imports & 1 << state.prepared_name != 0 =>
            {
                (*target_state, state.confirmation) = (Confirmed, Some(state.prepared_name));
            }
            Action::TargetAborts if !raft.has_moved => {
                if *target_state == Confirmed && !self.has(Defect::TargetDeletesWithoutCancelling) {
                    raft.imports &= !(1 << state.prepared_name);
                    raft.target_version += 1;
                }
                (*target, *target_state) = Default::default();
            }
            Action::TargetFailsOver { keeps_uncommitted } => {
                target.fail_over(keeps_uncommitted);
                raft.target_version += 1;
                if !self.has(Defect::ElectionKeepsImports) {
                    raft.imports = 0;
                }
                *target_state = Importing;
            }
            Action::TargetWrites if raft.has_moved => target.applied += 1,
            Action::RaftRegisters => {
                let (name, version) = state.registration?;
                if version == raft.target_version || self.has(Defect::RegistrationIgnoresTheVersion)
                {
                    raft.imports |= 1 << name;
                    raft.target_version += 1;
                }
            }
            Action::RaftMoves { source_learns } => {
                let (name, term) = state.proposal?;
                let names = if self.has(Defect::MoveIgnoresTheName) { u8::MAX } else { 1 << name };
                if raft.imports & names != 0 {
                    raft.imports &= !names;
                    raft.target_version += 1;
                    raft.has_moved |=
                        term == raft.source_term || self.has(Defect::MoveIgnoresTheSourceTerm);
                }
                if source_learns && *source_state == Proposed && name == state.name {
                    *source_state = outcome(raft);
                }
            }
            _ => return None,
        }
        Some(state)
    }

    fn within_boundary(&self, state: &State) -> bool {
        state.source.applied.max(state.target.applied) <= WRITES_MAX
            && state.name <= ATTEMPTS_MAX
            && state.raft.source_term <= SOURCE_TERM_MAX
            && state.raft.target_version <= TARGET_VERSION_MAX
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(NO_STALE_OWNER, |model, state| {
                let is_current = |shard: Shard| shard.applied >= state.acknowledged;
                (!model.source_serves_reads(state) || is_current(state.source))
                    && (!state.raft.has_moved || is_current(state.target))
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
        TargetPreparesBeforeCommit,
        TargetDeletesWithoutCancelling,
        ElectionKeepsImports,
        RegistrationIgnoresTheVersion,
        MoveIgnoresTheSourceTerm,
        MoveIgnoresTheName,
        SourceUsesTheLatestTerm,
    ] {
        print!("{defect:?}: ");
        refute(Migration(Some(defect)), NO_STALE_OWNER);
    }
}
