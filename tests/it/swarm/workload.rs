//! The clients. Every tracked write stores a unique id, so the data shows which writes happened.
//!
//! The keys of a group:
//!
//! | key | content |
//! | --- | --- |
//! | `list:N`, `set:N` | ids of single-command writes; LMOVEM moves them between the lists |
//! | `hash:N` | ids as fields; the value is the field's expiry time, or -1 |
//! | `zset:N` | ids as members, each with itself as the score; ZMOVE moves them between the sets |
//! | `json` | ids in the array `list`, and as members of the object `map` |
//! | `array` | ids at consecutive indexes |
//! | `vectors` | ids as elements, each with itself as the attribute; element 0 comes and goes |
//! | `stream` | ids in entries, which the consumer group `group` reads |
//! | `acked` | the stream IDs that the consumer group has acknowledged |
//! | `sketched` | ids that are also in the probabilistic types; see `sketches.rs` |
//! | `series`, `sums` | ids as samples, and their compaction; see `time_series.rs` |
//! | `queue`, `done` | ids that blocked clients move from the first list to the second |
//! | `transfers` | ids of scripts and transactions |
//! | `account:N` | balances that each transfer changes; their sum is zero |
//! | `count` | the number of transfers |
//! | `blessed:N` | strings with a TTL and the flag of BLESS |
//! | `cache:N`, `brief:N` | untracked strings with a TTL, for eviction and expiry |
//! | `record:N` | untracked hashes with the same fields, and strings with the same text |
//! | `event:N` | untracked strings that cause one keyspace event; see `pubsub.rs` |
//! | `copy` | an untracked copy of a set |
//! | `restored` | an untracked copy of any value, made with DUMP and RESTORE |
//! | `page:N` | untracked strings that repeat their name, for demotion |

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Instant;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::deployment::{Addresses, Command, Router, command, redirection, text};
use super::plan::{Feature, Persistence, Plan};
use super::{feed, library_state, pubsub, search, sketches, time_series, vector_set};
use crate::support::Reply;

pub(super) const LISTS: usize = 8;
pub(super) const SETS: usize = 24;
pub(super) const HASHES: usize = 3;
pub(super) const SORTED_SETS: usize = 3;
pub(super) const ACCOUNTS: usize = 6;
pub(super) const BRIEF_KEYS: usize = 20;
pub(super) const CACHE_KEYS: usize = 2000;
/// The keys `page:N` of all groups fill half of the device of tiered storage.
const PAGE_KEYS: usize = 300;
const PAGE_BYTES: usize = 8000;
/// The number of sets in database 1, which no client changes.
const FIXED_KEYS: i64 = 6;

/// The earliest expiry time of a tracked hash field, in Unix milliseconds. No test reaches it.
pub(super) const FIELD_EXPIRY_MS: u64 = 9_000_000_000_000;

/// Errors with which a server may refuse a command. The command must then have no effect.
const REFUSALS: [&str; 13] = [
    "ASK",
    "BUSY",
    "CLUSTERDOWN",
    "ERR Script killed by the shutdown",
    "EXECABORT",
    "LOADING",
    "MASTERDOWN",
    "MOVED",
    "NOREPLICAS",
    "OOM",
    "READONLY",
    "TRYAGAIN",
    "UNBLOCKED",
];

/// Arguments: two accounts, `transfers`, `count`, the id, and loop iterations in the middle.
const TRANSFER_SCRIPT: &str = "redis.call('DECRBY', ARGV[1], ARGV[5]) \
    redis.call('RPUSH', ARGV[3], ARGV[5]) for _ = 1, tonumber(ARGV[6]) do end \
    redis.call('INCRBY', ARGV[2], ARGV[5]) return redis.call('INCR', ARGV[4])";

/// Adds and deletes an entry with a high ID, then lowers the last ID to that of the last entry. The
/// first XSETID lowers the highest deleted ID, without which the second would be refused.
const LOWER_LAST_ID_SCRIPT: &str = "local last = redis.call('XREVRANGE', KEYS[1], '+', '-', 'COUNT', 1)[1] \
    if not last then return end \
    local high = redis.call('XADD', KEYS[1], '9000000000000-0', 'id', 0) \
    redis.call('XDEL', KEYS[1], high) \
    redis.call('XSETID', KEYS[1], high, 'MAXDELETEDID', '0-1') \
    redis.call('XSETID', KEYS[1], last[1])";

