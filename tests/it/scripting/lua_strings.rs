//! Tests for Lua string functions that do a huge amount of work in a single call, such as pattern
//! matching.

use crate::scripting::eval::start;
use crate::support::commands::{assert_replies, call, without_script_name};
use crate::support::wait_until;

const KILLED: &str = "-ERR Script killed by user with SCRIPT KILL. script: on @user_script:1.";

/// Backtracking through all possible matches of this pattern would take thousands of years.
const ENDLESS: &str = "return string.find(string.rep('a', 5000), string.rep('.-', 9) .. 'b')";

#[test]
fn long_pattern_match_reports_busy_and_can_be_killed() {
    check_can_be_killed(ENDLESS);
}

#[test]
fn table_insert_that_shifts_billions_of_elements_can_be_killed() {
    check_can_be_killed("table.insert({}, -2147483647, 1)");
}

fn check_can_be_killed(script: &str) {
    let server = start("1", &["--busy-reply-threshold", "50"]);
    let (mut runner, mut killer) = (server.client(), server.client());
    runner.send(&["EVAL", script, "0"]).expect("sent");
    wait_until("the script is busy", || call(&mut killer, "PING").starts_with("-BUSY"));
    assert_replies(&mut killer, &[("SCRIPT KILL", "+OK")]);
    assert_eq!(without_script_name(runner.read().expect("a reply")), KILLED);
    assert_replies(&mut killer, &[("PING", "+PONG")]);
}

#[test]
fn string_too_large_for_memory_is_an_error() {
    let server = start("1", &[]);
    let mut client = server.client();
    let script = "return string.rep(string.rep('x', 1000000), 2000000000)";
    let reply = client.call(&["EVAL", script, "0"]).to_string();
    assert_eq!(without_script_name(reply), "-ERR not enough memory script: on @user_script:1.");
    assert_replies(&mut client, &[("PING", "+PONG")]);
}
