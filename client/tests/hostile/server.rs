//! An in-process mock cluster with fault injection.
//!
//! Each node is a listener with one task per connection, and all nodes share one [`ClusterState`].
//! By default the mock is a healthy cluster that supports a few commands, such as `GET`, `SET`,
//! `INCR` and `PING`. A *script* sees every command first and can override the reply: with
//! arbitrary bytes, after a delay, byte by byte, never, or by closing the connection. All commands
//! are counted and logged, so that a test can check what the client sent.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{broadcast, watch};
use tokio::task::JoinHandle;
use tsubame_client::{Client, ClientBuilder, Slot};

/// A command received by the mock.
#[derive(Debug, Clone)]
pub struct Call {
    /// Index of the node.
    pub node: usize,
    /// The ID of the connection, unique across all nodes.
    pub connection: usize,
    /// The command name in upper case, followed by a space and the subcommand if there is one.
    pub name: String,
    pub args: Vec<String>,
    /// The command directly followed `ASKING`.
    pub asking: bool,
    /// The connection has sent `READONLY`.
    pub readonly: bool,
}

/// How a script overrides the handling of a command.
#[derive(Debug, Clone)]
pub enum Action {
    /// Replies with these bytes without executing the command.
    Reply(Vec<u8>),
    /// Executes the command and delays the reply. Later commands on the connection wait too.
    Delay(Duration),
    /// Executes the command and sends the reply one byte at a time, with this interval.
    Drip(Duration),
    /// Executes the command and closes the connection without replying.
    ExecuteAndHangUp,
    /// Executes the command, sends this many bytes of the reply, and closes the connection.
    Truncate(usize),
    /// Never replies to this command or to later ones on the connection.
    Silence,
}

type Script = Box<dyn FnMut(&Call) -> Option<Action> + Send>;

pub struct ClusterState {
    pub ports: Vec<u16>,
    /// The actual owner of each slot.
    pub owner: Vec<usize>,
    /// The importing node of each migrating slot. It serves the slot after `ASKING`.
    pub importing: HashMap<u16, usize>,
    /// Overrides a node's `CLUSTER SLOTS` reply with these (first, last, owner) ranges.
    pub reported_slots: HashMap<usize, Vec<(u16, u16, usize)>>,
    /// Raw RESP appended to every node entry and every range of `CLUSTER SLOTS`.
    pub extra_elements: Option<String>,
    pub data: HashMap<String, String>,
    pub script: Option<Script>,
    /// The executed commands, in order.
    pub executed: Vec<Call>,
    /// The replicas of each node. They are nodes too, but own no slots.
    pub replicas: HashMap<usize, Vec<usize>>,
    /// The lag that the primary reports for each replica, in bytes and in seconds since the last
    /// acknowledgement.
    pub lag: HashMap<usize, (u64, u64)>,
    /// Call counts by command name.
    pub calls: HashMap<String, u64>,
    /// Call counts by node and command name.
    pub calls_at: HashMap<(usize, String), u64>,
    pub connections: usize,
    /// Invariant violations by the client. Checked when the mock is dropped.
    pub violations: Vec<String>,
}

/// Serializes the tests in this process, so that they do not disturb each other's timing.
static SERIAL_LOCK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
type SerialGuard = tokio::sync::MutexGuard<'static, ()>;

pub struct MockCluster {
    pub state: Arc<Mutex<ClusterState>>,
    nodes: Vec<JoinHandle<()>>,
    /// Incremented to close all connections.
    hang_up: watch::Sender<u64>,
    /// Push messages for the subscriber connections of a node.
    pushes: broadcast::Sender<(usize, Vec<u8>)>,
    _serial: SerialGuard,
}

impl Drop for MockCluster {
    fn drop(&mut self) {
        self.nodes.iter().for_each(JoinHandle::abort);
        if !std::thread::panicking() {
            assert_eq!(self.state().violations, Vec::<String>::new());
        }
    }
}

impl MockCluster {
    /// Starts `n` nodes that share the slots evenly.
    pub async fn start(n: usize) -> Self {
        Self::start_with_replicas(n, 0).await
    }

