//! The journal is replayed only on the snapshot that it continues.

use std::fs;
use std::process::Command;

use super::{
    JOURNAL, count_in_log, crash, files, journal, read_only_file, shut_down, with_journal,
};
use crate::support::commands::{assert_replies, call};
use crate::support::{Server, wait_until};

/// Returns a killed server whose snapshot has `a = 1`, and whose journal increments it.
fn killed_after_save() -> Server {
    let mut server = Server::start(JOURNAL);
    assert_replies(&mut server.client(), &[("INCR a", ":1"), ("SAVE", "+OK"), ("INCR a", ":2")]);
    // The times of files advance with the ticks of the kernel.
    assert_replies(&mut server.client(), &[("DEBUG SLEEP 0.02", "+OK")]);
    server.kill();
    server
}

fn run_shell(server: &Server, script: &str) {
    let status = Command::new("sh").args(["-ec", script]).current_dir(server.dir()).status();
    assert!(status.expect("a shell").success(), "{script}");
}

#[test]
fn snapshot_that_the_user_replaces_or_deletes_wins() {
    for (script, value) in [
        ("rm dump.rdb", "$-1"),
        ("cp dump.rdb copy; mv copy dump.rdb", "\"1\""),
        ("cp dump.rdb copy; cp copy dump.rdb", "\"1\""),
        ("cp -p dump.rdb copy; cp -p copy dump.rdb", "\"1\""),
        ("cp -p dump.rdb copy; rm dump.rdb; cp -p copy dump.rdb", "\"1\""),
    ] {
        let mut server = killed_after_save();
        let writes = fs::read(journal(&server)).unwrap();
        run_shell(&server, script);
        server.start_again(JOURNAL);
        assert_eq!(call(&mut server.client(), "GET a"), value, "{script}");
        assert_eq!(count_in_log(&server, "Not replaying the journal"), 1, "{script}");
        assert_eq!(read_only_file(&server, "dump.rdb.journal.unused-"), writes);
        assert_replies(&mut server.client(), &[("SET b 1", "+OK")]);
        assert_replies(&mut crash(&mut server, JOURNAL), &[("GET a", value), ("GET b", "\"1\"")]);
    }
}

#[test]
fn copy_onto_the_snapshot_of_a_running_server_wins() {
    for script in ["cp copy dump.rdb", "cp -p copy dump.rdb"] {
        let mut server = Server::start(JOURNAL);
        let replies = [("INCR a", ":1"), ("SAVE", "+OK"), ("DEBUG SLEEP 0.02", "+OK")];
        assert_replies(&mut server.client(), &replies);
        run_shell(&server, &format!("cp -p dump.rdb copy; {script}"));
        wait_until("it is logged", || count_in_log(&server, "was moved, replaced or deleted") == 1);
        assert_replies(&mut server.client(), &[("INCR a", ":2")]);
        assert_eq!(call(&mut crash(&mut server, JOURNAL), "GET a"), "\"1\"", "{script}");
        assert_eq!(count_in_log(&server, "Not replaying the journal"), 1, "{script}");
    }
}

#[test]
fn journal_survives_what_is_done_to_a_whole_volume() {
    for script in [
        "touch dump.rdb",
        "touch -m -d 2020-01-01 dump.rdb; cat dump.rdb >copy",
        "touch dump.rdb*",
        "chmod 600 dump.rdb",
        "chmod -R u+r .",
        "ln dump.rdb backup",
        "mkdir old; mv dump.rdb* old; cp old/* .",
        "touch dump.rdb; mkdir old; mv dump.rdb* old; cp old/* .",
        "mkdir old; cp dump.rdb* old; rm dump.rdb*; cp old/* .",
    ] {
        let mut server = killed_after_save();
        run_shell(&server, script);
        server.start_again(JOURNAL);
        assert_eq!(call(&mut server.client(), "INCR a"), ":3", "{script}");
        assert_eq!(call(&mut crash(&mut server, JOURNAL), "INCR a"), ":4", "{script}");
    }
}

#[test]
fn snapshot_from_elsewhere_keeps_its_time_and_may_be_touched_while_the_server_runs() {
    let mut server = killed_after_save();
    run_shell(&server, "cp dump.rdb copy; touch -d 2020-01-01 copy; mv copy dump.rdb");
    let dump = server.dir().join("dump.rdb");
    let read = || (fs::read(&dump).unwrap(), fs::metadata(&dump).unwrap().modified().unwrap());
    let before = read();
    server.start_again(JOURNAL);
    assert_replies(&mut server.client(), &[("INCR a", ":2")]);
    assert_eq!(read(), before);
    run_shell(&server, "touch dump.rdb");
    assert_replies(&mut server.client(), &[("INCR a", ":3")]);
    assert_replies(&mut crash(&mut server, JOURNAL), &[("INCR a", ":4")]);
}

#[test]
fn save_that_was_killed_between_its_renames_is_completed() {
    let mut server = killed_after_save();
    run_shell(&server, "mv dump.rdb.journal dump.rdb.journal.next; touch dump.rdb.journal");
    server.start_again(JOURNAL);
    assert_replies(&mut server.client(), &[("INCR a", ":3")]);
    assert_eq!(files(&server), ["dump.rdb", "dump.rdb.journal"]);
}

