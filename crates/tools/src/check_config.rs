//! `tsubame check-config`: checks new settings before any node restarts with them. The Helm chart
//! runs it before each upgrade. It changes no node.

use std::collections::HashMap;
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpStream;
use tsubame_cluster::bus::fingerprint;
use tsubame_config::{Config, MaxmemoryPolicy, parse_memory};
use tsubame_transport::peer::{PeerConnection, PeerError};

use super::ServerCommands;
use super::common::{ConnectionArgs, Connector, Error, Info, Node, Report, Result, block_on};

/// The time limit for all questions to one node.
const NODE_TIMEOUT: Duration = Duration::from_secs(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

const DETAILS: &str = "\
Run it as the user of the server. It opens no data file and no configured port.

The data of each node must fit the new settings. A node of a cluster or a replication group must
also accept the new requirepass and cluster-bus-secret already. For a standalone server whose
password changes, set the current one in REDISCLI_AUTH. A node that is unreachable or loading is
skipped with a warning. Any other node must allow INFO and CONFIG GET.

Example: tsubame check-config --node 127.0.0.1:6379 -- /etc/tsubame.conf --maxmemory 1gb";

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
pub(super) struct Args {
    /// A running node that will restart with these settings. Can be repeated.
    #[arg(long, value_name = "HOST:PORT")]
    node: Vec<String>,
    /// The new memory limit of each node's container, such as 512mb.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    memory_limit: Option<u64>,
    #[command(flatten)]
    connection: ConnectionArgs,
    /// The arguments of the server: a configuration file, options, or both.
    #[arg(required = true)]
    arguments: Vec<OsString>,
}

pub(super) fn run(args: &Args, server: ServerCommands) -> io::Result<()> {
    // This reads its files first, because `dir` changes the working directory.
    let connector = args.connection.connector()?;
    let arguments = Vec::from_iter(args.arguments.iter().cloned().map(OsString::into_vec));
    let config = Config::default();
    (server.check_config)(&config, &arguments).map_err(|it| io::Error::other(it.to_string()))?;
    let limit = args.memory_limit.map(|it| Limit::new(it, (server.usable_memory)(it), &config));
    let upgrade = Upgrade { config: &config, connector, limit };
    let report = Report::new(false, false);
    let checks = args.node.iter().map(|address| upgrade.check(address, &report));
    let problems = block_on(join_all(checks))?.concat();
    if !problems.is_empty() {
        return Err(io::Error::other(problems.join("\n")));
    }
    report.say("The configuration is valid.");
    Ok(())
}

fn parse_size(text: &str) -> Result<u64, &'static str> {
    parse_memory(text.as_bytes()).filter(|it| *it > 0).ok_or("expected a size such as 512mb")
}

/// The new memory limit, in bytes.
struct Limit {
    total: u64,
    /// The most memory that the data may need.
    data_max: u64,
    /// A `maxmemory` that keeps the data below `data_max`.
    advised: u64,
}

impl Limit {
    fn new(total: u64, usable: u64, config: &Config) -> Self {
        let maxmemory = config.maxmemory.get();
        // A full cache and its replicas are slightly above `maxmemory`.
        let full = maxmemory.saturating_add(maxmemory / 16);
        match (1..total).contains(&full) {
            true => Self { total, data_max: usable.max(full), advised: maxmemory },
            false => Self { total, data_max: usable, advised: usable - usable / 16 },
        }
    }
}

/// Compares running nodes with the new settings. A problem is a sentence about a node, without its
/// subject and final period, and includes the remedy.
struct Upgrade<'a> {
    config: &'a Config,
    connector: Connector,
    limit: Option<Limit>,
}

