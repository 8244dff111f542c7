//! Compares a server with default settings with Redis 8.8.
//!
//! Half of the cases are those for Valkey, without what Redis lacks. The others are derived from
//! the reference's `COMMAND DOCS`, so they have every option of the data commands, in any order.

use std::collections::BTreeSet;

use tsubame_storage::rdb::Checksum;

use super::generate::{Case, Command, Generator};
use super::templates::{self, Rule, Template};
use super::{CASE_COMMANDS, Mismatch, ServerPair, known_commands, run_case, run_generated_cases};
use crate::support::{AS_VALKEY, Reply, Server, redis};

const STEPS: usize = 60_000;

/// The groups of `COMMAND DOCS`, each with the token for its keys and the templates that fill them.
static GROUPS: &[(&str, &str, &[Template])] = &[
    ("bitmap", "$b", templates::BITMAPS),
    ("generic", "$k", templates::STRINGS),
    ("geo", "$g", templates::GEO),
    ("hash", "$h", templates::HASHES),
    ("hyperloglog", "$p", templates::HYPERLOGLOGS),
    ("list", "$l", templates::LISTS),
    ("set", "$t", templates::SETS),
    ("sorted-set", "$z", templates::ZSETS),
    ("stream", "$m", templates::STREAMS),
    ("string", "$s", templates::STRINGS),
];

/// Commands whose result is arbitrary for most arguments, or that need another server. The
/// handwritten templates and other tests cover their options.
const NOT_DERIVED: &[&str] = &[
    "dump",
    "hrandfield",
    "hscan",
    "migrate",
    "object",
    "pfdebug",
    "pfselftest",
    "randomkey",
    "restore",
    "scan",
    "sort",
    "sort_ro",
    "spop",
    "srandmember",
    "sscan",
    "wait",
    "waitaof",
    "xidmprecord",
    "zrandmember",
    "zscan",
];

#[test]
#[ignore = "needs Redis 8.8"]
fn redis_replies_agree_against_reference() {
    let pair = ServerPair::start_binary(redis(), &[], &[]);
    let generate = case_generator(&pair.reference);
    run_generated_cases(pair, STEPS, &mut run_redis_case, generate);
}

/// The identity of a replica does not change the effect of what its primary propagates.
#[test]
#[ignore = "needs Redis 8.8"]
fn replicas_with_the_other_identity_agree_against_reference() {
    const NO_DELAY: &[&str] = &["--repl-diskless-sync-delay", "0"];
    let pair = ServerPair::start_binary(redis(), NO_DELAY, NO_DELAY);
    let generate = case_generator(&pair.reference);
    let replicas = [&pair.candidate, &pair.reference].map(|primary| {
        let port = primary.port.to_string();
        let options = ["--enable-debug-command", "yes", "--replicaof", "127.0.0.1", &port];
        Server::start(&[AS_VALKEY, &options].concat())
    });
    let run = &mut |pair: &mut ServerPair, case: &Case| {
        // The other test compares the replies.
        run_case(pair, case);
        let [ours, theirs] = [(&pair.candidate, &replicas[0]), (&pair.reference, &replicas[1])]
            .map(|(primary, replica)| {
                let client = &mut primary.client();
                // This also removes the keys whose expiry time has passed.
                for db in 0..16 {
                    client.call(&["SELECT", &db.to_string()]);
                    client.call(&["SCAN", "0", "COUNT", "10000"]);
                }
                client.call(&["SET", "end", "of the case"]);
                assert_eq!(
                    client.call(&["WAIT", "1", "60000"]),
                    Reply::Int(1),
                    "{}",
                    replica.log()
                );
                replica.client().call(&["DEBUG", "DIGEST"]).to_string()
            });
        let primary = pair.candidate.client().call(&["DEBUG", "DIGEST"]).to_string();
        let index = case.commands.len() - 1;
        let candidate = format!("{primary}, and {ours} on its replica");
        // The replicas of Redis itself diverge after these commands; see `findings/`.
        let may_differ = case.commands.iter().any(|command| {
            let has = |word: &str| command.args.iter().any(|arg| arg == word.as_bytes());
            has("OVERFLOW") && has("FAIL") || has("~") && (has("DELREF") || has("ACKED"))
        });
        (ours != primary || ours != theirs && !may_differ).then_some(Mismatch {
            index,
            candidate,
            reference: theirs,
        })
    };
    run_generated_cases(pair, STEPS / 3, run, generate);
}

