//! The Raft log and state machine of a voter.
//!
//! Changes are rare and the log is short, so the vote, the log and the snapshot share one file that
//! is rewritten for each change.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::{
    EntryPayload, LogState, RaftLogReader, RaftSnapshotBuilder, Snapshot, StoredMembership,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Types;
use crate::env;
use crate::file;
use crate::metadata::{Change, Member, Metadata};

/// A handle to the storage of a voter.
#[derive(Clone)]
pub(crate) struct Store(Arc<Shared>);

struct Shared {
    /// Locked during a write. `None` once the store is closed.
    path: Mutex<Option<PathBuf>>,
    /// The contents of the file.
    saved: Mutex<Saved>,
    machine: Mutex<Machine>,
    /// The end of the last write, and the durations of the last two.
    last_save: Mutex<(Instant, [Duration; 2])>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Saved {
    id: Member,
    /// The cluster and the generation that the log belongs to.
    group: (u64, u64),
    vote: Option<VoteOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    entries: Vec<EntryOf<Types>>,
    snapshot: Option<Machine>,
}

/// The state machine, with the position of the last applied entry.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub(super) meta: SnapshotMetaOf<Types>,
    pub(super) metadata: Option<Metadata>,
}

impl Store {
    pub(crate) fn open(path: PathBuf) -> io::Result<Option<Self>> {
        Ok(file::read(&path)?.map(|saved| Self::new(path, saved)))
    }

    /// Replaces the file with an empty log for the group of `metadata`.
    pub(crate) async fn create(path: PathBuf, id: Member, metadata: &Metadata) -> io::Result<Self> {
        let group = (metadata.cluster, metadata.generation);
        let saved =
            Saved { id, group, vote: None, purged: None, entries: Vec::new(), snapshot: None };
        let store = Self::new(path, saved);
        store.save(|_| {}).await.map(|()| store)
    }

    /// Waits for the running write, and makes all later ones fail.
    pub(crate) fn close(&self) {
        *self.0.path.lock() = None;
    }

    pub(crate) fn id(&self) -> Member {
        self.0.saved.lock().id
    }

    pub(crate) fn belongs_to(&self, metadata: &Metadata) -> bool {
        self.0.saved.lock().group == (metadata.cluster, metadata.generation)
    }

    /// Returns the applied metadata if it is newer than `revision`.
    pub(crate) fn metadata_after(&self, revision: u64) -> Option<Metadata> {
        self.0.machine.lock().metadata.as_ref().filter(|it| it.revision > revision).cloned()
    }

    /// Returns the shorter duration of the last two writes in milliseconds. A single slow write must
    /// not raise the election timeout, which would delay the next failover.
    pub(crate) fn save_ms(&self) -> u64 {
        let [older, newer] = self.0.last_save.lock().1;
        older.min(newer).as_millis() as u64
    }

    /// Rewrites the file in order to measure the disk, unless it was written within `age_max`.
    pub(crate) async fn measure(&self, age_max: Duration) -> io::Result<()> {
        let is_outdated = self.0.last_save.lock().0.elapsed() > age_max;
        if is_outdated { self.save(|_| {}).await } else { Ok(()) }
    }

    fn new(path: PathBuf, saved: Saved) -> Self {
        let machine = Mutex::new(saved.snapshot.clone().unwrap_or_default());
        let (path, last_save) = (Some(path).into(), (Instant::now(), [Duration::ZERO; 2]).into());
        Self(Arc::new(Shared { path, saved: Mutex::new(saved), machine, last_save }))
    }

    /// Applies `change` to the file, and then to the copy in memory.
    async fn save(&self, change: impl FnOnce(&mut Saved) + Send + 'static) -> io::Result<()> {
        let (shared, started) = (self.0.clone(), Instant::now());
        env::in_background(move || {
            let path = shared.path.lock();
            let path = path.as_ref().ok_or_else(|| io::Error::other("the Raft log is closed"))?;
            let mut saved = shared.saved.lock().clone();
            change(&mut saved);
            let written = file::write(path, &saved);
            let [_, older] = shared.last_save.lock().1;
            *shared.last_save.lock() = (Instant::now(), [older, started.elapsed()]);
            written?;
            *shared.saved.lock() = saved;
            Ok(())
        })
        .await
    }

    async fn save_snapshot(&self, machine: Machine) -> io::Result<()> {
        self.save(move |saved| {
            // A snapshot from the leader can overtake one that is being built.
            if saved
                .snapshot
                .as_ref()
                .is_none_or(|it| it.meta.last_log_id <= machine.meta.last_log_id)
            {
                saved.snapshot = Some(machine);
            }
        })
        .await
    }
}

impl Machine {
    pub(super) fn into_snapshot(self) -> SnapshotOf<Types, Option<Metadata>> {
        Snapshot { meta: self.meta, snapshot: self.metadata }
    }

    fn apply(&mut self, entry: EntryOf<Types>) -> bool {
        self.meta.last_log_id = Some(entry.log_id);
        match (entry.payload, &mut self.metadata) {
            (EntryPayload::Normal(change), Some(metadata)) => return metadata.apply(change),
            (EntryPayload::Normal(Change::Create(first)), None) => self.metadata = Some(*first),
            (EntryPayload::Membership(membership), metadata) => {
                if let Some(metadata) = metadata {
                    metadata.voters = membership.voter_ids().collect();
                    metadata.revision = metadata.revision.saturating_add(1);
                }
                self.meta.last_membership = StoredMembership::new(Some(entry.log_id), membership);
            }
            _ => return false,
        }
        true
    }
}

impl RaftLogReader<Types> for Store {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let saved = self.0.saved.lock();
        Ok(saved.entries.iter().filter(|it| range.contains(&it.log_id.index)).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.0.saved.lock().vote)
    }
}

impl RaftLogStorage<Types> for Store {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let saved = self.0.saved.lock();
        let last_log_id = saved.entries.last().map(|entry| entry.log_id).or(saved.purged);
        Ok(LogState { last_purged_log_id: saved.purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        let vote = *vote;
        self.save(move |saved| saved.vote = Some(vote)).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
    {
        let entries = Vec::from_iter(entries);
        self.save(|saved| saved.entries.extend(entries)).await?;
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let last = last.map(|last| last.index);
        self.save(move |saved| saved.entries.retain(|it| Some(it.log_id.index) <= last)).await
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        self.save(move |saved| {
            saved.entries.retain(|entry| entry.log_id.index > last.index);
            saved.purged = Some(last);
        })
        .await
    }
}

impl RaftStateMachine<Types> for Store {
    type SnapshotData = Option<Metadata>;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let meta = self.0.machine.lock().meta.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let has_effect = self.0.machine.lock().apply(entry);
            if let Some(responder) = responder {
                responder.send(has_effect);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        metadata: Option<Metadata>,
    ) -> io::Result<()> {
        let machine = Machine { meta: meta.clone(), metadata };
        self.save_snapshot(machine.clone()).await?;
        *self.0.machine.lock() = machine;
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<Types, Option<Metadata>>>> {
        Ok(self.0.saved.lock().snapshot.clone().map(Machine::into_snapshot))
    }
}

impl RaftSnapshotBuilder<Types> for Store {
    type SnapshotData = Option<Metadata>;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Option<Metadata>>> {
        let machine = self.0.machine.lock().clone();
        self.save_snapshot(machine.clone()).await?;
        Ok(machine.into_snapshot())
    }
}
