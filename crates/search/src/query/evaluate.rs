//! Finds the documents of one segment that match a query, one set at a time.

use smallvec::SmallVec;
use tsubame_base::CompactSort;

use super::pattern::Pattern;
use super::{Kind, Node, Proximity, Query, Ranges, Scope, docs_in, proximity};
use crate::geo::Point;
use crate::segment::{Bitmap, Column, Doc, Posting, Segment, Terms, hash_key, to_bitmap, to_list};
use crate::shape::Relation;
use crate::view::Address;
use crate::{Context, Error, View};

/// The fixed cost of a node in one segment.
const STEPS_PER_NODE: usize = 30;

#[derive(Clone, Copy)]
pub(super) struct Evaluator<'a> {
    query: &'a Query,
    view: &'a View,
    part: u32,
    segment: &'a Segment,
    ranges: &'a Ranges,
}

/// The result of a node, with what scoring needs.
pub(super) struct Matched<'a> {
    pub node: &'a Node,
    pub docs: Bitmap,
    /// The results of the operands, in the order of the query. They can have further documents.
    /// Those without documents may be missing.
    pub operands: Vec<Matched<'a>>,
    /// The terms that a pattern matches. Those without any of the documents may be missing.
    pub terms: SmallVec<[u32; 2]>,
}

impl Matched<'_> {
    fn bytes(&self) -> usize {
        let operands: usize = self.operands.iter().map(Self::bytes).sum();
        self.docs.serialized_size() + operands
    }
}

impl Scope {
    pub(super) fn terms(self, segment: &Segment) -> Option<&Terms> {
        match self {
            Self::Text(_) => Some(&segment.text),
            Self::Tag(field) => Some(&segment.column(field)?.tags),
        }
    }

    #[inline]
    pub(super) fn frequency(self, posting: Posting<'_>, weights: &[f32]) -> f32 {
        if matches!(self, Self::Tag(_)) { 1.0 } else { posting.frequency(weights) }
    }

    fn accepts_all(self) -> bool {
        matches!(self, Self::Text(u128::MAX) | Self::Tag(_))
    }

    /// Returns `true` if the term occurs in one of the fields.
    #[inline]
    pub(super) fn accepts(self, posting: Posting<'_>) -> bool {
        match self {
            Self::Text(u128::MAX) | Self::Tag(_) => true,
            Self::Text(fields) => posting.is_in(fields),
        }
    }
}

impl<'a> Evaluator<'a> {
    pub(super) fn new(query: &'a Query, view: &'a View, part: u32, ranges: &'a Ranges) -> Self {
        let segment = &view.parts[part as usize].segment;
        Self { query, view, part, segment, ranges }
    }

