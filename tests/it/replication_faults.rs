//! What links between servers have to live through: restarts, promotions, silence, replicas that are slow or away.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use crate::limits::is_closed;
use crate::replication::{OPTIONS, check_same, fill, follow, info, start, wait_for};
use crate::support::{Reply, Server, wait_until};

/// Pairs that are linked, the replica with options of its own.
fn pair(primary: &[&str], replica: &[&str]) -> [Server; 2] {
    let primary = Server::start(&[OPTIONS, &["--threads", "2"], primary].concat());
    let replica = Server::start(&[OPTIONS, &["--threads", "2"], replica].concat());
    follow(&replica, &primary);
    wait_for(&replica, &primary);
    [primary, replica]
}

fn syncs(server: &Server) -> [String; 2] {
    ["sync_full", "sync_partial_ok"].map(|field| info(&mut server.client(), field))
}

fn signal(server: &Server, name: &str) {
    let sent = Command::new("kill").args([name, &server.pid().to_string()]).status();
    assert!(sent.is_ok_and(|status| status.success()));
}

/// Who was fed by a server that leads now hears that its log has another name. Otherwise it could go on with the old
/// primary, which has written other things since.
#[test]
fn a_promotion_is_heard_of_along_the_chain() {
    let [first, second] = pair(&[], &[]);
    let third = start("1");
    follow(&third, &second);
    wait_for(&third, &second);
    second.client().call(&["REPLICAOF", "NO", "ONE"]);
    second.client().call(&["SET", "key", "of the second"]);
    first.client().call(&["SET", "key", "of the first!"]);
    wait_for(&third, &second);
    let name = |server: &Server| info(&mut server.client(), "master_replid");
    wait_until("the third knows the name", || name(&third) == name(&second));
    follow(&third, &first);
    wait_for(&third, &first);
    check_same(&third, &first);
    assert_eq!(syncs(&first)[0], "2", "the third has something that the first has not");
}

/// A primary that was replaced goes on with who has replaced it, also after a while.
#[test]
fn a_promoted_replica_keeps_what_others_lack() {
    let [first, second] = pair(&[], &[]);
    second.client().call(&["REPLICAOF", "NO", "ONE"]);
    // Several times what the threads of the links do now and then.
    sleep(Duration::from_millis(400));
    second.client().call(&["SET", "a", "1"]);
    follow(&first, &second);
    wait_for(&first, &second);
    assert_eq!(syncs(&second), ["0", "1"]);
}

#[test]
fn a_silent_primary_is_given_up() {
    let [primary, replica] = pair(&["--repl-ping-replica-period", "1"], &["--repl-timeout", "2"]);
    signal(&primary, "-STOP");
    let mut client = replica.client();
    wait_until("the link is down", || info(&mut client, "master_link_status") == "down");
    signal(&primary, "-CONT");
    wait_for(&replica, &primary);
}

/// What a replica has too much for `maxmemory` is its primary's business.
#[test]
fn a_replica_evicts_nothing_by_itself() {
    let limits = &["--maxmemory-policy", "allkeys-random"];
    let [primary, replica] = pair(&[], limits);
    fill(&primary, 0);
    wait_for(&replica, &primary);
    let mut client = replica.client();
    client.call(&["CONFIG", "SET", "maxmemory", "1"]);
    for _ in 0..50 {
        client.call(&["GET", "key:0"]);
    }
    assert_eq!(info(&mut client, "evicted_keys"), "0");
    check_same(&replica, &primary);
}

/// Who waits for an element when the server begins to follow another must not take it away from there.
#[test]
fn nobody_waits_to_write_on_a_replica() {
    let (primary, replica) = (start("1"), start("2"));
    let mut waiting = replica.client();
    waiting.send(&["BLPOP", "list", "0"]).expect("the server takes it");
    let mut client = replica.client();
    wait_until("it waits", || info(&mut client, "blocked_clients") == "1");
    follow(&replica, &primary);
    let answer = waiting.read().expect("it is told").to_string();
    assert!(answer.starts_with("-UNBLOCKED force unblock"), "{answer}");
    assert!(is_closed(&waiting.read()), "the connection closes");
    primary.client().call(&["RPUSH", "list", "a"]);
    wait_for(&replica, &primary);
    assert_eq!(replica.client().call(&["LLEN", "list"]), Reply::Int(1));
}

