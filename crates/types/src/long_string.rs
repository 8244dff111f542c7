//! A string in a buffer that requests and replies can share, and its incremental snapshot.
//!
//! A writer first saves the pages that it changes, unless the snapshot has passed them. In RDB, the
//! compressed length precedes the data. A snapshot that compresses therefore makes two passes, and
//! the first one only *measures*.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::{Deref, Range};
use std::sync::Arc;

use tsubame_base::shared_bytes::SharedBytes;

use crate::lzf;
use crate::snapshot::{IncrementalSnapshot, SnapshotPart, SnapshotSink};

/// A snapshot shares the buffer of a shorter string, which a writer then copies as a whole.
const LARGE_BYTES_MIN: usize = 1 << 20;

const PAGE_BYTES: usize = 4096;
const PIECE_BYTES: usize = 8 * PAGE_BYTES;
/// A piece counts as this many elements of a collection.
const PIECE_ELEMENTS: usize = 64;

/// The first pass keeps this much of its output for the second.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// The first pass releases no page. If writers save more than this, the string is written without
/// compression, so that they do not have to wait for that pass.
const MEASURING_PAGES_MAX: usize = (4 << 20) / PAGE_BYTES;

pub struct LongString {
    bytes: SharedBytes,
    snapshot: Option<Box<StringSnapshot>>,
}

struct StringSnapshot {
    sink: Arc<dyn SnapshotSink>,
    /// The length at the snapshot point.
    len: usize,
    pass: Pass,
    /// The offset of the next piece.
    cursor: usize,
    /// The original contents of changed pages, by offset.
    saved: BTreeMap<usize, Box<[u8]>>,
    /// The first pieces, compressed.
    kept: VecDeque<Box<[u8]>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Measuring { lzf_len: usize },
    Compressing,
    Copying,
}

impl LongString {
    /// See [`SharedBytes::write_at`].
    pub fn write_at(&mut self, at: usize, patch: &[u8]) {
        self.save(at..at + patch.len());
        self.bytes.write_at(at, patch);
    }

    /// Returns the bytes for a change that stays within `ranges`.
    pub fn bytes_mut(&mut self, ranges: impl Iterator<Item = Range<usize>>) -> &mut [u8] {
        ranges.for_each(|range| self.save(range));
        self.bytes.bytes_mut()
    }

    pub fn truncate(&mut self, len: usize) {
        self.save(len..self.len());
        self.bytes = self.bytes.slice(0..len);
    }

    /// See [`SharedBytes::try_overwrite`]. Fails during a snapshot.
    pub fn try_overwrite(&mut self, bytes: &[u8]) -> bool {
        self.snapshot.is_none() && self.bytes.try_overwrite(bytes)
    }

    #[inline]
    fn save(&mut self, range: Range<usize>) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.save(&self.bytes, range);
        }
    }
}

impl StringSnapshot {
    #[cold]
    fn save(&mut self, bytes: &[u8], range: Range<usize>) {
        let copied = if matches!(self.pass, Pass::Measuring { .. }) { 0 } else { self.cursor };
        let (start, end) = (range.start.max(copied), range.end.min(self.len));
        for at in (start - start % PAGE_BYTES..end).step_by(PAGE_BYTES).filter(|_| start < end) {
            let page = || bytes[at..self.len.min(at + PAGE_BYTES)].into();
            self.sink.measure_retained(|| _ = self.saved.entry(at).or_insert_with(page));
        }
    }

    /// Handles the next piece of the live string `bytes`. Returns `true` after the last one.
    fn step(&mut self, bytes: &[u8]) -> bool {
        let range = self.cursor..self.len.min(self.cursor + PIECE_BYTES);
        self.cursor = range.end;
        if let Pass::Measuring { lzf_len } = self.pass {
            self.measure(&compressed(&self.original(bytes, range)), lzf_len);
            return false;
        }
        match self.kept.pop_front() {
            Some(piece) => {
                self.sink.write_part(SnapshotPart::StringPiece(&piece));
                self.sink.measure_retained(|| drop(piece));
            }
            None => {
                let piece = self.original(bytes, range.clone());
                let piece = if self.pass == Pass::Copying { piece } else { compressed(&piece) };
                self.sink.write_part(SnapshotPart::StringPiece(&piece));
            }
        }
        self.sink.measure_retained(|| {
            range.step_by(PAGE_BYTES).for_each(|at| _ = self.saved.remove(&at))
        });
        self.cursor == self.len
    }

    /// Counts a compressed piece that follows `before` such bytes.
    fn measure(&mut self, piece: &[u8], before: usize) {
        let lzf_len = before + piece.len();
        if lzf_len <= KEPT_BYTES_MAX {
            self.sink.measure_retained(|| self.kept.push_back(piece.into()));
        }
        self.pass = Pass::Measuring { lzf_len };
        if self.cursor == self.len {
            self.start_output(Some(lzf_len).filter(|it| *it < self.len));
        }
    }