    /// Returns the documents of `within` that match `node`.
    pub(super) fn evaluate(
        self,
        node: &'a Node,
        within: &Bitmap,
        cx: &mut Context<'_>,
    ) -> Result<Matched<'a>, Error> {
        let (docs, operands, terms) = Default::default();
        let mut matched = Matched { node, docs, operands, terms };
        if within.is_empty() {
            return Ok(matched);
        }
        cx.charge(STEPS_PER_NODE)?;
        match &node.kind {
            Kind::And(operands, proximity) => {
                self.intersect(&mut matched, (operands, *proximity), within, cx)?;
            }
            Kind::Or(operands) => {
                let mut bytes = 0;
                for operand in operands {
                    // Most items of a long list are in other segments.
                    if let Kind::Terms(scope @ Scope::Tag(_), Pattern::Exact(name)) = &operand.kind
                        && scope.terms(self.segment).and_then(|it| it.find(name)).is_none()
                    {
                        cx.charge(3)?;
                        continue;
                    }
                    let operand = self.evaluate(operand, within, cx)?;
                    if !operand.docs.is_empty() {
                        bytes += operand.bytes();
                        cx.check_room(bytes)?;
                        matched.docs |= &operand.docs;
                        matched.operands.push(operand);
                    }
                }
            }
            Kind::Not(operand) => matched.docs = within - self.evaluate(operand, within, cx)?.docs,
            Kind::Optional(operand) => {
                matched.operands.push(self.evaluate(operand, within, cx)?);
                matched.docs = within.clone();
            }
            Kind::Terms(scope, pattern) => {
                self.find_terms(&mut matched, (*scope, pattern), within, cx)?
            }
            leaf => matched.docs = self.find_values(leaf, within, cx)?,
        }
        Ok(matched)
    }

    /// Starts with the operand that has the fewest documents, and searches only its matches further.
    fn intersect(
        self,
        matched: &mut Matched<'a>,
        (operands, proximity): (&'a [Node], Proximity),
        within: &Bitmap,
        cx: &mut Context<'_>,
    ) -> Result<(), Error> {
        let mut order = Vec::with_capacity(operands.len());
        for (index, operand) in operands.iter().enumerate() {
            order.push((self.estimate(operand, cx)?, index));
        }
        order.compact_sort();
        let (mut results, mut bytes) = (Vec::<(usize, Matched<'a>)>::new(), 0);
        for (_, index) in order {
            let within = results.last().map_or(within, |last| &last.1.docs);
            let result = self.evaluate(&operands[index], within, cx)?;
            if result.docs.is_empty() {
                return Ok(());
            }
            bytes += result.bytes();
            cx.check_room(bytes)?;
            results.push((index, result));
        }
        matched.docs = results.last().map_or(within, |last| &last.1.docs).clone();
        results.compact_sort_by_key(|result| result.0);
        matched.operands = results.into_iter().map(|result| result.1).collect();
        if proximity != Proximity::default() {
            matched.docs = proximity::filter(self.segment, matched, proximity, cx)?;
        }
        Ok(())
    }

    /// Returns a rough number of matches.
    pub(super) fn estimate(self, node: &Node, cx: &mut Context<'_>) -> Result<u64, Error> {
        cx.charge(STEPS_PER_NODE)?;
        let all = u64::from(self.segment.len());
        Ok(match &node.kind {
            Kind::Nothing => 0,
            Kind::Keys(keys) => keys.len() as u64,
            Kind::Terms(scope, Pattern::Exact(name)) => {
                let terms = scope.terms(self.segment);
                terms.and_then(|terms| Some(terms.count(terms.find(name)?))).unwrap_or(0).into()
            }
            Kind::Range { field, min, max } => {
                self.segment.column(*field).map_or(0, |it| it.between(*min, *max).len() as u64)
            }
            Kind::And(operands, _) => {
                operands.iter().try_fold(all, |least, it| Ok(self.estimate(it, cx)?.min(least)))?
            }
            Kind::Or(operands) => {
                operands.iter().try_fold(0, |sum, it| Ok(self.estimate(it, cx)? + sum))?
            }
            Kind::Terms(..) | Kind::Circle { .. } | Kind::Missing(_) => all / 2,
            Kind::All | Kind::Not(_) | Kind::Optional(_) => all,
            Kind::Within(index) if self.ranges[*index].is_some() => 0,
            // Each candidate is expensive.
            Kind::Within(_) | Kind::Shape(..) => all + 1,
        })
    }

    /// Returns about the least number of postings that a node reads, if its terms tell that.
    pub(super) fn posting_count(self, node: &Node) -> u64 {
        let Kind::Terms(Scope::Text(_), pattern) = &node.kind else {
            let counts = node.operands().iter().map(|it| self.posting_count(it));
            return match node.kind {
                Kind::And(..) => (counts.len() as u64).saturating_mul(counts.min().unwrap_or(0)),
                _ => counts.fold(0, u64::saturating_add),
            };
        };
        let terms = &self.segment.text;
        match pattern {
            Pattern::Exact(name) => terms.find(name).map_or(0, |term| terms.count(term).into()),
            Pattern::Prefix(prefix) => {
                terms.with_prefix(prefix).take(256).map(|it| u64::from(terms.count(it))).sum()
            }
            _ => 0,
        }
    }

    fn find_terms(
        self,
        matched: &mut Matched<'a>,
        (scope, pattern): (Scope, &Pattern),
        within: &Bitmap,
        cx: &mut Context<'_>,
    ) -> Result<(), Error> {
        let Some(terms) = scope.terms(self.segment) else { return Ok(()) };
        let (mut docs, doc_count, mut list) = (Vec::new(), within.len(), None);
        let is_narrow = 4 * doc_count < self.segment.len().into();
        for term in pattern.expand(terms, cx)? {
            if let Some(set) = terms.set(term) {
                cx.charge(self.segment.len() as usize / 256)?;
                matched.docs |= if is_narrow { set & within } else { set.clone() };
                matched.terms.push(term);
                continue;
            }
            let cost = if scope.accepts_all() { Terms::search_cost } else { Terms::visit_cost };
            cx.charge(cost(terms, term, doc_count))?;
            let len_before = docs.len();
            let mut accept = |it: Posting<'_>| {
                if scope.accepts(it) {
                    docs.push(it.doc)
                }
            };
            if scope.accepts_all() {
                terms.collect_superset(term, (within, doc_count), &mut docs);
            } else if is_narrow && doc_count < 2 * u64::from(terms.count(term)) {
                terms.visit_list(
                    term,
                    list.get_or_insert_with(|| to_list(within)),
                    |_, posting| accept(posting),
                );
            } else {
                terms.visit(term, accept);
            }
            if docs[len_before..].iter().any(|doc| within.contains(*doc)) {
                matched.terms.push(term);
            } else {
                docs.truncate(len_before);
            }
            if docs.len() > self.segment.len() as usize {
                matched.docs |= to_bitmap(std::mem::take(&mut docs), self.segment.len());
            }
        }
        if !docs.is_empty() {
            matched.docs |= to_bitmap(docs, self.segment.len());
        }
        if doc_count < self.segment.len().into() {
            matched.docs &= within;
        }
        Ok(())
    }

    fn find_values(
        self,
        kind: &Kind,
        within: &Bitmap,
        cx: &mut Context<'_>,
    ) -> Result<Bitmap, Error> {
        let (segment, mut docs) = (self.segment, Vec::<Doc>::new());
        match *kind {
            Kind::All => return Ok(within.clone()),
            Kind::Missing(field) => {
                return Ok(segment
                    .column(field)
                    .map(|it| within & &it.missing)
                    .unwrap_or_default());
            }
            Kind::Keys(ref keys) => {
                cx.charge(5 * keys.len())?;
                docs.extend(keys.iter().filter_map(|key| segment.find(hash_key(key), key)));
            }
            Kind::Range { field, min, max } => {
                let Some(column) = segment.column(field) else { return Ok(Bitmap::new()) };
                docs = find_between(column, (min, max), within, 1, |_| true, cx)?;
            }
            Kind::Circle { field, center, radius_m } => {
                let Some(column) = segment.column(field) else { return Ok(Bitmap::new()) };
                let is_inside = |index: usize| {
                    let (longitude, latitude) = (column.longitudes[index], column.numbers[index]);
                    center.distance_m(Point { longitude, latitude }) <= radius_m
                };
                docs = find_between(
                    column,
                    center.latitudes_within(radius_m),
                    within,
                    10,
                    is_inside,
                    cx,
                )?;
            }
            Kind::Within(index) => {
                if let Some(found) = &self.ranges[index] {
                    return Ok(docs_in(found, self.part)
                        .filter(|doc| within.contains(*doc))
                        .collect());
                }
                let distance = &self.query.distances[index];
                for doc in within {
                    cx.charge(distance.steps())?;
                    docs.extend(
                        distance.of(self.view, Address { part: self.part, doc }).map(|_| doc),
                    );
                }
            }
            Kind::Shape(field, relation, ref other) => {
                let Some(column) = segment.column(field) else { return Ok(Bitmap::new()) };
                let mut indexes = Vec::new();
                let near_max =
                    if relation == Relation::Disjoint { 0 } else { within.len() as usize + 1 };
                for index in column.shapes_near(other).take(near_max) {
                    cx.charge(5).map(|()| indexes.push(index))?;
                }
                if indexes.len() == near_max {
                    cx.charge(within.len() as usize)?;
                    indexes = within.iter().flat_map(|doc| column.values_of(doc)).collect();
                }
                for index in indexes.into_iter().filter(|it| within.contains(column.docs[*it])) {
                    let shape = &column.shapes[index];
                    let vertices = shape.vertex_count() + other.vertex_count();
                    cx.charge(if shape.is_near(other) { vertices * (50 + vertices) } else { 5 })?;
                    docs.extend(shape.has_relation(relation, other).then_some(column.docs[index]));
                }
            }
            _ => {}
        }
        Ok(to_bitmap(docs, segment.len()) & within)
    }
}

/// Returns documents with a number from `min` to `max` whose index `is_accepted` accepts, at a cost
/// of `steps` each. It may leave out those that are not in `within`.
fn find_between(
    column: &Column,
    (min, max): (f64, f64),
    within: &Bitmap,
    steps: usize,
    is_accepted: impl Fn(usize) -> bool,
    cx: &mut Context<'_>,
) -> Result<Vec<Doc>, Error> {
    let (indexes, doc_count) = (column.between(min, max), within.len() as usize);
    cx.charge(steps * indexes.len().min(2 * doc_count))?;
    if indexes.len() <= 2 * doc_count {
        let accepted = indexes.iter().map(|it| *it as usize).filter(|it| is_accepted(*it));
        return Ok(accepted.map(|index| column.docs[index]).collect());
    }
    let is_match =
        |index: usize| (min..=max).contains(&column.numbers[index]) && is_accepted(index);
    Ok(within.iter().filter(|doc| column.values_of(*doc).any(is_match)).collect())
}
