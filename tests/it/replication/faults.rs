//! Replication under faults: restarts, promotions, timeouts, and slow or disconnected replicas.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::memory::limits::is_closed;
use crate::replication::links::{
    OPTIONS, assert_same_data, fill, info, replicaof, start, wait_for,
};
use crate::support::{Client, Reply, Server, wait_until};

/// Starts a primary and a synchronized replica, each with its own extra options.
fn start_pair(primary: &[&str], replica: &[&str]) -> [Server; 2] {
    let primary = Server::start(&[OPTIONS, &["--threads", "2"], primary].concat());
    let replica = Server::start(&[OPTIONS, &["--threads", "2"], replica].concat());
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    [primary, replica]
}

fn sync_counts(server: &Server) -> [String; 2] {
    ["sync_full", "sync_partial_ok"].map(|field| info(&mut server.client(), field))
}

/// The replicas of a promoted server learn its new replication ID. Otherwise they could partially
/// resync with the old primary, whose history has diverged.
#[test]
fn new_replication_id_reaches_chained_replicas() {
    let [first, second] = start_pair(&[], &[]);
    let third = start("1");
    replicaof(&third, &second);
    wait_for(&third, &second);
    second.client().call(&["REPLICAOF", "NO", "ONE"]);
    second.client().call(&["SET", "key", "of the second"]);
    first.client().call(&["SET", "key", "of the first!"]);
    wait_for(&third, &second);
    let replid = |server: &Server| info(&mut server.client(), "master_replid");
    wait_until("the third server has the new replication ID", || replid(&third) == replid(&second));
    replicaof(&third, &first);
    wait_for(&third, &first);
    assert_same_data(&third, &first);
    assert_eq!(sync_counts(&first)[0], "2", "diverged histories need a full sync");
}

/// A former primary can partially resync with its successor, even after a delay.
#[test]
fn promoted_replica_keeps_its_backlog() {
    let [first, second] = start_pair(&[], &[]);
    second.client().call(&["REPLICAOF", "NO", "ONE"]);
    // Several periods of the replication thread's timer.
    sleep(Duration::from_millis(400));
    second.client().call(&["SET", "a", "1"]);
    replicaof(&first, &second);
    wait_for(&first, &second);
    assert_eq!(sync_counts(&second), ["0", "1"]);
}

#[test]
fn link_to_a_silent_primary_times_out() {
    let [primary, replica] =
        start_pair(&["--repl-ping-replica-period", "1"], &["--repl-timeout", "2"]);
    primary.signal(Signal::STOP);
    let mut client = replica.client();
    wait_until("the link is down", || info(&mut client, "master_link_status") == "down");
    primary.signal(Signal::CONT);
    wait_for(&replica, &primary);
}

/// The primary stops while the replica waits for its snapshot. A new timeout applies at once.
#[test]
fn handshake_with_a_silent_primary_times_out() {
    let primary = Server::start(&[OPTIONS, &["--repl-diskless-sync-delay", "1000"]].concat());
    let replica = Server::start(&["--repl-timeout", "3600"]);
    replicaof(&replica, &primary);
    let mut client = primary.client();
    wait_until("the replica waits", || info(&mut client, "slave0").contains("wait_bgsave"));
    replica.client().call(&["CONFIG", "SET", "repl-timeout", "1"]);
    primary.while_stopped(|| {
        wait_until("the replica gives up", || replica.log().contains("SYNC: timeout"));
    });
}

/// A replica that exceeds `maxmemory` leaves eviction to its primary.
#[test]
fn replica_does_not_evict() {
    let limits = &["--maxmemory-policy", "allkeys-random"];
    let [primary, replica] = start_pair(&[], limits);
    fill(&primary, 0);
    wait_for(&replica, &primary);
    let mut client = replica.client();
    client.call(&["CONFIG", "SET", "maxmemory", "1"]);
    for _ in 0..50 {
        client.call(&["GET", "key:0"]);
    }
    assert_eq!(info(&mut client, "evicted_keys"), "0");
    assert_same_data(&replica, &primary);
}

