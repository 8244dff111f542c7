//! Tests of `tsubame import`. The guide `importing.md` covers its basic use.

mod failures;
mod following;
mod preflight;
mod sources;

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use super::cluster::{self, address, addresses, finish, start_nodes};
use crate::migration::slots::run;
use crate::support::Server;

/// The rules of the guide. They deny `CONFIG`, `DEBUG`, `PSYNC` and all writes.
const MANAGED: &str = "~* &* +@read +@connection +@pubsub +info +function|list +cluster|nodes \
    +cluster|info +cluster|shards +cluster|slots";
/// Selects the user of [`restrict`].
const USER: &str = "--source-user importer";
const DEBUG: &[&str] = &["--enable-debug-command", "yes"];

fn spawn(target: &Server, source: &Server, options: &str) -> Child {
    spawn_line(&format!("{} --from {} {options}", address(target), address(source)))
}

fn spawn_line(line: &str) -> Child {
    spawn_with(Command::new(Server::binary()), line)
}

fn spawn_with(mut command: Command, line: &str) -> Child {
    command.args(["import", "--json", "--timeout", "60"]).args(line.split_whitespace());
    command.envs(line.contains(USER).then_some(("TSUBAME_SOURCE_AUTH", "secret")));
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the tool starts")
}

#[track_caller]
pub(crate) fn succeed(target: &Server, source: &Server, options: &str) -> Value {
    succeeded(finish(spawn(target, source, options)))
}

#[track_caller]
pub(crate) fn fail(target: &Server, source: &Server, options: &str, cause: &str) -> Value {
    failed(finish(spawn(target, source, options)), cause)
}

#[track_caller]
fn succeeded(report: Value) -> Value {
    assert!(report["error"].is_null(), "{report:#}");
    report
}

#[track_caller]
fn failed(report: Value, cause: &str) -> Value {
    assert!(report["error"].as_str().is_some_and(|it| it.contains(cause)), "{report:#}");
    report
}

/// Starts the tool with `--follow`, and waits until it has copied all keys.
#[track_caller]
pub(crate) fn follow(target: &Server, source: &Server, options: &str) -> Child {
    let mut tool = spawn(target, source, &format!("--follow {options}"));
    expect_prompt(&mut tool, "in sync");
    tool
}

#[track_caller]
fn expect_prompt(tool: &mut Child, text: &str) {
    let (errors, mut prompt) = (tool.stderr.as_mut().expect("a pipe"), String::new());
    // A larger buffer could swallow the next prompt.
    _ = BufReader::with_capacity(1, errors.by_ref()).read_line(&mut prompt);
    assert!(prompt.contains(text), "{prompt}");
}

/// Creates the user of [`USER`], with the rules of [`MANAGED`] and then `rules`.
fn restrict(source: &Server, rules: &str) {
    let line = format!("ACL SETUSER importer reset on >secret {MANAGED} {rules}");
    run(&mut source.client(), line.trim_end());
}

fn start_cluster<const N: usize>() -> [Server; N] {
    let nodes = start_nodes();
    cluster::succeed(&format!("create --replicas 0 {}", addresses(&nodes)));
    nodes
}

#[track_caller]
fn write(server: &Server, lines: &[&str]) {
    let mut client = server.client();
    lines.iter().for_each(|line| _ = run(&mut client, line));
}

/// Runs a Lua script without keys.
#[track_caller]
fn eval(server: &Server, script: &str) {
    let reply = server.client().call(&["EVAL", &format!("{script} return 1"), "0"]);
    assert_eq!(reply.to_string(), ":1");
}

/// Returns the names of the keys that a report lists as losses.
fn lost_keys(report: &Value) -> Vec<&str> {
    let keys = report["losses"]["keys"].as_array().expect("a list of keys");
    keys.iter().filter_map(|loss| loss["key"].as_str()).collect()
}

/// Returns the digest of each key of one database of a standalone server or a cluster.
fn digests(nodes: &[Server], database: &str) -> Vec<String> {
    let mut all = Vec::new();
    for node in nodes {
        let mut client = node.client();
        run(&mut client, &format!("SELECT {database}"));
        let keys = run(&mut client, "KEYS *");
        for key in keys.split('"').skip(1).step_by(2) {
            all.push(format!("{key} {}", run(&mut client, &format!("DEBUG DIGEST-VALUE {key}"))));
        }
    }
    all.sort();
    all
}
