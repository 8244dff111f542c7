//! A write loads the cold values of the blocked clients that it serves, without blocking its worker.

use super::reads::{READS, send_and_stall};
use super::{
    TWO_WORKERS, call, growth, info, pipeline, read, run_all, send_all, set_faults,
    start_demoting_all, wait_for_info,
};
use crate::support::{Client, Server, wait_until};

fn block(server: &Server, line: &str) -> Client {
    let (mut client, before) = (server.client(), info(server, "blocked_clients"));
    send_all(&mut client, &[line]);
    wait_for_info(server, "blocked_clients", &(before + 1).to_string());
    client
}

#[test]
fn every_kind_of_writer_loads_the_destinations_of_a_chain_of_moves() {
    let server = &start_demoting_all(&["--list-max-listpack-size", "2"]);
    let client = &mut server.client();
    let writers: [&[&str]; 7] = [
        &["RPUSH queue a"],
        &["MULTI", "RPUSH queue a", "EXEC"],
        &["EVAL 1 queue | redis.call('RPUSH', KEYS[1], 'a')"],
        &["EVAL 0 | redis.call('LMOVE', 'other', 'queue', 'LEFT', 'LEFT')"],
        &["RENAME other queue"],
        &["SORT other ALPHA STORE queue"],
        &["SELECT 1", "RPUSH queue a", "MOVE queue 0", "SELECT 0"],
    ];
    // The longer list moves by nodes.
    for destination in ["RPUSH done 1", "RPUSH done 1 2 3 4 5 6 7"] {
        for writer in writers {
            run_all(client, &["FLUSHALL", "RPUSH other a", destination]);
            let moves = ["BLMOVE queue next LEFT LEFT 0", "BLMOVE next done LEFT RIGHT 0"];
            let blocked = moves.map(|line| block(server, line));
            pipeline(client, writer);
            assert_eq!(call(client, "LINDEX done -1"), r#""a""#, "{writer:?}");
            assert_eq!(blocked.map(|mut client| read(&mut client)), [r#""a""#; 2]);
            assert_eq!(info(server, "tiered_blocking_reads"), 0, "{destination}, {writer:?}");
        }
    }
}

#[test]
fn a_writer_loads_the_other_streams_of_a_reader() {
    let server = &start_demoting_all(TWO_WORKERS);
    let client = &mut server.client();
    run_all(client, &["XGROUP CREATE a group $ MKSTREAM", "XGROUP CREATE b group $ MKSTREAM"]);
    let blocked = &mut block(server, "XREADGROUP GROUP group reader BLOCK 0 STREAMS a b > >");
    run_all(client, &["XADD b 1 f v"]);
    assert_eq!(read(blocked), r#"[["b", [["1-0", ["f", "v"]]]]]"#);
    assert_eq!(info(server, "tiered_blocking_reads"), 0);
}

#[test]
fn a_writer_loads_nothing_for_the_clients_that_stay_blocked() {
    let server = &start_demoting_all(&[]);
    let client = &mut server.client();
    let _blocked = ["a", "b", "c"].map(|name| {
        run_all(client, &[&format!("RPUSH {name} 1")]);
        block(server, &format!("BLMOVE queue {name} LEFT LEFT 0"))
    });
    assert_eq!(growth(server, READS, || run_all(client, &["RPUSH queue 2 3"])), [2, 0]);
}

#[test]
fn a_stalled_read_of_a_destination_delays_only_clients_of_the_same_keys() {
    let server = &start_demoting_all(&[]);
    let (other, same_key) = (&mut server.client(), &mut server.client());
    run_all(other, &["RPUSH done 1"]);
    let blocked = &mut block(server, "BLMOVE queue done LEFT LEFT 0");
    let writer = &mut send_and_stall(server, &["RPUSH queue a"], 1);
    send_all(same_key, &["LPOP queue"]);
    run_all(other, &["SET b 1", "DEL b"]);
    assert!(!writer.has_reply() && !same_key.has_reply());
    set_faults(server, "");
    assert_eq!([writer, blocked, same_key].map(read), [":1", r#""a""#, "$-1"]);
}

#[test]
fn an_element_does_not_expire_while_its_destination_is_read() {
    let server = &start_demoting_all(&[]);
    let other = &mut server.client();
    run_all(other, &["RPUSH done 1"]);
    let blocked = &mut block(server, "BLMOVE queue done LEFT LEFT 0");
    let script =
        "EVAL 1 queue | redis.call('RPUSH', KEYS[1], 'a') redis.call('PEXPIRE', KEYS[1], 300)";
    let writer = &mut send_and_stall(server, &[script], 1);
    run_all(other, &["SET timer 1 PX 300"]);
    wait_until("the expiry time has passed", || call(other, "EXISTS timer") == ":0");
    set_faults(server, "");
    assert_eq!([writer, blocked].map(read), ["$-1", r#""a""#]);
}

#[test]
fn an_element_does_not_move_into_a_list_that_expired_during_the_script() {
    let server = &start_demoting_all(&[]);
    let other = &mut server.client();
    run_all(other, &["DEBUG SET-ACTIVE-EXPIRE 0", "RPUSH done 1", "SET cold value"]);
    let blocked = &mut block(server, "BLMOVE queue done LEFT LEFT 0");
    // The read of the undeclared key suspends the script.
    let script = "EVAL 1 queue | redis.call('GET', 'cold') redis.call('RPUSH', KEYS[1], 'a')";
    let writer = &mut send_and_stall(server, &[script], 1);
    run_all(other, &["PEXPIRE done 10", "SET timer 1 PX 10"]);
    wait_until("the expiry time has passed", || call(other, "EXISTS timer") == ":0");
    set_faults(server, "");
    assert_eq!([read(writer), read(blocked)], ["$-1", r#""a""#]);
    assert_eq!(call(writer, "LRANGE done 0 -1"), r#"["a"]"#);
}

#[test]
fn a_move_with_too_few_elements_reads_no_node() {
    let server = &start_demoting_all(&["--list-max-listpack-size", "2"]);
    let client = &mut server.client();
    run_all(client, &["RPUSH queue 1", "RPUSH done 1 2 3 4 5 6 7"]);
    let run = || run_all(client, &["LMOVEM queue done LEFT LEFT EXACTLY 2 BULK"]);
    assert_eq!(growth(server, READS, run), [1, 0]);
}
