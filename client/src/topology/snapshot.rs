//! The immutable topology snapshot that is used for routing.

use std::collections::HashMap;
use std::sync::Arc;

use crate::addr::NodeAddr;
use crate::slot::{SLOT_COUNT, Slot};

const UNASSIGNED: u16 = u16::MAX;

/// The kind of deployment that the client is connected to.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// assert_eq!(client.topology().kind(), tsubame_client::Kind::Standalone);
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A cluster, whose slots are distributed over shards.
    Cluster,
    /// A single primary that holds all keys. With Sentinel, the topology includes its replicas.
    Standalone,
}

/// A node in the topology.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// for node in client.topology().nodes() {
///     println!("{} in shard {}{}", node.addr, node.shard, if node.replica { ", a replica" } else { "" });
/// }
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The cluster node ID, or an empty string if the server did not report one.
    pub id: Arc<str>,
    /// The address that clients connect to.
    pub addr: NodeAddr,
    /// The index of the node's shard in [`Snapshot::shards`].
    pub shard: usize,
    /// Whether the node is a replica.
    pub replica: bool,
}

/// A primary and its replicas, which hold the same slots.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// let topology = client.topology();
/// let shard = &topology.shards()[0];
/// println!("{} with {} replicas", topology.nodes()[shard.primary].addr, shard.replicas.len());
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shard {
    /// The index of the primary in [`Snapshot::nodes`].
    pub primary: usize,
    /// The indexes of the replicas in [`Snapshot::nodes`].
    pub replicas: Vec<usize>,
}

/// An immutable map from slots to nodes. The client replaces its snapshot when the topology
/// changes.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// let topology = client.topology();
/// let slot = tsubame_client::Slot::of(b"user:1");
/// println!("served by {:?}", topology.primary_of(slot).map(|at| &topology.nodes()[at].addr));
/// # Ok(()) });
/// ```
#[derive(Debug, Clone)]
pub struct Snapshot {
    version: u64,
    kind: Kind,
    owner: Box<[u16]>,
    shards: Vec<Shard>,
    nodes: Vec<Node>,
}

/// A topology that a node reported and that has not been validated yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) kind: Kind,
    pub(crate) ranges: Vec<SlotRange>,
}

/// The slots `first..=last` and their nodes, starting with the primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SlotRange {
    pub(crate) first: u16,
    pub(crate) last: u16,
    pub(crate) nodes: Vec<CandidateNode>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CandidateNode {
    pub(crate) id: Arc<str>,
    pub(crate) addr: NodeAddr,
}

impl Candidate {
    /// Returns the topology of a standalone server.
    pub(crate) fn standalone(addr: NodeAddr) -> Self {
        Self::replicated(addr, Vec::new())
    }

    /// Returns the topology of a standalone primary and its replicas.
    pub(crate) fn replicated(primary: NodeAddr, replicas: Vec<NodeAddr>) -> Self {
        let addrs = std::iter::once(primary).chain(replicas);
        let nodes = addrs.map(|addr| CandidateNode { id: "".into(), addr }).collect();
        let range = SlotRange { first: 0, last: SLOT_COUNT as u16 - 1, nodes };
        Self { kind: Kind::Standalone, ranges: vec![range] }
    }
}

impl Snapshot {
    /// Builds a snapshot from `candidate`, whose ranges must have been validated.
    pub(crate) fn new(version: u64, candidate: &Candidate) -> Self {
        let mut snapshot = Self {
            version,
            kind: candidate.kind,
            owner: vec![UNASSIGNED; SLOT_COUNT].into(),
            shards: Vec::new(),
            nodes: Vec::new(),
        };
        let mut by_primary: HashMap<&NodeAddr, usize> = HashMap::new();
        for range in &candidate.ranges {
            let Some((primary, replicas)) = range.nodes.split_first() else { continue };
            let shard = *by_primary.entry(&primary.addr).or_insert_with(|| {
                let shard = snapshot.shards.len();
                let mut add = |node: &CandidateNode, replica| {
                    let (id, addr) = (node.id.clone(), node.addr.clone());
                    snapshot.nodes.push(Node { id, addr, shard, replica });
                    snapshot.nodes.len() - 1
                };
                let primary = add(primary, false);
                let replicas = replicas.iter().map(|node| add(node, true)).collect();
                snapshot.shards.push(Shard { primary, replicas });
                shard
            });
            for slot in range.first..=range.last {
                snapshot.owner[usize::from(slot)] = shard as u16;
            }
        }
        snapshot
    }

