//! The parser of paths, except for filter expressions.

use std::borrow::Cow;

use smallvec::{SmallVec, smallvec};

use super::{Path, Segment, Selector};
use crate::{Error, text};

/// The length of the longest path. A parsed path takes up to 50 times the memory of its text.
const PATH_BYTES_MAX: usize = 256 << 10;

/// The largest index that RFC 9535 allows.
const INDEX_MAX: u64 = (1 << 53) - 1;

pub(super) fn path(text: &[u8]) -> Result<Path<'_>, Error> {
    if matches!(text, b"$" | b".") {
        return Ok(Path { segments: Vec::new(), differs_from_redis: false });
    }
    let mut parser = Parser { text, at: 0, nesting: 0, differs_from_redis: false };
    if text.len() > PATH_BYTES_MAX {
        return Err(Error::Path { offset: PATH_BYTES_MAX, reason: "the path is too long" });
    }
    if let Err(error) = str::from_utf8(text) {
        return Err(Error::Path { offset: error.valid_up_to(), reason: "invalid UTF-8" });
    }
    let mut segments = Vec::new();
    if !Path::is_legacy(text) {
        parser.at = 1;
    } else if text.first() != Some(&b'.') {
        segments.push(Segment { is_descendant: false, selectors: parser.after_dot()? });
    }
    parser.segments(&mut segments)?;
    parser.skip_spaces();
    if parser.at < text.len() {
        return parser.fail("expected '.' or '['");
    }
    Ok(Path { segments, differs_from_redis: parser.differs_from_redis })
}

pub(super) struct Parser<'a> {
    pub(super) text: &'a [u8],
    pub(super) at: usize,
    /// The number of open filters, parentheses and function calls.
    pub(super) nesting: usize,
    differs_from_redis: bool,
}

impl<'a> Parser<'a> {
    pub(super) fn fail<T>(&self, reason: &'static str) -> Result<T, Error> {
        Err(Error::Path { offset: self.at, reason })
    }

    pub(super) fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    /// Consumes `token` if it is next.
    pub(super) fn eat(&mut self, token: &str) -> bool {
        let is_next = self.text[self.at..].starts_with(token.as_bytes());
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    /// Like [`Parser::eat`], but skips whitespace first.
    pub(super) fn eat_spaced(&mut self, token: &str) -> bool {
        self.skip_spaces();
        self.eat(token)
    }

    pub(super) fn take_while(&mut self, accepts: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = &self.text[self.at..];
        let len = rest.iter().position(|byte| !accepts(*byte)).unwrap_or(rest.len());
        self.at += len;
        &rest[..len]
    }

    pub(super) fn skip_spaces(&mut self) {
        self.take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
    }

    pub(super) fn segments(&mut self, segments: &mut Vec<Segment<'a>>) -> Result<(), Error> {
        loop {
            let is_descendant = self.eat_spaced("..");
            if !is_descendant && !self.eat(".") && self.peek() != Some(b'[') {
                return Ok(());
            }
            segments.push(Segment { is_descendant, selectors: self.after_dot()? });
        }
    }

    /// Parses a quoted string. Returns it escaped as in canonical text, without quotes.
    pub(super) fn string(&mut self) -> Result<Cow<'a, [u8]>, Error> {
        let quote = self.text[self.at];
        self.at += 1;
        let plain = self.take_while(|byte| byte != quote && !text::needs_escape(byte));
        self.differs_from_redis |= plain.starts_with(b" ");
        let mut escaped = Cow::Borrowed(plain);
        loop {
            let Some(byte) = self.peek() else { return self.fail("unterminated string") };
            self.at += 1;
            match byte {
                _ if byte == quote => return Ok(escaped),
                b'\\' => {
                    let character = self.escape(quote)?;
                    self.differs_from_redis = true;
                    text::escape(escaped.to_mut(), character.encode_utf8(&mut [0; 4]).as_bytes());
                }
                _ => text::escape(escaped.to_mut(), &[byte]),
            }
        }
    }

