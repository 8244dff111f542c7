//! Reads a value with ordinary commands, a page at a time, and converts it to the commands that
//! create it. The same read of the target gives a digest for the comparison.

mod collections;
mod modules;
mod stream;

use std::collections::HashMap;

use tsubame_base::sys::unix_ms;
use tsubame_client::{Client, FromReply, Value};
use tsubame_storage::aof::commands::PartWriter;
use tsubame_storage::oplog::write_command;
use tsubame_types::snapshot::SnapshotPart;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::is_refusal;
use super::payloads::{Room, Spool, TransferError};

/// Elements that expire within this time may be gone before they are verified.
pub(super) const EXPIRY_MARGIN_MS: u64 = 60_000;
/// The approximate size of a page.
const PAGE_BYTES: u64 = 256 << 10;
/// The number of elements in the first page, and in any page.
const PAGE_LENS: (u64, u64) = (32, 4096);
/// A command can fail because of a concurrent write, for example if a consumer group is deleted.
const ATTEMPTS_MAX: usize = 5;
/// The types that are exported exactly, whatever their contents.
const PLAIN_TYPES: [&str; 5] = ["string", "list", "set", "zset", "hash"];

/// A value as commands for a key that does not exist. They set no TTL for the key.
#[derive(Default)]
pub(super) struct Export {
    pub(super) type_name: &'static str,
    pub(super) commands: Spool,
    pub(super) digest: ExportDigest,
    /// See [`ExportDigest::lasting`]. In Unix milliseconds.
    pub(super) cutoff_ms: u64,
    /// What the commands do not reproduce.
    pub(super) loss: Option<&'static str>,
    /// The total length of the elements.
    pub(super) data_bytes: u64,
    pub(super) longest_string: u64,
}

/// Sums of hashes, which do not depend on the order of the elements or on the pages.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct ExportDigest {
    all: u128,
    /// Omits the elements that expire by the cutoff.
    pub(super) lasting: u128,
}

/// Whether the expiry times of hash fields and set members can be read.
#[derive(Clone, Copy)]
pub(super) struct ElementTtls {
    pub(super) fields: TtlAccess,
    pub(super) members: TtlAccess,
}

