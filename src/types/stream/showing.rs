//! Showing a long stream: its nodes, then what is known beside the entries, and its groups one after the other.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Stream;
use super::entries::{Note, Summary};
use super::group::{Consumer, NOBODY};
use super::id::StreamId;
use super::node::{Entry, Node};
use super::producers::{Marks, Producers};
use super::showing_groups::ByName;
use crate::types::journal::Watch;
use crate::types::showing::{Part, Show, Viewer, are_large};

/// What a stream consists of beside its nodes, in the order in which it is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamPart<'a> {
    /// What is known without looking at the entries, and how many groups follow.
    Summary(Summary, usize),
    /// A group, and how many of its deliveries follow.
    Group {
        name: &'a [u8],
        last_id: StreamId,
        read: Option<i64>,
        pending: usize,
    },
    /// A pending entry: its id, delivery time, delivery count and the name of its consumer.
    Pending(StreamId, u64, u64, &'a [u8]),
    /// So many consumers of the group follow.
    Consumers(usize),
    /// A consumer, and how many ids follow of what it has pending. What was given back belongs to one without a name.
    Consumer {
        name: &'a [u8],
        seen_ms: u64,
        active_ms: Option<u64>,
        pending: usize,
    },
    PendingOf(StreamId),
    /// What is known of producers beside their marks; all of these follow.
    Producers(&'a Producers),
    Producer(&'a [u8], &'a Marks),
    /// What comes behind them.
    ProducersEnd(&'a Producers),
}

/// Calls `visit` with each entry of a [`Part::StreamNode`].
pub fn for_each_in_node(first: StreamId, listpack: &[u8], visit: impl FnMut(Entry<'_>)) {
    let node = Node::from_listpack(first, listpack).expect("this server encoded the node");
    node.entries(first).for_each(visit);
}

impl Stream {
    /// Visits everything that follows the entries, in the same order as an incremental snapshot.
    pub fn for_each_part(&self, mut visit: impl FnMut(StreamPart<'_>)) {
        visit(StreamPart::Summary(self.entries.summary(), self.groups.len()));
        for (name, group) in self.groups.iter() {
            let (last_id, read, pending) = (group.last_id, group.read, group.pending().len());
            visit(StreamPart::Group { name, last_id, read, pending });
            for (id, delivery) in group.pending() {
                let owner = &group.consumer(delivery.consumer).name;
                visit(StreamPart::Pending(*id, delivery.at_ms, delivery.count, owner));
            }
            // Entries released by XNACK belong to a consumer with an empty name, so that Valkey can
            // read them. It is a placeholder unless the group has such a consumer.
            let released = group.consumer(NOBODY);
            let has_placeholder = !released.pending().is_empty() && group.find(b"").is_none();
            let placeholder = has_placeholder.then_some(released);
            visit(StreamPart::Consumers(group.consumers().len() + usize::from(has_placeholder)));
            for consumer in placeholder.into_iter().chain(group.consumers()) {
                let more =
                    (!has_placeholder && consumer.name.is_empty()).then(|| released.pending());
                let more = more.into_iter().flatten();
                let pending = consumer.pending().len() + more.clone().count();
                let &Consumer { ref name, seen_ms, active_ms, .. } = consumer;
                visit(StreamPart::Consumer { name, seen_ms, active_ms, pending });
                let ids = consumer.pending().iter().chain(more);
                ids.for_each(|id| visit(StreamPart::PendingOf(*id)));
            }
        }
        if let Some(producers) = self.producers() {
            visit(StreamPart::Producers(producers));
            let all = producers.iter_behind(None);
            all.for_each(|(name, marks)| visit(StreamPart::Producer(name, marks)));
            visit(StreamPart::ProducersEnd(producers));
        }
    }
}

/// Producers that are yet to be shown.
struct ByProducer {
    all: Arc<Producers>,
    /// The last that is done, once the first has begun.
    done: Option<Option<Arc<[u8]>>>,
}

impl ByProducer {
    /// Shows one. `true`: that was all.
    fn go_on(&mut self, viewer: &dyn Viewer) -> bool {
        let Some(done) = &mut self.done else {
            viewer.see(Part::Stream(StreamPart::Producers(&self.all)));
            self.done = Some(None);
            return false;
        };
        let Some((name, marks)) = self.all.iter_behind(done.as_deref()).next() else {
            viewer.see(Part::Stream(StreamPart::ProducersEnd(&self.all)));
            return true;
        };
        viewer.see(Part::Stream(StreamPart::Producer(name, marks)));
        *done = Some(Arc::clone(name));
        false
    }
}

/// How far the nodes have been shown, which go by the ids of their first entries.
pub(super) struct ByNode {
    viewer: Arc<dyn Viewer>,
    next: StreamId,
    /// Nodes behind this one are new.
    last: StreamId,
    /// Those that have changed or went, as they were.
    saved: BTreeMap<StreamId, Node>,
    producers: Option<ByProducer>,
}

/// Notes say less than it needs: nodes are saved before they change.
impl Watch<Note> for ByNode {
    fn watch(&mut self, _: &Note) {}
}

impl ByNode {
    fn is_due(&self, first: StreamId) -> bool {
        self.next <= first && first <= self.last && !self.saved.contains_key(&first)
    }

    /// A node is about to change.
    pub(super) fn save(&mut self, first: StreamId, node: &Node) {
        if self.is_due(first) {
            self.saved.insert(first, node.clone());
        }
    }

    /// A node was taken out.
    pub(super) fn take(&mut self, first: StreamId, node: Node) {
        if self.is_due(first) {
            self.saved.insert(first, node);
        }
    }

    pub(super) fn go_on(&mut self, nodes: &BTreeMap<StreamId, Node>, count: usize) -> bool {
        for _ in 0..count {
            if self.next > self.last {
                return true;
            }
            let here = nodes.range(self.next..=self.last).next().map(|(first, _)| *first);
            let saved = self.saved.keys().next().copied();
            let Some(first) = here.into_iter().chain(saved).min() else { return true };
            match self.saved.remove(&first) {
                Some(node) => self.viewer.see(Part::StreamNode(first, &node.to_listpack())),
                None => self.viewer.see(Part::StreamNode(first, &nodes[&first].to_listpack())),
            }
            let Some(next) = first.next() else { return true };
            self.next = next;
        }
        false
    }
}

impl Show for Stream {
    fn is_large(&self) -> bool {
        let nodes = self.entries.nodes().map(|(_, node)| node.listpack_bytes());
        let producers = self.producers().map_or(0, Producers::len);
        are_large(self.entries.node_count().max(self.groups.weight()).max(producers), nodes)
    }

    fn show_to(&mut self, viewer: Arc<dyn Viewer>) {
        let last = self.entries.nodes().next_back().map_or(StreamId::ZERO, |(first, _)| first);
        self.groups.journal.show(ByName::new(self.entries.summary(), self.groups.len()));
        let (next, saved) = (StreamId::ZERO, BTreeMap::new());
        let producers = self.producers.clone().map(|all| ByProducer { all, done: None });
        self.entries.journal.show(ByNode { viewer, next, last, saved, producers });
    }

    fn viewer(&self) -> Option<&Arc<dyn Viewer>> {
        self.entries.journal.showing().map(|showing| &showing.viewer)
    }

    fn show_on(&mut self, count: usize) -> bool {
        let (nodes, journal) = (&self.entries.nodes, &mut self.entries.journal);
        let Some(showing) = journal.showing_mut() else { return true };
        // A node has many entries.
        if !showing.go_on(nodes, count.div_ceil(64))
            || !self.groups.show_on(&*showing.viewer, count)
        {
            return false;
        }
        // A producer usually has a hundred marks.
        let is_done = (0..count.div_ceil(64)).any(|_| match &mut showing.producers {
            Some(producers) => producers.go_on(&*showing.viewer),
            None => true,
        });
        if is_done {
            showing.producers = None;
        }
        is_done
    }

    fn end_showing(&mut self) {
        self.entries.journal.end_showing();
        self.groups.end_showing();
    }
}
