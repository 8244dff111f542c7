//! Combines segments into one, without their deleted documents.

use super::block::PostingsWriter;
use super::originals::Originals;
use super::{Bitmap, Column, Doc, Segment, Terms};

/// Stands for the new number of a deleted document.
const DELETED: Doc = Doc::MAX;

/// A segment, and the new number of each of its documents.
type Input<'a> = (&'a Segment, Vec<Doc>);

impl Segment {
    /// Returns a segment with the given documents of each input, in the same order.
    pub(crate) fn combine<'a>(inputs: impl Iterator<Item = (&'a Segment, &'a Bitmap)>) -> Self {
        let mut combined = Self::default();
        let add_documents = |(segment, live): (&'a Segment, &Bitmap)| {
            let mut numbers = vec![DELETED; segment.len() as usize];
            for doc in live {
                numbers[doc as usize] = combined.keys.push(segment.keys.get(doc));
                combined.digests.push(segment.digests[doc as usize]);
                combined.norms.push(segment.norms[doc as usize]);
            }
            (segment, numbers)
        };
        let inputs: Vec<Input<'_>> = inputs.map(add_documents).collect();
        combined.text = combine_terms(&inputs, true, |segment| Some(&segment.text));
        let field_count = inputs.iter().map(|input| input.0.columns.len()).max().unwrap_or(0);
        combined.columns = (0..field_count).map(|field| combine_columns(&inputs, field)).collect();
        combined.seal()
    }
}

#[inline]
fn new_number(numbers: &[Doc], doc: Doc) -> Option<Doc> {
    Some(numbers[doc as usize]).filter(|number| *number != DELETED)
}

fn combine_columns(inputs: &[Input<'_>], field: usize) -> Column {
    let mut combined = Column::default();
    combined.tags = combine_terms(inputs, false, |segment| Some(&segment.column(field)?.tags));
    combined.originals =
        inputs.iter().try_fold(Box::<Originals>::default(), |all, (segment, numbers)| {
            let own = segment.column(field)?.originals.as_ref()?;
            let mut live = (0..segment.len()).filter(|doc| new_number(numbers, *doc).is_some());
            live.try_fold(all, |all, doc| all.with(own.get(doc)))
        });
    let columns = || inputs.iter().filter_map(|input| input.0.column(field));
    let has_sort_keys = columns().any(|column| !column.sort_numbers.is_empty());
    for (segment, numbers) in inputs {
        let column = segment.column(field);
        if has_sort_keys {
            for doc in (0..segment.len()).filter(|doc| new_number(numbers, *doc).is_some()) {
                combined.push_sort_key(column.and_then(|column| column.sort_key(doc)));
            }
        }
        let Some(column) = column else { continue };
        combined.missing.extend(column.missing.iter().filter_map(|doc| new_number(numbers, doc)));
        for (index, doc) in column.docs.iter().enumerate() {
            let Some(doc) = new_number(numbers, *doc) else { continue };
            combined.docs.push(doc);
            combined.numbers.extend(column.numbers.get(index));
            combined.longitudes.extend(column.longitudes.get(index));
            combined.vectors.extend(column.vectors.get(index).cloned());
            combined.shapes.extend(column.shapes.get(index).cloned());
        }
    }
    combined
}

fn combine_terms<'a>(
    inputs: &'a [Input<'a>],
    has_positions: bool,
    terms_of: impl Fn(&'a Segment) -> Option<&'a Terms>,
) -> Terms {
    let name = |terms: &'a Terms, term| (term < terms.len()).then(|| terms.name(term));
    // The dictionary of each input, its next term with its name, and the new numbers.
    let start = |(segment, numbers): &'a Input<'a>| {
        terms_of(segment).map(|terms| (terms, 0, name(terms, 0), &numbers[..]))
    };
    let mut heads: Vec<_> = inputs.iter().filter_map(start).collect();
    let (mut combined, mut writer) = (Terms::new(has_positions), PostingsWriter::default());
    while let Some(least) = heads.iter().filter_map(|head| head.2).min() {
        writer.clear();
        for (terms, term, next, numbers) in heads.iter_mut().filter(|head| head.2 == Some(least)) {
            terms.visit(*term, |posting| {
                if let Some(doc) = new_number(numbers, posting.doc) {
                    writer.add_document(doc);
                    posting.occurrences().for_each(|it| writer.add_occurrence(it));
                }
            });
            *term += 1;
            *next = name(terms, *term);
        }
        combined.push(least, &writer);
    }
    combined
}
