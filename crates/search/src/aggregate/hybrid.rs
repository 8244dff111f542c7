//! Fuses the best matches of a text query with the nearest neighbors of a vector.

use std::collections::BTreeMap;

use tsubame_base::CompactSort;
use tsubame_hnsw::Metric;

use super::{Candidate, Row};
use crate::error::{invalid, shown};
use crate::query::Distance;
use crate::value::compare_numbers;
use crate::view::Address;
use crate::{Context, Definition, Error, FieldKind, Query, Scorer, Value, View};

/// A request of `FT.HYBRID`.
#[derive(Debug)]
pub struct Hybrid<'a> {
    pub text: Query,
    pub scorer: Scorer,
    /// The documents that the vector side searches.
    pub filter: Query,
    /// The name of a vector field.
    pub field: &'a [u8],
    pub vector: &'a [u8],
    /// The most neighbors, and their largest distance.
    pub count: usize,
    pub radius: f64,
    /// Names and values of the options of a `KNN` clause, such as `EF_RUNTIME`.
    pub options: Vec<(&'a [u8], &'a [u8])>,
    pub fusion: Fusion,
    /// The number of the best documents of each side that count.
    pub window: usize,
    /// The properties that show the score of the text, that of the vector and the fused one.
    pub score_names: [Option<&'a [u8]>; 3],
}

/// How a document gets one score from its two sides. A side that lacks it adds nothing.
#[derive(Debug, Clone, Copy)]
pub enum Fusion {
    /// Reciprocal rank fusion: the sum of `1 / (constant + rank)`, with ranks from 1.
    Reciprocal { constant: f64 },
    /// `alpha` times the score of the text, plus `beta` times the similarity of the vector.
    Linear { alpha: f64, beta: f64 },
    /// Only the documents of the text side (0) or of the vector side (1), with their own scores.
    Side(usize),
}

#[derive(Debug)]
pub(super) struct Fuser {
    scorer: Scorer,
    fusion: Fusion,
    window: usize,
}

impl Hybrid<'_> {
    /// Returns the queries of both sides.
    pub(super) fn prepare(mut self, definition: &Definition) -> Result<(Vec<Query>, Fuser), Error> {
        let kind = definition.field(self.field).map(|(index, field)| (index, field.kind));
        let Some((field, FieldKind::Vector(options))) = kind else {
            return Err(invalid!("Expected a VECTOR field `{}`", shown(self.field)));
        };
        if !self.text.distances.is_empty() || !self.filter.distances.is_empty() {
            return Err(invalid!("Vector expressions are not allowed in SEARCH or FILTER"));
        }
        let mut distance =
            Distance { radius: self.radius, ..Distance::new(field, options, self.vector)? };
        for (name, value) in self.options {
            distance.set_option(&name.to_ascii_lowercase(), value)?;
        }
        self.filter.limit_to_nearest(self.count.min(self.window), distance);
        // As in Redis.
        self.text.ignore_tags_in_scores();
        let fuser = Fuser { scorer: self.scorer, fusion: self.fusion, window: self.window };
        Ok((vec![self.text, self.filter], fuser))
    }
}

impl Fuser {
    /// Returns the best documents of both sides, in the order of their writes.
    pub(super) fn candidates(
        &self,
        queries: &[Query],
        view: &View,
        cx: &mut Context<'_>,
    ) -> Result<Vec<Candidate>, Error> {
        let mut found = BTreeMap::<Address, Candidate>::new();
        for (score, address) in queries[0].best(view, (self.scorer, self.window), cx)? {
            found.entry(address).or_default().score = Some(score);
        }
        for (distance, address) in queries[1].neighbors(view, cx)? {
            found.entry(address).or_default().distance = Some(distance);
        }
        cx.check_room(found.len() * size_of::<Candidate>())?;
        let with_row = |(address, it)| Candidate {
            row: Row { document: Some((address, 0.0)), ..Row::default() },
            ..it
        };
        Ok(found.into_iter().map(with_row).collect())
    }

    /// Returns the candidates within the windows, best first, with the scores in their rows.
    pub(super) fn fuse(&self, queries: &[Query], mut candidates: Vec<Candidate>) -> Vec<Candidate> {
        let (count, distance) = queries[1].nearest().expect("the second side has a vector");
        let ranked = |key: &dyn Fn(&Candidate) -> Option<f64>, count| {
            let mut keys = Vec::from_iter(
                candidates.iter().zip(0..).filter_map(|(it, index)| Some((key(it)?, index))),
            );
            keys.compact_sort_by(|a: &(f64, usize), b| compare_numbers(a.0, b.0));
            keys.truncate(count);
            keys
        };
        let (mut texts, mut vectors) =
            (ranked(&|it| it.score.map(|it| -it), self.window), ranked(&|it| it.distance, count));
        let divisor = self.scorer.divisor(texts.first().map_or(0.0, |best| -best.0));
        texts.iter_mut().for_each(|it| it.0 /= -divisor);
        vectors.iter_mut().for_each(|it| it.0 = similarity(distance.options.format.metric, it.0));
        candidates.iter_mut().for_each(|it| it.score = None);
        for (slot, side) in [texts, vectors].into_iter().enumerate() {
            if matches!(self.fusion, Fusion::Side(chosen) if chosen != slot) {
                continue;
            }
            for ((score, index), rank) in side.into_iter().zip(1..) {
                candidates[index].row.set(slot, Some(Value::Number(score)));
                *candidates[index].score.get_or_insert(0.0) += match self.fusion {
                    Fusion::Reciprocal { constant } => 1.0 / (constant + f64::from(rank)),
                    Fusion::Linear { alpha, beta } => [alpha, beta][slot] * score,
                    Fusion::Side(_) => score,
                };
            }
        }
        candidates.retain(|it| it.score.is_some());
        for Candidate { row, score, .. } in &mut candidates {
            (2..4).for_each(|slot| row.set(slot, score.map(Value::Number)));
        }
        candidates.compact_sort_by(|a, b| {
            compare_numbers(b.score.unwrap_or(0.0), a.score.unwrap_or(0.0))
        });
        candidates
    }
}

/// Converts a distance to a score, which is from 0 to 1 for unit vectors.
fn similarity(metric: Metric, distance: f64) -> f64 {
    if metric == Metric::L2 { 1.0 / (1.0 + distance) } else { 1.0 - distance / 2.0 }
}
