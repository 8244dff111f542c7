//! Node: up to a hundred or so neighbouring entries of a stream in one listpack.
//!
//! Byte for byte the layout of Redis and Valkey, which RDB files and DUMP payloads carry as it is. An entry
//! whose fields have the names of the node's first entry, as most have, does not repeat them. A deleted
//! entry is only marked; its bytes go with the node.
//!
//! ```text
//! │ live │ deleted │ n │ name 1 … name n │ 0 │ entry │ entry │ …
//!
//! entry      │ flags │ ms │ seq │ value 1 … value n                        │ items before this one │
//! or, named  │ flags │ ms │ seq │ m │ name 1 │ value 1 … name m │ value m   │ items before this one │
//! ```
//!
//! `ms` and `seq` are counted from the id of the first entry, under which the stream keeps the node. The last
//! item of an entry is for the way back; the 0 behind the names ends it.

use std::iter;

use smallvec::SmallVec;

use super::id::StreamId;
use crate::types::listpack::{Builder, Iter, Listpack, Value, encoded_int_size};

/// Flags of an entry.
const DELETED: i64 = 1;
const SAME_NAMES: i64 = 2;

/// A field's name and value.
pub type Field<'a> = (&'a [u8], &'a [u8]);

#[derive(Debug, Clone)]
pub struct Node(Listpack);

/// Looks whether a listpack from outside has the layout of a node, and the ids of its entries ascend.
fn check(pack: &Listpack, first: StreamId) -> Option<()> {
    let mut items = pack.iter();
    let [live, deleted, names] = [count(&mut items)?, count(&mut items)?, count(&mut items)?];
    skip(&mut items, names)?;
    (count(&mut items)? == 0).then_some(())?;
    let (mut found, mut last) = ([0, 0], None);
    while items.clone().next().is_some() {
        let flags = count(&mut items).filter(|flags| *flags <= (DELETED | SAME_NAMES) as usize)?;
        let [Value::Int(ms), Value::Int(seq)] = [items.next()?, items.next()?] else { return None };
        let id = first.plus(ms, seq);
        (id >= first && last.is_none_or(|last| id > last)).then_some(())?;
        last = Some(id);
        let fields = if flags & SAME_NAMES as usize != 0 {
            names
        } else {
            count(&mut items)?.checked_mul(2)?.checked_add(1)?
        };
        skip(&mut items, if flags & SAME_NAMES as usize != 0 { fields } else { fields - 1 })?;
        (count(&mut items)? == fields + 3).then_some(())?;
        found[flags & DELETED as usize] += 1;
    }
    (found == [live, deleted] && live + deleted > 0).then_some(())
}

/// A count or flags from outside, in as few bytes as we would give it: entries are found by their offsets.
fn count(items: &mut Iter<'_>) -> Option<usize> {
    let at = items.offset();
    let Value::Int(int) = items.next()? else { return None };
    (items.offset() - at == encoded_int_size(int)).then_some(())?;
    usize::try_from(int).ok()
}

fn skip(items: &mut Iter<'_>, count: usize) -> Option<()> {
    (0..count).try_for_each(|_| items.next().map(drop))
}

/// What stands before the entries.
struct Head {
    live: usize,
    deleted: usize,
    names: usize,
    names_at: usize,
    entries_at: usize,
}

/// An entry as it is read.
#[derive(Clone)]
pub struct Entry<'a> {
    pub id: StreamId,
    len: usize,
    /// Where its names are, if not among its items.
    names: Option<Iter<'a>>,
    items: Iter<'a>,
}

/// An entry in its place, maybe a deleted one.
struct Found<'a> {
    at: usize,
    is_deleted: bool,
    entry: Entry<'a>,
}

