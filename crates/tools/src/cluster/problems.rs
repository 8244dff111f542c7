//! Finds the degraded states of a cluster, each with its cause and a remedy.

use std::time::Instant;

use tsubame_base::CompactSort;

use super::consistency::{self, NodeState};
use super::plan::has_slots;
use super::{electability, shared_config, site, users, zones};
use crate::common::protection::exposure;
use crate::common::topology::{Cluster, Member, unassigned_slots};
use crate::common::{FeedStats, Info, NOT_ANSWERING, Result};

/// A file system with less space than this counts as full.
const AVAILABLE_BYTES_MIN: u64 = 1 << 20;

/// Clocks that differ by more than this are reported.
const CLOCK_OFFSET_MS_MAX: u64 = 1000;

/// A write to the Raft log that takes longer than this delays failovers noticeably.
const SAVE_MS_MAX: u64 = 1000;

/// Both texts are sentences without their final period.
pub(super) struct Problem {
    pub(super) cause: String,
    pub(super) remedy: String,
}

struct Diagnosis<'a> {
    cluster: &'a Cluster,
    states: &'a [NodeState<'a>],
    /// The address of a reachable node, for the commands in remedies.
    seed: &'a str,
    is_group: bool,
    problems: Vec<Problem>,
}

pub(super) async fn find(cluster: &Cluster, states: &[NodeState<'_>]) -> Result<Vec<Problem>> {
    let seed = states.first().map_or("CLUSTER", |(member, _)| &member.address);
    let is_group = !cluster.group_name().is_empty();
    let mut it = Diagnosis { cluster, states, seed, is_group, problems: Vec::new() };
    if is_forming(cluster, states.iter().map(|(_, state)| state)) {
        let remedy = "Start all of its group-members. If this lasts, their logs have the reason";
        it.add("the group has not formed yet".to_owned(), remedy);
        return Ok(it.problems);
    }
    if let count @ 1.. = unassigned_slots(&cluster.members).len() {
        let recover = it.command("recover", "");
        match is_group {
            true => it.add("the group has no primary".to_owned(), format!("Run {recover}")),
            false => it.add(
                format!("{count} slot(s) have no owner"),
                format!("Run {recover}, or `create` for a new cluster"),
            ),
        }
    }
    cluster.members.iter().filter(|member| has_slots(member)).for_each(|own| it.check_shard(own));
    cluster.members.iter().for_each(|member| it.check_reachable(member));
    cluster.members.iter().for_each(|member| it.check_fault(member));
    for (member, state) in states {
        it.check_electable(member, state);
        it.check_role(member, state);
        it.check_resources(member, state);
    }
    if let Some(member) = cluster.find_disagreeing().await? {
        let subject = it.pick("other owners for some slots", "another primary");
        let cause = format!("{} reports {subject}", member.address);
        it.add(cause, "If this lasts, check that the node reaches the bus ports of the others");
    }
    if let Some(info) = consistency::newest_if_voting(states) {
        it.check_voters(info);
    }
    for Member { address, .. } in site::status::missing_shards(&cluster.members) {
        let remedy = format!(
            "Start its standby replica and let it synchronize, or add one with {}",
            it.command("add-node", "NEW")
        );
        it.add(format!("the standby site lacks the shard of {address}"), remedy);
    }
    it.check_zones();
    it.check_users().await;
    it.check_eviction_rules();
    it.check_eviction_policies().await;
    it.check_feeds().await;
    it.check_clocks().await?;
    Ok(it.problems)
}

/// Returns `true` for a replication group that has never had a primary. `states` are the replies to
/// `CLUSTER INFO`, which are empty for unreachable nodes.
pub(super) fn is_forming<'a>(
    cluster: &Cluster,
    mut states: impl Iterator<Item = &'a Info>,
) -> bool {
    !cluster.group_name().is_empty()
        && states.all(|it| matches!(it.text("cluster_consistency"), "enabling" | ""))
}

