//! One shard of three nodes: commits, changes of the in-sync set, elections, leases and restarts.
//!
//! * Raft is a register with compare-and-set. A proposal takes effect at any later time or never,
//!   and each node learns the result at any later time.
//! * An acknowledgement can be delayed or lost. A partition or a suspended process is a schedule in
//!   which some actions do not occur.
//! * There is no clock. A lease starts before the promise that backs it, so it also ends first. The
//!   model ends both in one step, which is the worst case that the clock assumption allows.

use stateright::{Model, Property};

use crate::{refute, verify};

const NODES: usize = 3;
const COPIES_MIN: usize = 2;

const NO_LOSS: &str = "every node that can be elected has all committed writes";
const SURVIVOR: &str = "one fault leaves a node that can be elected";
const ONE_HISTORY: &str = "committed writes form one sequence";
const WAY_OUT: &str = "the shard can serve again, whichever nodes are lost";
const NO_STALE_READ: &str = "a node that serves reads has all committed writes";

struct Shard {
    bounds: Bounds,
    defect: Option<Defect>,
    /// Also checks [`WAY_OUT`], which takes much longer for each state.
    checks_recovery: bool,
}

#[derive(Clone, Copy)]
struct Bounds {
    /// The number of nodes that start in the in-sync set.
    members: usize,
    writes: u8,
    /// The number of entries that Raft accepts.
    versions: u8,
    /// The number of restarts and full synchronizations.
    faults: u8,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Defect {
    JoinerCountsAfterCommit,
    LeaverIgnoredAfterProposal,
    JoinerNeedsOnlyOwnCommits,
    MembersLackIncarnations,
    PrimaryCommitsBeforeFsync,
    PrimaryResumesItsTerm,
    AnyNodeIsElected,
    LeaversAreNeverEligible,
    LeaversStayEligible,
    PrimaryNeedsNoVoterLease,
    SuccessorIgnoresTheVoterLease,
    EligibleNodeWaitsForTheMembers,
    LossIsNeverAccepted,
    LeaseStartsAtAcknowledgement,
    SuccessorIgnoresItsPromise,
    RestartForgetsThePromise,
}

/// A sequence of distinct writes, as the digits of a number in base 4.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Log(u8);

/// The incarnation of each node in an in-sync set.
type Members = [Option<u8>; NODES];

/// The record of the shard in Raft.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Metadata {
    version: u8,
    term: u8,
    primary: u8,
    /// Identifies the process and the incarnation that won the election.
    primary_run: u8,
    members: Members,
    /// The nodes that have left since the set last had [`COPIES_MIN`] members.
    eligible: Members,
    follows_voter_lease: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Node {
    incarnation: u8,
    run: u8,
    log: Log,
    /// The length of the log that survives a restart.
    synced: u8,
    view: Metadata,
    /// The node has acknowledged a message less than one lease period ago.
    has_promised: bool,
    primary: Option<Primary>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Primary {
    /// The length of the log that may have been committed, in this term or an earlier one.
    commit_bound: u8,
    /// The in-sync set of a proposal whose outcome the primary does not know.
    proposed: Option<Members>,
    acks: [Option<Ack>; NODES],
    has_voter_lease: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Ack {
    term: u8,
    incarnation: u8,
    len: u8,
    has_lease: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct State {
    metadata: Metadata,
    /// The last proposal of each node that Raft can still accept.
    proposals: [Option<Metadata>; NODES],
    nodes: [Node; NODES],
    /// The acknowledgement of each node that is in transit.
    in_transit: [Option<Ack>; NODES],
    writes: u8,
    faults: u8,
    /// The writes that clients may have seen.
    committed: Log,
    has_forked: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Action {
    Write,
    Commit,
    /// Receives one write or a heartbeat from a primary, and acknowledges it.
    ReceiveFrom(usize),
    DeliverAck,
    EndPromise,
    RenewVoterLease,
    /// The primary proposes to add a node to the in-sync set, or to remove it.
    ProposeChange(usize),
    /// The argument has a bit for each member that did not answer.
    ProposeElection(u8),
    AcceptProposal,
    Learn,
    BecomePrimary,
    /// Restarts with everything that was synced.
    Restart,
    /// Restarts without all acknowledged data.
    LoseData,
    BeginFullSync,
}

impl Log {
    fn len(self) -> u8 {
        (u8::BITS - self.0.leading_zeros()).div_ceil(2) as u8
    }

    fn prefix(self, len: u8) -> Self {
        Self(self.0 >> (2 * self.len().saturating_sub(len)))
    }

    fn starts_with(self, other: Self) -> bool {
        self.prefix(other.len()) == other
    }
}

impl Shard {
    fn has(&self, defect: Defect) -> bool {
        self.defect == Some(defect)
    }

    fn is_member(&self, members: &Members, id: usize, incarnation: u8) -> bool {
        members[id].is_some_and(|it| it == incarnation || self.has(Defect::MembersLackIncarnations))
    }

    /// Returns the acknowledgements that commits and reads depend on, or `None` if one is missing.
    fn required_acks(&self, id: usize, node: &Node) -> Option<Vec<Ack>> {
        let (primary, known) = (node.primary?, node.view.members);
        let sets = match primary.proposed {
            Some(proposed) if self.has(Defect::LeaverIgnoredAfterProposal) => [proposed; 2],
            Some(proposed) if !self.has(Defect::JoinerCountsAfterCommit) => [known, proposed],
            _ => [known; 2],
        };
        let mut acks = Vec::new();
        for members in sets {
            for other in (0..NODES).filter(|other| *other != id && members[*other].is_some()) {
                let is_current = |ack: &Ack| self.is_member(&members, other, ack.incarnation);
                acks.push(primary.acks[other].filter(is_current)?);
            }
        }
        Some(acks)
    }

    fn serves_reads(&self, id: usize, node: &Node) -> bool {
        let needs_voters =
            node.view.eligible != [None; NODES] && !self.has(Defect::PrimaryNeedsNoVoterLease);
        (!needs_voters || node.primary.is_some_and(|it| it.has_voter_lease))
            && self.required_acks(id, node).is_some_and(|acks| acks.iter().all(|it| it.has_lease))
    }

    fn commit(&self, state: &mut State, id: usize) -> Option<()> {
        let node = &mut state.nodes[id];
        let len = self.required_acks(id, node)?.iter().map(|ack| ack.len).min()?;
        require(node.view.members.iter().flatten().count() >= COPIES_MIN)?;
        if !self.has(Defect::PrimaryCommitsBeforeFsync) {
            node.synced = node.synced.max(len);
        }
        let primary = node.primary.as_mut()?;
        primary.commit_bound = primary.commit_bound.max(len);
        let log = node.log.prefix(len);
        if log.starts_with(state.committed) {
            state.committed = log;
        }
        state.has_forked |= !state.committed.starts_with(log);
        Some(())
    }

    fn receive(&self, state: &mut State, id: usize, from: usize) -> Option<()> {
        let (sender, node) = (state.nodes[from], &mut state.nodes[id]);
        let term = sender.view.term;
        require(sender.primary.is_some() && node.primary.is_none())?;
        require(term == node.view.term)?;
        // A partial resynchronization compares only the offsets within one term.
        let is_resumed =
            self.has(Defect::PrimaryResumesItsTerm) && node.log.len() == sender.log.len();
        if !is_resumed {
            require(sender.log.starts_with(node.log))?;
            node.log = sender.log.prefix(node.log.len() + 1);
        }
        (node.synced, node.has_promised) = (node.log.len(), true);
        let (incarnation, len) = (node.incarnation, node.log.len());
        state.in_transit[id] = Some(Ack { term, incarnation, len, has_lease: true });
        Some(())
    }

    fn end_promise(&self, state: &mut State, id: usize) {
        state.nodes[id].has_promised = false;
        let primaries = state.nodes.iter_mut().filter_map(|node| node.primary.as_mut());
        primaries.filter_map(|it| it.acks[id].as_mut()).for_each(|ack| ack.has_lease = false);
        if let Some(ack) = &mut state.in_transit[id] {
            ack.has_lease = self.has(Defect::LeaseStartsAtAcknowledgement);
        }
    }

    fn propose_change(&self, state: &mut State, id: usize, other: usize) -> Option<()> {
        let node = &mut state.nodes[id];
        let primary = node.primary.as_mut().filter(|it| it.proposed.is_none())?;
        let mut members = node.view.members;
        members[other] = match members[other] {
            Some(_) => None,
            None => {
                Some(primary.acks[other].filter(|it| it.len >= primary.commit_bound)?.incarnation)
            }
        };
        primary.proposed = Some(members);
        let record = Metadata { members, follows_voter_lease: false, ..state.nodes[id].view };
        self.propose(state, id, record)
    }

    fn propose_election(&self, state: &mut State, id: usize, silent: u8) -> Option<()> {
        let Node { incarnation, run, view, primary, .. } = state.nodes[id];
        // A node reports a new incarnation only after the old one has ended.
        let is_lost = |other: usize| view.members[other] != Some(state.nodes[other].incarnation);
        let is_candidate = self.is_member(&view.members, id, incarnation)
            || self.is_member(&view.eligible, id, incarnation)
                && ((0..NODES).all(is_lost) || !self.has(Defect::EligibleNodeWaitsForTheMembers));
        require(primary.is_none() && (is_candidate || self.has(Defect::AnyNodeIsElected)))?;
        let mut members: Members = std::array::from_fn(|other| {
            view.members[other].or(view.eligible[other]).filter(|_| silent >> other & 1 == 0)
        });
        members[id] = Some(incarnation);
        let follows_voter_lease = view.follows_voter_lease
            || (0..NODES).any(|node| members[node].is_some() && view.members[node].is_none());
        let (term, primary, primary_run) = (view.term + 1, id as u8, run);
        let record = Metadata { term, primary, primary_run, members, follows_voter_lease, ..view };
        self.propose(state, id, record)
    }

    /// `record` has the version that it replaces. A proposal that Raft will reject is not kept.
    fn propose(&self, state: &mut State, id: usize, record: Metadata) -> Option<()> {
        require(record.version < self.bounds.versions)?;
        let old = state.metadata;
        let keeps_leavers = match record.members.iter().flatten().count() < COPIES_MIN {
            true => !self.has(Defect::LeaversAreNeverEligible),
            false => self.has(Defect::LeaversStayEligible),
        };
        let eligible = std::array::from_fn(|node| {
            let incarnation = old.members[node].or(old.eligible[node]);
            incarnation.filter(|_| keeps_leavers && record.members[node].is_none())
        });
        if record.version == old.version {
            state.proposals[id] = Some(Metadata { version: old.version + 1, eligible, ..record });
        }
        Some(())
    }

    fn is_electable(&self, state: &State, id: usize) -> bool {
        let sets = [state.metadata.members, state.metadata.eligible];
        sets.iter().any(|set| self.is_member(set, id, state.nodes[id].incarnation))
    }

    fn become_primary(&self, node: &mut Node, id: usize) -> Option<()> {
        require(node.primary.is_none() && usize::from(node.view.primary) == id)?;
        let is_resumed = self.has(Defect::PrimaryResumesItsTerm)
            && self.is_member(&node.view.members, id, node.incarnation);
        require(node.view.primary_run == node.run || is_resumed)?;
        require(!node.has_promised || self.has(Defect::SuccessorIgnoresItsPromise))?;
        let commit_bound =
            if self.has(Defect::JoinerNeedsOnlyOwnCommits) { 0 } else { node.log.len() };
        node.primary = Some(Primary { commit_bound, ..Primary::default() });
        Some(())
    }

    fn restart(&self, state: &mut State, id: usize, keeps_data: bool) -> Option<()> {
        require(state.faults < self.bounds.faults)?;
        state.faults += 1;
        let node = &mut state.nodes[id];
        if !keeps_data {
            (node.incarnation, node.synced) = (node.incarnation + 1, 0);
        }
        (node.run, node.log, node.primary) = (node.run + 1, node.log.prefix(node.synced), None);
        node.view = state.metadata;
        node.has_promised = !self.has(Defect::RestartForgetsThePromise);
        Some(())
    }
}

impl Shard {
    /// Follows `tsubame cluster recover` and `add-node` after the permanent loss of the nodes that
    /// have a bit in `lost`. Returns `None` unless the shard then commits a write and serves reads.
    /// It must also keep every committed write if the voters and a complete copy have survived.
    fn recover(&self, mut state: State, lost: u8) -> Option<()> {
        use Action::*;
        let bounds = Bounds { members: 0, writes: 3, versions: u8::MAX, faults: u8::MAX };
        let model = Self { bounds, ..*self };
        let run = |state: &mut State, id: usize, actions: &[Action]| {
            for action in actions {
                *state = model.next_state(state, (id, *action)).unwrap_or(*state);
            }
        };
        let survivors = || (0..NODES).filter(|id| lost >> id & 1 == 0);
        let has_voters = survivors().count() > NODES / 2;
        if !has_voters {
            let views = survivors().map(|id| state.nodes[id].view);
            state.metadata = views.max_by_key(|view| view.version)?;
        }
        // Unfinished proposals are cancelled.
        (state.proposals, state.in_transit) = ([None; NODES], [None; NODES]);
        for id in 0..NODES {
            let primary = state.nodes[id].primary.filter(|_| lost >> id & 1 == 0);
            state.nodes[id].primary = primary.map(|it| Primary { proposed: None, ..it });
            run(&mut state, id, &[Learn, EndPromise]);
        }
        let complete = survivors().find(|id| model.is_electable(&state, *id));
        let active = survivors().find(|id| state.nodes[*id].primary.is_some());
        let id = active.or(complete).or(survivors().next())?;
        if !has_voters || complete.is_none() {
            state.committed = Log::default();
        }
        if complete.is_none() {
            require(!self.has(Defect::LossIsNeverAccepted))?;
            let Node { incarnation, run, view, .. } = state.nodes[id];
            state.metadata = Metadata {
                version: view.version + 1,
                term: view.term + 1,
                primary: id as u8,
                primary_run: run,
                members: std::array::from_fn(|node| (node == id).then_some(incarnation)),
                ..Metadata::default()
            };
        } else if active.is_none() {
            run(&mut state, id, &[ProposeElection(!(1 << id)), AcceptProposal]);
        }
        run(&mut state, id, &[Learn, BecomePrimary]);
        // One replica is enough. The tool replaces a lost node with an empty one.
        let (replica, spare) = ((id + 1) % NODES, (id + 2) % NODES);
        for other in [spare, replica] {
            if state.metadata.members[other].is_some() {
                run(&mut state, id, &[ProposeChange(other), AcceptProposal, Learn]);
            }
        }
        run(&mut state, replica, &[LoseData]);
        for step in [&[ProposeChange(replica), AcceptProposal, Learn, Write][..], &[Commit]] {
            run(&mut state, replica, &[ReceiveFrom(id), ReceiveFrom(id), DeliverAck]);
            run(&mut state, id, step);
        }
        let primary = &state.nodes[id];
        require(state.committed == primary.log && !state.has_forked)?;
        require(model.serves_reads(id, primary))
    }
}

impl Model for Shard {
    type State = State;
    type Action = (usize, Action);

    fn init_states(&self) -> Vec<State> {
        let members = std::array::from_fn(|id| (id < self.bounds.members).then_some(0));
        let eligible =
            std::array::from_fn(|id| (self.bounds.members..COPIES_MIN).contains(&id).then_some(0));
        let metadata = Metadata { members, eligible, ..Metadata::default() };
        let node = |id| Node {
            incarnation: 0,
            run: 0,
            log: Log::default(),
            synced: 0,
            view: metadata,
            has_promised: false,
            primary: (id == 0).then(Primary::default),
        };
        vec![State {
            metadata,
            proposals: [None; NODES],
            nodes: std::array::from_fn(node),
            in_transit: [None; NODES],
            writes: 0,
            faults: 0,
            committed: Log::default(),
            has_forked: false,
        }]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Self::Action>) {
        use Action::*;
        for id in 0..NODES {
            let others = (0..NODES).filter(|other| *other != id);
            let with_others = others.flat_map(|other| [ReceiveFrom(other), ProposeChange(other)]);
            let elections =
                (0..1 << NODES).filter(|silent| silent >> id & 1 == 0).map(ProposeElection);
            let own = [
                Write,
                Commit,
                DeliverAck,
                EndPromise,
                RenewVoterLease,
                AcceptProposal,
                Learn,
                BecomePrimary,
                Restart,
                LoseData,
                BeginFullSync,
            ];
            actions.extend(with_others.chain(elections).chain(own).map(|action| (id, action)));
        }
    }

    /// Returns `None` if the action is not enabled.
    fn next_state(&self, last: &State, (id, action): Self::Action) -> Option<State> {
        let mut state = *last;
        let node = &mut state.nodes[id];
        match action {
            Action::Write => {
                require(node.primary.is_some() && state.writes < self.bounds.writes)?;
                state.writes += 1;
                node.log = Log(node.log.0 << 2 | state.writes);
            }
            Action::Commit => self.commit(&mut state, id)?,
            Action::ReceiveFrom(from) => self.receive(&mut state, id, from)?,
            Action::DeliverAck => {
                let ack = state.in_transit[id].take()?;
                let nodes = state.nodes.iter_mut().filter(|node| node.view.term == ack.term);
                nodes
                    .filter_map(|node| node.primary.as_mut())
                    .for_each(|it| it.acks[id] = Some(ack));
            }
            Action::EndPromise => self.end_promise(&mut state, id),
            Action::RenewVoterLease => {
                require(node.view == state.metadata && node.view.eligible != [None; NODES])?;
                node.primary.as_mut()?.has_voter_lease = true;
            }
            Action::ProposeChange(other) => self.propose_change(&mut state, id, other)?,
            Action::ProposeElection(silent) => self.propose_election(&mut state, id, silent)?,
            Action::AcceptProposal => {
                (state.metadata, state.proposals) = (state.proposals[id]?, [None; NODES]);
            }
            Action::Learn => {
                require(node.view != state.metadata)?;
                let primary = node.primary.filter(|_| node.view.term == state.metadata.term);
                node.primary = primary.map(|primary| Primary { proposed: None, ..primary });
                node.view = state.metadata;
            }
            Action::BecomePrimary => {
                self.become_primary(node, id)?;
                // The wait outlasts the leases of earlier terms, which cannot be renewed.
                let term = node.view.term;
                if node.view.follows_voter_lease && !self.has(Defect::SuccessorIgnoresTheVoterLease)
                {
                    let earlier = state.nodes.iter_mut().filter(|it| it.view.term < term);
                    earlier
                        .filter_map(|it| it.primary.as_mut())
                        .for_each(|it| it.has_voter_lease = false);
                }
            }
            Action::Restart => self.restart(&mut state, id, true)?,
            Action::LoseData => self.restart(&mut state, id, false)?,
            Action::BeginFullSync => {
                require(node.primary.is_none() && state.faults < self.bounds.faults)?;
                state.faults += 1;
                // A pending election of this node must not make the new incarnation a primary.
                (node.incarnation, node.run) = (node.incarnation + 1, node.run + 1);
                (node.log, node.synced) = (Log::default(), 0);
            }
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(NO_LOSS, |model, state| {
                state.nodes.iter().enumerate().all(|(id, node)| {
                    !model.is_electable(state, id) || node.log.starts_with(state.committed)
                })
            }),
            Property::<Self>::always(SURVIVOR, |model, state| {
                state.faults > 1 || (0..NODES).any(|id| model.is_electable(state, id))
            }),
            Property::<Self>::always(ONE_HISTORY, |_, state| !state.has_forked),
            Property::<Self>::always(NO_STALE_READ, |model, state| {
                let mut nodes = state.nodes.iter().enumerate();
                nodes.all(|(id, node)| {
                    node.log.starts_with(state.committed) || !model.serves_reads(id, node)
                })
            }),
            Property::<Self>::always(WAY_OUT, |model, state| {
                let mut losses = 0..(1 << NODES) - 1;
                !model.checks_recovery || losses.all(|lost| model.recover(*state, lost).is_some())
            }),
            Property::<Self>::sometimes("a successor serves a committed write", |model, state| {
                state.committed.len() > 0 && model.serves_reads(1, &state.nodes[1])
            }),
        ]
    }
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

fn check(members: usize, writes: u8, versions: u8, faults: u8) {
    let bounds = Bounds { members, writes, versions, faults };
    verify(Shard { bounds, defect: None, checks_recovery: false });
}

#[test]
fn every_state_has_a_way_out() {
    for (members, versions, faults) in [(2, 1, 1), (3, 1, 0)] {
        let bounds = Bounds { members, writes: 1, versions, faults };
        verify(Shard { bounds, defect: None, checks_recovery: true });
    }
}

#[test]
fn failover_and_one_fault_are_safe() {
    check(2, 2, 1, 1);
    check(3, 1, 1, 1);
}

#[test]
fn two_changes_of_the_metadata_are_safe() {
    check(1, 1, 2, 0);
    check(2, 2, 2, 0);
}

#[test]
#[ignore = "takes minutes and several gigabytes"]
fn longer_histories_are_safe() {
    check(3, 2, 1, 1);
    check(1, 1, 2, 1);
    check(2, 1, 2, 1);
}

#[test]
fn each_rule_is_needed() {
    use Defect::*;
    for (defect, property, (members, writes, versions, faults)) in [
        (JoinerCountsAfterCommit, NO_LOSS, (2, 1, 1, 0)),
        (LeaverIgnoredAfterProposal, NO_LOSS, (3, 1, 1, 0)),
        (JoinerNeedsOnlyOwnCommits, NO_LOSS, (2, 2, 2, 0)),
        (MembersLackIncarnations, NO_LOSS, (2, 1, 0, 1)),
        (PrimaryCommitsBeforeFsync, NO_LOSS, (2, 1, 0, 1)),
        (PrimaryResumesItsTerm, NO_LOSS, (2, 2, 0, 1)),
        (AnyNodeIsElected, NO_LOSS, (2, 1, 1, 0)),
        (PrimaryResumesItsTerm, ONE_HISTORY, (2, 2, 1, 1)),
        (LeaversAreNeverEligible, SURVIVOR, (2, 1, 1, 1)),
        (LeaversStayEligible, NO_LOSS, (3, 1, 1, 0)),
        (PrimaryNeedsNoVoterLease, NO_STALE_READ, (1, 1, 2, 0)),
        (SuccessorIgnoresTheVoterLease, NO_STALE_READ, (1, 1, 2, 0)),
        (EligibleNodeWaitsForTheMembers, WAY_OUT, (2, 1, 1, 0)),
        (LossIsNeverAccepted, WAY_OUT, (2, 1, 0, 1)),
        (LeaseStartsAtAcknowledgement, NO_STALE_READ, (3, 1, 1, 0)),
        (SuccessorIgnoresItsPromise, NO_STALE_READ, (3, 1, 1, 0)),
        (RestartForgetsThePromise, NO_STALE_READ, (3, 1, 1, 1)),
    ] {
        print!("{defect:?}: ");
        let bounds = Bounds { members, writes, versions, faults };
        let checks_recovery = property == WAY_OUT;
        refute(Shard { bounds, defect: Some(defect), checks_recovery }, property);
    }
}
