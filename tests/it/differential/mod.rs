//! The differential test: sends the same random commands to two servers and compares their replies,
//! keyspace events and counters.
//!
//! The candidate is the server under test. The reference is Valkey 9.1, which `TSUBAME_REFERENCE`
//! names, or Redis 8.8 in the `redis` module. The `propagation` module compares what both servers
//! write to replicas and the AOF. A failing case is shrunk to the few commands that still show the
//! difference.
//!
//! * `TSUBAME_DIFF_STEPS`: the number of commands.
//! * `TSUBAME_DIFF_SEED`: the first seed, a number or `random`.
//! * `TSUBAME_DIFF_FAILURES`: how many distinct commands may fail before the run stops.

mod acl;
mod change_feed;
mod compare;
mod generate;
mod group;
mod hit_ratio;
mod key_access;
mod observe;
mod propagation;
mod redis;
#[cfg(target_os = "linux")]
mod redis_process;
mod rewrites;
mod shrink;
mod templates;

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use self::generate::{Case, Command, Generator, KnownCommand};
use self::observe::Observer;
use self::templates::Rule;
use crate::support::{AS_VALKEY, COMPACT_ALL, Client, DEMOTE_ALL, Reply, Server, encode, valkey};

const CASE_COMMANDS: usize = 150;
/// Number of requests in flight. They are far smaller than the socket buffers, so neither side
/// blocks.
const CHUNK_COMMANDS: usize = 40;
/// Valkey checks timeouts on its timer, so at 10 Hz every BLPOP would take 100 ms. Small stream
/// nodes make approximate trimming observable.
const OPTIONS: &[&str] = &[
    "--hz",
    "500",
    "--enable-debug-command",
    "yes",
    "--notify-keyspace-events",
    "EAmn",
    "--stream-node-max-entries",
    "5",
];
const STEPS_DEFAULT: usize = 100_000;
const SHRINK_TIMEOUT: Duration = Duration::from_secs(6);

/// Commands of the reference table that are left out of the arity and metadata checks. Remove an
/// entry once the command matches the reference.
const EXCLUDED: &[&str] = &[
    "MIGRATE",
    "WAIT",
    "WAITAOF",
    "CLIENT TRACKING",
    "CLIENT CACHING",
    "CLIENT IMPORT-SOURCE",
    "CLIENT CAPA",
    "CLIENT TRACKINGINFO",
    "CLIENT GETREDIR",
    "SCRIPT DEBUG",
];
/// Commands whose COMMAND metadata differs: they have an excluded subcommand, or options from Redis
/// 8.2.
const METADATA_DIFFERS: &[&str] = &["CLIENT", "SCRIPT", "XADD", "XTRIM"];
const GROUPS: &[&str] = &[
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "generic",
    "list",
    "hash",
    "set",
    "sorted-set",
    "sorted_set",
    "transactions",
    "scripting",
    "connection",
    "pubsub",
    "stream",
];

fn known_commands() -> Vec<KnownCommand> {
    let table = include_str!("../../data/commands-valkey-9.1.2.tsv");
    let known: Vec<_> = table
        .lines()
        .skip(1)
        .filter_map(|line| {
            let columns: Vec<&str> = line.split('\t').collect();
            let (name, arity, group) = (columns[0], columns[2], columns[9]);
            let excluded = METADATA_DIFFERS.contains(&name)
                || EXCLUDED
                    .iter()
                    .any(|excluded| name == *excluded || name.starts_with(&format!("{excluded} ")));
            let arity = arity.parse().expect("the table has an arity in every row");
            (GROUPS.contains(&group) && !excluded)
                .then(|| KnownCommand { name: name.to_uppercase(), arity })
        })
        .collect();
    assert!(known.len() > 150, "the command table is incomplete");
    known
}

/// The two servers. A server that exits is restarted, so that a crash counts as a single mismatch.
struct ServerPair {
    reference_binary: PathBuf,
    candidate_options: Vec<&'static str>,
    reference_options: Vec<&'static str>,
    candidate: Server,
    reference: Server,
}

