//! An ACL change takes effect with its reply, on every execution path and on all workers.

use std::sync::atomic::{AtomicBool, Ordering};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::harness::{Actor, Call, Command, Verdict, command, excerpt, run_rounds};

const READERS: usize = 4;
/// How often the permission is revoked and granted again in a round.
const CHANGES: usize = 60;

/// Rules that revoke read access to `a`, each with the rules that restore it.
const RULE_PAIRS: [[&str; 2]; 4] =
    [["-get -mget", "+@all"], ["resetkeys", "~*"], ["resetkeys ~b", "~a ~b"], ["db=1", "alldbs"]];

/// Sends a command and records its reply, which may be an error.
fn call_unchecked(actor: &mut Actor<'_>, args: Command) {
    let started = actor.now();
    actor.socket.send(&args).expect("the server accepts the request");
    let reply = actor.socket.read().expect("the server replies");
    actor.record(started, args, reply);
}

fn revoke_and_grant(actor: &mut Actor<'_>, rng: &mut StdRng) {
    let [revoke, grant] = RULE_PAIRS.choose(rng).expect("the list is not empty");
    for rules in [revoke, grant] {
        let mut args = command!["ACL", "SETUSER", "bob"];
        args.extend(rules.split(' ').map(str::to_owned));
        call_unchecked(actor, args);
    }
}

fn random_read(actor: &mut Actor<'_>, rng: &mut StdRng) {
    let read = "return redis.call('get', KEYS[1])";
    let variants = [
        vec![command!["GET", "a"]],
        vec![command!["MGET", "a", "a"]],
        vec![command!["EVAL", read, 1, "a"]],
        vec![command!["MULTI"], command!["GET", "a"], command!["EXEC"]],
    ];
    let variant = variants.choose(rng).expect("the list is not empty");
    variant.iter().for_each(|args| call_unchecked(actor, args.clone()));
}

/// Returns whether the user may read throughout `call`, or `None` if an ACL change overlaps it.
fn may_read(changes: &[&Call], call: &Call) -> Option<bool> {
    let before = changes.partition_point(|change| change.ended < call.started);
    let is_settled = changes.get(before).is_none_or(|next| next.started > call.ended);
    // The permission is granted initially, and every second change restores it.
    is_settled.then_some(before.is_multiple_of(2))
}

fn check_history(history: &[Call]) -> Verdict {
    let (changes, reads): (Vec<&Call>, Vec<&Call>) =
        history.iter().partition(|call| call.client == 0);
    let mut verdict = Verdict::new("reads");
    for call in reads {
        let reply = call.reply.to_string();
        // EXEC only repeats a denial of a queued command, and MULTI reads nothing.
        if ["MULTI", "EXEC", "AUTH"].contains(&call.args[0].as_str()) {
            continue;
        }
        let Some(may_read) = may_read(&changes, call) else { continue };
        let was_denied = reply.contains("No permissions") || reply.contains("has no permissions");
        verdict.record((may_read == was_denied).then_some(|| {
            let before: Vec<_> =
                changes.iter().filter(|c| c.started < call.ended).copied().collect();
            let last = &before[before.len().saturating_sub(2)..];
            format!(
                "the user may read: {may_read}\n{}",
                excerpt(last.iter().copied().chain([call]))
            )
        }));
    }
    verdict
}

#[test]
#[ignore = "slow"]
fn revoked_permission_applies_to_all_connections() {
    run_rounds(&[], |round| {
        let rules = ["ACL", "SETUSER", "bob", "reset", "on", "nopass", "~*", "&*", "+@all"];
        round.server.client().call(&rules);
        let is_done = AtomicBool::new(false);
        check_history(&round.run_clients(1 + READERS, |actor, rng| {
            if actor.number == 0 {
                actor.steps(CHANGES).for_each(|_| revoke_and_grant(actor, rng));
                is_done.store(true, Ordering::Relaxed);
                return;
            }
            call_unchecked(actor, command!["AUTH", "bob", "x"]);
            while !is_done.load(Ordering::Relaxed) {
                random_read(actor, rng);
            }
        }))
    });
}
