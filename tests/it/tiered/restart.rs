//! Restarts from a checkpoint, and the cases in which the standard files must be loaded instead.

use std::os::unix::fs::FileExt;

use super::capacity::{fill_until_oom, wait_until_writable};
use super::{
    assert_values, call, fill, for_each_key, info, key, limited_options, run_all, send_all,
    set_faults, wait_for_info,
};
use crate::cluster::nodes::node_text;
use crate::migration::slots::ok;
use crate::support::{Server, wait_until};

const KEYS: usize = 1500;
pub(super) const AOF: &[&str] = &["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"];
const RDB: &[&str] = &["--save", "3600 1000000"];
const CHECKPOINT: &str = "dump.rdb.tier-checkpoint";
const LOADED: &str = "DB loaded from the tiered storage checkpoint";

fn start_filled(persistence: &'static [&str]) -> (Server, Vec<&'static str>) {
    let options = limited_options("32mb", persistence);
    let server = Server::start(&options);
    fill(&server, "key", 0..KEYS, 0);
    (server, options)
}

pub(super) fn stop(server: &mut Server, command: &str) {
    send_all(&mut server.client(), &[command]);
    wait_until("the server exits", || server.has_exited());
}

/// Starts a server again, and returns whether it has loaded a checkpoint.
pub(super) fn starts_from_checkpoint(server: &mut Server, options: &[&str]) -> bool {
    std::fs::remove_file(server.dir().join("server.log")).expect("the log exists");
    server.start_again(options);
    assert!(!server.dir().join(CHECKPOINT).exists());
    server.log().contains(LOADED)
}

#[test]
#[ignore = "slow"]
fn restart_keeps_the_values_on_the_device() {
    for persistence in [AOF, RDB] {
        let (mut server, options) = start_filled(persistence);
        let text = "x".repeat(300);
        let lines = [
            "SELECT 3",
            &format!("RPUSH list {text}"),
            &format!("SET expiring {text} EX 10000"),
            "HSETEX volatile EX 10000 FIELDS 1 a b",
            "SET small 1",
        ];
        run_all(&mut server.client(), &lines);
        let library = "#!lua name=lib\nredis.register_function('f', function() return 7 end)";
        server.client().call(&["FUNCTION", "LOAD", library]);
        for version in 1..3 {
            // This reuses the blocks of the previous round, beside those that were kept.
            fill(&server, "key", 0..KEYS / 2, version);
            run_all(&mut server.client(), &[&format!("DEL key:{}", KEYS - version)]);
            let digest = call(&mut server.client(), "DEBUG DIGEST");
            stop(&mut server, "SHUTDOWN");
            assert!(starts_from_checkpoint(&mut server, &options));
            assert!(info(&server, "tiered_cold_keys") > KEYS as u64 / 2);
            assert!(info(&server, "tiered_writes") < KEYS as u64 / 2);
            assert_eq!(call(&mut server.client(), "DEBUG DIGEST"), digest);
            assert_eq!(call(&mut server.client(), "FCALL f 0"), ":7");
        }
        ok(&server, "FLUSHALL");
        wait_for_info(&server, "tiered_used_bytes", "0");
    }
}

#[test]
fn device_and_checkpoint_have_no_text_of_deleted_values() {
    let (mut server, options) = start_filled(RDB);
    let (secret, client) = ("a_deleted_secret", &mut server.client());
    let text = secret.repeat(100);
    let lines =
        [format!("XADD events 1 kept {}", "x".repeat(500)), format!("XADD events 2 f {text}")];
    run_all(client, &[&format!("SET {secret} {text}"), &lines[0], &lines[1]]);
    fill(&server, "later", 0..KEYS, 0);
    run_all(client, &[&format!("DEL {secret}"), "XDEL events 2"]);
    stop(&mut server, "SHUTDOWN");
    for name in ["tier", CHECKPOINT] {
        let bytes = std::fs::read(server.dir().join(name)).expect("the file exists");
        assert_eq!(memchr::memmem::find(&bytes, secret.as_bytes()), None, "{name}");
    }
    assert!(starts_from_checkpoint(&mut server, &options));
    assert_values(&mut server.client(), "later", 0..KEYS, 0);
}

#[test]
fn crash_after_a_restart_loads_the_standard_files() {
    let (mut server, options) = start_filled(AOF);
    stop(&mut server, "SHUTDOWN");
    let checkpoint = std::fs::read(server.dir().join(CHECKPOINT)).expect("a checkpoint");
    assert!(starts_from_checkpoint(&mut server, &options));
    server.kill();
    // The AOF is unchanged, so only the device can reject the old checkpoint.
    std::fs::write(server.dir().join(CHECKPOINT), &checkpoint).expect("the directory exists");
    assert!(!starts_from_checkpoint(&mut server, &options));
    assert!(server.log().contains("the device or its size has changed"));
    assert_values(&mut server.client(), "key", 0..KEYS, 0);
}

