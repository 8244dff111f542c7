//! The target of a slot migration: concurrent jobs, permissions, and persistence failures.

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::cluster::nodes::{call_node, form_cluster, node_text, wait_for_cluster};
use crate::memory::database_limits::set_limits;
use crate::memory::eviction::counted_memory;
use crate::migration::slots::{
    OPTIONS, SLOT, await_state, info, keys_in_slot, last_migration, migrate, ok, replica_of, run,
    start_two_nodes,
};
use crate::support::{Client, Server, allow_protocol_errors, wait_until};

fn send(client: &mut Client, line: &str) {
    client.send(&line.split(' ').collect::<Vec<_>>()).expect("the connection is open");
}

fn establish(source: &Server, number: usize, slot: u16) -> String {
    let id = node_text(source, "CLUSTER MYID");
    format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {id} NAME {number:040} SLOTSRANGE {slot} {slot}")
}

/// Delivers the commands in one event loop round. Returns the connections that received `+OK`.
fn race(node: &Server, lines: &[String]) -> Vec<Client> {
    let mut clients: Vec<Client> = lines.iter().map(|_| node.client()).collect();
    clients.iter_mut().for_each(|client| _ = run(client, "PING"));
    node.while_stopped(|| clients.iter_mut().zip(lines).for_each(|(to, line)| send(to, line)));
    clients.retain_mut(|client| client.read().expect("a reply").to_string() == "+OK");
    clients
}

/// Kills the node right after its first acknowledged write. Returns its own line of `nodes.conf`.
fn saved_at_first_write(node: &mut Server) -> String {
    let mut client = node.client();
    wait_until("a write is acknowledged", || {
        (0..2000).any(|_| client.call(&["SET", "{b}first", "1"]).to_string() == "+OK")
    });
    node.kill();
    let saved = std::fs::read_to_string(node.dir().join("nodes.conf")).expect("it exists");
    saved.lines().find(|line| line.contains("myself")).expect("its own line").to_owned()
}

