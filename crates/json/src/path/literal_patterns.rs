//! Checks the regular expressions in a path without a document, for a path that is stored and used
//! later.

use super::pattern::Patterns;
use super::{Operand, Path, Segment, Selector, Test};
use crate::{Budget, Error};

impl Path<'_> {
    /// Fails if a regular expression that is a literal of this path is invalid or not supported.
    pub fn check_patterns(&self) -> Result<(), Error> {
        check_segments(&self.segments, &mut Budget::proportional())
    }
}

fn check_segments(segments: &[Segment<'_>], budget: &mut Budget) -> Result<(), Error> {
    segments.iter().flat_map(|it| &it.selectors).try_for_each(|selector| match selector {
        Selector::Filter(test) => check_test(test, budget),
        _ => Ok(()),
    })
}

fn check_test(test: &Test<'_>, budget: &mut Budget) -> Result<(), Error> {
    let operands = match test {
        Test::Any(tests) | Test::All(tests) => {
            return tests.iter().try_for_each(|test| check_test(test, budget));
        }
        Test::Not(test) => return check_test(test, budget),
        Test::Exists(query) => return check_segments(&query.segments, budget),
        Test::Compare(left, _, right) => [left, right],
        Test::Matches { subject, pattern, mode } => {
            if let Operand::Literal(literal) = pattern
                && let Some(text) = literal.root().as_string()
            {
                Patterns::default().is_match(&text, *mode, b"", budget)?;
            }
            [subject, pattern]
        }
    };
    operands.into_iter().try_for_each(|operand| check_operand(operand, budget))
}

fn check_operand(operand: &Operand<'_>, budget: &mut Budget) -> Result<(), Error> {
    match operand {
        Operand::Literal(_) => Ok(()),
        Operand::Value(query) | Operand::Count(query) => check_segments(&query.segments, budget),
        Operand::Length(operand) => check_operand(operand, budget),
    }
}
