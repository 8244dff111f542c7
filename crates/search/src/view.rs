//! A view: the contents of an index at one point in time.

use std::collections::HashSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::deadlines::Deadlines;
use crate::extract::{Extracted, Extractor};
use crate::graph::FieldGraph;
use crate::segment::{Bitmap, Doc, Segment, SegmentBuilder, hash_key};
use crate::strings::hasher;
use crate::{Context, Definition, Error, Failure, Name, Source};

/// A new segment is started after this many bytes of values.
const BATCH_BYTES_MAX: usize = 16 << 20;

/// An immutable index. A clone takes time proportional to the number of segments.
#[derive(Debug, Clone)]
pub struct View {
    definition: Arc<Definition>,
    /// In the order of their writes. A key is live in at most one of them.
    pub(crate) parts: Vec<Part>,
    pub(crate) graphs: Vec<FieldGraph>,
}

/// A segment with the documents that a view still has.
#[derive(Debug, Clone)]
pub(crate) struct Part {
    pub segment: Arc<Segment>,
    pub live: Arc<Bitmap>,
    pub live_count: u32,
    /// The sum of the lengths of the live documents.
    pub length: f64,
    pub times: Times,
}

/// [`Source::expires_at_ms`] and [`Source::stale_at_ms`] of the documents of a segment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Times {
    expiry: Deadlines,
    stale: Deadlines,
}

impl Times {
    fn set(&mut self, doc: Doc, source: Option<&Source>) {
        self.expiry.set(doc, source.and_then(|it| it.expires_at_ms));
        self.stale.set(doc, source.and_then(|it| it.stale_at_ms));
    }

    pub(crate) fn copy(&mut self, doc: Doc, (other, from): (&Self, Doc)) {
        self.expiry.set(doc, other.expiry.get(from));
        self.stale.set(doc, other.stale.get(from));
    }

    pub(crate) fn changed_since<'a>(&'a self, old: &'a Self) -> impl Iterator<Item = Doc> {
        self.expiry.changed_since(&old.expiry).chain(self.stale.changed_since(&old.stale))
    }
}

/// Keeps the memory of a segment allocated.
#[derive(Debug)]
pub struct SegmentHandle(Arc<Segment>);

impl SegmentHandle {
    pub fn heap_bytes(&self) -> usize {
        self.0.bytes
    }

    /// Returns `true` while a view or a merge has the segment.
    pub fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Differs between all segments that exist at one time.
    pub fn id(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }
}

/// A document in a view. Addresses are ordered like the writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(crate) struct Address {
    pub part: u32,
    pub doc: Doc,
}

/// The sizes of a view. Except for `documents`, they include deleted documents until a merge.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Statistics {
    pub documents: u64,
    pub segments: usize,
    /// The words and stems in the segment that has the most.
    pub terms: u64,
    /// Pairs of a document and a word, tag or number.
    pub records: u64,
    pub text_bytes: usize,
    pub tag_bytes: usize,
    pub vector_bytes: usize,
    pub sort_key_bytes: usize,
    pub key_bytes: usize,
    /// The size of the whole view.
    pub bytes: usize,
    /// See [`View::unlinked_vectors`].
    pub unlinked_vectors: usize,
}

impl Statistics {
    /// Adds the sizes of another shard.
    pub fn add(&mut self, other: &Self) {
        self.documents = self.documents.saturating_add(other.documents);
        self.records = self.records.saturating_add(other.records);
        self.terms = self.terms.max(other.terms);
        for (sum, size) in [
            (&mut self.segments, other.segments),
            (&mut self.text_bytes, other.text_bytes),
            (&mut self.tag_bytes, other.tag_bytes),
            (&mut self.vector_bytes, other.vector_bytes),
            (&mut self.sort_key_bytes, other.sort_key_bytes),
            (&mut self.key_bytes, other.key_bytes),
            (&mut self.bytes, other.bytes),
            (&mut self.unlinked_vectors, other.unlinked_vectors),
        ] {
            *sum = sum.saturating_add(size);
        }
    }
}

impl Part {
    pub(crate) fn new(segment: Segment, times: Times) -> Self {
        let length = segment.norms.iter().map(|it| f64::from(it.length)).sum();
        let (live, live_count) = (segment.all().into(), segment.len());
        Self { segment: segment.into(), live, live_count, length, times }
    }

    pub(crate) fn remove(&mut self, doc: Doc) {
        if Arc::make_mut(&mut self.live).remove(doc) {
            self.live_count -= 1;
            self.length -= f64::from(self.segment.norms[doc as usize].length);
        }
    }

