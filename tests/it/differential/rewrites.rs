//! Compares the names of the commands in the replication stream with those of Redis 8.8, for every
//! write command and option. The cases are in `tests/data/write-commands.txt`.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read, Write};

use super::ServerPair;
use super::redis::{command_docs, field, items, text};
use crate::support::{Client, Reply, Server, encode, redis};

/// Deletes all keys that the cases use. FLUSHALL is much slower in a debug build.
const RESET: &str = "SELECT 1; DEL k t s new; SELECT 0; DEL k t s new";
const SETTINGS: &str = "DEBUG SET-ACTIVE-EXPIRE 0; CONFIG SET \
    lazyfree-lazy-expire no lazyfree-lazy-server-del no lazyfree-lazy-user-del no";
const LIBRARY: &str = "#!lua name=lib
    redis.register_function('run', function(_, args) return redis.call(unpack(args)) end)";

pub(super) struct WriteCase {
    setup: &'static str,
    pub(super) commands: String,
    /// The names that this server propagates, if they deliberately differ.
    own_names: Option<&'static str>,
}

#[test]
#[ignore = "needs Redis 8.8"]
fn rewritten_commands_agree_against_reference() {
    compare_streams(&ServerPair::start_binary(redis(), &["--hz", "10"], &[]), &write_cases());
}

#[test]
#[ignore = "needs Redis 8.8"]
fn every_write_command_and_option_has_a_case_against_reference() {
    let reference = Server::start_binary(&redis(), &[]);
    let (docs, cases) = (command_docs(&reference), write_cases());
    let lines = Vec::from_iter(cases.iter().flat_map(|case| case.commands.split(';')));
    let table = reference.client().call(&["COMMAND"]);
    let mut commands = Vec::from_iter(items(Some(&table)));
    let mut missing = BTreeSet::new();
    while let Some(command) = commands.pop() {
        let command = items(Some(command));
        commands.extend(items(command.last()));
        if !items(command.get(2)).contains(&Reply::Simple("write".into())) {
            continue;
        }
        let name = command[0].to_string().replace('"', "");
        let container = name.split_once('|').and_then(|it| field(&docs, it.0));
        let siblings = container.and_then(|it| field(it, "subcommands")).unwrap_or(&docs);
        let mut arguments = vec![field(siblings, &name).expect("the command is documented")];
        let name = name.to_uppercase().replace('|', " ") + " ";
        let uses = Vec::from_iter(lines.iter().filter(|it| it.trim_start().starts_with(&name)));
        while let Some(argument) = arguments.pop() {
            arguments.extend(items(field(argument, "arguments")));
            let token = text(argument, "token").to_uppercase();
            if !uses.iter().any(|line| token.is_empty() || line.split(' ').any(|it| it == token)) {
                missing.insert(format!("{name}{token}"));
            }
        }
    }
    // This command needs a cluster.
    assert_eq!(Vec::from_iter(missing), ["TRIMSLOTS ", "TRIMSLOTS RANGES"]);
}

pub(super) fn write_cases() -> Vec<WriteCase> {
    let (mut cases, mut setup) = (Vec::new(), "");
    for line in include_str!("../../data/write-commands.txt").lines() {
        if let Some(commands) = line.strip_prefix("with ") {
            setup = commands;
        } else if !line.is_empty() && !line.starts_with('#') {
            let (line, own_names) =
                line.split_once("=>").map_or((line, None), |it| (it.0, Some(it.1.trim())));
            let case = |commands| WriteCase { setup, commands, own_names };
            cases.extend(expand(line).into_iter().map(case));
        }
    }
    cases
}