#[test]
#[ignore = "needs Redis 8.8"]
fn commands_and_options_are_documented_against_reference() {
    fn collect(doc: &Reply, found: &mut BTreeSet<String>) {
        for (name, command) in entries(Some(doc)) {
            let name = name.to_lowercase();
            collect(field(command, "subcommands").unwrap_or(&Reply::Null), found);
            let mut pending = vec![command];
            while let Some(argument) = pending.pop() {
                found.insert(format!("{name} {}", text(argument, "token").to_uppercase()));
                pending.extend(items(field(argument, "arguments")));
            }
        }
    }
    let servers = [Server::start(&[]), Server::start_binary(&redis(), &[])];
    let [ours, theirs] = servers.each_ref().map(|server| {
        let mut found = BTreeSet::new();
        collect(&command_docs(server), &mut found);
        // Each server has its own protocol for moving slots.
        found.retain(|it| !it.starts_with("cluster|syncslots "));
        found
    });
    assert!(theirs.len() > 800, "{}", theirs.len());
    assert_eq!(Vec::from_iter(theirs.difference(&ours)), Vec::<&String>::new());
}

pub(super) fn run_redis_case(pair: &mut ServerPair, case: &Case) -> Option<Mismatch> {
    // Changes are counted as in Valkey. That counter is compared last, so it hides nothing else.
    run_case(pair, case).filter(|it| !it.reference.starts_with("rdb_changes_since_last_save"))
}

pub(super) fn case_generator(reference: &Server) -> impl Fn(u64) -> Case + use<> {
    let docs = command_docs(reference);
    let derived: Vec<_> =
        GROUPS.iter().map(|(group, key, _)| derive_templates(&docs, group, key)).collect();
    let mut known = known_commands();
    known.retain(|command| {
        let mut names = command.name.to_lowercase();
        let container = field(&docs, names.split(' ').next().unwrap_or_default());
        names = names.replace(' ', "|");
        container.is_some_and(|doc| {
            !names.contains('|')
                || field(doc, "subcommands").and_then(|it| field(it, &names)).is_some()
        })
    });
    move |seed| {
        let mut generator = Generator::new(seed, &known);
        let group = (seed / 4) as usize % GROUPS.len();
        let mut case = match seed % 4 {
            0 | 1 => generator.case(CASE_COMMANDS),
            variant => {
                let commands =
                    generator.commands(&[&derived[group], GROUPS[group].2], CASE_COMMANDS);
                Case { resp3: variant == 3, commands }
            }
        };
        case.commands.retain_mut(adapt);
        case
    }
}

/// Adapts a command to Redis. Returns `false` if it uses an addition of Valkey, which the candidate
/// accepts, or meets a difference that `docs/compatibility.md` lists.
fn adapt(command: &mut Command) -> bool {
    let words: Vec<_> =
        command.args.iter().map(|arg| String::from_utf8_lossy(arg).to_uppercase()).collect();
    let is_script = words[0].starts_with("EVAL");
    if is_script && words.get(1).is_some_and(|body| body.contains("SERVER")) {
        return false;
    }
    let start = if is_script && words.len() > 3 && words[2] == "0" { 3 } else { 0 };
    // A write takes only the floats that Valkey's replicas can parse. SORT may read any value.
    let is_read =
        ["ZCOUNT", "ZRANGE", "ZRANGEBYSCORE", "ZUNION", "GEOSEARCH"].contains(&&*words[start]);
    if !is_read && words.iter().any(|word| word.starts_with("0X") || word == " 1") {
        return false;
    }
    if words[start] == "RESTORE" {
        return command.args.iter_mut().all(adapt_payload);
    }
    let has = |word: &str| words[start + 1..].iter().any(|it| it == word);
    let is_invalid_digest = |pair: &[String]| pair[0].starts_with("IFD") && pair[1].len() != 16;
    match words[start].as_str() {
        "DELIFEQ" => false,
        // Other tests compare these.
        "AUTH" | "COMMAND" | "DEBUG" | "DUMP" | "HELLO" => false,
        "CLIENT" => !has("REPLY"),
        // Redis sends two replies if it rejects a digest after it has read the old value.
        "SET" if has("GET") && words.windows(2).any(is_invalid_digest) => false,
        // Redis accepts two conditions in some orders.
        "SET" => {
            words.iter().filter(|it| it.starts_with("IF") || *it == "NX" || *it == "XX").count() < 2
        }
        "GEOSEARCH" | "GEOSEARCHSTORE" => !has("BYPOLYGON"),
        "HSETEX" => !has("NX") && !has("XX"),
        "BITCOUNT" => words.len() - start != 3,
        "OBJECT" if has("ENCODING") => {
            let has_scripts = is_script || command.rule == Rule::EncodingAfterScript;
            command.rule = Rule::EncodingInRedis { has_scripts };
            true
        }
        "ZSCAN" => !has("NOSCORES"),
        _ => true,
    }
}

