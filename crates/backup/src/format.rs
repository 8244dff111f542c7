//! The objects of a backup.
//!
//! ```text
//! backups/ID/manifest             a one-time backup: BackupManifest
//! backups/ID/shard-N.rdb
//! timelines/ID/manifest           the continuous backup of one primary: TimelineManifest
//! timelines/ID/snapshot-N.rdb
//! timelines/ID/log-N              a segment of the operation log
//!
//! manifest = JSON trailer
//! segment  = JSON "\n" log-bytes trailer
//! trailer  = "\ncrc64:" 16-hexadecimal-digits "\n"        covers everything before it
//! ```
//!
//! Times are Unix milliseconds by the clock of the writer.

use bytes::Bytes;
use chrono::DateTime;
use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tsubame_cluster::{SLOTS, SlotSet};
use tsubame_storage::rdb::Checksum;

/// The version of this format.
pub const VERSION: u32 = 1;

pub const BACKUPS_DIR: &str = "backups";
pub const TIMELINES_DIR: &str = "timelines";

const TRAILER_BYTES: usize = 24;

/// The size and checksum of an RDB file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileInfo {
    pub bytes: u64,
    pub crc64: String,
}

/// Inclusive ranges of hash slots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRanges(Vec<(u16, u16)>);

impl SlotRanges {
    pub fn all() -> Self {
        Self(vec![(0, SLOTS - 1)])
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn intersects(&self, other: &Self) -> bool {
        self.0.iter().any(|a| other.0.iter().any(|b| a.0 <= b.1 && b.0 <= a.1))
    }

    pub fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        self.0.iter().flat_map(|(first, last)| *first..=(*last).min(SLOTS - 1))
    }
}

impl From<&SlotSet> for SlotRanges {
    fn from(slots: &SlotSet) -> Self {
        Self(slots.ranges())
    }
}

/// Describes a one-time backup. It is written without shards first, and replaced when all files
/// are complete.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BackupManifest {
    pub version: u32,
    pub id: String,
    pub shards: Vec<Shard>,
}

/// The snapshot of one primary in a one-time backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Shard {
    /// `HOST:PORT` of the primary.
    pub node: String,
    /// When the transfer of the snapshot started.
    pub time_ms: u64,
    pub slots: SlotRanges,
    pub file: FileInfo,
}

impl BackupManifest {
    /// Returns the time of the last snapshot.
    pub fn time_ms(&self) -> u64 {
        self.shards.iter().map(|shard| shard.time_ms).max().unwrap_or(0)
    }
}

/// Describes a timeline. It is written before any other object, and replaced after every upload.
/// Objects that it does not name are not part of the backup.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct TimelineManifest {
    pub version: u32,
    pub id: String,
    /// The cluster node ID. `None` for a standalone server.
    pub node_id: Option<String>,
    /// The settings that a server needs to replay the log.
    pub databases: u16,
    pub renamed_commands: Vec<(String, String)>,
    /// The primary served slots but had no keys at the first snapshot.
    pub has_started_empty: bool,
    /// `None` until the log is being read.
    pub ancestry: Option<Ancestry>,
    /// The limits of a primary that has tiered storage.
    pub tier: Option<TierLimits>,
    /// The log is complete up to this time.
    pub time_ms: u64,
    /// The number of the next segment.
    pub next_segment: u64,
    /// Oldest first.
    pub snapshots: Vec<Snapshot>,
    /// Oldest first.
    pub ownership: Vec<Ownership>,
    /// The timelines that had the same slots at the same time, with other writes. They probably
    /// belong to another deployment, so neither side supersedes the other.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub rivals: BTreeSet<String>,
}

/// Where the data of a timeline comes from, in terms of replication IDs and offsets.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Ancestry {
    /// Identifies the process, and the data set that it has loaded.
    pub data_set: String,
    pub repl_id: String,
    /// The slots that the primary owned at the start, or was assigned without their keys. It has
    /// received any others by migration.
    pub slots: SlotRanges,
    /// The history from which the data was loaded or replicated, and up to which offset.
    pub previous: Option<(String, u64)>,
    /// The offsets at the start of the timeline, and after its last write.
    pub start_offset: u64,
    pub write_offset: u64,
}

/// `maxmemory` and `tiered-storage-size`, in bytes.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct TierLimits {
    pub memory_bytes: u64,
    pub device_bytes: u64,
    /// The most that was in use on the device at any upload.
    pub used_bytes_max: u64,
}

/// A snapshot in a timeline.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Snapshot {
    pub number: u64,
    /// The time and the log offset of the snapshot point.
    pub time_ms: u64,
    pub offset: u64,
    /// No earlier segment has data after `offset`.
    pub first_segment: u64,
    pub file: FileInfo,
}

/// A period in which the primary served `slots` and had all their keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    pub from_ms: u64,
    pub until_ms: u64,
    pub slots: SlotRanges,
}

/// The first line of a segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentHeader {
    pub timeline: String,
    pub number: u64,
    /// The log offset of the first byte. A segment may start and end inside a command.
    pub offset: u64,
    /// Times, each with the end offset of the log at that time. These offsets are between
    /// transactions.
    pub marks: Vec<(u64, u64)>,
}

