//! Large arrays and objects.
//!
//! The entries are stored in order in a tree of *pieces*. A piece is a run of short entries as
//! canonical text, or one long entry. An object also has an index from the hash of a name to the ID
//! of its piece. Finding, replacing, adding or removing an entry costs O(log n) plus one piece.
//!
//! # Invariants
//! - No piece is empty, and no run is longer than [`TEXT_BYTES_MAX`].
//! - In an object, the ID of a piece plus its count is at most the ID of the next piece. Members
//!   are added only at the end, so a piece can always be split without renumbering the others.
//! - The index has exactly one item per member.

use std::ops::{ControlFlow, Range};
use std::sync::{Arc, LazyLock};

use crate::document::{Document, Sink, TEXT_BYTES_MAX, emit};
use crate::relocate::{Relocator, Walk};
use crate::text::{Name, RunCursor};
use crate::tree::{Item, Size, Tree, arc_bytes};
use crate::value::{Entry, Value};

/// New runs are filled to this length, which leaves them room to grow.
const RUN_BYTES: usize = TEXT_BYTES_MAX / 2;

#[derive(Debug, Clone)]
pub(crate) struct Container {
    pub(crate) is_object: bool,
    pieces: Tree<Piece>,
    index: Tree<IndexItem>,
}

#[derive(Debug, Clone)]
struct Piece {
    id: u64,
    body: Body,
}

#[derive(Debug, Clone)]
enum Body {
    Run { text: Arc<[u8]>, count: u32 },
    Long(Arc<LongEntry>),
}

#[derive(Debug, Clone)]
struct LongEntry {
    name: Option<Arc<[u8]>>,
    value: Document,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct IndexItem {
    hash: u64,
    piece_id: u64,
}

impl Container {
    pub(crate) fn count(&self) -> usize {
        self.pieces.size().count
    }

    pub(crate) fn text_len(&self) -> usize {
        // The size of a piece includes the comma or bracket that follows it.
        1 + self.pieces.size().text.max(1)
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        arc_bytes(size_of::<Self>()) + self.pieces.size().heap + self.index.size().heap
    }

    /// Returns the entries from `position` to the end of the piece that contains it.
    pub(crate) fn entries_from(&self, position: usize) -> Option<PieceEntries<'_>> {
        let (piece, skipped) = self.pieces.get(position)?;
        let PieceEntries { run, long } = piece.entries(self.is_object);
        Some(PieceEntries { run: run.after(skipped), long })
    }

    /// Returns the positions of the piece that contains `position`.
    pub(crate) fn piece_at(&self, position: usize) -> Range<usize> {
        let (piece, skipped) = self.pieces.get(position).expect("the position is in the container");
        position - skipped..position - skipped + piece.size().count
    }

    /// Returns `true` if the names of two members have the same hash.
    pub(crate) fn may_repeat_a_name(&self) -> bool {
        let hashes = (0..).map_while(|at| self.index.get(at)).map(|(item, _)| item.hash);
        !hashes.is_sorted_by(|a, b| a < b)
    }

    /// Returns the position and the value of a member.
    pub(crate) fn find_member(&self, name: Name<'_>) -> Option<(usize, Value<'_>)> {
        let hash = hash(name);
        let from = self.index.partition_point(|item| item.hash < hash);
        let items = (from..).map_while(|at| self.index.get(at).filter(|(it, _)| it.hash == hash));
        items.into_iter().find_map(|(item, _)| {
            let start = self.pieces.partition_point(|piece| piece.id < item.piece_id);
            let mut entries = self.pieces.get(start)?.0.entries(true).enumerate();
            let (at, entry) = entries.find(|(_, entry)| entry.name == Some(name))?;
            Some((start + at, entry.value))
        })
    }