/// A client that is blocked on a pop when the server becomes a replica must not pop replicated
/// elements.
#[test]
fn blocked_writers_are_unblocked_on_demotion() {
    let (primary, replica) = (start("1"), start("2"));
    let mut waiter = replica.client();
    waiter.send(&["BLPOP", "list", "0"]).expect("the server accepts the request");
    let mut client = replica.client();
    wait_until("the client blocks", || info(&mut client, "blocked_clients") == "1");
    replicaof(&replica, &primary);
    let reply = waiter.read().expect("a reply").to_string();
    assert!(reply.starts_with("-UNBLOCKED force unblock"), "{reply}");
    assert!(is_closed(&waiter.read()), "the connection closes");
    primary.client().call(&["RPUSH", "list", "a"]);
    wait_for(&replica, &primary);
    assert_eq!(replica.client().call(&["LLEN", "list"]), Reply::Int(1));
}

/// On a replica, a script has the same restrictions as its client.
#[test]
fn scripts_cannot_write_on_a_replica() {
    let [primary, replica] = start_pair(&[], crate::support::AS_VALKEY);
    let mut client = replica.client();
    let mut check = |script: &str, expected: &str| {
        assert_eq!(client.call(&["EVAL", script, "0"]).to_string(), expected, "{script}");
    };
    const READONLY: &str = "-READONLY You can't write against a read only replica.";
    check("redis.call('SET', 'a', 1)", &format!("{READONLY} script: on @user_script:1."));
    check("return redis.pcall('SET', 'a', 1)", READONLY);
    check("#!lua\nreturn 1", READONLY);
    check("#!lua flags=no-writes\nreturn redis.call('EXISTS', 'a')", ":0");
    drop(primary);
    wait_until("the link is down", || info(&mut replica.client(), "master_link_status") == "down");
    replica.client().call(&["CONFIG", "SET", "replica-serve-stale-data", "no"]);
    const STALE: &str =
        "-MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";
    check("return 1", STALE);
    check("#!lua flags=no-writes\nreturn 1", STALE);
    check("#!lua flags=no-writes,allow-stale\nreturn 1", ":1");
    let error = "-ERR Can not execute the command on a stale replica script: on @user_script:2.";
    check("#!lua flags=no-writes,allow-stale\nreturn redis.call('GET', 'a')", error);
}

/// The backlog keeps growing while a replica is disconnected, even if the other log readers stop.
#[test]
fn backlog_survives_disabling_the_aof() {
    let [primary, replica] = start_pair(&["--appendonly", "yes"], &[]);
    replica.signal(Signal::STOP);
    let mut client = primary.client();
    client.call(&["CLIENT", "KILL", "TYPE", "replica"]);
    wait_until("the replica is disconnected", || info(&mut client, "connected_slaves") == "0");
    client.call(&["CONFIG", "SET", "appendonly", "no"]);
    wait_until("the AOF is disabled", || info(&mut client, "aof_enabled") == "0");
    sleep(Duration::from_millis(200));
    fill(&primary, 0);
    replica.signal(Signal::CONT);
    wait_until("the replica reconnects", || sync_counts(&primary)[1] == "1");
    wait_for(&replica, &primary);
    assert_same_data(&replica, &primary);
}

/// A restarted primary or replica resumes with a partial resync, including keys that expired
/// meanwhile.
#[test]
#[ignore = "slow"]
fn restarts_need_no_full_sync() {
    let (saves, threads) = (&["--save", "3600 1"], &["--threads", "2"]);
    let [mut primary, mut replica] = start_pair(saves, saves);
    fill(&primary, 0);
    primary.client().call(&["SET", "short", "1", "PX", "100"]);
    wait_for(&replica, &primary);
    let port = primary.port.to_string();
    let replica_options = &["--replicaof", "127.0.0.1", &port];
    replica.restart(&[OPTIONS, saves, threads, replica_options].concat());
    fill(&primary, 1000);
    wait_for(&replica, &primary);
    assert_same_data(&replica, &primary);
    assert_eq!(sync_counts(&primary), ["1", "1"]);
    primary.client().call(&["SET", "shorter", "1", "PX", "1"]);
    wait_for(&replica, &primary);
    primary.restart(&[OPTIONS, saves, threads].concat());
    fill(&primary, 2000);
    wait_for(&replica, &primary);
    assert_same_data(&replica, &primary);
    assert_eq!(sync_counts(&primary), ["0", "1"]);
}

