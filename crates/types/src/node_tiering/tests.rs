//! Applies the same random operations to a value in memory and to one whose nodes keep leaving it.
//! An access to a node that was not loaded fails a debug assertion.

use std::ops::ControlFlow;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::test_store::{demote, loader};
use super::{ColdNode, NodeError, NodeLoader, ReadMode, TieredNodes};
use crate::list::{End, List, NodeLimit};
use crate::snapshot::{IncrementalSnapshot, SnapshotPart, SnapshotSink};
use crate::stream::{
    Group, PendingEntry, ReadOrder, RefPolicy, Stream, StreamId, StreamMetadata, StreamNodeLimits,
    TrimOptions, TrimStrategy, UNOWNED, for_each_in_node,
};

const STREAM_LIMITS: StreamNodeLimits = StreamNodeLimits { bytes: 0, entries: 4 };

/// Collects the elements of a snapshot.
#[derive(Default)]
struct ElementSink(Mutex<Vec<String>>);

impl SnapshotSink for ElementSink {
    fn write_part(&self, part: SnapshotPart<'_>) {
        match part {
            SnapshotPart::ColdNode(node) => {
                let read = ColdNode::read_records([node].into_iter());
                let read =
                    read.map(|records| node.visit(&records[0], &mut |it| self.write_part(it)));
                read.expect("the node is readable");
            }
            SnapshotPart::ListNode(node) => {
                self.0.lock().extend(node.values().map(|value| format!("{:?}", value.to_vec())));
            }
            SnapshotPart::StreamNode(first, node) => {
                for_each_in_node(first, node, |entry| self.0.lock().push(entry.id.to_string()));
            }
            _ => {}
        }
    }

    fn on_rename(&self, _: &[u8]) {}

    fn take_ownership(&self, _: Box<dyn IncrementalSnapshot + Send>, _: usize) {}
}

trait Subject: IncrementalSnapshot + Clone {
    /// Loads what a random operation needs, applies it, and describes its result.
    fn apply(&mut self, rng: &mut StdRng) -> Result<String, NodeError>;
    fn elements(&self) -> Vec<String>;
    fn nodes(&mut self) -> Option<&mut dyn TieredNodes>;
    /// Starts, commits or rolls back a transaction, for `step` 0, 1 or 2. Returns `true` in one.
    fn transaction(&mut self, step: u8) -> bool;
}

fn check<T: Subject>(create: impl Fn(&mut StdRng) -> T) {
    for _ in 0..60 {
        let seed = rand::random();
        eprintln!("seed {seed}");
        let mut rng = StdRng::seed_from_u64(seed);
        let mut plain = create(&mut rng);
        let (mut tiered, expected) = (plain.clone(), plain.elements());
        let sink = Arc::new(ElementSink::default());
        tiered.start_snapshot(sink.clone());
        let mut saved = None;
        for _ in 0..100 {
            if let Some(nodes) = tiered.nodes() {
                demote(nodes, if rng.random() { u64::MAX } else { rng.random() }, saved.is_none());
            }
            assert_eq!(tiered.apply(&mut rng.clone()), plain.apply(&mut rng));
            match rng.random_range(0..12) {
                0 if saved.is_none() => saved = tiered.transaction(0).then(|| plain.clone()),
                1 => saved = saved.filter(|_| tiered.transaction(1)),
                2 if saved.is_some() => {
                    tiered.transaction(2);
                    plain = saved.take().expect("a transaction");
                }
                3 if tiered.snapshot_step(1) => tiered.end_snapshot(),
                _ => {}
            }
            assert_eq!(tiered.clone().elements(), plain.elements());
        }
        tiered.transaction(1);
        while !tiered.snapshot_step(64) {}
        assert_eq!(*sink.0.lock(), expected);
    }
}

fn element(rng: &mut StdRng) -> Vec<u8> {
    let len = if rng.random_range(0..20) == 0 { 9000 } else { 30 };
    vec![rng.random_range(b'a'..=b'p'); len]
}

