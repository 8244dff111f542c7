//! Clients that write to the cluster and record the outcome of each write.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, RwLock};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::support::{Client, Reply};

/// A client drops a connection after this timeout.
const IO_TIMEOUT: Duration = Duration::from_millis(1000);
/// How long a client keeps looking for a node that accepts a request.
const RETRY_TIMEOUT: Duration = Duration::from_millis(1500);

/// What a client knows about a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteState {
    /// No node executed the write.
    Refused,
    /// The connection broke before the reply.
    Unknown,
    Acknowledged {
        by: usize,
    },
    /// The write was found by a check of the stable cluster.
    Kept {
        /// Whether it was acknowledged before the next write was sent.
        is_ordered: bool,
    },
}

/// How an element is appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum WriteKind {
    /// With a plain RPUSH.
    Plain,
    /// In a transaction or script that also transfers an amount between two accounts and increments
    /// a counter.
    Transfer,
}

/// All writes of one client, by hash tag and kind. Each appends its index to a list.
pub(super) type History = HashMap<(String, WriteKind), Vec<WriteState>>;

pub(super) fn list_key(tag: &str, kind: WriteKind, writer: usize) -> String {
    match kind {
        WriteKind::Plain => format!("{{{tag}}}:list:{writer}"),
        WriteKind::Transfer => format!("{{{tag}}}:transfers:{writer}"),
    }
}

const SCRIPT: &str = "redis.call('DECRBY', KEYS[1], ARGV[1]) redis.call('INCRBY', KEYS[2], ARGV[1]) \
    redis.call('INCR', KEYS[3]) return redis.call('RPUSH', KEYS[4], ARGV[2])";

/// The state that all writers share.
pub(super) struct Workload<'c> {
    /// The proxy ports of the nodes.
    pub(super) ports: &'c [u16],
    pub(super) tags: &'c [String],
    pub(super) seed: u64,
    pub(super) histories: Vec<Mutex<History>>,
    /// The checker takes the write lock to pause all writers.
    pub(super) pause: RwLock<()>,
    pub(super) is_done: AtomicBool,
}

/// The result of a request.
enum Outcome {
    Done { replies: Vec<Reply>, by: usize },
    Refused,
    Unknown,
}

struct Writer<'c> {
    ports: &'c [u16],
    connections: HashMap<usize, Client>,
    /// The node that last served each hash tag.
    owners: HashMap<String, usize>,
}

impl Workload<'_> {
    /// Writes until `is_done` is set.
    pub(super) fn run_writer(&self, number: usize) {
        let mut rng = StdRng::seed_from_u64(self.seed << 8 | number as u64);
        let mut writer =
            Writer { ports: self.ports, connections: HashMap::new(), owners: HashMap::new() };
        while !self.is_done.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_micros(rng.random_range(0..4000)));
            let _guard = self.pause.read().expect("the lock is not poisoned");
            let tag = &self.tags[rng.random_range(0..self.tags.len())];
            let kind = if rng.random_ratio(1, 3) { WriteKind::Transfer } else { WriteKind::Plain };
            let key = (tag.clone(), kind);
            let history = &self.histories[number];
            let count =
                history.lock().expect("the lock is not poisoned").get(&key).map_or(0, Vec::len);
            let requests = build_requests(tag, kind, number, count, &mut rng);
            let state = match writer.run(tag, &requests) {
                Outcome::Refused => WriteState::Refused,
                Outcome::Unknown => WriteState::Unknown,
                Outcome::Done { replies, by } => {
                    check_replies(&replies);
                    WriteState::Acknowledged { by }
                }
            };
            history.lock().expect("the lock is not poisoned").entry(key).or_default().push(state);
        }
    }
}

