//! The guarantees of search indexes. `tests/transcripts/search.txt` has the syntax and the replies.

mod cluster;
mod consistency;
mod limits;
mod membership;
mod persistence;
mod readiness;
mod snapshots;
mod temporary;

use crate::support::commands::{call, info};
use crate::support::{Client, Reply, Server, encode, wait_until};

const CREATE: &str = "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT g TAG n NUMERIC";

fn start(options: &[&str]) -> Server {
    Server::start(&[&["--threads", "2", "--enable-debug-command", "yes"], options].concat())
}

/// Runs commands that must not fail.
#[track_caller]
fn run(client: &mut Client, lines: &[&str]) {
    for line in lines {
        let reply = call(client, line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
}

/// Writes the documents `d:0` to `d:(count - 1)`.
fn fill(client: &mut Client, count: usize) {
    for first in (0..count).step_by(500) {
        let (numbers, mut request) = (first..count.min(first + 500), Vec::new());
        for number in numbers.clone() {
            let (key, text) = (format!("d:{number}"), format!("common word{number}"));
            encode(
                &mut request,
                &["HSET", &key, "t", &text, "n", &number.to_string(), "x", "later"],
            );
        }
        client.send_raw(&request).expect("the server accepts requests");
        numbers.for_each(|_| assert!(matches!(client.read(), Ok(Reply::Int(_)))));
    }
}

/// Runs a query on the index `i`. Repeats it while the index is being built.
fn query(client: &mut Client, text: &str, options: &[&str]) -> Reply {
    let mut reply = Reply::Null;
    wait_until("the index is built", || {
        reply = client.call(&[&["FT.SEARCH", "i", text, "DIALECT", "2"], options].concat());
        !reply.to_string().starts_with("-LOADING")
    });
    reply
}

/// Returns the sorted keys that match, separated by spaces.
#[track_caller]
fn keys(client: &mut Client, text: &str) -> String {
    let reply = query(client, text, &["NOCONTENT", "LIMIT", "0", "1000"]);
    let Reply::Array(items) = reply else { panic!("{text}: {reply}") };
    let mut keys: Vec<String> =
        items[1..].iter().map(|it| it.to_string().replace('"', "")).collect();
    assert_eq!(items[0], Reply::Int(keys.len() as i64));
    keys.sort();
    keys.join(" ")
}

#[track_caller]
fn count(client: &mut Client, text: &str) -> i64 {
    let reply = query(client, text, &["LIMIT", "0", "0"]).to_string();
    reply.trim_matches(['[', ':', ']']).parse().unwrap_or_else(|_| panic!("{text}: {reply}"))
}

/// Unlike `FT.INFO`, this does not wait for the scan.
fn is_scanning(client: &mut Client) -> bool {
    info(client, "search", "search_number_of_active_indexes_indexing") != "0"
}

/// Returns an item of `FT.INFO i`.
fn index_info(client: &mut Client, name: &str) -> String {
    let Reply::Array(items) = client.call(&["FT.INFO", "i"]) else { panic!("no index") };
    let pair = items.chunks(2).find(|pair| pair[0] == Reply::Simple(name.into()));
    pair.unwrap_or_else(|| panic!("FT.INFO has no {name}"))[1].to_string()
}
