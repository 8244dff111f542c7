//! Evaluation of filter expressions.

use std::cmp::Ordering;

use super::select::Evaluator;
use super::{Comparison, Operand, Query, Test};
use crate::{Error, Kind, Number, Numbers, Value};

/// The result of an operand that yields a value.
#[derive(Clone, Copy)]
enum Term<'a> {
    Value(Value<'a>),
    Count(usize),
}

impl<'a> Term<'a> {
    fn as_number(self) -> Option<Number> {
        match self {
            Self::Value(value) => value.as_number(),
            Self::Count(count) => Some(Number::Integer(count as i128)),
        }
    }

    fn as_value(self) -> Option<Value<'a>> {
        if let Self::Value(value) = self { Some(value) } else { None }
    }
}

impl<'d> Evaluator<'d, '_> {
    pub(super) fn test(&mut self, test: &Test<'_>, current: Value<'d>) -> Result<bool, Error> {
        self.budget.charge(1)?;
        match test {
            Test::Any(tests) | Test::All(tests) => {
                let decisive = matches!(test, Test::Any(_));
                for test in tests {
                    if self.test(test, current)? == decisive {
                        return Ok(decisive);
                    }
                }
                Ok(!decisive)
            }
            Test::Not(test) => Ok(!self.test(test, current)?),
            Test::Exists(query) => {
                let (count, _) = self.query(query, current)?;
                // Redis requires exactly one value.
                self.budget.differs_from_redis |= count > 1;
                Ok(count > 0)
            }
            Test::Compare(left, comparison, right) => {
                let (left, right) = (self.operand(left, current)?, self.operand(right, current)?);
                self.compare(left, *comparison, right)
            }
            Test::Matches { subject, pattern, mode } => {
                let terms = [self.operand(subject, current)?, self.operand(pattern, current)?];
                let [Some(subject), Some(pattern)] = terms.map(|term| term?.as_value()) else {
                    return Ok(false);
                };
                self.budget.charge_scan(subject.scan_len() + pattern.scan_len())?;
                match subject.as_string().zip(pattern.as_string()) {
                    Some((subject, pattern)) => {
                        self.patterns.is_match(&pattern, *mode, &subject, self.budget)
                    }
                    None => Ok(false),
                }
            }
        }
    }

    /// Returns the number of values that `query` selects, and the value if it is the only one.
    fn query(
        &mut self,
        query: &Query<'_>,
        current: Value<'d>,
    ) -> Result<(usize, Option<Value<'d>>), Error> {
        let start = if query.is_absolute { self.root } else { current };
        let found = self.subquery(&query.segments, start)?;
        Ok((found.len(), (found.len() == 1).then(|| found[0].value)))
    }

    fn operand<'t>(
        &mut self,
        operand: &'t Operand<'_>,
        current: Value<'d>,
    ) -> Result<Option<Term<'t>>, Error>
    where
        'd: 't,
    {
        Ok(match operand {
            Operand::Literal(literal) => Some(Term::Value(literal.root())),
            Operand::Value(query) => self.query(query, current)?.1.map(Term::Value),
            Operand::Count(query) => Some(Term::Count(self.query(query, current)?.0)),
            Operand::Length(operand) => {
                let Some(Term::Value(value)) = self.operand(operand, current)? else {
                    return Ok(None);
                };
                self.budget.charge_scan(value.scan_len())?;
                let starts_character = |byte: &&u8| **byte & 0xC0 != 0x80;
                let characters =
                    value.as_string().map(|it| it.iter().filter(starts_character).count());
                characters.or_else(|| value.is_container().then(|| value.count())).map(Term::Count)
            }
        })
    }

    fn compare(
        &mut self,
        left: Option<Term<'_>>,
        comparison: Comparison,
        right: Option<Term<'_>>,
    ) -> Result<bool, Error> {
        let order = match (left, right) {
            (None, None) => Some(Ordering::Equal),
            (Some(left), Some(right)) => self.order(left, right)?,
            _ => None,
        };
        // Redis orders booleans but not equal containers, and two missing values are not equal.
        let is_ordering = !matches!(comparison, Comparison::Equal | Comparison::NotEqual);
        let is_container = || left.and_then(Term::as_value).is_some_and(Value::is_container);
        let as_bool = |term: Option<Term<'_>>| term?.as_value()?.as_bool();
        let redis_order = match as_bool(left).zip(as_bool(right)) {
            Some((left, right)) => Some(left.cmp(&right)),
            None if is_ordering && is_container() => None,
            None => left.and(order),
        };
        let holds = |order: Option<Ordering>| match comparison {
            Comparison::Equal => order == Some(Ordering::Equal),
            Comparison::NotEqual => order != Some(Ordering::Equal),
            Comparison::Less => order.is_some_and(Ordering::is_lt),
            Comparison::LessOrEqual => order.is_some_and(Ordering::is_le),
            Comparison::Greater => order.is_some_and(Ordering::is_gt),
            Comparison::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
        };
        self.budget.differs_from_redis |= holds(order) != holds(redis_order);
        Ok(holds(order))
    }

    /// Numbers and strings are ordered. Other values are either equal or unrelated.
    fn order(&mut self, left: Term<'_>, right: Term<'_>) -> Result<Option<Ordering>, Error> {
        if let Some((left, right)) = left.as_number().zip(right.as_number()) {
            return Ok(Some(left.compare(right)));
        }
        let Some((left, right)) = left.as_value().zip(right.as_value()) else { return Ok(None) };
        if left.kind() == Kind::String && right.kind() == Kind::String {
            self.budget.charge_scan(left.scan_len() + right.scan_len())?;
            return Ok(Some(left.as_string().cmp(&right.as_string())));
        }
        Ok(left.equals(right, Numbers::ByValue, self.budget)?.then_some(Ordering::Equal))
    }
}
