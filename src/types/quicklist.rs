//! Quicklist: a long list as a deque of listpacks.
//!
//! The second representation of a LIST value, see [`super::list`]. Each node packs entries up to the limit
//! of `list-max-listpack-size`; an entry too large to be packed is a *plain* node of its own. Push and pop
//! at an end are O(1) plus a move inside one node; an index is found by adding up the nodes' counts,
//! which lie side by side in the deque (16 bytes a node), so a thousand nodes are a few microseconds.
//! Nodes split and merge by the rules of Valkey, so DEBUG and RDB show the same shapes.
//!
//! # Invariants
//! - No node is empty, so an empty `nodes` means that the key is to be deleted.
//! - `count` is the sum of `Node::len` over all nodes, and a packed node's `count` is its listpack's.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use smallvec::{SmallVec, smallvec};

use super::journal::{Journal, Watch};
use super::listpack::{self, Listpack, Needle, Value};
use super::remains::{Remains, Remnant};
use super::showing::{Part, Viewer};
use super::table::prefetch_line;
use super::thin::{Format, Thin};

/// Sizes that `list-max-listpack-size` -1 to -5 stand for.
const SIZE_LEVELS: [usize; 5] = [4096, 8192, 16384, 32768, 65536];
/// A node limited by its number of entries must still stay below this size.
const SIZE_SAFETY_LIMIT: usize = 8192;
/// What an entry is assumed to add to its own length; an overestimate mostly.
const ENTRY_OVERHEAD: usize = 8;
/// Header and end mark, of which a merge saves one.
const LISTPACK_OVERHEAD: usize = 7;

/// The entry size from which `DEBUG QUICKLIST-PACKED-THRESHOLD` wants plain nodes; 0 means by the limit.
static PACKED_THRESHOLD: AtomicUsize = AtomicUsize::new(0);

/// For tests of other people that want plain nodes without large entries.
pub fn set_packed_threshold(bytes: usize) {
    PACKED_THRESHOLD.store(bytes, Ordering::Relaxed);
}

/// The value of `list-max-listpack-size`: entries if positive, a size level if negative.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeLimit(i32);

impl NodeLimit {
    pub fn new(list_max_listpack_size: i64) -> Self {
        let size = list_max_listpack_size.clamp(i64::from(i32::MIN), i64::from(i32::MAX));
        Self(size as i32)
    }

    pub(super) fn size(self) -> i32 {
        self.0
    }

    /// A quicklist keeps the limit it was made with, in the narrower range of the peers.
    fn of_nodes(self) -> Self {
        Self(self.0.clamp(-5, 0x7FFF))
    }

    /// Bytes and entries a node may have; the one that does not apply is `usize::MAX`.
    fn bounds(self) -> (usize, usize) {
        match self.0 {
            0 => (usize::MAX, 1),
            count @ 1.. => (usize::MAX, count as usize),
            level => (SIZE_LEVELS[(level.unsigned_abs() as usize - 1).min(4)], usize::MAX),
        }
    }

    /// Whether a node of this size is beyond the limit.
    pub(super) fn exceeded(self, bytes: usize, count: usize) -> bool {
        let (bytes_max, count_max) = self.bounds();
        if bytes_max != usize::MAX {
            bytes > bytes_max
        } else {
            bytes > SIZE_SAFETY_LIMIT || count > count_max
        }
    }

    /// Whether a shrinking list is small enough, with some distance, to be one listpack again.
    pub(super) fn fits(self, bytes: usize, count: usize, half: bool) -> bool {
        let (bytes_max, count_max) = self.bounds();
        let divisor = if half { 2 } else { 1 };
        bytes <= bytes_max / divisor && count <= count_max / divisor
    }

    fn is_large(self, len: usize) -> bool {
        match PACKED_THRESHOLD.load(Ordering::Relaxed) {
            0 if self.0 >= 0 => len > SIZE_SAFETY_LIMIT,
            0 => len > self.bounds().0,
            threshold => len >= threshold,
        }
    }
}

/// The length before the bytes of a plain node.
struct PlainHeader;

impl Format for PlainHeader {
    const HEADER: usize = 8;