    /// Starts `n` primaries with `replicas` replicas each. The replicas of node 0 are `n`, `n + 1`
    /// and so on.
    pub async fn start_with_replicas(n: usize, replicas: usize) -> Self {
        let serial = SERIAL_LOCK.lock().await;
        let mut listeners = Vec::new();
        for _ in 0..n * (1 + replicas) {
            listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
        }
        let world = Arc::new(Mutex::new(ClusterState {
            ports: listeners.iter().map(|l| l.local_addr().unwrap().port()).collect(),
            owner: (0..16384).map(|slot| slot * n / 16384).collect(),
            importing: HashMap::new(),
            reported_slots: HashMap::new(),
            extra_elements: None,
            data: HashMap::new(),
            script: None,
            executed: Vec::new(),
            replicas: HashMap::new(),
            lag: HashMap::new(),
            calls: HashMap::new(),
            calls_at: HashMap::new(),
            connections: 0,
            violations: Vec::new(),
        }));
        world.lock().unwrap().replicas =
            (0..n).map(|at| (at, (n + at * replicas..n + (at + 1) * replicas).collect())).collect();
        let hang_up = watch::Sender::new(0);
        let pushes = broadcast::Sender::new(1000);
        let nodes = listeners
            .into_iter()
            .enumerate()
            .map(|(node, listener)| {
                let world = world.clone();
                tokio::spawn(listen(node, listener, world, hang_up.subscribe(), pushes.clone()))
            })
            .collect();
        Self { state: world, nodes, hang_up, pushes, _serial: serial }
    }

    pub fn state(&self) -> MutexGuard<'_, ClusterState> {
        self.state.lock().unwrap()
    }

    /// Installs a script.
    pub fn script(&self, script: impl FnMut(&Call) -> Option<Action> + Send + 'static) {
        self.state().script = Some(Box::new(script));
    }

    pub fn builder(&self) -> ClientBuilder {
        let ports = self.state().ports.clone();
        ports.iter().fold(Client::builder(), |builder, port| {
            builder.seed(&format!("127.0.0.1:{port}")).unwrap()
        })
    }

    pub async fn client(&self) -> Client {
        self.builder().connect().await.unwrap()
    }

    /// Returns how often a command has been received.
    pub fn calls(&self, name: &str) -> u64 {
        self.state().calls.get(name).copied().unwrap_or(0)
    }

    /// Closes all connections of all nodes. The nodes keep listening.
    pub fn hang_up(&self) {
        self.hang_up.send_modify(|count| *count += 1);
    }

    /// Restarts a stopped node on its previous port.
    pub async fn restart(&mut self, node: usize) {
        let port = self.state().ports[node];
        let listener = TcpListener::bind(("127.0.0.1", port)).await.unwrap();
        let (world, hang_up) = (self.state.clone(), self.hang_up.subscribe());
        let task = listen(node, listener, world, hang_up, self.pushes.clone());
        self.nodes[node] = tokio::spawn(task);
    }

    /// Sends bytes to every subscriber of a node.
    pub fn push(&self, node: usize, bytes: impl Into<Vec<u8>>) {
        let _ = self.pushes.send((node, bytes.into()));
    }

    /// Assigns a slot to a node without notifying clients.
    pub fn assign_slot(&self, slot: u16, node: usize) {
        self.state().owner[usize::from(slot)] = node;
    }

    /// Returns the node that owns `key`.
    pub fn owner(&self, key: &str) -> usize {
        self.state().owner[usize::from(Slot::of(key.as_bytes()).get())]
    }

    /// Moves all nodes to `ports`, or to new free ports if it is `None`. The old ports are closed.
    pub async fn change_ports(&mut self, ports: Option<Vec<u16>>) {
        for node in &mut self.nodes {
            node.abort();
            let _ = node.await;
        }
        for node in 0..self.nodes.len() {
            let port = ports.as_ref().map_or(0, |ports| ports[node]);
            let listener = TcpListener::bind(("127.0.0.1", port)).await.unwrap();
            self.state().ports[node] = listener.local_addr().unwrap().port();
            let (world, hang_up) = (self.state.clone(), self.hang_up.subscribe());
            let task = listen(node, listener, world, hang_up, self.pushes.clone());
            self.nodes[node] = tokio::spawn(task);
        }
    }

    /// Stops a node. Its port then refuses connections.
    pub fn stop(&mut self, node: usize) {
        self.nodes[node].abort();
    }
}

