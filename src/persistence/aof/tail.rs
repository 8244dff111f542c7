//! Moves the corrupt tail of an AOF to a separate file at startup.
//!
//! After a power loss, a file can have its new length without its new contents, and then ends in
//! zeros. Those bytes were never synced. Any other damage can hide acknowledged writes.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use tsubame_storage::aof::reader::{CommandReader, ReadError};
use tsubame_storage::aof::tail;

use crate::server::Server;

/// The read size of the search for the last byte that is not zero.
const SCAN_BYTES: u64 = 64 << 10;

/// The end of a file that cannot be loaded.
#[derive(Debug, Clone, Copy)]
pub(super) struct CorruptTail {
    /// The offset after the last complete command or transaction.
    pub(super) start: u64,
    /// The offset of the invalid record. As in Redis 8.8, the size limit applies from here.
    pub(super) invalid_at: u64,
}

impl CorruptTail {
    /// Removes the tail from the file at `path`. Returns `false` if the settings do not allow that.
    pub(super) fn remove(self, server: &Server, path: &Path) -> io::Result<bool> {
        let (config, file) = (&server.config, File::open(path)?);
        let len = file.metadata()?.len();
        let is_short = len.saturating_sub(self.invalid_at)
            < config.aof_load_corrupt_tail_max_size.get() as u64;
        // Only a strong shard can detect that the zeros have replaced synced writes.
        let counts_as_truncated = server.strong().is_some() && self.is_zero_filled(&file, len)?;
        if !(is_short || counts_as_truncated && config.aof_load_truncated.get()) {
            return Ok(false);
        }
        if !counts_as_truncated && let Some(consensus) = server.consensus() {
            consensus.forget_incarnation()?;
        }
        let copy = tail::cut(path, self.start)?;
        tracing::warn!(
            "Removed a corrupt tail of {} bytes at offset {} from the AOF file {}, and saved it as {}",
            len.saturating_sub(self.start),
            self.start,
            path.display(),
            copy.display()
        );
        Ok(true)
    }

    /// Returns `true` if the file would be complete or merely truncated without its final zeros.
    fn is_zero_filled(self, mut file: &File, len: u64) -> io::Result<bool> {
        let (mut end, mut buffer) = (len, vec![0; SCAN_BYTES as usize]);
        while end > self.invalid_at {
            let chunk = &mut buffer[..SCAN_BYTES.min(end - self.invalid_at) as usize];
            end -= chunk.len() as u64;
            file.read_exact_at(chunk, end)?;
            if let Some(last) = chunk.iter().rposition(|byte| *byte != 0) {
                end += last as u64 + 1;
                break;
            }
        }
        file.seek(SeekFrom::Start(self.invalid_at))?;
        let rest = file.take(end.saturating_sub(self.invalid_at));
        match CommandReader::new(rest, self.invalid_at, Vec::new()).next_block() {
            Ok(None) | Err(ReadError::Truncated { .. }) => Ok(true),
            Ok(Some(_)) | Err(ReadError::Malformed { .. } | ReadError::Extension { .. }) => {
                Ok(false)
            }
            Err(ReadError::Io(error)) => Err(error),
        }
    }
}
