//! Transfers between accounts are atomic, so the sum of all accounts is always zero.

use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::harness::{
    Actor, Call, Command, Verdict, bulk_strings, command, excerpt, excerpt_around, run_rounds,
    with_keys,
};
use crate::support::DEMOTE_ALL;

const ACCOUNTS: usize = 32;
const CLIENTS: usize = 6;
/// Transfers per client in a round.
const TRANSFERS: usize = 400;
/// Transfers per pipeline.
const DEPTH: usize = 4;

/// Number of accounts in a transfer. The first one pays the amount to each of the others.
const PARTIES: usize = 6;

/// Takes the amount and all accounts as arguments, whether or not they are also declared as keys.
const TRANSFER: &str = "redis.call('decrby', ARGV[2], ARGV[1] * (#ARGV - 2)) \
                        for at = 3, #ARGV do redis.call('incrby', ARGV[at], ARGV[1]) end";
/// Reads its keys one by one, or its arguments if it has no keys.
const READ: &str = "local names, all = #KEYS > 0 and KEYS or ARGV, {} \
                    for at = 1, #names do all[at] = redis.call('get', names[at]) end return all";

#[derive(Clone, Copy)]
enum Method {
    Multi,
    /// A script that declares this many of the accounts as keys.
    Script(usize),
}

const ALL_METHODS: &[Method] =
    &[Method::Multi, Method::Script(PARTIES), Method::Script(1), Method::Script(0)];

fn transfer(method: Method, parties: &[String], amount: usize) -> Vec<Command> {
    match method {
        Method::Multi => {
            let debit = command!["DECRBY", parties[0], amount * (PARTIES - 1)];
            let credits = parties[1..].iter().map(|party| command!["INCRBY", party, amount]);
            let all = [command!["MULTI"], debit].into_iter().chain(credits);
            all.chain([command!["EXEC"]]).collect()
        }
        Method::Script(keys) => {
            // The server may remember that a script needs undeclared keys, so keep sending new
            // scripts.
            let script = format!("{TRANSFER} -- {}", amount / 100);
            let head = command!["EVAL", script, keys];
            vec![[&head[..], &parties[..keys], &[amount.to_string()], parties].concat()]
        }
    }
}

/// Reads all accounts with a randomly chosen atomic method.
fn read_accounts(actor: &mut Actor<'_>, rng: &mut StdRng, accounts: &[String]) {
    let (first, second) = accounts.split_at(ACCOUNTS / 2);
    let script = |keys: usize| [command!["EVAL", READ, keys], accounts.to_vec()].concat();
    actor.pipeline(match rng.random_range(0..4) {
        0 => vec![with_keys("MGET", accounts)],
        1 => vec![
            command!["MULTI"],
            with_keys("MGET", first),
            with_keys("MGET", second),
            command!["EXEC"],
        ],
        2 => vec![script(ACCOUNTS)],
        _ => vec![script(0)],
    });
}

/// Returns `true` if a partial execution of `transfer` would produce `sum`.
fn could_explain_sum(transfer: &Call, sum: i64) -> bool {
    let amount = match transfer.args[0].as_str() {
        "INCRBY" => transfer.args.last(),
        "EVAL" => transfer.args.iter().rev().nth(PARTIES),
        _ => None,
    };
    let amount = amount.and_then(|amount| amount.parse::<i64>().ok()).unwrap_or_default();
    (1..PARTIES as i64).any(|part| part * amount == sum.abs())
}

fn check_history(history: &[Call], accounts: &[String]) -> Verdict {
    let mut verdict = Verdict::new("sums");
    for call in history {
        let balances: Vec<i64> =
            bulk_strings(&call.reply).iter().filter_map(|text| text.parse().ok()).collect();
        if balances.len() != ACCOUNTS {
            continue;
        }
        let sum: i64 = balances.iter().sum();
        verdict.record((sum != 0).then_some(|| {
            let overlapping = history.iter().filter(|other| other.overlaps(call));
            let suspects: Vec<&Call> =
                overlapping.filter(|other| could_explain_sum(other, sum)).collect();
            let shown = match suspects[..] {
                [] => excerpt_around(history, call, accounts),
                _ => excerpt(suspects.into_iter().chain([call])),
            };
            format!("the sum of all accounts is {sum}\n{shown}")
        }));
    }
    verdict
}

/// Runs transfers, each with a random one of `methods`, concurrently with readers.
fn check_transfers(options: &[&str], methods: &[Method]) {
    let accounts: Vec<String> = (0..ACCOUNTS).map(|number| format!("account:{number}")).collect();
    run_rounds(options, |round| {
        round.run_clients(1, |actor, _| {
            actor.pipeline(accounts.iter().map(|account| command!["SET", account, 0]).collect());
        });
        let history = round.run_clients(CLIENTS, |actor, rng| {
            for first in actor.steps(TRANSFERS / DEPTH).map(|step| step * DEPTH) {
                if actor.number % 2 == 1 {
                    read_accounts(actor, rng, &accounts);
                    continue;
                }
                let transfers = (first..first + DEPTH).flat_map(|number| {
                    let method = methods[rng.random_range(0..methods.len())];
                    let parties = accounts.choose_multiple(rng, PARTIES).cloned();
                    transfer(
                        method,
                        &Vec::from_iter(parties),
                        1000 + number * CLIENTS + actor.number,
                    )
                });
                actor.pipeline(transfers.collect());
            }
        });
        check_history(&history, &accounts)
    });
}

#[test]
fn transactions_preserve_the_sum() {
    check_transfers(&[], &[Method::Multi]);
}

#[test]
fn scripts_with_declared_keys_preserve_the_sum() {
    check_transfers(&[], &[Method::Script(PARTIES)]);
}

#[test]
fn scripts_with_some_undeclared_keys_preserve_the_sum() {
    check_transfers(&[], &[Method::Script(1)]);
}

#[test]
fn scripts_without_declared_keys_preserve_the_sum() {
    check_transfers(&[], &[Method::Script(0)]);
}

#[test]
fn mixed_transactions_and_scripts_preserve_the_sum() {
    check_transfers(&[], ALL_METHODS);
}

#[test]
fn transfers_between_cold_values_preserve_the_sum() {
    check_transfers(DEMOTE_ALL, ALL_METHODS);
}
