//! Reads and writes objects under a backup URL. This module does not know what they contain.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt, PutPayload};
use tsubame_base::sys::{TemporaryMemory, kind};
use tsubame_config::BackupUrl;
use tsubame_storage::rdb::Checksum;

use crate::format::FileInfo;
use crate::s3;

/// The size of a ranged read, and the smallest part of a multipart upload.
const PART_BYTES: u64 = 8 << 20;

/// S3 accepts 10,000 parts. Parts are sized for half of that, because the total is an estimate.
const PARTS_TARGET: u64 = 5000;

/// The number of concurrent reads of one large object.
const READS_MAX: usize = 4;

/// The number of objects in one deletion, which is the limit of S3.
pub const DELETIONS_MAX: usize = 1000;

/// A failed operation on backup storage. `object` is a full URL or path.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("cannot use {url}: {cause}")]
    Open { url: String, cause: String },
    #[error("the backup object {object} is missing")]
    Missing { object: String },
    #[error("the backup object {object} is corrupt: {cause}")]
    Corrupt { object: String, cause: String },
    #[error("cannot {operation} {object}: {cause}")]
    Failed { operation: &'static str, object: String, cause: String },
}

impl StoreError {
    /// Returns `true` if the storage works, but the object is missing or corrupt.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Missing { .. } | Self::Corrupt { .. })
    }
}

/// The storage at one backup URL. Object names are relative to it and use `/` as the separator.
#[derive(Debug, Clone)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    prefix: Path,
    url: String,
}

impl Store {
    /// Opens the storage without contacting it. S3 settings come from the `AWS_*` environment
    /// variables.
    pub fn open(url: &str) -> Result<Self, StoreError> {
        let invalid = |cause: String| StoreError::Open { url: url.to_owned(), cause };
        let (objects, prefix): (Arc<dyn ObjectStore>, _) = match BackupUrl::parse(url) {
            // The URL is not repeated here, because it may contain a password.
            Err(cause) => {
                return Err(StoreError::Open { url: "the URL".into(), cause: cause.into() });
            }
            Ok(BackupUrl::Directory(path)) => {
                let files = LocalFileSystem::new().with_fsync(true);
                (Arc::new(files), Path::parse(path))
            }
            Ok(BackupUrl::S3 { bucket, prefix }) => {
                (Arc::new(s3::open(bucket, prefix).map_err(invalid)?), Path::parse(prefix))
            }
        };
        let prefix = prefix.map_err(|error| invalid(error.to_string()))?;
        Ok(Self { objects, prefix, url: url.trim_end_matches('/').to_owned() })
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    /// Creates or replaces an object atomically.
    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<(), StoreError> {
        let result = self.objects.put(&self.path(name), bytes.into()).await;
        result.map(drop).map_err(|error| self.write_error(name, &error))
    }

    /// Reads a whole object.
    pub async fn get(&self, name: &str) -> Result<Bytes, StoreError> {
        let read = async { self.objects.get(&self.path(name)).await?.bytes().await };
        read.await.map_err(|error| self.error("read", name, &error))
    }

    /// Reads a part of an object. The result is shorter if the object ends within `range`.
    pub async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        let result = self.objects.get_range(&self.path(name), range).await;
        result.map_err(|error| self.error("read", name, &error))
    }

    /// Returns the size of an object in bytes.
    pub async fn size(&self, name: &str) -> Result<u64, StoreError> {
        let result = self.objects.head(&self.path(name)).await;
        result.map(|object| object.size).map_err(|error| self.error("read", name, &error))
    }

    /// Writes a large object from the chunks that `next` returns, until it returns `None`. The
    /// object appears only when it is complete.
    pub async fn upload<E: From<StoreError>>(
        &self,
        name: &str,
        bytes_estimate: u64,
        mut next: impl AsyncFnMut() -> Result<Option<Vec<u8>>, E>,
    ) -> Result<FileInfo, E> {
        let part_bytes = PART_BYTES.max(bytes_estimate / PARTS_TARGET) as usize;
        let failed = |error| self.write_error(name, &error);
        let (mut checksum, mut bytes) = (Checksum::new(), 0);
        let (mut upload, mut parts) = (PendingUpload(None), Parts::new(part_bytes));
        while let Some(chunk) = next().await? {
            checksum.update(&chunk);
            bytes += chunk.len() as u64;
            parts.push(chunk.into());
            while let Some(part) = parts.take_full() {
                if upload.0.is_none() {
                    upload.0 =
                        Some(self.objects.put_multipart(&self.path(name)).await.map_err(failed)?);
                }
                let upload = upload.0.as_mut().expect("the upload has started");
                upload.put_part(part).await.map_err(failed)?;
            }
        }
        match (&mut upload.0, parts.take_rest()) {
            (None, rest) => _ = self.objects.put(&self.path(name), rest).await.map_err(failed)?,
            (Some(upload), rest) => {
                if rest.content_length() > 0 {
                    upload.put_part(rest).await.map_err(failed)?;
                }
                upload.complete().await.map_err(failed)?;
            }
        }
        upload.0 = None;
        Ok(FileInfo { bytes, crc64: format!("{:016x}", checksum.value()) })
    }

