//! Parses an expression, with the usual precedences.

use super::functions::Function;
use super::{Node, Operator};
use crate::error::{invalid, shown};
use crate::text::{starts_with_escape, unescape, word_len};
use crate::value::parse_number;
use crate::{Error, Name, Value};

const BYTES_MAX: usize = 64 << 10;

/// The deepest nesting. Recursion to this depth fits in the stack of a script.
const DEPTH_MAX: usize = 32;

const PROPERTIES_MAX: usize = 1024;

/// The binary operators from loose to tight. `^` is tighter than a sign, and is parsed with it.
const LEVELS: [&[(&str, Operator)]; 5] = [
    &[("||", Operator::Or)],
    &[("&&", Operator::And)],
    &[
        ("==", Operator::Equal),
        ("!=", Operator::NotEqual),
        ("<=", Operator::LessOrEqual),
        (">=", Operator::GreaterOrEqual),
        ("<", Operator::Less),
        (">", Operator::Greater),
    ],
    &[("+", Operator::Add), ("-", Operator::Subtract)],
    &[("*", Operator::Multiply), ("/", Operator::Divide), ("%", Operator::Remainder)],
];

/// `!` applies to a whole comparison, as in Redis.
const NOT_LEVEL: usize = 2;

struct Parser<'a> {
    len: usize,
    rest: &'a [u8],
    properties: Vec<Name>,
    depth: usize,
}

/// Returns the tree and the names of its properties.
pub(super) fn parse(text: &[u8]) -> Result<(Node, Vec<Name>), Error> {
    if text.len() > BYTES_MAX {
        return Err(invalid!("An expression is limited to {BYTES_MAX} bytes"));
    }
    let mut parser = Parser { len: text.len(), rest: text, properties: Vec::new(), depth: 0 };
    let root = parser.binary(0)?;
    if parser.rest.trim_ascii().is_empty() {
        Ok((root, parser.properties))
    } else {
        Err(parser.error())
    }
}

impl Parser<'_> {
    fn binary(&mut self, level: usize) -> Result<Node, Error> {
        let Some(operators) = LEVELS.get(level) else { return self.signed() };
        if level == NOT_LEVEL && self.eat("!") {
            return self.nested(|this| this.binary(level)).map(|it| Node::Not(it.into()));
        }
        let (first, mut rest) = (self.binary(level + 1)?, Vec::new());
        while let Some((_, operator)) = operators.iter().find(|it| self.eat(it.0)) {
            rest.push((*operator, self.binary(level + 1)?));
        }
        Ok(if rest.is_empty() { first } else { Node::Chain(first.into(), rest) })
    }

    fn signed(&mut self) -> Result<Node, Error> {
        if self.eat("-") {
            return self.nested(Self::signed).map(|it| Node::Negate(it.into()));
        } else if self.eat("+") {
            return self.nested(Self::signed);
        } else if self.rest.starts_with(b"!") {
            return self.binary(NOT_LEVEL);
        }
        let base = self.primary()?;
        match self.eat("^") {
            true => {
                Ok(Node::Chain(base.into(), vec![(Operator::Power, self.nested(Self::signed)?)]))
            }
            false => Ok(base),
        }
    }

    fn primary(&mut self) -> Result<Node, Error> {
        if self.eat("(") {
            let inner = self.nested(|this| this.binary(0))?;
            return if self.eat(")") { Ok(inner) } else { Err(self.error()) };
        } else if self.eat("@") {
            return self.property();
        }
        match self.rest {
            [quote @ (b'"' | b'\''), ..] => self.string(*quote),
            [b'0'..=b'9' | b'.', ..] => self.number(),
            _ => self.symbol(),
        }
    }

    fn property(&mut self) -> Result<Node, Error> {
        let name = Name::from(unescape(&self.rest[..word_len(self.rest)]));
        self.rest = &self.rest[word_len(self.rest)..];
        self.add_property(name)
    }

    fn add_property(&mut self, name: Name) -> Result<Node, Error> {
        if name.is_empty() || self.properties.len() == PROPERTIES_MAX {
            return Err(self.error());
        }
        Ok(Node::Property(self.properties.iter().position(|it| *it == name).unwrap_or_else(|| {
            self.properties.push(name);
            self.properties.len() - 1
        })))
    }

    fn string(&mut self, quote: u8) -> Result<Node, Error> {
        let mut end = 1;
        while *self.rest.get(end).ok_or_else(|| self.error())? != quote {
            end += 1 + usize::from(starts_with_escape(&self.rest[end..]));
        }
        let value = Value::text(&unescape(&self.rest[1..end]));
        self.rest = &self.rest[end + 1..];
        Ok(Node::Literal(value))
    }

    fn number(&mut self) -> Result<Node, Error> {
        let is_part = |at: &usize| match self.rest[*at] {
            b'+' | b'-' => matches!(self.rest[at - 1], b'e' | b'E'),
            byte => byte.is_ascii_digit() || matches!(byte, b'.' | b'e' | b'E'),
        };
        let len = (0..self.rest.len()).take_while(is_part).count();
        let number = parse_number(&self.rest[..len]).ok_or_else(|| self.error())?;
        self.rest = &self.rest[len..];
        Ok(Node::Literal(Value::Number(number)))
    }

    /// Parses a call, `NULL` or `inf`.
    fn symbol(&mut self) -> Result<Node, Error> {
        let (name, rest) = self.rest.split_at(word_len(self.rest));
        if name.is_empty() {
            return Err(self.error());
        }
        self.rest = rest;
        if !self.eat("(") {
            let constants = [("NULL", None), ("inf", Some(f64::INFINITY))];
            let constant = crate::words::find(&constants, name);
            let constant = constant.ok_or_else(|| invalid!("Unknown symbol '{}'", shown(name)))?;
            return Ok(Node::Literal(constant.map_or(Value::Null, Value::Number)));
        }
        let mut arguments = Vec::new();
        while !self.eat(")") {
            if !arguments.is_empty() && !self.eat(",") {
                return Err(self.error());
            }
            arguments.push(self.nested(|this| this.binary(0))?);
        }
        let function = Function::find(name, arguments.len())?;
        if matches!(function, Function::MatchedTerms) {
            arguments.insert(0, self.add_property(super::Expression::MATCHED_TERMS.into())?);
        }
        Ok(Node::Call(function, arguments))
    }

    fn nested(
        &mut self,
        parse: impl FnOnce(&mut Self) -> Result<Node, Error>,
    ) -> Result<Node, Error> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(invalid!("The expression is nested deeper than {DEPTH_MAX} levels"));
        }
        parse(self).inspect(|_| self.depth -= 1)
    }

    /// Skips spaces, and `token` if that is next.
    fn eat(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(token.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    fn error(&self) -> Error {
        invalid!(
            "Syntax error at offset {} near '{}'",
            self.len - self.rest.len(),
            shown(self.rest)
        )
    }
}
