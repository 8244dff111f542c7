//! Replays transcripts against the server over a socket, in RESP2 and RESP3.
//!
//! A transcript lists commands with the replies and keyspace events that a peer produces. See the
//! files in `transcripts/` for the format. To validate a transcript against another server, set
//! `TSUBAME_TEST_SERVER`.
//!
//! A transcript that [`check_recorded`] replays is recorded from a peer that CI cannot install. To
//! record it again, set `TSUBAME_TEST_SERVER` to the peer and `TSUBAME_BLESS=1`. A command marked
//! with `=` differs from the peer on purpose: the peer runs it, but its expectations are kept.
#![allow(clippy::unwrap_used, reason = "tests panic on failure")]

use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{SystemTime, UNIX_EPOCH};

#[allow(dead_code, reason = "this binary uses only some of the helpers")]
#[path = "it/support/mod.rs"]
mod support;

use support::feed::Auditor;
use support::{AS_VALKEY, DEMOTE_ALL, Server, TEST_TIMEOUT};
use tsubame::commands::value_types;

/// `identity` has the options that select it; none are needed for Redis.
fn start(identity: &[&str]) -> Server {
    // A connection that moves to another worker gets other variables of a function library.
    let options =
        ["--notify-keyspace-events", "KEA", "--threads", "32", "--connection-migration", "no"];
    // Other servers have only the first option.
    let is_ours = Server::binary().ends_with("tsubame");
    Server::start(&if is_ours { [&options, identity].concat() } else { options[..2].to_vec() })
}

struct Client(BufReader<TcpStream>);

impl Client {
    fn connect(server: &Server) -> Self {
        let stream = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        Self(BufReader::new(stream))
    }

    fn send(&mut self, args: &[String]) {
        let mut request = format!("*{}\r\n", args.len());
        for arg in args {
            request += &format!("${}\r\n{arg}\r\n", arg.len());
        }
        self.0.get_mut().write_all(request.as_bytes()).unwrap();
    }

    fn call(&mut self, args: &[String], sorted: bool) -> String {
        self.send(args);
        self.reply(sorted)
    }

    /// Reads a reply and formats it in transcript notation.
    fn reply(&mut self, sorted: bool) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        let line = line.trim_end();
        let (kind, rest) = line.split_at(1);
        match kind {
            "$" | "*" if rest == "-1" => "nil".to_owned(),
            "_" => "nil".to_owned(),
            "$" => {
                let mut bytes = vec![0; rest.parse::<usize>().unwrap() + 2];
                self.0.read_exact(&mut bytes).unwrap();
                let text = String::from_utf8_lossy(&bytes[..bytes.len() - 2]).into_owned();
                let text = text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
                format!("\"{text}\"")
            }
            "*" | "~" | "%" | ">" => {
                let count = rest.parse::<usize>().unwrap() * if kind == "%" { 2 } else { 1 };
                let mut items: Vec<_> = (0..count).map(|_| self.reply(sorted)).collect();
                if sorted {
                    items.sort();
                }
                let prefix = if kind == "*" { "" } else { kind };
                format!("{prefix}[{}]", items.join(", "))
            }
            ":" if rest.parse().is_ok_and(is_now) => ":now".to_owned(),
            _ => line.to_owned(),
        }
    }
}

/// Returns `true` if `number` is a Unix time in milliseconds within the last minute.
fn is_now(number: u64) -> bool {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    now.checked_sub(number).is_some_and(|age_ms| age_ms < 60_000)
}

/// Splits a command line into arguments, which may be in single or double quotes. `\n` stands for a
/// newline.
fn split_args(line: &str) -> Vec<String> {
    let (mut args, mut rest) = (Vec::new(), line.trim_start());
    while let Some(first) = rest.chars().next() {
        let (arg, after) = if first == '\'' || first == '"' {
            rest[1..].split_once(first).expect("a closing quote")
        } else {
            rest.split_once(' ').unwrap_or((rest, ""))
        };
        args.push(arg.replace("\\n", "\n"));
        rest = after.trim_start();
    }
    args
}

#[derive(Default)]
struct Exchange {
    /// The comment lines that precede the command.
    comments: String,
    command: String,
    replies: [String; 2],
    events: Vec<String>,
}

fn parse_transcript(transcript: &str) -> Vec<Exchange> {
    let (mut exchanges, mut comments) = (Vec::<Exchange>::new(), String::new());
    for line in transcript.lines() {
        if line.starts_with('#') {
            writeln!(comments, "{line}").unwrap();
            continue;
        }
        let Some(expectation) = line.strip_prefix("  ") else {
            let (comments, command) = (std::mem::take(&mut comments), line.to_owned());
            exchanges.push(Exchange { comments, command, ..Exchange::default() });
            continue;
        };
        let exchange = exchanges.last_mut().expect("a command comes first");
        if let Some(reply) = expectation.strip_prefix("3: ") {
            exchange.replies[1] = reply.to_owned();
        } else if let Some(event) = expectation.strip_prefix("! ") {
            exchange.events.push(event.to_owned());
        } else {
            exchange.replies = [expectation.to_owned(), expectation.to_owned()];
        }
    }
    exchanges
}

