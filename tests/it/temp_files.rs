//! Temporary files that a crash left behind are removed at startup.

use std::fs::{self, File};

use rustix::fs::{FlockOperation, flock};

use crate::suite_faults::play;
use crate::support::{Server, wait_until};

/// Linux assigns only smaller process IDs.
const DEAD: u32 = 1 << 22;

#[test]
fn stale_files_are_removed_and_all_others_are_kept() {
    let mut server = Server::start_with_file("appendonly yes\n");
    server.kill();
    let folder = server.folder().to_owned();
    let stale = [
        format!("temp-{DEAD}.rdb"),
        format!("temp-1700000000.{DEAD}.rdb"),
        format!("temp-{DEAD}-00c0ffee.spool"),
        format!("nodes.conf.tmp-{DEAD}"),
        format!("test.conf.tmp-{DEAD}-0abc"),
        format!("appendonlydir/temp-rewriteaof-bg-{DEAD}.aof"),
        format!("appendonlydir/temp-rewriteaof-bg-{DEAD}.rdb"),
        format!("appendonlydir/appendonly.aof.manifest.tmp-{DEAD}-0abc"),
        "appendonlydir/temp-appendonly.aof.incr".to_owned(),
    ];
    let dbfilename = format!("temp-{DEAD}-00000002.rdb");
    let kept = [
        // A server in another PID namespace has locked it.
        format!("temp-{DEAD}-00000001.rdb"),
        // Its process is running.
        format!("temp-{}.rdb", std::process::id()),
        dbfilename.clone(),
        "temp-backup.rdb".to_owned(),
        "appendonlydir/temp-other.aof.incr".to_owned(),
    ];
    for name in stale.iter().chain(&kept) {
        fs::write(folder.join(name), "x").expect("the folder exists");
    }
    let locked = File::open(folder.join(&kept[0])).expect("it was created");
    flock(&locked, FlockOperation::NonBlockingLockExclusive).expect("it is not locked yet");

    server.start_again(&["--dbfilename", &dbfilename]);
    let remaining = stale.iter().chain(&kept).filter(|name| folder.join(name).exists());
    assert_eq!(remaining.cloned().collect::<Vec<_>>(), kept);
}

#[test]
fn the_file_of_a_running_save_is_locked_and_is_removed_after_a_crash() {
    let mut server = Server::start(&["--rdb-key-save-delay", "1000000000"]);
    play(&mut server.client(), &[("SET a 1", "+OK"), ("BGSAVE", "+Background saving started")]);
    let path = server.folder().join(format!("temp-{}.rdb", server.pid()));
    // Trying the lock instead could take it away from the server.
    let holder = format!(" {} ", server.pid());
    wait_until("the save locks its file", || {
        let locks = fs::read_to_string("/proc/locks").expect("procfs is mounted");
        path.exists() && locks.lines().any(|line| line.contains(&holder))
    });
    server.kill();
    server.start_again(&[]);
    assert!(!path.exists());
}
