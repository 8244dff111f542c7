//! Gives a new node the ACL users of the cluster, and finds those that differ between nodes.
//!
//! Nodes do not replicate their users, and a primary may have lost its own in a restart. The users
//! of the cluster are therefore those of all primaries together.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::BUS_PROTECTION;
use super::plan::{Plan, refuse};
use crate::common::topology::{Cluster, Member, View};
use crate::common::{Node, Result, Session};

/// Rules that grant nothing, and that only some servers and versions list.
const IMPLIED_RULES: [&str; 3] = ["sanitize-payload", "skip-sanitize-payload", "alldbs"];

/// Part of the error of `ACL SAVE` on a node without `aclfile`.
const NO_ACL_FILE: &str = "not configured to use an ACL file";

/// A role does not accept `reset`.
const ROLE_RESET: [&str; 5] = ["-@all", "resetkeys", "resetchannels", "alldbs", "clearselectors"];

/// The lines of `ACL LIST` by keyword and name. Roles therefore precede the users that need them.
type Users = BTreeMap<(String, String), String>;

/// Returns the users of the primaries with slots. Fails if two of them define a user differently,
/// because either definition may be the outdated one.
pub(super) async fn of_cluster(cluster: &Cluster) -> Result<Users> {
    let mut users = BTreeMap::new();
    for (member, node) in cluster.reachable() {
        // The plan has already assigned slots to the new nodes, so the node itself is asked.
        if View::read(node).await?.members[0].slots.is_empty() {
            continue;
        }
        for (name, line) in list(node).await? {
            match users.entry(name) {
                Entry::Vacant(vacant) => _ = vacant.insert((line, &member.address)),
                Entry::Occupied(known) if rules(&known.get().0) == rules(&line) => {}
                Entry::Occupied(known) => {
                    return refuse(format!(
                        "{} and {} define the ACL {} {} differently. Give it the same rules and \
                         passwords on all primaries",
                        known.get().1,
                        member.address,
                        known.key().0,
                        known.key().1
                    ));
                }
            }
        }
    }
    Ok(users.into_iter().map(|(name, (line, _))| (name, line)).collect())
}

/// Makes `wanted` the users of `target`.
pub(super) async fn copy(session: &Session, wanted: &Users, target: &Node) -> Result<()> {
    let (present, address) = (list(target).await?, &target.address);
    let missing: Vec<_> = wanted.iter().filter(|it| present.get(it.0) != Some(it.1)).collect();
    for ((keyword, name), line) in &missing {
        let (command, reset) = match keyword.as_str() {
            "role" => ("ACL SETROLE", &ROLE_RESET[..]),
            _ => ("ACL SETUSER", &["reset"][..]),
        };
        // The server joins the words of a selector again.
        let mut args = vec![name.as_str()];
        args.extend_from_slice(reset);
        args.extend(line.split(' ').skip(2));
        target.run(command, &args).await?;
    }
    // A node that returns with its old files may have users that were deleted meanwhile.
    for (keyword, extra) in present.keys().rev().filter(|name| !wanted.contains_key(*name)) {
        target.run(if keyword == "role" { "ACL DELROLE" } else { "ACL DELUSER" }, &[extra]).await?;
        let warning =
            format!("deleted the ACL {keyword} {extra} on {address}: the cluster lacks it");
        session.report.warn(warning);
    }
    // `CONFIG` may have been renamed, so the reply has to tell whether the node has a file.
    let has_file = match target.run("ACL SAVE", &[]).await {
        Err(error) if error.reply().is_some_and(|it| it.contains(NO_ACL_FILE)) => false,
        Err(_) if target.config("aclfile").await.is_ok_and(|it| it.is_empty()) => false,
        result => result.map(|()| true)?,
    };
    if !has_file && !missing.is_empty() {
        session.report.warn(format!(
            "{address} has no aclfile and loses the copied ACL users when it restarts. Add them to \
             its configuration file, or run CONFIG REWRITE"
        ));
    }
    Ok(())
}

