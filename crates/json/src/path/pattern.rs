//! Regular expressions in filters. A search runs a lazy DFA, and is charged for the states that it
//! builds. Its time is at most proportional to the size of the expression times that of the string.

use regex_automata::Input;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_automata::nfa::thompson::{Compiler, NFA, WhichCaptures};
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
const SEARCHED_BYTES_PER_STEP: usize = 16;
/// The fixed cost of adding a transition to the DFA.
const TRANSITION_STEPS: usize = 4;

/// The expressions that one query has compiled.
#[derive(Default)]
pub(super) struct Patterns(Vec<Pattern>);

struct Pattern {
    text: Box<[u8]>,
    mode: PatternMode,
    /// `None` if the text is not a valid expression.
    compiled: Option<Regex>,
}

struct Regex {
    nfa: NFA,
    /// `None` if the cache cannot hold a few states.
    dfa: Option<(DFA, Cache)>,
    /// See [`width`].
    width: usize,
}

impl Regex {
    fn is_match(&mut self, subject: &[u8], budget: &mut Budget) -> Result<bool, Error> {
        if let Some(is_match) = self.search_with_dfa(subject, budget)? {
            return Ok(is_match);
        }
        let states =
            subject.len().saturating_mul(self.width).saturating_add(self.nfa.states().len());
        budget.charge(states / STATES_PER_STEP)?;
        let vm = PikeVM::new_from_nfa(self.nfa.clone()).map_err(|_| Error::PatternTooLarge)?;
        Ok(vm.is_match(&mut vm.create_cache(), subject))
    }

    /// Returns `None` if the DFA cannot decide, as for a word boundary in text that is not ASCII.
    fn search_with_dfa(
        &mut self,
        subject: &[u8],
        budget: &mut Budget,
    ) -> Result<Option<bool>, Error> {
        let Some((dfa, cache)) = &mut self.dfa else { return Ok(None) };
        budget.charge(subject.len() / SEARCHED_BYTES_PER_STEP)?;
        let Ok(mut state) = dfa.start_state_forward(cache, &Input::new(subject)) else {
            return Ok(None);
        };
        for &byte in subject {
            let next = (!state.is_tagged()).then(|| dfa.next_state_untagged(cache, state, byte));
            state = match next.filter(|next| !next.is_unknown()) {
                Some(next) => next,
                None => {
                    budget.charge(TRANSITION_STEPS + self.width / STATES_PER_STEP)?;
                    let Ok(next) = dfa.next_state(cache, state, byte) else { return Ok(None) };
                    next
                }
            };
            if state.is_match() || state.is_dead() || state.is_quit() {
                return Ok((!state.is_quit()).then_some(state.is_match()));
            }
        }
        Ok(dfa.next_eoi_state(cache, state).ok().map(|state| state.is_match()))
    }
}

impl Patterns {
    /// An invalid expression is an error. In RFC 9535 it matches nothing, so that its negation
    /// selects everything.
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
        let at = cached.unwrap_or(self.0.len() - 1);
        match &mut self.0[at].compiled {
            Some(regex) => regex.is_match(subject, budget),
            None if budget.ignores_invalid_patterns => Ok(false),
            None => Err(Error::InvalidPattern),
        }
    }
}

fn compile(text: &[u8], mode: PatternMode, budget: &mut Budget) -> Result<Option<Regex>, Error> {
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
    let config = NFA::config()
        .nfa_size_limit(Some(COMPILED_BYTES_MAX))
        .which_captures(WhichCaptures::Implicit);
    let nfa = Compiler::new().configure(config).build_from_hir(&hir);
    let nfa = nfa.map_err(|_| Error::PatternTooLarge)?;
    budget.charge(nfa.memory_usage() / COMPILED_BYTES_PER_STEP)?;
    let config = DFA::config().cache_capacity(COMPILED_BYTES_MAX).unicode_word_boundary(true);
    let dfa = DFA::builder().configure(config).build_from_nfa(nfa.clone()).ok();
    let dfa = dfa.map(|dfa| (dfa.create_cache(), dfa)).map(|(cache, dfa)| (dfa, cache));
    Ok(Some(Regex { nfa, dfa, width }))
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
