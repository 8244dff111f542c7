//! Frees blocks by moving their live records to other blocks.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::append::RESERVED_BLOCKS;
use crate::blocks::PIN;
use crate::device::PAGE_BYTES;
use crate::record::{self, RECORD_ALIGNMENT};
use crate::{AlignedBuffer, AppendError, Appender, BlockLog, Location};

/// Defragmentation keeps one block in this many free, besides the reserved ones. Starting later
/// leaves more time for records to be released, and so moves fewer.
const FREE_DIVISOR: u32 = 32;
pub(crate) const FREE_BLOCKS_MIN: u32 = 2;

/// A block is moved only if one part in this many of it is garbage. That limits the write
/// amplification on a nearly full device.
const GARBAGE_DIVISOR: usize = 8;

/// A block that could not be emptied is skipped for this many steps.
const RETRY_STEPS: u64 = 64;

/// One scan of the block table selects up to this many blocks.
const CANDIDATES_MAX: usize = 256;

/// The caller's map from keys to locations. It is asked about all records of a block at once.
pub trait Index {
    /// Returns for each record whether its key refers to its location.
    fn contains(&mut self, records: &[(&[u8], Location)]) -> Vec<bool>;

    /// Makes each key refer to its location in `new` if it still refers to the old one, atomically
    /// for that key. Returns for each record whether it did. The defragmenter releases the location
    /// that is no longer used.
    fn replace(&mut self, records: &[(&[u8], Location)], new: &[Location]) -> Vec<bool>;
}

/// The reason that a step failed. No record has been moved or lost.
#[derive(Debug, thiserror::Error)]
pub enum DefragError {
    #[error("read error: {0}")]
    Read(io::Error),
    #[error("the block at offset {offset} has a damaged record that is still in use")]
    Damaged { offset: u64 },
    #[error(transparent)]
    Append(#[from] AppendError),
}

/// Defragments one log. A log must have at most one, because it uses the reserved blocks.
pub struct Defragmenter {
    log: Arc<BlockLog>,
    /// Records that survive tend to live long, so they get blocks of their own.
    appender: Appender,
    /// The next blocks to empty with their generations, the best one last.
    candidates: Vec<(u32, u64)>,
    steps: u64,
    /// For generations of blocks that were not emptied, the step at which they are tried again.
    retry_at: HashMap<u64, u64>,
}

impl Defragmenter {
    pub fn new(log: Arc<BlockLog>) -> Self {
        let appender = Appender::for_defragmentation(log.clone());
        Self { log, appender, candidates: Vec::new(), steps: 0, retry_at: HashMap::new() }
    }

    /// Empties one block if few are free. Returns `false` if there is nothing to do or to gain. It
    /// blocks for one read and one or two writes.
    ///
    /// A record that `index` does not contain stays where it is until it is released. A block with
    /// a damaged live record is left alone, because moving the others would use space and free
    /// none.
    pub fn step(&mut self, index: &mut impl Index) -> Result<bool, DefragError> {
        self.steps += 1;
        let blocks = &self.log.blocks;
        let wanted = RESERVED_BLOCKS + FREE_BLOCKS_MIN.max(blocks.count() / FREE_DIVISOR);
        if blocks.free_count() >= wanted || self.log.is_restoring.load(Ordering::Acquire) {
            self.candidates.clear();
            return Ok(false);
        }
        let Some(block) = self.pin_next_block() else { return Ok(false) };
        let result = self.move_records(block, index);
        if self.log.blocks.live_bytes(block) > 0 {
            self.retry_at.insert(self.log.blocks.generation(block), self.steps + RETRY_STEPS);
        }
        self.log.blocks.remove(block, PIN);
        result.map(|()| true)
    }

    fn pin_next_block(&mut self) -> Option<u32> {
        loop {
            if self.candidates.is_empty() {
                self.find_candidates();
            }
            let ((block, generation), blocks) = (self.candidates.pop()?, &self.log.blocks);
            if blocks.try_pin_closed(block) {
                if blocks.generation(block) == generation {
                    return Some(block);
                }
                blocks.remove(block, PIN);
            }
        }
    }

    /// Selects the closed blocks with the fewest live bytes.
    fn find_candidates(&mut self) {
        self.retry_at.retain(|_, step| *step > self.steps);
        let (blocks, garbage_min) = (&self.log.blocks, self.log.block_bytes / GARBAGE_DIVISOR);
        let candidate = |block: u32| {
            let (live, generation) = (blocks.live_bytes(block), blocks.generation(block));
            // The unused end of a block counts only if the block was closed early, by a restart.
            let (used, size) = (blocks.used_bytes(block), self.log.block_bytes);
            let reclaimable = if used < size / 4 { size } else { used };
            // Moving the records adds up to a page of padding again.
            let gain = reclaimable.saturating_sub(live.next_multiple_of(PAGE_BYTES));
            let is_wanted = live > 0 && gain >= garbage_min && !blocks.is_open(block);
            (is_wanted && !self.retry_at.contains_key(&generation))
                .then_some((live, block, generation))
        };
        let mut found: Vec<_> = (0..blocks.count()).filter_map(candidate).collect();
        found.sort_unstable();
        found.truncate(
            CANDIDATES_MAX.min(1 + blocks.count() as usize / (4 * FREE_DIVISOR) as usize),
        );
        self.candidates =
            found.iter().rev().map(|(_, block, generation)| (*block, *generation)).collect();
    }

    fn move_records(&mut self, block: u32, index: &mut impl Index) -> Result<(), DefragError> {
        let (log, block_offset) = (&*self.log, self.log.block_offset(block));
        let mut bytes = AlignedBuffer::new(log.blocks.used_bytes(block), PAGE_BYTES);
        log.device.read_at(&mut bytes, block_offset).map_err(DefragError::Read)?;
        let (mut found, mut values, mut rest) = (Vec::new(), Vec::new(), &mut bytes[..]);
        let (mut offset, mut is_damaged) = (block_offset, false);
        while !rest.is_empty() {
            let parts = record::decode(rest, log.cipher(block, offset));
            // Padding and damage are skipped in small steps, until a checksum matches again.
            let size = parts.as_ref().map_or(RECORD_ALIGNMENT, record::Parts::size);
            let passed = &*rest.split_off_mut(..size).expect("the block ends with a whole page");
            if let Some(parts) = parts {
                found.push((&passed[parts.key], Location::new(offset, size)));
                values.push(&passed[parts.value]);
            } else {
                // Padding consists of zeros, and never starts a page.
                is_damaged |=
                    offset.is_multiple_of(PAGE_BYTES as u64) || passed != [0; RECORD_ALIGNMENT];
            }
            offset += size as u64;
        }
        let (mut live, mut records) = (Vec::new(), Vec::new());
        for ((record, value), is_live) in found.iter().zip(values).zip(index.contains(&found)) {
            if is_live {
                live.push(*record);
                records.push((record.0, value));
            }
        }
        let found_bytes: usize = live.iter().map(|(_, location)| location.size()).sum();
        if is_damaged && found_bytes < log.blocks.live_bytes(block) {
            return Err(DefragError::Damaged { offset: block_offset });
        }
        let new_locations = self.appender.append(&records)?;
        let replaced = index.replace(&live, &new_locations);
        for (((_, old), new), is_replaced) in live.into_iter().zip(new_locations).zip(replaced) {
            log.release(if is_replaced { old } else { new });
        }
        Ok(())
    }
}
