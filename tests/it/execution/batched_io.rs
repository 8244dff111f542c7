//! The receives and sends of many connections share their system calls.

use tsubame_base::sys::os::SocketRing;

use super::connection_migration::per_worker;
use crate::support::commands::assert_replies;
use crate::support::lock_holder::start_server;
use crate::support::{Client, Reply, Server, encode};

/// Around the space of a first batched read, the limit of batched reads, and a full socket.
const SIZES: [usize; 10] = [0, 200, 233, 234, 235, 3000, 9000, 31_000, 40_000, 60_000];

fn connect(server: &Server, count: usize) -> Vec<Client> {
    let mut clients: Vec<_> = (0..count).map(|_| server.client()).collect();
    clients.iter_mut().for_each(|client| assert_replies(client, &[("PING", "+PONG")]));
    clients
}

fn value(client: usize, len: usize) -> Vec<u8> {
    (0..len).map(|at| (at * 7 + client) as u8).collect()
}

#[test]
fn requests_of_any_size_arrive_whole_and_get_their_own_replies() {
    let server = start_server("1", &[]);
    let mut clients = connect(&server, 150);
    for turn in 0..SIZES.len() {
        let value_of = |client: usize| value(client, SIZES[(client + 3 * turn) % SIZES.len()]);
        server.while_stopped(|| {
            for (index, client) in clients.iter_mut().enumerate() {
                client.send(&[&b"ECHO"[..], &value_of(index)]).expect("sent");
            }
        });
        for (index, client) in clients.iter_mut().enumerate() {
            assert!(client.read().expect("a reply") == Reply::Bulk(value_of(index)), "{index}");
        }
    }
    let is_batched = per_worker(&mut clients[0], "batched_transfers=")[0] > 0;
    assert_eq!(is_batched, SocketRing::new().is_ok());
}

#[test]
fn replies_that_a_socket_does_not_accept_follow_in_order() {
    let server = start_server("1", &[]);
    let mut clients = connect(&server, 8);
    let (value, turns) = (value(0, 7000), 200);
    assert_eq!(clients[0].call(&[&b"SET"[..], b"k", &value]).to_string(), "+OK");
    let mut requests = Vec::new();
    encode(&mut requests, &["GET", "k"]);
    encode(&mut requests, &["PING"]);
    for _ in 0..turns {
        let mut send = |client: &mut Client| client.send_raw(&requests).expect("sent");
        server.while_stopped(|| clients.iter_mut().for_each(&mut send));
    }
    for client in &mut clients {
        for _ in 0..turns {
            assert!(client.read().expect("a reply") == Reply::Bulk(value.clone()));
            assert_eq!(client.read().expect("a reply").to_string(), "+PONG");
        }
    }
}

#[test]
fn last_request_before_the_end_of_a_connection_runs() {
    let server = start_server("1", &[]);
    let mut clients = connect(&server, 12);
    server.while_stopped(|| {
        for (index, client) in clients.iter_mut().enumerate() {
            if index % 2 == 0 {
                client.send(&["INCR", "n"]).expect("sent");
            }
            client.shutdown_write().expect("an open connection");
        }
    });
    for (index, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.read().is_ok(), index % 2 == 0);
        assert!(client.read().is_err());
    }
    assert_replies(&mut server.client(), &[("GET n", "\"6\"")]);
}