impl ElementTtls {
    pub(super) const READABLE: Self =
        Self { fields: TtlAccess::Readable, members: TtlAccess::Readable };
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TtlAccess {
    Readable,
    /// The server has no such feature.
    Unsupported,
    Denied,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ExportError {
    /// This key cannot be read, but others may be.
    #[error("{0}")]
    Refused(String),
    #[error("the key was replaced while it was read")]
    Replaced,
    #[error(transparent)]
    Transfer(#[from] TransferError),
}

type Result<T> = std::result::Result<T, ExportError>;

/// Exports a key. Returns `None` if it does not exist.
pub(super) async fn export(
    client: &Client,
    key: &[u8],
    element_ttls: ElementTtls,
    room: &Room,
) -> Result<Option<Export>> {
    run(client, key, element_ttls, unix_ms() + EXPIRY_MARGIN_MS, Some(room)).await
}

/// Returns the digest of [`export`], or `None` if the key is missing or cannot be exported.
pub(super) async fn digest(
    client: &Client,
    key: &[u8],
    element_ttls: ElementTtls,
    cutoff_ms: u64,
) -> Result<Option<ExportDigest>> {
    match run(client, key, element_ttls, cutoff_ms, None).await {
        Err(ExportError::Refused(_) | ExportError::Replaced) => Ok(None),
        result => Ok(result?.map(|export| export.digest)),
    }
}

/// Returns `true` for a string, list, set, sorted set or hash.
pub(super) async fn is_plain(client: &Client, key: &[u8]) -> bool {
    let type_name = client.cmd("TYPE").arg(key).as_::<String>().await;
    type_name.is_ok_and(|name| PLAIN_TYPES.contains(&name.as_str()))
}

async fn run(
    client: &Client,
    key: &[u8],
    element_ttls: ElementTtls,
    cutoff_ms: u64,
    room: Option<&Room>,
) -> Result<Option<Export>> {
    let read_type = async || client.cmd("TYPE").arg(key).as_::<String>().await;
    let (mut type_name, mut attempts) = (read_type().await?, 1);
    while type_name != "none" {
        let exporter = Exporter {
            client,
            key,
            room,
            element_ttls,
            writer: PartWriter::for_key(key),
            pending: Vec::new(),
            page_len: PAGE_LENS.0,
            page_start: 0,
            export: Export { cutoff_ms, ..Export::default() },
        };
        let cause = match exporter.read(&type_name).await {
            Err(ExportError::Refused(cause)) => cause,
            result => return result.map(Some),
        };
        // The key may have been deleted or replaced meanwhile, and even created again.
        let previous = std::mem::replace(&mut type_name, read_type().await?);
        if type_name != "none" && type_name != previous {
            return Err(ExportError::Replaced);
        } else if type_name == previous && (cause.starts_with("NOPERM") || attempts == ATTEMPTS_MAX)
        {
            return Err(ExportError::Refused(cause));
        }
        attempts += 1;
    }
    Ok(None)
}

/// The state of one export.
struct Exporter<'a> {
    client: &'a Client,
    key: &'a [u8],
    /// `None` if only the digest is needed.
    room: Option<&'a Room>,
    element_ttls: ElementTtls,
    writer: PartWriter,
    /// The commands of the current page that precede those of `writer`.
    pending: Vec<u8>,
    /// The number of elements to request.
    page_len: u64,
    /// `export.data_bytes` before the current page.
    page_start: u64,
    export: Export,
}

impl Exporter<'_> {
    async fn read(mut self, type_name: &str) -> Result<Export> {
        let (type_name, result) = match type_name {
            "string" => ("string", self.string().await),
            "list" => ("list", self.list().await),
            "set" => ("set", self.set().await),
            "zset" => ("zset", self.sorted_set().await),
            "hash" => ("hash", self.hash().await),
            "array" => ("array", self.array().await),
            // The boxes keep the futures of the common types small.
            "stream" => ("stream", Box::pin(self.stream()).await),
            "ReJSON-RL" => ("ReJSON-RL", self.json().await),
            "TSDB-TYPE" => ("TSDB-TYPE", Box::pin(self.time_series()).await),
            "MBbloom--" => ("MBbloom--", Box::pin(self.filter("BF")).await),
            "MBbloomCF" => ("MBbloomCF", Box::pin(self.cuckoo_filter()).await),
            "vectorset" => ("vectorset", Box::pin(self.vector_set()).await),
            "CMSk-TYPE" | "TopK-TYPE" | "TDIS-TYPE" => {
                let cause = format!("only DUMP in a known format can read the type {type_name}");
                return Err(ExportError::Refused(cause));
            }
            _ => return Err(ExportError::Refused(format!("Tsubame lacks the type {type_name}"))),
        };
        result?;
        self.pending.extend(self.writer.finish());
        self.end_page()?;
        Ok(Export { type_name, ..self.export })
    }

    /// Sends `command key args`.
    async fn call<T: FromReply>(&self, command: &str, args: &[&[u8]]) -> Result<T> {
        let request =
            args.iter().fold(self.client.cmd(command).arg(self.key), |it, arg| it.arg(*arg));
        Ok(request.idempotent().as_().await?)
    }

    fn page_len(&self) -> Vec<u8> {
        text(self.page_len)
    }

    /// Adds an element to the digest.
    fn note(&mut self, parts: &[&[u8]]) {
        self.note_expiring(parts, None);
    }

    fn note_expiring(&mut self, parts: &[&[u8]], expires_at_ms: Option<u64>) {
        let Export { digest, data_bytes, longest_string, cutoff_ms, .. } = &mut self.export;
        let mut hash = u128::from(expires_at_ms.unwrap_or(0));
        for part in parts {
            hash = hash.rotate_left(1) ^ xxh3_128_with_seed(part, hash as u64);
            *data_bytes += part.len() as u64;
            *longest_string = (*longest_string).max(part.len() as u64);
        }
        digest.all = digest.all.wrapping_add(hash);
        if expires_at_ms.is_none_or(|at_ms| at_ms > *cutoff_ms) {
            digest.lasting = digest.lasting.wrapping_add(hash);
        }
    }

    fn write_part(&mut self, part: SnapshotPart<'_>) {
        if self.room.is_some() {
            self.writer.write(part);
        }
    }

    /// Adds `command key args`.
    fn write(&mut self, command: &str, args: &[&[u8]]) {
        if self.room.is_some() {
            self.pending.extend(self.writer.flush());
            let args = [&[command.as_bytes(), self.key], args].concat();
            write_command(&mut self.pending, args.into_iter());
        }
    }

    /// Stores the commands so far, and adapts the length of the next page to the size of this one.
    fn end_page(&mut self) -> Result<()> {
        let data_bytes = self.export.data_bytes;
        let bytes = data_bytes - std::mem::replace(&mut self.page_start, data_bytes);
        let longest = (self.page_len * 4).min(PAGE_LENS.1);
        self.page_len = (self.page_len * PAGE_BYTES / bytes.max(1)).clamp(1, longest);
        self.pending.extend(self.writer.flush());
        let commands = std::mem::take(&mut self.pending);
        match self.room.filter(|_| !commands.is_empty()) {
            Some(room) => Ok(self.export.commands.push(commands, room)?),
            None => Ok(()),
        }
    }
}

impl From<tsubame_client::Error> for ExportError {
    fn from(error: tsubame_client::Error) -> Self {
        match &error {
            tsubame_client::Error::Server(reply) if reply.code() == "WRONGTYPE" => Self::Replaced,
            tsubame_client::Error::Server(reply)
                if is_refusal(reply.text()) || reply.code() == "NOGROUP" =>
            {
                Self::Refused(reply.text().to_owned())
            }
            // For example, a key that has been deleted has a null reply.
            tsubame_client::Error::Convert { .. } => Self::Refused(error.to_string()),
            _ => Self::Transfer(error.into()),
        }
    }
}

fn text(value: impl ToString) -> Vec<u8> {
    value.to_string().into_bytes()
}

/// The fields of a reply such as that of `XINFO STREAM`.
struct Fields(HashMap<String, Value>);

impl FromReply for Fields {
    fn from_reply(reply: Value) -> tsubame_client::Result<Self> {
        FromReply::from_reply(reply).map(Self)
    }
}

impl Fields {
    /// Removes a field. A missing one is null.
    fn take<T: FromReply>(&mut self, name: &str) -> Result<T> {
        Ok(T::from_reply(self.0.remove(name).unwrap_or(Value::Null))?)
    }
}
