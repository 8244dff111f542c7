//! Runs the commands in the guides in `docs/` and checks their output.
//!
//! Each guide runs as one bash session in its own directory. The output of a command followed by
//! `# => text` must contain the text. With `# soon: text`, the command is retried until it does.
//! The ports in the guides are replaced with free ones.
//!
//! A line `<!-- test: COMMAND -->` is a command that readers do not see. Such lines check the
//! outcome of a recipe, such as the data after `kill -9`, with the functions of
//! `data/guide-checks.sh`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::support::{assert_no_protocol_error, free_port, free_ports, program, valkey};

/// Shell functions that are defined before the first command of a guide.
const PRELUDE: &str = r#"
redis-cli() { # passes the default port explicitly, so that it is replaced too
  [[ " $* " =~ " -p "|" --cluster " ]] || set -- -p 6379 "$@"
  command redis-cli "$@"
}
exec 4>&1 # `fail` may be called while the output goes to `answer`
fail() { { echo "$1"; tail -c 2000 answer servers.log; } >&4; exit 1; }
listens() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null && ! redis-cli -p "$1" ping 2>&1 | grep -q LOADING; }
begin() { # COMMAND PORT TEXT: starts a server and waits until it is ready and has logged TEXT
  eval "$1" >>servers.log 2>&1
  pids[$2]=$! starts[$2]=$1
  for ((end = SECONDS + 60; SECONDS < end; )); do listens "$2" && grep -qF -- "$3" servers.log && return; sleep 0.1; done
  fail "no server is listening after: $1"
}
type() { # COMMAND WHEN TEXT
  for ((end = SECONDS + 60; SECONDS < end; )); do
    eval "$1" >answer 2>&1 </dev/null
    status=$?
    if [[ -z $3 ]]; then
      ((status == 0)) && return
      fail "exit code $status: $1"
    fi
    grep -qF -- "$3" answer && return
    [[ $2 == soon ]] || fail "no '$3' after: $1"
    sleep 0.1
  done
  fail "timed out waiting for '$3' from: $1"
}
"#;

/// Returns the commands of a guide, each including its here-document.
fn extract_commands(guide: &str) -> Vec<String> {
    let (mut commands, mut in_shell_block, mut heredoc_end) = (Vec::<String>::new(), false, None);
    for line in guide.lines() {
        if let Some(end) = heredoc_end {
            let command = commands.last_mut().expect("a command should precede the here-document");
            let _ = write!(command, "\n{line}");
            heredoc_end = (line != end).then_some(end);
        } else if line.starts_with("```") {
            in_shell_block = line == "```sh";
        } else if let Some(hidden) = line.strip_prefix("<!-- test: ") {
            commands.push(
                hidden
                    .strip_suffix(" -->")
                    .expect("a test comment should be on one line")
                    .to_owned(),
            );
        } else if in_shell_block && !line.is_empty() {
            commands.push(line.to_owned());
            heredoc_end = line.contains("<<'EOF'").then_some("EOF");
        }
    }
    commands
}

fn shell_quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns the port of the server that `command` starts.
fn port_of(command: &str) -> &str {
    let word_after = |option: &str| {
        let rest = command.split_once(option)?.1;
        rest.split_whitespace().next()
    };
    word_after("--tls-port ").or_else(|| word_after("--port ")).unwrap_or("6379")
}

fn build_script(guide: &str) -> String {
    let mut script = PRELUDE.to_owned() + include_str!("../../data/guide-checks.sh");
    for line in extract_commands(guide) {
        let split = |mark| line.split_once(mark).map(|(command, text)| (command.trim(), text));
        let (command, when, text) = match (split("# => "), split("# soon: ")) {
            (Some((command, text)), _) => (command, "now", text),
            (None, Some((command, text))) => (command, "soon", text),
            (None, None) => (line.trim(), "now", ""),
        };
        // Strip a trailing comment from the command.
        let command = command.split("  # ").next().unwrap_or_default().trim();
        let _ = match command.ends_with('&') {
            true => {
                let (port, text) = (port_of(command), shell_quote(text));
                writeln!(script, "begin {} {port} {text}", shell_quote(command))
            }
            false => writeln!(script, "type {} {when} {}", shell_quote(command), shell_quote(text)),
        };
    }
    script
}

/// Replaces the ports in a guide with free ports.
fn with_free_ports(script: &str) -> String {
    // The nodes of a local cluster need consecutive ports.
    let nodes = (7000..7010).zip(free_ports(10)..);
    let others = [6379, 6380, 9121, 26379, 26380, 26381].map(|port| (port, free_port()));
    replace_numbers(script, &nodes.chain(others).collect())
}

