//! Label queries and compaction rules in a cluster. The first of two nodes serves the hash tag
//! `{b}`, and the second one `{a}`.

use super::{call, check};
use crate::cluster::nodes::{form_cluster, node_text, wait_for_cluster};
use crate::migration::slots::{
    OPTIONS, SLOT, await_state, migrate, ok, replica_of, start_two_nodes,
};
use crate::support::Server;

const QUERIES: &str = r#"
    TS.QUERYINDEX l=1 => ["{a}1", "{b}1"]
    TS.QUERYLABELS VALUES l => ["1"]
    TS.MRANGE - + FILTER_BY_VALUE 2 2 EXCLUDEEMPTY FILTER l=1 => [["{a}1", [], [[:1, +2]]]]
    TS.MGET WITHLABELS FILTER l=1 => [["{a}1", [["l", "1"]], [:1, +2]], ["{b}1", [["l", "1"]], [:1, +1]]]
    TS.MREVRANGE - + AGGREGATION max,countNaN 5 FILTER l=1 => [["{a}1", [], [[:0, +2, +0]]], ["{b}1", [], [[:0, +1, +0]]]]
    TS.MRANGE - + FILTER l=1 GROUPBY l REDUCE sum => [["l=1", [], [[:1, +3]]]]"#;

fn start_with_series() -> [Server; 2] {
    let nodes = start_two_nodes();
    check(
        &mut nodes[0].client(),
        "TS.CREATE {b}1 LABELS l 1
        TS.CREATE {b}sums
        TS.CREATERULE {b}1 {b}sums AGGREGATION sum 10
        TS.ADD {b}1 1 1",
    );
    check(&mut nodes[1].client(), "TS.ADD {a}1 1 2 LABELS l 1");
    nodes
}

#[test]
fn a_label_query_covers_all_shards_or_fails() {
    let [first, mut second] = start_with_series();
    let replica = replica_of(&first, OPTIONS);
    [&first, &second].into_iter().for_each(|node| check(&mut node.client(), QUERIES));
    wait_for_cluster("the replica knows all slots", &[&replica], || {
        !call(&mut replica.client(), "TS.QUERYINDEX l=1").starts_with('-')
    });
    check(&mut replica.client(), QUERIES);
    check(
        &mut first.client(),
        "TS.CREATERULE {b}1 {a}1 AGGREGATION sum 10 => -CROSSSLOT*
        EVAL return(redis.call('TS.QUERYINDEX','l=1')) 0 => -ERR TSDB: in a cluster*
        MULTI
        TS.MGET FILTER l=1 => -ERR This call of TS.MGET is not possible in a transaction
        EXEC => -EXECABORT*
        SELECT 1
        TS.QUERYINDEX l=1 => []",
    );
    // The cached connections are closed, and a new one has to log in.
    check(&mut second.client(), "ACL SETUSER link on >secret +@timeseries -@write +select %R~*");
    check(
        &mut second.client(),
        "ACL SETUSER default -ts.shardquery -acl|setuser\nCLIENT KILL TYPE normal",
    );
    check(&mut first.client(), "TS.QUERYINDEX l=1 => -ERR the node 127.0.0.1*");
    ok(&first, "CONFIG SET primaryuser link primaryauth secret");
    check(&mut first.client(), QUERIES);
    check(
        &mut first.client(),
        "ACL SETUSER me on nopass ~{b}* +@timeseries
        AUTH me password
        TS.MGET FILTER l=1 => -NOPERM*",
    );
    second.kill();
    check(&mut first.client(), "TS.QUERYINDEX l=1 => -TRYAGAIN The node 127.0.0.1*");
}

#[test]
fn an_internal_query_needs_the_permissions_of_the_command_that_it_runs() {
    let [first, _second] = &start_with_series();
    check(
        &mut first.client(),
        "ACL SETUSER me on nopass ~* +@read -ts.mrange
        AUTH me password
        TS.SHARDQUERY TS.MGET FILTER l=1
        TS.SHARDQUERY TS.MRANGE - + FILTER l=1 => -NOPERM User me has no permissions to run*",
    );
}

#[test]
fn series_and_rules_move_with_their_slot() {
    let [source, target] = &start_with_series();
    ok(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    migrate(source, target);
    await_state(source, "waiting-to-pause");
    // Both nodes have the keys now, and only one may report them.
    [source, target].into_iter().for_each(|node| check(&mut node.client(), QUERIES));
    check(&mut source.client(), "TS.MADD {b}1 12 5 {b}1 13 5\nRENAME {b}sums {b}new");
    ok(source, "DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    await_state(source, "success");
    check(
        &mut target.client(),
        r#"TS.ADD {b}1 20 1
        TS.RANGE {b}new - + => [[:0, +1], [:10, +10]]
        TS.QUERYINDEX l=1 => ["{a}1", "{b}1"]"#,
    );
    check(&mut source.client(), r#"TS.QUERYINDEX l=1 => ["{a}1", "{b}1"]"#);
}

#[test]
fn a_rule_is_not_lost_while_its_keys_are_on_two_nodes() {
    let [source, target] = &start_with_series();
    let [source_id, target_id] = [source, target].map(|node| node_text(node, "CLUSTER MYID"));
    ok(target, &format!("CLUSTER SETSLOT {SLOT} IMPORTING {source_id}"));
    ok(source, &format!("CLUSTER SETSLOT {SLOT} MIGRATING {target_id}"));
    let migrate = |key| ok(source, &format!("MIGRATE 127.0.0.1 {} {key} 0 60000", target.port));
    migrate("{b}sums");
    check(
        &mut source.client(),
        "TS.ADD {b}1 2 2 => :2
        TS.ADD {b}1 10 1 => -TRYAGAIN*
        TS.QUERYINDEX l=1 => -TRYAGAIN*",
    );
    migrate("{b}1");
    ok(target, &format!("CLUSTER SETSLOT {SLOT} NODE {target_id}"));
    check(&mut target.client(), "TS.ADD {b}1 10 1\nTS.RANGE {b}sums - + => [[:0, +3]]");
}

/// Commands that extend their lock set were checked for redirection when they were replayed. The
/// load then never ended on a node whose cluster was down.
#[test]
fn a_cluster_replica_and_the_aof_replay_commands_that_lock_further_keys() {
    let options = [OPTIONS, &["--appendonly", "yes"]].concat();
    let mut primary = Server::start(&options);
    form_cluster(&[&primary]);
    let replica = replica_of(&primary, OPTIONS);
    let mut client = primary.client();
    check(
        &mut client,
        "RPUSH {b}list 2 1
        SORT {b}list STORE {b}sorted
        RENAME {b}sorted {b}renamed
        TS.ADD {b}1 1 1
        WAIT 1 60000 => :1",
    );
    let digest = format!("DEBUG DIGEST => {}", call(&mut client, "DEBUG DIGEST"));
    check(&mut replica.client(), &digest);
    drop(replica);
    ok(&primary, "CLUSTER DELSLOTS 0");
    primary.restart(&options);
    check(&mut primary.client(), &digest);
}