/// Appends an id to the array of a document. The long string makes the document a large one.
const JSON_APPEND_SCRIPT: &str = "redis.call('JSON.SET', KEYS[1], '$', '{}', 'NX') \
    if redis.call('JSON.SET', KEYS[1], '$.list', '[]', 'NX') then \
    redis.call('JSON.SET', KEYS[1], '$.padding', '\"' .. string.rep('x', 66000) .. '\"') end \
    return redis.call('JSON.ARRAPPEND', KEYS[1], '.list', ARGV[1])";

/// Restores the payload of the first key under all keys.
const RESTORE_SCRIPT: &str = "local payload = redis.call('DUMP', KEYS[1]) \
    for _, key in ipairs(payload and KEYS or {}) do \
    redis.call('RESTORE', key, 0, payload, 'REPLACE') end";

/// The part of the script between its first and its second half.
pub(super) const TRANSFER_LOOP: &str = "for _ = 1, tonumber(ARGV[6]) do end";

/// What a client knows about one of its writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Acknowledged(Instant),
    Refused,
    /// The connection failed before the reply.
    Unknown,
}

/// The tracked writes, by id.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) outcomes: HashMap<u64, Outcome>,
    /// The number of writes that failed, by error code.
    pub(super) failures: BTreeMap<String, usize>,
}

impl History {
    pub(super) fn extend(&mut self, other: History) {
        self.outcomes.extend(other.outcomes);
        for (code, count) in other.failures {
            *self.failures.entry(code).or_default() += count;
        }
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.outcomes.values().filter(|outcome| matches!(outcome, Outcome::Acknowledged(_))).count()
    }
}

/// One client.
pub(super) struct Workload<'a> {
    plan: &'a Plan,
    ports: Vec<u16>,
    redirections: Arc<RwLock<()>>,
    router: Router,
    /// Connections that have selected the database of the fixed keys.
    fixed_router: Router,
    rng: StdRng,
    history: History,
    /// Counts the acknowledged writes of all clients.
    acknowledged: &'a AtomicUsize,
}

impl<'a> Workload<'a> {
    pub(super) fn new(
        plan: &'a Plan,
        addresses: &Addresses,
        acknowledged: &'a AtomicUsize,
        seed: u64,
    ) -> Self {
        Self {
            plan,
            ports: addresses.ports.clone(),
            redirections: addresses.redirections.clone(),
            router: Router::new(addresses),
            fixed_router: Router::new(addresses),
            rng: StdRng::seed_from_u64(seed),
            history: History::default(),
            acknowledged,
        }
    }

    pub(super) fn into_history(self) -> History {
        self.history
    }

    /// Performs one random action, if the plan enables it.
    pub(super) fn step(&mut self) {
        let group = self.rng.random_range(0..self.plan.groups);
        let has = |feature| self.plan.has(feature);
        match self.rng.random_range(0..31) {
            0 => self.write_pipeline(group),
            1 => self.read_balances(group),
            2 | 3 if has(Feature::Offload) => self.add_and_read_union(group),
            4 | 5 if has(Feature::Multi) => self.transfer_by_multi(group),
            6 if has(Feature::Scripts)
                && !self.plan.shares_config()
                && self.rng.random_bool(0.2) =>
            {
                library_state::call(self.plan, &mut self.router, group, new_id(), &mut self.rng)
            }
            6 if has(Feature::Scripts) => self.transfer_by_script(group),
            7 if has(Feature::Blocking)
                && has(Feature::TimeSeries)
                && self.rng.random_bool(0.3) =>
            {
                let command = time_series::follow(self.plan, group, &mut self.rng);
                self.send(group, &[command]);
            }
            7 if has(Feature::Blocking) => self.use_queue(group),
            8 if has(Feature::Eviction) => self.fill_cache(group),
            9 if has(Feature::Expiry) => self.set_brief_key(group),
            10 if has(Feature::KeyspaceWide) => self.read_keyspace(group),
            11 if has(Feature::KeyspaceWide) => self.write_with_whole_keyspace(group),
            // Pauses writes for at most a tick, and waits for all running commands like a snapshot
            // does.
            12 if has(Feature::Pause) && self.rng.random_bool(0.3) => {
                _ = self.send(group, &[command!["CLIENT", "PAUSE", 0, "WRITE"]])
            }
            13 | 14 if has(Feature::Offload) && has(Feature::KeyspaceWide) => {
                self.count_fixed_keys()
            }
            15 if has(Feature::Streams) => self.consume_stream(group),
            16 if has(Feature::Hashes) && has(Feature::Expiry) => self.set_brief_elements(group),
            17 => {
                self.write_pipeline(group);
                if self.plan.persistence == Persistence::Aof("everysec") {
                    // Frequent fsyncs make the workers leave their AOF writes to another thread.
                    let wait = command!["WAITAOF", 1, 1, 1];
                    self.router.send(self.router.owner(group), group, &[wait]);
                }
            }
            18 if has(Feature::SortedSets) && self.rng.random() => self.move_members(group),
            18 if has(Feature::ListMoves) => self.move_list_elements(group),
            19 if has(Feature::Streams) && has(Feature::StreamIds) => {
                let stream = self.plan.key(group, "stream");
                self.send(group, &[command!["EVAL", LOWER_LAST_ID_SCRIPT, 1, stream]]);
            }
            20..23 if has(Feature::Demotion) => self.use_pages(group),
            23 if has(Feature::Scripts) => self.restore_dump(group),
            24 | 25 if has(Feature::CompactAll) => self.use_records(group),
            26 if has(Feature::Search) => {
                let commands = search::move_marker(self.plan, group, &mut self.rng);
                self.send(group, &commands);
            }
            27 if has(Feature::Search) => {
                let port = *self.ports.choose(&mut self.rng).expect("a server");
                search::check_marker(&mut self.router, port, group);
            }
            28 if has(Feature::PubSub) => {
                let key = self.plan.key(group, &format!("event:{}", new_id()));
                _ = pubsub::join_and_publish(
                    self.plan,
                    self.router.owner(group),
                    &key,
                    &mut self.rng,
                );
            }
            29 if has(Feature::Expiry) => self.write_large_values(group),
            30 if has(Feature::Feed) => {
                let (route, command) = feed::consume(self.plan, &mut self.rng);
                self.send(route, &[command]);
            }
            _ => {}
        }
    }