/// A script may do on a replica what its client may.
#[test]
fn scripts_change_nothing_on_a_replica() {
    let [primary, replica] = pair(&[], &[]);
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
    let refusal = "-ERR Can not execute the command on a stale replica script: on @user_script:2.";
    check("#!lua flags=no-writes,allow-stale\nreturn redis.call('GET', 'a')", refusal);
}

/// While a replica is away the log goes on, whoever else stops to read it.
#[test]
fn the_backlog_does_not_depend_on_the_file() {
    let [primary, replica] = pair(&["--appendonly", "yes"], &[]);
    signal(&replica, "-STOP");
    let mut client = primary.client();
    client.call(&["CLIENT", "KILL", "TYPE", "replica"]);
    wait_until("it is gone", || info(&mut client, "connected_slaves") == "0");
    client.call(&["CONFIG", "SET", "appendonly", "no"]);
    wait_until("the file is off", || info(&mut client, "aof_enabled") == "0");
    sleep(Duration::from_millis(200));
    fill(&primary, 0);
    signal(&replica, "-CONT");
    wait_until("it comes back", || syncs(&primary)[1] == "1");
    wait_for(&replica, &primary);
    check_same(&replica, &primary);
}

/// Servers that are restarted go on where they were, as primary and as replica, with what has expired meanwhile.
#[test]
fn restarts_need_no_snapshot() {
    let (saves, link) = (&["--save", "3600 1"], &["--threads", "2"]);
    let [mut primary, mut replica] = pair(saves, saves);
    fill(&primary, 0);
    primary.client().call(&["SET", "short", "1", "PX", "100"]);
    wait_for(&replica, &primary);
    let port = primary.port.to_string();
    let follows = &["--replicaof", "127.0.0.1", &port];
    replica.restart(&[OPTIONS, saves, link, follows].concat());
    fill(&primary, 1000);
    wait_for(&replica, &primary);
    check_same(&replica, &primary);
    assert_eq!(syncs(&primary), ["1", "1"]);
    primary.client().call(&["SET", "shorter", "1", "PX", "1"]);
    wait_for(&replica, &primary);
    primary.restart(&[OPTIONS, saves, link].concat());
    fill(&primary, 2000);
    wait_for(&replica, &primary);
    check_same(&replica, &primary);
    assert_eq!(syncs(&primary), ["0", "1"]);
}

/// The end waits for replicas, and lets none go without what was acknowledged.
#[test]
fn the_end_waits_for_replicas() {
    let [mut primary, replica] = pair(&["--shutdown-timeout", "60"], &[]);
    let end = |server: &Server, how: &str| {
        let mut client = server.client();
        let words: Vec<_> = ["SHUTDOWN"].into_iter().chain(how.split_terminator(' ')).collect();
        client.send(&words).expect("the server takes it");
        client
    };
    signal(&replica, "-STOP");
    let mut client = primary.client();
    client.call(&["SET", "last", "1"]);
    let mut waiting = [end(&primary, ""), end(&primary, "")];
    let is_waiting = |client: &mut _| !info(client, "shutdown_in_milliseconds").is_empty();
    wait_until("the end waits", || is_waiting(&mut client));
    assert_eq!(client.call(&["SHUTDOWN", "ABORT"]), Reply::Simple(b"OK".to_vec()));
    for client in &mut waiting {
        let answer = client.read().expect("it is told").to_string();
        assert_eq!(answer, "-ERR Errors trying to SHUTDOWN. Check logs.");
    }
    client.call(&["SET", "last", "2"]);
    end(&primary, "");
    wait_until("the end waits again", || is_waiting(&mut client));
    signal(&replica, "-CONT");
    wait_until("the primary ends", || primary.has_ended());
    assert_eq!(replica.client().call(&["GET", "last"]), Reply::Bulk(b"2".to_vec()));
}

