//! Loading: a stream of RDB becomes data, on all cores.
//!
//! The thread that calls [`load`] only cuts the stream into records. Cores decode and insert them, some at a time
//! beside what else they do. What is loaded lies beside the old data until it is whole.

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::thread::Scope;
use std::time::Duration;

use parking_lot::Mutex;

use super::{Obstacle, Persistence};
use crate::cluster::nodes_conf::{OPEN_SLOTS_FACT, OpenSlot, read_open_slots};
use crate::cluster::{NodeId, SLOTS};
use crate::config::Config;
use crate::dispatch::{Core, Progress, TURN_US, Work};
use crate::keyspace::{Duplicate, Entry, Key, Keyspace, Usage};
use crate::migration::slots::{Ranges, RedisImport, Stage};
use crate::protocol::parse_u64;
use crate::rdb::{Decoded, Item, Parser, RdbError, Record};
use crate::replication::ReplId;
use crate::scripting::functions::{Engine, LibraryError, Registry};
use crate::server::Server;
use crate::session::Message;
use crate::sys::{error_text, unix_ms};
use crate::types::Limits;

/// Records are handed over when there are so many, or take so many bytes.
const BATCH_RECORDS: usize = 256;
const BATCH_BYTES: usize = 128 * 1024;

/// Batches that a core has before it at the most.
const BATCHES_PER_CORE: usize = 8;

/// Longer records are decoded by threads of their own: clients of a core would wait for them.
const LONG_BYTES: usize = 64 * 1024;

/// A key takes so many bytes at least: type, name, value.
const KEY_BYTES_MIN: u64 = 3;

/// Entries whose places in the tables are fetched into the cache together.
const GROUP: usize = 16;

/// Of so many empty keys the log tells one by one, for each batch.
const EMPTY_TOLD_MAX: u64 = 10;

/// How long the top level of a library may run: it was in time where it comes from.
const LIBRARY_PATIENCE: Duration = Duration::from_secs(10);

/// How often a waiting thread looks whether the server ends.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Where the data go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// Beside those that are there, whose place they take when all have arrived.
    Beside,
    /// Among them. A key that is there already is an error, or is replaced.
    Among { replaces: bool },
}

/// What was loaded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Loaded {
    pub keys: u64,
    /// Keys that had expired and were left out.
    pub expired: u64,
    /// Hashes that were left out because all of their fields had expired.
    pub expired_hashes: u64,
    /// Collections without elements, which were left out.
    pub empty: u64,
    /// How long the stream was.
    pub bytes: u64,
    /// Which log goes on behind it.
    pub log: LogPlace,
}

/// A place in a log, as a snapshot tells of it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogPlace {
    pub id: Option<ReplId>,
    pub offset: Option<u64>,
    /// The database that is chosen there.
    pub db: u16,
}

impl LogPlace {
    fn note(&mut self, name: &[u8], value: &[u8]) {
        match name {
            b"repl-id" => self.id = ReplId::parse(value),
            b"repl-offset" => self.offset = parse_u64(value),
            b"repl-stream-db" => {
                self.db = parse_u64(value).and_then(|db| db.try_into().ok()).unwrap_or(0);
            }
            _ => {}
        }
    }
}

/// What a snapshot tells beside the data.
#[derive(Debug, Default)]
pub struct Told {
    pub log: LogPlace,
    /// Slots that were open at the node that it is of.
    pub open_slots: Vec<OpenSlot>,
    /// Those that were on their way to it, by the names of the moves.
    pub arriving: Vec<(NodeId, Ranges)>,
}

/// Why data could not be loaded. What was there before is left as it was, but for [`Target::Among`].
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    // Tools look for "CRC error".
    #[error("RDB CRC error: {0}")]
    Checksum(RdbError),
    #[error("{error}, at byte {at}")]
    Damaged { error: RdbError, at: u64 },
    #[error("{encoding} integrity check failed, {error}{key}")]
    Record { encoding: &'static str, error: RdbError, key: String },
    #[error("RDB has duplicated key in DB {db}{key}")]
    Duplicate { db: u16, key: String },
    #[error("The data are of a server with more than {0} databases")]
    Databases(u16),
    #[error(
        "The snapshot contains data of module type '{0}' outside its keys, such as a search index, \
         and modules are not supported. Delete that data on the source, or set \
         rdb-skip-module-aux yes to load the keys without it"
    )]
    ModuleAux(String),
    #[error(
        "The snapshot contains a key of module type '{module}', and modules are not supported. \
         Delete or convert such keys on the source{key}"
    )]
    ModuleKey { module: String, key: String },
    #[error("Failed loading library, {0}")]
    Library(#[from] LibraryError),
    #[error("Failed to write the temporary RDB file: {}", error_text(.0))]
    TempFile(std::io::Error),
    #[error("Nobody wants them any more")]
    Unwanted,
    #[error("The server ends")]
    Ended,
}