pub(super) fn compare_streams(pair: &ServerPair, cases: &[WriteCase]) {
    let target = Server::start_binary(&redis(), &["--requirepass", "secret"]);
    let client = &mut target.client();
    client.call(&["AUTH", "secret"]);
    client.call(&["SET", "key", "value"]);
    client.call(&["FUNCTION", "LOAD", LIBRARY]);
    let mut payload = |command: [&str; 2]| match client.call(&command) {
        Reply::Bulk(payload) => payload,
        other => panic!("{command:?}: {other}"),
    };
    let words = [
        ("@value", payload(["DUMP", "key"])),
        ("@functions", payload(["FUNCTION", "DUMP"])),
        ("@library", LIBRARY.into()),
        ("@port", target.port.to_string().into()),
        ("@empty", Vec::new()),
    ];
    let mut primaries = [&pair.candidate, &pair.reference].map(|it| Primary::attach(it, &words));
    let (mut differences, mut last_setup) = (String::new(), "");
    for WriteCase { setup, commands, own_names } in cases {
        let [ours, theirs] = primaries.each_mut().map(|primary| {
            if *setup != last_setup {
                primary.run(SETTINGS);
            }
            primary.run(&format!("{RESET}; {setup}"));
            primary.run(commands)
        });
        last_setup = setup;
        if ours != own_names.unwrap_or(&theirs) || own_names.is_some() && ours == theirs {
            differences += &format!("\n{commands}: [{ours}], Redis: [{theirs}], after {setup}");
        }
    }
    assert!(differences.is_empty(), "{differences}");
}

/// Returns one line for each combination of the alternatives in braces.
fn expand(line: &str) -> Vec<String> {
    let Some((head, rest)) = line.split_once('{') else { return vec![line.to_owned()] };
    let (choices, tail) = rest.split_once('}').expect("the brace is closed");
    choices.split('|').flat_map(|choice| expand(&format!("{head}{choice}{tail}"))).collect()
}

/// A client of a server, and the replication stream of that server.
struct Primary<'a> {
    client: Client,
    stream: Client,
    words: &'a [(&'a str, Vec<u8>)],
}

impl<'a> Primary<'a> {
    fn attach(server: &Server, words: &'a [(&'a str, Vec<u8>)]) -> Self {
        let stream = Client::connect_with_layer(server.port, |mut socket| {
            socket.write_all(b"SYNC\r\n")?;
            // A larger buffer could take the start of the stream.
            let mut lines = BufReader::with_capacity(1, &socket).lines().map_while(Result::ok);
            let header = lines.find(|line| !line.is_empty()).expect("a snapshot follows");
            let len = header[1..].parse().expect("the length of the snapshot");
            io::copy(&mut (&socket).take(len), &mut io::sink())?;
            Ok(Box::new(socket))
        });
        Self { client: server.client(), stream: stream.expect("SYNC succeeds"), words }
    }

    /// Runs commands, and returns the names that they add to the stream. One command for several
    /// elements is equivalent to a transaction with one for each, so repetitions are left out.
    fn run(&mut self, commands: &str) -> String {
        let commands = Vec::from_iter(commands.split(';').chain(["SET end 1"]));
        let mut request = Vec::new();
        for command in &commands {
            let args = command.split_whitespace().map(|word| {
                self.words.iter().find(|it| it.0 == word).map_or(word.as_bytes(), |it| &it.1[..])
            });
            encode(&mut request, &Vec::from_iter(args));
        }
        self.client.send_raw(&request).expect("the server accepts the request");
        for command in commands {
            let reply = self.client.read().expect("the server replies");
            assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply}");
        }
        let mut names: Vec<String> = Vec::new();
        loop {
            let command = self.stream.read().expect("the stream continues");
            let args = items(Some(&command));
            if args.get(1) == Some(&Reply::Bulk("end".into())) {
                return names.join(" ");
            }
            let name = args[0].to_string().replace('"', "").to_uppercase();
            match name.as_str() {
                "PING" | "SELECT" => {}
                "EXEC" if names[names.len() - 2] == "MULTI" => _ = names.remove(names.len() - 2),
                _ if names.last() == Some(&name) => {}
                _ => names.push(name),
            }
        }
    }
}
