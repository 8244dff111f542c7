//! Splits text into words, folds their case and finds their stems.

use std::borrow::Cow;
use std::ops::Range;

use rphonetic::{DoubleMetaphone, Encoder};
use rust_stemmers::{Algorithm, Stemmer};

/// The default stop words of Redis, sorted.
pub(crate) const STOP_WORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it",
    "no", "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these",
    "they", "this", "to", "was", "will", "with",
];

/// Precedes a stem in the dictionary of terms. As in Redis, patterns can match such a term.
pub(crate) const STEM_MARK: u8 = b'+';

/// Precedes the phonetic code of a word there.
pub(crate) const PHONETIC_MARK: u8 = b'<';

/// Words outside these lengths have no phonetic code.
const PHONETIC_BYTES: std::ops::RangeInclusive<usize> = 3..=128;

/// Words outside these lengths have no stem.
const STEMMED_BYTES: std::ops::RangeInclusive<usize> = 4..=128;

/// The language of a Snowball stemmer, or Chinese, in which each character counts as a word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Language(usize);

const LANGUAGES: [(&str, Option<Algorithm>); 19] = [
    ("english", Some(Algorithm::English)),
    ("chinese", None),
    ("arabic", Some(Algorithm::Arabic)),
    ("danish", Some(Algorithm::Danish)),
    ("dutch", Some(Algorithm::Dutch)),
    ("finnish", Some(Algorithm::Finnish)),
    ("french", Some(Algorithm::French)),
    ("german", Some(Algorithm::German)),
    ("greek", Some(Algorithm::Greek)),
    ("hungarian", Some(Algorithm::Hungarian)),
    ("italian", Some(Algorithm::Italian)),
    ("norwegian", Some(Algorithm::Norwegian)),
    ("portuguese", Some(Algorithm::Portuguese)),
    ("romanian", Some(Algorithm::Romanian)),
    ("russian", Some(Algorithm::Russian)),
    ("spanish", Some(Algorithm::Spanish)),
    ("swedish", Some(Algorithm::Swedish)),
    ("tamil", Some(Algorithm::Tamil)),
    ("turkish", Some(Algorithm::Turkish)),
];

impl Language {
    pub const ENGLISH: Self = Self(0);
    pub(crate) const CHINESE: Self = Self(1);

    /// Returns the language with this English name, ignoring case.
    pub fn parse(name: &[u8]) -> Option<Self> {
        LANGUAGES.iter().position(|it| name.eq_ignore_ascii_case(it.0.as_bytes())).map(Self)
    }

    pub fn name(self) -> &'static str {
        LANGUAGES[self.0].0
    }

    /// Returns the stem of a lowercase word, unless that is the word itself.
    pub(crate) fn stem(self, word: &[u8]) -> Option<Vec<u8>> {
        let word = str::from_utf8(word).ok().filter(|it| STEMMED_BYTES.contains(&it.len()))?;
        let stem = Stemmer::create(LANGUAGES[self.0].1?).stem(word);
        (stem != word).then(|| stem.into_owned().into_bytes())
    }
}

/// Returns the term under which the words with this stem are indexed.
pub(crate) fn stem_term(stem: &[u8]) -> Vec<u8> {
    [&[STEM_MARK], stem].concat()
}

/// Returns the term under which the words that sound like this one are indexed.
pub(crate) fn phonetic_term(word: &[u8]) -> Option<Vec<u8>> {
    let word = str::from_utf8(word).ok().filter(|it| PHONETIC_BYTES.contains(&it.len()))?;
    // The algorithm knows two letters besides those of English.
    let letters =
        word.replace('ç', "s").replace('ñ', "n").replace(|it: char| !it.is_ascii_alphabetic(), "");
    let code = Some(DoubleMetaphone::default().encode(&letters)).filter(|it| !it.is_empty())?;
    Some([&[PHONETIC_MARK], code.as_bytes()].concat())
}

/// Returns `true` for a term that is a stem or a phonetic code.
pub(crate) fn is_derived(term: &[u8]) -> bool {
    matches!(term.first(), Some(&(STEM_MARK | PHONETIC_MARK)))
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
pub(crate) fn words(text: &[u8], language: Language) -> impl Iterator<Item = Cow<'_, [u8]>> {
    spans(text, language).map(|span| lowercase(unescape(&text[span])))
}

/// Returns the places of the words of a text.
pub(crate) fn spans(text: &[u8], language: Language) -> impl Iterator<Item = Range<usize>> {
    let (mut start, mut run_end) = (0, 0);
    std::iter::from_fn(move || {
        loop {
            if start == run_end {
                start += text[start..].iter().position(|byte| is_word_byte(*byte))?;
                run_end = start + word_len(&text[start..]);
            }
            let run = &text[start..run_end];
            let (len, is_word) =
                if language == Language::CHINESE { chinese_word(run) } else { (run.len(), true) };
            start += len;
            if is_word {
                return Some(start - len..start);
            }
        }
    })
}

/// Returns the length of the first item of a run of word bytes, and `false` if it is punctuation.
fn chinese_word(run: &[u8]) -> (usize, bool) {
    // The characters from U+2000 on, which include the ideographs and their punctuation.
    let wide = run.iter().position(|byte| *byte >= 0xe2).unwrap_or(run.len());
    let first =
        run[..run.len().min(4)].utf8_chunks().next().and_then(|it| it.valid().chars().next());
    match first {
        Some(first) if wide == 0 => (first.len_utf8(), first.is_alphanumeric()),
        _ => (wide.max(1), true),
    }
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