impl Subject for List {
    fn apply(&mut self, rng: &mut StdRng) -> Result<String, NodeError> {
        let (limit, loader) = (self.node_limit().unwrap_or(NodeLimit::new(3)), &mut loader());
        let [from, to] = [(); 2].map(|()| if rng.random() { End::Head } else { End::Tail });
        let (value, pivot) = (element(rng), element(rng));
        let (at, count) = (rng.random_range(0..=self.len()), rng.random_range(0..9));
        Ok(match rng.random_range(0..11) {
            0..3 => {
                self.load_end(to, 0, loader)?;
                format!("{:?}", self.push(to, [&value[..], &pivot], limit))
            }
            3 => self.load_end(from, 1, loader).map(|()| format!("{:?}", self.pop(from, limit)))?,
            4 => {
                self.load_end(from, 1, loader).and_then(|()| self.load_end(to, 0, loader))?;
                format!("{:?}", self.rotate(from, to, limit))
            }
            5 => {
                self.load_index(at as i64, loader)?;
                self.set(at as i64, &value, limit).to_string()
            }
            6 => self.insert(&pivot, &value, rng.random(), limit, loader)?.to_string(),
            7 => self.remove(&value, count, from, limit, loader)?.to_string(),
            8 => {
                let len = self.len().saturating_sub(2 * count);
                self.load_for_trim(count, len, loader)?;
                format!("{:?}", self.trim(count, len, limit))
            }
            9 => {
                let rank = rng.random_range(1..3) * if from == End::Head { 1 } else { -1 };
                format!("{:?}", self.positions(&value, (rank, count, at), loader)?)
            }
            _ => {
                self.load_range(at, count, loader)?;
                let mut entries = Vec::new();
                self.for_each(at, count, |entry| entries.push(entry.to_vec()));
                format!("{entries:?}")
            }
        })
    }

    fn elements(&self) -> Vec<String> {
        let mut elements = Vec::new();
        let read = self.search(End::Head, &mut loader(), |entry| {
            elements.push(format!("{:?}", entry.to_vec()));
            ControlFlow::Continue(())
        });
        read.map(|()| elements).expect("the nodes are readable")
    }

    fn nodes(&mut self) -> Option<&mut dyn TieredNodes> {
        self.tiered_nodes_mut()
    }

    fn transaction(&mut self, step: u8) -> bool {
        match step {
            0 => _ = self.start_recording(),
            1 => self.commit(),
            _ => self.rollback(),
        }
        self.is_recording()
    }
}

fn push(stream: &mut Stream) {
    let id = StreamId::new(stream.entries.metadata().last_id.ms + 1, 0);
    stream.entries.push(id, &[(b"name", b"value")], STREAM_LIMITS);
}

impl Subject for Stream {
    fn apply(&mut self, rng: &mut StdRng) -> Result<String, NodeError> {
        let (metadata, loader) = (self.entries.metadata(), &mut loader());
        let ids = metadata.first_id.ms.saturating_sub(1)..metadata.last_id.ms + 2;
        let [a, b] = [(); 2].map(|()| StreamId::new(rng.random_range(ids.clone()), 0));
        let policy =
            [RefPolicy::KeepRef, RefPolicy::DelRef, RefPolicy::Acked][rng.random_range(0..3)];
        let count = rng.random_range(0..9);
        let result = match rng.random_range(0..12) {
            0..3 => self.entries.load_last_node(loader).map(|()| format!("{:?}", push(self)))?,
            3..6 => {
                self.entries.load_ids([a], loader)?;
                format!("{:?}", self.delete(a, policy))
            }
            6 => {
                let strategy = match rng.random() {
                    true => TrimStrategy::MaxLen(metadata.len.saturating_sub(count)),
                    false => TrimStrategy::MinId(StreamId::new(ids.start + count, 0)),
                };
                let (is_approximate, limit) = (rng.random(), rng.random_range(0..2) * 6);
                let trim = TrimOptions { strategy, is_approximate, limit };
                self.entries.load_last_node(loader)?;
                self.load_for_trim(&trim, policy, 1, loader)?;
                push(self);
                self.trim(&trim, policy).to_string()
            }
            7 => {
                let group = self.groups.get_mut(b"group").expect("the group exists");
                let pending =
                    PendingEntry { delivered_at_ms: 1, delivery_count: 1, consumer: UNOWNED };
                group.last_id = b;
                let first = ids.start + count;
                let ids = (first..first + rng.random_range(1..9)).map(|ms| StreamId::new(ms, 0));
                ids.for_each(|id| group.set_pending(id, pending));
                group.pending().len().to_string()
            }
            8 => {
                let last_id = self.entries.last_entry_id().unwrap_or(metadata.last_id);
                self.entries.load_for_last_id(last_id, loader)?;
                self.entries.set_metadata(StreamMetadata { last_id, ..metadata });
                last_id.to_string()
            }
            9 => {
                self.entries.load_range((a, b), count as usize, ReadOrder::Descending, loader)?;
                let entries = self.entries.range_rev(a, b).take(count as usize);
                format!("{:?}", entries.map(|entry| entry.id).collect::<Vec<_>>())
            }
            _ => {
                self.entries.load_range((a, b), count as usize, ReadOrder::Ascending, loader)?;
                let entries = self.entries.range(a, b).take(count as usize);
                format!("{:?}", entries.map(|entry| entry.id).collect::<Vec<_>>())
            }
        };
        Ok(format!("{result} {:?} {}", self.entries.metadata(), self.entries.node_count()))
    }

