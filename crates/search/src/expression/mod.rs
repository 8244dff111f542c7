//! The expressions of `APPLY` and `FILTER`.
//!
//! A missing property is null. Arithmetic and functions pass null on, and only `==` and `!=` are
//! ever true for it.

mod functions;
mod parse;

use std::cmp::Ordering;

use self::functions::Function;
use crate::error::{invalid, shown};
use crate::{Error, Name, Value};

#[derive(Debug, Clone)]
pub struct Expression {
    text: Name,
    root: Node,
    properties: Vec<Name>,
}

#[derive(Debug, Clone)]
enum Node {
    Literal(Value),
    /// An index into [`Expression::properties`].
    Property(usize),
    Not(Box<Node>),
    Negate(Box<Node>),
    /// Operators of one precedence, applied from left to right.
    Chain(Box<Node>, Vec<(Operator, Node)>),
    Call(Function, Vec<Node>),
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
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
}

/// Returns the value of the property at an index of [`Expression::properties`].
type Inputs<'a, 'v> = &'a dyn Fn(usize) -> &'v Value;

/// Receives the size of each operand and intermediate result, in bytes. Its error ends the
/// evaluation.
type Budget<'a> = &'a mut dyn FnMut(usize) -> Result<(), Error>;

impl Expression {
    /// The property through which `matched_terms()` gets its list.
    pub(crate) const MATCHED_TERMS: &'static [u8] = b"\0matched_terms";

    /// Parses an expression such as `floor(@price * 1.2) >= 10`.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] for a syntax error, an unknown function, a wrong number of arguments,
    /// more than 64 KiB, or nesting deeper than 32 levels.
    pub fn parse(text: &[u8]) -> Result<Self, Error> {
        let (root, properties) = parse::parse(text)?;
        Ok(Self { text: text.into(), root, properties })
    }

    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// Returns the distinct names that follow `@`.
    pub(crate) fn properties(&self) -> &[Name] {
        &self.properties
    }

    /// Fails if an operand has the wrong type, or a string becomes too long.
    pub(crate) fn evaluate(
        &self,
        inputs: Inputs<'_, '_>,
        budget: Budget<'_>,
    ) -> Result<Value, Error> {
        self.root.evaluate(inputs, budget)
    }
}

impl Node {
    fn evaluate(&self, inputs: Inputs<'_, '_>, budget: Budget<'_>) -> Result<Value, Error> {
        let value = match self {
            Self::Literal(value) => value.clone(),
            Self::Property(index) => inputs(*index).clone(),
            Self::Not(operand) => Value::boolean(!operand.evaluate(inputs, budget)?.is_true()),
            Self::Negate(operand) => {
                Operator::Subtract.apply(&Value::Number(0.0), &operand.evaluate(inputs, budget)?)?
            }
            Self::Chain(first, rest) => {
                let mut left = first.evaluate(inputs, budget)?;
                for (operator, right) in rest {
                    left = match operator {
                        Operator::Or if left.is_true() => Value::boolean(true),
                        Operator::And if !left.is_true() => Value::boolean(false),
                        _ => operator.apply(&left, &right.evaluate(inputs, budget)?)?,
                    };
                }
                left
            }
            Self::Call(Function::Case, arguments) => {
                let is_true = arguments[0].evaluate(inputs, budget)?.is_true();
                arguments[if is_true { 1 } else { 2 }].evaluate(inputs, budget)?
            }
            Self::Call(function, arguments) => {
                let values = arguments.iter().map(|argument| argument.evaluate(inputs, budget));
                function.call(&values.collect::<Result<Vec<_>, _>>()?)?
            }
        };
        budget(value.bytes()).map(|()| value)
    }
}

impl Operator {
    fn apply(self, left: &Value, right: &Value) -> Result<Value, Error> {
        let is_equal = || compare(left, right).is_ok_and(|it| it == Some(Ordering::Equal));
        let is_ordered = |test: fn(Ordering) -> bool| match left.is_null() || right.is_null() {
            true => Ok(Value::boolean(false)),
            false => compare(left, right).map(|order| Value::boolean(order.is_some_and(test))),
        };
        let compute = |operation: fn(f64, f64) -> f64| match left.is_null() || right.is_null() {
            true => Ok(Value::Null),
            false => Ok(Value::Number(operation(number(left)?, number(right)?))),
        };
        match self {
            Self::Or | Self::And => Ok(Value::boolean(right.is_true())),
            Self::Equal => Ok(Value::boolean(is_equal())),
            Self::NotEqual => Ok(Value::boolean(!is_equal())),
            Self::Less => is_ordered(Ordering::is_lt),
            Self::LessOrEqual => is_ordered(Ordering::is_le),
            Self::Greater => is_ordered(Ordering::is_gt),
            Self::GreaterOrEqual => is_ordered(Ordering::is_ge),
            Self::Add => compute(|a, b| a + b),
            Self::Subtract => compute(|a, b| a - b),
            Self::Multiply => compute(|a, b| a * b),
            Self::Divide => compute(|a, b| if b == 0.0 { f64::NAN } else { a / b }),
            Self::Remainder => compute(|a, b| a.trunc() % b.trunc()),
            Self::Power => compute(f64::powf),
        }
    }
}

/// Two strings compare as text. Against a number, a string is converted.
fn compare(left: &Value, right: &Value) -> Result<Option<Ordering>, Error> {
    match left.as_number().or(right.as_number()) {
        Some(_) => Ok(number(left)?.partial_cmp(&number(right)?)),
        None => Ok(Some(left.compare(right))),
    }
}

fn number(value: &Value) -> Result<f64, Error> {
    value.to_number().ok_or_else(|| {
        let text = shown(&value.scalar().to_text().unwrap_or_default());
        invalid!("Error converting string '{text}' to number")
    })
}
