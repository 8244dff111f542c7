//! ARGREP, which searches the elements in a range of an array.

use std::ops::ControlFlow;

use tsubame_base::protocol::Args;

use super::predicate::{self, Kind, PATTERN_BYTES_MAX, Predicate};
use super::value::Array;
use super::{Bounds, INDEX_MAX, KEY, LIMIT, READ, parse_index, parse_limit, write_index};
use crate::commands::cost::{OFFLOAD_THRESHOLD, PROBE_STEPS, offload_if_expensive};
use crate::commands::{Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Run};

const PREDICATES_MAX: usize = 250;

/// The cost of compiling an expression without counted repetitions, per byte.
const STEPS_PER_PATTERN_BYTE: usize = 100;

static ARGREP: CommandSpec = CommandSpec {
    name: "argrep",
    summary: "Returns the indexes in a range of an array whose elements match predicates.",
    complexity: "O(log(N)+M*P) for N elements, M elements in the range and P predicates.",
    arity: Arity::AtLeast(6),
    args: &[
        KEY,
        Arg::string("start"),
        Arg::string("end"),
        Arg::one_of(
            "predicate",
            &[
                Arg::string("exact").token("EXACT"),
                Arg::string("match").token("MATCH"),
                Arg::string("glob").token("GLOB"),
                Arg::string("re").token("RE"),
            ],
        )
        .multiple(),
        Arg::one_of(
            "option",
            &[
                Arg::pure_token("and", "AND"),
                Arg::pure_token("or", "OR"),
                LIMIT,
                Arg::pure_token("withvalues", "WITHVALUES"),
                Arg::pure_token("nocase", "NOCASE"),
            ],
        )
        .optional()
        .multiple(),
    ],
    run: Run::OnShard(argrep),
    ..READ
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&ARGREP];

/// For a pass of at most this many steps, a DFA would take longer to build than it saves.
const SHORT_PASS_STEPS: usize = 32;

#[derive(Default)]
struct Request<'a> {
    predicates: Vec<(Kind, &'a [u8])>,
    needs_all: bool,
    limit: Option<usize>,
    with_values: bool,
    ignores_case: bool,
}

fn argrep(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let Bounds { range, is_reverse } =
        Bounds::new(parse_bound(args.at(2))?, parse_bound(args.at(3))?);
    let request = Request::parse(&args.from(4))?;
    let found = cx.ks.read::<Array>(&cx.ks.key(args.at(1)));
    let size = found.ok().flatten().map(|it| it.elements.size_of(&range)).unwrap_or_default();
    let pass_steps = size.count + size.bytes / 16;
    let (steps, fixed_steps) = (request.steps(pass_steps), request.steps(0));
    // With a limit, the search often ends early. Its full cost counts only after a few steps.
    offload_if_expensive(
        if request.limit.is_some() { fixed_steps } else { steps },
        cx.can_offload,
    )?;
    let (offload, mut used_steps) = (offload_if_expensive(steps, cx.can_offload), 0usize);
    let (predicates, mut matches) = (request.compile(pass_steps <= SHORT_PASS_STEPS)?, Vec::new());
    if let Some(array) = found? {
        array.elements.scan(&range, is_reverse, |index, value| {
            if offload.is_err() {
                let element_steps = request.steps(1 + value.len() / 16) - fixed_steps;
                used_steps = used_steps.saturating_add(element_steps);
                if used_steps > PROBE_STEPS {
                    return ControlFlow::Break(());
                }
            }
            let mut results = predicates.iter().map(|is_match| is_match(value));
            let is_match =
                if request.needs_all { results.all(|it| it) } else { results.any(|it| it) };
            if is_match {
                matches.push((index, value));
            }
            let is_complete = Some(matches.len()) == request.limit;
            if is_complete { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
    }
    if used_steps > PROBE_STEPS {
        return offload;
    }
    cx.reply.array(matches.len());
    for (index, value) in matches {
        if request.with_values {
            cx.reply.array(2);
            write_index(&mut cx.reply, index);
            cx.reply.bulk(value);
        } else {
            write_index(&mut cx.reply, index);
        }
    }
    Ok(())
}

fn parse_bound(text: &[u8]) -> Result<u64, CommandError> {
    match text {
        b"-" => Ok(0),
        b"+" => Ok(INDEX_MAX),
        _ => parse_index(text),
    }
}

impl<'a> Request<'a> {
    fn parse(args: &Args<'a>) -> Result<Self, CommandError> {
        let (mut request, mut at) = (Self::default(), 0);
        while at < args.len() {
            let (word, has_operand) = (args.at(at).to_ascii_lowercase(), at + 1 < args.len());
            at += 1;
            match &word[..] {
                b"and" | b"or" => request.needs_all = word == b"and",
                b"withvalues" => request.with_values = true,
                b"nocase" => request.ignores_case = true,
                _ if has_operand => {
                    match &word[..] {
                        b"limit" => request.limit = Some(parse_limit(args, at)?),
                        b"exact" => request.add(Kind::Exact, args.at(at))?,
                        b"match" => request.add(Kind::Substring, args.at(at))?,
                        b"glob" => request.add(Kind::Glob, args.at(at))?,
                        b"re" => request.add(Kind::Regex, args.at(at))?,
                        _ => return Err(CommandError::Syntax),
                    }
                    at += 1;
                }
                _ => return Err(CommandError::Syntax),
            }
        }
        if request.predicates.is_empty() { Err(CommandError::Syntax) } else { Ok(request) }
    }

    fn add(&mut self, kind: Kind, operand: &'a [u8]) -> CommandResult {
        if self.predicates.len() == PREDICATES_MAX {
            let text = format!("too many predicates, maximum is {PREDICATES_MAX}");
            return Err(CommandError::text(text));
        }
        if kind == Kind::Regex && operand.len() > PATTERN_BYTES_MAX {
            let text =
                format!("regular expression is too long, maximum is {PATTERN_BYTES_MAX} bytes");
            return Err(CommandError::text(text));
        }
        self.predicates.push((kind, operand));
        Ok(())
    }

    /// Returns the cost of the search, if one pass over the elements takes `pass_steps`.
    fn steps(&self, pass_steps: usize) -> usize {
        let steps = self.predicates.iter().map(|(kind, operand)| match kind {
            Kind::Regex if operand.contains(&b'{') => OFFLOAD_THRESHOLD,
            Kind::Regex => operand.len().saturating_mul(STEPS_PER_PATTERN_BYTE + pass_steps),
            Kind::Glob => operand.len().max(1).saturating_mul(pass_steps),
            Kind::Exact | Kind::Substring => pass_steps,
        });
        steps.fold(0, usize::saturating_add)
    }

    fn compile(&self, is_input_short: bool) -> Result<Vec<Predicate<'a>>, CommandError> {
        let compile = |&(kind, operand): &(Kind, &'a [u8])| {
            predicate::compile(kind, operand, self.ignores_case, is_input_short)
                .map_err(CommandError::text)
        };
        self.predicates.iter().map(compile).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_predicate_costs_at_least_one_pass() {
        for kind in [Kind::Exact, Kind::Substring, Kind::Glob] {
            let request = Request { predicates: vec![(kind, b"")], ..Request::default() };
            assert!(request.steps(OFFLOAD_THRESHOLD) >= OFFLOAD_THRESHOLD);
        }
    }
}