/// What INFO tells of loading.
#[derive(Debug, Default)]
pub struct Loading {
    /// When the running load began, in Unix milliseconds, and how many bytes it has.
    running: Mutex<Option<(u64, u64)>>,
    bytes: AtomicU64,
    last: Mutex<Loaded>,
}

/// A load that is under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadProgress {
    /// Unix milliseconds.
    pub began_ms: u64,
    pub bytes: u64,
    pub bytes_total: u64,
}

impl Loading {
    pub fn progress(&self) -> Option<LoadProgress> {
        let (began_ms, bytes_total) = (*self.running.lock())?;
        Some(LoadProgress { began_ms, bytes: self.bytes.load(Ordering::Relaxed), bytes_total })
    }

    /// Notes that so many bytes more were loaded.
    pub(super) fn note_bytes(&self, more: u64) {
        self.bytes.fetch_add(more, Ordering::Relaxed);
    }

    /// What was loaded last.
    pub fn last(&self) -> Loaded {
        *self.last.lock()
    }
}

/// How data are loaded.
#[derive(Debug, Clone, Copy)]
pub struct Manner {
    pub target: Target,
    /// How long the stream is, if that is known: INFO tells how much is left.
    pub bytes_total: u64,
    /// Whether what has expired is left out. A replica keeps it until its primary deletes it.
    pub drops_expired: bool,
    /// The link to a primary that brings them: if another is followed by then, or none, they are not wanted.
    pub link: Option<u64>,
}

/// A snapshot that has been read completely. With [`Target::Beside`] it is not visible yet.
pub(super) struct Staged {
    pub(super) loaded: Loaded,
    manner: Manner,
    told: Told,
    libraries: Registry,
}

impl Staged {
    /// Replaces the data set, and calls `placed` at the same moment with every shard held.
    pub(super) fn activate(
        self,
        server: &Server,
        placed: impl FnOnce(&mut Core, Told) + Send + 'static,
    ) -> Result<Loaded, LoadError> {
        let Self { loaded, manner, told, libraries } = self;
        if manner.target == Target::Beside {
            replace_all(server, true, manner.link, libraries, move |core| placed(core, told))?;
        } else if !told.arriving.is_empty() && server.follows_imports() {
            server.follow_slot_moves(told.arriving);
        }
        *server.persistence.loading.last.lock() = loaded;
        Ok(loaded)
    }
}

/// Loads a stream. Answers when the data are in their place.
pub(super) fn load(
    server: &Server,
    source: impl Read,
    manner: Manner,
) -> Result<Loaded, LoadError> {
    server.persistence.begin_loading(manner.bytes_total, false);
    let result = load_part(server, source, manner);
    server.persistence.end_loading();
    result
}

/// A replica goes on with its primary's log from where a file ends, and has to know which slots are on their way there.
fn heed_slot_moves(core: &mut Core, told: Told) {
    if core.server.follows_imports() {
        core.server.follow_slot_moves(told.arriving);
    }
}

/// Reads a stream into memory. The caller activates the result.
pub(super) fn stage(
    server: &Server,
    source: impl Read,
    manner: Manner,
) -> Result<Staged, LoadError> {
    run(Loader::new(server, manner), source)
}

/// Checks that a stream can be loaded, without keeping any of it, and returns its length.
///
/// Checks the version, structure, checksum, value types, database numbers and function libraries.
/// Only records of at most `decoded_bytes_max` are decoded, to bound the memory that this takes.
pub(super) fn verify(
    server: &Server,
    source: impl Read,
    manner: Manner,
    decoded_bytes_max: usize,
) -> Result<u64, LoadError> {
    let mut loader = Loader { dry_run: Some(decoded_bytes_max), ..Loader::new(server, manner) };
    let mut parser = parser(server, source);
    std::thread::scope(|scope| {
        loader.read(&mut parser, &mut Decoders { scope, server, records: None })
    })?;
    Ok(parser.position())
}

