//! Scores the matches of a query.
//!
//! The statistics count only the documents of the view, so a score does not depend on deletions or
//! on merges.

mod explain;

use std::collections::HashMap;
use std::mem::replace;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tsubame_base::CompactSort;

use super::evaluate::Matched;
use super::pattern::Pattern;
use super::{Kind, Query, Scope, proximity};
use crate::segment::{Doc, Norms, Segment, to_list};
use crate::strings::SharedRandomState;
use crate::wire;
use crate::{Context, Error, Name, View, words};

/// The parameters of BM25. The older scorer `BM25` has b = 0.5.
const K1: f64 = 1.2;
const B: f64 = 0.75;

/// `BM25STD.TANH` divides by this before it applies the hyperbolic tangent.
const TANH_DIVISOR: f64 = 4.0;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Scorer {
    #[default]
    Bm25Std,
    /// Relative to the best match.
    Bm25StdNorm,
    Bm25StdTanh,
    Bm25,
    TfIdf,
    TfIdfDocNorm,
    DisMax,
    DocScore,
    /// Compares payloads. A query has none, so every score is 0.
    Hamming,
}

impl Scorer {
    /// Returns the scorer with this name, such as `BM25STD`, ignoring case.
    pub fn parse(name: &[u8]) -> Option<Self> {
        let scorers = [
            ("BM25STD", Self::Bm25Std),
            ("BM25STD.NORM", Self::Bm25StdNorm),
            ("BM25STD.TANH", Self::Bm25StdTanh),
            ("BM25", Self::Bm25),
            ("TFIDF", Self::TfIdf),
            ("TFIDF.DOCNORM", Self::TfIdfDocNorm),
            ("DISMAX", Self::DisMax),
            ("DOCSCORE", Self::DocScore),
            ("HAMMING", Self::Hamming),
        ];
        words::find(&scorers, name)
    }

    /// Returns the divisor of all scores of a query, given the best one.
    pub(crate) fn divisor(self, best: f64) -> f64 {
        if self == Self::Bm25StdNorm && best > 0.0 { best } else { 1.0 }
    }

    pub(crate) fn is_standard(self) -> bool {
        matches!(self, Self::Bm25Std | Self::Bm25StdNorm | Self::Bm25StdTanh)
    }
}

pub(super) struct Scoring<'a> {
    view: &'a View,
    scorer: Scorer,
    doc_count: f64,
    mean_length: f64,
    /// A cache of the counts in the view.
    counts: Counts,
    corpus: Option<Arc<Corpus>>,
}

/// The number of documents with a word, or with a tag of a field.
type Counts = HashMap<(Option<usize>, Name), u64, SharedRandomState>;

/// What the scores of one query depend on, summed over the shards of a cluster. With it, a score
/// does not depend on the shard that has the document.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Corpus {
    doc_count: u64,
    length: f64,
    counts: Counts,
}

impl Corpus {
    /// Returns a corpus in which all terms are equally frequent.
    pub fn uniform() -> Self {
        Self { doc_count: 1, length: 100.0, counts: Counts::default() }
    }

    /// Returns the encoded corpus of one view.
    ///
    /// # Errors
    ///
    /// Fails at the limits of `cx`.
    pub fn measure(view: &View, query: &Query, cx: &mut Context<'_>) -> Result<Vec<u8>, Error> {
        let mut scoring = Scoring::new(view, Scorer::default(), None);
        for (scope, pattern) in query.root.terms(false) {
            for terms in view.parts.iter().filter_map(|part| scope.terms(&part.segment)) {
                cx.charge(20)?;
                for term in pattern.expand(terms, cx)? {
                    scoring.count(scope, terms.name(term), cx)?;
                }
            }
        }
        Ok(Self { doc_count: view.len(), length: total_length(view), counts: scoring.counts }
            .encode())
    }

    /// Returns the sum of some encoded corpora.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if one is malformed.
    pub fn sum(parts: &[&[u8]]) -> Result<Self, Error> {
        let mut sum = Self::default();
        for Self { doc_count, length, counts } in wire::decode_all(parts)? {
            (sum.doc_count, sum.length) =
                (sum.doc_count.saturating_add(doc_count), sum.length + length);
            for (term, count) in counts {
                let total = sum.counts.entry(term).or_default();
                *total = total.saturating_add(count);
            }
        }
        Ok(sum)
    }

    pub fn encode(self) -> Vec<u8> {
        wire::encode(&self)
    }
}

fn total_length(view: &View) -> f64 {
    view.parts.iter().map(|part| part.length).sum()
}

impl<'a> Scoring<'a> {
    pub(super) fn new(view: &'a View, scorer: Scorer, corpus: Option<Arc<Corpus>>) -> Self {
        let (doc_count, length) = corpus
            .as_ref()
            .map_or_else(|| (view.len(), total_length(view)), |it| (it.doc_count, it.length));
        let (doc_count, counts) = (doc_count.max(1) as f64, Counts::default());
        Self { view, scorer, doc_count, mean_length: length / doc_count, counts, corpus }
    }

