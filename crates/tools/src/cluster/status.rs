//! `tsubame cluster status`.

use serde_json::{Value, json};
use tsubame_base::CompactSort;
use tsubame_storage::stats::human_bytes;

use super::consistency::NodeState;
use super::problems::{self, Problem};
use super::{consistency, migrate, placement, site, zones};
use crate::common::topology::{Cluster, Member};
use crate::common::{Error, FeedStats, Result, Session};

const COLUMNS: [&str; 9] =
    ["NODE", "ID", "ROLE", "SLOTS", "KEYS", "MEMORY", "OPS/S", "LAG", "ZONE"];

pub(super) async fn run(session: &Session, address: &str) -> Result<()> {
    let (report, cluster) = (&session.report, Cluster::load(&session.connector, address).await?);
    let mut members: Vec<&Member> = cluster.members.iter().collect();
    let primary_of = |member: &Member| cluster.members.iter().find(|it| it.id == member.shard());
    members.compact_sort_by_key(|member| {
        let first_slot = primary_of(member).and_then(|primary| primary.slots.iter().next());
        (first_slot.unwrap_or(u16::MAX), member.shard(), member.primary.is_some())
    });
    // The offsets are read at slightly different times, so the lag is approximate.
    let lag = |member: &Member| {
        let primary = primary_of(member).filter(|it| it.id != member.id && it.is_up())?;
        let lag = primary.replication_offset().saturating_sub(member.replication_offset());
        member.is_up().then_some(lag)
    };
    report.set("nodes", members.iter().map(|member| to_json(member, lag(member))).collect());
    report.say(&table(members.iter().map(|member| to_row(member, lag(member)))));

    let states = consistency::read_settled_states(&cluster).await?;
    let is_forming = problems::is_forming(&cluster, states.iter().map(|(_, state)| state));
    if consistency::newest_if_voting(&states).is_some() && !is_forming {
        consistency::show(report, &cluster, &states);
    }
    site::status::show(report, &cluster.members).await;
    placement::shared_locations(&cluster.members).for_each(|warning| report.warn(warning));
    zones::warn_if_unavoidable(report, &cluster.members, consistency::newest_if_strong(&states));
    for (member, node) in cluster.reachable() {
        let is_running = migrate::is_running(node).await;
        if is_running.as_ref().is_err_and(|it| it.reply().is_some_and(|it| it.starts_with("BUSY")))
        {
            report.warn(format!("{} is busy with a script", member.address));
        } else if is_running? {
            report.warn(format!("{} is migrating slots", member.address));
        }
    }
    for (member, state) in &states {
        for name in state.text("cluster_overridden_settings").split_terminator(',') {
            let (address, remedy) = (&member.address, tsubame_config::remedy_for_overridden(name));
            report
                .warn(format!("the shared configuration overrides {name} of {address}. {remedy}"));
        }
    }
    describe_open_bus(&states).into_iter().for_each(|warning| report.warn(warning));
    states.iter().flat_map(describe_refused_nodes).for_each(|warning| report.warn(warning));
    // A loss is in the past, and the consumers have a gap, so it leaves the cluster healthy.
    let losses = Vec::from_iter(members.iter().flat_map(|member| describe_feed_losses(member)));
    losses.iter().for_each(|loss| report.say(&format!("Note: {loss}.")));
    report.set("feed_losses", losses.into());
    for member in &members {
        if let count @ 1.. = member.info.number("stale_promotions") {
            report.say(&format!(
                "Note: {} was promoted {count} time(s) while it was not in sync, so acknowledged \
                 writes may be lost. Its log has the offsets.",
                member.address
            ));
        }
    }
    if members.iter().any(|member| member.info.text("wait_for_replicas") == "mixed") {
        report.say(
            "Note: writes do not wait for replicas, because the cluster has a Redis or Valkey \
             server, or an earlier version of Tsubame.",
        );
    }
    let problems = problems::find(&cluster, &states).await?;
    for Problem { cause, remedy } in &problems {
        // The cause can end with the error of a server.
        let cause = cause.trim_end_matches('.');
        report.say(&format!("Problem: {cause}.\n  {remedy}."));
    }
    report.set("problems", problems.iter().map(|it| it.cause.as_str()).collect());
    report.set("remedies", problems.iter().map(|it| it.remedy.as_str()).collect());
    let owners = members.iter().filter(|member| !member.slots.is_empty());
    let keys: u64 = owners.clone().map(|member| member.info.key_count()).sum();
    let (unit, shards) = match cluster.group_name() {
        "" => ("cluster", format!("{} shard(s), ", owners.count())),
        _ => ("group", String::new()),
    };
    let health = if problems.is_empty() { "healthy" } else { "degraded" };
    report
        .say(&format!("The {unit} is {health}: {shards}{} node(s), {keys} key(s).", members.len()));
    match problems.len() {
        0 => Ok(()),
        count => Err(Error::Other(format!("the {unit} has {count} problem(s)"))),
    }
}

