//! Keeps the graph of each `HNSW` field up to date, in steps that run in the background.
//!
//! A graph lags behind the segments in both directions. Queries scan the vectors that are not linked
//! yet, and ignore those that no document has any more.

use std::sync::Arc;

use tsubame_base::CompactSort;
use tsubame_hnsw::{Id, Vector, VectorIndex};

use crate::segment::Column;
use crate::view::{Address, Part};
use crate::{Algorithm, FieldKind, GraphOptions, View};

/// A scan of fewer vectors is as fast as a search of a graph.
const VECTORS_MIN: usize = 1000;

/// The most new vectors that one step links.
const STEP_VECTORS_MAX: usize = 4096;

/// Deleted vectors are removed when they are 1/N of the graph.
const DELETED_DIVISOR: u64 = 10;

/// A larger `EF_CONSTRUCTION` counts as this one, which keeps an insertion short.
const EF_CONSTRUCTION_MAX: usize = 2000;

/// The size at which a saved graph is divided into pieces.
const PIECE_BYTES: usize = 1 << 20;

/// The graph of one field in a view.
#[derive(Debug, Clone)]
pub(crate) struct FieldGraph {
    /// The position in the schema.
    pub field: usize,
    options: GraphOptions,
    pub linked: Arc<Linked>,
    /// The number of vectors that have left the index so far.
    pub removed: u64,
}

/// The result of the last step.
#[derive(Debug, Clone)]
pub struct Linked {
    field: usize,
    pub(crate) index: VectorIndex,
    /// A vector with a lower serial number is in `index` or in `missed`, if a document has it.
    watermark: u64,
    /// The vectors that a saved graph lacked.
    missed: Vec<Arc<Vector>>,
    /// The value of [`FieldGraph::removed`] at the start of the last search for deleted vectors.
    swept: u64,
    /// That search has yet to examine the elements below this position.
    unswept: Id,
}

/// One step of the work on a graph. It runs on a copy, while the index continues to change.
#[derive(Debug)]
pub struct LinkStep {
    view: View,
    graph: FieldGraph,
}

impl FieldGraph {
    /// Returns `None` for a field without a graph.
    pub(crate) fn new(field: usize, kind: FieldKind) -> Option<Self> {
        let FieldKind::Vector(options) = kind else { return None };
        let index = VectorIndex::new(options.format, options.graph.m);
        let linked =
            Linked { field, index, watermark: 0, missed: Vec::new(), swept: 0, unswept: 0 };
        let graph = Self { field, options: options.graph, linked: linked.into(), removed: 0 };
        (options.algorithm != Algorithm::Flat).then_some(graph)
    }

    /// Returns the serial numbers of the vectors that a saved graph lacked.
    pub(crate) fn missed(&self) -> impl ExactSizeIterator<Item = u64> {
        self.linked.missed.iter().map(|vector| vector.serial())
    }

    /// Returns the indexes of the vectors of a column that are newer than the graph, oldest first.
    pub(crate) fn newer<'a>(&self, column: &'a Column) -> &'a [u32] {
        column.between(self.linked.watermark as f64, f64::INFINITY)
    }

    /// Returns the approximate size that the removal of deleted vectors is going to free.
    pub(crate) fn deleted_bytes(&self) -> usize {
        let index = &self.linked.index;
        let deleted = (self.removed - self.linked.swept).min(index.len().into()) as usize;
        index.heap_bytes() / (index.len() as usize).max(1) * deleted
    }

    fn needs_sweep(&self) -> bool {
        let Linked { index, swept, missed, .. } = &*self.linked;
        let len = u64::from(index.len()) + missed.len() as u64;
        len > 0 && (self.removed - swept) * DELETED_DIVISOR >= len
    }
}

impl View {
    /// Returns a step for each graph that needs one.
    pub fn link_steps(&self) -> impl Iterator<Item = LinkStep> {
        let is_due = |graph: &&FieldGraph| {
            graph.linked.unswept > 0 || graph.needs_sweep() || self.unlinked_in(graph) > 0
        };
        let step = |graph: &FieldGraph| LinkStep { view: self.clone(), graph: graph.clone() };
        self.graphs.iter().filter(is_due).map(step)
    }

    /// Installs the result of a step.
    pub fn with_linked(mut self, linked: Linked) -> Self {
        if let Some(graph) = self.graphs.iter_mut().find(|graph| graph.field == linked.field) {
            graph.linked = linked.into();
        }
        self
    }

    /// Returns about the number of vectors that queries scan until a step has linked them.
    pub fn unlinked_vectors(&self) -> usize {
        self.graphs.iter().map(|graph| self.unlinked_in(graph)).sum()
    }

