//! Generates `src/table/generated.rs` from `data/commands.tsv`, and the typed commands in
//! `src/commands/` from `data/typed.txt`. Checks that the generated files are up to date.
//!
//! After changing the data, run `TSUBAME_BLESS=1 cargo test -p tsubame-client --test table`.

#![allow(clippy::unwrap_used, reason = "tests panic on failure")]

use std::fmt::Write as _;
use std::path::Path;

/// Key positions of the commands that `commands.tsv` only marks as `movablekeys`.
const MOVABLE: &[(&str, &str)] = &[
    ("BLMPOP", "counted(2, 1, 0)"),
    ("BZMPOP", "counted(2, 1, 0)"),
    ("CMS.MERGE", "counted(2, 1, 1)"),
    ("EVAL", "counted(2, 1, 0)"),
    ("EVALSHA", "counted(2, 1, 0)"),
    ("EVALSHA_RO", "counted(2, 1, 0)"),
    ("EVAL_RO", "counted(2, 1, 0)"),
    ("FCALL", "counted(2, 1, 0)"),
    ("FCALL_RO", "counted(2, 1, 0)"),
    ("LMPOP", "counted(1, 1, 0)"),
    ("MSETEX", "counted(1, 2, 0)"),
    ("SDIFFCARD", "counted(1, 1, 0)"),
    ("SINTERCARD", "counted(1, 1, 0)"),
    ("SUNIONCARD", "counted(1, 1, 0)"),
    ("TDIGEST.MERGE", "counted(2, 1, 1)"),
    ("TS.NRANGE", "counted(1, 1, 0)"),
    ("TS.NREVRANGE", "counted(1, 1, 0)"),
    ("XREAD", "KeySpec::Streams"),
    ("XREADGROUP", "KeySpec::Streams"),
    ("ZDIFF", "counted(1, 1, 0)"),
    ("ZDIFFSTORE", "counted(2, 1, 1)"),
    ("ZINTER", "counted(1, 1, 0)"),
    ("ZINTERCARD", "counted(1, 1, 0)"),
    ("ZINTERSTORE", "counted(2, 1, 1)"),
    ("ZMPOP", "counted(1, 1, 0)"),
    ("ZUNION", "counted(1, 1, 0)"),
    ("ZUNIONSTORE", "counted(2, 1, 1)"),
];

/// Commands that change the state of their connection or reply out of order.
const CONNECTION: &[&str] = &[
    "ASKING",
    "AUTH",
    "CLIENT CACHING",
    "CLIENT CAPA",
    "CLIENT IMPORT-SOURCE",
    "CLIENT NO-EVICT",
    "CLIENT NO-TOUCH",
    "CLIENT REPLY",
    "CLIENT TRACE",
    "CLIENT TRACKING",
    "DISCARD",
    "EXEC",
    "HELLO",
    "MONITOR",
    "MULTI",
    "PSUBSCRIBE",
    "PSYNC",
    "PUNSUBSCRIBE",
    "QUIT",
    "READONLY",
    "READWRITE",
    "REPLCONF",
    "RESET",
    "SELECT",
    "SSUBSCRIBE",
    "SUBSCRIBE",
    "SUNSUBSCRIBE",
    "SYNC",
    "UNSUBSCRIBE",
    "UNWATCH",
    "WATCH",
];

/// Commands that leave the same data and return a usable reply when they are executed twice. `SET`
/// is not listed: another client may write between the two executions, and with `NX`, `GET` or
/// `IFEQ` the second reply differs.
const IDEMPOTENT: &[&str] = &["PING", "ECHO", "TIME", "SCRIPT LOAD", "SCRIPT EXISTS", "PUBSUB"];

/// Reads that must not be cached although they have no `nondeterministic_output` tip. Their replies
/// change without an invalidation (remaining time, consumer group state, memory usage, random
/// members), or they are sent for their side effect (`TOUCH`).
const VOLATILE_READS: &[&str] = &[
    "HPTTL",
    "HTTL",
    "JSON.DEBUG MEMORY",
    "MEMORY USAGE",
    "TOUCH",
    "VRANDMEMBER",
    "XINFO GROUPS",
    "XINFO STREAM",
];

/// The command tip for replies that can change without a write.
const NONDETERMINISTIC: &str = "nondeterministic_output";