    fn total(header: &[u8]) -> usize {
        let len = u64::from_le_bytes(header[..8].try_into().expect("eight bytes"));
        8 + len as usize
    }
}

/// Entries stored together. Compressed nodes (`list-compress-depth`) would be a third variant.
#[derive(Clone)]
enum Node {
    /// The count is kept here too: an index walks over nodes without touching their listpacks.
    Packed {
        count: u32,
        entries: Listpack,
    },
    Plain(Plain),
}

#[derive(Clone)]
struct Plain(Thin<PlainHeader>);

impl Plain {
    fn new(value: &[u8]) -> Self {
        let mut bytes = Vec::with_capacity(8 + value.len());
        bytes.extend_from_slice(&(value.len() as u64).to_le_bytes());
        bytes.extend_from_slice(value);
        Self(Thin::new(&bytes))
    }

    fn value(&self) -> &[u8] {
        &self.0.as_slice()[PlainHeader::HEADER..]
    }
}

/// A node as RDB sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeRef<'a> {
    Packed(&'a Listpack),
    Plain(&'a [u8]),
}

impl Node {
    fn packed(entries: Listpack) -> Self {
        let count = entries.len() as u32;
        Self::Packed { count, entries }
    }

    fn with(value: &[u8], limit: NodeLimit) -> Self {
        if limit.is_large(value.len()) {
            Self::Plain(Plain::new(value))
        } else {
            let mut entries = Listpack::new();
            entries.push_back(value);
            Self::Packed { count: 1, entries }
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Packed { count, .. } => *count as usize,
            Self::Plain(_) => 1,
        }
    }

    fn as_ref(&self) -> NodeRef<'_> {
        match self {
            Self::Packed { entries, .. } => NodeRef::Packed(entries),
            Self::Plain(plain) => NodeRef::Plain(plain.value()),
        }
    }

    fn value(&self, offset: usize) -> Value<'_> {
        match self {
            Self::Packed { entries, .. } => entries.get(offset as isize).expect("offset in node"),
            Self::Plain(plain) => Value::Str(plain.value()),
        }
    }

    fn has(&self, needle: &Needle<'_>) -> bool {
        match self {
            Self::Packed { entries, .. } => entries.iter().any(|entry| needle.matches(entry)),
            Self::Plain(plain) => needle.matches(Value::Str(plain.value())),
        }
    }

    /// The listpack, if an entry as long as `value` may join it.
    fn room_for(&mut self, value: &[u8], limit: NodeLimit) -> Option<(&mut u32, &mut Listpack)> {
        match self {
            Self::Packed { count, entries } if !limit.is_large(value.len()) => {
                let bytes = entries.bytes() + value.len() + ENTRY_OVERHEAD;
                (!limit.exceeded(bytes, *count as usize + 1)).then_some((count, entries))
            }
            _ => None,
        }
    }

    fn heap_bytes(&self) -> usize {
        match self {
            Self::Packed { entries, .. } => entries.heap_bytes(),
            Self::Plain(plain) => plain.0.heap_bytes(),
        }
    }
}

/// What undoes a change, to the same nodes as before: when a list becomes a listpack depends on them.
enum Undo {
    /// `len` entries from `at` on were pushed.
    Pushed { at: usize, len: usize },
    /// In a node, `len` entries from `offset` on took the place of those in `old`.
    Entries { node: usize, offset: usize, len: usize, old: Listpack },
    /// The nodes `at` took the place of those in `old`.
    Nodes { at: Range<usize>, old: SmallVec<[Node; 1]> },
    /// The same entries were in these nodes, with this limit.
    Shape(VecDeque<Node>, NodeLimit),
}

/// Who is shown the list as it was, and what is left of that.
struct Showing {
    viewer: Arc<dyn Viewer>,
    remains: Remains<Node>,
}

/// Notes say less than it needs: see [`Quicklist::save`].
impl Watch<Undo> for Showing {
    fn watch(&mut self, _: &Undo) {}
}

/// See the module documentation.
#[derive(Clone)]
pub(super) struct Quicklist {
    nodes: VecDeque<Node>,
    count: usize,
    limit: NodeLimit,
    /// Only while it records or is shown: the list would be a listpack by now, passes for one, and becomes one when
    /// that ends.
    passes_for_packed: bool,
    journal: Journal<Undo, Showing>,
}

