//! Decides how to recover, without I/O. Nodes are identified by their index in the cluster.

use serde_json::json;
use tsubame_base::CompactSort;
use tsubame_cluster::SlotSet;
use tsubame_cluster::state::SiteRole;

use super::history::History;
use crate::cluster::describe::site_steps;
use crate::cluster::plan::{assign_lost_slots, has_slots, refuse, select};
use crate::cluster::site::switch::{SiteChange, plan_roles};
use crate::common::topology::{Member, unassigned_slots};
use crate::common::{Info, Report, Result, describe_slots};

/// What the reachable nodes report. Each list has an entry for every member.
pub(super) struct Survey {
    /// `CLUSTER INFO`.
    pub(super) states: Vec<Info>,
    /// A name that is the same for the nodes of a shard, even if they disagree about its primary.
    pub(super) shards: Vec<String>,
    pub(super) is_strong: bool,
    /// The cluster depends on its voters, and they have no leader.
    pub(super) has_lost_voters: bool,
}

/// The steps of a recovery, in order. The nodes to forget are marked as leaving.
#[derive(Debug, Default)]
pub(super) struct Recovery {
    /// Empty unless a standby site takes over.
    pub(super) site_changes: Vec<SiteChange>,
    pub(super) resets_voters: bool,
    pub(super) takeovers: Vec<Takeover>,
    pub(super) assignments: Vec<(usize, SlotSet)>,
    /// What the steps lose or may lose, as sentences.
    pub(super) losses: Vec<String>,
}

/// A shard that needs a new primary.
#[derive(Debug)]
pub(super) struct Takeover {
    /// The reachable nodes of the shard.
    pub(super) nodes: Vec<usize>,
    /// The one with the best copy.
    pub(super) chosen: usize,
}

/// `site` has the zones of the standby site that takes over, if any. The lost nodes then stay members.
pub(super) fn plan(members: &mut [Member], survey: &Survey, site: &[String]) -> Result<Recovery> {
    let mut recovery = Recovery { resets_voters: survey.has_lost_voters, ..Recovery::default() };
    if survey.has_lost_voters && site.is_empty() {
        members.iter_mut().for_each(|member| member.is_leaving = !member.is_up());
    }
    let (mut lost, mut has_orphans) = (unassigned_slots(members), false);
    let mut nodes: Vec<usize> = (0..members.len()).collect();
    nodes.compact_sort_by_key(|at| &survey.shards[*at]);
    for shard in nodes.chunk_by(|a, b| survey.shards[*a] == survey.shards[*b]) {
        let (up, down): (Vec<usize>, Vec<usize>) =
            shard.iter().partition(|at| members[**at].is_up());
        let owner = shard.iter().map(|at| &members[*at]).find(|member| has_slots(member));
        let needs_primary = match survey.is_strong {
            true => !up
                .iter()
                .any(|at| leads(&survey.states[*at]) || members[*at].info.text("role") == "master"),
            false => owner.is_some_and(|owner| !owner.is_up()),
        };
        if let Some(owner) = owner.filter(|_| up.is_empty()) {
            lost.insert_all(&owner.slots);
            down.iter().for_each(|at| members[*at].is_leaving = true);
        } else if needs_primary && !up.is_empty() {
            has_orphans |= owner.is_none();
            recovery.add_takeover(members, survey, up, &down)?;
        }
    }
    // An interrupted recovery may have forgotten a primary whose replicas still have its data. Its
    // slots have an owner again after the takeover.
    if !lost.is_empty() && !has_orphans {
        recovery.discard(members, &lost)?;
    }
    if !site.is_empty() && !recovery.is_empty() {
        recovery.site_changes = plan_roles(members, site)?;
        if let Some(other) = members.iter().find(|it| it.is_up() && !site.contains(&it.zone)) {
            return refuse(format!(
                "{} of the other site is running. Stop it, or recover without --site and then run \
                 `tsubame cluster switch-site`",
                other.address
            ));
        }
    }
    Ok(recovery)
}

/// Returns `true` if the node is the primary of its term, or has won the next one.
pub(super) fn leads(state: &Info) -> bool {
    matches!(state.text("cluster_shard_state"), "serving" | "too-few-copies" | "waiting")
}

/// Returns `true` if the node is known to have all acknowledged writes.
pub(super) fn is_complete(state: &Info) -> bool {
    matches!(state.text("cluster_shard_state"), "in-sync" | "eligible")
}

impl Recovery {
    pub(super) fn is_empty(&self) -> bool {
        !self.resets_voters && self.takeovers.is_empty() && self.assignments.is_empty()
    }