    /// Parses a name, a wildcard or a list of selectors in brackets.
    fn after_dot(&mut self) -> Result<SmallVec<[Selector<'a>; 1]>, Error> {
        if self.eat_spaced("*") {
            return Ok(smallvec![Selector::Wildcard]);
        }
        if self.eat("[") {
            let mut selectors = smallvec![self.selector()?];
            while self.eat_spaced(",") {
                selectors.push(self.selector()?);
            }
            return if self.eat("]") { Ok(selectors) } else { self.fail("expected ',' or ']'") };
        }
        match self.take_while(is_name_byte) {
            [] => self.fail("expected a name, '*' or '['"),
            name => Ok(smallvec![Selector::Name(Cow::Borrowed(name))]),
        }
    }

    fn selector(&mut self) -> Result<Selector<'a>, Error> {
        if self.eat_spaced("*") {
            return Ok(Selector::Wildcard);
        }
        if self.eat("?") {
            return Ok(Selector::Filter(Box::new(self.test()?)));
        }
        if matches!(self.peek(), Some(b'"' | b'\'')) {
            return self.string().map(Selector::Name);
        }
        let start = self.index()?;
        if !self.eat_spaced(":") {
            return start
                .map_or_else(|| self.fail("expected a selector"), |at| Ok(Selector::Index(at)));
        }
        let end = self.index()?;
        let step = if self.eat_spaced(":") { self.index()? } else { None };
        Ok(Selector::Slice { start, end, step: step.unwrap_or(1) })
    }

    fn index(&mut self) -> Result<Option<i64>, Error> {
        let is_negative = self.eat_spaced("-");
        let digits = self.take_while(|byte| byte.is_ascii_digit());
        if digits.is_empty() && !is_negative {
            return Ok(None);
        }
        let number = str::from_utf8(digits).ok().and_then(|digits| digits.parse::<u64>().ok());
        match number.filter(|_| !matches!(digits, [b'0', _, ..])) {
            Some(number @ ..=INDEX_MAX) => {
                Ok(Some(number as i64 * if is_negative { -1 } else { 1 }))
            }
            _ => self.fail("invalid index"),
        }
    }

    /// Parses what follows a backslash.
    fn escape(&mut self, quote: u8) -> Result<char, Error> {
        let character = match self.peek() {
            Some(b'b') => '\u{8}',
            Some(b'f') => '\u{c}',
            Some(b'n') => '\n',
            Some(b'r') => '\r',
            Some(b't') => '\t',
            Some(byte) if byte == quote || byte == b'/' || byte == b'\\' => char::from(byte),
            Some(b'u') => return self.unicode_escape(),
            _ => return self.fail("invalid escape"),
        };
        self.at += 1;
        Ok(character)
    }

    fn unicode_escape(&mut self) -> Result<char, Error> {
        let mut units: SmallVec<[u16; 2]> = self.code_unit().into_iter().collect();
        if matches!(units[..], [0xD800..0xDC00]) && self.eat("\\") {
            units.extend(self.code_unit());
        }
        match char::decode_utf16(units).next() {
            Some(Ok(character)) => Ok(character),
            _ => self.fail("invalid Unicode escape"),
        }
    }

    /// Parses `u` and four hexadecimal digits.
    fn code_unit(&mut self) -> Option<u16> {
        let digits = self.text.get(self.at..self.at + 5)?.strip_prefix(b"u")?;
        let add = |unit: u16, digit: &u8| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16);
        let unit = digits.iter().try_fold(0, add)?;
        self.at += 5;
        Some(unit)
    }
}

/// Returns `true` for the bytes of a name without quotes. The punctuation, other than the
/// underscore, and a leading digit are extensions of Redis.
fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"_-:/$#+%^~`".contains(&byte)
}
