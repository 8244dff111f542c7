//! FT.SPELLCHECK with its dictionaries, and synonyms.

use tsubame_base::protocol::{Args, Reply};
use tsubame_search::{Misspelling, SpellCheck, Words, format_number};

use super::attempt::{self, Attempt};
use super::define::{Edit, WRITE, change};
use super::options::CommonOptions;
use super::query::{DIALECT, QUERY};
use super::reply::write_double;
use super::{INDEX, READ, error};
use crate::commands::{Arg, Arity, CommandResult, CommandSpec, Flags, Run};
use crate::server::search::CatalogError;

/// A longer list of words is written on a thread pool. Each word counts with an overhead.
const WORKER_DUMP_BYTES_MAX: usize = 128 << 10;
const DUMPED_WORD_BYTES: usize = 64;

const DICTIONARY: Arg = Arg::string("dictionary");
const TERMS: Arg = Arg::string("term").multiple();

static SPELLCHECK: CommandSpec = CommandSpec {
    name: "ft.spellcheck",
    summary: "Suggests corrections for the words of a query that are not in a search index.",
    complexity: "O(N) where N is the number of distinct words in the index.",
    args: &[
        INDEX,
        QUERY,
        Arg::integer("distance").token("DISTANCE").optional(),
        Arg::block(
            "terms",
            &[
                Arg::one_of(
                    "use",
                    &[Arg::pure_token("include", "INCLUDE"), Arg::pure_token("exclude", "EXCLUDE")],
                ),
                DICTIONARY,
            ],
        )
        .token("TERMS")
        .optional(),
        DIALECT,
    ],
    waits_outside: Some(|server, _| server.is_cluster()),
    run: Run::Manual(|cx, args| attempt::run_query(cx, args, (spell_check, |_| None))),
    ..READ
};

static DICTADD: CommandSpec = CommandSpec {
    name: "ft.dictadd",
    summary: "Adds words to a dictionary for FT.SPELLCHECK.",
    complexity: "O(log(N)) for each word.",
    flags: WRITE.flags.union(Flags::DENYOOM),
    args: &[DICTIONARY, TERMS],
    run: Run::Manual(|cx, args| {
        change(cx, args, |edit, args| change_dictionary(edit, args, true), |_| false)
    }),
    ..WRITE
};

static DICTDEL: CommandSpec = CommandSpec {
    name: "ft.dictdel",
    summary: "Removes words from a dictionary for FT.SPELLCHECK.",
    complexity: "O(log(N)) for each word.",
    args: &[DICTIONARY, TERMS],
    run: Run::Manual(|cx, args| {
        change(cx, args, |edit, args| change_dictionary(edit, args, false), |_| false)
    }),
    ..WRITE
};

static DICTDUMP: CommandSpec = CommandSpec {
    name: "ft.dictdump",
    summary: "Returns the words of a dictionary for FT.SPELLCHECK.",
    complexity: "O(N) where N is the number of words.",
    arity: Arity::Exactly(2),
    args: &[DICTIONARY],
    run: Run::Manual(|cx, args| attempt::run(cx, args, dump_dictionary)),
    ..READ
};

static SYNUPDATE: CommandSpec = CommandSpec {
    name: "ft.synupdate",
    summary: "Adds words to a group of synonyms of a search index.",
    complexity: "O(log(N)) for each word.",
    arity: Arity::AtLeast(4),
    flags: WRITE.flags.union(Flags::DENYOOM),
    args: &[
        INDEX,
        Arg::string("group"),
        Arg::pure_token("skipinitialscan", "SKIPINITIALSCAN").optional(),
        TERMS,
    ],
    run: Run::Manual(|cx, args| change(cx, args, add_synonyms, |_| false)),
    ..WRITE
};

static SYNDUMP: CommandSpec = CommandSpec {
    name: "ft.syndump",
    summary: "Returns the synonyms of a search index, each with its groups.",
    complexity: "O(N) where N is the number of synonyms.",
    arity: Arity::Exactly(2),
    args: &[INDEX],
    run: Run::Manual(|cx, args| attempt::run(cx, args, dump_synonyms)),
    ..READ
};

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&DICTADD, &DICTDEL, &DICTDUMP, &SPELLCHECK, &SYNDUMP, &SYNUPDATE];

