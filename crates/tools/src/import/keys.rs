//! Copies and compares batches of keys with `DUMP` and `RESTORE`. A large collection is written
//! with ordinary commands instead.

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tsubame_base::sys::unix_ms;
use tsubame_client::{Client, Value};
use tsubame_config::Config;
use tsubame_storage::aof::commands::{RecordWriter, References};
use tsubame_storage::keyspace::value::Digest;
use tsubame_storage::keyspace::{FromConfig, KeyRef};
use tsubame_storage::rdb::{self, Decoded, Item};
use tsubame_types::Limits;

use super::payloads::{Payload, PayloadClient, TransferError};
use crate::common::commands::run_commands;
use crate::common::{Deployment, Error, Result};

/// The number of keys in a batch.
pub(super) const BATCH_KEYS: usize = 256;
/// The values that are read together have about this size, unless a single one is larger. Such a
/// collection is written in pieces.
const BATCH_BYTES: usize = 4 << 20;
/// Two TTLs count as equal within this difference, because they are read at different times.
const TTL_TOLERANCE: Duration = Duration::from_secs(2);

/// The digest of a large value omits the fields that may expire before the target has computed it.
const DIGEST_MARGIN_MS: u64 = 60_000;

/// A read of the source is tried this often, because its connection may have been closed.
const ATTEMPTS_MAX: usize = 3;

const BAD_FORMAT: &str = "Bad data format";

static LIMITS: LazyLock<Limits> = LazyLock::new(|| Limits::from_config(&Config::default()));

pub(super) type Key = Bytes;

/// The parts of a batch that have not been read.
type Parts<'a> = VecDeque<&'a [Key]>;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// The state of a key that exists.
struct Dump {
    payload: Payload,
    /// If set, `payload` is only the digest of the parts that have not expired by this time.
    digest_cutoff_ms: Option<u64>,
    expires_at: Option<Instant>,
    /// The value is never decoded as a whole. Unless it is a string, it is written in pieces.
    is_large: bool,
}

impl Dump {
    /// `ttl_ms` is the reply to `PTTL`, which is -2 if the key is gone, and -1 if it has no TTL.
    fn new(payload: Payload, ttl_ms: i64, digest_cutoff_ms: Option<u64>) -> Option<Self> {
        let is_large = digest_cutoff_ms.is_none()
            && (payload.is_in_file() || rdb::uncompressed_len(&payload.bytes) > BATCH_BYTES);
        let expires_at =
            u64::try_from(ttl_ms).ok().map(|it| Instant::now() + Duration::from_millis(it));
        (ttl_ms != -2).then_some(Self { payload, digest_cutoff_ms, expires_at, is_large })
    }

    fn is_string(&self) -> bool {
        // The first byte of a payload is its type.
        self.payload.bytes.first() == Some(&0)
    }

    /// Returns `true` for a large value that has no elements to compare a few at a time. The target
    /// decodes the very bytes of the source, so such a value is copied again instead.
    fn is_opaque(&self) -> bool {
        self.is_large && (self.is_string() || rdb::module_type(&self.payload.bytes).is_some())
    }

    /// Returns the remaining time to live, which is at least 1 ms.
    fn ttl_ms(&self) -> Option<u64> {
        let ttl = self.expires_at?.saturating_duration_since(Instant::now());
        Some((ttl.as_millis() as u64).max(1))
    }
}

/// The clients for one database of both sides.
#[derive(Clone)]
pub(super) struct Database {
    pub(super) source: Client,
    pub(super) target: Client,
    pub(super) source_payloads: Rc<PayloadClient>,
    pub(super) target_payloads: Rc<PayloadClient>,
    pub(super) source_side: Arc<Deployment>,
}

impl Database {
    /// Gives the keys on the target their current state on the source, which may be absence.
    pub(super) async fn copy(&self, keys: &[Key]) -> Result<()> {
        self.copy_and_find_series(keys).await.map(drop)
    }

