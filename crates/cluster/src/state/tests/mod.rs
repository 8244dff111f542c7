//! Simulation tests: several state machines in one process, with a simulated network and clock.
//!
//! Every run prints its seed. Set `CLUSTER_SIM_SEED` to repeat one. A few fixed seeds are used by
//! default. `CLUSTER_SIM_RUNS` multiplies the number of runs and uses random seeds.

mod admission;
mod clocks;
mod failover;
mod failures;
mod formation;
mod healing;
mod in_sync;
mod migration;
mod restart;
mod simulation;
mod site;
mod writes;

use simulation::Simulation;

/// Runs a test with several seeds. They are fixed by default, so that results are reproducible.
fn with_seeds(runs: u64, test: impl Fn(Simulation)) {
    let fixed = std::env::var("CLUSTER_SIM_SEED").ok().and_then(|seed| seed.parse().ok());
    let multiplier =
        std::env::var("CLUSTER_SIM_RUNS").ok().and_then(|runs| runs.parse::<u64>().ok());
    let seeds = match (fixed, multiplier) {
        (Some(seed), _) => vec![seed],
        (None, Some(times)) => (0..times * runs).map(|_| rand::random()).collect(),
        (None, None) => (1..=runs.div_ceil(3)).collect(),
    };
    for seed in seeds {
        #[expect(clippy::print_stdout, reason = "shown when the test fails")]
        {
            println!("CLUSTER_SIM_SEED={seed}");
        }
        test(Simulation::new(seed));
    }
}