fn build_requests(
    tag: &str,
    kind: WriteKind,
    writer: usize,
    number: usize,
    rng: &mut StdRng,
) -> Vec<Vec<String>> {
    let (list, number) = (list_key(tag, kind, writer), number.to_string());
    let args = |args: &[&str]| args.iter().map(|arg| (*arg).to_owned()).collect::<Vec<_>>();
    if kind == WriteKind::Plain {
        return vec![args(&["RPUSH", &list, &number])];
    }
    let accounts = ["from", "to", "count"].map(|name| format!("{{{tag}}}:{name}"));
    let [from, to, count] = &accounts;
    let amount = rng.random_range(1..100).to_string();
    if rng.random() {
        return vec![args(&["EVAL", SCRIPT, "4", from, to, count, &list, &amount, &number])];
    }
    vec![
        args(&["MULTI"]),
        args(&["DECRBY", from, &amount]),
        args(&["INCRBY", to, &amount]),
        args(&["INCR", count]),
        args(&["RPUSH", &list, &number]),
        args(&["EXEC"]),
    ]
}

/// Asserts that every command of an acknowledged write succeeded.
fn check_replies(replies: &[Reply]) {
    let last = replies.last().expect("a reply to each request");
    let is_complete = match last {
        Reply::Array(parts) => {
            parts.len() == 4 && parts.iter().all(|part| matches!(part, Reply::Int(_)))
        }
        other => matches!(other, Reply::Int(_)),
    };
    assert!(is_complete, "{last}");
}

impl Writer<'_> {
    /// Sends requests to the owner of `tag`, following redirections. If the connection fails
    /// midway, the outcome is unknown.
    fn run(&mut self, tag: &str, requests: &[Vec<String>]) -> Outcome {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut ask_target = None;
        while Instant::now() < deadline {
            let cached_owner = self.owners.get(tag).copied().unwrap_or(0);
            let node = ask_target.unwrap_or(cached_owner);
            let Some(mut connection) =
                self.connections.remove(&node).or_else(|| connect(self.ports[node]))
            else {
                std::thread::sleep(Duration::from_millis(5));
                self.owners.insert(tag.to_owned(), (cached_owner + 1) % self.ports.len());
                ask_target = None;
                continue;
            };
            let replies = exchange(&mut connection, ask_target.take().is_some(), requests);
            let Ok(replies) = replies else {
                self.owners.insert(tag.to_owned(), (cached_owner + 1) % self.ports.len());
                return Outcome::Unknown;
            };
            self.connections.insert(node, connection);
            let error = replies.iter().find_map(|reply| match reply {
                Reply::Error(text) => Some(String::from_utf8_lossy(text).into_owned()),
                _ => None,
            });
            let Some(error) = error else { return Outcome::Done { replies, by: node } };
            let redirect_target = || {
                let port = error.rsplit(':').next().and_then(|port| port.parse().ok());
                self.ports.iter().position(|known| Some(*known) == port)
            };
            match error.split(' ').next().unwrap_or_default() {
                "MOVED" => {
                    let owner = redirect_target().unwrap_or_else(|| panic!("{error}"));
                    self.owners.insert(tag.to_owned(), owner);
                }
                "ASK" => ask_target = redirect_target(),
                "TRYAGAIN" => std::thread::sleep(Duration::from_millis(2)),
                "CLUSTERDOWN" | "LOADING" | "MASTERDOWN" | "READONLY" => {
                    std::thread::sleep(Duration::from_millis(10));
                    self.owners.insert(tag.to_owned(), (cached_owner + 1) % self.ports.len());
                }
                _ => panic!("{error}"),
            }
        }
        Outcome::Refused
    }
}

fn exchange(
    connection: &mut Client,
    is_asking: bool,
    requests: &[Vec<String>],
) -> std::io::Result<Vec<Reply>> {
    let mut bytes = Vec::new();
    if is_asking {
        crate::support::encode(&mut bytes, &["ASKING"]);
    }
    requests.iter().for_each(|args| crate::support::encode(&mut bytes, args));
    connection.send_raw(&bytes)?;
    if is_asking {
        connection.read()?;
    }
    requests.iter().map(|_| connection.read()).collect()
}

/// Opens a connection with short read and write timeouts.
pub(super) fn connect(port: u16) -> Option<Client> {
    let layer = |socket: std::net::TcpStream| {
        socket.set_read_timeout(Some(IO_TIMEOUT))?;
        socket.set_write_timeout(Some(IO_TIMEOUT))?;
        Ok(Box::new(socket) as Box<dyn crate::support::Stream>)
    };
    Client::connect_with_layer(port, layer).ok()
}