    /// Checks the order and contents of the replies around a `WAIT`, with large reads and replies.
    fn write_large_values(&mut self, group: usize) {
        let key = self.any_key(group, "brief", 1);
        let value = self.rng.random_range('a'..='u').to_string().repeat(20_000);
        let commands = [
            command!["SET", key, value, "PX", 20],
            command!["WAIT", 1, 1],
            command!["GET", key],
            command!["ECHO", value],
        ];
        let replies = self.router.send(self.router.owner(group), group, &commands);
        if let Some([_, wait, Reply::Bulk(read), Reply::Bulk(echo)]) = replies.as_deref() {
            assert!(matches!(wait, Reply::Int(_) | Reply::Error(_)) && echo == value.as_bytes());
            // `set_brief_key` appends to the same key.
            assert!(read.iter().all(|byte| [read[0], b'w'].contains(byte)), "{key} is torn");
        }
    }

    /// Replaces a record, and checks that the hash and the string of another one agree.
    fn use_records(&mut self, group: usize) {
        let [written, read] = [(); 2].map(|()| self.any_key(group, "record", 16));
        let text = format!("{} {}", new_id(), written.repeat(self.rng.random_range(1..40)));
        let commands = [
            command!["MULTI"],
            // A full server can reject it, which must also abort its use.
            command!["HIMPORT", "PREPARE", "record", "description", "length"],
            command!["HIMPORT", "SET", written, "record", &text[..text.len().min(60)], text.len()],
            command!["SET", format!("{written}:text"), text],
            command!["HMGET", read, "description", "length"],
            command!["GET", format!("{read}:text")],
            command!["EXEC"],
        ];
        if let Some([.., Reply::Array(replies)]) = self.send(group, &commands).as_deref()
            && let [.., Reply::Array(fields), Reply::Bulk(text)] = &replies[..]
        {
            let expected = [&text[..text.len().min(60)], text.len().to_string().as_bytes()]
                .map(|it| Reply::Bulk(it.into()));
            assert_eq!(fields[..], expected, "{read}");
        }
    }

    /// Replaces a tracked value by its own payload, which must change nothing.
    fn restore_dump(&mut self, group: usize) {
        let names = [
            "list:0", "set:0", "hash:0", "zset:0", "json", "array", "vectors", "stream", "series",
            "sums", "tags",
        ];
        let key = self.plan.key(group, names.choose(&mut self.rng).expect("some"));
        // With two keys, the replicas receive a transaction.
        let mut keys = vec![key, self.plan.key(group, "restored")];
        keys.truncate(self.rng.random_range(1..=2));
        self.send(group, &[[command!["EVAL", RESTORE_SCRIPT, keys.len()], keys].concat()]);
    }

