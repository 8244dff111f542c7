//! `tsubame local-cluster`: runs a complete cluster on the loopback interface.
//!
//! The tool starts each node as a process of this binary in its own directory and forms the
//! cluster. Once every node reports the cluster as `ok`, it prints a status line until it is
//! interrupted. The nodes exit with the tool, however it ends.
//!
//! Other servers on the machine are not affected: the tool checks that each port is served by the
//! process that it started.

mod kill_one;

use std::ffi::OsString;
use std::fs;
use std::io::{self, Write};
use std::net::TcpListener;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tsubame_base::sys::PARENT_PID_ENV;
use tsubame_base::sys::{error_text, huge_pages, os};
use tsubame_config::Invocation;

use super::cluster;
use super::common::{
    Connector, Error, Interrupt, Node as Connection, block_on, password_from_env, tls_settings,
    wait_for,
};
use super::print;

const DETAILS: &str = "\
By default the cluster has three primaries on 127.0.0.1, ports 7000 to 7002, and one replica each on
7003 to 7005. Each port option sets the port of the first node, and the other nodes use the
following ports. The address of the first node's dashboard is printed.

With --sentinel, it starts the replication group mymaster instead: one primary and two replicas on
ports 7000 to 7002, which answer Sentinel clients on 26379 to 26381.

If the environment variable REDISCLI_AUTH is set, the nodes require that password.

--tls needs --tls-cert-file, --tls-key-file and --tls-ca-cert-file.
--cluster-bus-secret authenticates the cluster bus without TLS.";

/// Timeout for each step of starting the nodes and forming the cluster.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// A node that does not reply within this time counts as down in the status line.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Offset of a node's cluster bus port from its client port.
const BUS_PORT_OFFSET: u16 = 10_000;
/// A node's admin port is its client port plus a multiple of this. The offset is the same for all
/// nodes, so that each dashboard can find the others.
const ADMIN_PORT_OFFSET: u16 = 100;
/// The name of the replication group, as in the examples of Sentinel.
const GROUP_NAME: &str = "mymaster";
/// Number of log lines shown for a node that fails to start.
const LOG_TAIL_LINES: usize = 8;

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
pub(super) struct Args {
    /// The first client port.
    #[arg(long, default_value_t = 7000)]
    port: u16,
    /// The number of primaries.
    #[arg(long, value_name = "N", default_value_t = 3)]
    nodes: u16,
    /// The number of replicas per primary: by default 1, or 0 below three primaries.
    #[arg(long, value_name = "N")]
    replicas: Option<u16>,
    /// Uses strong consistency, by default with two replicas per primary.
    #[arg(long)]
    strong: bool,
    /// Starts a replication group for Sentinel clients, by default with two replicas.
    #[arg(long, conflicts_with = "nodes")]
    sentinel: bool,
    /// The first Sentinel port.
    #[arg(long, value_name = "PORT", default_value_t = 26379, requires = "sentinel")]
    sentinel_port: u16,
    /// Kills a primary during writes, and reports the outage and the writes that have survived.
    #[arg(long)]
    kill_one: bool,
    /// The directory for the nodes' files, instead of a temporary one.
    #[arg(long, value_name = "PATH")]
    dir: Option<PathBuf>,
    /// The first dashboard port, or 0 for no dashboards.
    #[arg(long, value_name = "PORT")]
    admin_port: Option<u16>,
    /// The first TLS port.
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    tls_port: u16,
    /// Uses TLS on the client ports, on the cluster bus and for replication.
    #[arg(long)]
    tls: bool,
    /// The password of all nodes. Prefer REDISCLI_AUTH, because other users can see arguments.
    #[arg(long, value_name = "PASSWORD", allow_hyphen_values = true)]
    requirepass: Option<String>,
    /// Server options for every node, such as `--threads 2`, in any position.
    #[arg(value_name = "DIRECTIVE")]
    directives: Vec<String>,
}

