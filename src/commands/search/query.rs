//! FT.SEARCH, and the commands that describe a query: FT.EXPLAIN and FT.EXPLAINCLI.

use tsubame_base::protocol::{Args, Reply};
use tsubame_search::{
    Highlight, Hit, Page, Projection, Query, Search, SortBy, Summary, Value, Words, format_number,
};

use super::attempt::{self, Attempt};
use super::options::{CommonOptions, parse_limit, parse_properties, without_sigil};
use super::reply::{Format, write_double, write_properties, write_result_map, write_value};
use super::{INDEX, READ, error};
use crate::commands::geo::UNIT;
use crate::commands::{Arg, CommandError, CommandResult, CommandSpec, Run};
use crate::server::search::Index;

pub(super) const QUERY: Arg = Arg::string("query");
pub(super) const LIMIT: Arg =
    Arg::block("limit", &[Arg::integer("offset"), Arg::integer("num")]).token("LIMIT").optional();
pub(super) const PARAMS: Arg = Arg::block(
    "params",
    &[
        Arg::integer("nargs"),
        Arg::block("parameter", &[Arg::string("name"), Arg::string("value")]).multiple(),
    ],
)
.token("PARAMS")
.optional();
pub(super) const DIALECT: Arg = Arg::integer("dialect").token("DIALECT").optional();
pub(super) const COUNT: Arg = Arg::integer("count");
pub(super) const PROPERTY: Arg = Arg::string("property");
pub(super) const AS_NAME: Arg = Arg::string("name").token("AS").optional();
pub(super) const PROPERTIES: Arg = Arg::block("properties", &[PROPERTY, AS_NAME]).multiple();
pub(super) const ORDER: Arg =
    Arg::one_of("order", &[Arg::pure_token("asc", "ASC"), Arg::pure_token("desc", "DESC")])
        .optional();
pub(super) const LANGUAGE: Arg = Arg::string("language").token("LANGUAGE").optional();
pub(super) const SCORER: Arg = Arg::one_of(
    "scorer",
    &[
        Arg::pure_token("bm25std", "BM25STD"),
        Arg::pure_token("bm25std-norm", "BM25STD.NORM"),
        Arg::pure_token("bm25std-tanh", "BM25STD.TANH"),
        Arg::pure_token("bm25", "BM25"),
        Arg::pure_token("tfidf", "TFIDF"),
        Arg::pure_token("tfidf-docnorm", "TFIDF.DOCNORM"),
        Arg::pure_token("dismax", "DISMAX"),
        Arg::pure_token("docscore", "DOCSCORE"),
        Arg::pure_token("hamming", "HAMMING"),
    ],
)
.token("SCORER")
.optional();

// Each of these groups of common options fits on one line of the command reference.
pub(super) const MATCHING: Arg = Arg::block(
    "matching",
    &[
        Arg::pure_token("verbatim", "VERBATIM").optional(),
        Arg::pure_token("nostopwords", "NOSTOPWORDS").optional(),
        Arg::integer("slop").token("SLOP").optional(),
        Arg::pure_token("inorder", "INORDER").optional(),
        LANGUAGE,
    ],
);
pub(super) const SCOPE: Arg = Arg::block(
    "scope",
    &[
        Arg::block("infields", FIELDS).token("INFIELDS").optional(),
        Arg::block("inkeys", &[COUNT, Arg::string("key").multiple()]).token("INKEYS").optional(),
    ],
);
pub(super) const EXECUTION: Arg = Arg::block(
    "execution",
    &[
        Arg::integer("milliseconds").token("TIMEOUT").optional(),
        Arg::one_of(
            "format",
            &[Arg::pure_token("string", "STRING"), Arg::pure_token("expand", "EXPAND")],
        )
        .token("FORMAT")
        .optional(),
        Arg::one_of(
            "total",
            &[
                Arg::pure_token("withcount", "WITHCOUNT"),
                Arg::pure_token("withoutcount", "WITHOUTCOUNT"),
            ],
        )
        .optional(),
    ],
);

const FIELD: Arg = Arg::string("field");
const FIELDS: &[Arg] = &[COUNT, FIELD.multiple()];
const EXCERPT_FIELDS: Arg = Arg::block("fields", FIELDS).token("FIELDS").optional();

