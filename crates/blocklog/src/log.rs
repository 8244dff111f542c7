//! Opens a block log, and maps locations to blocks.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::RwLock;

use crate::append::RESERVED_BLOCKS;
use crate::blocks::{Blocks, PIN};
use crate::cipher::{Cipher, Key};
use crate::defrag::FREE_BLOCKS_MIN;
use crate::device::{Device, PAGE_BYTES};
use crate::record::{DEVICE_BYTES_MAX, HEADER_BYTES};
use crate::seal::SealedState;
use crate::superblock::{self, RESERVED_BYTES};
use crate::{Location, PinnedRecord, RestoredBlocks};

const BLOCK_BYTES_MAX: usize = 8 << 20;

/// A smaller log would consist mostly of open and reserved blocks.
const BLOCKS_MIN: u64 = 16;

/// The reason that a device cannot be used. It has not been changed, except after an I/O error.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("it holds other data. Use a new file, or erase its first and its last mebibyte")]
    ForeignData,
    #[error("it is in use by another process or by the operating system")]
    InUse,
    #[error("it is neither a regular file nor a block device")]
    UnsupportedType,
    #[error("the size must be between {min} and {max} bytes")]
    Size { min: u64, max: u64 },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The use of space at one time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    pub blocks: u32,
    pub free_blocks: u32,
    /// The size of the records that have not been released, counted once for each owner.
    pub live_bytes: u64,
}

/// A device that is divided into blocks of records. It can be used from any thread.
pub struct BlockLog {
    pub(crate) device: Arc<dyn Device>,
    pub(crate) blocks: Blocks,
    pub(crate) block_bytes: usize,
    pub(crate) key: Key,
    /// Shared by the appends, and taken exclusively to seal the log.
    pub(crate) writes: RwLock<()>,
    /// A [`RestoredBlocks`] exists, so the live bytes of the blocks are not known yet.
    pub(crate) is_restoring: AtomicBool,
}

impl BlockLog {
    /// Creates an empty log in the first `bytes` of the device, and discards any earlier log on it.
    ///
    /// # Panics
    /// Unless `block_bytes` is a power of two from 4 KiB to 8 MiB.
    pub fn open(
        device: Arc<dyn Device>,
        bytes: u64,
        block_bytes: usize,
    ) -> Result<Arc<Self>, OpenError> {
        Self::reopen(device, bytes, block_bytes, &[]).map(|(log, _)| log)
    }

    /// Like [`BlockLog::open`], but keeps the records if `state` is from the last use of the
    /// device, and the sizes are the same.
    pub fn reopen(
        device: Arc<dyn Device>,
        bytes: u64,
        block_bytes: usize,
        state: &[u8],
    ) -> Result<(Arc<Self>, Option<RestoredBlocks>), OpenError> {
        assert!(block_bytes.is_power_of_two());
        assert!((PAGE_BYTES..=BLOCK_BYTES_MAX).contains(&block_bytes));
        let size_for = |blocks: u64| RESERVED_BYTES + blocks * block_bytes as u64;
        let min = size_for(BLOCKS_MIN);
        let max = size_for(u32::MAX.into()).min(DEVICE_BYTES_MAX).min(device.size_max()?);
        if !(min..=max).contains(&bytes) {
            return Err(OpenError::Size { min, max });
        }
        let seal_id = superblock::read(&*device)?.ok_or(OpenError::ForeignData)?;
        let count = (bytes - RESERVED_BYTES) / block_bytes as u64;
        let old_size = device.size()?;
        let sealed = SealedState::parse(state, [seal_id, block_bytes as u64, count]);
        let sealed = sealed.filter(|_| old_size >= size_for(count));
        if seal_id != 0 {
            // Allocating may truncate the file.
            superblock::write(&*device, 0)?;
        }
        device.allocate(size_for(count))?;
        superblock::write(&*device, 0)?;
        if sealed.is_none() && old_size > RESERVED_BYTES {
            // This empties a file, whose records an earlier version may have left unencrypted.
            device.allocate(RESERVED_BYTES)?;
            device.allocate(size_for(count))?;
        }
        let blocks = Blocks::new(count as u32);
        let (writes, is_restoring) = (RwLock::new(()), AtomicBool::new(false));
        let key = sealed.as_ref().map_or_else(rand::random, |it| it.key);
        let log = Arc::new(Self { device, blocks, block_bytes, key, writes, is_restoring });
        let restored = sealed.map(|it| log.restore(&it));
        Ok((log, restored))
    }

    pub fn block_bytes(&self) -> usize {
        self.block_bytes
    }

    /// Returns the limit for the length of a key plus the length of its value.
    pub fn payload_bytes_max(&self) -> usize {
        self.block_bytes - HEADER_BYTES
    }

    /// Keeps a record readable, even after it is released or moved.
    ///
    /// The record must be live during this call. The lock that guards the caller's index normally
    /// ensures that.
    pub fn pin(self: &Arc<Self>, location: Location) -> PinnedRecord {
        self.blocks.add(self.block_of(location), PIN);
        PinnedRecord { log: self.clone(), location }
    }

    /// Adds an owner to a live record, which then needs one more [`BlockLog::release`]. Unlike a
    /// pin, this needs no handle. A record can have up to 32 owners.
    pub fn retain(&self, location: Location) {
        self.blocks.add(self.block_of(location), location.size() as u64);
    }

    /// Marks a record as garbage. Call this exactly once for each owner. It does no I/O.
    pub fn release(&self, location: Location) {
        self.blocks.remove(self.block_of(location), location.size() as u64);
    }

    /// Returns `true` if appenders can open at least as many blocks as defragmentation always keeps
    /// free.
    pub fn has_room(&self) -> bool {
        self.blocks.free_count() >= RESERVED_BLOCKS + FREE_BLOCKS_MIN
    }

    /// Takes time in proportion to the number of blocks.
    pub fn usage(&self) -> Usage {
        let blocks = self.blocks.count();
        let live_bytes = (0..blocks).map(|block| self.blocks.live_bytes(block) as u64).sum();
        Usage { blocks, free_blocks: self.blocks.free_count(), live_bytes }
    }

    pub(crate) fn block_of(&self, location: Location) -> u32 {
        ((location.offset() - RESERVED_BYTES) / self.block_bytes as u64) as u32
    }

    pub(crate) fn block_offset(&self, block: u32) -> u64 {
        RESERVED_BYTES + u64::from(block) * self.block_bytes as u64
    }

    /// Returns the cipher of a record in a block that is in use.
    pub(crate) fn cipher(&self, block: u32, offset: u64) -> Cipher<'_> {
        Cipher { key: &self.key, generation: self.blocks.generation(block), offset }
    }
}
