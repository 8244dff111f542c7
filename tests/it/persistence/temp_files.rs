//! Temporary files that a crash left behind are removed at startup.

use std::fs::{self, File};

use rustix::fs::{FlockOperation, flock};

use crate::support::commands::assert_replies;
use crate::support::{Server, wait_until};

/// Linux assigns only smaller process IDs.
const DEAD_PID: u32 = 1 << 22;

#[test]
fn stale_files_are_removed_and_all_others_are_kept() {
    let mut server = Server::start_with_file("appendonly yes\n");
    server.kill();
    let dir = server.dir().to_owned();
    let stale = [
        format!("temp-{DEAD_PID}.rdb"),
        format!("temp-1700000000.{DEAD_PID}.rdb"),
        format!("temp-{DEAD_PID}-00c0ffee.spool"),
        format!("nodes.conf.tmp-{DEAD_PID}"),
        format!("test.conf.tmp-{DEAD_PID}-0abc"),
        format!("appendonlydir/temp-rewriteaof-bg-{DEAD_PID}.aof"),
        format!("appendonlydir/temp-rewriteaof-bg-{DEAD_PID}.rdb"),
        format!("appendonlydir/appendonly.aof.manifest.tmp-{DEAD_PID}-0abc"),
        "appendonlydir/temp-appendonly.aof.incr".to_owned(),
    ];
    let dbfilename = format!("temp-{DEAD_PID}-00000002.rdb");
    let kept = [
        // A server in another PID namespace has locked it.
        format!("temp-{DEAD_PID}-00000001.rdb"),
        // Its process is running.
        format!("temp-{}.rdb", std::process::id()),
        dbfilename.clone(),
        "temp-backup.rdb".to_owned(),
        "appendonlydir/temp-other.aof.incr".to_owned(),
    ];
    for name in stale.iter().chain(&kept) {
        fs::write(dir.join(name), "x").expect("the directory exists");
    }
    let locked = File::open(dir.join(&kept[0])).expect("the file exists");
    flock(&locked, FlockOperation::NonBlockingLockExclusive).expect("the file is not locked yet");

    server.start_again(&["--dbfilename", &dbfilename]);
    let remaining = stale.iter().chain(&kept).filter(|name| dir.join(name).exists());
    assert_eq!(remaining.cloned().collect::<Vec<_>>(), kept);
}

#[test]
fn temp_file_is_locked_during_a_save_and_removed_after_a_crash() {
    let mut server = Server::start(&["--rdb-key-save-delay", "1000000000"]);
    assert_replies(
        &mut server.client(),
        &[("SET a 1", "+OK"), ("BGSAVE", "+Background saving started")],
    );
    let path = server.dir().join(format!("temp-{}.rdb", server.pid()));
    // Reads `/proc/locks`, because trying to take the lock could win the race against the server.
    let holder = format!(" {} ", server.pid());
    wait_until("the save locks its file", || {
        let locks = fs::read_to_string("/proc/locks").expect("procfs is mounted");
        path.exists() && locks.lines().any(|line| line.contains(&holder))
    });
    server.kill();
    server.start_again(&[]);
    assert!(!path.exists());
}
