//! CONFIG: reads and changes the configuration at runtime.

use std::sync::Arc;

use tsubame_base::protocol::Args;
use tsubame_cluster::bus::fingerprint;
use tsubame_config::{
    Choice, Config, ProtectedAction, RdbFormat, SetContext, SetError, shareable_name,
};
use tsubame_consensus::{Consensus, Section, SharedConfig};

use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run, SharedCx,
    SharedEdit, Stop, pubsub,
};
use crate::node::cluster::apply_cluster_settings;
use crate::node::shared_config::settings;
use crate::persistence::format::find_problem;
use crate::server::RejectReason;

/// The secrets that no tool for Redis reads. `CONFIG GET` shows only their fingerprints.
const OWN_SECRETS: [&str; 3] =
    ["cluster-bus-secret", "cluster-bus-previous-secret", "sentinel-password"];

/// These directives are kept out of logs, but are no secrets.
const USER_NAMES: [&str; 2] = ["masteruser", "primaryuser"];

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
    shared: Some(SharedEdit { section: shared_section, run: config_set_shared }),
    is_secret: Some(|args, index| {
        index >= 3 && !index.is_multiple_of(2) && Config::is_sensitive(args.at(index - 1))
    }),
    run: Run::Local(config_set),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&CONFIG];

fn config_get(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let patterns: Vec<&[u8]> = args.from(2).iter().collect();
    let mut found = cx.server.config.get(&patterns);
    // Dashboards and exporters ask for `*`, and store the reply.
    let is_named = |name: &[u8]| patterns.iter().any(|it| it.eq_ignore_ascii_case(name));
    found.retain(|(name, _)| {
        !Config::is_sensitive(name) || is_one_of(name, &USER_NAMES) || is_named(name)
    });
    cx.reply.map(found.len());
    for (name, value) in found {
        cx.reply.bulk(&name);
        match is_one_of(&name, &OWN_SECRETS) {
            true => cx.reply.bulk(fingerprint(&value).as_bytes()),
            false => cx.reply.bulk(&value),
        }
    }
    Ok(())
}

fn is_one_of(name: &[u8], names: &[&str]) -> bool {
    names.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes()))
}

fn config_set(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let pairs = pairs(args).ok_or(CommandError::Syntax)?;
    let shares_users = |it: &Arc<Consensus>| it.shared_config().get(Section::Users).is_some();
    if pairs.iter().any(|(name, _)| name.eq_ignore_ascii_case(b"requirepass"))
        && cx.server.consensus().is_some_and(shares_users)
    {
        return Err(CommandError::err(
            "The cluster shares its users. Change the password with ACL SETUSER default.",
        ));
    }
    if cx.server.is_group() {
        check_group_settings(&pairs)?;
    }
    check_rdb_format(cx, &pairs)?;
    pubsub::flush_pending_events(cx);
    let config = &cx.server.config;
    check_databases(config, &pairs)?;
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
    cx.server.interrupt_removed_feeds();
    cx.reply.ok();
    Ok(())
}

fn shared_section(shared: &SharedConfig, args: &Args<'_>) -> Option<Section> {
    let mut names = pairs(args)?.into_iter().filter_map(|(name, _)| shareable_name(name));
    names.any(|name| shared.has_setting(name)).then_some(Section::Settings)
}

fn config_set_shared(cx: &mut SharedCx<'_>, args: &Args<'_>) -> CommandResult {
    let pairs = pairs(args).ok_or(CommandError::Syntax)?;
    let names = pairs.iter().filter_map(|(name, _)| shareable_name(name));
    let names: Vec<_> = names.filter(|name| cx.entries.contains_key(name.as_bytes())).collect();
    if names.is_empty() {
        // The sharing has just ended, so the command starts again as a local one.
        return Err(Stop::Retry.into());
    } else if names.len() < pairs.len() {
        return Err(CommandError::err(
            "One CONFIG SET cannot change both shared and other settings",
        ));
    }
    check_databases(&cx.server.config, &pairs)?;
    // Start from the old values, because `client-output-buffer-limit` can be set in part.
    let (config, _) = settings::decode(cx.entries);
    let result = config.set(&pairs, SetContext::default());
    result.map_err(|error| CommandError::text(error.to_string()))?;
    cx.entries.extend(names.iter().map(|name| settings::encode(&config, name)));
    cx.reply.ok();
    Ok(())
}

/// Refuses a change on one member of a group if a failover must not undo it.
fn check_group_settings(pairs: &[(&[u8], &[u8])]) -> CommandResult {
    let mut names = pairs.iter().filter_map(|(name, _)| shareable_name(name));
    let Some(name) = names.find(|name| matches!(*name, "change-feed" | "database-limits")) else {
        return Ok(());
    };
    let reason = format!(
        "a failover would undo this change, because the group does not share the setting. Send \
         CLUSTER SHARE CONFIG {name} to the primary, and then repeat this command"
    );
    Err(set_error(name, reason))
}

fn check_rdb_format(cx: &Cx<'_>, pairs: &[(&[u8], &[u8])]) -> CommandResult {
    const NAME: &str = "rdb-format";
    let value = pairs.iter().find(|(name, _)| name.eq_ignore_ascii_case(NAME.as_bytes()));
    let format = value.and_then(|(_, value)| {
        RdbFormat::WORDS.iter().find(|(word, _)| value.eq_ignore_ascii_case(word.as_bytes()))
    });
    let Some(&(_, format)) = format else { return Ok(()) };
    find_problem(cx, format)?.map_or(Ok(()), |reason| Err(set_error(NAME, reason)))
}

fn set_error(name: &str, reason: String) -> CommandError {
    CommandError::text(SetError::Failed { name: name.to_owned(), reason }.to_string())
}

/// Checks the values that depend on the databases of this server.
fn check_databases(config: &Config, pairs: &[(&[u8], &[u8])]) -> CommandResult {
    pairs.iter().try_for_each(|(name, value)| {
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        let result = match &*name {
            "change-feed" => config.check_change_feeds(value),
            "database-limits" => config.check_database_limits(value),
            _ => Ok(()),
        };
        result.map_err(|reason| set_error(&name, reason))
    })
}

/// Returns the names and values of `CONFIG SET`, or `None` if a value is missing.
fn pairs<'a>(args: &Args<'a>) -> Option<Vec<(&'a [u8], &'a [u8])>> {
    (2..args.len()).step_by(2).map(|at| Some((args.at(at), args.get(at + 1)?))).collect()
}

fn config_rewrite(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.server.config.rewrite(false).map_err(|error| CommandError::text(error.to_string()))?;
    let local = crate::node::shared_config::LocalConfig::of(cx.server);
    local.record_settings(cx.server);
    if cx.server.config.aclfile.is_empty() {
        local.record_users(cx.server, cx.server.users.all());
    }
    tracing::info!("CONFIG REWRITE executed with success.");
    cx.reply.ok();
    Ok(())
}

fn config_resetstat(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    for stats in &cx.server.workers.stats {
        stats.reset();
    }
    cx.server.workers.latencies.iter().for_each(|histogram| histogram.reset());
    cx.server.workers.reply_waits.reset();
    cx.server.workers.slot_stats.reset();
    cx.server.memory.over_limit_timer.reset();
    cx.server.memory.defrag.timer.reset();
    cx.server.databases.reset_stats();
    cx.server.engine.store.outboxes.reset_stats();
    cx.server.replication.stats.reset();
    cx.server.memory.lazy_free.reset_stats();
    cx.server.scripting.cache.reset_stats();
    cx.server.diagnostics.reset(cx.server.memory.accounting.used());
    if let Some(cluster) = cx.server.cluster() {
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