/// SHUTDOWN waits until replicas have all acknowledged writes.
#[test]
fn shutdown_waits_for_replicas() {
    let [mut primary, replica] = start_pair(&["--shutdown-timeout", "60"], &[]);
    let send_shutdown = |server: &Server, options: &str| {
        let mut client = server.client();
        let args: Vec<_> = ["SHUTDOWN"].into_iter().chain(options.split_terminator(' ')).collect();
        client.send(&args).expect("the server accepts the request");
        client
    };
    replica.signal(Signal::STOP);
    let mut client = primary.client();
    client.call(&["SET", "last", "1"]);
    let mut waiters = [send_shutdown(&primary, ""), send_shutdown(&primary, "")];
    let is_waiting = |client: &mut _| !info(client, "shutdown_in_milliseconds").is_empty();
    // The requests may be on different workers. One that follows the abort would start again.
    wait_until("both wait", || {
        is_waiting(&mut client) && info(&mut client, "blocked_clients") == "2"
    });
    assert_eq!(client.call(&["SHUTDOWN", "ABORT"]), Reply::Simple(b"OK".to_vec()));
    for client in &mut waiters {
        let reply = client.read().expect("a reply").to_string();
        assert_eq!(reply, "-ERR Errors trying to SHUTDOWN. Check logs.");
    }
    client.call(&["SET", "last", "2"]);
    send_shutdown(&primary, "");
    wait_until("the shutdown waits again", || is_waiting(&mut client));
    replica.signal(Signal::CONT);
    wait_until("the primary exits", || primary.has_exited());
    assert_eq!(replica.client().call(&["GET", "last"]), Reply::Bulk(b"2".to_vec()));
}

/// A replica that stops reading for a while uses little memory on the primary. It needs no full
/// sync, however small the backlog is.
#[test]
#[ignore = "slow"]
fn buffer_of_a_slow_replica_spills_to_disk() {
    let limits =
        &["--repl-backlog-size", "1mb", "--client-output-buffer-limit", "replica 256mb 0 0"];
    // Neither side may time out, however long the test takes.
    let timeout = &["--repl-timeout", "3600"];
    let reserve = &["--spill-disk-reserve", "1mb"];
    let [primary, replica] = start_pair(&[&limits[..], timeout, reserve].concat(), timeout);
    replica.signal(Signal::STOP);
    let mut client = primary.client();
    let before: u64 = info(&mut client, "used_memory").parse().expect("a number");
    let value = "v".repeat(100_000);
    for n in 0..2000 {
        client.call(&["SET", &format!("key:{}", n % 10), &value]);
        if n % 20 == 0 {
            // Give a slow disk time to keep up.
            sleep(Duration::from_millis(10));
        }
    }
    wait_until("the memory is released", || {
        let used: u64 = info(&mut client, "used_memory").parse().expect("a number");
        used < before + (50 << 20)
    });
    replica.signal(Signal::CONT);
    wait_for(&replica, &primary);
    assert_same_data(&replica, &primary);
    assert_eq!(sync_counts(&primary)[0], "1");
}

/// During FAILOVER, Valkey sends PSYNC only once, and becomes primary again if the link closes. The
/// target must therefore accept it immediately.
#[test]
fn psync_failover_is_accepted_immediately() {
    let [primary, replica] = start_pair(&[], &[]);
    let mut client = replica.client();
    let id = info(&mut client, "master_replid");
    let next: u64 = info(&mut client, "master_repl_offset").parse().expect("an offset");
    let mut old_primary = replica.client();
    old_primary.call(&["REPLCONF", "capa", "eof", "capa", "psync2"]);
    let reply = old_primary.call(&["PSYNC", &id, &(next + 1).to_string(), "FAILOVER"]);
    assert!(reply.to_string().starts_with("+CONTINUE "), "{reply}");
    assert_eq!(info(&mut client, "role"), "master");
    drop(primary);
}

/// CLIENT PAUSE on a replica also delays the writes of its primary. They are all applied after the
/// pause.
#[test]
fn paused_replica_buffers_the_stream_and_applies_it_later() {
    let [primary, replica] = start_pair(&[], &[]);
    let client = &mut replica.client();
    let before = info(client, "slave_repl_offset");
    client.call(&["CLIENT", "PAUSE", "100000", "WRITE"]);
    primary.client().call(&["SET", "key", "late"]);
    let offset = |client: &mut _, field| -> u64 { info(client, field).parse().expect("a number") };
    let end = offset(&mut primary.client(), "master_repl_offset");
    wait_until("the replica receives the write", || {
        offset(client, "slave_read_repl_offset") >= end
    });
    assert_eq!(info(client, "slave_repl_offset"), before);
    assert_eq!(client.call(&["GET", "key"]), Reply::NullBulk);
    client.call(&["CLIENT", "UNPAUSE"]);
    wait_until("the replica applies the write", || {
        client.call(&["GET", "key"]) == Reply::Bulk(b"late".to_vec())
    });
}

