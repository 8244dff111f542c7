//! TRIMSLOTS, which Redis 8.4+ uses to delete the keys of exported slots and of failed imports.

use tsubame_base::protocol::Args;
use tsubame_cluster::SlotSet;

use super::{cluster, disjoint_ranges};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run, int_arg,
};
use crate::session::ClientFlags;

static TRIMSLOTS: CommandSpec = CommandSpec {
    name: "trimslots",
    summary: "Deletes the keys of slots that this node does not serve.",
    since: "8.4.0",
    complexity: "O(N) for N keys on this node.",
    group: Group::Server,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.union(Flags::ALL_DBS),
    acl: Acl::KEYSPACE.union(Acl::DANGEROUS),
    args: &[Arg::block(
        "ranges",
        &[
            Arg::integer("numranges"),
            Arg::block("slots", &[Arg::integer("startslot"), Arg::integer("endslot")]).multiple(),
        ],
    )
    .token("RANGES")],
    is_irreversible: true,
    run: Run::Exclusive(trim_slots),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&TRIMSLOTS];

fn trim_slots(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    // A replayed command was validated when it first ran, so skip the ownership check. A standalone
    // server can also replicate a cluster node or load its AOF.
    let is_replay = cx.client.flags.intersects(ClientFlags::REPLAY);
    let map = if is_replay { None } else { Some(cluster(cx.server)?.map()) };
    let slots = parse_ranges(args)?;
    if let Some(slot) =
        map.and_then(|map| slots.iter().find(|slot| map.is_owned_by_my_shard(*slot)))
    {
        return Err(CommandError::text(format!("the slot {slot} is served by this node")));
    }
    cx.server.slot_migrations.record_slot_flush(|slot| slots.contains(slot));
    cx.ks.delete_slots(|slot| slots.contains(slot));
    if let Some(cluster) = cx.server.cluster() {
        slots.iter().for_each(|slot| _ = cluster.take_pending_deletion(slot));
    }
    cx.reply.ok();
    Ok(())
}

fn parse_ranges(args: &Args<'_>) -> Result<SlotSet, CommandError> {
    if !args.is(1, "ranges") {
        return Err(CommandError::err("missing ranges argument"));
    }
    if int_arg(args, 2)?.checked_mul(2) != Some(args.len() as i64 - 3) {
        return Err(CommandError::err("invalid number of ranges"));
    }
    disjoint_ranges(&args.from(3)).map(|(_, slots)| slots)
}