/// Gives a valid payload a version that Redis reads. Returns `false` if its type is Valkey's own.
pub(super) fn adapt_payload(arg: &mut Vec<u8>) -> bool {
    const VALKEY_HASH: u8 = 22;
    if let Some(at) = arg.len().checked_sub(10)
        && arg[at + 2..] == Checksum::compute(&arg[..at + 2]).to_le_bytes()
    {
        arg.splice(at.., [11, 0]);
        arg.extend(Checksum::compute(arg).to_le_bytes());
        return arg[0] != VALKEY_HASH;
    }
    true
}

// Templates from COMMAND DOCS ---------------------------------------------------------------------

fn derive_templates(docs: &Reply, group: &str, key: &str) -> Vec<Template> {
    let mut derived = Vec::new();
    for (name, doc) in entries(Some(docs)).filter(|(_, doc)| text(doc, "group") == group) {
        if NOT_DERIVED.contains(&name.as_str()) {
            continue;
        }
        let mut commands = Vec::from_iter(entries(field(doc, "subcommands")));
        commands.retain(|(name, _)| !name.ends_with("|help"));
        if commands.is_empty() {
            commands.push((name, doc));
        }
        for (name, doc) in commands {
            let name = name.to_uppercase().replace('|', " ");
            let key = if name.contains("LEX") { "$x" } else { key };
            let parts = Arguments { command: &name, key }.list(items(field(doc, "arguments")));
            for text in [parts.join(" "), in_any_order(&parts)] {
                let text = format!("{name} {text}").leak();
                derived.push(Template { weight: 1, rule: rule_of(&name), text });
            }
        }
    }
    assert!(derived.len() > 4, "the group {group} has no commands");
    derived
}

/// Lets the optional parts repeat, and precede or follow the required ones.
fn in_any_order(parts: &[String]) -> String {
    let first = parts.iter().position(|part| part.starts_with('[')).unwrap_or(parts.len());
    let (optional, required): (Vec<_>, Vec<_>) =
        parts[first..].iter().map(String::as_str).partition(|part| part.starts_with('['));
    let choices = Vec::from_iter(optional.iter().map(|part| &part[1..part.len() - 1])).join("|");
    format!(
        "{} [ {{ ( {choices} ) }} ] {} [ {{ ( {choices} ) }} ]",
        parts[..first].join(" "),
        required.join(" ")
    )
}

fn rule_of(command: &str) -> Rule {
    match command {
        "HGETALL" => Rule::Pairs,
        "HKEYS" | "HVALS" | "KEYS" | "SDIFF" | "SINTER" | "SMEMBERS" | "SUNION" => Rule::Multiset,
        "XINFO CONSUMERS" | "XINFO STREAM" | "XPENDING" | "XREADGROUP" => Rule::IgnoreTimes,
        _ if command.ends_with("EXPIRETIME") => Rule::ExpiryTime,
        _ if command.ends_with("TTL") => Rule::Ttl,
        _ => Rule::Exact,
    }
}

/// Translates the documented arguments of one command.
struct Arguments<'a> {
    command: &'a str,
    /// The token for its keys.
    key: &'a str,
}