async fn listen(
    node: usize,
    listener: TcpListener,
    world: Arc<Mutex<ClusterState>>,
    hang_up: watch::Receiver<u64>,
    pushes: broadcast::Sender<(usize, Vec<u8>)>,
) {
    let mut connections = tokio::task::JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let connection = {
            let mut world = world.lock().unwrap();
            world.connections += 1;
            world.connections
        };
        let (world, mut hang_up, pushes) = (world.clone(), hang_up.clone(), pushes.subscribe());
        hang_up.mark_unchanged();
        connections.spawn(async move {
            tokio::select! {
                () = serve(node, connection, stream, world, pushes) => {}
                _ = hang_up.changed() => {}
            }
        });
    }
}

async fn serve(
    node: usize,
    connection: usize,
    mut stream: TcpStream,
    world: Arc<Mutex<ClusterState>>,
    mut pushes: broadcast::Receiver<(usize, Vec<u8>)>,
) {
    let _ = stream.set_nodelay(true);
    let mut buffer = Vec::new();
    let (mut asking, mut readonly, mut subscribed) = (false, false, false);
    // The commands queued since MULTI, and whether any of them was rejected.
    let mut queued: Option<(Vec<Call>, bool)> = None;
    loop {
        while let Some((args, len)) = parse(&buffer) {
            buffer.drain(..len);
            let (name, args) = split_name(args);
            readonly |= name == "READONLY";
            subscribed |= name.ends_with("SUBSCRIBE");
            let call = Call { node, connection, name, args, asking, readonly };
            let (action, reply) = {
                let mut world = world.lock().unwrap();
                world.record(&call);
                let in_transaction = call.name == "MULTI" || queued.is_some();
                asking = call.name == "ASKING";
                let mut script = world.script.take();
                let action = script.as_mut().and_then(|script| script(&call));
                world.script = world.script.take().or(script);
                let executes = !matches!(action, Some(Action::Reply(_) | Action::Silence));
                let reply = match executes {
                    true if in_transaction => {
                        world.execute_in_transaction(&call, &mut queued).into_bytes()
                    }
                    true => world.execute(&call),
                    false => Vec::new(),
                };
                (action, reply)
            };
            let sent = match action {
                None => stream.write_all(&reply).await,
                Some(Action::Reply(bytes)) => stream.write_all(&bytes).await,
                Some(Action::Delay(time)) => {
                    tokio::time::sleep(time).await;
                    stream.write_all(&reply).await
                }
                Some(Action::Drip(every)) => {
                    for byte in reply {
                        if stream.write_all(&[byte]).await.is_err() {
                            return;
                        }
                        tokio::time::sleep(every).await;
                    }
                    Ok(())
                }
                Some(Action::ExecuteAndHangUp) => return,
                Some(Action::Truncate(len)) => {
                    let _ = stream.write_all(&reply[..len.min(reply.len())]).await;
                    return;
                }
                Some(Action::Silence) => std::future::pending().await,
            };
            if sent.is_err() {
                return;
            }
        }
        tokio::select! {
            read = stream.read_buf(&mut buffer) => match read {
                Ok(n) if n > 0 => {}
                _ => return,
            },
            Ok((to, bytes)) = pushes.recv() => {
                if to == node && subscribed && stream.write_all(&bytes).await.is_err() {
                    return;
                }
            }
        }
    }
}

/// Parses one command. Returns its arguments and its length, or `None` if it is incomplete.
fn parse(buffer: &[u8]) -> Option<(Vec<String>, usize)> {
    let mut at = 0;
    let mut number = |kind: u8| -> Option<usize> {
        let end = buffer[at..].iter().position(|byte| *byte == b'\n')? + at;
        assert_eq!(buffer[at], kind, "the client sent {:?}", String::from_utf8_lossy(buffer));
        let text = std::str::from_utf8(&buffer[at + 1..end - 1]).unwrap();
        at = end + 1;
        Some(text.parse().unwrap())
    };
    let argc = number(b'*')?;
    let mut args = Vec::new();
    let mut start = at;
    for _ in 0..argc {
        let mut at = start;
        let end = buffer[at..].iter().position(|byte| *byte == b'\n')? + at;
        let len: usize = std::str::from_utf8(&buffer[at + 1..end - 1]).unwrap().parse().unwrap();
        at = end + 1;
        let arg = buffer.get(at..at + len)?;
        buffer.get(at + len..at + len + 2)?;
        args.push(String::from_utf8_lossy(arg).into_owned());
        start = at + len + 2;
    }
    Some((args, start))
}

