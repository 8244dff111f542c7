//! Marks the words of a text that a query matches, and cuts out the passages around them.

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;

use tsubame_base::CompactSort;

use crate::query::Pattern;
use crate::strings::hasher;
use crate::text::{self, lowercase, unescape};
use crate::{Context, Definition, Error, FieldKind, Language, Query};

/// Matches that are at most this many words apart share a fragment.
const GAP_WORDS_MAX: usize = 8;

/// The assumed size of a word with its separator, as in Redis.
const WORD_BYTES: usize = 6;

/// `HIGHLIGHT`
#[derive(Debug, Clone, Copy)]
pub struct Highlight<'a> {
    /// The names of the properties. None stands for all text fields.
    pub fields: &'a [&'a [u8]],
    /// What precedes and what follows a match.
    pub tags: [&'a [u8]; 2],
}

/// `SUMMARIZE`
#[derive(Debug, Clone, Copy)]
pub struct Summary<'a> {
    /// Like [`Highlight::fields`].
    pub fields: &'a [&'a [u8]],
    /// The most fragments.
    pub fragments: usize,
    /// The approximate length of a fragment.
    pub words: usize,
    /// Follows each fragment.
    pub separator: &'a [u8],
}

pub(crate) struct Excerpter<'a> {
    definition: &'a Definition,
    highlight: Option<Highlight<'a>>,
    summary: Option<Summary<'a>>,
    exact: HashSet<&'a [u8], ahash::RandomState>,
    /// The first byte of each stem in `exact`.
    stem_initials: BTreeSet<u8>,
    patterns: Vec<&'a Pattern>,
}

/// A word of a text.
struct Word {
    span: Range<usize>,
    is_match: bool,
}

impl<'a> Excerpter<'a> {
    /// Returns `None` if the texts stay as they are.
    pub(crate) fn new(
        (definition, query): (&'a Definition, &'a Query),
        highlight: Option<Highlight<'a>>,
        summary: Option<Summary<'a>>,
    ) -> Option<Self> {
        if highlight.is_none() && summary.is_none() {
            return None;
        }
        let (mut exact, mut patterns) = (HashSet::with_hasher(hasher().clone()), Vec::new());
        for pattern in query.text_patterns(false) {
            match pattern {
                Pattern::Exact(word) => _ = exact.insert(&word[..]),
                other => patterns.push(other),
            }
        }
        let stem_initials = exact
            .iter()
            .filter_map(|it| it.strip_prefix(&[text::STEM_MARK])?.first())
            .copied()
            .collect();
        Some(Self { definition, highlight, summary, exact, stem_initials, patterns })
    }

    /// Returns the new value of a property, or `None` if it stays as it is.
    pub(crate) fn apply(
        &self,
        (name, text): (&[u8], &[u8]),
        language: Language,
        cx: &mut Context<'_>,
    ) -> Result<Option<Vec<u8>>, Error> {
        let named = self.definition.field(name).map(|it| it.1);
        let field =
            named.or_else(|| self.definition.fields.iter().find(|it| *it.identifier == *name));
        let Some((field, FieldKind::Text { is_stemmed, is_phonetic, .. })) =
            field.map(|it| (it, it.kind))
        else {
            return Ok(None);
        };
        let covers = |fields: &[&[u8]]| {
            fields.is_empty() || fields.contains(&name) || fields.contains(&&*field.name)
        };
        let tags = self.highlight.filter(|it| covers(it.fields)).map(|it| it.tags);
        let summary = self.summary.filter(|it| covers(it.fields));
        if tags.is_none() && summary.is_none() {
            return Ok(None);
        }
        let (mut words, tags) = (Vec::new(), tags.unwrap_or_default());
        let steps: usize = self.patterns.iter().map(|it| it.steps()).sum();
        let extra = tags[0].len() + tags[1].len() + summary.map_or(0, |it| it.separator.len());
        let mut bytes = text.len();
        for span in text::spans(text, language) {
            cx.charge(60 + steps * (1 + span.len() / 8))?;
            let word = lowercase(unescape(&text[span.clone()]));
            // Stemming is slow. In English it keeps the first letter.
            let may_match = language != Language::ENGLISH
                || word.first().is_some_and(|it| self.stem_initials.contains(it));
            let stem = || {
                (is_stemmed && may_match)
                    .then(|| language.stem(&word))
                    .flatten()
                    .map(|it| text::stem_term(&it))
            };
            let sound = || is_phonetic.then(|| text::phonetic_term(&word)).flatten();
            let is_match = self.exact.contains(&*word)
                || self.patterns.iter().any(|it| it.matches(&word))
                || stem().into_iter().chain(sound()).any(|it| self.exact.contains(&it[..]));
            let is_match = is_match && !self.definition.is_stop_word(&word);
            bytes += size_of::<Word>() + if is_match { extra } else { 0 };
            cx.check_room(bytes)?;
            words.push(Word { span, is_match });
        }
        let mut out = Vec::new();
        match summary {
            Some(summary) => summarize((text, &words), summary, tags, &mut out),
            None => write_marked(text, (0..text.len(), &words), (tags, false), &mut out),
        }
        Ok(Some(out))
    }
}

