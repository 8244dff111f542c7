//! Writes keys to the target, and verifies them.

use std::cell::RefCell;
use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use tsubame_base::CompactSort;
use tsubame_base::sys::unix_ms;
use tsubame_client::{Client, Value};
use tsubame_storage::aof::commands::{RecordWriter, References};
use tsubame_storage::keyspace::value::Digest;
use tsubame_storage::oplog::write_command;
use tsubame_storage::rdb::{self, Item};

use super::dump::{Dump, Form, LIMITS, is_same_value};
use super::export::{self, EXPIRY_MARGIN_MS, ElementTtls, ExportError};
use super::payloads::{Payload, PayloadClient};
use super::source::{Source, SourceKey, State, is_missing, memory_usage};
use super::{Key, feed_streams};
use crate::common::commands::run_commands;
use crate::common::{Deployment, Error, Node, Report, Result};

/// Two expiry times count as equal within this difference if one comes from `PTTL`.
const TTL_TOLERANCE_MS: u64 = 2000;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// A key that exists on the source.
type Present<'a> = (&'a Key, &'a Dump);

/// One database of the target.
pub(super) struct Target {
    pub(super) client: Client,
    payloads: PayloadClient,
    number: u32,
    /// The primaries if this database is a cache on all of them, and its evictions at the start.
    cache_nodes: Vec<Node>,
    evicted_keys: u64,
    ttl_tolerance_ms: u64,
    existing_keys: ExistingKeys,
    /// Valkey lacks `DUMP-DIGEST`.
    has_digests: bool,
    had_blessed_keys: bool,
    /// A key that has expired is not created, but the change feeds of the target report it.
    pub(super) reports_expiries: bool,
    /// The most times that the target can have run each write command, by its lowercase name.
    sent: RefCell<BTreeMap<String, u64>>,
}

/// What a write does if the target already has its key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ExistingKeys {
    Replace,
    Refuse,
}

/// The purpose of a comparison, which decides the doubtful cases.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// A difference causes a write, so anything that may differ counts as different.
    BeforeWrite,
    /// A difference fails the import, so anything that may have expired is ignored.
    AfterWrite,
}

impl Target {
    pub(super) async fn connect(
        side: &Deployment,
        number: u32,
        is_exact: bool,
        existing_keys: ExistingKeys,
    ) -> Result<Self> {
        let stats = try_join_all(side.primaries.iter().map(|it| it.database_stats(number))).await?;
        let is_cache = stats.iter().all(|it| it.is_cache);
        Ok(Self {
            number,
            cache_nodes: if is_cache { side.primaries.clone() } else { Vec::new() },
            evicted_keys: stats.iter().map(|it| it.evicted_keys).sum(),
            client: side.connector.connect_to_keys(&side.address, number).await?,
            payloads: PayloadClient::new(side, number),
            ttl_tolerance_ms: if is_exact { 0 } else { TTL_TOLERANCE_MS },
            existing_keys,
            has_digests: !side.primaries[0]
                .info("server")
                .await?
                .text("tsubame_version")
                .is_empty(),
            had_blessed_keys: side.sum("stats", |it| it.number("blessed_keys")).await? > 0,
            reports_expiries: false,
            sent: RefCell::default(),
        })
    }

    pub(super) fn is_cache(&self) -> bool {
        !self.cache_nodes.is_empty()
    }

    /// Tells the operator if this is a cache that may lack some keys.
    pub(super) async fn report_evictions(&self, report: &Report) -> Result<()> {
        if self.is_overflowing_cache().await? {
            let number = self.number;
            report
                .warn(format!("database {number} has evicted keys, which its 'evict all' allows"));
        }
        Ok(())
    }

    async fn is_overflowing_cache(&self) -> Result<bool> {
        let stats = self.cache_nodes.iter().map(|node| node.database_stats(self.number));
        Ok(try_join_all(stats).await?.iter().map(|it| it.evicted_keys).sum::<u64>()
            > self.evicted_keys)
    }

    /// Deletes the failed `keys` that a cache may have evicted, and removes them from the list. An
    /// eviction between the pieces of a value leaves only the later pieces.
    async fn drop_evicted(&self, keys: &mut Vec<Present<'_>>) -> Result<()> {
        if !keys.is_empty() && self.is_overflowing_cache().await? {
            self.write_batch(&Vec::from_iter(keys.iter().map(|(name, _)| *name)), &[]).await?;
            keys.retain(|(_, dump)| dump.is_blessed);
        }
        Ok(())
    }

