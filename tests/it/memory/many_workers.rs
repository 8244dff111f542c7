//! Tests what each worker adds to the memory of a server.

use crate::support::commands::{call, info};
use crate::support::{Client, Reply, Server, UNCOMPRESSED, wait_until};

pub(crate) const MANY_WORKERS: [&str; 4] = ["--threads", "64", "--connection-migration", "no"];

/// The memory of 64 workers and of their clients, with the server's own. The accounting can be off
/// by 1 MB.
const COUNTED_BYTES_MAX: u64 = 7 << 20;

/// Enough to give nearly every worker one.
const CLIENTS: usize = 128;

const KEYS: usize = 20 * CLIENTS;

#[test]
fn many_workers_leave_room_for_a_small_cache() {
    let server = Server::start(&[&MANY_WORKERS, UNCOMPRESSED].concat());
    assert_workers_are_small(|| server.client());
}

#[test]
fn eviction_state_does_not_grow_with_the_workers() {
    let options = ["--maxmemory-policy", "allkeys-lru"];
    let server = Server::start(&[&MANY_WORKERS[..], UNCOMPRESSED, &options].concat());
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| server.client()).collect();
    let value = "v".repeat(500);
    let mut write = |keys: std::ops::Range<usize>| {
        for first in keys.step_by(CLIENTS) {
            for (key, client) in (first..).zip(&mut clients) {
                client.send(&["SET", &format!("key:{key:06}"), &value]).expect("a connection");
            }
            for client in &mut clients {
                assert_eq!(client.read().expect("a reply").to_string(), "+OK");
            }
        }
    };
    write(0..KEYS);
    let client = &mut server.client();
    let limit = counted_bytes(client);
    assert_eq!(call(client, &format!("CONFIG SET maxmemory {limit}")), "+OK");
    write(KEYS..2 * KEYS);
    // A census for each worker would take the place of 900 keys.
    let Reply::Int(kept) = client.call(&["DBSIZE"]) else { panic!("DBSIZE returns an integer") };
    assert!(kept as usize > KEYS - 600, "{kept} of {KEYS} keys are left");
}

#[test]
fn slot_statistics_do_not_grow_with_the_workers() {
    let options = ["--cluster-enabled", "yes", "--cluster-slot-stats-enabled", "yes"];
    let server = Server::start(&[MANY_WORKERS, options].concat());
    let client = &mut server.client();
    assert_eq!(call(client, "CLUSTER ADDSLOTSRANGE 0 16383"), "+OK");
    wait_until("the cluster is up", || call(client, "GET key") == "$-1");
    let before = counted_bytes(client);
    for _ in 0..CLIENTS {
        assert_eq!(call(&mut server.client(), "GET key"), "$-1");
    }
    let after = counted_bytes(client);
    assert!(after < before + (1 << 20), "{before} bytes before, {after} after");
}

/// Has every worker run a variety of commands, scripts and large requests.
pub(crate) fn assert_workers_are_small(connect: impl Fn() -> Client) {
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| connect()).collect();
    assert_eq!(call(&mut clients[0], "CONFIG SET maxmemory 32mb"), "+OK");
    let value = "v".repeat(14_000);
    let script = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('GET', KEYS[1])";
    let commands = "SET s 1,GET s,INCR s,MGET s s,LPUSH l a,RPOP l,SADD t a,HSET h a b,ZADD z 1 a,\
                    EXPIRE s 100,MULTI,DEL s,EXEC";
    for client in &mut clients {
        for command in commands.split(',') {
            assert!(!call(client, command).starts_with('-'), "{command}");
        }
        let reply = client.call(&["EVAL", script, "1", "large", &value]);
        assert_eq!(reply, Reply::Bulk(value.clone().into()));
    }
    let client = &mut clients[0];
    let counted = counted_bytes(client);
    assert!(counted < COUNTED_BYTES_MAX + (2 << 20), "{counted} bytes count after the commands");
    // The spare capacity must be freed, not only excluded. Lua's heap is excluded in Redis too.
    wait_until("the workers have freed their buffers", || {
        let lua_bytes = number(client, "used_memory_vm_total");
        number(client, "used_memory") < COUNTED_BYTES_MAX + lua_bytes * 3 / 2
            && counted_bytes(client) < COUNTED_BYTES_MAX
    });
}

fn counted_bytes(client: &mut Client) -> u64 {
    number(client, "used_memory").saturating_sub(number(client, "mem_not_counted_for_evict"))
}

fn number(client: &mut Client, field: &str) -> u64 {
    info(client, "memory", field).parse().expect("a number")
}