fn split_name(mut args: Vec<String>) -> (String, Vec<String>) {
    let mut name = args.remove(0).to_ascii_uppercase();
    if matches!(name.as_str(), "CLUSTER" | "CLIENT" | "COMMAND" | "MEMORY" | "SCRIPT")
        && !args.is_empty()
    {
        name = format!("{name} {}", args.remove(0).to_ascii_uppercase());
    }
    (name, args)
}

impl ClusterState {
    fn record(&mut self, call: &Call) {
        *self.calls.entry(call.name.clone()).or_default() += 1;
        *self.calls_at.entry((call.node, call.name.clone())).or_default() += 1;
        if call.name.starts_with("COMMAND") {
            self.violations.push(format!("{call:?}: the client must never send COMMAND"));
        }
        // Invariant I13: ASKING must be followed by the command that was redirected to this node.
        if call.asking {
            let slot = call.args.first().map(|key| Slot::of(key.as_bytes()).get());
            let importing = slot.and_then(|slot| self.importing.get(&slot));
            let owns = slot.is_some_and(|slot| self.owner[usize::from(slot)] == call.node);
            if importing != Some(&call.node) && !owns {
                self.violations
                    .push(format!("{call:?} follows ASKING but was not redirected to this node"));
            }
        }
    }

    fn execute(&mut self, call: &Call) -> Vec<u8> {
        let text = match call.name.as_str() {
            "HELLO" => {
                "%2\r\n$6\r\nserver\r\n$7\r\nhostile\r\n$4\r\nmode\r\n$7\r\ncluster\r\n".to_owned()
            }
            "CLUSTER SLOTS" => self.slots(call.node),
            "CLIENT SETINFO" | "CLIENT TRACKING" | "CLIENT CACHING" | "ASKING" | "READONLY" => {
                "+OK\r\n".to_owned()
            }
            "INFO" => bulk(&self.replication(call.node)),
            "SSUBSCRIBE" => self.subscribe(call),
            "SUBSCRIBE" => confirm("subscribe", &call.args),
            "PING" => "+PONG\r\n".to_owned(),
            "SCAN" => self.scan(call),
            _ => self.execute_keyed(call),
        };
        text.into_bytes()
    }

    /// Handles `MULTI`, the queued commands and `EXEC`.
    fn execute_in_transaction(
        &mut self,
        call: &Call,
        queued: &mut Option<(Vec<Call>, bool)>,
    ) -> String {
        let (calls, refused) = queued.get_or_insert_default();
        match call.name.as_str() {
            "MULTI" => "+OK\r\n".to_owned(),
            "EXEC" => {
                let (calls, refused) = queued.take().unwrap();
                if refused {
                    return "-EXECABORT Transaction discarded because of previous errors.\r\n"
                        .to_owned();
                }
                let replies: String = calls.iter().map(|call| self.execute_keyed(call)).collect();
                format!("*{}\r\n{replies}", calls.len())
            }
            _ => {
                let slot = Slot::of(call.args[0].as_bytes()).get();
                let owner = self.owner[usize::from(slot)];
                if owner != call.node {
                    *refused = true;
                    return format!("-MOVED {slot} 127.0.0.1:{}\r\n", self.ports[owner]);
                }
                calls.push(call.clone());
                "+QUEUED\r\n".to_owned()
            }
        }
    }

    fn execute_keyed(&mut self, call: &Call) -> String {
        let Some(key) = call.args.first().cloned() else {
            return "-ERR wrong number of arguments\r\n".to_owned();
        };
        let slot = Slot::of(key.as_bytes()).get();
        let owner = self.owner[usize::from(slot)];
        let importing = self.importing.get(&slot).copied();
        let asked_here = call.asking && importing == Some(call.node);
        let is_replica = self.replicas.get(&owner).is_some_and(|of| of.contains(&call.node));
        if call.name == "GET" && call.readonly && is_replica {
            return self.data.get(&key).map_or("_\r\n".to_owned(), |value| bulk(value));
        }
        if owner != call.node && !asked_here {
            return format!("-MOVED {slot} 127.0.0.1:{}\r\n", self.ports[owner]);
        }
        if let Some(target) = importing.filter(|_| !asked_here && !self.data.contains_key(&key)) {
            return format!("-ASK {slot} 127.0.0.1:{}\r\n", self.ports[target]);
        }
        match call.name.as_str() {
            "MEMORY USAGE" => return "_\r\n".to_owned(),
            "PTTL" => return ":-1\r\n".to_owned(),
            _ => self.executed.push(call.clone()),
        }
        match call.name.as_str() {
            "GET" => match self.data.get(&key) {
                Some(value) => bulk(value),
                None => "_\r\n".to_owned(),
            },
            "SET" => {
                self.data.insert(key, call.args[1].clone());
                "+OK\r\n".to_owned()
            }
            "INCR" => {
                let value = self.data.entry(key).or_insert_with(|| "0".to_owned());
                *value = (value.parse::<i64>().unwrap() + 1).to_string();
                format!(":{value}\r\n")
            }
            // Echoes the argument, so that the reply identifies its request.
            "GETRANGE" => bulk(&call.args[1]),
            _ => format!("-ERR unknown command '{}'\r\n", call.name),
        }
    }

