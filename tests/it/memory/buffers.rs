//! The limits of `docs/internals/buffers.md`: stalled replicas, full disks and spill files.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::memory::limits::is_closed;
use crate::replication::links::{OPTIONS, info, replicaof, wait_for};
use crate::support::commands::assert_replies;
use crate::support::{Client, Reply, Server, TEST_TIMEOUT, encode, wait_until};

/// More than the snapshot queue, the transfer window and the socket buffers hold together.
const DATA_MB: usize = 40;

/// Leaves no room for spill files on any disk.
const NO_DISK: &[&str] = &["--spill-disk-reserve", "1000000gb"];

const PSYNC: &[&[&str]] = &[&["REPLCONF", "capa", "eof"], &["PSYNC", "?", "-1"]];

/// Starts a server on which no timeout expires and whose snapshots are cheap in a debug build.
fn start(options: &[&str]) -> Server {
    let common = "--threads 2 --repl-timeout 3600 --rdbcompression no --rdbchecksum no \
                  --spill-disk-reserve 1mb --repl-backlog-size 1mb";
    Server::start(&[OPTIONS, &common.split_whitespace().collect::<Vec<_>>(), options].concat())
}

fn start_with_data(options: &[&str]) -> Server {
    let server = start(options);
    let mut client = server.client();
    for n in 0..DATA_MB * 4 {
        let reply = client.call(&["SETRANGE", &format!("key:{n}"), "249999", "x"]);
        assert_eq!(reply, Reply::Int(250_000));
    }
    server
}

/// Adds about `megabytes` MB to the replication stream without growing the data set.
fn write_megabytes(client: &mut Client, megabytes: usize) {
    let value = "v".repeat(1_000_000);
    for _ in 0..megabytes {
        assert_eq!(client.call(&["SET", "overwritten", &value]).to_string(), "+OK");
    }
}

fn info_number(client: &mut Client, field: &str) -> u64 {
    info(client, field).parse().expect("a number")
}

fn limit_file_size(server: &Server, bytes: Option<u64>) {
    let limit = Rlimit { current: bytes, maximum: None };
    prlimit(Pid::from_raw(server.pid() as i32), Resource::Fsize, limit)
        .expect("the server should be running");
}

fn has_spill_file(server: &Server) -> bool {
    let files = std::fs::read_dir(format!("/proc/{}/fd", server.pid()))
        .expect("the server should be running");
    let mut targets = files.flatten().filter_map(|file| std::fs::read_link(file.path()).ok());
    targets.any(|target| target.to_string_lossy().contains(".spool"))
}

/// A replica that reads only when the test does.
struct FakeReplica(BufReader<TcpStream>);

impl FakeReplica {
    /// Sends a handshake that ends in a sync request, without waiting for the last reply.
    fn connect(primary: &Server, handshake: &[&[&str]]) -> Self {
        let socket = TcpStream::connect(("127.0.0.1", primary.port))
            .expect("the server should accept the connection");
        socket.set_read_timeout(Some(TEST_TIMEOUT)).expect("a valid timeout");
        let mut replica = Self(BufReader::new(socket));
        for command in handshake {
            let mut request = Vec::new();
            encode(&mut request, command);
            replica.0.get_mut().write_all(&request).expect("the request should be sent");
            if command[0] == "REPLCONF" {
                assert_eq!(replica.read_line(), "+OK");
            }
        }
        replica
    }

    /// Requests a diskless sync and stops reading after the snapshot point.
    fn stalled(primary: &Server) -> Self {
        let mut replica = Self::connect(primary, PSYNC);
        assert!(replica.read_line().starts_with("+FULLRESYNC"));
        replica
    }

    /// Returns the next line that is not a keepalive.
    fn read_line(&mut self) -> String {
        let mut lines = (&mut self.0).lines().map(|line| line.expect("a line"));
        lines.find(|line| !line.is_empty()).expect("the primary has not closed the link")
    }