/// As [`load_part`], for what the server starts with: it goes on with the log that the data belong to, if they tell of it.
pub(super) fn load_and_go_on(
    server: &Server,
    source: impl Read,
    manner: Manner,
) -> Result<Loaded, LoadError> {
    let loader = Loader { may_go_on: true, ..Loader::new(server, manner) };
    run(loader, source)?.activate(server, heed_slot_moves)
}

/// As [`load`], for who loads other things beside it: he says when loading begins and ends.
pub(super) fn load_part(
    server: &Server,
    source: impl Read,
    manner: Manner,
) -> Result<Loaded, LoadError> {
    stage(server, source, manner)?.activate(server, heed_slot_moves)
}

fn run(mut loader: Loader<'_>, source: impl Read) -> Result<Staged, LoadError> {
    let server = loader.server;
    let mut parser = parser(server, source);
    std::thread::scope(|scope| {
        let mut decoders = Decoders { scope, server, records: None };
        let result = loader.read(&mut parser, &mut decoders).and_then(|()| loader.hand_over());
        loader.loaded.bytes = parser.position();
        loader.finish(result)
    })
}

fn parser<R: Read>(server: &Server, source: R) -> Parser<R> {
    let mut parser = Parser::new(source);
    if !server.config.rdbchecksum.get() {
        parser = parser.without_checksum();
    }
    if server.takes_newer_rdb() {
        parser = parser.taking_newer();
    }
    parser
}

impl Persistence {
    /// Returns true while a full synchronization or a DEBUG command replaces the data set.
    pub fn is_replacing_data(&self) -> bool {
        self.loads.is_locked()
    }

    /// Has INFO tell that so many bytes are being loaded.
    pub(super) fn begin_loading(&self, bytes_total: u64, refuses_clients: bool) {
        self.loading.bytes.store(0, Ordering::Relaxed);
        *self.loading.running.lock() = Some((unix_ms(), bytes_total));
        self.refuse(Obstacle::Loading, refuses_clients);
    }

    /// As long as clients are refused commands INFO tells why, so this is the other way around.
    pub(super) fn end_loading(&self) {
        self.refuse(Obstacle::Loading, false);
        *self.loading.running.lock() = None;
    }
}

/// What the batches of one load share.
#[derive(Debug)]
struct Shared {
    manner: Manner,
    limits: Limits,
    /// What expires up to this is left out.
    horizon_ms: u64,
    /// Who follows still has what is left out, and is told.
    is_logged: AtomicBool,
    /// Whether the server's log may name keys.
    names_keys: bool,
}

impl Shared {
    /// A key, behind what the server's log says of it.
    fn shown(&self, key: &[u8]) -> String {
        if self.names_keys { format!(": {}", key.escape_ascii()) } else { String::new() }
    }

    fn damaged(&self, record: &Record, error: RdbError) -> LoadError {
        let key = record.key().map_or(String::new(), |key| self.shown(&key));
        match error {
            RdbError::Module(module) => LoadError::ModuleKey { module, key },
            error => LoadError::Record { encoding: record.encoding_name(), error, key },
        }
    }
}

/// The thread that cuts the stream.
struct Loader<'a> {
    server: &'a Server,
    shared: Arc<Shared>,
    batch: Batch,
    batch_bytes: usize,
    next_core: usize,
    /// Batches that were handed over and not heard of again.
    under_way: usize,
    results: Receiver<Result<Loaded, LoadError>>,
    loaded: Loaded,
    open_slots: Vec<OpenSlot>,
    arriving: Vec<(NodeId, Ranges)>,
    /// The libraries that have arrived, and where they were run; there is none without need.
    libraries: Registry,
    engine: Option<Engine>,
    /// The server goes on with the log that the stream tells of.
    may_go_on: bool,
    /// Set by [`verify`]: the size of the largest record to decode. Nothing is inserted.
    dry_run: Option<usize>,
}