impl Quicklist {
    pub(super) fn new(limit: NodeLimit) -> Self {
        Self {
            nodes: VecDeque::new(),
            count: 0,
            limit: limit.of_nodes(),
            passes_for_packed: false,
            journal: Journal::default(),
        }
    }

    pub(super) fn limit(&self) -> NodeLimit {
        self.limit
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Fetches what lies `depth` pointers behind the structure into the cache: its nodes, then what
    /// lies at the head of the first and the last.
    #[inline]
    pub(super) fn prefetch(&self, depth: u32) {
        for node in [self.nodes.front(), self.nodes.back()].into_iter().flatten() {
            match node {
                _ if depth == 0 => prefetch_line((&raw const *node).cast()),
                Node::Packed { entries, .. } => entries.prefetch_head(),
                Node::Plain(plain) => prefetch_line(plain.0.address()),
            }
        }
    }

    pub(super) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn node(&self, index: usize) -> NodeRef<'_> {
        self.nodes[index].as_ref()
    }

    pub(super) fn nodes(&self) -> impl ExactSizeIterator<Item = NodeRef<'_>> {
        self.nodes.iter().map(Node::as_ref)
    }

    pub(super) fn append_listpack(&mut self, entries: Listpack) {
        if !entries.is_empty() {
            self.count += entries.len();
            self.nodes.push_back(Node::packed(entries));
        }
    }

    pub(super) fn append_plain(&mut self, value: &[u8]) {
        self.count += 1;
        self.nodes.push_back(Node::Plain(Plain::new(value)));
    }

    /// The listpack, if it is all there is and `accepts` it. While it records or is shown, it stays here.
    pub(super) fn take_single_listpack(
        &mut self,
        accepts: impl Fn(usize, usize) -> bool,
    ) -> Option<Listpack> {
        match self.nodes.front()? {
            Node::Packed { entries, .. }
                if self.nodes.len() == 1 && accepts(entries.bytes(), self.count) => {}
            _ => return None,
        }
        if self.journal.is_on() {
            self.passes_for_packed = true;
            return None;
        }
        self.count = 0;
        match self.nodes.pop_front() {
            Some(Node::Packed { entries, .. }) => Some(entries),
            _ => None,
        }
    }

    /// The node that holds entry `index`, and the entry's offset in it.
    pub(super) fn locate(&self, index: usize) -> (usize, usize) {
        debug_assert!(index < self.count);
        if index < self.count / 2 {
            let mut offset = index;
            for (at, node) in self.nodes.iter().enumerate() {
                match offset.checked_sub(node.len()) {
                    Some(rest) => offset = rest,
                    None => return (at, offset),
                }
            }
        } else {
            let mut from_end = self.count - 1 - index;
            for (at, node) in self.nodes.iter().enumerate().rev() {
                match from_end.checked_sub(node.len()) {
                    Some(rest) => from_end = rest,
                    None => return (at, node.len() - 1 - from_end),
                }
            }
        }
        unreachable!("count is the sum of the nodes' lengths")
    }

    pub(super) fn get(&self, index: usize) -> Value<'_> {
        let (node, offset) = self.locate(index);
        self.nodes[node].value(offset)
    }

    // --- taking changes back --------------------------------------------------------------------

    pub(super) fn record(&mut self) {
        self.journal.begin();
    }

    pub(super) fn is_recording(&self) -> bool {
        self.journal.is_recording()
    }

    pub(super) fn passes_for_packed(&self) -> bool {
        self.passes_for_packed
    }

    /// Ends the recording. The listpack, if there is one, is what the list is to be from now on.
    pub(super) fn keep(&mut self) -> Option<Listpack> {
        self.journal.forget();
        self.settle()
    }

    /// The listpack that the list is to be once nobody watches it any more.
    fn settle(&self) -> Option<Listpack> {
        (self.passes_for_packed && !self.journal.is_on()).then(|| self.to_listpack())
    }

    /// All entries of a short list.
    fn to_listpack(&self) -> Listpack {
        let mut entries = listpack::Builder::new();
        for node in self.nodes() {
            match node {
                NodeRef::Packed(node) => node.iter().for_each(|entry| entries.push_value(entry)),
                NodeRef::Plain(entry) => entries.push(entry),
            }
        }
        entries.finish()
    }

    /// Before entries are added to a list that passes for a listpack: if that would grow beyond the limit,
    /// the list becomes what it would become.
    #[cold]
    pub(super) fn outgrow_packed(&mut self, bytes: usize, count: usize, limit: NodeLimit) {
        let entries = self.nodes().map(|node| match node {
            NodeRef::Packed(entries) => entries.bytes() - LISTPACK_OVERHEAD,
            NodeRef::Plain(entry) => listpack::encoded_size(entry),
        });
        let bytes = LISTPACK_OVERHEAD + entries.sum::<usize>() + bytes;
        if limit.exceeded(bytes, self.count + count) {
            self.passes_for_packed = false;
            let old = self.nodes.len();
            self.save(0..old);
            let entries = self.to_listpack();
            let nodes = mem::take(&mut self.nodes);
            let limit = mem::replace(&mut self.limit, limit.of_nodes());
            self.journal.note(|| Undo::Shape(nodes, limit));
            self.count = 0;
            self.append_listpack(entries);
            self.note_resize(0, old, self.nodes.len());
        }
    }

    /// Takes back every change since [`Quicklist::record`].
    pub(super) fn undo(&mut self) {
        self.passes_for_packed = false;
        for undo in self.journal.end() {
            match undo {
                Undo::Pushed { at, len } => self.remove_range(at, len),
                Undo::Entries { node, offset, len, old } => {
                    self.save(node..node + 1);
                    if let Node::Packed { count, entries } = &mut self.nodes[node] {
                        let mut behind = entries.split(offset);
                        behind.remove_range(0, len);
                        entries.concat(&old);
                        entries.concat(&behind);
                        *count = *count + old.len() as u32 - len as u32;
                        self.count = self.count + old.len() - len;
                    }
                }
                Undo::Nodes { at, old } => {
                    let index = at.start;
                    self.save(at.clone());
                    self.note_resize(index, at.len(), old.len());
                    self.count -= self.nodes.drain(at).map(|node| node.len()).sum::<usize>();
                    for node in old.into_iter().rev() {
                        self.count += node.len();
                        self.nodes.insert(index, node);
                    }
                }
                Undo::Shape(nodes, limit) => {
                    self.save(0..self.nodes.len());
                    self.note_resize(0, self.nodes.len(), nodes.len());
                    (self.nodes, self.limit) = (nodes, limit);
                }
            }
        }
    }

    /// Before `len` entries are pushed that will be those from `at` on.
    #[inline]
    pub(super) fn note_push(&mut self, at: usize, len: usize) {
        if self.journal.is_on() {
            let end = if at == 0 { 1 } else { self.nodes.len() };
            self.save(end.saturating_sub(1)..end.min(self.nodes.len()));
            self.journal.note(|| Undo::Pushed { at, len });
        }
    }

    // --- showing --------------------------------------------------------------------------------

    pub(super) fn show_to(&mut self, viewer: Arc<dyn Viewer>) {
        self.journal.show(Showing { viewer, remains: Remains::new(self.nodes.len()) });
    }

    pub(super) fn viewer(&self) -> Option<&Arc<dyn Viewer>> {
        self.journal.showing().map(|showing| &showing.viewer)
    }

    /// Shows some nodes more. `true`: that was all.
    pub(super) fn show_on(&mut self, count: usize) -> bool {
        let Some(Showing { viewer, remains }) = self.journal.showing_mut() else { return true };
        (0..count).any(|_| {
            match remains.next(&self.nodes) {
                Some(Remnant::Here(node)) => viewer.see(Part::ListNode(node.as_ref())),
                Some(Remnant::Saved(node)) => viewer.see(Part::ListNode(node.as_ref())),
                None => return true,
            }
            false
        })
    }

    /// The listpack, if there is one, is what the list is to be from now on.
    pub(super) fn end_showing(&mut self) -> Option<Listpack> {
        self.journal.end_showing();
        self.settle()
    }

    /// Before nodes change in place: keeps them as they are for who has yet to see them.
    #[inline]
    fn save(&mut self, range: Range<usize>) {
        if let Some(showing) = self.journal.showing_mut() {
            showing.remains.save(&self.nodes, range);
        }
    }

    /// In the place of `old` nodes from `at` on, which were saved, come `new`.
    #[inline]
    fn note_resize(&mut self, at: usize, old: usize, new: usize) {
        if let Some(showing) = self.journal.showing_mut() {
            showing.remains.resize(at, old, new);
        }
    }

    /// Nodes were taken out from `at` on.
    fn note_removal(&mut self, at: usize, gone: SmallVec<[Node; 1]>) {
        let is_recording = self.journal.is_recording();
        if let Some(showing) = self.journal.showing_mut() {
            if !is_recording {
                return showing.remains.take(at, gone.into_iter());
            }
            showing.remains.take(at, gone.clone().into_iter());
        }
        self.journal.note(|| Undo::Nodes { at: at..at, old: gone });
    }

    // --- changes as a whole ---------------------------------------------------------------------

    /// Makes a change that may split the node and merge those around it.
    fn reshape(&mut self, node: usize, change: impl FnOnce(&mut Self)) {
        if !self.journal.is_on() {
            return change(self);
        }
        let (start, end) = (node.saturating_sub(2), self.nodes.len().min(node + 3));
        self.save(start..end);
        let old = self.nodes.range(start..end).cloned().collect();
        let behind = self.nodes.len() - end;
        change(self);
        let at = start..self.nodes.len() - behind;
        self.note_resize(start, end - start, at.len());
        self.journal.note(|| Undo::Nodes { at, old });
    }

    // --- ends -----------------------------------------------------------------------------------

    pub(super) fn push_front(&mut self, value: &[u8]) {
        self.count += 1;
        match self.nodes.front_mut().and_then(|node| node.room_for(value, self.limit)) {
            Some((count, entries)) => {
                entries.push_front(value);
                *count += 1;
            }
            None => {
                // The old head changes at its head no more.
                if let Some(Node::Packed { entries, .. }) = self.nodes.front_mut() {
                    entries.release_front();
                }
                self.nodes.push_front(Node::with(value, self.limit));
                self.note_resize(0, 0, 1);
            }
        }
    }

    pub(super) fn push_back(&mut self, value: &[u8]) {
        self.count += 1;
        match self.nodes.back_mut().and_then(|node| node.room_for(value, self.limit)) {
            Some((count, entries)) => {
                entries.push_back(value);
                *count += 1;
            }
            None => {
                self.nodes.push_back(Node::with(value, self.limit));
                self.note_resize(self.nodes.len() - 1, 0, 1);
            }
        }
    }

    // --- in the middle --------------------------------------------------------------------------

    /// Inserts beside the entry at `offset` of `node`, behind it if `after`.
    pub(super) fn insert(&mut self, node: usize, offset: usize, value: &[u8], after: bool) {
        let at = offset + usize::from(after);
        self.save(node..node + 1);
        let Some((count, entries)) = self.nodes[node].room_for(value, self.limit) else {
            return self.reshape(node, |list| list.insert_beside(node, offset, value, after));
        };
        insert_at(entries, at, value);
        *count += 1;
        self.count += 1;
        self.journal.note(|| Undo::Entries { node, offset: at, len: 1, old: Listpack::new() });
    }

    /// As [`Quicklist::insert`], if the node has no room.
    fn insert_beside(&mut self, node: usize, offset: usize, value: &[u8], after: bool) {
        self.count += 1;
        let limit = self.limit;
        let at = offset + usize::from(after);
        let at_edge = at == 0 || at == self.nodes[node].len();
        let new_index = node + usize::from(after);
        if at_edge {
            let neighbour = if after { Some(node + 1) } else { node.checked_sub(1) };
            let room = neighbour
                .and_then(|index| self.nodes.get_mut(index))
                .and_then(|neighbour| neighbour.room_for(value, limit));
            match room {
                Some((count, entries)) => {
                    if after {
                        entries.push_front(value);
                    } else {
                        entries.push_back(value);
                    }
                    *count += 1;
                }
                None => self.nodes.insert(new_index, Node::with(value, limit)),
            }
            return;
        }
        self.split(node, at);
        if limit.is_large(value.len()) {
            self.nodes.insert(node + 1, Node::with(value, limit));
            return;
        }
        // The new entry goes to the part without the pivot; the part with it is the centre of merging.
        let (target, centre) = if after { (node + 1, node) } else { (node, node + 1) };
        if let Node::Packed { count, entries } = &mut self.nodes[target] {
            if after {
                entries.push_front(value);
            } else {
                entries.push_back(value);
            }
            *count += 1;
        }
        self.merge_around(centre);
    }

    pub(super) fn replace(&mut self, index: usize, value: &[u8]) {
        let (node, offset) = self.locate(index);
        let large = self.limit.is_large(value.len());
        self.save(node..node + 1);
        match &mut self.nodes[node] {
            Node::Packed { entries, .. } if !large => {
                let old = || part(entries, offset, 1);
                self.journal.note(|| Undo::Entries { node, offset, len: 1, old: old() });
                let pos = entries.seek(offset as isize).expect("offset in node");
                entries.replace(pos, value);
            }
            Node::Plain(plain) if large => {
                let old = Node::Plain(mem::replace(plain, Plain::new(value)));
                self.journal.note(|| Undo::Nodes { at: node..node + 1, old: smallvec![old] });
            }
            Node::Plain(_) => self.reshape(node, |list| {
                list.insert_beside(node, 0, value, true);
                list.nodes.remove(node);
                list.count -= 1;
            }),
            Node::Packed { .. } => self.reshape(node, |list| {
                if offset + 1 < list.nodes[node].len() {
                    list.split(node, offset + 1);
                }
                list.nodes.insert(node + 1, Node::with(value, list.limit));
                let gone = list.remove_in_node(node, offset, 1);
                list.count += 1;
                if gone == 0 {
                    list.merge_around(node + 1);
                }
            }),
        }
    }

    /// Cuts a packed node before entry `at`, which is neither its first nor behind its last.
    fn split(&mut self, node: usize, at: usize) {
        if let Node::Packed { count, entries } = &mut self.nodes[node] {
            let rest = entries.split(at);
            let rest_count = *count - at as u32;
            *count = at as u32;
            self.nodes.insert(node + 1, Node::Packed { count: rest_count, entries: rest });
        }
    }

    /// Merges the two nodes before `centre`, the two behind it, then `centre` with its neighbours.
    fn merge_around(&mut self, centre: usize) {
        let mut centre = centre;
        if centre >= 2 && self.merge(centre - 2) {
            centre -= 1;
        }
        self.merge(centre + 1);
        if centre >= 1 && self.merge(centre - 1) {
            centre -= 1;
        }
        self.merge(centre);
    }

    /// Merges a node with the next if the result stays within the limit.
    fn merge(&mut self, left: usize) -> bool {
        let (
            Some(Node::Packed { count: a, entries: a_entries }),
            Some(Node::Packed { count: b, entries: b_entries }),
        ) = (self.nodes.get(left), self.nodes.get(left + 1))
        else {
            return false;
        };
        let bytes = a_entries.bytes() + b_entries.bytes() - LISTPACK_OVERHEAD;
        if self.limit.exceeded(bytes, (a + b) as usize) {
            return false;
        }
        let right = self.nodes.remove(left + 1);
        if let (
            Some(Node::Packed { count: more, entries: tail }),
            Node::Packed { count, entries },
        ) = (right, &mut self.nodes[left])
        {
            entries.concat(&tail);
            *count += more;
        }
        true
    }

    // --- removing -------------------------------------------------------------------------------

    /// Removes up to `len` entries of one node, and the node with its last; returns how many nodes went.
    fn remove_in_node(&mut self, node: usize, offset: usize, len: usize) -> usize {
        let in_node = self.nodes[node].len();
        if offset == 0 && len >= in_node {
            self.nodes.remove(node);
            self.count -= in_node;
            return 1;
        }
        if let Node::Packed { count, entries } = &mut self.nodes[node] {
            let removed = entries.remove_range(offset as isize, len);
            *count -= removed as u32;
            self.count -= removed;
        }
        0
    }

    /// Removes `len` entries from `start` on; both lie within the list.
    pub(super) fn remove_range(&mut self, start: usize, len: usize) {
        if len == 0 {
            return;
        }
        let (mut node, mut offset) = self.locate(start);
        let mut left = len;
        // Whole nodes go at once: one shift of the deque instead of one per node.
        while left > 0 {
            let whole = if offset == 0 { self.whole_nodes(node, left) } else { (0, 0) };
            if whole.0 > 0 {
                let gone = self.nodes.drain(node..node + whole.0);
                if self.journal.is_on() {
                    let gone = gone.collect();
                    self.note_removal(node, gone);
                } else {
                    drop(gone);
                }
                self.count -= whole.1;
                left -= whole.1;
                continue;
            }
            let here = left.min(self.nodes[node].len() - offset);
            self.save(node..node + 1);
            if let Node::Packed { entries, .. } = &self.nodes[node] {
                let old = || part(entries, offset, here);
                self.journal.note(|| Undo::Entries { node, offset, len: 0, old: old() });
            }
            let gone = self.remove_in_node(node, offset, here);
            left -= here;
            node += 1 - gone;
            offset = 0;
        }
        self.release_spare();
    }

    /// How many nodes from `node` on lie wholly in the next `len` entries, and how many entries they have.
    fn whole_nodes(&self, node: usize, len: usize) -> (usize, usize) {
        let (mut nodes, mut entries) = (0, 0);
        for next in self.nodes.range(node..) {
            if entries + next.len() > len {
                break;
            }
            entries += next.len();
            nodes += 1;
        }
        (nodes, entries)
    }

    /// Removes entries equal to `value`, at most `max`, from the head or from the tail on.
    pub(super) fn remove_value(&mut self, value: &[u8], max: usize, from_tail: bool) -> usize {
        let needle = Needle::new(value);
        let mut removed = 0;
        let mut node = if from_tail { self.nodes.len().wrapping_sub(1) } else { 0 };
        while removed < max && node < self.nodes.len() {
            if self.journal.is_on() && self.nodes[node].has(&needle) {
                self.save(node..node + 1);
            }
            let here = match &mut self.nodes[node] {
                Node::Packed { count, entries } => {
                    let max = max - removed;
                    if self.journal.is_on()
                        && let Some((span, found)) = find_span(entries, &needle, max, from_tail)
                    {
                        let (offset, len) = (span.start, span.len() - found);
                        let old = part(entries, offset, span.len());
                        self.journal.note(|| Undo::Entries { node, offset, len, old });
                    }
                    let here = entries.remove_matching(&needle, max, from_tail);
                    *count -= here as u32;
                    here
                }
                Node::Plain(plain) => usize::from(plain.value() == value),
            };
            removed += here;
            self.count -= here;
            let empty = match &self.nodes[node] {
                Node::Packed { count, .. } => *count == 0,
                Node::Plain(_) => here == 1,
            };
            if empty {
                let gone = self.nodes.remove(node);
                if self.journal.is_on() {
                    self.note_removal(node, gone.into_iter().collect());
                }
            }
            node = match (from_tail, empty) {
                (true, _) => node.wrapping_sub(1),
                (false, true) => node,
                (false, false) => node + 1,
            };
        }
        self.release_spare();
        removed
    }

    /// A queue that was long once does not keep its deque for ever.
    fn release_spare(&mut self) {
        if self.nodes.capacity() > 64 && self.nodes.len() < self.nodes.capacity() / 4 {
            self.nodes.shrink_to(self.nodes.len() * 2);
        }
    }

    /// Heap bytes, from the first `samples` nodes (all if 0).
    pub(super) fn heap_bytes(&self, samples: usize) -> usize {
        let deque = self.nodes.capacity() * size_of::<Node>();
        let sampled = if samples == 0 { self.nodes.len() } else { samples.min(self.nodes.len()) };
        let bytes: usize = self.nodes.iter().take(sampled).map(Node::heap_bytes).sum();
        deque + bytes * self.nodes.len() / sampled.max(1)
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        assert_eq!(self.nodes.iter().map(Node::len).sum::<usize>(), self.count);
        for node in &self.nodes {
            if let Node::Packed { count, entries } = node {
                assert_eq!(entries.len(), *count as usize);
                assert!(*count > 0, "no node is empty");
            }
        }
    }
}