    /// Fails if the target would refuse a payload, or the commands that read it back.
    pub(super) async fn probe(&self, name: &[u8], payload: &[u8]) -> Result<(), Cause> {
        let request = |command| self.client.cmd(command).arg(name);
        // A key that has already expired is not created.
        request("RESTORE").arg(1).arg(payload).arg("ABSTTL").await?;
        let reads = ["EXISTS", "TYPE", "DUMP", "PEXPIRETIME"].map(request).into_iter();
        for read in reads.chain(self.has_digests.then(|| request("DUMP-DIGEST").arg(0))) {
            read.await?;
        }
        Ok(())
    }

    /// Returns the most times that the target can have run a write command for this tool.
    pub(super) fn sent_count(&self, name: &str) -> u64 {
        self.sent.borrow().get(name).copied().unwrap_or(0)
    }

    fn record(&self, name: &str, count: u64) {
        *self.sent.borrow_mut().entry(name.to_ascii_lowercase()).or_default() += count;
    }

    /// Runs `send`, which reports its write commands before it sends them. After a retry of the
    /// client, any of them may have run once more.
    async fn counted<T>(&self, send: impl AsyncFnOnce(&dyn Fn(&str, usize)) -> T) -> T {
        let (retries, commands) = (self.client.stats().retries, RefCell::new(BTreeMap::new()));
        let result = send(&|name, count| {
            self.record(name, count as u64);
            *commands.borrow_mut().entry(name.to_owned()).or_insert(0) += count as u64;
        })
        .await;
        let retries = self.client.stats().retries - retries;
        commands.take().iter().for_each(|(name, count)| self.record(name, count * retries));
        result
    }

    /// Runs one write command.
    pub(super) async fn call(&self, args: &[&[u8]]) -> Result<(), tsubame_client::Error> {
        let mut command = Vec::new();
        write_command(&mut command, args.iter().copied());
        self.run(&mut command).await
    }

    /// Runs write commands that are encoded in RESP.
    pub(super) async fn run(&self, commands: &mut [u8]) -> Result<(), tsubame_client::Error> {
        let client = &self.client;
        self.counted(async |report| run_commands(client, commands, |it| report(it, 1)).await).await
    }

    /// Gives the keys their state on the source, which may be absence, and reads them back. With
    /// `compares_first`, a key that already has its state is not written. `source` is `None` if the
    /// keys cannot change there. Returns a problem for each key that then differs.
    pub(super) async fn update(
        &self,
        source: Option<&Source<'_>>,
        keys: &[SourceKey],
        compares_first: bool,
    ) -> Result<Vec<String>> {
        let (mut present, mut absent) = (Vec::new(), Vec::new());
        for key in keys {
            match &key.state {
                State::Present(dump) => present.push((&key.name, dump)),
                State::Absent => absent.push(&key.name),
                State::Unreadable | State::Replaced => {}
            }
        }
        // SCAN can return a key twice, and two series of commands for it must not interleave.
        if present.iter().any(|(_, dump)| !matches!(dump.form, Form::Small(_))) {
            present.compact_sort_by_key(|(name, _)| *name);
            present.dedup_by_key(|(name, _)| *name);
        }
        if compares_first {
            // The payload of a much larger value may not fit in memory.
            let sizes = memory_usage(&self.client, present.iter().map(|(name, _)| *name)).await;
            let may_be_equal = |((_, dump), size): &(Present<'_>, u64)| match dump.form {
                Form::Small(_) => (1..=4 * dump.memory_bytes + 4096).contains(size),
                _ => *size > 0,
            };
            let pairs = present.into_iter().zip(sizes);
            let (similar, others): (Vec<_>, Vec<_>) = pairs.partition(may_be_equal);
            let similar: Vec<_> = similar.into_iter().map(|(key, _)| key).collect();
            present = self.find_different(&similar, Purpose::BeforeWrite).await?;
            present.extend(others.into_iter().map(|(key, _)| key));
        }
        self.write(source, &absent, &present).await?;
        self.bless(source, keys).await?;
        let mut different = match self.find_different(&present, Purpose::AfterWrite).await {
            // The digest of a huge value can time out, which must not keep other keys in a backup.
            Err(error) if source.is_none() => {
                let names = present.iter().map(|(name, _)| name.escape_ascii());
                return Ok(names
                    .map(|it| format!("the key \"{it}\" is unverified: {error}"))
                    .collect());
            }
            result => result?,
        };
        self.drop_evicted(&mut different).await?;
        let mut problems = Vec::new();
        for (name, dump) in different {
            // A collection that changes during its export can return an element twice.
            if let Form::Commands(export) = &dump.form
                && let Some(source) = source
                && source.has_changed(name, export).await?
            {
                continue;
            }
            let name = name.escape_ascii();
            problems.push(format!("the key \"{name}\" differs after it was copied"));
        }
        Ok(problems)
    }

