//! The state of the service, for `CLUSTER INFO` and metrics.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use tsubame_cluster::NodeId;

use super::state::State;
use super::{Admission, Consensus};
use crate::health::Fault;
use crate::metadata::{Member, Mode};
use crate::shared::{Section, SharedConfig};

/// This node's view. The fields of the shard are empty outside the strong mode.
#[derive(Debug, Clone)]
pub struct Report {
    pub mode: Mode,
    pub revision: u64,
    pub copies_min: usize,
    pub voters: BTreeSet<Member>,
    pub is_leader: bool,
    /// Another node that has reported in its last heartbeat that it is the leader.
    pub other_leader: Option<NodeId>,
    /// The shorter of the last two writes to the Raft log, or 0 if this node is not a voter.
    pub save_ms: u64,
    pub lease_ms: u64,
    /// The system clock minus the clock of the shard.
    pub clock_offset_ms: i64,
    pub state: ShardState,
    /// Why this node could not commit as a primary.
    pub fault: Option<Fault>,
    /// The other nodes of the shard that have answered their last heartbeat, and their faults.
    pub peers: Vec<(NodeId, Option<Fault>)>,
    pub term: u64,
    pub members: BTreeSet<Member>,
    /// The commit offset of a primary, and 0 on other nodes.
    pub commit_offset: u64,
    pub shared: Arc<SharedConfig>,
    /// The last version of `shared` that this node has applied completely.
    pub shared_applied: u64,
}

/// The part that a node has in its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShardState {
    /// The node has no current record of its shard.
    None,
    /// A primary that accepts reads and writes.
    Serving,
    /// A primary that refuses writes.
    TooFewCopies,
    /// A primary that waits for a lease, or for the outcome of a slot migration.
    Waiting,
    /// The recorded primary has restarted, and no node has been elected since.
    Down,
    InSync,
    /// A member that has restarted. No other node has confirmed yet that its log is complete.
    Unconfirmed,
    /// A former member that has all committed writes, because the shard cannot commit.
    Eligible,
    /// A replica of the standby site that receives the stream, and that commits do not wait for.
    Standby,
    OutOfSync,
}

impl Consensus {
    /// Returns `None` if the cluster does not use the consensus service.
    pub fn report(&self) -> Option<Report> {
        let state = self.state.lock();
        let (metadata, record) = (state.metadata.as_ref(), state.record());
        let peers = state.answers.values().filter(|it| {
            it.0.shard == state.view.shard && !state.health.heartbeats.contains(&it.0.node)
        });
        let is_initial = self.is_initial(&state);
        (metadata.is_some() || is_initial).then(|| Report {
            mode: if is_initial { Mode::Enabling } else { state.applied_mode() },
            revision: state.revision(),
            copies_min: metadata.map_or(self.options.copies_min, |it| it.copies_min),
            voters: metadata.map(|it| it.voters.clone()).unwrap_or_default(),
            is_leader: self.voter().is_ok_and(|voter| voter.leads_majority()),
            other_leader: state
                .answers
                .iter()
                .find(|it| it.1.0.is_leader && state.is_working(it.0))
                .map(|it| *it.0),
            save_ms: self.voter().map_or(0, |voter| voter.save_ms()),
            lease_ms: state.lease_ms(),
            clock_offset_ms: state.clock.estimate_ms().saturating_neg(),
            state: self.shard_state(&state),
            fault: state.health.fault,
            peers: peers.map(|(status, _)| (status.node, status.fault)).collect(),
            term: record.map_or(0, |record| record.term),
            members: record.map(|record| record.members.clone()).unwrap_or_default(),
            commit_offset: state.active_term().map_or(0, |term| term.committed()),
            shared: state.shared(),
            shared_applied: state.shared_applied.into_iter().min().unwrap_or(0),
        })
    }

    /// Returns the status that other nodes would see, and whether the voters are being changed.
    #[cfg(test)]
    pub(crate) fn inspect(&self) -> (crate::message::Status, bool) {
        (self.status(&self.state.lock()), self.voter().is_ok_and(|voter| !voter.voters().1))
    }

    pub(super) fn shard_state(&self, state: &State) -> ShardState {
        let Some(record) = state.record() else { return ShardState::None };
        let has_all_writes = state.member().is_some_and(|me| record.has_all_writes(&me));
        let is_standby =
            state.view.is_in_standby_site(&state.view.me) && state.view.repl.is_streaming;
        match state.active_term() {
            Some(term) if !term.has_enough_copies() => ShardState::TooFewCopies,
            Some(_) if self.admission() == Admission::Run => ShardState::Serving,
            Some(_) => ShardState::Waiting,
            None if state.won_term().is_some() => ShardState::Waiting,
            None if record.primary.member.node == state.view.me => ShardState::Down,
            None if !has_all_writes && is_standby => ShardState::Standby,
            None if !has_all_writes => ShardState::OutOfSync,
            None if state.unconfirmed.is_some() => ShardState::Unconfirmed,
            None if state.is_member() => ShardState::InSync,
            None => ShardState::Eligible,
        }
    }
}

impl ShardState {
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Serving => "serving",
            Self::TooFewCopies => "too-few-copies",
            Self::Waiting => "waiting",
            Self::Down => "down",
            Self::InSync => "in-sync",
            Self::Unconfirmed => "unconfirmed",
            Self::Eligible => "eligible",
            Self::Standby => "standby",
            Self::OutOfSync => "out-of-sync",
        }
    }
}

/// Formats the lines of `CLUSTER INFO`.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_shared = |section| u8::from(self.shared.get(section).is_some());
        let settings = self.shared.get(Section::Settings).into_iter().flatten();
        let settings: Vec<_> = settings.map(|(name, _)| String::from_utf8_lossy(name)).collect();
        let is_async_group = self.mode == Mode::Strong && self.copies_min == 0;
        let mode = if is_async_group { "async-group" } else { self.mode.name() };
        let name = |fault: Option<Fault>| fault.map_or("none", Fault::name);
        let peers: Vec<_> =
            self.peers.iter().map(|it| format!("{}={}", it.0, name(it.1))).collect();
        let fields: [(&str, &dyn fmt::Display); 21] = [
            ("consistency", &mode),
            ("copies_min", &self.copies_min),
            ("voters", &node_list(&self.voters)),
            ("metadata_leader", &u8::from(self.is_leader)),
            ("metadata_other_leader", &self.other_leader.as_ref().map_or("", NodeId::as_str)),
            ("metadata_revision", &self.revision),
            ("metadata_save_ms", &self.save_ms),
            ("lease_ms", &self.lease_ms),
            ("clock_offset_ms", &self.clock_offset_ms),
            ("shard_state", &self.state.name()),
            ("node_fault", &name(self.fault)),
            ("shard_peers", &peers.join(",")),
            ("shard_term", &self.term),
            ("shard_copies", &self.members.len()),
            ("shard_members", &node_list(&self.members)),
            ("commit_offset", &self.commit_offset),
            ("shared_users", &is_shared(Section::Users)),
            ("shared_functions", &is_shared(Section::Functions)),
            ("shared_settings", &settings.join(",")),
            ("shared_version", &self.shared.version),
            ("shared_applied_version", &self.shared_applied),
        ];
        fields.iter().try_for_each(|(name, value)| write!(f, "cluster_{name}:{value}\r\n"))
    }
}

pub(super) fn node_list(members: &BTreeSet<Member>) -> String {
    members.iter().map(|member| member.node.as_str()).collect::<Vec<_>>().join(",")
}
