//! Consumes change feeds. Rebuilds keys from one, and compares them with the servers.

use rand::Rng;
use rand::rngs::StdRng;

use super::deployment::{Command, Deployment, Router, command};
use super::plan::{Feature, Plan};
use super::workload::{ACCOUNTS, BRIEF_KEYS, SETS};
use crate::support::Reply;
use crate::support::feed::{Mirror, parse_entries, wait_for_delivery};

/// The first stream is trimmed only if it takes half of a limit, and the second one all the time. The
/// third one can borrow memory. The names are those that the check of blessed keys expects.
pub(super) const DEFINITIONS: &str = "\
    feed:blessed:all match=*:account:* match=*:brief:* match=*:set:* maxbytes=1gb; \
    feed:blessed:recent match=*:cache:* match=*:hash:* match=*:json maxlen=50 maxbytes=64kb; \
    feed:blessed:borrowing match=*:brief:* match=*:cache:* match=*:list:* maxlen=2000";

/// The streams that have a consumer group.
const CONSUMED: [&str; 2] = ["feed:blessed:recent", "feed:blessed:borrowing"];

/// Arguments: a consumer, and how many entries it reads and acknowledges.
const CONSUME_SCRIPT: &str = "redis.pcall('XGROUP', 'CREATE', KEYS[1], 'group', 0) \
    local read = redis.pcall('XREADGROUP', 'GROUP', 'group', ARGV[1], 'COUNT', ARGV[2], \
    'STREAMS', KEYS[1], '>') \
    for n, entry in ipairs(read and read[1] and read[1][2] or {}) do \
    if n <= tonumber(ARGV[3]) then redis.call('XACK', KEYS[1], 'group', entry[1]) end end";

/// Returns the number of pending IDs that are older than all entries.
const COUNT_STALE_SCRIPT: &str = "local first = redis.call('XRANGE', KEYS[1], '-', '+', 'COUNT', 1)[1] \
    return first and #redis.pcall('XPENDING', KEYS[1], 'group', '-', '(' .. first[1], 1000) or 0";

/// Returns 1 if the stream has all entries that were ever added.
const HAS_ALL_SCRIPT: &str = "local info, fields = redis.pcall('XINFO', 'STREAM', KEYS[1]), {} \
    for n = 1, #info, 2 do fields[info[n]] = info[n + 1] end \
    return fields['length'] == fields['entries-added'] and 1 or 0";

/// Returns a command that reads a few entries, and leaves some of them pending. It comes with a
/// number for the [`Router`], because the streams are in no key group.
pub(super) fn consume(plan: &Plan, rng: &mut StdRng) -> (usize, Command) {
    let (stream, count) = (rng.random_range(0..CONSUMED.len()), rng.random_range(1..20));
    let (consumer, acknowledged) = (rng.random_range(0..3), rng.random_range(0..count * 4));
    let read = command!["EVAL", CONSUME_SCRIPT, 1, CONSUMED[stream], consumer, count, acknowledged];
    (plan.groups + stream, read)
}

pub(super) fn wait_until_delivered(deployment: &Deployment<'_>) {
    for node in deployment.primaries() {
        wait_for_delivery(&mut deployment.servers[node].client());
    }
}

pub(super) fn check(plan: &Plan, deployment: &Deployment<'_>, router: &mut Router) {
    wait_until_delivered(deployment);
    for stream in CONSUMED {
        let stale = router.call(plan.groups, command!["EVAL", COUNT_STALE_SCRIPT, 1, stream]);
        assert_eq!(stale, Reply::Int(0), "{stream} keeps the pending IDs of trimmed entries");
    }
    let mut mirror = Mirror::default();
    // The stream is in no key group.
    let entries = router.call(plan.groups, command!["XRANGE", "feed:blessed:all", "-", "+"]);
    let entries = parse_entries(entries);
    entries.iter().for_each(|entry| mirror.apply(entry));
    let has_all = router.call(plan.groups, command!["EVAL", HAS_ALL_SCRIPT, 1, "feed:blessed:all"]);
    let is_limited = plan.has(Feature::Eviction) || plan.is_tiered();
    assert!(has_all == Reply::Int(1) || is_limited, "the stream has been trimmed");
    // Each entry has the whole value, so the newest ones give their keys.
    let is_known = |key: &String| {
        has_all == Reply::Int(1) || entries.iter().any(|entry| entry.text("key") == *key)
    };
    assert!(plan.is_cluster() || mirror.duplicates == 0, "a change was appended twice");
    for group in 0..plan.groups {
        let names = [("account", ACCOUNTS), ("brief", BRIEF_KEYS), ("set", SETS)];
        let keys = names.into_iter().flat_map(|(name, count)| plan.keys(group, name, count));
        for key in keys.filter(is_known) {
            let call = |args: &[&[u8]]| {
                router.call(group, args.iter().map(|it| it.escape_ascii().to_string()).collect())
            };
            mirror.compare(key.as_bytes(), call).expect("the feed gives the key");
        }
    }
}