impl<'a> Loader<'a> {
    fn new(server: &'a Server, manner: Manner) -> Self {
        let (done, results) = channel();
        let horizon_ms = if manner.drops_expired { unix_ms() } else { 0 };
        let limits = Limits::of(&server.config);
        let names_keys = !server.config.hide_user_data_from_log.get();
        let is_logged = AtomicBool::new(false);
        let shared = Arc::new(Shared { manner, limits, horizon_ms, is_logged, names_keys });
        let batch = Batch::new(shared.clone(), done);

        Self {
            server,
            shared,
            batch,
            batch_bytes: 0,
            next_core: 0,
            under_way: 0,
            results,
            loaded: Loaded::default(),
            open_slots: Vec::new(),
            arriving: Vec::new(),
            libraries: Registry::default(),
            engine: None,
            may_go_on: false,
            dry_run: None,
        }
    }

    fn read<R: Read>(
        &mut self,
        parser: &mut Parser<R>,
        decoders: &mut Decoders<'_, '_>,
    ) -> Result<(), LoadError> {
        loop {
            let item = parser.next().map_err(|error| match error {
                RdbError::Checksum { .. } => LoadError::Checksum(error),
                error => LoadError::Damaged { error, at: parser.position() },
            })?;
            if self.may_go_on && !matches!(item, Item::Aux { .. }) {
                // All that it says of itself comes first.
                self.may_go_on = false;
                self.go_on()?;
            }
            match item {
                Item::Key(record) => self.add(record, decoders)?,
                Item::Database(number) => {
                    self.hand_over()?;
                    let store = &self.server.store;
                    let db = i64::try_from(number).ok().and_then(|number| store.choose(number));
                    self.batch.db = db.ok_or(LoadError::Databases(store.databases()))?;
                    self.batch.expected = 0;
                }
                Item::Aux { name, value } => {
                    tell_fact(&name, &value);
                    self.loaded.log.note(&name, &value);
                    if name == RedisImport::AUX_FIELD
                        && let Some(import) = RedisImport::parse(&value)
                        && import.stage == Stage::OnPrimary
                    {
                        self.arriving.push((import.name, import.ranges));
                    }
                    if name == OPEN_SLOTS_FACT.as_bytes() {
                        self.open_slots = read_open_slots(&String::from_utf8_lossy(&value));
                    }
                }
                Item::Function(code) => self.add_library(&code)?,
                Item::ModuleAux { module, is_empty } => self.skip_module_aux(module, is_empty)?,
                Item::SlotImport { job, ranges } => {
                    let slot = |slot| u16::try_from(slot).ok().filter(|slot| *slot < SLOTS);
                    let range = |(first, last)| Some((slot(first)?, slot(last)?));
                    let ranges = ranges.into_iter().map(range).collect::<Option<_>>();
                    self.arriving.extend(NodeId::parse(&job).zip(ranges));
                }
                Item::Sizes { keys, expires } => {
                    self.hand_over()?;
                    self.batch.expected = self.expected_in_table(keys.saturating_sub(expires));
                }
                Item::SlotSizes { .. } => {}
                Item::End => return Ok(()),
            }
            self.server.persistence.loading.bytes.store(parser.position(), Ordering::Relaxed);
        }
    }

    /// Skips an aux record of a module. Dropping real data requires `rdb-skip-module-aux`.
    fn skip_module_aux(&self, module: String, is_empty: bool) -> Result<(), LoadError> {
        if is_empty {
            tracing::info!("Skipping an empty aux record of module type '{module}'");
        } else if self.server.config.rdb_skip_module_aux.get() {
            tracing::warn!("Discarding data of module type '{module}': rdb-skip-module-aux is set");
        } else {
            return Err(LoadError::ModuleAux(module));
        }
        Ok(())
    }

    /// How many of so many keys each table gets. A stream can't have more keys than its bytes are enough for.
    fn expected_in_table(&self, keys: u64) -> usize {
        let store = &self.server.store;
        let keys = keys.min(self.shared.manner.bytes_total / KEY_BYTES_MIN);
        keys as usize / store.table_count()
    }

    /// Runs the code of a library. What comes among the data is there at once.
    fn add_library(&mut self, code: &[u8]) -> Result<(), LoadError> {
        let scripting = &self.server.scripting;
        let engine = self.engine.get_or_insert_with(|| scripting.new_engine());
        let Target::Among { replaces } = self.shared.manner.target else {
            self.libraries = self.libraries.created(engine, code, LIBRARY_PATIENCE, false)?;
            return Ok(());
        };
        let known = scripting.functions.get();
        let library = known.created(engine, code, LIBRARY_PATIENCE, replaces)?;
        behind_gate(self.server, move |core| {
            core.server.scripting.functions.replace(library);
        })
    }

