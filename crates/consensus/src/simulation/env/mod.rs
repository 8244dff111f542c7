//! The simulated machines, which replace `env.rs` in tests. One thread runs them in turn, and each
//! function refers to the *current* machine.

mod disk;
mod network;
mod runtime;
pub(crate) mod watch;

use std::cell::RefCell;
use std::io;

use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng};
use tokio::runtime::Handle;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) use disk::{
    Disk, DiskState, RecordFile, disk, in_background, read_to_string, replace_file,
};
pub(crate) use network::{
    Network, Port, Route, RpcStream, deliver, greet, ip_of, is_closed_by_proxy, machine_at,
    probe_port, send,
};
pub(crate) use runtime::RaftRuntime;

const EPOCH_MS: u64 = 1_700_000_000_000;

#[derive(Default)]
pub(crate) struct World {
    pub(crate) now_ms: u64,
    pub(crate) current: usize,
    pub(crate) machines: Vec<Machine>,
    pub(crate) network: Network,
    /// A hash of all RPC frames and their times.
    pub(crate) fingerprint: u64,
}

#[derive(Default)]
pub(crate) struct Machine {
    pub(crate) disk: Disk,
    /// How far the system clock is ahead.
    pub(crate) skew_ms: u64,
    rate_percent: u64,
    clock_offset_ms: i64,
}

thread_local! {
    static WORLD: RefCell<World> = RefCell::default();
    static RNG: RefCell<StdRng> = RefCell::new(StdRng::seed_from_u64(0));
}

/// Starts a new run.
pub(crate) fn reset(seed: u64, machines: usize) {
    RNG.set(StdRng::seed_from_u64(seed));
    let machine = |_| Machine { rate_percent: 96 + below(9), ..Machine::default() };
    WORLD.set(World { machines: (0..machines).map(machine).collect(), ..World::default() });
}

pub(crate) fn world<R>(f: impl FnOnce(&mut World) -> R) -> R {
    WORLD.with_borrow_mut(f)
}

pub(crate) fn random() -> u64 {
    RNG.with_borrow_mut(StdRng::next_u64)
}

/// Returns a random number below `limit`.
pub(crate) fn below(limit: u64) -> u64 {
    random() % limit
}

/// Returns the true time since the start of the run.
pub(crate) fn now_ms() -> u64 {
    world(|it| it.now_ms)
}

pub(crate) fn monotonic_ms() -> u64 {
    world(|it| EPOCH_MS + it.now_ms * it.machines[it.current].rate_percent / 100)
}

pub(crate) fn system_ms() -> u64 {
    monotonic_ms() + world(|it| it.machines[it.current].skew_ms)
}

pub(crate) fn unix_ms() -> u64 {
    system_ms().saturating_add_signed(world(|it| it.machines[it.current].clock_offset_ms))
}

pub(crate) fn set_clock_offset(offset_ms: i64) {
    world(|it| it.machines[it.current].clock_offset_ms = offset_ms);
}

pub(crate) fn start_runtime(_: usize) -> io::Result<Handle> {
    Ok(Handle::current())
}

fn record(bytes: &[u8]) {
    world(|it| it.fingerprint = xxh3_64_with_seed(bytes, it.fingerprint ^ it.now_ms));
}
