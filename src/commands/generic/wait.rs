//! WAIT and WAITAOF.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::BlockedKind;

use crate::commands::timeout::parse_timeout_ms;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run, TimeoutReply,
    WaitTarget, int_arg,
};
use crate::persistence::Persistence;

/// The timeouts of Redis expire up to this late, and clients depend on that: its replicas confirm
/// an fsync about every 1,003 ms, and Redisson waits for 1,000. They cannot be prompted.
const FOREIGN_REPLICA_GRACE_MS: u64 = 100;

static WAIT: CommandSpec = CommandSpec {
    name: "wait",
    summary: "Blocks until enough replicas have acknowledged this connection's writes.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::Exactly(3),
    flags: Flags::BLOCKING,
    acl: Acl::CONNECTION,
    args: &[Arg::integer("numreplicas"), Arg::integer("timeout")],
    tips: &["request_policy:all_shards", "response_policy:agg_min"],
    run: Run::Local(wait),
    ..CommandSpec::DEFAULT
};

static WAITAOF: CommandSpec = CommandSpec {
    name: "waitaof",
    summary: "Blocks until this connection's writes are fsynced to the local AOF or to those of \
        replicas.",
    since: "7.2.0",
    complexity: "O(1)",
    group: Group::Generic,
    arity: Arity::Exactly(4),
    flags: Flags::BLOCKING,
    acl: Acl::CONNECTION,
    args: &[Arg::integer("numlocal"), Arg::integer("numreplicas"), Arg::integer("timeout")],
    tips: &["request_policy:all_shards", "response_policy:agg_min"],
    run: Run::Local(waitaof),
    ..CommandSpec::DEFAULT
};

fn wait(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if cx.server.replication.is_replica() {
        return Err(CommandError::text(format!(
            "WAIT cannot be used with replica instances. Please also note that {}if a replica is \
             configured to be writable (which is not the default) writes to replicas are just \
             local and are not propagated.",
            cx.identity().select("since Redis 4.0 ", "")
        )));
    }
    let replicas = int_arg(args, 1)?;
    let deadline_ms = parse_timeout_ms(cx, args.at(2))?;
    let target = WaitTarget {
        offset: cx.client.write_offset,
        replicas: replicas.max(0) as u64,
        local: None,
    };
    wait_for_acks(cx, target, deadline_ms)
}

/// Replies immediately if the target is reached. Otherwise blocks until it is, or until the
/// deadline.
fn wait_for_acks(cx: &mut Cx<'_>, target: WaitTarget, deadline_ms: Option<u64>) -> CommandResult {
    if target.is_reached(cx.server)? {
        target.write_reply(cx.server, &mut cx.reply);
    } else {
        if target.local == Some(true) {
            // The log may have been restarted since the client's last write.
            let offset = target.offset.min(cx.server.engine.oplog.end());
            Persistence::of(cx.server).aof.request_sync(offset);
        }
        if target.local.is_some() && target.replicas > 0 {
            cx.server.request_replica_fsync();
        }
        cx.ks.effects.needs_acks |= target.replicas > 0;
        cx.block([], BlockedKind::None, deadline_ms, TimeoutReply::Progress(target));
    }
    Ok(())
}

fn waitaof(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let local = int_arg(args, 1)?;
    if !(0..=1).contains(&local) {
        return Err(CommandError::err("value is out of range, value must between 0 and 1"));
    }
    let replicas = int_arg(args, 2)?;
    if replicas < 0 {
        return Err(CommandError::NotPositive);
    }
    let deadline_ms = parse_timeout_ms(cx, args.at(3))?;
    if cx.server.replication.is_replica() {
        return Err(CommandError::err(
            "WAITAOF cannot be used with replica instances. Please also note that writes to replicas are just local and \
             are not propagated.",
        ));
    }
    let has_grace = replicas > 0 && cx.server.replication.has_foreign_replica();
    let grace_ms = if has_grace { FOREIGN_REPLICA_GRACE_MS } else { 0 };
    let deadline_ms = deadline_ms.map(|it| it.saturating_add(grace_ms));
    let (offset, replicas) = (cx.client.write_offset, replicas as u64);
    wait_for_acks(cx, WaitTarget { offset, replicas, local: Some(local == 1) }, deadline_ms)
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&WAIT, &WAITAOF];