    /// Reads a diskless snapshot up to its end mark.
    fn read_snapshot(&mut self) -> Vec<u8> {
        let head = self.read_line();
        let mark = head.strip_prefix("$EOF:").expect("a diskless snapshot").as_bytes();
        let (mut bytes, mut part) = (Vec::new(), vec![0; 1 << 20]);
        while !bytes.ends_with(mark) {
            let len = self.0.read(&mut part).expect("the snapshot continues");
            assert!(len > 0, "the link was closed after {} bytes", bytes.len());
            bytes.extend_from_slice(&part[..len]);
        }
        bytes.truncate(bytes.len() - mark.len());
        bytes
    }
}

#[test]
fn a_diskless_sync_needs_no_disk() {
    let (primary, replica) = (start_with_data(&[]), start(&[]));
    limit_file_size(&primary, Some(100_000));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    assert_eq!(replica.client().call(&["DBSIZE"]), Reply::Int(4 * DATA_MB as i64));
    assert_eq!(info_number(&mut primary.client(), "sync_full"), 1);
}

#[test]
fn a_disk_based_sync_spills_its_snapshot() {
    let primary = start_with_data(&[NO_DISK, &["--repl-diskless-sync", "no"]].concat());
    let mut replica = FakeReplica::stalled(&primary);
    let len: usize = replica.read_line()[1..].parse().expect("the length comes first");
    assert!(has_spill_file(&primary));
    assert!(info_number(&mut primary.client(), "mem_not_counted_for_evict") < 8 << 20);
    let mut snapshot = vec![0; len];
    replica.0.read_exact(&mut snapshot).expect("the whole snapshot follows");
    assert!(len > DATA_MB * 1_000_000 && snapshot[len - 9] == 0xFF);
    wait_until("the file is closed", || !has_spill_file(&primary));
}

#[test]
fn a_stalled_replica_does_not_delay_a_save_and_still_gets_its_snapshot() {
    let mut primary = start_with_data(&[]);
    let mut replica = FakeReplica::stalled(&primary);
    assert_replies(&mut primary.client(), &[("DEL key:0 key:1", ":2"), ("SAVE", "+OK")]);
    assert!(has_spill_file(&primary));

    let snapshot = replica.read_snapshot();
    primary.kill();
    std::fs::write(primary.dir().join("dump.rdb"), snapshot).expect("the directory should exist");
    primary.start_again(&["--rdbchecksum", "no"]);
    assert_eq!(primary.client().call(&["DBSIZE"]), Reply::Int(4 * DATA_MB as i64));
}

#[test]
fn a_stalled_replica_does_not_block_one_that_shares_its_snapshot() {
    let shared = &["--repl-diskless-sync-delay", "3600", "--repl-diskless-sync-max-replicas", "2"];
    let primary = start_with_data(shared);
    let _stalled = FakeReplica::connect(&primary, PSYNC);
    assert!(FakeReplica::stalled(&primary).read_snapshot().len() > DATA_MB * 1_000_000);
    assert!(has_spill_file(&primary));
}

#[test]
fn without_disk_space_repl_timeout_ends_a_stalled_sync_despite_keepalives() {
    let primary = start_with_data(NO_DISK);
    let client = &mut primary.client();
    let mut replica = FakeReplica::stalled(&primary);
    assert_replies(client, &[("BGREWRITEAOF", "+Background append only file rewriting scheduled")]);
    assert_replies(client, &[("CONFIG SET repl-timeout 1", "+OK")]);
    wait_until("the replica is disconnected", || {
        // The write fails once the primary has closed the link.
        let _ = replica.0.get_mut().write_all(b"\n");
        assert!(!has_spill_file(&primary));
        info_number(client, "connected_slaves") == 0
    });
    wait_until("the rewrite has run", || info(client, "aof_last_rewrite_time_sec") != "-1");
    assert_eq!(info(client, "aof_last_bgrewrite_status"), "ok");
}

#[test]
fn without_disk_space_a_stalled_sync_does_not_delay_the_final_save() {
    let mut primary = start_with_data(NO_DISK);
    let _replica = FakeReplica::stalled(&primary);
    primary.client().send(&["SHUTDOWN", "SAVE"]).expect("the request should be sent");
    wait_until("the server stops", || primary.has_exited());
    assert!(primary.dir().join("dump.rdb").exists());
}

