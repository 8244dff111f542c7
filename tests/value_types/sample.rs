//! Sample values, which are read from `samples/<TYPE name>.txt`.
//!
//! ```text
//! sample ENCODING       starts a sample, which must have this OBJECT ENCODING
//! create COUNT COMMAND  is run COUNT times to create the value
//! change COMMAND        modifies the value, without deleting the key
//! read COMMAND          reads state that DEBUG DIGEST-VALUE ignores, in a stable order
//! huge COUNT COMMAND    like `create`, for the one value of the type that has more than 4 MiB
//! huge never            the type has no such value, or cannot divide it
//! ```
//!
//! In a command, `$key` is the key and `$n` counts the repetitions from 1. `$bytes:N` is a
//! string of N bytes.

use std::path::Path;

use tsubame::commands::value_types::{self, ValueType};

use crate::support::{Client, Reply};

pub(crate) struct Sample {
    pub(crate) kind: &'static ValueType,
    pub(crate) encoding: String,
    /// The key of the value. The keys of all samples are in one slot.
    pub(crate) key: String,
    create: Vec<(usize, String)>,
    change: Vec<String>,
    read: Vec<String>,
}

/// Returns the samples of every registered type. Panics if a type has none.
pub(crate) fn all() -> Vec<Sample> {
    crate::register_types();
    value_types::all().flat_map(samples_of).collect()
}

/// Creates the huge value of every type that has one, and returns the keys.
pub(crate) fn create_huge(client: &mut Client) -> Vec<String> {
    crate::register_types();
    let create = |kind: &ValueType| {
        let ((file, text), key) = (read_file(kind), format!("{{b}}{}", kind.descriptor.name));
        let lines: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("huge ")).collect();
        assert!(!lines.is_empty(), "{file} lacks `huge`");
        for line in lines {
            let (count, command) = line.split_once(' ')?;
            let numbers = 1..=count.parse().expect("a count");
            pipeline(client, &Vec::from_iter(numbers.map(|n| expand(command, &key, n))));
        }
        Some(key)
    };
    value_types::all().filter_map(create).collect()
}

/// Returns the name and the contents of the file of a type.
fn read_file(kind: &ValueType) -> (String, String) {
    let name = kind.descriptor.name;
    let file = format!("tests/value_types/samples/{name}.txt");
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(&file));
    let text = text.unwrap_or_else(|error| panic!("type {name} needs samples in {file}: {error}"));
    (file, text)
}

fn samples_of(kind: &'static ValueType) -> Vec<Sample> {
    let (name, (file, text)) = (kind.descriptor.name, read_file(kind));
    let mut samples: Vec<Sample> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (directive, rest) = line.split_once(' ').unwrap_or((line, ""));
        match (directive, samples.last_mut()) {
            ("sample", _) => samples.push(Sample {
                kind,
                encoding: rest.to_owned(),
                key: format!("{{b}}{name}:{}:{rest}", samples.len()),
                create: Vec::new(),
                change: Vec::new(),
                read: Vec::new(),
            }),
            ("create", Some(sample)) => {
                let (count, command) = rest.split_once(' ').expect("a count and a command");
                sample.create.push((count.parse().expect("a count"), command.to_owned()));
            }
            ("change", Some(sample)) => sample.change.push(rest.to_owned()),
            ("read", Some(sample)) => sample.read.push(rest.to_owned()),
            ("huge", _) => {}
            _ => panic!("{file}: invalid line: {line}"),
        }
    }
    let is_complete = |sample: &Sample| !sample.create.is_empty() && !sample.change.is_empty();
    assert!(!samples.is_empty(), "{file} has no samples");
    assert!(samples.iter().all(is_complete), "{file}: a sample lacks `create` or `change`");
    samples
}

impl Sample {
    pub(crate) fn create(&self, client: &mut Client) {
        for (count, command) in &self.create {
            let commands: Vec<_> = (1..=*count).map(|n| expand(command, &self.key, n)).collect();
            pipeline(client, &commands);
        }
    }

    /// Returns the commands that modify a value of this sample in `key`.
    pub(crate) fn changes(&self, key: &str) -> Vec<Vec<String>> {
        self.change.iter().map(|command| expand(command, key, 1)).collect()
    }

    /// Returns the observable state of a value of this sample in `key`.
    pub(crate) fn state(&self, client: &mut Client, key: &str) -> Vec<String> {
        let generic = ["TYPE $key", "DEBUG DIGEST-VALUE $key", "PEXPIRETIME $key"];
        let commands = generic.into_iter().chain(self.read.iter().map(String::as_str));
        let commands: Vec<_> = commands.map(|command| expand(command, key, 1)).collect();
        pipeline(client, &commands).iter().map(Reply::to_string).collect()
    }
}

/// Splits a command into arguments and substitutes the variables.
pub(crate) fn expand(command: &str, key: &str, n: usize) -> Vec<String> {
    let expand_arg = |arg: &str| {
        let arg = arg.replace("$n", &n.to_string()).replace("$key", key);
        let Some((before, rest)) = arg.split_once("$bytes:") else { return arg };
        let after = rest.trim_start_matches(|it: char| it.is_ascii_digit());
        let len: usize = rest[..rest.len() - after.len()].parse().expect("a length");
        [before, &"abcdefghijklmnopqrstuvwxyz".repeat(len / 26 + 1)[..len], after].concat()
    };
    command.split(' ').map(expand_arg).collect()
}

/// Sends the commands together and returns their replies. Panics if one fails.
#[track_caller]
pub(crate) fn pipeline(client: &mut Client, commands: &[Vec<String>]) -> Vec<Reply> {
    let mut request = Vec::new();
    commands.iter().for_each(|command| crate::support::encode(&mut request, command));
    client.send_raw(&request).expect("the server accepts the request");
    let mut replies = Vec::new();
    for command in commands {
        let reply = client.read().expect("the server replies");
        assert!(!matches!(reply, Reply::Error(_)), "{:.100}: {reply}", command.join(" "));
        replies.push(reply);
    }
    replies
}
