//! Tests of malformed input: the error text is exact, the connection is closed where Valkey closes
//! it, and other clients are unaffected. All expectations were taken from Valkey 9.1 (run with
//! `TSUBAME_TEST_SERVER`).

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use rand::seq::IndexedRandom;

use crate::support::{Reply, Server, TEST_TIMEOUT};

/// What the server does with the connection after its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AfterReply {
    Closes,
    StaysOpen,
}
use AfterReply::{Closes, StaysOpen};

/// How long a connection that must stay open is watched for a close or for stray bytes.
const OBSERVATION_TIME: Duration = Duration::from_millis(60);

/// Sends `input` on a new connection and checks everything that the server returns.
fn check(server: &Server, label: &str, input: &[u8], expected: &str, after_reply: AfterReply) {
    let mut stream = TcpStream::connect(("127.0.0.1", server.port))
        .expect("the server should accept the connection");
    stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a timeout above zero is valid");
    // A server that closes early may reset the connection during the write.
    let _ = stream.write_all(input);
    let mut received = Vec::new();
    let mut chunk = [0; 64 * 1024];
    let end = loop {
        if after_reply == StaysOpen && received.len() >= expected.len() {
            stream.set_read_timeout(Some(OBSERVATION_TIME)).expect("a timeout above zero is valid");
        }
        match stream.read(&mut chunk) {
            Ok(0) => break Closes,
            Ok(length) => received.extend_from_slice(&chunk[..length]),
            Err(error) if error.kind() == ErrorKind::ConnectionReset => break Closes,
            Err(_) => break StaysOpen,
        }
    };
    assert_eq!(
        received.escape_ascii().to_string(),
        expected.as_bytes().escape_ascii().to_string(),
        "{label}"
    );
    assert_eq!(end, after_reply, "{label}");
}

/// Checks that the server still serves an ordinary client.
fn assert_still_serving(server: &mut Server) {
    assert!(!server.has_exited(), "the server exited: {}", server.log());
    assert_eq!(server.client().call(&["PING"]), Reply::Simple(b"PONG".to_vec()));
}

fn protocol_error(text: &str) -> String {
    format!("-ERR Protocol error: {text}\r\n")
}

#[test]
fn malformed_lengths_get_an_error_and_a_close() {
    let mut server = Server::start(&[]);
    let multibulk = protocol_error("invalid multibulk length");
    for input in [
        "*abc\r\n",
        "*2147483648\r\n",
        "*99999999999999999999\r\n",
        "*\r\n",
        "*1 \r\n",
        "*+1\r\n",
        "*01\r\n",
        "*-\r\n",
    ] {
        check(&server, input, input.as_bytes(), &multibulk, Closes);
    }
    let bulk = protocol_error("invalid bulk length");
    for length in ["abc", "-1", "536870913", "99999999999999999999", "", "+4", "04", "4 "] {
        let input = format!("*1\r\n${length}\r\nPING\r\n");
        check(&server, &input, input.as_bytes(), &bulk, Closes);
    }
    check(
        &server,
        "no dollar",
        b"*1\r\nPING\r\n",
        &protocol_error("expected '$', got 'P'"),
        Closes,
    );
    check(
        &server,
        "no end of line",
        b"*1\r\n$4\r\nPINGxx",
        &protocol_error("invalid CRLF in request"),
        Closes,
    );
    check(
        &server,
        "a line feed only",
        b"*1\r\n$4\r\nPING\n\n",
        &protocol_error("invalid CRLF in request"),
        Closes,
    );
    // The first byte of a line is checked first, then its CRLF, then its content.
    for input in ["*1\rx$4\r\nPING\r\n", "*0\rx", "*\rx", "*1\r\n$4\rxPING\r\n", "*1\r\n$x\rx"] {
        let expected_error = protocol_error("invalid CRLF in request");
        check(&server, input, input.as_bytes(), &expected_error, Closes);
    }
    let expected_error = protocol_error("expected '$', got 'x'");
    check(&server, "neither", b"*1\r\nx\rx", &expected_error, Closes);
    assert_still_serving(&mut server);
}

