//! Replays transcripts with several connections and checks what each receives, in order.
//!
//! A transcript has lines of the form `name COMMAND ...`. Each is followed by one indented line,
//! `name reply`, for everything that any connection then received. `@name` stands for a
//! connection's client ID. `TSUBAME_BLESS=1` rewrites the transcript with the replies of the server
//! under test.

use std::fmt::Write as _;

use crate::support::{Client, Server, wait_until};

/// The name of every client. The reply to `CLIENT GETNAME` marks the end of pending messages.
const CLIENT_NAME: &str = "MARK";

struct Connection {
    name: String,
    id: String,
    socket: Client,
    /// The connection is in subscriber mode and can only be probed with `PING`.
    is_subscribed: bool,
    /// The connection is inside `MULTI`, so a probe would be queued.
    in_transaction: bool,
    is_closed: bool,
}

impl Connection {
    fn open(server: &Server, name: &str) -> Self {
        let mut socket = server.client();
        let id = socket.call(&["CLIENT", "ID"]).to_string().trim_start_matches(':').to_owned();
        socket.call(&["CLIENT", "SETNAME", CLIENT_NAME]);
        let (name, is_subscribed, in_transaction, is_closed) =
            (name.to_owned(), false, false, false);
        Self { name, id, socket, is_subscribed, in_transaction, is_closed }
    }

    /// Returns everything that the connection has received so far.
    fn drain(&mut self) -> Vec<String> {
        let mut received = Vec::new();
        if self.in_transaction || self.is_closed {
            return received;
        }
        let probe: &[&str] = if self.is_subscribed { &["PING"] } else { &["CLIENT", "GETNAME"] };
        let probe_replies = [r#"["pong", ""]"#.to_owned(), format!("\"{CLIENT_NAME}\"")];
        // The write may fail if the server closed the connection.
        let _ = self.socket.send(probe);
        loop {
            match self.socket.read().map(|reply| reply.to_string()) {
                Ok(reply) if probe_replies.contains(&reply) => return received,
                Ok(reply) => received.push(reply),
                Err(_) => {
                    self.is_closed = true;
                    received.push("closed".to_owned());
                    return received;
                }
            }
        }
    }
}

fn split_args(line: &str) -> Vec<String> {
    let (mut args, mut rest) = (Vec::new(), line.trim());
    while !rest.is_empty() {
        let (word, after) = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').expect("a closing quote"),
            None => rest.split_once(' ').unwrap_or((rest, "")),
        };
        args.push(word.to_owned());
        rest = after.trim_start();
    }
    args
}

/// Replaces the client IDs in a reply with connection names.
fn replace_ids(ids: &[(String, String)], reply: String) -> String {
    ids.iter().fold(reply, |text, (at, id)| {
        let redirect = |text: &str, before: &str, after: &str| {
            let [from, to] = [id, at].map(|id| format!("{before}:{id}{after}"));
            text.replace(&from, &to)
        };
        let text = redirect(&text, "\"redirect\", ", ",");
        let text = redirect(&text, "\"redirect\": ", ",");
        redirect(&text, "\"tracking-redir-broken\", ", "]")
    })
}

