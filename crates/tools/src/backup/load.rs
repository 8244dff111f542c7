//! Writes the keys of local RDB files to the target. [`Target::check`] runs first and changes
//! nothing.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use tsubame_base::protocol::parse_i64;
use tsubame_client::{Client, Slot};
use tsubame_search::Definition;
use tsubame_storage::keyspace::ValueRef;
use tsubame_storage::rdb::{self, Encoder, Format};
use tsubame_storage::stats::human_bytes;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::rdb_file::{Entry, Key, LARGE_BYTES, LargeValues, Piece, RdbFile};
use crate::common::commands::{run_commands, take_command};
use crate::common::{CompressionEstimate, Deployment, Error, Report, Result, Session, compresses};
use crate::import::indexes::check_timers;

/// A batch is sent when it reaches either limit.
const BATCH_KEYS: usize = 1000;
const BATCH_BYTES: usize = 8 << 20;

/// The bytes of a `RESTORE` request besides its key and payload.
const REQUEST_OVERHEAD_BYTES: usize = 128;

/// The least memory that a key takes besides its name, even if its value is in tiered storage.
const KEY_OVERHEAD_BYTES: u64 = 27;

/// The least space that some keys need, in bytes.
#[derive(Default, Clone, Copy)]
struct Space {
    /// The memory of the keys without their values.
    keys: u64,
    values: u64,
    /// The pieces of the largest module value, which the target holds together for a time.
    pieces: u64,
}

/// What a set of RDB files contains.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) keys: u64,
    pub(super) expired: u64,
    databases: BTreeSet<u32>,
    /// The size of the largest request, and the name of its key.
    largest: (usize, Vec<u8>),
    /// For each type, the key with the shortest payload.
    smallest: BTreeMap<&'static str, Key>,
    /// The size of the serialized values.
    value_bytes: u64,
    space_by_slot: BTreeMap<u16, Space>,
    compression: CompressionEstimate,
    /// The commands in the pieces, each with the first key that needs it.
    commands: BTreeMap<Vec<u8>, Vec<u8>>,
    /// One item for each file.
    large_values: Vec<LargeValues>,
    /// The size of the pieces of the current collection so far.
    piece_bytes: usize,
    /// The same for the list that `RESTORE-PIECES` will replace.
    module_bytes: u64,
    has_large_stream: bool,
    /// The modules that have data outside keys.
    modules: BTreeSet<String>,
    /// The first time series that has a compaction rule for another slot.
    linked_key: Option<Vec<u8>>,
    /// Without duplicates. Of two versions of a library, the one from the later file comes later.
    libraries: Vec<Vec<u8>>,
    /// The commands that define the search indexes, in order and without duplicates.
    search_statements: Vec<Vec<Vec<u8>>>,
    has_temporary_index: bool,
}

impl Contents {
    /// Reads and decodes all files.
    pub(super) async fn read(files: &[RdbFile]) -> Result<Self> {
        let mut contents = Self::default();
        // The parts of a backup have no slot in common, but files from the command line may.
        let may_overlap = files.len() > 1 && files[0].slots.is_none();
        let mut seen = HashSet::new();
        for file in files {
            let mut entries = file.entries(None)?;
            contents.large_values.push(LargeValues::new());
            while let Some(entry) = entries.next()? {
                if let Entry::Key(Key { database, name, .. })
                | Entry::Piece(Piece { database, name, is_first: true, .. }) = &entry
                    && may_overlap
                    && !seen.insert(xxh3_128_with_seed(name, (*database).into()))
                {
                    return Err(Error::Other(format!(
                        "the key \"{}\" is in {} and in an earlier file. Pass one file per shard",
                        name.escape_ascii(),
                        file.name
                    )));
                }
                contents.add(entry);
                // This lets a signal end the command.
                tokio::task::coop::consume_budget().await;
            }
        }
        Ok(contents)
    }

    /// Describes the data that no target can receive.
    pub(super) fn unsupported_data(&self) -> impl Iterator<Item = String> {
        self.modules.iter().map(|module| {
            format!(
                "the data of the module type {module}, such as a search index, cannot be restored"
            )
        })
    }