/// A replica that reads nothing for a while costs little memory, and needs no new snapshot however small the backlog is.
#[test]
fn what_a_slow_replica_lacks_is_on_the_disk() {
    let limits =
        &["--repl-backlog-size", "1mb", "--client-output-buffer-limit", "replica 256mb 0 0"];
    // However long it takes, the link is given up by neither.
    let patience = &["--repl-timeout", "3600"];
    let reserve = &["--spill-disk-reserve", "1mb"];
    let [primary, replica] = pair(&[&limits[..], patience, reserve].concat(), patience);
    signal(&replica, "-STOP");
    let mut client = primary.client();
    let before: u64 = info(&mut client, "used_memory").parse().expect("a number");
    let value = "v".repeat(100_000);
    for n in 0..2000 {
        client.call(&["SET", &format!("key:{}", n % 10), &value]);
        if n % 20 == 0 {
            // The disk is not always the faster one.
            sleep(Duration::from_millis(10));
        }
    }
    wait_until("memory is free again", || {
        let used: u64 = info(&mut client, "used_memory").parse().expect("a number");
        used < before + (50 << 20)
    });
    signal(&replica, "-CONT");
    wait_for(&replica, &primary);
    check_same(&replica, &primary);
    assert_eq!(syncs(&primary)[0], "1");
}

/// Valkey hands its role over to who answers at once: it asks once, and leads again if the link ends.
#[test]
fn who_hands_over_its_role_is_answered() {
    let [primary, replica] = pair(&[], &[]);
    let mut client = replica.client();
    let id = info(&mut client, "master_replid");
    let next: u64 = info(&mut client, "master_repl_offset").parse().expect("an offset");
    let mut old_primary = replica.client();
    old_primary.call(&["REPLCONF", "capa", "eof", "capa", "psync2"]);
    let answer = old_primary.call(&["PSYNC", &id, &(next + 1).to_string(), "FAILOVER"]);
    assert!(answer.to_string().starts_with("+CONTINUE "), "{answer}");
    assert_eq!(info(&mut client, "role"), "master");
    drop(primary);
}

/// What CLIENT PAUSE holds up on a replica is also what its primary writes. It comes later, and whole.
#[test]
fn a_paused_replica_takes_in_what_it_does_later() {
    let [primary, replica] = pair(&[], &[]);
    let client = &mut replica.client();
    let before = info(client, "slave_repl_offset");
    client.call(&["CLIENT", "PAUSE", "100000", "WRITE"]);
    primary.client().call(&["SET", "key", "late"]);
    let offset = |client: &mut _, field| -> u64 { info(client, field).parse().expect("a number") };
    let end = offset(&mut primary.client(), "master_repl_offset");
    wait_until("it has come", || offset(client, "slave_read_repl_offset") >= end);
    assert_eq!(info(client, "slave_repl_offset"), before);
    assert_eq!(client.call(&["GET", "key"]), Reply::NullBulk);
    client.call(&["CLIENT", "UNPAUSE"]);
    wait_until("it is done", || client.call(&["GET", "key"]) == Reply::Bulk(b"late".to_vec()));
}

/// A script asks for what its client has written, not for what anybody has from the start.
#[test]
fn wait_in_a_script_counts_who_has_the_last_write() {
    let [primary, replica] = pair(&[], &[]);
    replica.client().call(&["CLIENT", "PAUSE", "100000", "WRITE"]);
    let client = &mut primary.client();
    client.call(&["SET", "key", "late"]);
    let wait = ["EVAL", "return redis.call('wait', '1', '0')", "0"];
    assert_eq!(client.call(&wait), Reply::Int(0));
    replica.client().call(&["CLIENT", "UNPAUSE"]);
    wait_until("the replica tells", || client.call(&wait) == Reply::Int(1));
}

/// Nothing that is written on a replica goes anywhere.
#[test]
fn nobody_waits_for_others_on_a_replica() {
    let [_primary, replica] = pair(&[], &[]);
    for (wait, name) in
        [(&["WAIT", "0", "0"][..], "WAIT"), (&["WAITAOF", "0", "0", "0"], "WAITAOF")]
    {
        let refusal = replica.client().call(wait).to_string();
        let text = format!("-ERR {name} cannot be used with replica instances. ");
        assert!(refusal.starts_with(&text), "{refusal}");
    }
}

