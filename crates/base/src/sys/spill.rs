//! Spill files: unnamed temporary files that hold buffered data for a slow consumer.
//!
//! Spill files share a file system with the AOF and the RDB file, so every write first checks that
//! it leaves a reserve of free space. See `docs/internals/buffers.md`.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

/// A new spill file (segment) is started when the current one reaches this size, or an eighth of
/// the live data if that is more. Consumed data is thus freed in steps, and the number of open
/// files grows only logarithmically.
const SEGMENT_BYTES_MIN: u64 = 64 << 20;

/// A directory for spill files, and the free space that they must leave in it.
#[derive(Debug, Clone)]
pub struct SpillArea {
    pub dir: PathBuf,
    /// A write is refused if it would leave less free space than this.
    pub write_reserve_bytes: u64,
    /// Existing spill files must be released if there is less free space than this.
    pub keep_reserve_bytes: u64,
}

impl SpillArea {
    /// Returns the size of the file system, or 0 if it is unknown.
    pub fn capacity_bytes(&self) -> u64 {
        rustix::fs::statvfs(&self.dir).map_or(0, |fs| fs.f_blocks.saturating_mul(fs.f_frsize))
    }

    /// Returns `true` if the disk is so full that existing spill files must be released.
    pub fn must_release(&self) -> bool {
        self.free_bytes().is_ok_and(|free| free < self.keep_reserve_bytes)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let fs = rustix::fs::statvfs(&self.dir)?;
        Ok(fs.f_bavail.saturating_mul(fs.f_frsize))
    }

    fn check_free_space(&self, len: usize) -> io::Result<()> {
        let reserve = self.write_reserve_bytes;
        if reserve > 0 && self.free_bytes()?.saturating_sub(len as u64) < reserve {
            let text = format!("the last {reserve} bytes of the disk are reserved for persistence");
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        Ok(())
    }

    fn create_file(&self) -> io::Result<File> {
        let name = format!("temp-{}-{:08x}.spool", std::process::id(), rand::random::<u32>());
        let path = self.dir.join(name);
        let file = File::options().read(true).write(true).create_new(true).open(&path)?;
        fs::remove_file(&path)?;
        Ok(file)
    }
}

/// Appends to a series of spill files. Each file is closed when its last [`Extent`] is dropped.
#[derive(Debug, Default)]
pub struct SpillWriter {
    current: Weak<Segment>,
    /// The total size of this writer's open files.
    live_bytes: Arc<AtomicU64>,
}

impl SpillWriter {
    pub fn append(&mut self, area: &SpillArea, bytes: &[u8]) -> io::Result<Extent> {
        area.check_free_space(bytes.len())?;
        let size_max = SEGMENT_BYTES_MIN.max(self.live_bytes.load(Ordering::Relaxed) / 8);
        let has_space = |segment: &Arc<Segment>| segment.len.load(Ordering::Relaxed) < size_max;
        let segment = match self.current.upgrade().filter(has_space) {
            Some(segment) => segment,
            None => Arc::new(Segment {
                file: area.create_file()?,
                len: AtomicU64::new(0),
                live_bytes: self.live_bytes.clone(),
            }),
        };
        self.current = Arc::downgrade(&segment);
        let offset = segment.len.load(Ordering::Relaxed);
        segment.file.write_all_at(bytes, offset)?;
        segment.len.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.live_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(Extent { segment, offset, len: bytes.len() })
    }
}

/// A range of bytes in a spill file.
#[derive(Debug, Clone)]
pub struct Extent {
    segment: Arc<Segment>,
    offset: u64,
    len: usize,
}

impl Extent {
    pub fn size(&self) -> usize {
        self.len
    }

    /// Returns the sub-extent of at most `len_max` bytes that starts at `from`.
    pub fn slice(&self, from: usize, len_max: usize) -> Self {
        let (offset, len) = (self.offset + from as u64, (self.len - from).min(len_max));
        Self { segment: self.segment.clone(), offset, len }
    }

    pub fn read(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.len];
        self.segment.file.read_exact_at(&mut bytes, self.offset)?;
        Ok(bytes)
    }
}

#[derive(Debug)]
struct Segment {
    file: File,
    len: AtomicU64,
    live_bytes: Arc<AtomicU64>,
}

impl Drop for Segment {
    fn drop(&mut self) {
        self.live_bytes.fetch_sub(*self.len.get_mut(), Ordering::Relaxed);
    }
}

impl SpillArea {
    /// Returns an area in the temporary directory, for tests.
    #[doc(hidden)]
    pub fn for_test(reserve_bytes: u64) -> Self {
        let dir = std::env::temp_dir();
        Self { dir, write_reserve_bytes: reserve_bytes, keep_reserve_bytes: reserve_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_closed_when_its_last_extent_is_dropped() {
        let (area, mut writer) = (SpillArea::for_test(0), SpillWriter::default());
        let first = writer.append(&area, b"first").expect("the disk has room");
        let second = writer.append(&area, b"second").expect("the disk has room");
        assert!(Arc::ptr_eq(&first.segment, &second.segment));
        assert_eq!(second.slice(1, 3).read().expect("it was written"), b"eco");
        drop(first);
        assert_eq!(writer.live_bytes.load(Ordering::Relaxed), 11);
        drop(second);
        assert_eq!(writer.live_bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_write_into_the_reserve_is_refused() {
        let area = SpillArea::for_test(u64::MAX);
        let error = SpillWriter::default().append(&area, b"x").expect_err("all space is reserved");
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        assert!(area.must_release());
        assert!(!SpillArea::for_test(0).must_release());
    }
}
