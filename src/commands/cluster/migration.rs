//! CLUSTER MIGRATESLOTS and what belongs to it: slots that change their node at one moment.

use std::sync::Arc;

use super::{cluster, slot_arg};
use crate::cluster::state::Cluster;
use crate::cluster::{ClusterHandle, NodeId, SlotSet};
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run,
};
use crate::migration::slots::{DUPLICATE_IMPORT, Ranges, RedisImport, SlotMove, Stage};
use crate::protocol::{Args, parse_i64, shown};
use crate::server::Server;
use crate::session::ClientFlags;

pub(super) static CLUSTER_CANCELSLOTMIGRATIONS: CommandSpec = CommandSpec {
    name: "cancelslotmigrations",
    summary: "Has the slots stay that are on their way to other nodes.",
    since: "9.0.0",
    complexity: "O(N), where N is the number of slot migration operations being cancelled.",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING).or(Flags::ALL_DBS),
    run: Run::Local(cancel),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_GETSLOTMIGRATIONS: CommandSpec = CommandSpec {
    name: "getslotmigrations",
    summary: "Tells of slots that are on their way, or were lately.",
    since: "9.0.0",
    complexity: "O(N), where N is the number of active slot import and export jobs.",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING),
    run: Run::Local(list),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_MIGRATESLOTS: CommandSpec = CommandSpec {
    name: "migrateslots",
    summary: "Gives slots of this node to others, with all their keys.",
    since: "9.0.0",
    complexity: "O(N) where N is the total number of the slots between all start slot and end slot arguments.",
    group: Group::Cluster,
    arity: Arity::AtLeast(4),
    flags: Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING).or(Flags::ALL_DBS),
    args: &[Arg::block(
        "migration-group",
        &[
            Arg::word("slotsrange-token", "SLOTSRANGE"),
            Arg::block("range", &[Arg::integer("start-slot"), Arg::integer("end-slot")]).multiple(),
            Arg::word("node-token", "NODE"),
            Arg::string("node-id"),
        ],
    )
    .multiple()],
    run: Run::Local(migrate),
    ..CommandSpec::DEFAULT
};

pub(super) static CLUSTER_SYNCSLOTS: CommandSpec = CommandSpec {
    name: "syncslots",
    summary: "What nodes say to each other while slots move.",
    since: "9.0.0",
    complexity: "Depends on subcommand.",
    group: Group::Cluster,
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING),
    is_system: true,
    run: Run::Local(sync),
    ..CommandSpec::DEFAULT
};

fn cancel(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cluster(cx.server)?;
    if !cx.server.migration.slots.cancel() {
        return Err(CommandError::err("No migrations ongoing"));
    }
    cx.reply.ok();
    Ok(())
}

fn list(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cluster(cx.server)?;
    let moves = cx.server.migration.slots.list(cx.server.slot_moves_max());
    let (reply, log_end) = (&mut cx.reply, cx.server.oplog.end());
    reply.array(moves.len());
    for one in moves {
        let ranges: Vec<String> =
            one.ranges.iter().map(|(first, last)| format!("{first}-{last}")).collect();
        let progress = one.progress();
        let texts = [
            ("name", one.name.as_str()),
            ("operation", if one.is_import { "IMPORT" } else { "EXPORT" }),
            ("slot_ranges", &ranges.join(" ")),
            ("target_node", one.target.as_str()),
            ("source_node", one.source.as_str()),
        ];
        // A replica does not say between whom.
        let texts = if one.is_followed { &texts[..3] } else { &texts };
        reply.map(texts.len() + 7);
        for (name, text) in texts {
            reply.bulk_str(name);
            reply.bulk_str(text);
        }
        for (name, seconds) in [
            ("create_time", one.began_s),
            ("last_update_time", progress.changed_s),
            ("last_ack_time", progress.acked_s),
        ] {
            reply.bulk_str(name);
            reply.int(seconds as i64);
        }
        reply.bulk_str("state");
        reply.bulk_str(progress.stage.name());
        reply.bulk_str("message");
        reply.bulk_str(&progress.message);
        // Nothing is copied on write.
        reply.bulk_str("cow_size");
        reply.int(0);
        reply.bulk_str("remaining_repl_size");
        reply.int(progress.left_bytes(log_end) as i64);
    }
    Ok(())
}

/// Whether slots can move at all now.
fn check_role(cluster: &Cluster) -> CommandResult {
    let refusal = match () {
        () if cluster.myself().is_replica() => "Slot migration can only be used on primary nodes.",
        () if !cluster.importing().is_empty() => "Slots are being manually imported",
        () if !cluster.migrating().is_empty() => "Slots are being manually migrated",
        () => return Ok(()),
    };
    Err(CommandError::err(refusal))
}

