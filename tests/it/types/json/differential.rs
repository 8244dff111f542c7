//! Sends the same random JSON commands to Tsubame and Redis Stack, and compares the replies and the
//! documents. After each write, the peer restores Tsubame's `DUMP` payload, and the reverse.
//!
//! `TSUBAME_REDIS_STACK` names a program that starts Redis with the JSON module.
//! `TSUBAME_DIFF_STEPS` and `TSUBAME_DIFF_SEED` set the number of commands and the seed. The
//! generator avoids the differences that `docs/compatibility.md` lists.

use std::path::PathBuf;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::Value;

use crate::support::{Client, Reply, Server};

const COMMANDS_PER_DOCUMENT: usize = 12;
const LEVELS: usize = 3;

const SCALARS: &str = r#"null true false 0 1 2 -3 1.0 2.5 0.0 1e21 1e-7 "" "a" "ab" "é\n\"" [] {}"#;

/// `P` is a path, `W` a path for a write, `V` a value, `N` a number, `S` a string and `I` an index.
const TEMPLATES: &[&str] = &[
    "GET k P",
    "GET k P",
    "GET k P P",
    "GET k INDENT - NEWLINE / SPACE _ P",
    "MGET k other P",
    "TYPE k P",
    "STRLEN k P",
    "ARRLEN k P",
    "OBJLEN k P",
    "OBJKEYS k P",
    "RESP k P",
    "ARRINDEX k P N",
    "ARRINDEX k P V I",
    "ARRINDEX k P N I I",
    "SET k W V",
    "SET k W V",
    "SET k W V NX",
    "SET k W V XX",
    "MERGE k W V",
    "DEL k W",
    "FORGET k W",
    "CLEAR k W",
    "TOGGLE k W",
    "NUMINCRBY k W N",
    "NUMMULTBY k W N",
    "NUMPOWBY k W 2",
    "STRAPPEND k W S",
    "ARRAPPEND k W V V",
    "ARRINSERT k W I V",
    "ARRPOP k W",
    "ARRPOP k W I",
    "ARRTRIM k W I I",
];

struct Generator(StdRng);

impl Generator {
    fn pick(&mut self, words: &str) -> String {
        let words: Vec<&str> = words.split(' ').collect();
        words.choose(&mut self.0).expect("there are words").to_string()
    }

    /// Each level has its own names, so that `..name` does not select a value inside another.
    fn name(&mut self, level: usize) -> String {
        format!("{}{level}", self.pick("a b c"))
    }

    /// Some values are long, so that documents are stored in pieces.
    fn value(&mut self, level: usize) -> String {
        let count = self.0.random_range(1..6);
        match self.0.random_range(0..if level < LEVELS { 20 } else { 6 }) {
            0 => format!("\"{}\"", "x".repeat(self.0.random_range(300..2500))),
            1..6 => self.pick(SCALARS),
            6..12 => {
                format!("[{}]", Vec::from_iter((0..count).map(|_| self.value(level + 1))).join(","))
            }
            _ => {
                let member = |_| format!("\"{}\":{}", self.name(level), self.value(level + 1));
                format!("{{{}}}", Vec::from_iter((0..count).map(member)).join(","))
            }
        }
    }

    fn comparison(&mut self, level: usize) -> String {
        let name = self.name(level + 1);
        let left = self.pick(&format!("@ @.{name} @[0] @[*]"));
        match self.0.random_range(0..6) {
            0 => format!("@.{name}"),
            1 => format!("{left}=~\"^a\""),
            2 => format!("{left}{}{}", self.pick("== !="), self.pick("null true")),
            _ => format!("{left}{}{}", self.pick("== != < <= > >="), self.pick("1 2.0 -3 'a'")),
        }
    }

    /// Returns a path, and the level of the values that it selects.
    fn path(&mut self, is_write: bool) -> (String, usize) {
        let (mut path, levels) = (String::new(), self.0.random_range(0..=LEVELS));
        let mut descends = false;
        for level in 0..levels {
            let name = self.name(level);
            let choice = self.0.random_range(0..14);
            descends |= choice == 7;
            path += &match choice {
                0..4 => format!(".{name}"),
                4 => format!("['{name}']"),
                5 | 6 => self.pick("[0] [1] [-1] [7]"),
                7 if level == 0 || !is_write => format!("..{}", self.name(1)),
                8 => self.pick("[1:] [:2] [::2] [-2:] [0,2] [1:-1]"),
                9 => format!("[\"a{level}\",\"c{level}\"]"),
                10 => format!("[?({})]", self.comparison(level)),
                11 => {
                    let (left, right) = (self.comparison(level), self.comparison(level));
                    format!("[?({left}{}{right})]", self.pick("&& ||"))
                }
                _ => self.pick(".* [*]"),
            };
        }
        let is_legacy = self.0.random_bool(0.3);
        let path = match path.as_str() {
            "" if is_legacy => ".".to_owned(),
            _ if is_legacy => path,
            _ => format!("${path}"),
        };
        (path, if descends { LEVELS } else { levels })
    }

