//! Reads the documents of a query from the keyspace, and from tiered storage.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tsubame_base::shard::{LockTarget, ShardSet};
use tsubame_base::sys::{TemporaryMemory, kind};
use tsubame_search::{Definition, Fetched, Host, Name, Selection};
use tsubame_storage::keyspace::{Key, Keyspace, SEARCH_DB, key_slot, prefetch_keys};
use tsubame_storage::tier::Fetches;

use super::attempt::{Attempt, Place, cancelled};
use super::error;
use crate::commands::{CommandError, LockScope, Stop};
use crate::dispatch::{on_worker, read_requested};
use crate::server::Server;
use crate::server::search::{
    Index, LOAD_BATCH_KEYS, Reader, Snapshot, Stored, Version, read_sources,
};

/// The most bytes of documents that one read on a worker copies.
const WORKER_FETCH_BYTES_MAX: usize = 1 << 20;

struct CopyRequest {
    names: Vec<Name>,
    shards: ShardSet,
    definition: Arc<Definition>,
    selection: Selection,
    index: Arc<Index>,
    /// `None` for the view of a transaction, which is always current.
    snapshot: Option<Arc<Snapshot>>,
    /// `None` in a transaction, and for the later reads of a cursor.
    reader: Option<Arc<Reader>>,
    now_ms: u64,
    bytes_max: usize,
}

struct Copies {
    values: Vec<Stored>,
    /// Set if some are newer than the view. They then have these fields, to be checked again.
    extended: Option<Selection>,
    /// The reads for the cold values that return to memory.
    promotions: Option<Fetches>,
}

impl Attempt<'_> {
    /// Implements [`Host::fetch`].
    pub(super) fn fetch_documents(
        &mut self,
        keys: &[&[u8]],
        selection: &Selection,
    ) -> Result<Fetched, CommandError> {
        let (server, (index, snapshot)) =
            (self.server, self.source.clone().expect("a query has an index"));
        let (store, mut shards) = (&server.engine.store, ShardSet::EMPTY);
        keys.iter().for_each(|key| shards.insert(store.shards.of_slot(key_slot(key))));
        self.loads.add(keys, selection);
        let request = Arc::new(CopyRequest {
            names: keys.iter().copied().map(Name::from).collect(),
            shards,
            definition: snapshot
                .as_ref()
                .map_or_else(|| index.definition(), |it| it.view.definition().clone()),
            selection: selection.clone(),
            index: index.clone(),
            snapshot,
            reader: self.reading.as_ref().map(|it| it.reader.clone()),
            now_ms: self.now_ms,
            bytes_max: if matches!(self.place, Place::Worker(_)) {
                WORKER_FETCH_BYTES_MAX
            } else {
                self.bytes_max()
            },
        });
        let Copies { values, extended, promotions } = self.copy(&request)?;
        self.has_changes |= extended.is_some();
        let wanted = (request.definition.key_type, extended.as_ref().unwrap_or(selection));
        let (mut values, mut sources) = (values.into_iter(), Vec::with_capacity(keys.len()));
        while values.len() > 0 {
            let batch = Vec::from_iter(values.by_ref().take(LOAD_BATCH_KEYS));
            if batch.iter().any(|it| matches!(it, Stored::Cold(_))) {
                self.check_wanted()?;
                self.hold = None;
            }
            sources.extend(read_sources((&server.search, store), batch, wanted, self.now_ms)?);
        }
        if let Some(mut fetches) = promotions.filter(|it| it.bytes() > 0) {
            self.hold = None;
            read_requested(server, &mut fetches);
            self.with_latches(shards, move |_, ks| {
                request
                    .names
                    .iter()
                    .for_each(|name| ks.promote_value(&Key::new(name), &mut fetches));
                Ok(())
            })?;
        }
        self.hold_writes_if_needed(&index);
        Ok(Fetched { sources, is_view_current: extended.is_none() })
    }

    /// Copies documents under the latches of their shards.
    fn copy(&mut self, request: &Arc<CopyRequest>) -> Result<Copies, CommandError> {
        let (server, mut result) = (self.server, Err(Stop::Offload));
        let copy = &mut |ks: &mut Keyspace<'_>| result = request.copy(server, ks, None);
        match &mut self.place {
            Place::Transaction(locks) => {
                locks.with_locks(LockScope::All, copy)?;
                Ok(result?)
            }
            Place::Worker(locks) => {
                // Whatever stops this, the pool can wait for it.
                _ = locks.with_locks(LockScope::Shards(&request.shards), copy);
                Ok(result.map_err(|_| Stop::Offload)?)
            }
            Place::Pool(_) => {
                let request = request.clone();
                let (copies, memory) = self.with_latches(request.shards, move |server, ks| {
                    let (memory, promotions) = (
                        TemporaryMemory::<kind::Search>::default(),
                        ks.store.is_tiered().then(Fetches::default),
                    );
                    Ok((memory.measure(|| request.copy(server, ks, promotions))?, memory))
                })?;
                // This thread frees what the worker has allocated.
                memory.set_after_free(0);
                Ok(copies)
            }
        }
    }

    /// Runs `f` on a worker, and waits on the pool for as long as the query is wanted.
    fn with_latches<R: Send + 'static>(
        &mut self,
        shards: ShardSet,
        mut f: impl FnMut(&Server, &mut Keyspace<'_>) -> Result<R, Stop> + Send + 'static,
    ) -> Result<R, CommandError> {
        let is_locked_out = Arc::new(AtomicBool::new(false));
        let has_met_lock = is_locked_out.clone();
        let ticket = on_worker(self.server, move |executor| {
            let server = executor.server.clone();
            match executor.with_shards(&shards, |it| f(&server, &mut it.keyspace(SEARCH_DB)))? {
                Err(Stop::Reject(error)) => Ok(Err(*error)),
                result => {
                    result.map(Ok).inspect_err(|_| has_met_lock.store(true, Ordering::Relaxed))
                }
            }
        });
        let result = ticket.wait_while(|| {
            self.hold.take_if(|_| is_locked_out.load(Ordering::Relaxed));
            self.poll().is_ok()
        });
        result.unwrap_or_else(|| Err(self.stop.take().unwrap_or_else(cancelled)))
    }
}

