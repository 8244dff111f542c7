//! FT.AGGREGATE, and FT.CURSOR, which continues it.

use std::sync::Arc;
use std::time::Duration;

use tsubame_base::protocol::{Args, Reply};
use tsubame_search::{Aggregation, Expression, Name, Query, Reducer, Step, Value, Words};

use super::attempt::{self, Attempt};
use super::options::{CommonOptions, parse_limit, parse_properties, without_sigil};
use super::query::{
    AS_NAME, COUNT, DIALECT, EXECUTION, LIMIT, MATCHING, ORDER, PARAMS, PROPERTIES, PROPERTY,
    QUERY, SCOPE, SCORER,
};
use super::reply::{Format, write_properties, write_result_map};
use super::{INDEX, READ, error};
use crate::commands::{Arg, Arity, CommandError, CommandResult, CommandSpec, Flags, Run};
use crate::dispatch::wake_indexer;
use crate::server::search::{Cursor, Index};

/// The limits and defaults of Redis.
pub(super) const CURSORS_MAX: usize = 128;
const CURSOR_IDLE_MAX: Duration = Duration::from_secs(300);
const CURSOR_COUNT_DEFAULT: usize = 1000;

const NARGS: Arg = Arg::integer("nargs");
const REDUCER: Arg = Arg::one_of(
    "reducer",
    &[
        NARGS.token("COUNT"),
        Arg::block(
            "unary",
            &[
                Arg::one_of(
                    "function",
                    &[
                        Arg::pure_token("sum", "SUM"),
                        Arg::pure_token("min", "MIN"),
                        Arg::pure_token("max", "MAX"),
                        Arg::pure_token("avg", "AVG"),
                        Arg::pure_token("stddev", "STDDEV"),
                        Arg::pure_token("count-distinct", "COUNT_DISTINCT"),
                        Arg::pure_token("count-distinctish", "COUNT_DISTINCTISH"),
                        Arg::pure_token("tolist", "TOLIST"),
                    ],
                ),
                NARGS,
                PROPERTY,
            ],
        ),
        Arg::block(
            "quantile",
            &[NARGS, PROPERTY, Arg::double("quantile"), Arg::integer("resolution").optional()],
        )
        .token("QUANTILE"),
        Arg::block(
            "first-value",
            &[NARGS, PROPERTY, Arg::block("by", &[PROPERTY, ORDER]).token("BY").optional()],
        )
        .token("FIRST_VALUE"),
        Arg::block("random-sample", &[NARGS, PROPERTY, Arg::integer("size")])
            .token("RANDOM_SAMPLE"),
    ],
);

pub(super) const LOAD: Arg =
    Arg::one_of("load", &[Arg::pure_token("all", "*"), Arg::block("listed", &[COUNT, PROPERTIES])])
        .token("LOAD")
        .optional();
pub(super) const GROUPBY: Arg = Arg::block(
    "groupby",
    &[
        COUNT,
        PROPERTY.optional().multiple(),
        Arg::block("reduce", &[REDUCER, AS_NAME])
            .token("REDUCE")
            .optional()
            .multiple()
            .multiple_token(),
    ],
)
.token("GROUPBY")
.optional();
pub(super) const APPLY: Arg =
    Arg::block("apply", &[Arg::string("expression"), AS_NAME]).token("APPLY").optional();
pub(super) const FILTER: Arg = Arg::string("expression").token("FILTER").optional();
pub(super) const SORTBY: Arg = Arg::block(
    "sortby",
    &[
        COUNT,
        Arg::block("properties", &[PROPERTY, ORDER]).multiple(),
        Arg::integer("max").token("MAX").optional(),
    ],
)
.token("SORTBY")
.optional();
pub(super) const WITHCURSOR: Arg = Arg::block(
    "cursor",
    &[
        Arg::pure_token("withcursor", "WITHCURSOR"),
        COUNT.token("COUNT").optional(),
        Arg::integer("milliseconds").token("MAXIDLE").optional(),
    ],
)
.optional();

static AGGREGATE: CommandSpec = CommandSpec {
    name: "ft.aggregate",
    summary: "Groups, transforms and sorts the documents of a search index that match a query. \
              The steps from LOAD to LIMIT can be repeated, and run in the order given.",
    args: &[
        INDEX,
        QUERY,
        SCOPE,
        MATCHING,
        SCORER,
        Arg::pure_token("addscores", "ADDSCORES").optional(),
        LOAD,
        GROUPBY,
        APPLY,
        FILTER,
        SORTBY,
        LIMIT,
        WITHCURSOR,
        EXECUTION,
        PARAMS,
        DIALECT,
    ],
    waits_outside: Some(|server, _| server.is_cluster()),
    run: Run::Manual(|cx, args| attempt::run_query(cx, args, (aggregate, timeout_ms))),
    ..READ
};