    /// Keeps only some of the live documents.
    pub(crate) fn keep(&mut self, live: Bitmap) {
        self.length =
            live.iter().map(|doc| f64::from(self.segment.norms[doc as usize].length)).sum();
        (self.live_count, self.live) = (live.len() as u32, Arc::new(live));
    }

    fn bytes(&self) -> usize {
        self.segment.bytes + self.times.expiry.heap_bytes() + self.times.stale.heap_bytes()
    }

    /// Returns the approximate size without the deleted documents.
    pub(crate) fn live_bytes(&self) -> usize {
        (self.bytes() as u64 * u64::from(self.live_count) / u64::from(self.segment.len())) as usize
    }
}

impl View {
    /// Returns a view without documents.
    pub fn new(definition: Arc<Definition>) -> Self {
        let fields = definition.fields.iter().enumerate();
        let graphs =
            fields.filter_map(|(index, field)| FieldGraph::new(index, field.kind)).collect();
        Self { definition, parts: Vec::new(), graphs }
    }

    pub fn definition(&self) -> &Arc<Definition> {
        &self.definition
    }

    /// Replaces the definition by one with further fields. The documents have no values for them
    /// until they are applied again.
    pub fn with_definition(mut self, definition: Arc<Definition>) -> Self {
        debug_assert!(definition.fields.len() >= self.definition.fields.len());
        let added = definition.fields.iter().enumerate().skip(self.definition.fields.len());
        self.graphs.extend(added.filter_map(|(index, field)| FieldGraph::new(index, field.kind)));
        Self { definition, ..self }
    }

    pub(crate) fn cleared(&self) -> Self {
        Self::new(self.definition.clone())
    }

