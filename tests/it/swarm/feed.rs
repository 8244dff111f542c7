//! Rebuilds keys from a change feed, and compares them with the servers.

use super::deployment::{Deployment, Router, command};
use super::plan::Plan;
use super::workload::{ACCOUNTS, BRIEF_KEYS, SETS};
use crate::support::feed::{Mirror, parse_entries, wait_for_delivery};

/// The first stream is never trimmed, and the second one all the time. The names are those that
/// the check of blessed keys expects.
pub(super) const DEFINITIONS: &str = "\
    feed:blessed:all match=*:account:* match=*:brief:* match=*:set:* maxbytes=1gb; \
    feed:blessed:recent match=*:cache:* match=*:hash:* match=*:json maxlen=50 maxbytes=64kb";

pub(super) fn wait_until_delivered(deployment: &Deployment<'_>) {
    for node in deployment.primaries() {
        wait_for_delivery(&mut deployment.servers[node].client());
    }
}

pub(super) fn check(plan: &Plan, deployment: &Deployment<'_>, router: &mut Router) {
    wait_until_delivered(deployment);
    let mut mirror = Mirror::default();
    // The stream is in no key group.
    let entries = router.call(plan.groups, command!["XRANGE", "feed:blessed:all", "-", "+"]);
    parse_entries(entries).iter().for_each(|entry| mirror.apply(entry));
    assert!(plan.is_cluster() || mirror.duplicates == 0, "a change was appended twice");
    for group in 0..plan.groups {
        let names = [("account", ACCOUNTS), ("brief", BRIEF_KEYS), ("set", SETS)];
        for key in names.into_iter().flat_map(|(name, count)| plan.keys(group, name, count)) {
            let call = |args: &[&[u8]]| {
                router.call(group, args.iter().map(|it| it.escape_ascii().to_string()).collect())
            };
            mirror.compare(key.as_bytes(), call).expect("the feed gives the key");
        }
    }
}
