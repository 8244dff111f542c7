//! A sorted dictionary of words or tags, with the postings of each.

use std::ops::Range;

use hashbrown::HashTable;
use memchr::memmem::Finder;
use tsubame_base::sys::size_class;

use super::block::{BLOCK_DOCS, Block, PADDING, Posting, PostingsWriter};
use super::trigrams::Trigrams;
use super::{Bitmap, Doc, LARGE_DOCS_MIN, hash_key, to_bitmap, to_list};
use crate::strings::{Strings, allocated_bytes};
use crate::{Context, Error};

/// A search for each item of a list is faster than a merge, if the other one is this much longer.
const SEARCH_RATIO: usize = 8;

const HASHED_TERMS_MIN: u32 = 256;

/// A tag is frequent if one in this many documents has it.
const FREQUENT_DIVISOR: u32 = 8;

/// The numbers of this many documents are decoded in one [step](crate::Context::STEPS_PER_POLL).
const DOCS_PER_STEP: usize = 4;

#[derive(Debug, Default)]
pub(crate) struct Terms {
    has_positions: bool,
    names: Strings,
    /// The blocks of each term, and [`PADDING`] as the last item.
    postings: Strings,
    /// The number of documents of each term.
    counts: Vec<u32>,
    /// Sorted.
    skips: Vec<Skip>,
    /// The sum of `counts`.
    posting_count: u64,
    trigrams: Trigrams,
    /// Empty in a small dictionary.
    by_name: HashTable<u32>,
    /// The documents of the frequent tags. Sorted by term.
    sets: Vec<(u32, Bitmap)>,
}

/// The start of a block other than the first one of its term.
#[derive(Debug, Clone, Copy)]
struct Skip {
    term: u32,
    offset: u32,
    /// The document before that offset.
    previous: Doc,
}

impl Terms {
    pub(super) fn new(has_positions: bool) -> Self {
        Self { has_positions, ..Self::default() }
    }

    pub(crate) fn len(&self) -> u32 {
        self.names.len()
    }

    pub(crate) fn name(&self, term: u32) -> &[u8] {
        self.names.get(term)
    }

    /// Returns the number of documents with a term, including deleted ones.
    pub(crate) fn count(&self, term: u32) -> u32 {
        self.counts[term as usize]
    }

