//! Builds a segment from documents.

use std::borrow::Cow;

use super::block::PostingsWriter;
use super::{Column, Doc, Norms, Occurrence, Segment, Terms};
use crate::extract::{Extracted, Values};
use crate::strings::Interner;
use crate::text::{self, lowercase};
use crate::{Definition, Field, FieldKind, Language};

/// The distance between the last word of one value of a field and the first word of the next.
const VALUE_GAP: u32 = 100;

pub(crate) struct SegmentBuilder<'d> {
    definition: &'d Definition,
    segment: Segment,
    text: TermsBuilder,
    /// One item per field.
    tags: Vec<TermsBuilder>,
    /// The size of the values that have been added.
    pub input_bytes: usize,
}

/// A dictionary whose terms are not sorted yet.
#[derive(Default)]
struct TermsBuilder {
    names: Interner,
    terms: Vec<Term>,
}

#[derive(Default)]
struct Term {
    postings: PostingsWriter,
    /// The weighted number of occurrences in the last document.
    frequency: f32,
    /// The language in which the term was last stemmed, and the term of that stem.
    stem: Option<(Language, Option<u32>)>,
}

/// The progress through the text fields of one document.
struct TextState {
    doc: Doc,
    language: Language,
    position: u32,
    norms: Norms,
}

impl<'d> SegmentBuilder<'d> {
    pub(crate) fn new(definition: &'d Definition) -> Self {
        let fields = definition.fields.iter();
        let columns = fields.clone().map(|_| Column::default()).collect();
        Self {
            definition,
            segment: Segment { columns, ..Segment::default() },
            text: TermsBuilder::default(),
            tags: fields.map(|_| TermsBuilder::default()).collect(),
            input_bytes: 0,
        }
    }

    /// Adds the document of a key that has not been added yet, and returns its number.
    pub(crate) fn add(&mut self, key: &[u8], document: &Extracted<'_>) -> Doc {
        let doc = self.segment.keys.push(key);
        self.input_bytes += key.len() + size_of::<Norms>();
        let norms = Norms { length: 0.0, frequency_max: 0.0, score: document.score };
        let mut state = TextState { doc, language: document.language, position: 0, norms };
        for (index, values) in document.fields.iter().enumerate() {
            let (field, column) =
                (&self.definition.fields[index], &mut self.segment.columns[index]);
            let first = values.as_ref().and_then(|it| it.strings.first()).map(|it| &**it);
            if doc == 0 && self.definition.keeps_originals(field) {
                column.originals = Some(Box::default());
            }
            column.originals = column.originals.take().and_then(|it| it.with(first));
            if field.is_sortable && field.kind != FieldKind::Numeric {
                let fold = |it| if field.is_unnormalized { it } else { lowercase(it) };
                column.push_sort_key(first.map(Cow::Borrowed).map(fold).as_deref());
            }
            match values {
                Some(values) => self.add_values(index, values, &mut state),
                None if field.indexes_missing => _ = column.missing.insert(doc),
                None => {}
            }
        }
        let segment = &mut self.segment;
        segment.digests.push(document.digest);
        segment.norms.push(state.norms);
        doc
    }

    /// Returns `None` if no document has been added.
    pub(crate) fn finish(mut self) -> Option<Segment> {
        self.segment.text = self.text.finish(true);
        for (column, tags) in self.segment.columns.iter_mut().zip(self.tags) {
            column.tags = tags.finish(false);
        }
        (self.segment.len() > 0).then(|| self.segment.seal())
    }