static CURSOR: CommandSpec = CommandSpec {
    name: "ft.cursor",
    summary: "Reads the next rows of an aggregation, or closes its cursor.",
    complexity: "O(N) where N is the number of documents that the rows need.",
    arity: Arity::AtLeast(4),
    flags: READ.flags.union(Flags::NOSCRIPT).union(Flags::NO_MULTI),
    args: &[
        Arg::one_of("operation", &[Arg::pure_token("read", "READ"), Arg::pure_token("del", "DEL")]),
        INDEX,
        Arg::integer("cursor"),
        Arg::integer("count").token("COUNT").optional(),
    ],
    tips: &["nondeterministic_output"],
    run: Run::Manual(|cx, args| attempt::run(cx, args, cursor)),
    ..READ
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&AGGREGATE, &CURSOR];

type Rows = Vec<Vec<(Name, Value)>>;

#[derive(Default)]
struct Options<'a> {
    common: CommonOptions<'a>,
    steps: Vec<Step>,
    has_scores: bool,
    cursor: Option<Cursor>,
}

pub(super) fn aggregate(
    attempt: &mut Attempt<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let words: Vec<&[u8]> = args.from(3).iter().collect();
    let options = Options::parse(Words(&words));
    let index =
        attempt.open_within(args, options.as_ref().ok().and_then(|it| it.common.timeout_ms))?;
    let Options { mut common, steps, has_scores, cursor } = options?;
    cursor.as_ref().map_or(Ok(()), |_| prepare_cursor(attempt))?;
    let rows_max = attempt.server.config.search_max_aggregate_results.get();
    if steps.iter().any(|it| matches!(it, Step::Limit { count, .. } if *count as u64 > rows_max)) {
        return Err(error(format_args!("LIMIT exceeds maximum of {rows_max}")));
    }
    let query = common.finish(attempt, &index, (args.at(2), reply.is_resp3()))?;
    let mode = (has_scores.then_some(common.scorer), common.has_all_matches);
    let mut pipeline = Aggregation::new(&index.definition(), query, steps, mode)?;
    pipeline.has_cursor = cursor.is_some();
    let count = cursor.as_ref().map_or(usize::MAX, |cursor| cursor.count);
    let Some(()) = attempt.execute((&index, args), &mut pipeline, reply)? else { return Ok(()) };
    let rows = attempt.resume(|cx| pipeline.read(count, cx))?;
    common.count_use(&index);
    let Some(mut cursor) = cursor else {
        write_rows(reply, pipeline.total(), &rows, common.format);
        return Ok(());
    };
    let (total, mut id) = (pipeline.total(), 0);
    if rows.len() == count {
        (cursor.timeout_ms, cursor.query) = (attempt.timeout_ms, attempt.cluster_query.take());
        cursor.is_expanded = common.format == Format::Expand;
        cursor.keep(pipeline, attempt.source.take().and_then(|source| source.1));
        id = open_cursor(attempt, &index, cursor)?;
    }
    write_page(reply, total, &rows, (id, common.format));
    Ok(())
}

pub(super) fn timeout_ms(args: &Args<'_>) -> Option<u64> {
    Options::parse(Words(&Vec::from_iter(args.from(3).iter()))).ok()?.common.timeout_ms
}

/// Returns only the query of an `FT.AGGREGATE` without a cursor.
pub(super) fn parse_query(
    attempt: &mut Attempt<'_>,
    index: &Index,
    args: &Args<'_>,
) -> Result<Query, CommandError> {
    let words: Vec<&[u8]> = args.from(3).iter().collect();
    Options::parse(Words(&words))?.common.finish(attempt, index, (args.at(2), true))
}

