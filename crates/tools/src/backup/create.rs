//! `tsubame backup create`: streams a snapshot of each primary to the storage.
//!
//! The tool requests each snapshot as a replica would, so the source may also be Redis or Valkey.

use std::time::Duration;

use futures_util::future::try_join_all;
use serde_json::json;
use tsubame_backup::Store;
use tsubame_backup::format::{
    BACKUPS_DIR, BackupManifest, Shard, SlotRanges, VERSION, encode_manifest, manifest_name,
    new_id, shard_name,
};
use tsubame_base::sys::unix_ms;
use tsubame_storage::stats::human_bytes;
use tsubame_transport::peer::{PeerConnection, PeerError, Transfer};

use crate::common::{Connector, Deployment, Error, Node, RawStream, Result, Session};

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
        let snapshot = request_snapshot(&source.connector, &node.address, session.timeout);
        let (mut connection, mut transfer) = snapshot.await.map_err(failed)?;
        let (name, time_ms) = (shard_name(id, number), unix_ms());
        let next = async || {
            let chunk = connection.next_chunk(&mut transfer).await.map_err(failed)?;
            Ok::<_, Error>(chunk.map(Vec::from))
        };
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

/// Sends `SYNC`, and waits until the transfer starts.
async fn request_snapshot(
    connector: &Connector,
    address: &str,
    timeout: Duration,
) -> Result<(PeerConnection<RawStream>, Transfer), PeerError> {
    let mut connection = connector.connect_peer(address, timeout).await?;
    // These are optional. The version selects the RDB format that can hold every value.
    for (name, value) in [("capa", "eof"), ("version", "9.0.0"), ("rdb-only", "1")] {
        connection.request(&["REPLCONF", name, value]).await?;
    }
    connection.send(&["SYNC"]).await?;
    let transfer = connection.start_snapshot().await?;
    Ok((connection, transfer))
}
