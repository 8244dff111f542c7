//! Tests of client buffer limits, `maxmemory`, pauses and shutdown signals, and of how `INFO` and
//! `CLIENT LIST` report them.

use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::support::{Client, Reply, Server, UNCOMPRESSED, free_port, wait_until};

const DEBUG: [&str; 2] = ["--enable-debug-command", "yes"];

/// Sends a space-separated command and returns the formatted reply.
fn call(client: &mut Client, line: &str) -> String {
    client.call(&line.split(' ').collect::<Vec<_>>()).to_string()
}

fn text(reply: Reply) -> String {
    match reply {
        Reply::Bulk(text) | Reply::Verbatim(text) => String::from_utf8_lossy(&text).into_owned(),
        other => other.to_string(),
    }
}

/// Returns a numeric `INFO` field.
fn info(client: &mut Client, field: &str) -> u64 {
    parse_info_number(&text(client.call(&["INFO", "everything"])), field)
}

/// Parses a numeric field from `INFO` output.
fn parse_info_number(page: &str, field: &str) -> u64 {
    let line = page.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    line.and_then(|value| value.parse().ok())
        .unwrap_or_else(|| panic!("INFO has no numeric field {field}"))
}

/// Returns the `CLIENT LIST` line of the client with this name.
fn client_list_line(client: &mut Client, name: &str) -> Option<String> {
    let list = text(client.call(&["CLIENT", "LIST"]));
    list.lines().find(|line| line.contains(&format!("name={name} "))).map(str::to_owned)
}

fn client_field(line: &str, name: &str) -> u64 {
    let value = line.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name} in {line}"))
}

fn named_client(server: &Server, name: &str) -> Client {
    let mut client = server.client();
    assert_eq!(call(&mut client, &format!("CLIENT SETNAME {name}")), "+OK");
    client
}

pub(crate) fn is_closed(result: &io::Result<Reply>) -> bool {
    matches!(result, Err(error) if matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    ))
}

#[test]
fn lcs_memory_is_limited_by_proto_max_bulk_len() {
    let server = Server::start(&["--proto-max-bulk-len", "1mb"]);
    let mut client = server.client();
    // LCS needs four bytes for each pair of prefixes, including the empty ones.
    let refused = "-ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len";
    for (len, expected) in [(511, ":511"), (512, refused)] {
        call(&mut client, &format!("SET k {}", "x".repeat(len)));
        assert_eq!(call(&mut client, "LCS k k LEN"), expected, "{len} bytes");
    }
    assert_eq!(call(&mut client, "LCS k nosuch LEN"), ":0");
}

#[test]
fn a_reply_over_the_hard_limit_is_not_sent_at_all() {
    let server = Server::start(&["--client-output-buffer-limit", "normal 100000 0 0"]);
    let mut client = server.client();
    client.call(&["SET", "big", &"x".repeat(150_000)]);
    client.send(&["GET", "big"]).expect("the request should be sent");
    assert!(is_closed(&client.read()));
    let mut client = server.client();
    call(&mut client, "HSET h field value");
    client.send(&["HRANDFIELD", "h", "-999999999"]).expect("the request should be sent");
    assert!(is_closed(&client.read()));
    let mut client = server.client();
    assert_eq!(info(&mut client, "client_output_buffer_limit_disconnections"), 2);
    // A transaction completes before its client is disconnected.
    for line in ["MULTI", "SET before 1", "GET big", "SET after 1"] {
        call(&mut client, line);
    }
    client.send(&["EXEC"]).expect("the request should be sent");
    assert!(is_closed(&client.read()));
    assert_eq!(call(&mut server.client(), "EXISTS before after"), ":2");
}

#[test]
fn pipeline_over_the_hard_limit_gets_no_replies() {
    let server = Server::start(&["--client-output-buffer-limit", "normal 100000 0 0"]);
    server.client().call(&["SET", "big", &"x".repeat(10_000)]);
    let mut client = server.client();
    // The pipeline arrives and runs in one batch, and then its replies exceed the limit.
    client
        .send_raw("SET n 1\r\nGET big\r\n".repeat(15).as_bytes())
        .expect("the request should be sent");
    assert!(is_closed(&client.read()));
    assert_eq!(text(server.client().call(&["GET", "n"])), "1");
    // A pipeline within the limit gets its replies.
    let mut client = server.client();
    client.send_raw("GET big\r\n".repeat(9).as_bytes()).expect("the request should be sent");
    for _ in 0..9 {
        assert_eq!(text(client.read().expect("a reply")).len(), 10_000);
    }
}