/// Returns the ID of the cursor.
pub(super) fn open_cursor(
    attempt: &Attempt<'_>,
    index: &Arc<Index>,
    cursor: Cursor,
) -> Result<u64, CommandError> {
    index.close_idle_cursors();
    check_cursor_room(attempt, cursor.bytes)?;
    let mut cursors = index.cursors.lock();
    if cursors.len() >= CURSORS_MAX {
        return Err(error("Too many cursors allocated for index"));
    }
    // Some clients keep the ID in a double.
    let mut ids = std::iter::repeat_with(|| rand::random_range(1..1 << 48));
    let id = ids.find(|id| !cursors.contains_key(id)).expect("the sequence is endless");
    cursors.insert(id, cursor);
    drop(cursors);
    attempt.server.search.indexer.schedule(index);
    wake_indexer(attempt.server);
    Ok(id)
}

/// Fails if the query cannot have a cursor.
pub(super) fn prepare_cursor(attempt: &mut Attempt<'_>) -> CommandResult {
    attempt.accepts_changes = true;
    if attempt.is_profiled {
        return Err(error("FT.PROFILE does not support cursor"));
    } else if attempt.is_transaction() {
        return Err(error("WITHCURSOR is not allowed in MULTI or scripts"));
    }
    Ok(())
}

fn check_cursor_room(attempt: &Attempt<'_>, more_bytes: usize) -> CommandResult {
    let max = attempt.bytes_max();
    if more_bytes > 0 && attempt.server.search.cursor_bytes() + more_bytes > max {
        return Err(error(format_args!("The open cursors need more than {max} bytes of memory")));
    }
    Ok(())
}

/// `FT.CURSOR READ|DEL|GC index id [COUNT count]`
fn cursor(attempt: &mut Attempt<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let words: Vec<&[u8]> = args.from(3).iter().collect();
    let mut words = Words(&words);
    let id = words.integer("CURSOR").map_err(|_| error("Bad cursor ID"))? as u64;
    let count = words.eat("COUNT").then(|| words.integer("COUNT")).transpose()?;
    if !words.is_empty() {
        return Err(words.unknown().into());
    }
    let index = attempt.find(args, args.at(2))?;
    index.iter().for_each(|index| _ = index.close_idle_cursors());
    if args.is(1, "read") {
        read_cursor(attempt, &index.ok_or_else(cursor_not_found)?, (id, count), reply)
    } else if args.is(1, "del") {
        let closed = index.and_then(|index| index.cursors.lock().remove(&id));
        closed.map(|_| reply.ok()).ok_or_else(|| error("Cursor does not exist"))
    } else if args.is(1, "gc") {
        reply.int(0);
        Ok(())
    } else {
        Err(error("Unknown subcommand"))
    }
}

fn read_cursor(
    attempt: &mut Attempt<'_>,
    index: &Arc<Index>,
    (id, count): (u64, Option<usize>),
    reply: &mut Reply<'_>,
) -> CommandResult {
    attempt.leave_worker()?;
    let taken = index.cursors.lock().get_mut(&id).and_then(|cursor| {
        cursor.count = count.filter(|count| *count > 0).unwrap_or(cursor.count);
        (attempt.timeout_ms, attempt.cluster_query) = (cursor.timeout_ms, cursor.query.clone());
        Some((cursor.pipeline.take()?, cursor.count, cursor.bytes))
    });
    let ((mut pipeline, snapshot), count, bytes) = taken.ok_or_else(cursor_not_found)?;
    // The earlier rows have been returned, so the query cannot start again.
    (attempt.source, attempt.accepts_changes) = (Some((index.clone(), snapshot.clone())), true);
    let rows = attempt.resume(|cx| pipeline.read(count, cx)).and_then(|rows| {
        check_cursor_room(attempt, pipeline.heap_bytes().saturating_sub(bytes)).map(|()| rows)
    });
    let (total, mut cursors) = (pipeline.total(), index.cursors.lock());
    // The cursor or its index may have been deleted during the read.
    let mut cursor = cursors.remove(&id).ok_or_else(cursor_not_found)?;
    let rows = rows?;
    let (is_open, total) = (rows.len() == count, if rows.is_empty() { 0 } else { total });
    let format = if cursor.is_expanded { Format::Expand } else { Format::Text };
    if is_open {
        cursor.keep(pipeline, snapshot);
        cursors.insert(id, cursor);
    }
    drop(cursors);
    write_page(reply, total, &rows, (if is_open { id } else { 0 }, format));
    Ok(())
}

fn cursor_not_found() -> CommandError {
    error("Cursor not found")
}

fn write_page(reply: &mut Reply<'_>, total: u64, rows: &Rows, (id, format): (u64, Format)) {
    reply.array(2);
    write_rows(reply, total, rows, format);
    reply.int(id as i64);
}