/// A copy of `len` entries from `offset` on.
fn part(entries: &Listpack, offset: usize, len: usize) -> Listpack {
    let mut part = listpack::Builder::new();
    let start = entries.seek(offset as isize).expect("offset in node");
    entries.iter_from(start).take(len).for_each(|entry| part.push_value(entry));
    part.finish()
}

/// From the first to the last entry that [`Listpack::remove_matching`] would remove, and how many.
fn find_span(
    entries: &Listpack,
    needle: &Needle<'_>,
    max: usize,
    from_tail: bool,
) -> Option<(Range<usize>, usize)> {
    let matching = entries.iter().enumerate().filter(|&(_, entry)| needle.matches(entry));
    let mut offsets: Vec<_> = matching.map(|(offset, _)| offset).collect();
    let spare = offsets.len().saturating_sub(max);
    if from_tail {
        offsets.drain(..spare);
    } else {
        offsets.truncate(max);
    }
    Some((*offsets.first()?..offsets.last()? + 1, offsets.len()))
}

fn insert_at(entries: &mut Listpack, at: usize, value: &[u8]) {
    match entries.seek(at as isize) {
        Some(pos) => {
            entries.insert_before(pos, value);
        }
        None => entries.push_back(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_two_words() {
        assert_eq!(size_of::<Node>(), 16);
    }

    #[test]
    fn limits_are_entries_or_size_levels() {
        let check = |setting, bounds| assert_eq!(NodeLimit::new(setting).bounds(), bounds);
        check(0, (usize::MAX, 1));
        check(128, (usize::MAX, 128));
        check(-1, (4096, usize::MAX));
        check(-2, (8192, usize::MAX));
        check(-5, (65536, usize::MAX));
        check(-6, (65536, usize::MAX));
        assert!(NodeLimit::new(128).exceeded(8193, 1), "the safety limit");
        assert!(!NodeLimit::new(-5).exceeded(65536, 1));
    }

    /// Entry counts of the nodes, a plain node being 0.
    fn shape(list: &Quicklist) -> Vec<usize> {
        list.check_invariants();
        list.nodes()
            .map(|node| match node {
                NodeRef::Packed(entries) => entries.len(),
                NodeRef::Plain(_) => 0,
            })
            .collect()
    }

    fn filled(limit: i64, entries: usize) -> Quicklist {
        let mut list = Quicklist::new(NodeLimit::new(limit));
        (0..entries).for_each(|i| list.push_back(i.to_string().as_bytes()));
        list
    }

    #[test]
    fn pushing_fills_a_node_before_the_next_begins() {
        let mut list = filled(3, 7);
        assert_eq!(shape(&list), [3, 3, 1]);
        list.push_front(b"x");
        assert_eq!(shape(&list), [1, 3, 3, 1]);
    }

    #[test]
    fn an_insertion_into_a_full_node_splits_it_and_merges_what_fits() {
        let mut list = filled(4, 12);
        list.insert(1, 1, b"x", true);
        assert_eq!(shape(&list), [4, 2, 3, 4]);
        list.insert(1, 1, b"y", true);
        assert_eq!(shape(&list), [4, 3, 3, 4]);
        list.insert(0, 0, b"z", true);
        assert_eq!(shape(&list), [1, 4, 3, 3, 4]);
    }

    #[test]
    fn an_insertion_at_the_edge_of_a_full_node_uses_the_neighbour() {
        let mut list = filled(3, 7);
        list.insert(1, 2, b"x", true);
        assert_eq!(shape(&list), [3, 3, 2]);
        list.insert(0, 2, b"y", true);
        assert_eq!(shape(&list), [3, 1, 3, 2]);
    }

    #[test]
    fn a_large_entry_has_a_plain_node() {
        let large = vec![b'x'; 5000];
        let mut list = filled(-1, 4);
        list.insert(0, 1, &large, false);
        assert_eq!(shape(&list), [1, 0, 3]);
        list.push_back(&large);
        list.push_back(b"tail");
        assert_eq!(shape(&list), [1, 0, 3, 0, 1]);
        list.replace(1, b"small");
        assert_eq!(shape(&list), [1, 4, 0, 1]);
        list.replace(2, &large);
        assert_eq!(shape(&list), [2, 0, 2, 0, 1]);
    }
}
