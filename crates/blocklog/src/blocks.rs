//! The state of the blocks: which are free, and what keeps the others in use.
//!
//! A block is in use while it is open, has live records or is pinned. All three are counted in one
//! atomic word, and the thread that takes that word to zero frees the block.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;

/// The parts of [`Block::references`]: the bytes of live records, the pins, and the open flag.
const LIVE_MASK: u64 = (1 << 28) - 1;
pub(crate) const PIN: u64 = 1 << 28;
pub(crate) const OPEN: u64 = 1 << 63;

#[derive(Debug, Default)]
struct Block {
    references: AtomicU64,
    /// The nonce of its records, and a part of their checksum seed. It is random, and changes
    /// whenever the block is opened.
    generation: AtomicU64,
    /// The length of the written part. It is final once the block is not open.
    used_bytes: AtomicU32,
}

#[derive(Debug)]
pub(crate) struct Blocks {
    blocks: Box<[Block]>,
    /// Blocks are reused in the order in which they became free, which spreads the writes.
    free: Mutex<VecDeque<u32>>,
}

impl Blocks {
    pub(crate) fn new(count: u32) -> Self {
        let blocks = (0..count).map(|_| Block::default()).collect();
        Self { blocks, free: Mutex::new((0..count).collect()) }
    }

    /// Sets the generation and the used bytes of all blocks, which must be free. Those with used
    /// bytes are then closed and have one [`PIN`].
    pub(crate) fn restore(&self, states: &[[u64; 2]]) {
        self.free.lock().retain(|number| {
            let ([generation, used_bytes], block) = (states[*number as usize], self.get(*number));
            block.generation.store(generation, Ordering::Relaxed);
            block.used_bytes.store(used_bytes as u32, Ordering::Relaxed);
            block.references.store(if used_bytes > 0 { PIN } else { 0 }, Ordering::Release);
            used_bytes == 0
        });
    }

    pub(crate) fn count(&self) -> u32 {
        self.blocks.len() as u32
    }

    pub(crate) fn free_count(&self) -> u32 {
        self.free.lock().len() as u32
    }

    /// Opens a free block, unless at most `reserved` are left.
    pub(crate) fn open(&self, reserved: u32) -> Option<u32> {
        let mut free = self.free.lock();
        let number = if free.len() > reserved as usize { free.pop_front()? } else { return None };
        let block = self.get(number);
        block.generation.store(rand::random(), Ordering::Relaxed);
        block.used_bytes.store(0, Ordering::Relaxed);
        block.references.store(OPEN, Ordering::Release);
        Some(number)
    }

    /// Adds live bytes or a [`PIN`] to a block that the caller knows to be in use.
    pub(crate) fn add(&self, number: u32, amount: u64) {
        let before = self.get(number).references.fetch_add(amount, Ordering::Relaxed);
        assert_ne!(before, 0, "block {number} is free");
    }

    /// Removes live bytes, a [`PIN`] or the [`OPEN`] flag.
    pub(crate) fn remove(&self, number: u32, amount: u64) {
        let before = self.get(number).references.fetch_sub(amount, Ordering::AcqRel);
        assert!(before & LIVE_MASK >= amount & LIVE_MASK, "a record was released twice");
        if before == amount {
            self.free.lock().push_back(number);
        }
    }

    /// Pins a block if it is closed and has live records.
    pub(crate) fn try_pin_closed(&self, number: u32) -> bool {
        let pin = |word: u64| (word & OPEN == 0 && word & LIVE_MASK > 0).then_some(word + PIN);
        self.get(number).references.fetch_update(Ordering::Acquire, Ordering::Relaxed, pin).is_ok()
    }

    pub(crate) fn live_bytes(&self, number: u32) -> usize {
        (self.get(number).references.load(Ordering::Relaxed) & LIVE_MASK) as usize
    }

    pub(crate) fn is_open(&self, number: u32) -> bool {
        self.get(number).references.load(Ordering::Relaxed) & OPEN != 0
    }

    pub(crate) fn used_bytes(&self, number: u32) -> usize {
        self.get(number).used_bytes.load(Ordering::Relaxed) as usize
    }

    pub(crate) fn set_used_bytes(&self, number: u32, bytes: usize) {
        self.get(number).used_bytes.store(bytes as u32, Ordering::Relaxed);
    }

    pub(crate) fn generation(&self, number: u32) -> u64 {
        self.get(number).generation.load(Ordering::Relaxed)
    }

    fn get(&self, number: u32) -> &Block {
        &self.blocks[number as usize]
    }
}
