//! `tsubame form-cluster`: makes a cluster of nodes that run already, such as the pods of a Kubernetes set.
//!
//! It goes from what it finds to what is wanted, so it may be run again at any time: after it was interrupted, when nodes
//! were added, which become replicas, or when there is nothing to do.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustls::{ClientConfig, ClientConnection, StreamOwned};
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::config::{Config, SetContext};
use crate::shard::SLOTS;

const USAGE: &str = "\
Usage: tsubame form-cluster [--replicas N] [--timeout SECONDS]
                            [--tls --cacert FILE [--cert FILE --key FILE]] HOST:PORT ...

Makes a cluster of these nodes, once all of them answer: the first are the primaries, the others their replicas,
by default one for each. In a cluster that is there already, nodes without slots become replicas.
Where nodes have a password, it is taken from the variable REDISCLI_AUTH.
With --tls, each PORT is a TLS port. --cacert names the trusted authority; --cert and --key name the
client certificate. If the nodes use cluster-bus-secret, start all of them with the same value.
";

/// The password in the variable that redis-cli reads, too.
pub(crate) fn password_of_environment() -> Option<String> {
    std::env::var("REDISCLI_AUTH").ok()
}

/// How a tool connects and authenticates to nodes.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub(crate) password: Option<String>,
    pub(crate) tls: Option<Arc<ClientConfig>>,
}

/// Builds the TLS settings of a tool from the names and values of `tls-*` directives.
pub(crate) fn tls_settings(directives: &[(String, String)]) -> Result<Arc<ClientConfig>, String> {
    let config = Config::default();
    for (name, value) in directives {
        let set = config.set(&[(name.as_bytes(), value.as_bytes())], SetContext::default());
        set.map_err(|error| error.to_string())?;
    }
    crate::tls::client_config(&config).map_err(|error| error.to_string())
}

/// Runs the tool.
pub fn main(args: &[String]) -> ExitCode {
    if args.iter().any(|arg| arg == "--help" || arg == "-h") {
        let _ = io::stdout().write_all(USAGE.as_bytes());
        return ExitCode::SUCCESS;
    }
    let done = Options::parse(args).map_err(io::Error::other).and_then(|options| run(&options));
    match done {
        Ok(text) => {
            // A reader that went away wants no more.
            let _ = writeln!(io::stdout(), "{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            let _ = writeln!(io::stderr(), "tsubame form-cluster: {error}");
            ExitCode::FAILURE
        }
    }
}

struct Options {
    replicas: usize,
    timeout: Duration,
    nodes: Vec<String>,
    credentials: Credentials,
}

impl Options {
    fn parse(args: &[String]) -> Result<Self, String> {
        let credentials = Credentials { password: password_of_environment(), tls: None };
        let mut options =
            Self { replicas: 1, timeout: Duration::from_secs(300), nodes: Vec::new(), credentials };
        let (mut uses_tls, mut files) = (false, Vec::new());
        let mut rest = args.iter();
        while let Some(word) = rest.next() {
            let mut number = || {
                let value = rest.next().and_then(|text| text.parse::<u32>().ok());
                value.ok_or_else(|| format!("{word} takes a number"))
            };
            match word.as_str() {
                "--replicas" => options.replicas = number()? as usize,
                "--timeout" => options.timeout = Duration::from_secs(number()?.into()),
                "--tls" => uses_tls = true,
                "--cacert" | "--cert" | "--key" => {
                    let directive = match word.as_str() {
                        "--cacert" => "tls-ca-cert-file",
                        "--cert" => "tls-cert-file",
                        _ => "tls-key-file",
                    };
                    let path = rest.next().ok_or_else(|| format!("{word} takes a path"))?;
                    files.push((directive.to_owned(), path.clone()));
                }
                option if option.starts_with('-') => return Err(format!("no option {option}")),
                node => options.nodes.push(node.to_owned()),
            }
        }
        let has = |name: &str| files.iter().any(|(directive, _)| directive == name);
        if uses_tls && has("tls-ca-cert-file") && has("tls-cert-file") == has("tls-key-file") {
            options.credentials.tls = Some(tls_settings(&files)?);
        } else if uses_tls || !files.is_empty() {
            return Err("the TLS options are --tls --cacert FILE [--cert FILE --key FILE]".into());
        }
        match options.primaries() {
            0 => Err(format!("too few nodes\n{USAGE}")),
            _ => Ok(options),
        }
    }

    fn primaries(&self) -> usize {
        self.nodes.len() / (1 + self.replicas)
    }
}

fn run(options: &Options) -> io::Result<String> {
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, interrupted.clone())?;
    }
    let patience = Patience { interrupted: &interrupted, limit: options.timeout };
    let credentials = &options.credentials;
    let mut places = Vec::new();
    for name in &options.nodes {
        // A name may be unknown as long as nothing has started there.
        patience.wait_for(&format!("{name} to answer"), || {
            let found = name.to_socket_addrs().ok().and_then(|mut found| found.next());
            let Some(place) = found else { return Ok(false) };
            match Link::open(place, credentials)
                .and_then(|mut link| link.call(&["CLUSTER", "MYID"]))
            {
                Ok(_) => places.push(place),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    let hint = match credentials.tls {
                        Some(_) => "Check that this is a TLS port, and check the certificates",
                        None => "If this is a TLS port, use --tls",
                    };
                    return Err(io::Error::other(format!("{name}: {error}. {hint}")));
                }
                Err(error) if is_refusal(&error) => return Err(error),
                Err(_) => return Ok(false),
            }
            Ok(true)
        })?;
    }
    let is_new = form(&places, options.primaries(), credentials, patience)?;
    let was = if is_new { "is formed" } else { "was there already" };
    Ok(format!("The cluster of {} nodes {was}.", places.len()))
}

