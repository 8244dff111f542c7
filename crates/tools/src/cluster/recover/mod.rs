//! `tsubame cluster recover`: restores service after failures that the cluster cannot handle without
//! a risk to acknowledged writes.
//!
//! It replaces a lost majority of the voters, promotes the best copy of each shard that has no
//! primary, and gives away the slots of shards that have no copy left.

mod history;
mod plan;

use std::collections::BTreeSet;
use std::io::{self, BufRead};
use std::time::{Duration, Instant};

use tsubame_cluster::state::SiteRole;

use self::plan::{Recovery, Survey, Takeover, is_complete, leads};
use super::consistency::NodeState;
use super::plan::{has_slots, refuse};
use super::{apply, consistency, problems, site};
use crate::common::topology::{Cluster, Member, View, unassigned_slots};
use crate::common::{Error, Info, Result, Session, wait_for};

/// For this long, a majority of the voters that has no leader may still elect one.
const ELECTION_TIME: Duration = Duration::from_secs(15);

/// For this long, a shard that may have a complete copy is left to elect it.
const FAILOVER_TIME: Duration = Duration::from_secs(3);

/// A step can reveal a further one, such as the slots that have no owner after a takeover.
const ROUNDS_MAX: usize = 3;

/// `zones` are those of the standby site that takes over, if any.
pub(super) async fn run(
    session: &Session,
    address: &str,
    zones: &[String],
    is_confirmed: bool,
) -> Result<()> {
    let report = &session.report;
    for _ in 0..ROUNDS_MAX {
        let (mut cluster, survey) = survey(session, address).await?;
        if problems::is_forming(&cluster, survey.states.iter()) {
            return refuse("the group has not formed yet; see the logs of its members".to_owned());
        }
        let recovery = plan::plan(&mut cluster.members, &survey, zones)?;
        if recovery.is_empty() {
            if !zones.is_empty() {
                complete_switch(session, &mut cluster, zones).await?;
            }
            return summarize(session, &cluster).await;
        }
        let states = consistency::read_settled_states(&cluster).await?;
        check_stopped(session, &cluster, &states).await?;
        let has_bad_disk = |it: &&NodeState<'_>| {
            matches!(it.1.text("cluster_node_fault"), "disk" | "snapshot" | "stalled")
        };
        if let Some((Member { address, .. }, _)) = states.iter().find(has_bad_disk)
            && recovery.resets_voters
            && consistency::has_running_majority(&states)
        {
            return refuse(format!(
                "the voters are running; first repair the disk of {address}, or stop it"
            ));
        }
        recovery.describe(report, &cluster.members);
        if let Some(zones) = site::surviving_zones(&cluster.members).filter(|_| zones.is_empty()) {
            report.warn(format!(
                "only the standby site is running. To make it the active one, add --site {zones}"
            ));
        }
        if report.is_dry_run {
            report.say("This was a dry run. Nothing has changed.");
            return Ok(());
        }
        if !is_confirmed {
            confirm(session, !zones.is_empty()).await?;
            // The operator may have started a node meanwhile.
            let is_up = |cluster: &Cluster| -> Vec<_> {
                cluster.members.iter().map(|it| (it.id, it.is_up())).collect()
            };
            if is_up(&Cluster::load(&session.connector, address).await?) != is_up(&cluster) {
                return refuse("the cluster has changed; run the command again".to_owned());
            }
        }
        perform(session, &cluster, &survey, &recovery).await?;
    }
    refuse("the cluster keeps failing; see `tsubame cluster status`".to_owned())
}

/// Waits until the new site serves, and makes the nodes that have returned the standby.
async fn complete_switch(session: &Session, cluster: &mut Cluster, zones: &[String]) -> Result<()> {
    let plan = site::switch::plan(&mut cluster.members, zones)?;
    if let Some(failover) = plan.failovers.first() {
        return refuse(format!(
            "the primary {} of the other site is running. Use `tsubame cluster switch-site`",
            cluster.members[failover.primary].address
        ));
    }
    super::perform(session, cluster, &plan).await
}

