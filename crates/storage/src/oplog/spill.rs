//! Moves the oldest part of the log to spill files while a slow reader still needs it.
//!
//! Spilled chunks always form a prefix of the retained log, which ends at `Tail::spilled_end`.

use std::io;

use tsubame_base::shared_bytes::SharedBytes;
use tsubame_base::sys::{Extent, SpillArea};

use super::{Oplog, Tail};

/// A chunk of the log, in memory or in a spill file.
#[derive(Debug, Clone)]
pub(super) enum Chunk {
    Memory(SharedBytes),
    Disk(Extent),
}

impl Chunk {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Memory(bytes) => bytes.len(),
            Self::Disk(extent) => extent.size(),
        }
    }

    /// Returns the memory used by the chunk, in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::Memory(bytes) => bytes.heap_bytes(),
            Self::Disk(_) => 0,
        }
    }

    /// Returns the bytes starting at `from`. `max` limits the length only for a chunk on disk.
    pub(super) fn slice(&self, from: usize, max: usize) -> Self {
        match self {
            Self::Memory(bytes) => Self::Memory(bytes.slice(from..bytes.len())),
            Self::Disk(extent) => Self::Disk(extent.slice(from, max)),
        }
    }

    /// Returns the bytes, reading them from disk if necessary.
    pub(super) fn load(self) -> io::Result<SharedBytes> {
        match self {
            Self::Memory(bytes) => Ok(bytes),
            Self::Disk(extent) => Ok(extent.read()?.into()),
        }
    }
}

impl Tail {
    /// Returns the retained bytes in memory and on disk.
    fn sizes(&self) -> (u64, u64) {
        let on_disk = self.closed.spilled_end.saturating_sub(self.closed.start);
        (self.end() - self.closed.start - on_disk, on_disk)
    }

    /// Returns the index, end offset and bytes of the oldest closed chunk that is in memory.
    fn oldest_in_memory(&self) -> Option<(usize, u64, SharedBytes)> {
        let index = self.closed.chunks.partition_point(|(end, _)| *end <= self.closed.spilled_end);
        match self.closed.chunks.get(index)? {
            (end, Chunk::Memory(bytes)) => Some((index, *end, bytes.clone())),
            (_, Chunk::Disk(_)) => None,
        }
    }
}

impl Oplog {
    /// Returns the retained bytes in memory and on disk.
    pub fn sizes(&self) -> (u64, u64) {
        self.lock_tail().sizes()
    }

    /// Moves the oldest chunks to disk until at most `memory_max` bytes are left in memory. Chunks
    /// that end after `offset_max` stay in memory. Appends do not wait for the disk.
    pub fn spill(&self, memory_max: u64, offset_max: u64, area: &SpillArea) -> io::Result<()> {
        self.spill_and_account(memory_max, offset_max, area, |free| free())
    }

    /// Like [`Oplog::spill`]. The step that frees a spilled chunk is passed to `account`, which
    /// must run it and can measure the freed memory. Disk writes happen outside `account`.
    pub fn spill_and_account(
        &self,
        memory_max: u64,
        offset_max: u64,
        area: &SpillArea,
        account: impl Fn(Box<dyn FnOnce() + '_>),
    ) -> io::Result<()> {
        let mut writer = self.spill_writer.lock();
        loop {
            let tail = self.lock_tail();
            let oldest = tail.oldest_in_memory().filter(|_| tail.sizes().0 > memory_max);
            drop(tail);
            let Some((_, _, bytes)) = oldest.filter(|(_, end, _)| *end <= offset_max) else {
                return Ok(());
            };
            let extent = writer.append(area, &bytes)?;
            account(Box::new(move || {
                let mut tail = self.lock_tail();
                // The chunk may have been trimmed during the write, or the log restarted.
                if let Some((index, end, current)) = tail.oldest_in_memory()
                    && current.as_ptr() == bytes.as_ptr()
                {
                    tail.closed.chunks[index].1 = Chunk::Disk(extent);
                    tail.closed.chunk_bytes -= bytes.heap_bytes();
                    tail.closed.spilled_end = end;
                    self.publish(&tail);
                }
            }));
        }
    }

    /// Frees the spill files, and cuts off the readers that still need them.
    pub fn discard_spilled(&self) {
        let spilled_end = self.lock_tail().closed.spilled_end;
        self.discard_before(spilled_end);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// A reader receives all bytes in order, whether they are in memory or on disk.
    #[test]
    fn slow_reader_reads_spilled_chunks() {
        let oplog = Arc::new(Oplog::default());
        let mut reader = oplog.read_from(0, || {}).expect("offset 0 is retained");
        let (mut expected, mut seen) = (Vec::new(), Vec::new());
        for n in 0..200_000u32 {
            oplog.append_raw(&n.to_le_bytes().repeat(10));
            expected.extend(n.to_le_bytes().repeat(10));
            if n % 10_000 == 0 {
                oplog
                    .spill(1 << 20, u64::MAX, &SpillArea::for_test(0))
                    .expect("the spill succeeds");
                reader.read(100_000).iter().for_each(|part| seen.extend_from_slice(part));
            }
        }
        let (in_memory, on_disk) = oplog.sizes();
        assert!(in_memory < 2 << 20, "{in_memory} bytes in memory");
        assert!(on_disk > 4 << 20, "{on_disk} bytes on the disk");
        loop {
            let parts = reader.read(100_000);
            if parts.is_empty() {
                break;
            }
            parts.iter().for_each(|part| seen.extend_from_slice(part));
        }
        assert!(seen == expected, "{} of {} bytes", seen.len(), expected.len());
        oplog.trim(0);
        assert_eq!(oplog.sizes().1, 0, "no reader needs the spill files");
    }

    /// The AOF writer is a reader at `offset_max`: it must never depend on a spill file.
    #[test]
    fn discarding_spill_files_cuts_off_only_their_readers() {
        let oplog = Arc::new(Oplog::default());
        let mut replica = oplog.read_from(0, || {}).expect("the log starts there");
        oplog.append_raw(&vec![1; 1_000_000]);
        let mut aof = oplog.read_from(1_000_000, || {}).expect("the log ends there");
        oplog.append_raw(&vec![2; 1_000_000]);
        oplog.spill(0, aof.position(), &SpillArea::for_test(0)).expect("the spill succeeds");
        assert!((500_000..=1_000_000).contains(&oplog.sizes().1), "{:?}", oplog.sizes());

        oplog.discard_spilled();
        assert_eq!(oplog.sizes().1, 0);
        assert!(replica.is_cut_off() && replica.read(usize::MAX).is_empty());
        let parts = aof.read(usize::MAX);
        assert!(parts.iter().flat_map(|part| part.iter()).eq(&vec![2; 1_000_000]));
    }
}