impl Diagnosis<'_> {
    /// Chooses the text for a cluster or for a replication group, which has no shards or slots.
    fn pick<'t>(&self, for_cluster: &'t str, for_group: &'t str) -> &'t str {
        if self.is_group { for_group } else { for_cluster }
    }

    /// Returns the command that adds a replica.
    fn add_node_command(&self) -> String {
        self.command("add-node", self.pick("NEW --shards 0", "NEW"))
    }

    fn add(&mut self, cause: String, remedy: impl Into<String>) {
        self.problems.push(Problem { cause, remedy: remedy.into() });
    }

    fn command(&self, name: &str, args: &str) -> String {
        format!("`{}`", format!("tsubame cluster {name} {} {args}", self.seed).trim_end())
    }

    fn state_of(&self, member: &Member) -> Option<&Info> {
        self.states.iter().find(|(it, _)| it.id == member.id).map(|(_, state)| state)
    }

    fn check_shard(&mut self, primary: &Member) {
        let nodes = self.cluster.members.iter().filter(|it| it.shard() == primary.id);
        let (address, running) = (&primary.address, nodes.clone().filter(|it| it.is_up()).count());
        // The state of such a node is unknown, and it has a problem of its own.
        if (primary.is_up() || primary.refuses_login()) && nodes.clone().any(Member::refuses_login)
        {
            return;
        }
        let mut successors =
            nodes.filter(|it| it.id != primary.id && it.is_up() && it.allows_failover);
        let state = self.state_of(primary).map_or("", |it| it.text("cluster_shard_state"));
        let add_replica = format!("add a replica with {}", self.add_node_command());
        let unit = self.pick("shard", "group");
        let has_standby_site = !site::standby_zones(&self.cluster.members).is_empty();
        let (problem, remedy) = match state {
            _ if !primary.is_up() => ("its primary is unreachable", None),
            "down" => ("its primary has restarted, and no node has been elected", None),
            "none" if !consistency::has_leader(self.states) && self.is_strong() => {
                ("its primary has restarted, and cannot reach the voters", None)
            }
            "too-few-copies" => (
                "it has too few in-sync copies to accept writes",
                Some(format!("Start its replicas or restore their network, or {add_replica}")),
            ),
            "waiting" => (
                "its primary is waiting for a replica or for the voters",
                Some("Solve the other problems, or check that it reaches the bus ports of the others".to_owned()),
            ),
            _ if running < 2 => (
                "it has no running replica, so it cannot fail over",
                Some(format!("Start a replica, or {add_replica}")),
            ),
            _ if successors.clone().count() == 0 && has_standby_site => (
                "it has no running replica in the active site, so it cannot fail over",
                Some(format!("Start a replica there, or {add_replica}")),
            ),
            _ if successors.clone().count() == 0 => (
                "its running replicas have cluster-replica-no-failover, so it cannot fail over",
                Some(format!("Clear that setting on a replica, or {add_replica}")),
            ),
            // A replica without a link has a problem of its own.
            _ if primary.info.text("write_copies") == "1" && successors.any(Member::is_replicating) => (
                "it acknowledges writes with one copy, because no replica is in sync",
                Some("If this lasts, check the load and the network of its replicas. Its log has the reason".to_owned()),
            ),
            _ => return,
        };
        // A node that cannot read the metadata does not know whether its copy is complete.
        let may_be_complete = |(member, state): &NodeState<'_>| {
            member.shard() == primary.id
                && !matches!(
                    state.text("cluster_shard_state"),
                    "" | "down" | "out-of-sync" | "standby" | "unconfirmed"
                )
        };
        let is_cut_off =
            !primary.is_up() && consistency::fault_of(self.states, primary.id.as_str()).is_some();
        let remedy = remedy.unwrap_or_else(|| {
            if let Some(remedy) = self.site_remedy() {
                return remedy;
            } else if hangs(primary) {
                return "If no failover follows, make that node answer, or restart it".to_owned();
            } else if self.is_strong() && (is_cut_off || self.states.iter().any(may_be_complete)) {
                return "If no failover follows, solve the other problems".to_owned();
            } else if self.cluster.members.iter().all(|it| it.is_up() || it.shard() != primary.id) {
                return format!("If no failover follows, run {}", self.command("recover", ""));
            }
            format!(
                "If no failover follows, start the nodes of the {unit}. If they are lost, run {}",
                self.command("recover", "")
            )
        });
        self.add(format!("the {unit} of {address} is degraded: {problem}"), remedy);
    }

    /// Returns the remedy for a cluster of which only the standby site is running.
    fn site_remedy(&self) -> Option<String> {
        let zones = site::surviving_zones(&self.cluster.members)?;
        let recover = self.command("recover", &format!("--site {zones}"));
        Some(format!("Start the active site. If it is lost, run {recover}"))
    }

    fn check_electable(&mut self, replica: &Member, state: &Info) {
        let members = &self.cluster.members;
        let has_failed = |it: &&Member| has_slots(it) && (!it.is_up() || it.is_failed);
        let primary = members.iter().filter(has_failed).find(|it| Some(it.id) == replica.primary);
        let Some((primary, reason)) =
            primary.zip(electability::find_obstacle(members, replica, state))
        else {
            return;
        };
        let (old, new) = (&primary.address, &replica.address);
        let is_incomplete = replica.info.text("replica_failover_blocker") == "incomplete";
        let command =
            match self.is_strong() || is_incomplete || !electability::has_majority(members) {
                true => self.command("recover", ""),
                false => self.command("failover", &format!("{old} --to {new} --force")),
            };
        let remedy = self.site_remedy().unwrap_or_else(|| {
            format!(
                "If no other replica takes over, bring {old} back, or accept a loss with {command}"
            )
        });
        self.add(format!("{new} is not elected in place of {old}: {reason}"), remedy);
    }

    fn is_strong(&self) -> bool {
        consistency::newest_if_strong(self.states).is_some()
    }

    fn check_reachable(&mut self, member: &Member) {
        let Err(cause) = &member.node else { return };
        if member.refuses_login() {
            return self.add(
                format!("{} is running, but does not accept the password", member.address),
                "Log in to it with its own password, and give it that of the other nodes with ACL \
                 SETUSER. Then correct its configuration file or its ACL file",
            );
        }
        if member.ip.is_empty() {
            let remove = self.command("remove-node", member.id.as_str());
            let remedy = match self.is_group {
                true => format!(
                    "The group removes it once all other members are in sync. If one is lost, \
                     run {remove}"
                ),
                false => format!("If that node has replaced it, remove it with {remove}"),
            };
            return self
                .add(format!("the address of node {} belongs to another node", member.id), remedy);
        }
        let remedy = match cause.contains("max number of clients") {
            true => "Close idle connections to it, or raise maxclients".to_owned(),
            false if hangs(member) => {
                "Check whether it is suspended, swapping or waiting for its disk, or restart it"
                    .to_owned()
            }
            false if consistency::fault_of(self.states, member.id.as_str()).is_some() => {
                "It is running. Check its disk, and the network to its client port".to_owned()
            }
            false => {
                let remove = self.command("remove-node", member.id.as_str());
                let when = if has_slots(member) { " once it is no longer the primary" } else { "" };
                format!("Start it. If it is lost, remove it with {remove}{when}")
            }
        };
        self.add(format!("{} is unreachable ({cause})", member.address), remedy);
    }

    fn check_fault(&mut self, member: &Member) {
        let mut shard = self.cluster.members.iter().filter(|it| it.shard() == member.shard());
        let (problem, remedy) = match consistency::fault_of(self.states, member.id.as_str()) {
            Some("disk") => {
                ("has a disk that is failing or does not respond", "Free or repair its disk")
            }
            Some("stalled") => {
                ("has a stalled worker", "Check its disk and its log, or restart it")
            }
            Some("client-port") => (
                "has a client port that the other nodes cannot reach",
                "Check the firewall, and the address that it announces",
            ),
            // Otherwise the cause is reported for another node, or for the shard.
            Some("peers")
                if shard.any(|it| {
                    consistency::fault_of(self.states, it.id.as_str()) == Some("none")
                }) =>
            {
                (
                    "reaches too few other nodes",
                    "If this lasts, check that it can connect to their bus ports",
                )
            }
            _ => return,
        };
        self.add(format!("{} {problem}", member.address), remedy);
    }

    fn check_role(&mut self, member: &Member, state: &Info) {
        let info = &member.info;
        let blocker = info.text("replica_promotion_blocker");
        let primary = self.cluster.members.iter().find(|it| Some(it.id) == member.primary);
        let (problem, remedy) = match state.text("cluster_shard_state") {
            _ if member.is_failed => (
                "is reachable, but the cluster considers it failed",
                "If this lasts, check that the other nodes reach its bus port",
            ),
            _ if info.number("loading") == 1 => {
                ("is loading its data", "Wait until it has finished")
            }
            _ if self.is_group && info.text("role") == "master" && !has_slots(member) => (
                "has not joined its group",
                "If this lasts, its log has the reason. A node with other data must start empty",
            ),
            _ if state.text("cluster_state") != "ok" => (
                self.pick("does not serve requests (CLUSTERDOWN)", "does not serve requests"),
                "Solve the other problems. A node that has just started needs a few seconds, and \
                 one that the others have removed needs an empty directory",
            ),
            _ if blocker == "halted" => (
                "has stopped replicating at a command that it cannot apply",
                "Its log names the command and the setting that resolves this",
            ),
            _ if info.number("master_sync_in_progress") == 1 => {
                ("is copying the data of its primary", "Wait until it has finished")
            }
            _ if primary.is_some_and(|primary| member.awaits_snapshot_of(primary)) => (
                "is waiting for the data of its primary",
                "Wait until it has them. The transfer starts after repl-diskless-sync-delay",
            ),
            // With strong consistency, a restarted primary also reports a link that is down.
            _ if member.primary.is_some() && !member.is_replicating() => (
                "is not replicating",
                "Check that its primary is running, and that it reaches the client port of that \
                 node. Its log has the error",
            ),
            "out-of-sync" | "eligible" => (
                "is not in the in-sync set",
                "It returns by itself once it keeps up with its primary. After repeated stalls, \
                 that takes up to eight node timeouts. Check its CPU, disk and network",
            ),
            "unconfirmed" => (
                "has restarted, and no other node has confirmed its data",
                "Start another node with its data. If all are lost, run `tsubame cluster recover`",
            ),
            _ if member.has_open_slots => {
                ("has importing or migrating slots", "Close them with `redis-cli --cluster fix`")
            }
            _ => return,
        };
        self.add(format!("{} {problem}", member.address), remedy);
    }

    fn check_resources(&mut self, member: &Member, state: &Info) {
        let info = &member.info;
        let has_failed = |field| info.text(field) == "err";
        let reaches = |value, limit| (1..=value).contains(&info.number(limit));
        let available = info.text("dir_available_bytes").parse::<u64>();
        let check_disk = "Free or repair its disk. Its log has the error";
        let add_memory = self.pick(
            "Raise maxmemory, delete keys, or add a shard with `tsubame cluster add-node`",
            "Raise maxmemory on every member, or delete keys",
        );
        let findings = [
            (
                available.is_ok_and(|bytes| bytes < AVAILABLE_BYTES_MIN),
                "has a full disk",
                "Free space in the file system of its `dir`",
            ),
            (has_failed("aof_last_write_status"), "cannot write its append-only file", check_disk),
            (
                has_failed("aof_last_bgrewrite_status") && info.number("aof_enabled") == 1,
                "could not rewrite its append-only file",
                "Free or repair its disk, and send it BGREWRITEAOF. Its log has the error",
            ),
            (
                has_failed("rdb_last_bgsave_status"),
                "could not save a snapshot",
                "Free or repair its disk, and send it BGSAVE. Its log has the error",
            ),
            (
                state.number("cluster_metadata_save_ms") > SAVE_MS_MAX,
                "is a voter with a slow disk, which delays failovers",
                "Reduce the load on its disk, or choose others with `tsubame cluster voters`",
            ),
            (
                !member.may_evict()
                    && !member.is_tiered()
                    && reaches(member.counted_bytes(), "maxmemory"),
                "has reached maxmemory and refuses writes",
                add_memory,
            ),
            (
                info.number("tiered_exhausted") == 1,
                "has no room left in memory or in tiered storage",
                add_memory,
            ),
            (info.text("tiered_status") == "failing", "cannot write to tiered storage", check_disk),
            (
                info.number("tiered_archive_failing") == 1,
                "cannot reach its time series archive",
                "Check the object store and its credentials. Its log has the error",
            ),
            (
                info.number("backup_failing") == 1,
                "cannot upload its backup",
                "Check the backup store. INFO backup has the error",
            ),
            (
                reaches(info.number("connected_clients"), "maxclients"),
                "has reached maxclients and refuses connections",
                "Close idle connections to it, or raise maxclients",
            ),
        ];
        for (_, problem, remedy) in findings.into_iter().filter(|finding| finding.0) {
            self.add(format!("{} {problem}", member.address), remedy);
        }
    }

    /// A failover or a redirection would lock a client out, or let a revoked one in.
    async fn check_users(&mut self) {
        // The versions of the shared configuration show which nodes are behind.
        let is_shared = |(_, state): &NodeState<'_>| state.number("cluster_shared_users") == 1;
        if self.is_group || self.states.iter().any(is_shared) {
            return;
        }
        for (open, other) in users::find_open_nodes(self.cluster, |_| true).await {
            self.add(
                format!("{} has no password, but {} has one", open.address, other.address),
                "Give it the password with CONFIG SET requirepass, and add that to its \
                 configuration file",
            );
        }
        for cause in users::find_differences(self.cluster).await {
            self.add(cause, "Give all nodes the same users with ACL SETUSER, or share the users");
        }
    }

    /// A failover or a migration could otherwise expose the keys of a database to eviction.
    fn check_eviction_rules(&mut self) {
        let mut rules = self.states.iter().map(|(it, _)| (&it.address, it.info.eviction_rules()));
        let Some((first, expected)) = rules.next() else { return };
        for (address, own) in rules.filter(|(_, own)| *own != expected) {
            self.add(
                format!("{address} has the eviction rules {own:?}, but {first} has {expected:?}"),
                "Give all nodes the same database-limits, or share that setting",
            );
        }
    }

    /// Beside a cache, the policy may be all that protects a database.
    async fn check_eviction_policies(&mut self) {
        let mut first = None;
        for (member, _) in self.states.iter().filter(|it| !it.0.info.eviction_rules().is_empty()) {
            let Ok(node) = &member.node else { continue };
            let Ok(own) = node.config("maxmemory-policy").await else { continue };
            let (other, expected) = first.get_or_insert_with(|| (&member.address, own.clone()));
            if exposure(&own) != exposure(expected) {
                self.add(
                    format!("{} has the policy {own}, but {other} has {expected}", member.address),
                    "Give all nodes the same maxmemory-policy, or share that setting",
                );
            }
        }
    }

    /// A node reports only the changes that its own definitions select.
    async fn check_feeds(&mut self) {
        let mut first = None;
        for (member, _) in self.states {
            let address = &member.address;
            member.info.feeds().for_each(|feed| self.check_feed(member, &feed));
            let own = match (&member.node, member.info.feeds().next()) {
                (Ok(node), Some(_)) => node.config("change-feed").await.ok(),
                _ => Some(String::new()),
            };
            let Some(own) = own else { continue };
            let (other, expected) = first.get_or_insert_with(|| (address, own.clone()));
            if own != *expected {
                self.add(
                    format!("{address} has the change feeds {own:?}, but {other} has {expected:?}"),
                    "Give all nodes the same change-feed, or share that setting",
                );
            }
        }
    }

    fn check_feed(&mut self, member: &Member, feed: &FeedStats<'_>) {
        let (address, FeedStats { stream, status, error, .. }) = (&member.address, feed);
        match *status {
            "failing" => self.add(
                format!("{address} cannot deliver the change feed {stream}: {error}"),
                "Correct that before the node has to drop changes",
            ),
            // A replica only has a copy of the records of its primary.
            "stalled" if member.primary.is_none() => self.add(
                format!("the change feed {stream} is stalled on {address}"),
                "If this lasts, check that this node and that of the stream accept writes",
            ),
            "full" => self.add(
                format!("the change feed {stream} is full of unacknowledged entries on {address}"),
                "Start or add consumers, or delete unused groups. XINFO GROUPS shows their lag, \
                 and XPENDING what they have not acknowledged",
            ),
            _ => {}
        }
    }

    fn check_zones(&mut self) {
        let strong = consistency::newest_if_strong(self.states);
        let majority = zones::find_majority(&self.cluster.members, strong);
        let Some(majority) = majority.filter(|it| it.is_avoidable) else { return };
        let remedy = match strong {
            Some(_) => {
                format!("Choose voters in three zones with {}", self.command("voters", "NODE..."))
            }
            None => {
                let command = self.command("rebalance", "--by zone");
                format!("Promote replicas in other zones with {command}")
            }
        };
        self.add(majority.cause, remedy);
    }

    fn check_voters(&mut self, newest: &Info) {
        let (states, voters) = (self.states, newest.text("cluster_voters"));
        if self.is_group && newest.number("cluster_shared_version") == 0 {
            let remedy = "If this lasts, the log of the primary has the reason";
            self.add("the members do not share their users yet".to_owned(), remedy);
        }
        let is_shared = !shared_config::names(newest).is_empty();
        let version = if is_shared { newest.number("cluster_shared_version") } else { 0 };
        for (member, state) in states {
            if state.number("cluster_shared_applied_version") < version {
                let cause = format!("{} has not applied the shared configuration", member.address);
                self.add(cause, "If this lasts, its log has the reason");
            }
        }
        let has_leader = consistency::has_leader(states);
        if !has_leader {
            let blocked = if self.is_strong() { "failover" } else { "a change of shared values" };
            let remedy = match consistency::has_running_majority(states) {
                true => {
                    "A majority of them is running. If this lasts, check their disks, and that \
                         they reach each other's bus ports"
                        .to_owned()
                }
                false => self.site_remedy().unwrap_or_else(|| {
                    let recover = self.command("recover", "");
                    format!("Start a majority of the voters. If they are lost, run {recover}")
                }),
            };
            self.add(format!("the voters have no leader, so {blocked} is not possible"), remedy);
        }
        let is_running = |id: &&str| consistency::fault_of(states, id).is_some();
        for id in voters.split_terminator(',').filter(|id| !is_running(id)) {
            let member = self.cluster.members.iter().find(|it| it.id.as_str() == id);
            let remedy = match has_leader {
                _ if member.is_some_and(Member::refuses_login) => "Give it the password",
                _ if member.is_some_and(hangs) => "Make it answer again, or restart it",
                true => "Start it, or remove it. Another node then takes its place",
                false => "Start it",
            };
            self.add(format!("the voter {id} is unavailable"), remedy);
        }
        if let count @ 1..3 = voters.split_terminator(',').count() {
            let remedy = format!("Add nodes with {}", self.add_node_command());
            let unit = self.pick("cluster", "group");
            self.add(format!("the {unit} has only {count} voter(s) instead of three"), remedy);
        }
    }

    /// Compares each system clock with the clock of its shard, and those with each other.
    async fn check_clocks(&mut self) -> Result<()> {
        let (started, mut clocks) = (Instant::now(), Vec::new());
        for (member, state) in self.states {
            let offset_ms: i64 = state.text("cluster_clock_offset_ms").parse().unwrap_or(0);
            if offset_ms.unsigned_abs() > CLOCK_OFFSET_MS_MAX {
                let cause = format!(
                    "the system clock of {} is {} the clock of its {}",
                    member.address,
                    describe_offset(offset_ms),
                    self.pick("shard", "group")
                );
                self.add(
                    cause,
                    "Synchronize the clocks with NTP. If they are correct, send CLUSTER \
                     CONSISTENCY RESET-CLOCK to the primary, which shifts all TTLs",
                );
            }
            let sent_ms = started.elapsed().as_millis() as i64;
            let time: Vec<i64> = member.node()?.call("TIME", &[]).await?;
            if let [seconds, micros] = time[..] {
                // The node's time at `started` is in this range.
                let time_ms = seconds.saturating_mul(1000).saturating_add(micros / 1000);
                let received_ms = started.elapsed().as_millis() as i64;
                clocks.push((time_ms - received_ms, time_ms - sent_ms, *member));
            }
        }
        clocks.compact_sort_by_key(|clock| clock.0);
        let Some(&(low, high, median)) = clocks.get(clocks.len() / 2) else { return Ok(()) };
        for (earliest, latest, member) in clocks {
            let offset_ms = (earliest - high).max(0) + (latest - low).min(0);
            if offset_ms.unsigned_abs() > CLOCK_OFFSET_MS_MAX {
                let (offset, other) = (describe_offset(offset_ms), &median.address);
                let cause = format!("the clock of {} is {offset} that of {other}", member.address);
                self.add(cause, "Synchronize the clocks with NTP");
            }
        }
        Ok(())
    }
}

fn hangs(member: &Member) -> bool {
    member.node.as_ref().is_err_and(|cause| cause.contains(NOT_ANSWERING))
}

fn describe_offset(offset_ms: i64) -> String {
    let direction = if offset_ms > 0 { "ahead of" } else { "behind" };
    format!("{:.1} s {direction}", offset_ms.unsigned_abs() as f64 / 1000.0)
}