    fn write_pipeline(&mut self, group: usize) {
        let ids: Vec<u64> = (0..self.rng.random_range(1..8)).map(|_| new_id()).collect();
        let commands: Vec<Command> = ids.iter().map(|id| self.any_write(group, *id)).collect();
        let redirections = self.redirections.clone();
        let _guard = redirections.read().expect("the lock guards no data");
        let replies = self.send(group, &commands);
        for (index, (id, command)) in ids.into_iter().zip(commands).enumerate() {
            let mut reply = replies.as_ref().map(|replies| replies[index].clone());
            if let Some(port) = reply.as_ref().and_then(|reply| redirection(reply, "ASK ")) {
                let replies = self.send_via(port, group, &[command!["ASKING"], command]);
                reply = replies.and_then(|mut replies| replies.pop());
            }
            self.record(id, reply.as_ref());
        }
    }

    /// Returns a command that stores `id` in a key of any enabled type.
    fn any_write(&mut self, group: usize, id: u64) -> Command {
        if self.plan.has(Feature::Sketches) && self.rng.random_bool(0.1) {
            return sketches::add(self.plan, group, id);
        }
        if self.plan.has(Feature::TimeSeries) && self.rng.random_bool(0.2) {
            return time_series::add(self.plan, group, id, &mut self.rng);
        }
        if self.plan.has(Feature::Arrays) && self.rng.random_bool(0.1) {
            return command!["ARINSERT", self.plan.key(group, "array"), id];
        }
        if self.plan.has(Feature::VectorSets) && self.rng.random_bool(0.15) {
            return vector_set::add(self.plan, group, id, &mut self.rng);
        }
        if self.plan.has(Feature::Search) && self.rng.random_bool(0.15) {
            return search::add(self.plan, group, id);
        }
        let has = |feature| self.plan.has(feature);
        match self.rng.random_range(0..8) {
            0 if has(Feature::Hashes) => {
                command!["HSET", self.any_key(group, "hash", HASHES), id, -1]
            }
            1 if has(Feature::Hashes) => {
                let (hash, at) = (self.any_key(group, "hash", HASHES), FIELD_EXPIRY_MS + id);
                command!["HSETEX", hash, "PXAT", at, "FIELDS", 1, id, at]
            }
            2 if has(Feature::SortedSets) => {
                command!["ZADD", self.any_key(group, "zset", SORTED_SETS), id, id]
            }
            3 if has(Feature::Streams) => add_to_stream(self.plan, group, id),
            4 if has(Feature::Json) => {
                let patch = format!(r#"{{"map":{{"{id}":"{id:0200}"}}}}"#);
                command!["JSON.MERGE", self.plan.key(group, "json"), "$", patch]
            }
            5 if has(Feature::Json) => {
                command!["EVAL", JSON_APPEND_SCRIPT, 1, self.plan.key(group, "json"), id]
            }
            6 if has(Feature::Hashes) => {
                let (set, at) = (self.plan.key(group, "tags"), FIELD_EXPIRY_MS + id);
                command!["SADDEX", set, "PXAT", at, "MEMBERS", 1, id]
            }
            _ if self.rng.random() => command!["RPUSH", self.any_key(group, "list", LISTS), id],
            _ => command!["SADD", self.any_key(group, "set", SETS), id],
        }
    }

    /// Reads new entries. Acknowledges one of them, and records that in the same transaction.
    fn consume_stream(&mut self, group: usize) {
        let (stream, acked) = (self.plan.key(group, "stream"), self.plan.key(group, "acked"));
        let consumer = self.rng.random_range(0..3);
        let head = command!["XREADGROUP", "GROUP", "group", consumer, "COUNT", 3];
        let replies = self.send(group, &[[head, command!["STREAMS", stream, ">"]].concat()]);
        // The reply is [[key, [[ID, fields], ...]]].
        let first_id = [0, 1, 0, 0].into_iter().fold(
            replies.as_ref().map(|replies| &replies[0]),
            |reply, index| match reply? {
                Reply::Array(items) => items.get(index),
                _ => None,
            },
        );
        if let Some(id) = first_id.map(text).filter(|_| self.plan.has(Feature::Multi)) {
            let commands = vec![command!["XACK", stream, "group", id], command!["SADD", acked, id]];
            self.transaction(group, commands);
        }
    }

    fn set_brief_elements(&mut self, group: usize) {
        let (hash, ttl_ms) = (self.any_key(group, "hash", HASHES), self.rng.random_range(1..50));
        // Field 0 is not an id.
        self.send(group, &[command!["HSETEX", hash, "PX", ttl_ms, "FIELDS", 1, 0, "v"]]);
        // Member 0 may have expired when the sets are combined.
        let [tags, copy] = ["tags", "tags-copy"].map(|name| self.plan.key(group, name));
        let set = self.any_key(group, "set", SETS);
        let add = |key: &str| command!["SADDEX", key, "PX", ttl_ms, "MEMBERS", 1, 0];
        let stores = [command!["ZUNIONSTORE", copy, 1, tags], command!["SUNIONSTORE", tags, tags]];
        self.send(group, &[stores, [add(&tags), add(&set)]].concat());
    }

    /// Checks the sum of the accounts on any server, replicas included.
    fn read_balances(&mut self, group: usize) {
        let port = *self.ports.choose(&mut self.rng).expect("a server");
        let mget = [command!["MGET"], self.plan.keys(group, "account", ACCOUNTS)].concat();
        let commands = [command!["READONLY"], mget, command!["READWRITE"]];
        if let Some([_, Reply::Array(balances), _]) =
            self.router.send_to(port, &commands).as_deref()
        {
            assert_eq!(sum(balances), 0, "port {port} shows a partial transfer: {balances:?}");
        }
    }

    /// Adds a member through an offloaded write, and reads it back through an offloaded read.
    fn add_and_read_union(&mut self, group: usize) {
        let (id, set) = (new_id(), self.any_key(group, "set", SETS));
        let copy = command!["COPY", set, self.plan.key(group, "copy"), "REPLACE"];
        let commands = [command!["SADD", set, id], command!["SUNIONSTORE", set, set], copy];
        let replies = self.send(group, &commands);
        if !self.record(id, replies.as_ref().map(|replies| &replies[0])) {
            return;
        }
        let others = (0..4).map(|_| self.any_key(group, "set", SETS)).collect();
        let union = [command!["SUNION", set], others].concat();
        if let Some([Reply::Array(members)]) = self.send(group, &[union]).as_deref() {
            let member = Reply::Bulk(id.to_string().into_bytes());
            assert!(members.contains(&member), "{set} lacks the acknowledged member {id}");
        }
    }

    fn transfer_by_multi(&mut self, group: usize) {
        let (id, [from, to, transfers, count]) =
            (new_id(), transfer_keys(self.plan, group, &mut self.rng));
        let mut commands = vec![command!["DECRBY", from, id]];
        if self.plan.has(Feature::KeyspaceWide) && self.rng.random() {
            commands.push(command!["DBSIZE"]);
        }
        if self.plan.has(Feature::TierFaults) && self.rng.random_bool(0.2) {
            // With this command, the transaction cannot be restarted.
            commands.push(command!["CONFIG", "GET", "hz"]);
        }
        if self.plan.has(Feature::Offload) && self.rng.random() {
            commands.push(command!["SUNION", self.any_key(group, "set", SETS)]);
        }
        commands.push(command!["RPUSH", transfers, id]);
        if self.plan.has(Feature::Scripts) && self.rng.random() {
            let script = "for _ = 1, 20000 do end return redis.call('INCRBY', KEYS[1], ARGV[1])";
            commands.push(command!["EVAL", script, 1, to, id]);
        } else {
            commands.push(command!["INCRBY", to, id]);
        }
        commands.push(command!["INCR", count]);
        let expected = if self.rng.random_bool(0.3) { self.read_count(group) } else { None };
        let conditions = expected.map(|it| command!["IFEQ", count, it]).unwrap_or_default();
        let mut reply = self.transaction_if(group, commands, conditions);
        match (&reply, expected) {
            (Some(Reply::NullArray), Some(_)) => reply = Some(Reply::Error("IFEQ".into())),
            (Some(Reply::Array(replies)), Some(old)) => {
                assert_eq!(replies.last(), Some(&Reply::Int(old + 1)), "{count} was not {old}");
            }
            _ => {}
        }
        self.record(id, reply.as_ref());
    }

    fn read_count(&mut self, group: usize) -> Option<i64> {
        let replies = self.send(group, &[command!["GET", self.plan.key(group, "count")]])?;
        text(&replies[0]).parse().ok()
    }

    fn transfer_by_script(&mut self, group: usize) {
        let iterations = *[0, 0, 10_000, 300_000].choose(&mut self.rng).expect("some");
        let (id, script) = transfer_script(self.plan, group, iterations, &mut self.rng);
        let replies = self.send(group, &[script]);
        self.record(id, replies.as_ref().map(|replies| &replies[0]));
    }

    fn use_queue(&mut self, group: usize) {
        let (queue, done) = (self.plan.key(group, "queue"), self.plan.key(group, "done"));
        if self.rng.random_bool(0.45) {
            let id = new_id();
            let push = match self.plan.is_cluster() || self.rng.random() {
                true => command!["LPUSH", queue, id],
                false => command!["EVAL", "return redis.call('LPUSH', unpack(ARGV))", 0, queue, id],
            };
            let replies = self.send(group, &[push]);
            self.record(id, replies.as_ref().map(|replies| &replies[0]));
        } else if !self.plan.is_cluster() && self.rng.random_bool(0.2) {
            // This client needs most shards, so the writers of the queues take the barrier.
            let keys = (0..2000).map(|n| format!("never-written:{n}")).collect();
            self.send(group, &[[command!["BLPOP"], keys, command![0.05]].concat()]);
        } else {
            self.send(group, &[command!["BLMOVE", queue, done, "RIGHT", "LEFT", 0.02]]);
        }
    }

    /// Moves ids within one list or between two. The digests detect a wrong order on a replica or
    /// after a restart.
    fn move_list_elements(&mut self, group: usize) {
        let source = self.any_key(group, "list", LISTS);
        let target =
            if self.rng.random() { source.clone() } else { self.any_key(group, "list", LISTS) };
        let choices = [["LEFT", "RIGHT"], ["LEFT", "RIGHT"], ["COUNT", "EXACTLY"], ["OBO", "BULK"]];
        let [from, to, selector, order] = choices.map(|it| it[self.rng.random_range(0..2)]);
        let head = match self.plan.has(Feature::Blocking) && self.rng.random() {
            true => command!["BLMOVEM", source, target, from, to, 0.01],
            false => command!["LMOVEM", source, target, from, to],
        };
        let options = command![selector, self.rng.random_range(1..12), order];
        self.send(group, &[[head, options].concat()]);
    }

    /// Moves ids between sorted sets.
    fn move_members(&mut self, group: usize) {
        let [source, target] = [(); 2].map(|()| self.any_key(group, "zset", SORTED_SETS));
        let (count, recent) = (self.rng.random_range(1..200), new_id().saturating_sub(100));
        let command = match self.rng.random_range(0..4) {
            0 => command!["ZMOVE", source, target, "BYSCORE", recent, "+inf"],
            1 => {
                let ids = (recent..recent + count).map(|id| id.to_string()).collect();
                [command!["ZMOVEMEMBER", source, target, "NX", "MEMBERS", count], ids].concat()
            }
            2 if self.plan.has(Feature::Blocking) => {
                command!["BZMOVE", source, target, "MAX", 0.01, "COUNT", count]
            }
            _ => command!["ZMOVE", source, target, "MIN", "COUNT", count],
        };
        self.send(group, &[command]);
    }

    fn fill_cache(&mut self, group: usize) {
        let value = "v".repeat(*[100, 5_000, 40_000].choose(&mut self.rng).expect("some"));
        let set = |_| command!["SET", self.any_key(group, "cache", CACHE_KEYS), value, "EX", 9999];
        let mut commands: Vec<Command> = (0..4).map(set).collect();
        let bless = "redis.call('SET', KEYS[1], 'v', 'EX', 9999) redis.call('BLESS', 'SET', KEYS[1], 'NO-EVICT')";
        // With a blessed key, eviction takes the same path as with the rules of databases.
        if self.plan.has(Feature::Scripts) {
            commands.push(command!["EVAL", bless, 1, self.any_key(group, "blessed", 20)]);
        }
        self.send(group, &commands);
    }

    /// Overwrites some pages, and checks that others have their own content.
    fn use_pages(&mut self, group: usize) {
        let keys = [(); 8].map(|()| self.any_key(group, "page", PAGE_KEYS / self.plan.groups));
        let content = |key: &String| key.repeat(PAGE_BYTES / key.len());
        let (read, written) = keys.split_at(3);
        let gets = read.iter().map(|key| command!["GET", key]);
        let sets = written.iter().map(|key| command!["SET", key, content(key)]);
        let replies = self.send(group, &Vec::from_iter(gets.chain(sets)));
        for (key, reply) in read.iter().zip(replies.unwrap_or_default()) {
            if let Reply::Bulk(page) = reply {
                assert!(page == content(key).as_bytes(), "{key} has the wrong content");
            }
        }
    }

    fn set_brief_key(&mut self, group: usize) {
        let (key, ttl_ms) =
            (self.any_key(group, "brief", BRIEF_KEYS), self.rng.random_range(1..50));
        self.send(group, &[command!["SET", key, "v", "PX", ttl_ms], command!["APPEND", key, "w"]]);
    }

    fn read_keyspace(&mut self, group: usize) {
        let commands = [command!["DBSIZE"], command!["RANDOMKEY"], command!["KEYS", "*:set:*"]];
        if let Some([_, _, Reply::Array(keys)]) = self.send(group, &commands).as_deref() {
            let mut names: Vec<&Reply> = keys.iter().collect();
            names.sort_unstable();
            assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "KEYS lists a key twice");
        }
    }