    /// A timer would run while no application uses the target yet, and delete restored keys.
    fn record_statement(&mut self, mut args: Vec<Vec<u8>>) {
        let words = Vec::from_iter(args.iter().map(Vec::as_slice));
        if let [command @ b"FT.CREATE", name, options @ ..] = &words[..]
            && let Some(options) = Definition::without_timer(options)
        {
            self.has_temporary_index = true;
            args = [*command, name].into_iter().chain(options).map(Vec::from).collect();
        }
        if !self.search_statements.contains(&args) {
            self.search_statements.push(args);
        }
    }

    fn record_key(&mut self, database: u32, name: &[u8]) {
        self.keys += 1;
        self.space_of(name).keys += name.len() as u64 + KEY_OVERHEAD_BYTES;
        self.databases.insert(database);
    }

    fn space_of(&mut self, name: &[u8]) -> &mut Space {
        self.space_by_slot.entry(Slot::of(name).get()).or_default()
    }

    /// Returns the space of the keys in the slots for which `is_included` holds.
    fn space(&self, is_included: impl Fn(u16) -> bool) -> Space {
        let included = self.space_by_slot.iter().filter(|(slot, _)| is_included(**slot));
        included.fold(Space::default(), |sum, (_, space)| Space {
            keys: sum.keys + space.keys,
            values: sum.values + space.values,
            pieces: sum.pieces.max(space.pieces),
        })
    }

    fn record_link(&mut self, name: &[u8], has_foreign_link: bool) {
        if has_foreign_link {
            self.linked_key.get_or_insert_with(|| name.to_vec());
        }
    }

    fn record_request(&mut self, name: &[u8], value_bytes: usize) {
        self.value_bytes += value_bytes as u64;
        let bytes = name.len() + value_bytes;
        if bytes + REQUEST_OVERHEAD_BYTES > self.largest.0 {
            self.largest = (bytes + REQUEST_OVERHEAD_BYTES, name.to_vec());
        }
    }

    fn record_probe(&mut self, key: Key) {
        let smallest = self.smallest.get(key.type_name);
        if smallest.is_none_or(|it| key.payload.len() < it.payload.len()) {
            self.smallest.insert(key.type_name, key);
        }
    }

    fn add(&mut self, entry: Entry) {
        match entry {
            Entry::ModuleData(module) => _ = self.modules.insert(module),
            Entry::Piece(piece) => {
                let Piece { name, type_name, mut commands, position, is_first, .. } = piece;
                if is_first {
                    self.record_key(piece.database, &name);
                }
                self.record_link(&name, piece.has_foreign_link);
                self.piece_bytes = if is_first { 0 } else { self.piece_bytes } + commands.len();
                // The bytes of a module value stay compressed only if they are copied.
                let is_large = self.piece_bytes > LARGE_BYTES || piece.is_module;
                if is_large {
                    let large_values = self.large_values.last_mut().expect("a file is open");
                    large_values.insert(position, piece.references);
                    self.has_large_stream |= type_name == "stream";
                }
                let mut rest = &mut commands[..];
                while let Some(mut args) = take_command(&mut rest) {
                    self.record_request(&name, args[2..].iter().map(Vec::len).sum());
                    if !piece.is_module {
                        let bytes = element_bytes_min(&args);
                        self.space_of(&name).values += bytes;
                        if type_name != "hash" {
                            self.compression.add(&name, type_name, &args[2..].concat(), bytes);
                        }
                    } else if args[0] == b"RPUSH" {
                        self.module_bytes += args[2..].iter().map(Vec::len).sum::<usize>() as u64;
                    } else {
                        let bytes = std::mem::take(&mut self.module_bytes);
                        let space = self.space_of(&name);
                        space.pieces = space.pieces.max(bytes);
                    }
                    if args[0] == b"RESTORE" {
                        let (database, name, payload) =
                            (piece.database, name.clone(), args.remove(3));
                        let (expires_at_ms, has_foreign_link) = (None, false);
                        self.record_probe(Key {
                            database,
                            name,
                            expires_at_ms,
                            payload,
                            type_name,
                            bytes_min: 0,
                            has_foreign_link,
                        });
                    } else if is_large {
                        self.commands.entry(args.swap_remove(0)).or_insert_with(|| name.clone());
                    }
                }
            }
            Entry::Expired => self.expired += 1,
            Entry::Library(code) => {
                self.libraries.retain(|other| *other != code);
                self.libraries.push(code);
            }
            Entry::SearchStatement(args) => self.record_statement(args),
            Entry::Key(key) => {
                self.record_key(key.database, &key.name);
                self.space_of(&key.name).values += key.bytes_min as u64;
                // The checksum at its end is not stored.
                let contents = &key.payload[..key.payload.len() - size_of::<u64>()];
                self.compression.add(&key.name, key.type_name, contents, key.bytes_min as u64);
                self.record_link(&key.name, key.has_foreign_link);
                self.record_request(&key.name, key.payload.len());
                self.record_probe(key);
            }
        }
    }
}