    fn add_values(&mut self, index: usize, values: &Values<'_>, state: &mut TextState) {
        self.input_bytes += values.bytes();
        let (field, column) = (&self.definition.fields[index], &mut self.segment.columns[index]);
        match field.kind {
            FieldKind::Numeric => column.numbers.extend_from_slice(&values.numbers),
            FieldKind::Vector(_) => {
                column.numbers.extend(values.vectors.iter().map(|it| it.serial() as f64));
                column.vectors.extend_from_slice(&values.vectors);
            }
            _ if !field.is_indexed => {}
            FieldKind::Shape { .. } => column.shapes.extend_from_slice(&values.shapes),
            FieldKind::Geo => {
                column.longitudes.extend(values.numbers.iter().step_by(2));
                column.numbers.extend(values.numbers.iter().skip(1).step_by(2));
            }
            FieldKind::Tag { separator, is_case_sensitive } => {
                for tag in values.strings.iter().flat_map(|it| split_tags(it, separator)) {
                    if field.indexes_empty || !tag.is_empty() {
                        let tag =
                            if is_case_sensitive { tag.into() } else { lowercase(tag.into()) };
                        let term = self.tags[index].intern(&tag);
                        self.tags[index].terms[term as usize].postings.add_document(state.doc);
                    }
                }
            }
            FieldKind::Text { .. } => {
                for (number, text) in values.strings.iter().enumerate() {
                    state.position += if number > 0 { VALUE_GAP - 1 } else { 0 };
                    self.text.add_text(self.definition, field, text, state);
                }
            }
        }
        column.docs.resize(column.numbers.len() + column.shapes.len(), state.doc);
    }
}

/// Tags are trimmed only if they have a separator.
fn split_tags(list: &[u8], separator: Option<u8>) -> impl Iterator<Item = &[u8]> {
    let tags = list.split(move |byte| Some(*byte) == separator);
    tags.map(move |tag| if separator.is_some() { tag.trim_ascii() } else { tag })
}

impl TermsBuilder {
    fn add_text(
        &mut self,
        definition: &Definition,
        field: &Field,
        text: &[u8],
        state: &mut TextState,
    ) {
        let FieldKind::Text { ordinal, weight, is_stemmed, is_phonetic } = field.kind else {
            return;
        };
        let empty = (text.is_empty() && field.indexes_empty).then(Cow::default);
        let words = text::words(text, state.language);
        for word in words.filter(|word| !definition.is_stop_word(word)).chain(empty) {
            state.position += 1;
            state.norms.length += weight as f32;
            let occurrence = Occurrence { position: state.position, field: ordinal };
            let sound = is_phonetic.then(|| text::phonetic_term(&word)).flatten();
            let (word, sound) = (self.intern(&word), sound.map(|it| self.intern(&it)));
            let stem = is_stemmed.then(|| self.stem_of(word, state.language)).flatten();
            // As in Redis, the frequency of a stem has no weight here.
            let others = stem.into_iter().chain(sound).map(|it| (it, 1.0));
            for (term, weight) in [(word, weight)].into_iter().chain(others) {
                let Term { postings, frequency, .. } = &mut self.terms[term as usize];
                let before = if postings.contains_last(state.doc) { *frequency } else { 0.0 };
                *frequency = before + weight as f32;
                state.norms.frequency_max = state.norms.frequency_max.max(*frequency);
                postings.add_document(state.doc);
                postings.add_occurrence(occurrence);
            }
        }
    }

    fn stem_of(&mut self, word: u32, language: Language) -> Option<u32> {
        if let Some((_, stem)) = self.terms[word as usize].stem.filter(|it| it.0 == language) {
            return stem;
        }
        let stem = language
            .stem(self.names.strings.get(word))
            .map(|it| self.intern(&text::stem_term(&it)));
        self.terms[word as usize].stem = Some((language, stem));
        stem
    }

    /// Returns the number of a term, which is added if necessary.
    #[inline]
    fn intern(&mut self, name: &[u8]) -> u32 {
        let term = self.names.intern(name);
        if term as usize == self.terms.len() {
            self.terms.push(Term::default());
        }
        term
    }

    fn finish(self, has_positions: bool) -> Terms {
        let names = &self.names.strings;
        let mut order: Vec<u32> = (0..names.len()).collect();
        order.sort_unstable_by_key(|term| names.get(*term));
        let mut sorted = Terms::new(has_positions);
        for term in order {
            sorted.push(names.get(term), &self.terms[term as usize].postings);
        }
        sorted
    }
}
