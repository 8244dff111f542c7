//! `tsubame backup create`: streams a snapshot of each primary to the storage.
//!
//! The tool requests each snapshot as a replica would, so the source may also be Redis or Valkey.

use std::io;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tsubame_backup::Store;
use tsubame_backup::format::{
    BACKUPS_DIR, BackupManifest, Shard, SlotRanges, VERSION, encode_manifest, manifest_name,
    new_id, shard_name,
};
use tsubame_base::sys::unix_ms;
use tsubame_storage::oplog::write_command;
use tsubame_storage::stats::human_bytes;

use crate::common::{Connector, Deployment, Error, Node, RawStream, Result, Session};

/// The length of the marker that ends a snapshot of unknown length.
pub(super) const MARKER_BYTES: usize = 40;
const LINE_BYTES_MAX: u64 = 4096;
const READ_BYTES: usize = 256 * 1024;

pub(super) async fn run(session: &Session, store: &Store, address: &str) -> Result<()> {
    let report = &session.report;
    let source = Deployment::connect(session.connector.clone(), address).await?;
    let (keys, count) = (source.key_count().await?, source.primaries.len());
    report.say(&format!("Backing up {keys} key(s) from {count} shard(s) to {}", store.url()));
    if report.is_dry_run {
        report.say("This was a dry run. Nothing has changed.");
        return Ok(());
    }
    let id = new_id(unix_ms());
    let mut manifest = BackupManifest { version: VERSION, id: id.clone(), shards: Vec::new() };
    let name = manifest_name(BACKUPS_DIR, &id);
    store.put(&name, encode_manifest(&manifest)).await?;
    match upload_shards(session, store, &source, &id).await {
        Ok(shards) => manifest.shards = shards,
        Err(error) => {
            // If this fails too, the backup is still ignored, because its manifest has no shards.
            let _ = store.delete_directory(&format!("{BACKUPS_DIR}/{id}"), &name).await;
            return Err(error);
        }
    }
    store.put(&name, encode_manifest(&manifest)).await?;
    let bytes: u64 = manifest.shards.iter().map(|shard| shard.file.bytes).sum();
    report.set("backup", json!({ "id": id, "shards": count, "bytes": bytes }));
    report.say(&format!("Created the backup {id} ({}).", human_bytes(bytes)));
    Ok(())
}

async fn upload_shards(
    session: &Session,
    store: &Store,
    source: &Deployment,
    id: &str,
) -> Result<Vec<Shard>> {
    let upload = async |(number, node): (usize, &Node)| {
        let failed = |error| Error::Other(format!("{}: snapshot failed: {error}", node.address));
        let estimate = node.info("memory").await?.number("used_memory")
            + node.info("tiered").await?.number("tiered_used_bytes");
        let snapshot = SnapshotStream::open(&source.connector, &node.address, session.timeout);
        let mut snapshot = snapshot.await.map_err(failed)?;
        let (name, time_ms) = (shard_name(id, number), unix_ms());
        let next = async || snapshot.next().await.map_err(failed);
        let file = store.upload(&name, estimate, next).await?;
        let slots = SlotRanges::from(&source.slots[number]);
        Ok::<_, Error>(Shard { node: node.address.clone(), time_ms, slots, file })
    };
    let shards = try_join_all(source.primaries.iter().enumerate().map(upload)).await?;
    // A key that moved between two snapshot points would be in neither snapshot.
    let unchanged = source.check_unchanged().await;
    unchanged.map_err(|error| Error::Other(format!("no backup was created: {error}")))?;
    Ok(shards)
}

/// How the end of a snapshot is recognized.
enum End {
    /// The number of bytes that are left.
    Length(u64),
    /// The marker, and the last received bytes, which may be a part of it.
    Marker(Vec<u8>, Vec<u8>),
}

/// The reply to `SYNC`.
struct SnapshotStream {
    socket: BufReader<RawStream>,
    end: End,
    /// The time limit for each read.
    timeout: Duration,
}

impl SnapshotStream {
    /// Requests a snapshot, and waits until its transfer starts.
    async fn open(connector: &Connector, address: &str, timeout: Duration) -> io::Result<Self> {
        let socket = BufReader::with_capacity(READ_BYTES, connector.connect_raw(address).await?);
        let mut this = Self { socket, end: End::Length(0), timeout };
        if let Some(password) = &connector.password {
            check_reply(this.call(&["AUTH", &connector.user, password]).await?)?;
        }
        // These are optional. The version selects the RDB format that can hold every value.
        for (name, value) in [("capa", "eof"), ("version", "9.0.0"), ("rdb-only", "1")] {
            this.call(&["REPLCONF", name, value]).await?;
        }
        let header = check_reply(this.call(&["SYNC"]).await?)?;
        let length = header.strip_prefix('$').and_then(|length| length.parse().ok());
        this.end = match (header.strip_prefix("$EOF:"), length) {
            (Some(marker), _) if marker.len() == MARKER_BYTES => {
                End::Marker(marker.into(), Vec::new())
            }
            (_, Some(length)) => End::Length(length),
            _ => return Err(io::Error::other(format!("unexpected reply to SYNC: {header}"))),
        };
        Ok(this)
    }

    /// Sends a command and returns the first line of its reply.
    async fn call(&mut self, args: &[&str]) -> io::Result<String> {
        let mut request = Vec::new();
        write_command(&mut request, args.iter().map(|arg| arg.as_bytes()));
        self.socket.write_all(&request).await?;
        self.socket.flush().await?;
        loop {
            let (mut line, mut socket) = (String::new(), (&mut self.socket).take(LINE_BYTES_MAX));
            if tokio::time::timeout(self.timeout, socket.read_line(&mut line)).await?? == 0 {
                return Err(io::Error::other("the server closed the connection"));
            }
            // The server sends empty lines until the snapshot starts.
            if !line.trim().is_empty() {
                return Ok(line.trim().to_owned());
            }
        }
    }

    /// Returns the next bytes of the RDB file, or `None` at its end.
    async fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let is_complete = match &self.end {
            End::Length(left) => *left == 0,
            End::Marker(marker, tail) => marker == tail,
        };
        if is_complete {
            return Ok(None);
        }
        let received = tokio::time::timeout(self.timeout, self.socket.fill_buf()).await??;
        if received.is_empty() {
            return Err(io::Error::other("the server closed the connection"));
        }
        let (received_len, mut chunk) = (received.len(), Vec::new());
        match &mut self.end {
            End::Length(left) => {
                chunk.extend_from_slice(&received[..(*left).min(received_len as u64) as usize]);
                *left -= chunk.len() as u64;
            }
            End::Marker(_, tail) => {
                chunk = [tail, received].concat();
                *tail = chunk.split_off(chunk.len().saturating_sub(MARKER_BYTES));
            }
        }
        self.socket.consume(received_len);
        Ok(Some(chunk))
    }
}

fn check_reply(line: String) -> io::Result<String> {
    match line.strip_prefix('-') {
        Some(error) => Err(io::Error::other(error.to_owned())),
        None => Ok(line),
    }
}