/// Returns a unique ID that starts with the time, such as `20260131T120000Z-1a2b3c4d`.
pub fn new_id(now_ms: u64) -> String {
    let time = DateTime::from_timestamp_millis(now_ms as i64).unwrap_or_default();
    format!("{}-{:08x}", time.format("%Y%m%dT%H%M%SZ"), rand::random::<u32>())
}

/// Formats a time as RFC 3339 in UTC, with milliseconds.
pub fn format_time(time_ms: u64) -> String {
    let time = DateTime::from_timestamp_millis(time_ms as i64).unwrap_or_default();
    time.format("%Y-%m-%dT%H:%M:%S%.3fZ").to_string()
}

pub fn manifest_name(dir: &str, id: &str) -> String {
    format!("{dir}/{id}/manifest")
}

pub fn shard_name(id: &str, number: usize) -> String {
    format!("{BACKUPS_DIR}/{id}/shard-{number}.rdb")
}

pub fn snapshot_name(id: &str, number: u64) -> String {
    format!("{TIMELINES_DIR}/{id}/snapshot-{number:06}.rdb")
}

pub fn segment_name(id: &str, number: u64) -> String {
    format!("{TIMELINES_DIR}/{id}/log-{number:012}")
}

pub fn encode_manifest(manifest: &impl Serialize) -> Bytes {
    append_trailer(serde_json::to_vec(manifest).expect("a manifest has only plain fields"))
}

/// Returns the manifest in the directory `id`, or the reason why it is invalid.
pub fn decode_manifest<T: DeserializeOwned>(object: Bytes, id: &str) -> Result<T, String> {
    #[derive(Deserialize)]
    struct Identity {
        version: u32,
        id: String,
    }
    let json = remove_trailer(object)?;
    let found: Identity = serde_json::from_slice(&json).map_err(|error| error.to_string())?;
    if found.version != VERSION {
        return Err(format!("its format version {} needs a newer Tsubame", found.version));
    }
    if found.id != id {
        return Err(format!("it belongs in a directory with the name {}", found.id));
    }
    serde_json::from_slice(&json).map_err(|error| error.to_string())
}

/// Returns the number of bytes at the end of a segment's log that only keep replicas alive.
pub fn keepalive_bytes(segment: &[u8]) -> usize {
    const COMMANDS: [&[u8]; 3] = [
        b"*1\r\n$4\r\nPING\r\n",
        b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n",
        b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$5\r\nFSYNC\r\n",
    ];
    let content = &segment[..segment.len().saturating_sub(TRAILER_BYTES)];
    let mut rest = content;
    while let Some(shorter) = COMMANDS.iter().find_map(|command| rest.strip_suffix(*command)) {
        rest = shorter;
    }
    content.len() - rest.len()
}

pub fn encode_segment(header: &SegmentHeader, log: &[&[u8]]) -> Bytes {
    let mut object = serde_json::to_vec(header).expect("a header has only plain fields");
    object.reserve_exact(1 + log.iter().map(|part| part.len()).sum::<usize>() + TRAILER_BYTES);
    object.push(b'\n');
    log.iter().for_each(|part| object.extend_from_slice(part));
    append_trailer(object)
}

/// Returns the header and the log bytes of a segment, or the reason why it is invalid.
pub fn decode_segment(object: Bytes) -> Result<(SegmentHeader, Bytes), String> {
    let contents = remove_trailer(object)?;
    let line_end = memchr::memchr(b'\n', &contents).ok_or("it has no header")?;
    let header: SegmentHeader =
        serde_json::from_slice(&contents[..line_end]).map_err(|error| error.to_string())?;
    let log = contents.slice(line_end + 1..);
    let end = header.offset.checked_add(log.len() as u64).ok_or("its offset is too large")?;
    if header.marks.iter().any(|(_, offset)| *offset > end) {
        return Err("it has a mark after its end".to_owned());
    }
    Ok((header, log))
}

fn trailer(contents: &[u8]) -> String {
    format!("\ncrc64:{:016x}\n", Checksum::compute(contents))
}

fn append_trailer(mut contents: Vec<u8>) -> Bytes {
    contents.extend_from_slice(trailer(&contents).as_bytes());
    contents.into()
}

fn remove_trailer(mut object: Bytes) -> Result<Bytes, String> {
    let found = object.split_off(object.len().saturating_sub(TRAILER_BYTES));
    match found == trailer(&object) {
        true => Ok(object),
        false => Err("its checksum does not match".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_truncation_and_bit_flip_of_a_segment_is_detected() {
        let header =
            SegmentHeader { timeline: "t".into(), number: 1, offset: 10, marks: vec![(5, 14)] };
        let object = encode_segment(&header, &[b"a\n", b"cd"]);
        assert_eq!(decode_segment(object.clone()), Ok((header, Bytes::from("a\ncd"))));
        for at in 0..object.len() {
            assert!(decode_segment(object.slice(..at)).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut flipped = object.to_vec();
                flipped[at] ^= 1 << bit;
                assert!(decode_segment(flipped.into()).is_err(), "bit {bit} of byte {at}");
            }
        }
    }

    #[test]
    fn newer_manifest_is_refused_by_its_version() {
        let object = encode_manifest(&serde_json::json!({ "version": VERSION + 1, "id": "a" }));
        let error = decode_manifest::<TimelineManifest>(object, "a").expect_err("a newer version");
        assert!(error.contains("newer Tsubame"), "{error}");
    }
}
