//! Client-side caching: every change sends an invalidation. Once all writes have stopped, no client
//! cache holds a stale value.

use std::collections::HashMap;
use std::sync::Mutex;

use rand::Rng;
use rand::rngs::StdRng;

use super::harness::{Actor, Command, Verdict, command, excerpt, run_rounds, with_keys};
use crate::support::{Client, Reply, wait_until};

/// One client for each tracking mode, plus one.
const CLIENTS: usize = 6;
/// Steps per client in a round. Only the last writes matter, so rounds are short.
const STEPS: usize = 24;
const KEYS: usize = 6;

const GET: &str = "return redis.call('get', KEYS[1])";
const SET_AND_DELETE: &str = "redis.call('set', KEYS[1], ARGV[1]) redis.call('del', KEYS[2]) \
                              return redis.call('get', KEYS[1])";
const UNDECLARED: &str = "redis.call('set', ARGV[1], ARGV[3]) redis.call('del', ARGV[2]) \
                          return redis.call('get', ARGV[1])";
const RENAME: &str =
    "if redis.call('exists', KEYS[1]) == 1 then redis.call('rename', KEYS[1], KEYS[2]) end";

/// How a client receives invalidations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TrackingMode {
    Default,
    OptIn,
    /// The client invalidates the keys that it writes itself.
    NoLoop,
    Broadcast,
    /// Invalidations arrive on a second connection, in RESP2.
    Redirected,
}

const MODES: [TrackingMode; 5] = [
    TrackingMode::Default,
    TrackingMode::OptIn,
    TrackingMode::NoLoop,
    TrackingMode::Broadcast,
    TrackingMode::Redirected,
];

/// A client with a local cache.
struct CachingClient {
    number: usize,
    mode: TrackingMode,
    values: HashMap<String, Reply>,
    /// Whether the result of the next command may be cached.
    may_cache: bool,
    queue: Option<Vec<Command>>,
    socket: Client,
    /// The connection that receives invalidations, if they are redirected.
    listener: Option<Client>,
}

fn text(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
        other => panic!("expected a bulk string, got {other}"),
    }
}

impl CachingClient {
    fn start(number: usize, mut socket: Client, mut other: Client) -> Self {
        let mode = MODES[number % MODES.len()];
        let mut listener = None;
        let mut args = command!["CLIENT", "TRACKING", "ON"];
        match mode {
            TrackingMode::Default => {}
            TrackingMode::OptIn => args.push("OPTIN".to_owned()),
            TrackingMode::NoLoop => args.push("NOLOOP".to_owned()),
            TrackingMode::Broadcast => args.push("BCAST".to_owned()),
            TrackingMode::Redirected => {
                let id = other.call(&["CLIENT", "ID"]).to_string();
                other.call(&["SUBSCRIBE", "__redis__:invalidate"]);
                args.extend(command!["REDIRECT", &id[1..]]);
                listener = Some(other);
            }
        }
        socket.call(&["HELLO", "3"]);
        assert_eq!(socket.call(&args), Reply::Simple(b"OK".to_vec()));
        let (values, may_cache) = (HashMap::new(), mode != TrackingMode::OptIn);
        Self { number, mode, values, may_cache, queue: None, socket, listener }
    }

    /// Applies an invalidation message.
    fn invalidate(&mut self, message: &Reply) {
        let (Reply::Push(parts) | Reply::Array(parts)) = message else {
            panic!("expected a message, got {message}")
        };
        match parts.last() {
            Some(Reply::Array(keys)) => {
                keys.iter().for_each(|key| drop(self.values.remove(&text(key))))
            }
            _ => self.values.clear(),
        }
    }

    /// Sends commands as one pipeline and caches the values that they read.
    fn run_pipeline(&mut self, actor: &mut Actor<'_>, commands: Vec<Command>) {
        let started = actor.now();
        let mut request = Vec::new();
        commands.iter().for_each(|args| crate::support::encode(&mut request, args));
        self.socket.send_raw(&request).expect("the server accepts the requests");
        for args in commands {
            let reply = loop {
                match self.socket.read().expect("the server replies") {
                    message @ Reply::Push(_) => self.invalidate(&message),
                    reply => break reply,
                }
            };
            assert!(!matches!(reply, Reply::Error(_)), "{args:?}: {reply}");
            self.handle_reply(&args, &reply);
            actor.record(started, args, reply);
        }
    }

    fn handle_reply(&mut self, args: &Command, reply: &Reply) {
        match (args[0].as_str(), &mut self.queue) {
            ("CLIENT", _) => return self.may_cache = true,
            ("MULTI", _) => return self.queue = Some(Vec::new()),
            ("EXEC", _) => {
                let queue = self.queue.take().expect("EXEC follows MULTI");
                let Reply::Array(replies) = reply else {
                    panic!("unexpected reply to EXEC: {reply}")
                };
                queue.iter().zip(replies).for_each(|(args, reply)| self.update_cache(args, reply));
            }
            (_, Some(queue)) => return queue.push(args.clone()),
            (_, None) => self.update_cache(args, reply),
        }
        self.may_cache = self.mode != TrackingMode::OptIn;
    }

