//! FT.CONFIG, the predecessor of the `search-*` directives. Client libraries still send it.

use tsubame_base::protocol::Args;
use tsubame_config::SetContext;

use super::{READ, error};
use crate::commands::{Arg, CommandError, CommandResult, CommandSpec, Cx, Flags, Run};

const MUTABLE: Arg = Arg::one_of(
    "mutable",
    &[
        Arg::pure_token("default-dialect", "DEFAULT_DIALECT"),
        Arg::pure_token("maxaggregateresults", "MAXAGGREGATERESULTS"),
        Arg::pure_token("maxsearchresults", "MAXSEARCHRESULTS"),
        Arg::pure_token("minprefix", "MINPREFIX"),
        Arg::pure_token("on-timeout", "ON_TIMEOUT"),
        Arg::pure_token("timeout", "TIMEOUT"),
    ],
);
const READABLE: &[Arg] = &[
    MUTABLE,
    Arg::pure_token("maxexpansions", "MAXEXPANSIONS"),
    Arg::pure_token("maxprefixexpansions", "MAXPREFIXEXPANSIONS"),
    Arg::pure_token("workers", "WORKERS"),
    Arg::pure_token("all", "*"),
];

static CONFIG: CommandSpec = CommandSpec {
    name: "ft.config",
    summary: "Reads or changes a search setting by its former name.",
    complexity: "O(1)",
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::MODULE),
    args: &[Arg::one_of(
        "operation",
        &[
            Arg::one_of("get", READABLE).token("GET"),
            Arg::block("set", &[MUTABLE, Arg::string("value")]).token("SET"),
        ],
    )],
    run: Run::Local(config),
    ..READ
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&CONFIG];

const OPTIONS: [(&str, &str); 9] = [
    ("DEFAULT_DIALECT", "search-default-dialect"),
    ("MAXAGGREGATERESULTS", "search-max-aggregate-results"),
    ("MAXEXPANSIONS", "search-max-prefix-expansions"),
    ("MAXPREFIXEXPANSIONS", "search-max-prefix-expansions"),
    ("MAXSEARCHRESULTS", "search-max-search-results"),
    ("MINPREFIX", "search-min-prefix"),
    ("ON_TIMEOUT", "search-on-timeout"),
    ("TIMEOUT", "search-timeout"),
    ("WORKERS", "search-workers"),
];

fn config(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let is_named = |option: &&(&str, &str)| args.at(2).eq_ignore_ascii_case(option.0.as_bytes());
    if args.is(1, "set") && args.len() == 4 {
        let (option, name) =
            OPTIONS.iter().find(is_named).ok_or_else(|| error("Invalid option"))?;
        let refusal = match *name {
            "search-max-prefix-expansions" => Some("a pattern always matches all its words"),
            "search-on-timeout" if !args.is(3, "fail") => {
                Some("a query that times out always fails")
            }
            "search-workers" => Some("the number of query threads follows the setting threads"),
            _ => None,
        };
        if let Some(reason) = refusal {
            return Err(CommandError::text(format!("{option} cannot be changed: {reason}")));
        }
        // The limits were disabled with -1.
        let is_unlimited = args.at(3) == b"-1" && name.ends_with("-results");
        let value = if is_unlimited { b"9223372036854775807" } else { args.at(3) };
        cx.server.config.set(&[(name.as_bytes(), value)], SetContext::default()).map_err(error)?;
        cx.reply.ok();
        return Ok(());
    } else if !args.is(1, "get") || args.len() != 3 {
        return Err(CommandError::Syntax);
    }
    let options = Vec::from_iter(OPTIONS.iter().filter(|it| args.at(2) == b"*" || is_named(it)));
    if cx.reply.is_resp3() {
        cx.reply.map(options.len())
    } else {
        cx.reply.array(options.len())
    }
    for (option, name) in options {
        if !cx.reply.is_resp3() {
            cx.reply.array(2);
        }
        cx.reply.simple(option);
        cx.reply.bulk(&cx.server.config.show(name).unwrap_or_default());
    }
    Ok(())
}