impl Upgrade<'_> {
    /// Returns the problems of a node as whole sentences. Skips a node that is down or loading,
    /// because the new settings may be what repairs it.
    async fn check(&self, address: &str, report: &Report) -> Vec<String> {
        let skip = |cause: &str| {
            report.warn(format!("{address} cannot be checked: {cause}"));
            Vec::new()
        };
        if let Err(error) = probe(address).await {
            return skip(&error.to_string());
        }
        match tokio::time::timeout(NODE_TIMEOUT, self.problems(address)).await {
            Ok(Ok(Some(found))) => found.iter().map(|it| format!("{address} {it}.")).collect(),
            Ok(Ok(None)) => skip("it is loading its data"),
            Err(_) => skip("timeout"),
            Ok(Err(_)) if probe(address).await.is_err() => skip("it has stopped answering"),
            Ok(Err(error)) => vec![format!(
                "{address} is running, but cannot be checked: {error}. {}. To skip its checks, omit \
                 its --node (with Helm, use --no-hooks).",
                remedy(&error.to_string())
            )],
        }
    }

    /// Returns `None` if the node is loading. Fails if it cannot be asked.
    async fn problems(&self, address: &str) -> Result<Option<Vec<String>>> {
        let Some(node) = self.log_in(address).await? else {
            let problem = "refuses the new password. Keep the password that it accepts, or first \
                           run `ACL SETUSER default >NEW` on every node";
            return Ok(Some(vec![problem.to_owned()]));
        };
        let info = Info::parse(&node.call::<String>("INFO", &["default", "tiered"]).await?);
        if info.number("loading") == 1 {
            return Ok(None);
        }
        let cluster = node.info("cluster_info").await?;
        let is_shared =
            cluster.text("cluster_shared_settings").split(',').any(|it| it == "maxmemory");
        let names =
            [&BUS_SECRETS[..], &["masterauth", "cluster-bus-*", "dbfilename", "append*"]].concat();
        let settings = Settings(node.call("CONFIG GET", &names).await?);
        let problems = [
            self.check_primaryauth(&settings, &cluster),
            self.check_bus_secret(&settings),
            self.check_appendonly(&info),
            self.check_file_names(&settings),
            self.check_tier(&info, is_shared),
            self.check_databases(&info),
            self.check_maxmemory(&info).filter(|_| !is_shared),
            self.check_limit(&info, is_shared),
        ];
        Ok(Some(problems.into_iter().flatten().collect()))
    }

    /// Returns `None` if the node must accept the new password, but refuses it.
    async fn log_in(&self, address: &str) -> Result<Option<Node>> {
        if !self.config.requirepass.is_empty() {
            let (user, password) = ("default".to_owned(), Some(self.config.requirepass.string()));
            let connector = Connector { user, password, ..self.connector.clone() };
            match connector.connect_peer(address, NODE_TIMEOUT).await {
                Ok(_) if self.connector.user != "default" => {}
                Ok(_) => return connector.connect(address).await.map(Some),
                // A standalone server has no peers, and the restart changes its password.
                Err(PeerError::Rejected(reply)) if reply.starts_with("WRONGPASS") => {
                    if self.config.has_cluster_bus() {
                        return Ok(None);
                    }
                }
                Err(error) => return Err(Error::Other(error.to_string())),
            }
        }
        self.connector.connect(address).await.map(Some)
    }

    /// Unless the users are shared, a restarted primary accepts only `requirepass`.
    fn check_primaryauth(&self, settings: &Settings, cluster: &Info) -> Option<String> {
        let password = self.config.requirepass.string();
        let applies = self.config.cluster_enabled.get()
            && cluster.number("cluster_shared_users") == 0
            && !password.is_empty()
            && self.config.primaryauth.string() == password;
        (applies && settings.get("masterauth") != password).then(|| {
            "could not log in to a restarted primary. First run `CONFIG SET primaryauth NEW` on \
             every node"
                .to_owned()
        })
    }

    /// A restarted node must be able to connect to the nodes that have not restarted yet.
    fn check_bus_secret(&self, settings: &Settings) -> Option<String> {
        let old = BUS_SECRETS.map(|it| settings.get(it));
        let new = [&self.config.cluster_bus_secret, &self.config.cluster_bus_previous_secret];
        // Earlier versions show the secret itself.
        let forms = new.iter().flat_map(|it| [fingerprint(&it.get()), it.string()]);
        let has_common = forms.filter(|it| !it.is_empty()).any(|it| old.contains(&it.as_str()));
        let problem = match (old != ["", ""], new.iter().any(|it| !it.is_empty())) {
            (true, true) if !has_common => {
                "has another cluster-bus-secret. Keep that one as cluster-bus-previous-secret until \
                 all nodes have restarted"
            }
            (true, false) if settings.get("cluster-bus-auth-required") == "yes" => {
                "would reject a node without cluster-bus-secret. First run `CONFIG SET \
                 cluster-bus-auth-required no` on every node"
            }
            (false, true) if self.config.cluster_bus_auth_required.get() => {
                "has no cluster-bus-secret, so a restarted node would reject it. First run `CONFIG \
                 SET cluster-bus-auth-required no cluster-bus-secret NEW` on every node"
            }
            _ => return None,
        };
        self.config.has_cluster_bus().then(|| problem.to_owned())
    }

    fn check_appendonly(&self, info: &Info) -> Option<String> {
        let problem = match (info.number("aof_enabled") == 1, self.config.appendonly.get()) {
            (false, true) => {
                "has appendonly no, so it could restart from an outdated AOF. First run `CONFIG SET \
                 appendonly yes` on every node, and wait until the rewrite has succeeded"
            }
            (true, false) => {
                "has appendonly yes, so it could restart empty or from an outdated snapshot. First \
                 run `CONFIG SET appendonly no` and SAVE on every node. Later writes survive only if \
                 the running node has `save` points"
            }
            _ => return None,
        };
        Some(problem.to_owned())
    }

    fn check_file_names(&self, settings: &Settings) -> Option<String> {
        let names = [
            ("dbfilename", &self.config.dbfilename),
            ("appenddirname", &self.config.appenddirname),
            ("appendfilename", &self.config.appendfilename),
        ];
        let (name, _) = names.into_iter().find(|(name, new)| settings.get(name) != new.string())?;
        Some(format!(
            "would not find its files. Keep `{name} {}`, or rename them while it is stopped",
            settings.get(name)
        ))
    }

    /// Without tiered storage, the cold values must fit into memory too.
    fn check_tier(&self, info: &Info, is_shared: bool) -> Option<String> {
        let cold = info.number("tiered_used_bytes") + info.number("tiered_archive_bytes");
        let limits = [
            if is_shared { info.number("maxmemory") } else { self.config.maxmemory.get() },
            self.limit.as_ref().map_or(info.number("cgroup_memory_limit"), |it| it.data_max),
        ];
        let limit = limits.into_iter().filter(|it| *it > 0).min()?;
        let needed = counted_bytes(info) + cold;
        (self.config.tiered_storage_path.is_empty() && cold > 0 && needed > limit).then(|| {
            format!(
                "needs about {} MB without tiered storage, but would have {} MB. Keep \
                 tiered-storage-path, or raise maxmemory and the memory limit",
                needed >> 20,
                limit >> 20
            )
        })
    }

    fn check_databases(&self, info: &Info) -> Option<String> {
        let last = info.databases().max()?;
        (last >= u32::from(self.config.database_count())).then(|| {
            format!("has keys in database {last}. Configure at least {} databases", last + 1)
        })
    }

    fn check_maxmemory(&self, info: &Info) -> Option<String> {
        let (new, used) = (self.config.maxmemory.get(), counted_bytes(info));
        let evictable_keys = |db: u32| match self.config.eviction_policy(db as u16) {
            MaxmemoryPolicy::NoEviction => 0,
            policy if policy.is_volatile() => info.part(&format!("db{db}"), "expires"),
            _ => info.part(&format!("db{db}"), "keys"),
        };
        // This assumes that all keys have the same size.
        let evictable: u64 = info.databases().map(evictable_keys).sum();
        let remaining = used - used / info.key_count().max(1) * evictable.min(info.key_count());
        let fits = remaining <= new || !self.config.tiered_storage_path.is_empty();
        (is_lowered(info.number("maxmemory"), new) && !fits).then(|| {
            format!(
                "uses {} MB and can evict too few keys, so it would refuse writes with a maxmemory of \
                 {} MB. Choose a higher maxmemory, or first delete keys or add shards",
                used >> 20,
                new >> 20
            )
        })
    }

    /// `is_shared` tells whether the node keeps its present `maxmemory`.
    fn check_limit(&self, info: &Info, is_shared: bool) -> Option<String> {
        let present = info.number("cgroup_memory_limit");
        let limit = self.limit.as_ref().filter(|it| is_lowered(present, it.total))?;
        let lower = format!("run `CONFIG SET maxmemory {}mb`", limit.advised >> 20);
        let (used, peak) = (counted_bytes(info), info.number("aof_memory_peak"));
        let rewrite = "run BGREWRITEAOF on every node, and wait until it has finished";
        let (needed, remedy) = if used > limit.data_max {
            let then = if peak > 0 { format!(". Then {rewrite}") } else { String::new() };
            let wait = "Wait until used_memory has fallen";
            (used, format!("{lower} on every node, delete keys or add shards. {wait}{then}"))
        } else if peak > limit.data_max {
            (peak, format!("{rewrite}. The AOF still contains deleted data"))
        } else if is_shared && is_lowered(info.number("maxmemory"), limit.data_max) {
            return Some(format!(
                "has a shared maxmemory, which overrides the file. First {lower}"
            ));
        } else {
            return None;
        };
        Some(format!(
            "needs {} MB to load its data, but a memory limit of {} MB leaves {} MB for that. First \
             {remedy}",
            needed >> 20,
            limit.total >> 20,
            limit.data_max >> 20
        ))
    }
}

