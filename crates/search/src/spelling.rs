//! Suggests corrections for the words of a query that no document has.

use std::collections::{BTreeMap, BTreeSet};

use rpds::RedBlackTreeSetSync;
use tsubame_base::CompactSort;

use crate::query::Pattern;
use crate::text::{is_derived, lowercase};
use crate::{Context, Definition, Error, Name, Plan, Query, View, wire};

/// A set of words. A clone shares the memory of its original.
pub type Dictionary = RedBlackTreeSetSync<Name>;

#[derive(Debug)]
pub struct SpellCheck {
    /// Its words are checked. It must be verbatim.
    pub query: Query,
    /// The largest Levenshtein distance of a correction.
    pub distance: usize,
    /// Further corrections.
    pub included: Vec<Dictionary>,
    /// Further words that are correct.
    pub excluded: Vec<Dictionary>,
}

/// A word, and its corrections with the share of the documents that have each, best first.
pub type Misspelling = (Name, Vec<(f64, Name)>);

/// The number of all documents, and of those with each word that is near a word of the query.
type Counts = (u64, Vec<(Name, u64)>);

impl Plan for SpellCheck {
    type Output = Vec<Misspelling>;

    fn field_count(&self, _: &Definition) -> usize {
        self.query.field_count()
    }

    fn run(&mut self, view: View, cx: &mut Context<'_>) -> Result<Self::Output, Error> {
        let part = self.run_part(view, cx)?;
        self.combine(&[&part], cx)
    }

    fn run_part(&mut self, view: View, cx: &mut Context<'_>) -> Result<Vec<u8>, Error> {
        let mut near = BTreeSet::new();
        for word in self.words() {
            if view.count_documents(None, word, cx)? > 0 {
                near.insert(word);
                continue;
            }
            let Some(pattern) = self.pattern(word) else { continue };
            for terms in view.parts.iter().map(|part| &part.segment.text) {
                for name in pattern.expand(terms, cx)?.into_iter().map(|term| terms.name(term)) {
                    if !is_derived(name) && near.insert(name) {
                        cx.retain(name.len() + 64)?;
                    }
                }
            }
        }
        let count = |name: &[u8]| Ok((Name::from(name), view.count_documents(None, name, cx)?));
        let counts: Vec<_> = near.into_iter().map(count).collect::<Result<_, Error>>()?;
        Ok(wire::encode(&(view.len(), counts)))
    }

    fn combine(&mut self, parts: &[&[u8]], cx: &mut Context<'_>) -> Result<Self::Output, Error> {
        let (mut all, mut counts) = (0.0, BTreeMap::<Name, f64>::new());
        for (documents, words) in wire::decode_all::<Counts>(parts)? {
            all += documents as f64;
            for (word, count) in words.into_iter().filter(|it| it.1 > 0) {
                *counts.entry(word).or_default() += count as f64;
            }
        }
        let mut found = Vec::new();
        for word in self.words() {
            if counts.contains_key(word) || self.is_excluded(word, cx)? {
                continue;
            }
            let (pattern, mut near) = (self.pattern(word), BTreeSet::new());
            for name in counts.keys().chain(self.included.iter().flatten()) {
                let Some(pattern) = &pattern else { break };
                cx.charge(2 + name.len() * pattern.steps() / 8)?;
                if pattern.matches(&lowercase((**name).into())) && near.insert(name) {
                    cx.retain(name.len() + 64)?;
                }
            }
            let score = |name: &Name| (counts.get(name).map_or(0.0, |it| it / all), name.clone());
            let mut corrections = Vec::from_iter(near.into_iter().map(score));
            corrections.compact_sort_by(|a, b| b.0.total_cmp(&a.0));
            found.push((word.into(), corrections));
        }
        Ok(found)
    }
}

impl SpellCheck {
    /// Returns the distinct words of the query, in their order.
    fn words(&self) -> Vec<&[u8]> {
        let mut seen = BTreeSet::new();
        let patterns = self.query.text_patterns(true).into_iter();
        let words = patterns
            .filter_map(|it| if let Pattern::Exact(word) = it { Some(&word[..]) } else { None });
        words.filter(|word| seen.insert(*word)).collect()
    }

    fn is_excluded(&self, word: &[u8], cx: &mut Context<'_>) -> Result<bool, Error> {
        for name in self.excluded.iter().flatten() {
            cx.charge(5)?;
            if *lowercase((**name).into()) == *word {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns `None` for a word that is too long for corrections.
    fn pattern(&self, word: &[u8]) -> Option<Pattern> {
        Pattern::fuzzy(word.into(), self.distance).ok()
    }
}