    fn update_cache(&mut self, args: &Command, reply: &Reply) {
        let read: Vec<(&String, &Reply)> = match (args[0].as_str(), reply) {
            ("GET", _) => vec![(&args[1], reply)],
            ("MGET", Reply::Array(replies)) => args[1..].iter().zip(replies).collect(),
            ("EVAL", _) if args[1] == GET => vec![(&args[3], reply)],
            _ => {
                if self.mode == TrackingMode::NoLoop {
                    args.iter().for_each(|word| drop(self.values.remove(word)));
                }
                return;
            }
        };
        for (key, value) in read.into_iter().filter(|_| self.may_cache) {
            self.values.insert(key.clone(), value.clone());
        }
    }

    /// Applies all invalidations that arrive before the reply to a PING.
    fn drain_invalidations(&mut self) {
        for is_listener in [false, true] {
            let socket = if is_listener { self.listener.as_mut() } else { Some(&mut self.socket) };
            let Some(socket) = socket else { continue };
            socket.send(&["PING"]).expect("the server accepts the request");
            let mut messages = Vec::new();
            loop {
                let message = socket.read().expect("the server replies");
                if ["+PONG", r#"["pong", ""]"#].contains(&message.to_string().as_str()) {
                    break;
                }
                messages.push(message);
            }
            messages.iter().for_each(|message| self.invalidate(message));
        }
    }
}

fn any_key(rng: &mut StdRng) -> String {
    format!("key:{}", rng.random_range(0..KEYS))
}

fn random_read(mode: TrackingMode, rng: &mut StdRng) -> Vec<Command> {
    let (key, other) = (any_key(rng), any_key(rng));
    let mut commands = match rng.random_range(0..4) {
        0 => vec![command!["GET", key]],
        1 => vec![with_keys("MGET", &[key, other, "number".to_owned()])],
        2 => vec![command!["EVAL", GET, 1, key]],
        _ => {
            vec![command!["MULTI"], command!["GET", key], command!["GET", other], command!["EXEC"]]
        }
    };
    if mode == TrackingMode::OptIn && rng.random_range(0..4) > 0 {
        commands.insert(0, command!["CLIENT", "CACHING", "YES"]);
    }
    commands
}

fn random_write(value: &str, may_swap: bool, rng: &mut StdRng) -> Vec<Command> {
    let (key, other) = (any_key(rng), any_key(rng));
    match rng.random_range(0..24) {
        0..5 => vec![command!["SET", key, value]],
        5..7 => vec![command!["SET", key, value, "PX", rng.random_range(1..5)]],
        7 => vec![command!["PEXPIRE", key, rng.random_range(1..5)]],
        8..11 => vec![command!["INCR", "number"]],
        11..13 => vec![command!["DEL", key, other]],
        13..16 => vec![
            command!["MULTI"],
            command!["GET", key],
            command!["SET", key, value],
            command!["GET", other],
            command!["INCR", "number"],
            command!["EXEC"],
        ],
        16..18 => vec![command!["EVAL", SET_AND_DELETE, 2, key, other, value]],
        // Writes undeclared keys.
        18..20 => vec![command!["EVAL", UNDECLARED, 0, key, other, value]],
        20..22 => vec![command!["EVAL", RENAME, 2, key, other]],
        22 => vec![command![if rng.random() { "FLUSHALL" } else { "FLUSHDB" }]],
        _ if may_swap => vec![command!["SWAPDB", 0, 1]],
        _ => vec![command!["APPEND", key, value]],
    }
}

#[test]
fn no_client_cache_keeps_a_stale_value() {
    run_rounds(&[], |round| {
        let mut plain = round.server.client();
        // Valkey sends no invalidation for SWAPDB.
        let may_swap = plain.call(&["INFO", "server"]).to_string().contains("tsubame_version");
        let clients = Mutex::new(Vec::new());
        let history = round.run_clients(CLIENTS, |actor, rng| {
            let (socket, other) = (round.server.client(), round.server.client());
            let mut client = CachingClient::start(actor.number, socket, other);
            for step in actor.steps(STEPS) {
                let value = format!("{}:{step}", actor.number);
                let mut commands = random_read(client.mode, rng);
                if rng.random() {
                    commands.extend(random_write(&value, may_swap, rng));
                    commands.extend(random_read(client.mode, rng));
                }
                client.run_pipeline(actor, commands);
            }
            clients.lock().expect("no client thread panicked").push(client);
        });
        let mut keys: Vec<String> = (0..KEYS).map(|number| format!("key:{number}")).collect();
        keys.push("number".to_owned());
        wait_until("keys expire", || {
            keys.iter().all(|key| matches!(plain.call(&["PTTL", key]), Reply::Int(..0)))
        });
        let Reply::Array(values) = plain.call(&with_keys("MGET", &keys)) else {
            panic!("expected an array")
        };
        let mut verdict = Verdict::new("cached values");
        for mut client in clients.into_inner().expect("no client thread panicked") {
            client.drain_invalidations();
            for (key, value) in keys.iter().zip(&values) {
                let Some(cached) = client.values.get(key) else { continue };
                let is_same = match (cached, value) {
                    (Reply::Null | Reply::NullBulk, Reply::NullBulk) => true,
                    (cached, value) => cached == value,
                };
                verdict.record((!is_same).then_some(|| {
                    let calls = history.iter().filter(|call| call.args.contains(key));
                    let last = calls.clone().count().saturating_sub(12);
                    format!(
                        "client {} ({:?}) has cached {key} as {cached}, but the server has \
                         {value}:\n{}",
                        client.number,
                        client.mode,
                        excerpt(calls.skip(last))
                    )
                }));
            }
        }
        verdict
    });
}