    fn elements(&self) -> Vec<String> {
        let mut ids = Vec::new();
        let read = self.entries.read_all(&mut loader(), |entry| ids.push(entry.id.to_string()));
        read.map(|()| ids).expect("the nodes are readable")
    }

    fn nodes(&mut self) -> Option<&mut dyn TieredNodes> {
        Some(&mut self.entries)
    }

    fn transaction(&mut self, step: u8) -> bool {
        match step {
            0 => _ = self.start_recording(),
            1 => self.commit(),
            _ => self.rollback(),
        }
        self.is_recording()
    }
}

fn new_stream() -> Stream {
    let mut stream = Stream::default();
    (0..80).for_each(|_| push(&mut stream));
    stream.groups.add(b"group", Group::new(StreamId::new(30, 0), None));
    stream
}

#[test]
fn list_behaves_the_same_with_stored_nodes() {
    check(|rng| {
        let limit = NodeLimit::new(3).with_compress_depth(rng.random_range(0..3));
        let mut list = List::new();
        (0..60).for_each(|_| list.push(End::Tail, [&element(rng)[..]], limit));
        list
    });
}

#[test]
fn list_of_integers_behaves_the_same_with_stored_nodes() {
    check(|_| {
        let (mut list, limit) = (List::new(), NodeLimit::new(4));
        let ids = (0..120).map(|n| (1_700_000_000_000i64 + n).to_string());
        ids.for_each(|id| list.push(End::Tail, [id.as_bytes()], limit));
        assert!(list.compressed_nodes_max() > 0);
        list
    });
}

#[test]
fn stream_behaves_the_same_with_stored_nodes() {
    check(|_| new_stream());
}

/// A blocking `XREAD` relies on this: it cannot block once it has been offloaded.
#[test]
fn reading_past_the_last_entry_and_removing_whole_nodes_read_nothing() {
    let mut stream = new_stream();
    assert!(stream.entries.remove(StreamId::new(80, 0)));
    demote(&mut stream.entries, u64::MAX, true);
    let loader = &mut NodeLoader::unlimited(ReadMode::NonBlocking);
    let mut load_from = |ms| {
        let range = (StreamId::new(ms, 0), StreamId::MAX);
        stream.entries.load_range(range, 1, ReadOrder::Sequential, loader)
    };
    assert_eq!((load_from(80), load_from(79)), (Ok(()), Err(NodeError::WouldBlock)));
    let trim = TrimOptions { strategy: TrimStrategy::MaxLen(63), is_approximate: true, limit: 0 };
    assert_eq!(stream.load_for_trim(&trim, RefPolicy::Acked, 0, loader), Ok(()));
    assert_eq!(stream.trim(&trim, RefPolicy::Acked), 16);
    assert_eq!(stream.entries.metadata().first_id, StreamId::new(17, 0));
}

#[test]
fn acked_trimming_reads_no_node_whose_entries_are_all_pending() {
    let mut stream = new_stream();
    let group = stream.groups.get_mut(b"group").expect("the group exists");
    let pending = PendingEntry { delivered_at_ms: 1, delivery_count: 1, consumer: UNOWNED };
    group.last_id = StreamId::new(80, 0);
    (1..=80).for_each(|ms| group.set_pending(StreamId::new(ms, 0), pending));
    demote(&mut stream.entries, u64::MAX, true);
    let loader = &mut NodeLoader::unlimited(ReadMode::NonBlocking);
    let trim = TrimOptions { strategy: TrimStrategy::MaxLen(5), is_approximate: false, limit: 0 };
    assert_eq!(stream.load_for_trim(&trim, RefPolicy::Acked, 0, loader), Ok(()));
    assert_eq!(stream.trim(&trim, RefPolicy::Acked), 0);
}
