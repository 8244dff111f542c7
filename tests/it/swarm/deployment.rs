//! The servers of one seed, and connections that follow redirections and survive restarts.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};

use super::plan::{Feature, Plan};
use super::{site, tier};
use crate::backup::Storage;
use crate::memory::database_limits::parse_stat;
use crate::support::{Client, Reply, Server, TEST_TIMEOUT, encode, free_port};

/// Bytes that a primary may grow by in one phase before it evicts. Connections and scripts need
/// most of this.
pub(super) const HEADROOM_BYTES: u64 = 1_500_000;

pub(super) type Command = Vec<String>;

/// Builds a [`Command`] from anything that can be displayed.
macro_rules! command {
    ($($word:expr),+ $(,)?) => { vec![$($word.to_string()),+] };
}
pub(super) use command;

/// Sends one command on a new connection. Returns `None` if the server is down.
pub(super) fn call_once(port: u16, line: &str) -> Option<Reply> {
    let command: Command = line.split(' ').map(str::to_owned).collect();
    let mut client = Client::connect(port).ok()?;
    exchange(&mut client, &[command]).ok()?.pop()
}

/// Returns a field of INFO, or an empty string if there is none.
pub(super) fn info(port: u16, field: &str) -> String {
    let text =
        call_once(port, "INFO memory persistence replication stats errorstats tiered databases")
            .map(|reply| text(&reply));
    let value = |line: &str| Some(line.strip_prefix(field)?.strip_prefix(':')?.to_owned());
    text.unwrap_or_default().lines().find_map(value).unwrap_or_default()
}

pub(super) fn text(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(bytes) | Reply::Simple(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => other.to_string(),
    }
}

/// Retries `attempt` until it succeeds. Panics with its last error after the test timeout.
pub(super) fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Sends a pipeline and reads its replies. Panics if the server hangs.
pub(super) fn exchange(client: &mut Client, commands: &[Command]) -> io::Result<Vec<Reply>> {
    let mut request = Vec::new();
    commands.iter().for_each(|command| encode(&mut request, command));
    client.send_raw(&request)?;
    let replies: io::Result<Vec<Reply>> = commands.iter().map(|_| client.read()).collect();
    if let Err(error) = &replies {
        let is_timeout = matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut);
        assert!(!is_timeout, "no reply to {:.200}", format!("{commands:?}"));
        assert_ne!(error.kind(), ErrorKind::InvalidData, "{error}");
    }
    replies
}

/// Where clients find the servers.
#[derive(Clone)]
pub(super) struct Addresses {
    pub(super) ports: Vec<u16>,
    /// The primary; in a cluster, the node to ask first.
    primary: Arc<AtomicU16>,
    /// Clients hold this while they may follow an ASK, and a key migration waits for it to start.
    /// An ASK from an earlier migration could create a second copy of a key, as it does in Valkey.
    pub(super) redirections: Arc<RwLock<()>>,
}

/// Returns the port in an error that starts with `code`, which is `"MOVED "` or `"ASK "`.
pub(super) fn redirection(reply: &Reply, code: &str) -> Option<u16> {
    let Reply::Error(error) = reply else { return None };
    str::from_utf8(error).ok()?.strip_prefix(code)?.rsplit(':').next()?.parse().ok()
}

/// The connections of one client.
pub(super) struct Router {
    addresses: Addresses,
    connections: HashMap<u16, Client>,
    /// The node that the last MOVED for each key group named.
    owners: HashMap<usize, u16>,
}

impl Router {
    pub(super) fn new(addresses: &Addresses) -> Self {
        Self { addresses: addresses.clone(), connections: HashMap::new(), owners: HashMap::new() }
    }

    pub(super) fn owner(&self, group: usize) -> u16 {
        let primary = self.addresses.primary.load(Ordering::Relaxed);
        self.owners.get(&group).copied().unwrap_or(primary)
    }

