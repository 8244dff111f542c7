//! Runs a command that reads an index, in the cheapest place that can do it.
//!
//! A query first runs on its worker. If it would take long or would have to wait, it starts again
//! on the search pool. In a transaction it runs under the global barrier. In a cluster it runs on the
//! coordinator pool, and its parts run like queries of their own.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tsubame_acl::Account;
use tsubame_base::protocol::{Args, OwnedArgs, Reply, RespVersion};
use tsubame_base::sys::{TemporaryMemory, kind, unix_ms};
use tsubame_search::{Context, Error, Fetched, Host, Name, Plan, Selection, View};
use tsubame_storage::keyspace::{DatabaseReset, Keyspace};

use super::shards::{Role, ShardRequest};
use super::{check_access, error, sync};
use crate::commands::{
    CommandError, CommandResult, Completion, LockProvider, LockScope, ManualCx, Outcome,
    PendingReply, Stop, WaitReason,
};
use crate::dispatch::{Pool, flushed_slots, spawn_unless_claimed, wake_indexer};
use crate::server::Server;
use crate::server::search::{
    Catalog, ClusterQuery, Index, Loads, QuerySettings, ReadGuard, Snapshot, WriteHold,
    query_bytes_max,
};

/// A request whose parsing could delay other clients goes to the pool at once.
const WORKER_REQUEST_BYTES_MAX: usize = 32 << 10;

/// The number of attempts that may lose a document to a writer on a worker, and on the pool.
const WORKER_LOSSES_MAX: u32 = 2;
const LOSSES_MAX: u32 = 20;

/// A write that is running when a reader registers has made no copy for it. After repeated losses,
/// a query gives such writes time to end. That time doubles up to this limit.
const GRACE_MAX: Duration = Duration::from_secs(1);

/// A query waits for a scan until that has run for this long, and fails from then on.
const SCAN_WAIT: Duration = Duration::from_secs(5);

pub(super) const TIMEOUT_MESSAGE: &str = "Timeout limit was reached";

