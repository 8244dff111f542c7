//! Reads batches of keys from the source, with `DUMP` or else with ordinary commands.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use futures_util::future::try_join_all;
use tsubame_base::sys::unix_ms;
use tsubame_client::{Client, ScanOptions, Slot, Value};

use super::dump::{Dump, Form, LARGE_BYTES_MIN};
use super::export::{self, ElementTtls, ExportError, TtlAccess};
use super::payloads::{Dumped, PayloadClient, Room, TransferError};
use super::{Key, is_refusal, rules, unless_refused};
use crate::common::{Deployment, Error, Result};

/// The number of keys in a batch.
pub(super) const BATCH_KEYS: usize = 1000;
/// The number of keys that are read together if their sizes are unknown.
const UNKNOWN_SIZES_MAX: usize = 128;
/// A part that is larger than its estimate is divided into this many.
const DIVISOR: usize = 16;
/// `DUMP` would block the source for too long, and need too much of its memory.
const HUGE_BYTES_MIN: u64 = 64 << 20;
/// A read of the source is tried this often, because its connection may have been closed.
const ATTEMPTS_MAX: usize = 3;
/// The default of `proto-max-bulk-len`.
const STRING_BYTES_MAX: u64 = 512 << 20;

/// A running deployment, or RDB files.
pub(super) trait KeySource {
    /// What a pass finds besides the keys.
    type Summary;
    /// A target without tiered storage must hold the estimated memory, not only a lower bound.
    const MUST_FIT_ESTIMATE: bool;

    /// Calls `process` with each batch of keys and its database.
    async fn read_keys(
        &self,
        process: impl AsyncFnMut(u32, Vec<SourceKey>) -> Result<()>,
    ) -> Result<Self::Summary>;
}

/// The source, with the commands that it allows and the limits of the target.
pub(super) struct SourceSide {
    pub(super) deployment: Deployment,
    pub(super) can_dump: bool,
    can_measure: bool,
    /// The source is Tsubame, which lists only the keys that the user may read, and some are denied.
    pub(super) may_hide_keys: bool,
    /// The source has `BLESS`, and the user may run it.
    pub(super) has_flags: bool,
    /// `PEXPIRETIME` is available. Otherwise, expiry times come from `PTTL` and the tool's clock.
    pub(super) has_expiry_times: bool,
    element_ttls: ElementTtls,
    is_tsubame: bool,
    is_target_sharded: bool,
    string_bytes_max: u64,
    databases: RefCell<BTreeMap<u32, Rc<Connections>>>,
}

struct Connections {
    client: Client,
    payloads: PayloadClient,
}

/// One database of the source.
pub(super) struct Source<'a> {
    pub(super) side: &'a SourceSide,
    pub(super) number: u32,
    connections: Rc<Connections>,
}

/// A key as it was read.
pub(super) struct SourceKey {
    pub(super) name: Key,
    pub(super) state: State,
    /// Why the key cannot be copied exactly.
    pub(super) loss: Option<String>,
    /// The keys at the other ends of its compaction rules.
    pub(super) links: BTreeSet<Key>,
}

pub(super) enum State {
    Absent,
    Present(Dump),
    Unreadable,
    /// The key was written during its export, so it must be read again.
    Replaced,
}

/// The keys of a batch that have not been read, each with its memory on the source or 0.
pub(super) struct Parts(VecDeque<Vec<(Key, u64)>>);