    /// Sends a pipeline and records any redirection of the key group. Returns `None` if the
    /// connection failed.
    pub(super) fn send(
        &mut self,
        port: u16,
        group: usize,
        commands: &[Command],
    ) -> Option<Vec<Reply>> {
        let replies = self.send_to(port, commands);
        let moved_to = |reply| redirection(reply, "MOVED ");
        if let Some(port) = replies.iter().flatten().find_map(moved_to) {
            self.owners.insert(group, port);
        }
        replies
    }

    pub(super) fn send_to(&mut self, port: u16, commands: &[Command]) -> Option<Vec<Reply>> {
        let client = self.connections.remove(&port).map_or_else(|| Client::connect(port), Ok);
        let Ok(mut client) = client else {
            // Backs off while the server is down.
            std::thread::sleep(Duration::from_millis(5));
            return None;
        };
        let replies = exchange(&mut client, commands).ok()?;
        self.connections.insert(port, client);
        Some(replies)
    }

    /// Retries an idempotent command until it succeeds.
    pub(super) fn call(&mut self, group: usize, command: Command) -> Reply {
        let commands = [command];
        eventually(|| {
            match self
                .send(self.owner(group), group, &commands)
                .and_then(|mut replies| replies.pop())
            {
                Some(reply) if !matches!(reply, Reply::Error(_)) => Ok(reply),
                reply => {
                    let command = format!("{:?}", commands[0]);
                    Err(format!("{command:.200} failed: {:?}", reply.map(|it| it.to_string())))
                }
            }
        })
    }
}

/// One or two primaries, each with an optional replica, or a replication group.
pub(super) struct Deployment<'a> {
    plan: &'a Plan,
    pub(super) servers: Vec<Server>,
    /// For each server, the index of its primary if it is a replica.
    primary_of: Vec<Option<usize>>,
    primary: Arc<AtomicU16>,
    redirections: Arc<RwLock<()>>,
    /// The addresses of the members of a replication group. Without them, a server is standalone.
    pub(super) group_members: Vec<String>,
    pub(super) site_switches: usize,
    /// Declared after the servers, so that they end before their storage is removed.
    pub(super) backup: Option<Storage>,
}

impl<'a> Deployment<'a> {
    pub(super) fn start(plan: &'a Plan) -> Self {
        let shards = if plan.is_cluster() { 2 } else { 1 };
        let mut primary_of = vec![None; shards];
        if plan.has(Feature::Replicas) {
            primary_of.extend((0..shards).map(Some));
        }
        primary_of.extend(plan.has(Feature::Group).then_some(Some(0)));
        let (primary, redirections, group_members) = Default::default();
        let backup = plan.has(Feature::Backup).then(Storage::directory);
        let mut this = Self {
            plan,
            servers: Vec::new(),
            primary_of,
            primary,
            redirections,
            group_members,
            site_switches: 0,
            backup,
        };
        for node in 0..this.primary_of.len() {
            let options = this.options(node);
            this.servers.push(Server::start(&options.iter().map(|it| &**it).collect::<Vec<_>>()));
        }
        this.primary.store(this.port(0), Ordering::Relaxed);
        if plan.is_cluster() {
            this.form_cluster();
        } else if plan.has(Feature::Group) {
            this.form_group();
            if plan.has(Feature::DatabaseLimits) {
                expect_ok(this.port(0), "CLUSTER SHARE CONFIG database-limits");
            }
        }
        this.wait_until_stable();
        this
    }

    pub(super) fn addresses(&self) -> Addresses {
        let ports = self.servers.iter().map(|server| server.port).collect();
        Addresses { ports, primary: self.primary.clone(), redirections: self.redirections.clone() }
    }

    pub(super) fn port(&self, node: usize) -> u16 {
        self.servers[node].port
    }

    pub(super) fn primaries(&self) -> Vec<usize> {
        (0..self.servers.len()).filter(|node| self.primary_of[*node].is_none()).collect()
    }

    /// Returns each replica with its primary.
    pub(super) fn replicas(&self) -> Vec<(usize, usize)> {
        let pair = |(node, primary): (usize, &Option<usize>)| Some((node, (*primary)?));
        self.primary_of.iter().enumerate().filter_map(pair).collect()
    }