impl ServerPair {
    fn start(reference_options: &[&'static str]) -> Self {
        Self::start_with(&[], reference_options)
    }

    /// Starts Valkey, and a candidate with its identity.
    fn start_with(candidate_options: &[&'static str], reference_options: &[&'static str]) -> Self {
        Self::start_binary(valkey(), &[AS_VALKEY, candidate_options].concat(), reference_options)
    }

    /// Starts both servers with these options in addition to `OPTIONS`.
    fn start_binary(
        reference_binary: PathBuf,
        candidate_options: &[&'static str],
        reference_options: &[&'static str],
    ) -> Self {
        let candidate_options = [OPTIONS, candidate_options].concat();
        let reference_options = [OPTIONS, reference_options].concat();
        let candidate = Server::start(&candidate_options);
        let reference = Server::start_binary(&reference_binary, &reference_options);
        ServerPair { reference_binary, candidate_options, reference_options, candidate, reference }
    }

    fn restart_if_exited(&mut self) {
        if self.candidate.has_exited() {
            println!("the candidate exited; its log:\n{}", self.candidate.log());
            self.candidate = Server::start(&self.candidate_options);
        }
        if self.reference.has_exited() {
            self.reference = Server::start_binary(&self.reference_binary, &self.reference_options);
        }
    }
}

/// The first command of a case whose replies differ.
#[derive(Debug, Clone)]
struct Mismatch {
    index: usize,
    candidate: String,
    reference: String,
}

/// The connection to one server during a case.
struct Connection {
    client: Client,
}

impl Connection {
    fn open(port: u16, resp3: bool) -> io::Result<Self> {
        let mut client = Client::connect(port)?;
        client.send(&["FLUSHALL"])?;
        client.read()?;
        client.send(&["SCRIPT", "FLUSH"])?;
        client.read()?;
        if resp3 {
            client.send(&["HELLO", "3"])?;
            client.read()?;
        }
        Ok(Connection { client })
    }

    /// Sends `request` and reads up to `count` replies. The last element is `Err` if the connection
    /// failed.
    fn exchange(&mut self, request: &[u8], count: usize) -> Vec<Result<Reply, String>> {
        let mut replies = Vec::with_capacity(count);
        if let Err(error) = self.client.send_raw(request) {
            return vec![Err(format!("(no reply: {error})"))];
        }
        for _ in 0..count {
            let reply = self.client.read().map_err(|error| format!("(no reply: {error})"));
            let stopped = reply.is_err();
            replies.push(reply);
            if stopped {
                break;
            }
        }
        replies
    }
}

/// Runs a case on both servers and returns the first mismatch, if any.
type RunCase<'a> = dyn FnMut(&mut ServerPair, &Case) -> Option<Mismatch> + 'a;

/// Runs a case on both servers. Returns `None` if they agree throughout.
fn run_case(pair: &mut ServerPair, case: &Case) -> Option<Mismatch> {
    pair.restart_if_exited();
    let open = |port| {
        Connection::open(port, case.resp3).map_err(|error| format!("(no connection: {error})"))
    };
    let (mut candidate, mut reference) =
        match (open(pair.candidate.port), open(pair.reference.port)) {
            (Ok(candidate), Ok(reference)) => (candidate, reference),
            (Err(candidate), _) => {
                return Some(Mismatch { index: 0, candidate, reference: String::new() });
            }
            (_, Err(reference)) => {
                return Some(Mismatch { index: 0, candidate: String::new(), reference });
            }
        };
    let observers = Observer::start(pair.candidate.port)
        .and_then(|ours| Ok((ours, Observer::start(pair.reference.port)?)));
    let mut queued = Vec::new();
    let mut inside_multi = false;
    for (chunk_number, chunk) in case.commands.chunks(CHUNK_COMMANDS).enumerate() {
        let mut request = Vec::new();
        // For each reply, the offset of its command in the chunk. `None` marks an OBJECT ENCODING
        // probe for the next command.
        let mut plan: Vec<Option<usize>> = Vec::new();
        for (offset, command) in chunk.iter().enumerate() {
            let name = command.args[0].to_ascii_uppercase();
            let by_encoding = matches!(command.rule, Rule::MultisetIfTable | Rule::PairsIfTable);
            if by_encoding && !inside_multi && command.args.len() > 1 {
                encode(&mut request, &[b"OBJECT".as_slice(), b"ENCODING", &command.args[1]]);
                plan.push(None);
            }
            encode(&mut request, &command.args);
            plan.push(Some(offset));
            match name.as_slice() {
                b"MULTI" if command.args.len() == 1 => inside_multi = true,
                // With an extra argument, EXEC fails but still ends the transaction.
                b"EXEC" => inside_multi = false,
                b"DISCARD" if command.args.len() == 1 => inside_multi = false,
                _ => {}
            }
        }
        let ours = candidate.exchange(&request, plan.len());
        let theirs = reference.exchange(&request, plan.len());
        let mut table_encoded = false;
        for (position, step) in plan.iter().enumerate() {
            let missing = || Err("(the connection was already closed)".to_owned());
            let ours = ours.get(position).cloned().unwrap_or_else(missing);
            let theirs = theirs.get(position).cloned().unwrap_or_else(missing);
            let Some(offset) = step else {
                // Redis sorts a `listpackex` by expiry time. The candidate has a table there.
                let encodings = ["hashtable", "listpackex"].map(|it| Ok(Reply::Bulk(it.into())));
                table_encoded = encodings.contains(&theirs);
                continue;
            };
            let command = &chunk[*offset];
            let rule = resolve_rule(command.rule, table_encoded, &theirs);
            let is_same = match (&ours, &theirs) {
                (Ok(ours), Ok(theirs)) => replies_agree(command, rule, &mut queued, ours, theirs),
                _ => false,
            };
            if !is_same {
                let show = |reply: &Result<Reply, String>| match reply {
                    Ok(reply) => reply.to_string(),
                    Err(error) => error.clone(),
                };
                let index = chunk_number * CHUNK_COMMANDS + offset;
                return Some(Mismatch { index, candidate: show(&ours), reference: show(&theirs) });
            }
            table_encoded = false;
        }
    }
    let observed = observers.and_then(|(ours, theirs)| Ok((ours.finish()?, theirs.finish()?)));
    let (ours, theirs) = observed.unwrap_or_else(|error| (vec![error.to_string()], Vec::new()));
    let (candidate, reference) = observe::first_difference(&ours, &theirs)?;
    Some(Mismatch { index: case.commands.len() - 1, candidate, reference })
}

/// Resolves the `…IfTable` rules for this reply. Inside MULTI the encoding is not known in advance,
/// so the order is ignored.
fn resolve_rule(rule: Rule, table_encoded: bool, theirs: &Result<Reply, String>) -> Rule {
    let queued = *theirs == Ok(Reply::Simple(b"QUEUED".to_vec()));
    match rule {
        Rule::MultisetIfTable if table_encoded || queued => Rule::Multiset,
        Rule::PairsIfTable if table_encoded || queued => Rule::Pairs,
        other => other,
    }
}

/// Compares two replies. Each element of an EXEC reply is compared under the rule of its queued
/// command.
fn replies_agree(
    command: &Command,
    rule: Rule,
    queued: &mut Vec<Rule>,
    ours: &Reply,
    theirs: &Reply,
) -> bool {
    let name = command.args[0].to_ascii_uppercase();
    if *theirs == Reply::Simple(b"QUEUED".to_vec()) {
        queued.push(rule);
        return ours == theirs;
    }
    if name == b"EXEC" || name == b"DISCARD" {
        let rules = std::mem::take(queued);
        if let (Reply::Array(ours), Reply::Array(theirs)) = (ours, theirs)
            && rules.len() == theirs.len()
            && ours.len() == theirs.len()
        {
            return rules
                .iter()
                .zip(ours.iter().zip(theirs))
                .all(|(rule, (a, b))| compare::agree(*rule, a, b));
        }
        return ours == theirs;
    }
    compare::agree(rule, ours, theirs)
}

/// Formats a command in redis-cli syntax.
fn format_command(command: &Command) -> String {
    let quote = |arg: &Vec<u8>| {
        let is_plain = !arg.is_empty()
            && arg.iter().all(|byte| byte.is_ascii_graphic() && !b"\"'\\".contains(byte));
        let text = if arg.len() > 400 { &arg[..400] } else { arg };
        let truncated =
            if arg.len() > 400 { format!("...({} bytes)", arg.len()) } else { String::new() };
        if is_plain {
            format!("{}{truncated}", String::from_utf8_lossy(text))
        } else {
            format!("\"{}{truncated}\"", text.escape_ascii().to_string().replace("\\'", "'"))
        }
    };
    command.args.iter().map(quote).collect::<Vec<_>>().join(" ")
}

fn env_number(name: &str, default: usize) -> usize {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name} must be a number")),
        Err(_) => default,
    }
}

fn first_seed() -> u64 {
    match std::env::var("TSUBAME_DIFF_SEED").as_deref() {
        Ok("random") => u64::from(rand::random::<u32>()),
        Ok(text) => text.parse().expect("TSUBAME_DIFF_SEED is a number or `random`"),
        Err(_) => 1,
    }
}

#[test]
#[ignore = "needs valkey-server"]
fn replies_agree_against_reference() {
    run_cases(ServerPair::start(&[]), STEPS_DEFAULT, &mut run_case);
}

#[test]
#[ignore = "needs valkey-server"]
fn compressed_lists_agree_against_reference() {
    let pair = ServerPair::start(&[]);
    for server in [&pair.candidate, &pair.reference] {
        let settings = ["CONFIG", "SET", "list-max-listpack-size", "4", "list-compress-depth", "1"];
        assert_eq!(server.client().call(&settings).to_string(), "+OK");
    }
    run_cases(pair, STEPS_DEFAULT / 4, &mut run_case);
}

#[test]
#[ignore = "needs valkey-server"]
fn cold_values_agree_against_reference() {
    run_cases(ServerPair::start_with(DEMOTE_ALL, &[]), STEPS_DEFAULT / 10, &mut run_case);
}

#[test]
#[ignore = "needs valkey-server"]
fn compact_values_agree_against_reference() {
    let defrag = ["--active-defrag-ignore-bytes", "1", "--active-defrag-threshold-lower", "0"];
    for (others, steps) in [(&defrag[..], STEPS_DEFAULT / 4), (DEMOTE_ALL, STEPS_DEFAULT / 20)] {
        run_cases(
            ServerPair::start_with(&[COMPACT_ALL, others].concat(), &[]),
            steps,
            &mut run_case,
        );
    }
}

#[test]
#[ignore = "needs valkey-server"]
fn cold_nodes_agree_against_reference() {
    let pair = ServerPair::start_with(DEMOTE_ALL, &[]);
    for server in [&pair.candidate, &pair.reference] {
        let settings = "CONFIG SET list-max-listpack-size 2 stream-node-max-entries 2";
        assert_eq!(server.client().call(&Vec::from_iter(settings.split(' '))).to_string(), "+OK");
    }
    run_cases(pair, STEPS_DEFAULT / 10, &mut run_case);
}

fn run_cases(pair: ServerPair, steps: usize, run: &mut RunCase<'_>) {
    let known = known_commands();
    run_generated_cases(pair, steps, run, |seed| Generator::new(seed, &known).case(CASE_COMMANDS));
}

/// Runs cases on both servers until enough commands were sent or the failure limit is reached.
fn run_generated_cases(
    mut pair: ServerPair,
    steps: usize,
    run: &mut RunCase<'_>,
    generate: impl Fn(u64) -> Case,
) {
    let steps = env_number("TSUBAME_DIFF_STEPS", steps);
    let failures_max = env_number("TSUBAME_DIFF_FAILURES", 1);
    let first_seed = first_seed();
    let started = Instant::now();
    let (mut sent, mut seed) = (0, first_seed);
    let mut failures = BTreeSet::new();
    while sent < steps && failures.len() < failures_max {
        let case = generate(seed);
        if let Some(mismatch) = run(&mut pair, &case) {
            report(&mut pair, run, seed, &case, &mismatch, &mut failures);
        }
        sent += case.commands.len();
        seed += 1;
    }
    println!("{sent} commands from seed {first_seed} in {:.1} s", started.elapsed().as_secs_f64());
    assert!(
        failures.is_empty(),
        "the servers differ for: {}",
        failures.into_iter().collect::<Vec<_>>().join(", ")
    );
}

/// Shrinks a failing case and prints it, at most once per command name.
fn report(
    pair: &mut ServerPair,
    run: &mut RunCase<'_>,
    seed: u64,
    case: &Case,
    mismatch: &Mismatch,
    failures: &mut BTreeSet<String>,
) {
    let name = |command: &Command| {
        let first = String::from_utf8_lossy(&command.args[0]).to_uppercase();
        // A script that only forwards a command is named after that command.
        match (first.as_str(), command.args.get(3)) {
            ("EVAL" | "EVAL_RO", Some(inner)) if command.args[2] == b"0" => {
                format!("{first} of {}", String::from_utf8_lossy(inner).to_uppercase())
            }
            _ => first,
        }
    };
    if failures.contains(&name(&case.commands[mismatch.index])) {
        return;
    }
    let deadline = Instant::now() + SHRINK_TIMEOUT;
    let head = Case { resp3: case.resp3, commands: case.commands[..=mismatch.index].to_vec() };
    let shrunk =
        shrink::shrink(head, |case| Instant::now() < deadline && run(pair, case).is_some());
    let (shown, mismatch) = match run(pair, &shrunk) {
        Some(mismatch) => (&shrunk, mismatch),
        None => (case, mismatch.clone()),
    };
    if !failures.insert(name(&shown.commands[mismatch.index])) {
        return;
    }
    println!("\nseed {seed}, RESP{}:", if case.resp3 { 3 } else { 2 });
    for command in &shown.commands[..=mismatch.index] {
        println!("    {}", format_command(command));
    }
    let truncate = |text: &str| text.chars().take(600).collect::<String>();
    println!(
        "  candidate: {}\n  reference: {}",
        truncate(&mismatch.candidate),
        truncate(&mismatch.reference)
    );
}