static SEARCH: CommandSpec = CommandSpec {
    name: "ft.search",
    summary: "Returns the documents of a search index that match a query.",
    args: &[
        INDEX,
        QUERY,
        Arg::pure_token("nocontent", "NOCONTENT").optional(),
        Arg::block(
            "scores",
            &[
                Arg::pure_token("withscores", "WITHSCORES"),
                Arg::pure_token("explainscore", "EXPLAINSCORE").optional(),
            ],
        )
        .optional(),
        Arg::pure_token("withpayloads", "WITHPAYLOADS").optional(),
        Arg::pure_token("withsortkeys", "WITHSORTKEYS").optional(),
        Arg::block("filter", &[FIELD, Arg::double("min"), Arg::double("max")])
            .token("FILTER")
            .optional()
            .multiple()
            .multiple_token(),
        Arg::block(
            "geofilter",
            &[
                FIELD,
                Arg::double("longitude"),
                Arg::double("latitude"),
                Arg::double("radius"),
                UNIT,
            ],
        )
        .token("GEOFILTER")
        .optional()
        .multiple()
        .multiple_token(),
        SCOPE,
        MATCHING,
        Arg::one_of(
            "expander",
            &[
                Arg::pure_token("default", "DEFAULT"),
                Arg::pure_token("sbstem", "SBSTEM"),
                Arg::pure_token("synonym", "SYNONYM"),
                Arg::pure_token("phonetic", "PHONETIC"),
            ],
        )
        .token("EXPANDER")
        .optional(),
        SCORER,
        Arg::block("return", &[COUNT, PROPERTIES.optional()]).token("RETURN").optional(),
        Arg::block(
            "summarize",
            &[
                Arg::pure_token("summarize", "SUMMARIZE"),
                EXCERPT_FIELDS,
                Arg::integer("fragments").token("FRAGS").optional(),
                Arg::integer("words").token("LEN").optional(),
                Arg::string("separator").token("SEPARATOR").optional(),
            ],
        )
        .optional(),
        Arg::block(
            "highlight",
            &[
                Arg::pure_token("highlight", "HIGHLIGHT"),
                EXCERPT_FIELDS,
                Arg::block("tags", &[Arg::string("open"), Arg::string("close")])
                    .token("TAGS")
                    .optional(),
            ],
        )
        .optional(),
        Arg::block("sortby", &[FIELD, ORDER]).token("SORTBY").optional(),
        LIMIT,
        EXECUTION,
        PARAMS,
        DIALECT,
    ],
    waits_outside: Some(|server, _| server.is_cluster()),
    run: Run::Manual(|cx, args| attempt::run_query(cx, args, (search, timeout_ms))),
    ..READ
};

const EXPLAIN: CommandSpec = CommandSpec {
    name: "ft.explain",
    summary: "Returns the structure of a search query as text.",
    complexity: "O(N) where N is the length of the query.",
    args: &[INDEX, QUERY, PARAMS, DIALECT],
    run: Run::Manual(|cx, args| {
        attempt::run(cx, args, |attempt, args, reply| {
            explain(attempt, args).map(|lines| reply.bulk_str(&(lines.join("\n") + "\n")))
        })
    }),
    ..READ
};

static EXPLAINCLI: CommandSpec = CommandSpec {
    name: "ft.explaincli",
    summary: "Like FT.EXPLAIN, with one item per line.",
    run: Run::Manual(|cx, args| {
        attempt::run(cx, args, |attempt, args, reply| {
            let lines = explain(attempt, args)?;
            reply.array(lines.len() + 1);
            lines.iter().map(String::as_str).chain([""]).for_each(|line| reply.bulk_str(line));
            Ok(())
        })
    }),
    ..EXPLAIN
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&EXPLAIN, &EXPLAINCLI, &SEARCH];

#[derive(Default)]
struct Options<'a> {
    common: CommonOptions<'a>,
    has_no_content: bool,
    has_scores: bool,
    has_explanations: bool,
    has_payloads: bool,
    has_sort_keys: bool,
    properties: Option<Vec<(&'a [u8], &'a [u8])>>,
    sort_by: Option<SortBy<'a>>,
    limit: Option<(usize, usize)>,
    highlight: Option<Highlight<'a>>,
    summary: Option<Summary<'a>>,
}

