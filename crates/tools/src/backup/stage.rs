//! Downloads the parts of a restore, and turns each into a local RDB file.

use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::pin::pin;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use tsubame_backup::catalog::Source;
use tsubame_backup::format::{
    BackupManifest, FileInfo, SegmentHeader, Snapshot, TimelineManifest, decode_segment,
    segment_name, shard_name, snapshot_name,
};
use tsubame_backup::{Store, StoreError};
use tsubame_storage::extension::AofExtension;

use super::{file_error, replay};
use crate::common::{Error, Report, Result};
use crate::import::RdbFile;

/// The number of concurrent reads of segments.
const READS_MAX: usize = 16;

/// A private temporary directory, which is removed when this is dropped.
pub(super) struct WorkDir(PathBuf);

impl WorkDir {
    pub(super) fn create(parent: &Path) -> Result<Self> {
        let name = format!("tsubame-restore-{:016x}", rand::random::<u64>());
        let path = std::path::absolute(parent.join(name)).map_err(file_error(parent))?;
        DirBuilder::new().mode(0o700).create(&path).map_err(file_error(parent))?;
        Ok(Self(path))
    }

    /// Creates the directory in `parent`, or else in the system's directory for temporary files.
    pub(super) fn create_in(parent: Option<&Path>) -> Result<Self> {
        Self::create(parent.unwrap_or(&std::env::temp_dir()))
    }

    pub(super) fn join(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Downloads one shard of a one-time backup to `path`.
pub(super) async fn stage_shard(
    store: &Store,
    backup: &BackupManifest,
    number: usize,
    path: PathBuf,
) -> Result<RdbFile> {
    let (shard, name) = (&backup.shards[number], shard_name(&backup.id, number));
    download(store, &name, &shard.file, &path).await?;
    Ok(RdbFile { path, name, slots: Some(shard.slots.iter().collect()) })
}

/// Writes the state of a timeline at one time to `path`. Also returns a description of the commands
/// that failed in the replay, if there are any.
pub(super) async fn stage_source(
    report: &Report,
    store: &Store,
    source: &Source<'_>,
    path: PathBuf,
) -> Result<(RdbFile, Option<String>)> {
    let mut snapshots = source.snapshots().iter().rev().peekable();
    let (snapshot, name) = loop {
        let snapshot = snapshots.next().expect("a source has a snapshot");
        let name = snapshot_name(&source.timeline.id, snapshot.number);
        match download(store, &name, &snapshot.file, &path).await {
            Ok(()) => break (snapshot, name),
            // An earlier snapshot and a longer log give the same state.
            Err(DownloadError::Store(error)) if error.is_damage() && snapshots.peek().is_some() => {
                report.warn(format!("{error}. The previous snapshot is used"));
            }
            Err(error) => return Err(error.into()),
        }
    };
    let failures = replay_log(store, source, snapshot, &path).await?;
    Ok((RdbFile { path, name, slots: Some(source.slots.clone()) }, failures))
}

/// Advances the copy of `snapshot` at `path` to the time of `source`. Returns a description of the
/// commands that failed, if there are any.
pub(super) async fn replay_log(
    store: &Store,
    source: &Source<'_>,
    snapshot: &Snapshot,
    path: &Path,
) -> Result<Option<String>> {
    let log_path = path.with_extension("aof");
    match download_log(store, source, snapshot, &log_path).await? {
        0 => Ok(None),
        _ => replay::apply_log(source.timeline, path, &log_path).await,
    }
}

/// Returns the numbers and contents of the segments from `first` on, in order.
pub(super) fn segments(
    store: &Store,
    timeline: &TimelineManifest,
    first: u64,
) -> impl Stream<Item = (u64, Result<Bytes, StoreError>)> {
    let get =
        move |number| async move { (number, store.get(&segment_name(&timeline.id, number)).await) };
    stream::iter(first..timeline.next_segment).map(get).buffered(READS_MAX)
}

/// Decodes consecutive segments, and checks that each continues the previous one.
pub(super) struct LogReader<'a> {
    store: &'a Store,
    timeline: &'a TimelineManifest,
    /// The end offset of the previous segment, if it was valid.
    end: Option<u64>,
}

impl<'a> LogReader<'a> {
    pub(super) fn new(store: &'a Store, timeline: &'a TimelineManifest) -> Self {
        Self { store, timeline, end: None }
    }

    pub(super) fn decode(
        &mut self,
        number: u64,
        object: Result<Bytes, StoreError>,
    ) -> Result<(SegmentHeader, Bytes), StoreError> {
        let (name, previous_end) = (&segment_name(&self.timeline.id, number), self.end.take());
        let (header, log) =
            decode_segment(object?).map_err(|cause| self.store.corrupt(name, cause))?;
        if header.number != number
            || header.timeline != self.timeline.id
            || previous_end.is_some_and(|end| end != header.offset)
        {
            return Err(self.store.corrupt(name, "it belongs to another part of the log"));
        }
        self.end = Some(header.offset + log.len() as u64);
        Ok((header, log))
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum DownloadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    File(#[from] Error),
}

impl From<DownloadError> for Error {
    fn from(error: DownloadError) -> Self {
        Self::Other(error.to_string())
    }
}

pub(super) async fn download(
    store: &Store,
    name: &str,
    expected: &FileInfo,
    path: &Path,
) -> Result<(), DownloadError> {
    let mut file = File::create(path).map_err(file_error(path))?;
    let write = |chunk: &[u8]| Ok(file.write_all(chunk).map_err(file_error(path))?);
    store.download(name, expected, write).await
}

/// Writes the log from the snapshot point to the last mark at or before the source's time. Returns
/// its length.
async fn download_log(
    store: &Store,
    source: &Source<'_>,
    snapshot: &Snapshot,
    path: &Path,
) -> Result<u64> {
    let mut log = LogReader::new(store, source.timeline);
    let mut file = File::create(path).map_err(file_error(path))?;
    // No other server appends to this file, so the header can cover any length.
    let own_header = AofExtension::OwnBytes.line(i64::MAX);
    file.write_all(&own_header).map_err(file_error(path))?;
    let (mut written_offset, mut cut_offset) = (snapshot.offset, snapshot.offset);
    let mut segments = pin!(segments(store, source.timeline, snapshot.first_segment));
    while let Some((number, object)) = segments.next().await {
        let (header, bytes) = log.decode(number, object)?;
        let Some(skipped) = written_offset.checked_sub(header.offset) else {
            let name = segment_name(&source.timeline.id, number);
            return Err(store.corrupt(&name, "it starts after the snapshot point").into());
        };
        let new = &bytes[skipped.min(bytes.len() as u64) as usize..];
        file.write_all(new).map_err(file_error(path))?;
        written_offset += new.len() as u64;
        let wanted = header.marks.partition_point(|(time_ms, _)| *time_ms <= source.time_ms);
        cut_offset = header.marks[..wanted].iter().fold(cut_offset, |cut, mark| cut.max(mark.1));
        if wanted < header.marks.len() {
            break;
        }
    }
    file.set_len(own_header.len() as u64 + cut_offset - snapshot.offset)
        .map_err(file_error(path))?;
    Ok(cut_offset - snapshot.offset)
}
