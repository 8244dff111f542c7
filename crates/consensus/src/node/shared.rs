//! Reads and changes the shared configuration, and tracks which version each node has applied.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tsubame_base::protocol::escape_arg;
use tsubame_cluster::NodeId;

use super::Consensus;
use super::service::TICK;
use super::state::{NodeView, State};
use crate::ConsensusError::{self, NoQuorum, Refused};
use crate::message::Request;
use crate::metadata::{Change, VOTERS_MIN};
use crate::shared::{Blob, Entries, Section, SharedConfig};

/// The time limit for committing a change, including the wait for earlier ones.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a change waits for the other nodes to apply it.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);
const PROPAGATION_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The number of unfinished edits of a section above which new ones are refused.
const EDITS_MAX: usize = 128;

/// The edits of one section. With a common queue, slow libraries could prevent a revocation.
pub(super) struct EditQueue {
    permits: Semaphore,
    /// Held until the edit has committed, so that local edits do not conflict.
    turn: Mutex<()>,
}

impl Default for EditQueue {
    fn default() -> Self {
        Self { permits: Semaphore::new(EDITS_MAX), turn: Mutex::default() }
    }
}

impl Consensus {
    /// Returns the newest shared configuration that this node knows.
    pub fn shared_config(&self) -> Arc<SharedConfig> {
        self.state.lock().shared()
    }

    /// Returns the shared configuration with every change that committed before the call.
    pub async fn read_shared_config(self: &Arc<Self>) -> Result<Arc<SharedConfig>, ConsensusError> {
        self.find_leader().await.map(|_| self.shared_config())
    }

    /// Waits until the shared configuration has another version than `known`.
    pub async fn shared_config_changed(&self, known: &SharedConfig) {
        self.wait_for(|state| (state.shared().id() != known.id()).then_some(())).await;
    }

    /// Records that the server uses `version` of a section.
    pub fn record_applied(&self, section: Section, version: u64) {
        let applied = &mut self.state.lock().shared_applied[section as usize];
        if std::mem::replace(applied, version) != version {
            self.notify();
        }
    }

    /// Checks that all nodes can take this node's entries of a section, and creates the Raft group.
    pub async fn prepare_to_share(
        self: &Arc<Self>,
        section: Section,
    ) -> Result<(), ConsensusError> {
        self.transport.check_authentication_is_required()?;
        let own = self.host.entry_names(section)?;
        for status in self.survey().await? {
            let (node, request) = (status.node, Request::EntryNames(section));
            let names: Vec<Blob> = self.call(node, request, self.request_timeout()).await?;
            let missing = names.iter().find(|name| own.binary_search(name).is_err());
            if let Some(name) = missing.filter(|_| self.shared_config().get(section).is_none()) {
                return Err(Refused(format!(
                    "Sharing would remove '{}' from the {} of node {node}. Create it on this node \
                     or delete it there first.",
                    escape_arg(name),
                    section.name(),
                )));
            }
        }
        self.join_or_restart_group().await?;
        let has_voters = |state: &State| {
            state.metadata.as_ref().filter(|it| it.voters.len() >= VOTERS_MIN).map(drop)
        };
        timeout(COMMIT_TIMEOUT, self.wait_for(has_voters)).await.map_err(|_| NoQuorum)
    }

    /// Returns the current version if every node has applied its section. A node that missed the
    /// last change would never receive it after the end of the sharing.
    pub async fn prepare_to_unshare(
        self: &Arc<Self>,
        section: Section,
    ) -> Result<Arc<SharedConfig>, ConsensusError> {
        self.await_leader().await?;
        let shared = self.shared_config();
        if shared.get(section).is_some() {
            let nodes = self.nodes(|_| true).into_iter();
            try_join_all(nodes.map(|node| self.wait_for_node(node, section, shared.version)))
                .await?;
        }
        Ok(shared)
    }

