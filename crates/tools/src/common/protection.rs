//! Finds the eviction rules and change feeds that keys would lose on another node. The tools do not
//! copy these settings, because a restart would lose them.

use std::collections::BTreeMap;

use super::{Info, Node, Result, unless_refused};

const LIMITS: &str = "database-limits";
const POLICY: &str = "maxmemory-policy";
const FEEDS: &str = "change-feed";

/// A node, and its `INFO` with at least the sections of [`read_info`].
pub(crate) type Side<'a> = (&'a Node, &'a Info);

/// The node must be a Tsubame server.
pub(crate) async fn read_info(node: &Node) -> Result<Info> {
    Ok(Info::parse(&node.call::<String>("INFO", &["memory", "databases", "feeds"]).await?))
}

/// Describes a setting of `source` that `target` lacks, and the remedies, of which `alternative` is
/// the second. `shared` names the settings that the target is going to receive from the cluster.
pub(crate) async fn find_missing(
    source: Side<'_>,
    target: Side<'_>,
    shared: &[&str],
    alternative: &str,
) -> Result<Option<String>> {
    let describe = |what: String, setting: &str| {
        let (from, to) = (&source.0.address, &target.0.address);
        format!("{to} lacks {what} of {from}. Give it the same {setting}, or {alternative}")
    };
    if let Some((number, policy)) = find_exposed_database(source, target, shared).await? {
        let what = format!("the protection ({policy}) of database {number}");
        return Ok(Some(describe(what, &format!("{LIMITS} and {POLICY}"))));
    } else if shared.contains(&FEEDS) {
        return Ok(None);
    }
    let feed = find_missing_feed(source, target).await?;
    Ok(feed.map(|feed| describe(format!("the change feed {feed:?}"), FEEDS)))
}

/// Returns a database in which the target can evict more keys, and its policy on the source. A
/// source without eviction rules does not count: `maxmemory-policy` alone is a choice for a node.
async fn find_exposed_database<'a>(
    (source_node, source): Side<'a>,
    (target_node, target): Side<'_>,
    shared: &[&str],
) -> Result<Option<(u32, &'a str)>> {
    if source.eviction_rules().is_empty() {
        return Ok(None);
    }
    // A database without limits and keys has no line. The connection is in database 0.
    let mut policies = BTreeMap::from([(0, source.text("maxmemory_policy"))]);
    for number in source.database_stats().into_keys() {
        policies.insert(number, source.database_part(number, "maxmemory_policy"));
    }
    let rules = if shared.contains(&LIMITS) { source } else { target };
    let (node, info) =
        if shared.contains(&POLICY) { (source_node, source) } else { (target_node, target) };
    // Without CONFIG, the policy of database 0 has to stand for the default one.
    let default = unless_refused(node.config(POLICY).await)?;
    let default = default.as_deref().unwrap_or(info.text("maxmemory_policy"));
    Ok(policies.into_iter().find(|&(number, policy)| {
        let theirs = match rules.database_part(number, "evict") {
            "" | "default" => default,
            _ => rules.database_part(number, "maxmemory_policy"),
        };
        exposure(theirs) > exposure(policy)
    }))
}

/// Orders eviction policies by the keys that they can evict.
pub(crate) fn exposure(policy: &str) -> Option<usize> {
    ["noeviction", "volatile", "allkeys"].iter().position(|prefix| policy.starts_with(prefix))
}

async fn find_missing_feed(source: Side<'_>, target: Side<'_>) -> Result<Option<String>> {
    if source.1.feeds().next().is_none() {
        return Ok(None);
    }
    let definitions = async { Ok((source.0.config(FEEDS).await?, target.0.config(FEEDS).await?)) };
    let definitions: Result<(String, String)> = definitions.await;
    let (wanted, present) = match definitions {
        // A node may deny CONFIG. INFO still names the streams.
        Err(error) if error.reply().is_some() => {
            let mut streams = source.1.feeds().map(|feed| feed.stream);
            let missing =
                streams.find(|stream| target.1.feeds().all(|feed| feed.stream != *stream));
            return Ok(missing.map(str::to_owned));
        }
        definitions => definitions?,
    };
    let is_present = |feed: &str| present.split("; ").any(|it| selection(it) == selection(feed));
    Ok(wanted.split_terminator("; ").find(|feed| !is_present(feed)).map(str::to_owned))
}

/// Returns a definition without the limits of its stream, which `CONFIG GET` lists last.
fn selection(feed: &str) -> &str {
    feed.split_once(" maxlen=").map_or(feed, |(selection, _)| selection)
}