    /// Replaces the entries in `range` with `entries`. An object can gain members only at its end,
    /// and their names must be new. It can replace members only within one piece.
    pub(crate) fn splice(&mut self, range: Range<usize>, entries: &[Entry<'_>]) {
        let Range { start, mut end } = range;
        // Each round but the last removes the part of the range that is in its last piece.
        while end > start
            && let Some((_, last)) = self.pieces.get(end - 1)
            && end - 1 - last > start
        {
            end -= last + 1;
            self.splice_piece(end, 0..last + 1, &[]);
        }
        let previous = start.checked_sub(1).and_then(|before| self.pieces.get(before));
        let previous = previous.map(|(piece, at)| (piece, at + 1));
        let extends_run = end == start && previous.is_some_and(|(piece, _)| piece.is_run());
        let target = if extends_run { previous } else { self.pieces.get(start).or(previous) };
        match target {
            Some((_, at)) => self.splice_piece(start - at, at..at + end - start, entries),
            None => {
                let mut builder = Builder::new(self.is_object);
                entries.iter().for_each(|entry| builder.push(*entry));
                *self = builder.finish();
            }
        }
    }

    /// Passes the text from `offset` on to `sink`.
    pub(crate) fn write_from(&self, mut offset: usize, sink: &mut Sink<'_>) -> ControlFlow<()> {
        let (open, close) = if self.is_object { (b"{", b"}") } else { (b"[", b"]") };
        emit(open, &mut offset, sink)?;
        if self.count() == 0 {
            return emit(close, &mut offset, sink);
        }
        while let Some((piece, mut skipped)) = self.pieces.seek(offset, |size| size.text) {
            offset += piece.size().text - skipped;
            match &piece.body {
                Body::Run { text, .. } => emit(text, &mut skipped, sink)?,
                Body::Long(entry) => {
                    if let Some(name) = &entry.name {
                        for part in [b"\"", &**name, b"\":"] {
                            emit(part, &mut skipped, sink)?;
                        }
                    }
                    entry.value.write_from(skipped, sink)?;
                }
            }
            sink(if offset == self.pieces.size().text { close } else { b"," })?;
        }
        ControlFlow::Continue(())
    }

    pub(crate) fn relocate(&mut self, walk: &mut Walk<'_, impl Relocator>) -> Option<()> {
        self.pieces.relocate(walk)?;
        self.index.relocate(walk)
    }

    /// Like [`Container::splice`], for a `range` within the piece that starts at position `start`.
    fn splice_piece(&mut self, start: usize, range: Range<usize>, entries: &[Entry<'_>]) {
        let old = self.pieces.get(start).expect("the position is in the container").0.clone();
        let new = old.spliced(self.is_object, range.clone(), entries);
        if self.is_object {
            let removed = old.entries(true).skip(range.start).take(range.len());
            if new.len() > 1 {
                self.reindex(old.index_items(), new.iter().flat_map(Piece::index_items));
            } else {
                let added = entries.iter().copied();
                self.reindex(index_items(old.id, removed), index_items(old.id, added));
            }
        }
        self.pieces.replace(start, new);
    }

    fn reindex(
        &mut self,
        old: impl Iterator<Item = IndexItem>,
        new: impl Iterator<Item = IndexItem>,
    ) {
        let (mut old, mut new) = (old.peekable(), new.peekable());
        while new.next_if(|item| old.next_if_eq(item).is_some()).is_some() {}
        for item in old {
            self.index.replace(self.index.partition_point(|other| *other < item), Vec::new());
        }
        for item in new {
            self.index.insert(self.index.partition_point(|other| *other < item), vec![item]);
        }
    }
}

/// Packs entries into pieces.
pub(crate) struct Builder {
    is_object: bool,
    pieces: Vec<Piece>,
    next_id: u64,
    run: Vec<u8>,
    run_count: u32,
}

impl Builder {
    pub(crate) fn new(is_object: bool) -> Self {
        Self { is_object, pieces: Vec::new(), next_id: 0, run: Vec::new(), run_count: 0 }
    }

    pub(crate) fn push(&mut self, entry: Entry<'_>) {
        let len = entry.text_len();
        if self.run.len() + len >= RUN_BYTES {
            self.end_run();
        }
        if len > TEXT_BYTES_MAX {
            let name = entry.name.map(|name| name.0.into());
            let entry = LongEntry { name, value: entry.value.to_document() };
            return self.push_piece(Body::Long(Arc::new(entry)));
        }
        if self.run_count > 0 {
            self.run.push(b',');
        }
        entry.write(&mut self.run);
        self.run_count += 1;
    }

    pub(crate) fn finish(mut self) -> Container {
        self.end_run();
        let members = self.pieces.iter().filter(|_| self.is_object);
        let mut index: Vec<_> = members.flat_map(Piece::index_items).collect();
        index.sort_unstable();
        let (pieces, index) = (Tree::new(self.pieces), Tree::new(index));
        Container { is_object: self.is_object, pieces, index }
    }

    fn end_run(&mut self) {
        if self.run_count > 0 {
            self.push_piece(Body::Run { text: self.run[..].into(), count: self.run_count });
            self.run.clear();
            self.run_count = 0;
        }
    }

    fn push_piece(&mut self, body: Body) {
        let piece = Piece { id: self.next_id, body };
        self.next_id += piece.size().count as u64;
        self.pieces.push(piece);
    }
}

/// The entries of one piece.
#[derive(Debug, Clone)]
pub(crate) struct PieceEntries<'a> {
    pub(crate) run: RunCursor<'a>,
    pub(crate) long: Option<Entry<'a>>,
}

impl<'a> Iterator for PieceEntries<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        self.run.next().or_else(|| self.long.take())
    }
}

