//! The similarity search: VSIM.

use tsubame_base::protocol::{Args, Reply};
use tsubame_types::double::parse_double;
use tsubame_vectorset::{Budget, Filter, FilterError, Match, Query, VectorSet};

use super::args::{
    FP32, VALUES, check_finite, check_projection_input, dimension_mismatch, parse_ef, parse_vector,
    parse_within, projection_steps,
};
use super::{ELEMENT, KEY, READ, read_set, reply_attribute, reply_double};
use crate::commands::cost::{OFFLOAD_THRESHOLD, offload_if_expensive};
use crate::commands::{Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Run, Stop};

const DEFAULT_COUNT: usize = 10;
const DEFAULT_EF: usize = 100;

/// The default `FILTER-EF`, as a multiple of `COUNT`.
const FILTER_EF_PER_RESULT: usize = 100;

/// A syntax error quotes at most this much of the expression.
const QUOTED_BYTES_MAX: usize = 128;

static VSIM: CommandSpec = CommandSpec {
    name: "vsim",
    summary: "Returns the elements of a vector set that are most similar to a vector or an element.",
    complexity: "O(log(N)) where N is the number of elements, or O(N) with TRUTH or a selective FILTER.",
    arity: Arity::AtLeast(4),
    args: &[
        KEY,
        Arg::one_of("format", &[ELEMENT.token("ELE"), FP32, VALUES]),
        Arg::pure_token("withscores", "WITHSCORES").optional(),
        Arg::pure_token("withattribs", "WITHATTRIBS").optional(),
        Arg::integer("count").token("COUNT").optional(),
        Arg::double("max-distance").token("EPSILON").optional(),
        Arg::integer("search-exploration-factor").token("EF").optional(),
        Arg::string("expression").token("FILTER").optional(),
        Arg::integer("max-filtering-effort").token("FILTER-EF").optional(),
        Arg::pure_token("truth", "TRUTH").optional(),
        Arg::pure_token("nothread", "NOTHREAD").optional(),
    ],
    run: Run::OnShard(vsim),
    ..READ
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&VSIM];

#[derive(Default)]
struct Options {
    with_scores: bool,
    with_attributes: bool,
    count: Option<usize>,
    epsilon: Option<f64>,
    ef: Option<usize>,
    filter: Option<Filter>,
    filter_ef: Option<usize>,
    is_exact: bool,
}

fn vsim(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let Some(set) = read_set(&mut cx.ks, args)? else {
        cx.reply.array(0);
        return Ok(());
    };
    let (mut target, options_at) = parse_target(set, args)?;
    let options = Options::parse(args, options_at)?;
    let (query, dimensions) = (options.query(), set.settings().dimensions);
    // A vector that has the stored dimensions is taken to be projected already.
    let projection = set.projection().filter(|_| target.len() != dimensions);
    let steps = projection.map_or(0, |_| projection_steps(target.len(), dimensions));
    offload_if_expensive(steps.saturating_add(set.search_steps(&query)), cx.can_offload)?;
    if let Some(projection) = projection {
        target = projection.apply(&target);
        check_finite(&target)?;
    }
    // The estimate assumes attributes of average size, so the filter also counts its actual work.
    let can_offload = cx.can_offload;
    let search = |query: &Query<'_>| {
        let budget =
            if can_offload { Budget::with_steps(OFFLOAD_THRESHOLD) } else { set.filter_budget() };
        set.search(&target, query, budget).map_err(|error| match can_offload {
            true => Stop::Offload.into(),
            false => CommandError::text(error.to_string()),
        })
    };
    let mut matches = search(&query)?;
    // Few elements pass the filter, and the client has not limited the effort to find them.
    if matches.len() < query.count && options.filter_ef.is_none() && !set.is_scanned(&query) {
        let query = Query { is_exact: true, ..query };
        offload_if_expensive(set.search_steps(&query), can_offload)?;
        matches = search(&query)?;
    }
    if let Some(epsilon) = options.epsilon {
        matches.retain(|it| f64::from(it.distance) / 2.0 <= epsilon);
    }
    options.reply(&mut cx.reply, &matches);
    Ok(())
}

