//! A restart or a failover that discards writes makes the operator choose a state.

use super::{Storage, address, data, start_target, wait_for_upload};
use crate::migration::slots::ok;
use crate::replication::links::{replicaof, wait_for};
use crate::support::Server;

fn write(server: &Server, key: &str) {
    ok(server, &format!("SET {key} 1"));
    wait_for_upload(&[server]);
}

/// Returns the last time of the discarded state.
fn expect_branch(storage: &Storage) -> String {
    let restore = |target: &Server| format!("restore URL --to {}", address(target));
    storage.fail(&restore(&start_target()), "older or unrelated data");
    let list = storage.succeed("list URL");
    assert_eq!(list["branches"].as_array().map(Vec::len), Some(1), "{list:#}");
    assert_eq!(list["branches"][0]["parent"], list["timelines"][0]["id"]);
    list["branches"][0]["until"].as_str().expect("a time").to_owned()
}

#[test]
fn restart_from_an_older_file_is_a_branch() {
    let storage = Storage::directory();
    let mut server = storage.start_server(&[]);
    write(&server, "saved");
    ok(&server, "SAVE");
    write(&server, "lost");
    let before = data(&[&server]);
    // The second restart loses nothing, but must not hide the first one.
    for key in ["first", "second"] {
        server.kill();
        server.start_again(&storage.server_options(&[]));
        write(&server, key);
        ok(&server, "SAVE");
        assert_eq!(storage.restore(&format!("--at {}", expect_branch(&storage))), before);
    }
    assert_eq!(storage.restore("--at newest"), data(&[&server]));
}

#[test]
fn restart_that_loses_nothing_needs_no_choice() {
    for options in [&["--appendonly", "yes"][..], &["--save", "3600 1000"]] {
        let storage = Storage::directory();
        let mut server = storage.start_server(options);
        write(&server, "first");
        server.restart(&storage.server_options(options));
        write(&server, "second");
        assert_eq!(storage.restore(""), data(&[&server]), "{options:?}");
    }
}

#[test]
fn return_to_the_newest_file_needs_no_choice() {
    let storage = Storage::directory();
    let mut server = storage.start_server(&[]);
    write(&server, "first");
    ok(&server, "SAVE");
    // Two crashes without writes, and a start that misses the file.
    for options in [&[][..], &[], &["--dbfilename", "other.rdb"], &[]] {
        server.kill();
        server.start_again(&storage.server_options(options));
        wait_for_upload(&[&server]);
    }
    write(&server, "second");
    assert_eq!(storage.restore(""), data(&[&server]));
}

#[test]
fn rollback_after_a_failback_is_a_branch_despite_a_newer_one_time_backup() {
    let storage = Storage::directory();
    let options = ["--repl-diskless-sync-delay", "0"];
    let (mut first, second) = (storage.start_server(&options), Server::start(&options));
    write(&first, "saved");
    ok(&first, "SAVE");
    // A partial resynchronization leaves the file and the loaded data set as they are.
    for (primary, replica) in [(&first, &second), (&second, &first)] {
        replicaof(replica, primary);
        wait_for(replica, primary);
        ok(replica, "REPLICAOF NO ONE");
    }
    write(&first, "lost");
    first.kill();
    first.start_again(&storage.server_options(&options));
    wait_for_upload(&[&first]);
    storage.succeed(&format!("create URL --from {}", address(&first)));
    first.kill();
    let target = start_target();
    storage.fail(&format!("restore URL --to {}", address(&target)), "older or unrelated data");
}

#[test]
#[ignore = "slow"]
fn failover_is_a_branch_only_if_the_replica_lacks_writes() {
    for loses_write in [false, true] {
        let storage = Storage::directory();
        let options = ["--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "1"];
        let (mut primary, replica) = (storage.start_server(&options), storage.start_server(&[]));
        wait_for_upload(&[&replica]);
        replicaof(&replica, &primary);
        write(&primary, "replicated");
        wait_for(&replica, &primary);
        ok(&replica, "REPLICAOF 127.0.0.1 1");
        if loses_write {
            write(&primary, "lost");
        }
        wait_for_upload(&[&primary]);
        primary.kill();
        ok(&replica, "REPLICAOF NO ONE");
        write(&replica, "new");
        let branches = storage.succeed("list URL")["branches"].as_array().map(Vec::len);
        assert_eq!(branches, Some(usize::from(loses_write)));
    }
}
