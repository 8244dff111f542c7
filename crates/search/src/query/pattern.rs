//! Finds the terms of a dictionary that match a pattern.

use std::fmt;
use std::sync::OnceLock;

use levenshtein_automata::{DFA, Distance, LevenshteinAutomatonBuilder, SINK_STATE};
use memchr::memmem::Finder;
use smallvec::SmallVec;

use crate::error::invalid;
use crate::segment::Terms;
use crate::text::starts_with_escape;
use crate::{Context, Error};

/// A shorter prefix, suffix or infix matches nothing, as in Redis.
const AFFIX_BYTES_MIN: usize = 2;

/// The automaton of a word grows with its length.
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
pub(crate) struct Fuzzy {
    pub word: String,
    edits: u8,
    /// Built on first use, which is too slow for a worker.
    automaton: OnceLock<DFA>,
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

    /// `edits` is from 1 to 3.
    pub(super) fn fuzzy(word: Vec<u8>, edits: u8) -> Result<Self, Error> {
        let word = String::from_utf8(word).ok().filter(|word| word.len() <= FUZZY_BYTES_MAX);
        let invalid = || invalid!("A fuzzy term must be UTF-8 of at most {FUZZY_BYTES_MAX} bytes");
        let (word, automaton) = (word.ok_or_else(invalid)?, OnceLock::new());
        Ok(Self::Fuzzy(Box::new(Fuzzy { word, edits, automaton })))
    }

    /// Returns `true` if the pattern matches a term.
    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        match self {
            Self::Exact(word) => name == word,
            Self::Prefix(it) | Self::Suffix(it) | Self::Infix(it) if it.len() < AFFIX_BYTES_MIN => {
                false
            }
            Self::Prefix(prefix) => name.starts_with(prefix),
            Self::Suffix(suffix) => name.ends_with(suffix),
            Self::Infix(infix) => memchr::memmem::find(name, infix).is_some(),
            Self::Wildcard(pieces) => matches_wildcard(pieces, name),
            // Without an automaton, the pattern has had no part in the result.
            Self::Fuzzy(fuzzy) => fuzzy.automaton.get().is_some_and(|it| accepts(it, name)),
        }
    }

    /// Returns the cost of [`Pattern::matches`] for every eight bytes of a term.
    pub(crate) fn steps(&self) -> usize {
        if let Self::Wildcard(pieces) = self { 1 + pieces.len() } else { 1 }
    }

    /// Returns all matching terms.
    pub(super) fn expand(
        &self,
        terms: &Terms,
        cx: &mut Context<'_>,
    ) -> Result<SmallVec<[u32; 2]>, Error> {
        let mut scan = |prefix: &[u8], steps_per_byte: usize, matches: &dyn Fn(&[u8]) -> bool| {
            let mut found = SmallVec::new();
            for term in terms.with_prefix(prefix) {
                let name = terms.name(term);
                cx.charge(2 + name.len() * steps_per_byte / 8)?;
                found.extend(matches(name).then_some(term));
            }
            Ok(found)
        };
        match self {
            Self::Exact(name) => Ok(terms.find(name).into_iter().collect()),
            Self::Prefix(it) | Self::Suffix(it) | Self::Infix(it) if it.len() < AFFIX_BYTES_MIN => {
                Ok(SmallVec::new())
            }
            Self::Prefix(prefix) => scan(prefix, 0, &|_| true),
            Self::Suffix(suffix) => scan(b"", 0, &|name| name.ends_with(suffix)),
            Self::Infix(infix) => {
                let finder = Finder::new(infix);
                scan(b"", 1, &|name| finder.find(name).is_some())
            }
            Self::Wildcard(pieces) => {
                let literal =
                    |it: &Piece| if let Piece::Byte(byte) = it { Some(*byte) } else { None };
                let prefix: Vec<u8> = pieces.iter().map_while(literal).collect();
                scan(&prefix, pieces.len(), &|name| matches_wildcard(pieces, name))
            }
            Self::Fuzzy(fuzzy) => match fuzzy.automaton.get() {
                Some(automaton) => scan(b"", 1, &|name| accepts(automaton, name)),
                None => fuzzy.build(cx).and_then(|()| self.expand(terms, cx)),
            },
        }
    }
}

impl Fuzzy {
    fn build(&self, cx: &mut Context<'_>) -> Result<(), Error> {
        static BUILDERS: [OnceLock<LevenshteinAutomatonBuilder>; 3] =
            [const { OnceLock::new() }; 3];
        cx.host.poll()?;
        let builder = BUILDERS[usize::from(self.edits) - 1]
            .get_or_init(|| LevenshteinAutomatonBuilder::new(self.edits, false));
        let automaton = self.automaton.get_or_init(|| builder.build_dfa(&self.word));
        cx.retain(automaton.num_states() * 256 * size_of::<u32>())
    }
}

impl fmt::Debug for Fuzzy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} within {} edits", self.word, self.edits)
    }
}

fn accepts(automaton: &DFA, name: &[u8]) -> bool {
    let step =
        |state, byte: &u8| Some(automaton.transition(state, *byte)).filter(|it| *it != SINK_STATE);
    let state = name.iter().try_fold(automaton.initial_state(), step);
    state.is_some_and(|state| matches!(automaton.distance(state), Distance::Exact(_)))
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