    /// Records that FAILOVER has promoted a standalone replica.
    pub(super) fn record_promotion(&mut self, replica: usize, primary: usize) {
        (self.primary_of[replica], self.primary_of[primary]) = (None, Some(replica));
        self.primary.store(self.port(replica), Ordering::Relaxed);
    }

    /// Starts a server that has stopped, from its files.
    pub(super) fn start_again(&mut self, node: usize) {
        let mut options = self.options(node);
        // With evictable keys, a limit would change the data after the load.
        if self.plan.has(Feature::Demotion) && !self.plan.has(Feature::Eviction) {
            options.extend(command!["--maxmemory", "5mb"]);
        }
        self.servers[node].start_again(&options.iter().map(|it| &**it).collect::<Vec<_>>());
    }

    /// Kills a server under load and starts it again. In a cluster, its replica may take over.
    pub(super) fn crash_and_restart(&mut self, node: usize) {
        self.servers[node].kill();
        self.start_again(node);
        self.wait_until_stable();
        self.inject_faults(node);
    }

    /// Returns the current primary of the cluster shard that `node` belongs to.
    pub(super) fn primary_of_shard(&self, node: usize) -> usize {
        self.primary_of[node].unwrap_or(node)
    }

    /// Turns on fault injection and the memory limit. The checks turn both off.
    pub(super) fn prepare_for_load(&self) {
        (0..self.servers.len()).for_each(|node| self.inject_faults(node));
        if self.plan.has(Feature::Demotion) {
            self.servers.iter().for_each(|server| limit_memory(server.port));
        } else if self.plan.has(Feature::Eviction) {
            self.primaries().into_iter().for_each(|node| limit_memory(self.port(node)));
        }
    }

    /// Raises the limit of each primary that has replied OOM. The replication backlog and imported
    /// slots can displace every evictable key, and all later writes of the phase would be refused.
    pub(super) fn raise_exhausted_limits(&self) {
        for port in self.primaries().into_iter().map(|node| self.port(node)) {
            if !info(port, "errorstat_OOM").is_empty() {
                limit_memory(port);
                expect_ok(port, "CONFIG RESETSTAT");
            }
        }
    }

    /// Waits until no slot is moving and every replica is linked to its primary.
    pub(super) fn wait_until_stable(&mut self) {
        for port in self.servers.iter().map(|server| server.port) {
            if self.plan.has_bus() {
                let start = Instant::now();
                eventually(|| {
                    if start.elapsed() > TEST_TIMEOUT / 4 {
                        let_replica_catch_up(port);
                    }
                    cluster_is_stable(port)
                });
            }
        }
        if self.plan.has_bus() {
            // A restarted primary hands over to a replica that has received more of the log.
            self.primary_of = eventually(|| self.cluster_roles());
            // A replica does not redirect a command without keys.
            self.primary.store(self.port(self.primaries()[0]), Ordering::Relaxed);
        }
        for (replica, _) in self.replicas() {
            self.wait_for_link(replica);
        }
    }

    /// With strong consistency, waits until each shard can lose any one of its copies.
    pub(super) fn wait_for_copies(&mut self) {
        if self.plan.has(Feature::Strong) || self.plan.has(Feature::Group) {
            self.wait_until_stable();
        }
    }

    fn inject_faults(&self, node: usize) {
        expect_ok(self.port(node), &format!("DEBUG FAULT-INJECTION {}", self.plan.fault_percent));
        if self.plan.has(Feature::Defrag) {
            expect_ok(self.port(node), "DEBUG FORCE-DEFRAG 1");
        }
        tier::inject_steady_faults(self.plan, self.port(node));
    }

