//! Reads the state of a cluster from its nodes.

use std::collections::BTreeMap;

use tokio::task::JoinSet;
use tsubame_base::CompactSort;
use tsubame_client::{FromReply, Value};
use tsubame_cluster::{NodeId, SLOTS, SlotSet};

use super::connection::LOGIN_REFUSED;
use super::{Connector, Error, Info, Node, Result, Session, wait_for};

/// The shortest part of a node ID that names a node.
const ID_PREFIX_LEN_MIN: usize = 8;

/// A node, as `CLUSTER NODES` and the node itself describe it.
#[derive(Debug, Clone)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    /// `HOST:PORT`, for messages.
    pub(crate) address: String,
    pub(crate) ip: String,
    hostname: String,
    port: u16,
    pub(crate) bus_port: u16,
    /// The value of `availability-zone`, or an empty string.
    pub(crate) zone: String,
    pub(crate) primary: Option<NodeId>,
    pub(crate) slots: SlotSet,
    /// The cluster suspects or has agreed that the node is down.
    pub(crate) is_failed: bool,
    /// The node does not have `cluster-replica-no-failover`.
    pub(crate) allows_failover: bool,
    /// The node has slots in the importing or migrating state of `CLUSTER SETSLOT`.
    pub(crate) has_open_slots: bool,
    /// The node is not in the cluster yet.
    pub(crate) is_joining: bool,
    /// The plan removes the node.
    pub(crate) is_leaving: bool,
    /// The connection, or the reason why there is none.
    pub(crate) node: Result<Node, String>,
    pub(crate) info: Info,
}

impl Member {
    /// Parses a line of `CLUSTER NODES`.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let fields: Vec<&str> = line.split(' ').collect();
        let [id, endpoint, flags, primary, _, _, _, _, ranges @ ..] = &fields[..] else {
            return None;
        };
        let mut endpoint = endpoint.split(',');
        let (address, bus_port) = endpoint.next()?.split_once('@')?;
        let (ip, port) = address.rsplit_once(':')?;
        let port = port.parse().ok()?;
        let mut slots = SlotSet::new();
        for range in ranges.iter().filter(|range| !range.starts_with('[')) {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let last = last.parse().ok().filter(|last| *last < SLOTS)?;
            slots.insert_all(&(first.parse().ok()?..=last).collect());
        }
        Some(Self {
            id: NodeId::parse(id.as_bytes())?,
            address: join_address(ip, port),
            ip: ip.to_owned(),
            hostname: endpoint.next().unwrap_or_default().to_owned(),
            port,
            bus_port: bus_port.parse().ok()?,
            zone: String::new(),
            primary: NodeId::parse(primary.as_bytes()),
            slots,
            is_failed: flags.split(',').any(|flag| matches!(flag, "fail" | "fail?" | "noaddr")),
            allows_failover: !flags.contains("nofailover"),
            has_open_slots: ranges.iter().any(|range| range.starts_with('[')),
            is_joining: false,
            is_leaving: false,
            node: Err("not connected".to_owned()),
            info: Info::default(),
        })
    }

    pub(crate) fn node(&self) -> Result<&Node> {
        self.node.as_ref().map_err(|cause| Error::Other(cause.clone()))
    }

    /// Returns `true` if the node has answered the tool.
    pub(crate) fn is_up(&self) -> bool {
        !self.info.text("role").is_empty()
    }

    /// Returns `true` if the node is running, but does not accept the user and the password.
    pub(crate) fn refuses_login(&self) -> bool {
        self.node.as_ref().is_err_and(|cause| cause.contains(LOGIN_REFUSED))
    }

    /// Returns `true` if the node has logged in to `primary`, which has yet to send its data.
    pub(crate) fn awaits_snapshot_of(&self, primary: &Self) -> bool {
        primary.info.is_preparing_snapshot_for(&self.ip, self.port)
    }

    /// Returns the ID of the primary of the node's shard.
    pub(crate) fn shard(&self) -> NodeId {
        self.primary.unwrap_or(self.id)
    }

    /// Returns `false` for a Redis or Valkey node, and for one that is down.
    pub(crate) fn is_tsubame(&self) -> bool {
        !self.info.text("tsubame_version").is_empty()
    }

    /// Returns `true` if the replica may be promoted without being named. Redis and Valkey only
    /// report their setting.
    pub(crate) fn may_succeed(&self) -> bool {
        self.allows_failover && matches!(self.info.text("replica_failover_blocker"), "" | "none")
    }

    pub(crate) fn is_replicating(&self) -> bool {
        self.info.text("master_link_status") == "up"
    }

    pub(crate) fn replication_offset(&self) -> u64 {
        self.info.number("master_repl_offset")
    }

    /// Returns the memory that counts towards `maxmemory`.
    pub(crate) fn counted_bytes(&self) -> u64 {
        self.info
            .number("used_memory")
            .saturating_sub(self.info.number("mem_not_counted_for_evict"))
    }

    /// Returns `true` if the node evicts keys of any database at `maxmemory`.
    pub(crate) fn may_evict(&self) -> bool {
        self.info.text("maxmemory_policy") != "noeviction"
            || self.info.number("evictable_databases") > 0
    }

    pub(crate) fn is_tiered(&self) -> bool {
        self.info.number("tiered_enabled") == 1
    }

    /// Returns the bytes of the node's values in tiered storage, or 0 without it.
    pub(crate) fn tiered_bytes(&self) -> u64 {
        self.info.number("tiered_used_bytes")
    }

    /// Describes the node that `node` is connected to, and returns its view of the cluster too.
    async fn describe(node: Node) -> Result<(Self, View)> {
        let view = View::read(&node).await?;
        let mut member = view.members[0].clone();
        member.info = node.info("default").await?;
        // Redis 6 accepts only one section.
        if member.is_tsubame() {
            let sections = ["default", "tiered", "backup", "databases", "feeds"];
            member.info = Info::parse(&node.call::<String>("INFO", &sections).await?);
        }
        member.zone = member.info.text("availability_zone").to_owned();
        // A node learns its address from the first node that contacts it. Until then it reports
        // none, or its end of this connection, which other nodes may not reach behind NAT.
        let is_local_end = view.members.len() == 1 && member.ip != node.peer.ip().to_string() && {
            let client = node.call::<String>("CLIENT", &["INFO"]).await.unwrap_or_default();
            client.replace(['[', ']'], "").contains(&format!(" laddr={}:", member.ip))
        };
        if member.ip.is_empty() || is_local_end {
            member.ip = node.peer.ip().to_string();
        }
        member.address.clone_from(&node.address);
        member.node = Ok(node);
        Ok((member, view))
    }

    /// Connects to the node. Its role and details then come from the node itself.
    async fn connect(mut self, connector: Connector) -> Self {
        // A certificate is more likely to contain the host name than the IP address.
        let uses_hostname = connector.tls.is_some() && !self.hostname.is_empty();
        let address =
            join_address(if uses_hostname { &self.hostname } else { &self.ip }, self.port);
        let own = async { Self::describe(connector.connect(&address).await?).await };
        match own.await {
            Ok((own, _)) if own.id == self.id => {
                return Self { slots: self.slots, is_failed: self.is_failed, ..own };
            }
            Ok(_) => self.node = Err(format!("{address} now belongs to another node")),
            Err(error) => self.node = Err(error.to_string()),
        }
        self
    }

    pub(crate) fn has_name(&self, name: &str) -> bool {
        let addresses = [&self.ip, &self.hostname].map(|host| join_address(host, self.port));
        name == self.address
            || addresses.iter().any(|address| address == name)
            || name.len() >= ID_PREFIX_LEN_MIN && self.id.as_str().starts_with(name)
    }
}

