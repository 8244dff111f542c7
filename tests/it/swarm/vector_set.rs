//! The feature `VectorSets`. An id is an element whose vector and attribute derive from that id.

use rand::Rng;
use rand::rngs::StdRng;

use super::checks::items;
use super::deployment::{Command, Router, command, text};
use super::plan::{Feature, Plan};
use crate::support::Reply;

/// The attributes are long, so that a set soon needs an incremental snapshot.
const ATTRIBUTE_BYTES: usize = 500;

/// Element 0 is not an id. Removing it renumbers another element. The script can become long and be
/// rolled back.
const SCRIPT: &str = "redis.call('VADD', KEYS[1], 'VALUES', 2, 1, 1, 0, 'M', 4) \
    local reply = redis.call('VADD', KEYS[1], unpack(ARGV)) \
    for _ = 1, 30000 do end redis.call('VREM', KEYS[1], 0) return reply";

/// Returns a command that stores `id`.
pub(super) fn add(plan: &Plan, group: usize, id: u64, rng: &mut StdRng) -> Command {
    let key = plan.key(group, "vectors");
    let attribute = format!("{id:0ATTRIBUTE_BYTES$}");
    let add = command!["VALUES", 2, id % 17, id % 31, id, "M", 4, "EF", 8, "SETATTR", attribute];
    match plan.has(Feature::Scripts) && rng.random() {
        true => [command!["EVAL", SCRIPT, 1, key], add].concat(),
        false => [command!["VADD", key], add].concat(),
    }
}

/// Checks that the names and the attributes agree, and returns the ids in the set.
pub(super) fn read(plan: &Plan, router: &mut Router, group: usize) -> Vec<Reply> {
    let key = plan.key(group, "vectors");
    let names = items(router.call(group, command!["VRANGE", key, "-", "+"]));
    let search = command!["VSIM", key, "VALUES", 2, 1, 0, "WITHATTRIBS", "COUNT", names.len() + 1];
    let found = items(router.call(group, search));
    assert_eq!(found.len(), 2 * names.len(), "the tables of {key} differ in size");
    for pair in found.chunks(2) {
        assert_eq!(text(&pair[1]).trim_start_matches('0'), text(&pair[0]), "an attribute in {key}");
    }
    names
}
