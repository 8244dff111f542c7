//! The change of owner at the end of an atomic slot migration.
//!
//! The target commits the keys in its shard and registers the import in its record. The source then
//! proposes the move. Either that entry or a cancellation consumes the registration, so both nodes
//! see the same outcome. Neither runs commands until it has applied that outcome.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tsubame_cluster::{NodeId, SlotSet};

use super::Consensus;
use super::service::TICK;
use super::state::State;
use crate::ConsensusError::{self, NoQuorum, NotPrimary, TooFewCopies};
use crate::metadata::{Change, Mode, Update};
use crate::term::Term;

/// How long a migration waits for the replicas of a new shard.
const COPIES_TIMEOUT: Duration = Duration::from_secs(5);

/// Suspends the commands of a primary until it is dropped.
pub struct Fence {
    consensus: Arc<Consensus>,
    name: NodeId,
    term: u64,
}

impl Consensus {
    /// Returns the term in which a migration begins, or `None` outside the strong mode. Fails if
    /// the shard has too few copies to own slots.
    pub async fn migration_term(&self) -> Result<Option<u64>, ConsensusError> {
        let ready = self.wait_for(|state| {
            let Some(metadata) = state.metadata.as_ref().filter(|it| it.mode == Mode::Strong)
            else {
                return Some(None);
            };
            let record = state.active_term()?.record();
            (record.members.len() >= metadata.copies_min).then_some(Some(record.term))
        });
        timeout(COPIES_TIMEOUT, ready).await.map_err(|_| TooFewCopies)
    }

    /// Suspends commands for the migration `name`, which began in `term`, and waits until the log
    /// has committed. Writes must be paused.
    pub async fn fence(
        self: &Arc<Self>,
        name: NodeId,
        term: u64,
        time_limit: Duration,
    ) -> Result<Fence, ConsensusError> {
        let (fence, end) = (Fence { consensus: self.clone(), name, term }, self.host.log_end());
        fence.update(|state| _ = state.fences.insert(name, true));
        let committed = self.wait_for(|state| match fence.term(state) {
            Ok(term) => (term.committed() >= end).then_some(Ok(())),
            Err(error) => Some(Err(error)),
        });
        timeout(time_limit, committed).await.map_err(|_| TooFewCopies)??;
        Ok(fence)
    }
}

impl Fence {
    /// Registers the import on the target. After an error, the source must not be asked to move.
    pub async fn prepare_import(&self, time_limit: Duration) -> Result<(), ConsensusError> {
        let prepare = async {
            while let Some(change) = self.missing_registration()? {
                if self.consensus.propose(change).await != Ok(true) {
                    sleep(TICK).await;
                }
            }
            Ok(())
        };
        timeout(time_limit, prepare).await.map_err(|_| NoQuorum)?
    }

    /// Asks for the cancellation of a prepared import. The move may still commit first.
    pub fn cancel_import(&self) {
        self.update(|state| _ = state.fences.insert(self.name, false));
    }

    /// Waits until the slot map shows the outcome of a prepared import.
    pub async fn wait_for_import(&self) {
        let is_decided =
            |state: &State| state.record().is_none_or(|it| !it.imports.contains(&self.name));
        self.consensus.wait_for(|state| is_decided(state).then_some(())).await;
        self.wait_until_applied().await;
    }

    /// Proposes the move on the source, and waits until the slot map shows the outcome. There is no
    /// timeout, because the source must not serve the slots while that is unknown.
    pub async fn move_slots(&self, slots: SlotSet) {
        let Self { consensus, name, term } = self;
        let source = consensus.state.lock().view.shard;
        let change =
            Change::MoveSlots { name: *name, source, source_term: *term, slots: slots.into() };
        while consensus.active_term() == Some(*term)
            && consensus.propose(change.clone()).await.is_err()
        {
            sleep(TICK).await;
        }
        self.wait_until_applied().await;
    }

    fn missing_registration(&self) -> Result<Option<Change>, ConsensusError> {
        let state = self.consensus.state.lock();
        let record = self.term(&state)?.record();
        let change = record.change(state.view.shard, Update::PrepareImport(self.name));
        Ok((!record.imports.contains(&self.name)).then_some(change))
    }

    async fn wait_until_applied(&self) {
        let revision = self.consensus.state.lock().revision();
        let is_applied =
            |state: &State| state.applied.as_ref().is_none_or(|it| it.revision >= revision);
        self.consensus.wait_for(|state| is_applied(state).then_some(())).await;
    }

    fn term<'a>(&self, state: &'a State) -> Result<&'a Term, ConsensusError> {
        state.active_term().filter(|term| term.record().term == self.term).ok_or(NotPrimary)
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.consensus.state.lock();
        change(&mut state);
        self.consensus.publish(&mut state);
        self.consensus.notify();
    }
}

impl Drop for Fence {
    fn drop(&mut self) {
        self.update(|state| _ = state.fences.remove(&self.name));
    }
}