    /// Returns the score of each of the sorted `docs`, which `matched` contains.
    pub(super) fn scores(
        &mut self,
        segment: &Segment,
        matched: &Matched<'_>,
        docs: &[Doc],
        cx: &mut Context<'_>,
    ) -> Result<Vec<f64>, Error> {
        let mut scores = vec![0.0; docs.len()];
        match &matched.node.kind {
            _ if self.scorer == Scorer::DocScore => {}
            // Unlike an inner intersection, this one matches all of `docs`.
            Kind::And(..) => {
                for operand in &matched.operands {
                    self.add(segment, operand, matched.node.weight, (docs, &mut scores), cx)?;
                }
            }
            _ => self.add(segment, matched, 1.0, (docs, &mut scores), cx)?,
        }
        let distances = self.distances(segment, matched, docs, cx)?;
        scores.iter_mut().zip(distances).for_each(|(score, distance)| *score /= distance);
        let positive = |norm: f32| if norm > 0.0 { f64::from(norm) } else { 1.0 };
        for (sum, doc) in scores.iter_mut().zip(docs) {
            let Norms { length, frequency_max, score } = segment.norms[*doc as usize];
            let weighted = *sum * f64::from(score);
            *sum = match self.scorer {
                Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25 => weighted,
                Scorer::Bm25StdTanh => (weighted / TANH_DIVISOR).tanh(),
                Scorer::TfIdf => weighted / positive(frequency_max),
                Scorer::TfIdfDocNorm => weighted / positive(length),
                Scorer::DisMax => *sum,
                Scorer::DocScore => score.into(),
                Scorer::Hamming => 0.0,
            };
        }
        Ok(scores)
    }

    /// Returns the divisor for the distance of the words in each document, or nothing if it is 1.
    fn distances(
        &mut self,
        segment: &Segment,
        matched: &Matched<'_>,
        docs: &[Doc],
        cx: &mut Context<'_>,
    ) -> Result<Vec<f64>, Error> {
        if !matches!(self.scorer, Scorer::TfIdf | Scorer::TfIdfDocNorm | Scorer::Bm25)
            || matched.operands.len() < 2
        {
            return Ok(Vec::new());
        }
        let is_intersection = matches!(matched.node.kind, Kind::And(_, it) if !it.is_in_order);
        let mut operands = Vec::new();
        for operand in &matched.operands {
            let rarity = if is_intersection { self.rarity(operand.node, cx)? } else { 0 };
            operands.push((rarity, operand));
        }
        operands.compact_sort_by_key(|it| it.0);
        proximity::distances(segment, &Vec::from_iter(operands.iter().map(|it| it.1)), docs, cx)
    }

    /// Adds the score of a node, times `weight`, for those of `docs` that it matches.
    fn add(
        &mut self,
        segment: &Segment,
        matched: &Matched<'_>,
        weight: f64,
        (docs, sums): (&[Doc], &mut [f64]),
        cx: &mut Context<'_>,
    ) -> Result<(), Error> {
        let weight = weight * matched.node.weight;
        if weight == 0.0 || matched.docs.is_empty() {
            return Ok(());
        }
        match &matched.node.kind {
            Kind::Terms(scope, _) => {
                self.add_terms(segment, (*scope, &matched.terms), weight, (docs, sums), cx)?;
            }
            Kind::Or(_) if self.scorer == Scorer::DisMax => {
                let mut best = vec![0.0f64; docs.len()];
                for operand in &matched.operands {
                    cx.charge(docs.len())?;
                    let mut own = vec![0.0; docs.len()];
                    self.add(segment, operand, weight, (docs, &mut own), cx)?;
                    best.iter_mut().zip(own).for_each(|(best, own)| *best = best.max(own));
                }
                sums.iter_mut().zip(best).for_each(|(sum, best)| *sum += best);
            }
            Kind::Or(_) | Kind::Optional(_) => {
                for operand in &matched.operands {
                    self.add(segment, operand, weight, (docs, sums), cx)?;
                }
            }
            Kind::And(..) => {
                cx.charge(docs.len())?;
                let mut own = vec![0.0; docs.len()];
                for operand in &matched.operands {
                    self.add(segment, operand, weight, (docs, &mut own), cx)?;
                }
                let own = sums.iter_mut().zip(own).zip(docs);
                own.filter(|it| matched.docs.contains(*it.1))
                    .for_each(|((sum, own), _)| *sum += own);
            }
            Kind::Range { .. } | Kind::Circle { .. } if self.scorer.is_standard() => {}
            Kind::All | Kind::Range { .. } | Kind::Circle { .. } => {
                cx.charge(docs.len())?;
                let is_all = matches!(matched.node.kind, Kind::All);
                for (sum, doc) in sums.iter_mut().zip(docs) {
                    if is_all || matched.docs.contains(*doc) {
                        *sum += weight * self.term_score(1.0, 1.0, &segment.norms[*doc as usize]);
                    }
                }
            }
            Kind::Nothing
            | Kind::Within(_)
            | Kind::Shape(..)
            | Kind::Missing(_)
            | Kind::Keys(_)
            | Kind::Not(_) => {}
        }
        Ok(())
    }