    fn cluster_roles(&self) -> Result<Vec<Option<usize>>, String> {
        let primary_of = |server: &Server| {
            let port = info(server.port, "master_port");
            self.servers.iter().position(|other| other.port.to_string() == port)
        };
        let roles: Vec<Option<usize>> = self.servers.iter().map(primary_of).collect();
        let primaries = roles.iter().filter(|primary| primary.is_none()).count();
        // A standby replica that was elected as the last copy hands its shard back.
        let is_in_place = |node: usize| {
            !self.plan.has(Feature::StandbySite) || site::is_active(node, self.site_switches)
        };
        let is_settled = primaries == self.primaries().len()
            && (0..roles.len()).all(|node| roles[node].is_some() || is_in_place(node))
            && roles.iter().flatten().all(|node| roles[*node].is_none());
        if is_settled { Ok(roles) } else { Err(format!("the roles do not settle: {roles:?}")) }
    }

    pub(super) fn wait_for_link(&self, replica: usize) {
        eventually(|| match &*info(self.port(replica), "master_link_status") {
            "up" => Ok(()),
            status => Err(format!("the link of replica {} is {status:?}", self.port(replica))),
        });
    }

    pub(super) fn cluster_id(&self, node: usize) -> String {
        text(&call_once(self.port(node), "CLUSTER MYID").expect("the server runs"))
    }

    fn options(&self, node: usize) -> Vec<String> {
        let mut options = self.plan.options();
        if let Some(Storage { url, .. }) = &self.backup {
            options.extend(command!["--backup-url", url, "--backup-snapshot-interval", 2]);
        }
        if self.plan.has(Feature::StandbySite) {
            options.extend(site::options(node, self.site_switches));
        }
        if !self.group_members.is_empty() {
            options.extend(command![
                "--group-name",
                "swarm",
                "--group-members",
                self.group_members.join(","),
                "--cluster-bus-secret",
                "0123456789abcdef",
                "--cluster-node-timeout",
                5000,
                "--sentinel-port",
                free_port()
            ]);
        }
        if let Some(primary) = self.primary_of[node].filter(|_| !self.plan.has_bus()) {
            options.extend(command!["--replicaof", format!("127.0.0.1 {}", self.port(primary))]);
        }
        options
    }

    /// Converts the running servers, whose ports are known only now.
    fn form_group(&mut self) {
        self.group_members =
            self.servers.iter().map(|it| format!("127.0.0.1:{}", it.port)).collect();
        for node in 0..self.servers.len() {
            self.servers[node].kill();
            let options = self.options(node);
            self.servers[node].start_again(&options.iter().map(|it| &**it).collect::<Vec<_>>());
        }
    }

    fn form_cluster(&self) {
        for (node, slots) in ["0 8191", "8192 16383"].into_iter().enumerate() {
            expect_ok(self.port(node), &format!("CLUSTER SET-CONFIG-EPOCH {}", node + 1));
            expect_ok(self.port(node), &format!("CLUSTER ADDSLOTSRANGE {slots}"));
        }
        for node in 0..self.servers.len() {
            for other in 0..node {
                expect_ok(self.port(node), &format!("CLUSTER MEET 127.0.0.1 {}", self.port(other)));
            }
        }
        for (replica, primary) in self.replicas() {
            let id = self.cluster_id(primary);
            expect_ok(self.port(replica), &format!("CLUSTER REPLICATE {id}"));
        }
        if self.plan.shares_config() {
            super::shared_config::start(self.port(0));
        }
    }
}

/// Retries a command until the server replies OK.
pub(super) fn expect_ok(port: u16, line: &str) {
    eventually(|| match call_once(port, line).map(|reply| text(&reply)) {
        Some(reply) if reply == "OK" => Ok(()),
        reply => Err(format!("{line} on port {port}: {reply:?}")),
    });
}

pub(super) fn limit_memory(port: u16) {
    let limit = counted_memory(port) + HEADROOM_BYTES;
    expect_ok(port, &format!("CONFIG SET maxmemory {limit}"));
    set_quota(port, Some(HEADROOM_BYTES / 2));
}

/// With [`Feature::DatabaseLimits`], sets a quota that leaves this many bytes free, or removes it.
pub(super) fn set_quota(port: u16, free_bytes: Option<u64>) {
    let line = info(port, "database_0");
    if line.is_empty() || info(port, "tiered_enabled") == "1" {
        return;
    }
    let quota = free_bytes.map_or(0, |free| parse_stat(&line, "used_memory") + free);
    let rate = parse_stat(&line, "rate");
    set_limits(port, &format!("0 evict volatile maxmemory {quota} rate {rate}"));
}

