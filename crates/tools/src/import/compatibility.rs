//! Reports what the source uses besides its data: modules, commands, settings and ACL users.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use serde_json::{Map, json};
use tsubame_acl::Catalog;
use tsubame_config::Config;

use super::unless_refused;
use crate::common::{Deployment, Node, Report, Result};

/// The settings that change what an application sees or what survives a restart.
const SETTINGS: &[&str] = &[
    "appendfsync",
    "appendonly",
    "busy-reply-threshold",
    "maxclients",
    "maxmemory",
    "maxmemory-policy",
    "notify-keyspace-events",
    "proto-max-bulk-len",
    "timeout",
    "ts-compaction-policy",
    "ts-duplicate-policy",
    "ts-retention-policy",
];

/// Reports the server's version and modules.
pub(super) async fn report_server(report: &Report, node: &Node) -> Result<()> {
    let info = node.info("server").await?;
    let products = ["Tsubame", "Valkey", "Redis"].into_iter();
    let mut versions =
        products.map(|name| (name, info.text(&format!("{}_version", name.to_lowercase()))));
    let (product, version) = versions.find(|it| !it.1.is_empty()).unwrap_or(("Unknown", ""));
    let text = unless_refused(node.call::<String>("INFO", &["modules"]).await)?.unwrap_or_default();
    let modules =
        text.lines().filter_map(|line| line.strip_prefix("module:name=")?.split(',').next());
    let modules: Vec<&str> = modules.collect();
    report.say(&format!("The source is {product} {version}."));
    if !modules.is_empty() {
        report.say(&format!("Modules: {}", modules.join(", ")));
    }
    report.set("source", json!({ "product": product, "version": version, "modules": modules }));
    Ok(())
}

/// Returns the commands in the statistics of the source that Tsubame lacks, with their calls.
pub(super) async fn missing_commands(
    source: &Deployment,
    catalog: &Catalog,
) -> Result<BTreeMap<String, u64>> {
    let mut calls = source.calls().await?;
    calls.retain(|name, calls| *calls > 0 && catalog.categories_of(name).is_none());
    Ok(calls)
}

/// Reports the settings of the source that Tsubame lacks, and those of [`SETTINGS`] that differ
/// from the target's, or from the defaults.
pub(super) async fn report_settings(
    report: &Report,
    source: &Node,
    target: Option<&Node>,
) -> Result<()> {
    let (defaults, (theirs, is_complete)) = (Config::default(), read_settings(source).await?);
    let ours = match target {
        Some(node) => read_settings(node).await?.0,
        None => {
            SETTINGS.iter().filter_map(|name| Some(entry(name, &defaults.show(name)?))).collect()
        }
    };
    let (side, mut different) =
        (if target.is_some() { "on the target" } else { "by default" }, Map::new());
    // Servers list the flags of notify-keyspace-events in different orders.
    let is_equal = |name, a: &str, b: &str| match name {
        super::feed::SETTING => a.len() == b.len() && a.chars().all(|flag| b.contains(flag)),
        _ => a.eq_ignore_ascii_case(b),
    };
    for &name in SETTINGS {
        if let Some((theirs, ours)) = theirs.get(name).zip(ours.get(name))
            && !is_equal(name, theirs, ours)
        {
            report.say(&format!("Setting {name}: \"{theirs}\" on the source, \"{ours}\" {side}"));
            different.insert(name.to_owned(), json!({ "source": theirs, "target": ours }));
        }
    }
    let names = theirs.keys().map(String::as_str);
    let unknown: Vec<&str> = names.filter(|name| defaults.show(name).is_none()).collect();
    if !unknown.is_empty() {
        report.say(&format!("Settings that Tsubame lacks: {}", unknown.join(", ")));
    }
    if !is_complete {
        report.say("The source denies CONFIG GET, so only the settings in INFO were compared.");
    }
    let settings = json!({ "complete": is_complete, "different": different, "unknown": unknown });
    report.set("settings", settings);
    Ok(())
}

/// Reports the ACL users of the source. They are not copied, so it warns about those that a primary
/// of the target lacks.
pub(super) async fn report_users(
    report: &Report,
    source: &Deployment,
    target: Option<&Deployment>,
) -> Result<()> {
    let (mut names, mut is_complete) = (BTreeSet::new(), true);
    for node in &source.primaries {
        let users = read_users(node).await?;
        is_complete &= users.is_some();
        names.extend(users.into_iter().flatten());
    }
    let mut lists = Vec::new();
    for node in target.iter().flat_map(|target| &target.primaries) {
        lists.push(read_users(node).await?.unwrap_or_default());
    }
    let names = Vec::from_iter(names);
    let mut missing = names.clone();
    missing.retain(|name| {
        name != "default" && (target.is_none() || lists.iter().any(|it| !it.contains(name)))
    });
    report.say(&match is_complete {
        true => format!("ACL users: {}", names.join(", ")),
        false => "The source denies ACL USERS. Create its users on the target.".to_owned(),
    });
    if !missing.is_empty() {
        let missing = missing.join(", ");
        report.warn(format!("ACL users are not copied. Create these on the target: {missing}"));
    }
    report.set("users", json!({ "complete": is_complete, "names": names, "missing": missing }));
    Ok(())
}

/// Returns `None` if the server refuses the command.
async fn read_users(node: &Node) -> Result<Option<Vec<String>>> {
    let names = unless_refused(node.call::<Vec<Bytes>>("ACL USERS", &[]).await)?;
    Ok(names.map(|all| all.iter().map(|it| String::from_utf8_lossy(it).into_owned()).collect()))
}

/// Returns the settings, and `false` if they are only those that `INFO` shows.
async fn read_settings(node: &Node) -> Result<(BTreeMap<String, String>, bool)> {
    let all = node.call::<HashMap<String, Bytes>>("CONFIG GET", &["*"]).await;
    if let Some(all) = unless_refused(all)?.filter(|all| !all.is_empty()) {
        return Ok((all.iter().map(|(name, value)| entry(name, value)).collect(), true));
    }
    let info = node.info("default").await?;
    let appendonly = info.text("aof_enabled").replace('0', "no").replace('1', "yes");
    let shown = ["maxclients", "maxmemory", "maxmemory-policy"]
        .map(|name| entry(name, info.text(&name.replace('-', "_")).as_bytes()));
    let settings = shown.into_iter().chain([("appendonly".to_owned(), appendonly)]);
    Ok((settings.filter(|(_, value)| !value.is_empty()).collect(), false))
}

fn entry(name: &str, value: &[u8]) -> (String, String) {
    (name.to_owned(), String::from_utf8_lossy(value).into_owned())
}