pub(super) type Handler = fn(&mut Attempt<'_>, &Args<'_>, &mut Reply<'_>) -> CommandResult;

/// Returns the `TIMEOUT` option of a query, in milliseconds.
pub(super) type TimeoutFn = fn(&Args<'_>) -> Option<u64>;

/// One attempt of a command.
pub(super) struct Attempt<'a> {
    pub server: &'a Arc<Server>,
    user: Option<&'a Arc<Account>>,
    pub place: Place<'a>,
    pub role: Role,
    /// In Unix milliseconds.
    pub now_ms: u64,
    started_at: Instant,
    /// Replaces `search-timeout`. 0 means no limit.
    pub timeout_ms: Option<u64>,
    /// The query is not repeated if it has loaded a document that is newer than its view.
    pub accepts_changes: bool,
    /// It has loaded such a document.
    pub has_changes: bool,
    /// The number of earlier attempts that have.
    losses: u32,
    pub loads: Loads,
    pub reading: Option<ReadGuard<'a>>,
    /// The copies of an earlier attempt have outgrown their limit, so writers wait until this time.
    hold_until: Option<Instant>,
    pub hold: Option<WriteHold<'a>>,
    /// What a coordinator has sent to the shards.
    pub cluster_query: Option<Arc<ClusterQuery>>,
    /// The query is that of `FT.PROFILE`.
    pub is_profiled: bool,
    /// The view that documents are compared with, unless this is a transaction.
    pub source: Option<(Arc<Index>, Option<Arc<Snapshot>>)>,
    /// The reason for [`Error::Interrupted`].
    pub stop: Option<CommandError>,
    /// Covers the rows of the query.
    memory: TemporaryMemory<kind::Search>,
}

pub(super) enum Place<'a> {
    Worker(&'a mut dyn LockProvider),
    Transaction(&'a mut dyn LockProvider),
    Pool(&'a Completion),
}

/// Runs a handler, or returns its result from a pool.
pub(super) fn run(cx: &mut ManualCx<'_>, args: &Args<'_>, handler: Handler) -> CommandResult {
    let pool = if cx.server.is_cluster() { Pool::Coordinator } else { Pool::Search };
    run_with_pool(cx, args, handler, pool)
}

/// Like [`run`], for a query, which also times out while it waits for a thread. Its worker calls
/// this again at every cron tick.
pub(super) fn run_query(
    cx: &mut ManualCx<'_>,
    args: &Args<'_>,
    (handler, timeout_ms): (Handler, TimeoutFn),
) -> CommandResult {
    let server = cx.server;
    let timeout = || match timeout_ms(args).unwrap_or(server.config.search_timeout.get()) {
        0 => Duration::MAX,
        timeout_ms => Duration::from_millis(timeout_ms),
    };
    if let Some(slot) = &mut cx.pending_reply
        && slot.take_if(|it| it.expire_if_queued(timeout)).is_some()
    {
        server.search.catalog().get(args.at(1)).inspect(|it| it.failures.lock().timeouts += 1);
        return Err(error(TIMEOUT_MESSAGE));
    }
    run(cx, args, handler)
}

/// Like [`run`], with the pool that takes over from the worker.
pub(super) fn run_with_pool(
    cx: &mut ManualCx<'_>,
    args: &Args<'_>,
    handler: Handler,
    pool: Pool,
) -> CommandResult {
    if let Some(result) = cx.poll_pending_reply() {
        return result;
    }
    let (server, user, version) = (cx.server, cx.user.clone(), cx.reply.version());
    if cx.pending_reply.is_none() || cx.is_replay {
        let attempt = Attempt::new(server, user.as_ref(), Place::Transaction(cx.locks), cx.now_ms);
        return attempt.repeat(handler, args, version).map(|out| cx.reply.raw(&out));
    }
    if matches!(pool, Pool::Search) && args.total_bytes() <= WORKER_REQUEST_BYTES_MAX {
        let attempt = Attempt::new(server, user.as_ref(), Place::Worker(cx.locks), cx.now_ms);
        match attempt.repeat(handler, args, version) {
            Err(CommandError::Stop(Stop::Offload)) => {}
            result => return result.map(|out| cx.reply.raw(&out)),
        }
    }
    let (server, args, queued_at) = (server.clone(), OwnedArgs::copy(args), Instant::now());
    start_on_pool(cx, pool, move |completion| {
        let attempt = Attempt::new(&server, user.as_ref(), Place::Pool(completion), unix_ms());
        Attempt { started_at: queued_at, ..attempt }.repeat(handler, &args.view(), version)
    })
}

/// Starts a job that returns the reply. The command must not be part of a transaction, and must call
/// [`ManualCx::poll_pending_reply`] when it runs again.
pub(super) fn start_on_pool(
    cx: &mut ManualCx<'_>,
    pool: Pool,
    job: impl FnOnce(&Completion) -> Result<Vec<u8>, CommandError> + Send + 'static,
) -> CommandResult {
    let (pending, completion) = PendingReply::new(cx.worker);
    **cx.pending_reply.as_mut().expect("the client can wait") = Some(pending);
    spawn_unless_claimed(cx.server, pool, completion.claim_flag(), move |server| {
        let (result, reply) = match job(&completion) {
            Ok(out) => (Ok(()), vec![out.into()]),
            Err(error) => (Err(error), Vec::new()),
        };
        completion.complete_with(server, Outcome { result, reply, ticks: 0 });
    });
    Err(WaitReason::Completion.into())
}

/// Returns the error for a query that needs an unfinished scan. Clients retry on its code.
pub(super) fn building_error(server: &Server, index: &Index) -> CommandError {
    index.failures.lock().too_early += 1;
    let (name, percent) = (index.name.escape_ascii(), 100.0 * scanned_fraction(server, index));
    error(format_args!("LOADING The index {name} is being built, and is {percent:.0}% complete"))
}

/// Returns 1 if the index has all keys, and otherwise an estimate below that.
pub(super) fn scanned_fraction(server: &Server, index: &Index) -> f64 {
    let key_count = server.engine.store.key_count().max(1) as f64;
    index.scan_progress().map_or(1.0, |it| (it.visited_keys as f64 / key_count).min(0.99))
}

impl<'a> Attempt<'a> {
    fn new(
        server: &'a Arc<Server>,
        user: Option<&'a Arc<Account>>,
        place: Place<'a>,
        now_ms: u64,
    ) -> Self {
        let (timeout_ms, accepts_changes, source, stop) = (None, false, None, None);
        Self {
            server,
            user,
            place,
            role: if server.is_cluster() {
                Role::Coordinator { retry_until: None }
            } else {
                Role::Alone
            },
            now_ms,
            started_at: Instant::now(),
            timeout_ms,
            accepts_changes,
            has_changes: false,
            losses: 0,
            loads: Loads::default(),
            reading: None,
            hold_until: None,
            hold: None,
            cluster_query: None,
            is_profiled: false,
            source,
            stop,
            memory: TemporaryMemory::default(),
        }
    }

    /// Returns an attempt for the part of this node in a query that it coordinates on a pool.
    pub(super) fn for_own_part(&self, request: ShardRequest) -> Self {
        let Place::Pool(completion) = self.place else {
            unreachable!("a coordinator runs on a pool")
        };
        let attempt = Self::new(self.server, self.user, Place::Pool(completion), self.now_ms);
        Self { role: Role::Shard(request.into()), started_at: self.started_at, ..attempt }
    }

    /// Calls the handler until it has seen one state of the documents. Returns its reply.
    pub(super) fn repeat(
        mut self,
        handler: Handler,
        args: &Args<'_>,
        version: RespVersion,
    ) -> Result<Vec<u8>, CommandError> {
        let mut out = Vec::new();
        loop {
            match handler(&mut self, args, &mut Reply::new(&mut out, version)) {
                Ok(()) if !self.has_changes || self.accepts_changes || self.loads.is_large() => {
                    return Ok(out);
                }
                Ok(()) | Err(CommandError::Stop(Stop::Conflict)) => out.clear(),
                Err(error) => return Err(error),
            }
            self.hold = None;
            if self.hold_until.is_none()
                && self.reading.as_ref().is_some_and(|it| it.reader.has_overflowed())
            {
                self.hold_until = Instant::now().checked_add(Duration::from_millis(self.busy_ms()));
            }
            self.losses += u32::from(std::mem::take(&mut self.has_changes));
            if self.losses == LOSSES_MAX {
                return Err(error(
                    "TRYAGAIN The documents change too fast. Request fewer rows or fields",
                ));
            } else if self.losses >= WORKER_LOSSES_MAX {
                self.check_wanted()?;
            }
            self.now_ms = self.now_ms.max(unix_ms());
        }
    }

    /// Fails after a timeout or a cancellation, and on a worker.
    pub(super) fn check_wanted(&mut self) -> CommandResult {
        self.poll().map_err(|error| self.convert(error))
    }

    pub(super) fn settings(&self) -> QuerySettings {
        let config = &self.server.config;
        match &self.role {
            Role::Shard(request) => request.settings,
            _ => QuerySettings {
                dialect: config.search_default_dialect.get() as u8,
                affix_bytes_min: config.search_min_prefix.get() as usize,
            },
        }
    }

    /// Fails on a worker, for work that cannot be repeated if it turns out to be long.
    pub(super) fn leave_worker(&self) -> CommandResult {
        if matches!(self.place, Place::Worker(_)) { Err(Stop::Offload.into()) } else { Ok(()) }
    }

    pub(super) fn is_transaction(&self) -> bool {
        matches!(self.place, Place::Transaction(_))
    }

    /// Returns the indexes that the running transaction sees.
    pub(super) fn indexes(&mut self) -> Result<Vec<Arc<Index>>, CommandError> {
        Ok(self.catalog()?.indexes().cloned().collect())
    }

    /// Checks that the user may read every key with one of these prefixes, in the database of the
    /// indexes.
    pub(super) fn check_prefixes(&self, args: &Args<'_>, prefixes: &[Name]) -> CommandResult {
        check_access(self.server, (self.user, args), prefixes, false)
    }

    /// Returns the catalog that the running transaction sees. In a cluster it first asks the other
    /// primaries, if they can be reached.
    pub(super) fn catalog(&mut self) -> Result<Arc<Catalog>, CommandError> {
        if self.can_ask_others() {
            _ = self.sync();
        }
        Ok(self.flushed_catalog()?.unwrap_or_else(|| Arc::clone(&self.server.search.catalog())))
    }

    /// Exchanges definitions with the other primaries, within the time limit of the query.
    pub(super) fn sync(&mut self) -> CommandResult {
        self.while_wanted(sync::sync_while)
    }

    /// Runs a job that waits for other nodes, and lets a timeout or a cancellation end it.
    fn while_wanted<R>(
        &mut self,
        job: impl FnOnce(&Arc<Server>, &mut dyn FnMut() -> bool) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        let mut status = Ok(());
        let result = job(self.server, &mut || {
            status = self.poll();
            status.is_ok()
        });
        status.map_err(|error| self.convert(error)).and(result)
    }

    fn can_ask_others(&self) -> bool {
        matches!((&self.role, &self.place), (Role::Coordinator { .. }, Place::Pool(_)))
    }

    /// Returns the index with this name or alias, or `None`. Checks the user's permissions.
    pub(super) fn find(
        &mut self,
        args: &Args<'_>,
        name: &[u8],
    ) -> Result<Option<Arc<Index>>, CommandError> {
        // A new node learns the definitions when it first needs them.
        if self.can_ask_others() && self.server.search.catalog().get(name).is_none() {
            // A removed node cannot know the index. This error makes a client look for another node.
            if self.server.sharding().is_some_and(|it| !it.map().has_assigned_slots()) {
                return Err(CommandError::ClusterDown("The cluster is down"));
            }
            self.sync()?;
            // A replica must wait for its primary instead.
            if self.server.replication.is_replica()
                && self.while_wanted(|server, it| sync::is_known_elsewhere(server, name, it))?
            {
                return Err(self.retry_or("TRYAGAIN This replica has not received the index yet"));
            }
        }
        let found = self.server.search.catalog().get(name).cloned();
        let is_deleted = self.flushed_catalog()?.is_some_and(|it| it.get(name).is_none());
        let (Some(index), false) = (found, is_deleted) else { return Ok(None) };
        self.check_prefixes(args, &index.definition().prefixes)?;
        index.touch();
        Ok(Some(index))
    }

    /// Like [`Attempt::find`], for a query. Its index is the first argument.
    pub(super) fn open(&mut self, args: &Args<'_>) -> Result<Arc<Index>, CommandError> {
        let missing =
            || error(format_args!("{}: no such index", String::from_utf8_lossy(args.at(1))));
        let index = self.find(args, args.at(1))?.ok_or_else(missing)?;
        if index.definition().may_check_long(args.total_bytes()) {
            self.leave_worker()?;
        }
        Ok(index)
    }

    /// Like [`Attempt::open`], within the `TIMEOUT` of the query if it has one.
    pub(super) fn open_within(
        &mut self,
        args: &Args<'_>,
        timeout_ms: Option<u64>,
    ) -> Result<Arc<Index>, CommandError> {
        self.timeout_ms = timeout_ms.or(self.timeout_ms);
        self.open(args)
    }

    /// Waits until the first `field_count` fields are indexed, or the scan has run for `patience`.
    /// Returns whether they are. A transaction does not wait.
    pub(super) fn wait_for_scan(
        &mut self,
        index: &Index,
        field_count: usize,
        patience: Duration,
    ) -> Result<bool, CommandError> {
        let is_complete = || index.complete_fields() >= field_count.max(1);
        let may_wait = || index.scan_progress().is_some_and(|it| it.elapsed < patience);
        while !is_complete() {
            match self.place {
                // A parked client has no timer.
                Place::Worker(_) if self.timeout() < patience => return Err(Stop::Offload.into()),
                Place::Worker(_) => {
                    // The indexer reads this after each step of the scan.
                    self.server.search.indexer.has_waiters.store(true, Ordering::SeqCst);
                    wake_indexer(self.server);
                    return if may_wait() {
                        Err(WaitReason::Backpressure.into())
                    } else {
                        Ok(is_complete())
                    };
                }
                Place::Pool(_) if may_wait() && !index.is_retired() => {
                    self.check_wanted()?;
                    std::thread::sleep(Duration::from_millis(5));
                }
                _ => return Ok(is_complete()),
            }
        }
        Ok(true)
    }

    /// Returns a view with every committed change. It may lack existing keys during a scan.
    pub(super) fn snapshot(&mut self, index: &Index) -> Result<Arc<Snapshot>, CommandError> {
        let (server, reader) = (self.server, self.reading.as_ref().map(|it| &*it.reader));
        let may_block = !matches!(self.place, Place::Worker(_));
        Ok(index
            .refresh_for(reader, (&server.search, &server.engine.store), may_block)
            .ok_or(Stop::Offload)?)
    }

    /// Registers the reader for the next view.
    fn start_reading(&mut self, index: &Arc<Index>) -> CommandResult {
        let (server, expected) = (self.server, std::mem::take(&mut self.loads));
        let source = (index, &server.engine.store);
        self.reading =
            Some(server.search.start_reading(source, expected, self.now_ms, self.bytes_max()));
        if self.losses >= WORKER_LOSSES_MAX {
            let end = Instant::now() + GRACE_MAX.min(Duration::from_micros(100 << self.losses));
            while let Some(rest) = end.checked_duration_since(Instant::now()) {
                self.check_wanted()?;
                std::thread::sleep(rest.min(Duration::from_millis(10)));
            }
        }
        Ok(())
    }

    pub(super) fn hold_writes_if_needed(&mut self, index: &Arc<Index>) {
        if self.hold.is_none() && self.hold_until.is_some_and(|end| Instant::now() < end) {
            self.hold = Some(self.server.search.hold_writes(index));
        }
    }

    /// Runs the plan of a command on every acknowledged write, in a cluster on those of all shards.
    /// Returns `None` after it has written the part of this shard to `reply`.
    pub(super) fn execute<P: Plan>(
        &mut self,
        (index, args): (&Arc<Index>, &Args<'_>),
        plan: &mut P,
        reply: &mut Reply<'_>,
    ) -> Result<Option<P::Output>, CommandError> {
        let field_count = plan.field_count(&index.definition());
        match self.role {
            Role::Alone => {
                let view = self.view(index, field_count)?;
                self.resume(|cx| plan.run(view, cx)).map(Some)
            }
            Role::Shard(_) => self.answer((index, field_count), plan, reply).map(|()| None),
            Role::Coordinator { .. } => {
                let parts = self.gather((index, args), plan.corpus_need())?;
                self.resume(|cx| plan.combine(&Vec::from_iter(parts.iter().map(|it| &**it)), cx))
                    .map(Some)
            }
        }
    }

    /// Returns a view that has every acknowledged write and no expired key. The first `field_count`
    /// fields of the schema are complete in it.
    pub(super) fn view(
        &mut self,
        index: &Arc<Index>,
        field_count: usize,
    ) -> Result<View, CommandError> {
        let (server, now_ms) = (self.server, self.now_ms);
        let (mut view, mut snapshot) = (Ok(None), None);
        if let Place::Transaction(locks) = &mut self.place {
            let private_view =
                |ks: &Keyspace<'_>| server.search.private_view(index, ks, field_count, false);
            locks.with_locks(LockScope::All, &mut |ks| view = private_view(ks))?;
        } else if self.wait_for_scan(index, field_count, SCAN_WAIT)? {
            self.start_reading(index)?;
            // With tiered storage, updating the view may read the device.
            if !server.engine.store.is_tiered() {
                self.hold_writes_if_needed(index);
            }
            let current = snapshot.insert(self.snapshot(index)?);
            self.hold_writes_if_needed(index);
            view = current.read_error.clone().map_or_else(|| Ok(Some(current.view.clone())), Err);
        }
        if index.is_retired() {
            return Err(Stop::Conflict.into());
        }
        let view = view?.ok_or_else(|| building_error(server, index))?;
        self.source = Some((index.clone(), snapshot));
        if matches!(self.place, Place::Pool(_)) {
            // The query may have waited for a thread or for the indexer.
            self.check_wanted()?;
        }
        self.resume(|cx| view.without_expired(now_ms, cx))
    }

    /// Runs a part of a query on the view of `source`.
    pub(super) fn resume<R>(
        &mut self,
        query: impl FnOnce(&mut Context<'_>) -> Result<R, Error>,
    ) -> Result<R, CommandError> {
        let bytes_max = self.bytes_max();
        query(&mut Context::new(self, bytes_max)).map_err(|error| self.convert(error))
    }

    pub(super) fn convert(&mut self, error: Error) -> CommandError {
        match error {
            Error::Interrupted => self.stop.take().expect("the host has stored the reason"),
            error => error.into(),
        }
    }

    fn interrupt(&mut self, reason: CommandError) -> Error {
        self.stop = Some(reason);
        Error::Interrupted
    }

    pub(super) fn bytes_max(&self) -> usize {
        query_bytes_max(&self.server.config)
    }

    /// A query in a transaction stops all other clients, and cannot be cancelled.
    pub(super) fn timeout(&self) -> Duration {
        let config = &self.server.config;
        let timeout_ms = match self.timeout_ms.unwrap_or(config.search_timeout.get()) {
            0 => u64::MAX,
            timeout_ms => timeout_ms,
        };
        Duration::from_millis(if self.is_transaction() {
            timeout_ms.min(self.busy_ms())
        } else {
            timeout_ms
        })
    }

    /// Returns for how long a query may delay other clients.
    fn busy_ms(&self) -> u64 {
        (self.server.config.busy_reply_threshold.get().max(0) as u64).max(1000)
    }

    /// Returns the catalog after the running transaction, if that has flushed the database.
    fn flushed_catalog(&mut self) -> Result<Option<Arc<Catalog>>, CommandError> {
        let mut reset = None;
        if let Place::Transaction(locks) = &mut self.place {
            locks.with_locks(LockScope::All, &mut |ks| reset = ks.effects.documents.reset)?;
        }
        let flushed = || self.server.search.flushed_catalog(flushed_slots(self.server)).into();
        Ok((reset == Some(DatabaseReset::Flushed)).then(flushed))
    }
}

pub(super) fn cancelled() -> CommandError {
    CommandError::err("the query was cancelled")
}

impl Host for Attempt<'_> {
    fn reserve(&mut self, bytes: usize) {
        self.memory.set(bytes);
    }

    fn poll(&mut self) -> Result<(), Error> {
        self.hold.take_if(|_| self.hold_until <= Some(Instant::now()));
        let reason = match self.place {
            Place::Worker(_) => Stop::Offload.into(),
            Place::Pool(completion) if completion.is_abandoned() => cancelled(),
            _ if self.server.is_stopping() => cancelled(),
            _ if self.started_at.elapsed() >= self.timeout() => {
                self.source.iter().for_each(|(index, _)| index.failures.lock().timeouts += 1);
                error(TIMEOUT_MESSAGE)
            }
            _ => return Ok(()),
        };
        Err(self.interrupt(reason))
    }

    fn fetch(&mut self, keys: &[&[u8]], selection: &Selection) -> Result<Fetched, Error> {
        self.fetch_documents(keys, selection).map_err(|error| self.interrupt(error))
    }

    fn look_up(&mut self, keys: Vec<Name>) -> Result<Vec<Name>, Error> {
        self.gather_documents(keys).map_err(|error| self.interrupt(error))
    }
}