fn generate_table(command_data: &str) -> String {
    let mut rows: Vec<Vec<&str>> =
        command_data.lines().skip(1).map(|line| line.split('\t').collect()).collect();
    rows.sort_by_key(|row| row[0].as_bytes());
    let mut out = String::from(
        "//! Written out by `tests/table.rs` from `data/commands.tsv`; do not edit.\n\n\
         use super::{CommandInfo, Flags, KeySpec, RequestPolicy, ResponsePolicy};\n\n\
         const fn range(first: u8, last: i8, step: u8) -> KeySpec {\n    \
         KeySpec::Range { first, last, step }\n}\n\n\
         const fn counted(count: u8, step: u8, fixed: u8) -> KeySpec {\n    \
         KeySpec::Counted { count, step, fixed }\n}\n\n\
         /// A constant for each command, named as it is.\n\
         #[rustfmt::skip]\n#[allow(dead_code, reason = \"the table is whole, the typed commands are not yet\")]\n\
         pub(crate) mod commands {\n    use super::*;\n\n",
    );
    for row in &rows {
        let [name, arity, flags, first, last, step, tips] = row[..] else {
            panic!("{row:?}");
        };
        let keys = match MOVABLE.iter().find(|(movable, _)| *movable == name) {
            Some((_, keys)) => (*keys).to_owned(),
            None if first == "0" => "KeySpec::None".to_owned(),
            None => format!("range({first}, {last}, {step})"),
        };
        let mut set = String::from("Flags::NONE");
        for (flag, constant) in
            [("readonly", "READONLY"), ("write", "WRITE"), ("blocking", "BLOCKING")]
        {
            if flags.split(',').any(|f| f == flag) {
                write!(set, ".or(Flags::{constant})").unwrap();
            }
        }
        if CONNECTION.contains(&name) {
            set.push_str(".or(Flags::CONNECTION)");
        }
        if IDEMPOTENT.contains(&name) || name.starts_with("PUBSUB ") || name.starts_with("OBJECT ")
        {
            set.push_str(".or(Flags::IDEMPOTENT)");
        }
        let has_tip = tips.split(';').any(|tip| tip == NONDETERMINISTIC);
        assert!(
            !has_tip || !VOLATILE_READS.contains(&name),
            "{name} already has the nondeterministic_output tip"
        );
        if has_tip || VOLATILE_READS.contains(&name) {
            set.push_str(".or(Flags::CHANGING)");
        }
        let policy = |kind: &str| tips.split(';').find_map(|tip| tip.strip_prefix(kind));
        let request = match policy("request_policy:") {
            None => "One",
            Some("all_shards") => "AllShards",
            Some("all_nodes") => "AllNodes",
            Some("multi_shard") => "MultiShard",
            Some("special") => "Special",
            other => panic!("{other:?}"),
        };
        let response = match policy("response_policy:") {
            None => "Default",
            Some("all_succeeded") => "AllSucceeded",
            Some("one_succeeded") => "OneSucceeded",
            Some("agg_sum") => "Sum",
            Some("agg_min") => "Min",
            Some("agg_logical_and") => "LogicalAnd",
            Some("special") => "Special",
            other => panic!("{other:?}"),
        };
        let words: Vec<&str> = name.split(' ').collect();
        let encoded: String =
            words.iter().map(|word| format!("${}\\r\\n{word}\\r\\n", word.len())).collect();
        let ident = name.replace([' ', '-', '|', '.'], "_");
        writeln!(
            out,
            "    pub(crate) static {ident}: CommandInfo = CommandInfo {{ name: \"{name}\", encoded: b\"{encoded}\", \
             words: {}, arity: {arity}, keys: {keys}, flags: {set}, request: RequestPolicy::{request}, \
             response: ResponsePolicy::{response} }};",
            words.len()
        )
        .unwrap();
    }
    out.push_str("}\n\n/// All commands, sorted by name.\n#[rustfmt::skip]\npub(super) static TABLE: &[&CommandInfo] = &[\n");
    for row in &rows {
        writeln!(out, "    &commands::{},", row[0].replace([' ', '-', '|', '.'], "_")).unwrap();
    }
    out.push_str("];\n");
    out
}

#[test]
fn generated_table_is_up_to_date() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let command_data = std::fs::read_to_string(root.join("data/commands.tsv")).unwrap();
    let path = root.join("src/table/generated.rs");
    let text = generate_table(&command_data);
    if std::env::var_os("TSUBAME_BLESS").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).unwrap() == text,
        "src/table/generated.rs is out of date with data/commands.tsv; run this test with \
         TSUBAME_BLESS=1"
    );
}