impl Piece {
    fn is_run(&self) -> bool {
        matches!(self.body, Body::Run { .. })
    }

    fn entries(&self, is_object: bool) -> PieceEntries<'_> {
        let (rest, long): (&[u8], _) = match &self.body {
            Body::Run { text, .. } => (text, None),
            Body::Long(long) => (&[], Some(long.entry())),
        };
        PieceEntries { run: RunCursor { rest, is_object }, long }
    }

    fn index_items(&self) -> impl Iterator<Item = IndexItem> {
        index_items(self.id, self.entries(true))
    }

    /// Returns the pieces that result from replacing the entries in `range`.
    fn spliced(&self, is_object: bool, range: Range<usize>, entries: &[Entry<'_>]) -> Vec<Self> {
        let count = self.size().count - range.len() + entries.len();
        if count == 0 {
            return Vec::new();
        }
        let added_bytes: usize = entries.iter().map(|entry| entry.text_len() + 1).sum();
        if let Body::Run { text, .. } = &self.body
            && added_bytes <= TEXT_BYTES_MAX
        {
            let mut new = Vec::with_capacity(text.len() + added_bytes);
            RunCursor { rest: text, is_object }.write_spliced(&mut new, range.clone(), entries);
            if new.len() <= TEXT_BYTES_MAX {
                let body = Body::Run { text: new.into(), count: count as u32 };
                return vec![Self { id: self.id, body }];
            }
        }
        let mut builder = Builder { next_id: self.id, ..Builder::new(is_object) };
        let old = self.entries(is_object);
        let before = old.clone().take(range.start);
        before
            .chain(entries.iter().copied())
            .chain(old.skip(range.end))
            .for_each(|it| builder.push(it));
        builder.end_run();
        builder.pieces
    }
}

impl LongEntry {
    fn entry(&self) -> Entry<'_> {
        Entry { name: self.name.as_deref().map(Name), value: self.value.root() }
    }
}

impl Item for Piece {
    fn size(&self) -> Size {
        match &self.body {
            Body::Run { text, count } => {
                Size { count: *count as usize, text: text.len() + 1, heap: arc_bytes(text.len()) }
            }
            Body::Long(long) => {
                let name = long.name.as_ref().map_or(0, |name| arc_bytes(name.len()));
                let heap = arc_bytes(size_of::<LongEntry>()) + name + long.value.heap_bytes();
                Size { count: 1, text: long.entry().text_len() + 1, heap }
            }
        }
    }

    fn relocate(&mut self, walk: &mut Walk<'_, impl Relocator>) -> Option<()> {
        walk.visit(self.size().heap, |walk| match &mut self.body {
            Body::Run { text, .. } => walk.slice(text),
            Body::Long(long) => walk.arc(long, |long, walk| {
                long.value.relocate(walk)?;
                long.name.as_mut().map_or(Some(()), |name| walk.slice(name))
            }),
        })
    }
}

impl Item for IndexItem {
    fn size(&self) -> Size {
        Size { count: 1, text: 0, heap: 0 }
    }
}

fn index_items<'a>(
    piece_id: u64,
    members: impl Iterator<Item = Entry<'a>>,
) -> impl Iterator<Item = IndexItem> {
    members.filter_map(move |entry| Some(IndexItem { hash: hash(entry.name?), piece_id }))
}

/// The hash is keyed, so a client cannot choose names that collide. Unit tests keep a few bits of
/// it to get collisions.
fn hash(name: Name<'_>) -> u64 {
    use std::hash::{BuildHasher, RandomState};
    static STATE: LazyLock<ahash::RandomState> = LazyLock::new(|| {
        let seed = || RandomState::new().hash_one(0);
        ahash::RandomState::with_seeds(seed(), seed(), seed(), seed())
    });
    STATE.hash_one(name.0) & if cfg!(test) { 15 } else { u64::MAX }
}