    /// Returns the graphs without their vectors, in pieces of about 1 MiB, each with the position of
    /// its field. The pieces of a field together are the input of [`LinkStep::restore`].
    pub fn saved_graphs(&self) -> impl Iterator<Item = (usize, Vec<u8>)> {
        self.graphs.iter().flat_map(|graph| {
            let (index, mut ids) = (&graph.linked.index, 0..graph.linked.index.len());
            std::iter::from_fn(move || {
                let mut piece = Vec::new();
                while piece.len() < PIECE_BYTES
                    && let Some(id) = ids.next()
                {
                    index.save(id, &mut piece);
                }
                (!piece.is_empty()).then_some((graph.field, piece))
            })
        })
    }

    pub(crate) fn graph(&self, field: usize) -> Option<&FieldGraph> {
        self.graphs.iter().find(|graph| graph.field == field)
    }

    /// Returns the document that has the vector with this serial number.
    pub(crate) fn owner(&self, field: usize, serial: u64) -> Option<Address> {
        self.parts.iter().zip(0..).find_map(|(part, index)| {
            let doc = part.segment.column(field)?.owner(serial)?;
            part.live.contains(doc).then_some(Address { part: index, doc })
        })
    }

    fn unlinked_in(&self, graph: &FieldGraph) -> usize {
        let newer: usize = self.columns(graph.field).map(|it| graph.newer(it.1).len()).sum();
        match graph.linked.index.is_empty() && newer < VECTORS_MIN {
            true => 0,
            false => newer + graph.linked.missed.len(),
        }
    }

    fn columns(&self, field: usize) -> impl Iterator<Item = (&Part, &Column)> {
        self.parts.iter().filter_map(move |part| Some((part, part.segment.column(field)?)))
    }
}

impl LinkStep {
    /// Returns the position of the field in the schema.
    pub fn field(&self) -> usize {
        self.graph.field
    }

    /// Starts from a saved graph instead of linking all vectors. Does nothing if that is damaged or
    /// does not fit the documents.
    pub fn restore(&mut self, saved: &[u8]) {
        let newer = self.newer_vectors(usize::MAX);
        let live: Vec<_> = newer.iter().filter(|it| it.1).map(|it| it.0.clone()).collect();
        if let Some((index, missed)) = self.graph.linked.index.restore(saved, &live)
            && let Some((last, _)) = newer.last()
            && self.graph.linked.watermark == 0
        {
            let (watermark, swept) = (last.serial() + 1, self.graph.removed);
            let field = self.graph.field;
            self.graph.linked =
                Linked { field, index, watermark, missed, swept, unswept: 0 }.into();
        }
    }

    /// Removes deleted vectors and links new ones, while `may_continue` returns `true`.
    pub fn run(self, may_continue: &dyn Fn() -> bool) -> Linked {
        let (view, graph, mut linked) =
            (&self.view, &self.graph, Linked::clone(&self.graph.linked));
        let is_live = |serial| view.owner(graph.field, serial).is_some();
        if linked.unswept == 0 && graph.needs_sweep() {
            (linked.swept, linked.unswept) = (graph.removed, linked.index.len());
            let live = (0..linked.unswept).filter(|id| is_live(linked.index.serial(*id))).count();
            // Linking the rest again takes less time than removing the others.
            if 3 * live < linked.unswept as usize {
                let kind = view.definition().fields[graph.field].kind;
                let empty = FieldGraph::new(graph.field, kind).expect("the field has a graph");
                return Linked { swept: linked.swept, ..Linked::clone(&empty.linked) };
            }
        }
        while linked.unswept > 0 {
            linked.unswept -= 1;
            if !is_live(linked.index.serial(linked.unswept)) {
                linked.index.swap_remove(linked.unswept);
                if !may_continue() {
                    return linked;
                }
            }
        }
        let ef = graph.options.ef_construction.min(EF_CONSTRUCTION_MAX);
        while let Some(vector) = linked.missed.pop() {
            if is_live(vector.serial()) {
                linked.index.insert(vector, ef);
            }
            if !may_continue() {
                return linked;
            }
        }
        linked.missed.shrink_to_fit();
        for (vector, is_live) in self.newer_vectors(STEP_VECTORS_MAX) {
            linked.watermark = vector.serial() + 1;
            if is_live {
                linked.index.insert(vector.clone(), ef);
                if !may_continue() {
                    break;
                }
            }
        }
        linked
    }

    /// Returns the oldest `count` vectors that are newer than the graph, and whether a document
    /// still has each.
    fn newer_vectors(&self, count: usize) -> Vec<(&Arc<Vector>, bool)> {
        let mut found = Vec::new();
        for (part, column) in self.view.columns(self.graph.field) {
            let indexes = self.graph.newer(column).iter().take(count).map(|it| *it as usize);
            found.extend(
                indexes.map(|it| (&column.vectors[it], part.live.contains(column.docs[it]))),
            );
        }
        // The earlier versions of a document can have the same vector.
        found.compact_sort_by_key(|(vector, is_live)| (vector.serial(), !is_live));
        found.dedup_by_key(|it| it.0.serial());
        found.truncate(count);
        found
    }
}