impl CopyRequest {
    fn versions(&self) -> Vec<Version> {
        if let Some(reader) = self.reader.as_ref().filter(|_| !self.index.is_retired()) {
            return reader.versions(&self.names, &self.selection);
        }
        let is_current = self.snapshot.as_ref().is_none_or(|it| self.index.is_current(it));
        self.names
            .iter()
            .map(|_| if is_current { Version::Current } else { Version::Lost })
            .collect()
    }

    fn copy(
        &self,
        server: &Server,
        ks: &mut Keyspace<'_>,
        mut promotions: Option<Fetches>,
    ) -> Result<Copies, Stop> {
        let keys =
            Vec::from_iter(self.names.iter().map(|name| Key::new(name)).zip(self.versions()));
        let locked = keys.iter().filter(|(key, version)| {
            !matches!(version, Version::Copied(_)) && ks.is_in_other_transaction(key.id())
        });
        let hashes = Vec::from_iter(locked.map(|(key, _)| key.hash));
        if !hashes.is_empty() {
            return Err(LockTarget::Keys { hashes, is_long: false }.into());
        }
        let has_changes = keys.iter().any(|it| matches!(it.1, Version::Lost));
        let extended = has_changes.then(|| self.selection.union(self.definition.selection()));
        let wanted = (self.definition.key_type, extended.as_ref().unwrap_or(&self.selection));
        let (mut values, mut bytes, ks) =
            (Vec::with_capacity(keys.len()), 0, &mut ks.with_db(SEARCH_DB));
        ks.now_ms = self.now_ms;
        let db = |key: &Key<'_>| ks.shard(ks.store.shards.of_slot(key.slot)).db(SEARCH_DB);
        prefetch_keys(keys.iter().map(|(key, _)| (db(key), key.id())), 1);
        for (key, version) in keys {
            let stored = match version {
                Version::Copied(stored) => stored,
                Version::Current | Version::Lost => {
                    ks.record_copy_read(&key, promotions.as_mut());
                    server.search.copy(ks, &key, wanted)
                }
            };
            bytes += stored.bytes();
            if bytes > self.bytes_max {
                return Err(Stop::reject(error(format_args!(
                    "The query needs more than {} bytes of memory. Request fewer rows or fields",
                    self.bytes_max
                ))));
            }
            values.push(stored);
        }
        Ok(Copies { values, extended, promotions })
    }
}
