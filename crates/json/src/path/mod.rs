//! JSONPath: RFC 9535, the extensions of Redis, and its legacy paths.

mod filter;
mod literal_patterns;
mod parse;
mod parse_filter;
mod pattern;
mod select;

use std::borrow::Cow;

use smallvec::SmallVec;

pub use select::Matches;

use crate::{Budget, Document, Error, Name, Value};

/// A parsed path.
#[derive(Debug)]
pub struct Path<'a> {
    segments: Vec<Segment<'a>>,
    /// A string has a leading space, which Redis drops, or an escape, which Redis may not decode.
    differs_from_redis: bool,
}

impl<'a> Path<'a> {
    /// Parses a JSONPath or a legacy path.
    pub fn parse(text: &'a [u8]) -> Result<Self, Error> {
        parse::path(text)
    }

    /// Returns `true` if `text` is a legacy path, such as `.a`, `a[0]` or `$name`. Commands reply
    /// with one value for a legacy path, and with all matches for a JSONPath.
    pub fn is_legacy(text: &[u8]) -> bool {
        let Some(rest) = text.strip_prefix(b"$") else { return true };
        !rest.is_empty() && !matches!(rest.trim_ascii_start(), [b'.' | b'[', ..])
    }

    pub fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// Returns `true` if the path consists only of single names and indexes.
    pub fn is_singular(&self) -> bool {
        self.segments.iter().all(Segment::is_singular)
    }

    /// Returns the values that the path selects.
    pub fn select<'d>(&self, root: Value<'d>, budget: &mut Budget) -> Result<Matches<'d>, Error> {
        select::select(&self.segments, root, budget, false)
    }

    /// Like [`Path::select`], but also records the location of each value.
    pub fn locate<'d>(&self, root: Value<'d>, budget: &mut Budget) -> Result<Matches<'d>, Error> {
        budget.differs_from_redis |= self.differs_from_redis;
        select::select(&self.segments, root, budget, true)
    }

    /// Like [`Path::locate`], for the path without its last segment.
    pub fn locate_parents<'d>(
        &self,
        root: Value<'d>,
        budget: &mut Budget,
    ) -> Result<Matches<'d>, Error> {
        select::select(&self.segments[..self.segments.len().saturating_sub(1)], root, budget, true)
    }

    /// Returns the name that the last segment starts with, if any.
    pub fn last_name(&self) -> Option<Name<'_>> {
        match self.segments.last()?.selectors.first()? {
            Selector::Name(name) => Some(Name(name)),
            _ => None,
        }
    }
}

#[derive(Debug)]
struct Segment<'a> {
    /// The selectors apply to the value and to all of its descendants.
    is_descendant: bool,
    selectors: SmallVec<[Selector<'a>; 1]>,
}

impl Segment<'_> {
    fn is_singular(&self) -> bool {
        !self.is_descendant
            && matches!(self.selectors[..], [Selector::Name(_) | Selector::Index(_)])
    }
}

#[derive(Debug)]
enum Selector<'a> {
    /// A name, escaped as in canonical text.
    Name(Cow<'a, [u8]>),
    Wildcard,
    Index(i64),
    Slice {
        start: Option<i64>,
        end: Option<i64>,
        step: i64,
    },
    Filter(Box<Test<'a>>),
}

/// A logical expression in a filter.
#[derive(Debug)]
enum Test<'a> {
    Any(Vec<Test<'a>>),
    All(Vec<Test<'a>>),
    Not(Box<Test<'a>>),
    Exists(Query<'a>),
    Compare(Operand<'a>, Comparison, Operand<'a>),
    Matches { subject: Operand<'a>, pattern: Operand<'a>, mode: PatternMode },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PatternMode {
    /// `match()`: an I-Regexp must match the whole string.
    Match,
    /// `search()`: an I-Regexp must match a substring.
    Search,
    /// `=~`: like `Search`, but a dot also matches a carriage return.
    Operator,
}

/// An expression that yields one value or nothing.
#[derive(Debug)]
enum Operand<'a> {
    Literal(Document),
    /// The value of a query that selects exactly one. Also `value()`.
    Value(Query<'a>),
    Length(Box<Operand<'a>>),
    Count(Query<'a>),
}

#[derive(Debug)]
struct Query<'a> {
    /// The query starts at `$` instead of `@`.
    is_absolute: bool,
    segments: Vec<Segment<'a>>,
}
