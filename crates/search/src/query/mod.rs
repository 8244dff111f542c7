//! Queries: their syntax tree, and the documents that they match.

mod evaluate;
mod explain;
mod matched_terms;
mod nearest;
mod parse;
mod pattern;
mod predicate;
mod profile;
mod proximity;
mod scanner;
mod score;

use std::collections::BTreeSet;

use self::evaluate::Evaluator;
pub(crate) use self::matched_terms::MatchedTerms;
pub(crate) use self::nearest::{Distance, Neighbors};
pub(crate) use self::pattern::Pattern;
pub use self::profile::{NodeProfile, Profile};
use self::score::Scoring;
pub use self::score::{Corpus, Scorer};
use crate::geo::Point;
use crate::search::TopK;
use crate::segment::{Bitmap, Doc, Segment, to_list};
use crate::shape::{Relation, Shape};
use crate::value::compare_numbers;
use crate::view::Address;
use crate::{Context, Definition, Error, Language, Name, View};

/// The cost of matching and scoring a posting.
const STEPS_PER_POSTING: f64 = 3.0;

/// The options that affect the meaning of a query's text.
#[derive(Debug, Clone, Default)]
pub struct QueryOptions<'a> {
    /// From 1 to 4. Dialect 1 has other precedences, and ignores unknown fields.
    pub dialect: u8,
    /// A shorter prefix, suffix or infix matches nothing.
    pub affix_bytes_min: usize,
    /// The names and values that `$name` refers to.
    pub parameters: Vec<(&'a [u8], &'a [u8])>,
    /// Words are not expanded to their stems.
    pub is_verbatim: bool,
    /// Stop words are searched for. They match nothing.
    pub keeps_stop_words: bool,
    /// The default is the language of the index.
    pub language: Option<Language>,
    /// The most other words between the first and the last word of an intersection.
    pub slop: Option<u32>,
    /// The words of an intersection must have the same order in the document.
    pub is_in_order: bool,
    /// If set, only these text fields are searched.
    pub fields: Option<&'a [&'a [u8]]>,
    /// If set, only these keys match.
    pub keys: Option<&'a [&'a [u8]]>,
    /// Further conditions: a numeric field with its minimum and maximum, or a geographic field with
    /// a longitude, latitude, radius and unit.
    pub filters: Vec<&'a [&'a [u8]]>,
}

/// A parsed query. It is valid for views whose definition starts with the same fields.
#[derive(Debug)]
pub struct Query {
    root: Node,
    /// The number of nearest neighbors to keep, and the index of their item in `distances`.
    nearest: Option<(usize, usize)>,
    pub(crate) distances: Vec<Distance>,
    field_count: usize,
    /// See [`Query::ranks_by_length`].
    has_equal_terms: bool,
}

#[derive(Debug)]
struct Node {
    kind: Kind,
    /// Multiplies the score.
    weight: f64,
}

#[derive(Debug)]
enum Kind {
    All,
    Nothing,
    /// The words or tags that match a pattern.
    Terms(Scope, Pattern),
    /// Both bounds are inclusive.
    Range {
        field: usize,
        min: f64,
        max: f64,
    },
    Circle {
        field: usize,
        center: Point,
        radius_m: f64,
    },
    /// The documents that have the distance at this index of [`Query::distances`].
    Within(usize),
    /// The documents with a shape that has the relation to this one.
    Shape(usize, Relation, Box<Shape>),
    Missing(usize),
    Keys(BTreeSet<Name>),
    And(Vec<Node>, Proximity),
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Matches everything, and scores what its operand matches.
    Optional(Box<Node>),
}

/// The dictionary that has a term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// One bit per ordinal of a text field.
    Text(u128),
    /// The position of a tag field in the schema.
    Tag(usize),
}

/// How close the words of an intersection must be.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Proximity {
    slop: Option<u32>,
    is_in_order: bool,
    /// The words must be in one field.
    is_phrase: bool,
}

/// See [`Query::find_ranges`].
type Ranges = Vec<Option<Vec<Address>>>;

/// Chooses the sorted documents that a caller needs among the matches in a segment. `None` is all.
type Choice<'a> = dyn FnMut(&Segment, &Bitmap) -> Option<Vec<Doc>> + 'a;

/// The matches of a query in one part of a view.
pub(crate) struct Batch {
    pub part: u32,
    /// Sorted.
    pub docs: Vec<Doc>,
    /// One item per document, or empty without a scorer.
    pub scores: Vec<f64>,
}

impl From<Kind> for Node {
    fn from(kind: Kind) -> Self {
        Self { kind, weight: 1.0 }
    }
}

impl Query {
    /// Parses the query language of Redis.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] for a syntax error, a missing parameter, a vector of the wrong size, or
    /// nesting deeper than 128 levels. From dialect 2 on, also for a field that is unknown or has
    /// the wrong type.
    pub fn parse(
        definition: &Definition,
        text: &[u8],
        options: &QueryOptions<'_>,
    ) -> Result<Self, Error> {
        let mut query = parse::parse(definition, text, options)?;
        query.root.drop_short_affixes(options.affix_bytes_min);
        query.has_equal_terms = definition.score_field.is_none() && query.root.has_equal_terms();
        Ok(query)
    }

