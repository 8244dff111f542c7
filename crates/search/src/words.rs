//! Reads a list of keywords and their values.

use crate::Error;
use crate::error::{invalid, shown};
use crate::value::parse_number;

/// The words that have not been read yet. Keywords ignore case.
#[derive(Debug, Clone, Copy)]
pub struct Words<'a>(pub &'a [&'a [u8]]);

impl<'a> Words<'a> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn peek(&self) -> Option<&'a [u8]> {
        self.0.first().copied()
    }

    /// Skips the next word and returns `true` if it is `keyword`.
    pub fn eat(&mut self, keyword: &str) -> bool {
        let is_next = self.peek().is_some_and(|it| it.eq_ignore_ascii_case(keyword.as_bytes()));
        self.0 = &self.0[usize::from(is_next)..];
        is_next
    }

    /// Returns the next word. Like all following methods, it names `option` in its error.
    pub fn value(&mut self, option: &str) -> Result<&'a [u8], Error> {
        let missing = || bad_argument(option, "Expected an argument, but none provided");
        self.0.split_off_first().copied().ok_or_else(missing)
    }

    /// Returns the next word as a non-negative integer. It may end with `.0`, as a float of a client does.
    pub fn integer(&mut self, option: &str) -> Result<usize, Error> {
        let word = self.value(option)?;
        let digits = word.strip_suffix(b".0").unwrap_or(word);
        let parsed = str::from_utf8(digits).ok().and_then(|it| it.parse().ok());
        parsed.ok_or_else(|| bad_argument(option, WRONG_TYPE))
    }

    /// Returns the next word as a number other than NaN.
    pub fn number(&mut self, option: &str) -> Result<f64, Error> {
        parse_number(self.value(option)?).ok_or_else(|| bad_argument(option, WRONG_TYPE))
    }

    /// Reads a count, and returns that many words.
    pub fn counted(&mut self, option: &str) -> Result<Words<'a>, Error> {
        let count = self.integer(option)?;
        let missing = || bad_argument(option, "Expected an argument, but none provided");
        self.0.split_off(..count).map(Words).ok_or_else(missing)
    }

    /// Returns the item of `choices` that the next word names.
    pub fn choice<T: Copy>(&mut self, option: &str, choices: &[(&str, T)]) -> Result<T, Error> {
        let found = find(choices, self.value(option)?);
        found.ok_or_else(|| bad_argument(option, "Unknown argument"))
    }

    /// Returns the error for a next word that is not expected.
    pub fn unknown(&self) -> Error {
        invalid!("Unknown argument `{}`", shown(self.peek().unwrap_or_default()))
    }
}

const WRONG_TYPE: &str = "Could not convert argument to expected type";

pub(crate) fn bad_argument(option: &str, reason: &str) -> Error {
    invalid!("Bad arguments for {option}: {reason}")
}

/// Returns the item with this name, ignoring case.
pub(crate) fn find<T: Copy>(choices: &[(&str, T)], name: &[u8]) -> Option<T> {
    choices.iter().find(|it| name.eq_ignore_ascii_case(it.0.as_bytes())).map(|it| it.1)
}

/// Returns the name of an item of `choices`.
pub(crate) fn name_of<T: PartialEq>(choices: &[(&'static str, T)], item: T) -> &'static str {
    choices.iter().find(|it| it.1 == item).expect("every item has a name").0
}