    /// Returns the keys that are time series.
    async fn copy_and_find_series(&self, keys: &[Key]) -> Result<Vec<Key>> {
        let (mut series, mut parts) = (Vec::new(), self.divide(keys).await);
        while let Some((keys, dumps)) = self.read_source(&mut parts).await? {
            self.write(keys, &dumps).await?;
            series.extend(time_series(keys, &dumps));
        }
        Ok(series)
    }

    /// Divides a batch into parts of at most [`BATCH_BYTES`], or a single key.
    async fn divide<'a>(&self, keys: &'a [Key]) -> Parts<'a> {
        let mut batch = self.source.batch();
        keys.iter().for_each(|key| _ = batch.push(self.source.cmd("MEMORY USAGE").arg(&key[..])));
        // The source may not allow the command.
        let sizes = batch.run().await.into_results().into_iter();
        let sizes = sizes.map(|size| size.ok().and_then(|it| it.as_int()).unwrap_or(0) as usize);
        let (mut parts, mut start, mut bytes) = (Vec::new(), 0, 0);
        for (index, size) in sizes.enumerate() {
            if index > start && bytes + size > BATCH_BYTES {
                parts.push(&keys[start..index]);
                (start, bytes) = (index, 0);
            }
            bytes += size;
        }
        parts.push(&keys[start..]);
        parts.into()
    }

    /// Removes the first part and reads it. A part that is larger than its estimate is divided.
    async fn read_source<'a>(
        &self,
        parts: &mut Parts<'a>,
    ) -> Result<Option<(&'a [Key], Vec<Option<Dump>>)>> {
        let fail = |error: &dyn std::error::Error| {
            Error::Other(format!("cannot read the source: {error}"))
        };
        let mut attempts = 0;
        while let Some(keys) = parts.pop_front() {
            attempts += 1;
            match self.source_payloads.dump(keys).await {
                Ok(dumps) => {
                    let dumps = dumps.into_iter().map(|it| {
                        it.and_then(|(payload, ttl_ms)| Dump::new(payload, ttl_ms, None))
                    });
                    return Ok(Some((keys, dumps.collect())));
                }
                Err(TransferError::TooLarge) => {
                    keys.chunks(1).rev().for_each(|key| parts.push_front(key))
                }
                Err(error) if attempts >= ATTEMPTS_MAX => return Err(fail(&error)),
                Err(_) => {
                    // The client waits for a source that is restarting or briefly unavailable.
                    let mut batch = self.source.batch();
                    keys.iter()
                        .for_each(|key| _ = batch.push(self.source.cmd("PTTL").arg(&key[..])));
                    batch.run().await.all::<i64>().map_err(|error| fail(&error))?;
                    parts.push_front(keys);
                }
            }
        }
        Ok(None)
    }

    /// Like [`Database::copy`], and also copies the other ends of compaction rules. A write to a
    /// time series can change them without a keyspace event.
    ///
    /// Returns both ends of those rules.
    pub(super) async fn copy_changed(&self, keys: &[Key]) -> Result<BTreeSet<Key>> {
        let linked = self.rule_ends(&self.copy_and_find_series(keys).await?).await?;
        let others: Vec<Key> = linked.iter().filter(|key| !keys.contains(key)).cloned().collect();
        for batch in others.chunks(BATCH_KEYS) {
            self.copy(batch).await?;
        }
        Ok(linked)
    }

    /// Deletes those of `keys` from the target that the source does not have.
    pub(super) async fn prune(&self, keys: &[Key]) -> Result<()> {
        let mut batch = self.source.batch();
        keys.iter().for_each(|key| _ = batch.push(self.source.cmd("EXISTS").arg(&key[..])));
        let exists = batch.run().await.all::<bool>();
        let exists = exists.map_err(|error| Error::Other(format!("EXISTS failed: {error}")))?;
        let missing = keys.iter().zip(exists).filter(|(_, exists)| !exists);
        self.copy(&missing.map(|(key, _)| key.clone()).collect::<Vec<_>>()).await
    }

    /// Compares the keys and copies those that differ, which is normal after a write to the source.
    /// Fails if the target then returns another value than the one that was written.
    ///
    /// Returns both ends of the compaction rules that the keys have on the source.
    pub(super) async fn verify(&self, keys: &[Key]) -> Result<BTreeSet<Key>> {
        let (mut series, mut parts) = (Vec::new(), self.divide(keys).await);
        while let Some((keys, dumps)) = self.read_source(&mut parts).await? {
            series.extend(time_series(keys, &dumps));
            let (opaque, others): (Vec<_>, Vec<_>) = (keys.iter().cloned().zip(dumps))
                .partition(|(_, dump)| dump.as_ref().is_some_and(Dump::is_opaque));
            let (keys, dumps): (Vec<_>, Vec<_>) = opaque.into_iter().unzip();
            self.write(&keys, &dumps).await?;
            let (keys, dumps): (Vec<_>, Vec<_>) = others.into_iter().unzip();
            self.compare(&keys, dumps).await?;
        }
        self.rule_ends(&series).await
    }

    /// Copies the keys whose state on the target differs from `source`, and checks the result.
    async fn compare(&self, keys: &[Key], source: Vec<Option<Dump>>) -> Result<()> {
        let target = self.read_target(keys, &source).await?;
        let pairs = keys.iter().zip(source).zip(target);
        let different = pairs.filter(|((_, source), target)| !is_equal(source, target));
        let (keys, written): (Vec<_>, Vec<_>) =
            different.map(|((key, source), _)| (key.clone(), source)).unzip();
        self.write(&keys, &written).await?;
        let stored = self.read_target(&keys, &written).await?;
        for ((key, written), stored) in keys.iter().zip(written).zip(stored) {
            let is_intact = match (written, stored) {
                (Some(written), Some(stored)) => is_same_value(&written, &stored),
                // The key or its last field may have expired meanwhile.
                (Some(written), None) => {
                    written.expires_at.is_some()
                        || digest(&written, unix_ms()) == Some(Digest::default())
                }
                (None, stored) => stored.is_none(),
            };
            if !is_intact {
                let key = key.escape_ascii();
                return Err(Error::Other(format!("the key \"{key}\" differs after it was copied")));
            }
        }
        Ok(())
    }

    /// Reads keys whose state on the source is `expected`. A payload for a large value would need
    /// as much memory on the target again, so only its digest is read.
    async fn read_target(
        &self,
        keys: &[Key],
        expected: &[Option<Dump>],
    ) -> Result<Vec<Option<Dump>>> {
        let cutoff_ms = unix_ms() + DIGEST_MARGIN_MS;
        let cutoff =
            |dump: &Option<Dump>| dump.as_ref().filter(|it| it.is_large).map(|_| cutoff_ms);
        let (client, mut batch) = (&self.target, self.target.batch());
        for (key, expected) in keys.iter().zip(expected) {
            _ = batch.push(match cutoff(expected) {
                Some(cutoff_ms) => client.cmd("DUMP-DIGEST").arg(&key[..]).arg(cutoff_ms),
                None => client.cmd("DUMP").arg(&key[..]),
            });
            _ = batch.push(client.cmd("PTTL").arg(&key[..]));
        }
        let replies = batch.run().await.all::<Value>();
        let replies =
            replies.map_err(|error| Error::Other(format!("cannot read the target: {error}")))?;
        let dump = |(pair, expected): (&[Value], _)| {
            let payload = Payload::in_memory(pair[0].as_bytes()?.clone());
            Dump::new(payload, pair[1].as_int()?, cutoff(expected))
        };
        Ok(replies.chunks_exact(2).zip(expected).map(dump).collect())
    }

    /// Returns both ends of the rules that `series` have on the source.
    async fn rule_ends(&self, series: &[Key]) -> Result<BTreeSet<Key>> {
        let links = read_links(&self.source, series).await?.into_iter().zip(series);
        let linked = links.filter(|(links, _)| !links.is_empty());
        Ok(linked.flat_map(|(links, key)| links.into_iter().chain([key.clone()])).collect())
    }

    /// Returns those of the time series `keys` whose compaction rules differ on the target. The
    /// `DUMP` of Redis Stack omits rules, and a rule between two slots has no effect in a cluster.
    pub(super) async fn find_lost_rules(&self, keys: &[Key]) -> Result<Vec<Key>> {
        let (source, target) =
            tokio::try_join!(read_links(&self.source, keys), read_links(&self.target, keys))?;
        let pairs = keys.iter().zip(source.into_iter().zip(target));
        Ok(pairs.filter(|(_, (source, target))| source != target).map(|it| it.0.clone()).collect())
    }

    /// Overwrites or deletes keys of the target. `dumps` is their state on the source.
    async fn write(&self, keys: &[Key], dumps: &[Option<Dump>]) -> Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        // The clients reconnect by themselves, so `dumps` may come from a source that has restarted
        // with less data. The target then has the only copy. This check must follow the read.
        self.source_side.check_primaries().await?;
        let client = &self.target;
        let mut batch = client.batch();
        for (key, dump) in keys.iter().zip(dumps) {
            let command = match dump.as_ref().filter(|dump| !dump.is_large) {
                // For RESTORE, a TTL of 0 means none.
                Some(dump) => (client.cmd("RESTORE").arg(&key[..]))
                    .arg(dump.ttl_ms().unwrap_or(0))
                    .arg(&dump.payload.bytes[..])
                    .arg("REPLACE"),
                None => client.cmd("UNLINK").arg(&key[..]),
            };
            _ = batch.push(command.idempotent());
        }
        for (key, result) in keys.iter().zip(batch.run().await.into_results()) {
            result.map_err(|error| write_error(key, &error))?;
        }
        for (key, dump) in keys.iter().zip(dumps) {
            if let Some(dump) = dump.as_ref().filter(|dump| dump.is_large) {
                self.write_large(key, dump).await.map_err(|error| write_error(key, &*error))?;
            }
        }
        Ok(())
    }

    async fn write_large(&self, key: &[u8], dump: &Dump) -> Result<(), Cause> {
        if dump.is_string() {
            self.target_payloads.restore(key, &dump.payload).await?;
        } else {
            self.write_pieces(key, dump).await?;
        }
        if let Some(ttl_ms) = dump.ttl_ms() {
            self.target.cmd("PEXPIRE").arg(key).arg(ttl_ms).as_::<()>().await?;
        }
        Ok(())
    }

    /// Creates a key with commands of bounded size.
    async fn write_pieces(&self, key: &[u8], dump: &Dump) -> Result<(), Cause> {
        let open = |references| -> Result<_, Cause> {
            let mut parser = rdb::parse_payload(dump.payload.open())?;
            let Item::Key(record) = parser.next()? else { return Err(BAD_FORMAT.into()) };
            let writer = RecordWriter::new(&mut parser, &record, key, references)?;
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
            run_commands(&self.target, &mut writer.next(&mut parser, &LIMITS, 0)?).await?;
        }
        Ok(())
    }
}

