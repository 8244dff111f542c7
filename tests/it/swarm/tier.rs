//! Memory pressure and device faults for servers with tiered storage.

use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::deployment::{expect_ok, info};
use super::full_disk::save_until_ok;
use super::plan::{Feature, Persistence, Plan};

/// The faults that last for a whole phase. They fail client reads, but hardly ever a read that the
/// server tries four times.
const STEADY_FAULTS: &str = "write-error 10 read-error 2 read-bit-flip 2";

/// The faults of an outage, which also fail snapshots, migrations and replicas.
const OUTAGES: [&str; 6] = [
    "read-error 100",
    "read-error 60",
    "read-bit-flip 100",
    "write-error 100",
    "read-stall 95",
    // A permanent stall would block the workers in demote-all mode.
    "write-stall 97",
];

pub(super) fn inject_steady_faults(plan: &Plan, port: u16) {
    if plan.has(Feature::TierFaults) {
        set_faults(port, STEADY_FAULTS);
    }
}

pub(super) fn start_outage(port: u16, rng: &mut StdRng) {
    let faults = OUTAGES.choose(rng).expect("some");
    println!("  {faults} (port {port})");
    set_faults(port, faults);
}

/// Ends all faults, and waits until the server accepts writes after a failed save.
pub(super) fn end_faults(plan: &Plan, port: u16) {
    if plan.has(Feature::TierFaults) {
        set_faults(port, "read-error 0");
        if plan.persistence == Persistence::Rdb {
            save_until_ok(port);
        }
    }
}

/// Lowers `maxmemory` so far that the server also demotes the values in use.
pub(super) fn lower_limit(port: u16, rng: &mut StdRng) {
    let used: u64 = info(port, "used_memory").parse().expect("a number");
    let limit = used.saturating_sub(rng.random_range(0..2_000_000)).max(1);
    expect_ok(port, &format!("CONFIG SET maxmemory {limit}"));
}

/// Prints counters that show how much a phase has used the tier.
pub(super) fn print_counters(port: u16) {
    let names = ["reads", "read_errors", "writes", "write_errors", "defrag_bytes"];
    let counters = names.map(|name| format!("{name} {}", info(port, &format!("tiered_{name}"))));
    println!("  tier of port {port}: {}", counters.join(", "));
}

fn set_faults(port: u16, faults: &str) {
    expect_ok(port, &format!("DEBUG TIERED-STORAGE-FAULTS {faults}"));
}
