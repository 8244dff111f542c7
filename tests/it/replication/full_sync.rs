//! The replica's side of a full synchronization, and other ways in which data enters a server
//! without passing through its log: what is on disk afterwards, and what a failure leaves behind.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::replication::links::{OPTIONS, digest, info, replicaof, wait_for};
use crate::support::commands::{assert_replies, call};
use crate::support::{Server, TEST_TIMEOUT, wait_until};

const MODES: [&str; 4] = ["disabled", "on-empty-db", "swapdb", "flush-before-load"];
const SAVE_POINT: &str = "--save 3600 1";
const AOF: &str = "--appendonly yes";

fn options(line: &str) -> Vec<&str> {
    OPTIONS.iter().copied().chain(["--threads", "2"]).chain(line.split_whitespace()).collect()
}

pub(crate) fn start(line: &str) -> Server {
    Server::start(&options(line))
}

/// Kills the server and starts it again from its files.
pub(crate) fn crash_and_restart(server: &mut Server, line: &str) {
    server.kill();
    server.start_again(&options(line));
}

pub(crate) fn expect_ok(server: &Server, line: &str) {
    assert_replies(&mut server.client(), &[(line, "+OK")]);
}

pub(crate) fn info_field(server: &Server, name: &str) -> String {
    info(&mut server.client(), name)
}

fn primary_with(keys: usize) -> Server {
    let primary = start("");
    expect_ok(&primary, &format!("DEBUG POPULATE {keys} new"));
    primary
}

/// Starts a server whose configured files hold the key `old`.
fn with_old_data(line: &str) -> Server {
    let server = start(line);
    expect_ok(&server, "SET old 1");
    expect_ok(&server, "SAVE");
    server
}

fn assert_only_old_data(server: &Server) {
    assert_replies(&mut server.client(), &[("DBSIZE", ":1"), ("GET old", "\"1\"")]);
}

fn temp_files(server: &Server) -> usize {
    let names = std::fs::read_dir(server.dir()).expect("the directory should exist").flatten();
    names.filter(|entry| entry.file_name().to_string_lossy().starts_with("temp-")).count()
}

fn snapshot_of(server: &Server) -> Vec<u8> {
    expect_ok(server, "SAVE");
    std::fs::read(server.dir().join("dump.rdb")).expect("SAVE wrote it")
}

/// A primary that sends whatever the test wants as its snapshot.
struct FakePrimary(TcpListener);

impl FakePrimary {
    fn for_replica(replica: &Server) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("the socket should be bound").port();
        expect_ok(replica, &format!("REPLICAOF 127.0.0.1 {port}"));
        Self(listener)
    }

    /// Accepts the next connection, announces a snapshot of `len` bytes and sends `bytes`.
    fn send(&self, len: usize, bytes: &[u8]) -> TcpStream {
        let (mut socket, _) = self.0.accept().expect("the replica connects");
        socket.set_read_timeout(Some(TEST_TIMEOUT)).expect("a valid timeout");
        let mut lines = BufReader::new(socket.try_clone().expect("a socket")).lines();
        loop {
            match lines.next().expect("the handshake continues").expect("valid UTF-8").as_str() {
                "PING" | "REPLCONF" | "HELLO" | "CONFIG" => {
                    socket.write_all(b"+OK\r\n").expect("the replica reads");
                }
                "PSYNC" => break,
                _ => {}
            }
        }
        let head = format!("+FULLRESYNC {} 100\r\n${len}\r\n", "a".repeat(40));
        socket.write_all(&[head.as_bytes(), bytes].concat()).expect("the replica reads");
        socket
    }

    /// Waits until the replica has given up the previous attempt and begins another.
    fn await_retry(&self) {
        self.0.accept().expect("the replica connects again");
    }
}

#[test]
fn a_synchronized_data_set_survives_a_crash_in_every_mode() {
    let primary = primary_with(500);
    for mode in MODES {
        for files in [SAVE_POINT, AOF] {
            let mut replica = with_old_data(&format!("{files} --repl-diskless-load {mode}"));
            // No save or rewrite can finish, so only the received snapshot can be on disk.
            expect_ok(&replica, "CONFIG SET rdb-key-save-delay 1000000");
            replicaof(&replica, &primary);
            wait_for(&replica, &primary);
            expect_ok(&replica, "REPLICAOF NO ONE");
            if files == AOF {
                expect_ok(&replica, "SET promoted 1");
            }
            assert_eq!(temp_files(&replica), 0, "{mode} {files}");
            crash_and_restart(&mut replica, files);
            let deleted = call(&mut replica.client(), "DEL promoted");
            assert_eq!(deleted, if files == AOF { ":1" } else { ":0" }, "{mode} {files}");
            assert_eq!(digest(&replica), digest(&primary), "{mode} {files}");
        }
    }
}

