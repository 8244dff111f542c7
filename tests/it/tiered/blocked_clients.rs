//! A write loads the cold values of the blocked clients that it serves, without blocking its worker.

use super::reads::{READS, send_and_stall, stall_next_read};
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

/// Starts a server on which the list `long` and the stream `stream` have cold nodes. The group of
/// the stream has read everything.
pub(super) fn start_with_nodes(options: &[&str]) -> (Server, Client) {
    let small_nodes = ["--list-max-listpack-size", "2", "--stream-node-max-entries", "2"];
    let server = start_demoting_all(&[&small_nodes, options].concat());
    let mut client = server.client();
    (1..=20).for_each(|id| {
        run_all(&mut client, &[&format!("RPUSH long {id}"), &format!("XADD stream {id} f v")]);
    });
    run_all(&mut client, &["XGROUP CREATE stream group $"]);
    (server, client)
}

#[test]
fn a_served_command_that_needs_inner_nodes_delays_only_clients_of_the_same_keys() {
    let cases = [
        (
            "BLMPOP 0 1 queue LEFT COUNT 5",
            "RENAME long queue",
            r#"["queue", ["1", "2", "3", "4", "5"]]"#,
            ("LLEN queue", ":15"),
        ),
        (
            "XREADGROUP GROUP group reader COUNT 1 BLOCK 0 STREAMS stream >",
            "MULTI;XADD stream 21 f v;XGROUP SETID stream group 8;EXEC",
            r#"[["stream", [["9-0", ["f", "v"]]]]]"#,
            ("XACK stream group 9", ":1"),
        ),
    ];
    for (line, writes, reply, (later_line, later_reply)) in cases {
        let (server, other) = &mut start_with_nodes(&[]);
        let (blocked, same_key) = (&mut block(server, line), &mut server.client());
        let _writer = stall_next_read(server, &Vec::from_iter(writes.split(';')));
        send_all(same_key, &[later_line]);
        run_all(other, &["SET b 1", "DEL b"]);
        assert!(!blocked.has_reply() && !same_key.has_reply());
        set_faults(server, "");
        assert_eq!([blocked, same_key].map(read), [reply, later_reply]);
        assert_eq!(info(server, "tiered_blocking_reads"), 0, "{line}");
    }
}

#[test]
fn one_write_serves_many_clients_with_cold_destinations_in_order() {
    for options in [&[], TWO_WORKERS, &["--appendonly", "yes", "--appendfsync", "always"]] {
        let (server, client) = &mut start_with_nodes(options);
        let block_move = |number| {
            run_all(client, &[&format!("RPUSH done:{number} 0")]);
            block(server, &format!("BLMOVE queue done:{number} LEFT LEFT 0"))
        };
        let blocked: Vec<Client> = (1..=19).map(block_move).collect();
        assert_eq!(pipeline(client, &["COPY long queue", "LPOP queue"]), [":1", r#""20""#]);
        for (mut blocked, number) in blocked.into_iter().zip(1..) {
            assert_eq!(read(&mut blocked), format!(r#""{number}""#));
        }
        assert_eq!(info(server, "tiered_blocking_reads"), 0);
    }
}

#[test]
fn a_client_that_disconnects_during_its_read_takes_no_element() {
    for (line, write, len) in [
        ("BLMOVE queue short LEFT LEFT 0", "RPUSH queue a", ":1"),
        ("BLMOVE queue long LEFT LEFT 0", "RPUSH queue a", ":1"),
        ("BLPOP queue 0", "RENAME long queue", ":20"),
    ] {
        let (server, client) = &mut start_with_nodes(&["--appendonly", "yes"]);
        run_all(client, &["RPUSH short 1"]);
        let blocked = block(server, line);
        let _writer = stall_next_read(server, &[write]);
        drop(blocked);
        wait_for_info(server, "blocked_clients", "0");
        set_faults(server, "");
        assert_eq!(call(client, "LLEN queue"), len, "{line}");
        let digests = pipeline(client, &["DEBUG DIGEST", "DEBUG LOADAOF", "DEBUG DIGEST"]);
        assert_eq!([&digests[1], &digests[2]], ["+OK", &digests[0]], "{line}");
    }
}

#[test]
fn timers_do_not_accumulate_while_their_stream_is_locked() {
    let (server, client) = &mut start_with_nodes(&[]);
    let claim = "XREADGROUP GROUP group reader CLAIM 10 BLOCK 0 STREAMS stream >";
    let _blocked = [claim; 10].map(|line| block(server, line));
    let lines = ["XRANGE stream 9 9", "INFO stats"];
    let owner = &mut stall_next_read(server, &lines);
    run_all(client, &["SET timer 1 PX 500"]);
    wait_until("many timers have fired", || call(client, "EXISTS timer") == ":0");
    run_all(client, &["CONFIG RESETSTAT"]);
    set_faults(server, "");
    let stats = &lines.map(|_| read(owner))[1];
    // Each retry of a client counts up to two hits.
    let hits = stats.split("keyspace_hits:").nth(1).expect("INFO has the field");
    let digits = hits.chars().take_while(char::is_ascii_digit).collect::<String>();
    assert!(digits.parse::<u64>().expect("a number") <= 100, "{digits} hits");
}

#[test]
fn a_blocking_claim_reads_its_entries_off_the_worker() {
    let (server, client) = &mut start_with_nodes(&[]);
    let deliver = "XREADGROUP GROUP group first COUNT 1 STREAMS stream >";
    run_all(client, &["XGROUP SETID stream group 8", deliver, "XGROUP SETID stream group $"]);
    let claim = |ms| format!("XREADGROUP GROUP group second CLAIM {ms} BLOCK 0 STREAMS stream >");
    // The second command blocks until a timer finds the entry idle.
    for idle_ms in [0, 200] {
        assert!(call(client, &claim(idle_ms)).contains("9-0"));
    }
    // Only the node shows that the entry is deleted, and that the command has to block.
    run_all(client, &["XDEL stream 9"]);
    let blocked = &mut block(server, &claim(0));
    run_all(client, &["XADD stream 21 f v"]);
    assert!(read(blocked).contains("21-0"));
    assert_eq!(info(server, "tiered_blocking_reads"), 0);
}