/// Commands without a typed method, each with the reason.
const UNTYPED: &[(&str, &str)] = &[
    ("ACL", "container command"),
    ("ACL DELROLE", "only Valkey 9.2 and Tsubame have it"),
    ("ACL GETROLE", "only Valkey 9.2 and Tsubame have it"),
    ("ACL ROLES", "only Valkey 9.2 and Tsubame have it"),
    ("ACL SETROLE", "only Valkey 9.2 and Tsubame have it"),
    ("ASKING", "sent by redirections"),
    ("AUTH", "sent by the handshake; see Credentials"),
    ("BF.DEBUG", "for testing servers"),
    ("CF.DEBUG", "for testing servers"),
    ("CLIENT", "container command"),
    ("CLIENT CACHING", "sent by the cache"),
    ("CLIENT CAPA", "changes a shared connection"),
    ("CLIENT IMPORT-SOURCE", "changes a shared connection"),
    ("CLIENT NO-EVICT", "changes a shared connection"),
    ("CLIENT NO-TOUCH", "changes a shared connection"),
    ("CLIENT REPLY", "changes a shared connection"),
    ("CLIENT SETINFO", "sent by the handshake"),
    ("CLIENT SETNAME", "see ClientBuilder::client_name"),
    ("CLIENT TRACE", "see ClientBuilder::traceparent"),
    ("CLIENT TRACKING", "see ClientBuilder::client_side_cache"),
    ("CLUSTER", "container command"),
    ("CLUSTER SYNCSLOTS", "internal to servers"),
    ("CLUSTERSCAN", "see Client::scan"),
    ("COMMAND", "never sent: the command table is compiled in"),
    ("COMMANDLOG", "container command"),
    ("CONFIG", "container command"),
    ("DEBUG", "for testing servers; use Client::cmd"),
    ("DISCARD", "see Client::watch"),
    ("EXEC", "see Client::atomic"),
    ("FT._ALIASADDIFNX", "sent by Redis to its replicas"),
    ("FT._ALIASDELIFX", "sent by Redis to its replicas"),
    ("FT._ALTERIFNX", "sent by Redis to its replicas"),
    ("FT._CATALOG", "internal to servers"),
    ("FT._CREATEIFNX", "sent by Redis to its replicas"),
    ("FT._DROPINDEXIFX", "sent by Redis to its replicas"),
    ("FT._MERGE", "internal to servers"),
    ("FT._PURGE", "internal to servers"),
    ("FT._SHARD", "internal to servers"),
    ("FT.CONFIG", "see config_get and config_set"),
    ("FT.EXPLAINCLI", "see ft_explain"),
    ("FUNCTION", "container command"),
    ("HELLO", "sent by the handshake"),
    ("LATENCY", "container command"),
    ("MEMORY", "container command"),
    ("MODULE", "container command"),
    ("MONITOR", "streams replies indefinitely"),
    ("MULTI", "see Client::atomic"),
    ("OBJECT", "container command"),
    ("PFDEBUG", "for testing servers"),
    ("PFSELFTEST", "for testing servers"),
    ("PSUBSCRIBE", "see Client::psubscribe"),
    ("PSYNC", "internal to servers"),
    ("PUBSUB", "container command"),
    ("PUNSUBSCRIBE", "see SubscriptionHandle"),
    ("QUIT", "dropping the Client"),
    ("READONLY", "see ReadFrom"),
    ("READWRITE", "see ReadFrom"),
    ("REPLCONF", "internal to servers"),
    ("RESET", "changes a shared connection"),
    ("RESTORE-ASKING", "internal to servers"),
    ("DUMP-DIGEST", "internal to servers"),
    ("CLUSTER SITE", "used by the cluster tool"),
    ("CLUSTER SLOT-MEMORY", "used by the cluster tool"),
    ("DUMP-PIECES", "internal to servers"),
    ("RESTORE-PIECES", "internal to servers"),
    ("XADD-RECORDS", "internal to servers"),
    ("SCAN", "see Client::scan"),
    ("SCRIPT", "container command"),
    ("SCRIPT DEBUG", "changes a shared connection"),
    ("SELECT", "see ClientBuilder::database"),
    ("SLOWLOG", "container command"),
    ("SSUBSCRIBE", "see Client::ssubscribe"),
    ("SUBSCRIBE", "see Client::subscribe"),
    ("SUNSUBSCRIBE", "see SubscriptionHandle"),
    ("SYNC", "internal to servers"),
    ("UNSUBSCRIBE", "see SubscriptionHandle"),
    ("UNWATCH", "dropping a Watch"),
    ("WAIT", "see Command::wait"),
    ("WAITAOF", "see Command::waitaof"),
    ("WATCH", "see Client::watch"),
    ("XGROUP", "container command"),
    ("XINFO", "container command"),
    ("BLESS", "container command"),
    ("BLESS CLEAR", "only Redis and Tsubame have it"),
    ("BLESS GET", "only Redis and Tsubame have it"),
    ("BLESS SCAN", "only Redis and Tsubame have it"),
    ("BLESS SET", "only Redis and Tsubame have it"),
    ("BLMOVEM", "only Redis and Tsubame have it"),
    ("BITRANGEINTARRAY", "only Redis and Tsubame have it"),
    ("BZMOVE", "only Redis and Tsubame have it"),
    ("ZMOVE", "only Redis and Tsubame have it"),
    ("ZMOVEMEMBER", "only Redis and Tsubame have it"),
    ("DELEX", "only Redis and Tsubame have it"),
    ("DIGEST", "only Redis and Tsubame have it"),
    ("HIMPORT", "container command"),
    ("HIMPORT DISCARD", "needs state of one connection"),
    ("HIMPORT DISCARDALL", "needs state of one connection"),
    ("HIMPORT PREPARE", "needs state of one connection"),
    ("HIMPORT SET", "needs state of one connection"),
    ("HOTKEYS", "only Redis and Tsubame have it"),
    ("HOTKEYS GET", "only Redis and Tsubame have it"),
    ("HOTKEYS RESET", "only Redis and Tsubame have it"),
    ("HOTKEYS START", "only Redis and Tsubame have it"),
    ("HOTKEYS STOP", "only Redis and Tsubame have it"),
    ("FT.DEL", "deprecated by Redis; see DEL"),
    ("FT.GET", "deprecated by Redis; see HGETALL"),
    ("FT.MGET", "deprecated by Redis; see HGETALL"),
    ("JSON.DEBUG", "container command"),
    ("JSON.DEBUG MEMORY", "see Client::memory_usage"),
    ("JSON.FORGET", "an alias of JSON.DEL"),
    ("JSON.NUMPOWBY", "not documented by Redis"),
    ("JSON.RESP", "deprecated by Redis; see JSON.GET"),
    ("INCREX", "only Redis and Tsubame have it"),
    ("LMOVEM", "only Redis and Tsubame have it"),
    ("BITCONVERT", "internal to servers"),
    ("BITROAROP", "internal to servers"),
    ("SADDEX", "only Redis and Tsubame have it"),
    ("SEXPIRE", "only Redis and Tsubame have it"),
    ("SEXPIREAT", "only Redis and Tsubame have it"),
    ("SEXPIRETIME", "only Redis and Tsubame have it"),
    ("SPERSIST", "only Redis and Tsubame have it"),
    ("SPEXPIRE", "only Redis and Tsubame have it"),
    ("SPEXPIREAT", "only Redis and Tsubame have it"),
    ("SPEXPIRETIME", "only Redis and Tsubame have it"),
    ("SPTTL", "only Redis and Tsubame have it"),
    ("STTL", "only Redis and Tsubame have it"),
    ("SDIFFCARD", "only Redis and Tsubame have it"),
    ("SUNIONCARD", "only Redis and Tsubame have it"),
    ("TRIMSLOTS", "internal to servers"),
    ("FT.ALIASLIST", "only Redis and Tsubame have it"),
    ("TS.NRANGE", "only Redis and Tsubame have it"),
    ("TS.NREVRANGE", "only Redis and Tsubame have it"),
    ("TS.QUERYLABELS", "only Redis and Tsubame have it"),
    ("TS.READ", "only Redis and Tsubame have it"),
    ("TS.SHARDQUERY", "internal to servers"),
    ("XACKDEL", "only Redis and Tsubame have it"),
    ("XCFGSET", "only Redis and Tsubame have it"),
    ("XDELEX", "only Redis and Tsubame have it"),
    ("XIDMPRECORD", "internal to servers"),
    ("XNACK", "only Redis and Tsubame have it"),
];