#[test]
fn replacing_a_foreign_snapshot_is_retried_after_a_failure() {
    let primary = primary_with(100);
    for (files, blocked, failure, success) in [
        (SAVE_POINT, "temp-PID.rdb", "Background saving error", "saving terminated with success"),
        (
            AOF,
            "appendonlydir/temp-rewriteaof-bg-PID.aof",
            "AOF rewrite terminated with error",
            "AOF rewrite finished successfully",
        ),
    ] {
        let replica = start(files);
        expect_ok(&replica, "CONFIG SET rdb-skip-module-aux yes");
        // A broken link in the place of the temporary file makes the replacement fail. A failed
        // rewrite deletes it, so it cannot reach the three failures after which retries pause.
        let blocked = replica.dir().join(blocked.replace("PID", &replica.pid().to_string()));
        std::os::unix::fs::symlink("missing/file", &blocked).expect("the directory is writable");
        replicaof(&replica, &primary);
        wait_until("the replacement fails", || replica.log().contains(failure));
        if blocked.is_symlink() {
            std::fs::remove_file(&blocked).expect("the directory is writable");
        }
        wait_until("the replacement is retried", || {
            replica.log().split_once(failure).is_some_and(|(_, rest)| rest.contains(success))
        });
    }
}

#[test]
fn a_save_of_the_old_data_does_not_replace_the_received_snapshot() {
    let primary = primary_with(10);
    let mut replica = start(&format!("{SAVE_POINT} --repl-diskless-load swapdb"));
    expect_ok(&replica, "DEBUG POPULATE 2000 old");
    expect_ok(&replica, "CONFIG SET rdb-key-save-delay 2000");
    call(&mut replica.client(), "BGSAVE");
    wait_until("the save has begun", || info_field(&replica, "current_save_keys_total") == "2000");
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    wait_until("no save is running", || info_field(&replica, "rdb_bgsave_in_progress") == "0");
    crash_and_restart(&mut replica, "");
    assert_eq!(digest(&replica), digest(&primary));
}

#[test]
fn without_persistence_only_a_disk_based_load_leaves_a_dump() {
    let primary = primary_with(10);
    for (line, has_dump) in [
        ("", true),
        ("--rdb-del-sync-files yes", false),
        ("--repl-diskless-load on-empty-db", false),
        ("--repl-diskless-load swapdb", false),
    ] {
        let replica = start(line);
        replicaof(&replica, &primary);
        wait_for(&replica, &primary);
        assert_eq!(replica.dir().join("dump.rdb").exists(), has_dump, "{line}");
        if line.contains("diskless") {
            // A save point that is configured later must find the data unsaved.
            assert_ne!(info_field(&replica, "rdb_changes_since_last_save"), "0", "{line}");
        }
    }
}

#[test]
fn a_snapshot_that_cannot_be_loaded_leaves_the_old_data() {
    let complete = snapshot_of(&primary_with(100));
    let mut corrupt = complete.clone();
    let value = corrupt.windows(6).position(|part| part == b"value:").expect("a value");
    corrupt[value] ^= 1;
    // Well-formed, without a checksum: a hash whose listpack is garbage, and database 99.
    let with = |item: &[u8]| [&b"REDIS0011"[..], item, b"\xff\0\0\0\0\0\0\0\0"].concat();
    let (bad_value, bad_db) = (with(b"\x10\x01k\x03abc"), with(b"\xfe\x40\x63\x00\x01k\x01v"));
    let half = &complete[..complete.len() / 2];
    let cases = [(half, complete.len()), (&corrupt[..], 0), (&bad_value[..], 0), (&bad_db[..], 0)];
    std::thread::scope(|scope| {
        for (bytes, len) in cases {
            scope.spawn(move || {
                let mut replica = with_old_data(SAVE_POINT);
                let primary = FakePrimary::for_replica(&replica);
                drop(primary.send(len.max(bytes.len()), bytes));
                primary.await_retry();
                assert_only_old_data(&replica);
                assert_eq!(info_field(&replica, "replica_promotion_blocker"), "none");
                assert_eq!(temp_files(&replica), 0);
                crash_and_restart(&mut replica, "");
                assert_only_old_data(&replica);
            });
        }
    });
}