    /// Reads a large object and passes its chunks to `on_chunk`. Its checksum is verified after the
    /// last chunk.
    pub async fn download<E: From<StoreError>>(
        &self,
        name: &str,
        expected: &FileInfo,
        mut on_chunk: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let (path, size) = (self.path(name), self.size(name).await?);
        if size != expected.bytes {
            let cause = format!("it has {size} bytes instead of {}", expected.bytes);
            return Err(self.corrupt(name, cause).into());
        }
        // Each range is a request of its own, so the request timeout does not limit the size.
        let mut chunks = stream::iter((0..size).step_by(PART_BYTES as usize))
            .map(|start| self.objects.get_range(&path, start..size.min(start + PART_BYTES)))
            .buffered(READS_MAX);
        let mut checksum = Checksum::new();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| self.error("read", name, &error))?;
            checksum.update(&chunk);
            on_chunk(&chunk)?;
        }
        if format!("{:016x}", checksum.value()) != expected.crc64 {
            return Err(self.corrupt(name, "its checksum does not match").into());
        }
        Ok(())
    }

    /// Returns the names of the subdirectories of `dir`, in no particular order.
    pub async fn subdirectories(&self, dir: &str) -> Result<Vec<String>, StoreError> {
        let listing = self.objects.list_with_delimiter(Some(&self.path(dir))).await;
        let prefixes = listing.map_err(|error| self.error("list", dir, &error))?.common_prefixes;
        Ok(prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    /// Returns the names of the objects in `dir`, in no particular order.
    pub fn list(&self, dir: &str) -> impl Stream<Item = Result<String, StoreError>> {
        let objects = self.objects.list(Some(&self.path(dir)));
        objects
            .map_ok(move |it| format!("{dir}/{}", it.location.filename().unwrap_or_default()))
            .map_err(move |error| self.error("list", dir, &error))
    }

    /// Deletes objects. Those that do not exist are ignored.
    pub async fn delete(&self, names: &[String]) -> Result<(), StoreError> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let mut results = self.objects.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.error("delete", &names[0], &error)),
            }
        }
        Ok(())
    }

    /// Deletes everything in `dir`. The object `last` is deleted after all others.
    pub async fn delete_directory(&self, dir: &str, last: &str) -> Result<(), StoreError> {
        let others = self.list(dir).try_filter(|name| std::future::ready(name != last));
        let batches = others.try_chunks(DELETIONS_MAX).map_err(|error| error.1);
        batches.try_for_each(async |names| self.delete(&names).await).await?;
        self.delete(&[last.to_owned()]).await?;
        if let Ok(BackupUrl::Directory(root)) = BackupUrl::parse(&self.url) {
            // The files of interrupted uploads are not listed as objects, so they are still there.
            let _ = std::fs::remove_dir_all(std::path::Path::new(root).join(dir));
        }
        Ok(())
    }

    /// Returns the error for an object whose contents are invalid.
    pub fn corrupt(&self, name: &str, cause: impl Into<String>) -> StoreError {
        StoreError::Corrupt { object: self.full_name(name), cause: cause.into() }
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(name.split('/').map(Into::into)).collect()
    }

    fn full_name(&self, name: &str) -> String {
        format!("{}/{name}", self.url)
    }

    fn error(
        &self,
        operation: &'static str,
        name: &str,
        error: &object_store::Error,
    ) -> StoreError {
        let object = self.full_name(name);
        match error {
            object_store::Error::NotFound { .. } if operation == "read" => {
                StoreError::Missing { object }
            }
            error => StoreError::Failed { operation, object, cause: describe(error) },
        }
    }

    fn write_error(&self, name: &str, error: &object_store::Error) -> StoreError {
        self.error("write", name, error)
    }
}

/// Returns an error and its root cause as one line.
pub(crate) fn describe(error: &object_store::Error) -> String {
    let mut text = error.to_string();
    let causes = std::iter::successors(std::error::Error::source(error), |it| it.source());
    if let Some(root) = causes.last().map(ToString::to_string).filter(|it| !text.contains(it)) {
        text = format!("{text}: {root}");
    }
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the memory of buffers with this total length. The allocator rounds up by at most a
/// quarter.
pub fn allocated_bytes_max(len: usize) -> usize {
    len + len / 4
}

/// Regroups chunks into parts of one size, which some S3 implementations require.
struct Parts {
    chunks: Vec<Bytes>,
    bytes: usize,
    part_bytes: usize,
    /// Keeps the chunks, and the part that is being uploaded, from causing eviction.
    temporary: TemporaryMemory<kind::Backups>,
}

impl Parts {
    fn new(part_bytes: usize) -> Self {
        Self { chunks: Vec::new(), bytes: 0, part_bytes, temporary: TemporaryMemory::default() }
    }

    fn push(&mut self, chunk: Bytes) {
        self.bytes += chunk.len();
        self.chunks.push(chunk);
        self.temporary.set(allocated_bytes_max(self.bytes));
    }

    /// Call this after every `push` until it returns `None`.
    fn take_full(&mut self) -> Option<PutPayload> {
        let excess = self.bytes.checked_sub(self.part_bytes)?;
        let last = self.chunks.last_mut()?;
        let rest = last.split_off(last.len() - excess);
        self.bytes = excess;
        Some(std::mem::replace(&mut self.chunks, vec![rest]).into_iter().collect())
    }

    fn take_rest(&mut self) -> PutPayload {
        std::mem::take(&mut self.chunks).into_iter().collect()
    }
}

/// A multipart upload that is aborted when it is dropped. S3 would keep its parts otherwise.
struct PendingUpload(Option<Box<dyn MultipartUpload>>);

impl Drop for PendingUpload {
    fn drop(&mut self) {
        if let (Some(mut upload), Ok(runtime)) =
            (self.0.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(async move { upload.abort().await });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_have_one_size_whatever_the_chunks() {
        let (mut parts, mut seen) = (Parts::new(4), Vec::new());
        for chunk in ["a", "bcd", "efghijklm", "", "n"] {
            parts.push(chunk.into());
            while let Some(part) = parts.take_full() {
                seen.push(Bytes::from(part));
            }
        }
        seen.push(parts.take_rest().into());
        assert_eq!(seen, ["abcd", "efgh", "ijkl", "mn"]);
    }
}
