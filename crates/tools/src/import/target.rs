//! Writes keys to the target, and verifies them.

use std::cell::RefCell;
use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use tsubame_base::CompactSort;
use tsubame_base::sys::unix_ms;
use tsubame_client::{Client, Value};
use tsubame_storage::aof::commands::{RecordWriter, References};
use tsubame_storage::keyspace::value::Digest;
use tsubame_storage::rdb::{self, Item};

use super::Key;
use super::dump::{Dump, Form, LIMITS, is_same_value, large_digest, small_digest};
use super::export::{self, EXPIRY_MARGIN_MS, ExportError, FieldTtls};
use super::payloads::{Payload, PayloadClient};
use super::source::{Source, SourceKey, State, memory_usage};
use crate::common::commands::run_observed_commands;
use crate::common::{Deployment, Error, Result};

/// Two expiry times count as equal within this difference if one comes from `PTTL`.
const TTL_TOLERANCE_MS: u64 = 2000;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// A key that exists on the source.
type Present<'a> = (&'a Key, &'a Dump);

/// One database of the target.
pub(super) struct Target {
    pub(super) client: Client,
    payloads: PayloadClient,
    ttl_tolerance_ms: u64,
    /// The most times that the target can have run each write command, by its lowercase name.
    sent: RefCell<BTreeMap<String, u64>>,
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
    pub(super) async fn connect(side: &Deployment, number: u32, is_exact: bool) -> Result<Self> {
        Ok(Self {
            client: side.connector.connect_to_keys(&side.address, number).await?,
            payloads: PayloadClient::new(side, number),
            ttl_tolerance_ms: if is_exact { 0 } else { TTL_TOLERANCE_MS },
            sent: RefCell::default(),
        })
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

    async fn run(&self, commands: &mut [u8]) -> Result<(), tsubame_client::Error> {
        let client = &self.client;
        self.counted(async |report| {
            run_observed_commands(client, commands, |it| report(it, 1)).await
        })
        .await
    }

    /// Gives the keys their state on the source, which may be absence, and reads them back. With
    /// `compares_first`, a key that already has its state is not written.
    pub(super) async fn update(
        &self,
        source: &Source<'_>,
        keys: &[SourceKey],
        compares_first: bool,
    ) -> Result<()> {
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
        for (name, dump) in self.find_different(&present, Purpose::AfterWrite).await? {
            // A collection that changes during its export can return an element twice.
            if let Form::Commands(export) = &dump.form
                && source.has_changed(name, export).await?
            {
                continue;
            }
            let name = name.escape_ascii();
            return Err(Error::Other(format!("the key \"{name}\" differs after it was copied")));
        }
        Ok(())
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
                Some(export::digest(client, name, FieldTtls::Readable, export.cutoff_ms))
            }
            _ => None,
        });
        let digests = try_join_all(exported).await.map_err(|error: ExportError| fail(&error))?;
        let mut digests = digests.into_iter();
        for (name, dump) in keys {
            _ = batch.push(match dump.form {
                Form::Small(_) => client.cmd("DUMP").arg(&name[..]),
                // A payload would need as much memory on the target again.
                Form::Large(_) => client.cmd("DUMP-DIGEST").arg(&name[..]).arg(cutoff_ms),
                Form::Opaque(_) | Form::Commands(_) => client.cmd("TYPE").arg(&name[..]),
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
                            Form::Large(payload) => {
                                large_digest(payload, cutoff_ms).is_some_and(|it| {
                                    it.0 == reply[..] || margin_ms > 0 && it == Digest::default()
                                })
                            }
                            Form::Opaque(_) => {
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

    fn is_same_expiry(&self, a: Option<u64>, b: Option<u64>) -> bool {
        a.zip(b).map_or(a == b, |(a, b)| a.abs_diff(b) <= self.ttl_tolerance_ms)
    }

    /// Restores the small values of `present`, and deletes all other keys of both lists.
    pub(super) async fn write_batch(&self, absent: &[&Key], present: &[Present<'_>]) -> Result<()> {
        let (client, mut batch) = (&self.client, self.client.batch());
        let unlink = |name: &Key| client.cmd("UNLINK").arg(&name[..]).idempotent();
        absent.iter().for_each(|name| _ = batch.push(unlink(name)));
        for (name, dump) in present {
            _ = batch.push(match &dump.form {
                // For RESTORE, an expiry time of 0 means none.
                Form::Small(payload) => (client.cmd("RESTORE").arg(&name[..]))
                    .arg(dump.expires_at_ms.unwrap_or(0))
                    .arg(&payload.bytes[..])
                    .arg("REPLACE")
                    .arg("ABSTTL")
                    .idempotent(),
                _ => unlink(name),
            });
        }
        let names = absent.iter().copied().chain(present.iter().map(|(name, _)| *name));
        let small = present.iter().filter(|(_, dump)| matches!(dump.form, Form::Small(_))).count();
        let replies = self.counted(async |report| {
            report("unlink", absent.len() + present.len() - small);
            report("restore", small);
            batch.run().await
        });
        for (name, result) in names.zip(replies.await.into_results()) {
            result.map_err(|error| write_error(name, &error))?;
        }
        Ok(())
    }

    async fn write(
        &self,
        source: &Source<'_>,
        absent: &[&Key],
        present: &[Present<'_>],
    ) -> Result<()> {
        self.write_batch(absent, present).await?;
        let others = present.iter().filter(|(_, dump)| !matches!(dump.form, Form::Small(_)));
        let write = async |(name, dump): &Present<'_>| {
            let Err(error) = self.create(name, dump).await else { return Ok(()) };
            // The pages of a value that was changing may not fit together. It is copied again.
            if let Form::Commands(export) = &dump.form
                && error.downcast_ref().and_then(tsubame_client::Error::code) == Some("ERR")
                && source.has_changed(name, export).await?
            {
                return Ok(());
            }
            Err(write_error(name, &*error))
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
                self.payloads.restore(name, payload).await?;
            }
            Form::Small(payload) | Form::Large(payload) | Form::Opaque(payload) => {
                self.write_pieces(name, payload).await?;
            }
            Form::Commands(export) => {
                for commands in export.commands.chunks()? {
                    self.run(&mut commands?).await?;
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

/// Returns `true` if the key or its last field expires by `time_ms`.
fn expires_by(dump: &Dump, time_ms: u64) -> bool {
    dump.expires_at_ms.is_some_and(|at_ms| at_ms <= time_ms)
        || match &dump.form {
            Form::Small(it) => small_digest(&it.bytes, time_ms) == Some(Digest::default()),
            Form::Large(payload) => large_digest(payload, time_ms) == Some(Digest::default()),
            Form::Opaque(_) => false,
            Form::Commands(export) => export.digest.lasting == 0,
        }
}

fn write_error(name: &[u8], error: &dyn std::error::Error) -> Error {
    let hint = if error.to_string().contains("OOM") { " Raise the target's maxmemory" } else { "" };
    Error::Other(format!("cannot write the key \"{}\": {error}{hint}", name.escape_ascii()))
}