    fn subscribe(&mut self, call: &Call) -> String {
        let slot = Slot::of(call.args[0].as_bytes()).get();
        match self.owner[usize::from(slot)] {
            owner if owner == call.node => confirm("ssubscribe", &call.args),
            owner => format!("-MOVED {slot} 127.0.0.1:{}\r\n", self.ports[owner]),
        }
    }

    /// Returns the `INFO replication` output of a primary.
    fn replication(&self, node: usize) -> String {
        let replicas = self.replicas.get(&node).cloned().unwrap_or_default();
        let mut text = format!("role:master\r\nconnected_slaves:{}\r\n", replicas.len());
        for (n, replica) in replicas.into_iter().enumerate() {
            let (behind, silent) = self.lag.get(&replica).copied().unwrap_or_default();
            let (port, offset) = (self.ports[replica], 1_000_000 - behind);
            text += &format!("slave{n}:ip=127.0.0.1,port={port},state=online,");
            text += &format!("offset={offset},lag={silent},type=replica\r\n");
        }
        text + "master_repl_offset:1000000\r\n"
    }

    /// Returns two keys per page. The cursor is the number of keys returned so far.
    fn scan(&self, call: &Call) -> String {
        let owned =
            |key: &&String| self.owner[usize::from(Slot::of(key.as_bytes()).get())] == call.node;
        let mut keys: Vec<&String> = self.data.keys().filter(owned).collect();
        keys.sort();
        let cursor: usize = call.args[0].parse().unwrap();
        let page: Vec<_> = keys.iter().skip(cursor).take(2).collect();
        let next = if cursor + page.len() >= keys.len() { 0 } else { cursor + page.len() };
        let mut text = format!("*2\r\n{}*{}\r\n", bulk(&next.to_string()), page.len());
        page.iter().for_each(|key| text += &bulk(key));
        text
    }

    fn slots(&self, node: usize) -> String {
        let actual;
        let ranges = match self.reported_slots.get(&node) {
            Some(reported) => reported,
            None => {
                actual = self.ranges();
                &actual
            }
        };
        let (count, more) = match &self.extra_elements {
            Some(junk) => (1, junk.as_str()),
            None => (0, ""),
        };
        let mut text = format!("*{}\r\n", ranges.len());
        for (first, last, owner) in ranges {
            let replicas = self.replicas.get(owner).cloned().unwrap_or_default();
            text += &format!("*{}\r\n:{first}\r\n:{last}\r\n", 3 + replicas.len() + count);
            for node in std::iter::once(*owner).chain(replicas) {
                let (port, id) =
                    (self.ports.get(node).copied().unwrap_or(1), format!("node-{node}"));
                text += &format!("*{}\r\n$9\r\n127.0.0.1\r\n:{port}\r\n", 4 + count);
                text += &format!("{}*0\r\n{more}", bulk(&id));
            }
            text += more;
        }
        text
    }

    /// Returns the actual slot ownership as (first, last, owner) ranges.
    pub fn ranges(&self) -> Vec<(u16, u16, usize)> {
        let mut ranges: Vec<(u16, u16, usize)> = Vec::new();
        for (slot, owner) in self.owner.iter().enumerate() {
            match ranges.last_mut() {
                Some((_, last, of)) if of == owner => *last = slot as u16,
                _ => ranges.push((slot as u16, slot as u16, *owner)),
            }
        }
        ranges
    }
}

fn confirm(kind: &str, channels: &[String]) -> String {
    let one = |(n, channel): (usize, &String)| {
        format!(">3\r\n{}{}:{}\r\n", bulk(kind), bulk(channel), n + 1)
    };
    channels.iter().enumerate().map(one).collect()
}

pub fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}
