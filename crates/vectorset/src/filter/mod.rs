//! The expressions of `VSIM ... FILTER`, which test the JSON attribute of an element.

mod attribute;
mod budget;
mod parse;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use budget::UNITS_PER_STEP;
pub use budget::{Budget, TooExpensive};
use smallvec::SmallVec;

/// A longer string counts as 0 in arithmetic.
const NUMBER_BYTES_MAX: usize = 255;

/// Costs in the units of a [`Budget`].
const INSTRUCTION_UNITS: usize = 16;
const COMPARISON_UNITS: usize = 4;
const COMPARED_BYTES_PER_UNIT: usize = 8;

/// Why an expression was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    /// The position is that of an invalid token, or 0 if the tokens are in a wrong order.
    #[error("syntax error in FILTER expression")]
    Syntax { position: usize },
    #[error("the FILTER expression is longer than {} bytes", parse::BYTES_MAX)]
    TooLong,
    #[error("the FILTER expression is nested deeper than {} levels", parse::DEPTH_MAX)]
    TooDeep,
}

/// A compiled expression.
#[derive(Debug)]
pub struct Filter {
    /// The expression in postfix order.
    program: Vec<Instruction>,
    /// The names of the fields that the expression reads, each with its number, sorted by name.
    fields: Vec<(Box<[u8]>, usize)>,
    source_bytes: usize,
}

#[derive(Debug)]
enum Instruction {
    Constant(Value<'static>),
    Field(usize),
    Not,
    Binary(Operator),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operator {
    Or,
    And,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    In,
    NotIn,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
}

/// A boolean is the number 1 or 0.
#[derive(Debug, Clone)]
enum Value<'a> {
    Null,
    Number(f64),
    String(Cow<'a, [u8]>),
    Array(Vec<Value<'a>>),
}

/// A borrowed [`Value`].
#[derive(Clone, Copy)]
enum Operand<'a> {
    Null,
    Number(f64),
    String(&'a [u8]),
    Array(&'a [Value<'a>]),
}

impl Filter {
    /// Returns `true` if the attribute has every field that the expression names, and the result is
    /// true.
    pub fn matches(&self, attribute: &[u8], budget: &mut Budget) -> Result<bool, TooExpensive> {
        budget.charge(attribute.len() + self.program.len() * INSTRUCTION_UNITS)?;
        let fields = attribute::read_fields(attribute, &self.fields);
        Ok(self.evaluate(&fields, budget)?.is_some_and(Operand::is_true))
    }

    /// Estimates the cost of one evaluation, in steps of about 50 ns.
    pub(crate) fn steps(&self, attribute_bytes: usize) -> usize {
        // The attribute is parsed once, and an operator may scan any field that it reads.
        let reads = self.program.iter().filter(|it| matches!(it, Instruction::Field(_))).count();
        2 + (self.source_bytes + (1 + reads) * attribute_bytes) / UNITS_PER_STEP
    }

    /// Returns `None` if a field is missing.
    fn evaluate<'a>(
        &'a self,
        fields: &'a [Option<Value<'a>>],
        budget: &mut Budget,
    ) -> Result<Option<Operand<'a>>, TooExpensive> {
        let mut stack: SmallVec<[Operand<'a>; 8]> = SmallVec::new();
        for instruction in &self.program {
            let mut pop = || stack.pop().expect("the operands precede their operator");
            let result = match instruction {
                Instruction::Constant(value) => value.operand(),
                Instruction::Field(number) => match &fields[*number] {
                    Some(value) => value.operand(),
                    None => return Ok(None),
                },
                Instruction::Not => Operand::Number(f64::from(!pop().is_true())),
                Instruction::Binary(operator) => {
                    let (right, left) = (pop(), pop());
                    Operand::Number(operator.apply(left, right, budget)?)
                }
            };
            stack.push(result);
        }
        Ok(stack.pop())
    }
}

impl Operator {
    fn apply(
        self,
        a: Operand<'_>,
        b: Operand<'_>,
        budget: &mut Budget,
    ) -> Result<f64, TooExpensive> {
        Ok(match self {
            Self::Or => f64::from(a.is_true() || b.is_true()),
            Self::And => f64::from(a.is_true() && b.is_true()),
            Self::Equal => f64::from(a.equals(b, budget)?),
            Self::NotEqual => f64::from(!a.equals(b, budget)?),
            Self::Less => f64::from(a.number(budget)? < b.number(budget)?),
            Self::LessOrEqual => f64::from(a.number(budget)? <= b.number(budget)?),
            Self::Greater => f64::from(a.number(budget)? > b.number(budget)?),
            Self::GreaterOrEqual => f64::from(a.number(budget)? >= b.number(budget)?),
            Self::In => f64::from(b.contains(a, budget)?),
            Self::NotIn => f64::from(!b.contains(a, budget)?),
            Self::Add => a.number(budget)? + b.number(budget)?,
            Self::Subtract => a.number(budget)? - b.number(budget)?,
            Self::Multiply => a.number(budget)? * b.number(budget)?,
            Self::Divide => a.number(budget)? / b.number(budget)?,
            Self::Remainder => {
                // The division may take one iteration per bit of the quotient.
                let (a, b) = (a.number(budget)?, b.number(budget)?);
                let exponent = |number: f64| (number.abs().to_bits() >> 52) as usize;
                budget.charge(exponent(a).saturating_sub(exponent(b)))?;
                a % b
            }
            Self::Power => {
                budget.charge(UNITS_PER_STEP)?;
                libm::pow(a.number(budget)?, b.number(budget)?)
            }
        })
    }
}

impl Value<'_> {
    fn operand(&self) -> Operand<'_> {
        match self {
            Self::Null => Operand::Null,
            Self::Number(number) => Operand::Number(*number),
            Self::String(text) => Operand::String(text),
            Self::Array(items) => Operand::Array(items),
        }
    }
}

impl Operand<'_> {
    fn is_true(self) -> bool {
        match self {
            Self::Null => false,
            Self::Number(number) => number != 0.0,
            Self::String(text) => !text.is_empty(),
            Self::Array(_) => true,
        }
    }

    /// Anything but a number or a numeric string counts as 0.
    fn number(self, budget: &mut Budget) -> Result<f64, TooExpensive> {
        Ok(match self {
            Self::Number(number) => number,
            Self::String(text) if text.len() <= NUMBER_BYTES_MAX => {
                budget.charge(text.len())?;
                parse_number(text.trim_ascii_start()).unwrap_or(0.0)
            }
            _ => 0.0,
        })
    }

    fn equals(self, other: Operand<'_>, budget: &mut Budget) -> Result<bool, TooExpensive> {
        Ok(match (self, other) {
            (Self::String(a), Operand::String(b)) => {
                budget.charge(a.len().min(b.len()) / COMPARED_BYTES_PER_UNIT)?;
                a == b
            }
            (Self::Null, Operand::Null) => true,
            (Self::Null, _) | (_, Operand::Null) => false,
            _ => self.number(budget)? == other.number(budget)?,
        })
    }

    fn contains(self, item: Operand<'_>, budget: &mut Budget) -> Result<bool, TooExpensive> {
        match (self, item) {
            (Self::Array(items), _) => {
                for other in items {
                    budget.charge(COMPARISON_UNITS)?;
                    if other.operand().equals(item, budget)? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            (Self::String(text), Operand::String(part)) => {
                budget.charge(text.len() + part.len())?;
                Ok(memchr::memmem::find(text, part).is_some())
            }
            _ => Ok(false),
        }
    }
}

fn parse_number(text: &[u8]) -> Option<f64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