#[test]
fn only_one_of_several_concurrent_jobs_gets_a_slot() {
    let [source, target] = &start_two_nodes();
    let imports: Vec<_> = (0..8).map(|number| establish(source, number, SLOT + 1)).collect();
    assert_eq!(race(target, &imports).len(), 1);

    ok(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    let id = node_text(target, "CLUSTER MYID");
    let export = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {id}");
    assert_eq!(race(source, &vec![export; 8]).len(), 1);
}

#[test]
fn concurrent_imports_of_different_slots_are_all_hidden() {
    let [source, target] = &start_two_nodes();
    // The slots of `{b}` and `{c}`.
    let mut links = race(target, &[establish(source, 0, SLOT), establish(source, 1, 7365)]);
    assert_eq!(links.len(), 2);
    send(&mut links[0], "SET {b} 1");
    send(&mut links[1], "SET {c} 1");
    wait_until("both keys have arrived", || {
        keys_in_slot(target) == ":1" && call_node(target, "CLUSTER COUNTKEYSINSLOT 7365") == ":1"
    });
    assert_eq!(call_node(target, "KEYS *"), "[]");
}

#[test]
fn import_skips_an_optional_extension_and_fails_at_a_required_one() {
    allow_protocol_errors();
    let [source, target] = &start_two_nodes();
    let link = &mut target.client();
    run(link, &establish(source, 0, SLOT));
    send(link, "PING tsubame-test.1?:x");
    send(link, "SET {b}key value");
    wait_until("the key has arrived", || keys_in_slot(target) == ":1");
    send(link, "PING tsubame-test.1!:x");
    await_state(target, "failed");
    assert!(target.log().contains("'tsubame-test.1!' requires a newer version"));
    wait_until("the key is deleted", || keys_in_slot(target) == ":0");
    ok(source, "SET {b}key value");
}

#[test]
fn a_failed_import_keeps_the_keys_of_a_slot_that_the_target_owns() {
    let [source, target] = &start_two_nodes();
    let link = &mut target.client();
    run(link, &establish(source, 0, SLOT));
    send(link, "SET {b}key value");
    wait_until("the key has arrived", || keys_in_slot(target) == ":1");
    let admin = &mut target.client();
    for line in ["MULTI", "CLUSTER DELSLOTS 3300", "CLUSTER ADDSLOTS 3300", "CLUSTER BUMPEPOCH"] {
        run(admin, line);
    }
    run(admin, "EXEC");
    await_state(target, "failed");
    assert_eq!(keys_in_slot(target), ":1");
}

#[test]
fn an_imported_slot_is_saved_before_its_first_write() {
    let [source, target] = &mut start_two_nodes();
    migrate(source, target);
    let saved = saved_at_first_write(target);
    assert!(saved.contains(" 3300 "), "{saved}");
}

#[test]
fn a_promotion_is_saved_before_the_first_write() {
    let [primary, _other] = &start_two_nodes();
    let replica = &mut replica_of(primary, OPTIONS);
    wait_for_cluster("the cluster is up", &[replica], || {
        node_text(replica, "CLUSTER INFO").contains("cluster_state:ok")
    });
    ok(replica, "CLUSTER FAILOVER TAKEOVER");
    let saved = saved_at_first_write(replica);
    assert!(saved.contains("master") && saved.contains(" 0-"), "{saved}");
}

#[test]
fn a_claim_that_cannot_be_saved_follows_the_save_behavior() {
    let node = &mut Server::start(OPTIONS);
    ok(node, "CONFIG SET cluster-config-save-behavior best-effort");
    let temporary = node.dir().join(format!("nodes.conf.tmp-{}", node.pid()));
    wait_until("the temporary file is blocked", || std::fs::create_dir(&temporary).is_ok());
    ok(node, "CLUSTER ADDSLOTS 1");
    let client = &mut node.client();
    let requests = b"CONFIG SET cluster-config-save-behavior sync\r\nCLUSTER ADDSLOTS 2\r\n";
    client.send_raw(requests).expect("the connection is open");
    assert!(client.read().and_then(|_| client.read()).is_err(), "ADDSLOTS was acknowledged");
    wait_until("the node exits", || node.has_exited());
}

#[test]
fn the_import_stream_has_the_permissions_of_its_user() {
    let [source, target] = &start_two_nodes();
    ok(target, "ACL SETUSER mover on >secret +cluster|syncslots +select +@write ~{b}*");
    let denied = ["SET {a}own 1", "ACL SETUSER evil on", "CONFIG SET maxmemory-samples 7"];
    for (number, command) in denied.iter().enumerate() {
        let link = &mut target.client();
        run(link, "AUTH mover secret");
        run(link, &establish(source, number, SLOT));
        send(link, command);
        await_state(target, "failed");
        assert!(last_migration(target).contains("NOPERM"), "{command}");
    }
    assert_eq!(call_node(target, "EXISTS {a}own"), ":0");
    assert!(!call_node(target, "ACL USERS").contains("evil"));
    assert!(call_node(target, "ACL LOG").contains("config|set"));

    // An open target would accept the source as a member.
    ok(target, "ACL SETUSER default -acl|setuser");
    ok(source, "CONFIG SET primaryuser mover primaryauth secret");
    ok(source, "SET {b}key value");
    migrate(source, target);
    await_state(source, "success");
    assert_eq!(call_node(target, "GET {b}key"), "\"value\"");
}

#[test]
fn an_import_fails_when_the_aof_fails_and_its_buffer_evicts_nothing() {
    let options = [OPTIONS, &["--appendonly", "yes", "--maxmemory-policy", "allkeys-lru"]].concat();
    let (source, target) = (&Server::start(OPTIONS), &Server::start(&options));
    form_cluster(&[source, target]);
    ok(target, "SET {a}own value");
    let baseline = info(target, "used_memory");
    let limit = Rlimit { current: Some(1 << 20), maximum: None };
    prlimit(Pid::from_raw(target.pid() as i32), Resource::Fsize, limit).expect("it is our child");
    let link = &mut target.client();
    run(link, &establish(source, 0, SLOT));
    link.send(&["SET", "{b}key", &"v".repeat(16 << 20)]).expect("the connection is open");
    await_state(target, "failed");
    assert!(last_migration(target).contains("append-only file"));
    wait_until("only the AOF buffer remains", || {
        info(target, "used_memory") < baseline + info(target, "mem_aof_buffer") + (4 << 20)
    });
    ok(target, &format!("CONFIG SET maxmemory {}", baseline + (8 << 20)));
    assert_eq!(call_node(target, "GET {a}own"), "\"value\"");
    assert!(info(target, "mem_aof_buffer") >= 16 << 20);
}

/// Gives `target` 100 keys of its own, and room for another 10 MB.
fn limit_memory(target: &Server) {
    ok(target, "DEBUG POPULATE 100 {a} 100000");
    let limit = info(target, "used_memory") + 10_000_000;
    ok(target, &format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-lru"));
}

#[track_caller]
fn await_refusal(target: &Server) {
    await_state(target, "failed");
    assert!(last_migration(target).contains("maxmemory"), "{}", last_migration(target));
    assert_eq!(keys_in_slot(target), ":0");
    assert_eq!(info(target, "evicted_keys"), 0);
}

#[test]
fn only_a_migration_without_noevict_makes_the_target_evict() {
    let [source, target] = &start_two_nodes();
    limit_memory(target);
    ok(source, "DEBUG POPULATE 150 {b} 100000");
    let id = node_text(target, "CLUSTER MYID");
    ok(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {id} NOEVICT"));
    await_refusal(target);
    await_state(source, "failed");
    assert_eq!(keys_in_slot(source), ":150");
    migrate(source, target);
    await_state(source, "success");
    // The import can end before the next correction of the memory accounting.
    wait_until("the target evicts", || info(target, "evicted_keys") > 0);
}

#[test]
fn noevict_import_yields_its_memory_to_the_clients_of_the_target() {
    let [source, target] = &start_two_nodes();
    limit_memory(target);
    let (link, client) = (&mut target.client(), &mut target.client());
    run(link, &format!("{} NOEVICT", establish(source, 0, SLOT)));
    send(link, "SETRANGE {b}key 7000000 x");
    wait_until("the key has arrived", || keys_in_slot(target) == ":1");
    for number in 0..50 {
        run(client, &format!("SETRANGE {{a}}new{number} 100000 x"));
    }
    await_refusal(target);
    assert_eq!(call_node(target, "DBSIZE"), ":150");
}

/// Regression test: the import ended just below `maxmemory`, so the next allocation evicted keys of
/// other databases. With small keys, making room takes many time slices.
#[test]
fn noevict_import_waits_until_a_cache_has_made_room() {
    let [source, target] = &start_two_nodes();
    set_limits(&mut target.client(), "0 evict all");
    ok(target, "DEBUG POPULATE 200000 {a}");
    let limit = counted_memory(&mut target.client()) + 100_000;
    ok(target, &format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-random"));
    let id = node_text(target, "CLUSTER MYID");
    let request = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {id} NOEVICT");
    // A pause stops the eviction. The import can be cancelled while it waits.
    ok(target, "CLIENT PAUSE 600000 WRITE");
    ok(source, &request);
    await_state(source, "replicating");
    ok(source, "CLUSTER CANCELSLOTMIGRATIONS");
    await_state(target, "failed");
    ok(target, "CLIENT UNPAUSE");
    ok(source, &request);
    await_state(target, "success");
    let used = counted_memory(&mut target.client());
    assert!(used < limit / 100 * 96, "{used} of {limit} bytes are in use");
}

/// Regression test: a writer filled the room that the cache had made.
#[test]
fn noevict_import_keeps_the_writers_of_a_cache_out_of_its_room() {
    let [source, target] = &start_two_nodes();
    let client = &mut target.client();
    set_limits(client, "0 evict all");
    ok(target, "CONFIG SET string-compression no");
    let limit = counted_memory(client) + 20_000_000;
    ok(target, &format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-random"));
    let id = node_text(target, "CLUSTER MYID");
    ok(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    ok(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {id} NOEVICT"));
    await_state(source, "waiting-to-pause");
    (0..3000)
        .for_each(|n| assert_eq!(run(client, &format!("SETRANGE {{a}}{n} 15999 x")), ":16000"));
    let used = counted_memory(client);
    assert!(used < limit / 100 * 97, "{used} of {limit} bytes are in use");
    ok(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    await_state(target, "success");
}

/// Starts a `NOEVICT` import, and sends a `SET` of `len` bytes without its final line end.
fn send_incomplete_value(source: &Server, target: &Server, len: usize) -> Client {
    let mut link = target.client();
    run(&mut link, &format!("{} NOEVICT", establish(source, 0, SLOT)));
    let command = format!("*3\r\n$3\r\nSET\r\n$6\r\n{{b}}key\r\n${len}\r\n{}", "v".repeat(len));
    // A target that refuses the import closes the connection.
    _ = link.send_raw(command.as_bytes());
    link
}

/// Regression test: the value counted twice, because its input buffer did too. The first value
/// takes the buffer with it. The second doubles the buffer before it ends, and is copied.
#[test]
fn noevict_import_accepts_a_large_value_that_fits() {
    for len in [7_000_000, 8_300_000] {
        let [source, target] = &start_two_nodes();
        limit_memory(target);
        let mut link = send_incomplete_value(source, target, len);
        let received = || info(target, "total_net_cluster_slot_import_bytes") as usize;
        wait_until("the target has read the value", || received() > len);
        link.send_raw(b"\r\n").expect("the connection is open");
        wait_until("the key has arrived", || keys_in_slot(target) == ":1");
        assert_eq!(info(target, "evicted_keys"), 0);
    }
}

#[test]
fn noevict_import_refuses_a_value_that_cannot_fit_before_it_is_complete() {
    let [source, target] = &start_two_nodes();
    limit_memory(target);
    let _link = send_incomplete_value(source, target, 30_000_000);
    await_refusal(target);
}

#[test]
fn noevict_import_of_a_large_value_leaves_no_backlog_that_evicts() {
    let [source, target] = &start_two_nodes();
    let replica = &replica_of(target, OPTIONS);
    ok(target, "CONFIG SET repl-backlog-size 100mb");
    limit_memory(target);
    let link = &mut target.client();
    run(link, &format!("{} NOEVICT", establish(source, 0, SLOT)));
    // The target may close the connection before it has read the value.
    _ = link.send(&["SET", "{b}key", &"v".repeat(12_000_000)]);
    await_refusal(target);
    ok(target, "SET {a}new value");
    assert_eq!(call_node(target, "DBSIZE"), ":101");
    assert_eq!(keys_in_slot(replica), ":0");
}

/// The deletions of a lost slot can reach a replica in several batches, and before the bus tells it
/// that the slot has moved.
#[test]
fn replica_drops_a_lost_slot_before_the_first_deletion() {
    let [source, target] = start_two_nodes();
    let replica = replica_of(&source, OPTIONS);
    let client = &mut source.client();
    let fill = |client: &mut Client| run(client, "MSET {b}1 x {b}2 x {b}3 x");
    assert_eq!(call_node(&source, "CLUSTER KEYSLOT {b}"), format!(":{SLOT}"));
    fill(client);
    wait_until("the replica has the keys", || keys_in_slot(&replica) == ":3");
    ok(&source, &format!("DEBUG REPLICATE PING tsubame-drop-slot.1!:{SLOT}"));
    wait_until("the replica drops the slot", || keys_in_slot(&replica) == ":0");

    // A real migration sends that message first.
    fill(client);
    wait_until("the replica has the keys", || keys_in_slot(&replica) == ":3");
    let mut monitor = replica.client();
    run(&mut monitor, "MONITOR");
    migrate(&source, &target);
    let lines = std::iter::repeat_with(|| monitor.read().expect("a line").to_string());
    let mut lines = lines.filter(|line| line.contains("UNLINK") || line.contains("drop-slot"));
    assert!(lines.next().is_some_and(|line| line.contains("drop-slot")));
}

/// The final snapshot leaves out the slot, so the restarted primary has no key of it to delete.
#[test]
fn replica_drops_a_slot_that_its_primary_has_lost_during_a_shutdown() {
    let [mut source, target] = start_two_nodes();
    let replica = replica_of(&source, OPTIONS);
    ok(&source, "SET {b}1 x");
    wait_until("the replica has the key", || keys_in_slot(&replica) == ":1");
    ok(&replica, "CLIENT PAUSE 600000 WRITE");
    ok(&source, "SET {f}1 x");
    let mut operator = source.client();
    operator.send(&["SHUTDOWN", "SAVE"]).expect("the command is sent");
    wait_until("the shutdown waits", || source.log().contains("Waiting for replicas"));
    call_node(&target, "CLUSTER BUMPEPOCH");
    ok(&target, &format!("CLUSTER SETSLOT {SLOT} NODE {}", node_text(&target, "CLUSTER MYID")));
    wait_until("the slot is lost", || call_node(&source, "GET {b}1").starts_with("-MOVED"));
    ok(&replica, "CLIENT UNPAUSE");
    assert!(operator.read().is_err());
    wait_until("the process ends", || source.log().contains("ready to exit"));
    source.kill();
    source.start_again(OPTIONS);
    let digest = |node| call_node(node, "DEBUG DIGEST");
    wait_until("the source has loaded", || call_node(&source, "DBSIZE") == ":1");
    wait_until("the replica drops the slot", || digest(&replica) == digest(&source));
    assert_eq!(info(&source, "sync_full"), 0);
}

/// Regression test: a promoted replica had dropped the slot, but its AOF restored the keys.
#[test]
fn aof_drops_a_slot_whose_deletions_are_incomplete() {
    let node = Server::start(&[OPTIONS, &["--appendonly", "yes"]].concat());
    form_cluster(&[&node]);
    ok(&node, "MSET {b}1 old {b}2 old");
    ok(&node, &format!("DEBUG REPLICATE PING tsubame-drop-slot.1!:{SLOT}"));
    ok(&node, "SET {b}3 new");
    ok(&node, "DEBUG LOADAOF");
    assert_eq!(call_node(&node, "KEYS *"), r#"["{b}3"]"#);
}

/// Regression test: the imported elements were appended to a list that only a replica still had.
#[test]
#[ignore = "slow"]
fn import_removes_leftover_keys_from_replicas() {
    for is_atomic in [true, false] {
        let [source, target] = start_two_nodes();
        let replica = replica_of(&target, OPTIONS);
        ok(&target, "DEBUG REPLICATE RPUSH {b}list old");
        wait_until("the replica has the key", || keys_in_slot(&replica) == ":1");
        let [from, to] = [&source, &target].map(|node| node_text(node, "CLUSTER MYID"));
        match is_atomic {
            true => {
                ok(&source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {to}"))
            }
            false => ok(&target, &format!("CLUSTER SETSLOT {SLOT} IMPORTING {from} TIMEOUT 60000")),
        }
        if is_atomic {
            await_state(&replica, "success");
        }
        wait_until("the replica drops the key", || keys_in_slot(&replica) == ":0");
    }
}

#[test]
fn promoted_replica_completes_the_drop_of_a_slot_on_the_former_primary() {
    let [primary, other] = start_two_nodes();
    let replica = replica_of(&primary, OPTIONS);
    ok(&primary, "SET {b}1 old");
    ok(&primary, &format!("DEBUG REPLICATE PING tsubame-drop-slot.1!:{SLOT}"));
    assert_eq!(keys_in_slot(&primary), ":1");
    wait_until("all voters know the replica", || {
        node_text(&other, "CLUSTER NODES").contains(" slave ")
    });
    ok(&replica, "CLUSTER FAILOVER");
    wait_until("the former primary drops the key", || keys_in_slot(&primary) == ":0");
    assert_eq!(info(&replica, "sync_full"), 0);
}
