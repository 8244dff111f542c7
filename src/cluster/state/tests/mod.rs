//! Several state machines in one process, joined by a simulated network and clock.
//!
//! Every run prints its seed, so a failure shows it; set `CLUSTER_SIM_SEED` to repeat one. By default
//! there are a few fixed seeds; `CLUSTER_SIM_RUNS` makes that many times more of them, new ones each time.

mod clocks;
mod failover;
mod failures;
mod formation;
mod restart;
mod world;

use world::World;

/// Runs a test with a few seeds: the same ones each time, so that one tree has one result.
fn with_seeds(runs: u64, test: impl Fn(World)) {
    let fixed = std::env::var("CLUSTER_SIM_SEED").ok().and_then(|seed| seed.parse().ok());
    let more = std::env::var("CLUSTER_SIM_RUNS").ok().and_then(|runs| runs.parse::<u64>().ok());
    let seeds = match (fixed, more) {
        (Some(seed), _) => vec![seed],
        (None, Some(times)) => (0..times * runs).map(|_| rand::random()).collect(),
        (None, None) => (1..=runs.div_ceil(3)).collect(),
    };
    for seed in seeds {
        #[expect(clippy::print_stdout, reason = "shown when the test fails")]
        {
            println!("CLUSTER_SIM_SEED={seed}");
        }
        test(World::new(seed));
    }
}