fn join_address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The slots of each primary that has any.
pub(crate) type SlotOwners = BTreeMap<NodeId, SlotSet>;

pub(crate) fn slot_owners(members: &[Member]) -> SlotOwners {
    let owners = members.iter().filter(|member| !member.slots.is_empty());
    owners.map(|member| (member.id, member.slots.clone())).collect()
}

/// Returns the slots that no member serves.
pub(crate) fn unassigned_slots(members: &[Member]) -> SlotSet {
    members.iter().fold((0..SLOTS).collect(), |rest, member| rest.difference(&member.slots))
}

/// Checks that every slot has a reachable owner, and that no manual migration is in progress.
pub(crate) fn check_can_migrate(members: &[Member]) -> Result<()> {
    for member in members {
        if !member.slots.is_empty() && !member.is_up() {
            member.node()?;
        }
        if member.has_open_slots {
            return Err(Error::Other(format!(
                "{} has importing or migrating slots. Close them with `redis-cli --cluster fix`",
                member.address
            )));
        }
    }
    match unassigned_slots(members).len() {
        0 => Ok(()),
        count => Err(Error::Other(format!("{count} slot(s) have no owner"))),
    }
}

/// Returns the zone of each node that `node` knows, by ID.
async fn read_zones(node: &Node) -> Result<BTreeMap<String, String>> {
    type Fields = BTreeMap<String, String>;
    let shards: Vec<BTreeMap<String, Value>> = node.call("CLUSTER SHARDS", &[]).await?;
    let mut zones = BTreeMap::new();
    for nodes in shards.into_iter().filter_map(|mut shard| shard.remove("nodes")) {
        let nodes = Vec::<Fields>::from_reply(nodes).map_err(|it| Error::Other(it.to_string()))?;
        let zone = |mut it: Fields| it.remove("id").zip(it.remove("availability-zone"));
        zones.extend(nodes.into_iter().filter_map(zone));
    }
    Ok(zones)
}