impl SourceSide {
    pub(super) async fn probe(deployment: Deployment, target: Option<&Deployment>) -> Result<Self> {
        let client = deployment.connector.connect_to_keys(&deployment.address, 0).await?;
        let key = format!("tsubame-import-{:016x}", rand::random::<u64>());
        // Returns the reply if the command is refused for any key.
        let refusal = async |command: &str, args: &[&str]| {
            let request = args.iter().fold(client.cmd(command).arg(&key), |it, arg| it.arg(arg));
            match request.as_::<Value>().await {
                Ok(_) => Ok(None),
                Err(tsubame_client::Error::Server(reply)) if is_refusal(reply.text()) => {
                    let is_about_key =
                        reply.code() == "NOPERM" && reply.text().contains("permissions to access");
                    Ok((!is_about_key).then(|| reply.text().to_owned()))
                }
                Err(error) => Err(read_error(&error)),
            }
        };
        let mut string_bytes_max = if target.is_some() { u64::MAX } else { STRING_BYTES_MAX };
        for node in target.iter().flat_map(|target| &target.primaries) {
            for name in ["proto-max-bulk-len", "client-query-buffer-limit"] {
                let limit = unless_refused(node.config(name).await)?.and_then(|it| it.parse().ok());
                string_bytes_max = string_bytes_max.min(limit.unwrap_or(STRING_BYTES_MAX));
            }
        }
        let info = deployment.primaries[0].info("server").await?;
        // A renamed or disabled command is also unknown.
        let is_at_least = |field, version: [u32; 2]| {
            info.text(field).split('.').map_while(|it| it.parse::<u32>().ok()).ge(version)
        };
        let has_field_ttls =
            is_at_least("redis_version", [7, 4]) || is_at_least("valkey_version", [9, 0]);
        let is_tsubame = !info.text("tsubame_version").is_empty();
        let has_member_ttls = is_tsubame || is_at_least("redis_version", [8, 12]);
        let access = |refusal: Option<String>, has_feature: bool| match refusal {
            None => TtlAccess::Readable,
            Some(reply) if has_feature || reply.starts_with("NOPERM") => TtlAccess::Denied,
            Some(_) => TtlAccess::Unsupported,
        };
        let is_denied = |error: &tsubame_client::Error| matches!(error, tsubame_client::Error::Server(reply) if reply.code() == "NOPERM");
        Ok(Self {
            may_hide_keys: is_tsubame
                && client.cmd("TYPE").arg(&key).await.is_err_and(|error| is_denied(&error)),
            can_dump: refusal("DUMP", &[]).await?.is_none(),
            has_flags: (is_at_least("redis_version", [8, 11])
                || !info.text("tsubame_version").is_empty())
                && client.cmd("BLESS GET").arg(&key).await.is_err_and(|error| is_missing(&error)),
            can_measure: refusal("MEMORY USAGE", &[]).await?.is_none(),
            has_expiry_times: refusal("PEXPIRETIME", &[]).await?.is_none(),
            element_ttls: ElementTtls {
                fields: access(
                    refusal("HPEXPIRETIME", &["FIELDS", "1", "a"]).await?,
                    has_field_ttls,
                ),
                members: access(
                    refusal("SPEXPIRETIME", &["MEMBERS", "1", "a"]).await?,
                    has_member_ttls,
                ),
            },
            is_tsubame,
            is_target_sharded: target.is_some_and(|target| !target.owners.is_empty()),
            string_bytes_max,
            databases: RefCell::default(),
            deployment,
        })
    }

    pub(super) async fn database(&self, number: u32) -> Result<Source<'_>> {
        let known = self.databases.borrow().get(&number).cloned();
        let connections = match known {
            Some(connections) => connections,
            None => {
                let side = &self.deployment;
                let client = side.connector.connect_to_keys(&side.address, number).await?;
                let new = Connections { client, payloads: PayloadClient::new(side, number) };
                self.databases.borrow_mut().entry(number).or_insert(new.into()).clone()
            }
        };
        Ok(Source { side: self, number, connections })
    }

    fn expiry_command(&self) -> &'static str {
        if self.has_expiry_times { "PEXPIRETIME" } else { "PTTL" }
    }
}

impl KeySource for SourceSide {
    type Summary = ();
    const MUST_FIT_ESTIMATE: bool = true;

