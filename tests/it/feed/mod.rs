//! Change feeds. `support::feed::Auditor` also checks them with transcripts and random commands.

mod cluster;
mod durability;
mod entries;
mod limits;
mod tiering;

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

/// Keeps records in their outboxes until the key `feed` is deleted.
fn block_stream(client: &mut Client) {
    run(client, "SET feed not-a-stream");
}
