//! The guides in `docs/` do what they say: their commands are typed here as a reader would.
//!
//! Each guide is a session of bash in a folder of its own. `# => text` behind a command has to be in its answer; for `# soon:` it
//! is asked again until it is. The ports that guides name are replaced by free ones.
//!
//! A line `<!-- test: COMMAND -->` is a command that readers do not see. Such lines check the outcome
//! of a recipe, such as the data after `kill -9`, with the functions of `data/guide-checks.sh`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::support::{free_port, free_ports};

/// What the shell knows before the first command.
const PRELUDE: &str = r#"
redis-cli() { # the port that it asks by default is replaced as well
  [[ " $* " =~ " -p "|" --cluster " ]] || set -- -p 6379 "$@"
  command redis-cli "$@"
}
exec 4>&1 # `fail` may be called while the output goes to `answer`
fail() { { echo "$1"; tail -c 2000 answer servers.log; } >&4; exit 1; }
listens() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null && ! redis-cli -p "$1" ping 2>&1 | grep -q LOADING; }
begin() { # COMMAND PORT TEXT: starts a server and waits until it can be talked to, and has said so
  eval "$1" >>servers.log 2>&1
  pids[$2]=$! starts[$2]=$1
  for ((end = SECONDS + 60; SECONDS < end; )); do listens "$2" && grep -qF -- "$3" servers.log && return; sleep 0.1; done
  fail "nobody listens after: $1"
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
  fail "no '$3', however often: $1"
}
"#;

/// Commands of a guide, with the lines that belong to them.
fn commands(guide: &str) -> Vec<String> {
    let (mut commands, mut is_inside, mut until) = (Vec::<String>::new(), false, None);
    for line in guide.lines() {
        if let Some(end) = until {
            let command = commands.last_mut().expect("it has begun");
            let _ = write!(command, "\n{line}");
            until = (line != end).then_some(end);
        } else if line.starts_with("```") {
            is_inside = line == "```sh";
        } else if let Some(hidden) = line.strip_prefix("<!-- test: ") {
            commands.push(hidden.strip_suffix(" -->").expect("one line").to_owned());
        } else if is_inside && !line.is_empty() {
            commands.push(line.to_owned());
            until = line.contains("<<'EOF'").then_some("EOF");
        }
    }
    commands
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// The port on which a command has a server listen.
fn port_of(command: &str) -> &str {
    let word_after = |option: &str| {
        let rest = command.split_once(option)?.1;
        rest.split_whitespace().next()
    };
    word_after("--tls-port ").or_else(|| word_after("--port ")).unwrap_or("6379")
}

fn script(guide: &str) -> String {
    let mut script = PRELUDE.to_owned() + include_str!("../data/guide-checks.sh");
    for line in commands(guide) {
        let split = |mark| line.split_once(mark).map(|(command, text)| (command.trim(), text));
        let (command, when, text) = match (split("# => "), split("# soon: ")) {
            (Some((command, text)), _) => (command, "now", text),
            (None, Some((command, text))) => (command, "soon", text),
            (None, None) => (line.trim(), "now", ""),
        };
        // A remark behind a command is none of its answer.
        let command = command.split("  # ").next().unwrap_or_default().trim();
        let _ = match command.ends_with('&') {
            true => {
                let (port, text) = (port_of(command), quoted(text));
                writeln!(script, "begin {} {port} {text}", quoted(command))
            }
            false => writeln!(script, "type {} {when} {}", quoted(command), quoted(text)),
        };
    }
    script
}

/// Replaces the ports that guides use.
fn with_free_ports(script: &str) -> String {
    // The nodes of a local cluster are side by side.
    let nodes = (7000..7010).zip(free_ports(10)..);
    let others = [6379, 6380, 9121].map(|port| (port, free_port()));
    with_numbers(script, &nodes.chain(others).collect())
}

/// Replaces whole numbers, each once.
pub(crate) fn with_numbers(text: &str, others: &BTreeMap<u16, u16>) -> String {
    let is_digit = |c: char| c.is_ascii_digit();
    let mut replaced = String::new();
    for part in text.split_inclusive(|c| !is_digit(c)) {
        let (number, rest) = part.split_at(part.find(|c| !is_digit(c)).unwrap_or(part.len()));
        let other = number.parse().ok().and_then(|number| others.get(&number));
        replaced += &other.map_or_else(|| number.to_owned(), u16::to_string);
        replaced += rest;
    }
    replaced
}

#[test]
fn a_number_that_replaces_another_is_not_replaced_itself() {
    let others = BTreeMap::from([(7000, 17001), (7001, 7000)]);
    assert_eq!(with_numbers("7000:7001@17000, 7001", &others), "17001:7000@17000, 7000");
}

fn program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|folder| folder.join(name)).find(|file| file.is_file())
}

