//! FT.HYBRID, from Redis 8.4.

use std::mem::take;
use std::sync::Arc;
use std::time::Instant;

use tsubame_base::protocol::{Args, Reply};
use tsubame_search::{Aggregation, Fusion, Hybrid, Query, Step, Words};

use super::aggregate::{
    APPLY, FILTER, GROUPBY, LOAD, SORTBY, WITHCURSOR, open_cursor, parse_cursor, parse_step,
    prepare_cursor,
};
use super::attempt::{self, Attempt, TIMEOUT_MESSAGE};
use super::options::{CommonOptions, parse_scorer, without_sigil};
use super::query::{COUNT, DIALECT, EXECUTION, LIMIT, MATCHING, PARAMS, QUERY, SCOPE, SCORER};
use super::reply::{Format, write_double, write_properties};
use super::shards::Role;
use super::{INDEX, READ, error};
use crate::commands::{Arg, Arity, CommandError, CommandResult, CommandSpec, Run};
use crate::server::search::{Cursor, Index};

/// The defaults of Redis.
const NEIGHBORS_DEFAULT: usize = 10;
const WINDOW_DEFAULT: usize = 20;
const RECIPROCAL_DEFAULT: Fusion = Fusion::Reciprocal { constant: 60.0 };
const LINEAR_DEFAULT: Fusion = Fusion::Linear { alpha: 0.3, beta: 0.7 };

const SCORE_NAME: &str = "YIELD_SCORE_AS";

const YIELD_SCORE: Arg = Arg::string("name").token(SCORE_NAME).optional();
const BATCH_SIZE: Arg = Arg::integer("size").token("BATCH_SIZE").optional();
const WINDOW: Arg = Arg::integer("window").token("WINDOW").optional();

const NEIGHBORS: Arg = Arg::block(
    "neighbors",
    &[
        Arg::one_of(
            "method",
            &[
                Arg::block("knn", &[COUNT, Arg::integer("k").token("K")]).token("KNN"),
                Arg::block("range", &[COUNT, Arg::double("radius").token("RADIUS")]).token("RANGE"),
            ],
        ),
        Arg::integer("candidates").token("EF_RUNTIME").optional(),
        Arg::integer("window-size").token("SEARCH_WINDOW_SIZE").optional(),
        Arg::double("epsilon").token("EPSILON").optional(),
        Arg::one_of(
            "hybrid-policy",
            &[Arg::pure_token("adhoc-bf", "ADHOC_BF"), Arg::pure_token("batches", "BATCHES")],
        )
        .token("HYBRID_POLICY")
        .optional(),
        BATCH_SIZE,
        Arg::double("ratio").token("SHARD_K_RATIO").optional(),
        Arg::integer("capacity").token("SEARCH_BUFFER_CAPACITY").optional(),
        Arg::string("mode").token("USE_SEARCH_HISTORY").optional(),
        YIELD_SCORE,
    ],
)
.optional();

const VECTOR_FILTER: Arg = Arg::one_of(
    "filter",
    &[
        QUERY,
        Arg::block(
            "counted",
            &[
                COUNT,
                QUERY,
                Arg::one_of(
                    "policy",
                    &[
                        Arg::pure_token("adhoc", "ADHOC"),
                        Arg::pure_token("adhoc-bf", "ADHOC_BF"),
                        Arg::pure_token("batches", "BATCHES"),
                    ],
                )
                .token("POLICY")
                .optional(),
                BATCH_SIZE,
            ],
        ),
    ],
)
.token("FILTER")
.optional();

const RRF: Arg = Arg::block(
    "rrf",
    &[
        Arg::pure_token("rrf", "RRF"),
        Arg::block(
            "options",
            &[COUNT, Arg::double("constant").token("CONSTANT").optional(), WINDOW, YIELD_SCORE],
        )
        .optional(),
    ],
);
const LINEAR: Arg = Arg::block(
    "linear",
    &[
        Arg::pure_token("linear", "LINEAR"),
        Arg::block(
            "options",
            &[
                COUNT,
                Arg::double("alpha").token("ALPHA").optional(),
                Arg::double("beta").token("BETA").optional(),
                WINDOW,
                YIELD_SCORE,
            ],
        )
        .optional(),
    ],
);

