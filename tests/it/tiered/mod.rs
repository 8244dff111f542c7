//! Tests of tiered storage. See `docs/internals/tiered-storage.md`.
//!
//! Most tests use one of two servers. [`start_demoting_all`] makes every value cold after every
//! command, so the number of reads is exact. [`start_limited`] demotes values as in production.

mod blocked_clients;
mod capacity;
mod commands;
mod demotion;
mod discovered_keys;
mod load_budget;
mod nodes;
mod persistence;
mod read_faults;
mod reads;
mod replication;
mod restart;
mod rollback;
mod sorting;
mod space;
mod startup;
mod time_series;
mod values;

use std::ops::Range;

use crate::cluster::nodes::node_text;
use crate::migration::slots::ok;
use crate::support::{Client, DEMOTE_ALL, Reply, Server, encode, wait_until};

const OPTIONS: &[&str] = &[
    "--enable-debug-command",
    "yes",
    // Any blocking read then delays all clients. The server also has few shards, and needs less
    // CPU.
    "--threads",
    "1",
    "--repl-diskless-sync-delay",
    "0",
    "--rdbcompression",
    "no",
    "--string-compression",
    "no",
    "--hide-user-data-from-log",
    "no",
];

const TWO_WORKERS: &[&str] = &["--threads", "2"];

/// The `maxmemory` of [`start_limited`].
const MAXMEMORY: u64 = 6 << 20;
const VALUE_BYTES: usize = 8000;
/// The number of values that take five times [`MAXMEMORY`].
const KEYS: usize = 4000;
/// The number of commands in a pipeline.
const DEPTH: usize = 20;

fn start_demoting_all(options: &[&str]) -> Server {
    // A worker notices the end of a read stall at a tick.
    Server::start(&[DEMOTE_ALL, OPTIONS, &["--hz", "100"], options].concat())
}

fn start_limited(device_size: &str, options: &[&str]) -> Server {
    Server::start(&limited_options(device_size, options))
}

fn limited_options<'a>(device_size: &'a str, options: &[&'a str]) -> Vec<&'a str> {
    let tier = ["--tiered-storage-path", "tier", "--tiered-storage-size", device_size];
    [&tier, OPTIONS, &["--maxmemory", "6mb"], options].concat()
}

/// Replaces the faults of the device, for example with `read-error 100`.
fn set_faults(server: &Server, faults: &str) {
    ok(server, format!("DEBUG TIERED-STORAGE-FAULTS {faults}").trim_end());
}

/// Omits the section `keyspace`, which would wait for a script whose read is stalled.
fn info_text(server: &Server, field: &str) -> String {
    let page = node_text(server, "INFO tiered clients memory persistence stats");
    let value = page.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("INFO has no {field}")).to_owned()
}

fn info(server: &Server, field: &str) -> u64 {
    info_text(server, field).parse().expect("a number")
}

fn wait_for_info(server: &Server, field: &str, value: &str) {
    wait_until(&format!("{field} is {value}"), || info_text(server, field) == value);
}

/// Splits a command at its spaces. The script of `EVAL` follows a `|` at the end of the line.
fn split(line: &str) -> Vec<&str> {
    let (words, script) = line.split_once(" | ").map_or((line, None), |it| (it.0, Some(it.1)));
    let mut words: Vec<&str> = words.split(' ').collect();
    words.splice(1..1, script);
    words
}

fn call(client: &mut Client, line: &str) -> String {
    client.call(&split(line)).to_string()
}

/// Sends commands in one write.
fn send_all<L: AsRef<str>>(client: &mut Client, lines: &[L]) {
    let mut request = Vec::new();
    lines.iter().for_each(|line| encode(&mut request, &split(line.as_ref())));
    client.send_raw(&request).expect("the server accepts the requests");
}

fn read(client: &mut Client) -> String {
    client.read().expect("the server replies").to_string()
}

fn pipeline<L: AsRef<str>>(client: &mut Client, lines: &[L]) -> Vec<String> {
    send_all(client, lines);
    lines.iter().map(|_| read(client)).collect()
}

/// Runs commands one at a time. None may fail.
#[track_caller]
fn run_all(client: &mut Client, lines: &[&str]) {
    for line in lines {
        let reply = call(client, line);
        assert!(!reply.starts_with('-'), "{line:.80}: {reply}");
    }
}

fn key(prefix: &str, number: usize) -> String {
    format!("{prefix}:{number}")
}

/// Returns a value of about [`VALUE_BYTES`] that differs for each key and version.
fn value(number: usize, version: usize) -> String {
    format!("{number:07}.{version:07} ").repeat(VALUE_BYTES / 16)
}

/// Sends one command for each number, in pipelines, and returns the replies.
fn for_each_key(
    client: &mut Client,
    numbers: impl IntoIterator<Item = usize>,
    command: impl Fn(usize) -> Vec<String>,
) -> Vec<Reply> {
    let mut replies = Vec::new();
    for chunk in Vec::from_iter(numbers).chunks(DEPTH) {
        let mut request = Vec::new();
        chunk.iter().for_each(|number| encode(&mut request, &command(*number)));
        client.send_raw(&request).expect("the server accepts the requests");
        replies.extend(chunk.iter().map(|_| client.read().expect("the server replies")));
    }
    replies
}

/// Writes the keys, and returns the first error.
fn try_fill(
    client: &mut Client,
    prefix: &str,
    numbers: impl IntoIterator<Item = usize>,
    version: usize,
) -> Result<(), String> {
    let set = |number| vec!["SET".to_owned(), key(prefix, number), value(number, version)];
    let replies = for_each_key(client, numbers, set);
    let error = replies.iter().find(|reply| matches!(reply, Reply::Error(_)));
    error.map_or(Ok(()), |error| Err(error.to_string()))
}

#[track_caller]
fn fill(server: &Server, prefix: &str, numbers: Range<usize>, version: usize) {
    assert_eq!(try_fill(&mut server.client(), prefix, numbers, version), Ok(()));
}

#[track_caller]
fn assert_values(
    client: &mut Client,
    prefix: &str,
    numbers: impl IntoIterator<Item = usize> + Clone,
    version: usize,
) {
    let get = |number| vec!["GET".to_owned(), key(prefix, number)];
    for (reply, number) in for_each_key(client, numbers.clone(), get).iter().zip(numbers) {
        let is_right = *reply == Reply::Bulk(value(number, version).into_bytes());
        assert!(is_right, "{} is {:.80}", key(prefix, number), reply.to_string());
    }
}

/// Checks that a server of [`start_limited`] has never used much more than `maxmemory`, and has
/// evicted nothing. The buffers of a snapshot take a few megabytes at any `maxmemory`.
#[track_caller]
fn assert_bounded(server: &Server) {
    assert_peak_below(server, MAXMEMORY + (8 << 20));
}

/// Like [`assert_bounded`], but also allows for the buffers that loading needs.
#[track_caller]
fn assert_bounded_after_load(server: &Server) {
    assert_peak_below(server, MAXMEMORY + (14 << 20));
}

#[track_caller]
fn assert_peak_below(server: &Server, bytes: u64) {
    let peak = info(server, "used_memory_peak");
    assert!(peak < bytes, "used_memory_peak is {peak}");
    assert_eq!(info(server, "evicted_keys"), 0);
}

/// Returns how much the INFO fields have grown while `action` ran.
fn growth<const N: usize>(server: &Server, fields: [&str; N], action: impl FnOnce()) -> [u64; N] {
    let before = fields.map(|field| info(server, field));
    action();
    std::array::from_fn(|index| info(server, fields[index]) - before[index])
}