/// What a replica has said that it has is still there when its process dies at once.
#[test]
fn what_a_replica_has_acknowledged_outlives_its_process() {
    let files = &["--appendonly", "yes", "--appendfsync", "everysec"];
    let [primary, mut replica] = pair(&[], files);
    wait_until("it has a file", || {
        let facts = ["aof_rewrite_in_progress", "aof_rewrite_scheduled", "aof_base_size"];
        let facts = facts.map(|field| info(&mut replica.client(), field));
        facts[..2] == ["0", "0"] && facts[2] != "0"
    });
    let mut client = primary.client();
    for n in 0..100 {
        client.call(&["SET", "a", &n.to_string()]);
    }
    assert_eq!(client.call(&["WAIT", "1", "60000"]), Reply::Int(1));
    signal(&replica, "-9");
    wait_until("it is gone", || replica.has_ended());
    let folder = replica.folder().to_string_lossy().into_owned();
    let again = Server::start(&[OPTIONS, files, &["--dir", &folder]].concat());
    assert_eq!(again.client().call(&["GET", "a"]), Reply::Bulk(b"99".to_vec()));
}

#[test]
fn a_replica_counts_what_its_primary_has_it_do() {
    let [primary, replica] = pair(&[], &[]);
    primary.client().call(&["SET", "key", "1"]);
    primary.client().call(&["DEBUG", "REPLICATE", "SET", "key", "2"]);
    wait_for(&replica, &primary);
    let stats = info(&mut replica.client(), "cmdstat_set");
    assert!(stats.starts_with("calls=2,"), "{stats}");
    assert_eq!(primary.client().call(&["GET", "key"]), Reply::Bulk(b"1".to_vec()));
    assert_eq!(replica.client().call(&["GET", "key"]), Reply::Bulk(b"2".to_vec()));
}

#[test]
fn a_wait_that_a_new_role_ends_was_refused() {
    let [server, other] = [start("2"), start("2")];
    let mut waiter = server.client();
    waiter.send(&["BLPOP", "list", "0"]).expect("it listens");
    wait_until("it waits", || info(&mut server.client(), "blocked_clients") == "1");
    follow(&server, &other);
    let answer = waiter.read().expect("it is told").to_string();
    assert!(answer.starts_with("-UNBLOCKED"), "{answer}");
    let stats = info(&mut server.client(), "cmdstat_blpop");
    assert!(stats.starts_with("calls=1,"), "{stats}");
    assert!(stats.ends_with("rejected_calls=1,failed_calls=0"), "{stats}");
}

/// A message ends no batch of the log: what comes behind it is done while nobody looks on, like all of it.
#[test]
fn a_replica_takes_messages_between_writes() {
    let [primary, replica] = pair(&[], &[]);
    let mut client = primary.client();
    for n in 0..200 {
        client.send(&["PUBLISH", "news", "hello"]).expect("it takes the request");
        client.send(&["SET", &format!("key:{n}"), "1"]).expect("it takes the request");
    }
    (0..400).for_each(|_| drop(client.read().expect("a reply")));
    wait_for(&replica, &primary);
    check_same(&replica, &primary);
}

/// A link that somebody closes carries nothing that is written later, and whoever sees its end finds no replica in INFO.
#[test]
fn a_killed_link_is_over_at_once() {
    let server = start("2");
    let mut client = server.client();
    for round in 0..50 {
        let mut replica = TcpStream::connect(("127.0.0.1", server.port)).expect("it accepts");
        replica.write_all(b"SYNC\r\n").expect("it takes the request");
        wait_until("it is fed", || info(&mut client, "slave0").contains("state=online"));
        let key = format!("key:{round}");
        client.call(&["MULTI"]);
        client.call(&["CLIENT", "KILL", "TYPE", "replica"]);
        client.call(&["SET", &key, "1"]);
        assert_eq!(client.call(&["EXEC"]).to_string(), "[:1, +OK]");
        let mut heard = Vec::new();
        // The end may come as an error, too.
        let _ = replica.read_to_end(&mut heard);
        assert_eq!(info(&mut client, "connected_slaves"), "0", "round {round}");
        let was_told = heard.windows(key.len()).any(|part| part == key.as_bytes());
        assert!(!was_told, "round {round}: {}", String::from_utf8_lossy(&heard));
    }
}