/// Runs the commands of a transcript and returns the transcript with the actual replies.
fn replay(server: &Server, transcript: &str) -> String {
    let mut connections: Vec<Connection> = Vec::new();
    let mut output = String::new();
    for line in transcript.lines().filter(|line| !line.starts_with("  ")) {
        let _ = writeln!(output, "{line}");
        let Some((name, command)) = line.split_once(' ').filter(|_| !line.starts_with('#')) else {
            continue;
        };
        if !connections.iter().any(|connection| connection.name == name) {
            connections.push(Connection::open(server, name));
        }
        if command == "CONNECT" {
            continue;
        }
        let ids = connections.iter().map(|other| (format!("@{}", other.name), other.id.clone()));
        let ids: Vec<_> = ids.collect();
        let command = ids.iter().fold(command.to_owned(), |text, (at, id)| text.replace(at, id));
        let args = split_args(&command);
        let at = connections.iter().position(|connection| connection.name == name);
        // The sending connection is drained first.
        connections[..=at.expect("the connection should be open")].rotate_right(1);
        let sender = &mut connections[0];
        sender.socket.send(&args).expect("the request should be sent");
        if args[0].starts_with("BL") || args.iter().any(|word| word == "BLOCK") {
            // The reply is collected after the next command of another connection.
            let mut client = server.client();
            wait_until("the client is blocked", || {
                client.call(&["INFO", "clients"]).to_string().contains("blocked_clients:1")
            });
            continue;
        }
        // Read the reply before probing: a pipelined probe would delay invalidations of the
        // client's own writes.
        let reply = sender.socket.read().expect("the server replies").to_string();
        match args[0].as_str() {
            "RESET" => {
                sender.socket.call(&["CLIENT", "SETNAME", CLIENT_NAME]);
                sender.is_subscribed = false;
            }
            "SUBSCRIBE" => sender.is_subscribed = true,
            "UNSUBSCRIBE" => sender.is_subscribed = false,
            "EXEC" => sender.in_transaction = false,
            "MULTI" => sender.in_transaction = true,
            _ => {}
        }
        if args[0] != "HELLO" {
            let _ = writeln!(output, "  {name} {}", replace_ids(&ids, reply));
        }
        for connection in &mut connections {
            for reply in connection.drain() {
                let _ = writeln!(output, "  {} {}", connection.name, replace_ids(&ids, reply));
            }
        }
        connections.sort_by(|a, b| a.name.cmp(&b.name));
    }
    output
}

fn check_transcript(file: &str) {
    let path = format!("{}/tests/transcripts/{file}", env!("CARGO_MANIFEST_DIR"));
    let transcript = std::fs::read_to_string(&path).expect("the file should exist");
    let output = replay(&Server::start(crate::support::AS_VALKEY), &transcript);
    if std::env::var_os("TSUBAME_BLESS").is_some() {
        std::fs::write(&path, &output).expect("the transcript can be written");
    }
    for (number, (actual, expected)) in output.lines().zip(transcript.lines()).enumerate() {
        assert_eq!(actual, expected, "{file}, line {}", number + 1);
    }
    assert_eq!(output.lines().count(), transcript.lines().count(), "{file}");
}

#[test]
fn tracking_matches_valkey() {
    check_transcript("tracking.txt");
}

#[test]
fn client_command_matches_valkey() {
    check_transcript("client.txt");
}

/// A replica redirects clients that announced `CLIENT CAPA redirect` to its primary.
#[test]
fn replica_redirects_clients_with_capa_redirect() {
    let (primary, replica) = (Server::start(&[]), Server::start(&[]));
    let port = primary.port.to_string();
    let (mut client, mut queueing) = (replica.client(), replica.client());
    for client in [&mut client, &mut queueing] {
        client.call(&["CLIENT", "CAPA", "redirect"]);
    }
    queueing.call(&["MULTI"]);
    queueing.call(&["SET", "k", "1"]);
    client.call(&["REPLICAOF", "127.0.0.1", &port]);
    wait_until("the replica is in sync", || {
        client.call(&["INFO", "replication"]).to_string().contains("master_link_status:up")
    });
    let redirect = format!("-REDIRECT 127.0.0.1:{port}");
    let check = |client: &mut Client, args: &[&str], reply: &str| {
        assert_eq!(client.call(args).to_string(), reply, "{args:?}");
    };
    check(&mut queueing, &["EXEC"], &redirect);
    check(&mut queueing, &["EXEC"], "-ERR EXEC without MULTI");
    check(&mut queueing, &["MULTI"], "+OK");
    check(&mut queueing, &["SET", "k", "1"], &redirect);
    check(&mut queueing, &["EXEC"], "-EXECABORT Transaction discarded because of previous errors.");
    check(&mut client, &["GET", "k"], &redirect);
    check(&mut client, &["MGET", "k", "l"], &redirect);
    check(&mut client, &["SET", "k", "1"], &redirect);
    check(&mut client, &["PING"], "+PONG");
    check(&mut client, &["READONLY"], "+OK");
    check(&mut client, &["GET", "k"], "$-1");
    check(&mut client, &["SET", "k", "1"], &redirect);
    let mut other = replica.client();
    check(&mut other, &["GET", "k"], "$-1");
    check(&mut other, &["SET", "k", "1"], "-READONLY You can't write against a read only replica.");
}

/// Covers cases in which Valkey leaves stale values in client caches or violates RESP2.
#[test]
fn tracking_covers_cases_that_valkey_misses() {
    check_transcript("tracking-beyond-valkey.txt");
}