static HYBRID: CommandSpec = CommandSpec {
    name: "ft.hybrid",
    summary: "Returns the documents that rank best for a text query and a vector together.",
    since: "8.4.0",
    arity: Arity::AtLeast(7),
    args: &[
        INDEX,
        Arg::block("search", &[QUERY, SCORER, YIELD_SCORE]).token("SEARCH"),
        Arg::block(
            "vsim",
            &[Arg::string("field"), Arg::string("vector"), NEIGHBORS, VECTOR_FILTER, YIELD_SCORE],
        )
        .token("VSIM"),
        Arg::block("combine", &[Arg::one_of("method", &[RRF, LINEAR]), YIELD_SCORE])
            .token("COMBINE")
            .optional(),
        SCOPE,
        MATCHING,
        LOAD,
        GROUPBY,
        APPLY,
        FILTER,
        SORTBY,
        Arg::pure_token("nosort", "NOSORT").optional(),
        LIMIT,
        WITHCURSOR,
        EXECUTION,
        PARAMS,
        DIALECT,
    ],
    tips: &["nondeterministic_output"],
    waits_outside: Some(|server, _| server.is_cluster()),
    run: Run::Manual(|cx, args| attempt::run_query(cx, args, (hybrid, timeout_ms))),
    ..READ
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&HYBRID];

#[derive(Default)]
struct Options<'a> {
    common: CommonOptions<'a>,
    text: &'a [u8],
    field: &'a [u8],
    vector: &'a [u8],
    filter: Option<&'a [u8]>,
    count: Option<usize>,
    radius: Option<f64>,
    tuning: Vec<(&'a [u8], &'a [u8])>,
    fusion: Option<Fusion>,
    window: Option<usize>,
    score_names: [Option<&'a [u8]>; 3],
    steps: Vec<Step>,
    cursor: Option<Cursor>,
}

pub(super) fn hybrid(
    attempt: &mut Attempt<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let words: Vec<&[u8]> = args.from(2).iter().collect();
    let options = Options::parse(Words(&words));
    let index =
        attempt.open_within(args, options.as_ref().ok().and_then(|it| it.common.timeout_ms))?;
    let (started, mut options) = (Instant::now(), options?);
    if options.cursor.is_some() {
        return open_cursors(attempt, (&index, args), reply);
    }
    let mut pipeline = options.plan(attempt, &index)?;
    let rows = attempt.execute((&index, args), &mut pipeline, reply).and_then(|done| {
        done.map(|()| attempt.resume(|cx| pipeline.read(usize::MAX, cx))).transpose()
    });
    // Unlike the other queries, this one can warn in both protocols.
    let is_warned = options.common.timeout_ms.is_some() && !matches!(attempt.role, Role::Shard(_));
    let (total, rows, warning) = match rows {
        Ok(None) => return Ok(()),
        Ok(Some(rows)) => (pipeline.total(), rows, None),
        Err(CommandError::Raw(text)) if is_warned && text == TIMEOUT_MESSAGE => {
            (0, Vec::new(), Some(format!("{text} (VSIM)")))
        }
        Err(error) => return Err(error),
    };
    options.common.count_use(&index);
    reply.map(4);
    reply.simple("total_results");
    reply.int(total as i64);
    reply.simple("results");
    reply.array(rows.len());
    rows.iter().for_each(|row| write_properties(reply, row, Format::Text));
    reply.simple("warnings");
    reply.array(warning.iter().len());
    warning.iter().for_each(|text| reply.simple(text));
    reply.simple("execution_time");
    write_double(reply, started.elapsed().as_secs_f64() * 1000.0);
    Ok(())
}

pub(super) fn timeout_ms(args: &Args<'_>) -> Option<u64> {
    Options::parse(Words(&Vec::from_iter(args.from(2).iter()))).ok()?.common.timeout_ms
}

