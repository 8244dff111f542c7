//! A node as a listpack: byte for byte the layout of Redis and Valkey, which RDB files and DUMP payloads carry.
//!
//! ```text
//! │ live │ deleted │ n │ name 1 … name n │ 0 │ entry │ entry │ …
//!
//! entry      │ flags │ ms │ seq │ value 1 … value n                        │ items before this one │
//! or, named  │ flags │ ms │ seq │ m │ name 1 │ value 1 … name m │ value m   │ items before this one │
//! ```
//!
//! Names and values are copied as they are, both ways.

use super::frame::{FLAGS, Frame, SAME_NAMES};
use super::{Count, Found, Node, StreamId, begin};
use crate::types::listpack::{self, Builder, Iter, Listpack, Value, encoded_int_size};

impl Node {
    /// A node from outside, if it has the layout of one and the ids of its entries ascend.
    pub fn from_listpack(first: StreamId, bytes: &[u8]) -> Option<Self> {
        let pack = Listpack::from_bytes(bytes).ok()?;
        let mut items = pack.iter();
        let [live, deleted, fields] = [count(&mut items)?, count(&mut items)?, count(&mut items)?];
        let names = items.next_encoded(fields)?;
        (count(&mut items)? == 0).then_some(())?;
        let mut node = Vec::with_capacity(bytes.len());
        begin(&mut node, fields, names.len()).copy_from_slice(names);
        let (mut found, mut last, mut listed) = ([0, 0], None, empty_size(fields, names.len()));
        while items.offset() < pack.end() {
            let (frame, encoded) = entry(&mut items, fields)?;
            let id = frame.id(first);
            (id >= first && last.is_none_or(|last| id > last)).then_some(())?;
            last = Some(id);
            found[usize::from(frame.is_deleted())] += 1;
            listed += entry_size(&frame);
            let at = node.len();
            node.resize(at + frame.size(), 0);
            frame.write(&mut node[at..]).copy_from_slice(encoded);
        }
        (found == [live, deleted] && last.is_some()).then_some(())?;
        Self::finish(node, [live, deleted, listed])
    }

    pub fn to_listpack(&self) -> Vec<u8> {
        let head = self.head();
        let mut pack = Builder::with_capacity(self.listpack_bytes());
        for count in [self.live(), self.count(Count::Deleted), head.fields] {
            pack.push_int(count as i64);
        }
        pack.extend_encoded(head.names, head.fields);
        pack.push_int(0);
        for Found { frame, items, .. } in self.walk(head) {
            pack.push_int(i64::from(frame.flags));
            pack.push_int(frame.ms);
            pack.push_int(frame.seq);
            if frame.has_names() {
                pack.push_int(frame.fields as i64);
            }
            pack.extend_encoded(items, frame.fields * if frame.has_names() { 2 } else { 1 });
            pack.push_int(items_before_last(&frame) as i64);
        }
        debug_assert_eq!(pack.bytes(), self.listpack_bytes());
        pack.into_bytes()
    }
}

/// Bytes of the listpack without the entries and their two counts.
pub(super) fn empty_size(fields: usize, names_bytes: usize) -> usize {
    listpack::EMPTY_BYTES + encoded_int_size(fields as i64) + names_bytes + encoded_int_size(0)
}

/// Bytes of an entry in the listpack.
#[inline]
pub(super) fn entry_size(frame: &Frame) -> usize {
    let numbers = [i64::from(FLAGS), frame.ms, frame.seq, items_before_last(frame) as i64];
    let fields = if frame.has_names() { encoded_int_size(frame.fields as i64) } else { 0 };
    numbers.into_iter().map(encoded_int_size).sum::<usize>() + fields + frame.items_bytes
}

fn items_before_last(frame: &Frame) -> usize {
    3 + if frame.has_names() { 1 + 2 * frame.fields } else { frame.fields }
}

/// The next entry of a node with so many `names`, and the bytes of its names and values.
fn entry<'a>(items: &mut Iter<'a>, names: usize) -> Option<(Frame, &'a [u8])> {
    let flags = count(items).filter(|flags| *flags <= usize::from(FLAGS))? as u8;
    let [Value::Int(ms), Value::Int(seq)] = [items.next()?, items.next()?] else { return None };
    let (fields, each) = if flags & SAME_NAMES == 0 { (count(items)?, 2) } else { (names, 1) };
    let encoded = items.next_encoded(fields.checked_mul(each)?)?;
    let frame = Frame { flags, ms, seq, fields, items_bytes: encoded.len() };
    (count(items)? == items_before_last(&frame)).then_some((frame, encoded))
}

/// A count or flags from outside, in as few bytes as every server gives it.
#[inline]
fn count(items: &mut Iter<'_>) -> Option<usize> {
    let at = items.offset();
    let Value::Int(int) = items.next()? else { return None };
    (items.offset() - at == encoded_int_size(int)).then_some(())?;
    usize::try_from(int).ok()
}