fn write_error(key: &[u8], error: &dyn std::error::Error) -> Error {
    let is_unknown = error.to_string().contains(BAD_FORMAT);
    let hint = if is_unknown { ". Tsubame may not support its type" } else { "" };
    Error::Other(format!("cannot write the key \"{}\": {error}{hint}", key.escape_ascii()))
}

/// Returns the keys at the other ends of the rules of each time series.
async fn read_links(client: &Client, keys: &[Key]) -> Result<Vec<BTreeSet<Key>>> {
    let mut batch = client.batch();
    keys.iter().for_each(|key| _ = batch.push(client.cmd("TS.INFO").arg(&key[..])));
    let links = batch.run().await.into_results().into_iter().map(|result| match result {
        Ok(info) => Ok(linked_keys(&info)),
        // The key has been deleted or replaced meanwhile.
        Err(error) if ["TSDB", "WRONGTYPE"].iter().any(|it| error.to_string().contains(it)) => {
            Ok(BTreeSet::new())
        }
        Err(error) => Err(Error::Other(format!("TS.INFO failed: {error}"))),
    });
    links.collect()
}

/// Returns those of `keys` whose value is a time series.
fn time_series(keys: &[Key], dumps: &[Option<Dump>]) -> Vec<Key> {
    let kinds = dumps.iter().map(|dump| rdb::module_type(&dump.as_ref()?.payload.bytes));
    let series =
        keys.iter().zip(kinds).filter(|(_, kind)| *kind == Some(&tsubame_timeseries::TYPE));
    series.map(|(key, _)| key.clone()).collect()
}