#[test]
fn the_output_buffer_limit_applies_before_a_replica_is_online() {
    let limit = &["--client-output-buffer-limit", "replica 4mb 0 0"];
    let filtered: &[&[&str]] = &[&["REPLCONF", "rdb-filter-only", "functions"], PSYNC[0], PSYNC[1]];
    // The replica stalls in its snapshot, after its snapshot, and after a snapshot without keys.
    let cases = [(start_with_data(limit), PSYNC), (start(limit), PSYNC), (start(limit), filtered)];
    for (primary, handshake) in cases {
        let client = &mut primary.client();
        let mut replica = FakeReplica::connect(&primary, handshake);
        assert!(replica.read_line().starts_with("+FULLRESYNC"));
        write_megabytes(client, 6);
        wait_until("the replica is disconnected", || info_number(client, "connected_slaves") == 0);
        assert_eq!(info_number(client, "client_output_buffer_limit_disconnections"), 1);
        wait_until("its buffers are freed", || {
            info_number(client, "mem_not_counted_for_evict") < 2 << 20
        });
    }
}

#[test]
fn a_client_that_wants_only_a_snapshot_retains_no_log() {
    let primary = start(&[]);
    let client = &mut primary.client();
    let handshake: &[&[&str]] = &[PSYNC[0], &["REPLCONF", "rdb-only", "1"], &["SYNC"]];
    let mut tool = FakeReplica::connect(&primary, handshake);
    tool.read_snapshot();
    write_megabytes(client, 6);
    wait_until("the log is trimmed", || {
        info_number(client, "mem_total_replication_buffers") < 3 << 20
    });
    assert_eq!(info_number(client, "connected_slaves"), 1);
}

#[test]
fn the_buffers_of_a_stalled_sync_evict_no_keys() {
    let primary = start(&[NO_DISK, &["--maxmemory-policy", "allkeys-random"]].concat());
    let client = &mut primary.client();
    // Short values are copied into the snapshot's buffers; long ones are shared.
    let fill = "for n = 1, 8000 do redis.call('SETRANGE', n, 4999, 'x') end";
    client.call(&["EVAL", fill, "0"]);
    let maxmemory = info_number(client, "used_memory") + (10 << 20);
    // The buffers would be smaller if the limit were already set.
    let _replica = FakeReplica::stalled(&primary);
    wait_until("the buffers fill", || info_number(client, "used_memory") > maxmemory + (4 << 20));
    assert_replies(client, &[(&format!("CONFIG SET maxmemory {maxmemory}"), "+OK")]);
    assert_replies(client, &[("SET a 1", "+OK")]);
    assert_eq!(info_number(client, "evicted_keys"), 0);
}

#[test]
fn bgsave_does_not_wait_for_a_stalled_sync() {
    let primary = start_with_data(NO_DISK);
    let _replica = FakeReplica::stalled(&primary);
    assert_replies(&mut primary.client(), &[("BGSAVE", "+Background saving scheduled")]);
}

#[test]
fn spill_files_are_released_when_the_disk_fills_and_the_aof_continues() {
    let options = &["--appendonly", "yes", "--appendfsync", "no"];
    let mut primary = start(options);
    let client = &mut primary.client();
    let _replica = FakeReplica::stalled(&primary);
    write_megabytes(client, 45);
    wait_until("the log is spilled", || has_spill_file(&primary));
    assert_replies(client, &[("CONFIG SET spill-disk-reserve 1000000gb", "+OK")]);
    wait_until("the spill files are closed", || !has_spill_file(&primary));
    assert_replies(client, &[("SET last 1", "+OK")]);
    primary.kill();
    primary.start_again(options);
    assert_replies(&mut primary.client(), &[("GET last", "\"1\"")]);
}

