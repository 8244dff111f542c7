//! `tsubame cluster status`.

use serde_json::{Value, json};
use tsubame_storage::stats::human_bytes;

use super::{consistency, migrate, placement};
use crate::common::topology::{Cluster, Member, unassigned_slots};
use crate::common::{Error, Result, Session};

const COLUMNS: [&str; 9] =
    ["NODE", "ID", "ROLE", "SLOTS", "KEYS", "MEMORY", "OPS/S", "LAG", "ZONE"];

pub(super) async fn run(session: &Session, address: &str) -> Result<()> {
    let (report, cluster) = (&session.report, Cluster::load(&session.connector, address).await?);
    let mut members: Vec<&Member> = cluster.members.iter().collect();
    let primary_of = |member: &Member| cluster.members.iter().find(|it| it.id == member.shard());
    members.sort_by_key(|member| {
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

    let states = consistency::read_states(&cluster).await?;
    if consistency::newest_if_voting(&states).is_some() {
        consistency::show(report, &cluster, &states);
    }
    placement::shared_locations(&cluster.members).for_each(|warning| report.warn(warning));
    for (member, node) in cluster.reachable() {
        if migrate::is_running(node).await? {
            report.warn(format!("{} is migrating slots", member.address));
        }
    }
    let mut problems = find_problems(&cluster).await?;
    problems.extend(consistency::find_problems(&states));
    problems.iter().for_each(|problem| report.say(&format!("Problem: {problem}.")));
    report.set("problems", problems.clone().into());
    if !problems.is_empty() {
        return Err(Error::Other(format!("the cluster has {} problem(s)", problems.len())));
    }
    let owners = members.iter().filter(|member| !member.slots.is_empty());
    let keys: u64 = owners.clone().map(|member| member.info.key_count()).sum();
    report.say(&format!(
        "The cluster is healthy: {} shard(s), {} node(s), {keys} key(s).",
        owners.count(),
        members.len()
    ));
    Ok(())
}

async fn find_problems(cluster: &Cluster) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    if let count @ 1.. = unassigned_slots(&cluster.members).len() {
        problems.push(format!("{count} slot(s) have no owner"));
    }
    for member in &cluster.members {
        let problem = match &member.node {
            Err(cause) => &format!("is unreachable ({cause})"),
            Ok(_) if member.is_failed => "is reachable, but the cluster considers it failed",
            Ok(node) if !node.is_cluster_ok().await? => "does not serve requests (CLUSTERDOWN)",
            // With strong consistency, a restarted primary also reports a link that is down.
            Ok(_)
                if member.primary.is_some() && member.info.text("master_link_status") == "down" =>
            {
                "is not replicating"
            }
            Ok(_) if member.has_open_slots => "has importing or migrating slots",
            Ok(_) => continue,
        };
        problems.push(format!("{} {problem}", member.address));
    }
    if let Some(member) = cluster.find_disagreeing().await? {
        problems.push(format!("{} reports other owners for some slots", member.address));
    }
    Ok(problems)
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
    [
        format!("{}{}", if is_replica { "  " } else { "" }, member.address),
        member.id.as_str()[..8].to_owned(),
        format!("{}{}", role(member), if member.is_up() { "" } else { " (down)" }),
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
