//! A function library that changes its state. No call may do so twice, whatever it conflicts with.

use rand::Rng;
use rand::rngs::StdRng;

use super::deployment::{Router, command};
use super::plan::Plan;
use crate::support::Reply;

/// Counts the runs for an id, between two reads of keys that other clients lock.
const LIBRARY: &str = "#!lua name=runs\nlocal runs = {} \
    redis.register_function('count_runs', function(keys, args) \
    redis.call('EXISTS', keys[1]) runs[args[1]] = (runs[args[1]] or 0) + 1 \
    for _ = 1, tonumber(args[3]) do end redis.call('EXISTS', args[2]) return runs[args[1]] end)";

/// Calls the function with a new id. A new library starts in parallel, so it is replaced often.
pub(super) fn call(plan: &Plan, router: &mut Router, group: usize, id: u64, rng: &mut StdRng) {
    let (declared, undeclared) = (plan.key(group, "count"), plan.key(group, "transfers"));
    let iterations = [0, 100_000][rng.random_range(0..2)];
    let mut commands =
        vec![command!["FCALL", "count_runs", 1, declared, id, undeclared, iterations]];
    if rng.random_bool(0.3) {
        commands.insert(0, command!["FUNCTION", "LOAD", "REPLACE", LIBRARY]);
    }
    let replies = router.send(router.owner(group), group, &commands);
    if let Some([.., Reply::Int(runs)]) = replies.as_deref() {
        assert_eq!(*runs, 1, "a call has changed the state of its library more than once");
    }
}