    async fn read_keys(
        &self,
        mut process: impl AsyncFnMut(u32, Vec<SourceKey>) -> Result<()>,
    ) -> Result<()> {
        for number in self.deployment.databases().await? {
            let source = self.database(number).await?;
            scan(source.client(), None, async |batch| {
                let mut parts = source.divide(batch).await;
                while !parts.is_empty() {
                    process(number, source.read(&mut parts).await?).await?;
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }
}

impl Parts {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Source<'_> {
    pub(super) fn client(&self) -> &Client {
        &self.connections.client
    }

    /// Divides a batch into parts that are small or have a single key.
    pub(super) async fn divide(&self, keys: Vec<Key>) -> Parts {
        let (sizes, keys_max) = match self.side.can_measure {
            true => (memory_usage(self.client(), keys.iter()).await, BATCH_KEYS),
            false => (vec![0; keys.len()], UNKNOWN_SIZES_MAX),
        };
        let (mut parts, mut bytes) = (VecDeque::<Vec<_>>::new(), 0);
        for (key, size) in keys.into_iter().zip(sizes) {
            bytes += size;
            match parts.back_mut() {
                Some(part) if part.len() < keys_max && bytes <= LARGE_BYTES_MIN as u64 => {
                    part.push((key, size));
                }
                _ => {
                    parts.push_back(vec![(key, size)]);
                    bytes = size;
                }
            }
        }
        Parts(parts)
    }

    /// Removes the first part and reads it. A part that is larger than its estimate is divided.
    pub(super) async fn read(&self, Parts(parts): &mut Parts) -> Result<Vec<SourceKey>> {
        let mut attempts = 0;
        while let Some(part) = parts.pop_front() {
            match self.read_part(&part).await {
                Ok(keys) => {
                    // The clients reconnect by themselves, so the keys may come from a source that
                    // has restarted with less data. This check must follow the read.
                    self.side.deployment.check_primaries().await?;
                    return Ok(keys);
                }
                Err(TransferError::TooLarge) => {
                    let smaller = part.chunks(part.len().div_ceil(DIVISOR));
                    smaller.rev().for_each(|keys| parts.push_front(keys.to_vec()));
                }
                Err(error) => {
                    attempts += 1;
                    if attempts == ATTEMPTS_MAX {
                        return Err(read_error(&error));
                    }
                    // The client waits for a source that is restarting or briefly unavailable.
                    _ = self.client().cmd(self.side.expiry_command()).arg(&part[0].0[..]).await;
                    parts.push_front(part);
                }
            }
        }
        Ok(Vec::new())
    }

    /// Returns those of `keys` that the source may not have.
    pub(super) async fn find_missing(&self, keys: Vec<Key>) -> Vec<Key> {
        let mut batch = self.client().batch();
        keys.iter().for_each(|key| _ = batch.push(self.client().cmd("EXISTS").arg(&key[..])));
        let pairs = keys.into_iter().zip(batch.run().await.into_results());
        pairs.filter(|(_, exists)| !matches!(exists, Ok(Value::Int(1)))).map(|it| it.0).collect()
    }

    /// Returns `true` if the source no longer has the value that was exported.
    pub(super) async fn has_changed(&self, key: &[u8], export: &export::Export) -> Result<bool> {
        match export::digest(self.client(), key, self.side.element_ttls, export.cutoff_ms).await {
            Ok(digest) => Ok(digest != Some(export.digest)),
            Err(error) => Err(read_error(&error)),
        }
    }

    async fn read_part(&self, part: &[(Key, u64)]) -> Result<Vec<SourceKey>, TransferError> {
        let room = Room::new(part.len() == 1);
        let mut keys = Vec::with_capacity(part.len());
        if let [(name, size @ HUGE_BYTES_MIN..)] = part
            && self.side.can_dump
            && export::is_plain(self.client(), name).await
        {
            keys.extend(
                Some(self.export(name, *size, &room).await?).filter(|it| it.loss.is_none()),
            );
        }
        if keys.is_empty() {
            let others = self.dump(part, &room, &mut keys).await?;
            let exports = others.into_iter().map(|(name, size)| self.export(name, *size, &room));
            keys.extend(try_join_all(exports).await?);
        }
        if self.side.has_flags {
            self.read_flags(&mut keys).await?;
        }
        let is_series = |key: &&mut SourceKey| match &key.state {
            State::Present(dump) => dump.type_name == tsubame_timeseries::TYPE.name,
            _ => false,
        };
        try_join_all(keys.iter_mut().filter(is_series).map(|key| self.read_rules(key))).await?;
        for key in &mut keys {
            if let State::Present(dump) = &key.state
                && dump.longest_string() > self.side.string_bytes_max
            {
                let limits = "proto-max-bulk-len or client-query-buffer-limit";
                key.loss = Some(format!("its {} bytes exceed {limits}", dump.longest_string()));
                key.state = State::Unreadable;
            }
        }
        Ok(keys)
    }

    /// Adds the keys for which `DUMP` works to `keys`, and returns the others.
    async fn dump<'p>(
        &self,
        part: &'p [(Key, u64)],
        room: &Room,
        keys: &mut Vec<SourceKey>,
    ) -> Result<Vec<&'p (Key, u64)>, TransferError> {
        if !self.side.can_dump {
            return Ok(part.iter().collect());
        }
        let names: Vec<&Key> = part.iter().map(|(name, _)| name).collect();
        let dumps =
            self.connections.payloads.dump(&names, self.side.expiry_command(), room).await?;
        let mut others = Vec::new();
        for (key @ (name, size), dumped) in part.iter().zip(dumps) {
            let state = match dumped {
                Dumped::Absent => Some(State::Absent),
                Dumped::Refused => None,
                Dumped::Value(mut payload, expiry) => {
                    payload.normalize_module_version()?;
                    Dump::decode(name, payload, *size).map(|dump| self.with_expiry(dump, expiry))
                }
            };
            match state {
                Some(state) => keys.push(SourceKey::new(name, state, None)),
                None => others.push(key),
            }
        }
        Ok(others)
    }

    async fn export(&self, name: &Key, size: u64, room: &Room) -> Result<SourceKey, TransferError> {
        let read = async {
            let client = self.client();
            let export = export::export(client, name, self.side.element_ttls, room).await?;
            // This comes last, because the key may have expired during the export.
            let expiry = client.cmd(self.side.expiry_command()).arg(&name[..]).as_::<i64>().await?;
            Ok(export.map(|export| (export, expiry)))
        };
        Ok(match read.await {
            Ok(None) => SourceKey::new(name, State::Absent, None),
            Ok(Some((export, expiry))) => {
                let loss = export.loss.map(str::to_owned);
                let dump = Dump {
                    type_name: export.type_name,
                    expires_at_ms: None,
                    is_blessed: false,
                    memory_bytes: if size > 0 { size } else { export.data_bytes },
                    bytes_min: export.data_bytes.min(size),
                    form: Form::Commands(Box::new(export)),
                };
                SourceKey::new(name, self.with_expiry(dump, expiry), loss)
            }
            Err(ExportError::Refused(cause)) => {
                SourceKey::new(name, State::Unreadable, Some(cause))
            }
            Err(ExportError::Replaced) => SourceKey::new(name, State::Replaced, None),
            Err(ExportError::Transfer(error)) => return Err(error),
        })
    }

    /// `reply` is that of the expiry command: -2 if the key is gone, and -1 if it has no TTL.
    fn with_expiry(&self, dump: Dump, reply: i64) -> State {
        let start_ms = if self.side.has_expiry_times { 0 } else { unix_ms() };
        let expires_at_ms = u64::try_from(reply).ok().map(|ms| start_ms + ms);
        if reply == -2 { State::Absent } else { State::Present(Dump { expires_at_ms, ..dump }) }
    }

    async fn read_flags(&self, keys: &mut [SourceKey]) -> Result<(), TransferError> {
        let (mut batch, mut dumps) = (self.client().batch(), Vec::new());
        for SourceKey { name, state, .. } in keys {
            if let State::Present(dump) = state {
                _ = batch.push(self.client().cmd("BLESS GET").arg(&name[..]));
                dumps.push(dump);
            }
        }
        for (dump, reply) in dumps.into_iter().zip(batch.run().await.into_results()) {
            if !reply.as_ref().is_err_and(is_missing) {
                dump.is_blessed = matches!(reply?, Value::Array(flags) if !flags.is_empty());
            }
        }
        Ok(())
    }

    async fn read_rules(&self, key: &mut SourceKey) -> Result<(), TransferError> {
        let Some(links) = rules::read_links(self.client(), &key.name).await? else {
            key.loss = Some("TS.INFO is denied, so its compaction rules may be lost".to_owned());
            return Ok(());
        };
        let is_exported = matches!(key.state, State::Present(Dump { form: Form::Commands(_), .. }));
        let crosses_slots = links.iter().any(|other| Slot::of(other) != Slot::of(&key.name));
        if self.side.is_target_sharded && crosses_slots {
            key.loss = Some("a compaction rule between two slots has no effect".to_owned());
        } else if !links.is_empty() && (is_exported || !self.side.is_tsubame) {
            // The `DUMP` of Redis Stack omits rules, and no command shows their open buckets.
            key.loss = Some("its compaction rules must be created again".to_owned());
        }
        key.links = links;
        Ok(())
    }
}

impl SourceKey {
    pub(super) fn new(name: &Key, state: State, loss: Option<String>) -> Self {
        Self { name: name.clone(), state, loss, links: BTreeSet::new() }
    }
}

/// Calls `process` with all keys of a database, a batch at a time.
pub(super) async fn scan(
    client: &Client,
    type_name: Option<&str>,
    mut process: impl AsyncFnMut(Vec<Key>) -> Result<()>,
) -> Result<()> {
    let options = ScanOptions::new().count(BATCH_KEYS as u64);
    let mut scan = client.scan_with(type_name.into_iter().fold(options, ScanOptions::of_type));
    let mut batch = Vec::new();
    while let Some(key) = scan.next().await {
        batch.push(key.map_err(|error| Error::Other(format!("SCAN failed: {error}")))?);
        if batch.len() == BATCH_KEYS {
            process(std::mem::take(&mut batch)).await?;
        }
    }
    process(batch).await
}

/// Returns the memory of each key in bytes, or 0 if it is missing or the command fails.
pub(super) async fn memory_usage(client: &Client, keys: impl Iterator<Item = &Key>) -> Vec<u64> {
    let mut batch = client.batch();
    keys.for_each(|key| _ = batch.push(client.cmd("MEMORY USAGE").arg(&key[..])));
    let sizes = batch.run().await.into_results().into_iter();
    sizes.map(|size| size.ok().and_then(|it| it.as_int()?.try_into().ok()).unwrap_or(0)).collect()
}

fn read_error(error: &dyn std::error::Error) -> Error {
    Error::Other(format!("cannot read the source: {error}"))
}

/// Returns `true` for the reply of `BLESS` for a key that does not exist.
pub(super) fn is_missing(error: &tsubame_client::Error) -> bool {
    matches!(error, tsubame_client::Error::Server(reply) if reply.text().ends_with("no such key"))
}
