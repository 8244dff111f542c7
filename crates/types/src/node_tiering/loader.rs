//! Reads the cold nodes that one command needs.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use super::{NodeCodec, StoredNode};

/// The most nodes that are read concurrently, and about their size.
const BATCH_NODES: usize = 32;
const BATCH_BYTES: usize = 256 << 10;

/// A caller that consumes a value in order loads this many further nodes with each miss.
const READ_AHEAD_NODES: usize = 8;

/// Where the caller runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadMode {
    /// On a worker, which can pass the command to another thread. Nothing is read.
    NonBlocking,
    /// On a worker, which serves no other client during a read.
    OnWorker,
    /// On any other thread.
    OffWorker,
}

/// The reason that nodes were not loaded. The contents of the value are unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeError {
    /// A node is cold, and the mode is [`ReadMode::NonBlocking`].
    WouldBlock,
    /// The nodes exceed [`super::NodeStore::load_bytes_max`].
    TooLarge,
    Unreadable(Box<str>),
}

/// Loads nodes for one command.
#[derive(Debug)]
pub struct NodeLoader {
    mode: ReadMode,
    is_limited: bool,
    loaded_bytes: usize,
}

impl NodeLoader {
    /// Creates a loader. `is_limited` applies [`super::NodeStore::load_bytes_max`].
    #[inline]
    pub fn new(mode: ReadMode, is_limited: bool) -> Self {
        Self { mode, is_limited, loaded_bytes: 0 }
    }

    pub fn unlimited(mode: ReadMode) -> Self {
        Self::new(mode, false)
    }

    /// Loads the `needed` nodes. If one of them is cold, it also tries to load the first few nodes
    /// of `following`.
    pub fn load<'a, N: NodeCodec + 'a, M: 'a>(
        &mut self,
        needed: impl IntoIterator<Item = &'a StoredNode<N, M>>,
        following: impl IntoIterator<Item = Option<&'a StoredNode<N, M>>>,
    ) -> Result<(), NodeError> {
        let mut nodes = Vec::new();
        for node in needed.into_iter().filter(|node| node.is_cold()) {
            self.check_mode()?;
            self.reserve(node)?;
            nodes.push(node);
        }
        let needed_len = nodes.len();
        if needed_len > 0 {
            let following = following.into_iter().take(READ_AHEAD_NODES).flatten();
            let is_small = |node: &&StoredNode<N, M>| node.bytes as usize <= BATCH_BYTES / 4;
            let following = following.filter(|node| node.is_cold()).filter(is_small);
            nodes.extend(following.take_while(|node| self.reserve(node).is_ok()));
        }
        let mut done = 0;
        while done < nodes.len() {
            let batch = &nodes[done..][..batch_len(nodes[done..].iter().copied(), BATCH_NODES)];
            for (node, copy) in batch.iter().zip(self.read(batch)) {
                match copy {
                    Ok(copy) => node.set(copy),
                    Err(error) if done < needed_len => return Err(error),
                    Err(_) => {}
                }
                done += 1;
            }
        }
        Ok(())
    }

    /// Visits a sequence of nodes until `visit` breaks. `stored` returns the stored node of an
    /// item, if it has one.
    ///
    /// For a cold node, `visit` receives a temporary copy, and can call [`NodeLoader::keep`] on it.
    /// The batches of reads grow, because a search often ends early.
    pub fn scan<'a, T: Copy, N: NodeCodec + 'a, M: 'a>(
        &mut self,
        mut items: impl Iterator<Item = T> + Clone,
        stored: impl Fn(T) -> Option<&'a StoredNode<N, M>>,
        mut visit: impl FnMut(&mut Self, T, Option<N>) -> Result<ControlFlow<()>, NodeError>,
    ) -> Result<(), NodeError> {
        let cold = |item| stored(item).filter(|node| node.is_cold());
        let (mut copies, mut len_max) = (VecDeque::new(), 1);
        while let Some(item) = items.next() {
            let mut copy = None;
            if let Some(node) = cold(item) {
                if copies.is_empty() {
                    self.check_mode()?;
                    let ahead = items.clone().take(len_max - 1).filter_map(cold);
                    let mut batch: Vec<_> = std::iter::once(node).chain(ahead).collect();
                    batch.truncate(batch_len(batch.iter().copied(), len_max));
                    copies = self.read(&batch).into();
                    len_max = BATCH_NODES.min(2 * len_max);
                }
                copy = copies.pop_front().transpose()?;
            }
            if visit(self, item, copy)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Loads a node from the copy that [`NodeLoader::scan`] has read.
    pub fn keep<N: NodeCodec, M>(
        &mut self,
        node: &StoredNode<N, M>,
        copy: N,
    ) -> Result<(), NodeError> {
        self.reserve(node).map(|()| node.set(copy))
    }

    fn check_mode(&self) -> Result<(), NodeError> {
        if self.mode == ReadMode::NonBlocking { Err(NodeError::WouldBlock) } else { Ok(()) }
    }

    fn reserve<N, M>(&mut self, node: &StoredNode<N, M>) -> Result<(), NodeError> {
        let total = self.loaded_bytes + node.bytes as usize;
        if self.is_limited && total > node.record.store().load_bytes_max() {
            return Err(NodeError::TooLarge);
        }
        self.loaded_bytes = total;
        Ok(())
    }

    /// Returns a copy of each node. `nodes` must not be empty.
    fn read<N: NodeCodec, M>(&self, nodes: &[&StoredNode<N, M>]) -> Vec<Result<N, NodeError>> {
        let records: Vec<_> = nodes.iter().map(|node| &*node.record).collect();
        let mut copies = vec![Err(NodeError::WouldBlock); nodes.len()];
        records[0].store().read(&records, self.mode, &mut |index, bytes| {
            copies[index] = bytes.map(N::decode).map_err(NodeError::Unreadable);
        });
        copies
    }
}

impl<N: NodeCodec, M> StoredNode<N, M> {
    /// Stores a copy that was read, as an access.
    fn set(&self, copy: N) {
        _ = self.loaded.set(copy);
        self.get();
    }
}

/// Returns how many of the first nodes form one batch of at most `len_max`.
fn batch_len<'a, N: 'a, M: 'a>(
    nodes: impl Iterator<Item = &'a StoredNode<N, M>>,
    len_max: usize,
) -> usize {
    let mut bytes = 0;
    let has_room = |node: &&StoredNode<N, M>| {
        let has_room = bytes < BATCH_BYTES;
        bytes += node.bytes as usize;
        has_room
    };
    nodes.take(len_max).take_while(has_room).count()
}
