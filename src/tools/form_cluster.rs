//! `tsubame form-cluster`: forms a cluster from running nodes, such as the pods of a Kubernetes
//! StatefulSet.
//!
//! The tool is idempotent. It can be run again after an interruption, or after nodes were added,
//! which then become replicas.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustls::{ClientConfig, ClientConnection, StreamOwned};
use signal_hook::consts::{SIGINT, SIGTERM};
use tsubame_base::shard::SLOTS;
use tsubame_config::{Config, SetContext};

use super::print;

const DETAILS: &str = "\
Waits until all nodes respond, then forms a cluster. The first nodes become primaries and the rest
become replicas. In an existing cluster, nodes without slots become replicas.

If the nodes require a password, set the environment variable REDISCLI_AUTH, and set primaryauth on
every node. If the nodes use cluster-bus-secret, start all of them with the same value.";

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
pub(super) struct Args {
    /// The number of replicas per primary.
    #[arg(long, value_name = "N", default_value_t = 1)]
    replicas: u32,
    /// The time limit for each step.
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    timeout: u32,
    /// Connects with TLS. Each PORT must be a TLS port.
    #[arg(long, requires = "cacert")]
    tls: bool,
    /// The certificate of the trusted authority.
    #[arg(long, value_name = "FILE", requires = "tls")]
    cacert: Option<String>,
    /// The client certificate.
    #[arg(long, value_name = "FILE", requires = "tls", requires = "key")]
    cert: Option<String>,
    /// The private key of the client certificate.
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<String>,
    /// The addresses of the nodes.
    #[arg(value_name = "HOST:PORT", required = true)]
    nodes: Vec<String>,
}

impl Args {
    fn credentials(&self) -> Result<Credentials, String> {
        let files = [
            ("tls-ca-cert-file", &self.cacert),
            ("tls-cert-file", &self.cert),
            ("tls-key-file", &self.key),
        ];
        let directives: Vec<_> = (files.into_iter())
            .filter_map(|(name, path)| Some((name.to_owned(), path.clone()?)))
            .collect();
        let tls = self.tls.then(|| tls_settings(&directives)).transpose()?;
        Ok(Credentials { password: password_from_env(), tls })
    }
}

/// Returns the password from `REDISCLI_AUTH`, the variable that redis-cli also reads.
pub(super) fn password_from_env() -> Option<String> {
    std::env::var("REDISCLI_AUTH").ok()
}

/// How a tool connects and authenticates to nodes.
#[derive(Clone)]
pub(super) struct Credentials {
    pub(super) password: Option<String>,
    pub(super) tls: Option<Arc<ClientConfig>>,
}

/// Builds the TLS settings of a tool from the names and values of `tls-*` directives.
pub(super) fn tls_settings(directives: &[(String, String)]) -> Result<Arc<ClientConfig>, String> {
    let config = Config::default();
    for (name, value) in directives {
        let set = config.set(&[(name.as_bytes(), value.as_bytes())], SetContext::default());
        set.map_err(|error| error.to_string())?;
    }
    tsubame_transport::tls::client_config(&config).map_err(|error| error.to_string())
}

pub(super) fn run(args: &Args) -> io::Result<()> {
    let credentials = &args.credentials().map_err(io::Error::other)?;
    let primaries = args.nodes.len() / (1 + args.replicas as usize);
    if primaries == 0 {
        return Err(io::Error::other(format!("too few nodes for --replicas {}", args.replicas)));
    }
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, interrupted.clone())?;
    }
    let poller =
        Poller { interrupted: &interrupted, timeout: Duration::from_secs(args.timeout.into()) };
    let mut addrs = Vec::new();
    for name in &args.nodes {
        // A host name may not resolve until its node has started.
        poller.wait_for(&format!("{name} to respond"), || {
            let found = name.to_socket_addrs().ok().and_then(|mut found| found.next());
            let Some(addr) = found else { return Ok(false) };
            match NodeConnection::open(addr, credentials)
                .and_then(|mut conn| conn.call(&["CLUSTER", "MYID"]))
            {
                Ok(_) => addrs.push(addr),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    let hint = match credentials.tls {
                        Some(_) => "Check that this is a TLS port, and check the certificates",
                        None => "If this is a TLS port, use --tls",
                    };
                    return Err(io::Error::other(format!("{name}: {error}. {hint}")));
                }
                Err(error) if is_permanent_error(&error) => return Err(error),
                Err(_) => return Ok(false),
            }
            Ok(true)
        })?;
    }
    let is_new = form(&addrs, primaries, credentials, poller)?;
    let outcome = if is_new { "is formed" } else { "already exists" };
    print(&format!("The cluster of {} nodes {outcome}.\n", addrs.len()));
    Ok(())
}