pub(super) fn spell_check(
    attempt: &mut Attempt<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let index = attempt.find(args, args.at(1))?.ok_or_else(|| error("Unknown Index name"))?;
    let words: Vec<&[u8]> = args.from(3).iter().collect();
    let (mut words, total, mut common) = (Words(&words), words.len(), CommonOptions::default());
    let (mut distance, mut dictionaries) = (1, [Vec::new(), Vec::new()]);
    while !words.is_empty() {
        if words.eat("DISTANCE") {
            let invalid =
                || error("bad distance given, distance must be a natural number between 1 to 4");
            distance = words
                .integer("DISTANCE")
                .ok()
                .filter(|it| (1..=4).contains(it))
                .ok_or_else(invalid)?;
        } else if words.eat("TERMS") {
            let side = words.choice("TERMS", &[("INCLUDE", 0), ("EXCLUDE", 1)])?;
            dictionaries[side]
                .push(attempt.server.search.catalog().dictionary(words.value("TERMS")?));
        } else {
            common.parse(&mut words, total)?;
        }
    }
    common.query.is_verbatim = true;
    let (query, [included, excluded]) =
        (common.finish(attempt, &index, (args.at(2), true))?, dictionaries);
    let mut plan = SpellCheck { query, distance, included, excluded };
    let found = attempt.execute((&index, args), &mut plan, reply)?;
    found.iter().for_each(|found| write_misspellings(reply, found));
    Ok(())
}

fn write_misspellings(reply: &mut Reply<'_>, found: &[Misspelling]) {
    if reply.is_resp3() {
        reply.map(1);
        reply.simple("results");
        reply.map(found.len());
    } else {
        reply.array(found.len());
    }
    for (word, corrections) in found {
        if !reply.is_resp3() {
            reply.array(3);
            reply.simple("TERM");
        }
        reply.bulk(word);
        reply.array(corrections.len());
        for (score, correction) in corrections {
            if reply.is_resp3() {
                reply.map(1);
                reply.bulk(correction);
                write_double(reply, *score);
            } else {
                reply.array(2);
                reply.bulk_str(&format_number(*score, 17));
                reply.bulk(correction);
            }
        }
    }
}

fn change_dictionary(edit: &mut Edit<'_, '_>, args: &Args<'_>, adds: bool) -> CommandResult {
    edit.check_database(args)?;
    let words: Vec<&[u8]> = args.from(2).iter().collect();
    edit.count = Some(edit.catalog.change_dictionary(args.at(1), &words, adds)?);
    Ok(())
}

fn dump_dictionary(
    attempt: &mut Attempt<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    attempt.check_prefixes(args, &[])?;
    let dictionary = attempt.catalog()?.dictionary(args.at(1));
    let lens = dictionary.iter().map(|word| DUMPED_WORD_BYTES + word.len());
    if lens.take(WORKER_DUMP_BYTES_MAX / DUMPED_WORD_BYTES + 1).sum::<usize>()
        > WORKER_DUMP_BYTES_MAX
    {
        attempt.leave_worker()?;
    }
    reply.set(dictionary.size());
    dictionary.iter().for_each(|word| reply.bulk(word));
    Ok(())
}

fn add_synonyms(edit: &mut Edit<'_, '_>, args: &Args<'_>) -> CommandResult {
    edit.check(args, edit.catalog.get(args.at(1)).ok_or(CatalogError::NoIndex)?, false)?;
    let words: Vec<&[u8]> =
        args.from(3 + usize::from(args.is(3, "skipinitialscan"))).iter().collect();
    Ok(edit.catalog.add_synonyms(args.at(1), args.at(2), &words)?)
}

fn dump_synonyms(
    attempt: &mut Attempt<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let definition = attempt.find(args, args.at(1))?.ok_or(CatalogError::NoIndex)?.definition();
    if definition.synonyms.bytes() > WORKER_DUMP_BYTES_MAX {
        attempt.leave_worker()?;
    }
    let synonyms = definition.synonyms.groups();
    reply.map(synonyms.len());
    for (word, groups) in synonyms {
        reply.bulk(word);
        reply.array(groups.len());
        groups.iter().for_each(|group| reply.bulk(group));
    }
    Ok(())
}
