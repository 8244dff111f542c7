//! `TEMPORARY` indexes.

use super::cluster::form;
use super::{run, start};
use crate::support::commands::{assert_replies, call};
use crate::support::{Client, wait_until};

const UNUSED: &str = "FT.CREATE unused TEMPORARY 1 PREFIX 1 u: SCHEMA g TAG";

fn has_index(client: &mut Client, name: &str) -> bool {
    call(client, "FT._LIST").contains(name)
}

#[test]
fn idle_index_is_deleted_with_its_documents_also_on_a_replica() {
    let (primary, replica) = (start(&[]), start(&[]));
    let (client, follower) = (&mut primary.client(), &mut replica.client());
    run(follower, &[&format!("REPLICAOF 127.0.0.1 {}", primary.port)]);
    wait_until("the link is up", || call(follower, "INFO").contains("master_link_status:up"));
    run(client, &["HSET u:1 g x", "SET u:2 x", "HSET k:1 g x", UNUSED]);
    run(client, &["FT.CREATE kept TEMPORARY 1000 PREFIX 1 k: SCHEMA g TAG"]);
    for client in [&mut *client, &mut *follower] {
        wait_until("the index expires", || call(client, "FT._LIST") == "[+kept]");
        assert_replies(client, &[("EXISTS u:1", ":0"), ("EXISTS u:2 k:1", ":2")]);
    }
    run(client, &["DEBUG RELOAD", "FT.SEARCH kept *", "FT.DROPINDEX kept"]);
    assert_eq!(call(client, "KEYS *"), r#"["u:2"]"#);
}

/// The first node decides, but sees none of the writes.
#[test]
fn index_stays_while_any_node_of_a_cluster_uses_it() {
    let cluster = form(2, 2, "");
    let [first, second] = &mut [0, 1].map(|node| cluster.nodes[node].client());
    run(first, &["HSET u:{b} g x", "HSET w:{b} g x", "HSET q:{b} g x"]);
    run(second, &["HSET u:{a} g x", "FT.CREATE unused TEMPORARY 6 PREFIX 1 u: SCHEMA g TAG"]);
    run(second, &["FT.CREATE written TEMPORARY 4 PREFIX 1 w: SCHEMA g TAG"]);
    run(second, &["FT.CREATE queried TEMPORARY 4 PREFIX 1 q: SCHEMA g TAG"]);
    wait_until("the unused index expires", || {
        run(second, &["HINCRBY w:{a} n 1", "FT.SEARCH queried *"]);
        !has_index(second, "unused")
    });
    assert_replies(first, &[("FT._LIST", "[+queried, +written]"), ("DBSIZE", ":2")]);
    assert_eq!(call(second, "KEYS *"), r#"["w:{a}"]"#);
    let skipping = "FT.CREATE s TEMPORARY 9 SKIPINITIALSCAN SCHEMA g TAG";
    assert!(call(first, skipping).starts_with("-ERR TEMPORARY is not allowed"));
}
