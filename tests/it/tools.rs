//! Tests of the command lines of the tools: usage texts, exit codes and completions.

use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::support::{Server, wait_until};

/// Runs the binary under the name `program`. Returns the exit code, standard output and standard
/// error.
fn run_as(program: &str, line: &str) -> (Option<i32>, String, String) {
    let mut command = Command::new(Server::binary());
    command.arg0(program).args(line.split_whitespace()).env("REDISCLI_AUTH", "pw");
    let output = command.output().expect("failed to run the tool");
    let text = |bytes| String::from_utf8(bytes).expect("the output should be UTF-8");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

fn run(line: &str) -> (Option<i32>, String, String) {
    run_as("tsubame", line)
}

#[test]
fn every_tool_has_help_and_is_listed() {
    let (overview, script) = (run("--help").1, run("completions bash").1);
    for tool in ["local-cluster", "cluster", "check-rdb", "check-aof", "man", "completions"] {
        let (code, help, _) = run(&format!("{tool} --help"));
        assert_eq!(code, Some(0), "{tool}");
        assert!(help.contains(&format!("Usage: tsubame {tool}")), "{help}");
        assert!(overview.contains(&format!("       tsubame {tool}")), "{overview}");
    }
    assert!(script.contains("check-aof) words='--fix --truncate-to-timestamp --help'"), "{script}");
    assert!(script.contains("completions) words='bash zsh fish --help'"), "{script}");
    assert!(run("local-cluster --threads 1 -h").1.contains("--kill-one"));
}

#[test]
fn usage_errors_exit_with_status_1() {
    for (line, cause) in [
        ("check-rdb", "<FILE>"),
        ("completions csh", "bash, zsh, fish"),
        ("cluster create a:1", "too few nodes"),
        ("cluster create --cacert ca a:1 b:1", "--tls"),
        ("cluster create --tls --cacert ca --cert crt a:1 b:1", "--key"),
        ("local-cluster --nodes 0 --requirepass", "a value is required"),
        ("local-cluster --save 60 1 --nodes many", "invalid value 'many'"),
        ("local-cluster --nodes 3 --threads 1 --nodes=2 --kill-one", "needs three primaries"),
    ] {
        let (code, _, error) = run(line);
        assert_eq!(code, Some(1), "{line}");
        assert!(error.contains(cause), "{line}: {error}");
    }
}

#[test]
fn check_aof_behaves_like_the_valkey_tool_under_its_name() {
    let usage = "Usage: valkey-check-aof [--fix|--truncate-to-timestamp $timestamp] \
                 <file.manifest|file.aof>\n";
    for line in ["", "--fix", "a b", "--fix --truncate-to-timestamp 1 a"] {
        assert_eq!(run_as("valkey-check-aof", line), (Some(1), usage.to_owned(), String::new()));
    }
    let (code, report, _) = run_as("valkey-check-aof", "--fix /dev/null");
    assert!(code == Some(0) && report.ends_with("AOF /dev/null is empty\n"), "{report}");
}

#[test]
fn cluster_tool_names_primaryauth_if_replicas_cannot_authenticate() {
    let nodes =
        [(); 2].map(|()| Server::start(&["--cluster-enabled", "yes", "--requirepass", "pw"]));
    let line = format!(
        "cluster create --timeout 1 127.0.0.1:{} 127.0.0.1:{}",
        nodes[0].port, nodes[1].port
    );
    // An earlier step may time out first. The next run continues from there.
    let mut error = String::new();
    wait_until("the tool waits for the replicas", || {
        error = run(&line).2;
        error.contains("to synchronize")
    });
    assert!(error.contains("primaryauth"), "{error}");
}
