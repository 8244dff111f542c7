//! The standby site. See `docs/internals/standby-site.md`.

pub(super) mod status;
pub(super) mod switch;

use std::collections::BTreeSet;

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

/// Returns the zones of the standby site as arguments, if no other node is running.
pub(super) fn surviving_zones(members: &[Member]) -> Option<String> {
    let zones = standby_zones(members);
    let is_alone = members.iter().all(|it| !it.is_up() || zones.contains(it.zone.as_str()));
    is_alone.then(|| Vec::from_iter(zones).join(" "))
}
