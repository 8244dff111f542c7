//! Reports the state of the shared configuration, and waits until a new node has it.

use serde_json::json;

use super::consistency::voting_info;
use crate::common::topology::{Cluster, Member};
use crate::common::{Info, Report, Result, Session, wait_for};

/// Returns `users`, `functions` and the names of the settings, as far as they are shared.
pub(super) fn names(info: &Info) -> Vec<&str> {
    let is_shared = |name: &&str| info.number(&format!("cluster_shared_{name}")) == 1;
    let settings = info.text("cluster_shared_settings").split_terminator(',');
    ["users", "functions"].into_iter().filter(is_shared).chain(settings).collect()
}

pub(super) fn show(report: &Report, info: &Info) {
    let names = names(info);
    if !names.is_empty() {
        report.say(&format!("Shared: {}", names.join(", ")));
        report.set("shared", json!(names));
    }
}

/// Returns the `CLUSTER INFO` of a new node, once it uses the shared values if it supports them.
pub(super) async fn wait_until_applied(
    session: &Session,
    cluster: &Cluster,
    member: &Member,
) -> Result<Info> {
    let version = voting_info(cluster).await?.map_or(0, |it| it.number("cluster_shared_version"));
    let (node, is_foreign) = (member.node()?, !member.is_tsubame());
    let goal = format!("{} to apply the shared configuration", member.address);
    wait_for(&goal, session.timeout, async || {
        Ok(is_foreign
            || node.cluster_info().await?.number("cluster_shared_applied_version") >= version)
    })
    .await?;
    node.cluster_info().await
}
