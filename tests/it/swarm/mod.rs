//! The swarm test: each seed enables a random subset of features and runs them together.
//!
//! A seed runs several phases. In each phase clients read and write ([`workload`]) while an
//! operator saves, pauses, resynchronizes, migrates and stops servers ([`operator`]). After each
//! phase the data is compared with the replies that the clients received ([`checks`]). See
//! `docs/internals/testing.md`.
//!
//! * `TSUBAME_SWARM_SECONDS`: starts new seeds for this long. By default one seed runs.
//! * `TSUBAME_SWARM_SEED`: the first seed (default 1). A seed fixes the features, the settings
//!   and how each phase ends, but not the interleaving of threads.
//! * `TSUBAME_SWARM_FEATURES`: features that every seed enables, separated by commas.

mod checks;
mod database_limits;
mod deployment;
mod eviction;
mod feed;
mod full_disk;
mod key_migration;
mod library_state;
mod operator;
mod plan;
mod pubsub;
mod search;
mod shared_config;
mod site;
mod sketches;
mod tier;
mod time_series;
mod vector_set;
mod workload;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use self::deployment::Deployment;
use self::operator::Operator;
use self::plan::{Feature, Plan};
use self::workload::{History, Workload};

const CLIENTS: usize = 6;
const PHASES: usize = 3;

#[test]
#[ignore = "slow"]
fn features_in_random_combination_lose_no_data() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let seconds = number("TSUBAME_SWARM_SECONDS").unwrap_or(0);
    let deadline = Instant::now() + Duration::from_secs(seconds);
    for seed in number("TSUBAME_SWARM_SEED").unwrap_or(1).. {
        run_seed(seed);
        if Instant::now() >= deadline {
            break;
        }
    }
}

#[test]
#[ignore = "slow"]
fn features_in_a_replication_group_lose_no_data() {
    run_seed(plan::GROUP_SEED);
}

#[test]
#[ignore = "slow"]
fn features_with_a_standby_site_lose_no_data() {
    run_seed(plan::SITE_SEED);
}

fn run_seed(seed: u64) {
    let rng = &mut StdRng::seed_from_u64(seed);
    let plan = Plan::random(seed, rng);
    println!("seed {seed}: {plan:?}");
    let started = Instant::now();
    let mut deployment = Deployment::start(&plan);
    workload::prefill_cache(&plan, &deployment.addresses());
    let mut operator = Operator::new(&plan, rng.random());
    let (mut history, mut archive) = (History::default(), feed::Archive::default());
    // A slow machine gets more phases, so that no seed passes without a write.
    let (mut phase, mut checkpoint) = (0, None);
    while phase < PHASES || history.acknowledged() == 0 {
        assert!(phase < 20 * PHASES, "no write was acknowledged");
        workload::create_fixed_keys(&plan, &deployment.addresses());
        workload::create_streams(&plan, &deployment.addresses());
        time_series::create(&plan, &deployment.addresses());
        search::create(&plan, &deployment.addresses(), phase == 0);
        deployment.prepare_for_load();
        history.extend(run_phase(&plan, &mut deployment, &mut operator, &mut archive, rng));
        let lost_after = operator.recover(&mut deployment);
        checks::after_phase(&plan, &mut deployment, &mut history, &mut archive, lost_after);
        if plan.has(Feature::Backup) && phase == seed as usize % PHASES {
            checkpoint = Some(checks::backup_checkpoint(&plan, &deployment));
        }
        operator.mark_checked();
        phase += 1;
    }
    if let Some(checkpoint) = checkpoint {
        checks::restore_backup(&deployment, checkpoint);
    }
    if plan.has(Feature::DatabaseLimits) && !plan.is_tiered() {
        database_limits::check_full_queue_drains(&plan, &deployment);
        database_limits::check_cache_gives_way(&plan, &deployment);
    }
    if plan.has(Feature::Eviction) {
        eviction::check_overwrites(&plan, &deployment, rng);
        eviction::check_indexing(&plan, &deployment);
        eviction::check_unsent_replies(&plan, &deployment);
        eviction::check_compression(&plan, &deployment, rng);
    }
    search::check_vector_removal(&plan, &deployment, rng);
    search::send_foreign_definitions(&plan, &deployment);
    checks::restart_from_files(&plan, &mut deployment, rng);
    search::check_flush(&plan, &mut deployment);
    if plan.has(Feature::Eviction) {
        eviction::check_full_cache(&plan, &mut deployment, rng);
    }
    let (kept, sent) = (history.acknowledged(), history.outcomes.len());
    let (elapsed, failures) = (started.elapsed(), history.failures);
    println!("seed {seed}: {kept} of {sent} writes kept, {elapsed:.1?}, failures: {failures:?}");
}

/// Runs the clients for as long as the operator works, and returns their writes.
fn run_phase(
    plan: &Plan,
    deployment: &mut Deployment<'_>,
    operator: &mut Operator<'_>,
    archive: &mut feed::Archive,
    rng: &mut StdRng,
) -> History {
    let (addresses, is_done) = (deployment.addresses(), AtomicBool::new(false));
    let acknowledged = &AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let start = |_| {
            let mut workload = Workload::new(plan, &addresses, acknowledged, rng.random());
            let is_done = &is_done;
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    workload.step();
                }
                workload.into_history()
            })
        };
        let clients: Vec<_> = (0..CLIENTS).map(start).collect();
        scope.spawn(|| archive.follow(plan, &addresses, &is_done));
        let operated =
            catch_unwind(AssertUnwindSafe(|| operator.run_phase(deployment, acknowledged)));
        is_done.store(true, Ordering::Relaxed);
        let histories: Vec<_> = clients.into_iter().map(|client| client.join()).collect();
        operated.unwrap_or_else(|panic| resume_unwind(panic));
        let histories = histories.into_iter().map(|it| it.unwrap_or_else(|p| resume_unwind(p)));
        histories.fold(History::default(), |mut all, history| {
            all.extend(history);
            all
        })
    })
}