    fn add_takeover(
        &mut self,
        members: &[Member],
        survey: &Survey,
        nodes: Vec<usize>,
        down: &[usize],
    ) -> Result<()> {
        let history = |at: usize| History::new(&members[at].info);
        let is_complete = |at: usize| is_complete(&survey.states[at]);
        let keys = |at: usize| members[at].info.key_count();
        // Every primary of a strongly consistent shard has the replication ID of a term.
        let is_of_term = |at: usize| survey.is_strong && history(at).start.is_some();
        let is_usable =
            |at: &usize| matches!(members[*at].info.text("replica_promotion_blocker"), "" | "none");
        let best = nodes.iter().copied().filter(is_usable).max_by(|&a, &b| {
            is_complete(a)
                .cmp(&is_complete(b))
                .then(is_of_term(a).cmp(&is_of_term(b)))
                .then_with(|| history(a).compare(&history(b)))
                .then(keys(a).cmp(&keys(b)))
        });
        let Some(chosen) = best else {
            return refuse(format!(
                "no node in the shard of {} can be promoted. Its log has the reason. Solve that, \
                 or stop the nodes of the shard to give up its keys",
                members[nodes[0]].address
            ));
        };
        let (name, kept) = (&members[chosen].address, history(chosen));
        let term = kept.start.map_or_else(String::new, |it| format!(" of term {}", it.term));
        let may_be_better = |at: &&usize| history(**at).offset == 0 && keys(**at) > keys(chosen);
        if let Some(&other) = nodes.iter().find(may_be_better).filter(|_| !is_complete(chosen)) {
            return refuse(format!(
                "{} has more keys than {name}, but its files do not show its history. Stop the \
                 node whose data you give up, and run the command again",
                members[other].address
            ));
        }
        let mut position =
            format!("after offset {}{term}, where {name} has {} key(s)", kept.offset, keys(chosen));
        let silence = ["master_last_io_seconds_ago", "master_link_down_since_seconds"];
        if let Some(seconds @ 1..) =
            silence.map(|it| members[chosen].info.number(it)).into_iter().max()
        {
            position += &format!(". It has received nothing for at least {seconds} s");
        }
        if !is_complete(chosen) {
            self.losses.push(format!("Any acknowledged writes {position}"));
        } else if survey.has_lost_voters {
            self.losses.push(format!(
                "Probably nothing. If {name} had fallen out of sync unnoticed, the writes \
                 {position}"
            ));
        }
        if !is_complete(chosen) && !down.is_empty() {
            let names: Vec<_> = down.iter().map(|at| members[*at].address.as_str()).collect();
            self.losses.push(format!("The copies on {}, which may be newer", names.join(", ")));
        }
        for &other in nodes.iter().filter(|_| !is_complete(chosen)) {
            let (address, count) = (&members[other].address, keys(other));
            let is_unrelated =
                history(other).offset == 0 || is_of_term(chosen) && !is_of_term(other);
            if other != chosen && count > 0 && is_unrelated {
                self.losses.push(format!("{count} key(s) on {address}, whose history is unknown"));
            } else if let bytes @ 1.. = history(other).bytes_beyond(&kept) {
                self.losses.push(format!(
                    "{bytes} byte(s) of writes on {address}, which has {count} key(s)"
                ));
            } else if count > keys(chosen) {
                self.losses.push(format!("The older copy on {address}, which has {count} key(s)"));
            }
        }
        self.takeovers.push(Takeover { nodes, chosen });
        Ok(())
    }

    /// Gives the slots of which no copy is left to the other shards.
    fn discard(&mut self, members: &mut [Member], lost: &SlotSet) -> Result<()> {
        members.iter_mut().for_each(|member| member.slots = member.slots.difference(lost));
        let mut owners = select(members, |member| has_slots(member) && member.is_up());
        owners.retain(|at| self.takeovers.iter().all(|it| !it.nodes.contains(at)));
        if owners.is_empty() && self.takeovers.is_empty() {
            owners = select(members, |member| member.info.text("role") == "master");
        }
        match () {
            () if !owners.is_empty() => self.assignments = assign_lost_slots(members, &owners),
            // The next round has a primary for them.
            () if !self.takeovers.is_empty() => {}
            () => return refuse("no reachable node can take the slots".to_owned()),
        }
        self.losses.push(format!("All keys of {}", describe_slots(lost)));
        Ok(())
    }

    pub(super) fn describe(&self, report: &Report, members: &[Member]) {
        let step = |text: String, step| {
            report.say(&format!("  {text}"));
            report.step(step);
        };
        report.say("Plan:");
        for Member { address, id, .. } in members.iter().filter(|member| member.is_leaving) {
            let details = json!({ "action": "remove", "node": address, "id": id.as_str() });
            step(format!("Remove {address} ({id})"), details);
        }
        for (text, details) in site_steps(members, &self.site_changes, SiteRole::Active) {
            step(text, details);
        }
        if self.resets_voters {
            let text = "Choose new voters from the remaining nodes".to_owned();
            step(text, json!({ "action": "reset-voters" }));
        }
        for node in self.takeovers.iter().map(|it| &members[it.chosen].address) {
            let text = format!("Promote {node}, which has the best copy");
            step(text, json!({ "action": "promote", "node": node }));
        }
        for (node, slots) in self.assignments.iter().map(|it| (&members[it.0].address, &it.1)) {
            let text = format!("Assign {} to {node}", describe_slots(slots));
            step(text, json!({ "action": "assign", "node": node, "slots": slots.ranges() }));
        }
        report.say("What would be lost:");
        self.losses.iter().for_each(|loss| report.say(&format!("  {loss}.")));
        if self.losses.is_empty() {
            report.say("  No acknowledged write.");
        }
        report.set("losses", self.losses.clone().into());
    }
}
