//! Regular expressions in filters. The time of a search is at most proportional to the size of the
//! expression times the length of the string, and is charged to the budget in advance.

use regex_automata::meta::Regex;
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Hir, HirKind, Look};

use super::PatternMode;
use crate::{Budget, Error};

const PATTERN_BYTES_MAX: usize = 4096;
const NESTING_MAX: u32 = 32;
/// The memory of a compiled expression, and of its cache of DFA states.
const COMPILED_BYTES_MAX: usize = 2 << 20;
const CACHED_PATTERNS_MAX: usize = 16;

const COMPILE_STEPS: usize = 500;
const COMPILE_STEPS_PER_PATTERN_BYTE: usize = 100;
/// Ignoring case visits every character of a class, which can have a million.
const CASE_FOLDING_STEPS_PER_CLASS: usize = 100_000;
const COMPILED_BYTES_PER_STEP: usize = 8;
/// The number of NFA states that advance by one byte in a step.
const STATES_PER_STEP: usize = 8;

/// The expressions that one query has compiled.
#[derive(Default)]
pub(super) struct Patterns(Vec<Pattern>);

struct Pattern {
    text: Box<[u8]>,
    mode: PatternMode,
    /// The expression and its [`width`], or `None` if the text is not a valid expression.
    compiled: Option<(Regex, usize)>,
}

impl Patterns {
    /// An invalid expression matches nothing, as RFC 9535 requires.
    pub(super) fn is_match(
        &mut self,
        text: &[u8],
        mode: PatternMode,
        subject: &[u8],
        budget: &mut Budget,
    ) -> Result<bool, Error> {
        let cached = self.0.iter().position(|it| it.mode == mode && *it.text == *text);
        if cached.is_none() {
            self.0.truncate(CACHED_PATTERNS_MAX - 1);
            let compiled = compile(text, mode, budget)?;
            self.0.push(Pattern { text: text.into(), mode, compiled });
        }
        let Some((regex, width)) = &self.0[cached.unwrap_or(self.0.len() - 1)].compiled else {
            return Ok(false);
        };
        budget.charge(subject.len().saturating_mul(*width) / STATES_PER_STEP)?;
        Ok(regex.is_match(subject))
    }
}

fn compile(
    text: &[u8],
    mode: PatternMode,
    budget: &mut Budget,
) -> Result<Option<(Regex, usize)>, Error> {
    if text.len() > PATTERN_BYTES_MAX {
        return Err(Error::PatternTooLarge);
    }
    budget.charge(COMPILE_STEPS + text.len() * COMPILE_STEPS_PER_PATTERN_BYTE)?;
    budget.charge(folded_classes_max(text) * CASE_FOLDING_STEPS_PER_CLASS)?;
    // In an I-Regexp (RFC 9485), a dot matches neither a line feed nor a carriage return.
    let mut parser = ParserBuilder::new();
    parser.nest_limit(NESTING_MAX).crlf(mode != PatternMode::Operator);
    let Ok(mut hir) = parser.build().parse(&String::from_utf8_lossy(text)) else { return Ok(None) };
    if mode == PatternMode::Match {
        hir = Hir::concat(vec![Hir::look(Look::Start), hir, Hir::look(Look::End)]);
    }
    let width = width(&hir);
    budget.charge(width)?;
    let config = Regex::config()
        .dfa(false)
        .nfa_size_limit(Some(COMPILED_BYTES_MAX))
        .hybrid_cache_capacity(COMPILED_BYTES_MAX);
    let regex = Regex::builder().configure(config).build_from_hir(&hir);
    let regex = regex.map_err(|_| Error::PatternTooLarge)?;
    budget.charge(regex.memory_usage() / COMPILED_BYTES_PER_STEP)?;
    Ok(Some((regex, width)))
}

/// Returns an upper bound of the number of classes for which an expression ignores case.
fn folded_classes_max(text: &[u8]) -> usize {
    let sets_flag = |at: usize| {
        let flags = text[at + 2..].iter().take_while(|byte| !matches!(byte, b':' | b')'));
        // After the flag `x`, whitespace can hide further flags from this search.
        flags.into_iter().any(|flag| matches!(flag, b'i' | b'x'))
    };
    if !memchr::memmem::find_iter(text, "(?").any(sets_flag) {
        return 0;
    }
    let starts_class =
        |pair: &&[u8]| matches!(*pair, [b'[', _] | [b'\\', b'p' | b'P'] | b"&&" | b"--" | b"~~");
    text.windows(2).filter(starts_class).count()
}

/// Estimates how many states of the NFA can be active at once.
fn width(hir: &Hir) -> usize {
    match hir.kind() {
        HirKind::Empty | HirKind::Class(_) | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Capture(capture) => width(&capture.sub),
        HirKind::Repetition(repetition) => {
            let copies = repetition.max.unwrap_or(repetition.min).max(1);
            width(&repetition.sub).saturating_mul(copies as usize)
        }
        HirKind::Concat(parts) | HirKind::Alternation(parts) => {
            parts.iter().map(width).fold(0, usize::saturating_add)
        }
    }
}