/// Reads the cluster once its state is no longer changing by itself.
async fn survey(session: &Session, address: &str) -> Result<(Cluster, Survey)> {
    let (started, mut address, mut result) = (Instant::now(), address.to_owned(), None);
    let mut announced = BTreeSet::new();
    let goal =
        "the nodes to load their data, and to mark those that this tool cannot reach as failed";
    wait_for(goal, session.timeout, async || {
        let cluster = Cluster::load(&session.connector, &address).await?;
        let states = consistency::read_settled_states(&cluster).await?;
        // The slots come from the node with the newest metadata.
        let revision = |state: &&NodeState<'_>| state.1.number("cluster_metadata_revision");
        let seed = states.iter().find(|(member, _)| member.address == address);
        let newest = states.iter().max_by_key(revision);
        if let Some((newest, _)) =
            newest.filter(|it| Some(revision(it)) > seed.as_ref().map(revision))
        {
            address.clone_from(&newest.address);
            return Ok(false);
        }
        let voting = consistency::newest_if_voting(&states);
        let has_lost_voters = voting.is_some() && !consistency::has_leader(&states);
        let has_majority = consistency::has_running_majority(&states);
        let hidden = consistency::find_hidden(&cluster, &states).map(|it| it.id);
        let is_strong = voting.is_some_and(|it| !consistency::is_async(it));
        let may_fail_over = is_strong
            && !has_lost_voters
            && states.iter().any(|(_, it)| !leads(it) && !is_complete(it));
        let awaited = if cluster
            .members
            .iter()
            .any(|it| !it.is_up() && !it.is_failed && Some(it.id) != hidden)
        {
            Some(
                "for the unreachable nodes to be marked as failed, which takes the node timeout"
                    .into(),
            )
        } else if cluster.members.iter().any(|it| it.info.number("loading") == 1) {
            Some("for the nodes to load their data".into())
        } else if has_lost_voters && has_majority && started.elapsed() < ELECTION_TIME {
            Some(format!("up to {} s for the voters to elect a leader", ELECTION_TIME.as_secs()))
        } else if may_fail_over && started.elapsed() < FAILOVER_TIME {
            Some(format!("up to {} s for an automatic failover", FAILOVER_TIME.as_secs()))
        } else {
            None
        };
        if let Some(awaited) = awaited {
            if announced.insert(awaited.clone()) {
                session.report.say(&format!("Waiting {awaited}."));
            }
            return Ok(false);
        }
        let state_of = |member: &Member| {
            let state = states.iter().find(|(it, _)| it.id == member.id);
            state.map_or_else(Info::default, |(_, info)| info.clone())
        };
        let states = cluster.members.iter().map(state_of).collect();
        let shards = name_shards(&cluster, &address, is_strong).await?;
        let survey = Survey { states, shards, is_strong, has_lost_voters };
        result = Some((cluster, survey));
        Ok(true)
    })
    .await?;
    Ok(result.expect("the wait has succeeded"))
}