    /// Checks that no key is missing while offloaded commands detach and reattach their values.
    fn count_fixed_keys(&mut self) {
        if self.plan.is_cluster() {
            return;
        }
        let mut commands = vec![command!["SELECT", 1]];
        for _ in 0..20 {
            commands.push(match self.rng.random_range(0..3) {
                0 if self.plan.has(Feature::Pause) => command!["CLIENT", "PAUSE", 0, "WRITE"],
                1 => command!["DBSIZE"],
                _ => command!["SUNION", self.rng.random_range(0..FIXED_KEYS)],
            });
        }
        let replies = self.fixed_router.send_to(self.router.owner(0), &commands);
        for reply in replies.filter(|replies| text(&replies[0]) == "OK").unwrap_or_default() {
            if let Reply::Int(count) = reply {
                assert_eq!(count, FIXED_KEYS, "DBSIZE of a database that no client changes");
            }
        }
    }

    /// Writes to the sets of offloaded commands while DBSIZE makes the transaction hold all shards.
    fn write_with_whole_keyspace(&mut self, group: usize) {
        // Member 0 is not an id.
        let add = |_| command!["SADD", self.any_key(group, "set", SETS), 0];
        let mut commands: Vec<Command> = (0..8).map(add).collect();
        commands.push(command!["DBSIZE"]);
        self.transaction(group, commands);
    }