impl<'a> Entry<'a> {
    /// How many fields it has.
    #[expect(clippy::len_without_is_empty, reason = "an entry has a field at least")]
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn fields(&self) -> impl Iterator<Item = (Value<'a>, Value<'a>)> + use<'a> {
        let (mut names, mut items) = (self.names.clone(), self.items.clone());
        (0..self.len).map(move |_| {
            let name = names.as_mut().unwrap_or(&mut items).next();
            (name.expect(WELL_FORMED), items.next().expect(WELL_FORMED))
        })
    }
}

const WELL_FORMED: &str = "a node is well-formed";

fn int(value: Option<Value<'_>>) -> i64 {
    match value {
        Some(Value::Int(int)) => int,
        _ => panic!("{WELL_FORMED}"),
    }
}

impl Node {
    /// A node for entries whose fields mostly have these names. It has none yet.
    pub fn new(fields: &[Field<'_>]) -> Self {
        let mut items = Builder::new();
        items.push_int(0);
        items.push_int(0);
        items.push_int(fields.len() as i64);
        fields.iter().for_each(|(name, _)| items.push(name));
        items.push_int(0);
        Self(items.finish())
    }

    /// A node from outside, if everything in it is as it has to be.
    pub fn from_bytes(first: StreamId, bytes: &[u8]) -> Option<Self> {
        let pack = Listpack::from_bytes(bytes).ok()?;
        check(&pack, first)?;
        Some(Self(pack))
    }

    /// Length of the listpack, which the size limit is compared with.
    pub fn bytes(&self) -> usize {
        self.0.bytes()
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    pub fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }

    /// Fetches the counts into the cache, and then what is appended to.
    #[inline]
    pub fn prefetch(&self, depth: u32) {
        match depth {
            0 => self.0.prefetch(),
            _ => self.0.prefetch_end(),
        }
    }

    /// Entries that are not deleted.
    pub fn live(&self) -> usize {
        int(self.0.iter().next()) as usize
    }

    /// Entries, those included that are marked as deleted.
    pub fn total(&self) -> usize {
        self.0.iter().take(2).map(|count| int(Some(count)) as usize).sum()
    }

    fn head(&self) -> Head {
        let mut items = self.0.iter();
        let [live, deleted, names] = [(); 3].map(|()| int(items.next()) as usize);
        let names_at = items.offset();
        items.by_ref().take(names + 1).for_each(drop);
        Head { live, deleted, names, names_at, entries_at: items.offset() }
    }

    /// The entry at an offset, and the offset behind it.
    fn entry_at(&self, head: &Head, first: StreamId, at: usize) -> Option<(Found<'_>, usize)> {
        let mut items = self.0.iter_from(at);
        let flags = int(Some(items.next()?));
        let [ms, seq] = [(); 2].map(|()| int(items.next()));
        let id = first.plus(ms, seq);
        let has_names = flags & SAME_NAMES == 0;
        let len = if has_names { int(items.next()) as usize } else { head.names };
        let names = (!has_names).then(|| self.0.iter_from(head.names_at));
        let entry = Entry { id, len, names, items: items.clone() };
        let rest = if has_names { 2 * len } else { len } + 1;
        items.by_ref().take(rest).for_each(drop);
        Some((Found { at, is_deleted: flags & DELETED != 0, entry }, items.offset()))
    }

    fn walk(&self, first: StreamId) -> impl Iterator<Item = Found<'_>> {
        let head = self.head();
        let mut at = head.entries_at;
        iter::from_fn(move || {
            let (found, next) = self.entry_at(&head, first, at)?;
            at = next;
            Some(found)
        })
    }

    /// The offset of the entry that ends with the item at `count_at`.
    fn start_of(&self, count_at: usize) -> Option<usize> {
        let count = int(Some(self.0.at(count_at)));
        let back = |at, _| self.0.prev(at).expect(WELL_FORMED);
        (count > 0).then(|| (0..count).fold(count_at, back))
    }