/// The ranges from `index` on, which is then behind them, and the node that serves them all.
fn ranges(
    cluster: &Cluster,
    args: &Args<'_>,
    index: &mut usize,
) -> Result<(Ranges, NodeId), CommandError> {
    let (mut ranges, mut owner) = (Ranges::new(), None);
    while args.get(*index).and_then(parse_i64).is_some() {
        let first = slot_arg(args, *index)?;
        if *index + 1 >= args.len() {
            return Err(CommandError::err("No end slot for final slot range"));
        }
        let last = slot_arg(args, *index + 1)?;
        if first > last {
            return Err(CommandError::text(format!(
                "Start slot number {first} is greater than end slot number {last}."
            )));
        }
        for slot in first..=last {
            let serves = cluster
                .owner(slot)
                .ok_or_else(|| CommandError::text(format!("Slot {slot} has no node served.")))?;
            if *owner.get_or_insert(serves) != serves {
                return Err(CommandError::err("Requested slots span multiple shards"));
            }
        }
        if let Some((other, end)) = ranges.iter().find(|(a, b)| last >= *a && first <= *b) {
            return Err(CommandError::text(format!(
                "Slot range {first}-{last} overlaps with previous range {other}-{end}."
            )));
        }
        ranges.push((first, last));
        *index += 2;
    }
    match owner {
        Some(owner) => Ok((ranges, cluster.node(owner).id)),
        None => Err(CommandError::err("No slot ranges specified")),
    }
}

fn migrate(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let moves = &cx.server.migration.slots;
    cluster(cx.server)?.with(|cluster, _| {
        check_role(cluster)?;
        cluster.check_data()?;
        let (mut wanted, mut index) = (Vec::<SlotMove>::new(), 2);
        while index < args.len() {
            // `valkey-cli --cluster-use-atomic-slot-migration` (9.1) sends the word with its NUL.
            if !args.is(index, "slotsrange") && !args.is(index, "slotsrange\0") {
                return Err(CommandError::Syntax);
            }
            index += 1;
            let (ranges, owner) = ranges(cluster, args, &mut index)?;
            let me = cluster.myself().id;
            if owner != me {
                return Err(CommandError::err("Slots are not served by this node."));
            }
            let mut slots = ranges.iter().flat_map(|(first, last)| *first..=*last);
            let has_gone = |slot| cluster.have_gone(std::iter::once(slot));
            if let Some(slot) = slots.find(|slot| moves.is_leaving(*slot, has_gone)) {
                return Err(CommandError::text(format!("I am already migrating slot {slot}.")));
            }
            let overlaps = |(a, b): &(u16, u16)| {
                wanted.iter().flat_map(|other| &other.ranges).any(|(c, d)| b >= c && a <= d)
            };
            if ranges.iter().any(overlaps) {
                return Err(CommandError::err("Slot ranges in migrations overlap"));
            }
            if index + 1 >= args.len() || !args.is(index, "node") {
                return Err(CommandError::Syntax);
            }
            let name = args.at(index + 1);
            if name.len() != NodeId::LEN {
                let name = shown(name);
                return Err(CommandError::text(format!("Invalid node name: {name}")));
            }
            let known = NodeId::parse(name).filter(|id| cluster.find(id).is_some());
            let target = known
                .ok_or_else(|| CommandError::text(format!("Unknown node name: {}", shown(name))))?;
            if target == me {
                return Err(CommandError::err("Target node can not be this node."));
            }
            index += 2;
            let name = NodeId::random(&mut rand::rng());
            wanted.push(SlotMove::new(name, false, ranges, (me, target)));
        }
        // Registered under the cluster lock, so that a concurrent command sees these jobs.
        wanted.into_iter().for_each(|one| cx.server.give_slots(one));
        Ok(())
    })?;
    cx.reply.ok();
    Ok(())
}

/// Follows an import of our primary, as reported in the replication stream by Valkey or Redis. A
/// primary follows the imports in its own AOF, to end those that a restart has interrupted.
fn heed(cx: &mut Cx<'_>, args: &Args<'_>) -> Option<()> {
    let server = cx.server;
    let cluster = server.cluster.as_ref().filter(|_| server.follows_imports())?;
    let after = |word: &str| {
        let at = (3..args.len()).find(|index| args.is(*index, word))?;
        args.get(at + 1).map(|value| (at + 1, value))
    };
    if args.is(2, "conf") {
        let RedisImport { name, source, stage, ranges } = RedisImport::parse(after("asm-task")?.1)?;
        if stage != Stage::OnPrimary {
            end_import(server, cluster, &name, stage, b"");
        } else {
            begin_import(server, cluster, name, source, ranges);
        }
    } else if args.is(2, "establish") {
        let (source, (first, _)) = (NodeId::parse(after("source")?.1)?, after("slotsrange")?);
        let slot = |index: usize| args.get(index).and_then(|_| slot_arg(args, index).ok());
        let ranges = (first..).step_by(2).map_while(|at| Some((slot(at)?, slot(at + 1)?)));
        begin_import(server, cluster, NodeId::parse(after("name")?.1)?, source, ranges.collect());
    } else if args.is(2, "finish") {
        let (name, state) = (NodeId::parse(after("name")?.1)?, after("state")?.1);
        let message = after("message").map_or(&b""[..], |it| it.1);
        end_import(server, cluster, &name, Stage::from_logged(state), message);
    }
    Some(())
}