    /// Has the log go on where the data stand.
    fn go_on(&self) -> Result<(), LoadError> {
        let LogPlace { id: Some(id), offset: Some(offset), db } = self.loaded.log else {
            return Ok(());
        };
        self.shared.is_logged.store(true, Ordering::Relaxed);
        behind_gate(self.server, move |core| {
            core.server.clone().resume_log(&mut core.effects.log, id, offset, db);
        })
    }

    fn add(&mut self, record: Record, decoders: &mut Decoders<'_, '_>) -> Result<(), LoadError> {
        if let Some(decoded_bytes_max) = self.dry_run {
            // A module's value is rejected at its first bytes, whatever its size.
            if record.len() <= decoded_bytes_max || record.type_name() == "module" {
                let decoded = record.decode(&self.shared.limits, 0);
                decoded.map_err(|error| self.shared.damaged(&record, error))?;
            }
            return Ok(());
        }
        delay(&self.server.config);
        if record.len() >= LONG_BYTES {
            let core = self.choose_core()?;
            decoders.decode(self.batch.next(), record, core);
            return Ok(());
        }
        self.batch_bytes += record.len();
        self.batch.records.push(record);
        let is_full = self.batch.records.len() >= BATCH_RECORDS || self.batch_bytes >= BATCH_BYTES;
        if is_full { self.hand_over() } else { Ok(()) }
    }

    /// Gives the batch to a core, when one has room for it.
    fn hand_over(&mut self) -> Result<(), LoadError> {
        if self.dry_run.is_some() {
            return Ok(());
        }
        let core = self.choose_core()?;
        let next = self.batch.next();
        std::mem::replace(&mut self.batch, next).post(self.server, core);
        self.batch_bytes = 0;
        Ok(())
    }

    /// The core that gets the next batch, when it has room for it.
    fn choose_core(&mut self) -> Result<usize, LoadError> {
        if self.shared.manner.link.is_some_and(|link| !self.server.replication.is_current(link)) {
            return Err(LoadError::Unwanted);
        }
        while self.under_way >= BATCHES_PER_CORE * self.server.cores() {
            self.await_batch()?;
        }
        self.under_way += 1;
        self.next_core = (self.next_core + 1) % self.server.cores();
        Ok(self.next_core)
    }

    fn await_batch(&mut self) -> Result<(), LoadError> {
        let batch = receive(self.server, &self.results)?;
        self.under_way -= 1;
        let batch = batch?;
        self.loaded.keys += batch.keys;
        self.loaded.expired += batch.expired;
        self.loaded.expired_hashes += batch.expired_hashes;
        self.loaded.empty += batch.empty;
        Ok(())
    }

    /// Waits for all cores. After an error, drops what was loaded beside the data set.
    fn finish(mut self, mut result: Result<(), LoadError>) -> Result<Staged, LoadError> {
        while self.under_way > 0 {
            match self.await_batch() {
                Err(LoadError::Ended) => return Err(LoadError::Ended),
                batch => result = result.and(batch),
            }
        }
        let manner = self.shared.manner;
        if result.is_err() && manner.target == Target::Beside {
            replace_all(self.server, false, manner.link, Registry::default(), |_| {})?;
        }
        let Self { loaded, open_slots, arriving, libraries, .. } = self;
        let told = Told { log: loaded.log, open_slots, arriving };
        result.map(|()| Staged { loaded, manner, told, libraries })
    }
}

/// Has what was loaded take the place of all data, or forgets it if it is not whole or not wanted any more.
/// `placed` is called in the same moment if it does.
pub(super) fn replace_all(
    server: &Server,
    is_whole: bool,
    link: Option<u64>,
    libraries: Registry,
    placed: impl FnOnce(&mut Core) + Send + 'static,
) -> Result<(), LoadError> {
    let (told, is_wanted) = channel();
    behind_gate(server, move |core| {
        let server = core.server.clone();
        let is_wanted = link.is_none_or(|link| server.replication.is_current(link));
        let (held, effects) = (&mut core.held, &mut core.effects);
        let mut ks = Keyspace::new(&server.store, held, effects, &core.stats, 0, core.now_ms);
        if is_whole && is_wanted {
            ks.replace_all();
            server.scripting.functions.replace(libraries);
            placed(core);
        } else {
            ks.drop_arrived();
        }
        let _ = told.send(is_wanted);
    })?;
    if is_wanted.recv().unwrap_or(false) { Ok(()) } else { Err(LoadError::Unwanted) }
}