/// A new server, with a connection for commands and one for keyspace events.
struct Session {
    client: Client,
    events: Client,
    is_in_multi: bool,
    _server: Server,
}

impl Session {
    fn start(protocol: usize, identity: &[&str]) -> Self {
        let server = start(identity);
        let (mut client, mut events) = (Client::connect(&server), Client::connect(&server));
        client.call(&split_args(&format!("HELLO {protocol}")), false);
        events.call(&split_args("PSUBSCRIBE __keyevent@0__:* end"), false);
        events.reply(false);
        Self { client, events, is_in_multi: false, _server: server }
    }

    /// Runs a command of a transcript. Returns its reply and its events, each as `event key`.
    fn run(&mut self, command: &str) -> (String, Vec<String>) {
        let line = command.trim_start_matches('=');
        let mut reply =
            self.client.call(&split_args(line.trim_start_matches('~')), line.starts_with('~'));
        if line == "ACL CAT" {
            // Valkey lacks the categories of the extension types.
            for name in value_types::extensions().map(|kind| kind.category_name).chain(["search"]) {
                reply = reply.replace(&format!(", \"{name}\""), "");
            }
        }
        self.is_in_multi = line == "MULTI" || self.is_in_multi && !line.starts_with("EXEC");
        if self.is_in_multi {
            return (reply, Vec::new());
        }
        self.client.call(&split_args("PUBLISH end x"), false);
        let mut events = Vec::new();
        loop {
            let message = self.events.reply(false);
            let Some((_, event)) = message.split_once(":*\", \"__keyevent@0__:") else {
                assert!(message.ends_with(r#""end", "x"]"#), "{line}: got {message}");
                return (reply, events);
            };
            events.push(event.strip_suffix("\"]").unwrap().replacen("\", \"", " ", 1));
        }
    }
}

fn replay(transcript: &str, identity: &[&str]) {
    for protocol in [2, 3] {
        let mut session = Session::start(protocol, identity);
        for Exchange { command, replies, events, .. } in parse_transcript(transcript) {
            let (reply, emitted) = session.run(&command);
            assert_eq!(reply, replies[protocol - 2], "RESP{protocol}: {command}");
            assert_eq!(emitted, events, "RESP{protocol}: {command}");
        }
    }
}

/// Replays a transcript as it is, with cold values, and with commands that are often offloaded.
fn replay_on_all_paths(transcript: &str) {
    replay(transcript, &[]);
    replay(transcript, DEMOTE_ALL);
    let with_faults = format!("DEBUG FAULT-INJECTION 50\n  +OK\n{transcript}");
    replay(&with_faults, &["--enable-debug-command", "yes"]);
}

/// Replays a file in `transcripts/`, or records it if `TSUBAME_BLESS` is set.
fn check_recorded(file: &str) {
    let path = format!("{}/tests/transcripts/{file}", env!("CARGO_MANIFEST_DIR"));
    let transcript = std::fs::read_to_string(&path).unwrap();
    if std::env::var_os("TSUBAME_BLESS").is_none() {
        return replay(&transcript, &[]);
    }
    let (mut sessions, mut output) =
        ([2, 3].map(|protocol| Session::start(protocol, &[])), String::new());
    for Exchange { comments, command, mut replies, mut events } in parse_transcript(&transcript) {
        let [resp2, resp3] = sessions.each_mut().map(|session| session.run(&command));
        if !command.starts_with('=') {
            (replies, events) = ([resp2.0, resp3.0], resp2.1);
        }
        writeln!(output, "{comments}{command}\n  {}", replies[0]).unwrap();
        if replies[1] != replies[0] {
            writeln!(output, "  3: {}", replies[1]).unwrap();
        }
        for event in events {
            writeln!(output, "  ! {event}").unwrap();
        }
    }
    std::fs::write(&path, output).unwrap();
}

/// The transcripts have the commands of every type, including those without a keyspace event.
#[test]
fn change_feed_reports_every_change() {
    let files = "array bitmap-later hash json modules-later overwrites probabilistic redis-later \
                 set-ttl sorted-set-later time-series valkey-later vector-set";
    let mut faults = Vec::new();
    let partial = ["hash", "overwrites", "redis-later"].map(|file| (file, Auditor::CHANGED));
    for (file, values) in files.split(' ').map(|file| (file, &[][..])).chain(partial) {
        let path = format!("{}/tests/transcripts/{file}.txt", env!("CARGO_MANIFEST_DIR"));
        let server = Server::start(&[Auditor::OPTIONS, values].concat());
        let (mut client, mut auditor) = (server.client(), Auditor::new(&server));
        for Exchange { command, .. } in parse_transcript(&std::fs::read_to_string(path).unwrap()) {
            client.call(&split_args(command.trim_start_matches(['=', '~'])));
            auditor.check(&format!("{file}: {command}"), !command.starts_with('X'));
        }
        let (entry_count, found) = auditor.finish();
        assert!(entry_count > 0, "{file}");
        faults.extend(found);
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn array_commands_match_redis_8() {
    check_recorded("array.txt");
}

#[test]
fn search_commands_match_redis_stack() {
    check_recorded("search.txt");
}

#[test]
fn hash_commands_match_valkey() {
    replay(include_str!("transcripts/hash.txt"), AS_VALKEY);
}

#[test]
fn set_commands_match_valkey() {
    replay(include_str!("transcripts/set.txt"), AS_VALKEY);
}

#[test]
fn set_member_ttls_are_the_same_in_both_identities() {
    for identity in [&[], AS_VALKEY] {
        replay(include_str!("transcripts/set-ttl.txt"), identity);
    }
}

#[test]
fn bitmap_commands_match_valkey() {
    replay(include_str!("transcripts/bitmap.txt"), AS_VALKEY);
}

#[test]
fn hyperloglog_commands_match_valkey() {
    replay(include_str!("transcripts/hyperloglog.txt"), AS_VALKEY);
}

#[test]
fn geo_commands_match_valkey() {
    replay(include_str!("transcripts/geo.txt"), AS_VALKEY);
}

#[test]
fn scripts_match_valkey() {
    replay(include_str!("transcripts/scripts.txt"), AS_VALKEY);
}

#[test]
fn scripts_cannot_escape_the_sandbox() {
    replay(include_str!("transcripts/sandbox.txt"), AS_VALKEY);
}

#[test]
fn functions_match_valkey() {
    replay(include_str!("transcripts/functions.txt"), AS_VALKEY);
}

#[test]
fn acl_matches_valkey() {
    replay(include_str!("transcripts/acl.txt"), AS_VALKEY);
}

/// Fields expire without being accessed, and the hash is deleted with its last field.
#[test]
fn hash_fields_expire_actively() {
    let server = start(&[]);
    let (mut client, mut events) = (Client::connect(&server), Client::connect(&server));
    events.call(&split_args("PSUBSCRIBE *:hexpired *:del"), false);
    events.reply(false);
    for (line, reply) in [
        ("HSET h a 1 b 2", ":2"),
        ("HPEXPIRE h 20 FIELDS 1 a", "[:1]"),
        ("HSETEX other PX 20 FIELDS 1 c 3", ":1"),
    ] {
        assert_eq!(client.call(&split_args(line), false), reply);
    }
    // "h" loses one field. "other" loses its only field and is deleted.
    let mut received: Vec<_> = (0..3).map(|_| events.reply(false)).collect();
    received.sort();
    assert!(received[0].contains(":del\", \"other\""), "{received:?}");
    assert!(received[1].contains(":hexpired\", \"h\""), "{received:?}");
    assert!(received[2].contains(":hexpired\", \"other\""), "{received:?}");
    assert_eq!(client.call(&split_args("HLEN h"), false), ":1");
    assert_eq!(client.call(&split_args("EXISTS other"), false), ":0");
}

#[test]
fn time_series_commands_match_redis_stack() {
    check_recorded("time-series.txt");
}

#[test]
fn probabilistic_commands_match_redis_stack() {
    check_recorded("probabilistic.txt");
}

#[test]
fn redis_only_commands_match_redis() {
    replay(include_str!("transcripts/redis.txt"), &[]);
}

#[test]
fn newer_redis_commands_match_their_documentation() {
    replay(include_str!("transcripts/redis-later.txt"), &[]);
}

#[test]
fn newer_sorted_set_and_bitmap_commands_match_their_documentation() {
    replay_on_all_paths(include_str!("transcripts/sorted-set-later.txt"));
    replay_on_all_paths(include_str!("transcripts/bitmap-later.txt"));
}

#[test]
fn newer_valkey_options_match_their_documentation() {
    replay_on_all_paths(include_str!("transcripts/valkey-later.txt"));
}

#[test]
fn newer_module_commands_match_their_documentation() {
    replay_on_all_paths(include_str!("transcripts/modules-later.txt"));
}

#[test]
fn acl_roles_match_their_documentation() {
    replay(include_str!("transcripts/acl-roles.txt"), AS_VALKEY);
}

#[test]
fn default_identity_matches_redis() {
    check_recorded("identity.txt");
}

#[test]
fn overwrite_events_match_redis() {
    check_recorded("overwrites.txt");
}

#[test]
fn json_commands_match_redis_stack() {
    check_recorded("json.txt");
}

#[test]
fn vector_set_commands_match_redis() {
    check_recorded("vector-set.txt");
}