    /// Commits the changes that `edit` makes to a section, and waits until they have been applied.
    /// `None` stands for a section that is not shared.
    ///
    /// `edit` also receives the version that it replaces, and may block. It is called again if
    /// another change has committed meanwhile.
    pub async fn edit_shared<T: Send + 'static, E: From<ConsensusError> + Send + 'static>(
        self: &Arc<Self>,
        section: Section,
        edit: impl Fn(&SharedConfig, &mut Option<Entries>) -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<T, E> {
        let (edit, deadline) = (Arc::new(edit), Instant::now() + COMMIT_TIMEOUT);
        let queue = &self.shared_edits[section as usize];
        let _permit = queue.permits.try_acquire().map_err(|_| ConsensusError::SharedBusy)?;
        let turn = timeout_at(deadline, queue.turn.lock()).await;
        let turn = turn.map_err(|_| ConsensusError::SharedBusy)?;
        let (result, version) = loop {
            self.await_leader().await?;
            let (base, edit) = (self.shared_config(), edit.clone());
            let mut entries = base.get(section).cloned();
            let edited =
                tokio::task::spawn_blocking(move || (edit(&base, &mut entries), base, entries));
            let (result, base, entries) = edited.await.map_err(ConsensusError::refused)?;
            let result = result?;
            if entries.as_ref() == base.get(section) {
                break (result, base.version);
            } else if Instant::now() > deadline {
                return Err(ConsensusError::SharedBusy.into());
            } else if self.commit_entries(&base, section, entries, deadline).await? {
                break (result, base.version + 1);
            }
        };
        drop(turn);
        self.wait_until_applied(section, version).await?;
        Ok(result)
    }

    /// Returns `false` if another change has replaced `base` first.
    async fn commit_entries(
        self: &Arc<Self>,
        base: &SharedConfig,
        section: Section,
        entries: Option<Entries>,
        deadline: Instant,
    ) -> Result<bool, ConsensusError> {
        let change =
            base.change(section, entries.as_ref()).ok_or(ConsensusError::SharedTooLarge)?;
        loop {
            let result = self.propose(Change::Share(change.clone())).await;
            if let Some(has_effect) = self.shared_config().includes(&change) {
                return Ok(has_effect);
            } else if result.is_ok() || Instant::now() > deadline {
                return result.ok().filter(|has_effect| *has_effect).ok_or(NoQuorum);
            }
            sleep(TICK).await;
        }
    }

    /// Waits until this node uses `version` of a section, and briefly for the reachable others.
    async fn wait_until_applied(
        self: &Arc<Self>,
        section: Section,
        version: u64,
    ) -> Result<(), ConsensusError> {
        if section != Section::Users || !self.options.ignores_users {
            let applied =
                self.wait_for(|it| (it.shared_applied[section as usize] >= version).then_some(()));
            timeout(COMMIT_TIMEOUT, applied).await.map_err(|_| ConsensusError::SharedNotApplied)?;
        }
        let running = self.nodes(|node| !node.has_failed).into_iter();
        join_all(running.map(|node| self.wait_for_node(node, section, version))).await;
        Ok(())
    }

    async fn wait_for_node(
        self: &Arc<Self>,
        node: NodeId,
        section: Section,
        version: u64,
    ) -> Result<(), ConsensusError> {
        let applied = timeout(PROPAGATION_TIMEOUT, async {
            while self.send_heartbeat(node).await?.shared_applied[section as usize] < version {
                sleep(PROPAGATION_POLL_INTERVAL).await;
            }
            Ok(())
        });
        let behind =
            |_| Refused(format!("Node {node} has not applied the shared {}", section.name()));
        applied.await.map_err(behind)?
    }

    /// Returns the Tsubame nodes that `filter` accepts, which may include this one.
    fn nodes(&self, filter: impl Fn(&NodeView) -> bool) -> Vec<NodeId> {
        let nodes = &self.state.lock().view.nodes;
        nodes.iter().filter(|(_, it)| !it.is_foreign && filter(it)).map(|(id, _)| *id).collect()
    }
}