    fn walk_back(&self, first: StreamId) -> impl Iterator<Item = Found<'_>> {
        let head = self.head();
        let mut count_at = self.0.last();
        iter::from_fn(move || {
            let at = self.start_of(count_at?)?;
            count_at = self.0.prev(at);
            self.entry_at(&head, first, at).map(|(found, _)| found)
        })
    }

    /// The entries; `first` is the id that the node is kept under.
    pub fn entries(&self, first: StreamId) -> impl Iterator<Item = Entry<'_>> {
        self.walk(first).filter(|found| !found.is_deleted).map(|found| found.entry)
    }

    /// The entries from the last to the first.
    pub fn entries_back(&self, first: StreamId) -> impl Iterator<Item = Entry<'_>> {
        self.walk_back(first).filter(|found| !found.is_deleted).map(|found| found.entry)
    }

    /// The id of the last entry, be it deleted or not.
    pub fn last_id(&self, first: StreamId) -> StreamId {
        self.walk_back(first).next().map_or(first, |found| found.entry.id)
    }

    /// Appends an entry.
    pub fn push(&mut self, first: StreamId, id: StreamId, fields: &[Field<'_>]) {
        let head = self.head();
        let names = self.0.iter_from(head.names_at);
        let has_names = head.names != fields.len()
            || names.zip(fields).any(|(name, (field, _))| name != **field);
        let mut items = SmallVec::<[Value<'_>; 16]>::new();
        items.push(Value::Int(if has_names { 0 } else { SAME_NAMES }));
        items.push(Value::Int(id.ms.wrapping_sub(first.ms) as i64));
        items.push(Value::Int(id.seq.wrapping_sub(first.seq) as i64));
        if has_names {
            items.push(Value::Int(fields.len() as i64));
        }
        for (name, value) in fields {
            if has_names {
                items.push(Value::Str(name));
            }
            items.push(Value::Str(value));
        }
        items.push(Value::Int(items.len() as i64));
        self.set_counts(head.live + 1, head.deleted);
        self.0.append(&items);
    }

    /// Takes the last entry out, which is not marked as deleted.
    pub fn pop(&mut self) {
        let at = self.0.last().and_then(|count_at| self.start_of(count_at)).expect(WELL_FORMED);
        self.0.remove_at(at, usize::MAX);
        let head = self.head();
        self.set_counts(head.live - 1, head.deleted);
    }

    /// Offsets and ids of the entries.
    pub fn places(&self, first: StreamId) -> impl Iterator<Item = (usize, StreamId)> {
        let live = self.walk(first).filter(|found| !found.is_deleted);
        live.map(|found| (found.at, found.entry.id))
    }

    /// The offset of an entry.
    pub fn find(&self, first: StreamId, id: StreamId) -> Option<usize> {
        let found = self.places(first).find(|(_, other)| *other >= id);
        found.filter(|(_, other)| *other == id).map(|(at, _)| at)
    }

    /// Marks the entries at these offsets as deleted.
    pub fn delete(&mut self, places: &[usize]) {
        self.set_flags(places, |flags| flags | DELETED);
        let head = self.head();
        self.set_counts(head.live - places.len(), head.deleted + places.len());
    }

    /// Takes [`Node::delete`] back. The counts come first: in between, the entries may have moved by a byte.
    pub fn restore(&mut self, places: &[usize]) {
        let head = self.head();
        self.set_counts(head.live + places.len(), head.deleted - places.len());
        self.set_flags(places, |flags| flags & !DELETED);
    }

    /// Flags take one byte, whatever they are, so that nothing moves.
    fn set_flags(&mut self, places: &[usize], change: impl Fn(i64) -> i64) {
        for at in places {
            let flags = int(Some(self.0.at(*at)));
            self.0.replace_int(*at, change(flags));
        }
    }

    fn set_counts(&mut self, live: usize, deleted: usize) {
        let live_at = self.0.first().expect(WELL_FORMED);
        self.0.replace_int(live_at, live as i64);
        let deleted_at = self.0.next(live_at).expect(WELL_FORMED);
        self.0.replace_int(deleted_at, deleted as i64);
    }
}