    fn start_output(&mut self, lzf_len: Option<usize>) {
        self.sink.write_part(SnapshotPart::StringHeader { len: self.len, lzf_len });
        (self.pass, self.cursor) = (lzf_len.map_or(Pass::Copying, |_| Pass::Compressing), 0);
        if lzf_len.is_none() {
            self.sink.measure_retained(|| self.kept.clear());
        }
    }

    /// Returns some whole pages as they were at the snapshot point.
    fn original(&self, bytes: &[u8], range: Range<usize>) -> Vec<u8> {
        let mut piece = Vec::with_capacity(range.len());
        for at in range.step_by(PAGE_BYTES) {
            let live = || &bytes[at..self.len.min(at + PAGE_BYTES)];
            piece.extend_from_slice(self.saved.get(&at).map_or_else(live, Box::as_ref));
        }
        piece
    }
}

fn compressed(piece: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(piece.len());
    lzf::compress_piece(piece, &mut out);
    out
}

impl IncrementalSnapshot for LongString {
    fn is_large(&self) -> bool {
        self.len() >= LARGE_BYTES_MIN
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        let (len, pass) = (self.len(), Pass::Measuring { lzf_len: 0 });
        let (saved, kept) = Default::default();
        let snapshot = StringSnapshot { sink, len, pass, cursor: 0, saved, kept };
        self.snapshot = Some(Box::new(snapshot));
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        self.snapshot.as_ref().map(|snapshot| &snapshot.sink)
    }

    fn snapshot_step(&mut self, count: usize) -> bool {
        let Some(snapshot) = &mut self.snapshot else { return true };
        let is_busy = snapshot.saved.len() > MEASURING_PAGES_MAX;
        if matches!(snapshot.pass, Pass::Measuring { .. })
            && (is_busy || !snapshot.sink.encodings().lzf_strings)
        {
            snapshot.start_output(None);
        }
        (0..count.div_ceil(PIECE_ELEMENTS)).any(|_| snapshot.step(&self.bytes))
    }

    fn end_snapshot(&mut self) {
        self.snapshot = None;
    }
}

impl From<SharedBytes> for LongString {
    fn from(bytes: SharedBytes) -> Self {
        Self { bytes, snapshot: None }
    }
}

/// The clone shares the buffer, and is not part of a snapshot.
impl Clone for LongString {
    fn clone(&self) -> Self {
        self.bytes.clone().into()
    }
}

impl Deref for LongString {
    type Target = SharedBytes;

    #[inline]
    fn deref(&self) -> &SharedBytes {
        &self.bytes
    }
}

impl fmt::Debug for LongString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bytes.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::snapshot::Encodings;

    const LEN: usize = 5 * PIECE_BYTES + 77;

    struct Sink {
        lzf_strings: bool,
        /// The compressed length in the header, and the pieces.
        output: Mutex<(Option<usize>, Vec<u8>)>,
    }

    impl SnapshotSink for Sink {
        fn write_part(&self, part: SnapshotPart<'_>) {
            match (part, &mut *self.output.lock().unwrap()) {
                (SnapshotPart::StringHeader { len: LEN, lzf_len }, output) => output.0 = lzf_len,
                (SnapshotPart::StringPiece(piece), output) => output.1.extend_from_slice(piece),
                _ => panic!("unexpected {part:?}"),
            }
        }

        fn encodings(&self) -> Encodings {
            Encodings { lzf_strings: self.lzf_strings, ..Encodings::default() }
        }

        fn on_rename(&self, _: &[u8]) {}

        fn take_ownership(&self, _: Box<dyn IncrementalSnapshot + Send>, _: usize) {}
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn snapshot_has_the_original_bytes(
            (lzf_strings, is_random) in any::<(bool, bool)>(),
            changes in vec((0..4, 0..LEN + 9000, 0..9000usize), 0..30),
        ) {
            let byte = |at: usize| if is_random { rand::random() } else { (at / 50) as u8 };
            let original = Vec::from_iter((0..LEN).map(byte));
            let mut string = LongString::from(SharedBytes::from(original.clone()));
            let sink = Arc::new(Sink { lzf_strings, output: Mutex::default() });
            string.start_snapshot(sink.clone());
            let mut is_done = false;
            for (kind, at, len) in changes {
                let range = at.min(string.len())..(at + len).min(string.len());
                match kind {
                    0 => string.write_at(at, &vec![1; len]),
                    1 => string.bytes_mut([range.clone()].into_iter())[range].fill(2),
                    2 => string.truncate(range.end),
                    _ => is_done = is_done || string.snapshot_step(1),
                }
            }
            while !is_done {
                is_done = string.snapshot_step(1);
            }
            let (lzf_len, output) = std::mem::take(&mut *sink.output.lock().unwrap());
            prop_assert_eq!(lzf_len, (lzf_strings && !is_random).then_some(output.len()));
            let copy = if lzf_len.is_some() { lzf::decompress(&output, LEN as u64) } else { Some(output) };
            prop_assert!(copy == Some(original));
        }
    }
}