#[test]
fn saves_of_a_second_server_leave_the_journal_valid() {
    for first_saves in [true, false] {
        let mut first = Server::start(JOURNAL);
        assert_replies(&mut first.client(), &[("INCR a", ":1")]);
        if first_saves {
            assert_replies(&mut first.client(), &[("SAVE", "+OK")]);
        }
        let dir = first.dir().to_str().unwrap().to_owned();
        let mut second = Server::start(&with_journal(&["--dir", &dir]));
        assert_replies(&mut second.client(), &[("SET other 1", "+OK"), ("SAVE", "+OK")]);
        assert_replies(&mut first.client(), &[("INCR a", ":2")]);
        first.kill();
        shut_down(&mut second, "SHUTDOWN");
        assert_eq!(count_in_log(&second, "Cannot use the journal"), 1);
        let snapshot_of_second = fs::read(first.dir().join("dump.rdb")).unwrap();
        first.start_again(JOURNAL);
        assert_replies(&mut first.client(), &[("INCR a", ":3"), ("EXISTS other", ":0")]);
        assert_eq!(read_only_file(&first, "dump.rdb.guest-"), snapshot_of_second);
        assert_replies(&mut crash(&mut first, JOURNAL), &[("INCR a", ":4")]);
    }
}

#[test]
fn second_server_that_starts_first_after_a_crash_leaves_the_journal_to_its_owner() {
    for persistence in [["--save", "3600 1"], ["--save", ""], ["--appendonly", "yes"]] {
        let mut primary = Server::start(JOURNAL);
        let (dir, port) = (primary.dir().to_str().unwrap().to_owned(), primary.port.to_string());
        let options =
            &[&persistence[..], &["--dir", &dir, "--replicaof", "127.0.0.1", &port]].concat();
        let mut replica = Server::start(options);
        assert_replies(&mut primary.client(), &[("SAVE", "+OK"), ("INCR a", ":1")]);
        primary.kill();
        crash(&mut replica, options);
        primary.start_again(JOURNAL);
        assert_replies(&mut primary.client(), &[("INCR a", ":2")]);
    }
}

#[test]
fn server_with_a_new_port_keeps_its_journal() {
    let mut first = Server::start(JOURNAL);
    assert_replies(&mut first.client(), &[("INCR a", ":1")]);
    first.kill();
    let moved = Server::start(&with_journal(&["--dir", first.dir().to_str().unwrap()]));
    assert_replies(&mut moved.client(), &[("INCR a", ":2")]);
}

#[test]
fn empty_journal_does_not_displace_the_snapshot_of_a_second_server() {
    let mut first = Server::start(JOURNAL);
    let dir = first.dir().to_str().unwrap().to_owned();
    let options = &with_journal(&["--dir", &dir]);
    let mut second = Server::start(options);
    first.kill();
    assert_replies(&mut second.client(), &[("INCR a", ":1")]);
    second.restart(options);
    assert_replies(&mut second.client(), &[("INCR a", ":2")]);
}

#[test]
fn running_server_warns_that_its_snapshot_is_gone() {
    for script in ["mv dump.rdb backup", "rm dump.rdb dump.rdb.journal"] {
        let server = Server::start(JOURNAL);
        assert_replies(&mut server.client(), &[("SAVE", "+OK")]);
        run_shell(&server, script);
        wait_until("it is logged", || count_in_log(&server, "was moved, replaced or deleted") == 1);
        assert!(!server.dir().join("dump.rdb").exists(), "{script}");
    }
}

#[test]
fn running_server_replaces_a_journal_that_is_gone() {
    for script in ["rm dump.rdb.journal", "mv dump.rdb.journal backup"] {
        for has_base in [true, false] {
            let mut server = Server::start(JOURNAL);
            if has_base {
                assert_replies(&mut server.client(), &[("SAVE", "+OK")]);
            }
            assert_replies(&mut server.client(), &[("INCR a", ":1")]);
            run_shell(&server, script);
            wait_until("there is a new journal", || journal(&server).exists());
            assert_replies(&mut server.client(), &[("INCR a", ":2")]);
            assert_eq!(count_in_log(&server, "was moved or deleted"), 1, "{script}");
            assert_replies(&mut crash(&mut server, JOURNAL), &[("INCR a", ":3")]);
        }
    }
}

#[test]
fn servers_with_different_file_names_share_a_directory() {
    let first = Server::start(JOURNAL);
    let options = with_journal(&["--dir", first.dir().to_str().unwrap(), "--dbfilename", "b.rdb"]);
    let mut second = Server::start(&options);
    assert_replies(&mut second.client(), &[("INCR a", ":1")]);
    assert_replies(&mut crash(&mut second, &options), &[("INCR a", ":2")]);
    assert_eq!(files(&first), ["b.rdb.journal", "dump.rdb.journal"]);
}

#[test]
fn server_starts_with_one_warning_if_the_journal_cannot_be_created() {
    let mut server = Server::start(&[]);
    server.kill();
    fs::create_dir(journal(&server)).unwrap();
    server.start_again(JOURNAL);
    assert_replies(&mut server.client(), &[("SET a 1", "+OK"), ("SAVE", "+OK")]);
    assert_eq!(count_in_log(&server, "Cannot use the journal"), 1);
}