/// Runs something on a core, with every shard held, and waits for it.
pub(crate) fn behind_gate(
    server: &Server,
    f: impl FnOnce(&mut Core) + Send + 'static,
) -> Result<(), LoadError> {
    let (done, result) = channel();
    let mut f = Some(f);
    let work = Work::new(move |core| {
        core.with_gate(|core| {
            let f = f.take().expect("the gate is closed for it once");
            f(core);
            // Whoever waits goes if the server ends.
            let _ = done.send(());
        })
    });
    server.post(0, Message::Work(work));
    receive(server, &result)
}

/// Waits for what a core says, unless the server ends.
pub(super) fn receive<T>(server: &Server, from: &Receiver<T>) -> Result<T, LoadError> {
    loop {
        match from.recv_timeout(LOOK_EVERY) {
            Ok(answer) => return Ok(answer),
            Err(RecvTimeoutError::Timeout) if !server.is_stopping() => {}
            Err(_) => return Err(LoadError::Ended),
        }
    }
}

/// Threads that decode long records, as many as there are cores. They start with the first such record.
struct Decoders<'scope, 'env> {
    scope: &'scope Scope<'scope, 'env>,
    server: &'env Server,
    /// Without room: a record that waits takes memory.
    records: Option<SyncSender<(Batch, Record, usize)>>,
}

impl Decoders<'_, '_> {
    /// Decodes a record, which goes to this core with its batch then.
    fn decode(&mut self, batch: Batch, record: Record, core: usize) {
        let records = self.records.get_or_insert_with(|| {
            let (records, coming) = sync_channel::<(Batch, Record, usize)>(0);
            let coming = Arc::new(Mutex::new(coming));
            for _ in 0..self.server.cores() {
                let (coming, server) = (coming.clone(), self.server);
                self.scope.spawn(move || {
                    let next = || coming.lock().recv();
                    while let Ok((mut batch, record, core)) = next() {
                        match batch.decode(&record) {
                            Ok(()) => batch.post(server, core),
                            // Nobody listens any more if the server ends.
                            Err(error) => _ = batch.done.send(Err(error)),
                        }
                    }
                });
            }
            records
        });
        records.send((batch, record, core)).expect("the threads end after this one");
    }
}

/// Some records of one database, on their way through a core.
struct Batch {
    shared: Arc<Shared>,
    db: u16,
    /// How many keys each table of the database is to get.
    expected: usize,
    records: Vec<Record>,
    /// What was decoded and has no place yet.
    entries: Vec<(Entry, Option<Usage>)>,
    /// Keys that were left out, of which others are to hear.
    expired: Vec<Vec<u8>>,
    loaded: Loaded,
    done: Sender<Result<Loaded, LoadError>>,
}