    /// Of the terms that a pattern matches in a document, only the first one counts.
    fn add_terms(
        &mut self,
        segment: &Segment,
        (scope, found): (Scope, &[u32]),
        weight: f64,
        (docs, sums): (&[Doc], &mut [f64]),
        cx: &mut Context<'_>,
    ) -> Result<(), Error> {
        let terms = scope.terms(segment).expect("the node has matches");
        let weights = &self.view.definition().weights;
        let mut is_scored = vec![false; if found.len() > 1 { docs.len() } else { 0 }];
        for term in found {
            cx.charge(terms.visit_cost(*term, docs.len() as u64))?;
            let idf = self.idf(scope, terms.name(*term), cx)?;
            terms.visit_list(*term, docs, |index, posting| {
                let mut was_scored =
                    || is_scored.get_mut(index).is_some_and(|it| replace(it, true));
                if !scope.accepts(posting) || was_scored() {
                    return;
                }
                let frequency = scope.frequency(posting, weights);
                let norms = &segment.norms[posting.doc as usize];
                sums[index] += weight * self.term_score(frequency.into(), idf, norms);
            });
        }
        Ok(())
    }

    #[inline]
    fn term_score(&self, frequency: f64, idf: f64, norms: &Norms) -> f64 {
        match self.scorer {
            Scorer::TfIdf | Scorer::TfIdfDocNorm => frequency * idf,
            Scorer::Bm25 => {
                // Redis has this constant in single precision.
                let k1 = f64::from(K1 as f32);
                idf * frequency / (frequency + k1 * (0.5 + 0.5 * self.mean_length))
            }
            Scorer::DisMax | Scorer::DocScore | Scorer::Hamming => frequency,
            Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh => {
                let length = f64::from(norms.length);
                let relative = if self.mean_length > 0.0 { length / self.mean_length } else { 1.0 };
                idf * (K1 + 1.0) * frequency / (frequency + K1 * (1.0 - B + B * relative))
            }
        }
    }

    /// Returns the inverse document frequency of a term.
    fn idf(&mut self, scope: Scope, name: &[u8], cx: &mut Context<'_>) -> Result<f64, Error> {
        let (all, count) = (self.doc_count, self.count(scope, name, cx)?.max(1) as f64);
        // The statistics of a cluster can be older than the view.
        let count = count.min(all);
        Ok(match self.scorer.is_standard() {
            true => (1.0 + (all - count + 0.5) / (count + 0.5)).ln(),
            false => (1.0 + (all + 1.0) / count).log2().floor(),
        })
    }

    /// Returns the sum of the numbers of documents with the exact words of a node.
    fn rarity(&mut self, node: &super::Node, cx: &mut Context<'_>) -> Result<u64, Error> {
        match &node.kind {
            Kind::Terms(scope, Pattern::Exact(name)) => self.count(*scope, name, cx),
            Kind::Or(operands) => operands.iter().map(|it| self.rarity(it, cx)).sum(),
            _ => Ok(self.doc_count as u64),
        }
    }

    /// Returns the number of documents with a term.
    fn count(&mut self, scope: Scope, name: &[u8], cx: &mut Context<'_>) -> Result<u64, Error> {
        let key =
            (if let Scope::Tag(field) = scope { Some(field) } else { None }, Name::from(name));
        let known = self.corpus.as_ref().and_then(|corpus| corpus.counts.get(&key));
        if let Some(count) = known.or_else(|| self.counts.get(&key)) {
            return Ok(*count);
        }
        let count = self.view.count_documents(key.0, name, cx)?;
        cx.retain(name.len() + 64)?;
        self.counts.insert(key, count);
        Ok(count)
    }
}

impl View {
    /// Returns the number of documents with a word, or with a tag of a field.
    pub(crate) fn count_documents(
        &self,
        tag_field: Option<usize>,
        name: &[u8],
        cx: &mut Context<'_>,
    ) -> Result<u64, Error> {
        let (scope, mut count) = (tag_field.map_or(Scope::Text(u128::MAX), Scope::Tag), 0);
        for part in &self.parts {
            cx.charge(if tag_field.is_some() { 3 } else { 20 })?;
            let Some(terms) = scope.terms(&part.segment) else { continue };
            let Some(term) = terms.find(name) else { continue };
            let (stored, deleted) = (terms.count(term), part.segment.len() - part.live_count);
            if let Some(set) = terms.set(term).filter(|_| deleted > 0) {
                count += set.intersection_len(&part.live);
                continue;
            }
            cx.charge(terms.visit_cost(term, deleted.into()))?;
            if deleted == 0 {
                count += u64::from(stored);
            } else if stored < deleted.max(part.segment.len() / 256) {
                terms.visit(term, |it| count += u64::from(part.live.contains(it.doc)));
            } else {
                count += u64::from(stored);
                let docs = to_list(&(part.segment.all() - &*part.live));
                terms.visit_list(term, &docs, |_, _| count -= 1);
            }
        }
        Ok(count)
    }
}