/// Replaces complete numbers in a single pass, so a replacement is never replaced again.
fn replace_numbers(text: &str, replacements: &BTreeMap<u16, u16>) -> String {
    let is_digit = |c: char| c.is_ascii_digit();
    let mut replaced = String::new();
    for part in text.split_inclusive(|c| !is_digit(c)) {
        let (number, rest) = part.split_at(part.find(|c| !is_digit(c)).unwrap_or(part.len()));
        let other = number.parse().ok().and_then(|number| replacements.get(&number));
        replaced += &other.map_or_else(|| number.to_owned(), u16::to_string);
        replaced += rest;
    }
    replaced
}

#[test]
fn replacement_numbers_are_not_replaced_again() {
    let others = BTreeMap::from([(7000, 17001), (7001, 7000)]);
    assert_eq!(replace_numbers("7000:7001@17000, 7001", &others), "17001:7000@17000, 7000");
}

/// Returns the program that a guide runs as `valkey-server`. `TSUBAME_GUIDE_PEER` names another
/// one, such as Redis. The Valkey build of the other tests has no TLS.
fn peer_for(guide: &str) -> PathBuf {
    let needs_tls = guide.contains("valkey-server --tls-port");
    let chosen = std::env::var_os("TSUBAME_GUIDE_PEER").map(PathBuf::from);
    chosen.unwrap_or_else(|| if needs_tls { program("valkey-tls") } else { valkey() })
}

#[track_caller]
fn check_guide(name: &str) {
    let guide = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(name);
    check_examples(name, &std::fs::read_to_string(guide).expect("the file should exist"));
}

#[track_caller]
pub(super) fn check_examples(name: &str, guide: &str) {
    let dir = std::env::temp_dir().join(format!("tsubame-guide-{name}-{}", std::process::id()));
    let programs = dir.join("programs");
    std::fs::create_dir_all(&programs).expect("the temporary directory should be writable");
    let link = |to: &Path, name: &str| std::os::unix::fs::symlink(to, programs.join(name));
    link(Path::new(env!("CARGO_BIN_EXE_tsubame")), "tsubame")
        .expect("the symlink should be created");
    if guide.contains("\nvalkey-server ") {
        link(&peer_for(guide), "valkey-server").expect("the symlink should be created");
    }
    let path = std::env::var("PATH").unwrap_or_default();
    let session = Command::new("bash")
        .args(["-c", &with_free_ports(&build_script(guide))])
        .env("PATH", format!("{}:{path}", programs.display()))
        .current_dir(&dir)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .expect("bash runs");
    let group = rustix::process::Pid::from_raw(session.id() as i32).expect("a process id");
    let mut session = session;
    let status = session.wait().expect("bash should exit");
    // Kill the servers that the guide started. They are in the shell's process group.
    let _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
    let mut output = String::new();
    let _ = std::io::Read::read_to_string(&mut session.stdout.expect("a pipe"), &mut output);
    assert!(status.success(), "{name}: {output}");
    assert_no_protocol_error(&std::fs::read_to_string(dir.join("servers.log")).unwrap_or_default());
    let _ = std::fs::remove_dir_all(dir);
}

macro_rules! guides {
    ($($test:ident: $file:literal),+ $(,)?) => {
        $(
            #[test]
            #[ignore = "needs redis-cli, valkey-server, curl and openssl"]
            fn $test() {
                check_guide($file);
            }
        )+

        #[test]
        fn every_guide_is_checked() {
            let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
            let files = std::fs::read_dir(folder).expect("the directory should exist").flatten();
            let names = files.map(|file| file.file_name().to_string_lossy().into_owned());
            let mut unchecked: Vec<_> = names
                .filter(|name| name.ends_with(".md") && ![$($file),+].contains(&name.as_str()))
                .collect();
            unchecked.sort();
            let reference = [
                "README.md",
                "SUMMARY.md",
                "benchmarks.md",
                "compatibility.md",
                // packaging/test.py checks these three.
                "docker.md",
                "haproxy.md",
                "kubernetes.md",
                "production.md",
                "settings.md",
                "troubleshooting.md",
            ];
            assert_eq!(unchecked, reference);
        }
    };
}

guides! {
    quick_start: "quick-start.md",
    moving: "moving.md",
    moving_tls: "moving-tls.md",
    persistence: "persistence.md",
    backup: "backup.md",
    replication_groups: "replication-groups.md",
    cluster: "cluster.md",
    shared_configuration: "shared-configuration.md",
    strong_consistency: "strong-consistency.md",
    standby_site: "standby-site.md",
    importing: "importing.md",
    arrays: "arrays.md",
    tuning: "tuning.md",
    database_limits: "database-limits.md",
    change_feeds: "change-feeds.md",
    tiered_storage: "tiered-storage.md",
    json: "json.md",
    probabilistic: "probabilistic.md",
    monitoring: "monitoring.md",
    upgrades: "upgrades.md",
    security: "security.md",
    time_series: "time-series.md",
    search: "search.md",
    vector_sets: "vector-sets.md",
}