    /// Runs commands in MULTI and returns the reply of EXEC, or `None` if the connection failed.
    fn transaction(&mut self, group: usize, commands: Vec<Command>) -> Option<Reply> {
        self.transaction_if(group, commands, Vec::new())
    }

    fn transaction_if(
        &mut self,
        group: usize,
        mut commands: Vec<Command>,
        conditions: Vec<String>,
    ) -> Option<Reply> {
        // MULTI is not pipelined: if it were refused, the commands would run one by one.
        let port = self.router.owner(group);
        let reply = self.send_via(port, group, &[command!["MULTI"]])?.pop()?;
        if matches!(reply, Reply::Error(_)) {
            return Some(reply);
        }
        commands.push([command!["EXEC"], conditions].concat());
        self.send_via(port, group, &commands)?.pop()
    }

    fn any_key(&mut self, group: usize, name: &str, count: usize) -> String {
        self.plan.key(group, &format!("{name}:{}", self.rng.random_range(0..count)))
    }

    /// Sends a pipeline, and panics on any error other than the rejection of a whole command.
    fn send(&mut self, group: usize, commands: &[Command]) -> Option<Vec<Reply>> {
        self.send_via(self.router.owner(group), group, commands)
    }

    fn send_via(&mut self, port: u16, group: usize, commands: &[Command]) -> Option<Vec<Reply>> {
        let replies = self.router.send(port, group, commands)?;
        for (command, reply) in commands.iter().zip(&replies) {
            let is_expected = match reply {
                Reply::Error(error) if error.starts_with(b"MISCONF") => {
                    [Feature::FullDisk, Feature::TierFaults, Feature::Group]
                        .iter()
                        .any(|it| self.plan.has(*it))
                }
                Reply::Error(error) if error.starts_with(b"IOERR") => {
                    self.plan.has(Feature::TierFaults)
                }
                Reply::Error(error) => REFUSALS.iter().any(|it| error.starts_with(it.as_bytes())),
                Reply::Array(items) => !items.iter().any(|item| matches!(item, Reply::Error(_))),
                _ => true,
            };
            assert!(is_expected, "{:.200} failed: {reply}", command.join(" "));
        }
        Some(replies)
    }