/// A migration or an upgrade passes through this state, so it leaves the cluster healthy.
fn describe_open_bus(states: &[NodeState<'_>]) -> Option<String> {
    let having = |values: &[&str]| {
        let nodes = states.iter().filter(|it| values.contains(&it.1.text(super::BUS_PROTECTION)));
        Vec::from_iter(nodes.map(|(member, _)| member.address.as_str())).join(", ")
    };
    let open = having(&["", "none"]);
    // A member stays proven after it has lost its password.
    let has_lost_password = !open.is_empty() && !having(&["password"]).is_empty();
    if having(&["partial", "none"]).is_empty() && !has_lost_password {
        return None;
    }
    let nodes = if open.is_empty() { "a node that is down or has another password" } else { &open };
    Some(format!(
        "the cluster bus is unprotected, because any host can join through {nodes}. It is protected \
         once all nodes run this version of Tsubame with the same password, and with \
         cluster-bus-auth-required yes"
    ))
}

/// Any host can cause this, so it leaves the cluster healthy.
fn describe_refused_nodes((member, state): &NodeState<'_>) -> Vec<String> {
    let describe = |node: &str| {
        let (address, bus_port) = node.split_once('@')?;
        let (ip, port) = address.rsplit_once(':')?;
        Some(format!(
            "{0} has refused the node at {address}, because Redis, Valkey and earlier versions \
             cannot prove the password. If it is your node, send `CLUSTER MEET {ip} {port} \
             {bus_port}` to {0}",
            member.address
        ))
    };
    state.text("cluster_bus_refused_nodes").split(',').filter_map(describe).collect()
}

fn describe_feed_losses(member: &Member) -> impl Iterator<Item = String> {
    member.info.feeds().filter_map(|FeedStats { stream, losses, .. }| {
        let losses = losses.iter().filter(|(_, count)| *count > 0);
        let counts = Vec::from_iter(losses.map(|(name, count)| format!("{name}={count}")));
        let (address, counts) = (&member.address, counts.join(", "));
        (!counts.is_empty())
            .then(|| format!("the change feed {stream} has lost entries on {address} ({counts})"))
    })
}

fn role(member: &Member) -> &'static str {
    if member.primary.is_some() { "replica" } else { "primary" }
}

fn to_json(member: &Member, lag_bytes: Option<u64>) -> Value {
    let if_up = |number: u64| member.is_up().then_some(number);
    json!({
        "address": member.address,
        "id": member.id.as_str(),
        "role": role(member),
        "primary_id": member.primary.map(|id| id.to_string()),
        "slots": member.slots.ranges(),
        "zone": (!member.zone.is_empty()).then_some(&member.zone),
        "is_reachable": member.is_up(),
        "keys": if_up(member.info.key_count()),
        "memory_bytes": if_up(member.info.number("used_memory")),
        "tiered_bytes": member.is_tiered().then(|| member.tiered_bytes()),
        "commands_per_second": if_up(member.info.number("instantaneous_ops_per_sec")),
        "lag_bytes": lag_bytes,
    })
}

fn to_row(member: &Member, lag_bytes: Option<u64>) -> [String; COLUMNS.len()] {
    let (info, is_replica) = (&member.info, member.primary.is_some());
    let state = match () {
        () if member.is_up() => "",
        () if member.refuses_login() => " (no login)",
        () => " (down)",
    };
    [
        format!("{}{}", if is_replica { "  " } else { "" }, member.address),
        member.id.as_str()[..8].to_owned(),
        format!("{}{state}", role(member)),
        if is_replica { String::new() } else { member.slots.len().to_string() },
        if member.is_up() { info.key_count().to_string() } else { String::new() },
        describe_memory(member),
        info.text("instantaneous_ops_per_sec").to_owned(),
        lag_bytes.map_or_else(String::new, |bytes| format!("{bytes}B")),
        member.zone.clone(),
    ]
}

fn describe_memory(member: &Member) -> String {
    let memory = member.info.text("used_memory_human");
    match member.is_tiered() {
        true => format!("{memory} + {} tiered", human_bytes(member.tiered_bytes())),
        false => memory.to_owned(),
    }
}

fn table(rows: impl Iterator<Item = [String; COLUMNS.len()]>) -> String {
    let rows: Vec<_> = [COLUMNS.map(str::to_owned)].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let line = |row: &[String; COLUMNS.len()]| {
        let cells = row.iter().enumerate().map(|(at, cell)| format!("{cell:0$}  ", width(at)));
        format!("{}\n", cells.collect::<String>().trim_end())
    };
    rows.iter().map(line).collect()
}