#[test]
fn maximum_and_negative_lengths_are_accepted() {
    let mut server = Server::start(&[]);
    for input in ["*1048577\r\n", "*2147483647\r\n", "*1\r\n$536870912\r\n"] {
        check(&server, input, input.as_bytes(), "", StaysOpen);
    }
    for input in ["*-5\r\nPING\r\n", "*0\r\nPING\r\n", "*-1\r\n*1\r\n$4\r\nPING\r\n"] {
        check(&server, input, input.as_bytes(), "+PONG\r\n", StaysOpen);
    }
    assert_still_serving(&mut server);
}

#[test]
fn replies_before_a_protocol_error_are_sent() {
    let server = Server::start(&[]);
    let expected_error = format!("+PONG\r\n{}", protocol_error("expected '$', got 'B'"));
    check(&server, "good, bad, good", b"PING\r\n*1\r\nBAD\r\nPING\r\n", &expected_error, Closes);
    let expected_error = format!("+OK\r\n{}", protocol_error("invalid multibulk length"));
    check(
        &server,
        "SET, then garbage",
        b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nb\r\n*x\r\nPING\r\n",
        &expected_error,
        Closes,
    );
    assert_eq!(server.client().call(&["GET", "a"]), Reply::Bulk(b"b".to_vec()));
}

#[test]
fn unterminated_lines_are_limited_to_64_kib() {
    let mut server = Server::start(&[]);
    let long = |start: &str, fill: char, length: usize| {
        [start, &fill.to_string().repeat(length)].concat().into_bytes()
    };
    check(
        &server,
        "inline",
        &long("", 'A', 65_537),
        &protocol_error("too big inline request"),
        Closes,
    );
    check(&server, "inline at the limit", &long("", 'A', 65_536), "", StaysOpen);
    let header = protocol_error("too big mbulk count string");
    check(&server, "multibulk header", &long("*", '1', 65_537), &header, Closes);
    let header = protocol_error("too big bulk count string");
    check(&server, "bulk header", &long("*1\r\n$", '1', 65_537), &header, Closes);
    assert_still_serving(&mut server);
}

#[test]
fn inline_requests_are_split_as_a_shell_would() {
    let mut server = Server::start(&[]);
    let unbalanced = protocol_error("unbalanced quotes in request");
    check(&server, "an open double quote", b"SET a \"b\r\n", &unbalanced, Closes);
    check(&server, "an open single quote", b"SET a 'b\r\n", &unbalanced, Closes);
    check(&server, "text after a quote", b"SET a \"b\"c\r\n", "+OK\r\n", StaysOpen);
    check(
        &server,
        "quotes inside an argument",
        b"ECHO a'b c'\"d\"\r\n",
        "$5\r\nab cd\r\n",
        StaysOpen,
    );
    check(&server, "an empty line", b"\r\nPING\r\n", "+PONG\r\n", StaysOpen);
    check(&server, "blanks", b"  PING  \r\n", "+PONG\r\n", StaysOpen);
    check(&server, "a line feed only", b"PING\n", "+PONG\r\n", StaysOpen);
    check(&server, "escapes", b"ECHO \"\\x41\\n\\t\\\"\"\r\n", "$4\r\nA\n\t\"\r\n", StaysOpen);
    check(&server, "single quotes", b"ECHO 'a\\'b\\n'\r\n", "$5\r\na'b\\n\r\n", StaysOpen);
    assert_still_serving(&mut server);
}

