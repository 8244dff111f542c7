//! Queries: their syntax tree, and the documents that they match.

mod evaluate;
mod explain;
mod parse;
mod pattern;
mod predicate;
mod proximity;
mod scanner;
mod score;

use std::collections::BTreeSet;

use self::evaluate::Evaluator;
use self::pattern::Pattern;
pub use self::score::Scorer;
use self::score::Scoring;
use crate::geo::Point;
use crate::search::TopK;
use crate::segment::Doc;
use crate::value::compare_numbers;
use crate::vector::Target;
use crate::view::Address;
use crate::{Context, Definition, Error, Language, Name, View};

/// The options that affect the meaning of a query's text.
#[derive(Debug, Clone, Default)]
pub struct QueryOptions<'a> {
    /// From 1 to 4. Dialect 1 has other precedences, and ignores unknown fields.
    pub dialect: u8,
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
}

/// A distance that a query computes.
#[derive(Debug)]
pub(crate) struct Distance {
    /// The property that shows it in results.
    pub name: Option<Name>,
    field: usize,
    target: Target,
    /// A document has no distance beyond this one.
    radius: f64,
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
        parse::parse(definition, text, options)
    }

    /// Returns the length of the shortest start of the schema that has all fields of the query.
    pub fn field_count(&self) -> usize {
        self.field_count
    }

    /// Returns the number of matches.
    pub(crate) fn count(&self, view: &View, cx: &mut Context<'_>) -> Result<u64, Error> {
        let mut count = 0;
        self.visit(view, None, cx, &mut |batch, _| {
            count += batch.docs.len() as u64;
            Ok(())
        })?;
        Ok(count)
    }

    pub(crate) fn has_matches(&self, view: &View, cx: &mut Context<'_>) -> Result<bool, Error> {
        self.count(view, cx).map(|count| count > 0)
    }

    /// Passes the matches of each part to `visit`, in the order of their writes.
    pub(crate) fn visit(
        &self,
        view: &View,
        scorer: Option<Scorer>,
        cx: &mut Context<'_>,
        visit: &mut dyn FnMut(Batch, &mut Context<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut scoring = scorer.map(|scorer| Scoring::new(view, scorer));
        let nearest = self.nearest.map(|it| self.find_nearest(view, it, cx)).transpose()?;
        for (part, index) in view.parts.iter().zip(0..) {
            let chosen = nearest.as_ref().map(|all| {
                let rest = &all[all.partition_point(|it| it.part < index)..];
                rest.iter().take_while(|it| it.part == index).map(|it| it.doc).collect()
            });
            let evaluator = Evaluator { query: self, segment: &part.segment };
            let matched =
                evaluator.evaluate(&self.root, chosen.as_ref().unwrap_or(&part.live), cx)?;
            if matched.docs.is_empty() {
                continue;
            }
            cx.charge(matched.docs.len() as usize)?;
            let docs: Vec<Doc> = matched.docs.iter().collect();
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
        Ok(())
    }

    /// Returns the addresses of the `count` nearest matches, sorted.
    fn find_nearest(
        &self,
        view: &View,
        (count, distance): (usize, usize),
        cx: &mut Context<'_>,
    ) -> Result<Vec<Address>, Error> {
        let (Distance { field, target, .. }, scratch) =
            (&self.distances[distance], &mut Vec::new());
        let mut nearest = TopK::new(count, |a: &(f64, Address), b: &(f64, Address)| {
            compare_numbers(a.0, b.0).then(a.1.cmp(&b.1))
        });
        for (part, index) in view.parts.iter().zip(0..) {
            let Some(column) = part.segment.column(*field) else { continue };
            let evaluator = Evaluator { query: self, segment: &part.segment };
            for doc in evaluator.evaluate(&self.root, &part.live, cx)?.docs {
                cx.charge(self.distances[distance].steps())?;
                if let Some(distance) = column.distance(doc, target, scratch) {
                    nearest.push((distance, Address { part: index, doc }));
                }
            }
        }
        let mut addresses: Vec<Address> = nearest.finish().into_iter().map(|it| it.1).collect();
        addresses.sort_unstable();
        Ok(addresses)
    }

    /// Returns the distance with this name.
    pub(crate) fn distance(&self, name: &[u8]) -> Option<&Distance> {
        self.distances.iter().find(|distance| distance.name.as_deref() == Some(name))
    }
}

impl Distance {
    pub(crate) fn of(&self, view: &View, address: Address) -> Option<f64> {
        let column = view.segment(address).column(self.field)?;
        column.distance(address.doc, &self.target, &mut Vec::new()).filter(|it| *it <= self.radius)
    }

    /// Returns the cost for one document.
    pub(crate) fn steps(&self) -> usize {
        2 + self.target.options.dimensions / 32
    }
}