fn write_rows(reply: &mut Reply<'_>, total: u64, rows: &Rows, format: Format) {
    if !reply.is_resp3() {
        reply.array(1 + rows.len());
        reply.int(total as i64);
        return rows.iter().for_each(|row| write_properties(reply, row, format));
    }
    write_result_map(reply, (total, format), rows.len(), |reply| {
        for row in rows {
            reply.map(2);
            reply.simple("extra_attributes");
            write_properties(reply, row, format);
            reply.simple("values");
            reply.array(0);
        }
    });
}

impl<'a> Options<'a> {
    fn parse(mut words: Words<'a>) -> Result<Self, CommandError> {
        let (mut this, total) = (Self::default(), words.0.len());
        while !words.is_empty() {
            if let Some(step) = parse_step(&mut words)? {
                this.steps.push(step);
            } else if words.eat("ADDSCORES") {
                this.has_scores = true;
            } else if words.eat("WITHCURSOR") {
                this.cursor = Some(parse_cursor(&mut words)?);
            } else {
                this.common.parse(&mut words, total)?;
            }
        }
        Ok(this)
    }
}

/// Returns `None` if the next word does not start a step.
pub(super) fn parse_step(words: &mut Words<'_>) -> Result<Option<Step>, CommandError> {
    Ok(Some(if words.eat("LOAD") {
        if words.eat("*") {
            return Ok(Some(Step::LoadAll));
        }
        let properties = parse_properties(words.counted("LOAD")?, "LOAD")?.into_iter();
        Step::Load(properties.map(|(property, name)| (property.into(), name.into())).collect())
    } else if words.eat("APPLY") {
        let text = words.value("APPLY")?;
        let name = if words.eat("AS") { words.value("AS")? } else { text };
        Step::Apply(Expression::parse(text)?, name.into())
    } else if words.eat("FILTER") {
        Step::Filter(Expression::parse(words.value("FILTER")?)?)
    } else if words.eat("GROUPBY") {
        parse_group(words)?
    } else if words.eat("SORTBY") {
        let (mut listed, mut keys) = (words.counted("SORTBY")?, Vec::new());
        while !listed.is_empty() {
            let property = property(listed.value("SORTBY")?)?;
            keys.push((property, !listed.eat("ASC") && listed.eat("DESC")));
        }
        let max = words.eat("MAX").then(|| words.integer("MAX")).transpose()?;
        Step::Sort { keys, max: max.filter(|max| *max > 0) }
    } else if words.eat("LIMIT") {
        let (offset, count) = parse_limit(words)?;
        Step::Limit { offset, count }
    } else {
        return Ok(None);
    }))
}

fn parse_group(words: &mut Words<'_>) -> Result<Step, CommandError> {
    let keys =
        words.counted("GROUPBY")?.0.iter().map(|it| property(it)).collect::<Result<_, _>>()?;
    let mut reducers = Vec::new();
    while words.eat("REDUCE") {
        let (function, arguments) = (words.value("REDUCE")?, words.counted("REDUCE")?);
        let listed: Vec<&[u8]> = arguments.0.iter().map(|it| without_sigil(it)).collect();
        let generated =
            [b"__generated_alias", function, &listed.join(&b',')].concat().to_ascii_lowercase();
        let name = if words.eat("AS") { words.value("AS")?.into() } else { generated.into() };
        reducers.push((Reducer::parse(function, arguments)?, name));
    }
    Ok(Step::Group(keys, reducers))
}

pub(super) fn parse_cursor(words: &mut Words<'_>) -> Result<Cursor, CommandError> {
    let (mut count, mut idle_max) = (CURSOR_COUNT_DEFAULT, CURSOR_IDLE_MAX);
    loop {
        if words.eat("COUNT") {
            count = Some(words.integer("COUNT")?).filter(|it| *it > 0).unwrap_or(count);
        } else if words.eat("MAXIDLE") {
            let millis = Some(words.integer("MAXIDLE")? as u64).filter(|it| *it > 0);
            idle_max = millis.map_or(idle_max, Duration::from_millis).min(CURSOR_IDLE_MAX);
        } else {
            return Ok(Cursor::new(count, idle_max));
        }
    }
}

fn property(word: &[u8]) -> Result<Name, CommandError> {
    let shown = word.escape_ascii();
    let invalid = || error(format_args!("Unknown property `{shown}`. Did you mean `@{shown}`?"));
    word.strip_prefix(b"@").map(Name::from).ok_or_else(invalid)
}
