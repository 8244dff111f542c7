//! The tokens of the query language. The parser asks for the kind that it expects.

use crate::Error;
use crate::error::{invalid, shown};
use crate::text::{is_word_byte, starts_with_escape, word_len};

/// The punctuation with a meaning. Any other separates words.
const SYNTAX: &[u8] = b"\"$%()*-:;@[]{|}~";

#[derive(Clone, Copy)]
pub(super) struct Scanner<'a> {
    text: &'a [u8],
    pub offset: usize,
    /// The last word, which error messages name.
    last_word: &'a [u8],
    /// A pair of apostrophes encloses a phrase.
    has_single_quotes: bool,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(text: &'a [u8], has_single_quotes: bool) -> Self {
        Self { text, offset: 0, last_word: b"", has_single_quotes }
    }

    pub(super) fn rest(&self) -> &'a [u8] {
        &self.text[self.offset..]
    }

    /// Skips separators, and returns the first byte of the next token.
    pub(super) fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.rest() {
                [] => return None,
                [b'=', b'>', ..] => return Some(b'='),
                [byte, ..] if is_word_byte(byte) || SYNTAX.contains(&byte) => return Some(byte),
                [byte @ b'.', b'0'..=b'9', ..] => return Some(byte),
                [byte @ b'\'', ref rest @ ..] if self.opens_quote(rest) => return Some(byte),
                _ => self.offset += 1,
            }
        }
    }

    pub(super) fn skip_spaces(&mut self) {
        self.offset = self.text.len() - self.rest().trim_ascii_start().len();
    }

    /// Skips separators and `token`, if that is next.
    pub(super) fn eat(&mut self, token: &str) -> bool {
        self.peek();
        self.eat_adjacent(token)
    }

    /// Skips `token` if it follows without a separator. Ignores case.
    pub(super) fn eat_adjacent(&mut self, token: &str) -> bool {
        let next = self.rest().get(..token.len());
        let is_next = next.is_some_and(|it| it.eq_ignore_ascii_case(token.as_bytes()));
        self.offset += if is_next { token.len() } else { 0 };
        is_next
    }

    pub(super) fn expect(&mut self, token: &str) -> Result<(), Error> {
        if self.eat(token) { Ok(()) } else { Err(self.error()) }
    }

    /// Skips the next word if it is `keyword`.
    pub(super) fn eat_keyword(&mut self, keyword: &str) -> bool {
        self.peek();
        word_len(self.rest()) == keyword.len() && self.eat_adjacent(keyword)
    }

    /// Returns the word that follows without a separator, with its escapes.
    pub(super) fn adjacent_word(&mut self) -> Result<&'a [u8], Error> {
        self.take(word_len(self.rest())).ok_or_else(|| self.error())
    }

    /// Returns the next word or number, with its escapes. The longer reading wins, so `-3.5` is one
    /// token.
    pub(super) fn word(&mut self) -> Option<&'a [u8]> {
        self.peek();
        self.take(word_len(self.rest()).max(number_len(self.rest())))
    }

    pub(super) fn starts_with_number(&self) -> bool {
        number_len(self.rest()) > 0
    }

    /// Returns the text up to the next `quote` that has no escape, and skips both.
    pub(super) fn until(&mut self, quote: u8) -> Result<&'a [u8], Error> {
        let (rest, mut len) = (self.rest(), 0);
        while *rest.get(len).ok_or_else(|| self.error())? != quote {
            len += 1 + usize::from(starts_with_escape(&rest[len..]));
        }
        self.offset += len + 1;
        Ok(&rest[..len])
    }

    pub(super) fn error(&self) -> Error {
        self.error_with("Syntax error")
    }

    pub(super) fn error_with(&self, reason: &str) -> Error {
        let next = &self.rest()[..word_len(self.rest())];
        let near = shown(if next.is_empty() { self.last_word } else { next });
        invalid!("{reason} at offset {} near {near}", self.offset)
    }

    /// An apostrophe within or after a word, or without a second one, is only a separator.
    fn opens_quote(&self, rest: &[u8]) -> bool {
        let follows_word = self.text[..self.offset].last().is_some_and(|byte| is_word_byte(*byte));
        self.has_single_quotes && !follows_word && rest.contains(&b'\'')
    }

    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        self.last_word = Some(&self.rest()[..len]).filter(|it| !it.is_empty())?;
        self.offset += len;
        Some(self.last_word)
    }
}

/// Returns the length of the decimal number at the start of `text`, or 0.
fn number_len(text: &[u8]) -> usize {
    let digits = |at: usize| text[at..].iter().take_while(|it| it.is_ascii_digit()).count();
    let sign = usize::from(text.starts_with(b"-"));
    let mut len = sign + digits(sign);
    if text.get(len) == Some(&b'.') && digits(len + 1) > 0 {
        len += 1 + digits(len + 1);
    }
    if len == sign {
        return 0;
    }
    let exponent = match text[len..] {
        [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => 2,
        [b'e' | b'E', b'0'..=b'9', ..] => 1,
        _ => return len,
    };
    len + exponent + digits(len + exponent)
}