/// Describes each node whose users differ from those of the first. Skips nodes that deny `ACL LIST`.
pub(super) async fn find_differences(cluster: &Cluster) -> Vec<String> {
    let (mut first, mut differences) = (None, Vec::new());
    for (member, node) in cluster.reachable() {
        let Ok(own) = list(node).await else { continue };
        let (other, expected) = first.get_or_insert_with(|| (&member.address, own.clone()));
        let differs = |name: &&(String, String)| {
            own.get(*name).map(|it| rules(it)) != expected.get(*name).map(|it| rules(it))
        };
        let names = BTreeSet::from_iter(own.keys().chain(expected.keys()).filter(differs));
        if !names.is_empty() {
            let names = Vec::from_iter(names.iter().map(|(_, name)| name.as_str())).join(", ");
            let address = &member.address;
            differences.push(format!("the ACL users of {address} and {other} differ: {names}"));
        }
    }
    differences
}

/// Refuses a plan that joins nodes with and without a password. A copied password would be too
/// late for the bus, and lost at a restart without `aclfile`.
pub(super) async fn check_passwords(cluster: &Cluster, plan: &Plan) -> Result<()> {
    if !cluster.members.iter().any(|member| member.is_joining) {
        return Ok(());
    }
    let is_new_cluster = plan.copies.is_none();
    let open = find_open_nodes(cluster, |it| is_new_cluster || !it.is_joining).await;
    match open.into_iter().find(|(it, _)| is_new_cluster || it.is_joining) {
        Some((open, other)) => refuse(format!(
            "{} has no password, but {} has one. Start both with the same requirepass or ACL users",
            open.address, other.address
        )),
        None => Ok(()),
    }
}

/// Returns each node without a password, and a node with one for which `is_reference` holds. Skips
/// nodes that deny `ACL LIST`.
pub(super) async fn find_open_nodes(
    cluster: &Cluster,
    is_reference: impl Fn(&Member) -> bool,
) -> Vec<(&Member, &Member)> {
    let (mut open, mut reference) = (Vec::new(), None);
    for (member, node) in cluster.reachable() {
        let (Ok(mut users), Ok(state)) = (list(node).await, node.cluster_info().await) else {
            continue;
        };
        let default = users.remove(&("user".into(), "default".into())).unwrap_or_default();
        let flags = rules(&default).0;
        if flags.contains("on") && flags.contains("nopass") && state.text(BUS_PROTECTION).is_empty()
        {
            open.push((member, default));
        } else if reference.is_none() && is_reference(member) {
            reference = Some((member, default));
        }
    }
    let Some((other, expected)) = reference else { return Vec::new() };
    // Only Tsubame reports that a restricted default user without a password is protected.
    open.retain(|(member, default)| member.is_tsubame() || rules(default) != rules(&expected));
    open.into_iter().map(|(member, _)| (member, other)).collect()
}

/// Each line of `ACL LIST` is `user NAME RULE...` or `role NAME RULE...`.
async fn list(node: &Node) -> Result<Users> {
    let lines: Vec<String> = node.call("ACL LIST", &[]).await?;
    let word = |line: &str, at| line.split(' ').nth(at).unwrap_or_default().to_owned();
    let with_name = |line: String| ((word(&line, 0), word(&line, 1)), line);
    Ok(lines.into_iter().map(with_name).collect())
}

/// Returns the rules whose order has no effect, and the others: command rules and selectors.
fn rules(line: &str) -> (BTreeSet<&str>, Vec<&str>) {
    let words = line.split(' ').filter(|rule| !IMPLIED_RULES.contains(rule));
    let mut unordered: Vec<&str> = words.collect();
    // `ACL LIST` prints the flags, passwords and patterns first.
    let first = unordered.iter().position(|rule| rule.starts_with(['+', '-', '(']));
    let ordered = unordered.split_off(first.unwrap_or(unordered.len()));
    (unordered.into_iter().collect(), ordered)
}
