//! Parses a document that arrives in parts, without holding its text.
//!
//! Only the brackets and separators of long arrays and objects are parsed here. Each entry that
//! fits in the buffer goes to [`Document::parse`].

use std::sync::Arc;

use crate::container::Builder;
use crate::document::{Document, Repr, TEXT_BYTES_MAX};
use crate::text::Name;
use crate::value::Entry;
use crate::{Error, parse, scan};

/// An array or object that is incomplete after this many bytes is parsed entry by entry.
const BUFFERED_BYTES_MAX: usize = if cfg!(test) { 8 } else { 64 * 1024 };

/// Gives the same document as [`Document::parse`] for the concatenation of its input. Only a single
/// long string is buffered as a whole.
pub struct IncrementalParser {
    depth_max: usize,
    buffer: Vec<u8>,
    /// The length of `buffer` at which it is examined again. It doubles for a long string.
    wanted_len: usize,
    open: Vec<OpenContainer>,
    result: Option<Result<Document, Error>>,
}

struct OpenContainer {
    /// Its canonical, quoted name in its parent.
    name: Option<Vec<u8>>,
    is_object: bool,
    builder: Builder,
    last: Token,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Token {
    Bracket,
    Entry,
    Comma,
}

impl IncrementalParser {
    /// The document may nest `depth_max` levels, at most [`crate::DEPTH_MAX`].
    pub fn new(depth_max: usize) -> Self {
        Self { depth_max, buffer: Vec::new(), wanted_len: 0, open: Vec::new(), result: None }
    }

    pub fn push(&mut self, part: &[u8]) {
        if !matches!(self.result, Some(Err(_))) {
            self.buffer.extend_from_slice(part);
            if self.buffer.len() >= self.wanted_len {
                self.parse_buffer(false);
            }
        }
    }

    pub fn finish(mut self) -> Result<Document, Error> {
        self.parse_buffer(true);
        self.result.unwrap_or_else(|| Err(syntax_error()))
    }

    fn parse_buffer(&mut self, is_last: bool) {
        let mut buffer = std::mem::take(&mut self.buffer);
        let mut rest = &buffer[..];
        loop {
            rest = skip_whitespace(rest);
            match self.parse_next(rest, is_last) {
                Ok(Some(after)) => rest = after,
                Ok(None) => break,
                Err(error) => return self.result = Some(Err(error)),
            }
        }
        buffer.drain(..buffer.len() - rest.len());
        (self.wanted_len, self.buffer) = (2 * buffer.len(), buffer);
    }

    /// Consumes a bracket, a comma or an entry. Returns `None` if it needs more input.
    fn parse_next<'a>(&mut self, text: &'a [u8], is_last: bool) -> Result<Option<&'a [u8]>, Error> {
        let Some((first, after)) = text.split_first() else { return Ok(None) };
        match (self.open.last_mut().map(|it| (it.is_object, &mut it.last)), first) {
            (None, _) if self.result.is_some() => return Err(syntax_error()),
            (Some((true, Token::Bracket | Token::Entry)), b'}')
            | (Some((false, Token::Bracket | Token::Entry)), b']') => self.close()?,
            (Some((_, last @ Token::Entry)), b',') => *last = Token::Comma,
            (Some((_, Token::Entry)), _) => return Err(syntax_error()),
            (Some((true, _)), b'"') => {
                let Some(len) = scan::string_len(text) else { return Ok(None) };
                return match skip_whitespace(&text[len..]) {
                    [] => Ok(None),
                    [b':', value @ ..] => self.parse_value(Some(&text[..len]), value, is_last),
                    _ => Err(syntax_error()),
                };
            }
            (Some((true, _)), _) => return Err(syntax_error()),
            _ => return self.parse_value(None, text, is_last),
        }
        Ok(Some(after))
    }

    /// Consumes a value, or only its opening bracket.
    fn parse_value<'a>(
        &mut self,
        name: Option<&[u8]>,
        text: &'a [u8],
        is_last: bool,
    ) -> Result<Option<&'a [u8]>, Error> {
        let (text, levels_left) = (skip_whitespace(text), self.depth_max - self.open.len());
        let name = || name.map(|name| parse::canonicalize(name, 0, None)).transpose();
        // A number may continue in the next part.
        match (scan::try_value_len(text).filter(|len| is_last || *len < text.len()), text) {
            (Some(len), _) => {
                self.add(name()?, Document::parse(&text[..len], levels_left)?);
                Ok(Some(&text[len..]))
            }
            (None, [bracket @ (b'[' | b'{'), after @ ..]) if text.len() > BUFFERED_BYTES_MAX => {
                levels_left.checked_sub(1).ok_or_else(syntax_error)?;
                let (is_object, last) = (*bracket == b'{', Token::Bracket);
                let builder = Builder::new(is_object);
                self.open.push(OpenContainer { name: name()?, is_object, builder, last });
                Ok(Some(after))
            }
            (None, _) => Ok(None),
        }
    }

    fn close(&mut self) -> Result<(), Error> {
        let OpenContainer { name, builder, .. } = self.open.pop().expect("a container is open");
        let container = builder.finish();
        let is_final = container.text_len() > TEXT_BYTES_MAX && !container.may_repeat_a_name();
        let mut value = Document(Repr::Large(Arc::new(container)));
        if !is_final {
            value = Document::parse(&value.root().to_text(), self.depth_max)?;
        }
        self.add(name, value);
        Ok(())
    }

    fn add(&mut self, name: Option<Vec<u8>>, value: Document) {
        let Some(parent) = self.open.last_mut() else { return self.result = Some(Ok(value)) };
        let name = name.as_ref().map(|quoted| Name(&quoted[1..quoted.len() - 1]));
        parent.builder.push(Entry { name, value: value.root() });
        parent.last = Token::Entry;
    }
}

fn skip_whitespace(text: &[u8]) -> &[u8] {
    &text[text.iter().take_while(|byte| b" \t\r\n".contains(byte)).count()..]
}

fn syntax_error() -> Error {
    Error::Syntax("the text is invalid, incomplete or nested too deeply".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agrees_with_the_parser_for_any_division_and_any_missing_byte() {
        let text = br#" {"a" : [1, 2.50,-3e2 ,[[],{},[true,null,"]"]],
            "long \"text\" \u0041 in a string"],
            "b\u0062":{"x":1,"y":[10,20,30,40,50,60,70,80,90],"x":{"z":"}"}},"c":[          ]} "#;
        let damaged = (0..text.len()).map(|at| [&text[..at], &text[at + 1..]].concat());
        for input in damaged.chain([text.to_vec(), b"123456".to_vec(), b"[1] [2]".to_vec()]) {
            for (step, depth_max) in [(1, 9), (3, 4), (3, 3), (7, 9), (40, 9)] {
                let mut parser = IncrementalParser::new(depth_max);
                input.chunks(step).for_each(|part| parser.push(part));
                let [found, expected] = [parser.finish(), Document::parse(&input, depth_max)]
                    .map(|result| result.ok().map(|document| document.root().to_text().to_vec()));
                assert_eq!(found, expected, "{step}, {depth_max}: {}", input.escape_ascii());
            }
        }
    }
}
