//! A view: the contents of an index at one point in time.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use crate::extract::Extractor;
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
}

/// A segment with the documents that a view still has.
#[derive(Debug, Clone)]
pub(crate) struct Part {
    pub segment: Arc<Segment>,
    pub live: Arc<Bitmap>,
    pub live_count: u32,
    /// The sum of the lengths of the live documents.
    pub length: f64,
}

/// A document in a view. Addresses are ordered like the writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address {
    pub part: u32,
    pub doc: Doc,
}

/// The sizes of a view. Except for `documents`, they include deleted documents until a merge.
#[derive(Debug, Clone, Copy, Default)]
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
}

impl Part {
    pub(crate) fn new(segment: Segment) -> Self {
        let length = segment.norms.iter().map(|it| f64::from(it.length)).sum();
        let (live, live_count) = (segment.all().into(), segment.len());
        Self { segment: segment.into(), live, live_count, length }
    }

    pub(crate) fn remove(&mut self, doc: Doc) {
        if Arc::make_mut(&mut self.live).remove(doc) {
            self.live_count -= 1;
            self.length -= f64::from(self.segment.norms[doc as usize].length);
        }
    }

    /// Returns the approximate size without the deleted documents.
    pub(crate) fn live_bytes(&self) -> usize {
        (self.segment.bytes as u64 * u64::from(self.live_count) / u64::from(self.segment.len()))
            as usize
    }
}

impl View {
    /// Returns a view without documents.
    pub fn new(definition: Arc<Definition>) -> Self {
        Self { definition, parts: Vec::new() }
    }

    pub fn definition(&self) -> &Arc<Definition> {
        &self.definition
    }

    /// Replaces the definition by one with further fields. The documents have no values for them
    /// until they are applied again.
    pub fn with_definition(self, definition: Arc<Definition>) -> Self {
        debug_assert!(definition.fields.len() >= self.definition.fields.len());
        Self { definition, ..self }
    }

    pub(crate) fn cleared(&self) -> Self {
        Self::new(self.definition.clone())
    }

    /// Replaces the documents of some keys. `None` removes one, and the last change of a key wins.
    /// A document whose indexed values are unchanged keeps its place.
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
        let mut built = Vec::new();
        for (key, source) in changes {
            let extracted = source.map_or(Ok(None), |source| extractor.extract(key, source));
            let document = extracted.map_err(&mut *on_failure).ok().flatten();
            if let Some(old) = self.find(key) {
                if document.as_ref().is_some_and(|new| new.digest == self.digest(old)) {
                    continue;
                }
                self.remove(old);
            }
            let Some(document) = document else { continue };
            builder.get_or_insert_with(|| SegmentBuilder::new(&definition)).add(key, &document);
            let full = builder.take_if(|it| it.input_bytes >= BATCH_BYTES_MAX);
            built.extend(full.and_then(SegmentBuilder::finish));
        }
        built.extend(builder.and_then(SegmentBuilder::finish));
        self.parts.retain(|part| part.live_count > 0);
        self.parts.extend(built.into_iter().map(Part::new));
        self
    }

    /// Returns the view as of a time in Unix milliseconds: without the keys that have expired, and
    /// with the current values of the hashes in which a field has expired.
    ///
    /// # Errors
    ///
    /// Only those of the host.
    pub fn without_expired(mut self, now_ms: u64, cx: &mut Context<'_>) -> Result<Self, Error> {
        for part in self.parts.iter_mut().filter(|part| !part.segment.expiries.is_empty()) {
            let segment = part.segment.clone();
            let expired =
                &segment.expiries[..segment.expiries.partition_point(|it| it.0 <= now_ms)];
            cx.charge(expired.len())?;
            for (_, doc) in expired {
                if part.live.contains(*doc) {
                    part.remove(*doc);
                }
            }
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
            let outdated = part.segment.stale_times.iter().take_while(move |it| it.0 <= now_ms);
            outdated.filter(|it| part.live.contains(it.1)).map(|it| part.segment.keys.get(it.1))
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

    /// Returns the distinct tags of the field at this position of the schema, sorted.
    ///
    /// # Errors
    ///
    /// Fails at the limits of `cx`.
    pub fn tags(&self, field: usize, cx: &mut Context<'_>) -> Result<BTreeSet<&[u8]>, Error> {
        let mut found = BTreeSet::new();
        for part in &self.parts {
            let Some(tags) = part.segment.column(field).map(|it| &it.tags) else { continue };
            for term in 0..tags.len() {
                cx.charge(20)?;
                let is_used = tags.cursor(term).any(|posting| part.live.contains(posting.doc));
                if is_used && found.insert(tags.name(term)) {
                    cx.retain(tags.name(term).len() + 32)?;
                }
            }
        }
        Ok(found)
    }

    pub fn heap_bytes(&self) -> usize {
        self.parts.iter().map(|part| part.segment.bytes).sum()
    }

    /// Returns the approximate part of [`View::heap_bytes`] that merges are going to free.
    pub fn deleted_bytes(&self) -> usize {
        self.parts.iter().map(|part| part.segment.bytes - part.live_bytes()).sum()
    }

    pub fn statistics(&self) -> Statistics {
        let (documents, segments) = (self.len(), self.parts.len());
        let mut sum = Statistics { documents, segments, ..Statistics::default() };
        for Part { segment, .. } in &self.parts {
            sum.terms = sum.terms.max(segment.text.len().into());
            sum.records += segment.text.posting_count();
            sum.text_bytes += segment.text.heap_bytes();
            sum.key_bytes += segment.keys.heap_bytes();
            for column in segment.columns() {
                sum.records += column.tags.posting_count() + column.docs.len() as u64;
                sum.tag_bytes += column.tags.heap_bytes();
                sum.vector_bytes += size_of_val(&column.vectors[..]);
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

    fn find(&self, key: &[u8]) -> Option<Address> {
        let hash = hash_key(key);
        self.parts.iter().enumerate().rev().find_map(|(index, part)| {
            let doc = part.segment.find(hash, key).filter(|doc| part.live.contains(*doc))?;
            Some(Address { part: index as u32, doc })
        })
    }
}