/// Returns the vector to search for, and the position of the first option.
fn parse_target(set: &VectorSet, args: &Args<'_>) -> Result<(Vec<f32>, usize), CommandError> {
    if args.is(2, "ele") {
        let element = set.get(args.at(3)).ok_or(CommandError::err("element not found in set"))?;
        return Ok((element.vector().components(), 4));
    }
    let ((components, end), stored) = (parse_vector(args, 2)?, set.settings().dimensions);
    check_finite(&components)?;
    match set.projection() {
        _ if components.len() == stored => {}
        Some(projection) => check_projection_input(projection, components.len())?,
        None => return Err(dimension_mismatch(components.len(), stored)),
    }
    Ok((components, end))
}

impl Options {
    fn parse(args: &Args<'_>, mut at: usize) -> Result<Self, CommandError> {
        let mut options = Self::default();
        while at < args.len() {
            if args.is(at, "withscores") {
                options.with_scores = true;
            } else if args.is(at, "withattribs") {
                options.with_attributes = true;
            } else if args.is(at, "truth") {
                options.is_exact = true;
            } else if !args.is(at, "nothread") {
                options.parse_valued(args, at)?;
                at += 1;
            }
            at += 1;
        }
        Ok(options)
    }

    /// Parses an option that is followed by a value.
    fn parse_valued(&mut self, args: &Args<'_>, at: usize) -> CommandResult {
        let is = |option| args.is(at, option);
        let positive =
            |text, error| parse_within(text, 1..=usize::MAX).ok_or(CommandError::err(error));
        match args.get(at + 1) {
            Some(text) if is("count") => self.count = Some(positive(text, "invalid COUNT")?),
            Some(text) if is("ef") => self.ef = Some(parse_ef(text)?),
            Some(text) if is("filter") => self.filter = Some(parse_filter(text)?),
            Some(text) if is("filter-ef") => {
                self.filter_ef = Some(positive(text, "invalid FILTER-EF")?);
            }
            Some(text) if is("epsilon") => {
                let epsilon = parse_double(text).filter(|epsilon| *epsilon > 0.0);
                self.epsilon = Some(epsilon.ok_or(CommandError::err("invalid EPSILON"))?);
            }
            _ => return Err(CommandError::err("syntax error in VSIM command")),
        }
        Ok(())
    }

    fn query(&self) -> Query<'_> {
        let (count, ef) = (self.count.unwrap_or(DEFAULT_COUNT), self.ef.unwrap_or(DEFAULT_EF));
        Query {
            count,
            ef,
            filter: self.filter.as_ref(),
            filter_ef: self.filter_ef.unwrap_or(count.saturating_mul(FILTER_EF_PER_RESULT).max(ef)),
            is_exact: self.is_exact,
        }
    }

    fn reply(&self, reply: &mut Reply<'_>, matches: &[Match<'_>]) {
        let details = usize::from(self.with_scores) + usize::from(self.with_attributes);
        if reply.is_resp3() && details > 0 {
            reply.map(matches.len());
        } else {
            reply.array(matches.len() * (1 + details));
        }
        for found in matches {
            reply.bulk(found.element.name());
            if reply.is_resp3() && details > 1 {
                reply.array(details);
            }
            if self.with_scores {
                reply_double(reply, found.score());
            }
            if self.with_attributes {
                reply_attribute(reply, found.element.attribute());
            }
        }
    }
}

fn parse_filter(text: &[u8]) -> Result<Filter, CommandError> {
    Filter::parse(text).map_err(|error| match error {
        FilterError::Syntax { position } => {
            let rest = &text[position..text.len().min(position + QUOTED_BYTES_MAX)];
            CommandError::text(format!("{error} near: {}", String::from_utf8_lossy(rest)))
        }
        error => CommandError::text(error.to_string()),
    })
}