/// Returns the source and the destinations in a reply to `TS.INFO`.
fn linked_keys(info: &Value) -> BTreeSet<Key> {
    let fields: Vec<(&Value, &Value)> = match info {
        Value::Map(fields) => fields.iter().map(|(name, value)| (name, value)).collect(),
        Value::Array(items) => items.chunks_exact(2).map(|pair| (&pair[0], &pair[1])).collect(),
        _ => Vec::new(),
    };
    let mut names = Vec::new();
    for (name, value) in fields {
        match (name.as_bytes().map(|name| &name[..]), value) {
            (Some(b"sourceKey"), source) => names.push(source),
            (Some(b"rules"), Value::Map(rules)) => names.extend(rules.iter().map(|rule| &rule.0)),
            (Some(b"rules"), Value::Array(rules)) => {
                names.extend(rules.iter().filter_map(|rule| match rule {
                    Value::Array(parts) => parts.first(),
                    _ => None,
                }));
            }
            _ => {}
        }
    }
    names.into_iter().filter_map(Value::as_bytes).cloned().collect()
}

fn is_equal(a: &Option<Dump>, b: &Option<Dump>) -> bool {
    let (Some(a), Some(b)) = (a, b) else { return a.is_none() && b.is_none() };
    let has_equal_ttl = match (a.expires_at, b.expires_at) {
        (Some(a), Some(b)) => a.max(b) - a.min(b) <= TTL_TOLERANCE,
        (a, b) => a == b,
    };
    has_equal_ttl && is_same_value(a, b)
}