/// The cluster according to one node.
pub(crate) struct View {
    /// The node itself comes first. Nodes in a handshake are omitted.
    pub(crate) members: Vec<Member>,
}

impl View {
    pub(crate) async fn read(node: &Node) -> Result<Self> {
        let text: String = match node.call("CLUSTER NODES", &[]).await {
            Err(error)
                if error.reply().is_some_and(|it| it.contains("cluster support disabled")) =>
            {
                node.call("CLUSTER MEMBERS", &[]).await.map_err(|_| error)?
            }
            result => result?,
        };
        let has_flag =
            |line: &str, flag| line.split(' ').nth(2).is_some_and(|it| it.contains(flag));
        let mut lines: Vec<&str> = text.lines().filter(|it| !has_flag(it, "handshake")).collect();
        lines.compact_sort_by_key(|line| !has_flag(line, "myself"));
        match lines.into_iter().map(Member::parse).collect::<Option<Vec<_>>>() {
            Some(members) if !members.is_empty() => Ok(Self { members }),
            _ => Err(Error::Other(format!("{}: invalid reply to CLUSTER NODES", node.address))),
        }
    }

    pub(crate) fn get(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }
}

/// The nodes of a cluster, with a connection to each that is reachable.
pub(crate) struct Cluster {
    pub(crate) members: Vec<Member>,
}

impl Cluster {
    /// Reads the cluster that the node at `address` belongs to.
    pub(crate) async fn load(connector: &Connector, address: &str) -> Result<Self> {
        let (seed, view) = Member::describe(connector.connect(address).await?).await?;
        let others = view.members.into_iter().skip(1);
        let tasks: JoinSet<_> = others.map(|member| member.connect(connector.clone())).collect();
        let mut members = tasks.join_all().await;
        let is_cluster = seed.is_tsubame() && seed.info.text("group_name").is_empty();
        if is_cluster && !seed.zone.is_empty() && !members.iter().all(Member::is_up) {
            let zones = read_zones(seed.node()?).await?;
            for member in members.iter_mut().filter(|it| !it.is_up()) {
                member.zone = zones.get(member.id.as_str()).cloned().unwrap_or_default();
            }
        }
        members.push(seed);
        members.compact_sort_by(|a, b| (&a.ip, a.port, a.id).cmp(&(&b.ip, b.port, b.id)));
        Ok(Self { members })
    }

    /// Iterates over the reachable nodes that remain in the cluster.
    pub(crate) fn reachable(&self) -> impl Iterator<Item = (&Member, &Node)> {
        let members = self.members.iter().filter(|member| !member.is_leaving);
        members.filter_map(|member| Some((member, member.node.as_ref().ok()?)))
    }

    /// Returns the name of the replication group, or an empty string for a cluster.
    pub(crate) fn group_name(&self) -> &str {
        self.members.iter().find(|it| it.is_up()).map_or("", |it| it.info.text("group_name"))
    }

    /// Returns `true` if the primary of `member` has become a replica itself. The nodes then decide
    /// about the role of `member`.
    pub(crate) fn is_orphan(&self, member: &Member) -> bool {
        self.members.iter().any(|it| Some(it.id) == member.primary && it.primary.is_some())
    }

    /// Returns the primary of a replica, if it is reachable and remains a primary.
    pub(crate) fn reachable_primary_of(&self, replica: &Member) -> Option<&Node> {
        let mut primaries = self.reachable().filter(|(it, _)| it.primary.is_none());
        primaries.find(|(it, _)| Some(it.id) == replica.primary).map(|(_, node)| node)
    }

    /// Returns a node that does not see the slots with the owners in `self.members`.
    pub(crate) async fn find_disagreeing(&self) -> Result<Option<&Member>> {
        let owners = slot_owners(&self.members);
        for (member, node) in self.reachable() {
            if slot_owners(&View::read(node).await?.members) != owners {
                return Ok(Some(member));
            }
        }
        Ok(None)
    }

    /// Returns the index of the member with this address or ID.
    pub(crate) fn find(&self, name: &str) -> Result<usize> {
        self.try_find(name)?.ok_or_else(|| Error::Other(format!("{name} is not in the cluster")))
    }

    fn try_find(&self, name: &str) -> Result<Option<usize>> {
        let mut found = (0..self.members.len()).filter(|at| self.members[*at].has_name(name));
        match (found.next(), found.next()) {
            (first, None) => Ok(first),
            _ => Err(Error::Other(format!("{name} matches several nodes; use a node ID"))),
        }
    }

