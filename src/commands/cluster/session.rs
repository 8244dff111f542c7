//! Commands that set the cluster flags of a client: ASKING, READONLY and READWRITE.

use tsubame_base::protocol::Args;

use super::cluster;
use crate::commands::{
    Acl, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run,
};
use crate::session::ClientFlags;

static ASKING: CommandSpec = CommandSpec {
    name: "asking",
    summary: "Allows the next command to access a slot that is being imported.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::Exactly(1),
    flags: Flags::FAST,
    acl: Acl::CONNECTION,
    keeps_flags: ClientFlags::ASKING,
    run: Run::Local(asking),
    ..CommandSpec::DEFAULT
};

static READONLY: CommandSpec = CommandSpec {
    name: "readonly",
    summary: "Allows this connection to read from a cluster replica.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::Exactly(1),
    flags: Flags::LOADING.union(Flags::STALE).union(Flags::FAST),
    acl: Acl::CONNECTION,
    run: Run::Local(readonly),
    ..CommandSpec::DEFAULT
};

static READWRITE: CommandSpec = CommandSpec {
    name: "readwrite",
    summary: "Turns off READONLY mode for this connection.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::Exactly(1),
    flags: Flags::LOADING.union(Flags::STALE).union(Flags::FAST),
    acl: Acl::CONNECTION,
    run: Run::Local(readwrite),
    ..CommandSpec::DEFAULT
};

fn asking(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cluster(cx.server)?;
    cx.client.set_flag(ClientFlags::ASKING, true);
    cx.reply.ok();
    Ok(())
}

fn readonly(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    set_readonly(cx, true)
}

fn readwrite(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    set_readonly(cx, false)
}

fn set_readonly(cx: &mut Cx<'_>, is_readonly: bool) -> CommandResult {
    // Redis accepts these commands only in a cluster. Elsewhere, they have an effect only for the
    // clients that have asked for redirections.
    let has_effect =
        cx.server.is_cluster() || cx.client.flags.intersects(ClientFlags::CAPA_REDIRECT);
    if cx.identity().is_redis() && !has_effect {
        return Err(CommandError::err("This instance has cluster support disabled"));
    }
    cx.client.set_flag(ClientFlags::READONLY, is_readonly);
    cx.reply.ok();
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&ASKING, &READONLY, &READWRITE];
