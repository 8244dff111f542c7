//! Tests for MULTI, EXEC and WATCH.

use crate::migration::slots::start_two_nodes;
use crate::support::commands::{assert_replies, call};
use crate::support::lock_holder::{Form, Holder, park, parked_count, read, with_servers};
use crate::support::{Server, encode, wait_until};

/// Regression test: the dirty flag of a watched key survived RESET and aborted the next
/// transaction.
#[test]
fn reset_unwatches_all_keys() {
    let server = Server::start(&[]);
    let (mut client, mut other) = (server.client(), server.client());
    client.call(&["WATCH", "old"]);
    assert_eq!(client.call(&["RESET"]).to_string(), "+RESET");
    client.call(&["WATCH", "new"]);
    other.call(&["SET", "old", "1"]);
    client.call(&["MULTI"]);
    client.call(&["PING"]);
    assert_eq!(client.call(&["EXEC"]).to_string(), "[+PONG]");
    client.call(&["WATCH", "new"]);
    other.call(&["SET", "new", "1"]);
    client.call(&["MULTI"]);
    assert_eq!(client.call(&["EXEC"]).to_string(), "*-1");
    client.call(&["WATCH", "old"]);
    client.call(&["RESET"]);
    assert!(!client.call(&["CLIENT", "INFO"]).to_string().contains("watch=1"));
}

/// Regression test: WATCH searched all watched keys for each new one, which took a minute for this
/// many keys.
#[test]
fn watch_handles_many_keys_and_ignores_duplicates() {
    let server = Server::start(&[]);
    let (mut client, mut other) = (server.client(), server.client());
    let mut args = vec!["WATCH".to_owned(), "key:7".to_owned()];
    args.extend((0..100_000).map(|number| format!("key:{number}")));
    for _ in 0..2 {
        assert_eq!(client.call(&args).to_string(), "+OK");
        let line = client.call(&["CLIENT", "INFO"]).to_string();
        assert!(line.contains(" watch=100000 "), "{line}");
    }
    // The same name in another database is a different key.
    client.call(&["SELECT", "1"]);
    assert_eq!(client.call(&["WATCH", "key:7", "key:7"]).to_string(), "+OK");
    assert!(client.call(&["CLIENT", "INFO"]).to_string().contains(" watch=100001 "));
    other.call(&["SET", "key:99999", "1"]);
    client.call(&["MULTI"]);
    assert_eq!(client.call(&["EXEC"]).to_string(), "*-1");
    assert!(client.call(&["CLIENT", "INFO"]).to_string().contains(" watch=0 "));
    client.call(&["MULTI"]);
    assert_eq!(client.call(&["EXEC"]).to_string(), "[]");
}

#[test]
fn exec_conditions_wait_for_locked_keys_and_lock_their_own() {
    with_servers(&[], |server| {
        let (client, other) = (&mut server.client(), &mut server.client());
        let [before, after] = ["partial", "done"].map(|it| format!("redis.call('set','v','{it}')"));
        let mut holder = Holder::start(server, Form::Eval, &["v"], &before, &after);
        assert_replies(client, &[("MULTI", "+OK"), ("INCR n", "+QUEUED")]);
        let parked_before = parked_count(other);
        client.send(&["EXEC", "IFEQ", "v", "done"]).expect("the server accepts the request");
        wait_until("EXEC waits", || parked_count(other) > parked_before);
        holder.release();
        assert_eq!(read(client), "[:1]");

        let mut holder = Holder::connect(server);
        client.call(&["MULTI"]);
        client.call(&["EVAL", &holder.wait_loop(), "1", "n"]);
        client.send(&["EXEC", "XX", "v"]).expect("the server accepts the request");
        holder.wait_until_running();
        let mut writer = park(server, &["DEL", "v"]);
        holder.signal();
        assert_eq!([read(client), read(&mut writer)], ["[$-1]", ":1"]);
    });
}

#[test]
fn exec_conditions_apply_to_a_pipelined_transaction() {
    let server = Server::start(&[]);
    let (client, mut request) = (&mut server.client(), Vec::new());
    for line in ["MULTI", "INCR n", "EXEC NX n", "MULTI", "INCR n", "EXEC NX n", "MULTI", "EXEC"] {
        encode(&mut request, &Vec::from_iter(line.split(' ')));
    }
    client.send_raw(&request).expect("the server accepts the requests");
    let replies = [(); 8].map(|()| read(client));
    assert_eq!(replies.join(" "), "+OK +QUEUED [:1] +OK +QUEUED *-1 +OK []");
}

#[test]
fn exec_conditions_are_routed_by_slot() {
    let nodes = start_two_nodes();
    let client = &mut nodes[0].client();
    for (queued, exec, expected) in [
        ("INCR {b}n", "EXEC NX {a}v", "CROSSSLOT"),
        ("PING", "EXEC NX {a}v", "-MOVED"),
        ("INCR {b}n", "EXEC NX {b}v", "[:1]"),
    ] {
        assert_replies(client, &[("MULTI", "+OK"), (queued, "+QUEUED")]);
        let reply = call(client, exec);
        assert!(reply.contains(expected), "{exec}: {reply}");
    }
}
