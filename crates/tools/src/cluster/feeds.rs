//! Keeps a node that lacks a change feed from taking over keys whose changes that feed reports.

use super::plan::{Plan, refuse};
use crate::common::Result;
use crate::common::topology::Member;

pub(super) const SETTING: &str = "change-feed";

/// Fails if a node would join, receive slots or be promoted without the feeds of its predecessor. A
/// forced failover is allowed. The setting is not copied, because a restart would lose it.
pub(super) async fn check(members: &[Member], plan: &Plan) -> Result<()> {
    let new = plan.copies.iter().flat_map(|(from, all)| all.iter().map(|to| (*from, *to)));
    let promoted = plan.failovers.iter().filter(|it| it.option.is_none());
    let mut pairs = Vec::from_iter(new);
    pairs.extend(promoted.map(|it| (it.primary, it.replica)));
    pairs.extend(plan.moves.iter().map(|it| (it.source, it.target)));
    for (from, to) in pairs.into_iter().map(|(from, to)| (&members[from], &members[to])) {
        if from.info.feeds().next().is_none() || !to.is_up() {
            continue;
        }
        let wanted = from.node()?.config(SETTING).await?;
        let present = to.node()?.config(SETTING).await?;
        let is_present =
            |feed: &str| present.split("; ").any(|it| selection(it) == selection(feed));
        if let Some(feed) = wanted.split_terminator("; ").find(|feed| !is_present(feed)) {
            return refuse(format!(
                "{} lacks the change feed {feed:?} of {}. Give it the same {SETTING}, or share that \
                 setting",
                to.address, from.address
            ));
        }
    }
    Ok(())
}

/// Returns a definition without the limits of its stream, which `CONFIG GET` lists last.
fn selection(feed: &str) -> &str {
    feed.split_once(" maxlen=").map_or(feed, |(selection, _)| selection)
}