/// Checks that the replica stops reading while `hold` is in effect, and catches up after `release`.
fn check_backpressure(replica: &Server, hold: impl FnOnce(), release: impl FnOnce()) {
    let primary = start(&["--repl-ping-replica-period", "3600"]);
    let (writer, client) = (&mut primary.client(), &mut replica.client());
    replicaof(replica, &primary);
    wait_for(replica, &primary);
    wait_until("no rewrite runs", || {
        ["aof_rewrite_in_progress", "aof_rewrite_scheduled"]
            .iter()
            .all(|it| info(client, it) == "0")
    });
    hold();
    write_megabytes(writer, 30);
    wait_until("the replica reads ahead", || {
        info_number(client, "slave_read_repl_offset") >= 2 << 20
    });
    // The timeout gives a replica without backpressure time to read everything.
    assert_replies(writer, &[("WAIT 1 1000", ":0")]);
    assert!(info_number(client, "slave_read_repl_offset") < 20_000_000);
    release();
    wait_for(replica, &primary);
    assert_eq!([info_number(writer, "sync_full"), info_number(writer, "sync_partial_ok")], [1, 0]);
}

#[test]
fn a_replica_that_cannot_write_its_aof_applies_backpressure() {
    let replica = start(&["--appendonly", "yes", "--appendfsync", "no"]);
    let hold = || limit_file_size(&replica, Some(100_000));
    check_backpressure(&replica, hold, || limit_file_size(&replica, None));
    let client = &mut replica.client();
    wait_until("the AOF has everything", || info_number(client, "aof_current_size") > 30_000_000);
}

#[test]
fn a_replica_that_cannot_write_its_aof_does_not_count_as_healthy() {
    let primary = start(&["--min-replicas-max-lag", "1"]);
    let replica = start(&["--appendonly", "yes", "--replica-serve-stale-data", "no"]);
    let (writer, client) = (&mut primary.client(), &mut replica.client());
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    limit_file_size(&replica, Some(100_000));
    write_megabytes(writer, 1);
    wait_until("it is blocked", || info(client, "replica_promotion_blocker") == "aof_error");
    assert!(client.call(&["GET", "a"]).to_string().starts_with("-MASTERDOWN"));
    assert_replies(writer, &[("CONFIG SET min-replicas-to-write 1", "+OK")]);
    let mut set = || writer.call(&["SET", "a", "1"]).to_string();
    wait_until("writes are refused", || set().starts_with("-NOREPLICAS"));
    limit_file_size(&replica, None);
    wait_until("writes are accepted", || set() == "+OK");
}

#[test]
fn a_paused_replica_applies_backpressure() {
    let replica = start(&[]);
    let run = |line: &str| assert_replies(&mut replica.client(), &[(line, "+OK")]);
    check_backpressure(&replica, || run("CLIENT PAUSE 3600000 WRITE"), || run("CLIENT UNPAUSE"));
}

#[test]
fn turning_off_a_failing_aof_ends_the_failure() {
    let server = start(&["--appendonly", "yes"]);
    let client = &mut server.client();
    limit_file_size(&server, Some(100_000));
    let writer = &mut server.client();
    writer.send(&["SET", "large", &"v".repeat(1_000_000)]).expect("the request should be sent");
    wait_until("the AOF fails", || info(client, "aof_last_write_status") == "err");
    assert_replies(client, &[("CONFIG SET appendonly no", "+OK")]);
    assert_eq!(writer.read().expect("a reply").to_string(), "+OK");
    wait_until("writes are accepted", || client.call(&["SET", "a", "1"]).to_string() == "+OK");
}

#[test]
fn published_messages_do_not_pile_up_behind_a_failing_aof() {
    let primary = start(&["--appendonly", "yes"]);
    let client = &mut primary.client();
    let _replica = FakeReplica::stalled(&primary);
    limit_file_size(&primary, Some(100_000));
    let message = "m".repeat(1_000_000);
    wait_until("messages are no longer logged", || {
        let before = info_number(client, "master_repl_offset");
        client.call(&["PUBLISH", "channel", &message]);
        assert!(before < 200_000_000, "the AOF queue keeps growing");
        before > 0 && info_number(client, "master_repl_offset") < before + 1_000_000
    });
    assert_eq!(info(client, "aof_last_write_status"), "err");
}

#[test]
fn queued_commands_count_towards_the_query_buffer_limit() {
    let server = start(&["--client-query-buffer-limit", "1mb"]);
    let mut client = server.client();
    assert_replies(&mut client, &[("MULTI", "+OK")]);
    // Valkey counts 21 bytes for each of these.
    client.send_raw(&b"INCR k\r\n".repeat(20_000)).expect("the request should be sent");
    (0..20_000).for_each(|_| assert_eq!(client.read().expect("a reply").to_string(), "+QUEUED"));
    let value = "v".repeat(100_000);
    let is_disconnected =
        (0..20).any(|_| client.send(&["SET", "key", &value]).is_err() || is_closed(&client.read()));
    assert!(is_disconnected);
    assert_eq!(info_number(&mut server.client(), "client_query_buffer_limit_disconnections"), 1);
}