    async fn find_different<'a>(
        &self,
        keys: &[Present<'a>],
        purpose: Purpose,
    ) -> Result<Vec<Present<'a>>> {
        let fail = |error: &dyn std::error::Error| {
            Error::Other(format!("cannot read the target: {error}"))
        };
        let margin_ms = if purpose == Purpose::AfterWrite { EXPIRY_MARGIN_MS } else { 0 };
        let (client, mut batch) = (&self.client, self.client.batch());
        let cutoff_ms = unix_ms() + margin_ms;
        let exported = keys.iter().filter_map(|(name, dump)| match &dump.form {
            Form::Commands(export) => {
                Some(export::digest(client, name, ElementTtls::READABLE, export.cutoff_ms))
            }
            _ => None,
        });
        let digests = try_join_all(exported).await.map_err(|error: ExportError| fail(&error))?;
        let mut digests = digests.into_iter();
        for (name, dump) in keys {
            _ = batch.push(match dump.form {
                Form::Small(_) => client.cmd("DUMP").arg(&name[..]),
                // A payload would need as much memory on the target again.
                _ if self.compares_digest(dump) => {
                    client.cmd("DUMP-DIGEST").arg(&name[..]).arg(cutoff_ms)
                }
                _ => client.cmd("TYPE").arg(&name[..]),
            });
            _ = batch.push(client.cmd("PEXPIRETIME").arg(&name[..]));
        }
        let replies = batch.run().await.all::<Value>().map_err(|error| fail(&error))?;
        let (mut different, soon_ms) = (Vec::new(), unix_ms() + margin_ms);
        for (&(name, dump), replies) in keys.iter().zip(replies.chunks_exact(2)) {
            let digest = matches!(dump.form, Form::Commands(_)).then(|| digests.next()).flatten();
            let stored = replies[0].as_bytes().zip(replies[1].as_int().filter(|it| *it != -2));
            let is_equal = match stored {
                None => purpose == Purpose::AfterWrite && expires_by(dump, soon_ms),
                Some((reply, expiry)) => {
                    self.is_same_expiry(dump.expires_at_ms, expiry.try_into().ok())
                        && match &dump.form {
                            Form::Small(payload) => is_same_value(&payload.bytes, reply, soon_ms),
                            _ if self.compares_digest(dump) => {
                                dump.digest(cutoff_ms).is_some_and(|it| {
                                    it.0 == reply[..] || margin_ms > 0 && it == Digest::default()
                                })
                            }
                            Form::Large(_) | Form::Opaque(_) | Form::Stored(_) => {
                                purpose == Purpose::AfterWrite && reply == dump.type_name
                            }
                            Form::Commands(export) => {
                                reply == dump.type_name
                                    && digest.flatten().is_some_and(|it| match purpose {
                                        Purpose::BeforeWrite => {
                                            export.loss.is_none() && it == export.digest
                                        }
                                        Purpose::AfterWrite => it.lasting == export.digest.lasting,
                                    })
                            }
                        }
                }
            };
            different.extend((!is_equal).then_some((name, dump)));
        }
        Ok(different)
    }

    /// Gives the keys the flag of `BLESS` that they have on the source. RESTORE keeps an old flag.
    async fn bless(&self, source: Option<&Source<'_>>, keys: &[SourceKey]) -> Result<()> {
        let may_be_stale = source.is_some_and(|it| it.side.has_flags)
            && (self.had_blessed_keys || self.sent_count("bless") > 0);
        let changes = keys.iter().filter_map(|key| match &key.state {
            State::Present(dump) if dump.is_blessed => Some(("BLESS SET", &key.name)),
            State::Present(_) if may_be_stale => Some(("BLESS CLEAR", &key.name)),
            _ => None,
        });
        let bless = async |(command, name): (&'static str, &Key)| {
            let result = self.counted(async |report| {
                report("bless", 1);
                self.client.cmd(command).arg(&name[..]).arg("NO-EVICT").idempotent().await
            });
            // A key that has expired is not created.
            result
                .await
                .err()
                .filter(|error| !is_missing(error))
                .map_or(Ok(()), |error| Err(write_error(name, &error)))
        };
        try_join_all(changes.map(&bless)).await.map(drop)
    }

    fn compares_digest(&self, dump: &Dump) -> bool {
        match &dump.form {
            Form::Stored(value) => self.has_digests && !value.is_module,
            form => matches!(form, Form::Large(_)),
        }
    }

    fn is_same_expiry(&self, a: Option<u64>, b: Option<u64>) -> bool {
        a.zip(b).map_or(a == b, |(a, b)| a.abs_diff(b) <= self.ttl_tolerance_ms)
    }

    /// Restores the small values of `present`, and deletes all other keys of both lists. With
    /// [`ExistingKeys::Refuse`], a key of `present` that exists is an error instead.
    pub(super) async fn write_batch(&self, absent: &[&Key], present: &[Present<'_>]) -> Result<()> {
        let (client, mut batch) = (&self.client, self.client.batch());
        let unlink = |name: &Key| client.cmd("UNLINK").arg(&name[..]).idempotent();
        let replaces = self.existing_keys == ExistingKeys::Replace;
        absent.iter().for_each(|name| _ = batch.push(unlink(name)));
        for (name, dump) in present {
            _ = batch.push(match &dump.form {
                // For RESTORE, an expiry time of 0 means none.
                Form::Small(payload) => {
                    let request = client.cmd("RESTORE").arg(&name[..]);
                    let request = request.arg(dump.expires_at_ms.unwrap_or(0));
                    let mut request = request.arg(&payload.bytes[..]).arg("ABSTTL");
                    if dump.is_blessed && self.is_cache() {
                        // A later BLESS could come too late.
                        request = request.arg("NO-EVICT");
                    }
                    if self.reports_expiries && dump.expires_at_ms.is_some() {
                        request = request.arg("REPORT-EXPIRY");
                    }
                    if replaces { request.arg("REPLACE").idempotent() } else { request }
                }
                _ if replaces => unlink(name),
                _ => client.cmd("EXISTS").arg(&name[..]),
            });
        }
        let names = absent.iter().copied().chain(present.iter().map(|(name, _)| *name));
        let small = present.iter().filter(|(_, dump)| matches!(dump.form, Form::Small(_))).count();
        let replies = self.counted(async |report| {
            report("unlink", absent.len() + present.len() - small);
            report("restore", small);
            batch.run().await
        });
        for (at, (name, result)) in names.zip(replies.await.into_results()).enumerate() {
            let reply = result.map_err(|error| write_error(name, &error))?;
            if !replaces && at >= absent.len() && matches!(reply, Value::Int(1)) {
                return Err(write_error(name, &"a client has created it"));
            }
        }
        Ok(())
    }

    async fn write(
        &self,
        source: Option<&Source<'_>>,
        absent: &[&Key],
        present: &[Present<'_>],
    ) -> Result<()> {
        self.write_batch(absent, present).await?;
        let others = present.iter().filter(|(_, dump)| !matches!(dump.form, Form::Small(_)));
        let write = async |(name, dump): &Present<'_>| {
            let Err(error) = self.create(name, dump).await else { return Ok(()) };
            let code = error.downcast_ref().and_then(tsubame_client::Error::code);
            // The pages of a value that was changing may not fit together. It is copied again.
            if let Form::Commands(export) = &dump.form
                && code == Some("ERR")
                && let Some(source) = source
                && source.has_changed(name, export).await?
            {
                return Ok(());
            }
            let mut failed = vec![(*name, *dump)];
            // These errors include those for a missing key.
            if matches!(code, Some("ERR" | "NOGROUP")) {
                self.drop_evicted(&mut failed).await?;
            }
            if failed.is_empty() { Ok(()) } else { Err(write_error(name, &error)) }
        };
        // Exported values are many and small. Each of the others takes several buffers.
        let (exported, large): (Vec<_>, Vec<_>) =
            others.partition(|(_, dump)| matches!(dump.form, Form::Commands(_)));
        try_join_all(exported.into_iter().map(&write)).await?;
        for key in large {
            write(key).await?;
        }
        Ok(())
    }

    /// Creates a key that one batched `RESTORE` cannot create.
    async fn create(&self, name: &[u8], dump: &Dump) -> Result<(), Cause> {
        match &dump.form {
            Form::Opaque(payload) if payload.is_string() => {
                self.record("restore", 1);
                let replaces = self.existing_keys == ExistingKeys::Replace;
                self.payloads.restore(name, payload, replaces).await?;
            }
            Form::Small(payload) | Form::Large(payload) | Form::Opaque(payload) => {
                self.write_pieces(name, payload).await?;
            }
            Form::Stored(value) => {
                for commands in value.commands()? {
                    self.run(&mut feed_streams::redirect(commands?, name)).await?;
                }
                return Ok(());
            }
            Form::Commands(export) => {
                for commands in export.commands.chunks()? {
                    self.run(&mut feed_streams::redirect(commands?, name)).await?;
                }
            }
        }
        if let Some(at_ms) = dump.expires_at_ms {
            self.counted(async |report| {
                report("pexpireat", 1);
                self.client.cmd("PEXPIREAT").arg(name).arg(at_ms).as_::<()>().await
            })
            .await?;
        }
        Ok(())
    }

    /// Creates a key with commands of bounded size.
    async fn write_pieces(&self, name: &[u8], payload: &Payload) -> Result<(), Cause> {
        let open = |references| -> Result<_, Cause> {
            let mut parser = rdb::parse_payload(payload.open())?;
            let Item::Key(record) = parser.next()? else { return Err("Bad data format".into()) };
            let writer = RecordWriter::new(&mut parser, &record, name, references)?;
            Ok((parser, writer, record.type_name()))
        };
        let (mut parser, mut writer, type_name) = open(References::default())?;
        if type_name == "stream" {
            while !writer.is_done() {
                writer.next(&mut parser, &LIMITS, 0)?;
            }
            (parser, writer, _) = open(writer.take_references())?;
        }
        while !writer.is_done() {
            self.run(&mut writer.next(&mut parser, &LIMITS, 0)?).await?;
        }
        Ok(())
    }
}