fn begin_import(
    server: &Server,
    cluster: &ClusterHandle,
    name: NodeId,
    source: NodeId,
    ranges: Ranges,
) {
    let moves = &server.migration.slots;
    let open = moves.arriving();
    // A snapshot may announce an import before the stream does. Redis also repeats its records.
    if open.iter().any(|open| open.name == name) {
        return;
    }
    let map = cluster.map();
    // An AOF rewrite gives the name of the job in place of the source, which owns the slots.
    let owner = ranges.first().and_then(|(first, _)| map.owner(*first)).filter(|_| source == name);
    let new = SlotMove::followed(name, ranges, (*owner.unwrap_or(&source), *map.my_id()));
    let slots: SlotSet = new.slots().collect();
    // A primary imports a slot once at a time, so it has lost track of these.
    for stale in open.iter().filter(|open| open.slots().any(|slot| slots.contains(slot))) {
        moves.end_followed(&stale.name, Stage::Failed, b"Superseded by a later import");
    }
    // The primary has already deleted any old keys of these slots.
    new.slots().for_each(|slot| _ = cluster.take_leftover(slot));
    server.note_slot_move(Arc::new(new));
}

fn end_import(
    server: &Server,
    cluster: &ClusterHandle,
    name: &NodeId,
    stage: Stage,
    message: &[u8],
) {
    let Some(ended) = server.migration.slots.end_followed(name, stage, message) else { return };
    if stage != Stage::Done && server.replication.is_replica() {
        // Redis deletes the partial import only afterwards. If this replica is promoted in between,
        // it must delete the keys itself.
        let map = cluster.map();
        cluster.add_leftovers(&ended.slots().filter(|slot| !map.is_of_my_shard(*slot)).collect());
    } else if stage == Stage::Done && !server.persistence.repeats_the_past() {
        let offset = server.oplog.end();
        cluster.note(|cluster, _| cluster.primary_took(&ended.source, ended.slots(), offset));
    }
    server.hide_arriving_slots();
}

/// The first word that another node says; the rest it says elsewhere, once its connection has left the event loop.
fn sync(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if cx.client.flags.has(ClientFlags::LOG) {
        // What is no news of a beginning or an end is between the two nodes.
        _ = heed(cx, args);
        return Ok(());
    }
    let cluster = cluster(cx.server)?;
    if !args.is(2, "establish") {
        let word = String::from_utf8_lossy(args.at(2)).to_uppercase();
        let is_known = [
            "SNAPSHOT-EOF",
            "REQUEST-PAUSE",
            "PAUSED",
            "REQUEST-FAILOVER",
            "FAILOVER-GRANTED",
            "ACK",
        ];
        return Err(match is_known.contains(&word.as_str()) {
            true => CommandError::text(format!(
                "CLUSTER SYNCSLOTS {word} should only be used by slot migration clients"
            )),
            false => CommandError::Syntax,
        });
    }
    let moves = &cx.server.migration.slots;
    let job = cluster.with(|cluster, now| {
        check_role(cluster)?;
        let (mut source, mut name, mut wanted) = (None, None, None);
        let mut index = 3;
        while index < args.len() {
            if args.is(index, "slotsrange") && wanted.is_none() {
                index += 1;
                wanted = Some(ranges(cluster, args, &mut index)?);
                continue;
            }
            let id = args.get(index + 1).and_then(NodeId::parse).ok_or(CommandError::Syntax)?;
            let place = match () {
                () if args.is(index, "source") => &mut source,
                () if args.is(index, "name") => &mut name,
                () => return Err(CommandError::Syntax),
            };
            if place.replace(id).is_some() {
                return Err(CommandError::Syntax);
            }
            index += 2;
        }
        let (Some(source), Some(name), Some((ranges, owner))) = (source, name, wanted) else {
            return Err(CommandError::Syntax);
        };
        let me = cluster.myself().id;
        let mut slots = ranges.iter().flat_map(|(first, last)| *first..=*last);
        let refusal = match () {
            () if cluster.find(&source).is_none() => "Target node does not know the source node",
            () if source == me => "Source node is target node itself",
            () if slots.any(|slot| moves.is_moving(slot, true)) => DUPLICATE_IMPORT,
            () if owner != source || !cluster.is_in_touch(now) => {
                "Target node does not agree about current slot ownership"
            }
            () => return Ok(SlotMove::new(name, true, ranges, (source, me))),
        };
        Err(CommandError::err(refusal))
    })?;
    cx.client.slots_to_take = Some(Arc::new(job));
    cx.client.set_flag(ClientFlags::REPLICA, true);
    Ok(())
}
