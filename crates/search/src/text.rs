//! Splits text into words, folds their case and finds their stems.

use std::borrow::Cow;

use rust_stemmers::{Algorithm, Stemmer};

use crate::words;

/// The default stop words of Redis, sorted.
pub(crate) const STOP_WORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it",
    "no", "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these",
    "they", "this", "to", "was", "will", "with",
];

/// Precedes a stem in the dictionary of terms. As in Redis, patterns can match such a term.
pub(crate) const STEM_MARK: u8 = b'+';

/// Words outside these lengths have no stem.
const STEMMED_BYTES: std::ops::RangeInclusive<usize> = 4..=128;

/// The language of a Snowball stemmer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Language(usize);

const LANGUAGES: [(&str, Algorithm); 18] = [
    ("english", Algorithm::English),
    ("arabic", Algorithm::Arabic),
    ("danish", Algorithm::Danish),
    ("dutch", Algorithm::Dutch),
    ("finnish", Algorithm::Finnish),
    ("french", Algorithm::French),
    ("german", Algorithm::German),
    ("greek", Algorithm::Greek),
    ("hungarian", Algorithm::Hungarian),
    ("italian", Algorithm::Italian),
    ("norwegian", Algorithm::Norwegian),
    ("portuguese", Algorithm::Portuguese),
    ("romanian", Algorithm::Romanian),
    ("russian", Algorithm::Russian),
    ("spanish", Algorithm::Spanish),
    ("swedish", Algorithm::Swedish),
    ("tamil", Algorithm::Tamil),
    ("turkish", Algorithm::Turkish),
];

impl Language {
    pub const ENGLISH: Self = Self(0);

    /// Returns the language with this English name, ignoring case.
    pub fn parse(name: &[u8]) -> Option<Self> {
        let algorithm = words::find(&LANGUAGES, name)?;
        LANGUAGES.iter().position(|it| it.1 == algorithm).map(Self)
    }

    pub fn name(self) -> &'static str {
        LANGUAGES[self.0].0
    }

    /// Returns the stem of a lowercase word, unless that is the word itself.
    pub(crate) fn stem(self, word: &[u8]) -> Option<Vec<u8>> {
        let word = str::from_utf8(word).ok().filter(|it| STEMMED_BYTES.contains(&it.len()))?;
        let stem = Stemmer::create(LANGUAGES[self.0].1).stem(word);
        (stem != word).then(|| stem.into_owned().into_bytes())
    }
}

/// Returns the term under which the words with this stem are indexed.
pub(crate) fn stem_term(stem: &[u8]) -> Vec<u8> {
    [&[STEM_MARK], stem].concat()
}

#[inline]
pub(crate) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'\\' | 0x80..)
}

/// Returns `true` if `text` starts with a backslash that makes the next byte part of a word.
#[inline]
pub(crate) fn starts_with_escape(text: &[u8]) -> bool {
    matches!(text, [b'\\', next, ..] if next.is_ascii_punctuation() || next.is_ascii_whitespace())
}

/// Returns the length of the word at the start of `text`, with its escapes.
#[inline]
pub(crate) fn word_len(text: &[u8]) -> usize {
    let mut len = 0;
    while text.get(len).is_some_and(|byte| is_word_byte(*byte)) {
        len += 1 + usize::from(starts_with_escape(&text[len..]));
    }
    len
}

/// Returns the words of a text in lowercase, without their escapes.
pub(crate) fn words(mut text: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    std::iter::from_fn(move || {
        text = &text[text.iter().position(|byte| is_word_byte(*byte))?..];
        let word = text.split_off(..word_len(text))?;
        Some(lowercase(unescape(word)))
    })
}

pub(crate) fn unescape(mut text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'\\') {
        return text.into();
    }
    let mut plain = Vec::with_capacity(text.len());
    while !text.is_empty() {
        text = &text[usize::from(starts_with_escape(text))..];
        plain.extend(text.split_off_first());
    }
    plain.into()
}

/// Folds the case of all scripts. Bytes that are not UTF-8 stay as they are.
pub(crate) fn lowercase(text: Cow<'_, [u8]>) -> Cow<'_, [u8]> {
    if text.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        return text;
    } else if text.is_ascii() {
        return text.to_ascii_lowercase().into();
    }
    let mut folded = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        // One character at a time, so that a prefix folds like the start of its word.
        for lower in chunk.valid().chars().flat_map(char::to_lowercase) {
            let lower = if lower == 'ς' { 'σ' } else { lower };
            folded.extend_from_slice(lower.encode_utf8(&mut [0; 4]).as_bytes());
        }
        folded.extend_from_slice(chunk.invalid());
    }
    folded.into()
}