/// WAIT in a script uses the offset of the calling client's last write, not an offset of zero that
/// every replica has.
#[test]
fn wait_in_a_script_counts_replicas_with_the_last_write() {
    let [primary, replica] = start_pair(&[], &[]);
    replica.client().call(&["CLIENT", "PAUSE", "100000", "WRITE"]);
    let client = &mut primary.client();
    client.call(&["SET", "key", "late"]);
    let wait = ["EVAL", "return redis.call('wait', '1', '0')", "0"];
    assert_eq!(client.call(&wait), Reply::Int(0));
    replica.client().call(&["CLIENT", "UNPAUSE"]);
    wait_until("the replica acknowledges the write", || client.call(&wait) == Reply::Int(1));
}

#[test]
fn replies_around_a_wait_take_one_write() {
    let [primary, _replica] = start_pair(&["--hz", "1"], &[]);
    let mut stream = TcpStream::connect(("127.0.0.1", primary.port)).expect("connected");
    let (expected, mut buffer, mut split_count) = (b"+OK\r\n:1\r\n+PONG\r\n", [0; 16], 0);
    for _ in 0..100 {
        stream.write_all(b"SET a 1\r\nWAIT 1 0\r\nPING\r\n").expect("sent");
        let len = stream.read(&mut buffer).expect("replies");
        stream.read_exact(&mut buffer[len..]).expect("the other replies");
        assert_eq!(&buffer, expected);
        split_count += usize::from(len < expected.len());
    }
    // A cron tick sends what it finds.
    assert!(split_count < 30, "{split_count}");
}

#[test]
fn replies_before_a_wait_arrive_although_it_never_ends() {
    let [primary, _replica] = start_pair(&[], &[]);
    let client = &mut primary.client();
    client.send_raw(b"INCR a\r\nWAIT 2 0\r\n").expect("sent");
    assert_eq!(client.read().expect("a reply"), Reply::Int(1));
}

/// Writes on a replica are never propagated.
#[test]
fn wait_and_waitaof_are_rejected_on_a_replica() {
    let [_primary, replica] = start_pair(&[], &[]);
    for (wait, name) in
        [(&["WAIT", "0", "0"][..], "WAIT"), (&["WAITAOF", "0", "0", "0"], "WAITAOF")]
    {
        let error = replica.client().call(wait).to_string();
        let text = format!("-ERR {name} cannot be used with replica instances. ");
        assert!(error.starts_with(&text), "{error}");
    }
}

/// A write that a replica has acknowledged is in its AOF, even if the process is killed right
/// afterwards.
#[test]
fn writes_acknowledged_by_a_replica_survive_its_crash() {
    let aof_options = &["--appendonly", "yes", "--appendfsync", "everysec"];
    let [primary, mut replica] = start_pair(&[], aof_options);
    wait_until("the replica has an AOF", || {
        let fields = ["aof_rewrite_in_progress", "aof_rewrite_scheduled", "aof_base_size"];
        let fields = fields.map(|field| info(&mut replica.client(), field));
        fields[..2] == ["0", "0"] && fields[2] != "0"
    });
    let mut client = primary.client();
    for n in 0..100 {
        client.call(&["SET", "a", &n.to_string()]);
    }
    assert_eq!(client.call(&["WAIT", "1", "60000"]), Reply::Int(1));
    replica.signal(Signal::KILL);
    wait_until("the replica exits", || replica.has_exited());
    let dir = replica.dir().to_string_lossy().into_owned();
    let restarted = Server::start(&[OPTIONS, aof_options, &["--dir", &dir]].concat());
    assert_eq!(restarted.client().call(&["GET", "a"]), Reply::Bulk(b"99".to_vec()));
}

#[test]
fn replica_counts_replicated_commands_in_commandstats() {
    let [primary, replica] = start_pair(&[], &[]);
    primary.client().call(&["SET", "key", "1"]);
    primary.client().call(&["DEBUG", "REPLICATE", "SET", "key", "2"]);
    wait_for(&replica, &primary);
    let stats = info(&mut replica.client(), "cmdstat_set");
    assert!(stats.starts_with("calls=2,"), "{stats}");
    assert_eq!(primary.client().call(&["GET", "key"]), Reply::Bulk(b"1".to_vec()));
    assert_eq!(replica.client().call(&["GET", "key"]), Reply::Bulk(b"2".to_vec()));
}