/// Moves the arguments that [`Args`] does not declare behind a `--`. They are server options, which
/// `clap` cannot parse because it does not know how many values each one takes.
pub(super) fn move_directives_last(mut args: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut tool = <Args as clap::Args>::augment_args(clap::Command::new("local-cluster"));
    tool.build();
    let (mut own, mut directives) = (Vec::new(), vec![OsString::from("--")]);
    while let Some(arg) = args.next() {
        let text = arg.to_str().unwrap_or_default();
        let name = text.split_once('=').map_or(text, |(name, _)| name);
        let option = tool.get_arguments().find(|option| {
            option.get_long().is_some_and(|long| name == format!("--{long}"))
                || option.get_short().is_some_and(|short| name == format!("-{short}"))
        });
        match option.map(|option| option.get_action().takes_values() && name == text) {
            Some(true) => match args.next() {
                Some(value) => own.extend([arg, value]),
                // Let `clap` report the missing value, instead of taking the `--` for it.
                None => return vec![arg],
            },
            Some(false) => own.push(arg),
            None => directives.push(arg),
        }
    }
    [own, directives].concat()
}

/// The validated arguments, and the settings that follow from them.
struct Options {
    args: Args,
    /// Number of replicas per primary.
    replicas: u16,
    /// How this tool connects to the nodes. With TLS, the nodes have no plain port.
    connector: Connector,
    /// The names and values of the `tls-*` directives, which are removed from `args`.
    tls_directives: Vec<(String, String)>,
    /// The default `cluster-bus-secret` of a replication group.
    bus_secret: String,
}

impl Options {
    fn new(mut args: Args) -> Result<Self, String> {
        let mut tls_directives = Vec::new();
        let mut words = std::mem::take(&mut args.directives).into_iter();
        while let Some(word) = words.next() {
            if !word.starts_with("--tls-") {
                args.directives.push(word);
                continue;
            }
            let mut value = words.next().ok_or(format!("{word} takes a value"))?;
            // Each node runs in its own directory.
            if (word.ends_with("-file") || word.ends_with("-dir"))
                && let Ok(path) = std::path::absolute(&value)
            {
                value = path.to_string_lossy().into_owned();
            }
            tls_directives.push((word[2..].to_owned(), value));
        }
        // `--port 0` with `--tls-port` is the server's own way to request TLS only.
        if args.port == 0 || args.tls && args.tls_port != 0 {
            (args.port, args.tls) = (std::mem::take(&mut args.tls_port), true);
        }
        let connector = Connector {
            user: "default".to_owned(),
            password: args.requirepass.clone().or_else(password_from_env),
            tls: args.tls.then(|| tls_settings(&tls_directives)).transpose()?,
        };
        // With fewer than three primaries, the survivors have no majority and cannot fail over.
        let has_voters = args.strong || args.sentinel;
        let replicas =
            args.replicas.unwrap_or(if has_voters { 2 } else { (args.nodes >= 3).into() });
        if args.sentinel {
            args.nodes = 1;
            if replicas < 2 {
                return Err("--sentinel needs at least two replicas".to_owned());
            }
        }
        let node_count = u32::from(args.nodes) * (1 + u32::from(replicas));
        let last_bus = u32::from(args.port) + node_count + u32::from(BUS_PORT_OFFSET);
        let last_other =
            u32::from(args.admin_port.unwrap_or(0).max(args.tls_port).max(args.sentinel_port))
                + node_count;
        if args.nodes == 0 || args.port == 0 || last_bus.max(last_other) > 65_536 {
            return Err(
                "the client and cluster bus ports of all nodes must be in 1..65535".to_owned()
            );
        }
        if args.kill_one && has_voters && replicas < 2 {
            return Err("--kill-one with --strong needs two replicas per primary".to_owned());
        } else if args.kill_one && !has_voters && (args.nodes < 3 || replicas == 0) {
            return Err("--kill-one needs three primaries with a replica each".to_owned());
        }
        let bus_secret = format!("{:032x}", rand::random::<u128>());
        Ok(Self { args, replicas, connector, tls_directives, bus_secret })
    }

    /// Returns the first admin port, or `None` if admin ports are disabled or no range is free. The
    /// cluster works without them.
    fn first_admin_port(&self) -> Option<u16> {
        if let Some(port) = self.args.admin_port {
            return (port != 0).then_some(port);
        }
        let step = (self.ports().len() as u16).next_multiple_of(ADMIN_PORT_OFFSET);
        let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
        let mut offsets = (1..10).filter_map(|times| step.checked_mul(times));
        offsets
            .find(|offset| self.ports().all(|port| port.checked_add(*offset).is_some_and(is_free)))
            .map(|offset| self.args.port + offset)
    }

