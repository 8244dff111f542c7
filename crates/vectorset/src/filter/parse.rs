//! Compiles the text of a filter by precedence climbing.

use std::collections::BTreeMap;

use super::{Filter, FilterError, Instruction, Operator, Value, parse_number};

pub(super) const BYTES_MAX: usize = 256 * 1024;
pub(super) const DEPTH_MAX: usize = 128;

/// Redis quotes the whole expression for valid tokens in a wrong order.
const WRONG_ORDER: FilterError = FilterError::Syntax { position: 0 };

/// A symbol precedes those that it starts with.
const OPERATORS: &[(&str, Operator)] = &[
    ("or", Operator::Or),
    ("||", Operator::Or),
    ("and", Operator::And),
    ("&&", Operator::And),
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    ("<", Operator::Less),
    (">=", Operator::GreaterOrEqual),
    (">", Operator::Greater),
    ("in", Operator::In),
    ("+", Operator::Add),
    ("-", Operator::Subtract),
    ("**", Operator::Power),
    ("*", Operator::Multiply),
    ("/", Operator::Divide),
    ("%", Operator::Remainder),
];

impl Filter {
    pub fn parse(text: &[u8]) -> Result<Self, FilterError> {
        if text.len() > BYTES_MAX {
            return Err(FilterError::TooLong);
        }
        let mut parser = Parser { text, at: 0, program: Vec::new(), fields: BTreeMap::new() };
        parser.expression(0, 0)?;
        if parser.peek().is_some() {
            return Err(parser.unexpected());
        }
        let fields = parser.fields.into_iter().map(|(name, number)| (name.into(), number));
        Ok(Self { program: parser.program, fields: fields.collect(), source_bytes: text.len() })
    }
}

impl Operator {
    fn precedence(self) -> u8 {
        match self {
            Self::Or => 0,
            Self::And => 1,
            Self::Equal | Self::NotEqual | Self::In | Self::NotIn => 2,
            Self::Less | Self::LessOrEqual | Self::Greater | Self::GreaterOrEqual => 2,
            Self::Add | Self::Subtract => 3,
            Self::Multiply | Self::Divide | Self::Remainder => 4,
            Self::Power => 5,
        }
    }
}

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
    program: Vec<Instruction>,
    fields: BTreeMap<&'a [u8], usize>,
}

impl<'a> Parser<'a> {
    /// Parses operands that are joined by operators of at least this precedence.
    fn expression(&mut self, precedence: u8, depth: usize) -> Result<(), FilterError> {
        if depth > DEPTH_MAX {
            return Err(FilterError::TooDeep);
        }
        let is_negated = self.eat("not") || self.eat("!");
        self.operand(depth)?;
        self.program.extend(is_negated.then_some(Instruction::Not));
        loop {
            let start = self.at;
            let Some(operator) = self.operator().filter(|it| it.precedence() >= precedence) else {
                self.at = start;
                return Ok(());
            };
            let is_left_associative = operator != Operator::Power;
            self.expression(operator.precedence() + u8::from(is_left_associative), depth + 1)?;
            self.program.push(Instruction::Binary(operator));
        }
    }

    fn operator(&mut self) -> Option<Operator> {
        if self.eat("not") {
            return self.eat("in").then_some(Operator::NotIn);
        }
        OPERATORS.iter().find(|(symbol, _)| self.eat(symbol)).map(|(_, operator)| *operator)
    }

    fn operand(&mut self, depth: usize) -> Result<(), FilterError> {
        if self.eat("(") {
            self.expression(0, depth + 1)?;
            return if self.eat(")") { Ok(()) } else { Err(self.unexpected()) };
        }
        let instruction = if self.eat(".") {
            let name =
                self.take_while(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
            let next_number = self.fields.len();
            Instruction::Field(*self.fields.entry(name).or_insert(next_number))
        } else if self.eat("null") {
            Instruction::Constant(Value::Null)
        } else if self.eat("[") {
            Instruction::Constant(self.array()?)
        } else {
            Instruction::Constant(self.literal()?.ok_or_else(|| self.unexpected())?)
        };
        self.program.push(instruction);
        Ok(())
    }

    /// Parses the rest of an array of numbers and strings, which may end with a comma.
    fn array(&mut self) -> Result<Value<'static>, FilterError> {
        let mut items = Vec::new();
        while !self.eat("]") {
            items.push(self.literal()?.ok_or(FilterError::Syntax { position: self.at })?);
            if !self.eat(",") && self.peek() != Some(b']') {
                return Err(FilterError::Syntax { position: self.at });
            }
        }
        Ok(Value::Array(items))
    }

    /// Parses a number or a string, if one follows.
    fn literal(&mut self) -> Result<Option<Value<'static>>, FilterError> {
        self.peek();
        let invalid = FilterError::Syntax { position: self.at };
        match self.text[self.at..] {
            [quote @ (b'"' | b'\''), ..] => self.string(quote).ok_or(invalid).map(Some),
            [b'0'..=b'9', ..] | [b'-', b'0'..=b'9', ..] => self.number().ok_or(invalid).map(Some),
            _ => Ok(None),
        }
    }

    fn number(&mut self) -> Option<Value<'static>> {
        let mut previous = b'e';
        let text = self.take_while(|byte| {
            let allows_sign = std::mem::replace(&mut previous, byte).eq_ignore_ascii_case(&b'e');
            byte.is_ascii_digit()
                || b".eE".contains(&byte)
                || (allows_sign && b"+-".contains(&byte))
        });
        parse_number(text).map(Value::Number)
    }

    fn string(&mut self, quote: u8) -> Option<Value<'static>> {
        let (mut bytes, mut content) = (self.text[self.at + 1..].iter(), Vec::new());
        loop {
            content.push(match *bytes.next()? {
                byte if byte == quote => break,
                b'\\' => match *bytes.next()? {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    byte => byte,
                },
                byte => byte,
            });
        }
        self.at = self.text.len() - bytes.len();
        Some(Value::String(content.into()))
    }

    /// Returns the error for the next token.
    fn unexpected(&mut self) -> FilterError {
        let is_token =
            self.peek().is_none_or(|it| it.is_ascii_digit() || b"().[!\"'".contains(&it));
        let position = self.at;
        let is_token = is_token || self.eat("not") || self.operator().is_some();
        if is_token { WRONG_ORDER } else { FilterError::Syntax { position } }
    }

    /// Skips whitespace and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.take_while(|byte| byte.is_ascii_whitespace());
        self.text.get(self.at).copied()
    }

    /// Consumes `token` if it follows. A word must not be followed by a letter.
    fn eat(&mut self, token: &str) -> bool {
        self.peek();
        let is_word = token.starts_with(|it: char| it.is_ascii_alphabetic());
        let rest = self.text[self.at..].strip_prefix(token.as_bytes());
        let follows = rest
            .is_some_and(|rest| !(is_word && rest.first().is_some_and(u8::is_ascii_alphabetic)));
        self.at += if follows { token.len() } else { 0 };
        follows
    }

    fn take_while(&mut self, mut accept: impl FnMut(u8) -> bool) -> &'a [u8] {
        let rest = &self.text[self.at..];
        let len = rest.iter().take_while(|byte| accept(**byte)).count();
        self.at += len;
        &rest[..len]
    }
}