/// Returns `true` for an error reply that a retry will not resolve.
fn is_permanent_error(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Other && !error.to_string().starts_with("LOADING")
}

/// Polls a condition until it holds, a timeout elapses or the user interrupts.
#[derive(Clone, Copy)]
pub(super) struct Poller<'a> {
    pub(super) interrupted: &'a AtomicBool,
    pub(super) timeout: Duration,
}

impl Poller<'_> {
    pub(super) fn wait_for(
        self,
        what: &str,
        mut done: impl FnMut() -> io::Result<bool>,
    ) -> io::Result<()> {
        let deadline = Instant::now() + self.timeout;
        while !done()? {
            if self.interrupted.load(Ordering::Relaxed) {
                return Err(io::Error::other("interrupted"));
            }
            if Instant::now() > deadline {
                return Err(io::Error::other(format!("timed out waiting for {what}")));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }
}

/// Introduces the nodes to each other, divides the slots among the first `primaries` nodes and
/// makes the others replicas. Returns `true` if slots were assigned, which happens only for a new
/// cluster.
pub(super) fn form(
    nodes: &[SocketAddr],
    primaries: usize,
    credentials: &Credentials,
    poller: Poller<'_>,
) -> io::Result<bool> {
    let mut conns: Vec<NodeConnection> = nodes
        .iter()
        .map(|node| NodeConnection::open(node, credentials))
        .collect::<io::Result<_>>()?;
    let mut ids = Vec::new();
    for (index, conn) in conns.iter_mut().enumerate() {
        ids.push(conn.call(&["CLUSTER", "MYID"])?);
        // Fails if the node already has an epoch. Distinct epochs avoid waiting for collision
        // resolution.
        let _ = conn.call(&["CLUSTER", "SET-CONFIG-EPOCH", &(index + 1).to_string()]);
    }
    // The node that knows the most nodes belongs to the existing cluster, if there is one.
    let mut known = Vec::new();
    for conn in &mut conns {
        known.push(conn.call(&["CLUSTER", "NODES"])?);
    }
    let seed = (0..nodes.len()).rev().max_by_key(|index| known[*index].lines().count());
    let seed = seed.ok_or_else(|| io::Error::other("no nodes"))?;
    for ((addr, id), view) in nodes.iter().zip(&ids).zip(&known) {
        if known[seed].contains(id) {
            continue;
        }
        let (ip, port) = (addr.ip().to_string(), addr.port().to_string());
        let bus_port = bus_port(view)
            .ok_or_else(|| io::Error::other(format!("{addr} does not report its bus port")))?;
        conns[seed].call(&["CLUSTER", "MEET", &ip, &port, bus_port]).map_err(|error| {
            io::Error::other(format!("CLUSTER MEET failed for {addr} ({id}): {error}"))
        })?;
    }
    let goal = "the nodes to know each other (check that their bus ports are reachable, and that \
                cluster-bus-secret and tls-cluster are the same on all of them)";
    poller.wait_for(goal, || {
        conns.iter_mut().try_fold(true, |all, conn| {
            let known = conn.call(&["CLUSTER", "NODES"])?;
            Ok(all && ids.iter().all(|id| known.contains(id)) && !known.contains("handshake"))
        })
    })?;
    let is_new = !conns[seed].call(&["CLUSTER", "INFO"])?.contains("cluster_slots_assigned:16384");
    if is_new {
        let slots_per_primary = SLOTS / primaries;
        for (index, conn) in conns[..primaries].iter_mut().enumerate() {
            let first = index * slots_per_primary;
            let last =
                if index + 1 == primaries { SLOTS - 1 } else { first + slots_per_primary - 1 };
            let range = [first.to_string(), last.to_string()];
            let result = conn.call(&["CLUSTER", "ADDSLOTSRANGE", &range[0], &range[1]]);
            // An earlier, interrupted run may have assigned the slots.
            let is_already_assigned =
                |error: &io::Error| error.to_string().contains("already busy");
            if let Some(error) = result.err().filter(|error| !is_already_assigned(error)) {
                return Err(error);
            }
        }
    }
    poller.wait_for("the nodes to agree", || {
        conns.iter_mut().try_fold(true, |all, conn| {
            let info = conn.call(&["CLUSTER", "INFO"])?;
            Ok(all && info.contains("cluster_state:ok"))
        })
    })?;
    assign_replicas(&mut conns, &ids, seed)?;
    let goal = match credentials.password {
        Some(_) => {
            "the replicas to synchronize (if the nodes require a password, check that primaryauth \
             is set to that password on all of them)"
        }
        None => "the replicas to synchronize",
    };
    poller.wait_for(goal, || {
        conns.iter_mut().try_fold(true, |all, conn| {
            Ok(all && !conn.call(&["INFO", "replication"])?.contains("master_link_status:down"))
        })
    })?;
    Ok(is_new)
}

/// Returns the bus port of the node that sent this `CLUSTER NODES` reply. It depends on
/// `cluster-port` and `tls-cluster`, so it cannot be derived from the port that the tool connects
/// to.
fn bus_port(nodes: &str) -> Option<&str> {
    let is_own = |line: &&str| line.split(' ').nth(2).is_some_and(|it| it.contains("myself"));
    let address = nodes.lines().find(is_own)?.split(' ').nth(1)?;
    address.split_once('@')?.1.split(',').next()
}

/// Makes each primary without slots a replica of the primary with the fewest replicas.
fn assign_replicas(conns: &mut [NodeConnection], ids: &[String], seed: usize) -> io::Result<()> {
    let nodes = conns[seed].call(&["CLUSTER", "NODES"])?;
    // Fields: ID, address, flags, primary, ping sent, pong received, epoch, link state, slots.
    let nodes: Vec<Vec<&str>> = nodes.lines().map(|line| line.split(' ').collect()).collect();
    let is_replica = |node: &[&str]| node.get(3).is_some_and(|primary| *primary != "-");
    let replica_count = |id: &str| nodes.iter().filter(|node| node.get(3) == Some(&id)).count();
    let index_of = |id: &str| ids.iter().position(|other| other == id).unwrap_or(ids.len());
    let mut primaries: Vec<(usize, usize, &str)> = (nodes.iter())
        .filter(|node| !is_replica(node) && node.len() > 8 && !node[2].contains("fail"))
        .map(|node| (replica_count(node[0]), index_of(node[0]), node[0]))
        .collect();
    for node in nodes.iter().filter(|node| !is_replica(node) && node.len() == 8) {
        let index = index_of(node[0]);
        let (Some(conn), Some(target)) = (conns.get_mut(index), primaries.iter_mut().min()) else {
            continue;
        };
        conn.call(&["CLUSTER", "REPLICATE", target.2])?;
        target.0 += 1;
    }
    Ok(())
}

trait Transport: Read + Write {}

impl<T: Read + Write> Transport for T {}

/// A blocking connection to a node, with one command in flight at a time.
pub(super) struct NodeConnection {
    stream: BufReader<Box<dyn Transport>>,
}

impl NodeConnection {
    pub(super) fn open(addr: impl ToSocketAddrs, credentials: &Credentials) -> io::Result<Self> {
        let socket = TcpStream::connect(addr)?;
        socket.set_read_timeout(Some(Duration::from_secs(5)))?;
        let stream: Box<dyn Transport> = match &credentials.tls {
            Some(tls) => {
                let session = ClientConnection::new(tls.clone(), socket.peer_addr()?.ip().into());
                Box::new(StreamOwned::new(session.map_err(io::Error::other)?, socket))
            }
            None => Box::new(socket),
        };
        let mut conn = Self { stream: BufReader::new(stream) };
        match credentials.password.as_deref().map(|password| conn.call(&["AUTH", password])) {
            Some(Err(error)) if error.kind() != io::ErrorKind::Other => Err(error),
            // Ignore an `AUTH` error. Either the node needs no password, or the next command fails.
            _ => Ok(conn),
        }
    }

    /// Sends a command. Returns a status, integer or bulk reply as text, and an error reply as
    /// `Err`.
    pub(super) fn call(&mut self, args: &[&str]) -> io::Result<String> {
        let mut request = format!("*{}\r\n", args.len());
        for arg in args {
            request.push_str(&format!("${}\r\n{arg}\r\n", arg.len()));
        }
        self.stream.get_mut().write_all(request.as_bytes())?;
        let mut line = String::new();
        let invalid = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what);
        match self.stream.read_line(&mut line) {
            Ok(1..) => {}
            Err(error) if error.kind() != io::ErrorKind::ConnectionReset => return Err(error),
            _ => return Err(invalid("the node closed the connection without a reply")),
        }
        let line = line.trim_end();
        match line.split_at_checked(1) {
            Some(("+" | ":", text)) => Ok(text.to_owned()),
            Some(("-", text)) => Err(io::Error::other(text.to_owned())),
            Some(("$", len)) => {
                let len: usize = len.parse().map_err(io::Error::other)?;
                let mut bytes = vec![0; len + 2];
                self.stream.read_exact(&mut bytes)?;
                bytes.truncate(len);
                String::from_utf8(bytes).map_err(io::Error::other)
            }
            _ => Err(invalid(&format!("unexpected reply {line:?}"))),
        }
    }
}