/// A Valkey server: the one that `scripts/test` has installed, or the system's.
pub(crate) fn valkey() -> Option<PathBuf> {
    let cache = std::env::var_os("TSUBAME_TEST_CACHE").unwrap_or_default();
    let installed = Path::new(&cache).join("peers/valkey-server");
    if installed.is_file() { Some(installed) } else { program("valkey-server") }
}

#[track_caller]
fn check(name: &str) {
    let guide = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(name);
    let guide = std::fs::read_to_string(guide).expect("the guide is there");
    let valkey = valkey();
    let is_there =
        |name: &str| program(name).is_some() || name == "valkey-server" && valkey.is_some();
    let tools = ["redis-cli", "valkey-server", "curl", "openssl"];
    let is_missing = |name: &&&str| guide.contains(&format!("\n{name} ")) && !is_there(name);
    if let Some(tool) = tools.iter().find(is_missing) {
        println!("skipped: {name} needs {tool}");
        return;
    }
    let folder = std::env::temp_dir().join(format!("tsubame-guide-{name}-{}", std::process::id()));
    let programs = folder.join("programs");
    std::fs::create_dir_all(&programs).expect("the temporary folder is writable");
    let link = |to: &Path, name: &str| std::os::unix::fs::symlink(to, programs.join(name));
    link(Path::new(env!("CARGO_BIN_EXE_tsubame")), "tsubame").expect("a new folder");
    if let Some(valkey) = valkey {
        link(&valkey, "valkey-server").expect("a new folder");
    }
    let path = std::env::var("PATH").unwrap_or_default();
    let session = Command::new("bash")
        .args(["-c", &with_free_ports(&script(&guide))])
        .env("PATH", format!("{}:{path}", programs.display()))
        .current_dir(&folder)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .expect("bash runs");
    let group = rustix::process::Pid::from_raw(session.id() as i32).expect("a process id");
    let mut session = session;
    let status = session.wait().expect("it ends");
    // Servers that it has started are in its group.
    let _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
    let mut told = String::new();
    let _ = std::io::Read::read_to_string(&mut session.stdout.expect("a pipe"), &mut told);
    assert!(status.success(), "{name}: {told}");
    let _ = std::fs::remove_dir_all(folder);
}

macro_rules! guides {
    ($($test:ident: $file:literal),+ $(,)?) => {
        $(#[test] fn $test() { check($file); })+

        #[test]
        fn every_guide_is_checked() {
            let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
            let files = std::fs::read_dir(folder).expect("the guides are there").flatten();
            let names = files.map(|file| file.file_name().to_string_lossy().into_owned());
            let mut unchecked: Vec<_> = names
                .filter(|name| name.ends_with(".md") && ![$($file),+].contains(&name.as_str()))
                .collect();
            unchecked.sort();
            assert_eq!(unchecked, ["README.md", "benchmarks.md", "compatibility.md", "settings.md"]);
        }
    };
}

guides! {
    quick_start: "quick-start.md",
    moving: "moving.md",
    persistence: "persistence.md",
    cluster: "cluster.md",
    tuning: "tuning.md",
    monitoring: "monitoring.md",
    upgrades: "upgrades.md",
    security: "security.md",
}