pub(super) fn search(
    attempt: &mut Attempt<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let words: Vec<&[u8]> = args.from(3).iter().collect();
    let options = Options::parse(Words(&words));
    let index =
        attempt.open_within(args, options.as_ref().ok().and_then(|it| it.common.timeout_ms))?;
    let mut options = options?;
    let (offset, limit) = options.limit.unwrap_or((0, 10));
    let results_max = attempt.server.config.search_max_search_results.get();
    if limit > results_max {
        return Err(error(format_args!("LIMIT exceeds maximum of {results_max}")));
    } else if offset > results_max {
        return Err(error(format_args!("OFFSET exceeds maximum of {results_max}")));
    }
    let has_excerpts = options.highlight.is_some() || options.summary.is_some();
    if has_excerpts
        && index.definition().storage_options.iter().any(|it| ["NOOFFSETS", "NOHL"].contains(it))
    {
        return Err(error(
            "Cannot use highlight/summarize because NOOFFSETS or NOHL was specified at index level",
        ));
    }
    let fields = [options.highlight.map(|it| it.fields), options.summary.map(|it| it.fields)];
    let is_unknown = |name: &&&[u8]| {
        index.definition().fields.iter().all(|it| *it.name != ***name && *it.identifier != ***name)
    };
    if options.properties.is_none()
        && !options.has_no_content
        && limit > 0
        && let Some(name) = fields.into_iter().flatten().flatten().find(is_unknown)
    {
        return Err(error(format_args!("No such property `{}`", name.escape_ascii())));
    }
    let mut search = Search {
        query: options.common.finish(attempt, &index, (args.at(2), reply.is_resp3()))?,
        scorer: options.common.scorer,
        needs_scores: options.has_scores,
        needs_payloads: options.has_payloads,
        needs_explanations: options.has_explanations,
        sort_by: options.sort_by,
        offset,
        limit,
        properties: if options.has_no_content {
            Some(Vec::new())
        } else {
            options.properties.take()
        },
        projection: Projection {
            has_numbers: options.common.format == Format::Expand,
            has_all_matches: options.common.has_all_matches,
        },
        highlight: options.highlight,
        summary: options.summary,
    };
    let Some(page) = attempt.execute((&index, args), &mut search, reply)? else { return Ok(()) };
    options.common.count_use(&index);
    options.write_page(reply, &page);
    Ok(())
}

pub(super) fn timeout_ms(args: &Args<'_>) -> Option<u64> {
    Options::parse(Words(&Vec::from_iter(args.from(3).iter()))).ok()?.common.timeout_ms
}

fn explain(attempt: &mut Attempt<'_>, args: &Args<'_>) -> Result<Vec<String>, CommandError> {
    let index = attempt.open(args)?;
    Ok(parse_query(attempt, &index, args)?.explain(&index.definition())?)
}

/// Returns only the query of an `FT.SEARCH`.
pub(super) fn parse_query(
    attempt: &mut Attempt<'_>,
    index: &Index,
    args: &Args<'_>,
) -> Result<Query, CommandError> {
    let words: Vec<&[u8]> = args.from(3).iter().collect();
    Options::parse(Words(&words))?.common.finish(attempt, index, (args.at(2), true))
}

/// Parses `[FIELDS count name ...]`.
fn parse_fields<'a>(words: &mut Words<'a>) -> Result<&'a [&'a [u8]], CommandError> {
    Ok(if words.eat("FIELDS") { words.counted("FIELDS")?.0 } else { &[] })
}

fn parse_highlight<'a>(words: &mut Words<'a>) -> Result<Highlight<'a>, CommandError> {
    let mut highlight = Highlight { fields: parse_fields(words)?, tags: [b"<b>", b"</b>"] };
    if words.eat("TAGS") {
        highlight.tags = [words.value("TAGS")?, words.value("TAGS")?];
    }
    Ok(highlight)
}

fn parse_summary<'a>(words: &mut Words<'a>) -> Result<Summary<'a>, CommandError> {
    let mut summary =
        Summary { fields: parse_fields(words)?, fragments: 3, words: 20, separator: b"... " };
    loop {
        if words.eat("FRAGS") {
            summary.fragments = words.integer("FRAGS")?;
        } else if words.eat("LEN") {
            summary.words = words.integer("LEN")?;
        } else if words.eat("SEPARATOR") {
            summary.separator = words.value("SEPARATOR")?;
        } else {
            return Ok(summary);
        }
    }
}