/// The server or cluster to restore into.
pub(super) struct Target {
    deployment: Deployment,
    clients: BTreeMap<u32, Client>,
}

impl Target {
    /// Fails if the target has keys or a `TEMPORARY` search index.
    pub(super) async fn connect(session: &Session, address: &str) -> Result<Self> {
        let deployment = Deployment::connect(session.connector.clone(), address).await?;
        for node in &deployment.primaries {
            if node.info("persistence").await?.number("loading") == 1 {
                return Err(Error::Other(format!("{} is still loading its data", node.address)));
            }
        }
        if let Some(problem) = check_timers(&deployment.primaries[0]).await? {
            return Err(Error::Other(problem));
        }
        match deployment.key_count().await? {
            0 => Ok(Self { deployment, clients: BTreeMap::new() }),
            keys => Err(Error::Other(format!(
                "the target {address} is not empty: it has {keys} key(s). Restore into an empty \
                 server or cluster"
            ))),
        }
    }

    /// Fails if the target is too small, lacks a database, or would refuse a command or the largest
    /// key.
    pub(super) async fn check(&mut self, contents: &Contents) -> Result<()> {
        self.check_space(contents).await?;
        let Deployment { connector, address, primaries, .. } = &self.deployment;
        for database in &contents.databases {
            self.clients.insert(*database, connector.connect_to_keys(address, *database).await?);
        }
        let (bytes, key) = &contents.largest;
        for node in primaries {
            for setting in ["proto-max-bulk-len", "client-query-buffer-limit"] {
                // A managed service may not allow CONFIG.
                let limit = node.config(setting).await.ok().and_then(|it| it.parse().ok());
                if limit.is_some_and(|limit: usize| *bytes > limit) {
                    return Err(Error::Other(format!(
                        "the key \"{}\" has {}. Raise {setting} on {}",
                        key.escape_ascii(),
                        human_bytes(*bytes as u64),
                        node.address
                    )));
                }
            }
        }
        for (command, key) in &contents.commands {
            // The user may not be allowed to ask.
            let list = primaries[0].client.cmd("COMMAND LIST").arg("FILTERBY").arg("PATTERN");
            let names = list.arg(&command.to_ascii_lowercase()[..]).as_::<Vec<String>>().await;
            if names.is_ok_and(|names| names.is_empty()) {
                let cause = format!("the target has no command {}", command.escape_ascii());
                return Err(write_error(key, cause + ". Nothing has changed"));
            }
        }
        // A backup may have only keys that are restored in pieces.
        let encoder = Encoder { format: Format::Valkey80, compress: false };
        let probe = contents.databases.first().map(|&database| Key {
            database,
            name: key.clone(),
            expires_at_ms: None,
            payload: rdb::dump(&encoder, ValueRef::Int(0)).expect("every format has strings"),
            type_name: "string",
            bytes_min: 0,
            has_foreign_link: false,
        });
        for key in contents.smallest.values().chain(&probe) {
            // A key that has already expired is not created.
            self.write(&[Key { expires_at_ms: Some(1), ..key.clone() }]).await.map_err(
                |error| {
                    let is_old = error.to_string().contains("payload version");
                    let hint = if is_old { "The target must be Tsubame or Valkey 9. " } else { "" };
                    Error::Other(format!("{error}. {hint}Nothing has changed"))
                },
            )?;
        }
        Ok(())
    }