#[test]
fn a_crash_while_the_snapshot_loads_leaves_the_old_files() {
    let primary = primary_with(1000);
    for files in [SAVE_POINT, AOF] {
        let mut replica = with_old_data(files);
        expect_ok(&replica, "CONFIG SET key-load-delay 100000");
        replicaof(&replica, &primary);
        wait_until("the snapshot loads", || info_field(&replica, "loading") == "1");
        for refused in ["GET old", "REPLICAOF NO ONE"] {
            assert!(call(&mut replica.client(), refused).starts_with("-LOADING"), "{refused}");
        }
        assert!(call(&mut replica.client(), "DEBUG RELOAD NOSAVE").starts_with("-ERR"));
        crash_and_restart(&mut replica, files);
        assert_only_old_data(&replica);
    }
}

/// The pause ends after 500 ms, so one of several attempts has to be fast enough.
#[test]
fn clients_wait_for_a_short_load_instead_of_getting_an_error() {
    let (primary, replica) = (primary_with(1), start("--key-load-delay 50000"));
    wait_until("a load causes no error", || {
        expect_ok(&replica, "REPLICAOF NO ONE");
        expect_ok(&replica, "FLUSHALL");
        replicaof(&replica, &primary);
        let mut client = replica.client();
        let mut replies = std::iter::repeat_with(|| call(&mut client, "EXISTS new:0"));
        let first = replies.find(|reply| reply != ":0");
        wait_for(&replica, &primary);
        first.as_deref() == Some(":1")
    });
}

/// Returns a replica whose synchronization failed after it had dropped its data.
fn emptied_replica(files: &str) -> Server {
    let complete = snapshot_of(&primary_with(100));
    let replica = with_old_data(&format!("{files} --repl-diskless-load flush-before-load"));
    let link =
        FakePrimary::for_replica(&replica).send(complete.len(), &complete[..complete.len() / 2]);
    wait_until("the snapshot loads", || info_field(&replica, "loading") == "1");
    drop(link);
    wait_until("the load fails", || info_field(&replica, "loading") == "0");
    assert_replies(&mut replica.client(), &[("DBSIZE", ":0")]);
    replica
}

#[test]
fn an_emptied_replica_is_not_promoted_and_keeps_its_files() {
    for files in [SAVE_POINT, AOF] {
        let mut replica = emptied_replica(files);
        assert_eq!(info_field(&replica, "replica_promotion_blocker"), "incomplete_sync");
        assert_eq!(info_field(&replica, "slave_priority"), "0");
        let failover = format!("PSYNC {} 1 FAILOVER", info_field(&replica, "master_replid"));
        for refused in [failover.as_str(), "SAVE", "BGSAVE"] {
            assert!(call(&mut replica.client(), refused).starts_with("-ERR"), "{refused}");
        }
        call(&mut replica.client(), "BGREWRITEAOF");
        wait_until("the rewrite ends", || info_field(&replica, "aof_rewrite_in_progress") == "0");
        replica.restart(&options(files));
        assert_only_old_data(&replica);
    }
}

#[test]
fn an_emptied_replica_that_an_operator_promotes_starts_a_new_aof() {
    let files = "--appendonly yes --appendfsync always";
    let mut replica = emptied_replica(files);
    expect_ok(&replica, "REPLICAOF NO ONE");
    expect_ok(&replica, "SET mine 1");
    crash_and_restart(&mut replica, files);
    assert_replies(&mut replica.client(), &[("KEYS *", "[\"mine\"]")]);
}

/// Returns a snapshot of 2 MB that takes 128 MB of memory, and loads fast even in a debug build.
#[cfg(target_os = "linux")]
fn large_snapshot(prefix: &str) -> Vec<u8> {
    // LZF: 9 literal runs of 32 bytes, then 240 copies of 264 bytes from 288 bytes back.
    let packed =
        [[&[31][..], &[b'v'; 32]].concat().repeat(9), [0xe1, 255, 31].repeat(240)].concat();
    let length = |len: usize| [&[0x80][..], &(len as u32).to_be_bytes()].concat();
    let value = [vec![0xc3], length(packed.len()), length(9 * 32 + 240 * 264), packed].concat();
    let mut snapshot = b"REDIS0011".to_vec();
    for n in 0..2000 {
        let key = format!("{prefix}{n}");
        snapshot.extend([&[0, key.len() as u8][..], key.as_bytes(), &value[..]].concat());
    }
    snapshot.extend(b"\xff\0\0\0\0\0\0\0\0");
    snapshot
}