/// Whether a node has answered, and will not answer otherwise later.
fn is_refusal(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Other && !error.to_string().starts_with("LOADING")
}

/// How long something may take, and who may end it.
#[derive(Clone, Copy)]
pub(crate) struct Patience<'a> {
    pub(crate) interrupted: &'a AtomicBool,
    pub(crate) limit: Duration,
}

impl Patience<'_> {
    pub(crate) fn wait_for(
        self,
        what: &str,
        mut done: impl FnMut() -> io::Result<bool>,
    ) -> io::Result<()> {
        let deadline = Instant::now() + self.limit;
        while !done()? {
            if self.interrupted.load(Ordering::Relaxed) {
                return Err(io::Error::other("interrupted"));
            }
            if Instant::now() > deadline {
                return Err(io::Error::other(format!("gave up waiting for {what}")));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }
}

/// Introduces the nodes to each other, deals the slots to the first `primaries`, and gives who has none to a primary.
/// Says whether slots were dealt, which is done once in a cluster's life.
pub(crate) fn form(
    nodes: &[SocketAddr],
    primaries: usize,
    credentials: &Credentials,
    patience: Patience<'_>,
) -> io::Result<bool> {
    let mut links: Vec<Link> =
        nodes.iter().map(|node| Link::open(node, credentials)).collect::<io::Result<_>>()?;
    let mut ids = Vec::new();
    for (index, link) in links.iter_mut().enumerate() {
        ids.push(link.call(&["CLUSTER", "MYID"])?);
        // Refused where it has one. A collision of epochs would be resolved, but later.
        let _ = link.call(&["CLUSTER", "SET-CONFIG-EPOCH", &(index + 1).to_string()]);
    }
    // Who knows most nodes belongs to the cluster, if there is one.
    let mut known = Vec::new();
    for link in &mut links {
        known.push(link.call(&["CLUSTER", "NODES"])?);
    }
    let guide = (0..nodes.len()).rev().max_by_key(|index| known[*index].lines().count());
    let guide = guide.ok_or_else(|| io::Error::other("no nodes"))?;
    for ((place, id), view) in nodes.iter().zip(&ids).zip(&known) {
        if known[guide].contains(id) {
            continue;
        }
        let (ip, port) = (place.ip().to_string(), place.port().to_string());
        let bus_port = bus_port(view)
            .ok_or_else(|| io::Error::other(format!("{place} does not report its bus port")))?;
        links[guide].call(&["CLUSTER", "MEET", &ip, &port, bus_port]).map_err(|error| {
            io::Error::other(format!("{place} ({id}) cannot be introduced: {error}"))
        })?;
    }
    let goal = "the nodes to know each other (check that their bus ports are reachable, and that \
                cluster-bus-secret and tls-cluster are the same on all of them)";
    patience.wait_for(goal, || {
        links.iter_mut().try_fold(true, |all, link| {
            let known = link.call(&["CLUSTER", "NODES"])?;
            Ok(all && ids.iter().all(|id| known.contains(id)) && !known.contains("handshake"))
        })
    })?;
    let is_new = !links[guide].call(&["CLUSTER", "INFO"])?.contains("cluster_slots_assigned:16384");
    if is_new {
        let share = SLOTS / primaries;
        for (index, link) in links[..primaries].iter_mut().enumerate() {
            let first = index * share;
            let last = if index + 1 == primaries { SLOTS - 1 } else { first + share - 1 };
            let range = [first.to_string(), last.to_string()];
            let dealt = link.call(&["CLUSTER", "ADDSLOTSRANGE", &range[0], &range[1]]);
            // By an earlier run that was interrupted.
            let had = |error: &io::Error| error.to_string().contains("already busy");
            if let Some(error) = dealt.err().filter(|error| !had(error)) {
                return Err(error);
            }
        }
    }
    patience.wait_for("the nodes to agree", || {
        links.iter_mut().try_fold(true, |all, link| {
            let info = link.call(&["CLUSTER", "INFO"])?;
            Ok(all && info.contains("cluster_state:ok"))
        })
    })?;
    follow(&mut links, &ids, guide)?;
    patience.wait_for("the replicas to have the data", || {
        links.iter_mut().try_fold(true, |all, link| {
            Ok(all && !link.call(&["INFO", "replication"])?.contains("master_link_status:down"))
        })
    })?;
    Ok(is_new)
}

/// The bus port of the node that returned this CLUSTER NODES reply. It depends on `cluster-port` and
/// `tls-cluster`, so it cannot be derived from the port that the tool connects to.
fn bus_port(nodes: &str) -> Option<&str> {
    let is_own = |line: &&str| line.split(' ').nth(2).is_some_and(|it| it.contains("myself"));
    let address = nodes.lines().find(is_own)?.split(' ').nth(1)?;
    address.split_once('@')?.1.split(',').next()
}

/// Has each node without slots follow the primary with the fewest replicas.
fn follow(links: &mut [Link], ids: &[String], guide: usize) -> io::Result<()> {
    let nodes = links[guide].call(&["CLUSTER", "NODES"])?;
    // id, address, flags, primary, three times, link state, slots
    let nodes: Vec<Vec<&str>> = nodes.lines().map(|line| line.split(' ').collect()).collect();
    let is_replica = |node: &[&str]| node.get(3).is_some_and(|primary| *primary != "-");
    let followers = |id: &str| nodes.iter().filter(|node| node.get(3) == Some(&id)).count();
    let place = |id: &str| ids.iter().position(|other| other == id).unwrap_or(ids.len());
    let mut primaries: Vec<(usize, usize, &str)> = (nodes.iter())
        .filter(|node| !is_replica(node) && node.len() > 8 && !node[2].contains("fail"))
        .map(|node| (followers(node[0]), place(node[0]), node[0]))
        .collect();
    for node in nodes.iter().filter(|node| !is_replica(node) && node.len() == 8) {
        let idle = place(node[0]);
        let (Some(link), Some(least)) = (links.get_mut(idle), primaries.iter_mut().min()) else {
            continue;
        };
        link.call(&["CLUSTER", "REPLICATE", least.2])?;
        least.0 += 1;
    }
    Ok(())
}

trait Transport: Read + Write {}

impl<T: Read + Write> Transport for T {}

/// A blocking connection that asks one thing at a time.
pub(crate) struct Link {
    stream: BufReader<Box<dyn Transport>>,
}

impl Link {
    pub(crate) fn open(place: impl ToSocketAddrs, credentials: &Credentials) -> io::Result<Self> {
        let socket = TcpStream::connect(place)?;
        socket.set_read_timeout(Some(Duration::from_secs(5)))?;
        let stream: Box<dyn Transport> = match &credentials.tls {
            Some(tls) => {
                let session = ClientConnection::new(tls.clone(), socket.peer_addr()?.ip().into());
                Box::new(StreamOwned::new(session.map_err(io::Error::other)?, socket))
            }
            None => Box::new(socket),
        };
        let mut link = Self { stream: BufReader::new(stream) };
        match credentials.password.as_deref().map(|password| link.call(&["AUTH", password])) {
            Some(Err(error)) if error.kind() != io::ErrorKind::Other => Err(error),
            // Who wants none refuses it, and who wants another refuses what is asked next.
            _ => Ok(link),
        }
    }

    /// Sends a command; answers its status, integer or bulk string as text, an error as `Err`.
    pub(crate) fn call(&mut self, words: &[&str]) -> io::Result<String> {
        let mut request = format!("*{}\r\n", words.len());
        for word in words {
            request.push_str(&format!("${}\r\n{word}\r\n", word.len()));
        }
        self.stream.get_mut().write_all(request.as_bytes())?;
        let mut line = String::new();
        let strange = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what);
        match self.stream.read_line(&mut line) {
            Ok(1..) => {}
            Err(error) if error.kind() != io::ErrorKind::ConnectionReset => return Err(error),
            _ => return Err(strange("the node hangs up without a reply")),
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
            _ => Err(strange(&format!("unexpected reply {line:?}"))),
        }
    }
}
