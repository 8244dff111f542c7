//! The parser of filter expressions.

use super::parse::Parser;
use super::{Comparison, Operand, PatternMode, Query, Segment, Test};
use crate::{Document, Error};

/// The deepest nesting of filters, parentheses and function calls. Parsing and evaluation recurse
/// for each level.
const NESTING_MAX: usize = 64;

/// An operator precedes those that are a prefix of it.
const COMPARISONS: [(&str, Comparison); 6] = [
    ("==", Comparison::Equal),
    ("!=", Comparison::NotEqual),
    ("<=", Comparison::LessOrEqual),
    (">=", Comparison::GreaterOrEqual),
    ("<", Comparison::Less),
    (">", Comparison::Greater),
];

impl<'a> Parser<'a> {
    /// Parses a logical expression.
    pub(super) fn test(&mut self) -> Result<Test<'a>, Error> {
        self.nested(|parser| {
            parser.list("||", Test::Any, |parser| parser.list("&&", Test::All, Self::basic_test))
        })
    }

    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        if self.nesting == NESTING_MAX {
            return self.fail("the filter is nested too deeply");
        }
        self.nesting += 1;
        let parsed = parse(self);
        self.nesting -= 1;
        parsed
    }

    fn list(
        &mut self,
        operator: &str,
        combine: fn(Vec<Test<'a>>) -> Test<'a>,
        item: impl Fn(&mut Self) -> Result<Test<'a>, Error>,
    ) -> Result<Test<'a>, Error> {
        let mut items = vec![item(self)?];
        while self.eat_spaced(operator) {
            items.push(item(self)?);
        }
        Ok(if items.len() == 1 { items.remove(0) } else { combine(items) })
    }

    fn basic_test(&mut self) -> Result<Test<'a>, Error> {
        let is_negated = self.eat_spaced("!");
        let test = if self.eat_spaced("(") {
            let test = self.test()?;
            self.close_parenthesis(test)?
        } else if self.eat("match(") {
            self.pattern_function(PatternMode::Match)?
        } else if self.eat("search(") {
            self.pattern_function(PatternMode::Search)?
        } else if is_negated {
            Test::Exists(self.query()?)
        } else {
            self.comparison_or_query()?
        };
        Ok(if is_negated { Test::Not(Box::new(test)) } else { test })
    }

    /// Unlike RFC 9535, Redis compares queries that could select several values.
    fn comparison_or_query(&mut self) -> Result<Test<'a>, Error> {
        let is_query = matches!(self.peek(), Some(b'@' | b'$'));
        let left = self.operand()?;
        if self.eat_spaced("=~") {
            let (pattern, mode) = (self.operand()?, PatternMode::Operator);
            return Ok(Test::Matches { subject: left, pattern, mode });
        }
        match (COMPARISONS.iter().find(|(operator, _)| self.eat(operator)), left) {
            (Some((_, comparison)), left) => Ok(Test::Compare(left, *comparison, self.operand()?)),
            (None, Operand::Value(query)) if is_query => Ok(Test::Exists(query)),
            (None, _) => self.fail("expected a comparison"),
        }
    }

    fn pattern_function(&mut self, mode: PatternMode) -> Result<Test<'a>, Error> {
        let subject = self.argument()?;
        if !self.eat_spaced(",") {
            return self.fail("expected ','");
        }
        let pattern = self.argument()?;
        self.close_parenthesis(Test::Matches { subject, pattern, mode })
    }

    /// Parses an argument that must be a single value.
    fn argument(&mut self) -> Result<Operand<'a>, Error> {
        self.skip_spaces();
        let is_query = matches!(self.peek(), Some(b'@' | b'$'));
        match self.nested(Self::operand)? {
            Operand::Value(query)
                if is_query && !query.segments.iter().all(Segment::is_singular) =>
            {
                self.fail("the argument could select several values")
            }
            operand => Ok(operand),
        }
    }

    fn operand(&mut self) -> Result<Operand<'a>, Error> {
        let function = if self.eat_spaced("length(") {
            Operand::Length(Box::new(self.argument()?))
        } else if self.eat("count(") {
            Operand::Count(self.query()?)
        } else if self.eat("value(") {
            Operand::Value(self.query()?)
        } else if matches!(self.peek(), Some(b'@' | b'$')) {
            return self.query().map(Operand::Value);
        } else {
            return self.literal().map(Operand::Literal);
        };
        self.close_parenthesis(function)
    }

    fn literal(&mut self) -> Result<Document, Error> {
        if matches!(self.peek(), Some(b'"' | b'\'')) {
            return Ok(Document::from_text(&[b"\"", &*self.string()?, b"\""].concat()));
        }
        let word = self.take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
        Document::parse(word, 0).or_else(|_| {
            self.at -= word.len();
            self.fail("expected a query, a literal or a function")
        })
    }

    fn query(&mut self) -> Result<Query<'a>, Error> {
        let is_absolute = self.eat_spaced("$");
        if !is_absolute && !self.eat("@") {
            return self.fail("expected '@' or '$'");
        }
        let mut segments = Vec::new();
        self.segments(&mut segments)?;
        segments.shrink_to_fit();
        Ok(Query { is_absolute, segments })
    }

    fn close_parenthesis<T>(&mut self, parsed: T) -> Result<T, Error> {
        if self.eat_spaced(")") { Ok(parsed) } else { self.fail("expected ')'") }
    }
}
