//! Consumes change feeds. Rebuilds keys from one, and compares them with the servers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;

use super::deployment::{Addresses, Command, Deployment, Router, command, text};
use super::plan::{Feature, Plan};
use super::workload::{ACCOUNTS, BRIEF_KEYS, HASHES, SETS};
use crate::support::Reply;
use crate::support::feed::{Entry, Mirror, parse_entries, wait_for_delivery};

/// The first stream is trimmed only if it takes half of a limit, and the second one all the time. The
/// third one can borrow memory. The others have partial values and none. The names are those that
/// the check of blessed keys expects.
pub(super) const DEFINITIONS: &str = "\
    feed:blessed:all match=*:account:* match=*:brief:* match=*:set:* maxbytes=1gb; \
    feed:blessed:recent match=*:cache:* match=*:hash:* match=*:json maxlen=50 maxbytes=64kb; \
    feed:blessed:borrowing match=*:brief:* match=*:cache:* match=*:list:* maxlen=2000; \
    feed:blessed:changed match=*:hash:* values=changed; \
    feed:blessed:names match=*:hash:* match=*:cache:* values=none maxlen=50";

/// The streams that have the group `slow`. The first one also has the group `absent`.
const CONSUMED: [&str; 2] = ["feed:blessed:recent", "feed:blessed:borrowing"];

/// Starts the scripts below. It fails if a group has lost entries and has no unread gap.
const CHECK_GAPS: &str = "local function fields(list) local map = {} \
    for n = 1, #list, 2 do map[list[n]] = list[n + 1] end return map end \
    if redis.call('EXISTS', KEYS[1]) == 0 then return 0 end \
    local stream, has = fields(redis.call('XINFO', 'STREAM', KEYS[1])), {} \
    for _, group in ipairs(redis.call('XINFO', 'GROUPS', KEYS[1])) do \
    group = fields(group) has[group.name] = true \
    if (group['entries-read'] or math.huge) < stream['entries-added'] - stream.length then \
    local has_gap, from = false, '(' .. group['last-delivered-id'] \
    for _, entry in ipairs(redis.call('XRANGE', KEYS[1], from, '+')) do \
    local is_named = #entry[2] == 8 or fields(entry[2])['g:' .. group.name] \
    has_gap = has_gap or entry[2][6] == 'gap' and is_named end \
    if not has_gap then return redis.error_reply('NOGAP for the group ' .. group.name) end end end ";

/// Arguments: a consumer, how many entries it reads and acknowledges, and whether the group
/// `absent` must exist. That group reads once, so that its position is known.
const CONSUME_SCRIPT: &str = "if ARGV[4] == 'true' and not has.absent then \
    redis.call('XGROUP', 'CREATE', KEYS[1], 'absent', 0) \
    redis.call('XREADGROUP', 'GROUP', 'absent', 'c', 'COUNT', 1, 'NOACK', 'STREAMS', KEYS[1], '>') end \
    if not has.slow then redis.call('XGROUP', 'CREATE', KEYS[1], 'slow', 0) end \
    local read = redis.call('XREADGROUP', 'GROUP', 'slow', ARGV[1], 'COUNT', ARGV[2], \
    'STREAMS', KEYS[1], '>') \
    for n, entry in ipairs(read and read[1][2] or {}) do \
    if n <= tonumber(ARGV[3]) then redis.call('XACK', KEYS[1], 'slow', entry[1]) end end";

/// Returns the number of pending IDs that are older than all entries.
const COUNT_STALE_SCRIPT: &str = "local first = redis.call('XRANGE', KEYS[1], '-', '+', 'COUNT', 1)[1] \
    return first and #redis.pcall('XPENDING', KEYS[1], 'slow', '-', '(' .. first[1], 1000) or 0";

/// Arguments: the index of the next entry among all that were ever added, the ID before it, and a
/// count. Returns the index of the first entry in the reply, and the entries. It starts with the
/// oldest one if the stream does not have that ID.
const READ_SCRIPT: &str = "if redis.call('EXISTS', KEYS[1]) == 0 then return {0, {}} end \
    local info, map, index = redis.call('XINFO', 'STREAM', KEYS[1]), {}, tonumber(ARGV[1]) \
    for n = 1, #info, 2 do map[info[n]] = info[n + 1] end \
    local first, from = map['entries-added'] - map.length, '(' .. ARGV[2] \
    if index <= first or index > map['entries-added'] then index, from = first, '-' end \
    return {index, redis.call('XRANGE', KEYS[1], from, '+', 'COUNT', ARGV[3])}";

/// Returns 1 if a stream has never been trimmed.
const HAS_ALL_SCRIPT: &str = "local info, fields = redis.pcall('XINFO', 'STREAM', KEYS[1]), {} \
    for n = 1, #info, 2 do fields[info[n]] = info[n + 1] end \
    return fields['length'] == fields['entries-added'] and 1 or 0";

/// With faults of tiered storage, a larger read would rarely succeed.
const FOLLOW_COUNT: usize = 20;