/// A command in `data/typed.txt`.
#[derive(Default)]
struct TypedCommand<'a> {
    /// For example, `GET get(key: key) -> Option<Bytes>`.
    declaration: String,
    name: String,
    blocking: bool,
    summary: &'a str,
    /// The function that starts the example's servers and its closure parameters, such as
    /// `with_cluster: client`.
    fixture: Option<&'a str>,
    example: Vec<&'a str>,
}

/// A module in `data/typed.txt`.
struct Module<'a> {
    name: &'a str,
    description: &'a str,
    commands: Vec<TypedCommand<'a>>,
    options: Vec<&'a str>,
}

fn parse_modules(text: &str) -> Vec<Module<'_>> {
    let mut modules: Vec<Module<'_>> = Vec::new();
    for line in text.lines().filter(|line| !line.starts_with('#') && !line.is_empty()) {
        if let Some(head) = line.strip_prefix("== ") {
            let (name, description) = head.split_once(": ").unwrap();
            modules.push(Module { name, description, commands: Vec::new(), options: Vec::new() });
            continue;
        }
        let module = modules.last_mut().unwrap();
        if let Some(rust) = line.strip_prefix('|') {
            module.options.push(rust.strip_prefix(' ').unwrap_or(rust));
        } else if let Some(rest) = line.strip_prefix("  ") {
            let command = module.commands.last_mut().unwrap();
            if let Some(code) = rest.strip_prefix("> ") {
                command.example.push(code);
            } else if let Some(fixture) = rest.strip_prefix("@ ") {
                command.fixture = Some(fixture);
            } else {
                command.summary = rest;
            }
        } else {
            let (blocking, line) = match line.strip_prefix('!') {
                Some(line) => (true, line),
                None => (false, line),
            };
            let (words, _) = line.split_once('(').unwrap();
            let (name, method) = words.rsplit_once(' ').unwrap();
            let rest = &line[words.len()..];
            let declaration =
                format!("{} {}", name.replace([' ', '-', '.'], "_"), with_parameters(method, rest));
            let name = name.to_owned();
            module.commands.push(TypedCommand {
                declaration,
                name,
                blocking,
                ..TypedCommand::default()
            });
        }
    }
    modules
}