    /// Records the outcome of a write. Returns whether it was acknowledged.
    fn record(&mut self, id: u64, reply: Option<&Reply>) -> bool {
        let outcome = match reply {
            None => Outcome::Unknown,
            Some(Reply::Error(_)) => Outcome::Refused,
            Some(_) => Outcome::Acknowledged(Instant::now()),
        };
        self.history.outcomes.insert(id, outcome);
        let is_acknowledged = matches!(outcome, Outcome::Acknowledged(_));
        self.acknowledged.fetch_add(usize::from(is_acknowledged), Ordering::Relaxed);
        if !is_acknowledged {
            let error = reply.map_or("disconnected".to_owned(), Reply::to_string);
            let code = error.trim_start_matches('-').split(' ').next().unwrap_or_default();
            *self.history.failures.entry(code.to_owned()).or_default() += 1;
        }
        is_acknowledged
    }
}

/// Creates the sets of database 1, unless they have survived the last phase.
pub(super) fn create_fixed_keys(plan: &Plan, addresses: &Addresses) {
    if !plan.is_cluster() {
        let script = format!(
            "redis.call('SELECT', 1) for n = 0, {} do redis.call('SADD', n, 0) end",
            FIXED_KEYS - 1
        );
        Router::new(addresses).call(0, command!["EVAL", script, 0]);
    }
}