fn is_same_value(source: &Dump, target: &Dump) -> bool {
    let (a, b, now_ms) = (&source.payload.bytes, &target.payload.bytes, unix_ms());
    if let Some(cutoff_ms) = target.digest_cutoff_ms {
        return digest(source, cutoff_ms)
            .is_some_and(|it| it.0 == b[..] || it == Digest::default());
    }
    a == b || digest(source, now_ms).is_some_and(|it| Some(it) == digest(target, now_ms))
}

/// Returns a hash of a payload that does not depend on its encoding or the order of its elements.
/// It is the default digest for an empty value, and `None` for an invalid or opaque payload.
fn digest(dump: &Dump, now_ms: u64) -> Option<Digest> {
    if dump.is_opaque() {
        return None;
    } else if dump.is_large {
        let mut parser = rdb::parse_payload(dump.payload.open()).ok()?;
        let Item::Key(record) = parser.next().ok()? else { return None };
        return parser.digest(&record, &LIMITS, now_ms).ok();
    }
    match rdb::restore(&dump.payload.bytes, b"", None, &LIMITS, now_ms, false).ok()? {
        Decoded::Entry(entry) => Digest::of_contents(KeyRef::from(&entry), now_ms).ok(),
        Decoded::Empty | Decoded::Expired => Some(Digest::default()),
    }
}