/// Fails if a node that the plan gives up is running, for example at a new address.
async fn check_stopped(
    session: &Session,
    cluster: &Cluster,
    states: &[NodeState<'_>],
) -> Result<()> {
    let lost = || cluster.members.iter().filter(|member| !member.is_up());
    let is_full =
        |it: &&Member| it.node.as_ref().is_err_and(|it| it.contains("max number of clients"));
    if let Some(member) = lost().find(is_full).or(consistency::find_hidden(cluster, states)) {
        return refuse_running(member, &member.address);
    }
    let Some((_, seed)) = cluster.reachable().next().filter(|_| lost().count() > 0) else {
        return Ok(());
    };
    for name in seed.config("group-members").await.unwrap_or_default().split_terminator(',') {
        let address = name.split('@').next().unwrap_or(name).trim();
        let Ok(node) = session.connector.connect(address).await else { continue };
        let id: String = node.call("CLUSTER MYID", &[]).await.unwrap_or_default();
        if let Some(member) = lost().find(|member| member.id.as_str() == id) {
            return refuse_running(member, address);
        }
    }
    Ok(())
}

fn refuse_running<T>(member: &Member, address: &str) -> Result<T> {
    refuse(format!(
        "node {} is running at {address}, and may have the best copy. Make it reachable for this \
         tool and the other nodes, or stop it",
        member.id
    ))
}

/// Returns [`Survey::shards`]. An unreachable node is in the shard in which `seed` lists it.
async fn name_shards(cluster: &Cluster, seed: &str, is_strong: bool) -> Result<Vec<String>> {
    let mut names: Vec<_> = cluster.members.iter().map(|it| it.shard().to_string()).collect();
    if !is_strong {
        return Ok(names);
    }
    let view = View::read(cluster.members[cluster.find(seed)?].node()?).await?;
    for (at, member) in cluster.members.iter().enumerate().filter(|(_, member)| member.is_up()) {
        names[at] = member.node()?.call("CLUSTER MYSHARDID", &[]).await?;
        let listed = view.get(member.id).map(Member::shard);
        for (other, _) in cluster
            .members
            .iter()
            .enumerate()
            .filter(|(_, it)| !it.is_up() && Some(it.shard()) == listed)
        {
            names[other] = names[at].clone();
        }
    }
    Ok(names)
}

async fn confirm(session: &Session, is_site: bool) -> Result<()> {
    session.report.prompt(match is_site {
        true => {
            "If the other site is still running, the writes that it acknowledges are lost.\n\
             Is it stopped? [y/N]"
        }
        false => {
            "Start every node that can return instead, and make sure that the others stay stopped.\n\
             Continue? [y/N]"
        }
    });
    // A blocking task of the runtime would delay the exit after a signal.
    let (sender, answer) = tokio::sync::oneshot::channel();
    std::thread::spawn(|| sender.send(io::stdin().lock().lines().next()));
    match answer.await {
        Ok(Some(Ok(line))) if matches!(&*line.trim().to_lowercase(), "y" | "yes") => Ok(()),
        _ => Err(Error::Other("not confirmed; in a script, pass --yes".to_owned())),
    }
}

async fn perform(
    session: &Session,
    cluster: &Cluster,
    survey: &Survey,
    recovery: &Recovery,
) -> Result<()> {
    site::switch::save_roles(session, cluster, &recovery.site_changes, SiteRole::Active).await?;
    // A replica can forget its failed primary only with strong consistency.
    for takeover in recovery.takeovers.iter().filter(|_| !survey.is_strong) {
        take_over_by_gossip(session, cluster, takeover).await?;
    }
    apply::forget_failed(session, cluster).await?;
    if let Some((_, node)) = cluster.reachable().next().filter(|_| recovery.resets_voters) {
        let mut args = vec!["RESET-VOTERS"];
        args.extend((!recovery.site_changes.is_empty()).then_some("KEEP-FAILED"));
        apply::retry(session, node, consistency::COMMAND, &args).await?;
        wait_for("the new voters to elect a leader", session.timeout, async || {
            Ok(consistency::has_leader(&consistency::read_states(cluster).await?))
        })
        .await?;
    }
    for takeover in recovery.takeovers.iter().filter(|_| survey.is_strong) {
        take_over_by_consensus(session, cluster, takeover).await?;
    }
    for (owner, slots) in &recovery.assignments {
        apply::assign(session, cluster.members[*owner].node()?, slots).await?;
    }
    let assigned = || recovery.assignments.iter().flat_map(|(_, slots)| slots.iter());
    wait_for("the nodes to agree on the owners of the slots", session.timeout, async || {
        let Some((seed, _)) = cluster.reachable().next() else { return Ok(true) };
        let now = Cluster::load(&session.connector, &seed.address).await?;
        let unassigned = unassigned_slots(&now.members);
        Ok(now.find_disagreeing().await?.is_none() && !assigned().any(|it| unassigned.contains(it)))
    })
    .await
}

async fn take_over_by_gossip(session: &Session, cluster: &Cluster, it: &Takeover) -> Result<()> {
    let member = &cluster.members[it.chosen];
    // The replica may have won an ordinary election meanwhile.
    if View::read(member.node()?).await?.members[0].slots.is_empty() {
        member.node()?.run("CLUSTER FAILOVER", &["TAKEOVER"]).await?;
    }
    wait_for(&format!("all nodes to know of {}", member.address), session.timeout, async || {
        for (_, node) in cluster.reachable() {
            if !View::read(node).await?.get(member.id).is_some_and(has_slots) {
                return Ok(false);
            }
        }
        Ok(true)
    })
    .await
}

/// The server refuses `ACCEPT-LOSS` while a complete copy is running, which is then elected instead.
async fn take_over_by_consensus(session: &Session, cluster: &Cluster, it: &Takeover) -> Result<()> {
    let chosen = &cluster.members[it.chosen];
    let goal = format!("{} to become the primary (see its log)", chosen.address);
    let mut asked_at: Option<Instant> = None;
    wait_for(&goal, session.timeout, async || {
        let mut request = (chosen.node()?, consistency::COMMAND, "ACCEPT-LOSS");
        for &at in it.nodes.iter().chain([&it.chosen]) {
            let node = cluster.members[at].node()?;
            let state = node.cluster_info().await?;
            if leads(&state) {
                return Ok(node.info("replication").await?.text("role") == "master");
            } else if is_complete(&state) {
                request = (node, "CLUSTER FAILOVER", "FORCE");
            }
        }
        if asked_at.is_none_or(|at| at.elapsed() > FAILOVER_TIME) {
            asked_at = Some(Instant::now());
            let (node, command, option) = request;
            match node.run(command, &[option]).await {
                Err(error) if error.reply().is_none_or(|it| it.starts_with("NOPERM")) => {
                    return Err(error);
                }
                _ => {}
            }
        }
        Ok(false)
    })
    .await
}

/// Says what remains to be done.
async fn summarize(session: &Session, cluster: &Cluster) -> Result<()> {
    let report = &session.report;
    let result = if report.has_steps() { "The recovery is complete" } else { "Nothing to recover" };
    let unit = if cluster.group_name().is_empty() { "every slot" } else { "the group" };
    report.say(&format!("{result}: {unit} has a primary."));
    let states = consistency::read_states(cluster).await?;
    for problem in problems::find(cluster, &states).await? {
        report.warn(format!("{}. {}", problem.cause, problem.remedy));
    }
    Ok(())
}