/// Creates the streams and their consumer groups, unless they have survived the last phase.
pub(super) fn create_streams(plan: &Plan, addresses: &Addresses) {
    let script = "if redis.call('EXISTS', KEYS[1]) == 0 then \
        redis.call('XGROUP', 'CREATE', KEYS[1], 'group', 0, 'MKSTREAM') \
        redis.call('XCFGSET', KEYS[1], 'IDMP-DURATION', 86400) end";
    let mut router = Router::new(addresses);
    for group in (0..plan.groups).filter(|_| plan.has(Feature::Streams)) {
        router.call(group, command!["EVAL", script, 1, plan.key(group, "stream")]);
    }
}

/// Returns an idempotent XADD that stores `id`.
pub(super) fn add_to_stream(plan: &Plan, group: usize, id: u64) -> Command {
    command!["XADD", plan.key(group, "stream"), "IDMP", "producer", id, "*", "id", id]
}

/// Stores 2 MB of evictable keys, so that a server at its limit evicts instead of refusing writes.
pub(super) fn prefill_cache(plan: &Plan, addresses: &Addresses) {
    let (mut router, value) = (Router::new(addresses), "v".repeat(40_000));
    for number in (0..50).filter(|_| plan.has(Feature::Eviction)) {
        let group = number % plan.groups;
        let key = plan.key(group, &format!("cache:{number}"));
        router.call(group, command!["SET", key, value, "EX", 9999]);
    }
}

/// Returns an id and a script that transfers it, with all, one or none of its keys declared.
pub(super) fn transfer_script(
    plan: &Plan,
    group: usize,
    iterations: u64,
    rng: &mut StdRng,
) -> (u64, Command) {
    let (id, keys) = (new_id(), transfer_keys(plan, group, rng));
    let declared = *[4, 4, 1, 0].choose(rng).expect("some");
    // A cluster routes a script by its declared keys. While a slot moves key by key, an undeclared
    // key may be on the other node.
    let declared = match plan.has(Feature::KeyMigration) {
        true => keys.len(),
        false => declared.max(usize::from(plan.is_cluster())),
    };
    let needs_barrier = plan.has(Feature::KeyspaceWide) && iterations == 0 && rng.random_bool(0.3);
    let prefix = if needs_barrier { "redis.call('DBSIZE') " } else { "" };
    let head = command!["EVAL", format!("{prefix}{TRANSFER_SCRIPT}"), declared];
    (id, [&head[..], &keys[..declared], &keys, &[id.to_string(), iterations.to_string()]].concat())
}

fn transfer_keys(plan: &Plan, group: usize, rng: &mut StdRng) -> [String; 4] {
    let accounts = plan.keys(group, "account", ACCOUNTS);
    let [from, to] = accounts.choose_multiple_array(rng).expect("two accounts");
    [from, to, plan.key(group, "transfers"), plan.key(group, "count")]
}

/// Adds integers that are stored as strings. A missing key counts as zero.
pub(super) fn sum(values: &[Reply]) -> i64 {
    let number = |value: &Reply| match value {
        Reply::NullBulk => 0,
        value => text(value).parse::<i64>().unwrap_or_else(|_| panic!("{value} is not a number")),
    };
    values.iter().map(number).sum()
}

fn new_id() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}