impl Batch {
    fn new(shared: Arc<Shared>, done: Sender<Result<Loaded, LoadError>>) -> Self {
        let (records, entries, expired) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            shared,
            db: 0,
            expected: 0,
            records,
            entries,
            expired,
            loaded: Loaded::default(),
            done,
        }
    }

    /// An empty one, for what follows.
    fn next(&self) -> Self {
        let next = Self::new(self.shared.clone(), self.done.clone());
        Self { db: self.db, expected: self.expected, ..next }
    }

    fn post(mut self, server: &Server, core: usize) {
        server.post(core, Message::Work(Work::in_turns(move |core| self.go_on(core))));
    }

    fn decode(&mut self, record: &Record) -> Result<(), LoadError> {
        let Shared { limits, horizon_ms, is_logged, .. } = &*self.shared;
        let is_logged = is_logged.load(Ordering::Relaxed);
        if record.deadline.is_some_and(|at| at <= *horizon_ms) {
            self.loaded.expired += 1;
            if is_logged {
                let key = record.key().map_err(|error| self.shared.damaged(record, error))?;
                self.expired.push(key);
            }
            return Ok(());
        }
        // Fields that have expired go, and are logged, when they are met.
        let horizon_ms = if is_logged { 0 } else { *horizon_ms };
        let decoded = record.decode(limits, horizon_ms);
        match decoded.map_err(|error| self.shared.damaged(record, error))? {
            Decoded::Entry(entry) => self.entries.push((entry, record.usage)),
            Decoded::Expired => self.loaded.expired_hashes += 1,
            Decoded::Empty => {
                // Valkey tells of the first ten of a file, we of those of a batch.
                if self.loaded.empty < EMPTY_TOLD_MAX {
                    let key = record.key().map_or(String::new(), |key| self.shared.shown(&key));
                    tracing::info!("skipping empty key{key}");
                }
                self.loaded.empty += 1;
            }
        }
        Ok(())
    }

    fn go_on(&mut self, core: &mut Core) -> Progress {
        let begin = core.ticks();
        loop {
            let result = match self.insert_some(core) {
                Ok(true) => Ok(self.loaded),
                Ok(false) if core.micros(core.ticks().wrapping_sub(begin)) < TURN_US => continue,
                Ok(false) => return Progress::More,
                Err(error) => Err(error),
            };
            // Nobody listens any more if the server ends.
            let _ = self.done.send(result);
            return Progress::Done;
        }
    }

    /// Decodes and inserts a group of entries. `true`: that was all.
    fn insert_some(&mut self, core: &mut Core) -> Result<bool, LoadError> {
        while self.entries.len() < GROUP
            && let Some(record) = self.records.pop()
        {
            self.decode(&record)?;
        }
        let (db, target) = (self.db, self.shared.manner.target);
        let server = core.server.clone();
        let shards = &server.store.shards;
        let first = self.entries.len().saturating_sub(GROUP);
        for (entry, _) in &self.entries[first..] {
            let key = Key::new(entry.key_bytes());
            let shard = shards.of_slot(key.slot);
            if shards.try_lock(&mut core.held, shard) {
                let data = shards.data_mut(&mut core.held, shard);
                let db =
                    if target == Target::Beside { data.arriving_mut(db) } else { data.db_mut(db) };
                db.prefetch_bucket(key.slot, key.hash);
            }
        }
        let (held, effects) = (&mut core.held, &mut core.effects);
        let mut ks = Keyspace::new(&server.store, held, effects, &core.stats, db, core.now_ms);
        let mut result = Ok(());
        let mut at = first;
        while at < self.entries.len() && result.is_ok() {
            let name = self.entries[at].0.key_bytes().to_vec();
            let key = Key::new(&name);
            if !ks.holds(&key) {
                // It stays for the next time.
                at += 1;
                continue;
            }
            let (entry, usage) = self.entries.swap_remove(at);
            let inserted = match target {
                Target::Beside => ks.put_beside(&key, entry, usage, self.expected),
                Target::Among { replaces } => ks.put_among(&key, entry, usage, replaces),
            };
            self.loaded.keys += 1;
            result = inserted
                .map_err(|Duplicate| LoadError::Duplicate { db, key: self.shared.shown(&name) });
        }
        let log = &mut core.effects.log;
        let how = if server.config.lazyfree_lazy_expire.get() { "UNLINK" } else { "DEL" };
        for key in self.expired.drain(..) {
            log.push(db, [how.as_bytes(), &key].into_iter());
            log.end_unit();
        }
        core.commit();
        result.map(|()| self.entries.is_empty() && self.records.is_empty())
    }
}

/// Tells what a file says of itself.
fn tell_fact(name: &[u8], value: &[u8]) {
    let text = String::from_utf8_lossy(value);
    match name {
        b"redis-ver" => tracing::info!("Loading RDB produced by Redis version {text}"),
        b"valkey-ver" => tracing::info!("Loading RDB produced by Valkey version {text}"),
        b"ctime" => {
            let age_s = text.parse::<u64>().ok().map(|at| (unix_ms() / 1000).saturating_sub(at));
            tracing::info!("RDB age {} seconds", age_s.unwrap_or_default());
        }
        _ => {}
    }
}

/// `key-load-delay`: holds a load up, so that tests can look at it. Less than a microsecond is a negative number
/// of keys for each.
fn delay(config: &Config) {
    let micros = match config.key_load_delay.get() {
        0 => return,
        keys @ ..0 if rand::random_range(0..keys.unsigned_abs()) != 0 => return,
        ..0 => 1,
        micros => micros.unsigned_abs(),
    };
    std::thread::sleep(Duration::from_micros(micros));
}