/// A burst of messages is queued in the workers' mailboxes before any worker can send it.
#[test]
fn queued_messages_count_towards_the_subscriber_limit() {
    let limit = "pubsub 4mb 0 0";
    let server = Server::start(&["--threads", "4", "--client-output-buffer-limit", limit]);
    let mut subscribers: Vec<_> = (0..8).map(|_| server.client()).collect();
    for subscriber in &mut subscribers {
        call(subscriber, "SUBSCRIBE news");
    }
    let mut publisher = server.client();
    let before = info(&mut publisher, "total_net_output_bytes");
    // All messages are published at once, when the script ends.
    let script = "for i = 1, 300 do redis.call('publish', 'news', ARGV[1]) end";
    publisher.call(&["EVAL", script, "0", &"x".repeat(1_000_000)]);
    wait_until("all subscribers are disconnected", || {
        info(&mut publisher, "client_output_buffer_limit_disconnections") == 8
    });
    let output = info(&mut publisher, "total_net_output_bytes") - before;
    assert!(output < 60_000_000, "{output} bytes were sent to 8 subscribers with a limit of 4 MB");
}

/// Regression test: a client without a password could make the server buffer unlimited unread
/// errors.
#[test]
fn unauthenticated_clients_have_a_small_output_limit() {
    let server = Server::start(&["--requirepass", "secret"]);
    let mut control = server.client();
    assert_eq!(call(&mut control, "AUTH secret"), "+OK");
    // A pipeline that is read in one batch gets all of its replies or none.
    let mut client = server.client();
    client.send_raw("PING\r\n".repeat(400).as_bytes()).expect("the request should be sent");
    for _ in 0..400 {
        assert_eq!(client.read().expect("a reply").to_string(), "-NOAUTH Authentication required.");
    }
    client.send_raw("PING\r\n".repeat(1000).as_bytes()).expect("the request should be sent");
    assert!(is_closed(&client.read()));
    assert_eq!(info(&mut control, "client_output_buffer_limit_disconnections"), 1);
    // Send small pipelines and never read the replies.
    let mut client = server.client();
    let few = "PING\r\n".repeat(100);
    let sent = (0..1_000_000).take_while(|_| client.send_raw(few.as_bytes()).is_ok()).count();
    assert!(sent < 1_000_000);
    wait_until("the client is disconnected", || {
        info(&mut control, "client_output_buffer_limit_disconnections") == 2
    });
    // The limit does not apply once the client has authenticated.
    let mut client = server.client();
    let pipeline = format!("AUTH secret\r\n{}", "PING\r\n".repeat(10_000));
    client.send_raw(pipeline.as_bytes()).expect("the request should be sent");
    assert_eq!(client.read().expect("a reply").to_string(), "+OK");
    for _ in 0..10_000 {
        assert_eq!(client.read().expect("a reply").to_string(), "+PONG");
    }
}

#[test]
fn query_buffer_limit_closes_the_connection() {
    let server = Server::start(&["--client-query-buffer-limit", "1mb"]);
    let mut client = server.client();
    // The server may close the connection during the write.
    let _ = client.send(&["SET", "key", &"x".repeat(2 << 20)]);
    assert!(is_closed(&client.read()));
    assert_eq!(info(&mut server.client(), "client_query_buffer_limit_disconnections"), 1);
}