const BUS_SECRETS: [&str; 2] = ["cluster-bus-secret", "cluster-bus-previous-secret"];

/// A reply to `CONFIG GET`.
struct Settings(HashMap<String, String>);

impl Settings {
    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }
}

/// Fails if the node is down or hangs. This uses no TLS, because a TLS port rejects plain text at
/// once, whereas a plain port can leave a TLS handshake unanswered.
async fn probe(address: &str) -> Result<(), PeerError> {
    let socket = tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await??;
    match PeerConnection::new(socket, PROBE_TIMEOUT).request(&["PING"]).await {
        Err(PeerError::Timeout) => Err(PeerError::Timeout),
        _ => Ok(()),
    }
}

/// Returns the remedy for an error of a running node.
fn remedy(error: &str) -> &'static str {
    if error.contains("WRONGPASS") || error.contains("NOAUTH") {
        "Set its current password in REDISCLI_AUTH, or first run `ACL SETUSER default >NEW` with the \
         new requirepass"
    } else if error.contains("NOPERM") {
        "Select a --user that may run INFO and CONFIG GET"
    } else {
        "Use the TLS options that it accepts now, and see its log"
    }
}

/// Compares two limits, for which 0 means unlimited.
fn is_lowered(old: u64, new: u64) -> bool {
    new != 0 && (old == 0 || new < old)
}

fn counted_bytes(info: &Info) -> u64 {
    info.number("used_memory").saturating_sub(info.number("mem_not_counted_for_evict"))
}