#[test]
fn command_unblocked_by_demotion_counts_as_rejected() {
    let [server, other] = [start("2"), start("2")];
    let mut waiter = server.client();
    waiter.send(&["BLPOP", "list", "0"]).expect("the server accepts the request");
    wait_until("the client blocks", || info(&mut server.client(), "blocked_clients") == "1");
    replicaof(&server, &other);
    let reply = waiter.read().expect("a reply").to_string();
    assert!(reply.starts_with("-UNBLOCKED"), "{reply}");
    let stats = info(&mut server.client(), "cmdstat_blpop");
    assert!(stats.starts_with("calls=1,"), "{stats}");
    assert!(stats.ends_with("rejected_calls=1,failed_calls=0"), "{stats}");
}

/// A PUBLISH does not end a batch of the replication stream. The commands after it are applied with
/// the same isolation as all others.
#[test]
fn replica_applies_messages_interleaved_with_writes() {
    let [primary, replica] = start_pair(&[], &[]);
    let mut client = primary.client();
    for n in 0..200 {
        client.send(&["PUBLISH", "news", "hello"]).expect("the server accepts the request");
        client.send(&["SET", &format!("key:{n}"), "1"]).expect("the server accepts the request");
    }
    (0..400).for_each(|_| drop(client.read().expect("a reply")));
    wait_for(&replica, &primary);
    assert_same_data(&replica, &primary);
}

/// A killed link carries no later write. Once the peer sees it close, INFO no longer lists the
/// replica.
#[test]
#[ignore = "slow"]
fn killed_link_closes_immediately() {
    let server = start("2");
    let mut client = server.client();
    for round in 0..50 {
        let mut replica =
            TcpStream::connect(("127.0.0.1", server.port)).expect("the server accepts connections");
        replica.write_all(b"SYNC\r\n").expect("the server accepts the request");
        wait_until("the replica is online", || {
            info(&mut client, "slave0").contains("state=online")
        });
        let key = format!("key:{round}");
        client.call(&["MULTI"]);
        client.call(&["CLIENT", "KILL", "TYPE", "replica"]);
        client.call(&["SET", &key, "1"]);
        assert_eq!(client.call(&["EXEC"]).to_string(), "[:1, +OK]");
        let mut received = Vec::new();
        // The close may also be reported as an error.
        let _ = replica.read_to_end(&mut received);
        assert_eq!(info(&mut client, "connected_slaves"), "0", "round {round}");
        let was_sent = received.windows(key.len()).any(|part| part == key.as_bytes());
        assert!(!was_sent, "round {round}: {}", String::from_utf8_lossy(&received));
    }
}

/// Returns the connection of a replica that has received its snapshot, or is about to.
fn connect_as_replica(primary: &Server) -> Client {
    let mut link = primary.client();
    link.call(&["REPLCONF", "listening-port", "1"]);
    link.send(&["PSYNC", "?", "-1"]).expect("the primary is running");
    wait_until("the replica is online", || replica_line(primary).contains("state=online"));
    link
}

fn replica_line(primary: &Server) -> String {
    crate::support::commands::info(&mut primary.client(), "replication", "slave0")
}

#[test]
fn acknowledgement_may_have_all_its_options() {
    let primary = Server::start(&[]);
    let mut link = connect_as_replica(&primary);
    let words = Vec::from_iter("REPLCONF ACK 777 FACK 777 INDEXING 1 COMMIT 777 1 1".split(' '));
    link.send(&words).expect("the link is up");
    wait_until("the offset is recorded", || replica_line(&primary).contains("offset=777,"));
}

/// A Redis replica confirms `WAITAOF 1 1 1000` a few milliseconds late, which its own primary accepts.
#[test]
fn waitaof_waits_longer_for_a_replica_that_cannot_be_prompted() {
    let primary = Server::start(&[]);
    let (_link, mut client) = (connect_as_replica(&primary), primary.client());
    client.call(&["SET", "a", "1"]);
    let started = Instant::now();
    assert_eq!(client.call(&["WAITAOF", "0", "1", "20"]).to_string(), "[:0, :0]");
    assert!(started.elapsed() >= Duration::from_millis(100));
}

#[test]
#[should_panic = "logged a protocol error"]
fn endless_message_of_a_replica_ends_its_link_and_fails_the_test() {
    let primary = Server::start(&[]);
    let mut link = connect_as_replica(&primary);
    // The primary may close the link before all of it is sent.
    _ = link.send_raw(format!("*100000\r\n{}", "$1\r\na\r\n".repeat(20_000)).as_bytes());
    wait_until("the link is closed", || replica_line(&primary).is_empty());
}