/// Sets the limits of database 0. If database 1 is in use, it gets the same `evict` rule.
pub(super) fn set_limits(port: u16, limits: &str) {
    let limits = match limits.split(' ').nth(2) {
        Some(rule) if !info(port, "database_1").is_empty() => format!("{limits}, 1 evict {rule}"),
        _ => limits.to_owned(),
    };
    // Tabs keep the value in one argument.
    expect_ok(port, &format!("CONFIG SET database-limits {}", limits.replace(' ', "\t")));
}

/// Returns the bytes that count towards `maxmemory`.
pub(super) fn counted_memory(port: u16) -> u64 {
    let bytes =
        |field| eventually(|| info(port, field).parse::<u64>().map_err(|it| it.to_string()));
    bytes("used_memory").saturating_sub(bytes("mem_not_counted_for_evict"))
}

/// Like [`counted_memory`], once the buffers of an idle server have stopped changing.
///
/// The buffer of a backup is exempt at once, but `INFO` sees its allocation up to 100 ms later, so
/// the difference is too low by its size meanwhile. The readings span that time, without a backup.
pub(super) fn settled_memory(port: u16) -> u64 {
    eventually(|| {
        let mut readings = Vec::new();
        for _ in 0..6 {
            let page = text(&call_once(port, "INFO memory").ok_or("the server is down")?);
            let bytes = |name: &str| {
                let value = page.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(':'));
                value.and_then(|it| it.parse::<u64>().ok()).ok_or(format!("INFO lacks {name}"))
            };
            if bytes("mem_temporary_backups")? >= HEADROOM_BYTES / 10 {
                return Err(format!("a backup of port {port} does not end"));
            }
            readings
                .push(bytes("used_memory")?.saturating_sub(bytes("mem_not_counted_for_evict")?));
            std::thread::sleep(Duration::from_millis(25));
        }
        match readings.iter().all(|it| it.abs_diff(readings[0]) < HEADROOM_BYTES / 10) {
            true => Ok(readings[0]),
            false => Err(format!("the memory of port {port} is changing: {readings:?}")),
        }
    })
}

/// Briefly pauses the writes to the primary of a replica that is out of sync. Nothing else slows
/// the clients down for it, and on a busy machine it can replay more slowly than they write.
fn let_replica_catch_up(port: u16) {
    let state = call_once(port, "INFO cluster_info").map(|it| text(&it)).unwrap_or_default();
    if state.contains("cluster_shard_state:out-of-sync")
        && let Ok(primary) = info(port, "master_port").parse()
    {
        println!("  writes pause until port {port} is in sync");
        call_once(primary, "CLIENT PAUSE 1000 WRITE");
        std::thread::sleep(Duration::from_millis(500));
    }
}

fn cluster_is_stable(port: u16) -> Result<(), String> {
    let reply = |line| call_once(port, line).map(|reply| reply.to_string()).unwrap_or_default();
    let state = reply("INFO cluster_info");
    if !state.contains("cluster_state:ok") {
        return Err(format!("the cluster is down on port {port}: {state}"));
    }
    let has_state = |name| state.contains(&format!("cluster_shard_state:{name}"));
    let is_async = !has_state("") || state.contains("cluster_consistency:async");
    if !is_async && !["serving", "in-sync", "standby"].into_iter().any(has_state) {
        return Err(format!("the node on port {port} is not in sync: {state}"));
    }
    // Only the first list has an import that the source has not started yet.
    let jobs = reply("CLUSTER MIGRATION STATUS ALL") + &reply("CLUSTER GETSLOTMIGRATIONS");
    let count = |state: &str| jobs.matches(&format!("\"state\", \"{state}")).count();
    if count("") > ["success", "completed", "failed", "cancel"].map(count).iter().sum() {
        return Err(format!("a slot migration does not end on port {port}: {jobs}"));
    }
    Ok(())
}
