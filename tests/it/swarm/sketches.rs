//! The feature `Sketches`. A script adds an id to the list `sketched` and to one value of each
//! probabilistic type, so the list says what the values must contain.

use super::checks::items;
use super::deployment::{Command, Router, command, text};
use super::plan::Plan;
use crate::support::Reply;

const KEYS: [&str; 6] = ["sketched", "bloom", "cuckoo", "cms", "topk", "tdigest"];

/// The filters grow, and the count-min sketch is large enough for an incremental snapshot.
const ADD_SCRIPT: &str = "if redis.call('EXISTS', KEYS[1]) == 0 then \
    redis.call('CMS.INITBYDIM', KEYS[4], 9000, 2) \
    redis.call('TOPK.RESERVE', KEYS[5], 3) \
    redis.call('TDIGEST.CREATE', KEYS[6], 'COMPRESSION', 10) \
    redis.call('CF.RESERVE', KEYS[3], 8, 'EXPANSION', 2) end \
    redis.call('BF.INSERT', KEYS[2], 'CAPACITY', 4, 'ITEMS', ARGV[1]) \
    redis.call('CF.ADD', KEYS[3], ARGV[1]) \
    redis.call('CMS.INCRBY', KEYS[4], ARGV[1], 1) \
    redis.call('TOPK.ADD', KEYS[5], ARGV[1]) \
    redis.call('TDIGEST.ADD', KEYS[6], ARGV[1]) \
    return redis.call('RPUSH', KEYS[1], ARGV[1])";

pub(super) fn add(plan: &Plan, group: usize, id: u64) -> Command {
    let keys = KEYS.map(|name| plan.key(group, name)).to_vec();
    [command!["EVAL", ADD_SCRIPT, KEYS.len()], keys, command![id]].concat()
}

/// Checks the values against the list, and returns its ids.
pub(super) fn read(plan: &Plan, router: &mut Router, group: usize) -> Vec<Reply> {
    let [list, bloom, cuckoo, cms, _, digest] = KEYS.map(|name| plan.key(group, name));
    let mut call = |command| items(router.call(group, command));
    let ids = call(command!["LRANGE", list, 0, -1]);
    if ids.is_empty() {
        return ids;
    }
    for head in
        [command!["BF.MEXISTS", bloom], command!["CF.MEXISTS", cuckoo], command!["CMS.QUERY", cms]]
    {
        let found = call([head.clone(), ids.iter().map(text).collect()].concat());
        assert!(!found.contains(&Reply::Int(0)), "{head:?} misses an id");
    }
    for (info, index) in [
        (command!["CF.INFO", cuckoo], 7),
        (command!["CMS.INFO", cms], 5),
        (command!["TDIGEST.INFO", digest], 13),
    ] {
        assert_eq!(call(info.clone())[index], Reply::Int(ids.len() as i64), "{info:?}");
    }
    ids
}
