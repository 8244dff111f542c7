//! Replays transcripts against the server over a socket, in RESP2 and RESP3.
//!
//! A transcript lists commands with the replies and keyspace events that Valkey produces. See the
//! files in `transcripts/` for the format. To validate a transcript against another server, set
//! `TSUBAME_TEST_SERVER`.
#![allow(clippy::unwrap_used, reason = "tests panic on failure")]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{SystemTime, UNIX_EPOCH};

#[allow(dead_code, reason = "this binary uses only some of the helpers")]
#[path = "it/support.rs"]
mod support;

use support::{Server, TEST_TIMEOUT};

fn start() -> Server {
    let options = ["--notify-keyspace-events", "KEA", "--threads", "2"];
    // Other servers do not have the `--threads` option.
    let is_ours = std::env::var_os("TSUBAME_TEST_SERVER").is_none();
    Server::start(if is_ours { &options } else { &options[..2] })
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
    command: String,
    replies: [String; 2],
    events: Vec<String>,
}

fn parse_transcript(transcript: &str) -> Vec<Exchange> {
    let mut exchanges: Vec<Exchange> = Vec::new();
    for line in transcript.lines().filter(|line| !line.starts_with('#')) {
        let Some(expectation) = line.strip_prefix("  ") else {
            exchanges.push(Exchange { command: line.to_owned(), ..Exchange::default() });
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

fn replay(transcript: &str) {
    for (version, reply_index) in [("2", 0), ("3", 1)] {
        let server = start();
        let (mut client, mut events) = (Client::connect(&server), Client::connect(&server));
        client.call(&split_args(&format!("HELLO {version}")), false);
        events.call(&split_args("PSUBSCRIBE __keyevent@0__:* end"), false);
        events.reply(false);
        for exchange in parse_transcript(transcript) {
            let (line, sorted) = match exchange.command.strip_prefix('~') {
                Some(line) => (line, true),
                None => (exchange.command.as_str(), false),
            };
            let reply = client.call(&split_args(line), sorted);
            assert_eq!(reply, exchange.replies[reply_index], "RESP{version}: {line}");
            client.call(&split_args("PUBLISH end x"), false);
            for expected in exchange.events.iter().map(String::as_str).chain(["end"]) {
                let message = events.reply(false);
                let (event, key) = expected.split_once(' ').unwrap_or((expected, "x"));
                let is_expected = message.ends_with(&format!("{event}\", \"{key}\"]"));
                assert!(is_expected, "RESP{version}: {line}: got {message}, expected {expected}");
            }
        }
    }
}

#[test]
fn hash_commands_match_valkey() {
    replay(include_str!("transcripts/hash.txt"));
}

#[test]
fn set_commands_match_valkey() {
    replay(include_str!("transcripts/set.txt"));
}

#[test]
fn bitmap_commands_match_valkey() {
    replay(include_str!("transcripts/bitmap.txt"));
}

#[test]
fn hyperloglog_commands_match_valkey() {
    replay(include_str!("transcripts/hyperloglog.txt"));
}

#[test]
fn geo_commands_match_valkey() {
    replay(include_str!("transcripts/geo.txt"));
}

#[test]
fn scripts_match_valkey() {
    replay(include_str!("transcripts/scripts.txt"));
}

#[test]
fn scripts_cannot_escape_the_sandbox() {
    replay(include_str!("transcripts/sandbox.txt"));
}

#[test]
fn functions_match_valkey() {
    replay(include_str!("transcripts/functions.txt"));
}

#[test]
fn acl_matches_valkey() {
    replay(include_str!("transcripts/acl.txt"));
}

/// Fields expire without being accessed, and the hash is deleted with its last field.
#[test]
fn hash_fields_expire_actively() {
    let server = start();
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
fn redis_only_commands_match_redis() {
    replay(include_str!("transcripts/redis.txt"));
}

#[test]
fn newer_redis_commands_match_their_documentation() {
    replay(include_str!("transcripts/redis-later.txt"));
}
