//! CONFIG: reads and changes the configuration at runtime.

use tsubame_base::protocol::Args;
use tsubame_config::{ProtectedAction, SetContext, SetError};

use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run, pubsub,
};
use crate::node::cluster::apply_cluster_settings;
use crate::server::RejectReason;

static CONFIG: CommandSpec = CommandSpec {
    name: "config",
    summary: "Groups the configuration subcommands.",
    since: "2.0.0",
    complexity: "Depends on subcommand.",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    subcommands: &[&CONFIG_GET, &CONFIG_HELP, &CONFIG_RESETSTAT, &CONFIG_REWRITE, &CONFIG_SET],
    ..CommandSpec::DEFAULT
};

static CONFIG_GET: CommandSpec = CommandSpec {
    name: "get",
    summary: "Returns the values of the directives that match the patterns.",
    since: "2.0.0",
    complexity: "O(N) when N is the number of configuration parameters provided",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::string("parameter").multiple()],
    history: &[("7.0.0", "Accepts multiple patterns.")],
    run: Run::Local(config_get),
    ..CommandSpec::DEFAULT
};

static CONFIG_HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Lists the subcommands and their usage.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    run: Run::Local(config_help),
    ..CommandSpec::DEFAULT
};

static CONFIG_RESETSTAT: CommandSpec = CommandSpec {
    name: "resetstat",
    summary: "Resets the statistics that INFO reports.",
    since: "2.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
    run: Run::Local(config_resetstat),
    ..CommandSpec::DEFAULT
};

static CONFIG_REWRITE: CommandSpec = CommandSpec {
    name: "rewrite",
    summary: "Writes the current configuration to the configuration file.",
    since: "2.8.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
    run: Run::Local(config_rewrite),
    ..CommandSpec::DEFAULT
};

static CONFIG_SET: CommandSpec = CommandSpec {
    name: "set",
    summary: "Sets one or more directives atomically.",
    since: "2.0.0",
    complexity: "O(N) when N is the number of configuration parameters provided",
    group: Group::Server,
    arity: Arity::AtLeast(4),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    args: &[Arg::block("data", &[Arg::string("parameter"), Arg::string("value")]).multiple()],
    tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
    history: &[("7.0.0", "Accepts multiple directives.")],
    run: Run::Local(config_set),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&CONFIG];

fn config_get(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let patterns: Vec<&[u8]> = args.from(2).iter().collect();
    let found = cx.server.config.get(&patterns);
    cx.reply.map(found.len());
    for (name, value) in found {
        cx.reply.bulk(&name);
        cx.reply.bulk(&value);
    }
    Ok(())
}

fn config_set(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    let items: Vec<&[u8]> = args.from(2).iter().collect();
    let pairs: Vec<(&[u8], &[u8])> = items.chunks(2).map(|pair| (pair[0], pair[1])).collect();
    pubsub::flush_pending_events(cx);
    let config = &cx.server.config;
    let protected: ProtectedAction = config.enable_protected_configs.get();
    let loading = cx.server.status.is_rejecting(RejectReason::Loading);
    let context = SetContext { protected_allowed: protected.allows(cx.client.is_local()), loading };
    config.set(&pairs, context).map_err(|error| match error {
        SetError::Loading => {
            CommandError::Raw("LOADING The server is loading the dataset in memory".to_owned())
        }
        other => CommandError::text(other.to_string()),
    })?;
    apply_cluster_settings(cx.server);
    cx.reply.ok();
    Ok(())
}

fn config_rewrite(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.server.config.rewrite(false).map_err(|error| CommandError::text(error.to_string()))?;
    tracing::info!("CONFIG REWRITE executed with success.");
    cx.reply.ok();
    Ok(())
}

fn config_resetstat(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    for stats in &cx.server.workers.stats {
        stats.reset();
    }
    cx.server.memory.over_limit_timer.reset();
    cx.server.memory.defrag.timer.reset();
    cx.server.replication.stats.reset();
    cx.server.memory.lazy_free.reset_stats();
    cx.server.scripting.cache.reset_stats();
    cx.server.diagnostics.reset(cx.server.memory.accounting.used());
    if let Some(cluster) = &cx.server.cluster {
        cluster.with(|cluster, _| cluster.reset_stats());
    }
    cx.reply.ok();
    Ok(())
}

fn config_help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    super::write_help(
        &mut cx.reply,
        "CONFIG",
        &[
            "GET <pattern>",
            "    Return the values of the directives that match the glob-style <pattern>.",
            "SET <directive> <value>",
            "    Set a directive to <value>.",
            "RESETSTAT",
            "    Reset the statistics that INFO reports.",
            "REWRITE",
            "    Write the current configuration to the configuration file.",
        ],
    );
    Ok(())
}