    /// Returns the length of the shortest start of the schema that has all fields of the query.
    pub fn field_count(&self) -> usize {
        self.field_count
    }

    /// Returns the number of matches.
    pub(crate) fn count(&self, view: &View, cx: &mut Context<'_>) -> Result<u64, Error> {
        if matches!(self.root.kind, Kind::All) && self.nearest.is_none() {
            return Ok(view.len());
        }
        self.visit(view, None, cx, &mut |_, _| Some(Vec::new()), &mut |_, _| Ok(()))
    }

    /// Returns `true` if no match scores more than a shorter one, and matches of one length score the
    /// same. That holds if all of them have the same terms once, as in a query for tags and ranges.
    pub(crate) fn ranks_by_length(&self, scorer: Scorer) -> bool {
        self.has_equal_terms && scorer.is_standard()
    }

    pub(crate) fn has_matches(&self, view: &View, cx: &mut Context<'_>) -> Result<bool, Error> {
        self.count(view, cx).map(|count| count > 0)
    }

    /// Passes the chosen matches of each part to `visit`, in the order of their writes. Returns the
    /// number of all matches.
    pub(crate) fn visit(
        &self,
        view: &View,
        scorer: Option<Scorer>,
        cx: &mut Context<'_>,
        choose: &mut Choice<'_>,
        visit: &mut dyn FnMut(Batch, &mut Context<'_>) -> Result<(), Error>,
    ) -> Result<u64, Error> {
        let mut total = 0;
        let mut scoring = scorer.map(|scorer| Scoring::new(view, scorer, cx.corpus.clone()));
        let ranges = self.find_ranges(view, cx)?;
        let nearest = self.find_nearest(view, &ranges, cx)?;
        let mut nearest = nearest.map(|all| Vec::from_iter(all.into_iter().map(|it| it.1)));
        nearest.iter_mut().for_each(|addresses| addresses.sort_unstable());
        let (steps_before, all, mut done) = (cx.steps_left, view.len() as f64, 0.0);
        if let Some((largest, index)) = view.parts.iter().zip(0..).max_by_key(|it| it.0.live_count)
        {
            let postings = Evaluator::new(self, view, index, &ranges).posting_count(&self.root);
            cx.expect(
                STEPS_PER_POSTING * postings as f64 * all / f64::from(largest.segment.len()),
            )?;
        }
        for (part, index) in view.parts.iter().zip(0..) {
            cx.forecast(steps_before, done / all)?;
            done += f64::from(part.live_count);
            let chosen = nearest.as_ref().map(|all| docs_in(all, index).collect());
            let evaluator = Evaluator::new(self, view, index, &ranges);
            let matched =
                evaluator.evaluate(&self.root, chosen.as_ref().unwrap_or(&part.live), cx)?;
            if matched.docs.is_empty() {
                continue;
            }
            total += matched.docs.len();
            cx.charge(matched.docs.len() as usize / 16)?;
            let docs =
                choose(&part.segment, &matched.docs).unwrap_or_else(|| to_list(&matched.docs));
            cx.charge(docs.len())?;
            let scores = match &mut scoring {
                None => Vec::new(),
                // Redis gives no score to the neighbors among all documents.
                Some(_) if nearest.is_some() && matches!(self.root.kind, Kind::All) => {
                    vec![0.0; docs.len()]
                }
                Some(scoring) => scoring.scores(&part.segment, &matched, &docs, cx)?,
            };
            visit(Batch { part: index, docs, scores }, cx)?;
        }
        Ok(total)
    }

    /// Returns the `count` matches with the highest scores, best first.
    pub(crate) fn best(
        &self,
        view: &View,
        (scorer, count): (Scorer, usize),
        cx: &mut Context<'_>,
    ) -> Result<Vec<(f64, Address)>, Error> {
        let mut best = TopK::new(count, |a: &(f64, Address), b: &(f64, Address)| {
            compare_numbers(b.0, a.0).then(a.1.cmp(&b.1))
        });
        self.visit(
            view,
            Some(scorer),
            cx,
            &mut |_, _| None,
            &mut |Batch { part, docs, scores }, _| {
                docs.into_iter()
                    .zip(scores)
                    .for_each(|(doc, it)| best.push((it, Address { part, doc })));
                Ok(())
            },
        )?;
        Ok(best.finish())
    }

    /// Returns the matches of a query for nearest neighbors. Another query has none.
    pub(crate) fn neighbors(&self, view: &View, cx: &mut Context<'_>) -> Result<Neighbors, Error> {
        self.find_nearest(view, &self.find_ranges(view, cx)?, cx).map(Option::unwrap_or_default)
    }

    /// Returns the number of nearest neighbors that the query asks for, and their distance.
    pub(crate) fn nearest(&self) -> Option<(usize, &Distance)> {
        self.nearest.map(|(count, index)| (count, &self.distances[index]))
    }

    /// Keeps only the `count` nearest matches. The query must not have such a limit yet.
    pub(crate) fn limit_to_nearest(&mut self, count: usize, distance: Distance) {
        self.field_count = self.field_count.max(distance.field + 1);
        self.nearest = Some((count, self.distances.len()));
        self.distances.push(distance);
    }

    /// Makes tags filter the matches without adding to their scores.
    pub(crate) fn ignore_tags_in_scores(&mut self) {
        self.root.ignore_tags();
    }

    /// Returns the distance with this name.
    pub(crate) fn distance(&self, name: &[u8]) -> Option<&Distance> {
        self.distances.iter().find(|distance| distance.name.as_deref() == Some(name))
    }

    /// Returns the patterns for text, without those that exclude documents unless `are_all`.
    pub(crate) fn text_patterns(&self, are_all: bool) -> Vec<&Pattern> {
        let leaves = self.root.terms(are_all).into_iter();
        leaves.filter(|it| matches!(it.0, Scope::Text(_))).map(|it| it.1).collect()
    }

    /// Returns one item per distance: the documents within its radius, if a graph has found them.
    fn find_ranges(&self, view: &View, cx: &mut Context<'_>) -> Result<Ranges, Error> {
        let is_range = |index| self.nearest.is_none_or(|nearest| nearest.1 != index);
        let distances = self.distances.iter().enumerate();
        distances
            .map(|(index, it)| if is_range(index) { it.within(view, cx) } else { Ok(None) })
            .collect()
    }

    fn find_nearest(
        &self,
        view: &View,
        ranges: &Ranges,
        cx: &mut Context<'_>,
    ) -> Result<Option<Neighbors>, Error> {
        let Some((count, distance)) = self.nearest() else { return Ok(None) };
        let matches = view.parts.iter().zip(0..).map(|(part, index)| {
            let evaluator = Evaluator::new(self, view, index, ranges);
            Ok(evaluator.evaluate(&self.root, &part.live, cx)?.docs)
        });
        distance.nearest(view, (&matches.collect::<Result<Vec<_>, Error>>()?, count), cx).map(Some)
    }
}

impl Node {
    fn operands(&self) -> &[Node] {
        match &self.kind {
            Kind::And(all, _) | Kind::Or(all) => all,
            Kind::Not(one) | Kind::Optional(one) => std::slice::from_ref(one),
            _ => &[],
        }
    }