/// The entries of the first stream, including those that the server has trimmed since.
#[derive(Default)]
pub(super) struct Archive {
    /// The number of earlier entries. It is 0 unless the stream has overtaken its reader.
    missed: usize,
    entries: Vec<Entry>,
    last_id: String,
}

impl Archive {
    /// Reads new entries until the phase is done. Errors are left to the next attempt.
    pub(super) fn follow(&mut self, plan: &Plan, addresses: &Addresses, is_done: &AtomicBool) {
        let mut router = Router::new(addresses);
        while plan.has(Feature::Feed) && !is_done.load(Ordering::Relaxed) {
            let read = self.read(self.missed + self.entries.len(), FOLLOW_COUNT);
            let replies = router.send(router.owner(plan.groups), plan.groups, &[read]);
            let count = replies.and_then(|mut it| it.pop()).map_or(0, |reply| self.update(reply));
            if count < FOLLOW_COUNT {
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }

    fn read(&self, index: usize, count: usize) -> Command {
        command!["EVAL", READ_SCRIPT, 1, "feed:blessed:all", index, self.last_id, count]
    }

    /// Returns the number of entries in the reply. They replace those that a crash has rolled back.
    fn update(&mut self, reply: Reply) -> usize {
        let Reply::Array(parts) = reply else { return 0 };
        let Ok([Reply::Int(index), Reply::Array(new)]) = <[Reply; 2]>::try_from(parts) else {
            panic!("the script returns an index and entries");
        };
        let (index, count) = (index as usize, new.len());
        if !(self.missed..=self.missed + self.entries.len()).contains(&index) {
            println!("  the copy of the feed lacks the first {index} entries");
            self.missed = index;
        }
        if let Some(Reply::Array(last)) = new.last() {
            self.last_id = text(&last[0]);
        }
        self.entries.truncate(index - self.missed);
        self.entries.extend(parse_entries(Reply::Array(new)));
        count
    }
}

/// Returns a command that reads a few entries, and leaves some of them pending. It comes with a
/// number for the [`Router`], because the streams are in no key group.
pub(super) fn consume(plan: &Plan, rng: &mut StdRng) -> (usize, Command) {
    let (stream, count) = (rng.random_range(0..CONSUMED.len()), rng.random_range(1..20));
    let (consumer, acknowledged) = (rng.random_range(0..3), rng.random_range(0..count * 4));
    let (script, key) = ([CHECK_GAPS, CONSUME_SCRIPT].concat(), CONSUMED[stream]);
    let read = command!["EVAL", script, 1, key, consumer, count, acknowledged, stream == 0];
    (plan.groups + stream, read)
}

pub(super) fn wait_until_delivered(deployment: &Deployment<'_>) {
    for node in deployment.primaries() {
        wait_for_delivery(&mut deployment.servers[node].client());
    }
}

pub(super) fn check(
    plan: &Plan,
    deployment: &Deployment<'_>,
    router: &mut Router,
    archive: &mut Archive,
) {
    wait_until_delivered(deployment);
    for stream in CONSUMED {
        let stale = router.call(plan.groups, command!["EVAL", COUNT_STALE_SCRIPT, 1, stream]);
        assert_eq!(stale, Reply::Int(0), "{stream} keeps the pending IDs of trimmed entries");
        router.call(plan.groups, command!["EVAL", CHECK_GAPS, 1, stream]);
    }
    let mut mirror = Mirror::default();
    // The stream is in no key group.
    archive.update(router.call(plan.groups, archive.read(0, i32::MAX as usize)));
    let Archive { missed, entries, .. } = &*archive;
    entries.iter().for_each(|entry| mirror.apply(entry));
    let is_limited = plan.has(Feature::Eviction) || plan.is_tiered();
    assert!(*missed == 0 || is_limited, "the stream has been trimmed");
    // An outage can stop the reader. Each entry has the whole value, so later ones give their keys.
    let is_known =
        |key: &String| *missed == 0 || entries.iter().any(|entry| entry.text("key") == *key);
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

/// Rebuilds the hashes from their changed fields. That needs all entries.
pub(super) fn check_changed_fields(plan: &Plan, router: &mut Router) {
    const STREAM: &str = "feed:blessed:changed";
    if router.call(plan.groups, command!["EVAL", HAS_ALL_SCRIPT, 1, STREAM]) != Reply::Int(1) {
        return assert!(plan.has(Feature::Eviction) || plan.is_tiered(), "{STREAM} was trimmed");
    }
    let mut mirror = Mirror::default();
    let entries = parse_entries(router.call(plan.groups, command!["XRANGE", STREAM, "-", "+"]));
    entries.iter().for_each(|entry| mirror.apply(entry));
    for group in 0..plan.groups {
        for key in plan.keys(group, "hash", HASHES) {
            let call = |args: &[&[u8]]| {
                router.call(group, args.iter().map(|it| it.escape_ascii().to_string()).collect())
            };
            mirror.compare(key.as_bytes(), call).expect("the changed fields give the hash");
        }
    }
}