    /// Returns the version of the snapshot. It starts at 1 and increases with each topology that
    /// the client adopts.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.topology().version(), 1);
    /// # Ok(()) });
    /// ```
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns whether this is a cluster or a standalone server.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.topology().kind(), tsubame_client::Kind::Standalone);
    /// # Ok(()) });
    /// ```
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns all shards.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.topology().shards().len(), 1);
    /// # Ok(()) });
    /// ```
    pub fn shards(&self) -> &[Shard] {
        &self.shards
    }

    /// Returns all primaries and replicas.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(!client.topology().nodes()[0].replica);
    /// # Ok(()) });
    /// ```
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns the shard that holds `slot`, or `None` if the slot is unassigned.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let slot = tsubame_client::Slot::of(b"k");
    /// assert!(client.topology().shard_of(slot).unwrap().replicas.is_empty());
    /// # Ok(()) });
    /// ```
    pub fn shard_of(&self, slot: Slot) -> Option<&Shard> {
        self.shards.get(usize::from(self.owner[slot.index()]))
    }

    /// Returns the index in [`Snapshot::nodes`] of the primary that serves `slot`, or `None` if the
    /// slot is unassigned.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.topology().primary_of(tsubame_client::Slot::of(b"k")), Some(0));
    /// # Ok(()) });
    /// ```
    pub fn primary_of(&self, slot: Slot) -> Option<usize> {
        self.shard_of(slot).map(|shard| shard.primary)
    }

    pub(crate) fn primary_addr(&self, slot: Slot) -> Option<&NodeAddr> {
        self.primary_of(slot).map(|node| &self.nodes[node].addr)
    }

    /// Returns a copy in which the primary `from` and its replica `to` have swapped roles, or
    /// `None` if they do not have those roles.
    pub(crate) fn with_promotion(&self, from: &NodeAddr, to: &NodeAddr) -> Option<Self> {
        let mut new = self.clone();
        let nodes = &self.nodes;
        let shard = new.shards.iter_mut().find(|shard| nodes[shard.primary].addr == *from)?;
        let entry = shard.replicas.iter_mut().find(|index| nodes[**index].addr == *to)?;
        std::mem::swap(entry, &mut shard.primary);
        let (primary, replica) = (shard.primary, *entry);
        new.nodes[primary].replica = false;
        new.nodes[replica].replica = true;
        new.version += 1;
        Some(new)
    }

    /// Iterates over the indexes of all primaries in [`Snapshot::nodes`].
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.topology().primaries().count(), 1);
    /// # Ok(()) });
    /// ```
    pub fn primaries(&self) -> impl Iterator<Item = usize> + '_ {
        self.shards.iter().map(|shard| shard.primary)
    }

    /// Returns the number of slots that have an owner.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.topology().slots_covered(), tsubame_client::SLOT_COUNT);
    /// # Ok(()) });
    /// ```
    pub fn slots_covered(&self) -> usize {
        self.owner.iter().filter(|owner| **owner != UNASSIGNED).count()
    }

    /// Returns the number of slots whose primary has a different address in `other`.
    pub(crate) fn slots_changed(&self, other: &Snapshot) -> usize {
        (0..SLOT_COUNT as u16)
            .filter_map(Slot::new)
            .filter(|slot| self.primary_addr(*slot) != other.primary_addr(*slot))
            .count()
    }

    /// Returns `true` if the nodes, roles and slot assignments are equal. The version is ignored.
    pub(crate) fn same_as(&self, other: &Snapshot) -> bool {
        self.kind == other.kind
            && self.nodes == other.nodes
            && self.shards == other.shards
            && self.owner == other.owner
    }
}