#[test]
#[ignore = "slow"]
fn checkpoint_is_ignored_if_anything_has_changed() {
    let (mut server, options) = start_filled(AOF);
    let open = |server: &Server, name: &str| {
        std::fs::File::options().write(true).open(server.dir().join(name)).expect("the file exists")
    };
    let expect_full_load = |server: &mut Server, options: &[&str], reason: &str| {
        assert!(!starts_from_checkpoint(server, options));
        assert!(server.log().contains(reason), "{}", server.log());
        assert_eq!(call(&mut server.client(), "EXISTS key:0"), ":0");
        assert_values(&mut server.client(), "key", (1..KEYS).step_by(7), 0);
        stop(server, "SHUTDOWN");
    };
    stop(&mut server, "SHUTDOWN");
    // A run without tiered storage leaves the device and the checkpoint as they are.
    server.start_again(AOF);
    run_all(&mut server.client(), &["DEL key:0"]);
    stop(&mut server, "SHUTDOWN");
    expect_full_load(&mut server, &options, "the AOF or the RDB file has changed");

    open(&server, CHECKPOINT).write_all_at(b"damage", 20_000).expect("the file is writable");
    expect_full_load(&mut server, &options, "it is damaged");

    open(&server, "tier").set_len(2 << 20).expect("the file is writable");
    expect_full_load(&mut server, &options, "the device or its size has changed");
    expect_full_load(&mut server, &limited_options("30mb", AOF), "its size has changed");
}

#[test]
fn data_that_the_standard_files_lack_does_not_survive_a_restart() {
    let (mut server, options) = start_filled(RDB);
    run_all(&mut server.client(), &["SAVE", "SET unsaved 1"]);
    stop(&mut server, "SHUTDOWN NOSAVE");
    assert!(!starts_from_checkpoint(&mut server, &options));
    assert_eq!(call(&mut server.client(), "EXISTS unsaved"), ":0");

    let options = limited_options("32mb", &[AOF, &["--busy-reply-threshold", "10"]].concat());
    let mut server = Server::start(&options);
    let mut script = server.client();
    send_all(&mut script, &["EVAL 1 partial | redis.call('SET', KEYS[1], 1) while true do end"]);
    wait_until("the script is busy", || call(&mut server.client(), "GET partial").contains("BUSY"));
    stop(&mut server, "SHUTDOWN NOSAVE");
    assert!(!starts_from_checkpoint(&mut server, &options));
    assert_eq!(call(&mut server.client(), "EXISTS partial"), ":0");
}

#[test]
fn checkpoint_is_not_written_for_files_that_differ_from_the_keyspace() {
    let options = [AOF, &["--enable-protected-configs", "yes"]].concat();
    let options = limited_options("32mb", &options);
    let mut server = Server::start(&options);
    let writable = ["CONFIG SET replica-read-only no", "CONFIG SET replica-read-only yes"];
    run_all(&mut server.client(), &writable);
    stop(&mut server, "SHUTDOWN");
    assert!(!starts_from_checkpoint(&mut server, &options));

    // The running AOF stays in its directory if the new one has an AOF too.
    let mut other = Server::start(AOF);
    stop(&mut other, "SHUTDOWN");
    run_all(&mut server.client(), &[&format!("CONFIG SET dir {}", other.dir().display())]);
    stop(&mut server, "SHUTDOWN");
    assert!(!other.dir().join(CHECKPOINT).exists());
}

#[test]
fn full_device_can_be_defragmented_after_a_restart() {
    let options = limited_options("8mb", &[AOF, &["--key-load-delay", "200"]].concat());
    let mut server = Server::start(&options);
    let keys = fill_until_oom(&server, 0);
    stop(&mut server, "SHUTDOWN");
    assert!(starts_from_checkpoint(&mut server, &options));
    assert!(info(&server, "tiered_free_bytes") > 0);
    let deleted = (0..keys).filter(|number| number % 3 != 0);
    for_each_key(&mut server.client(), deleted, |number| vec!["DEL".into(), key("key", number)]);
    wait_until_writable(&server);
    fill(&server, "new", 0..keys / 2, 0);
}

#[test]
fn restart_repairs_damaged_values() {
    let options = limited_options("32mb", AOF);
    let mut server = Server::start(&options);
    set_faults(&server, "lost-write 100");
    fill(&server, "key", 0..KEYS, 0);
    let client = &mut server.client();
    assert!((0..KEYS).any(|number| call(client, &format!("GET key:{number}")).contains("IOERR")));
    set_faults(&server, "");
    stop(&mut server, "SHUTDOWN");
    assert!(!starts_from_checkpoint(&mut server, &options));
    assert_values(&mut server.client(), "key", 0..KEYS, 0);
}

#[test]
#[ignore = "slow"]
fn replica_resumes_its_stream_after_a_restart() {
    for persistence in [AOF, RDB] {
        let primary = Server::start(&["--repl-diskless-sync-delay", "0"]);
        fill(&primary, "key", 0..KEYS, 0);
        let port = primary.port.to_string();
        let options = [persistence, &["--replicaof", "127.0.0.1", &port]].concat();
        let options = limited_options("32mb", &options);
        let mut replica = Server::start(&options);
        let client = &mut primary.client();
        let mut write = |line: &str, copies: &str| {
            run_all(client, &["SELECT 2", line]);
            assert_eq!(call(client, &format!("WAIT {copies} 0")), format!(":{copies}"));
        };
        wait_until("the replica is in sync", || {
            node_text(&replica, "INFO replication").contains("master_link_status:up")
        });
        write("INCR counter", "1");
        stop(&mut replica, "SHUTDOWN");
        run_all(&mut primary.client(), &["APPEND key:1 more"]);
        assert!(starts_from_checkpoint(&mut replica, &options));
        write("INCR counter", "1");
        assert_eq!(info(&primary, "sync_full"), 1);
        assert_eq!(call(&mut replica.client(), "STRLEN key:1"), ":8004");
        assert_eq!(node_text(&replica, "INFO keyspace"), node_text(&primary, "INFO keyspace"));
    }
}
