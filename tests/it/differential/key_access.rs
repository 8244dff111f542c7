//! Compares with Valkey the effect of every command on the idle time and access frequency of keys.
//!
//! The random commands of the other differential tests are interleaved with a script that reports
//! the state of all keys. With `lfu-log-factor 0`, the frequency counts accesses exactly.

use super::generate::{Case, Command};
use super::templates::Rule;
use super::{Mismatch, ServerPair, run_case, run_cases};
use crate::support::Server;

const STEPS_DEFAULT: usize = 6_000;

/// Reports `OBJECT FREQ` of every key.
const FREQUENCIES: &str = "
    local seen = {}
    for _, db in ipairs{0, 1, 2, 15} do
        redis.call('SELECT', db)
        for _, key in ipairs(redis.call('KEYS', '*')) do
            seen[#seen + 1] = db .. ' ' .. key .. ' ' .. redis.call('OBJECT', 'FREQ', key)
        end
    end
    table.sort(seen)
    return seen";

/// Reports the keys that were accessed, and makes them idle again.
const ACCESSED: &str = "
    local seen = {}
    for _, db in ipairs{0, 1, 2, 15} do
        redis.call('SELECT', db)
        local keys = redis.call('KEYS', '*')
        table.sort(keys)
        for _, key in ipairs(keys) do
            if redis.call('OBJECT', 'IDLETIME', key) < 5000 then
                seen[#seen + 1] = db .. ' ' .. key
                local ttl = redis.call('PEXPIRETIME', key) > 0 and '8000000000000' or '0'
                local value = redis.call('DUMP', key)
                redis.call('RESTORE', key, ttl, value, 'REPLACE', 'ABSTTL', 'IDLETIME', '10000')
            end
        end
    end
    return seen";

#[test]
#[ignore = "needs valkey-server"]
fn access_frequencies_agree_against_reference() {
    check("allkeys-lfu", FREQUENCIES);
}

#[test]
#[ignore = "needs valkey-server"]
fn idle_times_agree_against_reference() {
    check("allkeys-lru", ACCESSED);
}

fn check(policy: &str, probe: &str) {
    let mut pair = ServerPair::start(&[]);
    // KEYS visits every shard, and one thread has the fewest.
    pair.candidate = Server::start(&[&pair.candidate_options[..], &["--threads", "1"]].concat());
    let settings = ["maxmemory-policy", policy, "lfu-log-factor", "0", "lfu-decay-time", "0"];
    for server in [&pair.candidate, &pair.reference] {
        let reply = server.client().call(&[&["CONFIG", "SET"], &settings[..]].concat());
        assert_eq!(reply.to_string(), "+OK");
    }
    run_cases(pair, STEPS_DEFAULT, &mut |pair, case| run_probed(pair, case, probe));
}

/// Runs a case with the probe after each command. Within MULTI, the probe is queued too.
fn run_probed(pair: &mut ServerPair, case: &Case, probe: &str) -> Option<Mismatch> {
    let args = ["EVAL", probe, "0"].map(|arg| arg.as_bytes().to_vec()).to_vec();
    let probe = Command { args, rule: Rule::Exact };
    let commands = case.commands.iter().flat_map(|command| [command.clone(), probe.clone()]);
    let mismatch = run_case(pair, &Case { resp3: case.resp3, commands: commands.collect() })?;
    Some(Mismatch { index: mismatch.index / 2, ..mismatch })
}
