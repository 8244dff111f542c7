//! Adopts newer metadata, and applies it to the slot map and the role of the server.

use std::sync::Arc;

use tsubame_cluster::role::Role;
use tsubame_cluster::state::{Assignment, Authority};
use tsubame_cluster::{NodeId, SlotSet};

use super::leader::Topology;
use super::service::TICK;
use super::state::State;
use super::{Consensus, RoleRequest};
use crate::ConsensusError;
use crate::clock::ShardClock;
use crate::env;
use crate::env::monotonic_ms;
use crate::metadata::{Metadata, Mode};
use crate::term::Term;

/// The part of the state that may take effect only while no command is running.
#[derive(PartialEq)]
struct OwnPart {
    mode: Mode,
    is_current: bool,
    has_term: bool,
    shard: NodeId,
    term_and_slots: Option<(u64, SlotSet)>,
}

/// A change to the cluster state.
struct Plan {
    metadata: Option<Arc<Metadata>>,
    /// Applied in order.
    authorities: Vec<Authority>,
    is_initial: bool,
}

impl Consensus {
    /// Returns the newest metadata that this node knows.
    pub fn metadata(&self) -> Option<Arc<Metadata>> {
        self.state.lock().metadata.clone()
    }

    /// Applies the metadata, and starts or ends a term. No command may be running.
    ///
    /// `take_role` returns the role that the server has afterwards. The server calls
    /// [`Self::end_term`] whenever it leaves a term, also at the request of gossip.
    pub fn apply(&self, take_role: &mut dyn FnMut(RoleRequest) -> Role) {
        self.refresh_view();
        if let Some(role) = self.role_after_term() {
            take_role(RoleRequest::Exactly(role));
        }
        let mut state = self.state.lock();
        let starts_term = state.term.is_none() && state.may_start_term(monotonic_ms());
        let copies_min = state.metadata.as_ref().map_or(1, |metadata| metadata.copies_min);
        if let Some(record) = state.record().filter(|_| starts_term).cloned() {
            (state.started_term, state.unconfirmed) = (record.term, None);
            state.update_clock(ShardClock::start_term);
            state.term = Some(Term::new(&record, copies_min, monotonic_ms()));
            tracing::info!("Starting term {} as the primary of this shard", record.term);
        }
        let (plan, term) = (self.plan(&state), state.term.as_ref().map(|it| it.record().term));
        drop(state);
        self.execute(plan);
        let role = take_role(RoleRequest::FromCluster { term });
        let start_offset = starts_term.then(|| self.host.log_end());
        self.refresh_view();
        let mut state = self.state.lock();
        // Gossip may have just moved this node to another shard, so that the term did not start.
        state.term.take_if(|_| role.term() != term);
        if let Some((term, offset)) = state.term.as_mut().zip(start_offset) {
            term.start(offset);
            self.host.committed(term.committed());
        }
        self.publish(&mut state);
        self.host.wake_clients();
        self.notify();
    }

    /// Takes committed metadata from any source, if it is newer.
    pub(super) async fn adopt(self: &Arc<Self>, metadata: Metadata) -> Result<(), ConsensusError> {
        let (metadata, known) = (Arc::new(metadata), self.metadata());
        let (me, is_outsider) = self.cluster.read(|cluster| {
            let me = cluster.myself();
            (
                me.id,
                metadata.mode == Mode::Strong
                    && me.is_voting()
                    && metadata.shard(&me.shard).is_none(),
            )
        });
        if known.as_ref().map_or(is_outsider, |known| known.cluster != metadata.cluster) {
            return Err(ConsensusError::Refused(format!("Node {me} belongs to another cluster")));
        }
        if known.as_ref().is_some_and(|known| known.revision >= metadata.revision) {
            return Ok(());
        }
        // After a restart, the node must not act in an earlier mode.
        let must_save = known
            .as_ref()
            .is_none_or(|it| (it.mode, it.generation) != (metadata.mode, metadata.generation));
        if must_save || self.shared_config().id() != metadata.shared.id() {
            let (this, saved) = (self.clone(), metadata.clone());
            let saved = env::in_background(move || this.file.lock().save_metadata(me, &saved));
            // A full disk must not prevent the revocation of a user. `run_saves` tries again.
            saved.await.or_else(|error| if must_save { Err(error) } else { Ok(()) })?;
        }
        self.refresh_view();
        let state = &mut *self.state.lock();
        let has_left = known.is_some() && state.metadata.is_none();
        if has_left || state.revision() >= metadata.revision {
            return Ok(());
        }
        log_changes(state, &metadata);
        if let Some((term, record)) = state.term.as_mut().zip(metadata.shard(&state.view.shard)) {
            term.update(record, metadata.copies_min);
        }
        let term_in = |it: &Metadata| it.shard(&state.view.shard).map(|record| record.term);
        if state.metadata.as_deref().and_then(term_in) != term_in(&metadata) {
            state.term_learned_ms = monotonic_ms();
        }
        state.metadata = Some(metadata);
        self.publish(state);
        self.notify();
        Ok(())
    }