    /// Returns the index of each node, after adding those that are not members yet. Fails if a node
    /// belongs to another cluster or has keys, which it would lose.
    pub(crate) async fn add_candidates(&mut self, nodes: Vec<Node>) -> Result<Vec<usize>> {
        let mut indexes = Vec::new();
        for node in nodes {
            let (own, view) = Member::describe(node).await?;
            let position = |id| self.members.iter().position(|member| member.id == id);
            let refuse = |problem| Err(Error::Other(format!("{} {problem}", own.address)));
            let index = position(own.id).unwrap_or(self.members.len());
            // A new member of a group joins by itself, possibly since the members were read.
            let has_group_data = !self.group_name().is_empty()
                && (own.info.text("master_link_status") == "up"
                    || own.info.text("master_sync_in_progress") == "1");
            if indexes.contains(&index) {
                return refuse("is listed twice");
            } else if let Some(known) = self.members.get(index) {
                self.members[index] = Member { slots: known.slots.clone(), ..own };
            } else if own.info.text("group_name") != self.group_name() {
                return refuse("has another group-name than the other nodes");
            } else if slot_owners(&view.members).into_keys().any(|id| position(id).is_none()) {
                return refuse("has slots or belongs to another cluster");
            } else if own.info.key_count() > 0 && !has_group_data {
                return refuse("is not empty");
            } else {
                self.members.push(Member { is_joining: true, ..own });
            }
            indexes.push(index);
        }
        Ok(indexes)
    }

    /// Returns the indexes of the nodes to remove. This includes a node that the cluster has
    /// already forgotten, but that still needs to be reset.
    pub(crate) async fn find_departing(
        &mut self,
        session: &Session,
        names: &[String],
    ) -> Result<Vec<usize>> {
        let mut indexes = Vec::new();
        for name in names {
            if let Some(index) = self.try_find(name)? {
                indexes.push(index);
                continue;
            }
            let own = async { Member::describe(session.connector.connect(name).await?).await };
            let position = |id| self.members.iter().position(|member| member.id == id);
            match own.await {
                Ok((own, _)) if position(own.id).is_some() => indexes.extend(position(own.id)),
                Ok((own, view))
                    if own.slots.is_empty()
                        && view.members.iter().any(|member| position(member.id).is_some()) =>
                {
                    indexes.push(self.members.len());
                    self.members.push(own);
                }
                _ => session.report.warn(format!("{name} is not in the cluster")),
            }
        }
        Ok(indexes)
    }
}

/// Connects to nodes, and waits for those that have not started yet.
pub(crate) async fn connect_all(session: &Session, addresses: &[String]) -> Result<Vec<Node>> {
    let mut nodes = Vec::new();
    for address in addresses {
        let mut is_reported = false;
        wait_for(&format!("{address} to accept connections"), session.timeout, async || {
            match session.connector.connect(address).await {
                Ok(node) => nodes.push(node),
                Err(error @ Error::Unreachable { .. }) => {
                    if !std::mem::replace(&mut is_reported, true) {
                        session.report.say(&format!("Waiting for {error}"));
                    }
                    return Ok(false);
                }
                Err(error) => return Err(error),
            }
            Ok(true)
        })
        .await?;
    }
    Ok(nodes)
}

/// Returns the address of the first node that knows the most of an existing cluster.
pub(crate) async fn find_seed(nodes: &[Node]) -> Result<String> {
    let mut best = ((0, 0), String::new());
    for node in nodes {
        let members = View::read(node).await?.members;
        let knowledge = (SLOTS - unassigned_slots(&members).len(), members.len());
        if knowledge > best.0 {
            best = (knowledge, node.address.clone());
        }
    }
    Ok(best.1)
}

/// Returns a reachable member without slots, for tests of the planning code.
#[cfg(test)]
pub(crate) fn test_member(number: usize, ip: &str, zone: &str) -> Member {
    let line = format!("{number:040x} {ip}:{number}@1 master - 0 0 0 connected");
    let member = Member::parse(&line).expect("a valid line");
    Member { zone: zone.to_owned(), info: Info::parse("role:master"), ..member }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_with_ipv6_address_and_open_slot_is_parsed() {
        let id = "a".repeat(40);
        let line =
            format!("{id} ::1:7000@17000,db1 master,fail? - 0 0 1 connected 0-2 9 [3-<-{id}]");
        let member = Member::parse(&line).expect("a valid line");
        assert_eq!(member.slots.ranges(), [(0, 2), (9, 9)]);
        assert!(member.is_failed && member.has_open_slots && member.primary.is_none());
        assert!(["[::1]:7000", "db1:7000", "aaaaaaaa"].iter().all(|name| member.has_name(name)));
        assert!(!member.has_name("aaaa"));
        assert!(Member::parse(&line.replace(" 9 ", " 16384 ")).is_none());
    }
}
