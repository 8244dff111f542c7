//! The expressions of `VSIM ... FILTER`, which test the JSON attribute of an element.

mod attribute;
mod parse;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use smallvec::SmallVec;

/// A longer string counts as 0 in arithmetic.
const NUMBER_BYTES_MAX: usize = 255;

/// The bytes of an expression or an attribute that are processed in one step.
const BYTES_PER_STEP: usize = 32;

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
    pub fn matches(&self, attribute: &[u8]) -> bool {
        self.evaluate(&attribute::read_fields(attribute, &self.fields))
            .is_some_and(Operand::is_true)
    }

    /// Estimates the cost of one evaluation, in steps of about 50 ns.
    pub(crate) fn steps(&self, attribute_bytes: usize) -> usize {
        // The attribute is parsed once, and an operator may scan any field that it reads.
        let reads = self.program.iter().filter(|it| matches!(it, Instruction::Field(_))).count();
        2 + (self.source_bytes + (1 + reads) * attribute_bytes) / BYTES_PER_STEP
    }

    fn evaluate<'a>(&'a self, fields: &'a [Option<Value<'a>>]) -> Option<Operand<'a>> {
        let mut stack: SmallVec<[Operand<'a>; 8]> = SmallVec::new();
        for instruction in &self.program {
            let result = match instruction {
                Instruction::Constant(value) => value.operand(),
                Instruction::Field(number) => fields[*number].as_ref()?.operand(),
                Instruction::Not => Operand::Number(f64::from(!stack.pop()?.is_true())),
                Instruction::Binary(operator) => {
                    let (right, left) = (stack.pop()?, stack.pop()?);
                    Operand::Number(operator.apply(left, right))
                }
            };
            stack.push(result);
        }
        stack.pop()
    }
}

impl Operator {
    fn apply(self, a: Operand<'_>, b: Operand<'_>) -> f64 {
        match self {
            Self::Or => f64::from(a.is_true() || b.is_true()),
            Self::And => f64::from(a.is_true() && b.is_true()),
            Self::Equal => f64::from(a.equals(b)),
            Self::NotEqual => f64::from(!a.equals(b)),
            Self::Less => f64::from(a.number() < b.number()),
            Self::LessOrEqual => f64::from(a.number() <= b.number()),
            Self::Greater => f64::from(a.number() > b.number()),
            Self::GreaterOrEqual => f64::from(a.number() >= b.number()),
            Self::In => f64::from(b.contains(a)),
            Self::NotIn => f64::from(!b.contains(a)),
            Self::Add => a.number() + b.number(),
            Self::Subtract => a.number() - b.number(),
            Self::Multiply => a.number() * b.number(),
            Self::Divide => a.number() / b.number(),
            Self::Remainder => a.number() % b.number(),
            Self::Power => libm::pow(a.number(), b.number()),
        }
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
    fn number(self) -> f64 {
        match self {
            Self::Number(number) => number,
            Self::String(text) if text.len() <= NUMBER_BYTES_MAX => {
                parse_number(text.trim_ascii_start()).unwrap_or(0.0)
            }
            _ => 0.0,
        }
    }

    fn equals(self, other: Operand<'_>) -> bool {
        match (self, other) {
            (Self::String(a), Operand::String(b)) => a == b,
            (Self::Null, Operand::Null) => true,
            (Self::Null, _) | (_, Operand::Null) => false,
            _ => self.number() == other.number(),
        }
    }

    fn contains(self, item: Operand<'_>) -> bool {
        match (self, item) {
            (Self::Array(items), _) => items.iter().any(|it| it.operand().equals(item)),
            (Self::String(text), Operand::String(part)) => {
                memchr::memmem::find(text, part).is_some()
            }
            _ => false,
        }
    }
}

fn parse_number(text: &[u8]) -> Option<f64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
