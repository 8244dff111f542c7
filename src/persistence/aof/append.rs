//! Appends commands to a file, and rolls back partial writes so that the file ends at a command
//! boundary.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::sync::Arc;

use tsubame_base::shared_bytes::SharedBytes;

/// The file operations that [`Appender`] needs. Tests implement it to inject failures.
pub(super) trait AppendTarget: Write {
    fn truncate(&mut self, len: u64) -> io::Result<()>;
}

impl AppendTarget for Arc<File> {
    fn truncate(&mut self, len: u64) -> io::Result<()> {
        self.set_len(len)?;
        self.seek(SeekFrom::Start(len)).map(drop)
    }
}

/// A failed or partial write.
#[derive(Debug)]
pub(super) struct WriteFailure {
    pub(super) error: io::Error,
    /// If a partial write could not be rolled back: its length and the `ftruncate` error.
    pub(super) truncate_error: Option<(usize, io::Error)>,
}

/// A write queue for a file that is in append mode, or positioned at its end.
#[derive(Debug)]
#[repr(C)]
pub(super) struct Appender<F> {
    /// The only field that a write with an empty queue changes. See `AofWriter`.
    len: u64,
    file: F,
    synced_len: u64,
    /// The unwritten buffers, and how many bytes of the first one have been written.
    queue: Vec<SharedBytes>,
    head_written: usize,
}

impl<F: AppendTarget> Appender<F> {
    pub(super) fn new(file: F, len: u64) -> Self {
        Self { file, len, synced_len: len, queue: Vec::new(), head_written: 0 }
    }

    /// Returns the length of the file.
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Returns the number of bytes that have been fsynced.
    pub(super) fn synced_len(&self) -> u64 {
        self.synced_len
    }

    pub(super) fn push(&mut self, bytes: SharedBytes) {
        if !bytes.is_empty() {
            self.queue.push(bytes);
        }
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queue.iter().map(|part| part.len()).sum::<usize>() - self.head_written
    }

    /// Writes all queued buffers, and then `more`. On failure, truncates the partial write and leaves
    /// all of them in the queue.
    pub(super) fn write(&mut self, more: Vec<SharedBytes>) -> Result<(), WriteFailure> {
        let mut written_bytes = 0;
        if let Err(error) = self.write_parts(&more, &mut written_bytes) {
            more.into_iter().for_each(|part| self.push(part));
            return Err(self.rollback_partial_write(written_bytes, error));
        }
        self.len += written_bytes as u64;
        if !self.queue.is_empty() {
            self.clear_queue();
        }
        Ok(())
    }

    fn write_parts(&mut self, more: &[SharedBytes], written_bytes: &mut usize) -> io::Result<()> {
        let mut skipped = self.head_written;
        for part in self.queue.iter().chain(more) {
            let mut rest = &part[std::mem::take(&mut skipped)..];
            while !rest.is_empty() {
                match self.file.write(rest) {
                    Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(written) => {
                        *written_bytes += written;
                        rest = &rest[written..];
                    }
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Truncates the last `written_bytes` bytes. If that fails too, removes them from the queue, so
    /// that the next write continues after them.
    fn rollback_partial_write(&mut self, written_bytes: usize, error: io::Error) -> WriteFailure {
        if written_bytes == 0 {
            return WriteFailure { error, truncate_error: None };
        }
        let Err(truncate_error) = self.file.truncate(self.len) else {
            return WriteFailure { error, truncate_error: None };
        };
        self.len += written_bytes as u64;
        let mut written = self.head_written + written_bytes;
        let mut complete_parts = 0;
        while let Some(part) = self.queue.get(complete_parts).filter(|part| part.len() <= written) {
            written -= part.len();
            complete_parts += 1;
        }
        self.queue.drain(..complete_parts);
        self.head_written = written;
        WriteFailure { error, truncate_error: Some((written_bytes, truncate_error)) }
    }

    /// Records that the first `len` bytes have been fsynced.
    pub(super) fn set_synced_len(&mut self, len: u64) {
        self.synced_len = len;
    }

    /// Switches to a file of `len` bytes that ends as the current one does.
    pub(super) fn switch_file(&mut self, file: F, len: u64) {
        (self.file, self.len) = (file, len);
        self.synced_len = 0;
    }

    /// Drops the buffers that have not been written.
    pub(super) fn clear_queue(&mut self) {
        self.queue.clear();
        self.head_written = 0;
    }

    pub(super) fn file(&self) -> &F {
        &self.file
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A disk with short writes and intermittent `ENOSPC`.
    #[derive(Debug, Default)]
    struct FlakyDisk {
        content: Vec<u8>,
        /// The outcomes of the next writes, last first: the bytes accepted, or `None` for an error.
        outcomes: Vec<Option<usize>>,
        truncate_fails: bool,
    }

    impl Write for FlakyDisk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            match self.outcomes.pop() {
                Some(None) => Err(io::ErrorKind::StorageFull.into()),
                Some(Some(taken)) => {
                    let taken = taken.min(bytes.len());
                    self.content.extend_from_slice(&bytes[..taken]);
                    Ok(taken)
                }
                None => {
                    self.content.extend_from_slice(bytes);
                    Ok(bytes.len())
                }
            }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl AppendTarget for FlakyDisk {
        fn truncate(&mut self, len: u64) -> io::Result<()> {
            if self.truncate_fails {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            self.content.truncate(len as usize);
            Ok(())
        }
    }

    proptest! {
        /// The file eventually contains all parts in order, whichever writes fail. If truncation
        /// works, it never ends within a batch.
        #[test]
        fn everything_is_written_once(
            batches in proptest::collection::vec(proptest::collection::vec(0usize..9, 0..5), 1..8),
            outcomes in proptest::collection::vec(proptest::option::weighted(0.7, 0usize..6), 0..20),
            truncate_fails: bool,
            queued in 0usize..5,
        ) {
            let disk = FlakyDisk { content: b"old".to_vec(), outcomes, truncate_fails };
            let mut appender = Appender::new(disk, 3);
            let (mut all, mut number) = (b"old".to_vec(), 0u8);
            let mut ends = vec![3];
            for batch in batches {
                let mut more = Vec::new();
                for (index, len) in batch.into_iter().enumerate() {
                    number += 1;
                    let part = vec![number; len];
                    all.extend_from_slice(&part);
                    if index < queued {
                        appender.push(part.into());
                    } else {
                        more.push(part.into());
                    }
                }
                ends.push(all.len());
                let is_written = appender.write(more).is_ok();
                let content = &appender.file.content;
                prop_assert!(all.starts_with(content));
                prop_assert_eq!(appender.len(), content.len() as u64);
                prop_assert_eq!(appender.queued_bytes(), all.len() - content.len());
                prop_assert!(truncate_fails || ends.contains(&content.len()));
                prop_assert!(!is_written || content.len() == all.len());
            }
            while appender.write(Vec::new()).is_err() {}
            prop_assert_eq!(&appender.file.content, &all);
        }
    }
}