#[test]
fn hash_field_ttls_select_a_format_that_can_hold_them() {
    let primary = start(&[]);
    let client = &mut primary.client();
    let magic = |extra: &[&str]| {
        let handshake: &[&[&str]] = &[&[PSYNC[0], extra].concat(), &["SYNC"]];
        let snapshot = FakeReplica::connect(&primary, handshake).read_snapshot();
        String::from_utf8_lossy(&snapshot[..9]).into_owned()
    };
    let (redis, tool) = (&[][..], &["rdb-only", "1"][..]);
    assert_replies(client, &[("HSET h f v g w", ":2"), ("HEXPIRE h 1000 FIELDS 1 f", "[:1]")]);
    assert_eq!([magic(redis), magic(tool)], ["REDIS0012", "REDIS0012"]);
    assert_replies(client, &[("CONFIG SET extended-redis-compatibility no", "+OK")]);
    assert_eq!([magic(redis), magic(tool)], ["REDIS0012", "VALKEY080"]);
    assert_replies(client, &[("CONFIG SET rdb-format redis12", "+OK")]);
    assert_eq!([magic(redis), magic(tool)], ["REDIS0012", "REDIS0012"]);
    assert_replies(client, &[("HDEL h f", ":1")]);
    assert_eq!([magic(redis), magic(tool)], ["REDIS0010", "REDIS0011"]);
}

#[test]
fn increments_of_expiring_fields_reach_redis_7_without_hsetex() {
    let primary = start(&["--rdb-format", "redis12"]);
    let client = &mut primary.client();
    assert_replies(client, &[("HSET h f 1", ":1"), ("HEXPIREAT h 4000000000 FIELDS 1 f", "[:1]")]);
    let handshake: &[&[&str]] = &[&["REPLCONF", "listening-port", "1"], PSYNC[0], PSYNC[1]];
    let mut replica = FakeReplica::connect(&primary, handshake);
    assert!(replica.read_line().starts_with("+FULLRESYNC"));
    replica.read_snapshot();
    replica.0.get_mut().write_all(b"REPLCONF ACK 0\r\n").expect("the request should be sent");
    assert_replies(client, &[("HINCRBY h f 1", ":2"), ("SET end 1", "+OK")]);
    let lines = std::iter::repeat_with(|| replica.read_line()).take_while(|line| line != "end");
    let args = lines.filter(|line| !line.starts_with(['*', '$'])).collect::<Vec<_>>().join(" ");
    assert!(args.contains("HSET h f 2 HPEXPIREAT h 4000000000000 FIELDS 1 f EXEC"), "{args}");
}

#[test]
fn a_primary_backs_off_from_a_snapshot_that_it_cannot_produce() {
    let primary = start(&[]);
    assert_replies(
        &mut primary.client(),
        &[("HSET h f v", ":1"), ("HEXPIRE h 1000 FIELDS 1 f", "[:1]")],
    );
    let valkey_8: &[&[&str]] = &[&["REPLCONF", "version", "8.1.0"], PSYNC[0], PSYNC[1]];
    // A delay appears in the log only if the retry arrives before it has passed.
    wait_until("a retry is delayed", || {
        let reply = FakeReplica::connect(&primary, valkey_8).read_line();
        assert!(reply.starts_with("-ERR") && reply.contains("hash field expiration"), "{reply}");
        primary.log().contains("by 2 s after repeated failures")
    });
}

#[test]
fn a_replica_backs_off_after_failed_syncs() {
    let (primary, replica) = (start(&[]), start(&["--databases", "1"]));
    assert_replies(&mut primary.client(), &[("SELECT 1", "+OK"), ("SET a 1", "+OK")]);
    replicaof(&replica, &primary);
    wait_until("the delay doubles", || replica.log().contains("Retrying the failed sync in 2 s"));
}
