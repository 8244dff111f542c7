//! Runs `redis-compat-tests/time_series.py`, which sends the same random commands to Tsubame and
//! Redis Stack.
//!
//! `TSUBAME_REDIS_STACK` names a program that starts Redis with the time series module.
//! `TSUBAME_DIFF_STEPS` and `TSUBAME_DIFF_SEED` set the number of commands and the first seed.

use std::path::PathBuf;
use std::process::Command;

use super::OPTIONS;
use crate::support::Server;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/redis-compat-tests/time_series.py");
const COMMANDS_PER_SEED: u64 = 400;

#[test]
#[ignore = "needs Redis Stack in TSUBAME_REDIS_STACK"]
fn random_commands_agree_with_redis_stack() {
    let number =
        |name, default| std::env::var(name).map_or(default, |it| it.parse().expect("a number"));
    let peer = PathBuf::from(std::env::var_os("TSUBAME_REDIS_STACK").expect("the peer is named"));
    let (ours, theirs) = (Server::start(OPTIONS), Server::start_binary(&peer, &[]));
    let first: u64 = number("TSUBAME_DIFF_SEED", 1);
    let count = number("TSUBAME_DIFF_STEPS", 20_000).div_ceil(COMMANDS_PER_SEED);
    println!("{count} seeds from {first}");
    let args = [ours.port.into(), theirs.port.into(), first, count].map(|it| it.to_string());
    let status = Command::new("python3").arg(SCRIPT).args(args).status().expect("Python starts");
    assert!(status.success(), "the script has printed the seed and its commands");
}