    /// Fails if a primary cannot hold its keys in any encoding.
    async fn check_space(&self, contents: &Contents) -> Result<()> {
        for (node, slots) in self.deployment.primaries.iter().zip(&self.deployment.slots) {
            let memory = node.info("memory").await?.number("maxmemory");
            let device = node.info("tiered").await?.number("tiered_size_bytes");
            let Space { keys, mut values, pieces } = contents.space(|slot| slots.contains(slot));
            if device == 0 && compresses(node).await {
                values -= contents.compression.saved_bytes_max(|slot| slots.contains(slot));
            }
            // These two settings can hold more. A managed service may not allow CONFIG.
            let is_plain = node.config("list-compress-depth").await.is_ok_and(|it| it == "0")
                && node.config("ts-archive-url").await.is_ok_and(|it| it.is_empty());
            let all = if is_plain { pieces.max(keys + values) } else { 0 };
            // Only values can move to a device.
            let needs = [[keys, memory], [all, memory + device]];
            let need = needs.into_iter().rfind(|[bytes, capacity]| memory > 0 && bytes > capacity);
            if let Some([bytes, capacity]) = need.map(|need| need.map(human_bytes)) {
                let setting =
                    if device > 0 && keys <= memory { "tiered-storage-size" } else { "maxmemory" };
                return Err(Error::Other(format!(
                    "the keys for {} need at least {bytes}, but it has room for {capacity}. Raise \
                     its {setting}. Nothing has changed",
                    node.address
                )));
            }
        }
        Ok(())
    }

    /// Describes what a restore into this target would lose, and the target has not accepted.
    pub(super) async fn losses(&self, contents: &Contents) -> Vec<String> {
        let node = &self.deployment.primaries[0];
        let mut losses: Vec<_> = contents.unsupported_data().collect();
        if !losses.is_empty()
            && node.config("rdb-skip-module-aux").await.is_ok_and(|it| it == "yes")
        {
            losses.clear();
        }
        if !contents.search_statements.is_empty() && !self.has_search().await {
            losses.push("the target cannot have the search indexes".to_owned());
        }
        if let Some(key) = &contents.linked_key
            && node.info("cluster").await.is_ok_and(|info| info.number("cluster_enabled") == 1)
        {
            losses.push(format!(
                "the time series \"{}\" has a compaction rule for a key in another slot, which has \
                 no effect in a cluster",
                key.escape_ascii()
            ));
        }
        losses
    }

    /// Warns about what is likely to fail, or will differ in the target without a loss of data.
    pub(super) async fn warn_about_changes(
        &self,
        report: &Report,
        contents: &Contents,
    ) -> Result<()> {
        if contents.has_large_stream {
            report.warn(
                "large streams are restored with commands. That resets the idle times of their \
                 consumers"
                    .to_owned(),
            );
        }
        if contents.has_temporary_index {
            report.warn("TEMPORARY search indexes become permanent".to_owned());
        }
        let (mut memory, mut device) = (0u64, 0);
        for node in &self.deployment.primaries {
            let info = node.info("memory").await?;
            memory = memory.saturating_add(match info.number("maxmemory") {
                0 => u64::MAX,
                max => max.saturating_sub(info.number("used_memory")),
            });
            device += node.info("tiered").await?.number("tiered_size_bytes");
        }
        // Only values can move to a device.
        let (key_bytes, value_bytes) = (contents.space(|_| true).keys, contents.value_bytes);
        let needs = [[key_bytes, memory], [key_bytes + value_bytes, memory.saturating_add(device)]];
        if let Some(need) = needs.into_iter().rfind(|[bytes, capacity]| bytes > capacity) {
            let [bytes, capacity] = need.map(human_bytes);
            report.warn(format!(
                "the keys have about {bytes}, but the target has room for {capacity}"
            ));
        }
        Ok(())
    }

