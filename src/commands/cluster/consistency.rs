//! CLUSTER CONSISTENCY, which manages strong consistency. It is specific to Tsubame.

use std::sync::Arc;

use tsubame_base::protocol::Args;
use tsubame_cluster::{SLOTS, SlotSet};
use tsubame_consensus::Operation;

use super::cluster_or_group;
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Flags, Group, ManualCx, PendingReply,
    Run, int_arg,
};
use crate::server::Server;

pub(super) static CLUSTER_CONSISTENCY: CommandSpec = CommandSpec {
    name: "consistency",
    summary: "Changes the consistency mode of the cluster, or repairs a strongly consistent one.",
    since: "9.1.0",
    complexity: "O(N) where N is the number of nodes",
    group: Group::Cluster,
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::STALE).union(Flags::NO_MULTI),
    args: &[Arg::one_of(
        "action",
        &[
            Arg::pure_token("strong", "STRONG"),
            Arg::pure_token("async", "ASYNC"),
            Arg::integer("count").token("COPIES"),
            Arg::string("node-id").token("VOTERS").multiple(),
            Arg::pure_token("accept-loss", "ACCEPT-LOSS"),
            Arg::block(
                "reset",
                &[
                    Arg::pure_token("reset-voters", "RESET-VOTERS"),
                    Arg::pure_token("keep-failed", "KEEP-FAILED").optional(),
                ],
            ),
            Arg::integer("slot-bound").token("ADDSLOTSRANGE").multiple(),
            Arg::pure_token("reset-clock", "RESET-CLOCK"),
        ],
    )],
    run: Run::Manual(consistency),
    ..CommandSpec::DEFAULT
};

fn consistency(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let server = cx.server;
    cluster_or_group(server)?;
    let (Some(pending_reply), Some(consensus)) = (&mut cx.pending_reply, server.consensus()) else {
        return Err(CommandError::err(
            "CLUSTER CONSISTENCY is not possible in a transaction or a script",
        ));
    };
    PendingReply::start_or_poll(pending_reply, cx.worker, |completion| {
        let (operation, server) = (parse(server, args)?, Arc::clone(server));
        consensus.run(
            operation,
            Box::new(move |result| completion.complete(&server, result.map_err(Into::into))),
        );
        Ok(())
    })?;
    cx.reply.ok();
    Ok(())
}

fn parse(server: &Server, args: &Args<'_>) -> Result<Operation, CommandError> {
    Ok(match (args.at(2).to_ascii_lowercase().as_slice(), args.len()) {
        (b"strong", 3) => Operation::Enable,
        (b"async", 3) => Operation::Disable,
        (b"accept-loss", 3) => Operation::AcceptLoss,
        (b"reset-voters", 3) => Operation::ResetVoters { keeps_failed: false },
        (b"reset-voters", 4) if args.is(3, "keep-failed") => {
            Operation::ResetVoters { keeps_failed: true }
        }
        (b"reset-clock", 3) => Operation::ResetClock,
        (b"addslotsrange", len) if len > 3 && !len.is_multiple_of(2) => {
            let slot = |index| {
                let slot = u16::try_from(int_arg(args, index)?).ok().filter(|slot| *slot < SLOTS);
                slot.ok_or(CommandError::err("Invalid or out of range slot"))
            };
            let mut slots = SlotSet::new();
            for index in (3..len).step_by(2) {
                slots.insert_all(&(slot(index)?..=slot(index + 1)?).collect());
            }
            Operation::AddSlots(slots.into())
        }
        (b"copies", 4) => match int_arg(args, 3)? {
            count @ 1..=16 => Operation::SetCopies(count as usize),
            _ => return Err(CommandError::err("The number of copies must be between 1 and 16")),
        },
        (b"voters", _) => Operation::SetVoters(cluster_or_group(server)?.read(|cluster| {
            let id_at = |index| cluster.lookup_node(args.at(index)).map(|key| cluster.node(key).id);
            (3..args.len()).map(id_at).collect::<Result<_, _>>()
        })?),
        _ => return Err(CommandError::Syntax),
    })
}
