//! The predicates of ARGREP.
//!
//! The array fuzz target compiles this file by its path, so it imports nothing from the server.

use std::fmt::{Display, Write};

use memchr::memmem::Finder;
use regex_automata::meta::Regex;
use regex_automata::nfa::thompson::WhichCaptures;
use regex_syntax::ast::parse::ParserBuilder;
use regex_syntax::ast::{self, Ast, ErrorKind, Flag};
use regex_syntax::hir::translate::TranslatorBuilder;
use tsubame_base::glob;

pub(super) const PATTERN_BYTES_MAX: usize = 2048;

/// Limits the memory of one compiled expression, and the time to match a byte.
const AUTOMATON_BYTES_MAX: usize = 256 << 10;
const SIMPLE_PATTERN_BYTES_MAX: usize = 64;
const NESTING_MAX: u32 = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Exact,
    Substring,
    Glob,
    Regex,
}

pub(super) type Predicate<'a> = Box<dyn Fn(&[u8]) -> bool + 'a>;

/// Returns the predicate, or the text of the error reply. `is_input_short` affects only its speed.
pub(super) fn compile(
    kind: Kind,
    operand: &[u8],
    ignores_case: bool,
    is_input_short: bool,
) -> Result<Predicate<'_>, String> {
    Ok(match (kind, ignores_case) {
        (Kind::Exact, false) => Box::new(move |value| value == operand),
        (Kind::Exact, true) => Box::new(|value| value.eq_ignore_ascii_case(operand)),
        (Kind::Substring, false) => {
            let finder = Finder::new(operand);
            Box::new(move |value| finder.find(value).is_some())
        }
        (Kind::Substring, true) => {
            let finder = Finder::new(&operand.to_ascii_lowercase()).into_owned();
            Box::new(move |value| finder.find(&value.to_ascii_lowercase()).is_some())
        }
        (Kind::Glob, false) => Box::new(|value| glob::matches(operand, value)),
        (Kind::Glob, true) => Box::new(|value| glob::matches_ignore_case(operand, value)),
        (Kind::Regex, ignores_case) => {
            let regex = compile_regex(operand, ignores_case, is_input_short)?;
            Box::new(move |value| regex.is_match(value))
        }
    })
}

/// Compiles an expression that matches bytes. As in Redis, `.` also matches a line feed.
fn compile_regex(
    pattern: &[u8],
    ignores_case: bool,
    is_input_short: bool,
) -> Result<Regex, String> {
    if pattern.is_empty() {
        return Err("regular expression is empty".to_owned());
    }
    let text = escape_non_ascii(pattern);
    let parsed = ParserBuilder::new().nest_limit(NESTING_MAX).build().parse(&text);
    let parsed = parsed.map_err(|error| match error.kind() {
        ErrorKind::UnsupportedBackreference => {
            "regular expression backreferences are not supported".to_owned()
        }
        cause => invalid_regex(cause),
    })?;
    ast::visit(&parsed, RefuseUnicode)?;
    let mut translator = TranslatorBuilder::new();
    translator.unicode(false).utf8(false).dot_matches_new_line(true).case_insensitive(ignores_case);
    let parsed = translator.build().translate(&text, &parsed);
    let parsed = parsed.map_err(|error| invalid_regex(error.kind()))?;
    let config = Regex::config().nfa_size_limit(Some(AUTOMATON_BYTES_MAX)).utf8_empty(false);
    // Without a DFA, an expression must be too small for the size limit to matter.
    let needs_dfa =
        !is_input_short || pattern.len() > SIMPLE_PATTERN_BYTES_MAX || pattern.contains(&b'{');
    // Groups would otherwise add memory that the size limit does not cover.
    let config = config.which_captures(WhichCaptures::Implicit).onepass(false);
    let config = config.hybrid(needs_dfa).auto_prefilter(needs_dfa);
    let built = Regex::builder()
        .configure(config.hybrid_cache_capacity(AUTOMATON_BYTES_MAX))
        .build_from_hir(&parsed);
    built.map_err(|_| invalid_regex("it is too large"))
}

/// Replaces each byte that is not ASCII with its `\x` escape, because the parser takes text.
fn escape_non_ascii(pattern: &[u8]) -> String {
    let (mut text, mut is_escaped) = (String::new(), false);
    for &byte in pattern {
        if byte.is_ascii() {
            text.push(char::from(byte));
        } else {
            _ = write!(text, "{}x{byte:02X}", if is_escaped { "" } else { "\\" });
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    text
}

fn invalid_regex(cause: impl Display) -> String {
    format!("invalid regular expression: {cause}")
}

/// Refuses the flag `u`. With it, ignoring case visits each character of a class, which can have a
/// million, and no size limit bounds that work.
struct RefuseUnicode;

impl ast::Visitor for RefuseUnicode {
    type Output = ();
    type Err = String;

    fn finish(self) -> Result<(), String> {
        Ok(())
    }

    fn visit_pre(&mut self, node: &Ast) -> Result<(), String> {
        let flags = match node {
            Ast::Flags(set) => Some(&set.flags),
            Ast::Group(group) => group.flags(),
            _ => None,
        };
        match flags.and_then(|flags| flags.flag_state(Flag::Unicode)) {
            Some(true) => Err(invalid_regex("Unicode mode is not supported")),
            _ => Ok(()),
        }
    }
}