#[test]
fn client_list_reports_the_query_buffer() {
    let server = Server::start(&[]);
    let (mut watcher, mut client) = (server.client(), named_client(&server, "slow"));
    assert_eq!(
        client_field(
            &client_list_line(&mut watcher, "slow").expect("the client should be listed"),
            "qbuf-free"
        ),
        0
    );
    client
        .send_raw(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1000000\r\nxxxxx")
        .expect("the request should be sent");
    wait_until("the partial request is reported", || {
        let line = client_list_line(&mut watcher, "slow").expect("the client should be listed");
        client_field(&line, "qbuf") == 5 && client_field(&line, "argv-mem") > 0
    });
    client.send_raw(b"x").expect("the request should be sent");
    wait_until("the buffer grows to the announced length", || {
        let line = client_list_line(&mut watcher, "slow").expect("the client should be listed");
        client_field(&line, "qbuf") + client_field(&line, "qbuf-free") >= 1_000_000
            && client_field(&line, "tot-mem") >= 1_000_000
    });
    wait_until("the buffer shrinks when the client is idle", || {
        client_field(
            &client_list_line(&mut watcher, "slow").expect("the client should be listed"),
            "tot-mem",
        ) < 100_000
    });
}

#[test]
fn traffic_and_commands_are_counted_for_each_client() {
    let server = Server::start(&[]);
    let (mut watcher, mut client) = (server.client(), named_client(&server, "counted"));
    let before = client_list_line(&mut watcher, "counted").expect("the client should be listed");
    assert_eq!(call(&mut client, "EVAL redis.call('ping') 0"), "$-1");
    let after = client_list_line(&mut watcher, "counted").expect("the client should be listed");
    let grown = |name: &str| client_field(&after, name) - client_field(&before, name);
    assert_eq!(grown("tot-cmds"), 2, "the script and its command");
    assert_eq!(grown("tot-net-out"), 5);
    assert_eq!(
        grown("tot-net-in"),
        b"*3\r\n$4\r\nEVAL\r\n$18\r\n\r\n$1\r\n0\r\n".len() as u64 + 18
    );
}

#[test]
fn maxmemory_clients_evicts_the_largest_clients_first() {
    let server = Server::start(&[]);
    let mut control = named_client(&server, "control");
    assert_eq!(call(&mut control, "CLIENT NO-EVICT on"), "+OK");
    let clients: Vec<Client> = [("small", 100_000), ("big", 2_000_000), ("bigger", 3_000_000)]
        .into_iter()
        .map(|(name, bytes)| {
            let mut client = named_client(&server, name);
            let start = format!("*2\r\n${}\r\n", bytes + 10);
            client.send_raw(start.as_bytes()).expect("the request should be sent");
            client.send_raw(&vec![b'x'; bytes]).expect("the request should be sent");
            wait_until("the data is received", || {
                let line =
                    client_list_line(&mut control, name).expect("no client should be evicted yet");
                client_field(&line, "qbuf") == bytes as u64
            });
            client
        })
        .collect();
    assert_eq!(call(&mut control, "CONFIG SET maxmemory-clients 2500000"), "+OK");
    assert!(client_list_line(&mut control, "bigger").is_none());
    assert!(client_list_line(&mut control, "big").is_some());
    assert_eq!(call(&mut control, "CONFIG SET maxmemory-clients 1mb"), "+OK");
    assert!(client_list_line(&mut control, "big").is_none());
    assert!(client_list_line(&mut control, "small").is_some());
    assert_eq!(info(&mut control, "evicted_clients"), 2);
    drop(clients);
}

/// Unread replies cause their clients to be evicted, not keys.
#[test]
fn excess_client_memory_evicts_clients_instead_of_keys() {
    let server = Server::start(&["--threads", "2", "--maxmemory-policy", "allkeys-lru"]);
    let mut control = server.client();
    (0..50).for_each(|n| drop(call(&mut control, &format!("SETRANGE key:{n} 100000 x"))));
    call(&mut control, "CLIENT NO-EVICT on");
    call(&mut control, "CONFIG SET maxmemory-clients 1mb");
    let used = info(&mut control, "used_memory");
    call(&mut control, &format!("CONFIG SET maxmemory {}", used + (4 << 20)));
    let mut clients: Vec<_> = (0..20).map(|_| server.client()).collect();
    wait_until("clients are evicted", || {
        for client in &mut clients {
            // The write fails if the client was evicted.
            let _ = client.send_raw(&b"MGET key:1\r\n".repeat(10));
        }
        info(&mut control, "evicted_clients") >= 10
    });
    assert_eq!(info(&mut control, "evicted_keys"), 0);
}

#[test]
fn messages_are_sent_to_a_client_whose_replies_are_off() {
    let server = Server::start(&[]);
    let mut client = server.client();
    client.send(&["CLIENT", "REPLY", "OFF"]).expect("the request should be sent");
    assert_eq!(call(&mut client, "SUBSCRIBE news"), r#"["subscribe", "news", :1]"#);
    assert_eq!(call(&mut server.client(), "PUBLISH news hello"), ":1");
    let message = client.read().expect("the message comes");
    assert_eq!(message.to_string(), r#"["message", "news", "hello"]"#);
}

/// Sets `maxmemory` to 4 MB above the initial usage, writes twice that, and returns the number of
/// remaining keys.
fn fill_past_maxmemory(policy: &str, expires: bool) -> u64 {
    let server = Server::start(&[UNCOMPRESSED, &["--maxmemory-policy", policy]].concat());
    let mut client = server.client();
    let limit = info(&mut client, "used_memory") + (4 << 20);
    assert_eq!(call(&mut client, &format!("CONFIG SET maxmemory {limit}")), "+OK");
    let value = "x".repeat(20_000);
    for n in 0..400 {
        let key = format!("key:{n}");
        let args: &[&str] = &["SET", &key, &value, "EX", "1000"];
        let reply = client.call(if expires { args } else { &args[..3] });
        assert_eq!(reply.to_string(), "+OK", "key {n} with {policy}");
    }
    let used = info(&mut client, "used_memory");
    assert!(used < limit + 200_000, "{used} of {limit} in use with {policy}");
    // Read both in one transaction, because eviction may still be running.
    for args in ["MULTI", "INFO stats", "DBSIZE"] {
        call(&mut client, args);
    }
    let Reply::Array(replies) = client.call(&["EXEC"]) else {
        panic!("expected an array from EXEC")
    };
    let [page, size]: [Reply; 2] = replies.try_into().expect("two replies");
    let Reply::Int(remaining) = size else { panic!("expected an integer from DBSIZE, got {size}") };
    let remaining = remaining as u64;
    assert_eq!(remaining + parse_info_number(&text(page), "evicted_keys"), 400, "{policy}");
    remaining
}

#[test]
fn keys_are_evicted_by_every_policy_that_allows_it() {
    for (policy, expires) in [
        ("allkeys-lru", false),
        ("allkeys-lfu", false),
        ("allkeys-random", true),
        ("volatile-lru", true),
        ("volatile-lfu", true),
        ("volatile-random", true),
        ("volatile-ttl", true),
    ] {
        let remaining = fill_past_maxmemory(policy, expires);
        assert!((50..=210).contains(&remaining), "{remaining} keys left with {policy}");
    }
}

#[test]
fn volatile_policy_spares_keys_without_a_ttl() {
    // Keep memory use stable. The first call of a command would allocate a latency histogram, and a
    // second worker might start after the measurement.
    let options =
        ["--maxmemory-policy", "volatile-ttl", "--latency-tracking", "no", "--threads", "1"];
    let server = Server::start(&options);
    let mut client = server.client();
    client.call(&["SET", "late", &"x".repeat(2_000_000), "EX", "1000"]);
    client.call(&["SET", "soon", &"x".repeat(2_000_000), "EX", "100"]);
    client.call(&["SET", "stays", &"x".repeat(2_000_000)]);
    // Evicting one key is enough to meet this limit. The margin must exceed the spare capacity of
    // the query buffer, up to 128 KiB, which the cron can free after this measurement.
    let limit = info(&mut client, "used_memory") - 1_000_000;
    assert_eq!(call(&mut client, &format!("CONFIG SET maxmemory {limit}")), "+OK");
    wait_until("a key is evicted", || call(&mut client, "DBSIZE") == ":2");
    assert_eq!(call(&mut client, "EXISTS late stays"), ":2");
    assert_eq!(call(&mut client, "CONFIG SET maxmemory 1"), "+OK");
    let expected_error = r"-OOM command not allowed when used memory > 'maxmemory'.";
    wait_until("no more keys can be evicted", || call(&mut client, "SET more x") == expected_error);
    assert_eq!(call(&mut client, "EXISTS late"), ":0");
    assert_eq!(call(&mut client, "STRLEN stays"), ":2000000");
    assert_eq!(call(&mut client, "DEL stays"), ":1");
}

/// Five independent draws miss one of five keys a third of the time.
#[test]
fn eviction_order_is_exact_with_no_more_keys_than_samples() {
    // Two workers would evict at the same time, and publish their events in any order.
    let server = Server::start(&["--maxmemory-policy", "volatile-ttl", "--threads", "1"]);
    let mut client = server.client();
    let mut events = server.client();
    assert_eq!(call(&mut client, "CONFIG SET notify-keyspace-events Ee"), "+OK");
    events.call(&["SUBSCRIBE", "__keyevent@0__:evicted"]);
    for _ in 0..10 {
        for n in 1..=5 {
            assert_eq!(call(&mut client, &format!("SET key{n} value EX {n}000")), "+OK");
        }
        assert_eq!(call(&mut client, "CONFIG SET maxmemory 1"), "+OK");
        for n in 1..=5 {
            let event = events.read().expect("an event").to_string();
            assert!(event.contains(&format!("key{n}")), "expected key{n}, got {event}");
        }
        assert_eq!(call(&mut client, "CONFIG SET maxmemory 0"), "+OK");
    }
}

/// Admission evicts the key that has just become eligible. That used to discard the keys of the
/// admitted command, which then ran without their latches.
#[test]
fn command_keeps_its_keys_if_its_admission_evicts() {
    let options = "--threads 2 --maxmemory-policy volatile-lru --lazyfree-lazy-eviction no";
    for write in ["MSET a 1 b 2", "EVAL \"return redis.call('SET', KEYS[1], 1)\" 1 a"] {
        let server = Server::start(&Vec::from_iter(options.split(' ')));
        let client = &mut server.client();
        (0..4).for_each(|key| _ = call(client, &format!("SETRANGE large{key} 8000000 x")));
        let limit = info(client, "used_memory") - 4_000_000;
        assert_eq!(call(client, &format!("CONFIG SET maxmemory {limit}")), "+OK");
        assert!(call(client, "MSET a 1 b 2").starts_with("-OOM"));
        client.send_raw(format!("EXPIRE large0 1000\r\n{write}\r\n").as_bytes()).unwrap();
        assert_eq!(client.read().unwrap(), Reply::Int(1));
        assert_eq!(client.read().unwrap().to_string(), "+OK", "{write}");
        assert_eq!(info(client, "evicted_keys"), 1);
    }
}

fn send_signal(server: &Server, name: &str) {
    let status = Command::new("kill").args(["-s", name, &server.pid().to_string()]).status();
    assert!(status.expect("kill should run").success());
}

#[test]
fn sigterm_can_be_aborted_until_cron_handles_it() {
    let mut server = Server::start(&DEBUG);
    let mut client = server.client();
    assert_eq!(call(&mut client, "SHUTDOWN ABORT"), "-ERR No shutdown in progress.");
    assert_eq!(call(&mut client, "DEBUG PAUSE-CRON 1"), "+OK");
    send_signal(&server, "TERM");
    wait_until("SHUTDOWN ABORT finds a pending shutdown", || {
        call(&mut client, "SHUTDOWN ABORT") == "+OK"
    });
    assert_eq!(call(&mut client, "DEBUG PAUSE-CRON 0"), "+OK");
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(call(&mut client, "PING"), "+PONG");
    // A blocked client does not prevent the shutdown.
    client.send(&["BLPOP", "nothing", "0"]).expect("the request should be sent");
    send_signal(&server, "TERM");
    wait_until("the process ends", || server.has_exited());
    assert!(server.log().contains("ready to exit, bye bye"), "{}", server.log());
}

#[test]
fn expired_key_is_not_deleted_during_a_write_pause() {
    let server = Server::start(&DEBUG);
    let mut client = server.client();
    for (line, expected) in [
        ("DEBUG SET-ACTIVE-EXPIRE 0", "+OK"),
        ("SET k v PX 1", "+OK"),
        ("DEBUG SLEEP 0.01", "+OK"),
        ("CLIENT PAUSE 100000 WRITE", "+OK"),
        ("GET k", "$-1"),
        ("DBSIZE", ":1"),
        ("CLIENT UNPAUSE", "+OK"),
        ("GET k", "$-1"),
        ("DBSIZE", ":0"),
    ] {
        assert_eq!(call(&mut client, line), expected, "{line}");
    }
}

#[test]
fn scan_and_randomkey_leave_expired_keys_during_a_pause() {
    let server = Server::start(&[]);
    let mut client = server.client();
    let mut check = |script: &[(&str, &str)]| {
        for (line, expected) in script {
            assert_eq!(call(&mut client, line), *expected, "{line}");
        }
    };
    check(&[("MULTI", "+OK"), ("SET k v PX 1", "+QUEUED")]);
    check(&[("CLIENT PAUSE 100000 WRITE", "+QUEUED"), ("EXEC", "[+OK, +OK]")]);
    wait_until("the key expires", || call(&mut server.client(), "EXISTS k") == ":0");
    check(&[("SCAN 0", "[\"0\", []]"), ("DBSIZE", ":1")]);
    // RANDOMKEY returns an expired key if all keys have expired.
    check(&[("RANDOMKEY", "\"k\""), ("DBSIZE", ":1")]);
    check(&[("CLIENT UNPAUSE", "+OK"), ("RANDOMKEY", "$-1"), ("DBSIZE", ":0")]);

    // RANDOMKEY finds the one live key among many expired keys that cannot be deleted.
    check(&[("SET live v", "+OK"), ("MULTI", "+OK")]);
    for number in 0..999 {
        check(&[(&format!("SET k{number} v PX 1"), "+QUEUED")]);
    }
    check(&[("CLIENT PAUSE 100000 WRITE", "+QUEUED")]);
    assert!(!call(&mut client, "EXEC").contains('-'));
    wait_until("the keys expire", || call(&mut client, "KEYS *") == "[\"live\"]");
    for _ in 0..20 {
        assert_eq!(call(&mut client, "RANDOMKEY"), "\"live\"");
    }
    assert_eq!(call(&mut client, "DBSIZE"), ":1000");
}

#[test]
fn paused_client_is_reported_as_blocked() {
    let server = Server::start(&[]);
    let (mut control, mut client) = (server.client(), named_client(&server, "writer"));
    assert_eq!(call(&mut control, "CLIENT PAUSE 100000 WRITE"), "+OK");
    client.send(&["SET", "k", "v"]).expect("the request should be sent");
    wait_until("the client is paused", || info(&mut control, "blocked_clients") == 1);
    assert!(
        client_list_line(&mut control, "writer")
            .expect("the client should be listed")
            .contains(" flags=b ")
    );
    assert_eq!(call(&mut control, "CLIENT UNPAUSE"), "+OK");
    assert_eq!(client.read().expect("the client should resume").to_string(), "+OK");
    assert_eq!(info(&mut control, "blocked_clients"), 0);
}

/// Regression test: paused commands used to resume only in cron, which this test disables.
#[test]
fn unpause_wakes_every_worker_immediately() {
    let server = Server::start(&["--enable-debug-command", "yes", "--threads", "3"]);
    let mut control = server.client();
    assert_eq!(call(&mut control, "DEBUG PAUSE-CRON 1"), "+OK");
    assert_eq!(call(&mut control, "CLIENT PAUSE 100000 WRITE"), "+OK");
    let mut paused: Vec<Client> = (0..9).map(|_| server.client()).collect();
    for client in &mut paused {
        client.send(&["INCR", "n"]).expect("the request should be sent");
    }
    let mut waiter = server.client();
    let id = call(&mut waiter, "CLIENT ID").replace(':', "");
    waiter.send(&["BLPOP", "nothing", "0"]).expect("the request should be sent");
    wait_until("all clients are paused", || info(&mut control, "blocked_clients") == 10);
    assert_eq!(call(&mut control, "CLIENT UNPAUSE"), "+OK");
    for client in &mut paused {
        assert!(matches!(client.read().expect("the client should resume"), Reply::Int(1..=9)));
    }
    let unblock = format!("CLIENT UNBLOCK {id}");
    wait_until("the client blocks on its key", || call(&mut control, &unblock) == ":1");
    assert_eq!(waiter.read().expect("the client should be unblocked"), Reply::NullArray);
}

#[test]
fn daemon_writes_its_pid_file_and_log() {
    let dir = std::env::temp_dir().join(format!("tsubame-daemon-{}", std::process::id()));
    std::fs::create_dir_all(&dir).expect("the temporary directory should be writable");
    let port = free_port();
    let (pid_file, log) = (dir.join("server.pid"), dir.join("server.log"));
    let mut started = Command::new(env!("CARGO_BIN_EXE_tsubame"))
        .arg("-")
        .stdin(Stdio::piped())
        .spawn()
        .expect("the server is built");
    let config = format!(
        "port {port}\nbind 127.0.0.1\ndaemonize yes\nsave \"\"\npidfile {}\nlogfile {}\n",
        pid_file.display(),
        log.display()
    );
    let mut stdin = started.stdin.take().expect("the stream should be piped");
    stdin.write_all(config.as_bytes()).expect("the server should read its configuration");
    drop(stdin);
    assert!(started.wait().expect("the first process ends").success());
    let mut client = None;
    wait_until("the daemon listens", || {
        client = Client::connect(port).ok();
        client.is_some()
    });
    let mut client = client.expect("the server should accept the connection");
    let pid = info(&mut client, "process_id");
    let text = std::fs::read_to_string(&pid_file).expect("the pid file is written");
    assert_eq!(text.trim(), pid.to_string());
    client.send(&["SHUTDOWN", "NOSAVE"]).expect("the request should be sent");
    assert!(is_closed(&client.read()));
    wait_until("the pid file is removed", || !pid_file.exists());
    assert!(
        std::fs::read_to_string(&log)
            .expect("the log file should exist")
            .contains("Ready to accept")
    );
    let _ = std::fs::remove_dir_all(&dir);
}

#[test]
fn hello_works_on_every_worker_while_a_script_is_busy() {
    let server = Server::start(&["--enable-debug-command", "yes", "--busy-reply-threshold", "10"]);
    let (mut client, mut others) =
        (server.client(), [server.client(), server.client(), server.client(), server.client()]);
    assert_eq!(call(&mut client, "DEBUG SET-DISABLE-DENY-SCRIPTS 1"), "+OK");
    let script = "while not string.find(redis.call('client', 'list'), 'name=last ') do end";
    client.send(&["EVAL", script, "0"]).expect("the request should be sent");
    wait_until("the script is busy", || call(&mut others[0], "GET k").starts_with("-BUSY"));
    for (other, name) in others.iter_mut().zip(["a", "b", "c", "last"]) {
        let reply = call(other, &format!("HELLO 2 SETNAME {name}"));
        assert!(reply.starts_with(r#"["server", "redis""#), "{reply}");
    }
    assert_eq!(client.read().expect("the script ends").to_string(), "$-1");
}

/// Returns the names (`-Gn`) or IDs (`-G`) of this process's groups.
fn groups(flag: &str) -> Vec<String> {
    let output = Command::new("id").arg(flag).output().expect("id should run");
    String::from_utf8_lossy(&output.stdout).split_whitespace().map(str::to_owned).collect()
}

#[test]
fn unix_socket_has_the_configured_group_and_permissions() {
    let (names, ids) = (groups("-Gn"), groups("-G"));
    let (name, id) = (
        names.last().expect("the process should have a group"),
        ids.last().expect("the process should have a group"),
    );
    let path = std::env::temp_dir().join(format!("tsubame-it-{}.sock", std::process::id()));
    let path_text = path.to_str().expect("ASCII");
    let options = ["--unixsocket", path_text, "--unixsocketgroup", name, "--unixsocketperm", "750"];
    let server = Server::start(&options);
    let metadata = std::fs::metadata(&path).expect("the file should exist");
    assert_eq!((metadata.gid().to_string(), metadata.mode() & 0o777), (id.clone(), 0o750));
    let mut socket = UnixStream::connect(&path).expect("the server should accept the connection");
    socket.write_all(b"PING\r\n").expect("the request should be sent");
    let mut reply = [0; 7];
    socket.read_exact(&mut reply).expect("a reply");
    assert_eq!(&reply, b"+PONG\r\n");
    drop(server);
    let _ = std::fs::remove_file(&path);
    let refused =
        Server::startup_error(&["--unixsocket", path_text, "--unixsocketgroup", "no-such-group"]);
    let reason = "Failed opening Unix socket: getgrnam error for group 'no-such-group'";
    assert!(refused.contains(reason), "{refused}");
}

/// Connections that were on their way to another worker did not count.
#[test]
fn burst_of_connections_does_not_exceed_maxclients() {
    let server = Server::start(&["--threads", "16", "--maxclients", "10"]);
    let mut clients = Vec::new();
    server.while_stopped(|| clients.extend((0..100).map(|_| server.client())));
    let is_admitted = |client: &mut Client| {
        client.send(&["PING"]).is_ok() && client.read().is_ok_and(|it| it.to_string() == "+PONG")
    };
    assert_eq!(clients.iter_mut().map(is_admitted).filter(|it| *it).count(), 10);
}

#[test]
fn queued_connection_is_accepted_once_file_descriptors_are_available() {
    use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
    let server = Server::start(&[]);
    let pid = Pid::from_raw(server.pid() as i32);
    let no_files = Rlimit { current: Some(0), ..getrlimit(Resource::Nofile) };
    let normal = prlimit(pid, Resource::Nofile, no_files).expect("the server is our child");
    let mut client = server.client();
    wait_until("accept fails", || server.log().contains("Accepting client connection"));
    prlimit(pid, Resource::Nofile, normal).expect("the server is our child");
    assert_eq!(call(&mut client, "PING"), "+PONG");
}

/// A subscriber has the `pubsub` limit, also for replies that are cut off while they are built.
#[test]
fn large_reply_to_a_subscriber_is_not_cut_off_at_the_normal_limit() {
    let server = Server::start(&DEBUG);
    let client = &mut server.client();
    let prefix = "k".repeat(1000);
    assert_eq!(call(client, &format!("DEBUG POPULATE 1000 {prefix}")), "+OK");
    assert_eq!(call(client, &format!("SADD set {prefix}")), ":1");
    call(client, "HELLO 3");
    call(client, "SUBSCRIBE channel");
    let limits = ["CONFIG", "SET", "client-output-buffer-limit", "normal 1kb 0 0 pubsub 0 0 0"];
    assert_eq!(client.call(&limits).to_string(), "+OK");
    for request in [&["KEYS", "k*"][..], &["SRANDMEMBER", "set", "-1000"]] {
        let Reply::Array(items) = client.call(request) else { panic!("{request:?} failed") };
        assert_eq!(items.len(), 1000, "{request:?}");
    }
}

/// The server sends at most 1 MiB at a time. If the socket accepts all of it, no event follows.
#[test]
fn push_message_of_several_megabytes_is_sent_completely() {
    let server = Server::start(&[&DEBUG[..], &["--threads", "1"]].concat());
    let (mut publisher, mut subscriber) = (server.client(), server.client());
    assert_eq!(call(&mut publisher, "DEBUG PAUSE-CRON 1"), "+OK");
    call(&mut subscriber, "SUBSCRIBE channel");
    // The kernel enlarges the send buffer as the messages flow.
    for size in [1_100_000, 8_000_000, 1_100_000, 2_200_000] {
        let message = vec![b'm'; size];
        assert_eq!(publisher.call(&[b"PUBLISH", &b"channel"[..], &message]), Reply::Int(1));
        let Ok(Reply::Array(items)) = subscriber.read() else { panic!("{size} bytes stalled") };
        assert!(items[2] == Reply::Bulk(message), "the message of {size} bytes is damaged");
    }
}