    fn operands_mut(&mut self) -> &mut [Node] {
        match &mut self.kind {
            Kind::And(all, _) | Kind::Or(all) => all,
            Kind::Not(one) | Kind::Optional(one) => std::slice::from_mut(one),
            _ => &mut [],
        }
    }

    /// Returns the patterns for words and tags. Those under a negation are included if `are_all`.
    fn terms(&self, are_all: bool) -> Vec<(Scope, &Pattern)> {
        match &self.kind {
            Kind::Terms(scope, pattern) => vec![(*scope, pattern)],
            Kind::Not(_) if !are_all => Vec::new(),
            _ => self.operands().iter().flat_map(|it| it.terms(are_all)).collect(),
        }
    }

    fn has_equal_terms(&self) -> bool {
        (0.0..1e9).contains(&self.weight)
            && match &self.kind {
                Kind::Terms(scope, pattern) => {
                    matches!((scope, pattern), (Scope::Tag(_), Pattern::Exact(_)))
                }
                Kind::Or(operands) if operands.len() > 1 => false,
                Kind::And(operands, _) | Kind::Or(operands) => {
                    operands.iter().all(Self::has_equal_terms)
                }
                Kind::Optional(_) => false,
                Kind::All
                | Kind::Nothing
                | Kind::Range { .. }
                | Kind::Circle { .. }
                | Kind::Within(_)
                | Kind::Shape(..)
                | Kind::Missing(_)
                | Kind::Keys(_)
                | Kind::Not(_) => true,
            }
    }

    fn drop_short_affixes(&mut self, bytes_min: usize) {
        if let Kind::Terms(_, Pattern::Prefix(it) | Pattern::Suffix(it) | Pattern::Infix(it)) =
            &self.kind
            && it.len() < bytes_min
        {
            self.kind = Kind::Nothing;
        }
        self.operands_mut().iter_mut().for_each(|it| it.drop_short_affixes(bytes_min));
    }

    fn ignore_tags(&mut self) {
        if matches!(self.kind, Kind::Terms(Scope::Tag(_), _)) {
            self.weight = 0.0;
        }
        self.operands_mut().iter_mut().for_each(Self::ignore_tags);
    }
}

/// Returns the documents of one part among sorted addresses.
fn docs_in(addresses: &[Address], part: u32) -> impl Iterator<Item = Doc> {
    let rest = &addresses[addresses.partition_point(|it| it.part < part)..];
    rest.iter().take_while(move |it| it.part == part).map(|it| it.doc)
}