    /// Replaces the documents of some keys. `None` removes one, and the last change of a key wins.
    /// A document whose indexed values are unchanged keeps its place, whatever its expiry time.
    ///
    /// A document that cannot be indexed is removed, and reported to `on_failure`.
    pub fn apply<'a>(
        mut self,
        changes: impl IntoIterator<Item = (&'a [u8], Option<&'a Source>)>,
        on_failure: &mut dyn FnMut(Failure),
    ) -> Self {
        let mut changes: Vec<_> = changes.into_iter().collect();
        if changes.len() > 1 {
            let mut seen = HashSet::with_capacity_and_hasher(changes.len(), hasher().clone());
            changes.reverse();
            changes.retain(|change| seen.insert(change.0));
            changes.reverse();
        }
        let definition = self.definition.clone();
        let (extractor, mut builder) = (Extractor::new(&definition), None);
        let finish = |(it, times): (SegmentBuilder<'_>, _)| Some(Part::new(it.finish()?, times));
        let mut built = Vec::new();
        for (key, source) in changes {
            let extracted = source.map_or(Ok(None), |source| extractor.extract(key, source));
            let mut document = extracted.map_err(&mut *on_failure).ok().flatten();
            if let Some(old) = self.find(key) {
                let is_same = document.as_ref().is_some_and(|new| new.digest == self.digest(old));
                self.parts[old.part as usize].times.set(old.doc, source.filter(|_| is_same));
                if is_same {
                    continue;
                }
                self.pass_on_vectors(old, document.as_mut());
                self.remove(old);
            }
            let Some(document) = document else { continue };
            let (segment, times) =
                builder.get_or_insert_with(|| (SegmentBuilder::new(&definition), Times::default()));
            times.set(segment.add(key, &document), source);
            built
                .extend(builder.take_if(|it| it.0.input_bytes >= BATCH_BYTES_MAX).and_then(finish));
        }
        built.extend(builder.and_then(finish));
        self.parts.retain(|part| part.live_count > 0);
        self.parts.extend(built);
        self
    }

    /// Returns the view as of a time in Unix milliseconds: without the keys that have expired, and
    /// with the current values of the hashes in which a field has expired.
    ///
    /// # Errors
    ///
    /// Only those of the host.
    pub fn without_expired(mut self, now_ms: u64, cx: &mut Context<'_>) -> Result<Self, Error> {
        for part in &mut self.parts {
            let expired = Vec::from_iter(part.times.expiry.due(now_ms));
            cx.charge(expired.len())?;
            expired.into_iter().for_each(|doc| part.remove(doc));
        }
        let stale: Vec<Name> = self.stale_keys(now_ms).map(Name::from).collect();
        for names in stale.chunks(Context::FETCH_KEYS_MAX) {
            cx.charge(names.len() * Context::STEPS_PER_POLL / 32)?;
            let keys: Vec<&[u8]> = names.iter().map(|name| &**name).collect();
            let sources = cx.host.fetch(&keys, self.definition.selection())?.sources;
            self = self.apply(keys.into_iter().zip(sources.iter().map(Option::as_ref)), &mut drop);
        }
        Ok(self)
    }

    /// Returns the keys of the hashes that have lost an indexed field to expiry by this time.
    pub fn stale_keys(&self, now_ms: u64) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().flat_map(move |part| {
            let outdated = part.times.stale.due(now_ms).filter(|doc| part.live.contains(*doc));
            outdated.map(|doc| part.segment.keys.get(doc))
        })
    }

    /// Returns the number of documents.
    pub fn len(&self) -> u64 {
        self.parts.iter().map(|part| u64::from(part.live_count)).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the keys of all documents, in the order of their writes.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().flat_map(|part| part.live.iter().map(|doc| part.segment.keys.get(doc)))
    }

    pub fn heap_bytes(&self) -> usize {
        let graphs = self.graphs.iter().map(|graph| graph.linked.index.heap_bytes());
        self.parts.iter().map(|part| part.bytes()).chain(graphs).sum()
    }

    /// Returns the approximate part of [`View::heap_bytes`] that background work is going to free.
    pub fn deleted_bytes(&self) -> usize {
        let graphs = self.graphs.iter().map(FieldGraph::deleted_bytes);
        self.parts.iter().map(|part| part.bytes() - part.live_bytes()).chain(graphs).sum()
    }

    /// Returns the rest of [`View::heap_bytes`].
    pub fn live_bytes(&self) -> usize {
        self.heap_bytes().saturating_sub(self.deleted_bytes())
    }

    /// Returns the segments that `other` does not have.
    pub fn segments_missing_in<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = SegmentHandle> {
        let is_kept =
            |old: &Part| other.parts.iter().any(|it| Arc::ptr_eq(&it.segment, &old.segment));
        self.parts
            .iter()
            .filter(move |old| !is_kept(old))
            .map(|old| SegmentHandle(old.segment.clone()))
    }

    /// Returns the view without its graphs. Vector queries then compare all vectors.
    pub fn without_graphs(self) -> Self {
        Self { parts: self.parts, ..Self::new(self.definition) }
    }

    pub fn statistics(&self) -> Statistics {
        let (documents, segments) = (self.len(), self.parts.len());
        let (bytes, unlinked_vectors) = (self.heap_bytes(), self.unlinked_vectors());
        let vector_bytes = self.graphs.iter().map(|it| it.linked.index.heap_bytes()).sum();
        let mut sum = Statistics {
            documents,
            segments,
            bytes,
            unlinked_vectors,
            vector_bytes,
            ..Statistics::default()
        };
        for Part { segment, .. } in &self.parts {
            sum.terms = sum.terms.max(segment.text.len().into());
            sum.records += segment.text.posting_count();
            sum.text_bytes += segment.text.heap_bytes();
            sum.key_bytes += segment.keys.heap_bytes();
            for column in segment.columns() {
                sum.records += column.tags.posting_count() + column.docs.len() as u64;
                sum.tag_bytes += column.tags.heap_bytes();
                sum.vector_bytes += column.vector_bytes();
                sum.sort_key_bytes += column.sort_key_bytes();
            }
        }
        sum
    }

    pub(crate) fn segment(&self, address: Address) -> &Segment {
        &self.parts[address.part as usize].segment
    }

    pub(crate) fn key(&self, address: Address) -> &[u8] {
        self.segment(address).keys.get(address.doc)
    }

    pub(crate) fn digest(&self, address: Address) -> u64 {
        self.segment(address).digests[address.doc as usize]
    }

    /// Removes a document. The addresses of the others stay valid.
    pub(crate) fn remove(&mut self, address: Address) {
        self.parts[address.part as usize].remove(address.doc);
    }

    /// Gives the next version of a document those of its vectors that are unchanged, so that they
    /// stay in their graphs. Counts the others as removed.
    fn pass_on_vectors(&mut self, old: Address, mut new: Option<&mut Extracted<'_>>) {
        for graph in &mut self.graphs {
            let Some(column) = self.parts[old.part as usize].segment.column(graph.field) else {
                continue;
            };
            let values = new.as_mut().and_then(|new| new.fields[graph.field].as_mut());
            let mut successors = values.into_iter().flat_map(|values| &mut values.vectors);
            for vector in &column.vectors[column.values_of(old.doc)] {
                match successors.next().filter(|it| it.bytes() == vector.bytes()) {
                    Some(successor) => successor.clone_from(vector),
                    None => graph.removed += 1,
                }
            }
        }
    }

    pub(crate) fn find(&self, key: &[u8]) -> Option<Address> {
        let hash = hash_key(key);
        self.parts.iter().enumerate().rev().find_map(|(index, part)| {
            let doc = part.segment.find(hash, key).filter(|doc| part.live.contains(*doc))?;
            Some(Address { part: index as u32, doc })
        })
    }
}
