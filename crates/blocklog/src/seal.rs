//! Keeps the records of a log across a restart.
//!
//! Sealing ends all writes and returns the state of the blocks, which the caller stores with its
//! index. A random ID in the superblock ties that state to the device. Opening the device erases
//! the ID before any other write, so a state is accepted at most once.
//!
//! ```text
//! state = key, ID, block size, block count, (generation, used bytes) for each block     u64, LE
//! ```

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::blocks::PIN;
use crate::cipher::Key;
use crate::superblock::{self, RESERVED_BYTES};
use crate::{BlockLog, Location};

/// How long sealing waits for a running write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the blocks of a sealed log from being reused, until the caller has adopted their records.
/// Defragmentation does nothing meanwhile.
pub struct RestoredBlocks {
    log: Arc<BlockLog>,
    /// For each block, the length of its restored part, or 0 if it was free.
    used_bytes: Vec<usize>,
}

/// A valid result of [`BlockLog::seal`].
pub(crate) struct SealedState {
    pub(crate) key: Key,
    blocks: Vec<[u64; 2]>,
}

impl SealedState {
    /// Returns `None` unless `state` belongs to the seal with this ID, block size and block count.
    pub(crate) fn parse(state: &[u8], [id, block_bytes, count]: [u64; 3]) -> Option<Self> {
        let (key, state) = state.split_first_chunk()?;
        let words: Vec<u64> = state.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
        let (blocks, _) = words.strip_prefix(&[id, block_bytes, count])?.as_chunks();
        let is_valid = id != 0
            && blocks.len() as u64 == count
            && blocks.iter().all(|[_, used_bytes]| *used_bytes <= block_bytes)
            // Defragmentation needs a free block.
            && blocks.iter().any(|[_, used_bytes]| *used_bytes == 0);
        is_valid.then(|| Self { key: *key, blocks: blocks.to_vec() })
    }
}

impl BlockLog {
    /// Makes the records durable, and returns the state for [`BlockLog::reopen`]. Every later
    /// append blocks forever, so the process must be about to exit.
    pub fn seal(&self) -> io::Result<Vec<u8>> {
        let writes = self.writes.try_write_for(WRITE_TIMEOUT).ok_or(io::ErrorKind::TimedOut)?;
        std::mem::forget(writes);
        self.device.sync()?;
        let id = rand::random_range(1..=u64::MAX);
        superblock::write(&*self.device, id)?;
        let mut words = vec![id, self.block_bytes as u64, self.blocks.count().into()];
        for block in 0..self.blocks.count() {
            // Without its generation, a free block cannot be decrypted.
            words.extend(match self.blocks.live_bytes(block) {
                0 => [0, 0],
                _ => [self.blocks.generation(block), self.blocks.used_bytes(block) as u64],
            });
        }
        Ok(self.key.into_iter().chain(words.into_iter().flat_map(u64::to_le_bytes)).collect())
    }

    /// Restores the blocks of a new log.
    pub(crate) fn restore(self: &Arc<Self>, state: &SealedState) -> RestoredBlocks {
        self.is_restoring.store(true, Ordering::Relaxed);
        self.blocks.restore(&state.blocks);
        let used_bytes = state.blocks.iter().map(|[_, used_bytes]| *used_bytes as usize).collect();
        RestoredBlocks { log: self.clone(), used_bytes }
    }
}

impl RestoredBlocks {
    /// Makes the caller the owner of a record that was live when the log was sealed. Returns
    /// `false` if there can be no record at that location.
    pub fn adopt(&self, location: Location) -> bool {
        let Some(offset) = location.offset().checked_sub(RESERVED_BYTES) else { return false };
        let block_bytes = self.log.block_bytes as u64;
        let (block, start) = ((offset / block_bytes) as usize, (offset % block_bytes) as usize);
        let is_valid = location.size() > 0
            && self.used_bytes.get(block).is_some_and(|used| start + location.size() <= *used)
            && self.log.blocks.live_bytes(block as u32) + location.size() <= self.used_bytes[block];
        if is_valid {
            self.log.retain(location);
        }
        is_valid
    }
}

impl Drop for RestoredBlocks {
    fn drop(&mut self) {
        for (block, _) in self.used_bytes.iter().enumerate().filter(|(_, used)| **used > 0) {
            self.log.blocks.remove(block as u32, PIN);
        }
        self.log.is_restoring.store(false, Ordering::Release);
    }
}

impl std::fmt::Debug for RestoredBlocks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RestoredBlocks")
    }
}