/// Argument forms that accept one value or many. A generic parameter of the method distinguishes
/// the two.
const VARIADIC_FORMS: &[&str] = &[
    "keys",
    "args",
    "filter",
    "expiry",
    "items",
    "keys_n",
    "args_n",
    "pairs",
    "keyed",
    "keyed_n",
    "fields",
    "fields_pairs",
    "triples",
    "keyed_triples",
    "streams",
];

/// Adds the generic parameters: `del(keys: keys) -> u64` becomes `del<M>(keys: keys<M>) -> u64`.
fn with_parameters(method: &str, rest: &str) -> String {
    let (arguments, reply) = rest[1..].split_once(')').unwrap();
    let mut letters = ["M", "N"].into_iter();
    let mut parameters = Vec::new();
    let arguments: Vec<String> = arguments
        .split(", ")
        .map(|argument| match argument.split_once(": ") {
            Some((_, form)) if VARIADIC_FORMS.contains(&form) => {
                let letter = letters.next().expect("no command has three lists");
                parameters.push(letter);
                format!("{argument}<{letter}>")
            }
            _ => argument.to_owned(),
        })
        .collect();
    let parameters = match parameters[..] {
        [] => String::new(),
        _ => format!("<{}>", parameters.join(", ")),
    };
    format!("{method}{parameters}({}){reply}", arguments.join(", "))
}