#[cfg(target_os = "linux")]
#[test]
fn a_second_synchronization_does_not_hold_both_data_sets() {
    let replica = start("");
    let primary = FakePrimary::for_replica(&replica);
    let [first, second] = ["a", "b"].map(|prefix| {
        let snapshot = large_snapshot(prefix);
        let _link = primary.send(snapshot.len(), &snapshot);
        let probe = format!("STRLEN {prefix}0");
        wait_until("the snapshot is loaded", || call(&mut replica.client(), &probe) == ":63648");
        replica.peak_rss() / 1024
    });
    assert!(second * 10 <= first * 12, "{first} kB, then {second} kB");
}

#[test]
fn with_appendfsync_always_a_write_waits_for_the_first_rewrite() {
    // With a running save, the rewrite has not even started when the write arrives.
    for before in ["PING", "BGSAVE"] {
        let mut server = start("--appendfsync always --rdb-key-save-delay 5000");
        expect_ok(&server, "DEBUG POPULATE 100");
        let mut client = server.client();
        call(&mut client, before);
        client
            .send_raw(b"CONFIG SET appendonly yes\r\nSET acknowledged 1\r\n")
            .expect("the request should be sent");
        for _ in 0..2 {
            assert_eq!(client.read().expect("a reply").to_string(), "+OK");
        }
        crash_and_restart(&mut server, AOF);
        assert_replies(&mut server.client(), &[("GET acknowledged", "\"1\""), ("DBSIZE", ":101")]);
    }
}

#[test]
fn disabling_the_aof_releases_writes_that_wait_for_the_first_rewrite() {
    let server = start("--appendfsync always --rdb-key-save-delay 100000");
    expect_ok(&server, "DEBUG POPULATE 10000");
    expect_ok(&server, "CONFIG SET appendonly yes");
    let mut writer = server.client();
    writer.send(&["SET", "held", "1"]).expect("the request should be sent");
    wait_until("the write has run", || !info_field(&server, "cmdstat_set").is_empty());
    assert_replies(
        &mut server.client(),
        &[("SHUTDOWN", "-ERR Errors trying to SHUTDOWN. Check logs.")],
    );
    expect_ok(&server, "CONFIG SET appendonly no rdb-key-save-delay 0");
    assert_eq!(writer.read().expect("a reply").to_string(), "+OK");
}

#[test]
fn waitaof_does_not_count_a_replica_whose_aof_has_no_base() {
    let (primary, replica) = (primary_with(10_000), start(""));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    let mut client = primary.client();
    assert_replies(&mut client, &[("SET key 1", "+OK"), ("WAIT 1 0", ":1")]);
    expect_ok(&replica, "CONFIG SET rdb-key-save-delay 100000");
    expect_ok(&replica, "CONFIG SET appendonly yes");
    wait_until("the increment is open", || info_field(&replica, "aof_current_size") != "0");
    // The acknowledgement of another client's write would carry the AOF offset too.
    assert_replies(&mut primary.client(), &[("SET other 1", "+OK"), ("WAIT 1 0", ":1")]);
    assert_replies(&mut client, &[("WAITAOF 0 1 1", "[:0, :0]")]);
    expect_ok(&replica, "CONFIG SET rdb-key-save-delay 0");
    assert_replies(&mut client, &[("WAITAOF 0 1 0", "[:0, :1]")]);
}

#[test]
fn keys_that_debug_reload_reads_from_the_dump_reach_the_aof() {
    for (how, keys) in [("NOSAVE", ":1"), ("NOSAVE NOFLUSH MERGE", ":2")] {
        let mut server = with_old_data(AOF);
        assert_replies(&mut server.client(), &[("DEL old", ":1"), ("SET unsaved 1", "+OK")]);
        expect_ok(&server, &format!("DEBUG RELOAD {how}"));
        let is_saved = info_field(&server, "rdb_changes_since_last_save") == "0";
        assert_eq!(is_saved, how == "NOSAVE");
        crash_and_restart(&mut server, AOF);
        assert_replies(&mut server.client(), &[("GET old", "\"1\""), ("DBSIZE", keys)]);
    }
}

#[test]
fn debug_reload_on_a_replica_loses_no_replicated_write() {
    let (primary, replica) = (primary_with(1000), start(""));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    expect_ok(&replica, "CONFIG SET key-load-delay 100");
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut client = primary.client();
            while !is_done.load(Ordering::Relaxed) {
                call(&mut client, "INCR counter");
            }
        });
        let replies = [(); 2].map(|()| call(&mut replica.client(), "DEBUG RELOAD"));
        is_done.store(true, Ordering::Relaxed);
        assert_eq!(replies, ["+OK", "+OK"]);
    });
    wait_for(&replica, &primary);
    assert_eq!(digest(&replica), digest(&primary));
}
