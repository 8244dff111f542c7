//! CLUSTER subcommands that report the topology and state of the cluster.

use std::net::SocketAddr;

use tsubame_base::protocol::{Args, Reply};
use tsubame_cluster::describe;
use tsubame_cluster::describe::{LinkInfo, Shard, ShardNode, Viewer};
use tsubame_cluster::state::AdminError;

use super::{cluster, cluster_or_group};
use crate::commands::SlotsReplyCache;
use crate::commands::{Arg, Arity, CommandResult, CommandSpec, Cx, Flags, Group, Run};

pub(super) static CLUSTER_INFO: CommandSpec = CommandSpec {
    name: "info",
    summary: "Reports the state and statistics of the cluster.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    tips: &["nondeterministic_output"],
    run: Run::Local(info),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_NODES: CommandSpec = CommandSpec {
    name: "nodes",
    summary: "Lists all nodes known to this node.",
    since: "3.0.0",
    complexity: "O(N) where N is the total number of Cluster nodes",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    tips: &["nondeterministic_output"],
    run: Run::Local(nodes),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_SLOTS: CommandSpec = CommandSpec {
    name: "slots",
    summary: "Lists slot ranges and the nodes that serve them.",
    since: "3.0.0",
    complexity: "O(N) where N is the total number of Cluster nodes",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    tips: &["nondeterministic_output"],
    history: &[
        ("4.0.0", "The reply includes node IDs."),
        ("7.0.0", "Each node has a map of additional addresses."),
        ("9.1.0", "The map of each node includes `availability-zone`."),
    ],
    run: Run::Local(slots),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_SHARDS: CommandSpec = CommandSpec {
    name: "shards",
    summary: "Lists shards with their slots and nodes.",
    since: "7.0.0",
    complexity: "O(N) where N is the total number of cluster nodes",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    tips: &["nondeterministic_output"],
    history: &[("9.1.0", "Each shard includes its `id`, and each node its `availability-zone`.")],
    run: Run::Local(shards),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_LINKS: CommandSpec = CommandSpec {
    name: "links",
    summary: "Lists the cluster bus connections of this node.",
    since: "7.0.0",
    complexity: "O(N) where N is the total number of Cluster nodes",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    flags: Flags::STALE,
    tips: &["nondeterministic_output"],
    run: Run::Local(links),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_REPLICAS: CommandSpec = CommandSpec {
    name: "replicas",
    summary: "Lists the replicas of a primary.",
    since: "5.0.0",
    complexity: "O(N) where N is the number of replicas.",
    group: Group::Cluster,
    arity: Arity::Exactly(3),
    flags: Flags::ADMIN.union(Flags::STALE),
    args: &[Arg::string("node-id")],
    tips: &["nondeterministic_output"],
    run: Run::Local(replicas),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_SLAVES: CommandSpec = CommandSpec {
    name: "slaves",
    summary: "Lists the replicas of a primary.",
    since: "3.0.0",
    complexity: "O(N) where N is the number of replicas.",
    group: Group::Cluster,
    arity: Arity::Exactly(3),
    flags: Flags::ADMIN.union(Flags::STALE),
    args: &[Arg::string("node-id")],
    tips: &["nondeterministic_output"],
    deprecated_since: Some("5.0.0"),
    replaced_by: Some("`CLUSTER REPLICAS`"),
    run: Run::Local(replicas),
    ..CommandSpec::DEFAULT
};

/// Specific to Tsubame. Some clients take any reply to CLUSTER NODES as a sign of cluster mode.
pub(super) static CLUSTER_MEMBERS: CommandSpec = CommandSpec {
    name: "members",
    summary: "Lists the nodes of a replication group in the format of CLUSTER NODES.",
    since: "9.1.0",
    complexity: "O(N) where N is the number of nodes",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    tips: &["nondeterministic_output"],
    run: Run::Local(members),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_MYID: CommandSpec = CommandSpec {
    name: "myid",
    summary: "Returns this node's ID.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    run: Run::Local(my_id),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_MYSHARDID: CommandSpec = CommandSpec {
    name: "myshardid",
    summary: "Returns this node's shard ID.",
    since: "7.2.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    tips: &["nondeterministic_output"],
    run: Run::Local(my_shard_id),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Describes the CLUSTER subcommands.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    run: Run::Local(help),
    ..CommandSpec::DEFAULT
};

fn viewer(cx: &Cx<'_>) -> Viewer {
    let local = cx.client.info.laddr.parse::<SocketAddr>().ok();
    Viewer { kind: cx.client.address_kind(), local_ip: local.map(|it| it.ip().to_canonical()) }
}

fn info(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let text = super::info_text(cx.server, cluster(cx.server)?);
    cx.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

fn nodes(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    cluster(cx.server)?;
    members(cx, args)
}

fn members(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let viewer = viewer(cx);
    let text = cluster_or_group(cx.server)?.with(|cluster, _| describe::nodes(cluster, viewer));
    cx.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

fn my_id(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let id = cluster_or_group(cx.server)?.with(|cluster, _| cluster.myself().id);
    cx.reply.bulk(id.as_bytes());
    Ok(())
}

fn my_shard_id(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let id = cluster_or_group(cx.server)?.with(|cluster, _| cluster.myself().shard);
    cx.reply.bulk(id.as_bytes());
    Ok(())
}

fn replicas(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let viewer = viewer(cx);
    let lines = cluster(cx.server)?.with(|cluster, _| {
        let replicas = cluster.replicas_of(args.at(2))?.iter();
        let lines: Vec<String> =
            replicas.map(|key| describe::node_line(cluster, *key, viewer)).collect();
        Ok::<_, AdminError>(lines)
    })?;
    cx.reply.array(lines.len());
    for line in lines {
        cx.reply.bulk_str(&line);
    }
    Ok(())
}

fn slots(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let (viewer, protocol) = (viewer(cx), cx.reply.version());
    let cache = &cx.server.service::<SlotsReplyCache>();
    let reply = cluster(cx.server)?.read(|cluster| {
        let view = cluster.former_cluster().unwrap_or(cluster);
        cache.get(view, cluster.version(), protocol, describe::slot_shards(view, viewer))
    });
    cx.reply.shared_raw(&reply);
    Ok(())
}

fn shards(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let viewer = viewer(cx);
    let shards =
        cluster(cx.server)?.read(|it| describe::shards(it.former_cluster().unwrap_or(it), viewer));
    cx.reply.array(shards.len());
    // Only Valkey reports the ID of a shard here.
    let has_id = !cx.identity().is_redis();
    for Shard { id, slots, nodes } in shards {
        cx.reply.map(2 + usize::from(has_id));
        cx.reply.bulk_str("slots");
        cx.reply.array(slots.len() * 2);
        for (first, last) in slots {
            cx.reply.int(first.into());
            cx.reply.int(last.into());
        }
        cx.reply.bulk_str("nodes");
        cx.reply.array(nodes.len());
        for node in &nodes {
            write_shard_node(&mut cx.reply, node);
        }
        if has_id {
            cx.reply.bulk_str("id");
            cx.reply.bulk(id.as_bytes());
        }
    }
    Ok(())
}

fn write_shard_node(reply: &mut Reply<'_>, node: &ShardNode) {
    let optional = [
        node.port.is_some(),
        node.tls_port.is_some(),
        node.hostname.is_some(),
        node.availability_zone.is_some(),
    ];
    reply.map(6 + optional.into_iter().filter(|is_present| *is_present).count());
    let text = |reply: &mut Reply<'_>, name: &str, value: &str| {
        reply.bulk_str(name);
        reply.bulk_str(value);
    };
    text(reply, "id", node.id.as_str());
    for (name, port) in [("port", node.port), ("tls-port", node.tls_port)] {
        if let Some(port) = port {
            reply.bulk_str(name);
            reply.int(port.into());
        }
    }
    text(reply, "ip", &node.ip);
    text(reply, "endpoint", &node.endpoint);
    if let Some(hostname) = &node.hostname {
        text(reply, "hostname", hostname);
    }
    text(reply, "role", node.role);
    reply.bulk_str("replication-offset");
    reply.int(node.replication_offset as i64);
    text(reply, "health", node.health);
    if let Some(zone) = &node.availability_zone {
        text(reply, "availability-zone", zone);
    }
}

fn links(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let links = cluster(cx.server)?.with(|cluster, _| describe::links(cluster));
    cx.reply.array(links.len());
    for LinkInfo { direction, node, created, events, buffered } in links {
        cx.reply.map(6);
        cx.reply.bulk_str("direction");
        cx.reply.bulk_str(direction);
        cx.reply.bulk_str("node");
        cx.reply.bulk(node.as_bytes());
        cx.reply.bulk_str("create-time");
        cx.reply.int(created as i64);
        cx.reply.bulk_str("events");
        cx.reply.bulk_str(events);
        cx.reply.bulk_str("send-buffer-allocated");
        cx.reply.len_int(buffered);
        cx.reply.bulk_str("send-buffer-used");
        cx.reply.len_int(buffered);
    }
    Ok(())
}

fn help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cluster(cx.server)?;
    cx.reply.help(&[
        "CLUSTER <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "ADDSLOTS <slot> [<slot> ...]",
        "    Assign unassigned slots to this node.",
        "ADDSLOTSRANGE <first slot> <last slot> [<first slot> <last slot> ...]",
        "    Assign unassigned slot ranges to this node.",
        "BUMPEPOCH",
        "    Give this node the highest config epoch in the cluster.",
        "CONSISTENCY (STRONG|ASYNC|COPIES <count>|VOTERS <node-id> ...|ACCEPT-LOSS|RESET-VOTERS)",
        "    Change the consistency mode of the cluster, or repair a strongly consistent one.",
        "CONSISTENCY (ADDSLOTSRANGE <first slot> <last slot> ...|RESET-CLOCK)",
        "    Take the slots of a lost shard, or give the shard the system clock of this primary.",
        "MEMBERS",
        "    List the nodes of a replication group.",
        "SHARE (USERS|FUNCTIONS|CONFIG <directive> ...)",
        "    Give all nodes the values of this node, and apply later changes to all nodes.",
        "UNSHARE (USERS|FUNCTIONS|CONFIG <directive> ...)",
        "    Apply later changes only to the node that receives them.",
        "COUNT-FAILURE-REPORTS <node-id>",
        "    Count the failure reports for <node-id>.",
        "COUNTKEYSINSLOT <slot>",
        "    Count the keys in <slot>.",
        "DELSLOTS <slot> [<slot> ...]",
        "    Mark the slots as unassigned in this node's view.",
        "DELSLOTSRANGE <first slot> <last slot> [<first slot> <last slot> ...]",
        "    Mark the slot ranges as unassigned in this node's view.",
        "FAILOVER [FORCE|TAKEOVER]",
        "    Promote this replica in a manual failover.",
        "FLUSHSLOT <slot> [ASYNC|SYNC]",
        "    Delete all keys in <slot>.",
        "FLUSHSLOTS",
        "    Unassign all slots of this node.",
        "FORGET <node-id>",
        "    Remove a node from this node's view.",
        "GETKEYSINSLOT <slot> <count>",
        "    List up to <count> keys in <slot>.",
        "INFO",
        "    Report the state and statistics of the cluster.",
        "KEYSLOT <key>",
        "    Compute the hash slot of <key>.",
        "LINKS",
        "    List the cluster bus connections of this node.",
        "MEET <ip> <port> [<bus-port>]",
        "    Start a handshake that adds another node to the cluster.",
        "MYID",
        "    Return this node's ID.",
        "MYSHARDID",
        "    Return this node's shard ID.",
        "NODES",
        "    List all known nodes, one per line:",
        "    <id> <ip:port@bus-port[,hostname]> <flags> <primary> <pings> <pongs> <epoch> <link> <slot> ...",
        "REPLICAS <node-id>",
        "    List the replicas of <node-id>.",
        "REPLICATE (<node-id>|NO ONE)",
        "    Make this node a replica of <node-id>, or stop replicating.",
        "RESET [HARD|SOFT]",
        "    Clear the cluster state of this node (default: soft).",
        "SAVECONFIG",
        "    Write the cluster configuration to disk.",
        "SET-CONFIG-EPOCH <epoch>",
        "    Assign the initial config epoch of a new node.",
        "MIGRATESLOTS SLOTSRANGE <first> <last> [<first> <last> ...] NODE <node-id> [SLOTSRANGE ...]",
        "    Atomically migrate slots and their keys to other nodes.",
        "MIGRATION (IMPORT <first> <last> [<first> <last> ...]|(STATUS|CANCEL) (ALL|ID <task-id>))",
        "    Import slots and their keys from another node, or show or cancel slot migrations.",
        "CANCELSLOTMIGRATIONS",
        "    Cancel the outgoing slot migrations of this node.",
        "GETSLOTMIGRATIONS",
        "    List active and recent slot migrations.",
        "SETSLOT <slot> (IMPORTING <node-id>|MIGRATING <node-id>|STABLE|NODE <node-id>)",
        "    Change the owner or the migration state of <slot>.",
        "SHARDS",
        "    List shards with their slots and nodes.",
        "SITE (ACTIVE|STANDBY|LAG <offset>)",
        "    Save the site of this node, or return for how many milliseconds its log has been longer.",
        "SLOT-MEMORY <first slot> <last slot> [SKIPDB <db> [<db> ...]]",
        "    Measure the memory of the keys in each slot of this shard.",
        "SLOT-STATS (SLOTSRANGE <first slot> <last slot>|ORDERBY <metric> [LIMIT <limit>] [ASC|DESC])",
        "    Report usage statistics for the slots of this shard.",
        "SLOTS",
        "    List slot ranges and the nodes that serve them.",
        "HELP",
        "    Print this help.",
    ]);
    Ok(())
}