    pub(super) async fn load(
        &self,
        session: &Session,
        files: &[RdbFile],
        contents: &Contents,
    ) -> Result<()> {
        let evictions = self.evictions().await?;
        for (node, code) in self
            .deployment
            .primaries
            .iter()
            .flat_map(|node| contents.libraries.iter().map(move |code| (node, code)))
        {
            let request = node.client.cmd("FUNCTION LOAD").arg("REPLACE").arg(&code[..]);
            request.as_::<()>().await.map_err(|error| node.error("FUNCTION LOAD", error))?;
        }
        if !contents.search_statements.is_empty() && self.has_search().await {
            let node = &self.deployment.primaries[0];
            for args in &contents.search_statements {
                let name = String::from_utf8_lossy(&args[0]);
                let request =
                    args[1..].iter().fold(node.client.cmd(&name), |it, arg| it.arg(&arg[..]));
                request.as_::<()>().await.map_err(|error| node.error(&name, error))?;
            }
        }
        let progress = session.report.progress("Restoring keys", contents.keys);
        for (file, large_values) in files.iter().zip(&contents.large_values) {
            let mut entries = file.entries(Some(large_values))?;
            let (mut batch, mut bytes) = (Vec::<Key>::new(), 0);
            while let Some(entry) = entries.next()? {
                let key = match entry {
                    Entry::Key(key) => key,
                    Entry::Piece(piece) => {
                        progress.inc(piece.is_first.into());
                        self.write_piece(piece).await?;
                        continue;
                    }
                    _ => continue,
                };
                let is_full = batch.len() >= BATCH_KEYS || bytes >= BATCH_BYTES;
                if is_full || batch.first().is_some_and(|first| first.database != key.database) {
                    self.write(&std::mem::take(&mut batch)).await?;
                    bytes = 0;
                }
                bytes += key.name.len() + key.payload.len();
                batch.push(key);
                progress.inc(1);
            }
            self.write(&batch).await?;
        }
        progress.finish();
        self.deployment.check_unchanged().await?;
        if self.evictions().await? != evictions {
            return Err(Error::Other("the target has evicted keys; raise its maxmemory".into()));
        }
        Ok(())
    }

    /// Returns `true` if the target has the `FT.*` commands.
    async fn has_search(&self) -> bool {
        self.deployment.primaries[0].run("FT._LIST", &[]).await.is_ok()
    }

    async fn evictions(&self) -> Result<u64> {
        self.deployment.sum("stats", |info| info.number("evicted_keys")).await
    }

    /// Writes keys of one database. A key that a client has written meanwhile is not replaced.
    async fn write(&self, keys: &[Key]) -> Result<()> {
        let Some(first) = keys.first() else { return Ok(()) };
        let client = self.client(first.database)?;
        let mut batch = client.batch();
        for key in keys {
            let request = client.cmd("RESTORE").arg(&key.name[..]);
            let request = request.arg(key.expires_at_ms.unwrap_or(0)).arg(&key.payload[..]);
            _ = batch.push(request.arg("ABSTTL"));
        }
        for (key, result) in keys.iter().zip(batch.run().await.into_results()) {
            result.map_err(|error| write_error(&key.name, error))?;
        }
        Ok(())
    }

    async fn write_piece(&self, mut piece: Piece) -> Result<()> {
        let (client, name) = (self.client(piece.database)?, &piece.name[..]);
        if piece.is_first {
            let count = client.cmd("EXISTS").arg(name).as_::<u64>().await;
            if count.map_err(|error| write_error(name, error))? > 0 {
                return Err(write_error(name, "a client has created it"));
            }
        }
        run_commands(client, &mut piece.commands).await.map_err(|error| write_error(name, error))
    }

    fn client(&self, database: u32) -> Result<&Client> {
        let client = self.clients.get(&database);
        client.ok_or(Error::Other("a file changed during the restore".to_owned()))
    }
}

/// Returns the least space for the elements that a command adds to a collection. Numbers, and the
/// field names of a stream, can take almost none.
fn element_bytes_min(args: &[Vec<u8>]) -> u64 {
    let (first, step) = match &args[0][..] {
        b"RPUSH" | b"SADD" | b"HMSET" => (2, 1),
        b"ZADD" | b"ARMSET" => (3, 2),
        b"XADD" => (4, 2),
        _ => return 0,
    };
    let elements = args.iter().skip(first).step_by(step);
    elements.map(|it| if parse_i64(it).is_some() { 1 } else { it.len() as u64 }).sum()
}

fn write_error(key: &[u8], cause: impl std::fmt::Display) -> Error {
    Error::Other(format!("cannot write the key \"{}\": {cause}", key.escape_ascii()))
}