#[test]
fn http_request_is_dropped_without_a_reply() {
    let mut server = Server::start(&[]);
    check(&server, "POST", b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\n", "", Closes);
    check(&server, "Host:", b"Host: localhost\r\n", "", Closes);
    assert_still_serving(&mut server);
}

#[test]
fn unknown_command_errors_are_sanitized_and_truncated() {
    let server = Server::start_as_valkey(&[]);
    let unknown = |name: &str, args: &str| {
        format!("-ERR unknown command '{name}', with args beginning with: {args}\r\n")
    };
    check(&server, "empty", b"*1\r\n$0\r\n\r\n", &unknown("", ""), StaysOpen);
    check(
        &server,
        "line ends",
        b"*2\r\n$6\r\nNO\r\nUC\r\n$3\r\na\nb\r\n",
        &unknown("NO  UC", "'a b' "),
        StaysOpen,
    );
    check(&server, "RESP3 out of place", b"%1\r\n", &unknown("%1", ""), StaysOpen);
    let long = format!("NOSUCH {}\r\n", "x".repeat(300));
    check(
        &server,
        "a long argument",
        long.as_bytes(),
        &unknown("NOSUCH", &format!("'{}' ", "x".repeat(128))),
        StaysOpen,
    );
    let long = format!("NOSUCH \"ab\\x00{}\" {}\r\n", "c".repeat(100), "x".repeat(200));
    check(
        &server,
        "bytes after a NUL are neither shown nor counted",
        long.as_bytes(),
        &unknown("NOSUCH", &format!("'ab' '{}' ", "x".repeat(123))),
        StaysOpen,
    );
    let long = format!("{} a\r\n", "c".repeat(150));
    check(&server, "a long name", long.as_bytes(), &unknown(&"c".repeat(128), "'a' "), StaysOpen);
}

#[test]
fn unauthenticated_clients_have_small_request_limits() {
    let server = Server::start(&["--requirepass", "secret"]);
    let expected_error = protocol_error("unauthenticated multibulk length");
    check(&server, "11 words", b"*11\r\n", &expected_error, Closes);
    check(&server, "10 words", b"*10\r\n", "", StaysOpen);
    let expected_error = protocol_error("unauthenticated bulk length");
    check(&server, "16385 bytes", b"*1\r\n$16385\r\n", &expected_error, Closes);
    check(&server, "16384 bytes", b"*1\r\n$16384\r\n", "", StaysOpen);
    let noauth = "-NOAUTH Authentication required.\r\n";
    for request in ["PING\r\n", "GET a\r\n", "GET\r\n", "NOSUCH\r\n", "MULTI\r\n"] {
        check(&server, request, request.as_bytes(), noauth, StaysOpen);
    }
    check(&server, "QUIT", b"QUIT\r\n", "+OK\r\n", Closes);
    check(&server, "RESET", b"RESET\r\n", "+RESET\r\n", StaysOpen);
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
    check(&server, "a wrong password", b"AUTH wrong\r\n", wrong, StaysOpen);
    let many = ["AUTH secret\r\n*12\r\n$6\r\nEXISTS\r\n", &"$1\r\na\r\n".repeat(11)].concat();
    check(&server, "after AUTH", many.as_bytes(), "+OK\r\n:0\r\n", StaysOpen);
}

#[test]
fn client_over_maxclients_gets_an_error() {
    let server = Server::start(&["--maxclients", "2"]);
    // The connection that probed for startup may still be closing.
    let mut clients = Vec::new();
    while clients.len() < 2 {
        let mut client = server.client();
        let is_accepted = client.send(&["PING"]).is_ok()
            && client.read().is_ok_and(|reply| reply == Reply::Simple(b"PONG".to_vec()));
        if is_accepted {
            clients.push(client);
        }
    }
    check(&server, "the third client", b"", "-ERR max number of clients reached\r\n", Closes);
    for client in &mut clients {
        assert_eq!(client.call(&["PING"]), Reply::Simple(b"PONG".to_vec()));
    }
    let Reply::Bulk(stats) = clients[0].call(&["INFO", "stats"]) else {
        panic!("INFO is a bulk string")
    };
    let stats = String::from_utf8_lossy(&stats).into_owned();
    assert!(!stats.contains("rejected_connections:0"), "{stats}");
}

#[test]
fn client_over_the_query_buffer_limit_is_closed() {
    let mut server = Server::start(&["--client-query-buffer-limit", "1mb"]);
    let mut huge = b"*1\r\n$100000000\r\n".to_vec();
    huge.resize(3_000_000, b'x');
    check(&server, "3 MB of an argument", &huge, "", Closes);
    let mut fits = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$900000\r\n".to_vec();
    fits.resize(fits.len() + 900_000, b'x');
    fits.extend_from_slice(b"\r\n");
    check(&server, "900 KB", &fits, "+OK\r\n", StaysOpen);
    assert_still_serving(&mut server);
}

#[test]
fn strings_are_limited_to_proto_max_bulk_len() {
    let server = Server::start(&["--proto-max-bulk-len", "1mb"]);
    check(
        &server,
        "a longer argument",
        b"*1\r\n$1048577\r\n",
        &protocol_error("invalid bulk length"),
        Closes,
    );
    let over = "-ERR string exceeds maximum allowed size (proto-max-bulk-len)\r\n";
    check(&server, "SETRANGE over it", b"SETRANGE a 1048576 x\r\n", over, StaysOpen);
    check(&server, "SETRANGE up to it", b"SETRANGE a 1048575 x\r\n", ":1048576\r\n", StaysOpen);
    check(&server, "APPEND over it", b"APPEND a xxxxx\r\n", over, StaysOpen);
}

#[test]
fn announced_lengths_reserve_no_memory() {
    let server = Server::start(&[]);
    let used = || {
        let Reply::Bulk(info) = server.client().call(&["INFO", "memory"]) else {
            panic!("INFO is a bulk string")
        };
        let info = String::from_utf8_lossy(&info).into_owned();
        let field = info.lines().find_map(|line| line.strip_prefix("used_memory_rss:"));
        field
            .and_then(|bytes| bytes.trim().parse::<u64>().ok())
            .expect("INFO memory has used_memory_rss")
    };
    let before = used();
    let mut open = Vec::new();
    for _ in 0..50 {
        let mut client = server.client();
        client.send_raw(b"*1000000\r\n$3\r\nDEL\r\n").expect("the request should be sent");
        open.push(client);
        let mut client = server.client();
        client.send_raw(b"*1\r\n$500000000\r\nx").expect("the request should be sent");
        open.push(client);
    }
    std::thread::sleep(Duration::from_millis(200));
    let grown = used().saturating_sub(before);
    // The requests announce 25 GB. The limit allows for Valkey, which reserves 16 bytes per
    // argument.
    assert!(grown < 200 << 20, "100 connections that sent 20 bytes each hold {grown} bytes");
}

#[test]
fn random_bytes_do_not_affect_other_clients() {
    let mut server = Server::start(&[]);
    let seed: u64 = rand::random();
    println!("seed {seed}");
    let mut rng: rand::rngs::StdRng = rand::SeedableRng::seed_from_u64(seed);
    let mut observer = server.client();
    for _ in 0..300 {
        let length = rand::Rng::random_range(&mut rng, 1..400);
        let alphabet = b"*$\r\n0123456789-+ \"'PINGSETx\x00\xff";
        let garbage: Vec<u8> = (0..length)
            .map(|_| alphabet[rand::Rng::random_range(&mut rng, 0..alphabet.len())])
            .collect();
        let mut stream = TcpStream::connect(("127.0.0.1", server.port))
            .expect("the server should accept the connection");
        // The server may close the connection during the write.
        let _ = stream.write_all(&garbage);
        assert_eq!(observer.call(&["PING"]), Reply::Simple(b"PONG".to_vec()), "seed {seed}");
    }
    assert_still_serving(&mut server);
}

/// Commands that connect to other servers, stop the server, or lock out later clients.
const SKIPPED_COMMANDS: &[&str] = &[
    "shutdown",
    "debug",
    "replicaof",
    "slaveof",
    "failover",
    "migrate",
    "acl|setuser",
    "acl|load",
    "config|set",
    "client|pause",
    "cluster|meet",
];

#[test]
#[ignore = "slow"]
fn random_arguments_do_not_crash_the_server() {
    let seed: u64 = rand::random();
    println!("seed {seed}");
    let mut rng: rand::rngs::StdRng = rand::SeedableRng::seed_from_u64(seed);
    for options in [[].as_slice(), &["--cluster-enabled", "yes"]] {
        let mut server = Server::start(options);
        let Reply::Array(docs) = server.client().call(&["COMMAND", "DOCS"]) else {
            panic!("expected an array")
        };
        for entry in docs.chunks(2) {
            fuzz_command(&mut server, &mut rng, &text(&entry[0]), &entry[1]);
        }
        assert_still_serving(&mut server);
    }
}

/// Sends a command and each of its subcommands with random arguments, drawn from its documented
/// tokens and common values.
fn fuzz_command(server: &mut Server, rng: &mut rand::rngs::StdRng, name: &str, docs: &Reply) {
    if SKIPPED_COMMANDS.contains(&name) {
        return;
    }
    let Reply::Array(fields) = docs else { panic!("expected command docs, got {docs}") };
    for field in fields.chunks(2) {
        if let (b"subcommands", Reply::Array(subcommands)) = (text(&field[0]).as_bytes(), &field[1])
        {
            for entry in subcommands.chunks(2) {
                fuzz_command(server, rng, &text(&entry[0]), &entry[1]);
            }
        }
    }
    let mut args: Vec<String> =
        ["a", "b", "0", "1", "2", "-1", "1-1", "x", "*", ""].map(String::from).into();
    collect_tokens(docs, &mut args);
    for length in (0..8).flat_map(|length| [length; 4]) {
        let mut line: Vec<&str> = name.split('|').collect();
        line.extend(
            (0..length).map(|_| args.choose(rng).expect("the list should not be empty").as_str()),
        );
        let mut stream = TcpStream::connect(("127.0.0.1", server.port))
            .expect("the server should accept the connection");
        let request =
            line.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect::<String>();
        write!(stream, "*{}\r\n{request}", line.len()).expect("the request should be sent");
        // The server closes the connection after it has processed the input before the EOF.
        stream.shutdown(std::net::Shutdown::Write).expect("the connection should be open");
        stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a timeout above zero is valid");
        let end = stream.read_to_end(&mut Vec::new());
        assert!(!server.has_exited(), "{line:?} crashed the server: {}", server.log());
        let is_timeout = matches!(&end, Err(error) if error.kind() == ErrorKind::WouldBlock);
        assert!(!is_timeout, "{line:?} got no reply");
    }
}

/// Collects the tokens (keywords) from a `COMMAND DOCS` reply.
fn collect_tokens(docs: &Reply, args: &mut Vec<String>) {
    let Reply::Array(items) = docs else { return };
    for (index, item) in items.iter().enumerate() {
        match item {
            Reply::Bulk(name) if name == b"token" => args.extend(items.get(index + 1).map(text)),
            item => collect_tokens(item, args),
        }
    }
}

fn text(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(text) | Reply::Simple(text) => String::from_utf8_lossy(text).into_owned(),
        other => panic!("expected a string, got {other}"),
    }
}

