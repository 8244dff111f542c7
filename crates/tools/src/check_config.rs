//! `tsubame check-config`: checks new settings before any node restarts with them. The Helm chart
//! runs it before each upgrade. It changes no node.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use futures_util::future::join_all;
use tsubame_config::{Config, MaxmemoryPolicy, parse_memory};
use tsubame_transport::peer::PeerError;

use super::ServerCommands;
use super::common::{ConnectionArgs, Connector, Error, Info, Node, Report, Result, block_on};

/// The time limit for all questions to one node.
const NODE_TIMEOUT: Duration = Duration::from_secs(10);

const DETAILS: &str = "\
Run it as the user of the server. It opens no data file and no configured port.

The data of each node must fit the new settings. A node of a cluster or a replication group must
also accept the new requirepass and cluster-bus-secret already. For a standalone server whose
password changes, set the current one in REDISCLI_AUTH. A node that is unreachable or loading is
skipped with a warning.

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
    let answers = block_on(join_all(args.node.iter().map(async |address| {
        let answer = tokio::time::timeout(NODE_TIMEOUT, upgrade.problems(address)).await;
        answer.unwrap_or_else(|_| Err(Error::Timeout("a reply".to_owned())))
    })))?;
    let (report, mut problems) = (Report::new(false, false), Vec::new());
    for (address, answer) in args.node.iter().zip(answers) {
        match answer {
            Ok(found) => problems.extend(found.iter().map(|it| format!("{address} {it}."))),
            // The new settings may be what repairs this node.
            Err(error) => report.warn(format!("{address} cannot be checked: {error}")),
        }
    }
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
    /// Fails if the node cannot be asked.
    async fn problems(&self, address: &str) -> Result<Vec<String>> {
        let Some(node) = self.log_in(address).await? else {
            let problem = "refuses the new password. Keep the password that it accepts, or first \
                           run `ACL SETUSER default >NEW` on every node";
            return Ok(vec![problem.to_owned()]);
        };
        let info = node.info("default").await?;
        if info.number("loading") == 1 {
            return Err(Error::Other("it is loading its data".to_owned()));
        }
        let cluster = node.info("cluster_info").await?;
        let is_shared =
            cluster.text("cluster_shared_settings").split(',').any(|it| it == "maxmemory");
        let problems = [
            self.check_primaryauth(&node, &cluster).await,
            self.check_bus_secret(&node).await,
            self.check_databases(&info),
            self.check_maxmemory(&info).filter(|_| !is_shared),
            self.check_limit(&info, is_shared),
        ];
        Ok(problems.into_iter().flatten().collect())
    }

    /// Returns `None` if the node must accept the new password, but refuses it.
    async fn log_in(&self, address: &str) -> Result<Option<Node>> {
        if !self.config.requirepass.is_empty() {
            let (user, password) = ("default".to_owned(), Some(self.config.requirepass.string()));
            let connector = Connector { user, password, ..self.connector.clone() };
            match connector.connect_peer(address, NODE_TIMEOUT).await {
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
    async fn check_primaryauth(&self, node: &Node, cluster: &Info) -> Option<String> {
        let password = self.config.requirepass.string();
        let applies = self.config.cluster_enabled.get()
            && cluster.number("cluster_shared_users") == 0
            && !password.is_empty()
            && self.config.primaryauth.string() == password;
        (applies && node.config("masterauth").await.ok()? != password).then(|| {
            "could not log in to a restarted primary. First run `CONFIG SET primaryauth NEW` on \
             every node"
                .to_owned()
        })
    }

    async fn check_bus_secret(&self, node: &Node) -> Option<String> {
        let current = node.config("cluster-bus-secret").await.ok()?;
        let accepted = [current, node.config("cluster-bus-previous-secret").await.ok()?];
        let new = [&self.config.cluster_bus_secret, &self.config.cluster_bus_previous_secret];
        let has_common = new.iter().any(|it| !it.is_empty() && accepted.contains(&it.string()));
        (!accepted[0].is_empty() && !new[0].is_empty() && !has_common).then(|| {
            "has another cluster-bus-secret. Keep that one as cluster-bus-previous-secret until \
             all nodes have restarted"
                .to_owned()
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
        let evicts = |db| self.config.eviction_policy(db as u16) != MaxmemoryPolicy::NoEviction;
        let makes_room =
            !self.config.tiered_storage_path.is_empty() || info.databases().any(evicts);
        (is_lowered(info.number("maxmemory"), new) && used > new && !makes_room).then(|| {
            format!(
                "uses {} MB and evicts nothing, so it would refuse writes with a maxmemory of {} \
                 MB. Choose a higher maxmemory, or first delete keys or add shards",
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

/// Compares two limits, for which 0 means unlimited.
fn is_lowered(old: u64, new: u64) -> bool {
    new != 0 && (old == 0 || new < old)
}

fn counted_bytes(info: &Info) -> u64 {
    info.number("used_memory").saturating_sub(info.number("mem_not_counted_for_evict"))
}