impl<'a> Options<'a> {
    fn parse(mut words: Words<'a>) -> Result<Self, CommandError> {
        let (mut this, total) = (Self::default(), words.0.len());
        while !words.is_empty() {
            if words.eat("NOCONTENT") {
                this.has_no_content = true;
            } else if words.eat("WITHSCORES") {
                this.has_scores = true;
            } else if words.eat("WITHPAYLOADS") {
                this.has_payloads = true;
            } else if words.eat("WITHSORTKEYS") {
                this.has_sort_keys = true;
            } else if words.eat("RETURN") {
                let properties = parse_properties(words.counted("RETURN")?, "RETURN")?;
                this.has_no_content |= properties.is_empty();
                this.properties = Some(properties);
            } else if words.eat("SORTBY") {
                if this.sort_by.is_some() {
                    return Err(error("Multiple SORTBY steps are not allowed"));
                }
                let property = without_sigil(words.value("SORTBY")?);
                let is_descending = !words.eat("ASC") && words.eat("DESC");
                this.sort_by = Some(SortBy { property, is_descending });
            } else if words.eat("LIMIT") {
                this.limit = Some(parse_limit(&mut words)?);
            } else if let Some((name, len)) =
                [("FILTER", 3), ("GEOFILTER", 5)].into_iter().find(|it| words.eat(it.0))
            {
                let filter = words.0.split_off(..len);
                let missing = || error(format_args!("{name} requires {len} arguments"));
                this.common.query.filters.push(filter.ok_or_else(missing)?);
            } else if words.eat("HIGHLIGHT") {
                this.highlight = Some(parse_highlight(&mut words)?);
            } else if words.eat("SUMMARIZE") {
                this.summary = Some(parse_summary(&mut words)?);
            } else if words.eat("EXPANDER") {
                // The default expansion includes those of all built-in expanders.
                words.choice(
                    "EXPANDER",
                    &["DEFAULT", "SBSTEM", "SYNONYM", "PHONETIC"].map(|it| (it, ())),
                )?;
            } else if words.eat("EXPLAINSCORE") {
                this.has_explanations = true;
            } else if words.eat("PAYLOAD") {
                return Err(error("PAYLOAD is not supported"));
            } else {
                this.common.parse(&mut words, total)?;
            }
        }
        if this.has_explanations && !this.has_scores {
            return Err(error("EXPLAINSCORE must be accompanied with WITHSCORES"));
        }
        Ok(this)
    }

    fn write_page(&self, reply: &mut Reply<'_>, Page { total, hits, .. }: &Page) {
        let parts = [self.has_scores, self.has_payloads, self.has_sort_keys, !self.has_no_content];
        let len = 1 + parts.into_iter().filter(|is_present| *is_present).count();
        if !reply.is_resp3() {
            reply.array(1 + len * hits.len());
            reply.int(*total as i64);
            return hits.iter().for_each(|hit| self.write_hit(reply, hit));
        }
        write_result_map(reply, (*total, self.common.format), hits.len(), |reply| {
            for hit in hits {
                reply.map(len + 1);
                self.write_hit(reply, hit);
                reply.simple("values");
                reply.array(0);
            }
        });
    }

    fn write_hit(&self, reply: &mut Reply<'_>, hit: &Hit) {
        // RESP3 names each part.
        let starts = |reply: &mut Reply<'_>, is_present: bool, name| {
            if is_present && reply.is_resp3() {
                reply.simple(name);
            }
            is_present
        };
        starts(reply, true, "id");
        reply.bulk(&hit.key);
        if starts(reply, self.has_scores, "score") {
            if self.has_explanations {
                reply.array(2);
            }
            write_double(reply, hit.score);
            if self.has_explanations {
                write_value(reply, &hit.explanation, Format::Text);
            }
        }
        if starts(reply, self.has_payloads, "payload") {
            write_value(reply, &hit.payload, Format::Text);
        }
        if starts(reply, self.has_sort_keys, "sortkey") {
            match &hit.sort_key {
                Value::Number(number) => {
                    reply.bulk_str(&format!("#{}", format_number(*number, 17)))
                }
                Value::Text(text) => reply.bulk(&[b"$", &**text].concat()),
                _ => reply.null(),
            }
        }
        if starts(reply, !self.has_no_content, "extra_attributes") {
            write_properties(reply, &hit.properties, self.common.format);
        }
    }
}