/// Counts the evictions outside caches.
pub(super) async fn count_evictions(target: &Deployment) -> Result<u64> {
    let mut count = 0;
    for node in &target.primaries {
        let databases = node.info("databases").await?.database_stats();
        count += match databases.is_empty() {
            true => node.info("stats").await?.number("evicted_keys"),
            false => databases.values().filter(|it| !it.is_cache).map(|it| it.evicted_keys).sum(),
        };
    }
    Ok(count)
}

/// Fails if the target may have lost keys since it had this number of `evictions`.
pub(super) async fn check_no_loss(target: &Deployment, evictions: u64) -> Result<()> {
    target.check_unchanged().await?;
    if count_evictions(target).await? != evictions {
        return Err(Error::Other(
            "the target has evicted keys; raise its maxmemory or database-limits".to_owned(),
        ));
    }
    Ok(())
}

/// Returns `true` if the key or its last field expires by `time_ms`.
fn expires_by(dump: &Dump, time_ms: u64) -> bool {
    dump.expires_at_ms.is_some_and(|at_ms| at_ms <= time_ms)
        || match &dump.form {
            Form::Commands(export) => export.digest.lasting == 0,
            _ => dump.digest(time_ms) == Some(Digest::default()),
        }
}

pub(super) fn write_error(name: &[u8], error: &dyn std::fmt::Display) -> Error {
    let hint = match error.to_string() {
        text if text.contains("'maxmemory' of database") => " Raise the target's database-limits",
        text if text.contains("OOM") => " Raise the target's maxmemory",
        _ => "",
    };
    Error::Other(format!("cannot write the key \"{}\": {error}{hint}", name.escape_ascii()))
}
