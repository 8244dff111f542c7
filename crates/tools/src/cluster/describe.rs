//! Prints a [`Plan`].

use serde_json::{Value, json};
use tsubame_cluster::state::SiteRole;

use super::plan::{Failover, Move, Plan};
use super::site::switch::SiteChange;
use crate::common::topology::Member;
use crate::common::{Report, describe_slots};

/// Lists the steps of a plan. `shared` has the names of what the cluster shares.
pub(super) fn describe(report: &Report, members: &[Member], plan: &Plan, shared: &[&str]) {
    let name = |at: usize| members[at].address.as_str();
    let step = |text: String, step: Value| {
        report.say(&text);
        report.step(step);
    };
    for Member { address, id, .. } in members.iter().filter(|member| member.is_joining) {
        let id = id.as_str();
        step(format!("Add {address}"), json!({ "action": "add", "node": address, "id": id }));
    }
    for node in plan.detached.iter().map(|at| name(*at)) {
        let text = format!("Detach {node} from its primary");
        step(text, json!({ "action": "detach", "node": node }));
    }
    if let Some((source, targets)) = &plan.copies {
        for &target in targets {
            let (from, node) = (name(*source), name(target));
            let copies_functions = plan.needs_functions(target) && !shared.contains(&"functions");
            let text = match (!shared.contains(&"users"), copies_functions) {
                (true, true) => {
                    format!("Copy the ACL users, and the functions of {from}, to {node}")
                }
                (true, false) => format!("Copy the ACL users to {node}"),
                (false, true) => format!("Copy the functions of {from} to {node}"),
                (false, false) => continue,
            };
            step(text, json!({ "action": "copy", "node": node, "from": from }));
        }
    }
    for (text, details) in site_steps(members, &plan.site_changes, SiteRole::Active) {
        step(text, details);
    }
    for &Failover { primary, replica, .. } in &plan.failovers {
        let (from, node) = (name(primary), name(replica));
        let text = format!("Promote {node} in place of {from}");
        step(text, json!({ "action": "promote", "node": node, "from": from }));
    }
    for (node, from) in plan.replicas.iter().map(|pair| (name(pair.0), name(pair.1))) {
        let text = format!("Make {node} a replica of {from}");
        step(text, json!({ "action": "replicate", "node": node, "from": from }));
    }
    for (node, slots) in plan.assignments.iter().map(|(at, slots)| (name(*at), slots)) {
        let text = format!("Assign {} to {node}", describe_slots(slots));
        step(text, json!({ "action": "assign", "node": node, "slots": slots.ranges() }));
    }
    for Move { source, target, slots } in &plan.moves {
        let (from, node, ranges) = (name(*source), name(*target), slots.ranges());
        let text = format!("Move {} from {from} to {node}", describe_slots(slots));
        step(text, json!({ "action": "move", "node": node, "from": from, "slots": ranges }));
    }
    for Member { address, id, .. } in members.iter().filter(|member| member.is_leaving) {
        let details = json!({ "action": "remove", "node": address, "id": id.as_str() });
        step(format!("Remove {address} ({id})"), details);
    }
    for (text, details) in site_steps(members, &plan.site_changes, SiteRole::Standby) {
        step(text, details);
    }
    if !report.has_steps() {
        report.say("Nothing to change.");
    }
}

/// Returns the text and the details of each change to `role`.
pub(super) fn site_steps(
    members: &[Member],
    changes: &[SiteChange],
    role: SiteRole,
) -> impl Iterator<Item = (String, Value)> {
    changes.iter().filter(move |it| it.is_new && it.role == role).map(move |change| {
        let (node, site) = (&members[change.node].address, role.name());
        let details = json!({ "action": "set-site", "node": node, "site": site });
        (format!("Put {node} into the {site} site"), details)
    })
}