/// Replies with one cursor for the documents of each side, as Redis does for `WITHCURSOR`.
fn open_cursors(
    attempt: &mut Attempt<'_>,
    (index, args): (&Arc<Index>, &Args<'_>),
    reply: &mut Reply<'_>,
) -> CommandResult {
    prepare_cursor(attempt)?;
    let (words, mut cursors) = (Vec::from_iter(args.from(2).iter()), Vec::new());
    for side in 0..2 {
        let mut options = Options::parse(Words(&words))?;
        options.fusion = Some(Fusion::Side(side));
        if !options.steps.iter().any(|step| matches!(step, Step::Limit { .. })) {
            let count = options.window.unwrap_or(WINDOW_DEFAULT);
            options.steps.push(Step::Limit { offset: 0, count });
        }
        let mut pipeline = options.plan(attempt, index)?;
        // The part of a shard is the same for both sides.
        let Some(()) = attempt.execute((index, args), &mut pipeline, reply)? else { return Ok(()) };
        let mut cursor = options.cursor.expect("the caller has seen the option");
        cursor.keep(pipeline, attempt.source.take().and_then(|source| source.1));
        cursors.push(cursor);
    }
    let mut ids = Vec::new();
    for cursor in cursors {
        let close_first = |_: &_| ids.iter().for_each(|id| _ = index.cursors.lock().remove(id));
        let id = open_cursor(attempt, index, cursor).inspect_err(close_first)?;
        ids.push(id);
    }
    reply.map(2);
    for (name, id) in ["SEARCH", "VSIM"].into_iter().zip(ids) {
        reply.simple(name);
        reply.int(id as i64);
    }
    Ok(())
}

/// Returns only the text query.
pub(super) fn parse_query(
    attempt: &mut Attempt<'_>,
    index: &Index,
    args: &Args<'_>,
) -> Result<Query, CommandError> {
    let words: Vec<&[u8]> = args.from(2).iter().collect();
    let mut options = Options::parse(Words(&words))?;
    options.common.finish(attempt, index, (options.text, true))
}

impl<'a> Options<'a> {
    fn plan(
        &mut self,
        attempt: &mut Attempt<'_>,
        index: &Index,
    ) -> Result<Aggregation, CommandError> {
        let count_default = if self.radius.is_some() { usize::MAX } else { NEIGHBORS_DEFAULT };
        let request = Hybrid {
            text: self.common.finish(attempt, index, (self.text, true))?,
            scorer: self.common.scorer,
            filter: self.common.finish(attempt, index, (self.filter.unwrap_or(b"*"), true))?,
            field: self.field,
            vector: self.vector()?,
            count: self.count.unwrap_or(count_default),
            radius: self.radius.unwrap_or(f64::INFINITY),
            options: take(&mut self.tuning),
            fusion: self.fusion.unwrap_or(RECIPROCAL_DEFAULT),
            window: self.window.unwrap_or(WINDOW_DEFAULT),
            score_names: self.score_names,
        };
        Ok(Aggregation::hybrid(&index.definition(), request, take(&mut self.steps))?)
    }

    fn parse(mut words: Words<'a>) -> Result<Self, CommandError> {
        let (mut this, total) = (Self::default(), words.0.len());
        this.common.query.dialect = 2;
        this.parse_text_side(&mut words)?;
        this.parse_vector_side(&mut words)?;
        while !words.is_empty() {
            if words.eat("COMBINE") {
                this.parse_fusion(&mut words)?;
            } else if let Some(step) = parse_step(&mut words)? {
                this.steps.push(step);
            } else if words.eat("WITHCURSOR") {
                this.cursor = Some(parse_cursor(&mut words)?);
            } else if !words.eat("NOSORT") {
                this.common.parse(&mut words, total)?;
            }
        }
        Ok(this)
    }

    fn parse_text_side(&mut self, words: &mut Words<'a>) -> CommandResult {
        if !words.eat("SEARCH") {
            return Err(error("SEARCH argument is required"));
        }
        self.text = words.value("SEARCH")?;
        while !words.eat("VSIM") {
            if words.eat("SCORER") {
                self.common.scorer = parse_scorer(words)?;
            } else if words.eat(SCORE_NAME) {
                self.score_names[0] = Some(words.value(SCORE_NAME)?);
            } else {
                return Err(error("VSIM argument is required after SEARCH"));
            }
        }
        Ok(())
    }

    fn parse_vector_side(&mut self, words: &mut Words<'a>) -> CommandResult {
        (self.field, self.vector) = (without_sigil(words.value("VSIM")?), words.value("VSIM")?);
        if let Some(method) = ["KNN", "RANGE"].into_iter().find(|it| words.eat(it)) {
            let mut options = words.counted(method)?;
            while !options.is_empty() {
                if method == "KNN" && options.eat("K") {
                    self.count = Some(options.integer("K")?).filter(|count| *count > 0);
                } else if method == "RANGE" && options.eat("RADIUS") {
                    self.radius = Some(options.number("RADIUS")?).filter(|radius| *radius >= 0.0);
                } else if options.eat(SCORE_NAME) {
                    self.score_names[1] = Some(options.value(SCORE_NAME)?);
                } else {
                    self.tuning.push((options.value(method)?, options.value(method)?));
                }
            }
            if self.count.is_none() && self.radius.is_none() {
                return Err(error(
                    "KNN requires a positive K, and RANGE a RADIUS that is not negative",
                ));
            }
        }
        loop {
            if words.eat(SCORE_NAME) {
                self.score_names[1] = Some(words.value(SCORE_NAME)?);
            } else if self.filter.is_none() && words.eat("FILTER") {
                self.parse_filter(words)?;
            } else {
                return Ok(());
            }
        }
    }

    /// Parses `query`, or `count query [POLICY name] [BATCH_SIZE size]`.
    fn parse_filter(&mut self, words: &mut Words<'a>) -> CommandResult {
        let has_count = words.peek().is_some_and(|it| matches!(it, b"1" | b"3" | b"5"));
        let counted = &mut if has_count { words.counted("FILTER")? } else { Words(&[]) };
        self.filter =
            Some(if has_count { counted.value("FILTER")? } else { words.value("FILTER")? });
        while !counted.is_empty() {
            match counted.choice("FILTER", &[("POLICY", true), ("BATCH_SIZE", false)])? {
                true => {
                    let policies =
                        [("ADHOC", "ADHOC_BF"), ("ADHOC_BF", "ADHOC_BF"), ("BATCHES", "BATCHES")];
                    self.tuning
                        .push((b"hybrid_policy", counted.choice("POLICY", &policies)?.as_bytes()));
                }
                false => _ = counted.integer("BATCH_SIZE")?,
            }
        }
        Ok(())
    }

    /// Parses what follows `COMBINE`.
    fn parse_fusion(&mut self, words: &mut Words<'a>) -> CommandResult {
        let methods = [("RRF", RECIPROCAL_DEFAULT), ("LINEAR", LINEAR_DEFAULT)];
        let fusion = self.fusion.insert(words.choice("COMBINE", &methods)?);
        let has_count = words.peek().is_some_and(|it| it.first().is_some_and(u8::is_ascii_digit));
        let mut options = if has_count { words.counted("COMBINE")? } else { Words(&[]) };
        while !options.is_empty() {
            let weight = match fusion {
                Fusion::Reciprocal { constant } if options.eat("CONSTANT") => constant,
                Fusion::Linear { alpha, .. } if options.eat("ALPHA") => alpha,
                Fusion::Linear { beta, .. } if options.eat("BETA") => beta,
                _ if options.eat("WINDOW") => {
                    self.window = Some(options.integer("WINDOW")?);
                    continue;
                }
                _ if options.eat(SCORE_NAME) => {
                    self.score_names[2] = Some(options.value(SCORE_NAME)?);
                    continue;
                }
                _ => return Err(options.unknown().into()),
            };
            let number = Some(options.number("COMBINE")?).filter(|it| it.is_finite() && *it >= 0.0);
            *weight = number.ok_or_else(|| error("The numbers of COMBINE must not be negative"))?;
        }
        if words.eat(SCORE_NAME) {
            self.score_names[2] = Some(words.value(SCORE_NAME)?);
        }
        Ok(())
    }

    /// Returns the vector, which is normally a parameter.
    fn vector(&self) -> Result<&'a [u8], CommandError> {
        let Some(name) = self.vector.strip_prefix(b"$") else {
            return Err(error(
                "Invalid vector argument, expected a parameter name starting with $",
            ));
        };
        let found = self.common.query.parameters.iter().find(|parameter| parameter.0 == name);
        Ok(found
            .ok_or_else(|| error(format_args!("No such parameter `{}`", name.escape_ascii())))?
            .1)
    }
}