impl Arguments<'_> {
    fn list(&self, arguments: &[Reply]) -> Vec<String> {
        let (mut parts, mut arguments) = (Vec::new(), arguments.iter());
        while let Some(argument) = arguments.next() {
            let (token, name) = (text(argument, "token"), text(argument, "name"));
            let has_flag =
                |flag: &str| items(field(argument, "flags")).contains(&Reply::Simple(flag.into()));
            let value = self.value(argument);
            // With `*`, the servers would generate different IDs.
            let token = if token == "*" { "#new".to_owned() } else { token };
            let part = if ["numkeys", "numfields", "numids"].contains(&name.as_str()) {
                let item = self.value(arguments.next().expect("a count precedes its items"));
                format!("{token} ( 1 {item} | 1 {item} | 2 {item} {item} | #cnt {item} )")
            } else if name == "streams" {
                format!("{token} ( $m ( #id | > ) | $m $m #id ( #id | > | $ ) )")
            } else if has_flag("multiple_token") {
                format!("{{ {token} {value} }}")
            } else if has_flag("multiple") {
                format!("{token} {{ {value} }}")
            } else {
                format!("{token} {value}")
            };
            parts.push(if has_flag("optional") { format!("[ {part} ]") } else { part });
        }
        parts
    }

    /// Returns the template of an argument without its token.
    fn value(&self, argument: &Reply) -> String {
        let (name, children) = (text(argument, "name"), items(field(argument, "arguments")));
        let is_stream = self.key == "$m";
        let value = match (text(argument, "type").as_str(), name.as_str()) {
            ("oneof", _) => return format!("( {} )", self.list(children).join(" | ")),
            ("block", _) => return self.list(children).join(" "),
            ("pure-token", _) => "",
            ("key", _) => self.key,
            ("pattern", _) => "#pat",
            ("unix-time", _) if name.contains("milli") => "#ms",
            ("unix-time", _) => "#at",
            (_, "timeout") => "#wait",
            (_, "milliseconds") if is_stream => "1",
            (_, "min-idle-time" | "ms") => "( 0 | 10000000 )",
            (_, "seconds" | "milliseconds") => "#secs",
            (_, "longitude") => "#lon",
            (_, "latitude") => "#lat",
            (_, "radius" | "width" | "height") => "#far",
            (_, "offset") if self.key == "$b" => "#bit",
            (_, "offset") if self.key == "$s" => "#offset",
            (_, "encoding") => "#int",
            (_, "db" | "destination-db") => "#db",
            (_, "group") => "#group",
            (_, "consumer") => "#consumer",
            (_, "min" | "max") if self.key == "$x" => "#lex",
            (_, "min" | "max") | ("string", "start" | "stop") if self.key == "$z" => "#bound",
            ("string", "id") if self.command == "XADD" => "#new",
            ("string", "start") => "#start",
            ("string", "end") => "#end",
            ("string", _) if is_stream && (name.ends_with("id") || name == "threshold") => "#id",
            ("string", _) if name.ends_with("digest") => "( e6c632b61e964e1f | 0000000000000000 )",
            ("string", "field" | "member" | "member1" | "member2") => "#mem",
            ("integer", _) => "#idx",
            ("double", _) => "#score",
            _ => "#v",
        };
        value.to_owned()
    }
}

pub(super) fn command_docs(server: &Server) -> Reply {
    let client = &mut server.client();
    client.call(&["HELLO", "3"]);
    client.call(&["COMMAND", "DOCS"])
}

pub(super) fn entries(map: Option<&Reply>) -> impl Iterator<Item = (String, &Reply)> {
    let mut pairs = Vec::new();
    if let Some(Reply::Map(entries)) = map {
        for (name, value) in entries {
            let Reply::Bulk(name) = name else { panic!("{name} is not a name") };
            pairs.push((String::from_utf8_lossy(name).into_owned(), value));
        }
    }
    // The order of the reply differs from run to run, and a seed must not depend on it.
    pairs.sort();
    pairs.into_iter()
}

pub(super) fn field<'a>(map: &'a Reply, name: &str) -> Option<&'a Reply> {
    entries(Some(map)).find_map(|(key, value)| (key == name).then_some(value))
}

pub(super) fn items(list: Option<&Reply>) -> &[Reply] {
    match list {
        Some(Reply::Array(items) | Reply::Set(items)) => items,
        _ => &[],
    }
}

pub(super) fn text(map: &Reply, name: &str) -> String {
    match field(map, name) {
        Some(Reply::Bulk(text)) => String::from_utf8_lossy(text).into_owned(),
        _ => String::new(),
    }
}