/// Returns the source code of a module.
fn generate_module(module: &Module<'_>) -> String {
    let mut body = String::new();
    for (blocking, macro_name) in [(false, "commands"), (true, "blocking_commands")] {
        let mut commands = module.commands.iter().filter(|c| c.blocking == blocking).peekable();
        if commands.peek().is_none() {
            continue;
        }
        writeln!(body, "\n{macro_name}! {{").unwrap();
        for command in commands {
            let summary = command.summary;
            writeln!(body, "    /// `{}`: {summary}.\n    ///", command.name).unwrap();
            let fixture = command.fixture.unwrap_or("with_server: client");
            let (start, given) = fixture.split_once(": ").unwrap();
            body.push_str("    /// ```\n");
            writeln!(body, "    /// # tsubame_client_testing::{start}(async |{given}| {{").unwrap();
            command.example.iter().for_each(|code| writeln!(body, "    /// {code}").unwrap());
            writeln!(body, "    /// # Ok(()) }});\n    /// ```\n    {};", command.declaration)
                .unwrap();
        }
        body.push_str("}\n");
    }
    let options = module.options.join("\n");
    let all = format!("{body}{options}");
    let mut out = format!(
        "//! {}\n//!\n//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.\n\n",
        module.description
    );
    let has = |word: &str| all.contains(word);
    let collections: Vec<&str> =
        ["HashMap", "HashSet"].into_iter().filter(|name| has(&format!("{name}<"))).collect();
    match collections[..] {
        [] => {}
        [one] => writeln!(out, "use std::collections::{one};\n").unwrap(),
        _ => writeln!(out, "use std::collections::{{{}}};\n", collections.join(", ")).unwrap(),
    }
    if has("Bytes") {
        out.push_str("use bytes::Bytes;\n\n");
    }
    let (uses, rest): (Vec<&str>, Vec<&str>) =
        module.options.iter().partition(|line| line.starts_with("use "));
    // The imports are written in the order of rustfmt.
    let (crate_uses, uses): (Vec<&str>, Vec<&str>) =
        uses.iter().partition(|line| line.starts_with("use crate::"));
    uses.iter().for_each(|line| writeln!(out, "{line}").unwrap());
    let macros: Vec<&str> = ["blocking_commands", "commands", "options"]
        .into_iter()
        .filter(|name| has(&format!("\n{name}! {{")) || options.starts_with(&format!("{name}!")))
        .collect();
    match macros[..] {
        [one] => writeln!(out, "use super::{one};").unwrap(),
        _ => writeln!(out, "use super::{{{}}};", macros.join(", ")).unwrap(),
    }
    let crate_imports: Vec<&str> = [("Command", "Command<"), ("Value", "Value")]
        .into_iter()
        .filter(|(_, used)| has(used))
        .map(|(name, _)| name)
        .collect();
    if let [one] = crate_imports[..] {
        writeln!(out, "use crate::{one};").unwrap();
    }
    crate_uses.iter().for_each(|line| writeln!(out, "{line}").unwrap());
    if crate_imports.len() > 1 {
        writeln!(out, "use crate::{{{}}};", crate_imports.join(", ")).unwrap();
    }
    out.push_str(&body);
    let rest = rest.join("\n");
    let rest = rest.trim();
    if !rest.is_empty() {
        write!(out, "\n{rest}\n").unwrap();
    }
    out
}

#[test]
fn generated_typed_commands_are_up_to_date() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(root.join("data/typed.txt")).unwrap();
    for module in parse_modules(&text) {
        let path = root.join("src/commands").join(module.name).with_extension("rs");
        let text = generate_module(&module);
        if std::env::var_os("TSUBAME_BLESS").is_some() {
            std::fs::write(&path, &text).unwrap();
        }
        assert!(
            std::fs::read_to_string(&path).unwrap_or_default() == text,
            "{} is out of date with data/typed.txt; run this test with TSUBAME_BLESS=1",
            path.display()
        );
    }
}

/// Every command has a typed method, unless it is listed in `UNTYPED`.
#[test]
fn every_command_is_typed_or_exempt() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let typed = std::fs::read_to_string(root.join("data/typed.txt")).unwrap();
    let modules = parse_modules(&typed);
    let has = |name: &str| modules.iter().any(|m| m.commands.iter().any(|c| c.name == name));
    let command_data = std::fs::read_to_string(root.join("data/commands.tsv")).unwrap();
    let names: Vec<&str> =
        command_data.lines().skip(1).filter_map(|line| line.split('\t').next()).collect();
    for name in &names {
        let is_exempt = UNTYPED.iter().any(|(other, _)| other == name) || name.ends_with(" HELP");
        assert!(has(name) != is_exempt, "{name}: typed {}, exempt {is_exempt}", has(name));
    }
    for name in VOLATILE_READS {
        assert!(names.contains(name), "{name} is listed as a volatile read but does not exist");
    }
    for (name, _) in UNTYPED {
        assert!(names.contains(name), "{name} is listed in UNTYPED but does not exist");
    }
    for command in modules.iter().flat_map(|module| &module.commands) {
        assert!(names.contains(&command.name.as_str()), "{} does not exist", command.name);
        assert!(!command.example.is_empty(), "{} has no example", command.name);
    }
}
