//! The standby site. See `docs/internals/standby-site.md`.

pub(super) mod status;
pub(super) mod switch;

use std::collections::BTreeSet;

use tsubame_cluster::state::SiteRole;

use super::plan::has_slots;
use crate::common::topology::Member;

/// Returns `true` if all nodes in the zone of `member` have `cluster-replica-no-failover` and no
/// slots, unlike some other node.
pub(super) fn is_standby(members: &[Member], member: &Member) -> bool {
    let is_passive = |it: &Member| !it.allows_failover && !has_slots(it);
    is_passive(member)
        && !member.zone.is_empty()
        && member.info.text("group_name").is_empty()
        && members.iter().filter(|it| it.zone == member.zone).all(is_passive)
        && !members.iter().all(is_passive)
}

pub(super) fn standby_zones(members: &[Member]) -> BTreeSet<&str> {
    members.iter().filter(|it| is_standby(members, it)).map(|it| it.zone.as_str()).collect()
}

/// Returns the zones of the standby site as arguments, if no other node is running. That includes a
/// site whose takeover was interrupted.
pub(super) fn surviving_zones(members: &[Member]) -> Option<String> {
    let running = || members.iter().filter(|it| it.is_up());
    let mut zones = standby_zones(members);
    if running().all(|it| !zones.contains(it.zone.as_str())) {
        let is_activated = |it: &Member| it.info.text("site_role") == SiteRole::Active.name();
        zones = running().filter(|it| is_activated(it)).map(|it| it.zone.as_str()).collect();
        let lost = Vec::from_iter(members.iter().filter(|it| !it.is_up() && has_slots(it)));
        if lost.is_empty() || lost.iter().any(|it| zones.contains(it.zone.as_str())) {
            return None;
        }
    }
    let is_alone = running().all(|it| zones.contains(it.zone.as_str()));
    is_alone.then(|| Vec::from_iter(zones).join(" "))
}