    fn command(&mut self) -> Vec<String> {
        let (template, mut level) = (TEMPLATES.choose(&mut self.0).expect("some"), 0);
        let mut args: Vec<String> = Vec::new();
        for word in template.split(' ') {
            args.push(match word {
                "P" | "W" => {
                    let path;
                    (path, level) = self.path(word == "W");
                    path
                }
                "V" => self.value(level + usize::from(template.starts_with("ARR"))),
                "N" => self.pick("1 2 -3 1.0 0.5"),
                "S" => self.pick(r#""z" "\t" 1"#),
                "I" => self.0.random_range(-4..5).to_string(),
                _ => word.to_owned(),
            });
        }
        args[0].insert_str(0, "JSON.");
        args
    }
}

/// Parses a reply that is JSON. The result ignores the order of members.
fn unordered(reply: &Reply) -> Option<Value> {
    let Reply::Bulk(text) = reply else { return None };
    serde_json::from_slice(text).ok()
}

fn copy(from: &mut Client, to: &mut Client, key: &str) {
    if let Reply::Bulk(payload) = from.call(&["DUMP", "k"]) {
        let restore: [&[u8]; 5] = [b"RESTORE", key.as_bytes(), b"0", &payload, b"REPLACE"];
        assert_eq!(to.call(&restore).to_string(), "+OK");
        assert_eq!(to.call(&["JSON.GET", key]), from.call(&["JSON.GET", "k"]));
    }
}

/// The peer's writes ignore the members that a filter selects from an object.
fn writes_through_object_filter(client: &mut Client, command: &[String]) -> bool {
    let name = &command[0]["JSON.".len()..];
    let is_write = |template: &&str| template.starts_with(&format!("{name} k W"));
    let path = command[2].trim_start_matches('$');
    TEMPLATES.iter().any(is_write)
        && path.match_indices("[?").any(|(at, _)| {
            let types = client.call(&["JSON.TYPE", "k", &format!("${}", &path[..at])]);
            types.to_string().contains("object")
        })
}

/// Runs a command on both servers, and leaves them with the same document.
fn compare(ours: &mut Client, theirs: &mut Client, command: &[String]) -> Result<(), String> {
    let before = ours.call(&["JSON.GET", "k"]);
    let (our_reply, their_reply) = (ours.call(command), theirs.call(command));
    let (after, their_after) = (ours.call(&["JSON.GET", "k"]), theirs.call(&["JSON.GET", "k"]));
    let has_several_paths = command[0] == "JSON.GET" && command.len() == 4;
    let has_failed = matches!(our_reply, Reply::Error(_));
    let replies_agree = match has_several_paths {
        true => unordered(&our_reply) == unordered(&their_reply),
        false => our_reply == their_reply,
    };
    let documents_agree = match command[0].as_str() {
        // The peer keeps the changes of a command that fails midway.
        _ if has_failed => after == before,
        // The peer reorders the members when it deletes one.
        "JSON.DEL" | "JSON.FORGET" | "JSON.MERGE" => unordered(&after) == unordered(&their_after),
        _ => after == their_after,
    };
    if after != before || their_after != before {
        copy(theirs, ours, "other");
        ours.call(&["DEL", "other"]);
        copy(ours, theirs, "k");
    }
    if replies_agree && documents_agree {
        return Ok(());
    }
    let text = format!(
        "{command:?}\non {before}\nours {our_reply} {after}\npeer {their_reply} {their_after}"
    );
    Err(text.replace("xxxxxxxxxxxxxxxx", "").replace("\\\"", "'"))
}

#[test]
#[ignore = "needs Redis Stack in TSUBAME_REDIS_STACK"]
fn random_commands_agree_with_redis_stack() {
    let number =
        |name, default| std::env::var(name).map_or(default, |it| it.parse().expect("a number"));
    let peer = PathBuf::from(std::env::var_os("TSUBAME_REDIS_STACK").expect("the peer is named"));
    let servers = [Server::start(&[]), Server::start_binary(&peer, &[])];
    let [ours, theirs] = &mut servers.each_ref().map(Server::client);
    let mut generator = Generator(StdRng::seed_from_u64(number("TSUBAME_DIFF_SEED", 1)));
    let mut differences = Vec::new();
    for round in 0..number("TSUBAME_DIFF_STEPS", 20_000) / COMMANDS_PER_DOCUMENT as u64 {
        let (protocol, document) = ((2 + round % 2).to_string(), generator.value(0));
        for client in [&mut *ours, &mut *theirs] {
            client.call(&["HELLO", &protocol]);
            client.call(&["JSON.SET", "k", "$", &document]);
        }
        for _ in 0..COMMANDS_PER_DOCUMENT {
            let command = generator.command();
            if !writes_through_object_filter(ours, &command) {
                differences.extend(compare(ours, theirs, &command).err());
            }
        }
    }
    differences.sort_by_key(String::len);
    let shortest = differences[..differences.len().min(20)].join("\n\n");
    assert!(differences.is_empty(), "{} differences, such as:\n{shortest}", differences.len());
}
