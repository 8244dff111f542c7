//! FT.PROFILE

use std::time::Instant;

use tsubame_base::protocol::{Args, OwnedArgs, Reply};
use tsubame_search::{NodeProfile, Profile, Query, Words};

use super::attempt::{self, Attempt, Handler};
use super::reply::write_double;
use super::shards::Role;
use super::{INDEX, READ, aggregate, error, hybrid, query};
use crate::commands::{Arg, Arity, CommandError, CommandResult, CommandSpec, Run};
use crate::server::search::Index;

static PROFILE: CommandSpec = CommandSpec {
    name: "ft.profile",
    summary: "Runs a search query, and reports the time and the matches of each of its parts. \
              QUERY takes the arguments that follow the index in FT.SEARCH, FT.AGGREGATE or \
              FT.HYBRID.",
    arity: Arity::AtLeast(5),
    args: &[
        INDEX,
        Arg::one_of(
            "type",
            &[
                Arg::pure_token("search", "SEARCH"),
                Arg::pure_token("aggregate", "AGGREGATE"),
                Arg::pure_token("hybrid", "HYBRID"),
            ],
        ),
        Arg::pure_token("limited", "LIMITED").optional(),
        Arg::string("arg").token("QUERY").multiple(),
    ],
    tips: &["nondeterministic_output"],
    waits_outside: Some(|server, _| server.is_cluster()),
    run: Run::Manual(|cx, args| attempt::run_query(cx, args, (profile, timeout_ms))),
    ..READ
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&PROFILE];

type ParseFn = fn(&mut Attempt<'_>, &Index, &Args<'_>) -> Result<Query, CommandError>;

type Kind = (&'static str, &'static str, (Handler, attempt::TimeoutFn), ParseFn);

const KINDS: [Kind; 3] = [
    ("SEARCH", "ft.search", (query::search, query::timeout_ms), query::parse_query),
    (
        "AGGREGATE",
        "ft.aggregate",
        (aggregate::aggregate, aggregate::timeout_ms),
        aggregate::parse_query,
    ),
    ("HYBRID", "ft.hybrid", (hybrid::hybrid, hybrid::timeout_ms), hybrid::parse_query),
];

/// Returns the kind of the profiled query, its command, and whether `LIMITED` is given.
fn split(args: &Args<'_>) -> Result<(Kind, OwnedArgs, bool), CommandError> {
    let words: Vec<&[u8]> = args.from(2).iter().collect();
    let mut words = Words(&words);
    let kind = KINDS.into_iter().find(|kind| words.eat(kind.0));
    let kind = kind.ok_or_else(|| error("No `SEARCH` or `AGGREGATE` provided"))?;
    let is_limited = words.eat("LIMITED");
    if !words.eat("QUERY") || words.is_empty() {
        return Err(error("The QUERY keyword is expected"));
    }
    let command = [kind.1.as_bytes(), args.at(1)].into_iter().chain(words.0.iter().copied());
    Ok((kind, OwnedArgs::from_slices(command), is_limited))
}

fn timeout_ms(args: &Args<'_>) -> Option<u64> {
    let ((_, _, (_, timeout_ms), _), command, _) = split(args).ok()?;
    timeout_ms(&command.view())
}

pub(super) fn profile(
    attempt: &mut Attempt<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let ((_, _, (handler, _), parse), command, is_limited) =
        split(args).or_else(|error| attempt.open(args).and(Err(error)))?;
    let (started, mut results) = (Instant::now(), Vec::new());
    attempt.is_profiled = true;
    if !matches!(attempt.role, Role::Shard(_)) {
        handler(attempt, &command.view(), &mut Reply::new(&mut results, reply.version()))?;
    }
    let (total, index, started) = (started.elapsed(), attempt.open(args)?, Instant::now());
    let mut plan = Profile { query: parse(attempt, &index, &command.view())?, is_limited };
    let times = [("Total profile time", total), ("Parsing time", started.elapsed())];
    let Some(roots) = attempt.execute((&index, args), &mut plan, reply)? else { return Ok(()) };
    // RESP3 names the two parts.
    if reply.is_resp3() {
        reply.map(2)
    } else {
        reply.array(2)
    }
    let name_part = |reply: &mut Reply<'_>, name| {
        if reply.is_resp3() {
            reply.simple(name);
        }
    };
    name_part(reply, "Results");
    reply.raw(&results);
    name_part(reply, "Profile");
    reply.map(2);
    reply.simple("Shards");
    reply.array(roots.len());
    for root in &roots {
        reply.map(1);
        reply.simple("Iterators profile");
        write_node(reply, root);
    }
    reply.simple("Coordinator");
    reply.map(times.len());
    for (name, time) in times {
        reply.simple(name);
        write_double(reply, time.as_secs_f64() * 1000.0);
    }
    Ok(())
}

fn write_node(reply: &mut Reply<'_>, node: &NodeProfile) {
    reply.map(4);
    reply.simple("Type");
    reply.bulk_str(&node.kind);
    reply.simple("Time");
    write_double(reply, node.time_ms);
    reply.simple("Counter");
    reply.int(node.matches as i64);
    if let Some(term) = &node.term {
        reply.simple("Term");
        return reply.bulk_str(term);
    }
    reply.simple("Child iterators");
    reply.array(node.operands.len());
    node.operands.iter().for_each(|operand| write_node(reply, operand));
}
