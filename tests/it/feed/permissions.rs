//! The stream of a feed is open only to users who may read every key that the feed covers.

use super::{define, run};
use crate::support::commands::{call, info};
use crate::support::feed::wait_for_delivery;
use crate::support::{Server, wait_until};

#[test]
fn reader_needs_every_key_that_the_feed_covers() {
    let server = Server::start(&[]);
    let (admin, client) = (&mut server.client(), &mut server.client());
    run(admin, "XGROUP CREATE feed g 0 MKSTREAM; ACL SETUSER app on nopass +@all");
    run(client, "AUTH app x");
    for (options, keys, is_allowed) in [
        ("", "~shop:*", false),
        ("", "%R~*", true),
        ("match=shop:*", "", false),
        ("match=shop:*", "%W~shop:*", false),
        ("match=shop:*", "~shop:?", false),
        ("match=shop:*", "%R~sh*", true),
        ("match=shop:[12]*", "~shop:*", true),
        ("match=shop*", "~shop:*", false),
        ("match=shop:* match=hr:*", "~shop:*", false),
        ("match=shop:* match=hr:*", "~shop:* ~hr:*", true),
        ("match=*:cart", "~*:cart", true),
        ("match=*:cart", "~shop:*", false),
        ("match=total", "~total", true),
        ("db=1", "", true),
    ] {
        assert_eq!(define(admin, &format!("feed {options}")), "+OK");
        run(admin, format!("ACL SETUSER app resetkeys ~feed ~copy {keys}").trim_end());
        for line in [
            "XRANGE feed - +",
            "XREAD STREAMS feed 0",
            "XAUTOCLAIM feed g c 0 0",
            "COPY feed copy REPLACE",
            "EVAL return(redis.call('DUMP','feed')) 0",
        ] {
            let reply = call(client, line);
            let is_denied = reply.contains("No permissions to access a key");
            assert_eq!(is_denied, !is_allowed, "{options}, {keys}, {line}: {reply}");
        }
    }
}

#[test]
fn blocked_reader_gets_nothing_of_a_feed_that_is_defined_later() {
    let server = Server::start(&[]);
    let (admin, client) = (&mut server.client(), &mut server.client());
    run(client, "ACL SETUSER app on nopass +@all ~feed; AUTH app x");
    client.send(&["XREAD", "BLOCK", "0", "STREAMS", "feed", "0"]).expect("the request is sent");
    wait_until("the reader blocks", || info(admin, "clients", "blocked_clients") == "1");
    run(admin, "CONFIG SET change-feed feed; SET salary 1");
    assert!(client.read().expect("a reply").to_string().starts_with("-NOPERM"));
}

#[test]
fn replica_that_lacks_the_definition_requires_all_keys() {
    let primary = Server::start(&["--change-feed", "feed", "--repl-diskless-sync-delay", "0"]);
    let replica = Server::start(&["--replicaof", "127.0.0.1", &primary.port.to_string()]);
    let (admin, client) = (&mut primary.client(), &mut replica.client());
    run(admin, "SET salary 1");
    wait_for_delivery(admin);
    wait_until("the replica knows of the feed", || {
        replica.log().contains("but this replica does not")
    });
    run(client, "ACL SETUSER app on nopass +@all ~feed; AUTH app x");
    wait_until("the reader is denied", || call(client, "XRANGE feed - +").starts_with("-NOPERM"));
    run(client, "ACL SETUSER app %R~*; XRANGE feed - +");
}
