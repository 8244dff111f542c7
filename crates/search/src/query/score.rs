//! Scores the matches of a query.
//!
//! The statistics count only the documents of the view, so a score does not depend on deletions or
//! on merges.

use std::collections::HashMap;

use super::evaluate::Matched;
use super::pattern::Pattern;
use super::{Kind, Scope, proximity};
use crate::segment::{Doc, Norms, Segment};
use crate::strings::hasher;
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

    fn is_standard(self) -> bool {
        matches!(self, Self::Bm25Std | Self::Bm25StdNorm | Self::Bm25StdTanh)
    }
}

pub(super) struct Scoring<'a> {
    view: &'a View,
    scorer: Scorer,
    doc_count: f64,
    mean_length: f64,
    /// The number of documents with a word, or with a tag of a field.
    counts: HashMap<(Option<usize>, Name), u64, ahash::RandomState>,
}

impl<'a> Scoring<'a> {
    pub(super) fn new(view: &'a View, scorer: Scorer) -> Self {
        let doc_count = view.len() as f64;
        let mean_length = view.parts.iter().map(|part| part.length).sum::<f64>() / doc_count;
        Self {
            view,
            scorer,
            doc_count,
            mean_length,
            counts: HashMap::with_hasher(hasher().clone()),
        }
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
        if self.scorer != Scorer::DocScore {
            self.add(segment, matched, 1.0, (docs, &mut scores), cx)?;
        }
        if matches!(self.scorer, Scorer::TfIdf | Scorer::TfIdfDocNorm | Scorer::Bm25)
            && matched.operands.len() > 1
        {
            let mut operands = Vec::new();
            for operand in &matched.operands {
                let is_intersection =
                    matches!(matched.node.kind, Kind::And(_, it) if !it.is_in_order);
                operands.push((
                    if is_intersection { self.rarity(operand.node, cx)? } else { 0 },
                    operand,
                ));
            }
            operands.sort_by_key(|it| it.0);
            let operands: Vec<_> = operands.into_iter().map(|it| it.1).collect();
            let distances = proximity::distances(segment, &operands, docs, cx)?;
            scores.iter_mut().zip(distances).for_each(|(score, distance)| *score /= distance);
        }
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
            Kind::Terms(scope, pattern) => {
                self.add_terms(
                    segment,
                    (*scope, pattern, &matched.terms),
                    weight,
                    (docs, sums),
                    cx,
                )?;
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
            Kind::Nothing | Kind::Within(_) | Kind::Missing(_) | Kind::Keys(_) | Kind::Not(_) => {}
        }
        Ok(())
    }

    /// Of the terms that a pattern matches in a document, only the first one counts.
    fn add_terms(
        &mut self,
        segment: &Segment,
        (scope, pattern, found): (Scope, &Pattern, &[u32]),
        weight: f64,
        (docs, sums): (&[Doc], &mut [f64]),
        cx: &mut Context<'_>,
    ) -> Result<(), Error> {
        let terms = scope.terms(segment).expect("the node has matches");
        let weights = &self.view.definition().weights;
        let mut is_scored =
            vec![false; if matches!(pattern, Pattern::Exact(_)) { 0 } else { docs.len() }];
        for term in found {
            cx.charge(2 * terms.cost(*term, docs.len() as u64))?;
            let idf = self.idf(scope, terms.name(*term), cx)?;
            terms.visit_list(*term, docs, |index, posting| {
                if !scope.accepts(posting)
                    || is_scored.get_mut(index).is_some_and(|it| std::mem::replace(it, true))
                {
                    return;
                }
                let frequency = match scope {
                    Scope::Tag(_) => 1.0,
                    Scope::Text(_) => {
                        posting.occurrences().map(|it| weights[it.field as usize]).sum()
                    }
                };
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
        if let Some(count) = self.counts.get(&key) {
            return Ok(*count);
        }
        let mut count = 0;
        for part in &self.view.parts {
            cx.charge(20)?;
            let Some(terms) = scope.terms(&part.segment) else { continue };
            let Some(term) = terms.find(name) else { continue };
            let (stored, deleted) = (terms.count(term), part.segment.len() - part.live_count);
            cx.charge(terms.cost(term, deleted.into()))?;
            if deleted == 0 {
                count += u64::from(stored);
            } else if stored < deleted.max(part.segment.len() / 256) {
                terms.visit_set(term, (&part.live, part.live_count.into()), |_| count += 1);
            } else {
                count += u64::from(stored);
                let docs = part.segment.all() - &*part.live;
                terms.visit_set(term, (&docs, deleted.into()), |_| count -= 1);
            }
        }
        cx.retain(name.len() + 64)?;
        self.counts.insert(key, count);
        Ok(count)
    }
}
