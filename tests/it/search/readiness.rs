//! Probes and planned failovers wait for the indexes of loaded data.

use super::cluster::form;
use super::{CREATE, fill, is_scanning, run, start};
use crate::admin::http::AdminServer;
use crate::group::Group;
use crate::support::commands::{call, info};
use crate::support::{Client, Server, valkey, wait_until};

/// Defines indexes that take much longer to build than their keys take to load.
fn define(client: &mut Client) {
    fill(client, 3000);
    (0..8).for_each(|number| run(client, &[&CREATE.replace(" i ", &format!(" i{number} "))]));
}

fn assert_promoted_with_indexes(replica: &mut Client) {
    wait_until("the replica is promoted", || info(replica, "replication", "role") == "master");
    assert!(!is_scanning(replica));
}

#[test]
#[ignore = "slow"]
fn server_is_unready_only_for_the_build_after_a_load() {
    let admin = AdminServer::start(&["--enable-debug-command", "yes"]);
    let client = &mut admin.server.client();
    define(client);
    admin.get("/ready").assert_is(200, "ready\n");
    run(client, &["DEBUG RELOAD"]);
    wait_until("the server is ready", || admin.get("/ready").status == 200);
    assert!(!is_scanning(client));
}

#[test]
#[ignore = "slow"]
fn failover_waits_for_the_indexes_of_the_replica() {
    let primary = start(&["--repl-diskless-sync-delay", "0"]);
    let client = &mut primary.client();
    define(client);
    let replica = start(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    wait_until("the failover starts", || call(client, "FAILOVER") == "+OK");
    assert_promoted_with_indexes(&mut replica.client());
}

#[test]
#[ignore = "slow"]
fn cluster_failover_waits_for_the_indexes_of_the_replica() {
    let mut cluster =
        form(1, 2, "--cluster-node-timeout 60000 --cluster-manual-failover-timeout 60000");
    cluster.nodes[1].kill();
    define(&mut cluster.nodes[0].client());
    cluster.start_again(1);
    let replica = &mut cluster.nodes[1].client();
    wait_until("the link is up", || call(replica, "INFO").contains("master_link_status:up"));
    cluster.wait_for_reply(1, "CLUSTER FAILOVER", "+OK");
    assert_promoted_with_indexes(replica);
}

/// The acknowledgement of such a replica has 11 words, which the primary used to reject.
#[test]
#[ignore = "slow"]
fn member_with_an_aof_keeps_its_link_while_it_builds_indexes() {
    let mut group = Group::start("--appendonly yes --cluster-node-timeout 10000");
    define(&mut group.nodes[0].client());
    group.nodes[1].kill();
    group.start_again(1);
    assert_eq!(group.call(0, "SET a 1"), "+OK");
    group.wait_until_in_sync();
}

#[test]
#[ignore = "needs valkey-server"]
fn primary_warns_that_another_kind_of_replica_gets_no_index() {
    let primary = start(&["--repl-diskless-sync-delay", "0"]);
    let (port, warning) = (primary.port.to_string(), "none of the 1 search index");
    run(&mut primary.client(), &[CREATE]);
    let own = start(&["--replicaof", &format!("127.0.0.1 {port}")]);
    wait_until("the replica has the index", || call(&mut own.client(), "FT._LIST") == "[+i]");
    assert!(!primary.log().contains(warning));
    let _other = Server::start_binary(&valkey(), &["--replicaof", "127.0.0.1", &port]);
    wait_until("the primary warns", || primary.log().contains(warning));
}