    pub(crate) fn posting_count(&self) -> u64 {
        self.posting_count
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<u32> {
        if !self.by_name.is_empty() {
            return self.by_name.find(hash_key(name), |term| self.name(*term) == name).copied();
        }
        let term = self.names.partition_point(|it| it < name);
        (term < self.len() && self.name(term) == name).then_some(term)
    }

    pub(crate) fn with_prefix(&self, prefix: &[u8]) -> Range<u32> {
        let start = self.names.partition_point(|it| it < prefix);
        start..self.names.partition_point(|it| it < prefix || it.starts_with(prefix))
    }

    /// Returns the terms that contain a text, in order.
    pub(crate) fn containing(&self, text: &[u8], cx: &mut Context<'_>) -> Result<Vec<u32>, Error> {
        if text.is_empty() {
            return cx.charge(self.len() as usize).map(|()| (0..self.len()).collect());
        }
        let (finder, mut found) = (Finder::new(text), Vec::new());
        for range in self.trigrams.candidates(text, self.len()) {
            cx.charge(2 + self.names.bytes_in(&range) / 16)?;
            self.names.find_all(range, &finder, &mut found);
        }
        Ok(found)
    }

    /// Returns the documents of a term, if they are stored as a set.
    pub(crate) fn set(&self, term: u32) -> Option<&Bitmap> {
        self.sets.binary_search_by_key(&term, |it| it.0).ok().map(|index| &self.sets[index].1)
    }

    /// Returns the steps for finding `doc_count` documents among those of a term.
    pub(crate) fn search_cost(&self, term: u32, doc_count: u64) -> usize {
        1 + u64::from(self.count(term)).min(doc_count * BLOCK_DOCS as u64) as usize / DOCS_PER_STEP
    }

    /// Like [`Terms::search_cost`], including the work on each posting that is found.
    pub(crate) fn visit_cost(&self, term: u32, doc_count: u64) -> usize {
        self.search_cost(term, doc_count) + u64::from(self.count(term)).min(doc_count) as usize
    }

    #[inline]
    pub(crate) fn visit(&self, term: u32, mut visit: impl FnMut(Posting<'_>)) {
        let skips = self.skips(term);
        for number in 0..=skips.len() {
            let block = self.block(term, skips, number);
            (0..block.docs().len()).for_each(|index| visit(block.posting(index)));
        }
    }

    /// Appends the documents of a term that belong to `docs`, which has `doc_count` items, in order.
    /// It may append others too.
    pub(crate) fn collect_superset(
        &self,
        term: u32,
        (docs, doc_count): (&Bitmap, u64),
        out: &mut Vec<Doc>,
    ) {
        let (skips, count) = (self.skips(term), self.count(term) as usize);
        if doc_count as usize * SEARCH_RATIO < count {
            return self.visit_list(term, &to_list(docs), |_, posting| out.push(posting.doc));
        }
        out.reserve(count);
        (0..=skips.len()).for_each(|it| out.extend_from_slice(self.block(term, skips, it).docs()));
    }

    /// Visits the postings of a term that belong to the sorted `docs`, with their indexes there.
    #[inline]
    pub(crate) fn visit_list(
        &self,
        term: u32,
        docs: &[Doc],
        mut visit: impl FnMut(usize, Posting<'_>),
    ) {
        let (skips, mut number, mut start) = (self.skips(term), 0, 0);
        let mut pairs = [(0, 0); BLOCK_DOCS];
        while let Some(first) = docs.get(start).filter(|_| number <= skips.len()) {
            number += gallop(&skips[number..], |skip| skip.previous < *first);
            let block = self.block(term, skips, number);
            let last = block.docs()[block.docs().len() - 1];
            let wanted = &docs[start..start + gallop(&docs[start..], |doc| *doc <= last)];
            let len = intersect(wanted, block.docs(), &mut pairs);
            for (index, own) in &pairs[..len] {
                visit(start + *index as usize, block.posting(*own as usize));
            }
            (number, start) = (number + 1, start + wanted.len());
        }
    }

    fn skips(&self, term: u32) -> &[Skip] {
        match (self.count(term) as usize - 1) / BLOCK_DOCS {
            0 => &[],
            len => &self.skips[self.skips.partition_point(|it| it.term < term)..][..len],
        }
    }

    #[inline]
    fn block(&self, term: u32, skips: &[Skip], number: usize) -> Block<'_> {
        let skip = number.checked_sub(1).map(|index| skips[index]);
        let (offset, previous) = skip.map_or((0, 0), |it| (it.offset as usize, it.previous));
        let len = BLOCK_DOCS.min(self.count(term) as usize - number * BLOCK_DOCS);
        Block::open(&self.postings.get_with_rest(term)[offset..], len, previous, self.has_positions)
    }

    /// Appends a term, which must sort after all others. Does nothing if it has no postings.
    pub(super) fn push(&mut self, name: &[u8], writer: &PostingsWriter) {
        if writer.doc_count() == 0 {
            return;
        }
        let term = self.names.push(name);
        self.posting_count += writer.doc_count() as u64;
        self.counts.push(writer.doc_count() as u32);
        self.postings.push_with(|out| {
            let start = out.len();
            for number in 0..writer.doc_count().div_ceil(BLOCK_DOCS) {
                let (offset, previous) =
                    ((out.len() - start) as u32, writer.write_block(number, out));
                self.skips.extend((number > 0).then_some(Skip { term, offset, previous }));
            }
        });
    }

    /// Must follow the last term, and precede any read.
    pub(super) fn seal(&mut self) {
        if self.len() > 0 {
            self.postings.push(&PADDING);
        }
        self.names.shrink_to_fit();
        self.postings.shrink_to_fit();
        self.counts.shrink_to_fit();
        self.skips.shrink_to_fit();
        self.trigrams = Trigrams::new(&self.names);
        if self.len() >= HASHED_TERMS_MIN {
            let hash = |term: &u32| hash_key(self.names.get(*term));
            self.by_name.reserve(self.names.len() as usize, hash);
            (0..self.names.len())
                .for_each(|term| _ = self.by_name.insert_unique(hash(&term), term, hash));
        }
    }

    /// Like [`Terms::seal`], for the tags of a segment with `doc_count` documents.
    pub(super) fn seal_tags(&mut self, doc_count: Doc) {
        self.seal();
        if doc_count < LARGE_DOCS_MIN {
            return;
        }
        let set = |term| {
            let mut docs = Vec::new();
            self.visit(term, |posting| docs.push(posting.doc));
            (term, to_bitmap(docs, doc_count))
        };
        self.sets = (0..self.len())
            .filter(|it| self.count(*it) >= doc_count / FREQUENT_DIVISOR)
            .map(set)
            .collect();
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let lists = allocated_bytes(&self.counts) + allocated_bytes(&self.skips);
        let sets = self.sets.iter().map(|it| it.1.serialized_size()).sum::<usize>()
            + allocated_bytes(&self.sets);
        let table =
            if self.by_name.is_empty() { 0 } else { size_class(self.by_name.allocation_size()) };
        self.names.heap_bytes()
            + self.postings.heap_bytes()
            + self.trigrams.heap_bytes()
            + lists
            + sets
            + table
    }
}

/// Like `partition_point`, but faster if the result is small.
#[inline]
fn gallop<T>(items: &[T], is_before: impl Fn(&T) -> bool) -> usize {
    let mut reach = 1;
    while items.get(reach - 1).is_some_and(&is_before) {
        reach *= 2;
    }
    reach / 2 + items[reach / 2..items.len().min(reach - 1)].partition_point(is_before)
}

/// Writes the indexes in `wanted` and in `block` of each document that both have. Returns their number.
fn intersect(wanted: &[Doc], block: &[Doc], pairs: &mut [(u32, u32); BLOCK_DOCS]) -> usize {
    let mut len = 0;
    let mut add = |a: usize, b: usize, is_match: bool| {
        pairs[len] = (a as u32, b as u32);
        len += usize::from(is_match);
    };
    if wanted == block {
        (0..block.len()).for_each(|index| add(index, index, true));
    } else if wanted.len() * SEARCH_RATIO < block.len() {
        let find = |(a, doc)| Some((a, block.binary_search(doc).ok()?));
        wanted.iter().enumerate().filter_map(find).for_each(|(a, b)| add(a, b, true));
    } else if block.len() * SEARCH_RATIO < wanted.len() {
        let find = |(b, doc)| Some((wanted.binary_search(doc).ok()?, b));
        block.iter().enumerate().filter_map(find).for_each(|(a, b)| add(a, b, true));
    } else {
        // A branch on the comparison would often be mispredicted.
        let (mut a, mut b) = (0, 0);
        while let (Some(x), Some(y)) = (wanted.get(a), block.get(b)) {
            add(a, b, x == y);
            (a, b) = (a + usize::from(x <= y), b + usize::from(x >= y));
        }
    }
    len
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::{btree_map, btree_set};
    use proptest::prelude::*;

    use super::*;
    use crate::segment::Occurrence;

    /// Integers of every width.
    fn integer() -> impl Strategy<Value = u32> {
        (any::<u32>(), 0..32).prop_map(|(number, shift)| number >> shift)
    }

    fn postings() -> impl Strategy<Value = BTreeMap<Doc, BTreeMap<u32, u8>>> {
        let field = prop_oneof![9 => Just(0), 1 => 0..128u8];
        btree_map(integer(), btree_map(integer(), field, 1..4), 1..3 * BLOCK_DOCS)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn postings_are_read_as_they_were_written(
            written in postings(),
            mut wanted in btree_set(integer(), 0..1000),
            step in 1..40usize,
        ) {
            let (mut terms, mut writer) = (Terms::new(true), PostingsWriter::default());
            for (doc, occurrences) in &written {
                writer.add_document(*doc);
                for (&position, &field) in occurrences {
                    writer.add_occurrence(Occurrence { position, field });
                }
            }
            terms.push(b"a", &writer);
            terms.push(b"b", &writer);
            terms.seal();
            let read = |it: Posting<'_>| {
                (it.doc, BTreeMap::from_iter(it.occurrences().map(|it| (it.position, it.field))))
            };
            let mut all = Vec::new();
            terms.visit(1, |posting| all.push(read(posting)));
            prop_assert_eq!(&all, &Vec::from_iter(written.clone()));

            wanted.extend(written.keys());
            let (wanted, mut found) = (Vec::from_iter(wanted.into_iter().step_by(step)), Vec::new());
            terms.visit_list(0, &wanted, |index, posting| found.push((wanted[index], read(posting).1)));
            all.retain(|it| wanted.binary_search(&it.0).is_ok());
            prop_assert_eq!(found, all);
        }
    }
}