    pub(super) fn apply_at_startup(&self) {
        let plan = self.plan(&self.state.lock());
        if plan.metadata.is_some() || plan.is_initial {
            self.execute(plan);
        }
        let mut state = self.state.lock();
        state.update_clock(|_| {});
        self.publish(&mut state);
    }

    pub(super) async fn run_apply(self: Arc<Self>) {
        let (mut changes, mut applied) = (self.subscribe(), None);
        loop {
            self.next_tick(&mut changes, TICK).await;
            let (own, is_due, plan) = {
                let state = self.state.lock();
                if state.metadata.is_none() && state.applied.is_none() {
                    continue;
                }
                let is_new = state.applied.as_ref().map_or(0, |it| it.revision) != state.revision();
                let plan = is_new.then(|| self.plan(&state));
                (Some(OwnPart::new(&state)), state.may_start_term(monotonic_ms()), plan)
            };
            if is_due || own != applied {
                self.host.apply_exclusively().await;
                // If the state has changed meanwhile, it is unknown which version was applied.
                applied = own.filter(|own| *own == OwnPart::new(&self.state.lock()));
            } else if let Some(plan) = plan {
                self.execute(plan);
                self.notify();
            }
            self.update_frozen_topology();
        }
    }

    /// If the server's term is over, returns its next role. It stays the primary if the cluster has
    /// returned to the default mode without a later term.
    fn role_after_term(&self) -> Option<Role> {
        let state = self.state.lock();
        let ended = state.term.as_ref().filter(|_| state.active_term().is_none())?.record().term;
        let last = state.metadata.as_ref().and_then(|it| it.shards.get(&state.view.shard));
        let is_last = last.is_some_and(|record| record.term == ended);
        Some(if is_last { Role::Primary(None) } else { Role::Deposed })
    }

    fn plan(&self, state: &State) -> Plan {
        let assigned = || {
            let records = state.metadata.iter().flat_map(|metadata| &metadata.shards);
            let shards = records.map(|(id, record)| Assignment {
                shard: *id,
                primary: record.primary.member.node,
                config_epoch: record.config_epoch,
                slots: record.slots.clone(),
            });
            Authority::Assigned(shards.collect())
        };
        // Gossip continues from the last records, which this node may not have applied yet.
        let last = (state.applied_mode() == Mode::Strong && state.is_current).then(assigned);
        let authorities = match state.mode() {
            Mode::Strong if state.is_current => vec![assigned()],
            Mode::Strong => vec![Authority::Unknown],
            Mode::Enabling => last.into_iter().chain([Authority::Frozen]).collect(),
            Mode::Async => last.into_iter().chain([Authority::Gossip]).collect(),
        };
        Plan { metadata: state.metadata.clone(), authorities, is_initial: self.is_initial(state) }
    }

    fn execute(&self, Plan { metadata, authorities, is_initial }: Plan) {
        self.cluster.with_deferred_save(|cluster, _| {
            for authority in authorities {
                let is_unavailable = is_initial || authority == Authority::Unknown;
                cluster.set_authority(authority, is_unavailable);
            }
        });
        let mut state = self.state.lock();
        state.applied = metadata;
        state.is_current |= state.applied_mode() != Mode::Strong;
    }

    fn update_frozen_topology(&self) {
        let applied = self.state.lock().applied.clone();
        let frozen =
            applied.filter(|it| it.mode == Mode::Enabling && !self.host.observe().is_migrating);
        let topology = frozen.and_then(|metadata| {
            Some((metadata.mode_version, self.cluster.read(Topology::new).ok()?.hash()))
        });
        self.state.lock().frozen_topology = topology;
    }
}

impl OwnPart {
    fn new(state: &State) -> Self {
        Self {
            mode: state.mode(),
            is_current: state.is_current,
            has_term: state.term.is_some(),
            shard: state.view.shard,
            term_and_slots: state.record().map(|record| (record.term, record.slots.clone())),
        }
    }
}

fn log_changes(state: &State, new: &Metadata) {
    let list = super::report::node_list;
    if state.mode() != new.mode {
        tracing::info!("Cluster consistency mode changed: {}", new.mode.name());
    }
    if state.metadata.as_ref().is_none_or(|old| old.voters != new.voters) {
        tracing::info!("Consensus voters changed: {}", list(&new.voters));
    }
    if let Some(record) = new.shard(&state.view.shard)
        && state
            .record()
            .is_none_or(|old| (old.term, &old.members) != (record.term, &record.members))
    {
        let (term, primary, members) =
            (record.term, record.primary.member.node, list(&record.members));
        tracing::info!("Shard changed: term {term}, primary {primary}, in-sync nodes {members}");
    }
}
