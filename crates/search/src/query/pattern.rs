//! Finds the terms of a dictionary that match a pattern.

use smallvec::SmallVec;

use crate::error::invalid;
use crate::segment::Terms;
use crate::text::starts_with_escape;
use crate::{Context, Error};

/// A comparison takes time proportional to the square of the length.
const FUZZY_BYTES_MAX: usize = 100;

#[derive(Debug)]
pub(crate) enum Pattern {
    Exact(Vec<u8>),
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    Wildcard(Vec<Piece>),
    Fuzzy(Box<Fuzzy>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Piece {
    Byte(u8),
    /// `?`
    AnyCharacter,
    /// `*`
    AnyText,
}

/// The words within a Levenshtein distance of `word`.
#[derive(Debug)]
pub(crate) struct Fuzzy {
    pub word: String,
    edits: usize,
}

impl Pattern {
    pub(super) fn wildcard(mut text: &[u8]) -> Self {
        let mut pieces = Vec::new();
        while !text.is_empty() {
            let is_escaped = starts_with_escape(text);
            pieces.push(match text[usize::from(is_escaped)] {
                b'?' if !is_escaped => Piece::AnyCharacter,
                b'*' if !is_escaped => Piece::AnyText,
                byte => Piece::Byte(byte),
            });
            text = &text[1 + usize::from(is_escaped)..];
        }
        Self::Wildcard(pieces)
    }

    pub(crate) fn fuzzy(word: Vec<u8>, edits: usize) -> Result<Self, Error> {
        let word = String::from_utf8(word).ok().filter(|word| word.len() <= FUZZY_BYTES_MAX);
        let invalid = || invalid!("A fuzzy term must be UTF-8 of at most {FUZZY_BYTES_MAX} bytes");
        Ok(Self::Fuzzy(Box::new(Fuzzy { word: word.ok_or_else(invalid)?, edits })))
    }

    /// Returns `true` if the pattern matches a term.
    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        match self {
            Self::Exact(word) => name == word,
            Self::Prefix(prefix) => name.starts_with(prefix),
            Self::Suffix(suffix) => name.ends_with(suffix),
            Self::Infix(infix) => memchr::memmem::find(name, infix).is_some(),
            Self::Wildcard(pieces) => matches_wildcard(pieces, name),
            Self::Fuzzy(fuzzy) => fuzzy.matches(name),
        }
    }

    /// Returns the cost of [`Pattern::matches`] for every eight bytes of a term.
    pub(crate) fn steps(&self) -> usize {
        match self {
            Self::Wildcard(pieces) => 1 + pieces.len(),
            Self::Fuzzy(fuzzy) => 1 + fuzzy.word.len(),
            _ => 1,
        }
    }

    /// Returns all matching terms.
    pub(crate) fn expand(
        &self,
        terms: &Terms,
        cx: &mut Context<'_>,
    ) -> Result<SmallVec<[u32; 2]>, Error> {
        let candidates = match self {
            Self::Exact(name) => return Ok(terms.find(name).into_iter().collect()),
            Self::Prefix(prefix) => {
                let found = terms.with_prefix(prefix);
                return cx.charge(2 * found.len()).map(|()| found.collect());
            }
            Self::Infix(text) => return terms.containing(text, cx).map(Into::into),
            Self::Suffix(text) => terms.containing(text, cx)?,
            Self::Wildcard(pieces) => {
                let byte = |it: &Piece| if let Piece::Byte(byte) = it { Some(*byte) } else { None };
                let text = |run: &[Piece]| Vec::from_iter(run.iter().map_while(byte));
                let longest = pieces.split(|it| byte(it).is_none()).max_by_key(|run| run.len());
                match (text(pieces), text(longest.unwrap_or_default())) {
                    (prefix, longest) if 2 * prefix.len() < longest.len() => {
                        terms.containing(&longest, cx)?
                    }
                    (prefix, _) => terms.with_prefix(&prefix).collect(),
                }
            }
            Self::Fuzzy(fuzzy) => fuzzy.candidates(terms, cx)?,
        };
        let mut found = SmallVec::new();
        for term in candidates {
            let name = terms.name(term);
            cx.charge(2 + name.len() * self.steps() / 8)?;
            found.extend(self.matches(name).then_some(term));
        }
        Ok(found)
    }
}

impl Fuzzy {
    fn matches(&self, name: &[u8]) -> bool {
        // An edit changes the length by at most one character.
        let width = if self.word.is_ascii() && name.is_ascii() { 1 } else { 4 };
        self.word.len().abs_diff(name.len()) <= width * self.edits
            && str::from_utf8(name)
                .is_ok_and(|name| strsim::levenshtein(&self.word, name) <= self.edits)
    }

    /// Returns the terms that may match, in order. Of one more part of the word than there are edits,
    /// a match has at least one unchanged. If that is only the first, it is at the start.
    fn candidates(&self, terms: &Terms, cx: &mut Context<'_>) -> Result<Vec<u32>, Error> {
        let starts =
            Vec::from_iter(self.word.char_indices().map(|it| it.0).chain([self.word.len()]));
        let bound = |part: usize| starts[part * (starts.len() - 1) / (self.edits + 1)];
        let part = |number: usize| &self.word.as_bytes()[bound(number)..bound(number + 1)];
        let mut found = Vec::from_iter(terms.with_prefix(part(0)));
        for number in (1..=self.edits).filter(|_| !part(0).is_empty()) {
            found.extend(terms.containing(part(number), cx)?);
        }
        cx.charge(found.len())?;
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }
}

/// Takes time proportional to the product of the lengths at most.
fn matches_wildcard(mut pieces: &[Piece], mut name: &[u8]) -> bool {
    let after_character =
        |text: &[u8]| 1 + text[1..].iter().take_while(|it| **it & 0xc0 == 0x80).count();
    // The state after the last `*`, which takes one more character if the rest fails.
    let mut fallback = None;
    loop {
        (pieces, name) = match (pieces, name) {
            ([], []) => return true,
            ([Piece::AnyText, rest @ ..], _) => *fallback.insert((rest, name)),
            ([Piece::AnyCharacter, rest @ ..], [_, ..]) => (rest, &name[after_character(name)..]),
            ([Piece::Byte(wanted), rest @ ..], [byte, after @ ..]) if wanted == byte => {
                (rest, after)
            }
            _ => match fallback {
                Some((rest, from @ [_, ..])) => {
                    *fallback.insert((rest, &from[after_character(from)..]))
                }
                _ => return false,
            },
        };
    }
}
