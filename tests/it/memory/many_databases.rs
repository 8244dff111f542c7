//! The cost of a database depends on its keys, not on its number or on the number of shards.

use crate::memory::release::used_memory;
use crate::support::commands::{assert_replies, call, info};
use crate::support::{Client, Server, wait_until};

/// Two threads have 1,024 shards.
const OPTIONS: [&str; 6] =
    ["--threads", "2", "--databases", "10000", "--enable-debug-command", "yes"];

/// Sends inline commands in a pipeline and checks that none fails.
pub(crate) fn pipeline(client: &mut Client, commands: impl IntoIterator<Item = String>) {
    let commands: Vec<String> = commands.into_iter().map(|command| command + "\r\n").collect();
    for batch in commands.chunks(1000) {
        client.send_raw(batch.concat().as_bytes()).expect("the server accepts the requests");
        for command in batch {
            let reply = client.read().expect("the server replies").to_string();
            assert!(!reply.starts_with('-'), "{command}: {reply}");
        }
    }
}

/// Runs `command` in each of the databases 1 to `count`.
fn in_each_database(client: &mut Client, count: usize, command: impl Fn(usize) -> String) {
    pipeline(client, (1..=count).flat_map(|db| [format!("SELECT {db}"), command(db)]));
}

fn populated_databases(client: &mut Client) -> usize {
    call(client, "INFO keyspace").matches(":keys=").count()
}

#[test]
fn memory_does_not_depend_on_the_database_number() {
    let cluster = ["--cluster-enabled", "yes", "--cluster-databases", "10000"];
    for extra in [&[][..], &cluster] {
        let server = Server::start(&[&OPTIONS, extra].concat());
        let client = &mut server.client();
        if !extra.is_empty() {
            assert_replies(client, &[("CLUSTER ADDSLOTSRANGE 0 16383", "+OK")]);
            wait_until("the cluster is up", || call(client, "CLUSTER INFO").contains("state:ok"));
        }
        let before = used_memory(client);
        assert_replies(client, &[("SELECT 9999", "+OK")]);
        pipeline(client, (0..3000).map(|n| format!("SET k{n} v")));
        assert_replies(client, &[("DEBUG RELOAD", "+OK"), ("DBSIZE", ":3000")]);
        wait_until("memory usage is low", || used_memory(client) < before + (5 << 20));
    }
}

#[test]
fn emptied_and_read_databases_use_no_memory() {
    let server = Server::start(&OPTIONS);
    let client = &mut server.client();
    let before = used_memory(client);
    let keys: String = (0..200).map(|n| format!(" k{n}")).collect();
    let pairs: String = (0..200).map(|n| format!(" k{n} v")).collect();
    for db in 1..200 {
        let last = [format!("DEL{keys}"), "FLUSHDB".to_owned(), format!("SWAPDB {db} 9999")];
        let commands = [format!("SELECT {db}"), format!("MSET{pairs}"), last[db % 3].clone()];
        pipeline(client, commands.into_iter().chain([format!("DEL{keys}")]));
    }
    assert_eq!(populated_databases(client), 1);
    wait_until("the databases are freed", || used_memory(client) < before + (2 << 20));
}

#[test]
fn thousands_of_databases_with_one_key_are_saved_swapped_and_flushed() {
    let server = Server::start(&OPTIONS);
    let client = &mut server.client();
    let before = used_memory(client);
    // Half of the keys have the same name, and therefore the same shard.
    in_each_database(client, 3000, |db| format!("SET k{} {db}", db % 2 * db));
    assert!(used_memory(client) < before + (5 << 20));
    let digest = call(client, "DEBUG DIGEST");
    assert_replies(client, &[("DEBUG RELOAD", "+OK"), ("DEBUG DIGEST", &digest)]);
    assert_replies(client, &[("SWAPDB 3000 0", "+OK"), ("DBSIZE", ":0"), ("SELECT 0", "+OK")]);
    assert_replies(client, &[("INCR k0", ":3001"), ("SELECT 2", "+OK"), ("WATCH k0", "+OK")]);
    assert_eq!(populated_databases(client), 3000);
    assert_replies(&mut server.client(), &[("FLUSHALL", "+OK")]);
    assert_replies(client, &[("MULTI", "+OK"), ("SET k0 v", "+QUEUED")]);
    call(client, "EXEC");
    assert_eq!(populated_databases(client), 0);
}

#[test]
fn keys_and_fields_expire_and_are_evicted_in_all_databases() {
    let server = Server::start(&OPTIONS);
    let client = &mut server.client();
    in_each_database(client, 1000, |db| match db % 2 {
        0 => "SET k v PX 50".to_owned(),
        _ => "HSETEX k PX 50 FIELDS 1 f v".to_owned(),
    });
    wait_until("all keys have expired", || populated_databases(client) == 0);
    in_each_database(client, 1000, |_| "SET k v".to_owned());
    assert_replies(client, &[("CONFIG SET maxmemory-policy allkeys-lru maxmemory 1", "+OK")]);
    wait_until("all keys are evicted", || info(client, "stats", "evicted_keys") == "1000");
}

#[test]
fn database_count_is_capped() {
    let server = Server::start(&["--databases", "65536"]);
    let expected = [("SELECT 65534", "+OK"), ("SELECT 65535", "-ERR DB index is out of range")];
    assert_replies(&mut server.client(), &expected);
}
