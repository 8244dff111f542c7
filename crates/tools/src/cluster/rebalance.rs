//! `tsubame cluster rebalance`: equalizes the shards, and spreads their primaries over the zones.

use std::time::Duration;

use super::args::Overrides;
use super::weights::{self, Metric};
use super::{execute, migrate, perform, plan, summarize, zones};
use crate::common::topology::{self, Member};
use crate::common::{Result, Session};

/// Whole slots rarely allow a smaller deviation from the average, so it is not reported.
const REPORTED_DEVIATION_MIN: f64 = 0.01;

#[derive(clap::Args)]
pub(crate) struct Args {
    cluster: String,
    /// The quantity to equalize.
    #[arg(long, value_enum, default_value_t = Metric::Slots)]
    by: Metric,
    /// The tolerated deviation from the average memory or load.
    #[arg(long, value_name = "PERCENT", default_value_t = 5)]
    threshold: u8,
    /// The time for which the load is measured.
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    sample: u32,
    #[command(flatten)]
    overrides: Overrides,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<()> {
    let report = &session.report;
    let mut cluster = migrate::load_stable(session, &args.cluster).await?;
    if args.by == Metric::Zone {
        let repair = zones::plan_repair(report, &mut cluster, args.overrides).await?;
        return execute(session, &cluster, &repair).await;
    }
    topology::check_can_migrate(&cluster.members)?;
    let sample = Duration::from_secs(args.sample.into());
    let weights = weights::measure(&cluster, args.by, sample, session.timeout).await?;
    let tolerance = if args.by == Metric::Slots { 0.0 } else { f64::from(args.threshold) / 100.0 };
    let mut plan = plan::rebalance(&mut cluster.members, &weights, tolerance);
    args.overrides.apply(&mut plan);
    let imbalance = describe_imbalance(&cluster.members, &weights, tolerance);
    imbalance.into_iter().filter(|_| args.by != Metric::Slots).for_each(|it| report.warn(it));
    // The moves come first, because a primary gets a vote with its first slot.
    if !plan.moves.is_empty() {
        perform(session, &cluster, &plan).await?;
        if !report.is_dry_run {
            cluster = migrate::load_stable(session, &args.cluster).await?;
        }
    }
    let repair = zones::plan_repair(report, &mut cluster, args.overrides).await?;
    if plan.moves.is_empty() || !repair.failovers.is_empty() {
        return execute(session, &cluster, &repair).await;
    }
    summarize(report, &cluster);
    Ok(())
}

/// Describes the heaviest shard if any deviates from the average by more than `tolerance`.
fn describe_imbalance(members: &[Member], weights: &[f64], tolerance: f64) -> Option<String> {
    let weight = |slot: u16| weights[usize::from(slot)];
    let primaries = members.iter().filter(|it| it.primary.is_none() && it.is_up());
    let loads: Vec<(&Member, f64)> =
        primaries.map(|it| (it, it.slots.iter().map(weight).sum())).collect();
    let average = weights.iter().sum::<f64>() / loads.len() as f64;
    let tolerated = average * tolerance.max(REPORTED_DEVIATION_MIN);
    let (heaviest, high) = loads.iter().max_by(|a, b| a.1.total_cmp(&b.1))?;
    let low = loads.iter().map(|it| it.1).fold(*high, f64::min);
    let slot = heaviest.slots.iter().max_by(|a, b| weight(*a).total_cmp(&weight(*b)))?;
    ((high - average).max(average - low) > tolerated).then(|| {
        let [low, high, own] = [low, *high, weight(slot)].map(|it| 100.0 * it / average);
        format!(
            "the shards cannot be balanced, and keep {low:.0}% to {high:.0}% of the average. The \
             slot {slot} of {} alone has {own:.0}%, and cannot be split",
            heaviest.address
        )
    })
}
