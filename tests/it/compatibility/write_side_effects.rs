//! Tests the side effects of writes: the dirty counter, `WATCH` invalidation and the order of
//! keyspace events. All expectations also hold for Valkey 9.1 (run with `TSUBAME_TEST_SERVER`).

use crate::support::Client;
use crate::support::Server;
use crate::support::commands::{assert_replies, call, info};

/// One row per command, in execution order. The columns are the command, the increase of
/// `rdb_changes_since_last_save`, which of the watched keys `k` and `d` are invalidated, and the
/// keyspace events. Events outside database 0 are prefixed with the database number.
const CHANGES: &str = "
    SET k v EX 100                      | 1 | k  | new k, set k, expire k
    SET k v                             | 1 | k  | set k
    APPEND k w                          | 1 | k  | append k
    SETRANGE k 0 x                      | 1 | k  | setrange k
    GETEX k EX 100                      | 1 | k  | expire k
    PERSIST k                           | 1 | k  | persist k
    EXPIRE k 100                        | 1 | k  | expire k
    EXPIRE k -1                         | 1 | k  | expired k
    SET k v PXAT 1                      | 0 |    |
    MSET k v d w                        | 2 | kd | new k, set k, new d, set d
    GETDEL d                            | 1 | d  | del d
    GETDEL d                            | 0 |    |
    COPY k d                            | 1 | d  | new d, copy_to d
    COPY k d REPLACE                    | 1 | d  | new d, copy_to d
    RENAME k d                          | 1 | kd | new d, rename_from k, rename_to d
    MOVE d 1                            | 1 | d  | 1:new d, move_from d, 1:move_to d
    COPY d k DB 1                       | 0 |    |
    SET k 1                             | 1 | k  | new k, set k
    INCRBYFLOAT k 1.5                   | 1 | k  | incrbyfloat k
    DELIFEQ k 2.5                       | 1 | k  | del k
    RPUSH k a b c                       | 3 | k  | new k, rpush k
    LTRIM k 0 -1                        | 0 |    | ltrim k
    LTRIM k 0 1                         | 1 | k  | ltrim k
    LINSERT k BEFORE a z                | 1 | k  | linsert k
    LSET k 0 y                          | 1 | k  | lset k
    LREM k 0 y                          | 1 | k  | lrem k
    SORT k ALPHA DESC STORE d           | 2 | d  | new d, sortstore d
    SORT none STORE d                   | 1 | d  | del d
    LMOVE k d LEFT RIGHT                | 1 | kd | new d, rpush d, lpop k
    LPOP k                              | 1 | k  | lpop k, del k
    RPOPLPUSH d d                       | 1 | d  | lpush d, rpop d
    LTRIM d 1 0                         | 1 | d  | ltrim d, del d
    SADD k a b c                        | 3 | k  | new k, sadd k
    SADD k a                            | 0 |    |
    SREM k a nix                        | 1 | k  | srem k
    SMOVE k d b                         | 2 | kd | srem k, new d, sadd d
    SPOP k                              | 1 | k  | spop k, del k
    SMOVE d d b                         | 0 |    |
    SDIFFSTORE k d d                    | 0 |    |
    SUNIONSTORE k d                     | 1 | k  | new k, sunionstore k
    SDIFFSTORE k d d                    | 1 | k  | del k
    SPOP d 5                            | 1 | d  | spop d, del d
    ZADD k 1 a 2 b 3 c                  | 3 | k  | new k, zadd k
    ZADD k 1 a                          | 0 |    |
    ZINCRBY k 1 a                       | 1 | k  | zincr k
    ZRANGESTORE d k 0 -1                | 1 | d  | new d, zrangestore d
    ZRANGESTORE d k 5 6                 | 1 | d  | del d
    ZPOPMIN k                           | 1 | k  | zpopmin k
    ZREMRANGEBYRANK k 0 -1              | 2 | k  | zremrangebyrank k, del k
    HSET k a 1 b 2                      | 2 | k  | new k, hset k
    HEXPIRE k 100 FIELDS 1 a            | 1 | k  | hexpire k
    HPERSIST k FIELDS 1 a               | 1 | k  | hpersist k
    HSETEX k EX 100 FIELDS 1 a 1        | 1 | k  | hset k, hexpire k
    HSETEX d PXAT 1 FIELDS 1 a 1        | 0 |    | new d, hset d, hexpire d, hexpired d, del d
    HSETEX k PXAT 1 FIELDS 2 a 1 c 1    | 1 | k  | hset k, hexpire k, hexpired k
    HINCRBY k b 1                       | 1 | k  | hincrby k
    HGETDEL k FIELDS 1 b                | 1 | k  | hdel k, del k
    DEBUG POPULATE 1 k                  | 0 |    | new k:0
    SET k:0 v                           | 1 |    | set k:0
    MSETEX 1 k v PXAT 1                 | 1 | k  | new k, set k, expire k
    SUNIONSTORE k none                  | 1 |    | del k
    MSETEX 1 k v PXAT 1                 | 1 | k  | new k, set k, expire k
    DEL k                               | 0 |    | expired k
    SET k v                             | 1 | k  | new k, set k
    SWAPDB 0 0                          | 1 |    |
    FLUSHDB                             | 2 | k  |
";

fn dirty_count(client: &mut Client) -> u64 {
    info(client, "persistence", "rdb_changes_since_last_save").parse().expect("a number")
}

#[test]
fn each_write_updates_dirty_count_watchers_and_events_once() {
    let server = Server::start_as_valkey(&["--notify-keyspace-events", "EAn"]);
    let (client, subscriber) = (&mut server.client(), &mut server.client());
    let mut watchers = ["k", "d"].map(|key| (key, server.client()));
    assert_replies(client, &[("DEBUG SET-ACTIVE-EXPIRE 0", "+OK")]);
    call(subscriber, "PSUBSCRIBE *");
    for row in CHANGES.lines().filter(|row| !row.is_empty()) {
        let expected: Vec<&str> = row.split('|').map(str::trim).collect();
        for (key, watcher) in &mut watchers {
            assert_replies(watcher, &[(&format!("WATCH {key}"), "+OK")]);
        }
        let before = dirty_count(client);
        call(client, expected[0]);
        let dirty_delta = (dirty_count(client) - before).to_string();
        let mut changed = String::new();
        for (key, watcher) in &mut watchers {
            assert_replies(watcher, &[("MULTI", "+OK")]);
            if call(watcher, "EXEC") == "*-1" {
                changed.push_str(key);
            }
        }
        assert_replies(client, &[("PUBLISH end -", ":1")]);
        let mut events = Vec::new();
        loop {
            let message = subscriber.read().expect("an event").to_string();
            let args: Vec<&str> = message.split('"').collect();
            let (channel, key) = (args[5], args[7]);
            let Some(channel) = channel.strip_prefix("__keyevent@") else { break };
            let (db, event) = channel.split_once("__:").expect("a database and an event");
            let db_prefix = if db == "0" { String::new() } else { format!("{db}:") };
            events.push(format!("{db_prefix}{event} {key}"));
        }
        let events = events.join(", ");
        assert_eq!(
            [expected[0], dirty_delta.as_str(), changed.as_str(), events.as_str()],
            expected[..]
        );
    }
}