    fn addresses(&self) -> Vec<String> {
        self.ports().map(|port| format!("127.0.0.1:{port}")).collect()
    }

    /// Returns the ports of all nodes, primaries first.
    fn ports(&self) -> std::ops::Range<u16> {
        self.args.port..self.args.port + self.args.nodes * (1 + self.replicas)
    }
}

/// A node process. It is terminated on drop.
struct Node {
    process: Child,
    port: u16,
    admin_port: Option<u16>,
    connector: Connector,
    log: PathBuf,
}

impl Node {
    /// Connects to the node, and fails if another process is listening on its port.
    async fn open(&self) -> Result<Connection, Error> {
        let conn = self.connector.connect(&format!("127.0.0.1:{}", self.port)).await?;
        let pid = conn.info("server").await?.number("process_id");
        if pid != u64::from(self.process.id()) {
            let text = format!("port {} belongs to another server (process {pid})", self.port);
            return Err(Error::Other(text));
        }
        Ok(conn)
    }

    /// Returns `true` if the node responds, and an error if it never will.
    async fn is_up(&mut self) -> Result<bool, Error> {
        let result = self.open().await;
        if let Ok(Some(status)) = self.process.try_wait() {
            let log = fs::read(&self.log).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let lines: Vec<&str> = log.lines().filter(|line| !line.is_empty()).collect();
            let end = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
            let port = self.port;
            let text =
                format!("the node on port {port} exited ({status}). Its last log lines:\n{end}");
            return Err(Error::Other(text));
        }
        match result {
            Err(Error::Unreachable { .. }) => Ok(false),
            result => result.map(|_| true),
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(pid) = rustix::process::Pid::from_raw(self.process.id() as i32) {
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        }
        let deadline = Instant::now() + Duration::from_secs(5);
        while Instant::now() < deadline {
            if !matches!(self.process.try_wait(), Ok(None)) {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Runs a local cluster until it is interrupted.
pub(super) fn run(args: Args) -> io::Result<()> {
    hide_arguments();
    let options = &Options::new(args).map_err(io::Error::other)?;
    let interrupt = Interrupt::register()?;
    let (dir, is_temporary) = match &options.args.dir {
        Some(dir) => (dir.clone(), false),
        None => {
            let name = format!("tsubame-cluster-{}", std::process::id());
            (std::env::temp_dir().join(name), true)
        }
    };
    let result = block_on(serve(options, &dir, &interrupt))?;
    if is_temporary && result.is_ok() {
        let _ = fs::remove_dir_all(&dir);
    }
    result
}

/// Removes the options from what `ps` shows, if the system allows it. Any of them may be a secret.
fn hide_arguments() {
    let args = Vec::from_iter(std::env::args_os().map(OsString::into_vec));
    let mut title = args[..args.len().min(2)].join(&0);
    title.resize(args.iter().map(|arg| arg.len() + 1).sum(), 0);
    _ = os::overwrite_arguments(&title);
}

async fn serve(options: &Options, dir: &Path, interrupt: &Interrupt) -> io::Result<()> {
    // The nodes would inherit the setting and assume that huge pages were disabled deliberately.
    huge_pages::resume();
    for port in options.ports() {
        for (port, what) in [(port, "port"), (port + BUS_PORT_OFFSET, "cluster bus port")] {
            TcpListener::bind(("127.0.0.1", port)).map_err(|error| {
                io::Error::other(format!("{what} {port} is not available: {}", error_text(&error)))
            })?;
        }
    }
    let mut nodes = Vec::new();
    let first_admin_port = options.first_admin_port();
    for port in options.ports() {
        let admin_port = first_admin_port.map(|first| first + (port - options.args.port));
        nodes.push(start_node(options, dir, port, admin_port)?);
    }
    interrupt.or(form(options, &mut nodes, dir)).await?;
    // Only a signal ends the status display.
    let _: Result<(), Error> = interrupt.or(show_status(&nodes)).await;
    print("\nStopping.\n");
    Ok(())
}

async fn form(options: &Options, nodes: &mut [Node], dir: &Path) -> io::Result<()> {
    for node in nodes.iter_mut() {
        let goal = format!("node {} to respond", node.port);
        wait_for(&goal, START_TIMEOUT, async || node.is_up().await).await?;
    }
    if options.args.sentinel {
        wait_for_group(nodes).await?;
        announce_group(options, nodes, dir);
    } else {
        let connector = options.connector.clone();
        cluster::create(connector, &options.addresses(), options.replicas.into(), START_TIMEOUT)
            .await?;
        announce(options, nodes, dir);
    }
    if options.args.kill_one {
        kill_one::run(options, nodes, dir).await?;
    }
    Ok(())
}

fn start_node(
    options: &Options,
    dir: &Path,
    port: u16,
    admin_port: Option<u16>,
) -> io::Result<Node> {
    let dir = &dir.join(format!("node-{}", port - options.args.port));
    fs::create_dir_all(dir)?;
    let path = dir.join("tsubame.log");
    let log = fs::File::options().create(true).append(true).open(&path)?;
    let mut command = Command::new(std::env::current_exe()?);
    command.current_dir(dir).arg("-").stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
    // The parent-death signal is tied to the spawning thread. This is the main thread, which lives
    // as long as the process.
    command.env(PARENT_PID_ENV, std::process::id().to_string());
    let (connector, config) = (options.connector.clone(), node_config(options, port, admin_port)?);
    let mut node = Node { process: command.spawn()?, port, admin_port, connector, log: path };
    // Arguments would show the secrets to other users.
    node.process.stdin.take().expect("it is a pipe").write_all(&config)?;
    Ok(node)
}

/// Returns the directives of a node, in the format of a configuration file.
fn node_config(options: &Options, port: u16, admin_port: Option<u16>) -> io::Result<Vec<u8>> {
    let mut args = Vec::new();
    let mut add = |words: &[&str]| args.extend(words.iter().map(|word| word.as_bytes().to_vec()));
    if options.connector.tls.is_some() {
        add(&["--port", "0", "--tls-port", &port.to_string()]);
        add(&["--tls-cluster", "yes", "--tls-replication", "yes"]);
    } else {
        add(&["--port", &port.to_string()]);
    }
    add(&["--bind", "127.0.0.1"]);
    add(&["--cluster-node-timeout", "2000"]);
    if options.args.sentinel {
        let sentinel_port = options.args.sentinel_port + (port - options.args.port);
        add(&["--group-name", GROUP_NAME, "--group-members", &options.addresses().join(",")]);
        add(&["--sentinel-port", &sentinel_port.to_string()]);
        add(&["--cluster-bus-secret", &options.bus_secret]);
    } else {
        add(&["--cluster-enabled", "yes"]);
    }
    add(&["--save", "", "--appendonly", "no"]);
    if options.args.strong {
        add(&["--cluster-consistency", "strong"]);
    }
    if let Some(port) = admin_port {
        add(&["--admin-port", &port.to_string()]);
    }
    if options.args.tls_port != 0 {
        add(&["--tls-port", &(options.args.tls_port + (port - options.args.port)).to_string()]);
    }
    if let Some(password) = &options.connector.password {
        add(&[&format!("--requirepass={password}"), &format!("--primaryauth={password}")]);
    }
    for (name, value) in &options.tls_directives {
        add(&[&format!("--{name}={value}")]);
    }
    options.args.directives.iter().for_each(|word| add(&[word]));
    match Invocation::parse(&args) {
        Invocation::Serve(source) => Ok(source.options),
        _ => Err(io::Error::other("the server options must be directives")),
    }
}

fn announce(options: &Options, nodes: &[Node], dir: &Path) {
    let ports: Vec<String> = nodes.iter().map(|node| node.port.to_string()).collect();
    let dashboard = nodes[0].admin_port.map_or_else(String::new, |port| {
        format!("    http://127.0.0.1:{port}/#cluster    dashboard\n")
    });
    let tls = tls_flags(options);
    print(&format!(
        "The cluster is up: {} nodes on 127.0.0.1, ports {}.\n\n{dashboard}    \
             redis-cli{tls} -c -p {}\n    \
             redis-benchmark{tls} -p {} --cluster -t get,set -P 16 -q\n    \
             redis-cli{tls} --cluster check 127.0.0.1:{}\n\n\
             Files and logs are in {}. Ctrl-C stops it.\n\n",
        nodes.len(),
        ports.join(", "),
        options.args.port,
        options.args.port,
        options.args.port,
        dir.display()
    ));
}

/// Waits until all nodes are in sync and share their users.
async fn wait_for_group(nodes: &[Node]) -> Result<(), Error> {
    for node in nodes {
        let goal = format!("node {} to join the group (see {})", node.port, node.log.display());
        wait_for(&goal, START_TIMEOUT, async || {
            // Applying the shared users can close the connection.
            let Ok(info) = async { node.open().await?.cluster_info().await }.await else {
                return Ok(false);
            };
            Ok(info.number("cluster_shard_copies") == nodes.len() as u64
                && matches!(info.text("cluster_shard_state"), "serving" | "in-sync")
                && info.number("cluster_shared_applied_version") > 0)
        })
        .await?;
    }
    Ok(())
}

fn announce_group(options: &Options, nodes: &[Node], dir: &Path) {
    let (port, sentinel, tls) = (options.args.port, options.args.sentinel_port, tls_flags(options));
    let (last, last_sentinel) = (port + options.replicas, sentinel + options.replicas);
    let dashboard = nodes[0]
        .admin_port
        .map_or_else(String::new, |port| format!("    http://127.0.0.1:{port}/    dashboard\n"));
    print(&format!(
        "The group {GROUP_NAME} is up on 127.0.0.1: ports {port} to {last}, Sentinel ports \
         {sentinel} to {last_sentinel}.\n\n{dashboard}    \
             redis-cli{tls} -p {sentinel} sentinel get-master-addr-by-name {GROUP_NAME}\n    \
             redis-cli{tls} -p {port}\n    \
             redis-cli{tls} -p {sentinel} sentinel failover {GROUP_NAME}\n\n\
             Files and logs are in {}. Ctrl-C stops it.\n\n",
        dir.display()
    ));
}

/// The options that redis-cli needs to connect to the nodes.
fn tls_flags(options: &Options) -> String {
    if options.connector.tls.is_none() {
        return String::new();
    }
    let flags = options.tls_directives.iter().filter_map(|(name, path)| match name.as_str() {
        "tls-ca-cert-file" => Some(format!(" --cacert {path}")),
        "tls-ca-cert-dir" => Some(format!(" --cacertdir {path}")),
        "tls-cert-file" => Some(format!(" --cert {path}")),
        "tls-key-file" => Some(format!(" --key {path}")),
        _ => None,
    });
    format!(" --tls{}", flags.collect::<String>())
}

/// Updates a status line every second, and never returns. If the output is not a terminal, prints a
/// new line every ten seconds.
async fn show_status(nodes: &[Node]) -> Result<(), Error> {
    let is_terminal = rustix::termios::isatty(io::stdout());
    let mut conns: Vec<Option<Connection>> = vec![None; nodes.len()];
    let (mut last_total, mut last_time) = (None, Instant::now());
    loop {
        let (mut keys, mut clients, mut commands, mut bytes, mut up) = (0, 0, 0, 0, 0);
        for (node, conn) in nodes.iter().zip(&mut conns) {
            if conn.is_none() {
                *conn = node.open().await.ok();
            }
            let Some(open) = conn else { continue };
            let Ok(Ok(info)) = tokio::time::timeout(STATUS_TIMEOUT, open.info("default")).await
            else {
                *conn = None;
                continue;
            };
            up += 1;
            // Replicas hold copies of the same keys.
            if info.text("role") == "master" {
                keys += info.key_count();
            }
            clients += info.number("connected_clients").saturating_sub(1);
            commands += info.number("total_commands_processed");
            bytes += info.number("used_memory");
        }
        let elapsed = last_time.elapsed().as_secs_f64();
        let rate = last_total.map_or(0.0, |last| commands.saturating_sub(last) as f64 / elapsed);
        (last_total, last_time) = (Some(commands), Instant::now());
        let line = format!(
            "{up}/{} nodes up | {keys} keys | {clients} clients | {rate:.0} commands/s | {:.1} MiB",
            nodes.len(),
            bytes as f64 / f64::from(1 << 20)
        );
        if is_terminal {
            print(&format!("\r\x1b[K{line}"));
        } else {
            print(&format!("{line}\n"));
        }
        tokio::time::sleep(Duration::from_secs(if is_terminal { 1 } else { 10 })).await;
    }
}
