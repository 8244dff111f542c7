//! Helpers that send commands written as text and compare replies as text.

use super::{Client, Reply, Server, wait_until};

const DEBUG: [&str; 2] = ["--enable-debug-command", "yes"];

/// Starts a server that accepts `DEBUG`.
pub(crate) fn start(options: &[&str]) -> Server {
    let with_debug: Vec<&str> = DEBUG.iter().chain(options).copied().collect();
    Server::start(&with_debug)
}

/// Sends a space-separated command and returns the reply as text.
pub(crate) fn call(client: &mut Client, line: &str) -> String {
    client.call(&line.split(' ').collect::<Vec<_>>()).to_string()
}

/// Runs each command and asserts that it returns the given reply.
pub(crate) fn assert_replies(client: &mut Client, script: &[(&str, &str)]) {
    for (line, expected) in script {
        assert_eq!(call(client, line), *expected, "{line}");
    }
}

/// Returns the value of an INFO field, or an empty string if the field is missing.
pub(crate) fn info(client: &mut Client, section: &str, field: &str) -> String {
    let page = match client.call(&["INFO", section]) {
        Reply::Bulk(page) | Reply::Verbatim(page) => String::from_utf8_lossy(&page).into_owned(),
        other => panic!("unexpected reply to INFO: {other}"),
    };
    let line = page.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    line.unwrap_or_default().to_owned()
}

pub(crate) fn wait_for_blocked(client: &mut Client, count: &str) {
    wait_until("the expected number of clients is blocked", || {
        info(client, "clients", "blocked_clients") == count
    });
}

/// Removes the digest or the function name from the error of a script. Panics if it has none.
pub(crate) fn without_script_name(reply: impl ToString) -> String {
    let reply = reply.to_string();
    let parts = reply
        .split_once(" script: ")
        .and_then(|(text, rest)| Some((text, rest.split_once(", ")?.1)));
    let (text, position) = parts.unwrap_or_else(|| panic!("the reply names no script: {reply}"));
    format!("{text} script: {position}")
}

/// Returns how often the workers have taken the global barrier.
pub(crate) fn barrier_count(client: &mut Client) -> u64 {
    let Reply::Bulk(text) = client.call(&["INFO", "threads"]) else { panic!("INFO has failed") };
    let text = String::from_utf8_lossy(&text);
    let counts = text.split(',').filter_map(|it| it.strip_prefix("barrier_acquisitions="));
    counts.map(|it| it.parse::<u64>().expect("a number")).sum()
}
