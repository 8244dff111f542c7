//! Change feeds. `support::feed::Auditor` also checks them with transcripts and random commands.

mod cluster;
mod durability;
mod entries;
mod flush;
mod full_streams;
mod interruption;
mod limits;
mod permissions;
mod restore;
mod tiering;
mod values;

use crate::support::Client;
use crate::support::commands::call;
use crate::support::feed::{Entry, parse_entries, wait_for_delivery};

/// Runs commands, which semicolons separate. None may fail.
#[track_caller]
fn run(client: &mut Client, lines: &str) {
    for line in lines.split("; ") {
        let reply = call(client, line);
        assert!(!reply.starts_with('-'), "{line:.80}: {reply}");
    }
}

fn define(client: &mut Client, feeds: &str) -> String {
    client.call(&["CONFIG", "SET", "change-feed", feeds]).to_string()
}

/// Returns the entries of the stream `feed`, once the node has delivered its records.
fn entries(client: &mut Client) -> Vec<Entry> {
    wait_for_delivery(client);
    parse_entries(client.call(&["XRANGE", "feed", "-", "+"]))
}

/// Describes the entries of the stream `feed`, and removes them.
fn take(client: &mut Client) -> Vec<String> {
    let entries = entries(client);
    run(client, "XTRIM feed MAXLEN 0");
    entries.iter().map(Entry::describe).collect()
}

/// Returns the field `value` of each entry.
fn values(client: &mut Client) -> Vec<String> {
    entries(client).iter().map(|entry| entry.text("value")).collect()
}

/// Reads at most `count` new entries of the stream `feed` as a group, and acknowledges them.
fn consume(client: &mut Client, group: &str, count: usize) -> Vec<Entry> {
    let script = "local read = redis.call('XREADGROUP', 'GROUP', ARGV[1], 'c', 'COUNT', ARGV[2], \
                  'STREAMS', KEYS[1], '>') read = read and read[1][2] or {} \
                  for _, it in ipairs(read) do redis.call('XACK', KEYS[1], ARGV[1], it[1]) end \
                  return read";
    parse_entries(client.call(&["EVAL", script, "1", "feed", group, &count.to_string()]))
}

/// Returns the value of each entry, or the reason of a gap, or else its event.
fn summarize(entries: &[Entry]) -> Vec<String> {
    let first = |entry: &Entry| {
        ["value", "reason", "event"].map(|it| entry.text(it)).into_iter().find(|it| !it.is_empty())
    };
    entries.iter().filter_map(first).collect()
}

/// Keeps records in their outboxes until the key `feed` is deleted.
fn block_stream(client: &mut Client) {
    run(client, "SET feed not-a-stream");
}