/// Writes the fragments with the most matches, in the order of the text.
fn summarize(
    (text, words): (&[u8], &[Word]),
    summary: Summary<'_>,
    tags: [&[u8]; 2],
    out: &mut Vec<u8>,
) {
    // The indexes of the words of each fragment, and its number of matches.
    let mut fragments: Vec<(Range<usize>, usize)> = Vec::new();
    for index in (0..words.len()).filter(|index| words[*index].is_match) {
        match fragments.last_mut().filter(|last| index - last.0.end < GAP_WORDS_MAX) {
            Some((last, matches)) => (last.end, *matches) = (index + 1, *matches + 1),
            None => fragments.push((index..index + 1, 1)),
        }
    }
    if fragments.is_empty() {
        let bytes_max = summary.fragments.saturating_mul(summary.words).saturating_mul(WORD_BYTES);
        let last = words.iter().take_while(|word| word.span.end <= bytes_max).last();
        let len =
            if text.len() <= bytes_max { text.len() } else { last.map_or(0, |it| it.span.end) };
        return write_marked(text, (0..len, &[]), (tags, true), out);
    }
    fragments.compact_sort_by_key(|it| std::cmp::Reverse(it.1));
    fragments.truncate(summary.fragments);
    fragments.compact_sort_by_key(|it| it.0.start);
    let mut written = 0;
    for (index, (core, _)) in fragments.iter().enumerate() {
        let context = summary.words.saturating_sub(core.len() - 1).saturating_mul(WORD_BYTES / 2);
        let (start, end) = (words[core.start].span.start, words[core.end - 1].span.end);
        let next = fragments.get(index + 1).map_or(words.len(), |next| next.0.start);
        let before = words[written..core.start]
            .iter()
            .rev()
            .take_while(|it| start - it.span.start < context);
        let after = words[core.end..next].iter().take_while(|it| it.span.end - end <= context);
        let shown = core.start - before.count()..core.end + after.count();
        written = shown.end;
        let span = words[shown.start].span.start..words[shown.end - 1].span.end;
        write_marked(text, (span, &words[shown]), (tags, true), out);
        out.extend_from_slice(summary.separator);
    }
}

/// Writes a part of a text that has `words`. With `squeezes`, each run of spaces becomes one.
fn write_marked(
    text: &[u8],
    (span, words): (Range<usize>, &[Word]),
    ([open, close], squeezes): ([&[u8]; 2], bool),
    out: &mut Vec<u8>,
) {
    let write_plain = |plain: &[u8], out: &mut Vec<u8>| {
        let is_space = |byte: &u8| squeezes && byte.is_ascii_whitespace();
        let runs = plain.chunk_by(|a, b| is_space(a) == is_space(b));
        runs.for_each(|run| out.extend_from_slice(if is_space(&run[0]) { b" " } else { run }));
    };
    let mut written = span.start;
    for word in words.iter().filter(|word| word.is_match) {
        write_plain(&text[written..word.span.start], out);
        [open, &text[word.span.clone()], close].iter().for_each(|it| out.extend_from_slice(it));
        written = word.span.end;
    }
    write_plain(&text[written..span.end], out);
}
