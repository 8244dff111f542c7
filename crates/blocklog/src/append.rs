//! Writes records to open blocks.

use std::io;
use std::sync::Arc;

use crate::blocks::OPEN;
use crate::device::PAGE_BYTES;
use crate::{AlignedBuffer, BlockLog, Location, record};

/// The blocks that only defragmentation may open, so that it can run on a full device.
pub(crate) const RESERVED_BLOCKS: u32 = 2;

/// The reason that an append stored nothing.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    #[error("the device is full")]
    Full,
    #[error("the record is larger than a block")]
    TooLarge,
    #[error("write error: {0}")]
    Io(#[from] io::Error),
}

/// Appends to a block of its own. Each writing thread has one.
pub struct Appender {
    log: Arc<BlockLog>,
    block: Option<u32>,
    /// The number of free blocks that this appender must leave.
    reserved_blocks: u32,
}

impl Appender {
    pub fn new(log: Arc<BlockLog>) -> Self {
        Self { log, block: None, reserved_blocks: RESERVED_BLOCKS }
    }

    pub(crate) fn for_defragmentation(log: Arc<BlockLog>) -> Self {
        Self { log, block: None, reserved_blocks: 0 }
    }

    /// Stores all keys and values, or none, and returns their locations. It blocks until the device
    /// has accepted them.
    ///
    /// Each call ends at a multiple of 4 KiB, so that no page with live records is written again.
    /// Pass many records at once to keep that padding small.
    pub fn append(&mut self, records: &[(&[u8], &[u8])]) -> Result<Vec<Location>, AppendError> {
        if records.iter().any(|(key, value)| record::size(key, value) > self.log.block_bytes) {
            return Err(AppendError::TooLarge);
        }
        let log = self.log.clone();
        let _writing = log.writes.read();
        let mut locations = Vec::with_capacity(records.len());
        while locations.len() < records.len() {
            if let Err(error) = self.write_prefix(&records[locations.len()..], &mut locations) {
                locations.into_iter().for_each(|location| self.log.release(location));
                return Err(error);
            }
        }
        Ok(locations)
    }

    /// Closes the open block, so that it can be freed or defragmented. Its rest stays unused.
    pub fn close_block(&mut self) {
        if let Some(block) = self.block.take() {
            self.log.blocks.remove(block, OPEN);
        }
    }

    /// Writes as many records as fit into one block, which is at least one.
    fn write_prefix(
        &mut self,
        records: &[(&[u8], &[u8])],
        locations: &mut Vec<Location>,
    ) -> Result<(), AppendError> {
        let block = self.block_with_room(record::size(records[0].0, records[0].1))?;
        let (log, first) = (&*self.log, locations.len());
        let used = log.blocks.used_bytes(block);
        let (offset, mut len) = (log.block_offset(block) + used as u64, 0);
        for size in records.iter().map(|(key, value)| record::size(key, value)) {
            if used + len + size > log.block_bytes {
                break;
            }
            locations.push(Location::new(offset + len as u64, size));
            len += size;
        }
        log.blocks.add(block, len as u64);
        let mut buffer = AlignedBuffer::new(len.next_multiple_of(PAGE_BYTES), PAGE_BYTES);
        for ((key, value), location) in records.iter().zip(&locations[first..]) {
            let out = &mut buffer[(location.offset() - offset) as usize..];
            record::encode(out, key, value, log.cipher(block, location.offset()));
        }
        if let Err(error) = log.device.write_at(&buffer, offset) {
            // The fault may be in this part of the device. Counting the rest of the block as used
            // lets defragmentation reclaim it.
            log.blocks.set_used_bytes(block, log.block_bytes);
            self.close_block();
            return Err(error.into());
        }
        log.blocks.set_used_bytes(block, used + buffer.len());
        Ok(())
    }

    fn block_with_room(&mut self, bytes: usize) -> Result<u32, AppendError> {
        let has_room =
            |block: &u32| self.log.blocks.used_bytes(*block) + bytes <= self.log.block_bytes;
        if let Some(block) = self.block.filter(has_room) {
            return Ok(block);
        }
        self.close_block();
        self.block = self.log.blocks.open(self.reserved_blocks);
        self.block.ok_or(AppendError::Full)
    }
}

impl Drop for Appender {
    fn drop(&mut self) {
        self.close_block();
    }
}