#[test]
fn errors_show_the_bytes_that_were_sent() {
    let server = Server::start_as_valkey(&[]);
    let mut client = server.client();
    for (request, reply) in [
        (&b"EXPIRE k 1 \"\\xc1\\xff\\n\"\r\n"[..], &b"ERR Unsupported option \xc1\xff"[..]),
        (b"\"\\xfe\\xff\"\r\n", b"ERR unknown command '\xfe\xff', with args beginning with: "),
        (b"SCAN 0 TYPE \"\\xf4\\x8f\\xbd\\x81\"\r\n", b"ERR unknown type name '\xf4\x8f\xbd\x81'"),
    ] {
        client.send_raw(request).expect("the request should be sent");
        assert_eq!(client.read().expect("an error"), Reply::Error(reply.to_vec()));
    }
}

#[test]
fn name_after_a_nul_byte_is_stored_but_not_validated_or_listed() {
    let server = Server::start_as_valkey(&[]);
    let mut client = server.client();
    for args in [
        ["CLIENT", "SETNAME", "seen\0 of it"].as_slice(),
        &["CLIENT", "SETINFO", "LIB-NAME", "library\0 of it"],
        &["CLIENT", "SETINFO", "LIB-VER", "\0 of it"],
    ] {
        assert_eq!(client.call(args), Reply::Simple("OK".into()), "{args:?}");
    }
    assert_eq!(client.call(&["CLIENT", "GETNAME"]), Reply::Bulk(b"seen\0 of it".to_vec()));
    let listed = client.call(&["CLIENT", "INFO"]).to_string();
    for part in [" name=seen age", " lib-name=library lib-ver= tot"] {
        assert!(listed.contains(part), "{listed}");
    }
    let expected_error = client.call(&["CLIENT", "SETNAME", "a b\0"]);
    let text = "ERR Client names cannot contain spaces, newlines or special characters.";
    assert_eq!(expected_error, Reply::Error(text.into()));
}
