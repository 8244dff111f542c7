//! Only as many workers are active as the load needs.

use super::connection_migration::per_worker;
use crate::support::commands::{assert_replies, call, info};
use crate::support::lock_holder::{Form, Holder, read, start_server};
use crate::support::{Client, Server, wait_until};

fn start(threads: &str) -> Server {
    start_server(threads, &["--connection-migration", "yes"])
}

fn wait_until_one_worker_has(client: &mut Client, connections: u64) {
    wait_until("one worker has all connections", || {
        per_worker(client, ":connections=")[0] == connections
            && info(client, "threads", "active_threads") == "1"
    });
}

/// Waits until the other workers have slept through five iterations of the first, which is idle.
fn wait_until_others_are_parked(client: &mut Client) {
    wait_until("the other workers are parked", || {
        let before = per_worker(client, "rounds=");
        std::thread::sleep(std::time::Duration::from_millis(500));
        per_worker(client, "rounds=")[1..] == before[1..]
    });
}

#[test]
fn light_load_stays_on_one_worker_which_maintains_all_shards() {
    let server = start("16");
    let mut clients: Vec<_> = (0..20).map(|_| server.client()).collect();
    clients.iter_mut().for_each(|client| assert_replies(client, &[("PING", "+PONG")]));
    let client = &mut clients[0];
    wait_until_one_worker_has(client, 20);
    wait_until_others_are_parked(client);
    for key in 0..500 {
        assert_eq!(call(client, &format!("SET {key} v PX 1")), "+OK");
    }
    wait_until("all keys have expired", || info(client, "stats", "expired_keys") == "500");
}

#[test]
fn long_work_adds_a_worker_until_it_ends() {
    let server = start("16");
    let [client, idle] = &mut [(); 2].map(|()| server.client());
    let mut busy = Holder::connect(&server);
    wait_until_one_worker_has(client, 3);
    wait_until_others_are_parked(client);
    busy.send(Form::Eval, &[], "", "return 1");
    wait_until("the other client has moved", || per_worker(client, ":connections=")[1] > 0);
    assert_replies(idle, &[("SET k v", "+OK")]);
    assert_eq!(busy.release(), ":1");
    // The signal of the holder is a subscriber.
    wait_until_one_worker_has(client, 4);
    wait_until_others_are_parked(client);
    assert_replies(idle, &[("GET k", "\"v\"")]);
}

#[test]
fn setting_activates_all_workers() {
    let server = start("4");
    let client = &mut server.client();
    wait_until_others_are_parked(client);
    assert_replies(client, &[("CONFIG SET connection-migration no", "+OK")]);
    let mut idle = Vec::new();
    wait_until("each worker has a connection", || {
        idle.extend((0..4).map(|_| server.client()));
        !per_worker(client, ":connections=").contains(&0)
    });
    assert_eq!(info(client, "threads", "active_threads"), "4");
    assert_replies(client, &[("CONFIG SET connection-migration yes", "+OK")]);
    wait_until_one_worker_has(client, idle.len() as u64 + 1);
}

#[test]
fn new_client_is_served_while_the_only_active_worker_is_stalled() {
    let server = start("4");
    let sleeper = &mut server.client();
    wait_until_others_are_parked(sleeper);
    sleeper.send(&["DEBUG", "SLEEP", "3600"]).expect("sent");
    std::thread::sleep(std::time::Duration::from_millis(200));
    // The sleep delays every command, but not the error for a malformed request.
    crate::support::allow_protocol_errors();
    let client = &mut server.client();
    client.send_raw(b"*x\r\n").expect("sent");
    assert!(read(client).contains("Protocol error"));
}
